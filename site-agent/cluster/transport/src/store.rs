//! Stores the ring's sequence number on disk.
//!
//! Each ring has a number that only grows, even when all nodes restart. Otherwise the messages of
//! two rings could be confused. The ring reserves many numbers at once, so writes are rare. They
//! run on a separate thread, so that a slow disk cannot stall the ring. corosync once stalled for
//! seconds because it made this write in its main loop.
//!
//! The file also has the duration of the node's vote bindings. A restarted ring binds its vote only
//! for the current duration, but a peer may still rely on a longer one. The first write therefore
//! waits for the difference, and the ring does not start before that write.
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
    vote_binding: Duration,
    previous_vote_binding: Duration,
    /// An exclusive lock on the directory, so that two processes cannot reserve the same numbers.
    _lock: Flock<File>,
}

/// The ring sequence number that is now on disk, or the error of one attempt to write it.
pub(crate) type RingSeqWriteResult = Result<u64, io::Error>;

pub(crate) struct RingSeqWriter {
    request_tx: std::sync::mpsc::Sender<u64>,
    /// The idle thread has only a weak reference, so a drop unlocks the directory at once.
    _store: Arc<RingSeqStore>,
}

impl RingSeqWriter {
    /// Never blocks.
    pub(crate) fn persist(&self, seq: u64) {
        let _ = self.request_tx.send(seq); // the thread outlives this sender
    }
}

impl RingSeqStore {
    /// Creates and locks the directory. Also returns the stored number, or 0 if there is none.
    pub(crate) fn open(dir: &Path, vote_binding: Duration) -> Result<(Self, u64), MembershipError> {
        let store_error = |operation| {
            let path = dir.to_owned();
            move |cause| MembershipError::StoreIo { path, operation, cause }
        };
        fs::create_dir_all(dir).map_err(store_error("created"))?;
        let handle = File::open(dir).map_err(store_error("opened"))?;
        let lock = Flock::lock(handle, FlockArg::LockExclusiveNonblock);
        let lock = lock.map_err(|(_, cause)| store_error("locked exclusively")(cause.into()))?;
        let (seq, previous_vote_binding) = match fs::read_to_string(dir.join(RING_SEQ_FILE_NAME)) {
            Ok(text) => parse_ring_seq_line(&text).map_err(|cause| {
                let path = dir.join(RING_SEQ_FILE_NAME);
                MembershipError::CorruptStore { path, reason: cause }
            })?,
            Err(cause) if cause.kind() == ErrorKind::NotFound => (0, Duration::ZERO),
            Err(cause) if cause.kind() == ErrorKind::InvalidData => {
                let path = dir.join(RING_SEQ_FILE_NAME);
                return Err(MembershipError::CorruptStore { path, reason: "invalid UTF-8" });
            }
            Err(cause) => return Err(store_error("read")(cause)),
        };
        Ok((Self { dir: dir.to_owned(), vote_binding, previous_vote_binding, _lock: lock }, seq))
    }

    /// The thread retries each write until it succeeds, and sends the result of each attempt to
    /// `results`. It starts now, because the ring requests a number only once.
    pub(crate) fn spawn_writer(
        self,
        results: mpsc::Sender<RingSeqWriteResult>,
    ) -> io::Result<RingSeqWriter> {
        let (request_tx, request_rx) = std::sync::mpsc::channel();
        let delay = self.previous_vote_binding.saturating_sub(self.vote_binding);
        if !delay.is_zero() {
            tracing::info!(
                delay_ms = delay.as_millis() as u64,
                "the token timeout was shortened; this node waits before it joins the ring"
            );
        }
        let store = Arc::new(self);
        let weak_store = Arc::downgrade(&store);
        std::thread::Builder::new().name("ring-number".to_owned()).spawn(move || {
            std::thread::sleep(delay);
            for seq in request_rx {
                while let Some(result) = weak_store.upgrade().map(|store| store.write(seq)) {
                    let is_durable = result.is_ok();
                    // A closed channel means that the membership has stopped.
                    if results.blocking_send(result.map(|()| seq)).is_err() || is_durable {
                        break;
                    }
                    std::thread::sleep(WRITE_RETRY_INTERVAL);
                }
            }
        })?;
        Ok(RingSeqWriter { request_tx, _store: store })
    }

    fn write(&self, seq: u64) -> io::Result<()> {
        AtomicWrite::durable()
            .write(&self.dir.join(RING_SEQ_FILE_NAME), format_ring_seq_line(seq, self.vote_binding))
    }
}

fn format_ring_seq_line(seq: u64, vote_binding: Duration) -> String {
    let fields = format!("{seq} {}", vote_binding.as_nanos());
    format!("{FORMAT_TAG} {fields} {:08x}\n", crc32c::crc32c(fields.as_bytes()))
}

fn parse_ring_seq_line(record: &str) -> Result<(u64, Duration), &'static str> {
    let [tag, seq, binding_ns, _] = record.split(' ').collect::<Vec<_>>()[..] else {
        return Err("expected one line with four fields");
    };
    if tag != FORMAT_TAG {
        return Err("unknown format or version");
    }
    let seq = seq.parse().map_err(|_| "invalid ring number")?;
    let binding = Duration::from_nanos(binding_ns.parse().map_err(|_| "invalid duration")?);
    if record == format_ring_seq_line(seq, binding) {
        Ok((seq, binding))
    } else {
        Err("checksum mismatch")
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const BINDING: Duration = Duration::from_millis(100);

    #[test]
    fn shortened_vote_binding_delays_the_first_write() {
        let dir = tempfile::tempdir().unwrap();
        RingSeqStore::open(dir.path(), 4 * BINDING).unwrap().0.write(1).unwrap();
        let ((result_tx, mut results), started_at) = (mpsc::channel(1), crate::task::now());
        let writer =
            RingSeqStore::open(dir.path(), BINDING).unwrap().0.spawn_writer(result_tx).unwrap();
        writer.persist(2);
        results.blocking_recv().unwrap().unwrap();
        assert!(crate::task::now().duration_since(started_at) >= 3 * BINDING);
    }

    #[test]
    fn seq_survives_reopen_and_second_open_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let (store, seq) = RingSeqStore::open(dir.path(), BINDING).unwrap();
        assert_eq!(seq, 0);
        store.write(65_536).unwrap();
        let second = RingSeqStore::open(dir.path(), BINDING).unwrap_err().to_string();
        assert!(second.contains("locked"), "{second}");
        drop(store);
        assert_eq!(RingSeqStore::open(dir.path(), BINDING).unwrap().1, 65_536);
    }

    #[test]
    fn failed_ring_number_write_is_retried() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("ring");
        let (result_tx, mut results) = mpsc::channel(1);
        let writer = RingSeqStore::open(&dir, BINDING).unwrap().0.spawn_writer(result_tx).unwrap();
        let obstacle = dir.join(RING_SEQ_FILE_NAME);
        fs::create_dir(&obstacle).unwrap();
        writer.persist(7);
        assert!(results.blocking_recv().unwrap().is_err());
        fs::remove_dir(&obstacle).unwrap();
        while results.blocking_recv().unwrap().is_err() {}
        drop(writer);
        assert_eq!(RingSeqStore::open(&dir, BINDING).unwrap().1, 7);
    }

    #[test]
    fn corrupt_or_truncated_record_is_rejected() {
        for index in 0..format_ring_seq_line(65_536, BINDING).len() {
            let mut bytes = format_ring_seq_line(65_536, BINDING).into_bytes();
            bytes[index] ^= 1;
            let damaged = String::from_utf8(bytes).unwrap();
            assert!(parse_ring_seq_line(&damaged).is_err(), "{damaged}");
            assert!(parse_ring_seq_line(&format_ring_seq_line(65_536, BINDING)[..index]).is_err());
        }
    }
}
