//! Simulated fence devices. They ask every fence agent, and Tierce's fencer, one question: do you
//! ever call a running machine off?
//!
//! Data flow: a device file (`script`) and a `fault` make a `device`, whose `model` is the truth.
//! The servers in `wire` put it on the network of a sandbox (`pool`). There a `worker` lets Tierce
//! fence a machine with an unmodified agent. The `campaign` compares the results with `known`.
//!
//! For users and contributors: docs/fence-simulator.md.

#![forbid(unsafe_code)]

mod campaign;
mod device;
mod fault;
mod helper;
mod history;
mod import;
mod known;
mod model;
mod own;
mod pool;
mod random;
mod recorded;
mod results;
mod script;
mod wire;
mod worker;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Runs fence agents and Tierce's fencer against simulated devices with faults.
#[derive(Debug, Parser)]
#[command(name = "tests/run fencing")]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    campaign: campaign::Options,
    /// How many cells run at once. A cell mostly waits.
    #[arg(long, global = true, default_value = "8")]
    jobs: std::num::NonZeroUsize,
    #[arg(long, hide = true)]
    worker: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs Tierce's own agents in this process, with random faults.
    Own {
        /// How many runs, of both agents together.
        #[arg(long, default_value_t = 100_000)]
        runs: u64,
    },
    /// Runs shipped agents with random pairs of faults. Each seed is one fencing.
    Random {
        /// The first seed.
        #[arg(long, default_value_t = 0)]
        from: u64,
        /// How many fencings.
        #[arg(long, default_value_t = 2_500)]
        count: u64,
        /// Append each result to this file, and skip the seeds that it has already.
        #[arg(long, value_name = "FILE")]
        json: Option<PathBuf>,
    },
    /// Records simulated devices as `tierce fence record` does, and fences on the recordings.
    Record {
        /// Only these devices, by the names of their files.
        devices: Vec<String>,
        /// Show each recording.
        #[arg(long)]
        verbose: bool,
    },
    /// Checks that known bugs are caught. Fixed ones are put back into copies of the agents.
    History {
        /// Only the bugs on these devices, by the names of their files.
        #[arg(long, value_delimiter = ',')]
        device: Vec<String>,
    },
    /// Plays captures of real devices to the agents.
    Captures {
        /// It has dialogues in dialogues/AGENT, and SNMP walks in files that end in .snmprec.
        folder: PathBuf,
    },
}

fn main() -> ExitCode {
    let name = std::env::args().next().unwrap_or_default();
    if let Some(code) = helper::run(name.rsplit('/').next().unwrap_or_default()) {
        return ExitCode::from(code.unwrap_or(126));
    }
    let arguments = Arguments::parse();
    let jobs = arguments.jobs.get();
    let passed = match &arguments.command {
        None if arguments.worker => worker::run().map(|()| true),
        None => campaign::run(&arguments.campaign, jobs),
        Some(Command::Own { runs }) => own::run(*runs),
        Some(Command::Random { from, count, json }) => {
            random::run(*from..from.saturating_add(*count), json.as_deref(), jobs)
        }
        Some(Command::Record { devices, verbose }) => recorded::run(devices, *verbose, jobs),
        Some(Command::History { device }) => history::run(device, jobs),
        Some(Command::Captures { folder }) => import::run(folder, jobs),
    };
    match passed {
        Ok(passed) => ExitCode::from(u8::from(!passed)),
        Err(error) => {
            eprintln!("tests/run fencing: {error:#}");
            ExitCode::from(2)
        }
    }
}
