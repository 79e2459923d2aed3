//! Intervals, timeouts and size limits of the dashboard.

use std::time::Duration;

/// How often the agent is polled while the dashboard has at least one viewer.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A response younger than this is reused for the next viewer.
pub(super) const POLL_RESULT_TTL: Duration = Duration::from_millis(800);
/// The time limit for a query to the local agent. Fetching the status of 16,384 tickets takes about
/// a third of it.
pub(super) const LOCAL_AGENT_QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Bounds queries to other sites' agents and to the local node, whose data is optional.
pub(super) const OPTIONAL_SOURCE_TIMEOUT: Duration = Duration::from_millis(500);
/// Older data is marked stale even if no query has failed.
pub(super) const DATA_STALE_AFTER: Duration = Duration::from_secs(5);
/// The dashboard fetches this many of the ledger's latest decisions. It lists them, and draws the
/// timeline of holders from them.
pub(super) const MAX_FETCHED_DECISIONS: u32 = 2_000;
/// This is much longer than `POLL_INTERVAL`, so that a dashboard puts little load on production
/// name servers.
pub(super) const DNS_REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// Beyond this count, the oldest recorded overlap is dropped.
pub(super) const MAX_RECORDED_OVERLAPS: usize = 100;
/// A drill's report waits this long for the servers of each name.
pub(super) const REPORT_DNS_TIMEOUT: Duration = Duration::from_secs(3);
