//! `tierce nodes`: the machines of this site. Without a command it shows the ring.

pub(crate) mod fencing;
mod membership;

use std::path::Path;
use std::time::Duration;

use clap::{Args, Subcommand};
use tierce_api::control::ControlOp;
use tierce_cib::xml::Document;
use tierce_cluster::commands::{CibEdit, submit_edit};
use tierce_cluster::control::call_node;
use tierce_cluster::findings;
use tierce_cluster::overview::ReadMembership;
use tierce_cluster::request::{ConfirmNodeDown, GetMembership};
use tierce_remedy::{Tierce, remedy};

use crate::CliContext;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::escape_controls;
use crate::node::{
    self, failure_from_control_error, print_success, refused_request_failure, run_pacemaker_command,
};
use crate::{confirm, local};

/// Arguments of `tierce nodes`.
#[derive(Clone, Debug, Args)]
pub(crate) struct NodesArgs {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Clone, Debug, Subcommand)]
enum Command {
    /// Moves all resources off a node, and keeps them off until `tierce nodes online`.
    Standby {
        /// The name of the node.
        node: String,
    },
    /// Lets a node run resources again.
    Online {
        /// The name of the node.
        node: String,
    },
    /// Switches a node off and on with its fence device.
    Fence {
        /// The node to fence. Its resources start on other nodes as soon as it is off.
        node: String,
    },
    /// Switches a node on with its fence device. Use this if a fencing has left it off.
    PowerOn {
        /// The name of the node.
        node: String,
    },
    /// Confirms that a node is off. Check the machine first: this command switches nothing off.
    ConfirmOff {
        /// The name of the node.
        node: String,
        /// How you know that it is off. This is kept in the history, with your name.
        #[arg(long, value_name = "TEXT")]
        note: String,
        /// Your name, for the history.
        #[arg(long, value_name = "NAME", env = "USER", hide_env_values = true)]
        by: Option<String>,
        /// Confirm it even if a fence device says that the machine has power.
        #[arg(long = "although-on")]
        ignore_power_state: bool,
    },
    /// Removes a node with its constraints and fence devices, and replaces the keys that it knew.
    Remove {
        /// The name of the node.
        node: String,
    },
}

/// Suggested in the error message at a site that Pacemaker manages.
fn pacemaker_equivalent(command: Option<&Command>) -> String {
    match command {
        None => "corosync-quorumtool".to_owned(),
        Some(Command::Standby { node }) => format!("crm_standby --node {node} --update on"),
        Some(Command::Online { node }) => format!("crm_standby --node {node} --delete"),
        Some(Command::Fence { node }) => format!("stonith_admin --reboot {node}"),
        Some(Command::PowerOn { node }) => format!("stonith_admin --unfence {node}"),
        Some(Command::ConfirmOff { node, .. }) => format!("stonith_admin --confirm {node}"),
        Some(Command::Remove { node }) => format!("pcs cluster node remove {node}"),
    }
}

pub(crate) fn run(ctx: &CliContext, args: &NodesArgs) -> Result<Exit, Failure> {
    if let (None, Some(socket)) = (&args.command, local::reader_node_socket(ctx)) {
        return membership::show_membership(ctx, call_node(&socket, ReadMembership));
    }
    let socket = &node::require_node_socket(ctx, &pacemaker_equivalent(args.command.as_ref()))?;
    let Some(command) = &args.command else {
        return membership::show_membership(ctx, call_node(socket, GetMembership));
    };
    match command {
        Command::Standby { node } => {
            let (prompt, result) = standby_prompt_and_success_message(
                &node::fetch_cib_requiring_node(socket, node)?,
                node,
            );
            confirm::confirm_change(ctx, &escape_controls(&prompt))?;
            run_pacemaker_command(
                socket,
                "crm_attribute",
                &["--node", node, "--name", "standby", "--update", "on"],
            )?;
            print_success(ctx, &result)
        }
        Command::Online { node } => {
            node::fetch_cib_requiring_node(socket, node)?;
            run_pacemaker_command(
                socket,
                "crm_attribute",
                &["--node", node, "--name", "standby", "--delete"],
            )?;
            print_success(ctx, &format!("{node} can run resources again"))
        }
        Command::Fence { node } => fencing::fence(ctx, socket, node),
        Command::PowerOn { node } => fencing::power_on(ctx, socket, node),
        Command::ConfirmOff { node, note, by, ignore_power_state } => {
            node::fetch_cib_requiring_node(socket, node)?;
            let message = format!(
                "{} will count as off, and its resources start elsewhere. If it still runs, they \
                 run twice",
                escape_controls(node)
            );
            confirm::confirm_by_typing_name(ctx, &message, node)?;
            let by = by.clone().unwrap_or_else(tierce_output::evidence::report::current_operator);
            let confirmation = ConfirmNodeDown {
                node: node.clone(),
                operator: by,
                note: note.clone(),
                ignore_power_state: *ignore_power_state,
            };
            call_node(socket, confirmation).map_err(|e| failure_from_control_error(&e))?;
            print_success(ctx, &format!("{node} counts as off"))
        }
        Command::Remove { node } => remove_node(ctx, socket, node),
    }
}

fn remove_node(ctx: &CliContext, socket: &Path, node: &str) -> Result<Exit, Failure> {
    let ring = tierce_cluster::control::query_membership(socket)
        .map_err(|e| failure_from_control_error(&e))?;
    if ring.nodes.iter().any(|listed| listed.name == node) {
        return Err(Failure::new(
            codes::UNSAFE_WITHOUT_FORCE,
            format!("{} is still among the nodes in agent.toml", escape_controls(node)),
            "nothing was changed",
            Tierce::Nodes,
            remedy!(
                "stop tierce-agent on it; on each other node, delete it from agent.toml and type \
                 {}; then repeat this",
                Tierce::ConfigReload
            ),
        ));
    }
    let prompt =
        format!("Remove {node} with its constraints and fence devices, and retire its key?");
    confirm::confirm_change(ctx, &escape_controls(&prompt))?;
    let was_in_cib = submit_edit(socket, CibEdit::RemoveNode(node))
        .map_err(|reason| refused_request_failure(&reason))?;
    let cib_result = if was_in_cib {
        format!("{node} is removed, with its constraints and fence devices")
    } else {
        format!("the CIB has no entries for {node}")
    };
    let request = ControlOp::RetireNode { node: node.to_owned(), was_in_cib };
    match local::daemon_client(ctx).request_change(request, Duration::ZERO) {
        Ok(done) => print_success(ctx, &format!("{cib_result}; {}", done.text)),
        Err(mut failure) => {
            if was_in_cib {
                failure.view.effect = format!("{cib_result}; {}", failure.view.effect);
            }
            Err(failure)
        }
    }
}

/// Both texts warn that all services stop if no other node is online.
fn standby_prompt_and_success_message(cib: &Document, node: &str) -> (String, String) {
    if findings::online_nodes_not_in_standby_or_maintenance(cib) == [node] {
        let stops = "no other node is online, so every service of this site stops";
        return (
            format!("Put {node} on standby? Then {stops}."),
            format!("{stops}; to undo it: {}", Tierce::NodesOnline(&node)),
        );
    }
    (
        format!("Move everything away from {node}?"),
        format!("{node} is handing over its resources; to watch it: {}", Tierce::Cluster),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standby_of_last_node_warns_that_services_stop() {
        let cib = "<cib><configuration><nodes><node uname='n1'/><node uname='n2'/></nodes>
            </configuration><status><node_state uname='n1' in_ccm='true' crmd='online'/></status>
            </cib>";
        let cib = Document::parse(cib.to_owned()).unwrap();
        let (prompt, result) = standby_prompt_and_success_message(&cib, "n1");
        assert!(prompt.contains("stops") && result.contains("nodes online n1"));
        assert!(!standby_prompt_and_success_message(&cib, "n2").0.contains("stops"));
    }
}
