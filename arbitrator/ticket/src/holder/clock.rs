//! The holder's reaction to a pause of its machine, and to a wrong rate of its clock (S4).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Holder;
use crate::audit::ClockSample;
use crate::ids::MemberId;
use crate::message::{RenewResponse, RenewVerdict};
use crate::time::HolderTime;
use crate::{quorum, rules};

/// The local clock may have stood still, so the lease may be shorter than it seems.
#[derive(Clone, Debug)]
pub(super) struct SuspectedPause {
    detected_at: HolderTime,
    /// The sum of each voter's jumps. All voters see the same pauses, so the largest sum counts.
    duration_by_voter: BTreeMap<MemberId, Duration>,
    /// The voters that have granted a renewal that was sent after `detected_at`.
    granted_by: BTreeSet<MemberId>,
}

impl Holder {
    /// Returns true while the local clock is too slow. The holder then stops and releases its
    /// tickets. It still renews its session, because only the responses can show a recovery.
    pub fn distrusts_clock(&self) -> bool {
        self.distrusts_clock
    }

    pub(super) fn audit_response(
        &mut self,
        now: HolderTime,
        voter: MemberId,
        sent_at: HolderTime,
        response: &RenewResponse,
    ) {
        if let Some(pause) = &mut self.suspected_pause
            && sent_at >= pause.detected_at
            && matches!(response.verdict, RenewVerdict::Promised { .. })
        {
            pause.granted_by.insert(voter);
        }
        self.suspected_pause
            .take_if(|pause| rules::s4_has_lease_outlived_pause(&self.voters, &pause.granted_by));
        let RenewResponse { voter_time, clock_id, .. } = *response;
        let sample = ClockSample { sent_at, received_at: now, voter_time, clock_id };
        let outcome = self.clock_audit.record_sample(voter, sample, &self.timing);
        self.clock_deviations.extend(outcome.warning);
        if let Some(duration) = outcome.suspected_pause {
            let pause = self.suspected_pause.get_or_insert(SuspectedPause {
                detected_at: now,
                duration_by_voter: BTreeMap::new(),
                granted_by: BTreeSet::new(),
            });
            let total = pause.duration_by_voter.entry(voter).or_default();
            *total = total.saturating_add(duration);
            // The pause counts against the blip budget until the next renewal is granted.
            self.next_renewal_at = self.next_renewal_at.min(self.earliest_retry_at);
        }
    }

    /// Brings a stop forward by the length of a suspected pause. The lease deadline stays, so the
    /// services keep their stop budget.
    pub(super) fn advance_stop_for_pause(&self, stop_at: HolderTime) -> HolderTime {
        let Some(pause) = &self.suspected_pause else { return stop_at };
        let leases = self.leases_by_voter.iter();
        let refusing = leases.filter(|(_, lease)| lease.last_refusal.is_some()).map(|(id, _)| id);
        // One voter's clock must not stop the services, so the next renewal gets its chance.
        let grace_period = if quorum::has_majority(&self.voters, refusing) {
            Duration::ZERO
        } else {
            self.timing.renew_interval + self.timing.retry_interval() + self.timing.rtt_max * 2
        };
        let duration = pause.duration_by_voter.values().copied().max().unwrap_or_default();
        let early_stop_at = rules::s4_stop_time_after_pause(stop_at, duration);
        early_stop_at.max(pause.detected_at + grace_period).min(stop_at)
    }

    pub(super) fn update_clock_trust(&mut self, now: HolderTime) {
        let faster = self.clock_audit.faster_voters(now);
        let distrusts_clock = rules::s4_distrusts_clock(&self.voters, faster, self.distrusts_clock);
        if distrusts_clock != self.distrusts_clock {
            self.distrusts_clock = distrusts_clock;
            self.wake_all_tickets();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Incarnation, RenewalSeq, SessionId};
    use crate::message::RenewRefusal;
    use crate::time::{ClockId, VoterTime};
    use crate::timing::Profile;

    #[test]
    fn successive_pauses_add_up_but_their_witnesses_do_not() {
        let at = |secs| HolderTime::default() + Duration::from_secs(secs);
        let timing = Profile::Cautious.timing();
        let mut holder = Holder::new("paris".parse().unwrap(), Incarnation::default(), timing);
        holder.voters = (1..=3).map(MemberId).collect();
        // The pauses last 2 s and 3 s.
        for (local_secs, voter_secs) in [(1, 1), (2, 4), (3, 8)] {
            let response = RenewResponse {
                session: SessionId(1),
                seq: RenewalSeq(1),
                voter_time: VoterTime::default() + Duration::from_secs(voter_secs),
                clock_id: ClockId::default(),
                verdict: RenewVerdict::Refused(RenewRefusal::UnknownSession),
            };
            for voter in [MemberId(2), MemberId(3)] {
                holder.audit_response(at(local_secs), voter, at(local_secs), &response);
            }
        }
        assert_eq!(holder.advance_stop_for_pause(at(30)), at(25));
    }
}
