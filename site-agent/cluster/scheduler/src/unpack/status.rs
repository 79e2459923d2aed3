//! Unpacks the status section: tickets, node states, then operation histories.
//!
//! With fencing, a node in an unknown state is *unclean*: its resources count as active until it is
//! fenced. Without fencing, an absent node is offline. The histories of cluster nodes are read
//! before those of remote nodes, because they show which connections are up.

use std::borrow::Cow;

use tierce_cib::nvset::NvPairs;
use tierce_cib::values;
use tierce_cib::xml::Element;

use crate::arena::{NodeIx, RscIx};
use crate::history::LEFT_RUNNING_ATTR;
use crate::model::{NodeKind, Role, TicketState};
use crate::options::NoQuorumPolicy;
use crate::unpack::UnpackedCluster;
use crate::{Error, strip_instance_number};

/// The `join` attribute of `node_state`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum JoinState {
    Member,
    Pending,
    Down,
    Banned,
    Other,
}

/// Reads a flag that may also hold the time at which it was set.
fn is_true_or_nonzero(value: &str) -> bool {
    values::parse_leading_integer(value).map_or(values::parse_bool(value) == Some(true), |n| n != 0)
}

impl<'a> UnpackedCluster<'a> {
    pub(super) fn unpack_status(&mut self, status: Option<Element<'a>>) -> Result<(), Error> {
        let Some(status) = status else { return Ok(()) };
        self.unpack_tickets(status);
        let states: Vec<_> = status.children_named("node_state").collect();
        let mut node_states = Vec::new();
        for xml in states {
            let by_id = xml.id().and_then(|id| self.node_by_id.get(id).copied());
            let by_name = xml.attr("uname").and_then(|name| self.node_by_name.get(name).copied());
            let Some(node) = by_name.or(by_id) else { continue };
            self.unpack_transient_attributes(node, xml);
            if self.nodes[node].kind == NodeKind::Member {
                self.unpack_cluster_node_state(node, xml);
            }
            // A live Pacemaker writes the time of the fencing.
            self.nodes[node].was_fenced = xml.attr("node_fenced").is_some_and(is_true_or_nonzero);
            node_states.push((node, xml));
        }
        self.mark_inquorate_nodes_for_fencing();
        self.unpack_node_health();
        self.unpack_all_histories(&node_states)?;
        self.unmanage_blocked_resources();
        for (node, _) in node_states {
            self.unmanage_resources_left_running(node);
        }
        Ok(())
    }

    fn unpack_tickets(&mut self, status: Element<'a>) {
        for state in status.children_named("tickets").flat_map(|t| t.children_named("ticket_state"))
        {
            let Some(id) = state.id() else { continue };
            let ticket = TicketState {
                granted: values::is_true(state.attr("granted")),
                standby: values::is_true(state.attr("standby")),
            };
            self.tickets.insert(Cow::Borrowed(id), ticket);
        }
    }

    fn unpack_transient_attributes(&mut self, node: NodeIx, xml: Element<'a>) {
        let mut attributes = NvPairs::default();
        for section in xml.children_named("transient_attributes") {
            let sets = section.children_named("instance_attributes");
            attributes.merge_sets(sets, &self.id_index, &self.rule_context());
            // Configured utilization overrides the values that the node reports.
            let mut capacity = NvPairs::default();
            capacity.merge_sets(
                section.children_named("utilization"),
                &self.id_index,
                &self.rule_context(),
            );
            for (name, value) in capacity.iter() {
                let free = values::parse_leading_integer(value).unwrap_or(0);
                self.nodes[node].utilization.entry(name).or_insert(free);
            }
        }
        for (name, value) in attributes.iter() {
            self.nodes[node].attributes.insert(name, Cow::Borrowed(value));
        }
        let n = &self.nodes[node];
        if n.is_unseen {
            self.nodes[node].is_unseen = false;
            self.status[node].unclean = false;
        }
        self.unpack_fail_counts(node);
        if self.is_node_attribute_true(node, "standby") {
            self.nodes[node].standby = true;
        }
        if self.is_node_attribute_true(node, "maintenance") {
            self.nodes[node].maintenance = true;
        }
        if let Some(setting) = self.node_attribute(node, "resource-discovery-enabled")
            && values::parse_bool(setting) == Some(false)
            && self.nodes[node].is_remote_or_guest()
        {
            self.nodes[node].discovery_enabled = false;
        }
    }

    /// Decides whether a cluster node is online, pending, offline or unclean.
    fn unpack_cluster_node_state(&mut self, node: NodeIx, xml: Element<'a>) {
        let is_set = |value: Option<&str>, keyword: &str| {
            value.is_some_and(|w| {
                w.eq_ignore_ascii_case(keyword)
                    || values::parse_bool(w) == Some(true)
                    || values::parse_leading_integer(w).is_some_and(|n| n > 0)
            })
        };
        let in_ccm = xml.attr("in_ccm");
        let in_cluster = is_set(in_ccm, "true");
        let controller_online = is_set(xml.attr("crmd"), "online");
        let join = match xml.attr("join") {
            Some("member") => JoinState::Member,
            Some("pending") => JoinState::Pending,
            Some("down") | None => JoinState::Down,
            Some("banned") => JoinState::Banned,
            Some(_) => JoinState::Other,
        };
        let expected_up = xml.attr("expected") == Some("member");
        let terminate = self.node_attribute(node, "terminate").is_some_and(|w| {
            values::parse_bool(w)
                .unwrap_or_else(|| values::parse_leading_integer(w).is_some_and(|n| n > 0))
        });
        let shutdown = self.is_shutdown_requested(node);
        let n = &mut self.facts.nodes[node];
        let status = &mut self.status[node];
        n.in_membership = in_cluster;
        n.expected_up = expected_up;
        status.shutting_down = shutdown;
        if !self.facts.options.fencing_enabled {
            status.online = in_cluster && controller_online && join == JoinState::Member;
            if in_cluster && !controller_online && expected_up && !shutdown {
                self.mark_for_fencing(node, "peer is unexpectedly down");
            }
            let n = &mut self.nodes[node];
            if shutdown {
                n.expected_up = false;
            }
            return;
        }
        status.online = in_cluster;
        let pending_too_long =
            self.facts.options.node_pending_timeout_ms > 0 && in_cluster && !controller_online && {
                let joined = in_ccm.and_then(values::parse_leading_integer).unwrap_or(0);
                joined > 1
                    && self.facts.now.epoch_seconds() - joined
                        >= (self.facts.options.node_pending_timeout_ms / 1000).cast_signed()
            };
        let reason = if shutdown {
            status.online = controller_online;
            n.expected_up = false;
            None
        } else if in_ccm.is_none() {
            Some("peer has not been seen by the cluster")
        } else if join == JoinState::Banned {
            Some("peer failed Pacemaker membership criteria")
        } else if !terminate && !expected_up && pending_too_long {
            Some("peer pending timed out on joining the process group")
        } else if !terminate && !expected_up {
            if in_cluster || controller_online {
                n.standby = true;
                n.is_join_pending = true;
            }
            None
        } else if terminate && join == JoinState::Down && !in_cluster && !controller_online {
            status.online = false;
            None
        } else if !in_cluster {
            n.priority_fencing_delay_applies = true;
            Some("peer is no longer part of the cluster")
        } else if !controller_online {
            Some("peer process is no longer available")
        } else if terminate {
            Some("fencing was requested")
        } else if join == JoinState::Member {
            None
        } else if matches!(join, JoinState::Pending | JoinState::Down) {
            n.standby = true;
            n.is_join_pending = true;
            None
        } else {
            Some("peer was in an unknown state")
        };
        if let Some(reason) = reason {
            self.mark_for_fencing(node, reason);
        }
    }

    pub(super) fn is_shutdown_requested(&self, node: NodeIx) -> bool {
        self.node_attribute(node, "shutdown").is_some_and(is_true_or_nonzero)
    }

    /// With `no-quorum-policy=fence`, marks the online nodes of an inquorate partition for fencing.
    /// This needs a fence device and the CIB attribute `no-quorum-panic`, which shows that the
    /// partition once had quorum.
    fn mark_inquorate_nodes_for_fencing(&mut self) {
        if self.quorate || self.options.no_quorum_policy != NoQuorumPolicy::Fence {
            return;
        }
        let panic = values::is_true(self.doc.root().attr("no-quorum-panic"));
        if !panic || !self.has_fence_device {
            return;
        }
        for node in self.nodes.keys() {
            if self.status.is_online_and_clean(node) {
                self.mark_for_fencing(node, "cluster does not have quorum");
            }
        }
    }

    fn unmanage_resources_left_running(&mut self, node: NodeIx) {
        let Some(ids) = self.node_attribute(node, LEFT_RUNNING_ATTR) else { return };
        let is_affected = |rsc: &RscIx| {
            let name = strip_instance_number(&self.rscs[*rsc].id);
            ids.split(' ').any(|id| strip_instance_number(id) == name)
        };
        for rsc in self.rscs.keys().filter(is_affected).collect::<Vec<_>>() {
            self.status[rsc].managed = false;
        }
    }

    fn unmanage_blocked_resources(&mut self) {
        let resources: Vec<RscIx> = self.rscs.keys().collect();
        for rsc in resources {
            let r = &self.rscs[rsc];
            if self.status[rsc].blocked && r.requested_role != Role::Stopped {
                self.status[rsc].managed = false;
            }
        }
    }
}
