//! One member's task. It owns the protocol state machine (the "core"), passes inputs to it, and
//! carries out its effects.

pub(crate) mod diagnostics;
mod event_loop;
mod key_list;
mod key_replacement;
pub(crate) mod links;
mod writes;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tierce_link::{Identity, Link, LinkEvent, Name, Role as LinkRole, SendError};
use tierce_remedy::remedy;
use tierce_sys::priority::PriorityRuntime;
use tierce_ticket::command::{Command, CommandOutcome, Refusal, RefusalCode};
use tierce_ticket::configuration::Role;
use tierce_ticket::holder::HolderCommand;
use tierce_ticket::ids::{LogIndex, MemberName, PersistId, RequestId, SessionId};
use tierce_ticket::ledger::Ledger;
use tierce_ticket::member::{Alarm, Effect, Input, Member, StoreOrigin};
use tierce_ticket::message::{Envelope, Lane, Message};
use tierce_ticket::registry::RegistryEvent;
use tierce_ticket::time::ClockReadings;
use tierce_wire::Channel;
use tokio::sync::{mpsc, oneshot};

use crate::clocks;
use crate::disk_probe::DiskProbe;
use crate::host::{ConfiguredPeer, MemberOptions};
use crate::journal::Journal;
use crate::key::SigningKey;
use crate::machine::MachineRecord;

/// Limits the journal writes that one member has submitted and that are not yet durable. Further
/// writes are queued, and the core limits their number.
pub(crate) const MAX_OUTSTANDING_WRITES: usize = 1_024;
/// Two events for each of 16,384 tickets, plus headroom.
const EVENT_QUEUE_CAPACITY: usize = 40_960;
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
    /// The peer has connected, or answers again.
    PeerUp { name: MemberName, rtt: Duration },
    /// The peer has disconnected, or has stopped answering.
    PeerDown { name: MemberName, reason: String },
    /// The member has stopped for good (R6). A site's agent must go into the safe state and exit.
    /// At an arbitrator, only this tenant is affected.
    Fatal(String),
}

type InspectFn = Box<dyn FnOnce(&Member, ClockReadings) + Send>;

pub(crate) enum TaskInput {
    Link(LinkEvent),
    Core(Box<Input>),
    SetPeerAddresses(Vec<ConfiguredPeer>),
    Command(Command, oneshot::Sender<CommandOutcome>),
    Inspect(InspectFn),
    Diagnostic(diagnostics::DiagnosticInput),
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
    _lease_runtime: Arc<PriorityRuntime>,
    counters: Arc<MemberCounters>,
    signing_key: Arc<SigningKey>,
}

impl std::fmt::Debug for TaskInput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            TaskInput::Link(_) => "Link",
            TaskInput::Core(_) => "Core",
            TaskInput::SetPeerAddresses(_) => "SetPeerAddresses",
            TaskInput::Command(..) => "Command",
            TaskInput::Diagnostic(_) => "Diagnostic",
            TaskInput::QueryLinks(_) => "QueryLinks",
            TaskInput::Inspect(_) => "Inspect",
            TaskInput::Shutdown(_) => "Shutdown",
        })
    }
}

impl MemberHandle {
    pub(crate) fn new(
        input: mpsc::Sender<TaskInput>,
        lease_runtime: Arc<PriorityRuntime>,
        counters: Arc<MemberCounters>,
        signing_key: Arc<SigningKey>,
    ) -> Self {
        Self { input_tx: input, _lease_runtime: lease_runtime, counters, signing_key }
    }

    /// Returns a secret that lasts as long as the store, and is the same at all nodes of a site.
    /// Secrets for different purposes say nothing about each other.
    pub fn derive_secret(&self, purpose: &str) -> [u8; 32] {
        self.signing_key.derive_secret(purpose)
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
    ///
    /// The closure delays renewals. It must only copy data out, without I/O or locks.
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
        self.input_tx.try_send(TaskInput::Core(Box::new(input))).map_err(|_| MemberUnavailable)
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
            self.input_tx.closed().await;
        }
    }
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
    /// The connected peers that also answer.
    reachable_peers: BTreeSet<MemberName>,
    peer_connectivity: links::PeerConnectivity,
    /// These addresses are tried first, because those in the ledger may be outdated.
    configured_peers: Vec<ConfiguredPeer>,
    dialled_addresses: BTreeMap<MemberName, Vec<String>>,
    pending_command_replies: HashMap<RequestId, oneshot::Sender<CommandOutcome>>,
    next_request_id: RequestId,
    last_acked_write: PersistId,
    writes_in_flight: VecDeque<writes::InFlightWrite>,
    queued_writes: VecDeque<writes::QueuedWrite>,
    deferred_messages: VecDeque<writes::DeferredMessage>,
    disk_probe: DiskProbe,
    outdated_machine_record: Option<MachineRecord>,
    fatal_error: Option<String>,
    key_list_tx: Option<tokio::sync::watch::Sender<Vec<u8>>>,
    diagnostics: diagnostics::DiagnosticState,
}

impl MemberTask {
    pub(crate) fn new(
        (member, key): (Member, Arc<SigningKey>),
        identity: Identity,
        link: Link,
        journal: Journal,
        disk_probe: DiskProbe,
        options: &MemberOptions,
    ) -> (Self, mpsc::Receiver<MemberEvent>, Arc<MemberCounters>) {
        let has_moved = member.settings().store_origin == StoreOrigin::OtherMachine;
        let (events, receiver) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let counters = Arc::new(MemberCounters::default());
        let mut task = Self {
            member,
            signing_key: key,
            identity,
            link,
            journal,
            event_tx: events,
            counters: counters.clone(),
            connected_peers: BTreeSet::new(),
            reachable_peers: BTreeSet::new(),
            peer_connectivity: BTreeMap::new(),
            configured_peers: Vec::new(),
            dialled_addresses: BTreeMap::new(),
            pending_command_replies: HashMap::new(),
            next_request_id: RequestId(1),
            last_acked_write: PersistId(0),
            writes_in_flight: VecDeque::new(),
            queued_writes: VecDeque::new(),
            deferred_messages: VecDeque::new(),
            disk_probe,
            outdated_machine_record: has_moved.then(|| MachineRecord::beside(&options.store_dir)),
            fatal_error: None,
            key_list_tx: None,
            diagnostics: diagnostics::DiagnosticState::default(),
        };
        task.set_configured_peers(options.peers.clone());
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
    /// marker never lags behind what peers know. Only a verified store may be marked, because any
    /// other might be a rolled-back copy or a clone.
    fn mark_not_rolled_back_if_active(&mut self) {
        if self.member.is_store_verified() {
            self.journal.mark_not_rolled_back(self.member.durable_record_count());
            if let Some(record) = self.outdated_machine_record.take() {
                tierce_sys::task::spawn_blocking(move || record.accept_move());
            }
        }
    }

    fn dispatch_task_input(&mut self, input: TaskInput) {
        match input {
            TaskInput::Link(event) => self.handle_link_event(event),
            TaskInput::Core(input) => self.step_core(*input),
            TaskInput::SetPeerAddresses(peers) => self.set_configured_peers(peers),
            TaskInput::Command(command, reply) => {
                let request = self.next_request_id;
                self.next_request_id = RequestId(request.0 + 1);
                self.pending_command_replies.insert(request, reply);
                self.step_core(Input::Command { request, command });
            }
            TaskInput::Inspect(inspect) => inspect(&self.member, clocks::now()),
            TaskInput::Diagnostic(input) => self.handle_diagnostic_input(input),
            TaskInput::QueryLinks(reply) => drop(reply.send(self.current_connectivity())),
            TaskInput::Shutdown(_) => {}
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
            Ok((Channel::Diagnostics, body)) => self.handle_diagnostic_frame(peer, &from, body),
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

    fn execute_effects(&mut self) {
        while let Some(effect) = self.member.poll_effect() {
            match effect {
                Effect::Persist { id, records } => self.persist_records(id, false, &records),
                Effect::Checkpoint { id, records } => self.persist_records(id, true, &records),
                Effect::Send { to, lane, envelope, after_persist: after } => match after {
                    Some(after) if after > self.last_acked_write => {
                        self.defer_message(after, to, lane, envelope);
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
                    if events.contains(&RegistryEvent::KeyListChanged) {
                        self.sync_key_list_to_link();
                    }
                    self.emit_event(MemberEvent::EntryApplied { index, wall_ms, events });
                }
                Effect::RegistryReplaced => {
                    self.sync_removed_members_to_link();
                    self.sync_key_list_to_link();
                    self.emit_event(MemberEvent::RegistryReplaced);
                }
                Effect::Reconfigured => {
                    self.sync_timers_to_link();
                    self.sync_key_list_to_link();
                    self.dial_ledger_members();
                    self.broadcast_connected_peers();
                    self.broadcast_headroom();
                    self.broadcast_description();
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
}

fn peer_member_name(peer: &Identity) -> Option<MemberName> {
    peer.name.as_str().parse().ok()
}
