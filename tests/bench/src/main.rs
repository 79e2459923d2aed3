//! Benchmarks Tierce's real daemons against a *peer*: the established product for the same job.
//!
//! The peer (booth, keepalived, corosync, Pacemaker, Patroni, CTDB or a routing daemon) is measured
//! in the same run, with the same host, network and faults. Each row shows both results and the
//! *bar*, the limit that Tierce must meet. Progress goes to stderr and the table to stdout.
//!
//! `table`, `report`, `host_info` and `testbed` are shared. `failover`, `moves`, `overlap`, `scale`
//! and `tenants` implement the `failover` subcommand. The other subcommands have one module each.

mod data;
mod failover;
mod fault;
mod holes;
mod host_info;
mod membership;
mod moves;
mod overlap;
mod report;
mod samba;
mod scale;
mod scheduler;
mod site;
mod steady;
mod switchover;
mod table;
mod tenants;
mod testbed;

use std::ops::Deref;
use std::process::ExitCode;

use clap::{Parser, Subcommand, ValueEnum};
use tierce_rig::install_signal_cleanup;

use report::ReportOptions;
use table::Table;
use testbed::Testbed;

/// Benchmark Tierce against comparable products.
#[derive(Debug, Parser)]
#[command(name = "tierce-bench", version, about)]
struct Cli {
    #[command(subcommand)]
    bench: BenchCommand,
}

#[derive(Debug, Subcommand)]
enum BenchCommand {
    /// Compare PostgreSQL downtime with Patroni and pg_auto_failover, and inject random faults.
    Data(data::Options),
    /// Compare takeovers, planned moves, overlap and scalability with booth.
    Failover(FailoverOptions),
    /// Test twelve known split-brain scenarios of booth against both booth and Tierce.
    Holes(holes::Options),
    /// Compare ring reconfiguration, latency and throughput with corosync.
    Membership(membership::Options),
    /// Compare clustered Samba with stock CTDB: outages, file opens, locking and random freezes.
    Samba(samba::Options),
    /// Compare the scheduler's CPU time and memory with Pacemaker's.
    Scheduler(scheduler::Options),
    /// Compare recovery from a node's power loss with Pacemaker.
    Site(site::Options),
    /// Compare false failovers and the fastest takeover with keepalived and booth.
    Steady(steady::Options),
    /// Compare route and DNS switchover with scripted BIRD, FRR, GoBGP and nsupdate.
    Switchover(switchover::Options),
    /// Internal: run the route speaker of one `switchover` site.
    #[command(hide = true)]
    Speaker(switchover::SpeakerArgs),
    /// Internal: run a command and print its CPU time and peak memory.
    #[command(hide = true)]
    Cost(scheduler::MeasuredCommandArgs),
    /// Internal: generate the load for the part `tenants`.
    #[command(hide = true)]
    TenantLoad(tenants::LoadGeneratorArgs),
}

/// Options of `failover`.
#[derive(Clone, Debug, clap::Args)]
struct FailoverOptions {
    #[command(flatten)]
    report: ReportOptions,
    /// Number of runs of each timed fault and of the planned move.
    #[arg(long, default_value_t = 20)]
    runs: usize,
    /// Run only these parts.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<FailoverScenario>,
    /// Also measure 30-second leases, which adds about 15 minutes.
    #[arg(long)]
    long: bool,
    /// Skip the comparison with booth.
    #[arg(long)]
    no_peer: bool,
    /// Number of tenants in the part `tenants`. The limits assume 1,000.
    #[arg(long, default_value_t = 1_000)]
    tenants: usize,
    /// Seed for fault timing and packet loss, to reproduce a run.
    #[arg(long)]
    seed: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum FailoverScenario {
    /// Measure the takeover after the holder's site is isolated.
    Cut,
    /// Measure the takeover after the holder's site loses power.
    PowerOff,
    /// Measure the overhead of a planned move.
    Move,
    /// Measure how long two sites run the service at once under faults.
    Overlap,
    /// Measure idle cost and takeover time with up to 10,000 tickets.
    Scale,
    /// Measure the latency of one arbitrator with many tenants.
    Tenants,
}

impl FailoverScenario {
    fn run(self, context: &FailoverContext, table: &mut Table) -> anyhow::Result<()> {
        match self {
            Self::Cut => {
                failover::run_takeover_benchmark(context, table, failover::SiteFault::Isolate)
            }
            Self::PowerOff => {
                failover::run_takeover_benchmark(context, table, failover::SiteFault::PowerOff)
            }
            Self::Move => moves::run(context, table),
            Self::Overlap => overlap::run(context, table),
            Self::Scale => scale::run(context, table),
            Self::Tenants => tenants::run(context, table),
        }
    }
}

#[derive(Debug)]
struct FailoverContext {
    options: FailoverOptions,
    testbed: Testbed,
}

impl FailoverContext {
    fn is_selected(&self, part: FailoverScenario) -> bool {
        self.options.only.is_empty() || self.options.only.contains(&part)
    }
}

impl Deref for FailoverContext {
    type Target = Testbed;

    fn deref(&self) -> &Testbed {
        &self.testbed
    }
}

fn main() -> ExitCode {
    let result = match Cli::parse().bench {
        BenchCommand::Data(options) => data::run_benchmark(&options),
        BenchCommand::Failover(options) => run_failover_benchmark(options),
        BenchCommand::Holes(options) => holes::run_benchmark(&options),
        BenchCommand::Membership(options) => membership::run_benchmark(&options),
        BenchCommand::Samba(options) => samba::run_benchmark(&options),
        BenchCommand::Scheduler(options) => scheduler::run_benchmark(&options),
        BenchCommand::Site(options) => site::run_benchmark(&options),
        BenchCommand::Steady(options) => steady::run_benchmark(options),
        BenchCommand::Switchover(options) => switchover::run_benchmark(options),
        BenchCommand::Speaker(args) => switchover::run_speaker(&args).map(|()| true),
        BenchCommand::Cost(args) => scheduler::run_and_print_process_usage(&args).map(|()| true),
        BenchCommand::TenantLoad(args) => tenants::run_load_generator(&args).map(|()| true),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(e) => {
            eprintln!("error: {e:#}\neffect: no results were produced");
            ExitCode::from(2)
        }
    }
}

fn run_failover_benchmark(options: FailoverOptions) -> anyhow::Result<bool> {
    testbed::ensure_root()?;
    install_signal_cleanup()?;
    let testbed = Testbed::new(options.seed, options.no_peer)?;
    let context = FailoverContext { options, testbed };
    let mut table = Table::default();
    let mut has_failed = false;
    for part in FailoverScenario::value_variants().iter().filter(|p| context.is_selected(**p)) {
        // A failed scenario fails the run, but the remaining ones are still measured.
        if let Err(e) = part.run(&context, &mut table) {
            let name = part.to_possible_value().map_or(String::new(), |v| v.get_name().to_owned());
            eprintln!("error: part {name}: {e:#}");
            table
                .add_row(format!("{name}.broken"), "-", None, None)
                .set_limit(0.0)
                .set_note("see stderr");
            has_failed = true;
        }
    }
    println!("{}\n", context.host_info);
    Ok(context
        .options
        .report
        .print_and_check_limits(&table, &table.to_json_with_host(&context.host_info)?)?
        && !has_failed)
}
