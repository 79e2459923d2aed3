//! `tierce trace replay`: feeds recorded events to the members again, with breakpoints.
//!
//! The recording has one line of JSON for each event ([`tierce_ticket::replay`]). The simulator
//! writes it (`tests/run sim --seed N --events FILE`). On a terminal, a breakpoint pauses and shows
//! a prompt. Otherwise it marks the line, prints the member's state, and continues.

mod debugger;
mod format;

use std::fs::File;
use std::io::{BufRead, BufReader, IsTerminal as _};
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;
use tierce_remedy::remedy;
use tierce_ticket::replay::{RecordedEvent, Replayer};

use self::debugger::{Debugger, ReplayControl};
use crate::CliContext;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::limits::MAX_REPLAY_LINE_BYTES;

/// Filters and breakpoints for a replay.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReplayArgs {
    /// Show only the events of this member. All members are still replayed. May be repeated.
    #[arg(long = "member", value_name = "NAME")]
    members: Vec<String>,
    /// Pause at each event that has this text in its line or in its effects. May be repeated.
    #[arg(long = "break", value_name = "TEXT")]
    breakpoints: Vec<String>,
    /// Pause at the first event at or after this second of the recording.
    #[arg(long, value_name = "SECONDS")]
    break_at: Option<f64>,
    /// Show nothing before this second.
    #[arg(long, value_name = "SECONDS", default_value_t = 0.0)]
    from: f64,
    /// End the replay at this second.
    #[arg(long, value_name = "SECONDS")]
    until: Option<f64>,
    /// Also show the ticks that had no effect.
    #[arg(long)]
    all: bool,
    /// Do not pause at breakpoints. Mark them and print the member's state instead.
    #[arg(long)]
    batch: bool,
}

/// Fails after the replay if any event had other effects than the recorded ones.
pub(crate) fn replay(ctx: &CliContext, path: &Path, args: ReplayArgs) -> Result<Exit, Failure> {
    let events = EventReader::open(path)?;
    let is_interactive = !args.batch
        && !ctx.out.is_machine_readable()
        && std::io::stdin().is_terminal()
        && std::io::stdout().is_terminal();
    let mut debugger = Debugger::new(args, is_interactive);
    let mut replayer = Replayer::default();
    let mut first_difference = None;
    let mut count = 0_u64;
    for event in events {
        let (line, event) = event?;
        if debugger.is_after_end_time(&event) {
            break;
        }
        count += 1;
        // Print the input first: a violated invariant ends the process, and the event that caused
        // it must be visible by then.
        debugger.print_input(ctx, &event)?;
        let outcome =
            replayer.replay_event(&event).map_err(|e| replay_failure(line, &e.to_string()))?;
        if !outcome.matches_recording && first_difference.is_none() {
            first_difference = Some(line);
        }
        if debugger.print_effects_and_maybe_pause(ctx, &replayer, &event, &outcome)?
            == ReplayControl::Quit
        {
            break;
        }
    }
    if ctx.out.is_machine_readable() {
        ctx.out
            .print_stream_item(&json!({"events": count, "differs_from_line": first_difference}))?;
    }
    match first_difference {
        None => {
            if !ctx.out.is_machine_readable() {
                ctx.out.print(&format!("{count} events, each with the recorded effects\n"))?;
            }
            Ok(Exit::Ok)
        }
        Some(line) => Err(Failure::new(
            codes::ERROR,
            format!("the replay diverges from the recording at line {line}"),
            format!(
                "all {count} events were replayed; the effects shown are those of this version"
            ),
            remedy!("sed -n {line}p {} | head -c 300", path.display()),
            remedy!("replay the file with the version that recorded it"),
        )),
    }
}

/// Yields each event of a JSON Lines file with its 1-based line number.
struct EventReader {
    path: PathBuf,
    reader: BufReader<File>,
    line_number: usize,
}

impl EventReader {
    fn open(path: &Path) -> Result<Self, Failure> {
        let file = File::open(path).map_err(|e| {
            Failure::new(
                codes::NOT_FOUND,
                format!("{} cannot be read: {e}", path.display()),
                "nothing was replayed",
                remedy!("ls -l the file"),
                remedy!("tests/run sim --seed N --events FILE writes one"),
            )
        })?;
        Ok(Self { path: path.to_owned(), reader: BufReader::new(file), line_number: 0 })
    }
}

impl Iterator for EventReader {
    type Item = Result<(usize, RecordedEvent), Failure>;

    fn next(&mut self) -> Option<Self::Item> {
        self.line_number += 1;
        let mut text = Vec::new();
        let mut bounded = std::io::Read::take(&mut self.reader, MAX_REPLAY_LINE_BYTES + 1);
        let invalid = |reason: String| {
            let location = format!("line {} of {}", self.line_number, self.path.display());
            Some(Err(Failure::new(
                codes::INVALID_FILE,
                format!("{location} is not a valid event: {reason}"),
                "the preceding events were replayed",
                remedy!("sed -n {}p FILE | head -c 200", self.line_number),
                remedy!("record it again; a recording of another version cannot be read"),
            )))
        };
        match bounded.read_until(b'\n', &mut text) {
            Ok(0) => None,
            Ok(n) if n as u64 > MAX_REPLAY_LINE_BYTES => {
                invalid(format!("the line is longer than {MAX_REPLAY_LINE_BYTES} bytes"))
            }
            Ok(_) => match serde_json::from_slice(&text) {
                Ok(event) => Some(Ok((self.line_number, event))),
                Err(e) => invalid(e.to_string()),
            },
            Err(e) => invalid(e.to_string()),
        }
    }
}

fn replay_failure(line: usize, reason: &str) -> Failure {
    Failure::new(
        codes::INVALID_FILE,
        format!("line {line}: {reason}"),
        "the preceding events were replayed",
        remedy!("head -c 300 FILE"),
        remedy!("replay a recording from its beginning"),
    )
}
