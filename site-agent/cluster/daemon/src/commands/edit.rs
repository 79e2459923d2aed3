//! The changes of a configuration that `tierce cluster` makes.

use std::cell::Cell;
use std::path::Path;

use tierce_cib::views::ties::TICKET;
use tierce_cib::xml::{Document, Element, NodeId};
use tierce_remedy::{Diagnosis, Verb, remedy};

use super::pairs::{PairSet, clean, part};
use super::resource::{known, whole};
use super::{CommandError, Said, changed};
use crate::concerns::is_down;

/// What goes into maintenance.
#[derive(Clone, Copy, Debug)]
pub enum Scope<'a> {
    /// Everything.
    Cluster,
    /// One node.
    Node(&'a str),
    /// One resource.
    Resource(&'a str),
}

/// One change.
#[derive(Clone, Copy, Debug)]
pub enum Edit<'a> {
    /// Lets a resource run, also if its group or one of its members is disabled.
    Enable(&'a str),
    /// Begins or ends maintenance.
    Maintenance(Scope<'a>, bool),
    /// Makes a resource prefer a node, or none.
    Prefer(&'a str, Option<&'a str>),
    /// Makes a resource depend on a ticket, or says that it needs none.
    Tie(&'a str, Option<&'a str>),
    /// Removes a node that is down, with its constraints and its own fence devices.
    Remove(&'a str),
    /// Sets a cluster property, or deletes it.
    Property(&'a str, Option<&'a str>),
}

/// Makes the change at the node with this socket. Returns false if the CIB was so already.
pub fn edit(socket: &Path, edit: Edit<'_>) -> Result<bool, CommandError> {
    let differs = Cell::new(false);
    let made = changed(socket, |world| {
        let mut doc = world.cib.clone();
        apply(&mut doc, edit)?;
        differs.set(doc.write() != world.cib.write());
        Ok(if differs.get() { Said::configuration(doc) } else { Said::default() })
    });
    made.map(|_| differs.get())
}

fn apply(doc: &mut Document, edit: Edit<'_>) -> Result<(), CommandError> {
    match edit {
        Edit::Enable(id) => {
            let rsc = known(doc, id)?;
            let all = std::iter::successors(rsc.parent(), |e| e.parent()).chain(whole(rsc));
            for place in all.map(meta).collect::<Vec<_>>() {
                if place.get(doc, "target-role").is_some_and(|r| r.eq_ignore_ascii_case("stopped"))
                {
                    place.unset(doc, "target-role");
                }
            }
        }
        Edit::Maintenance(scope, on) => {
            let (place, name) = match scope {
                Scope::Cluster => (properties(doc), "maintenance-mode"),
                Scope::Node(name) => {
                    let node = node(doc, name)?;
                    let set = format!("nodes-{}", node.id().unwrap_or(name));
                    (PairSet { element: "instance_attributes", set, ..meta(node) }, "maintenance")
                }
                Scope::Resource(id) => (meta(known(doc, id)?), "maintenance"),
            };
            if on {
                place.set(doc, name, "true");
            } else {
                place.unset(doc, name);
            }
        }
        Edit::Prefer(id, to) => {
            let rsc = top(doc, id)?;
            let mut more = vec![("score", "INFINITY")];
            if is_promotable(rsc) {
                more.push(("role", "Promoted"));
            } else if rsc.name() == "clone" {
                let why = Diagnosis::new(format!("{id} is a clone and has no single node"))
                    .remedy(remedy!("use {}", Verb::NodesStandby));
                return Err(CommandError::Forbidden(why));
            }
            let rsc = rsc.id().unwrap_or(id).to_owned();
            // Pacemaker's tools use the same id.
            let id = format!("cli-prefer-{rsc}");
            remove(doc, |e| e.id() == Some(&id));
            if let Some(to) = to {
                node(doc, to)?;
                more.push(("node", to));
                constrain(doc, "rsc_location", &id, &rsc, &more);
            }
        }
        Edit::Tie(id, None) => meta(known(doc, id)?).set(doc, TICKET, "none"),
        Edit::Tie(id, Some(ticket)) => {
            let rsc = top(doc, id)?;
            let more: &[_] = if is_promotable(rsc) {
                &[("ticket", ticket), ("rsc-role", "Promoted"), ("loss-policy", "demote")]
            } else {
                &[("ticket", ticket), ("loss-policy", "stop")]
            };
            let rsc = rsc.id().unwrap_or(id).to_owned();
            let id = clean(&format!("{rsc}-needs-{ticket}"));
            if configured(doc).all(|e| e.id() != Some(&id)) {
                constrain(doc, "rsc_ticket", &id, &rsc, more);
            }
        }
        Edit::Property(name, Some(value)) => properties(doc).set(doc, name, value),
        Edit::Property(name, None) => {
            properties(doc).unset(doc, name);
        }
        Edit::Remove(name) => remove_node(doc, name)?,
    }
    Ok(())
}

fn properties(doc: &mut Document) -> PairSet {
    let (holder, set) = (part(doc, "crm_config"), "cib-bootstrap-options".to_owned());
    PairSet { holder, element: "cluster_property_set", set, only: None }
}

fn remove_node(doc: &mut Document, name: &str) -> Result<(), CommandError> {
    if node(doc, name).is_ok() && !is_down(doc, name) {
        return Err(CommandError::Forbidden(
            Diagnosis::new(format!("{name} may still run resources"))
                .remedy(remedy!("stop it, or use {}", Verb::NodesConfirmOff)),
        ));
    }
    let only_its = |pair: Element<'_>| {
        pair.attr("name") == Some("pcmk_host_list")
            && pair.attr("value").map(str::trim) == Some(name)
    };
    let devices = configured(doc)
        .filter(|e| e.attr("class") == Some("stonith") && e.descendants().any(only_its));
    let devices: Vec<String> = devices.filter_map(|e| e.id().map(str::to_owned)).collect();
    let is_device = |id: Option<&str>| devices.iter().any(|device| Some(device.as_str()) == id);
    remove(doc, |e| match e.name() {
        "node" => e.attr("uname") == Some(name),
        "fencing-level" => e.attr("target") == Some(name),
        "rsc_location" => e.attr("node") == Some(name) || is_device(e.attr("rsc")),
        "primitive" => is_device(e.id()),
        _ => false,
    });
    Ok(())
}

fn configured(doc: &Document) -> impl Iterator<Item = Element<'_>> {
    doc.root().child("configuration").into_iter().flat_map(Element::descendants)
}

fn remove(doc: &mut Document, which: impl Fn(&Element<'_>) -> bool) {
    let found: Vec<NodeId> = configured(doc).filter(which).map(Element::node_id).collect();
    for element in found {
        doc.remove(element);
    }
}

fn constrain(doc: &mut Document, kind: &str, id: &str, rsc: &str, more: &[(&str, &str)]) {
    let section = part(doc, "constraints");
    let constraint = doc.create(section, kind);
    for (name, value) in [("id", id), ("rsc", rsc)].iter().chain(more) {
        doc.set(constraint, name, value);
    }
}

fn meta(of: Element<'_>) -> PairSet {
    let set = format!("{}-meta_attributes", of.id().unwrap_or_default());
    PairSet { holder: of.node_id(), element: "meta_attributes", set, only: None }
}

fn node<'a>(doc: &'a Document, name: &str) -> Result<Element<'a>, CommandError> {
    let found = configured(doc).find(|e| e.name() == "node" && e.attr("uname") == Some(name));
    found.ok_or_else(|| CommandError::Missing(format!("there is no node {name:?}")))
}

/// The group or clone that a resource belongs to, or else the resource.
fn top<'a>(doc: &'a Document, id: &str) -> Result<Element<'a>, CommandError> {
    let mut rsc = known(doc, id)?;
    while let Some(parent) = rsc.parent().filter(|parent| parent.name() != "resources") {
        rsc = parent;
    }
    Ok(rsc)
}

fn is_promotable(rsc: Element<'_>) -> bool {
    rsc.name() == "master"
        || tierce_cib::values::is_true(meta(rsc).get(rsc.document(), "promotable"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CIB: &str =
        "<cib><configuration><nodes><node id='1' uname='n1'/><node id='2' uname='n2'/>
        </nodes><resources><group id='g'><meta_attributes id='m'>
        <nvpair id='r' name='target-role' value='Stopped'/></meta_attributes><primitive id='web'/>
        </group><master id='copies'><primitive id='db'/></master><primitive id='bmc' \
                       class='stonith'>
        <instance_attributes><nvpair name='pcmk_host_list' value='n2'/></instance_attributes>
        </primitive></resources><constraints><rsc_location id='l' rsc='bmc' \
                       node='n1'/></constraints>
        </configuration><status><node_state uname='n2' expected='down'/></status></cib>";

    fn after(edits: &[Edit<'_>]) -> Result<String, CommandError> {
        let mut doc = Document::parse(CIB).unwrap();
        edits.iter().try_for_each(|edit| apply(&mut doc, *edit))?;
        Ok(configured(&doc)
            .flat_map(Element::attrs)
            .map(|(_, value)| value)
            .collect::<Vec<_>>()
            .join(" "))
    }

    #[test]
    fn a_change_of_a_member_reaches_its_group_or_clone() {
        assert!(!after(&[Edit::Enable("web")]).unwrap().contains("Stopped"));
        assert!(after(&[Edit::Tie("db", Some("t"))]).unwrap().contains("copies t Promoted demote"));
        let moved = Edit::Prefer("db", Some("n2"));
        assert!(after(&[moved]).unwrap().contains("copies INFINITY Promoted n2"));
        assert_eq!(after(&[moved, Edit::Prefer("copies", None)]).unwrap(), after(&[]).unwrap());
    }

    #[test]
    fn only_a_node_that_is_down_is_removed_and_nothing_of_it_stays() {
        assert!(after(&[Edit::Remove("n1")]).is_err());
        let left = after(&[Edit::Prefer("web", Some("n2")), Edit::Remove("n2")]).unwrap();
        assert!(left.contains("n1") && !left.contains("n2") && !left.contains("bmc"), "{left}");
    }
}
