//! Congestion control that never holds a datagram back (S1).
//!
//! During a cut, unacknowledged packets fill the congestion window. QUIC then sends only probes, at
//! doubling intervals, so a cut would seem up to twice as long as it is. Here each datagram opens
//! the window for itself. The lease protocol bounds their rate, and streams still follow CUBIC.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use bytes::Bytes;
use quinn::congestion::{Controller, ControllerFactory, CubicConfig};
use quinn_proto::RttEstimator;

/// quinn wants room for a full packet, and does not report its one MTU probe to `on_sent`.
const DATAGRAM_RESERVE_BYTES: u64 = 2 * 1_500;

pub(super) fn send_datagram(
    quic: &quinn::Connection,
    bytes: Bytes,
) -> Result<(), quinn::SendDatagramError> {
    // Ask for the controller each time, because a migration replaces it.
    if quic.max_datagram_size().is_some_and(|limit| bytes.len() <= limit)
        && let Ok(controller) = quic.congestion_state().into_any().downcast::<DatagramsFirst>()
    {
        controller.unsent_datagram_bytes.fetch_add(bytes.len() as u64 + 1, Relaxed);
    }
    quic.send_datagram(bytes)
}

pub(super) struct DatagramsFirstFactory;

impl ControllerFactory for DatagramsFirstFactory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(DatagramsFirst {
            cubic: Arc::new(CubicConfig::default()).build(now, mtu),
            max_bytes_in_flight: 0,
            unsent_datagram_bytes: Arc::default(),
        })
    }
}

struct DatagramsFirst {
    cubic: Box<dyn Controller>,
    /// Exact at each acknowledgement, and an upper bound in between.
    max_bytes_in_flight: u64,
    /// Shared, because quinn hands out only clones of its controller.
    unsent_datagram_bytes: Arc<AtomicU64>,
}

impl Controller for DatagramsFirst {
    fn window(&self) -> u64 {
        if self.unsent_datagram_bytes.load(Relaxed) == 0 {
            return self.cubic.window();
        }
        self.cubic.window().max(self.max_bytes_in_flight + DATAGRAM_RESERVE_BYTES)
    }

    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet: u64) {
        self.max_bytes_in_flight += bytes;
        // quinn puts datagrams into a packet before stream data.
        let unsent = &self.unsent_datagram_bytes;
        unsent.fetch_sub(bytes.min(unsent.load(Relaxed)), Relaxed);
        self.cubic.on_sent(now, bytes, last_packet);
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, acked: Option<u64>) {
        self.max_bytes_in_flight = in_flight;
        self.cubic.on_end_acks(now, in_flight, app_limited, acked);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost: u64) {
        self.cubic.on_congestion_event(now, sent, is_persistent, lost);
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.cubic.on_mtu_update(mtu);
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self {
            cubic: self.cubic.clone_box(),
            max_bytes_in_flight: self.max_bytes_in_flight,
            unsent_datagram_bytes: self.unsent_datagram_bytes.clone(),
        })
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
