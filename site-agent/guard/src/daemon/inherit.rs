//! Reads the tickets that a dead guard has left.

use tierce_containment::Registration;

use super::Daemon;
use crate::core::{Term, Ticket};
use crate::sys::boot_now;
use crate::wire::{Frame, Request};

impl Daemon {
    pub(super) fn inherit_tickets(&mut self) {
        for (directory, entry) in Registration::list(&self.socket) {
            let (ticket, term) = (Ticket(entry.ticket), Term(entry.term));
            // The encoder checks the limits of the command.
            let words: Vec<_> = entry.stop_command.iter().map(String::as_bytes).collect();
            if let Ok(frame) = Frame::set_stop(0, ticket, &words)
                && let Ok((_, Request::SetStop { words, .. })) = Request::decode(frame.bytes())
                && self.guard.set_margin(entry.margin)
            {
                self.margin_ms = entry.margin.as_millis() as u32;
                self.set_stop(ticket, words);
                self.guard.set_directory(ticket, Some(directory));
                let (lease, has_ended) = (directory.lease(), directory.have_members_ended());
                if self.guard.inherit(boot_now(), (ticket, term), lease, entry.budget, has_ended) {
                    self.log.event(format_args!("inherited ticket={} term={}", ticket.0, term.0));
                }
            }
        }
    }
}
