//! Every bound of this crate, in one place, with its reason.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Redundant networks between two nodes. corosync has the same limit.
pub const MAX_PATHS: usize = 8;

/// Room for the active key, the next key, and two that an operator forgot to remove.
pub const MAX_KEYS: usize = 4;

/// In bytes: at least 256 random bits. A corosync `authkey` file fits too.
pub const SECRET_LEN_RANGE: RangeInclusive<usize> = 32..=4_096;

/// The UDP payload that every path must carry: IPv6's minimum MTU less the IP and UDP headers.
pub const SAFE_DATAGRAM_BYTES: usize = 1_232;

/// The UDP payloads of standard Ethernet and of jumbo frames, over IPv6.
pub const MTU_PROBE_SIZES: [usize; 2] = [1_452, 8_952];

pub const MAX_MTU_PROBE_ATTEMPTS: u8 = 3;

/// The size in use is probed again after this many pings. If something large was sent, it is probed
/// at once, so that a black hole is found within a second.
pub const PINGS_PER_MTU_CHECK: u8 = 40;

pub const MTU_PROBE_RETRY_DELAY: Duration = Duration::from_secs(30);

/// A GSO batch must fit the size limit of a single UDP datagram.
pub const MAX_BATCH_BYTES: usize = 60_000;

/// `UDP_MAX_SEGMENTS` of older kernels.
pub const MAX_GSO_SEGMENTS: usize = 64;

/// A link message carries exactly one ring packet.
pub const MAX_MESSAGE_BYTES: usize = tierce_ring::limits::MAX_PACKET_BYTES;

/// The most incomplete messages from one peer. Fragments come in sequence, so there is a second one
/// only if the first has lost a fragment.
pub const MAX_PARTIAL_MESSAGES: usize = 4;

/// In datagrams. Must be a multiple of 64, the word size of the bitmap.
pub const REPLAY_WINDOW: usize = 8_192;

/// Send times are kept for this many pings. An echo of an older ping does not prove freshness.
pub const PING_HISTORY_LEN: usize = 32;

/// Per path and ping interval. A handshake needs two.
pub const MAX_IMMEDIATE_REPLIES: u8 = 4;

/// A duplicate node is reported after this many pings from a second incarnation of a live peer. A
/// restart causes only one or two.
pub const DUPLICATE_NODE_THRESHOLD: u8 = 5;

/// Per ping interval. Each ping from an unverified sender costs a key derivation, and a flood of
/// them must not starve the ring.
pub const MAX_UNVERIFIED_PINGS: u16 = 256;

/// Applies separately to link faults and ring alarms. The oldest entry is evicted.
pub const MAX_RECENT_FAULTS: usize = 32;

/// Counted from the fault's last occurrence.
pub const FAULT_RETENTION: Duration = Duration::from_mins(1);

/// A preferred path must stay up for this long before traffic returns to it.
pub const PATH_FAILBACK_DELAY: Duration = Duration::from_secs(2);

/// One receive call fills up to this many buffers.
pub const RECV_BUFFER_COUNT: usize = 8;

/// Large enough for the datagrams that the kernel coalesces (GRO).
pub const RECV_BUFFER_BYTES: usize = 1 << 16;

/// Holds the datagrams that arrive while this process is not scheduled: many times the ring's
/// window.
pub const SOCKET_BUFFER_BYTES: usize = 4 << 20;

/// A local address may be missing because its interface is not up yet.
pub const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Per socket, so that a flood cannot starve timers and commands.
pub const MAX_CONSECUTIVE_READS: usize = 32;

/// The most submissions of this node that may wait for the ring. Beyond this, the caller waits. The
/// ring itself would refuse them at four times as many.
pub const MAX_PENDING_SUBMISSIONS: usize = tierce_ring::limits::MAX_QUEUED_MESSAGES / 4;

pub const MAX_PENDING_SUBMISSION_BYTES: usize = tierce_ring::limits::MAX_QUEUE_BYTES / 2;

/// Applies to both the submission channel and the command channel.
pub const TASK_CHANNEL_CAPACITY: usize = 256;

/// A subscriber that falls further behind is dropped, and has to subscribe again.
pub const MAX_UNREAD_BATCHES: usize = 1 << 14;

pub const MAX_SUBSCRIBERS: usize = 64;

/// A graceful leave normally takes one rotation of the token.
pub const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// How often the end of the quorum lease is published to programs. Even with the shortest token
/// timeout, the lease lasts at least 58 ms from the token's last visit.
pub const QUORUM_PUBLISH_INTERVAL: Duration = Duration::from_millis(25);
