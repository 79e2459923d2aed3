//! Tests two machines that share one root file system (docs/how-to/early-start.md). The holder
//! cannot unmount it, so only a reset of the machine frees the ticket safely.

use tierce_sim::node::StopDuration;
use tierce_sim::{World, log_tail, member_name, ticket_name};
use tierce_tests::random::Random;
use tierce_ticket::command::Command;
use tierce_ticket::entry::{FailoverMode, Note};
use tierce_ticket::ids::TicketId;

const ROOT_FILESYSTEM_TICKET: TicketId = TicketId(1);

fn shared_root_cluster(seed: u64) -> World {
    let mut w = World::with_running_ticket(seed, 2, 1, FailoverMode::Auto);
    w.nodes.iter_mut().for_each(|node| node.stop_duration = StopDuration::UntilReset);
    w
}

/// Injects a random fault in six of seven calls, and then cuts and restores the holder's power.
/// Returns whether the other machine took over. The simulator panics if both machines ever run the
/// ticket, which would mean that the root file system is mounted twice.
fn inject_fault_and_power_cycle_holder(w: &mut World, rng: &mut Random) -> bool {
    let holder =
        w.node_index(w.site_running_ticket(ROOT_FILESYSTEM_TICKET).expect("root is mounted"));
    let lease = w.timing.promise.as_millis() as u64;
    let (root, note) = (ticket_name("web"), Note::default());
    match rng.below(7) {
        0 => w.isolate_node(holder),
        1 => w.freeze_member(holder),
        2 => w.power_off(1 - holder),
        3 => w.power_off(2),
        4 => {
            w.crash_member(holder); // models one agent process replacing another
            w.run_for_ms(rng.below(lease / 2));
            w.start_member(holder);
        }
        5 => {
            w.submit_command(
                holder,
                Command::Move { name: root, to: member_name(["b", "a"][holder]), note },
            );
        }
        _ => {}
    }
    w.run_for_ms(rng.below(2 * lease));
    w.power_off(holder);
    w.run_for_ms(rng.below(2 * lease));
    w.heal_network();
    let settled = (0..60).any(|_| {
        for node in 0..3 {
            if w.nodes[node].member.is_none() {
                w.start_member(node);
            }
        }
        w.run_for_ms(lease);
        w.all_members_active() && w.site_running_ticket(ROOT_FILESYSTEM_TICKET).is_some()
    });
    assert!(settled, "nobody mounts root\n{}", log_tail(&w.log));
    !w.nodes[holder].running_services.contains_key(&ROOT_FILESYSTEM_TICKET)
}

#[test]
fn root_is_never_mounted_twice_through_a_thousand_power_cuts() {
    let mut takeovers = 0;
    for seed in 0..100 {
        let (mut w, mut rng) = (shared_root_cluster(seed), Random::new(seed));
        takeovers +=
            (0..10).filter(|_| inject_fault_and_power_cycle_holder(&mut w, &mut rng)).count();
    }
    println!("1000 power cuts, {takeovers} takeovers");
    assert!((100..900).contains(&takeovers), "both outcomes must occur");
}

#[test]
#[should_panic(expected = "EXCL")]
fn without_the_guard_root_is_mounted_twice() {
    let (mut w, mut rng) = (shared_root_cluster(1), Random::new(1));
    w.unguarded_tickets.insert(ROOT_FILESYSTEM_TICKET);
    for _ in 0..100 {
        inject_fault_and_power_cycle_holder(&mut w, &mut rng);
    }
}
