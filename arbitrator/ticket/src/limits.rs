//! The protocol's size limits and fixed timeouts.

use core::time::Duration;

/// The longest duration accepted from any input. A year is long enough for a window, and a sum of
/// several still fits.
pub const MAX_DURATION: Duration = Duration::from_hours(366 * 24);
/// The most lost renewals that a timing may be configured to tolerate. Three is usual.
pub const MAX_LOSSES: u32 = 1_000;
/// The greatest ledger index accepted from any input. Terms have 48 bits for the index, and this
/// leaves room to count on.
pub const MAX_LOG_INDEX: u64 = (1 << 48) - (1 << 32);
/// The greatest member or ticket id accepted from any input. Leaves room to count up.
pub const MAX_ID: u32 = u32::MAX / 2;
/// A production cluster has three to seven voters.
pub const MAX_VOTERS: usize = 7;
/// Members are admitted one at a time, but each failed admission can leave a learner behind.
pub const MAX_LEARNERS: usize = 64;
/// Tickets of one tenant. One grant is about ten bytes, so a batch of all fits into one entry.
pub const MAX_TICKETS: usize = 16_384;
/// Operations in one batch. A lost site's expiry and the grants of all tickets fit into one entry.
pub const MAX_BATCH_OPS: usize = 2 * MAX_TICKETS + 64;
/// Fits into a DNS label with room for a prefix.
pub const MAX_MEMBER_NAME_BYTES: usize = 32;
/// The same limit as in booth.
pub const MAX_TICKET_NAME_BYTES: usize = 63;
/// The same limit as in booth.
pub const MAX_ATTRIBUTE_NAME_BYTES: usize = 63;
pub const MAX_ATTRIBUTE_VALUE_BYTES: usize = 255;
/// Attributes of one ticket or one site.
pub const MAX_ATTRIBUTES: usize = 64;
pub const MAX_SITE_FINDINGS: usize = 8;
/// Names in one list of a site's report. The other sites do not compare a longer list.
pub const MAX_REPORTED_NAMES: usize = 64;
/// Digests of one Samba server.
pub const MAX_SAMBA_DIGESTS: usize = 16;
/// Commands at one site that compete for the lock of an evacuation.
pub const MAX_EVACUATION_LOCKS: usize = 16;
/// Addresses of one member.
pub const MAX_ADDRESSES: usize = 8;
/// Includes the port.
pub const MAX_ADDRESS_BYTES: usize = 262;
/// Applies to all free text in the ledger, such as reasons and operators' notes.
pub const MAX_NOTE_BYTES: usize = 255;
/// Counts a session's current and completed forced revokes. Every renewal response lists them, and
/// must fit into one datagram of 1,200 bytes.
pub const MAX_FORCED_REVOKES: usize = 200;
/// A site opens a new session after it has lost this many tickets to forced revokes.
pub const REVOKES_BEFORE_NEW_SESSION: usize = 50;
/// Fence requests that a voter keeps waiting for its timers.
pub const MAX_PENDING_FENCES: usize = 64;
/// The wait before a site is switched off again after a fencing that proved nothing. By then the
/// devices have answered or given up, and a machine that was switched back on has booted.
pub const POWER_OFF_RETRY_DELAY: Duration = Duration::from_secs(30);
/// Client commands waiting for their outcome at one member.
pub const MAX_PENDING_COMMANDS: usize = 4_096;
/// Entries kept after compaction, so that a slightly lagging follower needs no snapshot.
pub const MAX_RETAINED_ENTRIES: u64 = 1_024;
/// A snapshot is taken after this many applied entries.
pub const SNAPSHOT_INTERVAL_ENTRIES: u64 = 4_096;
/// Operations in the entries that are kept for followers; an operation of two bytes on the wire
/// takes a hundred in memory.
pub const MAX_RETAINED_OPS: usize = 2 * MAX_BATCH_OPS;
/// A snapshot is taken after this many applied operations, even if they are in few entries.
pub const SNAPSHOT_INTERVAL_OPS: usize = 2 * MAX_BATCH_OPS;
/// Uncommitted operations that a follower accepts. A working leader has fewer in flight. A broken
/// one would otherwise fill the follower's memory and disk.
pub const MAX_UNCOMMITTED_OPS: usize = 4 * MAX_BATCH_OPS;
pub const MAX_APPEND_ENTRIES: usize = 64;
/// Per follower.
pub const MAX_INFLIGHT_APPENDS: usize = 16;
pub const SNAPSHOT_PART_BYTES: usize = 256 * 1024;
/// Bytes of a whole snapshot: 16,384 tickets with attributes stay well below.
pub const MAX_SNAPSHOT_BYTES: usize = 64 * 1024 * 1024;
/// The wait before a command is retried after a member that does not lead (yet) refused it. A new
/// leader needs a few round trips and one write before it can decide.
pub const COMMAND_RETRY_DELAY: Duration = Duration::from_millis(20);
/// How long a command waits for its outcome before it is reported as unknown.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// Per voter. The oldest pending renewal is dropped at the limit.
pub const MAX_PENDING_RENEWALS: usize = 32;
/// Decisions kept in the registry for `history` when no index is at hand, per ticket.
pub const HISTORY_PER_TICKET: usize = 8;
/// An alarm only counts further tickets. The history lists all of them.
pub const MAX_TICKETS_PER_ALARM: usize = 8;
pub const MAX_RELEASES_PER_SIGNATURE: usize = 256;
/// Signed statements in one command. Their operations fit into one batch.
pub const MAX_STATEMENTS: usize = 32;
/// The window in which a site makes at most [`SIGNATURES_PER_WINDOW`] signatures for releases.
pub const RELEASE_SIGNING_WINDOW: Duration = Duration::from_millis(10);
/// A leader checks each signature twice, in about 0.1 ms together: 4 % of its time.
pub const SIGNATURES_PER_WINDOW: usize = 4;
/// Promotions that the ledger remembers for each ticket. An older copy has to be seeded again.
pub const MAX_FORKS: usize = 64;
/// The most copies of one ticket's data at a site of many nodes.
pub const MAX_SITE_COPIES: usize = 4;
/// The most copies of one ticket's data.
pub const MAX_COPIES: usize = MAX_VOTERS * MAX_SITE_COPIES;
/// The longest name of a copy. PostgreSQL cuts the name of a standby there.
pub const MAX_COPY_NAME_BYTES: usize = 63;
pub const MAX_SYSTEM_ID_BYTES: usize = 64;
/// An operation on data takes as much memory as this many others.
pub const DATA_OP_WEIGHT: usize = 8;
