//! Checks that all members apply the same entries (HIST), and that clients see a linearizable
//! history.
//!
//! The log index already orders all decisions, so the history is linearizable if that order
//! respects real time. A write must get a higher index than every request that completed before the
//! write was submitted. A read must report an index at least as high as those requests.

use std::collections::{BTreeMap, VecDeque};

use tierce_ticket::command::{Command, CommandOutcome};
use tierce_ticket::data::{DataEvent, DataOp, Loss, TimelineFork};
use tierce_ticket::ids::{LogIndex, RequestId};
use tierce_ticket::registry::RegistryEvent;

#[derive(Debug, Default)]
pub struct HistoryChecker {
    /// Promotions of data copies, each with the data loss that the ledger recorded for it. The
    /// `replication` module drains this queue and checks the actual loss.
    pub(crate) unchecked_promotions: VecDeque<(TimelineFork, Option<Loss>)>,
    applied_events: BTreeMap<LogIndex, Vec<RegistryEvent>>,
    pending_requests: BTreeMap<RequestId, PendingRequest>,
    /// Completion time and log index of each successful request, sorted by time.
    completed_requests: Vec<(u64, LogIndex)>,
    acked_writes: BTreeMap<LogIndex, RequestId>,
}

#[derive(Debug)]
struct PendingRequest {
    submitted_at: u64,
    is_read: bool,
    may_skip_ledger: bool,
}

impl HistoryChecker {
    /// Panics if another member applied a different entry at `index` (HIST).
    pub fn record_applied_entry(
        &mut self,
        member: &str,
        index: LogIndex,
        events: &[RegistryEvent],
    ) {
        for event in events.iter().filter(|_| !self.applied_events.contains_key(&index)) {
            if let RegistryEvent::Data { event: DataEvent::Promoted { fork, loss, .. }, .. } = event
            {
                self.unchecked_promotions.push_back((fork.clone(), *loss));
            }
        }
        let known = self.applied_events.entry(index).or_insert_with(|| events.to_vec());
        assert_eq!(known, events, "HIST: {member} applied a different entry {index}");
    }

    pub fn record_request(&mut self, now: u64, request: RequestId, command: &Command) {
        if matches!(command, Command::ForceGrant { .. } | Command::LocalRevoke { .. }) {
            return; // these commands bypass the majority, so they are not ordered
        }
        // A redundant admission or removal appends no entry, so both are checked as reads.
        let is_read =
            matches!(command, Command::Read | Command::Admit { .. } | Command::Remove { .. });
        let may_skip_ledger = matches!(command, Command::Data { op, .. }
            if matches!(&**op, DataOp::Report { stamp, .. } if stamp.may_skip_ledger));
        self.pending_requests
            .insert(request, PendingRequest { submitted_at: now, is_read, may_skip_ledger });
    }

    /// Panics if the outcome violates linearizability.
    pub fn record_outcome(&mut self, now: u64, request: RequestId, outcome: &CommandOutcome) {
        let (Some(pending), CommandOutcome::Done { index, .. }) =
            (self.pending_requests.remove(&request), outcome)
        else {
            return;
        };
        if pending.may_skip_ledger && now == pending.submitted_at {
            return; // the report went to the voters' memory, and has no entry (D9)
        }
        let before = self.completed_requests.partition_point(|(at, _)| *at < pending.submitted_at);
        let newest =
            self.completed_requests[..before].iter().map(|(_, i)| *i).max().unwrap_or_default();
        if pending.is_read {
            let stale_read = format!("a read saw index {index} after {newest} had completed");
            assert!(*index >= newest, "linearizability: {stale_read}");
        } else {
            let misordered = format!("a command got index {index} after {newest} had completed");
            assert!(*index > newest, "linearizability: {misordered}");
            self.acked_writes.insert(*index, request);
        }
        self.completed_requests.push((now, *index));
    }

    /// `applied` is the highest index that any member has applied.
    pub fn assert_no_acked_write_lost(&self, applied: LogIndex) {
        for (index, request) in &self.acked_writes {
            assert!(
                *index <= applied && self.applied_events.contains_key(index),
                "the decision {index} of request {} was acknowledged and is lost",
                request.0
            );
        }
    }

    pub fn acked_write_count(&self) -> usize {
        self.acked_writes.len()
    }
}
