//! The keeper: a process that holds the routing sessions of one resource.
//!
//! A BGP or OSPF session needs a long-lived process, but an agent's action ends within seconds. So
//! `start` leaves a copy of this program running (`AGENT keep`, see `serve`), and later actions
//! send requests to its socket. If the keeper dies, the sessions of the built-in speakers end with
//! it, and the routers drop the route.
//!
//! ```text
//! start ─► keeper ─► Idle ─ Serve ─► Serving, Promoted ◄─► Standby
//!                     Shutdown, SIGTERM, lease expiry ─► sessions closed with a reason, exit
//! ```
//! A lock shows whether the keeper is alive. A pid file would not do: the kernel releases a lock
//! when its process ends, but it reuses pids.

mod resource;
mod serve;

use std::collections::BTreeMap;
use std::path::PathBuf;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tierce_rpc::{CallError, protocol};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::time::{Instant, sleep, timeout_at};

pub(crate) use resource::KeeperSettings;
pub(crate) use serve::run_keeper;

use crate::call::{ActionError, AgentCall, Result};
use crate::files;
use crate::limits::{KEEPER_REQUEST_TIMEOUT, MAX_MESSAGE_BYTES, STATE_POLL_INTERVAL};
use crate::process::spawn_background_action;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Announce as the holder of this term.
    Serve {
        term: u64,
        promoted: bool,
    },
    /// Keep the sessions, and either withdraw the route or announce it with the worst metric.
    StandBy {
        announce: bool,
    },
    /// Warn routers that the route is about to go, or cancel the warning.
    SetDraining(bool),
    /// Exit after this many milliseconds, unless another `SetLease` arrives first. With `None`, run
    /// until stopped.
    SetLease(Option<u64>),
    Status,
    Shutdown,
}

/// Replaces the routers, prefixes and attributes of a BGP keeper with those of these parameters.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Reload(BTreeMap<String, String>);

/// The role in which the keeper announces its prefixes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) enum Role {
    /// The sessions are open, but nothing is announced yet.
    #[default]
    Idle,
    /// Announces as the holder.
    Serving,
    /// Announces as the holder, for the promoted instance of a clone.
    Promoted,
    /// Ready to take over. The route is withdrawn, or has the worst metric.
    Standby,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NeighbourStatus {
    pub(crate) name: String,
    pub(crate) is_up: bool,
    /// The neighbour has been sent every prefix, as the role requires.
    pub(crate) has_routes: bool,
    /// Known problems of the session, or empty.
    pub(crate) diagnosis: String,
}

/// The response to every successful command.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeeperStatus {
    pub(crate) role: Role,
    pub(crate) is_draining: bool,
    pub(crate) neighbours: Vec<NeighbourStatus>,
}

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum CommandError {
    #[error("this site is not serving, so there is nothing to drain")]
    NotServing,
    #[error("{0}")]
    AnnounceFailed(String),
}

protocol! {
    pub(crate) enum Request: error = CommandError, max_reply_bytes = MAX_MESSAGE_BYTES;
    Command => KeeperStatus,
    Reload => KeeperStatus,
}

/// Controls the keeper process of a local resource. The process need not be running.
pub(crate) struct KeeperClient<'a> {
    call: &'a AgentCall,
    lock_path: PathBuf,
    socket_path: PathBuf,
}

impl<'a> KeeperClient<'a> {
    pub(crate) fn for_current_resource(call: &'a AgentCall) -> Self {
        Self::for_resource(call, call.metadata.name, &call.resource_name)
    }

    pub(crate) fn for_resource(call: &'a AgentCall, agent: &str, instance: &str) -> Self {
        let file = |extension| call.state_file_path_for(agent, instance, extension);
        Self { call, lock_path: file("pid"), socket_path: file("sock") }
    }

    pub(crate) fn is_running(&self) -> Result<bool> {
        files::is_locked(&self.lock_path)
    }

    /// Waits until a newly spawned keeper has reported that it is ready.
    pub(crate) async fn spawn_unless_running(&self) -> Result<()> {
        if self.is_running()? {
            return Ok(());
        }
        let mut child = spawn_background_action(self.call, "keep")?;
        let mut first_line = String::new();
        if let Some(stdout) = child.stdout.take() {
            let mut lines = BufReader::new(stdout.take(MAX_MESSAGE_BYTES as u64));
            // A timeout or read error needs no handling here: the match below fails unless "ready"
            // has arrived.
            let _ = timeout_at(self.call.deadline, lines.read_line(&mut first_line)).await;
        }
        match first_line.trim() {
            "ready" => Ok(()),
            "" => Err(ActionError::generic(
                "the keeper did not start in time; nothing is announced; retry",
            )),
            reason => Err(ActionError::generic(reason)),
        }
    }

    /// Sends one command, and returns the keeper's state after it.
    pub(crate) async fn send_command<C>(&self, command: C) -> Result<KeeperStatus>
    where
        C: tierce_rpc::Call<Response = KeeperStatus, Error = CommandError>,
    {
        // Allow time for two requests, because the keeper serves one at a time and may be busy with
        // another client.
        let timeout = self.call.capped_deadline(KEEPER_REQUEST_TIMEOUT * 2) - Instant::now();
        tierce_rpc::call(&self.socket_path, command, timeout).await.map_err(|error| {
            ActionError::generic(match error {
                CallError::Refused(refusal) => refusal.to_string(),
                error => format!("the keeper of the sessions does not answer: {error}"),
            })
        })
    }

    /// Polls the keeper until its status satisfies `predicate`. Gives up after three quarters of
    /// the action's remaining time, so that the caller can still stop the keeper. Returns the last
    /// status in either case.
    pub(crate) async fn wait_for_status(
        &self,
        predicate: impl Fn(&KeeperStatus) -> bool,
    ) -> Result<KeeperStatus> {
        let deadline = Instant::now() + (self.call.deadline - Instant::now()) * 3 / 4;
        loop {
            let report = self.send_command(Command::Status).await?;
            if predicate(&report) || Instant::now() >= deadline {
                return Ok(report);
            }
            sleep(STATE_POLL_INTERVAL).await;
        }
    }

    /// Requests a shutdown first, so that routers get a reason, and falls back to SIGKILL. Succeeds
    /// only once the process has exited.
    pub(crate) async fn stop(&self) -> Result<()> {
        if !self.is_running()? {
            return Ok(());
        }
        let graceful_deadline = Instant::now() + (self.call.deadline - Instant::now()) / 2;
        // The timeout leaves time to kill a keeper that is frozen.
        let response = timeout_at(graceful_deadline, self.send_command(Command::Shutdown)).await;
        if matches!(response, Ok(Ok(_))) && self.wait_for_exit(graceful_deadline).await? {
            return Ok(());
        }
        // Kill the recorded pid only while the lock is still held, because the pid may be reused
        // once the keeper has exited.
        let pid =
            std::fs::read_to_string(&self.lock_path).ok().and_then(|text| text.trim().parse().ok());
        if let Some(pid) = pid.filter(|pid| *pid > 1)
            && self.is_running()?
        {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        if self.wait_for_exit(self.call.deadline).await? {
            return Ok(());
        }
        Err(ActionError::generic(
            "the process that keeps the sessions does not end; the route may still be announced; \
             this node has to be fenced",
        ))
    }

    async fn wait_for_exit(&self, deadline: Instant) -> Result<bool> {
        while self.is_running()? {
            if Instant::now() >= deadline {
                return Ok(false);
            }
            sleep(STATE_POLL_INTERVAL).await;
        }
        Ok(true)
    }
}
