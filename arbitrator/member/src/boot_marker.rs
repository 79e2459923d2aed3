//! The boot marker: a store's last sequence number, kept on a tmpfs that no backup contains (R5c).
//!
//! A store cannot detect by itself that it was rolled back to a backup. The other members can, but
//! one of them may be down when this process restarts, and a lease could expire while this member
//! waits for it. So the marker records the sequence number of each durable write. Until the machine
//! reboots, a store that ends before that number is known to be rolled back.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use tierce_store::StoreUuid;

#[derive(Debug)]
pub(crate) struct BootMarker {
    path: PathBuf,
    file: File,
    last_written_seq: Option<u64>,
    /// The sequence number that an earlier process left in the marker. `None` if none has written
    /// the marker since the machine booted.
    pub(crate) seq_at_open: Option<u64>,
}

impl BootMarker {
    /// Logs a warning and returns `None` if the marker cannot be opened, or if `dir` would survive
    /// a reboot.
    pub(crate) fn open(dir: &Path, store: StoreUuid) -> Option<Self> {
        let marker = Self::try_open(dir, store);
        if let Err(e) = &marker {
            tracing::warn!(
                dir = %dir.display(),
                "cannot open the boot marker: {e}; after a restart, this member will wait for \
                 all other members"
            );
        }
        marker.ok()
    }

    fn try_open(dir: &Path, store: StoreUuid) -> std::io::Result<Self> {
        let dir = dir.join("marks");
        fs::create_dir_all(&dir)?;
        if !tierce_trace::is_on_tmpfs(&dir) {
            return Err(std::io::Error::other("the directory is not on a tmpfs"));
        }
        let mut options = OpenOptions::new();
        let options = options.create(true).truncate(false).read(true).write(true).mode(0o600);
        let path = dir.join(store.to_string());
        let file = options.open(&path)?;
        let mut bytes = [0; 8];
        let seq_at_open = match file.read_at(&mut bytes, 0)? {
            8 => Some(u64::from_le_bytes(bytes)),
            _ => None,
        };
        Ok(Self { path, file, last_written_seq: None, seq_at_open })
    }

    /// Call this only for a store that is known not to be rolled back. After a restart, the store
    /// is trusted without asking the peers if its last sequence number is at least `seq`.
    pub(crate) fn record_durable_seq(&mut self, seq: u64) -> std::io::Result<()> {
        if self.last_written_seq.replace(seq) == Some(seq) {
            return Ok(());
        }
        let result = self.file.write_all_at(&seq.to_le_bytes(), 0);
        if result.is_err() {
            // Remove the marker, because an outdated number would let a rolled-back store pass as
            // up to date.
            let _ = fs::remove_file(&self.path);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_survives_reopen_and_requires_tmpfs() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let store = StoreUuid([7; 16]);
        let mut marker = BootMarker::open(dir.path(), store).unwrap();
        assert_eq!(marker.seq_at_open, None, "a new marker must be empty");
        marker.record_durable_seq(12).unwrap();
        marker.record_durable_seq(19).unwrap();
        assert_eq!(BootMarker::open(dir.path(), store).unwrap().seq_at_open, Some(19));
        assert_eq!(BootMarker::open(dir.path(), StoreUuid([8; 16])).unwrap().seq_at_open, None);
        let proc = Path::new("/proc/self");
        assert!(BootMarker::open(proc, store).is_none());
    }
}
