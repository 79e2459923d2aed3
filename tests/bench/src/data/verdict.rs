//! Judges the clients' notes. Nothing here trusts what Tierce says of itself.

use std::collections::{BTreeMap, BTreeSet};

use tierce_rig::Mono;

use super::client::Write;

/// What a site's status said that a failover to it would lose.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shown {
    pub(super) at: Mono,
    pub(super) site: usize,
    pub(super) bytes: u64,
}

/// The acknowledged writes of one timeline that are gone.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Loss {
    pub(super) writes: usize,
    /// The log from the last write that was kept to the last one that was lost.
    pub(super) bytes: u64,
    /// The last figure that the successor showed before it took over.
    pub(super) shown: u64,
}

/// The `writes` that a copy accepted after a later primary had acknowledged one of `all`.
pub(super) fn of_second_writers(writes: &[Write], all: &[Write]) -> Vec<Write> {
    let firsts = firsts(all);
    let late = |write: &&Write| {
        firsts.range(write.timeline + 1..).any(|(_, first)| first.acknowledged < write.sent)
    };
    writes.iter().filter(late).copied().collect()
}

/// What a primary with these keys has lost.
pub(super) fn losses(writes: &[Write], keys: &BTreeSet<u64>, shown: &[Shown]) -> Vec<Loss> {
    let (kept, lost): (Vec<&Write>, Vec<_>) = writes.iter().partition(|w| keys.contains(&w.key));
    let firsts = firsts(writes);
    let of_timeline = |timeline: &u64| {
        let lost: Vec<_> = lost.iter().filter(|write| write.timeline == *timeline).collect();
        let (first, last) = (lost.first()?, lost.last()?);
        let before = kept.iter().rfind(|w| w.timeline == *timeline && w.offset < first.offset);
        // A site that succeeds itself may lose nothing.
        let next = firsts.range(timeline + 1..).next().filter(|(_, w)| w.site != first.site);
        let shown = next.and_then(|(_, next)| {
            shown.iter().rfind(|shown| shown.site == next.site && shown.at < next.sent)
        });
        let bytes = (last.offset - before.unwrap_or(first).offset).max(1);
        Some(Loss { writes: lost.len(), bytes, shown: shown.map_or(0, |shown| shown.bytes) })
    };
    firsts.keys().filter_map(of_timeline).collect()
}

/// The first write of each timeline.
fn firsts(writes: &[Write]) -> BTreeMap<u64, &Write> {
    let mut firsts = BTreeMap::new();
    for write in writes {
        firsts.entry(write.timeline).or_insert(write);
    }
    firsts
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Site and timeline of each write. They follow each other, and each has 100 bytes.
    fn writes(all: &[(usize, u64)]) -> Vec<Write> {
        let write = |(key, &(site, timeline))| {
            let (sent, acknowledged) = (Mono(10 * key), Mono(10 * key + 5));
            Write { key, site, timeline, offset: 100 * key, sent, acknowledged }
        };
        (0..).zip(all).map(write).collect()
    }

    #[test]
    fn every_write_after_the_first_of_a_later_primary_counts() {
        let all = writes(&[(0, 1), (1, 3), (0, 1), (0, 1), (1, 3)]);
        assert_eq!(of_second_writers(&all, &all), all[2..4]);
        assert_eq!(of_second_writers(&all[..2], &all), []);
    }

    #[test]
    fn a_loss_is_compared_with_what_the_successor_showed_last() {
        let all = writes(&[(0, 1), (0, 1), (0, 1), (1, 2), (1, 2), (1, 3)]);
        let shown = [(1, 1, 900), (25, 1, 150), (26, 0, 800), (45, 1, 700)];
        let shown = shown.map(|(at, site, bytes)| Shown { at: Mono(at), site, bytes });
        let expected =
            [Loss { writes: 2, bytes: 200, shown: 150 }, Loss { writes: 1, bytes: 100, shown: 0 }];
        assert_eq!(losses(&all, &BTreeSet::from([0, 3, 5]), &shown), expected);
    }
}
