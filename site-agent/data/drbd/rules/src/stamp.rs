//! The first block of the stamp volume (B2, B6).

use serde::{Deserialize, Serialize};
use tierce_ticket::data::Position;
use tierce_ticket::data::b2_offset_when_alone;

use crate::ResourceState;

/// The size and alignment of a direct read or write. Only the first sector has content, so a power
/// cut cannot tear a stamp.
pub const STAMP_BYTES: usize = 4096;
const MAGIC: u64 = u64::from_le_bytes(*b"tierce01");

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// A random number that is equal for both copies.
    pub data_set: u64,
    /// The offset counts promotions and periods alone.
    pub position: Position,
    /// The Unix time in seconds, on the primary's clock, at which both disks were last complete.
    pub complete_at: u64,
    /// The offset has grown since both disks were last complete.
    pub is_alone: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it has data that is not a stamp of Tierce")]
pub struct ForeignDataError;

impl Stamp {
    /// Stands for a blank stamp volume.
    pub fn initial(data_set: u64) -> Self {
        let position = Position { timeline: 1, offset: 0 };
        Self { data_set, position, complete_at: 0, is_alone: false }
    }

    pub fn encode(&self) -> [u8; STAMP_BYTES] {
        let Self { data_set, position: Position { timeline, offset }, complete_at, is_alone } =
            *self;
        let words = [MAGIC, data_set, timeline.into(), offset, complete_at, is_alone.into()];
        let mut content = words.map(u64::to_le_bytes).concat();
        content.extend(crc32c::crc32c(&content).to_le_bytes());
        let mut block = [0; STAMP_BYTES];
        block[..content.len()].copy_from_slice(&content);
        block
    }

    /// Returns `None` for a block of zeros.
    ///
    /// # Errors
    ///
    /// Fails for any other block that `encode` does not produce.
    pub fn decode(block: &[u8; STAMP_BYTES]) -> Result<Option<Self>, ForeignDataError> {
        if *block == [0; STAMP_BYTES] {
            return Ok(None);
        }
        let word = |index: usize| u64::from_le_bytes(block.as_chunks().0[index]);
        let stamp = Self {
            data_set: word(1),
            position: Position { timeline: word(2) as u32, offset: word(3) },
            complete_at: word(4),
            is_alone: word(5) != 0,
        };
        if stamp.encode() == *block { Ok(Some(stamp)) } else { Err(ForeignDataError) }
    }

    #[must_use]
    pub fn promoted(self, timeline: u32) -> Self {
        let position = Position { timeline, offset: self.position.offset.saturating_add(1) };
        Self { position, is_alone: true, ..self }
    }

    /// The stamp for a period in which only one disk gets the writes.
    #[must_use]
    pub fn alone(self) -> Self {
        let offset = b2_offset_when_alone(self.position.offset);
        Self { position: Position { offset, ..self.position }, is_alone: true, ..self }
    }

    /// The stamp that a primary in `state` writes at the Unix time `now`. DRBD calls no handler
    /// when a disk is lost, so this begins that period alone.
    #[must_use]
    pub fn refreshed(self, state: &ResourceState, now: u64) -> Self {
        if state.is_in_sync() {
            Self { complete_at: now, is_alone: false, ..self }
        } else if self.is_alone {
            self
        } else {
            self.alone()
        }
    }
}

/// A step that is durable in a local file, because the stamp volume is frozen or not yet writable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingStamp {
    /// The position that the stamp volume had reached before the step.
    pub base: Position,
    pub stamp: Stamp,
}

impl PendingStamp {
    /// Returns `on_disk` if that has overtaken the step, or is a restored or another disk.
    pub fn apply_to(&self, on_disk: Stamp) -> Stamp {
        let (at, end) = (on_disk.position, self.stamp.position);
        let continues = on_disk.data_set == self.stamp.data_set
            && (self.base.offset..end.offset).contains(&at.offset)
            && (at == self.base || at.timeline == end.timeline);
        if continues { self.stamp } else { on_disk }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_damage_makes_a_stamp_foreign() {
        let stamp = Stamp { complete_at: 77, ..Stamp::initial(0xfeed).promoted(9) };
        assert_eq!(Stamp::decode(&stamp.encode()), Ok(Some(stamp)));
        assert_eq!(Stamp::decode(&[0; STAMP_BYTES]), Ok(None));
        for index in (0..64).chain([1080, STAMP_BYTES - 1]) {
            let mut block = stamp.encode();
            block[index] ^= 1;
            assert_eq!(Stamp::decode(&block), Err(ForeignDataError), "byte {index}");
        }
    }

    #[test]
    fn a_pending_step_counts_only_for_the_disk_that_it_continues() {
        let base = Stamp::initial(7).promoted(2);
        let pending = PendingStamp { base: base.position, stamp: base.promoted(3).alone() };
        for (on_disk, applies) in [
            (base, true),
            (base.promoted(3), true),
            (Stamp::initial(7), false),
            (base.promoted(4), false),
            (pending.stamp.alone(), false),
            (Stamp { data_set: 8, ..base }, false),
        ] {
            let expected = if applies { pending.stamp } else { on_disk };
            assert_eq!(pending.apply_to(on_disk), expected);
        }
    }
}
