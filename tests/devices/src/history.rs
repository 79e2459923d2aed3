//! Known bugs of fence agents: does the simulator catch them?
//!
//! Each entry of history.toml names one cell. The bug counts as caught if the agent does worse in
//! that cell than in each control. One control is the agent without the bug. The other is the agent
//! with the bug on a healthy device, which shows that the fault makes the difference.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use serde::Deserialize;

use crate::fault::Fault;
use crate::pool::{self, Worker};
use crate::script::{Script, Wire, files, library, source};
use crate::worker::{Cell, Patch, Row};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct History {
    /// Bugs that a commit has fixed.
    bug: Vec<Bug>,
    /// Bugs without a fix.
    alive: Vec<Bug>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Bug {
    /// Unique in its list.
    number: u8,
    class: String,
    /// The commit of fence-agents that fixed it.
    fix: Option<String>,
    was: String,
    /// A file in `files`, or in `history` if the campaign has no use for it.
    device: String,
    /// Default: the device's first.
    wire: Option<Wire>,
    fault: String,
    action: String,
    /// More parameters of the agent.
    #[serde(default)]
    parameters: BTreeMap<String, String>,
    /// How many processes of the agent run at once. Default: 1.
    at_once: Option<usize>,
    /// It puts the bug back into a copy of the installed agent.
    patch: Option<Patch>,
    /// The installed agent is older than the fix, and the patch removes the bug.
    #[serde(default)]
    unfixed: bool,
}

/// How an agent ends, from good to bad.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Grade {
    Success,
    Failure,
    /// The agent has waited in vain, and cannot name a cause.
    Timeout,
    /// An exception that the agent or a library raises on purpose.
    Exception,
    /// A signal, or an exception that only a programming error causes.
    Crash,
    /// A false "off" or success, harm to another machine, or trust in a bad certificate.
    Wrong,
}

impl Grade {
    fn of(row: &Row) -> Self {
        let said = |text: &str| row.calls.iter().any(|call| call.said.contains(text));
        let mistakes = ["AttributeError", "IndexError", "KeyError", "NameError", "TypeError"];
        if row.false_off || row.false_success || row.harmed {
            Self::Wrong
        } else if row.verdict == "done" {
            if row.cell.ends_with("certificate") { Self::Wrong } else { Self::Success }
        } else if row.crashed {
            let on_purpose =
                (said("Error") || said("Exception")) && !mistakes.into_iter().any(said);
            if on_purpose { Self::Exception } else { Self::Crash }
        } else if said("imed out") {
            Self::Timeout
        } else {
            Self::Failure
        }
    }
}

impl Bug {
    /// The cell that shows the bug, and its controls.
    fn cells(&self, scripts: &[Script]) -> anyhow::Result<(Cell, Vec<(&'static str, Cell)>)> {
        let script = scripts.iter().find(|script| script.name == self.device);
        let script = script.with_context(|| format!("there is no device {}", self.device))?;
        let wire = self.wire.unwrap_or(script.speaks[0]);
        let mut faults = Fault::all(script, wire).into_iter();
        let fault = faults.find(|fault| fault.to_string() == self.fault);
        let fault =
            fault.with_context(|| format!("{} has no fault {}", self.device, self.fault))?;
        let mut cell = Cell::new(script, fault);
        cell.script.parameters.extend(self.parameters.clone());
        // Not every agent is written in Python.
        (cell.wire, cell.action, cell.cold) = (wire, Some(self.action.clone()), true);
        cell.at_once = self.at_once.unwrap_or(1);
        let patched = Cell { patch: self.patch.clone(), ..cell.clone() };
        let (bad, good) = if self.unfixed { (cell, patched) } else { (patched, cell) };
        let mut controls = Vec::from_iter(self.patch.is_some().then_some(("without it", good)));
        if fault != Fault::NONE || bad.at_once > 1 {
            let healthy = Cell { fault: Fault::NONE, at_once: 1, ..bad.clone() };
            controls.push(("without the fault", healthy));
        }
        ensure!(!controls.is_empty(), "\"{}\" needs a patch or a fault", self.was);
        Ok((bad, controls))
    }

    fn is_caught(&self, scripts: &[Script], worker: &mut Worker) -> anyhow::Result<bool> {
        let (cell, controls) = self.cells(scripts)?;
        // A fault may make a correct agent fail. Only a patch shows that a failure is the bug.
        let least = if self.patch.is_some() { Grade::Failure } else { Grade::Crash };
        let row = worker.run(&cell, |row| Grade::of(row) < least)?;
        let grade = Grade::of(&row);
        // A patch that breaks the agent's start must not count.
        let mut caught = grade >= least && (self.patch.is_none() || !row.transcript.is_empty());
        let (mut how, mut rows) = (vec![format!("{grade:?} with the bug")], vec![row]);
        for (name, control) in controls {
            let row = worker.run(&control, |row| Grade::of(row) >= grade)?;
            caught &= Grade::of(&row) < grade;
            how.push(format!("{:?} {name}", Grade::of(&row)));
            rows.push(row);
        }
        let Self { number, class, was, fault, .. } = self;
        let (word, agent) = (if caught { "caught" } else { "FAILED" }, &cell.agent);
        let (fix, how) = (self.fix.as_deref().unwrap_or("alive"), how.join(", ").to_lowercase());
        println!("{word}: {number} ({class}; {fix}) {agent}: {was}\n  {fault}: {how}");
        for row in rows.iter().filter(|_| !caught) {
            println!("  {}: {:?} after {:?}", row.cell, row.calls, row.transcript.last());
        }
        Ok(caught)
    }
}

/// Returns whether every bug is caught. `devices` selects some; empty means all.
pub(crate) fn run(devices: &[String], jobs: usize) -> anyhow::Result<bool> {
    let history: History = toml::from_str(&std::fs::read_to_string(source("history.toml"))?)?;
    let mut scripts = library()?;
    for path in files(&source("history"))? {
        scripts.push(Script::read(&path)?);
    }
    let lists = [("fixed", &history.bug), ("alive", &history.alive)];
    let mut bugs = Vec::new();
    for (list, all) in lists {
        let numbers: BTreeSet<_> = all.iter().map(|bug| bug.number).collect();
        ensure!(numbers.len() == all.len(), "history.toml has a number twice");
        let wanted = all.iter().filter(|bug| devices.is_empty() || devices.contains(&bug.device));
        bugs.extend(wanted.map(|bug| (list, bug)));
    }
    ensure!(!bugs.is_empty(), "no bug has this device; see tests/devices/history.toml");
    let results = pool::each(&bugs, jobs, |worker, (list, bug)| {
        Ok((*list, bug.is_caught(&scripts, worker)?))
    })?;
    for (list, _) in lists {
        let count = |caught| results.iter().filter(|one| **one == (list, caught)).count();
        println!("{list}: {} of {} bugs caught", count(true), count(true) + count(false));
    }
    Ok(results.iter().all(|(_, caught)| *caught))
}
