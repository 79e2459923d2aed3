//! The supervisor's side of a keeper: starts it, instructs it, and proves that a run has ended.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl};
use nix::sys::prctl::set_child_subreaper;
use nix::sys::signal::{SigHandler, Signal, kill, signal};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{AccessFlags, Pid, access, getpid, pipe2};
use tierce_ticket::time::HolderTime;

use crate::error::Error;
use crate::keeper::{self, Instruction, Isolation};
use crate::now;
use crate::tether::spawn_anchor;

const DEFAULT_SEARCH_PATH: &str = "/bin:/usr/bin";
const TRIAL_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Launcher {
    command: Vec<OsString>,
    isolation: Isolation,
    /// Children that the process had before it became `tierce run`. They belong to no run.
    foreign_children: Vec<Pid>,
}

/// One run of the command.
pub(crate) struct Run {
    keeper: Pid,
    isolation: Isolation,
    instructions: File,
    was_killed: bool,
}

impl Launcher {
    /// Checks that the command exists and can be contained (L7), before any seat is taken.
    pub(crate) fn new(command: &[OsString], is_group_only: bool) -> Result<Self, Error> {
        check_program(&command[0])?;
        let own_entry = fs::read_link("/proc/self").map_err(Error::system("cannot read /proc"))?;
        if own_entry != Path::new(&getpid().to_string()) {
            let source = io::Error::other("it belongs to another PID namespace; mount a new one");
            return Err(Error::System { operation: "cannot use /proc", source });
        }
        // SAFETY: the default disposition runs no code. An ignored SIGCHLD would hide each exit.
        unsafe { signal(Signal::SIGCHLD, SigHandler::SigDfl) }
            .and_then(|_| set_child_subreaper(true))
            .map_err(Error::system("cannot adopt orphans"))?;
        let foreign_children = if Self::reap_orphans() { list_children() } else { Vec::new() };
        let isolation = if is_group_only && is_first_process() {
            Isolation::Container { anchor: None }
        } else if is_group_only {
            Isolation::Group
        } else {
            match try_isolation(Isolation::Namespace) {
                Ok(isolation) => isolation,
                Err(_) if is_first_process() => spawn_anchor()
                    .and_then(|anchor| try_isolation(Isolation::Container { anchor: Some(anchor) }))
                    .map_err(Error::Untethered)?,
                Err(error) => return Err(Error::Uncontained(error.to_string())),
            }
        };
        Ok(Self { command: command.to_vec(), isolation, foreign_children })
    }

    /// The command starts only after the keeper's timer is set to `kill_at` (L2).
    pub(crate) fn start(
        &self,
        kill_at: HolderTime,
        environment: &[(&str, String)],
    ) -> Result<Run, Error> {
        Run::spawn(self.isolation, kill_at, &self.command, environment)
            .map_err(Error::system("cannot start the command"))
    }

    /// Returns true if a child is left.
    pub(crate) fn reap_orphans() -> bool {
        loop {
            match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::StillAlive) => return true,
                Err(errno) => return errno != Errno::ECHILD,
                Ok(_) => {}
            }
        }
    }

    /// Call this after the keeper of `run` has ended. Returns true once no process of it is left.
    ///
    /// This process adopts all orphans, so a run without a child has no process at all.
    pub(crate) fn kill_leftovers(&self, run: &Run) -> bool {
        if !Self::reap_orphans() {
            return true;
        }
        if is_first_process() && run.isolation != Isolation::Namespace {
            let _ = kill(Pid::from_raw(-1), Signal::SIGKILL);
            return false;
        }
        let mut leftovers = list_children();
        let has_foreign_child = leftovers.iter().any(|pid| self.foreign_children.contains(pid));
        leftovers.retain(|pid| !self.foreign_children.contains(pid));
        for pid in &leftovers {
            let _ = kill(*pid, Signal::SIGKILL);
        }
        leftovers.is_empty() && has_foreign_child
    }
}

impl Run {
    #[expect(clippy::disallowed_methods, reason = "the keeper runs for as long as the lease lasts")]
    fn spawn(
        isolation: Isolation,
        kill_at: HolderTime,
        command: &[OsString],
        environment: &[(&str, String)],
    ) -> io::Result<Self> {
        let (reader, writer) = pipe2(OFlag::O_CLOEXEC | OFlag::O_NONBLOCK)?;
        fcntl(&reader, FcntlArg::F_SETFD(FdFlag::empty()))?;
        let mut instructions = File::from(writer);
        instructions.write_all(&Instruction::KillAt(kill_at).encode())?;
        // This path still works after an upgrade has replaced the file.
        let keeper = Command::new("/proc/self/exe")
            .arg0(keeper::PROGRAM_NAME)
            .args([isolation.to_argument(), reader.as_raw_fd().to_string()])
            .args(command)
            .envs(environment.iter().cloned())
            .spawn()?;
        let keeper = Pid::from_raw(keeper.id().cast_signed());
        Ok(Self { keeper, isolation, instructions, was_killed: false })
    }

    pub(crate) fn set_kill_time(&mut self, kill_at: HolderTime) {
        self.instruct(Instruction::KillAt(kill_at));
    }

    pub(crate) fn send_signal(&mut self, signal: Signal) {
        self.instruct(Instruction::Signal(signal));
    }

    /// A keeper that does not read is killed by its timer, so an error needs no handling.
    fn instruct(&mut self, instruction: Instruction) {
        let _ = self.instructions.write_all(&instruction.encode());
    }

    pub(crate) fn shares_process_group(&self) -> bool {
        self.isolation == Isolation::Namespace
    }

    /// Reaps all children that have ended. Returns the command's exit code if the keeper is one.
    pub(crate) fn poll_exit_code(&mut self) -> Option<u8> {
        loop {
            match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::StillAlive) | Err(_) => return None,
                Ok(status) if status.pid() == Some(self.keeper) => {
                    self.was_killed = matches!(status, WaitStatus::Signaled(..));
                    return keeper::exit_code(status);
                }
                Ok(_) => {}
            }
        }
    }

    /// Returns true if the keeper was killed, as its timer does.
    pub(crate) fn was_killed(&self) -> bool {
        self.was_killed
    }
}

fn is_first_process() -> bool {
    getpid() == Pid::from_raw(1)
}

/// Runs a keeper without a command. It exits with the error number of what has failed.
fn try_isolation(isolation: Isolation) -> io::Result<Isolation> {
    let trial = Run::spawn(isolation, now() + TRIAL_TIMEOUT, &[], &[])?;
    let status = waitpid(trial.keeper, None)?;
    Launcher::reap_orphans();
    match status {
        WaitStatus::Exited(_, 0) => Ok(isolation),
        WaitStatus::Exited(_, errno) => Err(io::Error::from_raw_os_error(errno)),
        _ => Err(io::Error::other("the trial was killed")),
    }
}

fn check_program(program: &OsStr) -> Result<(), Error> {
    let candidates: Vec<PathBuf> = if program.as_encoded_bytes().contains(&b'/') {
        vec![program.into()]
    } else {
        let path = std::env::var_os("PATH").unwrap_or_else(|| DEFAULT_SEARCH_PATH.into());
        std::env::split_paths(&path).map(|dir| dir.join(program)).collect()
    };
    let name = program.display().to_string();
    if candidates.iter().any(|path| path.is_file() && access(path, AccessFlags::X_OK).is_ok()) {
        Ok(())
    } else if !program.is_empty() && candidates.iter().any(|path| path.exists()) {
        Err(Error::NotExecutable(name))
    } else {
        Err(Error::NoSuchProgram(name))
    }
}

fn list_children() -> Vec<Pid> {
    let own_pid = getpid().to_string();
    let child = |entry: fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        // The fields after the name, which may contain anything, are the state and the parent.
        let fields = stat.rsplit(|byte| *byte == b')').next()?;
        let parent = str::from_utf8(fields).ok()?.split_whitespace().nth(1)?;
        (parent == own_pid).then(|| Pid::from_raw(pid))
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(child).collect()
}
