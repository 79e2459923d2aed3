//! A plan as numbered steps in execution order, with descriptions and reasons.

use crate::action::Task;
use crate::arena::{ActIx, ArenaKey as _};
use crate::plan::Plan;
use crate::reasons::ActionExplanation;
use crate::simulate::summary::{self, PlannedChange};

/// One action of the graph.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// The position in execution order, starting at 1.
    pub number: usize,
    /// For example `start web on n1`.
    pub description: String,
    pub task: Task,
    /// The name of `task`, or the action's key for `Task::Pseudo`.
    pub task_name: String,
    pub resource: Option<String>,
    pub node: Option<String>,
    /// The step executes nothing. It only orders other steps, or another step implies it, as
    /// fencing implies a stop.
    pub is_pseudo_action: bool,
    /// The numbers of the steps that must finish first, ascending.
    pub prerequisites: Vec<usize>,
    pub explanation: ActionExplanation,
}

impl Plan<'_> {
    /// Returns the steps in topological order.
    pub fn steps(&self) -> Vec<Step> {
        let order = self.topological_order();
        let mut number = vec![0; self.transition.actions.len()];
        for (i, synapse) in order.iter().enumerate() {
            number[self.graph.synapses[*synapse].action.position()] = i + 1;
        }
        let step = |(i, synapse): (usize, &usize)| {
            let synapse = &self.graph.synapses[*synapse];
            let mut prerequisites: Vec<usize> = synapse
                .inputs
                .iter()
                .map(|action| number[action.position()])
                .filter(|n| *n > 0)
                .collect();
            prerequisites.sort_unstable();
            self.build_step(i + 1, synapse.action, prerequisites)
        };
        order.iter().enumerate().map(step).collect()
    }

    /// Returns the actions that are required but cannot run, except those of unmanaged primitives.
    pub fn blocked_actions(&self) -> Vec<ActionExplanation> {
        let transition = &self.transition;
        let mut blocked = Vec::new();
        for ix in transition.actions.keys() {
            let action = &transition.actions[ix];
            let managed = action.rsc.is_none_or(|r| {
                transition.status[r].managed || !transition.rscs[r].children.is_empty()
            });
            if !action.optional && !action.pseudo && managed && !transition.is_in_graph(ix) {
                blocked.extend(transition.explain_action_if_required(ix));
            }
        }
        blocked
    }

    /// Returns one entry per fenced node and per changed resource.
    pub fn changes(&self) -> Vec<PlannedChange> {
        summary::planned_changes(self)
    }

    /// The latest time for the next scheduler run, in seconds since the Unix epoch.
    pub fn recheck_at(&self) -> Option<i64> {
        self.transition.recheck_at.get()
    }

    /// Returns synapse indices, by Kahn's algorithm. Synapses in or after a cycle are omitted.
    pub(crate) fn topological_order(&self) -> Vec<usize> {
        let synapses = &self.graph.synapses;
        let mut synapse_index = vec![usize::MAX; self.transition.actions.len()];
        for (i, s) in synapses.iter().enumerate() {
            synapse_index[s.action.position()] = i;
        }
        let mut pending_inputs = vec![0_usize; synapses.len()];
        let mut successors: Vec<Vec<usize>> = vec![Vec::new(); synapses.len()];
        for (i, s) in synapses.iter().enumerate() {
            for input in s
                .inputs
                .iter()
                .map(|action| synapse_index[action.position()])
                .filter(|p| *p != usize::MAX)
            {
                pending_inputs[i] += 1;
                successors[input].push(i);
            }
        }
        let mut ready: std::collections::BTreeSet<usize> =
            (0..synapses.len()).filter(|i| pending_inputs[*i] == 0).collect();
        let mut order = Vec::with_capacity(synapses.len());
        while let Some(index) = ready.pop_first() {
            order.push(index);
            for successor in &successors[index] {
                pending_inputs[*successor] -= 1;
                if pending_inputs[*successor] == 0 {
                    ready.insert(*successor);
                }
            }
        }
        order
    }

    fn build_step(&self, number: usize, ix: ActIx, prerequisites: Vec<usize>) -> Step {
        let transition = &self.transition;
        let action = &transition.actions[ix];
        let node = action.node.map(|n| transition.nodes[n].name.to_string());
        let resource = action.rsc.map(|r| transition.rscs[r].id.clone());
        let task_name = if action.task == Task::Pseudo {
            action.key.to_string()
        } else {
            action.task.as_str().to_owned()
        };
        let explanation = transition.explain_action(ix);
        Step {
            number,
            description: transition.describe_action(ix),
            task: action.task,
            task_name,
            resource,
            node,
            is_pseudo_action: action.pseudo,
            prerequisites,
            explanation,
        }
    }
}

impl crate::actions::Transition<'_> {
    pub(crate) fn describe_action(&self, ix: ActIx) -> String {
        let action = &self.actions[ix];
        let on = action.node.map_or(String::new(), |n| format!(" on {}", self.nodes[n].name));
        let name = action.rsc.map_or("", |r| self.rscs[r].id.as_str());
        let meta =
            |name: &str| action.meta.iter().find(|(k, _)| k == name).map(|(_, v)| v.as_str());
        match action.task {
            Task::Fence => {
                let node = self.node_name(action.node);
                format!("fence {node} ({})", meta("stonith_action").unwrap_or("reboot"))
            }
            Task::Shutdown => format!("shut {} down", self.node_name(action.node)),
            Task::Pseudo => action.key.to_string(),
            Task::ClearFailcount => format!("forget failures of {name}{on}"),
            Task::Delete => format!("forget history of {name}{on}"),
            Task::Cancel => format!("end recurring operation {}{on}", action.key),
            Task::Monitor if action.interval_ms == 0 => format!("probe {name}{on}"),
            Task::Monitor => format!("monitor {name} every {} ms{on}", action.interval_ms),
            Task::MigrateTo => {
                format!("migrate {name}{on} to {}", meta("migrate_target").unwrap_or("?"))
            }
            Task::MigrateFrom => {
                format!("take {name} over{on} from {}", meta("migrate_source").unwrap_or("?"))
            }
            Task::Stop if action.is_migration_step && action.migratable => {
                let target = action.rsc.and_then(|r| self.placement[r].assigned_node);
                format!(
                    "stop {name}{on} (moved live: it runs on {} by then)",
                    self.node_name(target)
                )
            }
            task => format!("{} {name}{on}", task.as_str()),
        }
    }
}
