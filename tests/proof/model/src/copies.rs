//! Model checking of the rules for a ticket's data (D1 to D8 in docs/explanation/protocol.md), with
//! the real `ReplicationState` and two real `CopyManager`s. The copies are at two sites, or on two
//! nodes of one site.
//!
//! The other models prove that one site at a time holds the ticket, and that the old holder stops
//! before the new one starts. This model assumes both, for sites and for the nodes of a site. A
//! store is modelled as a list of writes. A store that follows a primary with a different history
//! would lose its own writes, as Redis does, so such following counts as a violation.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use stateright::{Model, Property};
use tierce_ticket::data::{
    ANY_LOSS, Certainty, CopyContext, CopyManager, CopyReport, CopyRole, CopyStep, DataEvent,
    DataOp, Lineage, MaxLoss, Position, ProgressStamp, RejoinPolicy, ReplicationState,
    ServiceIntent, StoreObservation, TicketOwnership, Unit,
};
use tierce_ticket::ids::{CopyName, MemberName, SessionId};

#[derive(Clone, Debug)]
pub struct CopiesModel {
    pub name: &'static str,
    max_lost_writes: u64,
    enforces_ceiling: bool,
    initial_action_budget: ActionBudget,
    copy_names: [CopyName; 2],
    /// The site of each copy.
    sites: [MemberName; 2],
}

/// How many more times each kind of action may occur on the current path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct ActionBudget {
    writes: u8,
    takeovers: u8,
    delayed_ops: u8,
    partitions: u8,
    manual_promotions: u8,
    loss_acceptances: u8,
    unreachable_reports: u8,
}

/// `large` allows one more write and one more takeover in each scope.
pub fn copy_scopes(large: bool) -> Vec<CopiesModel> {
    let (extra, none) = (u8::from(large), ActionBudget::default());
    let scope = |name, max_loss, enforced, budget: ActionBudget| CopiesModel {
        name,
        max_lost_writes: max_loss,
        enforces_ceiling: enforced,
        initial_action_budget: ActionBudget {
            writes: budget.writes + extra,
            takeovers: budget.takeovers + extra,
            ..budget
        },
        copy_names: ["paris", "rome"].map(|name| name.parse().expect("a name")),
        sites: ["paris", "rome"].map(|name| name.parse().expect("a name")),
    };
    let on_nodes = |scope| CopiesModel {
        copy_names: ["paris.1", "paris.2"].map(|name| name.parse().expect("a name")),
        sites: ["paris", "paris"].map(|name| name.parse().expect("a name")),
        ..scope
    };
    let node_budget = ActionBudget { writes: 2, takeovers: 1, unreachable_reports: 1, ..none };
    vec![
        scope(
            "data-async",
            1,
            true,
            ActionBudget { writes: 2, takeovers: 2, delayed_ops: 1, ..none },
        ),
        scope(
            "data-sync",
            0,
            false,
            ActionBudget { writes: 2, takeovers: 1, delayed_ops: 1, partitions: 1, ..none },
        ),
        scope(
            "data-by-hand",
            1,
            true,
            ActionBudget {
                writes: 1,
                takeovers: 1,
                manual_promotions: 1,
                loss_acceptances: 1,
                ..none
            },
        ),
        on_nodes(scope("data-nodes-async", 1, true, node_budget)),
        on_nodes(scope(
            "data-nodes-sync",
            0,
            false,
            ActionBudget { writes: 1, partitions: 1, ..node_budget },
        )),
    ]
}

/// A timeline and a number that identifies the write.
type WriteId = (u32, u8);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Store {
    log: Vec<WriteId>,
    timeline: u32,
    is_primary: bool,
    is_following: bool,
    is_synchronous: bool,
    ceiling: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CopiesState {
    replication: ReplicationState,
    stores: [Store; 2],
    managers: [CopyManager; 2],
    holder: usize,
    /// False between `StartMove` and `FinishMove`.
    holder_may_serve: bool,
    /// The holder got the ticket by a planned move, or is giving it up.
    is_planned_move: bool,
    is_partitioned: bool,
    /// An operation that is still on its way to the ledger.
    delayed_op: Option<DataOp>,
    /// The writes that were acknowledged, and that no promotion has lost yet.
    acknowledged_writes: BTreeSet<WriteId>,
    remaining_budget: ActionBudget,
    violation: Option<Violation>,
    has_lost_write: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Violation {
    ExcessiveLoss,
    LossInPlannedMove,
    UnsavedWritesOverwritten,
    DivergedCopyPromoted,
}

/// A `usize` is the index of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Write,
    Replicate(usize),
    StepManager(usize),
    /// The manager proposes a ledger operation, which stays in flight until `CommitDelayedOp`.
    DelayOp(usize),
    CommitDelayedOp,
    Partition,
    HealPartition,
    LoseHolder,
    StartMove,
    FinishMove,
    Promote,
    PromoteManually,
    AcceptLoss,
    /// The site reports that the node of this copy does not answer.
    ReportUnreachable(usize),
}

impl CopiesModel {
    fn observe_store(&self, state: &CopiesState, index: usize) -> StoreObservation {
        let (own, other, peer) =
            (&state.stores[index], &state.stores[1 - index], &self.copy_names[1 - index]);
        let streams = |to: &Store, from: &Store| {
            !state.is_partitioned
                && to.is_following
                && !to.is_primary
                && from.log.starts_with(&to.log)
        };
        let replica = (own.is_primary && streams(other, own)).then_some(other.log.len() as u64);
        StoreObservation {
            role: if own.is_primary { CopyRole::Primary } else { CopyRole::Standby },
            system_id: "db".to_owned(),
            position: Some(Position { timeline: own.timeline, offset: own.log.len() as u64 }),
            replicas: replica.map(|offset| (peer.clone().into(), offset)).into_iter().collect(),
            synchronous: own.is_synchronous.then(|| peer.clone().into()).into_iter().collect(),
            write_limit: self.enforces_ceiling.then_some(own.ceiling),
            upstream: own.is_following.then(|| peer.clone()),
            streaming: streams(own, other),
            ..StoreObservation::default()
        }
    }

    fn with_copy_manager<T>(
        &self,
        state: &mut CopiesState,
        index: usize,
        call: impl FnOnce(&mut CopyManager, &CopyContext<'_>) -> T,
    ) -> T {
        let (observation, others) =
            (self.observe_store(state, index), std::slice::from_ref(&self.copy_names[1 - index]));
        let context = CopyContext {
            local_copy: &self.copy_names[index],
            session: SessionId(1),
            intent: if state.holder == index && state.holder_may_serve {
                ServiceIntent::Serve
            } else {
                ServiceIntent::StandBy
            },
            other_copies: others,
            live_copies: others,
            replication_state: &state.replication,
            observation: &observation,
            ceiling_headroom: 1,
            min_takeover_offset: 0,
        };
        call(&mut state.managers[index], &context)
    }

    fn commit_op(&self, state: &mut CopiesState, op: &DataOp) -> Option<DataEvent> {
        let holder = Some(&self.sites[state.holder]);
        // A move between two nodes of one site is not a planned move for the ledger, because the
        // ticket stays at that site.
        let planned = state.is_planned_move && self.sites[0] != self.sites[1];
        let result = state.replication.apply_op(
            op,
            TicketOwnership { holder, is_planned_move: planned, allowed_sites: &self.sites },
        );
        // Reset all revisions to 0, because growing counters would make the state space infinite. A
        // delayed report keeps only whether its revision is current (0) or stale (`u64::MAX`).
        if let Some(DataOp::Report { copy, revision: after, .. }) = &mut state.delayed_op {
            *after = if *after == state.replication.copy_revision(copy) { 0 } else { u64::MAX };
        }
        state.replication.copies.values_mut().for_each(|copy| copy.revision = 0);
        result.ok()
    }

    /// Returns `None` if the ledger refuses the step.
    fn execute_manager_step(
        &self,
        state: &mut CopiesState,
        index: usize,
        step: &CopyStep,
    ) -> Option<()> {
        state.managers[index].on_step_started(step);
        let source = state.stores[1 - index].clone();
        let store = &mut state.stores[index];
        match step {
            CopyStep::Commit(op) => {
                let automatic = state.replication.accepted_loss.is_none();
                if let DataEvent::Promoted { loss, .. } = self.commit_op(state, op)? {
                    let bound = loss.filter(|loss| loss.certainty == Certainty::Bound);
                    self.record_promotion_violations(
                        state,
                        index,
                        bound.map(|loss| loss.amount.count),
                        automatic,
                    );
                }
            }
            CopyStep::Start | CopyStep::Rename | CopyStep::Prepare => {}
            CopyStep::Follow(_) => store.is_following = true,
            CopyStep::Detach => store.is_following = false,
            CopyStep::SetSynchronous(standbys) => store.is_synchronous = !standbys.is_empty(),
            CopyStep::SetWriteLimit(offset) => store.ceiling = *offset,
            CopyStep::Promote(timeline) => (store.is_primary, store.timeline) = (true, *timeline),
            CopyStep::Demote => store.is_primary = false,
            CopyStep::Rewind { .. } | CopyStep::Seed(_) => {
                (store.log, store.timeline, store.is_following) =
                    (source.log, source.timeline, true);
                state.managers[index].rejoin_note = Some(String::new());
            }
        }
        state.managers[index].on_step_succeeded(step);
        Some(())
    }

    /// Compares the ledger's loss bound with the real loss, and records any violation.
    fn record_promotion_violations(
        &self,
        state: &mut CopiesState,
        index: usize,
        bound: Option<u64>,
        automatic: bool,
    ) {
        let log = &state.stores[index].log;
        let lost =
            state.acknowledged_writes.iter().filter(|write| !log.contains(write)).count() as u64;
        let other = &state.stores[1 - index];
        let diverged = state.replication.forks.iter().rev().nth(1).is_some_and(|previous| {
            let is_unused = other.timeline < previous.timeline && log.starts_with(&other.log);
            previous.copy == self.copy_names[1 - index] && !other.log.starts_with(log) && !is_unused
        });
        if bound.is_some_and(|bound| lost > bound) || automatic && lost > self.max_lost_writes {
            state.violation = Some(Violation::ExcessiveLoss);
        } else if automatic && state.is_planned_move && lost > 0 {
            state.violation = Some(Violation::LossInPlannedMove);
        } else if automatic && diverged {
            state.violation = Some(Violation::DivergedCopyPromoted);
        }
        state.has_lost_write |= lost > 0;
        state.acknowledged_writes.retain(|write| log.contains(write));
    }

    fn apply_action(&self, state: &mut CopiesState, action: Action) -> Option<()> {
        let (holder, spend) =
            (state.holder, |remaining: &mut u8| remaining.checked_sub(1).map(|n| *remaining = n));
        match action {
            Action::Write => {
                let store = &mut state.stores[holder];
                let has_room = !self.enforces_ceiling || (store.log.len() as u64) < store.ceiling;
                (store.is_primary && has_room).then_some(())?;
                spend(&mut state.remaining_budget.writes)?;
                store.log.push((store.timeline, state.remaining_budget.writes));
            }
            Action::Replicate(index) => {
                let (from, to) = (state.stores[1 - index].clone(), &mut state.stores[index]);
                (to.is_following && !to.is_primary && !state.is_partitioned).then_some(())?;
                if !from.log.starts_with(&to.log) {
                    state.violation = Some(Violation::UnsavedWritesOverwritten);
                }
                to.log.extend(from.log.get(to.log.len()));
                let next = from.log.get(to.log.len());
                to.timeline = next.map_or(from.timeline, |(timeline, _)| *timeline);
            }
            Action::StepManager(index) => {
                let step = self.with_copy_manager(state, index, CopyManager::next_step)?;
                self.execute_manager_step(state, index, &step);
            }
            Action::DelayOp(index) => {
                let step = self.with_copy_manager(state, index, CopyManager::next_step)?;
                let CopyStep::Commit(op) = &step else { return None };
                spend(&mut state.remaining_budget.delayed_ops)?;
                state.managers[index].on_step_started(&step);
                state.delayed_op = Some(op.clone());
            }
            Action::CommitDelayedOp => {
                let op = state.delayed_op.take()?;
                self.commit_op(state, &op);
            }
            Action::Partition => {
                spend(&mut state.remaining_budget.partitions)?;
                state.is_partitioned = true;
            }
            Action::HealPartition => state.is_partitioned = false,
            Action::LoseHolder => {
                spend(&mut state.remaining_budget.takeovers)?;
                state.stores[holder].is_primary = false;
                (state.holder, state.holder_may_serve, state.is_planned_move) =
                    (1 - holder, true, false);
            }
            Action::StartMove => {
                state.stores[holder].is_primary.then_some(())?;
                spend(&mut state.remaining_budget.takeovers)?;
                (state.stores[holder].is_primary, state.holder_may_serve, state.is_planned_move) =
                    (false, false, true);
            }
            Action::FinishMove => {
                // Within a site, the move can finish once the old primary has reported its final
                // position. The ledger checks at the promotion that the successor has reached it.
                let is_demoted_within_site =
                    self.sites[0] == self.sites[1] && state.replication.primary_demoted;
                (!state.holder_may_serve
                    && (is_demoted_within_site
                        || state
                            .replication
                            .has_final_writes_of_primary(&self.copy_names[1 - holder])))
                .then_some(())?;
                (state.holder, state.holder_may_serve) = (1 - holder, true);
            }
            Action::Promote => {
                (state.holder_may_serve && !state.stores[holder].is_primary).then_some(())?;
                state.stores[holder].is_following = false;
                for step in self.with_copy_manager(state, holder, |manager, context| {
                    manager.promotion_steps(context)
                })? {
                    self.execute_manager_step(state, holder, &step)?;
                }
            }
            Action::PromoteManually => {
                spend(&mut state.remaining_budget.manual_promotions)?;
                let store = &mut state.stores[1 - holder];
                (store.is_primary, store.is_following) = (true, false);
                store.timeline += 1;
                store.log.push((store.timeline, u8::MAX));
                // Tierce cannot prevent an administrator from promoting a copy by hand. The copy's
                // manager must demote it in its very next step, which therefore runs here.
                self.apply_action(state, Action::StepManager(1 - holder))?;
            }
            Action::AcceptLoss => {
                (state.holder_may_serve && !state.stores[holder].is_primary).then_some(())?;
                spend(&mut state.remaining_budget.loss_acceptances)?;
                let site = self.sites[holder].clone();
                self.commit_op(state, &DataOp::AcceptLoss { site, count: ANY_LOSS });
            }
            Action::ReportUnreachable(index) => {
                spend(&mut state.remaining_budget.unreachable_reports)?;
                let (copy, report) = (self.copy_names[index].clone(), CopyReport::default());
                self.commit_op(
                    state,
                    &DataOp::Report {
                        copy,
                        revision: 0,
                        report: Box::new(report),
                        stamp: ProgressStamp::default(),
                    },
                );
            }
        }
        let (own, other) = (&state.stores[state.holder], &state.stores[1 - state.holder]);
        let stored =
            own.log.iter().filter(|write| !own.is_synchronous || other.log.contains(write));
        state.acknowledged_writes.extend(stored.filter(|_| own.is_primary));
        Some(())
    }

    /// Checks rule D5: if the standby's last report is current, the ledger knows exactly how many
    /// of its writes have diverged.
    fn is_divergence_known(&self, state: &CopiesState) -> bool {
        let (primary, copy) = (&state.stores[state.holder], &state.stores[1 - state.holder]);
        let name = &self.copy_names[1 - state.holder];
        let reported = state.replication.copies.get(name).and_then(|copy| copy.report.position);
        let shared = copy.log.iter().zip(&primary.log).take_while(|(a, b)| a == b).count();
        let diverged_writes = (copy.log.len() - shared) as u64;
        match state.replication.reported_lineage(name) {
            _ if !primary.is_primary
                || reported != self.observe_store(state, 1 - state.holder).position =>
            {
                true
            }
            Some(Lineage::Prefix { .. }) => diverged_writes == 0,
            Some(Lineage::Diverged { extra_writes: own, .. }) => diverged_writes == own,
            _ => true,
        }
    }
}

impl Model for CopiesModel {
    type State = CopiesState;
    type Action = Action;

    fn init_states(&self) -> Vec<CopiesState> {
        let mut manager = CopyManager::default();
        manager.rejoin_policy = RejoinPolicy::Reseed;
        let store = Store { timeline: 1, ..Store::default() };
        let mut state = CopiesState {
            replication: ReplicationState {
                max_loss: MaxLoss::Log(Unit::Bytes.amount(self.max_lost_writes)),
                ..ReplicationState::default()
            },
            stores: [store.clone(), store],
            managers: [manager.clone(), manager],
            holder: 0,
            holder_may_serve: true,
            is_planned_move: false,
            is_partitioned: false,
            delayed_op: None,
            acknowledged_writes: BTreeSet::new(),
            remaining_budget: self.initial_action_budget,
            violation: None,
            has_lost_write: false,
        };
        if self.sites[0] == self.sites[1] {
            let (site, copies) = (self.sites[0].clone(), self.copy_names.to_vec());
            self.commit_op(&mut state, &DataOp::DeclareCopies { site, copies });
        }
        for action in [Action::StepManager(1), Action::Promote, Action::StepManager(1)] {
            self.apply_action(&mut state, action).expect("the first promotion succeeds");
        }
        vec![state]
    }

    fn actions(&self, _: &CopiesState, actions: &mut Vec<Action>) {
        actions.extend([
            Action::Write,
            Action::CommitDelayedOp,
            Action::Partition,
            Action::HealPartition,
            Action::LoseHolder,
            Action::StartMove,
        ]);
        actions.extend([
            Action::FinishMove,
            Action::Promote,
            Action::PromoteManually,
            Action::AcceptLoss,
        ]);
        actions.extend((0..2).flat_map(|index| {
            [Action::Replicate(index), Action::StepManager(index), Action::DelayOp(index)]
        }));
        actions.extend((0..2).map(Action::ReportUnreachable));
    }

    fn next_state(&self, before: &CopiesState, action: Action) -> Option<CopiesState> {
        let mut state = before.clone();
        self.apply_action(&mut state, action).map(|()| state).filter(|state| state != before)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let always = Property::<Self>::always;
        let sometimes = Property::<Self>::sometimes;
        vec![
            always("D3: only the holder accepts writes", |_, state| {
                !state.stores[1 - state.holder].is_primary
            }),
            always("D2, D6: no more is lost than was said and allowed", |_, state| {
                state.violation != Some(Violation::ExcessiveLoss)
            }),
            always("D4: a planned move loses nothing", |_, state| {
                state.violation != Some(Violation::LossInPlannedMove)
            }),
            always("D5: divergence is known exactly", Self::is_divergence_known),
            always("D7: nothing is overwritten unsaved", |_, state| {
                state.violation != Some(Violation::UnsavedWritesOverwritten)
            }),
            always("D8: no diverged copy takes over", |_, state| {
                state.violation != Some(Violation::DivergedCopyPromoted)
            }),
            sometimes("a takeover keeps a write", |_, state| {
                state.holder == 1
                    && state.stores[1].is_primary
                    && !state.is_planned_move
                    && !state.stores[1].log.is_empty()
            }),
            sometimes("a planned move ends", |_, state| {
                state.is_planned_move && state.stores[1].is_primary
            }),
            sometimes("a takeover loses a write, if that is allowed", |scope, state| {
                state.has_lost_write || scope.max_lost_writes == 0
            }),
        ]
    }
}

pub fn format_trace(path: &[(CopiesState, Option<Action>)]) -> String {
    path.iter().fold(String::new(), |mut trace, (state, action)| {
        let _ = writeln!(
            trace,
            "  {:?}\n{}",
            state.stores,
            action.map_or(String::new(), |a| format!("{a:?}"))
        );
        trace
    })
}
