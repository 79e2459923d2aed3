//! Turns `#health*` node attributes into location scores, according to `node-health-strategy`.

use tierce_cib::values::{self, add_scores};

use crate::arena::NodeIx;
use crate::constraints::ConstraintBuilder;

impl ConstraintBuilder<'_, '_> {
    /// Resources with `allow-unhealthy-nodes` are exempt.
    pub(crate) fn apply_node_health(&mut self) {
        let Some(scores) = self.health_scores() else { return };
        let nodes: Vec<(NodeIx, i32)> = self
            .nodes
            .keys()
            .map(|node| {
                let mut sum = scores.base;
                for (name, value) in &self.nodes[node].attributes {
                    if name.starts_with("#health") {
                        sum = add_scores(
                            sum,
                            match value.as_ref() {
                                "red" => scores.red,
                                "yellow" => scores.yellow,
                                "green" => scores.green,
                                number => values::parse_score(number).unwrap_or(0),
                            },
                        );
                    }
                }
                (node, sum)
            })
            .filter(|(_, sum)| *sum != 0)
            .collect();
        for rsc in self.top_level_rscs.clone() {
            if values::is_true(self.rscs[rsc].meta.get("allow-unhealthy-nodes")) {
                continue;
            }
            for (node, sum) in &nodes {
                self.add_implicit_location_score(rsc, *node, *sum, "node-health");
            }
        }
    }
}
