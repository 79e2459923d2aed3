//! Where recordings are stored: on tmpfs, in a private directory.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use nix::unistd::{AccessFlags, access, geteuid};

use crate::{Error, Result};

/// Returns the first usable of `/run/tierce`, `$XDG_RUNTIME_DIR/tierce` and `/dev/shm/tierce-UID`,
/// creating it if necessary.
///
/// # Errors
///
/// Fails if none of them can be created or passes the checks of owner and permissions.
pub fn default_recorder_dir() -> Result<PathBuf> {
    let mut tried = Vec::new();
    for candidate in candidate_recorder_dirs() {
        match ensure_private_dir(&candidate) {
            Ok(()) => return Ok(candidate),
            Err(e) => tried.push(format!("{}: {e}", candidate.display())),
        }
    }
    Err(Error::NoUsableDir { rejected_dirs: tried.join(", ") })
}

/// Like `default_recorder_dir`, but accepts only a directory that a reboot is sure to empty.
pub fn default_tmpfs_dir() -> Option<PathBuf> {
    candidate_recorder_dirs()
        .into_iter()
        .find(|candidate| ensure_private_dir(candidate).is_ok() && is_on_tmpfs(candidate))
}

/// A directory on tmpfs does not survive a reboot. Returns false if `dir` cannot be examined.
pub fn is_on_tmpfs(dir: &Path) -> bool {
    statfs(dir).is_ok_and(|stat| stat.filesystem_type() == TMPFS_MAGIC)
}

fn candidate_recorder_dirs() -> Vec<PathBuf> {
    let mut dirs = vec![PathBuf::from("/run/tierce")];
    if let Some(dir) = std::env::var_os("XDG_RUNTIME_DIR").filter(|d| !d.is_empty()) {
        dirs.push(Path::new(&dir).join("tierce"));
    }
    dirs.push(PathBuf::from(format!("/dev/shm/tierce-{}", geteuid())));
    dirs
}

/// Creates a directory with mode 0700. An existing one must belong to this user or root, and must
/// not be world-writable. Otherwise another user could plant links in it, and so choose which files
/// we overwrite.
pub(crate) fn ensure_private_dir(dir: &Path) -> std::io::Result<()> {
    match fs::DirBuilder::new().mode(0o700).recursive(true).create(dir) {
        Err(e) if e.kind() != std::io::ErrorKind::AlreadyExists => return Err(e),
        _ => {}
    }
    let stat = fs::symlink_metadata(dir)?;
    if !stat.is_dir() {
        return Err(std::io::ErrorKind::NotADirectory.into());
    }
    let has_trusted_owner = stat.uid() == geteuid().as_raw() || stat.uid() == 0;
    if !has_trusted_owner || stat.mode() & 0o002 != 0 {
        return Err(std::io::Error::other("owned by another user, or world-writable"));
    }
    access(dir, AccessFlags::W_OK | AccessFlags::X_OK)?;
    Ok(())
}

/// Opens `path` for reading, and fails unless it is a regular file. A plain `open` would block
/// forever on a FIFO that someone has planted there.
pub(crate) fn open_regular_file(path: &Path) -> std::io::Result<File> {
    let flags = OFlag::O_NONBLOCK.bits();
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    if file.metadata()?.is_file() {
        return Ok(file);
    }
    Err(std::io::Error::new(std::io::ErrorKind::InvalidInput, "not a regular file"))
}

/// Makes `name` safe to use in a file name: the result cannot point outside its directory or name a
/// hidden file. Characters other than ASCII letters, digits and `@._-` become dashes. The result
/// has at most `limit` bytes, and may be empty.
pub(crate) fn sanitize_file_name(name: &str, limit: usize) -> String {
    let safe = |c: char| c.is_ascii_alphanumeric() || matches!(c, '@' | '.' | '_' | '-');
    let name: String = name.chars().take(limit).map(|c| if safe(c) { c } else { '-' }).collect();
    name.trim_start_matches('.').to_owned()
}
