//! Handles resources and operations whose configuration differs from what their history recorded.
//!
//! A changed parameter restarts a resource, or reloads it if the agent supports that. A recurring
//! operation is cancelled if it is no longer configured, and restarted if it has changed.

use tierce_cib::xml::Element;

use crate::action::{OrderEndpoint, Task, flag};
use crate::actions::Transition;
use crate::arena::{ActIx, NodeIx, RscIx};
use crate::facts::{ExpiredMonitorFailure, FailCountReset};
use crate::model::{ResourceKind, Role};
use crate::params::{Params, digest};
use crate::unpack::entry::{HistoryEntry, last_start_index};
use crate::unpack::history::PARAMETERS_CHANGED_REASON;

/// Returns true if the recorded digest of the non-secret parameters still matches. Sanitized copies
/// of a CIB have their secrets masked, which must not count as a change.
fn only_secrets_differ(entry: &HistoryEntry<'_>, params: &Params) -> bool {
    let (Some(name_list), Some(recorded)) =
        (entry.xml.attr("op-secure-params"), entry.xml.attr("op-secure-digest"))
    else {
        return false;
    };
    let names: Vec<&str> = name_list.split_whitespace().collect();
    let mut public = params.clone();
    // `pcmk_*` parameters configure the fencer, not the agent.
    public.retain(|name, _| {
        !names.contains(&name.as_str()) && name != "CRM_meta_timeout" && !name.starts_with("pcmk_")
    });
    digest(&public) == recorded
}

impl<'a> Transition<'a> {
    /// Registers the running recurring monitors as optional actions, and reschedules those whose
    /// failure has expired. Then schedules what changed definitions require, and the clearing of
    /// fail counts that unpacking asked for.
    pub(crate) fn reconcile_history_with_config(&mut self) {
        for op in self.active_recurring_ops.clone() {
            if op.task == Task::Monitor {
                self.ensure_op(op.rsc, Task::Monitor, op.interval_ms, Some(op.node), true);
            }
        }
        for ExpiredMonitorFailure { rsc, node, interval_ms, .. } in
            self.expired_monitor_failures.clone()
        {
            for action in self.find_actions(rsc, Task::Monitor, interval_ms) {
                if self.actions[action].node == Some(node) {
                    self.actions[action].must_reschedule = true;
                }
            }
        }
        for rsc in self.rscs.keys() {
            if self.rscs[rsc].kind != ResourceKind::Primitive {
                continue;
            }
            // Nodes that cannot run resources are skipped. A node in maintenance is still checked,
            // because its recurring operations must be cancelled.
            for (node, xml) in self.rscs[rsc].history.clone() {
                if self.nodes[node].maintenance || self.status.can_run_resources(self, node) {
                    self.handle_definition_changes_on_node(rsc, node, xml);
                }
            }
        }
        for FailCountReset { rsc, node, reason } in self.fail_count_resets.clone() {
            // A parameter change does not clear the fail count on a node that is offline or about
            // to be fenced, because such a node rejoins without fail counts anyway.
            let n = &self.nodes[node];
            if self.status.is_online_and_clean(node)
                || reason != PARAMETERS_CHANGED_REASON
                    && (self.status[node].online || n.is_remote_or_guest())
            {
                self.schedule_clear_failcount(rsc, node, reason);
            }
        }
    }

    fn handle_definition_changes_on_node(&mut self, rsc: RscIx, node: NodeIx, xml: Element<'a>) {
        let resource = &self.rscs[rsc];
        if self.status[rsc].removed {
            // An id such as `db:1` refers to that instance, even if the history was attributed to
            // another one.
            let named = xml.id().and_then(|id| self.rsc_by_id.get(id).copied());
            if let Some(named) = named.filter(|n| *n != rsc && !self.status[*n].removed)
                && self.has_agent_changed(named, xml)
            {
                self.schedule_resource_delete(named, node, false);
            }
            return;
        }
        if !resource.running_on.contains(&node) {
            if self.has_agent_changed(rsc, xml) {
                self.schedule_resource_delete(rsc, node, false);
            }
            return;
        }
        if self.is_superseded_history(rsc, node, xml) {
            return;
        }
        if self.has_agent_changed(rsc, xml) {
            self.schedule_resource_delete(rsc, node, false);
            self.require_unfencing(rsc, node, "Device definition changed");
            for n in self.rscs[rsc].running_on.clone() {
                self.ensure_op(rsc, Task::Stop, 0, Some(n), false);
            }
            return;
        }
        let node_in_maintenance = self.nodes[node].maintenance;
        if !node_in_maintenance && !self.status[node].online && !self.is_fencing_enabled() {
            return;
        }
        let resource = &self.rscs[rsc];
        let monitoring_paused = node_in_maintenance
            || resource.maintenance
            || !self.status[rsc].managed && self.options.maintenance_mode;
        let mut entries: Vec<HistoryEntry<'a>> =
            xml.children_named("lrm_rsc_op").filter_map(HistoryEntry::from_xml).collect();
        entries.sort_by(HistoryEntry::cmp_chronological);
        let Some(first_current) = last_start_index(&entries) else { return };
        for entry in &entries[first_current..] {
            if monitoring_paused && entry.interval_ms > 0 {
                // Maintenance mode suspends recurring operations.
                self.cancel_recorded_op(rsc, node, entry);
                continue;
            }
            if node_in_maintenance {
                continue;
            }
            if entry.interval_ms > 0 {
                let configured = self
                    .find_op_config(rsc, entry.operation_name, entry.interval_ms, false)
                    .is_some();
                if !configured {
                    if self.options.cancel_removed_actions {
                        self.cancel_orphaned_op(rsc, node, entry);
                    }
                    continue;
                }
                self.handle_op_digest_change(rsc, node, entry);
            } else if entry.is_probe()
                || matches!(entry.task, Task::Start | Task::Promote | Task::MigrateFrom)
            {
                self.handle_op_digest_change(rsc, node, entry);
            }
        }
    }

    /// Returns true if the resource runs on `node` by another element than `xml`. The definition
    /// that `xml` records then says nothing about the running resource.
    fn is_superseded_history(&self, rsc: RscIx, node: NodeIx, xml: Element<'a>) -> bool {
        let mut active = self.rscs[rsc].active_history.iter().filter(|(on, _)| *on == node);
        active.clone().next().is_some() && active.all(|(_, other)| other.node_id() != xml.node_id())
    }

    fn has_agent_changed(&self, rsc: RscIx, xml: Element<'a>) -> bool {
        let resource = &self.rscs[rsc];
        let differs = |name: &str, configured: &str| {
            xml.attr(name).is_some_and(|recorded| recorded != configured)
        };
        differs("class", resource.class)
            || differs("type", resource.agent)
            || differs("provider", resource.provider)
    }

    fn cancel_orphaned_op(&mut self, rsc: RscIx, node: NodeIx, entry: &HistoryEntry<'a>) {
        if self.fail_count(rsc, node, true) > 0 {
            self.schedule_clear_failcount(rsc, node, "action definition changed");
        }
        let cancel = self.cancel_recorded_op(rsc, node, entry);
        self.actions[cancel].reason = Some("orphan".into());
        self.orphaned_op_cancels.push(cancel);
        self.add_order(
            OrderEndpoint::Operation(rsc, Task::Stop, 0),
            OrderEndpoint::Action(cancel),
            flag::ORDERED,
        );
    }

    /// Drops the cancellations of operations that are no longer configured if their resource has no
    /// node, because its stop cancels them anyway. They are kept for a member of a cloned group
    /// that is stopped by `target-role` or `stop-all-resources`.
    pub(crate) fn drop_cancels_implied_by_stop(&mut self) {
        for cancel in std::mem::take(&mut self.orphaned_op_cancels) {
            let Some(rsc) = self.actions[cancel].rsc else { continue };
            let resource = &self.rscs[rsc];
            let group = resource.parent.filter(|g| self.rscs[*g].kind == ResourceKind::Group);
            let cloned = group.is_some_and(|g| self.rscs[g].parent.is_some());
            let stop_requested =
                self.options.stop_all_resources || resource.target_role == Role::Stopped;
            if self.status[rsc].managed
                && self.placement[rsc].assigned_node.is_none()
                && !(cloned && stop_requested)
            {
                self.actions[cancel].optional = true;
            }
        }
    }

    fn cancel_recorded_op(&mut self, rsc: RscIx, node: NodeIx, entry: &HistoryEntry<'a>) -> ActIx {
        let cancel = self.schedule_cancel(rsc, node, entry.operation_name, entry.interval_ms, None);
        self.actions[cancel].meta.push(("call_id".into(), entry.call_id.to_string()));
        // Mark the cancelled monitor as no longer running, so that it is scheduled again if it is
        // needed. The entry's task is checked because a simulation also writes `cancel` entries
        // into the history, and those do not stand for a monitor.
        let monitors = self.find_actions(rsc, Task::Monitor, entry.interval_ms);
        for action in monitors.into_iter().filter(|_| entry.task == Task::Monitor) {
            if self.actions[action].node == Some(node) && self.actions[action].optional {
                self.actions[action].must_reschedule = true;
            }
        }
        cancel
    }

    fn handle_op_digest_change(&mut self, rsc: RscIx, node: NodeIx, entry: &HistoryEntry<'a>) {
        let Some(recorded) = entry.xml.attr("op-digest") else { return };
        let task =
            if entry.interval_ms == 0 && (entry.task == Task::MigrateFrom || entry.is_probe()) {
                Task::Start.as_str()
            } else {
                entry.operation_name
            };
        let params = self.parameters_for_digest(rsc, node, task, entry.interval_ms);
        let restart_list = entry
            .xml
            .attr("op-force-restart")
            .or_else(|| entry.xml.attr("op-restart-digest").map(|_| ""));
        if digest(&params) == recorded || only_secrets_differ(entry, &params) {
            return;
        }
        if let (Some(name_list), Some(recorded_restart)) =
            (restart_list, entry.xml.attr("op-restart-digest"))
        {
            let names: Vec<&str> = name_list.split_whitespace().collect();
            let mut restart = params.clone();
            let has_restart_list = entry.xml.attr("op-force-restart").is_some();
            if has_restart_list {
                // Keep the operation's own parameters in the restart digest, because a reload
                // cannot apply a change to them.
                let op_params = self.op_parameters(rsc, task, entry.interval_ms);
                restart.retain(|name, _| {
                    names.contains(&name.as_str()) || op_params.contains_key(name)
                });
            }
            restart.remove("CRM_meta_timeout");
            if digest(&restart) != recorded_restart {
                return self.handle_parameter_change(rsc, node, entry, false);
            }
            return self.handle_parameter_change(rsc, node, entry, true);
        }
        self.handle_parameter_change(rsc, node, entry, false);
    }

    fn handle_parameter_change(
        &mut self,
        rsc: RscIx,
        node: NodeIx,
        entry: &HistoryEntry<'a>,
        reloadable: bool,
    ) {
        if self.fail_count(rsc, node, true) > 0 {
            self.schedule_clear_failcount(rsc, node, "action definition changed");
        }
        let managed = self.status[rsc].managed;
        if entry.interval_ms > 0 {
            for action in self.find_actions(rsc, Task::Monitor, entry.interval_ms) {
                if self.actions[action].node == Some(node) {
                    self.actions[action].must_reschedule = true;
                }
            }
            // A changed recurring operation is only rescheduled. If the change also needs a
            // restart, the check of the start operation's digest finds that.
            return;
        }
        if !managed {
            return;
        }
        if entry.op_status == -1 {
            self.restart_or_reload[rsc].restart_reason = Some("");
            return;
        }
        self.require_unfencing(rsc, node, "Device parameters changed");
        if reloadable && !self.rscs[rsc].is_fence_device {
            self.request_reload(rsc, node);
            return;
        }
        self.require_restart(rsc);
    }

    fn require_restart(&mut self, rsc: RscIx) {
        self.restart_or_reload[rsc].restart_reason = Some("resource definition change");
    }

    fn request_reload(&mut self, rsc: RscIx, node: NodeIx) {
        self.restart_or_reload[rsc].reload_node = Some(node);
    }

    /// Must run after placement, because a move or restart supersedes the reload.
    pub(crate) fn create_reloads(&mut self) {
        for rsc in self.rscs.keys() {
            let Some(node) = self.restart_or_reload[rsc].reload_node else { continue };
            let superseded = self.placement[rsc].assigned_node != Some(node)
                || self.status[rsc].failed
                || self.restart_or_reload[rsc].restart_reason.is_some()
                || !self.status[rsc].managed;
            if superseded
                || self
                    .find_actions(rsc, Task::Start, 0)
                    .iter()
                    .any(|action| !self.actions[*action].optional)
            {
                continue;
            }
            let reload = self.ensure_op(rsc, Task::Reload, 0, Some(node), false);
            let cancels = flag::ORDERED | flag::THEN_CANCELS_FIRST;
            self.add_order(
                OrderEndpoint::Action(reload),
                OrderEndpoint::Operation(rsc, Task::Stop, 0),
                cancels,
            );
            self.add_order(
                OrderEndpoint::Action(reload),
                OrderEndpoint::Operation(rsc, Task::Demote, 0),
                cancels,
            );
        }
    }

    /// Does nothing if a `clear_failcount` action already exists for the resource and node.
    pub(crate) fn schedule_clear_failcount(
        &mut self,
        rsc: RscIx,
        node: NodeIx,
        reason: &'static str,
    ) {
        let name = &self.rscs[rsc].id;
        let key = format!("{name}_clear_failcount_0");
        if self.find_action(rsc, Task::ClearFailcount, Some(node)).is_some() {
            return;
        }
        let mut action = Self::new_action(key, Task::ClearFailcount);
        action.rsc = Some(rsc);
        action.node = Some(node);
        action.reason = Some(reason.to_owned());
        action.meta.push(("op_no_wait".into(), "true".into()));
        action.runnable = self.status[node].online || !self.nodes[node].is_remote_or_guest();
        let ix = self.actions.push(action);
        self.rsc_actions[rsc.0 as usize].push(ix);
        if self.status[rsc].removed {
            self.add_order(
                OrderEndpoint::Action(ix),
                OrderEndpoint::Operation(rsc, Task::Stop, 0),
                flag::ORDERED,
            );
        }
    }

    /// Schedules the deletion of history and fail counts for resources that are no longer
    /// configured.
    pub(crate) fn schedule_orphan_cleanup(&mut self) {
        for rsc in self.rscs.keys() {
            let resource = &self.rscs[rsc];
            if !self.status[rsc].removed
                || resource.kind != ResourceKind::Primitive
                || resource.instance_number.is_some()
            {
                continue;
            }
            for node in self.nodes.keys() {
                let counts = &self.nodes[node].fail_counts;
                let failed = counts.iter().any(|f| f.resource == self.rscs[rsc].id && f.count != 0);
                if failed && self.status[rsc].managed && self.status[node].online {
                    self.schedule_clear_failcount(rsc, node, "it is orphaned");
                }
            }
            if !self.status[rsc].managed {
                continue;
            }
            for (node, _) in self.rscs[rsc].history.clone() {
                if self.nodes[node].maintenance || self.status.can_run_resources(self, node) {
                    self.schedule_resource_delete(rsc, node, false);
                }
            }
        }
    }
}
