//! Compares a copy with the primary's history, and decides whether it may be promoted.
//!
//! This module compares only offsets and reads no clock, so a standby's computed loss does not grow
//! with the time since the primary died.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{
    ANY_LOSS, CopyRole, DataEvent, LogAmount, MaxLoss, Position, ReplicationState, StoreHealth,
    TicketOwnership, Unit,
};
use crate::ids::{CopyName, MemberName};
use crate::rules;

/// The relation of a copy's history to the primary's (D5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lineage {
    /// The copy has the primary's history up to `offset`, and nothing else.
    Prefix {
        offset: u64,
    },
    /// The copy has the primary's history up to `shared_offset`, followed by writes that the
    /// primary lacks.
    Diverged {
        shared_offset: u64,
        extra_writes: u64,
    },
    /// The copy has written outside of Tierce (D3, D10), or its timeline is older than the oldest
    /// retained fork.
    Unrelated,
    ForeignDatabase,
}

impl Lineage {
    pub fn is_diverged(self) -> bool {
        !matches!(self, Self::Prefix { .. })
    }
}

crate::keywords! {
    pub enum Certainty {
        /// No more than this is lost.
        Bound = "bound",
        /// The store cannot make commits wait at the ceiling, so more may be lost.
        Estimate = "estimate",
    }
}

/// The acknowledged writes that a promotion loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Loss {
    pub amount: LogAmount,
    pub certainty: Certainty,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.certainty {
            Certainty::Bound if self.amount.count == 0 => f.write_str("nothing"),
            _ if self.amount.unit == Unit::Time => self.amount.fmt(f),
            Certainty::Bound => write!(f, "at most {}", self.amount),
            Certainty::Estimate => write!(f, "up to {} (estimate)", self.amount),
        }
    }
}

/// The rule that bounds the loss of a promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AllowedLoss {
    Configured(MaxLoss),
    /// The stopped primary has all writes, and usually returns (D4).
    PlannedStop,
}

impl fmt::Display for AllowedLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Configured(limit) => write!(f, "{limit} may be lost"),
            Self::PlannedStop => f.write_str("nothing may be lost after a planned stop"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum PromotionBlocker {
    #[error("it has not reported its copy")]
    NoReport,
    #[error("the state of its copy is {0}")]
    NotRunning(CopyRole),
    #[error("its copy does not receive the primary's log")]
    NotStreaming,
    #[error("its copy belongs to another database")]
    ForeignDatabase,
    #[error("its copy has writes that the ledger does not know")]
    UnrelatedHistory,
    #[error("its copy has diverged by {extra_writes}, and a takeover would lose {loss}")]
    Diverged { extra_writes: LogAmount, loss: Loss },
    #[error("a takeover would lose {loss}, but {allowed}")]
    TooFarBehind { loss: Loss, allowed: AllowedLoss },
    #[error("no copy was promoted yet, and the copy at {0} may be newer")]
    OtherCopyMayBeNewer(CopyName),
    #[error("its copy is paused")]
    Paused,
    #[error("the primary's copy is paused, so it would not hand its last writes over")]
    PrimaryPaused,
    #[error("the storage or the server of its copy finishes no writes")]
    Stuck,
    #[error(
        "its copy may be an old backup: no voter remembers its position, and no other copy \
         confirms it"
    )]
    Unverified,
    #[error("its disk may have missed writes, and has not met its peer since")]
    StaleDisk,
}

impl PromotionBlocker {
    /// Returns `None` if accepting a loss would not make the copy promotable.
    pub fn loss_to_accept(&self) -> Option<u64> {
        match self {
            Self::NoReport
            | Self::Paused
            | Self::PrimaryPaused
            | Self::Stuck
            | Self::NotRunning(_)
            | Self::NotStreaming => None,
            Self::ForeignDatabase
            | Self::Unverified
            | Self::StaleDisk
            | Self::UnrelatedHistory
            | Self::OtherCopyMayBeNewer(_) => Some(ANY_LOSS),
            Self::Diverged { loss, .. } | Self::TooFarBehind { loss, .. } => {
                Some(loss.amount.count)
            }
        }
    }
}

impl ReplicationState {
    pub fn amount_in_store_unit(&self, count: u64) -> LogAmount {
        self.max_loss.unit().amount(count)
    }

    pub(super) fn acceptance_event(&self, site: MemberName, count: u64) -> DataEvent {
        let is_foreign = |name| self.reported_lineage(name) == Some(Lineage::ForeignDatabase);
        let mut candidates =
            self.copies.keys().filter(|name| name.is_at_site(&site) && !self.is_paused(name));
        let replaces_database =
            candidates.next().is_some_and(is_foreign) && candidates.all(is_foreign);
        if count == ANY_LOSS && (replaces_database || self.forks.is_empty()) {
            DataEvent::SourceChosen { site, replaces_database }
        } else {
            DataEvent::LossAccepted { site, amount: self.amount_in_store_unit(count) }
        }
    }

    /// True if this copy is on another node of a stuck primary's site, and may take over (O2).
    pub fn can_replace_stuck_primary(&self, name: &CopyName) -> bool {
        let ownership =
            TicketOwnership { holder: None, is_planned_move: false, allowed_sites: &[] };
        let is_sibling = |primary: &CopyName| primary != name && primary.site() == name.site();
        self.primary_stuck
            && self
                .latest_fork()
                .is_some_and(|fork| is_sibling(&fork.copy) && !self.is_paused(&fork.copy))
            && self.permitted_takeover_loss(name, ownership).is_ok()
    }

    fn no_loss(&self) -> Loss {
        Loss { amount: self.amount_in_store_unit(0), certainty: Certainty::Bound }
    }

    /// Compares the copy's last reported position with the primary's history. Returns `None` if it
    /// has reported no position, or if no copy has been promoted yet.
    pub fn reported_lineage(&self, name: &CopyName) -> Option<Lineage> {
        let report = &self.copies.get(name)?.report;
        self.lineage_at_position(name, &report.system_id, report.position?)
    }

    /// Returns `None` unless the copy has reported a position within the primary's history.
    pub fn reported_offset(&self, name: &CopyName) -> Option<u64> {
        match self.reported_lineage(name)? {
            Lineage::Prefix { offset } => Some(offset),
            _ => None,
        }
    }

    fn lineage_at_position(
        &self,
        name: &CopyName,
        system_id: &str,
        position: Position,
    ) -> Option<Lineage> {
        let mut primary = Position { timeline: self.latest_fork()?.timeline, offset: u64::MAX };
        if system_id != self.system_id {
            return Some(Lineage::ForeignDatabase);
        }
        // Walk both positions back through the forks until they are on the same timeline.
        let mut copy = position;
        for fork in self.forks.iter().rev() {
            if copy.timeline == primary.timeline {
                break;
            }
            for side in [&mut copy, &mut primary] {
                if side.timeline == fork.timeline {
                    *side = Position { offset: side.offset.min(fork.from.offset), ..fork.from };
                }
            }
        }
        let shared_offset = rules::d5_shared_offset(copy.offset, primary.offset);
        let tainted = self.copies.get(name).is_some_and(|copy| copy.tainted);
        Some(match position.offset - shared_offset {
            _ if tainted || position.timeline == 0 || copy.timeline != primary.timeline => {
                Lineage::Unrelated
            }
            0 => Lineage::Prefix { offset: shared_offset },
            // A store without a log can neither measure nor undo its own writes.
            _ if self.max_loss.unit() == Unit::Time => Lineage::Unrelated,
            extra_writes => Lineage::Diverged { shared_offset, extra_writes },
        })
    }

    /// `offset` is the end of the history that the copy shares with the primary (D2).
    fn promotion_loss(&self, name: &CopyName, offset: u64) -> Loss {
        let was_primary = self.was_promoted_last(name);
        let required_offset = self.synchronous.get(name).copied();
        let synchronous = required_offset.is_some_and(|required| offset >= required);
        if synchronous || was_primary && offset >= self.max_offset {
            return self.no_loss();
        }
        if self.max_loss.unit() == Unit::Time {
            return self.loss_without_log(name, offset);
        }
        let (end, certainty) = match (self.primary_demoted, self.ceiling) {
            (true, _) => (self.max_offset, Certainty::Bound),
            (false, ceiling) if ceiling.enforced => (ceiling.offset, Certainty::Bound),
            (false, ceiling) => (ceiling.offset, Certainty::Estimate),
        };
        // What the copy has lost can be newer than the primary's last estimate.
        let missing_offset = self.copies.get(name).and_then(|copy| copy.report.missing_offset);
        let end = end.max(self.max_offset).max(required_offset.max(missing_offset).unwrap_or(0));
        Loss { amount: self.amount_in_store_unit(end.saturating_sub(offset)), certainty }
    }

    /// The offsets of such a store do not count writes. So the demoted primary's final offset
    /// proves nothing, unless the copy is also connected to that primary.
    fn loss_without_log(&self, name: &CopyName, offset: u64) -> Loss {
        let report = self.copies.get(name).map(|copy| &copy.report);
        if self.primary_demoted && offset >= self.max_offset && report.is_some_and(|r| r.streaming)
        {
            return self.no_loss();
        }
        let start = report.and_then(|report| report.complete_until);
        let amount = start.map_or(Unit::Time.amount(ANY_LOSS), LogAmount::since);
        Loss { amount, certainty: Certainty::Bound }
    }

    fn has_stale_disk(&self, name: &CopyName) -> bool {
        let was_alone = self.was_promoted_last(name) && self.synchronous.is_empty();
        let freshness = self.copies.get(name).map(|copy| copy.report.freshness);
        !rules::b3_may_promote_disk(freshness.unwrap_or_default(), was_alone)
    }

    /// Returns true once the primary is demoted and this copy has reached its final position (D4).
    pub fn has_final_writes_of_primary(&self, name: &CopyName) -> bool {
        matches!(self.reported_lineage(name), Some(Lineage::Prefix { offset })
            if rules::d4_has_all_writes(self.primary_demoted, offset, self.max_offset))
    }

    /// Computes the loss of promoting this copy at its last reported position. `Ok(None)` means
    /// that an operator has accepted a loss that cannot be measured.
    ///
    /// # Errors
    ///
    /// Fails if the copy has reported no position. Unless an operator has accepted the loss, also
    /// fails if the copy has diverged, is too far behind, or may not be the newest at the first
    /// promotion.
    pub fn permitted_takeover_loss(
        &self,
        name: &CopyName,
        ownership: TicketOwnership<'_>,
    ) -> Result<Option<Loss>, PromotionBlocker> {
        let report = &self.copies.get(name).ok_or(PromotionBlocker::NoReport)?.report;
        if report.health == StoreHealth::Stuck {
            return Err(PromotionBlocker::Stuck);
        }
        let position = report.position.ok_or(PromotionBlocker::NotRunning(report.role))?;
        self.permitted_promotion_loss(name, &report.system_id, position, ownership)
    }

    /// Returns the smallest loss among several copies of one site.
    ///
    /// # Errors
    ///
    /// If no copy may be promoted, returns the blocker with the smallest loss to accept.
    pub fn smallest_permitted_takeover_loss<'a>(
        &self,
        names: impl IntoIterator<Item = &'a CopyName>,
        ownership: TicketOwnership<'_>,
    ) -> Result<Option<Loss>, PromotionBlocker> {
        let cost = |result: &Result<Option<Loss>, PromotionBlocker>| match result {
            Ok(loss) => (0, loss.map_or(ANY_LOSS, |loss| loss.amount.count)),
            Err(blocker) => blocker.loss_to_accept().map_or((2, 0), |count| (1, count)),
        };
        let results = names.into_iter().map(|name| self.permitted_takeover_loss(name, ownership));
        results.min_by_key(cost).unwrap_or(Err(PromotionBlocker::NoReport))
    }

    /// Checks that a planned move to this copy can start. The copy may be far behind, because the
    /// move waits for it to catch up.
    ///
    /// # Errors
    ///
    /// Fails like `permitted_takeover_loss`, except that a lagging copy is accepted while it is
    /// streaming.
    pub fn check_move_target(
        &self,
        name: &CopyName,
        ownership: TicketOwnership<'_>,
    ) -> Result<(), PromotionBlocker> {
        if self.latest_fork().is_some_and(|fork| self.is_paused(&fork.copy)) {
            return Err(PromotionBlocker::PrimaryPaused);
        }
        match self.permitted_takeover_loss(name, ownership) {
            Err(PromotionBlocker::TooFarBehind { .. }) | Ok(_)
                if self.copies[name].report.streaming =>
            {
                Ok(())
            }
            Err(PromotionBlocker::TooFarBehind { .. }) => Err(PromotionBlocker::NotStreaming),
            other => other.map(drop),
        }
    }

    pub(super) fn permitted_promotion_loss(
        &self,
        name: &CopyName,
        system_id: &str,
        position: Position,
        ownership: TicketOwnership<'_>,
    ) -> Result<Option<Loss>, PromotionBlocker> {
        self.check_not_paused(name, ownership)?;
        let blocker = match self.lineage_at_position(name, system_id, position) {
            None | Some(Lineage::Prefix { .. }) if self.has_stale_disk(name) => {
                PromotionBlocker::StaleDisk
            }
            None => {
                let mut copies = self.copies_at_sites(ownership.allowed_sites).into_iter();
                match copies.find(|other| {
                    other != name
                        && (self.may_be_newer(other, system_id, position)
                            || self.may_overstate_position(name, other))
                }) {
                    Some(other) => PromotionBlocker::OtherCopyMayBeNewer(other),
                    None => return Ok(Some(self.no_loss())),
                }
            }
            Some(Lineage::ForeignDatabase) => PromotionBlocker::ForeignDatabase,
            Some(Lineage::Unrelated) => PromotionBlocker::UnrelatedHistory,
            Some(Lineage::Diverged { shared_offset, extra_writes })
                if rules::d8_refuses_to_promote_diverged_copy()
                    && !self.may_resume_as_primary(name, position) =>
            {
                PromotionBlocker::Diverged {
                    extra_writes: self.amount_in_store_unit(extra_writes),
                    loss: self.promotion_loss(name, shared_offset),
                }
            }
            Some(Lineage::Prefix { offset }) if self.may_be_restored(name, offset) => {
                PromotionBlocker::Unverified
            }
            Some(Lineage::Prefix { offset } | Lineage::Diverged { shared_offset: offset, .. }) => {
                let loss = self.promotion_loss(name, offset);
                // A planned move may lose nothing. A move between the nodes of one site does not
                // change the ticket's holder, so it is recognized by a demoted primary at that
                // site.
                let is_same_site =
                    self.latest_fork().is_some_and(|head| head.copy.site() == name.site());
                let planned = self.primary_demoted
                    && (ownership.is_planned_move || is_same_site && name.node().is_some());
                let (max_loss, allowed) = if planned {
                    (MaxLoss::Log(self.amount_in_store_unit(0)), AllowedLoss::PlannedStop)
                } else {
                    (self.max_loss, AllowedLoss::Configured(self.max_loss))
                };
                if rules::d2_loss_is_allowed(loss, max_loss, offset >= self.floor) {
                    return Ok(Some(loss));
                }
                PromotionBlocker::TooFarBehind { loss, allowed }
            }
        };
        let accepted = self
            .accepted_loss
            .as_ref()
            .filter(|loss| name.is_at_site(&loss.site))
            .map(|loss| loss.count);
        match blocker {
            blocker if accepted.is_none() || accepted < blocker.loss_to_accept() => Err(blocker),
            PromotionBlocker::Diverged { loss, .. }
            | PromotionBlocker::TooFarBehind { loss, .. } => Ok(Some(loss)),
            _ => Ok(None),
        }
    }

    /// Used before the first promotion, when there is no history to compare with. A copy of unknown
    /// state counts as possibly newer than `position`.
    fn may_be_newer(&self, name: &CopyName, system_id: &str, position: Position) -> bool {
        let Some(report) = self.copies.get(name).map(|copy| &copy.report) else { return true };
        match (report.role, report.position) {
            (CopyRole::Empty, _) => false,
            (CopyRole::Standby, Some(other)) => {
                report.system_id != system_id
                    || other.timeline > position.timeline
                    || other.offset > position.offset
            }
            _ => true,
        }
    }
}
