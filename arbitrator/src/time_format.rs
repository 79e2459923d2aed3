//! Formats timestamps and durations for messages and file names.

use std::time::{Duration, SystemTime};

use jiff::Timestamp;

/// RFC 3339, UTC, whole seconds.
pub(crate) fn format_utc(at: SystemTime) -> String {
    Timestamp::try_from(at).map_or_else(|_| "unknown time".to_owned(), |at| format!("{at:.0}"))
}

/// ISO 8601 basic format, such as `19700102T000000Z`.
pub(crate) fn format_file_name_timestamp(at: SystemTime) -> String {
    format_utc(at).replace([':', '-'], "")
}

pub(crate) fn is_file_name_timestamp(text: &str) -> bool {
    text.len() == 16
        && text.bytes().enumerate().all(|(i, byte)| match i {
            8 => byte == b'T',
            15 => byte == b'Z',
            _ => byte.is_ascii_digit(),
        })
}

/// Uses the largest unit that gives a value of at least 2, or else seconds. The value is rounded
/// down.
pub(crate) fn format_duration(d: Duration) -> String {
    match d.as_secs() {
        s @ 0..120 => format!("{s} s"),
        s @ 120..7_200 => format!("{} min", s / 60),
        s @ 7_200..172_800 => format!("{} h", s / 3_600),
        s => format!("{} d", s / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::UNIX_EPOCH;

    #[test]
    fn timestamps_are_utc_and_durations_use_one_unit() {
        let at = UNIX_EPOCH + Duration::from_millis(86_400_500);
        assert_eq!(format_utc(at), "1970-01-02T00:00:00Z");
        assert_eq!(format_file_name_timestamp(at), "19700102T000000Z");
        assert!(
            is_file_name_timestamp(&format_file_name_timestamp(at))
                && !is_file_name_timestamp("eu-19700102T0000")
        );
        assert_eq!(format_duration(Duration::from_secs(119)), "119 s");
        assert_eq!(format_duration(Duration::from_secs(7_199)), "119 min");
        assert_eq!(format_duration(Duration::from_hours(90 * 24)), "90 d");
    }
}
