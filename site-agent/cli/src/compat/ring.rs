//! Shows the ring in the layouts of `corosync-quorumtool` and `corosync-cfgtool`, which pcs parses.

use std::fmt::Write as _;
use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use tierce_cluster::control::query_membership;
use tierce_cluster::view::{MembershipView, PathCondition};

use crate::CliContext;
use crate::failure::Failure;
use crate::format::escape_controls;
use crate::node::failure_from_control_error;

/// The exit code of `corosync-quorumtool` on a node without quorum.
const EXIT_NOT_QUORATE: u8 = 2;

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
