//! Starts the agent's parts in order, each after those that it depends on.
//!
//! The order is: lock → room → history → link and member (store, certificate) → runner → control
//! socket → metrics. The lock on the data directory proves that the previous agent on this node has
//! ended. That allows this agent to take over its session.
//!
//! *Room*: an agent ends when its disk is full (R6), and its service manager restarts it. If the
//! disk is still full, it would take part briefly and fail at its next decision. After a few such
//! rounds, the service manager would give up. So the agent waits here for free space.

use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use sd_notify::NotifyState;
use tierce_config::{Config, Level, check};
use tierce_link::pki::{CERT_FILE, MemberDir};
use tierce_link::{Settings, TenantQuota};
use tierce_member::{Host, HostError, HostOptions, MemberOptions, PeerAddress, older_store_advice};
use tierce_remedy::{Remedy, Tierce, Verb, remedy};
use tierce_store::{check_room, secret};
use tierce_ticket::configuration::Role;
use tierce_ticket::ids::NameError;
use tierce_ticket::member::PlannedMember;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::standby::Turn;
use super::{Agent, Heard, Signals};
use crate::authority::serve_joins;
use crate::backend::SiteBackend;
use crate::control::answer::{code, error};
use crate::history::{History, HistoryError};
use crate::limits::{MAX_REQUESTS, ROOM_EVERY, ROOM_PATIENCE};
use crate::runner::{Runner, RunnerError, RunnerOptions};
use crate::shared::{InForce, Shared};
use crate::stores::{history_dir, store_dir};
use crate::{control, metrics, report};

/// Why the agent did not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    /// Another one runs.
    #[error("another agent uses {}: two of them must never run; stop it first", .0.display())]
    Locked(PathBuf),
    /// It would found a second cluster beside its old one.
    #[error("the store is empty, and the file leaves out {0}, a site of this site's cluster")]
    SecondCluster(String),
    /// This node cannot act for its site.
    #[error("this node has no certificate of its site: {0}")]
    Uncertified(String),
    /// The system.
    #[error("{what}: {source}; nothing was started; check the path, its owner and the disk")]
    Io {
        /// What was tried.
        what: String,
        /// What the system said.
        source: std::io::Error,
    },
    /// Names (checked with the file; a defect if it comes here).
    #[error(transparent)]
    Name(#[from] NameError),
    /// Link, store or member.
    #[error(transparent)]
    Host(#[from] HostError),
    /// The runner.
    #[error(transparent)]
    Runner(#[from] RunnerError),
    /// The history.
    #[error(transparent)]
    History(#[from] HistoryError),
}

impl StartError {
    /// What follows from it, where to look, and the safer way.
    pub(crate) fn advice(&self) -> (String, Remedy, Remedy) {
        let effect = "the agent was not started".to_owned();
        match self {
            Self::Host(HostError::Store(e)) => (
                format!("{effect}; {}", e.effect()),
                remedy!("the files under `data`/store"),
                remedy!("{}", e.next_step()),
            ),
            Self::Host(HostError::Inconsistent(_)) => (
                format!("{effect}; this store is no voter any more (R5a)"),
                remedy!("the files under `data`/store"),
                remedy!(
                    "keep the directory for a look, then have the member re-admitted with an \
                     empty one"
                ),
            ),
            Self::Host(HostError::OlderStore { .. }) => {
                let (follows, next) = older_store_advice();
                (format!("{effect}; {follows}"), remedy!("the files under `data`/store"), next)
            }
            Self::SecondCluster(site) => (
                format!(
                    "{effect}: a new cluster would run the services beside {site}, if it returns"
                ),
                remedy!("docs/disaster.md"),
                remedy!(
                    "put the store and the file back, then: {}; if that site was \
                     removed or its disks are wiped, delete `data`/known-sites",
                    Tierce::SitesGoAlone
                ),
            ),
            Self::Uncertified(_) => (
                format!("{effect}: it could not act for its site if the other nodes were lost"),
                Tierce::ConfigCheck.into(),
                remedy!(
                    "on a node that has joined: {}; then here: {}",
                    Tierce::Invite(&"NODE"),
                    Verb::Join
                ),
            ),
            _ => (effect, Tierce::ConfigCheck.into(), remedy!("remove the cause, then try again")),
        }
    }

    /// The system refused something.
    pub(super) fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> Self {
        let what = what.into();
        move |source| Self::Io { what, source }
    }
}

/// The lock on the data directory, held until the process ends.
pub(crate) type Lock = Flock<File>;

/// Creates and locks the data directory. This comes first, because everything else is in it.
pub(crate) fn lock(data: &Path) -> Result<Lock, StartError> {
    let mut dir = DirBuilder::new();
    dir.recursive(true).mode(0o700);
    dir.create(data).map_err(StartError::io(format!("making {}", data.display())))?;
    let path = data.join("agent.lock");
    let mut file =
        secret::lock_file(&path).map_err(StartError::io(format!("opening {}", path.display())))?;
    // An agent that was killed just now holds the lock for some more milliseconds.
    for _ in 0..50 {
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Ok(lock),
            Err((back, Errno::EAGAIN)) => file = back,
            Err((_, e)) => {
                let what = format!("locking {}", path.display());
                return Err(StartError::Io { what, source: e.into() });
            }
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    Err(StartError::Locked(data.to_owned()))
}

/// Waits until the disk has room for the next decisions; false when told to end meanwhile.
pub(super) async fn room(config: &Config, signals: &mut Signals) -> bool {
    let Err(e) = check_room(&store_dir(config)) else { return true };
    let inspect = remedy!("df {}", config.data.display());
    tracing::error!("{e}; {}; inspect: {inspect}; {}", e.effect(), e.next_step());
    let what = format!("the agent of {} waits for disk space: {e}", config.site);
    let effect = "this site does not vote and starts nothing; ask another site about the services";
    let why = error(code::NOT_NOW, what, effect, inspect, remedy!("{}", e.next_step()));
    let mut answering = pin!(async {
        match control::bind(&config.control_path()) {
            Ok(listener) => control::refuse(listener, why).await,
            Err(e) => tracing::warn!("commands get no answer meanwhile: {e}"),
        }
        std::future::pending::<()>().await;
    });
    while let Err(e) = check_room(&store_dir(config)) {
        let status = format!("waiting for room: {e}");
        let more = ROOM_PATIENCE.as_micros() as u32;
        notify(&[NotifyState::ExtendTimeoutUsec(more), NotifyState::Status(&status)]);
        tokio::select! {
            heard = timeout(ROOM_EVERY, signals.next()) => if let Ok(Heard::End) = heard {
                return false;
            },
            () = &mut answering => {}
        }
    }
    tracing::info!("there is room again: the agent begins");
    notify(&[NotifyState::Status("")]);
    true
}

/// Checks now that this node has the certificate to act for its site. Otherwise the problem would
/// show only when the other nodes are lost.
pub(super) fn certified(config: &Config) -> Result<(), StartError> {
    let file = config.pki_dir().join(CERT_FILE);
    let why = match MemberDir::load(&config.pki_dir()).map(|dir| dir.info.identity) {
        Ok(who) if who.name.as_str() == config.site && who.tenant.as_str() == config.tenant => {
            return Ok(());
        }
        Ok(who) => format!("{} belongs to {who}", file.display()),
        Err(_) if !file.exists() => format!("{} is missing", file.display()),
        Err(e) => e.to_string(),
    };
    Err(StartError::Uncertified(why))
}

/// Rereads the file, because an agent may have stood by for months. If the new file cannot be used,
/// logs why and keeps the old settings.
pub(super) fn newest(config: Config, path: &Path) -> Config {
    let keeps = |why: &str| tracing::error!("{why}; this agent goes on with the file it has read");
    match Config::load(path) {
        Ok(new) => match &config.refused_changes(&new)[..] {
            [] => return new,
            refused => keeps(&refused.join("; ")),
        },
        Err(e) => keeps(&e.to_string()),
    }
    config
}

/// Starts all parts. The caller holds the lock.
pub(super) async fn start(
    backend: Arc<dyn SiteBackend>,
    in_force: InForce,
    path: PathBuf,
    stop_command: Option<Vec<String>>,
    turn: Option<Turn>,
) -> Result<Agent, StartError> {
    let config = in_force.get();
    for finding in check(&config).iter().filter(|f| f.level == Level::Warning) {
        tracing::warn!("{finding}");
    }
    // With a turn, the nodes have the journal, and this machine's store is always empty.
    if turn.is_none() {
        super::former::check(&config)?;
    }
    let name = config.site.parse()?;
    let history = History::open(&history_dir(&config))?;

    let timing = config.timing();
    let link = Settings::for_period(timing.renew_every, timing.losses);
    let marks = tierce_trace::default_volatile_dir();
    let host = Host::start_for_one(HostOptions { listen: config.listen, link, marks })?;
    let mut ended = None;
    let (member, member_events) = if let Some(turn) = turn {
        let (journal, carrier) = turn.split();
        let (member, events) = host.add_member_of_site(&member_options(&config)?, journal)?;
        ended = Some(carrier.run(member.clone()));
        (member, events)
    } else {
        host.add_member(member_options(&config)?)?
    };
    serve_joins(&host, &member, &config, backend.is_clustered());

    let mut options =
        RunnerOptions::with_backend(backend.clone(), Config::clone(&config), path.clone());
    options.stop_command = stop_command;
    let (runner, runner_events) = Runner::start(options)?;

    let socket = config.control_path();
    let listener =
        control::bind(&socket).map_err(StartError::io(format!("binding {}", socket.display())))?;
    let scraped = bind_metrics(&config).await?;
    let (requests, requested) = mpsc::channel(MAX_REQUESTS);
    let site = config.site.clone();
    let shared =
        Arc::new(Shared::new(in_force, path, name, host, member, runner, history, requests));
    crate::alerts::configure(&shared);
    tokio::spawn(crate::alerts::watch(shared.clone()));
    tokio::spawn(control::serve(listener, shared.clone()));
    tokio::spawn(super::publish::publish(shared.clone()));
    tokio::spawn(super::copies::supervise(shared.clone()));
    tokio::spawn(super::boot::explain(shared.clone()));
    tokio::spawn(crate::heap::trim());
    tokio::spawn(super::publish::inspect(shared.clone()));
    let known = Arc::downgrade(&shared);
    shared.host.link().tell_reports(Arc::new(move |_| {
        known.upgrade().map(|shared| report::packed(&shared.config())).unwrap_or_default()
    }));
    if backend.is_clustered() {
        shared.host.link().relay_to(&socket);
    }
    if let Some(nodes) = backend.followers().cloned() {
        shared.host.link().lease_to_nodes(Arc::new(move |question| nodes.answer(question)));
    }
    if let Some(listener) = scraped {
        tokio::spawn(metrics::serve(listener, shared.clone()));
    }
    tracing::info!(site, control = %socket.display(), "the agent runs");
    let mut agent = Agent::new(shared, member_events, runner_events, requested);
    agent.turn = ended;
    agent.read_fences();
    Ok(agent)
}

/// Where metrics are served, if they are.
pub(super) async fn bind_metrics(config: &Config) -> Result<Option<TcpListener>, StartError> {
    let Some(at) = config.metrics else { return Ok(None) };
    let bound = TcpListener::bind(at).await;
    bound.map(Some).map_err(StartError::io(format!("listening on {at} for metrics")))
}

/// Where the file says that the other members are.
pub(super) fn peers(config: &Config) -> Vec<PeerAddress> {
    let others = config.plan().members.into_iter().filter(|m| m.name.as_str() != config.site);
    let peer =
        |m: PlannedMember| PeerAddress { name: m.name, role: m.role, addresses: m.addresses };
    others.map(peer).collect()
}

fn member_options(config: &Config) -> Result<MemberOptions, StartError> {
    Ok(MemberOptions {
        tenant: config.tenant.clone(),
        name: config.site.parse()?,
        role: Role::Site,
        store_dir: store_dir(config),
        pki_dir: config.pki_dir(),
        digest: config.digest(),
        peers: peers(config),
        plan: Some(config.plan()),
        quota: TenantQuota::default(),
    })
}

/// Tells the service manager, if there is one.
pub(super) fn notify(state: &[NotifyState<'_>]) {
    if let Err(e) = sd_notify::notify(state) {
        tracing::debug!("the service manager was not told: {e}");
    }
}
