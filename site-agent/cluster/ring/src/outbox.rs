//! Queues outgoing messages until the token arrives, because only the token's holder may send.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::ids::NodeId;
use crate::wire::{Frame, FrameOrigin};

/// Fragments queued messages into frames. Frames recovered from an old ring pass through whole.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    queue: VecDeque<OutboxEntry>,
    unsent_bytes: usize,
}

#[derive(Debug)]
enum OutboxEntry {
    Message { body: Bytes, needs_safe_delivery: bool, sent_bytes: usize },
    OldRingFrame(Frame),
}

impl Outbox {
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.unsent_bytes
    }
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(crate) fn push(&mut self, body: Bytes, is_safe: bool) {
        self.unsent_bytes += body.len();
        self.queue.push_back(OutboxEntry::Message {
            body,
            needs_safe_delivery: is_safe,
            sent_bytes: 0,
        });
    }

    /// Queues a frame of the old ring `ring` for the members that lack it.
    pub(crate) fn push_old_ring_frame(&mut self, ring: crate::ids::RingId, frame: &Frame) {
        let origin = Some(FrameOrigin { ring, seq: frame.seq, sender: frame.sender });
        self.unsent_bytes += frame.fragment.len();
        self.queue.push_back(OutboxEntry::OldRingFrame(Frame {
            old_ring_origin: origin,
            ..frame.clone()
        }));
    }

    /// Takes the next fragment, of at most `max_bytes`, from the oldest queued message. A frame
    /// recovered from an old ring is returned whole, even if it is larger.
    pub(crate) fn take_next_frame(
        &mut self,
        seq: u64,
        sender: NodeId,
        max_bytes: usize,
    ) -> Option<Frame> {
        let frame = match self.queue.front_mut()? {
            OutboxEntry::Message { body, needs_safe_delivery: is_safe, sent_bytes } => {
                let end = body.len().min(*sent_bytes + max_bytes);
                let (is_first, is_last) = (*sent_bytes == 0, end == body.len());
                let fragment = body.slice(*sent_bytes..end);
                *sent_bytes = end;
                Frame {
                    seq,
                    sender,
                    needs_safe_delivery: *is_safe,
                    is_first_fragment: is_first,
                    is_last_fragment: is_last,
                    old_ring_origin: None,
                    fragment,
                }
            }
            OutboxEntry::OldRingFrame(frame) => Frame { seq, sender, ..frame.clone() },
        };
        if frame.is_last_fragment || frame.old_ring_origin.is_some() {
            self.queue.pop_front();
        }
        self.unsent_bytes -= frame.fragment.len();
        Some(frame)
    }

    /// Rewinds a partly sent message, so that it is sent again from its start. Called when the ring
    /// breaks, because the fragments of a message cannot span two rings.
    pub(crate) fn rewind_partly_sent_message(&mut self) {
        if let Some(OutboxEntry::Message { sent_bytes, .. }) = self.queue.front_mut() {
            self.unsent_bytes += *sent_bytes;
            *sent_bytes = 0;
        }
    }
}
