//! Registers sockets and timers with Tokio for readability only, to save CPU time on an idle node.
//!
//! Tokio's own sockets also register for writability. That wakes the thread after each sent packet,
//! and so each time the ring's token passes this node. Tokio's own timers wake the thread several
//! times before they expire.

#![allow(unsafe_code)]

use std::io;
use std::net::UdpSocket;
use std::os::fd::{AsFd as _, AsRawFd, RawFd};

use nix::sys::timerfd::TimerFd;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Adds the `AsRawFd` implementation that `AsyncFd` requires.
pub(crate) struct PollableTimerFd(pub(crate) TimerFd);

impl AsRawFd for PollableTimerFd {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_fd().as_raw_fd()
    }
}

/// A type that owns its descriptor, never changes it, and closes it only when it is dropped.
pub(crate) trait FdOwner: AsRawFd {}
impl FdOwner for PollableTimerFd {}
impl FdOwner for UdpSocket {}

/// Must be called inside a Tokio runtime.
pub(crate) fn register_readable<T: FdOwner>(owner: T) -> io::Result<AsyncFd<T>> {
    // SAFETY: `FdOwner` guarantees that the descriptor stays open and unchanged until `owner` is
    // dropped. `AsyncFd` deregisters the descriptor before it drops `owner`.
    let registered = unsafe { AsyncFd::register_with_interest(owner, Interest::READABLE) };
    registered.map_err(io::Error::from)
}
