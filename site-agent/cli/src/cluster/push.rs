//! `tierce cluster push`: checks a new configuration, shows its effects, and submits it.

use std::fmt::Write as _;
use std::path::Path;

use clap::Args;
use serde_json::json;
use tierce_cib::schema::{Problem, Severity};
use tierce_cib::verify::verify;
use tierce_cib::xml::Document;
use tierce_cluster::control::{Consequence, call_node, compare};
use tierce_cluster::fencing_errors;
use tierce_cluster::request::PushCib;
use tierce_remedy::{Remedy, Tierce, remedy};

use crate::Ctx;
use crate::approve;
use crate::cib::agents::misfits;
use crate::cib::change::{changes, check, text_of};
use crate::cib::load;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::plain;
use crate::node::{self, done, failed};
use crate::table::Paint;

/// Whether a new configuration is applied, and whether the checks can stop it.
#[derive(Clone, Copy, Debug, Args)]
pub(super) struct Mode {
    /// Check the CIB and show what would change, but do not apply it.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Apply the CIB even if the site would refuse it. The command shows the consequences first.
    #[arg(long)]
    pub(super) force: bool,
}

pub(super) fn push(ctx: &Ctx, socket: &Path, file: &Path, mode: Mode) -> Result<Exit, Failure> {
    let new = load(file)?;
    // `offer` refuses the errors.
    let problems = verify(&new).into_iter().flat_map(|report| report.problems);
    for problem in problems.filter(|problem| problem.severity == Severity::Warning) {
        eprintln!("{}", plain(&problem.to_string()));
    }
    let message =
        format!("every node has it; before the next change, fetch it again: {}", Tierce::CibShow);
    offer(ctx, socket, &node::cib(socket)?, &new, mode, Some(file), &message)
}

/// Gives the site a new configuration, which comes from `file` or else from a command line.
pub(super) fn offer(
    ctx: &Ctx,
    socket: &Path,
    old: &Document,
    new: &Document,
    Mode { dry_run, force }: Mode,
    file: Option<&Path>,
    success: &str,
) -> Result<Exit, Failure> {
    check(file, new)?;
    let changes = changes(old, new)?;
    eprintln!("asking the agents of this machine for their parameters");
    let found = findings(socket, old, new)?;
    let force = force && !found.iter().any(Consequence::refuses_force);
    let refuses = !force && found.iter().any(Consequence::refuses);
    if changes.is_empty() || dry_run {
        if ctx.out.is_json() {
            ctx.out.json(&json!({ "changes": changes, "findings": shown(&found) }))?;
        } else if changes.is_empty() {
            ctx.out.line("the site has this configuration already")?;
        } else {
            ctx.out
                .text(&(text_of(&changes) + &text_of_findings(&found, force, ctx.out.colour())))?;
        }
        let unwell = refuses && !changes.is_empty();
        return Ok(if unwell { Exit::Unwell(codes::UNSAFE) } else { Exit::Ok });
    }
    eprint!("{}{}", text_of(&changes), text_of_findings(&found, force, false));
    refuse_uncontained(&found)?;
    if refuses {
        let first = found.iter().find(|finding| finding.refuses());
        let what = first.map_or_else(String::new, |finding| plain(&finding.to_string()));
        let (inspect, next) = match file {
            Some(file) => (
                Remedy::from(Tierce::ClusterPushDryRun(&file.display())),
                remedy!(
                    "correct the file; --force applies it as it is, and --dry-run --force shows how"
                ),
            ),
            None => (remedy!("the same command with --dry-run"), remedy!("correct the command")),
        };
        return Err(Failure::new(codes::UNSAFE, what, "nothing was changed", inspect, next));
    }
    approve::ordinary(ctx, "Give this to the site?")?;
    call_node(socket, PushCib { cib: new.write(), force }).map_err(|e| failed(&e))?;
    done(ctx, success)
}

/// Fails if a consequence needs a change of agent.toml, which no option can replace.
pub(crate) fn refuse_uncontained(found: &[Consequence]) -> Result<(), Failure> {
    found.iter().try_for_each(|consequence| match consequence {
        Consequence::Uncontained(finding) => Err(Failure::new(
            codes::UNSAFE,
            plain(&finding.text),
            "nothing was changed",
            remedy!("docs/containment.md"),
            finding.next.clone(),
        )),
        _ => Ok(()),
    })
}

/// What the site and the agents of this machine say about a new configuration.
pub(crate) fn findings(
    socket: &Path,
    old: &Document,
    new: &Document,
) -> Result<Vec<Consequence>, Failure> {
    let mut found = compare(socket, new).map_err(|e| failed(&e))?;
    let unfit = |problem: Problem| Consequence::Unfit { what: problem.to_string() };
    let misfits = misfits(old, new);
    found.extend(misfits.problems.into_iter().map(unfit));
    let known = fencing_errors(old);
    let errors = fencing_errors(new).into_iter().filter(|error| !known.contains(error));
    found.extend(errors.map(|what| Consequence::Unfit { what }));
    if !misfits.absent.is_empty() {
        found.push(Consequence::Absent { agents: misfits.absent.into_iter().collect() });
    }
    Ok(found)
}

/// For programs.
fn shown(found: &[Consequence]) -> Vec<serde_json::Value> {
    let one = |finding: &Consequence| {
        let (refuses, says, then) = (finding.refuses(), finding.to_string(), finding.then());
        json!({ "finding": finding, "refuses": refuses, "says": says, "then": then })
    };
    found.iter().map(one).collect()
}

/// What speaks against it, the worst first. With `force` each says what will follow.
fn text_of_findings(found: &[Consequence], force: bool, colour: bool) -> String {
    let (worst, others): (Vec<&Consequence>, Vec<&Consequence>) =
        found.iter().partition(|f| f.refuses());
    let mut text = String::new();
    for finding in worst.into_iter().chain(others) {
        let (paint, word) = match (finding.refuses(), force) {
            (true, true) => (Paint::Bad, "forced:"),
            (true, false) => (Paint::Bad, "refused:"),
            (false, _) => (Paint::Warn, "note:"),
        };
        let _ = writeln!(text, "{} {}", paint.put(word, colour), plain(&finding.to_string()));
        if force && finding.refuses() {
            let _ = writeln!(text, "  so {}", plain(&finding.then()));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_speaks_against_it_is_said_and_what_follows_if_somebody_insists() {
        let free = Consequence::Free { resources: vec!["web".to_owned()] };
        let (names, ours) = (vec!["r1".to_owned()], vec!["p1".to_owned()]);
        let found = [free, Consequence::Foreign { names, ours }];
        let text = text_of_findings(&found, false, false);
        assert!(text.starts_with("refused: this site has no node r1; its nodes are p1"), "{text}");
        assert!(text.contains("\nnote: no ticket holds web"), "{text}");
        let text = text_of_findings(&found, true, false);
        assert!(
            text.contains("forced: this site") && text.contains("  so r1 is left out"),
            "{text}"
        );
    }
}
