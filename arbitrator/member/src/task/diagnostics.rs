//! Echo probes, the check of a move's target, and the exchange of headroom and descriptions between
//! sites. No grant depends on them, so they bypass the protocol core and the ledger.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tierce_link::{Identity, Name, Role as LinkRole};
use tierce_ticket::configuration::Role;
use tierce_ticket::finding::Finding;
use tierce_ticket::headroom::HeadroomReport;
use tierce_ticket::ids::{MemberName, TicketName};
use tierce_ticket::time::HolderTime;
use tierce_wire::{Channel, encode_frame};
use tokio::sync::{mpsc, oneshot};

use super::{MemberHandle, MemberTask, MemberUnavailable, TaskInput};
use crate::clocks;
use crate::journal::Journal;

/// A description shares its stream with the ledger, so it is no larger than a part of a snapshot.
pub const MAX_DESCRIPTION_BYTES: usize = tierce_ticket::limits::SNAPSHOT_PART_BYTES;
const MOVE_CHECK_QUEUE_CAPACITY: usize = 1_024;

#[derive(Debug, Serialize, Deserialize)]
pub enum DiagnosticMessage {
    EchoRequest { sent_at: HolderTime },
    EchoResponse { sent_at: HolderTime, journal: JournalInfo },
    Headroom(HeadroomReport),
    Description(Arc<str>),
    MoveCheckRequest { id: u64, ticket: TicketName },
    MoveCheckResponse { id: u64, obstacle: Option<Finding> },
}

/// A site's request to test whether a move of `ticket` to or from this site would cut clients off.
#[derive(Debug)]
pub struct MoveCheckRequest {
    pub ticket: TicketName,
    from: MemberName,
    id: u64,
}

struct PendingMoveCheck {
    target: MemberName,
    reply: oneshot::Sender<Option<Finding>>,
}

/// A member's answer to a probe. Both times are on this member's clock.
#[derive(Clone, Debug)]
pub struct EchoResponse {
    pub from: MemberName,
    /// As the peer has returned it. The receiver must match it with a probe.
    pub sent_at: HolderTime,
    pub received_at: HolderTime,
    pub journal: JournalInfo,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct JournalInfo {
    /// The smoothed duration of durable writes, or the age of a stalled one.
    pub write_latency_us: u64,
    /// True if the nodes of a site keep the journal together.
    pub is_replicated: bool,
}

pub(crate) enum DiagnosticInput {
    Probe(HolderTime, mpsc::Sender<EchoResponse>),
    SetHeadroom(HeadroomReport),
    QueryHeadroom(oneshot::Sender<BTreeMap<MemberName, HeadroomReport>>),
    SetDescription(Arc<str>),
    QueryDescriptions(oneshot::Sender<BTreeMap<MemberName, Arc<str>>>),
    RequestMoveCheck(MemberName, TicketName, oneshot::Sender<Option<Finding>>),
    ListenForMoveChecks(mpsc::Sender<MoveCheckRequest>),
    RespondToMoveCheck(MoveCheckRequest, Option<Finding>),
}

#[derive(Default)]
pub(super) struct DiagnosticState {
    echo_listeners: Vec<mpsc::Sender<EchoResponse>>,
    /// The connected peers whose certificate is a site's.
    pub(super) connected_sites: BTreeSet<MemberName>,
    /// Includes this site.
    pub(super) headroom_by_site: BTreeMap<MemberName, HeadroomReport>,
    /// Includes this site.
    pub(super) descriptions_by_site: BTreeMap<MemberName, Arc<str>>,
    move_check_listener: Option<mpsc::Sender<MoveCheckRequest>>,
    pending_move_checks: BTreeMap<u64, PendingMoveCheck>,
    last_move_check_id: u64,
}

impl DiagnosticState {
    fn deliver_move_check(&self, request: MoveCheckRequest) {
        if let Some(listener) = &self.move_check_listener {
            let _ = listener.try_send(request);
        }
    }

    fn complete_move_check(&mut self, from: &MemberName, id: u64, obstacle: Option<Finding>) {
        if let Entry::Occupied(check) = self.pending_move_checks.entry(id)
            && check.get().target == *from
        {
            let _ = check.remove().reply.send(obstacle);
        }
    }
}

impl MemberHandle {
    /// Sends an echo probe to all members, including this one, and returns its `sent_at`.
    /// `listener` receives the responses to all probes until it is closed.
    pub async fn send_probe(&self, listener: mpsc::Sender<EchoResponse>) -> HolderTime {
        let sent_at = clocks::now().holder;
        let input = DiagnosticInput::Probe(sent_at, listener);
        let _ = self.input_tx.send(TaskInput::Diagnostic(input)).await;
        sent_at
    }

    /// Sends this site's headroom to the other sites, now and whenever they connect.
    ///
    /// # Errors
    ///
    /// Fails if the input queue is full or the member has stopped.
    pub fn publish_headroom(&self, report: HeadroomReport) -> Result<(), MemberUnavailable> {
        let input = TaskInput::Diagnostic(DiagnosticInput::SetHeadroom(report));
        self.input_tx.try_send(input).map_err(|_| MemberUnavailable)
    }

    /// Returns the last report of this site and of each connected one.
    pub async fn headroom_by_site(&self) -> BTreeMap<MemberName, HeadroomReport> {
        let (reply, reports) = oneshot::channel();
        let input = DiagnosticInput::QueryHeadroom(reply);
        let _ = self.input_tx.send(TaskInput::Diagnostic(input)).await;
        reports.await.unwrap_or_default()
    }

    /// Sends a description of this site's configuration to the other sites, now and whenever they
    /// connect. Arbitrators never get it. Sites ignore one above [`MAX_DESCRIPTION_BYTES`].
    pub async fn publish_description(&self, description: Arc<str>) {
        let input = DiagnosticInput::SetDescription(description);
        let _ = self.input_tx.send(TaskInput::Diagnostic(input)).await;
    }

    /// Returns the last description of this site and of each connected one.
    pub async fn descriptions_by_site(&self) -> BTreeMap<MemberName, Arc<str>> {
        let (reply, descriptions) = oneshot::channel();
        let input = DiagnosticInput::QueryDescriptions(reply);
        let _ = self.input_tx.send(TaskInput::Diagnostic(input)).await;
        descriptions.await.unwrap_or_default()
    }

    /// Asks `target`, which may be this site, for an obstacle to a move of `ticket`. Returns
    /// `None` if it has found none, or if this site has no link to it. The caller needs a timeout,
    /// because a request or a response can be lost.
    pub async fn request_move_check(
        &self,
        target: MemberName,
        ticket: TicketName,
    ) -> Option<Finding> {
        let (reply, obstacle) = oneshot::channel();
        let input = DiagnosticInput::RequestMoveCheck(target, ticket, reply);
        let _ = self.input_tx.send(TaskInput::Diagnostic(input)).await;
        obstacle.await.ok().flatten()
    }

    /// Returns the requests of [`Self::request_move_check`] for this site, from now on.
    pub async fn listen_for_move_checks(&self) -> mpsc::Receiver<MoveCheckRequest> {
        let (listener, requests) = mpsc::channel(MOVE_CHECK_QUEUE_CAPACITY);
        let input = DiagnosticInput::ListenForMoveChecks(listener);
        let _ = self.input_tx.send(TaskInput::Diagnostic(input)).await;
        requests
    }

    /// `obstacle` goes to another site, so it must contain no secret.
    pub async fn respond_to_move_check(
        &self,
        request: MoveCheckRequest,
        obstacle: Option<Finding>,
    ) {
        let input = DiagnosticInput::RespondToMoveCheck(request, obstacle);
        let _ = self.input_tx.send(TaskInput::Diagnostic(input)).await;
    }
}

impl MemberTask {
    pub(super) fn handle_diagnostic_input(&mut self, input: DiagnosticInput) {
        let local_name = self.member.settings().name.clone();
        match input {
            DiagnosticInput::Probe(sent_at, listener) => {
                let listeners = &mut self.diagnostics.echo_listeners;
                listeners.retain(|other| !other.is_closed() && !other.same_channel(&listener));
                listeners.push(listener);
                for peer in &self.connected_peers {
                    self.send_diagnostic(peer, &DiagnosticMessage::EchoRequest { sent_at });
                }
                self.deliver_echo(&local_name, sent_at, self.journal_info());
            }
            DiagnosticInput::SetHeadroom(report) => {
                self.diagnostics.headroom_by_site.insert(local_name, report);
                self.broadcast_headroom();
            }
            DiagnosticInput::QueryHeadroom(reply) => {
                let _ = reply.send(self.diagnostics.headroom_by_site.clone());
            }
            DiagnosticInput::SetDescription(description) => {
                self.diagnostics.descriptions_by_site.insert(local_name, description);
                self.broadcast_description();
            }
            DiagnosticInput::QueryDescriptions(reply) => {
                let _ = reply.send(self.diagnostics.descriptions_by_site.clone());
            }
            DiagnosticInput::RequestMoveCheck(target, ticket, reply) => {
                let state = &mut self.diagnostics;
                let is_local = target == local_name;
                if !is_local && !state.connected_sites.contains(&target) {
                    return;
                }
                // The clock keeps a restarted agent from taking a response to its predecessor.
                let now_us = (clocks::now().holder - HolderTime::default()).as_micros() as u64;
                let id = now_us.max(state.last_move_check_id + 1);
                state.last_move_check_id = id;
                state.pending_move_checks.retain(|_, check| !check.reply.is_closed());
                let check = PendingMoveCheck { target: target.clone(), reply };
                state.pending_move_checks.insert(id, check);
                if is_local {
                    state.deliver_move_check(MoveCheckRequest { ticket, from: local_name, id });
                } else {
                    let request = DiagnosticMessage::MoveCheckRequest { id, ticket };
                    self.send_diagnostic(&target, &request);
                }
            }
            DiagnosticInput::ListenForMoveChecks(listener) => {
                self.diagnostics.move_check_listener = Some(listener);
            }
            DiagnosticInput::RespondToMoveCheck(MoveCheckRequest { from, id, .. }, obstacle) => {
                if from == local_name {
                    self.diagnostics.complete_move_check(&from, id, obstacle);
                } else {
                    let response = DiagnosticMessage::MoveCheckResponse { id, obstacle };
                    self.send_diagnostic(&from, &response);
                }
            }
        }
    }

    /// Returns `None` if the frame is malformed.
    pub(super) fn handle_diagnostic_frame(
        &mut self,
        peer: &Identity,
        from: &MemberName,
        frame: &[u8],
    ) -> Option<()> {
        let is_between_sites = self.identity.role == LinkRole::Site
            && peer.role == LinkRole::Site
            && self.connected_peers.contains(from);
        match postcard::from_bytes(frame).ok()? {
            DiagnosticMessage::EchoRequest { sent_at } => {
                let journal = self.journal_info();
                let response = DiagnosticMessage::EchoResponse { sent_at, journal };
                self.send_diagnostic(from, &response);
            }
            DiagnosticMessage::EchoResponse { sent_at, journal } => {
                self.deliver_echo(from, sent_at, journal);
            }
            DiagnosticMessage::Headroom(report) if is_between_sites => {
                self.diagnostics.headroom_by_site.insert(from.clone(), report);
            }
            DiagnosticMessage::Description(text) if text.len() > MAX_DESCRIPTION_BYTES => {
                return None;
            }
            DiagnosticMessage::Description(text) if is_between_sites => {
                self.diagnostics.descriptions_by_site.insert(from.clone(), text);
            }
            DiagnosticMessage::MoveCheckRequest { id, ticket } if is_between_sites => {
                let request = MoveCheckRequest { ticket, from: from.clone(), id };
                self.diagnostics.deliver_move_check(request);
            }
            DiagnosticMessage::MoveCheckResponse { id, obstacle } => {
                self.diagnostics.complete_move_check(from, id, obstacle);
            }
            DiagnosticMessage::Headroom(_)
            | DiagnosticMessage::Description(_)
            | DiagnosticMessage::MoveCheckRequest { .. } => {}
        }
        Some(())
    }

    pub(super) fn broadcast_headroom(&self) -> Option<()> {
        let report = *self.diagnostics.headroom_by_site.get(&self.member.settings().name)?;
        self.send_to_sites(&DiagnosticMessage::Headroom(report))
    }

    pub(super) fn broadcast_description(&self) -> Option<()> {
        let text = self.diagnostics.descriptions_by_site.get(&self.member.settings().name)?;
        self.send_to_sites(&DiagnosticMessage::Description(text.clone()))
    }

    fn send_to_sites(&self, message: &DiagnosticMessage) -> Option<()> {
        for (_, peer) in self.member.ledger()?.configuration().0.members() {
            if peer.role == Role::Site && self.diagnostics.connected_sites.contains(&peer.name) {
                self.send_diagnostic(&peer.name, message);
            }
        }
        Some(())
    }

    fn journal_info(&self) -> JournalInfo {
        let stall = self.member.disk_stall(clocks::now()).unwrap_or_default();
        let average_us = self.counters.snapshot().avg_write_latency_us;
        JournalInfo {
            write_latency_us: average_us.max(stall.as_micros() as u64),
            is_replicated: matches!(self.journal, Journal::Site { .. }),
        }
    }

    fn deliver_echo(&self, from: &MemberName, sent_at: HolderTime, journal: JournalInfo) {
        for listener in &self.diagnostics.echo_listeners {
            let _ = listener.try_send(EchoResponse {
                from: from.clone(),
                sent_at,
                received_at: clocks::now().holder,
                journal,
            });
        }
    }

    /// Probes travel as datagrams, so that they are lost as often as renewals are.
    fn send_diagnostic(&self, to: &MemberName, message: &DiagnosticMessage) -> Option<()> {
        let (tenant, to) = (&self.identity.tenant, Name::new(to.as_str()).ok()?);
        let frame = encode_frame(Channel::Diagnostics, message).ok()?.into();
        match message {
            DiagnosticMessage::EchoRequest { .. } | DiagnosticMessage::EchoResponse { .. } => {
                self.link.send_datagram(tenant, &to, frame).ok()
            }
            _ => self.link.send_frame(tenant, &to, frame).ok(),
        }
    }
}
