//! Bridges the time in which a restarted agent takes its predecessor's services over (S6).

use std::time::Duration;

use tierce_enforcement::runner::{Input, ResourceRunState};
use tierce_ticket::ids::{Term, TicketId};
use tierce_ticket::time::HolderTime;

use super::RunPhase;
use super::event_loop::{ManagedTicket, RunnerTask};

impl ManagedTicket {
    pub(super) fn end_adoption_if_probed(&mut self) {
        let mut resources = self.state_machine.resources().iter();
        self.is_adopting &= self.state_machine.phase() == RunPhase::Starting
            && resources.any(|resource| resource.state == ResourceRunState::Unknown);
    }
}

impl RunnerTask {
    /// A probe may take longer than a lease. So if the previous agent has run this term without a
    /// lapse, renewals extend the address before the probes have finished.
    pub(super) fn run_or_adopt(&mut self, now: HolderTime, index: usize, term: Term) {
        if self.tickets[index].state_machine.phase() == RunPhase::Probing
            && let Some(directory) = self.containment_directory(index)
            && let Some(lease) = directory.read_lease()
        {
            self.tickets[index].is_adopting =
                lease.term == term.0 && Duration::from_nanos(now.as_nanos()) < lease.stop_at;
        }
        self.step_state_machine(now, index, Input::Run(term));
    }

    /// A service that the boot has started must not run beside the holder's for a whole lease.
    pub(super) fn rule_out_adoption(&mut self, now: HolderTime, tickets: &[TicketId]) {
        for ticket in tickets {
            if let Some(&index) = self.index_by_id.get(ticket)
                && self.tickets[index].state_machine.phase() == RunPhase::Probing
            {
                self.step_state_machine(now, index, Input::HeldElsewhere);
            }
        }
    }

    /// Returns true while a `Run` command for an inherited ticket may still arrive. These commands
    /// come between the first and the second renewal.
    pub(super) fn awaits_inherited_tickets(&self, now: HolderTime) -> bool {
        now < self.startup_grace_deadline
            && self.lease_deadline == self.first_lease_deadline
            && self.tickets.iter().any(|entry| entry.state_machine.phase() == RunPhase::Probing)
    }
}
