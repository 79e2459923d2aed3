//! Timeouts, polling intervals and size limits of the `tierce` command.

use std::time::Duration;

/// The default deadline for each move of a drill.
pub(crate) const DRILL_MOVE_TIMEOUT: Duration = Duration::from_mins(2);
/// The default wait for a grant, move or revoke. It allows for a chain of slow stops and starts.
/// A stop or a start that fails ends the wait at once.
pub(crate) const DEFAULT_MOVE_TIMEOUT: Duration = Duration::from_mins(15);
/// The moves in one step of an evacuation. A site runs eight starts at a time, so a ninth service
/// would be down while it waits.
pub(crate) const MAX_PARALLEL_MOVES: usize = 8;
/// Refresh interval of `tierce status -w`.
pub(crate) const WATCH_INTERVAL: Duration = Duration::from_secs(1);
pub(crate) const DEFAULT_HISTORY_ENTRIES: u32 = 50;
pub(crate) const DEFAULT_INVITE_TTL: Duration = Duration::from_hours(24);
pub(crate) const MAX_INVITE_TTL: Duration = Duration::from_hours(30 * 24);
/// Allows a few seconds for a primary with a slow disk, plus half a second for each unreachable
/// authoritative server.
pub(crate) const DEFAULT_DNS_TIMEOUT: Duration = Duration::from_secs(10);
/// Used by `route test`. An OSPF adjacency reaches the Full state within one or two hello
/// intervals.
pub(crate) const DEFAULT_ROUTER_TIMEOUT: Duration = Duration::from_secs(15);
pub(crate) const MAX_STDIN_LINE_BYTES: u64 = 16 * 1024;
/// Bounds a merge of trace recordings, each of which can be 256 MiB.
pub(crate) const MAX_RECORDINGS: usize = 64;
/// Trace records that a report includes as text. This covers about 15 minutes of a busy cluster.
pub(crate) const MAX_REPORT_RECORDS: usize = 20_000;

/// Line limit of `trace replay`, sized for the largest state encoded as JSON.
pub(crate) const MAX_EVENT_BYTES: u64 = 64 << 20;
/// How long `tierce join` waits for the authority, after it has used its invitation up.
pub(crate) const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const JOIN_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node that has joined checks whether it has met the others.
pub(crate) const MEMBERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A shared disk answers within this time, or counts as hung. A ping takes up to 5 s of it.
pub(crate) const SBD_DISK_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a check of agent.toml waits for the CIB of Pacemaker.
pub(crate) const CIB_QUERY_TIMEOUT: Duration = Duration::from_secs(5);
