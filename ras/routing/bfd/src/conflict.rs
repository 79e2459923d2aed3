//! Detects another program's session with a peer, without sending a packet or consuming one.
//!
//! A router has one BFD session per address, which its BGP, OSPF and static routes share. A routing
//! daemon's sockets do not name their peers, so only the router's packets reveal such a session.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UdpSocket;
use tokio::time::timeout_at;

use crate::limits::{CONFLICT_LISTEN_TIME, MAX_CONFLICT_HOLD_DOWN, MAX_PACKET_BYTES};
use crate::packet::{ControlPacket, DecodeError, SessionState};
use crate::socket_table::find_udp_sockets;

/// Reserves a session for a program that may only be restarting. The reservation lasts as long as
/// the conflict did, up to a limit, so that the remains of our own last session cause little delay.
#[derive(Debug, Default)]
pub struct HoldDown {
    first_and_last_seen: Option<(Instant, Instant)>,
}

impl HoldDown {
    /// Records an observation, and returns true while the session belongs to the other program.
    pub fn observe(&mut self, now: Instant, is_in_use: bool) -> bool {
        let seen = self.first_and_last_seen;
        self.first_and_last_seen = if is_in_use {
            Some((seen.map_or(now, |(first, _)| first), now))
        } else {
            seen.filter(|&(first, last)| now < last + (last - first).min(MAX_CONFLICT_HOLD_DOWN))
        };
        self.first_and_last_seen.is_some()
    }
}

/// A raw socket, which receives copies of the peer's UDP datagrams.
pub(crate) struct PeerObserver {
    socket: UdpSocket,
    peer: SocketAddr,
}

impl PeerObserver {
    /// Returns `None` unless another program listens for BFD. Our own receivers are connected.
    pub(crate) fn open_if_needed(source: IpAddr, peer: SocketAddr) -> io::Result<Option<Self>> {
        let has_listener = find_udp_sockets(peer.port()).iter().any(|socket| {
            socket.remote.ip().is_unspecified()
                && (socket.local.ip().is_unspecified() || socket.local.ip() == source)
        });
        if !has_listener {
            return Ok(None);
        }
        let socket = Socket::new(Domain::for_address(peer), Type::RAW, Some(Protocol::UDP))?;
        socket.set_nonblocking(true)?;
        socket.bind(&SocketAddr::new(source, 0).into())?;
        // The kernel then spares this thread the datagrams of a busy service's clients.
        socket.connect(&SocketAddr::new(peer.ip(), 0).into())?;
        Ok(Some(Self { socket: UdpSocket::from_std(socket.into())?, peer }))
    }

    /// Returns when the peer has no session up with this address.
    pub(crate) async fn wait_until_free(self, report_conflict: impl Fn()) {
        let mut hold_down = HoldDown::default();
        loop {
            let deadline = Instant::now() + CONFLICT_LISTEN_TIME;
            let state = timeout_at(deadline.into(), self.next_state()).await;
            if !hold_down.observe(Instant::now(), state == Ok(SessionState::Up)) {
                return;
            }
            report_conflict();
        }
    }

    async fn next_state(&self) -> SessionState {
        let mut buffer = [0; 2 * MAX_PACKET_BYTES];
        loop {
            if let Ok((length, sender)) = self.socket.recv_from(&mut buffer).await
                && sender.ip() == self.peer.ip()
                && let Some(state) = self.decode_state(&buffer[..length])
            {
                return state;
            }
        }
    }

    fn decode_state(&self, octets: &[u8]) -> Option<SessionState> {
        // Only an IPv4 socket delivers the IP header.
        let start = if self.peer.is_ipv4() { usize::from(*octets.first()? & 0xf) * 4 } else { 0 };
        let (udp_header, payload) = octets.get(start..)?.split_at_checked(8)?;
        if udp_header[2..4] != self.peer.port().to_be_bytes() {
            return None;
        }
        match ControlPacket::decode(payload) {
            Ok(packet) => Some(packet.state),
            // Only another program can use an authenticated session.
            Err(DecodeError::UnsupportedAuth(_)) => Some(SessionState::Up),
            Err(_) => None,
        }
    }
}
