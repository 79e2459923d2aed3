//! Checks invariants of Tierce's plans on random CIBs. These tests need no Pacemaker.

use tierce_cib::time::Moment;
use tierce_cib::xml::Document;
use tierce_scheduler::simulate::{self, SimulationRequest};
use tierce_scheduler::{Plan, PreparedCluster, schedule};

use crate::generate::{FeatureTier, random_cib};

/// Equal to the `execution-date` of the generated CIBs.
fn fixed_now() -> Moment {
    Moment::from_epoch_seconds(1_700_000_000, 0).expect("the timestamp is in range")
}

const SEEDS_PER_TIER: u64 = 200;

/// Skips CIBs that the scheduler rejects, and panics if a third or more are rejected.
fn for_each_random_plan(check: impl Fn(&str, &Plan<'_>)) {
    let mut count = 0;
    for tier in 1..=3 {
        for seed in 0..SEEDS_PER_TIER {
            let mut doc = Document::parse(random_cib(seed, FeatureTier(tier))).expect("valid XML");
            if let Ok(plan) = schedule(&mut doc, fixed_now()) {
                check(&format!("tier {tier}, seed {seed}"), &plan);
                count += 1;
            }
        }
    }
    assert!(count > SEEDS_PER_TIER * 2, "only {count} were planned");
}

#[test]
fn score_contributions_sum_to_node_score() {
    for_each_random_plan(|name, plan| {
        for resource in plan.resource_ids() {
            for node in plan.explain(resource).expect("resource is in the plan").nodes {
                assert_eq!(
                    node.sum_contributions(),
                    Some(node.score),
                    "{name}: {resource}: {node:?}"
                );
            }
        }
    });
}

#[test]
fn steps_are_numbered_after_their_dependencies() {
    for_each_random_plan(|name, plan| {
        let steps = plan.steps();
        assert_eq!(steps.len(), plan.action_count(), "{name}");
        for step in steps {
            assert!(
                step.prerequisites.iter().all(|before| *before < step.number),
                "{name}: {step:?}"
            );
        }
    });
}

#[test]
fn replanning_after_ticket_change_matches_full_schedule() {
    for tier in 1..=3 {
        for seed in 0..SEEDS_PER_TIER {
            let text = random_cib(seed, FeatureTier(tier));
            let doc = Document::parse(text.clone()).expect("valid XML");
            let mut reused = doc.clone();
            let Ok(mut prepared) = PreparedCluster::from_cib(&mut reused, fixed_now()) else {
                continue;
            };
            if prepared.plan().is_err() {
                continue;
            }
            for ticket in ["ticketA", "ticketB"] {
                for (option, granted) in [("--ticket-grant", true), ("--ticket-revoke", false)] {
                    let args =
                        ["-x", "-", "-R", "-G", "g", "-t", "2023-11-14 22:13:20Z", option, ticket];
                    let request =
                        SimulationRequest::parse(args.map(str::to_owned)).expect("known options");
                    let full = simulate::simulate_xml(text.clone(), &request, fixed_now())
                        .expect("valid CIB");
                    let state = doc
                        .root()
                        .descendants()
                        .find(|e| e.name() == "ticket_state" && e.id() == Some(ticket));
                    let is_true = |attribute| state.and_then(|s| s.attr(attribute)) == Some("true");
                    prepared.set_ticket(ticket, granted, is_true("standby"));
                    let replanned = prepared.plan().expect("replanning succeeds");
                    let name = format!("tier {tier}, seed {seed}: {option} {ticket}");
                    assert_eq!(replanned.graph_xml(), full.graph_xml, "{name}");
                    for step in replanned.release_plan(ticket).step_numbers {
                        assert!(step >= 1 && step <= replanned.action_count(), "{name}");
                    }
                    prepared.set_ticket(ticket, is_true("granted"), is_true("standby"));
                }
            }
        }
    }
}
