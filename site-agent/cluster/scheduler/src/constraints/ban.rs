//! Implicit location constraints that follow from cluster status and tickets.

use tierce_cib::values::INFINITY;

use crate::arena::{NodeIx, RscIx};
use crate::constraints::ConstraintBuilder;
use crate::model::{Location, LocationOrigin};

impl<'a> ConstraintBuilder<'_, 'a> {
    pub(crate) fn ban_from_node(&mut self, rsc: RscIx, node: NodeIx, reason: &'a str) {
        self.add_implicit_location_score(rsc, node, -INFINITY, reason);
    }

    /// Bans a resource from all nodes because its ticket is missing or on standby.
    /// `constraint_index` refers to `ticket_constraints`.
    pub(crate) fn ban_for_ticket(&mut self, rsc: RscIx, constraint_index: usize, reason: &'a str) {
        let nodes = self.nodes.keys().map(|n| (n, -INFINITY)).collect();
        let origin = LocationOrigin::Ticket(constraint_index);
        self.add_location(rsc, Location { origin, ..Location::from_status(reason, nodes) });
    }

    /// `reason` becomes the id of the implicit location.
    pub(crate) fn add_implicit_location_score(
        &mut self,
        rsc: RscIx,
        node: NodeIx,
        score: i32,
        reason: &'a str,
    ) {
        self.add_location(rsc, Location::from_status(reason, vec![(node, score)]));
    }

    pub(super) fn add_location(&mut self, rsc: RscIx, location: Location<'a>) {
        let ix = self.constraints.locations.push(location);
        self.constraints[rsc].locations.push(ix);
    }
}
