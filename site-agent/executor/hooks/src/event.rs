//! Alert events, and their encoding as environment variables for hooks.

use std::collections::BTreeMap;

use jiff::Timestamp;

use crate::EnvVars;

/// Longer values are truncated, so that the queues stay small.
const MAX_VALUE_CHARS: usize = 1000;

/// An alert as named text fields, which docs/how-to/alerts.md lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event(BTreeMap<&'static str, String>);

impl Event {
    /// Stamps the event with the current time. `change` is a machine-readable keyword, and `text`
    /// is for humans.
    pub fn new(kind: &str, change: &str, text: &str) -> Self {
        let now = Timestamp::now().to_string();
        let fields = [("kind", kind), ("change", change), ("text", text), ("time", &now)];
        fields
            .into_iter()
            .fold(Self(BTreeMap::new()), |event, (name, value)| event.with_field(name, value))
    }

    /// Control characters become spaces, so that no value can inject a line into a mail.
    #[must_use]
    pub fn with_field(mut self, name: &'static str, value: impl AsRef<str>) -> Self {
        let sanitized = value.as_ref().chars().map(|c| if c.is_control() { ' ' } else { c });
        self.0.insert(name, sanitized.take(MAX_VALUE_CHARS).collect());
        self
    }

    /// Returns an empty string for a missing field.
    pub fn field(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// One `TIERCE_ALERT_*` variable for each field, and `TIERCE_ALERT_JSON` with all of them.
    pub fn to_env_vars(&self) -> EnvVars {
        let json = serde_json::json!(self.0).to_string();
        let fields = self.0.clone().into_iter().chain([("json", json)]);
        fields
            .map(|(name, value)| (format!("TIERCE_ALERT_{}", name.to_uppercase()), value))
            .collect()
    }
}
