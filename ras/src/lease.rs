//! Leases, which make an endpoint close by itself unless somebody extends them.
//!
//! Under a plain cluster manager, no daemon renews the kernel's timeouts. So the recurring monitor
//! does it: it runs only while the manager is alive and wants the resource. The reasons are in
//! docs/decisions/0010-a-monitor-may-extend-a-lease.md. A probe never
//! extends a lease, and a monitor never reopens a closed endpoint.

use std::time::Duration;

use crate::call::{AgentCall, Failure, Result};
use crate::cluster;
use crate::limits::{MAX_LEASE, MIN_LEASE};

pub(crate) fn parse_param(call: &AgentCall) -> Result<Option<Duration>> {
    let lease = call.duration_param("lease")?;
    if lease.is_some_and(|lease| !(MIN_LEASE..=MAX_LEASE).contains(&lease)) {
        let reason = "lease is outside 1s to 24h; nothing was done; three times the monitor's \
                   interval is a good value";
        return Err(Failure::not_configured(reason));
    }
    Ok(lease)
}

/// False for a probe, or if the ticket is not granted here. Fails if the lease is too short for the
/// monitor interval.
pub(crate) async fn should_extend(call: &AgentCall, lease: Duration) -> Result<bool> {
    let Some(interval) = call.monitor_interval else { return Ok(false) };
    // The lease must fit the ordinary monitor. Deeper monitors run less often.
    if call.check_level == 0 && lease < interval * 2 {
        return Err(Failure::not_configured(format!(
            "a lease of {lease:?} is too short for a monitor interval of {interval:?}; \
             it was not extended; set lease to at least twice the interval"
        )));
    }
    match call.raw_param("ticket") {
        // The ticket may be gone while another resource still hangs in its stop.
        Some(ticket) => cluster::is_ticket_granted(call, ticket).await,
        None => Ok(true),
    }
}
