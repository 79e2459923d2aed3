//! Tests of a node that thaws after its lease, while the other nodes have kept the ticket.

use std::assert_matches;
use std::time::Duration;

use tierce_coordinator::{ChangeError, Input};

use crate::sim::SimSite;
use crate::{
    RENEWAL_INTERVAL_MS, TICKET_LEASE_MS, acquire_or_renew_ticket, site_with_ungranted_ticket,
};

const RELEASE_REQUEST_ID: u64 = 1;

fn renew_for(site: &mut SimSite, holder: usize, ms: u64) {
    for _ in 0..ms / RENEWAL_INTERVAL_MS {
        acquire_or_renew_ticket(site, holder, 7);
        site.run_for(RENEWAL_INTERVAL_MS);
    }
}

fn request_release(site: &mut SimSite, machine: usize) {
    let (request_id, ticket) = (RELEASE_REQUEST_ID, "t".to_owned());
    site.send_node_input(machine, Input::ReleaseTicket { request_id, ticket, term: Some(7) });
}

/// Returns a site in which `r1` runs under the ticket, and the machine on which it runs.
fn serving_site() -> (SimSite, usize) {
    let mut site = site_with_ungranted_ticket(3);
    site.run_until_settled(20_000);
    renew_for(&mut site, 0, TICKET_LEASE_MS);
    let host = site.resource_host("r1").unwrap();
    renew_for(&mut site, host, 2 * TICKET_LEASE_MS);
    (site, host)
}

#[test]
fn thawed_node_does_not_stop_a_ticket_that_the_others_have_kept() {
    for (offset, is_releasing) in [(1, false), (2, false), (1, true), (2, true)] {
        let (mut site, host) = serving_site();
        let (frozen, log_start) = ((host + offset) % 3, site.log.len());
        site.unfenceable_machines.insert(frozen);
        site.pause(frozen, Duration::from_millis(2 * TICKET_LEASE_MS));
        renew_for(&mut site, host, 2 * TICKET_LEASE_MS);
        if is_releasing {
            request_release(&mut site, frozen);
        }
        renew_for(&mut site, host, 2 * TICKET_LEASE_MS);

        let log = &site.log[log_start..];
        assert!(!log.iter().any(|line| line.contains("stop r1")), "{offset}: {log:#?}");
        assert_eq!(site.ring_view(frozen).members.len(), 3, "{log:#?}");
        let response = site.responses_by_request_id.get(&RELEASE_REQUEST_ID).cloned();
        assert_eq!(response, is_releasing.then_some(Err(ChangeError::Joining)), "{log:#?}");
    }
}

#[test]
fn replaced_agent_cannot_release_while_it_exits() {
    let (mut site, host) = serving_site();
    let [frozen] = site.active_agents()[..] else { panic!("{:#?}", site.log) };
    assert_ne!(frozen, host);
    site.unfenceable_machines.insert(frozen);
    site.pause(frozen, Duration::from_millis(2 * TICKET_LEASE_MS));
    renew_for(&mut site, host, 2 * TICKET_LEASE_MS);
    let has_rejoined = (0..1_000).any(|_| {
        site.run_for(1);
        site.cib_text(frozen) == site.cib_text(host)
    });
    assert!(has_rejoined, "{:#?}", site.log);
    request_release(&mut site, frozen);
    renew_for(&mut site, host, TICKET_LEASE_MS);
    let response = &site.responses_by_request_id[&RELEASE_REQUEST_ID];
    assert_matches!(response, Err(ChangeError::AgentReplaced(_)));
    assert_eq!(site.resource_host("r1"), Some(host), "{:#?}", site.log);
}

#[test]
fn release_survives_a_change_of_the_ring() {
    let (mut site, host) = serving_site();
    site.power_off((host + 1) % 3);
    site.run_for(50);
    request_release(&mut site, host);
    site.run_for(TICKET_LEASE_MS - 2 * RENEWAL_INTERVAL_MS);
    assert_eq!(site.resource_host("r1"), None, "{:#?}", site.log);
    site.run_for(TICKET_LEASE_MS);
    assert_eq!(site.responses_by_request_id[&RELEASE_REQUEST_ID], Ok(()), "{:#?}", site.log);
}
