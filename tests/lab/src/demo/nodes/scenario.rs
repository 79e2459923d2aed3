//! The scenario "node fenced". The serving node's daemon freezes while its service keeps answering,
//! so only a fencing that works prevents an overlap.

use std::cell::RefCell;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tierce_cluster::control::call_node_async;
use tierce_cluster::request::GetFencings;
use tierce_cluster::settings::Timing;
use tierce_output::evidence::analysis::{self, ServiceResponse};
use tierce_output::evidence::clock::{MonotonicTime, to_fractional_ms};
use tierce_output::evidence::phase::{
    ActivePhase, Milestone, OutagePrediction, PhaseOutcome, PhaseReport,
};
use tierce_output::evidence::timeline::EventCategory;

use super::{NODE_SITE, NODES, NodeSite};
use crate::demo::client::watch_services;
use crate::demo::cluster::{DemoError, error_context};
use crate::demo::limits::{CLUSTER_SETTLE_TIMEOUT, RING_TOKEN_TIMEOUT};
use crate::demo::phases::PhaseRunner;

const PHASE_NAME: &str = "node fenced";
const DESCRIPTION: &str = "In london, a separate site of three nodes with a CIB, a node hangs.";

/// A finished scenario, whose site still runs.
pub(in crate::demo) struct NodeScenario {
    pub(in crate::demo) site: NodeSite,
    /// Their `site_index` refers to `NODES`.
    pub(in crate::demo) responses: Vec<ServiceResponse>,
}

/// Calls `on_formed` between the forming of the ring and the start of the site's service.
pub(in crate::demo) async fn run_node_scenario(
    runner: &mut PhaseRunner,
    on_formed: impl FnOnce(),
) -> Result<NodeScenario, DemoError> {
    runner.announce_phase(PHASE_NAME, DESCRIPTION);
    let site = NodeSite::create(runner.cluster.path(NODE_SITE))
        .map_err(error_context("cannot write the nodes' files"))?;
    let daemons = site.power_on_all().map_err(error_context("cannot start a node"))?;
    runner.wait_until("a ring of three nodes", async || site.is_settled().await).await?;
    on_formed();
    let (responses, addrs) = (RefCell::new(Vec::new()), site.service_addrs());
    let report = tokio::select! {
        error = watch_services(&addrs, |response| responses.borrow_mut().push(response)) => {
            return Err(error_context("cannot watch the nodes' service")(error));
        }
        report = freeze_serving_node(runner, &site, &daemons, &responses) => report?,
    };
    runner.record_phase(report, NODE_SITE);
    Ok(NodeScenario { site, responses: responses.into_inner() })
}

async fn freeze_serving_node(
    runner: &PhaseRunner,
    site: &NodeSite,
    daemons: &[Pid],
    responses: &RefCell<Vec<ServiceResponse>>,
) -> Result<PhaseReport, DemoError> {
    let configured_at = MonotonicTime::now();
    site.add_resources().await?;
    let is_serving = async || site.is_settled().await && !responses.borrow().is_empty();
    runner.wait_until("the nodes' service", is_serving).await?;
    let first = responses.borrow()[0];
    let (victim, start) = (first.site_index, first.received_at.duration_since(configured_at));
    let new_ring = Timing { token_timeout: RING_TOKEN_TIMEOUT }.max_reformation_time();
    // The service answers until the power is off. At worst it would fail together with its node.
    let prediction = OutagePrediction {
        typical: start,
        max: new_ring + start,
        max_explanation: format!(
            "a new ring {} ms, a plan and a start {} ms, as measured",
            new_ring.as_millis(),
            start.as_millis()
        ),
    };
    runner.timeline.log(EventCategory::Demo, prediction.describe());

    let started_at = MonotonicTime::now();
    kill(daemons[victim], Signal::SIGSTOP).map_err(error_context("cannot freeze a node"))?;
    let text = format!("node {}: SIGSTOP; its service runs on", NODES[victim]);
    runner.timeline.log(EventCategory::Fault, text);
    let find_takeover = || responses.borrow().iter().find(|r| r.site_index != victim).copied();
    runner.wait_until("another node to serve", async || find_takeover().is_some()).await?;
    runner.wait_until("the fenced node to return", async || site.is_settled().await).await?;
    let rejoined_at = MonotonicTime::now();
    // The returned node must not start a second copy.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let ended_at = MonotonicTime::now();
    let takeover = find_takeover().unwrap_or(first);
    let failure = verify_fencing(runner, site, victim).await.err();

    let responses = responses.borrow();
    let has_overlap = !analysis::total_overlap(&analysis::instance_spans(&*responses)).is_zero();
    let overlap = has_overlap.then(|| "the service ran on two nodes at once".to_owned());
    let last_at_victim = responses.iter().rfind(|r| r.site_index == victim).unwrap_or(&first);
    let milestone = |at: MonotonicTime, node: usize, description: &str| Milestone {
        after_ms: to_fractional_ms(at.duration_since(started_at)),
        location: NODES[node].to_owned(),
        description: description.to_owned(),
    };
    let stop = if failure.is_none() { "was switched off by the other nodes" } else { "stopped" };
    let phase = ActivePhase {
        name: PHASE_NAME.to_owned(),
        started_at,
        initial_site: NODE_SITE.to_owned(),
        initial_term: first.term,
        expected_site: NODE_SITE.to_owned(),
        prediction,
        allowed_overrun: runner.allowed_outage_overrun,
    };
    let outcome = PhaseOutcome {
        ended_at,
        longest_outage: analysis::longest_response_gap(&responses, started_at, ended_at),
        final_site: NODE_SITE.to_owned(),
        final_term: takeover.term,
        failures: failure.iter().map(ToString::to_string).chain(overlap).collect(),
        milestones: vec![
            milestone(last_at_victim.instance_alive_at, victim, stop),
            milestone(takeover.received_at, takeover.site_index, "took its service over"),
            milestone(rejoined_at, victim, "had restarted and joined again"),
        ],
        writes: None,
    };
    Ok(phase.evaluate(outcome, &runner.timeline))
}

/// Fails unless the site's history has exactly one proven fencing, that of `victim`.
async fn verify_fencing(
    runner: &PhaseRunner,
    site: &NodeSite,
    victim: usize,
) -> Result<(), DemoError> {
    let socket = site.control_socket((victim + 1) % NODES.len());
    let history = call_node_async(&socket, GetFencings, CLUSTER_SETTLE_TIMEOUT).await;
    let history = history.map_err(error_context("cannot read the history of fencings"))?;
    let mut fenced = Vec::new();
    for fencing in history.iter().filter(|fencing| fencing.is_proven_dead) {
        let text = format!("{} fenced {}: {}", fencing.executed_by, fencing.target, fencing.result);
        runner.timeline.log(EventCategory::Check, text);
        fenced.push(fencing.target.as_str());
    }
    if fenced == [NODES[victim]] {
        return Ok(());
    }
    Err(DemoError(format!("the fenced nodes are {fenced:?}, expected {}", NODES[victim])))
}
