//! Simulated execution of a transition graph. It proceeds in waves, and each wave runs all actions
//! whose inputs are complete.
//!
//! The plan borrows the CIB, so status changes are collected here and written afterwards. That
//! avoids copying the CIB.

use std::fmt::Write as _;

use tierce_cib::xml::Document;

use super::options::SimulationRequest;
use crate::action::Task;
use crate::actions::Transition;
use crate::arena::{ActIx, ArenaKey};
use crate::history::{StatusChange, apply_status_changes};
use crate::plan::Plan;

#[derive(Debug, Default)]
pub(crate) struct SimulatedExecution {
    pub action_log: String,
    pub status_changes: Vec<StatusChange>,
    pub has_failed_action: bool,
    /// The requested operation failures that occurred.
    pub matched_failure_specs: Vec<String>,
}

/// Runs the actions in waves: each wave holds all actions whose inputs are complete. Stops after
/// the first wave in which an action fails.
pub(crate) fn execute_graph(plan: &Plan<'_>, request: &SimulationRequest) -> SimulatedExecution {
    let mut execution = SimulatedExecution::default();
    let action_count = plan.transition.actions.len();
    let mut done = vec![false; action_count];
    let mut fired = vec![false; plan.graph.synapses.len()];
    let mut stopped = false;
    loop {
        let mut wave = Vec::new();
        for (i, synapse) in plan.graph.synapses.iter().enumerate() {
            if !fired[i] && synapse.inputs.iter().all(|a| done[a.position()]) {
                wave.push(i);
            }
        }
        if wave.is_empty() || stopped {
            break;
        }
        for i in wave {
            fired[i] = true;
            let action = plan.graph.synapses[i].action;
            if execute_action(&plan.transition, action, request, &mut execution) {
                done[action.position()] = true;
            } else {
                execution.has_failed_action = true;
                stopped = true;
            }
        }
    }
    execution
}

/// Returns true if the action succeeded.
fn execute_action(
    transition: &Transition<'_>,
    ix: ActIx,
    request: &SimulationRequest,
    execution: &mut SimulatedExecution,
) -> bool {
    let a = &transition.actions[ix];
    let node = transition.node_name(a.node).to_owned();
    if a.pseudo {
        let node_suffix = if a.task == Task::Fence { format!(" on {node}") } else { String::new() };
        let _ = writeln!(execution.action_log, "  * Pseudo action:   {}{node_suffix}", a.key);
        return true;
    }
    match a.task {
        Task::Fence => {
            let meta = |name| a.meta.iter().find(|(k, _)| k == name).map(|(_, v)| v.as_str());
            let op = meta("stonith_action").unwrap_or("reboot");
            let _ = writeln!(execution.action_log, "  * Fencing {node} ({op})");
            let edit = if op == "on" {
                let device_digests = meta("digests_all").unwrap_or_default().to_owned();
                StatusChange::Unfenced { node, device_digests }
            } else {
                StatusChange::Fenced { node }
            };
            execution.status_changes.push(edit);
            true
        }
        Task::Shutdown => {
            let _ = writeln!(execution.action_log, "  * Cluster action:  do_shutdown on {node}");
            true
        }
        Task::ClearFailcount => {
            let rsc = a.rsc.map_or("", |r| transition.rscs[r].id.as_str());
            let _ = writeln!(
                execution.action_log,
                "  * Cluster action:  clear_failcount for {rsc} on {node}"
            );
            true
        }
        Task::ForgetHistory => {
            let Some(rsc) = a.rsc else { return true };
            let _ = writeln!(
                execution.action_log,
                "  * Cluster action:  lrm_delete for {} on {node}",
                transition.rscs[rsc].id
            );
            let instance = transition.rscs[rsc].id.clone();
            execution.status_changes.push(StatusChange::DeleteHistoryAfterStop {
                node,
                rsc: transition.resource_id_in_history(rsc, a.node),
                instance,
            });
            true
        }
        Task::Delete => {
            let Some(rsc) = a.rsc else { return true };
            let _ = writeln!(
                execution.action_log,
                "  * Resource action: {:<15} delete on {node}",
                transition.resource_id_in_history(rsc, a.node)
            );
            // Pacemaker's `crm_simulate` does not delete the history here, so its final status
            // still lists nodes that only the history mentions. The text output must match that, so
            // the history is deleted only for requests with `return_structured_plan`.
            if request.return_structured_plan {
                let (rsc, instance) = (
                    transition.resource_id_in_history(rsc, a.node),
                    transition.rscs[rsc].id.clone(),
                );
                execution.status_changes.push(StatusChange::DeleteHistoryAfterStop {
                    node,
                    rsc,
                    instance,
                });
            }
            true
        }
        Task::Cancel => {
            let Some(rsc) = a.rsc else { return true };
            let interval =
                a.meta.iter().find(|(k, _)| k == "interval").map_or("0", |(_, v)| v.as_str());
            let _ = writeln!(
                execution.action_log,
                "  * Resource action: {:<15} cancel={interval} on {node}",
                transition.resource_id_in_history(rsc, a.node)
            );
            true
        }
        _ => execute_operation(transition, ix, request, execution),
    }
}

fn execute_operation(
    transition: &Transition<'_>,
    ix: ActIx,
    request: &SimulationRequest,
    execution: &mut SimulatedExecution,
) -> bool {
    let a = &transition.actions[ix];
    let Some(rsc) = a.rsc else { return true };
    let r = &transition.rscs[rsc];
    let node = transition.node_name(a.node);
    let task_name = a.task.as_str();
    let name = transition.resource_id_in_history(rsc, a.node);
    if a.interval_ms > 0 {
        let _ = writeln!(
            execution.action_log,
            "  * Resource action: {name:<15} {task_name}={} on {node}",
            a.interval_ms
        );
    } else {
        let _ =
            writeln!(execution.action_log, "  * Resource action: {name:<15} {task_name} on {node}");
    }
    if a.task == Task::Notify {
        return true;
    }
    let target = a.target_rc.unwrap_or(0);
    let mut record = transition.build_operation_record(ix, target);
    let spec_prefixes = [
        format!("{}_{task_name}_{}@{node}=", r.id, a.interval_ms),
        format!("{}_{task_name}_{}@{node}=", r.base_id, a.interval_ms),
    ];
    let failure = request.failing_operations.iter().find_map(|spec| {
        let rc = spec_prefixes.iter().find_map(|w| spec.strip_prefix(w.as_str()))?;
        Some((spec, rc.parse::<i32>().ok()?))
    });
    if let Some((spec, rc)) = failure {
        execution.matched_failure_specs.push(spec.clone());
        record.rc = rc;
        let _ = writeln!(
            execution.action_log,
            "    Pretending action {} failed with rc={rc}",
            ix.position() + 1
        );
        execution.status_changes.push(StatusChange::CountFailure {
            node: node.to_owned(),
            rsc: record.rsc.clone(),
            op: format!("{task_name}_{}", a.interval_ms),
            timestamp: transition.now.epoch_seconds(),
            increment: None,
        });
    }
    execution.status_changes.push(StatusChange::OperationResult(Box::new(record)));
    failure.is_none()
}

impl SimulatedExecution {
    pub(crate) fn write_status_changes(&self, doc: &mut Document) {
        apply_status_changes(doc, &self.status_changes);
    }
}
