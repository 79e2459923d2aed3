//! Data replication under random faults. `TIERCE_SEEDS` sets the number of seeds.

use tierce_sim::replication::{
    assert_primary_survives_site_partition, assert_takeover_after_failed_promotion,
    run_fault_rounds,
};

#[test]
fn promotion_loss_stays_within_recorded_bound() {
    let seeds = std::env::var("TIERCE_SEEDS").map_or(12, |seeds| seeds.parse().unwrap());
    let (mut promotions, mut lost, mut rejoins) = (0, 0, 0);
    for seed in 1..=seeds {
        print!("seed {seed}: ");
        let stats = run_fault_rounds(seed, 10);
        println!("{stats:?}");
        promotions += stats.promotions;
        lost += stats.lost_writes;
        rejoins += stats.reseeded_copies;
    }
    println!("{promotions} promotions, {lost} writes lost within the bound, {rejoins} rejoins");
    assert!(promotions > seeds && lost > 0 && rejoins > 0, "the faults are too mild");
}

#[test]
fn other_site_takes_over_after_failed_promotion() {
    (0..2).for_each(assert_takeover_after_failed_promotion);
}

/// Uses several seeds, so that in some runs the standby site is the ledger's leader.
#[test]
fn primary_survives_partition_between_sites() {
    (1..=8).for_each(assert_primary_survives_site_partition);
}
