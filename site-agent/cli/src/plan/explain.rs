//! `tierce cib explain`: why a resource is where it is, and why not elsewhere.
//!
//! The output is the reasoning that the scheduler recorded
//! (`tierce_scheduler::ResourceExplanation`).

use std::fmt::Write as _;

use serde_json::{Value, json};
use tierce_cib::values::format_score;
use tierce_remedy::{Diagnose, Tierce, remedy};
use tierce_scheduler::simulate::effective_time;
use tierce_scheduler::{
    ActionExplanation, NodeExplanation, NodeOutcome, ResourceExplanation, schedule,
};

use crate::CliContext;
use crate::cib::{CibSource, missing_fencing_warning};
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::escape_controls;

/// The arguments of `cib explain`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ExplainArgs {
    /// The id of the resource.
    resource: String,
    #[command(flatten)]
    source: CibSource,
    /// Limit the explanation to this node.
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
}

/// Implements `tierce cib explain`. For a group or a clone, it explains each member.
pub(crate) fn explain_placement(ctx: &CliContext, args: &ExplainArgs) -> Result<Exit, Failure> {
    let (resource, node) = (args.resource.as_str(), args.node.as_ref());
    let (mut doc, name) = args.source.load(ctx)?;
    crate::simulate::validate_cib_schema(&name, &doc)?;
    let to_failure = |e: tierce_scheduler::Error| {
        Failure::from_diagnosis(
            codes::INVALID_FILE,
            e.diagnose().with_subject(&name),
            Tierce::CibVerifyFile(&"FILE"),
        )
    };
    let mut text = missing_fencing_warning(&doc);
    let now =
        effective_time(&doc, None, crate::simulate::current_local_time()?).map_err(to_failure)?;
    let plan = schedule(&mut doc, now).map_err(to_failure)?;
    let mut explanations: Vec<ResourceExplanation> =
        plan.primitive_ids(resource).iter().filter_map(|part| plan.explain(part)).collect();
    if explanations.is_empty() {
        return Err(Failure::new(
            codes::NOT_FOUND,
            format!("{name} has no resource {resource}"),
            "nothing was explained",
            Tierce::CibShowResources,
            remedy!("name a resource, or an instance of a clone: NAME:0"),
        ));
    }
    if let Some(node) = node {
        for explanation in &mut explanations {
            explanation.nodes.retain(|n| n.node == *node);
            explanation.actions.retain(|a| a.node.as_ref().is_none_or(|n| n == node));
        }
        if explanations.iter().all(|explanation| explanation.nodes.is_empty()) {
            return Err(Failure::new(
                codes::NOT_FOUND,
                format!("{name} has no node {node}"),
                "nothing was explained",
                Tierce::CibShowSection(&"nodes"),
                remedy!("name a node, or leave --node out for all"),
            ));
        }
    }
    if ctx.out.is_machine_readable() {
        let explanations: Vec<Value> = explanations.iter().map(explanation_json).collect();
        ctx.out.print_serialized(&json!({ "explained": explanations }))?;
        return Ok(Exit::Ok);
    }
    for (i, explanation) in explanations.iter().enumerate() {
        if i > 0 {
            text.push('\n');
        }
        write_explanation(explanation, &mut text);
    }
    ctx.out.print(&text)?;
    Ok(Exit::Ok)
}

fn format_placement_summary(explanation: &ResourceExplanation) -> String {
    let current = if explanation.active_on.is_empty() {
        "does not run".to_owned()
    } else {
        format!("is {} on {}", explanation.role.to_lowercase(), explanation.active_on.join(", "))
    };
    let planned = match &explanation.assigned_node {
        Some(node)
            if explanation.active_on == [node.clone()]
                && explanation.role == explanation.next_role =>
        {
            "it stays there".to_owned()
        }
        Some(node) => format!("it is to be {} on {node}", explanation.next_role.to_lowercase()),
        None if explanation.active_on.is_empty() => "it stays stopped".to_owned(),
        None => "it is to be stopped".to_owned(),
    };
    format!("{} {current}; {planned}: {}", explanation.resource, explanation.placement_reason)
}

fn write_explanation(explanation: &ResourceExplanation, text: &mut String) {
    // Writing to a String can not fail.
    let _ = writeln!(text, "{}", escape_controls(&format_placement_summary(explanation)));
    if let Some((score, reason)) = explanation.promotion {
        let _ = writeln!(text, "  promotion score {}: {reason}", format_score(score));
    }
    for node in &explanation.nodes {
        let _ = writeln!(text, "  {}", escape_controls(&format_node_score(node)));
        for part in &node.contributions {
            let sign = if part.score > 0 { "+" } else { "" };
            let part =
                format!("{:<10} {}", format!("{sign}{}", format_score(part.score)), part.source);
            let _ = writeln!(text, "      {}", escape_controls(&part));
        }
    }
    for action in &explanation.actions {
        let _ = writeln!(text, "  {}", escape_controls(&format_action(action)));
    }
}

fn format_node_score(node: &NodeExplanation) -> String {
    let score = if node.is_allowed { format_score(node.score) } else { "-".to_owned() };
    format!("{}: {score}, {}", node.node, node.outcome)
}

pub(crate) fn format_action(action: &ActionExplanation) -> String {
    let mut line = action.key.clone();
    if let Some(node) = &action.node {
        let _ = write!(line, " on {node}");
    }
    line += if action.is_scheduled { ": happens" } else { ": can not happen" };
    if let Some(reason) = &action.reason {
        let _ = write!(line, ", because of {reason}");
    }
    if let Some(constraint) = &action.constraint {
        let _ = write!(line, " (constraint {constraint})");
    }
    line
}

fn explanation_json(explanation: &ResourceExplanation) -> Value {
    let nodes: Vec<Value> = explanation.nodes.iter().map(node_json).collect();
    let actions: Vec<Value> = explanation.actions.iter().map(action_json).collect();
    json!({
        "resource": explanation.resource,
        "active_on": explanation.active_on,
        "role": explanation.role,
        "next_role": explanation.next_role,
        "assigned": explanation.assigned_node,
        "verdict": explanation.placement_reason,
        "promotion": explanation.promotion.map(|(score, reason)| {
            json!({ "score": score, "why": reason })
        }),
        "nodes": nodes,
        "actions": actions,
    })
}

fn node_json(node: &NodeExplanation) -> Value {
    let outcome_name = match node.outcome {
        NodeOutcome::Chosen => "chosen",
        NodeOutcome::Outranked(_) => "not-chosen",
        NodeOutcome::Banned => "banned",
        NodeOutcome::Unusable(_) => "unusable",
        NodeOutcome::NotAllowed => "not-listed",
        NodeOutcome::NotConsidered => "not-asked",
    };
    let parts: Vec<Value> = node
        .contributions
        .iter()
        .map(|part| {
            json!({
                "score": part.score,
                "after": part.running_total,
                "kind": part.source.kind(),
                "constraint": part.source.constraint_id(),
                "why": part.source.to_string(),
            })
        })
        .collect();
    json!({
        "node": node.node,
        "listed": node.is_allowed,
        "score": node.score,
        "fate": outcome_name,
        "why": node.outcome.to_string(),
        "parts": parts,
    })
}

pub(crate) fn action_json(action: &ActionExplanation) -> Value {
    json!({
        "key": action.key,
        "node": action.node,
        "happens": action.is_scheduled,
        "why": action.reason,
        "by": action.caused_by,
        "constraint": action.constraint,
    })
}
