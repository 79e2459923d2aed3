//! Checks that the stop of a mount unit has released its block device.
//!
//! A bind mount, another mount namespace or a lazy unmount keeps the file system writable. sysfs
//! shows all three, and reading it cannot block on the device.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::group::UnitGroup;
use super::manager::ManagerProxy;
use super::unit::hex_escape_unit_name;
use super::{cleanup, mounts, permit};
use crate::limits::UNIT_POLL_INTERVAL;

/// Holds one file for each mount unit whose device was free before Tierce's start, until it is free
/// again. Tierce answers for no other device.
const MARKER_DIR: &str = "/run/tierce/superblocks";
/// The kernel may release the mounts of an ended namespace a little later.
const MIN_RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

fn marker_path(name: &str) -> PathBuf {
    Path::new(MARKER_DIR).join(hex_escape_unit_name(name))
}

/// Must precede the group's start.
pub(super) async fn track_free_devices(
    manager: &ManagerProxy,
    group: &UnitGroup,
) -> zbus::Result<()> {
    let on_demand = mounts::list_on_demand_mounts(manager, group).await?;
    for unit in group.units().chain(&on_demand) {
        if unit.unit_type() != "mount" || !unit.is_down() {
            continue;
        }
        let path = marker_path(&unit.name);
        if mounted_device(manager, &unit.name).await?.is_some() {
            let _ = fs::remove_file(path); // usually absent
        } else if let Err(error) = fs::create_dir_all(MARKER_DIR).and_then(|()| fs::write(path, ""))
        {
            tracing::warn!(unit = unit.name.as_str(), %error, "cannot record a mount");
        }
    }
    Ok(())
}

/// Returns `None` for an inactive bind mount, whose source is a directory.
async fn source_device(manager: &ManagerProxy, name: &str) -> zbus::Result<Option<PathBuf>> {
    let source = manager.mount_property(name, "What").await?;
    Ok(if source.starts_with("/dev/") { fs::canonicalize(source).ok() } else { None })
}

async fn mounted_device(manager: &ManagerProxy, name: &str) -> zbus::Result<Option<PathBuf>> {
    let options = manager.mount_property(name, "Options").await?;
    let device = source_device(manager, name).await?;
    Ok(device.filter(|device| is_mounted(Path::new("/sys/fs"), device, &options)))
}

/// A mount with a unit file or an fstab entry shares the device on purpose, and has its own stop.
async fn has_configured_mount(manager: &ManagerProxy, device: &Path) -> zbus::Result<bool> {
    for name in manager.list_unit_names("*.mount").await? {
        if source_device(manager, &name).await?.as_deref() == Some(device) {
            let unit = manager.load_unit(&name).await?;
            if !unit.is_down() && !unit.properties.fragment_path.is_empty() {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Returns the reason if a file system of the stopped group stays mounted. Its last user may have
/// to flush it, so the wait lasts at least until `deadline`.
pub(super) async fn wait_for_release(
    manager: &ManagerProxy,
    group: &UnitGroup,
    root: &str,
    deadline: Instant,
) -> zbus::Result<Option<String>> {
    let deadline = deadline.max(Instant::now() + MIN_RELEASE_TIMEOUT);
    loop {
        let reason = mounted_elsewhere_reason(manager, group, root).await?;
        if reason.is_none() || Instant::now() >= deadline {
            return Ok(reason);
        }
        sleep(UNIT_POLL_INTERVAL).await;
    }
}

pub(super) async fn mounted_elsewhere_reason(
    manager: &ManagerProxy,
    group: &UnitGroup,
    root: &str,
) -> zbus::Result<Option<String>> {
    // A standby has no baseline, and a backup may mount its device.
    if !cleanup::baseline_path(root).exists() {
        return Ok(None);
    }
    let mut names = mounts::mount_dependencies(group);
    names.extend(group.units().map(|unit| &unit.name));
    names.retain(|name| marker_path(name).exists());
    for name in names {
        let unit = manager.load_unit(name).await?;
        let is_other_resource = !group.contains(name) && permit::path_required_by(&unit).is_some();
        if is_other_resource || !unit.is_down() {
            continue;
        }
        if let Some(device) = mounted_device(manager, name).await?
            && !has_configured_mount(manager, &device).await?
        {
            let source = device.display();
            return Ok(Some(format!(
                "{source} is still mounted outside {name}; see: findmnt -S {source}; lsns -t mnt"
            )));
        }
        let _ = fs::remove_file(marker_path(name)); // another action may have removed it
    }
    Ok(None)
}

/// Returns `false` for a Btrfs subvolume, which shares its device with others by design.
fn is_mounted(sysfs: &Path, device: &Path, options: &str) -> bool {
    let Some(name) = device.file_name().filter(|_| !options.contains("subvol")) else {
        return false;
    };
    let btrfs = fs::read_dir(sysfs.join("btrfs")).into_iter().flatten().flatten();
    let others = ["ext4", "xfs", "f2fs"].map(|kind| sysfs.join(kind));
    btrfs.map(|entry| entry.path().join("devices")).chain(others).any(|dir| dir.join(name).exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_is_mounted_while_sysfs_lists_it() {
        let sysfs = tempfile::tempdir().unwrap();
        for dir in ["ext4/dm-1", "btrfs/1234/devices/sdb"] {
            fs::create_dir_all(sysfs.path().join(dir)).unwrap();
        }
        for (device, options, expected) in [
            ("/dev/dm-1", "", true),
            ("/dev/dm-2", "", false),
            ("/dev/sdb", "noauto", true),
            ("/dev/sdb", "subvol=web", false),
        ] {
            assert_eq!(is_mounted(sysfs.path(), Path::new(device), options), expected, "{device}");
        }
    }
}
