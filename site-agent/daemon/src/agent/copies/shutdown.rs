//! Prepares the handover of this machine's primaries before the agent stops (O5).

use std::sync::atomic::{AtomicBool, Ordering};

use tierce_config::Config;
use tierce_ticket::data::{CopyRole, CopyStep, StoreHealth};
use tokio::task::JoinSet;

use crate::data::driver::DataDriver;
use crate::limits::{
    SHUTDOWN_OBSERVATION_TIMEOUT, SHUTDOWN_PREPARATION_TIMEOUT, SHUTDOWN_ROLLBACK_TIMEOUT,
};

/// Signals belong to the process, and the copy tasks of a node share no state with its main loop.
static HAS_BEGUN: AtomicBool = AtomicBool::new(false);

/// True once the agent has begun to stop for good, as in a reboot.
pub(super) fn has_begun() -> bool {
    HAS_BEGUN.load(Ordering::Relaxed)
}

/// Returns a task for each copy on this machine. The tasks need no ledger, because the other
/// members may be shutting down too.
pub(in crate::agent) fn spawn_shutdown_preparations(config: &Config) -> JoinSet<()> {
    HAS_BEGUN.store(true, Ordering::Relaxed);
    let preparations = config.tickets.iter().filter_map(|ticket| {
        let data = ticket.data.as_ref().filter(|data| data.local_copy_name(config).is_some())?;
        Some(prepare_handover(ticket.name.clone(), DataDriver::new(config, &ticket.name, data)))
    });
    preparations.collect()
}

async fn prepare_handover(ticket: String, driver: DataDriver) {
    if let Ok(observation) = driver.observe_store(SHUTDOWN_OBSERVATION_TIMEOUT).await
        && observation.role == CopyRole::Primary
        && observation.health == StoreHealth::Serving
        && !observation.replicas.is_empty()
    {
        tracing::info!(%ticket, "the primary prepares its handover; clients still write");
        if let Err(error) = driver.run_step(&CopyStep::Prepare, SHUTDOWN_PREPARATION_TIMEOUT).await
        {
            tracing::info!(%ticket, %error, "the shutdown goes on without its preparation");
            if let Err(error) = driver.abort_transactions(SHUTDOWN_ROLLBACK_TIMEOUT).await {
                tracing::warn!(%ticket, %error, "a rollback may delay the handover");
            }
        }
    }
}
