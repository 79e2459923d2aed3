//! A machine keeps its services within the lease. `TIERCE_SEEDS` asks for more seeds.

use std::panic::catch_unwind;

use tierce_sim::site::{Case, Coverage, run};

#[test]
fn runner_and_guard_end_difficult_services_in_time_and_do_no_harm() {
    let seeds = std::env::var("TIERCE_SEEDS").map_or(3_000, |seeds| seeds.parse().unwrap());
    let mut seeds_with = Coverage::new();
    for seed in 1..=seeds {
        let coverage = catch_unwind(|| run(seed, false)).unwrap_or_else(|_| {
            println!("seed {seed}:");
            run(seed, true)
        });
        for case in coverage.into_keys() {
            *seeds_with.entry(case).or_default() += 1;
        }
    }
    println!("{seeds_with:#?}");
    for case in Case::ALL {
        assert!(seeds_with.get(case) >= Some(&(seeds / 500)), "too few seeds reach {case:?}");
    }
}
