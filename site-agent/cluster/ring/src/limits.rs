//! Every bound of the ring in one place, each with the reason for its number.

/// Nodes of one site. Sets of nodes are 32 bits on the wire, and the best set is searched exactly.
pub const MAX_NODES: usize = 32;
/// Large enough for a whole CIB with a few thousand resources.
pub const MAX_PAYLOAD_BYTES: usize = 4 << 20;
/// Submissions are refused once this many bytes wait for the token at one node.
pub const MAX_QUEUE_BYTES: usize = 16 << 20;
pub const MAX_QUEUED_MESSAGES: usize = 16_384;
/// Senders wait while the slowest member is this many frames behind.
pub const MAX_FRAMES_IN_FLIGHT: u64 = 8_192;
/// Per token. Further missing frames are requested on the token's next visit.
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
/// Ring numbers that one write to disk reserves, so that no ring waits for a disk.
pub const SEQ_RESERVATION_SIZE: u64 = 1 << 16;
/// Larger ring numbers are refused. No correct node gets there, and sums stay in range.
pub const MAX_SEQ: u64 = 1 << 60;
/// A node whose ring numbers are this far ahead is ignored. That would take 65,000 restarts.
pub const MAX_SEQ_AHEAD: u64 = 1 << 32;
pub const MAX_VOTES_PER_NODE: u32 = 1_000;
/// After this many steps the best clique so far wins. The result is the same on every node.
pub const MAX_CLIQUE_SEARCH_STEPS: u32 = 200_000;
