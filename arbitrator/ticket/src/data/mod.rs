//! Data that follows a ticket: which copy accepts writes, how far the others are behind, and what a
//! takeover would lose (D1 to D10).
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
//! | `attempt.rs` | establishes that a failed promotion has taken no write |
//! | `loss.rs` | compares a copy with the primary's history |
//! | `maintenance.rs` | pauses and restarts that an operator has requested |
//! | `manager.rs` | chooses what a machine does with its own copy |
//! | `observation.rs` | what a driver observes of its store |
//! | `origin.rs` | finds a copy that has diverged without a change of its timeline |
//! | `progress.rs` | positions that the voters keep in memory |
//! | `synchronous.rs` | chooses the standbys that commits wait for |

mod amount;
mod attempt;
mod loss;
mod maintenance;
mod manager;
mod observation;
mod origin;
mod progress;
mod synchronous;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use crate::rules::{
    b1_may_write_alone, b2_offset_when_alone, b3_keeps_confirmation, b4_may_thaw,
};
pub use amount::{LogAmount, MaxLoss, ParseAmountError, Unit};
pub use attempt::DisplacedPrimary;
pub use loss::{AllowedLoss, Certainty, Lineage, Loss, PromotionBlocker};
pub use maintenance::Maintenance;
pub use manager::{
    CopyContext, CopyManager, CopyStep, NoStandbyPolicy, PromotionRank, RejoinPolicy, ServiceIntent,
};
pub use observation::{
    CommitWait, Freshness, ParseStandbyNameError, StandbyId, StandbyName, StoreHealth,
    StoreObservation, StoreWarnings, WarningKind,
};
pub use origin::{LogEnd, LogOrigin};
pub use progress::{ProgressMark, ProgressMarks, ProgressStamp};
pub use synchronous::{NameDispute, NameDisputes};

use crate::entry::Note;
use crate::ids::{CopyName, LogIndex, MemberName, SessionId};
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

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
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
    /// An offset that was acknowledged in the name of each synchronous copy (O4).
    pub acknowledged_offset: u64,
    #[serde(deserialize_with = "bounded::map::<_, _, _, { limits::MAX_COPIES_PER_TICKET }>")]
    pub disputes: NameDisputes,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CopyReport {
    /// The session that the copy's site had when it reported. A report from an earlier session is
    /// out of date.
    pub session: SessionId,
    pub role: CopyRole,
    pub health: StoreHealth,
    /// Identifies the database, so it is equal for all of its copies.
    pub system_id: String,
    /// The durable position, or `None` if the store cannot report one.
    pub position: Option<Position>,
    pub log_origin: LogOrigin,
    /// The store is receiving another copy's log.
    pub streaming: bool,
    /// The random part of the standby's name (O4).
    pub standby_id: Option<StandbyId>,
    /// The primary has discarded log that this standby needs, or its files are damaged.
    pub needs_seed: bool,
    pub freshness: Freshness,
    /// With [`Unit::Time`], the Unix time in seconds at which a loss would begin.
    pub complete_until: Option<u64>,
    /// An offset that was acknowledged in this standby's name, and that it lacked afterwards (O4).
    pub missing_offset: Option<u64>,
    /// The timeline on which the copy was found accepting writes without permission, if it was
    /// (D3).
    pub unauthorized_timeline: Option<u32>,
    /// The timeline of a failed promotion, which has taken no write and never will (D5).
    pub unused_timeline: Option<u32>,
    /// Set after a rewind or reseed. Says where the diverged writes were saved (D7).
    pub rejoin_note: Option<Note>,
    pub driver_error: Option<Note>,
    pub warnings: StoreWarnings,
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
    /// If set, the copy may have reported later positions to the voters' memory only (D9).
    pub progress_epoch: Option<LogIndex>,
    /// The copy has reported without those positions, so it may be a restored backup (D9).
    pub is_unverified: bool,
    pub maintenance: Maintenance,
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
    pub displaced_primary: Option<DisplacedPrimary>,
    /// The greatest timeline that any copy was seen on.
    pub max_timeline: u32,
    /// The furthest offset along the primary's history that any copy has reported since the latest
    /// promotion.
    pub max_offset: u64,
    /// The furthest offset that the primary has reported while it accepted writes (D10).
    pub primary_offset: u64,
    /// Where a former primary has last reported the end of its own timeline (D10).
    pub primary_log_end: Option<LogEnd>,
    pub ceiling: Ceiling,
    /// The offset that a copy must have reached if `max-loss` is a duration. Each promotion and
    /// each change of `max-loss` resets it, and the primary's reports raise it.
    pub floor: u64,
    /// The primary was demoted and has reported its final position (D4).
    pub primary_demoted: bool,
    /// The primary's storage was stuck, and the primary has not reported a recovery (O2).
    pub primary_stuck: bool,
    /// The site for which the primary is asked to prepare a move (O5).
    pub preparing_move_to: Option<MemberName>,
    /// A synchronous copy must have this offset when it is promoted (O4).
    pub acknowledged_offset: u64,
    #[serde(deserialize_with = "bounded::map::<_, _, _, { limits::MAX_COPIES_PER_TICKET }>")]
    pub disputes: NameDisputes,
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
        report: Box<CopyReport>,
        stamp: ProgressStamp,
    },
    /// The holder requests the promotion of a copy that has stopped replicating (D5).
    Promote {
        fork: TimelineFork,
        revision: u64,
        system_id: String,
        ceiling: Ceiling,
        marks: ProgressMarks,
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
    /// An operator pauses or resumes the management of a copy, or requests its restart.
    Maintain {
        copy: CopyName,
        state: Maintenance,
    },
    /// The copy's agent has carried out a requested restart.
    Restarted {
        copy: CopyName,
        succeeded: bool,
    },
    /// Writes remembered positions to the ledger, and ends the copy's epoch (D9).
    SaveProgress {
        copy: CopyName,
        revision: u64,
        marks: ProgressMarks,
    },
    /// Asks the primary to prepare a move (O5). It changes no ownership.
    PrepareMove {
        to: MemberName,
    },
    MovePrepared {
        copy: CopyName,
    },
}

impl DataOp {
    /// The only site that may submit this operation (R20). `None` if it is not tied to a site.
    pub fn origin_site(&self) -> Option<&str> {
        match self {
            Self::Report { copy, .. }
            | Self::SaveProgress { copy, .. }
            | Self::MovePrepared { copy }
            | Self::Restarted { copy, .. }
            | Self::Promote { fork: TimelineFork { copy, .. }, .. } => Some(copy.site()),
            Self::DeclareCopies { site, .. } => Some(site.as_str()),
            Self::Configure { .. }
            | Self::PrepareMove { .. }
            | Self::AcceptLoss { .. }
            | Self::Maintain { .. } => None,
        }
    }

    /// Checks the ledger's size limits, and that a site declares only its own copies.
    pub fn is_within_bounds(&self) -> bool {
        match self {
            Self::Report { report, .. } => {
                let CopyReport { system_id, rejoin_note, driver_error, warnings, .. } = &**report;
                system_id.len() <= limits::MAX_SYSTEM_ID_BYTES
                    && rejoin_note
                        .iter()
                        .chain(driver_error)
                        .chain(warnings.values())
                        .all(|note| note.len() <= limits::MAX_NOTE_BYTES)
            }
            Self::Promote { system_id, .. } => system_id.len() <= limits::MAX_SYSTEM_ID_BYTES,
            Self::DeclareCopies { site, copies } => {
                copies.len() <= limits::MAX_COPIES_PER_SITE
                    && copies.iter().all(|c| c.is_at_site(site))
            }
            Self::Configure { .. }
            | Self::SaveProgress { .. }
            | Self::PrepareMove { .. }
            | Self::MovePrepared { .. }
            | Self::AcceptLoss { .. }
            | Self::Maintain { .. }
            | Self::Restarted { .. } => true,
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
        /// The database is new to the ledger, as at its set-up or after a major upgrade.
        is_new_database: bool,
    },
    /// An operator lets a database serve that is new to the ledger.
    SourceChosen {
        site: MemberName,
        replaces_database: bool,
    },
    LossAccepted {
        site: MemberName,
        amount: LogAmount,
    },
    /// Another server may be acknowledging writes in this standby's name (O4).
    NameDisputed {
        copy: CopyName,
    },
    /// A copy's storage has stopped finishing writes (O2).
    Stuck {
        copy: CopyName,
    },
    MaintenanceChanged {
        copy: CopyName,
        state: Maintenance,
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
    #[error("the copy at {0} is paused, or does not run as a standby")]
    NotRestartable(CopyName),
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

    /// Returns true for the primary, also after its demotion or loss.
    pub fn was_promoted_last(&self, name: &CopyName) -> bool {
        self.latest_fork().is_some_and(|fork| fork.copy == *name)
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
        | DataOp::SaveProgress { copy, revision, .. }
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
            DataOp::Report { copy, report, stamp, .. } => {
                self.apply_report(copy, report, stamp, ownership)
            }
            DataOp::Promote { fork, system_id, ceiling, marks, .. } => {
                let mut next = self.clone();
                next.close_epoch(&fork.copy, marks);
                next.raise_synchronous_offset(
                    &fork.copy,
                    rules::o4_required_offset(next.acknowledged_offset),
                );
                let event = next.apply_promotion(fork, system_id, *ceiling, ownership)?;
                *self = next;
                Ok(event)
            }
            DataOp::SaveProgress { copy, marks, .. } => {
                self.close_epoch(copy, marks);
                self.verify_by_comparison();
                self.detect_demotion();
                Ok(DataEvent::Reported)
            }
            DataOp::PrepareMove { to } => {
                self.preparing_move_to = Some(to.clone());
                Ok(DataEvent::Reported)
            }
            DataOp::MovePrepared { .. } => {
                self.preparing_move_to = None;
                Ok(DataEvent::Reported)
            }
            DataOp::Maintain { copy, state } => self.set_maintenance(copy, *state),
            DataOp::Restarted { copy, succeeded } => self.finish_restart(copy, *succeeded),
            DataOp::AcceptLoss { site, .. } if ownership.holder.is_some_and(|h| h != site) => {
                Err(DataOpError::HeldElsewhere)
            }
            DataOp::AcceptLoss { site, count } => {
                self.accepted_loss = Some(AcceptedLoss { site: site.clone(), count: *count });
                Ok(self.acceptance_event(site.clone(), *count))
            }
        }
    }

    fn apply_report(
        &mut self,
        name: &CopyName,
        report: &CopyReport,
        stamp: &ProgressStamp,
        ownership: TicketOwnership<'_>,
    ) -> Result<DataEvent, DataOpError> {
        let timeline = report.position.unwrap_or_default().timeline;
        if report.primary.is_some()
            && !(ownership.is_held_at_site_of(name) && self.is_primary_on_timeline(name, timeline))
        {
            return Err(DataOpError::NotPrimary(name.clone()));
        }
        self.close_epoch(name, &stamp.marks);
        let disputed =
            report.primary.as_ref().and_then(|primary| self.apply_primary_report(primary));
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
        let is_stuck = report.health == StoreHealth::Stuck;
        let became_stuck = is_stuck && copy.report.health != StoreHealth::Stuck;
        let previous = std::mem::replace(&mut copy.report, report.clone());
        copy.tainted = taints || (copy.tainted && report.rejoin_note.is_none());
        if let Some(position) = report.position.filter(|_| report.primary.is_some()) {
            self.primary_offset = self.primary_offset.max(position.offset);
        }
        self.check_log_origin(name, previous.position);
        if self.forks.is_empty() || report.system_id == self.system_id {
            self.max_timeline = self.max_timeline.max(timeline);
        }
        let lineage = self.reported_lineage(name);
        if let Some(Lineage::Prefix { offset }) = lineage {
            self.max_offset = self.max_offset.max(offset);
            self.raise_synchronous_offset(name, offset.max(report.missing_offset.unwrap_or(0)));
        }
        if self.was_promoted_last(name) && (is_stuck || report.position.is_some()) {
            self.primary_stuck = is_stuck;
        }
        self.verify_by_comparison();
        self.detect_demotion();
        self.open_epoch(name, stamp.new_epoch);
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
            _ if became_stuck => DataEvent::Stuck { copy: name.clone() },
            _ => disputed.map_or(DataEvent::Reported, |copy| DataEvent::NameDisputed { copy }),
        })
    }

    /// A primary that reports as a standby has been demoted, unless it may have been restored from
    /// a backup. Its position would then not be the end of its writes.
    fn detect_demotion(&mut self) {
        let Some(fork) = self.latest_fork() else { return };
        let Some(copy) = self.copies.get(&fork.copy) else { return };
        let is_unused = copy.report.unused_timeline == Some(fork.timeline);
        let is_final = |at: Position| at.timeline == fork.timeline || is_unused && at == fork.from;
        self.primary_demoted |= copy.report.role == CopyRole::Standby
            && !copy.is_unverified
            && copy.report.position.is_some_and(is_final)
            && self.reported_offset(&fork.copy) >= Some(self.max_offset);
    }

    fn raise_synchronous_offset(&mut self, name: &CopyName, offset: u64) {
        if let Some(min_offset) = self.synchronous.get_mut(name) {
            *min_offset = offset.max(*min_offset);
        }
    }

    /// Returns a copy whose name has just become disputed.
    fn apply_primary_report(&mut self, primary: &PrimaryReport) -> Option<CopyName> {
        // An enforced ceiling is never lowered, because the store may still be writing up to the
        // earlier, higher limit.
        let min_offset = if self.ceiling.enforced { self.ceiling.offset } else { 0 };
        self.ceiling =
            Ceiling { offset: primary.ceiling.offset.max(min_offset), ..primary.ceiling };
        self.floor = self.floor.max(primary.floor);
        let before = std::mem::replace(&mut self.synchronous, primary.synchronous.clone());
        // The earlier acknowledgements were not given in the name of a copy that joins.
        if self.synchronous.keys().any(|name| !before.contains_key(name)) {
            self.acknowledged_offset = 0;
        }
        self.acknowledged_offset = self.acknowledged_offset.max(primary.acknowledged_offset);
        for (name, min_offset) in before {
            self.raise_synchronous_offset(&name, min_offset);
        }
        let before = std::mem::replace(&mut self.disputes, primary.disputes.clone());
        self.disputes.keys().find(|name| !before.contains_key(*name)).cloned()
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
        let is_new_database = self.system_id != system_id;
        // Promoting a tainted copy or another database starts a new history. The old forks and the
        // other copies' positions cannot be compared with it.
        if std::mem::take(&mut self.bump_revision(name).tainted) || is_new_database {
            self.forks.clear();
            self.copies.iter_mut().for_each(|(other, copy)| {
                copy.tainted |= other != name && !self.system_id.is_empty();
            });
        }
        self.displaced_primary = self.primary_displaced_by(fork);
        if self.forks.len() >= limits::MAX_TIMELINE_FORKS {
            self.forks.remove(0);
        }
        self.forks.push(fork.clone());
        system_id.clone_into(&mut self.system_id);
        (self.max_timeline, self.max_offset) = (fork.timeline, fork.from.offset);
        (self.ceiling, self.primary_demoted, self.accepted_loss) = (ceiling, false, None);
        (self.floor, self.primary_offset) = (fork.from.offset, fork.from.offset);
        self.synchronous.clear();
        // The new timeline may never reach the offset that would end the other disputes.
        self.disputes.retain(|_, dispute| dispute.id.is_some());
        (self.primary_stuck, self.preparing_move_to, self.acknowledged_offset) = (false, None, 0);
        self.copies.values_mut().for_each(CopyRecord::mark_verified);
        Ok(DataEvent::Promoted { fork: fork.clone(), loss, is_new_database })
    }

    fn bump_revision(&mut self, name: &CopyName) -> &mut CopyRecord {
        let copy = self.copies.entry(name.clone()).or_default();
        copy.revision = copy.revision.wrapping_add(1);
        copy
    }
}
