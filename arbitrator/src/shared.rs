//! The state that the main loop, the control socket, the metrics and the reports share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use tokio::sync::Notify;

use crate::hardening::{HardeningStep, OwnStatus};
use crate::limits::BEAT;
use crate::stats::StatsCache;
use crate::tenants::Tenants;
use crate::trouble::Trouble;
use crate::{maintenance, notify};

/// What all parts of the running daemon share.
pub(crate) struct Shared {
    pub(crate) tenants: Arc<Tenants>,
    pub(crate) stats: StatsCache,
    pub(crate) hardening: Vec<HardeningStep>,
    pub(crate) status: OwnStatus,
    pub(crate) beat: Beat,
    pub(crate) stop: Notify,
    pub(crate) ready: AtomicBool,
}

impl Shared {
    pub(crate) fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Relaxed)
    }

    /// Reads directory and certificates again.
    pub(crate) async fn reload(&self) -> Result<(), Trouble> {
        notify::reloading();
        let read = self.tenants.read_directory().await;
        maintenance::look(&self.tenants, true).await;
        notify::ready(&self.tenants.summary());
        read
    }
}

/// Shows that the main loop turns.
pub(crate) struct Beat {
    start: Instant,
    last_ms: AtomicU64,
}

impl Beat {
    pub(crate) fn new() -> Self {
        Self { start: Instant::now(), last_ms: AtomicU64::new(0) }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub(crate) fn turn(&self) {
        self.last_ms.store(self.now_ms(), Ordering::Relaxed);
    }

    /// Whether it has turned within the last eight beats.
    pub(crate) fn is_turning(&self) -> bool {
        let age = self.now_ms().saturating_sub(self.last_ms.load(Ordering::Relaxed));
        u128::from(age) < 8 * BEAT.as_millis()
    }
}
