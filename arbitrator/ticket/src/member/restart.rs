//! Decides whether the leases of a cluster would outlast a restart of this member (S6).

use std::time::Duration;

use super::{JoinedState, Member, Participation};
use crate::configuration::{MemberInfo, Role};
use crate::ids::MemberId;
use crate::quorum;
use crate::registry::Ticket;
use crate::time::ClockReadings;
use crate::timing::Timing;

/// A daemon on a busy machine may need this long to start and to renew its lease.
const MIN_RESTART_BUDGET: Duration = Duration::from_secs(1);

/// The reason why a restart of a member could end a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestartObstacle {
    #[error(
        "only {responsive} of the other voters answer and can write, and a restart needs {required}"
    )]
    NoMajority { responsive: usize, required: usize },
    #[error("this member knows no leader")]
    NoLeader,
    #[error("this site has no fresh lease")]
    NoLease,
    #[error("a stalled disk would delay the new session")]
    DiskStalled,
    #[error("the blip budget of {0:?} is too short for a restart")]
    BudgetTooShort(Duration),
}

/// Checks that a daemon can restart between two renewals.
///
/// # Errors
///
/// Fails if the blip budget is below one second.
pub fn check_restart_budget(timing: &Timing) -> Result<(), RestartObstacle> {
    match timing.max_tolerated_outage(timing.stop_budget) {
        budget if budget < MIN_RESTART_BUDGET => Err(RestartObstacle::BudgetTooShort(budget)),
        _ => Ok(()),
    }
}

impl Member {
    /// Checks the conditions of a planned restart. A member without a vote may always restart, and
    /// so may an arbitrator through which no site renews.
    ///
    /// # Errors
    ///
    /// Returns the first obstacle. `NoMajority` implies that there is no other.
    pub fn check_restart(&self, now: ClockReadings) -> Result<(), RestartObstacle> {
        let joined = match (&self.joined, &self.participation) {
            (None, _) | (_, Participation::OutOfService(_)) => return Ok(()),
            (Some(joined), _) => joined,
        };
        let (voters, timing) = (&joined.active_config.voters, &joined.active_config.timing);
        let others = || voters.iter().filter(|(id, _)| **id != joined.local_id);
        let answering: Vec<_> =
            others().filter(|(id, voter)| self.is_responsive(joined, now, **id, voter)).collect();
        if joined.holder.is_none() && answering.is_empty() {
            return Ok(());
        }
        // A voter with a stalled disk can neither elect a leader nor commit while this one is away.
        let responsive = answering
            .iter()
            .filter(|(_, voter)| !self.is_disk_stalled_at(now, &voter.name))
            .count();
        // Of one or two voters, the others are never a majority. Then all leases pause.
        let majority = quorum::majority_size(voters.len());
        let required = majority.min(others().count());
        let mut grants = joined.registry.tickets().filter_map(Ticket::holder);
        if grants.any(|grant| required < majority || *grant.site == self.settings.name) {
            check_restart_budget(timing)?;
        }
        let fresh_until =
            now.holder + timing.usable_lease().saturating_sub(max_renewal_age(timing));
        if joined.holder.as_ref().is_some_and(|holder| holder.lease_deadline() < Some(fresh_until))
        {
            Err(RestartObstacle::NoLease)
        } else if self.leader.is_none() {
            Err(RestartObstacle::NoLeader)
        } else if self.disk_stall(now).is_some() || !self.has_writable_majority(now) {
            Err(RestartObstacle::DiskStalled)
        } else if responsive < required {
            Err(RestartObstacle::NoMajority { responsive, required })
        } else {
            Ok(())
        }
    }

    /// A connection outlives a cut, so only a recent renewal shows that a voter takes part.
    fn is_responsive(
        &self,
        joined: &JoinedState,
        now: ClockReadings,
        id: MemberId,
        voter: &MemberInfo,
    ) -> bool {
        let timing = &joined.active_config.timing;
        let renewal_age = match (&joined.holder, voter.role) {
            (Some(holder), _) => holder
                .voter_leases()
                .find(|lease| lease.voter == id)
                .and_then(|lease| lease.expires_at)
                .map(|end| timing.usable_lease().saturating_sub(end.since(now.holder))),
            (None, Role::Site) => joined.registry.newest_open_session(&voter.name).map(|session| {
                timing
                    .promise
                    .saturating_sub(joined.promises.remaining_promise_time(now.voter, session))
            }),
            // Arbitrators exchange no renewals.
            (None, Role::Arbitrator) => Some(Duration::ZERO),
        };
        self.peer_hello(&voter.name).is_some()
            && renewal_age.is_some_and(|age| age <= max_renewal_age(timing))
    }
}

/// Allows for one lost renewal.
fn max_renewal_age(timing: &Timing) -> Duration {
    timing.renew_interval * 2 + timing.rtt_max
}
