//! Generates random CIBs with a consistent status section.
//!
//! A small model (nodes, resources, placement) is generated first and then written as XML. This
//! keeps histories coherent: running resources were probed and started, and failures have fail
//! counts. Features are weighted so that most CIBs use few, which makes a disagreement easy to
//! attribute.
//!
//! The CIBs use `stonith-*` option names and the pacemaker-3.9 schema, which older Pacemaker
//! releases also accept.

mod constraint;
mod history;
mod model;

use std::fmt::Write as _;

use model::{Cluster, Node, Resource, ResourceVariant};
use tierce_tests::random::Random;

/// Limits the features in a generated CIB. Tier 1 has primitives, and tier 2 adds groups, clones
/// and `resource-discovery`. Tier 3 adds promotable clones, resource sets, templates, tags, rules
/// with two expressions, maintenance, migration, utilization and node health.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FeatureTier(pub(crate) u8);

/// The same seed and tier always give the same XML.
pub(crate) fn random_cib(seed: u64, tier: FeatureTier) -> String {
    let mut generator = crate::seeded_rng(seed);
    let rng = &mut generator;
    let cluster = model::random_cluster(rng, tier);
    let quorum = rng.chance_percent(88);
    let mut out = String::new();
    let dc = cluster
        .nodes
        .iter()
        .find(|n| n.state.has_running_controller())
        .map_or("", |n| n.id.as_str());
    let _ = write!(
        out,
        "<cib crm_feature_set=\"3.16.1\" validate-with=\"pacemaker-3.9\" admin_epoch=\"0\" \
         epoch=\"5\" num_updates=\"2\" have-quorum=\"{}\" dc-uuid=\"{dc}\" \
         execution-date=\"1700000000\"><configuration>",
        u8::from(quorum),
    );
    write_cluster_options(rng, tier, &mut out);
    write_nodes(&cluster, &mut out);
    out.push_str("<resources>");
    for template in &cluster.template_ids {
        let _ = write!(
            out,
            "<template id=\"{template}\" class=\"ocf\" provider=\"pacemaker\" type=\"Dummy\">\
             <operations><op id=\"{template}-m\" name=\"monitor\" interval=\"10s\" \
             timeout=\"20s\"/></operations></template>"
        );
    }
    for r in &cluster.resources {
        write_resource(r, &mut out);
    }
    out.push_str("</resources><constraints>");
    let tickets = constraint::write_constraints(rng, tier, &cluster, &mut out);
    out.push_str("</constraints>");
    write_resource_defaults(rng, &mut out);
    write_tags(&cluster, &mut out);
    out.push_str("</configuration><status>");
    history::write_random_node_states(rng, &cluster, &mut out);
    if !tickets.is_empty() {
        out.push_str("<tickets>");
        for t in &tickets {
            write_ticket_state(rng, t, &mut out);
        }
        out.push_str("</tickets>");
    }
    out.push_str("</status></cib>");
    out
}

fn write_cluster_options(rng: &mut Random, tier: FeatureTier, out: &mut String) {
    out.push_str(r#"<crm_config><cluster_property_set id="opts">"#);
    let mut set = |name: &str, value: &str| write_nvpair(out, "opts", name, value);
    set("stonith-enabled", if rng.chance_percent(75) { "true" } else { "false" });
    // Set explicitly, because the default differs between Pacemaker releases.
    set("concurrent-fencing", "true");
    let policies = [(40, "ignore"), (30, "stop"), (10, "freeze"), (5, "demote"), (15, "")];
    let policy = rng.pick_weighted(&policies);
    if !policy.is_empty() {
        set("no-quorum-policy", policy);
    }
    let rare: &[(u64, &str, &[&str])] = &[
        (10, "symmetric-cluster", &["false"]),
        (3, "stop-all-resources", &["true"]),
        (8, "start-failure-is-fatal", &["false"]),
        (5, "startup-fencing", &["false"]),
        (5, "stonith-action", &["off", "reboot"]),
        (4, "enable-startup-probes", &["false"]),
        (3, "stop-orphan-resources", &["false"]),
        (3, "stop-orphan-actions", &["false"]),
        (3, "priority-fencing-delay", &["5s"]),
    ];
    for (percent, name, values) in rare {
        if rng.chance_percent(*percent) {
            set(name, rng.pick(values));
        }
    }
    if tier.0 >= 3 {
        let rare: &[(u64, &str, &[&str])] = &[
            (5, "maintenance-mode", &["true"]),
            (10, "placement-strategy", &["utilization", "balanced", "minimal"]),
            (6, "node-health-strategy", &["only-green", "migrate-on-red", "progressive", "custom"]),
        ];
        for (percent, name, values) in rare {
            if rng.chance_percent(*percent) {
                set(name, rng.pick(values));
            }
        }
    }
    out.push_str("</cluster_property_set></crm_config>");
}

fn write_nodes(cluster: &Cluster, out: &mut String) {
    out.push_str("<nodes>");
    for Node { id, name, attributes, cpu_capacity: capacity, .. } in &cluster.nodes {
        let _ = write!(out, r#"<node id="{id}" uname="{name}">"#);
        if !attributes.is_empty() {
            let set = format!("{name}-a");
            let _ = write!(out, r#"<instance_attributes id="{set}">"#);
            for (n, v) in attributes {
                write_nvpair(out, &set, n, v);
            }
            out.push_str("</instance_attributes>");
        }
        if let Some(capacity) = capacity {
            let set = format!("{name}-u");
            let _ = write!(out, r#"<utilization id="{set}">"#);
            write_nvpair(out, &set, "cpu", &capacity.to_string());
            out.push_str("</utilization>");
        }
        out.push_str("</node>");
    }
    out.push_str("</nodes>");
}

fn write_resource(r: &Resource, out: &mut String) {
    let Resource { id, meta_attributes: meta, .. } = r;
    match &r.variant {
        ResourceVariant::Primitive(p) => {
            if let Some(template) = &p.template_id {
                let _ = write!(out, r#"<primitive id="{id}" template="{template}">"#);
            } else if p.is_fence_device {
                let _ = write!(out, r#"<primitive id="{id}" class="stonith" type="fence_xvm">"#);
            } else {
                let kind = if p.uses_stateful_agent { "Stateful" } else { "Dummy" };
                let _ = write!(
                    out,
                    r#"<primitive id="{id}" class="ocf" provider="pacemaker" type="{kind}">"#
                );
            }
            write_meta_attributes(id, meta, out);
            if let Some(cpu) = p.cpu_utilization {
                let set = format!("{id}-u");
                let _ = write!(out, r#"<utilization id="{set}">"#);
                write_nvpair(out, &set, "cpu", &cpu.to_string());
                out.push_str("</utilization>");
            }
            if !p.operations.is_empty() {
                out.push_str("<operations>");
                for o in &p.operations {
                    let _ = write!(
                        out,
                        r#"<op id="{id}-{}-{}" name="{}" interval="{}""#,
                        o.name,
                        o.interval_secs,
                        o.name,
                        o.format_interval()
                    );
                    o.extra_attributes.iter().for_each(|(n, v)| {
                        let _ = write!(out, r#" {n}="{v}""#);
                    });
                    out.push_str("/>");
                }
                out.push_str("</operations>");
            }
            out.push_str("</primitive>");
        }
        ResourceVariant::Group(members) => {
            let _ = write!(out, r#"<group id="{id}">"#);
            write_meta_attributes(id, meta, out);
            for m in members {
                write_resource(m, out);
            }
            out.push_str("</group>");
        }
        ResourceVariant::Clone(inner) => {
            let _ = write!(out, r#"<clone id="{id}">"#);
            write_meta_attributes(id, meta, out);
            write_resource(inner, out);
            out.push_str("</clone>");
        }
    }
}

fn write_meta_attributes(id: &str, meta: &[(&str, String)], out: &mut String) {
    if !meta.is_empty() {
        let set = format!("{id}-meta");
        let _ = write!(out, r#"<meta_attributes id="{set}">"#);
        for (n, v) in meta {
            write_nvpair(out, &set, n, v);
        }
        out.push_str("</meta_attributes>");
    }
}

fn write_resource_defaults(rng: &mut Random, out: &mut String) {
    if rng.chance_percent(25) {
        out.push_str(r#"<rsc_defaults><meta_attributes id="rd">"#);
        write_nvpair(out, "rd", "resource-stickiness", rng.pick(&["1", "100", "INFINITY"]));
        if rng.chance_percent(30) {
            write_nvpair(out, "rd", "migration-threshold", rng.pick(&["1", "3"]));
        }
        out.push_str("</meta_attributes></rsc_defaults>");
    }
}

fn write_tags(cluster: &Cluster, out: &mut String) {
    if cluster.tags.is_empty() {
        return;
    }
    out.push_str("<tags>");
    for (tag, members) in &cluster.tags {
        let _ = write!(out, r#"<tag id="{tag}">"#);
        for r in members {
            let _ = write!(out, r#"<obj_ref id="{r}"/>"#);
        }
        out.push_str("</tag>");
    }
    out.push_str("</tags>");
}

fn write_ticket_state(rng: &mut Random, name: &str, out: &mut String) {
    if rng.chance_percent(15) {
        return; // a ticket without a state counts as not granted
    }
    let granted = rng.chance_percent(50);
    let _ = write!(out, r#"<ticket_state id="{name}" granted="{granted}""#);
    if granted || rng.chance_percent(50) {
        out.push_str(r#" last-granted="1699990000""#);
    }
    if rng.chance_percent(20) {
        out.push_str(r#" standby="true""#);
    }
    out.push_str("/>");
}

fn write_nvpair(out: &mut String, set: &str, name: &str, value: &str) {
    let id = name.trim_start_matches('#');
    let _ = write!(out, r#"<nvpair id="{set}-{id}" name="{name}" value="{value}"/>"#);
}

#[cfg(test)]
mod tests {
    use super::*;
    use tierce_cib::xml::Document;

    #[test]
    fn random_cib_is_deterministic_and_has_unique_ids() {
        for seed in 0..300 {
            let tier = FeatureTier((seed % 3 + 1) as u8);
            let text = random_cib(seed, tier);
            let document = Document::parse(text.clone()).unwrap_or_else(|e| panic!("{seed}: {e}"));
            let configuration = document.root().child("configuration").expect("section exists");
            let mut ids: Vec<_> = configuration
                .descendants()
                .filter(|e| e.name() != "obj_ref" && e.name() != "resource_ref")
                .filter_map(tierce_cib::xml::Element::id)
                .collect();
            let before = ids.len();
            ids.sort_unstable();
            ids.dedup();
            assert_eq!(ids.len(), before, "seed {seed}: duplicate ID\n{text}");
            assert_eq!(random_cib(seed, tier), text);
        }
    }

    #[test]
    fn random_cluster_always_has_an_online_node() {
        for seed in 0..100 {
            let c = model::random_cluster(&mut crate::seeded_rng(seed), FeatureTier(3));
            assert!(c.nodes.iter().any(|n| n.state == model::NodeState::Online), "seed {seed}");
        }
    }
}
