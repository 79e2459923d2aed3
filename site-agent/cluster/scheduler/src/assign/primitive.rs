//! Assigns a primitive to a node after applying its colocations.

use tierce_cib::values::INFINITY;

use super::colocation::ScoreMergeOptions;
use crate::arena::{NodeIx, RscIx};
use crate::assign::Placer;
use crate::model::{ResourceKind, Role};
use crate::score_row::{BuiltinScoreRule, ChoiceReason, NodeChoiceRationale, ScoreCause};

impl Placer<'_, '_> {
    pub(super) fn assign_primitive(
        &mut self,
        rsc: RscIx,
        prefer: Option<NodeIx>,
        stop_if_fail: bool,
    ) -> Option<NodeIx> {
        if let Some(parent) = self.rscs[rsc].parent
            && !self.placement[parent].is_being_assigned
        {
            self.assign_resource(parent, prefer, stop_if_fail);
        }
        if !self.placement[rsc].is_undecided {
            return self.placement[rsc].assigned_node;
        }
        if self.placement[rsc].is_being_assigned {
            return None;
        }
        self.placement[rsc].is_being_assigned = true;
        // Mandatory colocations go first, so that as many optional ones as possible can still be
        // met.
        for mandatory in [true, false] {
            self.assign_primaries_and_colocate(rsc, mandatory);
            self.merge_dependent_scores(rsc, mandatory);
        }
        if self.placement[rsc].next_role == Role::Stopped {
            self.ban_from_all_nodes(rsc, BuiltinScoreRule::StopRequested);
        }
        self.choose_and_assign_node(rsc, prefer, stop_if_fail);
        self.update_remote_node_status(rsc);
        self.placement[rsc].is_being_assigned = false;
        self.placement[rsc].assigned_node
    }

    pub(crate) fn ban_from_all_nodes(&mut self, rsc: RscIx, reason: BuiltinScoreRule) {
        let scores = &mut self.placement[rsc].scores;
        for entry in &mut *scores {
            if entry.is_allowed {
                entry.score = -INFINITY;
            }
        }
        scores.attribute_changes_to(reason);
    }

    /// Assigns the resources that `rsc` is colocated with, and adjusts its scores to their nodes.
    /// `mandatory` selects the colocations with infinite scores, or else those with finite ones.
    fn assign_primaries_and_colocate(&mut self, rsc: RscIx, mandatory: bool) {
        for ix in self.colocations_as_dependent(rsc) {
            let col = self.constraints.colocations[ix].clone();
            if (col.score.abs() >= INFINITY) != mandatory {
                continue;
            }
            let interleaved = col.primary_role.is_none()
                && self.is_interleaved_colocation(rsc, col.primary, col.score);
            let may_revert = col.dependent_role >= Some(Role::Promoted) && !interleaved
                || (col.score < 0 && col.score > -INFINITY);
            let saved = may_revert.then(|| self.placement[rsc].scores.clone());
            self.assign_resource(col.primary, None, true);
            self.apply_colocation(rsc, col.primary, ix);
            if let Some(saved) = saved
                && !self.placement_view().has_available_node(&self.placement[rsc].scores)
            {
                self.placement[rsc].scores = saved;
            }
        }
    }

    /// Weights each dependent's preferences by its colocation score.
    fn merge_dependent_scores(&mut self, rsc: RscIx, mandatory: bool) {
        for ix in self.colocations_as_primary(rsc) {
            let col = self.constraints.colocations[ix].clone();
            if (col.score.abs() >= INFINITY) != mandatory {
                continue;
            }
            if !self.dependent_influences_primary(&col) {
                continue;
            }
            let factor = f64::from(col.score) / f64::from(INFINITY);
            let mut scores = std::mem::take(&mut self.placement[rsc].scores);
            let options =
                ScoreMergeOptions { keep_a_node_available: true, ..ScoreMergeOptions::default() };
            self.placement[rsc].scores.clone_from(&scores);
            // A member of another group contributes that whole group's preferences.
            let group = self.rscs[col.dependent].parent.filter(|p| {
                self.rscs[*p].kind == ResourceKind::Group && self.rscs[rsc].parent != Some(*p)
            });
            let source = group.unwrap_or(col.dependent);
            self.merge_colocated_scores(source, rsc, &mut scores, Some(ix), factor, options);
            self.placement[rsc].scores = scores;
            self.placement[rsc].scores.attribute_changes_to(ScoreCause::ColocationDependent(ix));
        }
    }

    fn choose_and_assign_node(&mut self, rsc: RscIx, prefer: Option<NodeIx>, stop_if_fail: bool) {
        let resource = &self.rscs[rsc];
        if !self.status[rsc].managed {
            // An unmanaged instance beyond `clone-max` keeps running but gets no assignment.
            let surplus = self.status[rsc].removed && resource.parent.is_some();
            let running = resource.running_on.first().copied().filter(|_| !surplus);
            let node = running.or_else(|| {
                let partial = self.status[rsc].partial_migration?;
                Some(partial.target)
            });
            self.placement[rsc].next_role = self.rscs[rsc].role;
            if node.is_none() {
                self.placement[rsc].next_role = Role::Stopped;
            }
            let role = self.placement[rsc].next_role;
            self.set_assignment(rsc, node, true, true);
            self.placement[rsc].next_role = role;
            self.placement[rsc].choice_rationale = Some(NodeChoiceRationale {
                reason: ChoiceReason::Unmanaged,
                outranked_nodes: Vec::new(),
            });
            return;
        }
        if self.options.stop_all_resources {
            self.set_assignment(rsc, None, true, true);
            self.placement[rsc].choice_rationale = Some(NodeChoiceRationale {
                reason: ChoiceReason::StopAll,
                outranked_nodes: Vec::new(),
            });
            return;
        }
        self.try_assign_best_node(rsc, prefer, stop_if_fail);
    }

    fn try_assign_best_node(&mut self, rsc: RscIx, prefer: Option<NodeIx>, stop_if_fail: bool) {
        if self.assign_best_node(rsc, prefer).is_none() && !stop_if_fail {
            self.placement[rsc].is_undecided = true;
            if self.placement[rsc].next_role == Role::Stopped {
                self.placement[rsc].next_role = self.rscs[rsc].target_role;
            }
        }
    }
}
