//! Lists, pairs and times as existing configurations write them.

use std::time::Duration;

/// What stands in the place of a secret.
pub(crate) const REDACTED: &str = "***";

/// Whether a parameter of this name is for nobody's eyes.
pub(crate) fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace('-', "_");
    let marks = ["passw", "secret", "token", "community", "passphrase", "credential", "_kg"];
    // A script that prints the password is a path, and worth seeing.
    !name.ends_with("_script")
        && (marks.iter().any(|mark| name.contains(mark)) || name.ends_with("key"))
}

/// A parameter's value as a shipped agent reads it: without blanks at its end, and without quotes.
pub(crate) fn as_read(value: &str) -> &str {
    let value = value.trim_end();
    value.strip_prefix('"').and_then(|inner| inner.strip_suffix('"')).unwrap_or(value)
}

/// "n1, n2;n3" in parts.
pub(crate) fn list(text: &str) -> impl Iterator<Item = String> {
    let parts = text.split([',', ';', ' ', '\t', '\n']);
    parts.filter(|part| !part.is_empty()).map(str::to_owned)
}

/// A time: seconds unless a unit follows.
pub(crate) fn duration(text: &str) -> Option<Duration> {
    let text = text.trim();
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let number: u64 = number.parse().ok()?;
    let millis = match unit.trim() {
        "ms" | "msec" => 1,
        "" | "s" | "sec" => 1_000,
        "m" | "min" => 60_000,
        "h" | "hr" => 3_600_000,
        _ => return None,
    };
    number.checked_mul(millis).map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_seconds_unless_they_say_otherwise() {
        for (text, ms) in [("60", 60_000), ("5s", 5_000), ("250ms", 250), ("2 min", 120_000)] {
            assert_eq!(duration(text), Some(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "s", "-1", "1.5s", "99999999999999999999", "18446744073709551615h"] {
            assert_eq!(duration(text), None, "{text}");
        }
    }

    #[test]
    fn secrets_are_known_by_their_names() {
        for name in ["password", "passwd", "snmp-priv-passwd", "community", "hexadecimal_kg"] {
            assert!(is_secret(name), "{name}");
        }
        for name in ["ip", "username", "password_script", "systems_uri", "plug"] {
            assert!(!is_secret(name), "{name}");
        }
    }
}
