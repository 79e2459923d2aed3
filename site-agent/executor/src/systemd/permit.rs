//! Start permits: files on tmpfs without which systemd skips the start of a managed unit.
//!
//! A resource has a permit from its start until its stop begins. A systemd condition cannot read a
//! clock, so each start first runs `tierce-lease@.service`, which removes the permits that have no
//! valid lease.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use tierce_containment::Registry;
use tierce_enforcement::lease::permits_start;
use tierce_sys::clock::boottime;
use tierce_sys::fs::AtomicWrite;

use super::UnitError;
use super::unit::{Unit, hex_escape_unit_name};

/// Units are machine-wide, so all executors share this directory.
const START_PERMIT_DIR: &str = "/run/tierce/permits";

#[derive(Serialize, Deserialize)]
struct StartPermit {
    owner: String,
    tickets: Vec<String>,
}

impl StartPermit {
    fn has_valid_leases(&self) -> bool {
        let registry = Registry::new(&self.owner);
        let mut leases = self.tickets.iter().map(|ticket| registry.ticket_dir(ticket).read_lease());
        leases.all(|lease| permits_start(lease, boottime()))
    }
}

pub(super) fn path(root: &str) -> PathBuf {
    Path::new(START_PERMIT_DIR).join(hex_escape_unit_name(root))
}

/// The permit that the unit's loaded configuration requires.
pub(super) fn path_required_by(unit: &Unit) -> Option<&Path> {
    let mut paths =
        unit.properties.conditions.iter().map(|condition| Path::new(&condition.argument));
    paths.find(|path| path.starts_with(START_PERMIT_DIR))
}

pub(crate) fn grant(root: &str, owner: &str, tickets: &[String]) -> Result<(), UnitError> {
    let permit = StartPermit { owner: owner.to_owned(), tickets: tickets.to_vec() };
    let write = || {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(START_PERMIT_DIR)?;
        AtomicWrite::volatile().write(&path(root), serde_json::to_vec(&permit)?)
    };
    write().map_err(UnitError::for_path(&path(root)))
}

/// Returns `None` if the permit is missing or unreadable.
pub(crate) fn permitted_tickets(root: &str) -> Option<Vec<String>> {
    Some(serde_json::from_slice::<StartPermit>(&fs::read(path(root)).ok()?).ok()?.tickets)
}

/// Makes systemd skip all further starts of the units in the group of `root`.
pub(crate) fn revoke_permit(root: &str) {
    if path(root).exists()
        && let Err(error) = remove_if_exists(&path(root))
    {
        tracing::warn!(
            %error,
            "cannot revoke the start permit; the unit can start until the lease expires"
        );
    }
}

/// Removes each permit that is unreadable, or whose lease is expired or unknown.
///
/// # Errors
///
/// Fails if the permit directory cannot be read or a permit cannot be removed. The caller must then
/// prevent the unit's start.
pub fn revoke_expired_permits() -> Result<(), UnitError> {
    let entries = fs::read_dir(START_PERMIT_DIR).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    for entry in entries.map_err(UnitError::for_path(Path::new(START_PERMIT_DIR)))? {
        let is_being_written = entry.file_name().as_encoded_bytes().ends_with(b"~");
        let content = fs::read(entry.path()).unwrap_or_default();
        let is_valid =
            serde_json::from_slice(&content).is_ok_and(|p: StartPermit| p.has_valid_leases());
        if !is_being_written && !is_valid {
            remove_if_exists(&entry.path())?;
        }
    }
    Ok(())
}

/// A file that proves that no managed unit has started since a monitor found a resource stopped.
/// The file lies in the permit directory but is not a valid permit, so `revoke_expired_permits`
/// deletes it before any unit starts.
pub(crate) struct IdleUnitMarker(io::Result<fs::File>);

impl IdleUnitMarker {
    fn path(root: &str) -> PathBuf {
        Path::new(START_PERMIT_DIR).join(format!("{}+idle", hex_escape_unit_name(root)))
    }

    pub(crate) fn is_set(root: &str) -> bool {
        fs::metadata(Self::path(root)).is_ok_and(|file| file.len() > 0)
    }

    /// Must be called before the monitor runs. A start during the monitor then unlinks the open
    /// file, so that `set` cannot mark the started unit as idle.
    pub(crate) fn open(root: &str) -> Self {
        Self(fs::File::options().append(true).create(true).open(Self::path(root)))
    }

    pub(crate) fn set(self, is_idle: bool) {
        // An error is ignored, because a stop that finds no marker asks systemd instead.
        let _ = self.0.and_then(|file| file.set_len(is_idle.into()));
    }
}

pub(super) fn remove_if_exists(path: &Path) -> Result<(), UnitError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(UnitError::for_path(path)(error))
        }
        _ => Ok(()),
    }
}
