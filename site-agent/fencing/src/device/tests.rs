//! Tests how a device's parameters are parsed and redacted.

use super::*;

fn device_with(parameters: &[(&str, &str)]) -> Result<Arc<Device>, FencingError> {
    Device::new("d", "stonith:fence_x", parameters.iter().copied()).map(Arc::new)
}

fn plugs_for(device: &Arc<Device>, node: &str) -> Vec<String> {
    device.outlets_for(node).into_iter().map(|outlet| outlet.plug).collect()
}

#[test]
fn quoted_values_are_unquoted_like_the_agent_does() {
    let parameters = [("pcmk_host_list", "n1"), ("plug", "1+7"), ("plug_separator", "\"+\"")];
    assert_eq!(plugs_for(&device_with(&parameters).unwrap(), "n1"), ["1", "7"]);
    assert_eq!(
        device_with(&[("password", "\"pw\" ")]).unwrap().redact_secrets("bad pw"),
        "bad ***"
    );
    assert!(is_flag_set(&[("missing_as_off".into(), "\"1\"".into())].into(), "missing_as_off"));
}

#[test]
fn plugs_come_from_host_map_then_host_list() {
    let device = device_with(&[
        ("pcmk_host_map", r"n1:1;N2:2,3 n4:outlet\ 4"),
        ("pcmk_host_list", "n1, n5"),
    ]);
    let device = device.unwrap();
    assert_eq!(plugs_for(&device, "N1"), ["1"]);
    assert_eq!(plugs_for(&device, "n2"), ["2", "3"]);
    assert_eq!(plugs_for(&device, "n4"), ["outlet 4"]);
    assert_eq!(plugs_for(&device, "n5"), ["n5"]);
    assert_eq!(plugs_for(&device, "n6"), [""; 0]);
    assert!(device.outlets_for("n1")[0].is_assigned_to_node);
}

#[test]
fn fixed_plug_parameter_is_assigned_to_the_only_node() {
    let build = |extra: &[(&str, &str)]| {
        let mut all = vec![("pcmk_host_list", "n1")];
        all.extend(extra);
        device_with(&all).map(|device| (plugs_for(&device, "n1"), device))
    };
    assert_eq!(build(&[("plug", "web 1")]).unwrap().0, ["web 1"]);
    assert_eq!(build(&[("port", "1,2")]).unwrap().0, ["1", "2"]);
    assert_eq!(build(&[("port", "dynamic")]).unwrap().0, ["n1"]);
    let domain = [("pcmk_host_argument", "domain"), ("domain", "vm 7"), ("plug", "3")];
    let (plugs, device) = build(&domain).unwrap();
    assert_eq!((plugs, device.parameters["plug"].as_str()), (vec!["vm 7".to_owned()], "3"));
    let (_, device) = build(&[("pcmk_host_argument", "none"), ("plug", "3")]).unwrap();
    assert_eq!(device.parameters["plug"], "3", "commands do not supply a plug");
    assert!(build(&[("pcmk_host_argument", "a=b\naction")]).is_err());
}

#[test]
fn outlet_is_unassigned_without_host_parameters() {
    let outlets = device_with(&[]).unwrap().outlets_for("n1");
    assert_eq!(outlets[0].plug, "n1");
    assert!(!outlets[0].is_assigned_to_node);
}

#[test]
fn unsafe_parameters_are_rejected_with_remedy() {
    for (parameters, expected) in [
        (&[("pcmk_host_check", "none"), ("ip", "192.0.2.1")][..], "pcmk_host_list"),
        (&[("pcmk_host_check", "status")], "pcmk_host_list"),
        (&[("plug", "3"), ("pcmk_host_list", "n1 n2")], "pcmk_host_map"),
        (&[("plug", "3")], "pcmk_host_map"),
        (&[("ip", "a"), ("pcmk_host_argument", "ip"), ("pcmk_host_list", "n1 n2")], "map"),
        (&[("pcmk_host_map", "n1:web 1")], "node1:plug1"),
        (&[("pcmk_off_action", "reboot")], "leave it out"),
        (&[("pcmk_reboot_action", "cycle")], "write off"),
        (&[("pcmk_status_action", "OFF")], "healthy node"),
        (&[("action", "reboot")], "leave it out"),
        (&[("password", "a\naction=on")], "in one"),
        (&[("pcmk_off_timeout", "soon")], "60s"),
        (&[("pcmk_off_retries", "0")], "1 to"),
        (&[("pcmk_what", "1")], "docs/how-to/fencing.md"),
    ] {
        let error = device_with(parameters).unwrap_err().to_string();
        assert!(error.contains(expected), "{parameters:?}: {error}");
    }
    let none: [(&str, &str); 0] = [];
    assert!(Device::new("r", "fence_redfish", [("ip", "192.0.2.1")]).is_err());
    assert!(Device::new("r", "../fence_x", none).is_err());
    assert!(Device::new("r", "external/..", none).is_err());
    assert!(Device::new("r", "external/ssh", none).is_ok());
}

#[test]
fn sbd_rejects_host_map_timeout_and_delay_parameters() {
    let sbd = |name, value| Device::new("d", "fence_tierce_sbd", [(name, value)]);
    for (name, value) in [("pcmk_host_map", "n2:n3"), ("power-timeout", "1"), ("delay", "99")] {
        assert!(sbd(name, value).is_err(), "{name}");
    }
    assert_eq!(
        sbd("pcmk_host_list", "n2").unwrap().timeout_for(AgentAction::Reboot),
        MAX_TIMEOUT_OR_DELAY
    );
}

#[test]
fn pcmk_timeouts_retries_and_delays_are_parsed() {
    let device = device_with(&[
        ("pcmk_off_timeout", "120"),
        ("pcmk_off_retries", "4"),
        ("pcmk_delay_base", "n1:1s;n2:10s"),
        ("pcmk_delay_max", "5s"),
        ("pcmk_action_limit", "-1"),
        ("pcmk_reboot_action", "off"),
        ("pcmk_monitor_action", "metadata"),
    ]);
    let device = device.unwrap();
    let s = Duration::from_secs;
    assert_eq!(
        (device.timeout_for(AgentAction::Off), device.max_attempts_for(AgentAction::Off)),
        (s(120), 4)
    );
    assert_eq!(
        (device.timeout_for(AgentAction::On), device.max_attempts_for(AgentAction::On)),
        (s(60), 2)
    );
    assert_eq!(device.delay_range("n1"), (s(1), s(5)));
    assert_eq!(device.delay_range("n2"), (s(10), s(10)));
    assert_eq!(device.delay_range("n3"), (s(0), s(5)));
    assert_eq!((device.max_concurrent_commands, device.reboot_restores_power), (None, false));
    assert_eq!(device.action_name_override(AgentAction::Monitor), Some("metadata"));
}

#[test]
fn delay_accepts_every_interval_syntax() {
    let five = Duration::from_secs(5);
    for text in ["5", "5s", "PT5S", "5S", "5seconds", "5000ms", "5.0s"] {
        let delay = |name| device_with(&[(name, text)]).unwrap().delay_range("n1");
        assert_eq!(delay("pcmk_delay_max"), (Duration::ZERO, five), "{text}");
        assert_eq!(delay("pcmk_delay_base"), (five, five), "{text}");
    }
}

#[test]
fn encoded_and_overlapping_secrets_are_redacted() {
    let device = device_with(&[("community", "a&b"), ("password", "a&b c")]).unwrap();
    assert_eq!(device.redact_secrets("a&b c, a%26b, a&amp;b"), "***, ***, ***");
}

#[test]
fn debug_output_and_redacted_text_omit_secrets() {
    let device = device_with(&[("password", "hunter2"), ("community", "priv"), ("ip", "a")]);
    let device = device.unwrap();
    let redacted =
        format!("{device:?} {}", device.redact_secrets("ipmitool -P hunter2 -c priv -H a"));
    assert!(!redacted.contains("hunter2") && !redacted.contains("priv"), "{redacted}");
    assert!(redacted.contains("-H a"), "{redacted}");
}
