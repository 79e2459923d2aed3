//! Regression cases in `tests/conformance/seen`: small CIBs with Pacemaker's recorded plans.
//!
//! `--see DIR` records the plans. The test compares Tierce against them and needs no Pacemaker.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use crate::compare::format_plan;
use crate::simulator::Simulator;

/// Writes `NAME.seen` next to each `NAME.xml` in `case_dir`, replacing existing files.
pub(crate) fn record_pacemaker_plans(peer: &Simulator, case_dir: &Path) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let paths = list_cib_files(case_dir)?;
    anyhow::ensure!(!paths.is_empty(), "there is no NAME.xml in {}", case_dir.display());
    for path in paths {
        let name = path.display();
        let output = peer.simulate(&fs::read_to_string(&path)?, dir.path(), "peer")?;
        let output =
            output.map_err(|e| anyhow::anyhow!("the peer failed to simulate {name}: {e:?}"))?;
        let text = format_plan(&output).with_context(|| format!("the peer's answer to {name}"))?;
        fs::write(path.with_extension("seen"), text.join("\n") + "\n")?;
    }
    Ok(())
}

fn list_cib_files(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir).with_context(|| format!("reading {}", dir.display()))?;
    let paths: std::io::Result<Vec<PathBuf>> = entries.map(|e| e.map(|e| e.path())).collect();
    let mut paths = paths?;
    paths.retain(|p| p.extension().is_some_and(|e| e == "xml"));
    paths.sort();
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulator::SimulationOutput;
    use tierce_cib::time::Moment;
    use tierce_cib::xml::Document;
    use tierce_scheduler::simulate::{SimulationRequest, simulate_document};

    #[test]
    fn plans_match_recorded_pacemaker_plans() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("seen");
        let paths = list_cib_files(&dir).expect("the case directory exists");
        assert!(paths.len() >= 30, "only {} were found", paths.len());
        let now = Moment::from_epoch_seconds(1_700_000_000, 0).expect("the timestamp is in range");
        let args = ["-S", "-x", "-", "-G", "-"].map(str::to_owned);
        let request = SimulationRequest::parse(args).expect("options of crm_simulate");
        let mut mismatches = Vec::new();
        for path in paths {
            let read = |p: &Path| fs::read_to_string(p).expect("readable case file");
            let doc = Document::parse(read(&path)).expect("valid XML");
            let outcome = simulate_document(doc, &request, now).expect("scheduling succeeds");
            let ours = format_plan(&SimulationOutput {
                graph_xml: outcome.graph_xml,
                stdout: outcome.stdout,
                resulting_cib: String::new(),
            });
            let ours = ours.expect("a graph").join("\n") + "\n";
            if ours != read(&path.with_extension("seen")) {
                mismatches.push(format!("{}, ours:\n{ours}", path.display()));
            }
        }
        assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
    }
}
