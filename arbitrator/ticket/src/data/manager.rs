//! Chooses what a machine does with its own copy. The model checker runs this same code.
//!
//! The manager does no I/O. Its caller observes the store, asks for the next step, carries it out
//! and reports the result. After each step that changes the store, the caller observes it again.

use std::collections::{BTreeMap, BTreeSet};

use super::attempt::PromotionAttempt;
use super::{
    Ceiling, CommitWait, CopyRecord, CopyReport, CopyRole, DataOp, Lineage, PrimaryReport,
    ProgressMarks, ProgressStamp, PromotionBlocker, ReplicationState, StandbyName, StoreHealth,
    StoreObservation, TicketOwnership, TimelineFork, Unit,
};
use crate::entry::Note;
use crate::ids::{CopyName, MemberName, SessionId};
use crate::rules;

crate::keywords! {
    /// The behaviour of a synchronous primary that has no connected standby.
    #[derive(Default)]
    pub enum NoStandbyPolicy {
        /// Acknowledge writes anyway. No other site takes over until a standby has them.
        #[default]
        GoOn = "go-on",
        /// Block commits until a standby returns.
        Wait = "wait",
    }

    /// The treatment of a diverged copy. Its extra writes are always saved first (D7).
    #[derive(Default)]
    pub enum RejoinPolicy {
        /// Wait for an operator's decision.
        #[default]
        Ask = "ask",
        /// Undo the writes that the primary lacks.
        Rewind = "rewind",
        /// Replace the copy with a new one from the primary.
        Reseed = "reseed",
    }
}

/// Says if this machine is meant to run the ticket's resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceIntent {
    /// The resources are running, starting or stopping.
    Serve,
    /// The agent has just started and may still adopt running resources.
    Undecided,
    /// Nothing may run.
    StandBy,
}

/// Orders the copies of a site as candidates for primary, worst first. Only advisory: the ledger
/// checks every promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PromotionRank {
    /// The ledger would refuse the promotion.
    Ineligible,
    /// Another promotable standby at the site has a longer log.
    Behind,
    /// No promotable standby at the site has a longer log.
    Newest,
    /// The current or most recent primary.
    Primary,
    /// The newest standby at the site of a stuck primary (O2).
    Successor,
    /// Chosen as leader by the store's own cluster manager.
    Elected,
}

#[derive(Clone, Copy, Debug)]
pub struct CopyContext<'a> {
    pub local_copy: &'a CopyName,
    pub session: SessionId,
    pub intent: ServiceIntent,
    /// The other copies at the sites that may hold the ticket.
    pub other_copies: &'a [CopyName],
    /// The subset of `other_copies` whose sites have a session.
    pub live_copies: &'a [CopyName],
    /// The ledger's record of the ticket's copies, as far as this site has applied it.
    pub replication_state: &'a ReplicationState,
    pub observation: &'a StoreObservation,
    /// The distance from the end of the log to the ceiling, in the store's unit.
    pub ceiling_headroom: u64,
    /// Reported as [`PrimaryReport::floor`]: if `max-loss` is a duration, a copy must have reached
    /// this offset to take over.
    pub min_takeover_offset: u64,
}

/// One step towards the copy's desired state. The store's data driver executes all but `Commit`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum CopyStep {
    /// Sends an operation to the ledger.
    Commit(DataOp),
    /// Starts the store as a standby.
    Start,
    /// Makes the standby follow this copy.
    Follow(CopyName),
    /// Stops replication from the upstream copy.
    Detach,
    /// Makes commits wait for these standbys.
    SetSynchronous(BTreeSet<StandbyName>),
    /// Makes the standby connect under a new random name, because another server uses its name.
    Rename,
    /// Shortens the demotion of a planned move, while clients still write (O5).
    Prepare,
    /// Makes commits wait at this offset.
    SetWriteLimit(u64),
    /// Makes the standby a primary on this timeline.
    Promote(u32),
    /// Turns the primary into a standby, which refuses writes.
    Demote,
    /// Saves and undoes the writes beyond `shared_offset`, then follows `from`.
    Rewind { from: CopyName, shared_offset: u64 },
    /// Saves the local copy, replaces it with the named one, then follows that one.
    Seed(CopyName),
}

/// Drives one copy towards the state that the ledger requires. Not persisted across agent restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct CopyManager {
    pub no_standby_policy: NoStandbyPolicy,
    pub rejoin_policy: RejoinPolicy,
    /// Included in the next report.
    pub driver_error: Option<Note>,
    /// The result of a rewind or a seed. It is cleared once a report with it is committed.
    pub rejoin_note: Option<Note>,
    /// The last operation sent to the ledger was a report and is committed. That raised the copy's
    /// revision, so no earlier operation can still take effect.
    last_op_is_committed_report: bool,
    /// Set when the store is found accepting writes without permission, until the ledger has the
    /// report.
    unauthorized_timeline: Option<u32>,
    catch_up_target: Option<StandbyCatchUpTarget>,
    /// An offset that was acknowledged in this standby's name before the store was observed.
    expected_offset: Option<u64>,
    promotion_attempt: Option<PromotionAttempt>,
}

/// Writes that were acknowledged before commits began to wait for a standby may be missing there.
/// The standby therefore counts as synchronous only once it has reached `offset` (D6).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct StandbyCatchUpTarget {
    /// The standbys that commits are known to wait for.
    standbys: BTreeSet<StandbyName>,
    /// The end of the primary's log when it was first observed waiting for `standbys`.
    offset: Option<u64>,
}

impl CopyManager {
    /// Call this before observing the store. A standby that lacks an offset which was acknowledged
    /// earlier has either lost it, or has not given that acknowledgement (O4).
    pub fn before_observation(&mut self, local_copy: &CopyName, data: &ReplicationState) {
        self.expected_offset =
            data.synchronous.contains_key(local_copy).then_some(data.acknowledged_offset);
    }

    /// Makes the next report a ledger entry, even if nothing has changed (O5).
    pub fn force_report(&mut self) {
        self.last_op_is_committed_report = false;
    }

    /// Returns `None` if the copy is in the desired state or nothing can be done yet.
    pub fn next_step(&mut self, context: &CopyContext<'_>) -> Option<CopyStep> {
        let (observation, data) = (context.observation, context.replication_state);
        self.promotion_attempt.take_if(|attempt| !attempt.is_valid(context));
        let timeline = observation.position.unwrap_or_default().timeline;
        if observation.role == CopyRole::Primary {
            let allowed = context.intent != ServiceIntent::StandBy
                && data.is_primary_on_timeline(context.local_copy, timeline);
            if allowed {
                return self.next_primary_step(context);
            }
            self.unauthorized_timeline = Some(timeline);
            if rules::d3_must_demote_unauthorized_primary(
                context.intent != ServiceIntent::Undecided,
            ) {
                return Some(CopyStep::Demote);
            }
        }
        self.catch_up_target = None;
        if data.is_paused(context.local_copy) {
            return self.standby_report_step(context);
        }
        if observation.needs_seed
            && matches!(observation.role, CopyRole::Stopped | CopyRole::Starting)
            && self.rejoin_policy == RejoinPolicy::Reseed
            && context.intent == ServiceIntent::StandBy
            && let Some(primary) = context.live_primary()
            && primary != context.local_copy
            // This copy may then have the only true end of the log (D10).
            && !data.copies[primary].tainted
        {
            return Some(CopyStep::Seed(primary.clone()));
        }
        if observation.role == CopyRole::Stopped {
            return Some(CopyStep::Start);
        }
        let failed_attempt =
            self.promotion_attempt.filter(|_| context.intent == ServiceIntent::StandBy);
        self.standby_report_step(context)
            .or_else(|| failed_attempt?.next_step(context))
            .or_else(|| self.next_standby_step(context))
    }

    /// Returns `None` if the ledger already has an identical report and this manager's last
    /// operation is known to be committed. Otherwise a report is due, which also invalidates any
    /// earlier operation that is still in flight.
    pub fn standby_report_step(&self, context: &CopyContext<'_>) -> Option<CopyStep> {
        self.report_step_if_due(context, None)
    }

    /// The steps that promote a detached standby. Each must succeed before the next starts. If
    /// unauthorized writes or a change of the disk are still unreported, that report is the only
    /// step.
    pub fn promotion_steps(&mut self, context: &CopyContext<'_>) -> Option<Vec<CopyStep>> {
        let (observation, data) = (context.observation, context.replication_state);
        self.promotion_attempt.take_if(|attempt| !attempt.is_valid(context));
        if self.unauthorized_timeline.is_some() || context.has_unreported_disk_state() {
            return self.standby_report_step(context).map(|report| vec![report]);
        }
        let from = observation.position.filter(|_| observation.role == CopyRole::Standby)?;
        let last_timeline = data.max_timeline.max(from.timeline).max(observation.max_timeline);
        let timeline = last_timeline.checked_add(1)?;
        let attempt =
            PromotionAttempt::new(self.promotion_attempt, context.session, from, timeline);
        // With any other limit, D2 allows a takeover without a final position.
        self.promotion_attempt = data.max_loss.is_zero().then_some(attempt);
        let ceiling = context.proposed_ceiling();
        let op = DataOp::Promote {
            fork: TimelineFork { copy: context.local_copy.clone(), from, timeline },
            revision: data.copy_revision(context.local_copy),
            system_id: observation.system_id.clone(),
            ceiling,
            marks: ProgressMarks::default(),
        };
        let mut steps = vec![CopyStep::Commit(op)];
        let waits = data.max_loss.is_zero() && self.no_standby_policy == NoStandbyPolicy::Wait;
        let others: BTreeSet<_> = context.remote_standby_names().filter(|_| waits).collect();
        steps.extend(
            (others != observation.synchronous).then_some(CopyStep::SetSynchronous(others)),
        );
        steps.extend(ceiling.enforced.then_some(CopyStep::SetWriteLimit(ceiling.offset)));
        steps.push(CopyStep::Promote(timeline));
        Some(steps)
    }

    /// Returns true from the discovery of a primary without permission until it is reported (D3).
    pub fn has_found_unauthorized_primary(&self) -> bool {
        self.unauthorized_timeline.is_some()
    }

    /// Must be called before a step begins. A step that fails or times out may still take effect,
    /// so the manager drops the assumptions that the step could invalidate.
    pub fn on_step_started(&mut self, step: &CopyStep) {
        match step {
            CopyStep::Commit(_) => self.last_op_is_committed_report = false,
            CopyStep::SetSynchronous(_) | CopyStep::Promote(_) => self.catch_up_target = None,
            CopyStep::Rewind { .. } | CopyStep::Seed(_) => self.promotion_attempt = None,
            _ => {}
        }
    }

    pub fn on_step_succeeded(&mut self, step: &CopyStep) {
        if let Some(attempt) = &mut self.promotion_attempt {
            attempt.on_step_succeeded(step);
        }
        match step {
            CopyStep::Commit(DataOp::Report { .. }) => {
                (self.last_op_is_committed_report, self.unauthorized_timeline, self.rejoin_note) =
                    (true, None, None);
            }
            CopyStep::Promote(_) => self.promotion_attempt = None,
            CopyStep::SetSynchronous(standbys) => {
                self.catch_up_target =
                    Some(StandbyCatchUpTarget { standbys: standbys.clone(), offset: None });
            }
            _ => {}
        }
    }

    fn report_step_if_due(
        &self,
        context: &CopyContext<'_>,
        primary: Option<PrimaryReport>,
    ) -> Option<CopyStep> {
        let (observation, name) = (context.observation, context.local_copy);
        let report = CopyReport {
            session: context.session,
            role: observation.role,
            health: match (observation.role, observation.health) {
                (CopyRole::Unknown | CopyRole::Seeding, StoreHealth::Serving) => {
                    StoreHealth::Unknown
                }
                (_, health) => health,
            },
            standby_id: observation.standby_id,
            needs_seed: observation.needs_seed,
            freshness: observation.freshness,
            complete_until: observation.complete_until,
            missing_offset: self
                .expected_offset
                .filter(|expected| {
                    observation.role == CopyRole::Standby
                        && observation.log_end_offset() < *expected
                })
                .max(observation.lost_offset),
            warnings: observation.warnings.clone(),
            system_id: observation.system_id.clone(),
            position: observation.position,
            log_origin: observation.log_origin.clone(),
            streaming: observation.streaming,
            unauthorized_timeline: self.unauthorized_timeline,
            unused_timeline: self
                .promotion_attempt
                .and_then(|attempt| attempt.unused_timeline(context)),
            rejoin_note: self.rejoin_note.clone(),
            driver_error: self.driver_error.clone(),
            primary,
        };
        let known =
            context.replication_state.copies.get(name).is_some_and(|copy| copy.report == report);
        let revision = context.replication_state.copy_revision(name);
        (!known || !self.last_op_is_committed_report).then_some(CopyStep::Commit(DataOp::Report {
            copy: name.clone(),
            revision,
            report: Box::new(report),
            stamp: ProgressStamp {
                may_skip_ledger: self.last_op_is_committed_report,
                ..ProgressStamp::default()
            },
        }))
    }

    /// Reports come first: the write limit is raised, or a synchronous standby dropped, only after
    /// the ledger has recorded the change (D1, D6).
    fn next_primary_step(&mut self, context: &CopyContext<'_>) -> Option<CopyStep> {
        let (observation, data) = (context.observation, context.replication_state);
        let desired = context.desired_synchronous_standbys(self.no_standby_policy);
        let is_proven = observation.commit_wait == CommitWait::Proven;
        if !is_proven {
            // A standby must catch up again, because it may lack an acknowledged commit.
            self.catch_up_target = None;
        }
        let barrier = self
            .catch_up_target
            .as_mut()
            .filter(|barrier| barrier.standbys == observation.synchronous);
        let barrier =
            barrier.map(|barrier| *barrier.offset.get_or_insert(observation.log_end_offset()));
        let previous =
            data.copies.get(context.local_copy).and_then(|copy| copy.report.primary.as_ref());
        let synchronous_entry = |name: &StandbyName| {
            let joins = observation.replicas.get(name).copied().filter(|offset| {
                *name == context.reported_name(&name.copy)
                    && barrier
                        .is_some_and(|barrier| rules::d6_may_become_synchronous(*offset, barrier))
            });
            // Repeating the previous offset keeps the report unchanged.
            let stays = data.synchronous.get(&name.copy).map(|offset| {
                *previous.and_then(|primary| primary.synchronous.get(&name.copy)).unwrap_or(offset)
            });
            Some((name.copy.clone(), stays.or(joins)?))
        };
        let awaited = desired
            .intersection(&observation.synchronous)
            .filter(|name| is_proven && !context.may_be_impostor(name));
        let synchronous: BTreeMap<_, _> = awaited.clone().filter_map(synchronous_entry).collect();
        let acknowledged_offset = awaited
            .filter(|name| synchronous.contains_key(&name.copy))
            .map(|name| observation.replicas.get(name).copied().unwrap_or(0))
            .min()
            .unwrap_or(0);
        let ceiling = context.proposed_ceiling();
        let stalled =
            observation.synchronous.iter().any(|name| !observation.replicas.contains_key(name));
        let report = self.report_step_if_due(
            context,
            Some(PrimaryReport {
                ceiling,
                floor: context.min_takeover_offset,
                synchronous,
                stalled,
                acknowledged_offset,
                disputes: context.name_disputes(),
            }),
        );
        let in_force =
            desired == observation.synchronous && (desired.is_empty() || barrier.is_some());
        let synchronize = (!in_force).then_some(CopyStep::SetSynchronous(desired));
        let limit = observation.write_limit.filter(|limit| *limit < ceiling.offset);
        let limit = limit.map(|_| CopyStep::SetWriteLimit(ceiling.offset));
        let report = rules::d1_commit_before_raising_write_limit(report, limit.is_some());
        let report = rules::d6_commit_before_changing_sync_set(report, synchronize.is_some());
        report.or(synchronize).or(limit)
    }

    fn next_standby_step(&self, context: &CopyContext<'_>) -> Option<CopyStep> {
        let (observation, data) = (context.observation, context.replication_state);
        let primary = &data.latest_fork()?.copy;
        let detach = observation.upstream.as_ref().map(|_| CopyStep::Detach);
        match (observation.role, data.reported_lineage(context.local_copy)) {
            (CopyRole::Empty, _) => context.rejoin_step(RejoinPolicy::Reseed),
            (CopyRole::Standby, _) if primary == context.local_copy => detach,
            (CopyRole::Standby, Some(lineage))
                if !rules::d7_may_follow_primary(lineage.is_diverged()) =>
            {
                // Only an operator replaces the copy of another database.
                let policy = if lineage == Lineage::ForeignDatabase {
                    RejoinPolicy::Ask
                } else {
                    self.rejoin_policy
                };
                detach.or_else(|| context.rejoin_step(policy))
            }
            // Its log would overwrite the end of this one, which may be the only true one (D10).
            (CopyRole::Standby, _) if data.copies.get(primary).is_some_and(|c| c.tainted) => detach,
            (CopyRole::Standby, _) => {
                let follows = observation.upstream.as_ref() == Some(primary);
                let dispute = data.disputes.get(context.local_copy);
                if dispute.is_some_and(|dispute| {
                    dispute.id.is_some() && dispute.id == observation.standby_id
                }) {
                    return Some(CopyStep::Rename);
                }
                if follows && observation.needs_seed && self.rejoin_policy == RejoinPolicy::Reseed {
                    return context.rejoin_step(RejoinPolicy::Reseed);
                }
                let is_redundant =
                    follows && (observation.streaming || context.live_primary().is_none());
                (!is_redundant).then(|| CopyStep::Follow(primary.clone()))
            }
            _ => None,
        }
    }
}

impl CopyContext<'_> {
    /// Returns `None` unless another copy has reported as primary and its site has a session.
    pub fn live_primary(&self) -> Option<&CopyName> {
        let TimelineFork { copy: name, timeline, .. } = self.replication_state.latest_fork()?;
        let report = &self.replication_state.copies.get(name)?.report;
        let leads = report.primary.is_some() && report.position?.timeline == *timeline;
        (leads && self.live_copies.contains(name)).then_some(name)
    }

    /// Returns `None` without a live primary, if the policy leaves the decision to an operator, or
    /// if the ledger does not know how far to rewind.
    pub fn rejoin_step(&self, policy: RejoinPolicy) -> Option<CopyStep> {
        let from = self.live_primary()?.clone();
        match (policy, self.replication_state.reported_lineage(self.local_copy)) {
            (RejoinPolicy::Reseed, _) => Some(CopyStep::Seed(from)),
            (RejoinPolicy::Rewind, Some(Lineage::Diverged { shared_offset, .. })) => {
                Some(CopyStep::Rewind { from, shared_offset })
            }
            _ => None,
        }
    }

    /// A site with several nodes uses the rank to choose its primary.
    pub fn promotion_rank(&self) -> PromotionRank {
        let (data, local_copy) = (self.replication_state, self.local_copy);
        let sites: Vec<MemberName> =
            self.other_copies.iter().flat_map(|c| c.site().parse()).collect();
        let ownership = TicketOwnership {
            holder: None,
            is_planned_move: data.primary_demoted,
            allowed_sites: &sites,
        };
        let is_promotable = |name| data.permitted_takeover_loss(name, ownership).is_ok();
        let local_offset = self.observation.log_end_offset();
        let ahead = |other| match data.reported_lineage(other) {
            Some(Lineage::Prefix { offset }) => offset > local_offset,
            _ => false,
        };
        let was_primary =
            |name: &CopyName| data.latest_fork().is_some_and(|head| head.copy == *name);
        let mut rivals =
            self.other_copies.iter().filter(|c| !self.is_at_other_site(c) && !was_primary(c));
        // Before the first promotion, the ticket is granted as soon as the last copy has reported.
        // The elected copy must already rank first by then, so missing reports do not count against
        // it.
        let lacks_reports = match data.permitted_takeover_loss(local_copy, ownership) {
            Err(PromotionBlocker::NoReport | PromotionBlocker::NotRunning(_)) => {
                data.latest_fork().is_none()
            }
            Err(PromotionBlocker::OtherCopyMayBeNewer(other)) => {
                !self.has_reported_position(&other)
            }
            _ => false,
        };
        let eligible = was_primary(local_copy) || is_promotable(local_copy);
        if self.observation.elected == Some(true) && (eligible || lacks_reports) {
            PromotionRank::Elected
        } else if !eligible {
            PromotionRank::Ineligible
        } else if was_primary(local_copy) {
            PromotionRank::Primary
        } else if rivals.any(|other| ahead(other) && is_promotable(other)) {
            PromotionRank::Behind
        } else if data.can_replace_stuck_primary(local_copy) {
            PromotionRank::Successor
        } else {
            PromotionRank::Newest
        }
    }

    /// Returns true if the store's own cluster manager gives no answer, or if it has elected this
    /// copy but the copy reports no position, as during a restart.
    pub fn is_store_election_unknown(&self) -> bool {
        self.observation
            .elected
            .is_none_or(|elected| elected && !self.has_reported_position(self.local_copy))
    }

    /// The ledger judges a promotion by the last report, apart from its position (B3, D10, O4).
    fn has_unreported_disk_state(&self) -> bool {
        let (now, data) = (self.observation, self.replication_state);
        data.copies.get(self.local_copy).is_some_and(|CopyRecord { report, .. }| {
            report.freshness != now.freshness
                || report.log_origin != now.log_origin
                || report.missing_offset < now.lost_offset
                || data.max_loss.unit() == Unit::Time && report.streaming != now.streaming
        })
    }

    fn has_reported_position(&self, copy: &CopyName) -> bool {
        self.replication_state.copies.get(copy).is_some_and(|copy| copy.report.position.is_some())
    }

    pub(super) fn is_at_other_site(&self, other: &CopyName) -> bool {
        other.site() != self.local_copy.site()
    }

    fn proposed_ceiling(&self) -> Ceiling {
        let offset = self.observation.log_end_offset().saturating_add(self.ceiling_headroom);
        Ceiling { offset, enforced: self.observation.write_limit.is_some() }
    }
}
