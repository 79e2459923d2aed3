//! Stores the ring's sequence number on disk.
//!
//! Each ring has a number that only grows, even when all nodes restart. Otherwise the messages of
//! two rings could be confused. The ring reserves many numbers at once, so writes are rare. They
//! run on a separate thread, so that a slow disk cannot stall the ring. corosync once stalled for
//! seconds because it made this write in its main loop.
//!
//! A write creates a new file, syncs it, and renames it over the old one. The file has one line of
//! text with a checksum.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg};
use tierce_sys::fs::AtomicWrite;
use tokio::sync::mpsc;

use crate::error::MembershipError;

const RING_SEQ_FILE_NAME: &str = "ring-number";
const FORMAT_TAG: &str = "tierce-ring-number-1";
/// The delay before a failed write is retried. Meanwhile the ring continues with the sequence
/// numbers that are already reserved.
const WRITE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct RingSeqStore {
    dir: PathBuf,
    /// An exclusive lock on the directory, so that two processes cannot reserve the same numbers.
    _lock: Flock<File>,
}

/// The ring sequence number that is now on disk, or the error of one attempt to write it.
pub(crate) type RingSeqWriteResult = Result<u64, io::Error>;

impl RingSeqStore {
    /// Creates and locks the directory. Also returns the stored number, or 0 if there is none.
    pub(crate) fn open(dir: &Path) -> Result<(Self, u64), MembershipError> {
        let store_error = |operation| {
            let path = dir.to_owned();
            move |cause| MembershipError::StoreIo { path, operation, cause }
        };
        fs::create_dir_all(dir).map_err(store_error("created"))?;
        let handle = File::open(dir).map_err(store_error("opened"))?;
        let lock = Flock::lock(handle, FlockArg::LockExclusiveNonblock);
        let lock = lock.map_err(|(_, cause)| store_error("locked exclusively")(cause.into()))?;
        let seq = match fs::read_to_string(dir.join(RING_SEQ_FILE_NAME)) {
            Ok(text) => parse_ring_seq_line(&text).map_err(|cause| {
                let path = dir.join(RING_SEQ_FILE_NAME);
                MembershipError::CorruptStore { path, reason: cause }
            })?,
            Err(cause) if cause.kind() == ErrorKind::NotFound => 0,
            Err(cause) if cause.kind() == ErrorKind::InvalidData => {
                let path = dir.join(RING_SEQ_FILE_NAME);
                return Err(MembershipError::CorruptStore { path, reason: "invalid UTF-8" });
            }
            Err(cause) => return Err(store_error("read")(cause)),
        };
        Ok((Self { dir: dir.to_owned(), _lock: lock }, seq))
    }

    /// Retries until the write succeeds, and sends the result of each attempt to `results`.
    pub(crate) fn persist_in_background(
        self: &Arc<Self>,
        seq: u64,
        results: mpsc::Sender<RingSeqWriteResult>,
    ) -> io::Result<()> {
        let store = Arc::clone(self);
        let thread = std::thread::Builder::new().name("ring-number".to_owned());
        thread.spawn(move || {
            loop {
                let result = store.write(seq).map(|()| seq);
                let done = result.is_ok();
                // A closed channel means that the membership has stopped.
                if results.blocking_send(result).is_err() || done {
                    return;
                }
                std::thread::sleep(WRITE_RETRY_INTERVAL);
            }
        })?;
        Ok(())
    }

    fn write(&self, seq: u64) -> io::Result<()> {
        AtomicWrite::durable().write(&self.dir.join(RING_SEQ_FILE_NAME), format_ring_seq_line(seq))
    }
}

fn format_ring_seq_line(seq: u64) -> String {
    format!("{FORMAT_TAG} {seq} {:08x}\n", crc32c::crc32c(seq.to_string().as_bytes()))
}

fn parse_ring_seq_line(record: &str) -> Result<u64, &'static str> {
    let [tag, seq, _] = record.split(' ').collect::<Vec<_>>()[..] else {
        return Err("expected one line with three fields");
    };
    if tag != FORMAT_TAG {
        return Err("unknown format or version");
    }
    let seq = seq.parse().map_err(|_| "invalid ring number")?;
    if record == format_ring_seq_line(seq) { Ok(seq) } else { Err("checksum mismatch") }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn seq_survives_reopen_and_second_open_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let (store, seq) = RingSeqStore::open(dir.path()).unwrap();
        assert_eq!(seq, 0);
        store.write(65_536).unwrap();
        let second = RingSeqStore::open(dir.path()).unwrap_err().to_string();
        assert!(second.contains("locked"), "{second}");
        drop(store);
        assert_eq!(RingSeqStore::open(dir.path()).unwrap().1, 65_536);
    }

    #[test]
    fn corrupt_or_truncated_record_is_rejected() {
        for index in 0..format_ring_seq_line(65_536).len() {
            let mut bytes = format_ring_seq_line(65_536).into_bytes();
            bytes[index] ^= 1;
            let damaged = String::from_utf8(bytes).unwrap();
            assert!(parse_ring_seq_line(&damaged).is_err(), "{damaged}");
            assert!(parse_ring_seq_line(&format_ring_seq_line(65_536)[..index]).is_err());
        }
    }
}
