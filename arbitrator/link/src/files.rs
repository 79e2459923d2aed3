//! Private directories and bounded reads, for keys, certificates and revocation lists.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use crate::limits::MAX_PKI_FILE_BYTES;

/// Also creates missing parents. New directories get mode 0700; existing ones are left unchanged.
pub(crate) fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Reads a file from an untrusted location, where a FIFO could block for ever and a device could be
/// endless.
///
/// # Errors
///
/// Fails if the file cannot be read, is not a regular file, or is larger than 16 MiB.
pub fn read_bounded_file(path: &Path) -> io::Result<Vec<u8>> {
    let file = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    ensure_regular_file(&file)?;
    let mut bytes = Vec::new();
    file.take(MAX_PKI_FILE_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_PKI_FILE_BYTES {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, "larger than 16 MiB"));
    }
    Ok(bytes)
}

/// Checks the open descriptor, so the path cannot be swapped after the check.
///
/// # Errors
///
/// Fails with `InvalidInput` for a FIFO, device or directory, and if the metadata cannot be read.
pub fn ensure_regular_file(file: &File) -> io::Result<()> {
    if file.metadata()?.is_file() {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"))
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "only tests")]
mod tests {
    use super::*;

    #[test]
    fn only_regular_files_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let pipe = dir.path().join("pipe");
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        for path in [&pipe, Path::new("/dev/zero"), dir.path()] {
            let error = read_bounded_file(path).unwrap_err().to_string();
            assert!(error.contains("not a regular file"), "{}: {error}", path.display());
        }
    }
}
