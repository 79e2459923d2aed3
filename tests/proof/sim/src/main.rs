//! `tierce-sim`: runs many seeds in parallel, or one seed with a log or an event trace.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use clap::Parser;
use tierce_sim::byzantine::add_byzantine_faults;
use tierce_sim::plan::{FaultPlan, REQUIRED_FAULT_KINDS, SimConfig, generate_plan};
use tierce_sim::shrink::shrink_plan;
use tierce_sim::simulation::{RunFailure, RunStats, run_plan};
use tierce_sim::{availability, log_tail};

/// Simulates a Tierce cluster under random faults on virtual time, and checks all invariants after
/// every event.
#[derive(Debug, Parser)]
#[command(
    name = "tierce-sim",
    version,
    after_help = "Exit codes: 0 success; 1 an invariant was violated, or a kind of fault was never \
         injected while a ticket was held; 2 invalid arguments."
)]
struct Args {
    /// Runs only this seed.
    #[arg(long, conflicts_with_all = ["seeds", "hours"])]
    seed: Option<u64>,
    /// Runs the seeds from A up to, but not including, B.
    #[arg(long, value_name = "A..B", value_parser = parse_seed_range, conflicts_with = "hours")]
    seeds: Option<Range<u64>>,
    /// Runs consecutive seeds for this many hours, starting at --from.
    #[arg(long, value_name = "H")]
    hours: Option<f64>,
    /// The first seed, unless --seed or --seeds is given.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Number of faults per seed, not counting their repairs.
    #[arg(long, default_value_t = 80)]
    faults: usize,
    /// Makes one member forge messages on behalf of the others (R20).
    #[arg(long)]
    liar: bool,
    /// Keeps all faults within the budgets of a profile, and fails if the service ever stops.
    #[arg(long, conflicts_with_all = ["liar", "log", "events"])]
    within_budgets: bool,
    /// Number of seeds to run in parallel. The default is the number of cores.
    #[arg(long)]
    jobs: Option<usize>,
    /// With --seed: writes one line for each transition to this file ("-": standard output).
    #[arg(long, value_name = "FILE", requires = "seed")]
    log: Option<PathBuf>,
    /// With --seed: ends the log at the first line that contains this text.
    #[arg(long, value_name = "TEXT", requires = "log")]
    until: Option<String>,
    /// With --seed: writes every member's inputs to this file, for `tierce trace replay`.
    #[arg(long, value_name = "FILE", requires = "seed", conflicts_with = "log")]
    events: Option<PathBuf>,
    /// Prints a failing plan without minimizing it.
    #[arg(long)]
    no_shrink: bool,
}

fn parse_seed_range(s: &str) -> Result<Range<u64>, String> {
    let (a, b) = s.split_once("..").ok_or("expected a range such as 1..1001")?;
    let number = |s: &str| s.trim().parse::<u64>().map_err(|e| format!("{s:?}: {e}"));
    let (a, b) = (number(a)?, number(b)?);
    if a < b { Ok(a..b) } else { Err(format!("the range {a}..{b} is empty")) }
}

fn main() -> ExitCode {
    // Invariant violations are reported with their seed, so suppress the default panic output.
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if !tierce_sim::simulation::is_catching_panics() {
            default_hook(info);
        }
    }));
    match Args::parse().run() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(e) => {
            eprintln!("error: {e:#}");
            ExitCode::from(2)
        }
    }
}

impl Args {
    fn run(&self) -> Result<bool> {
        if let Some(seed) = self.seed {
            return self.run_single_seed(seed);
        }
        let (seeds, time_limit) = match (&self.seeds, self.hours) {
            (Some(r), _) => (r.clone(), None),
            (None, Some(h)) if h > 0.0 => {
                (self.from..u64::MAX, Some(Duration::from_secs_f64(h * 3600.0)))
            }
            (None, Some(_)) => bail!("--hours must be above zero"),
            (None, None) => (self.from..self.from + 100, None),
        };
        Ok(self.run_seed_range(seeds, time_limit))
    }

    fn fault_plan(&self, seed: u64) -> FaultPlan {
        let config = SimConfig::from_seed(seed);
        let plan = generate_plan(seed, &config, self.faults);
        if self.liar { add_byzantine_faults(seed, &config, plan) } else { plan }
    }

    fn simulate(&self, seed: u64, plan: &FaultPlan) -> Result<RunStats, RunFailure> {
        if self.within_budgets {
            availability::run_seed(seed, self.faults)
        } else {
            run_plan(seed, plan, false)
        }
    }

    fn run_single_seed(&self, seed: u64) -> Result<bool> {
        let plan = self.fault_plan(seed);
        let started_at = Instant::now();
        let result = if let Some(path) = &self.events {
            run_and_write_events(seed, &plan, path)?
        } else if self.log.is_some() {
            run_and_write_log(seed, &plan, self.log.as_ref(), self.until.as_deref())?
        } else {
            self.simulate(seed, &plan)
        };
        match result {
            Ok(stats) => {
                let elapsed = started_at.elapsed();
                println!("seed {seed}: nothing broke; {}", format_summary(&stats, elapsed));
                Ok(true)
            }
            Err(failure) => {
                self.report_failure(seed, &plan, &failure);
                Ok(false)
            }
        }
    }

    fn run_seed_range(&self, seeds: Range<u64>, time_limit: Option<Duration>) -> bool {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let jobs = self.jobs.unwrap_or(cores).max(1);
        let next_seed = AtomicU64::new(seeds.start);
        let failed = AtomicBool::new(false);
        let total = Mutex::new((RunStats::default(), 0u64));
        let first_failure: Mutex<Option<(u64, FaultPlan, RunFailure)>> = Mutex::new(None);
        let started_at = Instant::now();
        let is_time_up = || time_limit.is_some_and(|h| started_at.elapsed() >= h);
        std::thread::scope(|s| {
            for _ in 0..jobs {
                s.spawn(|| {
                    loop {
                        let seed = next_seed.fetch_add(1, Ordering::Relaxed);
                        if seed >= seeds.end || failed.load(Ordering::Relaxed) || is_time_up() {
                            break;
                        }
                        let plan = self.fault_plan(seed);
                        match self.simulate(seed, &plan) {
                            Ok(stats) => {
                                let mut t = total.lock().expect("no thread panics");
                                accumulate_stats(&mut t.0, &stats);
                                t.1 += 1;
                            }
                            Err(failure) => {
                                failed.store(true, Ordering::Relaxed);
                                let mut first = first_failure.lock().expect("no thread panics");
                                first.get_or_insert((seed, plan, failure));
                            }
                        }
                    }
                });
            }
            // Print progress every five seconds.
            while next_seed.load(Ordering::Relaxed) < seeds.end.saturating_add(jobs as u64)
                && !failed.load(Ordering::Relaxed)
                && !is_time_up()
            {
                std::thread::sleep(Duration::from_millis(200));
                let t = total.lock().expect("no thread panics");
                if started_at.elapsed().as_secs().is_multiple_of(5)
                    && started_at.elapsed().subsec_millis() < 200
                {
                    eprintln!("{} seeds; {}", t.1, format_summary(&t.0, started_at.elapsed()));
                }
            }
        });
        if let Some((seed, plan, failure)) = first_failure.into_inner().expect("no thread panics") {
            self.report_failure(seed, &plan, &failure);
            return false;
        }
        let (stats, seeds) = total.into_inner().expect("no thread panics");
        println!("{seeds} seeds, nothing broke; {}", format_summary(&stats, started_at.elapsed()));
        self.within_budgets || report_fault_coverage(&stats, seeds)
    }

    fn report_failure(&self, seed: u64, plan: &FaultPlan, failure: &RunFailure) {
        println!("seed {seed} at {:.3} s: {}", failure.failed_at_ns as f64 / 1e9, failure.message);
        if self.within_budgets {
            let faults = self.faults;
            println!("reproduce: tests/run sim --seed {seed} --faults {faults} --within-budgets");
            return;
        }
        let liar = if self.liar { " --liar" } else { "" };
        println!("reproduce: tests/run sim --seed {seed} --faults {}{liar}", self.faults);
        println!("debug: add --events FILE, then run tierce trace replay FILE");
        let (plan, failure) = if self.no_shrink {
            (plan.clone(), failure.clone())
        } else {
            eprintln!("minimizing the fault plan ...");
            shrink_plan(seed, plan, failure)
        };
        println!("the failure reproduces with {} faults:", plan.len());
        for (at, fault) in &plan {
            println!("  {at:>8} ms {fault:?}");
        }
        if let Err(failure) = run_plan(seed, &plan, true) {
            println!("last lines of the log:\n{}\n{}", log_tail(&failure.log), failure.message);
        } else {
            println!("(not reproducible with logging enabled: {})", failure.message);
        }
    }
}

fn run_and_write_log(
    seed: u64,
    plan: &FaultPlan,
    log_path: Option<&PathBuf>,
    until: Option<&str>,
) -> Result<Result<RunStats, RunFailure>> {
    let (result, log) = tierce_sim::simulation::run_with_log(seed, plan);
    let lines = log.lines();
    let mut text = String::new();
    for line in lines {
        text.push_str(line);
        text.push('\n');
        if until.is_some_and(|u| line.contains(u)) {
            break;
        }
    }
    match log_path {
        Some(path) if path.as_os_str() != "-" => {
            std::fs::write(path, text).with_context(|| format!("writing {}", path.display()))?;
        }
        _ => std::io::stdout().write_all(text.as_bytes())?,
    }
    Ok(result)
}

fn run_and_write_events(
    seed: u64,
    plan: &FaultPlan,
    path: &Path,
) -> Result<Result<RunStats, RunFailure>> {
    let (result, events) = tierce_sim::simulation::run_with_events(seed, plan);
    let file = File::create(path).with_context(|| format!("writing {}", path.display()))?;
    let mut writer = BufWriter::new(file);
    for e in &events {
        serde_json::to_writer(&mut writer, e).context("writing an event as JSON")?;
        writer.write_all(b"\n")?;
    }
    writer.flush()?;
    println!("{} events; next: tierce trace replay {}", events.len(), path.display());
    Ok(result)
}

fn accumulate_stats(total: &mut RunStats, stats: &RunStats) {
    total.virtual_time_ns += stats.virtual_time_ns;
    total.member_steps += stats.member_steps;
    total.grants += stats.grants;
    total.acked_writes += stats.acked_writes;
    for (kind, count) in &stats.faults_by_kind {
        let combined = total.faults_by_kind.entry(kind).or_default();
        combined.injected += count.injected;
        combined.while_ticket_held += count.while_ticket_held;
    }
}

fn format_summary(stats: &RunStats, elapsed: Duration) -> String {
    let virtual_s = stats.virtual_time_ns as f64 / 1e9;
    format!(
        "{virtual_s:.0} s of virtual time in {:.1} s ({:.0} x), {} steps, {} grants, {} \
         acknowledged decisions",
        elapsed.as_secs_f64(),
        virtual_s / elapsed.as_secs_f64(),
        stats.member_steps,
        stats.grants,
        stats.acked_writes,
    )
}

/// Prints how often each kind of fault was injected. Returns `false` if some kind was never
/// injected while a ticket was held. A run of fewer than 200 seeds always passes, because it may
/// miss a kind by chance.
fn report_fault_coverage(stats: &RunStats, seed_count: u64) -> bool {
    println!("{:<14} {:>8} {:>12}", "fault", "done", "while held");
    let mut uncovered = Vec::new();
    for kind in REQUIRED_FAULT_KINDS {
        let count = stats.faults_by_kind.get(kind).copied().unwrap_or_default();
        println!("{kind:<14} {:>8} {:>12}", count.injected, count.while_ticket_held);
        if count.while_ticket_held == 0 {
            uncovered.push(kind);
        }
    }
    if seed_count >= 200 && !uncovered.is_empty() {
        println!(
            "incomplete coverage: never injected while a ticket was held: {}",
            uncovered.join(", ")
        );
        return false;
    }
    true
}
