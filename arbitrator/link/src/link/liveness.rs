//! Judges each connection by the transport's counters, without a timer per connection.
//!
//! A silent connection stays open, because it carries a renewal as soon as a cut ends (S1). The
//! peer may also have restarted or moved, so the link dials it again in the meantime.

use std::time::{Duration, Instant};

use crate::limits::ConnectionTimers;

/// Ordered by the time for which the peer has acknowledged nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Liveness {
    #[default]
    Responsive,
    /// The link probes the connection, and dials a replacement.
    Suspect,
    /// The link also reports the peer as unreachable.
    Unresponsive,
    Expired,
}

/// Only acknowledgements count as answers, because they prove that both directions work.
#[derive(Debug, Clone, Default)]
pub(super) struct LivenessTracker {
    pub(super) liveness: Liveness,
    pub(super) acks_received: u64,
    frames_sent_at_last_ack: u64,
    last_ack_at: Option<Instant>,
    unanswered_since: Option<Instant>,
}

impl LivenessTracker {
    /// Time in which this process was not running must not count as the peer's silence.
    pub(super) fn discount_local_stall(&mut self, stall: Duration) {
        self.unanswered_since = self.unanswered_since.map(|since| since + stall);
    }

    /// `sent` is the running total of frames that the peer must acknowledge, and `acks` that of
    /// received acknowledgements.
    pub(super) fn update(
        &mut self,
        now: Instant,
        sent: u64,
        acks: u64,
        timers: ConnectionTimers,
    ) -> Liveness {
        if acks != self.acks_received {
            *self = Self {
                acks_received: acks,
                frames_sent_at_last_ack: sent,
                last_ack_at: Some(now),
                ..Self::default()
            };
        } else if sent > self.frames_sent_at_last_ack {
            let silence = now.saturating_duration_since(*self.unanswered_since.get_or_insert(now));
            self.liveness = match silence {
                _ if silence >= timers.idle_timeout => Liveness::Expired,
                _ if silence >= timers.unresponsive_after => Liveness::Unresponsive,
                _ if silence >= timers.unresponsive_after / 2 => Liveness::Suspect,
                _ => Liveness::Responsive,
            };
        }
        self.liveness
    }

    /// Returns true if the caller must send a probe, which counts as sent. Regular renewals make
    /// probes needless, also if they are a little late.
    pub(super) fn poll_probe(&mut self, now: Instant, timers: ConnectionTimers) -> bool {
        let interval = timers.keep_alive_interval * 3 / 2;
        let is_due = self.last_ack_at.is_none_or(|at| now >= at + interval);
        if is_due {
            self.unanswered_since.get_or_insert(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMERS: ConnectionTimers = ConnectionTimers {
        keep_alive_interval: Duration::from_millis(200),
        unresponsive_after: Duration::from_millis(500),
        idle_timeout: Duration::from_secs(2),
    };

    #[test]
    fn silence_counts_from_first_unanswered_send_until_next_ack() {
        let (start, mut tracker) = (Instant::now(), LivenessTracker::default());
        for (ms, sent, acks, expected) in [
            (0, 5, 5, Liveness::Responsive),
            (60_000, 5, 5, Liveness::Responsive),
            (60_100, 6, 5, Liveness::Responsive),
            (60_349, 9, 5, Liveness::Responsive),
            (60_599, 9, 5, Liveness::Suspect),
            (60_600, 9, 5, Liveness::Unresponsive),
            (62_000, 9, 6, Liveness::Responsive),
            (63_000, 10, 6, Liveness::Responsive),
            (64_999, 10, 6, Liveness::Unresponsive),
            (65_000, 10, 6, Liveness::Expired),
        ] {
            let now = start + Duration::from_millis(ms);
            assert_eq!(tracker.update(now, sent, acks, TIMERS), expected, "at {ms} ms");
        }
    }

    #[test]
    fn local_stall_does_not_count_against_peer() {
        let (start, mut tracker) = (Instant::now(), LivenessTracker::default());
        let at = |ms| start + Duration::from_millis(ms);
        tracker.update(start, 1, 0, TIMERS);
        tracker.discount_local_stall(Duration::from_mins(1));
        assert_eq!(tracker.update(at(60_200), 2, 0, TIMERS), Liveness::Responsive);
        assert_eq!(tracker.update(at(60_500), 2, 0, TIMERS), Liveness::Unresponsive);
    }
}
