//! Tests `tierce fence record`: each simulated device is recorded, and the recording takes its
//! place. The same agent must then fence a machine on it.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Error, ensure};
use tierce_fencing::Folders;
use tierce_fencing::record::{Recording, Subject};

use crate::fault::Fault;
use crate::pool::{self, Worker};
use crate::script::{Script, Wire, library};
use crate::worker::{AGENTS, Call, Cell, Row};

/// The action of a cell that records its device.
pub(crate) const ACTION: &str = "record";
/// Only ssh and IPMI check a password. All other devices get this one, which must not show.
const PASSWORD: &str = "hunter2";

/// In the sandbox. The row's only call has the text of the file.
pub(crate) async fn record(cell: &Cell, plug: &str) -> anyhow::Result<Row> {
    let mut parameters = cell.parameters();
    if !matches!(cell.wire, Wire::Ssh | Wire::Ipmi)
        && !cell.script.parameters.contains_key("password")
    {
        parameters.insert("password".to_owned(), PASSWORD.to_owned());
    }
    // The simulator gives all agents the same parameters. The recorder refuses unknown ones.
    let mut agent = Command::new(Path::new(AGENTS).join(&cell.agent));
    let described = String::from_utf8(agent.args(["-o", "metadata"]).output()?.stdout)?;
    // An agent with `port_as_ip` has no plugs. Redfish names its system in another parameter.
    if cell.script.plugs.len() > 1 && !described.contains("port_as_ip") {
        parameters.insert("plug".to_owned(), plug.to_owned());
    }
    parameters.retain(|name, _| described.contains(&format!("<parameter name=\"{name}\"")));
    let subject = Subject::new(&cell.agent, &Vec::from_iter(parameters)).map_err(Error::msg)?;
    let folders = Folders { fence: AGENTS.into(), ..Folders::default() };
    let (verdict, said) = match subject.record(&folders, true, &[], |_, _| {}).await {
        Ok(Recording { fault: None, text, .. }) => ("done", text),
        Ok(Recording { fault: Some(fault), .. }) => ("failed", fault),
        Err(failure) => ("failed", failure.said),
    };
    let calls = vec![Call { action: ACTION.to_owned(), said, alive: true }];
    Ok(Row { calls, verdict: verdict.to_owned(), ..Row::default() })
}

fn round_trip(worker: &mut Worker, script: &Script, verbose: bool) -> anyhow::Result<()> {
    let cell = Cell { action: Some(ACTION.to_owned()), ..Cell::new(script, Fault::NONE) };
    let row = worker.run(&cell, |row| row.verdict != "done")?;
    let text = &row.calls.first().context("no call")?.said;
    ensure!(row.verdict == "done", "not recorded: {text}");
    if verbose {
        println!("# {}\n{text}", script.name);
    }
    ensure!(!text.contains(PASSWORD), "the file has the password");
    let fenced = |row: &Row| row.verdict == "dead" && !row.alive && !row.stays_off;
    let copy = Cell::new(&Script::parse(&script.name, text)?, Fault::NONE);
    let row = worker.run(&copy, |row| !fenced(row))?;
    let last: Vec<_> = row.transcript.iter().rev().take(4).collect();
    ensure!(fenced(&row), "no fencing on the recording: {:?} {last:?}", row.calls);
    Ok(())
}

/// Returns whether each of these devices survives the round trip. No names: all devices.
pub(crate) fn run(names: &[String], verbose: bool, jobs: usize) -> anyhow::Result<bool> {
    let mut scripts = library()?;
    scripts.retain(|script| {
        (names.is_empty() || names.contains(&script.name))
            && !script.agents[0].starts_with("fence_tierce_")
    });
    ensure!(scripts.len() >= names.len(), "a device is not in tests/devices/files");
    let passed = pool::each(&scripts, jobs, |worker, script| {
        let result = round_trip(worker, script, verbose);
        Ok(result.inspect_err(|why| println!("FAILED: {}: {why:#}", script.name)).is_ok())
    })?;
    let count = passed.iter().filter(|one| **one).count();
    println!("{count} of {} recordings can take their device's place", passed.len());
    Ok(count == passed.len())
}

/// Plays a file in which nothing switches. Returns whether the agent can read it.
pub(crate) fn play(script: &Script) -> anyhow::Result<bool> {
    println!("This file has no rule that switches, so the agent only reads it.");
    let read = pool::each(&["monitor", "status"], 1, |worker, action| {
        let cell = Cell { action: Some((*action).to_owned()), ..Cell::new(script, Fault::NONE) };
        let row = worker.run(&cell, |row| row.verdict != "done")?;
        let said = row.calls.iter().map(|call| &call.said).chain(&row.transcript);
        println!("{action}: {}", row.verdict);
        said.filter(|line| !line.is_empty()).for_each(|line| println!("  {line}"));
        Ok(row.verdict == "done")
    })?;
    Ok(!read.contains(&false))
}
