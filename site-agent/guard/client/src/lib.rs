//! The client of the guard. It starts the guard, tells it what to watch, and notices its loss.
//!
//! The agent uses it, and so does each node of a site. It never blocks. Its owner calls
//! [`GuardLink::read`] when [`GuardLink::readable`] returns, and [`GuardLink::tick`] at
//! [`GuardLink::poll_deadline`]. It needs a tokio runtime. All instants are on `CLOCK_BOOTTIME`.
//!
//! A guard may forget tickets when it restarts, but not when its client restarts. So the link
//! sends each ticket again after each connect: first the stop command, then the lease. The owner
//! starts nothing under a ticket until the guard has acknowledged it.
//!
//! A ticket follows the site's lease or has a deadline of its own. One packet renews all tickets
//! that follow the site's lease and have the site's stop budget. The others need a packet each.
//!
//! This is a crate of its own so that the guard depends on no runtime and no logger.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod connection;
mod kernel;
pub mod limits;
mod mode;
mod ring;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Child;
use std::time::Duration;

use tierce_containment::{Registration, TicketDirectory};
use tierce_guard::limits::MAX_BATCH;
use tierce_guard::{
    ArmEntry, BootTime, ClientError, Code, EventKind, Lease, Reply, Ring, Status, Term, Ticket,
    boot_now,
};

use connection::Connection;
pub use kernel::KernelLeases;
use limits::{REARM, REFUSALS, RETRY_MAX, RETRY_MIN, WINDOW};
pub use mode::GuardMode;

/// Where the guard is, and how it is started.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The guard's socket.
    pub socket: PathBuf,
    /// Whether a guard runs, and with which last resort.
    pub last_resort: GuardMode,
    /// The guard's program and first arguments. `None`: a service manager starts and stops it.
    pub program: Option<Vec<OsString>>,
}

/// The durations that the link works with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Times {
    /// W: the guard takes its last resort this long before a deadline.
    pub margin: Duration,
    /// The time between the end of a ticket's stop budget and its deadline.
    pub stretched: Duration,
    /// The stop budget of the tickets that one packet renews.
    pub budget: Duration,
    /// A guard that does not answer for this long counts as lost.
    pub answer: Duration,
}

/// What the guard must know to watch a ticket.
#[derive(Clone, Debug)]
pub struct Watch {
    /// The term of the grant.
    pub term: Term,
    /// The stop command: an absolute path and its arguments. Exit status 0 means "stopped".
    pub stop: Vec<String>,
    /// The time that the stop command gets.
    pub budget: Duration,
    /// The ticket's own deadline. `None`: it follows [`GuardLink::lease`].
    pub deadline: Option<BootTime>,
    /// The list of its cgroups, if its lease is published through [`KernelLeases`].
    pub directory: Option<TicketDirectory>,
}

/// How far the arming of a ticket is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arming {
    /// The guard has not answered yet.
    Pending,
    /// The guard watches the ticket.
    Armed,
    /// The guard has refused the last attempt. The link tries again.
    Refused(Code),
}

/// What the guard has done, or what has happened to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum News {
    /// The guard watches a ticket now.
    Armed {
        /// The ticket.
        ticket: Ticket,
        /// Its term.
        term: Term,
    },
    /// The guard has refused a ticket [`REFUSALS`] times in a row.
    Refused {
        /// The ticket.
        ticket: Ticket,
        /// The reason, for people.
        why: String,
    },
    /// The guard has begun or ended its own stop of a ticket, or has taken the last resort.
    Acted {
        /// The ticket.
        ticket: Ticket,
        /// Which of these, for people.
        what: &'static str,
    },
    /// There is no guard now, for this reason.
    Lost(String),
    /// There is a guard again.
    Back,
}

#[derive(Clone, Debug)]
struct Want {
    watch: Watch,
    /// The ticket is being revoked, so the site's renewals must not extend it.
    pinned: bool,
    registered: bool,
    arming: Arming,
    /// An earlier client armed it and the link has pinned it since. It needs its own renewals.
    alone: bool,
    retry_at: Option<BootTime>,
    refused: u32,
    groups: Vec<i32>,
}

impl Want {
    fn is_armed(&self) -> bool {
        self.arming == Arming::Armed
    }

    /// Whether its own lease has run out, although the owner was renewing it. The guard may have
    /// stopped it since. Arming it again would make the guard take its last resort for nothing.
    fn has_lapsed(&self, times: &Times, now: BootTime) -> bool {
        let own = self.watch.deadline.filter(|_| !self.pinned);
        own.is_some_and(|deadline| times.lease(deadline, self.watch.budget).stop_at <= now)
    }
}

impl Times {
    fn lease(&self, deadline: BootTime, budget: Duration) -> Lease {
        Lease { stop_at: deadline.before(self.stretched).before(budget), deadline }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Out {
    List(u32),
    SetStop(Ticket),
    Arm(Ticket),
    Pin(Ticket),
    /// Pins what an earlier client has armed.
    Keep(Ticket),
    Groups(Ticket),
    Disarm(Ticket, Term),
    ArmAll,
    Ring(Ring),
    Status,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asked {
    Hello,
    Out(Out, Term),
}

/// The link to the guard of this machine.
pub struct GuardLink {
    settings: Settings,
    times: Times,
    child: Option<Child>,
    link: Option<Connection>,
    out: VecDeque<Out>,
    wants: BTreeMap<Ticket, Want>,
    /// The terms under which an earlier client has armed tickets.
    known: BTreeMap<Ticket, Term>,
    deadline: Option<BootTime>,
    next_try: BootTime,
    pause: Duration,
    lost: Option<String>,
    news: VecDeque<News>,
    status: Option<Status>,
    /// The guard has taken the last report of quorum.
    is_member: bool,
}

impl GuardLink {
    /// Makes the link. The first [`Self::tick`] connects.
    pub fn new(settings: Settings, times: Times) -> Self {
        Self {
            settings,
            times,
            child: None,
            link: None,
            out: VecDeque::new(),
            wants: BTreeMap::new(),
            known: BTreeMap::new(),
            deadline: None,
            next_try: BootTime::default(),
            pause: RETRY_MIN,
            lost: None,
            news: VecDeque::new(),
            status: None,
            is_member: false,
        }
    }

    /// Uses these times from now on.
    pub fn follow(&mut self, times: Times) {
        let before = std::mem::replace(&mut self.times, times);
        if before.margin != times.margin && self.link.is_some() {
            self.hang_up(); // only the greeting carries the margin
        }
    }

    /// The times in force.
    pub fn times(&self) -> Times {
        self.times
    }

    /// Whether the settings ask for a guard.
    pub fn is_on(&self) -> bool {
        self.settings.last_resort != GuardMode::Off
    }

    /// The configured last resort.
    pub fn resort(&self) -> &GuardMode {
        &self.settings.last_resort
    }

    /// Why there is no guard now, if so.
    pub fn missing(&self) -> Option<&str> {
        let greeted = self.link.as_ref().is_some_and(|l| l.greeted);
        match &self.lost {
            _ if !self.is_on() => Some("it is off"),
            Some(why) => Some(why),
            None if !greeted => Some("it is being started"),
            None => None,
        }
    }

    /// The next piece of news, oldest first.
    pub fn poll_news(&mut self) -> Option<News> {
        self.news.pop_front()
    }

    /// Whether the ticket's processes should be looked up for the last resort.
    pub fn wants_groups(&self) -> bool {
        self.settings.last_resort == GuardMode::KILL
    }

    // ---- what is wanted -----------------------------------------------------------------------

    /// How far the arming of a ticket is. `None`: it is not wanted.
    pub fn arming(&self, id: Ticket) -> Option<Arming> {
        self.wants.get(&id).map(|want| want.arming)
    }

    /// Asks the guard to watch a ticket. It counts as not armed until the guard has answered.
    pub fn want(&mut self, id: Ticket, mut watch: Watch) {
        self.save_registration(id, &watch);
        let old = self.wants.remove(&id);
        let registered = old.as_ref().is_some_and(|w| {
            w.registered && w.watch.stop == watch.stop && w.watch.directory == watch.directory
        });
        let same_term = old.as_ref().filter(|w| w.watch.term == watch.term);
        watch.deadline = watch.deadline.or(same_term.and_then(|w| w.watch.deadline));
        let want = Want {
            pinned: same_term.is_some_and(|w| w.pinned),
            alone: self.known.get(&id) == Some(&watch.term) || same_term.is_some_and(|w| w.alone),
            watch,
            registered,
            arming: Arming::Pending,
            retry_at: None,
            refused: 0,
            groups: old.map(|w| w.groups).unwrap_or_default(),
        };
        self.wants.insert(id, want);
        if !registered {
            self.out.push_back(Out::SetStop(id));
        }
        self.out.push_back(Out::Arm(id));
        self.pump();
    }

    /// Disarms a ticket. The owner has confirmed that nothing runs under it.
    pub fn release(&mut self, id: Ticket, term: Term) {
        if let Some(directory) = self.wants.get(&id).and_then(|want| want.watch.directory) {
            Registration::remove(directory);
        }
        let had = self.wants.remove(&id).map(|w| w.watch.term);
        self.out.retain(|o| {
            !matches!(o, Out::SetStop(t) | Out::Arm(t) | Out::Pin(t)
            | Out::Groups(t) if *t == id)
        });
        // The guard keeps what an earlier client has armed. An action of that client may still
        // run, and only the guard's own stop ends it.
        if let Some(had) = had {
            let known = self.known.remove(&id).unwrap_or_default();
            self.out.push_back(Out::Disarm(id, term.max(known).max(had)));
        }
        self.pump();
    }

    /// Moves the deadline of the site's lease.
    pub fn lease(&mut self, deadline: BootTime) {
        self.deadline = Some(deadline);
        if self.wants.is_empty() {
            return;
        }
        self.out.retain(|o| *o != Out::ArmAll);
        let behind_pins =
            self.out.iter().take_while(|o| matches!(o, Out::Pin(_) | Out::Keep(_))).count();
        self.out.insert(behind_pins, Out::ArmAll);
        let odd: Vec<Ticket> = self
            .wants
            .iter()
            .filter(|(_, w)| w.is_armed() && w.watch.deadline.is_none())
            .filter(|(_, w)| w.alone || w.watch.budget != self.times.budget)
            .map(|(id, _)| *id)
            .collect();
        let unarmed: Vec<Ticket> = self
            .wants
            .iter()
            .filter(|(_, w)| !w.is_armed() && w.retry_at.is_none())
            .map(|(id, _)| *id)
            .collect();
        for id in odd.into_iter().chain(unarmed) {
            self.arm_again(id);
        }
        self.pump();
    }

    /// The ticket is being revoked. It has this deadline, whatever the site's lease does.
    pub fn pin(&mut self, id: Ticket, deadline: BootTime) {
        let Some(want) = self.wants.get_mut(&id) else { return };
        if !std::mem::replace(&mut want.pinned, true) {
            self.out.push_front(Out::Pin(id));
        }
        self.renew(id, deadline);
    }

    /// Moves a ticket's own deadline. The guard never shortens a lease.
    pub fn renew(&mut self, id: Ticket, deadline: BootTime) {
        let Some(want) = self.wants.get_mut(&id) else { return };
        want.watch.deadline = Some(deadline);
        self.arm_again(id);
        self.pump();
    }

    /// The process groups of a ticket's dependents, for the last resort `kill`.
    pub fn groups(&mut self, id: Ticket, groups: Vec<i32>) {
        let Some(want) = self.wants.get_mut(&id) else { return };
        if want.groups != groups {
            want.groups = groups;
            self.out.push_back(Out::Groups(id));
            self.pump();
        }
    }

    fn arm_again(&mut self, id: Ticket) {
        if !self.out.contains(&Out::Arm(id)) {
            self.out.push_back(Out::Arm(id));
        }
    }

    // ---- the connection -----------------------------------------------------------------------

    /// When `tick` has something to do.
    pub fn poll_deadline(&self) -> Option<BootTime> {
        if !self.is_on() {
            return None;
        }
        let retries = self.wants.values().filter_map(|w| w.retry_at).min();
        match &self.link {
            None => Some(self.next_try),
            Some(link) => {
                let answer = link.pending.front().map(|(_, _, sent)| sent.after(self.times.answer));
                [answer.filter(|_| self.lost.is_none()), retries].into_iter().flatten().min()
            }
        }
    }

    /// Connects to the guard or starts it, notices its silence, and repeats refused armings.
    pub fn tick(&mut self, now: BootTime) {
        if !self.is_on() {
            return;
        }
        if let Some(child) = &mut self.child
            && let Ok(Some(status)) = child.try_wait()
        {
            self.child = None;
            tracing::warn!(%status, "the guard ended");
        }
        if self.link.is_none() && now >= self.next_try {
            self.connect(now);
        }
        let silent = self
            .link
            .as_ref()
            .and_then(|l| l.pending.front())
            .is_some_and(|p| now >= p.2.after(self.times.answer));
        if silent {
            self.missed("it does not answer: stopped or starved".to_owned());
        }
        let due: Vec<Ticket> = self
            .wants
            .iter_mut()
            .filter(|(_, w)| w.retry_at.is_some_and(|at| now >= at))
            .filter_map(|(id, w)| {
                w.retry_at = None;
                (!w.has_lapsed(&self.times, now)).then_some(*id)
            })
            .collect();
        for id in due {
            self.arm_again(id);
        }
        self.pump();
    }

    /// Handles all replies that have arrived.
    pub fn read(&mut self, now: BootTime) {
        loop {
            let Some(link) = &mut self.link else { return };
            match link.fd.get_mut().0.recv() {
                Ok(Some(reply)) => self.reply(now, reply),
                Ok(None) => return self.pump(),
                Err(error) => return self.close(error.to_string()),
            }
        }
    }

    fn reply(&mut self, now: BootTime, reply: Reply) {
        match reply {
            Reply::Ack(ack) => {
                if let Some(asked) = self.answered(ack.seq) {
                    self.acknowledged(now, asked, ack.code);
                }
            }
            Reply::List { seq, entries } => {
                self.answered(seq);
                for entry in &entries {
                    if entry.phase != 0 {
                        self.known.insert(entry.ticket, entry.term);
                        if self.wants.get(&entry.ticket).is_none_or(|want| want.pinned) {
                            // The owner's renewals must not extend what it has not asked for.
                            self.out.push_front(Out::Keep(entry.ticket));
                        }
                    }
                }
                match entries.last() {
                    Some(last) if entries.len() >= MAX_BATCH => {
                        self.out.push_front(Out::List(last.ticket.0.saturating_add(1)));
                    }
                    _ => {
                        if let Some(link) = &mut self.link {
                            link.listed = true;
                        }
                        self.synchronise(now);
                    }
                }
            }
            Reply::Event { kind, ticket, .. } => {
                let what = match kind {
                    EventKind::StopBegun => "the guard stops it",
                    EventKind::Stopped => "the guard has stopped it",
                    EventKind::StopFailed => "the guard's stop failed",
                    EventKind::Reset => "the guard took the last resort",
                };
                if let Some(want) = self.wants.get_mut(&ticket) {
                    want.arming = Arming::Pending;
                }
                self.news.push_back(News::Acted { ticket, what });
            }
            Reply::Status(status) => {
                self.answered(status.seq);
                self.status = Some(status);
            }
        }
    }

    fn answered(&mut self, seq: u32) -> Option<Asked> {
        let link = self.link.as_mut()?;
        let at = link.pending.iter().position(|p| p.0 == seq)?;
        // Answers come in order: what was asked before has had its answer, or never will.
        link.pending.drain(..=at).next_back().map(|p| p.1)
    }

    fn acknowledged(&mut self, now: BootTime, asked: Asked, code: Code) {
        match (asked, code) {
            (Asked::Hello, Code::Done) => {
                self.pause = RETRY_MIN;
                if let Some(link) = &mut self.link {
                    link.greeted = true;
                }
                self.out.push_front(Out::List(0));
            }
            (Asked::Hello, code) => {
                self.close(format!("it refused the greeting ({code:?}): W is below its timeout"));
                self.next_try = now.after(RETRY_MAX);
            }
            (Asked::Out(Out::Arm(id), term), Code::Done) => {
                if let Some(want) = self.wants.get_mut(&id).filter(|w| w.watch.term == term) {
                    if !want.is_armed() {
                        self.news.push_back(News::Armed { ticket: id, term });
                    }
                    want.arming = Arming::Armed;
                    want.refused = 0;
                    self.known.remove(&id);
                }
            }
            (Asked::Out(Out::Arm(id), _), code) => {
                if self.arming(id) != Some(Arming::Refused(code)) {
                    tracing::warn!(ticket = id.0, ?code, "the guard did not arm");
                }
                // BadTimes waits for the next lease; the others for the guard's own stop.
                if let Some(want) = self.wants.get_mut(&id) {
                    want.arming = Arming::Refused(code);
                    want.retry_at = (code != Code::BadTimes).then(|| now.after(REARM));
                    want.registered &= code != Code::NoStopCommand;
                    want.refused += 1;
                    if want.refused == REFUSALS {
                        let why = format!("the node guard does not take it ({code:?})");
                        self.news.push_back(News::Refused { ticket: id, why });
                    }
                }
                if code == Code::NoStopCommand {
                    self.out.push_back(Out::SetStop(id));
                }
            }
            (Asked::Out(Out::Ring(ring), _), code) => {
                self.is_member = code == Code::Done && ring != Ring::Left;
            }
            (Asked::Out(out, _), code) if code != Code::Done => {
                tracing::warn!(?out, ?code, "the guard refused");
            }
            (Asked::Out(..), _) => {}
        }
        if self.lost.is_some() && self.link.as_ref().is_some_and(|l| l.greeted) {
            self.found(now);
        }
    }

    /// Sends every ticket again, because the guard may have restarted.
    fn synchronise(&mut self, now: BootTime) {
        self.found(now);
        // A new guard refuses an arming that comes before its stop command.
        self.out.retain(|out| !matches!(out, Out::Arm(_)));
        let ids: Vec<Ticket> = self.wants.keys().copied().collect();
        for id in ids {
            self.out.push_back(Out::SetStop(id));
            self.arm_again(id);
            self.out.push_back(Out::Groups(id));
        }
        let pinned: BTreeSet<Ticket> =
            self.wants.iter().filter(|(_, w)| w.pinned).map(|(id, _)| *id).collect();
        self.out.extend(pinned.into_iter().map(Out::Pin));
    }

    fn found(&mut self, now: BootTime) {
        if self.lost.take().is_some() {
            self.news.push_back(News::Back);
        }
        let unarmed: Vec<Ticket> = self
            .wants
            .iter()
            .filter(|(_, w)| !w.is_armed() && !w.has_lapsed(&self.times, now))
            .map(|(id, _)| *id)
            .collect();
        for id in unarmed {
            self.arm_again(id);
        }
    }

    // ---- sending ------------------------------------------------------------------------------

    fn pump(&mut self) {
        let now = boot_now();
        loop {
            let Some(link) = self.link.as_ref().filter(|l| l.greeted) else { return };
            // A renewal would also extend what an earlier client has armed. So nothing goes out
            // until the guard has listed these tickets. Their pins go out first.
            let may = link.listed || matches!(self.out.front(), Some(Out::List(_)));
            if !may || link.pending.len() >= WINDOW {
                return;
            }
            let Some(out) = self.out.pop_front() else { return };
            match self.send(out) {
                Ok(Some((seq, term))) => {
                    if let Some(link) = &mut self.link {
                        link.pending.push_back((seq, Asked::Out(out, term), now));
                    }
                }
                Ok(None) => {}
                Err(ClientError::Full) => {
                    self.out.push_front(out);
                    return self.missed("it does not read its socket".to_owned());
                }
                Err(ClientError::Wire(error)) => {
                    tracing::error!(?out, %error, "not sent to the guard");
                }
                Err(error) => return self.close(error.to_string()),
            }
        }
    }

    /// Sends one request with the current values. `None`: it is no longer needed.
    fn send(&mut self, out: Out) -> Result<Option<(u32, Term)>, ClientError> {
        let Some(link) = &mut self.link else { return Ok(None) };
        let client = &mut link.fd.get_mut().0;
        let times = self.times;
        let seq = match out {
            Out::List(from) => client.list(Ticket(from))?,
            Out::Ring(ring) => client.ring(ring)?,
            Out::Status => client.status()?,
            Out::ArmAll => match self.deadline {
                Some(deadline) => client.arm_all(times.lease(deadline, self.times.budget))?,
                None => return Ok(None),
            },
            Out::Keep(id) => match self.known.get(&id) {
                Some(term) => client.pin(id, *term)?,
                None => return Ok(None),
            },
            Out::Disarm(id, term) => client.disarm(&[(id, term)])?,
            Out::SetStop(id) | Out::Arm(id) | Out::Pin(id) | Out::Groups(id) => {
                let Some(want) = self.wants.get_mut(&id) else { return Ok(None) };
                let (term, ticket) = (want.watch.term, id);
                let seq = match out {
                    Out::SetStop(_) => {
                        want.registered = true;
                        let words: Vec<&[u8]> =
                            want.watch.stop.iter().map(String::as_bytes).collect();
                        let seq = client.set_stop(ticket, &words)?;
                        // It succeeds if the first request does, so its answer is ignored.
                        client.set_directory(ticket, want.watch.directory)?;
                        seq
                    }
                    Out::Pin(_) => client.pin(ticket, term)?,
                    Out::Groups(_) if want.groups.is_empty() => return Ok(None),
                    Out::Groups(_) => client.set_groups(ticket, &want.groups)?,
                    _ => {
                        let Some(deadline) = want.watch.deadline.or(self.deadline) else {
                            return Ok(None); // the first lease arms it
                        };
                        let lease = times.lease(deadline, want.watch.budget);
                        client.arm(&[ArmEntry { ticket, term, lease }])?
                    }
                };
                return Ok(Some((seq, term)));
            }
        };
        Ok(Some((seq, Term(0))))
    }

    /// Whether the guard has answered every request.
    pub fn is_quiet(&self) -> bool {
        self.out.is_empty() && self.link.as_ref().is_none_or(|l| l.pending.is_empty())
    }
}
