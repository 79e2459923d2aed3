//! `tierce-mutants`: breaks one rule at a time and checks that a test detects the violation.
//!
//! A mutant breaks a rule in a real state machine (`tierce_ticket::mutants`,
//! `tierce_enforcement::mutants`), or in the model checker's stand-in for the code that drives the
//! protocol (`tierce_model::mutant`). The run fails if a mutant survives, that is, goes undetected.

mod assignments;
mod detector;
mod report;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Parser;
use detector::{
    DETECTION_TIMEOUT, MutantDetection, MutantDetector, detect_with_model, detect_with_site_sim,
};
use tierce_enforcement::mutants::Bug as SiteBug;
use tierce_lending::mutants::Bug as LendingBug;
use tierce_model::catalog::AnyModelScope;
use tierce_model::mutant::Mutant;
use tierce_sim::rule_tests;
use tierce_ticket::mutants::Bug;

/// The IDs of the rules and timing inequalities in docs/explanation/protocol.md, plus three
/// containment rules (C3, C4, C6) and four of DRBD. The run fails if no mutant breaks one of them.
/// Inequality I4 is omitted because `tierce-link` tests it.
const RULES_REQUIRING_MUTANTS: [&str; 52] = [
    "R1", "R2", "R3", "R4", "R5a", "R5b", "R5c", "R5d", "R6", "R7", "R8", "R9", "R10", "R11",
    "R12", "R13", "R14", "R15", "R16", "R17", "R18", "R19", "R20", "R21", "I1", "I2", "I3", "I5",
    "D1", "D2", "D3", "D4", "D5", "D6", "D7", "D8", "D9", "D10", "O4", "C3", "C4", "C6", "S3",
    "S1", "S4", "B1", "B2", "B3", "B4", "L1", "L3", "L4",
];
/// Selects the mutants that `--canary` runs, by their own name or by the name of their rule test.
/// They are easy to detect, so a survivor means that the detectors are broken.
const CANARY_MUTANT_SELECTORS: [&str; 3] =
    ["votes-early", "promise-after-vote", "a leader that receives nothing steps down"];

/// Runs each mutant. The exit code is 1 if one survives.
#[derive(Debug, Parser)]
#[command(name = "tierce-mutants", version)]
struct Args {
    /// Runs only the mutant with this name.
    #[arg(long, value_name = "BUG")]
    only: Option<String>,
    /// Lists each mutant with the rule that it breaks and the test that must detect it.
    #[arg(long)]
    list: bool,
    /// Runs only a few mutants, to check that the model checker and the simulator work.
    #[arg(long)]
    canary: bool,
    /// Tries every detector on each protocol mutant, with this time limit for each search.
    /// Survivors do not fail the run.
    #[arg(long, value_name = "SECONDS")]
    explore: Option<u64>,
    /// With --explore: tries only the model scopes whose names contain this text.
    #[arg(long, value_name = "TEXT", requires = "explore")]
    scopes: Option<String>,
    /// Writes the result table into this Markdown file, between its "mutants: begin" and "mutants:
    /// end" comments.
    #[arg(long, value_name = "FILE")]
    page: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum AnyMutant {
    /// A bug in the ticket protocol, `tierce_ticket`.
    Protocol(Bug),
    /// A bug in the model's stand-in for the code that drives the protocol core.
    ModelDriver(Mutant),
    /// A bug in how one machine starts and stops its resources, `tierce_enforcement`.
    Enforcement(SiteBug),
    /// A bug in the rules for borrowers, `tierce_lending`.
    Lending(LendingBug),
}

impl AnyMutant {
    fn all() -> Vec<Self> {
        let core = Bug::ALL.iter().map(|b| Self::Protocol(*b));
        let core = core.chain(SiteBug::ALL.iter().map(|b| Self::Enforcement(*b)));
        let core = core.chain(LendingBug::ALL.iter().map(|b| Self::Lending(*b)));
        core.chain(Mutant::ALL.iter().map(|m| Self::ModelDriver(*m))).collect()
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Protocol(b) => b.name(),
            Self::Enforcement(b) => b.name(),
            Self::Lending(b) => b.name(),
            Self::ModelDriver(m) => m.cli_name(),
        }
    }
    pub(crate) fn broken_rules(self) -> &'static str {
        match self {
            Self::Protocol(b) => b.rule(),
            Self::Enforcement(b) => b.rule(),
            Self::Lending(b) => b.rule(),
            Self::ModelDriver(m) => m.rule(),
        }
    }
    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::Protocol(b) => b.description(),
            Self::Enforcement(b) => b.description(),
            Self::Lending(b) => b.description(),
            Self::ModelDriver(m) => m.description(),
        }
    }

    fn detector_name(self) -> String {
        match self {
            Self::Protocol(b) => match assignments::detector_for(b) {
                MutantDetector::ModelScope(s) => format!("model, scope {s}"),
                MutantDetector::ScriptedTest(d) => format!("simulator, {d}"),
                MutantDetector::RandomFaults => "simulator, random faults".to_owned(),
            },
            Self::Enforcement(_) => detector::SITE_SIM_DETECTOR_NAME.to_owned(),
            Self::Lending(_) => format!("model, scope {}", tierce_model::lending::SCOPE_NAME),
            Self::ModelDriver(m) => format!("model, scope {}", m.scope()),
        }
    }

    fn detect(self) -> Option<MutantDetection> {
        match self {
            Self::Protocol(b) => assignments::detector_for(b).detect(b, DETECTION_TIMEOUT),
            Self::Enforcement(b) => detect_with_site_sim(b),
            Self::Lending(b) => {
                let scope = AnyModelScope::find_by_name(tierce_model::lending::SCOPE_NAME)?;
                tierce_lending::mutants::activate(Some(b));
                let found = detect_with_model(&scope, None, DETECTION_TIMEOUT);
                tierce_lending::mutants::activate(None);
                found
            }
            Self::ModelDriver(m) => {
                detect_with_model(&m.detecting_scope(), Some(m), DETECTION_TIMEOUT)
            }
        }
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    detector::install_panic_hook();
    match run_mutants(&args) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(e) => {
            eprintln!("error: {e:#}");
            ExitCode::from(64)
        }
    }
}

fn run_mutants(args: &Args) -> Result<bool> {
    let mut mutants = AnyMutant::all();
    let covered: BTreeSet<&str> =
        mutants.iter().flat_map(|mutant| mutant.broken_rules().split(", ")).collect();
    let uncovered: Vec<&&str> =
        RULES_REQUIRING_MUTANTS.iter().filter(|r| !covered.contains(**r)).collect();
    if !uncovered.is_empty() {
        bail!("no mutant breaks {uncovered:?}");
    }
    if let Some(only) = &args.only {
        mutants.retain(|mutant| mutant.name() == only);
        if mutants.is_empty() {
            bail!("unknown mutant {only}; see tierce-mutants --list");
        }
    }
    if args.canary {
        let is_canary = |mutant: &AnyMutant| {
            CANARY_MUTANT_SELECTORS.contains(&mutant.name())
                || CANARY_MUTANT_SELECTORS.iter().any(|c| mutant.detector_name().ends_with(c))
        };
        mutants.retain(is_canary);
    }
    if args.list {
        for mutant in mutants {
            println!(
                "{:<26} {:<13} {}",
                mutant.name(),
                mutant.broken_rules(),
                mutant.detector_name()
            );
        }
        return Ok(true);
    }
    if let Some(seconds) = args.explore {
        try_all_detectors(&mutants, args.scopes.as_deref(), Duration::from_secs(seconds));
        return Ok(true);
    }
    let mut rows = Vec::new();
    for mutant in mutants {
        let detection = mutant.detect();
        match &detection {
            Some(f) => println!(
                "{:<26} {:<13} {:>7.1} s  {}: {} ({})",
                mutant.name(),
                mutant.broken_rules(),
                f.elapsed.as_secs_f64(),
                f.detector_name,
                f.violation,
                f.search_effort
            ),
            None => println!(
                "{:<26} {:<13} SURVIVED {}",
                mutant.name(),
                mutant.broken_rules(),
                mutant.detector_name()
            ),
        }
        rows.push((mutant, detection));
    }
    let survived = rows.iter().filter(|(_, f)| f.is_none()).count();
    println!("{} mutants, {} found, {survived} survived", rows.len(), rows.len() - survived);
    if let Some(path) = &args.page {
        report::update_result_table(path, &rows)?;
    }
    Ok(survived == 0)
}

fn try_all_detectors(mutants: &[AnyMutant], scope_filter: Option<&str>, timeout: Duration) {
    let print_detection = |f: Option<MutantDetection>| {
        if let Some(f) = f {
            println!(
                "   {:<52} {:>6.1} s  {} ({})",
                f.detector_name,
                f.elapsed.as_secs_f64(),
                f.violation,
                f.search_effort
            );
        }
    };
    for mutant in mutants {
        let AnyMutant::Protocol(bug) = *mutant else { continue };
        println!("{} ({})", bug.name(), bug.rule());
        let scopes = AnyModelScope::all(false);
        let chosen = scopes.iter().filter(|s| scope_filter.is_none_or(|o| s.name().contains(o)));
        chosen.for_each(|s| {
            print_detection(MutantDetector::ModelScope(s.name()).detect(bug, timeout));
        });
        if scope_filter.is_none() {
            for test in rule_tests::RULE_TESTS {
                print_detection(MutantDetector::ScriptedTest(test.name).detect(bug, timeout));
            }
            print_detection(MutantDetector::RandomFaults.detect(bug, timeout));
        }
    }
}
