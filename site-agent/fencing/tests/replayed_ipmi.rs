//! Tests the IPMI client against recordings with injected faults, and the replayed BMC against
//! ipmitool.

use std::net::UdpSocket;
use std::process::Command;
use std::time::Duration;

use tierce_fencing::ipmi::{
    CipherSuite, HasPower, IpmiTarget, PowerCommand, Privilege, execute_power_command,
};
use tierce_fencing::{Failure, FailureKind};
use tierce_replay::Fault;
use tierce_replay::ipmi::{Bmc, ReplayNetwork};
use tierce_tests::skip::has_programs;

/// Both cassettes were recorded from OpenIPMI's simulator by tests/native_ipmi.rs. The working BMC
/// cuts the power, and the lying BMC reports success without doing so.
const WORKING_BMC_CASSETTE: &str = include_str!("cassettes/ipmi-obeys.json");
const LYING_BMC_CASSETTE: &str = include_str!("cassettes/ipmi-lies.json");

const BMC_GUID: [u8; 16] = *b"the right server";

fn sample_target() -> IpmiTarget {
    IpmiTarget {
        user: "fence".to_owned(),
        password: "hunter2".to_owned(),
        privilege: Privilege::Operator,
        cipher_suites: vec![CipherSuite::Sha256, CipherSuite::Sha1],
        expected_guid: Some(BMC_GUID),
        response_timeout: Duration::from_secs(2),
        power_change_timeout: Duration::from_secs(5),
    }
}

fn replay_power_off(
    cassette_json: &str,
    target: &IpmiTarget,
    faults: &[(usize, Fault)],
) -> Result<HasPower, Failure> {
    let mut network =
        ReplayNetwork::new(cassette_json, ("fence", "hunter2"), BMC_GUID, faults.iter().copied());
    execute_power_command(&mut network, target, PowerCommand::Off, [7; 32], None)
}

fn failure_kind(result: &Result<HasPower, Failure>) -> FailureKind {
    result.as_ref().unwrap_err().kind
}

#[test]
fn power_off_requires_credentials_guid_and_power_change() {
    assert_eq!(replay_power_off(WORKING_BMC_CASSETTE, &sample_target(), &[]), Ok(HasPower(false)));
    assert_eq!(
        failure_kind(&replay_power_off(LYING_BMC_CASSETTE, &sample_target(), &[])),
        FailureKind::VerifyFailed
    );
    let wrong = IpmiTarget { password: "hunter3".to_owned(), ..sample_target() };
    assert_eq!(
        failure_kind(&replay_power_off(WORKING_BMC_CASSETTE, &wrong, &[])),
        FailureKind::Credentials
    );
    let unknown = IpmiTarget { user: "root".to_owned(), ..sample_target() };
    assert_eq!(
        failure_kind(&replay_power_off(WORKING_BMC_CASSETTE, &unknown, &[])),
        FailureKind::Credentials
    );
    let other = IpmiTarget { expected_guid: Some([1; 16]), ..sample_target() };
    assert_eq!(
        failure_kind(&replay_power_off(WORKING_BMC_CASSETTE, &other, &[])),
        FailureKind::NoSuchPlug
    );
}

#[test]
fn nmi_succeeds_only_if_bmc_supports_it() {
    let interrupt = |text: &str| {
        let mut network = ReplayNetwork::new(text, ("fence", "hunter2"), BMC_GUID, []);
        execute_power_command(&mut network, &sample_target(), PowerCommand::Nmi, [7; 32], None)
    };
    let cassette = r#"{"version":1,"tracks":[
        {"request":"diag","after_command":"",
         "responses":[{"latency_ms":1,"response":{"hex-bytes":"00"}}]},
        {"request":"status","after_command":"",
         "responses":[{"latency_ms":1,"response":{"hex-bytes":"00010000"}}]},
        {"request":"status","after_command":"diag",
         "responses":[{"latency_ms":1,"response":{"hex-bytes":"00010000"}}]}]}"#;
    assert_eq!(interrupt(cassette), Ok(HasPower(true)));
    assert_eq!(failure_kind(&interrupt(&cassette.replace("diag", "off"))), FailureKind::Refused);
}

#[test]
fn lost_delayed_and_duplicated_datagrams_are_tolerated() {
    for number in 1..=14 {
        for fault in [Fault::Drop, Fault::Delay(600), Fault::Duplicate] {
            let result =
                replay_power_off(WORKING_BMC_CASSETTE, &sample_target(), &[(number, fault)]);
            assert_eq!(result, Ok(HasPower(false)), "{number} {fault:?}");
        }
    }
    let drop_all = (1..200).map(|number| (number, Fault::Drop)).collect::<Vec<_>>();
    assert_eq!(
        failure_kind(&replay_power_off(WORKING_BMC_CASSETTE, &sample_target(), &drop_all)),
        FailureKind::Unreachable
    );
}

fn fault_from_fuzz_bytes(kind: u8, offset: u8, byte: u8) -> Fault {
    match kind % 6 {
        0 => Fault::Drop,
        1 => Fault::Delay(u64::from(offset) * 20),
        2 => Fault::Truncate(usize::from(offset)),
        3 => Fault::CorruptOctet(usize::from(offset), byte),
        4 => Fault::Duplicate,
        _ => Fault::WrongDevice,
    }
}

/// Besides damaged datagrams, the injected faults include responses from another machine that
/// really is off.
#[test]
fn corrupted_datagrams_never_report_running_machine_off() {
    let target = IpmiTarget { power_change_timeout: Duration::from_millis(200), ..sample_target() };
    bolero::check!().with_type::<Vec<(u8, u8, u8, u8)>>().for_each(|script| {
        let faults = script.iter().map(|(n, k, offset, byte)| {
            (1 + usize::from(n % 64), fault_from_fuzz_bytes(*k, *offset, *byte))
        });
        let faults: Vec<_> = faults.collect();
        let result = replay_power_off(LYING_BMC_CASSETTE, &target, &faults);
        assert!(result.is_err(), "{faults:?}: {result:?}");
    });
    for number in 1..=40 {
        for kind in 0..6 {
            for offset in (0..=90).step_by(5) {
                let faults = [
                    (number, fault_from_fuzz_bytes(kind, offset, 0)),
                    (number + 1, fault_from_fuzz_bytes(5, 0, 0)),
                ];
                assert!(
                    replay_power_off(LYING_BMC_CASSETTE, &target, &faults).is_err(),
                    "{faults:?}"
                );
            }
        }
    }
}

/// OpenIPMI's simulator lacks cipher suite 17, so the client's suite 17 is tested only against the
/// replayed BMC. This test checks that BMC against an independent implementation.
#[test]
fn ipmitool_accepts_replayed_bmc_in_both_cipher_suites() {
    if !has_programs(&["ipmitool"]) {
        return;
    }
    for suite in ["3", "17"] {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let port = socket.local_addr().unwrap().port().to_string();
        socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let bmc = std::thread::spawn(move || {
            let mut bmc = Bmc::from_cassette(WORKING_BMC_CASSETTE, "fence", "hunter2", BMC_GUID);
            let mut bytes = [0; 1_024];
            while let Ok((length, from)) = socket.recv_from(&mut bytes) {
                // The test sends a one-byte datagram to stop this thread.
                if length == 1 {
                    return;
                }
                if let Some((_, response)) = bmc.handle_datagram(&bytes[..length]) {
                    socket.send_to(&response, from).unwrap();
                }
            }
        });
        let common_args =
            ["-I", "lanplus", "-H", "127.0.0.1", "-p", &port, "-U", "fence", "-E", "-C", suite];
        let run_ipmitool = |args: &[&str]| {
            let mut command = Command::new("ipmitool");
            command
                .args(common_args)
                .args(["-L", "OPERATOR"])
                .args(args)
                .env("IPMI_PASSWORD", "hunter2");
            let out = command.output().unwrap();
            String::from_utf8_lossy(&out.stdout).into_owned()
                + &String::from_utf8_lossy(&out.stderr)
        };
        let output = run_ipmitool(&["chassis", "power", "status"]);
        assert!(output.contains("Chassis Power is on"), "suite {suite}: {output}");
        let output = run_ipmitool(&["chassis", "power", "off"]);
        assert!(output.contains("Chassis Power Control: Down/Off"), "suite {suite}: {output}");
        let output = run_ipmitool(&["chassis", "power", "status"]);
        assert!(output.contains("Chassis Power is off"), "suite {suite}: {output}");
        let stop_socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        stop_socket.send_to(&[0], format!("127.0.0.1:{port}")).unwrap();
        bmc.join().unwrap();
    }
}
