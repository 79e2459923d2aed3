//! Runs as many random fault plans as fit into an ordinary test run. `tests/run sim` runs more.

use tierce_sim::plan::{SimConfig, generate_plan};
use tierce_sim::shrink::shrink_plan;
use tierce_sim::simulation::run_plan;

/// The repairs that follow the faults do not count towards this number.
const FAULTS_PER_PLAN: usize = 80;

/// `TIERCE_SEEDS` sets the number of seeds. `tests/run proof` runs more and longer plans.
#[test]
fn random_faults_preserve_safety_and_liveness() {
    let seed_count = std::env::var("TIERCE_SEEDS").ok().and_then(|s| s.parse().ok());
    let seed_count = seed_count.unwrap_or(20);
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get) as u64;
    let failures: Vec<String> = std::thread::scope(|s| {
        let jobs: Vec<_> = (0..cores)
            .map(|j| {
                s.spawn(move || {
                    (1..=seed_count)
                        .filter(|n| n % cores == j)
                        .find_map(|n| failure_report_for_seed(n, FAULTS_PER_PLAN))
                })
            })
            .collect();
        jobs.into_iter().filter_map(|j| j.join().expect("runs catch their panics")).collect()
    });
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

/// These seeds exposed a bug in the fault injector. It counted a member as recovered although the
/// admission was uncommitted, or a stopped peer's log still held a removal of that member. The
/// injector then destroyed another store, which cost the cluster its quorum.
#[test]
fn fault_plans_never_destroy_committed_majority() {
    for seed in [10_028_776, 10_058_142] {
        assert_eq!(failure_report_for_seed(seed, 160), None);
    }
}

fn failure_report_for_seed(seed: u64, faults: usize) -> Option<String> {
    let plan = generate_plan(seed, &SimConfig::from_seed(seed), faults);
    let failure = run_plan(seed, &plan, false).err()?;
    let (plan, failure) = shrink_plan(seed, &plan, &failure);
    let lines = plan.iter().map(|(at, fault)| format!("  {at:>8} ms {fault:?}"));
    let lines: Vec<String> = lines.collect();
    Some(format!(
        "seed {seed}: {}\nreproduce: tests/run sim --seed {seed} --faults {faults}\n{}",
        failure.message,
        lines.join("\n")
    ))
}

#[test]
fn forged_entries_from_leader_violate_no_invariant() {
    let forged = |seed| {
        let config = SimConfig::from_seed(seed);
        let plan = tierce_sim::byzantine::add_byzantine_faults(
            seed,
            &config,
            generate_plan(seed, &config, 20),
        );
        let stats =
            run_plan(seed, &plan, false).unwrap_or_else(|e| panic!("seed {seed}: {}", e.message));
        stats.faults_by_kind.contains_key("forged-entry")
    };
    assert!((1..30).any(forged));
}
