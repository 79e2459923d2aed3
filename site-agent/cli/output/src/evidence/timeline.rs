//! The event log of a run. Events are printed as they happen, and kept for the report.

use std::io::{IsTerminal as _, Write as _};
use std::sync::{Arc, Mutex, PoisonError};

use serde::{Deserialize, Serialize};

use super::MAX_REPORT_EVENTS;
use super::clock::{MonotonicTime, to_fractional_ms};
use crate::format::escape_controls;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EventCategory {
    /// A message from the demo's runner.
    Demo,
    /// A message from the drill's runner.
    Drill,
    /// A preflight or validation check.
    Check,
    /// A phase begins or ends.
    Phase,
    /// A fault was injected or repaired.
    Fault,
    /// A change of the service, as observed by the witness.
    Service,
    /// A change observed by the client.
    Client,
    /// A change of the service's DNS record.
    Dns,
    /// A change of the service's BGP route.
    Bgp,
}

impl EventCategory {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Demo => "demo",
            Self::Drill => "drill",
            Self::Check => "check",
            Self::Phase => "phase",
            Self::Fault => "fault",
            Self::Service => "service",
            Self::Client => "client",
            Self::Dns => "dns",
            Self::Bgp => "bgp",
        }
    }

    fn ansi_style(self) -> &'static str {
        match self {
            Self::Phase => "\x1b[1m",
            Self::Fault => "\x1b[33m",
            Self::Service => "\x1b[36m",
            Self::Client => "\x1b[32m",
            Self::Demo | Self::Drill | Self::Check | Self::Dns | Self::Bgp => "\x1b[2m",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimelineOutput {
    /// Text on stdout.
    Text,
    /// One JSON object per line on stdout.
    Json,
    /// Text on stderr, which leaves stdout free for the report.
    Stderr,
    /// Events are recorded, but not printed.
    Silent,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Event {
    /// Measured from the start of the timeline.
    #[serde(rename = "t_ms")]
    pub offset_ms: f64,
    pub kind: EventCategory,
    pub text: String,
}

/// The event log of a demo or drill. Clones append to the same list of events.
#[derive(Clone)]
pub struct Timeline {
    started_at: MonotonicTime,
    output: TimelineOutput,
    use_colour: bool,
    events: Arc<Mutex<Vec<Event>>>,
}

impl Timeline {
    /// Event times count from this call. Colour is used only on a terminal, and honours `NO_COLOR`.
    pub fn new(output: TimelineOutput) -> Self {
        let colour_disabled = std::env::var_os("NO_COLOR").is_some_and(|v| !v.is_empty())
            || std::env::var_os("TERM").is_some_and(|t| t == "dumb");
        let is_terminal = match output {
            TimelineOutput::Text => std::io::stdout().is_terminal(),
            TimelineOutput::Stderr => std::io::stderr().is_terminal(),
            TimelineOutput::Json | TimelineOutput::Silent => false,
        };
        Self {
            started_at: MonotonicTime::now(),
            output,
            use_colour: is_terminal && !colour_disabled,
            events: Arc::default(),
        }
    }

    pub fn is_json(&self) -> bool {
        self.output == TimelineOutput::Json
    }

    /// Measured from the start of the timeline. Zero for earlier times.
    pub fn offset_ms(&self, at: MonotonicTime) -> f64 {
        to_fractional_ms(at.duration_since(self.started_at))
    }

    /// Prints the event with the current time. Also keeps it for the report, unless that already
    /// has `MAX_REPORT_EVENTS`.
    pub fn log(&self, kind: EventCategory, text: impl Into<String>) {
        let text = text.into();
        // Hold the lock while printing, so that lines appear in timestamp order.
        let mut events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        let event = Event { offset_ms: self.offset_ms(MonotonicTime::now()), kind, text };
        let line = self.format_event(&event);
        // Ignore write errors: a closed pipe must not abort a demo or drill halfway.
        let _ = match self.output {
            TimelineOutput::Text | TimelineOutput::Json => {
                writeln!(std::io::stdout().lock(), "{line}")
            }
            TimelineOutput::Stderr => writeln!(std::io::stderr().lock(), "{line}"),
            TimelineOutput::Silent => Ok(()),
        };
        if events.len() < MAX_REPORT_EVENTS {
            events.push(event);
        }
    }

    /// Writes to stdout without a timestamp, and records no event.
    pub fn print_raw(text: &str) {
        let mut out = std::io::stdout().lock();
        let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    }

    fn format_event(&self, event: &Event) -> String {
        if self.is_json() {
            return serde_json::to_string(event).unwrap_or_default();
        }
        let (seconds, label) = (event.offset_ms / 1e3, event.kind.as_str());
        let text = escape_controls(&event.text);
        if self.use_colour {
            let colour = event.kind.ansi_style();
            format!("{seconds:>8.3} s  {colour}{label:<7}  {text}\x1b[0m")
        } else {
            format!("{seconds:>8.3} s  {label:<7}  {text}")
        }
    }

    pub fn events(&self) -> Vec<Event> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
