//! Compares the scheduler's CPU time and memory with Pacemaker's `crm_simulate`.
//!
//! Wall time is not measured, because other load on the host distorts it. CPU limits are fractions
//! of the peer's time in the same run. `generate` builds the CIBs, and `usage` measures the
//! processes.

mod generate;
mod usage;

use std::path::PathBuf;

use anyhow::Context as _;
use clap::ValueEnum;
use tierce_cib::time::Moment;
use tierce_cib::xml::Document;
use tierce_scheduler::{PreparedCluster, schedule};
use tierce_tests::scheduler_cases;

use crate::report::ReportOptions;
use crate::table::Table;
use generate::{ClusterEvent, generate_cib};
pub(crate) use usage::{MeasuredCommandArgs, run_and_print_process_usage};
use usage::{SchedulerCommand, measure_thread_cpu};

/// Equal to the `execution-date` of the generated CIBs.
fn fixed_now() -> Moment {
    Moment::from_epoch_seconds(1_700_000_000, 0).expect("the timestamp is in range")
}

const NODE_COUNT: usize = 32;

/// Options of `scheduler`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    report: ReportOptions,
    /// Run only these parts.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<SchedulerScenario>,
    /// Only these events of the large clusters: settled, ticket-revoked, ticket-fence,
    /// node-lost, start.
    #[arg(long, value_name = "EVENT", value_delimiter = ',')]
    events: Vec<String>,
    /// Skip the comparison with crm_simulate.
    #[arg(long)]
    no_peer: bool,
    /// Directory of the scheduler test cases [default: `TIERCE_SCHEDULER_CASES`, else next to the
    /// repository].
    #[arg(long, value_name = "DIR", env = "TIERCE_SCHEDULER_CASES")]
    cases: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum SchedulerScenario {
    /// Run every scheduler test case, each in its own process.
    Suite,
    /// Schedule a generated cluster of 32 nodes and 1,000 primitives.
    Large,
    /// Schedule 32 nodes and 5,000 primitives. crm_simulate takes over a minute per event.
    Huge,
    /// Measure how the cost of a cold start grows with the number of actions.
    Growth,
    /// Measure replanning after a ticket change in an already parsed CIB, as an agent does it.
    Ticket,
}

struct SchedulerBench {
    options: Options,
    tierce: SchedulerCommand,
    pacemaker: Option<SchedulerCommand>,
    dir: tempfile::TempDir,
}

pub(crate) fn run_benchmark(options: &Options) -> anyhow::Result<bool> {
    let exe = std::env::current_exe()?;
    let dir = exe.parent().context("the executable has no parent directory")?;
    let ours = SchedulerCommand(vec![dir.join("tierce").into(), "crm-simulate".into()]);
    let installed = std::process::Command::new("crm_simulate").arg("--version").output().is_ok();
    let peer =
        (installed && !options.no_peer).then(|| SchedulerCommand(vec!["crm_simulate".into()]));
    if peer.is_none() {
        eprintln!("skipping the comparison: crm_simulate is not installed, or --no-peer");
    }
    let bench = SchedulerBench {
        options: options.clone(),
        tierce: ours,
        pacemaker: peer,
        dir: tempfile::tempdir()?,
    };
    let mut table = Table::with_peer("crm_simulate");
    for part in SchedulerScenario::value_variants() {
        if bench.options.only.is_empty() || bench.options.only.contains(part) {
            match part {
                SchedulerScenario::Suite => bench_scheduler_test_cases(&bench, &mut table)?,
                SchedulerScenario::Large => {
                    bench_generated_clusters(&bench, &mut table, "large", 1_000, 20.0)?;
                }
                SchedulerScenario::Huge => {
                    bench_generated_clusters(&bench, &mut table, "huge", 5_000, 40.0)?;
                }
                SchedulerScenario::Growth => bench_cold_start_scaling(&mut table)?,
                SchedulerScenario::Ticket => bench_ticket_replan(&mut table)?,
            }
        }
    }
    options.report.print_and_check_limits(&table, &table.to_json_lines()?)
}

fn bench_scheduler_test_cases(bench: &SchedulerBench, table: &mut Table) -> anyhow::Result<()> {
    let Some(dir) = bench.options.cases.clone().or_else(scheduler_cases::cases_dir) else {
        return Ok(());
    };
    let mut lines = scheduler_cases::CASES_TSV.lines().map(|l| l.split('\t').collect::<Vec<_>>());
    let head = lines.next().context("the table of cases has no header")?;
    let column = |name| head.iter().position(|c| *c == name).context("missing column in the table");
    let (name, args) = (column("name")?, column("args")?);
    let (mut ours, mut theirs, mut count, mut total) = (0.0, 0.0, 0_usize, 0_usize);
    for line in lines {
        total += 1;
        let file = dir.join("xml").join(format!("{}.xml", line[name]));
        let mut extra_args = vec!["-S"];
        extra_args.extend(line.get(args).copied().unwrap_or("").split_whitespace());
        let usage = bench.tierce.measure_fastest_run(&file, &extra_args)?;
        let peer_usage = bench
            .pacemaker
            .as_ref()
            .map(|p| p.measure_fastest_run(&file, &extra_args))
            .transpose()?;
        // Skip cases that either tool rejects, as their times are not comparable.
        if usage.succeeded && peer_usage.is_none_or(|o| o.succeeded) {
            ours += usage.cpu_secs;
            theirs += peer_usage.map_or(0.0, |o| o.cpu_secs);
            count += 1;
        }
        if total % 100 == 0 {
            eprintln!("  {total} cases");
        }
    }
    let theirs = bench.pacemaker.is_some().then_some(theirs);
    table
        .add_row("suite", "CPU s", ours, theirs)
        .set_limit(theirs.map(|t| t / 10.0))
        .set_note(format!("{count} of {total} cases: those that both answer; a process each"));
    Ok(())
}

/// Tierce must be at least `min_speedup` times faster than the peer for each event.
fn bench_generated_clusters(
    bench: &SchedulerBench,
    table: &mut Table,
    name: &str,
    primitives: usize,
    min_speedup: f64,
) -> anyhow::Result<()> {
    for event in ClusterEvent::ALL {
        let label = event.label();
        if !bench.options.events.is_empty() && !bench.options.events.iter().any(|e| e == label) {
            continue;
        }
        let text = generate_cib(NODE_COUNT, primitives, event);
        let size = text.len() as f64;
        let file = bench.dir.path().join(format!("{name}-{label}.xml"));
        std::fs::write(&file, &text)?;
        drop(text);
        eprintln!("  {NODE_COUNT} x {primitives}, {label}: {:.1} MB", size / 1e6);
        let ours = bench.tierce.measure_fastest_run(&file, &["-R"])?;
        anyhow::ensure!(ours.succeeded, "Tierce failed to schedule {}", file.display());
        // crm_simulate's cold start is quadratic, and too slow above 1,000 primitives.
        let is_feasible = primitives <= 1_000 || event != ClusterEvent::ColdStart;
        let peer = bench
            .pacemaker
            .as_ref()
            .filter(|_| is_feasible)
            .map(|p| p.measure_fastest_run(&file, &["-R"]))
            .transpose()?;
        let theirs = peer.map(|p| p.cpu_secs);
        table
            .add_row(format!("{name}.{label}.cpu"), "CPU s", ours.cpu_secs, theirs)
            .set_limit(theirs.map(|t| t / min_speedup))
            .set_note(format!(
                "{NODE_COUNT} nodes, {primitives} primitives; bar: the peer's by {min_speedup}"
            ));
        add_memory_row(
            table,
            &format!("{name}.{label}"),
            event,
            size,
            ours.peak_rss_bytes,
            peer.map(|p| p.peak_rss_bytes),
        );
        std::fs::remove_file(&file)?;
    }
    Ok(())
}

/// The memory limit is five times the size of the input XML. For a cold start the limit is the
/// peer's memory instead, because the XML is small and the plan takes most of the memory.
fn add_memory_row(
    table: &mut Table,
    name: &str,
    event: ClusterEvent,
    xml_bytes: f64,
    ours: f64,
    peer: Option<f64>,
) {
    if event == ClusterEvent::ColdStart {
        let mb = |bytes: f64| bytes / 1e6;
        table
            .add_row(format!("{name}.memory"), "MB", mb(ours), peer.map(mb))
            .set_limit(peer.map(mb))
            .set_note("greatest memory; bar: the peer's");
        return;
    }
    let share = |bytes: f64| bytes / xml_bytes;
    table
        .add_row(format!("{name}.memory"), "x XML", share(ours), peer.map(share))
        .set_limit(5.0)
        .set_note(format!("greatest memory over {:.1} MB of XML", xml_bytes / 1e6));
}

/// Measures replanning after a ticket is toggled in an already parsed CIB. Replanning may take at
/// most a third of the CPU time of parsing and scheduling from scratch.
fn bench_ticket_replan(table: &mut Table) -> anyhow::Result<()> {
    for primitives in [1_000, 5_000] {
        let text = generate_cib(NODE_COUNT, primitives, ClusterEvent::Settled);
        let (parse_secs, doc) = measure_thread_cpu(|| Document::parse(text))?;
        let mut doc = doc?;
        let (schedule_secs, plan) =
            measure_thread_cpu(|| schedule(&mut doc, fixed_now()).map(|plan| plan.action_count()))?;
        anyhow::ensure!(plan? == 0, "a settled cluster must need no actions");
        let mut prepared = PreparedCluster::from_cib(&mut doc, fixed_now())?;
        let (mut min_cpu, mut actions) = (f64::INFINITY, 0);
        for granted in [false, true, false, true, false] {
            prepared.set_ticket("T0", granted, false);
            let (cpu, plan) =
                measure_thread_cpu(|| prepared.plan().map(|plan| plan.action_count()))?;
            actions = plan?;
            min_cpu = min_cpu.min(cpu);
        }
        anyhow::ensure!(actions > 0, "revoking a ticket must stop resources");
        let full = parse_secs + schedule_secs;
        table
            .add_row(format!("ticket.{NODE_COUNT}x{primitives}"), "CPU s", min_cpu, None)
            .set_limit(full / 3.0)
            .set_note(format!(
                "{actions} actions; the text read and planned anew: {full:.3} CPU s"
            ));
    }
    Ok(())
}

/// The CPU time per action must stay within 1.5 times that of the smallest cluster.
fn bench_cold_start_scaling(table: &mut Table) -> anyhow::Result<()> {
    let mut first = None;
    for primitives in [82, 164, 328, 656, 1_312] {
        let text = generate_cib(10, primitives, ClusterEvent::ColdStart);
        let mut doc = Document::parse(text)?;
        let mut min_cpu = f64::INFINITY;
        let mut actions = 0;
        for _ in 0..5 {
            let (cpu, plan) = measure_thread_cpu(|| {
                schedule(&mut doc, fixed_now()).map(|plan| plan.action_count())
            })?;
            actions = plan?;
            min_cpu = min_cpu.min(cpu);
        }
        let us_per_action = min_cpu / actions as f64 * 1e6;
        let base = *first.get_or_insert(us_per_action);
        table
            .add_row(format!("growth.{actions}"), "us/action", us_per_action, None)
            .set_limit(base * 1.5)
            .set_note(format!(
                "{:.2} times the cost in the smallest cluster",
                us_per_action / base
            ));
    }
    Ok(())
}
