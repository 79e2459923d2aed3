//! Agents whose "off" is unreliable, and agents that know nothing about power.

use super::*;

/// One machine at a device of this agent.
fn room(agent: &str, kind: Kind) -> Room {
    let device = Device::new("x", agent, [("pcmk_host_map", "n1:1")]).unwrap();
    Room::new(vec![(device, kind)], vec![], &["x 1 n1"])
}

#[test]
fn a_machine_that_seems_off_and_lives_is_not_declared_dead() {
    for agent in [
        "fence_virsh",
        "fence_vmware_rest",
        "fence_amt",
        "fence_apc_snmp",
        "fence_apc",
        "fence_cyberpower_ssh",
        "fence_ifmib",
        "fence_cisco_mds",
        "fence_crosslink",
        "fence_sbd",
        "fence_of_somebody",
    ] {
        for action in [Action::Off, Action::Reboot, Action::Status] {
            let mut room = room(agent, Kind::Suspended);
            let (_, outcome) = room.fence(action, ms(60_000));
            assert_eq!(outcome.verdict, Verdict::Unknown(Why::Unproven), "{agent}: {outcome:#?}");
        }
    }
}

#[test]
fn what_an_agent_has_itself_switched_off_is_off() {
    for (agent, kind) in [
        ("fence_virsh", Kind::Wordy),
        ("fence_apc_snmp", Kind::Wordy),
        ("fence_of_somebody", Kind::Wordy),
        ("fence_of_somebody", Kind::Honest),
    ] {
        let mut room = room(agent, kind);
        let (_, outcome) = room.fence(Action::Off, ms(60_000));
        assert!(outcome.verdict.proof().is_some(), "{agent} {kind:?}: {outcome:#?}");
    }
}

#[test]
fn who_says_off_already_says_why_that_is_no_proof() {
    let mut room = room("fence_virsh", Kind::Wordy);
    assert!(room.fence(Action::Off, ms(60_000)).1.verdict.proof().is_some());
    let (_, outcome) = room.fence(Action::Off, ms(60_000));
    assert_eq!(outcome.verdict, Verdict::Unknown(Why::Unproven));
    assert_eq!(failures(&outcome), [FailureKind::Unproven]);
    assert!(outcome.tries.last().unwrap().to_string().contains("suspended"), "{outcome:#?}");
}

#[test]
fn an_outlet_that_seems_off_gets_power_so_that_it_is_seen_to_lose_it() {
    let mut room = room("fence_apc_snmp", Kind::Wordy);
    room.fence(Action::Off, ms(60_000));
    room.orders.clear();
    let (_, outcome) = room.fence(Action::Off, ms(60_000));
    assert!(outcome.verdict.proof().is_some(), "{outcome:#?}");
    assert_eq!(room.orders, ["x off 1", "x on 1", "x off 1", "x status 1", "x list 1"]);
    assert!(!room.has_power("n1"));
}

/// A level of these devices, each with its agent; the last one feeds the node.
fn together(devices: &[(&str, &str, Kind)]) -> Room {
    let parameters = [("pcmk_host_list", "n1")];
    let of = |(name, agent, kind): &(&str, &str, Kind)| {
        (Device::new(name, agent, parameters).unwrap(), *kind)
    };
    let names: Vec<&str> = devices.iter().map(|(name, ..)| *name).collect();
    Room::new(devices.iter().map(of).collect(), vec![level("n1", 1, &names)], &["bmc n1 n1"])
}

const BMC: (&str, &str, Kind) = ("bmc", "fence_ipmilan", Kind::Honest);

#[test]
fn a_gate_goes_first_and_nothing_is_touched_unless_it_succeeds() {
    for gate_is_first in [true, false] {
        let level = |opens| {
            let mut devices = [("ping", "fence_heuristics_ping", Kind::Gate(opens)), BMC];
            devices.rotate_left(usize::from(!gate_is_first));
            together(&devices)
        };
        let mut room = level(true);
        let (_, outcome) = room.fence(Action::Reboot, ms(60_000));
        let Some(Proof::PowerOff { seen }) = outcome.verdict.proof() else {
            panic!("{outcome:#?}")
        };
        assert_eq!((seen.len(), seen[0].device.as_str()), (1, "bmc"));
        let switched: Vec<_> = { room.orders.iter() }.filter(|o| !o.contains("metadata")).collect();
        assert_eq!(
            switched,
            ["ping off n1", "bmc off n1", "bmc status n1", "bmc list n1", "bmc on n1"]
        );

        let mut room = level(false);
        let (_, outcome) = room.fence(Action::Off, ms(60_000));
        assert_eq!(outcome.verdict, Verdict::Unknown(Why::Failed), "{outcome:#?}");
        assert!(failures(&outcome).iter().all(|kind| *kind == FailureKind::HeldBack));
        assert!(room.has_power("n1") && !room.orders.iter().any(|order| order.contains("bmc off")));
    }
}

#[test]
fn who_only_looks_is_not_held_back() {
    let mut room = together(&[("ping", "fence_heuristics_ping", Kind::Gate(false)), BMC]);
    let (_, outcome) = room.fence(Action::Status, ms(60_000));
    assert!(matches!(outcome.verdict, Verdict::Alive(_)), "{outcome:#?}");
}

#[test]
fn what_has_nothing_to_do_with_the_power_has_to_succeed_and_leaves_the_proof_to_others() {
    let mut room = together(&[("nova", "fence_compute", Kind::Fabric), BMC]);
    let (_, outcome) = room.fence(Action::Off, ms(60_000));
    assert!(outcome.verdict.proof().is_some_and(Proof::stops_everything), "{outcome:#?}");

    let mut room = together(&[("disk", "fence_sbd", Kind::Unreachable), BMC]);
    let (_, outcome) = room.fence(Action::Off, ms(60_000));
    assert_eq!(outcome.verdict, Verdict::Unknown(Why::Failed), "{outcome:#?}");
}

#[test]
fn a_gate_alone_opens_nothing() {
    let gate = ("bmc", "fence_heuristics_ping", Kind::Gate(true));
    let (_, outcome) = together(&[gate]).fence(Action::Off, ms(60_000));
    assert_eq!(outcome.verdict, Verdict::Unknown(Why::Unproven), "{outcome:#?}");
    // Without a topology it is no device of any node.
    let ping = Device::new("ping", gate.1, [("ping_targets", "192.0.2.1")]).unwrap();
    let mut room = Room::new(vec![(ping, gate.2)], vec![], &[]);
    let (_, outcome) = room.fence(Action::Off, ms(60_000));
    assert_eq!(outcome.verdict, Verdict::Unknown(Why::NoDevice));
}
