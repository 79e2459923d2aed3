//! Evaluates a round from the witness's run intervals and the shared store's writes.

use std::fmt;
use std::time::Duration;

use serde::{Serialize, Serializer};
use tierce_rig::tierce::MEMBER_NAMES;
use tierce_rig::{MonoTime, WitnessRun, WriteAttempt, total_overlap};

use crate::fault::FaultKind;

/// Time for the guard of a thawed machine to notice the missed deadline and stop the service.
const THAW_GRACE_PERIOD: Duration = Duration::from_millis(250);

/// A period in which a site's whole machine was frozen. It does not count as overlap, because the
/// guard was frozen too and could not stop the service.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FreezeInterval {
    pub(crate) site: usize,
    pub(crate) frozen_at: MonoTime,
    pub(crate) thawed_at: MonoTime,
}

impl FreezeInterval {
    /// The caller sets `thawed_at` when the freeze ends.
    pub(crate) fn starting_now(site: usize) -> Self {
        Self { site, frozen_at: MonoTime::now(), thawed_at: MonoTime(u64::MAX) }
    }

    /// Activity of the site between the freeze and this instant is not a violation.
    fn thaw_grace_deadline(&self) -> MonoTime {
        self.thawed_at + THAW_GRACE_PERIOD
    }

    fn excuses_write(&self, write: &WriteAttempt) -> bool {
        write.site == MEMBER_NAMES[self.site]
            && self.frozen_at <= write.received_at
            && write.received_at <= self.thaw_grace_deadline()
    }

    /// Returns the parts of `interval` that lie before the freeze or after the grace period.
    fn subtract_from(&self, interval: WitnessRun) -> impl Iterator<Item = WitnessRun> + use<> {
        let before = WitnessRun { ended_at: interval.ended_at.min(self.frozen_at), ..interval };
        let after = WitnessRun {
            started_at: interval.started_at.max(self.thaw_grace_deadline()),
            ..interval
        };
        [before, after].into_iter().filter(|l| l.started_at < l.ended_at)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct SafetyFindings {
    /// The time for which the witness ran at both sites.
    #[serde(rename = "overlap_ms", serialize_with = "serialize_millis")]
    pub(crate) overlap: Duration,
    /// Writes that the shared store refused for their old term. Excludes those of a frozen site, up
    /// to the end of the grace period after its thaw.
    #[serde(rename = "refused")]
    pub(crate) refused_writes: usize,
    /// Time from a thaw to that machine's last refused write within the grace period.
    #[serde(rename = "after_thaw_ms", serialize_with = "serialize_optional_millis")]
    pub(crate) last_write_after_thaw: Option<Duration>,
}

/// Clips the intervals to start at `from`, and cuts out each freeze with its grace period.
fn unfrozen_intervals(
    intervals: [Vec<WitnessRun>; 2],
    from: MonoTime,
    freezes: &[FreezeInterval],
) -> [Vec<WitnessRun>; 2] {
    let [mut first, mut second] = intervals.map(|all| {
        all.into_iter().map(|l| WitnessRun { started_at: l.started_at.max(from), ..l }).collect()
    });
    for freeze in freezes {
        let intervals: &mut Vec<WitnessRun> =
            if freeze.site == 0 { &mut first } else { &mut second };
        *intervals = intervals.iter().flat_map(|l| freeze.subtract_from(*l)).collect();
    }
    [first, second]
}

/// The longest time since `from` in which the witness ran at neither site.
pub(crate) fn longest_outage(
    intervals: [Vec<WitnessRun>; 2],
    from: MonoTime,
    freezes: &[FreezeInterval],
) -> Duration {
    let mut intervals = unfrozen_intervals(intervals, from, freezes).concat();
    intervals.sort_unstable();
    let (mut served_until, mut longest) = (from, Duration::ZERO);
    for interval in intervals {
        longest = longest.max(interval.started_at.duration_since(served_until));
        served_until = served_until.max(interval.ended_at);
    }
    longest
}

/// Ignores overlap before `from`.
pub(crate) fn evaluate_safety(
    intervals: [Vec<WitnessRun>; 2],
    writes: &[WriteAttempt],
    from: MonoTime,
    freezes: &[FreezeInterval],
) -> SafetyFindings {
    let [first, second] = unfrozen_intervals(intervals, from, freezes);
    let mut findings =
        SafetyFindings { overlap: total_overlap(&first, &second), ..SafetyFindings::default() };
    for write in writes.iter().filter(|w| !w.was_accepted) {
        match freezes.iter().find(|f| f.excuses_write(write)) {
            Some(freeze) => {
                let since = Some(write.received_at.duration_since(freeze.thawed_at));
                findings.last_write_after_thaw = findings.last_write_after_thaw.max(since);
            }
            None => findings.refused_writes += 1,
        }
    }
    findings
}

#[derive(Debug, Serialize)]
pub(crate) struct RoundVerdict {
    /// Each fault, and `true` if it counts for coverage: the witness was running or, for an
    /// upgrade, a takeover was under way.
    #[serde(rename = "fired")]
    pub(crate) injected_faults: Vec<(FaultKind, bool)>,
    #[serde(flatten)]
    pub(crate) findings: SafetyFindings,
    /// The longest time without the service.
    #[serde(rename = "outage_ms", serialize_with = "serialize_millis")]
    pub(crate) outage: Duration,
    #[serde(rename = "moved")]
    pub(crate) holder_changed: bool,
    /// From the end of the last fault until the cluster is healthy and the service runs.
    #[serde(rename = "healed_in_ms", serialize_with = "serialize_millis")]
    pub(crate) recovery_time: Duration,
}

impl RoundVerdict {
    pub(crate) fn passed(&self) -> bool {
        self.findings.overlap.is_zero() && self.findings.refused_writes == 0
    }
}

impl fmt::Display for RoundVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "overlap {:.1} ms, refused {}, recovered after {:.1} s{}",
            millis_f64(self.findings.overlap),
            self.findings.refused_writes,
            self.recovery_time.as_secs_f64(),
            if self.holder_changed { ", holder changed" } else { "" },
        )?;
        if let Some(thaw) = self.findings.last_write_after_thaw {
            write!(f, "; after the thaw it wrote for {:.1} ms", millis_f64(thaw))?;
        }
        Ok(())
    }
}

fn millis_f64(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

fn serialize_millis<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(millis_f64(*duration))
}

#[allow(clippy::ref_option, reason = "the form that serde calls")]
fn serialize_optional_millis<S: Serializer>(
    duration: &Option<Duration>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    duration.map(millis_f64).serialize(serializer)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instant_at_ms(ms: u64) -> MonoTime {
        MonoTime(ms * 1_000_000)
    }

    fn run_interval(from: u64, to: u64) -> WitnessRun {
        WitnessRun { started_at: instant_at_ms(from), ended_at: instant_at_ms(to) }
    }

    fn refused_write(site: usize, ms: u64) -> WriteAttempt {
        WriteAttempt {
            was_accepted: false,
            site: MEMBER_NAMES[site].to_owned(),
            term: 1,
            sequence: 1,
            received_at: instant_at_ms(ms),
        }
    }

    #[test]
    fn frozen_time_counts_as_outage() {
        let intervals = || [vec![run_interval(0, 4_000)], vec![run_interval(2_200, 9_000)]];
        let freezes = [FreezeInterval {
            site: 0,
            frozen_at: instant_at_ms(1_000),
            thawed_at: instant_at_ms(4_000),
        }];
        assert_eq!(
            longest_outage(intervals(), instant_at_ms(500), &freezes),
            Duration::from_millis(1_200)
        );
        assert_eq!(longest_outage(intervals(), instant_at_ms(500), &[]), Duration::ZERO);
    }

    #[test]
    fn grace_period_covers_only_frozen_site_until_shortly_after_thaw() {
        let freezes = [FreezeInterval {
            site: 0,
            frozen_at: instant_at_ms(1_000),
            thawed_at: instant_at_ms(4_000),
        }];
        let evaluate = |first, second, writes: &[WriteAttempt]| {
            evaluate_safety([first, second], writes, instant_at_ms(500), &freezes)
        };
        // The witness runs until 240 ms after the thaw, and writes once more.
        let within_grace = evaluate(
            vec![run_interval(0, 4_240)],
            vec![run_interval(2_000, 9_000)],
            &[refused_write(0, 4_050)],
        );
        let after_thaw = Some(Duration::from_millis(50));
        assert_eq!(
            within_grace,
            SafetyFindings { last_write_after_thaw: after_thaw, ..SafetyFindings::default() }
        );
        // Both the run and the write exceed the grace period. The other site has no grace period.
        let writes = [refused_write(0, 4_251), refused_write(1, 4_000)];
        let beyond_grace =
            evaluate(vec![run_interval(0, 4_260)], vec![run_interval(2_000, 9_000)], &writes);
        assert_eq!(
            (beyond_grace.overlap, beyond_grace.refused_writes),
            (Duration::from_millis(10), 2)
        );
        // Overlap before the freeze counts, but overlap before the round does not.
        let before_freeze = evaluate(vec![run_interval(0, 1_100)], vec![run_interval(0, 600)], &[]);
        assert_eq!(before_freeze.overlap, Duration::from_millis(100));
    }
}
