//! Formats durations, timestamps and untrusted text for display.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;

/// Replaces newlines with spaces and escapes other control characters, so that text from peers,
/// files or handlers cannot control the terminal.
pub fn escape_controls(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if c == '\n' {
            out.push(' ');
        } else if c.is_control() {
            out.extend(c.escape_default());
        } else {
            out.push(c);
        }
    }
    out
}

/// Picks the unit by magnitude: "12 ms", "1.5 s", "3 min", "2 h", "5 days".
pub fn format_duration(duration: Duration) -> String {
    let secs = duration.as_secs();
    match secs {
        0 => format!("{} ms", duration.as_millis()),
        1..10 => format!("{:.1} s", duration.as_secs_f64()),
        10..120 => format!("{secs} s"),
        120..7_200 => format!("{} min", secs / 60),
        7_200..172_800 => format!("{} h", secs / 3_600),
        _ => format!("{} days", secs / 86_400),
    }
}

pub fn format_millis(ms: u64) -> String {
    format_duration(Duration::from_millis(ms))
}

/// Like `format_millis`, but always rounds down, so that the text never promises too much.
pub fn format_budget_millis(ms: u64) -> String {
    format_millis(if ms < 1_000 { ms } else { ms - ms % 100 })
}

/// Formats the time in whole seconds, as in "2001-09-09 01:46:40Z". A time before 1970 is shown as
/// the start of 1970.
pub fn format_utc(time: SystemTime) -> String {
    Timestamp::try_from(time.max(UNIX_EPOCH))
        .map_or_else(|_| "unknown".to_owned(), format_timestamp)
}

/// Produces "2026-11-22 14:53:07Z (3 min ago)". Text that is not RFC 3339 is only escaped.
pub fn format_rfc3339_with_age(text: &str, now: SystemTime) -> String {
    timestamp_and_age(text, now)
        .map_or_else(|| escape_controls(text), |(stamp, age)| format!("{stamp} ({age})"))
}

/// Returns the UTC time and its distance from `now` ("3 min ago"), or `None` if `text` is not RFC
/// 3339.
pub fn timestamp_and_age(text: &str, now: SystemTime) -> Option<(String, String)> {
    let (time, now) = (text.parse::<Timestamp>().ok()?, Timestamp::try_from(now).ok()?);
    let distance = now.duration_since(time).unsigned_abs();
    let relative = match distance {
        a if a < Duration::from_secs(1) => "now".to_owned(),
        a if time <= now => format!("{} ago", format_duration(a)),
        a => format!("in {}", format_duration(a)),
    };
    Some((format_timestamp(time), relative))
}

/// Produces "2001-09-09 01:47:10Z (in 30 s)", or "... (30 s ago)" for a past time.
pub fn format_time_with_age(time: SystemTime, now: SystemTime) -> String {
    let relative = match (time.duration_since(now), now.duration_since(time)) {
        (Ok(ahead), _) => format!("in {}", format_duration(ahead)),
        (_, Ok(ago)) => format!("{} ago", format_duration(ago)),
        _ => String::new(),
    };
    format!("{} ({relative})", format_utc(time))
}

fn format_timestamp(time: Timestamp) -> String {
    time.strftime("%F %TZ").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_unit_depends_on_magnitude() {
        for (millis, text) in [
            (12, "12 ms"),
            (1_500, "1.5 s"),
            (45_000, "45 s"),
            (180_000, "3 min"),
            (7_200_000, "2 h"),
            (432_000_000, "5 days"),
        ] {
            assert_eq!(format_millis(millis), text);
        }
    }

    #[test]
    fn budget_is_rounded_down() {
        for (millis, text) in [(162, "162 ms"), (6_162, "6.1 s"), (9_999, "9.9 s")] {
            assert_eq!(format_budget_millis(millis), text);
        }
    }

    #[test]
    fn time_is_formatted_in_utc_with_age() {
        let now = UNIX_EPOCH + Duration::from_secs(1_000_000_000);
        assert_eq!(format_utc(now), "2001-09-09 01:46:40Z");
        let text = "2001-09-09T03:43:40.25+02:00";
        assert_eq!(format_rfc3339_with_age(text, now), "2001-09-09 01:43:40Z (2 min ago)");
        assert_eq!(
            format_rfc3339_with_age("2001-09-09T01:46:40Z", now),
            "2001-09-09 01:46:40Z (now)"
        );
        assert_eq!(
            format_rfc3339_with_age("2001-09-09T01:46:45Z", now),
            "2001-09-09 01:46:45Z (in 5.0 s)"
        );
        assert_eq!(format_rfc3339_with_age("some day", now), "some day");
        assert_eq!(
            format_time_with_age(now + Duration::from_secs(30), now),
            "2001-09-09 01:47:10Z (in 30 s)"
        );
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(escape_controls("a\x1b[2Jb\nc\td"), "a\\u{1b}[2Jb c\\td");
    }
}
