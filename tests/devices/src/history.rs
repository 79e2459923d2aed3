//! Verifies that the simulator detects known bugs of fence agents.
//!
//! Each entry of history.toml describes one test case. A bug counts as caught if the agent does
//! worse in that case than in every control run. One control is the agent without the bug. The
//! other is the buggy agent on a healthy device, which shows that the fault triggers the bug.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use serde::Deserialize;

use crate::fault::DeviceFault;
use crate::pool::{self, SandboxWorker};
use crate::script::{
    DeviceScript, DeviceTransport, list_dir_sorted, load_all_device_scripts, path_in_crate,
};
use crate::worker::{AgentPatch, CaseResult, TestCase};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct BugCatalog {
    /// `[[bug]]`: fixed upstream.
    #[serde(rename = "bug")]
    fixed_bugs: Vec<AgentBug>,
    /// `[[alive]]`: not fixed upstream.
    #[serde(rename = "alive")]
    open_bugs: Vec<AgentBug>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct AgentBug {
    /// Unique within the fixed bugs, and within the open ones.
    number: u8,
    class: String,
    /// The commit that fixed the bug in the upstream fence-agents repository.
    #[serde(rename = "fix")]
    fix_commit: Option<String>,
    #[serde(rename = "was")]
    description: String,
    /// The name of a device file in tests/devices/files, or in tests/devices/history if only these
    /// bug checks use it.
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
    /// Reintroduces the bug into a copy of the installed agent, or removes it if `patch_is_fix` is
    /// set.
    patch: Option<AgentPatch>,
    /// If set, the installed agent is older than the fix, and the patch removes the bug.
    #[serde(default)]
    #[serde(rename = "unfixed")]
    patch_is_fix: bool,
}

/// How badly an agent behaved in one run. The variants are ordered from best to worst, so that the
/// run with a bug can be compared with the control runs, which lack the bug or its trigger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ResultSeverity {
    Success,
    Failure,
    /// The agent timed out without reporting a cause.
    Timeout,
    /// An exception that the agent or a library raises on purpose.
    Exception,
    /// A signal, or an exception that only a programming error causes.
    Crash,
    /// The agent wrongly reported "off" or success, switched another machine, or accepted an
    /// invalid certificate.
    SafetyViolation,
}

impl ResultSeverity {
    fn from_result(result: &CaseResult) -> Self {
        let output_contains =
            |text: &str| result.calls.iter().any(|call| call.output.contains(text));
        let programming_errors =
            ["AttributeError", "IndexError", "KeyError", "NameError", "TypeError"];
        if result.false_off || result.false_success || result.switched_other_plug {
            Self::SafetyViolation
        } else if result.verdict == "done" {
            if result.case_name.ends_with("certificate") {
                Self::SafetyViolation
            } else {
                Self::Success
            }
        } else if result.agent_crashed {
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

impl AgentBug {
    /// Returns the test case that triggers the bug, and the control cases with their labels.
    fn build_bug_and_control_cases(
        &self,
        scripts: &[DeviceScript],
    ) -> anyhow::Result<(TestCase, Vec<(&'static str, TestCase)>)> {
        let script = scripts.iter().find(|script| script.name == self.device);
        let script = script.with_context(|| format!("there is no device {}", self.device))?;
        let transport = self.transport.unwrap_or(script.transports[0]);
        let mut faults = DeviceFault::all_applicable(script, transport).into_iter();
        let fault = faults.find(|fault| fault.to_string() == self.fault);
        let fault =
            fault.with_context(|| format!("{} has no fault {}", self.device, self.fault))?;
        let mut case = TestCase::new(script, fault);
        case.script.parameters.extend(self.parameters.clone());
        // Bypass the Python fork server, because not every agent is written in Python.
        (case.transport, case.action, case.cold_start) =
            (transport, Some(self.action.clone()), true);
        case.concurrency = self.concurrency.unwrap_or(1);
        let patched = TestCase { patch: self.patch.clone(), ..case.clone() };
        let (buggy, fixed) = if self.patch_is_fix { (case, patched) } else { (patched, case) };
        let mut controls = Vec::from_iter(self.patch.is_some().then_some(("without it", fixed)));
        if fault != DeviceFault::NONE || buggy.concurrency > 1 {
            let healthy = TestCase { fault: DeviceFault::NONE, concurrency: 1, ..buggy.clone() };
            controls.push(("without the fault", healthy));
        }
        ensure!(!controls.is_empty(), "\"{}\" needs a patch or a fault", self.description);
        Ok((buggy, controls))
    }

    fn run_and_check_if_caught(
        &self,
        scripts: &[DeviceScript],
        worker: &mut SandboxWorker,
    ) -> anyhow::Result<bool> {
        let (case, controls) = self.build_bug_and_control_cases(scripts)?;
        // A fault can make even a correct agent fail. A plain failure is therefore evidence of the
        // bug only if a patch allows a comparison with the fixed agent. Without a patch, the agent
        // must crash or violate safety.
        let min_severity =
            if self.patch.is_some() { ResultSeverity::Failure } else { ResultSeverity::Crash };
        let result = worker
            .run_with_retry(&case, |result| ResultSeverity::from_result(result) < min_severity)?;
        let severity = ResultSeverity::from_result(&result);
        // An empty transcript means that the agent never reached the device. A patch may then have
        // broken the agent altogether, so the bug does not count as caught.
        let mut caught =
            severity >= min_severity && (self.patch.is_none() || !result.transcript.is_empty());
        let (mut summary, mut results) = (vec![format!("{severity:?} with the bug")], vec![result]);
        for (name, control) in controls {
            let result = worker.run_with_retry(&control, |result| {
                ResultSeverity::from_result(result) >= severity
            })?;
            caught &= ResultSeverity::from_result(&result) < severity;
            summary.push(format!("{:?} {name}", ResultSeverity::from_result(&result)));
            results.push(result);
        }
        let Self { number, class, description, fault, .. } = self;
        let (label, agent) = (if caught { "caught" } else { "FAILED" }, &case.agent);
        let (fix, summary) =
            (self.fix_commit.as_deref().unwrap_or("alive"), summary.join(", ").to_lowercase());
        println!("{label}: {number} ({class}; {fix}) {agent}: {description}\n  {fault}: {summary}");
        for result in results.iter().filter(|_| !caught) {
            println!(
                "  {}: {:?} after {:?}",
                result.case_name,
                result.calls,
                result.transcript.last()
            );
        }
        Ok(caught)
    }
}

/// Returns `true` if every bug is caught. An empty `devices` selects all devices.
pub(crate) fn run(devices: &[String], jobs: usize) -> anyhow::Result<bool> {
    let history: BugCatalog =
        toml::from_str(&std::fs::read_to_string(path_in_crate("history.toml"))?)?;
    let mut scripts = load_all_device_scripts()?;
    for path in list_dir_sorted(&path_in_crate("history"))? {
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
    let results = pool::map_in_parallel_sandboxes(&bugs, jobs, |worker, (list, bug)| {
        Ok((*list, bug.run_and_check_if_caught(&scripts, worker)?))
    })?;
    for (list, _) in lists {
        let count = |caught| results.iter().filter(|result| **result == (list, caught)).count();
        println!("{list}: {} of {} bugs caught", count(true), count(true) + count(false));
    }
    Ok(results.iter().all(|(_, caught)| *caught))
}
