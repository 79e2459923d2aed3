//! Observes whether a resource's units are contained, also by comparing the machine with its state
//! before their start.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::escape::{self, HostSnapshot};
use super::manager::ManagerProxy;
use super::scopes::{self, ScopeOwnership};
use super::{
    SystemdClient, UnitError, cleanup, mounts, permit, possibly_running_resources, run_blocking,
    slice_name_suffix,
};
use crate::containment::CgroupEscape;
use crate::limits::UNIT_EFFECT_ATTRIBUTION_WINDOW;
use crate::outcome::{Outcome, Status};
use crate::settings::Settings;

/// Evidence about the containment of a resource's units.
pub(crate) struct UnitObservation {
    /// The cgroup of one of the units, relative to the cgroup mount point. A cgroup outside the
    /// resource's slice takes precedence. `None` if no unit has a cgroup.
    pub(crate) cgroup: Option<PathBuf>,
    pub(crate) escape: Option<CgroupEscape>,
    /// Only timers and paths are active, so the units have neither a process nor a socket.
    pub(crate) is_idle: bool,
}

/// The state of the machine before a unit's start.
#[derive(Clone)]
pub(super) struct StartBaseline {
    /// Reset when the start completes, so that a slow start does not use up
    /// `UNIT_EFFECT_ATTRIBUTION_WINDOW`.
    pub(super) started_at: Instant,
    snapshot: HostSnapshot,
}

impl StartBaseline {
    pub(super) fn new(snapshot: HostSnapshot) -> Self {
        Self { started_at: Instant::now(), snapshot }
    }
}

impl SystemdClient {
    /// Some evidence of a cgroup escape is visible to only one call, so the caller must remember a
    /// reported escape until the resource's next stop.
    pub(crate) async fn observe_containment(
        &self,
        settings: &Settings,
        root: &str,
    ) -> Result<UnitObservation, UnitError> {
        let manager = self.connect().await?;
        let unit = manager.load_unit(root).await?;
        let group = Box::pin(self.discover_group(&manager, root, unit)).await?;
        let process_escape = Box::pin(scopes::record_child_scopes(&manager, root, &group)).await?;
        let mut escape = escape::find_escape_in_group(&group).or(process_escape);
        let cgroups = group.units().map(|unit| unit.exec.control_group.clone());
        let cgroups: Vec<_> = cgroups.filter(|cgroup| !cgroup.is_empty()).collect();
        let is_idle = cgroups.is_empty()
            && group
                .units()
                .all(|unit| unit.is_down() || matches!(unit.unit_type(), "timer" | "path"));
        if group.root().is_active() || !settings.is_pacemaker_managed && permit::path(root).exists()
        {
            let detached = Box::pin(scopes::find_systemd_run_units(&manager, &group)).await?;
            escape = escape.or((!detached.is_empty()).then_some(CgroupEscape::ManagerClient));
            scopes::record_scopes(&manager, root, detached, ScopeOwnership::Likely).await?;
            let has_mount =
                Box::pin(mounts::needs_mount_pulled_in_by_tierce(&manager, &group)).await?;
            escape = escape.or(has_mount.then_some(CgroupEscape::Mount));
        }
        if let Some(baseline) = self.read_and_expire_baseline(root) {
            let snapshot = run_blocking(HostSnapshot::capture).await;
            let mut new_escape =
                snapshot.escape_since(&baseline, &possibly_running_resources(settings));
            let sessions = snapshot.session_scopes_since(&baseline);
            if !sessions.is_empty() {
                let callers: Vec<_> = run_blocking(move || {
                    group
                        .units()
                        .filter(|unit| scopes::calls_su_or_runuser(unit))
                        .cloned()
                        .collect()
                })
                .await;
                if callers.iter().any(|unit| unit.exec.exec_stop.is_empty()) {
                    scopes::record_scopes(&manager, root, sessions, ScopeOwnership::Likely).await?;
                } else if callers.is_empty()
                    && Box::pin(self.has_recently_started_su_unit(&manager)).await?
                {
                    new_escape = new_escape.filter(|escape| *escape != CgroupEscape::NewSession);
                }
            }
            escape = escape.or(new_escape);
        }
        let leaf = slice_name_suffix(root);
        let cgroup = cgroups.into_iter().min_by_key(|cgroup| cgroup.contains(&leaf));
        Ok(UnitObservation { cgroup: cgroup.map(PathBuf::from), escape, is_idle })
    }

    /// Runs `monitor` for a unit that Pacemaker starts. The host snapshot taken before the latest
    /// "not running" result becomes the baseline against which the next start is compared.
    pub(crate) async fn monitor_and_update_baseline(
        &self,
        root: &str,
        monitor: impl Future<Output = Outcome>,
    ) -> Status {
        let (snapshot, outcome) = (run_blocking(HostSnapshot::capture).await, monitor.await);
        let mut baselines = self.lock_start_baselines();
        if outcome.status == Status::NotRunning {
            if let Err(error) = permit::remove_if_exists(&cleanup::baseline_path(root))
                .and_then(|()| cleanup::save_baseline_if_absent(root, &snapshot))
            {
                tracing::warn!(
                    unit = root,
                    %error,
                    "cannot save the unit's baseline; a failed start would skip its stop commands"
                );
            }
            baselines.insert(root.to_owned(), StartBaseline::new(snapshot));
        } else if let Some(baseline) = baselines.get_mut(root).filter(|_| outcome.timed_out) {
            baseline.started_at = Instant::now(); // the unit is still starting
        }
        outcome.status
    }

    /// Returns `true` if a managed unit that calls `su` has just started, and so accounts for new
    /// login sessions.
    async fn has_recently_started_su_unit(&self, manager: &ManagerProxy) -> zbus::Result<bool> {
        let roots: Vec<_> = self.lock_claims().loaded_by_root.keys().cloned().collect();
        for root in roots {
            if permit::path(&root).exists() {
                let unit = manager.load_unit(&root).await?;
                let started_at =
                    Duration::from_micros(unit.properties.inactive_exit_timestamp_monotonic);
                if tierce_sys::clock::monotonic() < started_at + UNIT_EFFECT_ATTRIBUTION_WINDOW.end
                    && run_blocking(move || scopes::calls_su_or_runuser(&unit)).await
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    pub(crate) fn has_recent_baseline(&self, root: &str) -> bool {
        self.lock_start_baselines().get(root).is_some_and(|baseline| {
            baseline.started_at.elapsed() < UNIT_EFFECT_ATTRIBUTION_WINDOW.end
        })
    }

    fn read_and_expire_baseline(&self, root: &str) -> Option<HostSnapshot> {
        let StartBaseline { started_at, snapshot } =
            self.lock_start_baselines().get(root).cloned()?;
        if started_at.elapsed() >= UNIT_EFFECT_ATTRIBUTION_WINDOW.start {
            self.lock_start_baselines().remove(root);
        }
        (started_at.elapsed() < UNIT_EFFECT_ATTRIBUTION_WINDOW.end).then_some(snapshot)
    }
}
