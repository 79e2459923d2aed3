//! Parses scores, booleans and durations as Pacemaker does.
//!
//! Each parser returns `None` for an invalid value. The caller decides whether that means a default
//! or an error, because this differs from setting to setting.

use std::time::Duration;

use crate::time::CalendarSpan;

/// Pacemaker's infinite score. Scores and their sums saturate at this magnitude.
pub const INFINITY: i32 = 1_000_000;

/// Accepts `INFINITY` with an optional sign, or an integer, which is clamped to ±[`INFINITY`].
pub fn parse_score(text: &str) -> Option<i32> {
    match text {
        "INFINITY" | "+INFINITY" => Some(INFINITY),
        "-INFINITY" => Some(-INFINITY),
        _ => {
            let number = parse_leading_integer(text)?;
            Some(number.clamp(i64::from(-INFINITY), i64::from(INFINITY)) as i32)
        }
    }
}

/// The sum is `-INFINITY` if either score is, and otherwise `INFINITY` if either score is. A sum of
/// finite scores is clamped to that range.
pub fn add_scores(a: i32, b: i32) -> i32 {
    if a <= -INFINITY || b <= -INFINITY {
        -INFINITY
    } else if a >= INFINITY || b >= INFINITY {
        INFINITY
    } else {
        (a + b).clamp(-INFINITY, INFINITY)
    }
}

/// Prints saturated scores as `INFINITY` or `-INFINITY`, like Pacemaker's tools.
pub fn format_score(score: i32) -> String {
    match score {
        INFINITY.. => "INFINITY".to_owned(),
        ..=-1_000_000 => "-INFINITY".to_owned(),
        finite => finite.to_string(),
    }
}

/// Treats a missing or invalid value as false.
pub fn is_true(text: Option<&str>) -> bool {
    text.and_then(parse_bool) == Some(true)
}

/// Accepts all of Pacemaker's spellings, ignoring case.
pub fn parse_bool(text: &str) -> Option<bool> {
    let matches_any =
        |spellings: &[&str]| spellings.iter().any(|spelling| text.eq_ignore_ascii_case(spelling));
    if matches_any(&["true", "on", "yes", "y", "1"]) {
        Some(true)
    } else if matches_any(&["false", "off", "no", "n", "0"]) {
        Some(false)
    } else {
        None
    }
}

/// Accepts "10s", "1min", "2h", "500ms", "10" (seconds) or "PT5M".
///
/// A fraction is ignored, and so is any text after the unit. The result is at most `u32::MAX`,
/// because Pacemaker stores intervals in 32 bits. Days and longer units exist only in the ISO form.
/// Months and years are counted from January 1970, so `P1M` is 31 days.
pub fn parse_duration_ms(text: &str) -> Option<u64> {
    let text = text.trim_start();
    let limit = |ms: u64| ms.min(u64::from(u32::MAX));
    if text.starts_with('P') {
        let seconds = CalendarSpan::parse(text)?.seconds_if_starting_at_epoch();
        return u64::try_from(seconds).ok().map(|seconds| limit(seconds.saturating_mul(1000)));
    }
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    if digits == 0 {
        return None;
    }
    // Parsing can only fail by overflow, and such a value exceeds the limit anyway.
    let number: u64 = text[..digits].parse().unwrap_or(u64::MAX);
    let rest = &text[digits..];
    let rest = rest
        .strip_prefix('.')
        .map_or(rest, |rest| rest.trim_start_matches(|digit: char| digit.is_ascii_digit()));
    let unit = rest.trim_start().to_ascii_lowercase();
    let ms = match unit.as_str() {
        "" => number.saturating_mul(1000),
        unit if unit.starts_with("ms") => number,
        unit if unit.starts_with("us") => number / 1000,
        unit if unit.starts_with('s') => number.saturating_mul(1000),
        unit if unit.starts_with('m') => number.saturating_mul(60_000),
        unit if unit.starts_with('h') => number.saturating_mul(3_600_000),
        _ => return None,
    };
    Some(limit(ms))
}

/// Like `parse_duration_ms`, but rejects fractions and values at the 32-bit limit instead of
/// truncating them. Use this where compatibility with Pacemaker is not required.
pub fn parse_exact_duration(text: &str) -> Option<Duration> {
    let ms = parse_duration_ms(text).filter(|ms| *ms < u64::from(u32::MAX) && !text.contains('.'));
    ms.map(Duration::from_millis)
}

/// Skips leading whitespace and ignores any text after the digits.
pub fn parse_leading_integer(text: &str) -> Option<i64> {
    let text = text.trim_start();
    let sign = usize::from(text.starts_with(['-', '+']));
    let digits = text[sign..].bytes().take_while(u8::is_ascii_digit).count();
    text[..sign + digits].parse().ok()
}

/// Skips leading whitespace and ignores any text after the number. Also accepts `inf` and
/// hexadecimal integers.
pub fn parse_leading_float(text: &str) -> Option<f64> {
    let text = text.trim_start();
    let sign = usize::from(text.starts_with(['-', '+']));
    let rest = &text[sign..];
    let lower = rest.to_ascii_lowercase();
    let negative = text.starts_with('-');
    if lower.starts_with("inf") {
        return Some(if negative { f64::NEG_INFINITY } else { f64::INFINITY });
    }
    if let Some(hex) = lower.strip_prefix("0x") {
        let digits = hex.bytes().take_while(u8::is_ascii_hexdigit).count();
        let value = u64::from_str_radix(&hex[..digits], 16).ok()? as f64;
        return Some(if negative { -value } else { value });
    }
    let bytes = rest.as_bytes();
    let digits = |from: usize| bytes[from..].iter().take_while(|b| b.is_ascii_digit()).count();
    let whole = digits(0);
    let mut end = whole;
    if bytes.get(end) == Some(&b'.') {
        let fraction = digits(end + 1);
        if whole + fraction == 0 {
            return None;
        }
        end += 1 + fraction;
    }
    if end == 0 {
        return None;
    }
    if let Some(b'e' | b'E') = bytes.get(end) {
        let signed = usize::from(matches!(bytes.get(end + 1), Some(b'-' | b'+')));
        let exponent = digits((end + 1 + signed).min(bytes.len()));
        if exponent > 0 {
            end += 1 + signed + exponent;
        }
    }
    text[..sign + end].parse().ok().filter(|number: &f64| number.is_finite())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_saturate_at_infinity() {
        assert_eq!(parse_score("INFINITY"), Some(1_000_000));
        assert_eq!(parse_score("-99999999999"), Some(-INFINITY));
        assert_eq!(parse_score("+5"), Some(5));
        assert_eq!(parse_score("x"), None);
        assert_eq!(add_scores(INFINITY, -INFINITY), -INFINITY);
        assert_eq!(add_scores(INFINITY, -5), INFINITY);
        assert_eq!(add_scores(999_999, 5), INFINITY);
        assert_eq!(add_scores(3, -5), -2);
        assert_eq!(format_score(INFINITY), "INFINITY");
        assert_eq!(format_score(-INFINITY), "-INFINITY");
        assert_eq!(format_score(-7), "-7");
    }

    #[test]
    fn duration_parses_units_and_saturates_at_u32_max() {
        let cases = [
            ("10", 10_000),
            ("10 sec", 10_000),
            ("1M", 60_000),
            ("1min", 60_000),
            ("2h", 7_200_000),
            ("1500us", 1),
            ("1500msec", 1500),
            ("1.5s", 1000),
            ("PT5M", 300_000),
            ("P1W", 604_800_000),
            ("99999999999999999999", 4_294_967_295),
        ];
        for (text, ms) in cases {
            assert_eq!(parse_duration_ms(text), Some(ms), "{text}");
        }
        for text in ["", "abc", "-5s", "+5", "1d", "0x10", "P", "pt5m"] {
            assert_eq!(parse_duration_ms(text), None, "{text}");
        }
    }

    #[test]
    fn exact_duration_rejects_fractions_and_overflow() {
        for (text, ms) in
            [("0", 0), ("20", 20_000), (" 5 sec ", 5000), ("250ms", 250), ("PT1M", 60_000)]
        {
            assert_eq!(parse_exact_duration(text), Some(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "s", "-1", "1.5s", "1 week", "99999999999", "18446744073709551615h"] {
            assert_eq!(parse_exact_duration(text), None, "{text}");
        }
    }

    #[test]
    fn number_parsers_ignore_trailing_text() {
        assert_eq!(parse_leading_integer(" 10x"), Some(10));
        assert_eq!(parse_leading_integer("x"), None);
        assert_eq!(parse_leading_float("1.5.2"), Some(1.5));
        assert_eq!(parse_leading_float("1e1"), Some(10.0));
        assert_eq!(parse_leading_float("1e"), Some(1.0));
        assert_eq!(parse_leading_float("0x10"), Some(16.0));
        assert_eq!(parse_leading_float(".5"), Some(0.5));
        assert_eq!(parse_leading_float("."), None);
        assert_eq!(parse_leading_float("1e400"), None);
        assert_eq!(parse_bool("YES"), Some(true));
        assert_eq!(parse_bool("maybe"), None);
    }
}
