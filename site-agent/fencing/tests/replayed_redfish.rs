//! Tests the Redfish client against a recording with injected faults.

use std::time::Duration;

use tierce_fencing::redfish::{HasPower, PowerCommand, RedfishTarget, execute};
use tierce_fencing::{Failure, FailureKind};
use tierce_replay::redfish::ReplayService;
use tierce_replay::{CassettePlayer, Fault};

/// Recorded from sushy-emulator by tests/native_redfish.rs.
const WORKING_SERVICE_CASSETTE: &str = include_str!("cassettes/redfish-obeys.json");
/// The service accepts the command, but every power state stays "On".
fn lying_service_cassette() -> String {
    WORKING_SERVICE_CASSETTE.replace("\"PowerState\": \"Off\"", "\"PowerState\": \"On\"")
}

const SYSTEM_PATH: &str = "/redfish/v1/Systems/11111111-0000-4000-8000-00000000000a";

fn replay_power_off(
    cassette_json: &str,
    target: &RedfishTarget,
    faults: &[(usize, Fault)],
) -> Result<HasPower, Failure> {
    let player = CassettePlayer::new(cassette_json, faults.iter().copied());
    let mut service = ReplayService::new(player, Duration::from_secs(5));
    execute(&mut service, target, PowerCommand::Off, None)
}

fn sample_target() -> RedfishTarget {
    RedfishTarget {
        system_path: Some(SYSTEM_PATH.to_owned()),
        expected_guid: None,
        power_timeout: Duration::from_secs(3),
    }
}

#[test]
fn power_off_requires_matching_system_and_power_change() {
    assert_eq!(
        replay_power_off(WORKING_SERVICE_CASSETTE, &sample_target(), &[]),
        Ok(HasPower(false))
    );
    let kind = |result: Result<HasPower, Failure>| result.unwrap_err().kind;
    assert_eq!(
        kind(replay_power_off(&lying_service_cassette(), &sample_target(), &[])),
        FailureKind::VerifyFailed
    );
    let guid = Some("0".repeat(32));
    assert_eq!(
        kind(replay_power_off(
            WORKING_SERVICE_CASSETTE,
            &RedfishTarget { expected_guid: guid, ..sample_target() },
            &[]
        )),
        FailureKind::NoSuchPlug
    );
    let system = Some("/redfish/v1/Systems/none".to_owned());
    assert_eq!(
        kind(replay_power_off(
            WORKING_SERVICE_CASSETTE,
            &RedfishTarget { system_path: system, ..sample_target() },
            &[]
        )),
        FailureKind::NoSuchPlug
    );
}

#[test]
fn nmi_is_sent_only_if_system_supports_it() {
    let interrupt = |text: &str| {
        let player = CassettePlayer::new(text, []);
        execute(
            &mut ReplayService::new(player, Duration::from_secs(5)),
            &sample_target(),
            PowerCommand::Nmi,
            None,
        )
    };
    assert_eq!(interrupt(&WORKING_SERVICE_CASSETTE.replace("ForceOff", "Nmi")), Ok(HasPower(true)));
    assert_eq!(
        interrupt(&WORKING_SERVICE_CASSETTE.replace("Nmi", "On")).unwrap_err().kind,
        FailureKind::Unsupported
    );
}

/// Besides lost, late and damaged responses, the injected faults include responses about another
/// system.
#[test]
fn corrupted_responses_never_report_running_system_off() {
    let cassette = lying_service_cassette();
    bolero::check!().with_type::<Vec<(u8, u8, u16, u8)>>().for_each(|script| {
        let faults = script.iter().map(|(number, kind, offset, byte)| {
            let offset = usize::from(*offset);
            let fault = match kind % 5 {
                0 => Fault::Drop,
                1 => Fault::Delay(offset as u64),
                2 => Fault::Truncate(offset),
                3 => Fault::CorruptOctet(offset, *byte),
                _ => Fault::WrongDevice,
            };
            (1 + usize::from(number % 20), fault)
        });
        let faults: Vec<_> = faults.collect();
        let result = replay_power_off(&cassette, &sample_target(), &faults);
        assert!(result.is_err(), "{faults:?}: {result:?}");
    });
}
