//! An embedded route collector: a passive peer for several speakers, which shows the best route.
//!
//! The demo and the tests use it, so that they need no router. It keeps the routes of each peer and
//! picks the best one. It drops a peer's routes as soon as that session goes down. It forwards no
//! traffic.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tierce_bgp::connection::{BgpConnection, ConnectionEvent};
use tierce_bgp::session::{
    BgpSession, DownReason, GracefulRestartPolicy, NegotiatedParams, SessionConfig, SessionEvent,
};
use tierce_bgp::wire::Notification;
use tierce_bgp::{Anomaly, Asn, IpNet};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, broadcast, oneshot};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep_until, timeout_at};

use super::rib::{BestRouteChange, PeerId, Rib, Route};
use crate::BindError;

const MAX_CONCURRENT_PEERS: usize = 64;

/// A subscriber that falls more than this many events behind gets a `Lagged` error.
const EVENT_CHANNEL_CAPACITY: usize = 4_096;

#[derive(Debug, Clone)]
pub struct CollectorConfig {
    /// Must be a loopback address. Port 0 picks a free port.
    pub listen_addr: SocketAddr,
    pub local_as: Asn,
    pub router_id: Ipv4Addr,
    /// Proposed in the OPEN message.
    pub hold_time: Duration,
    /// An empty list accepts any AS.
    pub allowed_peer_asns: Vec<Asn>,
}

impl CollectorConfig {
    /// A collector on a free port of 127.0.0.1 that accepts any AS.
    pub fn loopback(local_as: Asn, hold_time: Duration) -> Self {
        Self {
            listen_addr: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            local_as,
            router_id: Ipv4Addr::new(10, 255, 255, 254),
            hold_time,
            allowed_peer_asns: Vec::new(),
        }
    }
}

/// A route collector whose socket is bound. It accepts BGP sessions only after `spawn`.
#[derive(Debug)]
pub struct Collector {
    config: CollectorConfig,
    listener: TcpListener,
    addr: SocketAddr,
}

/// Dropping the handle stops the collector.
#[derive(Debug)]
pub struct CollectorHandle {
    addr: SocketAddr,
    shared_state: Arc<CollectorState>,
    task: JoinHandle<()>,
}

/// An established peer.
#[derive(Debug, Clone)]
pub struct PeerStatus {
    pub id: PeerId,
    pub asn: Asn,
    pub addr: SocketAddr,
    pub established_at: Instant,
    /// The hold time that both sides negotiated, which may be lower than the configured one.
    pub hold_time: Duration,
    /// Undesirable settings that the peer offered while the session was being established.
    pub anomalies: Vec<Anomaly>,
    pub route_count: usize,
}

#[derive(Debug)]
struct CollectorState {
    peer_table: Mutex<PeerTable>,
    best_route_tx: broadcast::Sender<BestRouteChange>,
}

#[derive(Debug, Default)]
struct PeerTable {
    rib: Rib,
    peers: BTreeMap<PeerId, PeerEntry>,
    last_session_id: u64,
}

/// `session_id` distinguishes the session from earlier ones of the same peer.
#[derive(Debug)]
struct PeerEntry {
    session_id: u64,
    status: PeerStatus,
    _replaced_tx: oneshot::Sender<()>,
}

impl Collector {
    pub async fn bind(config: CollectorConfig) -> Result<Self, BindError> {
        let addr = config.listen_addr;
        if !addr.ip().is_loopback() {
            return Err(BindError::NotLoopback(addr.ip()));
        }
        let listen_error = |error: std::io::Error| BindError::Listen(addr, error);
        let listener = TcpListener::bind(addr).await.map_err(listen_error)?;
        let addr = listener.local_addr().map_err(listen_error)?;
        Ok(Self { config, listener, addr })
    }

    pub fn local_addr(&self) -> SocketAddr {
        self.addr
    }

    /// Serves on the current runtime until the handle is dropped.
    pub fn spawn(self) -> CollectorHandle {
        let (events, _) = broadcast::channel(EVENT_CHANNEL_CAPACITY);
        let shared =
            Arc::new(CollectorState { peer_table: Mutex::default(), best_route_tx: events });
        let task = tokio::spawn(accept_peers(self.listener, self.config, Arc::clone(&shared)));
        CollectorHandle { addr: self.addr, shared_state: shared, task }
    }
}

impl CollectorHandle {
    pub fn local_addr(&self) -> SocketAddr {
        self.addr
    }

    pub fn best_route(&self, prefix: &IpNet) -> Option<Route> {
        self.shared_state.lock_table().rib.best_route(prefix)
    }

    /// Sorted by peer ID.
    pub fn routes(&self, prefix: &IpNet) -> Vec<Route> {
        self.shared_state.lock_table().rib.routes(prefix).collect()
    }

    /// The result is sorted by BGP identifier.
    pub fn established_peers(&self) -> Vec<PeerStatus> {
        let table = self.shared_state.lock_table();
        let with_route_count = |entry: &PeerEntry| PeerStatus {
            route_count: table.rib.route_count(entry.status.id),
            ..entry.status.clone()
        };
        table.peers.values().map(with_route_count).collect()
    }

    /// Yields each change of a best route after this call.
    pub fn subscribe_to_best_route_changes(&self) -> broadcast::Receiver<BestRouteChange> {
        self.shared_state.best_route_tx.subscribe()
    }

    /// Returns false if `predicate` still does not hold at `deadline`.
    pub async fn wait_for_best_route(
        &self,
        prefix: &IpNet,
        deadline: tokio::time::Instant,
        predicate: impl Fn(Option<Route>) -> bool,
    ) -> bool {
        let mut events = self.subscribe_to_best_route_changes();
        while !predicate(self.best_route(prefix)) {
            // A `Lagged` error is harmless, because the events only wake this loop, which reads the
            // current best route itself.
            match timeout_at(deadline, events.recv()).await {
                Ok(Ok(_) | Err(broadcast::error::RecvError::Lagged(_))) => {}
                Ok(Err(broadcast::error::RecvError::Closed)) | Err(_) => {
                    return predicate(self.best_route(prefix));
                }
            }
        }
        true
    }
}

impl Drop for CollectorHandle {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl CollectorState {
    fn lock_table(&self) -> MutexGuard<'_, PeerTable> {
        // A poisoned lock is still usable, because each change of the table leaves it consistent.
        self.peer_table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn publish_best_route_changes(&self, events: Vec<BestRouteChange>) {
        for event in events {
            let _ = self.best_route_tx.send(event);
        }
    }
}

async fn accept_peers(listener: TcpListener, config: CollectorConfig, shared: Arc<CollectorState>) {
    let slots = Arc::new(Semaphore::new(MAX_CONCURRENT_PEERS));
    let mut peers = JoinSet::new();
    loop {
        while peers.try_join_next().is_some() {}
        let Ok(slot) = Arc::clone(&slots).acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, addr)) => {
                let peer = PeerConnection::new(&config, stream, addr, Arc::clone(&shared));
                peers.spawn(async move {
                    let _slot = slot;
                    peer.run().await;
                });
            }
            Err(error) => {
                // The process has probably run out of file descriptors. Pause before retrying, so
                // that ending sessions can free some.
                tracing::warn!(%error, "bgp accept failed");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
}

#[derive(Clone, Copy)]
struct PeerSessionKey {
    peer_id: PeerId,
    session_id: u64,
}

struct PeerConnection {
    peer_addr: SocketAddr,
    link: BgpConnection,
    session: BgpSession,
    shared_state: Arc<CollectorState>,
    anomalies: Vec<Anomaly>,
    /// Set while the session is established.
    session_key: Option<PeerSessionKey>,
    /// Resolves when a newer connection of the same peer takes over.
    replaced_rx: Option<oneshot::Receiver<()>>,
}

impl PeerConnection {
    fn new(
        config: &CollectorConfig,
        stream: TcpStream,
        addr: SocketAddr,
        shared: Arc<CollectorState>,
    ) -> Self {
        let session = SessionConfig {
            local_as: config.local_as,
            router_id: config.router_id,
            hold_time: config.hold_time,
            allowed_peer_as: config.allowed_peer_asns.clone(),
            graceful_restart_policy: GracefulRestartPolicy::Report,
            decodes_updates: true,
        };
        Self {
            peer_addr: addr,
            link: BgpConnection::new(stream, config.hold_time),
            session: BgpSession::new(session, Instant::now()),
            shared_state: shared,
            anomalies: Vec::new(),
            session_key: None,
            replaced_rx: None,
        }
    }

    async fn run(mut self) {
        loop {
            if self.handle_session_events() {
                break;
            }
            let deadline = self.session.next_deadline();
            let timer = async {
                match deadline {
                    Some(at) => sleep_until(at.into()).await,
                    None => std::future::pending().await,
                }
            };
            let replaced = async {
                match &mut self.replaced_rx {
                    Some(replaced) => drop(replaced.await),
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                turn = self.link.next_event() => match turn {
                    ConnectionEvent::Received(length) => {
                        let bytes = self.link.received_bytes(length);
                        self.session.handle_received_bytes(Instant::now(), bytes);
                    }
                    ConnectionEvent::Closed => self.session.handle_connection_lost(),
                    ConnectionEvent::SendStalled => self.session.handle_send_stalled(),
                },
                () = timer => self.session.handle_timeout(Instant::now()),
                () = replaced => {
                    self.replaced_rx = None;
                    self.session.cease(&Notification::new(Notification::CONNECTION_COLLISION, []));
                }
            }
        }
        self.link.close().await;
    }

    /// Returns true if the connection must be closed.
    fn handle_session_events(&mut self) -> bool {
        while let Some(event) = self.session.poll_event() {
            match event {
                SessionEvent::Send(octets) => {
                    if !self.link.queue_send(&octets) {
                        self.session.handle_send_stalled();
                    }
                }
                SessionEvent::Up(peer) => self.handle_session_up(&peer),
                SessionEvent::Update(update) => {
                    let Some(PeerSessionKey { peer_id: id, session_id }) = self.session_key else {
                        continue;
                    };
                    let mut table = self.shared_state.lock_table();
                    if table.peers.get(&id).is_none_or(|entry| entry.session_id != session_id) {
                        continue; // A newer session of this peer has replaced this one.
                    }
                    let outcome = table.rib.apply_update(id, &update, Instant::now());
                    match outcome {
                        Ok(events) => self.shared_state.publish_best_route_changes(events),
                        Err(notification) => self.session.refuse_peer(notification),
                    }
                }
                SessionEvent::Anomaly(anomaly) => self.anomalies.push(anomaly),
                SessionEvent::RouteRefresh => {} // The collector has no routes to send again.
                SessionEvent::Down(reason) => self.handle_session_down(&reason),
                SessionEvent::Close => return true,
            }
        }
        false
    }

    /// Replaces any older session of the same peer, so that a speaker that reconnects does not wait
    /// for the hold time of its lost connection.
    fn handle_session_up(&mut self, peer: &NegotiatedParams) {
        let id = PeerId(peer.peer_router_id);
        let now = Instant::now();
        let (sender, receiver) = oneshot::channel();
        let mut table = self.shared_state.lock_table();
        table.last_session_id += 1;
        let session_id = table.last_session_id;
        let status = PeerStatus {
            id,
            asn: peer.peer_as,
            addr: self.peer_addr,
            established_at: now,
            hold_time: peer.hold_time,
            anomalies: self.anomalies.clone(),
            route_count: 0,
        };
        // Replacing an older entry drops its `_replaced_tx`, which tells the older connection to
        // close.
        table.peers.insert(id, PeerEntry { session_id, status, _replaced_tx: sender });
        let events = table.rib.remove_peer_routes(id, now);
        self.shared_state.publish_best_route_changes(events);
        drop(table);
        self.session_key = Some(PeerSessionKey { peer_id: id, session_id });
        self.replaced_rx = Some(receiver);
        tracing::info!(peer = %id, addr = %self.peer_addr, asn = %peer.peer_as, "bgp peer up");
    }

    /// Removes the peer and its routes, unless a newer session has replaced this one.
    fn handle_session_down(&mut self, reason: &DownReason) {
        let Some(PeerSessionKey { peer_id: id, session_id }) = self.session_key.take() else {
            return;
        };
        tracing::info!(peer = %id, addr = %self.peer_addr, %reason, "bgp peer down");
        let mut table = self.shared_state.lock_table();
        if table.peers.get(&id).is_some_and(|entry| entry.session_id == session_id) {
            table.peers.remove(&id);
            let events = table.rib.remove_peer_routes(id, Instant::now());
            self.shared_state.publish_best_route_changes(events);
        }
    }
}
