//! The leader gives a newly admitted store, which has no cluster yet, its member number and its
//! initial state.
//!
//! A small state goes in one message. A large one does not fit into a frame (thousands of tickets
//! with their history), so it goes in snapshot parts. The answer to each part asks for the next.
//! The configuration in the parts names the receiver's store, which tells the receiver its number.
//! If no part is requested within the promise time T, the leader starts again from the first.

use std::sync::Arc;

use super::join::MembershipChange;
use super::{Member, Participation};
use crate::durable::MemberRecord;
use crate::ids::{ClusterId, LogIndex, MemberId, MemberName};
use crate::ledger::{LedgerMessage, LedgerRecord, ReadRound, Snapshot, SnapshotPart};
use crate::limits::SNAPSHOT_PART_BYTES;
use crate::message::{Lane, Message};
use crate::time::ClockReadings;

/// The parts of the initial snapshot that have been received so far.
#[derive(Debug)]
pub(super) struct IncomingInitialState {
    from: MemberName,
    last_index: LogIndex,
    total_bytes: u64,
    bytes: Vec<u8>,
}

impl Member {
    /// At the leader: sends a member id and a snapshot to a learner that has no cluster yet. Starts
    /// again if the transfer makes no progress within the promise time T.
    pub(super) fn bootstrap_learner(
        &mut self,
        now: ClockReadings,
        id: MemberId,
        admission: &mut MembershipChange,
    ) {
        let Some(joined) = &self.joined else { return };
        if admission
            .initial_state_sent_at
            .is_some_and(|t| now.voter.since(t) < joined.active_config.timing.promise)
        {
            return;
        }
        let has_no_cluster = self
            .peers
            .get(&admission.name)
            .is_some_and(|p| p.is_connected && p.cluster == ClusterId::default());
        let in_registry = joined.registry.configuration().learners.contains_key(&id);
        if !has_no_cluster || !in_registry {
            return;
        }
        admission.initial_state_sent_at = Some(now.voter);
        let applied = joined.registry.last_applied();
        let Some(raft_term) = joined.ledger.raft_term_at(applied) else { return };
        let snapshot = Snapshot {
            last_index: applied,
            last_raft_term: raft_term,
            configuration: joined.registry.configuration().clone(),
            config_index: joined.registry.config_index(),
            state: joined.registry.to_bytes(),
        };
        if snapshot.state.len() <= SNAPSHOT_PART_BYTES {
            self.queue_message(
                &admission.name,
                Lane::Stream,
                Message::Admitted { assigned_id: id, snapshot },
                true,
            );
            return;
        }
        let snapshot = Arc::new(snapshot);
        admission.initial_state = Some(Arc::clone(&snapshot));
        self.send_initial_state_part(&admission.name, &snapshot, 0);
    }

    pub(super) fn handle_initial_state_request(
        &mut self,
        now: ClockReadings,
        from: &MemberName,
        snapshot_index: LogIndex,
        offset: u64,
    ) {
        let Some(mut admission) = self.commands.take_membership_change() else { return };
        if admission.name == *from
            && let Some(snapshot) =
                admission.initial_state.clone().filter(|s| s.last_index == snapshot_index)
            && offset < snapshot.state.len() as u64
        {
            admission.initial_state_sent_at = Some(now.voter);
            self.send_initial_state_part(from, &snapshot, offset);
        }
        self.commands.set_membership_change(admission);
    }

    fn send_initial_state_part(&mut self, to: &MemberName, snapshot: &Snapshot, offset: u64) {
        let Some(joined) = &self.joined else { return };
        let start = offset as usize;
        let end = (start + SNAPSHOT_PART_BYTES).min(snapshot.state.len());
        let part = SnapshotPart {
            raft_term: joined.ledger.raft_term(),
            round: ReadRound(0),
            last_index: snapshot.last_index,
            last_raft_term: snapshot.last_raft_term,
            configuration: snapshot.configuration.clone(),
            config_index: snapshot.config_index,
            offset,
            total_bytes: snapshot.state.len() as u64,
            bytes: snapshot.state[start..end].to_vec(),
        };
        let message = Message::Ledger(LedgerMessage::SnapshotPart(Box::new(part)));
        self.queue_message(to, Lane::Stream, message, true);
    }

    /// Joins the cluster, provided that the snapshot lists this member's name and store under
    /// `member_id`.
    pub(super) fn handle_admitted(
        &mut self,
        now: ClockReadings,
        cluster: ClusterId,
        member_id: MemberId,
        snapshot: Snapshot,
    ) {
        if self.participation != Participation::NoCluster {
            return;
        }
        let names_local_store = snapshot
            .configuration
            .member(member_id)
            .is_some_and(|m| m.name == self.settings.name && m.store == self.settings.store);
        if !names_local_store || snapshot.configuration.cluster != cluster {
            return;
        }
        let records = vec![
            MemberRecord::Identity { cluster, member_id },
            MemberRecord::Ledger(LedgerRecord::Snapshot(snapshot)),
        ];
        self.join_cluster(now, records);
    }

    /// Handles a part of the initial state. The last part completes the admission.
    pub(super) fn handle_initial_state_part(
        &mut self,
        now: ClockReadings,
        from: &MemberName,
        cluster: ClusterId,
        part: SnapshotPart,
    ) {
        if self.participation != Participation::NoCluster || part.validate().is_err() {
            return;
        }
        let identity = (from, part.last_index, part.total_bytes);
        let incoming = self
            .incoming_initial_state
            .take()
            .filter(|a| (&a.from, a.last_index, a.total_bytes) == identity && part.offset > 0);
        let mut incoming = incoming.unwrap_or(IncomingInitialState {
            from: from.clone(),
            last_index: part.last_index,
            total_bytes: part.total_bytes,
            bytes: Vec::new(),
        });
        if part.offset == incoming.bytes.len() as u64 {
            incoming.bytes.extend_from_slice(&part.bytes);
        }
        let offset = incoming.bytes.len() as u64;
        if offset < part.total_bytes {
            self.incoming_initial_state = Some(incoming);
            let (raft_term, last_index) = (part.raft_term, part.last_index);
            let reply =
                LedgerMessage::SnapshotReply { raft_term, round: part.round, last_index, offset };
            self.queue_message(from, Lane::Stream, Message::Ledger(reply), false);
            return;
        }
        let (name, store) = (&self.settings.name, self.settings.store);
        let named_id = part.configuration.member_id(name);
        let Some(member_id) =
            named_id.filter(|id| part.configuration.member(*id).is_some_and(|m| m.store == store))
        else {
            return;
        };
        let snapshot = Snapshot {
            last_index: part.last_index,
            last_raft_term: part.last_raft_term,
            configuration: part.configuration,
            config_index: part.config_index,
            state: incoming.bytes,
        };
        self.handle_admitted(now, cluster, member_id, snapshot);
    }
}
