//! Random schedules of commands, results and faults.

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum TestStep {
    Run(u64),
    Stop(u64),
    PlannedStop(u64),
    Renew,
    TicketLost(u64),
    FinishAction(usize),
    FailAction(usize),
    CrashResource(usize),
    Wait(u64),
    GuardLost,
    ExternalChange,
    HeldElsewhere,
    PrepareTakeover,
    Retry,
}

fn schedule_strategy() -> impl Strategy<Value = Vec<TestStep>> {
    let step = prop_oneof![
        4 => (1..6u64).prop_map(TestStep::Run),
        4 => (1..6u64).prop_map(TestStep::Stop),
        4 => (1..6u64).prop_map(TestStep::PlannedStop),
        3 => Just(TestStep::Renew),
        1 => (1..6u64).prop_map(TestStep::TicketLost),
        9 => (0..3usize).prop_map(TestStep::FinishAction),
        3 => (0..3usize).prop_map(TestStep::FailAction),
        1 => (0..3usize).prop_map(TestStep::CrashResource),
        4 => (1..12_000u64).prop_map(TestStep::Wait),
        1 => Just(TestStep::GuardLost),
        1 => Just(TestStep::ExternalChange),
        1 => Just(TestStep::HeldElsewhere),
        1 => Just(TestStep::PrepareTakeover),
        2 => Just(TestStep::Retry),
    ];
    proptest::collection::vec(step, 1..80)
}

proptest! {
    /// `FakeNode` and the state machine assert the invariants at every effect. After the faults
    /// end, a stop and then a start must both complete.
    #[test]
    fn random_schedules_preserve_invariants_and_converge(steps in schedule_strategy()) {
        let mut plan = plan_with_resources(&["a", "b", "c"]);
        plan.resources[1].stop_timeout = Duration::from_secs(100);
        plan.resources[2].kind = ResourceKind::SiteCluster;
        let mut node = FakeNode::new(plan);
        let all_actions =
            [Action::Probe, Action::Start, Action::Stop, Action::Drain, Action::Monitor];
        node.blocking_actions = (0..3).flat_map(|p| all_actions.map(|a| (p, a))).collect();
        for step in steps {
            match step {
                TestStep::Run(t) => node.request_run(t),
                TestStep::Stop(t) => node.request_stop(t),
                TestStep::PlannedStop(t) => node.request_planned_stop(t),
                TestStep::Renew => node.renew_lease(),
                TestStep::TicketLost(t) => node.send_input(Input::TicketLost(Term(t))),
                TestStep::FinishAction(p) if node.in_flight[p].is_some() => {
                    node.finish_action(p);
                    node.drain_effects();
                }
                TestStep::FailAction(p) if node.in_flight[p].is_some() => {
                    let action = node.in_flight[p].map(|u| u.1).expect("an action in flight");
                    node.scripted_results.push_back((p, action, retryable_failure("injected")));
                    node.finish_action(p);
                    node.drain_effects();
                }
                TestStep::CrashResource(p) => node.running[p] = false,
                TestStep::Wait(ms) => node.advance_ms(ms),
                TestStep::GuardLost => {
                    node.is_guard_armed = false;
                    node.send_input(Input::GuardLost);
                }
                TestStep::ExternalChange => node.send_input(Input::ExternalChange),
                TestStep::Retry => node.send_input(Input::Retry),
                TestStep::HeldElsewhere => node.send_input(Input::HeldElsewhere),
                TestStep::PrepareTakeover => node.send_input(Input::PrepareTakeover),
                TestStep::FinishAction(_) | TestStep::FailAction(_) => {}
            }
        }
        node.blocking_actions.clear();
        node.scripted_results.clear();
        let finish = |node: &mut FakeNode| for p in 0..3 {
            if node.in_flight[p].is_some() {
                node.finish_action(p);
                node.drain_effects();
            }
        };
        node.events.clear();
        node.request_stop(9);
        for _ in 0..20 {
            finish(&mut node);
            node.advance_ms(5_000);
        }
        let stopped =
            matches!(node.events.last(), Some(LifecycleEvent::Stopped { term: Term(9), .. }));
        prop_assert!(stopped, "{:?}", node.events);
        node.renew_lease();
        node.request_run(10);
        finish(&mut node);
        node.advance_ms(100);
        let started =
            matches!(node.events.last(), Some(LifecycleEvent::Started { term: Term(10), .. }));
        prop_assert!(started, "{:?}", node.events);
        prop_assert!(node.running.iter().all(|r| *r) && node.endpoint_open);
    }
}
