//! Recovers the tickets of a previous guard from their registrations on tmpfs.

use tierce_containment::GuardRegistration;

use super::Daemon;
use crate::core::{Term, Ticket};
use crate::sys::boottime_now;
use crate::wire::{Frame, Request};

impl Daemon {
    pub(super) fn inherit_tickets(&mut self) {
        for (directory, registration) in GuardRegistration::list_for_guard(&self.socket_path) {
            let (ticket, term) = (Ticket(registration.ticket_id), Term(registration.term));
            // The round trip through the wire format validates the command.
            let argv: Vec<_> = registration.stop_command.iter().map(String::as_bytes).collect();
            if let Ok(frame) = Frame::encode_set_stop_command(0, ticket, &argv)
                && let Ok((_, Request::SetStopCommand { argv, .. })) =
                    Request::decode(frame.as_bytes())
                && self.state_machine.set_watchdog_margin(registration.watchdog_margin)
            {
                self.watchdog_margin_ms = registration.watchdog_margin.as_millis() as u32;
                self.set_stop_command(ticket, argv);
                self.state_machine.set_ticket_dir(ticket, Some(directory));
                let (lease, has_stopped) =
                    (directory.read_lease(), directory.are_enrolled_resources_stopped());
                if self.state_machine.inherit_ticket(
                    boottime_now(),
                    (ticket, term),
                    lease,
                    registration.stop_budget,
                    has_stopped,
                ) {
                    self.log
                        .write_event(format_args!("inherited ticket={} term={}", ticket.0, term.0));
                }
            }
        }
    }
}
