//! Has the kernel kill process groups when this process hangs or ends.
//!
//! The gate stops packets, but a frozen server has requests that it received earlier. It must not
//! carry them out when it thaws. Two steps prevent that, and neither needs a running process: a
//! timer kills this process, and the closing of its sockets kills the groups.

use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{SigEvent, SigevNotify, Signal};
use nix::sys::timer::{Expiration, Timer, TimerSetTimeFlags};
use nix::time::ClockId;

use crate::clock::Deadline;

/// From `asm-generic/fcntl.h`.
const F_SETSIG: libc::c_int = 10;

/// See the module. Dropping it kills the groups, and spares this process.
#[derive(Debug)]
pub struct Fuse {
    timer: Timer,
    sockets: Vec<UnixStream>,
}

impl Fuse {
    /// A fuse without groups, and without a deadline.
    pub fn new() -> io::Result<Self> {
        let kill = SigEvent::new(SigevNotify::SigevSignal { signal: Signal::SIGKILL, si_value: 0 });
        Ok(Self { timer: Timer::new(ClockId::CLOCK_BOOTTIME, kill)?, sockets: Vec::new() })
    }

    /// Adds a process group. A later group with the same number is not affected.
    pub fn tie(&mut self, group: u32) -> io::Result<()> {
        // The end that closes first sends its signal through the other one.
        for end in <[UnixStream; 2]>::from(UnixStream::pair()?) {
            for (command, value) in [
                (libc::F_SETOWN, -group.cast_signed()),
                (F_SETSIG, libc::SIGKILL),
                (libc::F_SETFL, libc::O_ASYNC),
            ] {
                // SAFETY: the descriptor is open, and each of these commands takes an integer.
                Errno::result(unsafe { libc::fcntl(end.as_raw_fd(), command, value) })?;
            }
            self.sockets.push(end);
        }
        Ok(())
    }

    /// Kills this process and the groups at the deadline, unless it is called again.
    pub fn renew(&mut self, deadline: Deadline) -> io::Result<()> {
        // Zero would stop the timer.
        let at = Expiration::OneShot(Duration::from_nanos(deadline.0.max(1)).into());
        Ok(self.timer.set(at, TimerSetTimeFlags::TFD_TIMER_ABSTIME)?)
    }
}
