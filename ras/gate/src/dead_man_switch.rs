//! Has the kernel kill process groups when this process hangs or ends.
//!
//! The gate stops packets, but a frozen server may still hold requests that it received earlier.
//! The server must not execute them when it resumes. The kernel prevents that in two steps, without
//! help from any process. First, a timer kills this process. That closes its sockets, which are set
//! up to send `SIGKILL` to the process groups.

use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{SigEvent, SigevNotify, Signal};
use nix::sys::timer::{Expiration, Timer, TimerSetTimeFlags};
use nix::time::ClockId;

use crate::clock::Deadline;

/// The `fcntl` command that chooses the signal that `O_ASYNC` sends. The value is from
/// `asm-generic/fcntl.h`.
const F_SETSIG: libc::c_int = 10;

/// Has the kernel kill this process and the added process groups if a deadline passes without
/// renewal. Dropping the switch kills the process groups, but not this process.
#[derive(Debug)]
pub struct DeadManSwitch {
    kill_timer: Timer,
    kill_on_close_sockets: Vec<UnixStream>,
}

impl DeadManSwitch {
    /// Creates a disarmed switch without process groups.
    ///
    /// # Errors
    ///
    /// Fails if the kernel cannot create the timer.
    pub fn new() -> io::Result<Self> {
        let kill = SigEvent::new(SigevNotify::SigevSignal { signal: Signal::SIGKILL, si_value: 0 });
        Ok(Self {
            kill_timer: Timer::new(ClockId::CLOCK_BOOTTIME, kill)?,
            kill_on_close_sockets: Vec::new(),
        })
    }

    /// Arranges for the kernel to kill the process group `pgid` when this process ends. A later
    /// group that reuses `pgid` is not affected.
    ///
    /// # Errors
    ///
    /// Fails if the socket pair cannot be created or the process group does not exist.
    pub fn add_process_group(&mut self, pgid: u32) -> io::Result<()> {
        // When one end of the pair closes, the other becomes readable, and `O_ASYNC` sends
        // `SIGKILL` to its owner, the group. Both ends are set up, because either may close first.
        for end in <[UnixStream; 2]>::from(UnixStream::pair()?) {
            for (command, value) in [
                (libc::F_SETOWN, -pgid.cast_signed()),
                (F_SETSIG, libc::SIGKILL),
                (libc::F_SETFL, libc::O_ASYNC),
            ] {
                // SAFETY: the descriptor is open, and each of these commands takes an integer.
                Errno::result(unsafe { libc::fcntl(end.as_raw_fd(), command, value) })?;
            }
            self.kill_on_close_sockets.push(end);
        }
        Ok(())
    }

    /// Arms the timer to kill this process and the groups at `deadline`, replacing the previous
    /// deadline.
    ///
    /// # Errors
    ///
    /// Fails if the kernel rejects the timer setting.
    pub fn renew(&mut self, deadline: Deadline) -> io::Result<()> {
        // An expiration of zero would disarm the timer.
        let expiration = Expiration::OneShot(Duration::from_nanos(deadline.0.max(1)).into());
        Ok(self.kill_timer.set(expiration, TimerSetTimeFlags::TFD_TIMER_ABSTIME)?)
    }
}
