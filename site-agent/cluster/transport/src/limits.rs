//! The size limits, intervals and timeouts of the links and the membership thread.

use std::ops::RangeInclusive;
use std::time::Duration;

/// The maximum number of redundant networks between two nodes. corosync has the same limit.
pub const MAX_NETWORK_PATHS: usize = 8;

/// Room for the active key, the next key, and two that an operator forgot to remove.
pub const MAX_SITE_KEYS: usize = 4;

/// The allowed length of a site key's secret, in bytes. The minimum gives 256 bits, and the maximum
/// admits a corosync `authkey` file.
pub const SECRET_LEN_RANGE: RangeInclusive<usize> = 32..=4_096;

/// The UDP payload that every path must carry: IPv6's minimum MTU less the IP and UDP headers.
pub const SAFE_DATAGRAM_BYTES: usize = 1_232;

/// The UDP payloads of standard Ethernet and of jumbo frames, over IPv6.
pub const MTU_PROBE_SIZES: [usize; 2] = [1_452, 8_952];

pub const MAX_MTU_PROBE_ATTEMPTS: u8 = 3;

/// A path's current datagram size is probed again after this many pings. After a large datagram was
/// sent, it is probed with the next ping instead, so that a path that silently drops large
/// datagrams is detected quickly.
pub const PINGS_PER_MTU_CHECK: u8 = 40;

pub const MTU_PROBE_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The kernel takes a batch for segmentation offload (GSO) as one UDP datagram, so a batch must
/// stay below 64 KiB.
pub const MAX_GSO_BATCH_BYTES: usize = 60_000;

/// The maximum number of datagrams in one batch, which is `UDP_MAX_SEGMENTS` in older kernels.
pub const MAX_GSO_SEGMENTS: usize = 64;

/// A link message carries exactly one ring packet.
pub const MAX_MESSAGE_BYTES: usize = tierce_ring::limits::MAX_PACKET_BYTES;

/// How many partly received messages are kept for each peer. Few are needed: a peer sends one
/// message after another, so they accumulate only if fragments are lost or reordered.
pub const MAX_PARTIAL_MESSAGES: usize = 4;

/// How many datagram counters the replay protection tracks. Must be a multiple of 64, the word size
/// of its bitmap.
pub const REPLAY_WINDOW_DATAGRAMS: usize = 8_192;

/// Send times are kept for this many pings on each path. An echo of an older ping is ignored,
/// because it may be a replay.
pub const PING_HISTORY_LEN: usize = 32;

/// How many extra pings may be sent in direct reply to a peer's pings, per path and ping interval.
/// A handshake needs two.
pub const MAX_IMMEDIATE_PING_REPLIES: u8 = 4;

/// `LinkFault::DuplicatePeerId` is reported after this many pings from a second process that uses
/// the id of a reachable peer. A peer that has merely restarted sends only one or two such pings
/// before its new process is accepted.
pub const PINGS_BEFORE_DUPLICATE_PEER_ID_FAULT: u8 = 5;

/// How many pings are processed per ping interval from senders that have not yet proved to be live.
/// Each costs a key derivation, so a flood of them could otherwise starve the ring.
pub const MAX_UNVERIFIED_PINGS_PER_INTERVAL: u16 = 256;

/// The status keeps this many link faults, and the same number of ring alarms. When a list is full,
/// its oldest entry is evicted.
pub const MAX_RECENT_FAULTS_OR_ALARMS: usize = 32;

/// How long a link fault stays in the status after its last occurrence.
pub const FAULT_RETENTION: Duration = Duration::from_mins(1);

/// A preferred path must stay up for this long before traffic returns to it.
pub const PATH_FAILBACK_DELAY: Duration = Duration::from_secs(2);

/// One receive call fills up to this many buffers.
pub const RECV_BUFFER_COUNT: usize = 8;

/// Large enough for the datagrams that the kernel coalesces (GRO).
pub const RECV_BUFFER_BYTES: usize = 1 << 16;

/// The socket buffer must hold the datagrams that arrive while this process is not scheduled. This
/// size is many times what the ring sends in one token rotation.
pub const SOCKET_BUFFER_BYTES: usize = 4 << 20;

/// How often to retry binding a local address. Binding can fail temporarily, because the interface
/// may not be up yet.
pub const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A socket is read at most this many times in a row, so that a flood cannot starve timers and
/// commands.
pub const MAX_CONSECUTIVE_SOCKET_READS: usize = 32;

/// When this many local messages are pending in the ring, further senders wait. It is well below
/// the ring's own limit, at which the ring would refuse them.
pub const MAX_PENDING_SUBMISSIONS: usize = tierce_ring::limits::MAX_QUEUED_MESSAGES / 4;

pub const MAX_PENDING_SUBMISSION_BYTES: usize = tierce_ring::limits::MAX_SEND_QUEUE_BYTES / 2;

/// Applies to both the submission channel and the command channel.
pub const TASK_CHANNEL_CAPACITY: usize = 256;

/// A subscriber with more unread event batches than this is dropped, and has to subscribe again.
pub const MAX_UNREAD_EVENT_BATCHES: usize = 1 << 14;

pub const MAX_SUBSCRIBERS: usize = 64;

/// How long the membership thread tries to leave the ring gracefully before it exits anyway.
/// Leaving normally takes one rotation of the token.
pub const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The minimum time between periodic refreshes of the quorum deadline that `Membership::is_quorate`
/// reads. It must stay well below the length of the quorum lease, which is at least 58 ms from the
/// token's last visit, even with the shortest token timeout.
pub const QUORUM_PUBLISH_INTERVAL: Duration = Duration::from_millis(25);
