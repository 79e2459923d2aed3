//! Shows the ring in the layouts of corosync's programs, which pcs parses.

use std::fmt::Write as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use tierce_cluster::control::query_membership;
use tierce_cluster::view::{MembershipView, NodeView, PathCondition};
use tierce_remedy::Tierce;

use crate::CliContext;
use crate::failure::Failure;
use crate::format::escape_controls;
use crate::node::failure_from_control_error;

/// The exit code of `corosync-quorumtool` on a node without quorum.
const EXIT_NOT_QUORATE: u8 = 2;
/// How long `pcs quorum unblock` waits for its confirmations to give the ring quorum.
const UNBLOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// The supported subset of the options of `corosync-quorumtool`.
#[derive(Debug, Parser)]
pub(super) struct QuorumtoolArgs {
    #[arg(short)]
    status: bool,
    #[arg(short, conflicts_with = "status")]
    list: bool,
    /// Add the column for the quorum device.
    #[arg(short)]
    parsable: bool,
}

fn local_node_id(view: &MembershipView) -> u32 {
    view.nodes.iter().find(|node| node.name == view.node).map_or(0, |node| node.id)
}

pub(super) fn run_quorumtool(
    ctx: &CliContext,
    socket: &Path,
    args: &QuorumtoolArgs,
) -> Result<ExitCode, Failure> {
    let view = query_membership(socket).map_err(|e| failure_from_control_error(&e))?;
    let members = || view.nodes.iter().filter(|node| node.absence_reason.is_none());
    let mut lines = Vec::new();
    let title =
        |section: &str| format!("{section} information\n{}", "-".repeat(section.len() + 12));
    if !args.list {
        lines.extend([
            title("Quorum"),
            "Quorum provider:  tierce".to_owned(),
            format!("Nodes:            {}", members().count()),
            format!("Node ID:          {}", local_node_id(&view)),
            format!("Ring ID:          {}", view.ring.as_deref().unwrap_or("none")),
            format!("Quorate:          {}\n", if view.quorate { "Yes" } else { "No" }),
            title("Votequorum"),
            format!("Expected votes:   {}", view.expected_votes),
            format!("Highest expected: {}", view.expected_votes),
            format!("Total votes:      {}", view.present_votes),
            format!("Quorum:           {}", view.required_votes),
            format!("Flags:            {}", if view.quorate { "Quorate" } else { "" }),
        ]);
    }
    let (head, device) = if args.parsable { ("    Qdevice", "         NR") } else { ("", "") };
    lines.push(format!("\n{}\n    Nodeid      Votes{head} Name", title("Membership")));
    for node in members() {
        let local = if node.name == view.node { " (local)" } else { "" };
        lines.push(format!(
            "{:10} {:10}{device} {}{local}",
            node.id,
            node.votes,
            escape_controls(&node.name)
        ));
    }
    ctx.out.print(&(lines.join("\n") + "\n"))?;
    Ok(if view.quorate || args.list { ExitCode::SUCCESS } else { EXIT_NOT_QUORATE.into() })
}

/// Answers the calls of `corosync-cmapctl` that `pcs quorum unblock` makes, and returns `None` for
/// any other.
pub(super) fn run_cmapctl(socket: &Path, args: &[String]) -> Result<Option<String>, Failure> {
    let view = query_membership(socket).map_err(|e| failure_from_control_error(&e))?;
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    Ok(match args[..] {
        [] => Some(view.nodes.iter().enumerate().map(format_node_keys).collect()),
        ["-g", key @ "runtime.votequorum.wait_for_all_status"] => {
            Some(format!("{key} (u8) = {}\n", u8::from(view.awaits_proof)))
        }
        // pcs has confirmed that the absent nodes are off, and only that ends the wait. The ring
        // learns of it a moment later.
        ["-s", "quorum.cancel_wait_for_all", "u8", "1"] => {
            let is_unblocked = || {
                let view = query_membership(socket).map_err(|e| failure_from_control_error(&e))?;
                Ok(!view.awaits_proof)
            };
            let message = "nothing proves that the absent nodes are off";
            super::live::wait_until(UNBLOCK_TIMEOUT, message, Tierce::Nodes, is_unblocked)?;
            Some(String::new())
        }
        _ => None,
    })
}

fn format_node_keys((index, node): (usize, &NodeView)) -> String {
    let (id, name) = (node.id, escape_controls(&node.name));
    let status = if node.absence_reason.is_none() { "joined" } else { "left" };
    format!(
        "nodelist.node.{index}.name (str) = {name}\nnodelist.node.{index}.nodeid (u32) = {id}\n\
         runtime.members.{id}.status (str) = {status}\n"
    )
}

pub(super) fn format_link_status(socket: &Path) -> Result<String, Failure> {
    let view = query_membership(socket).map_err(|e| failure_from_control_error(&e))?;
    let mut text = format!("Local node ID {}, transport tierce\n", local_node_id(&view));
    for link in 0..view.nodes.iter().map(|node| node.paths.len()).max().unwrap_or(0) {
        let _ = writeln!(text, "LINK ID {link} udp\n\tstatus:");
        for node in &view.nodes {
            let status = match node.paths.get(link).map(|path| path.condition) {
                _ if node.name == view.node => "localhost",
                Some(PathCondition::Up | PathCondition::Late) => "connected",
                _ => "disconnected",
            };
            let _ = writeln!(text, "\t\tnodeid: {:10}:\t{status}", node.id);
        }
    }
    Ok(text)
}
