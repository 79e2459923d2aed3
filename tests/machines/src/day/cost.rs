//! Computes the cost of an event from what the witnesses have recorded.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::ops::Range;
use std::time::{Duration, Instant};

use tierce_api::control::Health;

pub(super) const STATUS_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The health in `tierce status` may lag this long behind what the client observes before it counts
/// as false.
const MAX_STATUS_LAG: Duration = Duration::from_secs(4);
/// The client may need this long to time out, and to find a service that is back.
const MAX_CLIENT_RECONNECT_LAG: Duration = Duration::from_secs(2);
/// A longer time between two acknowledged writes is an outage.
pub(super) const MAX_WRITE_GAP: Duration = Duration::from_millis(700);

/// One run of the service. A restart gives a new `id`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ServiceInstance {
    pub(super) host: IpAddr,
    pub(super) id: String,
}

/// The observations during one event. Each list is sorted by time.
#[derive(Debug, Default)]
pub(super) struct EventObservations {
    pub(super) write_ack_times: Vec<Instant>,
    pub(super) failed_requests: usize,
    pub(super) heartbeats: Vec<(Instant, ServiceInstance)>,
    pub(super) health_samples: Vec<(Instant, Health)>,
}

impl EventObservations {
    /// Keeps the last write and heartbeat, so that a gap between two events is still measured.
    pub(super) fn reset_for_next_event(&mut self) {
        *self = Self {
            write_ack_times: self.write_ack_times.pop().into_iter().collect(),
            heartbeats: self.heartbeats.pop().into_iter().collect(),
            health_samples: Vec::new(),
            failed_requests: 0,
        };
    }

    /// Compares only the last `count` pairs of consecutive heartbeats.
    pub(super) fn has_single_heartbeat_sender(&self, count: usize) -> bool {
        self.heartbeats.windows(2).rev().take(count).all(|pair| pair[0].1 == pair[1].1)
    }

    /// Leaves lost writes, resets and command failures at their defaults, because these
    /// observations do not include them.
    pub(super) fn compute_cost(&self) -> EventCost {
        let gaps = self.write_ack_times.windows(2).map(|pair| pair[0]..pair[1]);
        let outages: Vec<_> = gaps.filter(|gap| gap.end - gap.start > MAX_WRITE_GAP).collect();
        let mut lifetimes = BTreeMap::<_, Range<Instant>>::new();
        for (time, instance) in &self.heartbeats {
            lifetimes.entry(instance).or_insert(*time..*time).end = *time;
        }
        let overlaps = lifetimes.iter().flat_map(|(first, a)| {
            let others = lifetimes.iter().filter(|(other, _)| first.host < other.host);
            others
                .filter_map(|(_, b)| a.end.min(b.end).checked_duration_since(a.start.max(b.start)))
        });
        let false_samples = self.health_samples.iter().filter(|(time, health)| match health {
            Health::Ok | Health::Degraded => outages.iter().any(|gap| {
                gap.start + MAX_STATUS_LAG < *time && *time + MAX_CLIENT_RECONNECT_LAG < gap.end
            }),
            Health::Critical => {
                // The start of a new instance justifies a critical status just as an outage does,
                // because a restart can be too fast for the client to notice.
                let starts = lifetimes.values().map(|lifetime| lifetime.start..lifetime.start);
                let mut changes = outages.iter().cloned().chain(starts);
                !changes.any(|gap| {
                    gap.start < *time + MAX_STATUS_LAG && *time < gap.end + MAX_STATUS_LAG
                })
            }
            Health::Unknown => false,
        });
        EventCost {
            overlap: overlaps.max(),
            failed_requests: self.failed_requests,
            outage: outages.iter().map(|gap| gap.end - gap.start).sum(),
            restarts: lifetimes.len().saturating_sub(1),
            false_status_time: STATUS_SAMPLE_INTERVAL * false_samples.count() as u32,
            ..EventCost::default()
        }
    }
}

/// The highest cost allowed for an event. Lost writes are never allowed.
#[derive(Clone, Copy, Debug)]
pub(super) struct MaxEventCost {
    pub(super) overlap: Option<Duration>,
    pub(super) machine_resets: usize,
    pub(super) command_may_fail: bool,
    pub(super) requests_may_fail: bool,
    pub(super) outage: Duration,
    pub(super) restarts: usize,
    pub(super) false_status_time: Duration,
}

#[derive(Debug, Default)]
pub(super) struct EventCost {
    /// The longest time for which two machines ran the service at once. It is `Some(ZERO)` if one
    /// machine sent only a single heartbeat while another was active.
    pub(super) overlap: Option<Duration>,
    pub(super) lost_writes: usize,
    pub(super) failed_requests: usize,
    pub(super) outage: Duration,
    pub(super) restarts: usize,
    pub(super) machine_resets: usize,
    pub(super) false_status_time: Duration,
    pub(super) command_failed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CostViolation {
    Overlap,
    LostWrites,
    FailedRequests,
    Outage,
    Restarts,
    Resets,
    FalseStatus,
    FailedCommand,
}

impl EventCost {
    pub(super) fn violations(&self, budget: &MaxEventCost) -> Vec<CostViolation> {
        let checks = [
            (CostViolation::Overlap, self.overlap > budget.overlap),
            (CostViolation::LostWrites, self.lost_writes > 0),
            (CostViolation::FailedRequests, self.failed_requests > 0 && !budget.requests_may_fail),
            (CostViolation::Outage, self.outage > budget.outage),
            (CostViolation::Restarts, self.restarts > budget.restarts),
            (CostViolation::Resets, self.machine_resets > budget.machine_resets),
            (CostViolation::FalseStatus, self.false_status_time > budget.false_status_time),
            (CostViolation::FailedCommand, self.command_failed && !budget.command_may_fail),
        ];
        checks
            .into_iter()
            .filter_map(|(violation, is_violated)| is_violated.then_some(violation))
            .collect()
    }
}

impl fmt::Display for EventCost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { lost_writes, failed_requests, restarts, machine_resets: resets, .. } = self;
        write!(
            f,
            "overlap {:.1} s, lost {lost_writes}, outage {:4.1} s, restarts {restarts}, \
             resets {resets}, untrue {} s, failed {failed_requests}",
            self.overlap.unwrap_or_default().as_secs_f64(),
            self.outage.as_secs_f64(),
            self.false_status_time.as_secs(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Each letter of `senders` is one heartbeat from that machine, one second after the last.
    fn cost_of_heartbeats(senders: &str) -> EventCost {
        let start = Instant::now();
        let heartbeats = senders.bytes().zip(0..).map(|(host, second)| {
            (
                start + second * SECOND,
                ServiceInstance { host: [10, 0, 1, host].into(), id: String::new() },
            )
        });
        EventObservations { heartbeats: heartbeats.collect(), ..EventObservations::default() }
            .compute_cost()
    }

    #[test]
    fn only_interleaved_heartbeats_are_an_overlap() {
        assert_eq!(
            (cost_of_heartbeats("aabb").overlap, cost_of_heartbeats("aabb").restarts),
            (None, 1)
        );
        assert_eq!(cost_of_heartbeats("abbab").overlap, Some(2 * SECOND));
        assert_eq!(cost_of_heartbeats("bab").overlap, Some(Duration::ZERO));
    }

    #[test]
    fn status_contradicting_client_beyond_lag_counts_as_false() {
        let start = Instant::now();
        let served = (0..=10).chain(30..=60).map(|step| start + step * SECOND / 2);
        let mut timeline =
            EventObservations { write_ack_times: served.collect(), ..EventObservations::default() };
        assert_eq!(timeline.compute_cost().outage, 10 * SECOND);
        for (second, health, is_false) in [
            (6, Health::Ok, false),
            (12, Health::Ok, true),
            (12, Health::Critical, false),
            (17, Health::Critical, false),
            (25, Health::Critical, true),
        ] {
            timeline.health_samples = vec![(start + second * SECOND, health)];
            assert_eq!(
                timeline.compute_cost().false_status_time == SECOND,
                is_false,
                "{second} {health:?}"
            );
        }
    }
}
