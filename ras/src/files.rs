//! Files in the agents' state folder, and locks that are released when their process ends.

use std::fs::{File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use tokio::time::{Instant, sleep};

use crate::call::{Code, Failure, Result};
use crate::limits::{LOOK, MAX_KEY_FILE};

/// Notes something for later actions on this node.
pub(crate) fn write(path: &Path, text: &str) -> Result<()> {
    folder_of(path)?;
    std::fs::write(path, text).map_err(|error| cannot(path, &error))
}

/// Removes a note. Gone already is as good.
pub(crate) fn remove(path: &Path) -> Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(cannot(path, &error)),
        _ => Ok(()),
    }
}

/// A boot has emptied it.
fn folder_of(path: &Path) -> Result<()> {
    let folder = path.parent().unwrap_or(path);
    std::fs::create_dir_all(folder).map_err(|error| cannot(folder, &error))
}

pub(crate) fn cannot(path: &Path, error: &std::io::Error) -> Failure {
    let path = path.display();
    Failure::error(format!("{path}: {error}; nothing was done; see that root may write there"))
}

/// Takes a lock if it is free. The lock is released when the process ends.
pub(crate) fn try_lock(path: &Path) -> Result<Option<Flock<File>>> {
    folder_of(path)?;
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    let file = options.open(path).map_err(|error| cannot(path, &error))?;
    match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => Ok(Some(lock)),
        Err((_, Errno::EAGAIN)) => Ok(None),
        Err((_, errno)) => Err(cannot(path, &errno.into())),
    }
}

/// Waits for a lock until the deadline. Returns `None` if it is still held then.
pub(crate) async fn lock(path: &Path, deadline: Instant) -> Result<Option<Flock<File>>> {
    loop {
        if let Some(lock) = try_lock(path)? {
            return Ok(Some(lock));
        }
        if Instant::now() >= deadline {
            return Ok(None);
        }
        sleep(LOOK).await;
    }
}

/// Whether somebody holds a lock. Changes nothing, not even the file.
pub(crate) fn is_locked(path: &Path) -> Result<bool> {
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        file => file.map_err(|error| cannot(path, &error))?,
    };
    match Flock::lock(file, FlockArg::LockSharedNonblock) {
        Ok(_) => Ok(false),
        Err((_, Errno::EAGAIN)) => Ok(true),
        Err((_, errno)) => Err(cannot(path, &errno.into())),
    }
}

/// Reads a key file, which only its owner may be able to read.
pub(crate) fn secret(path: &Path) -> Result<String> {
    let wrong = |why: &str| {
        Failure::new(
            Code::NotInstalled,
            format!("key file {}: {why}; nothing was done", path.display()),
        )
    };
    let about = std::fs::metadata(path).map_err(|error| wrong(&error.to_string()))?;
    if about.mode() & 0o077 != 0 {
        return Err(wrong("others may read it: chmod 600"));
    }
    if about.len() > MAX_KEY_FILE {
        return Err(wrong("too long for a key"));
    }
    std::fs::read_to_string(path).map_err(|error| wrong(&error.to_string()))
}
