//! One-time setup: instance lock, socket, signals, memory locking and real-time scheduling.

use crate::daemon::GuardError;
use crate::limits::MAX_CLIENTS;
use crate::log::Log;
use crate::options::{MemoryLockPolicy, Options};
use crate::sys;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, UnixAddr, bind, listen, socket,
};
use nix::sys::stat::{Mode, umask};
use std::fs::{File, OpenOptions};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use tierce_sys::priority::{Priority, set_realtime};

#[allow(clippy::cast_possible_wrap)] // MAX_CLIENTS is small
const LISTEN_BACKLOG: i32 = MAX_CLIENTS as i32;

pub(crate) fn syscall_error(operation: &'static str) -> impl Fn(Errno) -> GuardError {
    move |errno| GuardError::Syscall { operation, errno }
}

pub(crate) fn file_error(path: &Path) -> impl Fn(std::io::Error) -> GuardError + '_ {
    move |source| GuardError::File { path: path.into(), source }
}

pub(crate) fn acquire_instance_lock(socket: &Path) -> Result<Flock<File>, GuardError> {
    let mut path = socket.as_os_str().to_owned();
    path.push(".lock");
    let path = PathBuf::from(path);
    let mut options = OpenOptions::new();
    let file = options.create(true).write(true).truncate(false).mode(0o600).open(&path);
    let file = file.map_err(file_error(&path))?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock)
        .map_err(|_| GuardError::AlreadyRunning(socket.to_owned()))
}

pub(crate) fn open_event_file(path: Option<&Path>) -> Result<Option<File>, GuardError> {
    let Some(path) = path else { return Ok(None) };
    let file = OpenOptions::new().create(true).append(true).open(path);
    file.map(Some).map_err(file_error(path))
}

/// Opts out of the OOM killer, and locks code, libraries and stack before the large tables exist.
/// Returns whether memory is locked.
pub(crate) fn lock_initial_memory(options: &Options, log: &mut Log) -> Result<bool, GuardError> {
    if std::fs::write("/proc/self/oom_score_adj", "-1000").is_err() {
        log.warn_on_stderr(format_args!(
            "out-of-memory killer: not exempt (needs CAP_SYS_RESOURCE)"
        ));
    }
    if options.memory_lock_policy == MemoryLockPolicy::Disabled {
        return Ok(false);
    }
    sys::prefault_stack();
    match sys::lock_memory(false) {
        Ok(()) => Ok(true),
        Err(errno) if options.memory_lock_policy == MemoryLockPolicy::Required => {
            Err(GuardError::MemoryLock(errno))
        }
        Err(errno) => {
            log.warn_on_stderr(format_args!(
                "memory: not locked ({errno}); memory pressure may stall the guard"
            ));
            Ok(false)
        }
    }
}

pub(crate) fn try_enable_realtime(log: &mut Log) -> bool {
    let result = set_realtime(Priority::Guard);
    if let Err(errno) = result {
        log.warn_on_stderr(format_args!(
            "scheduling: not real time ({errno}); CPU load may delay the guard"
        ));
    }
    result.is_ok()
}

pub(crate) fn bind_listener(path: &Path) -> Result<OwnedFd, GuardError> {
    let to_error = |errno: Errno| file_error(path)(errno.into());
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let fd = socket(AddressFamily::Unix, SockType::SeqPacket, flags, None).map_err(to_error)?;
    let address = UnixAddr::new(path).map_err(to_error)?;
    let _ = std::fs::remove_file(path); // we hold the lock, so an existing socket is stale
    let old_umask = umask(Mode::from_bits_truncate(0o177));
    let bound = bind(fd.as_raw_fd(), &address);
    umask(old_umask);
    bound.map_err(to_error)?;
    let backlog = Backlog::new(LISTEN_BACKLOG).unwrap_or(Backlog::MAXCONN);
    listen(&fd, backlog).map_err(to_error)?;
    Ok(fd)
}

pub(crate) fn open_signalfd() -> Result<SignalFd, GuardError> {
    let mut mask = SigSet::empty();
    for signal in [Signal::SIGCHLD, Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP] {
        mask.add(signal); // SIGHUP never ends the guard, which outlives its terminal
    }
    mask.thread_block().map_err(syscall_error("signal mask"))?;
    let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
    SignalFd::with_flags(&mask, flags).map_err(syscall_error("signals"))
}

pub(crate) fn resident_kib() -> u64 {
    let text = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    text.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()).unwrap_or(0) * 4
}
