//! Runs an interactive program on a lab machine that another process owns.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitStatus};

use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{SigSet, Signal};

use crate::error::{Result, RigError};

/// Runs `command` to completion in the namespaces of the process `init_pid`.
///
/// All later children of the caller are created in that PID namespace. SIGINT and SIGQUIT stay
/// blocked in the caller, so Ctrl-C only reaches the program.
pub fn run_in_machine(init_pid: i32, mut command: Command) -> Result<ExitStatus> {
    let open_namespace = |kind: &str| {
        File::open(format!("/proc/{init_pid}/ns/{kind}"))
            .map_err(RigError::io("entering a machine"))
    };
    let (pids, net, mounts) =
        (open_namespace("pid")?, open_namespace("net")?, open_namespace("mnt")?);
    setns(&pids, CloneFlags::CLONE_NEWPID).map_err(RigError::io("entering a machine"))?;
    let mut terminal_signals = SigSet::empty();
    terminal_signals.add(Signal::SIGINT);
    terminal_signals.add(Signal::SIGQUIT);
    terminal_signals.thread_block().map_err(RigError::io("blocking signals"))?;
    // SAFETY: the closure runs between fork and exec, and only makes system calls on captured
    // values.
    unsafe {
        command.pre_exec(move || {
            setns(&net, CloneFlags::CLONE_NEWNET)?;
            setns(&mounts, CloneFlags::CLONE_NEWNS)?;
            Ok(SigSet::empty().thread_set_mask()?)
        });
    }
    let context = format!("starting {}", command.get_program().display());
    command.status().map_err(RigError::io(context))
}
