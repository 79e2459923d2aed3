//! Questions before a change.
//!
//! On a terminal a person is asked; a script has decided already. What cannot be undone, or rests
//! on nothing but somebody's word, asks for the site's name to be typed, and a script must say
//! `--yes`.

use std::fmt::Write as _;
use std::io::{BufRead, IsTerminal as _, Read as _, Write};

use tierce_api::control::PlanView;
use tierce_api::query::GetPlan;
use tierce_remedy::{Tierce, remedy};

use crate::Ctx;
use crate::client::Client;
use crate::codes;
use crate::failure::Failure;
use crate::format::{ms, plain};
use crate::limits::MAX_TYPED_BYTES;
use crate::table::{Paint, Table};

/// Whether somebody sits there.
fn is_attended() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// An ordinary change, in one sentence.
pub(crate) fn ordinary(ctx: &Ctx, what: &str) -> Result<(), Failure> {
    if ctx.globals.yes || !is_attended() {
        return Ok(());
    }
    agree(what, &mut std::io::stdin().lock(), &mut std::io::stderr())
}

/// Shows the plan of a change, and asks. Only the daemon refuses, so that scripts get its checks.
pub(crate) fn planned(
    ctx: &Ctx,
    client: &Client,
    ticket: &str,
    to: Option<&str>,
) -> Result<(), Failure> {
    if ctx.globals.yes || !is_attended() {
        return Ok(());
    }
    let plan = plan(client, ticket, to)?;
    let _ = write!(std::io::stderr(), "{}", plan_text(&plan, false));
    agree("Do it?", &mut std::io::stdin().lock(), &mut std::io::stderr())
}

/// A change that needs a name typed.
pub(crate) fn grave(ctx: &Ctx, what: &str, name: &str) -> Result<(), Failure> {
    if ctx.globals.yes {
        return Ok(());
    }
    if !is_attended() {
        return Err(Failure::new(
            codes::UNSAFE,
            format!(
                "this needs a confirmation, and nobody is there to type the name {name}: {what}"
            ),
            "nothing was changed",
            remedy!("the same command with --help"),
            remedy!("run it on a terminal; a script that is sure says --yes"),
        ));
    }
    typed(what, name, &mut std::io::stdin().lock(), &mut std::io::stderr())
}

/// The same for a change that can make two sites active. The risk is shown even with `--yes`.
pub(crate) fn risky(ctx: &Ctx, risk: &str, what: &str, name: &str) -> Result<(), Failure> {
    for line in risk.lines() {
        let _ = writeln!(std::io::stderr(), "{}", plain(line));
    }
    grave(ctx, what, name)
}

/// A plan as text.
pub(crate) fn plan_text(p: &PlanView, colour: bool) -> String {
    let (from, to) = (p.from.as_deref().unwrap_or("nobody"), p.to.as_deref().unwrap_or("nobody"));
    let mut out = plain(&format!("plan for {}: from {from} to {to}", p.ticket)) + "\n";
    let mut steps = Table::new(&["STEP", "SITE", "WHAT", "PREDICTED", "BASIS"]);
    for (n, s) in p.steps.iter().enumerate() {
        let predicted = ms(s.predicted_ms);
        let n = (n + 1).to_string();
        steps.row(vec![
            n.into(),
            (&s.site).into(),
            (&s.what).into(),
            predicted.into(),
            (&s.basis).into(),
        ]);
    }
    out.push_str(&steps.text(colour));
    let _ = writeln!(out, "outage: {}", ms(p.outage_ms));
    for (word, text) in [("could be lost", &p.loss_window), ("risk", &p.risk), ("undo", &p.undo)] {
        if !text.is_empty() {
            let _ = writeln!(out, "{word}: {}", plain(text));
        }
    }
    if let Some(why) = &p.refused {
        let refused = Paint::Bad.put("refused now", colour);
        let _ = writeln!(out, "{refused}: {}", plain(&why.to_string()));
    }
    out
}

/// The plan of a change.
pub(crate) fn plan(client: &Client, ticket: &str, to: Option<&str>) -> Result<PlanView, Failure> {
    client.look(GetPlan { name: ticket.to_owned(), to: to.map(str::to_owned) })
}

fn not_agreed() -> Failure {
    Failure::new(
        codes::ERROR,
        "it was not agreed to",
        "nothing was changed",
        Tierce::Status,
        remedy!("answer y, or type the name exactly"),
    )
}

fn read(from: &mut dyn BufRead) -> String {
    let mut line = String::new();
    let read = from.take(MAX_TYPED_BYTES).read_line(&mut line);
    if read.is_err() { String::new() } else { line.trim().to_owned() }
}

fn agree(what: &str, from: &mut dyn BufRead, to: &mut dyn Write) -> Result<(), Failure> {
    let _ = write!(to, "{} [y/N] ", plain(what)).and_then(|()| to.flush());
    match read(from).to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(not_agreed()),
    }
}

fn typed(
    what: &str,
    name: &str,
    from: &mut dyn BufRead,
    to: &mut dyn Write,
) -> Result<(), Failure> {
    let _ =
        write!(to, "{}\ntype its name, {name}, to go on: ", plain(what)).and_then(|()| to.flush());
    if read(from) == name { Ok(()) } else { Err(not_agreed()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_yes_is_one() {
        let ask = |answer: &str| agree("Go?", &mut answer.as_bytes(), &mut Vec::new()).is_ok();
        assert!(ask("y\n") && ask("YES\n"));
        assert!(!ask("\n") && !ask("") && !ask("n\n") && !ask("yes please\n"));
    }

    #[test]
    fn a_grave_change_wants_the_very_name() {
        let mut shown = Vec::new();
        let mut ask = |answer: &str| {
            typed("rome is declared a disaster", "rome", &mut answer.as_bytes(), &mut shown).is_ok()
        };
        assert!(ask("rome\n"));
        assert!(!ask("paris\n") && !ask("y\n") && !ask(""));
        assert!(String::from_utf8(shown).unwrap().contains("type its name, rome"));
    }
}
