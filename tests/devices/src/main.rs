//! Simulates fence devices to check that neither a fence agent nor Tierce's fencer ever reports a
//! running machine as off.
//!
//! A device file and a fault define a `device`, whose `model` holds the true power state. Protocol
//! servers expose the device inside a sandbox from `pool`. There, a worker has Tierce fence a
//! machine with an unmodified agent. `campaign` compares the results with the findings in `known`.
//!
//! For users and contributors: docs/how-to/fence-simulator.md.

#![forbid(unsafe_code)]

mod campaign;
mod captures;
mod device;
mod fault;
mod helper;
mod history;
mod known;
mod model;
mod native_agents;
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
    /// Number of test cases to run in parallel. They mostly wait, so this can exceed the core
    /// count.
    #[arg(long, global = true, default_value = "8")]
    jobs: std::num::NonZeroUsize,
    #[arg(long, hide = true)]
    worker: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs Tierce's own agents in this process, with random faults.
    #[command(name = "own")]
    NativeAgents {
        /// Total number of runs, split between the IPMI and Redfish agents.
        #[arg(long, default_value_t = 100_000)]
        runs: u64,
    },
    /// Runs shipped agents with random pairs of faults. Each seed is one fencing.
    Random {
        /// The first seed.
        #[arg(long, default_value_t = 0)]
        from: u64,
        /// Number of seeds to run.
        #[arg(long, default_value_t = 2_500)]
        count: u64,
        /// Append each result to this file, and skip seeds that are already in it.
        #[arg(long, value_name = "FILE")]
        json: Option<PathBuf>,
    },
    /// Records simulated devices as `tierce fence record` does, and fences on the recordings.
    Record {
        /// Record only these devices, given by file name without the extension.
        devices: Vec<String>,
        /// Show each recording.
        #[arg(long)]
        verbose: bool,
    },
    /// Checks that known bugs are caught. Fixed ones are put back into copies of the agents.
    History {
        /// Check only the bugs of these devices, given by file name without the extension.
        #[arg(long, value_delimiter = ',')]
        device: Vec<String>,
    },
    /// Replays captures of real devices to the agents.
    Captures {
        /// Directory with dialogues in dialogues/AGENT, and SNMP walks in *.snmprec files.
        dir: PathBuf,
    },
}

fn main() -> ExitCode {
    let name = std::env::args().next().unwrap_or_default();
    if let Some(code) = helper::run_helper_named(name.rsplit('/').next().unwrap_or_default()) {
        return ExitCode::from(code.unwrap_or(126));
    }
    let arguments = Arguments::parse();
    let jobs = arguments.jobs.get();
    let passed = match &arguments.command {
        None if arguments.worker => worker::run().map(|()| true),
        None => campaign::run(&arguments.campaign, jobs),
        Some(Command::NativeAgents { runs }) => native_agents::run(*runs),
        Some(Command::Random { from, count, json }) => {
            random::run(*from..from.saturating_add(*count), json.as_deref(), jobs)
        }
        Some(Command::Record { devices, verbose }) => recorded::run(devices, *verbose, jobs),
        Some(Command::History { device }) => history::run(device, jobs),
        Some(Command::Captures { dir }) => captures::run(dir, jobs),
    };
    match passed {
        Ok(passed) => ExitCode::from(u8::from(!passed)),
        Err(error) => {
            eprintln!("tests/run fencing: {error:#}");
            ExitCode::from(2)
        }
    }
}
