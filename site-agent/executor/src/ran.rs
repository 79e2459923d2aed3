//! Records which resources have run since this node booted.
//!
//! If a resource never ran here, "not installed" is as good as "not running". If it did run, "not
//! installed" only means that we cannot ask any more. A mount, an address or a daemon outlives the
//! program that created it. So a marker exists from just before the first start, or from when the
//! resource is first seen running, until it is seen stopped. The next process can find the marker,
//! and so can the guard when it stops resources for a process that hangs.
//!
//! The marker has the agent and the parameters of the start, and a stop uses these. By then the
//! configuration may have other parameters, or may lack the resource. With other parameters, the
//! agent would look for another address, mount or process.

use std::borrow::Cow;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use tierce_sys::fs::AtomicWrite;

use crate::outcome::{Outcome, Status};
use crate::record::{self, ResourceRecord, UnreadableRecord};
use crate::settings::Settings;
use crate::spec::{Action, Context, ResourceSpec};

/// Beneath the folder for the agents' state.
const FOLDER: &str = "tierce-has-run";

fn folder(settings: &Settings) -> PathBuf {
    settings.rsctmp.join(FOLDER).join(settings.node.replace('/', "%"))
}

/// The mark of one resource.
pub(crate) struct Ran {
    pub(crate) path: PathBuf,
    /// It was there when the present action began.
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
        record::read_all(&folder(settings), |path| {
            let Some(mut record) = read(path)? else { return Ok(None) };
            let spec = record.spec().map_err(|e| UnreadableRecord::new(path, e))?;
            Ok(Some(Started { spec, ticket: record.tickets.pop() }))
        })
    }

    pub(crate) fn look(settings: &Settings, resource: &str) -> Self {
        let path = folder(settings).join(resource);
        match read(&path) {
            Ok(started) => Self { path, before: started.is_some(), started, unreadable: None },
            Err(e) => Self { path, before: true, started: None, unreadable: Some(e) },
        }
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
            (Action::Stop, Status::NotRunning | Status::Ok) => self.clear(),
            // With other parameters than those of the start, it has checked a different thing.
            (Action::Monitor, Status::NotRunning) if probe || self.is_as_started(spec) => {
                self.clear();
            }
            (Action::Start | Action::MigrateFrom, status) if !self.before => {
                let did_run =
                    outcome.is_ok() || outcome.exit_code.is_some() || outcome.signal.is_some();
                if matches!(status, Status::NotInstalled | Status::NotConfigured) || !did_run {
                    self.clear();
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
        if let Err(error) = self.try_set(spec, context) {
            tracing::warn!(%error, "cannot record that a resource runs");
        }
    }

    fn try_set(&self, spec: &ResourceSpec, context: &Context) -> io::Result<()> {
        let tickets = context.env.get("TIERCE_TICKET").into_iter().cloned().collect();
        let start = ResourceRecord::new(spec, tickets);
        if self.started.as_ref() == Some(&start) {
            return Ok(());
        }
        let folder = self.path.parent().map_or(Ok(()), fs::create_dir_all);
        let written = folder.and_then(|()| write(&self.path, &start));
        written.map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", self.path.display())))
    }

    fn clear(&self) {
        match fs::remove_file(&self.path) {
            Err(why) if why.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(%why, mark = %self.path.display(), "remembered although it ended");
            }
            _ => {}
        }
    }
}

/// Returns `None` if there is no mark of this boot.
fn read(path: &Path) -> Result<Option<ResourceRecord>, UnreadableRecord> {
    let parse = |text: &str| {
        let (written_in, start) = text.split_once('\n').unwrap_or_default();
        // The folder may survive a reboot. An id that is missing or cut short does not prove one.
        let current = tierce_sys::boot_id().unwrap_or_default();
        if written_in.len() == current.len() && written_in != current {
            return Ok(None);
        }
        Ok(Some(serde_json::from_str(start)?))
    };
    record::read(path, parse).map(Option::flatten)
}

/// A reader finds the old mark or the new one. Parameters may be passwords.
fn write(path: &Path, start: &ResourceRecord) -> io::Result<()> {
    let boot = tierce_sys::boot_id().unwrap_or_default();
    AtomicWrite::volatile().write(path, format!("{boot}\n{}", serde_json::to_string(start)?))
}
