//! NAT rebindings, dead resolvers and thread priorities, as a client sees them (S2, S5).

use std::fs;
use std::process::Command;
use std::time::Duration;

use tierce_rig::MonoTime;
use tierce_rig::builder::machine_address;
use tierce_rig::client_lan::{ClientLan, ServiceKind};
use tierce_rig::tierce::{ARBITRATOR, LeasePreset, MEMBER_NAMES, TwoSiteOptions, TwoSiteRig};
use tierce_tests::wait::wait_for;

const TIMEOUT: Duration = Duration::from_mins(1);

fn start_serving(lease: LeasePreset, holder: usize) -> Option<(TwoSiteRig, ClientLan)> {
    if !crate::rig::has_root_and_tun_device()
        || !tierce_tests::skip::has_root_and_programs(&["nft"])
    {
        return None;
    }
    let rig = TwoSiteRig::start(TwoSiteOptions {
        lease,
        witnessed_tickets: Vec::new(),
        extra_toml: ServiceKind::Contained.ticket_toml("web"),
        ..TwoSiteOptions::one_ticket("web", 1)
    })
    .unwrap();
    let lan = ClientLan::new(rig.net(), ServiceKind::Contained).unwrap();
    wait_for("the grant", TIMEOUT, || rig.grant("web", holder).is_ok());
    assert_served(&rig, &lan, holder);
    Some((rig, lan))
}

fn assert_served(rig: &TwoSiteRig, lan: &ClientLan, site: usize) {
    let probe = lan.start_probe(Duration::from_millis(50)).unwrap();
    let reply = probe.wait_for_reply_from(MEMBER_NAMES[site], MonoTime::now(), TIMEOUT);
    assert!(reply.is_some(), "{}", rig.log_tails());
}

fn run_shell(rig: &TwoSiteRig, member: usize, script: &str) -> String {
    let mut command = Command::new("sh");
    command.args(["-ec", script]);
    let output = rig.machine(member).run(command).unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Makes `public_port` the only port under which others see and reach the member.
fn rebind_nat(rig: &TwoSiteRig, member: usize, public_port: u16) {
    let port = machine_address(member).port();
    let rules = format!(
        "table ip rebind; delete table ip rebind; table ip rebind {{
            chain inbound {{ type filter hook prerouting priority -300; udp dport {port} drop
                udp dport {public_port} udp dport set {port}; }}
            chain outbound {{ type filter hook postrouting priority 300
                udp sport {port} udp sport set {public_port}; }}
        }}"
    );
    run_shell(rig, member, &format!("echo '{rules}' | nft -f -"));
}

#[test]
fn nat_rebindings_stop_nothing_whichever_side_has_dialled() {
    let Some((mut rig, lan)) = start_serving(LeasePreset::LAN, 0) else { return };
    if run_shell(&rig, 0, "chrt -r 4 echo permitted || :").contains("permitted") {
        for member in [0, ARBITRATOR] {
            let threads = run_shell(&rig, member, "ps -eLo cls=,rtprio=,comm= | xargs");
            assert!(threads.contains("RR 2 lease"), "{threads}");
        }
    }
    // The other site must dial, because the holder cannot reach it.
    rebind_nat(&rig, 1, 20_000);
    rig.restart_daemon(1).unwrap();
    rig.wait_until_formed().unwrap();
    rig.power_off(ARBITRATOR);
    run_shell(&rig, 1, "nft delete table ip rebind");
    for public_port in [20_001, 20_002] {
        rebind_nat(&rig, 0, public_port);
        // Without renewals, the stop would begin within this time.
        std::thread::sleep(LeasePreset::LAN.promise / 2);
    }
    assert_served(&rig, &lan, 0);
    assert_eq!(rig.witness(0, "web").run_history().len(), 1, "{}", rig.log_tails());
}

#[test]
fn site_restarts_without_resolver_and_reports_it() {
    let Some((mut rig, lan)) = start_serving(LeasePreset::THREE_SECONDS, 0) else { return };
    // The address in the ledger stops working, so only the name leads to the arbitrator.
    rebind_nat(&rig, ARBITRATOR, 20_000);
    let address = machine_address(ARBITRATOR);
    let write_hosts = format!("echo {} third.test >/run/hosts", address.ip());
    run_shell(&rig, 0, &format!("{write_hosts}; mount --bind /run/hosts /etc/hosts"));
    let config = fs::read_to_string(rig.config_path(0)).unwrap();
    fs::write(rig.config_path(0), config.replace(&address.to_string(), "third.test:20000"))
        .unwrap();
    rig.power_off(1);
    for script in [":", ": >/run/hosts"] {
        run_shell(&rig, 0, script);
        rig.kill_daemon(0);
        wait_for("the end of the lease", TIMEOUT, || !rig.witness(0, "web").is_running());
        rig.start_daemon(0).unwrap();
        // The old server can still answer for a moment after its witness has stopped.
        wait_for("a new lease", TIMEOUT, || rig.witness(0, "web").is_running());
        assert_served(&rig, &lan, 0);
    }
    let has_finding =
        || Some(rig.status(0)?.findings.iter().any(|f| f.text.contains("looking up third.test")));
    wait_for("the finding", TIMEOUT, || has_finding() == Some(true));
    run_shell(&rig, 0, &write_hosts);
    wait_for("the end of the finding", TIMEOUT, || has_finding() == Some(false));
}
