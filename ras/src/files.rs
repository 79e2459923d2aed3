//! Files in the agents' state directory, and locks that are released when their process ends.

use std::fs::{File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::str::FromStr;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use tierce_sys::fs::AtomicWrite;
use tokio::time::{Instant, sleep};

use crate::call::{ActionError, OcfCode, Result};
use crate::limits::{MAX_KEY_FILE_BYTES, STATE_POLL_INTERVAL};

/// Creates the parent directory if necessary. The write is not atomic.
pub(crate) fn write_state_file(path: &Path, text: &str) -> Result<()> {
    create_parent_dir(path)?;
    std::fs::write(path, text).map_err(|error| io_failure(path, &error))
}

/// Records what a resource has set, one item per line. After a reload, the parameters no longer
/// name the old items.
pub(crate) fn write_record(path: &Path, items: &[impl ToString]) -> Result<()> {
    create_parent_dir(path)?;
    let text: String = items.iter().map(|item| item.to_string() + "\n").collect();
    AtomicWrite::volatile().write(path, text).map_err(|error| io_failure(path, &error))
}

/// Returns the items of `write_record`, or none if the file does not exist.
pub(crate) fn read_record<T: FromStr>(path: &Path) -> Result<Vec<T>> {
    match std::fs::read_to_string(path) {
        Ok(text) => Ok(text.lines().filter_map(|line| line.parse().ok()).collect()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(io_failure(path, &error)),
    }
}

pub(crate) fn remove_if_exists(path: &Path) -> Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(io_failure(path, &error)),
        _ => Ok(()),
    }
}

/// The state directory may not exist after a boot.
fn create_parent_dir(path: &Path) -> Result<()> {
    let dir = path.parent().unwrap_or(path);
    std::fs::create_dir_all(dir).map_err(|error| io_failure(dir, &error))
}

pub(crate) fn io_failure(path: &Path, error: &std::io::Error) -> ActionError {
    let path = path.display();
    ActionError::generic(format!(
        "{path}: {error}; nothing was done; check that root can write there"
    ))
}

/// Takes a lock if it is free. The lock is released when the process ends.
pub(crate) fn try_lock(path: &Path) -> Result<Option<Flock<File>>> {
    create_parent_dir(path)?;
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    let file = options.open(path).map_err(|error| io_failure(path, &error))?;
    match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => Ok(Some(lock)),
        Err((_, Errno::EAGAIN)) => Ok(None),
        Err((_, errno)) => Err(io_failure(path, &errno.into())),
    }
}

/// Waits for a lock until the deadline. Returns `None` if it is still held then.
pub(crate) async fn wait_for_lock(path: &Path, deadline: Instant) -> Result<Option<Flock<File>>> {
    loop {
        if let Some(lock) = try_lock(path)? {
            return Ok(Some(lock));
        }
        if Instant::now() >= deadline {
            return Ok(None);
        }
        sleep(STATE_POLL_INTERVAL).await;
    }
}

/// Does not create or modify the file, so a probe may call it.
pub(crate) fn is_locked(path: &Path) -> Result<bool> {
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        file => file.map_err(|error| io_failure(path, &error))?,
    };
    match Flock::lock(file, FlockArg::LockSharedNonblock) {
        Ok(_) => Ok(false),
        Err((_, Errno::EAGAIN)) => Ok(true),
        Err((_, errno)) => Err(io_failure(path, &errno.into())),
    }
}

/// Rejects a file that is accessible to anyone but its owner.
pub(crate) fn read_key_file(path: &Path) -> Result<String> {
    let invalid = |reason: &str| {
        ActionError::new(
            OcfCode::NotInstalled,
            format!("key file {}: {reason}; nothing was done", path.display()),
        )
    };
    let metadata = std::fs::metadata(path).map_err(|error| invalid(&error.to_string()))?;
    if metadata.mode() & 0o077 != 0 {
        return Err(invalid("others may read it: chmod 600"));
    }
    if metadata.len() > MAX_KEY_FILE_BYTES {
        return Err(invalid("too long for a key"));
    }
    std::fs::read_to_string(path).map_err(|error| invalid(&error.to_string()))
}
