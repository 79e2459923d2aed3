//! The guard's process around its real core.

use std::collections::VecDeque;
use std::time::Duration;

use tierce_containment::TicketDirectory;
use tierce_guard::core::{BootTime, Effect, Guard, Input, Report, Term, Ticket, Verdict};

use super::executor::StopCommand;
use super::host::{Host, LastResort};
use super::{Case, ms};

pub(super) const TICKET: Ticket = Ticket(1);
/// How long the command waits for an action of the agent.
const LOCK_WAIT: Duration = ms(500);

pub(super) fn boot_time(instant: Duration) -> BootTime {
    BootTime(0).after(instant)
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Reply {
    Arming(Term, Verdict),
    /// The guard has begun or ended a stop.
    Event,
}

#[derive(Debug, Default)]
pub(super) struct Socket {
    /// It tells one guard from the next.
    pub(super) opened_at: Duration,
    pub(super) requests: VecDeque<Input>,
    pub(super) replies: VecDeque<Reply>,
}

pub(super) struct GuardProcess {
    core: Guard,
    pub(super) socket: Socket,
    command: Option<(Term, StopCommand)>,
    is_command_overdue: bool,
}

impl GuardProcess {
    pub(super) fn new(host: &mut Host) -> Self {
        let watchdog = (host.resort == LastResort::Watchdog).then_some(host.timing.watchdog);
        // Opening the device pets it.
        host.watchdog_fires_at = watchdog.map(|timeout| host.now + timeout);
        let mut core = Guard::new(1, watchdog);
        assert!(core.set_margin(host.timing.watchdog));
        core.admit(TICKET);
        core.set_directory(TICKET, Some(TicketDirectory { owner: 0, ticket: 0 }));
        if let Some(term) = host.guarded_term
            && core.inherit(
                boot_time(host.now),
                (TICKET, Term(term)),
                host.lease_file,
                host.timing.stop_budget,
                host.have_members_ended(),
            )
        {
            host.cover(Case::GuardInherits);
        }
        let socket = Socket { opened_at: host.now, ..Socket::default() };
        Self { core, socket, command: None, is_command_overdue: false }
    }

    /// The command is a process of its own, so it runs while the guard is frozen.
    pub(super) fn run_command(&mut self, host: &mut Host) {
        if let Some((_, command)) = &mut self.command {
            command.advance(host);
        }
    }

    /// `is_locked` says that the agent is acting on the ticket.
    pub(super) fn turn(&mut self, host: &mut Host, is_locked: bool) {
        let now = boot_time(host.now);
        if let Some((term, command)) = &self.command
            && let Some(ok) = command.result()
        {
            self.core.step(now, Input::StopDone { ticket: TICKET, term: *term, ok });
            (self.command, self.is_command_overdue) = (None, false);
        }
        while let Some(request) = self.socket.requests.pop_front() {
            self.carry_out(host, is_locked);
            let verdict = self.core.step(now, request);
            host.log(format_args!("guard: {request:?}: {verdict:?}"));
            let Input::Arm { term, lease, .. } = request else { continue };
            self.socket.replies.push_back(Reply::Arming(term, verdict));
            if let (Verdict::Stopping, Some((_, command))) = (verdict, &mut self.command)
                && self.is_command_overdue
                && now < lease.stop_at
            {
                command.abort();
            }
        }
        if now >= self.core.poll_deadline() {
            self.core.step(now, Input::Tick);
        }
        self.carry_out(host, is_locked);
    }

    fn carry_out(&mut self, host: &mut Host, is_locked: bool) {
        while let Some(effect) = self.core.poll_effect().filter(|_| !host.was_reset) {
            if !matches!(effect, Effect::PetWatchdog | Effect::Kill(_)) {
                host.log(format_args!("guard: {effect:?}"));
                self.socket.replies.push_back(Reply::Event);
            }
            match effect {
                Effect::PetWatchdog => {
                    host.watchdog_fires_at = Some(host.now + host.timing.watchdog);
                }
                Effect::Kill(_) => host.kill_contained(Case::KillByGuard),
                Effect::RunStop { term, .. } => {
                    let delay = if is_locked { LOCK_WAIT } else { ms(50) };
                    // The program is on the disk.
                    let delay = delay + host.disk_hangs_until.saturating_sub(host.now);
                    self.command = Some((term, StopCommand::new(host, delay)));
                }
                Effect::Reset { term, .. } => self.end_lease(host, term),
                Effect::Report(Report::Stopped { .. }) => host.cover(Case::StopByGuard),
                Effect::Report(_) => {}
            }
        }
    }

    fn end_lease(&mut self, host: &mut Host, term: Term) {
        let is_complete = host.lease_file.is_some_and(|lease| lease.ends_with_members(term.0));
        if is_complete && host.have_members_ended() {
            host.cover(Case::ProofByCgroups);
        } else if host.resort == LastResort::Kill {
            host.kill_contained(Case::KillByGuard);
        } else {
            return host.reset(Case::ResetByGuard);
        }
        let command_runs = self.command.is_some();
        self.is_command_overdue = command_runs;
        self.core.step(boot_time(host.now), Input::Killed { ticket: TICKET, term, command_runs });
    }
}
