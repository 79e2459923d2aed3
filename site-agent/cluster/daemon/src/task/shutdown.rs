//! A node leaves in two steps: it hands the site's agent over, then it stops its resources.
//!
//! The order matters, because the node's departure changes the ring, and a changing ring delivers
//! no messages. A hand-over during that time would stall while the site's lease runs out.

use std::collections::BTreeSet;
use std::time::Duration;

use tierce_cib::xml::{Document, Element};
use tierce_coordinator::HeldLease;
use tierce_scheduler::history::{LEFT_RUNNING_ATTR, StatusChange};
use tokio::sync::oneshot;

use super::{NodeTask, read_clock};
use crate::limits::{AGENT_HANDOVER_TIMEOUT, RENEWAL_BEFORE_LEAVE_TIMEOUT};
use crate::view::FencingView;

pub(super) struct ShutdownState {
    /// Dropped when the node has left the cluster, which wakes the caller that requested the
    /// shutdown.
    _notify_on_drop: oneshot::Sender<()>,
    /// When the node stops waiting for another node's agent to take over, on `CLOCK_BOOTTIME`.
    /// `None` once the hand-over has completed or timed out.
    agent_handover_deadline: Option<Duration>,
    /// Compared with the current leases to detect the first renewal by another node's agent.
    leases_before_handover: Vec<HeldLease>,
}

/// Searches the node's permanent and transient attributes.
fn has_maintenance_attribute(cib: &Document, node: &str) -> bool {
    let entries = cib.root().descendants().filter(|element| element.attr("uname") == Some(node));
    entries.flat_map(Element::descendants).any(|pair| pair.attr("name") == Some("maintenance"))
}

fn is_cloned(cib: &Document, rsc: &str) -> bool {
    let clones = cib.root().descendants().filter(|e| matches!(e.name(), "clone" | "master"));
    clones.flat_map(Element::descendants).any(|element| element.id() == Some(rsc))
}

impl NodeTask {
    pub(super) fn start_shutdown(&mut self, notify: oneshot::Sender<()>) {
        if let Some(fencing) =
            FencingView::latest_proven_unless_rejoined(self.node.cib(), &self.settings.node)
        {
            self.submit_status_changes(vec![fencing.into_rejoin_marker()]);
        }
        let now = read_clock().monotonic;
        // A recently active agent counts too, because a service manager stops the agent before the
        // node, so the hand-over may already be in progress.
        let needs_handover = self.node.is_local_agent_active()
            || self.health.agent_last_active_at.is_some_and(|at| now < at + AGENT_HANDOVER_TIMEOUT);
        let handover_deadline =
            Some(if needs_handover { now + AGENT_HANDOVER_TIMEOUT } else { now });
        self.shutdown = Some(ShutdownState {
            _notify_on_drop: notify,
            agent_handover_deadline: handover_deadline,
            leases_before_handover: self.node.held_leases(),
        });
    }

    /// The cluster does not stop an unmanaged resource, and the guard stops only those of tickets.
    pub(super) fn publish_resources_left_running(&mut self) {
        let (started, unreadable) = self.action_executor.executor.list_started_resources();
        let unguarded = started.into_iter().filter(|resource| resource.ticket.is_none());
        let mut ids: BTreeSet<_> = unguarded.map(|resource| resource.spec.id).collect();
        if !unreadable.is_empty() {
            let running = self.running_resources.resource_ids().into_iter();
            ids.extend(running.filter(|id| !self.running_resources.is_guarded_under_ticket(id)));
        }
        // The other instances of a clone may run beside this one.
        ids.retain(|id| {
            !is_cloned(self.node.cib(), id) || self.running_resources.is_promoted_without_ticket(id)
        });
        if !ids.is_empty() {
            self.submit_status_changes(vec![StatusChange::TransientAttribute {
                node: self.settings.node.clone(),
                name: LEFT_RUNNING_ATTR.to_owned(),
                value: Some(Vec::from_iter(ids).join(" ")),
            }]);
        }
    }

    /// Stops the local agent. Then sets the `shutdown` attribute once another agent has renewed the
    /// leases, or the deadline has passed.
    pub(super) fn advance_shutdown(&mut self) {
        let Some(shutdown) = &mut self.shutdown else { return };
        let Some(deadline) = shutdown.agent_handover_deadline else { return };
        let (now, leases) = (read_clock(), self.node.held_leases());
        // Stopping right after a renewal gives the next agent the most time to take over.
        let just_renewed = leases.is_empty() || leases != shutdown.leases_before_handover;
        let should_stop_agent = just_renewed
            || !self.node.is_local_agent_active()
            || now.monotonic + AGENT_HANDOVER_TIMEOUT >= deadline + RENEWAL_BEFORE_LEAVE_TIMEOUT;
        let other_agent_active =
            self.node.active_agent_node().is_some_and(|node| node != self.settings.node);
        let renewed = other_agent_active
            && !leases.iter().any(|lease| shutdown.leases_before_handover.contains(lease));
        if !other_agent_active {
            shutdown.leases_before_handover = leases;
        }
        if renewed || now.monotonic >= deadline {
            shutdown.agent_handover_deadline = None;
            let node = &self.settings.node;
            let attribute = |name: &str, value| StatusChange::TransientAttribute {
                node: node.clone(),
                name: name.to_owned(),
                value: Some(value),
            };
            let mut changes = vec![attribute("shutdown", now.wall.epoch_seconds().to_string())];
            // Other nodes start the resources of a node that has left, even if it was in
            // maintenance. This overrides the setting until then, so that they stop here first.
            if has_maintenance_attribute(self.node.cib(), node) {
                changes.push(attribute("maintenance", "false".to_owned()));
            }
            self.submit_status_changes(changes);
        }
        if should_stop_agent && self.agent_connection.is_some() {
            self.stop_agent("this node leaves the site");
        }
    }
}
