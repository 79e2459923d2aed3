//! Ring membership under node crashes, pauses, partitions and key mismatches.

use std::time::Duration;

use crate::lab::{self, RingSite, TierceDaemon};
use nix::sys::signal::Signal;
use tierce_rig::{MonoTime, poll_until};

/// Generous for a loaded host. The awaited events normally take about a second.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

fn start_site(nodes: usize, networks: usize) -> RingSite<TierceDaemon> {
    RingSite::start_ring(TierceDaemon::default(), nodes, networks).unwrap()
}

fn query_node(site: &RingSite<TierceDaemon>, node: usize, request: &str) -> String {
    TierceDaemon::query(&site.node_context(node), request).unwrap()
}

/// Waits until all `nodes` have delivered exactly `messages` messages, in the same order.
fn assert_same_deliveries(site: &RingSite<TierceDaemon>, nodes: &[usize], messages: usize) {
    let expected = format!("messages={messages} ");
    let same = poll_until(WAIT_TIMEOUT, || {
        let summaries =
            nodes.iter().map(|node| query_node(site, *node, "seen")).collect::<Vec<_>>();
        summaries
            .iter()
            .all(|summary| *summary == summaries[0] && summary.starts_with(&expected))
            .then_some(())
    });
    let summaries = nodes.iter().map(|node| query_node(site, *node, "seen")).collect::<Vec<_>>();
    assert!(same.is_some(), "{messages} messages: {summaries:?}");
}

#[test]
fn killed_node_leaves_ring_and_rejoins_after_restart() {
    let mut site = start_site(3, 1);
    for node in [1, 2, 3] {
        query_node(&site, node, "send hello");
    }
    assert_same_deliveries(&site, &[1, 2, 3], 3);
    let killed = MonoTime::now();
    site.daemon_process(3).kill();
    site.wait_for_ring(&[1, 2], killed, WAIT_TIMEOUT).unwrap();
    query_node(&site, 1, "send without you");
    assert_same_deliveries(&site, &[1, 2], 4);
    let restarted_at = MonoTime::now();
    site.start_node(3).unwrap();
    site.wait_for_full_ring(restarted_at).unwrap();
}

#[test]
fn losing_one_of_two_networks_causes_no_view_change() {
    let site = start_site(3, 2);
    let before =
        site.node_ids().into_iter().map(|node| site.observed_views(node).len()).collect::<Vec<_>>();
    site.set_connected(0, 1, false).unwrap();
    for n in 0..20 {
        query_node(&site, 1 + n % 3, "send on the other one");
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_same_deliveries(&site, &[1, 2, 3], 20);
    let after =
        site.node_ids().into_iter().map(|node| site.observed_views(node).len()).collect::<Vec<_>>();
    assert_eq!(after, before);
    assert!(query_node(&site, 1, "status").contains("path=0 to=10.78.0.2:5411 condition=Down"));
}

#[test]
fn short_pause_keeps_view_and_long_pause_evicts_until_resumed() {
    let mut site = start_site(3, 1);
    let views = site.observed_views(1).len();
    site.daemon_process(2).signal(Signal::SIGSTOP).unwrap();
    std::thread::sleep(Duration::from_millis(250));
    site.daemon_process(2).signal(Signal::SIGCONT).unwrap();
    query_node(&site, 2, "send here again");
    assert_same_deliveries(&site, &[1, 2, 3], 1);
    assert_eq!(site.observed_views(1).len(), views);
    let frozen = MonoTime::now();
    site.daemon_process(2).signal(Signal::SIGSTOP).unwrap();
    site.wait_for_ring(&[1, 3], frozen, WAIT_TIMEOUT).unwrap();
    let thawed = MonoTime::now();
    site.daemon_process(2).signal(Signal::SIGCONT).unwrap();
    site.wait_for_full_ring(thawed).unwrap();
}

#[test]
fn partition_leaves_only_majority_quorate_and_merges_on_heal() {
    let site = start_site(3, 1);
    let cut = MonoTime::now();
    site.set_connected(0, 3, false).unwrap();
    site.wait_for_ring(&[1, 2], cut, WAIT_TIMEOUT).unwrap();
    let alone =
        poll_until(WAIT_TIMEOUT, || site.observed_views(3).pop().filter(|view| !view.quorate));
    assert!(alone.is_some(), "node 3 still reports quorum");
    let healed = MonoTime::now();
    site.set_connected(0, 3, true).unwrap();
    site.wait_for_full_ring(healed).unwrap();
}

#[test]
fn cut_between_two_nodes_excludes_one_and_reports_reason() {
    let site = start_site(3, 1);
    let cut = MonoTime::now();
    site.set_isolated(0, &[1, 2], true).unwrap();
    let survivors = poll_until(WAIT_TIMEOUT, || {
        let pair = [[1, 3], [2, 3]];
        pair.into_iter().find(|pair| site.wait_for_ring(pair, cut, Duration::ZERO).is_some())
    });
    let [included, _] = survivors.expect("two nodes that hear each other go on");
    let excluded = 3 - included;
    let status = query_node(&site, 3, "status");
    let reason = format!("absent={excluded} why=\"no network path to node {included}\"");
    assert!(status.contains(&reason), "{status}");
    query_node(&site, 3, "send we go on");
    assert_same_deliveries(&site, &[included, 3], 1);
    let healed = MonoTime::now();
    site.set_isolated(0, &[1, 2], false).unwrap();
    site.wait_for_full_ring(healed).unwrap();
}

#[test]
fn node_with_wrong_key_is_excluded_and_reported_until_reload() {
    let mut site = RingSite::new(TierceDaemon::default(), 3, 1).unwrap();
    site.daemon.write_config(&site.node_context(3), &[8; 32]).unwrap();
    let started_at = MonoTime::now();
    (1..=3).for_each(|node| site.start_node(node).unwrap());
    site.wait_for_ring(&[1, 2], started_at, WAIT_TIMEOUT).unwrap();
    for node in [1, 2, 3] {
        let status = poll_until(WAIT_TIMEOUT, || {
            let status = query_node(&site, node, "status");
            status.contains("give all nodes the same key file").then_some(status)
        });
        assert!(status.is_some(), "{}", query_node(&site, node, "status"));
    }
    // After a reload with the correct key, the node joins without a restart.
    std::fs::write(site.node_context(3).file_path("key"), [7; 32]).unwrap();
    let changed = MonoTime::now();
    query_node(&site, 3, "reload");
    site.wait_for_full_ring(changed).unwrap();
}

#[test]
fn ring_id_increases_after_full_power_loss() {
    let mut site = start_site(3, 1);
    let ring = |site: &RingSite<TierceDaemon>| {
        let status = query_node(site, 1, "status");
        let ring = lab::field_value(&status, "ring").unwrap().to_owned();
        let (_, number) = ring.split_once('.').unwrap();
        u64::from_str_radix(number, 16).unwrap()
    };
    let before = ring(&site);
    for node in [1, 2, 3] {
        site.power_off(node).unwrap();
    }
    let started_at = MonoTime::now();
    (1..=3).for_each(|node| site.power_on(node).unwrap());
    site.wait_for_full_ring(started_at).unwrap();
    assert!(ring(&site) > before);
}
