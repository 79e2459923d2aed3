//! Applies the messages that the ring delivers.

use tierce_controller::{self as controller, CallId};
use tierce_ring::{Delivery, Guarantee};
use tierce_scheduler::history::{LEFT_RUNNING_ATTR, NodePresence, StatusChange};

use super::Node;
use crate::io::{ChangeError, ClockReading, Effect};
use crate::journal::JournalWrite;
use crate::limits::{LEASE_WAIT_TIMEOUT, MESSAGES_PER_CIB_DIGEST_CHECK};
use crate::message::{Message, NodeCommand, ReplicaStamp};
use crate::node_list::{cluster_node_states, resources_left_running};
use crate::replica::{DeliveredMessage, RingQuorumState};

impl Node {
    /// Erases the node's status, except for the resources that it leaves running.
    fn apply_departure(&mut self, node: String, ring: RingQuorumState) {
        let left_running = cluster_node_states(self.replica.cib())
            .filter(|(name, _)| *name == node)
            .find_map(|(_, state)| resources_left_running(state))
            .map(|ids| StatusChange::TransientAttribute {
                node: node.clone(),
                name: LEFT_RUNNING_ATTR.to_owned(),
                value: Some(ids.to_owned()),
            });
        let mut changes = vec![StatusChange::NodePresence { node, presence: NodePresence::Left }];
        changes.extend(left_running);
        self.replica.apply_status_changes(&changes, ring);
    }

    pub(super) fn handle_delivery(&mut self, clock: ClockReading, delivery: &Delivery) {
        if let Some(tag) = delivery.local_tag {
            self.undelivered_messages.remove(&tag);
            self.pending_claim_or_resignation_tag =
                self.pending_claim_or_resignation_tag.filter(|claim_tag| *claim_tag != tag);
        }
        for (tag, (payload, guarantee)) in std::mem::take(&mut self.messages_to_resubmit) {
            self.submit_encoded(tag, payload, guarantee);
        }
        let Ok(message) = postcard::from_bytes::<Message>(&delivery.payload) else {
            return self
                .raise_alarm(format!("node {} sent an undecodable message", delivery.sender));
        };
        self.track_fencings(clock, delivery.sender, &message);
        let ring = self.ring_quorum_state();
        let is_safe = ring.is_quorate && !delivery.is_transitional;
        let received = DeliveredMessage {
            message,
            local_tag: delivery.local_tag,
            ring_at_delivery: ring,
            is_from_stable_quorate_ring: is_safe,
        };
        // The ring keeps a node's unsent messages while that node is frozen or cut off.
        let is_sender_joining = self.joining_node_ids.contains(&delivery.sender.0);
        // Snapshot chunks and lease messages are handled at once, even while the node waits for a
        // snapshot.
        let received = match received.message {
            Message::SnapshotChunk { ring_seq: ring, bytes, is_last, stamp } => {
                if ring == received.ring_at_delivery.ring_seq {
                    self.handle_snapshot_chunk(
                        clock,
                        &bytes,
                        is_last,
                        stamp,
                        received.local_tag.is_some(),
                    );
                    let has_arrived = is_last && !delivery.is_transitional;
                    if has_arrived && std::mem::take(&mut self.is_snapshot_in_flight) && is_safe {
                        self.resolve_unconfirmed_results(true);
                    }
                }
                return;
            }
            Message::LeaseExtended if received.local_tag.is_some() => return,
            Message::LeaseExtended => return self.pull_leases(clock.monotonic),
            Message::LeasePull { node, pull_id } => {
                let leases = self.leases.remaining_local_leases(clock.monotonic);
                if !leases.is_empty() {
                    let response = Message::LeaseResponse { to: node, pull_id, leases };
                    self.submit_to_ring(&response, Guarantee::Agreed);
                }
                return;
            }
            Message::LeaseResponse { to, pull_id, leases } => {
                if to == self.name {
                    self.leases.handle_pull_response(pull_id, leases);
                }
                return;
            }
            // Only a coordinator sends these, so they are from an earlier ring.
            Message::Command { .. } | Message::ReleaseFinished { .. } if is_sender_joining => {
                return;
            }
            Message::StatusInRing { ring_seq, .. }
                if is_sender_joining && ring_seq != ring.ring_seq =>
            {
                let Some(tag) = delivery.local_tag else { return };
                self.message_tags_blocking_plan.remove(&tag);
                if let Some(request_id) = self.request_ids_by_tag.remove(&tag) {
                    self.respond(request_id, Err(ChangeError::Joining));
                }
                return;
            }
            message => DeliveredMessage { message, ..received },
        };
        if !self.replica.is_awaiting_snapshot() {
            self.apply_message(clock, received);
        } else if !self.replica.buffer_message(received) {
            self.raise_alarm(
                "too many messages arrived while waiting for a copy of the CIB".to_owned(),
            );
        }
        self.publish_announcement();
    }

    fn handle_snapshot_chunk(
        &mut self,
        clock: ClockReading,
        bytes: &[u8],
        is_last: bool,
        stamp: ReplicaStamp,
        is_local: bool,
    ) {
        if is_local {
            return self.send_next_snapshot_chunk();
        }
        if !self.replica.is_awaiting_snapshot() {
            return;
        }
        self.received_snapshot_bytes.extend_from_slice(bytes);
        if !is_last {
            return;
        }
        let before = self.replica.clone_cib();
        match self
            .replica
            .install_snapshot(&std::mem::take(&mut self.received_snapshot_bytes), stamp)
        {
            Err(e) => self.raise_alarm(format!("the copy of the CIB is damaged: {e}")),
            Ok(buffered) => {
                self.resubmit_missing_fencing_history(&before);
                self.record_membership_in_cib();
                self.refresh_granted_tickets();
                self.pending_effects.push_back(Effect::PersistCib);
                let records = self.journal().records.clone();
                self.persist_journal(JournalWrite { is_checkpoint: true, records });
                self.pending_effects.push_back(Effect::RoleChanged(self.role()));
                for received in buffered {
                    self.apply_message(clock, received);
                }
                self.publish_announcement();
            }
        }
    }

    fn apply_message(&mut self, clock: ClockReading, received: DeliveredMessage) {
        let DeliveredMessage {
            message,
            local_tag,
            ring_at_delivery: ring,
            is_from_stable_quorate_ring: is_safe,
        } = received;
        let is_controller_write =
            local_tag.is_some_and(|tag| self.message_tags_blocking_plan.remove(&tag));
        self.messages_since_digest += 1;
        match message {
            Message::SnapshotChunk { .. }
            | Message::LeaseExtended
            | Message::FencingHeartbeat { .. }
            | Message::LeasePull { .. }
            | Message::LeaseResponse { .. } => {}
            Message::ReconcileNodes(node_list) => {
                self.replica.reconcile_nodes(&node_list, ring);
                self.pending_effects.push_back(Effect::PersistCib);
            }
            Message::SetMissingClusterName(name) => {
                self.replica.set_missing_cluster_name(&name, ring);
                self.pending_effects.push_back(Effect::PersistCib);
            }
            Message::SiteFile(change) => {
                self.replica.agent_state_mut().site_file.apply(change);
                self.replica.update_stamp(ring);
                if let Some(id) = local_tag.and_then(|tag| self.request_ids_by_tag.remove(&tag)) {
                    self.respond(id, Ok(()));
                }
            }
            Message::WithheldFencings(withheld) => self.fencing_policy.withheld_fencings = withheld,
            Message::ReleaseFinished { ticket, result } => {
                self.finish_ticket_release(
                    &ticket,
                    &result.map_err(ChangeError::StillActive),
                    ring,
                );
            }
            message @ (Message::AgentClaim { .. }
            | Message::JournalChunk { .. }
            | Message::JournalComplete { .. }
            | Message::AgentResigned { .. }
            | Message::DiscardJournal) => {
                self.apply_agent_message(message, local_tag, ring, is_safe);
            }
            Message::Status(changes) | Message::StatusInRing { changes, .. } => {
                self.apply_status_message(clock, &changes, local_tag, ring, is_controller_write);
            }
            Message::Patch(text) => {
                let result = self
                    .replica
                    .apply_patch(&text, ring)
                    .map_err(|e| ChangeError::PatchRejected(e.to_string()));
                if result.is_ok() {
                    self.pending_effects.push_back(Effect::PersistCib);
                    self.persist_journal(JournalWrite::default());
                    self.request_replan(clock, "the configuration has changed".to_owned());
                }
                self.handle_patch_delivered(clock, local_tag, is_safe, result);
            }
            Message::Command { call, to, command, pending_change: pending } => {
                self.replica.apply_status_changes(
                    pending.as_deref().map_or(&[][..], std::slice::from_ref),
                    ring,
                );
                match command {
                    _ if to != self.name => {}
                    NodeCommand::Operation(operation) => {
                        self.start_or_defer_operation(
                            call,
                            operation,
                            clock.monotonic,
                            clock.monotonic + LEASE_WAIT_TIMEOUT,
                        );
                    }
                    command => self.pending_effects.push_back(Effect::Execute { call, command }),
                }
            }
            Message::CommandResult { call, succeeded, changes } => {
                self.replica.apply_status_changes(&changes, ring);
                self.step_controller(
                    clock,
                    controller::Input::CallFinished { call: CallId(call), succeeded },
                );
            }
            Message::MonitorChanged { description, changes } => {
                self.replica.apply_status_changes(&changes, ring);
                self.request_replan(clock, description);
            }
            Message::DigestMark => {
                let digest = self.cib_digest();
                if self.controller.is_some() {
                    self.submit_to_ring(&Message::Digest(digest.clone()), Guarantee::Agreed);
                }
                self.cib_digest_at_last_mark = Some(digest);
            }
            Message::Digest(digest) => {
                if self.cib_digest_at_last_mark.take().is_some_and(|local| local != digest) {
                    self.raise_alarm(
                        "this node's CIB differs from the coordinator's: requesting a copy"
                            .to_owned(),
                    );
                    let request = Message::SnapshotRequest { node: self.name.clone() };
                    self.submit_to_ring(&request, Guarantee::Agreed);
                }
            }
            Message::SnapshotRequest { node } => {
                if node == self.name {
                    // Installing a snapshot discards the resource history of all
                    // `joining_node_ids`. That was already done when this ring formed, and must not
                    // be repeated.
                    self.is_resynchronizing = true;
                    self.received_snapshot_bytes.clear();
                    self.replica.start_awaiting_snapshot();
                    self.update_coordinator_role();
                } else if self.controller.is_some() {
                    self.send_snapshot();
                }
            }
            Message::Leaving { node } => {
                self.is_departure_delivered |= node == self.name;
                self.apply_departure(node, ring);
            }
        }
        if self.controller.is_some() && self.messages_since_digest >= MESSAGES_PER_CIB_DIGEST_CHECK
        {
            self.messages_since_digest = 0;
            self.submit_to_ring(&Message::DigestMark, Guarantee::Agreed);
        }
    }

    fn apply_status_message(
        &mut self,
        clock: ClockReading,
        changes: &[StatusChange],
        local_tag: Option<u64>,
        ring: RingQuorumState,
        is_controller_write: bool,
    ) {
        self.deactivate_agent_if_its_node_is_down(changes);
        for change in changes {
            if let StatusChange::ConfirmOrphanStop { node, rsc } = change
                && *node == self.name
            {
                self.pending_effects.push_back(Effect::ForgetResource(rsc.clone()));
            }
        }
        for ticket in self.apply_status_and_find_lost_tickets(changes, ring) {
            self.step_controller(clock, controller::Input::TicketLost { ticket });
        }
        // Quorum may have changed back while the message was in flight.
        if changes.iter().any(|change| matches!(change, StatusChange::Quorum(_))) {
            self.submit_quorum_change_to_cib();
        }
        if let Some(request_id) = local_tag.and_then(|tag| self.request_ids_by_tag.remove(&tag)) {
            self.respond(request_id, Ok(()));
        }
        // Fencing history entries are only informational, so they trigger no new plan. This lets
        // the actions that wait for the fencing begin at once.
        let (history, other_changes): (Vec<_>, Vec<_>) = changes
            .iter()
            .partition(|change| matches!(change, StatusChange::FencingHistoryEntry(_)));
        if !history.is_empty() {
            self.pending_effects.push_back(Effect::PersistCib);
        }
        if !is_controller_write && !other_changes.is_empty() {
            self.request_replan(clock, "the status has changed".to_owned());
        }
    }

    fn cib_digest(&self) -> String {
        tierce_cib::canonical::patch_digest(self.replica.cib().root())
    }
}
