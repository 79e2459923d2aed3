//! Timeouts, intervals and size limits of the agents.

use std::time::Duration;

/// The timeout of an action if the cluster manager gives none. It is the manager's usual default.
pub(crate) const DEFAULT_ACTION_TIMEOUT: Duration = Duration::from_secs(20);

/// One part in this many of an action's time is reserved for reporting a failure.
pub(crate) const TIMEOUT_RESERVE_DIVISOR: u32 = 10;

/// A monitor reports the resource as degraded if a name server takes longer.
pub(crate) const DNS_QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// The longest lease that the kernel's gate accepts.
pub(crate) const MAX_LEASE: Duration = Duration::from_hours(24);

/// The shortest lease. An action takes tens of milliseconds, or hundreds on a busy node.
pub(crate) const MIN_LEASE: Duration = Duration::from_secs(1);

pub(crate) const MAX_LIST_PARAM_ITEMS: usize = 32;

pub(crate) const MAX_BGP_PEERS: usize = 8;

/// The polling interval for a lock, or for a process that should end.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The timeout of one request to the node's routing daemon. A request to the keeper needs up to two
/// of them, and neither should be cut short.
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

/// Used while CTDB is starting or recovering.
pub(crate) const CTDB_HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A node waits this long before it joins a running CTDB. Joining causes a recovery, which would
/// otherwise prolong the outage that the node's failure has just caused.
pub(crate) const CTDB_REJOIN_DELAY: Duration = Duration::from_secs(3);

/// ctdbd is killed if its graceful shutdown takes longer.
pub(crate) const CTDB_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// CTDB sends a keepalive each second at best, so a shorter silence means nothing.
pub(crate) const MIN_DEAD_TIME: Duration = Duration::from_secs(2);

/// Twice the longest token timeout of a ring.
pub(crate) const MAX_DEAD_TIME: Duration = Duration::from_mins(2);
