//! Finds and runs the other Tierce programs, which are installed beside this one.
//!
//! `tierce` contains no daemon and no test rig. `tierce demo`, `tierce lab` and the hidden
//! subcommands `agent`, `arbitrator` and `guard` start the corresponding program.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tierce_output::lab_run::LabRunSpec;
use tierce_remedy::remedy;
use tokio::signal::unix::{SignalKind, signal};

use crate::codes;
use crate::failure::Failure;

pub(crate) const LAB_PROGRAM: &str = "tierce-lab";
pub(crate) const RUN_PROGRAM: &str = "tierce-run";

/// Replaces this process with a program. Returns only if that fails.
pub(crate) fn exec(name: &str, args: &[OsString]) -> Failure {
    match find_sibling_program(name) {
        Ok(path) => spawn_failure(name, &Command::new(path).args(args).exec()),
        Err(failure) => failure,
    }
}

/// Runs a drill in `tierce-lab`, and returns its exit code.
#[expect(clippy::disallowed_methods, reason = "the program uses the operator's terminal")]
pub(crate) fn run_lab_drill(spec: &LabRunSpec) -> Result<u8, Failure> {
    let failed = |e: &dyn std::fmt::Display| spawn_failure(LAB_PROGRAM, e);
    let mut command = tokio::process::Command::new(find_sibling_program(LAB_PROGRAM)?);
    command.arg("drill").arg(serde_json::to_string(spec).map_err(|e| failed(&e))?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|e| failed(&e))?.block_on(async {
        // Forward signals and keep waiting, so that the child can clean up and report its result.
        let listen = |kind| signal(kind).map_err(|e| failed(&e));
        let mut interrupt = listen(SignalKind::interrupt())?;
        let mut terminate = listen(SignalKind::terminate())?;
        let mut hangup = listen(SignalKind::hangup())?;
        let mut child = command.spawn().map_err(|e| failed(&e))?;
        let pid = child.id().map(|id| Pid::from_raw(id.cast_signed()));
        loop {
            let forwarded = tokio::select! {
                status = child.wait() => {
                    let code = status.map_err(|e| failed(&e))?.code();
                    return Ok(code.and_then(|c| u8::try_from(c).ok()).unwrap_or(codes::ERROR));
                }
                _ = interrupt.recv() => Signal::SIGINT,
                _ = terminate.recv() => Signal::SIGTERM,
                _ = hangup.recv() => Signal::SIGHUP,
            };
            let _ = pid.map(|pid| kill(pid, forwarded));
        }
    })
}

/// Searches only the directory of the current executable, not `PATH`.
pub(crate) fn find_sibling_program(name: &str) -> Result<PathBuf, Failure> {
    let current_exe = std::env::current_exe().map_err(|e| spawn_failure(name, &e))?;
    let path = current_exe.with_file_name(name);
    if path.is_file() {
        return Ok(path);
    }
    let package = if name == LAB_PROGRAM { LAB_PROGRAM } else { "tierce" };
    Err(Failure::new(
        codes::UNAVAILABLE,
        format!("{} is missing", path.display()),
        "nothing was run",
        remedy!("ls -l {}", path.display()),
        remedy!("install the package {package}, or build it: cargo build --release --bin {name}"),
    ))
}

pub(crate) fn spawn_failure(name: &str, e: &dyn std::fmt::Display) -> Failure {
    Failure::new(
        codes::ERROR,
        format!("{name} cannot be run: {e}"),
        "nothing was run",
        remedy!("command -v {name}"),
        remedy!("install it again"),
    )
}
