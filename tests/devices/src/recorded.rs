//! Tests `tierce fence record`: records each simulated device, then checks that the same agent can
//! fence a machine using only the recording.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Error, ensure};
use tierce_fencing::AgentDirs;
use tierce_fencing::record::{Recording, RecordingTarget};

use crate::fault::Fault;
use crate::pool::{self, Worker};
use crate::script::{DeviceScript, DeviceTransport, load_device_library};
use crate::worker::{AGENT_DIR, AgentCall, CaseResult, TestCase};

/// A pseudo action that makes the worker record the device instead of fencing.
pub(crate) const RECORD_ACTION: &str = "record";
/// Used wherever any password is accepted, that is, except for ssh and IPMI. It must not appear in
/// a recording.
const CANARY_PASSWORD: &str = "hunter2";

/// Runs inside the sandbox. The recording is returned as the output of the result's only call.
pub(crate) async fn record_device(cell: &TestCase, plug: &str) -> anyhow::Result<CaseResult> {
    let mut parameters = cell.agent_parameters();
    if !matches!(cell.transport, DeviceTransport::Ssh | DeviceTransport::Ipmi)
        && !cell.script.parameters.contains_key("password")
    {
        parameters.insert("password".to_owned(), CANARY_PASSWORD.to_owned());
    }
    // The simulator gives all agents the same parameters. The recorder refuses unknown ones.
    let mut agent = Command::new(Path::new(AGENT_DIR).join(&cell.agent));
    let metadata = String::from_utf8(agent.args(["-o", "metadata"]).output()?.stdout)?;
    // An agent with `port_as_ip` has no plugs. Redfish names its system in another parameter.
    if cell.script.plugs.len() > 1 && !metadata.contains("port_as_ip") {
        parameters.insert("plug".to_owned(), plug.to_owned());
    }
    parameters.retain(|name, _| metadata.contains(&format!("<parameter name=\"{name}\"")));
    let subject =
        RecordingTarget::new(&cell.agent, &Vec::from_iter(parameters)).map_err(Error::msg)?;
    let dirs = AgentDirs { fence_agents: AGENT_DIR.into(), ..AgentDirs::default() };
    let (verdict, output) = match subject.record(&dirs, true, &[], |_, _| {}).await {
        Ok(Recording { fault: None, device_file: text, .. }) => ("done", text),
        Ok(Recording { fault: Some(fault), .. }) => ("failed", fault),
        Err(failure) => ("failed", failure.message),
    };
    let calls = vec![AgentCall { action: RECORD_ACTION.to_owned(), output, target_alive: true }];
    Ok(CaseResult { calls, verdict: verdict.to_owned(), ..CaseResult::default() })
}

fn check_round_trip(
    worker: &mut Worker,
    script: &DeviceScript,
    verbose: bool,
) -> anyhow::Result<()> {
    let cell =
        TestCase { action: Some(RECORD_ACTION.to_owned()), ..TestCase::new(script, Fault::NONE) };
    let row = worker.run_with_retry(&cell, |row| row.verdict != "done")?;
    let text = &row.calls.first().context("no call")?.output;
    ensure!(row.verdict == "done", "not recorded: {text}");
    if verbose {
        println!("# {}\n{text}", script.name);
    }
    ensure!(!text.contains(CANARY_PASSWORD), "the recording leaks the password");
    let fenced = |row: &CaseResult| row.verdict == "dead" && !row.target_alive && !row.stays_off;
    let copy = TestCase::new(&DeviceScript::parse(&script.name, text)?, Fault::NONE);
    let row = worker.run_with_retry(&copy, |row| !fenced(row))?;
    let last: Vec<_> = row.transcript.iter().rev().take(4).collect();
    ensure!(fenced(&row), "fencing failed on the recording: {:?} {last:?}", row.calls);
    Ok(())
}

/// Returns `true` if every named device passes the round trip. Empty `names` selects all devices.
pub(crate) fn run(names: &[String], verbose: bool, jobs: usize) -> anyhow::Result<bool> {
    let mut scripts = load_device_library()?;
    scripts.retain(|script| {
        (names.is_empty() || names.contains(&script.name))
            && !script.agents[0].starts_with("fence_tierce_")
    });
    ensure!(scripts.len() >= names.len(), "a device is not in tests/devices/files");
    let passed = pool::map_parallel(&scripts, jobs, |worker, script| {
        let result = check_round_trip(worker, script, verbose);
        Ok(result.inspect_err(|reason| println!("FAILED: {}: {reason:#}", script.name)).is_ok())
    })?;
    let count = passed.iter().filter(|ok| **ok).count();
    println!("{count} of {} recordings can take their device's place", passed.len());
    Ok(count == passed.len())
}

/// For a file without switching rules. Returns `true` if `monitor` and `status` both succeed.
pub(crate) fn check_read_only_device(script: &DeviceScript) -> anyhow::Result<bool> {
    println!("This file has no rule that switches, so the agent only reads it.");
    let outcomes = pool::map_parallel(&["monitor", "status"], 1, |worker, action| {
        let cell =
            TestCase { action: Some((*action).to_owned()), ..TestCase::new(script, Fault::NONE) };
        let row = worker.run_with_retry(&cell, |row| row.verdict != "done")?;
        let output = row.calls.iter().map(|call| &call.output).chain(&row.transcript);
        println!("{action}: {}", row.verdict);
        output.filter(|line| !line.is_empty()).for_each(|line| println!("  {line}"));
        Ok(row.verdict == "done")
    })?;
    Ok(!outcomes.contains(&false))
}
