//! A final check of `promoted-max`, which also counts instances that cannot be demoted.
//!
//! Placement chooses the instances to promote before it is known which demotions can run. One
//! promoted instance too many can lose data, while one too few only costs time. This check
//! therefore blocks each promotion that would exceed the limit. It changes only the action, not the
//! placement.

use crate::Error;
use crate::action::Task;
use crate::actions::Transition;
use crate::arena::{ActIx, NodeIx, RscIx};
use crate::model::Role;

impl Transition<'_> {
    /// Blocks the promotions beyond `promoted-max`, and whatever depends on them.
    pub(super) fn block_surplus_promotions(&mut self) -> Result<(), Error> {
        loop {
            let clones: Vec<RscIx> = self.promotable_clones().collect();
            let surplus: Vec<ActIx> =
                clones.into_iter().flat_map(|clone| self.surplus_promotions(clone)).collect();
            if surplus.is_empty() {
                return Ok(());
            }
            for promotion in surplus {
                let action = &mut self.actions[promotion];
                action.runnable = false;
                action.reason = Some("another instance stays promoted".into());
            }
            self.propagate_flags()?;
        }
    }

    fn promotable_clones(&self) -> impl Iterator<Item = RscIx> {
        self.rscs.keys().filter(|rsc| {
            let r = &self.rscs[*rsc];
            r.kind == crate::model::ResourceKind::Clone && r.promotable
        })
    }

    /// Returns the promotions that exceed `promoted-max`. Instances with the lowest promotion
    /// scores lose.
    fn surplus_promotions(&self, clone: RscIx) -> Vec<ActIx> {
        let mut staying = 0;
        let mut candidates = Vec::new();
        for instance in &self.rscs[clone].children {
            let mut primitives = Vec::new();
            self.collect_primitives(*instance, &mut primitives);
            let promotions: Vec<ActIx> = primitives
                .iter()
                .flat_map(|primitive| self.find_actions(*primitive, Task::Promote, 0))
                .filter(|promotion| self.is_in_graph(*promotion))
                .collect();
            let target_node =
                promotions.first().and_then(|promotion| self.actions[*promotion].node);
            let nodes = self.nodes_remaining_promoted(&primitives);
            staying += nodes.iter().filter(|place| Some(**place) != target_node).count();
            if !promotions.is_empty() {
                candidates.push((*instance, promotions));
            }
        }
        let free_slots = (self.rscs[clone].promoted_max as usize).saturating_sub(staying);
        candidates.sort_by_key(|(instance, _)| {
            std::cmp::Reverse(self.placement[*instance].promotion_score)
        });
        candidates.into_iter().skip(free_slots).flat_map(|(_, promotions)| promotions).collect()
    }

    /// Returns the nodes on which the graph neither demotes nor fences a promoted primitive.
    fn nodes_remaining_promoted(&self, primitives: &[RscIx]) -> Vec<NodeIx> {
        let mut nodes = Vec::new();
        for primitive in
            primitives.iter().filter(|primitive| self.rscs[**primitive].role == Role::Promoted)
        {
            for node in &self.rscs[*primitive].running_on {
                if !nodes.contains(node)
                    && self.find_stopping_action(*primitive, *node, true).is_err()
                {
                    nodes.push(*node);
                }
            }
        }
        nodes
    }
}
