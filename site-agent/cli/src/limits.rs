//! The limits of the command.

use std::time::Duration;

/// The default deadline for each move of a drill.
pub(crate) const WAIT: Duration = Duration::from_mins(2);
/// The default wait for a grant, move or revoke. It allows for a chain of slow stops and starts.
/// A stop or a start that fails ends the wait at once.
pub(crate) const MOVE_WAIT: Duration = Duration::from_mins(15);
/// The moves in one step of an evacuation. A site runs eight starts at a time, so a ninth service
/// would be down while it waits.
pub(crate) const MOVES_AT_ONCE: usize = 8;
/// `status -w` looks this often.
pub(crate) const WATCH_EVERY: Duration = Duration::from_secs(1);
/// Decisions shown unless told otherwise.
pub(crate) const HISTORY: u32 = 50;
/// An invitation is good for this long unless told otherwise.
pub(crate) const INVITE_TTL: Duration = Duration::from_hours(24);
/// Longest life of an invitation.
pub(crate) const MAX_INVITE_TTL: Duration = Duration::from_hours(30 * 24);
/// How long name servers are asked (`dns`, unless `--timeout` says otherwise): a few seconds for a
/// primary with a slow disk, and half a second for each authority that is away.
pub(crate) const NAME_SERVERS: Duration = Duration::from_secs(10);
/// How long routers are waited for (`route test`, unless `--timeout` says otherwise): an OSPF
/// neighbour is full within a hello interval or two.
pub(crate) const ROUTERS: Duration = Duration::from_secs(15);
/// Longest line that is read from a person or a pipe.
pub(crate) const MAX_TYPED_BYTES: u64 = 16 * 1024;
/// Recordings merged at once: each may have 256 MiB.
pub(crate) const MAX_RECORDINGS: usize = 64;
/// Records that a report has as text: the last quarter of an hour of a busy cluster.
pub(crate) const REPORT_RECORDS: usize = 20_000;

/// Longest line of a recording for `trace replay`: a state of the largest size, as JSON.
pub(crate) const MAX_EVENT_BYTES: u64 = 64 << 20;
/// How long `tierce join` waits for the authority, after it has used its invitation up.
pub(crate) const JOIN_PATIENCE: Duration = Duration::from_secs(30);
/// The pause between its tries.
pub(crate) const JOIN_AGAIN: Duration = Duration::from_secs(1);
/// How often a node that has joined checks whether it has met the others.
pub(crate) const MEMBERSHIP_POLL: Duration = Duration::from_millis(200);
/// A shared disk answers within this time, or counts as hung. A ping takes up to 5 s of it.
pub(crate) const SBD_DISK: Duration = Duration::from_secs(10);

/// How long a check of agent.toml waits for the CIB of Pacemaker.
pub(crate) const CIB_QUERY: Duration = Duration::from_secs(5);
