//! The scores of one resource on all nodes, with the contributions that add up to them.
//!
//! Code that changes scores calls `NodeScores::attribute_changes_to` afterwards, which records the
//! differences under one cause. The contributions are stored with the scores, so restoring a saved
//! copy restores them too.

use std::ops::{Deref, DerefMut};

use crate::arena::{ArenaKey as _, ColIx, LocIx, NodeIx};
use tierce_cib::values::{INFINITY, add_scores};

/// The `resource-discovery` setting of a location constraint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) enum ResourceDiscovery {
    #[default]
    Always,
    /// Do not probe on this node.
    Never,
    /// Probe and run the resource only on nodes with this setting.
    Exclusive,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeScore {
    /// In an asymmetric cluster, false until a constraint names the node.
    pub is_allowed: bool,
    pub score: i32,
    pub discovery: ResourceDiscovery,
    /// For a clone, the number of instances assigned to this node.
    pub instance_count: u32,
    /// The part of `score` that the recorded contributions account for.
    attributed_score: i32,
}

impl NodeScore {
    pub(crate) fn new(is_allowed: bool) -> Self {
        Self {
            is_allowed,
            score: 0,
            discovery: ResourceDiscovery::Always,
            instance_count: 0,
            attributed_score: 0,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScoreCause {
    /// A location constraint, or a score derived from the status section.
    Location(LocIx),
    /// The placement of the colocation's primary.
    ColocationPrimary(ColIx),
    /// The node preferences of the colocation's dependent.
    ColocationDependent(ColIx),
    Builtin(BuiltinScoreRule),
}

impl From<BuiltinScoreRule> for ScoreCause {
    fn from(rule: BuiltinScoreRule) -> Self {
        Self::Builtin(rule)
    }
}

/// A scheduler rule that changes a score without any constraint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BuiltinScoreRule {
    Stickiness,
    MigrationThreshold,
    /// The promotion score of the instance on this node.
    Promotion,
    NodeInstanceLimit,
    /// Enough other instances of the clone are already assigned.
    SurplusInstance,
    InsufficientCapacity,
    /// `target-role` or a failure requires the resource to stop on all nodes.
    StopRequested,
    /// `resource-discovery=exclusive` restricts the resource to other nodes.
    ExclusiveDiscovery,
    /// A container restricts the nodes. For example, a bundle's inner instance runs only in its
    /// container, and no other resource may run there.
    PinnedToContainer,
}

/// The criterion that ranked one node above another, in order of precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RankCriterion {
    /// An unusable node counts as -INFINITY.
    Score,
    FreeCapacity,
    FewerResources,
    CurrentNode,
    /// The final tie-breaker.
    Name,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChoiceReason {
    BestRanked,
    /// The resource is active on the node, and no other node has a higher score.
    CurrentNode,
    /// The preferred node was good enough. Usually this is the node where a clone instance already
    /// runs.
    PreferredNode,
    /// An unmanaged resource is never moved.
    Unmanaged,
    /// The cluster option `stop-all-resources` is set.
    StopAll,
    NoNodeAvailable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PromotionDecision {
    Promoted,
    /// Higher-ranked instances already fill `promoted-max`.
    LimitReached,
    /// `promoted-max` or the loss of quorum forbids any promotion.
    NoneAllowed,
    /// The instance, or one of its members, is unassigned.
    NoNode,
    /// The instance is unmanaged and not currently promoted.
    Unmanaged,
    NegativeScore,
    /// A required ticket is not granted or is in standby.
    TicketMissing,
    NodeUnusable,
    /// The node has reached `promoted-node-max`.
    NodeLimitReached,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeChoiceRationale {
    pub reason: ChoiceReason,
    /// Each losing node, with the criterion that ranked it below the chosen or best node.
    pub outranked_nodes: Vec<(NodeIx, RankCriterion)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ScoreChange {
    pub node: NodeIx,
    pub score: i32,
    pub running_total: i32,
    pub cause: ScoreCause,
}

/// Dereferences to a slice that is indexed by node position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeScores {
    entries: Vec<NodeScore>,
    /// Oldest first.
    pub contributions: Vec<ScoreChange>,
}

impl NodeScores {
    pub(crate) fn filled(entry: NodeScore, node_count: usize) -> Self {
        Self { entries: vec![entry; node_count], contributions: Vec::new() }
    }

    /// Records each score change since the last call as a contribution of `cause`, for
    /// explanations.
    pub(crate) fn attribute_changes_to(&mut self, cause: impl Into<ScoreCause>) {
        let cause = cause.into();
        for (i, entry) in self.entries.iter_mut().enumerate() {
            if entry.score != entry.attributed_score {
                let score = if entry.score.abs() >= INFINITY {
                    entry.score
                } else {
                    (entry.score - entry.attributed_score).clamp(-INFINITY, INFINITY)
                };
                entry.attributed_score = entry.score;
                self.contributions.push(ScoreChange {
                    node: NodeIx::new(i),
                    score,
                    running_total: entry.score,
                    cause,
                });
            }
        }
    }

    /// Records the contribution at once, so no call of `attribute_changes_to` is needed.
    pub(crate) fn add_score(&mut self, node: NodeIx, score: i32, cause: impl Into<ScoreCause>) {
        let entry = &mut self.entries[node.position()];
        entry.score = add_scores(entry.score, score);
        entry.attributed_score = add_scores(entry.attributed_score, score);
        if score != 0 {
            self.contributions.push(ScoreChange {
                node,
                score,
                running_total: entry.score,
                cause: cause.into(),
            });
        }
    }
}

impl Deref for NodeScores {
    type Target = [NodeScore];

    fn deref(&self) -> &[NodeScore] {
        &self.entries
    }
}

impl DerefMut for NodeScores {
    fn deref_mut(&mut self) -> &mut [NodeScore] {
        &mut self.entries
    }
}

impl<'r> IntoIterator for &'r mut NodeScores {
    type Item = &'r mut NodeScore;
    type IntoIter = std::slice::IterMut<'r, NodeScore>;

    fn into_iter(self) -> Self::IntoIter {
        self.entries.iter_mut()
    }
}
