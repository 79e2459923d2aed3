//! The binary behind `tierce demo` and `tierce lab`, which inject faults into local test clusters.
//!
//! This is a separate binary because it links the daemons and the test rig, which the operator's
//! CLI does not need.

mod daemons;
mod demo;
mod limits;
mod network;
mod store;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use tierce_output::args::GlobalOptions;
use tierce_output::failure::Failure;
use tierce_output::lab::{DemoArgs, LabCommand};
use tierce_output::lab_run::LabRunSpec;
use tierce_output::out::Format;
use tierce_output::{CliContext, codes};
use tierce_remedy::{Tierce, remedy};

/// Runs test clusters on this machine, and injects faults into them.
#[derive(Debug, Parser)]
#[command(name = "tierce-lab", version)]
struct Cli {
    #[command(flatten)]
    globals: GlobalOptions,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs a test cluster on this machine through nine scenarios, and checks each result.
    Demo(DemoArgs),
    /// Runs a test network of real routers, name servers and sites on this machine.
    #[command(subcommand)]
    Lab(LabCommand),
    /// Runs a fault plan from `tierce drill`.
    #[command(hide = true)]
    Drill {
        /// The plan as JSON.
        #[arg(value_parser = parse_plan)]
        program: Box<LabRunSpec>,
    },
    /// Runs the demo's service or its resource agent.
    #[command(hide = true)]
    DemoService(demo::ServiceArgs),
    /// Runs the fence agent of the demo's nodes.
    #[command(hide = true)]
    DemoFence {
        /// The directory of their site.
        site_dir: PathBuf,
    },
}

fn parse_plan(json: &str) -> Result<Box<LabRunSpec>, String> {
    serde_json::from_str(json).map_err(|e| e.to_string())
}

fn main() -> ExitCode {
    tierce_trace::abort_on_panic();
    let args: Vec<OsString> = std::env::args_os().collect();
    if let Some(code) = daemons::run_embedded_program_if_selected(&args) {
        return code;
    }
    let cli: Cli = match tierce_output::parse_command_line(&args) {
        Ok(cli) => cli,
        Err(code) => return code,
    };
    let ctx = CliContext::new(cli.globals);
    match cli.command {
        Command::Demo(_) if ctx.out.output_format() == Format::Yaml => {
            let message = "the demo does not write YAML";
            let hint = remedy!("use -o json");
            ctx.out.report_failure(&Failure::new(
                codes::USAGE,
                message,
                "nothing was changed",
                Tierce::DemoHelp,
                hint,
            ))
        }
        Command::Demo(args) => demo::run(&args, ctx.out.is_machine_readable()),
        Command::Drill { program } => ExitCode::from(demo::run_fault_plan(&program)),
        Command::DemoService(args) => demo::run_service(&args),
        Command::DemoFence { site_dir } => demo::run_fence_agent(&site_dir),
        Command::Lab(command) => match network::run(&ctx, command) {
            Ok(exit) => exit.into(),
            Err(failure) => ctx.out.report_failure(&failure),
        },
    }
}
