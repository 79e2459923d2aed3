//! Delivers a request to the store's observer, to a new `tierce-driver`, or to a script.

use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tierce_driver_protocol::{
    Action, Failure, OWNER_ENV_VAR, Reply, Request, Response, SCAN_EXEMPTION_ENV_VAR,
    helper_socket, program_path,
};
use tierce_executor::{CgroupPlacement, Executor};
use tierce_rpc::CallError;
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::driver::DataDriver;
use super::{DriverError, script};
use crate::handler::run_with_input;

fn may_start_server(action: &Action) -> bool {
    matches!(action, Action::Start | Action::Restart | Action::Rewind { .. } | Action::Seed(_))
}

impl DataDriver {
    pub(super) fn request(&self, action: Action, time_limit: Duration) -> Request {
        let is_last_good_copy =
            matches!(action, Action::Demote(_)) && self.last_copy_marker.exists();
        Request { is_last_good_copy, ..Request::new(self.store.clone(), action, time_limit) }
    }

    pub(super) async fn call(
        &self,
        action: Action,
        time_limit: Duration,
    ) -> Result<Response, DriverError> {
        self.send(&self.request(action, time_limit)).await
    }

    /// Dropping the future cancels the action.
    pub(super) async fn send(&self, request: &Request) -> Result<Response, DriverError> {
        let name = request.action.name();
        let time_limit = request.deadline.saturating_sub(request.issued_at);
        let Ok(reply) = timeout(request.remaining_time(), Box::pin(self.deliver(request))).await
        else {
            // A working observer answers in time even for a silent server. But this process may
            // have been frozen itself, so the observer gets a second chance.
            if request.is_poll {
                let retry = self.request(Action::Observe, time_limit);
                if timeout(time_limit, self.call_observer(&retry)).await.is_err() {
                    self.kill_observer().await;
                }
            }
            return Err(DriverError::Timeout(name, time_limit));
        };
        reply?.map_err(|failure| DriverError::Refused(name, failure))
    }

    async fn deliver(&self, request: &Request) -> Result<Reply, DriverError> {
        match request.action {
            // The observer's background work must not meet a copy that is being replaced.
            Action::Rewind { .. } | Action::Seed(_) => self.kill_observer().await,
            Action::Start | Action::Restart | Action::Check | Action::Snapshot(_) => {}
            _ => {
                let mut reply = self.call_observer(request).await;
                if reply.is_none() && request.is_poll {
                    self.replace_observer().await?;
                    reply = self.call_observer(request).await;
                }
                if let Some(reply) = reply {
                    return Ok(reply);
                }
            }
        }
        let name = request.action.name();
        let mut command = self.command();
        let placement = self.assign_cgroup(&request.action, &mut command).await;
        if let Some(tag) = self.tag.filter(|_| placement.is_none()) {
            tag.apply_to_command(&mut command);
        }
        if self.is_script() {
            return script::run(command, request).await.map(Ok);
        }
        command.args(["run", name]);
        let output = run_with_input(command, &serde_json::to_vec(request)?).await;
        Ok(serde_json::from_str(&output.map_err(|error| DriverError::ActionFailed(name, error))?)?)
    }

    /// Returns `None` if another process should take the request.
    async fn call_observer(&self, request: &Request) -> Option<Reply> {
        let socket = self.observer_socket.as_ref()?;
        let socket =
            if request.action.needs_root() { helper_socket(socket) } else { socket.clone() };
        if let Some(replica) = self.containment_replica()
            && replica.is_muted()
        {
            let _ = replica.create_control_cgroup(); // lets the muted server answer the observer
        }
        match tierce_rpc::call(&socket, request.clone(), Duration::MAX).await {
            Ok(response) => Some(Ok(response)),
            Err(CallError::NotSent(_) | CallError::Refused(Failure::Outdated)) => None,
            Err(CallError::Refused(failure)) => Some(Err(failure)),
            // A demotion may have killed the observer in order to end this promotion.
            Err(error) if matches!(request.action, Action::Promote { .. }) => {
                Some(Err(Failure::Failed(format!("the observer has ended: {error}"))))
            }
            Err(_) => None,
        }
    }

    async fn replace_observer(&self) -> Result<(), DriverError> {
        let Some(socket) = &self.observer_socket else { return Ok(()) };
        self.kill_observer().await;
        let mut command = self.command();
        command.args(["observe", &self.store.driver]).arg(socket).env(SCAN_EXEMPTION_ENV_VAR, "1");
        self.join_control_cgroup(&mut command);
        let started = run_with_input(command, &serde_json::to_vec(&self.store)?).await;
        started.map(drop).map_err(|error| DriverError::ActionFailed("tierce-driver", error))
    }

    /// The kernel names the process group, as the peer of a socket that only root has held.
    pub(super) async fn kill_observer(&self) {
        let Some(socket) = &self.observer_socket else { return };
        let stream = UnixStream::connect(helper_socket(socket)).await;
        let group = stream.ok().and_then(|stream| stream.peer_cred().ok()?.pid());
        if let Some(group) = group.filter(|group| *group > 1) {
            let _ = killpg(Pid::from_raw(group), Signal::SIGKILL); // it may have ended
        }
        // A process that hangs on a disk keeps its socket open.
        for path in [socket, &helper_socket(socket)] {
            let _ = std::fs::remove_file(path);
        }
    }

    fn command(&self) -> Command {
        let program =
            if self.is_script() { self.store.driver.clone().into() } else { program_path() };
        let mut command = Command::new(program);
        command.env_clear().envs(&self.env);
        command.envs(self.registry_key.as_ref().map(|key| (OWNER_ENV_VAR, &key.owner)));
        command
    }

    /// Actions that may start the server run in its cgroup, and only they return a placement.
    async fn assign_cgroup(
        &self,
        action: &Action,
        command: &mut Command,
    ) -> Option<CgroupPlacement> {
        let replica = self.containment_replica()?;
        if may_start_server(action) {
            let executor = Executor::new(self.executor_settings.as_deref()?.clone()).ok()?;
            let placement = executor.confine_replica(&replica, command).await?;
            // Hide the server from searches for the ticket's processes, because a standby must keep
            // running without the ticket.
            command.env(SCAN_EXEMPTION_ENV_VAR, "1");
            return Some(placement);
        }
        if matches!(action, Action::Promote { .. }) || replica.is_muted() {
            self.join_control_cgroup(command);
        }
        None
    }

    /// Does nothing on a machine without cgroups.
    fn join_control_cgroup(&self, command: &mut Command) {
        if let Some(replica) = self.containment_replica()
            && let Ok(cgroup) = replica.create_control_cgroup()
            && let Ok(mut placement) = CgroupPlacement::without_scope(&cgroup)
        {
            placement.apply_to_command(command);
        }
    }
}
