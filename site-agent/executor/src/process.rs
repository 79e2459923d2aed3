//! Runs a program, and translates its exit into an [`Outcome`].

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use tierce_sys::process::{
    CaptureLimit, FinishedProgram, Interruption, ProgramRunner, Termination,
};

use crate::command::LEASE_EXPIRED_ERRNO;
use crate::limits::{MAX_ACTION_OUTPUT_BYTES, SIGTERM_GRACE_PERIOD};
use crate::outcome::{Outcome, Status};

pub(crate) async fn run_command_until_cancelled(
    mut command: Command,
    runner: ProgramRunner<'_>,
    map_exit_code: fn(i32) -> Status,
    cancel: impl Future<Output = ()>,
) -> Outcome {
    let started_at = Instant::now();
    let mut outcome = match runner.run_until_cancelled(&mut command, cancel).await {
        Ok(completion) => finished_program_to_outcome(&completion, runner.timeout, map_exit_code),
        Err(e) => spawn_error_to_outcome(&command, &e),
    };
    outcome.duration = started_at.elapsed();
    outcome
}

/// Runs a program other than a resource agent, with the same output limits. Processes that it
/// leaves behind, such as a mail delivery, keep running.
pub async fn run_program(command: Command, timeout: Duration) -> Outcome {
    let (term_grace, tail) =
        (Some(SIGTERM_GRACE_PERIOD), CaptureLimit::Tail(MAX_ACTION_OUTPUT_BYTES));
    let runner = ProgramRunner {
        sigterm_grace: term_grace,
        stdout_limit: tail,
        stderr_limit: tail,
        ..ProgramRunner::new(timeout)
    };
    let map_exit_code = |code| if code == 0 { Status::Ok } else { Status::Error };
    run_command_until_cancelled(command, runner, map_exit_code, std::future::pending()).await
}

fn finished_program_to_outcome(
    completion: &FinishedProgram,
    timeout: Duration,
    map_exit_code: fn(i32) -> Status,
) -> Outcome {
    let (mut outcome, exit) = match completion.termination {
        Termination::Exited(exit) => {
            (Outcome::with_reason(exit.code().map_or(Status::Error, map_exit_code), ""), Some(exit))
        }
        // The exit code of a program that we killed says nothing about the resource.
        Termination::Interrupted(Interruption::TimedOut, exit) => {
            (Outcome::timed_out(timeout), exit)
        }
        Termination::Interrupted(Interruption::Cancelled, exit) => (Outcome::cancelled(), exit),
    };
    if let Some(exit) = exit {
        (outcome.exit_code, outcome.signal) = (exit.code(), exit.signal());
    } else {
        outcome.unkillable = true;
        outcome.reason.push_str("; the process survives SIGKILL");
    }
    outcome.output_left_open = completion.pipes_still_open;
    (outcome.stdout, outcome.stderr) = (completion.stdout.text(), completion.stderr.text());
    outcome
}

fn spawn_error_to_outcome(command: &Command, error: &io::Error) -> Outcome {
    if error.raw_os_error() == Some(LEASE_EXPIRED_ERRNO) {
        return Outcome::with_reason(Status::Error, "the ticket's lease has expired");
    }
    let status = match error.kind() {
        io::ErrorKind::NotFound => Status::NotInstalled,
        io::ErrorKind::PermissionDenied => Status::InsufficientPermissions,
        _ => Status::Error,
    };
    Outcome::with_reason(status, format!("cannot run {}: {error}", command.get_program().display()))
}
