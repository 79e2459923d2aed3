//! `tierce cluster set RESOURCE NAME=VALUE`: changes parameters, with all checks of a push.

use std::collections::BTreeMap;
use std::path::Path;

use tierce_cib::xml::{Document, Element};
use tierce_remedy::{Tierce, remedy};

use super::add::{add_element, find_node_with_same_fence_target, usage_failure};
use super::push::{self, PushOptions};
use crate::codes::Exit;
use crate::failure::Failure;
use crate::{CliContext, node};

pub(super) fn run(
    ctx: &CliContext,
    socket: &Path,
    id: &str,
    parameters: &[(String, String)],
    dry_run: bool,
) -> Result<Exit, Failure> {
    let old = node::fetch_cib(socket)?;
    let (new, mode) =
        (cib_with_new_parameters(&old, id, parameters)?, PushOptions { dry_run, force: false });
    push::review_and_push(
        ctx,
        socket,
        &old,
        &new,
        mode,
        None,
        &format!("{id} has the new parameters"),
    )
}

fn cib_with_new_parameters(
    old: &Document,
    id: &str,
    parameters: &[(String, String)],
) -> Result<Document, Failure> {
    const INSTANCE_ATTRIBUTES: &str = "instance_attributes";
    let mut elements = old.root().descendants();
    let Some(primitive) = elements.find(|e| e.name() == "primitive" && e.id() == Some(id)) else {
        let next = remedy!("name a service or a fence device that {} shows", Tierce::Cluster);
        return Err(usage_failure(&format!("there is no primitive resource {id}"), next));
    };
    let mut parts = primitive
        .children_named(INSTANCE_ATTRIBUTES)
        .flat_map(|set| set.descendants().chain([set]));
    if primitive.children_named(INSTANCE_ATTRIBUTES).count() > 1
        || parts.any(|e| e.name() == "rule" || e.attr("id-ref").is_some())
    {
        let next = remedy!(
            "{} > cib.xml, edit the file, then {}",
            Tierce::CibShow,
            Tierce::ClusterPush(&"cib.xml")
        );
        return Err(usage_failure(&format!("{id} has several sets of parameters, or rules"), next));
    }
    let (mut new, set_id) = (old.clone(), format!("{id}-{INSTANCE_ATTRIBUTES}"));
    let set = primitive.child(INSTANCE_ATTRIBUTES).map(Element::node_id);
    let set = set.unwrap_or_else(|| {
        add_element(&mut new, primitive.node_id(), INSTANCE_ATTRIBUTES, &set_id, &[])
    });
    for (name, value) in parameters {
        let pair = new.element(set).children().find(|pair| pair.attr("name") == Some(name));
        match (pair.map(Element::node_id), value.as_str()) {
            (None, "") => {}
            (Some(pair), "") => new.remove(pair),
            (Some(pair), _) => new.set_attr(pair, "value", value),
            (None, _) => {
                let attributes = [("name", name.as_str()), ("value", value)];
                add_element(&mut new, set, "nvpair", &format!("{set_id}-{name}"), &attributes);
            }
        }
    }
    let pairs = new.element(set).children().filter_map(|e| e.attr("name").zip(e.attr("value")));
    let mut pairs: BTreeMap<_, _> = pairs.collect();
    let mut others = old.clone();
    others.remove(primitive.node_id());
    if let Some(node) = pairs.remove("pcmk_host_list")
        && let Some(other) =
            find_node_with_same_fence_target(&others, &pairs).filter(|other| other != node)
    {
        let message = format!("the devices of {other} and {node} would switch the same machine");
        return Err(usage_failure(&message, remedy!("give each node its own address or plug")));
    }
    Ok(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_edited_unless_fence_targets_collide() {
        let device = |n| {
            format!(
                "<primitive id='f{n}' class='stonith'><instance_attributes>\
                 <nvpair name='ip' value='bmc{n}'/><nvpair name='pcmk_host_list' value='n{n}'/>\
                 </instance_attributes></primitive>"
            )
        };
        let shared = "<primitive id='s'><instance_attributes id-ref='x'/></primitive>";
        let text = format!("<cib>{}{}<primitive id='web'/>{shared}</cib>", device(1), device(2));
        let old = Document::parse(text).unwrap();
        let set = |id, name: &str, value: &str| {
            cib_with_new_parameters(&old, id, &[(name.into(), value.into())])
                .ok()
                .map(|new| new.to_xml())
        };
        assert!(set("web", "port", "81").unwrap().contains("81"));
        assert!(set("f1", "ip", "bmc3").is_some_and(|t| t.contains("bmc3") && !t.contains("bmc1")));
        assert!(!set("f1", "ip", "").unwrap().contains("bmc1"));
        assert_eq!(
            [set("f1", "ip", "bmc2"), set("s", "a", "1"), set("x", "a", "1")],
            [None, None, None]
        );
    }
}
