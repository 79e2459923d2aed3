//! The rows of a long run. A file keeps them, so that the run can be resumed.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use anyhow::Context as _;

use crate::worker::Row;

#[derive(Default)]
pub(crate) struct Results {
    /// By the name of the cell.
    pub(crate) rows: BTreeMap<String, Row>,
    file: Option<File>,
}

impl Results {
    /// Reads the rows of earlier runs. Without a path, nothing is kept.
    pub(crate) fn open(path: Option<&Path>) -> anyhow::Result<Self> {
        let Some(path) = path else { return Ok(Self::default()) };
        let name = || path.display().to_string();
        let file = File::options().append(true).create(true).open(path).with_context(name)?;
        let mut rows = BTreeMap::new();
        for (number, line) in (1..).zip(std::fs::read_to_string(path).with_context(name)?.lines()) {
            let wrong = || format!("{}: line {number} is no result; remove it", name());
            let row: Row = serde_json::from_str(line).with_context(wrong)?;
            rows.insert(row.cell.clone(), row);
        }
        Ok(Self { rows, file: Some(file) })
    }

    /// Appends a row to the file. It takes one write, so that the lines of workers do not mix.
    pub(crate) fn keep(&self, row: &Row) -> anyhow::Result<()> {
        let Some(mut file) = self.file.as_ref() else { return Ok(()) };
        Ok(file.write_all((serde_json::to_string(row)? + "\n").as_bytes())?)
    }
}
