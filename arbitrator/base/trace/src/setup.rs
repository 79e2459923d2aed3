//! Sets up the log and the flight recorder of a process.
//!
//! The log goes to the journal if stderr is connected to it, and otherwise to stderr as text with
//! UTC times. `TIERCE_LOG_FORMAT` overrides that with `text` or `json`. `TIERCE_LOG` filters the
//! log, but not the recorder: `info,tierce_link=debug`. `NO_COLOR` is respected.

use std::fmt;
use std::io::IsTerminal as _;
use std::path::PathBuf;

use tracing::{Event, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::{FmtSpan, FormatEvent, FormatFields, JsonFields, Writer};
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::fmt::{FmtContext, FormattedFields};
use tracing_subscriber::layer::{Layer, SubscriberExt as _};
use tracing_subscriber::registry::{LookupSpan, Registry};

use crate::clock::RecorderClock;
use crate::entry::format_utc;
use crate::journald::JournalLayer;
use crate::layer::RecorderLayer;
use crate::limits::DEFAULT_RECORDER_BYTES;
use crate::log_queue::{QueuedStderr, flush_log};
use crate::panic_handling::install_panic_hook;
use crate::paths::default_recorder_dir;
use crate::recorder::{Recorder, RecorderOptions};
use crate::{Error, Result};

const LOG_FILTER_ENV_VAR: &str = "TIERCE_LOG";
const LOG_FORMAT_ENV_VAR: &str = "TIERCE_LOG_FORMAT";
const DEFAULT_FILTER: &str = "info";
/// This crate logs failed sends in `Debug` form, so it is off unless the filter names it.
const UDP_TARGET: &str = "quinn_udp";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecorderLocation {
    /// No recorder is created. This suits short-lived commands.
    Off,
    /// Chosen by `default_recorder_dir`.
    DefaultDir,
    /// The directory should be on tmpfs.
    Dir(PathBuf),
}

#[derive(Debug, Clone)]
pub struct TraceOptions {
    /// The name in log lines and recordings, such as "agent@paris".
    pub process_name: String,
    /// The tenant that the process belongs to, or the socket of its node. `tierce report` uses it
    /// to leave out the recordings of other clusters.
    pub owner: String,
    /// Forces JSON lines or text on stderr. `None` leaves the choice to the environment.
    pub logs_as_json: Option<bool>,
    /// Defaults to `info`. `TIERCE_LOG` overrides the level, and the targets that it names.
    pub log_filter: Option<String>,
    pub recorder_location: RecorderLocation,
    pub recorder_bytes: usize,
    /// The directory for dumps of the flight recorder, such as the one after a panic. The default
    /// is `dumps` in the recorder's directory.
    pub dump_dir: Option<PathBuf>,
}

impl TraceOptions {
    /// Enables the log, and a recorder in the default directory.
    pub fn for_daemon(process: impl Into<String>) -> Self {
        Self {
            process_name: process.into(),
            owner: String::new(),
            logs_as_json: None,
            log_filter: None,
            recorder_location: RecorderLocation::DefaultDir,
            recorder_bytes: DEFAULT_RECORDER_BYTES,
            dump_dir: None,
        }
    }

    /// Enables the log only.
    pub fn for_command(process: impl Into<String>) -> Self {
        Self { recorder_location: RecorderLocation::Off, ..Self::for_daemon(process) }
    }
}

/// Dropping this records a clean shutdown and flushes the log, so keep it until the end of `main`.
#[derive(Debug)]
#[must_use = "dropping it records the end of the process"]
pub struct TraceGuard {
    recorder: Option<&'static Recorder>,
}

impl TraceGuard {
    pub fn recorder(&self) -> Option<&'static Recorder> {
        self.recorder
    }
}

impl Drop for TraceGuard {
    fn drop(&mut self) {
        if let Some(recorder) = self.recorder {
            recorder.record("stop", &[]);
        }
        flush_log();
    }
}

/// Installs the global subscriber, the recorder and the panic hook.
///
/// # Errors
///
/// Fails if `options.log_filter` is invalid, logging was already started, or the recorder cannot be
/// created.
pub fn init(options: TraceOptions) -> Result<TraceGuard> {
    let env_filter = std::env::var(LOG_FILTER_ENV_VAR).unwrap_or_default().replace(' ', "");
    let is_env_usable = is_usable_filter(&env_filter);
    let filter = resolve_filter(
        options.log_filter.as_deref().unwrap_or(DEFAULT_FILTER),
        is_env_usable.then_some(&env_filter),
    )?;
    if crate::global_recorder().is_some() || tracing::dispatcher::has_been_set() {
        return Err(Error::AlreadyStarted);
    }
    let dir = match options.recorder_location {
        RecorderLocation::Off => None,
        RecorderLocation::DefaultDir => Some(default_recorder_dir()?),
        RecorderLocation::Dir(dir) => Some(dir),
    };
    let recorder = match dir {
        None => None,
        Some(dir) => Some(
            Recorder::create(RecorderOptions {
                process_name: options.process_name.clone(),
                owner: options.owner,
                dir,
                ring_bytes: options.recorder_bytes,
                dump_dir: options.dump_dir,
                clock: RecorderClock::system(),
            })?
            .install_global()?,
        ),
    };
    let format = std::env::var(LOG_FORMAT_ENV_VAR).unwrap_or_default();
    let requested_json = match format.as_str() {
        "json" => Some(true),
        "text" => Some(false),
        _ => None,
    };
    let json = options.logs_as_json.or(requested_json);
    let subscriber = Registry::default()
        .with(recorder.map(RecorderLayer::new_filtered))
        .with(log_layer(json, options.process_name).with_filter(filter));
    tracing::subscriber::set_global_default(subscriber).map_err(|_| Error::AlreadyStarted)?;
    install_panic_hook();
    // These are only warnings, because a typo must not keep a site from starting.
    if !is_env_usable && !env_filter.is_empty() {
        tracing::warn!("ignoring {LOG_FILTER_ENV_VAR}={env_filter}: expected a level such as warn");
    }
    if requested_json.is_none() && !format.is_empty() {
        tracing::warn!("ignoring {LOG_FORMAT_ENV_VAR}={format}: expected text or json");
    }
    if let Some(recorder) = recorder {
        let version = env!("CARGO_PKG_VERSION");
        recorder
            .record("start", &[("pid", std::process::id().into()), ("version", version.into())]);
    }
    Ok(TraceGuard { recorder })
}

/// Each directive must name a level. A typo such as `warning` would otherwise parse as a target.
fn is_usable_filter(text: &str) -> bool {
    text.parse::<Targets>().is_ok()
        && text.split(',').all(|directive| {
            let level = directive.rsplit('=').next().unwrap_or_default();
            !level.is_empty() && level.parse::<LevelFilter>().is_ok()
        })
}

fn resolve_filter(defaults: &str, overrides: Option<&str>) -> Result<Targets> {
    // A later directive replaces an earlier one for the same target.
    format!("{UDP_TARGET}=off,{defaults},{}", overrides.unwrap_or(defaults))
        .parse::<Targets>()
        .map_err(|e| Error::InvalidFilter { filter: defaults.to_owned(), reason: e.to_string() })
}

fn log_layer<S>(json: Option<bool>, process: String) -> Box<dyn Layer<S> + Send + Sync>
where
    S: Subscriber + for<'s> LookupSpan<'s> + Send + Sync,
{
    if json.is_none() && tierce_sys::journald::stderr_goes_to_journal() {
        return JournalLayer.boxed();
    }
    let base = tracing_subscriber::fmt::layer()
        .with_writer(|| QueuedStderr)
        .with_span_events(FmtSpan::NONE);
    if json == Some(true) {
        return base
            .fmt_fields(JsonFields::new())
            .event_format(JsonLineFormatter { process_name: process })
            .boxed();
    }
    let color = std::io::stderr().is_terminal()
        && std::env::var_os("NO_COLOR").is_none_or(|v| v.is_empty());
    base.with_timer(UtcTimeFormatter).with_target(false).with_ansi(color).boxed()
}

struct UtcTimeFormatter;

impl FormatTime for UtcTimeFormatter {
    fn format_time(&self, w: &mut Writer<'_>) -> fmt::Result {
        w.write_str(&format_utc(RecorderClock::system().wall_ns()))
    }
}

/// Formats each event as one line of JSON. It includes the process's name, because the logs of
/// several processes are often collected in one place.
struct JsonLineFormatter {
    process_name: String,
}

impl<S, N> FormatEvent<S, N> for JsonLineFormatter
where
    S: Subscriber + for<'s> LookupSpan<'s>,
    N: for<'w> FormatFields<'w> + 'static,
{
    fn format_event(
        &self,
        ctx: &FmtContext<'_, S, N>,
        mut w: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let metadata = event.metadata();
        write!(
            w,
            r#"{{"time":"{}","level":"{}","process":{},"target":{},"fields":"#,
            format_utc(RecorderClock::system().wall_ns()),
            metadata.level(),
            json_quote(&self.process_name),
            json_quote(metadata.target()),
        )?;
        ctx.field_format().format_fields(w.by_ref(), event)?;
        if let Some(scope) = ctx.event_scope() {
            w.write_str(r#","spans":["#)?;
            for (i, span) in scope.from_root().enumerate() {
                let comma = if i > 0 { "," } else { "" };
                write!(w, r#"{comma}{{"name":{}"#, json_quote(span.name()))?;
                let extensions = span.extensions();
                if let Some(fields) = extensions.get::<FormattedFields<N>>()
                    && !fields.is_empty()
                {
                    write!(w, r#","fields":{}"#, fields.fields)?;
                }
                w.write_char('}')?;
            }
            w.write_char(']')?;
        }
        w.write_str("}\n")
    }
}

fn json_quote(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn filter_with_a_directive_that_lacks_a_level_is_unusable() {
        for text in ["", "warning", "warning,link=debug", "info,", "link=loud"] {
            assert!(!is_usable_filter(text), "{text}");
        }
        assert!(is_usable_filter("warn,link=debug"));
    }

    #[test]
    fn overrides_keep_the_defaults_that_they_do_not_name() {
        let resolve = |overrides| resolve_filter("info,host=error", Some(overrides)).unwrap();
        assert!(resolve("link=debug").would_enable("agent", &Level::INFO));
        assert!(!resolve("warn").would_enable("agent", &Level::INFO));
        assert!(!resolve("debug").would_enable("host", &Level::WARN));
        assert!(resolve("host=warn").would_enable("host", &Level::WARN));
    }
}
