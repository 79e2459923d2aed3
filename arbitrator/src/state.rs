//! The state that the main loop, the control socket, the metrics and the reports share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use tokio::sync::Notify;

use crate::fault_isolation::ArbitratorError;
use crate::hardening::{HardeningOutcome, ProcStatusFile};
use crate::limits::MAIN_LOOP_HEARTBEAT_INTERVAL;
use crate::stats::TenantSnapshotCache;
use crate::supervisor::TenantSupervisor;
use crate::{maintenance, notify};

pub(crate) struct DaemonState {
    pub(crate) supervisor: Arc<TenantSupervisor>,
    pub(crate) snapshot_cache: TenantSnapshotCache,
    pub(crate) hardening_steps: Vec<HardeningOutcome>,
    pub(crate) proc_status: ProcStatusFile,
    pub(crate) heartbeat: MainLoopHeartbeat,
    pub(crate) stop_requested: Notify,
    pub(crate) ready: AtomicBool,
}

impl DaemonState {
    pub(crate) fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Relaxed)
    }

    /// Rereads the tenant list, quotas and certificates from the data directory.
    pub(crate) async fn reload_tenants(&self) -> Result<(), ArbitratorError> {
        notify::send_reloading();
        let result = self.supervisor.reconcile_with_data_dir().await;
        maintenance::scan_tenants(&self.supervisor, true).await;
        notify::send_ready(&self.supervisor.status_line());
        result
    }
}

/// Lets the watchdog and `/healthz` detect a stuck main loop.
pub(crate) struct MainLoopHeartbeat {
    started_at: Instant,
    last_tick_ms: AtomicU64,
}

impl MainLoopHeartbeat {
    pub(crate) fn new() -> Self {
        Self { started_at: Instant::now(), last_tick_ms: AtomicU64::new(0) }
    }

    fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub(crate) fn tick(&self) {
        self.last_tick_ms.store(self.elapsed_ms(), Ordering::Relaxed);
    }

    /// The main loop counts as stuck after eight missed ticks.
    pub(crate) fn is_alive(&self) -> bool {
        let age = self.elapsed_ms().saturating_sub(self.last_tick_ms.load(Ordering::Relaxed));
        u128::from(age) < 8 * MAIN_LOOP_HEARTBEAT_INTERVAL.as_millis()
    }
}
