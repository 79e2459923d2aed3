//! Detects two simultaneous exclusive opens of one file.
//!
//! A holder opens a file through one node and keeps writing a timestamp to it. When that node
//! freezes, a rival tries to open the file through another node. Once the rival succeeds, the
//! content must not change. This also catches a write that was queued in the frozen node and never
//! acknowledged.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use tierce_rig::MonoTime;
use tierce_rig::samba::{AddressPinger, FileServers, NODES_PER_SITE, SmbClient, public_address};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long each of the two clients that compete for a file keeps trying after the other one has
/// finished. This is longer than any freeze.
const LINGER_TIME: Duration = Duration::from_secs(10);
/// How long the holder writes before its node may be frozen. smbd records the write time in CTDB
/// two seconds after the first write; only after that do writes work without ctdbd.
const WARM_UP_TIME: Duration = Duration::from_secs(3);

/// A file that a second client (the rival) has opened exclusively, with its content at that moment.
pub(super) struct FileSnapshot {
    path: PathBuf,
    content: Option<Vec<u8>>,
}

impl FileSnapshot {
    /// A change means that the previous holder wrote after losing its exclusive open.
    pub(super) fn has_changed(&self) -> bool {
        std::fs::read(&self.path).ok() != self.content
    }
}

/// The state shared by the two SMB clients that test one node. The holder writes to a file through
/// that node, and the rival tries to open the same file through the next node.
#[derive(Default)]
pub(super) struct ExclusiveOpenProbe {
    /// The time of the holder's last successful write after the warm-up, in monotonic nanoseconds.
    last_write_at: AtomicU64,
    /// Set when the freeze begins. If the rival tried to open the file earlier, CTDB would migrate
    /// the file's record away from the holder's node, and the holder would then block on the frozen
    /// ctdbd instead of writing.
    pub(super) may_rival_open_file: AtomicBool,
}

impl ExclusiveOpenProbe {
    pub(super) fn is_holder_writing(&self) -> bool {
        MonoTime::now().duration_since(MonoTime(self.last_write_at.load(SeqCst)))
            < POLL_INTERVAL * 4
    }

    /// Contends for one new file after another until `finished` is set. Must run in the client
    /// network namespace of `node`.
    pub(super) fn run(
        &self,
        (servers, node): (&FileServers, usize),
        finished: &AtomicBool,
        snapshots: &Sender<FileSnapshot>,
    ) -> tierce_rig::Result<()> {
        let pinger = AddressPinger::new(servers, NODES_PER_SITE)?;
        let should_continue = |other_ended: &OnceLock<Instant>| {
            sleep(POLL_INTERVAL);
            !finished.load(SeqCst) && other_ended.get().is_none_or(|at| at.elapsed() < LINGER_TIME)
        };
        scope(|threads| {
            while !finished.load(SeqCst) {
                sleep(POLL_INTERVAL * 4);
                let name = format!("{node}-{}", MonoTime::now().0);
                let held = pinger
                    .find_responders()
                    .iter()
                    .position(|responders| responders.contains(&node))
                    .and_then(|a| {
                        let mut holder = SmbClient::connect(public_address(a), LINGER_TIME)
                            .ok()?
                            .log_in()
                            .ok()?;
                        Some((a, holder.open_exclusive(&name).ok()?, holder))
                    });
                let Some((address, file, mut holder)) = held else { continue };
                let ended = Arc::new(OnceLock::new());
                let (shared, opened) = (Arc::clone(&ended), Instant::now());
                threads.spawn(move || {
                    let mut write = || holder.write(&file, &MonoTime::now().0.to_le_bytes());
                    while should_continue(&shared) && write().is_ok() {
                        if opened.elapsed() > WARM_UP_TIME && shared.get().is_none() {
                            self.last_write_at.store(MonoTime::now().0, SeqCst);
                        }
                    }
                    shared.get_or_init(Instant::now);
                });
                let wait_for_turn = || {
                    let must_wait =
                        || !self.may_rival_open_file.load(SeqCst) && ended.get().is_none();
                    // Also stop waiting if the public address leaves this node, because the holder
                    // would notice the move only when its write times out.
                    while must_wait()
                        && !finished.load(SeqCst)
                        && pinger.find_responders()[address].contains(&node)
                    {
                        sleep(POLL_INTERVAL);
                    }
                    should_continue(&ended)
                };
                if retry_exclusive_open((node + 1) % NODES_PER_SITE, &name, wait_for_turn) {
                    let path = servers.shared_dir().join("data").join(name);
                    let content = std::fs::read(&path).ok();
                    let _ = snapshots.send(FileSnapshot { path, content });
                }
                ended.get_or_init(Instant::now);
            }
        });
        Ok(())
    }
}

/// Returns `true` once an open succeeds, or `false` when `should_continue` ends the attempts.
fn retry_exclusive_open(node: usize, name: &str, should_continue: impl Fn() -> bool) -> bool {
    let mut client = None;
    while should_continue() {
        client = client.or_else(|| {
            SmbClient::connect(FileServers::fixed_address(node), WARM_UP_TIME).ok()?.log_in().ok()
        });
        match client.as_mut().map(|client| client.open_exclusive(name)) {
            Some(Ok(_)) => return true,
            Some(Err(e)) if e.kind() == ErrorKind::ResourceBusy => {}
            _ => client = None,
        }
    }
    false
}
