//! Makes a scheduled drill run only once at a site with several nodes. Only the node with the
//! active agent runs drills, and it records each start time in the CIB for the other nodes.

use std::path::PathBuf;

use jiff::Timestamp;
use tierce_cib::xml::Document;
use tierce_cluster::commands::{CONTROL_SOCKET_ENV_VAR, CibEdit, submit_edit};
use tierce_cluster::control::{call_node, query_node_state};
use tierce_cluster::request::GetCib;
use tierce_config::{Config, SiteKind};
use tierce_remedy::Tierce;

use crate::local::default_config_path;

fn site_kind() -> SiteKind {
    let from_env =
        std::env::var_os(CONTROL_SOCKET_ENV_VAR).map(|socket| SiteKind::Nodes(socket.into()));
    from_env
        .or_else(|| Some(Config::load(&default_config_path()).ok()?.site_kind()))
        .unwrap_or(SiteKind::Standalone)
}

fn node_socket() -> Option<PathBuf> {
    if let SiteKind::Nodes(socket) = site_kind() { Some(socket) } else { None }
}

fn last_start_cib_property_name(drill: &str) -> String {
    format!("tierce-drill-{drill}")
}

/// Only the active node runs the site's scheduled drills.
pub(super) fn is_active_node() -> bool {
    match site_kind() {
        SiteKind::Standalone => true,
        SiteKind::Pacemaker { is_follower: follows } => !follows,
        SiteKind::Nodes(socket) => query_node_state(&socket)
            .is_ok_and(|s| s.quorate && s.active_agent_node.as_ref() == Some(&s.node)),
    }
}

/// Returns when `drill` last started on any node of this site, according to the CIB. Returns `None`
/// if no time is recorded or the CIB is unavailable.
pub(super) fn read_last_start_from_cib(drill: &str) -> Option<Timestamp> {
    let cib = Document::parse(call_node(&node_socket()?, GetCib).ok()?).ok()?;
    let name = last_start_cib_property_name(drill);
    let pair = cib.root().descendants().find(|e| e.attr("name") == Some(&name))?;
    pair.attr("value")?.parse().ok()
}

/// Stores the start time of `drill` in the CIB, where the other nodes can read it. `None` clears
/// the stored time. A failure only prints a warning.
pub(super) fn write_last_start_to_cib(drill: &str, at: Option<Timestamp>) {
    let Some(socket) = node_socket() else { return };
    let at = at.map(|at| at.to_string());
    if let Err(error) = submit_edit(
        &socket,
        CibEdit::SetClusterProperty(&last_start_cib_property_name(drill), at.as_deref()),
    ) {
        eprintln!(
            "cannot record the start time of {drill}: {error}; see {}",
            Tierce::DrillSchedule
        );
    }
}
