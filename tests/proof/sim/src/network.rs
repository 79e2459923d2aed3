//! The simulated network: latency, loss, duplication and partitions.

use std::collections::BTreeSet;

use tierce_tests::random::Random;

use crate::NANOS_PER_MS;

#[derive(Clone, Debug)]
pub struct Network {
    /// Minimum and maximum one-way latency.
    pub latency_range_ms: (u64, u64),
    /// The share of messages that take ten times as long.
    pub late_message_percent: u64,
    /// The share of datagrams that are lost. Messages on streams are lost at a tenth of this rate,
    /// which models broken connections.
    pub loss_percent: u64,
    pub duplicate_percent: u64,
    /// Directed (from, to) pairs of node indices.
    pub blocked_links: BTreeSet<(usize, usize)>,
    /// This node receives no messages on streams.
    pub datagram_only_receiver: Option<usize>,
}

impl Network {
    pub fn healthy(delay_ms: (u64, u64)) -> Self {
        Self {
            latency_range_ms: delay_ms,
            late_message_percent: 0,
            loss_percent: 0,
            duplicate_percent: 0,
            blocked_links: BTreeSet::new(),
            datagram_only_receiver: None,
        }
    }

    /// Yields one delay in nanoseconds per delivered copy: none if lost, two if duplicated.
    pub fn sample_delays(
        &self,
        rng: &mut Random,
        from: usize,
        to: usize,
        is_datagram: bool,
    ) -> impl Iterator<Item = u64> + use<> {
        let is_lost = self.blocked_links.contains(&(from, to))
            || (!is_datagram && self.datagram_only_receiver == Some(to))
            || ((is_datagram || rng.chance_percent(10)) && rng.chance_percent(self.loss_percent));
        let copies = match (is_lost, rng.chance_percent(self.duplicate_percent)) {
            (true, _) => 0,
            (false, true) => 2,
            (false, false) => 1,
        };
        let mut arrivals = [0; 2];
        for a in &mut arrivals[..copies] {
            let (min, max) = self.latency_range_ms;
            *a = min * NANOS_PER_MS + rng.below((max - min) * NANOS_PER_MS + 1);
            if rng.chance_percent(self.late_message_percent) {
                *a *= 10;
            }
        }
        arrivals.into_iter().take(copies)
    }

    /// True only if neither direction is blocked.
    pub fn is_connected(&self, a: usize, b: usize) -> bool {
        !self.blocked_links.contains(&(a, b)) && !self.blocked_links.contains(&(b, a))
    }
}
