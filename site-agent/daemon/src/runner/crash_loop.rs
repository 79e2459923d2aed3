//! Detects cluster resources that fail again after every restart.
//!
//! Without a `migration-threshold`, a cluster restarts a failed resource on its node for ever. This
//! module applies the restart limit of a single-machine site (`DEFAULT_MAX_RESTARTS`) to the
//! cluster's fail counts, so that the ticket can move to another site.

use std::collections::BTreeMap;

use tierce_enforcement::limits::FAILURE_EXPIRY;
use tierce_ticket::time::HolderTime;

use super::limits::DEFAULT_MAX_RESTARTS;

/// The recent failures of one ticket's resources, since the ticket has started.
#[derive(Debug, Default)]
pub(super) struct CrashLoopDetector(BTreeMap<String, FailureCounts>);

#[derive(Debug)]
struct FailureCounts {
    /// The last fail count in the CIB.
    total: u32,
    recent: u32,
    last_failure_at: HolderTime,
}

impl CrashLoopDetector {
    /// Takes the fail counts by resource, and returns a resource that has used up its restarts.
    pub(super) fn observe<'a>(
        &mut self,
        now: HolderTime,
        fail_counts: &'a BTreeMap<String, u32>,
    ) -> Option<&'a str> {
        for (resource, &total) in fail_counts {
            let initial = FailureCounts { total, recent: 0, last_failure_at: now };
            let failures = self.0.entry(resource.clone()).or_insert(initial);
            // Start counting again after a quiet period, or if a cleanup or a `failure-timeout` has
            // lowered the CIB's count.
            if total < failures.total || now.since(failures.last_failure_at) >= FAILURE_EXPIRY {
                failures.recent = 0;
            }
            if total > std::mem::replace(&mut failures.total, total) {
                (failures.recent, failures.last_failure_at) = (failures.recent + 1, now);
            }
            if failures.recent > DEFAULT_MAX_RESTARTS {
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
                detector.observe(now, &[("web".to_owned(), *count)].into()).is_some()
            });
            assert_eq!(found, expected, "{counts:?}");
        }
    }
}
