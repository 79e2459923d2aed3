//! What a lease survives (S3), and what it must not survive (R15).

use tierce_ticket::command::Command;
use tierce_ticket::entry::{FailoverMode, SiteState};
use tierce_ticket::limits::MAX_INFLIGHT_APPENDS;
use tierce_ticket::member::Input;
use tierce_ticket::message::Message;
use tierce_ticket::timing::Timing;

use super::WEB_TICKET;
use crate::{World, log_tail, member_name, ticket_name};

fn assert_undisturbed(w: &mut World, ms: u64) {
    let has_stopped = w.run_until(ms, |w| w.site_running_ticket(WEB_TICKET) != Some("a"));
    assert!(!has_stopped, "the service has stopped\n{}", log_tail(&w.log));
}

fn assert_moves(w: &mut World) {
    let has_moved = w.run_until(4_000, |w| w.site_running_ticket(WEB_TICKET) == Some("b"));
    assert!(has_moved, "the service has not moved\n{}", log_tail(&w.log));
}

fn harmless_command() -> Command {
    Command::DeclareSite { site: member_name("b"), state: SiteState::Normal, note: String::new() }
}

fn fill_append_window(w: &mut World) {
    for _ in 0..2 * MAX_INFLIGHT_APPENDS {
        w.submit_command(1, harmless_command());
        assert_undisturbed(w, 2);
    }
}

/// Each set of disks stalls under pending entries, a longer T, and reconnects that lose a hello.
pub(super) fn stalled_disks_end_no_lease() {
    for seed in 0..24 {
        let mut w = World::with_running_ticket(seed, 2, 1, FailoverMode::Auto);
        let stalled: Vec<usize> = (0..3).filter(|node| (seed >> node) & 1 == 1).collect();
        for node in &stalled {
            w.stall_disk(*node, 8_000);
        }
        fill_append_window(&mut w);
        let promise = w.timing.promise * 2;
        w.submit_command(1, Command::SetTiming(Timing { promise, ..w.timing }));
        assert_undisturbed(&mut w, 2_000);
        for node in &stalled {
            w.step_member(*node, Input::DiskStalled(true));
        }
        for peer in [1, 2] {
            w.step_member(peer, Input::PeerUp(member_name("a")));
            w.intercept_messages((peer, 0), |message| matches!(message, Message::Hello(_)));
            w.step_member(0, Input::PeerUp(w.nodes[peer].name.clone()));
        }
        for expected_count in [stalled.len(), 0] {
            assert_undisturbed(&mut w, 6_000);
            let known = [0, 1, 2].map(|node| {
                w.nodes[node].member.as_ref().map(|m| m.stalled_disks(w.local_time(node)).len())
            });
            assert_eq!(known, [Some(expected_count); 3], "seed {seed}");
            for node in &stalled {
                w.step_member(*node, Input::DiskStalled(false));
            }
        }
        w.power_off(0);
        assert_moves(&mut w);
    }
}

pub(super) fn stalled_holder_hands_over() {
    let mut has_led = false;
    for seed in 0..10 {
        let mut w = World::with_running_ticket(seed, 2, 1, FailoverMode::Auto);
        has_led |= w.leader() == Some(0);
        w.stall_disk(0, 3_600_000);
        fill_append_window(&mut w);
        w.step_member(0, Input::DiskStalled(true));
        assert_undisturbed(&mut w, 3_000);
        // More entries than one append carries.
        for _ in 0..100 {
            w.execute_command_ok(1, harmless_command());
        }
        let (name, to) = (ticket_name("web"), member_name("b"));
        let term = w.nodes[0].running_services[&WEB_TICKET].term;
        w.execute_command_ok(
            0,
            Command::HandOver { name, term, to, force: false, note: String::new() },
        );
        assert_moves(&mut w);
    }
    assert!(has_led, "no seed made the holder the leader");
}

pub(super) fn short_main_loop_stall_stops_nothing() {
    let mut w = World::with_running_ticket(1, 2, 1, FailoverMode::Auto);
    let budget = w.timing.max_tolerated_outage(w.timing.stop_budget).as_millis() as u64;
    for phase in 0..20 {
        w.nodes[0].is_runner_hung = true;
        assert_undisturbed(&mut w, budget);
        w.nodes[0].is_runner_hung = false;
        assert_undisturbed(&mut w, 1_000 + phase);
    }
}

/// The node process of a site of nodes hangs, so the agent's time to act is not extended.
pub(super) fn inactive_node_stops_renewing() {
    let mut w = World::with_running_ticket(1, 2, 1, FailoverMode::Auto);
    w.step_member(0, Input::ActiveUntil(w.local_time(0).holder));
    assert_moves(&mut w);
}
