//! Scripted tests for rules that random faults cover poorly: a violation needs a rare situation, or
//! causes an outage rather than an overlap. Each test panics on failure, and `tests/proof/mutants`
//! uses them to detect mutants.

mod clocks;
mod clones;
mod drbd;
mod forced_revoke;
mod ledger;
mod restart;
mod rollback;
mod signatures;
mod slow_disk;
mod timing;
mod trust;

use std::time::Duration;

use tierce_ticket::command::Command;
use tierce_ticket::entry::{FailoverMode, FenceTarget};
use tierce_ticket::ids::TicketId;
use tierce_ticket::member::{Alarm, Effect, Input, Member};
use tierce_ticket::message::{Envelope, Message};
use tierce_ticket::registry::Registry;
use tierce_ticket::timing::Timing;

use crate::disk::DiskHealth;
use crate::node::StopDuration;
use crate::replication::backups;
use crate::{NANOS_PER_MS, World, log_tail, member_name, permissive_ticket_policy, ticket_name};

const WEB_TICKET: TicketId = TicketId(1);

#[derive(Clone, Copy, Debug)]
pub struct RuleTest {
    /// The key by which `tests/proof/mutants` assigns mutants to this test.
    pub name: &'static str,
    /// Usually a rule number from docs/explanation/protocol.md, such as "R5b".
    pub rule_id: &'static str,
    /// Panics if the rule is violated.
    pub run: fn(),
}

pub const RULE_TESTS: &[RuleTest] = &[
    RuleTest {
        name: "a larger T is durable before it is promised",
        rule_id: "R1",
        run: longer_promise_is_persisted_before_use,
    },
    RuleTest {
        name: "a sent fence vote survives a crash",
        rule_id: "R2",
        run: sent_fence_vote_survives_crash,
    },
    RuleTest {
        name: "a restarted voter knows the registry of its vote",
        rule_id: "R3",
        run: restarted_voter_registry_is_not_older_than_its_vote,
    },
    RuleTest {
        name: "a holder that missed a forced revoke stays stopped",
        rule_id: "R3",
        run: forced_revoke::holder_that_missed_forced_revoke_stays_stopped,
    },
    RuleTest {
        name: "a session ends after too many forced revokes",
        rule_id: "R3",
        run: forced_revoke::session_is_replaced_after_max_forced_revokes,
    },
    RuleTest {
        name: "a rolled-back store stays excluded",
        rule_id: "R5c",
        run: rollback::rolled_back_store_stays_excluded_across_restarts,
    },
    RuleTest {
        name: "a rollback after admission is detected",
        rule_id: "R5b",
        run: rollback::rollback_of_newly_admitted_store_is_detected,
    },
    RuleTest {
        name: "a detected rollback is persisted",
        rule_id: "R5d",
        run: rollback::detected_rollback_is_persisted,
    },
    RuleTest {
        name: "a late message from a wiped store is harmless",
        rule_id: "R5b",
        run: rollback::late_message_from_wiped_store_causes_no_exclusion,
    },
    RuleTest {
        name: "a lost hello is requested again",
        rule_id: "R5b",
        run: rollback::rollback_is_detected_after_lost_hello,
    },
    RuleTest {
        name: "an accusation needs evidence",
        rule_id: "R5d",
        run: trust::lying_arbitrator_cannot_exclude_a_site,
    },
    RuleTest {
        name: "a copy waits for the original's lease",
        rule_id: "R5e",
        run: clones::copy_waits_for_the_lease_of_the_original,
    },
    RuleTest {
        name: "a booted site waits only for the rest of its lease",
        rule_id: "R5e",
        run: clones::booted_site_waits_only_for_the_rest_of_its_lease,
    },
    RuleTest {
        name: "a moved store waits for enough voters",
        rule_id: "R5e",
        run: clones::moved_store_waits_for_enough_voters,
    },
    RuleTest {
        name: "a failed write ends the member",
        rule_id: "R6",
        run: write_failure_terminates_member,
    },
    RuleTest {
        name: "a leader that receives nothing steps down",
        rule_id: "R7",
        run: leader_without_inbound_traffic_steps_down,
    },
    RuleTest {
        name: "a rejoining member causes no election",
        rule_id: "R7",
        run: rejoining_member_does_not_disrupt_leader,
    },
    RuleTest {
        name: "an old entry is not committed by replica count",
        rule_id: "R7",
        run: ledger::old_term_entry_is_not_committed_by_replica_count,
    },
    RuleTest {
        name: "a second change waits for the first",
        rule_id: "R11",
        run: ledger::concurrent_voter_change_is_rejected,
    },
    RuleTest {
        name: "founding requires all members",
        rule_id: "R7",
        run: founding_requires_all_members,
    },
    RuleTest {
        name: "expiry and regrants share one entry",
        rule_id: "R10",
        run: session_expiry_and_regrants_share_one_entry,
    },
    RuleTest {
        name: "voters change one at a time, T apart",
        rule_id: "R11",
        run: voter_changes_are_one_promise_apart,
    },
    RuleTest {
        name: "an overwritten entry causes no outage",
        rule_id: "R12",
        run: overwritten_timing_entry_causes_no_outage,
    },
    RuleTest {
        name: "DRBD thaws only with the ledger's consent and a lease",
        rule_id: "B1",
        run: drbd::thaw_needs_consent_and_lease,
    },
    RuleTest {
        name: "each period alone has its own offset",
        rule_id: "B2",
        run: drbd::each_period_alone_has_its_own_offset,
    },
    RuleTest {
        name: "a disk that has not met its peer waits",
        rule_id: "B3",
        run: drbd::disk_that_has_not_met_its_peer_waits,
    },
    RuleTest {
        name: "a disk loses nothing, or all since a time",
        rule_id: "D2",
        run: drbd::loss_is_nothing_or_all_since_a_time,
    },
    RuleTest {
        name: "stalled disks end no lease",
        rule_id: "S3",
        run: slow_disk::stalled_disks_end_no_lease,
    },
    RuleTest {
        name: "a holder with a stalled disk hands over",
        rule_id: "S3",
        run: slow_disk::stalled_holder_hands_over,
    },
    RuleTest {
        name: "a short stall of the main loop stops nothing",
        rule_id: "R15",
        run: slow_disk::short_main_loop_stall_stops_nothing,
    },
    RuleTest {
        name: "a node that no longer acts stops renewing",
        rule_id: "R15",
        run: slow_disk::inactive_node_stops_renewing,
    },
    RuleTest {
        name: "a hung runner causes a takeover",
        rule_id: "R15",
        run: hung_runner_causes_takeover,
    },
    RuleTest {
        name: "a node's lease ends before its coordinator's",
        rule_id: "R16",
        run: timing::delegated_lease_expires_before_coordinator_lease,
    },
    RuleTest {
        name: "a relocated member ignores renewals on its old node",
        rule_id: "R19",
        run: relocated_member_ignores_renewals_on_old_node,
    },
    RuleTest {
        name: "a member cannot act for another site",
        rule_id: "R20",
        run: trust::member_cannot_act_for_another_site,
    },
    RuleTest {
        name: "a removed member cannot disrupt the cluster",
        rule_id: "R20",
        run: trust::removed_member_cannot_disrupt_cluster,
    },
    RuleTest {
        name: "one voter cannot report a removal",
        rule_id: "R20",
        run: trust::one_voter_cannot_report_a_removal,
    },
    RuleTest {
        name: "a forged entry has no effect",
        rule_id: "R21",
        run: signatures::forged_entry_raises_alarm_and_has_no_effect,
    },
    RuleTest {
        name: "only a site proves a power-off",
        rule_id: "R21",
        run: signatures::power_off_proof_requires_site_signature,
    },
    RuleTest {
        name: "a signature counts once",
        rule_id: "R21",
        run: signatures::replayed_signature_is_rejected,
    },
    RuleTest {
        name: "a namesake inherits nothing",
        rule_id: "R21",
        run: signatures::new_member_with_same_name_inherits_no_session,
    },
    RuleTest {
        name: "a member refuses a wrong key",
        rule_id: "R21",
        run: signatures::member_refuses_founding_with_wrong_key,
    },
    RuleTest {
        name: "a snapshot keeps the keys",
        rule_id: "R21",
        run: signatures::snapshot_without_keys_is_rejected,
    },
    RuleTest {
        name: "a planned restart stops no service",
        rule_id: "S6",
        run: restart::planned_restart_stops_no_service,
    },
    RuleTest {
        name: "a restart needs a majority of the others",
        rule_id: "S6",
        run: restart::restart_requires_majority_of_others,
    },
    RuleTest {
        name: "a restarted member learns its peers' readiness",
        rule_id: "readiness",
        run: restarted_member_learns_peer_readiness,
    },
    RuleTest {
        name: "pauses within the budget stop nothing",
        rule_id: "S4",
        run: clocks::repeated_pauses_only_warn,
    },
    RuleTest {
        name: "an outlived pause is forgotten",
        rule_id: "S4",
        run: clocks::outlived_pause_leaves_whole_blip_budget,
    },
    RuleTest {
        name: "a pause beyond the lease stops the services",
        rule_id: "S4",
        run: clocks::pause_beyond_lease_stops_services,
    },
    RuleTest {
        name: "a slow clock holds no ticket until it is repaired",
        rule_id: "S4",
        run: clocks::slow_clock_holds_no_ticket_until_repaired,
    },
    RuleTest {
        name: "another uptime is no clock fault",
        rule_id: "S4",
        run: clocks::voters_on_new_machines_raise_no_alarm,
    },
    RuleTest {
        name: "a cut within the blip budget stops nothing",
        rule_id: "S1",
        run: timing::cut_within_blip_budget_stops_nothing,
    },
    RuleTest {
        name: "a reconnect is followed by a renewal",
        rule_id: "S1",
        run: timing::reconnect_triggers_renewal,
    },
    RuleTest {
        name: "a deaf holder does not delay the takeover",
        rule_id: "S1",
        run: timing::deaf_holder_does_not_delay_takeover,
    },
    RuleTest {
        name: "an accepted configuration lets a site stop",
        rule_id: "I2",
        run: timing::valid_timing_leaves_time_to_stop,
    },
    RuleTest {
        name: "an accepted configuration survives a lost renewal",
        rule_id: "I3",
        run: timing::valid_timing_tolerates_lost_renewals,
    },
    RuleTest {
        name: "an accepted configuration takes over within T",
        rule_id: "I5",
        run: timing::valid_timing_bounds_takeover_time,
    },
    RuleTest {
        name: "a healthy synchronous database writes no records",
        rule_id: "D9",
        run: backups::healthy_database_writes_no_records,
    },
    RuleTest {
        name: "one voter tells a restart from a restore",
        rule_id: "D9",
        run: backups::one_voter_tells_a_restart_from_a_restore,
    },
    RuleTest {
        name: "a voter's old memory verifies nothing",
        rule_id: "D9",
        run: backups::old_memory_of_a_voter_verifies_nothing,
    },
    RuleTest {
        name: "a forgotten copy waits",
        rule_id: "D9",
        run: backups::forgotten_copy_waits_for_the_other_copy_or_an_operator,
    },
    RuleTest {
        name: "a copy's own log does not hide a restore",
        rule_id: "D10",
        run: backups::own_log_does_not_hide_a_restore,
    },
    RuleTest {
        name: "a standby abandons a disputed name",
        rule_id: "O4",
        run: backups::standby_abandons_a_name_that_an_impostor_uses,
    },
    RuleTest {
        name: "a promotion needs all that was acknowledged",
        rule_id: "O4",
        run: backups::promotion_needs_all_that_was_acknowledged,
    },
];

/// Two voters crash before a longer promise duration T reaches their disks, while the holder is cut
/// off and slow to stop. They restart with the old T. Had they already promised the longer one,
/// they would allow a takeover while the holder still runs.
fn longer_promise_is_persisted_before_use() {
    for seed in 0..200 {
        let mut w = World::with_running_ticket(seed, 2, 1, FailoverMode::Auto);
        let promise = w.timing.promise * 2;
        w.nodes[0].stop_duration = StopDuration::OverBudget;
        for voter in [1, 2] {
            w.nodes[voter].disk.max_latency_ns = 2_000 * NANOS_PER_MS;
        }
        w.submit_command(0, Command::SetTiming(Timing { promise, ..w.timing }));
        w.run_for_ms(200);
        for voter in [1, 2] {
            w.crash_member(voter);
        }
        w.isolate_node(0);
        for voter in [1, 2] {
            (w.nodes[voter].disk.max_latency_ns, w.nodes[voter].disk.busy_until) =
                (NANOS_PER_MS, 0);
            w.start_member(voter);
        }
        w.run_for_ms(6_000);
        assert_eq!(w.site_running_ticket(WEB_TICKET), Some("b"), "{}", log_tail(&w.log));
    }
}

/// Site a is cut off. The other two voters crash before the arbitrator's fence vote is durable, and
/// then site a returns. The arbitrator must either not have sent its vote, or remember it.
fn sent_fence_vote_survives_crash() {
    for seed in 0..20 {
        let mut w = World::with_running_ticket(seed, 2, 1, FailoverMode::Manual);
        w.isolate_node(0);
        // Long enough for an election, but too short for the promises to site a to expire.
        w.run_for_ms(800);
        w.nodes[2].disk.max_latency_ns = 2_000 * NANOS_PER_MS;
        w.run_for_ms(250);
        w.crash_member(1);
        w.crash_member(2);
        (w.nodes[2].disk.max_latency_ns, w.nodes[2].disk.busy_until) = (NANOS_PER_MS, 0);
        w.start_member(2);
        w.heal_network();
        w.run_for_ms(3_000);
    }
}

/// Site a, which is both holder and leader, appends an entry with a new lease timing and is then
/// cut off. The next leader overwrites that entry. After the partition, site a must not keep
/// waiting for the entry to commit.
fn overwritten_timing_entry_causes_no_outage() {
    let mut tested_seeds = 0;
    for seed in 0..20 {
        let mut w = World::with_running_ticket(seed, 2, 1, FailoverMode::Auto);
        if w.leader() != Some(0) || w.site_running_ticket(WEB_TICKET) != Some("a") {
            continue;
        }
        tested_seeds += 1;
        let promise = w.timing.promise.mul_f64(1.25);
        w.submit_command(0, Command::SetTiming(Timing { promise, ..w.timing }));
        w.isolate_node(0);
        w.run_for_ms(500);
        w.heal_network();
        w.run_for_ms(5_000);
        assert!(
            w.site_running_ticket(WEB_TICKET).is_some(),
            "seed {seed}: the ticket runs nowhere\n{}",
            log_tail(&w.log)
        );
    }
    assert!(tested_seeds > 3, "the holder leads in only {tested_seeds} of 20 seeds");
}

/// Site a replaces its session, and a voter votes to fence the new one. After restarting in
/// isolation, the voter must still know that the old session has ended. Otherwise it would renew
/// the old session, against which it has no vote.
fn restarted_voter_registry_is_not_older_than_its_vote() {
    let mut w = World::with_running_ticket(23, 2, 1, FailoverMode::Manual);
    let session = |w: &World, i: usize| {
        let registry = w.nodes[i].member.as_ref().and_then(Member::registry);
        registry.and_then(|d| d.newest_open_session(&member_name("a")))
    };
    let applied = |w: &World| {
        w.nodes[2].member.as_ref().and_then(Member::registry).map(Registry::last_applied)
    };
    let old = session(&w, 2).expect("a has a session");
    w.crash_member(0);
    w.start_member(0);
    assert!(
        w.run_until(3_000, |w| session(w, 2).is_some_and(|s| s != old)),
        "{}",
        log_tail(&w.log)
    );
    let new = session(&w, 2).expect("checked above");
    w.power_off(0);
    let has_voted = |w: &World| {
        let promises = w.nodes[2].member.as_ref().and_then(Member::promises);
        promises.is_some_and(|p| p.fence_vote_for(FenceTarget::Session(new)).is_some())
    };
    assert!(w.run_until(3_000, has_voted), "{}", log_tail(&w.log));
    let applied_at_vote = applied(&w);
    w.run_for_ms(5);
    w.isolate_node(2);
    w.crash_member(2);
    w.start_member(2);
    assert!(has_voted(&w), "a vote is remembered\n{}", log_tail(&w.log));
    assert!(
        applied(&w) >= applied_at_vote,
        "the registry is older than the vote\n{}",
        log_tail(&w.log)
    );
    assert_ne!(session(&w, 2), Some(old), "the old session is open again\n{}", log_tail(&w.log));
}

/// A voter must not acknowledge an entry that it failed to write, and must rejoin after a repair.
fn write_failure_terminates_member() {
    let mut w = World::with_running_ticket(19, 2, 1, FailoverMode::Auto);
    w.nodes[2].disk.health = DiskHealth::Failing;
    w.crash_member(1);
    let request =
        w.submit_command(0, Command::Hold { name: ticket_name("web"), note: "x".to_owned() });
    w.run_for_ms(500);
    assert!(
        !w.nodes[0].command_outcomes.contains_key(&request),
        "committed although only the leader wrote it"
    );
    assert!(w.nodes[2].member.is_none(), "the member is gone");
    w.nodes[2].disk.health = DiskHealth::Healthy;
    w.start_member(1);
    w.start_member(2);
    assert!(w.run_until(8_000, World::all_members_active), "{}", log_tail(&w.log));
}

/// The leader can send but not receive. It must step down by itself, because its heartbeats keep
/// the followers from starting an election.
fn leader_without_inbound_traffic_steps_down() {
    let mut w = World::with_running_ticket(7, 3, 2, FailoverMode::Auto);
    w.run_for_ms(1_000);
    let leader = w.leader().expect("a leader exists");
    for i in (0..w.nodes.len()).filter(|i| *i != leader) {
        w.network.blocked_links.insert((i, leader));
    }
    let has_new_leader = |w: &World| w.leader().is_some_and(|l| l != leader);
    assert!(w.run_until(3_000, has_new_leader), "nobody else leads\n{}", log_tail(&w.log));
}

/// Pre-vote must keep the isolated member from raising its Raft term.
fn rejoining_member_does_not_disrupt_leader() {
    let mut w = World::with_running_ticket(8, 3, 2, FailoverMode::Auto);
    w.run_for_ms(1_000);
    let leader = w.leader().expect("a leader exists");
    let raft_term = |w: &World| {
        let ledger = w.nodes[leader].member.as_ref().and_then(Member::ledger);
        ledger.map(tierce_ticket::ledger::Ledger::raft_term)
    };
    let before = raft_term(&w);
    let isolated = (0..w.nodes.len()).rev().find(|i| *i != leader).expect("a follower exists");
    w.isolate_node(isolated);
    w.run_for_ms(5_000);
    w.heal_network();
    w.run_for_ms(2_000);
    assert_eq!((w.leader(), raft_term(&w)), (Some(leader), before), "{}", log_tail(&w.log));
}

fn founding_requires_all_members() {
    let mut w = World::new(1, 2, 1);
    w.crash_member(2);
    w.run_for_ms(3_000);
    assert!(w.nodes.iter().all(|n| n.member.as_ref().is_none_or(|m| m.registry().is_none())));
    w.start_member(2);
    // Crash a founder after the hellos, while the founding configuration is still in flight.
    let is_founded = |w: &World| w.nodes[0].member.as_ref().is_some_and(|m| m.registry().is_some());
    assert!(w.run_until(5_000, is_founded), "{}", log_tail(&w.log));
    w.crash_member(2);
    w.run_for_ms(3_000);
    assert_eq!(w.leader(), None, "a leader was elected without all founders\n{}", log_tail(&w.log));
    w.start_member(2);
    assert!(w.run_until(5_000, World::all_members_active), "{}", log_tail(&w.log));
    let false_alarm = |a: &Alarm| matches!(a, Alarm::NotAdmitted { .. });
    assert!(!w.nodes.iter().any(|n| n.alarms.iter().any(false_alarm)), "{}", log_tail(&w.log));
}

fn session_expiry_and_regrants_share_one_entry() {
    let mut w = World::with_running_ticket(21, 2, 1, FailoverMode::Auto);
    for i in 0..300 {
        let n = ticket_name(&format!("t{i}"));
        let request = w.submit_command(
            0,
            Command::SetTicket {
                name: n.clone(),
                policy: permissive_ticket_policy(FailoverMode::Auto),
            },
        );
        assert!(w.run_until(2_000, |w| w.nodes[0].command_outcomes.contains_key(&request)));
        w.submit_command(0, Command::Grant { name: n, to: member_name("a") });
    }
    let last = TicketId(301);
    assert!(
        w.run_until(3_000, |w| w.site_running_ticket(last) == Some("a")),
        "{}",
        log_tail(&w.log)
    );
    w.run_for_ms(500);
    let registry = |w: &World| w.nodes[1].member.as_ref().and_then(Member::registry).cloned();
    let before = registry(&w).expect("the member is active");
    let session = before.newest_open_session(&member_name("a")).expect("a has a session");
    w.power_off(0);
    let expired = |w: &World| {
        let d = registry(w).expect("the member is active");
        let ended = d.open_sessions().all(|(id, _)| id != session);
        ended.then_some(d)
    };
    assert!(w.run_until(4_000, |w| expired(w).is_some()), "{}", log_tail(&w.log));
    let after = expired(&w).expect("checked above");
    let entries = after.last_applied().0 - before.last_applied().0;
    assert!(entries <= 4, "a no-op of the new leader and the batch: {entries}");
    let moved = after.tickets().all(|t| t.holder().is_some_and(|grant| grant.site.as_str() == "b"));
    assert!(moved, "the expiry entry must contain the grants");
    assert!(w.run_until(500, |w| w.nodes[1].running_services.len() == 301), "{}", log_tail(&w.log));
}

/// The second removal must wait one promise duration, so that every lease that rests on a majority
/// of the original voters has expired (R11).
fn voter_changes_are_one_promise_apart() {
    let mut w = World::with_running_ticket(22, 3, 2, FailoverMode::Auto);
    w.run_for_ms(2_000);
    w.execute_command_ok(0, Command::Remove { name: member_name("y") });
    let first = w.now;
    w.execute_command_ok(0, Command::Remove { name: member_name("z") });
    let gap_ms = (w.now - first) / NANOS_PER_MS;
    // Allow for a clock that runs fast by the drift bound.
    assert!(gap_ms >= w.timing.promise.as_millis() as u64 * 98 / 100, "{gap_ms} ms apart");
}

/// The site must stop renewing, so that its guard kills the services and the other site takes over.
fn hung_runner_causes_takeover() {
    let mut w = World::with_running_ticket(9, 2, 1, FailoverMode::Auto);
    w.nodes[0].is_runner_hung = true;
    let t = w.timing.promise.as_millis() as u64;
    assert!(
        w.run_until(4 * t, |w| w.site_running_ticket(WEB_TICKET) == Some("b")),
        "{}",
        log_tail(&w.log)
    );
}

/// Peers send their readiness only on a change or a new connection. The restarted member must
/// therefore keep a report that arrives before it is active.
fn restarted_member_learns_peer_readiness() {
    for seed in 0..20 {
        let mut w = World::with_running_ticket(seed, 2, 1, FailoverMode::Auto);
        w.crash_member(0);
        w.start_member(0);
        w.run_for_ms(3_000);
        let (now, other) = (w.local_time(0), member_name("b"));
        let eligibility =
            w.nodes[0].member.as_ref().map(|m| m.eligible_session_at(now, WEB_TICKET, &other));
        assert!(matches!(eligibility, Some(Ok(_))), "seed {seed}: {eligibility:?}");
    }
}

/// The agent of multi-node site b moves to another node, while the old instance is still alive.
/// That instance must not answer renewals after its `ActiveUntil` deadline (R19).
fn relocated_member_ignores_renewals_on_old_node() {
    let mut w = World::with_running_ticket(1, 2, 1, FailoverMode::Auto);
    let deadline = w.local_time(1).holder + Duration::from_millis(300);
    w.step_member(1, Input::ActiveUntil(deadline));
    w.run_for_ms(250);
    let mut old_instance = w.nodes[1].member.take().expect("the member is running");
    w.run_for_ms(100);
    w.start_member(1);
    let is_renewal = |m: &Message| matches!(m, Message::Renew(_));
    let renewal = (0..1_000).find_map(|_| {
        w.run_for_ms(1);
        w.intercept_messages((0, 1), is_renewal).pop()
    });
    let envelope = renewal.expect("a renews its lease");
    old_instance.step(w.local_time(1), Input::Received { from: member_name("a"), envelope });
    let is_response = |effect: &Effect| {
        matches!(
            effect,
            Effect::Send { envelope: Envelope { message: Message::RenewResponse(_), .. }, .. }
        )
    };
    assert!(
        !std::iter::from_fn(|| old_instance.poll_effect()).any(|e| is_response(&e)),
        "b promises twice"
    );
}
