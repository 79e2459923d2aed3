//! Decides a tie: a ring that has exactly half of the site's votes.
//!
//! The ring wins if all absent nodes are off, or if the arbitrator votes for it. If the arbitrator
//! does not answer, the ring fences the absent nodes in its turn. A ring that has just started does
//! neither, because the absent nodes may be serving, and may have a newer journal.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_cib::ids::IdIndex;
use tierce_cib::rules::RuleContext;
use tierce_cib::values::is_true;
use tierce_cib::views::options::ClusterOptions;
use tierce_coordinator::{Input, Role};
use tierce_fencing::{Device, Fencer, FencingDelay};
use tierce_ring::{Input as RingInput, NodeId, NodeSet, QuorumReason, RingId, View};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{NodeTask, read_clock};
use crate::arbitrator::{TieVerdict, TiedRing};
use crate::findings::is_confirmed_down;
use crate::limits::{
    ARBITRATOR_ANSWER_TIME, FENCING_TIMEOUT, HEALTH_CHECK_INTERVAL, MAX_PENDING_TIE_TIME,
    TIE_FENCING_RETRY_INTERVAL,
};
use crate::tie::{select_preferred_node, select_turn, time_until_turn, wait_for_turn_or_power_off};

#[derive(Default)]
pub(super) struct TieState {
    preferred_node: Option<u32>,
    preference_changed_at: Duration,
    /// Set from the loss of quorum until the tie is won or lost.
    pending_since: Option<Duration>,
    current: Option<Tie>,
    /// The target of each fencing that is to decide a tie, by call id.
    fencings: BTreeMap<u64, String>,
}

struct Tie {
    members: NodeSet,
    is_preferred: bool,
    turn: u32,
    /// Whether the arbitrator's last answer was a grant. `None` before its first answer.
    has_grant: Option<bool>,
    ring_with_proof: Option<RingId>,
    failed_fencings: u32,
    fencing_failed_at: Duration,
    /// A message, or the end of the tie, cancels the fencings that wait for their turn.
    cancel_tx: watch::Sender<()>,
}

impl NodeTask {
    /// Call this periodically, so that the age of the preference is known at a split.
    pub(super) fn update_preferred_node(&mut self) {
        if !self.settings.total_votes().is_multiple_of(2) {
            return;
        }
        let preferred =
            select_preferred_node(self.node.cib(), &self.settings, self.node.active_agent_node());
        if std::mem::replace(&mut self.tie.preferred_node, preferred) != preferred {
            self.tie.preference_changed_at = read_clock().monotonic;
        }
    }

    /// Call this before `self.node` gets the view, while the CIB still shows both halves online.
    pub(super) fn begin_or_end_tie(&mut self, view: &View) {
        let (now, members) = (read_clock().monotonic, view.member_ids());
        let present = self.settings.nodes.iter().filter(|node| members.contains(&NodeId(node.id)));
        let share = (2 * present.map(|n| n.votes).sum::<u32>()).cmp(&self.settings.total_votes());
        let had_quorum = self.ring_view.as_ref().is_some_and(|view| view.quorum.quorate);
        if share.is_lt() || !self.settings.needs_tie_vote() {
            self.set_tie_pending_since(None);
        } else if had_quorum && !view.quorum.quorate {
            self.set_tie_pending_since(Some(now));
        }
        if !share.is_eq() {
            self.tie.current = None;
        } else if self.tie.current.as_ref().is_none_or(|tie| tie.members != members) {
            self.update_preferred_node();
            let is_member = |id: Option<u32>| id.is_some_and(|id| members.contains(&NodeId(id)));
            let is_preferred = is_member(self.tie.preferred_node);
            let is_lowest = is_member(self.settings.nodes.iter().map(|node| node.id).min());
            let settled_at = self.tie.preference_changed_at
                + self.settings.ring_timing().max_reformation_time()
                + HEALTH_CHECK_INTERVAL;
            self.tie.current = Some(Tie {
                members,
                is_preferred,
                turn: select_turn(is_preferred, settled_at <= now, is_lowest),
                has_grant: None,
                ring_with_proof: None,
                failed_fencings: 0,
                fencing_failed_at: Duration::ZERO,
                cancel_tx: watch::channel(()).0,
            });
        }
    }

    fn set_tie_pending_since(&mut self, since: Option<Duration>) {
        if std::mem::replace(&mut self.tie.pending_since, since).is_some() != since.is_some() {
            self.node.step(read_clock(), Input::TiePending(since.is_some()));
        }
    }

    pub(super) async fn handle_tie_verdict(&mut self, TieVerdict { ring, expires_at }: TieVerdict) {
        let is_current = self.ring_view.as_ref().is_some_and(|view| view.ring == ring);
        let Some(tie) = self.tie.current.as_mut().filter(|_| is_current) else { return };
        tie.has_grant = Some(expires_at.is_some());
        if let Some(expires_at) = expires_at {
            let vote = RingInput::ArbitratorVote { ring, expires_at };
            drop(self.membership.send_ring_input(vote).await);
        }
    }

    /// Takes the next step towards a decision. Call this after each event.
    pub(super) async fn advance_tie(&mut self) {
        let Some(view) = &self.ring_view else { return };
        let (now, ring, quorum) = (read_clock().monotonic, view.ring, view.quorum);
        let Some(tie) = self.tie.current.as_mut().filter(|_| self.node.role() != Role::Joining)
        else {
            self.arbitrator.request_verdicts_for(None);
            return self.end_pending_tie_if_decided(now, quorum.quorate);
        };
        let absent = self.settings.nodes.iter().filter(|n| !tie.members.contains(&NodeId(n.id)));
        let mut unproven: Vec<String> = absent.map(|node| node.name.clone()).collect();
        unproven.retain(|node| !is_confirmed_down(self.node.cib(), node));
        if unproven.is_empty() && tie.ring_with_proof.replace(ring) != Some(ring) {
            tie.cancel_tx.send_replace(());
            drop(self.membership.send_ring_input(RingInput::AbsentNodesOff { ring }).await);
        }
        let asks = quorum.reason != QuorumReason::NeedsProof;
        self.arbitrator.request_verdicts_for(asks.then(|| TiedRing {
            ring,
            half_name: tie.members.iter().map(ToString::to_string).collect::<Vec<_>>().join("+"),
            request_delay: if tie.is_preferred || tie.has_grant == Some(true) {
                Duration::ZERO
            } else {
                // The halves notice the split up to one hold of the token apart.
                2 * self.settings.ring_timing().token_hold_time()
            },
        }));
        let is_denied = tie.has_grant == Some(false) && !unproven.is_empty();
        let must_fence = quorum.reason == QuorumReason::NeedsArbitrator && !is_denied;
        if !must_fence && !self.tie.fencings.is_empty() {
            tie.cancel_tx.send_replace(());
        }
        if must_fence && self.node.role() == Role::Coordinator {
            self.start_tie_fencings(unproven);
        }
        self.end_pending_tie_if_decided(now, quorum.quorate || is_denied);
    }

    fn end_pending_tie_if_decided(&mut self, now: Duration, is_decided: bool) {
        if self.tie.pending_since.is_some_and(|at| is_decided || at + MAX_PENDING_TIE_TIME <= now) {
            self.set_tie_pending_since(None);
        }
    }

    fn start_tie_fencings(&mut self, mut nodes: Vec<String>) {
        nodes.retain(|node| !self.tie.fencings.values().any(|target| target == node));
        if nodes.is_empty() || self.refresh_fencer().is_none() {
            return;
        }
        let (cib, context) = (self.node.cib(), RuleContext::default());
        let options = ClusterOptions::from_document(cib, &IdIndex::new(cib), &context);
        let action = options.get("fencing-action").unwrap_or_default().to_owned();
        let max_attempts = options.get("fencing-max-attempts").and_then(|n| n.parse().ok());
        let has_failed_too_often = self.tie.current.as_ref().is_some_and(|tie| {
            max_attempts.is_some_and(|max: u32| tie.failed_fencings >= max.max(1))
                && read_clock().monotonic < tie.fencing_failed_at + TIE_FENCING_RETRY_INTERVAL
        });
        // During maintenance, services may run on a node whose agent an administrator has stopped.
        if is_true(options.get("maintenance-mode")) || has_failed_too_often {
            return;
        }
        let reason = "it is lost, and no arbitrator breaks the tie";
        for node in nodes {
            let call = self.allocate_local_call_id();
            self.tie.fencings.insert(call, node.clone());
            self.start_fencing(call, node, &action, reason.to_owned());
        }
    }

    pub(super) fn record_failed_tie_fencing(&mut self) {
        if let Some(tie) = &mut self.tie.current {
            tie.failed_fencings = tie.failed_fencings.saturating_add(1);
            tie.fencing_failed_at = read_clock().monotonic;
        }
    }

    /// Returns the target, if the fencing `call` was to decide a tie.
    pub(super) fn take_tie_fencing(&mut self, call: u64) -> Option<String> {
        self.tie.fencings.remove(&call)
    }

    /// Returns a future that ends when the fencing `call` may begin, with the delay that it still
    /// needs. It yields `None` if the fencing must not happen. It ends at once unless `node` may be
    /// fencing this node too.
    pub(super) fn wait_for_fencing_turn(
        &self,
        fencer: &Fencer,
        call: u64,
        node: &str,
    ) -> impl Future<Output = Option<FencingDelay>> + use<> {
        const CONFIGURED_DELAY: FencingDelay = FencingDelay::ConfiguredPlus(Duration::ZERO);
        let decides_tie = self.tie.fencings.contains_key(&call);
        let reason = self.ring_view.as_ref().map(|view| view.quorum.reason);
        let is_race = (decides_tie || reason == Some(QuorumReason::TwoNode))
            && !self.fencer_node_states.get(node).is_in_ring;
        let race = self.tie.current.as_ref().filter(|_| is_race).and_then(|tie| {
            let plan = fencer.fencing_plan_for(node);
            let delays = self.settings.nodes.iter().map(|n| fencer.fencing_plan_for(&n.name));
            let longest_delay = delays.map(|plan| plan.max_delay).max().unwrap_or_default();
            // The first turn belongs to a half that has the arbitrator's vote. Without quorum the
            // lease is lost in any case, so each half takes two turns, which suits slow devices.
            let turn = tie.turn + u32::from(self.settings.arbitrator.is_some());
            let turn = if decides_tie { 2 * turn } else { turn };
            let wait = time_until_turn(turn, plan.min_delay, longest_delay);
            let must_wait = decides_tie || !(wait + plan.max_delay).is_zero();
            must_wait.then(|| (wait, tie.cancel_tx.subscribe()))
        });
        let devices = self.fencer.iter().flat_map(|current| &current.devices);
        let has_sbd = devices.filter(|device| !device.is_disabled()).any(Device::is_sbd);
        let (fencer, node) = (fencer.clone(), node.to_owned());
        async move {
            let Some((wait, mut cancel_rx)) = race else { return Some(CONFIGURED_DELAY) };
            let turn = wait_for_turn_or_power_off(&fencer, &node, wait, has_sbd);
            let is_off = async {
                if decides_tie {
                    sleep(ARBITRATOR_ANSWER_TIME).await;
                    Some(turn.await)
                } else {
                    // The controller waits for a result, and then tries again.
                    timeout(wait + FENCING_TIMEOUT / 2, turn).await.ok()
                }
            };
            let is_off = tokio::select! {
                biased;
                _ = cancel_rx.changed() => None,
                is_off = is_off => is_off,
            }?;
            Some(if is_off { FencingDelay::None } else { CONFIGURED_DELAY })
        }
    }
}
