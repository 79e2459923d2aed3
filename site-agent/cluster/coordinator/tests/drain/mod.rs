//! Tests of draining, the planned release in which the site keeps a ticket's lease until its
//! resources have stopped.

use std::time::Duration;

use tierce_coordinator::Input;

use crate::sim::{SimSite, cib_xml};
use crate::{RENEWAL_INTERVAL_MS, TICKET_LEASE_MS, acquire_or_renew_ticket, ticket_lease};

fn site_with_fence_loss_policy() -> SimSite {
    let ticket = r#"<rsc_ticket id="c" rsc="r1" ticket="t" loss-policy="fence"/>"#;
    let constraints = format!("<constraints>{ticket}</constraints>");
    let mut site = SimSite::with_cib(3, &cib_xml(3, 2).replace("<constraints/>", &constraints));
    site.run_until_settled(20_000);
    site
}

fn request_drain(site: &mut SimSite, machine: usize) {
    site.send_node_input(
        machine,
        Input::DrainTicket { request_id: 5, ticket: "t".to_owned(), term: 3 },
    );
}

fn run_while_renewing_lease(site: &mut SimSite, ms: u64) {
    for _ in 0..ms / RENEWAL_INTERVAL_MS {
        let until = Duration::from_nanos(site.now_ns) + Duration::from_millis(TICKET_LEASE_MS);
        site.send_node_input(0, Input::ExtendLease(ticket_lease(3, until)));
        site.run_for(RENEWAL_INTERVAL_MS);
    }
}

#[test]
fn slow_drain_fences_node_only_if_lease_expires() {
    for is_renewed in [true, false] {
        let mut site = site_with_fence_loss_policy();
        acquire_or_renew_ticket(&mut site, 0, 3);
        run_while_renewing_lease(&mut site, 1_000);
        site.extra_action_delay_ms = 5 * TICKET_LEASE_MS;
        // Request the drain twice, as the agent does when its first request times out.
        for _ in 0..2 {
            request_drain(&mut site, 0);
            run_while_renewing_lease(&mut site, TICKET_LEASE_MS);
            assert!(
                site.resource_host("r1").is_some()
                    && !site.responses_by_request_id.contains_key(&5)
            );
        }
        site.extra_action_delay_ms = 0;
        if is_renewed {
            run_while_renewing_lease(&mut site, 5 * TICKET_LEASE_MS);
        } else {
            site.run_for(5 * TICKET_LEASE_MS);
        }
        assert_eq!(
            (&site.responses_by_request_id[&5], site.resource_host("r1")),
            (&Ok(()), None),
            "{:#?}",
            site.log
        );
        assert_eq!(site.fencing_log_lines_since(0).is_empty(), is_renewed, "{:#?}", site.log);

        acquire_or_renew_ticket(&mut site, 0, 4);
        site.run_for(1_000);
        assert!(site.resource_host("r1").is_some(), "the standby has ended: {:#?}", site.log);
    }
}

#[test]
fn resource_stays_stopped_after_drain_despite_late_start_or_renewal() {
    for (machine, pause) in (0..3).flat_map(|machine| (0..12).map(move |n| (machine, n * n))) {
        let mut site = site_with_fence_loss_policy();
        acquire_or_renew_ticket(&mut site, machine, 3);
        site.run_for(pause);
        request_drain(&mut site, machine);
        for _ in 0..2_000 {
            site.send_node_input(
                machine,
                Input::ExtendLease(ticket_lease(3, Duration::from_hours(1))),
            );
            site.run_for(1);
            let is_released = site.responses_by_request_id.get(&5) == Some(&Ok(()));
            assert!(
                !is_released || site.resource_host("r1").is_none(),
                "{pause} ms: {:#?}",
                site.log
            );
        }
        assert_eq!(site.responses_by_request_id[&5], Ok(()), "{pause} ms: {:#?}", site.log);
    }
}
