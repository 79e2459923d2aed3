//! Scenario tests, and a fake node that checks the invariants after every step.

mod added_ticket;
mod planned_stop;
mod random_schedules;

use std::assert_matches;
use std::collections::VecDeque;
use std::time::Duration;

use tierce_ticket::ids::Term;
use tierce_ticket::time::HolderTime;

use super::*;
use crate::runner::RunPhase;

const ADOPTION_GRACE_MS: u64 = 1_000;

fn at_ms(ms: u64) -> HolderTime {
    HolderTime::from_nanos(ms * 1_000_000)
}

fn plan_with_resources(names: &[&str]) -> TicketRunPlan {
    let resource = |name: &&str| ResourceRunPlan {
        name: (*name).to_owned(),
        start_timeout: Duration::from_secs(5),
        stop_timeout: Duration::from_millis(300),
        monitor_timeout: Duration::from_secs(1),
        monitor_interval: Some(Duration::from_secs(10)),
        max_restarts: 2,
        kind: ResourceKind::Local,
    };
    TicketRunPlan {
        resources: names.iter().map(resource).collect(),
        resources_with_explicit_stop_timeout: vec!["a".to_owned()],
        has_endpoints: true,
        requires_guard: true,
        start_refusal_reason: None,
        stop_budget: Duration::from_millis(300),
    }
}

/// Executes the state machine's effects in memory, checks the invariants, and injects faults.
struct FakeNode {
    machine: TicketStateMachine,
    now_ms: u64,
    running: Vec<bool>,
    in_flight: Vec<Option<(u64, Action)>>,
    effect_log: Vec<String>,
    last_action_timeout: Duration,
    events: Vec<LifecycleEvent>,
    /// These actions stay in flight until the test calls `finish_action`.
    blocking_actions: Vec<(usize, Action)>,
    /// Each entry overrides the result of one matching action.
    scripted_results: VecDeque<(usize, Action, ResourceActionResult)>,
    is_guard_available: bool,
    endpoint_open: bool,
    is_guard_armed: bool,
}

impl FakeNode {
    fn new(plan: TicketRunPlan) -> Self {
        let count = plan.resources.len();
        let mut node = Self {
            machine: TicketStateMachine::new(plan, at_ms(0), Some(at_ms(ADOPTION_GRACE_MS))),
            now_ms: 0,
            running: vec![false; count],
            in_flight: vec![None; count],
            effect_log: vec![],
            last_action_timeout: Duration::ZERO,
            events: vec![],
            blocking_actions: vec![],
            scripted_results: VecDeque::new(),
            is_guard_available: true,
            endpoint_open: false,
            is_guard_armed: false,
        };
        node.drain_effects();
        node
    }

    fn new_stopped(plan: TicketRunPlan) -> Self {
        let mut node = Self::new(plan);
        node.advance_ms(ADOPTION_GRACE_MS);
        assert!(node.machine.is_stopped_and_idle());
        node.effect_log.clear();
        node
    }

    fn send_input(&mut self, input: Input) {
        self.machine.handle_input(at_ms(self.now_ms), input);
        self.drain_effects();
    }

    fn advance_ms(&mut self, ms: u64) {
        let until = self.now_ms + ms;
        while let Some(due) = self.machine.poll_deadline().map(|t| t.as_nanos().div_ceil(1_000_000))
            && due <= until
        {
            self.now_ms = self.now_ms.max(due);
            self.send_input(Input::Tick);
            if self.machine.poll_deadline().is_some_and(|t| t <= at_ms(self.now_ms)) {
                break; // a tick cannot clear this deadline
            }
        }
        self.now_ms = until;
        self.send_input(Input::Tick);
    }

    fn request_run(&mut self, term: u64) {
        self.send_input(Input::Run(Term(term)));
    }

    fn request_stop(&mut self, term: u64) {
        let stop_at = at_ms(self.now_ms);
        self.send_input(Input::Stop { term: Term(term), stop_at });
    }

    /// The new lease lasts three seconds.
    fn renew_lease(&mut self) {
        self.machine.set_lease_stop_at(at_ms(self.now_ms + 3_000));
    }

    fn request_planned_stop(&mut self, term: u64) {
        self.renew_lease();
        self.send_input(Input::PlannedStop {
            term: Term(term),
            stop_at: at_ms(self.now_ms + 3_000),
        });
    }

    fn drain_effects(&mut self) {
        while let Some(effect) = self.machine.poll_effect() {
            self.apply_effect(effect);
        }
    }

    fn apply_effect(&mut self, effect: Effect) {
        let name = |resource: usize| ["a", "b", "c", "d"][resource];
        match effect {
            Effect::RunAction {
                resource_index: resource, operation_id, action, timeout, ..
            } => {
                self.last_action_timeout = timeout;
                assert_eq!(
                    self.in_flight[resource],
                    None,
                    "one-action: {action} of {}",
                    name(resource)
                );
                if action == Action::Start {
                    assert!(self.is_guard_armed, "no-start-without-order: guard");
                }
                self.in_flight[resource] = Some((operation_id, action));
                self.effect_log.push(format!("{action} {}", name(resource)));
                if !self.blocking_actions.contains(&(resource, action)) {
                    self.finish_action(resource);
                }
            }
            Effect::CancelAction { resource_index: resource } => {
                // The action may already have finished while the cancellation was queued.
                let Some((operation_id, action)) = self.in_flight[resource].take() else { return };
                self.effect_log.push(format!("cancel {action} {}", name(resource)));
                self.send_action_result(resource, operation_id, ResourceActionResult::Cancelled);
            }
            Effect::OpenEndpoints { operation_id, term } => {
                self.effect_log.push(format!("open {term}"));
                self.endpoint_open = true;
                self.machine.handle_input(
                    at_ms(self.now_ms),
                    Input::EndpointsOpened { operation_id, outcome: Ok(()) },
                );
            }
            Effect::CloseEndpoints { operation_id } => {
                self.effect_log.push("shut".to_owned());
                self.endpoint_open = false;
                self.machine.handle_input(
                    at_ms(self.now_ms),
                    Input::EndpointsClosed { operation_id, outcome: Ok(()) },
                );
            }
            Effect::WithdrawRoute => self.effect_log.push("withdraw".to_owned()),
            Effect::ArmGuard(term) => {
                self.effect_log.push(format!("arm {term}"));
                if self.is_guard_available {
                    self.is_guard_armed = true;
                    self.machine.handle_input(at_ms(self.now_ms), Input::GuardArmed(term));
                }
            }
            Effect::DisarmGuard(term) => {
                self.is_guard_armed = false;
                self.effect_log.push(format!("disarm {term}"));
            }
            Effect::NotifyAgent(event) => {
                if let LifecycleEvent::Stopped { .. } = event {
                    assert!(self.running.iter().all(|r| !r), "stopped-means-stopped (R17)");
                    assert!(self.in_flight.iter().all(Option::is_none), "stopped, and busy");
                    assert!(!self.endpoint_open, "stopped-means-stopped: the endpoints");
                }
                if !matches!(event, LifecycleEvent::ResourceMessage { .. }) {
                    self.events.push(event);
                }
            }
        }
    }

    /// Takes the result from `scripted_results` if an entry matches. Otherwise the action behaves
    /// like that of a healthy resource.
    fn finish_action(&mut self, resource: usize) {
        let (operation_id, action) = self.in_flight[resource].take().expect("an action under way");
        let scripted =
            self.scripted_results.iter().position(|(p, a, _)| (*p, *a) == (resource, action));
        let result = match scripted.and_then(|i| self.scripted_results.remove(i)) {
            Some((_, _, result)) => result,
            None => match action {
                Action::Start | Action::Stop | Action::Drain => ResourceActionResult::Ok,
                _ if self.running[resource] => ResourceActionResult::Ok,
                _ => ResourceActionResult::NotRunning,
            },
        };
        match (action, &result) {
            (Action::Start, ResourceActionResult::Ok) => {
                self.running[resource] = true;
            }
            (Action::Stop, ResourceActionResult::Ok) => self.running[resource] = false,
            _ => {}
        }
        self.send_action_result(resource, operation_id, result);
    }

    fn send_action_result(
        &mut self,
        resource: usize,
        operation_id: u64,
        result: ResourceActionResult,
    ) {
        self.machine.handle_input(
            at_ms(self.now_ms),
            Input::ActionFinished { resource_index: resource, operation_id, result },
        );
    }

    fn take_effect_log(&mut self) -> String {
        std::mem::take(&mut self.effect_log).join(", ")
    }

    fn last_event(&self) -> &LifecycleEvent {
        self.events.last().expect("an event was emitted")
    }
}

fn retryable_failure(reason: &str) -> ResourceActionResult {
    ResourceActionResult::Failed { reason: reason.to_owned(), is_fatal: false }
}

#[test]
fn start_arms_guard_first_and_stop_reverses_the_order() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a", "b"]));
    node.request_run(7);
    assert_eq!(node.take_effect_log(), "arm 7, start a, start b, open 7");
    assert_matches!(node.last_event(), LifecycleEvent::Started { term: Term(7), .. });
    node.request_stop(7);
    assert_eq!(node.take_effect_log(), "shut, stop b, stop a, withdraw, disarm 7");
    assert_matches!(node.last_event(), LifecycleEvent::Stopped { term: Term(7), .. });
    assert_eq!(
        node.machine.poll_deadline(),
        Some(at_ms(node.now_ms + 10_000)),
        "only the next probe is due"
    );
}

#[test]
fn partially_running_resource_needs_start_or_stop() {
    for (guard, expected) in [(true, "start a"), (false, "probe a, shut, stop a")] {
        let mut node = FakeNode::new_stopped(plan_with_resources(&["a"]));
        node.request_run(7);
        (node.is_guard_available, node.scripted_results) =
            (guard, [(0, Action::Probe, ResourceActionResult::PartiallyRunning)].into());
        node.effect_log.clear();
        node.send_input(Input::ExternalChange);
        node.request_stop(7);
        assert!(node.take_effect_log().contains(expected));
    }
}

#[test]
fn running_resource_is_adopted_without_start() {
    let mut node = FakeNode::new(plan_with_resources(&["a", "b"]));
    node.running = vec![true, false];
    node.machine = TicketStateMachine::new(
        plan_with_resources(&["a", "b"]),
        at_ms(0),
        Some(at_ms(ADOPTION_GRACE_MS)),
    );
    node.effect_log.clear();
    node.drain_effects();
    node.request_run(3);
    assert_eq!(node.take_effect_log(), "probe a, probe b, arm 3, start b, open 3");
}

#[test]
fn unadopted_resource_is_stopped_after_grace_period() {
    let mut node = FakeNode::new(plan_with_resources(&["a"]));
    node.running = vec![true];
    node.machine = TicketStateMachine::new(
        plan_with_resources(&["a"]),
        at_ms(0),
        Some(at_ms(ADOPTION_GRACE_MS)),
    );
    node.effect_log.clear();
    node.drain_effects();
    node.advance_ms(ADOPTION_GRACE_MS - 1);
    assert_eq!((node.take_effect_log().as_str(), node.running[0]), ("probe a", true));
    node.advance_ms(1);
    assert_eq!(node.take_effect_log(), "shut, stop a, withdraw, disarm 0");
    assert!(
        node.machine.is_stopped_and_idle() && node.events.is_empty(),
        "an unrequested stop emits no event"
    );
}

#[test]
fn resource_of_a_ticket_held_elsewhere_is_stopped_without_grace_period() {
    for (is_running, expected) in [(true, "shut, stop a, withdraw, disarm 0"), (false, "")] {
        let mut node = FakeNode::new(plan_with_resources(&["a"]));
        node.running = vec![is_running];
        let adopt_until = Some(at_ms(ADOPTION_GRACE_MS));
        node.machine = TicketStateMachine::new(plan_with_resources(&["a"]), at_ms(0), adopt_until);
        node.drain_effects();
        node.effect_log.clear();
        node.send_input(Input::HeldElsewhere);
        assert_eq!(node.take_effect_log(), expected);
    }
}

#[test]
fn stop_cancels_pending_start_and_stops_the_resource() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a", "b"]));
    node.blocking_actions = vec![(1, Action::Start)];
    node.request_run(7);
    assert_eq!(node.take_effect_log(), "arm 7, start a, start b");
    node.request_stop(7);
    assert_eq!(node.take_effect_log(), "cancel start b, stop b, stop a, withdraw, disarm 7");
    assert_eq!(node.events.len(), 1, "never started, then stopped: {:?}", node.events);
}

#[test]
fn run_during_stop_starts_after_the_stop_finishes() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a"]));
    node.request_run(7);
    node.blocking_actions = vec![(0, Action::Stop)];
    node.request_stop(7);
    node.effect_log.clear();
    node.request_run(8);
    assert_eq!(node.take_effect_log(), "arm 8");
    node.finish_action(0);
    node.drain_effects();
    assert_eq!(node.take_effect_log(), "start a, open 8");
    assert_matches!(node.last_event(), LifecycleEvent::Started { term: Term(8), .. });
    assert!(!node.events.iter().any(|t| matches!(t, LifecycleEvent::Stopped { .. })));
}

#[test]
fn repeated_commands_and_stale_terms_cause_no_actions() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a"]));
    node.request_run(7);
    node.effect_log.clear();
    node.request_run(7);
    node.request_run(6);
    node.request_stop(6);
    node.send_input(Input::TicketLost(Term(6)));
    assert_eq!(node.take_effect_log(), "");
    assert_eq!(node.events.len(), 1);
    node.request_stop(7);
    node.effect_log.clear();
    node.request_stop(7);
    assert_eq!(node.take_effect_log(), "", "stopped already");
    assert_matches!(
        node.last_event(),
        LifecycleEvent::Stopped { .. },
        "the stop is confirmed again"
    );
}

#[test]
fn newer_term_rearms_guard_without_restart() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a"]));
    node.request_run(7);
    node.effect_log.clear();
    node.request_run(9);
    assert_eq!(node.take_effect_log(), "arm 9, open 9");
    assert_matches!(node.last_event(), LifecycleEvent::Started { term: Term(9), .. });
}

#[test]
fn missing_guard_blocks_starts_but_keeps_running_resources() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a", "b"]));
    node.is_guard_available = false;
    node.request_run(7);
    assert_eq!(node.take_effect_log(), "arm 7");
    node.is_guard_available = true;
    node.is_guard_armed = true;
    node.send_input(Input::GuardArmed(Term(7)));
    assert_eq!(node.take_effect_log(), "start a, start b, open 7");
    node.is_guard_available = false;
    node.send_input(Input::GuardLost);
    assert_eq!(node.take_effect_log(), "arm 7", "asked again; nothing is stopped");
    assert!(node.running.iter().all(|r| *r));
}

#[test]
fn failed_stop_is_reported_and_retried_without_blocking_others() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a", "b"]));
    node.request_run(7);
    node.effect_log.clear();
    node.scripted_results.push_back((1, Action::Stop, retryable_failure("busy")));
    node.request_stop(7);
    assert_eq!(node.take_effect_log(), "shut, stop b, stop a");
    let LifecycleEvent::StopFailed { reason, .. } = node.last_event() else {
        panic!("{:?}", node.events)
    };
    assert!(reason.contains("b does not stop: busy"), "{reason}");
    node.advance_ms(200);
    assert_eq!(node.take_effect_log(), "stop b, withdraw, disarm 7");
    assert_matches!(node.last_event(), LifecycleEvent::Stopped { .. });
}

#[test]
fn failed_stop_of_dead_resource_still_needs_successful_stop() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a"]));
    node.request_run(7);
    node.running = vec![false];
    node.effect_log.clear();
    node.scripted_results.push_back((0, Action::Stop, retryable_failure("no such process")));
    node.request_stop(7);
    assert_eq!(node.take_effect_log(), "shut, stop a");
    assert_matches!(node.last_event(), LifecycleEvent::StopFailed { .. });
    node.advance_ms(200);
    assert_eq!(node.take_effect_log(), "stop a, withdraw, disarm 7");
    assert_matches!(node.last_event(), LifecycleEvent::Stopped { .. });
}

#[test]
fn persistently_failing_stop_is_retried_and_never_confirmed() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a"]));
    node.request_run(7);
    for _ in 0..60 {
        node.scripted_results.push_back((0, Action::Stop, retryable_failure("busy")));
    }
    node.events.clear();
    node.request_stop(7);
    node.advance_ms(60_000);
    assert_eq!(
        node.events.len(),
        2,
        "at once, and when the last resort was due: {:?}",
        node.events
    );
    assert!(node.events.iter().all(|t| matches!(t, LifecycleEvent::StopFailed { .. })));
    assert!((10..60).contains(&node.take_effect_log().matches("stop a").count()));
}

#[test]
fn failed_monitor_restarts_resource_and_dependents() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a", "b", "c"]));
    node.request_run(7);
    node.effect_log.clear();
    node.advance_ms(9_999);
    assert_eq!(node.take_effect_log(), "");
    node.running[1] = false;
    node.advance_ms(1);
    let log = node.take_effect_log();
    assert!(log.ends_with("stop c, stop b, start b, start c"), "{log}");
    assert!(!log.contains("stop a"), "{log}");
    assert_eq!(node.machine.phase(), RunPhase::Running);
}

#[test]
fn start_is_abandoned_after_max_restarts() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a"]));
    for _ in 0..3 {
        node.scripted_results.push_back((0, Action::Start, retryable_failure("no disk")));
    }
    node.request_run(7);
    assert_eq!(node.take_effect_log(), "arm 7, start a, stop a, start a, stop a, start a");
    let LifecycleEvent::StartFailed { reason, .. } = node.last_event() else {
        panic!("{:?}", node.events)
    };
    assert_eq!(reason, "the start of a failed: no disk");
    node.advance_ms(100_000);
    assert_eq!(node.take_effect_log(), "", "left alone until ordered");
    node.request_stop(7);
    assert_matches!(node.last_event(), LifecycleEvent::Stopped { .. });
}

#[test]
fn fatal_start_failure_is_reported_without_retry() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a"]));
    let reason = "not installed".to_owned();
    node.scripted_results.push_back((
        0,
        Action::Start,
        ResourceActionResult::Failed { reason, is_fatal: true },
    ));
    node.request_run(7);
    assert_eq!(node.take_effect_log(), "arm 7, start a");
    assert_matches!(node.last_event(), LifecycleEvent::StartFailed { .. });
}

#[test]
fn stop_cancels_monitor_in_flight() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a"]));
    node.request_run(7);
    node.blocking_actions = vec![(0, Action::Monitor)];
    node.advance_ms(10_000);
    node.effect_log.clear();
    node.request_stop(7);
    assert_eq!(node.take_effect_log(), "cancel monitor a, shut, stop a, withdraw, disarm 7");
}

#[test]
fn suspected_crash_runs_one_monitor_at_once() {
    let mut plan = plan_with_resources(&["a"]);
    plan.resources[0].monitor_interval = Some(Duration::from_secs(10));
    let mut node = FakeNode::new_stopped(plan);
    node.request_run(7);
    node.effect_log.clear();
    node.send_input(Input::CrashSuspected { resource_index: 0 });
    node.send_input(Input::Tick);
    assert_eq!(node.take_effect_log(), "monitor a");
}

#[test]
fn external_stop_causes_probe_and_restart() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a"]));
    node.request_run(7);
    node.effect_log.clear();
    node.running = vec![false];
    node.send_input(Input::ExternalChange);
    assert_eq!(node.take_effect_log(), "arm 7, probe a, start a, open 7");
}

#[test]
fn recent_probe_is_reused_for_start_and_stale_one_repeated() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a"]));
    node.now_ms += 60_000;
    node.send_input(Input::PrepareTakeover);
    assert_eq!(node.take_effect_log(), "probe a");
    node.now_ms += 1_000;
    node.request_run(8);
    assert_eq!(node.take_effect_log(), "arm 8, start a, open 8");
    node.request_stop(8);
    node.effect_log.clear();
    node.now_ms += 60_000;
    node.request_run(9);
    assert_eq!(
        node.take_effect_log(),
        "arm 9, probe a, start a, open 9",
        "a stale state is probed again"
    );
}

#[test]
fn start_refusal_fails_start_with_its_reason() {
    let mut node = FakeNode::new_stopped(TicketRunPlan {
        start_refusal_reason: Some("no gate".into()),
        ..plan_with_resources(&["a"])
    });
    node.request_run(7);
    assert_eq!(node.take_effect_log(), "");
    assert_eq!(
        node.last_event(),
        &LifecycleEvent::StartFailed { term: Term(7), reason: "no gate".into() }
    );
    node.request_stop(7);
    assert_matches!(node.last_event(), LifecycleEvent::Stopped { .. });
}

fn fatal_failure() -> ResourceActionResult {
    ResourceActionResult::Failed { reason: "no disk".to_owned(), is_fatal: true }
}

#[test]
fn retry_restarts_failed_resources_unless_stopped() {
    for stopped in [false, true] {
        for input in [|| Input::Retry, || Input::Reconfigure] {
            let mut node = FakeNode::new_stopped(plan_with_resources(&["a", "b"]));
            node.scripted_results.push_back((1, Action::Start, fatal_failure()));
            node.request_run(5);
            assert_eq!(node.machine.phase(), RunPhase::Failed);
            node.send_input(input());
            if stopped {
                node.request_stop(5);
                node.send_input(input());
            }
            node.machine.resume_after_reconfigure(at_ms(node.now_ms));
            node.drain_effects();
            assert_eq!(node.running, [!stopped; 2], "{:?}", node.effect_log);
        }
    }
}

#[test]
fn standby_stops_stray_resource_and_reports_failed_probe() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a"]));
    node.running[0] = true;
    node.advance_ms(10_000);
    assert_eq!(node.running, [false]);

    node.advance_ms(10_000);
    node.effect_log.clear();
    node.scripted_results
        .extend([(0, Action::Probe, fatal_failure()), (0, Action::Probe, fatal_failure())]);
    node.advance_ms(20_000);
    assert_eq!(node.machine.failure_reason(), Some("the probe of a failed: no disk"));
    assert_eq!(node.effect_log.iter().filter(|line| *line == "stop a").count(), 1);
    node.advance_ms(10_000);
    assert_eq!(node.machine.failure_reason(), None);
}

#[test]
fn standby_reports_recovery_from_failed_stop() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a"]));
    node.running[0] = true;
    node.scripted_results.push_back((0, Action::Stop, fatal_failure()));
    node.advance_ms(20_000);
    assert_eq!(node.last_event(), &LifecycleEvent::StopRecovered);
}

#[test]
fn uninstalled_resource_marks_standby_unfit_without_stop() {
    let mut node = FakeNode::new_stopped(plan_with_resources(&["a"]));
    node.scripted_results.push_back((
        0,
        Action::Probe,
        ResourceActionResult::Unusable("not installed".to_owned()),
    ));
    node.advance_ms(10_000);
    assert_eq!(node.machine.failure_reason(), Some("the probe of a failed: not installed"));
    assert_eq!(node.take_effect_log(), "probe a");
}

#[test]
fn run_reconfigured_defers_start_until_resume() {
    let mut node = FakeNode::new(plan_with_resources(&["a"]));
    node.send_input(Input::RunReconfigured(Term(5)));
    assert!(node.machine.is_stopped_and_idle() && node.running == [false]);
    node.machine.resume_after_reconfigure(at_ms(node.now_ms));
    node.drain_effects();
    assert_eq!(node.running, [true]);
}
