//! Finds a copy that has diverged without a change of its timeline (D10).
//!
//! A server that runs a crash recovery outside of Tierce appends to the timeline that it is on. Its
//! offset can then exceed the primary's, although it lacks the primary's writes.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{CopyReport, Position, ReplicationState};
use crate::ids::CopyName;
use crate::rules;

/// Which server has written the end of a standby's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogOrigin {
    /// Nothing suggests that this copy has written it.
    #[default]
    Replicated,
    /// This copy has written it. It has skipped the offsets in `padding` just before the end, so no
    /// copy of the same log stands there. The range is empty if there are none, or none are known.
    Local { padding: Range<u64> },
    /// This copy has written it, after its restore from a backup of the same timeline.
    Restored,
}

/// The end of a log, as the copy that has written it reports it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogEnd {
    position: Position,
    padding: Range<u64>,
}

impl LogEnd {
    fn from_report(report: &CopyReport) -> Option<Self> {
        let LogOrigin::Local { padding } = &report.log_origin else { return None };
        Some(Self { position: report.position?, padding: padding.clone() })
    }

    /// An equal position proves nothing behind a padding, because that ends at a round number.
    fn matches(&self, other: &Self) -> bool {
        self.position == other.position
            && (self.padding == other.padding
                || self.padding.is_empty()
                || other.padding.is_empty())
    }

    /// Returns true if this log has skipped `offset`, or ends before it and hides by how much.
    fn contradicts(&self, offset: u64) -> bool {
        self.padding.contains(&offset) || !self.padding.is_empty() && offset > self.position.offset
    }
}

impl ReplicationState {
    /// Taints the copies that the new report of `name` shows to have diverged. Call this before the
    /// reported offset counts. `previous` is the position in the copy's report before this one.
    pub(super) fn check_log_origin(&mut self, name: &CopyName, previous: Option<Position>) {
        let copy = &self.copies[name];
        let is_comparable = !copy.tainted && copy.report.system_id == self.system_id;
        let Some(position) = copy.report.position.filter(|_| is_comparable) else { return };
        let Some(fork) = self.forks.iter().find(|fork| fork.timeline == position.timeline) else {
            return;
        };
        let author = fork.copy.clone();
        let has_diverged = match LogEnd::from_report(&copy.report) {
            None => copy.report.log_origin == LogOrigin::Restored,
            Some(end) if author == *name => {
                let was_restored = self.contradicts_history(&end);
                let newest = self.primary_log_end.as_ref().map(|known| known.position.timeline);
                if !was_restored && newest <= Some(position.timeline) {
                    self.primary_log_end = Some(end);
                }
                was_restored
            }
            // A file copy of the stopped primary looks like its original, as does a renamed one.
            Some(end) => match &self.primary_log_end {
                Some(known) if known.position.timeline == position.timeline => !known.matches(&end),
                _ => self.copies.contains_key(&author),
            },
        };
        if rules::d10_must_taint(has_diverged) {
            self.taint(name, previous == Some(position));
        } else if let Some(record) = self.copies.get(&author).filter(|record| !record.tainted)
            && let Some(end) = LogEnd::from_report(&record.report)
            && record.report.system_id == self.system_id
            && end.position.timeline == position.timeline
            && end.padding.contains(&position.offset)
        {
            self.taint(&author, true);
        }
    }

    /// `end` belongs to the copy that began its timeline.
    fn contradicts_history(&self, end: &LogEnd) -> bool {
        let timeline = end.position.timeline;
        let branches = self.forks.iter().filter(|fork| fork.from.timeline == timeline);
        let mut known_offsets: Vec<_> = branches.map(|fork| fork.from.offset).collect();
        if self.is_on_latest_timeline(end.position) {
            known_offsets.extend([self.max_offset, self.primary_offset]);
        }
        known_offsets.into_iter().any(|offset| end.contradicts(offset))
            || (self.primary_log_end.as_ref())
                .is_some_and(|known| known.position == end.position && !known.matches(end))
    }

    /// With `has_counted`, the copy's false offset is withdrawn, or good copies would seem behind.
    fn taint(&mut self, name: &CopyName, has_counted: bool) {
        let has_led = has_counted && self.reported_offset(name) == Some(self.max_offset);
        self.copies.entry(name.clone()).and_modify(|copy| copy.tainted = true);
        if has_led {
            let offsets = self.copies.keys().filter_map(|copy| self.reported_offset(copy));
            self.max_offset = offsets.fold(self.primary_offset, u64::max);
            // The final position is then unknown, until the primary's report confirms it again.
            self.primary_demoted = false;
        }
    }

    /// Before the first promotion, only an operator can tell such a copy from the true primary.
    pub(super) fn may_overstate_position(&self, name: &CopyName, other: &CopyName) -> bool {
        let report = |name| self.copies.get(name).map(|copy| &copy.report);
        report(name).zip(report(other)).is_some_and(|(own, other)| {
            own.log_origin == LogOrigin::Restored
                && other.position.is_some()
                && other.position != own.position
        })
    }
}
