//! Makes the kernel end a container when its keeper dies (L7).
//!
//! A daemon can leave its process group, but not its container, and a container ends with its first
//! process. That process ignores each SIGKILL from inside, except the one that the kernel sends
//! when a tracer dies. So the keeper traces an idle thread of it, the *anchor*.

use std::io;
use std::sync::mpsc;

use nix::errno::Errno;
use nix::sys::signal::{SigSet, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{Pid, getpid, gettid};

/// Starts the anchor in this process, and returns its thread id.
pub(crate) fn spawn_anchor() -> io::Result<Pid> {
    // Yama then lets the descendants of this process trace it. Without Yama, the call just fails.
    // SAFETY: the call takes only integers.
    unsafe { libc::prctl(libc::PR_SET_PTRACER, libc::c_long::from(getpid().as_raw())) };
    let (sender, thread_id) = mpsc::channel();
    std::thread::Builder::new().spawn(move || {
        // A signal for a traced thread would go to its tracer.
        let _ = sender.send(SigSet::all().thread_block().map(|()| gettid()));
        loop {
            std::thread::park();
        }
    })?;
    Ok(thread_id.recv().map_err(io::Error::other)??)
}

/// Until it is released, the end of this process kills the anchor's process.
pub(crate) struct Tether {
    anchor: Pid,
}

impl Tether {
    pub(crate) fn attach(anchor: Pid) -> nix::Result<Self> {
        ptrace(libc::PTRACE_SEIZE, anchor, libc::PTRACE_O_EXITKILL).map(|()| Self { anchor })
    }

    /// Fails if the container has a process that this one may not kill, as one of another user.
    pub(crate) fn release(self) -> io::Result<()> {
        for entry in std::fs::read_dir("/proc")? {
            let pid = entry?.file_name().to_str().and_then(|name| name.parse().ok());
            if pid.is_some_and(|pid| kill(Pid::from_raw(pid), None) == Err(Errno::EPERM)) {
                return Err(io::Error::other(
                    "another user's process is left; ending the container",
                ));
            }
        }
        // Only a stopped thread can be detached.
        ptrace(libc::PTRACE_INTERRUPT, self.anchor, 0)?;
        waitpid(self.anchor, Some(WaitPidFlag::__WALL))?;
        Ok(ptrace(libc::PTRACE_DETACH, self.anchor, 0)?)
    }
}

fn ptrace(request: libc::c_uint, thread: Pid, options: libc::c_int) -> nix::Result<()> {
    // SAFETY: none of these requests reads or writes memory.
    let result = unsafe { libc::ptrace(request, thread.as_raw(), 0_usize, options as usize) };
    Errno::result(result).map(drop)
}
