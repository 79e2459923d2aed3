//! The orders to stop, and the time that each stop gets.
//!
//! A *planned* stop gives each resource its own timeout, and the lease is renewed meanwhile. Any
//! other stop is *urgent*: all resources share the stop budget. A planned stop becomes urgent when
//! the lease runs out. It stays urgent even if the lease returns, because the guard has stepped in.

use std::time::Duration;

use tierce_ticket::ids::Term;
use tierce_ticket::time::HolderTime;

use super::{Action, Effect, Endpoint, Goal, Machine, PartState, Telling, Watch};
use crate::limits::{
    MAX_STOP_RETRY_TIMEOUT, MAX_UNIT_STOP_TIMEOUT, MIN_STOP, STOP_TIMEOUT, UNIT_STOP_MARGIN,
};
use crate::mutants::{Bug, is_active};

impl Machine {
    /// Sets when the lease requires a stop to begin. The driver calls it before each step.
    pub fn set_lease(&mut self, stop_at: HolderTime) {
        self.stop_at = stop_at;
    }

    /// Whether a start may wait for a renewal. The driver then follows that with a tick.
    pub fn awaits_renewal(&self, now: HolderTime) -> bool {
        self.wanted_up()
            && self.has_lapsed(now)
            && self.parts.iter().any(|part| part.state != PartState::Running)
    }

    /// After a freeze, the result of an action can arrive before the order to stop (C6).
    pub(super) fn has_lapsed(&self, now: HolderTime) -> bool {
        self.stop_at != HolderTime::default() && now >= self.stop_at
    }

    /// Adapts a default timeout, so that a planned stop kills nothing that systemd would wait for.
    pub fn set_unit_stop_timeout(&mut self, index: usize, timeout: Duration) {
        let part = &mut self.plan.parts[index];
        if !self.plan.explicit_stop_timeouts.contains(&part.name) {
            part.stop_timeout =
                (timeout + UNIT_STOP_MARGIN).clamp(STOP_TIMEOUT, MAX_UNIT_STOP_TIMEOUT);
        }
    }

    /// The sum of the timeouts of a planned stop, given the time that the site's cluster needs.
    pub fn total_stop_timeout(&self, cluster: Duration) -> Duration {
        let local = self.plan.parts.iter().filter(|part| !part.is_cluster);
        local.map(|part| part.stop_timeout).fold(cluster, Duration::saturating_add)
    }

    /// Whether renewals must reach everything that enforces the ticket's lease.
    pub fn needs_lease(&self) -> bool {
        self.wanted_up() || (self.is_in_planned_stop() && !is_active(Bug::PlannedStopUnrenewed))
    }

    /// Whether the site's cluster still needs the lease for a planned stop.
    pub fn is_draining(&self) -> bool {
        (0..self.parts.len()).any(|index| {
            self.parts[index].state != PartState::Stopped
                && self.stop_action(index) == Action::Drain
        })
    }

    /// Whether it probes new resources at a standby, or stops what runs there without an order.
    pub fn may_have_strays(&self) -> bool {
        let Goal::Down { ordered, .. } = self.goal else { return false };
        if self.told {
            return self.parts.iter().any(|p| p.state == PartState::Unknown && p.busy.is_some());
        }
        !ordered && !self.reconfiguring
    }

    fn is_in_planned_stop(&self) -> bool {
        self.planned && !self.told && matches!(self.goal, Goal::Down { .. })
    }

    pub(super) fn stop(&mut self, now: HolderTime, term: Term, by: HolderTime, planned: bool) {
        if term < self.term {
            return;
        }
        self.term = term;
        self.reconfiguring = false;
        let reset_at = by + self.plan.stop_budget;
        let known = self.parts.iter().all(|p| p.state == PartState::Stopped);
        let (at_rest, shut) = (self.at_rest(), self.endpoint == Endpoint::Shut);
        match &mut self.goal {
            Goal::Down { reset_at: at, ordered } if !self.told => {
                (*at, *ordered) = (reset_at, true);
                self.planned &= planned;
            }
            Goal::Down { .. } if at_rest && known && shut => {
                self.tell(Telling::Stopped { term, took: Duration::ZERO });
            }
            goal => {
                // The guard would keep the deadline of the previous agent.
                if planned && self.plan.guarded && !known && matches!(goal, Goal::Unknown { .. }) {
                    self.watch = Watch::Asked(term);
                    self.effects.push_back(Effect::Arm(term));
                }
                self.go_down(now, reset_at, true);
                self.planned = planned;
            }
        }
    }

    /// Begins an urgent stop.
    pub(super) fn go_down(&mut self, now: HolderTime, reset_at: HolderTime, ordered: bool) {
        self.goal = Goal::Down { reset_at, ordered };
        self.since = now;
        self.told = false;
        self.planned = false;
        self.gave_up = None;
        self.reconfiguring = false;
        self.stop_error = None;
        self.stop_failures_told = 0;
        for part in &mut self.parts {
            part.retry_at = None;
            part.stop_failed = false;
            part.drained = false;
            part.redo = false;
        }
    }

    /// Moves the deadline of a planned stop with the lease, and cuts short what outlasts the lease.
    pub(super) fn follow_lease(&mut self, now: HolderTime) {
        let (Goal::Down { reset_at, .. }, false) = (&mut self.goal, self.told) else { return };
        if self.planned {
            *reset_at = self.stop_at + self.plan.stop_budget;
            if now < self.stop_at {
                return;
            }
            self.planned = false;
            for part in &mut self.parts {
                part.retry_at = None;
            }
        }
        // A resource's stop may still succeed within the budget. The wait for a cluster ends at
        // once, because its urgent stop takes other steps.
        let is_overdue = now >= *reset_at;
        for index in 0..self.parts.len() {
            if self.parts[index].busy.as_ref().is_some_and(|busy| busy.needs_renewal)
                && (is_overdue || self.plan.parts[index].is_cluster)
            {
                self.cancel(index);
            }
        }
    }

    /// The next action for a part that must stop.
    pub(super) fn stop_action(&self, index: usize) -> Action {
        let must_drain = self.plan.parts[index].is_cluster && !self.parts[index].drained;
        if must_drain && self.is_in_planned_stop() { Action::Drain } else { Action::Stop }
    }

    /// The timeout of a stop that begins now, and whether it counts on renewals of the lease.
    pub(super) fn stop_timeout(&self, now: HolderTime, index: usize) -> (Duration, bool) {
        let (plan, budget) = (&self.plan.parts[index], self.plan.stop_budget);
        let urgent_timeout = plan.stop_timeout.min(budget);
        // A stop that is always killed at the same point would never succeed.
        let retry_timeout = if self.parts[index].stop_failed {
            now.since(self.since).min(MAX_STOP_RETRY_TIMEOUT)
        } else {
            Duration::ZERO
        };
        match self.goal {
            Goal::Down { .. } if self.planned && !is_active(Bug::PlannedStopHurried) => {
                (plan.stop_timeout.max(retry_timeout), true)
            }
            Goal::Down { reset_at, .. } if now < reset_at => {
                (urgent_timeout.min(reset_at.since(now)).max(MIN_STOP), false)
            }
            // This is a restart. A cluster gets no renewals during its own.
            Goal::Up if !plan.is_cluster => (plan.stop_timeout, plan.stop_timeout > budget),
            _ => (urgent_timeout.max(retry_timeout), false),
        }
    }
}
