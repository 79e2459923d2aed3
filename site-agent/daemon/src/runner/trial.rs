//! The agent's side of a trial start (`tierce drill run rehearse`).
//!
//! This module starts a ticket's data store and resources as the runner would, inside an isolation
//! that the caller has set up. It also lets the runner abort a trial before a real start or stop.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tierce_config::{Config, TicketConfig};
use tierce_enforcement::runner::ResourceRunPlan;
use tierce_executor::{Action, ActionContext, AgentClass, Executor, ResourceSpec, Settings};
use tierce_ticket::data::{CopyRole, CopyStep, StoreObservation};
use tokio::time::{Instant, sleep};

use super::executor_settings;
use super::settings::{ServiceComponent, TicketSettings};
use crate::backend::Standalone;
use crate::data::DriverError;
use crate::data::driver::DataDriver;
use crate::limits::{COPY_FAST_POLL_INTERVAL, DRIVER_ACTION_TIMEOUT};
use crate::processes::{ProcessOwner, SCAN_EXEMPTION_ENV_VAR};

/// Applies to taking the snapshot, and again to replaying its log.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_hours(24);

/// OCF agents that cannot run in a trial, grouped by what they need from outside the trial's
/// isolation.
const UNSUPPORTED_AGENTS_BY_REQUIREMENT: [(&str, &[&str]); 3] = [
    ("the real network", &["IPaddr", "IPaddr2", "IPv6addr", "IPsrcaddr", "Route", "SendArp"]),
    ("a real disk", &["Filesystem", "LVM", "LVM-activate", "Raid1", "ZFS", "drbd", "iscsi"]),
    ("a daemon of the machine", &["docker", "docker-compose", "podman", "lxc", "VirtualDomain"]),
];

/// The first process of a trial locks this file, so that the agent can find its PID and abort the
/// trial.
fn trial_lock_path(config: &Config) -> PathBuf {
    config.runtime_dir().join("trial.lock")
}

fn whole_file_write_lock() -> libc::flock {
    let (l_type, l_whence) = (libc::F_WRLCK as _, libc::SEEK_SET as _);
    libc::flock { l_type, l_whence, l_start: 0, l_len: 0, l_pid: 0 }
}

/// Registers this process as the trial until the file is closed. The caller must exit promptly on
/// SIGTERM.
///
/// # Errors
///
/// Fails if the lock file cannot be opened, or another trial holds the lock.
pub fn register_trial_process(config: &Config) -> io::Result<File> {
    let file =
        File::options().create(true).append(true).mode(0o600).open(trial_lock_path(config))?;
    fcntl(&file, FcntlArg::F_SETLK(&whole_file_write_lock()))?;
    Ok(file)
}

/// Sends SIGTERM to the running trial, if any, and does not wait. A trial must give way to the real
/// service: a resource agent could mistake the trial's processes for its own, and the trial uses
/// memory and disk space.
pub(super) fn abort_running_trial(config: &Config) {
    let mut lock = whole_file_write_lock();
    let Ok(file) = File::open(trial_lock_path(config)) else { return };
    // The kernel reports the lock's current holder, so the PID cannot be stale.
    if fcntl(&file, FcntlArg::F_GETLK(&mut lock)).is_ok() && lock.l_pid > 0 {
        let _ = kill(Pid::from_raw(lock.l_pid), Signal::SIGTERM); // it may have ended by itself
    }
}

#[derive(Debug, thiserror::Error)]
pub enum TrialError {
    /// The ticket's settings forbid any start. The string is the reason.
    #[error("{0}")]
    StartForbidden(String),
    #[error("the ticket has no resource {0} to skip")]
    UnknownResource(String),
    #[error("the driver {0} cannot take a snapshot")]
    SnapshotsUnsupported(String),
    /// The ticket has `root = true`.
    #[error("a root file system cannot be started in a trial")]
    RootFsUnsupported,
    /// Carries the driver's output, which should have been a list of existing absolute paths.
    #[error("snapshot must print the paths that it has copied: `{0:.80}`")]
    InvalidSnapshot(String),
    /// Carries the actual role, then the expected one.
    #[error("the copy is {0}, but should be {1}")]
    WrongRole(CopyRole, &'static str),
    #[error(transparent)]
    Driver(Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Executor(#[from] tierce_executor::Error),
    #[error("{}", .0.summary())]
    ActionFailed(Box<tierce_executor::Outcome>),
}

impl From<DriverError> for TrialError {
    fn from(error: DriverError) -> Self {
        Self::Driver(error.into())
    }
}

/// The data store and the resources of a ticket that a trial starts, and the resources that it
/// skips.
#[derive(Debug)]
pub struct Trial {
    pub data_store: Option<TrialDataStore>,
    /// The resources that the trial starts, in start order.
    pub resources: Vec<TrialResource>,
    /// Each entry has the form `id (reason)`.
    pub skipped_resources: Vec<String>,
}

impl Trial {
    /// Plans a trial without the resources in `skip`. Starts nothing.
    ///
    /// # Errors
    ///
    /// Fails if the ticket's settings forbid a start, `skip` names an unknown resource, the data
    /// driver cannot take snapshots, or the ticket guards the root file system.
    pub fn new(
        config: &Config,
        ticket: &TicketConfig,
        term: u64,
        skip: &[String],
    ) -> Result<Self, TrialError> {
        let ticket_settings = TicketSettings::new(ticket, &config.timing(), true, &Standalone);
        if let Some(reason) = &ticket_settings.plan.start_refusal_reason {
            return Err(TrialError::StartForbidden(reason.clone()));
        }
        if let Some(id) = skip.iter().find(|id| !ticket.resources.iter().any(|r| r.id == **id)) {
            return Err(TrialError::UnknownResource(id.clone()));
        }
        // The marker variable and the separate owner keep the agent from mistaking these processes
        // for the real service.
        let mut env = ProcessOwner::from_config(config).ticket_marker_env(&ticket.name);
        env.extend(
            [SCAN_EXEMPTION_ENV_VAR, "TIERCE_TRIAL"].map(|name| (name.to_owned(), "1".to_owned())),
        );
        env.insert("TIERCE_TERM".to_owned(), term.to_string());
        let settings =
            Settings { process_owner_id: "trial".to_owned(), ..executor_settings(config) };
        let mut trial =
            Self { data_store: None, resources: Vec::new(), skipped_resources: Vec::new() };
        for (resource_index, (component, plan)) in
            ticket_settings.components.iter().zip(&ticket_settings.plan.resources).enumerate()
        {
            match component {
                ServiceComponent::DataPrimary(data)
                    if data.builtin_driver().is_some_and(|driver| !driver.supports_snapshot) =>
                {
                    return Err(TrialError::SnapshotsUnsupported(data.driver.to_string()));
                }
                ServiceComponent::DataPrimary(data) => {
                    let driver = DataDriver::new(config, &ticket.name, data)
                        .into_trial()
                        .with_env(env.clone());
                    trial.data_store =
                        Some(TrialDataStore { driver, promote_timeout: plan.start_timeout });
                }
                ServiceComponent::Resource(spec) => {
                    let reason = if skip.contains(&spec.id) {
                        Some("it is skipped".to_owned())
                    } else if ticket_settings.starts_after_mount(resource_index) {
                        Some("it starts after a mount".to_owned())
                    } else {
                        requirement_outside_trial(spec, &settings)
                            .map(|requirement| format!("it needs {requirement}"))
                    };
                    match reason {
                        Some(reason) => {
                            trial.skipped_resources.push(format!("{} ({reason})", spec.id));
                        }
                        None => trial.resources.push(TrialResource {
                            spec: spec.clone(),
                            plan: plan.clone(),
                            env: env.clone(),
                            executor_settings: settings.clone(),
                        }),
                    }
                }
                ServiceComponent::ClusterResources(_)
                | ServiceComponent::Removed(_)
                | ServiceComponent::Borrowers(_) => {}
                ServiceComponent::RootFs => return Err(TrialError::RootFsUnsupported),
            }
        }
        Ok(trial)
    }

    pub fn total_start_timeout(&self) -> Duration {
        let resources = self.resources.iter().map(|resource| resource.plan.start_timeout);
        resources.chain(self.data_store.iter().map(|data| data.promote_timeout)).sum()
    }
}

fn requirement_outside_trial(spec: &ResourceSpec, settings: &Settings) -> Option<&'static str> {
    let name = spec.agent.agent_type.as_str();
    match &spec.agent.class {
        AgentClass::Systemd => Some("systemd"),
        AgentClass::Service if !settings.init_script_dir.join(name).is_file() => Some("systemd"),
        AgentClass::Ocf { provider } if provider == "tierce" => {
            Some(UNSUPPORTED_AGENTS_BY_REQUIREMENT[0].0)
        }
        AgentClass::Ocf { .. } => UNSUPPORTED_AGENTS_BY_REQUIREMENT
            .iter()
            .find(|(_, agents)| agents.contains(&name))
            .map(|row| row.0),
        AgentClass::Service | AgentClass::Lsb => None,
    }
}

/// The data store of a trial. Call every method except [`Self::create_snapshot`] only inside the
/// trial's isolation, because outside it they would act on the real store.
#[derive(Debug)]
pub struct TrialDataStore {
    driver: DataDriver,
    promote_timeout: Duration,
}

impl TrialDataStore {
    /// Copies the standby's data into `dir`, and returns the absolute paths of the originals. Each
    /// copy has the same path with `dir` as its root: `/var/lib/db` is copied to
    /// `<dir>/var/lib/db`.
    ///
    /// # Errors
    ///
    /// Fails if the driver fails, prints no path, or prints a path that is relative or has no copy
    /// in `dir`.
    pub async fn create_snapshot(
        &self,
        dir: &Path,
        temp_dir: &Path,
    ) -> Result<Vec<PathBuf>, TrialError> {
        let env = [("TMPDIR".to_owned(), temp_dir.display().to_string())];
        let paths =
            self.driver.clone().with_env(env.into()).create_snapshot(dir, SNAPSHOT_TIMEOUT).await?;
        let is_copied = |path: &PathBuf| path.strip_prefix("/").is_ok_and(|p| dir.join(p).exists());
        if paths.is_empty() || !paths.iter().all(is_copied) {
            let lines: Vec<_> = paths.iter().map(|path| path.to_string_lossy()).collect();
            return Err(TrialError::InvalidSnapshot(lines.join("\n")));
        }
        Ok(paths)
    }

    /// Starts the copy, and waits until it is a standby.
    ///
    /// # Errors
    ///
    /// Fails if a driver action fails, or the copy does not become a standby within 24 hours.
    pub async fn start_as_standby(&self) -> Result<StoreObservation, TrialError> {
        self.driver.run_step(&CopyStep::Start, DRIVER_ACTION_TIMEOUT).await?;
        let deadline = Instant::now() + SNAPSHOT_TIMEOUT;
        loop {
            let observation = self.driver.observe_store(DRIVER_ACTION_TIMEOUT).await?;
            match observation.role {
                CopyRole::Standby => return Ok(observation),
                CopyRole::Starting if Instant::now() < deadline => {
                    sleep(COPY_FAST_POLL_INTERVAL).await;
                }
                role => return Err(TrialError::WrongRole(role, "standby")),
            }
        }
    }

    /// Promotes the copy to a primary that has no synchronous standbys and no effective ceiling.
    ///
    /// # Errors
    ///
    /// Fails if a driver action fails, or the steps together exceed the start timeout.
    pub async fn promote(&self, standby: &StoreObservation) -> Result<(), TrialError> {
        let deadline = Instant::now() + self.promote_timeout;
        let clear_synchronous = CopyStep::SetSynchronous([].into());
        let steps = [
            Some(CopyStep::Detach),
            (!standby.synchronous.is_empty()).then_some(clear_synchronous),
            standby.write_limit.map(|_| CopyStep::SetWriteLimit(u64::MAX / 2)),
            Some(CopyStep::Promote(standby.position.unwrap_or_default().timeline + 1)),
        ];
        for step in steps.into_iter().flatten() {
            self.driver.run_step(&step, deadline.saturating_duration_since(Instant::now())).await?;
        }
        Ok(())
    }

    /// Asks the data driver for the role of the trial's copy.
    ///
    /// # Errors
    ///
    /// Fails if the driver cannot report the role, or the copy is not primary.
    pub async fn check_is_primary(&self) -> Result<(), TrialError> {
        match self.driver.observe_store(DRIVER_ACTION_TIMEOUT).await?.role {
            CopyRole::Primary => Ok(()),
            role => Err(TrialError::WrongRole(role, "primary")),
        }
    }
}

/// A resource of a trial. Run its actions only inside the trial's isolation, because they start the
/// real service's program without a ticket.
#[derive(Debug)]
pub struct TrialResource {
    spec: ResourceSpec,
    plan: ResourceRunPlan,
    env: BTreeMap<String, String>,
    executor_settings: Settings,
}

impl TrialResource {
    pub fn id(&self) -> &str {
        &self.spec.id
    }

    /// Runs the resource agent's `start` action.
    ///
    /// # Errors
    ///
    /// Fails if the executor cannot be initialized, or the action fails or times out.
    pub async fn start(&self) -> Result<(), TrialError> {
        self.run_action(Action::Start, self.plan.start_timeout).await
    }

    /// Checks that the resource is running.
    ///
    /// # Errors
    ///
    /// Fails if the executor cannot be initialized, or the monitor does not report a running
    /// resource.
    pub async fn monitor(&self) -> Result<(), TrialError> {
        self.run_action(Action::Monitor, self.plan.monitor_timeout).await
    }

    async fn run_action(&self, action: Action, timeout: Duration) -> Result<(), TrialError> {
        let executor = Executor::new(self.executor_settings.clone())?;
        let context = ActionContext {
            env: self.env.clone(),
            timeout: Some(timeout),
            ..ActionContext::default()
        };
        let outcome = executor.run(&self.spec, action, &context).await;
        let is_running = action == Action::Monitor && outcome.status.is_running();
        if outcome.is_ok() || is_running {
            Ok(())
        } else {
            Err(TrialError::ActionFailed(outcome.into()))
        }
    }
}
