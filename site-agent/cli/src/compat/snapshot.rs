//! Runs one of Pacemaker's programs on a copy of the CIB, and submits what it has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, ExitCode};

use tierce_cib::canonical;
use tierce_cib::version::Version;
use tierce_cib::views::ticket_deps::resources_with_meta_attribute;
use tierce_cib::xml::{Document, Element};
use tierce_cluster::control::{Consequence, call_node, query_node_state};
use tierce_cluster::request::{FenceNode, PushCib, UpdateStatus};
use tierce_remedy::{Remedy, Tierce, Verb, remedy};
use tierce_scheduler::dampening::DAMPENED_VALUES_ELEMENT;
use tierce_scheduler::history::StatusChange;

use super::route::StatusSectionEdits;
use crate::cib::change::ensure_valid;
use crate::cluster::push::{collect_consequences, reject_unforceable_consequences};
use crate::codes;
use crate::failure::Failure;
use crate::format::escape_controls;
use crate::node::{self, failure_from_control_error, refused_request_failure};

/// Setting this to 1 has the effect of `--force` in `tierce cluster push`. It is an environment
/// variable because pcs and crmsh do not forward options.
const FORCE_ENV_VAR: &str = "TIERCE_FORCE";
/// The `crm_feature_set` of Pacemaker 2.1.0. It is added to the CIB's copy, because without that
/// attribute `crm_diff` writes patches that do not apply.
const CRM_FEATURE_SET: &str = "3.10.2";

#[expect(clippy::disallowed_methods, reason = "the program uses the operator's terminal")]
pub(super) fn run(
    socket: &Path,
    name: &str,
    mut original: Command,
    status: StatusSectionEdits,
) -> Result<ExitCode, Failure> {
    let (state, mut old) = (
        query_node_state(socket).map_err(|e| failure_from_control_error(&e))?,
        node::fetch_cib(socket)?,
    );
    old.set_attr(old.root().node_id(), "crm_feature_set", CRM_FEATURE_SET);
    if let Some(coordinator) = state.coordinator {
        old.set_attr(old.root().node_id(), "dc-uuid", &coordinator.to_string());
    }
    make_status_survive_rewriting(&mut old);
    // A CIB contains passwords, and `NamedTempFile` is readable only by its owner.
    let copy = tempfile::NamedTempFile::new().map_err(|e| refused_request_failure(&e))?;
    let text = old.to_xml();
    std::fs::write(&copy, &text).map_err(|e| refused_request_failure(&e))?;
    // Without `OCF_RESKEY_CRM_meta_on_node`, Pacemaker's programs would use the host name as the
    // node name.
    original.env("CIB_file", copy.path()).env("OCF_RESKEY_CRM_meta_on_node", &state.node);
    let exit_status = original.status().map_err(|e| super::exec_failure(name, &e))?;
    if !exit_status.success() {
        return Ok(exit_status
            .code()
            .and_then(|c| u8::try_from(c).ok())
            .unwrap_or(codes::ERROR)
            .into());
    }
    let new = std::fs::read_to_string(&copy).map_err(|e| refused_request_failure(&e))?;
    if new != text {
        submit_changes(
            socket,
            &old,
            Document::parse(new).map_err(|e| refused_request_failure(&e))?,
            status,
        )?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Removes from the status what Pacemaker's programs would alter, because that would look like a
/// forbidden change. `crm_diff` confuses the entries of Tierce's own lists, which have no ids. All
/// programs rewrite the characters outside printable ASCII, as in an agent's exit reason.
fn make_status_survive_rewriting(doc: &mut Document) {
    for name in ["fencings", DAMPENED_VALUES_ELEMENT] {
        let list = doc.root().child("status").and_then(|status| status.child(name));
        if let Some(list) = list.map(Element::node_id) {
            doc.remove(list);
        }
    }
    let is_altered = |c: char| !(' '..='~').contains(&c);
    let elements = doc.root().children_named("status").flat_map(Element::descendants);
    let replacements: Vec<_> = elements
        .flat_map(|element| {
            let affected = element.attrs().filter(|(_, value)| value.contains(is_altered));
            affected.map(move |(name, value)| {
                (element.node_id(), name.to_owned(), value.replace(is_altered, " "))
            })
        })
        .collect();
    for (element, name, value) in replacements {
        doc.set_attr(element, &name, &value);
    }
}

fn submit_changes(
    socket: &Path,
    old: &Document,
    new: Document,
    status: StatusSectionEdits,
) -> Result<(), Failure> {
    let has_config_changes = canonical_configuration(old) != canonical_configuration(&new);
    let changes = match status {
        StatusSectionEdits::FromOutdatedFile if has_config_changes => Vec::new(),
        _ => transient_attribute_changes(old, &new)?,
    };
    if has_config_changes {
        push_configuration(socket, old, new)?;
    }
    let send = |change| match change {
        StatusChange::TransientAttribute { node, name, value }
            if name == "terminate" && tierce_cib::values::is_true(value.as_deref()) =>
        {
            call_node(socket, FenceNode(node))
        }
        change => call_node(socket, UpdateStatus(vec![change])),
    };
    changes.into_iter().try_for_each(send).map_err(|e| failure_from_control_error(&e))
}

fn canonical_configuration(doc: &Document) -> ([Option<&str>; 3], Option<String>) {
    let settings = ["validate-with", "remote-tls-port", "remote-clear-port"];
    let configuration = doc.root().child("configuration").map(canonical::serialize);
    (settings.map(|name| doc.root().attr(name)), configuration)
}

fn push_configuration(socket: &Path, old: &Document, mut new: Document) -> Result<(), Failure> {
    // Restore the version from which the copy was made. The program has incremented it, which would
    // keep the node from detecting a concurrent change.
    Version::from_element(old.root()).map_err(|e| refused_request_failure(&e))?.write_to(&mut new);
    ensure_valid(None, &new)?;
    let force = std::env::var_os(FORCE_ENV_VAR).is_some_and(|value| value == "1");
    let refuse = |code, message: &str, next: Remedy| {
        Err(Failure::new(code, message, "nothing was changed", Tierce::CibShow, next))
    };
    let consequences = collect_consequences(socket, old, &new)?;
    reject_unforceable_consequences(&consequences)?;
    for note in consequences.iter().filter(|c| matches!(c, Consequence::NoEffect { .. })) {
        eprintln!("note: {}", escape_controls(&note.to_string()));
    }
    for finding in consequences.into_iter().filter(Consequence::blocks_unforced_push) {
        if matches!(finding, Consequence::OutdatedVersion { .. }) {
            let message = "somebody else has changed the configuration at the same time";
            return refuse(codes::TRY_AGAIN, message, remedy!("repeat the command"));
        } else if let Some(id) = find_resource_starting_without_ticket(&finding, &new) {
            let next = remedy!(
                "only if you are deleting it: first pcs resource disable {id}, then set \
                 {FORCE_ENV_VAR}=1"
            );
            return refuse(codes::UNSAFE_WITHOUT_FORCE, &finding.to_string(), next);
        } else if !force {
            let next = remedy!(
                "if you mean it, set {FORCE_ENV_VAR}=1, or use {} --force",
                Verb::ClusterPush
            );
            return refuse(codes::UNSAFE_WITHOUT_FORCE, &finding.to_string(), next);
        }
        eprintln!("forced: {}", escape_controls(&finding.to_string()));
    }
    call_node(socket, PushCib { cib: new.to_xml(), force })
        .map_err(|e| failure_from_control_error(&e))
}

/// Returns a resource that is enabled and would lose its last ticket constraint, so that it would
/// start at once. This happens when pcs deletes a resource, because it deletes the constraints
/// first. An operator who forces that deletion does not intend the start.
fn find_resource_starting_without_ticket<'f>(
    finding: &'f Consequence,
    new: &Document,
) -> Option<&'f String> {
    let Consequence::TicketDependencyLost { resources, other_tickets: instead, .. } = finding
    else {
        return None;
    };
    let disabled = resources_with_meta_attribute(new, "target-role", |role| {
        role.eq_ignore_ascii_case("stopped")
    });
    resources.iter().find(|id| instead.is_empty() && !disabled.contains(id.as_str()))
}

/// Returns the changes to transient node attributes, and rejects any other change to the status.
fn transient_attribute_changes(
    old: &Document,
    new: &Document,
) -> Result<Vec<StatusChange>, Failure> {
    if read_only_cib_state(old) != read_only_cib_state(new) {
        return Err(Failure::new(
            codes::UNSAFE_WITHOUT_FORCE,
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
    let (before, after) = (transient_values(old), transient_values(new));
    let keys: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    let changed = keys.into_iter().filter(|key| before.get(key) != after.get(key));
    let change = |key @ &(node, name): &(&str, &str)| {
        let (node, value) = (node.to_owned(), after.get(key).copied());
        let (name, value) = (name.to_owned(), value.map(str::to_owned));
        StatusChange::TransientAttribute { node, name, value }
    };
    Ok(changed.map(change).collect())
}

fn transient_attribute_sets(doc: &Document) -> impl Iterator<Item = Element<'_>> {
    let states = doc.root().children_named("status").flat_map(|s| s.children_named("node_state"));
    states.flat_map(|state| state.children_named("transient_attributes"))
}

/// The values of the transient attributes, by node and name.
fn transient_values(doc: &Document) -> BTreeMap<(&str, &str), &str> {
    let pairs = transient_attribute_sets(doc).flat_map(|set| {
        set.descendants().filter_map(move |pair| {
            Some(((set.parent()?.attr("uname")?, pair.attr("name")?), pair.attr("value")?))
        })
    });
    pairs.collect()
}

/// The parts of the CIB that only the node processes may change. A change to them by an emulated
/// program is rejected.
#[derive(PartialEq, Eq)]
struct ReadOnlyCibState<'a> {
    have_quorum: Option<&'a str>,
    admin_epoch: Option<&'a str>,
    /// The canonical status section, without transient attributes.
    status: Option<String>,
}

fn read_only_cib_state(doc: &Document) -> ReadOnlyCibState<'_> {
    let mut rest = doc.clone();
    for attributes in transient_attribute_sets(doc) {
        rest.remove(attributes.node_id());
    }
    ReadOnlyCibState {
        have_quorum: doc.root().attr("have-quorum"),
        admin_epoch: doc.root().attr("admin_epoch"),
        status: rest.root().child("status").map(canonical::serialize),
    }
}
