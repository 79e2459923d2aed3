//! Serializable status reports: ring membership, network paths, fencing history and fence device
//! tests.

use std::fmt;

use serde::{Deserialize, Serialize};
use tierce_cib::xml::{Document, Element};
use tierce_fencing::{NodeOffConfirmation, Outcome, Verdict};
use tierce_ring::NodeId;
use tierce_scheduler::history::StatusChange;
use tierce_sys::clock::unix_time;
use tierce_transport::Status;
use tierce_transport::link::{PathHealth, PathStatus};

use crate::settings::NodeEntry;

/// An entry of the CIB's fencing list with this attribute is a marker rather than a fencing. It
/// says that the named node has rejoined since the fencing with the same `ended-at`.
const REJOINED_ATTRIBUTE: &str = "rejoined";

/// The site's membership as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MembershipView {
    /// The reporting node.
    pub node: String,
    /// The ring id in corosync's notation. `None` until the first ring has formed.
    pub ring: Option<String>,
    pub quorate: bool,
    /// True if the proof that the absent nodes are off would give this ring quorum.
    pub awaits_proof: bool,
    #[serde(rename = "why")]
    pub quorum_reason: String,
    #[serde(rename = "votes")]
    pub present_votes: u32,
    #[serde(rename = "needed")]
    pub required_votes: u32,
    #[serde(rename = "expected")]
    pub expected_votes: u32,
    pub nodes: Vec<NodeView>,
    /// Identifies the key that seals outgoing packets: the newest one that all reachable nodes
    /// have.
    #[serde(rename = "key")]
    pub active_key: String,
    /// Problems that kept nodes from communicating during the last minute.
    pub findings: Vec<String>,
}

/// A configured node, as the reporting node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeView {
    pub name: String,
    pub id: u32,
    pub votes: u32,
    /// `None` if the node is in the ring.
    #[serde(rename = "absent")]
    pub absence_reason: Option<String>,
    /// Empty for the reporting node itself.
    pub paths: Vec<PathView>,
}

/// The connection to a peer over one of the ring's networks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PathView {
    #[serde(rename = "remote")]
    pub remote_address: String,
    pub condition: PathCondition,
    /// True if ring traffic is currently sent over this path.
    pub in_use: bool,
    /// The average of recent round-trip times, in microseconds.
    pub round_trip_us: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PathCondition {
    /// Packets arrive in both directions.
    Up,
    /// Responses from the peer are overdue.
    Late,
    /// The peer does not receive this node's packets.
    #[serde(rename = "deaf")]
    ReceiveOnly,
    /// No packets arrive from the peer.
    Down,
}

impl fmt::Display for PathCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeRole {
    /// The node has not received the site's CIB yet.
    Joining,
    /// The node executes the coordinator's commands.
    Member,
    /// The node runs the scheduler for the whole site (Pacemaker's DC).
    Coordinator,
}

/// An entry of the fencing history in the CIB's status section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FencingView {
    #[serde(rename = "node")]
    pub target: String,
    #[serde(rename = "by")]
    pub executed_by: String,
    /// Unix time in seconds.
    pub ended_at: u64,
    #[serde(rename = "dead")]
    pub is_proven_dead: bool,
    /// The fencing failed because a device reported that the node still has power.
    #[serde(rename = "powered")]
    pub still_powered: bool,
    /// True if the node is proven dead by a kernel crash rather than a power cut. It then keeps its
    /// power until its dump is complete.
    pub crashed: bool,
    /// A message with the requested action, the verdict and its proof.
    pub result: String,
    pub reason: String,
    /// One line for each call of a fence device, in order.
    #[serde(rename = "tries")]
    pub attempts: Vec<String>,
}

/// The result of one fencing test. A test never switches power.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceTestResult {
    #[serde(rename = "of")]
    pub subject: FenceTestSubject,
    #[serde(rename = "works")]
    pub passed: bool,
    #[serde(rename = "found")]
    pub detail: String,
}

/// Serialized as `device NAME`, `node NAME` or `configuration`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum FenceTestSubject {
    /// The fence devices in the CIB as a whole.
    Configuration,
    /// Tests that the device responds.
    Device(String),
    /// Tests that some device can report the node's power state.
    Node(String),
}

impl fmt::Display for FenceTestSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Configuration => f.write_str("configuration"),
            Self::Device(name) => write!(f, "device {name}"),
            Self::Node(name) => write!(f, "node {name}"),
        }
    }
}

impl From<FenceTestSubject> for String {
    fn from(subject: FenceTestSubject) -> Self {
        subject.to_string()
    }
}

impl From<String> for FenceTestSubject {
    fn from(text: String) -> Self {
        match text.split_once(' ') {
            Some(("device", name)) => Self::Device(name.to_owned()),
            Some(("node", name)) => Self::Node(name.to_owned()),
            _ => Self::Configuration,
        }
    }
}

impl FenceTestResult {
    /// Returns the device's name if this is a passed device test.
    pub fn passed_device_name(&self) -> Option<&str> {
        match &self.subject {
            FenceTestSubject::Device(name) if self.passed => Some(name),
            _ => None,
        }
    }

    pub(crate) fn new_passed(subject: FenceTestSubject, observation: &str) -> Self {
        Self { subject, passed: true, detail: observation.to_owned() }
    }

    pub(crate) fn new_failed(subject: FenceTestSubject, reason: &(impl ToString + ?Sized)) -> Self {
        Self { subject, passed: false, detail: reason.to_string() }
    }
}

impl FencingView {
    /// Builds the history entry for a fencing that has just ended, with the current time as
    /// `ended_at`.
    pub(crate) fn from_outcome(executed_by: &str, outcome: &Outcome, reason: &str) -> Self {
        Self {
            target: outcome.node.clone(),
            executed_by: executed_by.to_owned(),
            ended_at: now_unix_seconds(),
            is_proven_dead: outcome.verdict.proof().is_some(),
            still_powered: matches!(outcome.verdict, Verdict::Alive(_)),
            crashed: matches!(
                outcome.verdict,
                Verdict::Dead(tierce_fencing::Proof::Crashed { .. })
            ),
            result: outcome.to_string(),
            reason: reason.to_owned(),
            attempts: outcome.attempts.iter().map(ToString::to_string).collect(),
        }
    }

    /// Builds the history entry for a fencing that failed because no fence device is usable.
    pub(crate) fn failed_without_device(executed_by: &str, node: String, reason: String) -> Self {
        Self {
            target: node,
            executed_by: executed_by.to_owned(),
            ended_at: now_unix_seconds(),
            is_proven_dead: false,
            still_powered: false,
            crashed: false,
            result: "no fence device can be used".to_owned(),
            reason,
            attempts: Vec::new(),
        }
    }

    pub(crate) fn not_begun(executed_by: &str, node: String, reason: String) -> Self {
        let result = "not begun: the node is back or confirmed off, or no device answers".into();
        Self { result, ..Self::failed_without_device(executed_by, node, reason) }
    }

    pub fn has_ended(&self) -> bool {
        !self.result.ends_with(tierce_coordinator::FENCING_PENDING_SUFFIX)
    }

    /// Returns `fenced` or `failed`, for alerts.
    pub fn result_label(&self) -> &'static str {
        if self.is_proven_dead { "fenced" } else { "failed" }
    }

    /// Describes the fencing in one sentence, for alerts.
    pub fn summary(&self) -> String {
        let has = if self.is_proven_dead { "has fenced" } else { "has failed to fence" };
        format!("{} {has} {} ({}): {}", self.executed_by, self.target, self.reason, self.result)
    }

    /// Builds the history entry for an operator's confirmation that a node is off. `executed_by` is
    /// the node that accepted the confirmation.
    pub(crate) fn from_confirmation(executed_by: &str, confirmation: &NodeOffConfirmation) -> Self {
        Self {
            target: confirmation.node.clone(),
            executed_by: executed_by.to_owned(),
            ended_at: now_unix_seconds(),
            is_proven_dead: true,
            still_powered: false,
            crashed: false,
            result: format!("{} confirmed that the node is down", confirmation.operator),
            reason: confirmation.note.clone(),
            attempts: Vec::new(),
        }
    }

    /// Builds the status change that adds this entry to the history. `call` links it to the entry
    /// that marked the start of the fencing.
    pub(crate) fn to_status_change(&self, call: Option<u64>) -> StatusChange {
        let call = call.map(|call| ("call", call.to_string()));
        let attributes = [
            ("node", self.target.clone()),
            ("by", self.executed_by.clone()),
            ("ended-at", self.ended_at.to_string()),
            ("dead", self.is_proven_dead.to_string()),
            ("powered", self.still_powered.to_string()),
            ("crashed", self.crashed.to_string()),
            ("result", self.result.clone()),
            ("reason", self.reason.clone()),
            ("tries", self.attempts.join("\n")),
        ];
        let attributes = call.into_iter().chain(attributes);
        StatusChange::FencingHistoryEntry(
            attributes.map(|(name, value)| (name.to_owned(), value)).collect(),
        )
    }

    /// Returns the last fencing that proved `node` dead, or `None` if the node has marked that
    /// fencing as outdated. A node that has rejoined writes this marker when it begins a clean
    /// shutdown.
    pub(crate) fn latest_proven_unless_rejoined(cib: &Document, node: &str) -> Option<Self> {
        let last = Self::read_history(cib)
            .into_iter()
            .rfind(|fencing| fencing.target == node && fencing.is_proven_dead)?;
        let (list, ended_at) =
            (cib.root().child("status")?.child("fencings")?, last.ended_at.to_string());
        let has_rejoined = list.children().any(|e| {
            e.attr(REJOINED_ATTRIBUTE) == Some(node) && e.attr("ended-at") == Some(&ended_at)
        });
        (!has_rejoined).then_some(last)
    }

    /// Builds the marker that tells `latest_proven_unless_rejoined` that the node has run again
    /// since this fencing.
    pub(crate) fn into_rejoin_marker(self) -> StatusChange {
        let attributes =
            [(REJOINED_ATTRIBUTE, self.target), ("ended-at", self.ended_at.to_string())];
        StatusChange::FencingHistoryEntry(
            attributes.map(|(name, value)| (name.to_owned(), value)).into(),
        )
    }

    /// The site's recent fencings, newest last. A record that a fencing has begun is omitted once
    /// its result is known.
    pub(crate) fn read_history(cib: &Document) -> Vec<Self> {
        let status = cib.root().child("status");
        let list = status.and_then(|status| status.child("fencings")).into_iter();
        let view = |entry: Element<'_>| {
            let text = |name| entry.attr(name).unwrap_or_default().to_owned();
            Self {
                target: text("node"),
                executed_by: text("by"),
                ended_at: text("ended-at").parse().unwrap_or_default(),
                is_proven_dead: text("dead") == "true",
                crashed: entry.attr("crashed") == Some("true"),
                still_powered: entry.attr("powered") == Some("true"),
                result: text("result"),
                reason: text("reason"),
                attempts: text("tries").lines().map(str::to_owned).collect(),
            }
        };
        let list = list.flat_map(|list| list.children_named("fencing"));
        let mut history: Vec<(Option<&str>, Self)> = Vec::new();
        for entry in list.filter(|entry| entry.attr(REJOINED_ATTRIBUTE).is_none()) {
            let call = entry.attr("call");
            history.retain(|(known, _)| call.is_none() || *known != call);
            history.push((call, view(entry)));
        }
        let mut history: Vec<Self> = history.into_iter().map(|(_, view)| view).collect();
        history.sort_by_key(|view| view.ended_at);
        history
    }
}

fn now_unix_seconds() -> u64 {
    unix_time().as_secs()
}

impl MembershipView {
    pub(crate) fn new(node: &str, nodes: &[NodeEntry], status: &Status) -> Self {
        let view = status.ring.view.as_ref();
        let quorum = view.map(|view| view.quorum);
        let absent =
            |id: NodeId| match view {
                None => Some("this node has not joined a ring yet".to_owned()),
                Some(view) if view.members.iter().any(|m| m.node == id) => None,
                Some(view) => {
                    let reason = view.absent_nodes.iter().find(|(absent, _)| *absent == id);
                    Some(reason.map_or_else(
                        || "not seen by any node yet".to_owned(),
                        |(_, w)| w.to_string(),
                    ))
                }
            };
        let paths = |id: NodeId| {
            let peer = status.peers.iter().find(|peer| peer.node == id);
            peer.map_or_else(Vec::new, |peer| {
                peer.paths.iter().map(PathView::from_status).collect()
            })
        };
        let nodes = nodes.iter().map(|entry| {
            let id = NodeId(entry.id);
            let (name, votes) = (entry.name.clone(), entry.votes);
            NodeView { name, id: entry.id, votes, absence_reason: absent(id), paths: paths(id) }
        });
        Self {
            node: node.to_owned(),
            ring: view.map(|view| view.ring.to_string()),
            quorate: status.quorate,
            awaits_proof: quorum.is_some_and(|q| {
                use tierce_ring::QuorumReason::{NeedsArbitrator, NeedsProof};
                matches!(q.reason, NeedsArbitrator | NeedsProof)
            }),
            quorum_reason: quorum
                .map_or_else(|| "there is no ring yet".to_owned(), |q| q.reason.to_string()),
            present_votes: quorum.map_or(0, |q| q.votes),
            required_votes: quorum.map_or(0, |q| q.needed_votes),
            expected_votes: quorum.map_or(0, |q| q.expected_votes),
            nodes: nodes.collect(),
            active_key: status.active_key.to_string(),
            findings: status.link_faults.iter().map(ToString::to_string).collect(),
        }
    }
}

impl PathView {
    fn from_status(path: &PathStatus) -> Self {
        let condition = match path.health {
            PathHealth::Up => PathCondition::Up,
            PathHealth::Late => PathCondition::Late,
            PathHealth::ReceiveOnly => PathCondition::ReceiveOnly,
            PathHealth::Down => PathCondition::Down,
        };
        Self {
            remote_address: path.remote.to_string(),
            condition,
            in_use: path.in_use,
            round_trip_us: path.round_trip.and_then(|t| u64::try_from(t.as_micros()).ok()),
        }
    }
}

/// Counts the fencings that this node executed, for its metrics. Those executed by other nodes are
/// not included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FencingCounts {
    /// The number of fencings that ended with proof that the machine had stopped.
    pub succeeded: u64,
    pub failed: u64,
}

impl FencingCounts {
    pub(crate) fn count_fencing(&mut self, is_proven_dead: bool) {
        *(if is_proven_dead { &mut self.succeeded } else { &mut self.failed }) += 1;
    }
}

#[cfg(test)]
mod tests {
    use tierce_scheduler::history;

    use super::*;

    #[test]
    fn fencing_history_round_trips_through_cib() {
        let fencing = FencingView {
            target: "n2".to_owned(),
            executed_by: "n1".to_owned(),
            ended_at: 1_798_000_000,
            is_proven_dead: true,
            crashed: false,
            still_powered: false,
            result: "off of n2: dead, \"pdu\" says <off>".to_owned(),
            reason: "lost".to_owned(),
            attempts: vec!["pdu: no answer".to_owned(), "pdu: off".to_owned()],
        };
        let mut cib = Document::parse("<cib><status/></cib>".to_owned()).unwrap();
        let begun =
            FencingView { result: "begun".to_owned(), is_proven_dead: false, ..fencing.clone() };
        history::apply_status_changes(
            &mut cib,
            &[begun.to_status_change(Some(7)), fencing.to_status_change(Some(7))],
        );
        let copy = Document::parse(cib.to_xml()).unwrap();
        assert_eq!(FencingView::read_history(&copy), std::slice::from_ref(&fencing));

        let rejoined =
            FencingView::latest_proven_unless_rejoined(&cib, "n2").unwrap().into_rejoin_marker();
        history::apply_status_changes(&mut cib, &[rejoined]);
        assert_eq!(
            (
                FencingView::latest_proven_unless_rejoined(&cib, "n2"),
                FencingView::read_history(&cib).len()
            ),
            (None, 1)
        );
        let later = FencingView { ended_at: fencing.ended_at + 60, ..fencing.clone() };
        history::apply_status_changes(&mut cib, &[later.to_status_change(None)]);
        assert_eq!(FencingView::latest_proven_unless_rejoined(&cib, "n2"), Some(later));

        for _ in 0..100 {
            history::apply_status_changes(&mut cib, &[fencing.to_status_change(None)]);
        }
        assert_eq!(FencingView::read_history(&cib).len(), 64, "the history is bounded");
    }
}
