//! Measures how close a site's lease comes to the start of a stop, and finds the cause.
//!
//! The *headroom* of a renewal is the time that was left until D − W − B when the renewal arrived.
//! The results are only for operators. No rule of the protocol reads them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::time::{ClockReadings, HolderTime};
use crate::timing::Timing;

const WINDOW_MINUTES: u64 = 60;
/// An outage that outlasts the lease is what a failover is for. Such outages count against the
/// profile only if they end in this many different minutes of the window.
const RECURRING_OUTAGES: usize = 3;
/// Bounds the lists of stalls and of overdue renewals.
const MAX_RETAINED_EVENTS: usize = 64;

crate::keywords! {
    /// The reason for a late renewal.
    pub enum DelayCause {
        /// The agent ran, but no majority answered.
        Network = "network",
        /// The agent waited for its disk.
        Disk = "disk",
        /// The agent did not run: the machine was overloaded or paused.
        Processor = "processor",
        /// The agent was restarting.
        Restart = "restart",
    }
}

/// The arrival of one renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewalSample {
    /// The time from when the renewal was due until a majority had granted it.
    #[serde(deserialize_with = "crate::bounded::duration")]
    pub delay: Duration,
    pub cause: DelayCause,
    /// The time of arrival, in Unix milliseconds.
    pub wall_ms: u64,
}

/// A site's slowest renewals of the last hour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeadroomReport {
    pub slowest: RenewalSample,
    /// The slowest renewal that the profile should tolerate. Restarts and rare outages that outlast
    /// the lease do not count.
    pub slowest_ordinary: Option<RenewalSample>,
}

/// An outage that began because the lease was not renewed, and ended with a start at the same site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lapse {
    /// From the beginning of the stop to the end of the start.
    #[serde(deserialize_with = "crate::bounded::duration")]
    pub duration: Duration,
    pub cause: DelayCause,
    /// The end of the start, in Unix milliseconds.
    pub wall_ms: u64,
}

/// Returns the headroom of a renewal without any delay, for a ticket with this stop budget.
pub fn full_headroom(timing: &Timing, stop_budget: Duration) -> Duration {
    timing.renewal_window(stop_budget.min(timing.stop_budget)).saturating_sub(timing.renew_interval)
}

/// Returns the longest delay that leaves half of the headroom, so that two in a row stop nothing.
pub fn max_safe_delay(timing: &Timing) -> Duration {
    full_headroom(timing, timing.stop_budget) / 2
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SampleKind {
    Ordinary,
    Outage,
    Restart,
}

#[derive(Clone, Copy, Debug)]
struct Interruption {
    ended_at: HolderTime,
    duration: Duration,
    cause: DelayCause,
}

/// Derives headroom and lapses from the deadlines that reach the agent, and from its stalls.
#[derive(Clone, Debug, Default)]
pub struct HeadroomTracker {
    /// `None` until the first renewal of this process.
    timing: Option<Timing>,
    deadline: Option<HolderTime>,
    /// An earlier deadline may rest on promises from before the last change of the lease times.
    earliest_valid_deadline: HolderTime,
    stalls: VecDeque<Interruption>,
    overdue_renewals: VecDeque<Interruption>,
    slowest_by_minute: BTreeMap<(u64, SampleKind), RenewalSample>,
}

impl HeadroomTracker {
    /// `previous_deadline` is the end of the previous agent's lease, if it is known.
    pub fn new(previous_deadline: Option<HolderTime>) -> Self {
        Self { deadline: previous_deadline, ..Self::default() }
    }

    /// Records that the agent could not work for `duration`, until `ended_at`.
    pub fn record_stall(&mut self, ended_at: HolderTime, duration: Duration, cause: DelayCause) {
        push_bounded(&mut self.stalls, Interruption { ended_at, duration, cause });
    }

    /// Records a new lease deadline. Returns `None` if no earlier one can be compared with it.
    /// A change of `timing` discards all samples.
    pub fn record_renewal(
        &mut self,
        now: ClockReadings,
        deadline: HolderTime,
        timing: &Timing,
    ) -> Option<RenewalSample> {
        let lease = timing.usable_lease();
        if self.timing.is_some_and(|old| old != *timing) {
            *self = Self { earliest_valid_deadline: now.holder + lease, ..Self::default() };
        }
        let is_first = self.timing.replace(*timing).is_none();
        let previous = self.deadline.replace(deadline);
        let previous = previous.filter(|previous| *previous >= self.earliest_valid_deadline)?;
        let due_at = previous.minus(lease) + timing.renew_interval;
        let delay = now.holder.since(due_at).min(crate::limits::MAX_INPUT_DURATION);
        let cause = if is_first { DelayCause::Restart } else { self.find_cause(due_at, delay) };
        if delay >= full_headroom(timing, timing.stop_budget) {
            let overdue = Interruption { ended_at: now.holder, duration: delay, cause };
            push_bounded(&mut self.overdue_renewals, overdue);
        }
        let kind = match (is_first, now.holder > previous) {
            // The site was off.
            (true, true) => return None,
            (true, false) => SampleKind::Restart,
            (false, true) => SampleKind::Outage,
            (false, false) => SampleKind::Ordinary,
        };
        let sample = RenewalSample { delay, cause, wall_ms: now.wall_ms };
        let minute = now.holder.since(HolderTime::default()).as_secs() / 60;
        self.slowest_by_minute.retain(|(earlier, _), _| minute <= earlier + WINDOW_MINUTES);
        let slowest = self.slowest_by_minute.entry((minute, kind)).or_insert(sample);
        if delay > slowest.delay {
            *slowest = sample;
        }
        Some(sample)
    }

    /// Blames this machine only if its stalls explain at least half of the delay.
    fn find_cause(&self, due_at: HolderTime, delay: Duration) -> DelayCause {
        let stalled = |cause| -> Duration {
            let stalls = self.stalls.iter().filter(|stall| stall.cause == cause);
            stalls.map(|stall| stall.duration.min(stall.ended_at.since(due_at))).sum()
        };
        let (disk, processor) = (stalled(DelayCause::Disk), stalled(DelayCause::Processor));
        if disk + processor <= delay / 2 {
            DelayCause::Network
        } else if disk > processor {
            DelayCause::Disk
        } else {
            DelayCause::Processor
        }
    }

    /// Covers the hour before the newest renewal. Returns `None` before the first sample.
    pub fn report(&self) -> Option<HeadroomReport> {
        let samples = |kind| {
            let matching = self.slowest_by_minute.iter().filter(move |((_, k), _)| *k == kind);
            matching.map(|(_, sample)| *sample)
        };
        let mut outages: Vec<_> = samples(SampleKind::Outage).collect();
        outages.sort_by_key(|sample| sample.delay);
        let recurring = outages.into_iter().nth_back(RECURRING_OUTAGES - 1);
        Some(HeadroomReport {
            slowest: *self.slowest_by_minute.values().max_by_key(|sample| sample.delay)?,
            slowest_ordinary: recurring
                .or_else(|| samples(SampleKind::Ordinary).max_by_key(|sample| sample.delay)),
        })
    }

    /// For a service that has just started, and had also started at `previous_start`, returns the
    /// lapse in between. Returns `None` if all renewals came in time for its stop budget.
    pub fn find_lapse(
        &self,
        now: ClockReadings,
        previous_start: HolderTime,
        stop_budget: Duration,
    ) -> Option<Lapse> {
        let headroom = full_headroom(&self.timing?, stop_budget);
        let mut overdue = self.overdue_renewals.iter().filter(|r| r.ended_at > previous_start);
        overdue.find_map(|renewal| {
            let outage = renewal.duration.checked_sub(headroom)? + (now.holder - renewal.ended_at);
            let duration = outage.min(crate::limits::MAX_INPUT_DURATION);
            Some(Lapse { duration, cause: renewal.cause, wall_ms: now.wall_ms })
        })
    }
}

fn push_bounded(events: &mut VecDeque<Interruption>, event: Interruption) {
    if events.len() == MAX_RETAINED_EVENTS {
        events.pop_front();
    }
    events.push_back(event);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timing::Profile;

    struct Site {
        tracker: HeadroomTracker,
        timing: Timing,
        now: ClockReadings,
    }

    impl Site {
        fn new() -> Self {
            let (tracker, now) = Default::default();
            let mut site = Self { tracker, timing: Profile::Lan.timing(), now };
            assert_eq!(site.renew_late(0), None);
            site
        }

        fn renew_late(&mut self, delay_ms: u64) -> Option<RenewalSample> {
            let delay = Duration::from_millis(delay_ms);
            self.now.holder = self.now.holder + self.timing.renew_interval + delay;
            let deadline = self.now.holder + self.timing.usable_lease();
            self.tracker.record_renewal(self.now, deadline, &self.timing)
        }

        fn ordinary_delay_ms(&self) -> Option<u128> {
            Some(self.tracker.report()?.slowest_ordinary?.delay.as_millis())
        }
    }

    #[test]
    #[cfg_attr(miri, ignore = "renews for an hour")]
    fn slowest_renewal_is_reported_for_an_hour() {
        let mut site = Site::new();
        site.renew_late(1_800);
        for (minutes, expected) in [(60, 1_800), (62, 500)] {
            while site.now.holder < HolderTime::default() + Duration::from_mins(minutes) {
                site.renew_late(500);
            }
            assert_eq!(site.ordinary_delay_ms(), Some(expected));
        }
    }

    #[test]
    fn stall_is_blamed_only_for_the_delay_that_it_explains() {
        use DelayCause::{Disk, Network, Processor};
        let mut site = Site::new();
        for (stall_ms, cause, expected) in
            [(900, Processor, Processor), (100, Processor, Network), (900, Disk, Disk)]
        {
            let ended_at = site.now.holder + site.timing.renew_interval + Duration::from_secs(1);
            site.tracker.record_stall(ended_at, Duration::from_millis(stall_ms), cause);
            assert_eq!(site.renew_late(1_000).unwrap().cause, expected);
        }
    }

    #[test]
    fn restarts_and_rare_outages_do_not_count_against_the_profile() {
        let mut site = Site::new();
        site.tracker = HeadroomTracker::new(site.tracker.deadline);
        site.renew_late(2_000);
        assert_eq!(site.tracker.report().unwrap().slowest.cause, DelayCause::Restart);
        for outage_ms in [90_000, 70_000, 80_000] {
            assert_eq!(site.ordinary_delay_ms(), None);
            site.renew_late(outage_ms);
        }
        assert_eq!(site.ordinary_delay_ms(), Some(70_000));
    }

    #[test]
    fn promise_of_the_old_profile_is_not_mistaken_for_a_delay() {
        let mut site = Site::new();
        site.renew_late(30_000);
        let old_deadline = site.now.holder + site.timing.usable_lease();
        site.timing = Profile::Wan.timing();
        site.tracker.record_renewal(site.now, old_deadline, &site.timing);
        site.renew_late(5);
        site.renew_late(5);
        assert_eq!(site.tracker.report().unwrap().slowest.delay, Duration::from_millis(5));
    }

    #[test]
    fn lapse_depends_on_the_stop_budget_and_is_found_once() {
        let mut site = Site::new();
        let (started, budget) = (site.now.holder, site.timing.stop_budget);
        site.renew_late(full_headroom(&site.timing, budget).as_millis() as u64 + 501);
        site.now.holder = site.now.holder + Duration::from_secs(2);
        let lapse = site.tracker.find_lapse(site.now, started, budget).unwrap();
        assert_eq!((lapse.duration.as_millis(), lapse.cause), (2_500, DelayCause::Network));
        assert_eq!(site.tracker.find_lapse(site.now, started, budget / 2), None);
        assert_eq!(site.tracker.find_lapse(site.now, site.now.holder, budget), None);
    }
}
