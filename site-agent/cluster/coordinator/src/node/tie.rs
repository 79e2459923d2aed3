//! What a node does while its ring has exactly half of the votes. The driver decides the tie.

use std::time::Duration;

use tierce_cib::xml::{Document, Element};
use tierce_controller::Controller;
use tierce_ring::{Guarantee, Quorum, QuorumReason};
use tierce_scheduler::history::{StatusChange, apply_status_changes};

use super::Node;
use crate::io::ClockReading;
use crate::limits::MAX_UNCONTESTED_TIE_TIME;
use crate::message::Message;

const NO_QUORUM_POLICY: &str = "no-quorum-policy";

#[derive(Debug, Default)]
pub(super) struct TieState {
    is_pending: bool,
    inquorate_since: Option<Duration>,
}

/// Sets `no-quorum-policy` to `freeze`, unless it is `ignore`.
fn freeze_without_quorum(doc: &mut Document) {
    let configuration = doc.root().child("configuration");
    let Some(options) = configuration.and_then(|c| c.child("crm_config")) else { return };
    let is_policy = |pair: &Element<'_>| pair.attr("name") == Some(NO_QUORUM_POLICY);
    let is_ignore = |pair: Element<'_>| {
        pair.attr("value").is_some_and(|value| value.eq_ignore_ascii_case("ignore"))
    };
    if options.descendants().filter(is_policy).any(is_ignore) {
        return;
    }
    let mut pairs: Vec<_> = options.descendants().filter(is_policy).map(Element::node_id).collect();
    let options = options.node_id();
    let set = doc.append_element(options, "cluster_property_set");
    doc.set_attr(set, "id", "tierce-tie");
    pairs.push(doc.append_element(set, "nvpair"));
    for pair in pairs {
        doc.set_attr(pair, "name", NO_QUORUM_POLICY);
        doc.set_attr(pair, "value", "freeze");
    }
}

impl Node {
    pub(super) fn set_tie_pending(&mut self, clock: ClockReading, is_pending: bool) {
        self.tie.is_pending = is_pending;
        if !is_pending && !self.ring_quorum_state().is_quorate {
            self.request_replan(clock, "the tie was not won".to_owned());
        }
    }

    /// Returns the scheduler's copy of the CIB. A pending tie stops no resource. That is safe,
    /// because the other half fences this one before it starts anything, and leases still end.
    pub(super) fn cib_for_planning(&self) -> Document {
        let mut doc = self.replica.clone_cib();
        if self.tie.is_pending {
            freeze_without_quorum(&mut doc);
        }
        let rejoined = self.controller.iter().flat_map(Controller::nodes_with_stale_fencing);
        for node in rejoined.chain(self.inherited_fencing_targets()) {
            let standby = StatusChange::TransientAttribute {
                node: node.to_owned(),
                name: "standby".to_owned(),
                value: Some("true".to_owned()),
            };
            apply_status_changes(&mut doc, &[standby]);
        }
        doc
    }

    pub(super) fn record_tie_fencing(&mut self, node: String) {
        if !self.member_names().values().any(|member| *member == node) {
            let fenced = Message::Status(vec![StatusChange::Fenced { node }]);
            // `handle_node_rejoined` finds the message by this tag.
            let tag = self.submit_to_ring(&fenced, Guarantee::Agreed);
            self.message_tags_blocking_plan.insert(tag);
        }
    }

    /// The other half may have had quorum during a long tie, and written to the journal. The other
    /// members must then confirm this copy, as after a restart (R5c).
    pub(super) fn distrust_journal_after_long_tie(&mut self, clock: ClockReading, quorum: Quorum) {
        if !quorum.quorate {
            self.tie.inquorate_since.get_or_insert(clock.monotonic);
            return;
        }
        let since = self.tie.inquorate_since.take();
        if since.is_some_and(|since| since + MAX_UNCONTESTED_TIE_TIME <= clock.monotonic)
            && matches!(quorum.reason, QuorumReason::Arbitrator(_) | QuorumReason::AbsentNodesOff)
        {
            self.replica.agent_state_mut().journal.is_complete = false;
            self.stop_local_agent("the other half of the site may have acted meanwhile");
        }
    }
}
