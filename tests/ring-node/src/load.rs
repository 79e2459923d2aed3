//! Generates load, and measures the deliveries.

use std::cell::Cell;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tierce_ring::Guarantee;
use tierce_transport::{Event, Message};
use tokio::sync::Notify;

use crate::{BoxError, RingNode};

/// How long a node waits for the delivery of its own messages. Only a broken ring takes this long.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_LATENCY_SAMPLES: usize = 1_000_000;

#[derive(Debug, Default)]
pub(crate) struct DeliveryStats {
    message_count: Cell<u64>,
    payload_bytes: Cell<u64>,
    own_message_count: Cell<u64>,
    last_own_message_tag: Cell<u64>,
    /// A running hash of each message's sender and first 16 bytes. Nodes that delivered the same
    /// sequence have the same value.
    order_hash: Cell<u64>,
    own_message_delivered: Notify,
}

impl DeliveryStats {
    pub(crate) fn count_if_delivery(&self, event: &Event) {
        let Event::Delivery(message) = event else { return };
        self.message_count.set(self.message_count.get() + 1);
        self.payload_bytes.set(self.payload_bytes.get() + message.payload.len() as u64);
        let mut hasher = DefaultHasher::new();
        let prefix = &message.payload[..message.payload.len().min(16)];
        (self.order_hash.get(), message.sender, prefix).hash(&mut hasher);
        self.order_hash.set(hasher.finish());
        if let Some(tag) = message.local_tag {
            self.own_message_count.set(self.own_message_count.get() + 1);
            self.last_own_message_tag.set(tag);
            self.own_message_delivered.notify_waiters();
        }
    }

    pub(crate) fn format_summary(&self) -> String {
        let Self { message_count: messages, payload_bytes: bytes, order_hash: order, .. } = self;
        format!("messages={} bytes={} order={:016x}\n", messages.get(), bytes.get(), order.get())
    }

    async fn wait_until(&self, condition: impl Fn(&Self) -> bool) -> Result<(), BoxError> {
        let wait = async {
            loop {
                let notified = self.own_message_delivered.notified();
                if condition(self) {
                    return;
                }
                notified.await;
            }
        };
        let waited = tokio::time::timeout(DELIVERY_TIMEOUT, wait).await;
        waited.map_err(|_| "messages did not come back in time".into())
    }
}

fn build_message(size: usize, sequence: u64) -> Message {
    let mut payload = vec![0x5a; size.max(8)];
    payload[..8].copy_from_slice(&sequence.to_be_bytes());
    Message { group: None, payload: Bytes::from(payload), guarantee: Guarantee::Agreed }
}

/// Sends one message at a time and waits for its local delivery. Returns a line of percentiles.
pub(crate) async fn measure_latency(
    node: &RingNode,
    size: usize,
    count: usize,
    gap: Duration,
) -> Result<String, BoxError> {
    let mut latencies = Vec::new();
    for sequence in 0..count.clamp(1, MAX_LATENCY_SAMPLES) {
        let sent_at = Instant::now();
        let tag = node.membership.submit(build_message(size, sequence as u64)).await?;
        node.delivery_stats.wait_until(|stats| stats.last_own_message_tag.get() >= tag).await?;
        latencies.push(sent_at.elapsed());
        if !gap.is_zero() {
            tokio::time::sleep(gap).await;
        }
    }
    latencies.sort_unstable();
    let percentile = |percent: usize| latencies[(latencies.len() - 1) * percent / 100].as_micros();
    Ok(format!(
        "n={} min_us={} p50_us={} p90_us={} p99_us={} max_us={}\n",
        latencies.len(),
        percentile(0),
        percentile(50),
        percentile(90),
        percentile(99),
        percentile(100)
    ))
}

/// Submits messages as fast as the ring accepts them, then waits until all are delivered.
pub(crate) async fn measure_throughput(
    node: &RingNode,
    size: usize,
    duration: Duration,
) -> Result<String, BoxError> {
    let before = node.delivery_stats.own_message_count.get();
    let started_at = Instant::now();
    let mut sent = 0;
    while started_at.elapsed() < duration {
        node.membership.submit(build_message(size, sent)).await?;
        sent += 1;
    }
    let elapsed = started_at.elapsed().as_secs_f64();
    let delivered = node.delivery_stats.own_message_count.get() - before;
    node.delivery_stats.wait_until(|stats| stats.own_message_count.get() - before >= sent).await?;
    let drained = started_at.elapsed().as_secs_f64();
    Ok(format!(
        "sent={sent} back={delivered} seconds={elapsed:.3} msgs_s={:.0} drained_s={drained:.3}\n",
        delivered as f64 / elapsed
    ))
}
