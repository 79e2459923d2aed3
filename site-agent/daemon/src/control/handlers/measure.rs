//! Measures the links to the other members, and all members' disks, with echo probes.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_api::control::Reply;
use tierce_api::headroom::LinkMeasurement;
use tierce_ticket::time::HolderTime;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::{HandlerResult, RequestContext};
use crate::control::response::usage_error;
use crate::format::format_duration;
use crate::snapshot::EligibilityScope;

const PROBE_INTERVAL: Duration = Duration::from_millis(100);
const PROBES_PER_PROGRESS_MESSAGE: usize = 10;
const MAX_DURATION: Duration = Duration::from_hours(1);
/// The wait for the last responses. No profile allows a longer round trip.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_QUEUE_CAPACITY: usize = 1_024;

#[derive(Default)]
struct ProbeResults {
    /// Keyed by the time at which the probe was sent.
    rtts: BTreeMap<HolderTime, Duration>,
    max_write_latency: Duration,
    has_nodes: bool,
}

impl RequestContext<'_> {
    pub(super) async fn probe_members(
        &self,
        duration: Duration,
    ) -> HandlerResult<Vec<LinkMeasurement>> {
        if !(Duration::from_secs(1)..=MAX_DURATION).contains(&duration) {
            return Err(usage_error("a measurement takes between 1s and 1h"));
        }
        let members = self.capture_snapshot(EligibilityScope::None).await?.member_views();
        let mut results: BTreeMap<_, _> =
            members.into_iter().map(|member| (member.name, ProbeResults::default())).collect();
        let (listener, mut responses) = mpsc::channel(RESPONSE_QUEUE_CAPACITY);
        let (started_at, mut probes, mut is_last) = (Instant::now(), Vec::new(), false);
        while !is_last {
            let remaining = duration.saturating_sub(started_at.elapsed());
            if probes.len().is_multiple_of(PROBES_PER_PROGRESS_MESSAGE) {
                let text =
                    format!("measuring links and disks: {} left", format_duration(remaining));
                let _ = self.progress.try_send(Reply::Progress { text });
            }
            probes.push(self.shared.member.send_probe(listener.clone()).await);
            is_last = remaining.is_zero();
            let deadline = Instant::now() + if is_last { RESPONSE_TIMEOUT } else { PROBE_INTERVAL };
            while let Ok(Some(response)) = timeout_at(deadline, responses.recv()).await {
                if let Some(member) = results.get_mut(response.from.as_str())
                    && probes.binary_search(&response.sent_at).is_ok()
                {
                    let rtt = response.received_at - response.sent_at;
                    member.rtts.entry(response.sent_at).or_insert(rtt);
                    let latency = Duration::from_micros(response.journal.write_latency_us);
                    member.max_write_latency = member.max_write_latency.max(latency);
                    member.has_nodes = response.journal.is_replicated;
                }
                if is_last && results.values().all(|member| member.rtts.len() == probes.len()) {
                    break;
                }
            }
        }
        let measurements = results.into_iter().map(|(member, results)| {
            let is_local = member == self.shared.member_name.as_str();
            let link =
                if is_local { LinkMeasurement::default() } else { results.summarize(&probes) };
            LinkMeasurement {
                member,
                disk_write_ms: to_millis(results.max_write_latency),
                has_nodes: results.has_nodes,
                ..link
            }
        });
        Ok(measurements.collect())
    }
}

impl ProbeResults {
    /// `probes` has the send times in ascending order.
    fn summarize(&self, probes: &[HolderTime]) -> LinkMeasurement {
        let count = self.rtts.len().max(1) as f64;
        let rtts = || self.rtts.values().copied().map(to_millis);
        let mean = rtts().sum::<f64>() / count;
        let (mut next_response, mut longest_wait) = (None, Duration::ZERO);
        for sent_at in probes.iter().rev() {
            let response = self.rtts.get(sent_at).map(|rtt| *sent_at + *rtt);
            next_response = response.into_iter().chain(next_response).min();
            // A burst that outlasts the measurement counts up to the last probe.
            let wait = next_response.or(probes.last().copied()).unwrap_or_default() - *sent_at;
            longest_wait = longest_wait.max(wait);
        }
        LinkMeasurement {
            rtt_ms: (!self.rtts.is_empty()).then_some(mean),
            jitter_ms: (rtts().map(|rtt| (rtt - mean).powi(2)).sum::<f64>() / count).sqrt(),
            loss: 1.0 - self.rtts.len() as f64 / probes.len() as f64,
            longest_wait_ms: to_millis(longest_wait),
            ..LinkMeasurement::default()
        }
    }
}

fn to_millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_has_mean_deviation_loss_and_longest_burst() {
        let probes: Vec<_> = (0..8).map(|n| HolderTime::default() + PROBE_INTERVAL * n).collect();
        let rtts = [(0, 10), (5, 30)].map(|(n, ms)| (probes[n], Duration::from_millis(ms))).into();
        let link = ProbeResults { rtts, ..ProbeResults::default() }.summarize(&probes);
        let summary = (link.rtt_ms, link.jitter_ms, link.loss, link.longest_wait_ms);
        assert_eq!(summary, (Some(20.0), 10.0, 0.75, 430.0));
        let silent = ProbeResults::default().summarize(&probes);
        assert_eq!((silent.rtt_ms, silent.loss, silent.longest_wait_ms), (None, 1.0, 700.0));
    }
}
