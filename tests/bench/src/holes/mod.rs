//! Tests both booth and Tierce for twelve known safety holes of booth. A hole is a situation in
//! which two sites can hold the same ticket at once.
//!
//! Tierce's overlap comes from the witness, which records what actually ran. booth's comes from the
//! grants that its sites wrote. To rule out vacuous passes, a Tierce run counts only if the fault
//! demonstrably took effect and the other site took over.
//!
//! `catalog` lists the scenarios, `runner` executes them, and `markdown` renders the published
//! table. The other modules implement the scenarios.

mod catalog;
mod clocks;
mod faults;
mod markdown;
mod operators;
mod restarts;
mod runner;
mod spoofing;
mod writes;

use std::path::PathBuf;

use tierce_rig::{install_signal_cleanup, unshare_mounts};

use crate::report::ReportOptions;
use crate::table::{Table, to_ms};
use crate::testbed::{Testbed, ensure_root};
use catalog::{BoothScenario, LeaseLength, SCENARIOS, Scenario};
use runner::{OverlapSummary, RunSettings};

/// Options of `holes`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    report: ReportOptions,
    /// Test only the holes with these numbers (1 to 12).
    #[arg(long, value_name = "N", value_delimiter = ',')]
    only: Vec<u8>,
    /// Number of runs per scenario.
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Replace the table between the markers in this Markdown file with the results.
    #[arg(long, value_name = "FILE")]
    markdown: Option<PathBuf>,
    /// Disable Tierce's guards to verify that the witness detects an overlap. The run should fail.
    #[arg(long)]
    no_guards: bool,
    /// Skip the comparison with booth.
    #[arg(long)]
    no_peer: bool,
    /// Seed for fault timing and packet loss, to reproduce a run.
    #[arg(long)]
    seed: Option<u64>,
}

/// `booth_summary` is `None` if the scenario was not run against booth.
#[derive(Debug)]
struct ScenarioOutcome {
    scenario: &'static Scenario,
    tierce_summary: OverlapSummary,
    booth_summary: Option<OverlapSummary>,
}

pub(crate) fn run_benchmark(options: &Options) -> anyhow::Result<bool> {
    ensure_root()?;
    unshare_mounts()?;
    install_signal_cleanup()?;
    anyhow::ensure!(options.runs > 0, "--runs must be at least 1");
    let is_selected =
        |h: &&Scenario| options.only.is_empty() || options.only.contains(&h.hole_number);
    let scenarios: Vec<&'static Scenario> = SCENARIOS.iter().filter(is_selected).collect();
    anyhow::ensure!(!scenarios.is_empty(), "--only: the holes are numbered 1 to 12");
    let page = options.markdown.as_deref().map(markdown::MarkdownPage::open).transpose()?;
    let testbed = Testbed::new(options.seed, options.no_peer)?;
    eprintln!(
        "== {} scenarios, {} runs each, both products at once",
        scenarios.len(),
        options.runs
    );
    let settings = RunSettings {
        testbed: &testbed,
        runs_per_scenario: options.runs,
        guards_enabled: !options.no_guards,
    };
    let outcomes = run_scenarios(settings, &scenarios)?;
    let table = build_overlap_table(&outcomes, options.runs);
    println!("{}\n", testbed.host_info);
    let passed = options
        .report
        .print_and_check_limits(&table, &table.to_json_with_host(&testbed.host_info)?)?;
    if let Some(page) = page {
        page.write_results(&testbed.host_info, &outcomes)?;
    }
    Ok(passed)
}

/// Uses one thread per product and lease length, because the scenarios mostly sleep.
fn run_scenarios(
    settings: RunSettings<'_>,
    scenarios: &[&'static Scenario],
) -> anyhow::Result<Vec<ScenarioOutcome>> {
    let with_lease = |lease_length| {
        scenarios.iter().copied().filter(move |h: &&Scenario| h.lease_length == lease_length)
    };
    let panicked = |_| anyhow::anyhow!("a lab panicked");
    let (tierce, peers) = std::thread::scope(|scope| {
        let lanes = [LeaseLength::OneSecond, LeaseLength::TenSeconds].map(|lease_length| {
            let (tierce, booth) = (with_lease(lease_length), with_lease(lease_length));
            let tierce =
                scope.spawn(move || runner::run_against_tierce(settings, lease_length, tierce));
            let booth = scope.spawn(move || runner::run_against_booth(settings, booth));
            (tierce, booth)
        });
        let (mut tierce, mut peers) = (Vec::new(), Vec::new());
        for (handle, booth) in lanes {
            tierce.extend(handle.join().map_err(panicked)?);
            peers.extend(booth.join().map_err(panicked)?);
        }
        anyhow::Ok((tierce, peers))
    })?;
    let find_summary = |summaries: &[(&'static str, OverlapSummary)], scenario: &Scenario| {
        summaries.iter().find(|(name, _)| *name == scenario.name).map(|(_, f)| f.clone())
    };
    let outcome = |scenario: &&'static Scenario| {
        let tierce = find_summary(&tierce, scenario).unwrap_or_default();
        ScenarioOutcome {
            scenario,
            tierce_summary: tierce,
            booth_summary: find_summary(&peers, scenario),
        }
    };
    Ok(scenarios.iter().map(outcome).collect())
}

fn build_overlap_table(outcomes: &[ScenarioOutcome], runs: usize) -> Table {
    let mut table = Table::default();
    for ScenarioOutcome { scenario, tierce_summary: tierce, booth_summary: booth } in outcomes {
        let name = format!("hole.{:02}-{}", scenario.hole_number, scenario.name);
        let booth_overlap = booth.as_ref().and_then(|p| p.max_overlap).map(to_ms);
        let row =
            table.add_row(name, "ms", tierce.max_overlap.map(to_ms), booth_overlap).set_limit(0.0);
        let booth_note = match (scenario.booth_scenario, booth) {
            (BoothScenario::NotApplicable(reason), _) => {
                format!("; booth: not shown here: {reason}")
            }
            (BoothScenario::Runnable(..), Some(p)) if !p.note.is_empty() => {
                format!("; booth: {}", p.note)
            }
            (BoothScenario::Runnable(..), _) => String::new(),
        };
        row.set_note(format!("greatest of {runs}; {}{booth_note}", tierce.note));
    }
    table
}
