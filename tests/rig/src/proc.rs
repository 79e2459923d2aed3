//! Child processes of the rig, and their CPU and memory usage.

use std::fs;
use std::ops::{Add, Sub};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, SysconfVar, sysconf};

use crate::error::{Result, RigError};

/// User and system time combined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CpuTime {
    /// Covers all threads of the process.
    pub process: Duration,
    /// Covers only children that have exited and been reaped.
    pub children: Duration,
}

impl Add for CpuTime {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { process: self.process + other.process, children: self.children + other.children }
    }
}

impl Sub for CpuTime {
    type Output = Self;

    fn sub(self, before: Self) -> Self {
        Self {
            process: self.process.saturating_sub(before.process),
            children: self.children.saturating_sub(before.children),
        }
    }
}

impl CpuTime {
    pub fn total(self) -> Duration {
        self.process + self.children
    }
}

/// Returns `None` if the process no longer exists.
pub fn read_cpu_time(pid: Pid) -> Option<CpuTime> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // utime, stime, cutime and cstime are fields 14 to 17, in clock ticks. Count from the end of
    // field 2, the command name in parentheses, because the name may contain spaces.
    let fields: Vec<u64> = stat
        .rsplit_once(')')?
        .1
        .split_whitespace()
        .skip(11)
        .take(4)
        .filter_map(|f| f.parse().ok())
        .collect();
    let [user, system, child_user, child_system] = fields[..] else { return None };
    let hz = sysconf(SysconfVar::CLK_TCK).ok().flatten().unwrap_or(100);
    let time = |ticks: u64| Duration::from_secs_f64(ticks as f64 / hz as f64);
    Some(CpuTime { process: time(user + system), children: time(child_user + child_system) })
}

/// Returns `None` if the process no longer exists.
pub fn read_rss_kib(pid: Pid) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|l| l.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix(" kB")?.trim().parse().ok()
}

/// Puts the calling thread under `SCHED_FIFO`. A lack of permission is ignored.
pub(crate) fn set_realtime_priority(priority: i32) {
    // SAFETY: all-zero bytes are a valid `sched_param`, which is plain numbers.
    let mut param: libc::sched_param = unsafe { std::mem::zeroed() };
    param.sched_priority = priority;
    // SAFETY: 0 is the calling thread, and the parameter lives through the call.
    let _ = unsafe { libc::sched_setscheduler(0, libc::SCHED_FIFO, &raw const param) };
}

/// Gives the calling thread, and the threads that it starts, the best normal priority. On a busy
/// host they would otherwise stall the switch, with which they share the process's memory locks.
pub fn shield_from_load() -> Result<()> {
    // SAFETY: both calls take only numbers.
    let status = unsafe {
        // Locking is optional, because a container may limit it.
        libc::mlockall(libc::MCL_CURRENT | libc::MCL_ONFAULT);
        libc::setpriority(libc::PRIO_PROCESS, 0, -20)
    };
    nix::errno::Errno::result(status).map(drop).map_err(RigError::io("raising the priority"))
}

/// Turns a failed exit status into an error that carries the program's stderr.
pub(crate) fn require_success(context: String, output: std::io::Result<Output>) -> Result<Output> {
    let output = output.map_err(RigError::io(&context))?;
    if output.status.success() {
        return Ok(output);
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(RigError::ProgramFailed { command: context, exit_code: output.status.code(), stderr })
}

/// Killed and reaped when dropped.
#[derive(Debug)]
pub struct ChildProcess {
    name: String,
    child: Child,
}

impl ChildProcess {
    pub(crate) fn new(name: impl Into<String>, child: Child) -> Self {
        Self { name: name.into(), child }
    }

    /// Starts a program on this host, and appends its stderr to `log`.
    pub fn spawn(command: &mut Command, log: &Path) -> std::io::Result<Self> {
        let log = fs::OpenOptions::new().create(true).append(true).open(log)?;
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn()?;
        Ok(Self::new(command.get_program().to_string_lossy(), child))
    }

    /// The PID in the rig's namespace, not in the machine's.
    pub fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id().cast_signed())
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// The process's children do not get the signal.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        kill(self.pid(), signal).map_err(RigError::io(format!("{signal} to {}", self.name)))
    }

    /// Does not block. Returns `None` while the process is running.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    pub fn cpu_time(&self) -> CpuTime {
        read_cpu_time(self.pid()).unwrap_or_default()
    }

    pub fn rss_kib(&self) -> u64 {
        read_rss_kib(self.pid()).unwrap_or(0)
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        self.kill();
    }
}
