//! Finds the mounts that a resource's units pull in, but that are no resources.
//!
//! systemd mounts them even for a start that it skips, and no stop unmounts them.

use std::fs;

use super::cleanup::{Cleanup, baseline_path};
use super::escape::Snapshot;
use super::group::Group;
use super::manager::Manager;
use super::unit::{Unit, mount_point, split_name};
use super::{blocking, permit, running_resources};

/// A nested mount comes before its parent.
fn dependencies(group: &Group) -> Vec<&String> {
    let mut names: Vec<_> = group.units().flat_map(Unit::dependencies).collect();
    names.retain(|name| mount_point(name).is_some() && *name != "-.mount" && !group.contains(name));
    names.sort_by_key(|name| std::cmp::Reverse(name.len()));
    names
}

/// Whether neither Tierce, the boot nor an automount manages this mount.
fn is_on_demand(mount: &Unit) -> bool {
    mount.is_loaded()
        && !mount.is_system_unit()
        && permit::required_by(mount).is_none()
        && mount.properties.triggered_by.is_empty()
        && !mount.users().any(|user| split_name(user).1 == "target")
}

/// The mounts that only the start of a service pulls in.
pub(super) async fn on_demand(manager: &Manager, group: &Group) -> zbus::Result<Vec<String>> {
    let mut names = Vec::new();
    for name in dependencies(group) {
        if is_on_demand(&manager.load(name).await?) {
            names.push(name.clone());
        }
    }
    Ok(names)
}

/// One of them that Tierce's start has mounted, and that no other running unit needs.
pub(super) async fn leftover(
    manager: &Manager,
    group: &Group,
    Cleanup { settings, root, .. }: Cleanup<'_>,
) -> zbus::Result<Option<String>> {
    let names = dependencies(group);
    // Pacemaker may have mounted it for a resource that Tierce does not know.
    if names.is_empty() || settings.is_foreign {
        return Ok(None);
    }
    let content = fs::read(baseline_path(root)).unwrap_or_default();
    let Ok(baseline) = serde_json::from_slice::<Snapshot>(&content) else { return Ok(None) };
    let new = blocking(Snapshot::take).await.mounts_since(&baseline, &running_resources(settings));
    for name in names {
        if mount_point(name).is_some_and(|directory| new.contains(&directory.into())) {
            let mount = manager.load(name).await?;
            let mut is_needed = !is_on_demand(&mount);
            for user in mount.users() {
                let user = manager.load(user).await?;
                is_needed |= !user.is_down() || user.has_job();
            }
            if !is_needed {
                return Ok(Some(name.clone()));
            }
        }
    }
    Ok(None)
}

/// The reason for a failed stop, with the command that helps.
pub(super) fn busy_reason(name: &str) -> String {
    let directory = mount_point(name).unwrap_or_default();
    format!("{name} is still mounted; see who uses it: fuser -vm {directory}")
}
