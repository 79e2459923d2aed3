//! The retransmit buffer: a ring's frames in order, from the first that some member may still lack.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::ids::NodeId;
use crate::limits::{MAX_FRAMES_IN_FLIGHT, MAX_PAYLOAD_BYTES};
use crate::wire::Frame;

#[derive(Debug, Default)]
pub(crate) struct RetransmitBuffer {
    /// Frames up to this number were dropped, because every member has them and this node has
    /// processed them.
    discarded_up_to: u64,
    frames: VecDeque<Option<Frame>>,
    /// This node has received all frames up to this sequence number (Totem's `aru`, "all received
    /// up to").
    received_up_to: u64,
    /// Frames up to this number were delivered, or consumed during recovery.
    pub(crate) processed_up_to: u64,
    /// Every member has received all frames up to this number.
    stable_up_to: u64,
}

impl RetransmitBuffer {
    pub(crate) fn received_up_to(&self) -> u64 {
        self.received_up_to
    }
    pub(crate) fn stable_up_to(&self) -> u64 {
        self.stable_up_to
    }
    /// Returns the lowest sequence number that has not been discarded. The frame with that number
    /// may not have arrived yet.
    pub(crate) fn lowest_seq(&self) -> u64 {
        self.discarded_up_to + 1
    }
    pub(crate) fn highest_seq(&self) -> u64 {
        self.discarded_up_to + self.frames.len() as u64
    }
    pub(crate) fn get(&self, seq: u64) -> Option<&Frame> {
        let index = seq.checked_sub(self.discarded_up_to + 1)?;
        self.frames.get(usize::try_from(index).ok()?)?.as_ref()
    }

    /// Stores a frame, unless it is a duplicate. To bound memory use, a frame more than twice
    /// `MAX_FRAMES_IN_FLIGHT` ahead of `discarded_up_to` is dropped; it is requested again later.
    pub(crate) fn insert(&mut self, frame: Frame) {
        let Some(index) = frame
            .seq
            .checked_sub(self.discarded_up_to + 1)
            .filter(|index| *index < 2 * MAX_FRAMES_IN_FLIGHT)
        else {
            return;
        };
        let index = index as usize;
        if self.frames.len() <= index {
            self.frames.resize(index + 1, None);
        }
        if self.frames[index].is_none() {
            self.frames[index] = Some(frame);
        }
        while self.get(self.received_up_to + 1).is_some() {
            self.received_up_to += 1;
        }
    }

    /// Yields the numbers of the frames not received yet, up to and including `up_to`.
    pub(crate) fn missing_seqs(&self, up_to: u64) -> impl Iterator<Item = u64> {
        (self.received_up_to + 1..=up_to).filter(|s| self.get(*s).is_none())
    }

    /// Records that every member has all frames up to `seq`, and drops those already processed.
    pub(crate) fn mark_stable_up_to(&mut self, seq: u64) {
        self.stable_up_to = self.stable_up_to.max(seq.min(self.received_up_to));
        let discard_up_to = self.stable_up_to.min(self.processed_up_to);
        while self.discarded_up_to < discard_up_to && self.frames.pop_front().is_some() {
            self.discarded_up_to += 1;
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Reassembler(BTreeMap<NodeId, Vec<u8>>);

impl Reassembler {
    /// Takes the next frame in order. Returns the whole message if this was its last fragment.
    pub(crate) fn push(&mut self, frame: &Frame) -> Option<Bytes> {
        if frame.is_first_fragment && frame.is_last_fragment {
            self.0.remove(&frame.sender);
            return Some(frame.fragment.clone());
        }
        if frame.is_first_fragment {
            self.0.insert(frame.sender, Vec::new());
        }
        // If the beginning of a message is lost, the rest is dropped too.
        let partial = self.0.get_mut(&frame.sender)?;
        partial.extend_from_slice(&frame.fragment);
        if partial.len() > MAX_PAYLOAD_BYTES + 1_024 {
            self.0.remove(&frame.sender);
            return None;
        }
        if frame.is_last_fragment { self.0.remove(&frame.sender).map(Bytes::from) } else { None }
    }
}
