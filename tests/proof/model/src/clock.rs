//! The model's coarse time. Real time advances in ticks, and each clock counts a whole number of
//! units per tick, at the fastest or slowest rate that the drift bound allows.
//!
//! The drift bound is ρ = 1/5, far beyond any real clock, so that few ticks separate fast from slow
//! and all values are integers. Per tick, a slow clock counts 2 units and a fast one 3, which is
//! exactly the ratio (1−ρ)/(1+ρ). A promise of 6 units thus gives the holder a lease of 4. A slow
//! holder's lease and a fast voter's promise then both end after 2 ticks, so an error of one unit
//! anywhere is detected.

use std::time::Duration;

use tierce_ticket::time::{HolderTime, VoterTime};
use tierce_ticket::timing::Timing;

/// Units that a clock counts in one real tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ClockRate(pub u64);

/// The slowest rate that the drift bound ρ allows: 1 − ρ.
pub const SLOW_CLOCK_RATE: ClockRate = ClockRate(2);
/// The fastest rate that the drift bound ρ allows: 1 + ρ.
pub const FAST_CLOCK_RATE: ClockRate = ClockRate(3);
/// Violates the drift bound, to show that the checker notices a broken assumption.
pub const TOO_SLOW_CLOCK_RATE: ClockRate = ClockRate(1);

/// Clocks start well above zero, so that computing an earlier instant neither saturates nor
/// underflows.
pub const INITIAL_CLOCK_READING: u64 = 1_000;

/// One clock unit is a millisecond. That is large enough that the real code's arithmetic on
/// durations rounds nothing.
const NANOS_PER_CLOCK_UNIT: u64 = 1_000_000;

pub fn units_to_duration(count: u64) -> Duration {
    Duration::from_nanos(count * NANOS_PER_CLOCK_UNIT)
}
pub fn duration_to_units(duration: Duration) -> u64 {
    duration.as_nanos() as u64 / NANOS_PER_CLOCK_UNIT
}
pub fn voter_time(clock: u64) -> VoterTime {
    VoterTime::from_nanos(clock * NANOS_PER_CLOCK_UNIT)
}
pub fn holder_time(clock: u64) -> HolderTime {
    HolderTime::from_nanos(clock * NANOS_PER_CLOCK_UNIT)
}
pub fn holder_time_to_units(t: HolderTime) -> u64 {
    t.as_nanos() / NANOS_PER_CLOCK_UNIT
}

/// The arguments are in clock units. The real validation would reject the model's large drift bound
/// and zero slack, so this skips it, and asserts inequalities I1 and I2 of
/// docs/explanation/protocol.md itself.
///
/// # Panics
///
/// Panics unless the holder's lease is exactly the promise scaled by the drift bound (I1), and the
/// stop budget fits into that lease (I2).
pub fn build_timing(promise: u64, stop_budget: u64, renew_interval: u64) -> Timing {
    let t = Timing {
        promise: units_to_duration(promise),
        watchdog: Duration::ZERO,
        stop_budget: units_to_duration(stop_budget),
        renew_interval: units_to_duration(renew_interval),
        rho_ppm: 200_000,
        slack: Duration::ZERO,
        wake_up_latency: Duration::ZERO,
        rtt_max: Duration::ZERO,
        election_timeout: units_to_duration(1),
    };
    let holder_ns = t.usable_lease().as_nanos();
    assert_eq!(
        holder_ns * u128::from(FAST_CLOCK_RATE.0),
        t.promise.as_nanos() * u128::from(SLOW_CLOCK_RATE.0),
        "I1, exactly"
    );
    assert!(t.stop_budget + t.watchdog_with_drift() + t.wake_up_latency <= t.usable_lease(), "I2");
    t
}
