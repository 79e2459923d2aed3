//! `tierce cluster push`: checks a new configuration, shows its effects, and submits it.

use std::fmt::Write as _;
use std::path::Path;

use clap::Args;
use serde_json::json;
use tierce_cib::schema::{Problem, Severity};
use tierce_cib::verify::verify;
use tierce_cib::xml::Document;
use tierce_cluster::control::{Consequence, call_node, preview_cib_change};
use tierce_cluster::fencing_config_errors;
use tierce_cluster::request::PushCib;
use tierce_remedy::{Remedy, Tierce, remedy};

use crate::CliContext;
use crate::cib::agents::find_introduced_agent_problems;
use crate::cib::change::{configuration_diff, ensure_valid, join_escaped_lines};
use crate::cib::load_file;
use crate::codes::{self, Exit};
use crate::confirm;
use crate::failure::Failure;
use crate::format::escape_controls;
use crate::node::{self, failure_from_control_error, print_success};
use crate::table::Tone;

/// Options for submitting a new configuration.
#[derive(Clone, Copy, Debug, Args)]
pub(super) struct PushOptions {
    /// Check the CIB and show what would change, but do not apply it.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Apply the CIB even if the site would refuse it. The command shows the consequences first.
    #[arg(long)]
    pub(super) force: bool,
}

pub(super) fn push_file(
    ctx: &CliContext,
    socket: &Path,
    file: &Path,
    options: PushOptions,
) -> Result<Exit, Failure> {
    let new = load_file(file)?;
    // Only warnings are printed here. `review_and_push` rejects errors.
    let problems = verify(&new).into_iter().flat_map(|report| report.problems);
    for problem in problems.filter(|problem| problem.severity == Severity::Warning) {
        eprintln!("{}", escape_controls(&problem.to_string()));
    }
    let message = format!(
        "every node has the new CIB; before the next change, fetch it again: {}",
        Tierce::CibShow
    );
    review_and_push(ctx, socket, &node::fetch_cib(socket)?, &new, options, Some(file), &message)
}

/// Validates `new`, prints its changes and consequences, and submits it after confirmation. `file`
/// is `None` for a configuration that a command built.
pub(super) fn review_and_push(
    ctx: &CliContext,
    socket: &Path,
    old: &Document,
    new: &Document,
    PushOptions { dry_run, force }: PushOptions,
    file: Option<&Path>,
    success_message: &str,
) -> Result<Exit, Failure> {
    ensure_valid(file, new)?;
    let changes = configuration_diff(old, new)?;
    eprintln!("asking the agents of this machine for their parameters");
    let consequences = collect_consequences(socket, old, new)?;
    let force = force && !consequences.iter().any(Consequence::blocks_forced_push);
    let refuses = !force && consequences.iter().any(Consequence::blocks_unforced_push);
    if changes.is_empty() || dry_run {
        if ctx.out.is_machine_readable() {
            ctx.out.print_serialized(
                &json!({ "changes": changes, "findings": consequences_to_json(&consequences) }),
            )?;
        } else if changes.is_empty() {
            ctx.out.print_line("the site has this configuration already")?;
        } else {
            ctx.out.print(
                &(join_escaped_lines(&changes)
                    + &format_consequences(&consequences, force, ctx.out.uses_colour())),
            )?;
        }
        let would_be_refused = refuses && !changes.is_empty();
        return Ok(if would_be_refused {
            Exit::Unhealthy(codes::UNSAFE_WITHOUT_FORCE)
        } else {
            Exit::Ok
        });
    }
    eprint!("{}{}", join_escaped_lines(&changes), format_consequences(&consequences, force, false));
    reject_unforceable_consequences(&consequences)?;
    if refuses {
        let first = consequences.iter().find(|finding| finding.blocks_unforced_push());
        let message =
            first.map_or_else(String::new, |finding| escape_controls(&finding.to_string()));
        let (inspect, next) = match file {
            Some(file) => (
                Remedy::from(Tierce::ClusterPushDryRun(&file.display())),
                remedy!(
                    "correct the file; --force applies it as it is, and --dry-run --force shows how"
                ),
            ),
            None => (remedy!("the same command with --dry-run"), remedy!("correct the command")),
        };
        return Err(Failure::new(
            codes::UNSAFE_WITHOUT_FORCE,
            message,
            "nothing was changed",
            inspect,
            next,
        ));
    }
    confirm::confirm_change(ctx, "Apply this configuration?")?;
    call_node(socket, PushCib { cib: new.to_xml(), force })
        .map_err(|e| failure_from_control_error(&e))?;
    print_success(ctx, success_message)
}

/// Only a forced push may take a ticket from a resource, so this checks the other consequences.
pub(super) fn push_ticket_replacement(
    socket: &Path,
    id: &str,
    ticket: &str,
) -> Result<(), Failure> {
    let old = node::fetch_cib(socket)?;
    let new = tierce_cluster::commands::replace_ticket(&old, id, ticket)
        .map_err(|reason| node::refused_request_failure(&reason))?;
    ensure_valid(None, &new)?;
    let consequences =
        preview_cib_change(socket, &new).map_err(|e| failure_from_control_error(&e))?;
    reject_unforceable_consequences(&consequences)?;
    let obstacle = consequences.iter().find(|c| {
        c.blocks_unforced_push() && !matches!(c, Consequence::TicketDependencyLost { .. })
    });
    if let Some(obstacle) = obstacle {
        return Err(node::refused_request_failure(obstacle));
    }
    call_node(socket, PushCib { cib: new.to_xml(), force: true })
        .map_err(|e| failure_from_control_error(&e))?;
    Ok(())
}

/// Fails if a resource could outlive its lease, or if the nodes would not carry out a part of the
/// configuration. `--force` cannot override this.
pub(crate) fn reject_unforceable_consequences(consequences: &[Consequence]) -> Result<(), Failure> {
    consequences.iter().try_for_each(|consequence| match consequence {
        Consequence::Uncontained(finding) => Err(Failure::new(
            codes::UNSAFE_WITHOUT_FORCE,
            escape_controls(&finding.text),
            "nothing was changed",
            remedy!("docs/how-to/containment.md"),
            finding.remedy.clone(),
        )),
        Consequence::Unsupported { message, remedy } => Err(Failure::new(
            codes::INVALID_FILE,
            escape_controls(message),
            "nothing was changed",
            remedy!("docs/reference/cib-support.md"),
            remedy!("{remedy}"),
        )),
        _ => Ok(()),
    })
}

/// Asks the node process what applying `new` would cause. Adds the problems with resource agents
/// and fence devices that `new` has and `old` does not.
pub(crate) fn collect_consequences(
    socket: &Path,
    old: &Document,
    new: &Document,
) -> Result<Vec<Consequence>, Failure> {
    let mut consequences =
        preview_cib_change(socket, new).map_err(|e| failure_from_control_error(&e))?;
    let unfit = |problem: Problem| Consequence::AgentMismatch { message: problem.to_string() };
    let agent_problems = find_introduced_agent_problems(old, new);
    consequences.extend(agent_problems.problems.into_iter().map(unfit));
    let known = fencing_config_errors(old);
    let errors = fencing_config_errors(new).into_iter().filter(|error| !known.contains(error));
    consequences.extend(errors.map(|message| Consequence::AgentMismatch { message }));
    if !agent_problems.missing_agents.is_empty() {
        consequences.push(Consequence::AgentsNotInstalled {
            agents: agent_problems.missing_agents.into_iter().collect(),
        });
    }
    Ok(consequences)
}

fn consequences_to_json(consequences: &[Consequence]) -> Vec<serde_json::Value> {
    let to_json = |finding: &Consequence| {
        let (refuses, description, forced_effect) = (
            finding.blocks_unforced_push(),
            finding.to_string(),
            finding.describe_outcome_if_forced(),
        );
        json!({
            "finding": finding,
            "refuses": refuses,
            "says": description,
            "then": forced_effect,
        })
    };
    consequences.iter().map(to_json).collect()
}

/// Lists blocking consequences first. With `force`, each of those is followed by its effect.
fn format_consequences(consequences: &[Consequence], force: bool, colour: bool) -> String {
    let (blocking, others): (Vec<&Consequence>, Vec<&Consequence>) =
        consequences.iter().partition(|f| f.blocks_unforced_push());
    let mut text = String::new();
    for finding in blocking.into_iter().chain(others) {
        let (tone, label) = match (finding.blocks_unforced_push(), force) {
            (true, true) => (Tone::Bad, "forced:"),
            (true, false) => (Tone::Bad, "refused:"),
            (false, _) => (Tone::Warn, "note:"),
        };
        let _ = writeln!(
            text,
            "{} {}",
            tone.colourize(label, colour),
            escape_controls(&finding.to_string())
        );
        if force && finding.blocks_unforced_push() {
            let _ =
                writeln!(text, "  so {}", escape_controls(&finding.describe_outcome_if_forced()));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocking_consequences_come_first_and_force_shows_effects() {
        let free = Consequence::NoTicket { resources: vec!["web".to_owned()] };
        let (names, ours) = (vec!["r1".to_owned()], vec!["p1".to_owned()]);
        let consequences = [free, Consequence::UnknownNodes { names, site_nodes: ours }];
        let text = format_consequences(&consequences, false, false);
        assert!(text.starts_with("refused: this site has no node r1; its nodes are p1"), "{text}");
        assert!(text.contains("\nnote: no ticket holds web"), "{text}");
        let text = format_consequences(&consequences, true, false);
        assert!(
            text.contains("forced: this site") && text.contains("  so r1 is left out"),
            "{text}"
        );
    }
}
