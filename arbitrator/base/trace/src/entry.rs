//! Decoded records, and their rendering as JSON or aligned text.

use std::fmt::Write as _;
use std::sync::Arc;

use jiff::Timestamp;
use serde::ser::{Serialize, SerializeMap, Serializer};

use crate::hlc::Hlc;
use crate::layout::MessageReceipt;

/// The owned, decoded form of a `Field`.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    Bool(bool),
    U64(u64),
    I64(i64),
    F64(f64),
    Str(String),
    Bytes(Vec<u8>),
}

impl Value {
    pub fn as_str(&self) -> Option<&str> {
        if let Self::Str(s) = self { Some(s) } else { None }
    }

    pub fn as_u64(&self) -> Option<u64> {
        if let Self::U64(n) = self { Some(*n) } else { None }
    }

    /// Appends the value to `out`. Control characters are escaped, because a value may come from a
    /// peer, which must not be able to send escape sequences to the reader's terminal.
    fn write_escaped(&self, out: &mut String) {
        let _ = match self {
            Self::Bool(v) => write!(out, "{v}"),
            Self::U64(v) => write!(out, "{v}"),
            Self::I64(v) => write!(out, "{v}"),
            Self::F64(v) => write!(out, "{v}"),
            Self::Bytes(v) => write!(out, "{}", to_hex(v)),
            Self::Str(v) if v.is_empty() || v.contains([' ', '=', '"']) => {
                out.push('"');
                push_escaping_control_chars(out, v);
                out.push('"');
                Ok(())
            }
            Self::Str(v) => {
                push_escaping_control_chars(out, v);
                Ok(())
            }
        };
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Bool(v) => s.serialize_bool(*v),
            Self::U64(v) => s.serialize_u64(*v),
            Self::I64(v) => s.serialize_i64(*v),
            Self::F64(v) => s.serialize_f64(*v),
            Self::Str(v) => s.serialize_str(v),
            Self::Bytes(v) => s.serialize_str(&to_hex(v)),
        }
    }
}

/// A decoded record from the flight recorder of one process.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    /// The recording process, such as "agent@paris".
    pub process_name: Arc<str>,
    /// Chosen at random on each start of the process.
    pub run_id: u64,
    /// The number of the record in its run, from 0 without gaps.
    pub sequence: u64,
    /// "log" for `tracing` events, otherwise the name passed to `record`.
    pub kind: String,
    /// Nanoseconds since the recording machine booted.
    pub boot_ns: u64,
    /// Nanoseconds since 1970, by the recording machine's wall clock.
    pub wall_ns: u64,
    /// The hybrid logical clock's stamp, by which `merge` orders the entries of different
    /// processes.
    pub hlc: Hlc,
    /// True if a field was shortened or dropped to fit the size limits.
    pub truncated: bool,
    /// Names and values, in the order recorded.
    pub fields: Vec<(String, Value)>,
    /// A message received before this entry. `merge` places the entry after the sending of that
    /// message.
    pub(crate) receipt: Option<MessageReceipt>,
}

impl Entry {
    /// If several fields have this key, returns the first.
    pub fn field_value(&self, key: &str) -> Option<&Value> {
        self.fields.iter().find(|(k, _)| k == key).map(|(_, v)| v)
    }

    /// The wall time as RFC 3339 in UTC with microseconds.
    pub fn format_time(&self) -> String {
        format_utc(self.wall_ns)
    }

    /// Formats the time, process, level, target, message and remaining fields. The process name is
    /// padded to `process_width` characters, so that the lines of different processes align.
    pub fn format_line(&self, process_width: usize) -> String {
        let level = self.field_value("level").and_then(Value::as_str).unwrap_or("-");
        let subject = self.field_value("target").and_then(Value::as_str).unwrap_or(&self.kind);
        let mut out = format!("{} ", self.format_time());
        push_escaping_control_chars(&mut out, &self.process_name);
        for _ in self.process_name.chars().count()..process_width {
            out.push(' ');
        }
        out.push(' ');
        push_escaping_control_chars(&mut out, level);
        for _ in level.chars().count()..5 {
            out.push(' ');
        }
        out.push(' ');
        push_escaping_control_chars(&mut out, subject);
        if let Some(message) = self.field_value("message").and_then(Value::as_str) {
            out.push_str(": ");
            push_escaping_control_chars(&mut out, message);
        }
        for (key, value) in &self.fields {
            if !matches!(key.as_str(), "level" | "target" | "message") {
                out.push(' ');
                push_escaping_control_chars(&mut out, key);
                out.push('=');
                value.write_escaped(&mut out);
            }
        }
        if self.truncated {
            out.push_str(" …");
        }
        out
    }
}

impl Serialize for Entry {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        struct Fields<'a>(&'a [(String, Value)]);
        impl Serialize for Fields<'_> {
            fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
                let mut map = s.serialize_map(None)?;
                for (i, (key, value)) in self.0.iter().enumerate() {
                    // A JSON object must not repeat a key. Keep the first occurrence, because an
                    // event's own fields come before those of its spans.
                    if !self.0[..i].iter().any(|(earlier, _)| earlier == key) {
                        map.serialize_entry(key, value)?;
                    }
                }
                map.end()
            }
        }
        let mut map = s.serialize_map(None)?;
        map.serialize_entry("time", &self.format_time())?;
        map.serialize_entry("process", &*self.process_name)?;
        map.serialize_entry("kind", &self.kind)?;
        map.serialize_entry("sequence", &self.sequence)?;
        map.serialize_entry("hlc", &self.hlc.to_string())?;
        map.serialize_entry("boot_ns", &self.boot_ns)?;
        map.serialize_entry("run", &format!("{:016x}", self.run_id))?;
        if self.truncated {
            map.serialize_entry("cut", &true)?;
        }
        map.serialize_entry("fields", &Fields(&self.fields))?;
        map.end()
    }
}

/// Formats one line for each entry, and pads the process names so that the columns align.
pub fn format_entries(entries: &[Entry]) -> String {
    let width = entries.iter().map(|e| e.process_name.chars().count()).max().unwrap_or(0);
    let mut out = String::new();
    for entry in entries {
        out.push_str(&entry.format_line(width));
        out.push('\n');
    }
    out
}

/// RFC 3339 in UTC with microseconds.
pub(crate) fn format_utc(wall_ns: u64) -> String {
    Timestamp::from_nanosecond(wall_ns.into())
        .map_or_else(|_| format!("{wall_ns}ns"), |time| format!("{time:.6}"))
}

fn push_escaping_control_chars(out: &mut String, text: &str) {
    for c in text.chars() {
        if c.is_control() {
            out.extend(c.escape_default());
        } else {
            out.push(c);
        }
    }
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(bytes.len() * 2), |mut out, b| {
        let _ = write!(out, "{b:02x}");
        out
    })
}
