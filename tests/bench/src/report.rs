//! Output options and the pass/fail decision shared by all benchmarks.

use std::path::PathBuf;

use anyhow::Context as _;

use crate::table::Table;

/// Output options common to all benchmarks.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ReportOptions {
    /// Exit with 1 if a result exceeds its limit. An error in a part always fails the run.
    #[arg(long)]
    check: bool,
    /// Also write the rows to this file, as JSON lines.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

impl ReportOptions {
    /// Prints `table`, and writes `json` to the `--json` file if there is one. Returns `false` if
    /// `--check` is given and a limit is exceeded.
    pub(crate) fn print_and_check_limits(&self, table: &Table, json: &str) -> anyhow::Result<bool> {
        print!("{table}");
        if let Some(path) = &self.json {
            std::fs::write(path, json).with_context(|| format!("writing {}", path.display()))?;
        }
        Ok(!self.check || table.all_limits_met())
    }
}
