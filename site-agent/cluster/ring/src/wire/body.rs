//! The contents of whole messages, after their fragments are reassembled.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};

use super::reader::{DecodeError, Reader};
use crate::ids::{NodeId, NodeSet, RingId};
use crate::io::GroupName;
use crate::limits::{MAX_APP_STATE_BYTES, MAX_LOCAL_GROUP_MEMBERS, MAX_NODES, MAX_VOTES_PER_NODE};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MessageBody {
    /// The contents of an `Input::Submit`.
    App { tag: u64, group: Option<GroupName>, payload: Bytes },
    /// A process joins a group or leaves it.
    GroupChange { group: GroupName, process: u32, is_join: bool },
    /// The sender has reloaded its settings, and announces its current vote counts.
    VotesChanged { votes: u32, expected_votes: u32 },
    /// Sent once by every member while a ring is forming.
    MemberState(MemberState),
}

/// The state that each member announces while a ring is forming. From these announcements, all
/// members compute the same frames to recover, group memberships and quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberState {
    pub(crate) previous_ring: RingId,
    /// The member has all frames of `previous_ring` up to this number.
    pub(crate) received_up_to: u64,
    /// Every member of `previous_ring` is known to have all frames up to this number.
    pub(crate) stable_up_to: u64,
    /// The senders whose messages the member must deliver even if an earlier frame is lost for
    /// good. See step 3 in the documentation of `ring::install`.
    pub(crate) obligation_set: NodeSet,
    pub(crate) votes: u32,
    pub(crate) expected_votes: u32,
    /// The member has not been in a quorate ring since it started.
    pub(crate) is_newcomer: bool,
    pub(crate) app_state: Bytes,
    /// The member's local process numbers in each group.
    pub(crate) group_memberships: BTreeMap<GroupName, Vec<u32>>,
}

impl MessageBody {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        match self {
            Self::App { tag, group, payload } => {
                out.reserve(16 + payload.len());
                out.put_u8(1);
                out.put_u64(*tag);
                put_group_name(&mut out, group.as_ref());
                out.put_slice(payload);
            }
            Self::GroupChange { group, process, is_join } => {
                out.put_u8(2);
                out.put_u8(u8::from(*is_join));
                out.put_u32(*process);
                put_group_name(&mut out, Some(group));
            }
            Self::MemberState(s) => {
                out.put_u8(3);
                put_member_state(&mut out, s);
            }
            Self::VotesChanged { votes, expected_votes } => {
                out.put_u8(4);
                out.put_u32(*votes);
                out.put_u32(*expected_votes);
            }
        }
        out.into()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut r = Reader(bytes);
        match r.read_u8()? {
            1 => Ok(Self::App {
                tag: r.read_u64()?,
                group: decode_group_name(&mut r)?,
                payload: r.0,
            }),
            2 => {
                let (is_join, process) = (r.read_u8()? == 1, r.read_u32()?);
                let group = decode_group_name(&mut r)?.ok_or("empty group name")?;
                r.expect_end()?;
                Ok(Self::GroupChange { group, process, is_join })
            }
            3 => {
                let state = decode_member_state(&mut r)?;
                r.expect_end()?;
                Ok(Self::MemberState(state))
            }
            4 => {
                let (votes, expected_votes) = (r.read_u32()?, r.read_u32()?);
                r.expect_end()?;
                validate_votes(votes, expected_votes)?;
                Ok(Self::VotesChanged { votes, expected_votes })
            }
            _ => Err("unknown message type"),
        }
    }
}

fn put_group_name(out: &mut Vec<u8>, name: Option<&GroupName>) {
    let name = name.map_or("", GroupName::as_str);
    out.put_u8(name.len() as u8);
    out.put_slice(name.as_bytes());
}

fn decode_group_name(r: &mut Reader) -> Result<Option<GroupName>, DecodeError> {
    let n = usize::from(r.read_u8()?);
    let bytes = r.read_bytes(n)?;
    if n == 0 {
        return Ok(None);
    }
    let text = str::from_utf8(&bytes).map_err(|_| "group name is not UTF-8")?;
    GroupName::new(text).map(Some).ok_or("a group's name is too long")
}

fn put_nodes(out: &mut Vec<u8>, nodes: &NodeSet) {
    out.put_u16(nodes.len() as u16);
    for n in nodes {
        out.put_u32(n.0);
    }
}

fn decode_nodes(r: &mut Reader) -> Result<NodeSet, DecodeError> {
    // Allow more than `MAX_NODES`, because these sets can include former members that have since
    // been removed from the configuration.
    let n = r.read_count(4, 4 * MAX_NODES)?;
    (0..n).map(|_| r.read_u32().map(NodeId)).collect()
}

fn put_member_state(out: &mut Vec<u8>, s: &MemberState) {
    out.put_u64(s.previous_ring.seq);
    out.put_u32(s.previous_ring.representative.0);
    out.put_u64(s.received_up_to);
    out.put_u64(s.stable_up_to);
    put_nodes(out, &s.obligation_set);
    out.put_u32(s.votes);
    out.put_u32(s.expected_votes);
    out.put_u8(u8::from(s.is_newcomer));
    out.put_u16(s.app_state.len() as u16);
    out.put_slice(&s.app_state);
    out.put_u16(s.group_memberships.len() as u16);
    for (group, processes) in &s.group_memberships {
        put_group_name(out, Some(group));
        out.put_u16(processes.len() as u16);
        for p in processes {
            out.put_u32(*p);
        }
    }
}

fn decode_member_state(r: &mut Reader) -> Result<MemberState, DecodeError> {
    let (previous_ring, received_up_to, stable_up_to, obligation_set) =
        (r.read_ring_id()?, r.read_seq()?, r.read_seq()?, decode_nodes(r)?);
    let (votes, expected_votes, is_newcomer) = (r.read_u32()?, r.read_u32()?, r.read_u8()? == 1);
    validate_votes(votes, expected_votes)?;
    if stable_up_to > received_up_to {
        return Err("stable sequence number exceeds the received one");
    }
    let n = r.read_count(1, MAX_APP_STATE_BYTES)?;
    let app_state = r.read_bytes(n)?;
    let groups = r.read_count(3, MAX_LOCAL_GROUP_MEMBERS)?;
    let mut group_memberships = BTreeMap::new();
    for _ in 0..groups {
        let group = decode_group_name(r)?.ok_or("empty group name")?;
        let n = r.read_count(4, MAX_LOCAL_GROUP_MEMBERS)?;
        let processes = (0..n).map(|_| r.read_u32()).collect::<Result<Vec<_>, _>>()?;
        group_memberships.insert(group, processes);
    }
    Ok(MemberState {
        previous_ring,
        received_up_to,
        stable_up_to,
        obligation_set,
        votes,
        expected_votes,
        is_newcomer,
        app_state,
        group_memberships,
    })
}

/// Bounds both values so that no sum of votes can overflow.
pub(super) fn validate_votes(votes: u32, expected_votes: u32) -> Result<(), DecodeError> {
    let max_expected = 2 * MAX_VOTES_PER_NODE * MAX_NODES as u32;
    if votes > MAX_VOTES_PER_NODE || expected_votes > max_expected {
        Err("votes are out of range")
    } else {
        Ok(())
    }
}
