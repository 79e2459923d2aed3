//! The guard of this node (`tierce-guard`), for tickets that are held for a time.
//!
//! This process stops in time what tickets have allowed. When it is killed, frozen or starved, the
//! guard does: it runs `tierce-site-node stop-ticket` at the moment that it was told last, and
//! takes its last resort when that has not helped before the lease ends. So nothing begins under
//! such a ticket before the guard knows of it.
//!
//! The node begins a little earlier than its guard (`HEAD_START` of the node), and what it is at is
//! waited for: see `ticket_resources`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use tierce_executor::tag::{self, Tag};
use tierce_guard::limits::MAX_GROUPS;
use tierce_guard::{ArmEntry, BootTime, Code, GuardClient, Lease, Reply, Role, Term, Ticket};
use tierce_node::Held;
use tokio::sync::oneshot;

use crate::limits::{GUARD_ANSWER, GUARD_RETRY, GUARD_STOPS, SEARCHES, WORDS};
use crate::settings::{File, GuardSettings};
use crate::ticket_resources;

/// The guard, as the node's task speaks to it.
#[derive(Debug)]
pub(crate) struct Guard {
    words: mpsc::SyncSender<Word>,
    /// Tickets under which something may run here.
    used: BTreeSet<String>,
    told: Vec<Held>,
}

#[derive(Debug)]
enum Word {
    /// Something is to begin under this ticket.
    Begin(Held, oneshot::Sender<Result<(), String>>),
    Prolong(Vec<Held>),
    /// Nothing runs under it any more.
    Over(String),
    /// An action has ended, and may have left a daemon.
    Acted,
}

impl Guard {
    /// Begins to speak to the guard, and starts it if there is none.
    pub(crate) fn new(
        settings: GuardSettings,
        file: &File,
        path: &Path,
        executor: tierce_executor::Settings,
    ) -> std::io::Result<Self> {
        let (words, told) = mpsc::sync_channel(WORDS);
        let program = std::env::current_exe()?;
        let link = Link {
            settings,
            socket: file.folder.join("guard.sock"),
            stop: vec![
                program.display().to_string(),
                "stop-ticket".to_owned(),
                std::path::absolute(path)?.display().to_string(),
            ],
            program: program.with_file_name("tierce-guard"),
            client: None,
            child: None,
            again: None,
            held: BTreeMap::new(),
            executor,
            searches: 0,
        };
        std::thread::Builder::new().name("guard".to_owned()).spawn(move || link.run(&told))?;
        Ok(Self { words, used: ticket_resources::tickets(&file.folder), told: Vec::new() })
    }

    /// Something is to begin under this ticket; when it may, or why not.
    pub(crate) fn begin(&mut self, held: Held) -> oneshot::Receiver<Result<(), String>> {
        let (tell, told) = oneshot::channel();
        self.used.insert(held.ticket.clone());
        // Without room nobody answers, and nothing begins.
        let _ = self.words.try_send(Word::Begin(held, tell));
        told
    }

    /// Until when the node knows that tickets may be used.
    pub(crate) fn prolong(&mut self, mut held: Vec<Held>) {
        held.retain(|held| self.used.contains(&held.ticket));
        if held != self.told && self.words.try_send(Word::Prolong(held.clone())).is_ok() {
            self.told = held;
        }
    }

    /// Tickets under which nothing runs here any more are over for the guard.
    pub(crate) fn look(&mut self, folder: &Path) {
        let now = ticket_resources::tickets(folder);
        for over in self.used.difference(&now) {
            let _ = self.words.try_send(Word::Over(over.clone()));
        }
        self.used = now;
        let _ = self.words.try_send(Word::Acted);
    }
}

/// The connection; a thread of its own, for a guard that does not answer must not hold up the node.
struct Link {
    settings: GuardSettings,
    socket: PathBuf,
    program: PathBuf,
    stop: Vec<String>,
    client: Option<GuardClient>,
    child: Option<Child>,
    /// Not before then is it tried again.
    again: Option<Instant>,
    held: BTreeMap<String, Held>,
    executor: tierce_executor::Settings,
    /// So many more renewals search for the tickets' processes.
    searches: u32,
}

/// The guard has numbers for tickets: the same after each start, for it outlives this process.
fn number(ticket: &str) -> Ticket {
    let hash = ticket
        .bytes()
        .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    Ticket(hash)
}

fn entry(held: &Held) -> ArmEntry {
    let at = |time: Duration| BootTime(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
    let lease = Lease { stop_at: at(held.until), deadline: at(held.until + held.rest) };
    ArmEntry { ticket: number(&held.ticket), term: Term(held.term), lease }
}

/// Why the guard has not done what it was asked for.
#[derive(Debug, PartialEq, Eq)]
enum Undone {
    /// It is stopping that ticket, and can be told of it again when it has.
    Stopping,
    /// Anything else, in words.
    Failed(String),
}

impl fmt::Display for Undone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stopping => f.write_str("the guard is stopping what ran under the ticket before"),
            Self::Failed(why) => f.write_str(why),
        }
    }
}

/// Something that is to begin when the guard knows of its ticket,
/// and until when that is waited for.
struct Waiting {
    ticket: String,
    tell: oneshot::Sender<Result<(), String>>,
    until: Instant,
}

impl Link {
    fn run(mut self, words: &mpsc::Receiver<Word>) {
        let mut waiting: Vec<Waiting> = Vec::new();
        loop {
            let word = if waiting.is_empty() {
                words.recv().map_err(|_| RecvTimeoutError::Disconnected)
            } else {
                words.recv_timeout(GUARD_STOPS)
            };
            match word {
                Ok(Word::Begin(held, tell)) => {
                    let (ticket, until) = (held.ticket.clone(), Instant::now() + held.rest);
                    self.held.insert(ticket.clone(), held);
                    waiting.push(Waiting { ticket, tell, until });
                }
                Ok(Word::Prolong(all)) => {
                    for held in all {
                        self.held.insert(held.ticket.clone(), held);
                    }
                    let entries: Vec<ArmEntry> = self.held.values().map(entry).collect();
                    // The guard does not answer when it is told of nothing.
                    if !entries.is_empty()
                        && let Err(why) = self.ask(|client| client.arm(&entries))
                    {
                        tracing::warn!(%why, "the guard was not told of a lease");
                    }
                    if self.searches > 0 {
                        self.searches -= 1;
                        self.tell_groups();
                    }
                }
                Ok(Word::Acted) => self.searches = SEARCHES,
                Ok(Word::Over(ticket)) => {
                    if let Some(held) = self.held.remove(&ticket) {
                        let over = [(number(&ticket), Term(held.term))];
                        let _ = self.ask(|client| client.disarm(&over));
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            for one in std::mem::take(&mut waiting) {
                let told = match self.told(&one.ticket) {
                    // The first time it may have been greeted for a ticket with more time.
                    Err(Undone::Failed(_)) => self.told(&one.ticket),
                    told => told,
                };
                if told == Err(Undone::Stopping) && Instant::now() < one.until {
                    waiting.push(one);
                } else {
                    let _ = one.tell.send(told.map_err(|why| why.to_string()));
                }
            }
        }
        if let Some(child) = &mut self.child {
            // It refuses while it guards something.
            let pid = nix::unistd::Pid::from_raw(child.id().cast_signed());
            let _ = nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM);
            let _ = child.try_wait();
        }
    }

    /// Tells the guard what its last resort `kill` has to end.
    fn tell_groups(&mut self) {
        if self.settings.last_resort != "kill" || self.held.is_empty() {
            return;
        }
        let tags: BTreeMap<_, _> =
            self.held.keys().map(|t| (self.executor.tag(t), number(t))).collect();
        for (tag, processes) in tag::find(|pid| Tag::of(pid).filter(|tag| tags.contains_key(tag))) {
            let groups = tag::groups(&processes, MAX_GROUPS);
            if let Err(why) = self.ask(|client| client.set_groups(tags[&tag], &groups)) {
                tracing::warn!(%why, "the guard was not told of a ticket's processes");
            }
        }
    }

    /// The guard knows how this ticket is stopped, and when.
    fn told(&mut self, ticket: &str) -> Result<(), Undone> {
        let Some(held) = self.held.get(ticket) else { return Ok(()) };
        self.searches = SEARCHES;
        let (entry, number) = (entry(held), number(ticket));
        let patience = (held.rest / 3).as_millis().to_string();
        let words = [&self.stop[..], &[ticket.to_owned(), patience]].concat();
        let words: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
        self.ask(|client| client.set_stop(number, &words))?;
        self.ask(|client| client.arm(&[entry]))
    }

    /// Asks for something, and waits until it is done.
    fn ask(
        &mut self,
        ask: impl FnOnce(&mut GuardClient) -> Result<u32, tierce_guard::ClientError>,
    ) -> Result<(), Undone> {
        self.connect().map_err(Undone::Failed)?;
        let Some(client) = &mut self.client else {
            return Err(Undone::Failed("there is no guard".to_owned()));
        };
        let seq = ask(client).map_err(|e| Undone::Failed(e.to_string()));
        let done = seq.and_then(|seq| answer(client, seq));
        if matches!(done, Err(Undone::Failed(_))) {
            self.client = None;
        }
        done
    }

    fn connect(&mut self) -> Result<(), String> {
        if self.client.is_some() {
            return Ok(());
        }
        let begun = Instant::now();
        if self.again.is_some_and(|again| begun < again) {
            return Err("the guard does not answer".to_owned());
        }
        self.again = Some(begun + GUARD_RETRY);
        loop {
            match GuardClient::connect(&self.socket) {
                Ok(client) => {
                    self.greet(client)?;
                    self.again = None;
                    return Ok(());
                }
                Err(e) if begun.elapsed() > GUARD_ANSWER => return Err(e.to_string()),
                Err(_) => self.start().map_err(|e| format!("the guard cannot be started: {e}"))?,
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// A guard that was started again has forgotten everything.
    fn greet(&mut self, mut client: GuardClient) -> Result<(), String> {
        let seq = client.hello(Role::Agent, self.margin()).map_err(|e| e.to_string())?;
        answer(&mut client, seq).map_err(|why| why.to_string())?;
        self.client = Some(client);
        let tickets: Vec<String> = self.held.keys().cloned().collect();
        for ticket in tickets {
            if let Err(Undone::Failed(why)) = self.told(&ticket) {
                return Err(why);
            }
        }
        Ok(())
    }

    /// The last resort comes so long before the end of a lease; a device sets its own time.
    fn margin(&self) -> Duration {
        let shortest = self.held.values().map(|held| held.rest / 3).min();
        let device = self.settings.last_resort.starts_with("watchdog");
        let wanted = self.settings.margin();
        shortest.filter(|_| !device).map_or(wanted, |shortest| shortest.min(wanted))
    }

    fn start(&mut self) -> std::io::Result<()> {
        if self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None))) {
            return Ok(());
        }
        let mut command = Command::new(&self.program);
        command.arg("--socket").arg(&self.socket);
        command.args(["--last-resort", &self.settings.last_resort]);
        command.arg("--events").arg(self.socket.with_extension("events"));
        if self.settings.last_resort.starts_with("watchdog") {
            let seconds = self.settings.margin().as_secs().max(1).to_string();
            command.args(["--watchdog-timeout", &seconds]);
        }
        // What ends this process does not end it.
        command.stdin(Stdio::null()).stdout(Stdio::null()).process_group(0);
        self.child = Some(command.spawn()?);
        Ok(())
    }
}

/// Waits for the answer to a request. What the guard tells by itself goes into the log.
fn answer(client: &mut GuardClient, seq: u32) -> Result<(), Undone> {
    let until = Instant::now() + GUARD_ANSWER;
    loop {
        let left = until.saturating_duration_since(Instant::now());
        match client.wait(left).map_err(|e| Undone::Failed(e.to_string()))? {
            Some(Reply::Ack(ack)) if ack.seq == seq => {
                return match ack.code {
                    Code::Done => Ok(()),
                    Code::Stopping => Err(Undone::Stopping),
                    code => Err(Undone::Failed(format!("the guard refuses: {code:?}"))),
                };
            }
            Some(Reply::Event { kind, ticket, .. }) => {
                tracing::warn!(?kind, ticket = ticket.0, "the guard acts");
            }
            None if left.is_zero() => {
                return Err(Undone::Failed("the guard does not answer".to_owned()));
            }
            _ => {}
        }
    }
}
