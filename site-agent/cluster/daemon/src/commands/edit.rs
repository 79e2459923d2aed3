//! The configuration changes behind the `tierce cluster` subcommands.

use std::cell::Cell;
use std::path::Path;

use tierce_cib::views::ticket_deps::{TICKET_EXEMPTION_META_ATTRIBUTE, ticket_dependencies};
use tierce_cib::xml::{Document, Element, NodeId};
use tierce_remedy::{Diagnosis, Tierce, Verb, remedy};
use tierce_scheduler::history::LEFT_RUNNING_ATTR;

use super::nvpairs::{NvPairSets, get_or_create_config_section, sanitize_xml_id};
use super::resource::{find_resource, self_and_descendants};
use super::{CommandError, CommandOutput, run_and_submit_changes};
use crate::findings::{is_confirmed_down, transient_attributes};

const BAN_ID_PREFIX: &str = "cli-ban-";

#[derive(Clone, Copy, Debug)]
pub enum MaintenanceScope<'a> {
    Cluster,
    Node(&'a str),
    Resource(&'a str),
}

#[derive(Clone, Copy, Debug)]
pub enum CibEdit<'a> {
    /// Clears `target-role=Stopped` from the resource, its ancestors and its members.
    EnableResource(&'a str),
    /// `true` starts maintenance, and `false` ends it.
    SetMaintenance(MaintenanceScope<'a>, bool),
    /// Makes the resource (first field) prefer the node (second field). `None` removes the
    /// preference, and the bans that `crm_resource --ban` has made.
    PreferNode(&'a str, Option<&'a str>),
    /// Makes the resource (first field) depend on the ticket (second field). `None` declares that
    /// the resource needs no ticket. A second ticket is refused.
    SetTicketDependency(&'a str, Option<&'a str>),
    /// Removes a node that is down, with its constraints and its own fence devices.
    RemoveNode(&'a str),
    /// Name and value of a cluster property. `None` deletes it.
    SetClusterProperty(&'a str, Option<&'a str>),
}

/// Applies the edit through the node at `socket`. Returns false if the CIB was already in that
/// state.
///
/// # Errors
///
/// Fails if the resource or node does not exist, the edit is not allowed for it, or the node at
/// `socket` is unreachable or refuses the patch.
pub fn submit_edit(socket: &Path, edit: CibEdit<'_>) -> Result<bool, CommandError> {
    let has_changed = Cell::new(false);
    let result = run_and_submit_changes(socket, |context| {
        let mut doc = context.cib.clone();
        apply_edit(&mut doc, edit)?;
        has_changed.set(doc.to_xml() != context.cib.to_xml());
        Ok(if has_changed.get() {
            CommandOutput::from_new_cib(doc)
        } else {
            CommandOutput::default()
        })
    });
    result.map(|_| has_changed.get())
}

fn apply_edit(doc: &mut Document, edit: CibEdit<'_>) -> Result<(), CommandError> {
    match edit {
        CibEdit::EnableResource(id) => {
            let rsc = find_resource(doc, id)?;
            let related = std::iter::successors(rsc.parent(), |e| e.parent())
                .chain(self_and_descendants(rsc));
            for pair_set in related.map(meta_attribute_sets).collect::<Vec<_>>() {
                if pair_set
                    .get(doc, "target-role")
                    .is_some_and(|r| r.eq_ignore_ascii_case("stopped"))
                {
                    pair_set.unset(doc, "target-role");
                }
            }
        }
        CibEdit::SetMaintenance(scope, enable) => {
            let (pair_set, name) = match scope {
                MaintenanceScope::Cluster => (cluster_property_sets(doc), "maintenance-mode"),
                MaintenanceScope::Node(name) => {
                    let node = find_configured_node(doc, name)?;
                    let set = format!("nodes-{}", node.id().unwrap_or(name));
                    (
                        NvPairSets {
                            set_tag: "instance_attributes",
                            default_set_id: set,
                            ..meta_attribute_sets(node)
                        },
                        "maintenance",
                    )
                }
                MaintenanceScope::Resource(id) => {
                    (meta_attribute_sets(find_resource(doc, id)?), "maintenance")
                }
            };
            if enable {
                pair_set.set(doc, name, "true");
            } else {
                pair_set.unset(doc, name);
                if matches!(scope, MaintenanceScope::Resource(_)) {
                    pair_set.unset(doc, "is-managed");
                }
            }
        }
        CibEdit::PreferNode(id, target) => {
            if target.is_none() {
                remove_bans(doc, id)?;
            }
            let rsc = top_level_resource(doc, id)?;
            let mut extra_attrs = vec![("score", "INFINITY")];
            if is_promotable(rsc) {
                extra_attrs.push(("role", "Promoted"));
            } else if rsc.name() == "clone" && target.is_some() {
                let reason = Diagnosis::new(format!("{id} is a clone and has no single node"))
                    .with_remedy(remedy!("use {}", Verb::NodesStandby));
                return Err(CommandError::Forbidden(reason));
            }
            let rsc = rsc.id().unwrap_or(id).to_owned();
            // `crm_resource --move` gives its constraint this id too, so either tool can replace or
            // remove the other's constraint.
            let id = format!("cli-prefer-{rsc}");
            remove_matching_config_elements(doc, |e| e.id() == Some(&id));
            if let Some(target) = target {
                find_configured_node(doc, target)?;
                extra_attrs.push(("node", target));
                add_constraint(doc, "rsc_location", &id, &rsc, &extra_attrs);
            }
        }
        CibEdit::SetTicketDependency(id, None) => {
            meta_attribute_sets(find_resource(doc, id)?).set(
                doc,
                TICKET_EXEMPTION_META_ATTRIBUTE,
                "none",
            );
        }
        CibEdit::SetTicketDependency(id, Some(ticket)) => {
            let rsc = top_level_resource(doc, id)?;
            let extra_attrs: &[_] = if is_promotable(rsc) {
                &[("ticket", ticket), ("rsc-role", "Promoted"), ("loss-policy", "demote")]
            } else {
                &[("ticket", ticket), ("loss-policy", "stop")]
            };
            let rsc = rsc.id().unwrap_or(id).to_owned();
            let id = sanitize_xml_id(&format!("{rsc}-needs-{ticket}"));
            refuse_second_ticket(doc, &rsc, ticket)?;
            if configuration_elements(doc).all(|e| e.id() != Some(&id)) {
                add_constraint(doc, "rsc_ticket", &id, &rsc, extra_attrs);
            }
        }
        CibEdit::SetClusterProperty(name, Some(value)) => {
            cluster_property_sets(doc).set(doc, name, value);
        }
        CibEdit::SetClusterProperty(name, None) => {
            cluster_property_sets(doc).unset(doc, name);
        }
        CibEdit::RemoveNode(name) => remove_node(doc, name)?,
    }
    Ok(())
}

/// Returns the ticket of a member of the top-level resource `rsc` that does not need `ticket` yet.
fn find_other_ticket<'a>(doc: &'a Document, rsc: &str, ticket: &str) -> Option<&'a str> {
    ticket_dependencies(doc)
        .into_values()
        .filter(|d| d.top_level_id == rsc && !d.loss_effect_by_ticket.contains_key(ticket))
        .find_map(|d| d.loss_effect_by_ticket.into_keys().next())
}

/// A resource with two tickets runs nowhere once they are at different sites. Replacing the ticket
/// is no safe default either, because the other sites still use the old one.
fn refuse_second_ticket(doc: &Document, rsc: &str, ticket: &str) -> Result<(), CommandError> {
    let Some(old) = find_other_ticket(doc, rsc, ticket) else { return Ok(()) };
    let reason = format!(
        "{rsc} already depends on ticket {old}; with {ticket} too, it would run nowhere while \
         they are at different sites"
    );
    Err(CommandError::Forbidden(Diagnosis::new(reason).with_remedy(remedy!(
        "keep both tickets at one site, and run at each site: {} --replace",
        Tierce::ClusterSetTicket(&rsc, &ticket)
    ))))
}

/// Returns a CIB in which the constraints of the resource's group or clone name `ticket`. They keep
/// their roles and loss policies.
///
/// # Errors
///
/// Fails if the resource does not exist, has no ticket, or inherits another one. Also fails if this
/// site holds only one of the two tickets, because the resource would stop or run at two sites.
pub fn replace_ticket(old: &Document, id: &str, ticket: &str) -> Result<Document, CommandError> {
    let top = top_level_resource(old, id)?;
    let is_granted = |name: &str| {
        let mut states = old.root().descendants().filter(|e| e.name() == "ticket_state");
        states.any(|e| e.id() == Some(name) && tierce_cib::values::is_true(e.attr("granted")))
    };
    let mut new = old.clone();
    for constraint in configuration_elements(old).filter(|e| e.name() == "rsc_ticket") {
        if let Some((rsc, previous)) = constraint.attr("rsc").zip(constraint.attr("ticket"))
            && self_and_descendants(top).any(|e| e.id() == Some(rsc))
        {
            if is_granted(previous) != is_granted(ticket) {
                let reason = format!("this site holds only one of {previous} and {ticket}");
                // The CIB does not tell whether another site holds a ticket.
                let absent = if is_granted(ticket) { previous } else { ticket };
                let next = remedy!(
                    "bring {absent} here first: with {} if it is free, or else with {}",
                    Verb::TicketsGrant,
                    Verb::TicketsMove
                );
                return Err(CommandError::Forbidden(Diagnosis::new(reason).with_remedy(next)));
            }
            new.set_attr(constraint.node_id(), "ticket", ticket);
            // `SetTicketDependency` recognises its constraint by this id.
            let new_id = sanitize_xml_id(&format!("{rsc}-needs-{ticket}"));
            if configuration_elements(&new).all(|e| e.id() != Some(new_id.as_str())) {
                new.set_attr(constraint.node_id(), "id", &new_id);
            }
        }
    }
    let tickets: Vec<&str> = ticket_dependencies(&new)
        .into_values()
        .filter(|d| Some(d.top_level_id) == top.id())
        .flat_map(|d| d.loss_effect_by_ticket.into_keys())
        .collect();
    let refusal = match tickets.iter().find(|name| **name != ticket) {
        Some(other) => {
            Diagnosis::new(format!("{id} inherits the ticket {other}")).with_remedy(remedy!(
                "{} > cib.xml, edit the rsc_ticket for {other}, then {}",
                Tierce::CibShow,
                Tierce::ClusterPushForce(&"cib.xml")
            ))
        }
        None if tickets.is_empty() => Diagnosis::new(format!("{id} has no ticket to replace"))
            .with_remedy(remedy!("leave out --replace")),
        None => return Ok(new),
    };
    Err(CommandError::Forbidden(refusal))
}

/// Adds the constraint that Pacemaker's `crm_resource --ban` adds. Returns false if it exists.
pub(super) fn ban_from_node(
    doc: &mut Document,
    rsc: &str,
    node: &str,
) -> Result<bool, CommandError> {
    find_resource(doc, rsc)?;
    find_configured_node(doc, node)?;
    let id = sanitize_xml_id(&format!("{BAN_ID_PREFIX}{rsc}-on-{node}"));
    let is_new = configuration_elements(doc).all(|e| e.id() != Some(&id));
    if is_new {
        let attrs = [("role", "Started"), ("node", node), ("score", "-INFINITY")];
        add_constraint(doc, "rsc_location", &id, rsc, &attrs);
    }
    Ok(is_new)
}

/// Removes the bans of the resource, its group or clone, and their other members.
fn remove_bans(doc: &mut Document, id: &str) -> Result<(), CommandError> {
    let related = self_and_descendants(top_level_resource(doc, id)?).filter_map(Element::id);
    let related: Vec<String> = related.map(str::to_owned).collect();
    remove_matching_config_elements(doc, |e| {
        e.id().is_some_and(|id| id.starts_with(BAN_ID_PREFIX))
            && related.iter().any(|id| e.attr("rsc") == Some(id))
    });
    Ok(())
}

fn cluster_property_sets(doc: &mut Document) -> NvPairSets {
    let (parent, set) =
        (get_or_create_config_section(doc, "crm_config"), "cib-bootstrap-options".to_owned());
    NvPairSets { parent, set_tag: "cluster_property_set", default_set_id: set, set_id_filter: None }
}

fn remove_node(doc: &mut Document, name: &str) -> Result<(), CommandError> {
    let may_run_resources = !is_confirmed_down(doc, name)
        || transient_attributes(doc, name).contains_key(LEFT_RUNNING_ATTR);
    if find_configured_node(doc, name).is_ok() && may_run_resources {
        return Err(CommandError::Forbidden(
            Diagnosis::new(format!("{name} may still run resources"))
                .with_remedy(remedy!("stop it, or use {}", Verb::NodesConfirmOff)),
        ));
    }
    let fences_only_this_node = |pair: Element<'_>| {
        pair.attr("name") == Some("pcmk_host_list")
            && pair.attr("value").map(str::trim) == Some(name)
    };
    let devices = configuration_elements(doc).filter(|e| {
        e.attr("class") == Some("stonith") && e.descendants().any(fences_only_this_node)
    });
    let devices: Vec<String> = devices.filter_map(|e| e.id().map(str::to_owned)).collect();
    let is_device = |id: Option<&str>| devices.iter().any(|device| Some(device.as_str()) == id);
    remove_matching_config_elements(doc, |e| match e.name() {
        "node" => e.attr("uname") == Some(name),
        "fencing-level" => e.attr("target") == Some(name),
        "rsc_location" => e.attr("node") == Some(name) || is_device(e.attr("rsc")),
        "primitive" => is_device(e.id()),
        _ => false,
    });
    Ok(())
}

fn configuration_elements(doc: &Document) -> impl Iterator<Item = Element<'_>> {
    doc.root().child("configuration").into_iter().flat_map(Element::descendants)
}

fn remove_matching_config_elements(doc: &mut Document, predicate: impl Fn(&Element<'_>) -> bool) {
    let found: Vec<NodeId> =
        configuration_elements(doc).filter(predicate).map(Element::node_id).collect();
    for element in found {
        doc.remove(element);
    }
}

fn add_constraint(
    doc: &mut Document,
    kind: &str,
    id: &str,
    rsc: &str,
    extra_attrs: &[(&str, &str)],
) {
    let section = get_or_create_config_section(doc, "constraints");
    let constraint = doc.append_element(section, kind);
    for (name, value) in [("id", id), ("rsc", rsc)].iter().chain(extra_attrs) {
        doc.set_attr(constraint, name, value);
    }
}

fn meta_attribute_sets(element: Element<'_>) -> NvPairSets {
    let set = format!("{}-meta_attributes", element.id().unwrap_or_default());
    NvPairSets {
        parent: element.node_id(),
        set_tag: "meta_attributes",
        default_set_id: set,
        set_id_filter: None,
    }
}

fn find_configured_node<'a>(doc: &'a Document, name: &str) -> Result<Element<'a>, CommandError> {
    let found =
        configuration_elements(doc).find(|e| e.name() == "node" && e.attr("uname") == Some(name));
    found.ok_or_else(|| CommandError::NotFound(format!("there is no node {name:?}")))
}

/// Returns the outermost group, clone or bundle that contains the resource `id`, or the resource
/// itself if nothing contains it.
pub(super) fn top_level_resource<'a>(
    doc: &'a Document,
    id: &str,
) -> Result<Element<'a>, CommandError> {
    let mut rsc = find_resource(doc, id)?;
    while let Some(parent) = rsc.parent().filter(|parent| parent.name() != "resources") {
        rsc = parent;
    }
    Ok(rsc)
}

fn is_promotable(rsc: Element<'_>) -> bool {
    rsc.name() == "master"
        || tierce_cib::values::is_true(meta_attribute_sets(rsc).get(rsc.document(), "promotable"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_CIB: &str =
        "<cib><configuration><nodes><node id='1' uname='n1'/><node id='2' uname='n2'/>
        </nodes><resources><group id='g'><meta_attributes id='m'>
        <nvpair id='r' name='target-role' value='Stopped'/></meta_attributes><primitive id='web'/>
        </group><master id='copies'><primitive id='db'/></master><primitive id='bmc' \
                       class='stonith'>
        <instance_attributes><nvpair name='pcmk_host_list' value='n2'/></instance_attributes>
        </primitive></resources><constraints><rsc_location id='l' rsc='bmc' \
                       node='n1'/></constraints>
        </configuration><status><node_state uname='n2' expected='down'/></status></cib>";

    fn xml_attribute_values_after_edits(edits: &[CibEdit<'_>]) -> Result<String, CommandError> {
        let mut doc = Document::parse(SAMPLE_CIB).unwrap();
        edits.iter().try_for_each(|edit| apply_edit(&mut doc, *edit))?;
        Ok(configuration_elements(&doc)
            .flat_map(Element::attrs)
            .map(|(_, value)| value)
            .collect::<Vec<_>>()
            .join(" "))
    }

    #[test]
    fn refused_replacement_suggests_a_grant_of_the_absent_ticket() {
        let xml = "<cib><configuration><resources><primitive id='a'/></resources><constraints>
            <rsc_ticket id='c' rsc='a' ticket='old'/></constraints></configuration>
            <status><tickets><ticket_state id='old' granted='true'/></tickets></status></cib>";
        let error = replace_ticket(&Document::parse(xml).unwrap(), "a", "new").err();
        let text = format!("{error:?}");
        assert!(text.contains("bring new here") && text.contains("tickets grant"), "{text}");
    }

    #[test]
    fn edit_of_primitive_applies_to_its_group_or_clone() {
        assert!(
            !xml_attribute_values_after_edits(&[CibEdit::EnableResource("web")])
                .unwrap()
                .contains("Stopped")
        );
        assert!(
            xml_attribute_values_after_edits(&[CibEdit::SetTicketDependency("db", Some("t"))])
                .unwrap()
                .contains("copies t Promoted demote")
        );
        let moved = CibEdit::PreferNode("db", Some("n2"));
        assert!(
            xml_attribute_values_after_edits(&[moved])
                .unwrap()
                .contains("copies INFINITY Promoted n2")
        );
        assert_eq!(
            xml_attribute_values_after_edits(&[moved, CibEdit::PreferNode("copies", None)])
                .unwrap(),
            xml_attribute_values_after_edits(&[]).unwrap()
        );
    }

    #[test]
    fn second_ticket_is_refused_with_the_command_that_replaces_it() {
        let [old, new] = ["b", "d"].map(|name| CibEdit::SetTicketDependency("web", Some(name)));
        let unrelated = CibEdit::SetTicketDependency("db", Some("d"));
        xml_attribute_values_after_edits(&[old, old, unrelated]).unwrap();
        let error = format!("{:?}", xml_attribute_values_after_edits(&[old, new]).unwrap_err());
        for part in ["on ticket b", "cluster set g --ticket d --replace"] {
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn clearing_a_move_lifts_the_bans_of_members() {
        let mut doc = Document::parse(SAMPLE_CIB).unwrap();
        assert!(ban_from_node(&mut doc, "db", "n1").unwrap());
        assert!(ban_from_node(&mut doc, "web", "n1").unwrap());
        assert!(!ban_from_node(&mut doc, "db", "n1").unwrap());
        apply_edit(&mut doc, CibEdit::PreferNode("copies", None)).unwrap();
        assert!(!doc.to_xml().contains("cli-ban-db") && doc.to_xml().contains("cli-ban-web"));
    }

    #[test]
    fn remove_node_requires_down_node_and_drops_its_references() {
        assert!(xml_attribute_values_after_edits(&[CibEdit::RemoveNode("n1")]).is_err());
        let remaining = xml_attribute_values_after_edits(&[
            CibEdit::PreferNode("web", Some("n2")),
            CibEdit::RemoveNode("n2"),
        ])
        .unwrap();
        assert!(
            remaining.contains("n1") && !remaining.contains("n2") && !remaining.contains("bmc"),
            "{remaining}"
        );
    }

    #[test]
    fn ticket_is_replaced_unless_the_site_holds_only_one_of_them() {
        let status = "<status><tickets><ticket_state id='held' granted='true'/></tickets>";
        let mut doc = Document::parse(SAMPLE_CIB.replace("<status>", status)).unwrap();
        assert!(replace_ticket(&doc, "db", "new").is_err());
        let mut expected = doc.clone();
        apply_edit(&mut expected, CibEdit::SetTicketDependency("db", Some("new"))).unwrap();
        apply_edit(&mut doc, CibEdit::SetTicketDependency("db", Some("old"))).unwrap();
        assert_eq!(replace_ticket(&doc, "db", "new").unwrap().to_xml(), expected.to_xml());
        assert!(replace_ticket(&doc, "db", "held").is_err());
    }
}
