//! `tierce lab up`: builds a lab in this process or in a detached one.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use tierce_remedy::{Tierce, remedy};
use tierce_rig::lab::{
    Lab, LabClient, LabRequest, LabResponse, LabServer, Topology, list_running_labs,
};
use tierce_rig::{install_signal_cleanup, poll_until};

use super::{failure_from_rig_error, print_status};
use crate::limits::LAB_STARTUP_TIMEOUT;
use tierce_output::CliContext;
use tierce_output::codes::{self, Exit};
use tierce_output::failure::Failure;
use tierce_output::lab::UpArgs;

pub(super) fn run(ctx: &CliContext, args: &UpArgs) -> Result<Exit, Failure> {
    let topology = load_topology(args.file.as_deref())?;
    if args.detach {
        return run_detached(ctx, args, &topology.name);
    }
    // The signal cleanup must be installed before any other thread starts, so that a signal always
    // removes the lab and its files.
    install_signal_cleanup().map_err(failure_from_rig_error)?;
    let server = LabServer::bind(&topology.name).map_err(failure_from_rig_error)?;
    let mut lab = Lab::build(&topology, &mut |step| eprintln!("{step} ..."))
        .map_err(failure_from_rig_error)?;
    print_status(ctx, &lab.status())?;
    eprintln!("Ctrl-C ends it, and so does: tierce lab down --lab {}", topology.name);
    server.serve(lab).map_err(failure_from_rig_error)?;
    Ok(Exit::Ok)
}

/// Defaults to the built-in topology. Fails unless run as root, which building a lab requires.
pub(super) fn load_topology(file: Option<&Path>) -> Result<Topology, Failure> {
    if !nix::unistd::geteuid().is_root() {
        return Err(Failure::new(
            codes::ERROR,
            "a lab needs root: it creates network namespaces and simulated machines",
            "nothing was built",
            remedy!("id -u"),
            remedy!("sudo {}; `{}` needs no root", Tierce::LabUp, Tierce::Demo),
        ));
    }
    file.map_or_else(Topology::built_in, Topology::load).map_err(failure_from_rig_error)
}

/// Builds the lab in a child process with its own Unix session, so that the lab outlives this
/// process and its terminal.
fn run_detached(ctx: &CliContext, args: &UpArgs, name: &str) -> Result<Exit, Failure> {
    let spawn_failure = |e: std::io::Error| {
        Failure::new(
            codes::ERROR,
            format!("cannot start the lab's background process: {e}"),
            "nothing was built",
            remedy!("ulimit -a; df /tmp"),
            remedy!("{} without --detach", Tierce::LabUp),
        )
    };
    if list_running_labs().iter().any(|n| n == name) {
        return Err(failure_from_rig_error(tierce_rig::RigError::LabAlreadyRunning(
            name.to_owned(),
        )));
    }
    let mut stderr = tempfile::tempfile().map_err(spawn_failure)?;
    let mut owner = Command::new(std::env::current_exe().map_err(spawn_failure)?);
    owner.args(["lab", "up"]).args(&args.file).stdin(Stdio::null()).stdout(Stdio::null());
    owner.stderr(stderr.try_clone().map_err(spawn_failure)?);
    // SAFETY: the closure runs in the child between fork and exec. It makes one system call, and
    // neither allocates nor takes a lock.
    unsafe {
        owner.pre_exec(|| Ok(nix::unistd::setsid().map(drop)?));
    }
    let mut owner = owner.spawn().map_err(spawn_failure)?;
    let outcome = poll_until(LAB_STARTUP_TIMEOUT, || {
        if let Ok(Some(_)) = owner.try_wait() {
            return Some(None);
        }
        let client = LabClient::find(Some(name)).ok()?;
        match client.request(&LabRequest::Status) {
            Ok(LabResponse::Status(status)) => Some(Some(status)),
            _ => None,
        }
    });
    if let Some(Some(status)) = outcome {
        print_status(ctx, &status)?;
        return Ok(Exit::Ok);
    }
    let _ = owner.kill();
    let exit_status = owner.wait().map_err(spawn_failure)?;
    Err(parse_child_failure(&mut stderr, exit_status.code()))
}

/// Rebuilds the detached process's failure from the `error:`, `effect:`, `inspect:` and `safer:`
/// lines in its stderr.
fn parse_child_failure(stderr: &mut File, code: Option<i32>) -> Failure {
    let mut text = String::new();
    let _ = stderr.seek(SeekFrom::Start(0)).and_then(|_| stderr.read_to_string(&mut text));
    let part = |label: &str, default: &str| {
        let found = text.lines().rev().find_map(|l| l.strip_prefix(label)?.strip_prefix(": "));
        found.unwrap_or(default).to_owned()
    };
    Failure::new(
        code.and_then(|c| u8::try_from(c).ok()).unwrap_or(codes::ERROR),
        part("error", "the lab was not up in time"),
        part("effect", "nothing is left of it"),
        remedy!("{}", part("inspect", &remedy!("{} without --detach", Tierce::LabUp))),
        remedy!("{}", part("safer", "try again when the machine is less busy")),
    )
}
