//! Finds the mounts that a resource's units pull in, but that are no resources.
//!
//! systemd mounts them even for a start that it skips, and no stop unmounts them.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::actions::tolerate_refusal;
use super::group::Group;
use super::manager::Manager;
use super::permit;
use super::unit::{Unit, encode_name, mount_point, split_name};

/// It has a file for each mount that one of Tierce's starts has pulled in.
const MARKERS: &str = "/run/tierce/mounts";

fn marker(name: &str) -> PathBuf {
    Path::new(MARKERS).join(encode_name(name))
}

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
pub(super) async fn on_demand(manager: &Manager, group: &Group) -> zbus::Result<Vec<Unit>> {
    let mut mounts = Vec::new();
    for name in dependencies(group) {
        mounts.extend(Some(manager.load(name).await?).filter(is_on_demand));
    }
    Ok(mounts)
}

/// Records those of the `mounts` that a start is about to mount.
pub(super) fn record(mounts: &[Unit]) -> io::Result<()> {
    for mount in mounts.iter().filter(|mount| !mount.is_active()) {
        fs::create_dir_all(MARKERS)?;
        fs::write(marker(&mount.name), "")?;
    }
    Ok(())
}

/// Whether the group's stop may have to unmount something, even if another start has mounted it.
pub(super) async fn has_recorded(manager: &Manager, group: &Group) -> zbus::Result<bool> {
    for name in dependencies(group) {
        if marker(name).exists() && is_on_demand(&manager.load(name).await?) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether Tierce has pulled the mount in, and no running unit needs it.
async fn is_unneeded(manager: &Manager, name: &str) -> zbus::Result<bool> {
    if !marker(name).exists() {
        return Ok(false);
    }
    let mount = manager.load(name).await?;
    for user in mount.users() {
        let user = manager.load(user).await?;
        if !user.is_down() || user.has_job() {
            return Ok(false);
        }
    }
    Ok(is_on_demand(&mount))
}

/// A mount that a stop of the group would unmount.
pub(super) async fn leftover(manager: &Manager, group: &Group) -> zbus::Result<Option<String>> {
    for name in dependencies(group) {
        if is_unneeded(manager, name).await? && !manager.load(name).await?.is_down() {
            return Ok(Some(name.clone()));
        }
    }
    Ok(None)
}

/// Unmounts the unneeded mounts of a stopped group. Returns the reason if one stays.
pub(super) async fn release(manager: &Manager, group: &Group) -> zbus::Result<Option<String>> {
    for name in dependencies(group) {
        if is_unneeded(manager, name).await? {
            tolerate_refusal(name, manager.stop(name).await)?;
            if manager.settled_state(name).await? == "active" {
                return Ok(Some(busy_reason(name)));
            }
            let _ = fs::remove_file(marker(name)); // another stop may have removed it
        }
    }
    Ok(None)
}

/// The reason for a failed stop, with the command that helps.
pub(super) fn busy_reason(name: &str) -> String {
    let directory = mount_point(name).unwrap_or_default();
    format!("{name} is still mounted; see who uses it: fuser -vm {directory}")
}
