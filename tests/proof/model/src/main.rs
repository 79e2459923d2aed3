//! Runs the model: all scopes, one of them, or the mutants.

use std::num::NonZeroUsize;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use tierce_model::catalog::AnyModelScope;
use tierce_model::check::{ModelCheckReport, SearchOptions, SearchOrder};
use tierce_model::mutant::Mutant;

/// Model-checks the ticket protocol.
#[derive(Parser)]
struct Options {
    /// Checks only this scope.
    #[arg(long)]
    scope: Option<String>,
    /// Uses larger scopes, which take hours.
    #[arg(long)]
    large: bool,
    /// Checks that this mutant is detected, and prints the counterexample.
    #[arg(long)]
    mutant: Option<String>,
    /// Checks that every mutant is detected.
    #[arg(long)]
    mutants: bool,
    /// Fails a scope as incomplete after this many seconds.
    #[arg(long = "seconds", default_value_t = 3600)]
    timeout_secs: u64,
    /// Stops each scope after this many generated states. Passes if no violation was found by then.
    #[arg(long = "states", value_name = "N")]
    max_states: Option<NonZeroUsize>,
    /// The search order. Breadth-first gives the shortest counterexample.
    #[arg(long, value_enum, default_value = "depth")]
    search: SearchOrder,
    /// The number of checker threads.
    #[arg(long, default_value_t = 2)]
    threads: usize,
}

impl Options {
    fn search_options(&self) -> SearchOptions {
        SearchOptions {
            order: self.search,
            threads: self.threads,
            timeout: Duration::from_secs(self.timeout_secs),
            max_states: self.max_states,
        }
    }
}

fn main() -> ExitCode {
    let options = Options::parse();
    let check = |mutants: &[Mutant], trace| {
        let timeout = Duration::from_mins(10);
        verify_mutants_detected(
            mutants,
            SearchOptions {
                order: SearchOrder::Breadth,
                threads: options.threads,
                timeout,
                max_states: None,
            },
            trace,
        )
    };
    if let Some(mutant_name) = &options.mutant {
        let Some(mutant) = Mutant::find_by_name(mutant_name) else {
            let all: Vec<&str> = Mutant::ALL.iter().map(|mutant| mutant.cli_name()).collect();
            eprintln!("there is no mutant {mutant_name}; there are: {}", all.join(", "));
            return ExitCode::from(64);
        };
        return check(&[mutant], true);
    }
    if options.mutants {
        return check(Mutant::ALL, false);
    }
    let all = AnyModelScope::all(options.large);
    let chosen: Vec<_> = all
        .iter()
        .filter(|scope| options.scope.as_ref().is_none_or(|n| n == scope.name()))
        .collect();
    if chosen.is_empty() {
        let names: Vec<&str> = all.iter().map(AnyModelScope::name).collect();
        eprintln!("there is no such scope; there are: {}", names.join(", "));
        return ExitCode::from(64);
    }
    let mut reports: Vec<ModelCheckReport> = Vec::new();
    for scope in chosen {
        let report = scope.run_model_check(None, options.search_options());
        println!("{}", report.format_summary());
        for (name, trace) in &report.failures {
            println!("{name}\n{trace}");
        }
        reports.push(report);
    }
    let sum = |f: fn(&ModelCheckReport) -> usize| reports.iter().map(f).sum::<usize>();
    let total_secs: f64 = reports.iter().map(|report| report.elapsed.as_secs_f64()).sum();
    println!(
        "{:<17} {:>11} generated {:>10} unique {:>17.1} s",
        "all",
        sum(|report| report.generated_states),
        sum(|report| report.unique_states),
        total_secs
    );
    if reports.iter().all(|report| report.failures.is_empty()) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn verify_mutants_detected(
    mutants: &[Mutant],
    options: SearchOptions,
    print_trace: bool,
) -> ExitCode {
    let mut survived = 0;
    for mutant in mutants {
        let report = mutant.detecting_scope().run_model_check(Some(*mutant), options);
        // A timeout or missing coverage has no counterexample, and does not detect the mutant.
        let failure = report.failures.iter().find(|(_, trace)| !trace.is_empty());
        println!(
            "{:<24} {:<14} {:<17} {:>9} states {:>6.1} s  {}",
            mutant.cli_name(),
            mutant.rule(),
            report.scope_name,
            report.generated_states,
            report.elapsed.as_secs_f64(),
            failure.map_or("SURVIVED", |(n, _)| n)
        );
        if let Some((_, text)) = failure.filter(|_| print_trace) {
            println!("{text}");
        }
        survived += usize::from(failure.is_none());
    }
    if survived == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
