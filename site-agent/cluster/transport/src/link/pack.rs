//! Packs messages into datagrams. Small messages share a datagram, and large ones take several.
//!
//! Messages are written into the buffer in which they will be encrypted. A *batch* is a run of
//! datagrams that have the same length, except for the last. It takes one system call, because the
//! kernel splits it (`UDP_SEGMENT`).

use std::collections::VecDeque;

use tierce_ring::Recipients;

use super::wire::{AUTH_TAG_BYTES, FRAGMENT_HEADER_BYTES, HEADER_BYTES, MessageChunk};
use crate::limits::{
    MAX_GSO_BATCH_BYTES, MAX_GSO_SEGMENTS, MAX_MESSAGE_BYTES, MAX_PARTIAL_MESSAGES,
};

/// Concatenated datagrams with the same recipients.
#[derive(Debug)]
pub(crate) struct DatagramBatch {
    pub(crate) to: Recipients,
    pub(crate) bytes: Vec<u8>,
    /// The length of every datagram except the last.
    pub(crate) segment_size: usize,
    is_full: bool,
}

/// Seals the datagram that starts at the given offset. Returns false on failure.
pub(crate) trait SealFn: FnMut(&Recipients, &mut Vec<u8>, usize) -> bool {}
impl<F: FnMut(&Recipients, &mut Vec<u8>, usize) -> bool> SealFn for F {}

#[derive(Debug, Default)]
pub(crate) struct DatagramPacker {
    batches: VecDeque<DatagramBatch>,
    /// The offset, within the last batch, of the datagram that is still being filled. `None` if all
    /// datagrams are sealed.
    open_datagram_start: Option<usize>,
    last_message_id: u32,
}

impl DatagramPacker {
    /// Fragments the message if it does not fit a datagram of `max_datagram` bytes.
    pub(crate) fn push_message(
        &mut self,
        to: &Recipients,
        message: &[u8],
        max_datagram: usize,
        seal: &mut impl SealFn,
    ) {
        let capacity = max_datagram - HEADER_BYTES - AUTH_TAG_BYTES;
        if 2 + message.len() <= capacity {
            return self.push_chunk(
                to,
                MessageChunk::Whole(message),
                2 + message.len(),
                max_datagram,
                seal,
            );
        }
        self.last_message_id = self.last_message_id.wrapping_add(1);
        let (step, total) = (capacity - FRAGMENT_HEADER_BYTES, message.len());
        for (n, bytes) in message.chunks(step).enumerate() {
            let fragment = MessageChunk::Fragment {
                message_id: self.last_message_id,
                offset: n * step,
                total_len: total,
                bytes,
            };
            self.push_chunk(to, fragment, FRAGMENT_HEADER_BYTES + bytes.len(), max_datagram, seal);
        }
    }

    fn push_chunk(
        &mut self,
        to: &Recipients,
        chunk: MessageChunk<'_>,
        length: usize,
        max_datagram: usize,
        seal: &mut impl SealFn,
    ) {
        if let (Some(start), Some(batch)) = (self.open_datagram_start, self.batches.back())
            && (batch.to != *to
                || batch.bytes.len() - start + length + AUTH_TAG_BYTES > max_datagram)
        {
            self.seal_open_datagram(seal);
        }
        if self.open_datagram_start.is_none() {
            let has_room = |b: &DatagramBatch| {
                b.to == *to && !b.is_full && b.bytes.len() + max_datagram <= MAX_GSO_BATCH_BYTES
            };
            if !self.batches.back().is_some_and(has_room) {
                let bytes = Vec::with_capacity(max_datagram);
                let to = to.clone();
                self.batches.push_back(DatagramBatch {
                    to,
                    bytes,
                    segment_size: 0,
                    is_full: false,
                });
            }
        }
        let Some(batch) = self.batches.back_mut() else { return };
        if self.open_datagram_start.is_none() {
            self.open_datagram_start = Some(batch.bytes.len());
            batch.bytes.extend([0; HEADER_BYTES]);
        }
        chunk.encode(&mut batch.bytes);
    }

    pub(crate) fn seal_open_datagram(&mut self, seal: &mut impl SealFn) {
        let (Some(start), Some(batch)) = (self.open_datagram_start.take(), self.batches.back_mut())
        else {
            return;
        };
        if !seal(&batch.to, &mut batch.bytes, start) {
            return batch.bytes.truncate(start);
        }
        let length = batch.bytes.len() - start;
        if start == 0 {
            batch.segment_size = length;
        }
        batch.is_full =
            length != batch.segment_size || start / batch.segment_size + 2 > MAX_GSO_SEGMENTS;
        if length > batch.segment_size {
            let (to, bytes) = (batch.to.clone(), batch.bytes.split_off(start));
            self.batches.push_back(DatagramBatch {
                to,
                bytes,
                segment_size: length,
                is_full: false,
            });
        }
    }

    /// Returns the oldest batch, unless it contains the datagram that is still being filled.
    pub(crate) fn pop_batch(&mut self) -> Option<DatagramBatch> {
        if self.open_datagram_start.is_some() && self.batches.len() == 1 {
            return None;
        }
        self.batches.pop_front()
    }
}

#[derive(Debug)]
struct PartialMessage {
    id: u32,
    missing_bytes: usize,
    bytes: Vec<u8>,
}

#[derive(Debug, Default)]
pub(crate) struct Reassembler(VecDeque<PartialMessage>);

impl Reassembler {
    /// Adds a fragment, and returns the message if it is now complete. The caller must filter out
    /// duplicates, because completeness is detected by counting bytes.
    pub(crate) fn add_fragment(
        &mut self,
        id: u32,
        offset: usize,
        total: usize,
        fragment: &[u8],
    ) -> Option<Vec<u8>> {
        let same = |m: &PartialMessage| m.id == id && m.bytes.len() == total;
        let index = self.0.iter().position(same).unwrap_or_else(|| {
            if self.0.len() >= MAX_PARTIAL_MESSAGES {
                self.0.pop_front();
            }
            let bytes = vec![0; total.min(MAX_MESSAGE_BYTES)];
            self.0.push_back(PartialMessage { id, missing_bytes: total, bytes });
            self.0.len() - 1
        });
        let message = self.0.get_mut(index)?;
        message.bytes.get_mut(offset..offset + fragment.len())?.copy_from_slice(fragment);
        message.missing_bytes = message.missing_bytes.saturating_sub(fragment.len());
        if message.missing_bytes > 0 {
            return None;
        }
        self.0.remove(index).map(|message| message.bytes)
    }
}

#[cfg(test)]
mod tests {
    use tierce_ring::NodeId;

    use super::super::wire::ChunkIter;
    use super::*;

    /// Packs messages of the given lengths without encryption. Returns the batches and the
    /// reassembled messages.
    fn pack_and_unpack(
        lengths: &[usize],
        max_datagram: usize,
    ) -> (Vec<DatagramBatch>, Vec<Vec<u8>>) {
        let mut packer = DatagramPacker::default();
        let mut seal = |_: &Recipients, bytes: &mut Vec<u8>, _: usize| {
            bytes.extend([0; AUTH_TAG_BYTES]);
            true
        };
        for (n, length) in lengths.iter().enumerate() {
            packer.push_message(
                &Recipients::One(NodeId(2)),
                &vec![n as u8; *length],
                max_datagram,
                &mut seal,
            );
        }
        packer.seal_open_datagram(&mut seal);
        let batches: Vec<_> = std::iter::from_fn(|| packer.pop_batch()).collect();
        let (mut reassembler, mut messages) = (Reassembler::default(), Vec::new());
        for datagram in batches.iter().flat_map(|b| b.bytes.chunks(b.segment_size)) {
            assert!(datagram.len() <= max_datagram);
            for chunk in ChunkIter(&datagram[HEADER_BYTES..datagram.len() - AUTH_TAG_BYTES]) {
                match chunk.expect("well-formed") {
                    MessageChunk::Whole(bytes) => messages.push(bytes.to_vec()),
                    MessageChunk::Fragment {
                        message_id: message,
                        offset,
                        total_len: total,
                        bytes,
                    } => {
                        messages.extend(reassembler.add_fragment(message, offset, total, bytes));
                    }
                }
            }
        }
        (batches, messages)
    }

    #[test]
    fn messages_of_any_length_round_trip_in_order() {
        bolero::check!().with_type::<Vec<u16>>().for_each(|lengths| {
            let lengths: Vec<_> =
                lengths.iter().take(40).map(|n| usize::from(*n) % 5_000).collect();
            let (_, messages) = pack_and_unpack(&lengths, 1_452);
            let expected = lengths.iter().enumerate().map(|(n, len)| vec![n as u8; *len]);
            assert_eq!(messages, expected.collect::<Vec<_>>());
        });
    }

    #[test]
    fn equal_sized_messages_share_few_batches() {
        let (batches, messages) = pack_and_unpack(&[1_024; 100], 1_452);
        assert_eq!(messages.len(), 100);
        assert!(batches.len() <= 3, "{}", batches.len());
        let (batches, _) = pack_and_unpack(&[50; 20], 1_452);
        assert_eq!(batches.len(), 1);
        assert_eq!(batches[0].bytes.len(), HEADER_BYTES + 20 * 52 + AUTH_TAG_BYTES);
    }

    #[test]
    fn messages_to_different_recipients_never_share_a_batch() {
        let mut packer = DatagramPacker::default();
        let mut seal = |_: &Recipients, bytes: &mut Vec<u8>, _: usize| {
            bytes.extend([0; AUTH_TAG_BYTES]);
            true
        };
        let multicast = || Recipients::Many([2, 3].map(NodeId).into());
        let to = [multicast(), Recipients::One(NodeId(2)), Recipients::One(NodeId(3)), multicast()];
        for to in &to {
            packer.push_message(to, b"x", 1_452, &mut seal);
        }
        packer.seal_open_datagram(&mut seal);
        let recipients: Vec<_> =
            std::iter::from_fn(|| packer.pop_batch()).map(|batch| batch.to).collect();
        assert_eq!(recipients, to);
    }

    #[test]
    fn reassembler_evicts_oldest_partial_message() {
        let mut reassembler = Reassembler::default();
        for id in 0..100 {
            assert!(reassembler.add_fragment(id, 0, 11, b"part").is_none());
            assert!(reassembler.0.len() <= MAX_PARTIAL_MESSAGES);
        }
        assert_eq!(reassembler.add_fragment(99, 4, 11, b"s of it"), Some(b"parts of it".to_vec()));
        assert!(reassembler.add_fragment(0, 4, 11, b"s of it").is_none());
    }
}
