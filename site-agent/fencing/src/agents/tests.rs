//! What agents are told, and how their answers are read.

use std::sync::Arc;
use std::time::Instant;

use tierce_tests::fuzz;

use super::*;
use crate::core::{Id, Power};
use crate::description::Description;
use crate::device::Device;

fn order(agent: &str, verb: Verb) -> Order {
    let parameters = [("ip", "192.0.2.1"), ("password", "hunter2"), ("pcmk_host_map", "n1:3")];
    let device = Arc::new(Device::new("d", agent, parameters).unwrap());
    let description = Description { parameters: ["port".to_owned()].into(), ..Default::default() };
    Order {
        id: Id(1),
        device,
        verb,
        node: Some("n1".into()),
        plug: "3".to_owned(),
        description: Some(Arc::new(description)),
        until: Instant::now(),
    }
}

fn ran(code: i32, stdout: &str, stderr: &str) -> Ran {
    Ran { end: End::Exited(code), stdout: stdout.into(), stderr: stderr.into(), cut: false }
}

fn kind(answer: &Answer) -> FailureKind {
    let Answer::Failed(failure) = answer else { panic!("{answer:?}") };
    failure.kind
}

#[test]
fn a_fence_agent_reads_its_orders_from_stdin_and_a_plug_in_from_its_environment() {
    let folders = Folders::default();
    let call = fence::call(&folders, "fence_x", &order("fence_x", Verb::Off));
    assert_eq!(call.input, "ip=192.0.2.1\npassword=hunter2\nnodename=n1\nport=3\naction=off\n");
    assert!(call.arguments.is_empty());
    let call = fence::call(&folders, "fence_x", &order("fence_x", Verb::List));
    assert_eq!(call.input, "ip=192.0.2.1\npassword=hunter2\naction=list\n");

    let call = external::call(&folders, "x", &order("external/x", Verb::Reboot)).unwrap();
    assert_eq!(call.arguments, ["reset", "3"]);
    assert!(call.environment.contains(&("password".to_owned(), "hunter2".to_owned())));
}

#[test]
fn off_needs_both_the_code_and_the_word() {
    let order = order("fence_x", Verb::Status);
    let read = |code, out| read(&order, &ran(code, out, ""));
    assert_eq!(read(2, "Status: OFF\n"), Answer::Power(Power::Off));
    assert_eq!(read(0, "Status: ON\n"), Answer::Power(Power::On));
    for (code, out) in
        [(2, ""), (0, ""), (0, "Status: OFF"), (2, "Status: ON"), (2, "Status: ON\nStatus: OFF")]
    {
        assert_eq!(kind(&read(code, out)), FailureKind::Broken, "{code} {out}");
    }
    let python = "/usr/bin/python3: can't open file '/usr/sbin/fence_x': No such file or directory";
    let answer = super::read(&order, &ran(2, "", python));
    assert_eq!(kind(&answer), FailureKind::Broken);
}

#[test]
fn failures_are_told_apart_by_their_words_and_have_no_secrets() {
    let order = order("fence_x", Verb::Off);
    for (words, expected) in [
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
        assert_eq!(kind(&read(&order, &ran(1, "", words))).word(), expected, "{words}");
    }
    let answer = read(&order, &ran(1, "", "tool -P hunter2 failed"));
    assert!(!format!("{answer:?}").contains("hunter2"), "{answer:?}");
}

#[test]
fn a_list_has_plugs_and_names_or_says_that_there_are_none() {
    let order = order("fence_x", Verb::List);
    let read = |out| read(&order, &ran(0, out, ""));
    let Answer::Plugs(Some(plugs)) = read("1,n1\n2,\nvm-3\n") else { panic!() };
    assert_eq!(plugs.iter().map(String::as_str).collect::<Vec<_>>(), ["1", "2", "n1", "vm-3"]);
    assert_eq!(read("N/A\n"), Answer::Plugs(None));
    assert_eq!(
        read("NOTICE: List option is not working on this device yet\n"),
        Answer::Plugs(None)
    );
}

/// Whatever an agent writes, reading it ends; and nothing but the right words means "off".
#[test]
fn any_output_of_an_agent_is_read_to_its_end() {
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
    let orders: Vec<Order> = Verb::ALL
        .into_iter()
        .flat_map(|verb| [order("fence_x", verb), order("external/x", verb)])
        .collect();
    bolero::check!().for_each(|octets: &[u8]| {
        for output in fuzz::inputs(&samples, octets) {
            let text = String::from_utf8_lossy(&output).into_owned();
            for order in &orders {
                for code in [0, 1, 2] {
                    let answer = read(order, &ran(code, &text, &text));
                    let off = answer == Answer::Power(Power::Off);
                    assert!(!off || code == 2 && text.contains("Status: OFF"));
                }
            }
        }
    });
}
