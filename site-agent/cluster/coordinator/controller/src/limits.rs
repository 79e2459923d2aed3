//! The controller's concurrency limits and timeouts.

use std::time::Duration;

use tierce_scheduler::Plan;

/// The maximum number of parallel operations in the site, unless `batch-limit` is set.
pub const DEFAULT_BATCH_LIMIT: usize = 32;
/// The maximum number of parallel operations on one node, unless `node-action-limit` is set.
pub const DEFAULT_NODE_ACTION_LIMIT: usize = 8;
/// The site and node limits apply to each ticket separately. All tickets together may use this
/// multiple of them.
pub const MAX_TICKET_SHARES: usize = 4;
/// After this many consecutive failures, fencing of a node pauses until the cluster changes
/// (`stonith-max-attempts`).
pub const DEFAULT_MAX_FENCING_ATTEMPTS: u32 = 10;
/// A call fails if its node has not responded this long after the operation's timeout.
pub const RESPONSE_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// A new plan waits for a running operation for at most this time, so that quick operations cause
/// no extra plan.
pub const SLOW_OPERATION_THRESHOLD: Duration = Duration::from_millis(200);
/// The timeout of a fencing, unless `stonith-timeout` is set.
pub const DEFAULT_FENCING_TIMEOUT: Duration = Duration::from_mins(1);
/// How long a node may take to shut down by itself (`shutdown-escalation`).
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_mins(20);

/// The limits on parallel work, from the cluster's options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// From the cluster option `batch-limit`.
    pub max_site_operations: usize,
    /// From the cluster option `node-action-limit`.
    pub max_node_operations: usize,
    /// `MAX_TICKET_SHARES`, or 1 if an operator has set `batch-limit` or `node-action-limit`.
    pub ticket_shares: usize,
    /// From `migration-limit`. With `None`, only the other limits apply to live migrations.
    pub max_node_migrations: Option<usize>,
    pub fencing_timeout: Duration,
    /// Counts consecutive failures for one target node.
    pub max_fencing_attempts: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_site_operations: DEFAULT_BATCH_LIMIT,
            max_node_operations: DEFAULT_NODE_ACTION_LIMIT,
            ticket_shares: MAX_TICKET_SHARES,
            max_node_migrations: None,
            fencing_timeout: DEFAULT_FENCING_TIMEOUT,
            max_fencing_attempts: DEFAULT_MAX_FENCING_ATTEMPTS,
        }
    }
}

impl Limits {
    /// Reads the cluster options. Missing or invalid values fall back to the defaults.
    pub fn from_plan(plan: &Plan<'_>) -> Self {
        let number =
            |name: &str| plan.cluster_option(name)?.parse::<usize>().ok().filter(|n| *n > 0);
        let time = |name: &str| tierce_cib::values::parse_duration_ms(plan.cluster_option(name)?);
        let defaults = Self::default();
        let fencing = time("fencing-timeout").or_else(|| time("stonith-timeout"));
        let attempts = number("fencing-max-attempts").or_else(|| number("stonith-max-attempts"));
        Self {
            max_site_operations: number("batch-limit").unwrap_or(defaults.max_site_operations),
            max_node_operations: number("node-action-limit")
                .unwrap_or(defaults.max_node_operations),
            ticket_shares: number("batch-limit")
                .or(number("node-action-limit"))
                .map_or(MAX_TICKET_SHARES, |_| 1),
            max_node_migrations: number("migration-limit"),
            fencing_timeout: fencing.map_or(defaults.fencing_timeout, Duration::from_millis),
            max_fencing_attempts: attempts
                .and_then(|n| n.try_into().ok())
                .unwrap_or(defaults.max_fencing_attempts),
        }
    }
}
