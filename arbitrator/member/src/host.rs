//! Hosts the members of one process, which share a socket, a lease thread and a journal thread.
//!
//! The lease thread runs the link and the members' tasks, apart from all that can block (S2).

use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tierce_link::memory::MemoryAccount;
use tierce_link::pki::KEY_FILE;
use tierce_link::{
    Identity, Link, LinkError, LinkEvent, Name, PeerStatus, QuicLinkSettings, Refusal, RefusedBy,
    Role as LinkRole, Tenant, TenantQuota,
};
use tierce_remedy::{Remedy, Tierce, Verb, remedy};
use tierce_store::{
    OwnedRecord, Owner, RecoveredState, Store, StoreError, StoreKey, StoreUuid, WriteCompletion,
    Writer, check_free_space, secret,
};
use tierce_sys::priority::PriorityRuntime;
use tierce_ticket::configuration::Role;
use tierce_ticket::durable::{DurableState, InconsistentJournal, MemberRecord, StoreProgress};
use tierce_ticket::ids::{ClusterId, Incarnation, MemberName, StoreId};
use tierce_ticket::member::{FoundingPlan, Input, Member, MemberSettings, StoreOrigin};
use tierce_ticket::time::HolderTime;
use tokio::sync::mpsc;
use tracing::Instrument as _;

use crate::boot_marker::BootMarker;
use crate::clocks;
use crate::disk_probe::{DiskMonitor, DiskProbe};
use crate::journal::{Journal, JournalCompletionReceiver, SiteJournal};
use crate::key::SigningKey;
use crate::machine::MachineRecord;
use crate::task::{self, MemberEvent, MemberHandle, MemberTask, TaskInput};

/// Shared by all members. The memory is allocated up front, 56 bytes per entry.
const JOURNAL_QUEUE_CAPACITY: usize = 16_384;
/// Room for one member's outstanding writes, plus its probe writes.
const SINGLE_MEMBER_JOURNAL_CAPACITY: usize = task::MAX_OUTSTANDING_WRITES + 64;
const MEMBER_INPUT_QUEUE_CAPACITY: usize = 2_048;
/// Exceeds the limit on a member's outstanding writes, so that no completion is dropped.
const JOURNAL_COMPLETION_QUEUE_CAPACITY: usize = 2 * task::MAX_OUTSTANDING_WRITES;
/// Marks journal records whose payload is a postcard-encoded
/// `tierce_ticket::durable::MemberRecord`.
pub(crate) const MEMBER_RECORD_KIND: u8 = 1;

const REFUSAL_LOG_INTERVAL: Duration = Duration::from_mins(5);
/// Bounds the table of `RefusalLogThrottle`, so that unauthenticated clients cannot exhaust memory.
/// At the limit, the table is cleared.
const MAX_REFUSAL_THROTTLE_ENTRIES: usize = 256;

/// Returns the effect of [`HostError::StoreRolledBack`], and its remedy.
pub fn store_rollback_advice() -> (&'static str, Remedy) {
    (
        "votes and promises would be forgotten, so this store can no longer vote (R5a)",
        remedy!(
            "move it away, start with an empty one and have the member re-admitted: {}",
            Tierce::SitesAdmit(&"NAME")
        ),
    )
}

#[derive(Clone, Debug)]
pub struct HostOptions {
    pub listen_addr: SocketAddr,
    pub link_settings: QuicLinkSettings,
    /// The directory for boot markers (R5c). A reboot must empty it, and no backup may contain it.
    /// With `None`, a restarted member waits until all others confirm that its store was not rolled
    /// back.
    pub boot_marker_dir: Option<PathBuf>,
}

/// A peer's addresses from the local configuration. They let a site dial the peer before the ledger
/// lists any address for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfiguredPeer {
    pub name: MemberName,
    pub role: Role,
    /// `host:port`, in order of preference.
    pub addresses: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct MemberOptions {
    pub tenant: String,
    pub name: MemberName,
    pub role: Role,
    /// Created if missing. Unused for a member with a site journal.
    pub store_dir: PathBuf,
    /// The certificate in this directory must match `tenant`, `role` and `name`.
    pub pki_dir: PathBuf,
    /// The digest of the settings that all sites must share. It is zero at arbitrators.
    pub shared_settings_digest: [u8; 16],
    /// The members and timing with which a site creates a new cluster. `None` for arbitrators,
    /// which never create one.
    pub founding_plan: Option<FoundingPlan>,
    /// Tried before the addresses in the ledger. Arbitrators never dial.
    pub peers: Vec<ConfiguredPeer>,
    pub quota: TenantQuota,
    /// True at a site of Pacemaker. Its other nodes keep the services, and would stop them if this
    /// member waited for its previous lease after a boot (R5e).
    pub has_services_on_other_nodes: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The store is intact, but its records do not form a valid member.
    #[error(transparent)]
    InconsistentRecords(#[from] InconsistentJournal),
    #[error("{0}")]
    InvalidName(String),
    #[error(
        "the certificate in {dir} is {found}; this member is {expected}; give it its own \
         certificate ({})",
        Verb::Join
    )]
    CertificateMismatch { dir: PathBuf, found: String, expected: String },
    /// Other users can read the member's private key.
    #[error("{0}; nothing was started")]
    InsecureKeyFile(std::io::Error),
    /// The boot marker shows writes that the store lacks, as after a restore from backup.
    #[error(
        "the store in {dir} is an older copy: it ends with record {store_seq}, and this \
         machine has written record {marker_seq} to it since it was booted"
    )]
    StoreRolledBack { dir: PathBuf, store_seq: u64, marker_seq: u64 },
    #[error("tenant {0} has a member in this process already; remove it first")]
    DuplicateTenant(String),
    #[error("{operation}: {source}; nothing was started")]
    Io { operation: String, source: std::io::Error },
}

type InputChannel = (mpsc::Sender<TaskInput>, mpsc::Receiver<TaskInput>);
type SharedSenderMap<K, V> = Arc<Mutex<HashMap<K, mpsc::Sender<V>>>>;

pub(crate) fn lock<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Clones share the same link, journal thread and members.
#[derive(Clone)]
pub struct Host {
    lease_runtime: Arc<PriorityRuntime>,
    link: Link,
    journal_writer: Arc<Writer>,
    disk_monitor: Arc<Mutex<DiskMonitor>>,
    input_senders_by_tenant: SharedSenderMap<String, TaskInput>,
    completion_senders_by_store: SharedSenderMap<StoreKey, WriteCompletion>,
    boot_marker_dir: Option<PathBuf>,
}

impl Host {
    /// Opens the socket and starts the threads. They end with the last `Host` or `MemberHandle`.
    ///
    /// # Errors
    ///
    /// Fails if the link cannot be bound or a thread cannot be spawned.
    pub fn start(options: HostOptions) -> Result<Self, HostError> {
        Self::start_with_journal_capacity(options, JOURNAL_QUEUE_CAPACITY)
    }

    /// Like `start`, but saves memory with a journal queue that is sized for one member.
    ///
    /// # Errors
    ///
    /// Fails if the link cannot be bound or a thread cannot be spawned.
    pub fn start_for_single_member(options: HostOptions) -> Result<Self, HostError> {
        Self::start_with_journal_capacity(options, SINGLE_MEMBER_JOURNAL_CAPACITY)
    }

    fn start_with_journal_capacity(
        options: HostOptions,
        journal_queue: usize,
    ) -> Result<Self, HostError> {
        let lease_runtime = PriorityRuntime::spawn("lease").map_err(|source| HostError::Io {
            operation: "starting the lease thread".to_owned(),
            source,
        })?;
        let runtime_handle = lease_runtime.handle().clone();
        let _context = runtime_handle.enter();
        let (link, events) = Link::bind(options.listen_addr, options.link_settings)?;
        let completions: SharedSenderMap<StoreKey, WriteCompletion> = Arc::default();
        let routes = completions.clone();
        let writer = Writer::spawn(journal_queue, move |completion: WriteCompletion| {
            if let Some(sender) = lock(&routes).get(&completion.store)
                && sender.try_send(completion).is_err()
            {
                tracing::error!("stopping a member: its queue of journal completions is full");
            }
        })
        .map_err(|source| HostError::Io {
            operation: "starting the journal thread".to_owned(),
            source,
        })?;
        let inputs: SharedSenderMap<String, TaskInput> = Arc::default();
        tokio::spawn(route_link_events(events, inputs.clone()));
        Ok(Self {
            lease_runtime: Arc::new(lease_runtime),
            link,
            journal_writer: Arc::new(writer),
            disk_monitor: Arc::default(),
            input_senders_by_tenant: inputs,
            completion_senders_by_store: completions,
            boot_marker_dir: options.boot_marker_dir,
        })
    }

    pub fn log_scheduling_policy(&self) {
        let message = if self.lease_runtime.is_realtime() {
            "the lease thread has real-time priority"
        } else {
            "real-time priority is not permitted; CPU load may delay renewals"
        };
        // An arbitrator hides the lines of this module.
        tracing::info!(target: "tierce_member", "{message}");
    }

    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.link.local_addr()
    }

    pub fn link(&self) -> &Link {
        &self.link
    }

    pub fn connected_peers(&self, tenant: &str) -> Vec<PeerStatus> {
        let mut peers = self.link.connected_peers();
        peers.retain(|p| p.identity.tenant.as_str() == tenant);
        peers
    }

    /// Opens or creates the member's store, registers its credentials, and spawns its task.
    ///
    /// # Errors
    ///
    /// Fails if the tenant already has a member here, a name or the credentials are invalid, or the
    /// store cannot be opened, is inconsistent, was rolled back or lacks disk space.
    pub fn add_member(
        &self,
        options: MemberOptions,
    ) -> Result<(MemberHandle, mpsc::Receiver<MemberEvent>), HostError> {
        let identity = self.identity_for_new_member(&options)?;
        let (store, recovered) = open_store(&options)?;
        let marker =
            self.boot_marker_dir.as_ref().and_then(|dir| BootMarker::open(dir, recovered.store_id));
        let marked_seq = marker.as_ref().and_then(|value| value.seq_at_open);
        let (store_seq, marker_seq) = (recovered.last_seq.0, marked_seq.unwrap_or(0));
        if marker_seq > store_seq {
            return Err(HostError::StoreRolledBack {
                dir: options.store_dir,
                store_seq,
                marker_seq,
            });
        }
        let store_counters =
            StoreProgress { open_count: recovered.incarnation, record_count: store_seq };
        let has_moved = MachineRecord::beside(&options.store_dir).detect_move();
        let origin = match marked_seq {
            None if has_moved => StoreOrigin::OtherMachine,
            // Without a tmpfs, a boot looks like a restart, whose services must not wait.
            None if marker.is_some() && !options.has_services_on_other_nodes => {
                StoreOrigin::EarlierBoot
            }
            _ => StoreOrigin::SameBoot,
        };
        let journal_info = OpenedJournalInfo {
            origin,
            store_id: recovered.store_id.0,
            store_counters,
            is_rollback_ruled_out: marked_seq.is_some(),
        };
        let member = restore_member(&options, journal_info, &recovered.records)?;
        let inputs = self.register_member(&options, &identity)?;
        let (completion_tx, completions) = mpsc::channel(JOURNAL_COMPLETION_QUEUE_CAPACITY);
        // A site that ended would stop its services. An arbitrator's other tenants must not wait.
        if identity.role == tierce_link::Role::Site {
            self.journal_writer.enable_waiting_for_space();
        }
        // Hold the lock while registering, so that the sender is in the map before the store's
        // first completion arrives.
        let mut routes = lock(&self.completion_senders_by_store);
        let key = self.journal_writer.register(store);
        routes.insert(key, completion_tx);
        drop(routes);
        let journal =
            Journal::Disk { writer: self.journal_writer.clone(), key, boot_marker: marker };
        Ok(self.spawn_member_task(
            &options,
            member,
            identity,
            journal,
            JournalCompletionReceiver::Disk(completions),
            inputs,
        ))
    }

    /// Starts a member whose journal is replicated among the nodes of its site. It responds to no
    /// peer until it receives a deadline through [`tierce_ticket::member::Input::ActiveUntil`]
    /// (R19).
    ///
    /// # Errors
    ///
    /// Fails if the tenant already has a member here, a name or the credentials are invalid, or the
    /// records are inconsistent.
    pub fn add_member_with_site_journal(
        &self,
        options: &MemberOptions,
        journal: SiteJournal,
    ) -> Result<(MemberHandle, mpsc::Receiver<MemberEvent>), HostError> {
        let identity = self.identity_for_new_member(options)?;
        let SiteJournal {
            store_id: store,
            store_counters: age,
            is_rollback_ruled_out: is_complete,
            is_cold_start,
            records,
            request_tx: writes,
            write_ack_rx: acks,
        } = journal;
        let origin = if !is_cold_start {
            StoreOrigin::SameBoot
        } else if MachineRecord::beside(&options.store_dir).detect_move() {
            StoreOrigin::OtherMachine
        } else {
            StoreOrigin::EarlierBoot
        };
        let (mut member, key) = restore_member(
            options,
            OpenedJournalInfo {
                origin,
                store_id: store,
                store_counters: age,
                is_rollback_ruled_out: is_complete,
            },
            &records,
        )?;
        member.step(clocks::now(), Input::ActiveUntil(HolderTime::default()));
        let inputs = self.register_member(options, &identity)?;
        let journal = Journal::Site { requests: writes, is_marked_not_rolled_back: false };
        Ok(self.spawn_member_task(
            options,
            (member, key),
            identity,
            journal,
            JournalCompletionReceiver::Site(acks),
            inputs,
        ))
    }

    fn identity_for_new_member(&self, options: &MemberOptions) -> Result<Identity, HostError> {
        let role = match options.role {
            Role::Site => LinkRole::Site,
            Role::Arbitrator => LinkRole::Arbitrator,
        };
        if lock(&self.input_senders_by_tenant).contains_key(&options.tenant) {
            return Err(HostError::DuplicateTenant(options.tenant.clone()));
        }
        Identity::new(&options.tenant, role, options.name.as_str())
            .map_err(|e| HostError::InvalidName(e.to_string()))
    }

    /// The queue must exist first, because a peer may connect as soon as the link knows the tenant.
    fn register_member(
        &self,
        options: &MemberOptions,
        identity: &Identity,
    ) -> Result<InputChannel, HostError> {
        let (input, inputs) = mpsc::channel(MEMBER_INPUT_QUEUE_CAPACITY);
        lock(&self.input_senders_by_tenant).insert(options.tenant.clone(), input.clone());
        self.register_credentials(options, identity).inspect_err(|_| {
            lock(&self.input_senders_by_tenant).remove(&options.tenant);
        })?;
        Ok((input, inputs))
    }

    /// Adds the tenant to the link. Fails if the key is readable by others or the certificate is
    /// not for `identity`.
    fn register_credentials(
        &self,
        options: &MemberOptions,
        identity: &Identity,
    ) -> Result<(), HostError> {
        // Other errors, such as a missing key, are reported by `add_tenant`.
        if let Err(e) = secret::check_permissions(&options.pki_dir.join(KEY_FILE))
            && e.kind() == std::io::ErrorKind::PermissionDenied
        {
            return Err(HostError::InsecureKeyFile(e));
        }
        let certificate = self.link.add_tenant(&options.pki_dir, options.quota)?;
        if certificate.identity != *identity {
            let _ = self.link.remove_tenant(&certificate.identity.tenant);
            return Err(HostError::CertificateMismatch {
                dir: options.pki_dir.clone(),
                found: certificate.identity.to_uri(),
                expected: identity.to_uri(),
            });
        }
        Ok(())
    }

    fn spawn_member_task(
        &self,
        options: &MemberOptions,
        member: (Member, Arc<SigningKey>),
        identity: Identity,
        journal: Journal,
        completions: JournalCompletionReceiver,
        (input, mut inputs): InputChannel,
    ) -> (MemberHandle, mpsc::Receiver<MemberEvent>) {
        let disk = if let Journal::Disk { writer, key, .. } = &journal {
            Some((writer.clone(), *key))
        } else {
            None
        };
        let (is_sole_member, signing_key) = (options.role == Role::Site, member.1.clone());
        let (task, events, stats) = MemberTask::new(
            member,
            identity,
            self.link.clone(),
            journal,
            DiskProbe::new(self.disk_monitor.clone()),
            options,
        );
        let (inputs_route, completions_route) =
            (self.input_senders_by_tenant.clone(), self.completion_senders_by_store.clone());
        let (tenant, link) = (options.tenant.clone(), self.link.clone());
        // An arbitrator has many members, so each log line must name its tenant.
        let span = match options.role {
            Role::Arbitrator => tracing::info_span!(target: "tierce_member", "member", tenant),
            Role::Site => tracing::Span::none(),
        };
        let running = async move {
            let (identity, events) = (task.identity().clone(), task.event_sender());
            let running = Box::pin(task.run(&mut inputs, completions));
            if is_sole_member {
                running.await;
            } else if let Err(panic) = tierce_trace::contain_task_panic(running).await {
                // Only this tenant stops. A stopped voter is safe, and other tenants share no state
                // with it.
                let reason = format!("a broken invariant: {panic}");
                let _ = events.send(MemberEvent::Fatal(reason)).await;
                // Release the store's lock, so that the tenant can be restarted.
                if let Some((writer, key)) = &disk {
                    let _ = writer.submit_close(*key, task::CLOSE_WRITE_ID);
                }
            }
            if let Some((_, key)) = disk {
                lock(&completions_route).remove(&key);
            }
            let _ = link.remove_tenant(&identity.tenant);
            lock(&inputs_route).remove(&tenant);
            // `MemberHandle::shutdown` waits for this, so its caller can add the tenant again.
            drop(inputs);
        };
        self.lease_runtime.handle().spawn(
            MemoryAccount::for_tenant(&options.tenant)
                .charge_task_allocations(running.instrument(span)),
        );
        (MemberHandle::new(input, self.lease_runtime.clone(), stats, signing_key), events)
    }

    /// Closes all connections, and waits a bounded time for the peers to be notified. The member
    /// tasks keep running.
    pub async fn shut_down_link(&self, reason: &str) {
        self.link.shutdown(reason).await;
    }
}

/// Routes the link's events to their members. A message for a member whose queue is full is
/// dropped, because the protocol tolerates the loss of any message.
async fn route_link_events(
    mut events: mpsc::Receiver<LinkEvent>,
    inputs: SharedSenderMap<String, TaskInput>,
) {
    let mut throttle = RefusalLogThrottle::default();
    while let Some(event) = events.recv().await {
        let tenant = match &event {
            LinkEvent::Up { peer, .. }
            | LinkEvent::Down { peer, .. }
            | LinkEvent::Reachability { peer, .. }
            | LinkEvent::Datagram { peer, .. }
            | LinkEvent::Frame { peer, .. } => peer.tenant.as_str().to_owned(),
            LinkEvent::Refused { remote, peer, reason, refused_by: by } => {
                let (peer_uri, label) = (peer.as_ref().map(Identity::to_uri), reason.as_str());
                let remote_ip = remote.map(|remote| remote.ip().to_string());
                let source = peer_uri.clone().or(remote_ip).unwrap_or_default();
                if throttle.should_log(source, *reason, Instant::now()) {
                    let outcome = match reason {
                        Refusal::Timeout | Refusal::Shutdown | Refusal::Unresolved => {
                            "attempt failed"
                        }
                        _ => "refused",
                    };
                    tracing::warn!(
                        remote = remote.map(tracing::field::display),
                        peer = peer_uri,
                        by_peer = matches!(by, tierce_link::RefusedBy::Peer),
                        "connection {outcome}: {label}; {}",
                        reason.remedy()
                    );
                } else {
                    tracing::debug!(?remote, peer = ?peer_uri, ?by, "connection refused: {label}");
                }
                match peer {
                    Some(peer) if (*reason, *by) == (Refusal::Revoked, RefusedBy::Peer) => {
                        peer.tenant.as_str().to_owned()
                    }
                    _ => continue,
                }
            }
        };
        let sender = lock(&inputs).get(&tenant).cloned();
        let Some(sender) = sender else { continue };
        let changes_peers = matches!(
            event,
            LinkEvent::Up { .. } | LinkEvent::Down { .. } | LinkEvent::Reachability { .. }
        );
        let input = TaskInput::Link(event);
        if changes_peers {
            // Wait for room, because these events must not be lost. The wait is short, because
            // the member frees a queue slot with each input that it handles.
            let _ = sender.send(input).await;
        } else if sender.try_send(input).is_err() {
            tracing::debug!(tenant, "a message found no room");
        }
    }
}

/// Logs the same refusal of the same peer as a warning only once per `REFUSAL_LOG_INTERVAL`. A
/// member that is down is redialled continuously, perhaps for days, which would flood the log.
#[derive(Debug, Default)]
struct RefusalLogThrottle(HashMap<(String, Refusal), Instant>);

impl RefusalLogThrottle {
    fn should_log(&mut self, source: String, reason: Refusal, now: Instant) -> bool {
        // This refusal is routine: a joining machine tries one member after another until it finds
        // one that serves joins.
        if reason == Refusal::JoinNotServed {
            return false;
        }
        if self.0.len() >= MAX_REFUSAL_THROTTLE_ENTRIES {
            self.0.clear();
        }
        let last_logged = self.0.get(&(source.clone(), reason));
        let is_due = last_logged.is_none_or(|at| now.duration_since(*at) >= REFUSAL_LOG_INTERVAL);
        if is_due {
            self.0.insert((source, reason), now);
        }
        is_due
    }
}

fn open_store(options: &MemberOptions) -> Result<(Store, RecoveredState), HostError> {
    let owner = Owner { tenant: options.tenant.clone(), member: options.name.to_string() };
    let dir = &options.store_dir;
    check_free_space(dir)?;
    Ok(Store::open_or_create(dir, &owner)?)
}

fn random_id() -> Result<[u8; 16], HostError> {
    StoreUuid::random().map(|id| id.0).map_err(|source| HostError::Io {
        operation: "generating a random number".to_owned(),
        source,
    })
}

#[derive(Clone, Copy)]
struct OpenedJournalInfo {
    store_id: [u8; 16],
    store_counters: StoreProgress,
    is_rollback_ruled_out: bool,
    origin: StoreOrigin,
}

fn restore_member(
    options: &MemberOptions,
    journal_info: OpenedJournalInfo,
    records: &[OwnedRecord],
) -> Result<(Member, Arc<SigningKey>), HostError> {
    let mut durable = DurableState::default();
    let mut seeds: &[[u8; 32]] = &[];
    for stored in records {
        let unreadable =
            || InconsistentJournal(format!("a record of kind {} is unreadable", stored.kind));
        if stored.kind != MEMBER_RECORD_KIND {
            return Err(unreadable().into());
        }
        let (record, rest) =
            postcard::take_from_bytes(&stored.payload).map_err(|_| unreadable())?;
        if record == MemberRecord::SigningKey {
            let (stored @ [_, ..], []) = rest.as_chunks() else { return Err(unreadable().into()) };
            seeds = stored;
        }
        durable.replay_record(record)?;
    }
    let incarnation = random_id()?;
    let mut seed = [0; 8];
    seed.copy_from_slice(&incarnation[..8]);
    let settings = MemberSettings {
        name: options.name.clone(),
        role: options.role,
        store: StoreId(journal_info.store_id),
        store_age: journal_info.store_counters,
        store_known_intact: journal_info.is_rollback_ruled_out,
        store_origin: journal_info.origin,
        incarnation: Incarnation(incarnation),
        seed: u64::from_le_bytes(seed),
        config_digest: options.shared_settings_digest,
        founding_plan: options.founding_plan.clone(),
        new_cluster_id: ClusterId(random_id()?),
    };
    let key = SigningKey::from_seeds(seeds).map(Arc::new).map_err(|source| HostError::Io {
        operation: "creating the signing key".to_owned(),
        source,
    })?;
    let member = Member::new(settings, key.clone(), durable, clocks::now())?;
    Ok((member, key))
}

pub(crate) fn peer_identity(tenant: &Tenant, role: Role, name: &MemberName) -> Option<Identity> {
    let role = match role {
        Role::Site => LinkRole::Site,
        Role::Arbitrator => LinkRole::Arbitrator,
    };
    Some(Identity { tenant: tenant.clone(), role, name: Name::new(name.as_str()).ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_log_is_throttled_and_its_table_is_bounded() {
        let (mut throttle, now) = (RefusalLogThrottle::default(), Instant::now());
        let mut should_log =
            |source: &str, reason, at| throttle.should_log(source.to_owned(), reason, at);
        assert!(should_log("rome", Refusal::Timeout, now));
        assert!(!should_log("rome", Refusal::Timeout, now));
        assert!(should_log("rome", Refusal::Revoked, now), "a different reason must be logged");
        assert!(should_log("rome", Refusal::Timeout, now + REFUSAL_LOG_INTERVAL));
        assert!(!should_log("oslo", Refusal::JoinNotServed, now));
        for n in 0..10_000 {
            should_log(&n.to_string(), Refusal::Timeout, now);
        }
        assert!(throttle.0.len() <= MAX_REFUSAL_THROTTLE_ENTRIES);
    }
}
