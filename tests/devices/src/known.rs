//! Reads known.toml, which lists the defects of shipped agents and Tierce's defence against each.
//!
//! A finding that is not in the file fails the run. So does an entry that is no longer found.

use std::collections::BTreeMap;

use anyhow::Context as _;
use serde::Deserialize;

use crate::fault::DeviceFault;
use crate::script::path_in_crate;
use crate::worker::{CaseResult, TestCase};

/// The findings for one device file.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(crate) struct DeviceFindings {
    /// The root cause, with its location in the agent's source.
    #[serde(rename = "source")]
    root_cause: String,
    /// Faults under which the agent reports a running machine as off, keyed by the rule that
    /// protects Tierce.
    #[serde(rename = "false-off")]
    false_off_faults: BTreeMap<FalseOffDefence, Vec<String>>,
    /// Set if even a healthy device yields no proof of fencing with this agent.
    #[serde(rename = "no-proof")]
    no_proof_reason: Option<String>,
}

/// A rule of docs/how-to/fencing.md that keeps Tierce from believing an agent's false "off".
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum FalseOffDefence {
    /// The plug must be on the device's list.
    #[serde(rename = "listed")]
    PlugListed,
    #[serde(rename = "checked")]
    Rechecked,
    /// Tierce does not accept this agent's "already off" as proof.
    #[serde(rename = "worth")]
    AlreadyOffDistrusted,
    /// The device's own answer must confirm the "off".
    Confirmed,
}

pub(crate) struct KnownFindings(BTreeMap<String, DeviceFindings>);

#[derive(Debug, Default)]
pub(crate) struct FindingsDiff {
    pub(crate) unexpected: Vec<&'static str>,
    pub(crate) missing: Vec<&'static str>,
}

impl KnownFindings {
    pub(crate) fn load() -> anyhow::Result<Self> {
        let text = std::fs::read_to_string(path_in_crate("known.toml"))?;
        Ok(Self(toml::from_str(&text).context("tests/devices/known.toml")?))
    }

    /// Serious means that known.toml expects a false "off" which a second status check does not
    /// reveal.
    pub(crate) fn expects_serious_finding(&self, case: &TestCase) -> bool {
        let lists =
            self.0.get(&case.script.name).into_iter().flat_map(|entry| &entry.false_off_faults);
        let mut serious = lists.filter(|(defence, _)| **defence != FalseOffDefence::Rechecked);
        serious.any(|(_, faults)| faults.contains(&case.fault.to_string()))
    }

    pub(crate) fn diff_against_result(&self, case: &TestCase, result: &CaseResult) -> FindingsDiff {
        // The entries of known.toml apply only when Tierce's fencer drives the agent. When an
        // action runs directly, every finding is unexpected.
        let fences = case.action.is_none();
        let entry = self.0.get(&case.script.name).filter(|_| fences).cloned().unwrap_or_default();
        let fault = case.fault.to_string();
        let defence = entry.false_off_faults.iter().find(|(_, faults)| faults.contains(&fault));
        let defence = defence.map(|(defence, _)| *defence);
        let healthy = fences && case.fault == DeviceFault::NONE;
        let proved = result.verdict == "dead" && !result.stays_off;
        let mut difference = FindingsDiff::default();
        for (finding, expected, found) in [
            ("the agent's false \"off\"", defence.is_some(), result.false_off),
            ("Tierce's false \"dead\"", false, result.has_false_dead_verdict()),
            ("the agent's false success", false, result.false_success),
            ("another machine switched", false, result.switched_other_plug),
            ("a fencing that works", healthy && entry.no_proof_reason.is_none(), healthy && proved),
        ] {
            match (expected, found) {
                (false, true) => difference.unexpected.push(finding),
                (true, false) => difference.missing.push(finding),
                _ => {}
            }
        }
        difference
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::DeviceFaultKind;
    use crate::script::load_all_device_scripts;

    #[test]
    fn entries_have_root_cause_and_only_applicable_faults() {
        let library = load_all_device_scripts().unwrap();
        for (name, entry) in KnownFindings::load().unwrap().0 {
            let script = library.iter().find(|script| script.name == name).expect(&name);
            let faults = DeviceFault::all_applicable(script, script.transports[0]);
            for (defence, fault) in entry
                .false_off_faults
                .iter()
                .flat_map(|(d, faults)| faults.iter().map(move |f| (d, f)))
            {
                assert!(
                    faults.iter().any(|candidate| candidate.to_string() == *fault),
                    "{name}: {fault}"
                );
                // `Rechecked` findings need no root cause, because they all have the same one: no
                // agent verifies which plug a response is about.
                assert!(
                    !entry.root_cause.is_empty() || *defence == FalseOffDefence::Rechecked,
                    "{name}"
                );
            }
        }
    }

    /// Tierce has a built-in table of agents whose "already off" it distrusts. That table must
    /// match known.toml, which the `campaign` module in turn checks against the real agents.
    #[test]
    fn distrusted_agents_match_known_findings() {
        let known = KnownFindings::load().unwrap().0;
        let library = load_all_device_scripts().unwrap();
        for script in &library {
            let case = TestCase::new(script, DeviceFault::NONE);
            for agent in &script.agents {
                let of_agent = library.iter().filter(|script| script.agents.contains(agent));
                let mut entries = of_agent.filter_map(|script| known.get(&script.name));
                let needed = entries.any(|entry| {
                    entry.false_off_faults.contains_key(&FalseOffDefence::AlreadyOffDistrusted)
                });
                let device =
                    tierce_fencing::Device::new("x", agent, case.agent_parameters()).unwrap();
                assert_eq!(device.has_reliable_off(), !needed, "{agent}");
            }
        }
    }

    #[test]
    fn diff_reports_unexpected_and_missing_findings() {
        let (known, library) = (KnownFindings::load().unwrap(), load_all_device_scripts().unwrap());
        let script = library.iter().find(|script| script.name == "libvirt").unwrap();
        let case = |kind| TestCase::new(script, DeviceFault { kind, after_off: false });
        let false_off_result =
            CaseResult { false_off: true, target_alive: true, ..CaseResult::default() };
        let same = known.diff_against_result(&case(DeviceFaultKind::Suspended), &false_off_result);
        assert!(same.unexpected.is_empty() && same.missing.is_empty());
        assert_eq!(
            known
                .diff_against_result(&case(DeviceFaultKind::Suspended), &CaseResult::default())
                .missing
                .len(),
            1
        );
        assert_eq!(
            known
                .diff_against_result(&case(DeviceFaultKind::Silence), &false_off_result)
                .unexpected
                .len(),
            1
        );
        let dead = CaseResult { verdict: "dead".into(), ..false_off_result };
        assert_eq!(
            known.diff_against_result(&case(DeviceFaultKind::Suspended), &dead).unexpected,
            ["Tierce's false \"dead\""]
        );
    }
}
