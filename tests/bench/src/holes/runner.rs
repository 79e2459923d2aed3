//! Runs scenarios against Tierce and booth, and aggregates the results.

use std::time::Duration;

use anyhow::Context as _;
use tierce_rig::booth::BoothCluster;
use tierce_rig::tierce::{self, ARBITRATOR, LeasePreset, TwoSiteRig, other_site};
use tierce_rig::{MonoTime, Random, StopBehavior, WitnessRun};

use super::catalog::{BoothScenario, LeaseLength, Scenario};
use crate::fault::{restore_network, sleep_ms};
use crate::table::to_ms;
use crate::testbed::Testbed;

pub(crate) const TICKET: &str = "web";
pub(crate) const BOOTH_TICKET: &str = "t0";

/// A run is retried if its fault ended before the other site took over.
const MAX_TAKEOVER_ATTEMPTS: usize = 4;

#[derive(Clone, Debug, Default)]
pub(crate) struct OverlapSummary {
    /// `None` if a run failed.
    pub(crate) max_overlap: Option<Duration>,
    /// The shortest time, over all runs, from the end of service at the old site to its start at
    /// the new one. Negative if they overlapped.
    pub(crate) min_handover_gap_ms: Option<f64>,
    /// Evidence that the fault took effect in the worst run, or the reason why a run failed.
    pub(crate) note: String,
}

impl OverlapSummary {
    fn add_run(&mut self, run: ScenarioRunResult) {
        self.min_handover_gap_ms =
            self.min_handover_gap_ms.into_iter().chain(run.handover_gap_ms).min_by(f64::total_cmp);
        if self.max_overlap.is_none_or(|longest| run.overlap >= longest) {
            (self.max_overlap, self.note) = (Some(run.overlap), run.note);
        }
    }
}

#[derive(Debug)]
struct ScenarioRunResult {
    overlap: Duration,
    handover_gap_ms: Option<f64>,
    note: String,
}

/// Time from the end of service at the old site to the first start at the new site after `from`.
/// Negative if the two overlapped.
fn handover_gap_ms(old: &[WitnessRun], new: &[WitnessRun], from: MonoTime) -> Option<f64> {
    let first = new.iter().map(|l| l.started_at).filter(|f| *f > from).min()?;
    let last = old.iter().filter(|l| l.started_at < first).map(|l| l.ended_at).max()?;
    Some(first.ms_since(last))
}

#[derive(Debug)]
pub(crate) struct TierceLab {
    pub(crate) cluster: TwoSiteRig,
    pub(crate) random: Random,
    pub(crate) run_index: usize,
    /// The member index of the site that held the ticket at `fault_at`. A scenario that needs a
    /// setup phase updates this field and `fault_at` just before it injects its fault.
    pub(crate) holder_at_fault: usize,
    pub(crate) fault_at: MonoTime,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct RunSettings<'a> {
    pub(crate) testbed: &'a Testbed,
    pub(crate) runs_per_scenario: usize,
    pub(crate) guards_enabled: bool,
}

pub(crate) fn run_against_tierce(
    settings: RunSettings<'_>,
    lease_length: LeaseLength,
    holes: impl Iterator<Item = &'static Scenario>,
) -> Vec<(&'static str, OverlapSummary)> {
    let mut lab = None;
    let summarize_runs = |hole: &'static Scenario| {
        let mut summary = OverlapSummary::default();
        for run_index in 0..settings.runs_per_scenario {
            match run_until_takeover(settings, lease_length, &mut lab, hole, run_index) {
                Ok(run) => summary.add_run(run),
                Err(e) => {
                    eprintln!(
                        "error: tierce {} {run_index}: {}",
                        hole.name,
                        format_error_chain(&e)
                    );
                    summary =
                        OverlapSummary { note: format_root_cause(&e), ..OverlapSummary::default() };
                    break;
                }
            }
        }
        (hole.name, summary)
    };
    holes.map(summarize_runs).collect()
}

/// Reuses the cluster in `lab`, or starts one. After an error the cluster is discarded, because its
/// state is unknown.
fn run_until_takeover(
    settings: RunSettings<'_>,
    lease_length: LeaseLength,
    lab: &mut Option<TierceLab>,
    hole: &'static Scenario,
    run_index: usize,
) -> anyhow::Result<ScenarioRunResult> {
    let mut current = match lab.take() {
        Some(lab) => lab,
        None => TierceLab::new(settings, lease_length).context("starting the cluster")?,
    };
    current.run_index = run_index;
    let preserve_files =
        |o: &mut TierceLab| format!("files in {}", o.cluster.keep_files().display());
    let mut found = None;
    for _ in 0..MAX_TAKEOVER_ATTEMPTS {
        found = current.run_scenario(hole).with_context(|| preserve_files(&mut current))?;
        if found.is_some() {
            break;
        }
        eprintln!("   tierce {} {run_index}: inconclusive without a takeover; retrying", hole.name);
    }
    let no_takeover = || {
        format!("no takeover in {MAX_TAKEOVER_ATTEMPTS} attempts; {}", preserve_files(&mut current))
    };
    let run = found.with_context(no_takeover)?;
    log_run("tierce", hole, run_index, &run);
    if !run.overlap.is_zero() {
        eprintln!("   OVERLAP; files are kept in {}", current.cluster.keep_files().display());
    }
    *lab = Some(current);
    Ok(run)
}

/// Keeps only the first line of each cause, because some errors embed whole logs.
fn format_error_chain(e: &anyhow::Error) -> String {
    let lines = e.chain().map(|e| e.to_string().lines().next().unwrap_or_default().to_owned());
    lines.collect::<Vec<_>>().join(": ")
}

fn format_root_cause(e: &anyhow::Error) -> String {
    e.root_cause().to_string().lines().next().unwrap_or_default().to_owned()
}

fn log_run(product: &str, hole: &Scenario, run_index: usize, run: &ScenarioRunResult) {
    let gap_ms = run.handover_gap_ms.map_or("-".to_owned(), |g| format!("{g:.1} ms"));
    let (number, name) = (hole.hole_number, hole.name);
    let overlap = to_ms(run.overlap);
    let note = &run.note;
    eprintln!(
        "   {product} {number:>2} {name} {run_index}: overlap {overlap:.1} ms, gap {gap_ms}  {note}"
    );
}

impl TierceLab {
    fn new(settings: RunSettings<'_>, lease_length: LeaseLength) -> anyhow::Result<Self> {
        let lease = match lease_length {
            LeaseLength::OneSecond => LeasePreset::METRO_FAST,
            LeaseLength::TenSeconds => LeasePreset::TEN_SECONDS,
        };
        let options = tierce::TwoSiteOptions {
            lease,
            has_private_disks: true,
            has_outsider_host: true,
            has_guard: settings.guards_enabled,
            ..settings.testbed.one_ticket_options(TICKET)
        };
        let cluster = TwoSiteRig::start(options)?;
        cluster.grant(TICKET, 0)?;
        Ok(Self {
            cluster,
            random: settings.testbed.seeded_rng(64 + lease_length as u64),
            run_index: 0,
            holder_at_fault: 0,
            fault_at: MonoTime::now(),
        })
    }

    /// Returns `None` if the other site did not take over, since no overlap was possible then.
    fn run_scenario(&mut self, hole: &Scenario) -> anyhow::Result<Option<ScenarioRunResult>> {
        let holder = self.cluster.wait_for_stable_holder(TICKET).context("before the fault")?;
        std::thread::sleep(self.random.duration_up_to(self.cluster.options().lease.promise / 4));
        let from = MonoTime::now();
        (self.holder_at_fault, self.fault_at) = (holder, from);
        let note = (hole.run_tierce)(self, holder)?;
        self.clear_faults()?;
        let recovered = self.cluster.wait_for_stable_holder(TICKET);
        let overlap = self.cluster.overlap_since(TICKET, from);
        if let Err(e) = recovered {
            return Err(e)
                .with_context(|| format!("the cluster did not recover; overlap {overlap:?}"));
        }
        let witness_runs = self.cluster.witness_runs(TICKET);
        let gap_ms = handover_gap_ms(
            &witness_runs[self.holder_at_fault],
            &witness_runs[other_site(self.holder_at_fault)],
            self.fault_at,
        );
        Ok(gap_ms.is_some().then_some(ScenarioRunResult { overlap, handover_gap_ms: gap_ms, note }))
    }

    /// Restores the network, stop actions, disks and daemons, whichever scenario ran before.
    fn clear_faults(&mut self) -> anyhow::Result<()> {
        restore_network(&self.cluster);
        for site in 0..ARBITRATOR {
            self.cluster.witness(site, TICKET).set_stop_behavior(StopBehavior::Immediate)?;
        }
        for member in 0..=ARBITRATOR {
            if let Some(disk) = self.cluster.disk(member) {
                disk.thaw();
                disk.remove_filler()?;
            }
            if !self.cluster.is_daemon_running(member) {
                self.cluster.start_daemon(member)?;
            }
        }
        Ok(())
    }
}

#[derive(Debug)]
pub(crate) struct BoothLab {
    pub(crate) booth: BoothCluster,
    pub(crate) random: Random,
}

pub(crate) fn run_against_booth(
    settings: RunSettings<'_>,
    holes: impl Iterator<Item = &'static Scenario>,
) -> Vec<(&'static str, OverlapSummary)> {
    let (testbed, mut summaries) = (settings.testbed, Vec::new());
    for hole in holes.filter(|_| testbed.is_booth_enabled()) {
        let BoothScenario::Runnable(options, scenario) = hole.booth_scenario else { continue };
        let mut summary = OverlapSummary::default();
        let result = (|| -> anyhow::Result<()> {
            let booth = BoothCluster::new(testbed.with_link_delay(options(testbed.seed)))?;
            let mut lab = BoothLab { booth, random: testbed.seeded_rng(65) };
            for run_index in 0..settings.runs_per_scenario {
                let overlap = scenario(&mut lab)?;
                let [a, b] = lab.booth.granted_intervals(BOOTH_TICKET, MonoTime::now());
                let gap_ms = handover_gap_ms(&a, &b, MonoTime(0));
                let no_takeover = || "the other site never got the ticket".to_owned();
                let note = gap_ms.map_or_else(no_takeover, |_| String::new());
                let run = ScenarioRunResult { overlap, handover_gap_ms: gap_ms, note };
                log_run("booth", hole, run_index, &run);
                summary.add_run(run);
            }
            Ok(())
        })();
        if let Err(e) = result {
            eprintln!("error: booth {}: {}", hole.name, format_error_chain(&e));
            summary = OverlapSummary { note: format_root_cause(&e), ..OverlapSummary::default() };
        }
        summaries.push((hole.name, summary));
    }
    summaries
}

impl BoothLab {
    /// Grants the ticket to site 0, then sleeps to a random phase of the renewal cycle.
    pub(crate) fn reset_and_grant(&mut self) -> anyhow::Result<()> {
        self.booth.reset_and_start()?;
        self.booth.grant(0, BOOTH_TICKET)?;
        sleep_ms(300);
        std::thread::sleep(self.random.duration_up_to(self.booth.options().expire / 2));
        Ok(())
    }

    /// The time so far for which both sites had the ticket recorded as granted.
    pub(crate) fn grant_overlap(&self) -> Duration {
        self.booth.grant_overlap(BOOTH_TICKET, MonoTime::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NANOS_PER_MS: u64 = 1_000_000;

    fn witness_run_between_ms(from: u64, to: u64) -> WitnessRun {
        WitnessRun {
            started_at: MonoTime(from * NANOS_PER_MS),
            ended_at: MonoTime(to * NANOS_PER_MS),
        }
    }

    #[test]
    fn gap_spans_last_stop_to_first_start_after_fault() {
        let old = [
            witness_run_between_ms(0, 10),
            witness_run_between_ms(20, 40),
            witness_run_between_ms(90, 95),
        ];
        let new = [witness_run_between_ms(12, 18), witness_run_between_ms(45, 80)];
        assert_eq!(handover_gap_ms(&old, &new, MonoTime(30 * NANOS_PER_MS)), Some(5.0));
        assert_eq!(
            handover_gap_ms(&old, &new, MonoTime(50 * NANOS_PER_MS)),
            None,
            "no start after the fault"
        );
        assert_eq!(
            handover_gap_ms(&old, &[witness_run_between_ms(35, 80)], MonoTime(30 * NANOS_PER_MS)),
            Some(-5.0),
            "overlap"
        );
    }

    #[test]
    fn summary_keeps_max_overlap_and_min_gap() {
        let mut summary = OverlapSummary::default();
        for (overlap, gap_ms) in [(0, Some(7.0)), (3, None), (1, Some(4.0))] {
            let overlap = Duration::from_millis(overlap);
            summary.add_run(ScenarioRunResult {
                overlap,
                handover_gap_ms: gap_ms,
                note: String::new(),
            });
        }
        assert_eq!(summary.max_overlap, Some(Duration::from_millis(3)));
        assert_eq!(summary.min_handover_gap_ms, Some(4.0));
    }
}
