//! Measures whether Tierce causes outages itself, and what its shortest lease achieves.
//!
//! keepalived and booth get the same detection time and the same faults, at the same time.
//! docs/evidence/steady.md describes the method.

mod client;
mod cluster;
mod cuts;
mod products;
mod soak;
mod takeover;

use std::path::PathBuf;

use anyhow::Result;
use clap::ValueEnum;
use tierce_rig::{install_signal_cleanup, unshare_mounts};

use crate::report::ReportOptions;
use crate::table::Table;
use crate::testbed::{Testbed, ensure_root};

/// Options of `steady`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    report: ReportOptions,
    /// Run only these parts.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Part>,
    /// Duration of the part `soak`.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..))]
    minutes: u64,
    /// Leave the leases below this many milliseconds out of the search in `soak`. Their real-time
    /// threads can saturate a small host.
    #[arg(long, value_name = "MS", default_value_t = 300)]
    min_lease: u64,
    /// Number of faults of each kind. Default: 100 cuts with lan, 30 with wan, 20 of the others.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    runs: Option<u32>,
    /// Seed for fault timing and packet loss, to reproduce a run.
    #[arg(long)]
    seed: Option<u64>,
    /// Where to keep the logs of clusters that failed or were disrupted.
    #[arg(long, value_name = "DIR", default_value = "target/steady")]
    logs: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Switch the holder off, with the profile dedicated.
    Takeover,
    /// Isolate the holder, and check whether both sites answer.
    Partition,
    /// Isolate the holder for 95 % of the blip budget.
    Cuts,
    /// Run beside busy processors and disks, with disk freezes, NAT rebindings and packet loss.
    Soak,
}

struct Context {
    options: Options,
    testbed: Testbed,
}

pub(crate) fn run_benchmark(options: Options) -> Result<bool> {
    ensure_root()?;
    unshare_mounts()?;
    install_signal_cleanup()?;
    let context = Context { testbed: Testbed::new(options.seed, false)?, options };
    let Context { options, testbed } = &context;
    let mut table = Table::with_peer("peer");
    let mut has_failed = false;
    let is_selected = |part: &&Part| options.only.is_empty() || options.only.contains(part);
    for part in Part::value_variants().iter().filter(is_selected) {
        let result = match part {
            Part::Takeover => takeover::measure_takeovers(&context, &mut table),
            Part::Partition => takeover::measure_partitions(&context, &mut table),
            Part::Cuts => cuts::run(&context, &mut table),
            Part::Soak => soak::run(&context, &mut table),
        };
        if let Err(error) = result {
            let name = format!("{part:?}").to_lowercase();
            eprintln!("error: part {name}: {error:#}");
            table.add_row(format!("{name}.broken"), "-", None, None).set_limit(0.0);
            has_failed = true;
        }
    }
    println!("{}; seed {}\n", testbed.host_info, testbed.seed);
    let json = table.to_json_with_host(&testbed.host_info)?;
    Ok(options.report.print_and_check_limits(&table, &json)? && !has_failed)
}

/// Runs `work` on one thread for each item, and returns the results in the order of the items.
fn map_concurrently<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(|| work(item))).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}
