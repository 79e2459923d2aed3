//! Passes leases on to the kernel. That works without a guard, and for leases without end.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_containment::{Lease, Publisher, Registration, Registry, TicketDirectory};
use tierce_guard::{BootTime, Ticket, boot_now};

use crate::limits::REPUBLISH;
use crate::{GuardLink, Watch};

#[derive(Debug)]
struct Entry {
    publisher: Publisher,
    /// The last attempt has failed, and the log says so.
    is_failing: bool,
    /// The last attempt. A repetition within [`REPUBLISH`] is skipped.
    last: Option<(Lease, BootTime)>,
}

/// The published leases of an agent or a node. It never waits. Without root it does nothing.
#[derive(Debug)]
pub struct KernelLeases {
    registry: Registry,
    tickets: BTreeMap<String, Entry>,
}

impl KernelLeases {
    /// `owner` must be that of the executor.
    pub fn new(owner: &str) -> Self {
        Self { registry: Registry::new(owner), tickets: BTreeMap::new() }
    }

    /// The place where the guard finds the ticket's cgroups.
    pub fn directory(&self, ticket: &str) -> TicketDirectory {
        self.registry.ticket(ticket)
    }

    /// Call it before any start under the ticket, and at each renewal.
    pub fn publish(&mut self, ticket: &str, lease: Lease) {
        if !Registry::is_available() {
            return;
        }
        let new = Entry {
            publisher: Publisher::new(self.directory(ticket)),
            is_failing: false,
            last: None,
        };
        let entry = self.tickets.entry(ticket.to_owned()).or_insert(new);
        let now = boot_now();
        if entry.last.is_some_and(|(last, at)| last == lease && now < at.after(REPUBLISH)) {
            return;
        }
        entry.last = Some((lease, now));
        let result = entry.publisher.publish(lease);
        let was_failing = std::mem::replace(&mut entry.is_failing, result.is_err());
        if let (Err(error), false) = (result, was_failing) {
            tracing::error!(ticket, %error, "cannot publish the lease");
        }
    }

    /// Ends the ticket's lease now, also one that an earlier process has published.
    pub fn end(&mut self, ticket: &str) {
        Registration::remove(self.directory(ticket));
        let now = Duration::from_nanos(boot_now().0);
        if let Some(lease) = self.directory(ticket).lease().filter(|lease| lease.cut_at > now) {
            self.publish(ticket, Lease { stop_at: now, cut_at: now, ..lease });
        }
        self.tickets.remove(ticket);
    }

    /// Lets the leases of all other tickets run out.
    pub fn retain(&mut self, is_held: impl Fn(&str) -> bool) {
        self.tickets.retain(|ticket, _| is_held(ticket));
    }
}

impl GuardLink {
    /// Lets a new guard take the ticket over, even if this process is dead or frozen by then.
    pub(crate) fn save_registration(&self, ticket: Ticket, watch: &Watch) {
        let Some(directory) = watch.directory.filter(|_| self.is_on()) else { return };
        let registration = Registration {
            socket: self.settings.socket.clone(),
            ticket: ticket.0,
            term: watch.term.0,
            margin: self.times.margin,
            budget: watch.budget,
            stop_command: watch.stop.clone(),
        };
        if let Err(error) = registration.save(directory) {
            tracing::warn!(ticket = ticket.0, %error, "a new guard would not know this ticket");
        }
    }
}
