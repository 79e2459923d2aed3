//! A reload adds a ticket's first resources, and a grant follows while the machine is slow.

use super::*;

#[test]
fn added_ticket_stops_only_resources_that_its_probes_find() {
    let plan = plan_with_resources(&["a", "b"]);
    let mut node = FakeNode::new_stopped(plan.clone());
    node.running = vec![true, false];
    node.blocking_actions = vec![(1, Action::Probe)];
    node.machine = TicketStateMachine::new(plan, at_ms(node.now_ms), None);
    node.drain_effects();
    node.advance_ms(900);
    assert_eq!(node.take_effect_log(), "probe a, probe b");
    assert!(node.machine.may_be_running_without_ticket());
    node.finish_action(1);
    node.drain_effects();
    assert_eq!(node.take_effect_log(), "shut, stop a, withdraw, disarm 0");
    assert!(node.machine.is_stopped_and_idle());
}

#[test]
fn start_repeats_a_failed_stop_from_before_the_grant_once() {
    for does_second_stop_fail in [false, true] {
        let mut plan = plan_with_resources(&["a"]);
        plan.resources[0].stop_timeout = Duration::from_secs(90);
        let mut node = FakeNode::new_stopped(plan);
        node.request_run(7);
        node.blocking_actions = vec![(0, Action::Stop)];
        node.request_stop(7);
        node.request_run(8);
        let timeout = (0, Action::Stop, retryable_failure("timed out"));
        node.scripted_results.push_back(timeout.clone());
        node.finish_action(0);
        node.drain_effects();
        assert_eq!(node.machine.phase(), RunPhase::Starting);
        assert_eq!(node.last_action_timeout, Duration::from_secs(90));

        node.scripted_results.extend(does_second_stop_fail.then_some(timeout));
        node.finish_action(0);
        node.drain_effects();
        let expected = if does_second_stop_fail { RunPhase::Failed } else { RunPhase::Running };
        assert_eq!(node.machine.phase(), expected);
    }
}

#[test]
fn start_repeats_failed_stops_in_reverse_order() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a", "b"]));
    node.request_run(7);
    node.scripted_results.extend([1, 0].map(|i| (i, Action::Stop, retryable_failure("busy"))));
    node.request_stop(7);
    node.effect_log.clear();
    node.request_run(8);
    assert_eq!(node.take_effect_log(), "arm 8, stop b, stop a, start a, start b, open 8");
}
