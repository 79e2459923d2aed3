//! Rejects transition graphs with a cycle, which could never complete.
//!
//! Only contradictory orderings produce such a graph. Pacemaker passes it on, and the transition
//! then fails with "An invalid transition was produced". A cycle among actions that are not
//! scheduled is harmless and is not detected.

use crate::Error;
use crate::arena::{ActIx, ArenaKey as _, OrdIx};
use crate::plan::Plan;

const MAX_NAMES_IN_ERROR: usize = 8;

impl Plan<'_> {
    /// The error names the actions of one cycle and the constraints that cause it.
    pub(crate) fn check_acyclic(&self) -> Result<(), Error> {
        let order = self.topological_order();
        if order.len() == self.graph.synapses.len() {
            return Ok(());
        }
        let mut stuck = vec![false; self.transition.actions.len()];
        for synapse in &self.graph.synapses {
            stuck[synapse.action.position()] = true;
        }
        for done in order {
            stuck[self.graph.synapses[done].action.position()] = false;
        }
        let cycle = self.find_cycle(&stuck);
        Err(self.cycle_error(&cycle))
    }

    /// Follows inputs among the `stuck` actions until one repeats.
    fn find_cycle(&self, stuck: &[bool]) -> Vec<ActIx> {
        let is_stuck = |a: &ActIx| stuck[a.position()];
        let mut path: Vec<ActIx> = Vec::new();
        let mut current = self.graph.synapses.iter().map(|s| s.action).find(is_stuck);
        while let Some(ix) = current {
            if let Some(cycle_start) = path.iter().position(|w| *w == ix) {
                return path.split_off(cycle_start);
            }
            path.push(ix);
            current = self.action_inputs(ix).iter().copied().find(is_stuck);
        }
        path
    }

    fn cycle_error(&self, cycle: &[ActIx]) -> Error {
        let transition = &self.transition;
        let mut orders: Vec<OrdIx> = Vec::new();
        for (i, then) in cycle.iter().enumerate() {
            let first = cycle[(i + 1) % cycle.len()];
            let between =
                transition.actions[*then].predecessors.iter().filter(|e| e.first == first);
            orders.extend(between.filter_map(|e| e.constraint));
        }
        orders.sort_unstable();
        orders.dedup();
        let ellipsis = |n: usize| if n > MAX_NAMES_IN_ERROR { ", …" } else { "" };
        let steps: Vec<String> = cycle
            .iter()
            .take(MAX_NAMES_IN_ERROR)
            .map(|ix| transition.describe_action(*ix))
            .collect();
        let line = |ix: OrdIx| transition.constraints.order_xml[ix].line();
        let named: Vec<String> = orders
            .iter()
            .take(MAX_NAMES_IN_ERROR)
            .map(|ix| {
                format!(
                    "{} (line {})",
                    transition.constraints.order_xml[*ix].id().unwrap_or(""),
                    line(*ix)
                )
            })
            .collect();
        Error::InvalidConfig {
            reason: format!(
                "steps wait for each other: {}{}: by the orderings {}{}",
                steps.join(", "),
                ellipsis(cycle.len()),
                named.join(", "),
                ellipsis(orders.len())
            ),
            location: orders.first().map_or_else(String::new, |ix| format!("line {}", line(*ix))),
        }
    }
}
