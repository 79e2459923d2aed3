//! Assigns a clone's instances to nodes, then chooses the ones to promote.

use crate::arena::RscIx;
use crate::assign::Placer;
use crate::score_row::ScoreCause;
use tierce_cib::values::INFINITY;

use super::colocation::ScoreMergeOptions;

impl Placer<'_, '_> {
    pub(super) fn assign_clone(&mut self, clone: RscIx) {
        if !self.placement[clone].is_undecided || self.placement[clone].is_being_assigned {
            return;
        }
        self.placement[clone].is_being_assigned = true;
        if self.rscs[clone].promotable {
            self.add_promotion_scores(clone);
        }
        for ix in self.colocations_as_dependent(clone) {
            let primary = self.constraints.colocations[ix].primary;
            self.assign_resource(primary, None, true);
        }
        for ix in self.colocations_as_primary(clone) {
            let col = self.constraints.colocations[ix].clone();
            if !self.dependent_influences_primary(&col) {
                continue;
            }
            let factor = f64::from(col.score) / f64::from(INFINITY);
            let mut scores = self.placement[clone].scores.clone();
            let options = ScoreMergeOptions {
                keep_a_node_available: true,
                keep_non_negative: true,
                ..ScoreMergeOptions::default()
            };
            self.merge_colocated_scores(
                col.dependent,
                clone,
                &mut scores,
                Some(ix),
                factor,
                options,
            );
            self.placement[clone].scores = scores;
            self.placement[clone].scores.attribute_changes_to(ScoreCause::ColocationDependent(ix));
        }
        let (max, per_node) = (self.rscs[clone].clone_max, self.rscs[clone].clone_node_max);
        self.assign_instances(clone, max, per_node);
        if self.rscs[clone].promotable {
            self.choose_promoted_instances(clone);
        }
        self.placement[clone].is_undecided = false;
        self.placement[clone].is_being_assigned = false;
    }
}
