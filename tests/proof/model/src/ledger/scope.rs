//! Named scopes of the ledger, each small enough to be explored completely.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tierce_ticket::configuration::{Configuration, MemberInfo, Role};
use tierce_ticket::entry::{Entry, EntryPayload};
use tierce_ticket::ids::{
    ClusterId, ConfigIndex, Generation, LogIndex, MemberId, RaftTerm, StoreId,
};
use tierce_ticket::ledger::{DurableLedger, HardState, Snapshot};
use tierce_ticket::timing::Profile;

use super::history::{CommittedEntry, CoverageEvent};
use super::state::LedgerCluster;
use crate::scope::{VoterChange, member_name};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BudgetedAction {
    ElectionTimeout,
    Heartbeat,
    Duplicate,
    Crash,
    Propose,
    Read,
    Compact,
    CatchUp,
}

impl BudgetedAction {
    pub const COUNT: usize = 8;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitialCondition {
    /// All members have only the founding entry.
    Founding,
    /// All members have restarted after one leader committed its first entry.
    AllRestarted,
    /// Member 1 leads, and has committed its whole log.
    LeaderElected,
    /// Members 1 and 2 have only a snapshot. Member 3 has a conflicting entry from its own time as
    /// leader.
    FollowerNeedsSnapshot,
}

#[derive(Clone, Debug)]
pub struct Scope {
    pub name: &'static str,
    pub description: &'static str,
    /// Members that start as non-voters.
    pub spare_member_count: u32,
    pub initial_condition: InitialCondition,
    /// Makes each write durable at once. In a scope without crashes this hides no behaviour,
    /// because a slow write is then equivalent to slow messages.
    pub syncs_immediately: bool,
    /// If false, a pre-vote round completes in the step that starts it. That hides no behaviour: a
    /// pre-vote does not change its receiver, so delaying it can only lead to a campaign that is
    /// futile or that a later timeout could start as well.
    pub delivers_pre_votes_separately: bool,
    /// If set, a newer heartbeat or response replaces an older one on the same link. The scopes
    /// without this flag cover late arrivals.
    pub drops_superseded_messages: bool,
    /// The maximum count of each action on a path. Unlisted actions are disabled.
    pub action_budget: &'static [(BudgetedAction, u8)],
    /// Indices of the nodes that may time out, crash, propose and so on. The others only respond,
    /// which avoids exploring symmetric cases.
    pub initiating_nodes: &'static [usize],
    /// Applied in this order.
    pub voter_changes: &'static [VoterChange],
    /// The scope fails unless each of these events occurs on some path.
    pub required_coverage: &'static [CoverageEvent],
}

/// The scopes that are checked by default, because they can be explored quickly.
pub fn small_scopes() -> Vec<Scope> {
    vec![
        election_scope(),
        replication_scope(),
        vote_durability_scope(),
        crash_scope(),
        catch_up_scope(),
        read_scope(),
        snapshot_scope(),
        replace_leader_scope(),
        add_voter_scope(),
    ]
}

/// The small scopes with larger budgets. Exploring them takes hours.
pub fn large_scopes() -> Vec<Scope> {
    let budget = |name: &str| -> &'static [(BudgetedAction, u8)] {
        use BudgetedAction::{
            Compact, Crash, Duplicate, ElectionTimeout, Heartbeat, Propose, Read,
        };
        match name {
            "ledger-elections" => {
                &[(ElectionTimeout, 5), (Propose, 2), (Heartbeat, 2), (Duplicate, 2)]
            }
            "ledger-entries" => {
                &[(ElectionTimeout, 4), (Propose, 3), (Heartbeat, 1), (Duplicate, 2)]
            }
            "ledger-votes" => &[(ElectionTimeout, 4), (Crash, 3), (Propose, 1), (Heartbeat, 1)],
            "ledger-crash" => {
                &[(ElectionTimeout, 4), (Crash, 3), (Propose, 2), (Heartbeat, 1), (Duplicate, 1)]
            }
            "ledger-catch-up" => {
                &[(ElectionTimeout, 2), (Crash, 2), (Propose, 2), (BudgetedAction::CatchUp, 2)]
            }
            "ledger-read" => {
                &[(ElectionTimeout, 3), (Read, 3), (Propose, 2), (Heartbeat, 2), (Duplicate, 2)]
            }
            "ledger-snapshot" => &[
                (ElectionTimeout, 3),
                (Crash, 2),
                (Propose, 2),
                (Compact, 2),
                (Heartbeat, 3),
                (Duplicate, 1),
            ],
            _ => &[(ElectionTimeout, 4), (Propose, 1), (Heartbeat, 4), (Crash, 1), (Duplicate, 1)],
        }
    };
    let enlarge =
        |s: Scope| Scope { action_budget: budget(s.name), initiating_nodes: &[0, 1, 2, 3], ..s };
    small_scopes().into_iter().map(enlarge).collect()
}

fn election_scope() -> Scope {
    Scope {
        name: "ledger-elections",
        description: "from the founding on: leaders come and go, every message by itself",
        spare_member_count: 0,
        initial_condition: InitialCondition::Founding,
        syncs_immediately: true,
        delivers_pre_votes_separately: true,
        drops_superseded_messages: false,
        action_budget: &[(BudgetedAction::ElectionTimeout, 3)],
        initiating_nodes: &[0, 1],
        voter_changes: &[],
        required_coverage: &[
            CoverageEvent::SecondLeaderElected,
            CoverageEvent::EntryOverwritten,
            CoverageEvent::ConcurrentLeaders,
        ],
    }
}

fn replication_scope() -> Scope {
    Scope {
        name: "ledger-entries",
        description: "leaders propose, and others replace what was not final",
        initial_condition: InitialCondition::LeaderElected,
        delivers_pre_votes_separately: false,
        action_budget: &[(BudgetedAction::ElectionTimeout, 2), (BudgetedAction::Propose, 1)],
        ..election_scope()
    }
}

fn vote_durability_scope() -> Scope {
    Scope {
        name: "ledger-votes",
        description: "after a power cut of all: journals lag, and a voter crashes between two \
             candidates",
        initial_condition: InitialCondition::AllRestarted,
        syncs_immediately: false,
        delivers_pre_votes_separately: false,
        action_budget: &[(BudgetedAction::ElectionTimeout, 2), (BudgetedAction::Crash, 1)],
        initiating_nodes: &[0, 1, 2],
        required_coverage: &[
            CoverageEvent::SecondLeaderElected,
            CoverageEvent::EntryOverwritten,
            CoverageEvent::UnsyncedRecordsLost,
        ],
        ..election_scope()
    }
}

fn catch_up_scope() -> Scope {
    use BudgetedAction::{CatchUp, Crash, Propose};
    Scope {
        name: "ledger-catch-up",
        description: "a member asks for entries while its journal lags, and crashes",
        syncs_immediately: false,
        action_budget: &[(Propose, 1), (CatchUp, 1), (Crash, 1)],
        required_coverage: &[CoverageEvent::UnsyncedRecordsLost],
        ..replication_scope()
    }
}

fn crash_scope() -> Scope {
    Scope {
        name: "ledger-crash",
        description: "journals lag; leader and followers crash and lose what was not durable",
        initial_condition: InitialCondition::LeaderElected,
        syncs_immediately: false,
        delivers_pre_votes_separately: false,
        action_budget: &[
            (BudgetedAction::ElectionTimeout, 1),
            (BudgetedAction::Crash, 2),
            (BudgetedAction::Propose, 1),
        ],
        initiating_nodes: &[0, 1],
        required_coverage: &[
            CoverageEvent::SecondLeaderElected,
            CoverageEvent::EntryOverwritten,
            CoverageEvent::UnsyncedRecordsLost,
        ],
        ..election_scope()
    }
}

fn read_scope() -> Scope {
    Scope {
        name: "ledger-read",
        description: "reads at leaders, also at one that another has replaced",
        initial_condition: InitialCondition::LeaderElected,
        delivers_pre_votes_separately: false,
        action_budget: &[(BudgetedAction::ElectionTimeout, 1), (BudgetedAction::Read, 2)],
        initiating_nodes: &[0, 1],
        required_coverage: &[
            CoverageEvent::SecondLeaderElected,
            CoverageEvent::ConcurrentLeaders,
            CoverageEvent::ReadAnswered,
            CoverageEvent::ReadFailed,
        ],
        ..election_scope()
    }
}

fn snapshot_scope() -> Scope {
    Scope {
        name: "ledger-snapshot",
        description: "one that is far behind gets the snapshot in parts, while more is compacted",
        initial_condition: InitialCondition::FollowerNeedsSnapshot,
        delivers_pre_votes_separately: false,
        action_budget: &[
            (BudgetedAction::ElectionTimeout, 1),
            (BudgetedAction::Compact, 1),
            (BudgetedAction::Crash, 1),
        ],
        initiating_nodes: &[0, 1, 2],
        required_coverage: &[CoverageEvent::SnapshotInstalled, CoverageEvent::Compacted],
        ..election_scope()
    }
}

fn replace_leader_scope() -> Scope {
    Scope {
        name: "ledger-voters",
        description: "3 voters, 4, then 3 without the leader, which hands over; with R11's wait",
        spare_member_count: 1,
        initial_condition: InitialCondition::LeaderElected,
        delivers_pre_votes_separately: false,
        drops_superseded_messages: true,
        action_budget: &[],
        voter_changes: &[VoterChange::Add(4), VoterChange::Remove(1)],
        required_coverage: &[
            CoverageEvent::VotersChangedTwice,
            CoverageEvent::SecondLeaderElected,
            CoverageEvent::VoterChangeDelayed,
        ],
        ..election_scope()
    }
}

fn add_voter_scope() -> Scope {
    Scope {
        name: "ledger-fourth",
        description: "a fourth voter comes, and another leads before that is final",
        action_budget: &[(BudgetedAction::ElectionTimeout, 1)],
        voter_changes: &[VoterChange::Add(4)],
        required_coverage: &[
            CoverageEvent::SecondLeaderElected,
            CoverageEvent::EntryOverwritten,
            CoverageEvent::ConcurrentLeaders,
        ],
        ..replace_leader_scope()
    }
}

impl Scope {
    /// Has no budget, so no faults occur.
    pub const EMPTY: Self = Self {
        name: "",
        description: "",
        spare_member_count: 0,
        initial_condition: InitialCondition::Founding,
        syncs_immediately: true,
        delivers_pre_votes_separately: false,
        drops_superseded_messages: false,
        action_budget: &[],
        initiating_nodes: &[],
        voter_changes: &[],
        required_coverage: &[],
    };

    /// Searches only the small scopes.
    pub fn find_by_name(name: &str) -> Option<Self> {
        small_scopes().into_iter().find(|s| s.name == name)
    }

    pub fn member_info(id: MemberId) -> MemberInfo {
        MemberInfo {
            name: member_name(id.0 as usize - 1),
            role: Role::Arbitrator,
            store: StoreId([id.0 as u8; 16]),
            addresses: vec![],
        }
    }

    fn founding_configuration() -> Configuration {
        Configuration {
            cluster: ClusterId([1; 16]),
            generation: Generation(0),
            voters: (1..=3).map(|id| (MemberId(id), Self::member_info(MemberId(id)))).collect(),
            learners: BTreeMap::new(),
            next_member_id: MemberId(4),
            timing: Profile::Lan.timing(),
            digest: [0; 16],
        }
    }

    fn initial_budget(&self) -> [u8; BudgetedAction::COUNT] {
        let mut budget = [0; BudgetedAction::COUNT];
        for (action, times) in self.action_budget {
            budget[*action as usize] = *times;
        }
        budget
    }

    pub fn initial_state(&self) -> LedgerCluster {
        let durable =
            DurableLedger::from_founding(Self::founding_configuration().with_simulated_keys());
        let entry = |index, raft_term| Entry {
            index: LogIndex(index),
            raft_term: RaftTerm(raft_term),
            wall_ms: 0,
            payload: EntryPayload::Noop,
        };
        let hard = |raft_term, vote, commit| HardState {
            raft_term: RaftTerm(raft_term),
            voted_for: Some(MemberId(vote)),
            commit_hint: LogIndex(commit),
        };
        let mut later_entries = vec![entry(2, 1)];
        let restarted = DurableLedger {
            hard_state: hard(1, 1, 2),
            entries: [durable.entries.clone(), later_entries.clone()].concat(),
            ..DurableLedger::default()
        };
        let mut disks = match self.initial_condition {
            InitialCondition::Founding => {
                later_entries.clear();
                vec![durable.clone(); 3]
            }
            InitialCondition::AllRestarted | InitialCondition::LeaderElected => vec![restarted; 3],
            InitialCondition::FollowerNeedsSnapshot => {
                later_entries.extend([entry(3, 3), entry(4, 3)]);
                let lagging = DurableLedger {
                    hard_state: hard(2, 3, 2),
                    entries: [restarted.entries, vec![entry(3, 2)]].concat(),
                    ..DurableLedger::default()
                };
                vec![DurableLedger::default(), DurableLedger::default(), lagging]
            }
        };
        let committed: Vec<CommittedEntry> =
            durable.entries.iter().chain(&later_entries).fold(Vec::new(), |mut f, e| {
                f.push(CommittedEntry::new(f.last(), e, e.raft_term));
                f
            });
        if let (InitialCondition::FollowerNeedsSnapshot, Some(last)) =
            (self.initial_condition, committed.last())
        {
            let snapshot = Snapshot {
                last_index: LogIndex(4),
                last_raft_term: RaftTerm(3),
                configuration: Self::founding_configuration(),
                config_index: ConfigIndex(1),
                state: last.snapshot_state(),
            };
            for disk in &mut disks[..2] {
                (disk.hard_state, disk.snapshot) = (hard(3, 1, 4), Some(snapshot.clone()));
            }
        }
        disks.extend((0..self.spare_member_count).map(|_| DurableLedger::default()));
        let mut cluster = LedgerCluster::new(disks, committed);
        for (raft_term, leader) in later_entries.iter().map(|e| (e.raft_term, MemberId(1))) {
            Arc::make_mut(&mut cluster.history).leaders_by_term.insert(raft_term, leader);
        }
        if self.initial_condition == InitialCondition::LeaderElected {
            cluster = super::liveness::elect_first_node(self, cluster);
        }
        cluster.remaining_budget = self.initial_budget();
        cluster
    }
}

/// Required by rule R11 in docs/explanation/protocol.md. The model advances the leader's clock by
/// this much when a change comes too soon.
pub const MIN_VOTER_CHANGE_INTERVAL: Duration = Duration::from_secs(10);
