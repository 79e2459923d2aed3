//! `tierce lab`: builds a network of routers, name servers and sites on this machine.
//!
//! The lab lets an operator try a switchover without touching production routers. Each real daemon
//! runs on its own simulated machine, as described by a topology file (`tierce_rig::lab`). One
//! process owns the lab, and the other commands send it requests. The lab creates only processes,
//! namespaces and one directory, and removes them all at the end.

mod drill;
mod up;
mod writer;

use std::ffi::OsString;
use std::fmt::Write as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use tierce_output::CliContext;
use tierce_output::client::CONFIG_ENV_VAR;
use tierce_output::codes::{self, Exit};
use tierce_output::failure::Failure;
use tierce_output::format::format_duration;
use tierce_output::lab::{FaultCommand, FaultTarget, LabCommand, LabSelector};
use tierce_output::table::{Cell, Table, Tone};
use tierce_remedy::{Diagnose, Tierce, remedy};
use tierce_rig::RigError;
use tierce_rig::lab::{
    Fault, FaultKind, LabClient, LabRequest, LabResponse, LabStatus, RefusalKind,
    built_in_topology_text, run_in_machine,
};

fn split_fault_command(fault: FaultCommand) -> (FaultKind, FaultTarget) {
    match fault {
        FaultCommand::Cut(target) => (FaultKind::Cut, target),
        FaultCommand::Heal(target) => (FaultKind::Heal, target),
        FaultCommand::Delay { target, time } => (FaultKind::Delay(time), target),
        FaultCommand::Loss { target, share } => (FaultKind::Loss(share), target),
        FaultCommand::Freeze(target) => (FaultKind::Freeze, target),
        FaultCommand::Thaw(target) => (FaultKind::Thaw, target),
        FaultCommand::Kill(target) => (FaultKind::Kill, target),
        FaultCommand::PowerOff(target) => (FaultKind::PowerOff, target),
        FaultCommand::PowerOn(target) => (FaultKind::PowerOn, target),
    }
}

pub(crate) fn run(ctx: &CliContext, command: LabCommand) -> Result<Exit, Failure> {
    match command {
        LabCommand::Up(args) => return up::run(ctx, &args),
        LabCommand::Drill(args) => return drill::run(ctx, &args),
        LabCommand::Template { name } => {
            ctx.out.print(built_in_topology_text(&name).map_err(failure_from_rig_error)?)?;
        }
        LabCommand::Down(selector) => {
            send_and_print_confirmation(
                ctx,
                &selector,
                &LabRequest::Shutdown,
                "down; nothing is left of it",
            )?;
        }
        LabCommand::Fault(fault) => {
            let (kind, FaultTarget { lab: selector, target }) = split_fault_command(fault);
            send_and_print_confirmation(
                ctx,
                &selector,
                &LabRequest::Fault(Fault { kind, target }),
                "done",
            )?;
        }
        LabCommand::Exec { lab: selector, node, command } => {
            return exec_on_node(&selector, &node, &command);
        }
        LabCommand::Status(selector) => print_status(ctx, &query_status(&selector)?)?,
        LabCommand::Graph(selector) => ctx.out.print(&query_status(&selector)?.to_dot())?,
    }
    Ok(Exit::Ok)
}

fn send_and_print_confirmation(
    ctx: &CliContext,
    selector: &LabSelector,
    request: &LabRequest,
    confirmation: &str,
) -> Result<(), Failure> {
    let client = LabClient::find(selector.name.as_deref()).map_err(failure_from_rig_error)?;
    client.request(request).map_err(failure_from_rig_error)?;
    if ctx.out.is_machine_readable() {
        return ctx
            .out
            .print_serialized(&serde_json::json!({ "lab": client.lab_name(), "done": true }));
    }
    ctx.out.print_line(&format!("{}: {confirmation}", client.lab_name()))
}

fn query_status(selector: &LabSelector) -> Result<LabStatus, Failure> {
    let client = LabClient::find(selector.name.as_deref()).map_err(failure_from_rig_error)?;
    match client.request(&LabRequest::Status).map_err(failure_from_rig_error)? {
        LabResponse::Status(status) => Ok(*status),
        other => Err(failure_from_rig_error(RigError::UnexpectedResponse {
            request: format!("the status of {}", client.lab_name()),
            response: format!("{other:?}"),
        })),
    }
}

fn exec_on_node(selector: &LabSelector, node: &str, argv: &[OsString]) -> Result<Exit, Failure> {
    let status = query_status(selector)?;
    let names = || status.nodes.iter().map(|n| n.name.as_str()).collect::<Vec<_>>().join(", ");
    let unknown_node =
        || failure_from_rig_error(RigError::NotFound { name: node.to_owned(), available: names() });
    let found = status.nodes.iter().find(|n| n.name == node).ok_or_else(unknown_node)?;
    let init_pid = found
        .init_pid
        .ok_or_else(|| failure_from_rig_error(RigError::MachineOff(node.to_owned())))?;
    let [program, rest @ ..] = argv else { return Ok(Exit::Ok) };
    let mut command = Command::new(program);
    command.args(rest);
    let file = Path::new(&status.directory).join(node).join("agent.toml");
    if file.exists() {
        command.env(CONFIG_ENV_VAR, file);
    }
    let exit_status = run_in_machine(init_pid, command).map_err(failure_from_rig_error)?;
    let code = exit_status.code().or_else(|| Some(128 + exit_status.signal()?)).unwrap_or(1);
    Ok(Exit::ChildExitCode(ExitCode::from(u8::try_from(code).unwrap_or(codes::ERROR))))
}

fn print_status(ctx: &CliContext, status: &LabStatus) -> Result<(), Failure> {
    if ctx.out.is_machine_readable() {
        return ctx.out.print_serialized(status);
    }
    let colour = ctx.out.uses_colour();
    let mut text = format_headline(status) + "\n\n";
    let mut nodes = Table::new(&["NODE", "KIND", "STATE", "ADDRESSES", "RUNS", "ENDED"]);
    for n in &status.nodes {
        let tone = if n.state == "on" { Tone::Good } else { Tone::Warn };
        nodes.push_row(vec![
            (&n.name).into(),
            (&n.kind).into(),
            Cell::with_tone(&n.state, tone),
            n.addresses.join(", ").into(),
            n.running_daemons.join(" ").into(),
            Cell::with_tone(&n.exited_daemons.join(" "), Tone::Bad),
        ]);
    }
    text += &nodes.render(colour);
    text.push('\n');
    let mut links = Table::new(&["LINK", "STATE", "DELAY", "LOSS", "PACKETS", "DROPPED"]);
    for link in &status.links {
        let (state, tone) = if link.cut { ("cut", Tone::Warn) } else { ("whole", Tone::Good) };
        let delay = link.switched.then(|| format!("{} ms", link.delay_ms));
        links.push_row(vec![
            link.endpoints.join(" - ").into(),
            Cell::with_tone(state, tone),
            delay.into(),
            link.switched.then(|| format!("{} %", link.loss_percent)).into(),
            link.packets.into(),
            link.dropped.into(),
        ]);
    }
    text += &links.render(colour);
    for [one, other] in &status.partitions {
        let _ = writeln!(text, "nothing passes between {one} and {other}");
    }
    if !status.service.handovers.is_empty() {
        text.push('\n');
        let mut moves = Table::new(&["HANDOVER", "TERM", "AGO", "WITHOUT ANSWER", "OVERLAP"]);
        for handover in &status.service.handovers {
            let tone = if handover.overlap == 0 { Tone::Good } else { Tone::Bad };
            moves.push_row(vec![
                format!("{} to {}", handover.from, handover.to).into(),
                Some(handover.term).into(),
                format_duration(Duration::from_secs_f64(handover.ago_ms.max(0.0) / 1e3)).into(),
                format!("{:.1} ms", handover.loss_ms).into(),
                Cell::with_tone(&format!("{} answers", handover.overlap), tone),
            ]);
        }
        text += &moves.render(colour);
    }
    let _ = writeln!(text, "\nfiles and logs: {}", status.directory);
    ctx.out.print(&text)
}

fn format_headline(status: &LabStatus) -> String {
    /// The service counts as down after this long without a response.
    const SERVICE_DOWN_AFTER_MS: f64 = 100.0;
    let service = &status.service;
    match (&service.site, service.term, service.last_reply_age_ms) {
        (Some(site), Some(term), Some(silence_ms)) if silence_ms < SERVICE_DOWN_AFTER_MS => {
            format!("{}: {} is answered by {site}, term {term}", status.name, service.address)
        }
        (Some(site), _, Some(silence_ms)) => format!(
            "{}: nobody answers at {}; the last one was {site}, {} ago",
            status.name,
            service.address,
            format_duration(Duration::from_secs_f64(silence_ms / 1e3))
        ),
        _ => format!("{}: nobody has answered at {} yet", status.name, service.address),
    }
}

#[expect(clippy::needless_pass_by_value, reason = "passed to `map_err`")]
fn failure_from_rig_error(e: RigError) -> Failure {
    let code = match &e {
        RigError::InvalidTopology { file, problems: findings } => {
            return Failure::new(
                codes::INVALID_FILE,
                format!("{}: {}", file.display(), findings.join("; ")),
                "nothing was built",
                remedy!("{} prints a complete topology file", Tierce::LabTemplate),
                remedy!("correct it and try again"),
            );
        }
        RigError::NoUniqueLab(running) if running.is_empty() => codes::NOT_CONNECTED,
        RigError::NoUniqueLab(_) => codes::USAGE,
        RigError::NotFound { .. } | RigError::Refused { kind: RefusalKind::NotFound, .. } => {
            codes::NOT_FOUND
        }
        RigError::ProgramMissing { .. } => codes::UNAVAILABLE,
        RigError::MachineOff(_)
        | RigError::LabAlreadyRunning(_)
        | RigError::Refused { kind: RefusalKind::InvalidState, .. } => codes::INVALID_STATE,
        _ => codes::ERROR,
    };
    Failure::from_diagnosis(code, e.diagnose(), Tierce::LabStatus)
}
