//! A planned release keeps the lease until the ticket's resources have stopped.

use std::time::Duration;

use tierce_coordinator::Input;

use crate::world::{World, cib};
use crate::{RENEWAL, TIME, held, hold};

fn site_with_fence_policy() -> World {
    let ticket = r#"<rsc_ticket id="c" rsc="r1" ticket="t" loss-policy="fence"/>"#;
    let constraints = format!("<constraints>{ticket}</constraints>");
    let mut site = World::with(3, &cib(3, 2).replace("<constraints/>", &constraints));
    site.settle(20_000);
    site
}

fn drain(site: &mut World, machine: usize) {
    site.input(machine, Input::Drain { number: 5, ticket: "t".to_owned(), term: 3 });
}

fn extend_for(site: &mut World, ms: u64) {
    for _ in 0..ms / RENEWAL {
        let until = Duration::from_nanos(site.now) + Duration::from_millis(TIME);
        site.input(0, Input::Extend(held(3, until)));
        site.run_for(RENEWAL);
    }
}

#[test]
fn a_slow_drain_fences_the_node_only_if_the_lease_ends() {
    for is_renewed in [true, false] {
        let mut site = site_with_fence_policy();
        hold(&mut site, 0, 3);
        extend_for(&mut site, 1_000);
        site.action_delay = 5 * TIME;
        // The agent repeats a request that has timed out.
        for _ in 0..2 {
            drain(&mut site, 0);
            extend_for(&mut site, TIME);
            assert!(site.place("r1").is_some() && !site.answers.contains_key(&5));
        }
        site.action_delay = 0;
        if is_renewed {
            extend_for(&mut site, 5 * TIME);
        } else {
            site.run_for(5 * TIME);
        }
        assert_eq!((&site.answers[&5], site.place("r1")), (&Ok(()), None), "{:#?}", site.log);
        assert_eq!(site.fenced(0).is_empty(), is_renewed, "{:#?}", site.log);

        hold(&mut site, 0, 4);
        site.run_for(1_000);
        assert!(site.place("r1").is_some(), "the standby has ended: {:#?}", site.log);
    }
}

#[test]
fn neither_a_start_in_flight_nor_a_late_renewal_outlasts_a_drain() {
    for (machine, pause) in (0..3).flat_map(|machine| (0..12).map(move |n| (machine, n * n))) {
        let mut site = site_with_fence_policy();
        hold(&mut site, machine, 3);
        site.run_for(pause);
        drain(&mut site, machine);
        for _ in 0..2_000 {
            site.input(machine, Input::Extend(held(3, Duration::from_hours(1))));
            site.run_for(1);
            let is_released = site.answers.get(&5) == Some(&Ok(()));
            assert!(!is_released || site.place("r1").is_none(), "{pause} ms: {:#?}", site.log);
        }
        assert_eq!(site.answers[&5], Ok(()), "{pause} ms: {:#?}", site.log);
    }
}
