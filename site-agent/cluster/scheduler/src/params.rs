//! Resource parameters per node, and the digests that detect changes to them.
//!
//! A digest is the MD5 of an XML element whose attributes are the parameters, sorted by name. The
//! digest of a recurring operation also covers its timeout.

use std::collections::BTreeMap;

use tierce_cib::canonical::parameters_digest;
use tierce_cib::nvset::NvPairs;
use tierce_cib::rules::RuleContext;
use tierce_cib::views::resources::attribute_sets;

use crate::arena::{NodeIx, RscIx};
use crate::facts::Facts;

pub(crate) type Params = BTreeMap<String, String>;

impl<'a> Facts<'a> {
    /// The parameters that an agent gets. `host` is the node that placement chose for the
    /// container of the resource, if it has chosen one.
    pub(crate) fn agent_parameters(
        &self,
        rsc: RscIx,
        node: Option<NodeIx>,
        host: Option<NodeIx>,
    ) -> Params {
        let mut params = to_params(&self.parameter_pairs(rsc, node));
        if let Some(container) = self.rscs[rsc].container
            && params.get("addr").is_some_and(|a| a == "#uname")
        {
            // A container without its own address is reached through its host.
            let c = &self.rscs[container];
            if let Some(host) = host.or(c.running_on.first().copied()) {
                params.insert("addr".to_owned(), self.nodes[host].name.to_string());
            }
        }
        params
    }

    fn parameter_pairs(&self, rsc: RscIx, node: Option<NodeIx>) -> NvPairs<'a> {
        let r = &self.rscs[rsc];
        let lookup = |name: &str| node.and_then(|n| self.node_attribute(n, name));
        let context = RuleContext {
            node_attributes: Some(&lookup),
            agent: Some(r.agent_spec()),
            ..self.rule_context()
        };
        let mut pairs = NvPairs::default();
        pairs.merge_sets(
            attribute_sets(r.xml, r.template, "instance_attributes"),
            &self.id_index,
            &context,
        );
        let mut ancestor = r.parent;
        while let Some(parent) = ancestor {
            let sets = self.rscs[parent].xml.children_named("instance_attributes");
            pairs.merge_sets(sets, &self.id_index, &context);
            ancestor = self.rscs[parent].parent;
        }
        pairs
    }

    pub(crate) fn parameter_value(&self, rsc: RscIx, node: NodeIx, name: &str) -> Option<&'a str> {
        self.parameter_pairs(rsc, Some(node)).get(name)
    }

    /// Returns the `instance_attributes` of the `op` element, even if the operation is disabled.
    pub(crate) fn op_parameters(&self, rsc: RscIx, task: &str, interval: u64) -> Params {
        let op = self.find_op_config(rsc, task, interval, true);
        op.map_or_else(Params::new, |op| {
            to_params(&NvPairs::from_element(
                op.xml,
                "instance_attributes",
                &self.id_index,
                &self.rule_context(),
            ))
        })
    }

    /// Returns the input of an operation's digest. `host` is as for `agent_parameters`.
    pub(crate) fn parameters_for_digest(
        &self,
        rsc: RscIx,
        node: NodeIx,
        task: &str,
        interval: u64,
        host: Option<NodeIx>,
    ) -> Params {
        let mut params = self.agent_parameters(rsc, Some(node), host);
        params.extend(self.op_parameters(rsc, task, interval));
        params.retain(|name, _| is_agent_parameter(name));
        if interval > 0 {
            let timeout = self.effective_op_options(rsc, task, interval).timeout_ms;
            params.insert("CRM_meta_timeout".to_owned(), timeout.to_string());
        }
        params
    }
}

fn to_params(pairs: &NvPairs<'_>) -> Params {
    pairs.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn is_agent_parameter(name: &str) -> bool {
    !name.starts_with("CRM_meta_")
        && !matches!(name, "id" | "crm_feature_set" | "op-digest" | "on_node")
}

pub(crate) fn digest(params: &Params) -> String {
    parameters_digest(params.iter().map(|(name, value)| (name.as_str(), value.as_str())))
}
