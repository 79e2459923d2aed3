//! Client helpers for this machine's node process: socket lookup, CIB access and error conversion.

use std::path::{Path, PathBuf};

use serde_json::json;
use tierce_cib::xml::Document;
use tierce_cluster::commands;
use tierce_cluster::control::{ControlError, DEFAULT_CONTROL_SOCKET, call_node};
use tierce_cluster::request::GetCib;
use tierce_cluster::settings::NodeSettings;
use tierce_config::{Config, NODE_SOCKET_NAME, SiteKind};
use tierce_remedy::{Diagnose, Tierce, remedy};

use crate::CliContext;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::escape_controls;
use crate::local::default_config_path;

fn site_kind() -> SiteKind {
    Config::load(&default_config_path()).map_or(SiteKind::Standalone, |config| config.site_kind())
}

/// True if agent.toml makes this machine a node of Tierce's own cluster manager.
pub(crate) fn is_configured_as_node() -> bool {
    matches!(site_kind(), SiteKind::Nodes(_))
}

/// By default the node's socket is in the same directory as the agent's, so `--socket` selects
/// both.
pub(crate) fn socket_path(ctx: &CliContext) -> PathBuf {
    let sibling = ctx.globals.socket.as_ref().map(|agent| agent.with_file_name(NODE_SOCKET_NAME));
    ctx.globals.node_socket.clone().or(sibling).unwrap_or_else(|| match site_kind() {
        SiteKind::Nodes(socket) => socket,
        _ => DEFAULT_CONTROL_SOCKET.into(),
    })
}

/// Returns the path of the node's control socket. Fails if there is no such socket because the site
/// is a single machine or is managed by Pacemaker. In the latter case, the error suggests
/// `pacemaker_command`.
pub(crate) fn require_node_socket(
    ctx: &CliContext,
    pacemaker_command: &str,
) -> Result<PathBuf, Failure> {
    let socket = socket_path(ctx);
    if socket.exists() {
        return Ok(socket);
    }
    let (message, inspect, hint) = match Config::load(&default_config_path()).map(|c| c.site_kind())
    {
        Ok(SiteKind::Pacemaker { .. }) => (
            "Pacemaker runs the nodes of this site",
            remedy!("crm_mon -1, or pcs status"),
            remedy!("{pacemaker_command}"),
        ),
        Ok(SiteKind::Standalone) => (
            "this site is a single machine",
            Tierce::Status.into(),
            remedy!(
                "its resources are in agent.toml; for a site of many nodes see docs/how-to/site.md"
            ),
        ),
        _ => return Ok(socket),
    };
    let message = format!("this command is for Tierce's own nodes, and {message}");
    Err(Failure::new(codes::NOT_FOUND, message, "nothing was done", inspect, hint))
}

/// Falls back to single-node settings named after the host if agent.toml configures no node.
pub(crate) fn load_node_settings() -> NodeSettings {
    let path = default_config_path();
    if let Some(settings) = Config::load(&path).ok().and_then(|config| config.node_settings()) {
        return settings;
    }
    let name = nix::unistd::gethostname().unwrap_or_else(|_| "here".into());
    NodeSettings::standalone(&name.to_string_lossy())
}

pub(crate) fn fetch_cib(socket: &Path) -> Result<Document, Failure> {
    let text = call_node(socket, GetCib).map_err(|e| failure_from_control_error(&e))?;
    Document::parse(text).map_err(|e| refused_request_failure(&e.to_string()))
}

/// If `node` is not in the CIB, the error lists the known nodes.
pub(crate) fn fetch_cib_requiring_node(socket: &Path, node: &str) -> Result<Document, Failure> {
    let doc = fetch_cib(socket)?;
    let nodes = doc.root().child("configuration").and_then(|c| c.child("nodes"));
    let nodes = nodes.into_iter().flat_map(|nodes| nodes.children_named("node"));
    let names: Vec<&str> = nodes.filter_map(|node| node.attr("uname")).collect();
    if !names.contains(&node) {
        return Err(Failure::new(
            codes::NOT_FOUND,
            format!("there is no node {node}"),
            "nothing was changed",
            Tierce::Nodes,
            remedy!("name one of: {}", names.join(", ")),
        ));
    }
    Ok(doc)
}

/// Runs Tierce's built-in version of the Pacemaker command `name` against the node at `socket`, and
/// returns its output.
pub(crate) fn run_pacemaker_command(
    socket: &Path,
    name: &str,
    args: &[&str],
) -> Result<String, Failure> {
    let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
    commands::run_pacemaker_command(name, &args, socket)
        .map_err(|reason| refused_request_failure(&reason))
}

/// With `--json`, prints `{"done": text}`.
pub(crate) fn print_success(ctx: &CliContext, text: &str) -> Result<Exit, Failure> {
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&json!({ "done": text }))?;
    } else {
        ctx.out.print_line(&escape_controls(text))?;
    }
    Ok(Exit::Ok)
}

pub(crate) fn failure_from_control_error(e: &ControlError) -> Failure {
    let code = match e {
        ControlError::Unreachable { .. } | ControlError::TimedOut(_) => codes::NOT_CONNECTED,
        ControlError::Refused(_) | ControlError::AgentAlreadyRunning => codes::ERROR,
    };
    Failure::from_diagnosis(code, e.diagnose(), remedy!("journalctl -u tierce-agent"))
}

/// Use this only if the request had no effect, because the failure tells the operator that nothing
/// was changed.
pub(crate) fn refused_request_failure(reason: &(impl ToString + ?Sized)) -> Failure {
    let reason = escape_controls(&reason.to_string());
    Failure::new(
        codes::ERROR,
        reason,
        "nothing was changed",
        Tierce::Cluster,
        remedy!("see the reason"),
    )
}
