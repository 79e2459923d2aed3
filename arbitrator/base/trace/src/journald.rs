//! Sends the log to systemd's journal, with native fields and priorities.
//!
//! `tracing-journald` blocks while journald does not read. So the caller only copies its event, and
//! the log's thread passes the copy to that crate.

use std::fmt::{self, Write as _};
use std::io::{self, Write as _};

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_journald::{Priority, PriorityMappings};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::registry::{LookupSpan, Registry};

use crate::log_queue::enqueue_journal_entry;

pub(crate) struct JournalLayer;

impl<S: Subscriber + for<'s> LookupSpan<'s>> Layer<S> for JournalLayer {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };
        let mut content = EventContent::default();
        attributes.record(&mut content);
        span.extensions_mut().insert(content);
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let mut content = EventContent::default();
        event.record(&mut content);
        for span in context.event_scope(event).into_iter().flatten() {
            if let Some(inherited) = span.extensions().get::<EventContent>() {
                for (name, value) in &inherited.fields {
                    content.add_field(name, value.clone());
                }
            }
        }
        enqueue_journal_entry(JournalEntry { metadata: event.metadata(), content });
    }
}

#[derive(Default)]
struct EventContent {
    message: String,
    fields: Vec<(&'static str, String)>,
}

impl EventContent {
    /// Ignores an empty value, and a name that is already present. An event's own fields are added
    /// first, so they take precedence over those of its spans.
    fn add_field(&mut self, name: &'static str, value: String) {
        if name == "message" {
            self.message = value;
        } else if !value.is_empty() && self.fields.iter().all(|(other, _)| *other != name) {
            self.fields.push((name, value));
        }
    }

    /// Repeats the fields after the message, because plain `journalctl` shows only `MESSAGE`.
    fn format_line(&self) -> String {
        let mut line = self.message.clone();
        for (name, value) in &self.fields {
            let _ = if value.contains(|c: char| c.is_whitespace() || c == '"') {
                write!(line, " {name}={}", serde_json::Value::from(value.as_str()))
            } else {
                write!(line, " {name}={value}")
            };
        }
        // A newline could forge an entry, and journalctl hides text with other control characters.
        line.replace(char::is_control, " ")
    }
}

impl Visit for EventContent {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.add_field(field.name(), value.to_owned());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add_field(field.name(), format!("{value:?}"));
    }
}

/// A copy of an event that can wait in the log's queue.
pub(crate) struct JournalEntry {
    metadata: &'static Metadata<'static>,
    content: EventContent,
}

impl JournalEntry {
    /// The approximate memory use, which counts against the queue's limit.
    pub(crate) fn size_in_bytes(&self) -> usize {
        let fields = self.content.fields.iter().map(|field| size_of_val(field) + field.1.len());
        size_of::<Self>() + self.content.message.len() + fields.sum::<usize>()
    }

    /// Blocks until the journal's socket, or else standard error, has accepted the entry.
    pub(crate) fn send(self) {
        let line = self.content.format_line();
        // Build a new layer for each entry, to notice when journald is gone: only the constructor
        // tests the socket, and the layer itself discards send errors.
        let Ok(layer) = tracing_journald::layer() else {
            let priority = char::from(journal_priority(*self.metadata.level()) as u8);
            let _ = io::stderr().write_all(format!("<{priority}>{line}\n").as_bytes());
            return;
        };
        let priorities = PriorityMappings {
            info: journal_priority(Level::INFO),
            debug: journal_priority(Level::DEBUG),
            ..PriorityMappings::new()
        };
        let fields = self.content.fields.iter();
        let layer = layer
            .with_priority_mappings(priorities)
            .with_custom_fields([("MESSAGE", line)])
            .with_custom_fields(fields.map(|(name, value)| (format!("TIERCE_{name}"), value)));
        let no_values = self.metadata.fields().value_set(&[]);
        Registry::default().with(layer).event(&Event::new(self.metadata, &no_values));
    }
}

fn journal_priority(level: Level) -> Priority {
    match level {
        Level::ERROR => Priority::Error,
        Level::WARN => Priority::Warning,
        Level::INFO => Priority::Informational,
        _ => Priority::Debug,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn format_line(fields: &[(&'static str, &str)]) -> String {
        let mut content = EventContent::default();
        for (name, value) in fields {
            content.add_field(name, (*value).to_owned());
        }
        content.format_line()
    }

    #[test]
    fn line_shows_each_nonempty_field_once() {
        let fields =
            [("node", "a"), ("message", "failed"), ("node", "b"), ("unit", ""), ("reason", "x y")];
        assert_eq!(format_line(&fields), r#"failed node=a reason="x y""#);
    }

    #[test]
    fn newline_cannot_forge_an_entry() {
        assert_eq!(format_line(&[("message", "a\n<0>b"), ("c", "d\ne")]), r#"a <0>b c="d\ne""#);
    }

    #[test]
    fn redactor_removes_a_secret_from_a_line_and_keeps_the_other_fields() {
        let reason = ("reason", r#"login with password="opensesame" failed"#);
        let line = format_line(&[("resource", "db"), ("duration_ms", "12"), reason]);
        let redacted = crate::Redactor::default().redact_text(&line);
        assert!(!redacted.contains("opensesame"), "{redacted}");
        assert!(redacted.contains("resource=db duration_ms=12"), "{redacted}");
    }
}
