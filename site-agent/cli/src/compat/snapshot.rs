//! Runs one of Pacemaker's programs on a copy of the CIB, and submits what it has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, ExitCode};

use tierce_cib::canonical;
use tierce_cib::version::Version;
use tierce_cib::views::ties::marked;
use tierce_cib::xml::{Document, Element};
use tierce_cluster::control::{Consequence, call_node, state};
use tierce_cluster::request::{FenceNode, PushCib, UpdateStatus};
use tierce_remedy::{Remedy, Tierce, Verb, remedy};
use tierce_scheduler::history::Change;

use super::route::Status;
use crate::cib::change::check;
use crate::cluster::push::{findings, refuse_uncontained};
use crate::codes;
use crate::failure::Failure;
use crate::format::plain;
use crate::node::{self, failed, refused};

/// Does what `--force` does for `tierce cluster push`. pcs and crmsh pass no option on.
const FORCE: &str = "TIERCE_FORCE";
/// The feature set of Pacemaker 2.1.0. Without one, `crm_diff` writes patches that do not apply.
const FEATURES: &str = "3.10.2";

#[expect(clippy::disallowed_methods, reason = "the program uses the operator's terminal")]
pub(super) fn run(
    socket: &Path,
    name: &str,
    mut original: Command,
    status: Status,
) -> Result<ExitCode, Failure> {
    let (state, mut old) = (state(socket).map_err(|e| failed(&e))?, node::cib(socket)?);
    old.set(old.root().node_id(), "crm_feature_set", FEATURES);
    if let Some(coordinator) = state.coordinator {
        old.set(old.root().node_id(), "dc-uuid", &coordinator.to_string());
    }
    // Pacemaker does not know these records, and changes their text when it writes the file.
    let records = old.root().child("status").and_then(|status| status.child("fencings"));
    if let Some(records) = records.map(Element::node_id) {
        old.remove(records);
    }
    // Only its owner can read this file. A CIB has passwords.
    let copy = tempfile::NamedTempFile::new().map_err(|e| refused(&e))?;
    let text = old.write();
    std::fs::write(&copy, &text).map_err(|e| refused(&e))?;
    // Without the second variable, the programs take the host's name for the node's.
    original.env("CIB_file", copy.path()).env("OCF_RESKEY_CRM_meta_on_node", &state.node);
    let ended = original.status().map_err(|e| super::missing(name, &e))?;
    if !ended.success() {
        return Ok(ended.code().and_then(|c| u8::try_from(c).ok()).unwrap_or(codes::ERROR).into());
    }
    let new = std::fs::read_to_string(&copy).map_err(|e| refused(&e))?;
    if new != text {
        submit(socket, &old, Document::parse(new).map_err(|e| refused(&e))?, status)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn submit(socket: &Path, old: &Document, new: Document, status: Status) -> Result<(), Failure> {
    let configured = configuration(old) != configuration(&new);
    let changes = match status {
        Status::Stale if configured => Vec::new(),
        _ => status_changes(old, &new)?,
    };
    if configured {
        push(socket, old, new)?;
    }
    let send = |change| match change {
        Change::Attribute { node, name, value }
            if name == "terminate" && tierce_cib::values::is_true(value.as_deref()) =>
        {
            call_node(socket, FenceNode(node))
        }
        change => call_node(socket, UpdateStatus(vec![change])),
    };
    changes.into_iter().try_for_each(send).map_err(|e| failed(&e))
}

fn configuration(doc: &Document) -> (Option<&str>, Option<String>) {
    (doc.root().attr("validate-with"), doc.root().child("configuration").map(canonical::text))
}

fn push(socket: &Path, old: &Document, mut new: Document) -> Result<(), Failure> {
    // The program has raised the version, which would hide a concurrent change.
    Version::of(old.root()).map_err(|e| refused(&e))?.set(&mut new);
    check(None, &new)?;
    let force = std::env::var_os(FORCE).is_some_and(|value| value == "1");
    let refuse = |code, what: &str, next: Remedy| {
        Err(Failure::new(code, what, "nothing was changed", Tierce::CibShow, next))
    };
    let found = findings(socket, old, &new)?;
    refuse_uncontained(&found)?;
    for finding in found.into_iter().filter(Consequence::refuses) {
        if matches!(finding, Consequence::Older { .. }) {
            let what = "somebody else has changed the configuration at the same time";
            return refuse(codes::RETRY, what, remedy!("repeat the command"));
        } else if let Some(id) = starts_untied(&finding, &new) {
            let next = remedy!(
                "only if you are deleting it: first pcs resource disable {id}, then set {FORCE}=1"
            );
            return refuse(codes::UNSAFE, &finding.to_string(), next);
        } else if !force {
            let next =
                remedy!("if you mean it, set {FORCE}=1, or use {} --force", Verb::ClusterPush);
            return refuse(codes::UNSAFE, &finding.to_string(), next);
        }
        eprintln!("forced: {}", plain(&finding.to_string()));
    }
    call_node(socket, PushCib { cib: new.write(), force }).map_err(|e| failed(&e))
}

/// A resource that would start at once without its ticket. pcs deletes the constraints of a
/// resource before the resource, and nobody who forces a deletion means that start.
fn starts_untied<'f>(finding: &'f Consequence, new: &Document) -> Option<&'f String> {
    let Consequence::Untied { resources, instead, .. } = finding else { return None };
    let disabled = marked(new, "target-role", |role| role.eq_ignore_ascii_case("stopped"));
    resources.iter().find(|id| instead.is_empty() && !disabled.contains(id.as_str()))
}

/// The changes of the node attributes that differ. Any other change of the status is refused.
fn status_changes(old: &Document, new: &Document) -> Result<Vec<Change>, Failure> {
    if facts(old) != facts(new) {
        return Err(Failure::new(
            codes::UNSAFE,
            "only the site writes tickets, histories, membership, quorum and admin_epoch",
            "nothing was changed",
            Tierce::Cluster,
            remedy!(
                "{}, {}, or {}",
                Tierce::Tickets,
                Tierce::ClusterCleanupAll,
                Verb::NodesConfirmOff
            ),
        ));
    }
    let (before, after) = (attributes(old), attributes(new));
    let keys: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    let changed = keys.into_iter().filter(|key| before.get(key) != after.get(key));
    let change = |key @ &(node, name): &(&str, &str)| {
        let (node, value) = (node.to_owned(), after.get(key).copied());
        let (name, value) = (name.to_owned(), value.map(str::to_owned));
        Change::Attribute { node, name, value }
    };
    Ok(changed.map(change).collect())
}

fn transients(doc: &Document) -> impl Iterator<Item = Element<'_>> {
    let states = doc.root().children_named("status").flat_map(|s| s.children_named("node_state"));
    states.flat_map(|state| state.children_named("transient_attributes"))
}

/// The values of the transient attributes, by node and name.
fn attributes(doc: &Document) -> BTreeMap<(&str, &str), &str> {
    let pairs = transients(doc).flat_map(|all| {
        all.descendants().filter_map(move |pair| {
            Some(((all.parent()?.attr("uname")?, pair.attr("name")?), pair.attr("value")?))
        })
    });
    pairs.collect()
}

/// Everything that no tool may change.
fn facts(doc: &Document) -> ([Option<&str>; 2], Option<String>) {
    let mut rest = doc.clone();
    for attributes in transients(doc) {
        rest.remove(attributes.node_id());
    }
    let root = ["have-quorum", "admin_epoch"].map(|name| doc.root().attr(name));
    (root, rest.root().child("status").map(canonical::text))
}
