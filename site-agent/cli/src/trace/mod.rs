//! `tierce trace`: merges flight recordings so that causes come before effects, or replays a run.

mod replay;

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use tierce_api::control::Ask;
use tierce_remedy::{Diagnose, Tierce, remedy};
use tierce_trace::{Entry, Parcel, Recording, merge, render};

use crate::Ctx;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::limits::MAX_RECORDINGS;
use crate::local;
use crate::tickets::change;

/// Without a command, `tierce trace` shows the recordings of this machine.
#[derive(Clone, Debug, Args)]
pub(crate) struct TraceArgs {
    #[command(subcommand)]
    command: Option<TraceCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum TraceCommand {
    /// Shows recordings as one timeline. This is the default.
    Show {
        /// Recordings (.tfr), folders with recordings, or reports (.tar.gz) [default: the
        /// recordings of this machine].
        #[arg(value_name = "FILE")]
        files: Vec<PathBuf>,
        /// Print one JSON object per line.
        #[arg(long)]
        json: bool,
        /// Show only the newest N records.
        #[arg(long, value_name = "N")]
        last: Option<usize>,
    },
    /// Makes the daemon save a copy of its recording, and prints the path of the copy.
    Dump {
        /// The reason for the copy. It becomes part of the file name.
        #[arg(long, value_name = "TEXT", default_value = "asked-for")]
        reason: String,
    },
    /// Replays a run of the simulator, with breakpoints.
    Replay {
        /// A file that the simulator wrote with --events.
        file: PathBuf,
        #[command(flatten)]
        debugger: replay::ReplayArgs,
    },
}

pub(crate) fn run(ctx: &Ctx, args: TraceArgs) -> Result<Exit, Failure> {
    match args.command {
        None => show(ctx, &[], ctx.out.is_json(), None),
        Some(TraceCommand::Show { files, json, last }) => {
            show(ctx, &files, json || ctx.out.is_json(), last)
        }
        Some(TraceCommand::Dump { reason }) => {
            change(ctx, &local::client(ctx), Ask::Dump { reason }, Duration::ZERO)
        }
        Some(TraceCommand::Replay { file, debugger }) => replay::replay(ctx, &file, debugger),
    }
}

fn show(ctx: &Ctx, named: &[PathBuf], json: bool, last: Option<usize>) -> Result<Exit, Failure> {
    let files = if named.is_empty() {
        let own = tierce_trace::default_recorder_dir().map_err(|e| trouble(&e))?;
        recordings_in(&own)?
    } else {
        let found = named
            .iter()
            .map(|path| if path.is_dir() { recordings_in(path) } else { Ok(vec![path.clone()]) });
        found.collect::<Result<Vec<_>, _>>()?.concat()
    };
    if files.is_empty() || files.len() > MAX_RECORDINGS {
        let count = files.len();
        return Err(Failure::new(
            if count == 0 { codes::NO_SUCH } else { codes::USAGE },
            format!("{count} recordings found; 1 to {MAX_RECORDINGS} can be shown"),
            "nothing was shown",
            remedy!("ls the recorder's folder; {}", Tierce::TraceDump),
            remedy!("name the .tfr files of the members concerned"),
        ));
    }
    let mut failed = None;
    let mut recordings = Vec::new();
    for file in &files {
        let (good, bad) = read(file);
        for recording in good {
            note_damage(file, &recording);
            recordings.push(recording);
        }
        for e in bad {
            // The rest may be all there is: it is shown, and the exit code tells.
            eprintln!("error: {e}");
            failed = Some(trouble(&e));
        }
    }
    if let (true, Some(failure)) = (recordings.is_empty(), &failed) {
        return Err(failure.clone());
    }
    let merged = merge(&recordings);
    let from = last.map_or(0, |n| merged.len().saturating_sub(n));
    print(ctx, &merged[from..], json)?;
    failed.map_or(Ok(Exit::Ok), Err)
}

/// The recordings of a file: one, or all of a report.
fn read(file: &Path) -> (Vec<Recording>, Vec<tierce_trace::Error>) {
    const GZIP: [u8; 2] = [0x1f, 0x8b];
    let mut start = [0; 2];
    let _ = File::open(file).and_then(|mut file| file.read_exact(&mut start)); // reported below
    let opened = if start == GZIP {
        Parcel::open(file).map(|report| report.recordings())
    } else {
        Recording::read(file).map(|one| (vec![one], Vec::new()))
    };
    opened.unwrap_or_else(|e| (Vec::new(), vec![e]))
}

fn print(ctx: &Ctx, entries: &[Entry], json: bool) -> Result<(), Failure> {
    if !json {
        return ctx.out.text(&render(entries));
    }
    entries.iter().try_for_each(|entry| ctx.out.json_line(entry))
}

fn recordings_in(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let unreadable = |e: std::io::Error| {
        Failure::new(
            codes::ERROR,
            format!("{} cannot be read: {e}", dir.display()),
            "nothing was shown",
            remedy!("ls -ld the folder"),
            remedy!("name the .tfr files themselves"),
        )
    };
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        if path.extension().is_some_and(|e| e == "tfr") {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

fn note_damage(file: &Path, recording: &Recording) {
    if recording.missing > 0 {
        eprintln!(
            "{}, {}: {} records are missing (or another tenant's), {} damaged places were stepped \
             over",
            file.display(),
            recording.process,
            recording.missing,
            recording.torn
        );
    }
}

fn trouble(e: &tierce_trace::Error) -> Failure {
    Failure::diagnosed(codes::ERROR, e.diagnose(), remedy!("ls -l the file"))
}
