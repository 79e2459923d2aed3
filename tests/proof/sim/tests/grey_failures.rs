//! The rules G1 to G3. `TIERCE_SEEDS` sets the number of seeds for the random faults.

use std::time::Duration;

use tierce_sim::grey_failures::{
    GreyCluster, HANDOVER_DELAY, MAX_UPLINK_DETECTION_SECS, PROBE_TIMING, SiteFaults,
};
use tierce_sim::ticket_name;
use tierce_ticket::command::Command;

const HEALTHY: SiteFaults = SiteFaults {
    is_uplink_down: false,
    is_service_broken: false,
    is_route_refused: false,
    is_blind: false,
};
const UPLINK_DOWN: SiteFaults = SiteFaults { is_uplink_down: true, ..HEALTHY };
const SERVICE_BROKEN: SiteFaults = SiteFaults { is_service_broken: true, ..HEALTHY };
const ROUTE_REFUSED: SiteFaults = SiteFaults { is_route_refused: true, ..HEALTHY };
const BLIND: SiteFaults = SiteFaults { is_blind: true, ..HEALTHY };

fn secs(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// The bound that `tierce tickets show` gives, plus the move itself.
fn max_outage(cluster: &GreyCluster) -> Duration {
    let detection = secs(MAX_UPLINK_DETECTION_SECS).max(PROBE_TIMING.max_detection_time());
    detection + HANDOVER_DELAY + secs(3) + cluster.world.timing.stop_budget + secs(1)
}

#[test]
fn holder_that_cannot_serve_hands_over_within_the_bound() {
    for (seed, faults) in (0..).zip([UPLINK_DOWN, SERVICE_BROKEN].repeat(2)) {
        let mut cluster = GreyCluster::new(seed, 2);
        cluster.set_faults(0, faults);
        assert!(cluster.run_until(max_outage(&cluster), GreyCluster::is_served), "{faults:?}");
        cluster.set_faults(0, HEALTHY);
        cluster.run_for(secs(45));
        assert!(!cluster.has_finding());
        let report_count = cluster.report_count;
        cluster.run_for(secs(20));
        assert_eq!((cluster.move_count, cluster.report_count), (1, report_count));
        // The first site counts as fit again, without a command.
        cluster.set_faults(1, faults);
        assert!(cluster.run_until(max_outage(&cluster), GreyCluster::is_served), "{faults:?}");
    }
}

#[test]
fn hold_and_unfit_standby_keep_the_service_running() {
    let mut cluster = GreyCluster::new(1, 2);
    cluster.world.require_availability();
    let name = ticket_name("web");
    cluster.world.execute_command_ok(0, Command::Hold { name: name.clone(), note: String::new() });
    cluster.set_faults(0, SERVICE_BROKEN);
    cluster.run_for(secs(40));
    cluster.set_faults(1, UPLINK_DOWN);
    cluster.run_for(secs(MAX_UPLINK_DETECTION_SECS + 2));
    cluster.world.execute_command_ok(0, Command::Resume { name });
    cluster.run_for(secs(40));
}

/// The sites notice both the beginning and the end of the fault at different times.
#[test]
fn shared_loss_of_the_uplink_moves_nothing() {
    let mut cluster = GreyCluster::new(2, 2);
    cluster.world.require_availability();
    for faults in [UPLINK_DOWN, HEALTHY].repeat(8) {
        (0..2).for_each(|site| cluster.set_faults(site, faults));
        cluster.run_for(secs(25));
    }
}

#[test]
fn shared_fault_that_no_standby_can_see_tries_each_site_once() {
    for site_count in [2, 3] {
        let mut cluster = GreyCluster::new(3, site_count);
        (0..site_count).for_each(|site| cluster.set_faults(site, SERVICE_BROKEN));
        cluster.run_for(secs(300));
        assert_eq!(cluster.move_count as usize, site_count - 1);
        assert!(cluster.running_site().is_some() && cluster.has_finding());
    }
}

#[test]
fn remote_probes_move_the_ticket_only_on_request_and_if_all_fail() {
    let mut cluster = GreyCluster::new(4, 3);
    cluster.set_faults(0, ROUTE_REFUSED);
    assert!(cluster.run_until(PROBE_TIMING.max_detection_time(), GreyCluster::has_finding));
    cluster.run_for(secs(40));
    cluster.set_faults(0, HEALTHY);
    assert!(cluster.run_until(secs(6), |cluster| !cluster.has_finding()));
    cluster.moves_on_remote_probes = true;
    cluster.set_faults(1, BLIND);
    cluster.run_for(secs(40));
    assert_eq!((cluster.move_count, cluster.has_finding()), (0, true));
    cluster.set_faults(0, ROUTE_REFUSED);
    assert!(cluster.run_until(max_outage(&cluster), GreyCluster::is_served));
}

/// The worst case: the fault follows the ticket. Each site's backoff doubles from 20 s, so ten
/// minutes allow for four moves by each site and a fifth that has begun. Without it, there are 30.
#[test]
fn each_move_that_does_not_help_delays_the_next() {
    let mut cluster = GreyCluster::new(5, 2);
    for _ in 0..600 {
        if let Some(site) = cluster.running_site() {
            cluster.set_faults(site, UPLINK_DOWN);
            cluster.set_faults(1 - site, HEALTHY);
        }
        cluster.run_for(secs(1));
    }
    assert!((6..=10).contains(&cluster.move_count), "{} moves", cluster.move_count);
}

#[test]
fn random_faults_never_move_a_service_that_clients_reach() {
    let seeds = std::env::var("TIERCE_SEEDS").map_or(3, |seeds| seeds.parse().unwrap());
    let mut move_count = 0;
    for seed in 0..seeds {
        let site_count = 2 + seed % 2;
        let mut cluster = GreyCluster::new(seed, site_count as usize);
        let mut unexplained_secs = 0;
        for _ in 0..30 {
            let rng = &mut cluster.world.rng;
            let choices = [HEALTHY, HEALTHY, UPLINK_DOWN, SERVICE_BROKEN, ROUTE_REFUSED, BLIND];
            let (site, faults) = (rng.below(site_count), choices[rng.below(6) as usize]);
            let duration = 1 + rng.below(30);
            cluster.set_faults(site as usize, faults);
            for _ in 0..duration {
                cluster.run_for(secs(1));
                let is_explained = cluster.is_served() || cluster.has_finding();
                unexplained_secs = if is_explained { 0 } else { unexplained_secs + 1 };
                assert!(unexplained_secs < 30, "seed {seed}: status hides an outage");
            }
        }
        (0..site_count).for_each(|site| cluster.set_faults(site as usize, HEALTHY));
        cluster.run_for(secs(30));
        assert!(cluster.is_served() && !cluster.has_finding(), "seed {seed}");
        assert_eq!(cluster.needless_move_count, 0, "seed {seed}");
        move_count += cluster.move_count;
    }
    assert!(move_count > 0, "the faults are too mild");
}
