//! `tierce demo`: injects faults into a cluster on one machine, and verifies each outcome.
//!
//! The demo starts two agents with their guards and an arbitrator on loopback, and puts a service
//! under a ticket. It then injects one fault after another while a client writes numbered records.
//! Its last scenario fences a node of a separate site, see `nodes`.
//! It takes less than a minute, and needs no root, network or configuration.
//!
//! Each phase predicts its outage before the fault, and the client measures the real one. A witness
//! polls both sites to detect overlap. The exit code is 0 only if there was no overlap, and every
//! phase stayed within its prediction and its permitted record loss. Evaluation and output are
//! shared with drills, in `tierce_output::evidence`.
//!
//! Invariants:
//! - The demo signals only processes that it started.
//! - Each run uses free ports and a new directory, so leftovers of earlier runs do not matter.
//! - No process outlives the demo, even after SIGKILL. The members get a parent-death signal, and a
//!   reaper process kills the rest.

mod chart;
mod client;
mod cluster;
mod keep;
mod limits;
mod narration;
mod net;
mod nodes;
mod overview;
mod phases;
mod postgresql;
mod processes;
mod relay;
mod report;
mod rng;
mod service;
mod stores;

use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use tierce_output::codes;
use tierce_output::evidence::expectations::Expectations;
use tierce_output::evidence::text;
use tierce_output::evidence::timeline::{EventCategory, Timeline, TimelineOutput};
use tierce_output::evidence::writes::LostWriteTracker;
use tierce_output::lab::DemoArgs;
use tierce_output::lab_run::{Fault, LabRunSpec};
use tokio::signal::unix::{SignalKind, signal};

pub(crate) use nodes::{NODE_PROGRAM_NAME, run_fence_agent};
pub(crate) use service::{ServiceArgs, run as run_service};

use client::{ClientConfig, SharedObservations};
use cluster::{DemoCluster, DemoError, SERVICE_NAME, SITES, error_context};
use net::NetworkServices;
use nodes::{NodeScenario, run_node_scenario};
use phases::PhaseRunner;
use rng::SplitMix64;
use stores::SiteStores;

/// Runs the demo. The output is JSON if either the global output format (`json`) or the demo's own
/// `--json` asks for it.
pub(crate) fn run(args: &DemoArgs, json: bool) -> ExitCode {
    let seed = args.seed.unwrap_or_else(LabRunSpec::seed_from_clock);
    ExitCode::from(run_fault_plan(&LabRunSpec {
        is_drill: false,
        faults: fault_sequence(seed),
        seed,
        profile: args.profile,
        store: args.data,
        report_dir: args.report.clone(),
        keep_dir: args.keep,
        serve_web: args.web,
        allowance_ms: args.allowance,
        progress_output: if json || args.json {
            TimelineOutput::Json
        } else if args.verbose {
            TimelineOutput::Text
        } else {
            TimelineOutput::Silent
        },
        expectations: Expectations::default(),
    }))
}

/// The seed determines the order of the last three faults.
fn fault_sequence(seed: u64) -> Vec<Fault> {
    let last = [Fault::ArbitratorLost, Fault::Kill, Fault::Freeze];
    let mut faults = vec![Fault::Blip, Fault::Cut, Fault::Move];
    // The shuffle uses its own generator, so that it consumes none of the random numbers that time
    // the faults.
    faults.extend(SplitMix64(seed).shuffled([0, 1, 2]).map(|i| last[i]));
    faults
}

/// Runs the fault plan on a new cluster, and returns the exit code.
pub(crate) fn run_fault_plan(plan: &LabRunSpec) -> u8 {
    let timeline = Timeline::new(plan.progress_output);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime
        .map_err(error_context("cannot create a runtime"))
        .and_then(|runtime| runtime.block_on(run_until_signal(plan, &timeline)));
    match result {
        Ok(code) => code,
        Err(error) => {
            let subject = if plan.is_drill { "the lab" } else { "the demo" };
            eprintln!("error: {subject} could not be set up: {error}");
            eprintln!("effect: no scenario was run, and nothing is left running");
            eprintln!("inspect: run again with --keep, and read the logs in the kept directory");
            eprintln!("safer: {subject} touches nothing but its own directory and loopback");
            codes::ERROR
        }
    }
}

async fn run_until_signal(plan: &LabRunSpec, timeline: &Timeline) -> Result<u8, DemoError> {
    let mut terminate = signal(SignalKind::terminate()).map_err(error_context("SIGTERM"))?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(error_context("SIGINT"))?;
    let mut hangup = signal(SignalKind::hangup()).map_err(error_context("SIGHUP"))?;
    // Fail now if the directory cannot be created, rather than after a minute's run.
    if let Some(dir) = &plan.report_dir {
        std::fs::create_dir_all(dir)
            .map_err(error_context("cannot create the report directory"))?;
    }
    let (mut runner, watchers) = prepare_cluster_and_clients(plan, timeline).await?;
    let mut stop_signal = std::pin::pin!(async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            _ = hangup.recv() => {}
        }
    });
    let result = tokio::select! {
        result = run_scenarios(plan, &mut runner, watchers) => result,
        () = &mut stop_signal => {
            print_notice(timeline, plan, "Interrupted: stopping all processes.");
            return Ok(codes::INTERRUPTED);
        }
    };
    if let Err(error) = &result {
        timeline.log(EventCategory::Demo, format!("ended early: {error}"));
    }
    let stopped_early = result.as_ref().err().map(ToString::to_string);
    let nodes = result.ok().flatten();
    let passed = print_and_write_report(plan, &mut runner, nodes.as_ref(), stopped_early).await?;
    if let Some(nodes) = nodes.filter(|_| plan.keep_dir) {
        tokio::select! {
            result = keep::keep_running(&runner, &nodes) => result?,
            () = &mut stop_signal => {}
        }
    }
    drop(runner);
    Ok(if passed { 0 } else { codes::ERROR })
}

/// Stops the `watchers`, so that they do not record the shutdown as an outage.
async fn run_scenarios(
    plan: &LabRunSpec,
    runner: &mut PhaseRunner,
    watchers: ClientAndRouteTasks,
) -> Result<Option<NodeScenario>, DemoError> {
    runner.run(&plan.faults).await?;
    if plan.is_drill {
        return Ok(None);
    }
    run_node_scenario(runner, || drop(watchers)).await.map(Some)
}

/// The demo prints plain sentences unless it prints its events.
fn is_narrated(plan: &LabRunSpec) -> bool {
    !plan.is_drill && plan.progress_output == TimelineOutput::Silent
}

/// Logs an event that the plain output shows too.
fn print_notice(timeline: &Timeline, plan: &LabRunSpec, text: &str) {
    if is_narrated(plan) {
        Timeline::print_raw(&format!("{text}\n"));
    }
    timeline.log(EventCategory::Demo, text);
}

struct ClientAndRouteTasks {
    /// Dropping the sender stops the client and the witness.
    _client_shutdown: tokio::sync::oneshot::Sender<()>,
    /// Dropping the set aborts its task.
    _route_task: tokio::task::JoinSet<()>,
}

async fn prepare_cluster_and_clients(
    plan: &LabRunSpec,
    timeline: &Timeline,
) -> Result<(PhaseRunner, ClientAndRouteTasks), DemoError> {
    let seed = plan.seed;
    let mut cluster = DemoCluster::new(plan.keep_dir)?;
    let stores = SiteStores::create(plan.store, plan.profile, &cluster.path(""))?;
    let net = NetworkServices::start(cluster.member_listen_addrs, stores.listen_addrs).await?;
    let text = format!(
        "two sites (one node each) and an arbitrator on loopback; profile {}, seed {seed}",
        plan.profile
    );
    timeline.log(EventCategory::Demo, text);
    if is_narrated(plan) {
        Timeline::print_raw(narration::INTRODUCTION);
    }
    print_notice(timeline, plan, &stores.describe_loss_bound());
    if plan.serve_web {
        print_notice(timeline, plan, &format!("Web page: {}", cluster.start_web_ui()?));
    }
    if let Some(dir) = cluster.kept_dir() {
        print_notice(timeline, plan, &format!("Files and logs are kept in {}", dir.display()));
    }
    let routes = net.route_collector.subscribe_to_best_route_changes();
    let routes = net::log_route_changes(routes, cluster.service_addrs, timeline.clone());
    let routes = std::iter::once(routes).collect();
    let client_config = ClientConfig {
        site_names: SITES.map(str::to_owned),
        service_addrs: cluster.service_addrs,
        dns_addr: net.dns_addr,
        service_name: SERVICE_NAME.to_owned(),
        log_path: cluster.path("client.log"),
    };
    let observations = SharedObservations::default();
    let client =
        net::start_client_and_witness(client_config, observations.clone(), timeline.clone())?;
    let runner = PhaseRunner {
        cluster,
        stores,
        write_audit: LostWriteTracker::default(),
        net,
        observations,
        timeline: timeline.clone(),
        is_narrated: is_narrated(plan),
        profile: plan.profile,
        allowed_outage_overrun: Duration::from_millis(plan.allowance_ms),
        rng: SplitMix64(seed),
        first_start_duration: Duration::ZERO,
        phase_reports: Vec::new(),
    };
    Ok((runner, ClientAndRouteTasks { _client_shutdown: client, _route_task: routes }))
}

/// Returns `true` if the run passed. After a failed run, the demo's directory is kept.
async fn print_and_write_report(
    plan: &LabRunSpec,
    runner: &mut PhaseRunner,
    nodes: Option<&NodeScenario>,
    stopped_early: Option<String>,
) -> Result<bool, DemoError> {
    let report_dir = match &plan.report_dir {
        None if !plan.is_drill => {
            let dir = tempfile::TempDir::with_prefix("tierce-report-");
            let dir = dir.map_err(error_context("cannot create the report directory"))?.keep();
            runner.timeline.log(EventCategory::Demo, format!("reports go to {}", dir.display()));
            Some(dir)
        }
        dir => dir.clone(),
    };
    let mut report = report::build_report(runner, plan, nodes, stopped_early);
    report.cluster = overview::fetch_overview(runner).await;
    let passed = report.passed();
    if !passed {
        runner.cluster.preserve_dir();
    }
    let mut text = match plan.progress_output {
        TimelineOutput::Text => text::format_scorecard(&report),
        _ if is_narrated(plan) => narration::summarize(&report),
        _ => report.to_json_line() + "\n",
    };
    if let Some(dir) = &report_dir {
        report.write_files(dir).map_err(error_context("writing the report"))?;
        if !plan.is_drill
            && let Some(svg) = chart::render_svg(&report)
        {
            std::fs::write(dir.join("timeline.svg"), svg)
                .map_err(error_context("writing the picture"))?;
        }
    }
    if plan.progress_output == TimelineOutput::Text || is_narrated(plan) {
        if let (false, Some(dir)) = (passed, runner.cluster.kept_dir()) {
            let _ = writeln!(text, "kept for inspection: {}", dir.display());
        }
        if let Some(dir) = &report_dir {
            let _ = writeln!(text, "report: {}", dir.join("report.html").display());
        }
    }
    Timeline::print_raw(&text);
    Ok(passed)
}
