//! Lets a new plan run while slow operations of an outdated plan are still in progress.
//!
//! The new plan cannot know how those operations will end. So it skips each affected *family*, a
//! group of resources that can affect each other. Another plan follows once all operations of a
//! family have ended.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tierce_cib::values::INFINITY;
use tierce_scheduler::{FamilyId, Job, JobKind, ResourceFamilies};

use super::{ActiveTicketReleases, CallId, Controller, PendingOperation};
use crate::graph::JobGraph;

/// A group of resources that can affect each other, with work in progress that a new plan does not
/// control.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BusyResourceFamily {
    pub(super) family: FamilyId,
    /// If the work runs on a remote node, this is the family of that node's connection resource.
    /// Otherwise it equals `family`.
    remote_connection_family: FamilyId,
}

impl BusyResourceFamily {
    fn for_resource(families: &ResourceFamilies, resource: &str, node: Option<&str>) -> Self {
        let family = families.family_of(resource);
        Self {
            family,
            remote_connection_family: node
                .and_then(|n| families.connection_family(n))
                .unwrap_or(family),
        }
    }

    pub(super) fn for_job(families: &ResourceFamilies, job: &Job) -> Option<Self> {
        Some(Self::for_resource(families, job.resource.as_ref()?, job.node.as_deref()))
    }
}

/// The remainder of an outdated plan: the notifications that must follow its slow operations.
#[derive(Debug)]
pub(super) struct LeftoverNotifications {
    graph: JobGraph,
    job_index_by_call: BTreeMap<CallId, usize>,
    pub(super) lost_nodes: BTreeSet<String>,
}

impl LeftoverNotifications {
    pub(super) fn complete_call(&mut self, call: CallId) {
        if let Some(index) = self.job_index_by_call.remove(&call) {
            self.graph.mark_done(index);
        }
    }
}

/// Returns true if the job must run even after its plan is outdated. The scheduler marks such jobs,
/// like the notifications after a clone action, with infinite priority. Jobs on lost nodes never
/// run.
pub(super) fn survives_replan(job: &Job, lost_nodes: &BTreeSet<String>) -> bool {
    job.priority >= INFINITY && job.node.as_ref().is_none_or(|node| !lost_nodes.contains(node))
}

impl Controller {
    /// Detaches the pending calls from an outdated or stuck graph. The graph is kept only if clone
    /// notifications must still follow its running operations.
    pub(super) fn abandon_graph_except_notifications(&mut self, graph: JobGraph) {
        let operations = self.pending_calls.iter().filter(|(_, call)| call.operation.is_some());
        let calls: BTreeMap<_, _> =
            operations.filter_map(|(id, call)| Some((*id, call.transition_job_index?))).collect();
        for call in self.pending_calls.values_mut() {
            if let (Some(index), Some(PendingOperation { resource_id: rsc, .. })) =
                (call.transition_job_index.take(), &call.operation)
            {
                let mut seen = BTreeSet::from([self.resource_families.family_of(rsc), None]);
                let dependents = graph
                    .transitive_dependents(index)
                    .filter(|job| !matches!(job.kind, JobKind::Pseudo));
                let dependents = dependents.filter_map(|job| job.resource.as_ref());
                let others =
                    dependents.filter(|rsc| seen.insert(self.resource_families.family_of(rsc)));
                call.resources_ordered_after = others.cloned().collect();
            }
        }
        if !calls.is_empty()
            && graph.has_waiting_job(|job| survives_replan(job, &self.nodes_lost_since_plan))
        {
            self.leftover_notifications.push(LeftoverNotifications {
                graph,
                job_index_by_call: calls,
                lost_nodes: self.nodes_lost_since_plan.clone(),
            });
        }
    }

    /// Cancels the unsent clone notifications of outdated plans for the resource families in
    /// `released`. Those families are being stopped for a lost ticket, and a notification could
    /// delay the stop.
    pub(super) fn cancel_leftover_notifications(&mut self, released: &BTreeSet<FamilyId>) {
        let family = |job: &Job| self.resource_families.family_of(job.resource.as_ref()?);
        for leftover in &mut self.leftover_notifications {
            leftover.graph.block_jobs(|job| released.contains(&family(job)));
        }
    }

    /// Sends the clone notifications of outdated plans that are now due.
    ///
    /// Also requests a new plan if a resource family that the current plan skipped as busy is no
    /// longer busy.
    pub(super) fn send_leftover_notifications(&mut self, now: Duration) {
        if !self.lost_tickets.is_empty() && self.ticket_releases.is_none() {
            return; // the release is not planned yet, so any notification might block it
        }
        for LeftoverNotifications { mut graph, job_index_by_call: mut calls, lost_nodes } in
            std::mem::take(&mut self.leftover_notifications)
        {
            let is_required = |job: &Job| survives_replan(job, &lost_nodes);
            loop {
                graph.complete_pseudo_jobs(is_required);
                let is_startable = |index: &usize| {
                    is_required(graph.job(*index)) && self.may_dispatch(graph.job(*index))
                };
                let Some(index) = graph.ready_job_indices().find(is_startable) else { break };
                graph.mark_running(index);
                if self.dispatch_job(now, None, graph.job(index)) {
                    graph.mark_done(index);
                } else {
                    calls.insert(CallId(self.last_call_id), index);
                }
            }
            calls.retain(|id, _| self.pending_calls.contains_key(id));
            let queued = !self.pending_calls.is_empty()
                && graph.ready_job_indices().any(|index| is_required(graph.job(index)));
            if queued || !calls.is_empty() && graph.has_waiting_job(is_required) {
                self.leftover_notifications.push(LeftoverNotifications {
                    graph,
                    job_index_by_call: calls,
                    lost_nodes,
                });
            }
        }
        if !self.blocked_resource_families.is_empty()
            && !self.blocked_resource_families.is_subset(&self.busy_resource_families())
        {
            self.blocked_resource_families.clear();
            self.invalidate_transition_plan("a slow operation has ended".to_owned());
        }
    }

    /// Collects the groups of related resources on which a ticket release or an earlier plan is
    /// still working.
    fn busy_resource_families(&self) -> BTreeSet<BusyResourceFamily> {
        let belongs_to_leftover = |id| {
            self.leftover_notifications
                .iter()
                .any(|leftover| leftover.job_index_by_call.contains_key(id))
        };
        let earlier =
            self.pending_calls.iter().filter(|(_, call)| call.transition_job_index.is_none());
        let earlier =
            earlier.filter(|(id, call)| !call.is_clone_notification() || belongs_to_leftover(*id));
        let earlier = earlier.flat_map(|(_, call)| {
            let target =
                call.operation.iter().map(|op| (&op.resource_id, call.executing_node.as_deref()));
            let affected = target.chain(call.resources_ordered_after.iter().map(|rsc| (rsc, None)));
            affected.map(|(rsc, node)| {
                BusyResourceFamily::for_resource(&self.resource_families, rsc, node)
            })
        });
        earlier
            .chain(
                self.ticket_releases.iter().flat_map(ActiveTicketReleases::busy_resource_families),
            )
            .collect()
    }

    /// Builds the graph of a new plan, and blocks each job that may depend on unfinished work of a
    /// release or an earlier plan.
    pub(super) fn build_graph_blocking_busy_resources(&mut self, jobs: Vec<Job>) -> JobGraph {
        self.blocked_resource_families = self.busy_resource_families();
        if self.blocked_resource_families.is_empty() {
            return JobGraph::new(jobs, None);
        }
        let busy: BTreeSet<FamilyId> =
            self.blocked_resource_families.iter().map(|busy| busy.family).collect();
        // If a job runs on a remote node whose connection resource is busy, the job's whole family
        // is blocked. Otherwise a resource that moves there could be stopped without being started.
        let planned =
            jobs.iter().filter_map(|job| BusyResourceFamily::for_job(&self.resource_families, job));
        let behind = planned
            .filter(|job| job.family.is_some() && busy.contains(&job.remote_connection_family));
        let mut held: BTreeSet<FamilyId> = behind.map(|job| job.family).collect();
        held.extend(
            self.blocked_resource_families
                .iter()
                .flat_map(|busy| [busy.family, busy.remote_connection_family]),
        );
        let mut graph = JobGraph::new(jobs, None);
        graph.block_jobs(|job| {
            let family =
                job.resource.as_ref().and_then(|rsc| self.resource_families.family_of(rsc));
            !matches!(job.kind, JobKind::Pseudo | JobKind::Fence { .. })
                && (family.is_none() || held.contains(&None) || held.contains(&family))
        });
        graph
    }
}
