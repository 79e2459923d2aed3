//! Establishes that the timeline of a failed promotion has taken no write (D5).
//!
//! A position at the fork does not show that by itself. The promotion may still take effect, the
//! store may not have replayed its whole log, or the copy may be a restored backup.

use serde::{Deserialize, Serialize};

use super::{CopyContext, CopyRole, CopyStep, Position, ReplicationState, TimelineFork};
use crate::ids::{CopyName, SessionId};

/// The primary that the latest fork has replaced. It may resume if that fork stays unused (D8).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DisplacedPrimary {
    pub copy: CopyName,
    /// The furthest offset that was reported on its timeline. With less, it may be a backup.
    pub min_offset: u64,
}

impl ReplicationState {
    /// Call this before `fork` is added. An operator's consent to a loss is final.
    pub(super) fn primary_displaced_by(&self, fork: &TimelineFork) -> Option<DisplacedPrimary> {
        let last = self.latest_fork().filter(|_| self.accepted_loss.is_none())?;
        if last.timeline == fork.from.timeline {
            return Some(DisplacedPrimary { copy: last.copy.clone(), min_offset: self.max_offset });
        }
        self.displaced_primary.clone().filter(|_| last.from == fork.from)
    }

    /// Returns true if the promotions that have displaced this copy have all failed. No client has
    /// seen their timelines, so its further log contradicts nothing.
    pub(super) fn may_resume_as_primary(&self, name: &CopyName, position: Position) -> bool {
        let Some((fork, displaced)) = self.latest_fork().zip(self.displaced_primary.as_ref())
        else {
            return false;
        };
        let report = self.copies.get(&fork.copy).map(|copy| &copy.report);
        self.primary_demoted
            && report.is_some_and(|report| report.unused_timeline == Some(fork.timeline))
            && self.max_offset == fork.from.offset
            && displaced.copy == *name
            && position.timeline == fork.from.timeline
            && position.offset >= displaced.min_offset
    }
}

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
