//! Text output of an evacuation: plan, progress and report.

use std::io::{IsTerminal as _, Write as _};

use tierce_api::control::SiteState;

use super::plan::{EstimateBasis, EvacuationPlan, PlannedMove, TimeEstimate};
use super::report::{EvacuationReport, MoveOutcome};
use crate::format::{escape_controls, format_millis};
use crate::table::{Cell, Table, Tone};

/// Writes to stderr. On a terminal, first erases the waiting indicator of a running move.
pub(super) fn print_progress(text: &str) {
    let clear = if std::io::stderr().is_terminal() { "\r\x1b[K" } else { "" };
    let _ = writeln!(std::io::stderr(), "{clear}{}", escape_controls(text));
}

pub(super) fn format_estimate(time: TimeEstimate) -> String {
    match time.high_ms {
        Some(high) if high == time.low_ms => format_millis(high),
        Some(high) => format!("{} to {}", format_millis(time.low_ms), format_millis(high)),
        None => format!("over {}", format_millis(time.low_ms)),
    }
}

/// The label goes into the table of moves, and the explanation beside the total time.
fn basis_label_and_explanation(basis: EstimateBasis) -> (&'static str, &'static str) {
    match basis {
        EstimateBasis::Measured => ("measured", "each of these moves was measured"),
        EstimateBasis::Estimated => {
            ("estimated", "an estimate: some of these moves were never measured")
        }
        EstimateBasis::StopBudget => {
            ("stop budget", "only a range: some stops were never measured")
        }
        EstimateBasis::Unknown => {
            ("unknown", "no upper bound: some starts, or some moves of data, were never measured")
        }
    }
}

fn moves_table(
    plan: &EvacuationPlan,
    extra_headers: [&'static str; 2],
    extra_cells: impl Fn(&PlannedMove) -> [Cell; 2],
) -> Table {
    let mut table = Table::new(&[
        "STEP",
        "TICKET",
        "GROUP",
        "FROM",
        "TO",
        "PREDICTED",
        extra_headers[0],
        extra_headers[1],
    ]);
    for (n, step) in plan.steps.iter().enumerate() {
        for m in step {
            let mut row =
                vec![(n + 1).to_string().into(), (&m.ticket).into(), m.group.as_ref().into()];
            row.extend([&m.from, &m.to, &format_estimate(m.predicted)].map(Cell::from));
            row.extend(extra_cells(m));
            table.push_row(row);
        }
    }
    table
}

fn render_with_footer(table: &Table, lines: &[String], colour: bool) -> String {
    lines.iter().fold(table.render(colour), |text, line| text + &escape_controls(line) + "\n")
}

pub(super) fn format_plan(plan: &EvacuationPlan, site: &str, colour: bool) -> String {
    let table = moves_table(plan, ["BASIS", "DATA"], |m| {
        let data = if m.waits_for_data { "no loss" } else { "not compared" };
        [basis_label_and_explanation(m.predicted.basis).0.into(), data.into()]
    });
    let mut lines = vec![if plan.steps.is_empty() {
        "no ticket moves".to_owned()
    } else {
        format!(
            "time: {} ({})",
            format_estimate(plan.predicted),
            basis_label_and_explanation(plan.predicted.basis).1
        )
    }];
    lines.extend(plan.new_site_state.map(|state| match state {
        SiteState::Normal => {
            format!("first: the outage of {site} ends, and its readiness is checked")
        }
        _ => format!("then: {site} is declared {state}, and no ticket fails over to it"),
    }));
    lines.extend(plan.notes.iter().map(|note| format!("note: {note}")));
    lines.push(format!("undo: {}", plan.undo_command));
    lines.extend(plan.refusal_reasons.iter().map(|reason| format!("refused now: {reason}")));
    render_with_footer(&table, &lines, colour)
}

pub(super) fn format_report(report: &EvacuationReport, site: &str, colour: bool) -> String {
    let plan = &report.plan;
    let table = moves_table(plan, ["TOOK", "HOLDER"], |m| {
        let took = match report.moves.get(&m.ticket) {
            Some(MoveOutcome::Moved { took_ms }) => format_millis(*took_ms).into(),
            Some(MoveOutcome::Failed(_)) => Cell::with_tone("failed", Tone::Bad),
            None => Cell::with_tone("not begun", Tone::Warn),
        };
        let holder = report.holders.get(&m.ticket);
        [took, holder.map_or("unknown", |site| site.as_deref().unwrap_or("nobody")).into()]
    });
    let (took, predicted) = (format_millis(report.took_ms), format_estimate(plan.predicted));
    let mut lines = vec![format!("{} in {took}; predicted: {predicted}", report.format_progress())];
    if report.failure.is_none() {
        lines.extend(plan.new_site_state.map(|state| format!("{site} is declared {state}")));
    }
    lines.extend(plan.notes.iter().map(|note| format!("note: {note}")));
    lines.push(format!("undo: {}", plan.undo_command));
    render_with_footer(&table, &lines, colour)
}
