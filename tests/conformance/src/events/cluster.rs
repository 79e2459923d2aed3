//! Builds a scenario's initial CIB from a file in `tests/conformance/clusters` and random settings.

use tierce_cib::xml::{Document, Element, NodeId};
use tierce_tests::random::Random;

use super::edit::{get_or_create_child, set_nvpair};

macro_rules! include_clusters {
    ($($name:literal),*) => {
        &[$(($name, include_str!(concat!("../../clusters/", $name, ".xml")))),*]
    };
}

/// Pairs of cluster name and configuration XML.
pub(super) const CLUSTER_CONFIGURATIONS: &[(&str, &str)] =
    include_clusters!("hana", "drbd", "pgsql", "openstack", "storage", "ctdb", "sbd", "guests");

/// Name, percent chance of being set, and the values to choose from.
type RandomSetting = (&'static str, u64, &'static [&'static str]);

const RANDOM_CLUSTER_OPTIONS: &[RandomSetting] = &[
    ("stonith-enabled", 6, &["false"]),
    ("no-quorum-policy", 50, &["stop", "freeze", "ignore", "demote"]),
    ("start-failure-is-fatal", 10, &["false"]),
    ("cluster-recheck-interval", 20, &["5min"]),
    ("stonith-timeout", 30, &["150s"]),
    ("shutdown-lock", 5, &["true"]),
];

const RANDOM_RESOURCE_DEFAULTS: &[RandomSetting] = &[
    ("resource-stickiness", 75, &["1", "100", "1000", "INFINITY"]),
    ("migration-threshold", 50, &["1", "3", "5000"]),
    ("failure-timeout", 25, &["60s", "600s"]),
];

/// Builds a CIB from a cluster's configuration XML and random settings. All nodes are online with
/// an empty history, and all tickets are granted.
pub(super) fn initial_cib(rng: &mut Random, configuration_xml: &str, now_secs: u64) -> Document {
    let mut doc = Document::new("cib");
    let root = doc.root().node_id();
    let attributes = [
        ("crm_feature_set", "3.20.0"),
        ("validate-with", "pacemaker-4.0"),
        ("admin_epoch", "0"),
        ("epoch", "5"),
        ("num_updates", "2"),
        ("have-quorum", "1"),
        ("dc-uuid", "1"),
        ("execution-date", &now_secs.to_string()),
    ];
    for (name, value) in attributes {
        doc.set_attr(root, name, value);
    }
    let configuration =
        Document::parse(configuration_xml.to_owned()).expect("cluster file is valid XML");
    doc.insert_copy(root, None, configuration.root());
    let configuration = get_or_create_child(&mut doc, root, "configuration");
    let options = get_or_create_child(&mut doc, configuration, "crm_config");
    apply_random_settings(rng, &mut doc, options, "cluster_property_set", RANDOM_CLUSTER_OPTIONS);
    let defaults = get_or_create_child(&mut doc, configuration, "rsc_defaults");
    apply_random_settings(rng, &mut doc, defaults, "meta_attributes", RANDOM_RESOURCE_DEFAULTS);
    assign_missing_ids(&mut doc);

    let nodes: Vec<(String, String)> = doc
        .root()
        .descendants()
        .filter(|e| e.name() == "node")
        .filter_map(|e| Some((e.id()?.to_owned(), e.attr("uname")?.to_owned())))
        .collect();
    let status = get_or_create_child(&mut doc, root, "status");
    for (id, name) in nodes {
        let state = doc.append_element(status, "node_state");
        doc.set_attr(state, "id", &id);
        doc.set_attr(state, "uname", &name);
        mark_node_freshly_started(&mut doc, state);
    }
    let tickets: Vec<String> =
        doc.root().descendants().filter_map(|e| e.attr("ticket").map(str::to_owned)).collect();
    for ticket in tickets {
        let container = get_or_create_child(&mut doc, status, "tickets");
        let state = doc.append_element(container, "ticket_state");
        doc.set_attr(state, "id", &ticket);
        doc.set_attr(state, "granted", "true");
        doc.set_attr(state, "last-granted", &now_secs.to_string());
    }
    doc
}

/// Marks the `node_state` element `state` as online, and clears its operation history and transient
/// attributes, as a restart does.
pub(super) fn mark_node_freshly_started(doc: &mut Document, state: NodeId) {
    for (name, value) in
        [("in_ccm", "true"), ("crmd", "online"), ("join", "member"), ("expected", "member")]
    {
        doc.set_attr(state, name, value);
    }
    let old: Vec<NodeId> = doc.element(state).children().map(Element::node_id).collect();
    for id in old {
        doc.remove(id);
    }
    let id = doc.element(state).id().unwrap_or_default().to_owned();
    let lrm = doc.append_element(state, "lrm");
    doc.set_attr(lrm, "id", &id);
    doc.append_element(lrm, "lrm_resources");
}

fn apply_random_settings(
    rng: &mut Random,
    doc: &mut Document,
    parent: NodeId,
    set: &str,
    settings: &[RandomSetting],
) {
    for (name, percent, values) in settings {
        if rng.chance_percent(*percent) {
            set_nvpair(doc, parent, set, name, Some(rng.pick(values)));
        }
    }
}

/// The cluster files omit boilerplate IDs for readability, but the schema requires them.
fn assign_missing_ids(doc: &mut Document) {
    let needs_id = [
        "op",
        "nvpair",
        "meta_attributes",
        "instance_attributes",
        "cluster_property_set",
        "storage-mapping",
        "rule",
        "expression",
    ];
    let elements: Vec<NodeId> = doc
        .root()
        .descendants()
        .filter(|e| needs_id.contains(&e.name()) && e.id().is_none())
        .map(Element::node_id)
        .collect();
    for (n, id) in elements.into_iter().enumerate() {
        let name = format!("{}-{n}", doc.element(id).name());
        doc.set_attr(id, "id", &name);
    }
}
