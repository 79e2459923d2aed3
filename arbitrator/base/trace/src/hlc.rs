//! The hybrid logical clock: 48 bits of wall-clock milliseconds and a 16-bit counter.
//!
//! Each new stamp is greater than all stamps that were taken or received before it. So stamps order
//! a cause before its effect. Without this, a merged recording could show an answer before its
//! request, just because two clocks differ by 3 ms.
//!
//! A received stamp that is far ahead of the local wall clock is *not* adopted. Otherwise one
//! member with a wrong clock would drag all others into the future for good. The order is still
//! kept: the recorder notes the message itself, and `merge` uses that note.
//!
//! Invariants:
//! - The stamps of one clock strictly increase.
//! - No received stamp moves the clock more than `HLC_MAX_LEAD` ahead of the wall clock.

use std::fmt;
use std::sync::atomic::Ordering;

use crate::limits::HLC_MAX_LEAD;
use crate::sync::AtomicU64;

const COUNTER_BITS: u32 = 16;
const MAX_LEAD_OVER_WALL_CLOCK_MS: u64 = HLC_MAX_LEAD.as_millis() as u64;

/// A hybrid logical time stamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Hlc(pub u64);

impl Hlc {
    /// The wall-clock part of the stamp, in milliseconds since 1970.
    pub const fn wall_ms(self) -> u64 {
        self.0 >> COUNTER_BITS
    }

    pub const fn counter(self) -> u16 {
        (self.0 & 0xffff) as u16
    }

    const fn from_wall_ms(wall_ms: u64) -> Self {
        Self((wall_ms & ((1 << 48) - 1)) << COUNTER_BITS)
    }
}

impl fmt::Display for Hlc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.wall_ms(), self.counter())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReceivedStampOutcome {
    /// Everything that is recorded from now on sorts after the received stamp.
    Adopted,
    /// Adopted, but the sender's wall clock is more than a minute behind ours.
    SenderBehind,
    /// Refused: the sender's clock is more than a minute ahead of our wall clock.
    SenderAhead,
}

/// Issues hybrid logical stamps. It needs no lock, because its only state is the last stamp.
#[derive(Debug, Default)]
pub(crate) struct HlcClock(AtomicU64);

impl HlcClock {
    pub(crate) const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    /// The greatest stamp issued or adopted so far.
    pub(crate) fn last_stamp(&self) -> Hlc {
        Hlc(self.0.load(Ordering::Acquire))
    }

    /// All later stamps will be greater than `floor`.
    pub(crate) fn advance_to(&self, floor: Hlc) {
        self.0.fetch_max(floor.0, Ordering::AcqRel);
    }

    /// Returns a stamp that is greater than all stamps issued or adopted before, even if the wall
    /// clock has stepped back.
    pub(crate) fn issue_stamp(&self, wall_ms: u64) -> Hlc {
        let wall = Hlc::from_wall_ms(wall_ms).0;
        let mut last = self.0.load(Ordering::Relaxed);
        loop {
            // This does not saturate in practice, because a received stamp that is far ahead of the
            // wall clock is refused.
            let next = wall.max(last.saturating_add(1));
            match self.0.compare_exchange_weak(last, next, Ordering::AcqRel, Ordering::Relaxed) {
                Ok(_) => return Hlc(next),
                Err(current) => last = current,
            }
        }
    }

    /// Adopts a received stamp, unless it leads the wall clock by more than `HLC_MAX_LEAD`.
    pub(crate) fn observe_received_stamp(&self, remote: Hlc, wall_ms: u64) -> ReceivedStampOutcome {
        if remote.wall_ms() > wall_ms.saturating_add(MAX_LEAD_OVER_WALL_CLOCK_MS) {
            return ReceivedStampOutcome::SenderAhead;
        }
        self.advance_to(remote);
        if remote.wall_ms().saturating_add(MAX_LEAD_OVER_WALL_CLOCK_MS) < wall_ms {
            ReceivedStampOutcome::SenderBehind
        } else {
            ReceivedStampOutcome::Adopted
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::shuttle_impl::run_single_threaded;

    #[test]
    fn stamps_increase_even_when_the_wall_clock_steps_back_an_hour() {
        run_single_threaded(|| {
            let clock = HlcClock::new();
            let mut last = Hlc(0);
            for wall in [10_000_000, 10_000_000, 6_400_000, 6_400_001, 10_000_001] {
                let next = clock.issue_stamp(wall);
                assert!(next > last, "{next} after {last}");
                last = next;
            }
            assert_eq!(last.wall_ms(), 10_000_001, "the wall takes over again once it caught up");
        });
    }

    #[test]
    fn a_received_stamp_is_exceeded_by_the_next_one() {
        run_single_threaded(|| {
            let clock = HlcClock::new();
            clock.issue_stamp(1_000);
            let remote = Hlc::from_wall_ms(1_500);
            assert_eq!(clock.observe_received_stamp(remote, 1_000), ReceivedStampOutcome::Adopted);
            assert!(clock.issue_stamp(1_000) > remote);
        });
    }

    #[test]
    fn far_future_stamps_never_advance_clock() {
        run_single_threaded(|| {
            let clock = HlcClock::new();
            let before = clock.issue_stamp(1_000_000);
            for _ in 0..1_000 {
                let next = Hlc::from_wall_ms(
                    clock.last_stamp().wall_ms() + MAX_LEAD_OVER_WALL_CLOCK_MS + 1,
                );
                assert_eq!(
                    clock.observe_received_stamp(next, 1_000_000),
                    ReceivedStampOutcome::SenderAhead
                );
                assert_eq!(
                    clock.observe_received_stamp(Hlc(u64::MAX), 1_000_000),
                    ReceivedStampOutcome::SenderAhead
                );
            }
            assert_eq!(clock.last_stamp(), before);
            // Many small steps, each below the limit, must not add up to a lead above it.
            for _ in 0..1_000 {
                clock.observe_received_stamp(
                    Hlc::from_wall_ms(clock.last_stamp().wall_ms() + 59_000),
                    1_000_000,
                );
            }
            assert!(clock.last_stamp().wall_ms() <= 1_000_000 + MAX_LEAD_OVER_WALL_CLOCK_MS);
        });
    }

    #[test]
    fn observe_reports_sender_behind() {
        run_single_threaded(|| {
            let clock = HlcClock::new();
            assert_eq!(
                clock.observe_received_stamp(Hlc::from_wall_ms(1_000), 3_600_000),
                ReceivedStampOutcome::SenderBehind
            );
        });
    }
}
