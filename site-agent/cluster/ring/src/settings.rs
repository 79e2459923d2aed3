//! A node's settings for its site, and the timeouts that are derived from the token timeout.

use core::time::Duration;

use crate::ids::{NodeId, NodeSet};
use crate::limits::{MAX_NODES, MAX_PACKET_BYTES, MAX_VOTES_PER_NODE, MIN_DATAGRAM_BYTES};

/// A node's settings. They may change while the ring runs ([`crate::Input::Reconfigure`]). Apart
/// from `local_id`, they should be equal on all nodes. Nodes that expect different vote totals
/// raise an alarm, but still form a ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Must not change while the ring runs.
    pub local_id: NodeId,
    /// All nodes of the site, this one included, and their votes.
    pub node_votes: Vec<(NodeId, u32)>,
    pub timing: Timing,
    pub vote_rules: VoteRules,
    /// The size of a data packet in bytes, chosen so that the links need not fragment it. Other
    /// packets are small, except while a ring is forming: up to 3 KiB with 32 nodes.
    pub max_datagram_bytes: usize,
    /// Bytes that all members together send while the token goes round once.
    pub send_window_bytes: usize,
}

impl Settings {
    /// Settings with the defaults: one vote for each node, a token timeout of 600 ms.
    pub fn new(local_id: NodeId, nodes: impl IntoIterator<Item = NodeId>) -> Self {
        Self {
            local_id,
            node_votes: nodes.into_iter().map(|n| (n, 1)).collect(),
            timing: Timing::default(),
            vote_rules: VoteRules::default(),
            max_datagram_bytes: 1_350,
            send_window_bytes: 128 << 10,
        }
    }

    /// Checks that a ring can run with these settings.
    ///
    /// # Errors
    ///
    /// Fails if the local node is not listed, a node id is repeated, a value is out of range, or
    /// the vote rules conflict with each other or with the nodes' votes.
    pub fn validate(&self) -> Result<(), SettingsError> {
        let ids: NodeSet = self.node_votes.iter().map(|n| n.0).collect();
        let is_two_node = ids.len() == 2 && self.node_votes.iter().all(|n| n.1 == 1);
        let rules = &self.vote_rules;
        if !ids.contains(&self.local_id) {
            Err(SettingsError::LocalNodeNotListed(self.local_id))
        } else if ids.len() != self.node_votes.len() {
            Err(SettingsError::DuplicateNodeId)
        } else if ids.len() > MAX_NODES {
            Err(SettingsError::TooManyNodes(ids.len()))
        } else if let Some(n) = self.node_votes.iter().find(|n| n.1 > MAX_VOTES_PER_NODE) {
            Err(SettingsError::TooManyVotes(n.0))
        } else if self.timing.token_timeout < Timing::MIN_TOKEN_TIMEOUT
            || self.timing.token_timeout > Timing::MAX_TOKEN_TIMEOUT
        {
            Err(SettingsError::TokenTimeoutOutOfRange(self.timing.token_timeout))
        } else if !(MIN_DATAGRAM_BYTES..=MAX_PACKET_BYTES - 1_000)
            .contains(&self.max_datagram_bytes)
            || self.send_window_bytes < self.max_datagram_bytes
        {
            Err(SettingsError::InvalidDatagramSize)
        } else if rules.two_node && !is_two_node {
            Err(SettingsError::InvalidTwoNode)
        } else if rules.arbitrator_votes > 0 && rules.two_node {
            Err(SettingsError::ArbitratorConflict)
        } else {
            Ok(())
        }
    }

    pub fn node_ids(&self) -> NodeSet {
        self.node_votes.iter().map(|n| n.0).collect()
    }

    /// Returns zero for a node that is not configured.
    pub fn votes_of(&self, node: NodeId) -> u32 {
        self.node_votes.iter().find(|n| n.0 == node).map_or(0, |n| n.1)
    }
}

/// The reason why settings are invalid. If a reconfiguration is rejected, the previous settings
/// stay in effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    #[error("the local node {0} is not in the list of nodes; add it")]
    LocalNodeNotListed(NodeId),
    #[error("two nodes have the same number; give each its own")]
    DuplicateNodeId,
    #[error("{0} nodes are configured, but the limit is {MAX_NODES}; split them into two sites")]
    TooManyNodes(usize),
    #[error("node {0} has more than {MAX_VOTES_PER_NODE} votes")]
    TooManyVotes(NodeId),
    #[error("a token timeout of {0:?} is not between 50 ms and 60 s")]
    TokenTimeoutOutOfRange(Duration),
    #[error("datagram must be {MIN_DATAGRAM_BYTES} to 59,000 bytes, and no larger than window")]
    InvalidDatagramSize,
    #[error("two_node is for exactly two nodes with one vote each; remove it")]
    InvalidTwoNode,
    #[error("an arbitrator cannot be combined with two_node: two rules could favour two sides")]
    ArbitratorConflict,
    #[error("a running node cannot change its number; restart it")]
    LocalIdChanged,
}

/// The ring's timeouts, all derived from the token timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// A node treats the ring as broken after about this long without the token. If the members'
    /// settings differ, the shortest one applies.
    pub token_timeout: Duration,
}

impl Default for Timing {
    /// A token timeout of 600 ms is long enough for a busy machine without real-time priority. It
    /// is also short enough that all nodes learn of a node's failure within a second, whatever the
    /// size of the site.
    fn default() -> Self {
        Self { token_timeout: Self::MAX_BASE_INTERVAL }
    }
}

impl Timing {
    /// With a shorter timeout, ordinary scheduling delays would look like failures.
    pub const MIN_TOKEN_TIMEOUT: Duration = Duration::from_millis(50);
    /// With a longer timeout, failure detection would be too slow to be useful.
    pub const MAX_TOKEN_TIMEOUT: Duration = Duration::from_mins(1);
    const MAX_BASE_INTERVAL: Duration = Duration::from_millis(600);

    /// Retries, pings and waits that exclude no node are fractions of this interval. It is capped,
    /// so that a patient ring still forms and repairs losses quickly.
    pub fn base_interval(self) -> Duration {
        self.token_timeout.min(Self::MAX_BASE_INTERVAL)
    }
    /// A member that pauses for less than this stays in the ring, wherever the token is.
    pub fn max_tolerated_pause(self) -> Duration {
        self.token_loss_timeout().saturating_sub(self.token_hold_time())
    }
    /// The longest time from a member's failure until the others have a quorate ring without it.
    /// They wait for the end of their vote bindings, and then need a few rotations.
    pub fn max_reformation_time(self) -> Duration {
        self.vote_binding_duration() + self.formation_margin() / 5
    }
    /// How long a quorate ring keeps a lost member out. That member is about to be fenced, which
    /// would stall the ring a second time before the site has renewed its lease. A short token
    /// timeout leaves time for both stalls.
    pub fn rejoin_hold_down(self) -> Duration {
        self.token_timeout.saturating_sub(self.base_interval()).min(self.token_timeout / 2)
    }
    fn formation_margin(self) -> Duration {
        (self.base_interval() * 5 / 16).max(self.token_timeout / 10)
    }
    /// How long the representative holds the token of an idle ring. Each node wakes once per
    /// rotation, so this determines most of an idle node's CPU use.
    pub fn token_hold_time(self) -> Duration {
        self.base_interval() * 3 / 20
    }
    /// How long a node waits for the token to return before it treats the token as lost. This
    /// exceeds `token_timeout`, because in one rotation the representative may hold the token and
    /// another member may pause.
    pub fn token_loss_timeout(self) -> Duration {
        self.token_timeout + self.token_hold_time() / 2
    }
    pub fn token_resend_interval(self) -> Duration {
        self.base_interval() / 30
    }
    /// How long a gathering node waits for a node that is reachable but silent.
    pub fn consensus_timeout(self) -> Duration {
        self.token_timeout / 5
    }
    /// How often a gathering node repeats its proposal.
    pub fn join_broadcast_interval(self) -> Duration {
        self.base_interval() / 20
    }
    /// How long connectivity must be stable before an operational ring is replaced by a better one.
    pub fn connectivity_settle_time(self) -> Duration {
        self.base_interval() / 10
    }
    /// How long a node may treat its ring as quorate, counted from the start of the token's last
    /// complete rotation. This is long enough to notice a lost token, agree on new members, and
    /// form the next ring.
    pub fn quorum_lease_duration(self) -> Duration {
        self.token_timeout + self.formation_margin()
    }
    /// How long a node's vote stays bound to the members of its last ring. It is a little longer
    /// than the lease, so that clock rates may differ by a percent.
    pub fn vote_binding_duration(self) -> Duration {
        self.quorum_lease_duration() + self.quorum_lease_duration() / 64
    }
}

/// How a site with an even number of votes decides a tie.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VoteRules {
    /// The total number of votes in the site. `None` means the sum of the configured votes.
    pub expected_votes: Option<u32>,
    /// One of two nodes is enough for quorum. Both stay quorate after a split, so this needs
    /// fencing.
    pub two_node: bool,
    /// Votes of the arbitrator: none, or one for an even number of votes. The proof that all absent
    /// nodes are off replaces them.
    pub arbitrator_votes: u32,
}

impl VoteRules {
    /// False if a rule allows two quorate rings at once, and therefore relies on fencing.
    pub fn guarantees_single_quorum(&self) -> bool {
        !self.two_node
    }
}
