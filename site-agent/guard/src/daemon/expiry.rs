//! Escalates when a stop command has not succeeded in time: first kills the ticket's cgroups, then
//! takes the last resort (rule C4 in docs/explanation/safety.md).

use tierce_containment::TicketDirectory;

use super::Daemon;
use crate::core::{GuardReport, Input, ResetReason, Term, Ticket};
use crate::last_resort::{LastResortOutcome, LastResortRequest};
use crate::limits::MAX_PROCESS_GROUPS;
use crate::sys::boottime_now;
use crate::wire::InterventionKind;

impl Daemon {
    pub(super) fn kill_contained_cgroups(&mut self, ticket: Ticket) {
        let count = self
            .state_machine
            .ticket_dir(ticket)
            .map_or(0, TicketDirectory::kill_contained_cgroups);
        if count > 0 {
            self.log.warn_on_stderr(format_args!(
                "stop is overdue; killing the service (kill ticket={} cgroups={count})",
                ticket.0
            ));
        }
    }

    /// Takes the last resort, unless empty cgroups prove that the ticket's services have stopped.
    /// That check never blocks, so it cannot delay the last resort.
    pub(super) fn take_last_resort_unless_stopped(
        &mut self,
        ticket: Ticket,
        term: Term,
        reason: ResetReason,
    ) {
        let directory = self.state_machine.ticket_dir(ticket);
        let is_command_running = self.stop_runner.mark_overdue(ticket);
        let has_stopped = if directory.is_some_and(|directory| directory.proves_stop(term.0)) {
            self.log.warn(
                "lease ended with no process left",
                format_args!("cgroups-empty ticket={} term={}", ticket.0, term.0),
            );
            self.log_and_forward_report(GuardReport::Stopped { ticket, term });
            true
        } else {
            self.take_last_resort(ticket, term, reason)
        };
        if has_stopped {
            self.state_machine.handle_input(
                boottime_now(),
                Input::DependentsKilled { ticket, term, is_command_running },
            );
        }
        // Spare the stop command only if the ticket has cgroups and its services are gone, because
        // the command can then still unmount their file systems.
        if !has_stopped || directory.is_none() {
            self.stop_runner.kill_overdue(ticket);
        }
    }

    /// Returns `true` if the ticket's services were killed and the machine keeps running.
    fn take_last_resort(&mut self, ticket: Ticket, term: Term, reason: ResetReason) -> bool {
        let (id, reason_name, name) = (ticket.0, reason.as_str(), self.last_resort.name());
        self.log.error(
            "stop not confirmed in time; using the last resort",
            format_args!("reset ticket={id} term={} reason={reason_name} by={name}", term.0),
        );
        let no_groups = [None; MAX_PROCESS_GROUPS];
        let slot = self.state_machine.find_slot(ticket);
        let groups =
            slot.and_then(|slot| self.process_groups.get(slot.index())).unwrap_or(&no_groups);
        let outcome = self.last_resort.reset(&LastResortRequest {
            ticket,
            term,
            reason,
            process_groups: groups,
        });
        let directory = self
            .state_machine
            .ticket_dir(ticket)
            .filter(|_| outcome != LastResortOutcome::Recorded);
        let cgroups = directory.map_or(0, TicketDirectory::kill_non_exempt_cgroups);
        self.notify_agent(InterventionKind::Reset, ticket, term);
        match outcome {
            LastResortOutcome::NodeResetting => {
                self.log.warn_on_stderr(format_args!("resetting the node"));
            }
            LastResortOutcome::Recorded => {
                self.log.warn_on_stderr(format_args!("recorded only, nothing was reset"));
            }
            LastResortOutcome::Failed => self.log.error(
                "the service may still run",
                format_args!(
                    "ALARM ticket={id}: the last resort failed; nothing enforces the deadline here"
                ),
            ),
            LastResortOutcome::Killed(count) => {
                self.log.error(
                    "service killed",
                    format_args!("killed ticket={id} groups={count} cgroups={cgroups}"),
                );
            }
        }
        matches!(outcome, LastResortOutcome::Killed(_))
    }
}
