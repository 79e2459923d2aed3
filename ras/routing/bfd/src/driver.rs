//! A session's sockets and its task.
//!
//! All sessions of a host listen on the same port, and the peer's source port is not known in
//! advance. So each session has its own listening socket, connected to the peer's address and
//! port 0. The kernel then delivers this peer's packets from any port, and no others. Sessions
//! share no table and no task. A routing daemon on this host can speak BFD with other peers at the
//! same time, if it sets `SO_REUSEADDR`, as BIRD does.
//!
//! The kernel would allow a second session with the same peer, and that one would take the packets
//! of the first. So testing the settings beside a running agent would take the service's route
//! down. To prevent this among Tierce's processes, each session binds an abstract Unix socket name
//! that contains the peer's address (`acquire_peer_lock`). If another program listens for BFD, the
//! session first waits until that program has no session with the peer ([`crate::conflict`]).

use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr as UnixAddr, UnixDatagram};
use std::time::Instant;

use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt, sockopt};
use socket2::{Domain, Socket, Type};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep_until;

use crate::config::BfdConfig;
use crate::conflict::PeerObserver;
use crate::error::{Anomaly, BfdError};
use crate::limits::{MAX_BIND_ATTEMPTS, MAX_PACKET_BYTES, MIN_INTERVAL_UNTIL_UP, SOURCE_PORTS};
use crate::packet::{ControlPacket, SessionState};
use crate::session::{BfdSession, SessionInput, SessionStatus};

/// "Internetwork control" (CS6). Routers expect this class, and put it ahead of user traffic.
const TRAFFIC_CLASS: u32 = 0xc0;

/// The handle's request to the session's task. It is sent over a watch channel, where the newest
/// value replaces the previous one, so there is no queue that could be full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DesiredState {
    Up,
    Down,
    Terminated,
}

/// A running session. Dropping the handle shuts it down cleanly.
#[derive(Debug)]
pub struct BfdSessionHandle {
    local_ip: IpAddr,
    desired_state: watch::Sender<DesiredState>,
    status: watch::Receiver<SessionStatus>,
    task: JoinHandle<()>,
}

impl BfdSession {
    /// Opens the sockets and starts a session on the current runtime.
    ///
    /// # Errors
    ///
    /// Fails if `config` is invalid, the port is in use, this host already has a session with the
    /// peer, or a socket cannot be opened.
    pub fn spawn(config: BfdConfig) -> Result<BfdSessionHandle, BfdError> {
        let now = Instant::now();
        let seed = RandomState::new().hash_one(config.peer);
        let session = Self::new(config, seed, now)?;
        let sockets = SessionSockets::open(&config, seed)?;
        let local_ip = sockets.local_ip;
        let (desired_tx, desired_rx) = watch::channel(DesiredState::Up);
        let (status_tx, status) = watch::channel(session.status());
        let driver = SessionDriver {
            peer: config.peer,
            session,
            sockets,
            desired_state: desired_rx,
            status_tx,
        };
        Ok(BfdSessionHandle {
            local_ip,
            desired_state: desired_tx,
            status,
            task: tokio::spawn(driver.run()),
        })
    }
}

impl BfdSessionHandle {
    /// Returns the source address, which is fixed for the life of the session.
    pub fn local_ip(&self) -> IpAddr {
        self.local_ip
    }

    pub fn watch_status(&self) -> watch::Receiver<SessionStatus> {
        self.status.clone()
    }

    /// Tells the peer not to use the path, and holds the session down. A site does this when it has
    /// lost its ticket.
    pub fn set_path_down(&self) {
        self.request_state(DesiredState::Down);
    }

    /// Undoes `set_path_down`. The session comes up within one to three seconds.
    pub fn set_path_up(&self) {
        self.request_state(DesiredState::Up);
    }

    /// Ignores `state` once termination has been requested. Overwriting that request would make
    /// `shutdown` wait forever.
    fn request_state(&self, state: DesiredState) {
        self.desired_state.send_if_modified(|desired| {
            if *desired == DesiredState::Terminated {
                return false;
            }
            std::mem::replace(desired, state) != state || state == DesiredState::Down
        });
    }

    /// Signals "path down" to the peer, ends the task, and waits until the sockets are closed.
    pub async fn shutdown(&self) {
        self.desired_state.send_replace(DesiredState::Terminated);
        self.wait_for_exit().await;
    }

    /// Ends the task at once, as if the process had died. The peer gets no further packet.
    pub fn kill(&self) {
        self.task.abort();
    }

    /// Waits until the task has ended and its sockets are closed.
    pub async fn wait_for_exit(&self) {
        self.desired_state.closed().await;
    }
}

struct SessionDriver {
    peer: IpAddr,
    session: BfdSession,
    sockets: SessionSockets,
    desired_state: watch::Receiver<DesiredState>,
    status_tx: watch::Sender<SessionStatus>,
}

impl SessionDriver {
    /// Returns false if the session is terminated first. The peer then gets no packet at all.
    async fn wait_for_other_program(&self, observer: PeerObserver) -> bool {
        let status_tx = &self.status_tx;
        let report_conflict = || {
            if status_tx.borrow().anomalies.is_empty() {
                status_tx.send_modify(|status| status.anomalies.push(Anomaly::SessionInUse));
            }
        };
        // The clone leaves other requests unseen, so that `run` applies them later.
        let mut desired_state = self.desired_state.clone();
        tokio::select! {
            () = observer.wait_until_free(report_conflict) => {}
            _ = desired_state.wait_for(|state| *state == DesiredState::Terminated) => return false,
        }
        true
    }

    async fn run(mut self) {
        if let Some(observer) = self.sockets.observer.take() {
            if !self.wait_for_other_program(observer).await {
                return;
            }
            // This fails only while the route to the peer is missing.
            while self.sockets.receiver.connect(SocketAddr::new(self.peer, 0)).await.is_err() {
                if self.desired_state.has_changed().is_err()
                    || *self.desired_state.borrow() == DesiredState::Terminated
                {
                    return;
                }
                sleep_until((Instant::now() + MIN_INTERVAL_UNTIL_UP).into()).await;
            }
        }
        let mut buffer = [0; MAX_PACKET_BYTES];
        loop {
            self.transmit_and_publish_status();
            let deadline = self.session.poll_deadline();
            let timer = async {
                match deadline {
                    Some(at) => sleep_until(at.into()).await,
                    None => std::future::pending().await,
                }
            };
            // The order matters. After this process has paused, the peer's packets are waiting in
            // the socket. They must be read before a timer declares the peer dead.
            tokio::select! {
                biased;
                desired = self.desired_state.changed() => {
                    let desired = desired.map_or(DesiredState::Terminated, |()| {
                        *self.desired_state.borrow_and_update()
                    });
                    let input = if desired == DesiredState::Up {
                        SessionInput::PathUp
                    } else {
                        SessionInput::PathDown
                    };
                    self.session.handle_input(Instant::now(), input);
                    if desired == DesiredState::Terminated {
                        return self.transmit_and_publish_status();
                    }
                }
                received = self.sockets.receive(&mut buffer) => match received {
                    Ok((length, ttl)) => {
                        let input = SessionInput::Received { octets: &buffer[..length], ttl };
                        self.session.handle_input(Instant::now(), input);
                    }
                    // Continuing cannot cause a busy loop, because the kernel reports each socket
                    // error only once.
                    Err(error) => tracing::debug!(peer = %self.peer, %error, "bfd receive"),
                },
                () = timer => self.session.handle_input(Instant::now(), SessionInput::Tick),
            }
        }
    }

    fn transmit_and_publish_status(&mut self) {
        while let Some(packet) = self.session.poll_transmit() {
            if let Some(anomaly) = self.sockets.send(&packet) {
                self.session.handle_input(Instant::now(), SessionInput::SendFailed(anomaly));
            }
        }
        let current = self.session.status();
        self.status_tx.send_if_modified(|previous| {
            if previous.state != current.state {
                let (peer, state) = (self.peer, current.state);
                tracing::info!(
                    %peer,
                    %state,
                    ours = %current.diagnostic,
                    theirs = %current.remote_diagnostic,
                    "bfd"
                );
            }
            for anomaly in
                current.anomalies.iter().filter(|anomaly| !previous.anomalies.contains(anomaly))
            {
                tracing::warn!(peer = %self.peer, finding = %anomaly, "bfd finding");
            }
            let has_changed = *previous != current;
            *previous = current;
            has_changed
        });
    }
}

/// Two sockets are needed, because RFC 5881 requires a source port other than the well-known one.
struct SessionSockets {
    receiver: UdpSocket,
    /// Present if another program may have a session with the peer.
    observer: Option<PeerObserver>,
    sender: Socket,
    local_ip: IpAddr,
    peer: SocketAddr,
    _peer_lock: UnixDatagram,
}

impl SessionSockets {
    fn open(config: &BfdConfig, seed: u64) -> Result<Self, BfdError> {
        let any = match config.peer {
            IpAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
            IpAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
        };
        let port = config.hop_mode.port();
        let local = SocketAddr::new(config.local_addr.unwrap_or(any), port);
        let peer = SocketAddr::new(config.peer, port);
        let socket_error =
            |error: io::Error| BfdError::Socket { local, peer, reason: error.to_string() };
        let source = select_source(config.local_addr, peer).map_err(socket_error)?;
        let peer_lock = match acquire_peer_lock(source, peer) {
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                return Err(BfdError::DuplicateSession { peer: config.peer });
            }
            other => other.map_err(socket_error)?,
        };
        let observer = match PeerObserver::open_if_needed(source, peer) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                return Err(BfdError::PortInUse { addr: local });
            }
            other => other.map_err(socket_error)?,
        };
        // While it is connected to its own address, the receiver takes none of the peer's packets.
        let remote = if observer.is_some() { source } else { config.peer };
        let receiver = match open_receiver(SocketAddr::new(source, port), remote) {
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                return Err(BfdError::PortInUse { addr: local });
            }
            other => other.map_err(socket_error)?,
        };
        let sender = open_sender(source, peer, seed).map_err(socket_error)?;
        Ok(Self { receiver, observer, sender, local_ip: source, peer, _peer_lock: peer_lock })
    }

    /// Returns a datagram's length and its remaining TTL.
    async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, u8)> {
        let read = || {
            let mut control = nix::cmsg_space!(i32);
            let mut parts = [IoSliceMut::new(buffer)];
            let fd = self.receiver.as_raw_fd();
            let received = recvmsg::<()>(fd, &mut parts, Some(&mut control), MsgFlags::empty())?;
            let ttl = received.cmsgs()?.find_map(|message| match message {
                ControlMessageOwned::Ipv4Ttl(ttl) | ControlMessageOwned::Ipv6HopLimit(ttl) => {
                    u8::try_from(ttl).ok()
                }
                _ => None,
            });
            // Treat a missing TTL as 0, so that the packet is dropped as possibly forged.
            Ok((received.bytes, ttl.unwrap_or(0)))
        };
        self.receiver.async_io(Interest::READABLE, read).await
    }

    fn send(&self, packet: &ControlPacket) -> Option<Anomaly> {
        if packet.state != SessionState::Up {
            // Connect again to repeat the route lookup. A connected socket caches its route, and a
            // route that was cached just after an address was added can be wrong, so that packets
            // vanish.
            if let Err(error) = self.sender.connect(&self.peer.into()) {
                return Some(Anomaly::SendFailed { reason: error.to_string() });
            }
        }
        let octets = packet.encode();
        // If an earlier packet caused an ICMP "port unreachable", this call fails with
        // `ConnectionRefused` and sends nothing. In that case, send the packet again.
        let refused = match self.sender.send(&octets) {
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => true,
            other => return anomaly_from_send_result(other),
        };
        let retry_anomaly = anomaly_from_send_result(self.sender.send(&octets));
        retry_anomaly.or(refused.then_some(Anomaly::PeerNotListening))
    }
}

/// Returns the `configured` source address, or else the kernel's choice for `peer`.
///
/// # Errors
///
/// Fails if the kernel has to choose, and has no route to `peer`.
pub fn select_source(configured: Option<IpAddr>, peer: SocketAddr) -> io::Result<IpAddr> {
    if let Some(source) = configured.filter(|ip| !ip.is_unspecified()) {
        return Ok(source);
    }
    let socket = new_udp_socket(peer)?;
    socket.connect(&peer.into())?;
    Ok(std::net::UdpSocket::from(socket).local_addr()?.ip())
}

/// Binds an abstract Unix socket name as a lock, and fails with `AddrInUse` if another session
/// holds it. Like an IP address, the name is local to the network namespace. The kernel releases it
/// when the process dies.
fn acquire_peer_lock(source: IpAddr, peer: SocketAddr) -> io::Result<UnixDatagram> {
    let name = format!("tierce-bfd/{source}/{peer}");
    UnixDatagram::bind_addr(&UnixAddr::from_abstract_name(name)?)
}

fn anomaly_from_send_result(result: io::Result<usize>) -> Option<Anomaly> {
    match result {
        Ok(_) => None,
        // A full send queue is not reported: it is temporary, and the next packet carries the
        // current state anyway.
        Err(error) if error.kind() == ErrorKind::WouldBlock => None,
        Err(error) => Some(Anomaly::SendFailed { reason: error.to_string() }),
    }
}

fn new_udp_socket(addr: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, None)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

fn open_receiver(local: SocketAddr, peer: IpAddr) -> io::Result<UdpSocket> {
    let socket = new_udp_socket(local)?;
    socket.set_reuse_address(true)?;
    match peer {
        IpAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4RecvTtl, &true)?,
        IpAddr::V6(_) => {
            socket.set_only_v6(true)?;
            setsockopt(&socket, sockopt::Ipv6RecvHopLimit, &true)?;
        }
    }
    socket.bind(&local.into())?;
    socket.connect(&SocketAddr::new(peer, 0).into())?;
    UdpSocket::from_std(socket.into())
}

fn open_sender(source: IpAddr, peer: SocketAddr, seed: u64) -> io::Result<Socket> {
    let socket = new_udp_socket(peer)?;
    match peer {
        SocketAddr::V4(_) => {
            socket.set_ttl_v4(255)?;
            socket.set_tos_v4(TRAFFIC_CLASS)?;
        }
        SocketAddr::V6(_) => {
            socket.set_unicast_hops_v6(255)?;
            socket.set_tclass_v6(TRAFFIC_CLASS)?;
        }
    }
    let (first, last) = SOURCE_PORTS.into_inner();
    let mut bind_result = Err(ErrorKind::AddrInUse.into());
    for attempt in 0..MAX_BIND_ATTEMPTS {
        let port = first + (seed as u16).wrapping_add(attempt) % (last - first);
        bind_result = socket.bind(&SocketAddr::new(source, port).into());
        match &bind_result {
            Err(error) if error.kind() == ErrorKind::AddrInUse => {}
            _ => break,
        }
    }
    bind_result?;
    socket.connect(&peer.into())?;
    Ok(socket)
}
