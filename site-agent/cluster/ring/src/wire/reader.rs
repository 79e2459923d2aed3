//! Reads untrusted bytes. Every length is checked before it is used.

use bytes::{Buf, Bytes};

use crate::ids::{NodeId, RingId};
use crate::limits::MAX_SEQ;

pub(crate) type DecodeError = &'static str;

/// Holds the unread part of a packet.
pub(crate) struct Reader(pub(crate) Bytes);

impl Reader {
    fn ensure_remaining(&self, n: usize) -> Result<(), DecodeError> {
        if self.0.len() < n { Err("truncated packet") } else { Ok(()) }
    }
    pub(crate) fn read_u8(&mut self) -> Result<u8, DecodeError> {
        self.ensure_remaining(1)?;
        Ok(self.0.get_u8())
    }
    pub(crate) fn read_u16(&mut self) -> Result<u16, DecodeError> {
        self.ensure_remaining(2)?;
        Ok(self.0.get_u16())
    }
    pub(crate) fn read_u32(&mut self) -> Result<u32, DecodeError> {
        self.ensure_remaining(4)?;
        Ok(self.0.get_u32())
    }
    pub(crate) fn read_u64(&mut self) -> Result<u64, DecodeError> {
        self.ensure_remaining(8)?;
        Ok(self.0.get_u64())
    }
    /// Rejects values above `MAX_SEQ`, so that later arithmetic cannot overflow.
    pub(crate) fn read_seq(&mut self) -> Result<u64, DecodeError> {
        self.read_u64()
            .and_then(|s| if s <= MAX_SEQ { Ok(s) } else { Err("sequence number too large") })
    }
    pub(crate) fn read_node_id(&mut self) -> Result<NodeId, DecodeError> {
        self.read_u32().map(NodeId)
    }
    pub(crate) fn read_ring_id(&mut self) -> Result<RingId, DecodeError> {
        Ok(RingId { seq: self.read_seq()?, representative: self.read_node_id()? })
    }
    /// Does not copy the bytes.
    pub(crate) fn read_bytes(&mut self, n: usize) -> Result<Bytes, DecodeError> {
        self.ensure_remaining(n)?;
        Ok(self.0.split_to(n))
    }
    /// Reads a `u16` item count. Fails if it exceeds `max`, or if the items cannot fit in the
    /// remaining bytes.
    pub(crate) fn read_count(
        &mut self,
        min_item_bytes: usize,
        max: usize,
    ) -> Result<usize, DecodeError> {
        let n = usize::from(self.read_u16()?);
        if n > max {
            return Err("item count exceeds the limit");
        }
        self.ensure_remaining(n * min_item_bytes)?;
        Ok(n)
    }
    pub(crate) fn expect_end(&self) -> Result<(), DecodeError> {
        if self.0.is_empty() { Ok(()) } else { Err("trailing bytes") }
    }
}
