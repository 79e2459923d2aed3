//! Emulates Pacemaker's and corosync's programs, so that pcs and crmsh work on Tierce's nodes.
//!
//! The package `tierce-pacemaker-compat` moves these programs to `ORIGINAL_PROGRAMS_DIR`, and puts
//! a script in their place that calls `tierce pacemaker-compat NAME ...`. See
//! docs/how-to/pcs-crmsh.md.
//!
//! | module | what it does |
//! |---|---|
//! | `route` | decides how to emulate a command line |
//! | `snapshot` | runs the original on a copy of the CIB, and submits what it has changed |
//! | `live` | waits, restarts and fences, which needs the running site |
//! | `corosync_conf` | shows pcs a `corosync.conf` with the site's nodes |
//! | `ring` | shows the ring as corosync's programs do |

mod corosync_conf;
mod live;
mod ring;
mod route;
mod snapshot;

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use clap::Parser;
use tierce_cluster::commands::{CommandError, run_pacemaker_command};
use tierce_output::args::GlobalOptions;
use tierce_remedy::{Diagnose, Remedy, Tierce, Verb, remedy};

use crate::failure::Failure;
use crate::{CliContext, codes, node};
use route::EmulationMode;

/// The wrapper scripts pass this as the first argument of `tierce`.
pub(crate) const COMPAT_SUBCOMMAND: &str = "pacemaker-compat";
/// The package `tierce-pacemaker-compat` moves the programs that it replaces into this directory.
const ORIGINAL_PROGRAMS_DIR: &str = "/usr/libexec/tierce/pacemaker";

/// The global options, read from environment variables only.
#[derive(Debug, Parser)]
struct EnvOptions {
    #[command(flatten)]
    globals: GlobalOptions,
}

/// Emulates the Pacemaker or corosync program `name`.
pub(crate) fn run(name: &str, args: &[OsString]) -> ExitCode {
    let ctx = CliContext::new(EnvOptions::parse_from([name]).globals);
    dispatch(&ctx, name, args).unwrap_or_else(|failure| ctx.out.report_failure(&failure))
}

fn dispatch(ctx: &CliContext, name: &str, raw_args: &[OsString]) -> Result<ExitCode, Failure> {
    let mut original = Command::new(Path::new(ORIGINAL_PROGRAMS_DIR).join(name));
    original.args(raw_args);
    let args: &Vec<String> = &raw_args.iter().map(|arg| arg.to_string_lossy().into()).collect();
    let socket = &node::socket_path(ctx);
    let is_set = |variable| std::env::var_os(variable).is_some_and(|value| !value.is_empty());
    let other_cib =
        is_set("CIB_file") || is_set("CIB_port") || is_set("CIB_shadow") && name != "crm_shadow";
    // Check the configuration as well as the socket. Otherwise, while Tierce's node process is
    // down, commands would reach any Pacemaker that happens to run on this machine.
    let is_tierce_node = socket.exists() || node::is_configured_as_node();
    let route = if is_tierce_node {
        route::select_emulation_mode(name, args, other_cib)
    } else {
        EmulationMode::OriginalProgram
    };
    let text = match route {
        EmulationMode::OriginalProgram => return Err(exec_failure(name, &original.exec())),
        EmulationMode::Pcs => {
            // Most commands of pcs do not read the file, so it also runs without it.
            if let Err(error) = corosync_conf::overlay_for_this_process(socket) {
                eprintln!(
                    "warning: pcs cannot see this site's nodes ({error}); that needs root and a \
                     running tierce-agent"
                );
            }
            return Err(exec_failure(name, &original.exec()));
        }
        EmulationMode::OriginalOnCibCopy(status) => {
            return snapshot::run(socket, name, original, status);
        }
        EmulationMode::Unsupported(alternative) => {
            return Err(unsupported_failure(name, args, alternative));
        }
        EmulationMode::BuiltinCommand => {
            run_pacemaker_command(name, args, socket).map_err(|e| match e {
                CommandError::Usage(_) => unsupported_failure(name, args, Tierce::ClusterHelp),
                e => Failure::from_diagnosis(e.exit_code(), e.diagnose(), Tierce::Cluster),
            })?
        }
        EmulationMode::CrmResource => {
            live::run_crm_resource(socket, &parse_args(name, args, Verb::ClusterRestart)?)?
        }
        EmulationMode::Crmadmin => {
            live::run_crmadmin(socket, &parse_args(name, args, Tierce::Cluster)?)?
        }
        EmulationMode::StonithAdmin => {
            live::run_stonith_admin(socket, parse_args(name, args, Verb::NodesFence)?)?
        }
        EmulationMode::Quorumtool => {
            return ring::run_quorumtool(ctx, socket, &parse_args(name, args, Tierce::Nodes)?);
        }
        EmulationMode::Cmapctl => ring::run_cmapctl(socket, args)?
            .ok_or_else(|| unsupported_failure(name, args, Tierce::Nodes))?,
        EmulationMode::CfgtoolLinkStatus => ring::format_link_status(socket)?,
    };
    ctx.out.print(&text)?;
    Ok(ExitCode::SUCCESS)
}

fn parse_args<P: Parser>(
    name: &str,
    args: &[String],
    alternative: impl Into<Remedy>,
) -> Result<P, Failure> {
    let line = std::iter::once(name).chain(args.iter().map(String::as_str));
    P::try_parse_from(line).map_err(|_| unsupported_failure(name, args, alternative))
}

fn unsupported_failure(name: &str, args: &[String], alternative: impl Into<Remedy>) -> Failure {
    let message = format!("Tierce runs this site, and does not support: {name} {}", args.join(" "));
    let page = remedy!("/usr/share/doc/tierce/how-to/pcs-crmsh.md");
    Failure::new(codes::USAGE, message, "nothing was done", page, alternative)
}

fn exec_failure(name: &str, error: &std::io::Error) -> Failure {
    Failure::new(
        codes::UNAVAILABLE,
        format!("the original {name} cannot run: {error}"),
        "nothing was done",
        remedy!("ls -l {ORIGINAL_PROGRAMS_DIR}"),
        remedy!("install the package that has {name}"),
    )
}
