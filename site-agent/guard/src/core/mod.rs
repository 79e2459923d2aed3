//! The deadline keeper as a state machine: no clock, no I/O, no allocation after `new`.
//!
//! For each ticket, it knows the deadline D and when dependents must begin to stop (`stop_at`,
//! which is D − W − B in protocol.md). The agent promises to stop dependents in time, but it can be
//! killed, frozen or starved. Another process on this node must then keep that promise. Otherwise
//! two sites would run the same service.
//!
//! A ticket starts *armed*. If `stop_at` passes without a renewal, its stop command is *running*.
//! If the stop is confirmed, the ticket is *idle*. If D − W passes first, it is *reset*. The guard
//! requests a reset once per ticket. After that it never pets the watchdog again, unless the last
//! resort reports that it killed the dependents and left the node running.
//!
//! From the middle of the stop budget, the guard also kills the ticket's contained cgroups (C4).
//!
//! Invariants (the property test checks them with a deliberately simple reference model):
//! - `never-late`: after a tick at `now`, no ticket with `now ≥ D − W` is armed or running.
//! - `never-early`: no stop command is run while `now < stop_at`; no reset while `now < D − W`.
//! - `pet-in-time` (R14): a pet at `t` implies `t + watchdog timeout ≤ D` for every armed ticket.
//! - `extend-only`: no input moves the deadline of an armed ticket earlier.
//! - `no-late-stop`: no arming is acknowledged while a stop command of the ticket runs.
//! - `terms-grow`: an input that carries a lower term than one seen changes nothing.
//!
//! One renewal covers all tickets of a site, so [`Input::ArmAll`] costs the same for one ticket as
//! for 10,000. The common lease is stored outside the table, and each entry says whether it follows
//! that lease. The cached `soonest` is only a lower bound. If it is too early, that costs one scan.
//! It is never too late.

mod inherit;
mod table;
#[cfg(test)]
mod tests;

use crate::limits::{
    KILL_RETRY, MAX_EFFECTS, MAX_LEASE, MAX_PARALLEL_STOPS, MAX_PET_SPACING, MIN_PET_SPACING,
    STOP_RETRY,
};
use std::collections::VecDeque;
use std::time::Duration;
use table::Table;
pub use table::{Phase, Slot, SlotId};
use tierce_containment::TicketDirectory;
use tierce_enforcement::lease::kill_time;

/// A ticket as the agent numbers it; unique within the site.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Ticket(pub u32);

/// The fencing token of a grant. Strictly growing per ticket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Term(pub u64);

/// An instant of `CLOCK_BOOTTIME` on this node, in nanoseconds. It counts through suspend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct BootTime(pub u64);

impl BootTime {
    /// Later than anything that can be waited for.
    pub const NEVER: Self = Self(u64::MAX);

    /// This instant moved into the future; never wraps.
    #[must_use]
    pub fn after(self, span: Duration) -> Self {
        Self(self.0.saturating_add(nanos(span)))
    }

    /// This instant moved into the past; never wraps.
    #[must_use]
    pub fn before(self, span: Duration) -> Self {
        Self(self.0.saturating_sub(nanos(span)))
    }
}

fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

/// Until when dependents may run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Lease {
    /// D − W − B: an unrenewed ticket begins to be stopped here.
    pub stop_at: BootTime,
    /// D: nothing may run from here on.
    pub deadline: BootTime,
}

impl Lease {
    fn extended(self, other: Self) -> Self {
        Self {
            stop_at: self.stop_at.max(other.stop_at),
            deadline: self.deadline.max(other.deadline),
        }
    }
}

/// The guard's inputs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    /// Guard this ticket until these instants, or extend it.
    Arm {
        /// Which ticket.
        ticket: Ticket,
        /// Under which grant.
        term: Term,
        /// Until when.
        lease: Lease,
    },
    /// Extend every armed ticket that is not pinned.
    ArmAll {
        /// Until when.
        lease: Lease,
    },
    /// The ticket is under a forced revoke. It keeps its current lease despite renewals.
    Pin {
        /// Which ticket.
        ticket: Ticket,
        /// Under which grant.
        term: Term,
    },
    /// The agent has stopped the dependents and confirmed it.
    Disarm {
        /// Which ticket.
        ticket: Ticket,
        /// Under which grant (this one or a newer).
        term: Term,
    },
    /// The agent's connection ended. No deadline changes, because it may return within the lease.
    AgentGone,
    /// The agent is connected (again).
    AgentBack,
    /// A stop command ended.
    StopDone {
        /// Which ticket.
        ticket: Ticket,
        /// The term it was run for.
        term: Term,
        /// It said that the dependents are stopped.
        ok: bool,
    },
    /// The answer to a reset: the dependents of this ticket are dead, and the node lives on.
    Killed {
        /// Which ticket.
        ticket: Ticket,
        /// The term of the reset.
        term: Term,
        /// Its stop command runs on, so [`Input::StopDone`] follows.
        command_runs: bool,
    },
    /// Time has passed. Send this after all pending input, so that renewals count first.
    Tick,
}

/// The result of an input, which is sent to the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Taken.
    Done,
    /// A lower term than one already seen: nothing changed.
    StaleTerm,
    /// The guard's own stop of this ticket is under way. A guarded ticket's lease was extended.
    Stopping,
    /// A newer grant cannot be armed before the stop of the older one is confirmed.
    Busy,
    /// No stop command is registered for the ticket: it is not guarded.
    NoStopCommand,
    /// `stop_at` after D − W, a deadline beyond the longest lease, or a lease that is over and
    /// whose stop the guard has confirmed. Nothing changed.
    BadTimes,
}

/// Why a reset is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The stop command was still running at D − W.
    StopHung,
    /// The stop command ended with an error and time is up.
    StopFailed,
    /// D − W passed before a stop could begin, because the guard itself was delayed.
    Overslept,
}

impl Reason {
    /// The word for logs and recordings.
    pub fn word(self) -> &'static str {
        match self {
            Self::StopHung => "stop-hung",
            Self::StopFailed => "stop-failed",
            Self::Overslept => "overslept",
        }
    }
}

/// What the driver tells agent, log and event file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Report {
    /// The guard stopped the dependents itself.
    Stopped {
        /// Which ticket.
        ticket: Ticket,
        /// Under which grant.
        term: Term,
    },
    /// A stop command failed; it will be run again until the reset is due.
    StopFailed {
        /// Which ticket.
        ticket: Ticket,
        /// Under which grant.
        term: Term,
    },
    /// The agent's connection ended while this many tickets are guarded.
    AgentGone {
        /// Tickets armed or being stopped.
        guarded: u32,
    },
    /// The agent is connected again.
    AgentBack {
        /// Tickets armed or being stopped.
        guarded: u32,
    },
}

/// What the driver has to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Run the stop command of this ticket.
    RunStop {
        /// Which ticket.
        ticket: Ticket,
        /// Under which grant.
        term: Term,
    },
    /// Kill the cgroups of this ticket's contained resources.
    Kill(Ticket),
    /// Take the last resort now, unless the ticket's cgroups prove its stop.
    Reset {
        /// Which ticket.
        ticket: Ticket,
        /// Under which grant.
        term: Term,
        /// Why.
        reason: Reason,
    },
    /// Tell the watchdog that the node is in order.
    PetWatchdog,
    /// Tell people.
    Report(Report),
}

/// Totals for status lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// Tickets armed and quiet.
    pub armed: u32,
    /// Tickets whose stop was begun by the guard and is not confirmed.
    pub stopping: u32,
    /// Tickets for which a reset was asked.
    pub reset: u32,
}

/// The state machine. See the module text.
#[derive(Debug)]
pub struct Guard {
    table: Table,
    /// W: how long before the deadline the last resort is taken.
    margin: Duration,
    watchdog: Option<Duration>,
    common: Lease,
    /// Counts `ArmAll`: an entry follows only those that came after its own arming.
    renewals: u64,
    counts: Counts,
    /// Stop commands running, and failed ones waiting to run again.
    unsettled: u32,
    running: usize,
    /// Lower bounds over all guarded entries, and over the pinned ones alone.
    soonest: Lease,
    soonest_pinned: Lease,
    next_pet: BootTime,
    effects: VecDeque<Effect>,
}

const NEVER: Lease = Lease { stop_at: BootTime::NEVER, deadline: BootTime::NEVER };

impl Guard {
    /// A guard for at most `max_tickets`; `watchdog` is the timeout of the device that is petted.
    pub fn new(max_tickets: usize, watchdog: Option<Duration>) -> Self {
        Self {
            table: Table::new(max_tickets),
            margin: Duration::ZERO,
            watchdog,
            common: Lease::default(),
            renewals: 0,
            counts: Counts::default(),
            unsettled: 0,
            running: 0,
            soonest: NEVER,
            soonest_pinned: NEVER,
            next_pet: BootTime(0),
            effects: VecDeque::with_capacity(MAX_EFFECTS),
        }
    }

    /// Sets W. Returns `false` if the watchdog could not fire between its last pet and D.
    pub fn set_margin(&mut self, margin: Duration) -> bool {
        if self.watchdog.is_some_and(|timeout| timeout > margin) {
            return false; // I2: W covers the watchdog
        }
        self.margin = margin;
        if self.guarded() > 0 {
            self.soonest.stop_at = BootTime(0); // every reset moved: look again
        }
        true
    }

    /// Allocates a slot for a ticket whose stop command is being registered. `None` if the table is
    /// full of guarded tickets. The flag is true if the slot is new to this ticket.
    pub fn admit(&mut self, ticket: Ticket) -> Option<(SlotId, bool)> {
        self.table.admit(ticket)
    }

    /// Where a ticket's side data lies.
    pub fn slot_of(&self, ticket: Ticket) -> Option<SlotId> {
        self.table.find(ticket)
    }

    /// Registers the list of a ticket's cgroups, before the ticket is armed.
    pub fn set_directory(&mut self, ticket: Ticket, directory: Option<TicketDirectory>) -> Verdict {
        let Some(id) = self.table.find(ticket) else { return Verdict::NoStopCommand };
        self.table.get_mut(id).directory = directory;
        Verdict::Done
    }

    /// The list of a ticket's cgroups.
    pub fn directory(&self, ticket: Ticket) -> Option<TicketDirectory> {
        self.table.get(self.table.find(ticket)?).directory
    }

    /// Totals.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// Tickets that are armed or being stopped.
    pub fn guarded(&self) -> u32 {
        self.counts.armed + self.counts.stopping
    }

    /// The soonest instants over all guarded tickets: lower bounds, for status lines.
    pub fn soonest(&self) -> Lease {
        self.soonest
    }

    /// Known tickets at or after `from`, in ascending order, with lease and state word.
    pub fn list(&self, from: Ticket) -> impl Iterator<Item = (&Slot, Lease)> + '_ {
        self.table.from(from).map(|slot| (slot, self.lease(slot)))
    }

    /// When [`Input::Tick`] is wanted at the latest.
    pub fn poll_deadline(&self) -> BootTime {
        let pet = if self.watchdog.is_some() { self.next_pet } else { BootTime::NEVER };
        self.soonest.stop_at.min(pet)
    }

    /// The next thing to do, oldest first.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// Hands one input over. Effects are drained by [`Self::poll_effect`] after every step.
    pub fn step(&mut self, now: BootTime, input: Input) -> Verdict {
        match input {
            Input::Arm { ticket, term, lease } => return self.arm(now, ticket, term, lease),
            Input::ArmAll { lease } => return self.arm_all(now, lease),
            Input::Pin { ticket, term } => return self.pin(ticket, term),
            Input::Disarm { ticket, term } => return self.disarm(ticket, term),
            Input::StopDone { ticket, term, ok } => self.stop_done(now, ticket, term, ok),
            Input::Killed { ticket, term, command_runs } => self.killed(ticket, term, command_runs),
            Input::AgentGone => self.report(Report::AgentGone { guarded: self.guarded() }),
            Input::AgentBack => self.report(Report::AgentBack { guarded: self.guarded() }),
            Input::Tick => self.tick(now),
        }
        Verdict::Done
    }

    // ---- arming -------------------------------------------------------------------------------

    fn sane(&self, now: BootTime, lease: Lease) -> bool {
        lease.stop_at <= lease.deadline.before(self.margin)
            && lease.deadline <= now.after(MAX_LEASE)
    }

    fn arm(&mut self, now: BootTime, ticket: Ticket, term: Term, lease: Lease) -> Verdict {
        let Some(id) = self.table.find(ticket) else { return Verdict::NoStopCommand };
        if !self.sane(now, lease) {
            return Verdict::BadTimes;
        }
        let old = self.lease(self.table.get(id));
        let slot = self.table.get_mut(id);
        if term < slot.term {
            return Verdict::StaleTerm;
        }
        if slot.phase == Phase::Disarming {
            return Verdict::Stopping;
        }
        let stopping = matches!(slot.phase, Phase::Running | Phase::Failed { .. });
        if slot.phase == Phase::Reset || (stopping && term > slot.term) {
            return Verdict::Busy;
        }
        if slot.phase == Phase::Idle {
            // A thawed agent repeats its old lease. A second stop would have too little time.
            if slot.stopped_by_guard && term == slot.term && lease.stop_at <= now {
                return Verdict::BadTimes;
            }
            slot.stopped_by_guard = false;
            slot.own = lease;
            slot.follows = true;
            slot.since = self.renewals;
            slot.phase = Phase::Armed;
            self.counts.armed += 1;
        } else {
            slot.own = old.extended(lease); // extend-only
            if term > slot.term {
                slot.follows = true; // a new grant is not the one that was being revoked by force
                slot.since = self.renewals;
            }
        }
        slot.term = term;
        let (own, pinned) = (slot.own, !slot.follows);
        lower(&mut self.soonest, own);
        if pinned {
            lower(&mut self.soonest_pinned, own);
        }
        // A failed stop is not repeated while the lease runs, so the agent would wait for ever.
        if matches!(self.table.get(id).phase, Phase::Failed { .. }) && now < own.stop_at {
            self.settle(id, Phase::Armed);
            return Verdict::Done;
        }
        if stopping { Verdict::Stopping } else { Verdict::Done }
    }

    fn arm_all(&mut self, now: BootTime, lease: Lease) -> Verdict {
        if !self.sane(now, lease) {
            return Verdict::BadTimes;
        }
        if self.common.extended(lease) != lease {
            self.leave_common();
        }
        self.common = lease;
        self.renewals += 1;
        // Every follower now reaches at least the common lease, so it is their lower bound.
        self.soonest = self.soonest_pinned;
        if self.guarded() > 0 {
            lower(&mut self.soonest, self.common);
        }
        if self.unsettled > 0 {
            self.soonest.stop_at = BootTime(0); // retries have instants of their own: look again
        }
        Verdict::Done
    }

    /// Handles the rare renewal that ends earlier than a previous one. Each entry keeps its current
    /// lease as its own. So a ticket that was armed in between never gets more time than it was
    /// given.
    fn leave_common(&mut self) {
        for id in self.table.ids() {
            let lease = self.lease(self.table.get(id));
            let since = self.renewals;
            let slot = self.table.get_mut(id);
            slot.own = lease;
            slot.since = since;
        }
    }

    fn pin(&mut self, ticket: Ticket, term: Term) -> Verdict {
        let Some(id) = self.table.find(ticket) else { return Verdict::NoStopCommand };
        let lease = self.lease(self.table.get(id));
        let slot = self.table.get_mut(id);
        if term < slot.term {
            return Verdict::StaleTerm;
        }
        slot.own = lease;
        slot.follows = false;
        if slot.phase.guarded() {
            lower(&mut self.soonest_pinned, lease);
            lower(&mut self.soonest, lease);
        }
        Verdict::Done
    }

    fn disarm(&mut self, ticket: Ticket, term: Term) -> Verdict {
        let Some(id) = self.table.find(ticket) else { return Verdict::Done };
        let slot = self.table.get(id);
        if term < slot.term {
            return Verdict::StaleTerm;
        }
        if slot.phase == Phase::Reset {
            return Verdict::Busy; // a requested reset cannot be cancelled
        }
        let command_runs = matches!(slot.phase, Phase::Running | Phase::Disarming);
        self.settle(id, if command_runs { Phase::Disarming } else { Phase::Idle });
        self.table.get_mut(id).term = term;
        Verdict::Done
    }

    // ---- answers of the driver ----------------------------------------------------------------

    fn stop_done(&mut self, now: BootTime, ticket: Ticket, term: Term, ok: bool) {
        let Some(id) = self.table.find(ticket) else { return };
        let slot = self.table.get(id);
        if slot.phase == Phase::Disarming {
            self.settle(id, Phase::Idle);
        } else if slot.phase != Phase::Running || slot.term != term {
            return; // reset meanwhile
        } else if ok {
            self.table.get_mut(id).stopped_by_guard = true;
            self.settle(id, Phase::Idle);
            self.report(Report::Stopped { ticket, term });
        } else {
            self.settle(id, Phase::Failed { retry_at: now.after(STOP_RETRY) });
            self.report(Report::StopFailed { ticket, term });
        }
        self.soonest.stop_at = BootTime(0); // a runner is free, or a retry is to be timed
    }

    fn killed(&mut self, ticket: Ticket, term: Term, command_runs: bool) {
        let Some(id) = self.table.find(ticket) else { return };
        let slot = self.table.get(id);
        if slot.phase == Phase::Reset && slot.term == term {
            self.table.get_mut(id).stopped_by_guard = true;
            self.settle(id, if command_runs { Phase::Disarming } else { Phase::Idle });
        }
    }

    // ---- time ---------------------------------------------------------------------------------

    fn tick(&mut self, now: BootTime) {
        if now >= self.soonest.stop_at {
            self.scan(now);
        }
        let Some(timeout) = self.watchdog else { return };
        if now < self.next_pet {
            return;
        }
        self.next_pet = now.after((timeout / 4).clamp(MIN_PET_SPACING, MAX_PET_SPACING));
        if now.after(timeout) > self.soonest.deadline {
            self.scan(now); // the bound may be stale: look before withholding
        }
        // R14: stop petting early enough for the hardware to fire before the soonest deadline.
        if self.counts.reset == 0 && now.after(timeout) <= self.soonest.deadline {
            self.push(Effect::PetWatchdog);
        }
    }

    /// Checks every ticket: stops those that are due, resets those that are overdue, and computes
    /// exact bounds.
    fn scan(&mut self, now: BootTime) {
        let mut soonest = NEVER;
        let mut pinned = NEVER;
        for id in self.table.ids() {
            let slot = *self.table.get(id);
            if !slot.phase.guarded() {
                continue;
            }
            let lease = self.lease(&slot);
            let reset_at = lease.deadline.before(self.margin);
            let room = self.effects.len() + 4 < MAX_EFFECTS;
            let wake = if now >= reset_at {
                if room {
                    self.reset(id, &slot);
                    continue;
                }
                now
            } else {
                match slot.phase {
                    Phase::Armed if now < lease.stop_at => lease.stop_at,
                    // If the lease was renewed meanwhile, do not retry the stop before it ends.
                    Phase::Failed { retry_at } if now < retry_at.max(lease.stop_at) => {
                        retry_at.max(lease.stop_at).min(reset_at)
                    }
                    Phase::Running => reset_at,
                    _ if !room => now,
                    _ if self.running >= MAX_PARALLEL_STOPS => reset_at, // woken by StopDone
                    _ => {
                        self.settle(id, Phase::Running);
                        self.push(Effect::RunStop { ticket: slot.ticket, term: slot.term });
                        reset_at
                    }
                }
            };
            let [stop_at, cut_at] = [lease.stop_at.0, reset_at.0].map(Duration::from_nanos);
            let kill_at = BootTime(nanos(kill_time(stop_at, cut_at))).max(slot.next_kill);
            let wake = wake.min(match slot.directory {
                None => BootTime::NEVER,
                Some(_) if now < kill_at || !room => kill_at,
                Some(_) => {
                    self.push(Effect::Kill(slot.ticket));
                    self.table.get_mut(id).next_kill = now.after(KILL_RETRY);
                    now.after(KILL_RETRY)
                }
            });
            let bound = Lease { stop_at: wake, deadline: lease.deadline };
            lower(&mut soonest, bound);
            if !slot.follows {
                lower(&mut pinned, bound);
            }
        }
        self.soonest = soonest;
        self.soonest_pinned = pinned;
    }

    fn reset(&mut self, id: SlotId, slot: &Slot) {
        let reason = match slot.phase {
            Phase::Running => Reason::StopHung,
            Phase::Failed { .. } => Reason::StopFailed,
            _ => Reason::Overslept,
        };
        self.settle(id, Phase::Reset);
        self.push(Effect::Reset { ticket: slot.ticket, term: slot.term, reason });
    }

    // ---- bookkeeping --------------------------------------------------------------------------

    /// The lease in force: the entry's own, or the common one where it follows and is later.
    fn lease(&self, slot: &Slot) -> Lease {
        if slot.follows && self.renewals > slot.since {
            slot.own.extended(self.common)
        } else {
            slot.own
        }
    }

    /// Moves an entry to another phase and keeps every count true.
    fn settle(&mut self, id: SlotId, next: Phase) {
        let slot = self.table.get_mut(id);
        let old = std::mem::replace(&mut slot.phase, next);
        for (phase, add) in [(old, false), (next, true)] {
            let (armed, stopping, reset) = match phase {
                Phase::Idle | Phase::Disarming => (0, 0, 0),
                Phase::Armed => (1, 0, 0),
                Phase::Running | Phase::Failed { .. } => (0, 1, 0),
                Phase::Reset => (0, 0, 1),
            };
            let running = usize::from(matches!(phase, Phase::Running | Phase::Disarming));
            if add {
                self.counts.armed += armed;
                self.counts.stopping += stopping;
                self.counts.reset += reset;
                self.unsettled += stopping;
                self.running += running;
            } else {
                assert!(self.counts.armed >= armed && self.counts.stopping >= stopping);
                assert!(self.counts.reset >= reset && self.running >= running);
                self.counts.armed -= armed;
                self.counts.stopping -= stopping;
                self.counts.reset -= reset;
                self.unsettled -= stopping;
                self.running -= running;
            }
        }
    }

    fn report(&mut self, report: Report) {
        self.push(Effect::Report(report));
    }

    fn push(&mut self, effect: Effect) {
        // The driver drains after every step and a scan leaves room, so a full queue is a bug.
        assert!(self.effects.len() < MAX_EFFECTS, "effects are drained after every step");
        self.effects.push_back(effect);
    }
}

fn lower(bound: &mut Lease, by: Lease) {
    bound.stop_at = bound.stop_at.min(by.stop_at);
    bound.deadline = bound.deadline.min(by.deadline);
}
