//! Compares how long corosync and Tierce's ring take to detect a dead node.

use std::time::Duration;

use tierce_cluster::settings::Timing;
use tierce_config::NodeTiming;
use tierce_ticket::timing::Profile;

use super::conf::CorosyncConf;
use crate::import::TimingComparison;

/// corosync's default for `totem.token`.
const DEFAULT_TOKEN_MS: u32 = 3_000;
const DEFAULT_TOKEN_COEFFICIENT_MS: u32 = 650;

pub(super) fn compare_failure_detection_times(
    conf: &CorosyncConf,
    node_count: usize,
    has_nodelist: bool,
    explicit_timing: Option<Timing>,
) -> Vec<TimingComparison> {
    let ring_timing =
        explicit_timing.unwrap_or_else(|| NodeTiming::longest(&Profile::Lan.timing()).ring());
    let label =
        if explicit_timing.is_some() { "token timeout" } else { "token timeout (profile lan)" };
    let number = |key| conf.get("totem", key).and_then(|value| value.parse::<u32>().ok());
    // With a nodelist, corosync adds `token_coefficient` for each node beyond the second.
    let extra_nodes = if has_nodelist { node_count.saturating_sub(2) as u32 } else { 0 };
    let extra_ms = extra_nodes
        .saturating_mul(number("token_coefficient").unwrap_or(DEFAULT_TOKEN_COEFFICIENT_MS));
    let token = number("token").unwrap_or(DEFAULT_TOKEN_MS).saturating_add(extra_ms);
    let token = Duration::from_millis(token.into());
    let consensus = number("consensus").map(|ms| Duration::from_millis(ms.into()));
    let consensus = consensus.unwrap_or(token * 6 / 5);
    [
        (label, token, ring_timing.token_timeout),
        ("consensus timeout", consensus, ring_timing.consensus_timeout()),
        (
            "worst-case time to detect a failed node",
            token + consensus,
            ring_timing.max_reformation_time(),
        ),
    ]
    .map(|(label, before, after)| TimingComparison { label, before, after })
    .into()
}
