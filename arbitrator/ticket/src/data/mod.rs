//! Data that follows a ticket: which copy accepts writes, how far the others are behind, and what a
//! takeover would lose (D1 to D8).
//!
//! A site has one copy, or one on each of several nodes. The rules are the same for all copies.
//!
//! Each site reports its copies to the ledger, so every member has the same [`ReplicationState`].
//! The data loss of a takeover is checked twice. The leader checks the reported positions when it
//! chooses a site. Every member checks the copy's actual position when that site asks to promote
//! it. Safety rests on the second check.
//!
//! | file | what it has |
//! |---|---|
//! | this one | the state, and the operations that change it |
//! | `amount.rs` | amounts of a log, and `max-loss` |
//! | `loss.rs` | compares a copy with the primary's history |
//! | `manager.rs` | chooses what a machine does with its own copy |

mod amount;
mod loss;
mod manager;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use amount::{LogAmount, MaxLoss, ParseAmountError, Unit};
pub use loss::{Certainty, Lineage, Loss, PromotionBlocker};
pub use manager::{
    CopyContext, CopyManager, CopyStep, NoStandbyPolicy, PromotionRank, RejoinPolicy,
    ServiceIntent, StoreObservation,
};

use crate::entry::Note;
use crate::ids::{CopyName, MemberName, SessionId};
use crate::{bounded, limits, rules};

/// A point in a data store's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Position {
    /// Each promotion begins a timeline with a greater number. 0 means that the copy's history is
    /// unknown.
    pub timeline: u32,
    /// In the store's [`Unit`]. Offsets do not restart at a promotion: the new timeline continues
    /// from the promoted copy's offset.
    pub offset: u64,
}

crate::keywords! {
    #[derive(Default)]
    pub enum CopyRole {
        /// Accepts writes.
        Primary = "primary",
        /// Runs, but refuses writes.
        Standby = "standby",
        /// Runs as a standby, but cannot report its position yet.
        Starting = "starting",
        Stopped = "stopped",
        Empty = "empty",
        /// Being rewound or copied from the primary.
        Seeding = "seeding",
        /// The store's driver does not respond.
        #[default]
        Unknown = "unknown",
    }
}

/// The offset that the primary does not write beyond (D1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ceiling {
    /// In the store's [`Unit`].
    pub offset: u64,
    /// If true, the store blocks commits at the offset. Otherwise the offset is only an estimate.
    pub enforced: bool,
}

/// Maps each synchronous copy to an offset that it has reached and must not fall below (D6).
pub type SynchronousCopies = BTreeMap<CopyName, u64>;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PrimaryReport {
    pub ceiling: Ceiling,
    /// The offset that a copy must have reached to take over if `max-loss` is a duration. All
    /// writes beyond it are more recent than that duration.
    pub floor: u64,
    /// The copies that have every acknowledged write.
    #[serde(deserialize_with = "bounded::map::<_, _, _, { limits::MAX_COPIES_PER_TICKET }>")]
    pub synchronous: SynchronousCopies,
    /// Commits are waiting for a standby that is not connected.
    pub stalled: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CopyReport {
    /// The session that the copy's site had when it reported. A report from an earlier session is
    /// out of date.
    pub session: SessionId,
    pub role: CopyRole,
    /// Identifies the database, so it is equal for all of its copies.
    pub system_id: String,
    /// The durable position, or `None` if the store cannot report one.
    pub position: Option<Position>,
    /// The store is receiving another copy's log.
    pub streaming: bool,
    /// The timeline on which the copy was found accepting writes without permission, if it was
    /// (D3).
    pub unauthorized_timeline: Option<u32>,
    /// Set after a rewind or reseed. Says where the diverged writes were saved (D7).
    pub rejoin_note: Option<Note>,
    pub driver_error: Option<Note>,
    /// `None` unless this copy is the primary.
    pub primary: Option<PrimaryReport>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CopyRecord {
    /// Incremented by each operation on the copy. An operation must name the current revision, so a
    /// late or repeated one has no effect.
    pub revision: u64,
    pub report: CopyReport,
    /// The copy may have writes that its timeline does not account for, for example because it
    /// wrote on another copy's timeline. Its position therefore says nothing about its content.
    pub tainted: bool,
}

/// The beginning of a timeline (D5).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TimelineFork {
    /// The copy that was promoted.
    pub copy: CopyName,
    /// The copy's position when it was promoted.
    pub from: Position,
    pub timeline: u32,
}

/// The copies of one ticket's data and their history, as recorded in the ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReplicationState {
    /// A takeover that would lose more needs an operator's consent.
    pub max_loss: MaxLoss,
    /// The identity of the database. Empty before the first promotion.
    pub system_id: String,
    /// The newest promotions, oldest first. The last one names the primary.
    #[serde(deserialize_with = "bounded::list::<_, _, { limits::MAX_TIMELINE_FORKS }>")]
    pub forks: Vec<TimelineFork>,
    /// The greatest timeline that any copy was seen on.
    pub max_timeline: u32,
    /// The furthest offset along the primary's history that any copy has reported since the latest
    /// promotion.
    pub max_offset: u64,
    pub ceiling: Ceiling,
    /// The offset that a copy must have reached if `max-loss` is a duration. Each promotion and
    /// each change of `max-loss` resets it, and the primary's reports raise it.
    pub floor: u64,
    /// The primary was demoted and has reported its final position (D4).
    pub primary_demoted: bool,
    #[serde(deserialize_with = "bounded::map::<_, _, _, { limits::MAX_COPIES_PER_TICKET }>")]
    pub synchronous: SynchronousCopies,
    /// Cleared by the next promotion, or when a copy at another site reports under a new session.
    pub accepted_loss: Option<AcceptedLoss>,
    #[serde(deserialize_with = "bounded::map::<_, _, _, { limits::MAX_COPIES_PER_TICKET }>")]
    pub copies: BTreeMap<CopyName, CopyRecord>,
}

/// The consent of an operator to a takeover by `site` that exceeds `max-loss`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AcceptedLoss {
    pub site: MemberName,
    /// In the unit of the store, or `ANY_LOSS`.
    pub count: u64,
}

/// An accepted loss that covers any amount, including one that cannot be measured.
pub const ANY_LOSS: u64 = u64::MAX;

/// A decision on a ticket's data. `revision` must equal the copy's current revision.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DataOp {
    /// Sets the allowed loss. `None` means that the ticket no longer has replicated data.
    Configure {
        max_loss: Option<MaxLoss>,
    },
    Report {
        copy: CopyName,
        revision: u64,
        report: CopyReport,
    },
    /// The holder requests the promotion of a copy that has stopped replicating (D5).
    Promote {
        fork: TimelineFork,
        revision: u64,
        system_id: String,
        ceiling: Ceiling,
    },
    /// An operator allows a takeover by `site` to lose up to `count`, in the store's unit.
    AcceptLoss {
        site: MemberName,
        count: u64,
    },
    /// Replaces the set of copies at `site`. The ledger forgets those that are not listed.
    DeclareCopies {
        site: MemberName,
        #[serde(deserialize_with = "bounded::list::<_, _, { limits::MAX_COPIES_PER_SITE }>")]
        copies: Vec<CopyName>,
    },
}

impl DataOp {
    /// The only site that may submit this operation (R20). `None` if it is not tied to a site.
    pub fn origin_site(&self) -> Option<&str> {
        match self {
            Self::Report { copy, .. } | Self::Promote { fork: TimelineFork { copy, .. }, .. } => {
                Some(copy.site())
            }
            Self::DeclareCopies { site, .. } => Some(site.as_str()),
            Self::Configure { .. } | Self::AcceptLoss { .. } => None,
        }
    }

    /// Checks the ledger's size limits, and that a site declares only its own copies.
    pub fn is_within_bounds(&self) -> bool {
        match self {
            Self::Report {
                report: CopyReport { system_id, rejoin_note, driver_error, .. },
                ..
            } => {
                system_id.len() <= limits::MAX_SYSTEM_ID_BYTES
                    && rejoin_note
                        .iter()
                        .chain(driver_error)
                        .all(|note| note.len() <= limits::MAX_NOTE_BYTES)
            }
            Self::Promote { system_id, .. } => system_id.len() <= limits::MAX_SYSTEM_ID_BYTES,
            Self::DeclareCopies { site, copies } => {
                copies.len() <= limits::MAX_COPIES_PER_SITE
                    && copies.iter().all(|c| c.is_at_site(site))
            }
            Self::Configure { .. } | Self::AcceptLoss { .. } => true,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DataEvent {
    /// The allowed loss was set, or the data was removed.
    Configured {
        max_loss: Option<MaxLoss>,
    },
    /// A routine report or declaration was recorded.
    Reported,
    /// A copy has writes that the primary lacks. The amount is `None` if it cannot be measured.
    Diverged {
        copy: CopyName,
        extra_writes: Option<LogAmount>,
    },
    /// A copy was rewound or copied again.
    Rejoined {
        copy: CopyName,
        note: Note,
    },
    /// The ledger has approved the promotion of a copy. `loss` is `None` if it cannot be measured.
    Promoted {
        fork: TimelineFork,
        loss: Option<Loss>,
    },
    LossAccepted {
        site: MemberName,
        amount: LogAmount,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum DataOpError {
    #[error("the ticket has no data")]
    NoData,
    #[error("the site has reported something newer")]
    StaleRevision,
    #[error("{0} is not allowed to be the primary")]
    NotPrimary(CopyName),
    #[error("timeline {0} is not new")]
    OldTimeline(u32),
    #[error("the copy at {0} may not be promoted: {1}")]
    NotPromotable(CopyName, PromotionBlocker),
    #[error("the ledger does not know a copy at {0} yet")]
    NoSuchCopy(CopyName),
    #[error("another site holds the ticket")]
    HeldElsewhere,
}

/// The part of a ticket's state that the data rules depend on.
#[derive(Clone, Copy, Debug)]
pub struct TicketOwnership<'a> {
    pub holder: Option<&'a MemberName>,
    /// The last holder is releasing or has released the ticket, as opposed to being lost.
    pub is_planned_move: bool,
    pub allowed_sites: &'a [MemberName],
}

impl TicketOwnership<'_> {
    fn is_held_at_site_of(&self, name: &CopyName) -> bool {
        self.holder.is_some_and(|site| name.is_at_site(site))
    }
}

impl ReplicationState {
    pub fn latest_fork(&self) -> Option<&TimelineFork> {
        self.forks.last()
    }

    /// A site that has declared no copies counts as having one, named after the site.
    pub fn copies_at_sites<'a>(
        &self,
        sites: impl IntoIterator<Item = &'a MemberName>,
    ) -> Vec<CopyName> {
        let mut names = Vec::new();
        for site in sites {
            let before = names.len();
            names.extend(self.copies.keys().filter(|copy| copy.is_at_site(site)).cloned());
            if names.len() == before {
                names.push(site.into());
            }
        }
        names
    }

    /// The revision that the next operation on a copy must name.
    pub fn copy_revision(&self, name: &CopyName) -> u64 {
        self.copies.get(name).map_or(0, |copy| copy.revision)
    }

    /// Returns true if the latest promotion gave this copy `timeline` and it was not demoted since.
    pub fn is_primary_on_timeline(&self, name: &CopyName, timeline: u32) -> bool {
        !self.primary_demoted
            && self.latest_fork().is_some_and(|h| h.copy == *name && h.timeline == timeline)
    }

    /// Applies an operation atomically: an error leaves the state unchanged.
    ///
    /// # Errors
    ///
    /// Fails if the copy is undeclared, the revision is stale, the site does not hold the ticket,
    /// or the copy may not be or become the primary.
    pub fn apply_op(
        &mut self,
        op: &DataOp,
        ownership: TicketOwnership<'_>,
    ) -> Result<DataEvent, DataOpError> {
        if let DataOp::Report { copy, revision, .. }
        | DataOp::Promote { fork: TimelineFork { copy, .. }, revision, .. } = op
        {
            let mut at_site = self.copies.keys().filter(|other| other.site() == copy.site());
            let undeclared = copy.node().is_some() || at_site.next().is_some();
            if undeclared && !self.copies.contains_key(copy) {
                return Err(DataOpError::NoSuchCopy(copy.clone()));
            }
            if !rules::d6_is_current_revision(*revision, self.copy_revision(copy)) {
                return Err(DataOpError::StaleRevision);
            }
        }
        match op {
            DataOp::Configure { max_loss } => {
                self.max_loss = max_loss.unwrap_or_default();
                // The floor was computed for the previous `max-loss`. Use the strictest known value
                // until the primary reports a higher one.
                self.floor = self.max_offset;
                Ok(DataEvent::Configured { max_loss: *max_loss })
            }
            DataOp::DeclareCopies { site, copies } => {
                let stays = |name: &CopyName| !name.is_at_site(site) || copies.contains(name);
                self.copies.retain(|name, _| stays(name));
                self.synchronous.retain(|name, _| stays(name));
                for name in copies {
                    self.copies.entry(name.clone()).or_default();
                }
                Ok(DataEvent::Reported)
            }
            DataOp::Report { copy, report, .. } => self.apply_report(copy, report, ownership),
            DataOp::Promote { fork, system_id, ceiling, .. } => {
                self.apply_promotion(fork, system_id, *ceiling, ownership)
            }
            DataOp::AcceptLoss { site, .. } if ownership.holder.is_some_and(|h| h != site) => {
                Err(DataOpError::HeldElsewhere)
            }
            DataOp::AcceptLoss { site, count } => {
                self.accepted_loss = Some(AcceptedLoss { site: site.clone(), count: *count });
                Ok(DataEvent::LossAccepted {
                    site: site.clone(),
                    amount: self.amount_in_store_unit(*count),
                })
            }
        }
    }

    fn apply_report(
        &mut self,
        name: &CopyName,
        report: &CopyReport,
        ownership: TicketOwnership<'_>,
    ) -> Result<DataEvent, DataOpError> {
        let timeline = report.position.unwrap_or_default().timeline;
        if let Some(primary) = &report.primary {
            if !ownership.is_held_at_site_of(name) || !self.is_primary_on_timeline(name, timeline) {
                return Err(DataOpError::NotPrimary(name.clone()));
            }
            self.apply_primary_report(primary);
        }
        let was_diverged = self.reported_lineage(name).is_some_and(Lineage::is_diverged);
        let started_timeline =
            |timeline| self.forks.iter().any(|f| f.timeline == timeline && f.copy == *name);
        let taints =
            report.unauthorized_timeline.is_some_and(|timeline| !started_timeline(timeline))
                && self.latest_fork().is_some();
        // An accepted loss is withdrawn when a copy at another site reports under a new session.
        // The operator decided without that copy, which may have the missing writes.
        let is_new_session =
            self.copies.get(name).is_none_or(|c| c.report.session != report.session);
        self.accepted_loss.take_if(|loss| is_new_session && !name.is_at_site(&loss.site));
        let copy = self.bump_revision(name);
        copy.report = report.clone();
        copy.tainted = taints || (copy.tainted && report.rejoin_note.is_none());
        if self.forks.is_empty() || report.system_id == self.system_id {
            self.max_timeline = self.max_timeline.max(timeline);
        }
        let lineage = self.reported_lineage(name);
        if let Some(Lineage::Prefix { offset }) = lineage {
            // A primary that reports as a standby has been demoted, unless it is behind
            // `max_offset`. In that case it was restored from a backup, and its position is not the
            // end of its writes.
            self.primary_demoted |= report.role == CopyRole::Standby
                && self.is_primary_on_timeline(name, timeline)
                && offset >= self.max_offset;
            self.max_offset = self.max_offset.max(offset);
            self.synchronous
                .entry(name.clone())
                .and_modify(|min_offset| *min_offset = offset.max(*min_offset));
        }
        Ok(match (&report.rejoin_note, lineage) {
            (Some(note), _) => DataEvent::Rejoined { copy: name.clone(), note: note.clone() },
            (None, Some(Lineage::Diverged { extra_writes, .. })) if !was_diverged => {
                DataEvent::Diverged {
                    copy: name.clone(),
                    extra_writes: Some(self.amount_in_store_unit(extra_writes)),
                }
            }
            (None, Some(Lineage::Unrelated)) if !was_diverged => {
                DataEvent::Diverged { copy: name.clone(), extra_writes: None }
            }
            _ => DataEvent::Reported,
        })
    }

    fn apply_primary_report(&mut self, primary: &PrimaryReport) {
        // An enforced ceiling is never lowered, because the store may still be writing up to the
        // earlier, higher limit.
        let min_offset = if self.ceiling.enforced { self.ceiling.offset } else { 0 };
        self.ceiling =
            Ceiling { offset: primary.ceiling.offset.max(min_offset), ..primary.ceiling };
        self.floor = self.floor.max(primary.floor);
        let before = std::mem::replace(&mut self.synchronous, primary.synchronous.clone());
        for (name, min_offset) in before {
            self.synchronous.entry(name).and_modify(|offset| *offset = min_offset.max(*offset));
        }
    }

    fn apply_promotion(
        &mut self,
        fork: &TimelineFork,
        system_id: &str,
        ceiling: Ceiling,
        ownership: TicketOwnership<'_>,
    ) -> Result<DataEvent, DataOpError> {
        let name = &fork.copy;
        if !ownership.is_held_at_site_of(name) {
            return Err(DataOpError::NotPrimary(name.clone()));
        }
        if fork.timeline <= self.max_timeline.max(fork.from.timeline) {
            return Err(DataOpError::OldTimeline(fork.timeline));
        }
        let loss = self.permitted_promotion_loss(name, system_id, fork.from, ownership);
        let loss = loss.map_err(|blocker| DataOpError::NotPromotable(name.clone(), blocker))?;
        // Promoting a tainted copy or another database starts a new history. The old forks and the
        // other copies' positions cannot be compared with it.
        if std::mem::take(&mut self.bump_revision(name).tainted) || self.system_id != system_id {
            self.forks.clear();
            self.copies.iter_mut().for_each(|(other, copy)| {
                copy.tainted |= other != name && !self.system_id.is_empty();
            });
        }
        if self.forks.len() >= limits::MAX_TIMELINE_FORKS {
            self.forks.remove(0);
        }
        self.forks.push(fork.clone());
        system_id.clone_into(&mut self.system_id);
        (self.max_timeline, self.max_offset) = (fork.timeline, fork.from.offset);
        (self.ceiling, self.primary_demoted, self.accepted_loss) = (ceiling, false, None);
        self.floor = fork.from.offset;
        self.synchronous.clear();
        Ok(DataEvent::Promoted { fork: fork.clone(), loss })
    }

    fn bump_revision(&mut self, name: &CopyName) -> &mut CopyRecord {
        let copy = self.copies.entry(name.clone()).or_default();
        copy.revision = copy.revision.wrapping_add(1);
        copy
    }
}
