//! Commands that fence a node, power it on, test fence devices and show the fencing history.

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::json;
use tierce_cluster::control::{call_node, query_fencing_history, test_fence_devices};
use tierce_cluster::request::{FenceNode, PowerOnNode};
use tierce_cluster::view::FencingView;
use tierce_remedy::Tierce;

use crate::CliContext;
use crate::codes::{self, Exit};
use crate::confirm;
use crate::failure::Failure;
use crate::format::{escape_controls, format_utc};
use crate::node::{self, failure_from_control_error, print_success, run_pacemaker_command};
use crate::table::{Cell, Table, Tone};

pub(super) fn power_on(ctx: &CliContext, socket: &Path, node: &str) -> Result<Exit, Failure> {
    call_node(socket, PowerOnNode(node.to_owned())).map_err(|e| failure_from_control_error(&e))?;
    print_success(ctx, &format!("{node} has power; to see when it is back: {}", Tierce::Nodes))
}

pub(super) fn fence(ctx: &CliContext, socket: &Path, node: &str) -> Result<Exit, Failure> {
    node::fetch_cib_requiring_node(socket, node)?;
    let warning = format!("{} loses its power, with all that runs there", escape_controls(node));
    confirm::confirm_by_typing_name(ctx, &warning, node)?;
    call_node(socket, FenceNode(node.to_owned())).map_err(|e| failure_from_control_error(&e))?;
    print_success(
        ctx,
        &format!("{node} is being switched off; for the result: {}", Tierce::FenceHistory),
    )
}

pub(crate) fn show_history(ctx: &CliContext, socket: &Path) -> Result<Exit, Failure> {
    let records = query_fencing_history(socket).map_err(|e| failure_from_control_error(&e))?;
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&json!({ "fencings": records }))?;
    } else {
        ctx.out.print(&format_history(&records, ctx.out.uses_colour()))?;
    }
    Ok(Exit::Ok)
}

pub(crate) fn test_devices(ctx: &CliContext, socket: &Path) -> Result<Exit, Failure> {
    eprintln!("asking each fence device for the power state of its nodes");
    let trials = test_fence_devices(socket).map_err(|e| failure_from_control_error(&e))?;
    let mut table = Table::new(&["CHECK", "STATE", "DETAIL"]);
    for trial in &trials {
        let (label, tone) = if trial.passed { ("good", Tone::Good) } else { ("bad", Tone::Bad) };
        table.push_row(vec![
            trial.subject.to_string().into(),
            Cell::with_tone(label, tone),
            (&trial.detail).into(),
        ]);
        if let Some(device) = trial.passed_device_name() {
            run_pacemaker_command(socket, "crm_resource", &["-r", device, "--cleanup"])?;
        }
    }
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&json!({ "trials": trials }))?;
    } else {
        ctx.out.print(&table.render(ctx.out.uses_colour()))?;
    }
    Ok(if trials.iter().all(|trial| trial.passed) {
        Exit::Ok
    } else {
        Exit::Unhealthy(codes::ERROR)
    })
}

pub(crate) fn format_history(records: &[FencingView], colour: bool) -> String {
    if records.is_empty() {
        return "no node of this site was switched off, as far as its members remember\n"
            .to_owned();
    }
    let mut text = String::new();
    for record in records {
        let ended_at = format_utc(UNIX_EPOCH + Duration::from_secs(record.ended_at));
        let tone = if record.is_proven_dead { Tone::Good } else { Tone::Bad };
        let (node, result) = (
            tone.colourize(&escape_controls(&record.target), colour),
            escape_controls(&record.result),
        );
        let _ = writeln!(
            text,
            "{ended_at}  {node}  {result}\n  by {}, because: {}",
            escape_controls(&record.executed_by),
            escape_controls(&record.reason)
        );
        for attempt in &record.attempts {
            let _ = writeln!(text, "  {}", escape_controls(attempt));
        }
    }
    text
}
