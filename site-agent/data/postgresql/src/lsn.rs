//! Positions in the write-ahead log.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use serde::Deserialize;
use tierce_driver_api::{Context as _, Error, Result};

/// The sizes of the headers in the log, without padding.
pub(crate) const PAGE_HEADER_BYTES: u64 = 20;
pub(crate) const SEGMENT_HEADER_BYTES: u64 = 36;

/// A log sequence number: an offset in bytes, which PostgreSQL writes as `16/B374D848`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lsn(pub u64);

impl Lsn {
    /// The name of the file that has this offset. `segment_size` is in bytes, and not zero.
    pub fn segment_file(self, timeline: u32, segment_size: u64) -> String {
        format!("{timeline:08X}{:08X}{:08X}", self.0 >> 32, (self.0 & 0xFFFF_FFFF) / segment_size)
    }

    /// The timeline and the first offset of a segment. Returns `None` for any other file.
    pub(crate) fn from_segment_file(name: &str, segment_size: u64) -> Option<(u32, Self)> {
        (name.len() == 24 && name.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(())?;
        let parse = |range| u32::from_str_radix(name.get(range)?, 16).ok();
        let (timeline, high, index) = (parse(0..8)?, parse(8..16)?, parse(16..24)?);
        let low = u64::from(index).checked_mul(segment_size)?;
        Some((timeline, Self((u64::from(high) << 32).checked_add(low)?)))
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 & 0xFFFF_FFFF)
    }
}

impl FromStr for Lsn {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let parse_half = |half| u32::from_str_radix(half, 16).ok().map(u64::from);
        text.split_once('/')
            .and_then(|(high, low)| Some(Self(parse_half(high)? << 32 | parse_half(low)?)))
            .with_context(|| format!("{text:?} is not a position in the log"))
    }
}

/// All sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct WalLayout {
    pub alignment: NonZeroU64,
    pub page_size: NonZeroU64,
    pub segment_size: NonZeroU64,
}

impl WalLayout {
    /// The position of a standby that has replayed this record. Returns `None` if the record is
    /// empty, or longer than half a page.
    pub(crate) fn record_end(self, start: Lsn, length: u32) -> Option<Lsn> {
        (1..=self.page_size.get() / 2).contains(&length.into()).then_some(())?;
        let align = |size: u64| size.checked_next_multiple_of(self.alignment.get());
        let end = start.0.checked_add(align(length.into())?)?;
        let header_size = match start.0.checked_next_multiple_of(self.page_size.get())? {
            next_page if end <= next_page => 0,
            next_page if next_page % self.segment_size == 0 => SEGMENT_HEADER_BYTES,
            _ => PAGE_HEADER_BYTES,
        };
        end.checked_add(align(header_size)?).map(Lsn)
    }
}

pub(crate) fn history_file(timeline: u32) -> String {
    format!("{timeline:08X}.history")
}
