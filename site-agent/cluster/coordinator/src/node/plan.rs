//! Runs the scheduler on the coordinator, and restricts and records the fencings that it plans.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tierce_cib::time::Moment;
use tierce_cib::values::{is_true, parse_duration_ms};
use tierce_cib::xml::{Document, Element};
use tierce_controller as controller;
use tierce_controller::{Limits, TransitionPlan};
use tierce_remedy::Tierce;
use tierce_ring::{Guarantee, VoteRules};
use tierce_scheduler::history::{NodePresence, StatusChange};
use tierce_scheduler::simulate::ChangeKind;
use tierce_scheduler::{JobKind, schedule};

/// The node attribute that marks a request to fence that node.
const TERMINATE_ATTRIBUTE: &str = "terminate";

use super::Node;
use super::running_fencings::LocalFencing;
use crate::cluster_name;
use crate::fencing_policy::{
    FencingContext, WithheldFencing, WithholdReason, select_fencings_to_withhold,
};
use crate::io::{ChangeError, ClockReading, Effect};
use crate::limits::{
    BOOT_GRACE_PERIOD, CLUSTER_RECHECK_INTERVAL, FENCING_HEARTBEAT_INTERVAL,
    MIN_CLUSTER_RECHECK_INTERVAL,
};
use crate::message::Message;
use crate::node_list::{
    NodeList, cluster_node_states, configured_nodes, matches_node_list, was_seen_since_site_start,
};
use crate::replica::fencing_history;

#[derive(Debug)]
pub(super) struct FencingPolicyState {
    pub(super) node_list: NodeList,
    pub(super) vote_rules: VoteRules,
    /// The start of the boot grace period.
    first_quorate_at: Option<ClockReading>,
    /// The last plan's reason for each node that it fences.
    fencing_reasons_by_node: BTreeMap<String, String>,
    /// Decided by the coordinator, and broadcast to all nodes.
    pub(super) withheld_fencings: Vec<WithheldFencing>,
}

impl FencingPolicyState {
    pub(super) fn new(node_list: NodeList, votes: VoteRules) -> Self {
        let (reasons, withheld) = (BTreeMap::new(), Vec::new());
        Self {
            node_list,
            vote_rules: votes,
            first_quorate_at: None,
            fencing_reasons_by_node: reasons,
            withheld_fencings: withheld,
        }
    }

    /// Called for each quorate view. Only the first call has an effect.
    pub(super) fn start_boot_grace(&mut self, clock: ClockReading) {
        self.first_quorate_at.get_or_insert(clock);
    }

    /// Returns the remaining time, and its end as Unix time in seconds. `None` outside the grace
    /// period.
    fn remaining_boot_grace(&self, now: Duration) -> Option<(Duration, i64)> {
        let start = self.first_quorate_at?;
        let remaining = (start.monotonic + BOOT_GRACE_PERIOD)
            .checked_sub(now)
            .filter(|remaining| !remaining.is_zero())?;
        Some((remaining, start.wall.epoch_seconds() + BOOT_GRACE_PERIOD.as_secs().cast_signed()))
    }
}

/// The map is keyed by the name of each node that the plan switches off.
type PlanWithFencingReasons = (TransitionPlan, BTreeMap<String, String>);

fn run_scheduler(
    mut doc: Document,
    now: Moment,
    lost_tickets: &[String],
) -> Result<PlanWithFencingReasons, tierce_scheduler::Error> {
    let plan = schedule(&mut doc, now)?;
    let recheck_after = plan.recheck_at().map(|at| at.saturating_sub(now.epoch_seconds()));
    let recheck_after = recheck_after.and_then(|s| u64::try_from(s).ok()).map(Duration::from_secs);
    let interval = plan.cluster_option("cluster-recheck-interval").and_then(parse_duration_ms);
    let interval = interval.filter(|ms| *ms > 0).map_or(CLUSTER_RECHECK_INTERVAL, |ms| {
        Duration::from_millis(ms).clamp(MIN_CLUSTER_RECHECK_INTERVAL, CLUSTER_RECHECK_INTERVAL)
    });
    let jobs = plan.jobs();
    let cuts_power =
        |work: &JobKind| matches!(work, JobKind::Fence { action, .. } if action != "on");
    let fenced = jobs.iter().filter(|job| cuts_power(&job.kind)).filter_map(|job| job.node.clone());
    let fenced: BTreeSet<String> = fenced.collect();
    let changes = if fenced.is_empty() { Vec::new() } else { plan.changes() };
    let reason = |node: String| {
        let row = changes
            .iter()
            .find(|c| matches!(c.kind, ChangeKind::Fence(_)) && c.resource_or_node == node);
        let text = row.map_or_else(|| "its state is unknown".to_owned(), |c| c.reason.clone());
        (node, text)
    };
    let planned = TransitionPlan {
        jobs,
        ticket_releases: lost_tickets.iter().map(|t| (t.clone(), plan.release_plan(t))).collect(),
        limits: Limits::from_plan(&plan),
        replan_after: Some(recheck_after.unwrap_or(interval).min(interval)),
        nodes_exempt_from_fencing: BTreeSet::new(),
        resource_families: plan.resource_families(),
    };
    Ok((planned, fenced.into_iter().map(reason).collect()))
}

/// Changes `loss-policy` in all ticket constraints. Returns `None` if none of them has the policy
/// `fence`.
fn replace_fence_loss_policy_with_stop(mut doc: Document) -> Option<Document> {
    let configuration = doc.root().child("configuration")?;
    let has_fence_policy = |e: &Element<'_>| e.attr("loss-policy") == Some("fence");
    let constraints =
        configuration.descendants().filter(|e| e.name() == "rsc_ticket").filter(has_fence_policy);
    let constraints: Vec<_> = constraints.map(Element::node_id).collect();
    for constraint in &constraints {
        doc.set_attr(*constraint, "loss-policy", "stop");
    }
    (!constraints.is_empty()).then_some(doc)
}

/// Lets a failed stop block its resource, as it does in a cluster without fencing.
fn block_failed_stops(doc: Document) -> Option<Document> {
    let mut doc = replace_fence_loss_policy_with_stop(doc.clone()).unwrap_or(doc);
    let is_fencing_stop =
        |op: &Element<'_>| op.attr("name") == Some("stop") && op.attr("on-fail") == Some("fence");
    let stops = doc.root().descendants().filter(is_fencing_stop).map(Element::node_id);
    for stop in stops.collect::<Vec<_>>() {
        doc.set_attr(stop, "on-fail", "block");
    }
    let configuration = doc.root().child("configuration")?;
    let (defaults, configuration) =
        (configuration.child("op_defaults").map(Element::node_id), configuration.node_id());
    let defaults = defaults.unwrap_or_else(|| doc.append_element(configuration, "op_defaults"));
    let mut append = |parent, name: &str, attributes: &[(&str, &str)]| {
        let element = doc.append_element(parent, name);
        doc.set_attr(element, "id", &format!("tierce-blocked-stops-{name}"));
        for (name, value) in attributes {
            doc.set_attr(element, name, value);
        }
        element
    };
    let set = append(defaults, "meta_attributes", &[]);
    let rule = append(set, "rule", &[]);
    append(rule, "op_expression", &[("name", "stop")]);
    append(set, "nvpair", &[("name", "on-fail"), ("value", "block")]);
    Some(doc)
}

fn is_fencing_requested(state: Element<'_>) -> bool {
    let mut pairs = state.descendants().filter(|e| e.attr("name") == Some(TERMINATE_ATTRIBUTE));
    pairs.any(|pair| is_true(pair.attr("value")))
}

impl Node {
    /// Returns the nodes from the settings, merged with the current ring members. If the two
    /// disagree about a name, the one that the member announces wins.
    pub(super) fn effective_node_list(&self) -> NodeList {
        let named = self.member_names().into_iter().filter(|(_, name)| !name.is_empty());
        self.fencing_policy.node_list.merged_with(named.collect())
    }

    /// Computes the plan that the controller has requested, if any. Planning waits until the
    /// coordinator's own changes have reached the CIB, so that the plan takes them into account.
    pub(super) fn plan_if_due(&mut self, clock: ClockReading) {
        while self.message_tags_blocking_plan.is_empty()
            && let Some(lost_tickets) = self.lost_tickets_of_requested_plan.take()
        {
            let node_list = self.effective_node_list();
            if !matches_node_list(self.replica.cib(), &node_list) {
                // The CIB's nodes differ from the site's, so a plan could target a node that does
                // not exist. Postpone the plan until the replicas have corrected their node
                // entries.
                self.lost_tickets_of_requested_plan = Some(lost_tickets);
                let tag =
                    self.submit_to_ring(&Message::ReconcileNodes(node_list), Guarantee::Agreed);
                self.message_tags_blocking_plan.insert(tag);
                return;
            }
            if let Some(name) = &self.default_cluster_name
                && cluster_name::is_missing(self.replica.cib())
            {
                // Rules may choose parameters by the name, so the plan waits for it.
                let message = Message::SetMissingClusterName(name.clone());
                self.lost_tickets_of_requested_plan = Some(lost_tickets);
                let tag = self.submit_to_ring(&message, Guarantee::Agreed);
                self.message_tags_blocking_plan.insert(tag);
                return;
            }
            self.publish_inherited_fencing_targets();
            let planned = self.compute_plan(clock, &lost_tickets);
            self.step_controller(clock, controller::Input::Planned(planned));
        }
    }

    fn compute_plan(&mut self, clock: ClockReading, lost_tickets: &[String]) -> TransitionPlan {
        let (mut planned, mut reasons) =
            match run_scheduler(self.cib_for_planning(), clock.wall, lost_tickets) {
                Ok(output) => output,
                Err(e) => {
                    self.raise_alarm(format!("the scheduler failed: {e}"));
                    return TransitionPlan::default();
                }
            };
        let mut withheld = self.fencings_to_withhold(clock, &reasons);
        let costs_quorum = |s: &WithheldFencing| {
            matches!(s.withhold_reason, WithholdReason::WouldLoseQuorum { .. })
        };
        if withheld.iter().any(costs_quorum)
            && let Some(doc) = replace_fence_loss_policy_with_stop(self.cib_for_planning())
            && let Ok(fallback) = run_scheduler(doc, clock.wall, lost_tickets)
        {
            // Fencing for `loss-policy=fence` would cost quorum, but the resources of a lost ticket
            // must still end. So use the plan that stops them instead.
            (planned, reasons) = fallback;
            withheld = self.fencings_to_withhold(clock, &reasons);
        }
        if withheld.iter().any(costs_quorum)
            && let Some(doc) = block_failed_stops(self.cib_for_planning())
            && let Ok(fallback) = run_scheduler(doc, clock.wall, lost_tickets)
        {
            // Nothing runs on a node that awaits its fencing, so one resource that stops nowhere
            // would end the recovery of all others. The withheld fencings stay visible.
            (planned, reasons) = fallback;
        }
        planned.limits.max_ring_stall_ms =
            self.ring_timing.max_reformation_time().as_millis() as u32;
        planned.nodes_exempt_from_fencing =
            withheld.iter().map(|withheld| withheld.node.clone()).collect();
        if let Some((remaining, _)) = self
            .fencing_policy
            .remaining_boot_grace(clock.monotonic)
            .filter(|_| !withheld.is_empty())
        {
            planned.replan_after =
                planned.replan_after.map(|recheck_after| recheck_after.min(remaining));
        }
        self.fencing_policy.fencing_reasons_by_node = reasons;
        // Cancel the operator's fencing requests that would cost quorum. If they stayed in the CIB,
        // they would take effect unexpectedly once more nodes have joined.
        self.cancel_fencing_requests(|node| {
            withheld.iter().any(|s| s.node == node && costs_quorum(s))
        });
        if self.fencing_policy.withheld_fencings != withheld {
            for new in withheld
                .iter()
                .filter(|s| costs_quorum(s) && !self.fencing_policy.withheld_fencings.contains(s))
            {
                self.pending_effects.push_back(Effect::Alarm(new.to_string()));
            }
            self.submit_to_ring(&Message::WithheldFencings(withheld.clone()), Guarantee::Agreed);
            self.fencing_policy.withheld_fencings = withheld;
        }
        planned
    }

    fn fencings_to_withhold(
        &self,
        clock: ClockReading,
        reasons: &BTreeMap<String, String>,
    ) -> Vec<WithheldFencing> {
        let Some(view) = self.ring_view.as_ref().filter(|_| !reasons.is_empty()) else {
            return Vec::new();
        };
        let (doc, names) = (self.replica.cib(), self.member_names());
        let online =
            |state: Element<'_>| !matches!(state.attr("in_ccm"), None | Some("false" | "0"));
        let online: BTreeSet<&str> = cluster_node_states(doc)
            .filter(|(_, state)| online(*state))
            .map(|(name, _)| name)
            .collect();
        let alive = view.members.iter().filter_map(|m| {
            let name = names.get(&m.node.0)?.as_str();
            online.contains(name).then_some((name, m.votes))
        });
        let seen: BTreeSet<&str> = cluster_node_states(doc)
            .filter(|(_, state)| was_seen_since_site_start(*state))
            .map(|(name, _)| name)
            .collect();
        let unseen =
            configured_nodes(doc).map(|(name, _)| name).filter(|name| !seen.contains(name));
        let context = FencingContext {
            vote_rules: &self.fencing_policy.vote_rules,
            quorum: view.quorum,
            votes_by_online_node: alive.collect(),
            nodes_unseen_since_site_start: unseen.collect(),
            explicitly_requested_targets: cluster_node_states(doc)
                .filter(|(_, s)| is_fencing_requested(*s))
                .map(|(name, _)| name)
                .collect(),
            boot_grace_end: self
                .fencing_policy
                .remaining_boot_grace(clock.monotonic)
                .map(|(_, until)| until),
        };
        select_fencings_to_withhold(&context, reasons)
    }

    /// Refuses the request if the remaining nodes would lose quorum.
    pub(super) fn request_fencing(&mut self, clock: ClockReading, request_id: u64, node: String) {
        let reasons = BTreeMap::from([(node.clone(), "fencing was requested".to_owned())]);
        let withheld = self.fencings_to_withhold(clock, &reasons);
        let costs_quorum = |s: &WithheldFencing| {
            matches!(s.withhold_reason, WithholdReason::WouldLoseQuorum { .. })
        };
        if withheld.iter().any(costs_quorum) {
            return self.respond(request_id, Err(ChangeError::NeededForQuorum(node)));
        }
        let (name, value) = (TERMINATE_ATTRIBUTE.to_owned(), Some("true".to_owned()));
        self.submit_status_changes(
            request_id,
            vec![StatusChange::TransientAttribute { node, name, value }],
        );
    }

    /// Cancels the fencing requests of the selected nodes, and returns whether there were any. All
    /// are cancelled in one message, because a plan made between two messages could execute the
    /// remaining requests.
    fn cancel_fencing_requests(&mut self, is_selected: impl Fn(&str) -> bool) -> bool {
        let requested = cluster_node_states(self.replica.cib())
            .filter(|(name, state)| is_selected(name) && is_fencing_requested(*state));
        let clear_request = |(node, _): (&str, Element<'_>)| {
            let (node, name) = (node.to_owned(), TERMINATE_ATTRIBUTE.to_owned());
            StatusChange::TransientAttribute { node, name, value: None }
        };
        let changes: Vec<StatusChange> = requested.map(clear_request).collect();
        let any = !changes.is_empty();
        if any {
            self.submit_to_ring(&Message::Status(changes), Guarantee::Agreed);
        }
        any
    }

    /// Cancels any request to fence the node, and raises an alarm.
    pub(super) fn handle_fencing_abandoned(&mut self, node: &str, attempts: u32) {
        let effect = if self.cancel_fencing_requests(|name| name == node) {
            "the fencing request is cancelled".to_owned()
        } else {
            format!(
                "its resources do not start elsewhere until it is off; once you have verified \
                 that: {}",
                Tierce::NodesConfirmOff(&node)
            )
        };
        self.raise_alarm(format!(
            "{node} was not switched off in {attempts} attempts ({} says why): {effect}",
            Tierce::FenceHistory
        ));
    }

    /// Ensures that a fencing from before the node rejoined does not leave it marked as down.
    pub(super) fn handle_node_rejoined(&mut self, clock: ClockReading, node: String) {
        let fenced = StatusChange::Fenced { node: node.clone() };
        let mut sent = self.message_tags_blocking_plan.iter().filter_map(|tag| {
            self.undelivered_messages.get(tag).or(self.messages_to_resubmit.get(tag))
        });
        let marks_fenced =
            |message| matches!(message, Ok(Message::Status(changes)) if changes.contains(&fenced));
        if sent.any(|(bytes, _)| marks_fenced(postcard::from_bytes(bytes))) {
            // A submitted `Fenced` change cannot be withdrawn, so follow it with one that restores
            // the membership.
            let rejoined =
                StatusChange::NodePresence { node: node.clone(), presence: NodePresence::Member };
            self.submit_to_ring(&Message::Status(vec![rejoined]), Guarantee::Agreed);
        }
        self.step_controller(clock, controller::Input::NodeRejoined { node });
    }

    /// Lists the planned fencings that the coordinator does not execute. Available on every node.
    pub fn withheld_fencings(&self) -> &[WithheldFencing] {
        &self.fencing_policy.withheld_fencings
    }

    /// Broadcasts a history entry before it switches a node off, so that a record remains even if
    /// this node dies during the fencing.
    pub(super) fn start_fencing(
        &mut self,
        clock: ClockReading,
        call: u64,
        node: String,
        action: String,
    ) {
        let reason = self.fencing_policy.fencing_reasons_by_node.get(&node).cloned();
        let reason = reason.unwrap_or_else(|| "required by the scheduler".to_owned());
        if action != "on" {
            let attributes = [
                ("call", call.to_string()),
                ("node", node.clone()),
                ("by", self.name.clone()),
                ("ended-at", clock.wall.epoch_seconds().to_string()),
                ("dead", "false".to_owned()),
                ("result", format!("{action} of {node}: {}", crate::io::FENCING_PENDING_SUFFIX)),
                ("reason", reason.clone()),
            ];
            let attributes = attributes.map(|(name, value)| (name.to_owned(), value)).into();
            let history_entry = StatusChange::FencingHistoryEntry(attributes);
            self.submit_to_ring(&Message::Status(vec![history_entry.clone()]), Guarantee::Agreed);
            let heartbeat_at = clock.monotonic + FENCING_HEARTBEAT_INTERVAL;
            self.local_fencings.insert(call, LocalFencing { history_entry, heartbeat_at });
        }
        self.pending_effects.push_back(Effect::Fence { call, node, action, reason });
    }

    /// After a snapshot has replaced `previous_cib`, broadcasts the fencing history entries of
    /// `previous_cib` that are newer than any in the snapshot. After a site-wide power loss, only
    /// some nodes may have the latest entries on disk.
    pub(super) fn resubmit_missing_fencing_history(&mut self, previous_cib: &Document) {
        let ended_at = |(ended_at, _): &(i64, StatusChange)| *ended_at;
        let last = fencing_history(self.replica.cib()).iter().map(ended_at).max().unwrap_or(0);
        let newer =
            fencing_history(previous_cib).into_iter().filter(|entry| ended_at(entry) > last);
        let newer: Vec<StatusChange> = newer.map(|(_, change)| change).collect();
        if !newer.is_empty() {
            self.submit_to_ring(&Message::Status(newer), Guarantee::Agreed);
        }
    }
}
