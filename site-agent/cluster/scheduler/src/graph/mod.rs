//! Builds the transition graph from the required, runnable actions and their edges.

pub(crate) mod cycles;
pub(crate) mod render;
pub(crate) mod xml;

use crate::action::{Task, flag};
use crate::actions::Transition;
use crate::arena::{ActIx, ArenaKey, NodeIx};
use crate::model::NodeKind;

/// Pacemaker's term for an action together with the actions that must complete before it.
#[derive(Debug, Clone)]
pub(crate) struct Synapse {
    pub action: ActIx,
    /// Sorted and free of duplicates.
    pub inputs: Vec<ActIx>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct TransitionGraph {
    /// In the order in which the actions were created, not in execution order.
    pub synapses: Vec<Synapse>,
}

impl Transition<'_> {
    pub(crate) fn is_in_graph(&self, ix: ActIx) -> bool {
        let action = &self.actions[ix];
        if !action.runnable || (action.optional && !action.always_in_graph) {
            return false;
        }
        if let Some(rsc) = action.rsc {
            let resource = &self.rscs[rsc];
            let is_monitoring = matches!(action.task, Task::Monitor | Task::Cancel);
            if !self.status[rsc].managed && resource.children.is_empty() && !is_monitoring {
                return false;
            }
        }
        if action.pseudo
            || matches!(action.task, Task::Fence | Task::Shutdown | Task::ForgetHistory)
        {
            return true;
        }
        let Some(node) = action.node else { return false };
        let n = &self.nodes[node];
        if n.kind == NodeKind::Guest && !self.status[node].requires_remote_reset
            || action.task == Task::ClearFailcount
        {
            return true;
        }
        self.status[node].online
    }

    fn is_edge_in_graph(&self, first: ActIx, then: ActIx, flags: u32) -> bool {
        if flags == 0 || !self.is_in_graph(first) {
            return false;
        }
        let (first_action, then_action) = (&self.actions[first], &self.actions[then]);
        if flags & flag::ONLY_ON_SAME_NODE != 0
            && first_action.node.is_some()
            && then_action.node.is_some()
            && first_action.node != then_action.node
        {
            return false;
        }
        if flags & flag::UNLESS_FIRST_MIGRATES != 0 && first_action.migratable {
            return false;
        }
        if flags == flag::ORDERED && first_action.task == Task::Stop && first_action.migratable {
            // A migrating resource stays active, so an optional ordering does not wait for its
            // stop.
            return false;
        }
        if flags & flag::WAIT_FOR_CAPACITY != 0 {
            let target_node = if then_action.task == Task::MigrateTo {
                then_action.rsc.and_then(|resource| self.placement[resource].assigned_node)
            } else {
                then_action.node
            };
            if first_action.node != target_node || first_action.optional || target_node.is_none() {
                return false;
            }
        }
        true
    }

    pub(crate) fn build_graph(&self) -> TransitionGraph {
        let mut graph = TransitionGraph::default();
        for ix in self.actions.keys() {
            if !self.is_in_graph(ix) {
                continue;
            }
            let mut inputs: Vec<ActIx> = self.actions[ix]
                .predecessors
                .iter()
                .filter(|e| self.is_edge_in_graph(e.first, ix, e.flags))
                .map(|e| e.first)
                .collect();
            inputs.sort_unstable();
            inputs.dedup();
            graph.synapses.push(Synapse { action: ix, inputs });
        }
        self.drop_cyclic_soft_edges(&mut graph);
        graph
    }

    /// Drops capacity and serialization edges that close a cycle, because a cycle would deadlock.
    /// The inputs of resource actions are examined before those of cluster-wide actions, newest
    /// first. So in a cycle, the resource that was scheduled last is the one that stops waiting for
    /// capacity.
    ///
    /// A probe likewise stops waiting for an unfencing that waits for it. That happens if a
    /// resource must stop before the unfencing, and its dependent may run on the same node.
    fn drop_cyclic_soft_edges(&self, graph: &mut TransitionGraph) {
        let soft = flag::SERIALIZE | flag::WAIT_FOR_CAPACITY;
        let is_soft = |first: ActIx, then: ActIx| {
            let action = &self.actions[then];
            action.predecessors.iter().any(|e| e.first == first && e.flags & soft != 0)
                || (action.task, action.interval_ms) == (Task::Monitor, 0)
                    && self.is_unfencing(first)
        };
        let mut synapse_index = vec![usize::MAX; self.actions.len()];
        for (i, s) in graph.synapses.iter().enumerate() {
            synapse_index[s.action.position()] = i;
        }
        let (resource_synapses, cluster_synapses): (Vec<usize>, Vec<usize>) =
            (0..graph.synapses.len())
                .rev()
                .partition(|i| self.actions[graph.synapses[*i].action].rsc.is_some());
        for i in resource_synapses.into_iter().chain(cluster_synapses) {
            let then = graph.synapses[i].action;
            for input in graph.synapses[i].inputs.clone() {
                if !is_soft(input, then) {
                    continue;
                }
                if has_path(graph, &synapse_index, then, input) {
                    graph.synapses[i].inputs.retain(|x| *x != input);
                }
            }
        }
    }

    /// Empty for `None`.
    pub(crate) fn node_name(&self, node: Option<NodeIx>) -> &str {
        node.map_or("", |n| self.nodes[n].name.as_ref())
    }
}

/// True if `to` waits for `from`, directly or transitively.
fn has_path(graph: &TransitionGraph, synapse_index: &[usize], from: ActIx, to: ActIx) -> bool {
    let mut stack = vec![to];
    let mut visited = std::collections::HashSet::new();
    while let Some(current) = stack.pop() {
        if current == from {
            return true;
        }
        if visited.insert(current) && synapse_index[current.position()] != usize::MAX {
            stack.extend(&graph.synapses[synapse_index[current.position()]].inputs);
        }
    }
    false
}
