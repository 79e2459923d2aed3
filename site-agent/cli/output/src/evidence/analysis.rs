//! Derives overlaps, stale responses and outages from the service's responses, without I/O.
//!
//! Each response states when its instance started and when it responded, on the machine's one
//! clock. So an instance certainly ran from its start to its last response. Two instances at
//! different sites whose spans intersect are an *overlap*. A response is *stale* if an instance
//! with a higher term had already started. Both must be zero.
//!
//! The end of a span is accurate to the witness's polling interval. So is the start, if the
//! instance does not report it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::clock::MonotonicTime;

/// Proof that the service ran at `site` under `term`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServiceResponse {
    pub request_number: u64,
    pub site_index: usize,
    pub term: u64,
    /// The earliest time at which the instance is known to have run.
    pub instance_started_at: MonotonicTime,
    /// A time at which the instance certainly ran: when it responded, or when the request was sent.
    pub instance_alive_at: MonotonicTime,
    pub received_at: MonotonicTime,
}

/// The time during which one instance of the service certainly ran.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InstanceSpan {
    pub site_index: usize,
    pub term: u64,
    pub start: MonotonicTime,
    pub end: MonotonicTime,
}

/// The result is sorted by start time.
pub fn instance_spans<'a>(
    responses: impl IntoIterator<Item = &'a ServiceResponse>,
) -> Vec<InstanceSpan> {
    let mut last_seen: BTreeMap<(MonotonicTime, usize, u64), MonotonicTime> = BTreeMap::new();
    for a in responses {
        let last = last_seen
            .entry((a.instance_started_at, a.site_index, a.term))
            .or_insert(a.instance_alive_at);
        *last = (*last).max(a.instance_alive_at);
    }
    last_seen
        .into_iter()
        .map(|((from, site, term), to)| InstanceSpan {
            site_index: site,
            term,
            start: from,
            end: to,
        })
        .collect()
}

/// Sums the intersections of all pairs of spans at different sites.
pub fn total_overlap(spans: &[InstanceSpan]) -> Duration {
    let mut sum = Duration::ZERO;
    for (i, a) in spans.iter().enumerate() {
        for b in spans[i + 1..].iter().filter(|b| b.site_index != a.site_index) {
            sum += a.end.min(b.end).duration_since(a.start.max(b.start));
        }
    }
    sum
}

/// A response is stale if an instance with a higher term had started before it was given.
pub fn count_stale_responses<'a>(
    spans: &[InstanceSpan],
    responses: impl IntoIterator<Item = &'a ServiceResponse>,
) -> usize {
    let is_stale = |a: &&ServiceResponse| {
        spans.iter().any(|l| l.term > a.term && l.start < a.instance_alive_at)
    };
    responses.into_iter().filter(is_stale).count()
}

/// Returns the longest time without a response. Considers gaps that end within `from..=to`, or are
/// still open at `to`. `responses` must be sorted by arrival.
pub fn longest_response_gap(
    responses: &[ServiceResponse],
    from: MonotonicTime,
    to: MonotonicTime,
) -> Duration {
    let first = responses.partition_point(|a| a.received_at < from);
    let mut last = first.checked_sub(1).map_or(from, |i| responses[i].received_at);
    let mut longest = Duration::ZERO;
    for a in responses[first..].iter().take_while(|a| a.received_at <= to) {
        longest = longest.max(a.received_at.duration_since(last));
        last = a.received_at;
    }
    longest.max(to.duration_since(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NANOS_PER_MS: u64 = 1_000_000;

    fn sample_response(site: usize, term: u64, started_at: u64, at: u64) -> ServiceResponse {
        let (started_at, at) =
            (MonotonicTime(started_at * NANOS_PER_MS), MonotonicTime(at * NANOS_PER_MS));
        ServiceResponse {
            request_number: 0,
            site_index: site,
            term,
            instance_started_at: started_at,
            instance_alive_at: at,
            received_at: at,
        }
    }

    #[test]
    fn consecutive_instances_do_not_overlap() {
        let responses = [
            sample_response(0, 1, 0, 10),
            sample_response(0, 1, 0, 90),
            sample_response(1, 2, 91, 95),
        ];
        let spans = instance_spans(&responses);
        assert_eq!(spans.len(), 2);
        assert_eq!(
            (total_overlap(&spans), count_stale_responses(&spans, &responses)),
            (Duration::ZERO, 0)
        );
    }

    #[test]
    fn late_response_from_still_running_old_holder_shows_overlap() {
        let mut late = sample_response(0, 1, 0, 120);
        late.received_at = MonotonicTime(900 * NANOS_PER_MS);
        let responses = [sample_response(0, 1, 0, 10), sample_response(1, 2, 100, 300), late];
        let spans = instance_spans(&responses);
        assert_eq!(total_overlap(&spans), Duration::from_millis(20));
        assert_eq!(count_stale_responses(&spans, &responses), 1);
    }

    #[test]
    fn response_delayed_in_transit_is_not_an_overlap() {
        let mut late = sample_response(0, 1, 0, 90);
        late.received_at = MonotonicTime(900 * NANOS_PER_MS);
        let responses = [sample_response(1, 2, 100, 300), late];
        let spans = instance_spans(&responses);
        assert_eq!(
            (total_overlap(&spans), count_stale_responses(&spans, &responses)),
            (Duration::ZERO, 0)
        );
    }

    #[test]
    fn longest_gap_includes_gaps_that_cross_the_window() {
        let responses = [
            sample_response(0, 1, 0, 10),
            sample_response(0, 1, 0, 20),
            sample_response(0, 1, 0, 500),
        ];
        let gap = |from: u64, to: u64| {
            longest_response_gap(
                &responses,
                MonotonicTime(from * NANOS_PER_MS),
                MonotonicTime(to * NANOS_PER_MS),
            )
            .as_millis()
        };
        assert_eq!(gap(0, 20), 10);
        assert_eq!(gap(100, 600), 480, "it began before the window");
        assert_eq!(gap(15, 400), 380, "it has not ended");
        assert_eq!(
            longest_response_gap(&[], MonotonicTime(0), MonotonicTime(7 * NANOS_PER_MS))
                .as_millis(),
            7
        );
    }
}
