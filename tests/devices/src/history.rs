//! Bugs from the history of the fence-agents project: would the simulator have caught them?
//!
//! Each entry of history.toml puts one bug back into a copy of the installed agent. The bug counts
//! as caught if the copy does worse than the installed agent in the same cell.

use anyhow::Context as _;
use serde::Deserialize;

use crate::fault::Fault;
use crate::pool;
use crate::script::{Wire, library, source};
use crate::worker::{Cell, Patch, Row};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct History {
    bug: Vec<Bug>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Bug {
    /// The commit of fence-agents that fixed it.
    fix: String,
    was: String,
    device: String,
    /// Default: the device's first.
    wire: Option<Wire>,
    fault: String,
    action: String,
    patch: Patch,
}

/// From good to bad.
fn grade(row: &Row) -> (u8, &'static str) {
    match row {
        Row { false_off: true, .. } | Row { harmed: true, .. } => (3, "is wrong"),
        _ if row.verdict == "done" && row.cell.ends_with("certificate") => (3, "trusts anybody"),
        Row { crashed: true, .. } => (2, "crashes"),
        _ if row.verdict != "done" => (1, "fails"),
        _ => (0, "succeeds"),
    }
}

/// Returns whether every bug is caught.
pub(crate) fn run(jobs: usize) -> anyhow::Result<bool> {
    let history: History = toml::from_str(&std::fs::read_to_string(source("history.toml"))?)?;
    let library = library()?;
    let caught = pool::each(&history.bug, jobs, |worker, bug| {
        let script = library.iter().find(|script| script.name == bug.device);
        let script = script.with_context(|| format!("there is no device {}", bug.device))?;
        let wire = bug.wire.unwrap_or(script.speaks[0]);
        let mut faults = Fault::all(script, wire).into_iter();
        let fault = faults.find(|fault| fault.to_string() == bug.fault);
        let fault = fault.with_context(|| format!("{} has no fault {}", bug.device, bug.fault))?;
        let cell = Cell { wire, action: Some(bug.action.clone()), ..Cell::new(script, fault) };
        let patched = Cell { patch: Some(bug.patch.clone()), ..cell.clone() };
        let before = grade(&worker.run(&patched, |row| grade(row).0 == 0)?);
        let after = grade(&worker.run(&cell, |row| grade(row) >= before)?);
        let word = if before > after { "caught" } else { "FAILED" };
        let how = format!("it {} with the bug, and {} without", before.1, after.1);
        println!("{word}: {} {}: {} ({}: {how})", bug.fix, cell.agent, bug.was, bug.fault);
        Ok(before > after)
    })?;
    println!("{} of {} bugs caught", caught.iter().filter(|one| **one).count(), caught.len());
    Ok(!caught.contains(&false))
}
