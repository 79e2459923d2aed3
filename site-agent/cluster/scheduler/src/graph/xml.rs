//! Serializes the transition graph in Pacemaker's XML format.

use std::fmt::Write as _;

use tierce_cib::xml::{escaped, is_valid_name};

use super::TransitionGraph;
use crate::action::{Action, Task};
use crate::actions::Transition;
use crate::arena::{ActIx, ArenaKey};
use crate::model::{NodeKind, ResourceKind};

impl<'a> Transition<'a> {
    pub(crate) fn render_graph_xml(&self, graph: &TransitionGraph) -> String {
        let mut out = String::new();
        let delay = self.options.configured_values.get("cluster-delay").unwrap_or("60s");
        let fencing_timeout = self
            .options
            .configured_values
            .get("fencing-timeout")
            .or_else(|| self.options.configured_values.get("stonith-timeout"))
            .unwrap_or("60s");
        let failed_start_offset = if self.options.start_failure_fatal { "INFINITY" } else { "1" };
        let _ = write!(
            out,
            "<transition_graph cluster-delay=\"{}\" fencing-timeout=\"{}\" \
             failed-stop-offset=\"INFINITY\" failed-start-offset=\"{failed_start_offset}\" \
             transition_id=\"1\"",
            escaped(delay),
            escaped(fencing_timeout)
        );
        if let Some(next) = self.recheck_at.get() {
            let _ = write!(out, " recheck-by=\"{next}\"");
        }
        out.push_str(">\n");
        for (i, synapse) in graph.synapses.iter().enumerate() {
            let _ = writeln!(out, "  <synapse id=\"{i}\">\n    <action_set>");
            self.write_action(&mut out, synapse.action, true);
            out.push_str("    </action_set>\n");
            if synapse.inputs.is_empty() {
                out.push_str("    <inputs/>\n");
            } else {
                out.push_str("    <inputs>\n");
                for input in &synapse.inputs {
                    out.push_str("      <trigger>\n");
                    self.write_action(&mut out, *input, false);
                    out.push_str("      </trigger>\n");
                }
                out.push_str("    </inputs>\n");
            }
            out.push_str("  </synapse>\n");
        }
        out.push_str("</transition_graph>\n");
        out
    }

    fn action_element_name(action: &Action<'a>) -> &'static str {
        if action.pseudo {
            "pseudo_event"
        } else {
            match action.task {
                Task::Fence | Task::Shutdown | Task::ClearFailcount | Task::ForgetHistory => {
                    "crm_event"
                }
                _ => "rsc_op",
            }
        }
    }

    fn write_action(&self, out: &mut String, ix: ActIx, with_details: bool) {
        let action = &self.actions[ix];
        let name = Self::action_element_name(action);
        let key = self.history_operation_key(action);
        let task = match action.task {
            Task::Pseudo => action.key.as_ref(),
            other => other.as_str(),
        };
        let _ = write!(
            out,
            "        <{name} id=\"{}\" operation=\"{}\" operation_key=\"{}\"",
            ix.position() + 1,
            escaped(task),
            escaped(&key)
        );
        if action.task == Task::ForgetHistory {
            out.push_str(" mode=\"cib\"");
        }
        if let Some((locked_node, since)) =
            action.rsc.and_then(|resource| self.constraints[resource].shutdown_lock)
            && action.task == Task::Stop
            && action.node == Some(locked_node)
        {
            let _ = write!(out, " shutdown-lock=\"{since}\"");
        }
        if key != action.key {
            let _ = write!(out, " internal_operation_key=\"{}\"", escaped(&action.key));
        }
        let has_node = !action.pseudo || action.task == Task::Fence;
        if has_node && let Some(node) = action.node {
            let n = &self.nodes[node];
            let _ = write!(
                out,
                " on_node=\"{}\" on_node_uuid=\"{}\"",
                escaped(&n.name),
                escaped(&n.id)
            );
            if n.is_remote_or_guest()
                && let Some(router) = self.router_node(ix)
            {
                let _ = write!(out, " router_node=\"{}\"", escaped(&self.nodes[router].name));
            }
        }
        if !with_details {
            out.push_str("/>\n");
            return;
        }
        out.push_str(">\n");
        self.write_primitive(out, action);
        self.write_attributes(out, action);
        self.write_downed_nodes(out, action);
        let _ = writeln!(out, "        </{name}>");
    }

    /// History omits the instance number of an anonymous clone from the operation key.
    fn history_operation_key(&self, action: &Action<'a>) -> String {
        let Some(rsc) = action.rsc else { return action.key.to_string() };
        let resource = &self.rscs[rsc];
        if action.pseudo
            || resource.kind != ResourceKind::Primitive
            || !self.is_in_anonymous_clone(rsc)
            || action.task == Task::Notify
        {
            return action.key.to_string();
        }
        match action.key.strip_prefix(resource.id.as_str()) {
            Some(rest) => format!("{}{rest}", resource.base_id),
            None => action.key.to_string(),
        }
    }

    /// The cluster node that relays an action to a remote node.
    fn router_node(&self, ix: ActIx) -> Option<crate::arena::NodeIx> {
        let connection = self.nodes[self.actions[ix].node?].connection?;
        let c = &self.rscs[connection];
        self.placement[connection].assigned_node.or(c.running_on.first().copied())
    }

    fn write_primitive(&self, out: &mut String, action: &Action<'a>) {
        let Some(rsc) = action.rsc else { return };
        let resource = &self.rscs[rsc];
        if action.pseudo || resource.kind != ResourceKind::Primitive {
            return;
        }
        let _ = write!(out, "          <primitive");
        if self.is_in_anonymous_clone(rsc) {
            let _ = write!(
                out,
                " id=\"{}\" long-id=\"{}\"",
                escaped(resource.base_id),
                escaped(&resource.id)
            );
        } else {
            let _ = write!(out, " id=\"{}\"", escaped(&resource.id));
        }
        let _ = write!(out, " class=\"{}\"", escaped(resource.class));
        if !resource.provider.is_empty() {
            let _ = write!(out, " provider=\"{}\"", escaped(resource.provider));
        }
        let _ = writeln!(out, " type=\"{}\"/>", escaped(resource.agent));
    }

    /// Returns the agent parameters and `CRM_meta_*` attributes, sorted by name.
    pub(crate) fn action_attributes(&self, action: &Action<'a>) -> Vec<(String, String)> {
        let mut attrs: Vec<(String, String)> = Vec::new();
        let mut add = |k: &str, v: String| attrs.push((format!("CRM_meta_{k}"), v));
        if (!action.pseudo || action.task == Task::Fence)
            && let Some(node) = action.node
        {
            add("on_node", self.nodes[node].name.to_string());
            add("on_node_uuid", self.nodes[node].id.to_string());
        }
        for (k, v) in &action.meta {
            add(k, v.clone());
        }
        if let Some(rc) = action.target_rc {
            add("op_target_rc", rc.to_string());
        }
        if let Some(rsc) = action.rsc {
            if action.interval_ms > 0 {
                add("interval", action.interval_ms.to_string());
            }
            if let Some(clone) =
                self.enclosing_clone(rsc).filter(|_| self.rscs[rsc].kind != ResourceKind::Group)
            {
                let c = &self.rscs[clone];
                if let Some(n) = self.rscs[rsc].instance_number {
                    add("clone", n.to_string());
                }
                add("clone_max", c.clone_max.to_string());
                add("clone_node_max", c.clone_node_max.to_string());
                add("globally_unique", c.globally_unique.to_string());
                add("notify", c.notify.to_string());
                if c.promotable {
                    for prefix in ["promoted", "master"] {
                        add(&format!("{prefix}_max"), c.promoted_max.to_string());
                        add(&format!("{prefix}_node_max"), c.promoted_node_max.to_string());
                    }
                }
            }
            if let Some(options) = self.action_op_options(action) {
                add("timeout", options.timeout_ms.to_string());
                if options.xml.is_some() {
                    add("name", action.task.as_str().to_owned());
                }
            }
        }
        if let Some(rsc) = action.rsc
            && !action.pseudo
            && self.rscs[rsc].kind == ResourceKind::Primitive
            && !matches!(action.task, Task::ClearFailcount | Task::ForgetHistory)
        {
            attrs.extend(self.agent_parameters(rsc, action.node));
            attrs.extend(self.op_parameters(rsc, action.task.as_str(), action.interval_ms));
        }
        // Parameters become XML attributes, so those with invalid names must be dropped.
        attrs.retain(|(name, _)| is_valid_name(name));
        attrs.sort();
        attrs.dedup_by(|x, y| x.0 == y.0);
        attrs
    }

    fn write_attributes(&self, out: &mut String, action: &Action<'a>) {
        let attrs = self.action_attributes(action);
        out.push_str("          <attributes");
        for (k, v) in attrs {
            let _ = write!(out, " {k}=\"{}\"", escaped(&v));
        }
        out.push_str("/>\n");
    }

    fn write_downed_nodes(&self, out: &mut String, action: &Action<'a>) {
        let Some(node) = action.node else { return };
        let n = &self.nodes[node];
        let off = action.task == Task::Fence
            && !action.meta.iter().any(|(k, v)| k == "stonith_action" && v == "on");
        let stops_remote = action.task == Task::Stop
            && action.rsc.is_some_and(|resource| self.rscs[resource].remote_node.is_some())
            && !action.pseudo;
        if off && n.kind != NodeKind::Guest || action.task == Task::Shutdown {
            let _ = writeln!(
                out,
                "          <downed>\n            <node id=\"{}\"/>\n          </downed>",
                escaped(&n.id)
            );
        } else if stops_remote
            && let Some(remote) = action.rsc.and_then(|resource| self.rscs[resource].remote_node)
        {
            let _ = writeln!(
                out,
                "          <downed>\n            <node id=\"{}\"/>\n          </downed>",
                escaped(&self.nodes[remote].id)
            );
        }
    }
}
