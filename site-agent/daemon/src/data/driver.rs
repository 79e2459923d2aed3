//! Runs the data driver of a ticket. docs/how-to/data-drivers.md has the contract.
//!
//! The runner promotes and demotes the copy, so both follow the lease like any resource. All other
//! actions belong to the copy's task in `agent/copies`. The runner asks that task for a
//! [`PromotionPermit`] before it promotes. At a site of many nodes, `primary` does that in place of
//! the runner.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_config::{Config, DataConfig};
use tierce_containment::Registry;
use tierce_driver_protocol::{Action, Peer, Request, Response, StoreSpec, Urgency};
use tierce_executor::Settings;
use tierce_executor::tag::TicketProcessTag;
use tierce_ticket::data::{CopyRole, CopyStep, RejoinPolicy, StoreHealth, StoreObservation};
use tierce_ticket::ids::CopyName;
use tierce_ticket::limits::{MAX_STORE_NOTICES, MAX_SYSTEM_ID_BYTES};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::promotion::ContainmentKey;
use super::{CopyError, DriverError};
use crate::format::format_truncated_note;
use crate::limits::{COPY_POLL_INTERVAL, COPY_TASK_START_POLL_INTERVAL, MAX_PENDING_COPY_REQUESTS};
use crate::processes::{ProcessOwner, executor_settings};

#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(clippy::unsafe_derive_deserialize, reason = "only `select!` expands to unsafe code")]
pub(crate) struct DataDriver {
    /// Only for the log of the copy's task.
    #[serde(skip)]
    ticket: String,
    pub(super) store: StoreSpec,
    pub(super) env: BTreeMap<String, String>,
    /// A script and a trial have no observer.
    pub(super) observer_socket: Option<PathBuf>,
    /// Marks the driver's processes, so that a node's guard can find a store that has no cgroup.
    #[serde(skip)]
    pub(super) tag: Option<TicketProcessTag>,
    /// Needed to start the server in its cgroup. Not serialized, because the `primary` resource
    /// agent never starts the server.
    #[serde(skip)]
    pub(super) executor_settings: Option<Box<Settings>>,
    pub(super) registry_key: Option<ContainmentKey>,
    /// Exists while the copy is a paused primary. The monitors cannot read the ledger.
    pub(super) pause_marker: PathBuf,
    /// Exists while the copy is a primary without a usable standby.
    pub(super) last_copy_marker: PathBuf,
}

fn set_marker(path: &Path, should_exist: bool) {
    let result = match (should_exist, path.exists()) {
        (true, false) => std::fs::write(path, ""),
        (false, true) => std::fs::remove_file(path),
        _ => Ok(()),
    };
    if let Err(error) = result {
        tracing::warn!(%error, path = %path.display(), "cannot update a copy's marker file");
    }
}

impl DataDriver {
    pub(crate) fn new(config: &Config, ticket: &str, data: &DataConfig) -> Self {
        let local_copy = data.local_copy_name(config).or_else(|| config.site.parse().ok());
        let store = StoreSpec {
            driver: data.driver.to_string(),
            params: data.params.clone(),
            local_copy: local_copy.expect("a site's name is a valid name of a copy"),
            addresses: data.copy_addresses(config, ticket),
            stuck_timeout: data.stuck_timeout(),
            is_trial: false,
        };
        let mut env = ProcessOwner::from_config(config).ticket_marker_env(ticket);
        let mut settings = Box::new(executor_settings(config));
        env.insert("PATH".to_owned(), settings.search_path.clone());
        env.insert("TIERCE_SITE".to_owned(), store.local_copy.to_string());
        let node = config.node_settings().map(|node| node.state_dir.display().to_string());
        let tag = node.as_ref().map(|owner| TicketProcessTag::new(owner, ticket));
        settings.process_owner_id = node.unwrap_or(settings.process_owner_id);
        let owner = &settings.process_owner_id;
        let registry_key = Registry::is_available()
            .then(|| ContainmentKey { owner: owner.clone(), ticket: ticket.to_owned() });
        // The names could exceed the 107 bytes of a socket's path.
        let id = BuildHasherDefault::<DefaultHasher>::new().hash_one((owner, ticket)) >> 16;
        let sockets = if registry_key.is_some() { Path::new("/run/tierce") } else { &config.data };
        let observer_socket =
            data.builtin_driver().map(|_| sockets.join(format!("observers/{id:x}")));
        let pause_marker = sockets.join(format!("{id:x}.paused"));
        Self {
            ticket: ticket.to_owned(),
            store,
            env,
            observer_socket,
            tag,
            executor_settings: Some(settings),
            registry_key,
            last_copy_marker: pause_marker.with_extension("last-copy"),
            pause_marker,
        }
    }

    /// A trial's server must stay away from the real store's cgroup, unit and observer.
    pub(crate) fn into_trial(self) -> Self {
        let store = StoreSpec { is_trial: true, ..self.store };
        Self { store, registry_key: None, observer_socket: None, ..self }
    }

    pub(crate) fn set_primary_paused(&self, is_paused: bool) {
        set_marker(&self.pause_marker, is_paused);
    }

    /// Exists once a monitor has found a paused primary running as a standby.
    fn restart_marker(&self) -> PathBuf {
        self.pause_marker.with_extension("restarted")
    }

    /// Returns true once after a paused primary has come back as a standby, as by a manual start.
    pub(crate) fn take_restart_marker(&self) -> bool {
        std::fs::remove_file(self.restart_marker()).is_ok()
    }

    pub(crate) fn set_last_good_copy(&self, is_last: bool) {
        set_marker(&self.last_copy_marker, is_last && !self.is_script());
    }

    pub(super) fn is_script(&self) -> bool {
        self.store.driver.starts_with('/')
    }

    /// Returns `None` if the driver fails or lacks the optional `processes` action.
    pub(super) async fn server_pids(&self, time_limit: Duration) -> Option<Vec<i32>> {
        match self.call(Action::ListProcesses, time_limit).await {
            Ok(Response::Processes(pids)) => Some(pids),
            _ => None,
        }
    }

    pub(crate) fn with_env(mut self, env: BTreeMap<String, String>) -> Self {
        self.env.extend(env);
        self
    }

    /// Copies the standby into `dir` for a trial. Returns the paths of the originals.
    pub(crate) async fn create_snapshot(
        &self,
        dir: &Path,
        time_limit: Duration,
    ) -> Result<Vec<PathBuf>, DriverError> {
        match self.call(Action::Snapshot(dir.into()), time_limit).await? {
            Response::Paths(paths) => Ok(paths),
            _ => Err(DriverError::UnexpectedResponse),
        }
    }

    /// Lists what cannot work in the store's set-up.
    pub(crate) async fn check(&self, time_limit: Duration) -> Result<Vec<String>, DriverError> {
        match self.call(Action::Check, time_limit).await? {
            Response::Problems(problems) => Ok(problems),
            _ => Err(DriverError::UnexpectedResponse),
        }
    }

    /// Restarts a standby cleanly.
    pub(crate) async fn restart(&self, time_limit: Duration) -> Result<(), DriverError> {
        self.call(Action::Restart, time_limit).await.map(drop)
    }

    /// Restores Tierce's settings of the server (O6). A script has no such action.
    pub(crate) async fn reconcile(
        &self,
        is_paused: bool,
        time_limit: Duration,
    ) -> Result<(), DriverError> {
        if self.is_script() {
            return Ok(());
        }
        let action = if is_paused { Action::ReconcilePaused } else { Action::Reconcile };
        self.call(action, time_limit).await.map(drop)
    }

    /// The next observation has the result. A script has no such action.
    pub(crate) async fn check_promotion(&self, time_limit: Duration) {
        if !self.is_script() {
            let _ = self.call(Action::CheckPromotion, time_limit).await;
        }
    }

    /// Makes this copy the leader of a store that holds its own elections. The copy is not
    /// promoted.
    pub(crate) async fn elect_as_leader(&self, time_limit: Duration) -> Result<(), DriverError> {
        self.call(Action::Elect, time_limit).await.map(drop)
    }

    pub(crate) async fn observe_store(
        &self,
        time_limit: Duration,
    ) -> Result<StoreObservation, DriverError> {
        validate_observation(self.call(Action::Observe, time_limit).await?)
    }

    /// Like `observe_store`, but also keeps the observer running. Only the copy's task calls this,
    /// so that a store never gets two observers.
    pub(crate) async fn poll_store(
        &self,
        time_limit: Duration,
    ) -> Result<StoreObservation, DriverError> {
        let request = self.request(Action::Observe, time_limit);
        validate_observation(self.send(&Request { is_poll: true, ..request }).await?).inspect(
            |observation| {
                for notice in observation.notices.iter().take(MAX_STORE_NOTICES) {
                    let notice =
                        format_truncated_note("", &notice.replace(char::is_control, " "), "");
                    tracing::warn!(ticket = %self.ticket, "the data driver has {notice}");
                }
                if observation.role == CopyRole::Primary {
                    self.record_primary_time();
                }
            },
        )
    }

    /// Describes a demoted primary as a standby that is down. Returns `None` unless it has stopped,
    /// and its driver knows the position with which it will start.
    pub(crate) async fn observe_final_position(
        &self,
        time_limit: Duration,
    ) -> Option<StoreObservation> {
        match self.call(Action::Observe, time_limit).await {
            Ok(Response::Observation(mut observation))
                if observation.role == CopyRole::Stopped
                    && observation.health != StoreHealth::Stuck =>
            {
                (observation.role, observation.health) = (CopyRole::Standby, StoreHealth::Down);
                validate_observation(Response::Observation(observation)).ok()
            }
            _ => None,
        }
    }

    /// Observes a promoted store for its monitor. A server that lives but cannot be asked has the
    /// role `Unknown`, which is no reason to stop it (O1). If even its life is unknown, the monitor
    /// looks again for a quarter of `time_limit`. A restarted server must tell its role.
    pub(crate) async fn monitor_store(
        &self,
        time_limit: Duration,
    ) -> Result<StoreObservation, DriverError> {
        if self.pause_marker.exists() {
            // The operator may have stopped the server. Once it runs again, it needs a promotion.
            let observation = self.observe_store(time_limit / 2).await.ok();
            let observation = observation.filter(|found| found.position.is_some());
            let observation = observation.unwrap_or_default();
            set_marker(&self.restart_marker(), observation.role == CopyRole::Standby);
            return Ok(observation);
        }
        let retry_until = Instant::now() + time_limit / 4;
        let observation = loop {
            let error = match self.observe_store(time_limit / 2).await {
                Ok(observation) => break observation,
                Err(error) => error,
            };
            match self.server_pids(time_limit / 8).await {
                Some(pids) if pids.is_empty() => return Err(error),
                None if self.is_script() && Instant::now() > retry_until => return Err(error),
                None if self.is_script() => sleep(COPY_POLL_INTERVAL.min(time_limit / 16)).await,
                _ => break StoreObservation::default(),
            }
        };
        if observation.role == CopyRole::Unknown && self.has_restarted(time_limit / 16).await {
            return Err(DriverError::Restarted);
        }
        Ok(observation)
    }

    pub(crate) async fn abort_transactions(&self, time_limit: Duration) -> Result<(), DriverError> {
        self.call(Action::AbortTransactions, time_limit).await.map(drop)
    }

    /// Fails for a `Commit` step, which belongs to the ledger.
    pub(crate) async fn run_step(
        &self,
        step: &CopyStep,
        time_limit: Duration,
    ) -> Result<Response, DriverError> {
        let peer = |name: &CopyName| match self.store.addresses.get(name) {
            Some(address) => Ok(Peer { name: name.clone(), address: address.clone() }),
            None => Err(DriverError::NoAddress(name.clone())),
        };
        let action = match step {
            CopyStep::Commit(_) => return Err(DriverError::NotADriverStep),
            CopyStep::Demote => {
                self.end_writes(Urgency::Emergency, time_limit).await?;
                return Ok(Response::Done);
            }
            CopyStep::SetSynchronous(names) => Action::Synchronize(names.clone()),
            CopyStep::Start => Action::Start,
            CopyStep::Follow(copy) => Action::Follow(peer(copy)?),
            CopyStep::Rename => Action::Rename,
            CopyStep::Detach => Action::Detach,
            CopyStep::Prepare => Action::Prepare,
            CopyStep::SetWriteLimit(offset) => Action::Limit { offset: *offset },
            CopyStep::Promote(timeline) => Action::Promote { timeline: *timeline },
            CopyStep::Rewind { from, shared_offset } => {
                Action::Rewind { source: peer(from)?, shared_offset: *shared_offset }
            }
            CopyStep::Seed(copy) => Action::Seed(peer(copy)?),
        };
        self.call(action, time_limit).await
    }
}

fn validate_observation(response: Response) -> Result<StoreObservation, DriverError> {
    let Response::Observation(mut observation) = response else {
        return Err(DriverError::UnexpectedResponse);
    };
    // With its final position, a copy that cannot start would stay a candidate for a takeover.
    if observation.role == CopyRole::Stopped && observation.position.take().is_some() {
        observation.system_id.clear();
    }
    let is_running = matches!(observation.role, CopyRole::Primary | CopyRole::Standby);
    let should_know_role = matches!(observation.health, StoreHealth::Serving | StoreHealth::Down);
    if observation.role == CopyRole::Unknown && should_know_role {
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
        Ok(*observation)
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
#[expect(clippy::disallowed_methods, reason = "only tests")]
mod tests {
    use super::*;

    /// Installs `script` as a driver. Another process writes the file, because a descriptor that a
    /// concurrent test inherits would keep it from being executed.
    fn script_driver(script: &str) -> (DataDriver, tempfile::TempDir) {
        let dir = tempfile::tempdir_in("/tmp").unwrap();
        let install = r#"printf '#!/bin/sh\n%s\n' "$0" >driver && chmod 777 . driver"#;
        let mut shell = std::process::Command::new("sh");
        assert!(shell.args(["-c", install, script]).current_dir(&dir).status().unwrap().success());
        let table = format!(
            "driver = '{0}/driver'\nmax-loss = '0'\nparams.directory = '{0}'",
            dir.path().display()
        );
        let config = Config::parse(crate::VALID_TEST_CONFIG, Path::new("x.toml")).unwrap();
        (DataDriver::new(&config, "db", &toml::from_str(&table).unwrap()).into_trial(), dir)
    }

    async fn observe_with_script(script: &str) -> Result<StoreObservation, DriverError> {
        let time_limit = Duration::from_millis(if script.contains("sleep") { 100 } else { 20_000 });
        script_driver(script).0.observe_store(time_limit).await
    }

    #[tokio::test]
    async fn a_script_is_unprivileged_and_cannot_name_processes_of_root() {
        let ((driver, _dir), limit) = (script_driver("id -u; echo 1"), Duration::from_secs(20));
        assert_ne!(driver.check(limit).await.unwrap()[0], "0");
        assert!(
            !Registry::is_available() || !driver.server_pids(limit).await.unwrap().contains(&1)
        );
    }

    #[tokio::test]
    async fn a_monitor_tolerates_a_refusal_and_one_failure_but_not_a_dead_server() {
        let busy = r#"echo '{"health": "busy"}'"#;
        let fails_once = format!("[ $1 = position ] && ! mkdir $0.failed && {busy}");
        for (script, passes) in [(busy, true), (&fails_once, true), ("[ $1 = processes ]", false)] {
            let result = script_driver(script).0.monitor_store(Duration::from_mins(1)).await;
            assert_eq!(result.is_ok(), passes, "{script}: {result:?}");
        }
    }

    #[tokio::test]
    async fn the_example_of_the_contract_changes_roles() {
        let page = include_str!("../../../../docs/how-to/data-drivers.md");
        let (driver, _dir) =
            script_driver(page.split("```").find_map(|b| b.strip_prefix("sh\n")).unwrap());
        let limit = Duration::from_secs(20);
        for (step, role, timeline) in [
            (CopyStep::Start, CopyRole::Standby, 1),
            (CopyStep::Detach, CopyRole::Standby, 1),
            (CopyStep::Promote(2), CopyRole::Primary, 2),
            (CopyStep::Demote, CopyRole::Standby, 2),
        ] {
            driver.run_step(&step, limit).await.unwrap();
            let observation = driver.observe_store(limit).await.unwrap();
            assert_eq!(
                (observation.role, observation.position.unwrap().timeline),
                (role, timeline)
            );
        }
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
