//! Positions in the write-ahead log.

use std::fmt;
use std::str::FromStr;

use tierce_driver_api::{Context as _, Error, Result};

/// A log sequence number: an offset in bytes, which PostgreSQL writes as `16/B374D848`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lsn(pub u64);

impl Lsn {
    /// The name of the file that has this offset. `segment_size` is in bytes, and not zero.
    pub fn segment_file(self, timeline: u32, segment_size: u64) -> String {
        format!("{timeline:08X}{:08X}{:08X}", self.0 >> 32, (self.0 & 0xFFFF_FFFF) / segment_size)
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

pub(crate) fn history_file(timeline: u32) -> String {
    format!("{timeline:08X}.history")
}
