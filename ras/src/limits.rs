//! Timeouts, intervals and size limits of the agents.

use std::time::Duration;

/// The timeout of an action if the cluster manager gives none. It is the manager's usual default.
pub(crate) const DEFAULT_ACTION_TIMEOUT: Duration = Duration::from_secs(20);

/// An action gives up when a tenth of its timeout is left, so that it can report the failure before
/// the cluster manager kills it.
pub(crate) const TIMEOUT_RESERVE_DIVISOR: u32 = 10;

/// A monitor reports the resource as degraded if a name server takes longer.
pub(crate) const DNS_QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// The longest lease that the kernel's gate accepts.
pub(crate) const MAX_LEASE_DURATION: Duration = Duration::from_hours(24);

/// A shorter lease could expire during the action that renews it, which can take hundreds of
/// milliseconds on a busy node.
pub(crate) const MIN_LEASE_DURATION: Duration = Duration::from_secs(1);

pub(crate) const MAX_LIST_PARAM_ITEMS: usize = 32;

pub(crate) const MAX_BGP_PEERS: usize = 8;

/// How often an action checks a lock, a keeper's status, or a process that should exit.
pub(crate) const STATE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The time allowed for one change or query at the node's routing daemon. A keeper command makes a
/// change and then a query, and both must fit in `KEEPER_REQUEST_TIMEOUT`.
pub(crate) const DAEMON_REQUEST_TIMEOUT: Duration = Duration::from_millis(900);

/// Applies to requests and responses on a keeper's socket, and to packets from ctdbd.
pub(crate) const MAX_MESSAGE_BYTES: usize = 64 * 1024;

/// The timeout of one request on a keeper's socket, from connecting to the answer. A client that
/// hangs delays the others for at most this long.
pub(crate) const KEEPER_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The largest key file. A key has a few hundred octets.
pub(crate) const MAX_KEY_FILE_BYTES: u64 = 16 * 1024;

/// Paces both the CTDB keeper's queries and its renewals of the gate.
pub(crate) const CTDB_POLL_INTERVAL: Duration = Duration::from_millis(60);

/// The pause between health checks while an action waits for CTDB to start or recover.
pub(crate) const CTDB_HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A node waits this long before it joins a running CTDB cluster. Joining triggers a recovery, so a
/// failed node that rejoined at once would prolong the outage that it has just caused.
pub(crate) const CTDB_REJOIN_DELAY: Duration = Duration::from_secs(3);

/// ctdbd is killed if its graceful shutdown takes longer.
pub(crate) const CTDB_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// CTDB sends at most one keepalive per second, so a shorter silence does not show that a node is
/// dead.
pub(crate) const CTDB_MIN_DEAD_TIME: Duration = Duration::from_secs(2);

/// CTDB's dead time must be at least twice the ring's token timeout. This limit allows that even
/// with the longest token timeout.
pub(crate) const CTDB_MAX_DEAD_TIME: Duration = Duration::from_mins(2);
