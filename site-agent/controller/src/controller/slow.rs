//! Slow operations of an outdated plan: the next plan runs beside them.
//!
//! That plan cannot know how they end. So it leaves their families alone, and another plan follows
//! when a family has come to rest.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tierce_cib::values::INFINITY;
use tierce_scheduler::{Job, Work};

use super::{CallId, Controller};
use crate::families::Family;
use crate::graph::Graph;

/// What is left of an outdated plan: the notifications that follow its slow operations.
#[derive(Debug)]
pub(super) struct Tail {
    graph: Graph,
    /// Its orders under way, and their jobs.
    calls: BTreeMap<CallId, usize>,
    pub(super) gone: BTreeSet<String>,
}

impl Tail {
    pub(super) fn succeeded(&mut self, call: CallId) {
        if let Some(at) = self.calls.remove(&call) {
            self.graph.done(at);
        }
    }
}

/// Whether a job is due even if its plan is outdated.
pub(super) fn is_owed(job: &Job, gone: &BTreeSet<String>) -> bool {
    job.priority >= INFINITY && job.node.as_ref().is_none_or(|node| !gone.contains(node))
}

impl Controller {
    /// Ends an outdated graph, but for the notifications that it owes.
    pub(super) fn keep_tail(&mut self, graph: Graph) {
        let operations = self.calls.iter().filter(|(_, call)| call.subject.is_some());
        let calls: BTreeMap<_, _> =
            operations.filter_map(|(id, call)| Some((*id, call.job?))).collect();
        if !calls.is_empty() && graph.has_waiting(|job| is_owed(job, &self.gone)) {
            self.tails.push(Tail { graph, calls, gone: self.gone.clone() });
        }
        self.leave_behind();
    }

    /// Sends the notifications that are due, and asks for a plan when a family has come to rest.
    pub(super) fn follow_slow(&mut self, now: Duration) {
        if !self.lost.is_empty() {
            self.tails.clear(); // they would stand in the way of the release
        }
        for Tail { mut graph, mut calls, gone } in std::mem::take(&mut self.tails) {
            let owed = |job: &Job| is_owed(job, &gone);
            loop {
                graph.settle(owed);
                let may = |at: &usize| owed(graph.job(*at)) && self.may_begin(graph.job(*at));
                let Some(at) = graph.ready().find(may) else { break };
                graph.begin(at);
                if self.order(now, None, graph.job(at)) {
                    graph.done(at);
                } else {
                    calls.insert(CallId(self.last_call), at);
                }
            }
            calls.retain(|id, _| self.calls.contains_key(id));
            let queued = !self.calls.is_empty() && graph.ready().any(|at| owed(graph.job(at)));
            if queued || !calls.is_empty() && graph.has_waiting(owed) {
                self.tails.push(Tail { graph, calls, gone });
            }
        }
        if !self.held.is_empty() && !self.held.is_subset(&self.busy()) {
            self.held.clear();
            self.outdated("a slow operation has ended".to_owned());
        }
    }

    /// The families in which an earlier plan is still at work.
    fn busy(&self) -> BTreeSet<Family> {
        let in_tail = |id| self.tails.iter().any(|tail| tail.calls.contains_key(id));
        let earlier = self.calls.iter().filter(|(_, call)| call.job.is_none());
        let earlier = earlier.filter(|(id, call)| !call.only_tells() || in_tail(*id));
        let subjects = earlier.filter_map(|(_, call)| call.subject.as_ref());
        subjects.map(|(rsc, _)| self.families.family(rsc)).collect()
    }

    /// Holds back the jobs of a new plan that depend on how a slow operation ends.
    pub(super) fn hold_back(&mut self, graph: &mut Graph) {
        self.held = self.busy();
        if self.held.is_empty() {
            return;
        }
        graph.hold(|job| {
            let family = job.resource.as_ref().and_then(|rsc| self.families.family(rsc));
            !matches!(job.work, Work::Nothing | Work::Fence { .. })
                && (family.is_none() || self.held.contains(&None) || self.held.contains(&family))
        });
    }
}
