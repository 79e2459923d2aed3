//! A machine's services must never outlive its lease. `TIERCE_SEEDS` sets the number of seeds.

use std::panic::catch_unwind;

use tierce_sim::site::{CoverageCounts, CoveragePoint, run_seed};

#[test]
fn site_simulation_holds_invariants_and_covers_all_cases() {
    let seeds = std::env::var("TIERCE_SEEDS").map_or(3_000, |seeds| seeds.parse().unwrap());
    let mut seeds_per_case = CoverageCounts::new();
    for seed in 1..=seeds {
        let coverage = catch_unwind(|| run_seed(seed, false)).unwrap_or_else(|_| {
            println!("seed {seed}:");
            run_seed(seed, true)
        });
        for case in coverage.into_keys() {
            *seeds_per_case.entry(case).or_default() += 1;
        }
    }
    println!("{seeds_per_case:#?}");
    for case in CoveragePoint::ALL {
        assert!(seeds_per_case.get(case) >= Some(&(seeds / 500)), "too few seeds reach {case:?}");
    }
}
