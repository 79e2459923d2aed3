//! `tierce config diff` and `tierce config reload`: whether the file, the site's nodes, the other
//! sites and the ledger agree.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::json;
use tierce_api::control::{ControlOp, Role, StatusView};
use tierce_api::differences::DifferenceKind;
use tierce_cluster::control::call_node;
use tierce_cluster::request::GetSiteFileStatus;
use tierce_cluster::site_file::{SiteFileReport, SiteFileStatus};
use tierce_config::{Config, SiteKind};
use tierce_remedy::{Tierce, remedy};

use super::{encode_hex, load_config};
use crate::CliContext;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::local;
use crate::table::Table;
use crate::tickets::print_success;

/// How long a reload waits for the site's other nodes.
const NODE_RELOAD_TIMEOUT: Duration = Duration::from_secs(10);
const NODE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns `None` unless this machine is one of a site's nodes, and has joined a ring.
fn fetch_node_files(config: &Config) -> Option<SiteFileStatus> {
    let SiteKind::Nodes(socket) = config.site_kind() else { return None };
    let mut files = call_node(&socket, GetSiteFileStatus).ok()??;
    // A node that the file has just removed may still be in the ring.
    files.reports.retain(|name, _| config.local_site_nodes().iter().any(|node| node.name == *name));
    Some(files)
}

fn matches_shared_file(config: &Config, files: &SiteFileStatus) -> bool {
    files.version.is_some_and(|version| version.digest == config.site_file_digest())
}

fn describe_report(report: Option<&SiteFileReport>) -> String {
    match report {
        Some(SiteFileReport::InForce) => "in force".to_owned(),
        Some(SiteFileReport::Refused(reason)) => format!("not in force: {reason}"),
        None => "not confirmed yet".to_owned(),
    }
}

pub(super) fn reload(ctx: &CliContext) -> Result<Exit, Failure> {
    let path = local::default_config_path();
    let is_local = |config: &Config| {
        ctx.globals.socket.as_ref().is_none_or(|socket| *socket == config.control_socket())
    };
    let config = Config::load(&path).ok().filter(|c| c.local_site_nodes().len() > 1 && is_local(c));
    let mut done = local::daemon_client(ctx).request_change(ControlOp::Reload, Duration::ZERO)?;
    if let Some(config) = config {
        done.text = format!("{}; {}", done.text, wait_for_nodes(&config, &path)?);
    }
    print_success(ctx, done)
}

/// Returns the outcome for the operator. Fails if a node refuses the file, or the site has another.
fn wait_for_nodes(config: &Config, path: &Path) -> Result<String, Failure> {
    let deadline = Instant::now() + NODE_RELOAD_TIMEOUT;
    let files = loop {
        let Some(files) = fetch_node_files(config).filter(|files| files.is_quorate) else {
            return Ok(
                "the other nodes get the file when this one has quorum, unless they have a \
                       newer one"
                    .to_owned(),
            );
        };
        let is_complete =
            matches_shared_file(config, &files) && files.reports.values().all(Option::is_some);
        if is_complete || Instant::now() >= deadline {
            break files;
        }
        std::thread::sleep(NODE_POLL_INTERVAL);
    };
    if !matches_shared_file(config, &files) {
        return Err(Failure::new(
            codes::TRY_AGAIN,
            match config.node.as_ref().and_then(|node| files.reports.get(node)?.as_ref()) {
                Some(SiteFileReport::Refused(why)) => {
                    format!("this node's file is not shared: {why}")
                }
                _ => "the site's nodes have not taken this file".to_owned(),
            },
            format!(
                "a newer file of another node replaces it; yours is then kept as {}.previous.1",
                path.display()
            ),
            Tierce::ConfigDiff,
            remedy!("check the file, and reload again"),
        ));
    }
    let outcomes = files.reports.iter().filter(|(_, r)| **r != Some(SiteFileReport::InForce));
    let describe = |(node, report): (&String, &Option<_>)| {
        format!("on {node}, the file is {}", describe_report(report.as_ref()))
    };
    let outcomes = outcomes.map(describe).collect::<Vec<_>>().join("; ");
    // This node's own refusal of the file may date from before the reload.
    let is_refused = files.reports.iter().any(|(node, report)| {
        matches!(report, Some(SiteFileReport::Refused(_))) && config.node.as_ref() != Some(node)
    });
    if is_refused {
        return Err(Failure::new(
            codes::INVALID_STATE,
            outcomes,
            "such a node keeps its old file; the other nodes run with the new one",
            Tierce::ConfigDiff,
            remedy!("remove the cause, or undo the change and reload"),
        ));
    }
    let is_done = |(node, report): &(&String, &Option<_>)| {
        report.is_some() || config.node.as_ref() == Some(*node)
    };
    let done: Vec<_> =
        files.reports.iter().filter(is_done).map(|(node, _)| node.as_str()).collect();
    let rest = if done.len() < config.local_site_nodes().len() {
        ", and the other nodes get it when they are back"
    } else {
        ""
    };
    Ok(format!("the file is in force on {}{rest}", done.join(", ")))
}

/// The exit code ignores the differences that status only warns of.
pub(super) fn diff(ctx: &CliContext, path: &Path) -> Result<Exit, Failure> {
    let config = load_config(path)?;
    let file = encode_hex(&config.shared_settings_digest());
    let status = local::daemon_client(ctx).fetch_status(false)?;
    let differing_members = status.members.iter().filter(|m| m.same_config == Some(false));
    let differing_members: Vec<&str> = differing_members.map(|m| m.name.as_str()).collect();
    let files = fetch_node_files(&config).filter(|files| files.version.is_some());
    let reports = files.iter().flat_map(|files| &files.reports);
    let is_file_same = file == status.config_digest
        && files.as_ref().is_none_or(|files| matches_shared_file(&config, files));
    let same = is_file_same
        && differing_members.is_empty()
        && !reports.clone().any(|(_, report)| matches!(report, Some(SiteFileReport::Refused(_))));
    let nodes: std::collections::BTreeMap<_, _> =
        reports.map(|(node, report)| (node, describe_report(report.as_ref()))).collect();
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&json!({
            "file": file, "daemon": status.config_digest, "member": status.member,
            "membersThatDiffer": differing_members, "same": same, "nodes": nodes,
            "comparedSites": status.compared_sites, "differences": status.differences,
        }))?;
    } else {
        let mut node_table = Table::new(&["NODE", "THE SITE'S FILE IS"]);
        for (node, outcome) in nodes {
            node_table.push_row(vec![node.into(), outcome.into()]);
        }
        let tables =
            [digest_table(&status, path, file, is_file_same), node_table, key_table(&status)];
        let mut sections = tables.map(|table| table.render(ctx.out.uses_colour())).to_vec();
        sections.retain(|section| !section.is_empty());
        ctx.out.print(&sections.join("\n"))?;
    }
    Ok(if same { Exit::Ok } else { Exit::Unhealthy(codes::ERROR) })
}

fn digest_table(status: &StatusView, path: &Path, digest: String, is_file_same: bool) -> Table {
    let mut table = Table::new(&["WHAT", "DIGEST", "AGAINST THE DAEMON"]);
    let label = |same: bool| if same { "same" } else { "DIFFERS" };
    let daemon = format!("daemon of {}", status.member);
    table.push_row(vec![daemon.into(), (&status.config_digest).into(), "".into()]);
    table.push_row(vec![
        path.display().to_string().into(),
        digest.into(),
        label(is_file_same).into(),
    ]);
    for m in status.members.iter().filter(|m| m.name != status.member && m.role == Role::Site) {
        let is_compared =
            [&m.name, &status.member].iter().all(|s| status.compared_sites.contains(s));
        let note = if is_compared { "" } else { "; keys not compared" };
        let verdict = format!("{}{note}", m.same_config.map_or("unknown", label));
        table.push_row(vec![format!("daemon of {}", m.name).into(), "".into(), verdict.into()]);
    }
    table
}

fn key_table(status: &StatusView) -> Table {
    let mut table = Table::new(&["KEY", "IS", "AND", "VERDICT"]);
    for difference in &status.differences {
        let verdict = match difference.kind {
            DifferenceKind::Shared => "must be the same",
            DifferenceKind::Ledger => "the ledger's applies",
            DifferenceKind::Service => "not accepted",
            DifferenceKind::Accepted => "accepted",
        };
        let [first, second] = difference.sides.each_ref().map(ToString::to_string);
        table.push_row(vec![(&difference.key).into(), first.into(), second.into(), verdict.into()]);
    }
    table
}
