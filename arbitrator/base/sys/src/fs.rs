//! Atomic writes: a reader finds the old file or the new one, and never a part.
//!
//! The content goes into a new file with a random name, which then takes the target's place. So a
//! write never follows a symbolic link in the last component of the path; it replaces the link.
//! The temporary name begins with `.` and ends in `~`. A crash can leave such a file behind.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::os::unix::fs::{fchown, symlink};
use std::path::Path;

use tempfile::NamedTempFile;

/// The options of an atomic write. By default, it replaces the target with a file of mode 0600.
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct AtomicWrite {
    durable: bool,
    create_new: bool,
    keep_permissions: bool,
}

impl AtomicWrite {
    /// Syncs the file and its directory, so that the write survives a power cut.
    pub fn durable() -> Self {
        Self { durable: true, ..Self::volatile() }
    }

    /// Syncs nothing. The write survives the process, but a power cut may leave an empty file.
    pub fn volatile() -> Self {
        Self { durable: false, create_new: false, keep_permissions: false }
    }

    /// Makes `write` fail with [`io::ErrorKind::AlreadyExists`] if the target exists.
    pub fn create_new(self) -> Self {
        Self { create_new: true, ..self }
    }

    /// Makes `write` keep the target's mode, and also its owner if this process may set that. If
    /// the target does not exist yet, the umask determines the mode.
    pub fn keep_permissions(self) -> Self {
        Self { keep_permissions: true, ..self }
    }

    /// Writes `content` to `path`, whose directory must exist.
    ///
    /// # Errors
    ///
    /// Fails if the temporary file cannot be created, written, synced or renamed, or if the target
    /// exists despite `create_new`. The target is then unchanged, unless only the sync of the
    /// directory has failed.
    pub fn write(self, path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
        let (mode, previous) = match self.keep_permissions.then(|| fs::metadata(path)) {
            Some(Err(e)) if e.kind() == io::ErrorKind::NotFound => (0o666, None),
            previous => (0o600, previous.transpose()?),
        };
        let staged = create_temp_beside(path, |name| {
            File::options().write(true).create_new(true).mode(mode).open(name)
        })?;
        let mut file = staged.as_file();
        if let Some(previous) = previous {
            match fchown(file, Some(previous.uid()), Some(previous.gid())) {
                Err(e) if e.kind() != io::ErrorKind::PermissionDenied => return Err(e),
                _ => file.set_permissions(Permissions::from_mode(previous.mode() & 0o777))?,
            }
        }
        file.write_all(content.as_ref())?;
        if self.durable {
            file.sync_all()?;
        }
        if self.create_new { staged.persist_noclobber(path) } else { staged.persist(path) }?;
        if self.durable { sync_dir(parent_dir(path)) } else { Ok(()) }
    }
}

/// Makes `link` a symbolic link to `target`. An existing `link` is never absent meanwhile.
///
/// # Errors
///
/// Fails if a temporary link cannot be created beside `link`, or renamed over it.
pub fn replace_symlink(target: &Path, link: &Path) -> io::Result<()> {
    Ok(create_temp_beside(link, |name| symlink(target, name))?.persist(link)?)
}

/// Renames a file or a directory, and syncs the directories on both sides.
///
/// # Errors
///
/// Fails if the rename or a sync fails. After a failed sync, the rename has already happened.
pub fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_dir(parent_dir(to))?;
    if parent_dir(from) == parent_dir(to) { Ok(()) } else { sync_dir(parent_dir(from)) }
}

/// Makes the creations, renames and deletions in a directory durable.
///
/// # Errors
///
/// Fails if the directory cannot be opened or synced.
pub fn sync_dir(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

fn create_temp_beside<T>(
    target: &Path,
    create: impl FnMut(&Path) -> io::Result<T>,
) -> io::Result<NamedTempFile<T>> {
    tempfile::Builder::new().prefix(".tierce-").suffix("~").make_in(parent_dir(target), create)
}

fn parent_dir(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content_and_mode(path: &Path) -> (String, u32) {
        (fs::read_to_string(path).unwrap(), fs::symlink_metadata(path).unwrap().mode() & 0o777)
    }

    #[test]
    fn a_file_is_private_unless_it_keeps_its_permissions() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        AtomicWrite::durable().write(&path, "one").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o664)).unwrap();
        AtomicWrite::durable().keep_permissions().write(&path, "two").unwrap();
        assert_eq!(content_and_mode(&path), ("two".into(), 0o664));
        AtomicWrite::volatile().write(&path, "three").unwrap();
        assert_eq!(content_and_mode(&path), ("three".into(), 0o600));
    }

    #[test]
    fn create_new_keeps_existing_file_and_leaves_no_temp_file() {
        let dir = tempfile::tempdir().unwrap();
        let (path, once) = (dir.path().join("file"), AtomicWrite::durable().create_new());
        once.write(&path, "one").unwrap();
        assert_eq!(once.write(&path, "two").unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(content_and_mode(&path), ("one".into(), 0o600));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_planted_link_is_replaced_and_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (path, victim) = (dir.path().join("file"), dir.path().join("victim"));
        fs::write(&victim, "intact").unwrap();
        fs::write(&path, "old").unwrap();
        replace_symlink(&victim, &path).unwrap();
        assert_eq!(fs::read_link(&path).unwrap(), victim);
        AtomicWrite::volatile().write(&path, "new").unwrap();
        assert_eq!(content_and_mode(&path), ("new".into(), 0o600));
        assert_eq!(fs::read_to_string(&victim).unwrap(), "intact");
    }
}
