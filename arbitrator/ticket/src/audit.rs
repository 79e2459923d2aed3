//! The clock audit compares this node's clock with the voters' clocks (S4).
//!
//! Leases assume that no clock's rate is wrong by more than the drift bound ρ. That cannot be
//! proven in advance, but every renewal response carries a reading of the voter's clock.
//!
//! A voter reads its clock at some point between the sending of a renewal and the receipt of the
//! response. Between two such readings, the holder's clock therefore advanced by at least `sent₁ −
//! received₀` and at most `received₁ − sent₀`. That bounds the ratio of the two rates from both
//! sides, whatever the network's delays are.
//!
//! A pause and a slow clock both let the voter get ahead. Later samples tell them apart: after a
//! pause, they prove that the ratio has fallen again. A steadily wrong rate never gives that proof.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::ids::MemberId;
use crate::rules;
use crate::time::{ClockId, HolderTime, VoterTime};
use crate::timing::Timing;

/// One pause can cause two deviations, if the voter reads its clock during the pause.
const DEVIATIONS_FOR_WRONG_RATE: u32 = 3;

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
pub(crate) struct ClockSample {
    pub(crate) sent_at: HolderTime,
    pub(crate) received_at: HolderTime,
    pub(crate) voter_time: VoterTime,
    pub(crate) clock_id: ClockId,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SampleOutcome {
    /// Set at most once for each voter and audit window, so that a wrong rate floods no log.
    pub(crate) warning: Option<ClockDeviation>,
    /// How far the voter has got ahead since its previous sample, if drift cannot explain that.
    pub(crate) suspected_pause: Option<Duration>,
}

/// The time that passed between two samples of one voter.
#[derive(Clone, Copy)]
struct Elapsed {
    voter: Duration,
    local_min: Duration,
    local_max: Duration,
}

impl Elapsed {
    fn between(earlier: &ClockSample, later: &ClockSample) -> Self {
        Self {
            voter: later.voter_time.since(earlier.voter_time),
            local_min: later.sent_at.since(earlier.received_at),
            local_max: later.received_at.since(earlier.sent_at),
        }
    }

    /// Zero within the drift bound, and positive if the voter is ahead.
    fn excess_drift_us(self, timing: &Timing) -> i64 {
        let excess = |faster, slower| {
            timing.shorten_for_drift(faster).saturating_sub(slower + timing.slack).as_micros()
                as i64
        };
        excess(self.voter, self.local_max) - excess(self.local_min, self.voter)
    }

    /// The lower bound on the voter's rate divided by the local rate.
    fn min_ratio_ppm(self, timing: &Timing) -> u128 {
        ratio_ppm(self.voter, self.local_max + timing.slack)
    }

    /// The upper bound on the voter's rate divided by the local rate.
    fn max_ratio_ppm(self, timing: &Timing) -> u128 {
        ratio_ppm(self.voter + timing.slack, self.local_min)
    }
}

fn ratio_ppm(numerator: Duration, denominator: Duration) -> u128 {
    (numerator.as_nanos() * 1_000_000).checked_div(denominator.as_nanos()).unwrap_or(u128::MAX)
}

/// Consecutive deviations of a voter that was ahead, with no proof of a lower ratio between them.
#[derive(Clone, Copy, Debug)]
struct DeviationStreak {
    started_at: HolderTime,
    count: u32,
    /// Of the newest deviation.
    min_ratio_ppm: u128,
    /// The lowest upper bound that the samples since then have given.
    max_ratio_ppm: u128,
}

#[derive(Clone, Debug)]
struct VoterClock {
    /// Kept for up to one audit window, so that a small drift stands out from the round-trip time.
    baseline: ClockSample,
    previous: ClockSample,
    streak: Option<DeviationStreak>,
    /// The voter's rate counts as too fast until this instant.
    faster_until: HolderTime,
    next_warning_at: HolderTime,
}

impl VoterClock {
    fn extend_streak(&mut self, now: HolderTime, min_ratio_ppm: u128, timing: &Timing) {
        // A long pause can disprove a rate that the short pause before it could not.
        self.streak.take_if(|streak| rules::s4_disproves_rate(streak.max_ratio_ppm, min_ratio_ppm));
        let (started_at, count) =
            self.streak.map_or((now, 1), |s| (s.started_at, s.count.saturating_add(1)));
        self.streak =
            Some(DeviationStreak { started_at, count, min_ratio_ppm, max_ratio_ppm: u128::MAX });
        // A snapshot of a virtual machine can pause it several times in quick succession.
        if count >= DEVIATIONS_FOR_WRONG_RATE && now.since(started_at) >= timing.promise / 2 {
            self.faster_until = now + audit_window(timing);
        }
    }
}

/// Returns the longest time over which the audit compares two clocks. A distrusted clock is trusted
/// again after this time without a wrong rate.
pub fn audit_window(timing: &Timing) -> Duration {
    timing.promise * 10
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ClockAudit {
    clocks: BTreeMap<MemberId, VoterClock>,
}

impl ClockAudit {
    /// Samples of one voter must arrive in the order in which their renewals were sent.
    pub(crate) fn record_sample(
        &mut self,
        voter: MemberId,
        sample: ClockSample,
        timing: &Timing,
    ) -> SampleOutcome {
        let (now, mut outcome) = (sample.received_at, SampleOutcome::default());
        if sample.voter_time == VoterTime::UNKNOWN {
            return outcome;
        }
        let clock = self.clocks.entry(voter).or_insert(VoterClock {
            baseline: sample,
            previous: sample,
            streak: None,
            faster_until: HolderTime::default(),
            next_warning_at: HolderTime::default(),
        });
        let previous = std::mem::replace(&mut clock.previous, sample);
        if !rules::s4_are_samples_comparable(previous.clock_id, sample.clock_id) {
            (clock.baseline, clock.streak) = (sample, None);
            return outcome;
        }
        // The drift that is allowed since an old baseline could hide a pause.
        let mut elapsed = Elapsed::between(&previous, &sample);
        match elapsed.excess_drift_us(timing) {
            0 => elapsed = Elapsed::between(&clock.baseline, &sample),
            // A voter with a wrong rate jumps all the time, and must not shorten the lease.
            1.. if now >= clock.faster_until => {
                outcome.suspected_pause = Some(elapsed.voter.saturating_sub(elapsed.local_max));
            }
            _ => {}
        }
        let excess_drift_us = elapsed.excess_drift_us(timing);
        let is_window_over = elapsed.local_max >= audit_window(timing);
        if excess_drift_us > 0 {
            clock.extend_streak(now, elapsed.min_ratio_ppm(timing), timing);
        } else {
            let max_ratio_ppm = elapsed.max_ratio_ppm(timing);
            clock.streak.take_if(|streak| {
                streak.max_ratio_ppm = streak.max_ratio_ppm.min(max_ratio_ppm);
                is_window_over || rules::s4_disproves_rate(max_ratio_ppm, streak.min_ratio_ppm)
            });
        }
        if excess_drift_us != 0 || is_window_over {
            clock.baseline = sample;
        }
        if excess_drift_us != 0 && now >= clock.next_warning_at {
            clock.next_warning_at = now + audit_window(timing);
            outcome.warning =
                Some(ClockDeviation { voter, excess_drift_us, sample_interval: elapsed.local_max });
        }
        outcome
    }

    /// Returns the voters whose rate was too fast, relative to this node's, within the last audit
    /// window. Slower voters are harmless, because their promises only last longer.
    pub(crate) fn faster_voters(&self, now: HolderTime) -> impl Iterator<Item = &MemberId> {
        let clocks = self.clocks.iter();
        clocks.filter(move |(_, clock)| now < clock.faster_until).map(|(voter, _)| voter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timing::Profile;

    /// Samples one voter for three audit windows, with round trips that vary up to `rtt_max`.
    /// `voter_clock` maps local time to the voter's. Returns the number of warnings, and whether
    /// the voter ever counted as faster.
    fn run_audit(timing: &Timing, voter_clock: impl Fn(Duration) -> Duration) -> (usize, bool) {
        let mut audit = ClockAudit::default();
        let (mut warning_count, mut was_faster) = (0, false);
        for n in (1..).take_while(|n| timing.renew_interval * *n < audit_window(timing) * 3) {
            let (sent, rtt) = (timing.renew_interval * n, timing.rtt_max * (n * 7 % 11) / 10);
            let sample = ClockSample {
                sent_at: HolderTime::default() + sent,
                received_at: HolderTime::default() + sent + rtt,
                voter_time: VoterTime::default() + voter_clock(sent + rtt * (n % 3) / 2),
                clock_id: ClockId::default(),
            };
            let outcome = audit.record_sample(MemberId(1), sample, timing);
            assert!(!was_faster || outcome.suspected_pause.is_none(), "a rate counts as a pause");
            warning_count += usize::from(outcome.warning.is_some());
            was_faster |= audit.faster_voters(sample.received_at).next().is_some();
        }
        (warning_count, was_faster)
    }

    #[test]
    fn drift_within_bound_reports_no_deviation() {
        for profile in Profile::ALL {
            assert_eq!(run_audit(&profile.timing(), |t| t * 101 / 99), (0, false), "{profile}");
            assert_eq!(run_audit(&profile.timing(), |t| t * 99 / 101), (0, false), "{profile}");
        }
    }

    #[test]
    fn wrong_rate_is_found_despite_jitter_and_warns_once_per_window() {
        for profile in Profile::ALL {
            for percent in [50, 90, 104, 110, 120, 135, 150, 200, 1_000] {
                let (warnings, was_faster) = run_audit(&profile.timing(), |t| t * percent / 100);
                assert!((1..=3).contains(&warnings), "{profile}, {percent} %: {warnings}");
                assert_eq!(was_faster, percent > 100, "{profile}, {percent} %");
            }
        }
    }

    #[test]
    fn pause_in_every_lease_is_no_wrong_rate() {
        for profile in Profile::ALL {
            let timing = profile.timing();
            let pause_count = |t: Duration| (t.as_nanos() / timing.promise.as_nanos()) as u32;
            let (warnings, was_faster) =
                run_audit(&timing, |t| t + timing.promise / 4 * pause_count(t));
            assert!(warnings > 0 && !was_faster, "{profile}: {warnings} warnings");
        }
    }
}
