//! Checks that the stop of a mount unit has released its block device.
//!
//! A bind mount, another mount namespace or a lazy unmount keeps the file system writable. sysfs
//! shows all three, and reading it cannot block on the device.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use tokio::time::sleep;

use super::claims::ManagedUnit;
use super::cleanup::PendingStopCommands;
use super::group::UnitGroup;
use super::manager::ManagerProxy;
use super::unit::{Unit, hex_escape_unit_name, mount_point};
use super::{UnitError, cleanup, mounts, permit, possibly_running_resources};
use crate::limits::UNIT_POLL_INTERVAL;
use crate::settings::Settings;
use crate::spec::ResourceSpec;

/// Holds one file for each mount unit that had its device to itself when Tierce started or adopted
/// it, until the device is free again. Tierce answers for no other device.
const MARKER_DIR: &str = "/run/tierce/superblocks";
const SYSFS_DIR: &str = "/sys/fs";
/// The kernel may release the mounts of an ended namespace a little later.
const MIN_RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

fn marker_path(name: &str) -> PathBuf {
    Path::new(MARKER_DIR).join(hex_escape_unit_name(name))
}

fn write_marker(name: &str) -> Result<(), UnitError> {
    let path = marker_path(name);
    fs::create_dir_all(MARKER_DIR)
        .and_then(|()| fs::write(&path, ""))
        .map_err(UnitError::for_path(&path))
}

/// Must precede the group's start. An error must prevent it, because no stop could be proven.
pub(super) async fn track_free_devices(
    manager: &ManagerProxy,
    group: &UnitGroup,
) -> Result<(), UnitError> {
    let on_demand = mounts::list_on_demand_mounts(manager, group).await?;
    for unit in group.units().chain(&on_demand) {
        if unit.unit_type() != "mount" || !unit.is_down() {
            continue;
        }
        let (sysfs, options) =
            (Path::new(SYSFS_DIR), manager.mount_property(&unit.name, "Options").await?);
        if let Some(device) = source_device(manager, &unit.name).await?
            && is_mounted(sysfs, &device, &options).map_err(UnitError::for_path(sysfs))?
        {
            let _ = fs::remove_file(marker_path(&unit.name)); // usually absent
        } else {
            write_marker(&unit.name)?;
        }
    }
    Ok(())
}

/// For a group that was found running. As at a start, a device that is shared already is left out.
pub(super) async fn track_adopted_devices(
    manager: &ManagerProxy,
    group: &UnitGroup,
) -> Result<(), UnitError> {
    for unit in group.units() {
        track_adopted_device(manager, unit).await?;
    }
    Ok(())
}

async fn track_adopted_device(manager: &ManagerProxy, unit: &Unit) -> Result<(), UnitError> {
    if unit.unit_type() == "mount"
        && unit.is_active()
        && !marker_path(&unit.name).exists()
        && let Some(device) = source_device(manager, &unit.name).await?
        && list_mounts_of_device(manager, &device).await?.len() == 1
    {
        write_marker(&unit.name)?;
    }
    Ok(())
}

/// Tierce does not see Pacemaker's starts, so each monitor adopts the group's devices. It has no
/// record of a `Filesystem` resource without a ticket, which could share a device on purpose.
pub(super) async fn track_devices_under_pacemaker(
    manager: &ManagerProxy,
    group: &UnitGroup,
    filesystems: &[ManagedUnit],
) -> Result<(), UnitError> {
    for unit in group.units().filter(|unit| unit.unit_type() == "mount") {
        let Some(device) = source_device(manager, &unit.name).await? else { continue };
        if filesystems.iter().any(|resource| may_mount(resource.device.as_deref(), &device)) {
            permit::remove_if_exists(&marker_path(&unit.name))?;
        } else {
            track_adopted_device(manager, unit).await?;
        }
    }
    Ok(())
}

/// `source` is the parameter `device` of a `Filesystem` resource. Resolving a directory could block
/// on its file system, and a label needs a scan of all devices, so both count as a match.
fn may_mount(source: Option<&str>, device: &Path) -> bool {
    source.is_none_or(|source| {
        if source.starts_with("/dev/") {
            resolve_device(source).as_deref() == Some(device)
        } else {
            let is_remote = source.starts_with("//") || source.contains(":/");
            !is_remote
        }
    })
}

/// Returns `None` for an inactive bind mount, whose source is a directory.
async fn source_device(manager: &ManagerProxy, name: &str) -> zbus::Result<Option<PathBuf>> {
    Ok(resolve_device(&manager.mount_property(name, "What").await?))
}

fn resolve_device(source: &str) -> Option<PathBuf> {
    if source.starts_with("/dev/") { fs::canonicalize(source).ok() } else { None }
}

async fn list_mounts_of_device(manager: &ManagerProxy, device: &Path) -> zbus::Result<Vec<Unit>> {
    let mut units = Vec::new();
    for name in manager.list_unit_names("*.mount").await? {
        if source_device(manager, &name).await?.as_deref() == Some(device) {
            units.push(manager.load_unit(&name).await?);
        }
    }
    units.retain(|unit| !unit.is_down());
    Ok(units)
}

/// A mount with a unit file, an fstab entry or a resource shares the device on purpose, and has its
/// own stop.
async fn has_configured_mount(
    manager: &ManagerProxy,
    settings: &Settings,
    device: &Path,
) -> zbus::Result<bool> {
    let resources = possibly_running_resources(settings);
    for unit in list_mounts_of_device(manager, device).await? {
        let directory = manager.mount_property(&unit.name, "Where").await?;
        if !unit.properties.fragment_path.is_empty()
            || resources.iter().any(|spec| manages_mount(spec, device, Path::new(&directory)))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Either parameter is enough, because `device` may be a label, and `directory` a symbolic link.
/// Resolving the latter could block on the file system.
fn manages_mount(spec: &ResourceSpec, device: &Path, directory: &Path) -> bool {
    spec.agent.agent_type == "Filesystem"
        && spec.params.iter().any(|(name, value)| match name.as_str() {
            "directory" => Path::new(value) == directory,
            "device" => resolve_device(value).as_deref() == Some(device),
            _ => false,
        })
}

/// Returns the reason if a file system of the stopped group stays mounted. Its last user may have
/// to flush it, so the wait lasts at least until `deadline`.
pub(super) async fn wait_for_release(
    manager: &ManagerProxy,
    group: &UnitGroup,
    cleanup: PendingStopCommands<'_>,
    deadline: Instant,
) -> zbus::Result<Option<String>> {
    let deadline = deadline.max(Instant::now() + MIN_RELEASE_TIMEOUT);
    loop {
        let reason = mounted_elsewhere_reason(manager, group, cleanup).await?;
        if reason.is_none() || Instant::now() >= deadline {
            return Ok(reason);
        }
        sleep(UNIT_POLL_INTERVAL).await;
    }
}

pub(super) async fn mounted_elsewhere_reason(
    manager: &ManagerProxy,
    group: &UnitGroup,
    PendingStopCommands { settings, root, .. }: PendingStopCommands<'_>,
) -> zbus::Result<Option<String>> {
    // A standby has no baseline, and a backup may mount its device.
    if !cleanup::baseline_path(root).exists() {
        return Ok(None);
    }
    let mut names = mounts::mount_dependencies(group);
    names.extend(group.units().map(|unit| &unit.name));
    names.retain(|name| {
        mount_point(name).is_some() && marker_path(name).try_exists().unwrap_or(true)
    });
    for name in names {
        let unit = manager.load_unit(name).await?;
        let is_other_resource = !group.contains(name) && permit::path_required_by(&unit).is_some();
        if is_other_resource || !unit.is_down() {
            continue;
        }
        if let Some(device) = source_device(manager, name).await? {
            let options = manager.mount_property(name, "Options").await?;
            let state = is_mounted(Path::new(SYSFS_DIR), &device, &options);
            if !matches!(state, Ok(false))
                && !Box::pin(has_configured_mount(manager, settings, &device)).await?
            {
                let source = device.display();
                let fault = match state {
                    Ok(_) => format!("{source} is still mounted outside {name}"),
                    Err(error) => format!("{source} may still be mounted: {SYSFS_DIR}: {error}"),
                };
                return Ok(Some(format!("{fault}; see: findmnt -S {source}; lsns -t mnt")));
            }
        }
        let _ = fs::remove_file(marker_path(name)); // another action may have removed it
    }
    Ok(None)
}

/// Returns `false` for a Btrfs subvolume, which shares its device with others by design.
fn is_mounted(sysfs: &Path, device: &Path, options: &str) -> io::Result<bool> {
    let Some(name) = device.file_name().filter(|_| !options.contains("subvol")) else {
        return Ok(false);
    };
    // A missing entry proves nothing unless sysfs is there.
    fs::metadata(sysfs)?;
    let mut dirs = Vec::from(["ext4", "xfs", "f2fs"].map(|kind| sysfs.join(kind)));
    if sysfs.join("btrfs").try_exists()? {
        for entry in fs::read_dir(sysfs.join("btrfs"))? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                dirs.push(entry.path().join("devices"));
            }
        }
    }
    for dir in dirs {
        if dir.join(name).try_exists()? {
            return Ok(true);
        }
    }
    Ok(false)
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
            assert_eq!(
                is_mounted(sysfs.path(), Path::new(device), options).unwrap(),
                expected,
                "{device}"
            );
        }
        is_mounted(&sysfs.path().join("absent"), Path::new("/dev/sdb"), "").unwrap_err();
    }

    #[test]
    fn filesystem_resource_may_share_a_device_unless_it_names_another() {
        for (source, expected) in [
            (Some("/dev/../dev/null"), true),
            (Some("-L data"), true),
            (Some("/srv/data"), true),
            (None, true),
            (Some("/dev/zero"), false),
            (Some("/dev/inactive/volume"), false),
            (Some("filer:/export"), false),
            (Some("//filer/share"), false),
        ] {
            assert_eq!(may_mount(source, Path::new("/dev/null")), expected, "{source:?}");
        }
    }

    #[test]
    fn only_a_filesystem_resource_accounts_for_a_mount() {
        for (agent, name, value, expected) in [
            ("ocf:heartbeat:Filesystem", "directory", "/srv/", true),
            ("ocf:heartbeat:Filesystem", "device", "/dev/null", true),
            ("ocf:heartbeat:Filesystem", "directory", "/mnt", false),
            ("ocf:heartbeat:exportfs", "directory", "/srv", false),
        ] {
            let mut spec = ResourceSpec::new("files", agent).unwrap();
            spec.params.insert(name.to_owned(), value.to_owned());
            assert_eq!(manages_mount(&spec, Path::new("/dev/null"), Path::new("/srv")), expected);
        }
    }
}
