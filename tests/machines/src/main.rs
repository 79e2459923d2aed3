//! Tests the package where users run it: on Debian 13 machines with systemd.
//!
//! Each scenario runs as a child process in a `sandbox`. There, a `testbed` boots the machines that
//! a Markdown `page` lists, and runs the page's commands. The `day` suite then runs operational
//! events, such as reboots, on the resulting cluster.

mod day;
mod machine;
mod page;
mod sandbox;
mod scenarios;
mod testbed;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand};

use crate::scenarios::Scenario;
use crate::testbed::Testbed;

/// Tests the package on Debian machines with systemd. Run it as root, in the repository's root.
#[derive(Debug, Parser)]
struct Cli {
    /// The directory that tests/machines/image.sh has built.
    #[arg(long = "image")]
    image_dir: PathBuf,
    /// The Debian package to install.
    #[arg(long)]
    package: PathBuf,
    /// The Debian package `tierce-lab`, which some pages use.
    #[arg(long)]
    lab_package: PathBuf,
    /// The directory for each scenario's transcript and journals.
    #[arg(long = "logs")]
    log_dir: PathBuf,
    /// How many scenarios run at the same time.
    #[arg(long, global = true, default_value = "4")]
    jobs: NonZeroUsize,
    /// Set for the child process that runs this scenario.
    #[arg(long = "sandboxed", hide = true)]
    sandboxed_scenario: Option<String>,
    #[command(subcommand)]
    suite: Suite,
}

#[derive(Debug, Subcommand)]
enum Suite {
    /// Runs the commands of the tutorials and how-tos.
    Pages {
        /// Names of scenarios, or paths of Markdown files. The default is all that CI runs.
        scenarios: Vec<String>,
    },
    /// Runs routine operational events, and compares their cost with their budget.
    Day(day::Options),
    /// Plays a year of events and disasters, on Tierce and on booth with Pacemaker.
    Year(day::year::Options),
}

fn main() -> ExitCode {
    let Err(error) = run(&Cli::parse()) else { return ExitCode::SUCCESS };
    eprintln!("error: {error:#}");
    ExitCode::FAILURE
}

fn run(cli: &Cli) -> Result<()> {
    match (&cli.suite, &cli.sandboxed_scenario) {
        (Suite::Pages { scenarios }, None) => {
            sandbox::install_and_run_scenarios(cli, &scenarios::select_named_or_default(scenarios)?)
        }
        (Suite::Day(options), None) => {
            sandbox::install_and_run_scenarios(cli, &options.setup_names()?)
        }
        (Suite::Year(options), None) => day::year::run_year(cli, options),
        (Suite::Year(options), Some(name)) => {
            day::year::play_piece(&sandbox::ScenarioPaths::new(cli, name)?, name, options)
        }
        (Suite::Pages { .. }, Some(name)) => {
            let Scenario { page, init } = Scenario::load(name)?;
            Testbed::boot(&sandbox::ScenarioPaths::new(cli, name)?, &page, init)?.run_page(&page)
        }
        (Suite::Day(options), Some(name)) => {
            day::run_events_on_setup(&sandbox::ScenarioPaths::new(cli, name)?, name, options)
        }
    }
}

/// The error lists all valid names.
fn find_by_name<'a, T>(table: &'a [T], name: &str, name_of: fn(&T) -> &str) -> Result<&'a T> {
    table.iter().find(|entry| name_of(entry) == name).with_context(|| {
        let names: Vec<_> = table.iter().map(name_of).collect();
        format!("{name} is unknown; choose one of: {}", names.join(", "))
    })
}
