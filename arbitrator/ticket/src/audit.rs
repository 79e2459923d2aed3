//! The clock audit: checks that this node's clock runs at the same rate as the voters' clocks.
//!
//! Leases assume that no clock's rate is wrong by more than the drift bound ρ. That cannot be
//! proven in advance, but every renewal response carries a reading of the voter's clock. From these
//! a node detects afterwards that its own clock drifts, or that it was paused from outside while
//! its clocks stood still. It then stops its services and raises an alarm.
//!
//! A voter reads its clock at some point between the sending of a renewal and the receipt of the
//! response. Between two such readings, the holder's clock therefore advanced by at least `sent₁ −
//! received₀` and at most `received₁ − sent₀`. The audit compares the advance of the voter's clock
//! with this range.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::ids::MemberId;
use crate::rules;

use crate::time::{HolderTime, VoterTime};
use crate::timing::{Timing, format_exact_duration};

/// A voter's clock ran faster or slower, relative to the holder's, than the drift bound ρ allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClockDeviation {
    pub voter: MemberId,
    /// Distance beyond the drift bound: positive if the voter's clock is ahead, negative if behind.
    pub excess_drift_us: i64,
    /// The time between the two compared samples, on the holder's clock.
    pub sample_interval: Duration,
}

#[derive(Clone, Copy, Debug)]
struct ClockSample {
    sent_at: HolderTime,
    received_at: HolderTime,
    voter_time: VoterTime,
}

#[derive(Clone, Debug)]
pub struct ClockAudit {
    timing: Timing,
    baseline_samples: BTreeMap<MemberId, ClockSample>,
    voters_ahead_by: BTreeMap<MemberId, Duration>,
}

impl ClockAudit {
    pub fn new(timing: Timing) -> Self {
        Self { timing, baseline_samples: BTreeMap::new(), voters_ahead_by: BTreeMap::new() }
    }

    pub fn set_timing(&mut self, timing: Timing) {
        self.timing = timing;
    }

    /// Each voter's new clock samples are compared with one older sample, the baseline. It must be
    /// kept long enough for excessive drift to stand out from variation in the round-trip time.
    fn baseline_lifetime(&self) -> Duration {
        self.timing.promise * 10
    }

    /// Compares the clock reading in a renewal response with the voter's baseline sample. Returns
    /// the deviation if it exceeds the drift bound.
    pub fn record_sample(
        &mut self,
        voter: MemberId,
        sent: HolderTime,
        received: HolderTime,
        clock: VoterTime,
    ) -> Option<ClockDeviation> {
        if clock == VoterTime::UNKNOWN {
            return None; // The response has no clock reading to compare.
        }
        let sample = ClockSample { sent_at: sent, received_at: received, voter_time: clock };
        let Some(baseline) = self.baseline_samples.get(&voter).copied() else {
            self.baseline_samples.insert(voter, sample);
            return None;
        };
        if clock < baseline.voter_time {
            // The voter's machine has rebooted, so its clock started again.
            self.baseline_samples.insert(voter, sample);
            return None;
        }
        let voter_elapsed = clock.since(baseline.voter_time);
        let min_elapsed = sent.since(baseline.received_at);
        let max_elapsed = received.since(baseline.sent_at);
        if max_elapsed >= self.baseline_lifetime() {
            self.baseline_samples.insert(voter, sample);
        }
        let slack = self.timing.slack;
        // The range by which a correct voter's clock can have advanced.
        let limit_fast = self.add_max_drift(max_elapsed) + slack;
        let limit_slow = self.timing.shorten_for_drift(min_elapsed).saturating_sub(slack);
        let excess = if voter_elapsed > limit_fast {
            self.voters_ahead_by.insert(voter, voter_elapsed.saturating_sub(max_elapsed));
            voter_elapsed.saturating_sub(limit_fast).as_micros() as i64
        } else if voter_elapsed < limit_slow {
            -(limit_slow.saturating_sub(voter_elapsed).as_micros() as i64)
        } else {
            return None;
        };
        self.baseline_samples.insert(voter, sample);
        Some(ClockDeviation { voter, excess_drift_us: excess, sample_interval: max_elapsed })
    }

    fn add_max_drift(&self, duration: Duration) -> Duration {
        let rho = u128::from(self.timing.rho_ppm);
        let us = duration.as_micros() * (1_000_000 + rho) / (1_000_000 - rho).max(1);
        Duration::from_micros(us as u64)
    }

    /// Returns a reason to distrust this node's clock if the clocks of a majority of voters have
    /// run ahead of it beyond the drift bound. If only a minority is ahead, those voters are
    /// presumed at fault. Slow voter clocks are harmless, because they only make promises last
    /// longer.
    pub fn distrust_reason(&self, voters: &BTreeSet<MemberId>) -> Option<String> {
        if !rules::clock_audit_distrusts_local_clock(voters, self.voters_ahead_by.keys()) {
            return None;
        }
        let min_lead = self.voters_ahead_by.values().min().copied().unwrap_or_default();
        Some(format!(
            "this node's clock is not to be trusted: the clocks of {} voters went ahead of it by \
             {} or more; the node was paused, or its clock drifts by more than rho",
            self.voters_ahead_by.len(),
            format_exact_duration(Duration::from_millis(min_lead.as_millis() as u64))
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timing::Profile;

    fn holder_time(ms: u64) -> HolderTime {
        HolderTime::from_nanos(ms * 1_000_000)
    }
    fn voter_time(ms: u64) -> VoterTime {
        VoterTime::from_nanos(ms * 1_000_000)
    }
    fn voters() -> BTreeSet<MemberId> {
        [1, 2, 3].map(MemberId).into()
    }

    #[test]
    fn drift_within_bound_reports_no_deviation() {
        let mut audit = ClockAudit::new(Profile::MetroFast.timing());
        for i in 0..1000u64 {
            // The voter's clock runs 1 % fast, and the round-trip time varies from 1 to 40 ms.
            let (sent, rtt) = (i * 130, 1 + i * 7 % 40);
            let deviation = audit.record_sample(
                MemberId(1),
                holder_time(sent),
                holder_time(sent + rtt),
                voter_time(1 + (sent + rtt / 2) * 101 / 100),
            );
            assert_eq!(deviation, None, "at {i}");
        }
    }

    #[test]
    fn local_clock_is_distrusted_only_if_majority_is_ahead() {
        let mut audit = ClockAudit::new(Profile::MetroFast.timing());
        for v in 1..=2 {
            assert_eq!(
                audit.record_sample(MemberId(v), holder_time(0), holder_time(2), voter_time(1)),
                None
            );
        }
        let deviation = audit.record_sample(
            MemberId(1),
            holder_time(130),
            holder_time(132),
            voter_time(1 + 130 + 700),
        );
        assert!(deviation.is_some_and(|deviation| deviation.excess_drift_us > 600_000));
        assert_eq!(audit.distrust_reason(&voters()), None);
        audit.record_sample(
            MemberId(2),
            holder_time(130),
            holder_time(132),
            voter_time(1 + 130 + 700),
        );
        assert!(audit.distrust_reason(&voters()).is_some_and(|w| w.contains("paused")));
    }

    #[test]
    fn slow_voters_are_reported_without_distrusting_local_clock() {
        let mut audit = ClockAudit::new(Profile::MetroFast.timing());
        for v in 1..=3 {
            audit.record_sample(MemberId(v), holder_time(0), holder_time(2), voter_time(1));
            let deviation = audit.record_sample(
                MemberId(v),
                holder_time(5000),
                holder_time(5002),
                voter_time(4001),
            );
            assert!(deviation.is_some_and(|deviation| deviation.excess_drift_us < 0));
        }
        assert_eq!(audit.distrust_reason(&voters()), None);
    }
}
