//! The node process of this machine: where it listens, and how its answers become ours.

use std::path::{Path, PathBuf};

use serde_json::json;
use tierce_cib::xml::Document;
use tierce_cluster::commands::call;
use tierce_cluster::control::{ControlError, USUAL_SOCKET, call_node};
use tierce_cluster::request::GetCib;
use tierce_cluster::settings::File;
use tierce_config::{Config, NODE_SOCKET, SiteKind};
use tierce_remedy::{Diagnose, Tierce, remedy};

use crate::Ctx;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::plain;
use crate::local::usual_config;

fn site_kind() -> SiteKind {
    Config::load(&usual_config()).map_or(SiteKind::Standalone, |config| config.site_kind())
}

/// Whether agent.toml makes this machine one of Tierce's own nodes.
pub(crate) fn is_configured() -> bool {
    matches!(site_kind(), SiteKind::Nodes(_))
}

/// The node's socket. It lies beside the agent's, so `--socket` selects both.
pub(crate) fn socket(ctx: &Ctx) -> PathBuf {
    let beside = ctx.globals.socket.as_ref().map(|agent| agent.with_file_name(NODE_SOCKET));
    ctx.globals.node_socket.clone().or(beside).unwrap_or_else(|| match site_kind() {
        SiteKind::Nodes(socket) => socket,
        _ => USUAL_SOCKET.into(),
    })
}

/// The same, for a command that needs Tierce's own nodes. `instead` is Pacemaker's command.
pub(crate) fn own(ctx: &Ctx, instead: &str) -> Result<PathBuf, Failure> {
    let socket = socket(ctx);
    if socket.exists() {
        return Ok(socket);
    }
    let (what, inspect, next) = match Config::load(&usual_config()).map(|c| c.site_kind()) {
        Ok(SiteKind::Pacemaker { .. }) => (
            "Pacemaker runs the nodes of this site",
            remedy!("crm_mon -1, or pcs status"),
            remedy!("{instead}"),
        ),
        Ok(SiteKind::Standalone) => (
            "this site is a single machine",
            Tierce::Status.into(),
            remedy!("its resources are in agent.toml; for a site of many nodes see docs/site.md"),
        ),
        _ => return Ok(socket),
    };
    let what = format!("this command is for Tierce's own nodes, and {what}");
    Err(Failure::new(codes::NO_SUCH, what, "nothing was done", inspect, next))
}

/// The settings of this machine's node. Without a node, agents run as on a machine of no cluster.
pub(crate) fn settings() -> File {
    let path = usual_config();
    if let Some(settings) = Config::load(&path).ok().and_then(|config| config.node_settings()) {
        return settings;
    }
    let name = nix::unistd::gethostname().unwrap_or_else(|_| "here".into());
    File::alone(&name.to_string_lossy())
}

/// The CIB as the node has it now.
pub(crate) fn cib(socket: &Path) -> Result<Document, Failure> {
    let text = call_node(socket, GetCib).map_err(|e| failed(&e))?;
    Document::parse(text).map_err(|e| refused(&e.to_string()))
}

/// The same, if it has this node.
pub(crate) fn cib_with(socket: &Path, node: &str) -> Result<Document, Failure> {
    let doc = cib(socket)?;
    let nodes = doc.root().child("configuration").and_then(|c| c.child("nodes"));
    let nodes = nodes.into_iter().flat_map(|nodes| nodes.children_named("node"));
    let names: Vec<&str> = nodes.filter_map(|node| node.attr("uname")).collect();
    if !names.contains(&node) {
        return Err(Failure::new(
            codes::NO_SUCH,
            format!("there is no node {node}"),
            "nothing was changed",
            Tierce::Nodes,
            remedy!("name one of: {}", names.join(", ")),
        ));
    }
    Ok(doc)
}

/// Runs one of Pacemaker's commands against the node, and returns what it prints.
pub(crate) fn tool(socket: &Path, name: &str, words: &[&str]) -> Result<String, Failure> {
    let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
    call(name, &words, socket).map_err(|why| refused(&why))
}

/// Says what was done.
pub(crate) fn done(ctx: &Ctx, text: &str) -> Result<Exit, Failure> {
    if ctx.out.is_json() {
        ctx.out.json(&json!({ "done": text }))?;
    } else {
        ctx.out.line(&plain(text))?;
    }
    Ok(Exit::Ok)
}

/// The node did not answer, or it refused.
pub(crate) fn failed(e: &ControlError) -> Failure {
    let code = match e {
        ControlError::Nobody { .. } | ControlError::TimedOut(_) => codes::NOT_CONNECTED,
        ControlError::Refused(_) | ControlError::AgentRunning => codes::ERROR,
    };
    Failure::diagnosed(code, e.diagnose(), remedy!("journalctl -u tierce-agent"))
}

/// A change of the CIB was refused.
pub(crate) fn refused(why: &(impl ToString + ?Sized)) -> Failure {
    let why = plain(&why.to_string());
    Failure::new(
        codes::ERROR,
        why,
        "nothing was changed",
        Tierce::Cluster,
        remedy!("see the reason"),
    )
}
