//! The embedded name server: a [`RequestHandler`] behind UDP and TCP on one port.
//!
//! The demo and the tests use it, so that they need no real primary name server. It keeps its zone
//! in memory only, and is no replacement for BIND or Knot. Like them, it checks an update's
//! prerequisites and applies its changes in one atomic step. The fence record, with which Tierce
//! blocks updates by an old holder, relies on that.
//!
//! It accepts unsigned updates only from the same host: without a key, [`EmbeddedNameServer::bind`]
//! refuses any address but loopback.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use hickory_proto::rr::{Name, Record};
use tierce_dns::TsigKey;
use tierce_dns::limits::UDP_BUFFER_BYTES;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::handler::{RequestHandler, RequestOutcome, Transport};
use super::zone::Zone;
use crate::BindError;

/// Further connections wait in the listen queue.
const MAX_TCP_CONNECTIONS: usize = 128;

/// RFC 7766 recommends a timeout in the order of seconds.
const TCP_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// With port 0, the kernel picks a free TCP port. The same port may already be in use for UDP, so
/// binding is retried.
const MAX_BIND_ATTEMPTS: u8 = 16;

/// The sockets are bound, but requests are only handled once `serve` runs.
#[derive(Debug)]
pub struct EmbeddedNameServer {
    udp_socket: UdpSocket,
    tcp_listener: TcpListener,
    addr: SocketAddr,
    shared_state: Arc<ServerState>,
}

/// Read access to the server's zone and counters. Cheap to clone.
#[derive(Debug, Clone)]
pub struct NameServerHandle {
    addr: SocketAddr,
    shared_state: Arc<ServerState>,
}

/// Request counts since the server started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NameServerStats {
    /// Includes refused queries.
    pub queries: u64,
    pub updates_applied: u64,
    /// An update is refused, for example, if a prerequisite fails, if it names another zone, or if
    /// it lacks a required signature.
    pub updates_refused: u64,
    /// Also counts unsupported and badly signed requests.
    pub malformed_requests: u64,
    /// Packets that got no response.
    pub dropped_packets: u64,
}

#[derive(Debug)]
struct ServerState {
    handler: RequestHandler,
    queries: AtomicU64,
    updates_applied: AtomicU64,
    updates_refused: AtomicU64,
    malformed_requests: AtomicU64,
    dropped_packets: AtomicU64,
}

impl EmbeddedNameServer {
    /// Binds UDP and TCP on a loopback address. Port 0 picks a port that is free for both. The zone
    /// gets a generated SOA and NS record unless `records` has them.
    pub async fn bind(
        addr: SocketAddr,
        zone: &Name,
        records: &[Record],
    ) -> Result<Self, BindError> {
        if !addr.ip().is_loopback() {
            return Err(BindError::NotLoopback(addr.ip()));
        }
        Self::bind_sockets(addr, Zone::new(zone, records)?, None).await
    }

    /// Like [`EmbeddedNameServer::bind`], on any address; updates must be signed with `key`.
    pub async fn bind_with_tsig(
        addr: SocketAddr,
        zone: &Name,
        records: &[Record],
        key: TsigKey,
    ) -> Result<Self, BindError> {
        Self::bind_sockets(addr, Zone::new(zone, records)?, Some(key)).await
    }

    async fn bind_sockets(
        addr: SocketAddr,
        zone: Zone,
        key: Option<TsigKey>,
    ) -> Result<Self, BindError> {
        let listen_error = |error: std::io::Error| BindError::Listen(addr, error);
        let mut attempts = if addr.port() == 0 { MAX_BIND_ATTEMPTS } else { 1 };
        let (udp, tcp, bound) = loop {
            let tcp = TcpListener::bind(addr).await.map_err(listen_error)?;
            let bound = tcp.local_addr().map_err(listen_error)?;
            attempts -= 1;
            match UdpSocket::bind(bound).await {
                Ok(udp) => break (udp, tcp, bound),
                Err(error) if attempts == 0 => return Err(listen_error(error)),
                Err(_) => {} // The port is free for TCP only: take another one.
            }
        };
        let shared = Arc::new(ServerState {
            handler: RequestHandler::new(zone, key),
            queries: AtomicU64::new(0),
            updates_applied: AtomicU64::new(0),
            updates_refused: AtomicU64::new(0),
            malformed_requests: AtomicU64::new(0),
            dropped_packets: AtomicU64::new(0),
        });
        Ok(Self { udp_socket: udp, tcp_listener: tcp, addr: bound, shared_state: shared })
    }

    pub fn local_addr(&self) -> SocketAddr {
        self.addr
    }

    /// The handle stays valid after the server has stopped.
    pub fn handle(&self) -> NameServerHandle {
        NameServerHandle { addr: self.addr, shared_state: Arc::clone(&self.shared_state) }
    }

    /// Serves until `shutdown` resolves, then closes all open connections.
    pub async fn serve(self, shutdown: impl Future<Output = ()>) {
        let udp = serve_udp(&self.udp_socket, &self.shared_state);
        let tcp = serve_tcp(&self.tcp_listener, &self.shared_state);
        tokio::select! {
            () = shutdown => {}
            () = udp => {}
            () = tcp => {}
        }
    }
}

impl NameServerHandle {
    pub fn local_addr(&self) -> SocketAddr {
        self.addr
    }

    /// The SOA record comes first.
    pub fn zone_records(&self) -> Vec<Record> {
        self.shared_state.handler.with_zone(|zone| zone.records())
    }

    pub fn stats(&self) -> NameServerStats {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        NameServerStats {
            queries: read(&self.shared_state.queries),
            updates_applied: read(&self.shared_state.updates_applied),
            updates_refused: read(&self.shared_state.updates_refused),
            malformed_requests: read(&self.shared_state.malformed_requests),
            dropped_packets: read(&self.shared_state.dropped_packets),
        }
    }
}

impl ServerState {
    fn respond_and_count(&self, request: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let (outcome, response) = self.handler.respond(
            request,
            transport,
            UNIX_EPOCH.elapsed().unwrap_or_default().as_secs(),
        );
        let counter = match outcome {
            RequestOutcome::Query => &self.queries,
            RequestOutcome::Updated => &self.updates_applied,
            RequestOutcome::UpdateRefused => &self.updates_refused,
            RequestOutcome::Malformed => &self.malformed_requests,
            RequestOutcome::Dropped => &self.dropped_packets,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        response
    }
}

async fn serve_udp(socket: &UdpSocket, shared: &ServerState) {
    let mut buffer = vec![0; UDP_BUFFER_BYTES];
    loop {
        // Ignore receive errors, such as a late ICMP message about a client that went away.
        let Ok((length, from)) = socket.recv_from(&mut buffer).await else { continue };
        if let Some(response) = shared.respond_and_count(&buffer[..length], Transport::Udp)
            && let Err(error) = socket.send_to(&response, from).await
        {
            tracing::debug!(%from, %error, "dns answer not sent");
        }
    }
}

async fn serve_tcp(listener: &TcpListener, shared: &Arc<ServerState>) {
    let slots = Arc::new(Semaphore::new(MAX_TCP_CONNECTIONS));
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let Ok(slot) = Arc::clone(&slots).acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, _)) => {
                let shared = Arc::clone(shared);
                connections.spawn(async move {
                    let _slot = slot;
                    serve_connection(stream, &shared).await;
                });
            }
            Err(error) => {
                // The process has probably run out of file descriptors. Pause before retrying, so
                // that ending connections can free some.
                tracing::warn!(%error, "dns accept failed");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
}

/// Serves requests of one connection in order until it is idle, closed or broken.
async fn serve_connection(mut stream: TcpStream, shared: &ServerState) {
    let _ = stream.set_nodelay(true);
    let mut buffer = Vec::new();
    loop {
        let read = async {
            let length = stream.read_u16().await?;
            buffer.resize(usize::from(length), 0);
            stream.read_exact(&mut buffer).await
        };
        let Ok(Ok(_)) = timeout(TCP_IDLE_TIMEOUT, read).await else { return };
        let Some(response) = shared.respond_and_count(&buffer, Transport::Tcp) else { return };
        let Ok(length) = u16::try_from(response.len()) else { return };
        let mut framed = length.to_be_bytes().to_vec();
        framed.extend_from_slice(&response);
        let Ok(Ok(())) = timeout(TCP_IDLE_TIMEOUT, stream.write_all(&framed)).await else { return };
    }
}
