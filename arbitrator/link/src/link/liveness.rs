//! Detects a dead peer from the transport's counters, without a timer per connection.
//!
//! quinn notices a dead path only at its idle timeout. Until then it retransmits at doubling
//! intervals, up to 2^16 times the first. So after an outage ends, the next probe may be a long way
//! off, while a new connection takes one round trip. The link therefore closes a connection early
//! if it keeps sending and the peer stays silent.

use std::time::{Duration, Instant};

#[derive(Debug, Clone, Default)]
pub(super) struct LivenessTracker {
    packets_received: u64,
    frames_sent_at_last_receive: u64,
    unanswered_since: Option<Instant>,
}

impl LivenessTracker {
    /// Time in which this process was not running must not count as the peer's silence.
    pub(super) fn discount_local_stall(&mut self, stall: Duration) {
        self.unanswered_since = self.unanswered_since.map(|since| since + stall);
    }

    /// Returns true if sent frames have gone unanswered for `dead_after`. Any received packet
    /// counts as an answer. `sent` is the running total of frames that the peer must acknowledge,
    /// and `received` is the running total of received packets.
    pub(super) fn detect_dead_peer(
        &mut self,
        now: Instant,
        sent: u64,
        received: u64,
        dead_after: Duration,
    ) -> bool {
        if received != self.packets_received {
            *self = Self {
                packets_received: received,
                frames_sent_at_last_receive: sent,
                unanswered_since: None,
            };
            return false;
        }
        if sent > self.frames_sent_at_last_receive && self.unanswered_since.is_none() {
            self.unanswered_since = Some(now);
        }
        self.unanswered_since
            .is_some_and(|since| now.saturating_duration_since(since) >= dead_after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEAD_AFTER: Duration = Duration::from_millis(500);

    fn after_ms(start: Instant, ms: u64) -> Instant {
        start + Duration::from_millis(ms)
    }

    #[test]
    fn timeout_starts_at_first_unanswered_send() {
        let start = Instant::now();
        let mut tracker = LivenessTracker::default();
        assert!(!tracker.detect_dead_peer(start, 5, 5, DEAD_AFTER));
        // Nothing was sent, so no response is expected.
        assert!(!tracker.detect_dead_peer(after_ms(start, 60_000), 5, 5, DEAD_AFTER));
        // This send starts the timeout.
        assert!(!tracker.detect_dead_peer(after_ms(start, 60_100), 6, 5, DEAD_AFTER));
        assert!(!tracker.detect_dead_peer(after_ms(start, 60_599), 9, 5, DEAD_AFTER));
        assert!(tracker.detect_dead_peer(after_ms(start, 60_600), 9, 5, DEAD_AFTER));
    }

    #[test]
    fn local_stall_does_not_count_against_peer() {
        let start = Instant::now();
        let mut tracker = LivenessTracker::default();
        assert!(!tracker.detect_dead_peer(start, 1, 0, DEAD_AFTER));
        tracker.discount_local_stall(Duration::from_mins(1));
        assert!(!tracker.detect_dead_peer(after_ms(start, 60_400), 2, 0, DEAD_AFTER));
        assert!(tracker.detect_dead_peer(after_ms(start, 60_500), 2, 0, DEAD_AFTER));
    }

    #[test]
    fn received_packet_resets_timeout() {
        let start = Instant::now();
        let mut tracker = LivenessTracker::default();
        assert!(!tracker.detect_dead_peer(start, 1, 0, DEAD_AFTER));
        assert!(!tracker.detect_dead_peer(after_ms(start, 499), 2, 1, DEAD_AFTER));
        assert!(!tracker.detect_dead_peer(after_ms(start, 998), 2, 1, DEAD_AFTER));
    }
}
