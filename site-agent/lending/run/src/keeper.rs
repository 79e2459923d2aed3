//! The two processes between the supervisor and the command. The kernel ends all of them at the
//! lease's end, even if they are stopped (L2, L7).
//!
//! The *keeper* has a timer that sends it SIGKILL. It cannot be the first process of a PID
//! namespace, which would ignore that signal. Its child, the *reaper*, starts the command.
//!
//! - In a namespace, the reaper is the first process. It dies with its parent, and the kernel then
//!   kills the rest.
//! - Otherwise the reaper leads a process group. The keeper's death closes a pipe, and the kernel
//!   then sends SIGKILL to that group. In a container, a [`Tether`] ends the other processes too.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::fd::{AsFd, AsRawFd as _, FromRawFd as _, OwnedFd};
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl};
use nix::mount::{MsFlags, mount};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl::{set_child_subreaper, set_name, set_pdeathsig};
use nix::sys::signal::{SigEvent, SigSet, SigevNotify, Signal, kill, killpg};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::timer::{Expiration, Timer, TimerSetTimeFlags};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid};
use nix::time::ClockId;
use nix::unistd::{ForkResult, Pid, fork, getegid, geteuid, getpid, getppid, pipe2, setpgid};
use tierce_ticket::time::HolderTime;

use crate::error::{CANNOT_EXECUTE, NO_SUCH_PROGRAM, USAGE};
use crate::now;
use crate::tether::Tether;

pub(crate) const PROGRAM_NAME: &str = "tierce-keeper";
/// Processes that outlast the command get SIGTERM after this time, and SIGKILL after twice as long.
/// A filter such as `>(gzip)` has to finish its output first.
const LEFTOVER_GRACE: Duration = Duration::from_secs(2);
/// Replaces that time if a stop has killed the command, which is then most likely only a shell.
const DRAIN_GRACE: Duration = Duration::from_secs(30);
/// How long before its timer the keeper kills all other processes of a container. The timer itself
/// would end the supervisor too.
const SWEEP_LEAD: Duration = Duration::from_millis(100);
/// From fcntl(2). The libc crate lacks it.
const F_SETSIG: libc::c_int = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Isolation {
    Namespace,
    /// The supervisor is the first process of a container that allows no further namespace.
    Container {
        /// `None` with `--group-only`, which does without a [`Tether`].
        anchor: Option<Pid>,
    },
    Group,
}

impl Isolation {
    pub(crate) fn to_argument(self) -> String {
        match self {
            Self::Namespace => "namespace".to_owned(),
            Self::Container { anchor: Some(anchor) } => format!("container={anchor}"),
            Self::Container { anchor: None } => "container".to_owned(),
            Self::Group => "group".to_owned(),
        }
    }

    fn parse_argument(argument: &str) -> Option<Self> {
        match argument.strip_prefix("container=") {
            Some(anchor) => {
                Some(Self::Container { anchor: Some(Pid::from_raw(anchor.parse().ok()?)) })
            }
            None => [Self::Namespace, Self::Container { anchor: None }, Self::Group]
                .into_iter()
                .find(|i| i.to_argument() == argument),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Instruction {
    KillAt(HolderTime),
    Signal(Signal),
}

impl Instruction {
    const LEN: usize = 9;

    /// A pipe carries so few bytes in one piece.
    pub(crate) fn encode(self) -> [u8; Self::LEN] {
        let (signal, time) = match self {
            Self::KillAt(time) => (0, time.as_nanos()),
            Self::Signal(signal) => (signal as u8, 0),
        };
        let mut bytes = [signal; Self::LEN];
        bytes[1..].copy_from_slice(&time.to_ne_bytes());
        bytes
    }

    /// Returns `None` if nothing waits, and an error if the writer has ended.
    fn read(mut pipe: &File) -> io::Result<Option<Self>> {
        let mut bytes = [0; Self::LEN];
        match pipe.read_exact(&mut bytes) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
            result => result?,
        }
        Ok(Some(match bytes {
            [0, time @ ..] => Self::KillAt(HolderTime::from_nanos(u64::from_ne_bytes(time))),
            [signal, ..] => Self::Signal(Signal::try_from(i32::from(signal))?),
        }))
    }
}

/// Follows the shells' convention.
pub(crate) fn exit_code_for(signal: Signal) -> u8 {
    128 + signal as u8
}

pub(crate) fn exit_code(status: WaitStatus) -> Option<u8> {
    match status {
        WaitStatus::Exited(_, code) => Some(code as u8),
        WaitStatus::Signaled(_, signal, _) => Some(exit_code_for(signal)),
        _ => None,
    }
}

/// `args` are the isolation, the descriptor of the instructions, and the command. Without a
/// command, it only tries the isolation, and returns 0 or an error number.
pub(crate) fn main(args: &[OsString]) -> u8 {
    let [isolation, descriptor, command @ ..] = args else { return USAGE };
    let isolation = isolation.to_str().and_then(Isolation::parse_argument);
    let descriptor = descriptor.to_str().and_then(|number| number.parse().ok());
    let (Some(isolation), Some(descriptor @ 0..)) = (isolation, descriptor) else {
        return USAGE;
    };
    // SAFETY: the supervisor has passed this descriptor on, and nothing else here owns it.
    let instructions = unsafe { File::from_raw_fd(descriptor) };
    match keep(isolation, instructions, command) {
        Ok(code) => code,
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => exit_code_for(Signal::SIGKILL),
        Err(error) if command.is_empty() => error.raw_os_error().unwrap_or(libc::EINVAL) as u8,
        Err(error) => {
            let program = command[0].display();
            let _ = writeln!(io::stderr(), "error: cannot run {program}: {error}");
            if error.kind() == ErrorKind::NotFound { NO_SUCH_PROGRAM } else { CANNOT_EXECUTE }
        }
    }
}

/// Returns in the keeper and in the reaper.
fn keep(isolation: Isolation, instructions: File, command: &[OsString]) -> io::Result<u8> {
    // Only the supervisor takes signals, so that the command does not get one three times.
    SigSet::all().thread_block()?;
    let _ = set_name(c"tierce-keeper");
    let child_exits = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
    let child_exits = SignalFd::with_flags(&Signal::SIGCHLD.into(), child_exits)?;
    let on_expiry = SigevNotify::SigevSignal { signal: Signal::SIGKILL, si_value: 0 };
    let mut timer = Timer::new(ClockId::CLOCK_BOOTTIME, SigEvent::new(on_expiry))?;
    let Some(Instruction::KillAt(mut kill_at)) = Instruction::read(&instructions)? else {
        return Err(Errno::EINVAL.into());
    };
    set_timer(&mut timer, kill_at)?;

    let (is_in_container, outer_pid) = (getppid() == Pid::from_raw(1), getpid());
    let tether = match isolation {
        Isolation::Namespace => enter_namespaces().map(|()| None)?,
        Isolation::Container { anchor } => anchor.map(Tether::attach).transpose()?,
        Isolation::Group => None,
    };
    let (lifeline, lifeline_writer) = pipe2(OFlag::O_CLOEXEC)?;
    let (signals, signal_writer) = pipe2(OFlag::O_CLOEXEC | OFlag::O_NONBLOCK)?;
    // SAFETY: this process has only one thread.
    let ForkResult::Parent { child: reaper } = (unsafe { fork() })? else {
        std::mem::forget(timer); // a child inherits no timer
        drop((instructions, lifeline_writer, signal_writer));
        bind_to_keeper(isolation, &lifeline)?;
        if isolation == Isolation::Namespace {
            // The kernel refuses this if parts of the old /proc are hidden, as in a hardened unit.
            // A container then uses a process group, and keeps its own /proc.
            mount_proc().or_else(|errno| if is_in_container { Err(errno) } else { Ok(()) })?;
            // Otherwise each run would have the number 2, and a stale PID file would look alive.
            let _ = fs::write("/proc/sys/kernel/ns_last_pid", outer_pid.to_string());
        }
        return reap(isolation, &signals.into(), &child_exits, command);
    };
    let mut signal_writer = File::from(signal_writer);
    let sweeps_container = matches!(isolation, Isolation::Container { .. }) && !command.is_empty();
    let result = (|| loop {
        let sweep_at = sweeps_container.then(|| kill_at.minus(SWEEP_LEAD));
        wait_until_readable(&instructions, &child_exits, sweep_at)?;
        while let Some(instruction) = Instruction::read(&instructions)? {
            match instruction {
                Instruction::KillAt(time) => {
                    kill_at = time;
                    set_timer(&mut timer, kill_at)?;
                }
                Instruction::Signal(_) => _ = signal_writer.write_all(&instruction.encode()),
            }
        }
        if sweeps_container && now() + SWEEP_LEAD >= kill_at {
            return Ok(None);
        }
        // The reaper stays a zombie, so that nobody else gets the number of its group.
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        if let Some(code) = exit_code(waitid(Id::Pid(reaper), flags)?) {
            return io::Result::Ok(Some(code));
        }
    })();
    let _ = (killpg(reaper, Signal::SIGKILL), kill(reaper, Signal::SIGKILL));
    if sweeps_container {
        // A daemon may have left the group, and the supervisor may be frozen.
        kill(Pid::from_raw(-1), Signal::SIGKILL)?;
    }
    tether.map(Tether::release).transpose()?;
    if let Some(code) = result? {
        return Ok(code);
    }
    // The supervisor must see the same end as after the timer.
    kill(getpid(), Signal::SIGKILL)?;
    Ok(exit_code_for(Signal::SIGKILL))
}

fn set_timer(timer: &mut Timer, kill_at: HolderTime) -> nix::Result<()> {
    // Zero would disarm the timer.
    let expiry = Duration::from_nanos(kill_at.as_nanos().max(1));
    timer.set(Expiration::OneShot(expiry.into()), TimerSetTimeFlags::TFD_TIMER_ABSTIME)
}

/// Makes the next child the first process of a new PID namespace.
fn enter_namespaces() -> io::Result<()> {
    let (flags, user, group) =
        (CloneFlags::CLONE_NEWPID | CloneFlags::CLONE_NEWNS, geteuid(), getegid());
    match unshare(flags) {
        // In a user namespace, the command would lose the capabilities that it was given.
        Err(Errno::EPERM) if !has_capabilities()? => {
            unshare(flags | CloneFlags::CLONE_NEWUSER)?;
            fs::write("/proc/self/setgroups", "deny")?;
            fs::write("/proc/self/uid_map", format!("{user} {user} 1"))?;
            fs::write("/proc/self/gid_map", format!("{group} {group} 1"))
        }
        result => Ok(result?),
    }
}

fn mount_proc() -> nix::Result<()> {
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("proc"), "/proc", Some("proc"), flags, none)
}

fn has_capabilities() -> io::Result<bool> {
    let status = fs::read_to_string("/proc/self/status")?;
    let mask = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    Ok(mask.is_some_and(|mask| mask.trim().bytes().any(|digit| digit != b'0')))
}

/// Makes the kernel kill this process and its descendants when the keeper ends.
fn bind_to_keeper(isolation: Isolation, lifeline: &OwnedFd) -> io::Result<()> {
    match isolation {
        Isolation::Namespace => set_pdeathsig(Signal::SIGKILL)?,
        Isolation::Container { .. } | Isolation::Group => {
            setpgid(Pid::from_raw(0), Pid::from_raw(0))?;
            set_child_subreaper(true)?;
            for (command, value) in
                [(libc::F_SETOWN, -getpid().as_raw()), (F_SETSIG, libc::SIGKILL)]
            {
                // SAFETY: both commands take an integer, and the descriptor is open.
                Errno::result(unsafe { libc::fcntl(lifeline.as_raw_fd(), command, value) })?;
            }
            fcntl(lifeline, FcntlArg::F_SETFL(OFlag::O_ASYNC))?;
            // The signal needs a reader. The command is one, in case both keepers die at once.
            fcntl(lifeline, FcntlArg::F_SETFD(FdFlag::empty()))?;
        }
    }
    let has_keeper_ended =
        poll(&mut [PollFd::new(lifeline.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO)? > 0;
    if has_keeper_ended { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
}

/// Runs the command, and returns its exit code when all its processes have ended or had their time.
#[expect(clippy::disallowed_methods, reason = "the command runs for as long as the lease lasts")]
fn reap(
    isolation: Isolation,
    signals: &File,
    child_exits: &SignalFd,
    command: &[OsString],
) -> io::Result<u8> {
    let [program, args @ ..] = command else { return Ok(0) };
    let mut command = Command::new(program);
    // SAFETY: the closure only makes system calls.
    unsafe {
        command.pre_exec(|| {
            set_pdeathsig(Signal::SIGKILL)?;
            Ok(SigSet::empty().thread_set_mask()?)
        });
    }
    let main_process = Pid::from_raw(command.args(args).spawn()?.id().cast_signed());
    let everybody = Pid::from_raw(if isolation == Isolation::Group { 0 } else { -1 });
    let (mut code, mut has_signalled_all, mut next_step_at) = (None, false, None::<HolderTime>);
    loop {
        wait_until_readable(signals, child_exits, next_step_at)?;
        while let Some(Instruction::Signal(signal)) = Instruction::read(signals)? {
            // As from a terminal, SIGINT reaches all. A pool of workers drains only if its main
            // process alone gets SIGTERM.
            if signal == Signal::SIGINT {
                has_signalled_all = true;
                let _ = kill(everybody, signal);
            } else if code.is_none() {
                let _ = kill(main_process, signal);
            }
        }
        let has_children = loop {
            match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::StillAlive) => break true,
                Ok(status) if status.pid() == Some(main_process) => code = exit_code(status),
                Ok(_) => {}
                Err(Errno::ECHILD) => break false,
                // nix cannot name a real-time signal, but the child is reaped all the same.
                Err(_) => code = code.or(kill(main_process, None).is_err().then_some(u8::MAX)),
            }
        };
        let Some(code) = code else { continue };
        if !has_children {
            return Ok(code);
        }
        let was_killed = [Signal::SIGTERM, Signal::SIGINT].map(exit_code_for).contains(&code);
        // A shell dies without passing the signal on to the program that does the work.
        if was_killed && !std::mem::replace(&mut has_signalled_all, true) {
            let _ = kill(everybody, Signal::SIGTERM);
        }
        let grace = if was_killed { DRAIN_GRACE } else { LEFTOVER_GRACE };
        if now() >= *next_step_at.get_or_insert(now() + grace) {
            let verb = if has_signalled_all { "killing" } else { "stopping" };
            let _ =
                writeln!(io::stderr(), "tierce-run: {verb} processes that the command has left");
            if std::mem::replace(&mut has_signalled_all, true) {
                return Ok(code);
            }
            let _ = kill(everybody, Signal::SIGTERM);
            next_step_at = Some(now() + LEFTOVER_GRACE);
        }
    }
}

fn wait_until_readable(
    pipe: &impl AsFd,
    child_exits: &SignalFd,
    deadline: Option<HolderTime>,
) -> io::Result<()> {
    let timeout = deadline.map_or(PollTimeout::NONE, |deadline| {
        PollTimeout::try_from(deadline.since(now())).unwrap_or(PollTimeout::MAX)
    });
    let mut sources =
        [pipe.as_fd(), child_exits.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
    match poll(&mut sources, timeout) {
        Ok(_) | Err(Errno::EINTR) => Ok(child_exits.read_signal().map(drop)?),
        Err(errno) => Err(errno.into()),
    }
}
