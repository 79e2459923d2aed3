//! Flushes the tracked connections of shut addresses in the background.
//!
//! A flush takes tens of milliseconds, so many of them on the runner would end the lease. If the
//! guard's stop command exits before a flush, the agent flushes when it returns.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tierce_gate::flush_conntrack_late;
use tokio::task::{JoinHandle, spawn_blocking};

#[derive(Default)]
pub(super) struct ConntrackFlushQueue {
    /// Each flush waits for the one before it, so that many addresses need only one thread.
    last_flush: Option<JoinHandle<()>>,
    reopen_flags: BTreeMap<IpAddr, Arc<AtomicBool>>,
}

impl ConntrackFlushQueue {
    /// A failure is only logged, because the tracked connections time out by themselves.
    pub(super) fn enqueue(&mut self, ip: IpAddr) {
        let has_reopened = Arc::clone(self.reopen_flags.entry(ip).or_default());
        let flush = move || {
            if let Err(reason) = flush_conntrack_late(ip, || has_reopened.load(Ordering::SeqCst)) {
                tracing::warn!(%ip, %reason, "cannot flush tracked connections");
            }
        };
        let previous = self.last_flush.take();
        self.last_flush = Some(tokio::spawn(async move {
            if let Some(previous) = previous {
                let _ = previous.await;
            }
            let _ = spawn_blocking(flush).await;
        }));
    }

    /// Must precede the opening, so that the pending flushes spare new connections.
    pub(super) fn mark_reopened(&mut self, ip: IpAddr) {
        if let Some(has_reopened) = self.reopen_flags.remove(&ip) {
            has_reopened.store(true, Ordering::SeqCst);
        }
    }
}
