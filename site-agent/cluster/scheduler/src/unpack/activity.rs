//! Applies the result of a history replay: where a resource is active, and which recovery its
//! failures require.

use tierce_cib::values::INFINITY;

use super::history::ReplayedFailures;
use crate::arena::{NodeIx, RscIx};
use crate::model::{MultipleActive, NodeKind, OnFail, ResourceKind, Role};
use crate::unpack::UnpackedCluster;

impl<'a> UnpackedCluster<'a> {
    pub(super) fn record_activity_and_recovery(
        &mut self,
        rsc: RscIx,
        node: NodeIx,
        replay: &ReplayedFailures<'a>,
    ) {
        let mut on_fail = replay.on_fail;
        let was_unclean = self.status[node].unclean;
        if self.rscs[rsc].role == Role::Unknown {
            self.rscs[rsc].role = Role::Stopped;
        } else {
            self.mark_state_known(rsc, node);
        }
        let n = &self.nodes[node];
        let r = &self.rscs[rsc];
        if r.role.is_active()
            && !self.status[node].online
            && !n.maintenance
            && self.status[rsc].managed
        {
            let should_fence = match n.kind {
                NodeKind::Guest => {
                    self.status[rsc].failed = true;
                    true
                }
                NodeKind::Remote if self.is_fencing_enabled() => {
                    if n.connection.is_some_and(|c| !self.status[c].failed) {
                        self.nodes[node].is_unseen = true;
                    }
                    true
                }
                _ => self.is_fencing_enabled(),
            };
            if should_fence {
                let reason = format!("{} is thought to be active there", self.rscs[rsc].id);
                self.mark_for_fencing(node, &reason);
            }
        }
        if replay.stop_failed_hard
            && !self.nodes[node].is_remote_or_guest()
            && !self.status.can_fence(self, node)
        {
            // Neither another stop nor fencing can recover the resource, so block it. `on-fail` is
            // ignored on a node that was already unclean, as in the branch below.
            let r = &mut self.status[rsc];
            (r.managed, r.blocked) = (false, true);
            on_fail = if was_unclean { OnFail::Ignore } else { on_fail.max(OnFail::Block) };
        } else if self.status[node].unclean {
            on_fail = OnFail::Ignore;
        }
        let name = self.rscs[rsc].id.clone();
        match on_fail {
            OnFail::Ignore => {}
            OnFail::Demote => {
                self.status[rsc].failed = true;
                self.rscs[rsc].recover_by_demotion = true;
            }
            OnFail::Fence => self.mark_for_fencing(node, &format!("{name} failed there")),
            OnFail::Standby => {
                self.nodes[node].standby = true;
                self.nodes[node].standby_on_fail = true;
            }
            OnFail::Block => {
                self.status[rsc].managed = false;
                self.status[rsc].blocked = true;
            }
            OnFail::Ban => self.ban_from_node(rsc, node, "__action_migration_auto__"),
            OnFail::Stop => {
                self.rscs[rsc].requested_role = Role::Stopped;
            }
            OnFail::Restart => {
                if self.rscs[rsc].role.is_active() {
                    self.status[rsc].failed = true;
                }
            }
            OnFail::RestartContainer => self.request_container_restart(rsc, node),
            OnFail::ResetRemote => self.fail_connection_and_fence_remote(rsc),
        }
        self.fence_remote_if_state_unknown(rsc);
        if self.rscs[rsc].role.is_active() {
            self.mark_active_on(rsc, node);
            if on_fail != OnFail::Ignore {
                self.status[rsc].failed = true;
            }
        } else if let Some(partial) = self.status[rsc].partial_migration
            && partial.source == node
            && self.rscs[rsc].running_on.contains(&partial.target)
        {
            self.rscs[rsc].role = Role::Started;
        }
    }

    /// A failed connection leaves the remote node's state unknown. An unclean or unseen node is
    /// therefore fenced, even if the connection is retried.
    fn fence_remote_if_state_unknown(&mut self, rsc: RscIx) {
        let Some(node) = self.rscs[rsc].remote_node.filter(|_| self.status[rsc].failed) else {
            return;
        };
        let n = &self.nodes[node];
        let never_seen = n.is_unseen && self.options.startup_fencing && self.is_fencing_enabled();
        if n.kind == NodeKind::Remote && (self.status[node].unclean || never_seen) {
            self.nodes[node].is_unseen = false;
            self.mark_for_fencing(node, "its connection failed and its state is unknown");
        }
    }

    /// Marks the connection as failed. Also marks its remote node for fencing, unless fencing is
    /// disabled or the node is already fenced, in maintenance or a guest.
    fn fail_connection_and_fence_remote(&mut self, rsc: RscIx) {
        self.status[rsc].failed = true;
        if self.rscs[rsc].has_reconnect_interval {
            // Stay stopped until the failure expires after `reconnect_interval`.
            self.rscs[rsc].requested_role = Role::Stopped;
        }
        if !self.is_fencing_enabled() {
            return;
        }
        let Some(node) = self.rscs[rsc].remote_node else { return };
        if self.nodes[node].was_fenced
            || self.nodes[node].maintenance
            || self.nodes[node].kind != NodeKind::Remote
        {
            return;
        }
        let reason = "remote connection is unrecoverable";
        self.mark_for_fencing(node, reason);
    }

    /// Records that `rsc` runs on `node`. The resource becomes unmanaged if the node is in
    /// maintenance. A managed resource that now runs on several nodes gets its `multiple-active`
    /// policy applied.
    pub(super) fn mark_active_on(&mut self, rsc: RscIx, node: NodeIx) {
        if self.rscs[rsc].running_on.contains(&node) {
            return;
        }
        self.rscs[rsc].running_on.push(node);
        self.nodes[node].active_resources.push(rsc);
        if self.nodes[node].maintenance {
            self.status[rsc].managed = false;
            self.rscs[rsc].maintenance = true;
        }
        if !self.status[rsc].managed {
            self.add_location_score(rsc, node, INFINITY, "not_managed_default");
            return;
        }
        if self.rscs[rsc].running_on.len() > 1 {
            match self.rscs[rsc].multiple_active {
                MultipleActive::StopOnly => self.ban_everywhere(rsc, "multiple-active"),
                MultipleActive::Block => {
                    let mut block = vec![rsc];
                    if let Some(p) = self.rscs[rsc].parent
                        && self.rscs[p].kind == ResourceKind::Group
                        && self.rscs[p].multiple_active == MultipleActive::Block
                    {
                        block.clone_from(&self.rscs[p].children);
                    }
                    for r in block {
                        self.status[r].managed = false;
                        self.status[r].blocked = true;
                    }
                }
                MultipleActive::StopStart | MultipleActive::StopUnexpected => {}
            }
        }
    }
}
