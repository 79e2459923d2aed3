//! The commands that need the running site: waiting, restarting and fencing.

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::{ArgGroup, Parser};
use tierce_cluster::control::{call_node, fencings, state};
use tierce_cluster::request::{ConfirmNodeDown, FenceNode};
use tierce_remedy::{Diagnose, Tierce, remedy};
use tierce_scheduler::{Work, schedule};

use crate::cluster::waiting;
use crate::codes;
use crate::failure::Failure;
use crate::format::plain;
use crate::node::{self, failed, refused, tool};
use crate::nodes::fencing::history;

/// `crm_resource --wait` and `--restart`.
#[derive(Debug, Parser)]
pub(super) struct Resource {
    #[arg(long, conflicts_with = "resource")]
    wait: bool,
    #[arg(long, requires = "resource")]
    restart: bool,
    #[arg(short, long)]
    resource: Option<String>,
    #[arg(short = 'T', long, default_value = "3600", value_parser = timeout)]
    timeout: Duration,
}

/// A number without a unit means seconds.
fn timeout(text: &str) -> Result<Duration, tierce_output::args::ValueError> {
    text.parse().map(Duration::from_secs).or_else(|_| tierce_output::args::duration(text))
}

pub(super) fn resource(socket: &Path, args: &Resource) -> Result<String, Failure> {
    if let Some(id) = &args.resource {
        waiting::managed(socket, id)?;
        waiting::restart(socket, id, args.timeout)?;
    } else {
        until(args.timeout, "the site still has work to do", Tierce::Plan, || is_idle(socket))?;
    }
    Ok(String::new())
}

fn until(
    within: Duration,
    otherwise: &str,
    inspect: Tierce<'_>,
    done: impl Fn() -> Result<bool, Failure>,
) -> Result<(), Failure> {
    let begun = Instant::now();
    while !done()? {
        if begun.elapsed() >= within {
            let (effect, next) =
                ("the site may still finish it", remedy!("remove the cause, or wait"));
            return Err(Failure::new(codes::TIMEOUT, otherwise, effect, inspect, next));
        }
        std::thread::sleep(waiting::LOOK);
    }
    Ok(())
}

/// Whether no operation is under way or planned. Every node can tell that from its CIB.
fn is_idle(socket: &Path) -> Result<bool, Failure> {
    let mut doc = node::cib(socket)?;
    if doc.root().descendants().any(|op| op.attr("op-status") == Some("-1")) {
        return Ok(false);
    }
    let plan = schedule(&mut doc, crate::simulate::clock()?).map_err(|e| refused(&e))?;
    Ok(plan.jobs().iter().all(|job| job.work == Work::Nothing))
}

/// `crmadmin`.
#[derive(Debug, Parser)]
#[command(group = ArgGroup::new("what").required(true).args(["dc_lookup", "status"]))]
pub(super) struct Controller {
    #[arg(short = 'D', long = "dc_lookup")]
    dc_lookup: bool,
    #[arg(short = 'S', long)]
    status: Option<String>,
    #[arg(short, long)]
    quiet: bool,
    /// Has no effect: the answer comes from this node.
    #[arg(short, long)]
    timeout: Option<String>,
}

pub(super) fn controller(socket: &Path, args: &Controller) -> Result<String, Failure> {
    let state = state(socket).map_err(|e| failed(&e))?;
    let id = state.coordinator.ok_or_else(|| refused("the site has no coordinator yet"))?;
    let coordinator = plain(tool(socket, "crm_node", &["-N", &id.to_string()])?.trim());
    let Some(node) = &args.status else {
        let before = if args.quiet { "" } else { "Designated Controller is: " };
        return Ok(format!("{before}{coordinator}\n"));
    };
    let word = if !state.members.contains(node) {
        return Err(refused(&format!("{node} is not in the ring")));
    } else if *node != coordinator {
        "S_NOT_DC"
    } else if is_idle(socket)? {
        "S_IDLE"
    } else {
        "S_TRANSITION_ENGINE"
    };
    Ok(if args.quiet {
        format!("{word}\n")
    } else {
        format!("Controller on {node} in state {word}: ok\n")
    })
}

/// `stonith_admin`.
#[derive(Debug, Parser)]
#[command(group = ArgGroup::new("what").required(true)
    .args(["reboot", "confirm", "history", "list_registered"]))]
pub(super) struct Fencing {
    #[arg(short = 'B', long)]
    reboot: Option<String>,
    #[arg(short = 'C', long)]
    confirm: Option<String>,
    #[arg(short = 'H', long)]
    history: Option<String>,
    #[arg(short = 'L', long)]
    list_registered: bool,
    /// Has no effect: the history always has all details.
    #[arg(short = 'V', long)]
    verbose: bool,
    #[arg(short, long, default_value = "120", value_parser = timeout)]
    timeout: Duration,
}

pub(super) fn fencing(socket: &Path, args: Fencing) -> Result<String, Failure> {
    let of = |node: &str| {
        let mut all = fencings(socket).map_err(|e| failed(&e))?;
        all.retain(|one| node == "*" || one.node == node);
        Ok::<_, Failure>(all)
    };
    let mut text = String::new();
    if let Some(node) = args.reboot {
        node::cib_with(socket, &node)?;
        let before = of(&node)?;
        call_node(socket, FenceNode(node.clone())).map_err(|e| failed(&e))?;
        // Callers take success for a proof.
        let proved = || Ok(of(&node)?.iter().any(|one| one.dead && !before.contains(one)));
        let otherwise = format!("nothing proves that {node} was switched off");
        until(args.timeout, &otherwise, Tierce::FenceHistory, proved)?;
    } else if let Some(node) = args.confirm {
        let by = tierce_output::evidence::report::operator();
        let note = "confirmed with stonith_admin".to_owned();
        call_node(socket, ConfirmNodeDown { node, by, note, ignore_power_state: false }).map_err(
            |e| Failure::diagnosed(codes::ERROR, e.diagnose(), Tierce::NodesConfirmOffHelp),
        )?;
    } else if let Some(node) = args.history {
        text = history(&of(&node)?, false);
    } else {
        let cib = node::cib(socket)?;
        let primitives = cib.root().descendants().filter(|e| e.name() == "primitive");
        for device in primitives.filter(|e| e.attr("class") == Some("stonith")) {
            let _ = writeln!(text, "{}", plain(device.id().unwrap_or_default()));
        }
        let count = text.lines().count();
        let _ = writeln!(text, "{count} fence device{} found", if count == 1 { "" } else { "s" });
    }
    Ok(text)
}
