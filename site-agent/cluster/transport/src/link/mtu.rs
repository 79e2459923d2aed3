//! Path MTU discovery by probing.
//!
//! The sockets forbid IP fragmentation, so a datagram that is too large is dropped. If no router
//! reports that, or the report is lost, small packets still arrive. This is a *black hole*: the
//! ring would see a healthy neighbour that never answers.
//!
//! Small pings alone decide whether a path is up. In addition, we send pings of the next larger
//! size, to see whether it arrives. Now and then we also send one of the current size, to see
//! whether that still works.

use tierce_ring::Time;

use crate::limits::{
    MAX_MTU_PROBE_ATTEMPTS, MTU_PROBE_RETRY_DELAY, MTU_PROBE_SIZES, PINGS_PER_MTU_CHECK,
    SAFE_DATAGRAM_BYTES,
};

#[derive(Clone, Copy, Debug)]
struct MtuProbe {
    size: usize,
    /// The sequence number of the first padded ping sent for this probe. The size is confirmed once
    /// the peer acknowledges that ping or a later padded one.
    first_ping_seq: u32,
    attempts: u8,
}

#[derive(Debug, Default)]
pub(crate) struct MtuPollResult {
    /// The caller should send an extra ping that is padded to this many bytes.
    pub(crate) probe_size: Option<usize>,
    /// Set if datagrams of this size used to arrive but no longer do. The path has then fallen back
    /// to `SAFE_DATAGRAM_BYTES`.
    pub(crate) black_hole_size: Option<usize>,
}

#[derive(Debug)]
pub(crate) struct MtuDiscovery {
    /// The largest UDP payload that is believed to arrive.
    current_size: usize,
    pending_probe: Option<MtuProbe>,
    pings_since_probe_ack: u8,
    has_sent_large_datagram_since_ack: bool,
    /// After a failed probe, no larger size is tried before this time.
    try_larger_size_at: Option<Time>,
}

impl Default for MtuDiscovery {
    fn default() -> Self {
        Self {
            current_size: SAFE_DATAGRAM_BYTES,
            pending_probe: None,
            pings_since_probe_ack: 0,
            has_sent_large_datagram_since_ack: false,
            try_larger_size_at: None,
        }
    }
}

impl MtuDiscovery {
    pub(crate) fn current_size(&self) -> usize {
        self.current_size
    }

    /// Call with each periodic ping of a path that is up. `next_seq` is the sequence number that a
    /// probe would get.
    pub(crate) fn poll_probe(&mut self, now: Time, next_seq: u32) -> MtuPollResult {
        self.pings_since_probe_ack = self.pings_since_probe_ack.saturating_add(1);
        let mut black_hole_size = None;
        if let Some(probe) = self.pending_probe.filter(|q| q.attempts >= MAX_MTU_PROBE_ATTEMPTS) {
            black_hole_size = (probe.size <= self.current_size).then(|| self.reset_to_safe_size());
            self.pending_probe = None;
            self.try_larger_size_at = Some(now + MTU_PROBE_RETRY_DELAY);
        }
        if self.pending_probe.is_none() {
            let larger = MTU_PROBE_SIZES.into_iter().find(|size| *size > self.current_size);
            let larger = larger.filter(|_| self.try_larger_size_at.is_none_or(|at| now >= at));
            let due = self.has_sent_large_datagram_since_ack
                || self.pings_since_probe_ack >= PINGS_PER_MTU_CHECK;
            let check =
                (self.current_size > SAFE_DATAGRAM_BYTES && due).then_some(self.current_size);
            let size = larger.or(check);
            self.pending_probe =
                size.map(|size| MtuProbe { size, first_ping_seq: next_seq, attempts: 0 });
        }
        let probe = self.pending_probe.as_mut().map(|probe| {
            probe.attempts += 1;
            probe.size
        });
        MtuPollResult { probe_size: probe, black_hole_size }
    }

    /// After a datagram larger than `SAFE_DATAGRAM_BYTES`, the current size is probed again as soon
    /// as no other probe is due, so that a path that drops such datagrams is noticed quickly.
    pub(crate) fn record_datagram_sent(&mut self, size: usize) {
        self.has_sent_large_datagram_since_ack |= size > SAFE_DATAGRAM_BYTES;
    }

    /// `seq` is the sequence number of the last padded ping that the peer has received. If that
    /// ping belongs to the pending probe, the probed size is confirmed.
    pub(crate) fn handle_probe_ack(&mut self, seq: u32) {
        if let Some(probe) = self.pending_probe.filter(|probe| seq >= probe.first_ping_seq) {
            self.current_size = self.current_size.max(probe.size);
            self.pending_probe = None;
            (self.pings_since_probe_ack, self.has_sent_large_datagram_since_ack) = (0, false);
        }
    }

    /// Falls back to the size that every path carries. Returns the size that is given up.
    pub(crate) fn reset_to_safe_size(&mut self) -> usize {
        std::mem::replace(&mut self.current_size, SAFE_DATAGRAM_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates `pings` ping intervals on a path that drops datagrams above `path_mtu` bytes.
    /// Returns the sizes that were reported as black holes.
    fn run_probes(
        mtu: &mut MtuDiscovery,
        path_mtu: usize,
        pings: u32,
        seq: &mut u32,
    ) -> Vec<usize> {
        let now = Time::from_nanos(1);
        let mut abandoned = Vec::new();
        for _ in 0..pings {
            *seq += 1;
            let MtuPollResult { probe_size, black_hole_size } = mtu.poll_probe(now, *seq);
            abandoned.extend(black_hole_size);
            if probe_size.is_some_and(|probe_size| probe_size <= path_mtu) {
                mtu.handle_probe_ack(*seq);
            }
        }
        abandoned
    }

    #[test]
    fn black_hole_on_busy_path_is_reported_once() {
        let (mut mtu, mut seq) = (MtuDiscovery::default(), 0);
        assert!(run_probes(&mut mtu, 1_472, 10, &mut seq).is_empty());
        assert_eq!(mtu.current_size(), 1_452);
        assert!(run_probes(&mut mtu, 1_472, 100, &mut seq).is_empty());
        // Sending a large datagram triggers the check at once.
        mtu.record_datagram_sent(1_452);
        let max_pings = u32::from(MAX_MTU_PROBE_ATTEMPTS + 1);
        assert_eq!(run_probes(&mut mtu, 1_300, max_pings, &mut seq), [1_452]);
        assert_eq!(mtu.current_size(), SAFE_DATAGRAM_BYTES);
        assert!(run_probes(&mut mtu, 1_300, 100, &mut seq).is_empty());
    }

    #[test]
    fn black_hole_on_idle_path_is_found_by_periodic_check() {
        let (mut mtu, mut seq) = (MtuDiscovery::default(), 0);
        run_probes(&mut mtu, 1_472, 10, &mut seq);
        let max_pings = u32::from(PINGS_PER_MTU_CHECK + MAX_MTU_PROBE_ATTEMPTS + 1);
        assert_eq!(run_probes(&mut mtu, 1_300, max_pings, &mut seq), [1_452]);
    }

    #[test]
    fn jumbo_frames_are_discovered() {
        let (mut mtu, mut seq) = (MtuDiscovery::default(), 0);
        run_probes(&mut mtu, 9_000, 3, &mut seq);
        assert_eq!(mtu.current_size(), 8_952);
    }
}
