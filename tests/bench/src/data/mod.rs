//! PostgreSQL follows a ticket, beside one Patroni cluster that is stretched over the same places.
//!
//! Reading order: `client` (numbered writes), `verdict` (what they prove), `ours` and `patroni`
//! (the products), `times` (loss of power, planned move), `fault` and `nemesis` (random faults).

mod client;
mod fault;
mod nemesis;
mod ours;
mod patroni;
mod times;
mod verdict;

use std::time::Duration;

use clap::ValueEnum;
use tierce_rig::{own_mounts, tidy_on_signals};

use crate::ground::{Ground, must_be_root};
use crate::report::Report;
use crate::row::Table;

/// What has not happened by then needs an operator.
const PATIENCE: Duration = Duration::from_secs(90);

/// Options of `data`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    report: Report,
    /// Only these parts.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Part>,
    /// Runs of the planned move and of the loss of power.
    #[arg(long, default_value_t = 5)]
    runs: usize,
    /// At least so many random faults in each of the parts `sync` and `async`.
    #[arg(long, default_value_t = 60)]
    faults: usize,
    /// Each kind of fault at least so often.
    #[arg(long, default_value_t = 0)]
    fired: usize,
    /// Random faults for at least so long.
    #[arg(long, default_value_t = 0.0)]
    minutes: f64,
    /// Only these kinds of faults.
    #[arg(long, value_enum, value_delimiter = ',')]
    kinds: Vec<fault::Kind>,
    /// Without the peer, as if it were not installed.
    #[arg(long)]
    no_peer: bool,
    /// Seed of the faults.
    #[arg(long)]
    seed: Option<u64>,
}

/// Parts of `data`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Planned moves and losses of power, beside Patroni.
    Times,
    /// Shows that the judges see a loss and two writers.
    Canary,
    /// Random faults with max-loss = "0".
    Sync,
    /// Random faults with a max-loss above 0.
    Async,
}

/// All parts.
pub(crate) fn bench(options: &Options) -> anyhow::Result<bool> {
    must_be_root()?;
    own_mounts()?;
    tidy_on_signals()?;
    let ground = Ground::new(options.seed, false)?;
    let peer = !options.no_peer && patroni::Patroni::installed();
    if !peer {
        eprintln!("without the peer: patroni or etcd is not installed, or --no-peer");
    }
    let (mut table, mut broken) = (Table::beside("patroni"), false);
    let wanted = |part: &&Part| options.only.is_empty() || options.only.contains(part);
    for part in Part::value_variants().iter().filter(wanted) {
        let done = match part {
            Part::Times => times::run(&ground, options.runs, peer, &mut table),
            Part::Canary => nemesis::canary(&ground, &mut table),
            Part::Sync => nemesis::run(&ground, options, ("sync", "0"), &mut table),
            Part::Async => {
                nemesis::run(&ground, options, ("async", nemesis::SOME_LOSS), &mut table)
            }
        };
        // A part that breaks leaves the others their figures, and fails the run.
        if let Err(e) = done {
            let name = format!("{part:?}").to_lowercase();
            eprintln!("error: part {name}: {e:#}");
            table.row(format!("{name}.broken"), "-", None, None).bar(0.0).note("see stderr");
            broken = true;
        }
    }
    println!("{}; seed {}\n", ground.facts, ground.seed);
    Ok(options.report.finish(&table, &table.json(&ground.facts)?)? && !broken)
}
