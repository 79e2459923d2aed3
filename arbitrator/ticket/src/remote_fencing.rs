//! Remote fencing: decides when a member powers off a site that a majority cannot reach.
//!
//! A fence device's proof of power-off lets a voter vote before its promise has run out (R2). It
//! also unblocks a ticket whose policy requires such a proof for the next grant. This module sends
//! the proof to all voters, so that it reaches whichever member leads by then.
//!
//! Safety depends only on the proof, not on when the site is powered off. But a member that cannot
//! reach a site may itself be cut off, and must not power off a site that still serves. So a
//! power-off is requested in only two cases:
//! - The ledger has expired the site's session, and a ticket waits for proof.
//! - Early fencing is configured, and a majority of voters has received no renewal for so long that
//!   the site has started to stop by itself (R14).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::entry::{FailoverMode, FenceTarget, RegrantCondition};
use crate::failover::FailoverContext;
use crate::ids::{MemberId, MemberName, SessionId};
use crate::limits::POWER_OFF_RETRY_DELAY;
use crate::quorum;
use crate::registry::{FreeReason, Ownership, Registry, Ticket};
use crate::time::{VoterTime, earlier_deadline};
use crate::timing::Timing;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PowerOffPolicy {
    /// Powers the site off only if a ticket waits for proof that the site is down.
    WhenProofNeeded,
    /// Also powers the site off once it has missed so many renewals that it must stop its services.
    /// Its tickets can then move before the promises run out.
    Early,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RemoteFencingAction {
    /// Queries a voter's timer for the session, or delivers a proof of power-off.
    SendFenceRequest {
        voter: MemberId,
        session: SessionId,
        /// All nodes of the session were confirmed to be off.
        has_device_proof: bool,
    },
    /// Powers off all machines of the site.
    PowerOff {
        site: MemberName,
        /// The sessions that the resulting proof covers.
        sessions: BTreeSet<SessionId>,
    },
}

#[derive(Debug, Default)]
struct SiteSilenceMonitor {
    session: SessionId,
    /// The other voters that also miss the session's renewals, with the time of each report.
    silence_reported_at: BTreeMap<MemberId, VoterTime>,
    voters_queried_at: Option<VoterTime>,
    power_off_requested_at: Option<VoterTime>,
}

#[derive(Debug, Default)]
pub struct RemoteFencing {
    power_off_policies: BTreeMap<MemberName, PowerOffPolicy>,
    silence_monitors: BTreeMap<MemberName, SiteSilenceMonitor>,
    /// The sessions whose nodes were confirmed to be off. The value is `None` until the proof is
    /// first sent.
    proof_sent_at: BTreeMap<SessionId, Option<VoterTime>>,
}

impl RemoteFencing {
    /// The keys are the sites that this member can power off.
    pub fn set_policies(&mut self, policies: BTreeMap<MemberName, PowerOffPolicy>) {
        self.silence_monitors.retain(|site, _| policies.contains_key(site));
        self.power_off_policies = policies;
    }

    /// Records that all nodes of the session are off. The next `tick` sends the proof to the other
    /// voters.
    pub fn record_power_off(&mut self, session: SessionId) {
        self.proof_sent_at.insert(session, None);
    }

    /// Records whether voter `from` also misses the session's renewals. `remaining` is the time
    /// left on that voter's promise.
    pub fn record_voter_remaining_promise(
        &mut self,
        now: VoterTime,
        from: MemberId,
        target: FenceTarget,
        remaining: Duration,
        timing: &Timing,
    ) {
        let monitor =
            self.silence_monitors.values_mut().find(|a| FenceTarget::Session(a.session) == target);
        if let Some(monitor) = monitor {
            if remaining <= remaining_promise_at_stop(timing) {
                monitor.silence_reported_at.insert(from, now);
            } else {
                monitor.silence_reported_at.remove(&from);
            }
        }
    }

    /// Returns the proofs, queries and power-offs that are due.
    pub fn tick(&mut self, context: &FailoverContext<'_>) -> Vec<RemoteFencingAction> {
        let mut actions = Vec::new();
        self.resend_proofs(context, &mut actions);
        let sites: Vec<_> =
            self.power_off_policies.iter().map(|(site, policy)| (site.clone(), *policy)).collect();
        for (site, policy) in sites {
            let Some(PowerOffTarget { newest_session: session, sessions_needing_proof: sessions }) =
                find_power_off_target(context.registry, &site, policy)
            else {
                self.silence_monitors.remove(&site);
                continue;
            };
            let monitor = self.silence_monitors.entry(site.clone()).or_default();
            if monitor.session != session {
                *monitor = SiteSilenceMonitor {
                    session,
                    power_off_requested_at: monitor.power_off_requested_at,
                    ..SiteSilenceMonitor::default()
                };
            }
            let recently_requested = monitor
                .power_off_requested_at
                .is_some_and(|at| context.now < at + POWER_OFF_RETRY_DELAY);
            if recently_requested || sessions.iter().all(|s| self.proof_sent_at.contains_key(s)) {
                continue;
            }
            let ended = context.registry.newest_open_session(&site).is_none();
            if ended || monitor.poll_majority_silence(context, &mut actions) {
                monitor.power_off_requested_at = Some(context.now);
                actions.push(RemoteFencingAction::PowerOff { site, sessions });
            }
        }
        actions
    }

    /// Resends each proof of power-off until it has taken effect, because a message may be lost or
    /// the leader may change.
    fn resend_proofs(
        &mut self,
        context: &FailoverContext<'_>,
        actions: &mut Vec<RemoteFencingAction>,
    ) {
        let retry_interval = context.timing.promise / 4;
        self.proof_sent_at.retain(|session, _| {
            let open = context.registry.open_sessions().any(|(id, _)| id == *session);
            open || awaits_device_proof(context.registry, *session)
        });
        for (session, sent_at) in &mut self.proof_sent_at {
            if sent_at.is_none_or(|at| context.now.since(at) >= retry_interval) {
                *sent_at = Some(context.now);
                let others = context.voters.iter().filter(|v| **v != context.local_id);
                actions.extend(others.map(|voter| RemoteFencingAction::SendFenceRequest {
                    voter: *voter,
                    session: *session,
                    has_device_proof: true,
                }));
            }
        }
    }

    /// Returns when `tick` is due, at least 1 ms from now to avoid a busy loop. `None` if no site
    /// or proof needs attention.
    pub fn next_tick_at(&self, context: &FailoverContext<'_>) -> Option<VoterTime> {
        let retry_interval = context.timing.promise / 4;
        let mut next = None;
        for sent_at in self.proof_sent_at.values() {
            next =
                earlier_deadline(next, Some(sent_at.map_or(context.now, |at| at + retry_interval)));
        }
        for (site, policy) in &self.power_off_policies {
            let Some(PowerOffTarget { newest_session: session, sessions_needing_proof: sessions }) =
                find_power_off_target(context.registry, site, *policy)
            else {
                continue;
            };
            if sessions.iter().all(|s| self.proof_sent_at.contains_key(s)) {
                continue;
            }
            let monitor = self.silence_monitors.get(site).filter(|a| a.session == session);
            let retry_at =
                monitor.and_then(|a| a.power_off_requested_at).map(|at| at + POWER_OFF_RETRY_DELAY);
            let query_at = monitor.and_then(|a| a.voters_queried_at).map(|at| at + retry_interval);
            let promise_end = context.promises.earliest_fence_time(FenceTarget::Session(session));
            let stop_at = Some(promise_end.minus(remaining_promise_at_stop(context.timing)))
                .filter(|at| *at > context.now);
            let due = retry_at.filter(|at| *at > context.now).or(stop_at).or(query_at);
            next = earlier_deadline(next, Some(due.unwrap_or(context.now)));
        }
        next.map(|at| at.max(context.now + Duration::from_millis(1)))
    }
}

impl SiteSilenceMonitor {
    /// Returns true if a majority has missed the site's renewals for so long that the site is
    /// stopping. Queries the other voters while that is unknown.
    fn poll_majority_silence(
        &mut self,
        context: &FailoverContext<'_>,
        actions: &mut Vec<RemoteFencingAction>,
    ) -> bool {
        let remaining = context
            .promises
            .earliest_fence_time(FenceTarget::Session(self.session))
            .since(context.now);
        if remaining > remaining_promise_at_stop(context.timing) {
            self.silence_reported_at.clear();
            self.voters_queried_at = None;
            return false;
        }
        let retry_interval = context.timing.promise / 4;
        self.silence_reported_at
            .retain(|_, reported_at| context.now.since(*reported_at) < 2 * retry_interval);
        if quorum::has_majority(
            context.voters,
            self.silence_reported_at.keys().chain([&context.local_id]),
        ) {
            return true;
        }
        if self.voters_queried_at.is_none_or(|at| context.now.since(at) >= retry_interval) {
            self.voters_queried_at = Some(context.now);
            let others = context.voters.iter().filter(|v| **v != context.local_id);
            actions.extend(others.map(|voter| RemoteFencingAction::SendFenceRequest {
                voter: *voter,
                session: self.session,
                has_device_proof: false,
            }));
        }
        false
    }
}

/// Returns the time left on a voter's promise when a site without renewals starts to stop its
/// services. The site starts one stop budget and one watchdog timeout before its usable lease ends.
/// In docs/explanation/protocol.md, the result is T − (H − W − B).
fn remaining_promise_at_stop(timing: &Timing) -> Duration {
    let until_watchdog = timing.usable_lease().saturating_sub(timing.watchdog_with_drift());
    timing.promise.saturating_sub(until_watchdog.saturating_sub(timing.stop_budget))
}

struct PowerOffTarget {
    /// The site's newest session. If it is still open, the power-off waits until it stops renewing.
    newest_session: SessionId,
    /// All sessions of the site that need a proof. Never empty.
    sessions_needing_proof: BTreeSet<SessionId>,
}

fn find_power_off_target(
    registry: &Registry,
    site: &MemberName,
    policy: PowerOffPolicy,
) -> Option<PowerOffTarget> {
    let waiting = registry
        .tickets_to_check_each_tick()
        .filter_map(unfenced_former_holder)
        .filter(|(_, lost)| *lost == site);
    let mut sessions: BTreeSet<SessionId> = waiting.map(|(session, _)| session).collect();
    let open = registry.newest_open_session(site);
    let has_movable_ticket = |session| {
        registry
            .tickets_held_by(session)
            .any(|t| t.policy.mode == FailoverMode::Auto && t.hold.is_none())
    };
    if policy == PowerOffPolicy::Early {
        // With borrowers, a proof would shorten no wait (L5).
        sessions
            .extend(open.filter(|s| has_movable_ticket(*s) && !registry.may_have_borrowers(*s)));
    }
    let newest = open.or_else(|| sessions.last().copied())?;
    (!sessions.is_empty())
        .then_some(PowerOffTarget { newest_session: newest, sessions_needing_proof: sessions })
}

/// Returns true if a proof of power-off would still have an effect, judging by the local timers.
pub(crate) fn needs_device_proof(context: &FailoverContext<'_>, session: SessionId) -> bool {
    let remaining =
        context.promises.earliest_fence_time(FenceTarget::Session(session)).since(context.now);
    let open = context.registry.open_sessions().any(|(id, _)| id == session);
    (open && remaining <= remaining_promise_at_stop(context.timing))
        || awaits_device_proof(context.registry, session)
}

/// Returns true if the session has ended and one of its lost tickets is blocked until a device's
/// proof arrives.
pub(crate) fn awaits_device_proof(registry: &Registry, session: SessionId) -> bool {
    registry.open_sessions().all(|(id, _)| id != session)
        && registry
            .tickets_to_check_each_tick()
            .any(|t| unfenced_former_holder(t).is_some_and(|(lost, _)| lost == session))
}

/// The session and site that a device must prove down before the ticket can be granted again.
fn unfenced_former_holder(ticket: &Ticket) -> Option<(SessionId, &MemberName)> {
    match &ticket.ownership {
        Ownership::Free { reason: FreeReason::Lost { session, site, .. }, .. }
            if ticket.unmet_regrant_condition() == Some(RegrantCondition::Fenced) =>
        {
            Some((*session, site))
        }
        _ => None,
    }
}
