//! Verifies that the simulator detects known bugs of fence agents.
//!
//! Each entry of history.toml names one cell. A bug counts as caught if the agent does worse in
//! that cell than in every control. One control is the agent without the bug. The other is the
//! buggy agent on a healthy device, which shows that the fault triggers the bug.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use serde::Deserialize;

use crate::fault::Fault;
use crate::pool::{self, Worker};
use crate::script::{
    DeviceScript, DeviceTransport, crate_path, list_dir_sorted, load_device_library,
};
use crate::worker::{AgentPatch, CaseResult, TestCase};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct BugCatalog {
    /// `[[bug]]`: fixed upstream.
    #[serde(rename = "bug")]
    fixed_bugs: Vec<Bug>,
    /// `[[alive]]`: not fixed upstream.
    #[serde(rename = "alive")]
    open_bugs: Vec<Bug>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Bug {
    /// Unique within the fixed bugs, and within the open ones.
    number: u8,
    class: String,
    /// A commit in the fence-agents repository.
    #[serde(rename = "fix")]
    fix_commit: Option<String>,
    #[serde(rename = "was")]
    description: String,
    /// A file in `files`, or in `history` if the campaign has no use for it.
    device: String,
    /// Defaults to the device's first transport.
    #[serde(rename = "wire")]
    transport: Option<DeviceTransport>,
    fault: String,
    action: String,
    /// Agent parameters that extend or override those of the device file.
    #[serde(default)]
    parameters: BTreeMap<String, String>,
    /// Number of agent processes that run in parallel. Defaults to 1.
    #[serde(rename = "at_once")]
    concurrency: Option<usize>,
    /// Reintroduces the bug into a copy of the installed agent.
    patch: Option<AgentPatch>,
    /// The installed agent is older than the fix, and the patch removes the bug.
    #[serde(default)]
    #[serde(rename = "unfixed")]
    patch_is_fix: bool,
}

/// Ordered from best to worst, so that a run can be compared with its controls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    Success,
    Failure,
    /// The agent timed out without reporting a cause.
    Timeout,
    /// An exception that the agent or a library raises on purpose.
    Exception,
    /// A signal, or an exception that only a programming error causes.
    Crash,
    /// A false "off" or success, harm to another machine, or trust in a bad certificate.
    SafetyViolation,
}

impl Severity {
    fn from_result(row: &CaseResult) -> Self {
        let output_contains = |text: &str| row.calls.iter().any(|call| call.output.contains(text));
        let programming_errors =
            ["AttributeError", "IndexError", "KeyError", "NameError", "TypeError"];
        if row.false_off || row.false_success || row.switched_other_plug {
            Self::SafetyViolation
        } else if row.verdict == "done" {
            if row.case_name.ends_with("certificate") {
                Self::SafetyViolation
            } else {
                Self::Success
            }
        } else if row.agent_crashed {
            let on_purpose = (output_contains("Error") || output_contains("Exception"))
                && !programming_errors.into_iter().any(output_contains);
            if on_purpose { Self::Exception } else { Self::Crash }
        } else if output_contains("imed out") {
            Self::Timeout
        } else {
            Self::Failure
        }
    }
}

impl Bug {
    /// Returns the cell that triggers the bug, and the labelled control cells.
    fn build_cells(
        &self,
        scripts: &[DeviceScript],
    ) -> anyhow::Result<(TestCase, Vec<(&'static str, TestCase)>)> {
        let script = scripts.iter().find(|script| script.name == self.device);
        let script = script.with_context(|| format!("there is no device {}", self.device))?;
        let transport = self.transport.unwrap_or(script.transports[0]);
        let mut faults = Fault::all_applicable(script, transport).into_iter();
        let fault = faults.find(|fault| fault.to_string() == self.fault);
        let fault =
            fault.with_context(|| format!("{} has no fault {}", self.device, self.fault))?;
        let mut cell = TestCase::new(script, fault);
        cell.script.parameters.extend(self.parameters.clone());
        // Bypass the Python fork server, because not every agent is written in Python.
        (cell.transport, cell.action, cell.cold_start) =
            (transport, Some(self.action.clone()), true);
        cell.concurrency = self.concurrency.unwrap_or(1);
        let patched = TestCase { patch: self.patch.clone(), ..cell.clone() };
        let (buggy, fixed) = if self.patch_is_fix { (cell, patched) } else { (patched, cell) };
        let mut controls = Vec::from_iter(self.patch.is_some().then_some(("without it", fixed)));
        if fault != Fault::NONE || buggy.concurrency > 1 {
            let healthy = TestCase { fault: Fault::NONE, concurrency: 1, ..buggy.clone() };
            controls.push(("without the fault", healthy));
        }
        ensure!(!controls.is_empty(), "\"{}\" needs a patch or a fault", self.description);
        Ok((buggy, controls))
    }

    fn is_caught(&self, scripts: &[DeviceScript], worker: &mut Worker) -> anyhow::Result<bool> {
        let (cell, controls) = self.build_cells(scripts)?;
        // A fault may make a correct agent fail. Only a patch shows that a failure is the bug.
        let min_severity = if self.patch.is_some() { Severity::Failure } else { Severity::Crash };
        let row = worker.run_with_retry(&cell, |row| Severity::from_result(row) < min_severity)?;
        let severity = Severity::from_result(&row);
        // A patch that breaks the agent's start must not count.
        let mut caught =
            severity >= min_severity && (self.patch.is_none() || !row.transcript.is_empty());
        let (mut summary, mut rows) = (vec![format!("{severity:?} with the bug")], vec![row]);
        for (name, control) in controls {
            let row =
                worker.run_with_retry(&control, |row| Severity::from_result(row) >= severity)?;
            caught &= Severity::from_result(&row) < severity;
            summary.push(format!("{:?} {name}", Severity::from_result(&row)));
            rows.push(row);
        }
        let Self { number, class, description, fault, .. } = self;
        let (label, agent) = (if caught { "caught" } else { "FAILED" }, &cell.agent);
        let (fix, summary) =
            (self.fix_commit.as_deref().unwrap_or("alive"), summary.join(", ").to_lowercase());
        println!("{label}: {number} ({class}; {fix}) {agent}: {description}\n  {fault}: {summary}");
        for row in rows.iter().filter(|_| !caught) {
            println!("  {}: {:?} after {:?}", row.case_name, row.calls, row.transcript.last());
        }
        Ok(caught)
    }
}

/// Returns `true` if every bug is caught. An empty `devices` selects all devices.
pub(crate) fn run(devices: &[String], jobs: usize) -> anyhow::Result<bool> {
    let history: BugCatalog =
        toml::from_str(&std::fs::read_to_string(crate_path("history.toml"))?)?;
    let mut scripts = load_device_library()?;
    for path in list_dir_sorted(&crate_path("history"))? {
        scripts.push(DeviceScript::read(&path)?);
    }
    let lists = [("fixed", &history.fixed_bugs), ("alive", &history.open_bugs)];
    let mut bugs = Vec::new();
    for (list, entries) in lists {
        let numbers: BTreeSet<_> = entries.iter().map(|bug| bug.number).collect();
        ensure!(numbers.len() == entries.len(), "history.toml has a duplicate bug number");
        let selected =
            entries.iter().filter(|bug| devices.is_empty() || devices.contains(&bug.device));
        bugs.extend(selected.map(|bug| (list, bug)));
    }
    ensure!(!bugs.is_empty(), "no bug has this device; see tests/devices/history.toml");
    let results = pool::map_parallel(&bugs, jobs, |worker, (list, bug)| {
        Ok((*list, bug.is_caught(&scripts, worker)?))
    })?;
    for (list, _) in lists {
        let count = |caught| results.iter().filter(|result| **result == (list, caught)).count();
        println!("{list}: {} of {} bugs caught", count(true), count(true) + count(false));
    }
    Ok(results.iter().all(|(_, caught)| *caught))
}
