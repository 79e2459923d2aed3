//! Merges the recordings of many processes into one causal order.
//!
//! Within a run, the sequence number gives the order. Between runs, messages do. A record that
//! follows a received message names the sender and the message's stamp. It must come after
//! everything that the sender had recorded up to that stamp. Without these notes, a member whose
//! clock is an hour slow would seem to act an hour before it was told to.
//!
//! All other records are ordered by hybrid logical time. That also orders messages from unnamed
//! senders, as long as the clocks agree within a minute.
//!
//! Invariants:
//! - The result has every entry once.
//! - The entries of a run keep their order.
//! - Whatever follows the receipt of a message comes after all that its sender recorded before it.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::entry::Entry;
use crate::layout::SenderId;
use crate::recording::Recording;

/// The merge's position in the entries of one run of one process.
struct RunCursor<'a> {
    sender: SenderId,
    entries: Vec<&'a Entry>,
    next_entry_index: usize,
}

impl<'a> RunCursor<'a> {
    fn peek(&self) -> Option<&'a Entry> {
        self.entries.get(self.next_entry_index).copied()
    }
}

/// Returns the entries of all recordings, with each cause before its effects. Unrelated entries are
/// ordered by hybrid logical time, process name and sequence number. An entry that is in several
/// recordings, such as a ring buffer and its dump, appears once.
pub fn merge(recordings: &[Recording]) -> Vec<Entry> {
    let mut cursors = group_by_run(recordings);
    let total = cursors.iter().map(|s| s.entries.len()).sum();
    let mut merged = Vec::with_capacity(total);
    while let Some(next) = choose_next_run(&cursors) {
        merged.extend(cursors[next].peek().cloned());
        cursors[next].next_entry_index += 1;
    }
    assert_eq!(merged.len(), total, "every entry is merged exactly once");
    merged
}

fn group_by_run(recordings: &[Recording]) -> Vec<RunCursor<'_>> {
    let mut runs: BTreeMap<(Arc<str>, u64), BTreeMap<u64, &Entry>> = BTreeMap::new();
    for recording in recordings {
        let run = runs.entry((recording.process_name.clone(), recording.run_id)).or_default();
        run.extend(recording.entries.iter().map(|e| (e.sequence, e)));
    }
    runs.into_iter()
        .map(|((process, _), entries)| RunCursor {
            sender: SenderId::from_process_name(&process),
            entries: entries.into_values().collect(),
            next_entry_index: 0,
        })
        .collect()
}

/// Picks the run with the earliest entry whose causes are all merged. If there is none, as in a
/// damaged or forged recording, picks the earliest of all.
fn choose_next_run(cursors: &[RunCursor<'_>]) -> Option<usize> {
    let heads = || cursors.iter().enumerate().filter_map(|(i, s)| Some((i, s.peek()?)));
    let earliest = |unblocked_only: bool| {
        heads()
            .filter(|(i, e)| !unblocked_only || !has_unmerged_cause(cursors, *i, e))
            .min_by_key(|(_, e)| (e.hlc, &*e.process_name, e.sequence))
            .map(|(i, _)| i)
    };
    earliest(true).or_else(|| earliest(false))
}

/// Returns true if `entry` follows a message whose sender still has unmerged entries from before
/// the sending.
fn has_unmerged_cause(cursors: &[RunCursor<'_>], own_index: usize, entry: &Entry) -> bool {
    let Some(receipt) = entry.receipt else { return false };
    // With only two runs, an unnamed sender must be the other one.
    let has_single_peer = cursors.len() == 2;
    let is_sender = |s: &RunCursor<'_>| match receipt.sender {
        SenderId::UNKNOWN => has_single_peer,
        sender => s.sender == sender,
    };
    let others = cursors.iter().enumerate().filter(|(i, s)| *i != own_index && is_sender(s));
    others.filter_map(|(_, s)| s.peek()).any(|e| e.hlc.0 <= receipt.sent_hlc)
}
