//! The table of connected peers, which all tasks of a link share, and every change to it.
//!
//! A change that the daemon must learn of is made together with its event. The code first reserves
//! room in the queue. It then changes the table and queues the event under one lock. So events
//! arrive in the order of the changes, and a `Down` never refers to a connection that has been
//! replaced.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use quinn::TransportConfig;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::task::AbortHandle;

use super::accept::peer_der;
use super::conn::Conn;
use super::hello::{Accepted, DialSeq, Hello, Keep, ProcessId, arbitrate};
use super::{ConnId, LinkEvent, transport};
use crate::counters::Counters;
use crate::error::{DownReason, Refusal};
use crate::identity::{Identity, Name, Tenant};
use crate::join::server::Queue;
use crate::lease::Lessor;
use crate::limits::{
    MAX_CONCURRENT_DIALS, MAX_CONCURRENT_REPORTS, MAX_CONCURRENT_VERDICTS, MAX_FOLLOWERS, Settings,
};
use crate::pki::{Ca, is_signed_by};
use crate::report::Teller;
use crate::sync::lock;
use crate::tls::{TenantTable, TenantTls};
use crate::verdict::TieBreaker;

/// All that a link is.
pub(super) struct Inner {
    pub(super) endpoint: quinn::Endpoint,
    pub(super) settings: Settings,
    pub(super) tenants: Arc<TenantTable>,
    pub(super) events: mpsc::Sender<LinkEvent>,
    pub(super) counters: Arc<Counters>,
    pub(super) run: ProcessId,
    pub(super) joins: Mutex<HashMap<Tenant, Arc<Ca>>>,
    /// Members that the ledger of each tenant has removed.
    pub(super) removed: Mutex<HashMap<Tenant, Vec<Name>>>,
    /// Those without a certificate, who want one.
    pub(super) newcomers: Queue,
    pub(super) renewals: Queue,
    pub(super) verdicts: Mutex<TieBreaker>,
    pub(super) verdict_permits: Semaphore,
    pub(super) teller: OnceLock<Teller>,
    pub(super) report_permits: Semaphore,
    pub(super) lessor: OnceLock<Lessor>,
    /// The control socket that the other nodes of this site may use.
    pub(super) relay: OnceLock<std::path::PathBuf>,
    /// The folder with the set-ups of invitations.
    pub(super) invitations: OnceLock<std::path::PathBuf>,
    pub(super) follower_permits: Semaphore,
    pub(super) dial_permits: Semaphore,
    pub(super) open_handshakes: Arc<AtomicUsize>,
    pub(super) dial_transport: Arc<TransportConfig>,
    pub(super) tasks: Mutex<Vec<AbortHandle>>,
    /// The runtime that the link was bound in; diallers run there, whoever registers them.
    pub(super) runtime: Handle,
    peers: Mutex<HashMap<Tenant, HashMap<Name, Slot>>>,
    next_conn: AtomicU64,
    stopped: AtomicBool,
}

/// One peer: its connection, and its dialler if it is registered.
struct Slot {
    identity: Identity,
    dialler: Option<AbortHandle>,
    current: Option<Arc<Conn>>,
    last_dial: DialSeq,
    accepted: Accepted,
    changed: Arc<Notify>,
}

impl Slot {
    fn new(identity: Identity) -> Self {
        Self {
            identity,
            dialler: None,
            current: None,
            last_dial: DialSeq(0),
            accepted: Accepted { run: ProcessId(0), dial: DialSeq(0) },
            changed: Arc::new(Notify::new()),
        }
    }

    fn end(self, reason: DownReason, refusal: Refusal) {
        if let Some(dialler) = self.dialler {
            dialler.abort();
        }
        if let Some(conn) = self.current {
            conn.close(reason, refusal);
        }
    }
}

impl Inner {
    pub(super) fn new(
        endpoint: quinn::Endpoint,
        settings: Settings,
        counters: Arc<Counters>,
        tenants: Arc<TenantTable>,
        events: mpsc::Sender<LinkEvent>,
        run: [u8; 8],
    ) -> Self {
        Self {
            endpoint,
            dial_transport: transport::transport(&settings, true),
            settings,
            tenants,
            events,
            counters,
            // Zero means "none" in greetings.
            run: ProcessId(u64::from_be_bytes(run).max(1)),
            joins: Mutex::default(),
            removed: Mutex::default(),
            newcomers: Queue::default(),
            renewals: Queue::default(),
            verdicts: Mutex::new(TieBreaker::new(Instant::now())),
            verdict_permits: Semaphore::new(MAX_CONCURRENT_VERDICTS),
            teller: OnceLock::new(),
            report_permits: Semaphore::new(MAX_CONCURRENT_REPORTS),
            lessor: OnceLock::new(),
            relay: OnceLock::new(),
            invitations: OnceLock::new(),
            follower_permits: Semaphore::new(MAX_FOLLOWERS),
            dial_permits: Semaphore::new(MAX_CONCURRENT_DIALS),
            open_handshakes: Arc::default(),
            tasks: Mutex::default(),
            runtime: Handle::current(),
            peers: Mutex::default(),
            next_conn: AtomicU64::new(1),
            stopped: AtomicBool::new(false),
        }
    }

    pub(super) fn next_id(&self) -> ConnId {
        ConnId(self.next_conn.fetch_add(1, Ordering::Relaxed))
    }

    /// Puts a refusal into the queue if there is room to spare, and counts it if it is ours.
    pub(super) fn report(&self, event: LinkEvent) {
        if self.is_nearly_full() || self.events.try_send(event).is_err() {
            Counters::bump(&self.counters.refusals_unreported);
        }
    }

    /// A quarter of the queue is kept for what must not be lost.
    pub(super) fn is_nearly_full(&self) -> bool {
        self.events.capacity() * 4 < self.events.max_capacity()
    }
}

// --- connections come and go ----------------------------------------------------------------

impl Inner {
    /// Makes a greeted connection the peer's connection, or says why not.
    pub(super) async fn adopt(&self, us: &Name, conn: &Arc<Conn>) -> Result<(), Refusal> {
        let room = self.events.reserve().await.map_err(|_| Refusal::Shutdown)?;
        let peer = &conn.peer.identity;
        let mut peers = lock(&self.peers);
        // The handshake may have begun before a revocation. `drop_revoked` takes the same lock.
        let ours = self.tenants.get(&peer.tenant).ok_or(Refusal::UnknownTenant)?;
        if ours.revokes(&conn.peer) {
            return Err(Refusal::Revoked);
        }
        if self.stopped.load(Ordering::Relaxed) {
            return Err(Refusal::Shutdown);
        }
        let tenant = peers.entry(peer.tenant.clone()).or_default();
        if !tenant.contains_key(&peer.name) && tenant.len() >= ours.quota.max_connections {
            Counters::bump(&ours.budget.counters.connections_refused);
            return Err(Refusal::TooManyConnections);
        }
        let slot = tenant.entry(peer.name.clone()).or_insert_with(|| Slot::new(peer.clone()));
        if slot.identity != *peer {
            return Err(Refusal::NameMismatch);
        }
        if let Some(current) = &slot.current
            && arbitrate(us, &peer.name, &current.claim, &conn.claim) == Keep::Current
        {
            return Err(Refusal::Duplicate);
        }
        if !conn.claim.ours {
            slot.accepted = Accepted { run: conn.claim.peer_run, dial: conn.claim.dial };
        }
        if let Some(old) = slot.current.replace(conn.clone()) {
            // When two dials cross, the peer uses the old connection until it gets our answer on
            // the new one. Closing the old one now would leave it briefly without any.
            let crossed =
                !conn.claim.ours && old.claim.ours && old.claim.peer_run == conn.claim.peer_run;
            old.supersede(if crossed { self.settings.dial_timeout } else { Duration::ZERO });
        }
        slot.changed.notify_one();
        Counters::bump(&self.counters.connections_up);
        room.send(LinkEvent::Up {
            peer: peer.clone(),
            conn: conn.id,
            rtt: conn.quic.rtt(),
            alpn: conn.alpn.clone(),
            remote: conn.quic.remote_address(),
        });
        Ok(())
    }

    /// Takes an ended connection out. Says so only if it was the peer's connection.
    pub(super) async fn release(&self, conn: &Conn, reason: DownReason) {
        // Without a reader there is nobody to tell; the table is still put right.
        let room = self.events.reserve().await.ok();
        let peer = &conn.peer.identity;
        let mut peers = lock(&self.peers);
        let Some(tenant) = peers.get_mut(&peer.tenant) else { return };
        let Some(slot) = tenant.get_mut(&peer.name) else { return };
        if slot.current.as_ref().is_none_or(|current| current.id != conn.id) {
            return;
        }
        slot.current = None;
        slot.changed.notify_one();
        if slot.dialler.is_none() {
            tenant.remove(&peer.name);
            if tenant.is_empty() {
                peers.remove(&peer.tenant);
            }
        }
        Counters::bump(&self.counters.connections_down);
        if let Some(room) = room {
            room.send(LinkEvent::Down { peer: peer.clone(), conn: conn.id, reason });
        }
    }

    pub(super) fn current(&self, tenant: &Tenant, name: &Name) -> Option<Arc<Conn>> {
        lock(&self.peers).get(tenant)?.get(name)?.current.clone()
    }

    /// All connections in use.
    pub(super) fn connections(&self) -> Vec<Arc<Conn>> {
        let peers = lock(&self.peers);
        peers.values().flat_map(HashMap::values).filter_map(|slot| slot.current.clone()).collect()
    }
}

// --- diallers -------------------------------------------------------------------------------

impl Inner {
    /// Registers a peer; `spawn` starts its dialler, which is told of changes by the notification.
    pub(super) fn register(
        &self,
        identity: &Identity,
        max_peers: usize,
        spawn: impl FnOnce(Arc<Notify>) -> AbortHandle,
    ) -> Result<(), ()> {
        let mut peers = lock(&self.peers);
        if self.stopped.load(Ordering::Relaxed) {
            return Err(());
        }
        let tenant = peers.entry(identity.tenant.clone()).or_default();
        if !tenant.contains_key(&identity.name) && tenant.len() >= max_peers {
            return Err(());
        }
        let slot =
            tenant.entry(identity.name.clone()).or_insert_with(|| Slot::new(identity.clone()));
        if slot.identity != *identity {
            // The name has changed its role: the old one is somebody else.
            let old = std::mem::replace(slot, Slot::new(identity.clone()));
            old.end(DownReason::Removed, Refusal::NameMismatch);
        }
        if let Some(old) = slot.dialler.take() {
            old.abort();
        }
        // A notification of its own: the old dialler may have been waiting on the other.
        slot.changed = Arc::new(Notify::new());
        slot.dialler = Some(spawn(slot.changed.clone()));
        Ok(())
    }

    /// The greeting for the next dial to this peer. An error if the peer is connected by now,
    /// because a greeting says that all connections accepted earlier have been dropped.
    pub(super) fn greeting(&self, peer: &Identity) -> Result<Hello, Refusal> {
        let mut peers = lock(&self.peers);
        let slot = peers.get_mut(&peer.tenant).and_then(|slots| slots.get_mut(&peer.name));
        let slot = slot.ok_or(Refusal::Shutdown)?;
        if slot.current.is_some() {
            return Err(Refusal::Duplicate);
        }
        slot.last_dial = DialSeq(slot.last_dial.0 + 1);
        Ok(Hello { run: self.run, dial: slot.last_dial, accepted: slot.accepted })
    }
}

// --- ending ---------------------------------------------------------------------------------

impl Inner {
    pub(super) fn drop_tenant(&self, tenant: &Tenant) {
        // The slots stay until `release` takes them out with their Down; only their diallers go.
        let mut peers = lock(&self.peers);
        let Some(slots) = peers.get_mut(tenant) else { return };
        slots.retain(|_, slot| slot.retire(DownReason::Removed, Refusal::UnknownTenant));
        if slots.is_empty() {
            peers.remove(tenant);
        }
    }

    pub(super) fn drop_peer(&self, tenant: &Tenant, name: &Name) {
        let mut peers = lock(&self.peers);
        let Some(slots) = peers.get_mut(tenant) else { return };
        if slots.get_mut(name).is_some_and(|s| !s.retire(DownReason::Removed, Refusal::Shutdown)) {
            slots.remove(name);
        }
        if slots.is_empty() {
            peers.remove(tenant);
        }
    }

    pub(super) fn drop_revoked(&self, tls: &TenantTls) {
        let peers = lock(&self.peers);
        let Some(slots) = peers.get(&tls.info.identity.tenant) else { return };
        for conn in slots.values().filter_map(|slot| slot.current.as_ref()) {
            if tls.revokes(&conn.peer) {
                conn.close(DownReason::Revoked, Refusal::Revoked);
            }
        }
    }

    pub(super) fn drop_foreign(&self, tenant: &Tenant) {
        let Some(tls) = self.tenants.get(tenant) else { return };
        let peers = lock(&self.peers);
        let slots = peers.get(tenant).into_iter().flat_map(HashMap::values);
        for conn in slots.filter_map(|slot| slot.current.as_ref()) {
            if !peer_der(&conn.quic).is_some_and(|cert| is_signed_by(&cert, &tls.ca)) {
                conn.close(DownReason::Removed, Refusal::WrongCa);
            }
        }
    }

    pub(super) fn stop(&self, reason: &str) {
        if self.stopped.swap(true, Ordering::Relaxed) {
            return;
        }
        for task in lock(&self.tasks).drain(..) {
            task.abort();
        }
        let mut peers = lock(&self.peers);
        for slot in peers.values_mut().flat_map(HashMap::values_mut) {
            slot.retire(DownReason::Shutdown, Refusal::Shutdown);
        }
        drop(peers);
        // A closing endpoint would answer new clients as if it had no free connections. Without an
        // answer, they retry until the next owner of the port answers.
        self.endpoint.set_server_config(None);
        self.endpoint.close(Refusal::Shutdown.code(), reason.as_bytes());
    }
}

impl Slot {
    /// Ends dialler and connection; gives whether a connection is left to be released.
    fn retire(&mut self, reason: DownReason, refusal: Refusal) -> bool {
        if let Some(dialler) = self.dialler.take() {
            dialler.abort();
        }
        if let Some(conn) = &self.current {
            conn.close(reason, refusal);
        }
        self.current.is_some()
    }
}
