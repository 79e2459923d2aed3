//! The result of an evacuation, which is also its `--json` output.

use std::collections::BTreeMap;

use serde::Serialize;
use tierce_api::control::ErrorView;

use super::plan::EvacuationPlan;

#[derive(Clone, Debug, Serialize)]
#[serde(tag = "result", rename_all = "kebab-case")]
pub(super) enum MoveOutcome {
    /// The service has started at the new site.
    Moved { took_ms: u64 },
    /// The move failed, or its result is unknown.
    Failed(Box<ErrorView>),
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct EvacuationReport {
    pub(super) plan: EvacuationPlan,
    /// Keyed by ticket. Moves that never started are absent.
    pub(super) moves: BTreeMap<String, MoveOutcome>,
    /// The holder of each ticket at the end. Empty if the ledger could not be read.
    pub(super) holders: BTreeMap<String, Option<String>>,
    /// The time from the beginning of the first move to the end of the last.
    pub(super) took_ms: u64,
    /// Set if the run stopped early. Flattened, so that the JSON has the same error fields as that
    /// of any other command.
    #[serde(flatten)]
    pub(super) failure: Option<ErrorView>,
}

impl EvacuationReport {
    pub(super) fn new(plan: EvacuationPlan) -> Self {
        Self { plan, moves: BTreeMap::new(), holders: BTreeMap::new(), took_ms: 0, failure: None }
    }

    /// For example, "3 of 5 tickets have moved".
    pub(super) fn format_progress(&self) -> String {
        let moved = self.moves.values().filter(|m| matches!(m, MoveOutcome::Moved { .. })).count();
        format!("{moved} of {} tickets have moved", self.plan.steps.iter().flatten().count())
    }
}
