//! The properties of the ledger model.

use stateright::{Model, Property};

use super::action::{self, Action};
use super::history::{CoverageEvent, Violation};
use super::scope::Scope;
use super::state::LedgerCluster;
use super::{liveness, trace};
use crate::check::{ModelCheckReport, SearchOptions, explore_state_space};
use crate::mutant::Mutant;

/// Liveness is expensive to check, so only one state in this many is tested.
const STATES_PER_LIVENESS_CHECK: u64 = 97;

#[derive(Clone, Debug)]
pub struct LedgerModel {
    pub scope: Scope,
    pub mutant: Option<Mutant>,
}

macro_rules! safety_properties {
    ($($variant:ident),+) => {
        vec![$(Property::<LedgerModel>::always(
            Violation::$variant.property_name(),
            |_, c| c.violation != Some(Violation::$variant),
        ),)+]
    };
}

macro_rules! match_coverage_property {
    ($sign:expr, $($variant:ident),+) => {
        match $sign {
            $(CoverageEvent::$variant => Property::<LedgerModel>::sometimes(
                CoverageEvent::$variant.property_name(),
                |_, c| c.has_coverage(CoverageEvent::$variant),
            ),)+
        }
    };
}

/// Properties are function pointers and cannot capture `event`, so a macro generates one per
/// variant.
fn coverage_property(event: CoverageEvent) -> Property<LedgerModel> {
    match_coverage_property!(
        event,
        SecondLeaderElected,
        ConcurrentLeaders,
        EntryOverwritten,
        UnsyncedRecordsLost,
        ReadAnswered,
        ReadFailed,
        Compacted,
        SnapshotInstalled,
        VotersChangedTwice,
        VoterChangeDelayed
    )
}

impl Model for LedgerModel {
    type State = LedgerCluster;
    type Action = Action;

    fn init_states(&self) -> Vec<LedgerCluster> {
        vec![self.scope.initial_state()]
    }
    fn actions(&self, cluster: &LedgerCluster, actions: &mut Vec<Action>) {
        action::collect_enabled_actions(&self.scope, cluster, actions);
    }
    fn next_state(&self, cluster: &LedgerCluster, action: Action) -> Option<LedgerCluster> {
        action::apply_action(&self.scope, cluster, &action, self.mutant)
    }
    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = safety_properties!(
            DivergentHistory,
            TwoLeadersInTerm,
            LeaderLacksCommittedEntry,
            CommitIndexRegressed,
            StaleRead,
            AlarmRaised,
            JournalReplayFailed
        );
        if self.mutant.is_none() {
            properties.push(Property::<Self>::always(
                "LIVE: it finds a leader again",
                |model, cluster| {
                    !cluster.digest().is_multiple_of(STATES_PER_LIVENESS_CHECK)
                        || liveness::can_regain_leader(&model.scope, cluster)
                },
            ));
            properties.extend(self.scope.required_coverage.iter().map(|s| coverage_property(*s)));
        }
        properties
    }
}

/// Stops at the first violation.
pub fn model_check_scope(
    scope: &Scope,
    mutant: Option<Mutant>,
    options: SearchOptions,
) -> ModelCheckReport {
    let model = LedgerModel { scope: scope.clone(), mutant };
    explore_state_space(scope.name, model, options, trace::format_trace)
}
