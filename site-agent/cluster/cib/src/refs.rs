//! Checks that each reference in a configuration leads to an element of the right kind.
//!
//! Pacemaker reports few of these mistakes. It ignores a constraint on a missing resource, and a
//! location with a misspelt node waits for a node that never comes. Here each is reported with its
//! line and the most similar name. A reference to an unlisted node is only a warning, because nodes
//! come and go. The rest are errors.

use crate::format;
use crate::ids::IdIndex;
use crate::schema::{Problem, ProblemKind, Severity};
use crate::xml::{Document, Element};
use std::collections::{BTreeMap, BTreeSet};

/// The kind of element that a reference must point to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReferenceTargetKind {
    /// Templates and tags also count as resources here.
    Resource,
    Template,
    AclRole,
    /// Any element with an id.
    AnyElement,
    /// Nodes are referenced by name, not by id.
    Node,
}

/// Each entry has an element name, the name of an attribute that is a reference, and the kind of
/// element that it must refer to.
const REFERENCE_ATTRIBUTES: &[(&str, &str, ReferenceTargetKind)] = &[
    ("rsc_location", "rsc", ReferenceTargetKind::Resource),
    ("rsc_location", "node", ReferenceTargetKind::Node),
    ("rsc_colocation", "rsc", ReferenceTargetKind::Resource),
    ("rsc_colocation", "with-rsc", ReferenceTargetKind::Resource),
    ("rsc_order", "first", ReferenceTargetKind::Resource),
    ("rsc_order", "then", ReferenceTargetKind::Resource),
    ("rsc_ticket", "rsc", ReferenceTargetKind::Resource),
    ("resource_ref", "id", ReferenceTargetKind::Resource),
    ("primitive", "template", ReferenceTargetKind::Template),
    ("fencing-level", "target", ReferenceTargetKind::Node),
    ("role", "id", ReferenceTargetKind::AclRole),
    ("acl_permission", "reference", ReferenceTargetKind::AnyElement),
    ("obj_ref", "id", ReferenceTargetKind::AnyElement),
];

const RESOURCE_TARGET_ELEMENTS: &[&str] =
    &["primitive", "group", "clone", "master", "bundle", "template", "tag"];

impl ReferenceTargetKind {
    fn accepts(self, element: Element<'_>) -> bool {
        match self {
            ReferenceTargetKind::Resource => RESOURCE_TARGET_ELEMENTS.contains(&element.name()),
            ReferenceTargetKind::Template => element.name() == "template",
            ReferenceTargetKind::AclRole => element.name() == "acl_role",
            ReferenceTargetKind::AnyElement | ReferenceTargetKind::Node => true,
        }
    }

    fn description(self) -> &'static str {
        match self {
            ReferenceTargetKind::Resource => "resource, template or tag",
            ReferenceTargetKind::Template => "template",
            ReferenceTargetKind::AclRole => "acl_role",
            ReferenceTargetKind::AnyElement => "element",
            ReferenceTargetKind::Node => "node",
        }
    }
}

/// Reports dangling references and references to the wrong kind of element, in document order.
pub fn check_references(doc: &Document, ids: &IdIndex<'_>) -> Vec<Problem> {
    let Some(configuration) = doc.root().child("configuration") else {
        return Vec::new();
    };
    let mut checker =
        ReferenceChecker { ids, node_names: all_node_names(configuration), problems: Vec::new() };
    for element in configuration.descendants() {
        for (name, attribute, target) in REFERENCE_ATTRIBUTES {
            if element.name() == *name
                && let Some(value) = element.attr(attribute)
            {
                checker.check_reference(element, attribute, value, *target);
            }
        }
        if let Some(value) = element.attr("id-ref") {
            checker.check_id_ref(element, value);
        }
        match element.name() {
            "fencing-level" => checker.check_fencing_level_devices(element),
            "rsc_ticket" if element.attr("ticket").is_some_and(|name| name.trim().is_empty()) => {
                checker.add_error(
                    element,
                    "its ticket has no name".to_owned(),
                    "set the ticket attribute".to_owned(),
                );
            }
            "nodes" => checker.check_duplicate_nodes(element),
            _ => {}
        }
    }
    checker.problems
}

/// Includes remote, guest and bundle nodes, which need not be listed under `nodes`.
fn all_node_names(configuration: Element<'_>) -> Vec<String> {
    let listed = configuration.descendants().filter(|element| element.name() == "node");
    let listed = listed.filter_map(|element| element.attr("uname").map(str::to_owned));
    listed.chain(remote_node_names(configuration)).collect()
}

/// Returns the names of the remote, guest and bundle nodes that the configured resources define.
pub fn remote_node_names(configuration: Element<'_>) -> Vec<String> {
    let mut names = Vec::new();
    for element in configuration.descendants() {
        match element.name() {
            "primitive" if element.attr("type") == Some("remote") => {
                names.extend(element.id().map(str::to_owned));
            }
            "nvpair" if element.attr("name") == Some("remote-node") => {
                names.extend(element.attr("value").map(str::to_owned));
            }
            "docker" | "podman" | "rkt" => {
                let bundle = element.parent().and_then(Element::id).unwrap_or("");
                // Each replica of a bundle can be a guest node named `<bundle>-<number>`.
                let count = bundle_replica_count(element);
                names.extend((0..count).map(|number| format!("{bundle}-{number}")));
            }
            _ => {}
        }
    }
    names
}

fn bundle_replica_count(container: Element<'_>) -> u32 {
    const MAX_REPLICAS: u32 = 1000;
    let number = |name: &str| container.attr(name).and_then(|text| text.trim().parse::<u32>().ok());
    let default = number("promoted-max").or_else(|| number("masters")).filter(|n| *n > 0);
    number("replicas").or(default).unwrap_or(1).min(MAX_REPLICAS)
}

struct ReferenceChecker<'i, 'a> {
    ids: &'i IdIndex<'a>,
    node_names: Vec<String>,
    problems: Vec<Problem>,
}

impl<'a> ReferenceChecker<'_, 'a> {
    fn add_error(&mut self, element: Element<'_>, message: String, hint: String) {
        self.problems.push(Problem::new(element, message, hint));
    }

    fn check_reference(
        &mut self,
        element: Element<'_>,
        attribute: &str,
        value: &str,
        target: ReferenceTargetKind,
    ) {
        if target == ReferenceTargetKind::Node {
            // Names of nodes are compared without regard to case, as Pacemaker does.
            if !self.node_names.iter().any(|node| node.eq_ignore_ascii_case(value)) {
                let message = format!("{attribute}={value:?} is not a known node");
                let suggestion =
                    format::closest_match(value, self.node_names.iter().map(String::as_str));
                let hint = suggestion.map_or_else(
                    || "a node of this name may join later".to_owned(),
                    |suggestion| format!("did you mean {suggestion}?"),
                );
                let problem = Problem::new(element, message, hint);
                self.problems.push(Problem { severity: Severity::Warning, ..problem });
            }
            return;
        }
        let candidates = self.ids.get_all(value);
        // Elements such as `resource_ref` are indexed under the id that they refer to, so skip
        // them.
        let is_valid = candidates.iter().any(|found| {
            *found != element && !id_attr_is_reference(*found) && target.accepts(*found)
        });
        if is_valid {
            return;
        }
        let other =
            candidates.iter().find(|found| **found != element && !id_attr_is_reference(**found));
        let message = match other {
            Some(other) => format!(
                "{attribute}={value:?} refers to {} on line {}; expected: {}",
                format::element_label(*other),
                other.line(),
                target.description()
            ),
            None => format!("{attribute}={value:?} is not a known {}", target.description()),
        };
        let hint = self.correction_hint(value, target);
        let kind = ProblemKind::InvalidReference(attribute.to_owned());
        self.problems.push(Problem { kind, ..Problem::new(element, message, hint) });
    }

    fn correction_hint(&self, value: &str, target: ReferenceTargetKind) -> String {
        let known = self.ids.iter().filter(|(_, found)| {
            found.iter().any(|element| !id_attr_is_reference(*element) && target.accepts(*element))
        });
        format::closest_match(value, known.map(|(id, _)| id)).map_or_else(
            || format!("there is no {} with that id", target.description()),
            |suggestion| format!("did you mean {suggestion}?"),
        )
    }

    /// An `id-ref` needs an element of the same name, and may not lead back to itself.
    fn check_id_ref(&mut self, element: Element<'_>, value: &str) {
        if self.ids.get_by_element_name_and_id(element.name(), value).is_none() {
            let message = format!("id-ref={value:?} is not a known <{}>", element.name());
            let same = self
                .ids
                .iter()
                .filter(|(_, found)| found.iter().any(|other| other.name() == element.name()));
            let hint = format::closest_match(value, same.map(|(id, _)| id)).map_or_else(
                || format!("give the id of another <{}>", element.name()),
                |suggestion| format!("did you mean {suggestion}?"),
            );
            return self.add_error(element, message, hint);
        }
        let circular = {
            let mut current_id = value;
            let mut hops = 0;
            loop {
                match self
                    .ids
                    .get_by_element_name_and_id(element.name(), current_id)
                    .and_then(|found| found.attr("id-ref"))
                {
                    Some(next) if hops < 16 => {
                        current_id = next;
                        hops += 1;
                    }
                    Some(_) => break true,
                    None => break false,
                }
            }
        };
        if circular || (element.name() == "rule" && self.rule_contains_reference(value, element)) {
            let message = format!("id-ref={value:?} leads back to itself");
            self.add_error(element, message, "refer to an element that has the content".to_owned());
        }
    }

    /// Returns `true` if the rule contains `reference`, directly or through other references.
    fn rule_contains_reference(&self, rule_id: &str, reference: Element<'_>) -> bool {
        let (mut pending, mut visited) = (vec![rule_id], BTreeSet::new());
        while let Some(id) = pending.pop() {
            let Some(rule) = self.ids.get_by_element_name_and_id("rule", id) else { continue };
            if visited.insert(id) {
                if rule.descendants().any(|nested| nested == reference) {
                    return true;
                }
                pending.extend(rule.descendants().filter_map(|nested| nested.attr("id-ref")));
            }
        }
        false
    }

    /// Each device of a `fencing-level` must be a primitive of class stonith.
    fn check_fencing_level_devices(&mut self, level: Element<'_>) {
        for device in level.attr("devices").unwrap_or("").split(',').filter(|name| !name.is_empty())
        {
            let is_fence_device = |found: &Element<'a>| {
                found.name() == "primitive" && agent_class(*found, self.ids) == Some("stonith")
            };
            if self.ids.get_all(device).iter().any(is_fence_device) {
                continue;
            }
            let message = match self.ids.get_by_element_name_and_id("primitive", device) {
                Some(_) => format!("devices: {device:?} is not a fence device (class stonith)"),
                None => format!("devices: {device:?} is not a known primitive"),
            };
            let known = self.ids.iter().filter(|(_, found)| found.iter().any(is_fence_device));
            let hint = format::closest_match(device, known.map(|(id, _)| id)).map_or_else(
                || "a level takes primitives of class stonith".to_owned(),
                |suggestion| format!("did you mean {suggestion}?"),
            );
            self.add_error(level, message, hint);
        }
    }

    /// Reports each node that has the same `id` or the same `uname` as an earlier node, ignoring
    /// case.
    fn check_duplicate_nodes(&mut self, nodes: Element<'_>) {
        for attribute in ["id", "uname"] {
            let mut seen = BTreeMap::new();
            for node in nodes.children_named("node") {
                let Some(value) = node.attr(attribute) else {
                    continue;
                };
                if let Some(first) = seen.insert(value.to_ascii_lowercase(), node.line()) {
                    let message = format!(
                        "{attribute}={value:?} is already used by the node on line {first}"
                    );
                    self.add_error(node, message, "node ids and names must be unique".to_owned());
                }
            }
        }
    }
}

/// Returns `true` if the element's `id` attribute refers to another element.
fn id_attr_is_reference(element: Element<'_>) -> bool {
    matches!(element.name(), "resource_ref" | "obj_ref" | "role")
}

/// If the primitive has a template, the template's class is used.
fn agent_class<'a>(primitive: Element<'a>, ids: &IdIndex<'a>) -> Option<&'a str> {
    let template =
        primitive.attr("template").and_then(|id| ids.get_by_element_name_and_id("template", id));
    template.unwrap_or(primitive).attr("class")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reference_problem_messages(resources: &str, rest: &str) -> Vec<String> {
        let text = format!(
            "<cib><configuration>
<nodes><node id='1' uname='alpha'/><node id='2' uname='Beta'/></nodes>
<resources>{resources}</resources>
{rest}
</configuration></cib>"
        );
        let doc = Document::parse(text).unwrap();
        check_references(&doc, &IdIndex::new(&doc)).iter().map(ToString::to_string).collect()
    }

    const WEB_PRIMITIVE: &str = "<primitive id='web' class='lsb' type='x'/>";

    #[test]
    fn valid_references_produce_no_problems() {
        let messages = reference_problem_messages(
            &format!(
                "{WEB_PRIMITIVE}<primitive id='f' class='stonith' type='x'/>
<template id='t' class='stonith' type='y'/><primitive id='g' template='t'/>
<bundle id='box'><docker image='i' replicas='2'/></bundle>"
            ),
            "<constraints><rsc_location id='l' rsc='web' node='beta'/>
<rsc_location id='m' rsc='tag' node='box-1'/>
<rsc_order id='o'><resource_set id='s'><resource_ref id='web'/></resource_set>
<resource_set id-ref='s'/></rsc_order></constraints>
<fencing-topology><fencing-level id='v' target='alpha' devices='f,g'/></fencing-topology>
<tags><tag id='tag'><obj_ref id='web'/></tag></tags>",
        );
        assert_eq!(messages, Vec::<String>::new());
    }

    #[test]
    fn invalid_references_are_reported_with_suggestion() {
        let cases = [
            (
                "<rsc_location id='l' rsc='wed' node='alpha'/>",
                "is not a known resource, template or tag (did you mean web?)",
            ),
            (
                "<rsc_location id='l' rsc='web' node='alfa'/>",
                "is not a known node (did you mean alpha?)",
            ),
            ("<rsc_location id='l' rsc='l' node='alpha'/>", "is not a known resource"),
            (
                "<rsc_order id='o' first='web' then='p'/><nvpair id='p'/>",
                "then=\"p\" refers to <nvpair id=\"p\"> on line 4; expected: resource",
            ),
            ("<rsc_ticket id='t' rsc='web' ticket=' '/>", "has no name"),
            ("<resource_set id-ref='s'/>", "id-ref=\"s\" is not a known <resource_set>"),
            ("<rule id='a' id-ref='b'/><rule id='b' id-ref='a'/>", "leads back to itself"),
            ("<obj_ref id='web2'/>", "is not a known element (did you mean web?)"),
            ("<fencing-level id='v' target='alpha' devices='web'/>", "is not a fence device"),
            ("<fencing-level id='v' target='alpha' devices='x'/>", "is not a known primitive"),
            ("<acl_target id='a'><role id='r'/></acl_target>", "is not a known acl_role"),
            (
                "<nodes><node id='1' uname='x'/><node id='1' uname='y'/></nodes>",
                "is already used by the node on line 4",
            ),
        ];
        for (rest, expected) in cases {
            let messages = reference_problem_messages(WEB_PRIMITIVE, rest);
            assert!(
                messages.iter().any(|problem| problem.contains(expected)),
                "{rest}: {messages:?}"
            );
            assert!(messages.iter().all(|problem| problem.contains("line 4: ")), "{messages:?}");
        }
    }

    #[test]
    fn rules_that_include_each_other_are_reported() {
        let messages = reference_problem_messages(
            WEB_PRIMITIVE,
            "<constraints><rsc_location id='l' rsc='web'><rule id-ref='a'/>
<rule id='a'><rule id-ref='b'/></rule><rule id='b'><rule id-ref='a'/></rule>
</rsc_location></constraints>",
        );
        assert_eq!(messages.len(), 2, "{messages:?}");
        assert!(messages.iter().all(|message| message.contains("leads back to itself")));
    }
}
