//! Looks for two exclusive opens of one file.
//!
//! A holder opens a file through one node, and writes a counter to it. When the node freezes, a
//! rival tries to open the file through another node. Once it has it, the content must not change.
//! That also finds a write which has waited in a frozen node, and which no client sees succeed.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use tierce_rig::Mono;
use tierce_rig::samba::{Client, Echo, Heads, NODES, public};

const PAUSE: Duration = Duration::from_millis(50);
/// Each client outlasts the other by this time, which is longer than any freeze.
const LINGER: Duration = Duration::from_secs(10);
/// Two seconds after the first write, smbd records the time in CTDB. Later writes need no ctdbd.
const WARM: Duration = Duration::from_secs(3);

/// A file that a rival has opened, with its content at that moment.
pub(super) struct Taken(PathBuf, Option<Vec<u8>>);

impl Taken {
    /// Whether the first holder has written to it since.
    pub(super) fn is_damaged(&self) -> bool {
        std::fs::read(&self.0).ok() != self.1
    }
}

/// The holder and the rival of one node.
#[derive(Default)]
pub(super) struct Duel {
    /// The time of the holder's last write.
    written: AtomicU64,
    /// The rival waits for this. Its attempts take CTDB's record away from the holder's node, and
    /// the holder would then hang on a frozen ctdbd instead of writing.
    pub(super) contested: AtomicBool,
}

impl Duel {
    /// Whether a freeze would hit a holder that is writing.
    pub(super) fn is_armed(&self) -> bool {
        Mono::now().since(Mono(self.written.load(SeqCst))) < PAUSE * 4
    }

    /// Fights for one file after the other until `over`. Runs in the window of node `n`.
    pub(super) fn run(
        &self,
        (heads, n): (&Heads, usize),
        over: &AtomicBool,
        taken: &Sender<Taken>,
    ) -> tierce_rig::Result<()> {
        let echo = Echo::new(heads, NODES)?;
        let goes_on = |other_ended: &OnceLock<Instant>| {
            sleep(PAUSE);
            !over.load(SeqCst) && other_ended.get().is_none_or(|at| at.elapsed() < LINGER)
        };
        scope(|threads| {
            while !over.load(SeqCst) {
                sleep(PAUSE * 4);
                let name = format!("{n}-{}", Mono::now().0);
                let held = echo.round().iter().position(|who| who.contains(&n)).and_then(|a| {
                    let mut holder = Client::connect(public(a), LINGER).ok()?.log_in().ok()?;
                    Some((a, holder.open_exclusive(&name).ok()?, holder))
                });
                let Some((address, file, mut holder)) = held else { continue };
                let ended = Arc::new(OnceLock::new());
                let (shared, opened) = (Arc::clone(&ended), Instant::now());
                threads.spawn(move || {
                    let mut write = || holder.write(&file, &Mono::now().0.to_le_bytes());
                    while goes_on(&shared) && write().is_ok() {
                        if opened.elapsed() > WARM && shared.get().is_none() {
                            self.written.store(Mono::now().0, SeqCst);
                        }
                    }
                    shared.get_or_init(Instant::now);
                });
                let its_turn = || {
                    let waits = || !self.contested.load(SeqCst) && ended.get().is_none();
                    // A holder whose address has moved would notice that only by its timeout.
                    while waits() && !over.load(SeqCst) && echo.round()[address].contains(&n) {
                        sleep(PAUSE);
                    }
                    goes_on(&ended)
                };
                if rival((n + 1) % NODES, &name, its_turn) {
                    let path = heads.root().join("data").join(name);
                    let content = std::fs::read(&path).ok();
                    let _ = taken.send(Taken(path, content));
                }
                ended.get_or_init(Instant::now);
            }
        });
        Ok(())
    }
}

/// Tries to open the file through node `n`. True as soon as it has succeeded.
fn rival(n: usize, name: &str, goes_on: impl Fn() -> bool) -> bool {
    let mut client = None;
    while goes_on() {
        client = client.or_else(|| Client::connect(Heads::fixed(n), WARM).ok()?.log_in().ok());
        match client.as_mut().map(|client| client.open_exclusive(name)) {
            Some(Ok(_)) => return true,
            Some(Err(e)) if e.kind() == ErrorKind::ResourceBusy => {}
            _ => client = None,
        }
    }
    false
}
