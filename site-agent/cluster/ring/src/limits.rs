//! Limits that bound the ring's memory use, packet sizes and computation.

/// A site has at most this many nodes, because packets and the clique search represent a set of
/// nodes as a 32-bit mask.
pub const MAX_NODES: usize = 32;
/// Large enough for a whole CIB with a few thousand resources.
pub const MAX_PAYLOAD_BYTES: usize = 4 << 20;
/// A submission is refused if it would bring a node's queue of unsent messages above this size.
pub const MAX_SEND_QUEUE_BYTES: usize = 16 << 20;
pub const MAX_QUEUED_MESSAGES: usize = 16_384;
/// Senders wait while the slowest member is this many frames behind.
pub const MAX_FRAMES_IN_FLIGHT: u64 = 8_192;
/// The token carries at most this many requests. Further missing frames are requested on a later
/// visit.
pub const MAX_RETRANSMIT_REQUESTS: usize = 64;
/// The same limit as in corosync.
pub const MAX_GROUP_NAME_BYTES: usize = 128;
/// Bounded because a node announces all its group members whenever a ring forms.
pub const MAX_LOCAL_GROUP_MEMBERS: usize = 4_096;
/// A longer `Input::SetAppState` is truncated.
pub const MAX_APP_STATE_BYTES: usize = 1_024;
/// IPv6's minimum MTU, less headers and encryption overhead.
pub const MIN_DATAGRAM_BYTES: usize = 1_100;
/// Largest packet that the ring ever hands to the links or takes from them.
pub const MAX_PACKET_BYTES: usize = 60_000;
/// One disk write reserves this many ring sequence numbers in advance, so that forming a ring need
/// not wait for the disk.
pub const RING_SEQS_PER_RESERVATION: u64 = 1 << 16;
/// Packets with a larger sequence number are rejected, so that arithmetic on sequence numbers
/// cannot overflow. A correct node never reaches this value.
pub const MAX_SEQ: u64 = 1 << 60;
/// A report is ignored as implausible if its ring sequence number exceeds the local one by more
/// than this. A correct node would have to restart about 65,000 times to get that far ahead.
pub const MAX_REPORTED_RING_SEQ_LEAD: u64 = 1 << 32;
pub const MAX_VOTES_PER_NODE: u32 = 1_000;
/// After this many steps, the search returns the best clique found so far. The limit counts steps
/// rather than time, so every node gets the same result.
pub const MAX_CLIQUE_SEARCH_STEPS: u32 = 200_000;
