//! Units through systemd's D-Bus interface.
//!
//! | module | what it does |
//! |---|---|
//! | `unit`, `manager` | systemd's properties and calls |
//! | `group` | finds the sockets, timers and parts that belong to a resource's unit |
//! | `actions` | starts, stops and monitors such a group |
//! | `cleanup` | runs the stop commands that systemd has skipped |
//! | `scopes` | follows the processes that leave through `su` or `systemd-run` |
//! | `mounts` | finds the mounts that the units pull in |
//! | `permit` | lets its units start only under the lease (C6) |
//! | `drop_in`, `claims` | bind the units to permit and slice, repair that, and give them back |
//! | `escape` | looks for effects outside the cgroup (C2) |
//!
//! A unit without a ticket is only ordered before the agent, which stops it at shutdown.

mod actions;
mod claims;
mod cleanup;
mod drop_in;
mod escape;
mod group;
mod manager;
mod mounts;
mod permit;
mod scopes;
mod unit;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tierce_containment::Registry;
use tokio::sync::Mutex as AsyncMutex;
use tokio::time::{sleep, timeout};

pub use claims::{ManagedUnit, UnitRepair, UnitReport};
pub use drop_in::release_units;
pub(crate) use drop_in::slice_leaf;
pub use permit::revoke_expired_permits;
pub(crate) use permit::{IdleMarker, grant as grant_permit, permitted_tickets, revoke_permit};
pub(crate) use scopes::has_scopes;
pub use unit::unit_name;

use crate::containment::{Containment, Escape};
use crate::limits::{BUS_CONNECT, DEFAULT_TIMEOUT, UNIT_POLL, UNIT_STARTUP};
use crate::outcome::{Outcome, Status};
use crate::record::Records;
use crate::settings::{Bus, Settings};
use crate::spec::{Action, Context, ResourceSpec};
use claims::{Claims, Reconciler};
use cleanup::Cleanup;
use escape::Snapshot;
use group::{Discovery, Group, UnitTimeouts};
use manager::{Manager, error_outcome, is_transient};
use scopes::Ownership;
use unit::{Unit, split_name};

/// The agent's unit is ordered after it.
const RESOURCES_TARGET: &str = "tierce-resources.target";

/// The reason why Tierce cannot take a unit over, or give it back.
#[derive(Debug, thiserror::Error)]
pub enum UnitError {
    /// A call has failed, or D-Bus does not run.
    #[error("systemd through D-Bus: {0}")]
    Bus(#[source] Box<zbus::Error>),
    /// systemd has not answered in time.
    #[error("systemd does not answer")]
    Timeout,
    /// A drop-in, a permit or a program is not usable.
    #[error("{}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// Tierce's own units are missing.
    #[error("tierce-lease@.service is not installed")]
    NoLeaseCheck,
    /// Another drop-in of this unit sorts after Tierce's, and lets it start without the lease.
    #[error("a later drop-in of {0} resets its conditions or sets Restart=; rename that file")]
    Overridden(String),
    /// The unit pulls in this mount unit, which is no resource.
    #[error("even a skipped start mounts {0}, which can then be mounted at two sites")]
    UnmanagedMount(String),
    /// The reload of systemd has failed.
    #[error("systemd has not loaded the drop-ins")]
    NotLoaded,
    /// A unit keeps its drop-in, because it could otherwise run without a ticket.
    #[error("cannot stop and disable {unit}: {reason}")]
    Release {
        /// The unit.
        unit: String,
        /// The message of systemctl.
        reason: String,
    },
}

impl UnitError {
    fn at(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::File { path: path.to_owned(), source }
    }
}

impl From<zbus::Error> for UnitError {
    fn from(error: zbus::Error) -> Self {
        Self::Bus(Box::new(error))
    }
}

/// One action on the unit of a resource.
#[derive(Clone, Copy)]
pub(crate) struct UnitAction<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) unit: &'a str,
    pub(crate) action: Action,
    pub(crate) context: &'a Context,
    /// It decides whether a unit has stopped if its stop commands have failed.
    pub(crate) containment: Containment,
}

/// What a resource's units show of their containment.
pub(crate) struct UnitObservation {
    /// The cgroup of one of them, below the mount point. One outside the resource's slice has
    /// precedence. `None` if none has a cgroup.
    pub(crate) cgroup: Option<PathBuf>,
    pub(crate) escape: Option<Escape>,
    /// Only timers and paths are active, so the units have neither a process nor a socket.
    pub(crate) is_idle: bool,
}

/// The way to systemd: one connection, made when first needed and again after it broke.
pub(crate) struct Systemd {
    bus: Bus,
    manager: AsyncMutex<Option<Manager>>,
    claims: Mutex<Claims>,
    reconciler: AsyncMutex<Reconciler>,
    /// For each root: the timeouts of its group, as of the last action or discovery.
    timeouts: Mutex<BTreeMap<String, UnitTimeouts>>,
    /// For each unit that has just started: the time, and the machine before the start.
    baselines: Mutex<BTreeMap<String, (Instant, Snapshot)>>,
}

impl Systemd {
    pub(crate) fn new(bus: Bus) -> Self {
        Self {
            bus,
            manager: AsyncMutex::default(),
            claims: Mutex::default(),
            reconciler: AsyncMutex::default(),
            baselines: Mutex::default(),
            timeouts: Mutex::default(),
        }
    }

    /// Runs an action until `limit` or `cancel`.
    pub(crate) async fn run(
        &self,
        request: UnitAction<'_>,
        limit: Duration,
        cancel: impl Future<Output = ()>,
    ) -> Outcome {
        let (UnitAction { unit, action, .. }, started) = (request, Instant::now());
        if action == Action::Stop {
            revoke_permit(unit);
            self.baselines().remove(unit);
        }
        let mut is_unreachable = false;
        // An upgrade restarts systemd or the bus, which says nothing about the unit.
        let attempts = Box::pin(async {
            if action == Action::Start
                && let Err(error) = self.prepare_start(request).await
            {
                return Ok(Outcome::told(
                    Status::Error,
                    format!("cannot permit the start: {error}"),
                ));
            }
            loop {
                let result = self.attempt(request).await;
                let has_connected = self.manager.lock().await.is_some();
                // The guard's stop command has never connected. The bound leaves time for the
                // other resources on a machine that has no bus at all.
                let awaits_bus =
                    action == Action::Stop && started.elapsed() < BUS_CONNECT.min(limit / 4);
                match result {
                    Err(error) if (has_connected || awaits_bus) && is_transient(&error) => {
                        tracing::debug!(unit, %error, "systemd is unreachable; retrying");
                        is_unreachable = self.connect().await.is_err();
                    }
                    result => return result,
                }
                sleep(UNIT_POLL).await;
            }
        });
        let mut outcome = tokio::select! {
            result = timeout(limit, attempts) => match result {
                Ok(Ok(outcome)) => outcome,
                Ok(Err(error)) => error_outcome(unit, &error),
                Err(_) => Outcome::timed_out(limit),
            },
            () = cancel => Outcome::cancelled(),
        };
        if action == Action::Start
            && let Some((since, _)) = self.baselines().get_mut(unit)
        {
            *since = Instant::now();
        }
        if action == Action::Stop && outcome.is_ok() {
            let _ = std::fs::remove_file(cleanup::baseline_path(unit)); // it may have had no start
        }
        if outcome.timed_out && is_unreachable {
            let reason = "D-Bus does not answer; type: systemctl start dbus";
            reason.clone_into(&mut outcome.reason);
            // A failure would restart a healthy service. The reconciler reports the bus.
            if action == Action::Monitor && !request.context.probe && !has_exited(unit) {
                outcome = Outcome::told(Status::Ok, reason);
            }
        } else if outcome.timed_out {
            outcome.reason = format!("{}; see: systemctl status {unit}", outcome.reason);
        }
        outcome.duration = started.elapsed();
        outcome
    }

    async fn prepare_start(&self, request: UnitAction<'_>) -> Result<(), UnitError> {
        let UnitAction { settings, unit, context: Context { tickets, .. }, .. } = request;
        if settings.drop_in_dir().is_none() {
            return Ok(());
        }
        if tickets.is_empty() {
            // A unit that has just lost its ticket must not start under its old slice's rule.
            self.await_claim(unit, false).await;
            // An operator's command names no tickets, but needs their leases too.
            let installed = blocking(drop_in::Installed::list).await;
            let own = installed.iter().find(|file| file.root == unit);
            if own.is_none() {
                revoke_permit(unit);
            }
            return own.map_or(Ok(()), |file| permit::grant(unit, &file.owner, &file.tickets));
        }
        if let Err(error) = self.ensure_claim(settings, unit, tickets).await {
            tracing::warn!(unit, %error, "this unit may be able to start without its ticket");
        }
        let baseline = blocking(Snapshot::take).await;
        cleanup::save_baseline(unit, &baseline)?;
        self.baselines().insert(unit.to_owned(), (Instant::now(), baseline));
        permit::grant(unit, &settings.owner, tickets)
    }

    async fn attempt(&self, request: UnitAction<'_>) -> zbus::Result<Outcome> {
        let UnitAction { settings, unit, action, context, containment } = request;
        let manager = self.connect().await?;
        let mut root = manager.load(unit).await?;
        while action == Action::Monitor && actions::is_in_transition(&root) {
            if !context.probe && !settings.is_foreign && actions::is_restarting(&root) {
                return Ok(Outcome::told(Status::Ok, format!("{unit} is {}", root.state())));
            }
            sleep(UNIT_POLL).await;
            root = manager.load(unit).await?;
        }
        if action == Action::Monitor
            && !context.probe
            && self.restart_on_success(&manager, unit, &root).await?
        {
            return Ok(Outcome::told(Status::Ok, format!("{unit} has exited, and starts again")));
        }
        if let Some(outcome) = actions::check_loaded(&manager, &root, action).await? {
            return Ok(outcome);
        }
        // A probe does it in advance, so that the start need not wait for a reload.
        if (action == Action::Start || context.probe && context.tickets.is_empty())
            && let Some(directory) =
                settings.drop_in_dir().filter(|_| !context.by_hand && !settings.is_foreign)
            && let Err(error) = self.order_before_agent(&manager, &root, directory).await
        {
            tracing::warn!(unit, %error, "a shutdown may stop this unit out of order");
        }
        let has_ticket = !context.tickets.is_empty()
            || permit::required_by(&root).is_some()
            || settings.is_foreign;
        // A unit without a ticket stands alone, because its socket may be a resource too.
        let mut group =
            if has_ticket { self.group(&manager, unit, root).await? } else { Group::alone(root) };
        self.timeouts().insert(unit.to_owned(), group.timeouts());
        let cleanup = Cleanup { settings, root: unit, containment };
        match action {
            Action::Start => actions::start(&manager, &group).await,
            Action::Stop => actions::stop(&manager, &group, cleanup).await,
            Action::Monitor => {
                // Tierce has not started this unit, but will have to stop it.
                if group.root().is_active()
                    && permit::required_by(group.root()).is_some()
                    && !cleanup::baseline_path(unit).exists()
                    && let Err(error) =
                        cleanup::save_baseline(unit, &blocking(Snapshot::take).await)
                {
                    tracing::warn!(unit, %error, "a crash would skip its stop commands");
                }
                if !context.probe && group.root().is_active() {
                    self.restore_permit(settings, unit);
                    let claim = self.claims().loaded.get(unit).cloned();
                    let policies = claim.map(|c| c.drop_ins.restart_policies).unwrap_or_default();
                    if actions::restart_members(&manager, &group, &policies, settings.is_foreign)
                        .await?
                    {
                        let root = group.root().clone();
                        group = self.group(&manager, unit, root).await?;
                    }
                }
                actions::monitor(&manager, &group, cleanup).await
            }
            Action::ValidateAll => Ok(Outcome::told(Status::Ok, format!("{unit} is loaded"))),
            _ => Ok(Outcome::told(Status::Unimplemented, format!("units have no {action}"))),
        }
    }

    async fn group(&self, manager: &Manager, root: &str, unit: Unit) -> zbus::Result<Group> {
        let reserved = self.claims().reserved(root);
        Discovery { manager, root, reserved, retired: BTreeSet::new(), hints: BTreeSet::new() }
            .run(unit)
            .await
    }

    /// Applies a root's `Restart=` after an exit without an error. Returns whether it was due.
    async fn restart_on_success(
        &self,
        manager: &Manager,
        root: &str,
        unit: &Unit,
    ) -> zbus::Result<bool> {
        let is_wanted =
            self.claims().loaded.get(root).is_some_and(|c| c.drop_ins.exit_watch.is_some());
        let is_due = is_wanted
            && unit.has_finished_its_work(tierce_sys::clock::monotonic())
            && permit::path(root).exists();
        if is_due {
            manager.queue_start(root).await?;
        }
        Ok(is_due)
    }

    /// Recurring monitors run only where the resource should run.
    fn restore_permit(&self, settings: &Settings, unit: &str) {
        if let Some(claim) = self.claims().loaded.get(unit)
            && !settings.is_foreign
            && !permit::path(unit).exists()
            && let Err(error) = permit::grant(unit, &settings.owner, &claim.tickets)
        {
            tracing::warn!(unit, %error, "systemd will skip a restart of this unit");
        }
    }

    async fn order_before_agent(
        &self,
        manager: &Manager,
        unit: &Unit,
        directory: &Path,
    ) -> Result<(), UnitError> {
        let is_ordered = |unit: &Unit| unit.properties.before.iter().any(|n| n == RESOURCES_TARGET);
        if is_ordered(unit) {
            return Ok(());
        }
        drop_in::order_before_agent(directory, &unit.name)?;
        // Units that are probed together share a reload.
        let _reload = self.reconciler.lock().await;
        if !is_ordered(&manager.load(&unit.name).await?) {
            manager.reload().await?;
        }
        Ok(())
    }

    /// Starts the resource's slice, and returns its cgroup below the mount point. The cgroup stays
    /// while it is empty.
    pub(crate) async fn start_slice(
        &self,
        settings: &Settings,
        spec: &ResourceSpec,
        tickets: &[String],
    ) -> Result<PathBuf, UnitError> {
        let slice = match settings.unit(&spec.agent) {
            Some(unit) => Box::pin(self.ensure_claim(settings, &unit, tickets)).await?,
            None => return self.start_own_slice(settings, &spec.id).await,
        };
        self.with_manager(|manager| async move { manager.start_slice(&slice).await }).await
    }

    /// The same for a resource that is no unit.
    pub(crate) async fn start_own_slice(
        &self,
        settings: &Settings,
        resource: &str,
    ) -> Result<PathBuf, UnitError> {
        let slice = Registry::new(&settings.owner).slice_name(resource);
        self.with_manager(|manager| async move { manager.start_slice(&slice).await }).await
    }

    /// Moves a process into a new scope in the slice of a resource that is no unit.
    pub(crate) async fn start_scope(
        &self,
        settings: &Settings,
        resource: &str,
        pid: u32,
    ) -> Result<(), UnitError> {
        let slice = Registry::new(&settings.owner).slice_name(resource);
        let serial = tierce_sys::clock::boottime().as_micros();
        let scope = format!("{}-{serial}.scope", split_name(&slice).0);
        self.with_manager(|manager| async move { manager.start_scope(&scope, &slice, pid).await })
            .await
    }

    /// Inspects a resource's units. The caller must remember an escape until the next stop.
    pub(crate) async fn observe(
        &self,
        settings: &Settings,
        root: &str,
    ) -> Result<UnitObservation, UnitError> {
        let manager = self.connect().await?;
        let unit = manager.load(root).await?;
        let group = Box::pin(self.group(&manager, root, unit)).await?;
        let mut escape = escape::from_settings(&group);
        let mut cgroups = Vec::new();
        for unit in group.units().filter(|unit| !unit.exec.control_group.is_empty()) {
            let cgroup = unit.exec.control_group.clone();
            cgroups.push(cgroup.clone());
            if unit.is_worker() {
                let processes = manager.processes(&unit.name).await?;
                let (found, scopes) =
                    blocking(move || escape::from_processes(&cgroup, &processes)).await;
                escape = escape.or(found);
                scopes::record(&manager, root, scopes, Ownership::Certain).await?;
            }
        }
        let is_idle = cgroups.is_empty()
            && group.units().all(|unit| unit.is_down() || matches!(unit.kind(), "timer" | "path"));
        if group.root().is_active() || !settings.is_foreign && permit::path(root).exists() {
            let detached = Box::pin(scopes::detached_units(&manager, &group)).await?;
            escape = escape.or((!detached.is_empty()).then_some(Escape::ManagerClient));
            scopes::record(&manager, root, detached, Ownership::Likely).await?;
            let has_mount = Box::pin(mounts::has_recorded(&manager, &group)).await?;
            escape = escape.or(has_mount.then_some(Escape::Mount));
        }
        if let Some(baseline) = self.recent_baseline(root) {
            let snapshot = blocking(Snapshot::take).await;
            let mut new = snapshot.escape_since(&baseline, &running_resources(settings));
            let sessions = snapshot.sessions_since(&baseline);
            if !sessions.is_empty() {
                let callers: Vec<_> = blocking(move || {
                    group.units().filter(|unit| scopes::opens_session(unit)).cloned().collect()
                })
                .await;
                if callers.iter().any(|unit| unit.exec.exec_stop.is_empty()) {
                    scopes::record(&manager, root, sessions, Ownership::Likely).await?;
                } else if callers.is_empty() && Box::pin(self.explains_sessions(&manager)).await? {
                    new = new.filter(|escape| *escape != Escape::NewSession);
                }
            }
            escape = escape.or(new);
        }
        let leaf = slice_leaf(root);
        let cgroup = cgroups.into_iter().min_by_key(|cgroup| cgroup.contains(&leaf));
        Ok(UnitObservation { cgroup: cgroup.map(PathBuf::from), escape, is_idle })
    }

    /// Runs the `monitor` of a unit that another manager starts. The last state of the machine
    /// before a "not running" is the baseline of the next start.
    pub(crate) async fn track_baseline(
        &self,
        root: &str,
        monitor: impl Future<Output = Outcome>,
    ) -> Status {
        let (snapshot, outcome) = (blocking(Snapshot::take).await, monitor.await);
        let mut baselines = self.baselines();
        if outcome.status == Status::NotRunning {
            if let Err(error) = permit::remove_file(&cleanup::baseline_path(root))
                .and_then(|()| cleanup::save_baseline(root, &snapshot))
            {
                tracing::warn!(unit = root, %error, "a failed start would skip its stop commands");
            }
            baselines.insert(root.to_owned(), (Instant::now(), snapshot));
        } else if let Some((since, _)) = baselines.get_mut(root).filter(|_| outcome.timed_out) {
            *since = Instant::now(); // its start is slow
        }
        outcome.status
    }

    /// Whether a managed unit that calls `su` has just started, so that new sessions are its own.
    async fn explains_sessions(&self, manager: &Manager) -> zbus::Result<bool> {
        let roots: Vec<_> = self.claims().loaded.keys().cloned().collect();
        for root in roots {
            if permit::path(&root).exists() {
                let unit = manager.load(&root).await?;
                let began =
                    Duration::from_micros(unit.properties.inactive_exit_timestamp_monotonic);
                if tierce_sys::clock::monotonic() < began + UNIT_STARTUP.end
                    && blocking(move || scopes::opens_session(&unit)).await
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Whether this process can still compare the machine with its state before the unit's start.
    pub(crate) fn has_baseline(&self, root: &str) -> bool {
        self.baselines().get(root).is_some_and(|(since, _)| since.elapsed() < UNIT_STARTUP.end)
    }

    fn recent_baseline(&self, root: &str) -> Option<Snapshot> {
        let (since, baseline) = self.baselines().get(root).cloned()?;
        if since.elapsed() >= UNIT_STARTUP.start {
            self.baselines().remove(root);
        }
        (since.elapsed() < UNIT_STARTUP.end).then_some(baseline)
    }

    pub(crate) fn timeouts(&self) -> MutexGuard<'_, BTreeMap<String, UnitTimeouts>> {
        self.timeouts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn baselines(&self) -> MutexGuard<'_, BTreeMap<String, (Instant, Snapshot)>> {
        self.baselines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Bounds the calls that no action's timeout covers.
    async fn with_manager<T, F: Future<Output = zbus::Result<T>>>(
        &self,
        calls: impl FnOnce(Manager) -> F,
    ) -> Result<T, UnitError> {
        let calls = Box::pin(calls(self.connect().await?));
        Ok(timeout(DEFAULT_TIMEOUT, calls).await.map_err(|_| UnitError::Timeout)??)
    }

    async fn connect(&self) -> zbus::Result<Manager> {
        let mut current = self.manager.lock().await;
        if let Some(manager) = current.as_ref().filter(|manager| manager.is_connected()) {
            return Ok(manager.clone());
        }
        let builder = match &self.bus {
            Bus::System => zbus::connection::Builder::system(),
            Bus::Address(address) => zbus::connection::Builder::address(address.as_str()),
        };
        let connection = timeout(BUS_CONNECT, builder.build())
            .await
            .map_err(|_| zbus::Error::Failure(format!("no answer in {BUS_CONNECT:?}")))??;
        Ok(current.insert(Manager::new(&connection).await?).clone())
    }
}

/// Whether a service is down, as far as systemd's files on tmpfs show. That is no proof of a stop.
fn has_exited(unit: &str) -> bool {
    let link = format!("/run/systemd/units/invocation:{unit}");
    split_name(unit).1 == "service" && !Path::new(&link).is_symlink()
}

fn running_resources(settings: &Settings) -> Vec<ResourceSpec> {
    // The records learn of another manager's starts only afterwards.
    let records = Records::new(settings).list().0.into_iter();
    records.filter(|r| r.active || settings.is_foreign).filter_map(|r| r.spec().ok()).collect()
}

/// Keeps file system calls off the thread that renews the lease.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(_)) => std::future::pending().await, // the runtime is shutting down
    }
}
