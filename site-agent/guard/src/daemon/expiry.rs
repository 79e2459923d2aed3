//! What the guard does by itself when the stop command has not succeeded in time (C4).

use tierce_containment::TicketDirectory;

use super::Daemon;
use crate::core::{Input, Reason, Report, Term, Ticket};
use crate::last_resort::{Order, Outcome};
use crate::limits::MAX_GROUPS;
use crate::sys::boot_now;
use crate::wire::EventKind;

impl Daemon {
    pub(super) fn kill_contained(&mut self, ticket: Ticket) {
        let count = self.guard.directory(ticket).map_or(0, TicketDirectory::kill_contained);
        if count > 0 {
            self.log.say(format_args!("kill ticket={} cgroups={count}", ticket.0));
        }
    }

    /// D − W has come. The check of the cgroups waits for nothing.
    pub(super) fn end_lease(&mut self, ticket: Ticket, term: Term, reason: Reason) {
        let directory = self.guard.directory(ticket);
        let command_runs = self.stopper.mark_overdue(ticket);
        let has_ended = if directory.is_some_and(|directory| directory.proves_stop(term.0)) {
            self.log.event(format_args!("cgroups-empty ticket={} term={}", ticket.0, term.0));
            self.report(Report::Stopped { ticket, term });
            true
        } else {
            self.take_last_resort(ticket, term, reason)
        };
        if has_ended {
            self.guard.step(boot_now(), Input::Killed { ticket, term, command_runs });
        }
        // After a kill of its resources, the command can still unmount their file systems.
        if !has_ended || directory.is_none() {
            self.stopper.kill_overdue(ticket);
        }
    }

    /// Returns whether it has killed the dependents and left the machine running.
    fn take_last_resort(&mut self, ticket: Ticket, term: Term, reason: Reason) -> bool {
        let (id, word, name) = (ticket.0, reason.word(), self.resort.name());
        self.log.event(format_args!("reset ticket={id} term={} reason={word} by={name}", term.0));
        let none = [None; MAX_GROUPS];
        let slot = self.guard.slot_of(ticket);
        let groups = slot.and_then(|slot| self.groups.get(slot.index())).unwrap_or(&none);
        let outcome = self.resort.reset(&Order { ticket, term, reason, groups });
        let directory = self.guard.directory(ticket).filter(|_| outcome != Outcome::Recorded);
        let cgroups = directory.map_or(0, TicketDirectory::kill_all);
        self.tell_agent(EventKind::Reset, ticket, term);
        match outcome {
            Outcome::NodeGoesDown => self.log.say(format_args!("the node goes down")),
            Outcome::Recorded => self.log.say(format_args!("recorded only, nothing was reset")),
            Outcome::Failed => self.log.event(format_args!(
                "ALARM ticket={id}: the last resort failed; nothing enforces the deadline here"
            )),
            Outcome::Killed(count) => {
                self.log.event(format_args!("killed ticket={id} groups={count} cgroups={cgroups}"));
            }
        }
        matches!(outcome, Outcome::Killed(_))
    }
}
