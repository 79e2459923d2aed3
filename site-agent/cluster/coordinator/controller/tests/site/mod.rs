//! A simulated site in which the test chooses the order and the results of the nodes' responses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tierce_cib::time::Moment;
use tierce_cib::xml::Document;
use tierce_controller::{
    CallId, Controller, ControllerEvent, Effect, Input, Limits, TransitionPlan,
};
use tierce_scheduler::history::{self, OpStatus, StatusChange};
use tierce_scheduler::{Operation, OperationResult, schedule};
use tierce_tests::random::Random;

#[derive(Debug, Clone)]
pub enum PendingCommand {
    Operation(Box<Operation>),
    CancelRecurring { node: String, rsc: String, task: String, interval: u64 },
    Fence { node: String },
    Leave,
}

pub struct SimulatedSite {
    pub cib: Document,
    pub wall_time: Moment,
    pub monotonic_now: Duration,
    pub controller: Controller,
    pub pending_commands: BTreeMap<CallId, PendingCommand>,
    /// Lines such as `start web on n1`, in dispatch order.
    pub command_log: Vec<String>,
    pub controller_events: Vec<ControllerEvent>,
    /// Entries such as `start web` or `fence n1`. Matching commands always fail.
    pub failing_commands: Vec<String>,
    pub recheck_interval: Option<Duration>,
}

impl SimulatedSite {
    pub fn new(doc: Document, moment: Moment) -> Self {
        let mut site = Self {
            cib: doc,
            wall_time: moment,
            monotonic_now: Duration::ZERO,
            controller: Controller::new(0, BTreeSet::new()),
            pending_commands: BTreeMap::new(),
            command_log: Vec::new(),
            controller_events: Vec::new(),
            failing_commands: Vec::new(),
            recheck_interval: None,
        };
        site.step(Input::Tick);
        site
    }

    pub fn step(&mut self, input: Input) {
        self.controller.step(self.monotonic_now, input);
        while let Some(effect) = self.controller.poll_effect() {
            self.apply_effect(effect);
        }
    }

    fn apply_effect(&mut self, effect: Effect) {
        match effect {
            Effect::RequestPlan { lost_tickets: lost, .. } => {
                // Plan on a clone, because the scheduler writes implied configuration into the
                // document.
                let mut doc = self.cib.clone();
                let plan = schedule(&mut doc, self.wall_time).unwrap();
                let releases =
                    lost.into_iter().map(|t| (t.clone(), plan.release_plan(&t))).collect();
                let limits = Limits::from_plan(&plan);
                let jobs = plan.jobs();
                let families = plan.resource_families();
                let planned = TransitionPlan {
                    jobs,
                    resource_families: families,
                    ticket_releases: releases,
                    limits,
                    replan_after: self.recheck_interval,
                    ..TransitionPlan::default()
                };
                self.controller.step(self.monotonic_now, Input::Planned(planned));
            }
            Effect::Execute { call, node, operation } => {
                let r = &operation.record;
                self.command_log.push(format!("{} {} on {node}", r.task, r.rsc));
                self.apply_status_changes(
                    operation.pending_status_change(self.wall_time.epoch_seconds()).as_slice(),
                );
                self.pending_commands.insert(call, PendingCommand::Operation(operation));
            }
            Effect::CancelRecurring { call, node, rsc, task, interval_ms: interval } => {
                self.pending_commands
                    .insert(call, PendingCommand::CancelRecurring { node, rsc, task, interval });
            }
            Effect::Interrupt { call, node } => {
                self.command_log.push(format!("interrupt on {node}"));
                self.finish_operation(call, 1, Some(OpStatus::Failed));
            }
            Effect::Fence { call, node, action } => {
                self.command_log.push(format!("{action} {node}"));
                self.pending_commands.insert(call, PendingCommand::Fence { node });
            }
            Effect::Leave { call, .. } => {
                self.pending_commands.insert(call, PendingCommand::Leave);
            }
            Effect::WriteStatus(change) => self.apply_status_changes(&[change]),
            Effect::Notify(event) => self.controller_events.push(event),
        }
    }

    pub fn apply_status_changes(&mut self, changes: &[StatusChange]) {
        history::apply_status_changes(&mut self.cib, changes);
    }

    /// Records the OCF exit code `rc` in the CIB, then informs the controller.
    pub fn finish_operation(&mut self, call: CallId, rc: i32, execution_status: Option<OpStatus>) {
        let Some(PendingCommand::Operation(operation)) = self.pending_commands.remove(&call) else {
            return;
        };
        let (reason, now) = (String::new(), self.wall_time.epoch_seconds());
        let result = OperationResult {
            rc,
            execution_status,
            exit_reason: reason,
            duration_ms: 5,
            finished_at: now,
            extra_attributes: Vec::new(),
            exempt_from_fail_count: false,
        };
        self.apply_status_changes(&operation.completion_status_changes(&result));
        self.step(Input::CallFinished { call, succeeded: operation.succeeded(&result) });
    }

    /// The command succeeds unless it is listed in `failing_commands`.
    pub fn complete_command(&mut self, call: CallId) {
        match self.pending_commands[&call].clone() {
            PendingCommand::Operation(operation) => {
                let r = &operation.record;
                let fails = self.failing_commands.contains(&format!("{} {}", r.task, r.rsc));
                self.finish_operation(call, if fails { 1 } else { r.target_rc }, None);
            }
            PendingCommand::CancelRecurring { node, rsc, task, interval } => {
                self.pending_commands.remove(&call);
                self.apply_status_changes(&[StatusChange::Cancelled {
                    node,
                    rsc,
                    task,
                    interval_ms: interval,
                }]);
                self.step(Input::CallFinished { call, succeeded: true });
            }
            PendingCommand::Fence { node } => {
                self.pending_commands.remove(&call);
                let ok = !self.failing_commands.contains(&format!("fence {node}"));
                self.step(Input::CallFinished { call, succeeded: ok });
            }
            PendingCommand::Leave => {
                self.pending_commands.remove(&call);
                self.step(Input::CallFinished { call, succeeded: true });
            }
        }
    }

    /// `choose` receives the number of pending commands, and returns the index of the next one to
    /// complete.
    pub fn run_until_settled(&mut self, mut choose: impl FnMut(usize) -> usize) {
        for _ in 0..100_000 {
            if self.pending_commands.is_empty()
                || self.controller_events.contains(&ControllerEvent::TransitionComplete)
            {
                return;
            }
            let index = choose(self.pending_commands.len());
            let call = *self.pending_commands.keys().nth(index).unwrap();
            self.complete_command(call);
        }
        panic!(
            "the site never settles: {:?}",
            self.command_log.iter().rev().take(20).collect::<Vec<_>>()
        );
    }

    pub fn pending_call_for_resource(&self, rsc: &str) -> CallId {
        let is_for_resource = |command: &PendingCommand| match command {
            PendingCommand::Operation(o) => o.record.rsc == rsc,
            _ => false,
        };
        *self.pending_commands.iter().find(|(_, command)| is_for_resource(command)).expect(rsc).0
    }
}

/// The returned function maps a length to a random index below it.
pub fn random_index_picker(seed: u64) -> impl FnMut(usize) -> usize {
    let mut rng = Random::new(seed);
    move |len| rng.index(len)
}
