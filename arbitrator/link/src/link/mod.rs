//! Connections between members. One UDP socket serves many tenants, and each pair of members shares
//! one connection.
//!
//! A daemon binds a [`Link`], adds tenants (each with a directory of member credentials) and
//! registers the peers to dial. It then reads one bounded queue of [`LinkEvent`]s. A site dials its
//! arbitrators and the other sites. An arbitrator dials nobody. The link redials even when it has
//! nothing to send, so that a connection is ready when the next lease renewal is due.
//!
//! Flow: `transport` (quinn's settings) → `accept` (authenticates or refuses clients) and `dial`
//! (connects to addresses) → `hello` (chooses which connection stays) → `state` (peer table) →
//! `conn` (sends and receives) → `liveness` (detects dead peers).
//!
//! Rules for the reader of events:
//! - an `Up` for a peer that is up already replaces its connection;
//!   no `Down` comes for the old one;
//! - a `Down` always names the connection of the last `Up`;
//! - frames come in order and once within one connection; a frame sent before a `Down` may be lost;
//! - a certificate that expires does not end an open connection. The next handshake is refused only
//!   if its key is not listed. A revocation or a retired key does end the connection, once the new
//!   list is loaded;
//! - datagrams may be lost. They are also dropped, and counted, when the event queue is more than
//!   three quarters full. Frames instead wait for the reader, and flow control then makes the peer
//!   wait.

mod accept;
mod clones;
mod congestion;
mod conn;
pub(crate) mod crl_exchange;
mod dial;
mod hello;
mod key_exchange;
mod keys;
mod liveness;
mod mtu_probe;
mod rate_limited_socket;
mod source;
mod state;
mod transport;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aws_lc_rs::rand;
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::timeout;

pub use self::clones::{CloneSighting, Placement};
use crate::counters::{Counters, CountersSnapshot, TenantCountersSnapshot};
use crate::error::{DisconnectReason, LinkError, Refusal, RefusedBy, SendError};
use crate::frame::FRAME_HEADER_BYTES;
use crate::identity::{Identity, Name, Tenant};
use crate::join::{JoinError, fetch_crl, run_blocking, validate_addresses};
use crate::lease::LeaseQueryHandler;
use crate::limits::{
    ConnectionTimers, MAX_FRAME_BYTES, MAX_TENANTS, QuicLinkSettings, TenantQuota,
};
use crate::pki::{Ca, CertInfo};
use crate::report::ReportProvider;
use crate::sync::lock;
use crate::tls::{self, TenantTable, TenantTls};

pub use key_exchange::{AuthorityOffer, KeyExchangeMessage, NodeOffer, RingKeySuffix};
pub use keys::{CertificateRefusal, TrustState};
use source::SourceSelector;
use state::LinkState;

/// The protocol that a node offers while another node is its site's active node. A dialler that
/// negotiates this protocol closes the connection and continues with the site's other addresses.
pub(crate) const STANDBY_ALPN: &[u8] = b"tierce-standby/1";

/// Identifies a connection. One `Link` never reuses an ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnId(pub u64);

impl fmt::Display for ConnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{}", self.0)
    }
}

/// The peer's identity tells which tenant an event belongs to.
#[derive(Debug, Clone)]
pub enum LinkEvent {
    /// If the peer was already up, this replaces its connection without a `Down` event.
    Up {
        /// Authenticated by the peer's certificate.
        peer: Identity,
        conn: ConnId,
        /// Round trip as measured by the handshake.
        rtt: Duration,
        alpn: Bytes,
        remote: SocketAddr,
    },
    /// The connection to a peer has ended. If the peer was registered with `add_peer`, the link
    /// redials it.
    Down {
        peer: Identity,
        /// Always the connection of the peer's latest `Up` event.
        conn: ConnId,
        reason: DisconnectReason,
    },
    /// The peer has stopped or resumed answering. Its connection stays open and accepts messages.
    /// After `Up`, a peer is reachable.
    Reachability { peer: Identity, is_reachable: bool },
    /// Datagrams may be lost or reordered.
    Datagram { peer: Identity, bytes: Bytes },
    /// Frames arrive exactly once and in order within one connection.
    Frame { peer: Identity, bytes: Bytes },
    /// Either side refused a connection. This event is dropped if the queue is nearly full.
    Refused {
        remote: Option<SocketAddr>,
        /// The dialled peer, or the identity in the client's certificate, if known.
        peer: Option<Identity>,
        reason: Refusal,
        refused_by: RefusedBy,
    },
}

#[derive(Debug, Clone)]
pub struct PeerToDial {
    /// The server's certificate must carry exactly this identity.
    pub identity: Identity,
    /// `host:port`, in order of preference.
    pub addresses: Vec<String>,
}

#[derive(Debug, Clone)]
pub struct PeerStatus {
    pub identity: Identity,
    pub conn: ConnId,
    /// QUIC's smoothed estimate.
    pub rtt: Duration,
    pub alpn: Bytes,
    pub remote: SocketAddr,
    /// The certificate that the peer presented in this connection's handshake. It does not change
    /// when the peer renews its certificate.
    pub certificate: CertInfo,
}

/// A cloneable handle to a QUIC endpoint. Dropping the last handle closes all connections.
#[derive(Clone)]
pub struct Link {
    inner: Arc<LinkState>,
    source_selector: Arc<Mutex<SourceSelector>>,
    _shutdown_guard: Arc<ShutdownGuard>,
}

struct ShutdownGuard(Arc<LinkState>);

impl Drop for ShutdownGuard {
    fn drop(&mut self) {
        self.0.stop("the process ends");
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link").field("addr", &self.local_addr()).finish_non_exhaustive()
    }
}

impl Link {
    /// Binds the socket and starts accepting connections. Must be called within a tokio runtime.
    ///
    /// # Errors
    ///
    /// Fails if the settings are invalid, TLS cannot be configured, or the socket cannot be bound.
    pub fn bind(
        addr: SocketAddr,
        settings: QuicLinkSettings,
    ) -> Result<(Self, mpsc::Receiver<LinkEvent>), LinkError> {
        settings.validate()?;
        Self::bind_unvalidated(addr, settings)
    }

    /// Binds a link for a standby node, which serves reports but accepts no member connections.
    ///
    /// # Errors
    ///
    /// Fails if the socket cannot be bound, or the credentials in `dir` cannot be loaded.
    pub fn bind_for_standby_node(
        addr: SocketAddr,
        dir: &Path,
        provider: ReportProvider,
    ) -> Result<Self, LinkError> {
        let settings =
            QuicLinkSettings { alpns: vec![STANDBY_ALPN.to_vec()], ..QuicLinkSettings::default() };
        let (link, _) = Self::bind_unvalidated(addr, settings)?;
        link.add_tenant(dir, TenantQuota::default())?;
        link.serve_reports(provider);
        Ok(link)
    }

    fn bind_unvalidated(
        addr: SocketAddr,
        settings: QuicLinkSettings,
    ) -> Result<(Self, mpsc::Receiver<LinkEvent>), LinkError> {
        let tenants = Arc::new(TenantTable::default());
        let tls = tls::server_config(&tenants, &settings.alpns)?;
        let counters = Arc::default();
        let server = transport::server_config(tls, &settings)?;
        let source_selector = Arc::default();
        let endpoint = transport::bind_endpoint(
            addr,
            server,
            Arc::clone(&counters),
            Arc::clone(&source_selector),
        )?;
        let mut incarnation = [0; 8];
        rand::fill(&mut incarnation).map_err(|e| LinkError::Tls(e.to_string()))?;
        let (events, event_rx) = mpsc::channel(settings.event_queue_capacity);
        let inner =
            Arc::new(LinkState::new(endpoint, settings, counters, tenants, events, incarnation));
        let accept_task = tokio::spawn(accept::accept_loop(inner.clone()));
        let liveness_task = tokio::spawn(dial::monitor_connections(inner.clone()));
        lock(&inner.background_tasks)
            .extend([accept_task.abort_handle(), liveness_task.abort_handle()]);
        let guard = Arc::new(ShutdownGuard(inner.clone()));
        Ok((Self { inner, source_selector, _shutdown_guard: guard }, event_rx))
    }

    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.inner.endpoint.local_addr().ok()
    }

    /// Starts serving the tenant that the member certificate in `dir` names.
    ///
    /// # Errors
    ///
    /// Fails if the credentials cannot be loaded, the tenant is already served, or `MAX_TENANTS` is
    /// reached.
    pub fn add_tenant(&self, dir: &Path, quota: TenantQuota) -> Result<CertInfo, LinkError> {
        let tls = TenantTls::load(dir, quota)?;
        let info = tls.local_cert.clone();
        let tenants = &self.inner.tenants;
        if tenants.get(&info.identity.tenant).is_some() {
            return Err(LinkError::TenantExists(info.identity.tenant));
        }
        if tenants.all().len() >= MAX_TENANTS {
            return Err(LinkError::TooManyTenants { limit: MAX_TENANTS });
        }
        tenants.insert(Arc::new(tls));
        Ok(info)
    }

    /// Closes the tenant's connections and refuses its new handshakes.
    ///
    /// # Errors
    ///
    /// Fails if the tenant is not served.
    pub fn remove_tenant(&self, tenant: &Tenant) -> Result<(), LinkError> {
        let unknown = || LinkError::UnknownTenant(tenant.clone());
        self.inner.tenants.remove(tenant).ok_or_else(unknown)?;
        lock(&self.inner.authorities).remove(tenant);
        lock(&self.inner.removed_members).remove(tenant);
        lock(&self.inner.timers_by_tenant).remove(tenant);
        self.inner.disconnect_tenant(tenant);
        Ok(())
    }

    /// Reloads the tenant's credentials for new connections. Existing connections stay open, unless
    /// the peer is revoked or retired now.
    ///
    /// # Errors
    ///
    /// Fails if the tenant is not served, or if its credentials cannot be loaded or name another
    /// identity. The old credentials then stay in use.
    pub fn reload_tenant(&self, tenant: &Tenant) -> Result<CertInfo, LinkError> {
        Ok(self.inner.reload_tenant(tenant)?.local_cert.clone())
    }

    /// Like [`Self::reload_tenant`], but a stalled disk does not block the caller's thread.
    ///
    /// # Errors
    ///
    /// Fails like `reload_tenant`.
    pub async fn reload_tenant_async(&self, tenant: &Tenant) -> Result<CertInfo, LinkError> {
        let (link, tenant) = (self.clone(), tenant.clone());
        run_blocking(move || link.reload_tenant(&tenant)).await
    }

    /// Fetches the authority's revocation list from one of `addresses`. If it is newer than the
    /// stored list, enforces it and returns true.
    ///
    /// # Errors
    ///
    /// Fails if the tenant is not served, or if the CRL cannot be fetched, verified or stored.
    pub async fn fetch_and_enforce_crl(
        &self,
        tenant: &Tenant,
        addresses: &[String],
    ) -> Result<bool, JoinError> {
        let unknown = || LinkError::UnknownTenant(tenant.clone());
        let dir = self.inner.tenants.get(tenant).ok_or_else(unknown)?.pki_dir.clone();
        let is_newer = fetch_crl(&dir, addresses).await?;
        if is_newer {
            self.reload_tenant_async(tenant).await?;
        }
        Ok(is_newer)
    }

    /// Sets the members that the tenant's ledger has removed. Their requests for certificates,
    /// reports and verdicts are refused. They can still open member connections, to learn of their
    /// removal or to be admitted again.
    pub fn set_removed_members(&self, tenant: &Tenant, names: Vec<Name>) {
        lock(&self.inner.removed_members).insert(tenant.clone(), names);
    }

    /// Consults only the loaded CRL. Returns false for an unknown tenant.
    pub fn is_local_certificate_revoked(&self, tenant: &Tenant) -> bool {
        self.inner.tenants.get(tenant).is_some_and(|tls| tls.crl_revokes(&tls.local_cert))
    }

    /// Returns one certificate for each tenant, in no particular order.
    pub fn local_certificates(&self) -> Vec<CertInfo> {
        self.inner.tenants.all().iter().map(|tls| tls.local_cert.clone()).collect()
    }

    /// Starts serving joins and renewals for the tenant of `ca`.
    ///
    /// # Errors
    ///
    /// Fails if the tenant is not served, its local member does not trust `ca`, or the authority's
    /// directory cannot be written.
    pub fn serve_joins(&self, ca: Ca) -> Result<(), LinkError> {
        let tenant = ca.tenant().clone();
        let unknown = || LinkError::UnknownTenant(tenant.clone());
        ca.ensure_trusted_by(&self.inner.tenants.get(&tenant).ok_or_else(unknown)?.pki_dir)?;
        lock(&self.inner.authorities).insert(tenant.clone(), Arc::new(ca));
        Ok(self.inner.copy_key_list_to_authority(&tenant)?)
    }

    /// Lets invited machines fetch the encrypted set-up that `dir` holds for their invitation. Only
    /// the first call has an effect.
    pub fn serve_invitation_setups(&self, dir: &Path) {
        let _ = self.inner.invitations_dir.set(dir.to_owned());
    }

    /// Lets sites fetch the diagnostic reports that `provider` builds. Only the first call has an
    /// effect.
    pub fn serve_reports(&self, provider: ReportProvider) {
        let _ = self.inner.report_provider.set(provider);
    }

    /// Only nodes of this member's own site may query. Only the first call has an effect.
    pub fn serve_lease_queries(&self, handler: LeaseQueryHandler) {
        let _ = self.inner.lease_query_handler.set(handler);
    }

    /// Lets the other nodes of this member's site reach the Unix socket `socket`. Only the first
    /// call has an effect.
    pub fn serve_control_relay(&self, socket: &Path) {
        let _ = self.inner.relay_socket_path.set(socket.to_owned());
    }
}

impl Link {
    /// Dials the peer, and redials it whenever the connection is lost. Adding the same peer again
    /// replaces its addresses, but keeps an open connection.
    ///
    /// # Errors
    ///
    /// Fails if the tenant is unknown or at its connection quota, the peer has the local name or
    /// invalid addresses, or the link is shutting down.
    pub fn add_peer(&self, spec: PeerToDial) -> Result<(), LinkError> {
        let invalid = |reason| LinkError::InvalidPeer { peer: spec.identity.clone(), reason };
        let tenant = &spec.identity.tenant;
        let tls = self.inner.tenants.get(tenant);
        let tls = tls.ok_or_else(|| LinkError::UnknownTenant(tenant.clone()))?;
        if tls.local_cert.identity.name == spec.identity.name {
            return Err(invalid("it has the same name as this member"));
        }
        validate_addresses(&spec.addresses)
            .map_err(|_| invalid("it needs 1 to 8 addresses of the form HOST:PORT"))?;
        let identity = spec.identity.clone();
        dial::start_dialler(&self.inner, spec, tls.quota.max_connections).map_err(|()| {
            LinkError::InvalidPeer {
                peer: identity,
                reason: "the tenant's connections are all in use, or the link is closing",
            }
        })
    }

    /// Stops redialling and closes the connection. The peer may still connect from its side.
    pub fn remove_peer(&self, tenant: &Tenant, name: &Name) {
        self.inner.disconnect_peer(tenant, name);
    }

    /// Also applies to the tenant's open connections.
    pub fn set_connection_timers(&self, tenant: &Tenant, timers: ConnectionTimers) {
        lock(&self.inner.timers_by_tenant).insert(tenant.clone(), timers);
    }

    /// Where the kernel would send from one of `service_addresses`, the link uses the first of
    /// `member_addresses` (`host:port`) that this machine has. A link that is bound to one address
    /// always uses that one.
    pub fn avoid_source_addresses(
        &self,
        service_addresses: Vec<IpAddr>,
        member_addresses: Vec<String>,
    ) {
        if self.local_addr().is_some_and(|local| local.ip().is_unspecified()) {
            let mut selector = lock(&self.source_selector);
            selector.service_addresses = service_addresses;
            selector.member_addresses = member_addresses;
        }
    }

    /// Omits peers that have a connection but do not answer on it.
    pub fn connected_peers(&self) -> Vec<PeerStatus> {
        let status = |conn: &Arc<conn::PeerConnection>| PeerStatus {
            identity: conn.peer_cert.identity.clone(),
            conn: conn.id,
            rtt: conn.quic.rtt(),
            alpn: conn.alpn.clone(),
            remote: conn.quic.remote_address(),
            certificate: conn.peer_cert.clone(),
        };
        let connections = self.inner.connections();
        connections.iter().filter(|c| c.is_reachable.load(Ordering::Relaxed)).map(status).collect()
    }

    /// Returns QUIC's smoothed estimate, or `None` if the peer is not connected.
    pub fn rtt(&self, tenant: &Tenant, name: &Name) -> Option<Duration> {
        Some(self.inner.connection_to(tenant, name)?.quic.rtt())
    }

    /// Never waits, not even for the congestion window, so the caller must bound its rate. The peer
    /// discards an empty datagram.
    ///
    /// # Errors
    ///
    /// Fails if the peer is not connected, or `bytes` exceeds the path's maximum datagram size.
    pub fn send_datagram(
        &self,
        tenant: &Tenant,
        name: &Name,
        bytes: Bytes,
    ) -> Result<(), SendError> {
        let conn = self.inner.connection_to(tenant, name).ok_or(SendError::NotConnected)?;
        let len = bytes.len();
        match congestion::send_datagram(&conn.quic, bytes) {
            Ok(()) => {
                let counters = &self.inner.counters;
                Counters::increment(&counters.datagrams_out);
                Counters::add(&counters.datagram_bytes_out, len);
                Ok(())
            }
            Err(quinn::SendDatagramError::TooLarge) => {
                let limit = conn.quic.max_datagram_size().unwrap_or(0);
                Err(SendError::TooLarge { len, limit })
            }
            Err(_) => Err(SendError::NotConnected),
        }
    }

    /// Queues the frame without waiting. It is lost if the connection closes first.
    ///
    /// # Errors
    ///
    /// Fails if the frame exceeds `MAX_FRAME_BYTES`, the peer is not connected, or its queue is
    /// full.
    pub fn send_frame(&self, tenant: &Tenant, name: &Name, bytes: Bytes) -> Result<(), SendError> {
        let len = bytes.len();
        if len > MAX_FRAME_BYTES {
            return Err(SendError::TooLarge { len, limit: MAX_FRAME_BYTES });
        }
        let conn = self.inner.connection_to(tenant, name).ok_or(SendError::NotConnected)?;
        let cost = len + FRAME_HEADER_BYTES;
        let already_queued = conn.queued_frame_bytes.fetch_add(cost, Ordering::Relaxed);
        let sent = if already_queued + cost > self.inner.settings.frame_queue_bytes {
            Err(SendError::QueueFull)
        } else {
            conn.frame_tx.try_send(bytes).map_err(|e| match e {
                mpsc::error::TrySendError::Full(_) => SendError::QueueFull,
                mpsc::error::TrySendError::Closed(_) => SendError::NotConnected,
            })
        };
        if sent.is_err() {
            conn.queued_frame_bytes.fetch_sub(cost, Ordering::Relaxed);
        }
        sent
    }

    /// Returns `None` for an unknown tenant.
    pub fn tenant_counters(&self, tenant: &Tenant) -> Option<TenantCountersSnapshot> {
        Some(self.inner.tenants.get(tenant)?.budget.counters.snapshot())
    }

    pub fn counters(&self) -> CountersSnapshot {
        self.inner.counters.snapshot()
    }

    /// Closes all connections, and waits up to `shutdown_timeout` for the peers to be notified.
    pub async fn shutdown(&self, reason: &str) {
        self.inner.stop(reason);
        let _ =
            timeout(self.inner.settings.shutdown_timeout, self.inner.endpoint.wait_idle()).await;
    }
}
