//! A simulated clock with its own rate and offset. It stops while its virtual machine is paused.

use crate::NANOS_PER_MS;

/// Maps simulation time to a node's local time. All times are in nanoseconds.
#[derive(Clone, Debug)]
pub struct Clock {
    /// Simulation time of the last pause, resume or rate change.
    base_sim_ns: u64,
    /// Local time at `base_sim_ns`.
    base_local_ns: u64,
    /// Local nanoseconds per million simulated ones: 1,000,000 means no drift.
    rate_ppm: u64,
    is_paused: bool,
}

impl Clock {
    /// `offset` is the local time at simulation time zero.
    pub fn new(rate_ppm: u64, offset: u64) -> Self {
        Self { base_sim_ns: 0, base_local_ns: offset, rate_ppm, is_paused: false }
    }

    pub fn local_time_at(&self, now: u64) -> u64 {
        if self.is_paused {
            return self.base_local_ns;
        }
        let elapsed = u128::from(now - self.base_sim_ns) * u128::from(self.rate_ppm) / 1_000_000;
        self.base_local_ns + elapsed as u64
    }

    /// The inverse of `local_time_at`, rounded up. A paused clock returns a time far in the future.
    pub fn sim_time_at(&self, local_ns: u64) -> u64 {
        if self.is_paused {
            return self.base_sim_ns + 1_000_000_000 * NANOS_PER_MS;
        }
        let remaining = u128::from(local_ns.saturating_sub(self.base_local_ns)) * 1_000_000;
        self.base_sim_ns + remaining.div_ceil(u128::from(self.rate_ppm)) as u64
    }

    pub fn set_rate(&mut self, now: u64, rate_ppm: u64) {
        self.move_base_to_now(now);
        self.rate_ppm = rate_ppm;
    }

    pub fn pause(&mut self, now: u64) {
        self.move_base_to_now(now);
        self.is_paused = true;
    }

    /// Continues from the local time of the pause, so the node cannot see how long it lasted.
    pub fn resume(&mut self, now: u64) {
        self.move_base_to_now(now);
        self.is_paused = false;
    }

    fn move_base_to_now(&mut self, now: u64) {
        self.base_local_ns = self.local_time_at(now);
        self.base_sim_ns = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_time_is_continuous_across_pause_and_rate_change() {
        let mut clock = Clock::new(1_010_000, 500);
        assert_eq!(clock.local_time_at(1_000_000), 1_010_500);
        assert_eq!(clock.sim_time_at(1_010_500), 1_000_000);
        clock.pause(1_000_000);
        assert_eq!(clock.local_time_at(9_000_000), 1_010_500);
        clock.resume(9_000_000);
        assert_eq!(clock.local_time_at(9_000_000), 1_010_500);
        clock.set_rate(9_000_000, 990_000);
        assert_eq!(clock.local_time_at(10_000_000), 2_000_500);
    }
}
