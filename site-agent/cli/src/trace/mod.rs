//! `tierce trace`: merges flight recordings so that causes come before effects, or replays a run.

mod replay;

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use tierce_api::control::ControlOp;
use tierce_remedy::{Diagnose, Tierce, remedy};
use tierce_trace::{Entry, Recording, ReportArchive, format_entries, merge};

use crate::CliContext;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::limits::MAX_MERGED_TRACE_RECORDINGS;
use crate::local;
use crate::tickets::submit_change;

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
        /// Recordings (.tfr), directories of recordings, or reports (.tar.gz) [default: the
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

pub(crate) fn run(ctx: &CliContext, args: TraceArgs) -> Result<Exit, Failure> {
    match args.command {
        None => show_timeline(ctx, &[], ctx.out.is_machine_readable(), None),
        Some(TraceCommand::Show { files, json, last }) => {
            show_timeline(ctx, &files, json || ctx.out.is_machine_readable(), last)
        }
        Some(TraceCommand::Dump { reason }) => submit_change(
            ctx,
            &local::daemon_client(ctx),
            ControlOp::Dump { reason },
            Duration::ZERO,
        ),
        Some(TraceCommand::Replay { file, debugger }) => replay::replay(ctx, &file, debugger),
    }
}

fn show_timeline(
    ctx: &CliContext,
    paths: &[PathBuf],
    json: bool,
    last: Option<usize>,
) -> Result<Exit, Failure> {
    let files = if paths.is_empty() {
        let default_dir =
            tierce_trace::default_recorder_dir().map_err(|e| recording_failure(&e))?;
        list_recordings(&default_dir)?
    } else {
        let expanded = paths
            .iter()
            .map(|path| if path.is_dir() { list_recordings(path) } else { Ok(vec![path.clone()]) });
        expanded.collect::<Result<Vec<_>, _>>()?.concat()
    };
    if files.is_empty() || files.len() > MAX_MERGED_TRACE_RECORDINGS {
        let count = files.len();
        return Err(Failure::new(
            if count == 0 { codes::NOT_FOUND } else { codes::USAGE },
            format!("{count} recordings found; 1 to {MAX_MERGED_TRACE_RECORDINGS} can be shown"),
            "nothing was shown",
            remedy!("list the flight recorder's directory; {}", Tierce::TraceDump),
            remedy!("name the .tfr files of the members concerned"),
        ));
    }
    let mut last_failure = None;
    let mut recordings = Vec::new();
    for file in &files {
        let (loaded, errors) = read_recordings(file);
        for recording in loaded {
            warn_if_records_missing(file, &recording);
            recordings.push(recording);
        }
        for e in errors {
            // The readable recordings may be the only evidence, so they are still shown. The exit
            // code reports the failure.
            eprintln!("error: {e}");
            last_failure = Some(recording_failure(&e));
        }
    }
    if let (true, Some(failure)) = (recordings.is_empty(), &last_failure) {
        return Err(failure.clone());
    }
    let merged = merge(&recordings);
    let first_index = last.map_or(0, |n| merged.len().saturating_sub(n));
    print_entries(ctx, &merged[first_index..], json)?;
    last_failure.map_or(Ok(Exit::Ok), Err)
}

/// Accepts a single recording or a gzipped report. Returns the readable recordings, and an error
/// for each unreadable one.
fn read_recordings(file: &Path) -> (Vec<Recording>, Vec<tierce_trace::Error>) {
    const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
    let mut magic = [0; 2];
    // An error is ignored here, because reading the whole file below reports it.
    let _ = File::open(file).and_then(|mut file| file.read_exact(&mut magic));
    let opened = if magic == GZIP_MAGIC {
        ReportArchive::open(file).map(|report| report.parse_recordings())
    } else {
        Recording::read(file).map(|recording| (vec![recording], Vec::new()))
    };
    opened.unwrap_or_else(|e| (Vec::new(), vec![e]))
}

fn print_entries(ctx: &CliContext, entries: &[Entry], json: bool) -> Result<(), Failure> {
    if !json {
        return ctx.out.print(&format_entries(entries));
    }
    entries.iter().try_for_each(|entry| ctx.out.print_stream_item(entry))
}

fn list_recordings(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let read_failure = |e: std::io::Error| {
        Failure::new(
            codes::ERROR,
            format!("{} cannot be read: {e}", dir.display()),
            "nothing was shown",
            remedy!("ls -ld the directory"),
            remedy!("name the .tfr files themselves"),
        )
    };
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(read_failure)? {
        let path = entry.map_err(read_failure)?.path();
        if path.extension().is_some_and(|e| e == "tfr") {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}

fn warn_if_records_missing(file: &Path, recording: &Recording) {
    if recording.missing_records > 0 {
        eprintln!(
            "{}, {}: {} records are missing (or belong to another tenant), {} damaged regions were \
             skipped",
            file.display(),
            recording.process_name,
            recording.missing_records,
            recording.torn_records
        );
    }
}

fn recording_failure(e: &tierce_trace::Error) -> Failure {
    Failure::from_diagnosis(codes::ERROR, e.diagnose(), remedy!("ls -l the file"))
}
