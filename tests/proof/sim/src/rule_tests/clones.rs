//! Rule tests for copies of a member's disk (R5e). The other members cannot tell a copy from a
//! machine that has booted, so a power cycle stands for the start of a copy.

use tierce_ticket::command::Command;
use tierce_ticket::entry::FailoverMode;
use tierce_ticket::member::{Alarm, Input, Member, Participation};

use super::WEB_TICKET;
use crate::{NANOS_PER_MS, World, log_tail, member_name, ticket_name};

fn is_active(w: &World, i: usize) -> bool {
    w.nodes[i].member.as_ref().map(Member::participation) == Some(&Participation::Active)
}

/// Replaces site a by a copy. Returns when the original's lease would end.
fn start_copy_of_holder(w: &mut World) -> u64 {
    let original = &w.nodes[0];
    let lease_end = original.clock.sim_time_at(original.session_deadline.as_nanos());
    assert!(lease_end > w.now);
    w.power_off(0);
    w.start_member(0);
    lease_end
}

/// The copy neither starts the service nor hands it over, even if its agent restarts meanwhile.
pub(super) fn copy_waits_for_the_lease_of_the_original() {
    for (restarts, moves) in [(false, false), (true, false), (false, true)] {
        let mut w = World::with_running_ticket(71, 2, 1, FailoverMode::Auto);
        assert!(w.run_until(5_000, |w| w.leader().is_some()));
        if w.leader() == Some(0) {
            w.step_member(0, Input::TransferLeadership);
        }
        w.run_for_ms(2_000);
        let lease_end = start_copy_of_holder(&mut w);
        assert!(w.run_until(5_000, World::all_members_active) && w.now < lease_end);
        if restarts {
            w.crash_member(0);
            w.start_member(0);
        }
        if moves {
            let (name, to) = (ticket_name("web"), member_name("b"));
            w.submit_command(1, Command::Move { name, to, note: String::new() });
        }
        assert!(w.run_until(10_000, |w| w.site_running_ticket(WEB_TICKET).is_some()));
        assert!(w.now >= lease_end, "R5e: the service runs twice\n{}", log_tail(&w.log));
        assert_eq!(w.site_running_ticket(WEB_TICKET), Some(if moves { "b" } else { "a" }));
    }
}

/// A fast boot costs no more than a failover, because the voters tell what is left of the lease.
pub(super) fn booted_site_waits_only_for_the_rest_of_its_lease() {
    let mut w = World::with_running_ticket(72, 2, 1, FailoverMode::Auto);
    if w.leader() == Some(0) {
        w.step_member(0, Input::TransferLeadership);
    }
    w.run_for_ms(2_000);
    let (promise_ms, failed_at) = (w.timing.promise.as_millis() as u64, w.now);
    w.power_off(0);
    w.run_for_ms(promise_ms / 2);
    w.start_member(0);
    assert!(w.run_until(10_000, |w| w.site_running_ticket(WEB_TICKET) == Some("a")));
    assert!(w.now - failed_at < promise_ms * 5 / 4 * NANOS_PER_MS, "{}", log_tail(&w.log));
}

/// A copy of a site or of the arbitrator reaches only site b. The original may have a majority with
/// the third member, so the copy must not give b another one.
pub(super) fn moved_store_waits_for_enough_voters() {
    for (moved, unreachable) in [(0, 2), (2, 0)] {
        let mut w = World::with_running_ticket(73, 2, 1, FailoverMode::Auto);
        let promise_ms = w.timing.promise.as_millis() as u64;
        w.power_off(moved);
        w.isolate_node(unreachable);
        w.nodes[moved].disk.is_from_other_machine = true;
        w.start_member(moved);
        w.run_for_ms(5 * promise_ms);
        assert!(!is_active(&w, moved), "R5e: a second majority\n{}", log_tail(&w.log));
        assert!(w.nodes[moved].alarms.contains(&Alarm::StoreOnOtherMachine));

        // The original's promises last for up to T after the last voter has dropped it.
        w.heal_network();
        w.run_for_ms(promise_ms * 9 / 10);
        assert!(!is_active(&w, moved), "{}", log_tail(&w.log));
        let serves = |w: &World| is_active(w, moved) && w.site_running_ticket(WEB_TICKET).is_some();
        assert!(w.run_until(10 * promise_ms, serves), "{}", log_tail(&w.log));
    }
}
