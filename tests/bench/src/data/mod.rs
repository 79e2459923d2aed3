//! Databases under Tierce, compared with Patroni and pg_auto_failover on the same sites.
//!
//! `client` generates numbered writes, `checker` analyses them, and `workload` adds size and load.
//! `product` starts Tierce or a peer. `downtime` times moves and power losses, `idle` measures the
//! cost at rest, and `nemesis` injects random faults.

mod checker;
mod client;
mod downtime;
mod fault;
mod idle;
mod nemesis;
mod patroni;
mod peer;
mod pg_auto_failover;
mod product;
mod store;
mod under_tierce;
mod workload;

use std::time::Duration;

use clap::ValueEnum;
use tierce_rig::{install_signal_cleanup, unshare_mounts};

use self::nemesis::{ASYNC_MAX_LOSS, Scenario, run_random_faults};
use self::product::Peer;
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
    /// Run only these parts. The default is all but `soak`.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<BenchmarkPart>,
    /// Number of planned moves, and of power losses.
    #[arg(long, default_value_t = 5)]
    runs: usize,
    /// Minimum number of random faults in each of the parts `sync`, `async` and `soak`.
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
    /// Play only these events of tests/stores/dba.sh in the part `soak`.
    #[arg(long, value_delimiter = ',')]
    events: Vec<String>,
    /// The store of the part `soak`.
    #[arg(long, value_enum, default_value = "postgresql")]
    store: store::Store,
    #[command(flatten)]
    size: workload::WorkloadSize,
    /// How long pgbench changes pages before each move and power loss of the part `large`.
    #[arg(long, default_value_t = 30)]
    warm_up_seconds: u64,
    /// How long the part `idle` measures each product.
    #[arg(long, default_value_t = 60)]
    idle_seconds: u64,
    /// Compare only with these peers.
    #[arg(long, value_enum, value_delimiter = ',')]
    peers: Vec<Peer>,
    /// Skip the comparison with the peers.
    #[arg(long)]
    no_peer: bool,
    /// Seed for the random faults, to reproduce a run.
    #[arg(long)]
    seed: Option<u64>,
}

impl Options {
    fn selected_peers(&self) -> impl Iterator<Item = Peer> {
        let peers = if self.peers.is_empty() { Peer::value_variants() } else { &self.peers };
        peers.iter().copied().filter(|_| !self.no_peer)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum BenchmarkPart {
    /// Measure downtime in planned moves and power losses, with T = 1 s and a small database.
    Times,
    /// The same with the profile `lan`, on a large database with pgbench, archive and tablespace.
    Large,
    /// Measure processor time and new processes without any client.
    Idle,
    /// Verify that the checks detect lost writes and a split brain.
    Canary,
    /// Random faults with max-loss = "0".
    Sync,
    /// Random faults with a max-loss above 0.
    Async,
    /// Random faults and a DBA's events on a large database. `tests/run long` prepares and runs it.
    Soak,
}

/// Returns `false` if a part fails, or if `--check` is given and a limit is exceeded.
pub(crate) fn run_benchmark(options: &Options) -> anyhow::Result<bool> {
    ensure_root()?;
    unshare_mounts()?;
    install_signal_cleanup()?;
    let testbed = Testbed::new(options.seed, false)?;
    let (mut table, mut has_failed) = (Table::with_peer("peer"), false);
    let is_selected = |part: &&BenchmarkPart| {
        options.only.is_empty() && **part != BenchmarkPart::Soak || options.only.contains(part)
    };
    for part in BenchmarkPart::value_variants().iter().filter(is_selected) {
        let mut run_faults = |scenario| run_random_faults(&testbed, options, &scenario, &mut table);
        let result = match part {
            BenchmarkPart::Times | BenchmarkPart::Large => {
                let is_large = *part == BenchmarkPart::Large;
                downtime::run_downtime_benchmark(&testbed, options, is_large, &mut table)
            }
            BenchmarkPart::Idle => idle::run_idle_benchmark(&testbed, options, &mut table),
            BenchmarkPart::Canary => nemesis::run_split_brain_self_test(&testbed, &mut table),
            BenchmarkPart::Sync => run_faults(Scenario::small("sync", "0")),
            BenchmarkPart::Async => run_faults(Scenario::small("async", ASYNC_MAX_LOSS)),
            BenchmarkPart::Soak => run_faults(Scenario::soak(options.store, options.size)),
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
