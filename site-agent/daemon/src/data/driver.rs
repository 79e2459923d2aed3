//! Runs the data driver of a ticket. docs/data-drivers.md has the contract.
//!
//! The runner promotes and demotes the copy, so both follow the lease like any resource. All other
//! actions belong to the copy's task in `agent/copies`. The runner asks that task for a [`Permit`]
//! before it promotes. At a site of many nodes, `primary` does that in place of the runner.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_config::{Config, DataConfig};
use tierce_containment::Registry;
use tierce_executor::tag::Tag;
use tierce_executor::{Admission, Executor, Settings};
use tierce_ticket::data::{CopyRole, CopyStep, Observation, Rejoin};
use tierce_ticket::limits::SYSTEM_BYTES;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::role::RegistryKey;
use super::{CopyError, DriverError};
use crate::handler;
use crate::limits::{COPY_REQUESTS, COPY_TASK_LOOK};
use crate::processes::{HANDLER_MARK, Owner, executor_settings};

/// A ticket's driver, ready to be called.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[expect(clippy::unsafe_derive_deserialize, reason = "only `select!` expands to unsafe code")]
pub(crate) struct Driver {
    words: Vec<String>,
    env: BTreeMap<String, String>,
    /// They may have passwords, and a resource agent needs none of them.
    #[serde(skip)]
    addresses: BTreeMap<String, String>,
    /// Lets the guard of a node find a store that has no cgroup.
    #[serde(skip)]
    tag: Option<Tag>,
    /// For starting the server in its cgroup. A resource agent never starts it.
    #[serde(skip)]
    executor: Option<Box<Settings>>,
    pub(super) registry_key: Option<RegistryKey>,
}

impl Driver {
    pub(crate) fn new(config: &Config, ticket: &str, data: &DataConfig) -> Self {
        let words = match data.shipped() {
            Some(driver) => vec!["bash", "-c", driver.script, data.driver.as_str()],
            None => vec![data.driver.as_str()],
        };
        let mut env = Owner::of(config).marks(ticket);
        let sites: Vec<&str> = data.sites.keys().map(String::as_str).collect();
        let mut settings = Box::new(executor_settings(config));
        env.insert("PATH".to_owned(), settings.path.clone());
        env.insert("TIERCE_SITES".to_owned(), sites.join(" "));
        for (name, value) in &data.params {
            env.insert(format!("TIERCE_PARAM_{}", name.replace('-', "_")), value.clone());
        }
        env.extend(data.own_copy(config).map(|copy| ("TIERCE_SITE".to_owned(), copy.into())));
        let node = config.node_settings().map(|node| node.folder.display().to_string());
        let tag = node.as_ref().map(|owner| Tag::new(owner, ticket));
        settings.owner = node.unwrap_or(settings.owner);
        let registry_key = Registry::is_available()
            .then(|| RegistryKey { owner: settings.owner.clone(), ticket: ticket.to_owned() });
        let words = words.into_iter().map(str::to_owned).collect();
        Self {
            words,
            env,
            addresses: data.sites.clone(),
            tag,
            executor: Some(settings),
            registry_key,
        }
    }

    /// The same for a trial, whose server must stay out of the store's cgroup.
    pub(crate) fn unregistered(self) -> Self {
        Self { registry_key: None, ..self }
    }

    /// The server's processes. The list is empty if the driver lacks this optional action.
    pub(super) async fn processes(&self, time: Duration) -> Vec<i32> {
        let output = self.call("processes", Vec::new(), None, time).await.unwrap_or_default();
        output.split_whitespace().flat_map(str::parse).collect()
    }

    /// The same with further variables.
    pub(crate) fn with(mut self, env: BTreeMap<String, String>) -> Self {
        self.env.extend(env);
        self
    }

    /// Copies the standby below a folder, for a trial. Returns what the driver has printed.
    pub(crate) async fn snapshot(
        &self,
        folder: &Path,
        time: Duration,
    ) -> Result<String, DriverError> {
        self.call("snapshot", vec![folder.display().to_string()], None, time).await
    }

    /// Makes this copy the leader of the store's own cluster, as a standby.
    pub(crate) async fn elect(&self, time: Duration) -> Result<(), DriverError> {
        self.call("elect", Vec::new(), None, time).await.map(drop)
    }

    /// Asks the store what it is doing.
    pub(crate) async fn position(&self, time: Duration) -> Result<Observation, DriverError> {
        let said = self.call("position", Vec::new(), None, time).await?;
        let seen: Observation = serde_json::from_str(&said)?;
        let runs = matches!(seen.role, CopyRole::Primary | CopyRole::Standby);
        if seen.role == CopyRole::Unknown {
            Err(DriverError::Inconsistent("it has no role"))
        } else if runs != seen.position.is_some() || runs == seen.system.is_empty() {
            Err(DriverError::Inconsistent(
                "a primary or a standby has a system and a position, and no other role",
            ))
        } else if seen.system.len() > SYSTEM_BYTES {
            Err(DriverError::Inconsistent("the system is too long"))
        } else {
            Ok(seen)
        }
    }

    /// Carries a step out, and returns what the driver has printed.
    pub(crate) async fn run(&self, step: &CopyStep, time: Duration) -> Result<String, DriverError> {
        let (action, site, number) = match step {
            CopyStep::Commit(_) => return Err(DriverError::LedgerStep),
            CopyStep::Synchronize(sites) => {
                let sites = sites.iter().map(ToString::to_string).collect();
                return self.call("synchronize", sites, None, time).await;
            }
            CopyStep::Start => ("start", None, None),
            CopyStep::Follow(site) => ("follow", Some(site), None),
            CopyStep::Detach => ("detach", None, None),
            CopyStep::Limit(offset) => ("limit", None, Some(*offset)),
            CopyStep::Promote(timeline) => ("promote", None, Some(u64::from(*timeline))),
            CopyStep::Demote => ("demote", None, None),
            CopyStep::Rewind { from, shared } => ("rewind", Some(from), Some(*shared)),
            CopyStep::Seed(site) => ("seed", Some(site), None),
        };
        let address = site.map(|site| {
            let missing = || DriverError::NoAddress(site.clone());
            self.addresses.get(site.as_str()).ok_or_else(missing)
        });
        let arguments = site.map(ToString::to_string).into_iter();
        let arguments = arguments.chain(number.map(|n| n.to_string())).collect();
        self.call(action, arguments, address.transpose()?, time).await
    }

    /// Chooses the cgroup of an action. Returns the admission if that is the server's.
    async fn confine(
        &self,
        action: &str,
        command: &mut Command,
        env: &mut BTreeMap<String, String>,
    ) -> Option<Admission> {
        let replica = self.replica()?;
        let mut admission = None;
        if matches!(action, "start" | "rewind" | "seed") {
            let executor = Executor::new(self.executor.as_deref()?.clone()).ok()?;
            admission = Some(executor.confine_replica(&replica, command).await?);
            // A search for the ticket's processes must not find a follower.
            env.insert(HANDLER_MARK.to_owned(), "1".to_owned());
        } else if action == "promote" || replica.is_muted() {
            Admission::direct(&replica.open_control_cgroup().ok()?).ok()?.apply(command);
        }
        let armed = replica.member().and_then(|member| member.cgroup);
        if let Some(cgroup) = armed.or_else(|| replica.cgroup().ok()) {
            env.insert("TIERCE_CGROUP".to_owned(), cgroup.path().display().to_string());
        }
        admission
    }

    async fn call(
        &self,
        action: &'static str,
        arguments: Vec<String>,
        address: Option<&String>,
        time: Duration,
    ) -> Result<String, DriverError> {
        let mut env = self.env.clone();
        env.insert("TIERCE_TIMEOUT_MS".to_owned(), time.as_millis().to_string());
        env.extend(address.map(|address| ("TIERCE_ADDRESS".to_owned(), address.clone())));
        let arguments = [&self.words[1..], &[action.to_owned()], &arguments].concat();
        let mut command = Command::new(&self.words[0]);
        let admission = self.confine(action, &mut command, &mut env).await;
        if let Some(tag) = self.tag.filter(|_| admission.is_none()) {
            tag.give(&mut command);
        }
        let called = handler::one(command, &arguments, &env);
        match timeout(time, called).await {
            Ok(done) => done.map_err(|why| DriverError::Failed(action, why)),
            Err(_) => Err(DriverError::Timeout(action, time)),
        }
    }
}

/// The ledger lets this site promote its copy. The copy's task waits until this is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    pub(crate) timeline: u32,
    /// The store has a cluster of its own, which has elected this copy.
    pub(crate) elected: bool,
    pub(crate) _held: oneshot::Sender<()>,
}

/// What a copy's task is asked to do.
#[derive(Debug)]
pub(crate) enum CopyRequest {
    /// Prepares the promotion.
    Promote(oneshot::Sender<Result<Permit, CopyError>>),
    /// Observes the store at once, because it was demoted.
    Look,
    /// Brings a diverged or broken copy back. The answer says what was saved.
    Rejoin(Rejoin, oneshot::Sender<Result<String, CopyError>>),
}

/// The queues of the copies' tasks, by the name of the ticket.
#[derive(Clone, Debug, Default)]
pub(crate) struct Copies(Arc<Mutex<BTreeMap<String, mpsc::Sender<CopyRequest>>>>);

impl Copies {
    /// The queue for a new task. `None` if the ticket has a task.
    pub(crate) fn open(&self, ticket: &str) -> Option<mpsc::Receiver<CopyRequest>> {
        let (queue, requests) = mpsc::channel(COPY_REQUESTS);
        (!self.has(ticket)).then(|| {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(ticket.to_owned(), queue);
            requests
        })
    }

    /// Whether the ticket has a copy at this site.
    pub(crate) fn has(&self, ticket: &str) -> bool {
        self.queue(ticket).is_some()
    }

    fn queue(&self, ticket: &str) -> Option<mpsc::Sender<CopyRequest>> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(ticket).filter(|queue| !queue.is_closed()).cloned()
    }

    /// Makes the task observe its store at once.
    pub(crate) fn wake(&self, ticket: &str) {
        let _ = self.queue(ticket).map(|queue| queue.try_send(CopyRequest::Look));
    }

    /// Sends a request and waits for the answer. It also waits for a task that does not run yet.
    pub(crate) async fn ask<T>(
        &self,
        ticket: &str,
        request: impl FnOnce(oneshot::Sender<Result<T, CopyError>>) -> CopyRequest,
    ) -> Result<T, CopyError> {
        let queue = loop {
            match self.queue(ticket) {
                Some(queue) => break queue,
                None => sleep(COPY_TASK_LOOK).await,
            }
        };
        let (tell, told) = oneshot::channel();
        let _ = queue.send(request(tell)).await; // if the task has ended, `told` says so
        told.await.unwrap_or(Err(CopyError::NotConfigured))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn position(script: &str) -> Result<Observation, DriverError> {
        let words = ["sh", "-c", script, "driver"].map(str::to_owned).to_vec();
        let driver = Driver { words, ..Driver::default() };
        driver.position(Duration::from_secs(2)).await
    }

    #[tokio::test]
    async fn a_driver_that_hangs_or_prints_nonsense_is_not_believed() {
        for (script, said) in [
            ("sleep 60", "still running"),
            ("echo no disk >&2; exit 3", "position failed: no disk (3)"),
            ("echo primary", "not valid"),
            ("echo {}", "no role"),
            (r#"echo '{"role": "standby"}'"#, "has a system and a position"),
            (r#"echo '{"role": "stopped", "lag": 3}'"#, "unknown field"),
        ] {
            let why = position(script).await.unwrap_err().to_string();
            assert!(why.contains(said), "{script}: {why}");
        }
        let empty = position(r#"echo '{"role": "empty"}'"#).await;
        assert_eq!(empty.unwrap().role, CopyRole::Empty);
    }
}
