//! The scopes of the ticket model, and a common interface to the scopes of all models.

use tierce_ticket::entry::RegrantCondition;

use crate::check::{self, ModelCheckReport, SearchOptions};
use crate::mutant::Mutant;
use crate::scope::{BudgetedAction, ClockRateCombinations, INITIAL_LOG_LEN, Scope, VoterChange};
use crate::world::CoverageEvent;
use crate::{copies, ledger, lending};

/// A scope is a named set of bounds, such as the faults allowed, within which a model is explored
/// completely.
#[derive(Clone, Debug)]
pub enum AnyModelScope {
    /// A scope of the ticket model, which covers promises, holders and registries.
    Tickets(Scope),
    Ledger(ledger::scope::Scope),
    /// A scope of the model for the copies of a ticket's data.
    Copies(copies::CopiesModel),
    Lending(lending::LendingModel),
}

impl AnyModelScope {
    pub fn all(large: bool) -> Vec<Self> {
        let (tickets, ledgers) = if large {
            (self::large_scopes(), ledger::scope::large_scopes())
        } else {
            (small_scopes(), ledger::scope::small_scopes())
        };
        let tickets = tickets.into_iter().map(AnyModelScope::Tickets);
        let copies = copies::copy_scopes(large).into_iter().map(AnyModelScope::Copies);
        let ledgers = ledgers.into_iter().map(AnyModelScope::Ledger);
        let lending = AnyModelScope::Lending(lending::LendingModel::new(large));
        tickets.chain(ledgers).chain(copies).chain([lending]).collect()
    }
    /// Searches only the small scopes.
    pub fn find_by_name(name: &str) -> Option<Self> {
        Self::all(false).into_iter().find(|scope| scope.name() == name)
    }
    pub fn name(&self) -> &'static str {
        match self {
            AnyModelScope::Tickets(scope) => scope.name,
            AnyModelScope::Ledger(scope) => scope.name,
            AnyModelScope::Copies(scope) => scope.name,
            AnyModelScope::Lending(_) => lending::SCOPE_NAME,
        }
    }
    /// Stops at the first violation.
    pub fn run_model_check(
        &self,
        mutant: Option<Mutant>,
        options: SearchOptions,
    ) -> ModelCheckReport {
        match self {
            AnyModelScope::Tickets(scope) => check::model_check_scope(scope, mutant, options),
            AnyModelScope::Ledger(scope) => {
                ledger::check::model_check_scope(scope, mutant, options)
            }
            AnyModelScope::Copies(scope) => {
                check::explore_state_space(scope.name, scope.clone(), options, copies::format_trace)
            }
            AnyModelScope::Lending(model) => check::explore_state_space(
                self.name(),
                model.clone(),
                options,
                lending::format_trace,
            ),
        }
    }
}

/// The small scopes with more clock rates, faults and decisions. Exploring them takes hours.
pub fn large_scopes() -> Vec<Scope> {
    let enlarge = |scope: Scope| Scope {
        clock_rates: ClockRateCombinations::All,
        max_log_len: scope.max_log_len + 2,
        allows_late_renewals: true,
        both_sites_lossy: true,
        delivers_responses_separately: true,
        electable_members: if scope.uses_real_ledgers { &[0, 1, 2] } else { &[] },
        action_budget: if scope.uses_real_ledgers {
            &LARGE_REAL_LEDGER_ACTION_BUDGET
        } else {
            scope.action_budget
        },
        checks_liveness: false, // covered by the small scopes, and would dominate the run time
        ..scope
    };
    small_scopes().into_iter().map(enlarge).collect()
}

const LARGE_REAL_LEDGER_ACTION_BUDGET: [(BudgetedAction, u8); 3] =
    [(BudgetedAction::Elect, 2), (BudgetedAction::Crash, 1), (BudgetedAction::Handover, 1)];

/// The scopes that are checked by default, because they can be explored quickly.
pub fn small_scopes() -> Vec<Scope> {
    let core = Scope { clock_rates: ClockRateCombinations::WorstCase, ..Scope::BASE };
    let mut scopes = lease_expiry_scopes(&core);
    scopes.push(cancelled_handover_scope());
    scopes.extend(restart_scopes(&core));
    scopes.extend(operator_action_scopes(&core));
    scopes.extend(membership_scopes(&core));
    scopes.extend(real_ledger_scopes(&core));
    scopes
}

fn lease_expiry_scopes(core: &Scope) -> Vec<Scope> {
    vec![
        Scope {
            allows_late_renewals: true,
            clock_rates: ClockRateCombinations::All,
            max_log_len: INITIAL_LOG_LEN + 2,
            ..core.clone()
        },
        Scope {
            name: "network",
            description: "answers travel by themselves, renewals arrive twice, any order",
            allows_late_renewals: true,
            delivers_responses_separately: true,
            allows_duplicate_renewals: true,
            ..core.clone()
        },
        Scope {
            name: "retries",
            description: "P spans ticks; overdue renewals are retried, and answers cross retries",
            promise_duration: 9,
            changed_promise_duration: 9,
            renew_interval: 3,
            delivers_responses_separately: true,
            required_coverage: &[
                CoverageEvent::GrantedAfterLapse,
                CoverageEvent::OldHolderRanUntilLastTick,
                CoverageEvent::RetrySent,
            ],
            ..core.clone()
        },
        Scope {
            name: "both-ways",
            description: "both sites' networks lose; a minority fences a session that lives",
            both_sites_lossy: true,
            required_coverage: &[
                CoverageEvent::GrantedAfterLapse,
                CoverageEvent::SessionSuperseded,
                CoverageEvent::FencedByMinority,
            ],
            ..core.clone()
        },
        Scope {
            name: "old-views",
            description: "members lag, and decide on what they know",
            lagging_members: &[0, 2],
            action_budget: &[(BudgetedAction::StaleDecision, 1)],
            max_log_len: INITIAL_LOG_LEN + 2,
            required_coverage: &[
                CoverageEvent::GrantedAfterLapse,
                CoverageEvent::RefusedByRegistry,
            ],
            ..core.clone()
        },
        Scope {
            name: "pause",
            description: "an agent frozen for any time; B of one unit; only the guard acts",
            promise_duration: 9,
            stop_budget: 1,
            action_budget: &[(BudgetedAction::Pause, 2)],
            fault_targets: &[0],
            clock_rates: ClockRateCombinations::Extremes,
            required_coverage: &[
                CoverageEvent::GrantedAfterLapse,
                CoverageEvent::GuardStoppedFrozenSite,
            ],
            ..core.clone()
        },
    ]
}

fn restart_scopes(core: &Scope) -> Vec<Scope> {
    vec![
        Scope {
            name: "restart",
            description: "voters crash, forget what they promised and come back from snapshot \
                 or log",
            action_budget: &[(BudgetedAction::Crash, 1)],
            fault_targets: &[1, 2],
            allows_log_replay: true,
            required_coverage: &[
                CoverageEvent::GrantedAfterLapse,
                CoverageEvent::QuarantineDelayedVote,
            ],
            ..core.clone()
        },
        Scope {
            name: "coordinator",
            description: "another node of the site takes over: a session supersedes the last",
            action_budget: &[(BudgetedAction::Crash, 1)],
            fault_targets: &[0],
            allows_log_replay: true,
            clock_rates: ClockRateCombinations::Extremes,
            max_log_len: INITIAL_LOG_LEN + 2,
            required_coverage: &[
                CoverageEvent::GrantedAfterLapse,
                CoverageEvent::SessionSuperseded,
            ],
            ..core.clone()
        },
        Scope {
            name: "delegation",
            description: "a second node pulls the time left and counts it by its own clock",
            has_delegate_node: true,
            action_budget: &[(BudgetedAction::Crash, 1)],
            fault_targets: &[0],
            clock_rates: ClockRateCombinations::SlowNode,
            required_coverage: &[
                CoverageEvent::GrantedAfterLapse,
                CoverageEvent::NodeRanWithoutCoordinator,
            ],
            ..core.clone()
        },
    ]
}

fn operator_action_scopes(core: &Scope) -> Vec<Scope> {
    vec![
        Scope {
            name: "planned-move",
            description: "handover, release and grant in one entry, lapse on the way",
            action_budget: &[(BudgetedAction::Handover, 1)],
            lagging_members: &[0],
            max_log_len: INITIAL_LOG_LEN + 3,
            required_coverage: &[CoverageEvent::GrantedAfterLapse, CoverageEvent::HandedOver],
            ..core.clone()
        },
        Scope {
            name: "forced-revoke",
            description: "a forced revoke of one ticket; voters name it as they learn of it",
            action_budget: &[(BudgetedAction::ForcedRevoke, 1)],
            lagging_members: &[2],
            max_log_len: INITIAL_LOG_LEN + 3,
            required_coverage: &[
                CoverageEvent::RevokedByForce,
                CoverageEvent::ReleasedOnForcedRevoke,
            ],
            ..core.clone()
        },
        Scope {
            name: "revoke-unseen",
            description: "a ticket is revoked by force and granted again before its site knows of \
                 either",
            action_budget: &[(BudgetedAction::ForcedRevoke, 1)],
            lagging_members: &[0],
            max_log_len: INITIAL_LOG_LEN + 3,
            required_coverage: &[CoverageEvent::RevokedByForce],
            // After a forced revoke, the ticket gets a new holder only by an operator's grant.
            checks_liveness: false,
            ..core.clone()
        },
        Scope {
            name: "timing",
            description: "T is lowered; a restarted voter waits out the largest that it ever \
                 promised",
            promise_duration: 6,
            changed_promise_duration: 3,
            action_budget: &[(BudgetedAction::SetTiming, 1), (BudgetedAction::Crash, 1)],
            fault_targets: &[1],
            max_log_len: INITIAL_LOG_LEN + 2,
            required_coverage: &[
                CoverageEvent::GrantedAfterLapse,
                CoverageEvent::QuarantineDelayedVote,
            ],
            ..core.clone()
        },
        Scope {
            name: "longer-t",
            description: "T is raised while leases of the old T run, and some do not know yet",
            changed_promise_duration: 9,
            action_budget: &[(BudgetedAction::SetTiming, 1)],
            lagging_members: &[0, 2],
            max_log_len: INITIAL_LOG_LEN + 2,
            required_coverage: &[CoverageEvent::GrantedAfterLapse, CoverageEvent::PromiseGrew],
            ..core.clone()
        },
        Scope {
            name: "device-proof",
            description: "regrant = fenced: nodes powered off, proof instead of the timer",
            regrant_condition: RegrantCondition::Fenced,
            action_budget: &[(BudgetedAction::PowerOff, 1)],
            fault_targets: &[0],
            checks_liveness: false, // without a device's proof, the ticket waits for an operator
            required_coverage: &[CoverageEvent::GrantedOnDeviceProof],
            max_log_len: INITIAL_LOG_LEN + 2,
            ..core.clone()
        },
    ]
}

fn membership_scopes(core: &Scope) -> Vec<Scope> {
    vec![
        Scope {
            name: "disks",
            description: "a voter's disk wiped, or restored from an old copy; back under a new \
                 number",
            spare_member_count: 1,
            action_budget: &[(BudgetedAction::WipeDisk, 1), (BudgetedAction::RestoreOldDisk, 1)],
            fault_targets: &[2],
            voter_changes: &[VoterChange::Remove(3), VoterChange::Add(4)],
            voter_changes_wait_for_disk_wipe: true,
            max_log_len: INITIAL_LOG_LEN + 3,
            required_coverage: &[
                CoverageEvent::GrantedAfterLapse,
                CoverageEvent::OldDiskRefused,
                CoverageEvent::WipedVoterReadmitted,
            ],
            // A voter that is refused for its old disk is never replaced, so a majority may be
            // gone for good.
            checks_liveness: false,
            ..core.clone()
        },
        Scope {
            name: "voters",
            description: "3 voters, 4, then 3 others: each step final at a bare majority, the \
                 rest lag",
            spare_member_count: 1,
            voter_changes: &[VoterChange::Add(4), VoterChange::Remove(2)],
            lagging_members: &[0],
            max_log_len: INITIAL_LOG_LEN + 2,
            required_coverage: &[
                CoverageEvent::VotersChangedTwice,
                CoverageEvent::DeadlineHeldByNewerConfiguration,
            ],
            checks_liveness: false, // the second site may be left without a vote
            ..core.clone()
        },
        Scope {
            name: "five-voters",
            description: "3 voters, 4, then 5, at bare majorities",
            spare_member_count: 2,
            voter_changes: &[VoterChange::Add(4), VoterChange::Add(5)],
            max_log_len: INITIAL_LOG_LEN + 2,
            required_coverage: &[
                CoverageEvent::VotersChangedTwice,
                CoverageEvent::GrantedAfterLapse,
            ],
            checks_liveness: false,
            ..core.clone()
        },
    ]
}

/// Returns the scopes that run the real ledger code, to check the ticket protocol across a few
/// elections and crashes.
///
/// Each new leader appends an entry of its own, so a scope's `max_log_len` must leave room for
/// those entries.
fn real_ledger_scopes(core: &Scope) -> Vec<Scope> {
    let core = Scope {
        uses_real_ledgers: true,
        fault_targets: &[2],
        allows_log_replay: true,
        // Once the election budget is spent, the cluster may stay without a leader.
        checks_liveness: false,
        ..core.clone()
    };
    vec![
        Scope {
            name: "lapse-on-ledger",
            electable_members: &[1],
            description: "real ledgers: lapse, expiry and grant while another leader comes",
            action_budget: &[(BudgetedAction::Elect, 1)],
            max_log_len: INITIAL_LOG_LEN + 3,
            required_coverage: &[
                CoverageEvent::GrantedAfterLapse,
                CoverageEvent::ConcurrentLeaders,
            ],
            ..core.clone()
        },
        Scope {
            name: "restart-on-ledger",
            description: "real ledgers: the leader restarts, and its registry with what its \
                 journal knows",
            action_budget: &[(BudgetedAction::Crash, 1)],
            max_log_len: INITIAL_LOG_LEN + 3,
            required_coverage: &[
                CoverageEvent::GrantedAfterLapse,
                CoverageEvent::SessionSuperseded,
            ],
            ..core.clone()
        },
        Scope {
            name: "crash-on-ledger",
            electable_members: &[1],
            description: "real ledgers: the leader restarts, and another leader comes before or \
                 after",
            action_budget: &[(BudgetedAction::Elect, 1), (BudgetedAction::Crash, 1)],
            max_log_len: INITIAL_LOG_LEN + 2,
            required_coverage: &[
                CoverageEvent::GrantedAfterLapse,
                CoverageEvent::ConcurrentLeaders,
            ],
            ..core.clone()
        },
        Scope {
            name: "planned-move-on-ledger",
            electable_members: &[1],
            description: "real ledgers: handover, release and grant while another leader comes",
            action_budget: &[(BudgetedAction::Elect, 1), (BudgetedAction::Handover, 1)],
            max_log_len: INITIAL_LOG_LEN + 3,
            required_coverage: &[CoverageEvent::HandedOver, CoverageEvent::ConcurrentLeaders],
            ..core
        },
    ]
}

/// Guards against a past bug: after a cancelled handover, the holder kept running under a term
/// whose release was still in flight.
fn cancelled_handover_scope() -> Scope {
    Scope {
        name: "called-off",
        description: "a handover is called off while the holder's release is on its way",
        action_budget: &[(BudgetedAction::Handover, 1), (BudgetedAction::CancelHandover, 1)],
        clock_rates: ClockRateCombinations::WorstCase,
        lagging_members: &[0],
        max_log_len: INITIAL_LOG_LEN + 4,
        required_coverage: &[CoverageEvent::HandedOver],
        ..Scope::BASE
    }
}
