//! known.toml: what is wrong in shipped agents, and how Tierce deals with it.
//!
//! A finding that is not in the file fails the run. So does an entry that is no longer found.

use std::collections::BTreeMap;

use anyhow::Context as _;
use serde::Deserialize;

use crate::fault::Fault;
use crate::script::source;
use crate::worker::{Cell, Row};

/// The entry of one device file. The lists hold names of faults.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(crate) struct Entry {
    /// The cause, and where it is in the agent.
    source: String,
    /// The agent says "off" for a running machine. The key is the rule that protects Tierce.
    false_off: BTreeMap<Defence, Vec<String>>,
    /// Why a healthy device gives no proof with this agent.
    no_proof: Option<String>,
}

/// The rules of docs/fencing.md.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Defence {
    /// The plug must be on the device's list.
    Listed,
    /// Tierce reads the power state again.
    Checked,
    /// This agent's "already off" proves nothing.
    Worth,
    /// The device's own answer must confirm the "off".
    Confirmed,
}

pub(crate) struct Known(BTreeMap<String, Entry>);

/// How a row differs from the file.
#[derive(Debug, Default)]
pub(crate) struct Difference {
    /// Found, and not in the file.
    pub(crate) new: Vec<&'static str>,
    /// Expected, and not found.
    pub(crate) gone: Vec<&'static str>,
}

impl Known {
    pub(crate) fn read() -> anyhow::Result<Self> {
        let text = std::fs::read_to_string(source("known.toml"))?;
        Ok(Self(toml::from_str(&text).context("tests/devices/known.toml")?))
    }

    /// Whether the file expects a finding in this cell that a second status check does not reveal.
    pub(crate) fn is_serious(&self, cell: &Cell) -> bool {
        let lists = self.0.get(&cell.script.name).into_iter().flat_map(|entry| &entry.false_off);
        let mut serious = lists.filter(|(defence, _)| **defence != Defence::Checked);
        serious.any(|(_, faults)| faults.contains(&cell.fault.to_string()))
    }

    pub(crate) fn compare(&self, cell: &Cell, row: &Row) -> Difference {
        // The file describes fencings. An agent that runs alone has no excuse.
        let fences = cell.action.is_none();
        let entry = self.0.get(&cell.script.name).filter(|_| fences).cloned().unwrap_or_default();
        let fault = cell.fault.to_string();
        let defence = entry.false_off.iter().find(|(_, faults)| faults.contains(&fault));
        let defence = defence.map(|(defence, _)| *defence);
        let healthy = fences && cell.fault == Fault::NONE;
        let proved = row.verdict == "dead" && !row.stays_off;
        let mut difference = Difference::default();
        for (what, expected, found) in [
            ("the agent's false \"off\"", defence.is_some(), row.false_off),
            ("Tierce's false \"dead\"", false, row.false_dead()),
            ("the agent's false success", false, row.false_success),
            ("another machine switched", false, row.harmed),
            ("a fencing that works", healthy && entry.no_proof.is_none(), healthy && proved),
        ] {
            match (expected, found) {
                (false, true) => difference.new.push(what),
                (true, false) => difference.gone.push(what),
                _ => {}
            }
        }
        difference
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::Kind;
    use crate::script::library;

    #[test]
    fn every_entry_has_a_source_and_names_faults_of_its_device() {
        let library = library().unwrap();
        for (name, entry) in Known::read().unwrap().0 {
            let script = library.iter().find(|script| script.name == name).expect(&name);
            let all = Fault::all(script, script.speaks[0]);
            for (defence, fault) in
                entry.false_off.iter().flat_map(|(d, all)| all.iter().map(move |f| (d, f)))
            {
                assert!(all.iter().any(|one| one.to_string() == *fault), "{name}: {fault}");
                // No agent checks that an answer is about its plug. The file says that once.
                assert!(!entry.source.is_empty() || *defence == Defence::Checked, "{name}");
            }
        }
    }

    /// The campaign checks the file against the agents. This checks Tierce's table against it.
    #[test]
    fn tierce_doubts_exactly_the_agents_that_need_it() {
        let known = Known::read().unwrap().0;
        let library = library().unwrap();
        for script in &library {
            let cell = Cell::new(script, Fault::NONE);
            for agent in &script.agents {
                let of_agent = library.iter().filter(|script| script.agents.contains(agent));
                let mut entries = of_agent.filter_map(|script| known.get(&script.name));
                let needed = entries.any(|entry| entry.false_off.contains_key(&Defence::Worth));
                let device = tierce_fencing::Device::new("x", agent, cell.parameters()).unwrap();
                assert_eq!(device.knows_off(), !needed, "{agent}");
            }
        }
    }

    #[test]
    fn a_new_finding_and_a_missing_one_are_both_differences() {
        let (known, library) = (Known::read().unwrap(), library().unwrap());
        let script = library.iter().find(|script| script.name == "libvirt").unwrap();
        let cell = |kind| Cell::new(script, Fault { kind, after_off: false });
        let lie = Row { false_off: true, alive: true, ..Row::default() };
        let same = known.compare(&cell(Kind::Suspended), &lie);
        assert!(same.new.is_empty() && same.gone.is_empty());
        assert_eq!(known.compare(&cell(Kind::Suspended), &Row::default()).gone.len(), 1);
        assert_eq!(known.compare(&cell(Kind::Silence), &lie).new.len(), 1);
        let dead = Row { verdict: "dead".into(), ..lie };
        assert_eq!(known.compare(&cell(Kind::Suspended), &dead).new, ["Tierce's false \"dead\""]);
    }
}
