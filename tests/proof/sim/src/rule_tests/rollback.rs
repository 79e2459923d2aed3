//! Scripted tests for stores that were wiped or rolled back (R5a to R5d).

use std::time::Duration;

use tierce_ticket::command::Command;
use tierce_ticket::configuration::Role;
use tierce_ticket::durable::StoreProgress;
use tierce_ticket::entry::{FailoverMode, FenceTarget};
use tierce_ticket::ids::{SessionId, StoreId};
use tierce_ticket::member::{Alarm, Input, Member, Participation};
use tierce_ticket::message::{Envelope, Message};
use tierce_ticket::signature::Signature;

use crate::{NANOS_PER_MS, World, log_tail, member_name, ticket_name};

/// Restores a backup while the voter is powered off, so only its peers can detect the rollback.
pub(super) fn rolled_back_store_stays_excluded_across_restarts() {
    let mut w = World::with_running_ticket(18, 2, 1, FailoverMode::Auto);
    w.run_for_ms(100);
    let backup = w.backup_store(2);
    w.execute_command_ok(0, Command::Hold { name: ticket_name("web"), note: "x".to_owned() });
    w.run_for_ms(2_000);
    w.power_off(2);
    w.restore_store(2, backup);
    for n in 0..6 {
        w.start_member(2);
        w.run_for_ms(1_500);
        let participation = w.nodes[2].member.as_ref().map(Member::participation);
        assert!(
            matches!(participation, Some(Participation::OutOfService(_))),
            "start {n}\n{}",
            log_tail(&w.log)
        );
        w.crash_member(2);
        // Restart a peer too. The excluded voter must not record that restart, because new records
        // would let its store's counters catch up and hide the rollback.
        w.crash_member(n % 2);
        w.start_member(n % 2);
    }
}

/// Only site b can detect that the arbitrator's store was rolled back. Once site b has told the
/// arbitrator so, the arbitrator must stay excluded, even if it restarts while site b is down.
pub(super) fn detected_rollback_is_persisted() {
    let mut w = World::with_running_ticket(19, 2, 1, FailoverMode::Auto);
    w.run_for_ms(100);
    let backup = w.backup_store(2);
    // With site a down, only site b observes the store's later writes.
    w.power_off(0);
    w.run_for_ms(3_000);
    w.execute_command_ok(1, Command::Hold { name: ticket_name("web"), note: "x".to_owned() });
    w.power_off(2);
    w.restore_store(2, backup);
    w.start_member(2);
    let is_excluded = |w: &World| {
        let participation = w.nodes[2].member.as_ref().map(Member::participation);
        matches!(participation, Some(Participation::OutOfService(Alarm::StoreRolledBack { .. })))
    };
    assert!(w.run_until(3_000, is_excluded), "{}", log_tail(&w.log));
    w.run_for_ms(100);
    // Restart the voter without site b.
    w.power_off(2);
    w.power_off(1);
    w.start_member(0);
    w.start_member(2);
    w.run_for_ms(3 * w.timing.promise.as_millis() as u64);
    assert!(is_excluded(&w), "the rolled-back voter is active again\n{}", log_tail(&w.log));
}

/// Calls `after_event` after each simulation event while the admission is pending.
fn wipe_and_readmit_arbitrator(w: &mut World, mut after_event: impl FnMut(&mut World)) {
    let identity = |w: &World| w.nodes[2].member.as_ref().and_then(Member::cluster_and_member_id);
    let old = identity(w).expect("the member is a voter");
    w.crash_member(2);
    w.wipe_store(2);
    w.start_member(2);
    w.run_for_ms(1_000);
    let admit = Command::Admit {
        name: member_name("y"),
        role: Role::Arbitrator,
        store: StoreId::default(),
        addresses: vec!["y:1".to_owned()],
    };
    let request = w.submit_command(0, admit);
    while !w.nodes[0].command_outcomes.contains_key(&request) {
        assert!(w.run_next_event(w.now + 20_000_000_000), "{}", log_tail(&w.log));
        after_event(w);
    }
    w.run_for_ms(2_000);
    assert!(identity(w).is_some_and(|new| new.1 > old.1), "{}", log_tail(&w.log));
}

/// The arbitrator's hello messages are dropped while it is readmitted. Its peers must still track
/// the counters of its new store, or they would miss the rollback.
pub(super) fn rollback_of_newly_admitted_store_is_detected() {
    let mut w = World::with_running_ticket(33, 2, 1, FailoverMode::Auto);
    wipe_and_readmit_arbitrator(&mut w, |w| {
        for site in [0, 1] {
            w.intercept_messages((2, site), |m| matches!(m, Message::Hello(_)));
        }
    });
    let backup = w.backup_store(2);
    w.execute_command_ok(0, Command::Hold { name: ticket_name("web"), note: "x".to_owned() });
    w.run_for_ms(100);
    w.power_off(2);
    w.restore_store(2, backup);
    w.start_member(2);
    w.run_for_ms(3_000);
    let participation = w.nodes[2].member.as_ref().map(Member::participation);
    assert!(
        matches!(participation, Some(Participation::OutOfService(_))),
        "{participation:?}\n{}",
        log_tail(&w.log)
    );
}

/// A delayed message from a voter's previous store carries a high record count. The replacement
/// store has fewer records, but the peers must not conclude that it was rolled back.
pub(super) fn late_message_from_wiped_store_causes_no_exclusion() {
    let mut w = World::with_running_ticket(20, 2, 1, FailoverMode::Auto);
    let identity = w.nodes[2].member.as_ref().and_then(Member::cluster_and_member_id);
    let (cluster, old) = identity.expect("the member is a voter");
    wipe_and_readmit_arbitrator(&mut w, |_| {});
    let target = FenceTarget::Session(SessionId(1));
    let message = Message::FencePending { target, remaining: Duration::from_millis(0) };
    for i in [0, 1] {
        let message = message.clone();
        let envelope = Envelope {
            cluster,
            from: old,
            age: StoreProgress { open_count: 1, record_count: 1_000_000 },
            age_signature: Signature::default(),
            message,
        };
        w.step_member(i, Input::Received { from: member_name("y"), envelope });
    }
    w.crash_member(2);
    w.start_member(2);
    assert!(w.run_until(5_000, World::all_members_active), "{}", log_tail(&w.log));
}

/// All hello messages from the arbitrator to site b are lost for a second. Site b must request
/// another, because without one it does not track the store counters that reveal a rollback.
pub(super) fn rollback_is_detected_after_lost_hello() {
    let mut w = World::with_running_ticket(34, 2, 1, FailoverMode::Auto);
    w.crash_member(1);
    w.start_member(1);
    let deadline = w.now + 1_000 * NANOS_PER_MS;
    while w.now < deadline {
        w.intercept_messages((2, 1), |m| matches!(m, Message::Hello(_)));
        w.run_next_event(deadline);
    }
    let backup = w.backup_store(2);
    w.execute_command_ok(0, Command::Hold { name: ticket_name("web"), note: "x".to_owned() });
    w.run_for_ms(1_000);
    // Leave site b as the only member that can detect the rollback.
    w.power_off(0);
    w.power_off(2);
    w.restore_store(2, backup);
    w.start_member(2);
    w.run_for_ms(3 * w.timing.promise.as_millis() as u64);
    let participation = w.nodes[2].member.as_ref().map(Member::participation);
    assert!(
        matches!(participation, Some(Participation::OutOfService(_))),
        "{participation:?}\n{}",
        log_tail(&w.log)
    );
}
