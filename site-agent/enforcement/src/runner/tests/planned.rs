//! Planned stops, and how they become urgent.

use super::*;
use crate::limits::STOP_TIMEOUT;

const BUDGET: Duration = Duration::from_millis(300);

/// Two parts run under term 7. The second one does not finish a stop by itself.
fn slow_service(is_cluster: bool) -> Node {
    let mut plan = plan(&["a", "b"]);
    (plan.parts[1].stop_timeout, plan.parts[1].is_cluster) = (STOP_TIMEOUT, is_cluster);
    let mut node = Node::rested(plan);
    node.run(7);
    node.slow = vec![(1, Action::Stop), (1, Action::Drain)];
    node.log.clear();
    node.told.clear();
    node
}

fn renew_for_a_minute(node: &mut Node) {
    for _ in 0..60 {
        node.wait(1_000);
        node.renew();
    }
}

#[test]
fn a_planned_stop_may_take_a_minute_while_the_lease_is_renewed() {
    let mut node = slow_service(false);
    node.planned_stop(7);
    assert_eq!(node.timeout, STOP_TIMEOUT);
    renew_for_a_minute(&mut node);
    assert!(node.m.needs_lease() && node.told.is_empty());
    node.finish(1);
    node.drain();
    assert_eq!(node.log(), "shut, stop b, stop a, withdraw, disarm 7");
    assert!(!node.m.needs_lease());
}

#[test]
fn the_end_of_the_lease_cuts_a_planned_stop_short_even_if_the_lease_returns() {
    let mut node = slow_service(false);
    node.planned_stop(7);
    node.wait(3_299);
    node.renew();
    assert_eq!((node.log().as_str(), node.m.needs_lease()), ("shut, stop b", false));
    node.wait(1);
    assert_eq!(node.log(), "cancel stop b, stop a");
    assert_eq!(node.m.phase(), RunPhase::StopFailed);
}

#[test]
fn an_urgent_stop_has_only_the_budget_also_during_a_planned_stop_or_a_restart() {
    let mut node = slow_service(false);
    node.stop(7);
    assert_eq!(node.timeout, BUDGET);
    for is_restart in [false, true] {
        let mut node = slow_service(false);
        if is_restart {
            node.runs[1] = false;
            node.wait(10_000);
        } else {
            node.planned_stop(7);
        }
        assert_eq!(node.timeout, STOP_TIMEOUT);
        node.stop(7);
        node.wait(300);
        assert!(node.log().ends_with("cancel stop b, stop a"));
    }
}

#[test]
fn a_cluster_keeps_the_lease_until_it_has_drained_or_the_lease_ends() {
    for (lapses, timeout) in [(false, STOP_TIMEOUT), (true, BUDGET)] {
        let mut node = slow_service(true);
        node.planned_stop(7);
        renew_for_a_minute(&mut node);
        assert!(node.m.is_draining() && matches!(node.under_way[1], Some((_, Action::Drain))));
        if lapses {
            node.wait(3_000);
        } else {
            node.finish(1);
            node.drain();
        }
        assert!(!node.m.is_draining() && matches!(node.under_way[1], Some((_, Action::Stop))));
        assert_eq!((node.timeout, node.m.phase()), (timeout, RunPhase::Stopping));
    }
}

#[test]
fn a_planned_stop_that_fails_keeps_the_lease_and_slows_its_retries() {
    let mut node = slow_service(true);
    node.slow.clear();
    node.script.extend(vec![(1, Action::Drain, fails("blocked")); 50]);
    node.planned_stop(7);
    renew_for_a_minute(&mut node);
    assert!(node.m.is_draining() && matches!(node.told[..], [Telling::StopFailed { .. }]));
}

#[test]
fn only_a_default_stop_timeout_follows_the_unit() {
    for (unit_seconds, expected) in [(5, 100), (900, 910), (u64::MAX / 1_000_000, 3_600)] {
        let mut node = slow_service(false);
        for part in 0..2 {
            node.m.set_unit_stop_timeout(part, Duration::from_secs(unit_seconds));
        }
        node.planned_stop(7);
        assert_eq!(node.timeout.as_secs(), expected);
        assert_eq!(node.m.total_stop_timeout(Duration::ZERO), node.timeout + BUDGET);
    }
}

#[test]
fn a_start_waits_while_the_lease_is_over() {
    let mut node = Node::rested(plan(&["a"]));
    node.renew();
    node.wait(3_000);
    node.run(1);
    assert!(!node.runs[0] && node.m.awaits_renewal(at(node.now)));
    node.renew();
    node.input(Input::Tick);
    assert!(node.runs[0]);
}

#[test]
fn a_stop_that_keeps_failing_reports_its_latest_error() {
    let mut node = Node::rested(plan(&["a"]));
    node.run(7);
    node.script.extend(["busy", "denied", "denied"].map(|why| (0, Action::Stop, fails(why))));
    node.stop(7);
    node.wait(200);
    assert_eq!(node.m.trouble(), Some("a does not stop: denied"));
}
