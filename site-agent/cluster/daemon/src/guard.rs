//! Tells this node's guard (`tierce-guard`) which tickets are in use here, and until when.
//!
//! The node stops its resources before their lease ends. If it is killed, frozen or starved, the
//! guard runs `tierce-agent stop-ticket` instead. If that does not help in time, the guard
//! takes its last resort. So nothing starts under a ticket until the guard has armed it.
//!
//! The node begins its stop a little earlier than the guard (`HEAD_START` of `tierce-coordinator`).
//! `ticket_resources` describes how the two take turns.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::time::Duration;

use thiserror::Error;
use tierce_containment::{Lease, Registry};
use tierce_coordinator::Held;
use tierce_executor::record::Records;
use tierce_executor::tag::{self, Tag};
use tierce_fencing::Watchdog;
use tierce_guard::limits::MAX_GROUPS;
use tierce_guard::{BootTime, Code, Ring, Term, Ticket, boot_now};
use tierce_guard_client::limits::ANSWER;
use tierce_guard_client::{Arming, GuardLink, News, Settings, Times, Watch};
use tierce_remedy::Tierce;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

use crate::limits::{GUARD_ARMS, GUARD_REQUESTS, SBD_START, SEARCH_DELAY, SEARCHES};
use crate::settings::{FILE_NAME, File, GuardSettings};

/// Why nothing may start under a ticket.
#[derive(Debug, Error)]
pub(crate) enum Unguarded {
    #[error("the guard is stopping what ran under the ticket before")]
    Stopping,
    #[error("a stop has ended the ticket's use on this node")]
    Disarmed,
    #[error("the guard refuses: {0:?}")]
    Refused(Code),
    #[error("{0}")]
    Missing(String),
    /// The stop command would not find the resource.
    #[error(transparent)]
    NotRecorded(io::Error),
}

/// Resolves when the guard has armed a ticket, or has failed to.
pub(crate) type Armed = oneshot::Receiver<Result<(), Unguarded>>;

/// The handle that the node's task uses.
#[derive(Debug)]
pub(crate) struct Guard {
    requests: mpsc::Sender<Request>,
    records: Records,
    /// The tickets under which something may run here.
    used: BTreeSet<String>,
    /// A record is unreadable, so every ticket of the site counts as used.
    has_unreadable_record: bool,
    told: Vec<Held>,
    /// What the guard has said about SBD.
    sbd: watch::Receiver<Option<Sbd>>,
}

/// A guard that runs SBD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sbd {
    watchdog: Watchdog,
    /// It has had a report of quorum. Without disks, it pets regardless until then.
    is_member: bool,
}

#[derive(Debug)]
enum Request {
    /// Something is about to start under this ticket.
    Begin(Held, oneshot::Sender<Result<(), Unguarded>>),
    Prolong(Vec<Held>),
    /// Nothing runs under this ticket any more.
    Over(String),
    /// An action has ended, and may have left a daemon.
    Acted,
    Ring(Ring),
}

impl Guard {
    /// Starts the thread that talks to the guard. The guard itself starts with the first ticket,
    /// or at once with SBD.
    pub(crate) fn new(
        settings: GuardSettings,
        file: &File,
        executor: tierce_executor::Settings,
    ) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(file.runtime_dir())?;
        // A reload changes none of the settings that the stop command uses.
        let path = file.runtime_dir().join(FILE_NAME);
        file.write(&path)?;
        let (requests, receiver) = mpsc::channel(GUARD_REQUESTS);
        let program = std::env::current_exe()?;
        let agent = program.with_file_name("tierce-agent").display().to_string();
        let mut words = vec![program.with_file_name("tierce-guard").into()];
        words.extend(file.sbd_options().map_err(io::Error::other)?);
        let (tell_sbd, sbd) = watch::channel(None);
        let link = Settings {
            socket: file.folder.join("guard.sock"),
            last_resort: settings.last_resort.clone(),
            program: Some(words),
        };
        // `Held::rest` includes the margin, and each ticket has its own deadline.
        let (margin, none) = (settings.margin(), Duration::ZERO);
        let times = Times { margin, stretched: none, budget: none, answer: ANSWER };
        let records = Records::new(&executor);
        let thread = Thread {
            link: GuardLink::new(link, times),
            settings,
            // A guard keeps this command across an upgrade, so its form must not change.
            stop: vec![
                agent,
                "stop-ticket".to_owned(),
                "--node".to_owned(),
                std::path::absolute(path)?.display().to_string(),
            ],
            held: BTreeMap::new(),
            waiting: Vec::new(),
            executor,
            searches: 0,
            search_at: None,
            sbd: tell_sbd,
            ring: file.timing().bound(),
        };
        // Built on its own thread: a runtime must not be dropped inside another one.
        std::thread::Builder::new().name("guard".to_owned()).spawn(move || {
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime.block_on(thread.run(receiver)),
                Err(error) => tracing::error!(%error, "no guard: nothing starts under a ticket"),
            }
        })?;
        let used = used_tickets(&records);
        Ok(Self {
            records,
            requests,
            has_unreadable_record: used.is_none(),
            used: used.unwrap_or_default(),
            told: Vec::new(),
            sbd,
        })
    }

    /// Waits until the guard runs SBD with these settings. A node must not join before: others
    /// would take the slot of its last boot for a proof.
    pub(crate) async fn armed(&mut self, settings: &GuardSettings) -> io::Result<()> {
        let Some(disks) = &settings.sbd else { return Ok(()) };
        let said = timeout(SBD_START, self.sbd.wait_for(Option::is_some)).await;
        let watchdog = said.ok().and_then(|sbd| Some((*sbd.ok()?)?.watchdog));
        match watchdog.map(|watchdog| (usize::from(watchdog.disks), watchdog.timeout)) {
            Some(has) if has == (disks.len(), settings.margin()) => Ok(()),
            Some(_) => Err(io::Error::other("it runs with other settings of SBD; reboot the node")),
            None => Err(io::Error::other(format!(
                "it has not started SBD; its own error in this log says why; see {}",
                Tierce::SbdList
            ))),
        }
    }

    /// The watchdog on which other nodes may rely.
    pub(crate) fn watchdog(&self) -> Option<Watchdog> {
        self.sbd.borrow().filter(|sbd| sbd.is_member).map(|sbd| sbd.watchdog)
    }

    /// Tells a guard with SBD about the ring.
    pub(crate) fn tell(&self, ring: Ring) {
        let _ = self.requests.try_send(Request::Ring(ring));
    }

    /// Lets a guard with SBD stop its watchdog and end. The node has left its ring in order.
    pub(crate) async fn left(self) {
        let Self { requests, mut sbd, .. } = self;
        if sbd.borrow().is_some() && requests.send(Request::Ring(Ring::Left)).await.is_ok() {
            drop(requests);
            // The thread drops the sender after it has told the guard to end.
            let _ = timeout(2 * ANSWER, sbd.wait_for(|_| false)).await;
        }
    }

    /// Arms a ticket, because something is about to start under it.
    pub(crate) fn begin(&mut self, held: Held) -> Armed {
        let (tell, told) = oneshot::channel();
        self.used.insert(held.ticket.clone());
        // If the queue is full, the receiver gets an error and nothing starts.
        let _ = self.requests.try_send(Request::Begin(held, tell));
        told
    }

    /// Passes on the leases of the tickets that are in use here.
    pub(crate) fn prolong(&mut self, mut held: Vec<Held>) {
        if self.has_unreadable_record {
            self.used.extend(held.iter().map(|held| held.ticket.clone()));
        }
        held.retain(|held| self.used.contains(&held.ticket));
        if held != self.told && self.requests.try_send(Request::Prolong(held.clone())).is_ok() {
            self.told = held;
        }
    }

    /// Whether the last look has found an unreadable record.
    pub(crate) fn has_unreadable_record(&self) -> bool {
        self.has_unreadable_record
    }

    /// Disarms the tickets under which nothing runs here any more.
    pub(crate) fn look(&mut self) {
        let now = used_tickets(&self.records);
        self.has_unreadable_record = now.is_none();
        let now = now.unwrap_or_else(|| self.used.clone());
        for over in self.used.difference(&now) {
            let _ = self.requests.try_send(Request::Over(over.clone()));
        }
        self.used = now;
        let _ = self.requests.try_send(Request::Acted);
    }
}

/// The tickets under which something may run here. `None` if that may be any ticket.
fn used_tickets(records: &Records) -> Option<BTreeSet<String>> {
    let (all, unreadable) = records.list();
    unreadable.is_empty().then(|| all.into_iter().flat_map(|record| record.tickets).collect())
}

/// Drives the link. It has its own thread, so that a slow disk does not delay a renewal that is
/// on its way, and a search for processes does not delay the node.
struct Thread {
    link: GuardLink,
    settings: GuardSettings,
    /// The stop command, without ticket and patience.
    stop: Vec<String>,
    held: BTreeMap<String, Held>,
    waiting: Vec<Waiting>,
    executor: tierce_executor::Settings,
    /// This many more renewals search for the processes of the tickets.
    searches: u32,
    /// When to search after an action. The node may freeze before its next renewal.
    search_at: Option<BootTime>,
    sbd: watch::Sender<Option<Sbd>>,
    /// How long this node can believe in a quorum that it has lost.
    ring: Duration,
}

/// An operation that waits until its ticket is armed.
struct Waiting {
    ticket: Ticket,
    tell: oneshot::Sender<Result<(), Unguarded>>,
    /// The guard must answer by then.
    answer_by: BootTime,
    /// The guard must end its own stop of the ticket by then.
    stopped_by: BootTime,
}

/// The guard's number for a ticket. It must never change, because the guard outlives this process.
fn number(ticket: &str) -> Ticket {
    let hash = ticket
        .bytes()
        .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    Ticket(hash)
}

fn deadline(held: &Held) -> BootTime {
    BootTime(0).after(held.until).after(held.rest)
}

/// The guard takes its last resort this long before a lease ends. A watchdog device needs the
/// whole configured margin.
fn margin(settings: &GuardSettings, held: &Held) -> Duration {
    let has_device = settings.last_resort.watchdog_device().is_some() || settings.sbd.is_some();
    if has_device { settings.margin() } else { settings.margin().min(held.rest / 3) }
}

/// The same instants as the guard's, for the kernel.
pub(crate) fn kernel_lease(settings: &GuardSettings, held: &Held, has_non_members: bool) -> Lease {
    let cut_at = held.until.saturating_add(held.rest.saturating_sub(margin(settings, held)));
    Lease { term: held.term, stop_at: held.until, cut_at, has_non_members }
}

impl Thread {
    async fn run(mut self, mut requests: mpsc::Receiver<Request>) {
        loop {
            let wake = self.step(boot_now());
            let pause =
                Duration::from_nanos(wake.unwrap_or_default().0.saturating_sub(boot_now().0));
            tokio::select! {
                request = requests.recv() => match request {
                    Some(request) => self.request(request),
                    None => break,
                },
                () = self.link.readable() => {}
                () = sleep(pause), if wake.is_some() => {}
            }
        }
        // The guard refuses to end until it has read the last disarming.
        let answered = async {
            while !self.link.is_quiet() {
                self.link.readable().await;
                self.link.read(boot_now());
            }
        };
        let _ = timeout(ANSWER, answered).await;
        self.link.shut_down();
    }

    /// Does what is due, and returns when to call it again.
    fn step(&mut self, now: BootTime) -> Option<BootTime> {
        self.link.read(now);
        if self.search_at.take_if(|at| *at <= now).is_some() {
            self.tell_groups();
        }
        // A node without tickets and without SBD needs no guard.
        let needed = !self.held.is_empty() || self.settings.sbd.is_some();
        if needed {
            self.link.tick(now);
        }
        if self.settings.sbd.is_some() {
            let sbd = self.sbd_of_guard();
            self.sbd.send_replace(sbd);
        }
        while let Some(news) = self.link.poll_news() {
            if let News::Acted { ticket, what } = news {
                tracing::warn!(ticket = ticket.0, what, "the guard acts");
            }
        }
        for one in std::mem::take(&mut self.waiting) {
            match self.outcome(&one, now) {
                Some(outcome) => drop(one.tell.send(outcome)),
                None => self.waiting.push(one),
            }
        }
        let limits = self.waiting.iter().flat_map(|one| [one.answer_by, one.stopped_by]);
        let limits = limits.filter(|at| *at > now).chain(self.search_at);
        limits.chain(self.link.poll_deadline().filter(|_| needed)).min()
    }

    fn sbd_of_guard(&mut self) -> Option<Sbd> {
        let status = self.link.status()?;
        let (sbd, timeout) = (status.sbd?, Duration::from_millis(status.watchdog_ms.into()));
        let grace = tierce_sbd::core::times::Times::new(timeout, self.ring).grace;
        let watchdog = Watchdog { timeout, grace, disks: sbd.disks, hardware: sbd.hardware };
        Some(Sbd { watchdog, is_member: sbd.disks > 0 || self.link.is_member() })
    }

    /// Whether the operation may start. `None`: it waits on.
    fn outcome(&self, one: &Waiting, now: BootTime) -> Option<Result<(), Unguarded>> {
        match self.link.arming(one.ticket) {
            None => Some(Err(Unguarded::Disarmed)),
            // Until the link is quiet, the answer may be the one to an earlier request.
            Some(Arming::Armed) if self.link.is_quiet() => Some(Ok(())),
            Some(Arming::Refused(Code::Stopping)) => {
                (now >= one.stopped_by).then_some(Err(Unguarded::Stopping))
            }
            Some(Arming::Refused(code)) if code != Code::NoStopCommand && self.link.is_quiet() => {
                Some(Err(Unguarded::Refused(code)))
            }
            // The link reports the end of the guard's stop before it arms the ticket again.
            Some(_) if self.link.missing().is_none() && now < one.stopped_by => None,
            Some(_) => (now >= one.answer_by).then(|| {
                let why = self.link.missing().unwrap_or("the guard has not armed the ticket");
                Err(Unguarded::Missing(why.to_owned()))
            }),
        }
    }

    fn request(&mut self, request: Request) {
        match request {
            Request::Begin(held, tell) => {
                let now = boot_now();
                let (answer_by, stopped_by) = (now.after(GUARD_ARMS), now.after(held.rest));
                let ticket = number(&held.ticket);
                self.waiting.push(Waiting { ticket, tell, answer_by, stopped_by });
                self.want(held);
            }
            Request::Prolong(all) => {
                for held in all {
                    match self.held.get_mut(&held.ticket) {
                        Some(old) if *old == held => {}
                        Some(old) if (old.term, old.rest) == (held.term, held.rest) => {
                            self.link.renew(number(&held.ticket), deadline(&held));
                            *old = held;
                        }
                        _ => self.want(held),
                    }
                }
                if self.searches > 0 {
                    self.searches -= 1;
                    self.tell_groups();
                }
            }
            Request::Ring(ring) => self.link.ring(ring),
            Request::Acted => {
                self.searches = SEARCHES;
                self.search_at.get_or_insert(boot_now().after(SEARCH_DELAY));
            }
            Request::Over(ticket) => {
                if let Some(held) = self.held.remove(&ticket) {
                    self.link.release(number(&ticket), Term(held.term));
                }
            }
        }
    }

    fn want(&mut self, held: Held) {
        let ticket = format!("--ticket={}", held.ticket);
        let patience = format!("--patience-ms={}", (held.rest / 3).as_millis());
        let watch = Watch {
            term: Term(held.term),
            stop: [&self.stop[..], &[ticket, patience]].concat(),
            budget: held.rest,
            deadline: Some(deadline(&held)),
            directory: Some(Registry::new(&self.executor.owner).ticket(&held.ticket)),
        };
        let (ticket, times) = (number(&held.ticket), self.link.times());
        // A new margin costs a new connection. The guard refuses a lease that is shorter than it.
        let new_margin = self.link.missing().is_some() || held.rest < times.margin;
        self.held.insert(held.ticket.clone(), held);
        if new_margin {
            let shortest = self.held.values().map(|held| margin(&self.settings, held)).min();
            self.link.follow(Times { margin: shortest.unwrap_or(times.margin), ..times });
        }
        self.link.want(ticket, watch);
        self.searches = SEARCHES;
    }

    /// Tells the guard which process groups its last resort `kill` must end.
    fn tell_groups(&mut self) {
        let is_tagged = |ticket: &String| tag::is_needed(&self.executor, ticket);
        if !self.link.wants_groups() || !self.held.keys().any(is_tagged) {
            return;
        }
        let tags: BTreeMap<_, _> =
            self.held.keys().map(|t| (self.executor.tag(t), number(t))).collect();
        for (tag, processes) in tag::find(|pid| Tag::of(pid).filter(|tag| tags.contains_key(tag))) {
            self.link.groups(tags[&tag], tag::groups(&processes, MAX_GROUPS));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_does_not_go_on_when_its_ticket_is_disarmed_while_it_waits() {
        let none = Duration::ZERO;
        let link = Settings {
            socket: "/none".into(),
            last_resort: tierce_guard_client::GuardMode::KILL,
            program: None,
        };
        let times = Times { margin: none, stretched: none, budget: none, answer: ANSWER };
        let mut thread = Thread {
            link: GuardLink::new(link, times),
            settings: toml::from_str("last-resort = \"kill\"").unwrap(),
            stop: Vec::new(),
            held: BTreeMap::new(),
            waiting: Vec::new(),
            executor: tierce_executor::Settings::new("test"),
            searches: 0,
            search_at: None,
            sbd: watch::channel(None).0,
            ring: none,
        };
        let rest = Duration::from_secs(9);
        let held = Held { ticket: "web".to_owned(), term: 1, until: rest, rest, rho_ppm: 0 };
        let (tell, mut told) = oneshot::channel();
        thread.request(Request::Begin(held, tell));
        thread.request(Request::Over("web".to_owned()));
        thread.step(boot_now());
        assert!(matches!(told.try_recv(), Ok(Err(Unguarded::Disarmed))));
    }

    #[test]
    fn no_ticket_is_disarmed_while_the_notes_are_unreadable() {
        let folder = tempfile::tempdir().unwrap();
        let (requests, mut receiver) = mpsc::channel(8);
        let (used, sbd) = (["web".to_owned()].into(), watch::channel(None).1);
        let mut settings = tierce_executor::Settings::new("test");
        settings.rsctmp = folder.path().into();
        let records = Records::new(&settings);
        let mut guard =
            Guard { requests, records, used, has_unreadable_record: false, told: Vec::new(), sbd };
        let mut disarms = || {
            guard.look();
            matches!(receiver.try_recv(), Ok(Request::Over(_)))
        };
        let notes = folder.path().join("tierce-records");
        std::fs::write(&notes, "no directory").unwrap();
        assert!(!disarms());
        std::fs::remove_file(notes).unwrap();
        assert!(disarms());
    }
}
