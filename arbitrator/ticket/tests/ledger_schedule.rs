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

use crate::ledger_rig::{Cluster, ELECTION_TIMEOUT_RANGE, member_info};

/// Virtual time within which a healed cluster must commit an entry. It allows for many elections.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(10);
const MEAN_SCHEDULE_LEN: usize = 400;

/// Indexes are taken modulo the number of nodes or messages, so every value is valid.
#[derive(Clone, Debug)]
enum Action {
    Advance(u64),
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
        keep: usize,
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
    /// Discards the log's tail, so that lagging followers need a snapshot.
    CompactAndRestart(usize),
    /// Runs for this many milliseconds without new faults. Existing faults persist.
    Run(u64),
    Partition(u32),
    CutOneWay(usize, usize),
    Heal,
    TransferLeadership(usize),
}

#[derive(Clone, Copy, Debug)]
enum ConfigChange {
    AddVoter,
    AddLearner,
    Promote,
    Remove,
    Digest,
}

fn action_strategy() -> impl Strategy<Value = Action> {
    let node_override = || prop_oneof![4 => Just(None), 1 => (0usize..8).prop_map(Some)];
    let change = prop_oneof![
        1 => Just(ConfigChange::AddVoter),
        1 => Just(ConfigChange::AddLearner),
        2 => Just(ConfigChange::Promote),
        2 => Just(ConfigChange::Remove),
        1 => Just(ConfigChange::Digest)
    ];
    prop_oneof![
        20 => (1u64..60).prop_map(Action::Advance),
        30 => (any::<usize>(), 1usize..12).prop_map(|(index, count)| Action::Deliver { index, count }),
        8 => Just(Action::DeliverAll),
        4 => any::<usize>().prop_map(Action::Drop),
        3 => any::<usize>().prop_map(Action::Duplicate),
        12 => (0usize..8, 1usize..4).prop_map(|(node, records)| Action::Sync { node, records }),
        10 => Just(Action::SyncAll),
        2 => (0usize..8, 0usize..4).prop_map(|(node, keep)| Action::Crash { node, keep }),
        3 => (0usize..8).prop_map(Action::Start),
        8 => node_override().prop_map(|node_override| Action::Propose { node_override }),
        4 => node_override().prop_map(|node_override| Action::Read { node_override }),
        4 => (change, 0usize..8).prop_map(|(kind, voter_index)| Action::Reconfigure(kind, voter_index)),
        2 => (0usize..8).prop_map(Action::Compact),
        1 => (0usize..8).prop_map(Action::Checkpoint),
        2 => (0usize..8).prop_map(Action::CompactAndRestart),
        8 => (5u64..250).prop_map(Action::Run),
        1 => any::<u32>().prop_map(Action::Partition),
        1 => (0usize..8, 0usize..8).prop_map(|(a, b)| Action::CutOneWay(a, b)),
        3 => Just(Action::Heal),
        1 => (0usize..8).prop_map(Action::TransferLeadership),
    ]
}

/// Summed over all cases, to verify that the schedules exercise every kind of event.
static EVENT_COUNTS: Mutex<BTreeMap<&'static str, u64>> = Mutex::new(BTreeMap::new());

fn count_event(label: &'static str, times: usize) {
    let mut counts = EVENT_COUNTS.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    *counts.entry(label).or_default() += times as u64;
}

fn pick_member(cluster: &Cluster, node: usize) -> MemberId {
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
        ConfigChange::Promote => next.voters.extend(next.learners.pop_first()),
        ConfigChange::Remove => {
            let id = next.voters.keys().nth(voter_index % next.voters.len()).copied();
            next.voters.retain(|v, _| Some(*v) != id);
        }
        ConfigChange::AddVoter | ConfigChange::AddLearner | ConfigChange::Digest => {
            next.digest[0] = next.digest[0].wrapping_add(1);
        }
    }
}

fn apply_action(cluster: &mut Cluster, action: &Action, step: usize) {
    match *action {
        Action::Advance(ms) => cluster.advance(Duration::from_millis(ms)),
        Action::Deliver { index, count: n } => {
            for _ in 0..n.min(cluster.in_flight.len()) {
                let index = index % cluster.in_flight.len();
                count_event("reordered", usize::from(index > 0));
                cluster.deliver(index);
            }
        }
        Action::DeliverAll => (0..cluster.in_flight.len()).for_each(|_| cluster.deliver(0)),
        Action::Drop(index) if !cluster.in_flight.is_empty() => {
            cluster.in_flight.remove(index % cluster.in_flight.len());
            count_event("dropped", 1);
        }
        Action::Duplicate(index) if !cluster.in_flight.is_empty() => {
            let envelope = cluster.in_flight[index % cluster.in_flight.len()].clone();
            cluster.in_flight.push(envelope);
            count_event("doubled", 1);
        }
        Action::Drop(_) | Action::Duplicate(_) => {}
        Action::Sync { node, records } => cluster.sync(pick_member(cluster, node), records),
        Action::SyncAll => cluster.sync_all(),
        Action::Crash { node, keep } => {
            let id = pick_member(cluster, node);
            count_event("crashed", usize::from(cluster.is_up(id)));
            cluster.crash(id, keep);
        }
        Action::Start(node) => cluster.start(pick_member(cluster, node)),
        Action::Propose { node_override } => {
            let id = node_override.map(|n| pick_member(cluster, n)).or(cluster.leader());
            let accepted = id.and_then(|id| cluster.propose(id)).is_some();
            count_event("proposed", usize::from(accepted));
        }
        Action::Read { node_override } => {
            let id = node_override.map(|n| pick_member(cluster, n)).or(cluster.leader());
            let started = id.is_some_and(|id| cluster.start_read(id, step as u64));
            count_event("reads asked", usize::from(started));
        }
        Action::Reconfigure(change, voter_index) => {
            if let Some(id) = cluster.leader() {
                let accepted = cluster
                    .propose_configuration(id, |next| {
                        apply_config_change(change, voter_index, next)
                    })
                    .is_ok();
                let label = match change {
                    ConfigChange::AddVoter => "voter added",
                    ConfigChange::AddLearner => "learner added",
                    ConfigChange::Promote => "learner promoted",
                    ConfigChange::Remove => "voter removed",
                    ConfigChange::Digest => "other change",
                };
                count_event(label, usize::from(accepted));
            }
        }
        Action::Compact(node) => cluster.compact(pick_member(cluster, node)),
        Action::Checkpoint(node) => cluster.checkpoint(pick_member(cluster, node)),
        Action::CompactAndRestart(node) => {
            let id = pick_member(cluster, node);
            cluster.compact(id);
            cluster.checkpoint(id);
            cluster.crash(id, 0);
            cluster.start(id);
        }
        Action::Run(ms) => cluster.run_for(Duration::from_millis(ms)),
        Action::Partition(mask) => {
            let (a, b) =
                cluster.member_ids().into_iter().partition::<Vec<_>, _>(|m| mask >> m.0 & 1 == 1);
            cluster.partition(&a, &b);
            count_event("cut", 1);
        }
        Action::CutOneWay(a, b) => {
            cluster.cut_one_way(pick_member(cluster, a), pick_member(cluster, b))
        }
        Action::Heal => cluster.heal(),
        Action::TransferLeadership(node) => {
            let to = pick_member(cluster, node);
            if let Some(id) = cluster.leader() {
                cluster.with_ledger(id, |l, now| l.transfer_leadership(now, to));
                count_event("transfer asked", 1);
            }
        }
    }
}

/// A new entry must commit at every member within `LIVENESS_TIMEOUT`.
fn heal_and_assert_progress(cluster: &mut Cluster) {
    cluster.heal();
    cluster.member_ids().into_iter().for_each(|id| cluster.start(id));
    let started_at = cluster.now;
    let mut goal: Option<LogIndex> = None;
    while cluster.now - started_at < LIVENESS_TIMEOUT {
        cluster.run_for(Duration::from_millis(20));
        let Some(leader) = cluster.leader() else { continue };
        let goal = match goal {
            // A proposal may be lost when the leader changes.
            Some(goal) if cluster.ledger(leader).last_index() >= goal => goal,
            _ => match cluster.propose(leader) {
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

fn run_schedule(cluster: &mut Cluster, warm: bool, acts: &[Action]) {
    if warm {
        cluster.run_for(ELECTION_TIMEOUT_RANGE.1 * 10);
        assert!(cluster.leader().is_some(), "a cluster without faults founds itself");
    }
    for (step, action) in acts.iter().enumerate() {
        apply_action(cluster, action, step);
        cluster.trace.clear();
    }
    count_event("snapshots installed", cluster.oracle.snapshots_installed);
    count_event("entries truncated", cluster.oracle.log_truncations);
    count_event("elections", cluster.oracle.election_count());
    count_event("final entries", cluster.oracle.committed_count());
    count_event("reads answered", cluster.nodes.values().map(|n| n.completed_reads.len()).sum());
    heal_and_assert_progress(cluster);
}

fn case_count() -> u32 {
    std::env::var("PROPTEST_CASES").ok().and_then(|n| n.parse().ok()).unwrap_or(300)
}

fn schedule_strategy() -> impl Strategy<Value = (u32, u64, bool, Vec<Action>)> {
    let acts = prop::collection::vec(action_strategy(), 0..=2 * MEAN_SCHEDULE_LEN);
    (3u32..=5, any::<u64>(), prop::bool::weighted(0.8), acts)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: case_count(),
        failure_persistence: Some(Box::new(FileFailurePersistence::WithSource(
            "proptest-regressions",
        ))),
        ..ProptestConfig::default()
    })]
    fn schedules((voters, seed, warm, acts) in schedule_strategy()) {
        run_schedule(&mut Cluster::new(voters, seed), warm, &acts);
    }
}

#[test]
fn no_schedule_breaks_an_invariant_or_leaves_the_cluster_stuck() {
    schedules();
    let counts = EVENT_COUNTS.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    println!("{counts:#?}");
    if case_count() >= 100 {
        let rare: Vec<_> = counts.iter().filter(|(_, n)| **n < 20).collect();
        assert!(rare.is_empty(), "hardly ever happened: {rare:?}");
        assert!(counts.len() >= 18, "some kinds of event never happened: {counts:?}");
    }
}

/// Tests the oracle itself, with a driver that breaks the persistence contract.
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
            let mut cluster = Cluster::new(voters, seed);
            cluster.sends_before_sync = true;
            run_schedule(&mut cluster, warm, &acts);
            Ok(())
        },
    );
    assert!(result.is_err(), "the oracle missed the faulty driver");
}
