//! Ends the connections of shut addresses in the background.
//!
//! That takes tens of milliseconds, so many addresses on the runner would end the lease. If the
//! guard's stop command exits before a cleanup, the agent does it when it returns.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tierce_containment::{reset_connections_in_all_namespaces, reset_connections_of_address};
use tierce_gate::{flush_conntrack_late, list_tracked_connections};
use tierce_sys::task::spawn_blocking;
use tokio::task::JoinHandle;

#[derive(Default)]
pub(super) struct ConnectionCleanupQueue {
    /// Each job waits for the one before it, so that many addresses need only one thread.
    last_job: Option<JoinHandle<()>>,
    reopen_flags: BTreeMap<IpAddr, Arc<AtomicBool>>,
}

impl ConnectionCleanupQueue {
    /// Keeps a graceful stop from waiting for clients that can no longer reach `ip`. A failure is
    /// only logged, because the stop has a timeout.
    pub(super) fn reset_sockets(&mut self, ip: IpAddr) {
        let has_reopened = self.reopen_check(ip);
        self.enqueue(move || {
            if let Err(reason) = reset_connections_of_address(ip, has_reopened) {
                tracing::warn!(%ip, %reason, "cannot reset connections; a stop may wait for them");
            }
        });
    }

    /// First resets the connections that NAT or a route has led to a container. A failure is only
    /// logged, because the tracked connections time out by themselves.
    pub(super) fn flush_conntrack(&mut self, ip: IpAddr, is_host_address: bool) {
        let has_reopened = self.reopen_check(ip);
        self.enqueue(move || {
            // Only the entries tell which sockets of a container belong to the address. If they
            // cannot be listed, the flush fails too, and logs that.
            let mut forwarded = list_tracked_connections(ip).unwrap_or_default();
            // Searching the namespaces is costly, and `reset_sockets` covers the host's servers.
            forwarded.retain(|(server, _)| !is_host_address || server.ip() != ip);
            if let Err(reason) = reset_connections_in_all_namespaces(&forwarded, &has_reopened) {
                tracing::warn!(%ip, %reason, "cannot reset connections; a stop may wait for them");
            }
            if let Err(reason) = flush_conntrack_late(ip, has_reopened) {
                tracing::warn!(%ip, %reason, "cannot flush tracked connections");
            }
        });
    }

    fn reopen_check(&mut self, ip: IpAddr) -> impl Fn() -> bool + Sync + use<> {
        let has_reopened = Arc::clone(self.reopen_flags.entry(ip).or_default());
        move || has_reopened.load(Ordering::SeqCst)
    }

    fn enqueue(&mut self, job: impl FnOnce() + Send + 'static) {
        let previous = self.last_job.take();
        self.last_job = Some(tokio::spawn(async move {
            if let Some(previous) = previous {
                let _ = previous.await;
            }
            let _ = spawn_blocking(job).await;
        }));
    }

    /// Must precede the opening, so that the pending jobs spare new connections.
    pub(super) fn mark_reopened(&mut self, ip: IpAddr) {
        if let Some(has_reopened) = self.reopen_flags.remove(&ip) {
            has_reopened.store(true, Ordering::SeqCst);
        }
    }
}
