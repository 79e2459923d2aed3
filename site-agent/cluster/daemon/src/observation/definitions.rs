//! Lists the resources that depend on each ticket, so that the sites can compare them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tierce_cib::ids::IdIndex;
use tierce_cib::nvset::NvPairs;
use tierce_cib::rules::RuleContext;
use tierce_cib::views::resources::Resource;
use tierce_cib::views::ticket_deps::{resources_with_meta_attribute, ticket_dependencies};
use tierce_cib::xml::Document;

/// Keyed by ticket name. A ticket without resources has no entry.
pub type DefinitionsByTicket = BTreeMap<String, Vec<ResourceDefinition>>;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceDefinition {
    pub id: String,
    /// Such as `ocf:heartbeat:Dummy` or `lsb:nginx`.
    pub agent: String,
    /// Lacks the values that apply only to some nodes.
    pub params: BTreeMap<String, String>,
    pub is_disabled: bool,
}

/// Hides the parameters, which may hold passwords.
impl std::fmt::Debug for ResourceDefinition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({})", self.id, self.agent)
    }
}

pub fn resource_definitions_by_ticket(doc: &Document) -> DefinitionsByTicket {
    let ids = IdIndex::new(doc);
    let disabled =
        resources_with_meta_attribute(doc, "target-role", |r| r.eq_ignore_ascii_case("stopped"));
    let read_definition = |id: &str| {
        let element = ids.get_by_element_name_and_id("primitive", id)?;
        let resource = Resource::from_element(element, &ids)?;
        let inherited = std::iter::successors(element.parent(), |element| element.parent());
        let (mut params, context) = (NvPairs::default(), RuleContext::default());
        params.merge_sets(resource.attribute_sets("instance_attributes"), &ids, &context);
        for parent in inherited {
            params.merge_sets(parent.children_named("instance_attributes"), &ids, &context);
        }
        Some(ResourceDefinition {
            id: id.to_owned(),
            agent: resource.full_agent_name()?,
            params: params.iter().map(|(name, value)| (name.into(), value.into())).collect(),
            is_disabled: disabled.contains(id),
        })
    };
    let mut by_ticket = DefinitionsByTicket::new();
    for (id, dependency) in ticket_dependencies(doc) {
        for ticket in dependency.loss_effect_by_ticket.keys() {
            by_ticket.entry((*ticket).to_owned()).or_default().extend(read_definition(id));
        }
    }
    by_ticket
}
