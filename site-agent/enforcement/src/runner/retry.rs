//! Trying again after a start was given up, and starting with new settings. None of this starts
//! anything unless `Run` is in force (R13).

use tierce_ticket::ids::Term;
use tierce_ticket::time::HolderTime;

use super::{Action, Endpoint, Goal, Machine, PartState};
use crate::limits::PROBE_FRESH;
use crate::runner::RunPhase;

impl Machine {
    /// Restarts what has failed, and what depends on it.
    pub(super) fn retry(&mut self, now: HolderTime) {
        if self.goal != Goal::Up || self.gave_up.take().is_none() {
            return;
        }
        (self.told, self.since) = (false, now);
        if matches!(self.endpoint, Endpoint::Open { .. }) {
            self.endpoint = Endpoint::Unknown; // a name server may have refused this term
        }
        let mut failed = false;
        for part in &mut self.parts {
            part.begin(now, PROBE_FRESH);
            failed |= part.state == PartState::Failed;
            part.redo = failed && part.state != PartState::Stopped;
        }
        // A site's cluster is the last part, and it fails without a failed action. Only its start
        // shows whether it has recovered. To any other part that runs, a start does nothing.
        let all_run = self.parts.iter().all(|part| part.state == PartState::Running);
        if let Some(last) = self.parts.len().checked_sub(1)
            && all_run
            && !self.has_lapsed(now)
            && (!self.plan.guarded || self.armed())
        {
            self.act(now, last, Action::Start);
        }
    }

    /// Stops everything, so that the driver can exchange the settings and call [`Self::resume`].
    pub(super) fn reconfigure(&mut self, now: HolderTime) {
        if self.goal == Goal::Up && self.gave_up.is_some() {
            self.go_down(now, now + self.plan.stop_budget, false);
            (self.reconfiguring, self.planned) = (true, now < self.stop_at);
        }
    }

    /// What runs already is adopted with the settings that it has.
    pub(super) fn run_reconfigured(&mut self, now: HolderTime, term: Term) {
        // Right after an exchange of settings, the parts of a stopped ticket are not probed yet.
        let stopped = self.phase() == RunPhase::Stopped
            || self.parts.iter().all(|part| part.state == PartState::Stopped);
        if term < self.term || self.goal == Goal::Up || !stopped {
            return self.run(now, term);
        }
        self.go_down(now, now + self.plan.stop_budget, false);
        (self.term, self.reconfiguring) = (term, true);
    }

    /// Starts again what was stopped only for new settings.
    pub fn resume(&mut self, now: HolderTime) {
        if self.reconfiguring && self.at_rest() {
            self.run(now, self.term);
            self.reconcile(now);
        }
    }
}
