//! Saves and prints the report at the end of a drill.

use std::fmt::Write as _;
use std::path::Path;

use tierce_remedy::remedy;

use super::report::Report;
use super::text;
use crate::CliContext;
use crate::codes;
use crate::failure::Failure;

/// Does nothing if `dir` is `None`.
///
/// # Errors
///
/// Fails if the directory cannot be created, or a file cannot be written.
pub fn save_report(report: &Report, dir: Option<&Path>) -> Result<(), Failure> {
    let Some(dir) = dir else { return Ok(()) };
    let written = std::fs::create_dir_all(dir).and_then(|()| report.write_files(dir));
    written.map_err(|e| {
        Failure::new(
            codes::ERROR,
            format!("the report cannot be written to {}: {e}", dir.display()),
            format!("the drill itself has ended: {}", report.summary),
            remedy!("ls -ld {}; df", dir.display()),
            remedy!("choose a writable directory"),
        )
    })
}

/// Prints the whole report as JSON, or else the scorecard and the path of report.html.
///
/// # Errors
///
/// Fails if the output cannot be written.
pub fn print_report(ctx: &CliContext, report: &Report, dir: Option<&Path>) -> Result<(), Failure> {
    if ctx.out.is_machine_readable() {
        return ctx.out.print_serialized(report);
    }
    let mut text = text::format_scorecard(report);
    if let Some(dir) = dir {
        let _ = writeln!(text, "report: {}", dir.join("report.html").display());
    }
    ctx.out.print(&text)
}
