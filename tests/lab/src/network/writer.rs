//! The client of `tierce lab drill` that measures data loss (the RPO). It writes numbers to the
//! built-in store at the service's address, through the lab's routers.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use tierce_output::evidence::clock::MonotonicTime;
use tierce_output::evidence::writes::{LostWriteTracker, WriteStats};
use tierce_rig::lab::{Lab, ServiceStore};
use tierce_rig::{RigError, poll_until};

use crate::limits::{MAX_LOST_WRITES, MOVE_OVERRUN_TIMEOUT, WRITE_INTERVAL, WRITE_TIMEOUT};
use crate::store::{DRIVER_NAME, RECORD_BYTES, StoreClient};

type AcknowledgedWrites = Mutex<Vec<(u64, MonotonicTime)>>;

/// Picks a port that differs from `web_port`.
pub(super) fn store_config(web_port: u16) -> ServiceStore {
    let port = if web_port == 7000 { 7001 } else { 7000 };
    ServiceStore { driver: DRIVER_NAME, port, max_loss_bytes: MAX_LOST_WRITES * RECORD_BYTES }
}

/// The background thread stops when this value is dropped.
pub(super) struct BackgroundWriter {
    client_node: String,
    store_addr: SocketAddr,
    acknowledged_writes: Arc<AcknowledgedWrites>,
    audit: LostWriteTracker,
}

impl BackgroundWriter {
    pub(super) fn start(lab: &Lab, node: &str) -> Result<Self, RigError> {
        let store_addr = SocketAddr::from((
            lab.service_address().ip(),
            store_config(lab.service_address().port()).port,
        ));
        let acknowledged = Arc::default();
        let writes = Arc::downgrade(&acknowledged);
        // The thread is spawned inside the node's network namespace, so that it inherits that
        // namespace.
        lab.namespace(node)?
            .run_inside(|| drop(std::thread::spawn(move || run_write_loop(store_addr, &writes))))?;
        Ok(Self {
            client_node: node.to_owned(),
            store_addr,
            acknowledged_writes: acknowledged,
            audit: LostWriteTracker::default(),
        })
    }

    /// Compares acknowledged and stored writes at the end of a phase. Only a failover may lose any.
    pub(super) fn audit_writes(&mut self, lab: &Lab, is_failover: bool) -> WriteStats {
        let acknowledged =
            self.acknowledged_writes.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let read = || StoreClient::connect(self.store_addr, Duration::from_secs(1))?.read_records();
        let stored = poll_until(MOVE_OVERRUN_TIMEOUT, || {
            lab.namespace(&self.client_node).ok()?.run_inside(read).ok()?.ok()
        });
        self.audit.count_phase_writes(
            &acknowledged,
            stored.as_ref(),
            if is_failover { MAX_LOST_WRITES } else { 0 },
        )
    }
}

fn run_write_loop(store_addr: SocketAddr, writes: &Weak<AcknowledgedWrites>) {
    let mut connection = None;
    for n in 1.. {
        std::thread::sleep(WRITE_INTERVAL);
        let Some(writes) = writes.upgrade() else { return };
        connection = connection.or_else(|| StoreClient::connect(store_addr, WRITE_TIMEOUT).ok());
        match connection.as_mut().map(|connection| connection.put(n)) {
            Some(Ok(())) => {
                writes
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .push((n, MonotonicTime::now()));
            }
            _ => connection = None,
        }
    }
}
