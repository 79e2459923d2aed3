//! One member of one cluster. It combines the ledger, the promises, the registry, the failover
//! controller and the holder.
//!
//! The driver passes in each input with its clock readings, and takes the effects out in order. The
//! driver must:
//! - carry out `Persist` and `Checkpoint` in order, and report them with `Persisted`;
//! - hold back a `Send` until its `after_persist` write is reported;
//! - stop the process when a write fails (R6).
//!
//! This file has the state, the inputs and the effects. `step.rs` has the order of work in a step.
//! `join.rs` has founding and admission. `rollback.rs` detects older copies of stores.
//! `commands.rs` handles the commands of operators and agents.

mod alarm;
mod authorization;
mod bootstrap;
mod clones;
mod commands;
mod flush;
mod forced;
mod join;
mod operations;
mod progress;
mod receive;
mod removal;
mod restart;
mod rollback;
mod signing;
mod slow_disk;
mod step;

pub use self::alarm::Alarm;
pub use self::clones::StoreOrigin;
use self::flush::JournalProgress;
pub use self::restart::{RestartObstacle, check_restart_budget};
use self::rollback::StoreRollbackDetector;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::command::{Command, CommandOutcome};
use crate::configuration::{Configuration, Role};
use crate::durable::{
    DurableState, InconsistentJournal, MemberRecord, RollbackReport, StoreProgress,
};
use crate::entry::{EntryPayload, FenceTarget};
use crate::failover::{FailoverContext, FailoverController, SiteIneligibility};
use crate::holder::{Holder, HolderCommand};
use crate::ids::{
    ClusterId, ConfigIndex, Incarnation, LogIndex, MemberId, MemberName, PersistId, RequestId,
    SessionId, StoreId, Term, TicketId,
};
use crate::ledger::{Ledger, LedgerSettings};
use crate::message::{Envelope, Hello, Lane, Message, Readiness};
use crate::promise::Promises;
use crate::registry::{Registry, RegistryEvent};
use crate::remote_fencing::{self, PowerOffPolicy, RemoteFencing};
use crate::signature::SignatureScheme;
use crate::time::{ClockReadings, HolderTime, VoterTime, WakeDeadlines, earlier_deadline};
use crate::timing::Timing;

/// A member of a cluster that is not founded yet. The founding waits until all of them have sent a
/// hello.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedMember {
    pub name: MemberName,
    pub role: Role,
    /// `host:port`, in order of preference.
    pub addresses: Vec<String>,
}

/// The initial members and timing, from the sites' configuration files, which must agree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundingPlan {
    pub members: Vec<PlannedMember>,
    pub timing: Timing,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberSettings {
    /// Must match the name in the member's certificate.
    pub name: MemberName,
    pub role: Role,
    pub store: StoreId,
    /// How often the store has been opened, including this time, and how many records it had at the
    /// start (R5b).
    pub store_age: StoreProgress,
    /// True if the boot marker, a file on a tmpfs that the previous process wrote, shows that the
    /// store has lost no record (R5c).
    pub store_known_intact: bool,
    pub store_origin: StoreOrigin,
    pub incarnation: Incarnation,
    /// Seed for election jitter.
    pub seed: u64,
    /// Covers the settings that must be equal at all sites. Zero at arbitrators.
    pub config_digest: [u8; 16],
    /// `None` at arbitrators.
    pub founding_plan: Option<FoundingPlan>,
    /// Random. Used only if this member founds the cluster.
    pub new_cluster_id: ClusterId,
}

#[allow(clippy::large_enum_variant)] // most inputs are messages, so a box would only cost time
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Input {
    /// A deadline from `poll_deadline` may have passed.
    Tick,
    PeerUp(MemberName),
    PeerDown(MemberName),
    /// A connected peer has stopped or resumed answering. Its hello stays valid (S1).
    PeerReachability {
        name: MemberName,
        is_reachable: bool,
    },
    /// A message from a peer.
    Received {
        /// Authenticated by the peer's certificate.
        from: MemberName,
        envelope: Envelope,
    },
    /// The journal write with this id, and all earlier ones, are durable.
    Persisted(PersistId),
    /// A command from a client on this machine. Its outcome arrives as `Effect::CommandFinished`.
    Command {
        /// Chosen by the client, and echoed with the outcome.
        request: RequestId,
        command: Command,
    },
    /// Evidence that this node is still able to stop its services. Without it, the holder does not
    /// renew its lease (R15).
    Healthy,
    /// The driver's test writes have become overdue (`true`), or are prompt again (S3).
    DiskStalled(bool),
    /// The agent confirms that all services of the ticket have stopped, so the ticket may be
    /// released (R17).
    Stopped {
        ticket: TicketId,
        term: Term,
    },
    Readiness(Readiness),
    /// A fence device has confirmed power-off of all nodes of a session.
    PowerOffConfirmed(SessionId),
    /// Carries the new digest of the configuration file, for comparison with the peers' digests.
    ConfigReloaded([u8; 16]),
    /// Give up all tickets and close the session.
    Leave,
    /// This process will end soon. If it leads, it transfers the leadership.
    TransferLeadership,
    /// The signature scheme has created a replacement key, which must be written to the journal.
    SigningKeyCreated,
    /// At a site of many nodes: no other node will run this member before the given time, so this
    /// node may answer peers until then (R19).
    ActiveUntil(HolderTime),
    /// The tenant's authority has revoked this member's certificates: it was removed, or another
    /// site has gone on alone.
    CertificatesRevoked,
    /// The sites whose machines this member can switch off, and the policy for each.
    SetFenceableSites(BTreeMap<MemberName, PowerOffPolicy>),
    /// Ask each peer for a new hello, to learn which configuration the peer has committed.
    RequestHellos,
}

/// Work for the driver, which must perform effects in order.
#[allow(clippy::large_enum_variant)] // effects are few and short-lived
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Append the records to the journal, and report `Input::Persisted` once they are durable.
    Persist {
        id: PersistId,
        records: Vec<MemberRecord>,
    },
    /// Like `Persist`, but the records contain all earlier state, so recovery may start here.
    Checkpoint {
        id: PersistId,
        records: Vec<MemberRecord>,
    },
    Send {
        to: MemberName,
        lane: Lane,
        envelope: Envelope,
        /// The message must be held until this write is durable.
        after_persist: Option<PersistId>,
    },
    HolderCommand(HolderCommand),
    /// Completes an `Input::Command`.
    CommandFinished {
        request: RequestId,
        outcome: CommandOutcome,
    },
    EntryApplied {
        index: LogIndex,
        /// The leader's wall clock when it appended the entry, in Unix milliseconds.
        wall_ms: u64,
        events: Vec<RegistryEvent>,
    },
    /// The registry was replaced as a whole by a snapshot.
    RegistryReplaced,
    /// The configuration in force in the log changed: addresses, voters, timing.
    Reconfigured,
    /// `None` if no leader is known.
    LeaderChanged(Option<MemberName>),
    Alarm(Alarm),
    /// Switch off all machines of a site, then report `Input::PowerOffConfirmed` for each session.
    PowerOffSite {
        site: MemberName,
        /// The sessions that the power-off ends.
        sessions: BTreeSet<SessionId>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Participation {
    NoCluster,
    /// Waits for peers to confirm that the local store was not rolled back (R5c).
    ConfirmingStore,
    /// Votes, promises leases and may hold tickets.
    Active,
    /// Has stopped voting and holding tickets because of this alarm.
    OutOfService(Alarm),
}

/// The state that exists only after the member has founded or joined a cluster.
#[derive(Debug)]
struct JoinedState {
    cluster: ClusterId,
    local_id: MemberId,
    ledger: Ledger,
    registry: Registry,
    promises: Promises,
    failover: FailoverController,
    holder: Option<Holder>,
    durable_vote_targets: BTreeSet<FenceTarget>,
    /// Entries up to this index are replayed from disk, so they do not raise `Alarm::TicketsMoved`
    /// again.
    last_index_at_start: LogIndex,
    /// The first entry of this member's Raft term, if it leads. It proposes nothing until that
    /// entry is applied, because its registry may be outdated until then.
    leader_noop_index: Option<LogIndex>,
    active_config: Configuration,
    config_index: ConfigIndex,
    snapshot_index: LogIndex,
    ops_since_snapshot: usize,
    /// Tickets that both sites of a pair have held. Kept until the ledger marks them as diverged.
    unrecorded_divergences: Vec<TicketId>,
}

#[derive(Debug, Default)]
struct Peer {
    is_connected: bool,
    /// Implies `is_connected`.
    is_reachable: bool,
    last_hello: Option<Hello>,
    /// When this member last asked the peer for a hello. Used to limit the rate of such requests.
    hello_requested_at: Option<VoterTime>,
    /// When the peer's last report of a stalled disk expires.
    disk_stalled_until: VoterTime,
    /// The peer's process, and the write after which the opening of its store is durable here.
    recorded_opening: Option<(Incarnation, PersistId)>,
    cluster: ClusterId,
    /// The peer's last verdict says that this member was removed.
    reports_removal: bool,
}

#[derive(Debug)]
struct OutgoingMessage {
    to: MemberName,
    lane: Lane,
    message: Message,
    needs_persist: bool,
}

/// The state machine of one site or arbitrator. The module documentation has the driver's contract.
#[derive(Debug)]
pub struct Member {
    settings: MemberSettings,
    participation: Participation,
    joined: Option<JoinedState>,
    peers: BTreeMap<MemberName, Peer>,
    peer_names: BTreeMap<MemberId, MemberName>,
    rollback_check: StoreRollbackDetector,
    clone_check: clones::CloneCheck,
    commands: commands::PendingCommands,
    /// The partly received initial state of a newly admitted member.
    incoming_initial_state: Option<bootstrap::IncomingInitialState>,
    readiness: Option<Readiness>,
    queued_records: Vec<MemberRecord>,
    checkpoint_due: bool,
    outbox: Vec<OutgoingMessage>,
    effects: VecDeque<Effect>,
    /// Alarms and `EntryApplied` effects. They are emitted after the holder's commands, so that
    /// reporting never delays the start or stop of a service.
    deferred_report_effects: Vec<Effect>,
    journal_progress: JournalProgress,
    leader: Option<MemberName>,
    /// The leader that sent the most recent append, and the commit index in that append.
    leader_commit: Option<(MemberId, LogIndex)>,
    was_caught_up: bool,
    raised_alarm_keys: BTreeSet<String>,
    wall_ms: u64,
    is_leaving: bool,
    /// Peers' messages are ignored from this instant (R19). `None` if the member never moves to
    /// another node.
    active_until: Option<HolderTime>,
    next_readiness_report_at: VoterTime,
    /// The earliest time for the next automatic leadership transfer.
    next_leader_transfer_at: VoterTime,
    /// Limits how often a leading site scans for tickets with data, as there may be thousands.
    next_data_scan_at: VoterTime,
    remote_fencing: RemoteFencing,
    signing: signing::SigningState,
    slow_disk: slow_disk::SlowDiskState,
    progress: progress::ProgressMemory,
}

impl Member {
    /// Restores a member from its journal. With an empty journal, it waits to found or join a
    /// cluster.
    ///
    /// # Errors
    ///
    /// Fails if the journal has an identity, but its snapshot is unreadable or its founding entry
    /// is missing.
    pub fn new(
        settings: MemberSettings,
        scheme: Arc<dyn SignatureScheme>,
        durable: DurableState,
        now: ClockReadings,
    ) -> Result<Self, InconsistentJournal> {
        let mut member = Self {
            participation: Participation::NoCluster,
            joined: None,
            peers: BTreeMap::new(),
            peer_names: BTreeMap::new(),
            rollback_check: StoreRollbackDetector::new(&durable, now.voter),
            clone_check: clones::CloneCheck::default(),
            commands: commands::PendingCommands::default(),
            incoming_initial_state: None,
            readiness: None,
            queued_records: Vec::new(),
            checkpoint_due: false,
            outbox: Vec::new(),
            effects: VecDeque::new(),
            deferred_report_effects: Vec::new(),
            journal_progress: JournalProgress::new(settings.store_age.record_count),
            leader: None,
            leader_commit: None,
            was_caught_up: false,
            raised_alarm_keys: BTreeSet::new(),
            wall_ms: now.wall_ms,
            is_leaving: false,
            active_until: None,
            next_readiness_report_at: now.voter,
            next_leader_transfer_at: now.voter,
            next_data_scan_at: now.voter,
            remote_fencing: RemoteFencing::default(),
            signing: signing::SigningState::new(scheme),
            slow_disk: slow_disk::SlowDiskState::default(),
            progress: progress::ProgressMemory::default(),
            settings,
        };
        let rollback = durable.rollback.clone();
        if durable.identity.is_some() {
            member.init_joined_state(durable, now)?;
            let is_sole_voter = member
                .joined
                .as_ref()
                .is_some_and(|joined| joined.ledger.configuration().0.voters.len() == 1);
            member.participation =
                if is_sole_voter { Participation::Active } else { Participation::ConfirmingStore };
            if let Some(RollbackReport { observed_counters, reported_by }) = rollback {
                let local_counters = member.settings.store_age;
                member.take_out_of_service(Alarm::StoreRolledBack {
                    local_counters,
                    observed_counters,
                    reported_by,
                });
            }
            member.run_until_idle(now);
        } else {
            if !durable.has_signing_key {
                member.persist_signing_key();
            }
            member.try_found_cluster(now); // a cluster of one gets no hello
            member.run_until_idle(now);
        }
        Ok(member)
    }

    pub fn settings(&self) -> &MemberSettings {
        &self.settings
    }
    /// How many records are known to be durable, counting all that were ever written to its store.
    pub fn durable_record_count(&self) -> u64 {
        self.journal_progress.durable_record_count
    }
    pub fn participation(&self) -> &Participation {
        &self.participation
    }
    /// Returns `None` until this member has founded or joined a cluster.
    pub fn registry(&self) -> Option<&Registry> {
        self.joined.as_ref().map(|joined| &joined.registry)
    }
    /// Returns `None` until this member has founded or joined a cluster.
    pub fn ledger(&self) -> Option<&Ledger> {
        self.joined.as_ref().map(|joined| &joined.ledger)
    }
    /// `None` at arbitrators, and until there is a cluster.
    pub fn holder(&self) -> Option<&Holder> {
        self.joined.as_ref().and_then(|joined| joined.holder.as_ref())
    }
    pub fn promises(&self) -> Option<&Promises> {
        self.joined.as_ref().map(|joined| &joined.promises)
    }
    /// Returns `None` until there is a cluster. Every member has a controller, but only the
    /// leader's makes decisions.
    pub fn failover_controller(&self) -> Option<&FailoverController> {
        self.joined.as_ref().map(|joined| &joined.failover)
    }
    pub fn cluster_and_member_id(&self) -> Option<(ClusterId, MemberId)> {
        self.joined.as_ref().map(|joined| (joined.cluster, joined.local_id))
    }
    /// The last known leader, which may have been deposed since.
    pub fn leader(&self) -> Option<&MemberName> {
        self.leader.as_ref()
    }
    /// Returns true if this member leads and has applied the first entry of its Raft term.
    pub fn is_ready_leader(&self) -> bool {
        self.joined.as_ref().is_some_and(JoinedState::is_ready_leader)
    }
    /// Includes peers that are not members, or no longer reachable.
    pub fn peer_names(&self) -> impl Iterator<Item = &MemberName> {
        self.peers.keys()
    }
    /// Returns the peer's last hello, or `None` if the peer is not connected or has sent none yet.
    pub fn peer_hello(&self, name: &MemberName) -> Option<&Hello> {
        self.peers.get(name).filter(|p| p.is_reachable).and_then(|p| p.last_hello.as_ref())
    }
    /// Returns true if a proof of power-off would be useful: either a ticket that `session` lost is
    /// blocked until one arrives, or the session has been silent for so long that its site must be
    /// stopping its services.
    pub fn needs_power_off_proof(&self, now: ClockReadings, session: SessionId) -> bool {
        let Some(joined) = &self.joined else { return false };
        let voters = joined.ledger.configuration().0.voter_ids();
        remote_fencing::needs_device_proof(&joined.failover_context(now, &voters), session)
    }
    /// Returns the session at `site` to which the ticket may be granted, in this member's view.
    ///
    /// # Errors
    ///
    /// Fails if there is no cluster or no such ticket, or with the first obstacle to the grant.
    pub fn eligible_session_at(
        &self,
        now: ClockReadings,
        ticket: TicketId,
        site: &MemberName,
    ) -> Result<SessionId, SiteIneligibility> {
        let joined = self.joined.as_ref().ok_or(SiteIneligibility::NoCluster)?;
        let t = joined.registry.ticket(ticket).ok_or(SiteIneligibility::NoSuchTicket)?;
        let voters = joined.ledger.configuration().0.voter_ids();
        let context = joined.failover_context(now, &voters);
        joined.failover.eligible_session_at(&context, &joined.registry, t, site)
    }

    /// Handles one input and all work that follows from it. Drain `poll_effect` afterwards.
    pub fn step(&mut self, now: ClockReadings, input: Input) {
        self.wall_ms = now.wall_ms;
        match input {
            Input::Tick => {
                self.activate_if_confirmed(now);
                if self.rollback_check.persist_counters_at.is_some_and(|at| at <= now.voter) {
                    self.queue_changed_store_counters();
                }
            }
            Input::PeerUp(name) => self.on_peer_connected(&name),
            Input::PeerDown(name) => self.on_peer_disconnected(&name),
            Input::PeerReachability { name, is_reachable } => {
                self.set_peer_reachability(&name, is_reachable);
            }
            Input::Received { from, envelope } => self.handle_envelope(now, &from, envelope),
            Input::Persisted(id) => self.on_persisted(now, id),
            Input::Command { request, command } => self.handle_local_command(now, request, command),
            Input::DiskStalled(is_stalled) => self.set_disk_stalled(now, is_stalled),
            Input::Healthy => {
                if let Some(holder) = self.holder_mut() {
                    holder.record_health(now.holder);
                }
            }
            Input::Stopped { ticket, term } => {
                if let Some(holder) = self.holder_mut() {
                    holder.confirm_stopped(ticket, term);
                }
            }
            Input::Readiness(report) => {
                if !self.is_leaving {
                    self.readiness = Some(report);
                    self.send_readiness(None);
                }
            }
            Input::PowerOffConfirmed(session) => {
                self.remote_fencing.record_power_off(session);
                self.record_local_device_proof(session);
            }
            Input::ConfigReloaded(digest) => self.on_config_reloaded(digest),
            Input::ActiveUntil(until) => self.set_active_until(now, until),
            Input::CertificatesRevoked => self.take_out_of_service(Alarm::CertificatesRevoked),
            Input::SetFenceableSites(policies) => self.remote_fencing.set_policies(policies),
            Input::RequestHellos => self.broadcast_hello(),
            Input::TransferLeadership => self.transfer_leadership(now),
            Input::SigningKeyCreated => self.queued_records.push(MemberRecord::SigningKey),
            Input::Leave => {
                // Report this site as not ready before it releases its tickets, so that the leader
                // does not grant them to it again.
                let session = self.holder().and_then(Holder::session).unwrap_or_default();
                let not_ready = Some("it is leaving".to_owned());
                self.readiness =
                    Some(Readiness { session, not_ready_reason: not_ready, tickets: Vec::new() });
                self.is_leaving = true;
                self.send_readiness(None);
                if let Some(holder) = self.holder_mut() {
                    holder.start_leaving();
                }
            }
        }
        self.retry_store_confirmation(now);
        self.handle_slow_disk(now);
        self.refresh_progress_if_due(now);
        self.yield_leadership_to_arbitrator(now);
        self.run_until_idle(now);
    }

    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// When to call `step(Tick)` at the latest.
    pub fn poll_deadline(&self, now: ClockReadings) -> WakeDeadlines {
        let mut wake = WakeDeadlines {
            on_voter_clock: self.commands.next_deadline(now.voter),
            on_holder_clock: None,
        };
        if let Some(joined) = &self.joined
            && self.participation == Participation::Active
        {
            wake.on_voter_clock =
                earlier_deadline(wake.on_voter_clock, joined.ledger.next_tick_at());
            wake.on_voter_clock =
                earlier_deadline(wake.on_voter_clock, joined.promises.next_fence_vote_at());
            wake.on_voter_clock =
                earlier_deadline(wake.on_voter_clock, self.signing.next_release_signing_at());
            let voters = joined.ledger.configuration().0.voter_ids();
            let context = joined.failover_context(now, &voters);
            wake.on_voter_clock =
                earlier_deadline(wake.on_voter_clock, self.remote_fencing.next_tick_at(&context));
            if joined.is_ready_leader() {
                wake.on_voter_clock =
                    earlier_deadline(wake.on_voter_clock, joined.failover.next_tick_at(&context));
            }
            wake.on_voter_clock =
                earlier_deadline(wake.on_voter_clock, self.slow_disk.next_tick_at());
            wake.on_holder_clock = joined.holder.as_ref().and_then(Holder::next_tick_at);
        }
        wake.on_voter_clock =
            earlier_deadline(wake.on_voter_clock, self.rollback_check.persist_counters_at);
        if self.participation == Participation::ConfirmingStore {
            wake.on_voter_clock = earlier_deadline(wake.on_voter_clock, self.next_activation_at());
            wake.on_voter_clock =
                earlier_deadline(wake.on_voter_clock, self.next_confirmation_retry_at());
        }
        wake
    }

    /// Entries up to this index were already on disk, so applying them is a replay.
    pub fn last_index_at_start(&self) -> LogIndex {
        self.joined.as_ref().map_or(LogIndex(0), |joined| joined.last_index_at_start)
    }

    fn holder_mut(&mut self) -> Option<&mut Holder> {
        self.joined.as_mut().and_then(|joined| joined.holder.as_mut())
    }

    fn init_joined_state(
        &mut self,
        durable: DurableState,
        now: ClockReadings,
    ) -> Result<(), InconsistentJournal> {
        let inconsistent = |reason: &str| InconsistentJournal(reason.to_owned());
        let (cluster, local_id) = durable.identity.ok_or_else(|| inconsistent("no identity"))?;
        let registry = match &durable.ledger.snapshot {
            Some(s) => Registry::from_bytes(&s.state)
                .ok_or_else(|| inconsistent("the snapshot is unreadable"))?,
            None => match durable.ledger.entries.first().map(|e| &e.payload) {
                Some(EntryPayload::Founding(founding)) => Registry::new((**founding).clone()),
                _ => return Err(inconsistent("the ledger does not begin with a founding entry")),
            },
        };
        let timing = registry.configuration().timing;
        let settings = self.ledger_settings(local_id, &timing);
        let durable_votes = durable.fence_votes.keys().copied().collect();
        let promises = Promises::new(
            local_id,
            now.voter,
            durable.longest_promise_duration,
            durable.fence_votes,
        );
        let snapshot_index = registry.last_applied();
        let ledger = Ledger::new(settings, durable.ledger, now.voter);
        let (configuration, index) = ledger.configuration();
        let configuration = configuration.clone();
        let mut holder = (self.settings.role == Role::Site).then(|| {
            Holder::new(self.settings.name.clone(), self.settings.incarnation, configuration.timing)
        });
        if let Some(h) = &mut holder {
            h.set_configuration(index, configuration.voter_ids(), configuration.timing);
        }
        let active_config = configuration.clone();
        self.joined = Some(JoinedState {
            cluster,
            local_id,
            last_index_at_start: ledger.last_index(),
            ledger,
            registry,
            promises,
            failover: FailoverController::default(),
            holder,
            durable_vote_targets: durable_votes,
            leader_noop_index: None,
            active_config,
            config_index: index,
            snapshot_index,
            ops_since_snapshot: 0,
            unrecorded_divergences: Vec::new(),
        });
        self.queue_max_promise_if_longer(configuration.timing.promise);
        self.effects.push_back(Effect::Reconfigured);
        Ok(())
    }

    fn ledger_settings(&self, local_id: MemberId, timing: &Timing) -> LedgerSettings {
        // Arbitrators campaign last: a leader at a site saves half a round trip at a takeover.
        let (min, max) = match self.settings.role {
            Role::Site => (timing.election_timeout / 2, timing.election_timeout * 3 / 4),
            Role::Arbitrator => (timing.election_timeout * 3 / 4, timing.election_timeout),
        };
        LedgerSettings {
            local_id,
            min_election_timeout: min,
            max_election_timeout: max,
            // This is two thirds of a site's minimum election timeout. More frequent heartbeats
            // would not speed up a takeover, and each costs an arbitrator as much as a renewal.
            heartbeat_interval: timing.election_timeout / 3,
            seed: self.settings.seed,
            voter_change_delay: timing.promise,
            may_lead: true,
        }
    }
}

impl JoinedState {
    fn is_ready_leader(&self) -> bool {
        self.leader_noop_index.is_some_and(|i| self.registry.last_applied() >= i)
    }

    fn failover_context<'a>(
        &'a self,
        now: ClockReadings,
        voters: &'a BTreeSet<MemberId>,
    ) -> FailoverContext<'a> {
        FailoverContext {
            local_id: self.local_id,
            now: now.voter,
            wall_ms: now.wall_ms,
            voters,
            timing: &self.active_config.timing,
            registry: &self.registry,
            promises: &self.promises,
            targets_with_durable_vote: &self.durable_vote_targets,
        }
    }
}
