//! Prints a plan: a summary, the changes, the steps, and what cannot be done.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde_json::{Value, json};
use tierce_cib::time::Moment;
use tierce_scheduler::simulate::{ClusterSnapshot, PlannedChange, SimulationOutput};
use tierce_scheduler::{Step, Task};

use super::explain::{action_json, format_action};
use crate::format::escape_controls;

/// The first line of a plan, such as "3 actions: move 1."
fn format_summary(outcome: &SimulationOutput) -> String {
    let action_count = outcome.steps.iter().filter(|s| !s.is_pseudo_action).count();
    if action_count == 0 && outcome.blocked_actions.is_empty() {
        return "Nothing is to be done.".to_owned();
    }
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for change in &outcome.changes {
        *counts.entry(change.kind.as_str()).or_default() += 1;
    }
    let mut parts: Vec<String> =
        counts.iter().map(|(verb, n)| format!("{} {n}", verb.to_lowercase())).collect();
    if !outcome.blocked_actions.is_empty() {
        parts.push(format!("{} blocked", outcome.blocked_actions.len()));
    }
    let breakdown =
        if parts.is_empty() { String::new() } else { format!(": {}", parts.join(", ")) };
    format!("{action_count} actions{breakdown}.")
}

fn push_escaped_line(text: &mut String, row: &str) {
    text.push_str(&escape_controls(row));
    text.push('\n');
}

fn format_change(change: &PlannedChange) -> String {
    let place = format!("{}{}", change.from_label, change.to_label);
    let mut row = format!("{:<14} {:<20} {place}", change.kind, change.resource_or_node);
    if !change.reason.is_empty() {
        row = format!("{row}  ({})", change.reason);
    }
    row.trim_end().to_owned()
}

struct VisibleStep<'a> {
    /// Counts from 1, skipping hidden steps.
    display_number: usize,
    step: &'a Step,
    /// The numbers of the visible steps that must finish first.
    predecessors: Vec<usize>,
}

/// Hides pseudo-actions other than fencing, unless `include_pseudo` is set.
fn visible_steps(steps: &[Step], include_pseudo: bool) -> Vec<VisibleStep<'_>> {
    let mut new_numbers = vec![0; steps.len() + 1];
    // The successors of a hidden step inherit its dependencies.
    let mut hidden_dependencies: Vec<Vec<usize>> = vec![Vec::new(); steps.len() + 1];
    let mut visible = Vec::new();
    for step in steps {
        let mut before: Vec<usize> = Vec::new();
        for predecessor in &step.prerequisites {
            if new_numbers[*predecessor] > 0 {
                before.push(new_numbers[*predecessor]);
            } else {
                before.extend(&hidden_dependencies[*predecessor]);
            }
        }
        before.sort_unstable();
        before.dedup();
        if include_pseudo || !step.is_pseudo_action || step.task == Task::Fence {
            new_numbers[step.number] = visible.len() + 1;
            visible.push(VisibleStep {
                display_number: visible.len() + 1,
                step,
                predecessors: before,
            });
        } else {
            hidden_dependencies[step.number] = before;
        }
    }
    visible
}

pub(super) fn format_plan(outcome: &SimulationOutput, include_pseudo: bool) -> String {
    let mut text = String::new();
    push_escaped_line(&mut text, &format_summary(outcome));
    if !outcome.changes.is_empty() {
        text.push_str("\nChanges:\n");
        for change in &outcome.changes {
            push_escaped_line(&mut text, &format!("  {}", format_change(change)));
        }
    }
    let steps = visible_steps(&outcome.steps, include_pseudo);
    if !steps.is_empty() {
        text.push_str("\nSteps:\n");
    }
    for VisibleStep { display_number: number, step, predecessors: after } in steps {
        let mut row = format!("  {number:>3}  {}", step.description);
        if !after.is_empty() {
            let after: Vec<String> = after.iter().map(ToString::to_string).collect();
            let _ = write!(row, "  [after {}]", after.join(", "));
        }
        if let Some(reason) = &step.explanation.reason {
            let _ = write!(row, "  because of {reason}");
        }
        if let Some(constraint) = &step.explanation.constraint {
            let _ = write!(row, " (constraint {constraint})");
        }
        push_escaped_line(&mut text, &row);
    }
    if !outcome.blocked_actions.is_empty() {
        text.push_str("\nCan not be done:\n");
        for action in &outcome.blocked_actions {
            push_escaped_line(&mut text, &format!("  {}", format_action(action)));
        }
    }
    if let Some(at) = outcome.recheck_at.and_then(|at| Moment::from_epoch_seconds(at, 0)) {
        text.push('\n');
        push_escaped_line(&mut text, &format!("To be planned again at {at} at the latest."));
    }
    text
}

pub(super) fn format_simulation(outcome: &SimulationOutput, include_pseudo: bool) -> String {
    let mut text = String::new();
    for event in &outcome.injected_events {
        push_escaped_line(&mut text, event);
    }
    text.push_str(&format_plan(outcome, include_pseudo));
    let verdict =
        if outcome.transition_failed { "A step failed; then:" } else { "All done; then:" };
    text.push('\n');
    push_escaped_line(&mut text, verdict);
    for (name, state) in &outcome.state_after.node_states {
        push_escaped_line(&mut text, &format!("  node {name}: {state}"));
    }
    for resource in &outcome.state_after.resources {
        let places = if resource.active_on.is_empty() {
            String::new()
        } else {
            format!(" on {}", resource.active_on.join(", "))
        };
        push_escaped_line(
            &mut text,
            &format!("  {}: {}{places}", resource.id, resource.role.to_lowercase()),
        );
    }
    text
}

pub(super) fn plan_json(outcome: &SimulationOutput) -> Value {
    let changes: Vec<Value> = outcome
        .changes
        .iter()
        .map(|c| {
            let verb = c.kind.to_string();
            json!({
                "verb": verb,
                "what": c.resource_or_node,
                "from": c.from_label,
                "to": c.to_label,
                "why": c.reason,
            })
        })
        .collect();
    let steps: Vec<Value> = outcome
        .steps
        .iter()
        .map(|step| {
            json!({
                "number": step.number,
                "what": step.description,
                "task": step.task_name,
                "resource": step.resource,
                "node": step.node,
                "pseudo": step.is_pseudo_action,
                "after": step.prerequisites,
                "reason": action_json(&step.explanation),
            })
        })
        .collect();
    let blocked: Vec<Value> = outcome.blocked_actions.iter().map(action_json).collect();
    json!({
        "verdict": format_summary(outcome),
        "changes": changes,
        "steps": steps,
        "blocked": blocked,
        "look_again": outcome.recheck_at,
        "before": cluster_state_json(&outcome.state_before),
    })
}

pub(super) fn simulation_json(outcome: &SimulationOutput) -> Value {
    let mut view = plan_json(outcome);
    view["events"] = json!(outcome.injected_events);
    view["failed"] = json!(outcome.transition_failed);
    view["after"] = cluster_state_json(&outcome.state_after);
    view
}

fn cluster_state_json(s: &ClusterSnapshot) -> Value {
    let nodes: Vec<Value> =
        s.node_states.iter().map(|(name, state)| json!({"node": name, "state": state})).collect();
    let resources: Vec<Value> = s
        .resources
        .iter()
        .map(|r| json!({"resource": r.id, "role": r.role, "nodes": r.active_on}))
        .collect();
    json!({ "nodes": nodes, "resources": resources })
}
