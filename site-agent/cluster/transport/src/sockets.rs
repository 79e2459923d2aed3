//! One UDP socket for each of this node's networks.
//!
//! quinn-udp sends and receives many datagrams in one system call, and forbids IP fragmentation. If
//! a network's address does not exist yet, because its interface comes up late, we retry it later.
//! The other networks work in the meantime.

use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::task::Poll;

use nix::sys::socket::{setsockopt, sockopt};
use quinn_udp::{RecvMeta, UdpSocketState};
use socket2::{Domain, Type};
use tierce_ring::Time;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::error::MembershipError;
use crate::limits::{
    BIND_RETRY_INTERVAL, MAX_GSO_SEGMENTS, RECV_BUFFER_BYTES, RECV_BUFFER_COUNT,
    SOCKET_BUFFER_BYTES,
};
use crate::link::Transmit;
use crate::readiness::register_readable;

pub(crate) struct Sockets {
    slots_by_path: Vec<SocketSlot>,
    recv_buffers: [Box<[u8]>; RECV_BUFFER_COUNT],
    next_bind_retry_at: Time,
}

struct SocketSlot {
    address: SocketAddr,
    socket: Option<Socket>,
}

struct Socket {
    async_fd: AsyncFd<UdpSocket>,
    quinn_udp_state: UdpSocketState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendOutcome {
    /// The datagrams were sent or lost. The caller need not know which, because the ring
    /// retransmits lost packets.
    SentOrDropped,
    /// The local interface returned `EMSGSIZE`.
    TooLarge,
}

impl Sockets {
    /// Fails only if none of the addresses can be bound.
    pub(crate) fn bind(addresses: &[SocketAddr], now: Time) -> Result<Self, MembershipError> {
        let buffers = std::array::from_fn(|_| vec![0; RECV_BUFFER_BYTES].into_boxed_slice());
        let mut sockets =
            Self { slots_by_path: Vec::new(), recv_buffers: buffers, next_bind_retry_at: now };
        sockets.rebind(addresses)?;
        Ok(sockets)
    }

    /// Replaces the local addresses, and reuses the socket of each address that is still listed.
    /// Fails, without changing anything, if none of the addresses can be bound.
    pub(crate) fn rebind(&mut self, addresses: &[SocketAddr]) -> Result<(), MembershipError> {
        let mut slots = Vec::new();
        let mut last_error = None;
        for address in addresses {
            let old = self.slots_by_path.iter_mut().find(|slot| slot.address == *address);
            let socket = match old.and_then(|slot| slot.socket.take()) {
                Some(socket) => Some(socket),
                None => match Socket::bind(*address) {
                    Ok(socket) => Some(socket),
                    Err(cause) => {
                        tracing::warn!(
                            %address,
                            reason = %cause,
                            "cannot bind the cluster address yet"
                        );
                        last_error = Some(MembershipError::OpenSocket { address: *address, cause });
                        None
                    }
                },
            };
            slots.push(SocketSlot { address: *address, socket });
        }
        if let Some(last_error) =
            last_error.filter(|_| slots.iter().all(|slot| slot.socket.is_none()))
        {
            return Err(last_error);
        }
        self.slots_by_path = slots;
        Ok(())
    }

    /// Does nothing until `BIND_RETRY_INTERVAL` has passed since the last attempt.
    pub(crate) fn retry_failed_binds(&mut self, now: Time) {
        if now < self.next_bind_retry_at {
            return;
        }
        self.next_bind_retry_at = now + BIND_RETRY_INTERVAL;
        for slot in self.slots_by_path.iter_mut().filter(|slot| slot.socket.is_none()) {
            slot.socket = Socket::bind(slot.address).ok();
        }
    }

    pub(crate) fn path_count(&self) -> usize {
        self.slots_by_path.len()
    }

    pub(crate) async fn wait_readable(&self) {
        poll_fn(|context| {
            let mut sockets = self.slots_by_path.iter().filter_map(|slot| slot.socket.as_ref());
            if sockets.any(|socket| socket.async_fd.poll_read_ready(context).is_ready()) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    /// Makes one receive call, and passes each datagram to `on_datagram`. Returns false once the
    /// socket is drained.
    pub(crate) fn receive_batch(
        &mut self,
        path: usize,
        mut on_datagram: impl FnMut(SocketAddr, &mut [u8]),
    ) -> bool {
        let Some(socket) = &self.slots_by_path[path].socket else { return false };
        let mut metas = [RecvMeta::default(); RECV_BUFFER_COUNT];
        let mut slices = self.recv_buffers.each_mut().map(|buffer| IoSliceMut::new(buffer));
        let received = socket.async_fd.try_io(Interest::READABLE, |io| {
            socket.quinn_udp_state.recv(io.into(), &mut slices, &mut metas)
        });
        let received = match received {
            Ok(received) => received,
            // Any error other than `WouldBlock` concerns a single datagram, so keep reading.
            Err(cause) => return cause.kind() != ErrorKind::WouldBlock,
        };
        for (buffer, meta) in self.recv_buffers.iter_mut().zip(&metas[..received]) {
            for datagram in buffer[..meta.len].chunks_mut(meta.stride.max(1)) {
                on_datagram(meta.addr, datagram);
            }
        }
        true
    }

    pub(crate) fn send(&self, transmit: &Transmit) -> SendOutcome {
        let slot = self.slots_by_path.get(transmit.path);
        let Some(socket) = slot.and_then(|slot| slot.socket.as_ref()) else {
            return SendOutcome::SentOrDropped;
        };
        let mut rest = &transmit.bytes[..];
        while !rest.is_empty() {
            let max_segments = socket.quinn_udp_state.max_gso_segments().min(MAX_GSO_SEGMENTS);
            let (batch, later) =
                rest.split_at(rest.len().min(transmit.segment_size * max_segments));
            let is_segmented = batch.len() > transmit.segment_size;
            let sent = socket.quinn_udp_state.try_send(
                socket.async_fd.get_ref().into(),
                &quinn_udp::Transmit {
                    destination: transmit.remote,
                    ecn: None,
                    contents: batch,
                    segment_size: is_segmented.then_some(transmit.segment_size),
                    src_ip: None,
                },
            );
            match sent {
                Err(cause) if cause.raw_os_error() == Some(nix::libc::EMSGSIZE) => {
                    return SendOutcome::TooLarge;
                }
                // quinn-udp has just found that the interface lacks segmentation offload, and has
                // disabled it. Retry the same bytes, one datagram at a time.
                Err(_)
                    if is_segmented && socket.quinn_udp_state.max_gso_segments() < max_segments => {
                }
                _ => rest = later,
            }
        }
        SendOutcome::SentOrDropped
    }
}

impl Socket {
    fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = socket2::Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
        socket.set_nonblocking(true)?;
        if address.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        socket.bind(&address.into())?;
        // Forcing a buffer size above the system's limit needs `CAP_NET_ADMIN`. Without it, fall
        // back to the ordinary option, which the kernel caps at that limit.
        if setsockopt(&socket, sockopt::RcvBufForce, &SOCKET_BUFFER_BYTES).is_err() {
            let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
        }
        if setsockopt(&socket, sockopt::SndBufForce, &SOCKET_BUFFER_BYTES).is_err() {
            let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
        }
        let socket = UdpSocket::from(socket);
        let state = UdpSocketState::new((&socket).into())?;
        Ok(Self { async_fd: register_readable(socket)?, quinn_udp_state: state })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn failed_rebind_keeps_old_sockets() {
        let [local, foreign] = ["127.0.0.1:0", "192.0.2.1:5411"].map(|text| text.parse().unwrap());
        let mut sockets = Sockets::bind(&[local], Time::default()).unwrap();
        assert!(sockets.rebind(&[foreign]).is_err());
        assert!(sockets.slots_by_path[0].socket.is_some());
    }
}
