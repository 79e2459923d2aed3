//! Runs the scripted rule tests on unmutated code. `tests/run mutants` shows that they can fail.

use tierce_sim::rule_tests;

/// `TIERCE_RULE=S4` runs only the tests of that rule.
#[test]
fn all_rule_tests_pass() {
    let prefix = std::env::var("TIERCE_RULE").unwrap_or_default();
    for test in rule_tests::RULE_TESTS.iter().filter(|test| test.rule_id.starts_with(&prefix)) {
        println!("{} ({})", test.name, test.rule_id);
        (test.run)();
    }
}
