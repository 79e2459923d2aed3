//! The daemon's life cycle.
//!
//! To start, the daemon locks the directory, binds the local sockets and restricts file access, all
//! before any thread exists. It then binds the UDP socket, becomes an ordinary user, starts the log
//! and the recorder, and restricts system calls. Finally it opens every tenant and reports READY.
//!
//! To stop, it reports STOPPING, lets the members finish their writes and tells the peers, all
//! within two seconds. A second signal ends it at once.

use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::Args;
use nix::unistd::{Gid, Uid, chown, geteuid};
use tierce_link::QuicLinkSettings;
use tierce_member::{Host, HostOptions};
use tierce_rpc::{Listener, Server};
use tierce_trace::{RecorderLocation, TraceOptions};
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::data_dir::{DataDir, DataDirLock, LockHolder, LockStatus, create_private_dir};
use crate::fault_isolation::{ArbitratorError, FailureExitCode};
use crate::hardening::{
    DirOwnerGuard, HardeningOutcome, ProcStatusFile, RunAsUser, WritableDirs, apply_landlock,
    apply_seccomp, drop_privileges, resolve_run_as_user, set_no_new_privs,
};
use crate::limits::{
    DATA_DIR_LOCK_ATTEMPTS, DATA_DIR_LOCK_RETRY_INTERVAL, LINK_EVENT_QUEUE_CAPACITY,
    LINK_SHUTDOWN_TIMEOUT, LOST_RENEWALS_FOR_IDLE_TIMEOUT, MAIN_LOOP_HEARTBEAT_INTERVAL,
    MAX_BLOCKING_THREADS, MAX_LINK_CONNECTIONS, RENEWAL_PERIOD_FOR_IDLE_TIMEOUT,
    RUNTIME_SHUTDOWN_TIMEOUT,
};
use crate::state::{DaemonState, MainLoopHeartbeat};
use crate::stats::TenantSnapshotCache;
use crate::supervisor::TenantSupervisor;
use crate::{control, http, maintenance, notify, report};

/// Arguments of `run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// The data directory. It is created if it does not exist.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,
    /// The UDP address for connections from the sites. No other port is open to the network.
    #[arg(long, value_name = "ADDR")]
    pub listen: SocketAddr,
    /// Serve /metrics, /healthz and /readyz on this loopback address.
    #[arg(long, value_name = "ADDR")]
    pub metrics: Option<SocketAddr>,
    /// The control socket [default: DIR/control.sock].
    #[arg(long, value_name = "PATH")]
    pub control: Option<PathBuf>,
    /// Run as this user. Use `root` to stay root [default: tierce, if root starts the daemon and
    /// that user exists].
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
}

/// Runs the daemon until SIGTERM, SIGINT or a stop request on the control socket.
pub fn run_daemon(args: &RunArgs) -> ExitCode {
    match StartupResources::acquire(args).and_then(|resources| run_with_resources(args, resources))
    {
        Ok(code) => code,
        Err(error) => error.print_to_stderr(),
    }
}

/// What the daemon opens before it restricts itself with Landlock. `acquire` applies the Landlock
/// rules, so it must run before any thread is spawned: only later threads inherit them.
struct StartupResources {
    data_dir: DataDir,
    data_dir_lock: DataDirLock,
    run_as_user: Option<RunAsUser>,
    control_listener: Listener,
    control_socket_path: PathBuf,
    metrics_listener: Option<std::net::TcpListener>,
    /// An error is not fatal, and is logged once tracing has started.
    flight_recorder_dir: Result<PathBuf, ArbitratorError>,
    boot_marker_dir: Option<PathBuf>,
    proc_status: ProcStatusFile,
    hardening_steps: Vec<HardeningOutcome>,
}

impl StartupResources {
    fn acquire(args: &RunArgs) -> Result<Self, ArbitratorError> {
        let run_as_user = resolve_run_as_user(args.user.as_deref())?;
        let owner = run_as_user.as_ref().map(|t| (t.uid, t.gid));
        let data = DataDir::open_or_create(&args.data, owner)?;
        let (user, dir_owner) = (owner.map_or(geteuid(), |o| o.0), data.owner()?.0);
        if dir_owner != user && !user.is_root() {
            let dir = data.root().to_owned();
            return Err(ArbitratorError::WrongDirOwner {
                dir,
                owner: dir_owner.as_raw(),
                user: user.as_raw(),
            });
        }
        let owner_guard = DirOwnerGuard::impersonate(data.root())?;
        let mut lock = lock_data_dir(&data)?;
        create_private_dir(&data.recorder_dumps_dir())?;
        drop(owner_guard);
        let control_path = match &args.control {
            Some(path) => std::path::absolute(path).map_err(ArbitratorError::io("using", path))?,
            None => data.root().join("control.sock"),
        };
        let control = bind_control_socket(&control_path, owner)?;
        let holder = LockHolder {
            pid: Some(std::process::id()),
            control_socket: Some(control_path.clone()),
        };
        lock.write_holder_info(&holder)
            .map_err(ArbitratorError::io("writing", &data.root().join("lock")))?;
        let metrics = args.metrics.map(bind_metrics_listener).transpose()?;
        let recorder_dir = prepare_flight_recorder_dir(run_as_user.as_ref());
        let proc_status = ProcStatusFile::open();
        // The sandbox hides /sys.
        tierce_member::MachineIdentity::local();
        let mut hardening_steps = vec![set_no_new_privs()];
        let dir = recorder_dir.as_ref().ok();
        let volatile = dir.is_some_and(|dir| tierce_trace::is_on_tmpfs(dir));
        let fallback_dir =
            tierce_trace::default_tmpfs_dir().filter(|_| !volatile && run_as_user.is_none());
        let boot_marker_dir = fallback_dir.or_else(|| dir.cloned());
        let mut writable_dirs = vec![data.root().to_owned()];
        writable_dirs.extend(dir.cloned().into_iter().chain(boot_marker_dir.clone()));
        // Allow removing the socket file at shutdown. A stale one would be harmless, but untidy.
        writable_dirs.extend(
            control_path
                .parent()
                .filter(|p| args.control.is_some() && *p != Path::new("/"))
                .map(Path::to_owned),
        );
        hardening_steps.push(apply_landlock(&WritableDirs(writable_dirs)));
        Ok(Self {
            data_dir: data,
            data_dir_lock: lock,
            run_as_user,
            control_listener: control,
            control_socket_path: control_path,
            metrics_listener: metrics,
            flight_recorder_dir: recorder_dir,
            boot_marker_dir,
            proc_status,
            hardening_steps,
        })
    }
}

/// Retries, because the lock may be held by a tenant command that is about to finish. The attempts
/// are limited, because another daemon would never release the lock.
fn lock_data_dir(data: &DataDir) -> Result<DataDirLock, ArbitratorError> {
    let mut holder = LockHolder::default();
    for _ in 0..DATA_DIR_LOCK_ATTEMPTS {
        match data.try_lock()? {
            LockStatus::Acquired(lock) => return Ok(lock),
            LockStatus::HeldBy(current) => holder = current,
        }
        std::thread::sleep(DATA_DIR_LOCK_RETRY_INTERVAL);
    }
    Err(ArbitratorError::DataDirInUse { dir: data.root().to_owned(), pid: holder.pid })
}

fn bind_control_socket(
    path: &Path,
    owner: Option<(Uid, Gid)>,
) -> Result<Listener, ArbitratorError> {
    if let Some(dir) = path.parent() {
        let created = std::fs::DirBuilder::new().recursive(true).mode(0o755).create(dir);
        created.map_err(ArbitratorError::io("creating", dir))?;
    }
    // Act as the directory's owner, who could have planted symlinks in it.
    let _owner = path.parent().map(DirOwnerGuard::impersonate).transpose()?;
    // Binding replaces an existing socket file, which is normally left over from a dead daemon. If
    // the socket accepts a connection, another process still uses it.
    if std::os::unix::net::UnixStream::connect(path).is_ok() {
        let in_use = std::io::Error::from(std::io::ErrorKind::AddrInUse);
        return Err(ArbitratorError::io("listening at", path)(in_use));
    }
    let bind = || {
        let listener = Listener::bind(path)?;
        if let Some((uid, gid)) = owner.filter(|_| geteuid().is_root()) {
            chown(path, Some(uid), Some(gid))?;
        }
        Ok(listener)
    };
    bind().map_err(ArbitratorError::io("listening at", path))
}

fn bind_metrics_listener(addr: SocketAddr) -> Result<std::net::TcpListener, ArbitratorError> {
    if !addr.ip().is_loopback() {
        return Err(ArbitratorError::MetricsAddrNotLoopback(addr));
    }
    let bind = || {
        let listener = std::net::TcpListener::bind(addr)?;
        listener.set_nonblocking(true)?;
        Ok(listener)
    };
    bind().map_err(ArbitratorError::io("serving metrics at", Path::new(&addr.to_string())))
}

/// The recorder's directory must belong to the user that the daemon becomes.
fn prepare_flight_recorder_dir(
    run_as_user: Option<&RunAsUser>,
) -> Result<PathBuf, ArbitratorError> {
    let runtime_dir = std::env::var_os("RUNTIME_DIRECTORY").filter(|d| !d.is_empty());
    let Some(run_as_user) = run_as_user else {
        return Ok(
            runtime_dir.map_or_else(tierce_trace::default_recorder_dir, |dir| Ok(dir.into()))?
        );
    };
    let dir = PathBuf::from(format!("/dev/shm/tierce-{}", run_as_user.uid));
    match std::fs::DirBuilder::new().mode(0o700).create(&dir) {
        Ok(()) => chown(&dir, Some(run_as_user.uid), Some(run_as_user.gid))
            .map_err(|e| ArbitratorError::io("changing the owner of", &dir)(e.into()))?,
        Err(e) if e.kind() == std::io::ErrorKind::AlreadyExists => {}
        Err(e) => return Err(ArbitratorError::io("creating", &dir)(e)),
    }
    // `/dev/shm` is world-writable, so check that no other user has put a directory or a symlink at
    // this path first.
    let metadata =
        std::fs::symlink_metadata(&dir).map_err(ArbitratorError::io("inspecting", &dir))?;
    if metadata.is_dir()
        && metadata.uid() == run_as_user.uid.as_raw()
        && metadata.mode() & 0o022 == 0
    {
        return Ok(dir);
    }
    let error = std::io::Error::other("not a private directory of the daemon's user; remove it");
    Err(ArbitratorError::io("using", &dir)(error))
}

/// Starts the log and the recorder. A failed recorder is only a warning, because voting matters
/// more.
fn init_tracing(
    options: &TraceOptions,
    recorder_dir: Result<PathBuf, ArbitratorError>,
) -> Result<tierce_trace::TraceGuard, ArbitratorError> {
    let start = |recorder| {
        tierce_trace::init(TraceOptions { recorder_location: recorder, ..options.clone() })
    };
    recorder_dir.and_then(|dir| Ok(start(RecorderLocation::Dir(dir))?)).or_else(|error| {
        let guard = start(RecorderLocation::Off)?;
        tracing::warn!("flight recorder disabled: {error}");
        Ok(guard)
    })
}

fn link_settings() -> QuicLinkSettings {
    let mut settings = QuicLinkSettings::for_renewal_period(
        RENEWAL_PERIOD_FOR_IDLE_TIMEOUT,
        LOST_RENEWALS_FOR_IDLE_TIMEOUT,
    );
    settings.max_connections = MAX_LINK_CONNECTIONS;
    settings.event_queue_capacity = LINK_EVENT_QUEUE_CAPACITY;
    settings.shutdown_timeout = LINK_SHUTDOWN_TIMEOUT;
    settings
}

/// Hides the host's warning for each refused connection, because anyone on the network could flood
/// the log with them. `maintenance` logs one total per minute instead. The flight recorder still
/// has every refusal, and the metrics count them by reason.
const DEFAULT_LOG_FILTER: &str = "info,tierce_member::host=error";

/// Includes the port, because one machine may run several arbitrators.
fn trace_process_name(listen: Option<SocketAddr>) -> String {
    format!("arbitrator@{}", listen.map_or(0, |a| a.port()))
}

fn run_with_resources(
    args: &RunArgs,
    resources: StartupResources,
) -> Result<ExitCode, ArbitratorError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .on_thread_start(tierce_sys::priority::prefer_current_thread)
        .max_blocking_threads(MAX_BLOCKING_THREADS)
        .build()
        .map_err(ArbitratorError::io("starting a runtime in", &args.data))?;
    let code = runtime.block_on(async {
        let StartupResources {
            data_dir: data,
            data_dir_lock: lock,
            run_as_user,
            control_listener: control,
            control_socket_path: control_path,
            metrics_listener: metrics,
            flight_recorder_dir: recorder_dir,
            proc_status,
            mut hardening_steps,
            boot_marker_dir,
        } = resources;
        let options = HostOptions {
            listen_addr: args.listen,
            link_settings: link_settings(),
            boot_marker_dir,
        };
        let host = Host::start(options)?;
        // Under systemd this fails, and the unit sets the limit instead.
        let _ = tierce_sys::priority::allow_realtime_without_root();
        // Without it, only paging can delay a vote. So a container with a low limit still starts.
        let _ = tierce_sys::priority::lock_program_in_memory();
        hardening_steps.push(drop_privileges(run_as_user.as_ref())?);
        let trace = TraceOptions {
            dump_dir: Some(data.recorder_dumps_dir()),
            log_filter: Some(DEFAULT_LOG_FILTER.to_owned()),
            ..TraceOptions::for_daemon(trace_process_name(host.local_addr()))
        };
        let _trace = init_tracing(&trace, recorder_dir)?;
        host.log_scheduling_policy();
        hardening_steps.push(apply_seccomp());
        hardening_steps.push(proc_status.verify_no_capabilities());
        hardening_steps.iter().for_each(HardeningOutcome::log);
        let io_error = |what: &'static str| ArbitratorError::io(what, &control_path);
        let control = control::build_server(control).map_err(io_error("listening at"))?;
        let metrics = metrics.map(TcpListener::from_std).transpose();
        let metrics = metrics.map_err(io_error("serving metrics for the daemon at"))?;
        let signals = SignalReceivers::new()
            .map_err(io_error("installing signal handlers for the daemon at"))?;
        let shared = Arc::new(DaemonState {
            supervisor: TenantSupervisor::new(host, data),
            snapshot_cache: TenantSnapshotCache::default(),
            hardening_steps,
            proc_status,
            heartbeat: MainLoopHeartbeat::new(),
            stop_requested: Notify::new(),
            ready: AtomicBool::new(false),
        });
        report::register_report_handler(&shared);
        if !tierce_link::memory::MeteredAllocator::is_installed() {
            tracing::info!("memory quotas disabled: only tierce-arbitrator supports them");
        }
        let listen = shared.supervisor.host.local_addr();
        let metrics_addr = metrics.as_ref().and_then(|m| m.local_addr().ok());
        let format_addr = |a: Option<SocketAddr>| a.map_or("none".to_owned(), |a| a.to_string());
        let control_at = control_path.display();
        tracing::info!(
            listen = format_addr(listen),
            metrics = format_addr(metrics_addr),
            control = %control_at,
            "listening"
        );
        if let Some(listener) = metrics {
            tokio::spawn(http::serve_metrics_and_health(listener, shared.clone()));
        }
        let code = run_main_loop(&shared, control, signals).await;
        let _ = std::fs::remove_file(&control_path);
        drop(lock);
        Ok(code)
    });
    // A pending DNS lookup must not delay the exit.
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    code
}

struct SignalReceivers {
    sigterm: Signal,
    sigint: Signal,
    sighup: Signal,
}

impl SignalReceivers {
    fn new() -> std::io::Result<Self> {
        Ok(Self {
            sigterm: signal(SignalKind::terminate())?,
            sigint: signal(SignalKind::interrupt())?,
            sighup: signal(SignalKind::hangup())?,
        })
    }

    async fn wait_for_termination(&mut self) {
        tokio::select! {
            _ = self.sigterm.recv() => {}
            _ = self.sigint.recv() => {}
        }
    }
}

async fn run_main_loop(
    shared: &Arc<DaemonState>,
    control: Server,
    mut signals: SignalReceivers,
) -> ExitCode {
    let startup = tokio::spawn(start_tenants_and_serve(shared.clone(), control));
    let watchdog_task = tokio::spawn(feed_watchdog(shared.clone()));
    let mut beats = interval(MAIN_LOOP_HEARTBEAT_INTERVAL);
    beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            _ = signals.sigterm.recv() => break,
            _ = signals.sigint.recv() => break,
            () = shared.stop_requested.notified() => break,
            _ = signals.sighup.recv() => {
                let shared = shared.clone();
                tokio::spawn(async move {
                    if let Err(e) = shared.reload_tenants().await {
                        tracing::error!("reload failed: {e}");
                    }
                });
            }
            _ = beats.tick() => shared.heartbeat.tick(),
        }
    }
    notify::send_stopping();
    tracing::info!("shutting down");
    shared.ready.store(false, Ordering::Relaxed);
    startup.abort();
    watchdog_task.abort();
    tokio::select! {
        () = shutdown(shared) => {
            tracing::info!("arbitrator stopped");
            ExitCode::SUCCESS
        }
        () = signals.wait_for_termination() => {
            tracing::warn!("received a second signal; exiting immediately");
            ExitCode::from(FailureExitCode::Error as u8)
        }
    }
}

/// Control requests and maintenance start only after every tenant has been tried.
async fn start_tenants_and_serve(shared: Arc<DaemonState>, control: Server) {
    let startup = shared.supervisor.reconcile_with_data_dir();
    tokio::pin!(startup);
    let mut progress_ticks = interval(Duration::from_secs(5));
    let read = loop {
        tokio::select! {
            read = &mut startup => break read,
            _ = progress_ticks.tick() => {
                notify::extend_start_timeout("opening the tenants' \
                     stores", Duration::from_secs(15));
            }
        }
    };
    if let Err(e) = read {
        tracing::error!("cannot read the tenant directory: {e}");
    }
    shared.ready.store(true, Ordering::Relaxed);
    notify::send_ready(&shared.supervisor.status_line());
    tracing::info!("ready: {}", shared.supervisor.status_line());
    tokio::join!(
        control::serve(control, shared.clone()),
        maintenance::run_maintenance_loop(shared.supervisor.clone())
    );
}

/// Pings systemd's watchdog only while the main loop ticks and a sampled member task responds.
async fn feed_watchdog(shared: Arc<DaemonState>) {
    let Some(watchdog_timeout) = notify::watchdog_timeout() else { return };
    let half = watchdog_timeout / 2;
    let mut ticks = interval(half);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut round = 0;
    loop {
        ticks.tick().await;
        round += 1;
        let member_responds = match shared.supervisor.pick_running_member(round) {
            // A member that has just exited returns `None` in time, which does not count as a hang.
            Some(member) => timeout(half / 2, member.inspect(|_, _| ())).await.is_ok(),
            None => true,
        };
        if shared.heartbeat.is_alive() && member_responds {
            notify::ping_watchdog();
        } else {
            tracing::error!(
                main_loop_alive = shared.heartbeat.is_alive(),
                responsive = member_responds,
                "health check failed; not notifying the systemd watchdog"
            );
        }
    }
}

async fn shutdown(shared: &Arc<DaemonState>) {
    shared.supervisor.stop_all_members().await;
    shared.supervisor.host.shut_down_link("the arbitrator ends").await;
}
