//! The benchmark "a year of events": plays the ordinary day's events and some disasters on Tierce,
//! and on booth with Pacemaker. See docs/evidence/year.md.

mod disasters;
mod report;
mod schedule;

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use self::report::{EventResult, PieceResult, Report};
use self::schedule::{Piece, draw_pieces};
use super::{observe_setup, select_named_or_all};
use crate::machine::capture_output;
use crate::sandbox::{ScenarioPaths, install_and_run_scenarios};
use crate::{Cli, find_by_name};

/// A cluster begins no event after this time, so that it ends within 40 minutes.
const CLUSTER_LIFETIME: Duration = Duration::from_mins(30);

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Names of pieces, such as web-1, booth-2 or database-4. The default is all twelve.
    pieces: Vec<String>,
    /// Decides the order of the events.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The directory with a JSON file for each piece. A run continues after the events in it.
    #[arg(long, default_value = "target/year")]
    results: PathBuf,
    /// Prints the report of the results so far, and plays nothing.
    #[arg(long)]
    report: bool,
}

impl Options {
    fn result_path(&self, piece: &Piece) -> PathBuf {
        self.results.join(format!("seed-{}-{}.json", self.seed, piece.name))
    }

    fn load_result(&self, piece: &Piece) -> Result<PieceResult> {
        let path = self.result_path(piece);
        if !path.try_exists()? {
            return Ok(PieceResult::default());
        }
        let result: PieceResult = serde_json::from_slice(&fs::read(&path)?)?;
        let planned = piece.events.iter().map(|event| event.name).take(result.events.len());
        let is_current = planned.eq(result.events.iter().map(|event| &event.name));
        ensure!(is_current, "the table of events has changed; next: rm {}", path.display());
        Ok(result)
    }

    fn save_result(&self, piece: &Piece, result: &PieceResult) -> Result<()> {
        fs::create_dir_all(&self.results)?;
        let file = tempfile::NamedTempFile::new_in(&self.results)?;
        fs::write(&file, serde_json::to_vec_pretty(result)?)?;
        file.persist(self.result_path(piece))?;
        Ok(())
    }
}

/// Plays what is left of the selected pieces, and prints the report of the whole year. Fails if the
/// year is incomplete, or if Tierce has missed a bar.
pub(crate) fn run_year(cli: &Cli, options: &Options) -> Result<()> {
    let pieces = draw_pieces(options.seed);
    if !options.report {
        complete_pieces(
            cli,
            options,
            &select_named_or_all(&pieces, &options.pieces, |p| &p.name)?,
        )?;
    }
    let results = pieces.iter().map(|piece| Ok((piece, options.load_result(piece)?)));
    let report = Report(results.collect::<Result<_>>()?);
    println!("\n{report}");
    let failures = report.failures();
    ensure!(failures.is_empty(), "the year has not passed:\n{}", failures.join("\n"));
    Ok(())
}

/// A piece whose cluster has not recovered continues on a new one, as long as any piece advances.
fn complete_pieces(cli: &Cli, options: &Options, pieces: &[&Piece]) -> Result<()> {
    let checksum = ["-o", "pipefail", "-c", r#"dpkg-deb --info "$0" md5sums | cksum"#];
    let build = capture_output(Command::new("bash").args(checksum).arg(&cli.package))?;
    for piece in pieces {
        if options.load_result(piece)?.build != build.trim() {
            options
                .save_result(piece, &PieceResult { build: build.trim().into(), events: vec![] })?;
        }
    }
    let mut previous = Vec::new();
    loop {
        let mut scenarios = Vec::new();
        for piece in pieces {
            let played = options.load_result(piece)?.events.len();
            scenarios
                .extend((played < piece.events.len()).then(|| format!("{}@{played}", piece.name)));
        }
        if scenarios.is_empty() || scenarios == previous {
            return Ok(());
        }
        let names: Vec<_> = scenarios.iter().map(String::as_str).collect();
        if let Err(error) = install_and_run_scenarios(cli, &names) {
            println!("{error:#}");
        }
        previous = scenarios;
    }
}

/// `scenario` is `PIECE@FIRST_EVENT`, so that each cluster of a piece keeps its own journals.
pub(crate) fn play_piece(paths: &ScenarioPaths, scenario: &str, options: &Options) -> Result<()> {
    let (pieces, started) = (draw_pieces(options.seed), Instant::now());
    let (name, _) = scenario.split_once('@').context("the first event is missing")?;
    let piece = find_by_name(&pieces, name, |piece| &piece.name)?;
    let mut result = options.load_result(piece)?;
    observe_setup(paths, piece.setup, |cluster, witness| {
        let remaining = piece.events.iter().enumerate().skip(result.events.len());
        for (index, event) in remaining.take_while(|_| started.elapsed() < CLUSTER_LIFETIME) {
            // The ordinary day aims at the holder, but booth runs on only one node of a site.
            let aims_at_daemon = matches!(event.name, "agent-restart" | "agent-crash");
            let (cost, recovery) = witness.measure_cost(event.name, |holder| {
                let target = if aims_at_daemon { cluster.acting_node(holder)? } else { holder };
                (event.action)(cluster, target)
            })?;
            println!("{name:<10} {index:>2} {:<20} {cost}", event.name);
            result.events.push(EventResult::new(event, &cost, recovery.is_ok()));
            options.save_result(piece, &result)?;
            recovery?;
        }
        Ok(())
    })
}
