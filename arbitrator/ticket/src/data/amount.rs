//! Quantities of a data store's log, in bytes, transactions or time, and the `max-loss` limit on
//! how much of it a takeover may lose.

use std::fmt;
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::timing::format_exact_duration;

crate::keywords! {
    /// The unit of a data store's log offsets.
    #[derive(Default)]
    pub enum Unit {
        #[default]
        Bytes = "bytes",
        Transactions = "transactions",
        /// The store has no log, so its offsets only order its states. A loss is nothing, or all
        /// writes since a point in time.
        Time = "time",
    }
}

impl Unit {
    pub const fn amount(self, count: u64) -> LogAmount {
        LogAmount { count, unit: self }
    }
}

/// A length of a store's log. Bytes are rounded up for display. `{:#}` formats without spaces, as
/// `--accept-loss` expects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogAmount {
    /// With [`Unit::Time`], the seconds from the start of the loss to the last representable date.
    /// An earlier start is then a greater amount, so all units compare alike.
    pub count: u64,
    pub unit: Unit,
}

const SINCE_PREFIX: &str = "since:";

impl LogAmount {
    /// All writes since a Unix time in seconds.
    pub fn since(unix_seconds: u64) -> Self {
        let end = Timestamp::MAX.as_second().unsigned_abs();
        Unit::Time.amount(end.saturating_sub(unix_seconds).max(1))
    }

    /// The time at which a loss begins. `None` for other units, no loss, or an unknown one.
    pub fn start_time(self) -> Option<Timestamp> {
        (self.unit == Unit::Time && self.count > 0).then_some(())?;
        let start = Timestamp::MAX.as_second().unsigned_abs().checked_sub(self.count)?;
        Timestamp::from_second(start.try_into().ok()?).ok()
    }
}

const SIZE_SUFFIXES: [(&str, u64); 5] =
    [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

impl fmt::Display for LogAmount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let n = self.count;
        match self.unit {
            Unit::Time => match (self.start_time(), f.alternate()) {
                (Some(start), true) => write!(f, "{SINCE_PREFIX}{start}"),
                (Some(start), false) => write!(f, "all since {start}"),
                (None, _) if n == 0 => f.write_str("nothing"),
                (None, true) => f.write_str("any"),
                (None, false) => f.write_str("an unknown amount"),
            },
            Unit::Transactions if f.alternate() => write!(f, "{n}tx"),
            Unit::Transactions if n == 1 => f.write_str("1 transaction"),
            Unit::Transactions => write!(f, "{n} transactions"),
            Unit::Bytes => {
                let fits = |size: u64| n / size >= 10 || n >= size && n.is_multiple_of(size);
                let (suffix, size) =
                    SIZE_SUFFIXES.into_iter().find(|s| fits(s.1)).unwrap_or(("B", 1));
                write!(f, "{}{suffix}", n.div_ceil(size))
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{0}` is not an amount: write a whole number with B, KiB, MiB, GiB or tx, or a time as \
     since:2030-01-31T12:00:00Z"
)]
pub struct ParseAmountError(String);

impl std::str::FromStr for LogAmount {
    type Err = ParseAmountError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse_count = |suffix| text.strip_suffix(suffix)?.trim_end().parse::<u64>().ok();
        let bytes = SIZE_SUFFIXES
            .into_iter()
            .find_map(|(suffix, size)| parse_count(suffix)?.checked_mul(size));
        let transactions = ["tx", "transaction", "transactions"].into_iter().find_map(parse_count);
        let amount = bytes.map(|n| Unit::Bytes.amount(n));
        amount
            .or(transactions.map(|n| Unit::Transactions.amount(n)))
            .or_else(|| {
                let start: Timestamp = text.strip_prefix(SINCE_PREFIX)?.parse().ok()?;
                Some(Self::since(start.as_second().try_into().ok()?))
            })
            .ok_or_else(|| ParseAmountError(text.to_owned()))
    }
}

/// The most data that a takeover may lose without an operator's consent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MaxLoss {
    /// At most this much of the log may be lost. Zero makes commits wait for the standbys (D6).
    Log(LogAmount),
    /// At most the writes of this last period may be lost, measured on the primary's clock. The
    /// `Unit` is that of the store's offsets, in which losses are reported.
    Time(#[serde(deserialize_with = "crate::bounded::duration")] Duration, Unit),
}

impl Default for MaxLoss {
    fn default() -> Self {
        Self::Log(LogAmount::default())
    }
}

impl MaxLoss {
    pub fn unit(self) -> Unit {
        match self {
            Self::Log(LogAmount { unit, .. }) | Self::Time(_, unit) => unit,
        }
    }

    pub fn is_zero(self) -> bool {
        matches!(self, Self::Log(LogAmount { count: 0, .. }))
    }
}

impl fmt::Display for MaxLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            _ if self.is_zero() => f.write_str("nothing"),
            Self::Log(amount) => amount.fmt(f),
            Self::Time(time, _) => write!(f, "{} of writes", format_exact_duration(*time)),
        }
    }
}
