//! Intervals, timeouts and size limits of the dashboard.

use std::time::Duration;

/// Independent of the number of viewers. Without a viewer, the agent is not polled.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A response younger than this is reused for the next viewer.
pub(super) const CACHE_TTL: Duration = Duration::from_millis(800);
/// A status of 16,384 tickets takes a third of this time.
pub(super) const AGENT_TIMEOUT: Duration = Duration::from_secs(3);
/// Bounds queries to other sites' agents and to the local node, whose data is optional.
pub(super) const AUXILIARY_QUERY_TIMEOUT: Duration = Duration::from_millis(500);
/// Older data is marked stale even if no query has failed.
pub(super) const STALE_AFTER: Duration = Duration::from_secs(5);
/// The length of the history that is fetched for the lanes and the log.
pub(super) const MAX_DECISIONS: u32 = 2_000;
/// Long, because the name servers' first job is to serve clients.
pub(super) const DNS_REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// Beyond this count, the oldest recorded overlap is dropped.
pub(super) const MAX_OVERLAPS: usize = 100;
