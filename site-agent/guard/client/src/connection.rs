//! Starts the guard's process, connects to it, and ends it.

use std::collections::VecDeque;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::unistd::Pid;
use tierce_guard::{BootTime, ClientError, ClientRole, GuardClient};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::limits::{MAX_RECONNECT_BACKOFF, MIN_RECONNECT_BACKOFF};
use crate::{ArmState, GuardLink, GuardLinkEvent, SentRequest};

#[derive(Debug, thiserror::Error)]
enum ConnectError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    RegisterFd(std::io::Error),
}

/// Adapts the client to `AsyncFd`, which requires `AsRawFd`.
pub(crate) struct ClientFd(pub(crate) GuardClient);

impl AsRawFd for ClientFd {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_fd().as_raw_fd()
    }
}

pub(crate) struct PendingRequest {
    pub(crate) seq: u32,
    pub(crate) request: SentRequest,
    pub(crate) sent_at: BootTime,
}

pub(crate) struct GuardConnection {
    pub(crate) fd: AsyncFd<ClientFd>,
    pub(crate) pending_requests: VecDeque<PendingRequest>,
    pub(crate) is_hello_acked: bool,
    /// The guard has listed all tickets that were armed when the connection was opened.
    pub(crate) has_ticket_list: bool,
}

impl GuardLink {
    /// Waits until the guard's socket has data. May return spuriously, and never returns while
    /// there is no connection.
    pub async fn readable(&self) {
        let Some(connection) = &self.connection else { return std::future::pending().await };
        match connection.fd.readable().await {
            Ok(mut ready) => ready.clear_ready(),
            Err(_) => std::future::pending().await, // the runtime is shutting down
        }
    }

    pub(crate) fn connect(&mut self, now: BootTime) {
        self.next_connect_at = now.saturating_add(self.reconnect_backoff);
        self.reconnect_backoff = (self.reconnect_backoff * 2).min(MAX_RECONNECT_BACKOFF);
        let connected =
            GuardClient::connect(&self.settings.socket_path).map_err(ConnectError::from);
        match connected
            .and_then(|client| start_handshake(client, self.timing.last_resort_margin, now))
        {
            Ok(connection) => self.connection = Some(connection),
            Err(_) if self.is_upgrading() => self.reconnect_backoff = MIN_RECONNECT_BACKOFF,
            Err(reason) if self.guard_process.is_some() => {
                if self.reconnect_backoff >= MAX_RECONNECT_BACKOFF {
                    self.mark_guard_lost(reason.to_string());
                }
            }
            Err(reason) => match self.spawn_guard() {
                // Connect soon to the guard that was just started. Once the backoff is at its
                // maximum, report the guard as lost instead, so that one that keeps exiting is not
                // restarted in a tight loop.
                Ok(true) if self.reconnect_backoff < MAX_RECONNECT_BACKOFF => {
                    self.next_connect_at = now.saturating_add(MIN_RECONNECT_BACKOFF);
                }
                Ok(_) => self.mark_guard_lost(reason.to_string()),
                Err(error) => self.mark_guard_lost(format!("it cannot be started: {error}")),
            },
        }
    }

    /// Returns `false` if a service manager runs the guard. The guard gets its own process group,
    /// so that a signal to the owner's group does not end it.
    #[expect(clippy::disallowed_methods, reason = "starts a daemon")]
    fn spawn_guard(&mut self) -> std::io::Result<bool> {
        let Some(command_line) = &self.settings.spawn_command else { return Ok(false) };
        let Some((program, arguments)) = command_line.split_first() else { return Ok(false) };
        let mut command = Command::new(program);
        command.args(arguments).arg("--socket").arg(&self.settings.socket_path);
        command.args(["--last-resort", &self.settings.last_resort.to_string()]);
        command.arg("--events").arg(self.settings.socket_path.with_extension("events"));
        if self.last_resort().watchdog_device().is_some() {
            let seconds = self.timing.last_resort_margin.as_secs().max(1).to_string();
            command.args(["--watchdog-timeout", &seconds]);
        }
        command.stdin(Stdio::null()).stdout(Stdio::null()).process_group(0);
        self.guard_process = Some(command.spawn()?);
        Ok(true)
    }

    pub(crate) fn mark_guard_lost(&mut self, reason: String) {
        if self.guard_loss_reason.is_none() {
            tracing::error!(
                reason = %reason,
                "lost the connection to the guard; no resources will start"
            );
            self.events.push_back(GuardLinkEvent::GuardLost(reason.clone()));
        }
        self.guard_loss_reason = Some(reason);
        for watched in self.tickets.values_mut() {
            watched.arm_state = ArmState::Pending;
        }
    }

    pub(crate) fn fail_connection(&mut self, reason: String) {
        self.disconnect();
        if !self.is_upgrading() {
            self.mark_guard_lost(reason);
        }
    }

    /// The next `tick` reconnects without backoff, and every ticket is then resent.
    pub(crate) fn disconnect(&mut self) {
        self.connection = None;
        self.send_queue.clear();
        self.reconnect_backoff = MIN_RECONNECT_BACKOFF;
        self.next_connect_at = BootTime::default();
        for watched in self.tickets.values_mut() {
            watched.has_sent_stop_command = false;
        }
    }

    pub(crate) fn peer_pid(&self) -> Option<Pid> {
        let socket = self.connection.as_ref()?.fd.get_ref().0.as_fd();
        let pid = getsockopt(&socket, PeerCredentials).ok()?.pid();
        (pid > 1).then(|| Pid::from_raw(pid))
    }

    /// Sends SIGTERM to the guard, unless a service manager runs it. The guard refuses to exit
    /// while it watches a ticket.
    pub fn shut_down_guard(&mut self) {
        let peer_pid = self.peer_pid();
        self.connection = None;
        // The refusal would put a warning into the log at each restart.
        if self.tickets.values().any(crate::WatchedTicket::is_armed) {
            return;
        }
        let child_pid =
            self.guard_process.as_ref().map(|child| Pid::from_raw(child.id().cast_signed()));
        if let (Some(_), Some(pid)) = (&self.settings.spawn_command, peer_pid.or(child_pid)) {
            let _ = kill(pid, Signal::SIGTERM);
        }
        if let Some(child) = &mut self.guard_process {
            let _ = child.try_wait();
        }
    }
}

fn start_handshake(
    mut client: GuardClient,
    margin: Duration,
    now: BootTime,
) -> Result<GuardConnection, ConnectError> {
    let seq = client.send_hello(ClientRole::Agent, margin)?;
    // SAFETY: the client owns its descriptor, which stays open and the same for as long as it
    // lives; the `AsyncFd` owns the client and nothing takes it out.
    let fd = unsafe { AsyncFd::register_with_interest(ClientFd(client), Interest::READABLE) };
    let fd = fd.map_err(|error| ConnectError::RegisterFd(error.into()))?;
    Ok(GuardConnection {
        fd,
        pending_requests: VecDeque::from([PendingRequest {
            seq,
            request: SentRequest::Hello,
            sent_at: now,
        }]),
        is_hello_acked: false,
        has_ticket_list: false,
    })
}
