//! Unpacks the nodes. Cluster nodes come from the `nodes` section, and remote and guest nodes from
//! their connection resources.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};

use tierce_cib::nvset::NvPairs;
use tierce_cib::values;
use tierce_cib::xml::Element;

use crate::Error;
use crate::arena::NodeIx;
use crate::implied;
use crate::model::{Node, NodeHealth, NodeKind};
use crate::status::NodeStatus;
use crate::unpack::UnpackedCluster;

impl<'a> Node<'a> {
    pub(crate) fn new(id: Cow<'a, str>, name: Cow<'a, str>, kind: NodeKind) -> Self {
        Self {
            id,
            name,
            kind,
            in_membership: false,
            is_unseen: true,
            is_join_pending: false,
            expected_up: false,
            standby: false,
            standby_on_fail: false,
            maintenance: false,
            is_dc: false,
            health: NodeHealth::Green,
            discovery_enabled: true,
            connection: None,
            is_bundle_node: false,
            was_fenced: false,
            is_connection_removed: false,
            is_configured: false,
            attributes: HashMap::new(),
            utilization: HashMap::new(),
            active_resources: Vec::new(),
            fencing_priority: 0,
            priority_fencing_delay_applies: false,
            fail_counts: Vec::new(),
        }
    }

    pub(crate) fn is_remote_or_guest(&self) -> bool {
        self.kind != NodeKind::Member
    }
}

impl<'a> UnpackedCluster<'a> {
    pub(super) fn unpack_nodes(&mut self, configuration: Option<Element<'a>>) -> Result<(), Error> {
        let mut nodes: Vec<(Node<'a>, Option<Element<'a>>)> = Vec::new();
        let section = configuration.and_then(|c| c.child("nodes"));
        for xml in section.iter().flat_map(|n| n.children_named("node")) {
            let Some(id) = xml.id() else { continue };
            let Some(name) = xml.attr("uname") else {
                return Err(Error::InvalidConfig {
                    reason: "a node has no uname".into(),
                    location: format!("node id={id}"),
                });
            };
            let kind = match xml.attr("type") {
                None | Some("member") => NodeKind::Member,
                Some("remote") => NodeKind::Remote,
                Some(_) => continue,
            };
            nodes.push((Node::new(id.into(), name.into(), kind), Some(xml)));
        }
        if let Some(resources) = configuration.and_then(|c| c.child("resources")) {
            for RemoteNodeConfig { name, kind, in_bundle } in configured_remote_nodes(resources) {
                if let Some((node, _)) = nodes.iter_mut().find(|(n, _)| n.name == name) {
                    node.kind = kind;
                    node.is_bundle_node = in_bundle;
                } else {
                    let mut node = Node::new(name.into(), name.into(), kind);
                    node.is_bundle_node = in_bundle;
                    nodes.push((node, None));
                }
            }
        }
        for (name, kind) in self.removed_remote_nodes(configuration) {
            if nodes.iter().all(|(n, _)| n.name != name) {
                let mut node = Node::new(name.into(), name.into(), kind);
                node.is_connection_removed = true;
                nodes.push((node, None));
            }
        }
        nodes.sort_by(|a, b| natural_cmp(&a.0.name, &b.0.name));
        for (node, xml) in nodes {
            self.add_node(node, xml);
        }
        Ok(())
    }

    /// Finds the nodes whose connection has history but is no longer configured.
    fn removed_remote_nodes(&self, configuration: Option<Element<'a>>) -> Vec<(&'a str, NodeKind)> {
        let status = self.doc.root().child("status");
        let resources = configuration.and_then(|c| c.child("resources"));
        let configured: HashSet<&str> =
            resources.iter().flat_map(|r| r.descendants()).filter_map(Element::id).collect();
        let mut nodes: Vec<(&'a str, NodeKind)> = Vec::new();
        for element in status
            .iter()
            .flat_map(|s| s.children_named("node_state"))
            .flat_map(|s| s.children_named("lrm"))
            .flat_map(|l| l.children_named("lrm_resources"))
            .flat_map(|l| l.children_named("lrm_resource"))
        {
            let has_attr = |name: &str, value: &str| element.attr(name) == Some(value);
            let remote = has_attr("class", "ocf")
                && has_attr("provider", "pacemaker")
                && has_attr("type", "remote");
            let Some(id) = element.id().filter(|id| remote && !configured.contains(id)) else {
                continue;
            };
            let kind = if element.attr("container").is_some() {
                NodeKind::Guest
            } else {
                NodeKind::Remote
            };
            if nodes.iter().all(|(name, _)| *name != id) {
                nodes.push((id, kind));
            }
        }
        nodes
    }

    fn add_node(&mut self, mut node: Node<'a>, xml: Option<Element<'a>>) {
        let unseen_unclean = self.options.fencing_enabled && self.options.startup_fencing;
        let unclean = unseen_unclean && node.kind == NodeKind::Member;
        if self.node_by_name.contains_key(node.name.as_ref()) {
            return;
        }
        let dc = self.doc.root().attr("dc-uuid");
        node.is_configured = xml.is_some();
        node.is_dc = dc == Some(node.id.as_ref());
        self.add_builtin_attributes(&mut node);
        if let Some(xml) = xml {
            let context = self.rule_context();
            for (name, value) in
                NvPairs::from_element(xml, "instance_attributes", &self.id_index, &context).iter()
            {
                node.attributes.entry(name).or_insert(Cow::Borrowed(value));
            }
            for (name, value) in
                NvPairs::from_element(xml, "utilization", &self.id_index, &context).iter()
            {
                node.utilization.insert(name, values::parse_leading_integer(value).unwrap_or(0));
            }
        }
        let site =
            node.attributes.get("site-name").or_else(|| node.attributes.get("#cluster-name"));
        if let Some(site) = site.cloned() {
            node.attributes.insert("#site-name", site);
        }
        let (name, id) = (node.name.to_string(), node.id.to_string());
        let ix = self.nodes.push(node);
        self.status.nodes.push(NodeStatus { unclean, ..NodeStatus::default() });
        if self.nodes[ix].is_dc {
            self.coordinator = Some(ix);
        }
        self.node_by_name.insert(name, ix);
        self.node_by_id.insert(id, ix);
    }

    fn add_builtin_attributes(&self, node: &mut Node<'a>) {
        let kind = match node.kind {
            NodeKind::Member => "cluster",
            NodeKind::Remote => "remote",
            NodeKind::Guest => "container",
        };
        let mut set = |k: &'a str, v: Cow<'a, str>| node.attributes.insert(k, v);
        set("#uname", node.name.clone());
        set("#id", node.id.clone());
        set("#kind", kind.into());
        set("#is_dc", if node.is_dc { "true" } else { "false" }.into());
        if let Some(name) = self.options.configured_values.get("cluster-name") {
            set("#cluster-name", Cow::Borrowed(name));
        }
    }

    pub(super) fn is_node_attribute_true(&self, node: NodeIx, name: &str) -> bool {
        values::is_true(self.node_attribute(node, name))
    }
}

struct RemoteNodeConfig<'a> {
    name: &'a str,
    kind: NodeKind,
    in_bundle: bool,
}

/// Each `ocf:pacemaker:remote` primitive defines a node with the same name.
fn configured_remote_nodes(resources: Element<'_>) -> Vec<RemoteNodeConfig<'_>> {
    let templates: HashMap<&str, Element<'_>> =
        resources.children_named("template").filter_map(|t| Some((t.id()?, t))).collect();
    let mut nodes = Vec::new();
    for element in resources.descendants().filter(|element| element.name() == "primitive") {
        let Some(id) = element.id() else { continue };
        let template = element.attr("template").and_then(|t| templates.get(t).copied());
        let has_attr = |name: &str, value: &str| {
            element.attr(name).or_else(|| template.and_then(|t| t.attr(name))) == Some(value)
        };
        if !(has_attr("class", "ocf")
            && has_attr("provider", "pacemaker")
            && has_attr("type", "remote"))
        {
            continue;
        }
        let guest = implied::direct_meta_attribute(element, "container").is_some();
        let kind = if guest { NodeKind::Guest } else { NodeKind::Remote };
        let in_bundle = element.parent().is_some_and(|p| p.name() == implied::REPLICA_ELEMENT);
        nodes.push(RemoteNodeConfig { name: id, kind, in_bundle });
    }
    nodes
}

/// Compares runs of digits numerically and ignores ASCII case, so `node2` sorts before `Node10`.
pub(crate) fn natural_cmp(left: &str, right: &str) -> Ordering {
    let (mut left, mut right) = (left.as_bytes(), right.as_bytes());
    loop {
        let order = match (left.first(), right.first()) {
            (None, None) => return Ordering::Equal,
            (None, Some(_)) => return Ordering::Less,
            (Some(_), None) => return Ordering::Greater,
            (Some(left_byte), Some(right_byte))
                if left_byte.is_ascii_digit() && right_byte.is_ascii_digit() =>
            {
                let (number, rest) = split_leading_number(left);
                let (number2, rest2) = split_leading_number(right);
                (left, right) = (rest, rest2);
                number.len().cmp(&number2.len()).then_with(|| number.cmp(number2))
            }
            (Some(left_byte), Some(right_byte)) => {
                let order = left_byte.to_ascii_lowercase().cmp(&right_byte.to_ascii_lowercase());
                (left, right) = (&left[1..], &right[1..]);
                order
            }
        };
        if order != Ordering::Equal {
            return order;
        }
    }
}

/// Returns the leading digits without leading zeros, and the rest of `text`.
fn split_leading_number(text: &[u8]) -> (&[u8], &[u8]) {
    let end = text.iter().position(|b| !b.is_ascii_digit()).unwrap_or(text.len());
    let start = text[..end].iter().position(|b| *b != b'0').unwrap_or(end);
    (&text[start..end], &text[end..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn natural_order_compares_numbers_and_ignores_case() {
        let mut names = vec!["node10", "node2", "Node1"];
        names.sort_by(|a, b| natural_cmp(a, b));
        assert_eq!(names, ["Node1", "node2", "node10"]);
    }
}
