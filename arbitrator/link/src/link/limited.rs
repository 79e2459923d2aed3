//! The link's socket, with a rate limit for each connection.
//!
//! Each packet of a flood costs a decryption, even if the quota drops it afterwards, and all other
//! packets wait for that. So a connection's packets beyond [`PACKETS_PER_SECOND`] are dropped
//! before decryption. QUIC retransmits those that matter.

use std::collections::HashMap;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use crate::bucket::Bucket;
use crate::counters::Counters;
use crate::limits::{MAX_SENDERS, PACKETS_AT_ONCE, PACKETS_PER_SECOND};
use crate::sync::lock;

/// See the module.
#[derive(Debug)]
pub(super) struct Limited {
    socket: Arc<dyn AsyncUdpSocket>,
    senders: Mutex<Senders>,
    counters: Arc<Counters>,
}

/// Identifies a connection from its packets: the sender's address, and the connection ID that this
/// process chose (RFC 9000, 17.3.1). Handshakes have no ID yet.
type Sender = (SocketAddr, [u8; 8]);

#[derive(Debug)]
struct Senders {
    known: HashMap<Sender, Bucket>,
    cleaned: Instant,
}

fn sender(from: SocketAddr, packet: &[u8]) -> Sender {
    let short = packet.split_first().filter(|(first, _)| *first & 0x80 == 0);
    (from, short.and_then(|(_, rest)| rest.first_chunk().copied()).unwrap_or_default())
}

impl Limited {
    pub(super) fn new(socket: Arc<dyn AsyncUdpSocket>, counters: Arc<Counters>) -> Self {
        let senders = Senders { known: HashMap::new(), cleaned: Instant::now() };
        Self { socket, senders: Mutex::new(senders), counters }
    }
}

impl Senders {
    /// Whether so many packets are taken.
    fn admit(&mut self, now: Instant, from: Sender, packets: u32) -> bool {
        if self.known.len() >= MAX_SENDERS && !self.known.contains_key(&from) {
            if now.saturating_duration_since(self.cleaned) < Duration::from_secs(1) {
                // So many senders send little each.
                return true;
            }
            self.cleaned = now;
            self.known.retain(|_, bucket| !bucket.is_full(now));
        }
        let new = || Bucket::new(now, PACKETS_PER_SECOND, PACKETS_AT_ONCE);
        self.known.entry(from).or_insert_with(new).take_many(now, packets).is_ok()
    }
}

impl AsyncUdpSocket for Limited {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.socket.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.socket.try_send(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let received = ready!(self.socket.poll_recv(cx, bufs, meta))?;
        let (now, mut senders) = (Instant::now(), lock(&self.senders));
        for (meta, buf) in meta[..received].iter_mut().zip(bufs) {
            // Packets that the kernel has coalesced come from one socket. Charge all to the first.
            let packets = meta.len.div_ceil(meta.stride.max(1));
            let from = sender(meta.addr, &buf[..meta.len]);
            if !senders.admit(now, from, packets as u32) {
                Counters::add(&self.counters.packets_over_limit, packets);
                meta.len = 0; // nothing is left of it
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

    fn senders(now: Instant) -> Senders {
        Senders { known: HashMap::new(), cleaned: now }
    }

    #[test]
    fn who_floods_is_held_back_and_nobody_else() {
        let (begun, from) = (Instant::now(), SocketAddr::from(([127, 0, 0, 1], 1)));
        let mut senders = senders(begun);
        let [loud, calm] = [1, 2].map(|id| sender(from, &[0x40, id, 0, 0, 0, 0, 0, 0, 0, 99]));
        let of_loud = (0..100_000).filter(|_| senders.admit(begun, loud, 1)).count();
        assert_eq!(of_loud, PACKETS_AT_ONCE as usize);
        assert!(senders.admit(begun, calm, 64));
        assert!(senders.admit(begun, sender(from, &[0xc0, 1]), 1), "a handshake");
    }

    #[test]
    fn senders_that_are_quiet_again_are_forgotten() {
        let begun = Instant::now();
        let mut senders = senders(begun);
        let from = |n: usize| (SocketAddr::from(([10, 0, (n >> 8) as u8, n as u8], 1)), [0; 8]);
        assert!((0..2 * MAX_SENDERS).all(|n| senders.admit(begun, from(n), 1)));
        assert_eq!(senders.known.len(), MAX_SENDERS);
        assert!(senders.admit(begun + Duration::from_secs(2), from(2 * MAX_SENDERS), 1));
        assert_eq!(senders.known.len(), 1);
    }
}
