//! Model checks that are fast enough for every test run: the smallest scopes exhaustively, and each
//! mutant in its assigned scope. `tests/run model` covers the rest.

use std::time::Duration;

use tierce_model::catalog::AnyModelScope;
use tierce_model::check::{SearchOptions, SearchOrder};
use tierce_model::ledger;
use tierce_model::mutant::Mutant;
use tierce_model::scope::Scope;

/// Far above the expected run time, so that a slow machine does not fail the tests.
const SEARCH_TIMEOUT: Duration = Duration::from_mins(20);
const BREADTH_FIRST: SearchOptions = SearchOptions {
    order: SearchOrder::Breadth,
    threads: 2,
    timeout: SEARCH_TIMEOUT,
    max_states: None,
};
const DEPTH_FIRST: SearchOptions = SearchOptions { order: SearchOrder::Depth, ..BREADTH_FIRST };

/// The next test covers two more scopes.
#[test]
fn quick_scopes_have_no_violations() {
    for name in ["lapse", "pause", "restart-on-ledger", "old-views", "lending", "ledger-snapshot"] {
        let scope = AnyModelScope::find_by_name(name).expect("known scope");
        let report = scope.run_model_check(None, BREADTH_FIRST);
        println!("{}", report.format_summary());
        assert!(report.failures.is_empty(), "{}\n{:#?}", report.format_summary(), report.failures);
    }
}

/// The search merges states with equal digests. If merged states had different successors, the
/// counts would depend on which state was visited first.
#[test]
#[ignore = "takes minutes: tests/run long more-simulations"]
fn state_counts_do_not_depend_on_search_order() {
    for name in ["restart", "ledger-elections", "lapse", "pause", "restart-on-ledger"] {
        let scope = AnyModelScope::find_by_name(name).expect("known scope");
        let state_counts = [BREADTH_FIRST, DEPTH_FIRST].map(|options| {
            let report = scope.run_model_check(None, options);
            assert!(
                report.failures.is_empty(),
                "{}\n{:#?}",
                report.format_summary(),
                report.failures
            );
            (report.generated_states, report.unique_states)
        });
        assert_eq!(state_counts[0], state_counts[1], "{name}");
    }
}

#[test]
fn every_model_mutant_yields_a_counterexample() {
    let mut survived = Vec::new();
    for mutant in Mutant::ALL {
        let report = mutant.detecting_scope().run_model_check(Some(*mutant), BREADTH_FIRST);
        let violations: Vec<_> =
            report.failures.iter().filter(|(_, trace)| !trace.is_empty()).collect();
        println!(
            "{:<24} {:>9} states  {:?}",
            mutant.cli_name(),
            report.generated_states,
            violations.first().map(|b| &b.0)
        );
        if violations.is_empty() {
            survived.push(mutant.cli_name());
        }
    }
    assert!(survived.is_empty(), "not found: {survived:?}; reproduce: tierce-model --mutant NAME");
}

#[test]
fn state_digest_does_not_depend_on_absolute_time() {
    let scope = Scope::find_by_name("lapse").expect("known scope");
    for (world, shifted) in
        scope.initial_states(None).into_iter().zip(scope.initial_states_at(5_000, None))
    {
        assert_eq!(world.digest(), shifted.digest());
        let (mut world, mut shifted) = (world, shifted);
        for step in 0..200_usize {
            let mut actions = Vec::new();
            tierce_model::action::collect_enabled_actions(&scope, &world, None, &mut actions);
            if actions.is_empty() {
                break;
            }
            let action = &actions[(step * 7 + step / 3) % actions.len()];
            let next = tierce_model::action::apply_action(&scope, &world, action, None);
            let shifted_next = tierce_model::action::apply_action(&scope, &shifted, action, None);
            let (Some(a), Some(b)) = (next, shifted_next) else { continue };
            assert_eq!(a.digest(), b.digest(), "after step {step}, {action:?}");
            (world, shifted) = (a, b);
        }
    }
}

#[test]
fn ledger_digest_does_not_depend_on_absolute_time() {
    // The digest omits clocks and cumulative counters. That is sound only if two states that differ
    // just in those values also have successors with equal digests.
    for scope in ledger::scope::small_scopes() {
        let first = scope.initial_state();
        let second =
            ledger::scope::Scope::find_by_name(scope.name).expect("known scope").initial_state();
        assert_eq!(first.digest(), second.digest(), "{}", scope.name);
        let (mut cluster, mut shifted) = (first, second);
        for i in 0..shifted.nodes.len() {
            shifted.node_mut(i).advance_clock(std::time::Duration::from_hours(1));
        }
        for step in 0..200_usize {
            let mut actions = Vec::new();
            ledger::action::collect_enabled_actions(&scope, &cluster, &mut actions);
            if actions.is_empty() {
                break;
            }
            let action = &actions[(step * 7 + step / 3) % actions.len()];
            let next = ledger::action::apply_action(&scope, &cluster, action, None);
            let shifted_next = ledger::action::apply_action(&scope, &shifted, action, None);
            let (Some(a), Some(b)) = (next, shifted_next) else { continue };
            assert_eq!(a.digest(), b.digest(), "{}: after step {step}, {action:?}", scope.name);
            (cluster, shifted) = (a, b);
        }
    }
}
