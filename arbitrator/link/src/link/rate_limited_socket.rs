//! The link's socket, with a rate limit for each connection.
//!
//! A tenant's quota applies only after decryption, so a flood would still cost one decryption per
//! packet and delay all other connections. This socket therefore drops a connection's packets
//! beyond `CONNECTION_PACKETS_PER_SECOND` before decryption. QUIC retransmits any stream data that
//! is lost this way.

use std::collections::HashMap;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use super::source::SourceSelector;
use crate::counters::Counters;
use crate::limits::{
    CONNECTION_PACKET_BURST, CONNECTION_PACKETS_PER_SECOND, MAX_RATE_LIMITED_SENDERS,
};
use crate::sync::lock;
use crate::token_bucket::TokenBucket;

#[derive(Debug)]
pub(super) struct RateLimitedSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    limiter: Mutex<PacketLimiter>,
    counters: Arc<Counters>,
    source_selector: Arc<Mutex<SourceSelector>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum SenderKey {
    Handshake(SocketAddr),
    /// The connection ID that this process chose (RFC 9000, 17.3.1). It excludes the address,
    /// because a peer could otherwise evade its limit by migrating.
    Connection([u8; 8]),
}

#[derive(Debug)]
struct PacketLimiter {
    buckets: HashMap<SenderKey, TokenBucket>,
    pruned_at: Instant,
}

fn sender_key(from: SocketAddr, packet: &[u8]) -> SenderKey {
    let short_header = packet.split_first().filter(|(first, _)| *first & 0x80 == 0);
    let connection_id = short_header.and_then(|(_, rest)| rest.first_chunk().copied());
    connection_id.map_or(SenderKey::Handshake(from), SenderKey::Connection)
}

impl RateLimitedSocket {
    pub(super) fn new(
        socket: Arc<dyn AsyncUdpSocket>,
        counters: Arc<Counters>,
        source_selector: Arc<Mutex<SourceSelector>>,
    ) -> Self {
        let limiter = PacketLimiter { buckets: HashMap::new(), pruned_at: Instant::now() };
        Self { socket, limiter: Mutex::new(limiter), counters, source_selector }
    }
}

impl PacketLimiter {
    /// Admits either all of the packets or none.
    fn admit_packets(&mut self, now: Instant, from: SenderKey, packets: u32) -> bool {
        if self.buckets.len() >= MAX_RATE_LIMITED_SENDERS && !self.buckets.contains_key(&from) {
            if now.saturating_duration_since(self.pruned_at) < Duration::from_secs(1) {
                // The table is full and was pruned recently. Admit the sender untracked: with this
                // many senders, each has a small share of the traffic.
                return true;
            }
            self.pruned_at = now;
            self.buckets.retain(|_, bucket| !bucket.is_full(now));
        }
        let new_bucket =
            || TokenBucket::new(now, CONNECTION_PACKETS_PER_SECOND, CONNECTION_PACKET_BURST);
        self.buckets.entry(from).or_insert_with(new_bucket).try_take_many(now, packets).is_ok()
    }
}

impl AsyncUdpSocket for RateLimitedSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.socket.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        // An accepted connection must answer from the address that its peer has dialled.
        let substitute = || lock(&self.source_selector).substitute_source(transmit.destination);
        self.socket.try_send(&Transmit { src_ip: transmit.src_ip.or_else(substitute), ..*transmit })
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let received = ready!(self.socket.poll_recv(cx, bufs, meta))?;
        let (now, mut limiter) = (Instant::now(), lock(&self.limiter));
        for (meta, buf) in meta[..received].iter_mut().zip(bufs) {
            // One buffer may hold several packets that the kernel has coalesced. They share a
            // source address, so all are charged to the connection of the first packet.
            let packets = meta.len.div_ceil(meta.stride.max(1));
            let from = sender_key(meta.addr, &buf[..meta.len]);
            if !limiter.admit_packets(now, from, packets as u32) {
                Counters::add(&self.counters.packets_over_limit, packets);
                meta.len = 0; // makes quinn skip this buffer
            }
        }
        Poll::Ready(Ok(received))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_limiter(now: Instant) -> PacketLimiter {
        PacketLimiter { buckets: HashMap::new(), pruned_at: now }
    }

    #[test]
    fn flooding_sender_is_limited_without_affecting_others() {
        let (start, from) = (Instant::now(), SocketAddr::from(([127, 0, 0, 1], 1)));
        let mut limiter = new_limiter(start);
        let [flooder, bystander] =
            [1, 2].map(|id| sender_key(from, &[0x40, id, 0, 0, 0, 0, 0, 0, 0, 99]));
        let admitted = (0..100_000).filter(|_| limiter.admit_packets(start, flooder, 1)).count();
        assert_eq!(admitted, CONNECTION_PACKET_BURST as usize);
        assert!(limiter.admit_packets(start, bystander, 64));
        assert!(limiter.admit_packets(start, sender_key(from, &[0xc0, 1]), 1), "a handshake");
    }

    #[test]
    fn idle_senders_are_pruned_when_table_is_full() {
        let start = Instant::now();
        let mut limiter = new_limiter(start);
        let from = |n: usize| SenderKey::Connection((n as u64).to_be_bytes());
        assert!((0..2 * MAX_RATE_LIMITED_SENDERS).all(|n| limiter.admit_packets(
            start,
            from(n),
            1
        )));
        assert_eq!(limiter.buckets.len(), MAX_RATE_LIMITED_SENDERS);
        assert!(limiter.admit_packets(
            start + Duration::from_secs(2),
            from(2 * MAX_RATE_LIMITED_SENDERS),
            1
        ));
        assert_eq!(limiter.buckets.len(), 1);
    }
}
