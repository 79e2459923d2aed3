//! Measures a command's CPU time and peak memory with `getrusage`.
//!
//! `RUSAGE_CHILDREN` aggregates over all children, and a child starts with its parent's memory.
//! Each command therefore runs under a small wrapper process: this program's `cost` subcommand.

use std::ffi::OsString;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Context as _;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ProcessUsage {
    /// User plus system time.
    pub(crate) cpu_secs: f64,
    pub(crate) peak_rss_bytes: f64,
    pub(crate) succeeded: bool,
}

/// The command line to measure.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct MeasuredCommandArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
    command: Vec<OsString>,
}

/// Entry point of the wrapper process. Prints a `ProcessUsage` as JSON on stdout.
pub(crate) fn run_and_print_process_usage(args: &MeasuredCommandArgs) -> anyhow::Result<()> {
    let (program, program_args) = args.command.split_first().context("no command")?;
    let status = Command::new(program)
        .args(program_args)
        .env("LC_ALL", "C")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .with_context(|| format!("starting {}", program.display()))?;
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    let cpu_secs = (usage.user_time() + usage.system_time()).num_microseconds() as f64 / 1e6;
    let cost = ProcessUsage {
        cpu_secs,
        peak_rss_bytes: usage.max_rss() as f64 * 1024.0,
        succeeded: status.success(),
    };
    println!("{}", serde_json::to_string(&cost)?);
    Ok(())
}

const MAX_RUNS_PER_MEASUREMENT: usize = 3;
/// A run that takes more CPU time than this is not repeated.
const MAX_CPU_SECS_TO_REPEAT: f64 = 10.0;

/// A program followed by its leading arguments.
#[derive(Clone, Debug)]
pub(crate) struct SchedulerCommand(pub(crate) Vec<OsString>);

impl SchedulerCommand {
    /// Returns the cheapest of up to three runs, since the first may have to load the program from
    /// disk.
    pub(crate) fn measure_fastest_run(
        &self,
        cib: &Path,
        extra_args: &[&str],
    ) -> anyhow::Result<ProcessUsage> {
        let mut best = self.measure_once(cib, extra_args)?;
        for _ in 1..MAX_RUNS_PER_MEASUREMENT {
            if best.cpu_secs > MAX_CPU_SECS_TO_REPEAT {
                break;
            }
            let usage = self.measure_once(cib, extra_args)?;
            if usage.cpu_secs < best.cpu_secs {
                best = usage;
            }
        }
        Ok(best)
    }

    fn measure_once(&self, cib: &Path, extra_args: &[&str]) -> anyhow::Result<ProcessUsage> {
        let out = Command::new(std::env::current_exe()?)
            .arg("cost")
            .args(&self.0)
            .arg("-x")
            .arg(cib)
            .args(extra_args)
            .stdin(Stdio::null())
            .stderr(Stdio::inherit())
            .output()?;
        anyhow::ensure!(out.status.success(), "cannot measure {:?}", self.0);
        Ok(serde_json::from_slice(&out.stdout)?)
    }
}

/// Returns the CPU seconds that the calling thread spent in `work`, and its result.
pub(crate) fn measure_thread_cpu<T>(work: impl FnOnce() -> T) -> anyhow::Result<(f64, T)> {
    let clock = || {
        let t = nix::time::clock_gettime(nix::time::ClockId::CLOCK_THREAD_CPUTIME_ID)?;
        anyhow::Ok(t.num_nanoseconds() as f64 / 1e9)
    };
    let started_at = clock()?;
    let result = work();
    Ok((clock()? - started_at, result))
}
