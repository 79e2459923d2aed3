//! The commands that need the running site: waiting, restarting and fencing.

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::{ArgGroup, Parser};
use tierce_cluster::control::{call_node, query_fencing_history, query_node_state};
use tierce_cluster::request::{ConfirmNodeDown, FenceNode};
use tierce_remedy::{Diagnose, Tierce, remedy};
use tierce_scheduler::{JobKind, schedule};

use crate::cluster::resource_ops;
use crate::codes;
use crate::failure::Failure;
use crate::format::escape_controls;
use crate::node::{
    self, failure_from_control_error, refused_request_failure, run_pacemaker_command,
};
use crate::nodes::fencing::format_history;

/// `crm_resource --wait` and `--restart`.
#[derive(Debug, Parser)]
pub(super) struct CrmResourceArgs {
    #[arg(long, conflicts_with = "resource")]
    wait: bool,
    #[arg(long, requires = "resource")]
    restart: bool,
    #[arg(short, long)]
    resource: Option<String>,
    #[arg(short = 'T', long, default_value = "3600", value_parser = parse_timeout)]
    timeout: Duration,
}

/// A number without a unit means seconds.
fn parse_timeout(text: &str) -> Result<Duration, tierce_output::args::OptionValueError> {
    text.parse().map(Duration::from_secs).or_else(|_| tierce_output::args::parse_duration(text))
}

pub(super) fn run_crm_resource(socket: &Path, args: &CrmResourceArgs) -> Result<String, Failure> {
    if let Some(id) = &args.resource {
        resource_ops::require_managed_resource(socket, id)?;
        resource_ops::restart_resource(socket, id, args.timeout)?;
    } else {
        wait_until(args.timeout, "the site still has work to do", Tierce::Plan, || {
            is_site_idle(socket)
        })?;
    }
    Ok(String::new())
}

pub(super) fn wait_until(
    timeout: Duration,
    timeout_message: &str,
    inspect: Tierce<'_>,
    is_done: impl Fn() -> Result<bool, Failure>,
) -> Result<(), Failure> {
    let started_at = Instant::now();
    while !is_done()? {
        if started_at.elapsed() >= timeout {
            let (effect, next) =
                ("the site may still finish it", remedy!("remove the cause, or wait"));
            return Err(Failure::new(codes::TIMEOUT, timeout_message, effect, inspect, next));
        }
        std::thread::sleep(resource_ops::CIB_POLL_INTERVAL);
    }
    Ok(())
}

/// True if no operation is running or planned. Any node can derive this from its CIB.
fn is_site_idle(socket: &Path) -> Result<bool, Failure> {
    let mut doc = node::fetch_cib(socket)?;
    if doc.root().descendants().any(|op| op.attr("op-status") == Some("-1")) {
        return Ok(false);
    }
    let plan = schedule(&mut doc, crate::simulate::current_local_time()?)
        .map_err(|e| refused_request_failure(&e))?;
    Ok(plan.jobs().iter().all(|job| job.kind == JobKind::Pseudo))
}

/// The supported subset of the options of `crmadmin`.
#[derive(Debug, Parser)]
#[command(group = ArgGroup::new("what").required(true).args(["dc_lookup", "status"]))]
pub(super) struct CrmadminArgs {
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

pub(super) fn run_crmadmin(socket: &Path, args: &CrmadminArgs) -> Result<String, Failure> {
    let state = query_node_state(socket).map_err(|e| failure_from_control_error(&e))?;
    let id = state
        .coordinator
        .ok_or_else(|| refused_request_failure("the site has no coordinator yet"))?;
    let coordinator = escape_controls(
        run_pacemaker_command(socket, "crm_node", &["-N", &id.to_string()])?.trim(),
    );
    let Some(node) = &args.status else {
        let prefix = if args.quiet { "" } else { "Designated Controller is: " };
        return Ok(format!("{prefix}{coordinator}\n"));
    };
    let controller_state = if !state.members.contains(node) {
        return Err(refused_request_failure(&format!("{node} is not in the ring")));
    } else if *node != coordinator {
        "S_NOT_DC"
    } else if is_site_idle(socket)? {
        "S_IDLE"
    } else {
        "S_TRANSITION_ENGINE"
    };
    Ok(if args.quiet {
        format!("{controller_state}\n")
    } else {
        format!("Controller on {node} in state {controller_state}: ok\n")
    })
}

/// The supported subset of the options of `stonith_admin`.
#[derive(Debug, Parser)]
#[command(group = ArgGroup::new("what").required(true)
    .args(["reboot", "confirm", "history", "list_registered"]))]
pub(super) struct StonithAdminArgs {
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
    #[arg(short, long, default_value = "120", value_parser = parse_timeout)]
    timeout: Duration,
}

pub(super) fn run_stonith_admin(socket: &Path, args: StonithAdminArgs) -> Result<String, Failure> {
    let fencings_of = |node: &str| {
        let mut records =
            query_fencing_history(socket).map_err(|e| failure_from_control_error(&e))?;
        records.retain(|record| node == "*" || record.target == node);
        Ok::<_, Failure>(records)
    };
    let mut text = String::new();
    if let Some(node) = args.reboot {
        node::fetch_cib_requiring_node(socket, &node)?;
        let before = fencings_of(&node)?;
        call_node(socket, FenceNode(node.clone())).map_err(|e| failure_from_control_error(&e))?;
        // Callers treat success as proof that the node is off, so wait for a new confirmed fencing.
        let is_confirmed = || {
            Ok(fencings_of(&node)?
                .iter()
                .any(|record| record.is_proven_dead && !before.contains(record)))
        };
        let timeout_message = format!("nothing proves that {node} was switched off");
        wait_until(args.timeout, &timeout_message, Tierce::FenceHistory, is_confirmed)?;
    } else if let Some(node) = args.confirm {
        let by = tierce_output::evidence::report::current_operator();
        let note = "confirmed with stonith_admin".to_owned();
        call_node(socket, ConfirmNodeDown { node, operator: by, note, ignore_power_state: false })
            .map_err(|e| {
                Failure::from_diagnosis(codes::ERROR, e.diagnose(), Tierce::NodesConfirmOffHelp)
            })?;
    } else if let Some(node) = args.history {
        text = format_history(&fencings_of(&node)?, false);
    } else {
        let cib = node::fetch_cib(socket)?;
        let primitives = cib.root().descendants().filter(|e| e.name() == "primitive");
        for device in primitives.filter(|e| e.attr("class") == Some("stonith")) {
            let _ = writeln!(text, "{}", escape_controls(device.id().unwrap_or_default()));
        }
        let count = text.lines().count();
        let _ = writeln!(text, "{count} fence device{} found", if count == 1 { "" } else { "s" });
    }
    Ok(text)
}
