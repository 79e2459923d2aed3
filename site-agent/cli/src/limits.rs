//! Timeouts, polling intervals and size limits of the `tierce` command.

use std::time::Duration;

/// The default deadline for each move of a drill.
pub(crate) const DRILL_MOVE_TIMEOUT: Duration = Duration::from_mins(2);
/// The default wait for a grant, move or revoke. It allows for a chain of slow stops and starts.
/// A stop or a start that fails ends the wait at once.
pub(crate) const DEFAULT_MOVE_TIMEOUT: Duration = Duration::from_mins(15);
/// The most moves in one step of an evacuation. A site runs at most eight starts at a time, so a
/// ninth service would be down while it waits for its turn.
pub(crate) const MAX_PARALLEL_MOVES: usize = 8;
/// Refresh interval of `tierce status -w`.
pub(crate) const STATUS_WATCH_INTERVAL: Duration = Duration::from_secs(1);
pub(crate) const DEFAULT_HISTORY_ENTRIES: u32 = 50;
pub(crate) const DEFAULT_INVITE_TTL: Duration = Duration::from_hours(24);
pub(crate) const MAX_INVITE_TTL: Duration = Duration::from_hours(30 * 24);
/// Allows a few seconds for a primary name server with a slow disk, plus half a second for each
/// unreachable authoritative server.
pub(crate) const DEFAULT_DNS_TIMEOUT: Duration = Duration::from_secs(10);
/// How long `tierce route test` waits for a router. It allows for OSPF, where an adjacency needs
/// one or two hello intervals to reach the Full state.
pub(crate) const DEFAULT_ROUTER_TIMEOUT: Duration = Duration::from_secs(15);
pub(crate) const MAX_STDIN_LINE_BYTES: u64 = 16 * 1024;
/// The most trace recordings that are merged at once. Each of them can be 256 MiB.
pub(crate) const MAX_MERGED_TRACE_RECORDINGS: usize = 64;
/// The most trace records that a report includes as text. They cover about 15 minutes of a busy
/// cluster.
pub(crate) const MAX_REPORT_TRACE_RECORDS: usize = 20_000;

/// The longest input line that `tierce trace replay` accepts. It is this large because one line may
/// hold a whole recorded state as JSON.
pub(crate) const MAX_REPLAY_LINE_BYTES: u64 = 64 << 20;
/// How long `tierce join` waits for the authority, after it has used its invitation up.
pub(crate) const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const JOIN_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node that has joined checks whether it has met the others.
pub(crate) const MEMBERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A shared disk that does not answer within this time counts as hung. The time includes up to 5 s
/// for an SBD ping.
pub(crate) const SBD_DISK_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a check of agent.toml waits for the CIB of Pacemaker.
pub(crate) const CIB_QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// The shortest interval at which `tierce data` looks at a copy.
pub(crate) const COPY_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long `tierce data` waits for a copy that neither starts, is seeded, nor catches up.
pub(crate) const COPY_STALL_TIMEOUT: Duration = Duration::from_mins(1);
/// If the ledger lacks a change of a copy after this time, it waits for something else.
pub(crate) const COPY_REPORT_TIMEOUT: Duration = Duration::from_secs(8);
