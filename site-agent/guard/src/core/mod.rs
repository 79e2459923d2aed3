//! The guard's deadline state machine: no clock, no I/O, no allocation after `new`.
//!
//! Each ticket has a deadline D and a time `stop_at` (D − W − B in protocol.md) at which its
//! dependents must start to stop. Normally the agent stops them, but the agent can be killed,
//! frozen or starved. The guard must then step in, or two sites would run the same service.
//!
//! A ticket starts *armed*. If `stop_at` passes without a renewal, the ticket is *stopping*.
//! If the stop is confirmed, the ticket is *idle*. If D − W passes first, it is *reset*. The guard
//! requests a reset once per ticket. After that it never pets the watchdog again, unless the last
//! resort reports that it killed the dependents and left the node running.
//!
//! From the middle of the stop budget, the guard also kills the ticket's contained cgroups (C4).
//!
//! Invariants (the property test checks them with a deliberately simple reference model):
//! - `never-late`: after a tick at `now`, no ticket with `now ≥ D − W` is armed or stopping.
//! - `never-early`: no stop command is run while `now < stop_at`; no reset while `now < D − W`.
//! - `pet-in-time` (R14): a pet at `t` implies `t + watchdog timeout ≤ D` for every armed ticket.
//! - `extend-only`: no input moves the deadline of an armed ticket earlier.
//! - `no-late-stop`: no arming is acknowledged while a stop command of the ticket runs.
//! - `terms-grow`: an input that carries a lower term than one seen changes nothing.
//!
//! One renewal covers all tickets of a site, so `RenewAll` costs the same for one ticket as for
//! 10,000. The shared lease is stored outside the table, and each slot records whether it follows
//! that lease. The cached `earliest_due` is only a lower bound: too early costs one scan, and too
//! late never happens.

mod inherit;
mod table;
#[cfg(test)]
mod tests;

use crate::limits::{
    KILL_RETRY_INTERVAL, MAX_LEASE_DURATION, MAX_PARALLEL_STOPS, MAX_PENDING_EFFECTS,
    MAX_PET_INTERVAL, MIN_PET_INTERVAL, STOP_RETRY_INTERVAL,
};
use std::collections::VecDeque;
use std::time::Duration;
use table::TicketTable;
pub use table::{Phase, Slot, SlotId};
use tierce_containment::TicketDirectory;
use tierce_enforcement::lease::cgroup_kill_time;

/// A ticket's numeric id, assigned by the agent and unique within the site.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Ticket(pub u32);

/// The fencing token of a grant. Strictly increasing per ticket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Term(pub u64);

/// An instant of `CLOCK_BOOTTIME` on this node, in nanoseconds. It counts through suspend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct BootTime(pub u64);

impl BootTime {
    pub const NEVER: Self = Self(u64::MAX);

    #[must_use]
    pub fn saturating_add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(saturating_nanos(duration)))
    }

    #[must_use]
    pub fn saturating_sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(saturating_nanos(duration)))
    }
}

fn saturating_nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Lease {
    /// D − W − B: without a renewal, the stop command runs at this time.
    pub stop_at: BootTime,
    /// D: no dependent may run after this time.
    pub deadline: BootTime,
}

impl Lease {
    fn extended_to(self, other: Self) -> Self {
        Self {
            stop_at: self.stop_at.max(other.stop_at),
            deadline: self.deadline.max(other.deadline),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Input {
    /// Starts guarding the ticket, or extends its lease.
    Arm {
        ticket: Ticket,
        term: Term,
        lease: Lease,
    },
    /// Extend every armed ticket that is not pinned.
    RenewAll {
        lease: Lease,
    },
    /// The ticket is under a forced revoke. It keeps its current lease despite renewals.
    PinLease {
        ticket: Ticket,
        term: Term,
    },
    /// The agent has stopped the dependents and confirmed it.
    Disarm {
        ticket: Ticket,
        /// The armed term or a newer one.
        term: Term,
    },
    /// Changes no deadline, because the agent may reconnect within the lease.
    AgentDisconnected,
    AgentConnected,
    StopCommandExited {
        ticket: Ticket,
        /// The term for which the command was started.
        term: Term,
        /// The command has confirmed that the dependents are stopped.
        succeeded: bool,
    },
    /// Follows a reset that has ended the ticket's dependents and left the node running.
    DependentsKilled {
        ticket: Ticket,
        /// Must match the term of the reset, or the input is ignored.
        term: Term,
        /// If set, `StopCommandExited` is still to come.
        is_command_running: bool,
    },
    /// Time has passed. Send this after all pending input, so that renewals count first.
    Tick,
}

/// The result of an input, which is sent to the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InputOutcome {
    Accepted,
    /// The guard has already seen a higher term, and has ignored the input.
    StaleTerm,
    /// The guard is stopping this ticket itself. If the ticket is still guarded, its lease was
    /// extended.
    StopInProgress,
    /// A reset is pending, or the stop of an older term is not confirmed yet.
    Busy,
    /// The ticket stays unguarded until a stop command is registered.
    NoStopCommand,
    /// The input was ignored: `stop_at` is after D − W, the deadline exceeds the maximum lease, or
    /// the lease has expired and the guard has already confirmed its stop.
    InvalidLease,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResetReason {
    /// The stop command was still running at D − W.
    StopHung,
    /// The stop command had failed, and D − W passed before the next retry.
    StopFailed,
    /// D − W passed before a stop could begin, because the guard itself was delayed.
    GuardDelayed,
}

impl ResetReason {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::StopHung => "stop-hung",
            Self::StopFailed => "stop-failed",
            Self::GuardDelayed => "overslept",
        }
    }
}

/// An event that the daemon logs and, if it concerns a ticket, forwards to the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Report {
    /// The guard stopped the dependents itself.
    Stopped { ticket: Ticket, term: Term },
    /// A stop command failed; it will be run again until the reset is due.
    StopFailed { ticket: Ticket, term: Term },
    AgentDisconnected {
        /// Tickets armed or being stopped.
        guarded_count: u32,
    },
    AgentConnected {
        /// Tickets armed or being stopped.
        guarded_count: u32,
    },
}

/// An action that the daemon performs on behalf of the state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    RunStopCommand {
        ticket: Ticket,
        term: Term,
    },
    KillContainedCgroups(Ticket),
    /// Take the last resort now, unless the ticket's cgroups prove its stop.
    Reset {
        ticket: Ticket,
        term: Term,
        reason: ResetReason,
    },
    PetWatchdog,
    Report(Report),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TicketCounts {
    pub armed: u32,
    /// Stops that the guard has started and that are not confirmed yet.
    pub stopping: u32,
    pub reset: u32,
}

#[derive(Debug)]
pub struct Guard {
    table: TicketTable,
    /// W: how long before the deadline the last resort is taken.
    watchdog_margin: Duration,
    watchdog_timeout: Option<Duration>,
    shared_lease: Lease,
    /// A slot follows only the renewals that came after it was armed.
    renewal_count: u64,
    counts: TicketCounts,
    /// Stop commands running, and failed ones waiting to run again.
    unconfirmed_stops: u32,
    running_commands: usize,
    /// Lower bounds of the next action and of the deadline, over all guarded slots.
    earliest_due: Lease,
    earliest_pinned_due: Lease,
    next_pet_at: BootTime,
    effects: VecDeque<Effect>,
}

const NEVER_DUE: Lease = Lease { stop_at: BootTime::NEVER, deadline: BootTime::NEVER };

impl Guard {
    /// `watchdog_timeout` is `None` if there is no watchdog to pet.
    pub fn new(max_tickets: usize, watchdog_timeout: Option<Duration>) -> Self {
        Self {
            table: TicketTable::new(max_tickets),
            watchdog_margin: Duration::ZERO,
            watchdog_timeout,
            shared_lease: Lease::default(),
            renewal_count: 0,
            counts: TicketCounts::default(),
            unconfirmed_stops: 0,
            running_commands: 0,
            earliest_due: NEVER_DUE,
            earliest_pinned_due: NEVER_DUE,
            next_pet_at: BootTime(0),
            effects: VecDeque::with_capacity(MAX_PENDING_EFFECTS),
        }
    }

    /// Sets W. Returns `false` if the watchdog could not fire between its last pet and D.
    pub fn set_watchdog_margin(&mut self, margin: Duration) -> bool {
        if self.watchdog_timeout.is_some_and(|timeout| timeout > margin) {
            return false; // I2: W covers the watchdog
        }
        self.watchdog_margin = margin;
        if self.guarded_count() > 0 {
            self.earliest_due.stop_at = BootTime(0); // all reset times changed: force a scan
        }
        true
    }

    /// Returns the ticket's slot and whether it is newly assigned, or `None` if no slot is free or
    /// idle.
    pub fn allocate_slot(&mut self, ticket: Ticket) -> Option<(SlotId, bool)> {
        self.table.allocate_slot(ticket)
    }

    pub fn find_slot(&self, ticket: Ticket) -> Option<SlotId> {
        self.table.find(ticket)
    }

    /// Registers the directory that lists the ticket's cgroups. Call this before arming the ticket.
    pub fn set_ticket_dir(
        &mut self,
        ticket: Ticket,
        directory: Option<TicketDirectory>,
    ) -> InputOutcome {
        let Some(id) = self.table.find(ticket) else { return InputOutcome::NoStopCommand };
        self.table.get_mut(id).ticket_dir = directory;
        InputOutcome::Accepted
    }

    pub fn ticket_dir(&self, ticket: Ticket) -> Option<TicketDirectory> {
        self.table.get(self.table.find(ticket)?).ticket_dir
    }

    pub fn counts(&self) -> TicketCounts {
        self.counts
    }

    /// Tickets that are armed or being stopped.
    pub fn guarded_count(&self) -> u32 {
        self.counts.armed + self.counts.stopping
    }

    /// Returns lower bounds, which may be earlier than the actual times.
    pub fn earliest_due(&self) -> Lease {
        self.earliest_due
    }

    /// Yields the tickets from `from` on in ascending order, each with its effective lease.
    pub fn list_tickets(&self, from: Ticket) -> impl Iterator<Item = (&Slot, Lease)> + '_ {
        self.table.iter_from(from).map(|slot| (slot, self.effective_lease(slot)))
    }

    /// Returns the latest time at which the next `Tick` is needed.
    pub fn poll_deadline(&self) -> BootTime {
        let pet = if self.watchdog_timeout.is_some() { self.next_pet_at } else { BootTime::NEVER };
        self.earliest_due.stop_at.min(pet)
    }

    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// The caller must drain `poll_effect` after every call, because the effect queue is bounded.
    pub fn handle_input(&mut self, now: BootTime, input: Input) -> InputOutcome {
        match input {
            Input::Arm { ticket, term, lease } => return self.arm(now, ticket, term, lease),
            Input::RenewAll { lease } => return self.renew_all(now, lease),
            Input::PinLease { ticket, term } => return self.pin_lease(ticket, term),
            Input::Disarm { ticket, term } => return self.disarm(ticket, term),
            Input::StopCommandExited { ticket, term, succeeded } => {
                self.handle_stop_exit(now, ticket, term, succeeded);
            }
            Input::DependentsKilled { ticket, term, is_command_running } => {
                self.handle_dependents_killed(ticket, term, is_command_running);
            }
            Input::AgentDisconnected => {
                self.push_report(Report::AgentDisconnected { guarded_count: self.guarded_count() });
            }
            Input::AgentConnected => {
                self.push_report(Report::AgentConnected { guarded_count: self.guarded_count() });
            }
            Input::Tick => self.handle_tick(now),
        }
        InputOutcome::Accepted
    }

    fn is_valid_lease(&self, now: BootTime, lease: Lease) -> bool {
        lease.stop_at <= lease.deadline.saturating_sub(self.watchdog_margin)
            && lease.deadline <= now.saturating_add(MAX_LEASE_DURATION)
    }

    fn arm(&mut self, now: BootTime, ticket: Ticket, term: Term, lease: Lease) -> InputOutcome {
        let Some(id) = self.table.find(ticket) else { return InputOutcome::NoStopCommand };
        if !self.is_valid_lease(now, lease) {
            return InputOutcome::InvalidLease;
        }
        let old = self.effective_lease(self.table.get(id));
        let slot = self.table.get_mut(id);
        if term < slot.term {
            return InputOutcome::StaleTerm;
        }
        if slot.phase == Phase::Disarming {
            return InputOutcome::StopInProgress;
        }
        let stopping = matches!(slot.phase, Phase::Stopping | Phase::StopFailed { .. });
        if slot.phase == Phase::ResetRequested || (stopping && term > slot.term) {
            return InputOutcome::Busy;
        }
        if slot.phase == Phase::Idle {
            // An agent that resumes after a freeze resends its old lease. A second stop would have
            // too little time.
            if slot.stopped_by_guard && term == slot.term && lease.stop_at <= now {
                return InputOutcome::InvalidLease;
            }
            slot.stopped_by_guard = false;
            slot.base_lease = lease;
            slot.follows_renewals = true;
            slot.renewals_at_arming = self.renewal_count;
            slot.phase = Phase::Armed;
            self.counts.armed += 1;
        } else {
            slot.base_lease = old.extended_to(lease); // extend-only
            if term > slot.term {
                slot.follows_renewals = true; // a pin applies only to the revoked term
                slot.renewals_at_arming = self.renewal_count;
            }
        }
        slot.term = term;
        let (base_lease, pinned) = (slot.base_lease, !slot.follows_renewals);
        lower_bound_to(&mut self.earliest_due, base_lease);
        if pinned {
            lower_bound_to(&mut self.earliest_pinned_due, base_lease);
        }
        // A failed stop is not retried under a valid lease, so the agent would otherwise wait
        // forever.
        if matches!(self.table.get(id).phase, Phase::StopFailed { .. }) && now < base_lease.stop_at
        {
            self.set_phase(id, Phase::Armed);
            return InputOutcome::Accepted;
        }
        if stopping { InputOutcome::StopInProgress } else { InputOutcome::Accepted }
    }

    fn renew_all(&mut self, now: BootTime, lease: Lease) -> InputOutcome {
        if !self.is_valid_lease(now, lease) {
            return InputOutcome::InvalidLease;
        }
        if self.shared_lease.extended_to(lease) != lease {
            self.copy_shared_lease_to_slots();
        }
        self.shared_lease = lease;
        self.renewal_count += 1;
        // Every unpinned slot now lasts at least as long as the shared lease.
        self.earliest_due = self.earliest_pinned_due;
        if self.guarded_count() > 0 {
            lower_bound_to(&mut self.earliest_due, self.shared_lease);
        }
        if self.unconfirmed_stops > 0 {
            self.earliest_due.stop_at = BootTime(0); // retries have separate timers: force a scan
        }
        InputOutcome::Accepted
    }

    /// Needed when a renewal ends earlier than the previous one. Older slots keep the longer lease,
    /// while a ticket armed in between gets no more time than it was given.
    fn copy_shared_lease_to_slots(&mut self) {
        for id in self.table.ids() {
            let lease = self.effective_lease(self.table.get(id));
            let renewal_count = self.renewal_count;
            let slot = self.table.get_mut(id);
            slot.base_lease = lease;
            slot.renewals_at_arming = renewal_count;
        }
    }

    fn pin_lease(&mut self, ticket: Ticket, term: Term) -> InputOutcome {
        let Some(id) = self.table.find(ticket) else { return InputOutcome::NoStopCommand };
        let lease = self.effective_lease(self.table.get(id));
        let slot = self.table.get_mut(id);
        if term < slot.term {
            return InputOutcome::StaleTerm;
        }
        slot.base_lease = lease;
        slot.follows_renewals = false;
        if slot.phase.is_guarded() {
            lower_bound_to(&mut self.earliest_pinned_due, lease);
            lower_bound_to(&mut self.earliest_due, lease);
        }
        InputOutcome::Accepted
    }

    fn disarm(&mut self, ticket: Ticket, term: Term) -> InputOutcome {
        let Some(id) = self.table.find(ticket) else { return InputOutcome::Accepted };
        let slot = self.table.get(id);
        if term < slot.term {
            return InputOutcome::StaleTerm;
        }
        if slot.phase == Phase::ResetRequested {
            return InputOutcome::Busy; // a requested reset cannot be cancelled
        }
        let is_command_running = matches!(slot.phase, Phase::Stopping | Phase::Disarming);
        self.set_phase(id, if is_command_running { Phase::Disarming } else { Phase::Idle });
        self.table.get_mut(id).term = term;
        InputOutcome::Accepted
    }

    fn handle_stop_exit(&mut self, now: BootTime, ticket: Ticket, term: Term, succeeded: bool) {
        let Some(id) = self.table.find(ticket) else { return };
        let slot = self.table.get(id);
        if slot.phase == Phase::Disarming {
            self.set_phase(id, Phase::Idle);
        } else if slot.phase != Phase::Stopping || slot.term != term {
            return; // the ticket was reset while the command ran
        } else if succeeded {
            self.table.get_mut(id).stopped_by_guard = true;
            self.set_phase(id, Phase::Idle);
            self.push_report(Report::Stopped { ticket, term });
        } else {
            self.set_phase(
                id,
                Phase::StopFailed { retry_at: now.saturating_add(STOP_RETRY_INTERVAL) },
            );
            self.push_report(Report::StopFailed { ticket, term });
        }
        self.earliest_due.stop_at = BootTime(0); // rescan to start a queued stop or time a retry
    }

    fn handle_dependents_killed(&mut self, ticket: Ticket, term: Term, is_command_running: bool) {
        let Some(id) = self.table.find(ticket) else { return };
        let slot = self.table.get(id);
        if slot.phase == Phase::ResetRequested && slot.term == term {
            self.table.get_mut(id).stopped_by_guard = true;
            self.set_phase(id, if is_command_running { Phase::Disarming } else { Phase::Idle });
        }
    }

    fn handle_tick(&mut self, now: BootTime) {
        if now >= self.earliest_due.stop_at {
            self.scan_deadlines(now);
        }
        let Some(timeout) = self.watchdog_timeout else { return };
        if now < self.next_pet_at {
            return;
        }
        self.next_pet_at =
            now.saturating_add((timeout / 4).clamp(MIN_PET_INTERVAL, MAX_PET_INTERVAL));
        if now.saturating_add(timeout) > self.earliest_due.deadline {
            self.scan_deadlines(now); // the bound may be stale: recompute before withholding a pet
        }
        // R14: stop petting early enough for the hardware to fire before the earliest deadline.
        if self.counts.reset == 0 && now.saturating_add(timeout) <= self.earliest_due.deadline {
            self.push_effect(Effect::PetWatchdog);
        }
    }

    /// Checks every ticket: stops those that are due, resets those that are overdue, and computes
    /// exact bounds.
    fn scan_deadlines(&mut self, now: BootTime) {
        let mut earliest = NEVER_DUE;
        let mut pinned = NEVER_DUE;
        for id in self.table.ids() {
            let slot = *self.table.get(id);
            if !slot.phase.is_guarded() {
                continue;
            }
            let lease = self.effective_lease(&slot);
            let reset_at = lease.deadline.saturating_sub(self.watchdog_margin);
            let has_room = self.effects.len() + 4 < MAX_PENDING_EFFECTS;
            let wake_at = if now >= reset_at {
                if has_room {
                    self.request_reset(id, &slot);
                    continue;
                }
                now
            } else {
                match slot.phase {
                    Phase::Armed if now < lease.stop_at => lease.stop_at,
                    // If the lease was renewed meanwhile, do not retry the stop before it ends.
                    Phase::StopFailed { retry_at } if now < retry_at.max(lease.stop_at) => {
                        retry_at.max(lease.stop_at).min(reset_at)
                    }
                    Phase::Stopping => reset_at,
                    _ if !has_room => now,
                    _ if self.running_commands >= MAX_PARALLEL_STOPS => reset_at, // an exit forces a scan
                    _ => {
                        self.set_phase(id, Phase::Stopping);
                        self.push_effect(Effect::RunStopCommand {
                            ticket: slot.ticket,
                            term: slot.term,
                        });
                        reset_at
                    }
                }
            };
            let [stop_at, cut_at] = [lease.stop_at.0, reset_at.0].map(Duration::from_nanos);
            let kill_at = BootTime(saturating_nanos(cgroup_kill_time(stop_at, cut_at)))
                .max(slot.next_kill_at);
            let wake_at = wake_at.min(match slot.ticket_dir {
                None => BootTime::NEVER,
                Some(_) if now < kill_at || !has_room => kill_at,
                Some(_) => {
                    self.push_effect(Effect::KillContainedCgroups(slot.ticket));
                    self.table.get_mut(id).next_kill_at = now.saturating_add(KILL_RETRY_INTERVAL);
                    now.saturating_add(KILL_RETRY_INTERVAL)
                }
            });
            let bound = Lease { stop_at: wake_at, deadline: lease.deadline };
            lower_bound_to(&mut earliest, bound);
            if !slot.follows_renewals {
                lower_bound_to(&mut pinned, bound);
            }
        }
        self.earliest_due = earliest;
        self.earliest_pinned_due = pinned;
    }

    fn request_reset(&mut self, id: SlotId, slot: &Slot) {
        let reason = match slot.phase {
            Phase::Stopping => ResetReason::StopHung,
            Phase::StopFailed { .. } => ResetReason::StopFailed,
            _ => ResetReason::GuardDelayed,
        };
        self.set_phase(id, Phase::ResetRequested);
        self.push_effect(Effect::Reset { ticket: slot.ticket, term: slot.term, reason });
    }

    /// The shared lease counts only for an unpinned slot that was armed before the last renewal.
    fn effective_lease(&self, slot: &Slot) -> Lease {
        if slot.follows_renewals && self.renewal_count > slot.renewals_at_arming {
            slot.base_lease.extended_to(self.shared_lease)
        } else {
            slot.base_lease
        }
    }

    /// Also updates the counters, which must always match the phases of the slots.
    fn set_phase(&mut self, id: SlotId, next: Phase) {
        let slot = self.table.get_mut(id);
        let old = std::mem::replace(&mut slot.phase, next);
        for (phase, add) in [(old, false), (next, true)] {
            let (armed, stopping, reset) = match phase {
                Phase::Idle | Phase::Disarming => (0, 0, 0),
                Phase::Armed => (1, 0, 0),
                Phase::Stopping | Phase::StopFailed { .. } => (0, 1, 0),
                Phase::ResetRequested => (0, 0, 1),
            };
            let running = usize::from(matches!(phase, Phase::Stopping | Phase::Disarming));
            if add {
                self.counts.armed += armed;
                self.counts.stopping += stopping;
                self.counts.reset += reset;
                self.unconfirmed_stops += stopping;
                self.running_commands += running;
            } else {
                assert!(self.counts.armed >= armed && self.counts.stopping >= stopping);
                assert!(self.counts.reset >= reset && self.running_commands >= running);
                self.counts.armed -= armed;
                self.counts.stopping -= stopping;
                self.counts.reset -= reset;
                self.unconfirmed_stops -= stopping;
                self.running_commands -= running;
            }
        }
    }

    fn push_report(&mut self, report: Report) {
        self.push_effect(Effect::Report(report));
    }

    fn push_effect(&mut self, effect: Effect) {
        // The driver drains after every step and a scan leaves room, so a full queue is a bug.
        assert!(self.effects.len() < MAX_PENDING_EFFECTS, "effects are drained after every step");
        self.effects.push_back(effect);
    }
}

fn lower_bound_to(bound: &mut Lease, lease: Lease) {
    bound.stop_at = bound.stop_at.min(lease.stop_at);
    bound.deadline = bound.deadline.min(lease.deadline);
}
