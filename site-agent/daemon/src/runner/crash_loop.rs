//! Detects cluster resources that fail again after every restart.
//!
//! Without a `migration-threshold`, a cluster restarts a failed resource on its node for ever. This
//! module applies the restart limit of a single-machine site (`DEFAULT_MAX_RESTARTS`) to the
//! cluster's fail counts, so that the ticket can move to another site.

use std::collections::BTreeMap;

use tierce_enforcement::limits::RESTART_COUNT_EXPIRY;
use tierce_ticket::time::HolderTime;

use super::limits::DEFAULT_MAX_RESTARTS;

/// The recent failures of one ticket's resources, since the ticket has started.
#[derive(Debug, Default)]
pub(super) struct CrashLoopDetector(BTreeMap<String, FailureCounts>);

#[derive(Debug)]
struct FailureCounts {
    /// The resource's fail count at the last poll. Any increase counts as one new failure.
    cib_fail_count: u32,
    recent_failures: u32,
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
            let initial =
                FailureCounts { cib_fail_count: total, recent_failures: 0, last_failure_at: now };
            let failures = self.0.entry(resource.clone()).or_insert(initial);
            // Start counting again after a quiet period, or if a cleanup or a `failure-timeout` has
            // lowered the CIB's count.
            if total < failures.cib_fail_count
                || now.since(failures.last_failure_at) >= RESTART_COUNT_EXPIRY
            {
                failures.recent_failures = 0;
            }
            if total > std::mem::replace(&mut failures.cib_fail_count, total) {
                (failures.recent_failures, failures.last_failure_at) =
                    (failures.recent_failures + 1, now);
            }
            if failures.recent_failures > DEFAULT_MAX_RESTARTS {
                return Some(resource);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
}
