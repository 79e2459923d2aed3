//! Switches other nodes off, and handles confirmations that a node is off.

use std::time::Duration;

use tierce_fencing::{
    Action as Power, Confirmation, FailureKind, Fencer, Request, Settings, Verdict, sbd,
};
use tierce_remedy::Diagnose;
use tierce_scheduler::history::Change;
use tierce_scheduler::{Operation, Task as OperationTask};
use tokio::sync::oneshot;

use super::{Done, Task};
use crate::concerns::FAILED_TEST;
use crate::error::NodeError;
use crate::handle::Ack;
use crate::limits::{BY_HAND, DEVICE_CHECK, FENCING, GLANCE, LOOK, SHORTEST_INTERVAL};
use crate::view::{FencingView, Trial, TrialSubject};
use crate::{concerns, devices};

impl Task {
    /// A fence device is started on the node that monitors it, but every node can use it.
    pub(super) fn device(&mut self, call: u64, operation: &Operation) {
        let (rsc, task) = (operation.record.rsc.clone(), operation.record.task);
        let runs = self.started.contains(&rsc);
        match task {
            OperationTask::Start => drop(self.started.insert(rsc.clone())),
            OperationTask::Stop => drop(self.started.remove(&rsc)),
            _ => {}
        }
        let known = match task {
            OperationTask::Monitor if !runs => Some(7),
            OperationTask::Start | OperationTask::Monitor => None,
            _ => Some(0),
        };
        if known.is_none() {
            let every = match operation.record.interval {
                0 => DEVICE_CHECK,
                ms => Duration::from_millis(ms).max(SHORTEST_INTERVAL),
            };
            self.checked(rsc.clone(), every, None);
        }
        let fencer = self.fencer();
        self.work.spawn(async move {
            let ending = |rc, reason| crate::actions::ending(rc, None, reason, Duration::ZERO);
            let ending = match fencer {
                _ if known.is_some() => ending(known.unwrap_or(0), String::new()),
                None => ending(1, "the fence devices are not configured rightly".to_owned()),
                Some(fencer) => match fencer.monitor(&rsc).await {
                    Ok(Ok(())) => ending(0, String::new()),
                    // A fencing needed the device. The next check tells how it is.
                    Ok(Err(failure)) if failure.kind == FailureKind::Interrupted => {
                        ending(0, String::new())
                    }
                    Ok(Err(failure)) => ending(1, failure.to_string()),
                    Err(e) => ending(1, e.to_string()),
                },
            };
            Done::Ended { call, ending }
        });
    }

    pub(super) fn fencer(&mut self) -> Option<Fencer> {
        self.read_boots();
        if std::mem::take(&mut self.devices_due) {
            self.read_devices();
        }
        self.fencer.as_ref().map(|(fencer, _)| fencer.clone())
    }

    fn read_devices(&mut self) {
        if !devices::wanted(self.node.cib()) {
            self.watchers.follow(&self.fencer_settings(), &[]);
            return self.fencer = None;
        }
        let (found, levels, wrong) = devices::of(self.node.cib());
        if self.fencer.as_ref().is_some_and(|(_, known)| *known == (found.clone(), levels.clone()))
        {
            return;
        }
        for what in wrong {
            self.alarm(what);
        }
        self.watchers.follow(&self.fencer_settings(), &found);
        self.fencer = match Fencer::new(self.fencer_settings(), found.clone(), levels.clone()) {
            Ok(fencer) => Some((fencer, (found, levels))),
            Err(e) => {
                self.alarm(e.to_string());
                None
            }
        };
    }

    /// Whether a device of the site could prove that a node is off.
    /// Without one its fencing can only fail.
    pub(super) fn may_prove(&mut self, node: &str) -> Result<(), NodeError> {
        let fencer = self.fencer().ok_or(NodeError::FencingDisabled)?;
        let plan = fencer.plan(node);
        let blocked: Option<Vec<_>> = self.obstacles(node).into_iter().collect();
        let node = node.to_owned();
        if let Some(&(device, obstacle)) = blocked.unwrap_or_default().first() {
            return Err(NodeError::SbdUnusable { device: device.to_owned(), node, obstacle });
        }
        if plan.proves {
            return Ok(());
        }
        let devices: Vec<_> = plan.levels.into_iter().flatten().map(|(device, _)| device).collect();
        Err(if devices.is_empty() {
            NodeError::NoDeviceFor(node)
        } else {
            NodeError::NoProof { node, devices }
        })
    }

    /// An operator's confirmation counts like a device's proof, unless a device contradicts it.
    pub(super) fn is_down(&mut self, said: Confirmation, tell: Ack) {
        let refused = if self.file.nodes.iter().all(|node| node.name != said.node) {
            Some(NodeError::UnknownNode(said.node.clone()))
        } else if self.state().members.contains(&said.node) {
            Some(NodeError::InRing(said.node.clone()))
        } else {
            None
        };
        if let Some(why) = refused {
            return drop(tell.send(Err(why)));
        }
        tracing::warn!(
            node = %said.node,
            by = %said.by,
            note = %said.note,
            "somebody says that this node is down"
        );
        let fencer = self.fencer();
        // Devices get only a moment to object, unless one of them has just seen power.
        let all = FencingView::all(self.node.cib());
        let its = all.iter().rev().filter(|one| one.node == said.node);
        let powered = its.take_while(|one| !one.dead).take(2).any(|one| one.powered);
        let within = if powered { LOOK } else { GLANCE };
        let word = FencingView::word(&self.file.node, &said);
        self.work.spawn(async move {
            let proved = match fencer {
                Some(fencer) => {
                    let look = Request::new(
                        &said.node,
                        Power::Status,
                        "a person says that it is down",
                        within,
                    );
                    fencer.fence(look).await;
                    fencer
                        .confirm(said)
                        .await
                        .map(drop)
                        .map_err(|e| NodeError::ConfirmationRejected(e.diagnose()))
                }
                None => Ok(()),
            };
            Done::Looked { word, proved, tell }
        });
    }

    fn fencer_settings(&self) -> Settings {
        let (node, members) = (self.file.node.clone(), self.members.clone());
        let mut settings = Settings { node, members, ..Settings::default() };
        if let Some(folder) = &self.file.fence_agents {
            settings.folders.fence.clone_from(folder);
        }
        settings
    }

    /// Ends a fencing after an operator has told another node that the machine is off. Otherwise
    /// the fencing could hit that machine after its repair.
    pub(super) fn end_needless_fencings(&self) {
        let Some((fencer, _)) = &self.fencer else { return };
        for node in self.fencing.values().filter(|node| concerns::is_down(self.node.cib(), node)) {
            let last = FencingView::all(self.node.cib()).into_iter().rfind(|one| one.node == *node);
            if let Some(FencingView { node, by, reason: note, dead: true, .. }) = last {
                let (fencer, by) = (fencer.clone(), format!("an operator on {by}"));
                let said = Confirmation { node, by, note, ignore_power_state: true };
                tokio::spawn(async move { fencer.confirm(said).await });
            }
        }
    }

    /// Switches a node that is down on, or off and on.
    pub(super) fn switch(&mut self, node: &str, action: Power, tell: Ack) {
        // Power that comes back during a fencing would make its proof false.
        let down = concerns::is_down(self.node.cib(), node);
        let Some(fencer) = self.fencer().filter(|_| down) else {
            let why = if down {
                NodeError::NoPowerSwitch
            } else {
                NodeError::NotKnownOff(node.to_owned())
            };
            return drop(tell.send(Err(why)));
        };
        let request = Request::new(node, action, "an operator asks for it", BY_HAND);
        tokio::spawn(async move {
            let outcome = fencer.fence(request).await;
            tell.send(match (action, &outcome.verdict) {
                (Power::On, Verdict::Alive(_)) | (Power::Reboot, Verdict::Dead(_)) => Ok(()),
                _ => Err(NodeError::NotSwitched(outcome.node)),
            })
        });
    }

    pub(super) fn try_devices(&mut self, tell: oneshot::Sender<Vec<Trial>>) {
        let members = self.state().members;
        let nodes =
            self.file.nodes.iter().map(|node| (node.name.clone(), members.contains(&node.name)));
        let tried =
            devices::try_all(self.fencer_settings(), self.node.cib().clone(), nodes.collect());
        self.work.spawn(async move { Done::Tried { trials: tried.await, tell } });
    }

    /// A device that works again is probed on the node that has reported it, which ends the report.
    /// A member that has failed the test is marked until it passes.
    pub(super) fn tried(&mut self, trials: &[Trial]) {
        let mut changes = Vec::new();
        for rsc in trials.iter().filter_map(Trial::working_device) {
            let fault = format!("{}{rsc}", concerns::DEVICE_FAULT);
            let reports =
                |node: &&String| concerns::attributes(self.node.cib(), node).contains_key(&*fault);
            for node in self.file.nodes.iter().map(|node| &node.name).filter(reports) {
                changes.push(Change::Forget {
                    node: node.clone(),
                    rsc: rsc.into(),
                    instance: rsc.into(),
                });
            }
        }
        let members = self.state().members;
        for trial in trials {
            let TrialSubject::Node(node) = &trial.of else { continue };
            let marked = concerns::attributes(self.node.cib(), node).contains_key(FAILED_TEST);
            if members.contains(node) && marked == trial.works {
                let (name, value) = (FAILED_TEST.to_owned(), (!marked).then(|| "1".to_owned()));
                changes.push(Change::Attribute { node: node.clone(), name, value });
            }
        }
        if !changes.is_empty() {
            self.submit_status(changes);
        }
    }

    /// proof-or-nothing.
    pub(super) fn fence(&mut self, call: u64, node: String, action: &str, reason: String) {
        let action = match action {
            "off" => Power::Off,
            "on" => Power::Unfence,
            _ => Power::Reboot,
        };
        let Some(fencer) = self.fencer() else {
            if action != Power::Unfence {
                let said = FencingView::without_device(&self.file.node, node, reason);
                return drop(
                    self.work.spawn(async move { Done::Fenced { call, ok: false, said } }),
                );
            }
            self.fencings.count(false);
            return self.answer(call, false);
        };
        tracing::warn!(%node, ?action, reason, "fencing");
        if action != Power::Unfence {
            self.fencing.insert(call, node.clone());
        }
        let by = self.file.node.clone();
        // Each level gets a share of the time, and SBD's share must cover the node's watchdog.
        let watchdog = self.members.get(&node).watchdog();
        let levels = fencer.plan(&node).levels.len() as u32;
        let within = FENCING.max(2 * levels * watchdog.map(sbd::silent).unwrap_or_default());
        let dump = self.members.get(&node).dump();
        let within = within + dump.map_or(Duration::ZERO, |dump| dump.longest_wait());
        self.work.spawn(async move {
            let outcome = fencer.fence(Request::new(&node, action, &reason, within)).await;
            let ok = match action {
                Power::Unfence => {
                    outcome.verdict.proof().is_none()
                        && outcome.tries.iter().all(|t| t.said.is_ok())
                }
                _ => outcome.verdict.proof().is_some_and(tierce_fencing::Proof::stops_everything),
            };
            tracing::warn!(%node, ok, verdict = ?outcome.verdict, took = outcome.took_ms, "fenced");
            match action {
                Power::Unfence => Done::Answered { call, ok },
                _ => Done::Fenced { call, ok, said: FencingView::new(&by, &outcome, &reason) },
            }
        });
    }
}
