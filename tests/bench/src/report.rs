//! The options that all benchmarks have, and the end that they share.

use std::path::PathBuf;

use anyhow::Context as _;

use crate::row::Table;

/// What happens with the figures.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Report {
    /// Exit with 1 if a bar is missed. A part that breaks always fails the run.
    #[arg(long)]
    check: bool,
    /// Also write the rows to this file, as JSON lines.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

impl Report {
    /// Prints the table, and writes `json` if a file was named. Returns whether the figures pass.
    pub(crate) fn finish(&self, table: &Table, json: &str) -> anyhow::Result<bool> {
        print!("{table}");
        if let Some(path) = &self.json {
            std::fs::write(path, json).with_context(|| format!("writing {}", path.display()))?;
        }
        Ok(!self.check || table.all_met())
    }
}
