//! No fault within its budget stops a service, and retries cost traffic only while they can help.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use tierce_sim::World;
use tierce_sim::availability::{PHASE_COUNT, TolerableFault, run_seed};
use tierce_sim::network::Network;
use tierce_ticket::timing::{Profile, Timing};

/// Injects the fault for its whole budget: with each profile, at each member and at each phase.
fn sweep_all_profiles(fault: TolerableFault) {
    for (seed, profile) in (1..).zip(Profile::ALL) {
        println!("{profile}: {fault:?}");
        let mut w = World::at_timing_limits(seed, profile.timing());
        for node in 0..w.nodes.len() {
            w.sweep_phases(fault, node, fault.budget(&w.timing));
        }
        w.run_for(2 * w.timing.promise);
    }
}

#[test]
fn cuts_and_losses_stop_nothing() {
    sweep_all_profiles(TolerableFault::Cut);
    sweep_all_profiles(TolerableFault::InboundCut);
    sweep_all_profiles(TolerableFault::OutboundCut);
    sweep_all_profiles(TolerableFault::LossBurst);
}

#[test]
fn disk_stalls_stop_nothing() {
    sweep_all_profiles(TolerableFault::DiskStall);
}

#[test]
fn freezes_stop_nothing() {
    sweep_all_profiles(TolerableFault::Freeze);
}

#[test]
fn guest_pauses_stop_nothing() {
    sweep_all_profiles(TolerableFault::GuestPause);
}

#[test]
fn restarts_stop_nothing() {
    sweep_all_profiles(TolerableFault::Restart);
}

#[test]
fn leader_changes_stop_nothing() {
    sweep_all_profiles(TolerableFault::LeaderChange);
}

#[test]
fn blip_budget_holds_while_one_voter_is_dead() {
    for timing in Profile::ALL.map(Profile::timing) {
        let mut w = World::at_timing_limits(1, timing);
        w.power_off(1);
        for fault in [TolerableFault::Cut, TolerableFault::Freeze, TolerableFault::DiskStall] {
            w.sweep_phases(fault, 2, fault.budget(&timing));
        }
    }
}

/// This shows that the invariant can fail, and that the budget gives away at most about r.
#[test]
fn cut_slightly_beyond_blip_budget_violates_availability() {
    for timing in Profile::ALL.map(Profile::timing) {
        let excess = timing.retry_interval() + timing.renew_interval * 2 / PHASE_COUNT;
        let length = TolerableFault::Cut.budget(&timing) + excess;
        let mut w = World::at_timing_limits(1, timing);
        let sweep = AssertUnwindSafe(|| w.sweep_phases(TolerableFault::Cut, 0, length));
        let message = catch_unwind(sweep).unwrap_err().downcast::<String>().unwrap();
        assert!(message.starts_with("AVAIL"), "{message}");
    }
}

#[test]
fn blip_budget_holds_when_a_round_trip_spans_sixty_retries() {
    let timing = Timing { renew_interval: Duration::from_millis(20), ..Profile::Lan.timing() };
    assert_eq!(timing.validate(), Ok(()));
    let fault = TolerableFault::Cut;
    World::at_timing_limits(1, timing).inject_and_recover(fault, 0, fault.budget(&timing));
}

#[test]
fn holder_retries_only_while_its_lease_lacks_a_majority() {
    let mut w = World::new_stopped(1, 2, 1, Profile::Lan.timing(), Network::healthy((90, 110)));
    w.start_with_running_ticket();
    let count_renewals = |w: &mut World, periods: u32| {
        let before = w.renewals_sent_to(2);
        w.run_for(w.timing.renew_interval * periods);
        w.renewals_sent_to(2) - before
    };
    assert!(count_renewals(&mut w, 100) <= 102, "a slow link causes retries");
    w.power_off(2);
    assert!(count_renewals(&mut w, 100) <= 102, "a dead minority causes retries");
    w.isolate_node(0);
    let during_cut = count_renewals(&mut w, 10);
    assert!((38..=51).contains(&during_cut), "{during_cut} renewals in 10 periods");
    w.run_for(w.timing.promise);
    assert!(count_renewals(&mut w, 100) <= 102, "retries outlast the lease");
}

/// This seed pauses the holder's guest for 115, 66 and 207 ms within one lease (S4).
#[test]
fn unequal_pauses_in_quick_succession_are_no_wrong_rate() {
    run_seed(2370, 40).unwrap();
}
