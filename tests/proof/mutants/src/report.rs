//! Generates the table of mutation results in docs/explanation/safety.md.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context as _, Result};

use crate::AnyMutant;
use crate::detector::MutantDetection;

const TABLE_BEGIN_MARKER: &str =
    "<!-- mutants: begin; written by tests/run mutants --page docs/explanation/safety.md -->\n";
const TABLE_END_MARKER: &str = "<!-- mutants: end -->\n";

/// Replaces the text between `TABLE_BEGIN_MARKER` and `TABLE_END_MARKER` in the file at `path`.
/// Fails if either marker is missing.
pub(crate) fn update_result_table(
    path: &Path,
    rows: &[(AnyMutant, Option<MutantDetection>)],
) -> Result<()> {
    let text = std::fs::read_to_string(path).with_context(|| format!("{}", path.display()))?;
    let marked = text.split_once(TABLE_BEGIN_MARKER).and_then(|(before, rest)| {
        let (_, after) = rest.split_once(TABLE_END_MARKER)?;
        Some((before, after))
    });
    let (before, after) = marked.with_context(|| format!("{} has no markers", path.display()))?;
    let mut table =
        String::from("| rule | mutant | found by | as | after |\n|---|---|---|---|---|\n");
    for (mutant, detection) in rows {
        let (detector_name, violation, after) = match detection {
            Some(f) => (
                f.detector_name.clone(),
                f.violation.replace('|', "/"),
                format!("{}, {:.1} s", f.search_effort, f.elapsed.as_secs_f64()),
            ),
            None => ("nobody".to_owned(), String::new(), String::new()),
        };
        let description = mutant.description().trim_end_matches('.');
        let _ = writeln!(
            table,
            "| {} | {description} (`{}`) | {detector_name} | {violation} | {after} |",
            mutant.broken_rules(),
            mutant.name()
        );
    }
    std::fs::write(path, format!("{before}{TABLE_BEGIN_MARKER}{table}{TABLE_END_MARKER}{after}"))
        .with_context(|| format!("{}", path.display()))
}
