//! The guard's deadline state machine: no clock, no I/O, no allocation after `new`.
//!
//! Each ticket has a lease deadline D. The last resort is due one watchdog margin W earlier, at D −
//! W. The ticket's services (its *dependents*) must start to stop one stop budget before that, at
//! `stop_at`. Normally the agent stops them, but the agent can be killed, frozen or starved. The
//! guard must then step in, or two sites would run the same service.
//!
//! A ticket starts *armed*. If `stop_at` passes without a renewal, the ticket is *stopping*.
//! If the stop is confirmed, the ticket is *idle*. If D − W passes first, it is *reset*. The guard
//! requests a reset once per ticket. After that it never pets the watchdog again, unless the last
//! resort reports that it killed the dependents and left the node running.
//!
//! From the middle of the stop budget, the guard also kills the ticket's contained cgroups (rule C4
//! in docs/explanation/safety.md).
//!
//! Invariants (the property test checks them with a deliberately simple reference model):
//! - `never-late`: after a tick at `now`, no ticket with `now ≥ D − W` is armed or stopping.
//! - `never-early`: no stop command is run while `now < stop_at`; no reset while `now < D − W`.
//! - `pet-in-time` (R14 in protocol.md): a pet at `t` implies `t + watchdog timeout ≤ D` for
//!   every armed ticket.
//! - `extend-only`: no input moves the deadline of an armed ticket earlier.
//! - `no-late-stop`: no arming is acknowledged while a stop command of the ticket runs.
//! - `terms-grow`: an input that carries a lower term than one seen changes nothing.
//!
//! One renewal covers all tickets of a site, so `RenewAll` costs the same for one ticket as for
//! 10,000. The shared lease is stored outside the table, and each slot records whether it follows
//! that lease. The cached `earliest_due_times` are only lower bounds. If they are too early, the
//! cost is one needless scan of the table.

mod inherit;
mod table;
#[cfg(test)]
mod tests;

use crate::limits::{
    CGROUP_KILL_INTERVAL, MAX_LEASE_DURATION, MAX_PARALLEL_STOPS, MAX_PENDING_EFFECTS,
    MAX_PET_INTERVAL, MIN_PET_INTERVAL, STOP_RETRY_INTERVAL,
};
use std::collections::VecDeque;
use std::time::Duration;
use table::TicketTable;
pub use table::{SlotId, SlotPhase, TicketSlot};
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
    /// Without a renewal, the stop command runs at this time: the deadline minus the watchdog
    /// margin and the stop budget.
    pub stop_at: BootTime,
    /// The end of the lease (D in docs/explanation/protocol.md). None of the ticket's services may
    /// run after it.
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
    /// Extends the lease of every guarded ticket, except those excluded by `PinLease`.
    RenewAll {
        lease: Lease,
    },
    /// The ticket is under a forced revoke. It keeps its current lease despite renewals.
    PinLease {
        ticket: Ticket,
        term: Term,
    },
    /// Ends the guarding of the ticket, because the agent has verified that the ticket's services
    /// are stopped.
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
        /// The command has confirmed that the ticket's services are stopped.
        succeeded: bool,
    },
    /// The daemon's answer to `Effect::Reset` if the ticket's services are gone and the node keeps
    /// running.
    DependentsKilled {
        ticket: Ticket,
        /// Must match the term of the reset, or the input is ignored.
        term: Term,
        /// The stop command has not exited yet, so a `StopCommandExited` will follow.
        is_command_running: bool,
    },
    /// Checks the deadlines. Send this after all pending input, so that a waiting renewal prevents
    /// a stop.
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
    /// The input was ignored: `stop_at` is later than the time for the last resort, the lease
    /// exceeds `MAX_LEASE_DURATION`, or it has expired and the guard has already stopped the
    /// ticket.
    InvalidLease,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResetReason {
    /// The stop command was still running when the last resort became due.
    StopHung,
    /// The stop command had failed, and the last resort became due before the next retry.
    StopFailed,
    /// The last resort became due before a stop command could start, usually because the guard
    /// itself was delayed.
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
pub enum GuardReport {
    /// The guard's own stop command has stopped the ticket's services.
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
    /// Take the last resort now, unless empty cgroups prove that the ticket's services have
    /// stopped.
    Reset {
        ticket: Ticket,
        term: Term,
        reason: ResetReason,
    },
    PetWatchdog,
    Report(GuardReport),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TicketCounts {
    pub armed: u32,
    /// Stops that the guard has started and that are not confirmed yet.
    pub stopping: u32,
    pub reset_requested: u32,
}

#[derive(Debug)]
pub struct GuardStateMachine {
    table: TicketTable,
    /// How long before a lease deadline the last resort is taken (W in
    /// docs/explanation/protocol.md).
    watchdog_margin: Duration,
    watchdog_timeout: Option<Duration>,
    shared_site_lease: Lease,
    /// The number of accepted `RenewAll` inputs. Each slot notes this count when it is armed, so
    /// that only later renewals extend it.
    renewal_count: u64,
    ticket_counts: TicketCounts,
    /// The number of stop commands that are running, or have failed and wait for a retry.
    unconfirmed_stop_count: u32,
    running_stop_count: usize,
    /// Lower bounds over all guarded tickets: `stop_at` for the guard's next action, and `deadline`
    /// for the earliest lease deadline.
    earliest_due_times: Lease,
    earliest_pinned_due_times: Lease,
    next_pet_at: BootTime,
    effects: VecDeque<Effect>,
}

const NEVER_DUE: Lease = Lease { stop_at: BootTime::NEVER, deadline: BootTime::NEVER };

impl GuardStateMachine {
    /// `watchdog_timeout` is `None` if there is no watchdog to pet.
    pub fn new(max_tickets: usize, watchdog_timeout: Option<Duration>) -> Self {
        Self {
            table: TicketTable::new(max_tickets),
            watchdog_margin: Duration::ZERO,
            watchdog_timeout,
            shared_site_lease: Lease::default(),
            renewal_count: 0,
            ticket_counts: TicketCounts::default(),
            unconfirmed_stop_count: 0,
            running_stop_count: 0,
            earliest_due_times: NEVER_DUE,
            earliest_pinned_due_times: NEVER_DUE,
            next_pet_at: BootTime(0),
            effects: VecDeque::with_capacity(MAX_PENDING_EFFECTS),
        }
    }

    /// Sets how long before a lease deadline the last resort is taken. Returns `false`, and changes
    /// nothing, if `margin` is shorter than the watchdog's timeout.
    pub fn set_watchdog_margin(&mut self, margin: Duration) -> bool {
        if self.watchdog_timeout.is_some_and(|timeout| timeout > margin) {
            // The watchdog could fire after the lease deadline. Inequality I2 in
            // docs/explanation/protocol.md assumes that a reset takes no longer than the margin.
            return false;
        }
        self.watchdog_margin = margin;
        if self.guarded_count() > 0 {
            self.earliest_due_times.stop_at = BootTime(0); // all reset times changed: force a scan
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

    pub fn ticket_counts(&self) -> TicketCounts {
        self.ticket_counts
    }

    /// Tickets that are armed or being stopped.
    pub fn guarded_count(&self) -> u32 {
        self.ticket_counts.armed + self.ticket_counts.stopping
    }

    /// Returns lower bounds for the guard's next action (`stop_at`) and for the earliest lease
    /// deadline. The actual times may be later.
    pub fn earliest_due_times(&self) -> Lease {
        self.earliest_due_times
    }

    /// Yields the tickets from `from` on in ascending order, each with its effective lease.
    pub fn list_tickets(&self, from: Ticket) -> impl Iterator<Item = (&TicketSlot, Lease)> + '_ {
        self.table.iter_from(from).map(|slot| (slot, self.effective_lease(slot)))
    }

    /// Returns the latest time at which the next `Tick` is needed.
    pub fn poll_deadline(&self) -> BootTime {
        let pet = if self.watchdog_timeout.is_some() { self.next_pet_at } else { BootTime::NEVER };
        self.earliest_due_times.stop_at.min(pet)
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
                self.handle_stop_command_exit(now, ticket, term, succeeded);
            }
            Input::DependentsKilled { ticket, term, is_command_running } => {
                self.handle_dependents_killed(ticket, term, is_command_running);
            }
            Input::AgentDisconnected => {
                self.push_report(GuardReport::AgentDisconnected {
                    guarded_count: self.guarded_count(),
                });
            }
            Input::AgentConnected => {
                self.push_report(GuardReport::AgentConnected {
                    guarded_count: self.guarded_count(),
                });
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
        if slot.phase == SlotPhase::Disarming {
            return InputOutcome::StopInProgress;
        }
        let stopping = matches!(slot.phase, SlotPhase::Stopping | SlotPhase::StopFailed { .. });
        if slot.phase == SlotPhase::ResetRequested || (stopping && term > slot.term) {
            return InputOutcome::Busy;
        }
        if slot.phase == SlotPhase::Idle {
            // An agent that resumes after a freeze may resend a lease for which the guard has
            // already stopped the services. Refuse it, because a second stop would have too little
            // time and could end in a needless reset.
            if slot.stopped_by_guard && term == slot.term && lease.stop_at <= now {
                return InputOutcome::InvalidLease;
            }
            slot.stopped_by_guard = false;
            slot.own_lease = lease;
            slot.follows_site_renewals = true;
            slot.renewal_count_at_arming = self.renewal_count;
            slot.phase = SlotPhase::Armed;
            self.ticket_counts.armed += 1;
        } else {
            slot.own_lease = old.extended_to(lease); // a guarded lease is never shortened
            if term > slot.term {
                slot.follows_site_renewals = true; // a pin applies only to the revoked term
                slot.renewal_count_at_arming = self.renewal_count;
            }
        }
        slot.term = term;
        let (base_lease, pinned) = (slot.own_lease, !slot.follows_site_renewals);
        keep_earlier_times(&mut self.earliest_due_times, base_lease);
        if pinned {
            keep_earlier_times(&mut self.earliest_pinned_due_times, base_lease);
        }
        // The guard's stop has failed, but the lease is valid again, so the stop will not be
        // retried. Rearm the ticket, or the agent would wait forever for that stop to end.
        if matches!(self.table.get(id).phase, SlotPhase::StopFailed { .. })
            && now < base_lease.stop_at
        {
            self.set_phase(id, SlotPhase::Armed);
            return InputOutcome::Accepted;
        }
        if stopping { InputOutcome::StopInProgress } else { InputOutcome::Accepted }
    }

    fn renew_all(&mut self, now: BootTime, lease: Lease) -> InputOutcome {
        if !self.is_valid_lease(now, lease) {
            return InputOutcome::InvalidLease;
        }
        if self.shared_site_lease.extended_to(lease) != lease {
            self.copy_shared_lease_to_slots();
        }
        self.shared_site_lease = lease;
        self.renewal_count += 1;
        // Update the cached bound without a scan: every unpinned ticket now lasts at least as long
        // as the shared lease, so only pinned tickets can be due earlier.
        self.earliest_due_times = self.earliest_pinned_due_times;
        if self.guarded_count() > 0 {
            keep_earlier_times(&mut self.earliest_due_times, self.shared_site_lease);
        }
        if self.unconfirmed_stop_count > 0 {
            // Retries have separate timers: force a scan.
            self.earliest_due_times.stop_at = BootTime(0);
        }
        InputOutcome::Accepted
    }

    /// Stores each slot's effective lease in the slot itself. This must precede replacing the
    /// shared lease with an earlier one, which would otherwise shorten the leases that follow it.
    fn copy_shared_lease_to_slots(&mut self) {
        for id in self.table.slot_ids() {
            let lease = self.effective_lease(self.table.get(id));
            let renewal_count = self.renewal_count;
            let slot = self.table.get_mut(id);
            slot.own_lease = lease;
            slot.renewal_count_at_arming = renewal_count;
        }
    }

    fn pin_lease(&mut self, ticket: Ticket, term: Term) -> InputOutcome {
        let Some(id) = self.table.find(ticket) else { return InputOutcome::NoStopCommand };
        let lease = self.effective_lease(self.table.get(id));
        let slot = self.table.get_mut(id);
        if term < slot.term {
            return InputOutcome::StaleTerm;
        }
        slot.own_lease = lease;
        slot.follows_site_renewals = false;
        if slot.phase.is_guarded() {
            keep_earlier_times(&mut self.earliest_pinned_due_times, lease);
            keep_earlier_times(&mut self.earliest_due_times, lease);
        }
        InputOutcome::Accepted
    }

    fn disarm(&mut self, ticket: Ticket, term: Term) -> InputOutcome {
        let Some(id) = self.table.find(ticket) else { return InputOutcome::Accepted };
        let slot = self.table.get(id);
        if term < slot.term {
            return InputOutcome::StaleTerm;
        }
        if slot.phase == SlotPhase::ResetRequested {
            return InputOutcome::Busy; // a requested reset cannot be cancelled
        }
        let is_command_running = matches!(slot.phase, SlotPhase::Stopping | SlotPhase::Disarming);
        self.set_phase(id, if is_command_running { SlotPhase::Disarming } else { SlotPhase::Idle });
        self.table.get_mut(id).term = term;
        InputOutcome::Accepted
    }

    fn handle_stop_command_exit(
        &mut self,
        now: BootTime,
        ticket: Ticket,
        term: Term,
        succeeded: bool,
    ) {
        let Some(id) = self.table.find(ticket) else { return };
        let slot = self.table.get(id);
        if slot.phase == SlotPhase::Disarming {
            self.set_phase(id, SlotPhase::Idle);
        } else if slot.phase != SlotPhase::Stopping || slot.term != term {
            return; // the ticket was reset while the command ran
        } else if succeeded {
            self.table.get_mut(id).stopped_by_guard = true;
            self.set_phase(id, SlotPhase::Idle);
            self.push_report(GuardReport::Stopped { ticket, term });
        } else {
            self.set_phase(
                id,
                SlotPhase::StopFailed { retry_at: now.saturating_add(STOP_RETRY_INTERVAL) },
            );
            self.push_report(GuardReport::StopFailed { ticket, term });
        }
        // Rescan to start a queued stop or time a retry.
        self.earliest_due_times.stop_at = BootTime(0);
    }

    fn handle_dependents_killed(&mut self, ticket: Ticket, term: Term, is_command_running: bool) {
        let Some(id) = self.table.find(ticket) else { return };
        let slot = self.table.get(id);
        if slot.phase == SlotPhase::ResetRequested && slot.term == term {
            self.table.get_mut(id).stopped_by_guard = true;
            self.set_phase(
                id,
                if is_command_running { SlotPhase::Disarming } else { SlotPhase::Idle },
            );
        }
    }

    fn handle_tick(&mut self, now: BootTime) {
        if now >= self.earliest_due_times.stop_at {
            self.emit_due_effects(now);
        }
        let Some(timeout) = self.watchdog_timeout else { return };
        if now < self.next_pet_at {
            return;
        }
        self.next_pet_at =
            now.saturating_add((timeout / 4).clamp(MIN_PET_INTERVAL, MAX_PET_INTERVAL));
        if now.saturating_add(timeout) > self.earliest_due_times.deadline {
            // The bound may be stale: recompute before withholding a pet.
            self.emit_due_effects(now);
        }
        // Pet only if the watchdog would still fire by the earliest lease deadline (R14 in
        // docs/explanation/protocol.md).
        if self.ticket_counts.reset_requested == 0
            && now.saturating_add(timeout) <= self.earliest_due_times.deadline
        {
            self.push_effect(Effect::PetWatchdog);
        }
    }

    /// Scans every guarded ticket, and emits the stop commands, cgroup kills and resets that are
    /// due. Also recomputes `earliest_due_times` exactly.
    fn emit_due_effects(&mut self, now: BootTime) {
        let mut earliest = NEVER_DUE;
        let mut pinned = NEVER_DUE;
        for id in self.table.slot_ids() {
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
                    SlotPhase::Armed if now < lease.stop_at => lease.stop_at,
                    // If the lease was renewed after the failure, the retry waits for the new
                    // `stop_at`.
                    SlotPhase::StopFailed { retry_at } if now < retry_at.max(lease.stop_at) => {
                        retry_at.max(lease.stop_at).min(reset_at)
                    }
                    SlotPhase::Stopping => reset_at,
                    _ if !has_room => now,
                    // This stop must wait. The exit of a running command triggers another scan.
                    _ if self.running_stop_count >= MAX_PARALLEL_STOPS => reset_at,
                    _ => {
                        self.set_phase(id, SlotPhase::Stopping);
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
                .max(slot.next_cgroup_kill_at);
            let wake_at = wake_at.min(match slot.ticket_dir {
                None => BootTime::NEVER,
                Some(_) if now < kill_at || !has_room => kill_at,
                Some(_) => {
                    self.push_effect(Effect::KillContainedCgroups(slot.ticket));
                    self.table.get_mut(id).next_cgroup_kill_at =
                        now.saturating_add(CGROUP_KILL_INTERVAL);
                    now.saturating_add(CGROUP_KILL_INTERVAL)
                }
            });
            let bound = Lease { stop_at: wake_at, deadline: lease.deadline };
            keep_earlier_times(&mut earliest, bound);
            if !slot.follows_site_renewals {
                keep_earlier_times(&mut pinned, bound);
            }
        }
        self.earliest_due_times = earliest;
        self.earliest_pinned_due_times = pinned;
    }

    fn request_reset(&mut self, id: SlotId, slot: &TicketSlot) {
        let reason = match slot.phase {
            SlotPhase::Stopping => ResetReason::StopHung,
            SlotPhase::StopFailed { .. } => ResetReason::StopFailed,
            _ => ResetReason::GuardDelayed,
        };
        self.set_phase(id, SlotPhase::ResetRequested);
        self.push_effect(Effect::Reset { ticket: slot.ticket, term: slot.term, reason });
    }

    /// The shared lease counts only for an unpinned slot that was armed before the last renewal.
    fn effective_lease(&self, slot: &TicketSlot) -> Lease {
        if slot.follows_site_renewals && self.renewal_count > slot.renewal_count_at_arming {
            slot.own_lease.extended_to(self.shared_site_lease)
        } else {
            slot.own_lease
        }
    }

    /// Also updates the counters, which must always match the phases of the slots.
    fn set_phase(&mut self, id: SlotId, next: SlotPhase) {
        let slot = self.table.get_mut(id);
        let old = std::mem::replace(&mut slot.phase, next);
        for (phase, add) in [(old, false), (next, true)] {
            let (armed, stopping, reset) = match phase {
                SlotPhase::Idle | SlotPhase::Disarming => (0, 0, 0),
                SlotPhase::Armed => (1, 0, 0),
                SlotPhase::Stopping | SlotPhase::StopFailed { .. } => (0, 1, 0),
                SlotPhase::ResetRequested => (0, 0, 1),
            };
            let running = usize::from(matches!(phase, SlotPhase::Stopping | SlotPhase::Disarming));
            if add {
                self.ticket_counts.armed += armed;
                self.ticket_counts.stopping += stopping;
                self.ticket_counts.reset_requested += reset;
                self.unconfirmed_stop_count += stopping;
                self.running_stop_count += running;
            } else {
                assert!(
                    self.ticket_counts.armed >= armed && self.ticket_counts.stopping >= stopping
                );
                assert!(
                    self.ticket_counts.reset_requested >= reset
                        && self.running_stop_count >= running
                );
                self.ticket_counts.armed -= armed;
                self.ticket_counts.stopping -= stopping;
                self.ticket_counts.reset_requested -= reset;
                self.unconfirmed_stop_count -= stopping;
                self.running_stop_count -= running;
            }
        }
    }

    fn push_report(&mut self, report: GuardReport) {
        self.push_effect(Effect::Report(report));
    }

    fn push_effect(&mut self, effect: Effect) {
        // The daemon drains the queue after every input, and `emit_due_effects` stops before the
        // queue is full. So a full queue is a bug.
        assert!(self.effects.len() < MAX_PENDING_EFFECTS, "effects are drained after every step");
        self.effects.push_back(effect);
    }
}

fn keep_earlier_times(bound: &mut Lease, lease: Lease) {
    bound.stop_at = bound.stop_at.min(lease.stop_at);
    bound.deadline = bound.deadline.min(lease.deadline);
}
