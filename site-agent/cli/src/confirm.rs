//! Confirmation prompts before a change.
//!
//! An ordinary change prompts only on a terminal. A change that is irreversible, or that relies
//! solely on the operator's assertion, requires typing the site's name, or `--yes` in a script.

use std::fmt::Write as _;
use std::io::{BufRead, IsTerminal as _, Read as _, Write};

use tierce_api::control::PlanView;
use tierce_api::query::GetPlan;
use tierce_remedy::{Tierce, remedy};

use crate::CliContext;
use crate::client::Client;
use crate::codes;
use crate::failure::Failure;
use crate::format::{escape_controls, format_millis};
use crate::limits::MAX_STDIN_LINE_BYTES;
use crate::table::{Table, Tone};

fn is_interactive() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Asks a yes/no question, unless `--yes` was given or there is no terminal.
pub(crate) fn confirm_change(ctx: &CliContext, prompt: &str) -> Result<(), Failure> {
    if ctx.globals.yes || !is_interactive() {
        return Ok(());
    }
    prompt_yes_no(prompt, &mut std::io::stdin().lock(), &mut std::io::stderr())
}

/// Shows the plan of a change and asks for confirmation, unless `--yes` was given or there is no
/// terminal. A refusal that the plan predicts is displayed, but is no error here. Refusing is left
/// to the daemon, so that it also applies to scripts, which skip this prompt.
pub(crate) fn confirm_plan(
    ctx: &CliContext,
    client: &Client,
    ticket: &str,
    to: Option<&str>,
) -> Result<(), Failure> {
    if ctx.globals.yes || !is_interactive() {
        return Ok(());
    }
    let plan = fetch_plan(client, ticket, to)?;
    let _ = write!(std::io::stderr(), "{}", format_plan(&plan, false));
    prompt_yes_no("Proceed?", &mut std::io::stdin().lock(), &mut std::io::stderr())
}

/// Requires the operator to type `name`. Without a terminal, fails unless `--yes` was given.
pub(crate) fn confirm_by_typing_name(
    ctx: &CliContext,
    prompt: &str,
    name: &str,
) -> Result<(), Failure> {
    if ctx.globals.yes {
        return Ok(());
    }
    if !is_interactive() {
        return Err(Failure::new(
            codes::UNSAFE_WITHOUT_FORCE,
            format!(
                "this needs a confirmation, and there is no terminal on which to type the name \
                 {name}: {prompt}"
            ),
            "nothing was changed",
            remedy!("the same command with --help"),
            remedy!("run it on a terminal, or pass --yes in a script"),
        ));
    }
    prompt_for_name(prompt, name, &mut std::io::stdin().lock(), &mut std::io::stderr())
}

/// For changes that can make two sites active. `risk` is printed even with `--yes`.
pub(crate) fn warn_and_confirm_by_typing_name(
    ctx: &CliContext,
    risk: &str,
    prompt: &str,
    name: &str,
) -> Result<(), Failure> {
    for line in risk.lines() {
        let _ = writeln!(std::io::stderr(), "{}", escape_controls(line));
    }
    confirm_by_typing_name(ctx, prompt, name)
}

pub(crate) fn format_plan(plan: &PlanView, colour: bool) -> String {
    let (from, to) =
        (plan.from.as_deref().unwrap_or("nobody"), plan.to.as_deref().unwrap_or("nobody"));
    let mut out = escape_controls(&format!("plan for {}: from {from} to {to}", plan.ticket)) + "\n";
    let mut steps = Table::new(&["STEP", "SITE", "WHAT", "PREDICTED", "BASIS"]);
    for (n, step) in plan.steps.iter().enumerate() {
        let predicted = format_millis(step.predicted_ms);
        let n = (n + 1).to_string();
        steps.push_row(vec![
            n.into(),
            (&step.site).into(),
            (&step.description).into(),
            predicted.into(),
            (&step.basis).into(),
        ]);
    }
    out.push_str(&steps.render(colour));
    let _ = writeln!(out, "outage: {}", format_millis(plan.outage_ms));
    for (label, text) in
        [("could be lost", &plan.loss_window), ("risk", &plan.risk), ("undo", &plan.undo)]
    {
        if !text.is_empty() {
            let _ = writeln!(out, "{label}: {}", escape_controls(text));
        }
    }
    for difference in &plan.differences {
        let _ = writeln!(out, "differs: {}", escape_controls(&difference.to_string()));
    }
    if let Some(reason) = &plan.refusal {
        let refused = Tone::Bad.colourize("refused now", colour);
        let _ = writeln!(out, "{refused}: {}", escape_controls(&reason.to_string()));
    }
    out
}

pub(crate) fn fetch_plan(
    client: &Client,
    ticket: &str,
    to: Option<&str>,
) -> Result<PlanView, Failure> {
    client.query(GetPlan { name: ticket.to_owned(), to: to.map(str::to_owned) })
}

fn declined_failure() -> Failure {
    Failure::new(
        codes::ERROR,
        "the change was not confirmed",
        "nothing was changed",
        Tierce::Status,
        remedy!("answer y, or type the name exactly"),
    )
}

fn read_answer(input: &mut dyn BufRead) -> String {
    let mut line = String::new();
    let read = input.take(MAX_STDIN_LINE_BYTES).read_line(&mut line);
    if read.is_err() { String::new() } else { line.trim().to_owned() }
}

fn prompt_yes_no(
    prompt: &str,
    input: &mut dyn BufRead,
    output: &mut dyn Write,
) -> Result<(), Failure> {
    let _ = write!(output, "{} [y/N] ", escape_controls(prompt)).and_then(|()| output.flush());
    match read_answer(input).to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(declined_failure()),
    }
}

fn prompt_for_name(
    prompt: &str,
    name: &str,
    input: &mut dyn BufRead,
    output: &mut dyn Write,
) -> Result<(), Failure> {
    let _ = write!(output, "{}\ntype its name, {name}, to go on: ", escape_controls(prompt))
        .and_then(|()| output.flush());
    if read_answer(input) == name { Ok(()) } else { Err(declined_failure()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yes_no_prompt_accepts_only_y_or_yes() {
        let accepts =
            |answer: &str| prompt_yes_no("Go?", &mut answer.as_bytes(), &mut Vec::new()).is_ok();
        assert!(accepts("y\n") && accepts("YES\n"));
        assert!(!accepts("\n") && !accepts("") && !accepts("n\n") && !accepts("yes please\n"));
    }

    #[test]
    fn name_prompt_accepts_only_exact_name() {
        let mut output = Vec::new();
        let mut accepts = |answer: &str| {
            prompt_for_name(
                "rome is declared a disaster",
                "rome",
                &mut answer.as_bytes(),
                &mut output,
            )
            .is_ok()
        };
        assert!(accepts("rome\n"));
        assert!(!accepts("paris\n") && !accepts("y\n") && !accepts(""));
        assert!(String::from_utf8(output).unwrap().contains("type its name, rome"));
    }
}
