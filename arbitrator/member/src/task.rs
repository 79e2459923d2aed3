//! One member's task. It owns the protocol state machine (the "core"), passes inputs to it, and
//! carries out its effects.

pub(crate) mod authority;
mod event_loop;
pub(crate) mod links;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tierce_link::{Identity, Link, LinkEvent, Name, PeerToDial, Role as LinkRole, SendError};
use tierce_remedy::remedy;
use tierce_store::{OwnedRecord, SubmitError};
use tierce_ticket::command::{Command, CommandOutcome, Refusal, RefusalCode};
use tierce_ticket::configuration::Role;
use tierce_ticket::durable::MemberRecord;
use tierce_ticket::holder::{HealthSignal, HolderCommand};
use tierce_ticket::ids::{LogIndex, MemberName, PersistId, RequestId, SessionId};
use tierce_ticket::ledger::Ledger;
use tierce_ticket::limits::MAX_ADDRESSES_PER_MEMBER;
use tierce_ticket::member::{Alarm, Effect, Input, Member, Participation};
use tierce_ticket::message::{Envelope, Lane, Message};
use tierce_ticket::registry::RegistryEvent;
use tierce_ticket::time::ClockReadings;
use tierce_wire::Channel;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant as TokioInstant;

use crate::clocks;
use crate::host::{ConfiguredPeer, MEMBER_RECORD_KIND, peer_identity};
use crate::journal::{Journal, JournalCompletion};
use crate::key::SigningKey;

/// Limits the journal writes that one member has submitted and that are not yet durable. Further
/// writes are queued. If that queue also exceeds this limit, the disk cannot keep up, and the
/// member stops.
pub(crate) const MAX_OUTSTANDING_WRITES: usize = 1_024;
/// Two events for each of 16,384 tickets, plus headroom.
const EVENT_QUEUE_CAPACITY: usize = 40_960;
/// Limits the messages that wait for a journal write. Further ones are dropped.
const MAX_DEFERRED_MESSAGES: usize = 8_192;
const MAX_IDLE_SLEEP: Duration = Duration::from_hours(1);
/// Bounds the wait for a new leader at shutdown. A transfer takes a few round trips and writes.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_millis(500);
pub(crate) const CLOSE_WRITE_ID: u64 = u64::MAX;

/// What a member reports to the process that hosts it. If the event queue is full, the event is
/// dropped; if it was a `HolderCommand`, the member also stops.
#[derive(Debug)]
pub enum MemberEvent {
    /// The process must carry this command out for the local ticket holder.
    HolderCommand(HolderCommand),
    EntryApplied {
        index: LogIndex,
        /// The leader's wall clock for this entry, in Unix milliseconds.
        wall_ms: u64,
        events: Vec<RegistryEvent>,
    },
    /// A condition that needs an operator's attention. The task has already logged it.
    Alarm(Alarm),
    /// `None` while no leader is known.
    LeaderChanged(Option<MemberName>),
    /// Voters, addresses or lease times changed.
    Reconfigured,
    /// A peer claims that the local certificate is revoked. The receiver should confirm this with
    /// the authority.
    OwnCertificateReportedRevoked,
    /// The registry was replaced by a snapshot.
    RegistryReplaced,
    /// The receiver must power off all machines of the site, and report the proof with
    /// [`Input::PowerOffConfirmed`].
    PowerOffSite {
        site: MemberName,
        /// The sessions that end once all machines of the site are powered off.
        sessions: BTreeSet<SessionId>,
    },
    PeerUp {
        name: MemberName,
        /// Measured during the handshake.
        rtt: Duration,
    },
    PeerDown {
        name: MemberName,
        reason: String,
    },
    /// The member has stopped for good (R6). A site's agent must go into the safe state and exit.
    /// At an arbitrator, only this tenant is affected.
    Fatal(String),
}

type InspectFn = Box<dyn FnOnce(&Member, ClockReadings) + Send>;

pub(crate) enum TaskInput {
    Link(LinkEvent),
    Core(Input),
    SetPeerAddresses(Vec<ConfiguredPeer>),
    Command(Command, oneshot::Sender<CommandOutcome>),
    Inspect(InspectFn),
    Authority(authority::CaMigrationInput),
    QueryLinks(oneshot::Sender<links::PeerConnectivity>),
    Shutdown(oneshot::Sender<()>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the member's queue is full or the member has stopped; the input was not accepted; try again \
     or check the member's alarms"
)]
pub struct MemberUnavailable;

#[derive(Debug, Default)]
pub struct MemberCounters {
    messages_in: AtomicU64,
    messages_out: AtomicU64,
    malformed_messages: AtomicU64,
    send_failures: AtomicU64,
    lease_renewals_received: AtomicU64,
    journal_writes: AtomicU64,
    avg_write_latency_us: AtomicU64,
    core_steps: AtomicU64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberCountersSnapshot {
    pub messages_in: u64,
    pub messages_out: u64,
    /// Counts received messages that could not be decoded.
    pub malformed_messages: u64,
    /// Excludes messages that were skipped because the peer was known to be disconnected.
    pub send_failures: u64,
    /// Counts peers' lease renewal requests, whether or not they are granted.
    pub lease_renewals_received: u64,
    pub journal_writes: u64,
    /// An exponentially weighted moving average, with a weight of 1/8 for each new write.
    pub avg_write_latency_us: u64,
    pub core_steps: u64,
}

impl MemberCounters {
    fn increment(counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::Relaxed);
    }

    pub fn snapshot(&self) -> MemberCountersSnapshot {
        let read = |c: &AtomicU64| c.load(Ordering::Relaxed);
        MemberCountersSnapshot {
            messages_in: read(&self.messages_in),
            messages_out: read(&self.messages_out),
            malformed_messages: read(&self.malformed_messages),
            send_failures: read(&self.send_failures),
            lease_renewals_received: read(&self.lease_renewals_received),
            journal_writes: read(&self.journal_writes),
            avg_write_latency_us: read(&self.avg_write_latency_us),
            core_steps: read(&self.core_steps),
        }
    }
}

/// All clones address the same member task.
#[derive(Clone, Debug)]
pub struct MemberHandle {
    input_tx: mpsc::Sender<TaskInput>,
    counters: Arc<MemberCounters>,
}

impl std::fmt::Debug for TaskInput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            TaskInput::Link(_) => "Link",
            TaskInput::Core(_) => "Core",
            TaskInput::SetPeerAddresses(_) => "SetPeerAddresses",
            TaskInput::Command(..) => "Command",
            TaskInput::Authority(_) => "Authority",
            TaskInput::QueryLinks(_) => "QueryLinks",
            TaskInput::Inspect(_) => "Inspect",
            TaskInput::Shutdown(_) => "Shutdown",
        })
    }
}

impl MemberHandle {
    pub(crate) fn new(input: mpsc::Sender<TaskInput>, counters: Arc<MemberCounters>) -> Self {
        Self { input_tx: input, counters }
    }

    /// Waits for the command's outcome. No timeout is needed, because the protocol core has its
    /// own. The outcome is `Unknown` if the member stops after the command was queued.
    pub async fn execute_command(&self, command: Command) -> CommandOutcome {
        let unknown_outcome =
            || CommandOutcome::Unknown { reason: "the member has ended".to_owned() };
        let (reply, outcome) = oneshot::channel();
        if self.input_tx.send(TaskInput::Command(command, reply)).await.is_err() {
            return CommandOutcome::Refused(Refusal {
                code: RefusalCode::NoQuorum,
                reason: "the member has ended".to_owned(),
                remedy: remedy!("look at its log"),
            });
        }
        outcome.await.unwrap_or_else(|_| unknown_outcome())
    }

    /// Runs the closure inside the member's task, and returns `None` if the member has stopped. The
    /// task that receives the member's events should spawn this call instead of awaiting it,
    /// because the event queue could overflow while it waits.
    pub async fn inspect<R: Send + 'static>(
        &self,
        inspect: impl FnOnce(&Member, ClockReadings) -> R + Send + 'static,
    ) -> Option<R> {
        let (reply, result) = oneshot::channel();
        let inspect: InspectFn = Box::new(move |member, now| {
            let _ = reply.send(inspect(member, now));
        });
        self.input_tx.send(TaskInput::Inspect(inspect)).await.ok()?;
        result.await.ok()
    }

    /// Queues an input for the protocol core without waiting.
    ///
    /// # Errors
    ///
    /// Fails if the input queue is full or the member has stopped.
    pub fn try_send_core_input(&self, input: Input) -> Result<(), MemberUnavailable> {
        self.input_tx.try_send(TaskInput::Core(input)).map_err(|_| MemberUnavailable)
    }

    /// Passes on the peers' addresses after the configuration file was reloaded.
    ///
    /// # Errors
    ///
    /// Fails if the input queue is full or the member has stopped.
    pub fn set_peer_addresses(&self, peers: Vec<ConfiguredPeer>) -> Result<(), MemberUnavailable> {
        self.input_tx.try_send(TaskInput::SetPeerAddresses(peers)).map_err(|_| MemberUnavailable)
    }

    pub fn counters(&self) -> MemberCountersSnapshot {
        self.counters.snapshot()
    }

    /// Ends the member's task after its last write. Its leases expire by themselves. A leader first
    /// transfers leadership, so that the others need not wait for an election.
    pub async fn shutdown(&self) {
        let is_transferring =
            |m: &Member, _| m.ledger().is_some_and(Ledger::is_transferring_leadership);
        if self.try_send_core_input(Input::TransferLeadership).is_ok() {
            let deadline = Instant::now() + LEADERSHIP_TRANSFER_TIMEOUT;
            while self.inspect(is_transferring).await == Some(true) && Instant::now() < deadline {
                tokio::time::sleep(LEADERSHIP_TRANSFER_TIMEOUT / 100).await;
            }
        }
        let (done_tx, done_rx) = oneshot::channel();
        if self.input_tx.send(TaskInput::Shutdown(done_tx)).await.is_ok() {
            let _ = done_rx.await;
        }
    }
}

struct InFlightWrite {
    id: u64,
    submitted_at: Instant,
}

/// Must not be sent until `required_write` is durable.
struct DeferredMessage {
    required_write: PersistId,
    to: MemberName,
    lane: Lane,
    envelope: Envelope,
}

/// Waits in the task until the journal's own queue has room.
struct QueuedWrite {
    id: u64,
    is_checkpoint: bool,
    records: Vec<OwnedRecord>,
}

pub(crate) struct MemberTask {
    member: Member,
    signing_key: Arc<SigningKey>,
    identity: Identity,
    link: Link,
    journal: Journal,
    event_tx: mpsc::Sender<MemberEvent>,
    counters: Arc<MemberCounters>,
    connected_peers: BTreeSet<MemberName>,
    peer_connectivity: links::PeerConnectivity,
    /// These addresses are tried first, because those in the ledger may be outdated.
    configured_peers: Vec<ConfiguredPeer>,
    dialled_addresses: BTreeMap<MemberName, Vec<String>>,
    pending_command_replies: HashMap<RequestId, oneshot::Sender<CommandOutcome>>,
    next_request_id: RequestId,
    last_acked_write: PersistId,
    writes_in_flight: VecDeque<InFlightWrite>,
    queued_writes: VecDeque<QueuedWrite>,
    deferred_messages: VecDeque<DeferredMessage>,
    is_journal_probe_in_flight: bool,
    next_journal_probe_at: Option<TokioInstant>,
    fatal_error: Option<String>,
    ca_migration: authority::CaMigrationState,
}

impl MemberTask {
    pub(crate) fn new(
        (member, key): (Member, Arc<SigningKey>),
        identity: Identity,
        link: Link,
        journal: Journal,
        peers: &[ConfiguredPeer],
    ) -> (Self, mpsc::Receiver<MemberEvent>, Arc<MemberCounters>) {
        let (events, receiver) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let counters = Arc::new(MemberCounters::default());
        let is_site = identity.role == LinkRole::Site;
        let mut task = Self {
            member,
            signing_key: key,
            identity,
            link,
            journal,
            event_tx: events,
            counters: counters.clone(),
            connected_peers: BTreeSet::new(),
            peer_connectivity: BTreeMap::new(),
            configured_peers: Vec::new(),
            dialled_addresses: BTreeMap::new(),
            pending_command_replies: HashMap::new(),
            next_request_id: RequestId(1),
            last_acked_write: PersistId(0),
            writes_in_flight: VecDeque::new(),
            queued_writes: VecDeque::new(),
            deferred_messages: VecDeque::new(),
            is_journal_probe_in_flight: false,
            next_journal_probe_at: is_site.then(TokioInstant::now),
            fatal_error: None,
            ca_migration: authority::CaMigrationState::default(),
        };
        task.set_configured_peers(peers.to_vec());
        (task, receiver, counters)
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(crate) fn event_sender(&self) -> mpsc::Sender<MemberEvent> {
        self.event_tx.clone()
    }

    fn step_core(&mut self, input: Input) {
        MemberCounters::increment(&self.counters.core_steps);
        self.member.step(clocks::now(), input);
        self.mark_not_rolled_back_if_active();
    }

    /// Must run before any message tells a peer about newly durable records, so that the boot
    /// marker never lags behind what peers know. Only an active member may be marked, because any
    /// other member's store might be a rolled-back copy.
    fn mark_not_rolled_back_if_active(&mut self) {
        if *self.member.participation() == Participation::Active {
            self.journal.mark_not_rolled_back(self.member.durable_record_count());
        }
    }

    fn dispatch_task_input(&mut self, input: TaskInput) {
        match input {
            TaskInput::Link(event) => self.handle_link_event(event),
            TaskInput::Core(input) => self.step_core(input),
            TaskInput::SetPeerAddresses(peers) => self.set_configured_peers(peers),
            TaskInput::Command(command, reply) => {
                let request = self.next_request_id;
                self.next_request_id = RequestId(request.0 + 1);
                self.pending_command_replies.insert(request, reply);
                self.step_core(Input::Command { request, command });
            }
            TaskInput::Inspect(inspect) => inspect(&self.member, clocks::now()),
            TaskInput::Authority(input) => _ = self.handle_ca_migration_input(input),
            TaskInput::QueryLinks(reply) => drop(reply.send(self.peer_connectivity.clone())),
            TaskInput::Shutdown(_) => {}
        }
    }

    fn handle_link_event(&mut self, event: LinkEvent) {
        match event {
            LinkEvent::Up { peer, rtt, alpn, .. } => {
                let Some(name) = peer_member_name(&peer) else { return };
                self.connected_peers.insert(name.clone());
                let version = String::from_utf8_lossy(&alpn);
                tracing::info!(
                    peer = %name,
                    rtt_ms = rtt.as_millis() as u64,
                    %version,
                    "connected"
                );
                self.emit_event(MemberEvent::PeerUp { name: name.clone(), rtt });
                self.step_core(Input::PeerUp(name));
                self.broadcast_connected_peers();
            }
            LinkEvent::Down { peer, reason, .. } => {
                let Some(name) = peer_member_name(&peer) else { return };
                self.connected_peers.remove(&name);
                self.peer_connectivity.remove(&name);
                self.broadcast_connected_peers();
                let reason_text = reason.as_str().to_owned();
                tracing::warn!(peer = %name, reason = reason_text, "connection lost");
                self.emit_event(MemberEvent::PeerDown { name: name.clone(), reason: reason_text });
                self.step_core(Input::PeerDown(name));
            }
            LinkEvent::Datagram { peer, bytes } | LinkEvent::Frame { peer, bytes } => {
                self.dispatch_received_message(&peer, &bytes);
            }
            LinkEvent::Refused { .. } => {
                self.notify_core_if_revoked();
                self.emit_event(MemberEvent::OwnCertificateReportedRevoked);
            }
        }
    }

    fn notify_core_if_revoked(&mut self) {
        if self.link.is_local_certificate_revoked(&self.identity.tenant) {
            self.step_core(Input::CertificatesRevoked);
        }
    }

    fn dispatch_received_message(&mut self, peer: &Identity, bytes: &Bytes) {
        let Some(from) = peer_member_name(peer) else { return };
        let accepted = match tierce_wire::split_frame(bytes) {
            Ok((Channel::Links, body)) => self.store_connectivity_report(&from, body),
            Ok((Channel::Authority, body)) => self.handle_ca_migration_frame(&from, body),
            Ok((Channel::Protocol, _)) | Err(_) => {
                return self.handle_protocol_frame(peer, from, bytes);
            }
        };
        if accepted.is_none() {
            MemberCounters::increment(&self.counters.malformed_messages);
        }
    }

    fn handle_protocol_frame(&mut self, peer: &Identity, from: MemberName, bytes: &[u8]) {
        let decoded = match tierce_wire::decode_envelope(bytes) {
            Ok(d) => d,
            Err(e) => {
                // A faulty peer may send thousands of malformed messages, so log only when the
                // count reaches a power of two.
                let before = self.counters.malformed_messages.fetch_add(1, Ordering::Relaxed);
                if (before + 1).is_power_of_two() {
                    tracing::warn!(
                        peer = %from,
                        malformed = before + 1,
                        "dropped a malformed message: {e}"
                    );
                }
                return;
            }
        };
        tierce_trace::hlc_observe_from(decoded.hlc, from.as_str());
        MemberCounters::increment(&self.counters.messages_in);
        if let Message::Hello(hello) = &decoded.envelope.message {
            let certified_role = match peer.role {
                LinkRole::Site => Role::Site,
                LinkRole::Arbitrator => Role::Arbitrator,
            };
            if hello.role != certified_role {
                tracing::warn!(
                    peer = %from,
                    "peer claims the role {}, but its certificate has the role {certified_role}",
                    hello.role
                );
                return;
            }
        }
        if matches!(decoded.envelope.message, Message::Renew(_)) {
            MemberCounters::increment(&self.counters.lease_renewals_received);
        }
        if self.fits_memory_budget(&decoded.envelope.message) {
            self.step_core(Input::Received { from, envelope: decoded.envelope });
        }
    }

    fn handle_journal_completion(&mut self, completion: JournalCompletion) {
        if let JournalCompletion::Failed(reason) = completion {
            self.fatal_error = Some(reason);
            return;
        }
        self.step_core(Input::Healthy(HealthSignal::Journal));
        match completion {
            JournalCompletion::Write { write_id, last_seq } => {
                self.handle_write_ack(write_id, last_seq);
            }
            _ => self.is_journal_probe_in_flight = false,
        }
    }

    fn handle_write_ack(&mut self, id: u64, last_seq: u64) {
        while let Some(&InFlightWrite { id: oldest_id, submitted_at }) =
            self.writes_in_flight.front()
        {
            if oldest_id > id {
                break;
            }
            self.writes_in_flight.pop_front();
            MemberCounters::increment(&self.counters.journal_writes);
            let elapsed_us = u64::try_from(submitted_at.elapsed().as_micros()).unwrap_or(u64::MAX);
            let old = self.counters.avg_write_latency_us.load(Ordering::Relaxed);
            let smoothed = if old == 0 { elapsed_us } else { (old * 7 + elapsed_us) / 8 };
            self.counters.avg_write_latency_us.store(smoothed, Ordering::Relaxed);
        }
        self.last_acked_write = PersistId(id);
        self.step_core(Input::Persisted(PersistId(id)));
        if self.member.durable_record_count() != last_seq {
            let counted = self.member.durable_record_count();
            self.fatal_error = Some(format!(
                "the journal ends at record {last_seq}, but the member expected {counted}"
            ));
            return;
        }
        while let Some(oldest) = self.deferred_messages.front() {
            if oldest.required_write > self.last_acked_write {
                break;
            }
            if let Some(DeferredMessage { to, lane, envelope, .. }) =
                self.deferred_messages.pop_front()
            {
                self.send_message(&to, lane, &envelope);
            }
        }
        self.submit_queued_writes();
    }

    /// Submits a test write once per renewal period, because a site must keep proving that its
    /// journal accepts durable writes (R15). Does nothing on an arbitrator.
    fn probe_journal_if_due(&mut self) {
        let Some(due) = self.next_journal_probe_at else { return };
        if TokioInstant::now() < due {
            return;
        }
        let renewal_interval =
            self.member.ledger().map(|l| l.configuration().0.timing.renew_interval);
        let interval = renewal_interval.unwrap_or(Duration::from_secs(1));
        self.next_journal_probe_at = Some(TokioInstant::now() + interval);
        if !self.is_journal_probe_in_flight {
            match self.journal.submit_probe_write() {
                Ok(()) => self.is_journal_probe_in_flight = true,
                Err(e) => tracing::warn!("cannot queue a test write to the disk: {e}"),
            }
        }
    }

    fn execute_effects(&mut self) {
        while let Some(effect) = self.member.poll_effect() {
            match effect {
                Effect::Persist { id, records } => self.persist_records(id, false, &records),
                Effect::Checkpoint { id, records } => self.persist_records(id, true, &records),
                Effect::Send { to, lane, envelope, after_persist: after } => match after {
                    Some(after) if after > self.last_acked_write => {
                        if self.deferred_messages.len() < MAX_DEFERRED_MESSAGES {
                            self.deferred_messages.push_back(DeferredMessage {
                                required_write: after,
                                to,
                                lane,
                                envelope,
                            });
                        }
                    }
                    _ => self.send_message(&to, lane, &envelope),
                },
                Effect::HolderCommand(command) => {
                    self.emit_event(MemberEvent::HolderCommand(command));
                }
                Effect::CommandFinished { request, outcome } => {
                    if let Some(reply) = self.pending_command_replies.remove(&request) {
                        let _ = reply.send(outcome);
                    }
                }
                Effect::EntryApplied { index, wall_ms, events } => {
                    if events
                        .iter()
                        .any(|e| matches!(e, RegistryEvent::ConfigurationChanged { .. }))
                    {
                        self.sync_removed_members_to_link();
                    }
                    self.emit_event(MemberEvent::EntryApplied { index, wall_ms, events });
                }
                Effect::RegistryReplaced => {
                    self.sync_removed_members_to_link();
                    self.emit_event(MemberEvent::RegistryReplaced);
                }
                Effect::Reconfigured => {
                    self.dial_ledger_members();
                    self.broadcast_connected_peers();
                    self.emit_event(MemberEvent::Reconfigured);
                }
                Effect::LeaderChanged(leader) => {
                    tracing::info!(
                        leader = leader.as_ref().map_or("none", MemberName::as_str),
                        "ledger leader changed"
                    );
                    self.emit_event(MemberEvent::LeaderChanged(leader));
                }
                Effect::PowerOffSite { site, sessions } => {
                    self.emit_event(MemberEvent::PowerOffSite { site, sessions });
                }
                Effect::Alarm(alarm) => {
                    tracing::warn!("{alarm}");
                    self.emit_event(MemberEvent::Alarm(alarm));
                }
            }
        }
    }

    fn sync_removed_members_to_link(&self) {
        let Some(registry) = self.member.registry() else { return };
        let names = registry.former_members().filter_map(|name| Name::new(name.as_str()).ok());
        self.link.set_removed_members(&self.identity.tenant, names.collect());
    }

    fn emit_event(&mut self, event: MemberEvent) {
        let is_holder_command = matches!(event, MemberEvent::HolderCommand(_));
        if self.event_tx.try_send(event).is_err() && is_holder_command {
            self.fatal_error = Some(
                "a holder command was lost because the event queue is full or closed".to_owned(),
            );
        }
    }

    fn persist_records(&mut self, id: PersistId, is_checkpoint: bool, records: &[MemberRecord]) {
        let encode = |record: &MemberRecord| {
            let mut payload = postcard::to_stdvec(record)?;
            if *record == MemberRecord::SigningKey {
                payload.extend(self.signing_key.private_seed());
            }
            Ok::<_, postcard::Error>(OwnedRecord { kind: MEMBER_RECORD_KIND, payload })
        };
        match records.iter().map(encode).collect::<Result<Vec<_>, _>>() {
            Ok(records) => {
                self.queued_writes.push_back(QueuedWrite { id: id.0, is_checkpoint, records });
                self.submit_queued_writes();
            }
            Err(e) => self.fatal_error = Some(format!("a record cannot be encoded: {e}")),
        }
    }

    fn submit_queued_writes(&mut self) {
        while let Some(write) = self.queued_writes.pop_front() {
            let QueuedWrite { id, is_checkpoint, records } = write;
            let result = if self.writes_in_flight.len() >= MAX_OUTSTANDING_WRITES {
                Err(SubmitError::QueueFull(records))
            } else {
                self.journal.submit_write(id, is_checkpoint, records)
            };
            match result {
                Ok(()) => {
                    self.writes_in_flight
                        .push_back(InFlightWrite { id, submitted_at: Instant::now() });
                }
                Err(SubmitError::QueueFull(records)) => {
                    self.queued_writes.push_front(QueuedWrite { id, is_checkpoint, records });
                    if self.queued_writes.len() > MAX_OUTSTANDING_WRITES {
                        self.fatal_error =
                            Some("the disk does not keep up with the journal".to_owned());
                    }
                    return;
                }
                Err(e @ SubmitError::Stopped(_)) => {
                    self.fatal_error = Some(e.to_string());
                    return;
                }
            }
        }
    }

    fn send_message(&mut self, to: &MemberName, lane: Lane, envelope: &Envelope) {
        let (true, Ok(name)) = (self.connected_peers.contains(to), Name::new(to.as_str())) else {
            return; // not connected: the protocol sends again
        };
        let bytes = match tierce_wire::encode_envelope(tierce_trace::hlc_now(), envelope) {
            Ok(bytes) => Bytes::from(bytes),
            Err(e) => return tracing::error!(peer = %to, "cannot encode a message: {e}"),
        };
        let tenant = &self.identity.tenant;
        let sent = match lane {
            Lane::Datagram => match self.link.send_datagram(tenant, &name, bytes.clone()) {
                // An answer that names very many tickets may not fit into a datagram, so use the
                // stream.
                Err(SendError::TooLarge { .. }) => self.link.send_frame(tenant, &name, bytes),
                other => other,
            },
            Lane::Stream => self.link.send_frame(tenant, &name, bytes),
        };
        MemberCounters::increment(if sent.is_ok() {
            &self.counters.messages_out
        } else {
            &self.counters.send_failures
        });
    }

    /// Also updates the dialled addresses of all peers, including those in the ledger.
    fn set_configured_peers(&mut self, peers: Vec<ConfiguredPeer>) {
        self.configured_peers = peers;
        for peer in self.configured_peers.clone() {
            self.dial_peer(&peer.name, peer.role, &[]);
        }
        self.dial_ledger_members();
    }

    /// Dials every member of the ledger's newest configuration. Does nothing on an arbitrator,
    /// which never dials.
    fn dial_ledger_members(&mut self) {
        let Some(ledger) = self.member.ledger() else { return };
        let members: Vec<(MemberName, Role, Vec<String>)> = ledger
            .configuration()
            .0
            .members()
            .map(|(_, m)| (m.name.clone(), m.role, m.addresses.clone()))
            .collect();
        for (name, role, addresses) in members {
            self.dial_peer(&name, role, &addresses);
        }
    }

    /// `known_addresses` come from the ledger, and are tried after the configured ones.
    fn dial_peer(&mut self, name: &MemberName, role: Role, known_addresses: &[String]) {
        let configured = self
            .configured_peers
            .iter()
            .filter(|peer| peer.name == *name)
            .flat_map(|peer| &peer.addresses);
        let mut addresses: Vec<String> = configured.cloned().collect();
        for address in known_addresses {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses.truncate(MAX_ADDRESSES_PER_MEMBER);
        let is_local = name.as_str() == self.identity.name.as_str();
        if self.identity.role == LinkRole::Arbitrator || is_local || addresses.is_empty() {
            return;
        }
        if self
            .dialled_addresses
            .get(name)
            .is_some_and(|known_addresses| *known_addresses == addresses)
        {
            return;
        }
        let Some(identity) = peer_identity(&self.identity.tenant, role, name) else { return };
        match self.link.add_peer(PeerToDial { identity, addresses: addresses.clone() }) {
            Ok(()) => {
                self.dialled_addresses.insert(name.clone(), addresses);
            }
            Err(e) => tracing::error!(peer = %name, "cannot add the peer: {e}"),
        }
    }
}

fn peer_member_name(peer: &Identity) -> Option<MemberName> {
    peer.name.as_str().parse().ok()
}
