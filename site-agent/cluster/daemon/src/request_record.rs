//! Records the changes that clients of the node's socket make. The node's agent removes the secrets
//! from these records, and enters them into the ledger.

use std::collections::BTreeMap;

use tierce_api::control::{ChangeRecord, ValueChange};
use tierce_cib::xml::{Document, Element};
use tierce_scheduler::history::StatusChange;
use tokio::net::unix::UCred;

use crate::error::NodeError;
use crate::handle::{NodeCommand, NodeHandle};
use crate::request::Request;
use crate::trail::{Spool, identify_caller, new_record};

enum CibEdit {
    Patch(String),
    Push(String),
}

/// The record of a request whose outcome is still open.
pub(crate) struct PendingRecord {
    record: ChangeRecord,
    /// With the CIB from before the request.
    edit: Option<(Document, CibEdit)>,
    spool: Spool,
}

impl PendingRecord {
    /// Returns `None` for queries, and for the routine requests of the agent.
    pub(crate) async fn begin(handle: &NodeHandle, request: &Request, peer: UCred) -> Option<Self> {
        let (action, edit) = match request {
            Request::PatchCib(call) => ("edit cib".into(), Some(CibEdit::Patch(call.0.clone()))),
            Request::PushCib(call) => {
                let action = if call.force { "force push cib" } else { "push cib" };
                (action.into(), Some(CibEdit::Push(call.cib.clone())))
            }
            Request::UpdateStatus(call) => (describe_status_changes(&call.0)?, None),
            Request::FenceNode(call) => (format!("fence node {}", call.0), None),
            Request::PowerOnNode(call) => (format!("power on node {}", call.0), None),
            Request::ConfirmNodeDown(call) => (format!("confirm node {} off", call.node), None),
            Request::ForgetJournal(_) => ("discard journal".into(), None),
            _ => return None,
        };
        let mut record = new_record(identify_caller(peer).await, action);
        if let Request::ConfirmNodeDown(call) = request {
            record.note.clone_from(&call.note);
        }
        let edit = match edit {
            Some(edit) => {
                let cib = handle.request(|reply| NodeCommand::GetCibIfChanged(None, reply)).await;
                Some((cib.ok()??, edit))
            }
            None => None,
        };
        Some(Self { record, edit, spool: handle.trail.clone() })
    }

    /// Stores the record in the background, unless the request was refused or changed nothing.
    pub(crate) fn finish(self, error: Option<&NodeError>) {
        let Self { mut record, edit, spool } = self;
        match error {
            None => {}
            Some(NodeError::TimedOut | NodeError::TaskExited) => record.is_confirmed = false,
            Some(_) => return,
        }
        tierce_sys::task::spawn_blocking(move || {
            if let Some((old, edit)) = edit {
                let new = match edit {
                    CibEdit::Push(xml) => Document::parse(xml).ok(),
                    CibEdit::Patch(xml) => Document::parse(xml)
                        .ok()
                        .and_then(|patch| tierce_cib::patch::apply(&old, &patch).ok()),
                };
                // If another change came between, the record stays without values.
                if let Some(new) = new {
                    record.set_changes(diff_configurations(&old, &new));
                    if record.changes.is_empty() {
                        return;
                    }
                }
            }
            spool.store(&record);
        });
    }
}

/// Leaves transient attributes out, because resource agents set them all the time.
fn describe_status_changes(changes: &[StatusChange]) -> Option<String> {
    let mut actions: Vec<String> = changes
        .iter()
        .filter_map(|change| match change {
            StatusChange::ClearFailures { rsc, .. } | StatusChange::DeleteHistory { rsc, .. } => {
                Some(format!("clean up {rsc}"))
            }
            StatusChange::TicketAttribute { ticket, attribute, .. } => {
                Some(format!("change {attribute} of ticket {ticket}"))
            }
            _ => None,
        })
        .collect();
    actions.sort();
    actions.dedup();
    (!actions.is_empty()).then(|| actions.join(", "))
}

/// The subject of an XML attribute ends with `/@NAME`, and that of an `nvpair` with `/NAME`.
fn diff_configurations(old: &Document, new: &Document) -> Vec<ValueChange> {
    let [old, new] = [old, new].map(|cib| {
        let mut values = BTreeMap::new();
        let sections = cib.root().child("configuration").into_iter().flat_map(Element::children);
        sections.for_each(|section| collect_values(section, section.name(), &mut values));
        values
    });
    ValueChange::between(&old, &new)
}

fn collect_values(element: Element<'_>, path: &str, values: &mut BTreeMap<String, String>) {
    for (name, value) in element.attrs().filter(|(name, _)| *name != "id") {
        values.insert(format!("{path}/@{name}"), value.to_owned());
    }
    // The members of a group or a set start in the order of the document.
    let is_member = |child: &Element<'_>| match element.name() {
        "group" => child.name() == "primitive",
        _ => matches!(child.name(), "resource_ref" | "obj_ref" | "resource_set" | "role"),
    };
    let members: Vec<_> = element.children().filter(is_member).filter_map(Element::id).collect();
    if !members.is_empty() {
        values.insert(format!("{path}/@members"), members.join(" "));
    }
    for child in element.children() {
        if let ("nvpair", Some(name)) = (child.name(), child.attr("name")) {
            let value = child.attr("value").unwrap_or_default();
            values.insert(format!("{path}/{name}"), value.to_owned());
        } else {
            let id = child.attr("uname").or(child.id()).or(child.attr("id-ref"));
            let step = id.map_or(child.name().to_owned(), |id| format!("{} {id}", child.name()));
            collect_values(child, &format!("{path}/{step}"), values);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diff_has_old_and_new_values_and_the_order_of_a_group() {
        let cib = |members: &str| {
            let resources = format!("<resources><group id='g'>{members}</group></resources>");
            Document::parse(format!("<cib><configuration>{resources}</configuration></cib>"))
        };
        let web = |port| {
            let pair = format!("<nvpair id='p' name='port' value='{port}'/>");
            let set = format!("<instance_attributes>{pair}</instance_attributes>");
            format!("<primitive id='web'>{set}</primitive>")
        };
        let old = cib(&format!("<primitive id='ip'/>{}", web(80))).unwrap();
        let new = cib(&format!("{}<primitive id='ip' type='IPaddr2'/>", web(81))).unwrap();
        let lines: Vec<_> =
            diff_configurations(&old, &new).iter().map(ToString::to_string).collect();
        assert_eq!(
            lines,
            [
                "resources/group g/@members: ip web -> web ip",
                "resources/group g/primitive ip/@type: (none) -> IPaddr2",
                "resources/group g/primitive web/instance_attributes/port: 80 -> 81",
            ]
        );
    }
}
