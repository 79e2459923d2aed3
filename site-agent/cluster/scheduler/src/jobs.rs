//! The transition graph as jobs for the controller. Jobs own their data, so the CIB can change
//! while they run.

use serde::{Deserialize, Serialize};
use tierce_cib::values::INFINITY;
use tierce_cib::views::orphans::former_stop_timeout_ms;
use tierce_cib::views::teardown::{
    DEFAULT_SERVICE_TIMEOUT, TIMEOUT_NODE_ATTRIBUTE_PREFIX, defaults_to_service_timeout,
};
use tierce_cib::views::ticket_deps::CONTAINED_META_ATTRIBUTE;

use crate::action::{Action, Task};
use crate::actions::Transition;
use crate::arena::{ActIx, ArenaKey as _, NodeIx, RscIx};
use crate::history::{OpStatus, OperationRecord, StatusChange};
use crate::model::NodeKind;
use crate::plan::Plan;

/// One action of the graph.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    /// Indices of the jobs that must finish first. All are lower than this job's index.
    pub prerequisites: Vec<usize>,
    /// For example `start web on n1`.
    pub description: String,
    pub node: Option<String>,
    pub resource: Option<String>,
    /// Among ready jobs, the highest priority runs first.
    pub priority: i32,
    pub kind: JobKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobKind {
    /// Nothing is executed. The job exists only to order other jobs.
    Pseudo,
    Fence {
        /// `off`, `reboot`, or `on` for unfencing.
        action: String,
        /// What a successful unfencing records in [`StatusChange::Unfenced`].
        device_digests: String,
    },
    Shutdown,
    /// Changes the status section without running an agent.
    UpdateStatus(StatusChange),
    /// Cancels a recurring operation.
    Cancel {
        /// The resource's name in the history.
        rsc: String,
        task: String,
        interval_ms: u64,
    },
    Operation(Box<Operation>),
}

/// A call of a resource agent, with the history entry that will record its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// A template for the history entry. Its `rc` is the expected exit code.
    pub record: OperationRecord,
    /// Parameters as the agent gets them, `CRM_meta_` ones included.
    pub parameters: Vec<(String, String)>,
    /// The agent is to apply changed parameters without a restart. `record` shows the reload as a
    /// start.
    pub reload: bool,
    /// Milliseconds.
    pub timeout: u64,
    /// How long a recurring operation waits before its first run. It is 0 for all others.
    pub start_delay_ms: u64,
    /// `None` if a failure is not counted.
    pub fail_count_increment: Option<i32>,
    /// The tickets that must be granted before a start or promotion runs.
    pub required_tickets: Vec<String>,
    /// The meta-attribute [`CONTAINED_META_ATTRIBUTE`] of the resource.
    pub contained: Option<bool>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OperationResult {
    /// OCF exit code.
    pub rc: i32,
    /// `None` derives the status from the actual and expected exit codes.
    pub execution_status: Option<OpStatus>,
    pub exit_reason: String,
    pub duration_ms: u64,
    /// Seconds since the Unix epoch.
    pub finished_at: i64,
    /// Additional XML attributes for the history entry.
    pub extra_attributes: Vec<(String, String)>,
    /// The operation failed because a ticket's lease expired. Neither the resource nor the node is
    /// at fault, so the fail count does not rise.
    pub exempt_from_fail_count: bool,
}

impl Operation {
    /// Returns `None` for notifications, which the history does not record.
    pub fn pending_status_change(&self, now: i64) -> Option<StatusChange> {
        let record = OperationRecord {
            rc: 193,
            op_status: Some(OpStatus::Pending),
            timestamp: now,
            ..self.record.clone()
        };
        (record.task != Task::Notify).then(|| StatusChange::OperationResult(Box::new(record)))
    }

    /// A probe with an unexpected exit code counts as unsuccessful, because its result invalidates
    /// the plan.
    pub fn succeeded(&self, result: &OperationResult) -> bool {
        matches!(result.execution_status, None | Some(OpStatus::Done))
            && result.rc == self.record.target_rc
    }

    /// Returns the history entry, followed by a fail count update if the failure counts. Empty for
    /// notifications.
    pub fn completion_status_changes(&self, result: &OperationResult) -> Vec<StatusChange> {
        let mut record = self.record.clone();
        (record.rc, record.op_status, record.timestamp) =
            (result.rc, result.execution_status, result.finished_at);
        // Pacemaker's tools show an agent's exit code only if its execution counts as done. A
        // failed stop keeps the derived status, so that it cannot pass for the end of the resource.
        if record.task != Task::Stop {
            record.op_status.get_or_insert(OpStatus::Done);
        }
        record.extra_attributes.push(("exec-time".to_owned(), result.duration_ms.to_string()));
        record.extra_attributes.extend(result.extra_attributes.iter().cloned());
        if !result.exit_reason.is_empty() {
            record.extra_attributes.push(("exit-reason".to_owned(), result.exit_reason.clone()));
        }
        if record.task == Task::Notify {
            return Vec::new();
        }
        let (node, rsc) = (record.node.clone(), record.rsc.clone());
        let op = format!("{}_{}", record.task, record.interval_ms);
        let mut changes = vec![StatusChange::OperationResult(Box::new(record))];
        // A degraded resource still works, so it must not reach its migration-threshold.
        let degraded = matches!((self.record.target_rc, result.rc), (0, 190) | (8, 191));
        let failed = !result.exempt_from_fail_count && !degraded && !self.succeeded(result);
        if let Some(add) = self.fail_count_increment.filter(|_| failed) {
            changes.push(StatusChange::CountFailure {
                node,
                rsc,
                op,
                timestamp: result.finished_at,
                increment: Some(add),
            });
        }
        changes
    }
}

impl Plan<'_> {
    /// Returns the jobs in topological order.
    pub fn jobs(&self) -> Vec<Job> {
        let order = self.topological_order();
        let mut job_index = vec![usize::MAX; self.transition.actions.len()];
        for (i, synapse) in order.iter().enumerate() {
            job_index[self.graph.synapses[*synapse].action.position()] = i;
        }
        let job = |synapse: &usize| {
            let synapse = &self.graph.synapses[*synapse];
            let prerequisites = synapse.inputs.iter().map(|action| job_index[action.position()]);
            let prerequisites = prerequisites.filter(|index| *index != usize::MAX).collect();
            self.transition.build_job(synapse.action, prerequisites)
        };
        order.iter().map(job).collect()
    }

    /// Returns the configured value of an option such as `batch-limit`, without applying defaults.
    pub fn cluster_option(&self, name: &str) -> Option<&str> {
        self.transition.options.configured_values.get(name)
    }
}

impl Transition<'_> {
    fn build_job(&self, ix: ActIx, prerequisites: Vec<usize>) -> Job {
        let action = &self.actions[ix];
        Job {
            prerequisites,
            description: self.describe_action(ix),
            node: action.node.map(|n| self.nodes[n].name.to_string()),
            resource: action.rsc.map(|r| self.rscs[r].id.clone()),
            priority: action.priority,
            kind: if action.pseudo { JobKind::Pseudo } else { self.job_kind(ix) },
        }
    }

    fn fail_count_increment(&self, action: &Action<'_>) -> Option<i32> {
        let ignored =
            action.meta.iter().any(|(k, v)| (k == "on-fail" || k == "on_fail") && v == "ignore");
        match action.task {
            _ if ignored => None,
            Task::Notify => None,
            Task::Monitor if action.interval_ms == 0 => None,
            Task::Stop => Some(INFINITY),
            Task::Start if self.options.start_failure_fatal => Some(INFINITY),
            _ => Some(1),
        }
    }

    fn job_kind(&self, ix: ActIx) -> JobKind {
        let action = &self.actions[ix];
        let meta = |name: &str| action.meta.iter().find(|(k, _)| k == name).map(|(_, v)| v.clone());
        let node = self.node_name(action.node).to_owned();
        match (action.task, action.rsc) {
            (Task::Fence, _) => JobKind::Fence {
                action: meta("stonith_action").unwrap_or_else(|| "reboot".into()),
                device_digests: meta("digests_all").unwrap_or_default(),
            },
            (Task::Shutdown, _) => JobKind::Shutdown,
            (_, None) => JobKind::Pseudo,
            (Task::ClearFailcount, Some(rsc)) => {
                let rsc = self.resource_id_in_history(rsc, action.node);
                JobKind::UpdateStatus(StatusChange::ClearFailures { node, rsc, op: None })
            }
            (Task::ForgetHistory | Task::Delete, Some(rsc)) => {
                let instance = self.rscs[rsc].id.clone();
                JobKind::UpdateStatus(StatusChange::DeleteHistoryAfterStop {
                    node,
                    rsc: self.resource_id_in_history(rsc, action.node),
                    instance,
                })
            }
            (Task::Cancel, Some(rsc)) => JobKind::Cancel {
                rsc: self.resource_id_in_history(rsc, action.node),
                task: meta("operation").unwrap_or_else(|| "monitor".into()),
                interval_ms: meta("interval")
                    .and_then(|i| i.parse().ok())
                    .unwrap_or(action.interval_ms),
            },
            _ => JobKind::Operation(Box::new(Operation {
                record: self.build_operation_record(ix, action.target_rc.unwrap_or(0)),
                parameters: self.action_attributes(action),
                reload: action.task == Task::Reload,
                timeout: self.action_timeout_ms(action),
                start_delay_ms: action.rsc.filter(|_| action.interval_ms > 0).map_or(0, |rsc| {
                    self.effective_op_options(rsc, action.task.as_str(), action.interval_ms)
                        .start_delay_ms
                }),
                fail_count_increment: self.fail_count_increment(action),
                required_tickets: self.constraints.tickets_required_for(
                    self,
                    action.rsc,
                    action.task,
                ),
                contained: action.rsc.and_then(|rsc| self.declared_containment(rsc)),
            })),
        }
    }

    pub(crate) fn action_timeout_ms(&self, action: &Action<'_>) -> u64 {
        let Some(rsc) = action.rsc else { return 20_000 };
        let history = self.rscs[rsc].history.iter();
        if action.task == Task::Stop
            && self.status[rsc].removed
            && let Some(timeout) = history.filter_map(|(_, xml)| former_stop_timeout_ms(*xml)).max()
        {
            return timeout;
        }
        let options = self.effective_op_options(rsc, action.task.as_str(), action.interval_ms);
        let reported_timeout = || {
            let name = format!(
                "{TIMEOUT_NODE_ATTRIBUTE_PREFIX}{}-{}",
                action.task.as_str(),
                self.rscs[rsc].base_id
            );
            let reported =
                action.node.and_then(|node| self.nodes[node].attributes.get(name.as_str()));
            reported.and_then(|value| value.parse::<u64>().ok())
        };
        // A node extends the limit of a promotion that has timed out, even an explicit one.
        if action.task == Task::Start
            && self.rscs[rsc].provider == "tierce"
            && let Some(timeout) = reported_timeout()
        {
            return timeout.max(options.timeout_ms);
        }
        if options.has_explicit_timeout
            || !matches!(action.task, Task::Start | Task::Stop)
            || !defaults_to_service_timeout(self.rscs[rsc].class, self.declared_containment(rsc))
        {
            return options.timeout_ms;
        }
        reported_timeout().unwrap_or(DEFAULT_SERVICE_TIMEOUT.as_secs() * 1000)
    }

    fn declared_containment(&self, rsc: RscIx) -> Option<bool> {
        self.rscs[rsc].meta.get(CONTAINED_META_ATTRIBUTE).and_then(tierce_cib::values::parse_bool)
    }

    /// Instances of an anonymous clone are normally recorded without their number, but an id that
    /// the history already uses is kept.
    pub(crate) fn resource_id_in_history(&self, rsc: RscIx, node: Option<NodeIx>) -> String {
        if let Some(id) = self.rscs[rsc].id_in_history {
            return id.to_owned();
        }
        if self.rscs[rsc].running_on.iter().any(|n| Some(*n) == node)
            && self.rscs[rsc]
                .history
                .iter()
                .any(|(n, x)| Some(*n) == node && x.id() == Some(&self.rscs[rsc].id))
        {
            return self.rscs[rsc].id.clone();
        }
        if self.is_in_anonymous_clone(rsc) {
            self.rscs[rsc].base_id.to_owned()
        } else {
            self.rscs[rsc].id.clone()
        }
    }

    pub(crate) fn build_operation_record(&self, ix: ActIx, rc: i32) -> OperationRecord {
        let action = &self.actions[ix];
        let rsc = action.rsc.expect("an operation has a resource");
        let node = action.node.expect("an operation runs on a node");
        let migration_attributes =
            action.meta.iter().filter(|(k, _)| k == "migrate_source" || k == "migrate_target");
        OperationRecord {
            rc,
            target_rc: action.target_rc.unwrap_or(0),
            extra_attributes: migration_attributes
                .map(|(k, v)| (k.to_string(), v.clone()))
                .collect(),
            ..self.base_operation_record(rsc, node, action.task, action.interval_ms)
        }
    }

    fn base_operation_record(
        &self,
        rsc: RscIx,
        node: NodeIx,
        task: Task,
        interval: u64,
    ) -> OperationRecord {
        let (r, n) = (&self.rscs[rsc], &self.nodes[node]);
        let params = self.parameters_for_digest(rsc, node, task.as_str(), interval);
        OperationRecord {
            node: n.name.to_string(),
            node_id: n.id.to_string(),
            is_remote_node: n.kind != NodeKind::Member,
            rsc: self.resource_id_in_history(rsc, Some(node)),
            instance: self.resource_id_in_history(rsc, Some(node)),
            class: r.class.to_owned(),
            provider: r.provider.to_owned(),
            agent: r.agent.to_owned(),
            container: r.container.map(|x| self.rscs[x].id.clone()),
            // A reload is recorded as the start that it replaces.
            task: if task == Task::Reload { Task::Start } else { task },
            interval_ms: interval,
            rc: 0,
            target_rc: 0,
            op_status: None,
            extra_attributes: Vec::new(),
            digest: Some(crate::params::digest(&params)),
            timestamp: self.now.epoch_seconds(),
        }
    }

    /// Builds the operation from the configuration alone, even if the graph has no such action.
    pub(crate) fn stop_or_demote_operation(
        &self,
        rsc: RscIx,
        node: NodeIx,
        demote_only: bool,
    ) -> Operation {
        let task = if demote_only { Task::Demote } else { Task::Stop };
        Operation {
            record: self.base_operation_record(rsc, node, task, 0),
            parameters: self
                .parameters_for_digest(rsc, node, task.as_str(), 0)
                .into_iter()
                .collect(),
            reload: false,
            timeout: self.effective_op_options(rsc, task.as_str(), 0).timeout_ms,
            start_delay_ms: 0,
            fail_count_increment: None,
            required_tickets: Vec::new(),
            contained: self.declared_containment(rsc),
        }
    }
}
