//! The runner behind `tests/run`, which starts it in the repository's root. See docs/testing.md.
//!
//! Four modules are tables of what to run: `setup`, `parts`, `long` and `commands`. `runner` runs
//! their entries, `process` supervises the children, and `report` writes the summary.

mod commands;
mod context;
mod long;
mod nextest;
mod parts;
mod process;
mod report;
mod runner;
mod setup;

use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand};

use context::{Lane, RunSettings};
use runner::{Part, PartRunner};

/// Runs Tierce's tests. Without arguments, it installs what is missing and runs what CI runs.
#[derive(Debug, Parser)]
#[command(
    bin_name = "tests/run",
    override_usage = "tests/run [SIZE | PART... | COMMAND [ARGS]]",
    subcommand_help_heading = "Other sizes",
    after_help = format_parts_help()
)]
struct Cli {
    #[command(subcommand)]
    selection: Option<Selection>,
}

#[derive(Debug, Subcommand)]
enum Selection {
    /// Runs the fast tests with debug assertions. Needs no root and no servers.
    Quick,
    /// Runs guests, large model scopes and long random runs. Resumes where it has stopped.
    Long(long::LongRunOptions),
    #[command(external_subcommand)]
    Named(Vec<String>),
}

fn format_parts_help() -> String {
    let (parts, commands) =
        (runner::format_part_list(parts::all()), runner::format_part_list(commands::all()));
    format!("Parts:\n{parts}\n\nCommands:\n{commands}")
}

fn main() -> ExitCode {
    run_selected_tests(Cli::parse()).unwrap_or_else(|error| {
        eprintln!("tests/run: {error:#}");
        ExitCode::from(2)
    })
}

fn run_selected_tests(cli: Cli) -> Result<ExitCode> {
    let mut settings = RunSettings::from_env()?;
    settings.interrupt_flag.install_handlers()?;
    let runner = match cli.selection {
        None => {
            context::recreate_dir(&settings.log_dir)?;
            let runner = PartRunner::new(settings);
            for stage in parts::DEFAULT_STAGES {
                runner.run_stage(stage);
            }
            runner
        }
        Some(Selection::Quick) => {
            run_parts_sequentially(RunSettings { is_strict: false, ..settings }, parts::QUICK_PARTS)
        }
        Some(Selection::Long(options)) => return long::run_or_list_long_jobs(settings, &options),
        Some(Selection::Named(argv)) => {
            let (parts, args) = select_parts(&argv)?;
            settings.command_args = args.to_vec();
            // Fail instead of skipping if the only requested part needs root, because a run that
            // has tested nothing must not look like a success.
            if let [part] = parts[..] {
                anyhow::ensure!(settings.is_root || !part.needs_root, "{} needs root", part.name);
            }
            run_parts_sequentially(settings, &parts)
        }
    };
    Ok(runner.finish_with_summary("tests/run"))
}

fn run_parts_sequentially(settings: RunSettings, parts: &[&Part]) -> PartRunner {
    let runner = PartRunner::new(settings);
    runner.run_lane(parts, Lane::Foreground);
    runner
}

/// Interprets `argv` as a list of parts, or else as a command and its arguments.
fn select_parts(argv: &[String]) -> Result<(Vec<&'static Part>, &[String])> {
    let find_part = |arg: &String| parts::all().find(|part| part.name == arg);
    let Some(unknown) = argv.iter().find(|arg| find_part(arg).is_none()) else {
        return Ok((argv.iter().filter_map(find_part).collect(), &[]));
    };
    let command = commands::all()
        .find(|command| command.name == argv[0])
        .with_context(|| format!("there is no part {unknown}; next: tests/run --help"))?;
    commands::check_args(command, &argv[1..])?;
    let is_year = command.name == "bench" && argv[1] == "year";
    Ok((vec![if is_year { &commands::YEAR_BENCHMARK } else { command }], &argv[1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_command_line(line: &str) -> Result<(Vec<&'static str>, String)> {
        let cli = Cli::try_parse_from(["tests/run"].into_iter().chain(line.split(' ')))?;
        let Some(Selection::Named(argv)) = cli.selection else { panic!("{line} is a size") };
        let (parts, args) = select_parts(&argv)?;
        Ok((parts.iter().map(|part| part.name).collect(), args.join(" ")))
    }

    #[test]
    fn arguments_select_parts_or_one_command() {
        for (line, parts, args) in [
            ("rig unit", &["rig", "unit"][..], ""),
            ("rig --minutes 1", &["rig"], "--minutes 1"),
            ("day --help", &["day"], "--help"),
            ("test demo -- --exact", &["test"], "demo -- --exact"),
        ] {
            assert_eq!(parse_command_line(line).unwrap(), (parts.to_vec(), args.to_owned()));
        }
        for line in ["unti", "unit --fast", "bench", "bench nothing", "conformance x", "upgrade"] {
            assert!(parse_command_line(line).is_err(), "{line}");
        }
    }

    /// The runner identifies a part by its name, so a duplicate would never run.
    #[test]
    fn part_names_are_unique() {
        let mut names = std::collections::BTreeSet::new();
        for part in parts::all().chain(long::LONG_RUN_PIECES) {
            assert!(names.insert(part.name), "{}", part.name);
        }
    }
}
