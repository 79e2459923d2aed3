//! Executes the scheduler's plans (transitions) one at a time, and stops the resources of lost
//! tickets in parallel to them.

mod event;
mod release;
mod slow_operations;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tierce_scheduler::history::StatusChange;
use tierce_scheduler::{Job, JobKind, Operation, ReleasePlan, ResourceFamilies, Task};

use crate::graph::JobGraph;
use crate::limits::{Limits, NODE_SHUTDOWN_TIMEOUT, SLOW_OPERATION_THRESHOLD};
pub use event::ControllerEvent;
use release::ActiveTicketReleases;
use slow_operations::{BusyResourceFamily, LeftoverNotifications, survives_replan};

/// Matches a dispatched command to its result. Never reused, even by a later coordinator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(pub u64);

#[derive(Debug)]
pub enum Input {
    /// The cluster changed for a reason other than this controller's commands, which invalidates
    /// the current plan.
    ClusterChanged {
        reason: String,
    },
    /// A ticket is lost. The resources under it are stopped at once.
    TicketLost {
        ticket: String,
    },
    /// The response to `Effect::RequestPlan`.
    Planned(TransitionPlan),
    /// A dispatched command has ended. For an operation, the driver must write the result to the
    /// CIB first, so that the next plan sees it.
    CallFinished {
        call: CallId,
        /// True if the result is the one that the plan expected.
        succeeded: bool,
    },
    /// The node has left the ring. Its pending calls are dropped, because it will never respond to
    /// them.
    NodeLost {
        node: String,
    },
    /// The node is back in the ring. Pending fencings of it are discarded, because their proof may
    /// concern its previous boot and would say nothing about what it runs now.
    NodeRejoined {
        node: String,
    },
    Tick,
}

/// The scheduler's output, plus the coordinator's restrictions on fencing.
#[derive(Debug, Default)]
pub struct TransitionPlan {
    pub jobs: Vec<Job>,
    /// One entry for each lost ticket in the plan request, by ticket name.
    pub ticket_releases: Vec<(String, ReleasePlan)>,
    pub limits: Limits,
    /// Forces a new plan after this time even without a change, for date-based rules.
    pub replan_after: Option<Duration>,
    /// These nodes are not fenced even if the plan says so. The jobs that depend on such a fencing
    /// stay blocked.
    pub nodes_exempt_from_fencing: BTreeSet<String>,
    /// Groups the resources that can affect each other.
    pub resource_families: ResourceFamilies,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Run the scheduler on the current CIB, and respond with `Input::Planned`.
    RequestPlan {
        /// For each of these tickets, the plan must include a `ReleasePlan` that stops the ticket's
        /// resources.
        lost_tickets: Vec<String>,
        reason: String,
    },
    /// Run the operation on `node`, and respond with `Input::CallFinished`.
    Execute {
        call: CallId,
        node: String,
        operation: Box<Operation>,
    },
    CancelRecurring {
        call: CallId,
        node: String,
        /// The resource's id in the operation history.
        rsc: String,
        task: String,
        interval_ms: u64,
    },
    /// Kill the processes of a running operation, because it blocks the release of a ticket. The
    /// driver then reports the call as failed.
    Interrupt {
        call: CallId,
        node: String,
    },
    Fence {
        call: CallId,
        node: String,
        /// `off`, `reboot`, or `on` for unfencing.
        action: String,
    },
    /// Permits a node that is shutting down to leave the ring.
    Leave {
        call: CallId,
        node: String,
    },
    WriteStatus(StatusChange),
    Notify(ControllerEvent),
}

#[derive(Debug)]
enum TransitionPhase {
    Idle,
    Planning,
    Executing(JobGraph),
}

#[derive(Debug)]
struct PendingOperation {
    resource_id: String,
    task: Task,
}

#[derive(Debug)]
struct PendingFencing {
    target_node: String,
    /// `off`, `reboot`, or `on` for unfencing.
    action: String,
    device_digests: String,
}

impl PendingFencing {
    fn cuts_power(&self) -> bool {
        self.action != "on"
    }
}

/// A fencing whose target has rejoined. Its result proves nothing, but it may still cut the power.
#[derive(Debug)]
struct StaleFencing {
    target_node: String,
    expires_at: Duration,
}

/// A dispatched command whose result has not arrived.
#[derive(Debug)]
struct PendingCall {
    /// An index into the running transition's graph. `None` if the call is not part of that graph.
    transition_job_index: Option<usize>,
    /// An index into the graph that stops the resources of lost tickets. `None` if the call is not
    /// part of that graph.
    ticket_release_job_index: Option<usize>,
    /// The resources whose jobs had to wait for this call when its plan was abandoned. Later plans
    /// may lack that ordering, but must still wait.
    ///
    /// One resource stands for its whole family (a group of resources that can affect each other).
    /// The call's own family is left out.
    resources_ordered_after: BTreeSet<String>,
    /// The call counts against this ticket's share of the concurrency limits.
    resource_family_ticket: Option<String>,
    /// `None` for a fencing, because the controller does not choose the node that executes it.
    executing_node: Option<String>,
    operation: Option<PendingOperation>,
    /// True for a recurring monitor. A probe has the same task, so this flag keeps a ticket release
    /// from using the monitor's result for a planned probe. The monitor succeeds if the resource
    /// runs, but the probe succeeds if it is stopped.
    is_recurring: bool,
    description: String,
    fencing: Option<PendingFencing>,
    response_deadline: Duration,
    /// From this time on, a new plan no longer waits for the operation. `None` once it has passed.
    counts_as_slow_at: Option<Duration>,
    /// True if a job of a lost ticket's release waits for this call, because both act on the same
    /// resource on the same node.
    blocks_ticket_release: bool,
}

impl PendingCall {
    /// Returns true for a clone notification. Planning never waits for one, because it can take
    /// long and its result does not affect any plan.
    fn is_clone_notification(&self) -> bool {
        self.operation.as_ref().is_some_and(|op| op.task == Task::Notify)
    }

    fn powers_off(&self, node: &str) -> bool {
        self.fencing
            .as_ref()
            .is_some_and(|fencing| fencing.target_node == node && fencing.cuts_power())
    }

    /// Returns true if the next plan must wait for this call. It does not wait for notifications,
    /// slow operations, or fencings, whose devices may take minutes to fail.
    fn blocks_planning(&self) -> bool {
        let is_fencing = self.fencing.as_ref().is_some_and(PendingFencing::cuts_power);
        let is_slow = self.operation.is_some() && self.counts_as_slow_at.is_none();
        !self.is_clone_notification() && !is_fencing && !is_slow
    }
}

/// A sans-I/O state machine. Call `step` for each input, then drain `poll_effect`.
#[derive(Debug)]
pub struct Controller {
    phase: TransitionPhase,
    limits: Limits,
    pending_calls: BTreeMap<CallId, PendingCall>,
    stale_fencings: BTreeMap<CallId, StaleFencing>,
    last_call_id: u64,
    /// `Some` if the current plan is outdated. Only the first reason is kept.
    replan_reason: Option<String>,
    /// The lost tickets for which neither `TicketReleased` nor `ReleaseFailed` has been emitted
    /// yet.
    lost_tickets: BTreeSet<String>,
    ticket_releases: Option<ActiveTicketReleases>,
    /// Set if the lost tickets need a new release plan. That plan is requested at once, and any
    /// running transition is abandoned for it.
    needs_ticket_release_plan: bool,
    /// Nodes lost since the current plan was computed. Their remaining notifications are skipped.
    nodes_lost_since_plan: BTreeSet<String>,
    nodes_exempt_from_fencing: BTreeSet<String>,
    replan_at: Option<Duration>,
    /// Failed attempts by target node. `Input::ClusterChanged` and the recheck timer reset them.
    fencing_failures_by_node: BTreeMap<String, u32>,
    resource_families: ResourceFamilies,
    /// The running plan skips these groups of related resources, because earlier work on them is
    /// still in progress.
    blocked_resource_families: BTreeSet<BusyResourceFamily>,
    leftover_notifications: Vec<LeftoverNotifications>,
    pending_effects: VecDeque<Effect>,
}

impl Controller {
    /// Creates a controller whose first `step` requests a plan. Call ids start after
    /// `last_call_id`, which must not be below any id of an earlier controller. `lost_tickets` are
    /// the lost tickets whose release has not been reported yet.
    pub fn new(last_call_id: u64, lost_tickets: BTreeSet<String>) -> Self {
        Self {
            phase: TransitionPhase::Idle,
            limits: Limits::default(),
            pending_calls: BTreeMap::new(),
            stale_fencings: BTreeMap::new(),
            last_call_id,
            replan_reason: Some("controller started".to_owned()),
            ticket_releases: None,
            needs_ticket_release_plan: !lost_tickets.is_empty(),
            lost_tickets,
            nodes_lost_since_plan: BTreeSet::new(),
            nodes_exempt_from_fencing: BTreeSet::new(),
            replan_at: None,
            fencing_failures_by_node: BTreeMap::new(),
            resource_families: ResourceFamilies::default(),
            blocked_resource_families: BTreeSet::new(),
            leftover_notifications: Vec::new(),
            pending_effects: VecDeque::new(),
        }
    }

    /// `now` is monotonic time since any fixed origin.
    pub fn step(&mut self, now: Duration, input: Input) {
        match input {
            Input::ClusterChanged { reason } => {
                self.fencing_failures_by_node.clear();
                self.invalidate_all_plans(reason);
            }
            Input::TicketLost { ticket } => {
                self.lost_tickets.insert(ticket.clone());
                self.invalidate_all_plans(format!("{ticket} is lost"));
            }
            Input::Planned(plan) => self.start_plan(now, plan),
            Input::CallFinished { call, succeeded } => {
                if let Some(fencing) = self.stale_fencings.get_mut(&call) {
                    // The ring needs this long to notice that the node has just lost its power.
                    fencing.expires_at =
                        now + Duration::from_millis(self.limits.max_ring_stall_ms.into());
                }
                self.handle_call_finished(call, succeeded);
            }
            Input::NodeLost { node } => self.handle_node_lost(&node),
            Input::NodeRejoined { node } => self.handle_node_rejoined(&node),
            Input::Tick => {}
        }
        self.handle_timeouts(now);
        self.advance_ticket_releases(now);
        self.send_leftover_notifications(now);
        self.advance_transition_phase(now);
    }

    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.pending_effects.pop_front()
    }

    /// When to call [`Self::step`] at the latest.
    pub fn poll_deadline(&self) -> Option<Duration> {
        let next = |call: &PendingCall| {
            call.counts_as_slow_at
                .filter(|_| self.replan_reason.is_some())
                .unwrap_or(call.response_deadline)
        };
        let expiries = self.stale_fencings.values().map(|fencing| fencing.expires_at);
        self.pending_calls.values().map(next).chain(expiries).chain(self.replan_at).min()
    }

    /// The nodes that have rejoined during their fencing. A plan must treat them as in standby.
    pub fn nodes_with_stale_fencing(&self) -> impl Iterator<Item = &str> {
        self.stale_fencings.values().map(|fencing| fencing.target_node.as_str())
    }

    /// True if no call is pending and no plan is running or needed.
    pub fn is_idle(&self) -> bool {
        matches!(self.phase, TransitionPhase::Idle)
            && self.replan_reason.is_none()
            && self.pending_calls.is_empty()
            && self.stale_fencings.is_empty()
    }

    fn invalidate_transition_plan(&mut self, reason: String) {
        self.replan_reason.get_or_insert(reason);
    }

    /// Invalidates the plan that stops the resources of lost tickets, as well as the plan of the
    /// regular transition.
    fn invalidate_all_plans(&mut self, reason: String) {
        self.invalidate_transition_plan(reason);
        self.ticket_releases = None;
        self.needs_ticket_release_plan = !self.lost_tickets.is_empty();
        self.pending_calls.values_mut().for_each(|call| call.ticket_release_job_index = None);
    }

    fn start_plan(&mut self, now: Duration, plan: TransitionPlan) {
        if !matches!(self.phase, TransitionPhase::Planning) {
            return;
        }
        self.limits = plan.limits;
        self.nodes_exempt_from_fencing = plan.nodes_exempt_from_fencing;
        self.resource_families = plan.resource_families;
        self.nodes_lost_since_plan.clear();
        self.replan_at = plan.replan_after.map(|after| now + after);
        if plan.ticket_releases.is_empty() {
            self.phase =
                TransitionPhase::Executing(self.build_graph_blocking_busy_resources(plan.jobs));
            return;
        }
        self.phase = TransitionPhase::Idle;
        self.invalidate_transition_plan("a ticket was lost".to_owned());
        if !self.needs_ticket_release_plan {
            self.start_ticket_releases(now, plan.jobs, plan.ticket_releases);
        }
    }

    fn handle_call_finished(&mut self, id: CallId, succeeded: bool) {
        let Some(call) = self.pending_calls.remove(&id) else { return };
        if let Some(fencing) = &call.fencing {
            self.handle_fencing_result(fencing, succeeded);
        }
        if !succeeded {
            let reason = format!("{} did not end as planned", call.description);
            let is_transition_only = call.transition_job_index.is_some()
                && call.ticket_release_job_index.is_none()
                && call.fencing.is_none();
            return if is_transition_only {
                self.invalidate_transition_plan(reason);
            } else {
                self.invalidate_all_plans(reason);
            };
        }
        for leftover in &mut self.leftover_notifications {
            leftover.complete_call(id);
        }
        if let (Some(index), TransitionPhase::Executing(graph)) =
            (call.transition_job_index, &mut self.phase)
        {
            graph.mark_done(index);
        }
        let Some(releases) = &mut self.ticket_releases else { return };
        if let Some(index) = call.ticket_release_job_index {
            releases.graph.mark_done(index);
        }
        // While a release and a transition run side by side, a finished fencing invalidates
        // whichever plan did not include it. That plan would repeat the fencing, or keep waiting
        // for the dead node.
        if call.fencing.is_some_and(|fencing| fencing.cuts_power()) {
            let reason = format!("{} has ended", call.description);
            if call.ticket_release_job_index.is_none() {
                self.invalidate_all_plans(reason);
            } else if call.transition_job_index.is_none() {
                self.invalidate_transition_plan(reason);
            }
        }
    }

    fn handle_fencing_result(&mut self, fencing: &PendingFencing, succeeded: bool) {
        let node = fencing.target_node.clone();
        if !succeeded {
            *self.fencing_failures_by_node.entry(node).or_insert(0) += 1;
            return;
        }
        self.fencing_failures_by_node.remove(&node);
        if !fencing.cuts_power() {
            let device_digests = fencing.device_digests.clone();
            return self
                .pending_effects
                .push_back(Effect::WriteStatus(StatusChange::Unfenced { node, device_digests }));
        }
        // The fenced node will never respond to its pending calls.
        self.pending_calls.retain(|_, call| call.executing_node.as_ref() != Some(&node));
        self.pending_effects.push_back(Effect::WriteStatus(StatusChange::Fenced { node }));
    }

    fn handle_node_rejoined(&mut self, node: &str) {
        if self.pending_calls.values().any(|call| call.powers_off(node)) {
            for (id, call) in self.pending_calls.extract_if(.., |_, call| call.powers_off(node)) {
                let (target_node, expires_at) = (node.to_owned(), call.response_deadline);
                self.stale_fencings.insert(id, StaleFencing { target_node, expires_at });
            }
            self.invalidate_all_plans(format!("{node} has joined again during its fencing"));
        }
    }

    fn handle_node_lost(&mut self, node: &str) {
        self.pending_calls.retain(|_, call| call.executing_node.as_deref() != Some(node));
        self.nodes_lost_since_plan.insert(node.to_owned());
        for leftover in &mut self.leftover_notifications {
            leftover.lost_nodes.insert(node.to_owned());
        }
        self.invalidate_all_plans(format!("{node} is gone"));
    }

    fn handle_timeouts(&mut self, now: Duration) {
        for call in self.pending_calls.values_mut() {
            call.counts_as_slow_at = call.counts_as_slow_at.filter(|deadline| now < *deadline);
        }
        let timed_out: Vec<CallId> = self
            .pending_calls
            .iter()
            .filter(|(_, call)| call.response_deadline <= now)
            .map(|(id, _)| *id)
            .collect();
        for id in timed_out {
            let description = self.pending_calls[&id].description.clone();
            self.pending_effects
                .push_back(Effect::Notify(ControllerEvent::CallTimedOut { description }));
            self.handle_call_finished(id, false);
        }
        if self.stale_fencings.extract_if(.., |_, fencing| fencing.expires_at <= now).count() > 0 {
            self.invalidate_transition_plan("the fencing of a rejoined node has ended".to_owned());
        }
        if self.replan_at.is_some_and(|deadline| deadline <= now) {
            self.replan_at = None;
            self.fencing_failures_by_node.clear();
            self.invalidate_all_plans("recheck timer expired".to_owned());
        }
    }

    fn advance_transition_phase(&mut self, now: Duration) {
        loop {
            match std::mem::replace(&mut self.phase, TransitionPhase::Idle) {
                TransitionPhase::Idle => {
                    // A regular plan waits for the calls that block planning, but a plan that stops
                    // the resources of a lost ticket is requested at once.
                    let busy = self.pending_calls.values().any(PendingCall::blocks_planning);
                    if !self.needs_ticket_release_plan && (self.replan_reason.is_none() || busy) {
                        return;
                    }
                    let reason = self.replan_reason.take().unwrap_or_default();
                    self.blocked_resource_families.clear();
                    let due = std::mem::take(&mut self.needs_ticket_release_plan);
                    let lost_tickets = self.lost_tickets.iter().filter(|_| due).cloned().collect();
                    self.pending_effects.push_back(Effect::RequestPlan { lost_tickets, reason });
                    self.phase = TransitionPhase::Planning;
                    return;
                }
                TransitionPhase::Planning => {
                    self.phase = TransitionPhase::Planning;
                    return;
                }
                TransitionPhase::Executing(graph) => {
                    if self.needs_ticket_release_plan {
                        self.abandon_graph_except_notifications(graph);
                    } else if !self.advance_transition(now, graph) {
                        return;
                    }
                }
            }
        }
    }

    /// Starts the jobs that are ready, and returns true if the graph is complete or has been
    /// abandoned. An outdated plan starts only the jobs for which `survives_replan` is true, such
    /// as the notifications that clone instances must get after a promotion.
    fn advance_transition(&mut self, now: Duration, mut graph: JobGraph) -> bool {
        let (is_current, lost_nodes) =
            (self.replan_reason.is_none(), self.nodes_lost_since_plan.clone());
        let is_eligible = |job: &Job| is_current || survives_replan(job, &lost_nodes);
        loop {
            graph.complete_pseudo_jobs(is_eligible);
            if is_current {
                self.link_pending_fencings_to_jobs(&mut graph, |call| {
                    &mut call.transition_job_index
                });
            }
            let is_startable = |index: &usize| {
                is_eligible(graph.job(*index)) && self.may_dispatch(graph.job(*index))
            };
            let Some(index) = graph.ready_job_indices().find(is_startable) else { break };
            graph.mark_running(index);
            if self.dispatch_job(now, Some(index), graph.job(index)) {
                graph.mark_done(index);
            }
        }
        if graph.is_complete()
            && is_current
            && self.blocked_resource_families.is_empty()
            && self.lost_tickets.is_empty()
        {
            self.pending_effects.push_back(Effect::Notify(ControllerEvent::TransitionComplete));
            return true;
        }
        // Give the graph up if it is stuck, with no call left to unblock it, or if it is outdated
        // and the next plan need not wait for any call.
        if self.pending_calls.is_empty()
            || !is_current && !self.pending_calls.values().any(PendingCall::blocks_planning)
        {
            self.abandon_graph_except_notifications(graph);
            return true;
        }
        self.phase = TransitionPhase::Executing(graph);
        false
    }

    /// Lets each fencing that another plan has already started count for the matching job of
    /// `graph`, so that the node is not fenced twice. `slot` selects the field of the call that
    /// receives the job's index.
    fn link_pending_fencings_to_jobs(
        &mut self,
        graph: &mut JobGraph,
        slot: fn(&mut PendingCall) -> &mut Option<usize>,
    ) {
        for call in self.pending_calls.values_mut().filter(|call| call.fencing.is_some()) {
            let is_same_fencing =
                |index: &usize| match (&graph.job(*index).kind, &graph.job(*index).node) {
                    (JobKind::Fence { action, .. }, Some(node)) => {
                        action != "on" && call.powers_off(node)
                    }
                    _ => false,
                };
            let found = graph.ready_job_indices().find(is_same_fencing);
            if let Some(index) = found
                && slot(call).is_none()
            {
                *slot(call) = Some(index);
                graph.mark_running(index);
            }
        }
    }

    fn may_dispatch(&mut self, job: &Job) -> bool {
        if job
            .node
            .as_ref()
            .is_some_and(|node| self.pending_calls.values().any(|c| c.powers_off(node)))
        {
            return false; // the node is being fenced
        }
        if let (JobKind::Fence { .. }, Some(node)) = (&job.kind, &job.node) {
            return self.may_fence(node);
        }
        let JobKind::Operation(operation) = &job.kind else { return true };
        let (node, rsc) = (&operation.record.node, &operation.record.rsc);
        let on_node = || {
            self.pending_calls.values().filter(|call| call.executing_node.as_ref() == Some(node))
        };
        let migrates = |task| matches!(task, Task::MigrateTo | Task::MigrateFrom);
        let migrating = || {
            let subjects = on_node().filter_map(|call| call.operation.as_ref());
            subjects.filter(|op| migrates(op.task)).count()
        };
        let ticket = self.resource_families.family_ticket(rsc);
        let shares = if ticket.is_some() { self.limits.all_tickets_limit_factor } else { 1 };
        let same_ticket = |call: &&PendingCall| call.resource_family_ticket.as_deref() == ticket;
        self.pending_calls.len() < self.limits.max_site_operations_per_ticket * shares
            && self.pending_calls.values().filter(same_ticket).count()
                < self.limits.max_site_operations_per_ticket
            && on_node().count() < self.limits.max_node_operations_per_ticket * shares
            && on_node().filter(same_ticket).count() < self.limits.max_node_operations_per_ticket
            && !on_node()
                .any(|call| call.operation.as_ref().is_some_and(|op| op.resource_id == *rsc))
            && (!migrates(operation.record.task)
                || self.limits.max_parallel_migrations_per_node.is_none_or(|max| migrating() < max))
    }

    fn may_fence(&mut self, node: &str) -> bool {
        if self.nodes_exempt_from_fencing.contains(node) {
            return false;
        }
        let attempts = self.fencing_failures_by_node.get(node).copied().unwrap_or(0);
        if attempts == self.limits.max_fencing_attempts {
            // Count past the limit, so that the event is emitted only once until the counter is
            // reset.
            self.fencing_failures_by_node.insert(node.to_owned(), attempts + 1);
            let event = ControllerEvent::FencingAbandoned { node: node.to_owned(), attempts };
            self.pending_effects.push_back(Effect::Notify(event));
        }
        attempts < self.limits.max_fencing_attempts
    }

    /// Emits the effect for a job. Returns true if the job is complete without a response.
    fn dispatch_job(&mut self, now: Duration, index: Option<usize>, job: &Job) -> bool {
        let call = CallId(self.last_call_id + 1);
        let node = job.node.clone().unwrap_or_default();
        let mut pending = PendingCall {
            transition_job_index: index,
            ticket_release_job_index: None,
            resources_ordered_after: BTreeSet::new(),
            resource_family_ticket: None,
            counts_as_slow_at: Some(now + SLOW_OPERATION_THRESHOLD),
            executing_node: Some(node.clone()),
            operation: None,
            is_recurring: false,
            description: job.description.clone(),
            fencing: None,
            response_deadline: now + self.limits.response_grace(),
            blocks_ticket_release: false,
        };
        let effect = match &job.kind {
            JobKind::Pseudo => return true,
            JobKind::UpdateStatus(change) => {
                self.pending_effects.push_back(Effect::WriteStatus(change.clone()));
                return true;
            }
            JobKind::Operation(operation) => {
                let record = &operation.record;
                pending.operation =
                    Some(PendingOperation { resource_id: record.rsc.clone(), task: record.task });
                pending.is_recurring = record.interval_ms > 0;
                pending.resource_family_ticket =
                    self.resource_families.family_ticket(&record.rsc).map(str::to_owned);
                pending.response_deadline += Duration::from_millis(operation.timeout);
                let operation = operation.clone();
                Effect::Execute { call, node, operation }
            }
            JobKind::Cancel { rsc, task, interval_ms: interval } => {
                let (rsc, task, interval) = (rsc.clone(), task.clone(), *interval);
                Effect::CancelRecurring { call, node, rsc, task, interval_ms: interval }
            }
            JobKind::Fence { action, device_digests } => {
                pending.executing_node = None;
                pending.fencing = Some(PendingFencing {
                    target_node: node.clone(),
                    action: action.clone(),
                    device_digests: device_digests.clone(),
                });
                pending.response_deadline += self.limits.fencing_timeout;
                Effect::Fence { call, node, action: action.clone() }
            }
            JobKind::Shutdown => {
                pending.response_deadline += NODE_SHUTDOWN_TIMEOUT;
                Effect::Leave { call, node }
            }
        };
        self.last_call_id = call.0;
        self.pending_calls.insert(call, pending);
        self.pending_effects.push_back(effect);
        false
    }
}
