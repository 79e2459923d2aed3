//! Impairment rules and traffic counters for one direction of a link.

use std::time::Duration;

/// Matches UDP datagrams whose payload has `bytes` at `offset`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PayloadPattern {
    pub offset: usize,
    pub bytes: Vec<u8>,
}

/// Impairments of one direction. The default delivers every packet immediately.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LinkRule {
    /// Drops all packets.
    pub is_cut: bool,
    pub delay: Duration,
    /// Upper bound of a uniformly distributed extra delay. Never reorders packets.
    pub jitter: Duration,
    /// From 0 to 1, drawn independently for each packet.
    pub loss_probability: f64,
    /// Probability that a packet arrives twice. The copy lags by up to `max_reorder_delay`.
    pub duplicate_probability: f64,
    /// Probability that a packet is held back, so that later ones overtake it.
    pub reorder_probability: f64,
    pub max_reorder_delay: Duration,
    /// `None` means no limit. Packets that would queue for longer than `MAX_RATE_LIMIT_DELAY` are
    /// dropped.
    pub max_bytes_per_sec: Option<u32>,
    pub drop_pattern: Option<PayloadPattern>,
}

impl LinkRule {
    pub fn with_delay(delay: Duration) -> Self {
        Self { delay, ..Self::default() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedPacket {
    pub from: usize,
    pub to: usize,
    /// Includes the IP header.
    pub bytes: Box<[u8]>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficCounters {
    /// Includes packets that were then dropped.
    pub packets: u64,
    /// Includes the IP headers.
    pub bytes: u64,
    /// Packets discarded by the rule or because a queue was full.
    pub dropped_packets: u64,
    pub duplicated_packets: u64,
}

impl std::ops::Sub for TrafficCounters {
    type Output = Self;

    fn sub(self, before: Self) -> Self {
        Self {
            packets: self.packets - before.packets,
            bytes: self.bytes - before.bytes,
            dropped_packets: self.dropped_packets - before.dropped_packets,
            duplicated_packets: self.duplicated_packets - before.duplicated_packets,
        }
    }
}

impl std::ops::Add for TrafficCounters {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            packets: self.packets + other.packets,
            bytes: self.bytes + other.bytes,
            dropped_packets: self.dropped_packets + other.dropped_packets,
            duplicated_packets: self.duplicated_packets + other.duplicated_packets,
        }
    }
}
