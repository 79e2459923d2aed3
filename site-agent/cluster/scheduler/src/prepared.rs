//! A cluster that is unpacked once and replanned whenever a ticket changes.
//!
//! Unpacking takes most of the time of a pass and does not depend on tickets. `PreparedCluster`
//! keeps its result and runs only the later stages. The plan is byte for byte the same as that for
//! a CIB with the ticket changed.
//!
//! The result is valid for one point in time. Unpack again when the CIB changes, and at
//! `Plan::recheck_at`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use tierce_cib::time::Moment;
use tierce_cib::xml::Document;

use crate::Error;
use crate::action::Task;
use crate::constraints;
use crate::history::OperationRecord;
use crate::model::{OnFail, TicketState};
use crate::plan::{Plan, compute_plan, normalize_cib};
use crate::unpack::{self, UnpackedCluster};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfiguredResourceInfo {
    pub start_tickets: Vec<String>,
    pub promote_tickets: Vec<String>,
    /// The resource's position in configuration order.
    pub config_position: u64,
    /// The full agent name, such as `systemd:nginx`. Empty for a group, clone or bundle.
    pub resource_agent: String,
}

/// An unpacked CIB that can be planned repeatedly with different ticket states.
pub struct PreparedCluster<'a> {
    cluster: UnpackedCluster<'a>,
}

impl<'a> PreparedCluster<'a> {
    /// Unpacks a CIB at `now`. Upgrades an old schema and adds implied resources in `doc`.
    ///
    /// # Errors
    ///
    /// Fails if `doc` is not a valid CIB, or uses an unsupported feature or a schema that cannot be
    /// upgraded.
    pub fn from_cib(doc: &'a mut Document, now: Moment) -> Result<Self, Error> {
        normalize_cib(doc)?;
        Ok(Self { cluster: unpack::unpack(doc, now)? })
    }

    pub fn set_ticket(&mut self, name: &str, granted: bool, standby: bool) {
        self.cluster.tickets.insert(Cow::Owned(name.to_owned()), TicketState { granted, standby });
    }

    /// True if the resource of `monitor` is managed and healthy on that node and on no other, and
    /// a failure of the monitor would only restart it.
    pub fn allows_local_repair(&self, monitor: &OperationRecord) -> bool {
        let cluster = &self.cluster;
        cluster.rsc_by_id.get(monitor.instance.as_str()).is_some_and(|&rsc| {
            let options = cluster.effective_op_options(rsc, "monitor", monitor.interval_ms);
            let (status, nodes) = (&cluster.status[rsc], cluster.running_nodes(rsc));
            status.managed
                && !status.failed
                && options.on_fail == OnFail::Restart
                && matches!(nodes[..], [node] if *cluster.nodes[node].name == *monitor.node)
        })
    }

    /// Returns the agent and the required tickets of each configured resource, by resource id.
    /// Anonymous clone instances also appear without their number, as they do in operations.
    pub fn into_configured_resources(self) -> BTreeMap<String, ConfiguredResourceInfo> {
        let (facts, mut status) = self.cluster.into_sealed_parts();
        let constraints = constraints::evaluate_constraints(&facts, &mut status);
        let mut by_resource = BTreeMap::new();
        for (position, rsc) in (0..).zip(facts.rscs.keys()).filter(|(_, r)| !status[*r].removed) {
            let [start, promote] = [Task::Start, Task::Promote]
                .map(|t| constraints.tickets_required_for(&facts, Some(rsc), t));
            let mut agent =
                vec![facts.rscs[rsc].class, facts.rscs[rsc].provider, facts.rscs[rsc].agent];
            agent.retain(|part| !part.is_empty());
            let requirements = ConfiguredResourceInfo {
                start_tickets: start,
                promote_tickets: promote,
                config_position: position,
                resource_agent: agent.join(":"),
            };
            if facts.is_in_anonymous_clone(rsc) {
                by_resource.insert(facts.rscs[rsc].base_id.to_owned(), requirements.clone());
            }
            by_resource.insert(facts.rscs[rsc].id.clone(), requirements);
        }
        by_resource
    }

    /// Plans with the ticket states as modified by `set_ticket`.
    ///
    /// # Errors
    ///
    /// Fails if the orderings form a cycle or do not converge.
    pub fn plan(&self) -> Result<Plan<'a>, Error> {
        compute_plan(self.cluster.clone())
    }
}
