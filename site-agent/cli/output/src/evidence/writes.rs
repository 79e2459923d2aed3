//! Measures the RPO by finding the acknowledged writes that a store has lost.
//!
//! Each write has a number of its own. After each phase, the numbers that the client saw
//! acknowledged are compared with those that the store has.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::clock::{MonotonicTime, to_fractional_ms};

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct WriteStats {
    /// The number of writes that were acknowledged during this phase.
    pub acknowledged: u64,
    /// Acknowledged writes first found missing after this phase. `None` if the store could not be
    /// read.
    pub lost: Option<u64>,
    /// The time from the first lost write to the last.
    #[serde(rename = "lost_ms")]
    pub loss_window_ms: f64,
    /// The tolerated number of lost writes, fixed before the phase starts.
    #[serde(rename = "allowed")]
    pub max_lost: u64,
}

impl WriteStats {
    /// Returns why the writes fail the phase, if they do: too many were lost, or nothing could be
    /// verified because the store was unreadable or no write was acknowledged.
    pub fn failure_reason(&self) -> Option<String> {
        match self.lost {
            None => Some("the writes could not be read back".to_owned()),
            Some(lost) if lost > self.max_lost => {
                Some(format!("{lost} acknowledged writes lost, {} allowed", self.max_lost))
            }
            Some(_) if self.acknowledged == 0 => Some("no write was acknowledged".to_owned()),
            Some(_) => None,
        }
    }

    pub fn format_loss(&self) -> String {
        match (self.lost, self.max_lost) {
            (None, _) => "unknown".to_owned(),
            (Some(lost), 0) => lost.to_string(),
            (Some(lost), max_lost) => format!("{lost} (max {max_lost})"),
        }
    }
}

/// Remembers what earlier phases have counted, so that each write counts once.
#[derive(Clone, Debug, Default)]
pub struct LostWriteTracker {
    acknowledged_so_far: usize,
    known_lost: BTreeSet<u64>,
}

impl LostWriteTracker {
    /// Computes the statistics of the phase that has just ended. `acknowledged` lists all
    /// acknowledged writes of the run, oldest first. The caller must collect that list before it
    /// reads `stored`, or the newest writes would look lost.
    pub fn count_phase_writes(
        &mut self,
        acknowledged: &[(u64, MonotonicTime)],
        stored: Option<&BTreeSet<u64>>,
        max_lost: u64,
    ) -> WriteStats {
        let before = std::mem::replace(&mut self.acknowledged_so_far, acknowledged.len());
        let is_missing = |n: &u64| stored.is_some_and(|stored| !stored.contains(n));
        let lost = acknowledged.iter().filter(|(n, _)| is_missing(n) && self.known_lost.insert(*n));
        let lost: Vec<MonotonicTime> = lost.map(|(_, at)| *at).collect();
        WriteStats {
            acknowledged: acknowledged.len().saturating_sub(before) as u64,
            lost: stored.map(|_| lost.len() as u64),
            loss_window_ms: lost
                .first()
                .zip(lost.last())
                .map_or(0.0, |(a, b)| to_fractional_ms(b.duration_since(*a))),
            max_lost,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_write_counts_once_and_unverifiable_phase_fails() {
        let written: Vec<_> = (1..=6).map(|n| (n, MonotonicTime(n * 1_000_000))).collect();
        let mut audit = LostWriteTracker::default();
        // Write 9 is stored but was never acknowledged, so the tracker must ignore it.
        let first = audit.count_phase_writes(&written[..4], Some(&[1, 2, 9].into()), 2);
        assert_eq!(
            first,
            WriteStats { acknowledged: 4, lost: Some(2), loss_window_ms: 1.0, max_lost: 2 }
        );
        assert_eq!(first.failure_reason(), None);
        assert!(
            audit
                .count_phase_writes(&written[..5], None, 2)
                .failure_reason()
                .unwrap()
                .contains("read back")
        );
        let third = audit.count_phase_writes(&written, Some(&[2, 5, 6].into()), 0);
        assert_eq!(third.failure_reason().unwrap(), "1 acknowledged writes lost, 0 allowed");
        let idle = audit.count_phase_writes(&written, Some(&[2, 5, 6].into()), 0);
        assert_eq!(idle.failure_reason().unwrap(), "no write was acknowledged");
    }
}
