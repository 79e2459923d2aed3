//! Publishes leases for enforcement by the kernel. This also works without a guard, and for leases
//! that never expire.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_containment::{GuardRegistration, Lease, LeasePublisher, Registry, TicketDirectory};
use tierce_guard::{BootTime, Ticket, boottime_now};

use crate::limits::LEASE_REPUBLISH_INTERVAL;
use crate::{GuardLink, TicketGuardSpec};

#[derive(Debug)]
struct LeasePublication {
    publisher: LeasePublisher,
    /// Suppresses repeated log messages while publishing keeps failing.
    has_last_publish_failed: bool,
    /// The lease and the time of the last publish attempt. The same lease is not written again
    /// within `LEASE_REPUBLISH_INTERVAL`.
    last_publish_attempt: Option<(Lease, BootTime)>,
}

/// Publishes the ticket leases of one agent or node to the kernel's packet filter and to tmpfs. No
/// method blocks. Without root, nothing is published.
#[derive(Debug)]
pub struct KernelLeases {
    registry: Registry,
    publications_by_ticket: BTreeMap<String, LeasePublication>,
}

impl KernelLeases {
    /// `owner` names the agent or node, and selects its containment registry on tmpfs. The executor
    /// must use the same name, or it will not find these leases.
    pub fn new(owner: &str) -> Self {
        Self { registry: Registry::new(owner), publications_by_ticket: BTreeMap::new() }
    }

    /// The place where the guard finds the ticket's cgroups.
    pub fn ticket_dir(&self, ticket: &str) -> TicketDirectory {
        self.registry.ticket_dir(ticket)
    }

    /// Must be called before anything starts under the ticket, and at each renewal. Failures are
    /// only logged.
    pub fn publish(&mut self, ticket: &str, lease: Lease) {
        if !Registry::is_available() {
            return;
        }
        let new = LeasePublication {
            publisher: LeasePublisher::new(self.ticket_dir(ticket)),
            has_last_publish_failed: false,
            last_publish_attempt: None,
        };
        let entry = self.publications_by_ticket.entry(ticket.to_owned()).or_insert(new);
        let now = boottime_now();
        if entry.last_publish_attempt.is_some_and(|(last, attempted_at)| {
            last == lease && now < attempted_at.saturating_add(LEASE_REPUBLISH_INTERVAL)
        }) {
            return;
        }
        entry.last_publish_attempt = Some((lease, now));
        let result = entry.publisher.publish(lease);
        let was_failing = std::mem::replace(&mut entry.has_last_publish_failed, result.is_err());
        if let (Err(error), false) = (result, was_failing) {
            tracing::error!(ticket, %error, "cannot publish the lease");
        }
    }

    /// Ends the ticket's published lease now, even if an earlier process published it. Also removes
    /// the ticket's guard registration.
    pub fn expire(&mut self, ticket: &str) {
        GuardRegistration::remove(self.ticket_dir(ticket));
        let now = Duration::from_nanos(boottime_now().0);
        if let Some(lease) =
            self.ticket_dir(ticket).read_lease().filter(|lease| lease.egress_cutoff_at > now)
        {
            self.publish(ticket, Lease { stop_at: now, egress_cutoff_at: now, ..lease });
        }
        self.publications_by_ticket.remove(ticket);
    }

    /// Forgets the tickets that are not held. Their published leases expire by themselves.
    pub fn retain_held_tickets(&mut self, is_held: impl Fn(&str) -> bool) {
        self.publications_by_ticket.retain(|ticket, _| is_held(ticket));
    }
}

impl GuardLink {
    /// Saves the ticket's registration on tmpfs, so that a restarted guard can take the ticket over
    /// even if this process is dead or frozen by then.
    pub(crate) fn save_registration(&self, ticket: Ticket, spec: &TicketGuardSpec) {
        let Some(directory) = spec.ticket_dir.filter(|_| self.is_enabled()) else { return };
        let registration = GuardRegistration {
            guard_socket: self.settings.socket_path.clone(),
            ticket_id: ticket.0,
            term: spec.term.0,
            watchdog_margin: self.timing.last_resort_margin,
            stop_budget: spec.stop_budget,
            stop_command: spec.stop_command.clone(),
        };
        if let Err(error) = registration.save(directory) {
            tracing::warn!(ticket = ticket.0, %error, "a new guard would not know this ticket");
        }
    }
}
