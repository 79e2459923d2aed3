//! Finds lost and split-brain writes in the clients' records, without trusting Tierce's own state.

use std::collections::{BTreeMap, BTreeSet};

use tierce_rig::MonoTime;

use super::client::AckedWrite;

/// The data that a failover to `site` would lose, according to that site's status.
#[derive(Clone, Copy, Debug)]
pub(super) struct LossEstimate {
    pub(super) observed_at: MonoTime,
    pub(super) site: usize,
    pub(super) bytes: u64,
}

/// The acknowledged writes of one timeline that are gone.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DataLoss {
    pub(super) write_count: usize,
    /// WAL distance from the last surviving write to the last lost one.
    pub(super) lost_wal_bytes: u64,
    /// The loss that the new primary's site last predicted before it took over, or 0 if there was
    /// no prediction.
    pub(super) estimated_bytes: u64,
}

/// Returns those of `writes` that an old primary accepted although a newer one was already active.
/// A newer primary shows in `all_writes` as a later PostgreSQL timeline, and is active from its
/// first acknowledged write on.
pub(super) fn find_split_brain_writes(
    writes: &[AckedWrite],
    all_writes: &[AckedWrite],
) -> Vec<AckedWrite> {
    let first_writes = first_write_by_timeline(all_writes);
    let is_stale = |write: &&AckedWrite| {
        first_writes.range(write.timeline + 1..).any(|(_, first)| first.acked_at < write.sent_at)
    };
    writes.iter().filter(is_stale).copied().collect()
}

/// Groups by timeline the `writes` that are missing from the primary's `keys`.
pub(super) fn find_losses(
    writes: &[AckedWrite],
    keys: &BTreeSet<u64>,
    estimates: &[LossEstimate],
) -> Vec<DataLoss> {
    let (kept, lost): (Vec<&AckedWrite>, Vec<_>) =
        writes.iter().partition(|w| keys.contains(&w.key));
    let first_writes = first_write_by_timeline(writes);
    let loss_on_timeline = |timeline: &u64| {
        let lost: Vec<_> = lost.iter().filter(|write| write.timeline == *timeline).collect();
        let (first, last) = (lost.first()?, lost.last()?);
        let before =
            kept.iter().rfind(|w| w.timeline == *timeline && w.wal_offset < first.wal_offset);
        // If the same site starts the next timeline, no failover happened and nothing may be lost.
        // No estimate applies then, so `estimated_bytes` is 0.
        let next = first_writes.range(timeline + 1..).next().filter(|(_, w)| w.site != first.site);
        let estimates = next.and_then(|(_, next)| {
            estimates.iter().rfind(|estimates| {
                estimates.site == next.site && estimates.observed_at < next.sent_at
            })
        });
        let bytes = (last.wal_offset - before.unwrap_or(first).wal_offset).max(1);
        Some(DataLoss {
            write_count: lost.len(),
            lost_wal_bytes: bytes,
            estimated_bytes: estimates.map_or(0, |estimates| estimates.bytes),
        })
    };
    first_writes.keys().filter_map(loss_on_timeline).collect()
}

fn first_write_by_timeline(writes: &[AckedWrite]) -> BTreeMap<u64, &AckedWrite> {
    let mut first_writes = BTreeMap::new();
    for write in writes {
        first_writes.entry(write.timeline).or_insert(write);
    }
    first_writes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds consecutive 100-byte writes from (site, timeline) pairs.
    fn build_writes(origins: &[(usize, u64)]) -> Vec<AckedWrite> {
        let write = |(key, &(site, timeline))| {
            let (sent_at, acked_at) = (MonoTime(10 * key), MonoTime(10 * key + 5));
            AckedWrite { key, site, timeline, wal_offset: 100 * key, sent_at, acked_at }
        };
        (0..).zip(origins).map(write).collect()
    }

    #[test]
    fn writes_on_superseded_timeline_count_as_split_brain() {
        let history = build_writes(&[(0, 1), (1, 3), (0, 1), (0, 1), (1, 3)]);
        assert_eq!(find_split_brain_writes(&history, &history), history[2..4]);
        assert_eq!(find_split_brain_writes(&history[..2], &history), []);
    }

    #[test]
    fn loss_is_paired_with_last_estimate_of_successor() {
        let history = build_writes(&[(0, 1), (0, 1), (0, 1), (1, 2), (1, 2), (1, 3)]);
        let estimates = [(1, 1, 900), (25, 1, 150), (26, 0, 800), (45, 1, 700)];
        let estimates = estimates.map(|(at, site, bytes)| LossEstimate {
            observed_at: MonoTime(at),
            site,
            bytes,
        });
        let expected = [
            DataLoss { write_count: 2, lost_wal_bytes: 200, estimated_bytes: 150 },
            DataLoss { write_count: 1, lost_wal_bytes: 100, estimated_bytes: 0 },
        ];
        assert_eq!(find_losses(&history, &BTreeSet::from([0, 3, 5]), &estimates), expected);
    }
}
