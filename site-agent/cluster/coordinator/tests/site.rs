//! Whole-site tests on virtual time: failed nodes are fenced, their resources are recovered, and no
//! acknowledged change is lost.
#![allow(clippy::unwrap_used)] // all of it is test code

mod config_mistakes;
mod dampening;
mod drain;
mod fencing;
mod node_loss;
mod push;
mod sim;
mod thaw;

use std::time::Duration;

use sim::{SimSite, cib_xml, patch_adding_resource, patch_replacing_text};
use tierce_cib::xml::Document;
use tierce_coordinator::{ChangeError, HeldLease, Input};
use tierce_scheduler::history::StatusChange;
use tierce_tests::random::Random;

#[test]
fn new_site_elects_one_coordinator_and_starts_all_resources() {
    let mut site = SimSite::new(3, 4);
    let settle_ms = site.run_until_settled(20_000);
    for rsc in ["r1", "r2", "r3", "r4", "power"] {
        assert!(site.resource_host(rsc).is_some(), "{rsc}: {:#?}", site.log);
    }
    eprintln!("settled after {settle_ms} ms; alarms: {:?}", site.alarms);
    assert_eq!(site.alarms, [""; 0]);
}

#[test]
fn resources_of_dead_node_are_recovered_after_fencing() {
    let mut site = SimSite::new(3, 3);
    site.run_until_settled(20_000);
    let victim = site.resource_host("r1").unwrap();
    let failed_at_ms = site.now_ns / 1_000_000;
    site.power_off(victim);
    let mut elapsed_ms = 0;
    while site.resource_host("r1").is_none() {
        site.run_for(10);
        elapsed_ms += 10;
        assert!(elapsed_ms < 10_000, "{:#?}", site.log);
    }
    let lines = site.log.iter().filter(|l| {
        l.split(' ').next().and_then(|t| t.parse::<u64>().ok()).is_some_and(|t| t >= failed_at_ms)
    });
    eprintln!(
        "r1 is back after {elapsed_ms} ms\n{}",
        lines.cloned().collect::<Vec<_>>().join("\n")
    );
    // The limit covers detection, fencing and the start, plus a margin.
    assert!(elapsed_ms < 2_000, "{elapsed_ms} ms");
    site.run_until_settled(20_000);
}

#[test]
fn quick_reboot_with_action_in_flight_does_not_stall_transition() {
    // For some of these delays, an action is in flight to the rebooting node.
    for elapsed_ms in (0..40).step_by(2) {
        let mut site = SimSite::new(3, 3);
        site.run_until_settled(20_000);
        let coordinator = site.coordinator().unwrap();
        let text = patch_adding_resource(&site.cib_text(coordinator), "new");
        site.send_node_input(coordinator, Input::Patch { request_id: 1, patchset: text });
        site.run_for(elapsed_ms);
        let other = (coordinator + 1) % 3;
        site.power_off(other);
        site.power_on(other);
        let settle_ms = site.run_until_settled(60_000);
        assert!(
            settle_ms < 10_000,
            "{settle_ms} ms, {elapsed_ms} ms after the change: {:#?}",
            site.log
        );
    }
}

#[test]
fn changing_monitor_interval_back_and_forth_restarts_monitor() {
    let op = |interval: &str| format!(r#"<op id="w" name="monitor" interval="{interval}"/>"#);
    let plain = r#"id="r1" class="ocf" provider="pacemaker" type="Dummy"/>"#;
    let monitored =
        plain.replace("/>", ">") + "<operations>" + &op("10s") + "</operations></primitive>";
    let mut site = SimSite::with_cib(3, &cib_xml(3, 1).replace(plain, &monitored));
    site.run_until_settled(20_000);
    for (from, to) in [("10s", "20s"), ("20s", "10s"), ("10s", "20s")] {
        let coordinator = site.coordinator().unwrap();
        let (text, log_start) = (site.cib_text(coordinator), site.log.len());
        let text = patch_replacing_text(&text, &op(from), &op(to));
        site.send_node_input(coordinator, Input::Patch { request_id: 1, patchset: text });
        site.run_until_settled(20_000);
        let is_monitor = |line: &String| line.contains("monitor r1 on ");
        assert!(
            site.log[log_start..].iter().any(is_monitor),
            "{to}: {:#?}",
            &site.log[log_start..]
        );
        let (old, new) = (from.replace('s', "000"), to.replace('s', "000"));
        let history = site.cib_text(coordinator);
        let has_monitor = |interval: &str| history.contains(&format!("r1_monitor_{interval}"));
        assert!(has_monitor(&new) && !has_monitor(&old), "{history}");
    }
}

#[test]
fn next_coordinator_fences_dead_coordinator_within_1500_ms() {
    let mut site = SimSite::new(5, 5);
    site.run_until_settled(20_000);
    let coordinator = site.coordinator().unwrap();
    site.power_off(coordinator);
    let mut elapsed_ms = 0;
    let log_start = site.log.len();
    while !site.log[log_start..].iter().any(|line| line.contains(" fences ")) {
        site.run_for(10);
        elapsed_ms += 10;
        assert!(elapsed_ms <= 1_500, "{:#?}", site.log);
    }
    eprintln!("the next coordinator acts after {elapsed_ms} ms");
    site.run_until_settled(20_000);
}

#[test]
fn brief_quorum_loss_leaves_cib_quorate_and_writable() {
    let mut site = SimSite::new(3, 2);
    site.run_until_settled(20_000);
    let coordinator = site.coordinator().unwrap();
    let view = site.ring_view(coordinator);
    let mut inquorate = view.clone();
    inquorate.quorum.quorate = false;
    site.send_node_input(coordinator, Input::ViewChanged(inquorate));
    site.send_node_input(coordinator, Input::ViewChanged(view));
    site.run_for(200);
    let text = site.cib_text(coordinator);
    assert!(text.contains("have-quorum=\"1\""), "{text}");
    site.send_node_input(
        coordinator,
        Input::Patch { request_id: 1, patchset: patch_adding_resource(&text, "new") },
    );
    site.run_until_settled(20_000);
    assert!(site.resource_host("new").is_some(), "{:#?}", site.log);
}

#[test]
fn minority_partition_adopts_majority_cib_after_healing() {
    let mut site = SimSite::new(5, 6);
    site.run_until_settled(20_000);
    let minority = [0, 1];
    site.set_partitioned(&minority, true);
    site.run_for(400);
    site.send_node_input(
        4,
        Input::Patch { request_id: 1, patchset: patch_adding_resource(&site.cib_text(4), "new") },
    );
    site.run_for(6_000);
    site.set_partitioned(&minority, false);
    site.run_until_settled(30_000);
    assert!(
        site.resource_host("new").is_some() || site.responses_by_request_id[&1].is_err(),
        "{:?}",
        site.responses_by_request_id
    );
    for n in 1..=6 {
        assert!(site.resource_host(&format!("r{n}")).is_some(), "r{n}: {:#?}", site.log);
    }
}

#[test]
fn stale_cib_of_isolated_node_does_not_win_after_power_loss() {
    let mut site = SimSite::new(5, 2);
    site.run_until_settled(20_000);
    site.set_partitioned(&[3], true);
    for n in [0, 1, 2, 4] {
        site.power_off(n);
    }
    (0..3).for_each(|n| site.power_on(n));
    site.run_for(3_000);
    site.send_node_input(
        0,
        Input::Patch { request_id: 1, patchset: patch_adding_resource(&site.cib_text(0), "new") },
    );
    site.run_for(500);
    assert_eq!(site.responses_by_request_id.get(&1), Some(&Ok(())), "{:#?}", site.log);
    (0..3).for_each(|n| site.power_off(n));
    site.set_partitioned(&[3], false);
    for n in [1, 2, 4] {
        site.power_on(n);
    }
    site.run_until_settled(20_000);
    assert!(site.cib_text(3).contains(r#"id="new""#), "{:#?}", site.log);
}

#[test]
fn diverged_cib_replica_is_detected_and_replaced() {
    let mut site = SimSite::new(3, 2);
    site.run_until_settled(20_000);
    let other = (0..3).find(|n| Some(*n) != site.coordinator()).unwrap();
    site.make_cib_diverge(other);
    assert!(!site.is_settled(), "the copies differ now");
    for value in 0..600 {
        let (node, name) = ("n1".to_owned(), "load".to_owned());
        let change =
            StatusChange::TransientAttribute { node, name, value: Some(value.to_string()) };
        site.send_node_input(0, Input::UpdateStatus { request_id: 0, changes: vec![change] });
        site.run_for(2);
    }
    site.run_until_settled(20_000);
    assert!(
        site.alarms.iter().any(|a| a.contains("differs from the coordinator's")),
        "{:?}",
        site.alarms
    );
}

#[test]
fn site_agent_fails_over_with_all_durable_writes() {
    let mut site = SimSite::new(3, 2);
    site.run_until_settled(20_000);
    site.run_for(200);
    let [first] = site.active_agents()[..] else { panic!("nobody acts: {:#?}", site.log) };
    assert_eq!(site.agent_activation_count, 1, "expected a single activation: {:#?}", site.log);
    site.power_off(first);
    let (failed_at_ms, mut gap) = (site.now_ns / 1_000_000, 0);
    while site.active_agents().is_empty() || site.agent_activation_count < 2 {
        site.run_for(10);
        gap = site.now_ns / 1_000_000 - failed_at_ms;
        assert!(gap < 3_000, "{:#?}", site.log);
    }
    eprintln!("the next agent acts {gap} ms after the node of the first one had lost its power");
    assert!(gap <= 1_000, "{gap} ms");

    // After a clean stop, another agent takes over without waiting for the lease.
    let [second] = site.active_agents()[..] else { panic!("nobody acts: {:#?}", site.log) };
    site.restart_agent(second);
    site.run_for(20);
    assert_eq!(site.agent_activation_count, 3, "{:#?}", site.log);
}

const RENEWAL_INTERVAL_MS: u64 = 200;
const TICKET_LEASE_MS: u64 = 2_000;
/// How long a resource may keep running after its ticket's lease has expired. The margin is needed
/// because the ring may have to re-form before the resource can be stopped.
const STOP_GRACE_MS: u64 = 1_500;

/// In the returned site, `r1` depends on the ticket `t`, and `r2` needs no ticket.
fn site_with_ungranted_ticket(nodes: usize) -> SimSite {
    let ticket = r#"<rsc_ticket id="c" rsc="r1" ticket="t" loss-policy="stop"/>"#;
    let stickiness = r#"<nvpair id="d1" name="resource-stickiness" value="100"/>"#;
    let stickiness = format!(
        r#"<rsc_defaults><meta_attributes id="d">{stickiness}</meta_attributes></rsc_defaults>"#
    );
    let constraints = format!("<constraints>{ticket}</constraints>{stickiness}");
    SimSite::with_cib(nodes, &cib_xml(nodes, 2).replace("<constraints/>", &constraints))
}

fn ticket_lease(term: u64, until: Duration) -> HeldLease {
    HeldLease {
        ticket: "t".to_owned(),
        term,
        stop_at: until,
        stop_window: Duration::from_secs(1),
        max_drift_ppm: 10_000,
    }
}

/// Requests a lease on the ticket `t` through the node on `machine`. Returns the simulated time, in
/// ms, at which that lease ends.
fn acquire_or_renew_ticket(site: &mut SimSite, machine: usize, term: u64) -> u64 {
    let until = Duration::from_nanos(site.now_ns) + Duration::from_millis(TICKET_LEASE_MS);
    site.send_node_input(
        machine,
        Input::HoldTicket { request_id: 900, lease: ticket_lease(term, until) },
    );
    site.now_ns / 1_000_000 + TICKET_LEASE_MS
}

#[test]
fn shortened_stop_window_keeps_every_deadline_within_the_lease() {
    let mut site = site_with_ungranted_ticket(3);
    site.run_until_settled(20_000);
    for stop_window in [10, 10, 10, 1, 1, 1].map(Duration::from_secs) {
        let stop_at = Duration::from_nanos(site.now_ns) + Duration::from_millis(TICKET_LEASE_MS);
        let lease = HeldLease { stop_window, ..ticket_lease(7, stop_at) };
        site.send_node_input(0, Input::HoldTicket { request_id: 900, lease });
        site.run_for(RENEWAL_INTERVAL_MS);
    }
    for machine in 0..3 {
        assert_eq!(site.held_leases(machine)[0].stop_window, Duration::from_secs(1));
    }
}

#[test]
fn resource_stops_when_ticket_lease_is_not_renewed() {
    let mut site = site_with_ungranted_ticket(3);
    site.run_until_settled(20_000);
    assert_eq!(site.resource_host("r1"), None, "nobody has the ticket");
    for _ in 0..20 {
        acquire_or_renew_ticket(&mut site, 0, 7);
        site.run_for(RENEWAL_INTERVAL_MS);
    }
    let host = site.resource_host("r1").expect("r1 runs under the ticket");
    // Renew from a machine that does not run `r1`, and then power that machine off.
    let holder = (0..3).find(|n| *n != host).unwrap();
    for _ in 0..20 {
        acquire_or_renew_ticket(&mut site, holder, 7);
        site.run_for(RENEWAL_INTERVAL_MS);
    }
    assert_eq!(site.resource_host("r1"), Some(host), "{:#?}", site.log);
    let expires_at_ms = acquire_or_renew_ticket(&mut site, holder, 7);
    site.power_off(holder);
    site.run_for(TICKET_LEASE_MS / 2);
    assert_eq!(site.resource_host("r1"), Some(host), "there is time left: {:#?}", site.log);
    site.run_for(TICKET_LEASE_MS / 2 + STOP_GRACE_MS);
    assert!(
        site.now_ns / 1_000_000 >= expires_at_ms && site.resource_host("r1").is_none(),
        "{:#?}",
        site.log
    );
}

#[test]
fn ticket_release_completes_after_resource_stops_even_if_coordinator_dies() {
    for coordinator_dies in [false, true] {
        let mut site = site_with_ungranted_ticket(4);
        site.run_until_settled(20_000);
        let coordinator = site.coordinator().unwrap();
        let holder = (0..4).find(|n| *n != coordinator).unwrap();
        for _ in 0..10 {
            acquire_or_renew_ticket(&mut site, holder, 3);
            site.run_for(RENEWAL_INTERVAL_MS);
        }
        assert!(site.resource_host("r1").is_some(), "{:#?}", site.log);
        // A release for an older term must have no effect.
        site.send_node_input(
            holder,
            Input::ReleaseTicket { request_id: 4, ticket: "t".to_owned(), term: Some(2) },
        );
        assert_eq!(site.responses_by_request_id[&4], Ok(()));
        site.run_for(300);
        assert!(site.resource_host("r1").is_some(), "{:#?}", site.log);
        acquire_or_renew_ticket(&mut site, holder, 3);
        site.send_node_input(
            holder,
            Input::ReleaseTicket { request_id: 5, ticket: "t".to_owned(), term: Some(3) },
        );
        if coordinator_dies {
            site.run_for(2);
            site.power_off(coordinator);
        }
        let mut waited = 0;
        while !site.responses_by_request_id.contains_key(&5) {
            site.run_for(10);
            waited += 10;
            assert!(waited < 10_000, "{:#?}", site.log);
        }
        assert_eq!(
            (site.responses_by_request_id[&5].clone(), site.resource_host("r1")),
            (Ok(()), None),
            "{:#?}",
            site.log
        );
        site.send_node_input(
            holder,
            Input::ReleaseTicket { request_id: 6, ticket: "t".to_owned(), term: None },
        );
        site.run_for(2_000);
        assert_eq!(site.responses_by_request_id[&6], Ok(()), "a repeated release must succeed");
        site.send_node_input(
            holder,
            Input::HoldTicket { request_id: 7, lease: ticket_lease(2, Duration::MAX) },
        );
        assert!(
            site.responses_by_request_id[&7]
                .clone()
                .unwrap_err()
                .to_string()
                .contains("term 2 is outdated")
        );

        // A manual grant does not expire.
        let (ticket, attribute) = ("t".to_owned(), "granted".to_owned());
        let grant =
            StatusChange::TicketAttribute { ticket, attribute, value: Some("true".to_owned()) };
        site.send_node_input(holder, Input::UpdateStatus { request_id: 8, changes: vec![grant] });
        site.run_for(2 * TICKET_LEASE_MS);
        assert!(site.resource_host("r1").is_some(), "{:#?} {:#?}", site.log, site.alarms);
    }
}

#[test]
fn ticket_release_after_history_cleanup_waits_for_resource_to_stop() {
    // Deleting the history triggers a probe of `r1`. The pauses place the release before, during
    // and after that probe.
    for (pause, cut) in [(0, false), (4, false), (12, false), (60, false), (0, true)] {
        let mut site = site_with_ungranted_ticket(3);
        site.run_until_settled(20_000);
        site.set_ticket_granted("t", true);
        site.run_for(1_000);
        let host = site.resource_host("r1").unwrap();
        let other = (host + 1) % 3;
        site.set_partitioned(&[host], cut);
        let (node, rsc, instance) = (format!("n{}", host + 1), "r1".into(), "r1".into());
        let changes = vec![StatusChange::DeleteHistory { node, rsc, instance }];
        site.send_node_input(other, Input::UpdateStatus { request_id: 1, changes });
        site.run_for(pause);
        site.send_node_input(
            other,
            Input::ReleaseTicket { request_id: 2, ticket: "t".to_owned(), term: None },
        );
        let response = (0..10_000).find_map(|_| {
            site.run_for(1);
            site.responses_by_request_id.get(&2).cloned()
        });
        let actual = (response, site.resource_host("r1"));
        assert_eq!(actual, (Some(Ok(())), None), "{pause} ms, cut: {cut}: {:#?}", site.log);
    }
}

#[test]
fn resource_cannot_be_deleted_between_a_cleanup_and_its_probe() {
    let mut site = site_with_ungranted_ticket(3);
    site.run_until_settled(20_000);
    site.set_ticket_granted("t", true);
    site.run_for(1_000);
    let node = format!("n{}", site.resource_host("r1").unwrap() + 1);
    let (rsc, instance) = ("r1".into(), "r1".into());
    let changes = vec![StatusChange::DeleteHistory { node: node.clone(), rsc, instance }];
    site.send_node_input(0, Input::UpdateStatus { request_id: 1, changes });
    let refusal = ChangeError::DeletesUnprobedResource { resource: "r1".to_owned(), node };
    for (request_id, expected) in [(2, Err(refusal)), (3, Ok(()))] {
        let cib = Box::new(Document::parse(cib_xml(3, 0)).unwrap());
        site.send_node_input(0, Input::Push { request_id, cib, force: true });
        site.run_for(2_000);
        assert_eq!(site.responses_by_request_id[&request_id], expected);
    }
    assert_eq!(site.resource_host("r1"), None, "{:#?}", site.log);
}

#[test]
fn isolated_survivor_does_not_skip_the_wait_after_a_cold_start() {
    let mut site = site_with_ungranted_ticket(3);
    site.run_until_settled(20_000);
    site.run_for(500);
    acquire_or_renew_ticket(&mut site, 1, 3);
    site.run_for(500);
    site.unfenceable_machines.insert(0);
    site.set_partitioned(&[0], true);
    site.run_for(5_000);
    site.power_off(1);
    site.power_off(2);
    site.run_for(1_000);
    assert!(site.knows_lease_deadline(0));

    // The replica on n2's disk is newer than n1's, but does not know what the absent n3 runs.
    site.set_partitioned(&[0], false);
    site.power_on(1);
    site.run_for(10_000);
    assert!(!site.knows_lease_deadline(0), "{:#?}", site.log);
}

#[test]
fn patch_cannot_grant_ticket() {
    let mut site = site_with_ungranted_ticket(3);
    site.run_until_settled(20_000);
    let granted = r#"<tickets><ticket_state id="t" granted="true"/></tickets></status>"#;
    let text = patch_replacing_text(&site.cib_text(0), "</status>", granted);
    site.send_node_input(0, Input::Patch { request_id: 1, patchset: text });
    site.run_for(100);
    assert!(
        site.responses_by_request_id[&1].is_err() && !site.cib_text(1).contains("granted"),
        "{:?}",
        site.responses_by_request_id
    );
}

/// Injects power failures and partitions, and asserts that `r1` never outlives the ticket's lease
/// by more than `STOP_GRACE_MS`. Returns whether `r1` ran at all.
fn assert_resource_never_outlives_lease(seed: u64) -> bool {
    let mut random = Random::new(seed);
    let mut site = site_with_ungranted_ticket(5);
    site.run_until_settled(20_000);
    let (mut holder, mut expires_at_ms, mut ran) = (0, 0, false);
    for round in 0..80 {
        match random.index(12) {
            0 => holder = random.index(5),
            1 => site.power_off(random.index(5)),
            2 => (0..5).for_each(|n| site.power_on(n)),
            3 => {
                let isolated = [random.index(5), random.index(5)];
                site.set_partitioned(&isolated, true);
            }
            4 => (0..5).for_each(|n| site.set_partitioned(&[n], false)),
            _ => {}
        }
        if round % 20 < 14 {
            expires_at_ms =
                expires_at_ms.max(acquire_or_renew_ticket(&mut site, holder, 1 + round / 20));
        }
        for _ in 0..10 {
            site.run_for(RENEWAL_INTERVAL_MS / 10);
            let now = site.now_ns / 1_000_000;
            ran |= site.resource_host("r1").is_some();
            let is_overdue =
                site.resource_host("r1").is_some() && now > expires_at_ms + STOP_GRACE_MS;
            assert!(
                !is_overdue,
                "r1 runs {} ms after the lease expired\n{:#?}",
                now - expires_at_ms,
                site.log
            );
        }
    }
    ran
}

/// Mixes CIB changes with power failures, partitions and restarts of the agent, all chosen from
/// `seed`.
fn assert_acked_changes_survive_faults(seed: u64) {
    let mut random = Random::new(seed);
    let mut site = SimSite::new(5, 4);
    site.run_until_settled(20_000);
    for number in 0..12 {
        match random.index(6) {
            // Power off a majority: three of the five nodes.
            0 => {
                let first = random.index(5);
                (0..3).for_each(|n| site.power_off((first + n) % 5));
                site.run_for(200 + random.below(3_000));
                (0..5).for_each(|n| site.power_on(n));
            }
            1 => {
                let victim = random.index(5);
                site.power_off(victim);
                site.run_for(random.below(2_500));
                site.power_on(victim);
            }
            2 => {
                let isolated: Vec<usize> = (0..=random.index(2)).map(|_| random.index(5)).collect();
                site.set_partitioned(&isolated, true);
                // A partitioned node accepts changes until it notices the partition.
                site.run_for(random.below(1_000));
                let text =
                    patch_adding_resource(&site.cib_text(isolated[0]), &format!("x{number}"));
                site.send_node_input(
                    isolated[0],
                    Input::Patch { request_id: number, patchset: text },
                );
                site.run_for(random.below(4_000));
                site.set_partitioned(&isolated, false);
            }
            3 => site.restart_agent(random.index(5)),
            _ => {
                let node = random.index(5);
                let text = patch_adding_resource(&site.cib_text(node), &format!("x{number}"));
                site.send_node_input(node, Input::Patch { request_id: number, patchset: text });
            }
        }
        site.run_for(random.below(1_000));
    }
    (0..5).for_each(|n| site.power_on(n));
    site.run_until_settled(60_000);
    let text = site.cib_text(0);
    for (number, response) in &site.responses_by_request_id {
        let kept = text.contains(&format!("id=\"x{number}\""));
        assert!(
            response.is_err() || kept,
            "x{number} was acknowledged and is lost: {:#?}",
            site.log
        );
    }
    assert!(!site.alarms.iter().any(|a| a.contains("differs")), "{:?}", site.alarms);
}

/// Set `TIERCE_SEEDS=1..1000` to run more seeds.
#[test]
fn random_faults_cause_no_double_start_or_lost_change() {
    let range = std::env::var("TIERCE_SEEDS").unwrap_or_else(|_| "1..40".to_owned());
    let (from, to) = range.split_once("..").expect("TIERCE_SEEDS is A..B");
    let seeds = from.parse::<u64>().unwrap()..to.parse().unwrap();
    let (total, mut ran) = (seeds.end - seeds.start, 0);
    for seed in seeds {
        let run = std::panic::catch_unwind(|| {
            assert_acked_changes_survive_faults(seed);
            assert_resource_never_outlives_lease(seed)
        });
        match run {
            Ok(has_run) => ran += u64::from(has_run),
            Err(panic) => {
                eprintln!(
                    "to reproduce: TIERCE_SEEDS={seed}..{} cargo test -p tierce-coordinator",
                    seed + 1
                );
                std::panic::resume_unwind(panic);
            }
        }
    }
    assert!(ran * 10 >= total * 9, "r1 started in too few runs: {ran} of {total}");
}

#[test]
fn rolling_restart_moves_resource_only_off_the_restarted_node() {
    // A new site has this stickiness by default. Without it, resources move to balance the load.
    let sticky = r#"<constraints/><rsc_defaults><meta_attributes id="d">
        <nvpair id="d1" name="resource-stickiness" value="1"/></meta_attributes></rsc_defaults>"#;
    let stored_cib = cib_xml(3, 1).replace("<constraints/>", sticky);
    for pause in [100, 200, 300, 500, 1_000, 3_000] {
        let mut site = SimSite::with_cib(3, &stored_cib);
        site.run_until_settled(20_000);
        for n in [0, 1, 2, 0, 1, 2, 2, 1, 0] {
            let (host, log_start) = (site.resource_host("r1"), site.log.len());
            site.restart_gracefully(n);
            site.run_for(pause);
            let stops =
                site.log[log_start..].iter().filter(|line| line.contains("stop r1")).count();
            let moves = usize::from(host == Some(n));
            assert_eq!(stops, moves, "{pause} ms: {:#?}", &site.log[log_start..]);
        }
    }
}
