//! The index's session file, which records how the last run ended.
//!
//! sled never calls fsync, so after a power cut the database is unreliable, even if it opens. If
//! only the process was killed, the database is intact, because the kernel still has the written
//! data. The boot id in the session file tells the two cases apart.
//!
//! Opening a damaged database may also crash the process. Each attempt to open is therefore
//! recorded first. After `MAX_OPEN_ATTEMPTS` unfinished attempts the database is quarantined,
//! because it would otherwise crash the process at every start.

use std::fs::{File, TryLockError};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use tierce_store::secret::open_lock_file;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IndexRunState {
    /// Closed cleanly and synced. Holds the checksum of the database files.
    Closed(u32),
    /// The database is in use. If this state is found at startup, the last shutdown was unclean.
    Open,
    /// Holds the number of open attempts that have not completed.
    Opening(u32),
    Damaged,
}

/// The content of the session file, as the previous run left it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PreviousRun {
    pub(crate) state: IndexRunState,
    pub(crate) is_same_boot: bool,
}

/// Holds an exclusive lock on the session file until dropped.
#[derive(Debug)]
pub(crate) struct RunStateFile {
    file: File,
    boot_id: String,
}

impl RunStateFile {
    /// Returns `None` if the file is already locked, which means that the index is in use.
    pub(crate) fn try_open_locked(path: &Path) -> io::Result<Option<RunStateFile>> {
        let file = open_lock_file(path)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(e)) => return Err(e),
        }
        // Without a boot id, every unclean shutdown is treated as a power cut. That is safe, and
        // only costs a rebuild of the index.
        let boot_id = tierce_sys::boot_id().unwrap_or_default();
        Ok(Some(RunStateFile { file, boot_id }))
    }

    /// Returns `None` if the file is empty or malformed.
    pub(crate) fn read_previous_run(&mut self) -> io::Result<Option<PreviousRun>> {
        let mut text = String::new();
        match self.file.read_to_string(&mut text) {
            Ok(_) => {}
            Err(e) if e.kind() == io::ErrorKind::InvalidData => return Ok(None),
            Err(e) => return Err(e),
        }
        let mut fields = text.split_whitespace();
        let state = match (fields.next(), fields.next().and_then(|n| n.parse().ok())) {
            (Some("closed"), Some(checksum)) => IndexRunState::Closed(checksum),
            (Some("open"), _) => IndexRunState::Open,
            (Some("opening"), Some(attempts)) => IndexRunState::Opening(attempts),
            (Some("damaged"), _) => IndexRunState::Damaged,
            _ => return Ok(None),
        };
        let same_boot = !self.boot_id.is_empty() && fields.next() == Some(self.boot_id.as_str());
        Ok(Some(PreviousRun { state, is_same_boot: same_boot }))
    }

    /// The state is durable when this returns.
    pub(crate) fn write_state(&self, state: IndexRunState) -> io::Result<()> {
        let (keyword, number) = match state {
            IndexRunState::Closed(checksum) => ("closed", checksum),
            IndexRunState::Open => ("open", 0),
            IndexRunState::Opening(attempts) => ("opening", attempts),
            IndexRunState::Damaged => ("damaged", 0),
        };
        // The record has a fixed width, so it overwrites the previous one completely.
        let text = format!("{keyword:<8} {number:>10} {:<40}\n", self.boot_id);
        self.file.write_all_at(text.as_bytes(), 0)?;
        self.file.sync_all()
    }
}
