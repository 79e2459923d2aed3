//! A new guard takes over the tickets of a dead one. Their agent may never arm them again.

use std::time::Duration;

use tierce_enforcement::lease::Lease as PublishedLease;
use tierce_enforcement::mutants::{Bug, is_active};

use super::{BootTime, Guard, Lease, Term, Ticket, Verdict};

impl Guard {
    /// Arms an admitted ticket with the lease that its agent has last published, and returns
    /// whether it is guarded now. `have_members_ended` says that its cgroups prove their stop.
    pub fn inherit(
        &mut self,
        now: BootTime,
        (ticket, term): (Ticket, Term),
        published: Option<PublishedLease>,
        budget: Duration,
        have_members_ended: bool,
    ) -> bool {
        let lease = published.map(|lease| Lease {
            stop_at: BootTime(0).after(lease.stop_at),
            deadline: BootTime(0).after(lease.cut_at).after(self.margin),
        });
        let may_run = !have_members_ended || published.is_some_and(|lease| lease.has_non_members);
        let lease = match lease {
            _ if is_active(Bug::GuardForgets) => return false,
            Some(lease) if now < lease.stop_at || (may_run && now < lease.deadline) => lease,
            _ if have_members_ended => return false,
            // No reset can keep the deadline any more, so an orderly stop gets its chance.
            _ => Lease { stop_at: now, deadline: now.after(budget).after(self.margin) },
        };
        self.arm(now, ticket, term, lease) == Verdict::Done
    }
}
