//! Positions that the voters keep in memory instead of the ledger (D9).
//!
//! A synchronous copy loses nothing however old its report is. Its newer positions only serve to
//! expose a restored backup. So a report can open an *epoch*, during which the copy's site sends
//! *marks* to the voters. The copy's next entry must bring the last mark along. If it cannot, the
//! copy is *unverified*. `member/progress.rs` sends and remembers the marks.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{CopyRecord, CopyReport, Position, ReplicationState};
use crate::ids::{CopyName, LogIndex};
use crate::{bounded, limits, rules};

/// The parts of a report that change with each write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ProgressMark {
    /// The last entry that the copy's site had applied when it proposed the epoch.
    pub epoch: LogIndex,
    pub position: Position,
    /// Zero for a standby.
    pub ceiling_offset: u64,
    /// Zero for a standby.
    pub acknowledged_offset: u64,
}

/// The last mark of each copy that a member remembers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ProgressMarks(
    #[serde(deserialize_with = "bounded::map::<_, _, _, { limits::MAX_COPIES_PER_TICKET }>")]
    pub  BTreeMap<CopyName, ProgressMark>,
);

/// Accompanies a report. The copy's manager sets the first field, and its site's member the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ProgressStamp {
    /// False if the report must invalidate an earlier operation that may be in flight (D6).
    pub may_skip_ledger: bool,
    pub marks: ProgressMarks,
    pub new_epoch: Option<LogIndex>,
}

impl ProgressMark {
    pub(crate) fn from_report(epoch: LogIndex, report: &CopyReport) -> Option<Self> {
        let primary = report.primary.as_ref();
        Some(Self {
            epoch,
            position: report.position?,
            ceiling_offset: primary.map_or(0, |primary| primary.ceiling.offset),
            acknowledged_offset: primary.map_or(0, |primary| primary.acknowledged_offset),
        })
    }

    pub(crate) fn update_report(&self, report: &mut CopyReport) {
        report.position = Some(self.position);
        if let Some(primary) = &mut report.primary {
            primary.ceiling.offset = self.ceiling_offset;
            primary.acknowledged_offset = self.acknowledged_offset;
        }
    }
}

impl CopyRecord {
    pub(super) fn mark_verified(&mut self) {
        (self.progress_epoch, self.is_unverified) = (None, false);
    }
}

impl ReplicationState {
    /// Returns true if no decision needs the positions that follow `report`.
    pub(crate) fn is_steady(&self, name: &CopyName, report: &CopyReport) -> bool {
        // The loss of a takeover by any other site is computed from the primary's ceiling.
        let has_complete_copy = |site| {
            self.copies.keys().any(|copy| copy.site() == site && self.should_have_all_writes(copy))
        };
        self.max_loss.is_zero()
            && !self.primary_demoted
            && !self.primary_stuck
            && !self.synchronous.is_empty()
            && self
                .copies
                .iter()
                .all(|(name, copy)| !copy.is_unverified && has_complete_copy(name.site()))
            && report.position.is_some_and(|position| self.is_on_latest_timeline(position))
            && self.reported_offset(name).is_some()
            && report.primary.as_ref().map_or(report.streaming, |primary| !primary.ceiling.enforced)
    }

    pub(super) fn is_on_latest_timeline(&self, position: Position) -> bool {
        self.latest_fork().is_some_and(|fork| fork.timeline == position.timeline)
    }

    fn should_have_all_writes(&self, name: &CopyName) -> bool {
        self.was_promoted_last(name) || self.synchronous.contains_key(name)
    }

    /// Returns true if `mark` includes the progress of the copy's open epoch. A mark of an earlier
    /// epoch may be arbitrarily old.
    pub(crate) fn is_current_mark(&self, name: &CopyName, mark: &ProgressMark) -> bool {
        let epoch = self.copies.get(name).and_then(|copy| copy.progress_epoch);
        self.is_on_latest_timeline(mark.position)
            && epoch.is_some_and(|epoch| rules::d9_is_current_epoch(mark.epoch, epoch))
    }

    /// Has the effect that the skipped reports would have had.
    pub(crate) fn merge_mark(&mut self, name: &CopyName, mark: &ProgressMark) {
        if !self.is_current_mark(name, mark) {
            return;
        }
        let offset = rules::d9_remembered_offset(mark.position.offset);
        self.max_offset = self.max_offset.max(offset);
        if self.was_promoted_last(name) {
            self.primary_offset = self.primary_offset.max(offset);
        }
        self.raise_synchronous_offset(name, offset);
        // A mark of a later epoch belongs to a report that the ledger has not accepted.
        if let Some(copy) = self.copies.get_mut(name)
            && copy.progress_epoch == Some(mark.epoch)
        {
            self.acknowledged_offset = self.acknowledged_offset.max(mark.acknowledged_offset);
            if copy.is_unverified {
                self.ceiling.offset = self.ceiling.offset.max(mark.ceiling_offset);
            } else if copy.report.position.is_some_and(|at| at.offset <= offset) {
                mark.update_report(&mut copy.report);
                // The estimate falls again after a burst. An enforced ceiling has no marks.
                if copy.report.primary.is_some() {
                    self.ceiling.offset = mark.ceiling_offset;
                }
            }
        }
    }

    /// Leaves the epoch open, and the copy unverified, if `marks` has nothing current about it.
    pub(super) fn close_epoch(&mut self, name: &CopyName, marks: &ProgressMarks) {
        for (copy, mark) in &marks.0 {
            self.merge_mark(copy, mark);
        }
        let is_remembered = marks.0.get(name).is_some_and(|mark| self.is_current_mark(name, mark));
        if let Some(copy) = self.copies.get_mut(name) {
            copy.progress_epoch.take_if(|_| rules::d9_may_close_epoch(is_remembered));
            copy.is_unverified = copy.progress_epoch.is_some();
        }
    }

    pub(super) fn open_epoch(&mut self, name: &CopyName, epoch: Option<LogIndex>) {
        if self.copies.get(name).is_some_and(|copy| self.is_steady(name, &copy.report))
            && let Some(copy) = self.copies.get_mut(name)
        {
            copy.progress_epoch = epoch;
        }
    }

    /// Returns true if the copy may have gone back to `offset` unnoticed. That is ruled out if it
    /// has as much as another complete copy whose position in the ledger is current.
    pub(super) fn may_be_restored(&self, name: &CopyName, offset: u64) -> bool {
        let is_witness = |(other, copy): (&CopyName, &CopyRecord)| {
            other != name
                && self.should_have_all_writes(other)
                && (copy.progress_epoch.is_none()
                    || copy.is_unverified && self.reported_offset(other).is_some())
        };
        self.copies.get(name).is_some_and(|copy| copy.is_unverified)
            && self.should_have_all_writes(name)
            && !(offset >= self.max_offset && self.copies.iter().any(is_witness))
    }

    pub(super) fn verify_by_comparison(&mut self) {
        // A store starts as a standby (D3), so a primary has run since its promotion.
        let verified = self.copies.iter().filter(|(name, copy)| {
            copy.is_unverified
                && (copy.report.primary.is_some()
                    || !self.should_have_all_writes(name)
                    || self.reported_offset(name).is_some_and(|at| !self.may_be_restored(name, at)))
        });
        for name in verified.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.copies.entry(name).and_modify(CopyRecord::mark_verified);
        }
    }
}
