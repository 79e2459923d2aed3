//! Timeouts and intervals of the backends.

use std::time::Duration;

/// Applies to cheap requests, such as a lease update.
pub(crate) const CLUSTER_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// A start fails if the cluster stays idle this long without running the service.
pub(crate) const CLUSTER_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// A grant waits this long for the followers to allow the service on their nodes.
pub(crate) const FOLLOWER_ALLOW_TICKET_TIMEOUT: Duration = Duration::from_secs(1);
pub(crate) const MAX_FOLLOWER_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A grant does not wait for a follower that has sent no request for this long.
pub(crate) const FOLLOWER_SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
/// Used while waiting for the cluster to start or stop resources.
pub(crate) const CLUSTER_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time between two checks of the systemd units that Pacemaker manages, while the CIB does not
/// change.
pub(crate) const SYSTEMD_UNIT_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// When a systemd unit no longer depends on a ticket, the nodes get this long to remove the drop-in
/// that binds it to the ticket. Only then may Pacemaker start the unit freely.
pub(crate) const UNIT_UNBIND_DELAY: Duration = Duration::from_secs(3);
