//! What only this node knows of its agent and its fence devices. It goes into node attributes.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_fencing::FailureKind;
use tierce_node::{Input, Role};
use tierce_scheduler::history::Change;
use tokio::time::sleep;

use super::{Done, Task, clock};
use crate::concerns::{DEVICE_FAULT, FAULT, NO_AGENT, attributes};
use crate::limits::AGENT_AWAY;

#[derive(Default)]
pub(super) struct Health {
    /// When the agent here last acted for the site.
    pub(super) acted_at: Option<Duration>,
    no_agent_since: Option<Duration>,
    /// The fence devices whose last check failed, and how.
    devices: BTreeMap<String, &'static str>,
}

impl Task {
    /// Makes this node's attributes say what is so.
    pub(super) fn tell_health(&mut self) {
        if self.leaving.is_some() || self.view.is_none() || self.node.role() == Role::Joining {
            return;
        }
        let (now, health) = (clock(), &mut self.health);
        let lacks = self.agent.is_none() && self.node.acting().is_some();
        health.no_agent_since = lacks.then(|| health.no_agent_since.unwrap_or(now.since));
        health.devices.retain(|device, _| self.started.contains(device));
        let devices =
            health.devices.iter().map(|(name, how)| (format!("{DEVICE_FAULT}{name}"), *how));
        let mut faults: BTreeMap<String, &str> = devices.collect();
        if health.no_agent_since.is_some_and(|since| since + AGENT_AWAY <= now.since) {
            faults.insert(NO_AGENT.to_owned(), "missing");
        }
        let told = attributes(self.node.cib(), &self.file.node);
        let over =
            told.keys().filter(|name| name.starts_with(FAULT) && !faults.contains_key(**name));
        let new = faults.keys().map(String::as_str).filter(|name| !told.contains_key(name));
        let change = |name: &str| Change::Attribute {
            node: self.file.node.clone(),
            name: name.to_owned(),
            value: faults.get(name).map(|how| (*how).to_owned()),
        };
        let changes: Vec<Change> = over.copied().chain(new).map(change).collect();
        if !changes.is_empty() {
            let number = self.awaited(None);
            self.node.step(now, Input::Status { number, changes });
        }
    }

    /// Checks a fence device after a pause. The stop of the device ends that.
    pub(super) fn check_later(&mut self, device: String, every: Duration) {
        let Some(fencer) = self.fencer() else { return };
        let key = (device.clone(), "check".to_owned(), 0);
        let before = self.health.devices.get(&device).copied();
        let task = self.work.spawn(async move {
            sleep(every).await;
            let failure = match fencer.monitor(&device).await {
                Ok(Ok(())) => None,
                Ok(Err(failure)) if failure.kind != FailureKind::Interrupted => {
                    Some(failure.kind.word())
                }
                _ => before,
            };
            Done::Checked { device, every, failure }
        });
        if let Some(before) = self.recurring.insert(key, task) {
            before.abort();
        }
    }

    pub(super) fn checked(
        &mut self,
        device: String,
        every: Duration,
        failure: Option<&'static str>,
    ) {
        match failure {
            Some(how) => self.health.devices.insert(device.clone(), how),
            None => self.health.devices.remove(&device),
        };
        if self.started.contains(&device) {
            self.check_later(device, every);
        }
    }
}
