//! `tierce lab`: a whole network on this machine, to break it and look.
//!
//! A switch-over goes through routers and name servers that belong to others. Before anybody tries
//! it there, it can be tried here: real daemons, each on a machine of its own, from one file
//! (`tierce_rig::lab`). One process owns the lab; the other commands ask it. It touches nothing of
//! this host but processes, namespaces and a folder of its own, and leaves none of them.

mod drill;
mod up;
mod writer;

use std::ffi::OsString;
use std::fmt::Write as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use tierce_output::Ctx;
use tierce_output::client::CONFIG_VARIABLE;
use tierce_output::codes::{self, Exit};
use tierce_output::failure::Failure;
use tierce_output::format::span;
use tierce_output::lab::{FaultCommand, LabCommand, Target, Which};
use tierce_output::table::{Cell, Paint, Table};
use tierce_remedy::{Diagnose, Tierce, remedy};
use tierce_rig::RigError;
use tierce_rig::lab::{Answer, Ask, BUILT_IN, Client, Fault, FaultKind, No, Status, enter};

/// What is broken or mended, and where.
fn taken_apart(fault: FaultCommand) -> (FaultKind, Target) {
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

/// Does what was asked.
pub(crate) fn run(ctx: &Ctx, command: LabCommand) -> Result<Exit, Failure> {
    match command {
        LabCommand::Up(args) => return up::run(ctx, &args),
        LabCommand::Drill(args) => return drill::run(ctx, &args),
        LabCommand::Template => ctx.out.text(BUILT_IN)?,
        LabCommand::Down(which) => done(ctx, &which, &Ask::Down, "down; nothing is left of it")?,
        LabCommand::Fault(fault) => {
            let (kind, Target { which, target }) = taken_apart(fault);
            done(ctx, &which, &Ask::Fault(Fault { kind, target }), "done")?;
        }
        LabCommand::Exec { which, node, command } => return exec(&which, &node, &command),
        LabCommand::Status(which) => show(ctx, &status(&which)?)?,
        LabCommand::Graph(which) => ctx.out.text(&status(&which)?.dot())?,
    }
    Ok(Exit::Ok)
}

fn done(ctx: &Ctx, which: &Which, ask: &Ask, word: &str) -> Result<(), Failure> {
    let client = Client::find(which.name.as_deref()).map_err(failure)?;
    client.ask(ask).map_err(failure)?;
    if ctx.out.is_json() {
        return ctx.out.json(&serde_json::json!({ "lab": client.name(), "done": true }));
    }
    ctx.out.line(&format!("{}: {word}", client.name()))
}

fn status(which: &Which) -> Result<Status, Failure> {
    let client = Client::find(which.name.as_deref()).map_err(failure)?;
    match client.ask(&Ask::Status).map_err(failure)? {
        Answer::Status(status) => Ok(*status),
        other => Err(failure(RigError::Answer {
            what: format!("the status of {}", client.name()),
            said: format!("{other:?}"),
        })),
    }
}

fn exec(which: &Which, node: &str, words: &[OsString]) -> Result<Exit, Failure> {
    let status = status(which)?;
    let names = || status.nodes.iter().map(|n| n.name.as_str()).collect::<Vec<_>>().join(", ");
    let none = || failure(RigError::NoSuch { what: node.to_owned(), there: names() });
    let found = status.nodes.iter().find(|n| n.name == node).ok_or_else(none)?;
    let first = found.first.ok_or_else(|| failure(RigError::Off(node.to_owned())))?;
    let [program, rest @ ..] = words else { return Ok(Exit::Ok) };
    let mut command = Command::new(program);
    command.args(rest);
    let file = Path::new(&status.directory).join(node).join("agent.toml");
    if file.exists() {
        command.env(CONFIG_VARIABLE, file);
    }
    let ended = enter(first, command).map_err(failure)?;
    let code = ended.code().or_else(|| Some(128 + ended.signal()?)).unwrap_or(1);
    Ok(Exit::Daemon(ExitCode::from(u8::try_from(code).unwrap_or(codes::ERROR))))
}

// ----- how it looks ----------------------------------------------------------------------------

fn show(ctx: &Ctx, status: &Status) -> Result<(), Failure> {
    if ctx.out.is_json() {
        return ctx.out.json(status);
    }
    let colour = ctx.out.colour();
    let mut text = sentence(status) + "\n\n";
    let mut nodes = Table::new(&["NODE", "KIND", "STATE", "ADDRESSES", "RUNS", "ENDED"]);
    for n in &status.nodes {
        let paint = if n.state == "on" { Paint::Good } else { Paint::Warn };
        nodes.row(vec![
            (&n.name).into(),
            (&n.kind).into(),
            Cell::painted(&n.state, paint),
            n.addresses.join(", ").into(),
            n.running.join(" ").into(),
            Cell::painted(&n.ended.join(" "), Paint::Bad),
        ]);
    }
    text += &nodes.text(colour);
    text.push('\n');
    let mut links = Table::new(&["LINK", "STATE", "DELAY", "LOSS", "PACKETS", "DROPPED"]);
    for l in &status.links {
        let (state, paint) = if l.cut { ("cut", Paint::Warn) } else { ("whole", Paint::Good) };
        let delay = l.switched.then(|| format!("{} ms", l.delay_ms));
        links.row(vec![
            l.endpoints.join(" - ").into(),
            Cell::painted(state, paint),
            delay.into(),
            l.switched.then(|| format!("{} %", l.loss_percent)).into(),
            l.packets.into(),
            l.dropped.into(),
        ]);
    }
    text += &links.text(colour);
    for [one, other] in &status.apart {
        let _ = writeln!(text, "nothing passes between {one} and {other}");
    }
    if !status.service.handovers.is_empty() {
        text.push('\n');
        let mut moves = Table::new(&["HANDOVER", "TERM", "AGO", "WITHOUT ANSWER", "OVERLAP"]);
        for h in &status.service.handovers {
            let paint = if h.overlap == 0 { Paint::Good } else { Paint::Bad };
            moves.row(vec![
                format!("{} to {}", h.from, h.to).into(),
                Some(h.term).into(),
                span(Duration::from_secs_f64(h.ago_ms.max(0.0) / 1e3)).into(),
                format!("{:.1} ms", h.loss_ms).into(),
                Cell::painted(&format!("{} answers", h.overlap), paint),
            ]);
        }
        text += &moves.text(colour);
    }
    let _ = writeln!(text, "\nfiles and logs: {}", status.directory);
    ctx.out.text(&text)
}

/// What matters, first.
fn sentence(status: &Status) -> String {
    /// A client that heard nothing for this long is without service.
    const SILENT_MS: f64 = 100.0;
    let s = &status.service;
    match (&s.site, s.term, s.silent_ms) {
        (Some(site), Some(term), Some(silent)) if silent < SILENT_MS => {
            format!("{}: {} is answered by {site}, term {term}", status.name, s.address)
        }
        (Some(site), _, Some(silent)) => format!(
            "{}: nobody answers at {}; the last one was {site}, {} ago",
            status.name,
            s.address,
            span(Duration::from_secs_f64(silent / 1e3))
        ),
        _ => format!("{}: nobody has answered at {} yet", status.name, s.address),
    }
}

/// The four parts of an error.
#[expect(clippy::needless_pass_by_value, reason = "it is what `map_err` is given")]
fn failure(e: RigError) -> Failure {
    let code = match &e {
        RigError::Topology { file, findings } => {
            return Failure::new(
                codes::CONFIG,
                format!("{}: {}", file.display(), findings.join("; ")),
                "nothing was built",
                remedy!("{} shows a whole file", Tierce::LabTemplate),
                remedy!("correct it and try again"),
            );
        }
        RigError::WhichLab(running) if running.is_empty() => codes::NOT_CONNECTED,
        RigError::WhichLab(_) => codes::USAGE,
        RigError::NoSuch { .. } | RigError::Refused { no: No::Such, .. } => codes::NO_SUCH,
        RigError::Missing { .. } => codes::UNAVAILABLE,
        RigError::Off(_) | RigError::Taken(_) | RigError::Refused { no: No::Now, .. } => {
            codes::NOT_NOW
        }
        _ => codes::ERROR,
    };
    Failure::diagnosed(code, e.diagnose(), Tierce::LabStatus)
}
