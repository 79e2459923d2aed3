//! The interface of the `Ring` state machine: the inputs that its driver feeds in, the effects that
//! the driver must execute, and status reports.

use core::fmt;
use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::ids::{NodeId, NodeSet, RingId, Time};
use crate::limits::MAX_GROUP_NAME_BYTES;
use crate::settings::{Settings, SettingsError};

#[derive(Clone, Debug)]
pub enum Input {
    /// Fires the timers that are due (see `Ring::poll_deadline`); an early tick is harmless. Drain
    /// the sockets first, so that a token waiting in a socket buffer does not count as lost.
    Tick,
    /// A complete, authenticated packet. The ring tolerates loss, duplication and reordering.
    Received {
        from: NodeId,
        /// The bytes of the sender's `Effect::Send`.
        bytes: Bytes,
    },
    /// Reports whether packets pass between this node and `node` in both directions. Initially no
    /// node is reachable, and the transport must report every change.
    ///
    /// The transport may report a failure quickly, because a paused member is still excluded only
    /// after the token timeout. If that member resumes earlier, the transport has a third of the
    /// token timeout to report it as reachable again.
    Reachability {
        node: NodeId,
        is_reachable: bool,
    },
    /// Multicasts a message to the ring. The sender receives it too.
    Submit {
        /// Chosen by the caller, and returned with the delivery or refusal.
        tag: u64,
        /// `None` addresses all nodes.
        group: Option<GroupName>,
        payload: Bytes,
        guarantee: Guarantee,
    },
    /// Adds a process of this node to a group. The join takes effect when the ring delivers it, and
    /// every member then gets an `Effect::GroupView`.
    JoinGroup {
        group: GroupName,
        /// Any number that is unique on this node.
        process: u32,
    },
    LeaveGroup {
        group: GroupName,
        process: u32,
    },
    /// The write requested by `Effect::Persist` is durable.
    Persisted {
        seq: u64,
    },
    /// The arbitrator votes for this ring, and for no other before `expires_at`. One node gets this
    /// input, and the token carries it to the others. Ignored if the ring has changed.
    ArbitratorVote {
        ring: RingId,
        /// The end of the vote on this node's clock. Count the vote's duration from before the
        /// request to the arbitrator was sent, so that the vote never ends later here than at the
        /// arbitrator.
        expires_at: Time,
    },
    /// Sets opaque application data, such as the CIB's version, of at most 1,024 bytes. When the
    /// next ring forms, all members receive it in their [`View`].
    SetAppState(Bytes),
    /// Applies reloaded settings. Add or remove only one node at a time. With an arbitrator,
    /// do so only while every node is either in the ring or off. Otherwise two partitions could
    /// expect different vote totals, and both be quorate.
    Reconfigure(Settings),
    /// Each node outside this ring has been off or stopped since it last shared a ring with one of
    /// the members. That decides a tie. Each member needs this input. Ignored if the ring has
    /// changed.
    AbsentNodesOff {
        ring: RingId,
    },
    /// Makes this node leave the ring. It announces its departure, so that the other members need
    /// not wait for the token timeout. [`Effect::Left`] reports completion.
    Leave,
}

/// An action for the driver. Effects must be executed in the order in which they are polled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send a packet. The driver may drop it, because the ring recovers from packet loss.
    Send {
        to: Recipients,
        bytes: Bytes,
    },
    /// Write `seq` durably in the background, and then report completion with [`Input::Persisted`].
    /// After a restart, pass the last durable value to [`crate::Ring::new`].
    Persist {
        /// The highest ring sequence number that may be used once the write is durable.
        seq: u64,
    },
    Deliver(Delivery),
    /// A new ring was installed, or the current ring's quorum or its `QuorumReason` has changed.
    View(View),
    GroupView(GroupView),
    Refused {
        /// The tag of the refused `Input::Submit`.
        tag: u64,
        reason: SubmitRefusal,
    },
    Alarm(Alarm),
    /// This node has left the ring, and ignores all further input.
    Left,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recipients {
    One(NodeId),
    /// Never includes the local node.
    Many(Arc<[NodeId]>),
}

/// Totem's delivery guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Guarantee {
    /// Delivered in the ring's total order.
    Agreed,
    /// Like `Agreed`, but only once every member has the message, so every survivor delivers it.
    Safe,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The ring in which the message was sent.
    pub ring: RingId,
    /// The position in that ring's total order.
    pub seq: u64,
    pub sender: NodeId,
    /// `None` if the message addresses all nodes.
    pub group: Option<GroupName>,
    pub payload: Bytes,
    pub guarantee: Guarantee,
    /// True if the message is delivered after its ring broke. `Safe` then guarantees only that the
    /// nodes in [`View::transitional_members`] have it, not all members of the old ring.
    pub is_transitional: bool,
    /// The submission's tag, if this node is the sender.
    pub local_tag: Option<u64>,
}

/// The membership and quorum of a ring. Emitted once for each change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    pub ring: RingId,
    /// Sorted by node id.
    pub members: Vec<Member>,
    /// Members that were not in this node's previous ring.
    pub joined: Vec<NodeId>,
    /// Members of this node's previous ring that are not in this ring.
    pub left: Vec<NodeId>,
    /// Members that come from the same ring as this node: they have delivered the same messages.
    pub transitional_members: Vec<NodeId>,
    pub quorum: Quorum,
    /// Configured nodes that are not in the ring, and why.
    pub absent_nodes: Vec<(NodeId, AbsenceReason)>,
}

impl View {
    pub fn member_ids(&self) -> NodeSet {
        self.members.iter().map(|m| m.node).collect()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub node: NodeId,
    pub votes: u32,
    pub previous_ring: RingId,
    /// The member's last `Input::SetAppState` before the ring formed.
    pub app_state: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorum {
    pub quorate: bool,
    /// The votes counted for this ring, which may include the arbitrator's.
    pub votes: u32,
    pub expected_votes: u32,
    pub needed_votes: u32,
    pub reason: QuorumReason,
}

/// The rule that made a ring quorate or inquorate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuorumReason {
    /// Quorate: enough votes.
    Majority,
    /// Quorate: the `two_node` option lets one of the site's two nodes have quorum alone.
    TwoNode,
    /// Quorate: the ring has exactly half of the votes, and the other half is off.
    AbsentNodesOff,
    /// Quorate thanks to the arbitrator's vote, which expires at the given time.
    Arbitrator(Time),
    /// Not quorate: too few votes.
    TooFewVotes,
    /// Not quorate: the ring has exactly half of the votes, and a member has not been in a quorate
    /// ring since it started. Only `Input::AbsentNodesOff` or another node helps.
    NeedsProof,
    /// Not quorate, but the arbitrator's vote would suffice. The driver should request it.
    NeedsArbitrator,
    /// Not quorate yet. Some members were in an earlier ring with nodes that are now absent. Their
    /// votes count here only once those nodes' quorum leases have ended.
    VotesBound,
    /// Not quorate any more: the quorum lease expired before the token returned or a new ring
    /// formed.
    NoRing,
    /// Not quorate any more: this node has left.
    Left,
}

impl fmt::Display for QuorumReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Majority => f.write_str("a majority of the votes"),
            Self::TwoNode => f.write_str("one of two nodes suffices (two_node)"),
            Self::AbsentNodesOff => f.write_str("half of the votes, and the other half is off"),
            Self::Arbitrator(_) => f.write_str("the arbitrator has decided for this ring"),
            Self::TooFewVotes => f.write_str("too few votes"),
            Self::NeedsProof => f.write_str("the other half was not seen since the start"),
            Self::NeedsArbitrator => f.write_str("waiting for the arbitrator's vote"),
            Self::VotesBound => {
                f.write_str("waiting for the quorum leases of absent nodes to expire")
            }
            Self::NoRing => f.write_str("no ring could be formed in time"),
            Self::Left => f.write_str("this node has left"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AbsenceReason {
    /// No member reaches the node.
    Unreachable,
    /// The node is reachable, but has no path to the listed members.
    NoPath(Vec<NodeId>),
    /// The node's links respond, but it sends no ring packets.
    Unresponsive,
    Left,
    /// The node is connected to all members, but no ring with it has formed yet.
    Joining,
}

impl fmt::Display for AbsenceReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable => f.write_str("unreachable from this ring"),
            Self::NoPath(nodes) => {
                f.write_str("no network path to node")?;
                nodes.iter().try_for_each(|n| write!(f, " {n}"))
            }
            Self::Unresponsive => f.write_str("reachable, but sends no ring packets"),
            Self::Left => f.write_str("it has left"),
            Self::Joining => f.write_str("joining the ring"),
        }
    }
}

/// The membership of a process group. Emitted once for each change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupView {
    pub group: GroupName,
    pub ring: RingId,
    pub members: Vec<GroupMember>,
    pub joined: Vec<GroupMember>,
    pub left: Vec<GroupMember>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupMember {
    pub node: NodeId,
    /// Unique only within `node`.
    pub process: u32,
}

/// Name of a group: 1 to 128 bytes of text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupName(Arc<str>);

impl GroupName {
    /// Returns `None` if `name` is empty or longer than 128 bytes.
    pub fn new(name: &str) -> Option<Self> {
        (1..=MAX_GROUP_NAME_BYTES).contains(&name.len()).then(|| Self(name.into()))
    }
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubmitRefusal {
    #[error("the ring's send queue is full; retry later")]
    QueueFull,
    #[error("message exceeds the limit of {} bytes", crate::limits::MAX_PAYLOAD_BYTES)]
    PayloadTooLong,
    #[error("this node is leaving its ring")]
    Leaving,
}

/// A condition that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Alarm {
    /// A packet could not be decoded. Its sender runs another version, or is faulty.
    MalformedPacket { from: NodeId, reason: &'static str },
    /// This process missed a deadline by the given time. Other nodes may have excluded it.
    Paused(Duration),
    /// Raised after every ten consecutive attempts to form a ring.
    FormationFailed {
        attempts: u32,
        /// The cause of the last failure.
        reason: &'static str,
    },
    /// An `Input::Reconfigure` was rejected. The previous settings stay in effect.
    SettingsRejected(SettingsError),
    /// The configuration of `node` differs from the local one.
    ExpectedVotesMismatch { node: NodeId, theirs: u32, ours: u32 },
}

impl fmt::Display for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MalformedPacket { from, reason } => {
                write!(f, "invalid packet from node {from}: {reason}")
            }
            Self::Paused(time) => write!(f, "this process was paused for {} ms", time.as_millis()),
            Self::FormationFailed { attempts, reason } => {
                write!(f, "cannot form a membership after {attempts} attempts: {reason}")
            }
            Self::SettingsRejected(error) => {
                write!(f, "keeping the previous ring settings: {error}")
            }
            Self::ExpectedVotesMismatch { node, theirs, ours } => {
                write!(f, "node {node} expects {theirs} votes, but this node expects {ours}")
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Waiting for the first reservation of ring sequence numbers to become durable.
    Starting,
    /// A ring is installed, and its token circulates.
    Operational,
    /// Exchanging join messages to agree on the next ring's members.
    Gathering,
    /// Exchanging member states and messages of old rings (Totem's commit and recovery).
    Forming,
    Left,
}

/// The state of the ring as this node sees it, for display by `tierce nodes`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub phase: Phase,
    /// The last view, with the quorum as it is now.
    pub view: Option<View>,
    /// When the quorum lease will end if the token does not renew it. `None` if this node is not
    /// quorate.
    pub quorate_until: Option<Time>,
    /// For each node, the peers that it last reported as reachable.
    pub reachable_peers_by_node: BTreeMap<NodeId, NodeSet>,
    /// For each member, the number of frames that it has not acknowledged yet. Empty unless the
    /// ring is operational.
    pub unacked_frames: BTreeMap<NodeId, u64>,
    pub queued_messages: usize,
    pub counters: Counters,
}

/// Totals since this node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub token_visits: u64,
    pub tokens_lost: u64,
    pub tokens_resent: u64,
    pub rings_attempted: u64,
    pub rings_installed: u64,
    pub messages_sent: u64,
    pub messages_delivered: u64,
    pub frames_resent: u64,
    pub malformed_packets: u64,
}
