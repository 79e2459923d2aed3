//! Tracks the mounts that a resource's units pull in, but that are not resources themselves.
//!
//! systemd mounts them even for a start that it skips, and no stop unmounts them.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::actions::ignore_job_refusal;
use super::group::UnitGroup;
use super::manager::ManagerProxy;
use super::permit;
use super::unit::{Unit, hex_escape_unit_name, mount_point, split_stem_and_type};

/// Holds one file for each mount that a start by Tierce has pulled in.
const PULLED_IN_MOUNT_MARKER_DIR: &str = "/run/tierce/mounts";

fn mount_marker_path(name: &str) -> PathBuf {
    Path::new(PULLED_IN_MOUNT_MARKER_DIR).join(hex_escape_unit_name(name))
}

/// A nested mount comes before its parent.
pub(super) fn mount_dependencies(group: &UnitGroup) -> Vec<&String> {
    let mut names: Vec<_> = group.units().flat_map(Unit::dependencies).collect();
    names.retain(|name| mount_point(name).is_some() && *name != "-.mount" && !group.contains(name));
    names.sort_by_key(|name| std::cmp::Reverse(name.len()));
    names
}

/// Returns `true` if neither Tierce, a boot target nor an automount manages the mount.
fn is_mounted_only_as_dependency(mount: &Unit) -> bool {
    mount.is_loaded()
        && !mount.is_system_unit()
        && permit::path_required_by(mount).is_none()
        && mount.properties.triggered_by.is_empty()
        && !mount.reverse_dependencies().any(|user| split_stem_and_type(user).1 == "target")
}

/// The mounts that only the start of a service pulls in.
pub(super) async fn list_on_demand_mounts(
    manager: &ManagerProxy,
    group: &UnitGroup,
) -> zbus::Result<Vec<Unit>> {
    let mut mounts = Vec::new();
    for name in mount_dependencies(group) {
        mounts.extend(Some(manager.load_unit(name).await?).filter(is_mounted_only_as_dependency));
    }
    Ok(mounts)
}

/// Writes a marker file for each inactive mount, which the start is about to mount. A stop unmounts
/// only the mounts that have a marker.
pub(super) fn record_mounts_pulled_in_by_start(mounts: &[Unit]) -> io::Result<()> {
    for mount in mounts.iter().filter(|mount| !mount.is_active()) {
        fs::create_dir_all(PULLED_IN_MOUNT_MARKER_DIR)?;
        fs::write(mount_marker_path(&mount.name), "")?;
    }
    Ok(())
}

/// Returns `true` if the group's stop may have to unmount something, even if another resource's
/// start mounted it.
pub(super) async fn needs_mount_pulled_in_by_tierce(
    manager: &ManagerProxy,
    group: &UnitGroup,
) -> zbus::Result<bool> {
    for name in mount_dependencies(group) {
        if mount_marker_path(name).exists()
            && is_mounted_only_as_dependency(&manager.load_unit(name).await?)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns `true` if Tierce has pulled the mount in and no running unit needs it.
async fn is_pulled_in_mount_unneeded(
    manager: &ManagerProxy,
    group: &UnitGroup,
    name: &str,
) -> zbus::Result<bool> {
    if !mount_marker_path(name).exists() {
        return Ok(false);
    }
    let mount = manager.load_unit(name).await?;
    for user in mount.reverse_dependencies() {
        let user = manager.load_unit(user).await?;
        // The queued start of a stopped member will find no permit.
        let is_member = group.units().any(|member| member.name == user.name);
        if !user.is_down() || user.has_job() && !is_member {
            return Ok(false);
        }
    }
    Ok(is_mounted_only_as_dependency(&mount))
}

/// Returns an active mount that stopping the group would unmount.
pub(super) async fn find_leftover_mount(
    manager: &ManagerProxy,
    group: &UnitGroup,
) -> zbus::Result<Option<String>> {
    for name in mount_dependencies(group) {
        if is_pulled_in_mount_unneeded(manager, group, name).await?
            && !manager.load_unit(name).await?.is_down()
        {
            return Ok(Some(name.clone()));
        }
    }
    Ok(None)
}

/// The group must be stopped. Returns the reason if a mount stays active.
pub(super) async fn unmount_unneeded(
    manager: &ManagerProxy,
    group: &UnitGroup,
) -> zbus::Result<Option<String>> {
    for name in mount_dependencies(group) {
        if is_pulled_in_mount_unneeded(manager, group, name).await? {
            ignore_job_refusal(name, manager.stop_unit(name).await)?;
            if manager.wait_for_stable_state(name).await? == "active" {
                return Ok(Some(busy_mount_reason(name)));
            }
            let _ = fs::remove_file(mount_marker_path(name)); // another stop may have removed it
        }
    }
    Ok(None)
}

pub(super) fn busy_mount_reason(name: &str) -> String {
    let directory = mount_point(name).unwrap_or_default();
    format!("{name} is still mounted; see who uses it: fuser -vm {directory}")
}
