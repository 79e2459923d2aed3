use super::*;
use proptest::prelude::*;
use std::collections::BTreeMap;

const NANOS_PER_MS: u64 = 1_000_000;
const TICKET_DIR: Option<TicketDirectory> = Some(TicketDirectory { owner_hash: 1, ticket_hash: 2 });
const WATCHDOG_MARGIN: Duration = Duration::from_millis(100);

fn at_ms(ms: u64) -> BootTime {
    BootTime(ms * NANOS_PER_MS)
}

fn lease_ms(stop_ms: u64, deadline_ms: u64) -> Lease {
    Lease { stop_at: at_ms(stop_ms), deadline: at_ms(deadline_ms) }
}

fn new_guard(watchdog: Option<Duration>) -> GuardStateMachine {
    let mut guard = GuardStateMachine::new(64, watchdog);
    assert!(guard.set_watchdog_margin(WATCHDOG_MARGIN));
    guard
}

fn register_and_arm(
    guard: &mut GuardStateMachine,
    now: u64,
    ticket: u32,
    term: u64,
    lease: Lease,
) -> InputOutcome {
    guard.allocate_slot(Ticket(ticket)).expect("a free slot");
    guard.handle_input(at_ms(now), Input::Arm { ticket: Ticket(ticket), term: Term(term), lease })
}

fn tick_and_drain(guard: &mut GuardStateMachine, now: u64) -> Vec<Effect> {
    guard.handle_input(at_ms(now), Input::Tick);
    std::iter::from_fn(|| guard.poll_effect()).collect()
}

fn stop_effect(ticket: u32, term: u64) -> Effect {
    Effect::RunStopCommand { ticket: Ticket(ticket), term: Term(term) }
}

fn reset_effect(ticket: u32, term: u64, reason: ResetReason) -> Effect {
    Effect::Reset { ticket: Ticket(ticket), term: Term(term), reason }
}

#[test]
fn unrenewed_ticket_is_stopped_exactly_at_stop_at() {
    let mut guard = new_guard(None);
    assert_eq!(register_and_arm(&mut guard, 0, 1, 5, lease_ms(800, 1000)), InputOutcome::Accepted);
    assert_eq!(guard.poll_deadline(), at_ms(800));
    assert_eq!(tick_and_drain(&mut guard, 799), []);
    assert_eq!(tick_and_drain(&mut guard, 800), [stop_effect(1, 5)]);
    assert_eq!(tick_and_drain(&mut guard, 850), [], "the command is run once");
}

#[test]
fn confirmed_stop_disarms_without_reset() {
    let mut guard = new_guard(None);
    register_and_arm(&mut guard, 0, 1, 5, lease_ms(700, 1000));
    tick_and_drain(&mut guard, 700);
    guard.handle_input(
        at_ms(750),
        Input::StopCommandExited { ticket: Ticket(1), term: Term(5), succeeded: true },
    );
    let stopped = GuardReport::Stopped { ticket: Ticket(1), term: Term(5) };
    assert_eq!(tick_and_drain(&mut guard, 5000), [Effect::Report(stopped)]);
    assert_eq!(guard.guarded_count(), 0);
}

#[test]
fn expired_lease_is_rejected_after_confirmed_stop() {
    let mut guard = new_guard(None);
    assert_eq!(
        register_and_arm(&mut guard, 710, 1, 5, lease_ms(700, 1000)),
        InputOutcome::Accepted,
        "something may run"
    );
    assert_eq!(tick_and_drain(&mut guard, 710), [stop_effect(1, 5)]);
    guard.handle_input(
        at_ms(880),
        Input::StopCommandExited { ticket: Ticket(1), term: Term(5), succeeded: true },
    );
    tick_and_drain(&mut guard, 880);
    for now in [890, 2000] {
        assert_eq!(
            register_and_arm(&mut guard, now, 1, 5, lease_ms(700, 1000)),
            InputOutcome::InvalidLease
        );
        assert_eq!(tick_and_drain(&mut guard, now), []);
    }
    assert_eq!(
        register_and_arm(&mut guard, 2000, 1, 5, lease_ms(2700, 3000)),
        InputOutcome::Accepted
    );
}

#[test]
fn disarmed_ticket_cannot_rearm_while_stop_command_runs() {
    for succeeded in [true, false] {
        let mut guard = new_guard(None);
        register_and_arm(&mut guard, 0, 1, 5, lease_ms(700, 1000));
        assert_eq!(tick_and_drain(&mut guard, 700), [stop_effect(1, 5)]);
        for term in [5, 6] {
            let disarm = Input::Disarm { ticket: Ticket(1), term: Term(term) };
            assert_eq!(guard.handle_input(at_ms(750), disarm), InputOutcome::Accepted);
            assert_eq!(
                register_and_arm(&mut guard, 750, 1, term, lease_ms(2700, 3000)),
                InputOutcome::StopInProgress
            );
        }
        assert_eq!(tick_and_drain(&mut guard, 2000), [], "the agent has confirmed the stop");
        guard.handle_input(
            at_ms(2000),
            Input::StopCommandExited { ticket: Ticket(1), term: Term(5), succeeded },
        );
        assert_eq!(
            register_and_arm(&mut guard, 2000, 1, 6, lease_ms(2700, 3000)),
            InputOutcome::Accepted
        );
        assert_eq!(tick_and_drain(&mut guard, 2700), [stop_effect(1, 6)]);
    }
}

#[test]
fn hung_stop_resets_one_margin_before_deadline() {
    let mut guard = new_guard(None);
    register_and_arm(&mut guard, 0, 1, 5, lease_ms(700, 1000));
    tick_and_drain(&mut guard, 700);
    assert_eq!(guard.poll_deadline(), at_ms(900));
    assert_eq!(tick_and_drain(&mut guard, 899), []);
    assert_eq!(tick_and_drain(&mut guard, 900), [reset_effect(1, 5, ResetReason::StopHung)]);
    assert_eq!(tick_and_drain(&mut guard, 5000), [], "the reset is requested once");
}

#[test]
fn cgroups_are_killed_repeatedly_in_second_half_of_budget() {
    let (mut guard, ticket, term) = (new_guard(None), Ticket(1), Term(5));
    register_and_arm(&mut guard, 0, 1, 5, lease_ms(700, 1000));
    guard.set_ticket_dir(ticket, TICKET_DIR);
    assert_eq!(tick_and_drain(&mut guard, 700), [stop_effect(1, 5)]);
    for now in (800..900).step_by(20) {
        assert_eq!(guard.poll_deadline(), at_ms(now));
        assert_eq!(tick_and_drain(&mut guard, now), [Effect::KillContainedCgroups(ticket)]);
    }
    assert_eq!(tick_and_drain(&mut guard, 900), [reset_effect(1, 5, ResetReason::StopHung)]);
    guard.handle_input(
        at_ms(900),
        Input::DependentsKilled { ticket, term, is_command_running: true },
    );
    assert_eq!(
        register_and_arm(&mut guard, 950, 1, 6, lease_ms(1700, 2000)),
        InputOutcome::StopInProgress,
        "no-late-stop"
    );
    guard.handle_input(at_ms(960), Input::StopCommandExited { ticket, term, succeeded: false });
    assert_eq!(
        register_and_arm(&mut guard, 970, 1, 6, lease_ms(1700, 2000)),
        InputOutcome::Accepted
    );
}

#[test]
fn failed_stop_is_retried_until_reset() {
    let mut guard = new_guard(None);
    register_and_arm(&mut guard, 0, 1, 5, lease_ms(300, 1000));
    tick_and_drain(&mut guard, 300);
    for round in 0..3 {
        let t = 300 + round * 200;
        guard.handle_input(
            at_ms(t),
            Input::StopCommandExited { ticket: Ticket(1), term: Term(5), succeeded: false },
        );
        assert_eq!(tick_and_drain(&mut guard, t + 199).len(), 1, "only the report of the failure");
        let next = tick_and_drain(&mut guard, t + 200);
        assert_eq!(
            next,
            if round < 2 {
                vec![stop_effect(1, 5)]
            } else {
                vec![reset_effect(1, 5, ResetReason::StopFailed)]
            }
        );
    }
}

#[test]
fn renewed_lease_rearms_ticket_after_failed_stop() {
    let mut guard = new_guard(None);
    register_and_arm(&mut guard, 0, 1, 5, lease_ms(300, 1000));
    tick_and_drain(&mut guard, 300);
    guard.handle_input(
        at_ms(400),
        Input::StopCommandExited { ticket: Ticket(1), term: Term(5), succeeded: false },
    );
    assert_eq!(
        register_and_arm(&mut guard, 410, 1, 5, lease_ms(300, 1000)),
        InputOutcome::StopInProgress
    );
    assert_eq!(
        register_and_arm(&mut guard, 420, 1, 5, lease_ms(1300, 2000)),
        InputOutcome::Accepted
    );
    assert_eq!(tick_and_drain(&mut guard, 1299).len(), 1, "only the report of the failure");
    assert_eq!(tick_and_drain(&mut guard, 1300), [stop_effect(1, 5)]);
}

#[test]
fn guard_delayed_past_deadline_resets_without_stopping() {
    let mut guard = new_guard(None);
    register_and_arm(&mut guard, 0, 1, 5, lease_ms(700, 1000));
    assert_eq!(tick_and_drain(&mut guard, 2000), [reset_effect(1, 5, ResetReason::GuardDelayed)]);
}

#[test]
fn renewal_read_after_freeze_prevents_reset() {
    let mut guard = new_guard(None);
    register_and_arm(&mut guard, 0, 1, 5, lease_ms(700, 1000));
    guard.handle_input(at_ms(2000), Input::RenewAll { lease: lease_ms(2500, 2800) });
    assert_eq!(tick_and_drain(&mut guard, 2000), []);
}

#[test]
fn arm_never_shortens_lease() {
    let mut guard = new_guard(None);
    register_and_arm(&mut guard, 0, 1, 5, lease_ms(700, 1000));
    register_and_arm(&mut guard, 1, 1, 5, lease_ms(300, 500));
    guard.handle_input(at_ms(2), Input::RenewAll { lease: lease_ms(200, 400) });
    assert_eq!(tick_and_drain(&mut guard, 699), []);
    assert_eq!(tick_and_drain(&mut guard, 700), [stop_effect(1, 5)]);
}

#[test]
fn stale_term_is_rejected_even_after_disarm() {
    let mut guard = new_guard(None);
    register_and_arm(&mut guard, 0, 1, 5, lease_ms(700, 1000));
    assert_eq!(
        register_and_arm(&mut guard, 1, 1, 4, lease_ms(7000, 9000)),
        InputOutcome::StaleTerm
    );
    let old = Input::Disarm { ticket: Ticket(1), term: Term(4) };
    assert_eq!(guard.handle_input(at_ms(2), old), InputOutcome::StaleTerm);
    assert_eq!(tick_and_drain(&mut guard, 700), [stop_effect(1, 5)]);
    guard.handle_input(at_ms(701), Input::Disarm { ticket: Ticket(1), term: Term(5) });
    assert_eq!(
        register_and_arm(&mut guard, 702, 1, 4, lease_ms(7000, 9000)),
        InputOutcome::StaleTerm
    );
    assert_eq!(guard.guarded_count(), 0);
}

#[test]
fn newer_term_is_refused_until_older_stop_is_confirmed() {
    let mut guard = new_guard(None);
    register_and_arm(&mut guard, 0, 1, 5, lease_ms(700, 1000));
    tick_and_drain(&mut guard, 700);
    assert_eq!(register_and_arm(&mut guard, 701, 1, 6, lease_ms(7000, 9000)), InputOutcome::Busy);
    assert_eq!(tick_and_drain(&mut guard, 900), [reset_effect(1, 5, ResetReason::StopHung)]);
}

#[test]
fn renew_all_extends_only_unpinned_tickets() {
    let mut guard = new_guard(None);
    for ticket in 0..10 {
        register_and_arm(&mut guard, 0, ticket, 5, lease_ms(700, 1000));
    }
    guard.handle_input(at_ms(1), Input::PinLease { ticket: Ticket(3), term: Term(5) });
    guard.handle_input(at_ms(600), Input::RenewAll { lease: lease_ms(1700, 2000) });
    assert_eq!(tick_and_drain(&mut guard, 700), [stop_effect(3, 5)]);
    assert_eq!(guard.ticket_counts(), TicketCounts { armed: 9, stopping: 1, reset_requested: 0 });
    guard.handle_input(at_ms(701), Input::RenewAll { lease: lease_ms(1800, 2100) });
    assert_eq!(
        tick_and_drain(&mut guard, 900),
        [reset_effect(3, 5, ResetReason::StopHung)],
        "pinned while stopping too"
    );
    assert_eq!(tick_and_drain(&mut guard, 1799), []);
    assert_eq!(tick_and_drain(&mut guard, 1800).len(), 9);
}

#[test]
fn renewal_does_not_extend_ticket_armed_later() {
    let mut guard = new_guard(None);
    register_and_arm(&mut guard, 0, 1, 5, lease_ms(700, 1000));
    guard.handle_input(at_ms(1), Input::RenewAll { lease: lease_ms(5000, 6000) });
    register_and_arm(&mut guard, 2, 2, 5, lease_ms(700, 1000));
    assert_eq!(tick_and_drain(&mut guard, 700), [stop_effect(2, 5)]);
}

#[test]
fn shorter_renewal_does_not_give_older_lease_to_new_tickets() {
    let mut guard = new_guard(None);
    register_and_arm(&mut guard, 0, 1, 5, lease_ms(700, 1000));
    guard.handle_input(at_ms(1), Input::RenewAll { lease: lease_ms(5000, 6000) });
    register_and_arm(&mut guard, 2, 2, 5, lease_ms(700, 1000));
    guard.handle_input(at_ms(3), Input::RenewAll { lease: lease_ms(800, 1000) });
    assert_eq!(tick_and_drain(&mut guard, 799), []);
    assert_eq!(tick_and_drain(&mut guard, 800), [stop_effect(2, 5)]);
    assert_eq!(tick_and_drain(&mut guard, 900), [reset_effect(2, 5, ResetReason::StopHung)]);
    assert_eq!(tick_and_drain(&mut guard, 5000), [stop_effect(1, 5)]);
}

#[test]
fn arm_without_stop_command_is_rejected() {
    let mut guard = new_guard(None);
    let input = Input::Arm { ticket: Ticket(1), term: Term(1), lease: lease_ms(1, 500) };
    assert_eq!(guard.handle_input(at_ms(0), input), InputOutcome::NoStopCommand);
}

#[test]
fn late_stop_at_and_unbounded_deadline_are_rejected() {
    let mut guard = new_guard(None);
    assert_eq!(
        register_and_arm(&mut guard, 0, 1, 5, lease_ms(901, 1000)),
        InputOutcome::InvalidLease,
        "stop after D - W"
    );
    let endless = Lease { stop_at: at_ms(1), deadline: BootTime::NEVER };
    assert_eq!(register_and_arm(&mut guard, 0, 1, 5, endless), InputOutcome::InvalidLease);
    assert_eq!(
        guard.handle_input(at_ms(0), Input::RenewAll { lease: endless }),
        InputOutcome::InvalidLease
    );
}

#[test]
fn watchdog_is_petted_only_if_it_can_fire_before_deadline() {
    let mut guard = new_guard(Some(Duration::from_millis(80)));
    assert_eq!(tick_and_drain(&mut guard, 0), [Effect::PetWatchdog], "idle nodes are petted");
    register_and_arm(&mut guard, 1, 1, 5, lease_ms(700, 1000));
    assert_eq!(tick_and_drain(&mut guard, 600), [Effect::PetWatchdog]);
    assert_eq!(tick_and_drain(&mut guard, 860), [stop_effect(1, 5), Effect::PetWatchdog]);
    assert_eq!(tick_and_drain(&mut guard, 920), [reset_effect(1, 5, ResetReason::StopHung)]);
    for t in 921..3000 {
        assert_eq!(tick_and_drain(&mut guard, t), [], "no pet after a reset was requested");
    }
    guard.handle_input(
        at_ms(3000),
        Input::DependentsKilled { ticket: Ticket(1), term: Term(5), is_command_running: false },
    );
    assert_eq!(tick_and_drain(&mut guard, 3100), [Effect::PetWatchdog], "the dependents are dead");
}

#[test]
fn margin_shorter_than_watchdog_timeout_is_rejected() {
    let mut guard = GuardStateMachine::new(4, Some(Duration::from_secs(2)));
    assert!(!guard.set_watchdog_margin(Duration::from_secs(1)));
    assert!(guard.set_watchdog_margin(Duration::from_secs(2)));
}

#[test]
fn stops_beyond_parallel_limit_are_queued() {
    let mut guard = GuardStateMachine::new(1000, None);
    for ticket in 0..1000 {
        register_and_arm(&mut guard, 0, ticket, 1, lease_ms(500, 100_000));
    }
    let mut started = 0;
    let mut effects = tick_and_drain(&mut guard, 500);
    assert_eq!(effects.len(), MAX_PARALLEL_STOPS);
    let mut now = 500;
    while !effects.is_empty() {
        now += 1;
        started += effects.len();
        for effect in effects {
            let Effect::RunStopCommand { ticket, term } = effect else { continue };
            guard.handle_input(
                at_ms(now),
                Input::StopCommandExited { ticket, term, succeeded: true },
            );
            while guard.poll_effect().is_some() {}
        }
        effects = tick_and_drain(&mut guard, now);
    }
    assert_eq!(started, 1000);
    assert_eq!(guard.guarded_count(), 0);
}

#[test]
fn simultaneous_resets_are_all_emitted() {
    let mut guard = GuardStateMachine::new(1000, None);
    for ticket in 0..1000 {
        register_and_arm(&mut guard, 0, ticket, 1, lease_ms(500, 1000));
    }
    let mut effect_count = 0;
    while guard.poll_deadline() <= at_ms(5000) {
        effect_count += tick_and_drain(&mut guard, 5000).len();
    }
    assert_eq!((effect_count, guard.ticket_counts().reset_requested), (1000, 1000));
}

#[test]
fn full_table_evicts_only_idle_slots() {
    let mut guard = GuardStateMachine::new(2, None);
    register_and_arm(&mut guard, 0, 1, 1, lease_ms(500, 1000));
    guard.allocate_slot(Ticket(2)).expect("a free slot");
    let (_, is_new) = guard.allocate_slot(Ticket(3)).expect("the idle slot of ticket 2");
    assert!(is_new);
    assert_eq!(guard.find_slot(Ticket(2)), None);
    register_and_arm(&mut guard, 0, 3, 1, lease_ms(500, 1000));
    assert_eq!(guard.allocate_slot(Ticket(4)), None);
}

#[derive(Debug, Clone, Copy)]
enum ScheduleStep {
    Wait(u64),
    Arm { ticket: u32, term: u64, stop_in_ms: u64, budget_ms: u64 },
    RenewAll { stop_in_ms: u64, budget_ms: u64 },
    Pin(u32),
    Disarm { ticket: u32, term: u64 },
    StopCommandExited { command_index: usize, succeeded: bool },
    Killed(u32),
    Tick,
}

fn operation_strategy() -> impl Strategy<Value = ScheduleStep> {
    prop_oneof![
        3 => (0..400u64).prop_map(ScheduleStep::Wait),
        3 => (0..6u32, 0..5u64, 0..900u64, 0..500u64).prop_map(|(ticket, term, stop, slack)| {
            ScheduleStep::Arm { ticket, term, stop_in_ms: stop, budget_ms: slack }
        }),
        3 => (0..900u64, 0..500u64)
            .prop_map(|(stop_in_ms, budget_ms)| ScheduleStep::RenewAll { stop_in_ms, budget_ms }),
        1 => (0..6u32).prop_map(ScheduleStep::Pin),
        1 => (0..6u32, 0..5u64).prop_map(|(ticket, term)| ScheduleStep::Disarm { ticket, term }),
        2 => (0..8usize, any::<bool>()).prop_map(|(nth, succeeded)| {
            ScheduleStep::StopCommandExited { command_index: nth, succeeded }
        }),
        1 => (0..6u32).prop_map(ScheduleStep::Killed),
        4 => Just(ScheduleStep::Tick),
    ]
}

/// Naive reference model of one ticket, without the shared lease or cached bounds.
#[derive(Debug, Clone, Copy)]
struct TicketModel {
    term: u64,
    is_guarded: bool,
    is_pinned: bool,
    stop_at_ms: u64,
    deadline_ms: u64,
}

const WATCHDOG_TIMEOUT_MS: u64 = 90;

struct ModelHarness {
    guard: GuardStateMachine,
    now_ms: u64,
    models: BTreeMap<u32, TicketModel>,
    running_stops: Vec<(u32, u64)>,
    pending_resets: BTreeMap<u32, u64>,
}

impl ModelHarness {
    fn new() -> Self {
        let watchdog = Some(Duration::from_millis(WATCHDOG_TIMEOUT_MS));
        let guard = new_guard(watchdog);
        Self {
            guard,
            now_ms: 1,
            models: BTreeMap::new(),
            running_stops: vec![],
            pending_resets: BTreeMap::new(),
        }
    }

    fn apply(&mut self, step: ScheduleStep) {
        let now = self.now_ms;
        match step {
            ScheduleStep::Wait(ms) => self.now_ms += ms,
            ScheduleStep::Tick => self.tick_and_check_invariants(),
            ScheduleStep::Arm { ticket, term, stop_in_ms: stop, budget_ms: slack } => {
                let (stop, deadline) = (now + stop, now + stop + slack + 100);
                let outcome =
                    register_and_arm(&mut self.guard, now, ticket, term, lease_ms(stop, deadline));
                self.guard.set_ticket_dir(Ticket(ticket), TICKET_DIR.filter(|_| ticket < 3));
                let stopping = self.running_stops.iter().any(|r| r.0 == ticket);
                assert!(!stopping || outcome != InputOutcome::Accepted, "no-late-stop");
                let disarmed = stopping && !self.models[&ticket].is_guarded;
                if disarmed
                    || !matches!(outcome, InputOutcome::Accepted | InputOutcome::StopInProgress)
                {
                    return;
                }
                let model = self.models.entry(ticket).or_insert(TicketModel {
                    term,
                    is_guarded: false,
                    is_pinned: false,
                    stop_at_ms: stop,
                    deadline_ms: deadline,
                });
                assert!(term >= model.term, "terms-grow");
                if !model.is_guarded {
                    *model = TicketModel {
                        term,
                        is_guarded: true,
                        is_pinned: false,
                        stop_at_ms: stop,
                        deadline_ms: deadline,
                    };
                }
                if term > model.term {
                    model.is_pinned = false;
                }
                model.term = term;
                model.stop_at_ms = model.stop_at_ms.max(stop);
                model.deadline_ms = model.deadline_ms.max(deadline);
            }
            ScheduleStep::RenewAll { stop_in_ms: stop, budget_ms: slack } => {
                let (stop, deadline) = (now + stop, now + stop + slack + 100);
                self.guard
                    .handle_input(at_ms(now), Input::RenewAll { lease: lease_ms(stop, deadline) });
                for model in self.models.values_mut().filter(|t| t.is_guarded && !t.is_pinned) {
                    model.stop_at_ms = model.stop_at_ms.max(stop);
                    model.deadline_ms = model.deadline_ms.max(deadline);
                }
            }
            ScheduleStep::Pin(ticket) => {
                if let Some(model) = self.models.get_mut(&ticket) {
                    let term = Term(model.term);
                    self.guard
                        .handle_input(at_ms(now), Input::PinLease { ticket: Ticket(ticket), term });
                    model.is_pinned = true;
                }
            }
            ScheduleStep::Disarm { ticket, term } => {
                let input = Input::Disarm { ticket: Ticket(ticket), term: Term(term) };
                let outcome = self.guard.handle_input(at_ms(now), input);
                if let (InputOutcome::Accepted, Some(model)) =
                    (outcome, self.models.get_mut(&ticket))
                {
                    assert!(term >= model.term, "terms-grow");
                    model.term = term;
                    model.is_guarded = false;
                }
            }
            ScheduleStep::StopCommandExited { command_index: nth, succeeded } => {
                self.finish_stop_command(nth, succeeded);
            }
            ScheduleStep::Killed(ticket) => {
                if let Some(term) = self.pending_resets.remove(&ticket) {
                    let input = Input::DependentsKilled {
                        ticket: Ticket(ticket),
                        term: Term(term),
                        is_command_running: false,
                    };
                    self.guard.handle_input(at_ms(now), input);
                }
            }
        }
    }

    fn finish_stop_command(&mut self, nth: usize, succeeded: bool) {
        if self.running_stops.is_empty() {
            return;
        }
        let (ticket, term) = self.running_stops.remove(nth % self.running_stops.len());
        let input =
            Input::StopCommandExited { ticket: Ticket(ticket), term: Term(term), succeeded };
        self.guard.handle_input(at_ms(self.now_ms), input);
        while self.guard.poll_effect().is_some() {}
        if succeeded {
            self.models.get_mut(&ticket).expect("a stopping ticket was armed").is_guarded = false;
        }
    }

    fn tick_and_check_invariants(&mut self) {
        for effect in tick_and_drain(&mut self.guard, self.now_ms) {
            match effect {
                Effect::RunStopCommand { ticket, term } => {
                    let model = self.models[&ticket.0];
                    assert!(self.now_ms >= model.stop_at_ms, "never-early: {model:?}");
                    assert!(model.is_guarded && model.term == term.0);
                    self.running_stops.push((ticket.0, term.0));
                }
                Effect::Reset { ticket, term, .. } => {
                    let model = self.models.get_mut(&ticket.0).expect("armed");
                    assert!(self.now_ms + 100 >= model.deadline_ms, "never-early: {model:?}");
                    assert!(model.is_guarded);
                    model.is_guarded = false;
                    self.running_stops.retain(|r| r.0 != ticket.0);
                    self.pending_resets.insert(ticket.0, term.0);
                }
                Effect::PetWatchdog => {
                    assert!(self.pending_resets.is_empty(), "pet-in-time: after a reset");
                    for model in self.models.values().filter(|t| t.is_guarded) {
                        assert!(
                            self.now_ms + WATCHDOG_TIMEOUT_MS <= model.deadline_ms,
                            "pet-in-time {model:?}"
                        );
                    }
                }
                Effect::KillContainedCgroups(ticket) => {
                    let model = self.models[&ticket.0];
                    assert!(
                        model.is_guarded && self.now_ms >= model.stop_at_ms,
                        "never-early: {model:?}"
                    );
                }
                Effect::Report(_) => {}
            }
        }
        for (ticket, model) in self.models.iter().filter(|(_, t)| t.is_guarded) {
            assert!(self.now_ms + 100 < model.deadline_ms, "never-late: {ticket} {model:?}");
            let stopping = self.running_stops.iter().any(|r| r.0 == *ticket);
            let wake = self.guard.poll_deadline().0;
            let due = if stopping { model.deadline_ms - 100 } else { model.stop_at_ms };
            assert!(
                wake <= due.max(self.now_ms + 200) * NANOS_PER_MS,
                "wakes in time: {ticket} {model:?}"
            );
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: ProptestConfig::default().cases.max(3000),
        ..ProptestConfig::default()
    })]

    #[test]
    fn random_schedules_preserve_guard_invariants(
        steps in proptest::collection::vec(operation_strategy(), 1..80)
    ) {
        let mut world = ModelHarness::new();
        for step in steps {
            world.apply(step);
        }
        // Without further renewals, every ticket must be stopped or reset before its deadline.
        for _ in 0..400 {
            world.now_ms += 10;
            world.tick_and_check_invariants();
        }
        prop_assert!(world.models.values().all(|t| !t.is_guarded));
        prop_assert_eq!(world.guard.guarded_count(), 0);
    }
}
