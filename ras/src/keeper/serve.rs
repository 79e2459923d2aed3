//! The keeper process itself: its sessions, its control socket, and the ways in which it ends.

use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use nix::sys::stat::{Mode, umask};
use tierce_routing::{Advertisement, Announcer, Backend, DiagnosticSubject, IpNet, Peer};
use tierce_rpc::{Connection, Server, ServerLimits};
use tierce_sys::priority::{Priority, elevate_current_thread};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until, timeout};

use super::{Command, CommandError, KeeperStatus, NeighbourStatus, Reload, Request, Role};
use crate::call::{ActionError, AgentCall, Result};
use crate::files;
use crate::limits::{
    DAEMON_REQUEST_TIMEOUT, KEEPER_REQUEST_TIMEOUT, MAX_LEASE_DURATION, MAX_MESSAGE_BYTES,
};
use crate::process::detach_from_parent_session;

const RPC_LIMITS: ServerLimits = ServerLimits {
    max_connections: 1,
    max_request_bytes: MAX_MESSAGE_BYTES,
    request_timeout: KEEPER_REQUEST_TIMEOUT,
    reply_timeout: KEEPER_REQUEST_TIMEOUT,
};

struct KeeperState<'a> {
    announcer: Announcer,
    call: &'a AgentCall,
    backend: Backend,
    prefixes: Vec<IpNet>,
    role: Role,
    advertisement: Advertisement,
    lease_deadline: Option<Instant>,
}

/// Keeps the sessions until shutdown or lease expiry. First prints `ready` or an error on standard
/// output; the `start` action waits for that line.
pub(crate) async fn run_keeper(
    call: &AgentCall,
    backend: &Backend,
    prefixes: &[IpNet],
    open: impl Future<Output = Result<Announcer>>,
) -> Result<()> {
    detach_from_parent_session();
    let ready =
        async { Ok::<_, ActionError>((open_control_socket(call).await?, open.await?)) }.await;
    let status_line = ready.as_ref().map_or_else(ToString::to_string, |_| "ready".to_owned());
    // Ignore write errors, because the `start` action that reads this line may have exited.
    let _ = writeln!(std::io::stdout(), "{}", status_line.replace('\n', " "));
    let (ControlSocket { liveness_lock: _lock, server }, announcer) = ready?;
    let (role, advertisement) = (Role::Idle, Advertisement::Withdrawn);
    let (backend, prefixes) = (backend.clone(), prefixes.to_vec());
    let mut sessions = KeeperState {
        announcer,
        call,
        backend,
        prefixes,
        role,
        advertisement,
        lease_deadline: None,
    };
    // From here on, this thread serves only sockets and the speakers' timers (S2).
    let _priority = elevate_current_thread(Priority::Protocol);
    let reason = sessions.serve_until_shutdown(&server).await?;
    sessions.shutdown(reason).await;
    let _ = std::fs::remove_file(call.state_file_path("sock"));
    Ok(())
}

struct ControlSocket {
    liveness_lock: nix::fcntl::Flock<std::fs::File>,
    server: Server,
}

/// Also takes the file lock that tells clients that the keeper is alive, and writes the keeper's
/// pid into the lock file.
async fn open_control_socket(call: &AgentCall) -> Result<ControlSocket> {
    umask(Mode::from_bits_truncate(0o077));
    let path = call.state_file_path("pid");
    // Wait for the lock instead of failing at once, because a client's liveness check may hold it
    // for a moment.
    let lock = files::wait_for_lock(&path, call.capped_deadline(KEEPER_REQUEST_TIMEOUT)).await?;
    let lock =
        lock.ok_or_else(|| ActionError::generic("another keeper of this resource runs already"))?;
    let to_failure = |error| files::io_failure(&path, &error);
    let pid = format!("{}\n", std::process::id());
    lock.set_len(0).and_then(|()| lock.write_all_at(pid.as_bytes(), 0)).map_err(to_failure)?;
    let path = call.state_file_path("sock");
    let server =
        Server::bind(&path, RPC_LIMITS).map_err(|error| files::io_failure(&path, &error))?;
    Ok(ControlSocket { liveness_lock: lock, server })
}

impl KeeperState<'_> {
    /// Answers requests one at a time. Returns the message with which to close the sessions.
    async fn serve_until_shutdown(&mut self, server: &Server) -> Result<&'static str> {
        let mut sigterm = signal(SignalKind::terminate())?;
        loop {
            let lease_expired = async {
                match self.lease_deadline {
                    Some(at) => sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            let connection = tokio::select! {
                connection = server.accept() => connection,
                _ = sigterm.recv() => return Ok("the speaker was told to end"),
                () = lease_expired => return Ok("the lease has ended"),
            };
            let handled = timeout(KEEPER_REQUEST_TIMEOUT, self.handle_request(connection)).await;
            if let Ok(Some(Command::Shutdown)) = handled {
                return Ok("the service is stopped here");
            }
        }
    }

    /// Returns the command, or `None` for a reload or if the connection has failed.
    async fn handle_request(&mut self, mut connection: Connection) -> Option<Command> {
        match connection.receive().await.ok()? {
            Request::Command(command) => {
                connection.respond(command, |command| self.execute_command(command)).await.ok()?;
                Some(command)
            }
            Request::Reload(reload) => {
                let _ = connection.respond(reload, |reload| self.execute_reload(reload)).await;
                None
            }
        }
    }

    async fn execute_reload(&mut self, reload: Reload) -> Result<KeeperStatus, CommandError> {
        let result = self.replace_routes(&self.call.with_parameters(reload.0)).await;
        result.map_err(|error| CommandError::AnnounceFailed(error.reason))?;
        self.execute_command(Command::Status).await
    }

    /// Announces the new routes before it withdraws the old ones.
    async fn replace_routes(&mut self, call: &AgentCall) -> Result<()> {
        let (backend, prefixes) = crate::agents::bgp::load_routes(call)?;
        let mut announcer = Announcer::spawn_sharing(backend.clone(), &[&self.announcer])?;
        let deadline = Instant::now() + DAEMON_REQUEST_TIMEOUT;
        // Only a holder's route can be drained.
        if let Advertisement::Draining(term) = self.advertisement {
            announcer.advertise_and_wait(&prefixes, Advertisement::Holder(term), deadline).await?;
        }
        announcer.advertise_and_wait(&prefixes, self.advertisement, deadline).await?;
        let (kept, removed): (Vec<_>, Vec<_>) =
            self.prefixes.iter().partition(|prefix| prefixes.contains(prefix));
        kept.into_iter()
            .try_for_each(|prefix| self.announcer.release_prefix(prefix, &[&announcer]))?;
        self.announcer.advertise_and_wait(&removed, Advertisement::Withdrawn, deadline).await?;
        (self.announcer, self.backend, self.prefixes) = (announcer, backend, prefixes);
        Ok(())
    }

    async fn execute_command(&mut self, command: Command) -> Result<KeeperStatus, CommandError> {
        use Advertisement::{Draining, Holder, Standby, Withdrawn};
        match (command, self.advertisement) {
            (Command::Status | Command::Shutdown, _) => {}
            (Command::SetLease(ms), _) => {
                self.lease_deadline =
                    ms.map(|ms| Instant::now() + Duration::from_millis(ms).min(MAX_LEASE_DURATION));
            }
            (Command::Serve { term, promoted }, _) => {
                let role = if promoted { Role::Promoted } else { Role::Serving };
                self.advertise_in_role(role, Holder(term)).await?;
            }
            (Command::StandBy { announce }, _) => {
                let advertisement = if announce { Standby } else { Withdrawn };
                self.advertise_in_role(Role::Standby, advertisement).await?;
            }
            (Command::SetDraining(drain), Holder(term) | Draining(term)) => {
                self.advertise_in_role(
                    self.role,
                    if drain { Draining(term) } else { Holder(term) },
                )
                .await?;
            }
            (Command::SetDraining(_), _) => return Err(CommandError::NotServing),
        }
        let draining = matches!(self.advertisement, Draining(_));
        Ok(KeeperStatus {
            role: self.role,
            is_draining: draining,
            neighbours: self.query_neighbour_statuses().await,
        })
    }

    async fn advertise_in_role(
        &mut self,
        role: Role,
        advertisement: Advertisement,
    ) -> Result<(), CommandError> {
        let deadline = Instant::now() + DAEMON_REQUEST_TIMEOUT;
        let result =
            self.announcer.advertise_and_wait(&self.prefixes, advertisement, deadline).await;
        result.map_err(|error| CommandError::AnnounceFailed(error.to_string()))?;
        (self.role, self.advertisement) = (role, advertisement);
        Ok(())
    }

    /// If there are no neighbours, or the backend cannot be queried, returns one placeholder entry
    /// whose `diagnosis` says why.
    async fn query_neighbour_statuses(&mut self) -> Vec<NeighbourStatus> {
        let deadline = Instant::now() + DAEMON_REQUEST_TIMEOUT;
        let label = self.backend.label();
        let placeholder = |diagnosis| {
            vec![NeighbourStatus {
                name: label.to_owned(),
                is_up: false,
                has_routes: false,
                diagnosis,
            }]
        };
        let mut neighbours: Vec<NeighbourStatus> = Vec::new();
        for prefix in &self.prefixes {
            let mut status = match self.announcer.query_route_status(*prefix, deadline).await {
                Ok(status) => status,
                Err(error) => return placeholder(error.to_string()),
            };
            status.peers.retain(Peer::exchanges_routes);
            if status.peers.is_empty() {
                let reasons: Vec<_> = status.diagnostics.into_iter().map(|d| d.text).collect();
                let diagnosis = reasons.join(", ");
                return placeholder(if diagnosis.is_empty() {
                    "no neighbours found".to_owned()
                } else {
                    diagnosis
                });
            }
            for peer in status.peers {
                let has_routes = match (self.role, self.advertisement) {
                    (Role::Standby, Advertisement::Withdrawn) => peer.is_up(),
                    (_, expected) => peer.has_expected_route(&self.backend, *prefix, expected),
                };
                if let Some(known) = neighbours.iter_mut().find(|known| known.name == peer.name) {
                    known.has_routes &= has_routes;
                    continue;
                }
                let (up, subject) = (peer.is_up(), DiagnosticSubject::Peer(peer.name.clone()));
                let state = (!up).then(|| peer.session.to_string());
                let peer_diagnostics = status.diagnostics.iter().filter(|d| d.subject == subject);
                let reasons: Vec<_> =
                    state.into_iter().chain(peer_diagnostics.map(|d| d.text.clone())).collect();
                neighbours.push(NeighbourStatus {
                    name: peer.name,
                    is_up: up,
                    has_routes,
                    diagnosis: reasons.join(", "),
                });
            }
        }
        neighbours
    }

    async fn shutdown(mut self, reason: &str) {
        if let Backend::Daemon(_) = self.backend {
            let deadline = Instant::now() + DAEMON_REQUEST_TIMEOUT;
            for prefix in &self.prefixes {
                // Errors are ignored: the stop action withdraws again, and after a lease expiry the
                // next monitor checks the route.
                let _ = self
                    .announcer
                    .advertise_and_wait(&[*prefix], Advertisement::Withdrawn, deadline)
                    .await;
            }
        }
        self.announcer.shutdown(reason).await;
    }
}
