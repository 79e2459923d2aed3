//! Tests that the coordinator avoids needless or harmful fencing, whatever the configuration says.

use tierce_cib::xml::Document;
use tierce_coordinator::{Input, limits::BOOT_GRACE_PERIOD};
use tierce_scheduler::history::StatusChange;

use super::sim::{SimSite, cib_xml, patch_editing_config};

const NO_FENCINGS: [&str; 0] = [];

fn terminate_attribute_change(node: &str, value: Option<&str>) -> StatusChange {
    let (node, name) = (node.to_owned(), "terminate".to_owned());
    StatusChange::TransientAttribute { node, name, value: value.map(str::to_owned) }
}

fn set_ticket_granted_input(granted: &str) -> Input {
    let (ticket, attribute) = ("t".to_owned(), "granted".to_owned());
    let change =
        StatusChange::TicketAttribute { ticket, attribute, value: Some(granted.to_owned()) };
    Input::UpdateStatus { request_id: 8, changes: vec![change] }
}

#[test]
fn wrong_node_list_in_cib_causes_no_fencing_or_moves() {
    for (from, to) in [
        // Another site's configuration: the same node ids with different names.
        (r#"uname="n"#, r#"uname="x"#),
        (r#"uname="n2""#, r#"uname="n22""#),
        (r#"<node id="2" uname="n2"/>"#, ""),
        (r#"<node id="2" uname="n2"/>"#, r#"<node id="2" uname="n2"/><node id="9" uname="x9"/>"#),
        (
            r#"id="1" uname="n1"/><node id="2" uname="n2""#,
            r#"id="2" uname="n1"/><node id="1" uname="n2""#,
        ),
    ] {
        let mut site = SimSite::new(3, 6);
        site.run_until_settled(20_000);
        let placements: Vec<_> = (1..=6).map(|n| site.resource_host(&format!("r{n}"))).collect();
        let (log_start, original) = (site.log.len(), site.cib_text(0));
        let file = original.split_once("<status").unwrap().0.replace(from, to) + "</cib>";
        let new = Box::new(Document::parse(file).unwrap());
        site.send_node_input(0, Input::Push { request_id: 1, cib: new, force: true });
        site.run_for(500);
        site.jump_node_clocks(4_500);
        let original = original.split_once("<status").unwrap().0.to_owned();
        let corrected = patch_editing_config(&site.cib_text(0), |_| original.clone());
        site.send_node_input(0, Input::Patch { request_id: 2, patchset: corrected });
        // Wait long enough for any action sent to a nonexistent node to time out.
        (0..6).for_each(|_| site.jump_node_clocks(10_000));
        assert_eq!(
            site.fencing_log_lines_since(log_start),
            NO_FENCINGS,
            "{to}: {:#?}",
            &site.log[log_start..]
        );
        let placements_after: Vec<_> =
            (1..=6).map(|n| site.resource_host(&format!("r{n}"))).collect();
        assert_eq!(placements_after, placements, "{to}: {:#?}", &site.log[log_start..]);
        let text = site.cib_text(0);
        assert!(!text.contains(r#""x"#) && !text.contains("n22"), "{to}: {text}");
        site.run_until_settled(1_000);
    }
}

#[test]
fn late_booting_node_is_fenced_only_after_grace_period() {
    let seconds = BOOT_GRACE_PERIOD.as_secs();
    for boot_delay in [seconds / 2, 2 * seconds] {
        let mut site = SimSite::new(3, 3);
        site.run_until_settled(20_000);
        (0..3).for_each(|n| site.power_off(n));
        let log_start = site.log.len();
        (0..2).for_each(|n| site.power_on(n));
        site.run_for(2_000);
        site.jump_node_clocks(1_000 * (seconds / 2 - 2));
        assert_eq!(
            site.fencing_log_lines_since(log_start),
            NO_FENCINGS,
            "{:#?}",
            &site.log[log_start..]
        );
        let reasons = [site.withheld_fencing_reasons(0), site.withheld_fencing_reasons(1)]
            .map(|all| all.join(" "));
        assert!(
            reasons[0].starts_with("n3 was not seen") && reasons[0] == reasons[1],
            "{reasons:?}"
        );
        if boot_delay > seconds {
            site.jump_node_clocks(1_000 * (boot_delay - seconds / 2));
            site.run_until_settled(20_000);
            assert_eq!(
                site.fencing_log_lines_since(log_start).len(),
                1,
                "{:#?}",
                &site.log[log_start..]
            );
        } else {
            site.power_on(2);
            site.run_until_settled(20_000);
            assert_eq!(
                site.fencing_log_lines_since(log_start),
                NO_FENCINGS,
                "{:#?}",
                &site.log[log_start..]
            );
        }
        let placements = (1..=3).map(|n| site.resource_host(&format!("r{n}")));
        assert!(placements.into_iter().all(|host| host.is_some()), "{:#?}", &site.log[log_start..]);
        assert_eq!(site.withheld_fencing_reasons(0), [""; 0]);
    }
}

#[test]
fn fencing_requests_for_a_majority_are_not_executed() {
    let mut site = SimSite::new(3, 3);
    site.run_until_settled(20_000);
    let log_start = site.log.len();
    let changes =
        ["n1", "n2", "n3"].map(|node| terminate_attribute_change(node, Some("true"))).to_vec();
    site.send_node_input(1, Input::UpdateStatus { request_id: 1, changes });
    site.run_for(500);
    assert_eq!(
        site.fencing_log_lines_since(log_start),
        NO_FENCINGS,
        "{:#?}",
        &site.log[log_start..]
    );
    assert!(site.alarms.join(" ").contains("would have no quorum"), "{:?}", site.alarms);
    let target = (site.coordinator().unwrap() + 1) % 3;
    site.send_node_input(
        1,
        Input::RequestFencing { request_id: 2, node: format!("n{}", target + 1) },
    );
    site.run_for(1_000);
    let [fenced] = site.fencing_log_lines_since(log_start)[..] else {
        panic!("{:#?}", &site.log[log_start..])
    };
    let expected = format!("fences n{}, because: fencing was requested", target + 1);
    assert!(fenced.contains(&expected), "{fenced}");
    site.run_until_settled(20_000);
}

#[test]
fn ticket_loss_stops_resource_if_fencing_would_lose_quorum() {
    let constraints = r#"<rsc_ticket id="c" rsc="r1" ticket="t" loss-policy="fence"/>"#;
    let constraints = format!("<constraints>{constraints}</constraints>");
    let mut site = SimSite::with_cib(3, &cib_xml(3, 2).replace("<constraints/>", &constraints));
    site.run_until_settled(20_000);
    site.send_node_input(0, set_ticket_granted_input("true"));
    site.run_until_settled(20_000);
    let host = site.resource_host("r1").unwrap();
    let other = (0..3).find(|n| *n != host && Some(*n) != site.coordinator()).unwrap();
    site.power_off(other);
    site.run_for(1_500);
    let log_start = site.log.len();
    site.send_node_input(host, set_ticket_granted_input("false"));
    site.run_for(1_000);
    assert_eq!(site.fencing_log_lines_since(log_start), NO_FENCINGS, "{:#?}", site.log);
    assert_eq!(site.resource_host("r1"), None, "{:#?}", &site.log[log_start..]);
    site.run_until_settled(20_000);
}

#[test]
fn fencing_reason_survives_site_wide_power_loss() {
    let mut site = SimSite::new(3, 3);
    site.run_until_settled(20_000);
    let victim = (site.coordinator().unwrap() + 1) % 3;
    site.power_off(victim);
    site.run_for(1_200);
    // Lose all nodes, including the coordinator, before the fencing result is reported.
    (0..3).for_each(|n| site.power_off(n));
    (0..3).for_each(|n| site.power_on(n));
    site.run_until_settled(20_000);
    let text = site.cib_text(0);
    assert!(text.contains("peer is no longer part of the cluster"), "{text}\n{:#?}", site.log);
}

#[test]
fn site_starts_with_cib_that_lists_foreign_nodes() {
    let foreign = cib_xml(3, 3).replace(r#"uname="n"#, r#"uname="x"#);
    let mut site = SimSite::with_cib(3, &foreign);
    site.run_until_settled(20_000);
    (0..4).for_each(|_| site.jump_node_clocks(60_000));
    assert_eq!(site.fencing_log_lines_since(0), NO_FENCINGS, "{:#?}", site.log);
    assert!((1..=3).all(|n| site.resource_host(&format!("r{n}")).is_some()), "{:#?}", site.log);
    let (node, name) = ("x9".to_owned(), "load".to_owned());
    let unknown = StatusChange::TransientAttribute { node, name, value: Some("1".to_owned()) };
    site.send_node_input(0, Input::UpdateStatus { request_id: 1, changes: vec![unknown] });
    site.run_until_settled(20_000);
    assert!(!site.cib_text(1).contains(r#""x"#), "{}", site.cib_text(1));
}

/// Returns the site, the index of its coordinator, and the indices of two other machines.
fn settled_site_with_coordinator_and_peers(
    nodes: usize,
    resources: usize,
) -> (SimSite, usize, [usize; 2]) {
    let mut site = SimSite::new(nodes, resources);
    site.run_until_settled(20_000);
    let coordinator = site.coordinator().unwrap();
    (site, coordinator, [1, 2].map(|next| (coordinator + next) % nodes))
}

#[test]
fn failing_fence_request_is_dropped_and_does_not_block_recovery() {
    let (mut site, _, [target, other]) = settled_site_with_coordinator_and_peers(5, 10);
    site.unfenceable_machines.insert(target);
    let node = format!("n{}", target + 1);
    site.send_node_input(0, Input::RequestFencing { request_id: 1, node: node.clone() });
    site.run_for(500);
    let log_start = site.log.len();
    site.power_off(other);
    site.run_until_settled(60_000);
    let placements: Vec<_> = (1..=10).map(|n| site.resource_host(&format!("r{n}"))).collect();
    assert!(placements.iter().all(Option::is_some), "{placements:?} {:#?}", &site.log[log_start..]);
    assert!(!site.cib_text(0).contains("terminate"), "{}", site.cib_text(0));
    let expected_alarm = format!("{node} was not switched off in 10 attempts");
    assert!(site.alarms.iter().any(|alarm| alarm.contains(&expected_alarm)), "{:?}", site.alarms);
}

#[test]
fn fence_request_that_would_lose_quorum_is_refused_for_good() {
    let (mut site, coordinator, [target, other]) = settled_site_with_coordinator_and_peers(3, 3);
    site.power_off(other);
    site.run_for(1_500);
    let node = format!("n{}", target + 1);
    site.send_node_input(coordinator, Input::RequestFencing { request_id: 1, node: node.clone() });
    site.run_for(100);
    assert!(
        site.responses_by_request_id[&1].as_ref().unwrap_err().to_string().contains("no quorum"),
        "{:?}",
        site.responses_by_request_id
    );
    // Setting the `terminate` attribute directly must not bypass the check.
    site.send_node_input(
        coordinator,
        Input::UpdateStatus {
            request_id: 2,
            changes: vec![terminate_attribute_change(&node, Some("true"))],
        },
    );
    site.run_until_settled(20_000);
    site.power_on(other);
    site.run_until_settled(20_000);
    let fenced = format!("fences {node},");
    assert!(!site.log.iter().any(|line| line.contains(&fenced)), "{:#?}", site.log);
}

#[test]
fn node_that_rejoins_before_fence_confirmation_stays_online() {
    for ms in (0..60).map(|step| step * step).chain([10_000]) {
        let mut site = SimSite::new(3, 3);
        site.run_until_settled(20_000);
        site.fence_confirmation_delay_ms = Some(ms);
        site.power_off((site.coordinator().unwrap() + 1) % 3);
        site.run_for(ms + 3_000);
        site.run_until_settled(20_000);
        assert_eq!(site.fence_confirmation_delay_ms, None, "the node must have been fenced");
        let members = site.cib_text(0).matches(r#"crmd="online""#).count();
        assert_eq!(members, 3, "a proof after {ms} ms: {:#?}", site.log);
    }
}

#[test]
fn node_that_rejoins_during_its_fencing_runs_nothing_until_that_has_ended() {
    for can_fence in [true, false] {
        let mut site = SimSite::new(3, 6);
        site.run_until_settled(20_000);
        let target = (site.coordinator().unwrap() + 1) % 3;
        let hosts = |site: &SimSite| -> Vec<_> {
            (1..=6).map(|n| site.resource_host(&format!("r{n}")).unwrap()).collect()
        };
        site.extra_fencing_delay_ms = 20_000;
        site.unfenceable_machines.extend((!can_fence).then_some(target));
        site.set_partitioned(&[target], true);
        site.run_for(5_000);
        site.set_partitioned(&[target], false);
        site.run_for(10_000);
        assert!(!hosts(&site).contains(&target), "{:#?}", site.log);

        site.extra_fencing_delay_ms = 0;
        site.run_for(30_000);
        assert!(hosts(&site).contains(&target), "{:#?}", site.log);
    }
}

/// Returns a site, its coordinator, and a rejoined node that the coordinator began to fence 10 s
/// ago. That node is the coordinator's successor if `is_successor` is set.
fn site_with_slow_fencing(is_successor: bool, delay_ms: u64) -> (SimSite, usize, usize) {
    let mut site = SimSite::new(3, 6);
    site.run_until_settled(20_000);
    let coordinator = site.coordinator().unwrap();
    let target = (0..3).filter(|i| *i != coordinator).nth(usize::from(!is_successor)).unwrap();
    site.extra_fencing_delay_ms = delay_ms;
    site.set_partitioned(&[target], true);
    site.run_for(5_000);
    site.set_partitioned(&[target], false);
    site.run_for(5_000);
    site.extra_fencing_delay_ms = 0;
    (site, coordinator, target)
}

/// Panics unless all six resources run.
fn resource_hosts(site: &SimSite) -> Vec<usize> {
    (1..=6).map(|n| site.resource_host(&format!("r{n}")).unwrap()).collect()
}

#[test]
fn new_coordinator_avoids_target_of_running_fencing_until_result_or_timeout() {
    for (is_successor, has_result) in [(false, true), (true, true), (true, false)] {
        let (mut site, former, target) = site_with_slow_fencing(is_successor, 40_000);
        site.unfenceable_machines.insert(former);
        site.set_partitioned(&[former], true);
        site.run_for(8_000);
        if !has_result {
            site.power_off(former);
            site.power_on(former);
        }
        site.set_partitioned(&[former], false);
        site.run_for(10_000);
        assert_ne!(site.coordinator(), Some(former));
        assert_eq!(site.coordinator() == Some(target), is_successor);
        assert!(!resource_hosts(&site).contains(&target), "{:#?}", site.log);

        site.run_for(if has_result { 35_000 } else { 70_000 });
        assert!(resource_hosts(&site).contains(&target), "{:#?}", site.log);
    }
}

#[test]
fn new_coordinator_avoids_and_marks_the_target_throughout_a_long_fencing() {
    let (mut site, former, target) = site_with_slow_fencing(false, 110_000);
    site.unfenceable_machines.insert(former);
    site.set_partitioned(&[former], true);
    site.run_for(8_000);
    site.set_partitioned(&[former], false);
    for (ms, is_avoided) in [(80_000, true), (40_000, false)] {
        site.run_for(ms);
        assert_ne!(resource_hosts(&site).contains(&target), is_avoided, "{:#?}", site.log);
        let cib = site.cib_text(former);
        assert_eq!(cib.contains(tierce_coordinator::INHERITED_FENCING_ATTR), is_avoided);
    }
}

#[test]
fn new_coordinator_learns_of_a_running_fencing_from_its_executor() {
    let (mut site, former, target) = site_with_slow_fencing(false, 60_000);
    site.unfenceable_machines.insert(former);
    site.set_partitioned(&[former], true);
    for machine in (0..3).filter(|machine| *machine != former) {
        site.power_off(machine);
        site.power_on(machine);
    }
    site.run_for(8_000);
    site.set_partitioned(&[former], false);
    site.run_for(10_000);
    assert_ne!(site.coordinator(), Some(former));
    assert!(!resource_hosts(&site).contains(&target), "{:#?}", site.log);
}

#[test]
fn target_of_running_fencing_is_used_once_the_former_coordinator_is_fenced() {
    let (mut site, former, target) = site_with_slow_fencing(false, 40_000);
    site.power_off(former);
    site.run_for(20_000);
    assert!(resource_hosts(&site).contains(&target), "{:#?}", site.log);
}

#[test]
fn resource_left_running_starts_elsewhere_only_when_its_node_is_confirmed_off() {
    let mut site = SimSite::new(3, 1);
    site.run_until_settled(20_000);
    let host = site.resource_host("r1").unwrap();
    site.set_node_attribute(host, tierce_scheduler::history::LEFT_RUNNING_ATTR, "r1");
    site.send_node_input(host, Input::Leave);
    site.run_for(100);
    site.power_off(host);
    site.run_for(10_000);
    assert_eq!(site.resource_host("r1"), None, "{:#?}", site.log);

    let changes = vec![StatusChange::Fenced { node: format!("n{}", host + 1) }];
    site.send_node_input((host + 1) % 3, Input::UpdateStatus { request_id: 8, changes });
    site.run_for(10_000);
    assert!(site.resource_host("r1").is_some(), "{:#?}", site.log);
}
