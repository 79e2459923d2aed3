//! Builds the demo's report from its phases and the recorded responses.

use std::collections::BTreeMap;

use super::client::ClientObservations;
use super::cluster::SITES;
use super::limits::CLIENT_REQUEST_INTERVAL;
use super::nodes::{NODES, NodeScenario};
use super::phases::PhaseRunner;
use tierce_output::evidence::analysis;
use tierce_output::evidence::clock::to_fractional_ms;
use tierce_output::evidence::report::{
    DEMO_REPORT_KIND, DRILL_REPORT_KIND, DemoTrafficCounts, Report,
};
use tierce_output::evidence::score::{Score, ScoreInputs};
use tierce_output::evidence::timeline::Timeline;
use tierce_output::lab_run::LabRunSpec;

/// `stopped_early` is the error that prevented the remaining phases, if any.
pub(super) fn build_report(
    runner: &PhaseRunner,
    plan: &LabRunSpec,
    nodes: Option<&NodeScenario>,
    stopped_early: Option<String>,
) -> Report {
    let observations: ClientObservations = runner.observations.lock().clone();
    let responses = || observations.client_responses.iter().chain(&observations.witness_responses);
    let instance_spans = analysis::instance_spans(responses());
    let at = |at| runner.timeline.offset_ms(at);
    let (kind, name, level) =
        if plan.is_drill { (DRILL_REPORT_KIND, "lab", 1) } else { (DEMO_REPORT_KIND, "demo", 1) };
    let mut report = Report::new(kind, name, level);
    report.overlap_ms = to_fractional_ms(analysis::total_overlap(&instance_spans));
    report.stale_answers = analysis::count_stale_responses(&instance_spans, responses());
    report.phases.clone_from(&runner.phase_reports);
    report.sites = SITES.map(str::to_owned).into();
    report.add_instances(&instance_spans, &runner.timeline);
    report.records = Some(DemoTrafficCounts {
        due: observations.scheduled_write_count,
        sent: observations.writes_sent,
        answered: observations.client_responses.len() as u64,
        witnessed: observations.witness_responses.len() as u64 + observations.discarded_responses,
    });
    report.answers_ms = observations.client_responses.iter().map(|a| at(a.received_at)).collect();
    "The client asks the name server before every record, every 10 ms; the witness asks both \
     sites all the time."
        .clone_into(&mut report.answers_legend);
    if let Some(nodes) = nodes {
        add_node_observations(&mut report, nodes, &runner.timeline);
    }
    report.period_ms = to_fractional_ms(CLIENT_REQUEST_INTERVAL);
    report.seed = Some(plan.seed);
    report.profile = Some(runner.profile.as_str().to_owned());
    report.timing = timing_parameters(runner);
    report.abort_reason = stopped_early;
    let datagrams = runner.net.relay.datagram_counts();
    report.datagrams_carried = datagrams.forwarded;
    report.datagrams_cut = datagrams.dropped;
    report.rerun_command =
        plan.rerun_command(&std::env::args_os().next().unwrap_or_default().to_string_lossy());
    report.record_end_of_run(&runner.timeline);
    report.score = Some(compute_score(&report));
    // Only the demo has the scenario with nodes.
    report.decide_verdict(plan.phase_count() + usize::from(!plan.is_drill));
    plan.expectations.evaluate_into_report(&mut report);
    report
}

/// The nodes run a service of their own, so its instances are compared only with each other.
fn add_node_observations(report: &mut Report, nodes: &NodeScenario, timeline: &Timeline) {
    let mut spans = analysis::instance_spans(&nodes.responses);
    report.overlap_ms += to_fractional_ms(analysis::total_overlap(&spans));
    for span in &mut spans {
        span.site_index += report.sites.len();
    }
    report.sites.extend(NODES.map(str::to_owned));
    report.add_instances(&spans, timeline);
    report.answers_ms.extend(nodes.responses.iter().map(|r| timeline.offset_ms(r.received_at)));
    report.answers_legend += " The last phase watches another service, on the nodes of london.";
}

fn timing_parameters(runner: &PhaseRunner) -> BTreeMap<String, serde_json::Value> {
    let timing = runner.profile.timing();
    [
        ("promise_ms", to_fractional_ms(timing.promise)),
        ("holder_ms", to_fractional_ms(timing.usable_lease())),
        ("watchdog_ms", to_fractional_ms(timing.watchdog)),
        ("stop_budget_ms", to_fractional_ms(timing.stop_budget)),
        ("renew_every_ms", to_fractional_ms(timing.renew_interval)),
        ("blip_budget_ms", to_fractional_ms(timing.max_tolerated_outage(timing.stop_budget))),
        ("election_ms", to_fractional_ms(timing.election_timeout)),
        ("rho_ppm", f64::from(timing.rho_ppm)),
    ]
    .map(|(name, value)| (name.to_owned(), value.into()))
    .into()
}

fn compute_score(report: &Report) -> Score {
    let records = report.records.unwrap_or_default();
    let switched_back = report
        .phases
        .iter()
        .find(|p| p.name == super::phases::PLANNED_MOVE_PHASE_NAME)
        .map(|p| p.passed);
    let vantage_point = |name: &str| (name.to_owned(), records.witnessed > 0);
    Score::new(&ScoreInputs {
        ran_at_two_sites: report.overlap_ms > 0.0 || report.stale_answers > 0,
        response_count: records.witnessed,
        phases: &report.phases,
        switched_back_as_predicted: switched_back,
        vantage_points: &[
            vantage_point("paris"),
            vantage_point("rome"),
            ("client".to_owned(), records.answered > 0),
        ],
    })
}
