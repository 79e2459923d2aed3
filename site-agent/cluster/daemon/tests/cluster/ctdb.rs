//! Tests `ocf:tierce:ctdb` with real ctdbd and smbd. A faulty node must stop serving without being
//! fenced.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use nix::sys::signal::Signal::SIGSTOP;
use tierce_cib::xml::Document;
use tierce_cluster::findings::{self, ClusterManager};
use tierce_rig::samba::{
    AddressPinger, BECOME_HEALTHY_TIMEOUT, CTDB_CLONE_XML, CtdbSetup, NODES_PER_SITE,
    REQUIRED_PROGRAMS, SambaCluster, SignalTarget, SmbClient, public_address,
};
use tierce_rig::{Programs, has_root_and_programs, poll_until};

const TICKET_CONSTRAINT_XML: &str =
    r#"<rsc_ticket id="t" rsc="files" ticket="nas" loss-policy="stop"/>"#;
const BLOCK_CTDB_PORT_SCRIPT: &str =
    "nft 'add table ip cut; add chain ip cut in { type filter hook input priority 0; }
    add rule ip cut in tcp dport 4379 drop; add rule ip cut in tcp sport 4379 drop'";

/// Lists ctdbd and smbd processes, excluding zombies.
fn live_samba_pids(samba: &SambaCluster, n: usize) -> Vec<i32> {
    let processes = samba.bmc(n).lock_machine().processes().into_iter();
    let processes = processes.filter(|(_, name)| name == "ctdbd" || name.starts_with("smbd"));
    let is_alive = |pid: &i32| std::fs::read_link(format!("/proc/{pid}/exe")).is_ok();
    processes.map(|(pid, _)| pid.as_raw()).filter(is_alive).collect()
}

/// Injects `fault`, and checks that the victim's public address and its lock on the file `name`
/// move to another node. The address must never be on two nodes, and an SMB session on another node
/// must survive.
fn assert_address_and_file_lock_fail_over(
    samba: &SambaCluster,
    victim: usize,
    name: &str,
    fault: impl FnOnce(),
) {
    let mut pinger = AddressPinger::new(samba.file_servers(), NODES_PER_SITE).unwrap();
    let session = |n| {
        let a = samba
            .wait_for("an address", || pinger.find_responders().iter().position(|who| *who == [n]));
        let a = a.unwrap();
        let connect = || SmbClient::connect(public_address(a), Duration::from_mins(1))?.log_in();
        (a, samba.file_servers().client_namespace().run_inside(connect).unwrap().unwrap())
    };
    let ((address, mut first), (_, mut second)) =
        (session(victim), session((victim + 1) % NODES_PER_SITE));
    first.open_exclusive(name).unwrap();
    assert!(second.open_exclusive(name).is_err());
    let before = live_samba_pids(samba, victim);
    assert!(before.len() > 2);

    fault();
    let mut rounds = 0;
    let moved = poll_until(BECOME_HEALTHY_TIMEOUT, || {
        assert!(
            !pinger.detect_duplicate_address(),
            "{name}: {:?}{}",
            pinger.last_responders(),
            samba.log_tails()
        );
        rounds += usize::from(pinger.last_responders()[address].iter().any(|n| *n != victim));
        (rounds > 5).then_some(())
    });
    assert!(moved.is_some(), "{name}{}", samba.log_tails());
    samba.wait_for("the file is free", || second.open_exclusive(name).ok()).unwrap();
    let ended =
        || live_samba_pids(samba, victim).iter().all(|pid| !before.contains(pid)).then_some(());
    samba.wait_for("the old daemons end", ended).unwrap();
}

/// Configures `clone` under a ticket, and renews that ticket's lease while `test` runs. The lease
/// expires afterwards.
fn with_ticket_held<T>(samba: &SambaCluster, clone: &str, test: impl FnOnce() -> T) -> T {
    let program = |name| Programs::locate().unwrap().path(name).unwrap().display().to_string();
    let (tierce, node) = (program("tierce"), program("tierce-site-node"));
    let hold = &format!("'{node}' ask node.toml ticket nas hold 1 8000");
    std::thread::scope(|threads| {
        let (_holding, ended) = channel::<()>();
        threads.spawn(move || {
            while ended.recv_timeout(Duration::from_millis(500)) == Err(RecvTimeoutError::Timeout) {
                let _ = samba.run_shell(0, hold);
            }
        });
        samba.add_cib_resources(clone).unwrap();
        let add_constraint = format!(
            "{hold} && cibadmin -Q |
            sed 's|<constraints/>|<constraints>{TICKET_CONSTRAINT_XML}</constraints>|' >tied.xml &&
            '{tierce}' cluster push --yes tied.xml"
        );
        samba
            .wait_for("the clone needs the ticket", || samba.run_shell(0, &add_constraint).ok())
            .unwrap();
        test()
    })
}

#[test]
#[ignore = "slow"]
fn running_but_unhealthy_samba_is_reported() {
    if !has_root_and_programs(REQUIRED_PROGRAMS) {
        return;
    }
    let samba = &SambaCluster::boot(CtdbSetup::Tierce, Some(2_000)).unwrap();
    let cib = || samba.run_shell(0, "cibadmin -Q").unwrap();
    let is_degraded = || {
        let findings = findings::collect_findings(
            &Document::parse(cib()).unwrap(),
            ClusterManager::Tierce,
            &[],
        );
        findings.iter().any(|finding| {
            finding.text.contains("is degraded") && finding.text.contains("DISABLED")
        })
    };
    let wait_for_failure =
        |reason| samba.wait_for(reason, || cib().contains(reason).then_some(())).unwrap();
    let clone = CTDB_CLONE_XML.replace(r#""2s" timeout="60s""#, r#""1s" timeout="8s""#);
    with_ticket_held(samba, &clone, || {
        samba.wait_until_healthy().unwrap();
        for (line, degraded) in [("ctdb disable", true), ("ctdb enable", false)] {
            samba.run_shell(1, line).unwrap();
            samba.wait_for(line, || (is_degraded() == degraded).then_some(())).unwrap();
        }
        assert!(!cib().contains("fail-count"), "{}", cib());

        samba.run_shell(2, "kill -STOP $(cat /run/samba/smbd.pid)").unwrap();
        wait_for_failure("smbd does not answer");

        let disable_clustering =
            "sed -i 's/clustering.*/clustering = no/' /etc/samba/smb.conf; ctdb shutdown; :";
        samba.run_shell(1, disable_clustering).unwrap();
        wait_for_failure("must set clustering = yes");

        let add_failing_monitor = "f=/etc/ctdb/events/legacy/20.sick.script
            printf '#!/bin/sh\\n[ $1 != monitor ]' >$f; chmod +x $f; ctdb setvar MonitorInterval 1";
        for n in [0, 2] {
            samba
                .wait_for("the script is there", || samba.run_shell(n, add_failing_monitor).ok())
                .unwrap();
        }
        wait_for_failure("no node of CTDB is healthy");
    });

    // A CTDB that is started manually, without the ticket, must be stopped.
    let stopped = || live_samba_pids(samba, 1).is_empty().then_some(());
    samba.wait_for("Samba has ended", stopped).unwrap();
    samba.run_shell(1, "ctdbd >/dev/null 2>&1").unwrap();
    assert!(stopped().is_none());
    samba.wait_for("the site stops it", stopped).unwrap();
}

#[test]
#[ignore = "slow"]
fn hung_partitioned_or_ticketless_node_stops_serving() {
    if !has_root_and_programs(REQUIRED_PROGRAMS) {
        return;
    }
    let samba = &SambaCluster::boot(CtdbSetup::Tierce, Some(2_000)).unwrap();
    let frozen = with_ticket_held(samba, CTDB_CLONE_XML, || {
        let leader = samba.wait_until_healthy().unwrap();
        assert_address_and_file_lock_fail_over(samba, leader, "hung", || {
            samba.signal_processes(leader, SignalTarget::Ctdbd, SIGSTOP);
        });

        let follower = (samba.wait_until_healthy().unwrap() + 1) % NODES_PER_SITE;
        assert_address_and_file_lock_fail_over(samba, follower, "cut", || {
            drop(samba.run_shell(follower, BLOCK_CTDB_PORT_SCRIPT).unwrap());
        });
        samba.run_shell(follower, "nft delete table ip cut").unwrap();

        // Freeze the CTDB leader, or node 1 if the leader is node 0. Node 0 must keep running,
        // because the test renews the ticket through it.
        let frozen = samba.wait_until_healthy().unwrap().max(1);
        samba.run_shell(0, "ctdb addip 10.8.0.99/24 pub0; ctdb addip fd00::99/64 pub0").unwrap();
        let covered = "nft list ruleset | grep 10.8.0.99 && nft list ruleset | grep fd00::99";
        samba
            .wait_for("the gate has the new addresses", || samba.run_shell(0, covered).ok())
            .unwrap();
        samba.bmc(frozen).set_hung(true).unwrap();
        assert_address_and_file_lock_fail_over(samba, frozen, "frozen", || {
            samba.signal_processes(frozen, SignalTarget::All, SIGSTOP);
        });
        frozen
    });
    for n in (0..NODES_PER_SITE).filter(|n| *n != frozen) {
        let stopped = || {
            let addresses = samba.run_shell(n, "ip -o address").ok()?;
            let has = |a| addresses.contains(&format!(" {}/", public_address(a)));
            (live_samba_pids(samba, n).is_empty()
                && !(0..NODES_PER_SITE).any(has)
                && !addresses.contains("99/24"))
            .then_some(())
        };
        samba.wait_for("Samba ends with the ticket", stopped).unwrap();
    }
    assert_eq!(
        AddressPinger::new(samba.file_servers(), NODES_PER_SITE)
            .unwrap()
            .find_responders()
            .concat(),
        [0; 0]
    );
    assert!((0..NODES_PER_SITE).all(|n| samba.bmc(n).ipmi_power_off_count() == 0));
}
