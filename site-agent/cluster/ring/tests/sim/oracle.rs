//! Checks the guarantees of extended virtual synchrony on every delivery and view.

use std::collections::{BTreeMap, BTreeSet};

use tierce_ring::{Delivery, Guarantee, NodeId, NodeSet, RingId, View};

/// Identifies a message by its sender, the sender's incarnation, and its number within that
/// incarnation.
pub(crate) type MessageId = (NodeId, u64, u64);

/// Every third message of a node is submitted with `Guarantee::Safe`.
pub(crate) fn is_sent_as_safe(number: u64) -> bool {
    number.is_multiple_of(3)
}

/// The deliveries of one incarnation in one ring, each with its sequence number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct DeliveryLog {
    regular_deliveries: Vec<(u64, MessageId)>,
    transitional_deliveries: Vec<(u64, MessageId)>,
}

impl DeliveryLog {
    fn contains(&self, m: &MessageId) -> bool {
        self.regular_deliveries.iter().chain(&self.transitional_deliveries).any(|(_, h)| h == m)
    }
}

/// One run of a node, from its start to its crash.
#[derive(Debug, Default)]
struct NodeIncarnation {
    number: u64,
    started_at: u64,
    current_ring: Option<RingId>,
    delivered_messages: BTreeSet<MessageId>,
    /// The number of the last delivered message from each (sender, incarnation). Used to check FIFO
    /// order.
    last_delivered_by_sender: BTreeMap<(NodeId, u64), u64>,
    logs_by_ring: BTreeMap<RingId, DeliveryLog>,
}

#[derive(Debug, Default)]
pub(crate) struct VirtualSynchronyOracle {
    submitted_messages: BTreeSet<MessageId>,
    /// For each message: the sender's ring when it submitted the message, how many messages it had
    /// delivered in that ring, and the sequence number of the last one. Causal order requires every
    /// node to deliver those messages first.
    sender_progress_at_submission: BTreeMap<MessageId, (RingId, usize, u64)>,
    /// The (ring, sequence number) at which each message was first delivered. All other nodes must
    /// deliver it at the same position.
    positions_by_message: BTreeMap<MessageId, (RingId, u64)>,
    messages_by_position: BTreeMap<(RingId, u64), MessageId>,
    members_and_install_time_by_ring: BTreeMap<RingId, (NodeSet, u64)>,
    /// Keyed by (old ring, new ring). All nodes that make the same transition must agree on the old
    /// ring's deliveries and on the transitional members.
    deliveries_and_members_by_transition: BTreeMap<(RingId, RingId), (DeliveryLog, NodeSet)>,
    /// Messages sent as `Safe` that some member has delivered in the ring. The node must deliver
    /// them too before it installs its next ring.
    required_deliveries: BTreeMap<(NodeId, RingId), BTreeSet<MessageId>>,
    incarnations: BTreeMap<NodeId, NodeIncarnation>,
    pub(crate) delivery_count: u64,
    pub(crate) ring_install_count: u64,
    pub(crate) transitional_delivery_count: u64,
}

impl VirtualSynchronyOracle {
    pub(crate) fn record_node_start(&mut self, node: NodeId, number: u64, now: u64) {
        self.incarnations.insert(
            node,
            NodeIncarnation { number, started_at: now, ..NodeIncarnation::default() },
        );
        self.required_deliveries.retain(|(n, _), _| *n != node);
    }

    pub(crate) fn record_submission(&mut self, m: MessageId) {
        self.submitted_messages.insert(m);
        if let Some((ring, log)) =
            self.incarnations.get(&m.0).and_then(|r| Some((r.current_ring?, &r.logs_by_ring)))
            && let Some(last) = log[&ring].regular_deliveries.last()
        {
            self.sender_progress_at_submission
                .insert(m, (ring, log[&ring].regular_deliveries.len(), last.0));
        }
    }

    pub(crate) fn record_refusal(&mut self, m: MessageId) {
        self.submitted_messages.remove(&m);
    }

    /// Messages that the sender's latest incarnation submitted but has not delivered to itself.
    pub(crate) fn undelivered_to_own_sender(&self) -> Vec<MessageId> {
        let is_current =
            |m: &&MessageId| self.incarnations.get(&m.0).is_some_and(|r| r.number == m.1);
        let is_undelivered =
            |m: &&MessageId| !self.incarnations[&m.0].delivered_messages.contains(*m);
        self.submitted_messages.iter().filter(is_current).filter(is_undelivered).copied().collect()
    }

    pub(crate) fn record_and_verify_delivery(
        &mut self,
        node: NodeId,
        m: MessageId,
        delivery: &Delivery,
    ) {
        self.delivery_count += 1;
        self.transitional_delivery_count += u64::from(delivery.is_transitional);
        assert!(
            self.submitted_messages.contains(&m),
            "{node} delivers {m:?}, which nobody submitted"
        );
        assert_eq!(delivery.sender, m.0, "{node}: the sender of {m:?}");
        let position = (delivery.ring, delivery.seq);
        let known_position = *self.positions_by_message.entry(m).or_insert(position);
        assert_eq!(known_position, position, "{node} delivers {m:?} elsewhere than others");
        let other = *self.messages_by_position.entry(position).or_insert(m);
        assert_eq!(other, m, "{node}: two messages at {position:?}");

        let incarnation = self.incarnations.get_mut(&node).expect("the node was started");
        assert!(incarnation.delivered_messages.insert(m), "{node} delivers {m:?} twice");
        assert_eq!(
            incarnation.current_ring,
            Some(delivery.ring),
            "{node} delivers {m:?} of another ring"
        );
        let last = incarnation.last_delivered_by_sender.insert((m.0, m.1), m.2);
        assert!(last.is_none_or(|l| l < m.2), "{node}: {m:?} after {last:?} of the same sender");
        let log = incarnation.logs_by_ring.entry(delivery.ring).or_default();
        let before = log
            .regular_deliveries
            .last()
            .max(log.transitional_deliveries.last())
            .map_or(0, |l| l.0);
        assert!(before < delivery.seq, "{node} delivers {position:?} after {before}");
        if let Some((ring, count, last)) = self.sender_progress_at_submission.get(&m)
            && *ring == delivery.ring
        {
            let cause =
                log.regular_deliveries.iter().chain(&log.transitional_deliveries).nth(count - 1);
            let cause = cause.map(|h| h.0);
            assert_eq!(cause, Some(*last), "{node} delivers {m:?} before its causal predecessors");
        }
        if delivery.is_transitional {
            log.transitional_deliveries.push((delivery.seq, m));
        } else {
            assert!(
                log.transitional_deliveries.is_empty(),
                "{node}: a regular message in the transition"
            );
            log.regular_deliveries.push((delivery.seq, m));
            if delivery.guarantee == Guarantee::Safe {
                let (members, since) =
                    self.members_and_install_time_by_ring[&delivery.ring].clone();
                self.require_delivery(&members, since, delivery.ring, m);
            }
        }
    }

    /// Each of `nodes` must deliver the safe message before it leaves `ring`, unless it crashes.
    fn require_delivery(&mut self, nodes: &NodeSet, since: u64, ring: RingId, m: MessageId) {
        for n in nodes {
            let Some(incarnation) = self.incarnations.get(n).filter(|r| r.started_at <= since)
            else {
                continue;
            };
            let log = incarnation.logs_by_ring.get(&ring);
            assert!(log.is_some(), "{m:?} was safe in {ring}, which {n} never was in");
            if incarnation.current_ring == Some(ring) {
                self.required_deliveries.entry((*n, ring)).or_default().insert(m);
            } else {
                let was_delivered = log.is_some_and(|h| h.contains(&m));
                assert!(was_delivered, "{n} left {ring} without {m:?}, which is safe there");
            }
        }
    }

    /// Ignores views that change only the quorum.
    pub(crate) fn record_and_verify_view(&mut self, node: NodeId, view: &View, now: u64) {
        let incarnation = self.incarnations.get_mut(&node).expect("the node was started");
        if incarnation.current_ring == Some(view.ring) {
            return;
        }
        self.ring_install_count += 1;
        let (members, _) = self
            .members_and_install_time_by_ring
            .entry(view.ring)
            .or_insert((view.member_ids(), now))
            .clone();
        assert_eq!(members, view.member_ids(), "{node}: members of {}", view.ring);
        assert!(members.contains(&node), "{node} is in a ring without it");
        let old = incarnation.current_ring.replace(view.ring);
        assert!(old < Some(view.ring), "{node} goes from {old:?} back to {}", view.ring);
        incarnation.logs_by_ring.entry(view.ring).or_default();
        let transitional: NodeSet = view.transitional_members.iter().copied().collect();
        let Some(old) = old else {
            assert_eq!(transitional, NodeSet::from([node]), "{node} shares its initial ring");
            return;
        };
        let log = incarnation.logs_by_ring[&old].clone();
        for m in self.required_deliveries.remove(&(node, old)).unwrap_or_default() {
            assert!(log.contains(&m), "{node} leaves {old} without {m:?}, which is safe there");
        }
        let (other, known_members) = self
            .deliveries_and_members_by_transition
            .entry((old, view.ring))
            .or_insert_with(|| (log.clone(), transitional.clone()));
        assert_eq!(other, &log, "{node}: deliveries differ from {old} to {}", view.ring);
        assert_eq!(
            known_members, &transitional,
            "{node}: transitional members differ from {old} to {}",
            view.ring
        );
        let since = self.members_and_install_time_by_ring[&old].1;
        for (_, m) in log.transitional_deliveries.iter().filter(|h| is_sent_as_safe(h.1.2)) {
            self.require_delivery(&transitional, since, old, *m);
        }
    }
}
