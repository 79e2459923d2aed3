//! Tracks the dependencies between a plan's jobs, and which jobs are ready to start.

use std::collections::BTreeSet;

use tierce_scheduler::{Job, JobKind};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JobState {
    Waiting,
    /// The job never starts in this graph.
    Blocked,
    Running,
    Done,
}

/// The execution state of a plan's jobs. All vectors are indexed by the job's position in `jobs`.
#[derive(Debug, Clone, Default)]
pub(crate) struct JobGraph {
    jobs: Vec<Job>,
    job_states: Vec<JobState>,
    unmet_prerequisite_counts: Vec<usize>,
    /// The direct dependents of each job. A job's list is cleared when it is done.
    dependents_by_job: Vec<Vec<usize>>,
    /// The waiting jobs whose prerequisites are all done, sorted by descending priority and then by
    /// index.
    ready_by_priority: BTreeSet<(std::cmp::Reverse<i32>, usize)>,
    unfinished_job_count: usize,
}

impl JobGraph {
    /// If `subset` is given, only the jobs with those indices run. All others count as done, so
    /// dependencies on them are ignored.
    pub(crate) fn new(jobs: Vec<Job>, subset: Option<&BTreeSet<usize>>) -> Self {
        let is_included = |index: &usize| subset.is_none_or(|subset| subset.contains(index));
        let mut graph = Self {
            job_states: (0..jobs.len())
                .map(|index| if is_included(&index) { JobState::Waiting } else { JobState::Done })
                .collect(),
            unmet_prerequisite_counts: vec![0; jobs.len()],
            dependents_by_job: vec![Vec::new(); jobs.len()],
            ready_by_priority: BTreeSet::new(),
            unfinished_job_count: (0..jobs.len()).filter(is_included).count(),
            jobs,
        };
        for index in (0..graph.jobs.len()).filter(is_included) {
            for prerequisite in graph.jobs[index].prerequisites.iter().filter(|b| is_included(b)) {
                graph.unmet_prerequisite_counts[index] += 1;
                graph.dependents_by_job[*prerequisite].push(index);
            }
            if graph.unmet_prerequisite_counts[index] == 0 {
                graph.ready_by_priority.insert(graph.priority_key(index));
            }
        }
        graph
    }

    fn priority_key(&self, index: usize) -> (std::cmp::Reverse<i32>, usize) {
        (std::cmp::Reverse(self.jobs[index].priority), index)
    }

    pub(crate) fn job(&self, index: usize) -> &Job {
        &self.jobs[index]
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.unfinished_job_count == 0
    }

    pub(crate) fn is_job_done(&self, index: usize) -> bool {
        self.job_states[index] == JobState::Done
    }

    /// Yields job indices, highest priority first.
    pub(crate) fn ready_job_indices(&self) -> impl Iterator<Item = usize> + '_ {
        self.ready_by_priority.iter().map(|(_, index)| *index)
    }

    /// True if a matching job has yet to be dispatched. Ignores blocked jobs and pseudo jobs.
    pub(crate) fn has_waiting_job(&self, predicate: impl Fn(&Job) -> bool) -> bool {
        let is_waiting = |(job, state): (&Job, &JobState)| {
            *state == JobState::Waiting && !matches!(job.kind, JobKind::Pseudo) && predicate(job)
        };
        self.jobs.iter().zip(&self.job_states).any(is_waiting)
    }

    pub(crate) fn transitive_dependents(&self, index: usize) -> impl Iterator<Item = &Job> {
        let (mut found, mut stack) = (BTreeSet::new(), vec![index]);
        while let Some(index) = stack.pop() {
            stack.extend(
                self.dependents_by_job[index].iter().filter(|dependent| found.insert(**dependent)),
            );
        }
        found.into_iter().map(|index| &self.jobs[index])
    }

    /// Prevents the matching waiting jobs from ever starting, and thereby their dependents too.
    pub(crate) fn block_jobs(&mut self, predicate: impl Fn(&Job) -> bool) {
        for index in 0..self.jobs.len() {
            if self.job_states[index] == JobState::Waiting && predicate(&self.jobs[index]) {
                self.job_states[index] = JobState::Blocked;
                self.unmet_prerequisite_counts[index] += 1;
                let rank = self.priority_key(index);
                self.ready_by_priority.remove(&rank);
            }
        }
    }

    pub(crate) fn mark_running(&mut self, index: usize) {
        assert_eq!(
            (self.job_states[index], self.unmet_prerequisite_counts[index]),
            (JobState::Waiting, 0),
            "in-order"
        );
        self.job_states[index] = JobState::Running;
        let rank = self.priority_key(index);
        self.ready_by_priority.remove(&rank);
    }

    /// Unblocks the job's dependents. Does nothing if the job is already done.
    pub(crate) fn mark_done(&mut self, index: usize) {
        if std::mem::replace(&mut self.job_states[index], JobState::Done) == JobState::Done {
            return;
        }
        let rank = self.priority_key(index);
        self.ready_by_priority.remove(&rank);
        self.unfinished_job_count -= 1;
        for dependent in std::mem::take(&mut self.dependents_by_job[index]) {
            self.unmet_prerequisite_counts[dependent] -= 1;
            if self.unmet_prerequisite_counts[dependent] == 0 {
                self.ready_by_priority.insert(self.priority_key(dependent));
            }
        }
    }

    /// Completes the ready jobs that exist only for ordering and match `predicate`.
    pub(crate) fn complete_pseudo_jobs(&mut self, predicate: impl Fn(&Job) -> bool) {
        let is_pseudo = |job: &Job| matches!(job.kind, JobKind::Pseudo) && predicate(job);
        let next_pseudo =
            |graph: &Self| graph.ready_job_indices().find(|index| is_pseudo(&graph.jobs[*index]));
        while let Some(index) = next_pseudo(self) {
            self.mark_done(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job_with_prerequisites(after: &[usize], priority: i32) -> Job {
        let kind = JobKind::Shutdown;
        let description = String::new();
        Job {
            prerequisites: after.to_vec(),
            description,
            node: None,
            resource: None,
            priority,
            kind,
        }
    }

    #[test]
    fn jobs_become_ready_after_prerequisites_in_priority_order() {
        let jobs = vec![
            job_with_prerequisites(&[], 0),
            job_with_prerequisites(&[], 5),
            job_with_prerequisites(&[0, 1], 9),
        ];
        let mut graph = JobGraph::new(jobs, None);
        assert_eq!(graph.ready_job_indices().collect::<Vec<_>>(), [1, 0]);
        graph.mark_running(1);
        graph.mark_done(1);
        graph.mark_running(0);
        assert_eq!(graph.ready_job_indices().count(), 0);
        graph.mark_done(0);
        assert_eq!(graph.ready_job_indices().collect::<Vec<_>>(), [2]);
        assert!(!graph.is_complete());
        graph.mark_running(2);
        graph.mark_done(2);
        assert!(graph.is_complete());
    }

    #[test]
    fn subset_ignores_prerequisites_outside_it() {
        let jobs = vec![
            job_with_prerequisites(&[], 0),
            job_with_prerequisites(&[0], 0),
            job_with_prerequisites(&[1], 0),
        ];
        let mut graph = JobGraph::new(jobs, Some(&BTreeSet::from([1, 2])));
        assert_eq!(graph.ready_job_indices().collect::<Vec<_>>(), [1]);
        graph.mark_running(1);
        graph.mark_done(1);
        graph.mark_running(2);
        graph.mark_done(2);
        assert!(graph.is_complete());
    }
}
