//! The agent's process around the runner's real core: the holder, and the link to the guard.

use std::collections::VecDeque;
use std::time::Duration;

use tierce_enforcement::lease::Lease;
use tierce_enforcement::limits::STOP_TIMEOUT;
use tierce_enforcement::runner::{
    Effect, Input, Machine, PartPlan, Plan, RunPhase, Telling, Verdict,
};
use tierce_guard::core as guard;
use tierce_ticket::ids::Term;
use tierce_ticket::time::HolderTime;

use super::executor::Job;
use super::guard::{Reply, Socket, TICKET, boot_time};
use super::host::Host;
use super::{Case, Ledger, TICK, ms};

const REARM: Duration = ms(100);

fn holder_time(instant: Duration) -> HolderTime {
    HolderTime::from_nanos(instant.as_nanos() as u64)
}

/// What the holder has last ordered or heard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holding {
    Inherited,
    Running,
    Stopping,
    Stopped,
}

#[derive(Debug, Default)]
struct GuardLink {
    /// [`Socket::opened_at`] of the connected guard.
    peer: Option<Duration>,
    wanted_term: Option<guard::Term>,
    is_armed: bool,
    arm_at: Option<Duration>,
    outbox: VecDeque<guard::Input>,
}

pub(super) struct Agent {
    machine: Machine,
    /// The actions under way, with their serial numbers.
    jobs: Vec<(u64, Job)>,
    link: GuardLink,
    ticket: Option<(Term, Holding)>,
    deadline: Option<Duration>,
    renew_at: Duration,
    last_turn: Duration,
}

impl Agent {
    pub(super) fn new(host: &Host) -> Self {
        let part = |index: usize| PartPlan {
            name: index.to_string(),
            start_timeout: ms(20_000),
            stop_timeout: STOP_TIMEOUT,
            monitor_timeout: ms(20_000),
            monitor_interval: Some(ms(2_000)),
            restarts: 3,
            is_cluster: false,
        };
        let plan = Plan {
            parts: (0..host.resources.len()).map(part).collect(),
            guarded: true,
            stop_budget: host.timing.stop_budget,
            ..Plan::default()
        };
        let grace = host.stop_at.unwrap_or(host.now + host.timing.promise).max(host.now);
        Self {
            machine: Machine::new(plan, holder_time(host.now), holder_time(grace)),
            jobs: Vec::new(),
            link: GuardLink::default(),
            ticket: None,
            deadline: None,
            renew_at: host.now + ms(200),
            last_turn: host.now,
        }
    }

    pub(super) fn has_started(&self) -> bool {
        self.machine.phase() == RunPhase::Running
    }

    pub(super) fn is_acting(&self) -> bool {
        !self.jobs.is_empty()
    }

    /// `ledger` is `None` during a cut, and `socket` while there is no guard.
    pub(super) fn turn(
        &mut self,
        host: &mut Host,
        ledger: Option<&mut Ledger>,
        socket: Option<&mut Socket>,
    ) {
        if host.now > std::mem::replace(&mut self.last_turn, host.now) + TICK {
            if self.machine.phase() == RunPhase::Starting && Some(host.now) > self.deadline {
                host.cover(Case::ThawDuringStart);
            }
            // After a freeze, the runner's tasks may run before the holder's.
            self.run_jobs(host);
        }
        self.run_jobs(host);
        if let Some(ledger) = ledger.filter(|_| host.now >= self.renew_at) {
            self.renew(host, ledger);
        }
        if let Some((term, Holding::Running)) = self.ticket
            && host.now >= self.stop_at(host)
        {
            self.ticket = Some((term, Holding::Stopping));
            self.step(host, Input::Stop { term, by: holder_time(self.stop_at(host)) });
        }
        if self.machine.poll_deadline().is_some_and(|at| at <= holder_time(host.now)) {
            let was_planned = self.machine.needs_lease();
            self.step(host, Input::Tick);
            if was_planned && !self.machine.needs_lease() {
                host.cover(Case::LapseDuringMove);
            }
        }
        self.talk_to_guard(host, socket);
    }

    fn stop_at(&self, host: &Host) -> Duration {
        let reserve = host.timing.watchdog_stretched() + host.timing.stop_budget;
        self.deadline.unwrap_or_default().saturating_sub(reserve)
    }

    fn guard_lease(&self, host: &Host) -> Option<guard::Lease> {
        let (stop_at, deadline) = (boot_time(self.stop_at(host)), boot_time(self.deadline?));
        Some(guard::Lease { stop_at, deadline })
    }

    fn run_jobs(&mut self, host: &mut Host) {
        let mut results = Vec::new();
        self.jobs.retain_mut(|(serial, job)| {
            let Some(verdict) = job.poll(host) else { return true };
            results.push(Input::Acted { part: job.index, serial: *serial, verdict });
            false
        });
        for result in results {
            self.step(host, result);
        }
        self.carry_out(host);
    }

    fn renew(&mut self, host: &mut Host, ledger: &mut Ledger) {
        self.renew_at = host.now + host.timing.renew_every;
        let is_lost = |(term, _): &mut (Term, _)| !ledger.is_ours || term.0 != ledger.term;
        if let Some((term, holding)) = self.ticket.take_if(is_lost) {
            if holding != Holding::Stopped {
                self.step(host, Input::Stop { term, by: holder_time(self.stop_at(host)) });
            }
            self.step(host, Input::Forget(term));
        }
        if !ledger.is_ours {
            return;
        }
        ledger.deadline = host.now + host.timing.holder_time();
        self.deadline = Some(ledger.deadline);
        host.stop_at = Some(self.stop_at(host));
        if let (Some(_), Some(lease)) = (self.link.wanted_term, self.guard_lease(host)) {
            self.link.outbox.push_back(guard::Input::ArmAll { lease });
            self.link.arm_at = (!self.link.is_armed).then_some(host.now);
        }
        if self.machine.awaits_renewal(holder_time(host.now)) {
            self.step(host, Input::Tick);
        }
        self.publish_lease(host);

        let (term, holding) = self.ticket.unwrap_or((Term(ledger.term), Holding::Inherited));
        match (holding, ledger.is_moving) {
            (Holding::Inherited | Holding::Stopped, false) => {
                self.ticket = Some((term, Holding::Running));
                self.step(host, Input::Run(term));
            }
            (Holding::Inherited | Holding::Running, true) => {
                self.ticket = Some((term, Holding::Stopping));
                self.step(host, Input::PlannedStop { term, by: holder_time(self.stop_at(host)) });
            }
            (Holding::Stopped, true) => {
                host.log(format_args!("released"));
                ledger.is_ours = false;
            }
            (Holding::Running, false) => {
                ledger.is_moving = self.machine.phase() == RunPhase::Failed;
            }
            (Holding::Stopping, _) => {}
        }
    }

    fn talk_to_guard(&mut self, host: &mut Host, mut socket: Option<&mut Socket>) {
        let peer = socket.as_ref().map(|socket| socket.opened_at);
        if peer != self.link.peer {
            if let Some(socket) = &mut socket {
                socket.replies.clear();
            }
            if std::mem::replace(&mut self.link.peer, peer).is_some() {
                self.step(host, Input::GuardLost);
            }
            (self.link.is_armed, self.link.arm_at) = (false, Some(host.now));
        }
        let Some(socket) = socket else { return };
        while let Some(reply) = socket.replies.pop_front() {
            match reply {
                Reply::Event => {
                    self.link.is_armed = false;
                    self.step(host, Input::Disturbed);
                }
                Reply::Arming(term, guard::Verdict::Done)
                    if self.link.wanted_term == Some(term) =>
                {
                    self.link.is_armed = true;
                    self.step(host, Input::Armed(Term(term.0)));
                }
                Reply::Arming(_, guard::Verdict::Done | guard::Verdict::BadTimes) => {}
                Reply::Arming(..) => self.link.arm_at = Some(host.now + REARM),
            }
        }
        socket.requests.append(&mut self.link.outbox);
        if self.link.arm_at.take_if(|at| host.now >= *at).is_some()
            && let (Some(term), Some(lease)) = (self.link.wanted_term, self.guard_lease(host))
        {
            socket.requests.push_back(guard::Input::Arm { ticket: TICKET, term, lease });
        }
    }

    fn step(&mut self, host: &mut Host, input: Input) {
        if !matches!(input, Input::Tick) {
            host.log(format_args!("runner: {input:?}"));
        }
        self.machine.set_lease(holder_time(self.stop_at(host)));
        self.machine.step(holder_time(host.now), input);
        self.publish_lease(host);
        self.carry_out(host);
    }

    fn publish_lease(&self, host: &mut Host) {
        let (now, stop_at) = (host.now, self.stop_at(host));
        if self.machine.needs_lease() {
            let (term, cut_at) = (self.machine.term().0, stop_at + host.timing.stop_budget);
            host.publish(Lease { term, stop_at, cut_at, has_non_members: false });
        } else if self.machine.phase() == RunPhase::Stopped {
            host.guarded_term = None;
            if let Some(lease) = host.lease_file.filter(|lease| lease.cut_at > now) {
                host.publish(Lease { stop_at: now, cut_at: now, ..lease });
            }
        }
    }

    fn carry_out(&mut self, host: &mut Host) {
        while let Some(effect) = self.machine.poll_effect() {
            host.log(format_args!("runner: {effect:?}"));
            match effect {
                Effect::Act { part, serial, action, timeout, .. } => {
                    self.jobs.push((serial, Job::new(part, action, timeout)));
                }
                Effect::Cancel { part } => {
                    if let Some(at) = self.jobs.iter().position(|(_, job)| job.index == part) {
                        let (serial, _) = self.jobs.remove(at);
                        self.step(host, Input::Acted { part, serial, verdict: Verdict::Cancelled });
                    }
                }
                Effect::Arm(term) => {
                    host.guarded_term = Some(term.0);
                    self.link.wanted_term = Some(guard::Term(term.0));
                    (self.link.is_armed, self.link.arm_at) = (false, Some(host.now));
                }
                Effect::Disarm(term) if self.link.wanted_term.take().is_some() => {
                    let term = guard::Term(term.0);
                    self.link.outbox.push_back(guard::Input::Disarm { ticket: TICKET, term });
                }
                Effect::Tell(Telling::Started { .. }) if host.now < self.stop_at(host) => {
                    host.lapsed_at = None;
                }
                Effect::Tell(Telling::Stopped { term, took })
                    if self.ticket == Some((term, Holding::Stopping)) =>
                {
                    self.ticket = Some((term, Holding::Stopped));
                    if took > host.timing.promise && host.lapsed_at.is_none() {
                        host.cover(Case::SlowMove);
                    }
                }
                _ => {}
            }
        }
    }
}
