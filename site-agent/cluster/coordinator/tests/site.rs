//! Nodes fail and are fenced, resources run on the next node,
//! and nobody forgets what was acknowledged.
#![allow(clippy::unwrap_used)] // all of it is test code

mod drain;
mod fences;
mod mistakes;
mod push;
mod world;

use std::time::Duration;

use tierce_coordinator::{Held, Input};
use tierce_scheduler::history::Change;
use tierce_tests::random::Random;
use world::{World, adding, cib, replacing};

#[test]
fn a_site_comes_up_with_one_coordinator_one_cib_and_each_resource_once() {
    let mut site = World::new(3, 4);
    let took = site.settle(20_000);
    for rsc in ["r1", "r2", "r3", "r4", "power"] {
        assert!(site.place(rsc).is_some(), "{rsc}: {:#?}", site.log);
    }
    eprintln!("settled after {took} ms; alarms: {:?}", site.alarms);
    assert_eq!(site.alarms, [""; 0]);
}

#[test]
fn a_dead_nodes_resources_run_elsewhere_after_it_was_fenced() {
    let mut site = World::new(3, 3);
    site.settle(20_000);
    let victim = site.place("r1").unwrap();
    let begun = site.now / 1_000_000;
    site.power_off(victim);
    let mut after = 0;
    while site.place("r1").is_none() {
        site.run_for(10);
        after += 10;
        assert!(after < 10_000, "{:#?}", site.log);
    }
    let lines = site.log.iter().filter(|l| {
        l.split(' ').next().and_then(|t| t.parse::<u64>().ok()).is_some_and(|t| t >= begun)
    });
    eprintln!("r1 is back after {after} ms\n{}", lines.cloned().collect::<Vec<_>>().join("\n"));
    // Detection, fencing and start, and what a loaded machine is allowed.
    assert!(after < 2_000, "{after} ms");
    site.settle(20_000);
}

#[test]
fn a_node_that_is_back_before_a_ring_without_it_has_forgotten_its_orders() {
    // At some of these moments an order is under way to it.
    for after in (0..40).step_by(2) {
        let mut site = World::new(3, 3);
        site.settle(20_000);
        let coordinator = site.coordinator().unwrap();
        let text = adding(&site.text(coordinator), "new");
        site.input(coordinator, Input::Patch { number: 1, text });
        site.run_for(after);
        let other = (coordinator + 1) % 3;
        site.power_off(other);
        site.power_on(other);
        let took = site.settle(60_000);
        assert!(took < 10_000, "{took} ms, {after} ms after the change: {:#?}", site.log);
    }
}

#[test]
fn what_is_watched_no_more_is_watched_again_when_it_is_to_be() {
    let op = |interval: &str| format!(r#"<op id="w" name="monitor" interval="{interval}"/>"#);
    let plain = r#"id="r1" class="ocf" provider="pacemaker" type="Dummy"/>"#;
    let watched =
        plain.replace("/>", ">") + "<operations>" + &op("10s") + "</operations></primitive>";
    let mut site = World::with(3, &cib(3, 1).replace(plain, &watched));
    site.settle(20_000);
    for (from, to) in [("10s", "20s"), ("20s", "10s"), ("10s", "20s")] {
        let coordinator = site.coordinator().unwrap();
        let (text, begun) = (site.text(coordinator), site.log.len());
        let text = replacing(&text, &op(from), &op(to));
        site.input(coordinator, Input::Patch { number: 1, text });
        site.settle(20_000);
        let again = |line: &String| line.contains("monitor r1 on ");
        assert!(site.log[begun..].iter().any(again), "{to}: {:#?}", &site.log[begun..]);
        let (old, new) = (from.replace('s', "000"), to.replace('s', "000"));
        let history = site.text(coordinator);
        let has = |interval: &str| history.contains(&format!("r1_monitor_{interval}"));
        assert!(has(&new) && !has(&old), "{history}");
    }
}

#[test]
fn the_coordinators_death_delays_the_next_transition_by_less_than_a_second_and_a_half() {
    let mut site = World::new(5, 5);
    site.settle(20_000);
    let coordinator = site.coordinator().unwrap();
    site.power_off(coordinator);
    let mut after = 0;
    let begun = site.log.len();
    while !site.log[begun..].iter().any(|line| line.contains(" fences ")) {
        site.run_for(10);
        after += 10;
        assert!(after <= 1_500, "{:#?}", site.log);
    }
    eprintln!("the next coordinator acts after {after} ms");
    site.settle(20_000);
}

#[test]
fn quorum_that_was_away_for_a_moment_is_back_for_everybody() {
    let mut site = World::new(3, 2);
    site.settle(20_000);
    let coordinator = site.coordinator().unwrap();
    let view = site.view(coordinator);
    let mut lost = view.clone();
    lost.quorum.quorate = false;
    site.input(coordinator, Input::View(lost));
    site.input(coordinator, Input::View(view));
    site.run_for(200);
    let text = site.text(coordinator);
    assert!(text.contains("have-quorum=\"1\""), "{text}");
    site.input(coordinator, Input::Patch { number: 1, text: adding(&text, "new") });
    site.settle(20_000);
    assert!(site.place("new").is_some(), "{:#?}", site.log);
}

#[test]
fn a_part_without_quorum_stops_and_takes_the_others_copy_when_it_is_back() {
    let mut site = World::new(5, 6);
    site.settle(20_000);
    let minority = [0, 1];
    site.cut(&minority, true);
    site.run_for(400);
    site.input(4, Input::Patch { number: 1, text: adding(&site.text(4), "new") });
    site.run_for(6_000);
    site.cut(&minority, false);
    site.settle(30_000);
    assert!(site.place("new").is_some() || site.answers[&1].is_err(), "{:?}", site.answers);
    for n in 1..=6 {
        assert!(site.place(&format!("r{n}")).is_some(), "r{n}: {:#?}", site.log);
    }
}

#[test]
fn who_was_cut_off_all_the_time_does_not_bring_an_older_copy_to_those_who_were_off() {
    let mut site = World::new(5, 2);
    site.settle(20_000);
    site.cut(&[3], true);
    for n in [0, 1, 2, 4] {
        site.power_off(n);
    }
    (0..3).for_each(|n| site.power_on(n));
    site.run_for(3_000);
    site.input(0, Input::Patch { number: 1, text: adding(&site.text(0), "new") });
    site.run_for(500);
    assert_eq!(site.answers.get(&1), Some(&Ok(())), "{:#?}", site.log);
    (0..3).for_each(|n| site.power_off(n));
    site.cut(&[3], false);
    for n in [1, 2, 4] {
        site.power_on(n);
    }
    site.settle(20_000);
    assert!(site.text(3).contains(r#"id="new""#), "{:#?}", site.log);
}

#[test]
fn a_copy_that_is_not_like_the_others_is_found_and_replaced() {
    let mut site = World::new(3, 2);
    site.settle(20_000);
    let other = (0..3).find(|n| Some(*n) != site.coordinator()).unwrap();
    site.damage(other);
    assert!(!site.is_settled(), "the copies differ now");
    for value in 0..600 {
        let (node, name) = ("n1".to_owned(), "load".to_owned());
        let change = Change::Attribute { node, name, value: Some(value.to_string()) };
        site.input(0, Input::Status { number: 0, changes: vec![change] });
        site.run_for(2);
    }
    site.settle(20_000);
    assert!(site.alarms.iter().any(|a| a.contains("not like the others'")), "{:?}", site.alarms);
}

#[test]
fn the_sites_agent_acts_on_one_node_and_goes_on_on_the_next_with_all_that_was_durable() {
    let mut site = World::new(3, 2);
    site.settle(20_000);
    site.run_for(200);
    let [first] = site.acting()[..] else { panic!("nobody acts: {:#?}", site.log) };
    assert_eq!(site.turns.0, 1, "one has begun, and goes on: {:#?}", site.log);
    site.power_off(first);
    let (off, mut gap) = (site.now / 1_000_000, 0);
    while site.acting().is_empty() || site.turns.0 < 2 {
        site.run_for(10);
        gap = site.now / 1_000_000 - off;
        assert!(gap < 3_000, "{:#?}", site.log);
    }
    eprintln!("the next agent acts {gap} ms after the node of the first one had lost its power");
    assert!(gap <= 1_000, "{gap} ms");

    // One that is asked to end gives its place to another one at once.
    let [second] = site.acting()[..] else { panic!("nobody acts: {:#?}", site.log) };
    site.end_agent(second);
    site.run_for(20);
    assert_eq!(site.turns.0, 3, "{:#?}", site.log);
}

/// A holder says so often that it may go on, and for so long, ms.
const RENEWAL: u64 = 200;
const TIME: u64 = 2_000;
/// What time has allowed has ended so long after it: the ring may have to form anew first.
const ENDS: u64 = 1_500;

/// `r1` runs under the ticket `t`.
fn with_ticket(nodes: usize) -> World {
    let ticket = r#"<rsc_ticket id="c" rsc="r1" ticket="t" loss-policy="stop"/>"#;
    let stays = r#"<nvpair id="d1" name="resource-stickiness" value="100"/>"#;
    let stays = format!(
        r#"<rsc_defaults><meta_attributes id="d">{stays}</meta_attributes></rsc_defaults>"#
    );
    let constraints = format!("<constraints>{ticket}</constraints>{stays}");
    World::with(nodes, &cib(nodes, 2).replace("<constraints/>", &constraints))
}

fn held(term: u64, until: Duration) -> Held {
    Held { ticket: "t".to_owned(), term, until, rest: Duration::from_secs(1), rho_ppm: 10_000 }
}

/// A process on this machine holds the ticket; returns when its time is over, ms.
fn hold(site: &mut World, machine: usize, term: u64) -> u64 {
    let until = Duration::from_nanos(site.now) + Duration::from_millis(TIME);
    site.input(machine, Input::Hold { number: 900, held: held(term, until) });
    site.now / 1_000_000 + TIME
}

#[test]
fn what_a_ticket_allows_ends_everywhere_when_nobody_prolongs_it() {
    let mut site = with_ticket(3);
    site.settle(20_000);
    assert_eq!(site.place("r1"), None, "nobody has the ticket");
    for _ in 0..20 {
        hold(&mut site, 0, 7);
        site.run_for(RENEWAL);
    }
    let place = site.place("r1").expect("it runs under the ticket");
    // Another machine goes on to hold it, and the first one dies with all that it knew.
    let holder = (0..3).find(|n| *n != place).unwrap();
    for _ in 0..20 {
        hold(&mut site, holder, 7);
        site.run_for(RENEWAL);
    }
    assert_eq!(site.place("r1"), Some(place), "{:#?}", site.log);
    let over = hold(&mut site, holder, 7);
    site.power_off(holder);
    site.run_for(TIME / 2);
    assert_eq!(site.place("r1"), Some(place), "there is time left: {:#?}", site.log);
    site.run_for(TIME / 2 + ENDS);
    assert!(site.now / 1_000_000 >= over && site.place("r1").is_none(), "{:#?}", site.log);
}

#[test]
fn a_ticket_is_given_back_when_nothing_runs_under_it_whoever_coordinates() {
    for dies in [false, true] {
        let mut site = with_ticket(4);
        site.settle(20_000);
        let coordinator = site.coordinator().unwrap();
        let holder = (0..4).find(|n| *n != coordinator).unwrap();
        for _ in 0..10 {
            hold(&mut site, holder, 3);
            site.run_for(RENEWAL);
        }
        assert!(site.place("r1").is_some(), "{:#?}", site.log);
        // Somebody who has not heard of this term is too late to end it.
        site.input(holder, Input::Release { number: 4, ticket: "t".to_owned(), term: Some(2) });
        assert_eq!(site.answers[&4], Ok(()));
        site.run_for(300);
        assert!(site.place("r1").is_some(), "{:#?}", site.log);
        hold(&mut site, holder, 3);
        site.input(holder, Input::Release { number: 5, ticket: "t".to_owned(), term: Some(3) });
        if dies {
            site.run_for(2);
            site.power_off(coordinator);
        }
        let mut waited = 0;
        while !site.answers.contains_key(&5) {
            site.run_for(10);
            waited += 10;
            assert!(waited < 10_000, "{:#?}", site.log);
        }
        assert_eq!((site.answers[&5].clone(), site.place("r1")), (Ok(()), None), "{:#?}", site.log);
        site.input(holder, Input::Release { number: 6, ticket: "t".to_owned(), term: None });
        site.run_for(2_000);
        assert_eq!(site.answers[&6], Ok(()), "what is over is over");
        site.input(holder, Input::Hold { number: 7, held: held(2, Duration::MAX) });
        assert!(site.answers[&7].clone().unwrap_err().to_string().contains("term 2 is over"));

        // Somebody grants it by hand: that is for no time.
        let (ticket, attribute) = ("t".to_owned(), "granted".to_owned());
        let grant = Change::Ticket { ticket, attribute, value: Some("true".to_owned()) };
        site.input(holder, Input::Status { number: 8, changes: vec![grant] });
        site.run_for(2 * TIME);
        assert!(site.place("r1").is_some(), "{:#?} {:#?}", site.log, site.alarms);
    }
}

#[test]
fn a_cleanup_before_a_release_does_not_free_the_ticket_while_its_resource_runs() {
    // The release comes before, during and after the probe.
    for (pause, cut) in [(0, false), (4, false), (12, false), (60, false), (0, true)] {
        let mut site = with_ticket(3);
        site.settle(20_000);
        site.grant("t", true);
        site.run_for(1_000);
        let place = site.place("r1").unwrap();
        let other = (place + 1) % 3;
        site.cut(&[place], cut);
        let (node, rsc, instance) = (format!("n{}", place + 1), "r1".into(), "r1".into());
        let changes = vec![Change::Forget { node, rsc, instance }];
        site.input(other, Input::Status { number: 1, changes });
        site.run_for(pause);
        site.input(other, Input::Release { number: 2, ticket: "t".to_owned(), term: None });
        let answered = (0..10_000).find_map(|_| {
            site.run_for(1);
            site.answers.get(&2).cloned()
        });
        let found = (answered, site.place("r1"));
        assert_eq!(found, (Some(Ok(())), None), "{pause} ms, cut: {cut}: {:#?}", site.log);
    }
}

#[test]
fn a_patch_grants_no_ticket() {
    let mut site = with_ticket(3);
    site.settle(20_000);
    let granted = r#"<tickets><ticket_state id="t" granted="true"/></tickets></status>"#;
    let text = replacing(&site.text(0), "</status>", granted);
    site.input(0, Input::Patch { number: 1, text });
    site.run_for(100);
    assert!(site.answers[&1].is_err() && !site.text(1).contains("granted"), "{:?}", site.answers);
}

/// Machines die and are cut off while one of them holds the ticket; nothing outlives its time.
/// Whether anything ran at all.
fn timed(seed: u64) -> bool {
    let mut random = Random::new(seed);
    let mut site = with_ticket(5);
    site.settle(20_000);
    let (mut holder, mut over, mut ran) = (0, 0, false);
    for round in 0..80 {
        match random.index(12) {
            0 => holder = random.index(5),
            1 => site.power_off(random.index(5)),
            2 => (0..5).for_each(|n| site.power_on(n)),
            3 => {
                let some = [random.index(5), random.index(5)];
                site.cut(&some, true);
            }
            4 => (0..5).for_each(|n| site.cut(&[n], false)),
            _ => {}
        }
        if round % 20 < 14 {
            over = over.max(hold(&mut site, holder, 1 + round / 20));
        }
        for _ in 0..10 {
            site.run_for(RENEWAL / 10);
            let now = site.now / 1_000_000;
            ran |= site.place("r1").is_some();
            let late = site.place("r1").is_some() && now > over + ENDS;
            assert!(!late, "r1 runs {} ms after its time\n{:#?}", now - over, site.log);
        }
    }
    ran
}

/// Kills, cuts and changes at random; then everything that was acknowledged is there, once.
fn trial(seed: u64) {
    let mut random = Random::new(seed);
    let mut site = World::new(5, 4);
    site.settle(20_000);
    for number in 0..12 {
        match random.index(6) {
            // Three of five at a time: all but a majority.
            0 => {
                let first = random.index(5);
                (0..3).for_each(|n| site.power_off((first + n) % 5));
                site.run_for(200 + random.below(3_000));
                (0..5).for_each(|n| site.power_on(n));
            }
            1 => {
                let victim = random.index(5);
                site.power_off(victim);
                site.run_for(random.below(2_500));
                site.power_on(victim);
            }
            2 => {
                let some: Vec<usize> = (0..=random.index(2)).map(|_| random.index(5)).collect();
                site.cut(&some, true);
                // Who is cut off does not know it at once, and goes on changing things.
                site.run_for(random.below(1_000));
                let text = adding(&site.text(some[0]), &format!("x{number}"));
                site.input(some[0], Input::Patch { number, text });
                site.run_for(random.below(4_000));
                site.cut(&some, false);
            }
            3 => site.end_agent(random.index(5)),
            _ => {
                let node = random.index(5);
                let text = adding(&site.text(node), &format!("x{number}"));
                site.input(node, Input::Patch { number, text });
            }
        }
        site.run_for(random.below(1_000));
    }
    (0..5).for_each(|n| site.power_on(n));
    site.settle(60_000);
    let text = site.text(0);
    for (number, answer) in &site.answers {
        let kept = text.contains(&format!("id=\"x{number}\""));
        assert!(answer.is_err() || kept, "x{number} was acknowledged and is lost: {:#?}", site.log);
    }
    assert!(!site.alarms.iter().any(|a| a.contains("differs")), "{:?}", site.alarms);
}

/// More of them: `TIERCE_SEEDS=1..1000`.
#[test]
fn whatever_is_killed_and_cut_nothing_runs_twice_and_nothing_acknowledged_is_lost() {
    let range = std::env::var("TIERCE_SEEDS").unwrap_or_else(|_| "1..40".to_owned());
    let (from, to) = range.split_once("..").expect("TIERCE_SEEDS is A..B");
    let seeds = from.parse::<u64>().unwrap()..to.parse().unwrap();
    let (all, mut ran) = (seeds.end - seeds.start, 0);
    for seed in seeds {
        let run = std::panic::catch_unwind(|| {
            trial(seed);
            timed(seed)
        });
        match run {
            Ok(something) => ran += u64::from(something),
            Err(panic) => {
                eprintln!(
                    "again: TIERCE_SEEDS={seed}..{} cargo test -p tierce-coordinator",
                    seed + 1
                );
                std::panic::resume_unwind(panic);
            }
        }
    }
    assert!(ran * 10 >= all * 9, "runs in which nothing runs say nothing: {ran} of {all}");
}

#[test]
fn a_resource_moves_only_from_the_node_that_is_restarted() {
    // What a new site has: without it, resources move for balance.
    let sticky = r#"<constraints/><rsc_defaults><meta_attributes id="d">
        <nvpair id="d1" name="resource-stickiness" value="1"/></meta_attributes></rsc_defaults>"#;
    let disk = cib(3, 1).replace("<constraints/>", sticky);
    for pause in [100, 200, 300, 500, 1_000, 3_000] {
        let mut site = World::with(3, &disk);
        site.settle(20_000);
        for n in [0, 1, 2, 0, 1, 2, 2, 1, 0] {
            let (place, begun) = (site.place("r1"), site.log.len());
            site.restart(n);
            site.run_for(pause);
            let stops = site.log[begun..].iter().filter(|line| line.contains("stop r1")).count();
            let moves = usize::from(place == Some(n));
            assert_eq!(stops, moves, "{pause} ms: {:#?}", &site.log[begun..]);
        }
    }
}
