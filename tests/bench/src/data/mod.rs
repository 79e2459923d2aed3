//! PostgreSQL failover under Tierce, compared with a Patroni cluster stretched over the same sites.
//!
//! `client` generates numbered writes and `checker` analyses them. `under_tierce` and `patroni` run
//! the two products. `downtime` times moves and power losses; `nemesis` injects random faults.

mod checker;
mod client;
mod downtime;
mod fault;
mod nemesis;
mod patroni;
mod under_tierce;

use std::time::Duration;

use clap::ValueEnum;
use tierce_rig::{install_signal_cleanup, unshare_mounts};

use crate::report::ReportOptions;
use crate::table::Table;
use crate::testbed::{Testbed, ensure_root};

/// A cluster that has not recovered within this time counts as needing manual repair.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);

/// Options of `data`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    report: ReportOptions,
    /// Run only these parts.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<BenchmarkPart>,
    /// Number of planned moves, and of power losses.
    #[arg(long, default_value_t = 5)]
    runs: usize,
    /// Minimum number of random faults in each of the parts `sync` and `async`.
    #[arg(long, default_value_t = 60)]
    faults: usize,
    /// Minimum number of faults of each kind.
    #[arg(long = "fired", value_name = "N", default_value_t = 0)]
    min_per_kind: usize,
    /// Minimum duration of the random faults, in minutes.
    #[arg(long, default_value_t = 0.0)]
    minutes: f64,
    /// Inject only these kinds of fault.
    #[arg(long, value_enum, value_delimiter = ',')]
    kinds: Vec<fault::FaultKind>,
    /// Skip the comparison with Patroni.
    #[arg(long)]
    no_peer: bool,
    /// Seed for the random faults, to reproduce a run.
    #[arg(long)]
    seed: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum BenchmarkPart {
    /// Measure downtime in planned moves and power losses, compared with Patroni.
    Times,
    /// Verify that the checks detect lost writes and a split brain.
    Canary,
    /// Random faults with max-loss = "0".
    Sync,
    /// Random faults with a max-loss above 0.
    Async,
}

/// Returns `false` if a part fails, or if `--check` is given and a limit is exceeded.
pub(crate) fn run_benchmark(options: &Options) -> anyhow::Result<bool> {
    ensure_root()?;
    unshare_mounts()?;
    install_signal_cleanup()?;
    let testbed = Testbed::new(options.seed, false)?;
    let with_peer = !options.no_peer && patroni::PatroniCluster::is_installed();
    if !with_peer {
        eprintln!("skipping the comparison: patroni or etcd is not installed, or --no-peer");
    }
    let (mut table, mut has_failed) = (Table::with_peer("patroni"), false);
    let is_selected =
        |part: &&BenchmarkPart| options.only.is_empty() || options.only.contains(part);
    for part in BenchmarkPart::value_variants().iter().filter(is_selected) {
        let result = match part {
            BenchmarkPart::Times => {
                downtime::run_downtime_benchmark(&testbed, options.runs, with_peer, &mut table)
            }
            BenchmarkPart::Canary => nemesis::run_split_brain_self_test(&testbed, &mut table),
            BenchmarkPart::Sync => {
                nemesis::run_random_faults(&testbed, options, ("sync", "0"), &mut table)
            }
            BenchmarkPart::Async => nemesis::run_random_faults(
                &testbed,
                options,
                ("async", nemesis::ASYNC_MAX_LOSS),
                &mut table,
            ),
        };
        // A failed part fails the run, but the remaining parts are still measured.
        if let Err(e) = result {
            let name = format!("{part:?}").to_lowercase();
            eprintln!("error: part {name}: {e:#}");
            table
                .add_row(format!("{name}.broken"), "-", None, None)
                .set_limit(0.0)
                .set_note("see stderr");
            has_failed = true;
        }
    }
    println!("{}; seed {}\n", testbed.host_info, testbed.seed);
    Ok(options
        .report
        .print_and_check_limits(&table, &table.to_json_with_host(&testbed.host_info)?)?
        && !has_failed)
}
