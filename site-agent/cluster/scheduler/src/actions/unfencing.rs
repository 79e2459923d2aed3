//! Unfencing restores a node's access, for example to a shared disk, before resources that require
//! it run there.
//!
//! If fencing is enabled, one device with `provides=unfencing` turns unfencing on for the whole
//! cluster. The node attribute `#node-unfenced` records that a node was unfenced, and
//! `#digests-all` records the device definitions used. Unfencing is scheduled for a node that has
//! never been unfenced, or when a device has changed. The affected resources on the node stop
//! before the unfencing and start after it.

use std::fmt::Write as _;

use crate::action::{OrderEndpoint, Task, flag};
use crate::actions::Transition;
use crate::arena::{ActIx, NodeIx, RscIx};
use crate::model::{Requires, ResourceKind};
use crate::params::{Params, digest};

struct UnfenceDeviceDigests {
    /// Comma-terminated `id:agent:digest` entries, in the format of `#digests-all`.
    digest_list: String,
    /// The first device whose definition has changed since the node was unfenced.
    changed_device: Option<String>,
}

impl Transition<'_> {
    /// The action starts out optional, unless a device definition has changed.
    fn ensure_unfence_action(&mut self, node: NodeIx) -> ActIx {
        if let Some(ix) = self.unfence_actions.get(&node) {
            return *ix;
        }
        let mut action =
            Self::new_action(format!("stonith-{}-on", self.nodes[node].name), Task::Fence);
        action.node = Some(node);
        action.optional = true;
        action.meta.push(("stonith_action".into(), "on".to_owned()));
        let UnfenceDeviceDigests { digest_list: all, changed_device } =
            self.unfence_device_digests(node);
        if let Some(device) = changed_device {
            action.optional = false;
            action.reason = Some(format!("definition of {device} changed"));
        }
        action.meta.push(("digests_all".into(), all));
        let ix = self.actions.push(action);
        self.unfence_actions.insert(node, ix);
        ix
    }

    /// Covers only the configured devices that provide unfencing.
    fn unfence_device_digests(&self, node: NodeIx) -> UnfenceDeviceDigests {
        let recorded = self.node_attribute(node, "#digests-all");
        let recorded_secure = self.node_attribute(node, "#digests-secure");
        let (mut all, mut changed) = (String::new(), None);
        for rsc in self.rscs.keys() {
            let resource = &self.rscs[rsc];
            if !self.provides_unfencing(rsc) || self.status[rsc].removed {
                continue;
            }
            let current = digest(&self.parameters_for_digest(rsc, node, "monitor", 0));
            let entry = format!("{}:{}:{current}", resource.id, resource.agent);
            let _ = write!(all, "{entry},");
            let secure = format!(
                "{}:{}:{}",
                resource.id,
                resource.agent,
                digest(&self.non_secret_parameters(rsc, node))
            );
            let contains_entry = |list: Option<&str>, entry: &str| {
                list.is_some_and(|l| l.split(',').any(|e| e == entry))
            };
            // A sanitized copy of a CIB has its secrets masked. A device therefore also counts as
            // unchanged if its digest without the secrets matches.
            if recorded.is_some()
                && !contains_entry(recorded, &entry)
                && !contains_entry(recorded_secure, &secure)
            {
                changed.get_or_insert_with(|| resource.id.clone());
            }
        }
        UnfenceDeviceDigests { digest_list: all, changed_device: changed }
    }

    /// Omits the parameters that the history lists in `op-secure-params`, and the fencer's `pcmk_*`
    /// options.
    fn non_secret_parameters(&self, device: RscIx, node: NodeIx) -> Params {
        let secret: Vec<&str> = self.rscs[device]
            .history
            .iter()
            .flat_map(|(_, xml)| xml.children_named("lrm_rsc_op"))
            .filter_map(|op| op.attr("op-secure-params"))
            .flat_map(str::split_whitespace)
            .collect();
        let mut params = self.parameters_for_digest(device, node, "monitor", 0);
        params.retain(|name, _| !secret.contains(&name.as_str()) && !name.starts_with("pcmk_"));
        params
    }

    fn provides_unfencing(&self, rsc: RscIx) -> bool {
        let resource = &self.rscs[rsc];
        self.unfencing_enabled
            && resource.is_fence_device
            && resource.meta.get("provides").is_some_and(|value| value == "unfencing")
    }

    fn is_unfenced(&self, node: NodeIx) -> bool {
        self.node_attribute(node, "#node-unfenced")
            .is_some_and(|value| !value.is_empty() && value != "0")
    }

    /// Makes a start or probe wait for the unfencing of its node if the resource requires
    /// unfencing. Unfencing devices wait too, because many cannot query a disk without access to
    /// it.
    pub(crate) fn order_after_unfencing(&mut self, action: ActIx, flags: u32) {
        let (Some(rsc), Some(node)) = (self.actions[action].rsc, self.actions[action].node) else {
            return;
        };
        if self.rscs[rsc].requires != Requires::Unfencing && !self.provides_unfencing(rsc) {
            return;
        }
        let unfence = self.ensure_unfence_action(node);
        self.add_edge(unfence, action, flags);
        if self.is_unfenced(node) {
            return;
        }
        // The node has never been unfenced, so unfencing is required and restarts its resources.
        let reason =
            format!("required by {} {}", self.rscs[rsc].id, self.actions[action].task.as_str());
        let a = &mut self.actions[unfence];
        a.optional = false;
        a.reason.get_or_insert(reason);
    }

    /// Required unfencing forces the stop of a resource with `requires=unfencing`.
    pub(super) fn order_stop_before_unfencing(&mut self, stop: ActIx) {
        let (Some(rsc), Some(node)) = (self.actions[stop].rsc, self.actions[stop].node) else {
            return;
        };
        if self.rscs[rsc].requires == Requires::Unfencing {
            let unfence = self.ensure_unfence_action(node);
            self.add_edge(stop, unfence, flag::THEN_IMPLIES_FIRST);
        }
    }

    /// Orders stop, unfencing and start on every node that the resource is allowed on.
    pub(super) fn add_unfencing_orderings(&mut self, rsc: RscIx) {
        if self.rscs[rsc].requires != Requires::Unfencing
            || self.rscs[rsc].kind != ResourceKind::Primitive
        {
            return;
        }
        for node in self.nodes.keys() {
            if !self.placement[rsc].scores[node.0 as usize].is_allowed {
                continue;
            }
            let unfence = self.ensure_unfence_action(node);
            self.add_order(
                OrderEndpoint::Operation(rsc, Task::Stop, 0),
                OrderEndpoint::Action(unfence),
                flag::ORDERED | flag::ONLY_ON_SAME_NODE,
            );
            self.add_order(
                OrderEndpoint::Action(unfence),
                OrderEndpoint::Operation(rsc, Task::Start, 0),
                flag::FIRST_IMPLIES_SAME_NODE_THEN | flag::ONLY_ON_SAME_NODE,
            );
        }
    }

    /// Makes the unfencing of `node` required, because `device` runs there with an old definition.
    /// For each other node, its own `#digests-all` decides.
    pub(super) fn require_unfencing(&mut self, device: RscIx, node: NodeIx, reason: &str) {
        if !self.unfencing_enabled
            || !self.rscs[device].is_fence_device
            || !self.status.is_online_and_clean(node)
            || self.status[node].shutting_down
        {
            return;
        }
        let unfence = self.ensure_unfence_action(node);
        let a = &mut self.actions[unfence];
        a.optional = false;
        a.reason.get_or_insert_with(|| reason.to_owned());
    }

    pub(crate) fn is_unfencing(&self, action: ActIx) -> bool {
        let node = self.actions[action].node;
        node.is_some_and(|node| self.unfence_actions.get(&node) == Some(&action))
    }
}
