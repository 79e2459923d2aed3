//! A simulated guard process that drives the real guard core.

use std::collections::VecDeque;
use std::time::Duration;

use tierce_containment::TicketDirectory;
use tierce_guard::core::{
    BootTime, Effect, GuardReport, GuardStateMachine, Input, InputOutcome, Term, Ticket,
};

use super::executor::GuardStopCommand;
use super::host::{Host, LastResort};
use super::{CoveragePoint, ms};

pub(super) const TICKET: Ticket = Ticket(1);
/// How long the stop command waits for the ticket's lock, which the agent holds during an action.
const TICKET_LOCK_WAIT: Duration = ms(500);

pub(super) fn boot_time(instant: Duration) -> BootTime {
    BootTime(0).saturating_add(instant)
}

#[derive(Clone, Copy, Debug)]
pub(super) enum GuardReply {
    ArmResult(Term, InputOutcome),
    /// The guard has acted on the ticket by itself, for example by beginning or ending a stop.
    StopEvent,
}

#[derive(Debug, Default)]
pub(super) struct GuardSocket {
    /// Lets the agent distinguish a restarted guard from its predecessor.
    pub(super) opened_at: Duration,
    pub(super) requests: VecDeque<Input>,
    pub(super) replies: VecDeque<GuardReply>,
}

pub(super) struct GuardProcess {
    state_machine: GuardStateMachine,
    pub(super) socket: GuardSocket,
    stop_command: Option<(Term, GuardStopCommand)>,
    is_stop_command_overdue: bool,
}

impl GuardProcess {
    pub(super) fn new(host: &mut Host) -> Self {
        let watchdog = (host.last_resort == LastResort::Watchdog).then_some(host.timing.watchdog);
        // Opening the watchdog device restarts its timeout.
        host.watchdog_fires_at = watchdog.map(|timeout| host.now + timeout);
        let mut core = GuardStateMachine::new(1, watchdog);
        assert!(core.set_watchdog_margin(host.timing.watchdog));
        core.allocate_slot(TICKET);
        core.set_ticket_dir(TICKET, Some(TicketDirectory { owner_hash: 0, ticket_hash: 0 }));
        if let Some(term) = host.guarded_term
            && core.inherit_ticket(
                boot_time(host.now),
                (TICKET, Term(term)),
                host.lease_file,
                host.timing.stop_budget,
                host.have_leased_resources_ended(),
            )
        {
            host.record_coverage(CoveragePoint::GuardInherits);
        }
        let socket = GuardSocket { opened_at: host.now, ..GuardSocket::default() };
        Self { state_machine: core, socket, stop_command: None, is_stop_command_overdue: false }
    }

    /// This is separate from `tick`, because the stop command is a process of its own and keeps
    /// running while the guard is frozen.
    pub(super) fn advance_stop_command(&mut self, host: &mut Host) {
        if let Some((_, command)) = &mut self.stop_command {
            command.advance(host);
        }
    }

    /// `is_locked` is true while the agent runs an action on the ticket.
    pub(super) fn tick(&mut self, host: &mut Host, is_locked: bool) {
        let now = boot_time(host.now);
        if let Some((term, command)) = &self.stop_command
            && let Some(ok) = command.succeeded()
        {
            self.state_machine.handle_input(
                now,
                Input::StopCommandExited { ticket: TICKET, term: *term, succeeded: ok },
            );
            (self.stop_command, self.is_stop_command_overdue) = (None, false);
        }
        while let Some(request) = self.socket.requests.pop_front() {
            self.execute_effects(host, is_locked);
            let outcome = self.state_machine.handle_input(now, request);
            host.log(format_args!("guard: {request:?}: {outcome:?}"));
            let Input::Arm { term, lease, .. } = request else { continue };
            self.socket.replies.push_back(GuardReply::ArmResult(term, outcome));
            if let (InputOutcome::StopInProgress, Some((_, command))) =
                (outcome, &mut self.stop_command)
                && self.is_stop_command_overdue
                && now < lease.stop_at
            {
                command.abort();
            }
        }
        if now >= self.state_machine.poll_deadline() {
            self.state_machine.handle_input(now, Input::Tick);
        }
        self.execute_effects(host, is_locked);
    }

    fn execute_effects(&mut self, host: &mut Host, is_locked: bool) {
        while let Some(effect) = self.state_machine.poll_effect().filter(|_| !host.was_reset) {
            if !matches!(effect, Effect::PetWatchdog | Effect::KillContainedCgroups(_)) {
                host.log(format_args!("guard: {effect:?}"));
                self.socket.replies.push_back(GuardReply::StopEvent);
            }
            match effect {
                Effect::PetWatchdog => {
                    host.watchdog_fires_at = Some(host.now + host.timing.watchdog);
                }
                Effect::KillContainedCgroups(_) => {
                    host.kill_contained_resources(CoveragePoint::KillByGuard);
                }
                Effect::RunStopCommand { term, .. } => {
                    let delay = if is_locked { TICKET_LOCK_WAIT } else { ms(50) };
                    // The command cannot be loaded while the disk hangs.
                    let delay = delay + host.disk_hangs_until.saturating_sub(host.now);
                    self.stop_command = Some((term, GuardStopCommand::new(host, delay)));
                }
                Effect::Reset { term, .. } => self.apply_last_resort(host, term),
                Effect::Report(GuardReport::Stopped { .. }) => {
                    host.record_coverage(CoveragePoint::StopByGuard);
                }
                Effect::Report(_) => {}
            }
        }
    }

    fn apply_last_resort(&mut self, host: &mut Host, term: Term) {
        let is_complete =
            host.lease_file.is_some_and(|lease| lease.covers_only_enrolled_resources(term.0));
        if is_complete && host.have_leased_resources_ended() {
            host.record_coverage(CoveragePoint::ProofByCgroups);
        } else if host.last_resort == LastResort::Kill {
            host.kill_contained_resources(CoveragePoint::KillByGuard);
        } else {
            return host.reset_machine(CoveragePoint::ResetByGuard);
        }
        let is_command_running = self.stop_command.is_some();
        self.is_stop_command_overdue = is_command_running;
        self.state_machine.handle_input(
            boot_time(host.now),
            Input::DependentsKilled { ticket: TICKET, term, is_command_running },
        );
    }
}
