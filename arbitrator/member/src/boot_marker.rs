//! The boot marker: a store's age, noted on a tmpfs that no backup contains (R5c).
//!
//! A store cannot tell by itself whether it is an older copy. Other members can, but one of them
//! may be down when this process restarts, and waiting for it would cost a lease. So each durable
//! write is also noted here. Until the machine reboots, the marker shows whether any write is
//! missing.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use tierce_store::StoreUuid;

/// The note of one store.
#[derive(Debug)]
pub(crate) struct BootMarker {
    path: PathBuf,
    file: File,
    noted: Option<u64>,
    /// The last record that a process before this one knew to be durable.
    pub(crate) seen: Option<u64>,
}

impl BootMarker {
    /// Opens and reads the marker. `None` if that fails, or if the folder survives a reboot.
    pub(crate) fn open(dir: &Path, store: StoreUuid) -> Option<Self> {
        let mark = Self::try_open(dir, store);
        if let Err(e) = &mark {
            tracing::warn!(
                dir = %dir.display(),
                "no note is kept of how far the store has come: {e}; started again, this member \
                 will wait for the word of all others"
            );
        }
        mark.ok()
    }

    fn try_open(dir: &Path, store: StoreUuid) -> std::io::Result<Self> {
        let dir = dir.join("marks");
        fs::create_dir_all(&dir)?;
        if !tierce_trace::is_volatile(&dir) {
            return Err(std::io::Error::other("it is on no tmpfs"));
        }
        let mut options = OpenOptions::new();
        let options = options.create(true).truncate(false).read(true).write(true).mode(0o600);
        let path = dir.join(store.to_string());
        let file = options.open(&path)?;
        let mut bytes = [0; 8];
        let seen = match file.read_at(&mut bytes, 0)? {
            8 => Some(u64::from_le_bytes(bytes)),
            _ => None,
        };
        Ok(Self { path, file, noted: None, seen })
    }

    /// Records the last durable record. Call it only for a store that is known to be complete.
    pub(crate) fn note(&mut self, record: u64) -> std::io::Result<()> {
        if self.noted.replace(record) == Some(record) {
            return Ok(());
        }
        let noted = self.file.write_all_at(&record.to_le_bytes(), 0);
        if noted.is_err() {
            // One that stays behind would prove what is not so.
            let _ = fs::remove_file(&self.path);
        }
        noted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_is_found_again_and_only_where_a_reboot_forgets() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let store = StoreUuid([7; 16]);
        let mut mark = BootMarker::open(dir.path(), store).unwrap();
        assert_eq!(mark.seen, None, "nothing was noted");
        mark.note(12).unwrap();
        mark.note(19).unwrap();
        assert_eq!(BootMarker::open(dir.path(), store).unwrap().seen, Some(19));
        assert_eq!(BootMarker::open(dir.path(), StoreUuid([8; 16])).unwrap().seen, None);
        let proc = Path::new("/proc/self");
        assert!(BootMarker::open(proc, store).is_none());
    }
}
