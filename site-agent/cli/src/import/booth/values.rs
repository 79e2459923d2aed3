//! The values of booth.conf, as booth's own functions read them.

use std::time::Duration;

/// Most members.
pub(super) const MEMBERS: usize = 16;

/// What is wrong with a line, and what to do.
pub(super) type Fault = (String, String);

pub(super) fn fault<T>(what: impl Into<String>, next: impl Into<String>) -> Result<T, Fault> {
    Err((what.into(), next.into()))
}

/// Key, value, and a comment beside a quoted value.
pub(super) fn split(line: &str) -> Result<(&str, &str, Option<&str>), Fault> {
    let named = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let end = line.find(|c| !named(c)).unwrap_or(line.len());
    let (key, rest) = line.split_at(end);
    if key.is_empty() {
        return fault("there is no key", "write KEY = VALUE");
    }
    let Some(value) = rest.trim_start().strip_prefix('=').map(str::trim_start) else {
        return fault(format!("a `=` is missing after `{key}`"), "write KEY = VALUE");
    };
    let Some(quote) = value.chars().next() else {
        return fault(format!("`{key}` has no value"), "write KEY = VALUE");
    };
    if !matches!(quote, '"' | '\'') {
        return Ok((key, value, None));
    }
    let Some((value, rest)) = value[1..].split_once(quote) else {
        return fault("a quote is not closed", format!("end the value with {quote}"));
    };
    let rest = rest.trim();
    if !rest.is_empty() && !rest.starts_with('#') {
        return fault(format!("`{rest}` comes after the value"), "put # before it");
    }
    Ok((key, value, Some(rest).filter(|rest| !rest.is_empty())))
}

/// Refuses what looks like a blank or a quote and is none:
/// it comes from web pages and word processors.
pub(super) fn unseen(line: &str) -> Result<(), Fault> {
    let quotes = ['\u{201c}', '\u{201d}', '\u{201e}', '\u{2018}', '\u{2019}'];
    let hidden = |c: &char| {
        !c.is_ascii() && c.is_whitespace()
            || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' | '\u{ad}')
    };
    // What is said beside a quoted value is a comment, and free.
    let of_booth =
        split(line).ok().and_then(|(.., beside)| line.strip_suffix(beside?)).unwrap_or(line);
    let found = of_booth.char_indices().find(|(_, c)| hidden(c) || quotes.contains(c));
    let Some((at, odd)) = found else { return Ok(()) };
    let (name, instead) = match odd {
        '\u{feff}' => ("a byte order mark", "nothing"),
        '\u{a0}' | '\u{202f}' => ("a no-break space", "a blank"),
        odd if quotes.contains(&odd) => ("a typographic quote", "\""),
        odd if odd.is_whitespace() => ("an odd space", "a blank"),
        _ => ("an invisible character", "nothing"),
    };
    let column = line[..at].chars().count() + 1;
    fault(
        format!("{name} (U+{:04X}) stands at column {column}", u32::from(odd)),
        format!("write {instead} in its place, here and wherever else it is"),
    )
}

/// The number that a value begins with, as C reads it: what is behind it does not count.
pub(super) fn port(value: &str) -> Option<u16> {
    let value = value.strip_prefix('+').unwrap_or(value);
    let end = value.find(|c: char| !c.is_ascii_digit()).unwrap_or(value.len());
    value[..end].parse().ok().filter(|port| *port > 0)
}

/// Seconds, or milliseconds with `ms`; booth keeps 31 bits of them.
pub(super) fn time(key: &str, value: &str, least: u32) -> Result<Duration, Fault> {
    let value = value.trim_start();
    let number = value.strip_suffix("ms").unwrap_or(value);
    let unit = if number.len() < value.len() { 1 } else { 1_000 };
    let ms = number.parse::<i32>().ok().and_then(|n| n.checked_mul(unit));
    match ms.and_then(|ms| u32::try_from(ms).ok()).filter(|ms| *ms >= least) {
        Some(ms) => Ok(Duration::from_millis(ms.into())),
        None => fault(
            format!("{key} is {value:?}, which is no time for booth"),
            "write seconds, or a number and ms; a comment needs quotes before it",
        ),
    }
}

/// A number as C reads it: 10, 0xa, 012.
pub(super) fn whole(text: &str) -> Option<u32> {
    let text = text.strip_prefix('+').unwrap_or(text);
    match text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        Some(hex) => u32::from_str_radix(hex, 16).ok(),
        None if text.starts_with('0') => u32::from_str_radix(text, 8).ok(),
        None => text.parse().ok(),
    }
}

/// The words of a handler or of an attribute's condition.
pub(super) fn words(value: &str) -> impl Iterator<Item = &str> {
    value.split([' ', '\t']).filter(|word| !word.is_empty())
}

/// The weights of the members, in their order.
pub(super) fn weights(value: &str) -> Result<Vec<i64>, Fault> {
    let apart = |c: char| c.is_ascii_whitespace() || ",;:-+".contains(c);
    let numbers = value.split(apart).filter(|word| !word.is_empty()).take(MEMBERS);
    let read: Result<Vec<i64>, _> = numbers.map(str::parse).collect();
    read.or_else(|_| fault(format!("weights are {value:?}"), "write numbers: 1,2,3"))
}

/// What must be said of a site before it gets the ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Prerequisite<'a> {
    /// For grants by people, not for takeovers.
    pub(super) by_hand: bool,
    pub(super) name: &'a str,
    /// The value it must have; otherwise the one it must not have.
    pub(super) equal: bool,
    pub(super) value: &'a str,
}

impl<'a> Prerequisite<'a> {
    pub(super) fn read(text: &'a str) -> Result<Self, Fault> {
        let parts: Vec<&str> = words(text).take(4).collect();
        match parts[..] {
            [grant @ ("auto" | "manual"), name, op @ ("eq" | "ne"), value] => {
                Ok(Self { by_hand: grant == "manual", name, equal: op == "eq", value })
            }
            _ => fault(format!("{text:?} is no condition"), "write auto|manual NAME eq|ne VALUE"),
        }
    }
}
