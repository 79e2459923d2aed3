//! Publishes leases for enforcement by the kernel. This also works without a guard, and for leases
//! that never expire.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_containment::{GuardRegistration, Lease, LeasePublisher, Registry, TicketDirectory};
use tierce_guard::{BootTime, Ticket, boottime_now};

use crate::limits::REPUBLISH_INTERVAL;
use crate::{GuardLink, TicketWatch};

#[derive(Debug)]
struct PublishedLease {
    publisher: LeasePublisher,
    /// Suppresses repeated log messages while publishing keeps failing.
    is_failing: bool,
    /// The lease and the time of the last publish attempt. The same lease is not written again
    /// within `REPUBLISH_INTERVAL`.
    last_attempt: Option<(Lease, BootTime)>,
}

/// Publishes the ticket leases of one agent or node to the kernel's packet filter and to tmpfs. No
/// method blocks. Without root, nothing is published.
#[derive(Debug)]
pub struct KernelLeases {
    registry: Registry,
    tickets: BTreeMap<String, PublishedLease>,
}

impl KernelLeases {
    /// `owner` must match the owner name that the executor uses.
    pub fn new(owner: &str) -> Self {
        Self { registry: Registry::new(owner), tickets: BTreeMap::new() }
    }

    /// The place where the guard finds the ticket's cgroups.
    pub fn directory(&self, ticket: &str) -> TicketDirectory {
        self.registry.ticket_dir(ticket)
    }

    /// Must be called before anything starts under the ticket, and at each renewal. Failures are
    /// only logged.
    pub fn publish(&mut self, ticket: &str, lease: Lease) {
        if !Registry::is_available() {
            return;
        }
        let new = PublishedLease {
            publisher: LeasePublisher::new(self.directory(ticket)),
            is_failing: false,
            last_attempt: None,
        };
        let entry = self.tickets.entry(ticket.to_owned()).or_insert(new);
        let now = boottime_now();
        if entry.last_attempt.is_some_and(|(last, attempted_at)| {
            last == lease && now < attempted_at.saturating_add(REPUBLISH_INTERVAL)
        }) {
            return;
        }
        entry.last_attempt = Some((lease, now));
        let result = entry.publisher.publish(lease);
        let was_failing = std::mem::replace(&mut entry.is_failing, result.is_err());
        if let (Err(error), false) = (result, was_failing) {
            tracing::error!(ticket, %error, "cannot publish the lease");
        }
    }

    /// Ends the ticket's published lease now, even if an earlier process published it. Also removes
    /// the ticket's guard registration.
    pub fn expire(&mut self, ticket: &str) {
        GuardRegistration::remove(self.directory(ticket));
        let now = Duration::from_nanos(boottime_now().0);
        if let Some(lease) =
            self.directory(ticket).read_lease().filter(|lease| lease.egress_cutoff_at > now)
        {
            self.publish(ticket, Lease { stop_at: now, egress_cutoff_at: now, ..lease });
        }
        self.tickets.remove(ticket);
    }

    /// Forgets the tickets that are not held. Their published leases expire by themselves.
    pub fn retain(&mut self, is_held: impl Fn(&str) -> bool) {
        self.tickets.retain(|ticket, _| is_held(ticket));
    }
}

impl GuardLink {
    /// Saves the ticket's registration on tmpfs, so that a restarted guard can take the ticket over
    /// even if this process is dead or frozen by then.
    pub(crate) fn save_registration(&self, ticket: Ticket, watch: &TicketWatch) {
        let Some(directory) = watch.directory.filter(|_| self.is_enabled()) else { return };
        let registration = GuardRegistration {
            guard_socket: self.settings.socket.clone(),
            ticket: ticket.0,
            term: watch.term.0,
            watchdog_margin: self.timing.last_resort_margin,
            stop_budget: watch.stop_budget,
            stop_command: watch.stop_command.clone(),
        };
        if let Err(error) = registration.save(directory) {
            tracing::warn!(ticket = ticket.0, %error, "a new guard would not know this ticket");
        }
    }
}
