//! Child processes: their priority, their CPU time, and how they are stopped.

use std::fs::File;
use std::io::{self, IsTerminal as _};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::libc;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

pub(crate) const CHILD_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time between SIGTERM and SIGKILL. It exceeds the ten seconds that nextest gives its own children
/// to stop.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(15);
/// Runs its arguments at the lowest priority. With autogrouping, Linux divides the CPU among
/// sessions before it considers a process's nice value, so the script also lowers the session's
/// weight.
const IDLE_PRIORITY_SCRIPT: &str = r#"{ echo 19 >/proc/self/autogroup; } 2>/dev/null
chrt --idle --pid 0 $$ 2>/dev/null
exec nice -n 19 "$@""#;

/// Builds a command from a program and its arguments, separated by spaces. There is no quoting.
pub(crate) fn parse_command(line: &str) -> Command {
    let mut argv = line.split_whitespace();
    let mut command = Command::new(argv.next().expect("a program"));
    command.args(argv);
    command
}

/// For brief commands: there is no logging and no time limit.
pub(crate) fn stdout_if_success(command: &mut Command) -> Option<String> {
    let output = command.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
}

pub(crate) fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| dir.join(program).is_file())
}

/// Records the signal that asks the run to end.
#[derive(Default)]
pub(crate) struct InterruptFlag(Arc<AtomicUsize>);

impl InterruptFlag {
    pub(crate) fn install_handlers(&self) -> io::Result<()> {
        // Handle SIGHUP only if stderr is a terminal. `nohup` redirects stderr and ignores SIGHUP,
        // and a handler would make the signal end the run after all.
        let hangup = io::stderr().is_terminal().then_some(libc::SIGHUP);
        for signal in [libc::SIGINT, libc::SIGTERM].into_iter().chain(hangup) {
            signal_hook::flag::register_usize(signal, Arc::clone(&self.0), signal as usize)?;
        }
        Ok(())
    }

    pub(crate) fn received_signal(&self) -> Option<u8> {
        Some(self.0.load(Ordering::SeqCst) as u8).filter(|signal| *signal != 0)
    }
}

/// A child process in its own Unix session and process group. Dropping it before it has been reaped
/// stops the whole group.
pub(crate) struct ProcessGroupChild {
    pid: Pid,
    is_reaped: bool,
}

impl ProcessGroupChild {
    /// Takes only the program, arguments, working directory and added variables from `command`.
    pub(crate) fn spawn(
        command: &Command,
        idle: bool,
        stdout: File,
        stderr: File,
    ) -> io::Result<Self> {
        let mut session = Command::new("setsid");
        if idle {
            session.args(["sh", "-c", IDLE_PRIORITY_SCRIPT, "sh"]);
        }
        session.arg(command.get_program()).args(command.get_args());
        session.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        if let Some(dir) = command.get_current_dir() {
            session.current_dir(dir);
        }
        let pid = session.stdin(Stdio::null()).stdout(stdout).stderr(stderr).spawn()?.id();
        Ok(Self { pid: Pid::from_raw(pid.cast_signed()), is_reaped: false })
    }

    /// Returns the status and the CPU time once the child has ended. The time includes the
    /// descendants that the child has waited for.
    pub(crate) fn try_wait(&mut self) -> io::Result<Option<(ExitStatus, Duration)>> {
        let mut status = 0;
        // SAFETY: `rusage` consists of integers, and both pointers are valid during the call.
        let (pid, usage) = unsafe {
            let mut usage: libc::rusage = std::mem::zeroed();
            (libc::wait4(self.pid.as_raw(), &raw mut status, libc::WNOHANG, &raw mut usage), usage)
        };
        if nix::errno::Errno::result(pid)? == 0 {
            return Ok(None);
        }
        self.is_reaped = true;
        let times = [usage.ru_utime, usage.ru_stime]
            .map(|time| Duration::new(time.tv_sec as u64, time.tv_usec as u32 * 1_000));
        Ok(Some((ExitStatus::from_raw(status), times.iter().sum())))
    }
}

impl Drop for ProcessGroupChild {
    fn drop(&mut self) {
        if self.is_reaped {
            return;
        }
        // Fall back to signalling the process, because it has no group of its own until `setsid`
        // has run.
        let _ = killpg(self.pid, Signal::SIGTERM).or_else(|_| kill(self.pid, Signal::SIGTERM));
        let deadline = Instant::now() + STOP_GRACE_PERIOD;
        while Instant::now() < deadline {
            if !self.is_reaped {
                let _ = self.try_wait();
            } else if killpg(self.pid, None).is_err() {
                return;
            }
            sleep(CHILD_POLL_INTERVAL);
        }
        let _ = killpg(self.pid, Signal::SIGKILL);
    }
}
