//! Rule tests for planned restarts (S6).

use tierce_ticket::command::Command;
use tierce_ticket::entry::{FailoverMode, TicketPolicy};
use tierce_ticket::member::{Input, RestartObstacle};
use tierce_ticket::timing::Profile;

use super::WEB_TICKET;
use crate::network::Network;
use crate::{World, log_tail, member_name, permissive_ticket_policy, ticket_name};

/// Site a runs the ticket.
fn lan_cluster(seed: u64, sites: usize, arbitrators: usize) -> World {
    let timing = Profile::Lan.timing();
    let mut w = World::new_stopped(seed, sites, arbitrators, timing, Network::healthy((1, 3)));
    w.logging = true;
    w.start_all_members();
    assert!(w.run_until(20_000, World::all_members_active));
    w.run_for_ms(1_000);
    let policy = TicketPolicy {
        stop_budget: timing.stop_budget,
        ..permissive_ticket_policy(FailoverMode::Manual)
    };
    w.execute_command_ok(0, Command::SetTicket { name: ticket_name("web"), policy });
    w.execute_command_ok(0, Command::Grant { name: ticket_name("web"), to: member_name("a") });
    w.run_for_ms(7_000);
    w
}

fn check_restart(w: &World, node: usize) -> Result<(), RestartObstacle> {
    w.nodes[node].member.as_ref().expect("the member runs").check_restart(w.local_time(node))
}

/// The guard's deadline must stay so far ahead that no stop begins.
fn run_without_stop(w: &mut World, ms: u64) {
    let is_stopping = |w: &World| {
        let stop_end =
            w.local_time(0).holder + w.timing.stop_budget + w.timing.watchdog_with_drift();
        w.site_running_ticket(WEB_TICKET) != Some("a")
            || w.nodes[0].guard_deadlines.get(&WEB_TICKET).is_none_or(|end| *end <= stop_end)
    };
    assert!(!w.run_until(ms, is_stopping), "the service stops\n{}", log_tail(&w.log));
}

pub(super) fn planned_restart_stops_no_service() {
    for (sites, arbitrators) in [(1, 0), (2, 0), (2, 1), (3, 2)] {
        let mut w = lan_cluster(6, sites, arbitrators);
        let (voters, term) = (w.nodes.len(), w.nodes[0].running_services[&WEB_TICKET].term);
        for node in (0..voters).cycle().take(voters * 2) {
            assert_eq!(check_restart(&w, node), Ok(()), "{node} of {voters}");
            w.step_member(node, Input::TransferLeadership);
            run_without_stop(&mut w, 200);
            assert!(voters == 1 || w.leader().is_some_and(|leader| leader != node));
            w.crash_member(node);
            run_without_stop(&mut w, 1_000);
            w.start_member(node);
            // The odd time varies the phase of the renewal period.
            run_without_stop(&mut w, 7_037);
        }
        assert_eq!(w.nodes[0].running_services[&WEB_TICKET].term, term);
        w.crash_member(0);
        w.run_for_ms(6_000);
        assert_eq!(w.site_running_ticket(WEB_TICKET), None, "nothing runs without a lease");
    }
}

pub(super) fn restart_requires_majority_of_others() {
    let mut w = lan_cluster(7, 2, 1);
    let refusal = Err(RestartObstacle::NoMajority { responsive: 1, required: 2 });
    for (is_stalled, expected) in [(true, refusal), (false, Ok(()))] {
        w.step_member(1, Input::DiskStalled(is_stalled));
        w.run_for_ms(4_000);
        assert_eq!([0, 2].map(|node| check_restart(&w, node)), [expected; 2]);
    }
    // A frozen member keeps its connections.
    w.freeze_member(1);
    w.run_for_ms(4_000);
    for node in [0, 2] {
        let obstacle = RestartObstacle::NoMajority { responsive: 1, required: 2 };
        assert_eq!(check_restart(&w, node), Err(obstacle));
    }
    let mut pair = lan_cluster(7, 2, 0);
    pair.crash_member(1);
    assert!(check_restart(&pair, 0).is_err());

    let mut fast = World::with_running_ticket(7, 2, 1, FailoverMode::Auto);
    fast.run_for_ms(500);
    assert!(matches!(check_restart(&fast, 0), Err(RestartObstacle::BudgetTooShort(_))));
    assert_eq!(check_restart(&fast, 1), Ok(()), "a standby has no lease to lose");
}
