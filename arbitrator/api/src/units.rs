//! Parsing of durations and percentages. A duration is a number and its unit: `300ms`, `1.5s`,
//! `10s`, `5m`, `1h`, `2d`.
//!
//! A bare number is refused, because its unit would have to be guessed. A wrong guess could make a
//! lease a thousand times too long, and nobody would notice until a site failed.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Parsing rejects a duration of more than a year, because it is almost certainly a typo.
const MAX_DURATION: Duration = Duration::from_hours(366 * 24);

/// Largest first, because `Display` picks the first unit that divides the duration.
const NANOS_PER_UNIT: [(&str, u64); 6] = [
    ("d", 86_400_000_000_000),
    ("h", 3_600_000_000_000),
    ("m", 60_000_000_000),
    ("s", 1_000_000_000),
    ("ms", 1_000_000),
    ("us", 1_000),
];

/// A duration as written in files and on command lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span(pub Duration);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{text}` is not a duration: {reason}; write a number and a unit: 300ms, 1.5s, 10s, 5m, 1h, 2d"
)]
pub struct ParseSpanError {
    /// The first 40 characters of the input.
    pub text: String,
    pub reason: &'static str,
}

impl Span {
    /// Milliseconds, rounded down.
    pub fn as_millis(self) -> u64 {
        self.0.as_millis() as u64
    }
}

impl From<Duration> for Span {
    fn from(d: Duration) -> Self {
        Self(d)
    }
}

impl From<Span> for Duration {
    fn from(s: Span) -> Self {
        s.0
    }
}

impl FromStr for Span {
    type Err = ParseSpanError;

    fn from_str(text: &str) -> Result<Self, ParseSpanError> {
        let invalid = |reason| ParseSpanError { text: text.chars().take(40).collect(), reason };
        let trimmed = text.trim();
        let number_len =
            trimmed.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(trimmed.len());
        let (number, unit) = (&trimmed[..number_len], trimmed[number_len..].trim_start());
        if number.is_empty() {
            return Err(invalid("it does not begin with a number"));
        }
        let Some((_, nanos)) = NANOS_PER_UNIT.iter().find(|(name, _)| *name == unit) else {
            let is_missing = unit.is_empty();
            return Err(invalid(if is_missing {
                "the unit is missing"
            } else {
                "the unit is unknown"
            }));
        };
        let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
        let is_malformed = whole.is_empty() || fraction.is_empty() || fraction.contains('.');
        if is_malformed || fraction.len() > 9 {
            return Err(invalid("the number is malformed"));
        }
        let malformed = |_| invalid("the number is malformed");
        let whole: u64 = whole.parse().map_err(malformed)?;
        let fraction_nanos: u128 =
            fraction.parse().map_err(|_| invalid("the number is malformed"))?;
        let fraction_nanos =
            fraction_nanos * u128::from(*nanos) / 10u128.pow(fraction.len() as u32);
        let total = u128::from(whole) * u128::from(*nanos) + fraction_nanos;
        if total > MAX_DURATION.as_nanos() {
            return Err(invalid("it is longer than a year"));
        }
        Ok(Self(Duration::from_nanos(total as u64)))
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nanos = self.0.as_nanos();
        if nanos == 0 {
            return f.pad("0s");
        }
        let whole = NANOS_PER_UNIT.iter().find(|(_, unit)| nanos.is_multiple_of(u128::from(*unit)));
        match whole {
            Some((name, unit)) => f.pad(&format!("{}{name}", nanos / u128::from(*unit))),
            None => f.pad(&format!("{}us", nanos / 1_000)),
        }
    }
}

impl Serialize for Span {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        struct SpanVisitor;
        impl Visitor<'_> for SpanVisitor {
            type Value = Span;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a duration in quotes, with its unit, such as \"10s\"")
            }
            fn visit_str<E: de::Error>(self, v: &str) -> Result<Span, E> {
                v.parse().map_err(E::custom)
            }
        }
        d.deserialize_str(SpanVisitor)
    }
}

/// A text that is not a percentage from 0 to 100.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a percentage; write \"0%\" to \"100%\"")]
pub struct ParsePercentageError(pub String);

/// Converts a text such as "1%" or "0.5%" to a fraction between 0 and 1.
///
/// # Errors
///
/// Fails unless the text is a number from 0 to 100, followed by `%`.
pub fn parse_percentage(text: &str) -> Result<f64, ParsePercentageError> {
    let number = text.strip_suffix('%').and_then(|n| n.parse::<f64>().ok());
    let share = number.map(|n| n / 100.0).filter(|s| (0.0..=1.0).contains(s));
    share.ok_or_else(|| ParsePercentageError(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse_duration(text: &str) -> Duration {
        text.parse::<Span>().expect(text).0
    }

    #[test]
    fn each_unit_is_read_and_printed_as_its_largest_whole_unit() {
        for (text, ms, printed) in [
            ("300ms", 300, "300ms"),
            ("1.5s", 1_500, "1500ms"),
            ("10s", 10_000, "10s"),
            ("5m", 300_000, "5m"),
            ("1h", 3_600_000, "1h"),
            ("2d", 172_800_000, "2d"),
            ("60 s", 60_000, "1m"),
            ("0s", 0, "0s"),
        ] {
            assert_eq!(parse_duration(text), Duration::from_millis(ms), "{text}");
            assert_eq!(Span(parse_duration(text)).to_string(), printed, "{text}");
        }
    }

    #[test]
    fn parse_rejects_invalid_duration_with_reason() {
        for (text, reason) in [
            ("10", "unit is missing"),
            ("", "does not begin with a number"),
            ("ten s", "does not begin"),
            ("-1s", "does not begin"),
            ("1 fortnight", "unit is unknown"),
            ("1.2.3s", "malformed"),
            (".5s", "malformed"),
            ("1.s", "malformed"),
            ("99999999999999999999s", "malformed"),
            ("400d", "longer than a year"),
        ] {
            let e = text.parse::<Span>().expect_err(text).to_string();
            assert!(e.contains(reason), "{text}: {e}");
        }
    }

    proptest! {
        #[test]
        fn display_and_parse_round_trip(us in 0u64..31_000_000_000_000) {
            let s = Span(Duration::from_micros(us));
            prop_assert_eq!(s.to_string().parse::<Span>().unwrap(), s);
        }

        #[test]
        fn parse_never_panics(text in ".{0,30}") {
            let _ = text.parse::<Span>();
        }
    }
}
