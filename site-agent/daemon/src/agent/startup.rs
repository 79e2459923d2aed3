//! Starts the agent's parts in order, each after those that it depends on.
//!
//! The order is: lock → disk space → history → link and member (store, certificate) → runner →
//! control socket → metrics. The lock on the data directory proves that the previous agent on this
//! node has exited. That allows this agent to take over its session.
//!
//! An agent waits for free space before it starts. On a full disk it could not write its session,
//! and its service manager would give up after a few restarts.

use std::fs::{DirBuilder, File};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use sd_notify::NotifyState;
use tierce_config::{Config, DiagnosticLevel, check_config};
use tierce_lender::Lender;
use tierce_link::pki::{CERT_FILE, MemberCredentials};
use tierce_link::{QuicLinkSettings, TenantQuota};
use tierce_member::{
    ConfiguredPeer, Host, HostError, HostOptions, MemberOptions, connection_timers,
    store_rollback_advice,
};
use tierce_remedy::{Remedy, Tierce, Verb, remedy};
use tierce_store::{check_free_space, secret};
use tierce_ticket::configuration::Role;
use tierce_ticket::headroom::HeadroomTracker;
use tierce_ticket::ids::NameError;
use tierce_ticket::member::PlannedMember;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::standby::Activation;
use super::{Agent, SignalAction, SignalListener};
use crate::authority::serve_invitations_and_joins;
use crate::backend::SiteBackend;
use crate::control::response::{error_view, exit_code};
use crate::history::{History, HistoryError};
use crate::lending::{bind_api, lender_options};
use crate::limits::{
    DISK_SPACE_POLL_INTERVAL, MAX_PENDING_MAIN_LOOP_REQUESTS, SYSTEMD_START_TIMEOUT_EXTENSION,
};
use crate::runner::{LeaseDeadlineFile, Runner, RunnerError, RunnerOptions, now};
use crate::shared::{AgentContext, SharedConfig};
use crate::stores::{history_dir, store_dir};
use crate::{control, metrics, report};

#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error("another agent uses {}: two of them must never run; stop it first", .0.display())]
    DataDirLocked(PathBuf),
    /// Starting would found a second cluster beside the old one.
    #[error("the store is empty, and the file leaves out {0}, a site of this site's cluster")]
    SecondCluster(String),
    #[error("this node has no certificate of its site: {0}")]
    NoSiteCertificate(String),
    #[error("{operation}: {source}; nothing was started; check the path, its owner and the disk")]
    Io { operation: String, source: std::io::Error },
    /// Names are validated when the configuration is loaded, so this indicates a bug.
    #[error(transparent)]
    Name(#[from] NameError),
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(transparent)]
    Runner(#[from] RunnerError),
    #[error(transparent)]
    History(#[from] HistoryError),
}

impl StartError {
    /// Returns the effect of the error, the place to inspect, and the next step.
    pub(crate) fn advice(&self) -> (String, Remedy, Remedy) {
        let effect = "the agent was not started".to_owned();
        match self {
            Self::Host(HostError::Store(e)) => (
                format!("{effect}; {}", e.effect()),
                remedy!("the files under `data`/store"),
                remedy!("{}", e.next_step()),
            ),
            Self::Host(HostError::InconsistentRecords(_)) => (
                format!("{effect}; this store can no longer vote (R5a)"),
                remedy!("the files under `data`/store"),
                remedy!(
                    "keep the directory for inspection, then have the member re-admitted with an \
                     empty one"
                ),
            ),
            Self::Host(HostError::StoreRolledBack { .. }) => {
                let (consequence, next) = store_rollback_advice();
                (format!("{effect}; {consequence}"), remedy!("the files under `data`/store"), next)
            }
            Self::SecondCluster(site) => (
                format!(
                    "{effect}: a new cluster would run the services beside {site}, if it returns"
                ),
                remedy!("docs/how-to/disaster.md"),
                remedy!(
                    "put the store and the file back, then: {}; if that site was \
                     removed or its disks are wiped, delete `data`/known-sites",
                    Tierce::SitesGoAlone
                ),
            ),
            Self::NoSiteCertificate(_) => (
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

    /// Returns a closure for `map_err` that labels an I/O error with the `operation` that failed.
    pub(super) fn io(operation: impl Into<String>) -> impl FnOnce(std::io::Error) -> Self {
        let operation = operation.into();
        move |source| Self::Io { operation, source }
    }
}

/// Excludes other agents from the data directory until it is dropped or the process exits.
pub(crate) type DataDirLock = Flock<File>;

/// Creates and locks the data directory. Call this before opening any of the agent's state, which
/// is all stored there.
pub(crate) fn lock_data_dir(data: &Path) -> Result<DataDirLock, StartError> {
    let mut dir = DirBuilder::new();
    dir.recursive(true).mode(0o700);
    dir.create(data).map_err(StartError::io(format!("creating {}", data.display())))?;
    let path = data.join("agent.lock");
    let mut file = secret::open_lock_file(&path)
        .map_err(StartError::io(format!("opening {}", path.display())))?;
    // Retry for half a second, because an agent that was just killed holds the lock a little
    // longer.
    for _ in 0..50 {
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Ok(lock),
            Err((unlocked, Errno::EAGAIN)) => file = unlocked,
            Err((_, e)) => {
                let operation = format!("locking {}", path.display());
                return Err(StartError::Io { operation, source: e.into() });
            }
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    Err(StartError::DataDirLocked(data.to_owned()))
}

/// Refuses control requests while waiting. Returns false if a termination signal arrives first.
pub(super) async fn wait_for_disk_space(config: &Config, signals: &mut SignalListener) -> bool {
    let Err(e) = check_free_space(&store_dir(config)) else { return true };
    let inspect = remedy!("df {}", config.data.display());
    tracing::error!("{e}; {}; inspect: {inspect}; {}", e.effect(), e.next_step());
    let message = format!("the agent of {} waits for disk space: {e}", config.site);
    let effect = "this site does not vote and starts nothing; ask another site about the services";
    let refusal =
        error_view(exit_code::NOT_NOW, message, effect, inspect, remedy!("{}", e.next_step()));
    let mut refuse_requests = pin!(async {
        match control::bind(&config.control_socket()) {
            Ok(listener) => control::refuse_all_requests(listener, refusal).await,
            Err(e) => tracing::warn!("cannot bind the control socket: {e}"),
        }
        std::future::pending::<()>().await;
    });
    while let Err(e) = check_free_space(&store_dir(config)) {
        let status = format!("waiting for disk space: {e}");
        let extension_us = SYSTEMD_START_TIMEOUT_EXTENSION.as_micros() as u32;
        notify_systemd(&[
            NotifyState::ExtendTimeoutUsec(extension_us),
            NotifyState::Status(&status),
        ]);
        tokio::select! {
            action = timeout(DISK_SPACE_POLL_INTERVAL, signals.recv()) => {
                if let Ok(SignalAction::Terminate) = action {
                    return false;
                }
            }
            () = &mut refuse_requests => {}
        }
    }
    tracing::info!("disk space is available again; starting the agent");
    notify_systemd(&[NotifyState::Status("")]);
    true
}

/// Checks that this node has its site's certificate, which it needs to become active. Without this
/// check at startup, the problem would show only when the other nodes are lost.
pub(super) fn require_site_certificate(config: &Config) -> Result<(), StartError> {
    let file = config.pki_dir().join(CERT_FILE);
    let reason = match MemberCredentials::load(&config.pki_dir()) {
        Ok(stored) => {
            return crate::keys::check_identity(config, &stored)
                .map_err(StartError::NoSiteCertificate);
        }
        Err(_) if !file.exists() => format!("{} is missing", file.display()),
        Err(e) => e.to_string(),
    };
    Err(StartError::NoSiteCertificate(reason))
}

/// Rereads the configuration at activation, because the agent may have been on standby for months.
/// If the new configuration cannot be used, logs the reason and returns the old one.
pub(super) fn reload_or_keep_config(config: Config, path: &Path) -> Config {
    let log_fallback =
        |reason: &str| tracing::error!("keeping the previous configuration: {reason}");
    match Config::load(path) {
        Ok(new) => match &config.non_reloadable_changes(&new)[..] {
            [] => return new,
            refused => log_fallback(&refused.join("; ")),
        },
        Err(e) => log_fallback(&e.to_string()),
    }
    config
}

/// The caller must hold the lock on the data directory.
pub(super) async fn start_agent(
    backend: Arc<dyn SiteBackend>,
    active_config: SharedConfig,
    path: PathBuf,
    stop_command: Option<Vec<String>>,
    activation: Option<Activation>,
) -> Result<Agent, StartError> {
    let config = active_config.get();
    for finding in check_config(&config).iter().filter(|f| f.level == DiagnosticLevel::Warning) {
        tracing::warn!("configuration {finding}");
    }
    // The check for an empty store does not apply to a multi-node site. There the nodes keep the
    // journal, and the local store is always empty.
    if activation.is_none() {
        super::known_sites::reject_second_cluster(&config)?;
    }
    let name = config.site.parse()?;
    let history = History::open(&history_dir(&config))?;

    let timing = config.timing();
    let link = QuicLinkSettings {
        shutdown_timeout: crate::limits::LINK_SHUTDOWN_TIMEOUT,
        ..QuicLinkSettings::new(connection_timers(&timing))
    };
    let marker_dir = tierce_trace::default_tmpfs_dir();
    let host = Host::start_for_single_member(HostOptions {
        listen_addr: config.listen_address(),
        link_settings: link,
        boot_marker_dir: marker_dir,
    })?;
    host.log_scheduling_policy();
    avoid_service_addresses(&host, &config);
    let previous_deadline = match &activation {
        Some(activation) => activation.previous_deadline,
        None => LeaseDeadlineFile::open(&config.runtime_dir()).1,
    };
    // The nodes of a site take turns, and their ring knows each of them by its address.
    let has_one_machine = activation.is_none();
    if has_one_machine {
        host.link().set_placement(crate::clones::placement_at_start(&config));
    }
    let (mut active_role, lender) = (None, Lender::default());
    let (member, member_events) = if let Some(activation) = activation {
        let (journal, bridge) = activation.split();
        let (member, events) =
            host.add_member_with_site_journal(&member_options(&config)?, journal)?;
        active_role = Some(bridge.spawn(member.clone(), lender.clone()));
        (member, events)
    } else {
        host.add_member(member_options(&config)?)?
    };
    serve_invitations_and_joins(host.link(), &config);

    let mut options =
        RunnerOptions::with_backend(backend.clone(), Config::clone(&config), path.clone());
    // The running services have a lease of the ledger's times, even if the file has new ones.
    let ledger_timing = member.inspect(|member, _| Some(member.ledger()?.configuration().0.timing));
    let timing = ledger_timing.await.flatten().unwrap_or(timing);
    options.timing = super::config_sync::runner_timing(timing, &config);
    options.guard_stop_command = stop_command;
    // Loans from before a change to shorter lease times may still be out.
    let longest_lease = member.inspect(|member, _| Some(member.promises()?.max_promise()));
    let longest_lease = longest_lease.await.flatten().unwrap_or_default().max(timing.promise);
    let previous_lease_end = (now() + longest_lease).max(previous_deadline.unwrap_or_default());
    let api_error = || StartError::io("starting the API");
    if let Some(listener) = bind_api(&config).map_err(api_error())? {
        lender_options(&config, &member, timing, previous_lease_end)
            .and_then(|options| lender.start(listener, options))
            .map_err(api_error())?;
    }
    options.lender = lender;
    let (runner, runner_events) = Runner::spawn(options)?;

    let socket = config.control_socket();
    let listener =
        control::bind(&socket).map_err(StartError::io(format!("binding {}", socket.display())))?;
    let metrics_listener = bind_metrics(&config).await?;
    let (requests, request_rx) = mpsc::channel(MAX_PENDING_MAIN_LOOP_REQUESTS);
    let site = config.site.clone();
    let shared = Arc::new(AgentContext::new(
        active_config,
        path,
        name,
        host,
        member,
        runner,
        history,
        requests,
    ));
    if has_one_machine {
        crate::clones::spawn_address_monitor(&shared)
            .map_err(StartError::io("cannot start a thread"))?;
    }
    crate::alerts::configure_hooks(&shared);
    tokio::spawn(crate::alerts::poll_and_alert_on_changes(shared.clone()));
    tokio::spawn(super::move_checks::serve_move_checks(shared.clone()));
    tokio::spawn(control::serve(listener, shared.clone()));
    tokio::spawn(super::health_publisher::publish_health(shared.clone()));
    tokio::spawn(super::copies::supervise_copies(shared.clone()));
    tokio::spawn(super::boot_status::report_boot_status(shared.clone()));
    tokio::spawn(crate::keys::proposal::maintain_key_list(shared.clone()));
    tokio::spawn(super::health_publisher::monitor_prerequisites(shared.clone()));
    tokio::spawn(super::standby_routes::monitor_remote_prefixes(shared.clone()));
    tokio::spawn(super::shared_services::monitor_shared_services(shared.clone()));
    tokio::spawn(crate::path_mtu::monitor_path_mtus(shared.clone()));
    if let crate::backend::AgentRole::Elected(node) = backend.agent_role() {
        tokio::spawn(super::site_file::monitor_node_files(shared.clone(), node.to_owned()));
    }
    let weak_shared = Arc::downgrade(&shared);
    shared.host.link().serve_reports(Arc::new(move |_| {
        weak_shared
            .upgrade()
            .map_or_default(|shared| report::collect_packed_diagnostics(&shared.config()))
    }));
    if backend.is_clustered() {
        shared.host.link().serve_control_relay(&socket);
    }
    if let Some(nodes) = backend.follower_leases().cloned() {
        shared
            .host
            .link()
            .serve_lease_queries(Arc::new(move |request| nodes.handle_encoded_request(request)));
    }
    if let Some(listener) = metrics_listener {
        tokio::spawn(metrics::serve(listener, shared.clone()));
    }
    tracing::info!(
        site,
        version = env!("CARGO_PKG_VERSION"),
        control = %socket.display(),
        "agent started"
    );
    let mut agent = Agent::new(shared, member_events, runner_events, request_rx);
    agent.lease_timing = timing;
    agent.headroom.tracker = HeadroomTracker::new(previous_deadline);
    agent.active_role = active_role;
    agent.previous_lease_end = previous_lease_end;
    agent.load_fence_devices();
    Ok(agent)
}

/// Returns `None` if metrics are not configured.
pub(super) async fn bind_metrics(config: &Config) -> Result<Option<TcpListener>, StartError> {
    let Some(address) = config.metrics_address else { return Ok(None) };
    let bound = TcpListener::bind(address).await;
    bound.map(Some).map_err(StartError::io(format!("listening on {address} for metrics")))
}

pub(super) fn avoid_service_addresses(host: &Host, config: &Config) {
    let services =
        config.tickets.iter().flat_map(|ticket| &ticket.addresses).map(|address| address.ip);
    let own = config.members.iter().filter(|member| member.name == config.site);
    let own = own.flat_map(|member| member.addresses.clone());
    host.link().avoid_source_addresses(services.collect(), own.collect());
}

pub(super) fn peer_addresses(config: &Config) -> Vec<ConfiguredPeer> {
    let others =
        config.founding_plan().members.into_iter().filter(|m| m.name.as_str() != config.site);
    let peer =
        |m: PlannedMember| ConfiguredPeer { name: m.name, role: m.role, addresses: m.addresses };
    others.map(peer).collect()
}

fn member_options(config: &Config) -> Result<MemberOptions, StartError> {
    Ok(MemberOptions {
        tenant: config.tenant.clone(),
        name: config.site.parse()?,
        role: Role::Site,
        store_dir: store_dir(config),
        pki_dir: config.pki_dir(),
        shared_settings_digest: config.shared_settings_digest(),
        peers: peer_addresses(config),
        has_services_on_other_nodes: config.cluster.is_some() && config.node_settings().is_none(),
        founding_plan: Some(config.founding_plan()),
        quota: TenantQuota::default(),
    })
}

static IS_STOPPING: AtomicBool = AtomicBool::new(false);

/// Also switches the watchdog off. systemd has done so when the stop began, but a later ping has
/// armed it again, and would get the agent killed in the middle of a slow stop.
pub(super) fn notify_systemd_of_stop() {
    if !IS_STOPPING.swap(true, Ordering::Relaxed) {
        notify_systemd(&[NotifyState::Stopping, NotifyState::WatchdogUsec(0)]);
    }
}

/// Feeds systemd's watchdog, and raises its timeout to the promise time if the unit's is shorter.
/// Otherwise systemd would kill the agent for a pause that the lease survives.
pub(super) fn notify_systemd_watchdog(promise: std::time::Duration) {
    let Some(unit_timeout) = sd_notify::watchdog_enabled() else { return };
    if IS_STOPPING.load(Ordering::Relaxed) {
        return;
    }
    let timeout_us = u32::try_from(unit_timeout.max(promise).as_micros()).unwrap_or(u32::MAX);
    let message = format!("{}\n{}\n", NotifyState::Watchdog, NotifyState::WatchdogUsec(timeout_us));
    if let Err(e) = try_send_notification(&message) {
        tracing::debug!("the service manager's watchdog was not fed: {e}");
    }
}

/// `sd_notify` would block once the queue of a service manager that hangs is full.
fn try_send_notification(message: &str) -> std::io::Result<()> {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let address = match path.as_encoded_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(path)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.send_to_addr(message.as_bytes(), &address).map(drop)
}

/// Does nothing without a service manager. A failure is only logged.
pub(super) fn notify_systemd(state: &[NotifyState<'_>]) {
    if let Err(e) = sd_notify::notify(state) {
        tracing::debug!("the service manager was not told: {e}");
    }
}
