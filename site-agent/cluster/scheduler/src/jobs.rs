//! The graph for whoever carries it out: owned, so that the document may change meanwhile.

use serde::{Deserialize, Serialize};
use tierce_cib::values::INFINITY;
use tierce_cib::views::endings::{SERVICE_TIMEOUT, TIMEOUT_ATTRIBUTE, has_service_timeout};
use tierce_cib::views::ties::CONTAINED;

use crate::action::{Action, Task};
use crate::actions::Transition;
use crate::arena::{ActIx, Key as _, NodeIx, RscIx};
use crate::history::{Change, Ended, Record};
use crate::model::NodeKind;
use crate::plan::Plan;

/// One action of the graph.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    /// Positions of the jobs that must be done before; all are earlier in the list.
    pub after: Vec<usize>,
    /// In words: `start web on n1`.
    pub what: String,
    /// Where.
    pub node: Option<String>,
    /// Of which resource.
    pub resource: Option<String>,
    /// Of several that could begin, the greatest does.
    pub priority: i32,
    /// What there is to do.
    pub work: Work,
}

/// What there is to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Work {
    /// Nothing: it holds an order.
    Nothing,
    /// The job's node is to be `off`, `reboot`ed, or let back `on`.
    Fence {
        /// Which of them.
        action: String,
    },
    /// The job's node is to leave.
    Shutdown,
    /// Only the status changes.
    Note(Change),
    /// A recurring operation ends.
    Cancel {
        /// The resource's name in the history.
        rsc: String,
        /// The operation.
        task: String,
        /// Its interval, milliseconds.
        interval: u64,
    },
    /// An agent is asked.
    Operation(Box<Operation>),
}

/// What an agent is asked, and what the history will say of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The history's entry; its code is the one that is expected.
    pub record: Record,
    /// Parameters as the agent gets them, `CRM_meta_` ones included.
    pub parameters: Vec<(String, String)>,
    /// The agent takes changed parameters in while the resource runs. The history has it as the
    /// start that it makes up for.
    pub reload: bool,
    /// Milliseconds.
    pub timeout: u64,
    /// What a failure adds to the count; none: it does not count.
    pub failure: Option<i32>,
    /// Tickets without which it must not begin: of starts and promotions.
    pub tickets: Vec<String>,
    /// The meta-attribute [`CONTAINED`] of the resource.
    pub contained: Option<bool>,
}

/// How an operation ended, for the history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ending {
    /// Exit code, as OCF has them.
    pub rc: i32,
    /// How it ended; none: as the codes say.
    pub ended: Option<Ended>,
    /// What the agent said of a failure.
    pub reason: String,
    /// How long it took, milliseconds.
    pub took: u64,
    /// When it ended, seconds since 1970.
    pub now: i64,
    /// What else the history says of it.
    pub noted: Vec<(String, String)>,
    /// It failed because a ticket's time was over. That speaks neither against the resource nor
    /// against the node, and is not counted.
    pub blameless: bool,
}

impl Operation {
    /// What the history says while it is under way. Notifications leave no trace in it.
    pub fn pending(&self, now: i64) -> Option<Change> {
        let record = Record { rc: 193, ended: Some(Ended::Pending), now, ..self.record.clone() };
        (record.task != Task::Notify).then(|| Change::Result(Box::new(record)))
    }

    /// Whether it ended as it was expected to. A probe that finds something else has done its work,
    /// but the plan that it belongs to does not hold any more.
    pub fn succeeded(&self, ending: &Ending) -> bool {
        matches!(ending.ended, None | Some(Ended::Done)) && ending.rc == self.record.target_rc
    }

    /// What the status says when it has ended.
    pub fn ended(&self, ending: &Ending) -> Vec<Change> {
        let mut record = self.record.clone();
        (record.rc, record.ended, record.now) = (ending.rc, ending.ended, ending.now);
        record.extra.push(("exec-time".to_owned(), ending.took.to_string()));
        record.extra.extend(ending.noted.iter().cloned());
        if !ending.reason.is_empty() {
            record.extra.push(("exit-reason".to_owned(), ending.reason.clone()));
        }
        if record.task == Task::Notify {
            return Vec::new();
        }
        let (node, rsc) = (record.node.clone(), record.rsc.clone());
        let op = format!("{}_{}", record.task, record.interval);
        let mut changes = vec![Change::Result(Box::new(record))];
        // A degraded resource still works, so it must not reach its migration-threshold.
        let degraded = matches!((self.record.target_rc, ending.rc), (0, 190) | (8, 191));
        let failed = !ending.blameless && !degraded && !self.succeeded(ending);
        if let Some(add) = self.failure.filter(|_| failed) {
            changes.push(Change::CountFailure { node, rsc, op, now: ending.now, add: Some(add) });
        }
        changes
    }
}

impl Plan<'_> {
    /// All actions, each after those that it waits for.
    pub fn jobs(&self) -> Vec<Job> {
        let order = self.order();
        let mut place = vec![usize::MAX; self.transition.actions.len()];
        for (i, synapse) in order.iter().enumerate() {
            place[self.graph.synapses[*synapse].action.position()] = i;
        }
        let job = |synapse: &usize| {
            let synapse = &self.graph.synapses[*synapse];
            let after = synapse.inputs.iter().map(|a| place[a.position()]);
            let after = after.filter(|at| *at != usize::MAX).collect();
            self.transition.job(synapse.action, after)
        };
        order.iter().map(job).collect()
    }

    /// An option of the cluster as it is set, such as `batch-limit`.
    pub fn option(&self, name: &str) -> Option<&str> {
        self.transition.options.raw.get(name)
    }
}

impl Transition<'_> {
    fn job(&self, ix: ActIx, after: Vec<usize>) -> Job {
        let a = &self.actions[ix];
        Job {
            after,
            what: self.in_words(ix),
            node: a.node.map(|n| self.nodes[n].name.to_string()),
            resource: a.rsc.map(|r| self.rscs[r].id.clone()),
            priority: a.priority,
            work: if a.pseudo { Work::Nothing } else { self.work(ix) },
        }
    }

    /// What a failure of an action adds to the count.
    fn counts(&self, a: &Action<'_>) -> Option<i32> {
        let ignored = a.meta.iter().any(|(k, v)| k == "on_fail" && v == "ignore");
        match a.task {
            _ if ignored => None,
            Task::Notify => None,
            Task::Monitor if a.interval == 0 => None,
            Task::Stop => Some(INFINITY),
            Task::Start if self.options.start_failure_fatal => Some(INFINITY),
            _ => Some(1),
        }
    }

    fn work(&self, ix: ActIx) -> Work {
        let a = &self.actions[ix];
        let meta = |name: &str| a.meta.iter().find(|(k, _)| k == name).map(|(_, v)| v.clone());
        let node = self.node_name(a.node).to_owned();
        match (a.task, a.rsc) {
            (Task::Fence, _) => {
                Work::Fence { action: meta("stonith_action").unwrap_or_else(|| "reboot".into()) }
            }
            (Task::Shutdown, _) => Work::Shutdown,
            (_, None) => Work::Nothing,
            (Task::ClearFailcount, Some(rsc)) => {
                let rsc = self.history_id(rsc, a.node);
                Work::Note(Change::ClearFailures { node, rsc, op: None })
            }
            (Task::ForgetHistory | Task::Delete, Some(rsc)) => {
                let instance = self.rscs[rsc].id.clone();
                Work::Note(Change::Forget { node, rsc: self.history_id(rsc, a.node), instance })
            }
            (Task::Cancel, Some(rsc)) => Work::Cancel {
                rsc: self.history_id(rsc, a.node),
                task: meta("operation").unwrap_or_else(|| "monitor".into()),
                interval: meta("interval").and_then(|i| i.parse().ok()).unwrap_or(a.interval),
            },
            _ => Work::Operation(Box::new(Operation {
                record: self.record(ix, a.target_rc.unwrap_or(0)),
                parameters: self.attributes(a),
                reload: a.task == Task::Reload,
                timeout: self.timeout(a),
                failure: self.counts(a),
                tickets: self.constraints.tickets_for(self, a.rsc, a.task),
                contained: a.rsc.and_then(|rsc| self.declared_containment(rsc)),
            })),
        }
    }

    /// Milliseconds.
    fn timeout(&self, action: &Action<'_>) -> u64 {
        let Some(rsc) = action.rsc else { return 20_000 };
        let options = self.op_options(rsc, action.task.word(), action.interval);
        if options.has_timeout
            || !matches!(action.task, Task::Start | Task::Stop)
            || !has_service_timeout(self.rscs[rsc].class, self.declared_containment(rsc))
        {
            return options.timeout;
        }
        let name = format!("{TIMEOUT_ATTRIBUTE}{}-{}", action.task.word(), self.rscs[rsc].base);
        let reported = action.node.and_then(|node| self.nodes[node].attributes.get(name.as_str()));
        reported.and_then(|value| value.parse().ok()).unwrap_or(SERVICE_TIMEOUT.as_secs() * 1000)
    }

    fn declared_containment(&self, rsc: RscIx) -> Option<bool> {
        self.rscs[rsc].meta.get(CONTAINED).and_then(tierce_cib::values::boolean)
    }

    /// The name by which a resource goes in the history of a node.
    pub(crate) fn history_id(&self, rsc: RscIx, node: Option<NodeIx>) -> String {
        if let Some(id) = self.rscs[rsc].history_name {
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
        if self.anonymous(rsc) { self.rscs[rsc].base.to_owned() } else { self.rscs[rsc].id.clone() }
    }

    /// What the history will say of an operation that ends with this code.
    pub(crate) fn record(&self, ix: ActIx, rc: i32) -> Record {
        let a = &self.actions[ix];
        let rsc = a.rsc.expect("an operation has a resource");
        let node = a.node.expect("an operation runs on a node");
        let moves = a.meta.iter().filter(|(k, _)| k == "migrate_source" || k == "migrate_target");
        Record {
            rc,
            target_rc: a.target_rc.unwrap_or(0),
            extra: moves.map(|(k, v)| (k.to_string(), v.clone())).collect(),
            ..self.record_of(rsc, node, a.task, a.interval)
        }
    }

    fn record_of(&self, rsc: RscIx, node: NodeIx, task: Task, interval: u64) -> Record {
        let (r, n) = (&self.rscs[rsc], &self.nodes[node]);
        let params = self.digest_parameters(rsc, node, task.word(), interval);
        Record {
            node: n.name.to_string(),
            node_id: n.id.to_string(),
            remote: n.kind != NodeKind::Member,
            rsc: self.history_id(rsc, Some(node)),
            instance: self.history_id(rsc, Some(node)),
            class: r.class.to_owned(),
            provider: r.provider.to_owned(),
            agent: r.agent.to_owned(),
            container: r.container.map(|x| self.rscs[x].id.clone()),
            // A reload stands in the history as the start that it makes up for.
            task: if task == Task::Reload { Task::Start } else { task },
            interval,
            rc: 0,
            target_rc: 0,
            ended: None,
            extra: Vec::new(),
            digest: Some(crate::params::digest(&params)),
            now: self.now.epoch(),
        }
    }

    /// How a resource (or its promotion) is ended on a node, whatever the graph says.
    pub(crate) fn end_of(&self, rsc: RscIx, node: NodeIx, promoted: bool) -> Operation {
        let task = if promoted { Task::Demote } else { Task::Stop };
        Operation {
            record: self.record_of(rsc, node, task, 0),
            parameters: self.digest_parameters(rsc, node, task.word(), 0).into_iter().collect(),
            reload: false,
            timeout: self.op_options(rsc, task.word(), 0).timeout,
            failure: None,
            tickets: Vec::new(),
            contained: self.declared_containment(rsc),
        }
    }
}
