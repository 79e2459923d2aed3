//! Updates the record of a resource around each of its actions.
//!
//! If a resource never ran here, "not installed" is as good as "not running". If it did run, "not
//! installed" only means that we cannot ask any more. A mount, an address or a daemon outlives the
//! program that created it. So a record is active from just before the start, or from when the
//! resource is first seen running, until it is seen stopped. Under a ticket, it stays until a stop.
//!
//! The record has the agent and the parameters of the start, and a stop uses these. By then the
//! configuration may have other parameters, or may lack the resource. With other parameters, the
//! agent would look for another address, mount or process.

use std::borrow::Cow;
use std::io;

use crate::outcome::{Outcome, Status};
use crate::record::{Records, ResourceRecord, UnreadableRecord};
use crate::settings::Settings;
use crate::spec::{Action, Context, ResourceSpec};

/// The record of one resource, during one action.
pub(crate) struct Ran {
    records: Records,
    /// Another manager can start the resource again at any time.
    is_foreign: bool,
    /// It was active when the present action began.
    pub(crate) before: bool,
    /// What the resource was started with, if that is known.
    started: Option<ResourceRecord>,
    /// Without the parameters of the start, no action can show that the resource has stopped.
    unreadable: Option<UnreadableRecord>,
}

/// What has run here since this node booted, and was not seen to have ended.
#[derive(Clone, Debug)]
pub struct Started {
    /// With the agent and the parameters of its start.
    pub spec: ResourceSpec,
    /// The ticket that allowed it, if one did.
    pub ticket: Option<String>,
}

impl Ran {
    /// All of this node.
    pub(crate) fn all(settings: &Settings) -> (Vec<Started>, Vec<UnreadableRecord>) {
        let records = Records::new(settings);
        let ((all, mut unreadable), mut started) = (records.list(), Vec::new());
        for mut record in all.into_iter().filter(|record| record.active && !record.promoted) {
            match record.spec() {
                Ok(spec) => started.push(Started { spec, ticket: record.tickets.drain(..).next() }),
                Err(e) => {
                    unreadable.push(UnreadableRecord::new(&records.path(&record.id, false), e));
                }
            }
        }
        (started, unreadable)
    }

    pub(crate) fn look(settings: &Settings, resource: &str) -> Self {
        let records = Records::new(settings);
        let (started, unreadable) = match records.get(resource, false) {
            Ok(record) => (record.filter(|record| record.active), None),
            Err(error) => (None, Some(error)),
        };
        let before = started.is_some() || unreadable.is_some();
        Self { records, is_foreign: settings.is_foreign, before, started, unreadable }
    }

    /// Before an action: one that may start the resource leaves its mark first.
    pub(crate) fn begin(
        &self,
        spec: &ResourceSpec,
        action: Action,
        context: &Context,
    ) -> io::Result<()> {
        match action {
            Action::Start | Action::MigrateFrom => self.try_set(spec, context),
            _ => Ok(()),
        }
    }

    /// The parameters for an action. A stop or a probe gets those with which the resource was
    /// started. Recurring monitors may have their own. The values that the cluster adds for its
    /// agents are always the current ones.
    pub(crate) fn told<'a>(
        &self,
        settings: &Settings,
        spec: &'a ResourceSpec,
        action: Action,
        probe: bool,
    ) -> Cow<'a, ResourceSpec> {
        let of_old = probe || matches!(action, Action::Stop | Action::Demote);
        let Some(before) = self.started.as_ref().filter(|_| of_old) else {
            return Cow::Borrowed(spec);
        };
        let agent = before.agent.parse().unwrap_or_else(|_| spec.agent.clone());
        // If the old agent was replaced and is no longer installed, ask the new one.
        let gone = settings.program(&agent).is_some_and(|program| !program.exists());
        if gone && agent != spec.agent {
            return Cow::Borrowed(spec);
        }
        let from_cluster = |name: &str| name.starts_with("CRM_meta_");
        let now = spec.params.iter().filter(|(name, _)| from_cluster(name));
        let before = before.params.iter().filter(|(name, _)| !from_cluster(name));
        let params = now.chain(before).map(|(name, value)| (name.clone(), value.clone()));
        Cow::Owned(ResourceSpec { agent, params: params.collect(), ..spec.clone() })
    }

    /// After an action: records what its outcome says about the resource. Other nodes treat a probe
    /// as the answer to "may it run elsewhere?".
    pub(crate) fn end(
        self,
        spec: &ResourceSpec,
        action: Action,
        context: &Context,
        mut outcome: Outcome,
    ) -> Outcome {
        let probe = context.probe;
        if outcome.timed_out || outcome.cancelled {
            return outcome;
        }
        if let Some(error) = &self.unreadable
            && matches!(
                (action, outcome.status),
                (Action::Stop, Status::Ok) | (Action::Stop | Action::Monitor, Status::NotRunning)
            )
        {
            return Outcome { status: Status::Error, reason: error.to_string(), ..outcome };
        }
        match (action, outcome.status) {
            (Action::Monitor, status) if status.is_running() && self.started.is_none() => {
                self.set(spec, context);
            }
            (Action::Reload, Status::Ok) => self.set(spec, context),
            (Action::Stop, Status::NotRunning | Status::Ok) if self.is_foreign => {
                self.deactivate(spec);
            }
            (Action::Stop, Status::NotRunning | Status::Ok) => {
                self.records.remove(&spec.id, true);
                self.records.remove(&spec.id, false);
            }
            // With other parameters than those of the start, it has checked a different thing.
            (Action::Monitor, Status::NotRunning) if probe || self.is_as_started(spec) => {
                self.deactivate(spec);
            }
            (Action::Start | Action::MigrateFrom, status) if !self.before => {
                let did_run =
                    outcome.is_ok() || outcome.exit_code.is_some() || outcome.signal.is_some();
                if matches!(status, Status::NotInstalled | Status::NotConfigured) || !did_run {
                    self.deactivate(spec);
                }
            }
            (Action::Monitor | Action::Stop, Status::NotInstalled)
                if self.before && (probe || action == Action::Stop) =>
            {
                let said = std::mem::take(&mut outcome.reason);
                let gap = if said.is_empty() { "" } else { ": " };
                outcome.status = Status::Error;
                outcome.reason = format!(
                    "not installed{gap}{said}; it has run since this node booted and may still do; \
                     install it again, or restart the node"
                );
            }
            _ => {}
        }
        outcome
    }

    fn is_as_started(&self, spec: &ResourceSpec) -> bool {
        let same =
            |s: &ResourceRecord| s.params == spec.params && s.agent == spec.agent.to_string();
        self.started.as_ref().is_none_or(same)
    }

    fn set(&self, spec: &ResourceSpec, context: &Context) {
        // A new record would hide that the resource may run under tickets.
        if self.unreadable.is_some() && context.tickets.is_empty() {
            return;
        }
        if let Err(error) = self.try_set(spec, context) {
            tracing::warn!(%error, "cannot record that a resource runs");
        }
    }

    fn try_set(&self, spec: &ResourceSpec, context: &Context) -> io::Result<()> {
        let mut new = ResourceRecord::new(spec, context.tickets.clone());
        self.records.update(&spec.id, false, |old| {
            // A cluster knows more than its action says.
            if let Some(old) = old.filter(|old| new.tickets.iter().all(|t| old.has_ticket(t))) {
                (new.tickets, new.sequence) = (old.tickets, old.sequence);
                new.stop_timeout = old.stop_timeout;
            }
            Some(new)
        })
    }

    fn deactivate(&self, spec: &ResourceSpec) {
        let change = |old: Option<_>| Some(ResourceRecord { active: false, ..old? });
        if let Err(error) = self.records.update(&spec.id, false, change) {
            tracing::warn!(%error, "cannot record that a resource has ended");
        }
    }
}
