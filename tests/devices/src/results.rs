//! Stores results in a JSON-lines file, so that a long run can be resumed.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;

use anyhow::Context as _;

use crate::worker::CaseResult;

#[derive(Default)]
pub(crate) struct CaseResultStore {
    pub(crate) results_by_case_name: BTreeMap<String, CaseResult>,
    file: Option<File>,
}

impl CaseResultStore {
    /// Loads the results of earlier runs. Without a path, nothing is persisted.
    pub(crate) fn open(path: Option<&Path>) -> anyhow::Result<Self> {
        let Some(path) = path else { return Ok(Self::default()) };
        let name = || path.display().to_string();
        let file = File::options().append(true).create(true).open(path).with_context(name)?;
        let mut results = BTreeMap::new();
        for (number, line) in (1..).zip(std::fs::read_to_string(path).with_context(name)?.lines()) {
            let invalid_line =
                || format!("{}: line {number} is not a valid result; remove it", name());
            let result: CaseResult = serde_json::from_str(line).with_context(invalid_line)?;
            results.insert(result.case_name.clone(), result);
        }
        Ok(Self { results_by_case_name: results, file: Some(file) })
    }

    /// Uses a single write, so that lines from parallel workers do not interleave.
    pub(crate) fn append_to_file(&self, result: &CaseResult) -> anyhow::Result<()> {
        let Some(mut file) = self.file.as_ref() else { return Ok(()) };
        Ok(file.write_all((serde_json::to_string(result)? + "\n").as_bytes())?)
    }
}
