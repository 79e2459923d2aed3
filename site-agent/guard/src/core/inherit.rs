//! Lets a restarted guard take over its predecessor's tickets, which the agent may never arm again.

use std::time::Duration;

use tierce_enforcement::lease::Lease as PublishedLease;
use tierce_enforcement::mutants::{Bug, is_active};

use super::{BootTime, GuardStateMachine, InputOutcome, Lease, Term, Ticket};

impl GuardStateMachine {
    /// Arms a registered ticket with its last published lease, and returns whether it is now
    /// guarded. `are_resources_stopped` means that empty cgroups prove the stop of all resources
    /// that are enrolled under the ticket.
    pub fn inherit_ticket(
        &mut self,
        now: BootTime,
        (ticket, term): (Ticket, Term),
        published: Option<PublishedLease>,
        stop_budget: Duration,
        are_resources_stopped: bool,
    ) -> bool {
        let lease = published.map(|lease| Lease {
            stop_at: BootTime(0).saturating_add(lease.stop_at),
            deadline: BootTime(0)
                .saturating_add(lease.egress_cutoff_at)
                .saturating_add(self.watchdog_margin),
        });
        let may_run = !are_resources_stopped
            || published.is_some_and(|lease| lease.has_unenrolled_dependents);
        let lease = match lease {
            _ if is_active(Bug::GuardForgets) => return false,
            Some(lease) if now < lease.stop_at || (may_run && now < lease.deadline) => lease,
            _ if are_resources_stopped => return false,
            // The deadline is past or unknown, so an immediate reset gains nothing. Try an orderly
            // stop first.
            _ => Lease {
                stop_at: now,
                deadline: now.saturating_add(stop_budget).saturating_add(self.watchdog_margin),
            },
        };
        self.arm(now, ticket, term, lease) == InputOutcome::Accepted
    }
}
