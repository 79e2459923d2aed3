//! Scripted tests for the timing inequalities, and for the times at which a holder renews.

use tierce_ticket::delegation::{DelegatedLease, DelegationResponse};
use tierce_ticket::ids::Term;
use tierce_ticket::member::Input;
use tierce_ticket::time::HolderTime;
use tierce_ticket::timing::{Profile, Timing};

use super::WEB_TICKET;
use crate::availability::TolerableFault;
use crate::network::Network;
use crate::node::StopDuration;
use crate::{NANOS_PER_MS, World, log_tail};

/// Starts a cluster with the ticket running at site a. Returns `None` if `timing` is invalid.
fn cluster_with_timing(timing: Timing, seed: u64) -> Option<World> {
    timing.validate().ok()?;
    let mut w = World::new_stopped(seed, 2, 1, timing, Network::healthy((1, 3)));
    w.logging = true;
    w.start_with_running_ticket();
    Some(w)
}

fn ms(n: u64) -> std::time::Duration {
    std::time::Duration::from_millis(n)
}

/// Even if timers fire as late as the timing allows, an isolated site must stop its services before
/// the guard has to kill them. The test also passes if `Timing::validate` refuses this timing.
pub(super) fn valid_timing_leaves_time_to_stop() {
    let base = Profile::MetroFast.timing();
    let (renew_interval, rtt_max) = (ms(10), ms(5));
    let timing =
        Timing { stop_budget: ms(700), wake_up_latency: ms(150), renew_interval, rtt_max, ..base };
    for seed in 0..100 {
        let Some(mut w) = cluster_with_timing(timing, seed) else { return };
        w.nodes[0].stop_duration = StopDuration::AtBudget;
        w.max_timer_delay_ns = timing.wake_up_latency.as_nanos() as u64;
        w.isolate_node(0);
        w.run_for_ms(3_000);
        assert!(
            !w.log.contains("guard kills"),
            "the guard had to kill the service\n{}",
            log_tail(&w.log)
        );
    }
}

/// A node borrows its lease from the site's coordinator, and must give it up first. This tests the
/// worst case: the node's clock is slow and the coordinator's clock is fast, both by the maximum
/// rate error ρ.
pub(super) fn delegated_lease_expires_before_coordinator_lease() {
    let timing = Profile::MetroFast.timing();
    let rho = f64::from(timing.rho_ppm) / 1e6;
    let remaining = ms(800);
    let mut node = DelegatedLease::default();
    let requested_at = HolderTime::from_nanos(5_000 * NANOS_PER_MS);
    let seq = node.start_request(requested_at, WEB_TICKET).seq;
    node.handle_response(&timing, DelegationResponse { seq, term: Term(7), remaining });
    let (_, until) = node.unexpired_grant(requested_at).expect("time is left");
    let node_ends = until.since(requested_at).as_secs_f64() / (1.0 - rho);
    let coordinator_ends = remaining.as_secs_f64() / (1.0 + rho);
    assert!(node_ends <= coordinator_ends, "{node_ends} s, D is after {coordinator_ends} s");
}

pub(super) fn valid_timing_tolerates_lost_renewals() {
    let timing = Timing { renew_interval: ms(300), ..Profile::MetroFast.timing() };
    let Some(mut w) = cluster_with_timing(timing, 12) else { return };
    w.require_availability();
    w.sweep_phases(TolerableFault::Cut, 0, timing.renew_interval);
}

pub(super) fn cut_within_blip_budget_stops_nothing() {
    for timing in Profile::ALL.map(Profile::timing) {
        let budget = timing.max_tolerated_outage(timing.stop_budget);
        World::at_timing_limits(1, timing).sweep_phases(TolerableFault::Cut, 0, budget);
    }
}

/// The links return just after a renewal was lost. The lease must grow before any retry is due.
pub(super) fn reconnect_triggers_renewal() {
    let mut w = cluster_with_timing(Profile::Wan.timing(), 1).expect("a profile is valid");
    w.isolate_node(0);
    w.run_until_next_renewal();
    let deadline = w.nodes[0].session_deadline;
    w.heal_network();
    w.run_for(w.timing.retry_interval() / 2);
    assert!(w.nodes[0].session_deadline > deadline, "no renewal follows the reconnect");
}

/// The holder can send but not receive. Its last renewal must leave before its services stop.
pub(super) fn deaf_holder_does_not_delay_takeover() {
    let timing = Profile::Lan.timing();
    // The stop begins another W earlier, which leaves time for drift, votes and writes.
    let bound = timing.usable_lease().saturating_sub(timing.stop_budget) + timing.promise;
    for seed in 0..3 {
        let mut w = cluster_with_timing(timing, seed).expect("a profile is valid");
        for voter in [1, 2] {
            w.network.blocked_links.insert((voter, 0));
            let name = w.nodes[voter].name.clone();
            w.step_member(0, Input::PeerReachability { name, is_reachable: false });
        }
        let has_moved = |w: &World| w.site_running_ticket(WEB_TICKET) == Some("b");
        assert!(w.run_until(bound.as_millis() as u64, has_moved), "{}", log_tail(&w.log));
    }
}

pub(super) fn valid_timing_bounds_takeover_time() {
    let timing = Timing { election_timeout: ms(3_000), ..Profile::MetroFast.timing() };
    for seed in 13..18 {
        let Some(mut w) = cluster_with_timing(timing, seed) else { return };
        let failed_at = w.now;
        w.power_off(0);
        if let Some(l) = w.leader() {
            w.crash_member(l);
            w.start_member(l);
        }
        assert!(
            w.run_until(10_000, |w| w.site_running_ticket(WEB_TICKET) == Some("b")),
            "{}",
            log_tail(&w.log)
        );
        // 1,010 ms is the promise duration on the slowest clock. The rest is a margin for messages,
        // writes and timers.
        let elapsed_ms = (w.now - failed_at) / NANOS_PER_MS;
        assert!(elapsed_ms <= 1_010 + 150, "takeover took {elapsed_ms} ms\n{}", log_tail(&w.log));
    }
}
