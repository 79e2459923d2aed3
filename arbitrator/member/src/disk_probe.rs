//! Detects a stalled disk by test writes (S3).
//!
//! All members of a process write through one thread, so a stall of one store delays all of them.
//! They therefore share one test write per second, however many tenants there are.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tierce_ticket::limits::DISK_STALL_THRESHOLD;

use crate::host::lock;

pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct DiskMonitor {
    next_probe_at: Option<Instant>,
    /// When the current test write became due. It may still be waiting for room in the queue.
    pending_since: Option<Instant>,
    is_submitted: bool,
    is_stalled: bool,
    completed_probes: u64,
    last_latency: Duration,
}

/// One member's access to the shared [`DiskMonitor`].
pub(crate) struct DiskProbe {
    monitor: Arc<Mutex<DiskMonitor>>,
    owns_pending_write: bool,
    seen_probes: u64,
}

impl DiskProbe {
    pub(crate) fn new(monitor: Arc<Mutex<DiskMonitor>>) -> Self {
        Self { monitor, owns_pending_write: false, seen_probes: 0 }
    }

    /// Returns true while the disk is stalled. Calls `submit` if a test write is due, which returns
    /// false if the journal's queue is full.
    pub(crate) fn poll(&mut self, now: Instant, submit: impl FnOnce() -> bool) -> bool {
        let mut monitor = lock(&self.monitor);
        if monitor.next_probe_at.is_some_and(|at| now < at) {
            return monitor.is_stalled;
        }
        let age = now - *monitor.pending_since.get_or_insert(now);
        if !monitor.is_submitted && submit() {
            (monitor.is_submitted, self.owns_pending_write) = (true, true);
        }
        if age >= DISK_STALL_THRESHOLD && !std::mem::replace(&mut monitor.is_stalled, true) {
            tracing::warn!(parent: None, "the disk is stalled; leases are still renewed");
        }
        monitor.is_stalled
    }

    /// Returns the latency of the latest test write once, whichever member submitted it.
    pub(crate) fn take_latency(&mut self) -> Option<Duration> {
        let monitor = lock(&self.monitor);
        let seen_probes = std::mem::replace(&mut self.seen_probes, monitor.completed_probes);
        (seen_probes != monitor.completed_probes).then_some(monitor.last_latency)
    }

    /// Only a prompt write ends a stall, so a disk that stays slow counts as one long stall.
    pub(crate) fn complete(&mut self, now: Instant) {
        let mut monitor = lock(&self.monitor);
        (monitor.is_submitted, self.owns_pending_write) = (false, false);
        let Some(started_at) = monitor.pending_since.take() else { return };
        monitor.next_probe_at = Some(started_at + PROBE_INTERVAL);
        let latency = now - started_at;
        if latency < DISK_STALL_THRESHOLD && std::mem::take(&mut monitor.is_stalled) {
            tracing::info!(parent: None, "the disk works again");
        }
        monitor.completed_probes += 1;
        monitor.last_latency = latency;
    }
}

impl Drop for DiskProbe {
    fn drop(&mut self) {
        // Nobody will receive the completion, so another member must submit a new write.
        if self.owns_pending_write {
            let mut monitor = lock(&self.monitor);
            (monitor.is_submitted, monitor.pending_since) = (false, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenants_share_one_write_and_only_a_prompt_one_ends_a_stall() {
        let (monitor, start) = (Arc::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        let [mut first, mut second] = [(); 2].map(|()| DiskProbe::new(Arc::clone(&monitor)));
        let no_write = || panic!("a second test write");
        assert!(!first.poll(at(0), || true));
        assert!(!second.poll(at(1_999), no_write));
        assert!(second.poll(at(2_000), no_write));
        first.complete(at(5_000));
        assert!(first.poll(at(5_000), || true));
        drop(first);
        assert!(second.poll(at(5_001), || true) && second.owns_pending_write);
        second.complete(at(5_002));
        assert!(!second.poll(at(6_000), no_write));
        assert!(!second.poll(at(7_000), || false));
        assert!(second.poll(at(9_000), || false), "a queue that stays full is a stall too");
    }

    #[test]
    fn each_tenant_sees_the_shared_latency_once() {
        let (monitor, start, latency) = (Arc::default(), Instant::now(), Duration::from_millis(7));
        let mut probes = [(); 2].map(|()| DiskProbe::new(Arc::clone(&monitor)));
        probes[0].poll(start, || true);
        probes[0].complete(start + latency);
        for probe in &mut probes {
            assert_eq!([probe.take_latency(), probe.take_latency()], [Some(latency), None]);
        }
    }
}
