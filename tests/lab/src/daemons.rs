//! Multi-call dispatch: runs this binary as a daemon, a data driver or a lab machine's init.
//!
//! The demo starts all its processes from this binary, so it needs no installation and cannot mix
//! releases.

use std::ffi::OsString;
use std::process::ExitCode;

use crate::{demo, store};

/// Runs the daemon, driver or init that the program name or the first argument selects, and returns
/// its exit code. Returns `None` if `args` select none of them.
pub(crate) fn run_embedded_program_if_selected(args: &[OsString]) -> Option<ExitCode> {
    if let Some(code) = tierce_rig::dispatch_multicall(args) {
        return Some(code);
    }
    if std::path::Path::new(args.first()?).ends_with(store::DRIVER_NAME) {
        let driver_args = args[1..].iter().map(|arg| arg.to_string_lossy().into_owned());
        return Some(store::run_driver(&driver_args.collect::<Vec<_>>()));
    }
    if std::path::Path::new(args.first()?).ends_with(demo::NODE_PROGRAM_NAME) {
        // A recording would stay behind outside the demo's directory.
        return Some(tierce_cluster::run_command_line(tierce_trace::RecorderLocation::Off));
    }
    let (role, rest) = args.get(1..)?.split_first()?;
    let argv_for = |name: &str| std::iter::once(name.into()).chain(rest.iter().cloned());
    Some(match role.to_str()? {
        "agent" => match tierce_output::parse_command_line::<tierce_agent::Cli>(
            &argv_for("tierce-agent").collect::<Vec<OsString>>(),
        ) {
            Ok(cli) => tierce_agent::run(cli.args),
            Err(code) => code,
        },
        "arbitrator" => tierce_arbitrator::run_command_line(argv_for("tierce-arbitrator")),
        "guard" => tierce_guard::main_with_args(rest.to_vec()),
        _ => return None,
    })
}
