//! Timeouts, intervals and size limits of the demo.

use std::time::Duration;

/// Applies to both the client's writes and the witness's probes.
pub(super) const CLIENT_REQUEST_INTERVAL: Duration = Duration::from_millis(10);
/// The client skips the write if the DNS query takes longer.
pub(super) const DNS_TIMEOUT: Duration = Duration::from_millis(200);
/// A gap of at least this length between responses is logged to the timeline.
pub(super) const MIN_LOGGED_RESPONSE_GAP: Duration = Duration::from_millis(100);
/// The client and the witness each store up to this many responses. Further responses are only
/// counted.
pub(super) const MAX_STORED_RESPONSES: usize = 200_000;
/// Time for the cluster to form, or to recover from a fault, in addition to the lease times.
pub(super) const CLUSTER_SETTLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Applies to status queries to an agent, and to all requests to the built-in store.
pub(super) const DAEMON_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(40);
/// Time between SIGTERM and SIGKILL for the daemons.
pub(super) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(4);
pub(super) const RELAY_BUFFER_BYTES: usize = 65_536;
pub(super) const SERVICE_START_TIMEOUT: Duration = Duration::from_secs(5);
/// Time between SIGTERM and SIGKILL for the service.
pub(super) const SERVICE_STOP_TIMEOUT: Duration = Duration::from_millis(150);
pub(super) const SERVICE_MONITOR_TIMEOUT: Duration = Duration::from_millis(500);
/// The service and the reaper check this often that the demo process is alive.
pub(super) const DEMO_EXIT_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Once this many writes are waiting for the store, the service drops further writes without a
/// response.
pub(super) const MAX_QUEUED_WRITES: usize = 4;
/// The longest time after a ledger election until the agent raises the store's ceiling again. The
/// agent polls once a second, and waits up to two seconds for the ledger.
pub(super) const MAX_CEILING_RAISE_DELAY: Duration = Duration::from_secs(3);
/// The nodes fence a member that is silent for this long. A busy machine must not cause that.
pub(super) const RING_TOKEN_TIMEOUT: Duration = Duration::from_secs(2);
