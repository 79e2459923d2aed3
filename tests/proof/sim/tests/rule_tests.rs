//! Runs the scripted rule tests on unmutated code. `tests/run mutants` shows that they can fail.

use tierce_sim::rule_tests;

#[test]
fn all_rule_tests_pass() {
    for test in rule_tests::RULE_TESTS {
        println!("{} ({})", test.name, test.rule_id);
        (test.run)();
    }
}
