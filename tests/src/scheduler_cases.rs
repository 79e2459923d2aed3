//! Pacemaker's scheduler regression cases. They are under the GPL, so the repository has only a
//! list of those that the tests use.

use std::path::{Path, PathBuf};

use crate::skip::require_external_or_skip;

/// A heading, and then one line for each case: its name, our tier of difficulty (1 to 4), and any
/// arguments for `crm_simulate`. Tabs separate the columns.
pub const CASES_TSV: &str = include_str!("../scheduler-cases.tsv");

const MISSING_CASES_REMEDY: &str = "set TIERCE_SCHEDULER_CASES to the folder cts/scheduler of \
     Pacemaker's source (https://github.com/ClusterLabs/pacemaker, commit 0a519a6e6b)";

/// Returns the directory that has the subdirectories `xml`, `exp` and `summary`. If it is missing,
/// records the test as skipped and returns `None`.
pub fn cases_dir() -> Option<PathBuf> {
    let default = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../shared/scheduler-cases");
    let dir = std::env::var_os("TIERCE_SCHEDULER_CASES").map_or(default, PathBuf::from);
    require_external_or_skip(
        dir.join("xml").is_dir(),
        "Pacemaker's scheduler cases",
        MISSING_CASES_REMEDY,
    )
    .then_some(dir)
}

/// Returns the sorted paths of the input CIBs. If the cases are missing, records the test as
/// skipped and returns an empty list.
pub fn input_cib_paths() -> Vec<PathBuf> {
    let Some(dir) = cases_dir() else { return Vec::new() };
    let names = CASES_TSV.lines().skip(1).filter_map(|line| line.split('\t').next());
    let mut paths: Vec<_> = names.map(|name| dir.join(format!("xml/{name}.xml"))).collect();
    paths.sort();
    paths
}
