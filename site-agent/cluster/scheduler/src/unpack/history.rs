//! Derives each resource's role and location from its operation history.
//!
//! The entries of one resource on one node are replayed in call id order. A success clears most
//! earlier failures. The failures that remain decide whether the resource is failed, blocked or
//! banned.

use std::collections::HashMap;

use tierce_cib::values;
use tierce_cib::xml::Element;

use super::entry::{HistoryEntry, last_start_index};
use super::fail_count::strip_instance_number;
use crate::Error;
use crate::action::Task;
use crate::arena::{NodeIx, RscIx};
use crate::facts::{ActiveRecurringOp, ExpiredMonitorFailure, FailCountReset};
use crate::model::{NodeKind, OnFail, Requires, ResourceKind, Role};
use crate::unpack::UnpackedCluster;

/// The reason given for clearing a fail count when the resource's parameters have changed since the
/// failure.
pub(crate) const PARAMETERS_CHANGED_REASON: &str = "resource parameters have changed";

/// The meaning of an exit code and `op-status`, given the operation and its expected result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OperationOutcome {
    Pending,
    Done,
    Cancelled,
    Failed,
    /// Bans the resource from this node.
    FailedHard,
    /// Bans the resource from all nodes.
    FailedFatal,
    Ignored,
}

/// The failure state that accumulates while the history of one resource on one node is replayed.
pub(super) struct ReplayedFailures<'a> {
    pub(super) on_fail: OnFail,
    pub(super) last_failure: Option<HistoryEntry<'a>>,
    /// The agent returned a hard error for a stop, so a retry would fail too.
    pub(super) stop_failed_hard: bool,
}

impl<'a> UnpackedCluster<'a> {
    pub(super) fn unpack_node_history(
        &mut self,
        node: NodeIx,
        state: Element<'a>,
    ) -> Result<(), Error> {
        let entries = state.children_named("lrm").flat_map(|l| l.children_named("lrm_resources"));
        for xml in entries.flat_map(|l| l.children_named("lrm_resource")) {
            self.unpack_resource_history(node, xml)?;
        }
        Ok(())
    }

    fn unpack_resource_history(&mut self, node: NodeIx, xml: Element<'a>) -> Result<(), Error> {
        let Some(id) = xml.id() else { return Ok(()) };
        let mut entries: Vec<HistoryEntry<'a>> =
            xml.children_named("lrm_rsc_op").filter_map(HistoryEntry::from_xml).collect();
        let locked = xml.attr("shutdown-lock").and_then(values::parse_leading_integer);
        if entries.is_empty() && locked.is_none() {
            return Ok(());
        }
        entries.sort_by(HistoryEntry::cmp_chronological);
        let found = self.resolve_history_resource(node, id)?;
        let rsc = match found {
            Some(rsc) => rsc,
            None if entries.is_empty() => return Ok(()),
            None => self.create_removed_resource(id, xml),
        };
        if let Some(since) = locked.filter(|_| self.options.shutdown_lock) {
            self.record_shutdown_lock(rsc, node, since);
        }
        if self.rscs[rsc].failure_timeout_secs > 0 {
            let blocks = entries.iter().any(|e| {
                let failed = e.op_status > 1
                    || e.target_rc.is_some_and(|t| t >= 0 && t != e.rc && e.op_status >= 0);
                failed && self.has_explicit_on_fail_block(rsc, e.operation_name, e.interval_ms)
            });
            if blocks {
                self.blocking_failures.push((rsc, node));
            }
        }
        let previous_role = self.rscs[rsc].role;
        self.rscs[rsc].role = Role::Unknown;
        // This node's history must not clear an operation that is pending on another node.
        let in_flight = self.rscs[rsc].pending_op_label.take();
        let start_pending = std::mem::take(&mut self.rscs[rsc].start_pending);
        let mut replay = ReplayedFailures {
            on_fail: OnFail::Ignore,
            last_failure: None,
            stop_failed_hard: false,
        };
        for entry in &entries {
            self.replay_entry(rsc, node, entry, &mut replay);
        }
        let started = entries.iter().rfind(|e| e.task == Task::Start).map_or(-1, |e| e.call_id);
        self.expired_monitor_failures.retain(|expired| {
            expired.rsc != rsc || expired.node != node || expired.call_id > started
        });
        self.rscs[rsc].history.push((node, xml));
        if self.rscs[rsc].role.is_active() {
            self.rscs[rsc].active_history.push((node, xml));
        }
        self.record_active_recurring_ops(rsc, node, &entries);
        self.record_activity_and_recovery(rsc, node, &replay);
        let r = &mut self.rscs[rsc];
        r.pending_op_label = r.pending_op_label.or(in_flight);
        r.start_pending |= start_pending;
        if id != r.id {
            // Keep an id with an instance number, such as `db:1`, only while the instance is
            // active. A stopped instance that reused the id could be mistaken for another instance.
            r.id_in_history = (r.role.is_active() || !id.contains(':')).then_some(id);
        } else if r.role.is_active() {
            r.id_in_history = None;
        }
        let r = &mut self.rscs[rsc];
        if r.target_role != Role::Unknown
            && (r.requested_role == Role::Unknown || r.target_role < r.requested_role)
        {
            r.requested_role = r.target_role;
        }
        if previous_role > r.role {
            r.role = previous_role;
        }
        Ok(())
    }

    /// Returns the primitive that the history with this `id` belongs to, or `None` if it is not
    /// configured. For an anonymous clone, picks an instance, and creates one if none is free.
    fn resolve_history_resource(
        &mut self,
        node: NodeIx,
        id: &'a str,
    ) -> Result<Option<RscIx>, Error> {
        let base = strip_instance_number(id);
        if let Some(rsc) = self.rsc_by_id.get(id).copied()
            && self.rscs[rsc].kind == ResourceKind::Primitive
            && !self.is_in_anonymous_clone(rsc)
        {
            return Ok(Some(rsc));
        }
        if let Some((_, replica)) = self.replica_of_node(node)
            && let Some(child) = replica.inner_instance.filter(|c| self.rscs[*c].base_id == base)
        {
            return Ok(self.is_in_anonymous_clone(child).then_some(child));
        }
        let Some(top) = self.clone_by_member_id.get(base).copied() else { return Ok(None) };
        let clone = if self.rscs[top].kind == ResourceKind::Clone { Some(top) } else { None };
        let Some(clone) = clone.filter(|c| !self.rscs[*c].globally_unique) else { return Ok(None) };
        self.select_anonymous_instance(node, clone, base).map(Some)
    }

    fn select_anonymous_instance(
        &mut self,
        node: NodeIx,
        clone: RscIx,
        base: &str,
    ) -> Result<RscIx, Error> {
        let (mut exact, mut free, mut skip_free) = (None, None, false);
        for instance in self.rscs[clone].children.clone() {
            let Some(candidate) = self.find_primitive_in_instance(instance, base) else { continue };
            let nodes = self.running_nodes(instance);
            if nodes.is_empty() {
                let busy = self.rscs[candidate]
                    .history
                    .iter()
                    .any(|(n, _)| *n != node && self.nodes[*n].is_join_pending);
                if free.is_none() && !skip_free && !self.status[instance].removed && !busy {
                    free = Some(candidate);
                }
            } else if nodes.contains(&node) {
                if self.rscs[candidate].running_on.contains(&node) {
                    skip_free = true;
                } else {
                    exact = Some(candidate);
                    break;
                }
            }
        }
        let found = exact.or(if skip_free { None } else { free });
        if let Some(rsc) = found {
            let n = &self.nodes[node];
            let instances_scarce = self.rscs[clone].clone_max < self.nodes.len() as u32;
            let wasted = exact.is_none()
                && self.rscs[rsc].requires < Requires::Fencing
                && !self.status[node].online
                && self.status[node].unclean
                && n.kind != NodeKind::Guest
                && instances_scarce;
            if !wasted {
                return Ok(rsc);
            }
        }
        // Reuse an inactive surplus instance before creating another.
        for instance in self.rscs[clone].children.clone() {
            if self.status[instance].removed
                && self.running_nodes(instance).is_empty()
                && let Some(candidate) = self.find_primitive_in_instance(instance, base)
                && !skip_free
            {
                return Ok(candidate);
            }
        }
        let instance = self.create_surplus_instance(clone)?;
        Ok(self.find_primitive_in_instance(instance, base).unwrap_or(instance))
    }

    fn find_primitive_in_instance(&self, instance: RscIx, base: &str) -> Option<RscIx> {
        if self.rscs[instance].base_id == base
            && self.rscs[instance].kind == ResourceKind::Primitive
        {
            return Some(instance);
        }
        self.rscs[instance].children.iter().copied().find(|c| self.rscs[*c].base_id == base)
    }

    /// Creates an orphan: a resource that has history but is no longer configured.
    fn create_removed_resource(&mut self, id: &'a str, xml: Element<'a>) -> RscIx {
        let templates = HashMap::new();
        let rsc = self
            .unpack_resource(xml, None, None, &templates)
            .expect("unpacking a primitive cannot fail");
        let stop = self.options.stop_removed_resources;
        let r = &mut self.rscs[rsc];
        id.clone_into(&mut r.id);
        self.status[rsc].removed = true;
        self.status[rsc].managed = stop && self.status[rsc].managed;
        self.top_level_rscs.push(rsc);
        if stop {
            self.ban_everywhere(rsc, "__orphan_do_not_run__");
        }
        // Link a removed connection to its remote node before its history is read. A failed stop of
        // the connection then fences the remote node, not the cluster node that ran the connection.
        let remote_node =
            self.node_by_name.get(id).copied().filter(|n| self.nodes[*n].is_connection_removed);
        if xml.attr("container").is_none() {
            self.rscs[rsc].remote_node = remote_node;
        }
        rsc
    }

    fn replay_entry(
        &mut self,
        rsc: RscIx,
        node: NodeIx,
        entry: &HistoryEntry<'a>,
        replay: &mut ReplayedFailures<'a>,
    ) {
        if entry.task == Task::Other {
            return;
        }
        if matches!(entry.rc, 190 | 191) && matches!(entry.op_status, 0 | 4) {
            // A degraded result counts as success, but is listed among the failed actions.
            self.failed_ops.push((node, rsc, entry.xml));
        }
        let mut entry = *entry;
        let mut outcome = self.classify_result_and_set_role(rsc, &mut entry);
        let failed = matches!(
            outcome,
            OperationOutcome::Failed | OperationOutcome::FailedHard | OperationOutcome::FailedFatal
        );
        if outcome != OperationOutcome::Pending
            && self.expire_failure_if_due(rsc, node, &entry, failed)
            && failed
        {
            outcome = OperationOutcome::Ignored;
            if entry.interval_ms > 0 && self.status[node].online {
                self.expired_monitor_failures.push(ExpiredMonitorFailure {
                    rsc,
                    node,
                    interval_ms: entry.interval_ms,
                    call_id: entry.call_id,
                });
            }
        }
        if outcome != OperationOutcome::Pending
            && self.rscs[rsc].kind == ResourceKind::Primitive
            && !self.status[rsc].removed
            && self.failed_with_old_parameters(rsc, node, &entry)
        {
            self.fail_count_resets.push(FailCountReset {
                rsc,
                node,
                reason: PARAMETERS_CHANGED_REASON,
            });
        }
        match outcome {
            OperationOutcome::Ignored | OperationOutcome::Cancelled => {}
            OperationOutcome::Pending => self.replay_pending(rsc, node, &entry),
            OperationOutcome::Done => self.replay_success(rsc, node, &entry, replay),
            OperationOutcome::Failed
            | OperationOutcome::FailedHard
            | OperationOutcome::FailedFatal => {
                self.replay_failure(rsc, node, &entry, outcome, replay);
            }
        }
    }

    pub(super) fn mark_state_known(&mut self, rsc: RscIx, node: NodeIx) {
        if !self.rscs[rsc].state_known_on.contains(&node) {
            self.rscs[rsc].state_known_on.push(node);
        }
    }

    /// Rewrites the degraded exit codes 190 and 191 in `entry` to their healthy equivalents. The
    /// role is set only for the codes 7 (not running), 8 (promoted) and 9 (failed while promoted).
    fn classify_result_and_set_role(
        &mut self,
        rsc: RscIx,
        entry: &mut HistoryEntry<'a>,
    ) -> OperationOutcome {
        let probe = entry.is_probe();
        match entry.op_status {
            0 | 4 => {}
            1 => return OperationOutcome::Cancelled,
            -1 | 2..=11 if entry.probe_found_agent_unusable() => {
                return OperationOutcome::FailedHard;
            }
            -1 => return OperationOutcome::Pending,
            // The agent returned no exit code, so `op-status` decides.
            2 | 3 | 8 | 9 => return OperationOutcome::Failed,
            5 | 7 | 10 | 11 => return OperationOutcome::FailedHard,
            6 => return OperationOutcome::FailedFatal,
            _ => return OperationOutcome::Ignored,
        }
        match entry.rc {
            190 => entry.rc = 0,
            191 => entry.rc = 8,
            _ => {}
        }
        let target = entry.target_rc;
        let unexpected = target.is_some_and(|t| t >= 0 && t != entry.rc);
        match entry.rc {
            0 if probe || target.is_none_or(|t| t == 0) => OperationOutcome::Done,
            7 => {
                if probe || target == Some(7) || !self.status[rsc].managed {
                    self.rscs[rsc].role = Role::Stopped;
                    self.rscs[rsc].requested_role = Role::Unknown;
                    OperationOutcome::Done
                } else {
                    OperationOutcome::Failed
                }
            }
            8 => {
                if unexpected || entry.task == Task::Monitor {
                    self.rscs[rsc].role = Role::Promoted;
                }
                if unexpected && !probe { OperationOutcome::Failed } else { OperationOutcome::Done }
            }
            9 => {
                self.rscs[rsc].role = Role::Promoted;
                if target == Some(9) && entry.op_status == 0 {
                    OperationOutcome::Done
                } else {
                    OperationOutcome::Failed
                }
            }
            6 => OperationOutcome::FailedFatal,
            3 if entry.interval_ms > 0 => OperationOutcome::Failed,
            2..=5 => OperationOutcome::FailedHard,
            _ => OperationOutcome::Failed,
        }
    }

    /// Returns true if `entry` is the last failure of a start or monitor, and its parameter digest
    /// differs from that of the current configuration.
    fn failed_with_old_parameters(
        &self,
        rsc: RscIx,
        node: NodeIx,
        entry: &HistoryEntry<'a>,
    ) -> bool {
        let is_last_failure = entry.xml.id().is_some_and(|id| id.ends_with("_last_failure_0"));
        let task = matches!(entry.task, Task::Start | Task::Monitor);
        if !is_last_failure || !task {
            return false;
        }
        let Some(recorded_digest) = entry.xml.attr("op-digest") else { return false };
        let params =
            self.parameters_for_digest(rsc, node, entry.operation_name, entry.interval_ms, None);
        if params.get("addr").is_some_and(|a| a == "#uname") {
            // The container's host is not known yet, so the digest cannot be computed.
            return false;
        }
        crate::params::digest(&params) != recorded_digest
    }

    /// Returns true if the entry is older than `failure-timeout` and no newer or blocking failure
    /// keeps it alive. Also schedules the clearing of an expired fail count, or a new plan for the
    /// time of expiry.
    fn expire_failure_if_due(
        &mut self,
        rsc: RscIx,
        node: NodeIx,
        entry: &HistoryEntry<'a>,
        failed: bool,
    ) -> bool {
        let timeout = self.rscs[rsc].failure_timeout_secs;
        let remote_node =
            self.rscs[rsc].remote_node.filter(|_| self.rscs[rsc].has_reconnect_interval);
        let not_fenced =
            remote_node.is_some_and(|n| !self.nodes[n].was_fenced && self.is_fencing_enabled());
        if timeout <= 0 || not_fenced && entry.interval_ms > 0 {
            // A connection's monitor failure must not expire before the remote node is fenced,
            // because resources may still run there.
            return false;
        }
        let block = self.blocking_failures.contains(&(rsc, node));
        let mut expired = entry.last_rc_change > 0
            && self.now.epoch_seconds() >= entry.last_rc_change + timeout
            && !block;
        let counted = self.fail_count(rsc, node, true);
        let raw = self.fail_count(rsc, node, false);
        if expired && raw > 0 {
            if counted == 0 {
                let reason =
                    if entry.is_probe() || entry.interval_ms > 0 || self.has_no_remote_node(rsc) {
                        "it expired"
                    } else {
                        "reconnect interval is set"
                    };
                self.fail_count_resets.push(FailCountReset { rsc, node, reason });
            } else {
                // A newer failure keeps the count alive.
                expired = false;
            }
        }
        if !expired && failed && entry.last_rc_change > 0 {
            // Failures expire together, with the newest one.
            let newest = entry.last_rc_change.max(self.last_failure_time(rsc, node));
            self.request_recheck(newest + timeout + 1);
        }
        expired
    }

    fn has_no_remote_node(&self, rsc: RscIx) -> bool {
        self.rscs[rsc].remote_node.is_none()
    }

    fn replay_pending(&mut self, rsc: RscIx, node: NodeIx, entry: &HistoryEntry<'a>) {
        let unclean = self.status[node].unclean;
        let promotable = self.is_in_promotable_clone(rsc);
        let r = &mut self.facts.rscs[rsc];
        match entry.task {
            Task::Start => {
                r.start_pending = true;
                r.role = if promotable { Role::Unpromoted } else { Role::Started };
            }
            Task::Promote => r.role = Role::Promoted,
            // Tierce's pending stop or demotion overwrites the history entry of the start or
            // promotion. The old role must still count, so that a ticket release waits for the
            // operation. Pending entries written by Pacemaker have no call id and leave the role
            // unchanged.
            Task::Stop if entry.call_id >= 0 => {
                r.role = if promotable { Role::Unpromoted } else { Role::Started };
            }
            Task::Demote if entry.call_id >= 0 => r.role = Role::Promoted,
            Task::MigrateTo if unclean => {
                // The resource's location is unknown until the source is fenced.
                self.status[rsc].failed = true;
                r.role = Role::Started;
                self.status[rsc].allow_migrate = false;
            }
            Task::MigrateTo | Task::MigrateFrom => {
                r.role = Role::Started;
            }
            _ => {}
        }
        r.pending_op_label = Some(match (entry.task, entry.interval_ms) {
            (Task::Start, _) => "Starting",
            (Task::Stop, _) => "Stopping",
            (Task::Promote, _) => "Promoting",
            (Task::Demote, _) => "Demoting",
            (Task::MigrateTo | Task::MigrateFrom, _) => "Migrating",
            (Task::Monitor, 0) => "Checking",
            (Task::Monitor, _) => "Monitoring",
            _ => return,
        });
        if entry.task == Task::MigrateTo {
            self.replay_pending_migrate_to(rsc, node, entry);
        }
    }

    fn set_started_or_unpromoted(&mut self, rsc: RscIx) {
        self.rscs[rsc].role =
            if self.is_in_promotable_clone(rsc) { Role::Unpromoted } else { Role::Started };
    }

    fn replay_success(
        &mut self,
        rsc: RscIx,
        node: NodeIx,
        entry: &HistoryEntry<'a>,
        replay: &mut ReplayedFailures<'a>,
    ) {
        self.rscs[rsc].pending_op_label = None;
        let mut clears_failure = false;
        if entry.rc == 7 || entry.probe_found_agent_unusable() {
            self.rscs[rsc].role = Role::Stopped;
            clears_failure = true;
        } else {
            match entry.task {
                Task::Monitor => {
                    if let Some(last) = &replay.last_failure {
                        clears_failure =
                            last.task == entry.task && last.interval_ms == entry.interval_ms;
                    }
                    if !self.rscs[rsc].role.is_active() {
                        self.set_started_or_unpromoted(rsc);
                    }
                }
                Task::Start => {
                    self.rscs[rsc].role = Role::Started;
                    if self.is_in_promotable_clone(rsc) {
                        self.rscs[rsc].role = Role::Unpromoted;
                    }
                    clears_failure = true;
                    self.rscs[rsc].start_pending = false;
                }
                Task::Stop => {
                    self.rscs[rsc].role = Role::Stopped;
                    clears_failure = true;
                }
                Task::Promote => {
                    self.rscs[rsc].role = Role::Promoted;
                    clears_failure = true;
                }
                Task::Demote => {
                    self.rscs[rsc].role = Role::Unpromoted;
                    clears_failure = replay.on_fail == OnFail::Demote;
                }
                Task::MigrateFrom => {
                    self.rscs[rsc].role = Role::Started;
                    clears_failure = true;
                }
                Task::MigrateTo => {
                    self.replay_migrate_to_success(rsc, node, entry);
                }
                _ => {
                    if !self.rscs[rsc].role.is_active() {
                        self.set_started_or_unpromoted(rsc);
                    }
                }
            }
        }
        if clears_failure {
            match replay.on_fail {
                OnFail::Stop | OnFail::Ban | OnFail::Standby | OnFail::Fence => {}
                // With `reconnect_interval`, only expiry clears the failure.
                OnFail::ResetRemote if self.rscs[rsc].has_reconnect_interval => {}
                _ => {
                    replay.on_fail = OnFail::Ignore;
                    self.rscs[rsc].requested_role = Role::Unknown;
                }
            }
        }
    }

    fn replay_failure(
        &mut self,
        rsc: RscIx,
        node: NodeIx,
        entry: &HistoryEntry<'a>,
        outcome: OperationOutcome,
        replay: &mut ReplayedFailures<'a>,
    ) {
        self.rscs[rsc].pending_op_label = None;
        let mut on_fail =
            self.effective_op_options(rsc, entry.operation_name, entry.interval_ms).on_fail;
        if on_fail == OnFail::ResetRemote && !self.status[rsc].managed {
            // An unmanaged connection is never re-established, so there is no reason to fence.
            on_fail = OnFail::Stop;
        }
        let unavailable = entry.probe_found_agent_unusable();
        replay.stop_failed_hard |= entry.task == Task::Stop
            && outcome == OperationOutcome::FailedHard
            && matches!(entry.op_status, 0 | 4);
        if on_fail == OnFail::Ignore && entry.op_status == 7 && !entry.is_probe() {
            // A missing agent cannot be ignored.
            on_fail = OnFail::Ban;
        }
        let stopped_with_container =
            on_fail == OnFail::RestartContainer && entry.task == Task::Stop;
        if on_fail == OnFail::Ignore && !unavailable || stopped_with_container {
            let mut as_success = *entry;
            as_success.rc = entry.target_rc.filter(|t| *t >= 0).unwrap_or(0);
            replay.last_failure = Some(*entry);
            self.replay_success(rsc, node, &as_success, replay);
            self.rscs[rsc].failure_ignored = true;
            self.failed_ops.push((node, rsc, entry.xml));
            if stopped_with_container {
                // Stopping the container also stops the resource inside.
                replay.on_fail = replay.on_fail.max(on_fail);
            }
            return;
        }
        replay.last_failure = Some(*entry);
        self.failed_ops.push((node, rsc, entry.xml));
        replay.on_fail = replay.on_fail.max(on_fail);
        match entry.task {
            Task::Stop => self.ban_from_node(rsc, node, "__stop_fail__"),
            Task::MigrateTo => self.replay_migrate_to_failure(rsc, node, entry),
            Task::MigrateFrom => self.replay_migrate_from_failure(rsc, node, entry),
            Task::Promote => {
                let r = &mut self.rscs[rsc];
                r.role = Role::Promoted;
                // Do not retry the promotion until a later success clears the failure.
                r.requested_role = r.requested_role.max(Role::Unpromoted);
            }
            Task::Demote => {
                let r = &mut self.rscs[rsc];
                if on_fail == OnFail::Block {
                    r.role = Role::Promoted;
                    r.requested_role = Role::Stopped;
                } else if entry.rc == 7 {
                    r.role = Role::Stopped;
                } else {
                    r.role = Role::Unpromoted;
                }
            }
            _ => {}
        }
        if entry.task == Task::Stop {
            self.rscs[rsc].stop_failed = true;
        }
        if unavailable {
            self.rscs[rsc].role = Role::Stopped;
        } else if !self.rscs[rsc].role.is_active() {
            self.set_started_or_unpromoted(rsc);
        }
        // `on-fail=stop` keeps the resource stopped on all nodes. So does the failure of a
        // connection until its `reconnect_interval` has passed.
        if on_fail == OnFail::Stop
            || on_fail == OnFail::ResetRemote && self.rscs[rsc].has_reconnect_interval
        {
            self.rscs[rsc].requested_role = Role::Stopped;
            let target = if self.is_in_anonymous_clone(rsc) { self.top_level_of(rsc) } else { rsc };
            self.ban_everywhere(target, "on-fail");
        }
        let ban_target = if self.is_in_anonymous_clone(rsc) { self.top_level_of(rsc) } else { rsc };
        match outcome {
            OperationOutcome::FailedHard => self.ban_from_node(ban_target, node, "hard-error"),
            OperationOutcome::FailedFatal => self.ban_everywhere(ban_target, "fatal-error"),
            _ => {}
        }
    }

    /// Records the recurring operations that have run since the resource's last start on `node`, so
    /// that a later stage can cancel those that are no longer configured.
    fn record_active_recurring_ops(
        &mut self,
        rsc: RscIx,
        node: NodeIx,
        entries: &[HistoryEntry<'a>],
    ) {
        if !self.status[node].online {
            return;
        }
        let Some(from) = last_start_index(entries) else { return };
        for e in entries[from..].iter().filter(|e| e.interval_ms > 0 && e.op_status != -1) {
            self.active_recurring_ops.push(ActiveRecurringOp {
                rsc,
                node,
                task: e.task,
                interval_ms: e.interval_ms,
            });
        }
    }

    /// A lock older than `shutdown-lock-limit` goes into `expired_shutdown_locks` instead. A later
    /// stage clears such a lock by deleting the resource's history on that node.
    fn record_shutdown_lock(&mut self, rsc: RscIx, node: NodeIx, since: i64) {
        let limit = self.options.shutdown_lock_limit_secs;
        if limit > 0 && self.now.epoch_seconds() > since + limit {
            self.expired_shutdown_locks.push((rsc, node));
        } else {
            self.rscs[rsc].recorded_shutdown_lock = Some((node, since));
        }
    }
}
