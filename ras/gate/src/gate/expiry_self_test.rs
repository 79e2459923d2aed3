//! Checks that the running kernel shuts a gate at the end of its lease.

use super::{Gate, GateError, RenewalMethod, SelfTestReport, errno_mapper};
use crate::clock::Deadline;
use nix::errno::Errno;
use nix::sched::{CloneFlags, unshare};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExpiryTestReport {
    pub self_test: SelfTestReport,
    /// The time from the end of the lease until the kernel shut the address.
    pub shut_delay: Duration,
}

/// Lets a short lease expire in a temporary network namespace, to prove that this kernel shuts the
/// gate. The host's network is not affected.
///
/// # Errors
///
/// Fails if the thread or the namespace cannot be created, or if a gate operation fails.
pub fn run_expiry_self_test() -> Result<ExpiryTestReport, GateError> {
    const LEASE: Duration = Duration::from_millis(100);
    const MAX_SHUT_DELAY: Duration = Duration::from_secs(1);
    let run_test = || {
        unshare(CloneFlags::CLONE_NEWNET)
            .map_err(errno_mapper("create a test network namespace"))?;
        let mut gate = Gate::install(RenewalMethod::Auto)?;
        let self_test = gate.self_test()?;
        let address = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
        gate.guard_address(address)?;
        let deadline = Deadline::after(LEASE);
        gate.renew(address, deadline)?;
        loop {
            let is_open = gate
                .list_guarded_addresses()?
                .iter()
                .any(|guarded| guarded.time_until_shut.is_some());
            let shut_delay =
                Duration::from_nanos(Deadline::after(Duration::ZERO).0.saturating_sub(deadline.0));
            if !is_open || shut_delay > MAX_SHUT_DELAY {
                return Ok(ExpiryTestReport { self_test, shut_delay });
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    };
    // Use a new thread, because `unshare` moves only the calling thread into the new namespace. The
    // namespace disappears when the thread ends.
    let thread = std::thread::Builder::new().name("gate-trial".to_owned()).spawn(run_test);
    let thread = thread.map_err(|e| {
        errno_mapper("spawn the test thread")(Errno::from_raw(e.raw_os_error().unwrap_or(0)))
    })?;
    thread.join().unwrap_or(Err(GateError::TableMissing))
}
