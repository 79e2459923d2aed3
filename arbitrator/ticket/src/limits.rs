//! The protocol's size limits and fixed timeouts.

use core::time::Duration;

/// The longest duration accepted from any input. A year is enough for any setting, and a sum of
/// several such durations cannot overflow.
pub const MAX_INPUT_DURATION: Duration = Duration::from_hours(366 * 24);
/// The greatest ledger index accepted from any input. A `Term` has 48 bits for the index, and this
/// limit leaves room for 2^32 more entries.
pub const MAX_LOG_INDEX: u64 = (1 << 48) - (1 << 32);
/// The greatest member or ticket id accepted from any input. It is low enough that assigning
/// further ids cannot overflow.
pub const MAX_ID: u32 = u32::MAX / 2;
/// A production cluster has three to seven voters.
pub const MAX_VOTERS: usize = 7;
/// Members are admitted one at a time, but each failed admission can leave a learner behind.
pub const MAX_LEARNERS: usize = 64;
/// The limit per tenant. One grant takes about ten bytes, so the grants of all tickets fit into one
/// entry.
pub const MAX_TICKETS: usize = 16_384;
/// Large enough that the expiry of a lost site and the new grants of all tickets fit into one entry
/// (R10).
pub const MAX_BATCH_OPS: usize = 2 * MAX_TICKETS + 64;
/// Fits into a DNS label with room for a prefix.
pub const MAX_MEMBER_NAME_BYTES: usize = 32;
/// The same limit as in booth.
pub const MAX_TICKET_NAME_BYTES: usize = 63;
/// The same limit as in booth.
pub const MAX_ATTRIBUTE_NAME_BYTES: usize = 63;
pub const MAX_ATTRIBUTE_VALUE_BYTES: usize = 255;
/// The limit applies to each ticket and each site separately.
pub const MAX_ATTRIBUTES: usize = 64;
pub const MAX_CREDENTIAL_NAME_BYTES: usize = 63;
/// The limit applies to each ticket at each site. Many borrowers may share a credential.
pub const MAX_CREDENTIALS: usize = 64;
pub const MAX_SITE_FINDINGS: usize = 8;
/// The most names in one list of a site's report. A longer list is reported only as "too long", so
/// other sites cannot compare it with theirs.
pub const MAX_REPORTED_NAMES: usize = 64;
/// The service addresses of one ticket at one site. The ledger must know all of them.
pub const MAX_SERVICE_ADDRESSES: usize = 1_024;
/// Sites compare their Samba servers by one digest for each kind of state that must be equal. This
/// bounds the list that one site reports for one ticket.
pub const MAX_SAMBA_DIGESTS: usize = 16;
/// Each command that evacuates a site records a lock in the ledger, to exclude concurrent
/// evacuations. This is the most locks that are stored for one site.
pub const MAX_EVACUATION_LOCKS: usize = 16;
/// The limit applies to each member's list of `host:port` addresses.
pub const MAX_ADDRESSES_PER_MEMBER: usize = 8;
/// The longest `host:port` address of a member, including the port.
pub const MAX_ADDRESS_BYTES: usize = 262;
/// Applies to all free text in the ledger, such as reasons and operators' notes.
pub const MAX_NOTE_BYTES: usize = 255;
/// The most values that one record of the audit trail lists.
pub const MAX_CHANGES_PER_RECORD: usize = 32;
/// The registry keeps this many records of the audit trail, for members that miss their entries.
pub const MAX_TRAIL_ENTRIES: usize = 64;
/// A member that has missed more replacements of one site's signing key must be admitted again.
pub const MAX_KEPT_KEY_REPLACEMENTS: usize = 64;
/// Enough for the certificates of about 200 machines.
pub const MAX_KEY_LIST_BYTES: usize = 128 * 1024;
/// The most forced revokes of one session, both running and completed. Every renewal response lists
/// them all, and must fit into one datagram of 1,200 bytes.
pub const MAX_FORCED_REVOKES: usize = 200;
/// A site opens a new session after it has lost this many tickets to forced revokes.
pub const REVOKES_BEFORE_NEW_SESSION: usize = 50;
/// The most fence requests that a voter queues until its promises have run out.
pub const MAX_PENDING_FENCE_REQUESTS: usize = 64;
/// The wait before the next attempt to switch a site off, if the last attempt gave no proof. By
/// then the fence devices have answered or given up, and a machine that was switched back on has
/// booted.
pub const POWER_OFF_RETRY_DELAY: Duration = Duration::from_secs(30);
/// The most client commands that may wait for their outcome at one member. It also limits a
/// leader's uncommitted entries and its pending reads.
pub const MAX_PENDING_COMMANDS: usize = 4_096;
/// This many entries are kept after compaction, so that a slightly lagging follower needs no
/// snapshot.
pub const MAX_RETAINED_ENTRIES: u64 = 1_024;
/// A snapshot is taken after this many applied entries.
pub const SNAPSHOT_INTERVAL_ENTRIES: u64 = 4_096;
/// The most operations in the entries that are retained after compaction. This bounds memory: an
/// operation of two bytes on the wire takes about a hundred bytes once decoded.
pub const MAX_RETAINED_OPS: usize = 2 * MAX_BATCH_OPS;
/// A snapshot is taken after this many applied operations, even if they are in few entries.
pub const SNAPSHOT_INTERVAL_OPS: usize = 2 * MAX_BATCH_OPS;
/// The most uncommitted operations that a follower accepts. A working leader has fewer in flight.
/// Without the limit, a broken leader could fill the follower's memory and disk.
pub const MAX_UNCOMMITTED_OPS: usize = 4 * MAX_BATCH_OPS;
pub const MAX_APPEND_ENTRIES: usize = 64;
/// The most unacknowledged appends that a leader has outstanding to one follower.
pub const MAX_INFLIGHT_APPENDS: usize = 16;
pub const SNAPSHOT_PART_BYTES: usize = 256 * 1024;
/// A snapshot of `MAX_TICKETS` tickets with typical attributes stays well below this size.
pub const MAX_SNAPSHOT_BYTES: usize = 64 * 1024 * 1024;
/// The wait before a command is sent again after its receiver answered that it does not lead. A
/// newly elected leader needs a few round trips and one write before it accepts commands.
pub const COMMAND_RETRY_DELAY: Duration = Duration::from_millis(20);
/// How long a command waits for its outcome before it is reported as unknown.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// The most unanswered renewals that a holder remembers for each voter. At the limit, it forgets
/// the oldest. With each profile, the retries of a whole lease fit (S1).
pub const MAX_PENDING_RENEWALS: usize = 128;
/// The registry keeps this many recent decisions for each ticket, so that `history` can show them
/// without a history database.
pub const MAX_HISTORY_PER_TICKET: usize = 8;
/// An alarm about moved tickets names at most this many, and gives only the number of the others.
/// The history lists all of them.
pub const MAX_TICKETS_PER_ALARM: usize = 8;
pub const MAX_RELEASES_PER_SIGNATURE: usize = 256;
/// The most signed statements in one command, chosen so that the resulting operations fit into one
/// batch.
pub const MAX_STATEMENTS_PER_COMMAND: usize = 32;
/// The window in which a site makes at most [`SIGNATURES_PER_WINDOW`] signatures for releases.
pub const RELEASE_SIGNING_WINDOW: Duration = Duration::from_millis(10);
/// A leader verifies each signature twice, which takes about 0.1 ms. At this rate, one site's
/// releases use 4 % of the leader's time.
pub const SIGNATURES_PER_WINDOW: usize = 4;
/// The number of promotions that the ledger remembers for each ticket. A copy from before the
/// oldest of them has to be seeded again.
pub const MAX_TIMELINE_FORKS: usize = 64;
/// The most copies of one ticket's data at a site of many nodes.
pub const MAX_COPIES_PER_SITE: usize = 4;
/// The most copies of one ticket's data, over all sites.
pub const MAX_COPIES_PER_TICKET: usize = MAX_VOTERS * MAX_COPIES_PER_SITE;
/// PostgreSQL truncates the name of a standby to this length.
pub const MAX_COPY_NAME_BYTES: usize = 63;
/// How often a site repeats the position of an idle copy, or asks for one that it lacks (D9).
pub const PROGRESS_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// A position that a voter has not confirmed after this time goes into the ledger (D9).
pub const PROGRESS_CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(900);
pub const MAX_SYSTEM_ID_BYTES: usize = 64;
/// How many messages one observation of a store may add to the agent's log.
pub const MAX_STORE_NOTICES: usize = 64;
/// One `Op::Data` counts as this many operations in the limits above, because it takes that much
/// more memory than other operations.
pub const DATA_OP_WEIGHT: usize = 8;
/// A disk counts as stalled once a write has taken this long. A busy disk can need a second.
pub const DISK_STALL_THRESHOLD: Duration = Duration::from_secs(2);
pub const DISK_STALL_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Outlasts a late report. It also keeps a ticket in place when several disks recover at about the
/// same time.
pub const DISK_STALL_REPORT_LIFETIME: Duration = Duration::from_secs(3);
/// With this many writes waiting for its disk, a member collects further records for one write.
pub const MAX_PENDING_WRITES: usize = 2_048;
