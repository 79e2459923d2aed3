//! Frames on a stream: a length of four bytes, big endian, then that many bytes.
//!
//! The decoder accepts any input, and holds at most one frame plus one chunk, whatever the peer
//! claims. It refuses a length beyond the bound as soon as it reads it. Its memory grows with the
//! bytes received, not with the announced length.

use bytes::{BufMut, Bytes, BytesMut};
use thiserror::Error;

pub const FRAME_HEADER_BYTES: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error(
    "frame of {declared_len} bytes exceeds the limit of {limit}; the connection is closed; \
     check that both members run compatible versions"
)]
pub struct FrameTooLarge {
    pub declared_len: usize,
    pub limit: usize,
}

/// Encodes the payload length as a big-endian `u32`.
///
/// # Errors
///
/// Fails if `len` exceeds `limit` or `u32::MAX`.
pub fn encode_frame_header(
    len: usize,
    limit: usize,
) -> Result<[u8; FRAME_HEADER_BYTES], FrameTooLarge> {
    match u32::try_from(len) {
        Ok(encoded_len) if len <= limit => Ok(encoded_len.to_be_bytes()),
        _ => Err(FrameTooLarge { declared_len: len, limit }),
    }
}

#[derive(Debug)]
pub struct FrameDecoder {
    buffer: BytesMut,
    max_frame_bytes: usize,
}

impl FrameDecoder {
    /// `limit` is the maximum payload size in bytes, without the header.
    pub fn new(limit: usize) -> Self {
        Self { buffer: BytesMut::new(), max_frame_bytes: limit }
    }

    pub fn set_max_frame_bytes(&mut self, limit: usize) {
        self.max_frame_bytes = limit;
    }

    /// To keep the buffer bounded, call [`Self::next_frame`] until it returns `None` before pushing
    /// more.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.put_slice(bytes);
    }

    /// Returns the next payload, or `None` if more bytes are needed.
    ///
    /// # Errors
    ///
    /// Fails as soon as a header declares a length above the limit.
    pub fn next_frame(&mut self) -> Result<Option<Bytes>, FrameTooLarge> {
        let Some(header) = self.buffer.first_chunk::<FRAME_HEADER_BYTES>() else {
            return Ok(None);
        };
        let declared_len = u32::from_be_bytes(*header) as usize;
        if declared_len > self.max_frame_bytes {
            return Err(FrameTooLarge { declared_len, limit: self.max_frame_bytes });
        }
        if self.buffer.len() < FRAME_HEADER_BYTES + declared_len {
            return Ok(None);
        }
        let mut frame = self.buffer.split_to(FRAME_HEADER_BYTES + declared_len);
        if self.buffer.is_empty() {
            // Do not hold the memory of a large frame for the life of an idle connection.
            self.buffer = BytesMut::new();
        }
        Ok(Some(frame.split_off(FRAME_HEADER_BYTES).freeze()))
    }

    pub fn buffered_len(&self) -> usize {
        self.buffer.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn encode_frames(frames: &[Vec<u8>]) -> Vec<u8> {
        let mut out = Vec::new();
        for frame in frames {
            out.extend_from_slice(&encode_frame_header(frame.len(), 1 << 20).unwrap());
            out.extend_from_slice(frame);
        }
        out
    }

    #[test]
    fn oversized_frame_is_rejected_from_header_alone() {
        let mut decoder = FrameDecoder::new(10);
        decoder.push(&[0, 0, 0, 11]);
        assert_eq!(decoder.next_frame(), Err(FrameTooLarge { declared_len: 11, limit: 10 }));
        assert!(encode_frame_header(11, 10).is_err());
        assert!(encode_frame_header(10, 10).is_ok());
    }

    proptest! {
        #[test]
        fn frames_round_trip_for_any_chunk_size(
            frames in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..300), 0..20),
            chunk_len in 1usize..64,
        ) {
            let mut decoder = FrameDecoder::new(1 << 20);
            let mut decoded = Vec::new();
            for chunk in encode_frames(&frames).chunks(chunk_len) {
                decoder.push(chunk);
                while let Some(frame) = decoder.next_frame().unwrap() {
                    decoded.push(frame.to_vec());
                }
            }
            prop_assert_eq!(decoded, frames);
            prop_assert_eq!(decoder.buffered_len(), 0);
        }
    }
}
