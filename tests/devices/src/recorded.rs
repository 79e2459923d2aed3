//! Tests `tierce fence record`: records each simulated device, then checks that the same agent can
//! fence a machine using only the recording.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Error, ensure};
use tierce_fencing::AgentDirs;
use tierce_fencing::record::{Recording, RecordingTarget};

use crate::fault::DeviceFault;
use crate::pool::{self, SandboxWorker};
use crate::script::{DeviceScript, DeviceTransport, load_all_device_scripts};
use crate::worker::{AgentCall, CaseResult, SANDBOX_AGENT_DIR, TestCase};

/// A pseudo action that makes the worker record the device instead of fencing.
pub(crate) const RECORD_ACTION: &str = "record";
/// A recognizable password that must not leak into a recording. It is not used with ssh and IPMI,
/// whose servers check the password, or if the device file sets its own.
const CANARY_PASSWORD: &str = "hunter2";

/// Runs inside the sandbox. The recording is returned as the output of the result's only call.
pub(crate) async fn record_device_file(case: &TestCase, plug: &str) -> anyhow::Result<CaseResult> {
    let mut parameters = case.agent_parameters();
    if !matches!(case.transport, DeviceTransport::Ssh | DeviceTransport::Ipmi)
        && !case.script.parameters.contains_key("password")
    {
        parameters.insert("password".to_owned(), CANARY_PASSWORD.to_owned());
    }
    // Read the agent's metadata to learn which parameters it accepts. The simulator gives all
    // agents the same parameters, but the recorder refuses those that the agent does not declare.
    let mut agent = Command::new(Path::new(SANDBOX_AGENT_DIR).join(&case.agent));
    let metadata = String::from_utf8(agent.args(["-o", "metadata"]).output()?.stdout)?;
    // An agent that declares `port_as_ip` takes no plug. Redfish is such an agent even if it has
    // several systems, because it selects one with another parameter.
    if case.script.plugs.len() > 1 && !metadata.contains("port_as_ip") {
        parameters.insert("plug".to_owned(), plug.to_owned());
    }
    parameters.retain(|name, _| metadata.contains(&format!("<parameter name=\"{name}\"")));
    let target =
        RecordingTarget::new(&case.agent, &Vec::from_iter(parameters)).map_err(Error::msg)?;
    let dirs = AgentDirs { fence_agents: SANDBOX_AGENT_DIR.into(), ..AgentDirs::default() };
    let (verdict, output) = match target.record(&dirs, true, &[], |_, _| {}).await {
        Ok(Recording { power_state_warning: None, device_file_toml: text, .. }) => ("done", text),
        Ok(Recording { power_state_warning: Some(fault), .. }) => ("failed", fault),
        Err(failure) => ("failed", failure.message),
    };
    let calls = vec![AgentCall { action: RECORD_ACTION.to_owned(), output, target_alive: true }];
    Ok(CaseResult { calls, verdict: verdict.to_owned(), ..CaseResult::default() })
}

fn record_and_fence_with_recording(
    worker: &mut SandboxWorker,
    script: &DeviceScript,
    verbose: bool,
) -> anyhow::Result<()> {
    let case = TestCase {
        action: Some(RECORD_ACTION.to_owned()),
        ..TestCase::new(script, DeviceFault::NONE)
    };
    let result = worker.run_with_retry(&case, |result| result.verdict != "done")?;
    let text = &result.calls.first().context("no call")?.output;
    ensure!(result.verdict == "done", "not recorded: {text}");
    if verbose {
        println!("# {}\n{text}", script.name);
    }
    ensure!(!text.contains(CANARY_PASSWORD), "the recording leaks the password");
    let fenced =
        |result: &CaseResult| result.verdict == "dead" && !result.target_alive && !result.stays_off;
    let copy = TestCase::new(&DeviceScript::parse(&script.name, text)?, DeviceFault::NONE);
    let result = worker.run_with_retry(&copy, |result| !fenced(result))?;
    let last: Vec<_> = result.transcript.iter().rev().take(4).collect();
    ensure!(fenced(&result), "fencing failed on the recording: {:?} {last:?}", result.calls);
    Ok(())
}

/// Records each device in `names`, or all devices if it is empty, except those of Tierce's own
/// agents. Returns `true` if a machine can be fenced with every recording.
pub(crate) fn run(names: &[String], verbose: bool, jobs: usize) -> anyhow::Result<bool> {
    let mut scripts = load_all_device_scripts()?;
    scripts.retain(|script| {
        (names.is_empty() || names.contains(&script.name))
            && !script.agents[0].starts_with("fence_tierce_")
    });
    ensure!(scripts.len() >= names.len(), "a device is not in tests/devices/files");
    let passed = pool::map_in_parallel_sandboxes(&scripts, jobs, |worker, script| {
        let result = record_and_fence_with_recording(worker, script, verbose);
        Ok(result.inspect_err(|reason| println!("FAILED: {}: {reason:#}", script.name)).is_ok())
    })?;
    let count = passed.iter().filter(|ok| **ok).count();
    println!("{count} of {} recordings can take their device's place", passed.len());
    Ok(count == passed.len())
}

/// Tests a device file that has no rule to switch power. Returns `true` if the agent's `monitor`
/// and `status` actions both succeed.
pub(crate) fn run_read_only_actions(script: &DeviceScript) -> anyhow::Result<bool> {
    println!("This file has no rule that switches, so the agent only reads it.");
    let outcomes = pool::map_in_parallel_sandboxes(&["monitor", "status"], 1, |worker, action| {
        let case = TestCase {
            action: Some((*action).to_owned()),
            ..TestCase::new(script, DeviceFault::NONE)
        };
        let result = worker.run_with_retry(&case, |result| result.verdict != "done")?;
        let output = result.calls.iter().map(|call| &call.output).chain(&result.transcript);
        println!("{action}: {}", result.verdict);
        output.filter(|line| !line.is_empty()).for_each(|line| println!("  {line}"));
        Ok(result.verdict == "done")
    })?;
    Ok(!outcomes.contains(&false))
}
