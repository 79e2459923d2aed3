//! The agent's side of a trial start (`tierce drill run rehearse`): it starts a ticket's parts as
//! the runner does, and it lets the runner end a trial. The caller isolates them first.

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
use tierce_enforcement::runner::PartPlan;
use tierce_executor::{Action, Class, Context, Executor, ResourceSpec, Settings};
use tierce_ticket::data::{CopyRole, CopyStep, Observation};
use tokio::time::{Instant, sleep};

use super::executor_settings;
use super::settings::{Setting, Work};
use crate::backend::Standalone;
use crate::data::DriverError;
use crate::data::driver::Driver;
use crate::limits::{COPY_ACTION, COPY_POLL_SOON};
use crate::processes::{HANDLER_MARK, Owner};

/// The longest time for a snapshot, and for the replay of its log.
const COPYING: Duration = Duration::from_hours(24);

/// Resource agents that need what a trial does not have.
const NEEDS: [(&str, &[&str]); 3] = [
    ("the real network", &["IPaddr", "IPaddr2", "IPv6addr", "IPsrcaddr", "Route", "SendArp"]),
    ("a real disk", &["Filesystem", "LVM", "LVM-activate", "Raid1", "ZFS", "drbd", "iscsi"]),
    ("a daemon of the machine", &["docker", "docker-compose", "podman", "lxc", "VirtualDomain"]),
];

/// The file that the first process of a trial locks.
fn lock_path(config: &Config) -> PathBuf {
    config.runtime_dir().join("trial.lock")
}

fn whole_file() -> libc::flock {
    let (l_type, l_whence) = (libc::F_WRLCK as _, libc::SEEK_SET as _);
    libc::flock { l_type, l_whence, l_start: 0, l_len: 0, l_pid: 0 }
}

/// Registers this process as the trial until the file is closed. It must obey SIGTERM at once.
pub fn register(config: &Config) -> io::Result<File> {
    let file = File::options().create(true).append(true).mode(0o600).open(lock_path(config))?;
    fcntl(&file, FcntlArg::F_SETLK(&whole_file()))?;
    Ok(file)
}

/// Ends the trial, if one runs, and does not wait. A resource agent could take the trial's
/// processes for its own, and the trial uses memory and disks that a real start needs.
pub(super) fn end(config: &Config) {
    let mut lock = whole_file();
    let Ok(file) = File::open(lock_path(config)) else { return };
    // The kernel names the holder of the lock, so the number cannot be stale.
    if fcntl(&file, FcntlArg::F_GETLK(&mut lock)).is_ok() && lock.l_pid > 0 {
        let _ = kill(Pid::from_raw(lock.l_pid), Signal::SIGTERM); // it may have ended by itself
    }
}

/// Why a trial cannot begin, or one of its steps has failed.
#[derive(Debug, thiserror::Error)]
pub enum TrialError {
    /// The ticket's settings forbid any start, for this reason.
    #[error("{0}")]
    Forbidden(String),
    /// The operator has named a resource that does not exist.
    #[error("the ticket has no resource {0} to skip")]
    UnknownResource(String),
    /// The driver of this name lacks the action.
    #[error("the driver {0} cannot take a snapshot")]
    NoSnapshots(String),
    /// The ticket has `root = true`.
    #[error("a root file system has no trial start")]
    Root,
    /// The driver has printed this in place of paths.
    #[error("snapshot must print the paths that it has copied: `{0:.80}`")]
    InvalidSnapshot(String),
    /// The copy has the first role, and should have the second.
    #[error("the copy is {0}, and no {1}")]
    WrongRole(CopyRole, &'static str),
    /// An action of the data driver has failed.
    #[error(transparent)]
    Driver(Box<dyn std::error::Error + Send + Sync>),
    /// Resource agents cannot be run.
    #[error(transparent)]
    Executor(#[from] tierce_executor::Error),
    /// An action of a resource agent has failed.
    #[error("{}", .0.summary())]
    Resource(Box<tierce_executor::Outcome>),
}

impl From<DriverError> for TrialError {
    fn from(error: DriverError) -> Self {
        Self::Driver(error.into())
    }
}

/// A ticket's parts, as a trial starts them.
#[derive(Debug)]
pub struct Trial {
    /// The ticket's data.
    pub data: Option<TrialData>,
    /// The resources that can be tried, in their order.
    pub resources: Vec<TrialResource>,
    /// The other resources, each with the reason.
    pub not_tried: Vec<String>,
}

impl Trial {
    /// `skip` names resources to leave out. The error says why nothing can be tried.
    pub fn new(
        config: &Config,
        ticket: &TicketConfig,
        term: u64,
        skip: &[String],
    ) -> Result<Self, TrialError> {
        let setting = Setting::new(ticket, &config.timing(), true, &Standalone);
        if let Some(why) = &setting.plan.forbidden {
            return Err(TrialError::Forbidden(why.clone()));
        }
        if let Some(id) = skip.iter().find(|id| !ticket.resources.iter().any(|r| r.id == **id)) {
            return Err(TrialError::UnknownResource(id.clone()));
        }
        // The mark and the owner keep the agent from taking these processes for the ticket's.
        let mut env = Owner::of(config).marks(&ticket.name);
        env.extend([HANDLER_MARK, "TIERCE_TRIAL"].map(|name| (name.to_owned(), "1".to_owned())));
        env.insert("TIERCE_TERM".to_owned(), term.to_string());
        let settings = Settings { owner: "trial".to_owned(), ..executor_settings(config) };
        let mut trial = Self { data: None, resources: Vec::new(), not_tried: Vec::new() };
        for (part, (work, plan)) in setting.specs.iter().zip(&setting.plan.parts).enumerate() {
            match work {
                Work::Data(data) if data.shipped().is_some_and(|driver| !driver.snapshots) => {
                    return Err(TrialError::NoSnapshots(data.driver.to_string()));
                }
                Work::Data(data) => {
                    let driver =
                        Driver::new(config, &ticket.name, data).unregistered().with(env.clone());
                    trial.data = Some(TrialData { driver, timeout: plan.start_timeout });
                }
                Work::Resource(spec) => {
                    let why = if skip.contains(&spec.id) {
                        Some("it is skipped".to_owned())
                    } else if setting.is_behind_mount(part) {
                        Some("it starts after a mount".to_owned())
                    } else {
                        needs(spec, &settings).map(|what| format!("it needs {what}"))
                    };
                    match why {
                        Some(why) => trial.not_tried.push(format!("{} ({why})", spec.id)),
                        None => trial.resources.push(TrialResource {
                            spec: spec.clone(),
                            plan: plan.clone(),
                            env: env.clone(),
                            settings: settings.clone(),
                        }),
                    }
                }
                Work::Cluster(_) | Work::Removed(_) => {}
                Work::Root => return Err(TrialError::Root),
            }
        }
        Ok(trial)
    }

    /// The sum of the timeouts of the starts.
    pub fn longest(&self) -> Duration {
        let resources = self.resources.iter().map(|resource| resource.plan.start_timeout);
        resources.chain(self.data.iter().map(|data| data.timeout)).sum()
    }
}

fn needs(spec: &ResourceSpec, settings: &Settings) -> Option<&'static str> {
    let name = spec.agent.agent_type.as_str();
    match &spec.agent.class {
        Class::Systemd => Some("systemd"),
        Class::Service if !settings.lsb_dir.join(name).is_file() => Some("systemd"),
        Class::Ocf { provider } if provider == "tierce" => Some(NEEDS[0].0),
        Class::Ocf { .. } => NEEDS.iter().find(|(_, all)| all.contains(&name)).map(|row| row.0),
        Class::Service | Class::Lsb => None,
    }
}

/// The data of a trial. Only [`Self::snapshot`] may run outside of the isolation.
#[derive(Debug)]
pub struct TrialData {
    driver: Driver,
    timeout: Duration,
}

impl TrialData {
    /// Copies the standby below `folder`, and returns the paths that the copy replaces.
    pub async fn snapshot(
        &self,
        folder: &Path,
        temporary: &Path,
    ) -> Result<Vec<PathBuf>, TrialError> {
        let env = [("TMPDIR".to_owned(), temporary.display().to_string())];
        let said = self.driver.clone().with(env.into()).snapshot(folder, COPYING).await?;
        let copied = |path: &str| path.starts_with('/') && folder.join(&path[1..]).exists();
        if said.is_empty() || !said.lines().all(copied) {
            return Err(TrialError::InvalidSnapshot(said));
        }
        Ok(said.lines().map(PathBuf::from).collect())
    }

    /// Starts the copy, and waits until it is a standby.
    pub async fn start(&self) -> Result<Observation, TrialError> {
        self.driver.run(&CopyStep::Start, COPY_ACTION).await?;
        let until = Instant::now() + COPYING;
        loop {
            let seen = self.driver.position(COPY_ACTION).await?;
            match seen.role {
                CopyRole::Standby => return Ok(seen),
                CopyRole::Starting if Instant::now() < until => sleep(COPY_POLL_SOON).await,
                role => return Err(TrialError::WrongRole(role, "standby")),
            }
        }
    }

    /// Makes the standby a primary that waits for nobody.
    pub async fn promote(&self, standby: &Observation) -> Result<(), TrialError> {
        let until = Instant::now() + self.timeout;
        let alone = CopyStep::Synchronize([].into());
        let steps = [
            Some(CopyStep::Detach),
            (!standby.synchronous.is_empty()).then_some(alone),
            standby.limit.map(|_| CopyStep::Limit(u64::MAX / 2)),
            Some(CopyStep::Promote(standby.position.unwrap_or_default().timeline + 1)),
        ];
        for step in steps.into_iter().flatten() {
            self.driver.run(&step, until.saturating_duration_since(Instant::now())).await?;
        }
        Ok(())
    }

    /// Whether it is the primary.
    pub async fn monitor(&self) -> Result<(), TrialError> {
        match self.driver.position(COPY_ACTION).await?.role {
            CopyRole::Primary => Ok(()),
            role => Err(TrialError::WrongRole(role, "primary")),
        }
    }
}

/// A resource of a trial. It must run only inside of the isolation.
#[derive(Debug)]
pub struct TrialResource {
    spec: ResourceSpec,
    plan: PartPlan,
    env: BTreeMap<String, String>,
    settings: Settings,
}

impl TrialResource {
    /// Its name.
    pub fn id(&self) -> &str {
        &self.spec.id
    }

    /// Starts it.
    pub async fn start(&self) -> Result<(), TrialError> {
        self.act(Action::Start, self.plan.start_timeout).await
    }

    /// Whether it runs.
    pub async fn monitor(&self) -> Result<(), TrialError> {
        self.act(Action::Monitor, self.plan.monitor_timeout).await
    }

    async fn act(&self, action: Action, time: Duration) -> Result<(), TrialError> {
        let executor = Executor::new(self.settings.clone())?;
        let context = Context { env: self.env.clone(), timeout: Some(time), ..Context::default() };
        let outcome = executor.run(&self.spec, action, &context).await;
        let runs = action == Action::Monitor && outcome.status.is_running();
        if outcome.is_ok() || runs { Ok(()) } else { Err(TrialError::Resource(outcome.into())) }
    }
}
