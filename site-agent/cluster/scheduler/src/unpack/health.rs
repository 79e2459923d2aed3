//! Node health, from the attributes whose names begin with `#health`.

use tierce_cib::values::{self, INFINITY};

use crate::facts::Facts;
use crate::model::NodeHealth;

pub(crate) struct HealthScores {
    pub base: i32,
    pub green: i32,
    pub yellow: i32,
    pub red: i32,
}

impl Facts<'_> {
    /// Returns `None` if `node-health-strategy` is `none` or unknown.
    pub(crate) fn health_scores(&self) -> Option<HealthScores> {
        let option = |name: &str, default: i32| {
            self.options
                .configured_values
                .get(name)
                .and_then(values::parse_score)
                .unwrap_or(default)
        };
        let strategy = self.options.configured_values.get("node-health-strategy").unwrap_or("none");
        Some(match strategy {
            "migrate-on-red" => HealthScores { base: 0, green: 0, yellow: 0, red: -INFINITY },
            "only-green" => HealthScores { base: 0, green: 0, yellow: -INFINITY, red: -INFINITY },
            "progressive" | "custom" => HealthScores {
                base: option("node-health-base", 0),
                green: option("node-health-green", 0),
                yellow: option("node-health-yellow", 0),
                red: option("node-health-red", -INFINITY),
            },
            _ => return None,
        })
    }

    /// Each node gets the worst value among its health attributes.
    pub(super) fn unpack_node_health(&mut self) {
        if self.health_scores().is_none() {
            return;
        }
        for node in self.nodes.keys() {
            let mut worst = NodeHealth::Green;
            for (name, value) in &self.nodes[node].attributes {
                if !name.starts_with("#health") {
                    continue;
                }
                let health = match value.as_ref() {
                    "red" => NodeHealth::Red,
                    "yellow" => NodeHealth::Yellow,
                    "green" => NodeHealth::Green,
                    number => match values::parse_score(number) {
                        Some(n) if n <= -INFINITY => NodeHealth::Red,
                        Some(_) => NodeHealth::Green,
                        None => NodeHealth::Yellow,
                    },
                };
                worst = worst.min(health);
            }
            self.nodes[node].health = worst;
        }
    }
}
