//! Establishes that the timeline of a failed promotion has taken no write (D5).
//!
//! A position at the fork does not show that by itself. The promotion may still take effect, the
//! store may not have replayed its whole log, or the copy may be a restored backup.

use super::{CopyContext, CopyRole, CopyStep, Position};
use crate::ids::SessionId;

/// Consecutive promotions from one position, none of which was seen to take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct PromotionAttempt {
    session: SessionId,
    from: Position,
    first_timeline: u32,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    /// The store may still become a primary.
    Pending,
    Demoted,
    /// The store has replayed its whole log since the demotion.
    Detached,
}

impl PromotionAttempt {
    /// Includes the forks of `previous`, because the ledger may refuse the new one.
    pub(super) fn new(
        previous: Option<Self>,
        session: SessionId,
        from: Position,
        timeline: u32,
    ) -> Self {
        let first_timeline = previous.map_or(timeline, |previous| previous.first_timeline);
        Self { session, from, first_timeline, stage: Stage::Pending }
    }

    /// Returns false if the copy may have changed since the attempt began.
    pub(super) fn is_valid(&self, context: &CopyContext<'_>) -> bool {
        let observation = context.observation;
        context.session == self.session
            && !matches!(observation.role, CopyRole::Primary | CopyRole::Empty)
            && observation.position.is_none_or(|position| position == self.from)
    }

    pub(super) fn on_step_succeeded(&mut self, step: &CopyStep) {
        self.stage = match (self.stage, step) {
            (_, CopyStep::Demote) | (Stage::Detached, CopyStep::Start) => Stage::Demoted,
            (Stage::Demoted, CopyStep::Detach) => Stage::Detached,
            (stage, _) => stage,
        };
    }

    pub(super) fn next_step(&self, context: &CopyContext<'_>) -> Option<CopyStep> {
        self.committed_timeline(context)?;
        match self.stage {
            Stage::Pending => Some(CopyStep::Demote),
            Stage::Demoted => Some(CopyStep::Detach),
            Stage::Detached => None,
        }
    }

    pub(super) fn unused_timeline(&self, context: &CopyContext<'_>) -> Option<u32> {
        // Detaching has no effect on a copy whose own cluster has another leader.
        let is_final = self.stage == Stage::Detached && context.observation.elected != Some(false);
        self.committed_timeline(context).filter(|_| is_final)
    }

    /// Returns `None` unless the latest fork belongs to this attempt, and the store is still there.
    fn committed_timeline(&self, context: &CopyContext<'_>) -> Option<u32> {
        let fork = context.replication_state.latest_fork()?;
        (self.is_valid(context)
            && context.observation.role == CopyRole::Standby
            && fork.copy == *context.local_copy
            && fork.from == self.from
            && fork.timeline >= self.first_timeline)
            .then_some(fork.timeline)
    }
}
