//! Computes two log offsets from a primary's recent positions (D1, D2). The *ceiling* is the offset
//! that the primary does not write beyond. The *floor* is the offset that a standby must have
//! reached if `max-loss` is a duration.

use std::collections::VecDeque;
use std::time::Duration;

use tierce_ticket::data::{MaxLoss, Unit};
use tokio::time::Instant;

use crate::limits::{
    COPY_POLL_INTERVAL, MIN_CEILING_HEADROOM_BYTES, MIN_CEILING_HEADROOM_TRANSACTIONS,
    WRITE_RATE_SAMPLES,
};

#[derive(Debug)]
struct LogEndSample {
    taken_at: Instant,
    log_end: u64,
}

/// The end of the primary's log at recent polls, oldest first.
#[derive(Debug, Default)]
pub(super) struct WriteProgress(VecDeque<LogEndSample>);

impl WriteProgress {
    /// Adds a sample, and forgets those that `max_loss` no longer needs.
    pub(super) fn record_sample(&mut self, now: Instant, end: u64, max_loss: MaxLoss) {
        if self.0.back().is_none_or(|last| now - last.taken_at >= COPY_POLL_INTERVAL / 2) {
            self.0.push_back(LogEndSample { taken_at: now, log_end: end });
        }
        let retention = if let MaxLoss::Time(time, _) = max_loss { time } else { Duration::ZERO };
        while self.0.len() > WRITE_RATE_SAMPLES && now - self.0[0].taken_at > retention {
            self.0.pop_front();
        }
    }

    /// Returns the distance from the end of the log to the ceiling.
    ///
    /// If the store enforces the ceiling and `max-loss` is a nonzero amount of log, the distance is
    /// half of that amount. Otherwise it estimates what a partitioned primary writes until its
    /// lease ends. The estimate uses the second highest recent write rate, because the highest may
    /// be a single jump, as when a backup starts a new log segment.
    pub(super) fn ceiling_headroom(
        &self,
        max_loss: MaxLoss,
        lease: Duration,
        enforced: bool,
    ) -> u64 {
        let min_headroom = match (max_loss, max_loss.unit()) {
            (MaxLoss::Log(max), _) if max.count > 0 && enforced => return max.count.div_ceil(2),
            (MaxLoss::Log(max), _) if max.count > 0 => max.count / 4,
            (_, Unit::Bytes) => MIN_CEILING_HEADROOM_BYTES,
            (_, Unit::Transactions) => MIN_CEILING_HEADROOM_TRANSACTIONS,
            (_, Unit::Time) => return 0, // such offsets do not count writes
        };
        let pairs = self.0.iter().zip(self.0.iter().skip(1)).rev().take(WRITE_RATE_SAMPLES - 1);
        let rates = pairs.map(|(a, b)| {
            b.log_end.saturating_sub(a.log_end) as f64 / (b.taken_at - a.taken_at).as_secs_f64()
        });
        let mut rates: Vec<f64> = rates.collect();
        rates.sort_by(|a, b| b.total_cmp(a));
        let written = rates.get(1).unwrap_or(&0.0) * (lease + COPY_POLL_INTERVAL).as_secs_f64();
        (written as u64).max(min_headroom)
    }

    /// Returns the offset that a standby must have reached if `max-loss` is a duration, and zero
    /// otherwise. The allowed lag is reduced by one lease and one poll, because a primary that is
    /// cut off can keep writing for that long after its last report.
    pub(super) fn min_standby_offset(
        &self,
        now: Instant,
        max_loss: MaxLoss,
        lease: Duration,
    ) -> u64 {
        let MaxLoss::Time(time, _) = max_loss else { return 0 };
        let age = time.saturating_sub(lease + COPY_POLL_INTERVAL);
        let oldest = self.0.iter().find(|sample| now - sample.taken_at <= age);
        oldest.or(self.0.back()).map_or(0, |sample| sample.log_end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn min_standby_offset_allows_for_writes_of_partitioned_primary() {
        let seconds = Duration::from_secs;
        let (start, max_loss) = (Instant::now(), MaxLoss::Time(seconds(30), Unit::Transactions));
        let mut progress = WriteProgress::default();
        for n in 0..=100 {
            progress.record_sample(start + seconds(n), n * 1_000, max_loss);
            if n == 3 {
                assert_eq!(
                    progress.min_standby_offset(start + seconds(n), max_loss, seconds(9)),
                    0
                );
            }
        }
        assert_eq!(progress.min_standby_offset(start + seconds(100), max_loss, seconds(9)), 80_000);
        assert_eq!(progress.ceiling_headroom(max_loss, seconds(9), false), 10_000);
        assert_eq!(progress.0.len(), 31);
    }
}
