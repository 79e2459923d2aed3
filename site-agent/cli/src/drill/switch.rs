//! Runs the drills that watch a live ticket. `switch-over` (L4) moves the ticket to another site
//! and back, `canary` (L3) does the same for a ticket marked as a canary, and `observe` (L2) leaves
//! out the moves.
//!
//! This module runs the preflight, asks for confirmation and writes the report. The steps
//! themselves are in `switchover`.

use std::path::Path;
use std::time::Duration;

use serde_json::json;
use tierce_api::check::Check;
use tierce_api::control::{ControlOp, PlanView};
use tierce_api::query::GetTicket;
use tierce_remedy::{Tierce, remedy};
use tierce_sys::clock::unix_time;

use super::level::DrillLevel;
use super::preflight::{self, MemberObservation, PreflightContext};
use super::probe::ProbeTarget;
use super::reports::{already_running_error, try_lock_dir};
use super::spec::DrillSpec;
use super::switchover::{DrillOutcome, Switchover};
use super::{OutputFileOptions, print_report, save_report};
use crate::CliContext;
use crate::client::Client;
use crate::codes::{self, Exit};
use crate::confirm;
use crate::dashboard::fetch_overview;
use crate::evidence::phase::{OutagePrediction, known_start_duration, typical_outage};
use crate::evidence::report::{DRILL_REPORT_KIND, DrillScope, Report, Verdict};
use crate::evidence::text;
use crate::evidence::timeline::{EventCategory, Timeline, TimelineOutput};
use crate::failure::Failure;
use crate::format::format_duration;
use crate::local;

/// Queries the local member and each observer once, and fetches the plan of the move.
fn gather_preflight_context(
    ctx: &CliContext,
    drill: &DrillSpec,
) -> Result<PreflightContext, Failure> {
    let first = local::daemon_client(ctx);
    let observation = query_status_and_ticket(&first, drill.ticket())?;
    let read_error = first.fetch_status(true).err().map(|e| e.view.error.clone());
    let mut cluster = PreflightContext {
        observations: vec![observation],
        unreachable_observers: Vec::new(),
        linearizable_read_error: read_error,
        target_site: drill.target_site.clone(),
        move_plan: None,
        requires_canary: drill.level == DrillLevel::Canary,
    };
    for socket in drill.observers.iter().filter(|s| *s != first.socket()) {
        match query_status_and_ticket(&first.with_socket(socket.clone()), drill.ticket()) {
            Ok(observation) => cluster.observations.push(observation),
            Err(e) => cluster.unreachable_observers.push((socket.clone(), e.view.error.clone())),
        }
    }
    if cluster.target_site.is_none() && cluster.holder().is_some() {
        cluster.target_site = cluster.preferred_successor();
    }
    if let (Some(to), Some(from)) = (cluster.target_site.clone(), cluster.holder()) {
        let client = first.with_socket(cluster.socket_for_plan_query(from).to_owned());
        // The error is dropped, because the preflight reports a missing plan and causes such as an
        // unknown target site.
        cluster.move_plan = confirm::fetch_plan(&client, drill.ticket(), Some(&to)).ok();
    }
    Ok(cluster)
}

pub(super) fn query_status_and_ticket(
    client: &Client,
    ticket: &str,
) -> Result<MemberObservation, Failure> {
    let status = client.fetch_site_status()?;
    let ticket = client.query(GetTicket { name: ticket.to_owned() })?;
    Ok(MemberObservation { socket: client.socket().to_owned(), status, ticket })
}

/// Predicts the outage that the drill will measure for the move in `plan`. If no start has been
/// timed at the target site, `fallback_start_ms` stands in: the duration of the last start at the
/// current holder. `resolution` is the longest delay that polling adds.
pub(super) fn predict_outage(
    plan: &PlanView,
    fallback_start_ms: Option<u64>,
    resolution: Duration,
) -> OutagePrediction {
    let mut outage = Duration::from_millis(plan.outage_ms);
    let resolution_ms = resolution.as_millis();
    let start = fallback_start_ms.map_or(Duration::ZERO, Duration::from_millis);
    let usual = typical_outage(plan, start) + resolution / 2;
    let base =
        format!("the plan's outage {} ms and two polls ({resolution_ms} ms)", plan.outage_ms);
    let reason = match (known_start_duration(plan), fallback_start_ms) {
        (Some(_), _) => base,
        (None, Some(ms)) => {
            outage += Duration::from_millis(ms);
            format!(
                "{base}; plus {ms} ms to start, as at the other site (not measured at the target)"
            )
        }
        (None, None) => format!("{base}; the start time is unknown and not included"),
    };
    OutagePrediction { typical: usual, max: outage + resolution, max_explanation: reason }
}

/// Implements `tierce drill run --check`, which changes nothing.
pub(super) fn run_preflight_only(ctx: &CliContext, drill: &DrillSpec) -> Result<Exit, Failure> {
    let cluster = gather_preflight_context(ctx, drill)?;
    let checks = preflight::run_checks(&cluster);
    let (ticket, passed) = (drill.ticket(), preflight::all_passed(&checks));
    if ctx.out.is_machine_readable() {
        let (from, to) = (cluster.holder(), &cluster.target_site);
        let outage = cluster.move_plan.as_ref().map(|p| p.outage_ms);
        ctx.out.print_serialized(&json!({
            "ticket": ticket, "from": from, "to": to, "passed": passed, "checks": checks,
            "predicted_outage_ms": outage,
        }))?;
    } else {
        let (mut out, title) = (String::new(), format!("{} of {ticket}", drill.level.as_str()));
        text::write_checks(&mut out, &title, &checks, ctx.out.uses_colour());
        ctx.out.print(&out)?;
    }
    if passed {
        return Ok(Exit::Ok);
    }
    let failure = preflight_error(drill, &checks);
    failure.print_to_stderr();
    Ok(Exit::Unhealthy(failure.view.exit_code))
}

pub(super) fn preflight_error(drill: &DrillSpec, checks: &[Check]) -> Failure {
    let (level, ticket) = (drill.level.as_str(), drill.ticket());
    let failed = || checks.iter().filter(|check| !check.passed());
    let failures: Vec<_> =
        failed().map(|check| format!("{}: {}", check.name, check.text())).collect();
    // Suggest only the remedy of the first failed check, because later failures often follow from
    // it.
    let next = failed().next().map(Check::remedy).cloned().unwrap_or_default();
    Failure::new(
        codes::INVALID_STATE,
        format!("the drill is refused: {}", failures.join("; ")),
        "nothing was moved and nothing was changed",
        remedy!("{}; {}", Tierce::DrillCheckTicket(&level, &ticket), Tierce::Status),
        next,
    )
}

pub(super) fn run_live_ticket_drill(
    ctx: &CliContext,
    drill: &DrillSpec,
    options: &OutputFileOptions,
) -> Result<Exit, Failure> {
    let client = local::daemon_client(ctx);
    let dir = client.socket().parent().unwrap_or(Path::new("."));
    // Two concurrent drills would mistake each other's moves for faults. Lock errors are ignored:
    // without the directory there is no daemon, and the query below reports that better.
    let lock = try_lock_dir(dir);
    if let Ok(None) = lock {
        return Err(already_running_error());
    }
    let cluster = gather_preflight_context(ctx, drill)?;
    validate_probe_sites(&cluster, drill)?;
    let mut drill = drill.clone();
    if !drill.has_service_probe() {
        drill.probes.extend(ProbeTarget::from_ticket(&cluster.local_member_observation().ticket));
    }
    let drill = &drill;
    let timeline_output =
        if ctx.out.is_machine_readable() { TimelineOutput::Stderr } else { TimelineOutput::Text };
    let timeline = Timeline::new(timeline_output);
    let mut report = initial_report(&cluster, drill);
    // Save the report early, so that an unwritable directory fails before anything moves.
    save_report(&report, options.report_dir.as_deref())?;
    if let Some(scope) = &report.scope {
        timeline.log(EventCategory::Drill, &scope.hypothesis);
    }
    if !drill.asks_client() {
        let text = "the ticket has no probe, so the best verdict is \"not verified\"";
        timeline.log(EventCategory::Drill, text);
    }
    report.preflight = preflight::run_checks(&cluster);
    log_checks(&report.preflight, &timeline);
    let (Some(home), Some(to), true) = (
        cluster.holder().map(str::to_owned),
        cluster.target_site.clone(),
        preflight::all_passed(&report.preflight),
    ) else {
        return report_refused_drill(ctx, drill, options, report, &timeline);
    };
    if drill.level.moves_ticket() {
        let hypothesis = report.scope.as_ref().map_or("", |s| s.hypothesis.as_str());
        confirm::confirm_change(ctx, &format!("{hypothesis}. Proceed?"))?;
    }
    // This version of the report remains if the process is killed during the drill.
    report.verdict = Verdict::Aborted;
    "aborted: the drill started, but its process exited without a result"
        .clone_into(&mut report.summary);
    save_report(&report, options.report_dir.as_deref())?;
    let outcome = Switchover::run(drill, &cluster, &home, &to, &mut report, &timeline);
    let outcome = outcome.map_err(|e| {
        Failure::new(
            codes::ERROR,
            format!("the drill could not be set up: {e}"),
            "nothing was moved and nothing was changed",
            remedy!("ulimit -a"),
            remedy!("try again"),
        )
    })?;
    if outcome == DrillOutcome::Refused {
        return report_refused_drill(ctx, drill, options, report, &timeline);
    }
    drill.expectations().evaluate_into_report(&mut report);
    if !drill.asks_client() {
        report.mark_as_not_verified();
    }
    if report.passed() && drill.level.moves_ticket() {
        record_pass_in_cluster(ctx, drill.ticket(), home, &timeline);
    }
    report.record_end_of_run(&timeline);
    report.cluster = fetch_overview(ctx, Some(drill.ticket()));
    save_report(&report, options.report_dir.as_deref())?;
    print_report(ctx, &report, options.report_dir.as_deref())?;
    Ok(match outcome {
        DrillOutcome::Passed if report.passed() => Exit::Ok,
        DrillOutcome::Aborted(code) => Exit::Unhealthy(code),
        _ => Exit::Unhealthy(codes::ERROR),
    })
}

/// Records in the cluster that a drill of `ticket` has just passed. The metrics use this time to
/// show when the next drill is due. A failure is only logged.
fn record_pass_in_cluster(ctx: &CliContext, ticket: &str, home: String, timeline: &Timeline) {
    let now = unix_time().as_secs();
    let request = ControlOp::RecordDrill { name: ticket.to_owned(), site: home, at: now };
    if let Err(e) = local::daemon_client(ctx).request_change(request, Duration::ZERO) {
        let reason = &e.view.error;
        timeline.log(
            EventCategory::Drill,
            format!("the date of this drill was not recorded: {reason}"),
        );
    }
}

/// Rejects probes of unknown sites, because they could never detect an overlap.
fn validate_probe_sites(cluster: &PreflightContext, drill: &DrillSpec) -> Result<(), Failure> {
    let sites = cluster.site_names();
    let unknown_site =
        drill.probes.iter().filter_map(|p| p.site.as_ref()).find(|s| !sites.contains(s));
    match unknown_site {
        None => Ok(()),
        Some(site) => Err(Failure::new(
            codes::NOT_FOUND,
            format!("there is no site {site} to probe"),
            "nothing was done",
            Tierce::Sites,
            remedy!("the sites are: {}", sites.join(", ")),
        )),
    }
}

fn initial_report(cluster: &PreflightContext, drill: &DrillSpec) -> Report {
    let mut report = Report::new(DRILL_REPORT_KIND, drill.level.as_str(), drill.level.number());
    let first = &cluster.local_member_observation().status;
    let ticket = drill.ticket().to_owned();
    let (from, to) =
        (cluster.holder().unwrap_or("nobody"), cluster.target_site.as_deref().unwrap_or("nobody"));
    let outage = cluster.move_plan.as_ref().map(|plan| {
        let fallback_start_ms =
            cluster.local_member_observation().ticket.starts.get(from).and_then(|s| s.took_ms);
        predict_outage(plan, fallback_start_ms, drill.max_outage_measurement_error()).max
    });
    let (predicted, allowed) = match outage {
        Some(d) => (format_duration(d), format_duration(d + drill.allowed_overrun())),
        None => ("unknown".to_owned(), "unknown".to_owned()),
    };
    let hold = format_duration(drill.hold_duration());
    let hypothesis = if drill.level.moves_ticket() {
        format!(
            "hypothesis: ticket {ticket} goes from {from} to {to}, stays there for {hold} and \
             comes back; its service is down for {predicted} (allowed: {allowed}) each time and \
             never runs twice"
        )
    } else {
        format!(
            "hypothesis: ticket {ticket} could go from {from} to {to} now, with its service down \
             for {predicted}; it is not moved, and serves from {from} without a break for {hold}"
        )
    };
    report.scope =
        Some(DrillScope { ticket, from: from.to_owned(), to: to.to_owned(), hypothesis });
    report.sites = cluster.site_names();
    report.config_digest = Some(first.config_digest.clone());
    report.timing = first.timing.iter().map(|(k, v)| (k.clone(), v.clone().into())).collect();
    for observation in &cluster.observations {
        let name = format!("agent at {}", observation.status.member);
        report.versions.insert(name, observation.status.version.clone());
    }
    report.verdict = Verdict::Refused;
    "refused: not started yet".clone_into(&mut report.summary);
    report.rerun_command = Tierce::DrillRunTo(&drill.level.as_str(), &drill.ticket(), &to).into();
    let expectations = drill.expectations();
    (report.name, report.aim) = (expectations.name, expectations.hypothesis);
    report
}

pub(super) fn log_checks(checks: &[Check], timeline: &Timeline) {
    for c in checks {
        let mark = if c.passed() { "ok" } else { "FAILED" };
        timeline.log(EventCategory::Check, format!("{mark}: {}: {}", c.name, c.outcome));
    }
}

/// Writes the report with the verdict `Refused`, and prints the preflight error.
pub(super) fn report_refused_drill(
    ctx: &CliContext,
    drill: &DrillSpec,
    options: &OutputFileOptions,
    mut report: Report,
    timeline: &Timeline,
) -> Result<Exit, Failure> {
    let failure = preflight_error(drill, &report.preflight);
    report.verdict = Verdict::Refused;
    report.summary = format!("{}; next: {}", failure.view.error, failure.view.safer_alternative);
    report.record_end_of_run(timeline);
    report.cluster = fetch_overview(ctx, Some(drill.ticket()));
    save_report(&report, options.report_dir.as_deref())?;
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&report)?;
    }
    failure.print_to_stderr();
    Ok(Exit::Unhealthy(failure.view.exit_code))
}

#[cfg(test)]
mod tests {
    use tierce_api::control::{PlanStep, PlanStepKind};

    use super::*;

    #[test]
    fn unknown_start_time_uses_fallback_or_is_reported_missing() {
        let resolution = Duration::from_millis(40);
        let step = |kind| PlanStep { kind, predicted_ms: 20, ..PlanStep::default() };
        let plan =
            |kind| PlanView { outage_ms: 50, steps: vec![step(kind)], ..PlanView::default() };
        let known = predict_outage(&plan(PlanStepKind::KnownStart), Some(9), resolution);
        let ms = Duration::from_millis;
        assert_eq!((known.typical, known.max), (ms(70), ms(90)));
        let unknown = plan(PlanStepKind::UnknownStart);
        let estimated = predict_outage(&unknown, Some(9), resolution);
        assert!(
            estimated.max == ms(99) && estimated.max_explanation.contains("as at the other site"),
            "{estimated:?}"
        );
        assert!(
            predict_outage(&unknown, None, resolution).max_explanation.contains("not included")
        );
    }
}
