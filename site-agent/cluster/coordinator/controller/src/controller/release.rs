//! Stops the resources of lost tickets. These *releases* have their own job graph, so they do not
//! wait for unrelated work.
//!
//! Regular transitions run in parallel. They leave out the *families* of the resources being
//! released, which are the groups of resources that can affect each other.

use std::collections::BTreeSet;
use std::time::Duration;

use tierce_scheduler::{Job, JobKind, ReleasePlan, RemainingResource, Task};

use super::slow_operations::BusyResourceFamily;
use super::{CallId, Controller, ControllerEvent, Effect, PendingCall};
use crate::graph::JobGraph;
use crate::limits::SLOW_OPERATION_THRESHOLD;

#[derive(Debug)]
pub(super) struct ActiveTicketReleases {
    pub(super) graph: JobGraph,
    unfinished_releases: Vec<TicketRelease>,
    /// Regular planning waits for the releases' operations at most until this time, so that running
    /// the scheduler does not delay a quick release.
    blocks_planning_until: Duration,
}

#[derive(Debug)]
struct TicketRelease {
    ticket: String,
    job_indices: Vec<usize>,
    unstoppable_resources: Vec<RemainingResource>,
    busy_resource_families: BTreeSet<BusyResourceFamily>,
}

impl ActiveTicketReleases {
    pub(super) fn busy_resource_families(&self) -> impl Iterator<Item = BusyResourceFamily> {
        self.unfinished_releases.iter().flat_map(|release| &release.busy_resource_families).copied()
    }
}

impl Controller {
    pub(super) fn start_ticket_releases(
        &mut self,
        now: Duration,
        jobs: Vec<Job>,
        releases: Vec<(String, ReleasePlan)>,
    ) {
        let entry = |(ticket, release): (String, ReleasePlan)| {
            let steps: Vec<usize> = release.step_numbers.iter().map(|number| number - 1).collect();
            let busy = steps.iter().filter_map(|index| {
                BusyResourceFamily::for_job(&self.resource_families, &jobs[*index])
            });
            TicketRelease {
                ticket,
                busy_resource_families: busy.collect(),
                job_indices: steps,
                unstoppable_resources: release.remaining_resources,
            }
        };
        let tickets: Vec<TicketRelease> = releases.into_iter().map(entry).collect();
        let steps = tickets.iter().flat_map(|entry| &entry.job_indices).copied().collect();
        let graph = JobGraph::new(jobs, Some(&steps));
        let releases = ActiveTicketReleases {
            graph,
            unfinished_releases: tickets,
            blocks_planning_until: now + SLOW_OPERATION_THRESHOLD,
        };
        self.cancel_leftover_notifications(
            &releases.busy_resource_families().map(|busy| busy.family).collect(),
        );
        self.ticket_releases = Some(releases);
    }

    /// Dispatches the jobs that are ready, and reports each ticket whose jobs have finished or are
    /// stuck.
    pub(super) fn advance_ticket_releases(&mut self, now: Duration) {
        let Some(mut releases) = self.ticket_releases.take() else { return };
        while self.dispatch_release_jobs(now, &mut releases) {}
        let stuck = self
            .pending_calls
            .values()
            .all(|call| call.ticket_release_job_index.is_none() && !call.blocks_ticket_release);
        let done = |release: &TicketRelease| {
            release.job_indices.iter().rev().all(|index| releases.graph.is_job_done(*index))
        };
        for release in releases.unfinished_releases.extract_if(.., |release| stuck || done(release))
        {
            self.lost_tickets.remove(&release.ticket);
            let event = if release.unstoppable_resources.is_empty() && done(&release) {
                ControllerEvent::TicketReleased { ticket: release.ticket }
            } else {
                ControllerEvent::ReleaseFailed {
                    ticket: release.ticket,
                    still_active: release.unstoppable_resources,
                }
            };
            self.pending_effects.push_back(Effect::Notify(event));
            // A release only stops the ticket's resources. Anything else that follows from the loss
            // needs a regular plan.
            self.invalidate_transition_plan("a ticket was lost".to_owned());
        }
        if !releases.unfinished_releases.is_empty() {
            self.ticket_releases = Some(releases);
        }
    }

    /// Dispatches the release jobs that are ready, regardless of the concurrency limits. Returns
    /// true if one completed immediately, in which case more may be ready.
    fn dispatch_release_jobs(
        &mut self,
        now: Duration,
        releases: &mut ActiveTicketReleases,
    ) -> bool {
        let graph = &mut releases.graph;
        graph.complete_pseudo_jobs(|_| true);
        self.link_pending_fencings_to_jobs(graph, |call| &mut call.ticket_release_job_index);
        let ready: Vec<usize> = graph.ready_job_indices().collect();
        for &index in &ready {
            let job = graph.job(index).clone();
            if self.resolve_conflict_with_running_operation(index, &job, graph) {
                continue;
            }
            if let (JobKind::Fence { .. }, Some(node)) = (&job.kind, &job.node)
                && (self.pending_calls.values().any(|c| c.powers_off(node))
                    || !self.may_fence(node))
            {
                continue;
            }
            graph.mark_running(index);
            if self.dispatch_job(now, None, &job) {
                graph.mark_done(index);
            } else if let Some(call) = self.pending_calls.get_mut(&CallId(self.last_call_id)) {
                call.ticket_release_job_index = Some(index);
                call.counts_as_slow_at =
                    Some(releases.blocks_planning_until).filter(|slow_at| now < *slow_at);
            }
        }
        ready.iter().any(|index| graph.is_job_done(*index))
    }

    /// Returns true if the job must not be dispatched, because another operation of its resource is
    /// running on that node.
    ///
    /// If that operation does the same as the job, its result counts for the job. If the job is a
    /// notification and a stop or demotion is already running, the job is skipped. Otherwise the
    /// job waits for the operation, and interrupts it unless it is a stop.
    fn resolve_conflict_with_running_operation(
        &mut self,
        index: usize,
        job: &Job,
        graph: &mut JobGraph,
    ) -> bool {
        let JobKind::Operation(operation) = &job.kind else { return false };
        let record = &operation.record;
        let same_resource = |call: &PendingCall| {
            call.executing_node.as_ref() == Some(&record.node)
                && call.operation.as_ref().is_some_and(|op| op.resource_id == record.rsc)
        };
        let Some((id, call)) = self.pending_calls.iter_mut().find(|(_, call)| same_resource(call))
        else {
            return false;
        };
        let task = call.operation.as_ref().map(|op| op.task);
        if record.task == Task::Notify && matches!(task, Some(Task::Stop | Task::Demote)) {
            // The stop or demotion is already running, so an earlier plan has sent the notification
            // that precedes it. Skip the job, because interrupting a stop would get the node
            // fenced.
            graph.mark_done(index);
        } else if task == Some(record.task) && !call.is_recurring {
            if call.ticket_release_job_index.is_none() {
                call.ticket_release_job_index = Some(index);
                graph.mark_running(index);
            }
        } else if !call.blocks_ticket_release {
            call.blocks_ticket_release = true;
            // A stop is never interrupted, because its failure would get the node fenced. A running
            // stop gets here if the guard or a cleanup has erased the resource's history, so that
            // the release plans a probe of the resource.
            if task != Some(Task::Stop) {
                let (call, node) = (*id, record.node.clone());
                self.pending_effects.push_back(Effect::Interrupt { call, node });
            }
        }
        true
    }
}
