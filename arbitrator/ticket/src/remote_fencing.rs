//! Remote fencing: when a member switches off the machines of a site that a majority cannot hear.
//!
//! A device's proof of power-off replaces a voter's timer (R2). It also replaces an operator's
//! confirmation if a ticket's policy requires more than a lapse. This module decides when to order
//! the power-off. It also makes sure that the proof reaches whichever member leads by then.
//!
//! Safety depends on the proof, not on when the order is given. The timing only protects a site
//! that still serves, because a member that cannot hear a site may itself be cut off. So the order
//! is given in two cases:
//! - The ledger has expired the site's session, and a ticket waits for proof.
//! - Early fencing is configured, and a majority of voters has heard nothing for so long that the
//!   site has begun to stop by itself (R14).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::entry::{FenceTarget, Mode, Regrant};
use crate::failover::Scene;
use crate::ids::{MemberId, MemberName, SessionId};
use crate::limits::SWITCH_OFF_AGAIN;
use crate::quorum;
use crate::registry::{FreeBecause, Holding, Registry, Ticket};
use crate::time::{VoterTime, earlier};
use crate::timing::Timing;

/// When a site's machines are to be switched off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SwitchOff {
    /// When a ticket waits for the proof that they are down.
    ForProof,
    /// As soon as the site cannot go on: tickets move before their promises have run out.
    Early,
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proposal {
    /// Ask a voter how long it has heard nothing, or tell it of a proof.
    Ask {
        /// Whom.
        voter: MemberId,
        /// About which session.
        session: SessionId,
        /// All nodes of that session are without power.
        device_proof: bool,
    },
    /// Switch a site's machines off, all of them, and bring the proof for these sessions.
    SwitchOff {
        /// Which site.
        site: MemberName,
        /// What the proof is for.
        sessions: BTreeSet<SessionId>,
    },
}

#[derive(Debug, Default)]
struct About {
    session: SessionId,
    /// The other voters that do not hear it either, and when they said so.
    deaf: BTreeMap<MemberId, VoterTime>,
    asked: Option<VoterTime>,
    ordered: Option<VoterTime>,
}

/// See the module.
#[derive(Debug, Default)]
pub struct RemoteFencing {
    switches: BTreeMap<MemberName, SwitchOff>,
    about: BTreeMap<MemberName, About>,
    /// Sessions whose nodes were seen without power, and when the others were told.
    proven: BTreeMap<SessionId, Option<VoterTime>>,
}

impl RemoteFencing {
    /// Sites whose machines this member can switch off.
    pub fn switches(&mut self, switches: BTreeMap<MemberName, SwitchOff>) {
        self.about.retain(|site, _| switches.contains_key(site));
        self.switches = switches;
    }

    /// All nodes of a session were seen without power.
    pub fn proven(&mut self, session: SessionId) {
        self.proven.insert(session, None);
    }

    /// Records a voter's answer about a session. `left` is the time left on its timer.
    pub fn reply(
        &mut self,
        now: VoterTime,
        from: MemberId,
        target: FenceTarget,
        left: Duration,
        timing: &Timing,
    ) {
        let about = self.about.values_mut().find(|a| FenceTarget::Session(a.session) == target);
        if let Some(about) = about {
            if left <= lost_at(timing) {
                about.deaf.insert(from, now);
            } else {
                about.deaf.remove(&from);
            }
        }
    }

    /// Checks each site, and returns what to do.
    pub fn tick(&mut self, scene: &Scene<'_>) -> Vec<Proposal> {
        let mut proposals = Vec::new();
        self.tell_proofs(scene, &mut proposals);
        let sites: Vec<_> =
            self.switches.iter().map(|(site, when)| (site.clone(), *when)).collect();
        for (site, when) in sites {
            let Some((session, sessions)) = subject(scene.registry, &site, when) else {
                self.about.remove(&site);
                continue;
            };
            let about = self.about.entry(site.clone()).or_default();
            if about.session != session {
                *about = About { session, ordered: about.ordered, ..About::default() };
            }
            let lately = about.ordered.is_some_and(|at| scene.now < at + SWITCH_OFF_AGAIN);
            if lately || sessions.iter().all(|s| self.proven.contains_key(s)) {
                continue;
            }
            let ended = scene.registry.session_of(&site).is_none();
            if ended || about.no_majority_hears(scene, &mut proposals) {
                about.ordered = Some(scene.now);
                proposals.push(Proposal::SwitchOff { site, sessions });
            }
        }
        proposals
    }

    /// Resends each proof until it has taken effect. A message may be lost, or the leader may be
    /// new.
    fn tell_proofs(&mut self, scene: &Scene<'_>, proposals: &mut Vec<Proposal>) {
        let again = scene.timing.promise / 4;
        self.proven.retain(|session, _| {
            let open = scene.registry.open_sessions().any(|(id, _)| id == *session);
            open || waits_for_device(scene.registry, *session)
        });
        for (session, told) in &mut self.proven {
            if told.is_none_or(|at| scene.now.since(at) >= again) {
                *told = Some(scene.now);
                let others = scene.voters.iter().filter(|v| **v != scene.me);
                proposals.extend(others.map(|voter| Proposal::Ask {
                    voter: *voter,
                    session: *session,
                    device_proof: true,
                }));
            }
        }
    }

    /// When `tick` has something to do next.
    pub fn deadline(&self, scene: &Scene<'_>) -> Option<VoterTime> {
        let again = scene.timing.promise / 4;
        let mut next = None;
        for told in self.proven.values() {
            next = earlier(next, Some(told.map_or(scene.now, |at| at + again)));
        }
        for (site, when) in &self.switches {
            let Some((session, sessions)) = subject(scene.registry, site, *when) else { continue };
            if sessions.iter().all(|s| self.proven.contains_key(s)) {
                continue;
            }
            let about = self.about.get(site).filter(|a| a.session == session);
            let ordered = about.and_then(|a| a.ordered).map(|at| at + SWITCH_OFF_AGAIN);
            let asked = about.and_then(|a| a.asked).map(|at| at + again);
            let free = scene.promises.free_at(FenceTarget::Session(session));
            let silent = Some(free.minus(lost_at(scene.timing))).filter(|at| *at > scene.now);
            let due = ordered.filter(|at| *at > scene.now).or(silent).or(asked);
            next = earlier(next, Some(due.unwrap_or(scene.now)));
        }
        next.map(|at| at.max(scene.now + Duration::from_millis(1)))
    }
}

impl About {
    /// Whether a majority has not heard the site for so long that it stops. If that is not known
    /// yet, asks the other voters.
    fn no_majority_hears(&mut self, scene: &Scene<'_>, proposals: &mut Vec<Proposal>) -> bool {
        let left = scene.promises.free_at(FenceTarget::Session(self.session)).since(scene.now);
        if left > lost_at(scene.timing) {
            self.deaf.clear();
            self.asked = None;
            return false;
        }
        let again = scene.timing.promise / 4;
        self.deaf.retain(|_, said| scene.now.since(*said) < 2 * again);
        if quorum::has_majority(scene.voters, self.deaf.keys().chain([&scene.me])) {
            return true;
        }
        if self.asked.is_none_or(|at| scene.now.since(at) >= again) {
            self.asked = Some(scene.now);
            let others = scene.voters.iter().filter(|v| **v != scene.me);
            proposals.extend(others.map(|voter| Proposal::Ask {
                voter: *voter,
                session: self.session,
                device_proof: false,
            }));
        }
        false
    }
}

/// What is left of a promise when the site that it was given to begins to stop: T − (H − W − B).
fn lost_at(timing: &Timing) -> Duration {
    let serves = timing.holder_time().saturating_sub(timing.watchdog_stretched());
    timing.promise.saturating_sub(serves.saturating_sub(timing.stop_budget))
}

/// The session that must be silent, and all sessions of the site that need a proof.
fn subject(
    registry: &Registry,
    site: &MemberName,
    when: SwitchOff,
) -> Option<(SessionId, BTreeSet<SessionId>)> {
    let waiting = registry.watched().filter_map(waits_for_proof).filter(|(_, lost)| *lost == site);
    let mut sessions: BTreeSet<SessionId> = waiting.map(|(session, _)| session).collect();
    let open = registry.session_of(site);
    let moves = |session| {
        registry.held_by(session).any(|t| t.policy.mode == Mode::Auto && t.hold.is_none())
    };
    if when == SwitchOff::Early {
        sessions.extend(open.filter(|session| moves(*session)));
    }
    let newest = open.or_else(|| sessions.last().copied())?;
    (!sessions.is_empty()).then_some((newest, sessions))
}

/// Whether a device's proof would still change something, as far as this member hears.
pub(crate) fn wants_proof(scene: &Scene<'_>, session: SessionId) -> bool {
    let left = scene.promises.free_at(FenceTarget::Session(session)).since(scene.now);
    let open = scene.registry.open_sessions().any(|(id, _)| id == session);
    (open && left <= lost_at(scene.timing)) || waits_for_device(scene.registry, session)
}

/// Whether this session has ended, and a ticket that it lost waits for a device's proof.
pub(crate) fn waits_for_device(registry: &Registry, session: SessionId) -> bool {
    registry.open_sessions().all(|(id, _)| id != session)
        && registry.watched().any(|t| waits_for_proof(t).is_some_and(|(lost, _)| lost == session))
}

/// The session and site that must be proven down before anybody has this ticket.
fn waits_for_proof(ticket: &Ticket) -> Option<(SessionId, &MemberName)> {
    match &ticket.holding {
        Holding::Free { because: FreeBecause::Lost { session, site, .. }, .. }
            if ticket.proof_missing() == Some(Regrant::Fenced) =>
        {
            Some((*session, site))
        }
        _ => None,
    }
}
