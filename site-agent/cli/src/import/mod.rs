//! `tierce config import` and `tierce config export booth`: convert to Tierce, and back.
//!
//! No setting may get lost silently, so each key of the input gets a `ConversionNote` that says
//! what became of it. Input that the original program rejects is rejected here too, with its line
//! number. The booth import also validates its output with the agent's own parser.
//!
//! | module | what it does |
//! |---|---|
//! | `booth` | booth.conf → agent.toml, with the times before and after |
//! | `corosync` | corosync.conf → the keys of agent.toml for the nodes of a site |
//! | `cib` | a CIB's `rsc_ticket` constraints → tickets |
//! | `sbd` | /etc/default/sbd → the keys of agent.toml for SBD |
//! | `export` | agent.toml → booth.conf |
//! | `config_writer` | builds the text of the output file |

mod booth;
mod cib;
mod config_writer;
mod corosync;
mod export;
mod sbd;

use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use clap::builder::PossibleValuesParser;
use serde_json::{Value, json};
use tierce_config::{Config, DiagnosticLevel, MAX_CONFIG_FILE_BYTES, Span};
use tierce_remedy::{Remedy, Verb, remedy};
use tierce_ticket::timing::{Profile, Timing, format_exact_duration};

pub(crate) use self::export::run as export;
use crate::CliContext;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::table::{Cell, Table};

/// The format to import.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ImportCommand {
    /// Creates agent.toml from a booth.conf.
    Booth(booth::BoothArgs),
    /// Creates the node settings of agent.toml from a corosync.conf.
    Corosync(corosync::CorosyncArgs),
    /// Creates the tickets of agent.toml from the rsc_ticket constraints of a CIB.
    Cib(cib::CibArgs),
    /// Creates the SBD settings of agent.toml from the configuration file of sbd.
    Sbd(sbd::SbdArgs),
}

pub(crate) fn import(ctx: &CliContext, command: &ImportCommand) -> Result<Exit, Failure> {
    match command {
        ImportCommand::Booth(args) => booth::run(ctx, args),
        ImportCommand::Corosync(args) => corosync::run(ctx, args),
        ImportCommand::Cib(args) => cib::run(ctx, args),
        ImportCommand::Sbd(args) => sbd::run(ctx, args),
    }
}

/// Explains how one setting of the input was converted, or why it was dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ConversionNote {
    /// 1-based. `None` for a note about an absent key or a command-line option.
    line: Option<usize>,
    key: String,
    level: DiagnosticLevel,
    message: String,
}

impl ConversionNote {
    fn new(
        line: impl Into<Option<usize>>,
        key: &str,
        level: DiagnosticLevel,
        message: String,
    ) -> Self {
        Self { line: line.into(), key: key.to_owned(), level, message }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FailoverTimes {
    /// The time from the loss of the holder to the grant at another site. `None` if failover is
    /// manual.
    worst_takeover: Option<Duration>,
    /// The longest partition that moves or stops nothing. `None` means unlimited.
    tolerated_partition: Option<Duration>,
}

impl FailoverTimes {
    fn to_json(self) -> Value {
        let ms = |d: Option<Duration>| d.map(|d| d.as_millis() as u64);
        json!({
            "takeoverMs": ms(self.worst_takeover),
            "longestCutMs": ms(self.tolerated_partition),
        })
    }
}

/// A ticket's failover times under the input and under the generated configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
struct FailoverTimesComparison {
    ticket_name: String,
    before: FailoverTimes,
    after: FailoverTimes,
}

/// One row of the summary's TIME table.
#[derive(Clone, Debug, PartialEq, Eq)]
struct TimingComparison {
    label: &'static str,
    before: Duration,
    after: Duration,
}

/// A generated configuration file, with the notes and comparisons that accompany it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Conversion {
    generated_text: String,
    notes: Vec<ConversionNote>,
    failover_comparisons: Vec<FailoverTimesComparison>,
    timing_comparisons: Vec<TimingComparison>,
}

impl Conversion {
    /// Writes the file to `to` or to stdout, and the summary to stderr. With `--json`, one object
    /// on stdout contains both.
    fn write_output(&self, ctx: &CliContext, to: Option<&Path>) -> Result<Exit, Failure> {
        if let Some(path) = to {
            write_new_file(path, &self.generated_text)?;
        }
        if ctx.out.is_machine_readable() {
            let note = |f: &ConversionNote| {
                json!({
                    "line": f.line,
                    "key": f.key,
                    "level": f.level,
                    "what": f.message,
                })
            };
            let ticket = |t: &FailoverTimesComparison| {
                json!({
                    "name": t.ticket_name,
                    "before": t.before.to_json(),
                    "after": t.after.to_json(),
                })
            };
            let times = |t: &TimingComparison| {
                let ms = |time: Duration| time.as_millis() as u64;
                json!({ "what": t.label, "beforeMs": ms(t.before), "afterMs": ms(t.after) })
            };
            ctx.out.print_serialized(&json!({
                "file": self.generated_text,
                "path": to,
                "findings": self.notes.iter().map(note).collect::<Vec<_>>(),
                "tickets": self.failover_comparisons.iter().map(ticket).collect::<Vec<_>>(),
                "times": self.timing_comparisons.iter().map(times).collect::<Vec<_>>(),
            }))?;
            return Ok(Exit::Ok);
        }
        if to.is_none() {
            ctx.out.print(&self.generated_text)?;
        }
        // A failure to write to stderr cannot be reported anywhere.
        let _ = std::io::stderr().write_all(self.format_summary().as_bytes());
        Ok(Exit::Ok)
    }

    fn format_summary(&self) -> String {
        let mut table = Table::new(&["LINE", "KEY", "WHAT BECAME OF IT"]);
        for (lines, note) in group_identical_notes(&self.notes) {
            let warning = if note.level == DiagnosticLevel::Info { "" } else { "WARNING: " };
            let message = format!("{warning}{}", note.message);
            table.push_row(vec![lines.into(), Cell::from(&note.key), message.into()]);
        }
        let mut out = table.render(false);
        if !self.timing_comparisons.is_empty() {
            let mut table = Table::new(&["TIME", "BEFORE", "AFTER"]);
            for TimingComparison { label: message, before, after } in &self.timing_comparisons {
                table.push_row(vec![
                    Cell::from(*message),
                    format_exact_duration(*before).into(),
                    format_exact_duration(*after).into(),
                ]);
            }
            let _ = write!(out, "\n{}", table.render(false));
        }
        if self.failover_comparisons.is_empty() {
            return out;
        }
        let head = ["TICKET", "TAKEOVER BEFORE", "AFTER", "LONGEST CUT BEFORE", "AFTER"];
        let mut table = Table::new(&head);
        for FailoverTimesComparison { ticket_name: name, before, after } in
            &self.failover_comparisons
        {
            let takeover = |w: &FailoverTimes| {
                w.worst_takeover.map_or("by hand".to_owned(), |d| format_rounded_duration(d, true))
            };
            let cut = |w: &FailoverTimes| {
                w.tolerated_partition
                    .map_or("any".to_owned(), |d| format_rounded_duration(d, false))
            };
            let times = [takeover(before), takeover(after), cut(before), cut(after)];
            let times = times.into_iter().map(Cell::from);
            table.push_row(std::iter::once(Cell::from(name)).chain(times).collect());
        }
        let _ = write!(
            out,
            "\n{}Takeover: from the loss of the holder to the grant elsewhere, at the worst. \
             Longest cut: \
             how long a site may be cut off without any effect, at the worst.\n",
            table.render(false)
        );
        out
    }
}

/// Rounds times of 10 s or more to whole seconds. Callers round a takeover time up and a tolerated
/// partition down, so that neither looks better than it is.
fn format_rounded_duration(time: Duration, round_up: bool) -> String {
    let (ms, unit) = (time.as_millis() as u64, if time.as_secs() < 10 { 1 } else { 1_000 });
    let units = if round_up { ms.div_ceil(unit) } else { ms / unit };
    format_exact_duration(Duration::from_millis(units * unit))
}

/// Returns each distinct note with its line numbers, formatted like "3,7,9 +2".
fn group_identical_notes(notes: &[ConversionNote]) -> Vec<(String, &ConversionNote)> {
    const MAX_LISTED_LINE_NUMBERS: usize = 3;
    let mut groups: Vec<(Vec<usize>, &ConversionNote)> = Vec::new();
    for note in notes {
        let same = |f: &ConversionNote| f.key == note.key && f.message == note.message;
        match groups.iter_mut().find(|(_, f)| same(f)) {
            Some((lines, _)) => lines.extend(note.line),
            None => groups.push((note.line.into_iter().collect(), note)),
        }
    }
    let text = |lines: Vec<usize>| {
        let listed: Vec<String> =
            lines.iter().take(MAX_LISTED_LINE_NUMBERS).map(ToString::to_string).collect();
        let more = lines.len().saturating_sub(MAX_LISTED_LINE_NUMBERS);
        listed.join(",") + &if more > 0 { format!(" +{more}") } else { String::new() }
    };
    groups.into_iter().map(|(lines, note)| (text(lines), note)).collect()
}

/// `-` reads standard input. Invalid UTF-8 is decoded as Latin-1, because old files may use another
/// encoding in their comments.
fn read_input(path: &Path) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    let read = if path == Path::new("-") {
        std::io::stdin().lock().take(MAX_CONFIG_FILE_BYTES).read_to_end(&mut bytes)
    } else {
        let file = std::fs::File::open(path);
        file.and_then(|file| file.take(MAX_CONFIG_FILE_BYTES).read_to_end(&mut bytes))
    };
    read.map_err(|e| {
        Failure::new(
            codes::NOT_FOUND,
            format!("{} cannot be read: {e}", path.display()),
            "nothing was written",
            remedy!("ls -l {}", path.display()),
            remedy!("name an existing file, or - for standard input"),
        )
    })?;
    Ok(String::from_utf8(bytes)
        .unwrap_or_else(|e| e.into_bytes().iter().copied().map(char::from).collect()))
}

fn write_new_file(path: &Path, text: &str) -> Result<(), Failure> {
    let file = std::fs::OpenOptions::new().write(true).create_new(true).open(path);
    let file_name = path.display();
    file.and_then(|mut file| file.write_all(text.as_bytes())).map_err(|e| {
        if e.kind() == std::io::ErrorKind::AlreadyExists {
            return Failure::new(
                codes::INVALID_STATE,
                format!("{file_name} already exists"),
                "the existing file was not changed",
                remedy!(
                    "the same command with --to {file_name}.new, then: diff {file_name} \
                     {file_name}.new"
                ),
                remedy!("merge the differences by hand"),
            );
        }
        Failure::new(
            codes::ERROR,
            format!("{file_name} cannot be written: {e}"),
            "it may be incomplete",
            remedy!("ls -l {file_name}"),
            remedy!("name another file with --to"),
        )
    })
}

fn is_blank_or_comment(line: &str) -> bool {
    let line = line.trim();
    line.is_empty() || line.starts_with('#')
}

/// Returns a note that the input's comments were dropped, if it has any. They refer to the old
/// program's keys, and would be wrong in the new file.
fn dropped_comments_note(text: &str) -> Option<ConversionNote> {
    let message = "comments are not copied, because they refer to the old keys; copy by hand those \
         that still apply";
    let has_comments = text.lines().any(|line| line.trim().starts_with('#'));
    has_comments.then(|| ConversionNote::new(None, "#", DiagnosticLevel::Info, message.to_owned()))
}

/// Builds the error for an invalid `line` of the input file. `hint` says how to correct it.
fn invalid_input_error(path: &Path, line: usize, message: &str, hint: &str) -> Failure {
    let file = path.display();
    Failure::new(
        codes::INVALID_FILE,
        format!("{file}, line {line}: {message}"),
        "nothing was written",
        remedy!("sed -n {line}p {file}"),
        remedy!("{hint}"),
    )
}

/// Runs the agent's own parser, so that an import never produces a file that the agent rejects.
fn validate_generated_config(text: &str) -> Result<Config, Failure> {
    Config::parse(text, Path::new(crate::local::DEFAULT_CONFIG_PATH)).map_err(|e| {
        Failure::new(
            codes::INVALID_FILE,
            format!("the generated agent.toml is invalid: {e}"),
            "nothing was written",
            remedy!("docs/how-to/moving.md"),
            remedy!("correct the imported file or the options"),
        )
    })
}

fn usage_error(subcommand: &str, message: impl Into<String>, hint: impl Into<Remedy>) -> Failure {
    let help = remedy!("{} {subcommand} --help", Verb::ConfigImport);
    Failure::new(codes::USAGE, message, "nothing was written", help, hint)
}

/// The output option that all importers share.
#[derive(Clone, Debug, clap::Args)]
struct OutputArgs {
    /// Write to this file instead of standard output. An existing file is never overwritten.
    #[arg(long, value_name = "PATH")]
    to: Option<PathBuf>,
}

fn profile_parser() -> PossibleValuesParser {
    PossibleValuesParser::new(Profile::GENERAL_PURPOSE.map(Profile::as_str))
}

/// Names the fastest profile that allows `stop_budget`, or else a custom `timing` that does.
fn suggest_timing_for_stop_budget(stop_budget: Duration) -> String {
    if let Some(profile) =
        Profile::GENERAL_PURPOSE.into_iter().find(|p| p.timing().stop_budget >= stop_budget)
    {
        return format!(
            "--profile {profile} gives {}",
            format_exact_duration(profile.timing().stop_budget)
        );
    }
    let slow = Profile::Cautious.timing();
    let with_promise =
        |seconds| Timing { promise: Duration::from_secs(seconds), stop_budget, ..slow };
    match (60..=600).step_by(5).map(with_promise).find(|timing| timing.validate().is_ok()) {
        Some(Timing { promise, .. }) => format!(
            "profile = \"cautious\" with timing = {{ promise = \"{}\", stop-budget = \"{}\" }} \
             gives it",
            Span(promise),
            Span(stop_budget)
        ),
        None => "no lease is long enough: make the resources stop faster".to_owned(),
    }
}
