//! Runs the test matrix of fence agents, devices, actions and faults. Each combination is one
//! `TestCase`, which the output and the documentation call a *cell*.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{bail, ensure};
use clap::Args;

use crate::fault::DeviceFault;
use crate::known::KnownFindings;
use crate::results::CaseResultStore;
use crate::script::{DeviceScript, load_all_device_scripts};
use crate::worker::{CaseResult, TestCase};
use crate::{pool, recorded};

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Test only these fence agents.
    #[arg(long, value_delimiter = ',')]
    agent: Vec<String>,
    /// Test only these devices, given by file name without the extension.
    #[arg(long, value_delimiter = ',')]
    device: Vec<String>,
    /// Inject only these faults.
    #[arg(long, value_delimiter = ',')]
    fault: Vec<String>,
    /// Run only this agent action, without Tierce's fencer, and fail on any wrong result.
    #[arg(long, value_parser = ["status", "off", "reboot", "monitor", "list"])]
    action: Option<String>,
    /// Use this device file instead of those in tests/devices/files.
    #[arg(long)]
    file: Option<PathBuf>,
    /// Test only healthy devices and the serious findings of known.toml.
    #[arg(long)]
    quick: bool,
    /// Append each result to this file as a line of JSON, and skip cells that are already in it.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Start a new Python for each call of an agent. That takes several times the CPU.
    #[arg(long)]
    cold: bool,
    /// Show each call of the agent, and the device's requests and responses.
    #[arg(long)]
    verbose: bool,
}

fn select_test_cases(options: &Options, known: &KnownFindings) -> anyhow::Result<Vec<TestCase>> {
    let scripts = match &options.file {
        Some(path) => vec![DeviceScript::read(path)?],
        None => load_all_device_scripts()?,
    };
    let mut cases = Vec::new();
    for script in &scripts {
        let (cold, action) = (options.cold, options.action.clone());
        let base =
            TestCase { action, cold_start: cold, ..TestCase::new(script, DeviceFault::NONE) };
        let faults = DeviceFault::all_applicable(script, base.transport).into_iter();
        cases.extend(faults.map(|fault| TestCase { fault, ..base.clone() }));
        let agents = script.agents[1..].iter().cloned();
        cases.extend(agents.map(|agent| TestCase { agent, ..base.clone() }));
        cases.extend(
            script.transports[1..].iter().map(|&transport| TestCase { transport, ..base.clone() }),
        );
    }
    reject_unknown_filter_names(
        "agent",
        &options.agent,
        cases.iter().map(|case| case.agent.clone()),
    )?;
    reject_unknown_filter_names(
        "device",
        &options.device,
        cases.iter().map(|case| case.script.name.clone()),
    )?;
    reject_unknown_filter_names(
        "fault",
        &options.fault,
        cases.iter().map(|case| case.fault.to_string()),
    )?;
    let passes_filter =
        |filter: &[String], name: &String| filter.is_empty() || filter.contains(name);
    cases.retain(|case| {
        passes_filter(&options.agent, &case.agent)
            && passes_filter(&options.device, &case.script.name)
            && passes_filter(&options.fault, &case.fault.to_string())
            && (!options.quick
                || case.fault == DeviceFault::NONE
                || known.expects_serious_finding(case))
    });
    ensure!(
        !cases.is_empty(),
        "no device has this agent and fault; see docs/how-to/fence-simulator.md"
    );
    Ok(cases)
}

/// Fails if one of `names` is not in `available`, so that a misspelt filter cannot silently skip
/// test cases.
fn reject_unknown_filter_names(
    kind: &str,
    names: &[String],
    available: impl Iterator<Item = String>,
) -> anyhow::Result<()> {
    let available: BTreeSet<_> = available.collect();
    if let Some(name) = names.iter().find(|name| !available.contains(*name)) {
        bail!("there is no {kind} {name}; choose from: {}", Vec::from_iter(available).join(", "));
    }
    Ok(())
}

/// Returns `true` if all results match known.toml.
pub(crate) fn run(options: &Options, jobs: usize) -> anyhow::Result<bool> {
    if let Some(script) = options.file.as_deref().map(DeviceScript::read).transpose()?
        && script.rules.iter().all(|rule| rule.switch_action.is_none())
    {
        let plain = options.json.is_none() && options.fault.iter().all(|fault| fault == "none");
        ensure!(plain, "--fault and --json need a device file with a rule that switches power");
        return recorded::run_read_only_actions(&script);
    }
    let known = KnownFindings::load()?;
    let cases = select_test_cases(options, &known)?;
    let mut store = CaseResultStore::open(options.json.as_deref())?;
    let remaining: Vec<_> = cases
        .iter()
        .filter(|case| !store.results_by_case_name.contains_key(&case.name()))
        .collect();
    let action = options.action.as_deref().unwrap_or("off");
    let completed = AtomicUsize::new(0);
    let new = pool::map_in_parallel_sandboxes(&remaining, jobs, |worker, case| {
        // Require that the agent ran. Otherwise it could not report a false result, and the test
        // case would pass without testing anything.
        let ran = |result: &CaseResult| result.calls.iter().any(|call| call.action == action);
        let incomplete = |result: &CaseResult| {
            !ran(result) || !known.diff_against_result(case, result).missing.is_empty()
        };
        let mut result = worker.run_with_retry(case, incomplete)?;
        ensure!(
            ran(&result),
            "the agent did not start in {}: {:?}",
            result.case_name,
            result.calls
        );
        if options.verbose {
            println!("{}: {}\n  {}", result.case_name, result.verdict, result.format_transcript());
        }
        result.transcript = Vec::new();
        store.append_to_file(&result)?;
        let completed = completed.fetch_add(1, Ordering::Relaxed) + 1;
        if completed.is_multiple_of(50) {
            eprintln!("{completed} of {} cells", remaining.len());
        }
        Ok((result.case_name.clone(), result))
    })?;
    store.results_by_case_name.extend(new);
    let results: Vec<_> =
        cases.iter().map(|case| (case, &store.results_by_case_name[&case.name()])).collect();
    print_summary(&results);
    let mut agrees = true;
    for (case, result) in results {
        let difference = known.diff_against_result(case, result);
        let new = difference.unexpected.iter().map(|finding| ("was not expected", finding));
        for (problem, finding) in
            new.chain(difference.missing.iter().map(|finding| ("was not found", finding)))
        {
            println!("FAILED: {}: {finding} {problem}", result.case_name);
            agrees = false;
        }
    }
    if !agrees {
        println!("To see a cell, add: --verbose --device DEVICE --fault FAULT");
    }
    Ok(agrees)
}

fn print_summary(results: &[(&TestCase, &CaseResult)]) {
    let print_row = |device: &str, agent: &str, rows: &[&(&TestCase, &CaseResult)]| {
        let count = |predicate: fn(&CaseResult) -> bool| {
            rows.iter().filter(|(_, result)| predicate(result)).count()
        };
        let calls = rows.iter().flat_map(|(_, result)| &result.calls);
        println!(
            "{device:<20} {agent:<22} {:>5} {:>5} {:>6} {:>7} {:>9} {:>10} {:>4}",
            rows.len(),
            calls.filter(|call| call.action != "metadata").count(),
            count(|result| result.verdict == "dead" && !result.target_alive),
            count(|result| result.agent_crashed),
            count(|result| result.false_off),
            count(CaseResult::has_false_dead_verdict),
            count(|result| result.switched_other_plug),
        );
    };
    let columns = "cells calls proofs crashes false-off false-dead harm";
    println!("{:<20} {:<22} {columns}", "device", "agent");
    let pairs = results.iter().map(|(case, _)| (&case.script.name, &case.agent));
    for pair in pairs.collect::<BTreeSet<_>>() {
        let rows = results.iter().filter(|(case, _)| (&case.script.name, &case.agent) == pair);
        print_row(pair.0, pair.1, &rows.collect::<Vec<_>>());
    }
    print_row("all", "", &results.iter().collect::<Vec<_>>());
}
