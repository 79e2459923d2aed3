//! Planned stops, and how they become urgent.

use super::*;
use crate::limits::DEFAULT_STOP_TIMEOUT;

const STOP_BUDGET: Duration = Duration::from_millis(300);

/// Two resources run under term 7. The stop of the second blocks until the test finishes it.
fn node_with_blocking_stop(is_cluster: bool) -> FakeNode {
    let mut plan = plan_with_resources(&["a", "b"]);
    let kind = if is_cluster { ResourceKind::SiteCluster } else { ResourceKind::Local };
    (plan.resources[1].stop_timeout, plan.resources[1].kind) = (DEFAULT_STOP_TIMEOUT, kind);
    let mut node = FakeNode::new_stopped(plan);
    node.request_run(7);
    node.blocking_actions = vec![(1, Action::Stop), (1, Action::Drain)];
    node.effect_log.clear();
    node.events.clear();
    node
}

fn renew_for_a_minute(node: &mut FakeNode) {
    for _ in 0..60 {
        node.advance_ms(1_000);
        node.renew_lease();
    }
}

#[test]
fn planned_stop_may_exceed_budget_while_lease_is_renewed() {
    let mut node = node_with_blocking_stop(false);
    node.request_planned_stop(7);
    assert_eq!(node.last_action_timeout, DEFAULT_STOP_TIMEOUT);
    renew_for_a_minute(&mut node);
    assert!(node.machine.needs_lease_renewals() && node.events.is_empty());
    node.finish_action(1);
    node.drain_effects();
    assert_eq!(node.take_effect_log(), "shut, stop b, stop a, withdraw, disarm 7");
    assert!(!node.machine.needs_lease_renewals());
}

#[test]
fn lease_expiry_makes_planned_stop_urgent_despite_renewal() {
    let mut node = node_with_blocking_stop(false);
    node.request_planned_stop(7);
    node.advance_ms(3_299);
    node.renew_lease();
    assert_eq!(
        (node.take_effect_log().as_str(), node.machine.needs_lease_renewals()),
        ("shut, stop b", false)
    );
    node.advance_ms(1);
    assert_eq!(node.take_effect_log(), "cancel stop b, stop a");
    assert_eq!(node.machine.phase(), RunPhase::StopFailed);
}

#[test]
fn urgent_stop_limits_planned_stop_and_restart_to_budget() {
    let mut node = node_with_blocking_stop(false);
    node.request_stop(7);
    assert_eq!(node.last_action_timeout, STOP_BUDGET);
    for is_restart in [false, true] {
        let mut node = node_with_blocking_stop(false);
        if is_restart {
            node.running[1] = false;
            node.advance_ms(10_000);
        } else {
            node.request_planned_stop(7);
        }
        assert_eq!(node.last_action_timeout, DEFAULT_STOP_TIMEOUT);
        node.request_stop(7);
        node.advance_ms(300);
        assert!(node.take_effect_log().ends_with("cancel stop b, stop a"));
    }
}

#[test]
fn cluster_drains_until_done_or_lease_expiry() {
    for (lease_expires, timeout) in [(false, DEFAULT_STOP_TIMEOUT), (true, STOP_BUDGET)] {
        let mut node = node_with_blocking_stop(true);
        node.request_planned_stop(7);
        renew_for_a_minute(&mut node);
        assert!(
            node.machine.is_draining_cluster()
                && matches!(node.in_flight[1], Some((_, Action::Drain)))
        );
        if lease_expires {
            node.advance_ms(3_000);
        } else {
            node.finish_action(1);
            node.drain_effects();
        }
        assert!(
            !node.machine.is_draining_cluster()
                && matches!(node.in_flight[1], Some((_, Action::Stop)))
        );
        assert_eq!((node.last_action_timeout, node.machine.phase()), (timeout, RunPhase::Stopping));
    }
}

#[test]
fn failing_planned_stop_keeps_lease_and_backs_off() {
    let mut node = node_with_blocking_stop(true);
    node.blocking_actions.clear();
    node.scripted_results.extend(vec![(1, Action::Drain, retryable_failure("blocked")); 50]);
    node.request_planned_stop(7);
    renew_for_a_minute(&mut node);
    assert!(
        node.machine.is_draining_cluster()
            && matches!(node.events[..], [LifecycleEvent::StopFailed { .. }])
    );
}

#[test]
fn unit_timeout_overrides_only_default_stop_timeout() {
    for (unit_seconds, expected) in [(5, 100), (900, 910), (u64::MAX / 1_000_000, 3_600)] {
        let mut node = node_with_blocking_stop(false);
        for index in 0..2 {
            node.machine.derive_stop_timeout_from_unit(index, Duration::from_secs(unit_seconds));
        }
        node.request_planned_stop(7);
        assert_eq!(node.last_action_timeout.as_secs(), expected);
        assert_eq!(
            node.machine.total_stop_timeout(Duration::ZERO),
            node.last_action_timeout + STOP_BUDGET
        );
    }
}

#[test]
fn start_waits_for_renewal_of_expired_lease() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a"]));
    node.renew_lease();
    node.advance_ms(3_000);
    node.request_run(1);
    assert!(!node.running[0] && node.machine.start_awaits_lease_renewal(at_ms(node.now_ms)));
    node.renew_lease();
    node.send_input(Input::Tick);
    assert!(node.running[0]);
}

#[test]
fn repeatedly_failing_stop_reports_latest_error() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a"]));
    node.request_run(7);
    node.scripted_results.extend(
        ["busy", "denied", "denied"].map(|reason| (0, Action::Stop, retryable_failure(reason))),
    );
    node.request_stop(7);
    node.advance_ms(200);
    assert_eq!(node.machine.failure_reason(), Some("a does not stop: denied"));
}

#[test]
fn only_a_planned_stop_waits_for_borrowers() {
    let mut plan = plan_with_resources(&["a", "b"]);
    plan.resources[1].kind = ResourceKind::Borrowers;
    let mut node = FakeNode::new_stopped(plan);
    node.request_run(7);
    node.blocking_actions = vec![(1, Action::Stop)];
    node.effect_log.clear();
    node.request_planned_stop(7);
    renew_for_a_minute(&mut node);
    assert_eq!(node.take_effect_log(), "shut, stop b");
    node.advance_ms(4_000);
    assert_eq!(node.take_effect_log(), "stop a, withdraw, disarm 7");
    assert_eq!(node.machine.phase(), RunPhase::Stopping);
    node.finish_action(1);
    node.drain_effects();
    assert_eq!(node.machine.phase(), RunPhase::Stopped);
}

#[test]
fn service_runs_until_its_planned_stop_can_be_confirmed_or_the_lease_ends() {
    let deferring_node = || {
        let mut node = FakeNode::new_stopped(plan_with_resources(&["a"]));
        node.request_run(7);
        node.send_input(Input::InheritedBorrowers(true));
        node.request_planned_stop(7);
        renew_for_a_minute(&mut node);
        assert_eq!(node.machine.phase(), RunPhase::Running);
        node
    };
    let [mut confirmed, mut expired, mut cancelled] = [(); 3].map(|()| deferring_node());
    confirmed.send_input(Input::InheritedBorrowers(false));
    expired.advance_ms(4_000);
    cancelled.request_run(7);
    cancelled.send_input(Input::InheritedBorrowers(false));
    assert_eq!(
        [confirmed, expired, cancelled].map(|node| node.machine.phase()),
        [RunPhase::Stopped, RunPhase::Stopped, RunPhase::Running]
    );
}

#[test]
fn endpoints_stay_open_while_a_retry_waits_for_a_borrower() {
    let mut plan = plan_with_resources(&["a", "b"]);
    plan.resources[1].kind = ResourceKind::Borrowers;
    let mut node = FakeNode::new_stopped(plan);
    node.request_run(7);
    node.blocking_actions = vec![(1, Action::Start)];
    node.send_input(Input::AbandonStart("no borrower".to_owned()));
    node.send_input(Input::Retry);
    assert!(node.machine.needs_endpoint_renewals());
    assert_eq!(node.machine.phase(), RunPhase::Starting);
    node.finish_action(1);
    node.drain_effects();
    assert_eq!(node.machine.phase(), RunPhase::Running);
}
