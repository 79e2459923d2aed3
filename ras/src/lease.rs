//! Leases, which make an endpoint close by itself unless somebody extends them.
//!
//! Under a plain cluster manager, no daemon renews the kernel's timeouts. So the recurring monitor
//! does it: it runs only while the manager is alive and wants the resource. The reasons are in
//! docs/decisions/0010-a-monitor-may-extend-a-lease.md. A probe never
//! extends a lease, and a monitor never reopens a closed endpoint.

use std::time::Duration;

use crate::call::{Call, Failure, Result};
use crate::cluster;
use crate::limits::{MAX_LEASE, MIN_LEASE};

/// The lease, if one is set.
pub(crate) fn read(call: &Call) -> Result<Option<Duration>> {
    let lease = call.time("lease")?;
    if lease.is_some_and(|lease| !(MIN_LEASE..=MAX_LEASE).contains(&lease)) {
        let why = "lease is outside 1s to 24h; nothing was done; three times the monitor's \
                   interval is a good value";
        return Err(Failure::config(why));
    }
    Ok(lease)
}

/// Whether this monitor should extend an open lease.
pub(crate) async fn extends(call: &Call, lease: Duration) -> Result<bool> {
    let Some(interval) = call.interval else { return Ok(false) };
    // The lease must fit the ordinary monitor. Deeper monitors run less often.
    if call.level == 0 && lease < interval * 2 {
        return Err(Failure::config(format!(
            "a lease of {lease:?} does not outlast a late monitor, which comes each {interval:?}; \
             it was not extended; set lease to at least twice the interval"
        )));
    }
    match call.text("ticket") {
        // The ticket may be gone while another resource still hangs in its stop.
        Some(ticket) => cluster::granted(call, ticket).await,
        None => Ok(true),
    }
}
