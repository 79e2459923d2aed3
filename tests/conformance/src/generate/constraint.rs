//! Generates random location, colocation, order and ticket constraints.

use std::fmt::Write as _;

use tierce_tests::random::Random;

use super::FeatureTier;
use super::model::{Cluster, Resource};

/// Returns the names of the tickets that the constraints refer to.
pub(super) fn write_constraints(
    rng: &mut Random,
    tier: FeatureTier,
    cluster: &Cluster,
    out: &mut String,
) -> Vec<String> {
    let resources: Vec<&Resource> =
        cluster.resources.iter().filter(|r| !r.is_fence_device()).collect();
    let mut writer = ConstraintWriter {
        rng,
        tier,
        cluster,
        resources: &resources,
        out,
        last_id_number: 0,
        referenced_tickets: Vec::new(),
    };
    for _ in 0..writer.rng.range_inclusive(0, resources.len() + 1) {
        match writer.rng.pick_weighted(&[(40, 'l'), (25, 'c'), (25, 'o'), (10, 't')]) {
            'l' => writer.write_location(),
            'c' => writer.write_colocation(),
            'o' => writer.write_order(),
            _ => writer.write_ticket_constraint(),
        }
    }
    if tier.0 >= 3 && writer.rng.chance_percent(12) {
        writer.write_resource_set_constraint();
    }
    writer.referenced_tickets
}

struct ConstraintWriter<'a> {
    rng: &'a mut Random,
    tier: FeatureTier,
    cluster: &'a Cluster,
    resources: &'a [&'a Resource],
    out: &'a mut String,
    last_id_number: usize,
    referenced_tickets: Vec<String>,
}

const WEIGHTED_SCORES: &[(u64, &str)] = &[
    (30, "INFINITY"),
    (15, "-INFINITY"),
    (20, "100"),
    (10, "1"),
    (10, "-100"),
    (10, "50"),
    (5, "0"),
];

impl<'a> ConstraintWriter<'a> {
    fn next_id(&mut self, kind: &str) -> String {
        self.last_id_number += 1;
        format!("{kind}{}", self.last_id_number)
    }

    fn pick_resource(&mut self) -> &'a Resource {
        self.resources[self.rng.index(self.resources.len())]
    }

    /// Returns `None` if there are fewer than two resources.
    fn pick_distinct_pair(&mut self) -> Option<(&'a Resource, &'a Resource)> {
        if self.resources.len() < 2 {
            return None;
        }
        let first = self.rng.index(self.resources.len());
        let step = self.rng.range_inclusive(1, self.resources.len() - 1);
        Some((self.resources[first], self.resources[(first + step) % self.resources.len()]))
    }

    fn write_location(&mut self) {
        let id = self.next_id("loc");
        let score = self.rng.pick_weighted(WEIGHTED_SCORES);
        let tagged = !self.cluster.tags.is_empty() && self.rng.chance_percent(30);
        let r =
            if tagged { self.cluster.tags[0].0.as_str() } else { self.pick_resource().id.as_str() };
        let node = &self.cluster.nodes[self.rng.index(self.cluster.nodes.len())].name;
        let discovery = if self.tier.0 >= 2 && self.rng.chance_percent(12) {
            self.rng.pick(&[
                r#" resource-discovery="exclusive""#,
                r#" resource-discovery="never""#,
                r#" resource-discovery="always""#,
            ])
        } else {
            ""
        };
        let _ = match self.rng.pick_weighted(&[(70, 'n'), (12, 'u'), (18, 'a')]) {
            'n' => write!(
                self.out,
                r#"<rsc_location id="{id}" rsc="{r}" node="{node}" score="{score}"{discovery}/>"#
            ),
            'u' => write!(
                self.out,
                "<rsc_location id=\"{id}\" rsc=\"{r}\"{discovery}>\
                 <rule id=\"{id}-r\" score=\"{score}\"><expression id=\"{id}-e\" \
                 attribute=\"#uname\" operation=\"{}\" value=\"{node}\"/></rule></rsc_location>",
                self.rng.pick(&["eq", "ne"]),
            ),
            _ => self.write_location_with_attribute_rule(&id, r, score, discovery),
        };
    }

    fn write_location_with_attribute_rule(
        &mut self,
        id: &str,
        r: &str,
        score: &str,
        discovery: &str,
    ) -> std::fmt::Result {
        let expressions: &[(&str, &str, &str)] = &[
            ("zone", "eq", "east"),
            ("zone", "ne", "west"),
            ("zone", "defined", ""),
            ("load", "not_defined", ""),
            ("load", "lt", "10"),
            ("load", "gte", "5"),
        ];
        let is_compound = self.tier.0 >= 3 && self.rng.chance_percent(25);
        let join = if is_compound { self.rng.pick(&[" boolean-op=\"or\"", ""]) } else { "" };
        write!(
            self.out,
            "<rsc_location id=\"{id}\" rsc=\"{r}\"{discovery}>\
             <rule id=\"{id}-r\" score=\"{score}\"{join}>"
        )?;
        for n in 0..=usize::from(is_compound) {
            let (attribute, operation, value) = self.rng.pick(expressions);
            let value =
                if value.is_empty() { String::new() } else { format!(" value=\"{value}\"") };
            let kind =
                if attribute == "load" && !value.is_empty() { " type=\"number\"" } else { "" };
            write!(
                self.out,
                "<expression id=\"{id}-e{n}\" attribute=\"{attribute}\" \
                 operation=\"{operation}\"{value}{kind}/>"
            )?;
        }
        write!(self.out, "</rule></rsc_location>")
    }

    fn write_colocation(&mut self) {
        let Some((r, with)) = self.pick_distinct_pair() else { return };
        let id = self.next_id("col");
        let score = self.rng.pick_weighted(WEIGHTED_SCORES);
        let mut roles = String::new();
        if with.is_promotable() && self.rng.chance_percent(60) {
            roles.push_str(r#" with-rsc-role="Promoted""#);
        }
        if r.is_promotable() && self.rng.chance_percent(40) {
            roles.push_str(r#" rsc-role="Promoted""#);
        }
        let _ = write!(
            self.out,
            r#"<rsc_colocation id="{id}" rsc="{}" with-rsc="{}" score="{score}"{roles}/>"#,
            r.id, with.id
        );
    }

    fn write_order(&mut self) {
        let Some((first, then)) = self.pick_distinct_pair() else { return };
        let id = self.next_id("ord");
        let kind = self.rng.pick_weighted(&[(70, "Mandatory"), (25, "Optional"), (5, "Serialize")]);
        let mut attributes = String::new();
        if kind != "Serialize" && self.rng.chance_percent(12) {
            attributes.push_str(r#" symmetrical="false""#);
        }
        if first.is_promotable() && self.rng.chance_percent(50) {
            attributes.push_str(r#" first-action="promote""#);
            if !then.is_promotable() || self.rng.chance_percent(50) {
                attributes.push_str(r#" then-action="start""#);
            }
        } else if self.rng.chance_percent(6) {
            attributes.push_str(r#" first-action="stop" then-action="start""#);
        }
        let _ = write!(
            self.out,
            r#"<rsc_order id="{id}" first="{}" then="{}" kind="{kind}"{attributes}/>"#,
            first.id, then.id
        );
    }

    fn write_ticket_constraint(&mut self) {
        let id = self.next_id("tic");
        let r = self.pick_resource();
        let ticket = self.rng.pick(&["ticketA", "ticketB"]).to_owned();
        let mut attributes = String::new();
        if self.rng.chance_percent(80) {
            let _ = write!(
                attributes,
                r#" loss-policy="{}""#,
                self.rng.pick(&["stop", "fence", "freeze", "demote"])
            );
        }
        if r.is_promotable() && self.rng.chance_percent(60) {
            attributes.push_str(r#" rsc-role="Promoted""#);
        }
        let _ = write!(
            self.out,
            r#"<rsc_ticket id="{id}" rsc="{}" ticket="{ticket}"{attributes}/>"#,
            r.id
        );
        if !self.referenced_tickets.contains(&ticket) {
            self.referenced_tickets.push(ticket);
        }
    }

    /// Writes one order or colocation constraint that splits the resources into two sets. Does
    /// nothing if there are fewer than three resources.
    fn write_resource_set_constraint(&mut self) {
        if self.resources.len() < 3 {
            return;
        }
        let id = self.next_id("set");
        let order = self.rng.chance_percent(50);
        let tag = if order { "rsc_order" } else { "rsc_colocation" };
        let strength = if order { r#"kind="Mandatory""# } else { r#"score="INFINITY""# };
        let split = self.rng.range_inclusive(1, self.resources.len() - 1);
        let _ = write!(self.out, r#"<{tag} id="{id}" {strength}>"#);
        let parts: [&[&Resource]; 2] = [&self.resources[..split], &self.resources[split..]];
        for (n, part) in parts.into_iter().enumerate() {
            let sequential = self.rng.chance_percent(70);
            let _ = write!(self.out, r#"<resource_set id="{id}-{n}" sequential="{sequential}">"#);
            for r in part {
                let _ = write!(self.out, r#"<resource_ref id="{}"/>"#, r.id);
            }
            self.out.push_str("</resource_set>");
        }
        let _ = write!(self.out, "</{tag}>");
    }
}
