//! Validates and submits requests that change the CIB or discard the journal.

use tierce_cib::patch::{DiffError, apply, diff};
use tierce_cib::time::Moment;
use tierce_cib::version::{ChangeScope, Version};
use tierce_cib::views::orphans::annotate_orphans;
use tierce_cib::views::ticket_deps::ticket_dependencies;
use tierce_cib::xml::Document;
use tierce_ring::Guarantee;
use tierce_scheduler::history::StatusChange;
use tierce_scheduler::schedule;

use super::Node;
use super::agent::UnconfirmedResult;
use crate::compare::{
    Consequence, consequences_blocking_patch, find_newly_unsupported, predict_consequences,
    with_replaced_configuration,
};
use crate::io::{ChangeError, ClockReading};
use crate::message::Message;
use crate::site_file::{SiteFileChange, SiteFileState};

/// A request to replace the whole configuration, kept until its patch is delivered.
#[derive(Debug)]
pub(super) struct PendingPush {
    pub(super) request_id: u64,
    pub(super) new_cib: Box<Document>,
    pub(super) force: bool,
    pub(super) retries_remaining: u32,
    /// The `admin_epoch` and `epoch` against which the consequences were checked. A retry skips the
    /// check if they are unchanged.
    pub(super) epochs_at_consequence_check: Option<(u64, u64)>,
}

fn reject_blocking_consequences(mut consequences: Vec<Consequence>) -> Result<(), ChangeError> {
    consequences.retain(Consequence::blocks_unforced_push);
    if consequences.is_empty() {
        Ok(())
    } else {
        Err(ChangeError::BlockingConsequences(consequences))
    }
}

/// Returns the parts of a CIB that a patch must not change, because only the nodes themselves may
/// write quorum, tickets and histories.
fn quorum_flag_and_status_xml(doc: &Document) -> (Option<&str>, Vec<String>) {
    let status = doc.root().children_named("status").map(tierce_cib::canonical::serialize);
    (doc.root().attr("have-quorum"), status.collect())
}

/// Returns the patchset from `live` to `new` with its orphans annotated, or `None` if no annotation
/// changes. The patch carries the annotations, so that nodes of older releases get the same digest.
fn patchset_with_orphans(live: &Document, mut new: Document) -> Result<Option<String>, DiffError> {
    annotate_orphans(live, &mut new);
    if quorum_flag_and_status_xml(&new) == quorum_flag_and_status_xml(live) {
        return Ok(None);
    }
    Ok(Some(diff(live, &new)?.to_xml()))
}

impl Node {
    fn require_cib_and_quorum(&self) -> Result<(), ChangeError> {
        match &self.ring_view {
            _ if self.replica.is_awaiting_snapshot() => Err(ChangeError::Joining),
            Some(view) if view.quorum.quorate => Ok(()),
            _ => Err(ChangeError::NoQuorum),
        }
    }

    /// A release finds a deleted resource only by its history, which is missing between a cleanup
    /// and the next probe. A forced push may still delete a new resource, to undo a mistake.
    fn reject_unprobed_deletions(
        &self,
        new: &Document,
        now: Moment,
        force: bool,
    ) -> Result<(), ChangeError> {
        let mut tickets = self.releasing_tickets();
        tickets.extend(self.terms_by_granted_ticket.keys().cloned());
        let kept = ticket_dependencies(new);
        let mut deleted = ticket_dependencies(self.replica.cib());
        deleted.retain(|id, _| !kept.contains_key(*id));
        if force {
            deleted.retain(|id, _| !self.replica.resources_with_complete_history.contains(*id));
        }
        if tickets.is_empty() || deleted.is_empty() {
            return Ok(());
        }
        let mut live = self.replica.clone_cib();
        // A CIB that the scheduler rejects must remain correctable.
        let Ok(plan) = schedule(&mut live, now) else { return Ok(()) };
        for (resource, node) in tickets.iter().flat_map(|ticket| plan.unprobed_resources(ticket)) {
            if deleted.contains_key(resource.as_str()) {
                return Err(ChangeError::DeletesUnprobedResource { resource, node });
            }
        }
        Ok(())
    }

    /// Compares `new` with the live CIB, without changing anything.
    pub fn predict_consequences(&self, new: &Document, now: Moment) -> Vec<Consequence> {
        predict_consequences(self.replica.cib(), new, &self.effective_node_list(), now)
    }

    /// Checks the patch against the local replica, and broadcasts it. The other nodes need not
    /// repeat the checks, because a patch applies to only one version of the CIB.
    pub(super) fn submit_patch(&mut self, now: Moment, request_id: u64, patchset: String) {
        let live = self.replica.cib();
        let changed =
            Document::parse(patchset.as_str()).ok().and_then(|patch| apply(live, &patch).ok());
        if changed
            .as_ref()
            .is_some_and(|new| quorum_flag_and_status_xml(new) != quorum_flag_and_status_xml(live))
        {
            return self.respond(request_id, Err(ChangeError::PatchTouchesStatus));
        }
        let consequences = changed
            .as_ref()
            .map(|new| consequences_blocking_patch(live, new, &self.effective_node_list()));
        // A patch that does not apply here is still submitted. It is rejected on delivery, and the
        // requester then gets the exact reason.
        if let Err(error) = self
            .require_cib_and_quorum()
            .and_then(|()| reject_blocking_consequences(consequences.unwrap_or_default()))
            .and_then(|()| {
                changed
                    .as_ref()
                    .map_or(Ok(()), |new| self.reject_unprobed_deletions(new, now, false))
            })
        {
            return self.respond(request_id, Err(error));
        }
        let patchset = match changed.map_or(Ok(None), |new| patchset_with_orphans(live, new)) {
            Ok(annotated) => annotated.unwrap_or(patchset),
            Err(e) => return self.respond(request_id, Err(ChangeError::DiffFailed(e.to_string()))),
        };
        let tag = self.submit_to_ring(&Message::Patch(patchset), Guarantee::Safe);
        self.request_ids_by_tag.insert(tag, request_id);
    }

    pub(super) fn submit_push(&mut self, clock: ClockReading, push: PendingPush) {
        match self.build_push_patch(clock, &push) {
            Err(error) => self.respond(push.request_id, Err(error)),
            Ok((checked_epochs, patchset)) => {
                let tag = self.submit_to_ring(&Message::Patch(patchset), Guarantee::Safe);
                self.request_ids_by_tag.insert(tag, push.request_id);
                let checked_epochs = Some(checked_epochs);
                self.pending_pushes.insert(
                    tag,
                    PendingPush { epochs_at_consequence_check: checked_epochs, ..push },
                );
            }
        }
    }

    /// Returns the epochs of the live CIB, and the patchset that turns it into the pushed
    /// configuration.
    fn build_push_patch(
        &self,
        clock: ClockReading,
        push: &PendingPush,
    ) -> Result<((u64, u64), String), ChangeError> {
        self.require_cib_and_quorum()?;
        let live = self.replica.cib();
        let version = Version::from_element(live.root())
            .map_err(|e| ChangeError::DiffFailed(e.to_string()))?;
        let epochs = (version.admin_epoch, version.epoch);
        self.reject_unprobed_deletions(&push.new_cib, clock.wall, push.force)?;
        if push.force {
            reject_blocking_consequences(find_newly_unsupported(live, &push.new_cib).collect())?;
        } else if push.epochs_at_consequence_check != Some(epochs) {
            reject_blocking_consequences(self.predict_consequences(&push.new_cib, clock.wall))?;
        }
        let mut new = with_replaced_configuration(live, &push.new_cib, &self.effective_node_list());
        version.bumped(ChangeScope::Configuration).write_to(&mut new);
        annotate_orphans(live, &mut new);
        let patch = diff(live, &new).map_err(|e| ChangeError::DiffFailed(e.to_string()))?;
        Ok((epochs, patch.to_xml()))
    }

    /// Responds to the request if this node submitted the patch, or retries a push that did not
    /// apply.
    pub(super) fn handle_patch_delivered(
        &mut self,
        clock: ClockReading,
        local_tag: Option<u64>,
        is_safe: bool,
        result: Result<(), ChangeError>,
    ) {
        let Some(tag) = local_tag else { return };
        let Some(request_id) = self.request_ids_by_tag.remove(&tag) else { return };
        match self.pending_pushes.remove(&tag) {
            // The CIB has changed while the patch was in flight, so build the patch again.
            Some(push) if result.is_err() && push.retries_remaining > 0 => {
                self.submit_push(
                    clock,
                    PendingPush { retries_remaining: push.retries_remaining - 1, ..push },
                );
            }
            _ => self.emit_or_defer_result(
                is_safe || result.is_err(),
                UnconfirmedResult::Response { request_id, result },
            ),
        }
    }

    pub(super) fn submit_journal_discard(&mut self, request_id: u64) {
        let refusal = match self.active_agent_node() {
            _ if self.replica.is_awaiting_snapshot() => Some(ChangeError::Joining),
            _ if !self.ring_quorum_state().is_quorate => Some(ChangeError::NoQuorum),
            Some(node) if self.journal().is_complete => {
                Some(ChangeError::JournalInUse { node: node.to_owned() })
            }
            _ => None,
        };
        if let Some(error) = refusal {
            return self.respond(request_id, Err(error));
        }
        let tag = self.submit_to_ring(&Message::DiscardJournal, Guarantee::Safe);
        self.request_ids_by_tag.insert(tag, request_id);
    }

    /// Returns `None` while this node waits for a snapshot.
    pub fn site_file(&self) -> Option<&SiteFileState> {
        (!self.replica.is_awaiting_snapshot()).then(|| &self.replica.agent_state().site_file)
    }

    pub(super) fn submit_site_file_change(&mut self, request_id: u64, change: SiteFileChange) {
        if self.replica.is_awaiting_snapshot() {
            return self.respond(request_id, Err(ChangeError::Joining));
        }
        let tag = self.submit_to_ring(&Message::SiteFile(change), Guarantee::Agreed);
        self.request_ids_by_tag.insert(tag, request_id);
    }

    /// Status changes record facts, so they are accepted without quorum. They are refused while
    /// this node waits for a snapshot of the CIB.
    pub(super) fn submit_status_changes(&mut self, request_id: u64, changes: Vec<StatusChange>) {
        if self.replica.is_awaiting_snapshot() {
            return self.respond(request_id, Err(ChangeError::Joining));
        }
        let tag = self.submit_to_ring(&Message::Status(changes), Guarantee::Agreed);
        self.request_ids_by_tag.insert(tag, request_id);
    }
}

#[cfg(test)]
mod tests {
    use tierce_cib::views::orphans::ran_under_ticket;

    use super::*;

    #[test]
    fn patch_carries_orphan_annotations_and_their_removal() {
        let cib = |configuration: &str| {
            Document::parse(format!(
                "<cib admin_epoch='0' epoch='1' num_updates='0'>\
                 <configuration>{configuration}</configuration>\
                 <status><node_state id='1'><lrm_resource id='a'/></node_state></status></cib>"
            ))
            .unwrap()
        };
        let patched = |live: &Document, new: Document| {
            let patchset = patchset_with_orphans(live, new).unwrap().unwrap();
            apply(live, &Document::parse(patchset).unwrap()).unwrap()
        };
        let has_orphan =
            |doc: &Document| doc.root().descendants().any(|e| ran_under_ticket(e, "T"));
        let live = cib("<resources><primitive id='a' class='lsb' type='x'/></resources>\
            <constraints><rsc_ticket id='c' rsc='a' ticket='T'/></constraints>");
        assert_eq!(patchset_with_orphans(&live, live.clone()), Ok(None));

        let deleted = patched(&live, cib(""));
        assert!(has_orphan(&deleted));

        let mut restored = deleted.clone();
        let configuration = restored.root().child("configuration").unwrap().node_id();
        for section in live.root().child("configuration").unwrap().children() {
            restored.insert_copy(configuration, None, section);
        }
        assert!(!has_orphan(&patched(&deleted, restored)));
    }
}
