//! Files that only their owner may read: keys, join strings and locks.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

/// Far more than any key or invitation needs. `read` ignores the rest of a longer file.
const MAX_SECRET_BYTES: u64 = 1 << 20;

/// Accepts a file if its mode, or that of an ancestor directory, keeps out the group and other
/// users.
///
/// # Errors
///
/// Returns `PermissionDenied` if others can access the file, or the error from reading its
/// metadata.
pub fn check_permissions(path: &Path) -> io::Result<()> {
    ensure_private(fs::metadata(path)?, path)
}

/// Reads at most 1 MiB, after the same test as `check_permissions`.
///
/// # Errors
///
/// Returns `PermissionDenied` if others can access the file, or the error from opening or reading
/// it.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    ensure_private(file.metadata()?, path)?;
    let mut bytes = Vec::new();
    file.take(MAX_SECRET_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Opens or creates a lock file with mode 0600, because any user who could open the file could also
/// take the lock.
///
/// # Errors
///
/// Fails if the file cannot be opened or its mode cannot be set to 0600.
pub fn open_lock_file(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let file =
        options.read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
    file.set_permissions(fs::Permissions::from_mode(0o600))?;
    Ok(file)
}

fn ensure_private(file: fs::Metadata, path: &Path) -> io::Result<()> {
    let mode = |metadata: fs::Metadata| metadata.permissions().mode();
    let group_other_bits = mode(file) & 0o077;
    if group_other_bits == 0 {
        return Ok(());
    }
    for dir in path.canonicalize()?.ancestors().skip(1) {
        if mode(fs::metadata(dir)?) & 0o011 == 0 {
            return Ok(());
        }
    }
    let message = format!("it is a secret, and others may read it; chmod 600 {}", path.display());
    Err(io::Error::new(io::ErrorKind::PermissionDenied, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_file_gets_mode_0600_and_keeps_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        fs::write(&path, b"kept").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        for path in [path, dir.path().join("new")] {
            let file = open_lock_file(&path).unwrap();
            assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        }
        assert_eq!(fs::read(dir.path().join("lock")).unwrap(), b"kept");
    }

    #[test]
    fn secret_readable_by_others_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let chmod = |path: &Path, mode| {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        };
        let path = dir.path().join("key");
        tierce_sys::fs::AtomicWrite::volatile().write(&path, b"secret").unwrap();
        chmod(dir.path(), 0o755);
        assert_eq!(read(&path).unwrap(), b"secret");
        for mode in [0o604, 0o640, 0o666] {
            chmod(&path, mode);
            assert!(read(&path).unwrap_err().to_string().contains("chmod 600"), "{mode:o}");
        }
        // A private parent directory protects the file regardless of its own mode.
        chmod(dir.path(), 0o700);
        check_permissions(&path).unwrap();
    }
}
