//! Runs the data driver of a ticket. docs/data-drivers.md has the contract.
//!
//! The runner promotes and demotes the copy, so both follow the lease like any resource. All other
//! actions belong to the copy's task in `agent/copies`. The runner asks that task for a
//! [`PromotionPermit`] before it promotes. At a site of many nodes, `primary` does that in place of
//! the runner.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_config::{Config, DataConfig};
use tierce_containment::Registry;
use tierce_executor::tag::TicketProcessTag;
use tierce_executor::{CgroupPlacement, Executor, Settings};
use tierce_ticket::data::{CopyRole, CopyStep, RejoinPolicy, StoreObservation};
use tierce_ticket::limits::MAX_SYSTEM_ID_BYTES;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::promotion::ContainmentKey;
use super::{CopyError, DriverError};
use crate::handler;
use crate::limits::{COPY_TASK_START_POLL_INTERVAL, MAX_PENDING_COPY_REQUESTS};
use crate::processes::{ProcessOwner, SCAN_EXEMPTION_ENV_VAR, executor_settings};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[expect(clippy::unsafe_derive_deserialize, reason = "only `select!` expands to unsafe code")]
pub(crate) struct DataDriver {
    argv: Vec<String>,
    env: BTreeMap<String, String>,
    /// Not serialized: addresses may contain passwords, and a resource agent does not need them.
    #[serde(skip)]
    copy_addresses: BTreeMap<String, String>,
    /// Marks the driver's processes, so that a node's guard can find a store that has no cgroup.
    #[serde(skip)]
    tag: Option<TicketProcessTag>,
    /// Needed to start the server in its cgroup. Not serialized, because the `primary` resource
    /// agent never starts the server.
    #[serde(skip)]
    executor_settings: Option<Box<Settings>>,
    pub(super) registry_key: Option<ContainmentKey>,
}

impl DataDriver {
    pub(crate) fn new(config: &Config, ticket: &str, data: &DataConfig) -> Self {
        let argv = match data.builtin_driver() {
            Some(driver) => vec!["bash", "-c", driver.script_source, data.driver.as_str()],
            None => vec![data.driver.as_str()],
        };
        let mut env = ProcessOwner::from_config(config).ticket_marker_env(ticket);
        let sites: Vec<&str> = data.sites.keys().map(String::as_str).collect();
        let mut settings = Box::new(executor_settings(config));
        env.insert("PATH".to_owned(), settings.search_path.clone());
        env.insert("TIERCE_SITES".to_owned(), sites.join(" "));
        for (name, value) in &data.params {
            env.insert(format!("TIERCE_PARAM_{}", name.replace('-', "_")), value.clone());
        }
        env.extend(
            data.local_copy_name(config).map(|copy| ("TIERCE_SITE".to_owned(), copy.into())),
        );
        let node = config.node_settings().map(|node| node.state_dir.display().to_string());
        let tag = node.as_ref().map(|owner| TicketProcessTag::new(owner, ticket));
        settings.process_owner_id = node.unwrap_or(settings.process_owner_id);
        let registry_key = Registry::is_available().then(|| ContainmentKey {
            owner: settings.process_owner_id.clone(),
            ticket: ticket.to_owned(),
        });
        let argv = argv.into_iter().map(str::to_owned).collect();
        Self {
            argv,
            env,
            copy_addresses: data.sites.clone(),
            tag,
            executor_settings: Some(settings),
            registry_key,
        }
    }

    /// Use this for a trial, whose server must stay out of the real store's cgroup.
    pub(crate) fn without_containment(self) -> Self {
        Self { registry_key: None, ..self }
    }

    /// The list is empty if the driver fails or lacks the optional `processes` action.
    pub(super) async fn server_pids(&self, time_limit: Duration) -> Vec<i32> {
        let output =
            self.run_action("processes", Vec::new(), None, time_limit).await.unwrap_or_default();
        output.split_whitespace().flat_map(str::parse).collect()
    }

    pub(crate) fn with_env(mut self, env: BTreeMap<String, String>) -> Self {
        self.env.extend(env);
        self
    }

    /// Copies the standby into `dir` for a trial. Returns the driver's output.
    pub(crate) async fn create_snapshot(
        &self,
        dir: &Path,
        time_limit: Duration,
    ) -> Result<String, DriverError> {
        self.run_action("snapshot", vec![dir.display().to_string()], None, time_limit).await
    }

    /// Makes this copy the leader of a store that holds its own elections. The copy is not
    /// promoted.
    pub(crate) async fn elect_as_leader(&self, time_limit: Duration) -> Result<(), DriverError> {
        self.run_action("elect", Vec::new(), None, time_limit).await.map(drop)
    }

    /// Runs the `position` action and validates its output.
    pub(crate) async fn observe_store(
        &self,
        time_limit: Duration,
    ) -> Result<StoreObservation, DriverError> {
        let output = self.run_action("position", Vec::new(), None, time_limit).await?;
        let observation: StoreObservation = serde_json::from_str(&output)?;
        let is_running = matches!(observation.role, CopyRole::Primary | CopyRole::Standby);
        if observation.role == CopyRole::Unknown {
            Err(DriverError::InconsistentPosition("it has no role"))
        } else if is_running != observation.position.is_some()
            || is_running == observation.system_id.is_empty()
        {
            Err(DriverError::InconsistentPosition(
                "a primary or a standby has a system and a position, and no other role",
            ))
        } else if observation.system_id.len() > MAX_SYSTEM_ID_BYTES {
            Err(DriverError::InconsistentPosition("the system id is too long"))
        } else {
            Ok(observation)
        }
    }

    /// Returns the driver's output. Fails for a `Commit` step, which belongs to the ledger.
    pub(crate) async fn run_step(
        &self,
        step: &CopyStep,
        time_limit: Duration,
    ) -> Result<String, DriverError> {
        let (action, site, number) = match step {
            CopyStep::Commit(_) => return Err(DriverError::NotADriverStep),
            CopyStep::SetSynchronous(sites) => {
                let sites = sites.iter().map(ToString::to_string).collect();
                return self.run_action("synchronize", sites, None, time_limit).await;
            }
            CopyStep::Start => ("start", None, None),
            CopyStep::Follow(site) => ("follow", Some(site), None),
            CopyStep::Detach => ("detach", None, None),
            CopyStep::SetWriteLimit(offset) => ("limit", None, Some(*offset)),
            CopyStep::Promote(timeline) => ("promote", None, Some(u64::from(*timeline))),
            CopyStep::Demote => ("demote", None, None),
            CopyStep::Rewind { from, shared_offset: shared } => {
                ("rewind", Some(from), Some(*shared))
            }
            CopyStep::Seed(site) => ("seed", Some(site), None),
        };
        let address = site.map(|site| {
            let missing = || DriverError::NoAddress(site.clone());
            self.copy_addresses.get(site.as_str()).ok_or_else(missing)
        });
        let arguments = site.map(ToString::to_string).into_iter();
        let arguments = arguments.chain(number.map(|n| n.to_string())).collect();
        self.run_action(action, arguments, address.transpose()?, time_limit).await
    }

    /// Chooses the cgroup in which `command` runs. Actions that may start the server run in the
    /// server's cgroup, and only they return a placement.
    async fn assign_cgroup(
        &self,
        action: &str,
        command: &mut Command,
        env: &mut BTreeMap<String, String>,
    ) -> Option<CgroupPlacement> {
        let replica = self.containment_replica()?;
        let mut placement = None;
        if matches!(action, "start" | "rewind" | "seed") {
            let executor = Executor::new(self.executor_settings.as_deref()?.clone()).ok()?;
            placement = Some(executor.confine_replica(&replica, command).await?);
            // Hide the server from searches for the ticket's processes, because a standby must keep
            // running without the ticket.
            env.insert(SCAN_EXEMPTION_ENV_VAR.to_owned(), "1".to_owned());
        } else if action == "promote" || replica.is_muted() {
            CgroupPlacement::without_scope(&replica.create_control_cgroup().ok()?)
                .ok()?
                .apply_to_command(command);
        }
        let armed = replica.load_enrollment().and_then(|member| member.cgroup);
        if let Some(cgroup) = armed.or_else(|| replica.server_cgroup().ok()) {
            env.insert("TIERCE_CGROUP".to_owned(), cgroup.path().display().to_string());
        }
        placement
    }

    async fn run_action(
        &self,
        action: &'static str,
        arguments: Vec<String>,
        address: Option<&String>,
        time_limit: Duration,
    ) -> Result<String, DriverError> {
        let mut env = self.env.clone();
        env.insert("TIERCE_TIMEOUT_MS".to_owned(), time_limit.as_millis().to_string());
        env.extend(address.map(|address| ("TIERCE_ADDRESS".to_owned(), address.clone())));
        let arguments = [&self.argv[1..], &[action.to_owned()], &arguments].concat();
        let mut command = Command::new(&self.argv[0]);
        let placement = self.assign_cgroup(action, &mut command, &mut env).await;
        if let Some(tag) = self.tag.filter(|_| placement.is_none()) {
            tag.apply_to_command(&mut command);
        }
        let execution = handler::run_program(command, &arguments, &env);
        match timeout(time_limit, execution).await {
            Ok(result) => result.map_err(|error| DriverError::ActionFailed(action, error)),
            Err(_) => Err(DriverError::Timeout(action, time_limit)),
        }
    }
}

/// Shows that the ledger has allowed this copy's promotion. The copy's task pauses until the permit
/// is dropped, so that it does not interfere with the promotion.
#[derive(Debug)]
pub(crate) struct PromotionPermit {
    pub(crate) timeline: u32,
    /// The store has a cluster of its own, which has elected this copy.
    pub(crate) is_elected: bool,
    pub(crate) _release_on_drop: oneshot::Sender<()>,
}

#[derive(Debug)]
pub(crate) enum CopyRequest {
    /// Records the new timeline in the ledger. The requester then promotes the store.
    Promote(oneshot::Sender<Result<PromotionPermit, CopyError>>),
    /// Observes the store at once, because it was demoted.
    Observe,
    /// Rewinds or reseeds the copy. The response describes the data that was saved.
    Rejoin(RejoinPolicy, oneshot::Sender<Result<String, CopyError>>),
}

/// The queues of the copies' tasks, by the name of the ticket.
#[derive(Clone, Debug, Default)]
pub(crate) struct CopyTasks(Arc<Mutex<BTreeMap<String, mpsc::Sender<CopyRequest>>>>);

impl CopyTasks {
    /// Returns the request queue for a new task, or `None` if the ticket already has a task.
    pub(crate) fn register(&self, ticket: &str) -> Option<mpsc::Receiver<CopyRequest>> {
        let (queue, requests) = mpsc::channel(MAX_PENDING_COPY_REQUESTS);
        (!self.has_task(ticket)).then(|| {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(ticket.to_owned(), queue);
            requests
        })
    }

    pub(crate) fn has_task(&self, ticket: &str) -> bool {
        self.request_sender(ticket).is_some()
    }

    fn request_sender(&self, ticket: &str) -> Option<mpsc::Sender<CopyRequest>> {
        let senders = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        senders.get(ticket).filter(|queue| !queue.is_closed()).cloned()
    }

    /// Makes the task observe its store at once.
    pub(crate) fn wake(&self, ticket: &str) {
        let _ = self.request_sender(ticket).map(|queue| queue.try_send(CopyRequest::Observe));
    }

    /// Sends a request to the ticket's copy task and waits for the response. If there is no such
    /// task, waits without a time limit for one to start.
    pub(crate) async fn send_request<T>(
        &self,
        ticket: &str,
        request: impl FnOnce(oneshot::Sender<Result<T, CopyError>>) -> CopyRequest,
    ) -> Result<T, CopyError> {
        let queue = loop {
            match self.request_sender(ticket) {
                Some(queue) => break queue,
                None => sleep(COPY_TASK_START_POLL_INTERVAL).await,
            }
        };
        let (reply_tx, reply_rx) = oneshot::channel();
        let _ = queue.send(request(reply_tx)).await; // a failure shows on `reply_rx`
        reply_rx.await.unwrap_or(Err(CopyError::NotConfigured))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn observe_with_script(script: &str) -> Result<StoreObservation, DriverError> {
        let argv = ["sh", "-c", script, "driver"].map(str::to_owned).to_vec();
        let driver = DataDriver { argv, ..DataDriver::default() };
        driver.observe_store(Duration::from_secs(2)).await
    }

    #[tokio::test]
    async fn hanging_or_invalid_driver_output_is_rejected() {
        for (script, expected) in [
            ("sleep 60", "still running"),
            ("echo no disk >&2; exit 3", "position failed: no disk (3)"),
            ("echo primary", "not valid"),
            ("echo {}", "no role"),
            (r#"echo '{"role": "standby"}'"#, "has a system and a position"),
            (r#"echo '{"role": "stopped", "lag": 3}'"#, "unknown field"),
        ] {
            let error = observe_with_script(script).await.unwrap_err().to_string();
            assert!(error.contains(expected), "{script}: {error}");
        }
        let empty = observe_with_script(r#"echo '{"role": "empty"}'"#).await;
        assert_eq!(empty.unwrap().role, CopyRole::Empty);
    }
}
