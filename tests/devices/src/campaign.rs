//! The table: agent × device × action × fault.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{bail, ensure};
use clap::Args;

use crate::fault::Fault;
use crate::known::Known;
use crate::results::Results;
use crate::script::{Script, library};
use crate::worker::{Cell, Row};
use crate::{pool, recorded};

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Only these agents.
    #[arg(long, value_delimiter = ',')]
    agent: Vec<String>,
    /// Only these devices, by the names of their files.
    #[arg(long, value_delimiter = ',')]
    device: Vec<String>,
    /// Only these faults.
    #[arg(long, value_delimiter = ',')]
    fault: Vec<String>,
    /// Run the agent alone with this action, and fail for each wrong answer.
    #[arg(long, value_parser = ["status", "off", "reboot", "monitor", "list"])]
    action: Option<String>,
    /// Use this device file instead of those in tests/devices/files.
    #[arg(long)]
    file: Option<PathBuf>,
    /// Only healthy devices, and the serious findings of known.toml.
    #[arg(long)]
    quick: bool,
    /// Append each result to this file as a line of JSON, and skip the cells that it has already.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Start a new Python for each call of an agent. That takes several times the CPU.
    #[arg(long)]
    cold: bool,
    /// Show each call of the agent, and what the device heard and said.
    #[arg(long)]
    verbose: bool,
}

fn cells(options: &Options, known: &Known) -> anyhow::Result<Vec<Cell>> {
    let scripts = match &options.file {
        Some(path) => vec![Script::read(path)?],
        None => library()?,
    };
    let mut cells = Vec::new();
    for script in &scripts {
        let (cold, action) = (options.cold, options.action.clone());
        let first = Cell { action, cold, ..Cell::new(script, Fault::NONE) };
        let faults = Fault::all(script, first.wire).into_iter();
        cells.extend(faults.map(|fault| Cell { fault, ..first.clone() }));
        let agents = script.agents[1..].iter().cloned();
        cells.extend(agents.map(|agent| Cell { agent, ..first.clone() }));
        cells.extend(script.speaks[1..].iter().map(|&wire| Cell { wire, ..first.clone() }));
    }
    all_exist("agent", &options.agent, cells.iter().map(|cell| cell.agent.clone()))?;
    all_exist("device", &options.device, cells.iter().map(|cell| cell.script.name.clone()))?;
    all_exist("fault", &options.fault, cells.iter().map(|cell| cell.fault.to_string()))?;
    let among = |wanted: &[String], name: &String| wanted.is_empty() || wanted.contains(name);
    cells.retain(|cell| {
        among(&options.agent, &cell.agent)
            && among(&options.device, &cell.script.name)
            && among(&options.fault, &cell.fault.to_string())
            && (!options.quick || cell.fault == Fault::NONE || known.is_serious(cell))
    });
    ensure!(!cells.is_empty(), "no device has this agent and fault; see docs/fence-simulator.md");
    Ok(cells)
}

/// A misspelt name must not shorten a run silently.
fn all_exist(
    what: &str,
    names: &[String],
    all: impl Iterator<Item = String>,
) -> anyhow::Result<()> {
    let all: BTreeSet<_> = all.collect();
    if let Some(name) = names.iter().find(|name| !all.contains(*name)) {
        bail!("there is no {what} {name}; choose from: {}", Vec::from_iter(all).join(", "));
    }
    Ok(())
}

/// Returns whether all results agree with known.toml.
pub(crate) fn run(options: &Options, jobs: usize) -> anyhow::Result<bool> {
    if let Some(script) = options.file.as_deref().map(Script::read).transpose()?
        && script.rules.iter().all(|rule| rule.does.is_none())
    {
        let plain = options.json.is_none() && options.fault.iter().all(|fault| fault == "none");
        ensure!(plain, "no rule of this file switches, so it has no faults and no results");
        return recorded::play(&script);
    }
    let known = Known::read()?;
    let cells = cells(options, &known)?;
    let mut kept = Results::open(options.json.as_deref())?;
    let left: Vec<_> = cells.iter().filter(|cell| !kept.rows.contains_key(&cell.name())).collect();
    let action = options.action.as_deref().unwrap_or("off");
    let done = AtomicUsize::new(0);
    let new = pool::each(&left, jobs, |worker, cell| {
        // An agent that never ran says nothing false. That must not count as a result.
        let ran = |row: &Row| row.calls.iter().any(|call| call.action == action);
        let incomplete = |row: &Row| !ran(row) || !known.compare(cell, row).gone.is_empty();
        let mut row = worker.run(cell, incomplete)?;
        ensure!(ran(&row), "the agent did not start in {}: {:?}", row.cell, row.calls);
        if options.verbose {
            println!("{}: {}\n  {}", row.cell, row.verdict, row.dialogue());
        }
        row.transcript = Vec::new();
        kept.keep(&row)?;
        let done = done.fetch_add(1, Ordering::Relaxed) + 1;
        if done.is_multiple_of(50) {
            eprintln!("{done} of {} cells", left.len());
        }
        Ok((row.cell.clone(), row))
    })?;
    kept.rows.extend(new);
    let results: Vec<_> = cells.iter().map(|cell| (cell, &kept.rows[&cell.name()])).collect();
    table(&results);
    let mut agrees = true;
    for (cell, row) in results {
        let difference = known.compare(cell, row);
        let new = difference.new.iter().map(|what| ("was not expected", what));
        for (how, what) in new.chain(difference.gone.iter().map(|what| ("was not found", what))) {
            println!("FAILED: {}: {what} {how}", row.cell);
            agrees = false;
        }
    }
    if !agrees {
        println!("To see a cell, add: --verbose --device DEVICE --fault FAULT");
    }
    Ok(agrees)
}

fn table(results: &[(&Cell, &Row)]) {
    let line = |device: &str, agent: &str, rows: &[&(&Cell, &Row)]| {
        let count = |is: fn(&Row) -> bool| rows.iter().filter(|(_, row)| is(row)).count();
        let calls = rows.iter().flat_map(|(_, row)| &row.calls);
        println!(
            "{device:<20} {agent:<22} {:>5} {:>5} {:>6} {:>7} {:>9} {:>10} {:>4}",
            rows.len(),
            calls.filter(|call| call.action != "metadata").count(),
            count(|row| row.verdict == "dead" && !row.alive),
            count(|row| row.crashed),
            count(|row| row.false_off),
            count(Row::false_dead),
            count(|row| row.harmed),
        );
    };
    let columns = "cells calls proofs crashes false-off false-dead harm";
    println!("{:<20} {:<22} {columns}", "device", "agent");
    let pairs = results.iter().map(|(cell, _)| (&cell.script.name, &cell.agent));
    for pair in pairs.collect::<BTreeSet<_>>() {
        let rows = results.iter().filter(|(cell, _)| (&cell.script.name, &cell.agent) == pair);
        line(pair.0, pair.1, &rows.collect::<Vec<_>>());
    }
    line("all", "", &results.iter().collect::<Vec<_>>());
}
