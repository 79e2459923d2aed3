//! Updates the record of a resource around each of its actions.
//!
//! If a resource never ran here, "not installed" is as good as "not running". If it did run, "not
//! installed" only means that its state is unknown, because a mount, an address or a daemon
//! outlives the program that created it. So a record is active from just before the start, or from
//! when the resource is first seen running, until the resource is seen stopped. The record of a
//! resource under a ticket is kept, even if inactive, until a stop succeeds.
//!
//! The record has the agent and the parameters of the start, and a stop uses these. By then the
//! configuration may have other parameters, or may lack the resource. With other parameters, the
//! agent would look for another address, mount or process.

use std::borrow::Cow;
use std::io;

use crate::outcome::{Outcome, Status};
use crate::record::{ResourceRecord, ResourceRecordStore, UnreadableRecord};
use crate::settings::Settings;
use crate::spec::{Action, ActionContext, ResourceSpec};

/// Holds the state of a resource's record from before an action, to update the record afterwards.
pub(crate) struct ActionRecorder {
    records: ResourceRecordStore,
    /// Pacemaker can restart the resource at any time, so a stop must keep the record.
    is_pacemaker_managed: bool,
    /// An unreadable record also counts as active.
    pub(crate) was_active: bool,
    active_record: Option<ResourceRecord>,
    /// Set if the record is unreadable. The parameters of the start are then unknown, so no action
    /// can prove that the resource has stopped.
    read_error: Option<UnreadableRecord>,
}

/// A resource that has run since boot and has not been observed stopped.
#[derive(Clone, Debug)]
pub struct StartedResource {
    /// Holds the agent and parameters used for the start, which may differ from the configuration.
    pub spec: ResourceSpec,
    /// The first of the resource's tickets, if it has any.
    pub ticket: Option<String>,
}

impl ActionRecorder {
    pub(crate) fn list_started_resources(
        settings: &Settings,
    ) -> (Vec<StartedResource>, Vec<UnreadableRecord>) {
        let records = ResourceRecordStore::new(settings);
        let ((readable, mut unreadable), mut started) = (records.list(), Vec::new());
        for mut record in readable.into_iter().filter(|record| record.active && !record.promoted) {
            match record.to_spec() {
                Ok(spec) => {
                    started.push(StartedResource { spec, ticket: record.tickets.drain(..).next() });
                }
                Err(e) => {
                    unreadable.push(UnreadableRecord::new(&records.path(&record.id, false), e));
                }
            }
        }
        (started, unreadable)
    }

    pub(crate) fn load(settings: &Settings, resource: &str) -> Self {
        let records = ResourceRecordStore::new(settings);
        let (started, unreadable) = match records.get(resource, false) {
            Ok(record) => (record.filter(|record| record.active), None),
            Err(error) => (None, Some(error)),
        };
        let was_active = started.is_some() || unreadable.is_some();
        Self {
            records,
            is_pacemaker_managed: settings.is_pacemaker_managed,
            was_active,
            active_record: started,
            read_error: unreadable,
        }
    }

    /// An action that may start the resource is recorded before it runs.
    pub(crate) fn record_start_in_advance(
        &self,
        spec: &ResourceSpec,
        action: Action,
        context: &ActionContext,
    ) -> io::Result<()> {
        match action {
            Action::Start | Action::MigrateFrom => self.try_mark_active(spec, context),
            _ => Ok(()),
        }
    }

    /// A stop, demotion or probe gets the parameters with which the resource was started. Other
    /// actions get `spec` unchanged, because a recurring monitor may have parameters of its own.
    /// The `CRM_meta_*` values are always the current ones.
    pub(crate) fn spec_for_action<'a>(
        &self,
        settings: &Settings,
        spec: &'a ResourceSpec,
        action: Action,
        is_probe: bool,
    ) -> Cow<'a, ResourceSpec> {
        let needs_start_params = is_probe || matches!(action, Action::Stop | Action::Demote);
        let Some(recorded) = self.active_record.as_ref().filter(|_| needs_start_params) else {
            return Cow::Borrowed(spec);
        };
        let agent = recorded.agent.parse().unwrap_or_else(|_| spec.agent.clone());
        // If the old agent was replaced and is no longer installed, use the new one.
        let is_uninstalled = settings.agent_path(&agent).is_some_and(|program| !program.exists());
        if is_uninstalled && agent != spec.agent {
            return Cow::Borrowed(spec);
        }
        let from_cluster = |name: &str| name.starts_with("CRM_meta_");
        let current = spec.params.iter().filter(|(name, _)| from_cluster(name));
        let recorded = recorded.params.iter().filter(|(name, _)| !from_cluster(name));
        let params = current.chain(recorded).map(|(name, value)| (name.clone(), value.clone()));
        Cow::Owned(ResourceSpec { agent, params: params.collect(), ..spec.clone() })
    }

    /// Updates the record. If the outcome claims that the resource is not running but cannot prove
    /// it, returns an error outcome instead, because other nodes would take the claim as permission
    /// to start the resource.
    pub(crate) fn record_and_vet_outcome(
        self,
        spec: &ResourceSpec,
        action: Action,
        context: &ActionContext,
        mut outcome: Outcome,
    ) -> Outcome {
        let is_probe = context.is_probe;
        if outcome.timed_out || outcome.cancelled {
            return outcome;
        }
        if let Some(error) = &self.read_error
            && matches!(
                (action, outcome.status),
                (Action::Stop, Status::Ok) | (Action::Stop | Action::Monitor, Status::NotRunning)
            )
        {
            return Outcome { status: Status::Error, reason: error.to_string(), ..outcome };
        }
        match (action, outcome.status) {
            (Action::Monitor, status) if status.is_running() && self.active_record.is_none() => {
                self.mark_active(spec, context);
            }
            (Action::Reload, Status::Ok) => self.mark_active(spec, context),
            (Action::Stop, Status::NotRunning | Status::Ok) if self.is_pacemaker_managed => {
                self.mark_inactive(spec);
            }
            (Action::Stop, Status::NotRunning | Status::Ok) => {
                self.records.remove(&spec.id, true);
                self.records.remove(&spec.id, false);
            }
            // A monitor with different parameters than the start has checked a different instance.
            (Action::Monitor, Status::NotRunning)
                if is_probe || self.matches_started_spec(spec) =>
            {
                self.mark_inactive(spec);
            }
            (Action::Start | Action::MigrateFrom, status) if !self.was_active => {
                let did_run =
                    outcome.is_ok() || outcome.exit_code.is_some() || outcome.signal.is_some();
                if matches!(status, Status::NotInstalled | Status::NotConfigured) || !did_run {
                    self.mark_inactive(spec);
                }
            }
            (Action::Monitor | Action::Stop, Status::NotInstalled)
                if self.was_active && (is_probe || action == Action::Stop) =>
            {
                let detail = std::mem::take(&mut outcome.reason);
                let separator = if detail.is_empty() { "" } else { ": " };
                outcome.status = Status::Error;
                outcome.reason = format!(
                    "not installed{separator}{detail}; it has run since this node booted and may \
                     still be running; install it again, or restart the node"
                );
            }
            _ => {}
        }
        outcome
    }

    fn matches_started_spec(&self, spec: &ResourceSpec) -> bool {
        let same =
            |s: &ResourceRecord| s.params == spec.params && s.agent == spec.agent.to_string();
        self.active_record.as_ref().is_none_or(same)
    }

    fn mark_active(&self, spec: &ResourceSpec, context: &ActionContext) {
        // Do not replace an unreadable record by one without tickets. The resource may run under
        // tickets, and the new record would hide that.
        if self.read_error.is_some() && context.tickets.is_empty() {
            return;
        }
        if let Err(error) = self.try_mark_active(spec, context) {
            tracing::warn!(%error, "cannot record that a resource runs");
        }
    }

    fn try_mark_active(&self, spec: &ResourceSpec, context: &ActionContext) -> io::Result<()> {
        let mut new = ResourceRecord::new(spec, context.tickets.clone());
        self.records.update(&spec.id, false, |old| {
            // Keep the tickets, start sequence and stop timeout that the cluster has recorded,
            // because the action's context does not carry all of them.
            if let Some(old) = old.filter(|old| new.tickets.iter().all(|t| old.has_ticket(t))) {
                (new.tickets, new.start_sequence) = (old.tickets, old.start_sequence);
                new.stop_timeout = old.stop_timeout;
            }
            Some(new)
        })
    }

    fn mark_inactive(&self, spec: &ResourceSpec) {
        let change = |old: Option<_>| Some(ResourceRecord { active: false, ..old? });
        if let Err(error) = self.records.update(&spec.id, false, change) {
            tracing::warn!(%error, "cannot record that a resource has stopped");
        }
    }
}
