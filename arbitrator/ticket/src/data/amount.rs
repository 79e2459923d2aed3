//! Quantities of a data store's log, in bytes or transactions, and the `max-loss` limit on how much
//! of it a takeover may lose.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::timing::format_exact_duration;

crate::keywords! {
    /// The unit of a data store's log offsets.
    #[derive(Default)]
    pub enum Unit {
        #[default]
        Bytes = "bytes",
        Transactions = "transactions",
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
    pub count: u64,
    pub unit: Unit,
}

const SIZE_SUFFIXES: [(&str, u64); 5] =
    [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

impl fmt::Display for LogAmount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let n = self.count;
        match self.unit {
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
#[error("`{0}` is not an amount: write a whole number with B, KiB, MiB, GiB or tx")]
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
