//! Random schedules for three to five initial ledgers. Messages are dropped, duplicated, reordered
//! and delayed, journals sync late, processes crash, the network partitions, and the membership
//! changes. The oracle checks every event. Finally all faults are healed, and an entry must commit
//! within a bounded time.
//!
//! A failing schedule is shrunk, printed, and kept in `ledger_schedule.proptest-regressions`; from
//! then on `cargo test -p tierce-ticket --test tests` replays it first. `PROPTEST_CASES`
//! sets how many are tried (default 300).

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::{FileFailurePersistence, RngAlgorithm, TestRng, TestRunner};
use tierce_ticket::configuration::Configuration;
use tierce_ticket::ids::{LogIndex, MemberId};

use crate::ledger_rig::{ELECTION_TIMEOUT_RANGE, SimulatedCluster, member_info};

/// Virtual time within which a healed cluster must commit an entry. It allows for many elections.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(10);
const MEAN_SCHEDULE_LEN: usize = 400;

/// Indexes are taken modulo the number of nodes or messages, so every value is valid.
#[derive(Clone, Debug)]
enum ScheduleAction {
    AdvanceClockMs(u64),
    Deliver {
        index: usize,
        count: usize,
    },
    DeliverAll,
    Drop(usize),
    Duplicate(usize),
    Sync {
        node: usize,
        records: usize,
    },
    SyncAll,
    Crash {
        node: usize,
        surviving_records: usize,
    },
    Start(usize),
    Propose {
        node_override: Option<usize>,
    },
    Read {
        node_override: Option<usize>,
    },
    Reconfigure(ConfigChange, usize),
    Compact(usize),
    Checkpoint(usize),
    /// Compaction keeps some old entries in memory, and the restart discards them. A lagging
    /// follower can then only catch up through a snapshot.
    CompactAndRestart(usize),
    /// Runs for this many milliseconds without new faults. Existing faults persist.
    RunForMs(u64),
    Partition(u32),
    CutOneWay(usize, usize),
    Heal,
    TransferLeadership(usize),
}

#[derive(Clone, Copy, Debug)]
enum ConfigChange {
    AddVoter,
    AddLearner,
    PromoteLearner,
    RemoveVoter,
    ChangeDigest,
}

fn action_strategy() -> impl Strategy<Value = ScheduleAction> {
    let node_override = || prop_oneof![4 => Just(None), 1 => (0usize..8).prop_map(Some)];
    let change = prop_oneof![
        1 => Just(ConfigChange::AddVoter),
        1 => Just(ConfigChange::AddLearner),
        2 => Just(ConfigChange::PromoteLearner),
        2 => Just(ConfigChange::RemoveVoter),
        1 => Just(ConfigChange::ChangeDigest)
    ];
    prop_oneof![
        20 => (1u64..60).prop_map(ScheduleAction::AdvanceClockMs),
        30 => (any::<usize>(), 1usize..12)
            .prop_map(|(index, count)| ScheduleAction::Deliver { index, count }),
        8 => Just(ScheduleAction::DeliverAll),
        4 => any::<usize>().prop_map(ScheduleAction::Drop),
        3 => any::<usize>().prop_map(ScheduleAction::Duplicate),
        12 => (0usize..8, 1usize..4)
            .prop_map(|(node, records)| ScheduleAction::Sync { node, records }),
        10 => Just(ScheduleAction::SyncAll),
        2 => (0usize..8, 0usize..4)
            .prop_map(|(node, keep)| ScheduleAction::Crash { node, surviving_records: keep }),
        3 => (0usize..8).prop_map(ScheduleAction::Start),
        8 => node_override().prop_map(|node_override| ScheduleAction::Propose { node_override }),
        4 => node_override().prop_map(|node_override| ScheduleAction::Read { node_override }),
        4 => (change, 0usize..8)
            .prop_map(|(kind, voter_index)| ScheduleAction::Reconfigure(kind, voter_index)),
        2 => (0usize..8).prop_map(ScheduleAction::Compact),
        1 => (0usize..8).prop_map(ScheduleAction::Checkpoint),
        2 => (0usize..8).prop_map(ScheduleAction::CompactAndRestart),
        8 => (5u64..250).prop_map(ScheduleAction::RunForMs),
        1 => any::<u32>().prop_map(ScheduleAction::Partition),
        1 => (0usize..8, 0usize..8).prop_map(|(a, b)| ScheduleAction::CutOneWay(a, b)),
        3 => Just(ScheduleAction::Heal),
        1 => (0usize..8).prop_map(ScheduleAction::TransferLeadership),
    ]
}

/// Summed over all cases, to verify that the schedules exercise every kind of event.
static EVENT_COUNTS: Mutex<BTreeMap<&'static str, u64>> = Mutex::new(BTreeMap::new());

fn count_event(label: &'static str, times: usize) {
    let mut counts = EVENT_COUNTS.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    *counts.entry(label).or_default() += times as u64;
}

fn pick_member(cluster: &SimulatedCluster, node: usize) -> MemberId {
    let ids = cluster.member_ids();
    ids[node % ids.len()]
}

fn apply_config_change(change: ConfigChange, voter_index: usize, next: &mut Configuration) {
    let id = next.next_member_id;
    let has_room = next.members().count() < 6;
    match change {
        ConfigChange::AddVoter if has_room => {
            next.voters.insert(id, member_info(id));
            next.next_member_id = MemberId(id.0 + 1);
        }
        ConfigChange::AddLearner if has_room => {
            next.learners.insert(id, member_info(id));
            next.next_member_id = MemberId(id.0 + 1);
        }
        ConfigChange::PromoteLearner => next.voters.extend(next.learners.pop_first()),
        ConfigChange::RemoveVoter => {
            let id = next.voters.keys().nth(voter_index % next.voters.len()).copied();
            next.voters.retain(|v, _| Some(*v) != id);
        }
        ConfigChange::AddVoter | ConfigChange::AddLearner | ConfigChange::ChangeDigest => {
            next.digest[0] = next.digest[0].wrapping_add(1);
        }
    }
}

fn apply_action(cluster: &mut SimulatedCluster, action: &ScheduleAction, step: usize) {
    match *action {
        ScheduleAction::AdvanceClockMs(ms) => cluster.advance_clock(Duration::from_millis(ms)),
        ScheduleAction::Deliver { index, count: n } => {
            for _ in 0..n.min(cluster.in_flight_messages.len()) {
                let index = index % cluster.in_flight_messages.len();
                count_event("reordered", usize::from(index > 0));
                cluster.deliver_message(index);
            }
        }
        ScheduleAction::DeliverAll => {
            (0..cluster.in_flight_messages.len()).for_each(|_| cluster.deliver_message(0));
        }
        ScheduleAction::Drop(index) if !cluster.in_flight_messages.is_empty() => {
            cluster.in_flight_messages.remove(index % cluster.in_flight_messages.len());
            count_event("dropped", 1);
        }
        ScheduleAction::Duplicate(index) if !cluster.in_flight_messages.is_empty() => {
            let envelope =
                cluster.in_flight_messages[index % cluster.in_flight_messages.len()].clone();
            cluster.in_flight_messages.push(envelope);
            count_event("doubled", 1);
        }
        ScheduleAction::Drop(_) | ScheduleAction::Duplicate(_) => {}
        ScheduleAction::Sync { node, records } => {
            cluster.sync_journal(pick_member(cluster, node), records);
        }
        ScheduleAction::SyncAll => cluster.sync_all_journals(),
        ScheduleAction::Crash { node, surviving_records: keep } => {
            let id = pick_member(cluster, node);
            count_event("crashed", usize::from(cluster.is_up(id)));
            cluster.crash_member(id, keep);
        }
        ScheduleAction::Start(node) => cluster.start_member(pick_member(cluster, node)),
        ScheduleAction::Propose { node_override } => {
            let id = node_override.map(|n| pick_member(cluster, n)).or(cluster.leader());
            let accepted = id.and_then(|id| cluster.propose_unique_op(id)).is_some();
            count_event("proposed", usize::from(accepted));
        }
        ScheduleAction::Read { node_override } => {
            let id = node_override.map(|n| pick_member(cluster, n)).or(cluster.leader());
            let started = id.is_some_and(|id| cluster.start_read(id, step as u64));
            count_event("reads asked", usize::from(started));
        }
        ScheduleAction::Reconfigure(change, voter_index) => {
            if let Some(id) = cluster.leader() {
                let accepted = cluster
                    .propose_configuration(id, |next| {
                        apply_config_change(change, voter_index, next);
                    })
                    .is_ok();
                let label = match change {
                    ConfigChange::AddVoter => "voter added",
                    ConfigChange::AddLearner => "learner added",
                    ConfigChange::PromoteLearner => "learner promoted",
                    ConfigChange::RemoveVoter => "voter removed",
                    ConfigChange::ChangeDigest => "other change",
                };
                count_event(label, usize::from(accepted));
            }
        }
        ScheduleAction::Compact(node) => cluster.compact_log(pick_member(cluster, node)),
        ScheduleAction::Checkpoint(node) => cluster.rewrite_journal(pick_member(cluster, node)),
        ScheduleAction::CompactAndRestart(node) => {
            let id = pick_member(cluster, node);
            cluster.compact_log(id);
            cluster.rewrite_journal(id);
            cluster.crash_member(id, 0);
            cluster.start_member(id);
        }
        ScheduleAction::RunForMs(ms) => cluster.run_for(Duration::from_millis(ms)),
        ScheduleAction::Partition(mask) => {
            let (a, b) =
                cluster.member_ids().into_iter().partition::<Vec<_>, _>(|m| mask >> m.0 & 1 == 1);
            cluster.partition(&a, &b);
            count_event("cut", 1);
        }
        ScheduleAction::CutOneWay(a, b) => {
            cluster.cut_one_way(pick_member(cluster, a), pick_member(cluster, b));
        }
        ScheduleAction::Heal => cluster.restore_all_links(),
        ScheduleAction::TransferLeadership(node) => {
            let to = pick_member(cluster, node);
            if let Some(id) = cluster.leader() {
                cluster.with_ledger(id, |l, now| l.transfer_leadership(now, to));
                count_event("transfer asked", 1);
            }
        }
    }
}

/// A new entry must commit at every member within `LIVENESS_TIMEOUT`.
fn heal_and_assert_progress(cluster: &mut SimulatedCluster) {
    cluster.restore_all_links();
    cluster.member_ids().into_iter().for_each(|id| cluster.start_member(id));
    let started_at = cluster.now;
    let mut goal: Option<LogIndex> = None;
    while cluster.now - started_at < LIVENESS_TIMEOUT {
        cluster.run_for(Duration::from_millis(20));
        let Some(leader) = cluster.leader() else { continue };
        let goal = match goal {
            // Propose again if the leader's log is too short, because a change of leader may lose
            // the proposal.
            Some(goal) if cluster.ledger(leader).last_index() >= goal => goal,
            _ => match cluster.propose_unique_op(leader) {
                Some(index) => *goal.insert(index),
                None => continue,
            },
        };
        let members = cluster.ledger(leader).committed_configuration().0.members();
        let members: Vec<_> = members.map(|(m, _)| m).collect();
        if members.iter().all(|m| cluster.ledger(*m).commit_index() >= goal) {
            return;
        }
    }
    let states = cluster.nodes.keys().map(|id| {
        let l = cluster.ledger(*id);
        let voters: Vec<_> = l.configuration().0.voters.keys().map(|v| v.0).collect();
        format!(
            "\n  {id}: {:?} Raft term {} leader {:?} commit {} last {} voters {voters:?}",
            l.role(),
            l.raft_term(),
            l.leader(),
            l.commit_index(),
            l.last_index()
        )
    });
    panic!(
        "no decision within {LIVENESS_TIMEOUT:?} after all was healed:{}",
        states.collect::<String>()
    );
}

fn run_schedule(
    cluster: &mut SimulatedCluster,
    elect_leader_first: bool,
    actions: &[ScheduleAction],
) {
    if elect_leader_first {
        cluster.run_for(ELECTION_TIMEOUT_RANGE.1 * 10);
        assert!(cluster.leader().is_some(), "a cluster without faults founds itself");
    }
    for (step, action) in actions.iter().enumerate() {
        apply_action(cluster, action, step);
        cluster.event_log.clear();
    }
    count_event("snapshots installed", cluster.oracle.snapshots_installed);
    count_event("entries truncated", cluster.oracle.log_truncations);
    count_event("elections", cluster.oracle.election_count());
    count_event("final entries", cluster.oracle.committed_count());
    count_event("reads answered", cluster.nodes.values().map(|n| n.completed_reads.len()).sum());
    heal_and_assert_progress(cluster);
}

fn proptest_case_count() -> u32 {
    std::env::var("PROPTEST_CASES").ok().and_then(|n| n.parse().ok()).unwrap_or(300)
}

fn schedule_strategy() -> impl Strategy<Value = (u32, u64, bool, Vec<ScheduleAction>)> {
    let actions = prop::collection::vec(action_strategy(), 0..=2 * MEAN_SCHEDULE_LEN);
    (3u32..=5, any::<u64>(), prop::bool::weighted(0.8), actions)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: proptest_case_count(),
        failure_persistence: Some(Box::new(FileFailurePersistence::WithSource(
            "proptest-regressions",
        ))),
        ..ProptestConfig::default()
    })]
    fn schedules((voters, seed, warm, acts) in schedule_strategy()) {
        run_schedule(&mut SimulatedCluster::new(voters, seed), warm, &acts);
    }
}

#[test]
fn no_schedule_breaks_an_invariant_or_leaves_the_cluster_stuck() {
    schedules();
    let counts = EVENT_COUNTS.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    println!("{counts:#?}");
    if proptest_case_count() >= 100 {
        let rare: Vec<_> = counts.iter().filter(|(_, n)| **n < 20).collect();
        assert!(rare.is_empty(), "hardly ever happened: {rare:?}");
        assert!(counts.len() >= 18, "some kinds of event never happened: {counts:?}");
    }
}

/// Shows that the oracle can find a bug. The members send their messages before the journal is
/// synced, which Raft forbids.
#[test]
fn oracle_detects_send_before_sync() {
    let config = ProptestConfig {
        cases: 400,
        max_shrink_iters: 0,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let result = TestRunner::new_with_rng(config, rng).run(
        &schedule_strategy(),
        |(voters, seed, warm, acts)| {
            let mut cluster = SimulatedCluster::new(voters, seed);
            cluster.sends_before_sync = true;
            run_schedule(&mut cluster, warm, &acts);
            Ok(())
        },
    );
    assert!(result.is_err(), "the oracle missed the faulty driver");
}
