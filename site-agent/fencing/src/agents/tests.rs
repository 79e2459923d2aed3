//! Tests of the input that agents receive and of the parsing of their output.

use std::sync::Arc;
use std::time::Instant;

use tierce_tests::fuzz;

use super::*;
use crate::core::{OperationId, PowerState};
use crate::device::Device;
use crate::metadata::AgentMetadata;

fn sample_command(agent: &str, action: AgentAction) -> DeviceCommand {
    let parameters = [("ip", "192.0.2.1"), ("password", "hunter2"), ("pcmk_host_map", "n1:3")];
    let device = Arc::new(Device::new("d", agent, parameters).unwrap());
    let metadata =
        AgentMetadata { parameter_names: ["port".to_owned()].into(), ..Default::default() };
    DeviceCommand {
        id: OperationId(1),
        device,
        action,
        node: Some("n1".into()),
        plug: "3".to_owned(),
        metadata: Some(Arc::new(metadata)),
        deadline: Instant::now(),
    }
}

fn exited_with(code: i32, stdout: &str, stderr: &str) -> ProcessOutput {
    ProcessOutput {
        exit: ProcessExit::Exited(code),
        stdout: stdout.into(),
        stderr: stderr.into(),
        is_stdout_truncated: false,
    }
}

fn failure_kind(response: &DeviceResponse) -> FailureKind {
    let DeviceResponse::Failed(failure) = response else { panic!("{response:?}") };
    failure.kind
}

#[test]
fn fence_agent_uses_stdin_and_plugin_uses_environment() {
    let dirs = AgentDirs::default();
    let invocation =
        fence::build_invocation(&dirs, "fence_x", &sample_command("fence_x", AgentAction::Off));
    assert_eq!(
        invocation.stdin,
        "ip=192.0.2.1\npassword=hunter2\nnodename=n1\nport=3\naction=off\n"
    );
    assert!(invocation.arguments.is_empty());
    let invocation =
        fence::build_invocation(&dirs, "fence_x", &sample_command("fence_x", AgentAction::List));
    assert_eq!(invocation.stdin, "ip=192.0.2.1\npassword=hunter2\naction=list\n");

    let invocation =
        external::build_invocation(&dirs, "x", &sample_command("external/x", AgentAction::Reboot))
            .unwrap();
    assert_eq!(invocation.arguments, ["reset", "3"]);
    assert!(invocation.environment.contains(&("password".to_owned(), "hunter2".to_owned())));
}

#[test]
fn power_state_requires_matching_exit_code_and_output() {
    let command = sample_command("fence_x", AgentAction::Status);
    let interpret = |code, stdout| interpret_output(&command, &exited_with(code, stdout, ""));
    assert_eq!(interpret(2, "Status: OFF\n"), DeviceResponse::Power(PowerState::Off));
    assert_eq!(interpret(0, "Status: ON\n"), DeviceResponse::Power(PowerState::On));
    for (code, stdout) in
        [(2, ""), (0, ""), (0, "Status: OFF"), (2, "Status: ON"), (2, "Status: ON\nStatus: OFF")]
    {
        assert_eq!(failure_kind(&interpret(code, stdout)), FailureKind::Broken, "{code} {stdout}");
    }
    let python = "/usr/bin/python3: can't open file '/usr/sbin/fence_x': No such file or directory";
    let response = super::interpret_output(&command, &exited_with(2, "", python));
    assert_eq!(failure_kind(&response), FailureKind::Broken);
}

#[test]
fn failures_are_classified_by_message_and_redacted() {
    let command = sample_command("fence_x", AgentAction::Off);
    for (stderr, expected) in [
        ("2026-01-01 1:1:1,1 ERROR: Unable to connect/login to fencing device\n\n", "credentials"),
        ("x ERROR: Connection timed out", "unreachable"),
        ("x ERROR: Failed: Timed out waiting to power OFF", "verify-failed"),
        (
            "x ERROR: Failed: Unable to obtain correct plug status or plug is not available",
            "no-reading",
        ),
        ("ERROR: [no-such-plug] there is no outlet 9", "no-such-plug"),
        ("ERROR: [nonsense] what", "no-reading"),
        ("", "no-reading"),
    ] {
        assert_eq!(
            failure_kind(&interpret_output(&command, &exited_with(1, "", stderr))).as_str(),
            expected,
            "{stderr}"
        );
    }
    let response = interpret_output(&command, &exited_with(1, "", "tool -P hunter2 failed"));
    assert!(!format!("{response:?}").contains("hunter2"), "{response:?}");
}

#[test]
fn list_output_parses_to_plugs_or_none() {
    let command = sample_command("fence_x", AgentAction::List);
    let interpret = |stdout| interpret_output(&command, &exited_with(0, stdout, ""));
    let DeviceResponse::PlugList(Some(plugs)) = interpret("1,n1\n2,\nvm-3\n") else { panic!() };
    assert_eq!(plugs.iter().map(String::as_str).collect::<Vec<_>>(), ["1", "2", "n1", "vm-3"]);
    assert_eq!(interpret("N/A\n"), DeviceResponse::PlugList(None));
    assert_eq!(
        interpret("NOTICE: List option is not working on this device yet\n"),
        DeviceResponse::PlugList(None)
    );
}

#[test]
fn fuzzed_output_never_panics_or_yields_false_off() {
    let samples: Vec<Vec<u8>> = [
        "Status: OFF\n",
        "Status: ON\n",
        "1,n1\n2,n2\n",
        "2026-01-01 ERROR: [credentials] no\n",
        "<resource-agent name=\"a\" shortdesc=\"b\"><actions><action \
         name=\"off\"/></actions></resource-agent>",
    ]
    .map(|text| text.as_bytes().to_vec())
    .into();
    let commands: Vec<DeviceCommand> = AgentAction::ALL
        .into_iter()
        .flat_map(|action| {
            [sample_command("fence_x", action), sample_command("external/x", action)]
        })
        .collect();
    bolero::check!().for_each(|bytes: &[u8]| {
        for input in fuzz::raw_and_mutated(&samples, bytes) {
            let text = String::from_utf8_lossy(&input).into_owned();
            for command in &commands {
                for code in [0, 1, 2] {
                    let response = interpret_output(command, &exited_with(code, &text, &text));
                    let off = response == DeviceResponse::Power(PowerState::Off);
                    assert!(!off || code == 2 && text.contains("Status: OFF"));
                }
            }
        }
    });
}
