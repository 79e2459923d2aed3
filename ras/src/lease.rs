//! Leases, which make an endpoint close by itself unless somebody extends them.
//!
//! Under a plain cluster manager, no Tierce daemon renews the leases. So the recurring monitor
//! action renews them, because it runs only while the manager is alive and wants the resource
//! (docs/decisions/0010-a-monitor-may-extend-a-lease.md). A probe never extends a lease, and a
//! monitor never reopens a closed endpoint.

use std::time::Duration;

use crate::call::{ActionError, AgentCall, Result};
use crate::cluster;
use crate::limits::{MAX_LEASE_DURATION, MIN_LEASE_DURATION};

pub(crate) fn parse_lease_param(call: &AgentCall) -> Result<Option<Duration>> {
    let lease = call.duration_param("lease")?;
    if lease.is_some_and(|lease| !(MIN_LEASE_DURATION..=MAX_LEASE_DURATION).contains(&lease)) {
        let reason = "lease is outside 1s to 24h; nothing was done; three times the monitor's \
                   interval is a good value";
        return Err(ActionError::not_configured(reason));
    }
    Ok(lease)
}

/// False for a probe, or if the ticket is not granted here. Fails if the lease is too short for the
/// monitor interval.
pub(crate) async fn should_renew_lease(call: &AgentCall, lease: Duration) -> Result<bool> {
    let Some(interval) = call.monitor_interval else { return Ok(false) };
    // Check only for the level 0 monitor that the lease is long enough, because that monitor keeps
    // the lease alive. Monitors of higher check levels may have longer intervals.
    if call.check_level == 0 && lease < interval * 2 {
        return Err(ActionError::not_configured(format!(
            "a lease of {lease:?} is too short for a monitor interval of {interval:?}; \
             it was not extended; set lease to at least twice the interval"
        )));
    }
    match call.raw_param("ticket") {
        // Monitors can go on after the ticket is revoked, if this resource's stop waits for another
        // stop that hangs. The lease must then expire.
        Some(ticket) => cluster::is_ticket_granted(call, ticket).await,
        None => Ok(true),
    }
}
