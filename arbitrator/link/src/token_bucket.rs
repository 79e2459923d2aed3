//! A token bucket. It keeps one tenant's flood from affecting the others.
//!
//! It counts whole tokens and nanoseconds, so it does not drift. It needs no timer, because each
//! request first adds the tokens that are due. The caller passes the time.

use std::time::{Duration, Instant};

#[derive(Debug, Clone)]
pub(crate) struct TokenBucket {
    ns_per_token: u64,
    capacity: u32,
    tokens: u32,
    refilled_at: Instant,
}

impl TokenBucket {
    /// The bucket starts full. `rate` is in tokens per second; zero is treated as one.
    pub(crate) fn new(now: Instant, rate: u32, burst: u32) -> Self {
        let burst = burst.max(1);
        Self {
            ns_per_token: 1_000_000_000 / u64::from(rate.clamp(1, 1_000_000_000)),
            capacity: burst,
            tokens: burst,
            refilled_at: now,
        }
    }

    pub(crate) fn try_take(&mut self, now: Instant) -> bool {
        self.try_take_many(now, 1).is_ok()
    }

    /// Takes `count` tokens, but at most a full burst. If there are too few, takes none and returns
    /// the time until there are enough.
    pub(crate) fn try_take_many(&mut self, now: Instant, count: u32) -> Result<(), Duration> {
        self.refill(now);
        let count = count.min(self.capacity);
        match self.tokens.checked_sub(count) {
            Some(remaining) => {
                self.tokens = remaining;
                Ok(())
            }
            None => Err(Duration::from_nanos(self.ns_per_token * u64::from(count - self.tokens))),
        }
    }

    pub(crate) fn is_full(&mut self, now: Instant) -> bool {
        self.refill(now);
        self.tokens == self.capacity
    }

    fn refill(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(self.refilled_at).as_nanos();
        let new_tokens = elapsed / u128::from(self.ns_per_token);
        if new_tokens == 0 {
            return;
        }
        if new_tokens >= u128::from(self.capacity - self.tokens) {
            self.tokens = self.capacity;
            self.refilled_at = now;
        } else {
            // The number of new tokens is below `capacity`, so neither cast truncates.
            self.tokens += new_tokens as u32;
            self.refilled_at += Duration::from_nanos(self.ns_per_token * new_tokens as u64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_initial_burst_then_sustained_rate() {
        let start = Instant::now();
        let mut bucket = TokenBucket::new(start, 1_000, 100);
        let allowed = (0..100_000u64)
            .filter(|i| bucket.try_take(start + Duration::from_micros(i * 100)))
            .count();
        // The loop spans 10 s, so expect 10,000 refilled tokens plus the initial burst of 100.
        assert!((10_098..=10_101).contains(&allowed), "{allowed}");
    }

    #[test]
    fn idle_time_refills_at_most_burst() {
        let start = Instant::now();
        let mut bucket = TokenBucket::new(start, 10, 5);
        let later = start + Duration::from_hours(1);
        assert_eq!((0..100).filter(|_| bucket.try_take(later)).count(), 5);
    }

    #[test]
    fn request_succeeds_after_returned_wait() {
        let start = Instant::now();
        let mut bucket = TokenBucket::new(start, 100, 50);
        assert_eq!(bucket.try_take_many(start, 50), Ok(()));
        let wait = bucket.try_take_many(start, 20).unwrap_err();
        assert_eq!(wait, Duration::from_millis(200));
        assert_eq!(bucket.try_take_many(start + wait, 20), Ok(()));
        // A request above the burst size is clamped to the burst size.
        assert_eq!(bucket.try_take_many(start + Duration::from_secs(9), 1_000), Ok(()));
    }

    #[test]
    fn no_refill_without_elapsed_time() {
        let start = Instant::now();
        let mut bucket = TokenBucket::new(start, 1_000_000, 1);
        assert!(bucket.try_take(start));
        assert!(!bucket.try_take(start));
    }
}
