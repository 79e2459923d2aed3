//! A store shared by both sites, which rejects writes with an outdated term.
//!
//! It models a database that checks fencing tokens. Each site's witness service writes to it while
//! it runs, so the store sees the writes of both sites in one order. A rejected write shows that an
//! old holder was still running after its successor had written.
//!
//! The store is a thread of the rig behind a datagram socket, so that a frozen or killed writer
//! cannot block the others.

use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::clock::MonoTime;
use crate::error::{Result, RigError};

const MAX_WRITE_DATAGRAM_BYTES: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteAttempt {
    /// False if the store had already seen a higher term.
    pub was_accepted: bool,
    pub site: String,
    pub term: u64,
    /// The writer's own number for this write. The store records it without checking it.
    pub sequence: u64,
    pub received_at: MonoTime,
}

/// Dropping the store does not stop its thread, which runs until the process exits.
#[derive(Debug)]
pub struct TermFencedStore {
    socket_path: PathBuf,
    writes: Arc<Mutex<Vec<WriteAttempt>>>,
}

impl TermFencedStore {
    /// Binds a socket at `path`, which must not exist yet.
    pub fn start(path: impl Into<PathBuf>) -> Result<Self> {
        let path = path.into();
        let map_error = || RigError::io(format!("the shared store at {}", path.display()));
        let socket = UnixDatagram::bind(&path).map_err(map_error())?;
        let writes = Arc::<Mutex<Vec<WriteAttempt>>>::default();
        let log = Arc::clone(&writes);
        let thread = std::thread::Builder::new().name("shared store".to_owned());
        let serve = move || {
            let mut bytes = [0; MAX_WRITE_DATAGRAM_BYTES];
            let mut highest_term = 0;
            while let Ok(len) = socket.recv(&mut bytes) {
                if let Some(write) = parse_write_and_check_term(&bytes[..len], &mut highest_term) {
                    lock_ignoring_poison(&log).push(write);
                }
            }
        };
        thread.spawn(serve).map_err(map_error())?;
        Ok(Self { socket_path: path, writes })
    }

    pub fn socket_path(&self) -> &Path {
        &self.socket_path
    }

    /// In order of arrival, including rejected writes.
    pub fn writes(&self) -> Vec<WriteAttempt> {
        self.writes_after(0)
    }

    pub fn write_count(&self) -> usize {
        lock_ignoring_poison(&self.writes).len()
    }

    /// Skips the first `count` writes.
    pub fn writes_after(&self, count: usize) -> Vec<WriteAttempt> {
        lock_ignoring_poison(&self.writes).get(count..).unwrap_or_default().to_vec()
    }
}

fn lock_ignoring_poison<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub fn send_write(socket: &UnixDatagram, path: &Path, site: &str, term: u64, sequence: u64) {
    // Ignore errors: the writer can do nothing if the store's socket is full or gone.
    let _ = socket.send_to(format!("{site} {term} {sequence}").as_bytes(), path);
}

fn parse_write_and_check_term(bytes: &[u8], highest_term: &mut u64) -> Option<WriteAttempt> {
    let mut fields = std::str::from_utf8(bytes).ok()?.split(' ');
    let site = fields.next()?.to_owned();
    let mut number = || fields.next()?.parse().ok();
    let (term, number): (u64, u64) = (number()?, number()?);
    let accepted = term >= *highest_term;
    *highest_term = term.max(*highest_term);
    Some(WriteAttempt {
        was_accepted: accepted,
        site,
        term,
        sequence: number,
        received_at: MonoTime::now(),
    })
}

#[cfg(test)]
mod tests {
    use tierce_tests::wait::poll_until;

    use std::time::Duration;

    use super::*;

    #[test]
    fn write_with_older_term_is_recorded_as_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let store = TermFencedStore::start(dir.path().join("store")).unwrap();
        let socket = UnixDatagram::unbound().unwrap();
        let attempts = [("paris", 3), ("paris", 3), ("rome", 12), ("paris", 3), ("rome", 12)];
        for (n, (site, term)) in (1..).zip(attempts) {
            send_write(&socket, store.socket_path(), site, term, n);
        }
        let all_received = || (store.writes().len() == attempts.len()).then(|| store.writes());
        let writes = poll_until(Duration::from_secs(5), all_received).unwrap();
        let accepted: Vec<bool> = writes.iter().map(|w| w.was_accepted).collect();
        assert_eq!(accepted, [true, true, true, false, true], "paris was overtaken");
        assert_eq!((&*writes[3].site, writes[3].term, writes[3].sequence), ("paris", 3, 4));
        assert!(writes.is_sorted_by_key(|w| w.received_at));
        assert_eq!((store.write_count(), store.writes_after(3)), (5, writes[3..].to_vec()));
    }
}
