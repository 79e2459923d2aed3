//! Differential test of Tierce's scheduler against Pacemaker's `crm_simulate`, called the *peer*.
//!
//! This covers inputs that Pacemaker's own regression suite lacks. `generate` or `events` derives
//! CIBs from a seed, `simulator` runs both programs on them, and `compare` checks actions, order
//! and final status. Disagreements are classified by `known` or minimized by `shrink`, and `stats`
//! reports the totals. Past disagreements are kept as regression cases by `recorded`.

mod compare;
mod events;
mod generate;
#[cfg(test)]
mod invariants;
mod known;
mod recorded;
mod shrink;
mod simulator;
mod stats;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context as _, Result};
use clap::{Parser, ValueEnum};
use tierce_tests::random::Random;

use compare::{PlanDiff, compare_plans};
use events::EventScenario;
use generate::FeatureTier;
use known::KnownDifference;
use simulator::{SimulationFailure, SimulationOutput, Simulator};
use stats::{AgreementStats, CaseLabel, ComparisonVerdict};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum CibSource {
    /// One random CIB per seed.
    Random,
    /// Realistic clusters under random events, with ten consecutive states per seed.
    Events,
}

/// Compare Tierce's scheduler with Pacemaker's crm_simulate on generated CIBs.
#[derive(Debug, Parser)]
#[command(
    name = "tierce-conformance",
    version,
    after_help = "Exit codes: 0 the agreement reaches --bar; 1 it is lower, or Tierce crashed or \
         hung; 2 the comparison could not run."
)]
struct Args {
    /// How CIBs are generated. With `events`, agreement means the same final state, and any second
    /// primary, missing fence or missing stop fails the run.
    #[arg(long, value_enum, default_value = "random")]
    source: CibSource,
    /// Number of seeds to test.
    #[arg(long, default_value_t = 1_000)]
    cases: u64,
    /// First of the consecutive seeds.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Feature tiers: 1 primitives, 2 adds groups and clones, 3 adds all other generated features.
    #[arg(long, value_delimiter = ',', default_value = "1,2,3")]
    tiers: Vec<u8>,
    /// Minimum agreement in percent.
    #[arg(long = "bar", value_name = "PERCENT", default_value_t = 99.0)]
    min_agreement: f64,
    /// Tierce's command [default: `tierce crm-simulate`, next to this program].
    #[arg(long = "ours", num_args = 1.., value_terminator = ";")]
    tierce_command: Option<Vec<std::ffi::OsString>>,
    /// Pacemaker's command.
    #[arg(long = "peer", num_args = 1.., value_terminator = ";", default_value = "crm_simulate")]
    peer_command: Vec<std::ffi::OsString>,
    /// Save each disagreement here: the CIB, its minimized version and the plan differences.
    #[arg(long = "keep", value_name = "DIR")]
    disagreement_dir: Option<PathBuf>,
    /// Do not minimize the saved CIBs.
    #[arg(long)]
    no_shrink: bool,
    /// Print the CIB for --seed and the first of --tiers, then exit.
    #[arg(long = "show")]
    print_cib: bool,
    /// Record Pacemaker's plan for each `NAME.xml` in this directory as `NAME.seen`, then exit.
    #[arg(long = "see", value_name = "DIR")]
    record_dir: Option<PathBuf>,
    /// Number of worker threads.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
}

/// Changing this formula would change the CIB of every seed, and so invalidate the recorded seeds
/// and agreement limits.
fn seeded_rng(seed: u64) -> Random {
    Random::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x5eed)
}

fn main() -> ExitCode {
    let args = Args::parse();
    match run(&args) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(e) => {
            eprintln!("error: {e:#}");
            ExitCode::from(2)
        }
    }
}

struct DifferentialTest<'a> {
    args: &'a Args,
    pacemaker: Simulator,
    tierce: Simulator,
}

fn run(args: &Args) -> Result<bool> {
    anyhow::ensure!(!args.tiers.is_empty(), "--tiers needs at least one tier");
    for t in &args.tiers {
        anyhow::ensure!((1..=3).contains(t), "there is no tier {t}; there are 1, 2 and 3");
    }
    if args.print_cib {
        let cib = match args.source {
            CibSource::Random => generate::random_cib(args.seed, FeatureTier(args.tiers[0])),
            CibSource::Events => EventScenario::from_seed(args.seed).cib_xml(),
        };
        println!("{cib}");
        return Ok(true);
    }
    if let Some(record_dir) = &args.record_dir {
        return recorded::record_pacemaker_plans(
            &Simulator::new(args.peer_command.clone()),
            record_dir,
        )
        .map(|()| true);
    }
    let ours = if let Some(command) = &args.tierce_command {
        command.clone()
    } else {
        let exe = std::env::current_exe()?;
        let dir = exe.parent().context("the executable has no parent directory")?;
        vec![dir.join("tierce").into(), "crm-simulate".into()]
    };
    let test = DifferentialTest {
        args,
        pacemaker: Simulator::new(args.peer_command.clone()),
        tierce: Simulator::new(ours),
    };
    if let Some(dir) = &args.disagreement_dir {
        fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
    }
    let stats = Mutex::new(AgreementStats::default());
    let next_seed = AtomicU64::new(args.seed);
    let started_at = Instant::now();
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..args.jobs.max(1))
            .map(|_| scope.spawn(|| test.run_worker(&next_seed, &stats, started_at)))
            .collect();
        workers.into_iter().try_for_each(|w| {
            w.join().unwrap_or_else(|_| Err(anyhow::anyhow!("a thread of this program panicked")))
        })
    })?;
    let stats = stats.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
    Ok(stats.print_report_and_judge_run(args.source, args.min_agreement, started_at.elapsed()))
}

impl DifferentialTest<'_> {
    fn run_worker(
        &self,
        next_seed: &AtomicU64,
        stats: &Mutex<AgreementStats>,
        started_at: Instant,
    ) -> Result<()> {
        let dir = tempfile::tempdir()?;
        loop {
            let seed = next_seed.fetch_add(1, Ordering::Relaxed);
            if seed >= self.args.seed + self.args.cases {
                return Ok(());
            }
            let record = |case: &CaseLabel, verdict: ComparisonVerdict| {
                let mut stats = stats.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
                stats.record_verdict(case, verdict);
                stats.print_progress_if_due(started_at.elapsed());
            };
            match self.args.source {
                CibSource::Random => {
                    let tier = self.args.tiers[(seed % self.args.tiers.len() as u64) as usize];
                    let (name, group) = (seed.to_string(), format!("tier {tier}"));
                    let case = CaseLabel { name, report_group: group, event_suffix: String::new() };
                    let cib = generate::random_cib(seed, FeatureTier(tier));
                    let peer = self.pacemaker.simulate(&cib, dir.path(), "peer")?;
                    record(
                        &case,
                        self.compare_and_classify_case(&case, &cib, peer.as_ref(), dir.path())?,
                    );
                }
                CibSource::Events => self.run_scenario(seed, dir.path(), record)?,
            }
        }
    }

    /// Checks each state of the scenario. Ends early if Pacemaker fails to simulate one.
    fn run_scenario(
        &self,
        seed: u64,
        dir: &Path,
        record: impl Fn(&CaseLabel, ComparisonVerdict),
    ) -> Result<()> {
        let mut scenario = EventScenario::from_seed(seed);
        for n in 0..events::STATES_PER_SCENARIO {
            let cib = scenario.cib_xml();
            let case = CaseLabel {
                name: format!("{seed}-{n}"),
                report_group: scenario.cluster_name.to_owned(),
                event_suffix: format!(", {}", scenario.last_event),
            };
            let peer = self.pacemaker.simulate(&cib, dir, "peer")?;
            record(&case, self.compare_and_classify_case(&case, &cib, peer.as_ref(), dir)?);
            let Ok(mut peer) = peer else { return Ok(()) };
            let failure = scenario.maybe_pick_failing_action(&peer.graph_xml)?;
            if failure.is_some() {
                match self.pacemaker.simulate_with_failing_action(
                    &cib,
                    dir,
                    "peer",
                    failure.as_deref(),
                )? {
                    Ok(other) => peer = other,
                    Err(_) => return Ok(()),
                }
            }
            scenario.advance_to_next_state(&peer.resulting_cib, failure)?;
        }
        Ok(())
    }

    /// Compares Tierce's plan for `cib` with Pacemaker's result `peer`. A disagreement that is not
    /// a known difference is saved if `--keep` is given.
    fn compare_and_classify_case(
        &self,
        case: &CaseLabel,
        cib: &str,
        peer: Result<&SimulationOutput, &SimulationFailure>,
        dir: &Path,
    ) -> Result<ComparisonVerdict> {
        let verdict = self.run_tierce_and_compare(peer, cib, dir)?;
        let ComparisonVerdict::Differs(diff) = &verdict else { return Ok(verdict) };
        if let Some(known) = self.find_known_difference(cib, dir)? {
            return Ok(ComparisonVerdict::KnownDifference(known));
        }
        self.save_disagreement(case, cib, diff, dir)?;
        Ok(verdict)
    }

    fn run_both_and_compare(&self, cib: &str, dir: &Path) -> Result<ComparisonVerdict> {
        let peer = self.pacemaker.simulate(cib, dir, "peer")?;
        self.run_tierce_and_compare(peer.as_ref(), cib, dir)
    }

    /// `peer` is the result that Pacemaker gave for the same `cib`. If Pacemaker failed, Tierce is
    /// not run.
    fn run_tierce_and_compare(
        &self,
        peer: Result<&SimulationOutput, &SimulationFailure>,
        cib: &str,
        dir: &Path,
    ) -> Result<ComparisonVerdict> {
        let peer = match peer {
            Ok(output) => output,
            Err(SimulationFailure::Refused(reason) | SimulationFailure::Crashed(reason)) => {
                return Ok(ComparisonVerdict::PacemakerFailed(reason.clone()));
            }
            Err(SimulationFailure::TimedOut) => {
                return Ok(ComparisonVerdict::PacemakerFailed("timed out".to_owned()));
            }
        };
        Ok(match self.tierce.simulate(cib, dir, "ours")? {
            Ok(ours) => {
                let difference = compare_plans(peer, &ours)?;
                match difference.most_severe_kind() {
                    None => ComparisonVerdict::Same,
                    Some(_) => ComparisonVerdict::Differs(difference),
                }
            }
            Err(SimulationFailure::Refused(reason)) => ComparisonVerdict::RefusedByTierce(reason),
            Err(SimulationFailure::Crashed(reason)) => ComparisonVerdict::CrashedOrHung(reason),
            Err(SimulationFailure::TimedOut) => {
                ComparisonVerdict::CrashedOrHung("timed out".to_owned())
            }
        })
    }

    /// Returns the first known difference for which both schedulers agree once its cause is removed
    /// from `cib`.
    fn find_known_difference(&self, cib: &str, dir: &Path) -> Result<Option<KnownDifference>> {
        for known in KnownDifference::ALL {
            let Some(changed) = known.remove_cause_from_cib(cib)? else { continue };
            let agree = match self.run_both_and_compare(&changed, dir)? {
                ComparisonVerdict::Same => true,
                // Monitors and probes always differ with guest nodes, so compare only the final
                // status.
                ComparisonVerdict::Differs(diff) => {
                    known == KnownDifference::GuestInMaintenance && diff.has_same_final_status()
                }
                _ => false,
            };
            if agree {
                return Ok(Some(known));
            }
        }
        Ok(None)
    }

    /// Does nothing without `--keep`. Also saves a minimized CIB, unless `--no-shrink` is given.
    fn save_disagreement(
        &self,
        case: &CaseLabel,
        cib: &str,
        diff: &PlanDiff,
        dir: &Path,
    ) -> Result<()> {
        let Some(target_dir) = &self.args.disagreement_dir else { return Ok(()) };
        let kind = diff.most_severe_kind();
        let original = diff.format_lines();
        let CaseLabel { name, report_group: group, event_suffix: event } = case;
        let mut lines = vec![format!("seed {name}, {group}{event}: {kind:?}")];
        lines.extend(original.iter().cloned());
        fs::write(target_dir.join(format!("{name}.xml")), cib)?;
        if !self.args.no_shrink {
            let small = shrink::shrink_cib(cib, |text| {
                let verdict = self.run_both_and_compare(text, dir)?;
                // The smaller CIB must still show part of the original disagreement.
                let overlaps =
                    |diff: &PlanDiff| diff.format_lines().iter().any(|l| original.contains(l));
                Ok(matches!(
                    verdict,
                    ComparisonVerdict::Differs(diff)
                        if diff.most_severe_kind() == kind && overlaps(&diff)
                ))
            })?;
            if let ComparisonVerdict::Differs(diff) = self.run_both_and_compare(&small, dir)? {
                lines.push("minimized:".to_owned());
                lines.extend(diff.format_lines());
            }
            fs::write(target_dir.join(format!("{name}-small.xml")), small)?;
        }
        fs::write(target_dir.join(format!("{name}.txt")), lines.join("\n") + "\n")?;
        Ok(())
    }
}
