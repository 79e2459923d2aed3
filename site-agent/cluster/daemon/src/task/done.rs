//! The results of work that has run beside the node's task, and what the task does with them.

use std::sync::Arc;
use std::time::Duration;

use tierce_coordinator::Input;
use tierce_scheduler::history::Change;
use tierce_scheduler::{Ending, Operation, Task as OperationTask};
use tokio::sync::oneshot;

use super::{Key, Task, clock};
use crate::error::NodeError;
use crate::guard::Guard;
use crate::handle::Ack;
use crate::view::{FencingView, Trial};

/// Something that has ended.
pub(super) enum Done {
    /// A resource agent has run.
    Ran {
        call: u64,
        operation: Arc<Operation>,
        ending: Ending,
    },
    Ended {
        call: u64,
        ending: Ending,
    },
    Answered {
        call: u64,
        ok: bool,
    },
    Fenced {
        call: u64,
        ok: bool,
        said: FencingView,
    },
    News {
        key: Key,
        operation: Arc<Operation>,
        ending: Ending,
    },
    /// A fence device was checked.
    Checked {
        device: String,
        every: Duration,
        failure: Option<&'static str>,
    },
    /// All fence devices were tried.
    Tried {
        trials: Vec<Trial>,
        tell: oneshot::Sender<Vec<Trial>>,
    },
    /// Probes that nobody has ordered have ended, with these OCF codes.
    Searched {
        probed: Vec<(i32, Operation)>,
        took: Duration,
    },
    AgentEnded {
        number: u64,
    },
    /// Whether a person may say that a node is down.
    Looked {
        word: FencingView,
        proved: Result<(), NodeError>,
        tell: Ack,
    },
}

impl Task {
    pub(super) fn done(&mut self, done: Done) {
        let input = match done {
            Done::Ran { call, operation, ending } => {
                let (rsc, task) = (&operation.record.rsc, operation.record.task);
                let has_tickets = self.running.has_tickets(rsc);
                self.running.ended(&operation, ending.rc);
                if has_tickets && ending.rc == 0 {
                    if matches!(task, OperationTask::Stop | OperationTask::Demote) {
                        self.agents.executor.records().remove(rsc, true);
                    }
                    self.guard.iter_mut().for_each(Guard::look);
                }
                return self.done(Done::Ended { call, ending });
            }
            Done::Ended { call, ending } => {
                self.alerts.ended(call, Some(&ending));
                let ended = self.underway.ended(call);
                if let Some((rsc, task)) = &ended {
                    let Ending { rc, took, reason, .. } = &ending;
                    if *rc == 0 || *task == OperationTask::Monitor {
                        tracing::debug!(
                            rsc,
                            task = task.word(),
                            rc,
                            took,
                            reason,
                            "an action has ended"
                        );
                    } else {
                        tracing::warn!(
                            rsc,
                            task = task.word(),
                            rc,
                            took,
                            reason,
                            "an action has failed"
                        );
                    }
                }
                Input::Ended { call, ending }
            }
            Done::Answered { call, ok } => {
                self.alerts.ended(call, None);
                self.underway.ended(call);
                Input::Done { call, ok }
            }
            Done::Fenced { call, ok, said } => {
                self.fencing.remove(&call);
                self.fencings.count(ok);
                self.submit_status(vec![said.change(Some(call))]);
                Input::Done { call, ok }
            }
            Done::Checked { device, every, failure } => {
                return self.checked(device, every, failure);
            }
            Done::Tried { trials, tell } => {
                self.tried(&trials);
                return drop(tell.send(trials));
            }
            Done::Searched { probed, took } => return self.searched(probed, took),
            Done::AgentEnded { .. } => return, // taken by the loop
            Done::Looked { word, proved, tell } => {
                if let Err(why) = proved {
                    return drop(tell.send(Err(why)));
                }
                let number = self.awaited(Some(tell));
                self.cib_writer.durable_requests.insert(number);
                let changes = vec![word.change(None), Change::Fenced { node: word.node }];
                Input::Status { number, changes }
            }
            Done::News { key, operation, ending } => {
                let ((rsc, task, _), Ending { rc, reason, .. }) = (&key, &ending);
                tracing::info!(rsc, task, rc, reason, "it is not as it was");
                self.running.ended(&operation, ending.rc);
                self.alerts.ran(&operation, &ending);
                // It goes on: the next result may be another one again.
                self.watch(key, &operation, ending.rc);
                Input::News { operation: Box::new((*operation).clone()), ending }
            }
        };
        self.node.step(clock(), input);
    }
}
