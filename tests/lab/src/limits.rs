//! Timeouts and limits of `tierce lab`. The demo's are in `demo/limits.rs`.

use std::time::Duration;

/// How long `tierce lab up --detach` waits for the lab, including the time for the cluster to form.
pub(crate) const LAB_STARTUP_TIMEOUT: Duration = Duration::from_mins(3);
/// Time beyond the predicted outage for the service to appear at its new site.
pub(crate) const MOVE_OVERRUN_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the cluster to regain full redundancy after a fault.
pub(crate) const CLUSTER_RECOVERY_TIMEOUT: Duration = Duration::from_mins(1);
pub(crate) const WRITE_INTERVAL: Duration = Duration::from_millis(10);
/// A write that takes longer is not acknowledged, and the next one gets a new connection.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_millis(200);
/// The number of acknowledged writes that one failover may lose. The ticket's `max-loss` is this
/// number times the size of a record.
pub(crate) const MAX_LOST_WRITES: u64 = 800;
