//! Starts and supervises the node process (`tierce-site-node`) of a multi-node site.
//!
//! The operator manages one service, but the agent and the node are separate processes, so that
//! each survives a crash of the other. If the agent dies, the node keeps its resources running, and
//! the next agent adopts the node. If the node dies, the agent restarts it. The node stops only
//! when the agent is told to stop.

use std::collections::BTreeSet;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::Pid;
use tierce_cluster::control::{ControlError, call_node_async};
use tierce_cluster::request::{GetTicketUse, ReloadSettings, TicketUse};
use tierce_cluster::settings::{NODE_SETTINGS_FILE_NAME, NodeSettings};
use tierce_config::{Config, SiteKind};

use crate::backend::ReloadError;
use crate::background_write::write_in_background;
use crate::data::primary;

const NODE_PROGRAM: &str = "tierce-site-node";
/// The delay doubles each time the node exits right after its start.
const MIN_RESTART_DELAY: Duration = Duration::from_millis(200);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(5);
/// A node that ran for this long resets the restart delay.
const MIN_STABLE_UPTIME: Duration = Duration::from_secs(2);
const RELOAD_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps the node process running. Dropping the supervisor does not stop the node.
pub(crate) struct NodeSupervisor {
    state: Arc<(Mutex<SupervisorState>, Condvar)>,
    thread: JoinHandle<()>,
}

#[derive(Default)]
struct SupervisorState {
    node_pid: Option<Pid>,
    is_stopping: bool,
}

fn lock_state(state: &Mutex<SupervisorState>) -> MutexGuard<'_, SupervisorState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl NodeSupervisor {
    /// Starts or adopts the node. Returns `None` if the configuration has no node for this machine.
    pub(crate) fn start(config: &Config, path: &Path) -> io::Result<Option<Self>> {
        let SiteKind::Nodes(socket) = config.site_kind() else { return Ok(None) };
        if config.local_site_nodes().is_empty() {
            return Ok(None);
        }
        let state: Arc<(Mutex<SupervisorState>, Condvar)> = Arc::default();
        let (shared, config, path) = (state.clone(), config.clone(), path.to_owned());
        let watch = move || supervise_node(&shared.0, &shared.1, &config, &path, &socket);
        let thread = std::thread::Builder::new().name("node".to_owned()).spawn(watch)?;
        Ok(Some(Self { state, thread }))
    }

    /// Tells the node to hand its resources over, and waits until it has left the site.
    pub(crate) fn stop(self) {
        tracing::info!("moving resources off this node before it leaves the cluster");
        let mut state = lock_state(&self.state.0);
        state.is_stopping = true;
        let _ = state.node_pid.map(|pid| kill(pid, Signal::SIGTERM));
        drop(state);
        self.state.1.notify_all();
        let _ = self.thread.join();
    }
}

fn supervise_node(
    state: &Mutex<SupervisorState>,
    stop: &Condvar,
    config: &Config,
    path: &Path,
    socket: &Path,
) {
    let mut restart_delay = MIN_RESTART_DELAY;
    loop {
        let (adopted, started_at) = (listener_pid(socket), Instant::now());
        let mut guard = lock_state(state);
        guard.node_pid = match adopted {
            Some(pid) if guard.is_stopping => kill(pid, Signal::SIGTERM).ok().and(adopted),
            Some(_) => adopted,
            None if guard.is_stopping => None,
            None => spawn_node(config, path)
                .inspect_err(|e| tracing::error!("cannot start {NODE_PROGRAM}: {e}"))
                .ok(),
        };
        let node_pid = guard.node_pid;
        if node_pid.is_none() && guard.is_stopping {
            return;
        }
        drop(guard);
        // `waitpid` works only for a child. A node that was adopted from an earlier agent is
        // watched by polling its socket instead.
        let exit_status = node_pid.and_then(|pid| waitpid(pid, None).ok());
        while node_pid.is_some() && exit_status.is_none() && listener_pid(socket) == node_pid {
            std::thread::sleep(MIN_RESTART_DELAY);
        }
        let mut guard = lock_state(state);
        guard.node_pid = None;
        if started_at.elapsed() >= MIN_STABLE_UPTIME {
            restart_delay = MIN_RESTART_DELAY;
        }
        if !guard.is_stopping {
            tracing::error!(
                reason = describe_exit(exit_status),
                delay_ms = restart_delay.as_millis() as u64,
                "{NODE_PROGRAM} exited unexpectedly; restarting it"
            );
        }
        drop(stop.wait_timeout_while(guard, restart_delay, |guard| !guard.is_stopping));
        restart_delay = MAX_RESTART_DELAY.min(restart_delay * 2);
    }
}

/// Stops the node that a dead agent has left, and waits for its exit. Returns false if none was
/// running.
pub(crate) fn stop_orphaned_node(config: &Config) -> nix::Result<bool> {
    let SiteKind::Nodes(socket) = config.site_kind() else { return Ok(false) };
    let Some(node) = listener_pid(&socket) else { return Ok(false) };
    kill(node, Signal::SIGTERM)?;
    eprintln!("the node hands its resources over, and then leaves the site");
    while listener_pid(&socket) == Some(node) {
        std::thread::sleep(MIN_RESTART_DELAY);
    }
    Ok(true)
}

pub(crate) fn listener_pid(socket: &Path) -> Option<Pid> {
    let peer = getsockopt(&UnixStream::connect(socket).ok()?, PeerCredentials).ok()?;
    // The kernel reports PID 0 for a process in another PID namespace.
    (peer.pid() > 0).then(|| Pid::from_raw(peer.pid()))
}

/// Rereads the configuration file at `path`, so that a restarted node gets the current settings.
/// Falls back to `config` if the file is invalid, or changes the kind of site or the data
/// directory.
#[expect(clippy::disallowed_methods, reason = "starts a daemon")]
fn spawn_node(config: &Config, path: &Path) -> io::Result<Pid> {
    let is_compatible =
        |new: &Config| new.site_kind() == config.site_kind() && new.data == config.data;
    let config = Config::load(path).ok().filter(is_compatible).unwrap_or_else(|| config.clone());
    let settings = config.node_settings().ok_or(io::ErrorKind::NotFound)?;
    let file = write_node_settings(&settings, &config.data.join(NODE_SETTINGS_FILE_NAME))?;
    let mut command = Command::new(std::env::current_exe()?.with_file_name(NODE_PROGRAM));
    // A separate process group shields the node from a Ctrl-C meant for the agent.
    command.arg("run").arg(file).stdin(Stdio::null()).process_group(0);
    for agent_only_var in ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"] {
        command.env_remove(agent_only_var);
    }
    Ok(Pid::from_raw(command.spawn()?.id().cast_signed()))
}

/// Also creates the node's directories.
fn write_node_settings(settings: &NodeSettings, path: &Path) -> io::Result<PathBuf> {
    for dir in [Some(&*settings.state_dir), settings.control_socket.parent()].into_iter().flatten()
    {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    }
    settings.write(path)?;
    Ok(path.to_owned())
}

/// A node process that is down runs nothing.
pub(crate) async fn is_ticket_in_use(socket: &Path, ticket: &str) -> Result<bool, ReloadError> {
    match call_node_async(socket, GetTicketUse(ticket.to_owned()), RELOAD_TIMEOUT).await {
        Ok(TicketUse::Active) => Ok(true),
        Ok(TicketUse::Idle) | Err(ControlError::Unreachable { .. }) => Ok(false),
        Err(error) => Err(ReloadError::Node(error)),
    }
}

/// Stages the new settings, and makes them permanent only if the node accepts them or is down.
pub(super) async fn reload_node_settings(
    socket: &Path,
    old: &Config,
    config: &Config,
) -> Result<(), ReloadError> {
    if let Some(ticket) = primary::find_reconfigured_primary(old, config, socket) {
        return Err(ReloadError::PrimaryCopyReconfigured {
            ticket,
            node: old.node.clone().unwrap_or_default(),
        });
    }
    let kept: BTreeSet<_> = config.tickets.iter().map(|ticket| &ticket.name).collect();
    for removed in old.tickets.iter().filter(|ticket| !kept.contains(&ticket.name)) {
        if is_ticket_in_use(socket, &removed.name).await? {
            return Err(ReloadError::RunningTicketRemoved(removed.name.clone()));
        }
    }
    let in_use = config.data.join(NODE_SETTINGS_FILE_NAME);
    // The runtime directory takes the file even while the disk is stalled.
    let staged = config.runtime_dir().join(format!("node-{}.toml", std::process::id()));
    let Some(settings) = config.node_settings() else { return Ok(()) };
    std::fs::create_dir_all(config.runtime_dir())
        .and_then(|()| settings.write(&staged))
        .map_err(|e| ReloadError::Write(staged.clone(), e))?;
    let response = call_node_async(socket, ReloadSettings(staged.clone()), RELOAD_TIMEOUT).await;
    let _ = std::fs::remove_file(staged);
    match response {
        // A node that is down reads the file at its next start.
        Ok(()) | Err(ControlError::Unreachable { .. }) => {}
        Err(ControlError::Refused(refusal)) => {
            return Err(ReloadError::NodeRefused(refusal));
        }
        Err(error) => return Err(ReloadError::Node(error)),
    }
    write_in_background(move || {
        if let Err(e) = settings.write(&in_use) {
            tracing::warn!("cannot write {}: {e}", in_use.display());
        }
    })
    .await;
    Ok(())
}

fn describe_exit(status: Option<WaitStatus>) -> String {
    match status {
        Some(WaitStatus::Exited(_, code)) => format!("exit status {code}"),
        Some(WaitStatus::Signaled(_, signal, _)) => format!("killed by {signal}"),
        _ => "unknown".to_owned(),
    }
}
