//! Writes a JSON value as YAML. Every string value is quoted, because YAML 1.1 and 1.2 disagree
//! about which unquoted words are strings.

use std::fmt::Write as _;

use serde_json::Value;

/// The document starts with `---`, so that concatenated documents form a stream.
pub(crate) fn format_document(value: &Value) -> String {
    format!("---\n{}\n", format_yaml_value(value, "\n"))
}

/// `newline` is written between the lines of `value`. It is a line feed, followed by the
/// indentation of the current level.
fn format_yaml_value(value: &Value, newline: &str) -> String {
    let child_newline = format!("{newline}  ");
    let lines: Vec<String> = match value {
        Value::Array(items) if needs_block_style(value) => items
            .iter()
            .map(|item| format!("- {}", format_yaml_value(item, &child_newline)))
            .collect(),
        Value::Object(map) if needs_block_style(value) => {
            let separator = |v| if needs_block_style(v) { child_newline.as_str() } else { " " };
            map.iter()
                .map(|(k, v)| {
                    format!(
                        "{}:{}{}",
                        format_key(k),
                        separator(v),
                        format_yaml_value(v, &child_newline)
                    )
                })
                .collect()
        }
        Value::String(text) => return quote_string(text),
        // Write `1e-7` as `1.0e-7`, because YAML 1.1 reads an exponent without a decimal point as a
        // string.
        Value::Number(n) if !n.to_string().contains('.') => {
            return n.to_string().replace('e', ".0e");
        }
        _ => return value.to_string(),
    };
    lines.join(newline)
}

fn needs_block_style(value: &Value) -> bool {
    value.get(0).is_some() || value.as_object().is_some_and(|map| !map.is_empty())
}

fn format_key(text: &str) -> String {
    const YAML_RESERVED_WORDS: [&str; 9] =
        ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c))
        && !YAML_RESERVED_WORDS.iter().any(|word| word.eq_ignore_ascii_case(text));
    if is_plain { text.to_owned() } else { quote_string(text) }
}

/// Quotes `text` as a JSON string, and also escapes the characters that YAML forbids or treats as
/// line breaks.
fn quote_string(text: &str) -> String {
    let mut out = String::new();
    for c in Value::from(text).to_string().chars() {
        if c.is_control() || "\u{2028}\u{2029}\u{feff}\u{fffe}\u{ffff}".contains(c) {
            let _ = write!(out, "\\u{:04x}", u32::from(c));
        } else {
            out.push(c);
        }
    }
    out
}
