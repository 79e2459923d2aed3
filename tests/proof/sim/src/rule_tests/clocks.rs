//! Scripted tests of S4: pauses in which the clock stands still, wrong rates, and new machines.

use tierce_ticket::audit::audit_window;
use tierce_ticket::entry::FailoverMode;
use tierce_ticket::member::Alarm;

use super::WEB_TICKET;
use crate::clock::Clock;
use crate::{NANOS_PER_MS, World, log_tail};

fn blip_budget_ms(w: &World) -> u64 {
    w.timing.max_tolerated_outage(w.timing.stop_budget).as_millis() as u64
}

fn has_clock_warning(w: &World) -> bool {
    w.nodes[0].alarms.iter().any(|alarm| matches!(alarm, Alarm::VoterClockDrift { .. }))
}

fn is_serving_at_a(w: &World) -> bool {
    w.nodes[0].running_services.get(&WEB_TICKET).is_some_and(|service| !service.is_stopping)
}

fn assert_serves_for(w: &mut World, duration_ms: u64) {
    let has_stopped = w.run_until(duration_ms, |w| !is_serving_at_a(w));
    assert!(!has_stopped, "S4: the service stops\n{}", log_tail(&w.log));
}

fn pause_guests(w: &mut World, guests: &[usize], duration_ms: u64) {
    for guest in guests {
        w.pause_guest(*guest);
    }
    assert_serves_for(w, duration_ms);
    for guest in guests {
        w.resume_guest(*guest);
    }
}

/// Pauses each subset of the members five times, at changing phases of the renewal period.
pub(super) fn repeated_pauses_only_warn() {
    for seed in 0..4 {
        let mut w = World::with_running_ticket(seed, 2, 1, FailoverMode::Auto);
        let pause_ms = blip_budget_ms(&w) * (seed + 1) / 4;
        for guests in [&[0][..], &[1], &[2], &[0, 1], &[0, 2], &[1, 2], &[0, 1, 2]] {
            for round in 0..5 {
                pause_guests(&mut w, guests, pause_ms);
                assert_serves_for(&mut w, 600 + 17 * round);
                assert!(!w.distrusts_clock(1), "S4: the standby is unfit after pauses");
            }
        }
        assert!(has_clock_warning(&w), "S4: no warning after a pause");
    }
}

pub(super) fn outlived_pause_leaves_whole_blip_budget() {
    let mut w = World::with_running_ticket(1, 2, 1, FailoverMode::Auto);
    let budget_ms = blip_budget_ms(&w);
    pause_guests(&mut w, &[0], 2 * budget_ms);
    assert_serves_for(&mut w, 1_000);
    w.isolate_node(0);
    assert_serves_for(&mut w, budget_ms);
    w.heal_network();
    assert_serves_for(&mut w, 1_000);
}

/// After the pause, only datagrams arrive, so the holder's ledger cannot show the end of its
/// session. The ticket is manual, because only fencing prevents an overlap after such a pause.
pub(super) fn pause_beyond_lease_stops_services() {
    for seed in 0..10 {
        let mut w = World::with_running_ticket(seed, 2, 1, FailoverMode::Manual);
        w.run_for_ms(1_000 + 11 * seed);
        w.network.datagram_only_receiver = Some(0);
        pause_guests(&mut w, &[0], 5_000);
        let one_renewal_ms = (w.timing.renew_interval + w.timing.rtt_max).as_millis() as u64;
        let has_stopped = w.run_until(one_renewal_ms, |w| !is_serving_at_a(w));
        assert!(has_stopped, "S4: the service outlasts its lease\n{}", log_tail(&w.log));
        w.network.datagram_only_receiver = None;
        w.heal_network();
        w.run_for_ms(5_000);
        assert!(w.all_members_active() && !w.distrusts_clock(0), "{}", log_tail(&w.log));
    }
}

pub(super) fn slow_clock_holds_no_ticket_until_repaired() {
    for rate_ppm in [975_000, 950_000, 800_000, 500_000] {
        let mut w = World::with_running_ticket(rate_ppm, 2, 1, FailoverMode::Auto);
        let window_ms = audit_window(&w.timing).as_millis() as u64;
        w.set_clock_rate(0, rate_ppm);
        let has_moved =
            w.run_until(3 * window_ms, |w| w.site_running_ticket(WEB_TICKET) == Some("b"));
        assert!(has_moved, "S4: a slow clock keeps its ticket\n{}", log_tail(&w.log));
        let is_trusted = |w: &World| !w.distrusts_clock(0);
        assert!(!w.run_until(3 * window_ms, is_trusted), "S4: a slow clock is trusted again");
        w.set_clock_rate(0, 1_000_000);
        assert!(!w.run_until(window_ms / 2, is_trusted), "S4: trust returns too early");
        assert!(w.run_until(window_ms, is_trusted), "S4: a repaired clock is distrusted");
        w.power_off(1);
        assert!(w.run_until(5_000, is_serving_at_a), "{}", log_tail(&w.log));
    }
}

/// Both other voters restart on machines with a longer uptime, as when a site's vote changes nodes.
pub(super) fn voters_on_new_machines_raise_no_alarm() {
    let mut w = World::with_running_ticket(2, 2, 1, FailoverMode::Auto);
    for voter in [1, 2] {
        w.crash_member(voter);
        let uptime_ns = w.nodes[voter].clock.local_time_at(w.now) + 4_000 * NANOS_PER_MS;
        w.nodes[voter].clock = Clock::new(1_000_000, uptime_ns);
        w.start_member(voter);
        assert_serves_for(&mut w, 3_000);
    }
    assert!(!has_clock_warning(&w), "S4: readings of two clocks were compared");
}
