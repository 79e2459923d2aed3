//! Runs a program, and translates its end into an [`Outcome`].

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use tierce_sys::process::{Completion, Interruption, Keep, Runner, Termination};

use crate::command::LEASE_EXPIRED;
use crate::limits::{MAX_OUTPUT_BYTES, TERM_GRACE};
use crate::outcome::{Outcome, Status};

/// Runs `command`, and interrupts it when `cancel` completes.
pub(crate) async fn run(
    mut command: Command,
    runner: Runner<'_>,
    read_code: fn(i32) -> Status,
    cancel: impl Future<Output = ()>,
) -> Outcome {
    let started = Instant::now();
    let mut outcome = match runner.run_until(&mut command, cancel).await {
        Ok(completion) => completed(&completion, runner.timeout, read_code),
        Err(e) => not_launched(&command, &e),
    };
    outcome.duration = started.elapsed();
    outcome
}

/// Runs a program that is no resource agent, within the same bounds. What it leaves behind when
/// it exits may go on, such as the delivery of a mail.
pub async fn run_program(command: Command, timeout: Duration) -> Outcome {
    let (term_grace, tail) = (Some(TERM_GRACE), Keep::Tail(MAX_OUTPUT_BYTES));
    let runner = Runner { term_grace, stdout: tail, stderr: tail, ..Runner::new(timeout) };
    let read_code = |code| if code == 0 { Status::Ok } else { Status::Error };
    run(command, runner, read_code, std::future::pending()).await
}

fn completed(completion: &Completion, timeout: Duration, read_code: fn(i32) -> Status) -> Outcome {
    let (mut outcome, exit) = match completion.termination {
        Termination::Exited(exit) => {
            (Outcome::told(exit.code().map_or(Status::Error, read_code), ""), Some(exit))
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
        outcome.reason.push_str("; it does not die of SIGKILL");
    }
    outcome.output_held = completion.output_held;
    (outcome.stdout, outcome.stderr) = (completion.stdout.text(), completion.stderr.text());
    outcome
}

fn not_launched(command: &Command, error: &io::Error) -> Outcome {
    if error.raw_os_error() == Some(LEASE_EXPIRED) {
        return Outcome::told(Status::Error, "the lease of its ticket is over");
    }
    let status = match error.kind() {
        io::ErrorKind::NotFound => Status::NotInstalled,
        io::ErrorKind::PermissionDenied => Status::InsufficientPermissions,
        _ => Status::Error,
    };
    Outcome::told(status, format!("cannot run {}: {error}", command.get_program().display()))
}
