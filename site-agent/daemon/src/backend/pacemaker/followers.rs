//! The lease protocol between the active node of a Pacemaker site and its followers.
//!
//! A follower polls for the remaining lease time, and counts that time from when it sent the
//! request (R16). A delayed message therefore cannot extend a lease. The active node tracks the
//! deadlines that it has given to each follower. It reports a ticket as stopped only when every
//! follower has confirmed the stop or passed its deadline.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_ticket::ids::{Term, TicketId};
use tierce_ticket::time::HolderTime;
use tierce_ticket::timing::Timing;

use crate::backend::limits::FOLLOWER_SILENCE_TIMEOUT;
use crate::clock;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseRequest {
    /// The follower's node name in Pacemaker.
    pub(crate) node: String,
    /// Tickets whose dependents may still be running on the follower.
    pub(crate) active_tickets: Vec<String>,
    /// Set while the follower has no guard.
    pub(crate) guard_error: Option<String>,
    /// Tickets whose dependents the follower has found stopped, and Pacemaker cannot start there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) idle_tickets: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseResponse {
    /// Time until the site's lease ends.
    pub(crate) remaining: Duration,
    /// The lease times in force, which may differ from those in the follower's file.
    pub(crate) timing: Timing,
    /// The tickets that this site holds.
    pub(crate) tickets: Vec<LeasedTicket>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeasedTicket {
    pub(crate) id: u32,
    pub(crate) name: String,
    pub(crate) term: u64,
    /// Replaces the site's remaining lease time while the ticket is being revoked by force.
    pub(crate) remaining_override: Option<Duration>,
}

#[derive(Clone, Debug)]
pub(crate) struct PublishedTicket {
    pub(crate) id: TicketId,
    pub(crate) name: String,
    pub(crate) term: Term,
    /// Replaces the site's deadline while the ticket is being revoked by force.
    pub(crate) deadline_override: Option<HolderTime>,
}

#[derive(Clone, Debug)]
struct PublishedLease {
    deadline: HolderTime,
    timing: Timing,
    tickets: Vec<PublishedTicket>,
}

#[derive(Clone, Debug, Default)]
struct FollowerState {
    last_request_at: HolderTime,
    idle_tickets: Vec<String>,
    guard_error: Option<String>,
    ticket_deadlines: BTreeMap<String, HolderTime>,
}

/// The active node's side of the protocol, shared by the runner and the link.
#[derive(Clone, Debug, Default)]
pub(crate) struct FollowerLeases(Arc<Mutex<LeaseTable>>);

#[derive(Debug, Default)]
struct LeaseTable {
    published: Option<PublishedLease>,
    followers: BTreeMap<String, FollowerState>,
}

impl FollowerLeases {
    /// Replaces the lease that later requests receive.
    pub(crate) fn publish_lease(
        &self,
        deadline: HolderTime,
        timing: Timing,
        tickets: Vec<PublishedTicket>,
    ) {
        self.lock_table().published = Some(PublishedLease { deadline, timing, tickets });
    }

    fn lock_table(&self) -> MutexGuard<'_, LeaseTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A malformed request gets an empty response, which allows nothing.
    ///
    /// The response is JSON's `null` until the first `publish_lease`. A lease without tickets would
    /// make the followers stop the services that a restarted agent is about to adopt.
    pub(crate) fn handle_encoded_request(&self, request: &[u8]) -> Vec<u8> {
        let Ok(request) = serde_json::from_slice(request) else { return Vec::new() };
        let response = self.handle_request(request, clock::now());
        serde_json::to_vec(&response).unwrap_or_default()
    }

    fn handle_request(&self, request: LeaseRequest, now: HolderTime) -> Option<LeaseResponse> {
        let mut table = self.lock_table();
        let LeaseTable { published, followers } = &mut *table;
        let follower = followers.entry(request.node).or_default();
        follower.last_request_at = now;
        follower.guard_error = request.guard_error;
        follower.idle_tickets = request.idle_tickets;
        follower
            .ticket_deadlines
            .retain(|ticket, deadline| request.active_tickets.contains(ticket) && now < *deadline);
        let published = published.as_ref()?;
        let mut tickets = Vec::new();
        for PublishedTicket { id, name, term, deadline_override: ticket_deadline } in
            &published.tickets
        {
            let deadline = ticket_deadline.unwrap_or(published.deadline);
            if deadline > now {
                follower.ticket_deadlines.insert(name.clone(), deadline);
                let ticket_deadline =
                    ticket_deadline.map(|ticket_deadline| ticket_deadline.since(now));
                tickets.push(LeasedTicket {
                    id: id.0,
                    name: name.clone(),
                    term: term.0,
                    remaining_override: ticket_deadline,
                });
            }
        }
        Some(LeaseResponse {
            remaining: published.deadline.since(now),
            timing: published.timing,
            tickets,
        })
    }

    /// A node is listed until it has confirmed the stop or its deadline has passed.
    pub(crate) fn nodes_allowing_ticket(&self, ticket: &str, now: HolderTime) -> Vec<String> {
        let table = self.lock_table();
        let is_allowed = |follower: &FollowerState| {
            follower.ticket_deadlines.get(ticket).is_some_and(|deadline| now < *deadline)
        };
        table
            .followers
            .iter()
            .filter(|(_, follower)| is_allowed(follower))
            .map(|(node, _)| node.clone())
            .collect()
    }

    /// Returns true if each of `nodes`, and each other follower that polls or has a lease, has just
    /// reported the ticket as idle.
    pub(super) fn are_all_idle(&self, ticket: &str, nodes: &[String], now: HolderTime) -> bool {
        let table = self.lock_table();
        nodes.iter().all(|node| table.followers.contains_key(node))
            && table.followers.iter().all(|(node, follower)| {
                if now.since(follower.last_request_at) < FOLLOWER_SILENCE_TIMEOUT {
                    // Followers that do not know their names yet share one entry.
                    !node.is_empty() && follower.idle_tickets.iter().any(|idle| idle == ticket)
                } else {
                    !nodes.contains(node)
                        && follower.ticket_deadlines.get(ticket).is_none_or(|end| now >= *end)
                }
            })
    }

    /// Finds a polling follower that is not `online` in Pacemaker, and whose probes have not found
    /// the ticket's resources stopped.
    pub(crate) fn find_busy_offline_node(
        &self,
        ticket: &str,
        online: &[String],
        now: HolderTime,
    ) -> Option<String> {
        let table = self.lock_table();
        let found = table.followers.iter().find(|&(node, follower)| {
            !node.is_empty()
                && !online.contains(node)
                && now.since(follower.last_request_at) < FOLLOWER_SILENCE_TIMEOUT
                && !follower.idle_tickets.iter().any(|idle| idle == ticket)
        });
        found.map(|(node, _)| node.clone())
    }

    /// Lists only followers that have sent a request recently.
    pub(crate) fn followers_with_guard(&self, now: HolderTime) -> Vec<String> {
        let recent = self.recent_guard_status(FOLLOWER_SILENCE_TIMEOUT, now).into_iter();
        recent.filter(|(_, guard_error)| guard_error.is_none()).map(|(node, _)| node).collect()
    }

    /// Maps each follower with a request within `max_age` to its guard error, if any.
    pub(crate) fn recent_guard_status(
        &self,
        max_age: Duration,
        now: HolderTime,
    ) -> BTreeMap<String, Option<String>> {
        let table = self.lock_table();
        let fresh = table
            .followers
            .iter()
            .filter(|(_, follower)| now.since(follower.last_request_at) < max_age);
        fresh.map(|(node, follower)| (node.clone(), follower.guard_error.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use tierce_ticket::timing::Profile;

    use super::*;

    const fn at_ms(ms: u64) -> HolderTime {
        HolderTime::from_nanos(ms * 1_000_000)
    }

    fn lease_request(active_tickets: &[&str]) -> LeaseRequest {
        let active_tickets = active_tickets.iter().map(|name| (*name).to_owned()).collect();
        LeaseRequest { node: "n2".to_owned(), active_tickets, ..LeaseRequest::default() }
    }

    #[test]
    fn golden_requests_and_responses_are_readable() {
        let request = LeaseRequest {
            node: "n2".into(),
            active_tickets: vec!["web".into()],
            guard_error: Some("no guard".into()),
            idle_tickets: vec!["db".into()],
        };
        let remaining_override = Some(Duration::from_secs(3));
        let tickets = vec![LeasedTicket { id: 1, name: "web".into(), term: 2, remaining_override }];
        let response = LeaseResponse {
            remaining: Duration::from_secs(4),
            timing: Profile::Lan.timing(),
            tickets,
        };
        let record = || vec![serde_json::to_string(&(&request, &response)).unwrap()];
        for (at, line) in tierce_tests::golden::lines("json/follower-lease.jsonl", record) {
            let old: (LeaseRequest, LeaseResponse) = serde_json::from_str(&line).expect(&at);
            // The profile's times may change, and `Timing` has its own samples.
            let response = LeaseResponse { timing: old.1.timing, ..response.clone() };
            assert_eq!(old, (request.clone(), response), "{at}");
        }
    }

    #[test]
    fn ticket_is_free_after_follower_confirms_or_deadline_passes() {
        let nodes = FollowerLeases::default();
        let held = || {
            vec![PublishedTicket {
                id: TicketId(1),
                name: "web".to_owned(),
                term: Term(7),
                deadline_override: None,
            }]
        };
        nodes.publish_lease(at_ms(1_000), Profile::Lan.timing(), held());
        let response = nodes.handle_request(lease_request(&[]), at_ms(400)).unwrap();
        assert_eq!((response.remaining, response.tickets.len()), (Duration::from_millis(600), 1));
        nodes.publish_lease(at_ms(1_000), Profile::Lan.timing(), Vec::new());
        assert_eq!(nodes.nodes_allowing_ticket("web", at_ms(500)), ["n2"], "n2 has not polled yet");
        // n2 learns of the release, and is still stopping.
        assert_eq!(nodes.handle_request(lease_request(&["web"]), at_ms(500)).unwrap().tickets, []);
        assert_eq!(nodes.nodes_allowing_ticket("web", at_ms(600)), ["n2"]);
        nodes.handle_request(lease_request(&[]), at_ms(700));
        assert!(nodes.nodes_allowing_ticket("web", at_ms(700)).is_empty());

        nodes.publish_lease(at_ms(2_000), Profile::Lan.timing(), held());
        nodes.handle_request(lease_request(&[]), at_ms(800));
        nodes.publish_lease(at_ms(2_000), Profile::Lan.timing(), Vec::new());
        assert_eq!(nodes.nodes_allowing_ticket("web", at_ms(1_999)), ["n2"], "it may be cut off");
        assert!(
            nodes.nodes_allowing_ticket("web", at_ms(2_000)).is_empty(),
            "its guard has ended it"
        );
        assert!(nodes.recent_guard_status(Duration::from_secs(1), at_ms(1_900)).is_empty());
    }

    #[test]
    fn unknown_or_silent_follower_is_not_idle() {
        let leases = FollowerLeases::default();
        let is_idle = |ms| leases.are_all_idle("web", &["n2".to_owned()], at_ms(ms));
        assert!(!is_idle(0));
        leases.handle_request(lease_request(&[]), at_ms(0));
        assert!(!is_idle(0));
        let idle_tickets = vec!["web".to_owned()];
        leases.handle_request(LeaseRequest { idle_tickets, ..lease_request(&[]) }, at_ms(0));
        assert!(is_idle(500));
        assert!(!is_idle(5_000));
    }

    #[test]
    fn malformed_request_gets_empty_response() {
        assert!(FollowerLeases::default().handle_encoded_request(b"{").is_empty());
    }

    #[test]
    fn offline_follower_is_busy_until_it_reports_idle_or_falls_silent() {
        let (leases, now) = (FollowerLeases::default(), HolderTime::default());
        let busy = LeaseRequest { node: "n2".to_owned(), ..LeaseRequest::default() };
        leases.handle_request(busy.clone(), now);
        assert_eq!(leases.find_busy_offline_node("t", &[], now).as_deref(), Some("n2"));
        assert_eq!(leases.find_busy_offline_node("t", &["n2".to_owned()], now), None);
        assert_eq!(leases.find_busy_offline_node("t", &[], now + FOLLOWER_SILENCE_TIMEOUT), None);
        leases.handle_request(LeaseRequest { idle_tickets: vec!["t".to_owned()], ..busy }, now);
        assert_eq!(leases.find_busy_offline_node("t", &[], now), None);
    }
}
