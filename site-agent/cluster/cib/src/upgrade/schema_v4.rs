//! Translates the features that schema 4.0 has removed.
//!
//! New elements get the same ids as with `cibadmin --upgrade`. Unlike that command, this module
//! keeps the score of a location constraint that has a lifetime. Without its score, the constraint
//! would have no effect.

use super::{UpgradedCib, add_nvpair, configuration_section, dropped_setting_warning};
use crate::ids::IdIndex;
use crate::xml::{Document, Element, NodeId};

const GENERATED_ID_PREFIX: &str = "pcmk__3_10_upgrade";

/// Each entry has an option's old name and its new name, or `None` if the option was removed.
const OBSOLETE_OPTIONS: &[(&str, Option<&str>)] = &[
    ("crmd-finalization-timeout", Some("join-finalization-timeout")),
    ("crmd-integration-timeout", Some("join-integration-timeout")),
    ("crmd-transition-delay", Some("transition-delay")),
    ("remove-after-stop", None),
];

/// Translates a configuration of schema 3. A construct that this module does not handle is left
/// unchanged, even if schema 4.0 rejects it.
pub fn upgrade_to_v4(old: &Document) -> UpgradedCib {
    let mut translator =
        V4Translator { ids: IdIndex::new(old), doc: old.clone(), warnings: Vec::new() };
    for element in configuration_section(old).into_iter().flat_map(Element::descendants) {
        match element.name() {
            "master" => translator.convert_master_to_clone(element),
            "rsc_location" => translator.translate_location(element),
            "rsc_colocation" | "rsc_order" => translator.drop_lifetime(element),
            "nvpair" => translator.translate_nvpair(element),
            "node" if element.attr("type") == Some("ping") => {
                translator.convert_ping_node_to_banned_member(element);
            }
            "date_spec" | "duration" => drop(translator.doc.remove_attr(element.node_id(), "moon")),
            _ if element.attr("masters").is_some() => {
                translator.doc.remove_attr(element.node_id(), "masters");
                let promoted_max = element.attr("masters").unwrap_or_default();
                translator.doc.set_attr(element.node_id(), "promoted-max", promoted_max);
            }
            _ => {}
        }
    }
    UpgradedCib { doc: translator.doc, warnings: translator.warnings }
}

struct V4Translator<'a> {
    ids: IdIndex<'a>,
    doc: Document,
    warnings: Vec<crate::schema::Problem>,
}

impl<'a> V4Translator<'a> {
    /// Inserts an element called `name` before `old`, with the same attributes. The caller removes
    /// `old`.
    fn insert_replacement_element(&mut self, old: Element<'a>, name: &str) -> Option<NodeId> {
        // Look the parent up in the new document, because it may have been replaced already.
        let parent = self.doc.element(old.node_id()).parent()?.node_id();
        let new = self.doc.insert_element(parent, Some(old.node_id()), name);
        for (name, value) in old.attrs() {
            self.doc.set_attr(new, name, value);
        }
        Some(new)
    }

    fn convert_master_to_clone(&mut self, master: Element<'a>) {
        let Some(clone) = self.insert_replacement_element(master, "clone") else { return };
        let id = master.id().unwrap_or_default();
        let set = self.doc.append_element(clone, "meta_attributes");
        let name = format!("{GENERATED_ID_PREFIX}-promotable-legacy-{id}-meta_attributes");
        self.doc.set_attr(set, "id", &name);
        self.doc.set_attr(set, "score", "INFINITY");
        add_nvpair(&mut self.doc, set, &format!("{name}-promotable"), "promotable", "true");
        for child in master.child_nodes() {
            self.doc.move_node(child.node_id(), clone, None);
        }
        self.doc.remove(master.node_id());
    }

    fn translate_nvpair(&mut self, pair: Element<'a>) {
        let Some(set) = pair.parent() else { return };
        let name = pair.attr("name").unwrap_or_default();
        let is_in_operation = set.parent().is_some_and(|parent| parent.name() == "op");
        let new_name = match (set.name(), name) {
            ("cluster_property_set", "stonith-action")
                if pair.attr("value") == Some("poweroff") =>
            {
                return self.doc.set_attr(pair.node_id(), "value", "off");
            }
            ("cluster_property_set", _) => {
                let Some((_, new_name)) = OBSOLETE_OPTIONS.iter().find(|(old, _)| *old == name)
                else {
                    return;
                };
                *new_name
            }
            ("meta_attributes", "restart-type") if !is_in_operation => None,
            ("meta_attributes", "can_fail" | "role_after_failure") if is_in_operation => None,
            _ => return,
        };
        match new_name {
            Some(new_name) => self.doc.set_attr(pair.node_id(), "name", new_name),
            None => self.doc.remove(pair.node_id()),
        }
    }

    /// Schema 4.0 has no node type `ping`. A member that is banned for all resources has the same
    /// effect.
    fn convert_ping_node_to_banned_member(&mut self, node: Element<'a>) {
        self.doc.set_attr(node.node_id(), "type", "member");
        let section =
            configuration_section(node.document()).and_then(|part| part.child("constraints"));
        let Some(section) = section else { return };
        let ban = self.doc.append_element(section.node_id(), "rsc_location");
        let name = node.attr("uname").unwrap_or_default();
        for (attribute, value) in [
            ("id", &*format!("{GENERATED_ID_PREFIX}-ping-node-ban-{name}")),
            ("rsc-pattern", ".*"),
            ("node", name),
            ("score", "-INFINITY"),
            ("resource-discovery", "never"),
        ] {
            self.doc.set_attr(ban, attribute, value);
        }
    }

    /// Schema 4.0 allows no lifetime on an order or colocation constraint.
    fn drop_lifetime(&mut self, constraint: Element<'a>) {
        if let Some(lifetime) = constraint.child("lifetime") {
            self.doc.remove(lifetime.node_id());
            let message = "the lifetime is dropped: the constraint now always applies".to_owned();
            self.warnings.push(dropped_setting_warning(
                constraint,
                message,
                "remove the constraint when it should end",
            ));
        }
    }

    /// Schema 4.0 allows one rule per location and no lifetime. Each rule therefore gets its own
    /// constraint, combined with the lifetime by "and".
    fn translate_location(&mut self, old: Element<'a>) {
        let rules: Vec<Element<'a>> = old.children_named("rule").collect();
        let lifetime = old.child("lifetime");
        if rules.len() < 2 && lifetime.is_none() {
            return;
        }
        for n in 0..rules.len().max(1) {
            let Some(new) = self.insert_replacement_element(old, "rsc_location") else { return };
            let mut id = old.id().unwrap_or_default().to_owned();
            if rules.len() > 1 {
                id = format!("{GENERATED_ID_PREFIX}-{id}-{}", n + 1);
                self.doc.set_attr(new, "id", &id);
            }
            for set in old.children_named("resource_set") {
                self.move_or_add_id_ref(set, new, n == 0);
            }
            let Some(lifetime) = lifetime else {
                self.move_or_add_id_ref(rules[n], new, true);
                continue;
            };
            let and_rule = self.create_rule(
                new,
                &format!("{GENERATED_ID_PREFIX}-{id}-lifetime-and-rule"),
                "and",
            );
            match rules.get(n) {
                Some(rule) => {
                    let resolved = self.ids.resolve_ref(*rule).unwrap_or(*rule);
                    for name in ["score", "score-attribute", "role"] {
                        if let Some(value) = resolved.attr(name) {
                            self.doc.set_attr(and_rule, name, value);
                        }
                    }
                    self.move_or_add_id_ref(*rule, and_rule, true);
                }
                None => self.convert_node_score_to_rule(old, &id, new, and_rule),
            }
            let lifetime_rules: Vec<Element<'a>> = lifetime.children_named("rule").collect();
            let lifetime_parent = if lifetime_rules.len() > 1 {
                self.create_rule(
                    and_rule,
                    &format!("{GENERATED_ID_PREFIX}-{id}-lifetime-or-rule"),
                    "or",
                )
            } else {
                and_rule
            };
            for lifetime_rule in lifetime_rules {
                self.move_or_add_id_ref(lifetime_rule, lifetime_parent, n == 0);
            }
        }
        self.doc.remove(old.node_id());
    }

    /// Replaces a location's `node` and `score` attributes with an equivalent `#uname` rule.
    fn convert_node_score_to_rule(
        &mut self,
        old: Element<'a>,
        id: &str,
        new: NodeId,
        and_rule: NodeId,
    ) {
        let name = format!("{GENERATED_ID_PREFIX}-{id}-node-score-rule");
        let rule = self.create_rule(and_rule, &name, "and");
        self.doc.set_attr(and_rule, "score", old.attr("score").unwrap_or("INFINITY"));
        let expression = self.doc.append_element(rule, "expression");
        for (attribute, value) in [
            ("id", &*format!("{name}-expr")),
            ("attribute", "#uname"),
            ("operation", "eq"),
            ("value", old.attr("node").unwrap_or_default()),
        ] {
            self.doc.set_attr(expression, attribute, value);
        }
        self.doc.remove_attr(new, "node");
        self.doc.remove_attr(new, "score");
    }

    fn create_rule(&mut self, parent: NodeId, id: &str, operation: &str) -> NodeId {
        let rule = self.doc.append_element(parent, "rule");
        self.doc.set_attr(rule, "id", id);
        self.doc.set_attr(rule, "boolean-op", operation);
        rule
    }

    /// Moves `element` under `parent` on its first use. Later uses get an `id-ref` to it, because a
    /// copy would repeat its id.
    fn move_or_add_id_ref(&mut self, element: Element<'a>, parent: NodeId, is_first_use: bool) {
        if is_first_use {
            return self.doc.move_node(element.node_id(), parent, None);
        }
        let reference = self.doc.append_element(parent, element.name());
        let id = element.attr("id-ref").or(element.id()).unwrap_or_default();
        self.doc.set_attr(reference, "id-ref", id);
    }
}
