//! The node's state machine: ring views, message delivery, and the coordinator's additional duties.

mod agent;
mod dampening;
mod delivery;
mod plan;
mod requests;
mod running_fencings;
mod tickets;
mod tie;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use tierce_cib::values::is_true;
use tierce_cib::xml::Document;
use tierce_controller::{self as controller, Controller, ControllerEvent};
use tierce_ring::{Guarantee, NodeId, SubmitRefusal, View, VoteRules};
use tierce_scheduler::Operation;
use tierce_scheduler::history::StatusChange;

use crate::io::{ChangeError, ClockReading, Effect, Input, Role};
use crate::journal::{Journal, ReplicatedAgentState};
use crate::lease::LeaseTracker;
use crate::limits::{MAX_CHUNK_BYTES, MAX_PUSH_RETRIES};
use crate::message::{Message, NodeAnnouncement, NodeCommand};
use crate::node_list::NodeList;
use crate::replica::{Replica, RingQuorumState};
use agent::UnconfirmedResult;
use plan::FencingPolicyState;
use requests::PendingPush;
use running_fencings::{LocalFencing, RunningFencing};

#[derive(Debug)]
pub struct NodeStartupState {
    pub cib: Document,
    /// The default of the option `cluster-name`.
    pub cluster_name: Option<String>,
    /// The journal on disk may be outdated, so `Node::new` marks it as incomplete.
    pub journal: Journal,
    pub node_list: NodeList,
    pub ring_timing: tierce_ring::Timing,
    pub vote_rules: VoteRules,
}

/// An operation that cannot start until this node has learned the leases of its tickets.
#[derive(Debug)]
struct OperationAwaitingLease {
    abandon_at: Duration,
    call_id: u64,
    operation: Box<Operation>,
}

/// A sans-I/O state machine. Call `step` for each input, then drain `poll_effect`.
#[derive(Debug)]
pub struct Node {
    name: String,
    id: NodeId,
    replica: Replica,
    ring_view: Option<View>,
    coordinator_id: Option<NodeId>,
    controller: Option<Controller>,
    /// `Some` while the controller has requested a plan that has not been computed yet. Holds the
    /// names of the lost tickets whose resources that plan must stop.
    lost_tickets_of_requested_plan: Option<Vec<String>>,
    /// Tags of the CIB changes that the coordinator has submitted and the ring has not delivered
    /// yet. The next plan waits for them, so that it is not based on an outdated CIB.
    message_tags_blocking_plan: BTreeSet<u64>,
    /// Maps the tag of a submitted message to the id of the request that waits for it.
    request_ids_by_tag: BTreeMap<u64, u64>,
    /// Configuration pushes whose patch is in flight, by message tag. They are kept for a retry.
    pending_pushes: BTreeMap<u64, PendingPush>,
    /// Messages that the ring refused because its queue was full, by tag.
    messages_to_resubmit: BTreeMap<u64, (Bytes, Guarantee)>,
    undelivered_messages: BTreeMap<u64, (Bytes, Guarantee)>,
    /// Ids of the members that needed a snapshot when this ring formed, because they have just
    /// started or come from another partition than the winning replica.
    joining_node_ids: Vec<u32>,
    /// This node has requested another snapshot within this ring.
    is_resynchronizing: bool,
    /// The snapshot chunks that remain to be sent. Each is submitted when the previous one has been
    /// delivered.
    unsent_snapshot_chunks: VecDeque<Message>,
    /// Members of this ring still lack this node's replica, so a quorum may lack what it holds.
    is_snapshot_in_flight: bool,
    received_snapshot_bytes: Vec<u8>,
    /// Keyed by call id.
    running_operations: BTreeMap<u64, Box<Operation>>,
    /// The value is the term of a leased ticket, or `None` for a ticket without a lease.
    terms_by_granted_ticket: BTreeMap<String, Option<u64>>,
    leases: LeaseTracker,
    operations_awaiting_lease: Vec<OperationAwaitingLease>,
    /// For each ticket, the ids of the requests that wait for its release.
    release_request_ids_by_ticket: BTreeMap<String, Vec<u64>>,
    /// `Some` while a local agent is connected. The value is its proposed id for a new journal.
    connected_agent_store_id: Option<[u8; 16]>,
    /// `Some` while the local agent is active: the journal's `open_count` at its activation.
    active_agent_open_count: Option<u64>,
    /// The local agent was told to stop, and has not exited yet.
    is_agent_stopping: bool,
    /// The tag of an undelivered `AgentClaim` or `AgentResigned` message.
    pending_claim_or_resignation_tag: Option<u64>,
    /// Maps the tag of a write's last chunk to the agent's write id.
    journal_write_ids_by_tag: BTreeMap<u64, u64>,
    unconfirmed_results: Vec<UnconfirmedResult>,
    default_cluster_name: Option<String>,
    /// When the waiting values of each dampened attribute are due, by the attribute's name.
    dampening_deadlines: BTreeMap<String, Duration>,
    fencing_policy: FencingPolicyState,
    /// Keyed by call id.
    running_fencings: BTreeMap<u64, RunningFencing>,
    /// The fencings that this node executes, by call id.
    local_fencings: BTreeMap<u64, LocalFencing>,
    tie: tie::TieState,
    ring_timing: tierce_ring::Timing,
    last_message_tag: u64,
    messages_since_digest: u64,
    cib_digest_at_last_mark: Option<String>,
    is_departure_delivered: bool,
    pending_effects: VecDeque<Effect>,
}

impl Node {
    pub fn new(id: NodeId, name: &str, stored: NodeStartupState) -> Self {
        let agent_state =
            ReplicatedAgentState::new(Journal { is_complete: false, ..stored.journal });
        let mut node = Self {
            name: name.to_owned(),
            id,
            replica: Replica::new(stored.cib, agent_state),
            ring_view: None,
            ring_timing: stored.ring_timing,
            coordinator_id: None,
            controller: None,
            lost_tickets_of_requested_plan: None,
            message_tags_blocking_plan: BTreeSet::new(),
            request_ids_by_tag: BTreeMap::new(),
            pending_pushes: BTreeMap::new(),
            messages_to_resubmit: BTreeMap::new(),
            undelivered_messages: BTreeMap::new(),
            joining_node_ids: Vec::new(),
            is_resynchronizing: false,
            unsent_snapshot_chunks: VecDeque::new(),
            is_snapshot_in_flight: false,
            received_snapshot_bytes: Vec::new(),
            running_operations: BTreeMap::new(),
            terms_by_granted_ticket: BTreeMap::new(),
            leases: LeaseTracker::default(),
            operations_awaiting_lease: Vec::new(),
            release_request_ids_by_ticket: BTreeMap::new(),
            connected_agent_store_id: None,
            active_agent_open_count: None,
            is_agent_stopping: false,
            pending_claim_or_resignation_tag: None,
            journal_write_ids_by_tag: BTreeMap::new(),
            unconfirmed_results: Vec::new(),
            fencing_policy: FencingPolicyState::new(stored.node_list, stored.vote_rules),
            running_fencings: BTreeMap::new(),
            local_fencings: BTreeMap::new(),
            tie: tie::TieState::default(),
            default_cluster_name: stored.cluster_name,
            dampening_deadlines: BTreeMap::new(),
            last_message_tag: 0,
            messages_since_digest: 0,
            cib_digest_at_last_mark: None,
            is_departure_delivered: false,
            pending_effects: VecDeque::new(),
        };
        node.publish_announcement();
        node
    }

    pub fn cib(&self) -> &Document {
        self.replica.cib()
    }

    pub fn coordinator(&self) -> Option<NodeId> {
        self.coordinator_id
    }

    pub fn role(&self) -> Role {
        match (&self.controller, self.replica.is_awaiting_snapshot()) {
            (_, true) => Role::Joining,
            (Some(_), _) => Role::Coordinator,
            (None, _) => Role::Member,
        }
    }

    /// True if this node is the coordinator and has no plan or call outstanding.
    pub fn is_idle_coordinator(&self) -> bool {
        self.lost_tickets_of_requested_plan.is_none()
            && self.controller.as_ref().is_some_and(Controller::is_idle)
    }

    /// True once this node's `Leaving` message has been delivered, so the process may exit.
    pub fn has_left(&self) -> bool {
        self.is_departure_delivered
    }

    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.pending_effects.pop_front()
    }

    /// When to call [`Self::step`] at the latest.
    pub fn poll_deadline(&self) -> Option<Duration> {
        let controller = self.controller.as_ref().and_then(Controller::poll_deadline);
        let timed = self
            .leased_tickets()
            .filter_map(|(ticket, term)| self.leases.revocation_time(ticket, term));
        let pull = self.next_lease_pull_at().into_iter().chain(self.leases.announce_at);
        let deferrals = self.operations_awaiting_lease.iter().map(|deferred| deferred.abandon_at);
        let controller = controller.into_iter().chain(self.next_dampening_deadline());
        let controller = controller.chain(self.next_inherited_fencing_expiry());
        let controller = controller.chain(self.local_fencings.values().map(|f| f.heartbeat_at));
        controller.chain(timed).chain(pull).chain(deferrals).min()
    }

    pub fn step(&mut self, clock: ClockReading, input: Input) {
        match input {
            Input::ViewChanged(view) => self.handle_view(clock, view),
            Input::Delivered(delivery) => self.handle_delivery(clock, &delivery),
            Input::SubmitRefused { tag, reason } => self.handle_submit_refused(tag, reason),
            Input::OperationFinished { call, result } => {
                let Some(operation) = self.running_operations.remove(&call) else { return };
                let (succeeded, changes) =
                    (operation.succeeded(&result), operation.completion_status_changes(&result));
                self.submit_to_ring(
                    &Message::CommandResult { call, succeeded, changes },
                    Guarantee::Agreed,
                );
            }
            Input::CommandFinished { call, succeeded } => {
                self.local_fencings.remove(&call);
                match self.running_operations.remove(&call) {
                    // The operation was cancelled before it started. The history must not show it
                    // as pending forever.
                    Some(operation) if !succeeded => self.abandon_operation(call, &operation),
                    _ => {
                        let changes = Vec::new();
                        self.submit_to_ring(
                            &Message::CommandResult { call, succeeded, changes },
                            Guarantee::Agreed,
                        );
                    }
                }
            }
            Input::MonitorChanged { operation, result } => {
                let record = &operation.record;
                let description = format!(
                    "{} of {} on {} ended with {}",
                    record.task, record.rsc, record.node, result.rc
                );
                let changes = operation.completion_status_changes(&result);
                self.submit_to_ring(
                    &Message::MonitorChanged { description, changes },
                    Guarantee::Agreed,
                );
            }
            Input::Patch { request_id, patchset: text } => {
                self.submit_patch(clock.wall, request_id, text);
            }
            Input::Push { request_id, cib: new, force } => {
                self.submit_push(
                    clock,
                    PendingPush {
                        request_id,
                        new_cib: new,
                        force,
                        retries_remaining: MAX_PUSH_RETRIES,
                        epochs_at_consequence_check: None,
                    },
                );
            }
            Input::UpdateStatus { request_id, changes } => {
                self.submit_status_changes(request_id, changes);
            }
            Input::RequestFencing { request_id, node } => {
                self.request_fencing(clock, request_id, node);
            }
            Input::TiePending(is_pending) => self.set_tie_pending(clock, is_pending),
            Input::FencedToBreakTie(node) => self.record_tie_fencing(node),
            Input::HoldTicket { request_id, lease } => self.hold_ticket(request_id, &lease),
            Input::ExtendLease(lease) => self.extend_lease(lease),
            Input::ReleaseTicket { request_id, ticket, term } => {
                self.revoke_ticket(clock, request_id, ticket, term);
            }
            Input::DrainTicket { request_id, ticket, term } => {
                self.drain_ticket(clock, request_id, ticket, term);
            }
            Input::ReopenTicket { request_id, ticket, requested_at } => {
                self.reopen_released_term(request_id, &ticket, requested_at, clock.monotonic);
            }
            Input::AgentPresence(store) => self.handle_agent_presence(store),
            Input::WriteJournal { write_id, write } => self.submit_journal_write(write_id, &write),
            Input::JournalConfirmedComplete => {
                if let Some(open_count) = self.active_agent_open_count {
                    self.submit_to_ring(&Message::JournalComplete { open_count }, Guarantee::Safe);
                }
            }
            Input::ChangeSiteFile { request_id, change } => {
                self.submit_site_file_change(request_id, change);
            }
            Input::DiscardJournal { request_id } => self.submit_journal_discard(request_id),
            Input::NodeListChanged(node_list, votes) => {
                (self.fencing_policy.node_list, self.fencing_policy.vote_rules) =
                    (node_list, votes);
                self.request_replan(clock, "the list of nodes was read again".to_owned());
            }
            Input::Leave => {
                let leaving = Message::Leaving { node: self.name.clone() };
                self.submit_to_ring(&leaving, Guarantee::Agreed);
            }
            Input::Tick => self.step_controller(clock, controller::Input::Tick),
        }
        self.send_fencing_heartbeats(clock.monotonic);
        self.expire_running_fencings(clock);
        self.plan_if_due(clock);
        self.run_lease_timers(clock.monotonic);
        self.run_dampening_timers(clock.monotonic);
        self.claim_or_resign_agent_role();
        self.forget_deadline_during_cold_start();
    }

    fn submit_to_ring(&mut self, message: &Message, guarantee: Guarantee) -> u64 {
        self.last_message_tag += 1;
        let tag = self.last_message_tag;
        match postcard::to_vec(message) {
            Ok(bytes) => self.submit_encoded(tag, bytes.into(), guarantee),
            Err(e) => self.raise_alarm(format!("cannot encode a ring message: {e}")),
        }
        tag
    }

    fn submit_status_in_ring(&mut self, changes: Vec<StatusChange>) -> u64 {
        let ring_seq = self.ring_quorum_state().ring_seq;
        self.submit_to_ring(&Message::StatusInRing { ring_seq, changes }, Guarantee::Agreed)
    }

    fn submit_encoded(&mut self, tag: u64, payload: Bytes, guarantee: Guarantee) {
        self.undelivered_messages.insert(tag, (payload.clone(), guarantee));
        self.pending_effects.push_back(Effect::Submit { tag, payload, guarantee });
    }

    fn handle_submit_refused(&mut self, tag: u64, reason: SubmitRefusal) {
        let Some(message) = self.undelivered_messages.remove(&tag) else { return };
        match reason {
            // The message is resubmitted after the next delivery, by which time the ring's queue
            // may have room again.
            SubmitRefusal::QueueFull => drop(self.messages_to_resubmit.insert(tag, message)),
            reason if self.pending_claim_or_resignation_tag == Some(tag) => {
                self.pending_claim_or_resignation_tag = None;
                self.raise_alarm(format!("the local agent cannot become active: {reason}"));
            }
            reason if self.journal_write_ids_by_tag.remove(&tag).is_some() => {
                self.stop_local_agent(&format!("its journal cannot be replicated: {reason}"));
            }
            reason => match self.request_ids_by_tag.remove(&tag) {
                Some(request_id) => {
                    self.respond(request_id, Err(ChangeError::NotSubmitted(reason.to_string())));
                }
                None => self.raise_alarm(format!("a message was lost: {reason}")),
            },
        }
    }

    fn respond(&mut self, request_id: u64, result: Result<(), ChangeError>) {
        self.pending_effects.push_back(Effect::Respond { request_id, result });
    }

    fn raise_alarm(&mut self, text: String) {
        self.pending_effects.push_back(Effect::Alarm(text));
    }

    /// Encodes the `NodeAnnouncement`, which tells the other nodes this node's name and replica
    /// version. The driver also needs it at startup, to form the first ring.
    pub fn encode_announcement(&self) -> Bytes {
        let (name, stamp) = (self.name.clone(), self.replica.stamp());
        let (is_coordinator, is_newly_started) =
            (self.controller.is_some(), self.ring_view.is_none());
        let announcement = NodeAnnouncement { name, stamp, is_coordinator, is_newly_started };
        postcard::to_vec(&announcement).unwrap_or_default().into()
    }

    fn publish_announcement(&mut self) {
        let announcement = self.encode_announcement();
        self.pending_effects.push_back(Effect::SetNodeAnnouncement(announcement));
    }

    fn handle_view(&mut self, clock: ClockReading, view: View) {
        let is_same_ring = self.ring_view.as_ref().is_some_and(|before| before.ring == view.ring);
        let departed = view.left.clone();
        let names = self.member_names();
        self.distrust_journal_after_long_tie(clock, view.quorum);
        self.ring_view = Some(view);
        if self.ring_quorum_state().is_quorate {
            self.fencing_policy.start_boot_grace(clock);
        }
        if !is_same_ring {
            self.fencing_policy.withheld_fencings.clear();
            // Abandon the deferred operations, because the coordinator may change with the ring and
            // would then not know about them.
            for OperationAwaitingLease { call_id: call, operation, .. } in
                std::mem::take(&mut self.operations_awaiting_lease)
            {
                self.abandon_operation(call, &operation);
            }
            self.handle_new_ring();
            self.announce_running_fencings(clock.monotonic);
            // Besides the departed nodes, report as lost every previous member that now joins
            // afresh. Such a node may have restarted too quickly to appear in `departed`, yet it
            // has forgotten the commands that it was running.
            let lost = departed.iter().map(|id| id.0).chain(self.joining_node_ids.clone());
            for name in lost.filter_map(|id| names.get(&id)) {
                self.step_controller(clock, controller::Input::NodeLost { node: name.clone() });
            }
            let mut rejoined = self.member_names();
            rejoined.retain(|id, _| self.joining_node_ids.contains(id));
            for node in rejoined.into_values() {
                self.handle_node_rejoined(clock, node);
            }
        }
        let is_quorate = self.ring_quorum_state().is_quorate;
        if !(is_quorate && self.is_snapshot_in_flight) {
            self.resolve_unconfirmed_results(is_quorate && !self.replica.is_awaiting_snapshot());
        }
        self.submit_quorum_change_to_cib();
        self.request_replan(clock, "nodes have come or gone".to_owned());
        self.publish_announcement();
    }

    fn member_announcements(&self) -> Vec<(NodeId, tierce_ring::RingId, NodeAnnouncement)> {
        let members = self.ring_view.iter().flat_map(|view| &view.members);
        let announcement = |bytes: &Bytes| postcard::from_bytes(bytes).unwrap_or_default();
        members.map(|m| (m.node, m.previous_ring, announcement(&m.app_state))).collect()
    }

    fn member_names(&self) -> BTreeMap<u32, String> {
        self.member_announcements()
            .into_iter()
            .map(|(id, _, announcement)| (id.0, announcement.name))
            .collect()
    }

    fn ring_quorum_state(&self) -> RingQuorumState {
        self.ring_view.as_ref().map_or_else(RingQuorumState::default, |view| RingQuorumState {
            ring_seq: view.ring.seq,
            is_quorate: view.quorum.quorate,
            has_majority: view.quorum.reason == tierce_ring::QuorumReason::Majority,
        })
    }

    /// Decides whose replica wins (invariant `own-lineage`), who sends the snapshot and who
    /// coordinates. All nodes reach the same result, because they see the same announcements in the
    /// view.
    fn handle_new_ring(&mut self) {
        let announcements = self.member_announcements();
        let candidates =
            announcements.iter().filter(|(_, _, announcement)| announcement.stamp.is_some());
        let best = candidates
            .max_by_key(|(id, _, announcement)| (announcement.stamp, std::cmp::Reverse(*id)));
        let Some((best, lineage, best_announcement)) = best else { return };
        let shares_lineage =
            |(id, from, announcement): &&(NodeId, tierce_ring::RingId, NodeAnnouncement)| {
                let together = from == lineage
                    && !announcement.is_newly_started
                    && !best_announcement.is_newly_started;
                id == best || together && announcement.stamp.is_some()
            };
        let (up_to_date, joiners): (Vec<_>, Vec<_>) =
            announcements.iter().partition(|announcement| shares_lineage(announcement));
        let incumbent = up_to_date.iter().find(|(_, _, announcement)| announcement.is_coordinator);
        self.coordinator_id = incumbent.or(up_to_date.first()).map(|(id, _, _)| *id);
        self.joining_node_ids = joiners.iter().map(|(id, _, _)| id.0).collect();
        self.is_resynchronizing = false;
        self.unsent_snapshot_chunks.clear();
        self.received_snapshot_bytes.clear();
        let is_up_to_date = up_to_date.iter().any(|(id, _, _)| *id == self.id);
        self.is_snapshot_in_flight = is_up_to_date && !joiners.is_empty();
        if !is_up_to_date {
            self.stop_local_agent("the site continued in another partition without this node");
            self.replica.start_awaiting_snapshot();
            self.fail_pending_releases();
            self.pending_effects.push_back(Effect::CancelOperations);
            self.running_operations.clear();
            self.running_fencings.clear();
            return self.update_coordinator_role();
        }
        if up_to_date.first().is_some_and(|(id, _, _)| *id == self.id) && !joiners.is_empty() {
            self.send_snapshot();
        }
        self.record_membership_in_cib();
        self.update_coordinator_role();
    }

    fn record_membership_in_cib(&mut self) {
        let members: Vec<(u32, String)> = self.member_names().into_iter().collect();
        let ring = self.ring_quorum_state();
        let joining = if self.is_resynchronizing { &[][..] } else { &self.joining_node_ids };
        self.replica.record_membership(&members, joining, ring);
    }

    fn send_snapshot(&mut self) {
        let Some(stamp) = self.replica.stamp() else { return };
        let bytes = match self.replica.encode_snapshot() {
            Ok(bytes) => bytes,
            Err(e) => {
                return self.raise_alarm(format!("cannot encode the CIB for joining nodes: {e}"));
            }
        };
        let (ring, count) =
            (self.ring_quorum_state().ring_seq, bytes.chunks(MAX_CHUNK_BYTES).count());
        let chunks = bytes.chunks(MAX_CHUNK_BYTES).enumerate().map(|(n, chunk)| {
            let (bytes, is_last) = (chunk.to_vec(), n + 1 == count);
            Message::SnapshotChunk { ring_seq: ring, bytes, is_last, stamp }
        });
        self.unsent_snapshot_chunks = chunks.collect();
        self.send_next_snapshot_chunk();
    }

    fn send_next_snapshot_chunk(&mut self) {
        if let Some(chunk) = self.unsent_snapshot_chunks.pop_front() {
            let is_last = self.unsent_snapshot_chunks.is_empty();
            self.submit_to_ring(&chunk, if is_last { Guarantee::Safe } else { Guarantee::Agreed });
        }
    }

    /// Creates the controller if this node has become the coordinator, and drops it if the node is
    /// no longer the coordinator.
    fn update_coordinator_role(&mut self) {
        let before = self.role();
        let coordinates =
            self.coordinator_id == Some(self.id) && !self.replica.is_awaiting_snapshot();
        if !coordinates {
            self.controller = None;
            self.lost_tickets_of_requested_plan = None;
        } else if self.controller.is_none() {
            self.inherit_running_fencings();
            // Derive the first call id from the ring's sequence number, which only grows. So this
            // controller does not reuse the call ids of an earlier one.
            self.controller = Some(Controller::new(
                self.ring_quorum_state().ring_seq << 24,
                self.releasing_tickets(),
            ));
        }
        if self.role() != before {
            self.pending_effects.push_back(Effect::RoleChanged(self.role()));
        }
    }

    fn submit_quorum_change_to_cib(&mut self) {
        let quorate = self.ring_quorum_state().is_quorate;
        let known = is_true(self.replica.cib().root().attr("have-quorum"));
        if self.controller.is_some() && known != quorate {
            // Tracking the tag delays the next plan until the CIB shows the new quorum state. A
            // plan based on the old state could fence nodes without quorum.
            let tag = self.submit_status_in_ring(vec![StatusChange::Quorum(quorate)]);
            self.message_tags_blocking_plan.insert(tag);
        }
    }

    fn request_replan(&mut self, clock: ClockReading, reason: String) {
        self.step_controller(clock, controller::Input::ClusterChanged { reason });
    }

    fn step_controller(&mut self, clock: ClockReading, input: controller::Input) {
        let Some(controller) = &mut self.controller else { return };
        controller.step(clock.monotonic, input);
        let effects: Vec<_> = std::iter::from_fn(|| controller.poll_effect()).collect();
        for effect in effects {
            self.apply_controller_effect(clock, effect);
        }
    }

    fn apply_controller_effect(&mut self, clock: ClockReading, effect: controller::Effect) {
        let (call, to, command) = match effect {
            controller::Effect::RequestPlan { lost_tickets: lost, .. } => {
                return self.lost_tickets_of_requested_plan = Some(lost);
            }
            controller::Effect::WriteStatus(change) => {
                let tag = self.submit_to_ring(&Message::Status(vec![change]), Guarantee::Agreed);
                self.message_tags_blocking_plan.insert(tag);
                return;
            }
            controller::Effect::Notify(event) => {
                if let ControllerEvent::FencingAbandoned { node, attempts } = &event {
                    self.handle_fencing_abandoned(node, *attempts);
                }
                let release = match &event {
                    ControllerEvent::TicketReleased { ticket } => Some((ticket.clone(), Ok(()))),
                    ControllerEvent::ReleaseFailed { ticket, still_active } => {
                        Some((ticket.clone(), Err(still_active.clone())))
                    }
                    _ => None,
                };
                if let Some((ticket, result)) = release {
                    self.submit_to_ring(
                        &Message::ReleaseFinished { ticket, result },
                        Guarantee::Agreed,
                    );
                }
                return self.pending_effects.push_back(Effect::ControllerEvent(event));
            }
            controller::Effect::Fence { call, node, action } => {
                return self.start_fencing(clock, call.0, node, action);
            }
            controller::Effect::Execute { call, node, operation } => {
                (call, node, NodeCommand::Operation(operation))
            }
            controller::Effect::CancelRecurring { call, node, rsc, task, interval_ms } => {
                (call, node, NodeCommand::CancelRecurring { rsc, task, interval_ms })
            }
            controller::Effect::Interrupt { call, node } => {
                (call, node, NodeCommand::Interrupt { call: call.0 })
            }
            controller::Effect::Leave { call, node } => (call, node, NodeCommand::Leave),
        };
        // Compute the history change that accompanies the command. A new operation may be recorded
        // as pending. A cancelled recurring operation is removed, or the next plan would assume
        // that it still runs.
        let pending = match &command {
            NodeCommand::Operation(operation) => {
                operation.pending_status_change(clock.wall.epoch_seconds())
            }
            NodeCommand::CancelRecurring { rsc, task, interval_ms: interval } => {
                let (node, rsc, task) = (to.clone(), rsc.clone(), task.clone());
                Some(StatusChange::Cancelled { node, rsc, task, interval_ms: *interval })
            }
            _ => None,
        };
        let pending = pending.map(Box::new);
        self.submit_to_ring(
            &Message::Command { call: call.0, to, command, pending_change: pending },
            Guarantee::Agreed,
        );
    }
}
