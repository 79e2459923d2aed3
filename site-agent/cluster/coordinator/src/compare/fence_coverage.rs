//! Finds the nodes that a new configuration would leave without a usable fence device.

use std::collections::{BTreeMap, BTreeSet};

use tierce_cib::ids::IdIndex;
use tierce_cib::views::resources::is_disabled;
use tierce_cib::xml::{Document, Element};

use super::Consequence;
use crate::node_list::configured_nodes;

/// A device without a host list and a host map may be able to fence any node.
fn may_fence(device: Element<'_>, node: &str) -> bool {
    let value = |name: &str| {
        let mut pairs = device.descendants().filter(|pair| pair.name() == "nvpair");
        pairs.find(|pair| pair.attr("name") == Some(name))?.attr("value")
    };
    let (list, map) = (value("pcmk_host_list"), value("pcmk_host_map"));
    let listed = list.into_iter().flat_map(|text| text.split([' ', ',', ';']));
    let mapped = map.into_iter().flat_map(|text| text.split([' ', ';']));
    let mapped = mapped.filter_map(|pair| Some(pair.split_once(':')?.0));
    list.or(map).is_none() || listed.chain(mapped).any(|name| name.trim() == node)
}

/// A node with levels of its own needs a level whose devices are all enabled. Levels that use a
/// pattern are left to the findings of the running site.
fn fenceable_nodes(doc: &Document) -> BTreeSet<&str> {
    let ids = IdIndex::new(doc);
    let section = |name| {
        let section = doc.root().child("configuration").and_then(|c| c.child(name));
        section.into_iter().flat_map(Element::descendants)
    };
    let enabled_devices: BTreeMap<&str, Element<'_>> = section("resources")
        .filter(|e| e.attr("class") == Some("stonith") && !is_disabled(doc, *e, &ids))
        .filter_map(|device| Some((device.id()?, device)))
        .collect();
    let is_usable = |level: Element<'_>| {
        let mut names = level.attr("devices").unwrap_or_default().split(',');
        names.all(|name| enabled_devices.contains_key(name.trim()))
    };
    let is_fenceable = |node: &&str| {
        let levels = || section("fencing-topology").filter(|e| e.attr("target") == Some(node));
        (levels().next().is_none() || levels().any(is_usable))
            && enabled_devices.values().any(|device| may_fence(*device, node))
    };
    configured_nodes(doc).map(|(name, _)| name).filter(is_fenceable).collect()
}

pub(super) fn find_nodes_losing_fence_device(
    live: &Document,
    after: &Document,
) -> Option<Consequence> {
    let lost = &fenceable_nodes(live) - &fenceable_nodes(after);
    let names = configured_nodes(after).filter(|(name, _)| lost.contains(name));
    let names: Vec<String> = names.map(|(name, _)| name.to_owned()).collect();
    (!names.is_empty()).then_some(Consequence::FenceDeviceLost { names })
}
