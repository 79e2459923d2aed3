//! Detects cluster resources that fail again after every restart.
//!
//! Without a `migration-threshold`, a cluster restarts a failed resource on its node for ever. This
//! module applies the restart limit of a single-machine site (`DEFAULT_MAX_RESTARTS`) to the
//! cluster's fail counts, so that the resource can move to another node, and then to another site.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_enforcement::limits::RESTART_COUNT_EXPIRY;
use tierce_ticket::time::HolderTime;

use super::limits::DEFAULT_MAX_RESTARTS;

/// A fault that follows a resource over this many nodes is probably the site's.
const MAX_NODES_TRIED: usize = 3;
/// After a crash loop, a retry counts as a recovery once it has had no failure for this long.
const RECOVERY_PERIOD: Duration = Duration::from_secs(30);
/// A larger rise of a fail count is a ban, which sets a node's count to 1,000,000.
const MAX_CRASHES_PER_POLL: u32 = 500_000;

/// The recent failures of one ticket's resources, since the ticket has started.
#[derive(Debug, Default)]
pub(super) struct CrashLoopDetector {
    counts: BTreeMap<String, FailureCounts>,
    /// The resource whose crash loop has failed the ticket, and when it was last known to be down.
    unrecovered: Option<(String, HolderTime)>,
}

#[derive(Debug)]
struct FailureCounts {
    /// The resource's fail count at the last poll. An increase counts as one new failure.
    cib_fail_count: u32,
    recent_failures: u32,
    recent_loops: usize,
    last_failure_at: HolderTime,
}

impl CrashLoopDetector {
    /// Takes the CIB's fail counts by resource, and returns a resource that has failed again after
    /// `DEFAULT_MAX_RESTARTS` recent restarts.
    pub(super) fn record_fail_counts<'a>(
        &mut self,
        now: HolderTime,
        fail_counts: &'a BTreeMap<String, u32>,
    ) -> Option<&'a str> {
        for (resource, &total) in fail_counts {
            let initial = FailureCounts {
                cib_fail_count: total,
                recent_failures: 0,
                recent_loops: 0,
                last_failure_at: now,
            };
            let failures = self.counts.entry(resource.clone()).or_insert(initial);
            if now.since(failures.last_failure_at) >= RESTART_COUNT_EXPIRY {
                (failures.recent_failures, failures.recent_loops) = (0, 0);
            }
            let previous = std::mem::replace(&mut failures.cib_fail_count, total);
            if total < previous {
                // A cleanup or a `failure-timeout` has lowered the count.
                failures.recent_failures = 0;
            } else if (1..MAX_CRASHES_PER_POLL).contains(&(total - previous)) {
                failures.recent_failures += 1;
                failures.last_failure_at = now;
                if let Some((name, down_at)) = &mut self.unrecovered
                    && name.as_str() == resource.as_str()
                {
                    *down_at = now;
                }
            }
            if failures.recent_failures > DEFAULT_MAX_RESTARTS {
                failures.recent_failures = 0;
                failures.recent_loops += 1;
                return Some(resource);
            }
        }
        self.unrecovered.take_if(|(_, down_at)| now.since(*down_at) >= RECOVERY_PERIOD);
        None
    }

    /// Counts crash loops instead of bans, because a ban can fail or expire.
    pub(super) fn has_untried_node(&self, resource: &str, node_count: usize) -> bool {
        self.counts.get(resource).is_some_and(|c| c.recent_loops < node_count.min(MAX_NODES_TRIED))
    }

    /// Called while the ticket has failed or starts again. The retry gets fresh counts.
    pub(super) fn record_outage(&mut self, now: HolderTime) {
        let looping =
            std::mem::take(&mut self.counts).into_iter().find(|(_, c)| c.recent_loops > 0);
        let earlier = self.unrecovered.take().map(|(name, _)| (name, now));
        self.unrecovered = looping.map(|(name, _)| (name, now)).or(earlier);
    }

    /// Such a resource looks started between two monitors, even if it crashes at once.
    pub(super) fn unrecovered_reason(&self) -> Option<String> {
        let (name, _) = self.unrecovered.as_ref()?;
        Some(format!("{name} kept crashing, and has yet to last {} s", RECOVERY_PERIOD.as_secs()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_four_recent_failures_in_a_row_are_a_crash_loop() {
        for (counts, minutes_apart, expected) in [
            (&[0, 1, 2, 2, 3, 4][..], 1, Some(5)),
            (&[50, 51, 52, 53], 1, None),
            (&[0, 1, 2, 3, 0, 1, 2], 1, None),
            (&[0, 1, 2, 3, 4, 5], 10, None),
            (&[0, 1_000_000], 1, None),
        ] {
            let (mut detector, mut now) = (CrashLoopDetector::default(), HolderTime::default());
            let found = counts.iter().position(|count| {
                now = now + Duration::from_mins(minutes_apart);
                detector.record_fail_counts(now, &[("web".to_owned(), *count)].into()).is_some()
            });
            assert_eq!(found, expected, "{counts:?}");
        }
    }

    #[test]
    fn crash_loop_tries_each_node_and_is_reported_until_a_retry_lasts() {
        let (mut detector, start) = (CrashLoopDetector::default(), HolderTime::default());
        let mut loops = Vec::new();
        for count in (0..5).chain(1_000_000..1_000_005) {
            if detector.record_fail_counts(start, &[("web".to_owned(), count)].into()).is_some() {
                loops.push((count, detector.has_untried_node("web", 2)));
            }
        }
        assert_eq!(loops, [(4, true), (1_000_004, false)]);
        detector.record_outage(start);
        for (seconds, count, expected) in
            [(1, 0, true), (20, 1, true), (40, 1, true), (50, 1, false)]
        {
            let now = start + Duration::from_secs(seconds);
            detector.record_fail_counts(now, &[("web".to_owned(), count)].into());
            assert_eq!(detector.unrecovered_reason().is_some(), expected, "{seconds}");
        }
    }
}
