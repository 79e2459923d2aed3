//! Decides which half of a split site goes first, and when it may fence the other one.
//!
//! Both halves compute the same preferred node from the CIB that they shared. They fence in
//! different turns, so that the first one has cut the power before the second one begins.

use std::cmp::Reverse;
use std::time::Duration;

use tierce_api::finding::Finding;
use tierce_cib::xml::{Document, Element};
use tierce_fencing::{Action, Fencer, Request, Verdict};
use tierce_remedy::remedy;
use tokio::time::{Instant, sleep, sleep_until};

use crate::devices::{CibFencingConfig, parse_fencing_config};
use crate::findings::{find_node_state, is_node_online};
use crate::limits::{FENCING_TIMEOUT, FENCING_TURN, POWER_POLL_INTERVAL};
use crate::settings::NodeSettings;

/// Returns how many resources are promoted on `node`, and how many run there.
fn count_active_resources(cib: &Document, node: &str) -> (usize, usize) {
    let histories = find_node_state(cib, node).into_iter().flat_map(Element::descendants);
    let services =
        histories.filter(|e| e.name() == "lrm_resource" && e.attr("class") != Some("stonith"));
    let (mut promoted, mut running) = (0, 0);
    for history in services {
        let call_id = |op: &Element<'_>| op.attr("call-id")?.parse::<i64>().ok();
        let results = history.children().filter(|op| op.attr("operation") != Some("notify"));
        let Some(last) = results.max_by_key(call_id) else { continue };
        match (last.attr("operation"), last.attr("rc-code")) {
            (Some("stop" | "migrate_to"), _) => {}
            (Some("promote"), Some("0")) | (_, Some("8" | "191")) => promoted += 1,
            (_, Some("0" | "190")) => running += 1,
            _ => {}
        }
    }
    (promoted, promoted + running)
}

/// Returns the id of the node whose loss would hurt most.
pub(crate) fn select_preferred_node(
    cib: &Document,
    settings: &NodeSettings,
    acting_node: Option<&str>,
) -> Option<u32> {
    let online = settings.nodes.iter().filter(|node| is_node_online(cib, &node.name));
    let preferred = online.max_by_key(|node| {
        let acts = acting_node == Some(&node.name);
        (count_active_resources(cib, &node.name), acts, Reverse(node.id))
    });
    preferred.map(|node| node.id)
}

/// Returns the turn of a half, counted from 0. If the preference has changed just before the split,
/// the other half may not know that, and may take either of the first two turns.
pub(crate) fn select_turn(is_preferred: bool, is_preference_settled: bool, is_lowest: bool) -> u32 {
    if is_preference_settled { u32::from(!is_preferred) } else { 2 + u32::from(!is_lowest) }
}

/// Returns how long a half waits before it asks for a fencing. The device then adds `own_delay` or
/// more. `longest_delay` is the longest that any node's device adds.
pub(crate) fn time_until_turn(turn: u32, own_delay: Duration, longest_delay: Duration) -> Duration {
    ((FENCING_TURN + longest_delay) * turn).saturating_sub(own_delay)
}

/// Waits until the fence devices have reached `node` for `wait` without a break, so that the turns
/// also hold when a failed network returns. Returns true at once if the node has no power, because
/// it cannot fence anybody then. SBD cannot tell a dead node from an unreachable one, so `has_sbd`
/// lets the time count in both cases.
pub(crate) async fn wait_for_turn_or_power_off(
    fencer: &Fencer,
    node: &str,
    wait: Duration,
    has_sbd: bool,
) -> bool {
    let mut deadline = has_sbd.then(|| Instant::now() + wait);
    loop {
        let queried_at = Instant::now();
        let query = Request::new(node, Action::Status, "a tie", FENCING_TIMEOUT);
        let verdict = tokio::select! {
            biased;
            () = sleep_until(deadline.unwrap_or_else(Instant::now)),
                if deadline.is_some() => return false,
            outcome = fencer.fence(query) => outcome.verdict,
        };
        match verdict {
            Verdict::Dead(proof) if proof.is_machine_stopped() => return true,
            Verdict::Unknown(_) if !has_sbd => deadline = None,
            _ => deadline = deadline.or(Some(Instant::now() + wait)),
        }
        let remaining = deadline.map_or(Duration::MAX, |at| at.duration_since(Instant::now()));
        // A query that is still running at the deadline would delay the fencing.
        let fits_query = remaining > POWER_POLL_INTERVAL + 2 * queried_at.elapsed();
        sleep(if fits_query { POWER_POLL_INTERVAL } else { remaining }).await;
    }
}

/// Reports a fence delay that the site's lease does not outlast.
pub(crate) fn long_fence_delay_finding(cib: &Document, settings: &NodeSettings) -> Option<Finding> {
    let limit_ms = settings.max_fencing_ms?;
    let CibFencingConfig { devices, levels, .. } = parse_fencing_config(cib);
    let names: Vec<&str> = settings.nodes.iter().map(|node| node.name.as_str()).collect();
    let plans = tierce_fencing::plan_fencings(devices, levels, &names).ok()?;
    let (node, plan) = names.iter().zip(plans).max_by_key(|(_, plan)| plan.max_delay)?;
    let delay_ms = plan.max_delay.as_millis();
    (delay_ms > u128::from(limit_ms)).then(|| {
        Finding::site_fault(
            format!(
                "the fence delay of {node} is {delay_ms} ms, but the lease outlasts only \
                 {limit_ms} ms: if {node} hangs, the site can lose its tickets"
            ),
            remedy!(
                "remove pcmk_delay_base and pcmk_delay_max, because the nodes take turns without \
                 them; or choose a longer profile"
            ),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::NodeEntry;

    fn two_nodes() -> NodeSettings {
        let node = |id| NodeEntry { name: format!("n{id}"), id, addresses: Vec::new(), votes: 1 };
        NodeSettings { nodes: [1, 2].map(node).into(), ..NodeSettings::standalone("n1") }
    }

    #[test]
    fn primary_beats_service_beats_acting_node_beats_lowest_id() {
        let history = |class: &str, operation: &str| {
            format!(
                "<lrm_resource class='{class}'><lrm_rsc_op operation='monitor' call-id='1' \
                 rc-code='7'/><lrm_rsc_op operation='{operation}' call-id='2' rc-code='0'/>\
                 </lrm_resource>"
            )
        };
        let (started, stopped) = (history("ocf", "start"), history("ocf", "stop"));
        for (first, second, acting, expected) in [
            (started.repeat(2), history("ocf", "promote"), Some("n1"), 2),
            (stopped.clone(), started.clone(), Some("n1"), 2),
            (history("stonith", "start"), stopped, Some("n2"), 2),
            (started.clone(), started, None, 1),
        ] {
            let state = |name: &str, history: &str| {
                format!("<node_state uname='{name}' in_ccm='1' crmd='1'>{history}</node_state>")
            };
            let states = state("n1", &first) + &state("n2", &second);
            let cib = Document::parse(format!("<cib><status>{states}</status></cib>")).unwrap();
            assert_eq!(select_preferred_node(&cib, &two_nodes(), acting), Some(expected));
        }
    }

    #[test]
    fn halves_never_fence_within_one_turn_of_each_other() {
        let (none, long) = (Duration::ZERO, Duration::from_secs(7));
        let ranges = [(none, none), (long, long), (none, long)];
        for bits in 0..16 {
            let [a_preferred, a_settled, b_preferred, b_settled] =
                [1, 2, 4, 8].map(|bit| bits & bit != 0);
            if a_settled && b_settled && a_preferred == b_preferred {
                continue; // A settled preference is known to both.
            }
            let turns = [
                select_turn(a_preferred, a_settled, true),
                select_turn(b_preferred, b_settled, false),
            ];
            for delays in ranges.iter().flat_map(|a| ranges.map(|b| [*a, b])) {
                let longest = delays[0].1.max(delays[1].1);
                let mut windows = [0, 1].map(|half| {
                    let (min, max) = delays[half];
                    let wait = time_until_turn(turns[half], min, longest);
                    (wait + min, wait + max)
                });
                windows.sort();
                assert!(windows[0].1 + FENCING_TURN <= windows[1].0, "{turns:?} {delays:?}");
            }
        }
    }

    #[test]
    fn fence_delay_is_named_only_if_the_lease_waits_for_it() {
        let cib = Document::parse(
            "<cib><configuration><resources><primitive id='f' class='stonith' type='fence_apc'>\
             <instance_attributes id='a'><nvpair id='h' name='pcmk_host_list' value='n1 n2'/>\
             <nvpair id='d' name='pcmk_delay_base' value='n2:5s'/></instance_attributes>\
             </primitive></resources></configuration></cib>",
        )
        .unwrap();
        let finding = |max_fencing_ms| {
            long_fence_delay_finding(&cib, &NodeSettings { max_fencing_ms, ..two_nodes() })
        };
        assert!(finding(Some(1_000)).unwrap().text.contains("of n2 is 5000 ms"));
        assert_eq!((finding(Some(5_000)), finding(None)), (None, None));
    }
}
