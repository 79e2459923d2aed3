//! The controller's concurrency limits and timeouts.

use std::time::Duration;

use tierce_scheduler::Plan;

/// How many operations of one ticket may run at once in the site, unless `batch-limit` is set. All
/// tickets together may run `ALL_TICKETS_LIMIT_FACTOR` times as many.
pub const DEFAULT_BATCH_LIMIT: usize = 32;
/// How many operations of one ticket may run at once on a node, unless `node-action-limit` is set.
/// All tickets together may run `ALL_TICKETS_LIMIT_FACTOR` times as many.
pub const DEFAULT_NODE_ACTION_LIMIT: usize = 8;
/// The default site and node limits apply to each ticket separately, so that one ticket's hung
/// operations cannot block another. All tickets together may use this multiple of the limits.
pub const ALL_TICKETS_LIMIT_FACTOR: usize = 4;
/// After this many consecutive failures, fencing of a node pauses until the cluster changes
/// (`stonith-max-attempts`).
pub const DEFAULT_MAX_FENCING_ATTEMPTS: u32 = 10;
/// A call fails if its node has not responded this long after the operation's timeout.
pub const CALL_RESPONSE_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// An operation counts as slow after this time, and a new plan no longer waits for it. Waiting for
/// quicker operations avoids planning again when they end.
pub const SLOW_OPERATION_THRESHOLD: Duration = Duration::from_millis(200);
/// The timeout of a fencing, unless `stonith-timeout` is set.
pub const DEFAULT_FENCING_TIMEOUT: Duration = Duration::from_mins(1);
/// How long the controller waits for a node to leave after permitting its shutdown. Pacemaker's
/// `shutdown-escalation` has the same default.
pub const NODE_SHUTDOWN_TIMEOUT: Duration = Duration::from_mins(20);

/// The limits on parallel operations and on fencing, from the cluster's options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// How many operations of one ticket may run at once in the site (`batch-limit`).
    pub max_site_operations_per_ticket: usize,
    /// How many operations of one ticket may run at once on a node (`node-action-limit`).
    pub max_node_operations_per_ticket: usize,
    /// All tickets together may use this multiple of the site and node limits. It is
    /// `ALL_TICKETS_LIMIT_FACTOR`, or 1 if an operator has set either limit.
    pub all_tickets_limit_factor: usize,
    /// From `migration-limit`. With `None`, only the other limits apply to live migrations.
    pub max_parallel_migrations_per_node: Option<usize>,
    pub fencing_timeout: Duration,
    /// A silent node can delay any response by this long.
    pub max_ring_stall_ms: u32,
    /// Fencing of a node pauses after this many consecutive failures.
    pub max_fencing_attempts: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_site_operations_per_ticket: DEFAULT_BATCH_LIMIT,
            max_node_operations_per_ticket: DEFAULT_NODE_ACTION_LIMIT,
            all_tickets_limit_factor: ALL_TICKETS_LIMIT_FACTOR,
            max_parallel_migrations_per_node: None,
            fencing_timeout: DEFAULT_FENCING_TIMEOUT,
            max_ring_stall_ms: 0,
            max_fencing_attempts: DEFAULT_MAX_FENCING_ATTEMPTS,
        }
    }
}

impl Limits {
    pub(crate) fn response_grace(&self) -> Duration {
        CALL_RESPONSE_GRACE_PERIOD + Duration::from_millis(self.max_ring_stall_ms.into())
    }

    /// Reads the cluster options. Missing or invalid values fall back to the defaults.
    pub fn from_plan(plan: &Plan<'_>) -> Self {
        let number =
            |name: &str| plan.cluster_option(name)?.parse::<usize>().ok().filter(|n| *n > 0);
        let time = |name: &str| tierce_cib::values::parse_duration_ms(plan.cluster_option(name)?);
        let defaults = Self::default();
        let fencing = time("fencing-timeout").or_else(|| time("stonith-timeout"));
        let attempts = number("fencing-max-attempts").or_else(|| number("stonith-max-attempts"));
        Self {
            max_site_operations_per_ticket: number("batch-limit")
                .unwrap_or(defaults.max_site_operations_per_ticket),
            max_node_operations_per_ticket: number("node-action-limit")
                .unwrap_or(defaults.max_node_operations_per_ticket),
            all_tickets_limit_factor: number("batch-limit")
                .or(number("node-action-limit"))
                .map_or(ALL_TICKETS_LIMIT_FACTOR, |_| 1),
            max_parallel_migrations_per_node: number("migration-limit"),
            fencing_timeout: fencing.map_or(defaults.fencing_timeout, Duration::from_millis),
            max_ring_stall_ms: 0,
            max_fencing_attempts: attempts
                .and_then(|n| n.try_into().ok())
                .unwrap_or(defaults.max_fencing_attempts),
        }
    }
}
