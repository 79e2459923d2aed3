//! The packets that nodes send each other.
//!
//! - A *join* reports which nodes reach each other, and proposes a ring.
//! - The *token* goes round the members.
//! - *Data* carries fragments of messages.
//! - A *wake* asks for a token that is being held.
//!
//! Numbers are big-endian. The decoder checks lengths, counts and value ranges, so that later code
//! need only check a packet against the ring's state.

pub(crate) mod body;
pub(crate) mod reader;
#[cfg(test)]
mod tests;

use core::time::Duration;

use bytes::{BufMut, Bytes};

use self::reader::{DecodeError, Reader};
use crate::ids::{NodeId, NodeSet, RingId};
use crate::limits::{MAX_NODES, MAX_PACKET_BYTES, MAX_RETRANSMIT_REQUESTS};
use crate::settings::Timing;

/// The first byte of every packet.
const PROTOCOL_VERSION: u8 = 1;
/// Sequence number, sender, flags, length, and the optional `FrameOrigin`.
pub(crate) const MAX_FRAME_HEADER_BYTES: usize = 8 + 4 + 1 + 4 + 24;
/// Version and packet type, ring id, hop count, and frame count.
pub(crate) const DATA_HEADER_BYTES: usize = 2 + 12 + 8 + 2;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Packet {
    Join(JoinMessage),
    Token(Token),
    Data(DataPacket),
    /// Asks the representative to release the held token.
    Wake(RingId),
}

/// A join message, which carries the sender's own report followed by those that it relays. Node
/// sets stay packed as bit masks, because most incoming reports are already known and never need
/// unpacking.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JoinMessage {
    /// Maps bit positions to node ids, in ascending order.
    node_table: Vec<NodeId>,
    pub(crate) reports: Vec<PackedReport>,
}

/// A `NodeReport` whose node sets are bit masks over `JoinMessage::node_table`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PackedReport {
    pub(crate) node: NodeId,
    pub(crate) version: ReportVersion,
    reachable_mask: u32,
    proposed_members_mask: u32,
    installed_ring: RingId,
    highest_ring_seq: u64,
    lease_released_up_to_ring_seq: u64,
    votes: u32,
    expected_votes: u32,
    has_left: bool,
}

/// Orders the reports of one node. A report replaces any with a lower version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReportVersion {
    pub(crate) incarnation: u64,
    pub(crate) counter: u64,
}

/// A node's description of its own connectivity and state. Other nodes relay it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeReport {
    pub(crate) node: NodeId,
    pub(crate) version: ReportVersion,
    /// The responsive nodes with a path in both directions, including `node` itself.
    pub(crate) reachable_nodes: NodeSet,
    /// The proposed members of the next ring. `None` unless the node is gathering.
    pub(crate) proposed_members: Option<NodeSet>,
    pub(crate) installed_ring: RingId,
    /// The highest sequence number of any ring that the node has entered, even if it never
    /// installed that ring.
    pub(crate) highest_ring_seq: u64,
    /// The node has no quorum lease on any ring up to this sequence number, and never will again.
    pub(crate) lease_released_up_to_ring_seq: u64,
    pub(crate) votes: u32,
    pub(crate) expected_votes: u32,
    pub(crate) has_left: bool,
}

/// The stages of forming a ring, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FormationStage {
    /// The first rotation: members enter the ring, and send no frames.
    Entering,
    /// Every node sends its state, and then the frames of old rings that others lack.
    Exchange,
    /// No new frames are sent. Each member confirms that it has received all frames.
    Closing,
    /// A member that sees this stage installs the ring.
    Open,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Token {
    pub(crate) ring: RingId,
    /// Incremented whenever the token is forwarded, so that duplicates can be detected.
    pub(crate) hop_count: u64,
    pub(crate) stage: FormationStage,
    /// The sequence number of the newest frame in the ring. Only the token's holder assigns the
    /// following numbers, which gives the frames their total order.
    pub(crate) last_frame_seq: u64,
    /// The number of consecutive visits with no new frame, no retransmit request, and no change in
    /// the stage or in a member's progress.
    pub(crate) idle_visits: u16,
    /// The shortest token timeout among the members visited so far. Sent in whole milliseconds.
    pub(crate) shortest_timeout: Duration,
    /// The remaining validity of the arbitrator's vote when the token was written. Zero if there is
    /// no vote.
    pub(crate) arbitrator_vote_remaining_ms: u32,
    /// One entry for each member, sorted by node id.
    pub(crate) member_progress: Vec<MemberProgress>,
    /// Sequence numbers of frames that some member lacks.
    pub(crate) retransmit_requests: Vec<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemberProgress {
    pub(crate) node: NodeId,
    /// The member has all frames up to this number (Totem's `aru`).
    pub(crate) received_up_to: u64,
    pub(crate) is_stage_done: bool,
    /// The member still had queued messages after its last visit.
    pub(crate) has_backlog: bool,
    /// The member's vote is not bound to any node outside this ring.
    pub(crate) is_vote_free: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DataPacket {
    pub(crate) ring: RingId,
    /// The token's hop count when this packet was sent. It shows earlier holders that the token has
    /// moved on, so they need not resend it.
    pub(crate) token_hop_count: u64,
    pub(crate) frames: Vec<Frame>,
}

/// A message fragment with its position in the ring's total order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) seq: u64,
    pub(crate) sender: NodeId,
    pub(crate) needs_safe_delivery: bool,
    pub(crate) is_first_fragment: bool,
    pub(crate) is_last_fragment: bool,
    /// Set if this frame retransmits a frame of an old ring during recovery.
    pub(crate) old_ring_origin: Option<FrameOrigin>,
    pub(crate) fragment: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameOrigin {
    pub(crate) ring: RingId,
    pub(crate) seq: u64,
    pub(crate) sender: NodeId,
}

impl Token {
    pub(crate) fn members(&self) -> NodeSet {
        self.member_progress.iter().map(|m| m.node).collect()
    }
}

impl JoinMessage {
    pub(crate) fn new<'a>(reports: impl Iterator<Item = &'a NodeReport> + Clone) -> Self {
        let mut named = NodeSet::new();
        for r in reports.clone() {
            named.extend(r.reachable_nodes.iter().chain(r.proposed_members.iter().flatten()));
        }
        let node_table: Vec<NodeId> = named.into_iter().take(MAX_NODES).collect();
        let bit = |n: &NodeId| node_table.binary_search(n).map_or(0, |i| 1u32 << i);
        let bits = |set: &NodeSet| set.iter().map(bit).sum();
        let pack = |r: &NodeReport| PackedReport {
            node: r.node,
            version: r.version,
            reachable_mask: bits(&r.reachable_nodes),
            proposed_members_mask: r.proposed_members.as_ref().map_or(0, bits),
            installed_ring: r.installed_ring,
            highest_ring_seq: r.highest_ring_seq,
            lease_released_up_to_ring_seq: r.lease_released_up_to_ring_seq,
            votes: r.votes,
            expected_votes: r.expected_votes,
            has_left: r.has_left,
        };
        Self { reports: reports.take(MAX_NODES).map(pack).collect(), node_table }
    }

    /// Nodes that are not in `nodes` are dropped from the report's sets.
    pub(crate) fn unpack_report(&self, packed: &PackedReport, nodes: &NodeSet) -> NodeReport {
        let set = |bits: u32| -> NodeSet {
            let named = self.node_table.iter().enumerate().filter(|(i, _)| bits >> i & 1 == 1);
            named.map(|(_, n)| *n).filter(|n| nodes.contains(n)).collect()
        };
        NodeReport {
            node: packed.node,
            version: packed.version,
            reachable_nodes: set(packed.reachable_mask),
            proposed_members: (packed.proposed_members_mask != 0)
                .then(|| set(packed.proposed_members_mask)),
            installed_ring: packed.installed_ring,
            highest_ring_seq: packed.highest_ring_seq,
            lease_released_up_to_ring_seq: packed.lease_released_up_to_ring_seq,
            votes: packed.votes,
            expected_votes: packed.expected_votes,
            has_left: packed.has_left,
        }
    }
}

impl Packet {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.encoded_size_hint());
        out.put_u8(PROTOCOL_VERSION);
        match self {
            Self::Join(join) => {
                out.put_u8(1);
                put_join(&mut out, join);
            }
            Self::Token(t) => {
                out.put_u8(2);
                put_token(&mut out, t);
            }
            Self::Data(d) => {
                out.put_u8(3);
                put_ring_id(&mut out, d.ring);
                out.put_u64(d.token_hop_count);
                out.put_u16(d.frames.len() as u16);
                d.frames.iter().for_each(|f| put_frame(&mut out, f));
            }
            Self::Wake(ring) => {
                out.put_u8(4);
                put_ring_id(&mut out, *ring);
            }
        }
        out.into()
    }

    fn encoded_size_hint(&self) -> usize {
        match self {
            Self::Data(d) => {
                DATA_HEADER_BYTES
                    + d.frames
                        .iter()
                        .map(|f| MAX_FRAME_HEADER_BYTES + f.fragment.len())
                        .sum::<usize>()
            }
            Self::Join(join) => 200 + join.reports.len() * ENCODED_REPORT_BYTES,
            Self::Token(t) => 64 + t.member_progress.len() * 13 + t.retransmit_requests.len() * 8,
            Self::Wake(_) => 16,
        }
    }
}

fn put_ring_id(out: &mut Vec<u8>, ring: RingId) {
    out.put_u64(ring.seq);
    out.put_u32(ring.representative.0);
}

fn put_join(out: &mut Vec<u8>, join: &JoinMessage) {
    out.put_u16(join.node_table.len() as u16);
    for n in &join.node_table {
        out.put_u32(n.0);
    }
    out.put_u16(join.reports.len() as u16);
    for r in &join.reports {
        out.put_u32(r.node.0);
        out.put_u64(r.version.incarnation);
        out.put_u64(r.version.counter);
        out.put_u32(r.reachable_mask);
        out.put_u32(r.proposed_members_mask);
        put_ring_id(out, r.installed_ring);
        out.put_u64(r.highest_ring_seq);
        out.put_u64(r.lease_released_up_to_ring_seq);
        out.put_u32(r.votes);
        out.put_u32(r.expected_votes);
        out.put_u8(u8::from(r.has_left));
    }
}
const ENCODED_REPORT_BYTES: usize = 4 + 16 + 8 + 12 + 16 + 8 + 1;

fn put_token(out: &mut Vec<u8>, t: &Token) {
    put_ring_id(out, t.ring);
    out.put_u64(t.hop_count);
    out.put_u8(t.stage as u8);
    out.put_u64(t.last_frame_seq);
    out.put_u16(t.idle_visits);
    out.put_u32(t.arbitrator_vote_remaining_ms);
    out.put_u16(t.shortest_timeout.as_millis() as u16);
    out.put_u16(t.member_progress.len() as u16);
    for m in &t.member_progress {
        out.put_u32(m.node.0);
        out.put_u64(m.received_up_to);
        out.put_u8(
            u8::from(m.is_stage_done)
                | u8::from(m.has_backlog) << 1
                | u8::from(m.is_vote_free) << 2,
        );
    }
    out.put_u16(t.retransmit_requests.len() as u16);
    t.retransmit_requests.iter().for_each(|h| out.put_u64(*h));
}

fn put_frame(out: &mut Vec<u8>, f: &Frame) {
    out.put_u64(f.seq);
    out.put_u32(f.sender.0);
    let flags = [
        f.needs_safe_delivery,
        f.is_first_fragment,
        f.is_last_fragment,
        f.old_ring_origin.is_some(),
    ];
    out.put_u8(flags.iter().enumerate().map(|(i, on)| u8::from(*on) << i).sum());
    if let Some(origin) = f.old_ring_origin {
        put_ring_id(out, origin.ring);
        out.put_u64(origin.seq);
        out.put_u32(origin.sender.0);
    }
    out.put_u32(f.fragment.len() as u32);
    out.put_slice(&f.fragment);
}

impl Packet {
    /// Accepts untrusted input: a malformed packet yields an error, never a panic.
    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        if bytes.len() > MAX_PACKET_BYTES {
            return Err("packet too long");
        }
        let mut r = Reader(bytes);
        if r.read_u8()? != PROTOCOL_VERSION {
            return Err("unsupported protocol version");
        }
        let packet = match r.read_u8()? {
            1 => Self::Join(decode_join(&mut r)?),
            2 => Self::Token(decode_token(&mut r)?),
            3 => {
                let (ring, hop) = (r.read_ring_id()?, r.read_seq()?);
                let n = r.read_count(17, usize::from(u16::MAX))?;
                let frames = (0..n).map(|_| decode_frame(&mut r)).collect::<Result<_, _>>()?;
                Self::Data(DataPacket { ring, token_hop_count: hop, frames })
            }
            4 => Self::Wake(r.read_ring_id()?),
            _ => return Err("unknown packet type"),
        };
        r.expect_end()?;
        Ok(packet)
    }
}

fn decode_join(r: &mut Reader) -> Result<JoinMessage, DecodeError> {
    let n = r.read_count(4, MAX_NODES)?;
    let node_table = (0..n).map(|_| r.read_node_id()).collect::<Result<Vec<_>, _>>()?;
    if !node_table.is_sorted_by(|a, b| a < b) {
        return Err("node table is not sorted");
    }
    let count = r.read_count(ENCODED_REPORT_BYTES, MAX_NODES)?;
    let mut reports = Vec::with_capacity(count);
    for _ in 0..count {
        let node = r.read_node_id()?;
        let version = ReportVersion { incarnation: r.read_seq()?, counter: r.read_seq()? };
        let (reachable_mask, proposal_mask) = (r.read_u32()?, r.read_u32()?);
        let (ring, highest_ring_seq, lease_released_up_to) =
            (r.read_ring_id()?, r.read_seq()?, r.read_seq()?);
        let (votes, expected_votes, has_left) = (r.read_u32()?, r.read_u32()?, r.read_u8()? == 1);
        body::validate_votes(votes, expected_votes)?;
        if u64::from(reachable_mask | proposal_mask) >> n != 0 {
            return Err("report refers to a node outside the node table");
        }
        reports.push(PackedReport {
            node,
            version,
            reachable_mask,
            proposed_members_mask: proposal_mask,
            installed_ring: ring,
            highest_ring_seq,
            lease_released_up_to_ring_seq: lease_released_up_to,
            votes,
            expected_votes,
            has_left,
        });
    }
    if reports.is_empty() {
        Err("join message has no reports")
    } else {
        Ok(JoinMessage { node_table, reports })
    }
}

fn decode_token(r: &mut Reader) -> Result<Token, DecodeError> {
    let (ring, hop) = (r.read_ring_id()?, r.read_seq()?);
    let stage = match r.read_u8()? {
        0 => FormationStage::Entering,
        1 => FormationStage::Exchange,
        2 => FormationStage::Closing,
        3 => FormationStage::Open,
        _ => return Err("unknown token stage"),
    };
    let (seq, idle_visits, arbitrator_vote_ms) = (r.read_seq()?, r.read_u16()?, r.read_u32()?);
    let shortest_timeout = Duration::from_millis(r.read_u16()?.into());
    if shortest_timeout < Timing::MIN_TOKEN_TIMEOUT {
        return Err("invalid timeout in token");
    }
    let n = r.read_count(13, MAX_NODES)?;
    let mut progress = Vec::with_capacity(n);
    for _ in 0..n {
        let (node, received_up_to, flags) = (r.read_node_id()?, r.read_seq()?, r.read_u8()?);
        if received_up_to > seq || flags > 7 {
            return Err("invalid member progress in token");
        }
        let [is_stage_done, has_backlog, is_vote_free] = [0, 1, 2].map(|i| flags >> i & 1 == 1);
        progress.push(MemberProgress {
            node,
            received_up_to,
            is_stage_done,
            has_backlog,
            is_vote_free,
        });
    }
    let retransmit_requests = r.read_count(8, MAX_RETRANSMIT_REQUESTS)?;
    let retransmit_requests =
        (0..retransmit_requests).map(|_| r.read_seq()).collect::<Result<Vec<_>, _>>()?;
    if !progress.is_sorted_by(|a, b| a.node < b.node)
        || progress.first().is_none_or(|m| m.node != ring.representative)
        || retransmit_requests.iter().any(|h| *h == 0 || *h > seq)
    {
        return Err("invalid member list or retransmit request in token");
    }
    Ok(Token {
        ring,
        hop_count: hop,
        stage,
        last_frame_seq: seq,
        idle_visits,
        shortest_timeout,
        arbitrator_vote_remaining_ms: arbitrator_vote_ms,
        member_progress: progress,
        retransmit_requests,
    })
}

fn decode_frame(r: &mut Reader) -> Result<Frame, DecodeError> {
    let (seq, sender, flags) = (r.read_seq()?, r.read_node_id()?, r.read_u8()?);
    if seq == 0 || flags > 15 {
        return Err("invalid frame sequence number or flags");
    }
    let [is_safe, is_first, is_last, has_origin] = [0, 1, 2, 3].map(|i| flags >> i & 1 == 1);
    let origin = if has_origin {
        let (ring, seq, sender) = (r.read_ring_id()?, r.read_seq()?, r.read_node_id()?);
        if seq == 0 {
            return Err("recovered frame has sequence number zero");
        }
        Some(FrameOrigin { ring, seq, sender })
    } else {
        None
    };
    let n = r.read_u32()? as usize;
    Ok(Frame {
        seq,
        sender,
        needs_safe_delivery: is_safe,
        is_first_fragment: is_first,
        is_last_fragment: is_last,
        old_ring_origin: origin,
        fragment: r.read_bytes(n)?,
    })
}
