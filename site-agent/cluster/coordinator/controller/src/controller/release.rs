//! The releases of lost tickets. They have a graph of their own, which waits for no other work.
//!
//! Regular plans run beside it and leave its families alone, as they do for a slow operation.

use std::collections::BTreeSet;
use std::time::Duration;

use tierce_scheduler::{Job, Release, Remains, Task, Work};

use super::slow::Busy;
use super::{Call, CallId, Controller, Effect, Told};
use crate::graph::Graph;
use crate::limits::SLOW;

/// The releases under way.
#[derive(Debug)]
pub(super) struct Releases {
    pub(super) graph: Graph,
    tickets: Vec<Lost>,
    /// Regular plans wait until then, so that planning takes no time from a quick release.
    slow_at: Duration,
}

/// A ticket whose release is not over.
#[derive(Debug)]
struct Lost {
    ticket: String,
    steps: Vec<usize>,
    remains: Vec<Remains>,
    busy: BTreeSet<Busy>,
}

impl Releases {
    pub(super) fn busy(&self) -> impl Iterator<Item = Busy> {
        self.tickets.iter().flat_map(|lost| &lost.busy).copied()
    }
}

impl Controller {
    pub(super) fn begin_releases(
        &mut self,
        now: Duration,
        jobs: Vec<Job>,
        releases: Vec<(String, Release)>,
    ) {
        let lost = |(ticket, release): (String, Release)| {
            let steps: Vec<usize> = release.steps.iter().map(|number| number - 1).collect();
            let busy = steps.iter().filter_map(|at| Busy::of_job(&self.families, &jobs[*at]));
            Lost { ticket, busy: busy.collect(), steps, remains: release.remains }
        };
        let tickets: Vec<Lost> = releases.into_iter().map(lost).collect();
        let steps = tickets.iter().flat_map(|lost| &lost.steps).copied().collect();
        let graph = Graph::new(jobs, Some(&steps));
        let releases = Releases { graph, tickets, slow_at: now + SLOW };
        self.cut_tails(&releases.busy().map(|busy| busy.family).collect());
        self.releases = Some(releases);
    }

    /// Begins the steps that are ready, and reports each ticket whose own steps are over.
    pub(super) fn follow_releases(&mut self, now: Duration) {
        let Some(mut releases) = self.releases.take() else { return };
        while self.begin_steps(now, &mut releases) {}
        let stuck = self.calls.values().all(|call| call.step.is_none() && !call.is_awaited);
        let done = |lost: &Lost| lost.steps.iter().rev().all(|at| releases.graph.has_done(*at));
        for lost in releases.tickets.extract_if(.., |lost| stuck || done(lost)) {
            self.lost.remove(&lost.ticket);
            let told = if lost.remains.is_empty() && done(&lost) {
                Told::Released { ticket: lost.ticket }
            } else {
                Told::Remains { ticket: lost.ticket, remains: lost.remains }
            };
            self.effects.push_back(Effect::Tell(told));
            // The other consequences of the loss are not part of the release, and wait for a plan.
            self.outdated("a ticket was lost".to_owned());
        }
        if !releases.tickets.is_empty() {
            self.releases = Some(releases);
        }
    }

    /// Steps ignore the limits. Returns whether one completed at once, so that more may be ready.
    fn begin_steps(&mut self, now: Duration, releases: &mut Releases) -> bool {
        let graph = &mut releases.graph;
        graph.settle(|_| true);
        self.take_fencings_over(graph, |call| &mut call.step);
        let ready: Vec<usize> = graph.ready().collect();
        for &at in &ready {
            let job = graph.job(at).clone();
            if self.in_the_way(at, &job, graph) {
                continue;
            }
            if let (Work::Fence { .. }, Some(node)) = (&job.work, &job.node)
                && (self.calls.values().any(|c| c.ends_node(node)) || !self.may_fence(node))
            {
                continue;
            }
            graph.begin(at);
            if self.order(now, None, &job) {
                graph.done(at);
            } else if let Some(call) = self.calls.get_mut(&CallId(self.last_call)) {
                call.step = Some(at);
                call.slow_at = Some(releases.slow_at).filter(|at| now < *at);
            }
        }
        ready.iter().any(|at| graph.has_done(*at))
    }

    /// Whether another operation of the job's resource is running on that node. If it is the same
    /// operation, the job adopts it. It waits for a stop, and interrupts any other.
    fn in_the_way(&mut self, at: usize, job: &Job, graph: &mut Graph) -> bool {
        let Work::Operation(operation) = &job.work else { return false };
        let record = &operation.record;
        let same = |call: &Call| {
            call.node.as_ref() == Some(&record.node)
                && call.subject.as_ref().is_some_and(|(rsc, _)| *rsc == record.rsc)
        };
        let Some((id, call)) = self.calls.iter_mut().find(|(_, call)| same(call)) else {
            return false;
        };
        let task = call.subject.as_ref().map(|(_, task)| *task);
        if record.task == Task::Notify && matches!(task, Some(Task::Stop | Task::Demote)) {
            graph.done(at); // an earlier plan has announced it; an interrupted stop costs the node
        } else if task == Some(record.task) && !call.recurs {
            if call.step.is_none() {
                call.step = Some(at);
                graph.begin(at);
            }
        } else if !call.is_awaited {
            call.is_awaited = true;
            // A probe meets a stop if the guard or a cleanup has erased the resource's history.
            if task != Some(Task::Stop) {
                let (call, node) = (*id, record.node.clone());
                self.effects.push_back(Effect::Interrupt { call, node });
            }
        }
        true
    }
}
