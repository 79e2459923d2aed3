//! The `Fencer` handle, and the driver task that applies the core's effects.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::Duration;

use tierce_sys::clock::unix_time;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{self, JoinSet};
use tokio::time::{Instant, sleep_until};

use crate::Action;
use crate::agents::{AgentDirs, execute_command};
use crate::core::dispatcher::{Dispatcher, NodeOffConfirmation};
use crate::core::{DeviceResponse, Effect, FenceStep, OperationId};
use crate::device::Device;
use crate::error::FencingError;
use crate::failure::{Failure, FailureKind};
use crate::io::IoMode;
use crate::limits::{MAX_HISTORY_RECORDS, MAX_PENDING_REQUESTS, PROGRESS_CHANNEL_CAPACITY};
use crate::members::{NodeRingState, NodeRingStates};
use crate::metadata::AgentMetadata;
use crate::request::{AgentAction, Request};
use crate::topology::{FencingLevel, FencingPlan, Topology};
use crate::verdict::{FencingRecord, Outcome, Proof, UnknownReason, Verdict};

#[derive(Clone, Debug, Default)]
pub struct FencerSettings {
    /// The name of this node. It is needed because some devices unfence a node only if the agent
    /// runs on that node.
    pub local_node: String,
    pub agent_dirs: AgentDirs,
    pub io_mode: IoMode,
    /// The ring's view of the nodes. Empty outside a ring.
    pub members: NodeRingStates,
}

/// A handle to the fencing task, shared by all clones. After the last clone is dropped, running
/// jobs still finish, so a rebooted node gets its power back.
#[derive(Clone, Debug)]
pub struct Fencer {
    request_tx: mpsc::Sender<DriverRequest>,
    topology: Arc<Topology>,
    history: Arc<Mutex<VecDeque<FencingRecord>>>,
}

type QueryResult = Result<DeviceResponse, FencingError>;

#[derive(Debug)]
enum DriverRequest {
    Fence(Request, oneshot::Sender<Outcome>, Option<mpsc::Sender<FenceStep>>),
    Query(String, AgentAction, oneshot::Sender<QueryResult>),
    Confirm(NodeOffConfirmation, oneshot::Sender<Result<Proof, FencingError>>),
}

impl Fencer {
    /// Spawns the driver task on the current tokio runtime. It fetches the agents' metadata at
    /// once, so that a later fencing need not wait for that.
    ///
    /// # Errors
    ///
    /// Fails if a device name is duplicated, there are too many devices, or a level is invalid.
    pub fn new(
        settings: FencerSettings,
        devices: Vec<Device>,
        topology: Vec<FencingLevel>,
    ) -> Result<Self, FencingError> {
        let shared_topology = Arc::new(Topology::new(devices, topology)?);
        let now = unix_time();
        let seed = now.as_nanos() as u64 ^ u64::from(std::process::id());
        let dispatcher = Dispatcher::new(Arc::clone(&shared_topology), &settings.local_node, seed);
        let (requests, queue) = mpsc::channel(MAX_PENDING_REQUESTS);
        let history = Arc::new(Mutex::new(VecDeque::new()));
        let driver = FencerDriver {
            dispatcher,
            ring_members_rx: settings.members.subscribe(),
            settings: Arc::new(settings),
            history: Arc::clone(&history),
            command_tasks: JoinSet::new(),
            command_by_task: HashMap::new(),
            cancel_senders: BTreeMap::new(),
            outcome_senders: BTreeMap::new(),
            progress_senders: BTreeMap::new(),
            query_reply_senders: BTreeMap::new(),
            is_request_channel_closed: false,
        };
        tokio::spawn(driver.run(queue));
        Ok(Self { request_tx: requests, topology: shared_topology, history })
    }

    /// Fences a node, or checks its power state. Returns within the request's timeout. For a
    /// reboot, it returns once the node is proved off, and the power is restored in the background.
    /// A fencing that has started continues if this future is dropped.
    pub async fn fence(&self, request: Request) -> Outcome {
        self.request_fencing(request, None).await
    }

    /// Like `fence`, but also sends progress to `steps`. Steps are dropped while that channel is
    /// full.
    pub async fn fence_with_progress(
        &self,
        request: Request,
        steps: mpsc::Sender<FenceStep>,
    ) -> Outcome {
        self.request_fencing(request, Some(steps)).await
    }

    async fn request_fencing(
        &self,
        request: Request,
        steps: Option<mpsc::Sender<FenceStep>>,
    ) -> Outcome {
        let stopped = Outcome {
            node: request.node.clone(),
            action: request.action,
            verdict: Verdict::Unknown(UnknownReason::FencerStopped),
            attempts: Vec::new(),
            duration_ms: 0,
        };
        let (reply_tx, outcome) = oneshot::channel();
        match self.request_tx.send(DriverRequest::Fence(request, reply_tx, steps)).await {
            Ok(()) => outcome.await.unwrap_or(stopped),
            Err(_) => stopped,
        }
    }

    async fn query_device(
        &self,
        device: &str,
        action: AgentAction,
    ) -> Result<Result<DeviceResponse, Failure>, FencingError> {
        let (reply_tx, reply_rx) = oneshot::channel();
        let request = DriverRequest::Query(device.to_owned(), action, reply_tx);
        self.request_tx.send(request).await.map_err(|_| FencingError::FencerStopped)?;
        Ok(match reply_rx.await.map_err(|_| FencingError::FencerStopped)?? {
            DeviceResponse::Failed(failure) => Err(failure),
            response => Ok(response),
        })
    }

    /// Checks the device's health. A fencing may preempt the check, which then yields an
    /// `Interrupted` failure.
    ///
    /// # Errors
    ///
    /// Fails if the device is unknown or the fencer has stopped. The inner error is the device's
    /// failure.
    pub async fn monitor_device(&self, device: &str) -> Result<Result<(), Failure>, FencingError> {
        Ok(self.query_device(device, AgentAction::Monitor).await?.map(|_| ()))
    }

    /// Returns the device's plugs and their aliases, or `None` if it has no plugs to list.
    ///
    /// # Errors
    ///
    /// Fails if the device is unknown or the fencer has stopped. The inner error is the device's
    /// failure.
    pub async fn list_plugs(
        &self,
        device: &str,
    ) -> Result<Result<Option<BTreeSet<String>>, Failure>, FencingError> {
        Ok(self.query_device(device, AgentAction::List).await?.map(|response| match response {
            DeviceResponse::PlugList(Some(plugs)) => Some(BTreeSet::clone(&plugs)),
            _ => None,
        }))
    }

    /// Runs the agent's `metadata` action, without contacting the device.
    ///
    /// # Errors
    ///
    /// Fails if the device is unknown or the fencer has stopped. The inner error is the agent's
    /// failure.
    pub async fn fetch_metadata(
        &self,
        device: &str,
    ) -> Result<Result<AgentMetadata, Failure>, FencingError> {
        let response = self.query_device(device, AgentAction::Metadata).await?;
        Ok(response.and_then(|response| match response {
            DeviceResponse::Metadata(metadata) => Ok(AgentMetadata::clone(&metadata)),
            _ => Err(Failure::new(FailureKind::Broken, "unexpected response from the agent")),
        }))
    }

    /// Accepts an operator's confirmation as the proof for the node's pending off and reboot
    /// requests.
    ///
    /// # Errors
    ///
    /// Fails if the operator or the note is blank, if a device recently reported power and
    /// `ignore_power_state` is not set, or if the fencer has stopped.
    pub async fn confirm_node_off(
        &self,
        confirmation: NodeOffConfirmation,
    ) -> Result<Proof, FencingError> {
        let (reply_tx, reply_rx) = oneshot::channel();
        let request = DriverRequest::Confirm(confirmation, reply_tx);
        self.request_tx.send(request).await.map_err(|_| FencingError::FencerStopped)?;
        reply_rx.await.map_err(|_| FencingError::FencerStopped)?
    }

    pub fn fencing_plan_for(&self, node: &str) -> FencingPlan {
        self.topology.plan_fencing(node)
    }

    /// Returns up to `MAX_HISTORY_RECORDS` finished fencings, oldest first.
    pub fn history(&self) -> Vec<FencingRecord> {
        let history = self.history.lock().unwrap_or_else(PoisonError::into_inner);
        history.iter().cloned().collect()
    }
}

struct FencerDriver {
    dispatcher: Dispatcher,
    ring_members_rx: watch::Receiver<BTreeMap<String, NodeRingState>>,
    settings: Arc<FencerSettings>,
    history: Arc<Mutex<VecDeque<FencingRecord>>>,
    command_tasks: JoinSet<DeviceResponse>,
    command_by_task: HashMap<task::Id, OperationId>,
    cancel_senders: BTreeMap<OperationId, oneshot::Sender<()>>,
    outcome_senders: BTreeMap<OperationId, oneshot::Sender<Outcome>>,
    progress_senders: BTreeMap<OperationId, mpsc::Sender<FenceStep>>,
    query_reply_senders: BTreeMap<OperationId, oneshot::Sender<QueryResult>>,
    /// Every `Fencer` handle has been dropped.
    is_request_channel_closed: bool,
}

enum DriverEvent {
    Request(Option<DriverRequest>),
    Response(OperationId, DeviceResponse),
    MembersChanged,
    DeadlineReached,
}

impl FencerDriver {
    async fn run(mut self, mut queue: mpsc::Receiver<DriverRequest>) {
        self.prefetch_metadata();
        self.ring_members_rx.mark_changed();
        loop {
            self.apply_effects();
            if self.is_request_channel_closed && self.dispatcher.is_idle() {
                return;
            }
            match self.next_event(&mut queue).await {
                DriverEvent::Request(None) => self.is_request_channel_closed = true,
                DriverEvent::Request(Some(request)) => self.handle_request(request),
                DriverEvent::Response(id, response) => {
                    self.cancel_senders.remove(&id);
                    self.dispatcher.handle_response(now(), id, response);
                }
                DriverEvent::MembersChanged => {
                    self.dispatcher.update_ring_members(now(), self.settings.members.snapshot());
                }
                DriverEvent::DeadlineReached => self.dispatcher.tick(now()),
            }
        }
    }

    async fn next_event(&mut self, queue: &mut mpsc::Receiver<DriverRequest>) -> DriverEvent {
        let deadline = self.dispatcher.next_deadline().map(Instant::from);
        let far_future = Instant::now() + Duration::from_hours(1);
        let mut timer = std::pin::pin!(sleep_until(deadline.unwrap_or(far_future)));
        let (running, command_by_task, is_closed) =
            (&mut self.command_tasks, &mut self.command_by_task, self.is_request_channel_closed);
        let mut changed = std::pin::pin!(self.ring_members_rx.changed());
        poll_fn(|cx| {
            // Membership changes come first, so that no decision is based on a stale member table.
            if changed.as_mut().poll(cx).is_ready() {
                return Poll::Ready(DriverEvent::MembersChanged);
            }
            // Responses come before new requests, because a response may complete a proof.
            while let Poll::Ready(Some(joined)) = running.poll_join_next_with_id(cx) {
                // A task fails only if it panics or the runtime shuts down.
                let (task, response) = joined.unwrap_or_else(|e| {
                    let failure = Failure::new(FailureKind::Broken, e.to_string());
                    (e.id(), DeviceResponse::Failed(failure))
                });
                if let Some(id) = command_by_task.remove(&task) {
                    return Poll::Ready(DriverEvent::Response(id, response));
                }
            }
            if !is_closed && let Poll::Ready(request) = queue.poll_recv(cx) {
                return Poll::Ready(DriverEvent::Request(request));
            }
            Pin::new(&mut timer).poll(cx).map(|()| DriverEvent::DeadlineReached)
        })
        .await
    }

    /// Fetches the metadata of each distinct agent once, through the first device that uses it.
    fn prefetch_metadata(&mut self) {
        let mut agents = BTreeMap::new();
        for device in self.dispatcher.devices() {
            agents.entry(device.agent().clone()).or_insert_with(|| device.name().to_owned());
        }
        for device in agents.into_values() {
            // Cannot fail, because the device name comes from the dispatcher.
            let _ = self.dispatcher.query_device(now(), &device, AgentAction::Metadata);
        }
    }

    fn handle_request(&mut self, message: DriverRequest) {
        match message {
            DriverRequest::Fence(request, reply_tx, steps) => {
                tracing::info!(
                    node = %request.node,
                    action = %request.action,
                    reason = %request.reason,
                    "fencing requested"
                );
                let id = self.dispatcher.submit(now(), request);
                self.outcome_senders.insert(id, reply_tx);
                if let Some(steps) = steps {
                    self.progress_senders.insert(id, steps);
                }
            }
            DriverRequest::Query(device, action, reply_tx) => {
                match self.dispatcher.query_device(now(), &device, action) {
                    Ok(id) => drop(self.query_reply_senders.insert(id, reply_tx)),
                    Err(e) => drop(reply_tx.send(Err(e))),
                }
            }
            DriverRequest::Confirm(confirmation, reply_tx) => {
                drop(reply_tx.send(self.dispatcher.confirm_node_off(now(), &confirmation)));
            }
        }
    }

    fn apply_effects(&mut self) {
        while let Some(effect) = self.dispatcher.poll_effect() {
            match effect {
                Effect::RunCommand(command) => {
                    let (stop, stopped) = oneshot::channel();
                    self.cancel_senders.insert(command.id, stop);
                    let settings = Arc::clone(&self.settings);
                    let id = command.id;
                    let task = self.command_tasks.spawn(async move {
                        let stop = async { drop(stopped.await) };
                        execute_command(&settings, &command, stop).await
                    });
                    self.command_by_task.insert(task.id(), id);
                }
                Effect::CancelCommand(id) => {
                    if let Some(stop) = self.cancel_senders.remove(&id) {
                        let _ = stop.send(());
                    }
                }
                Effect::ReportProgress(id, step) => {
                    if let Some(steps) = self.progress_senders.get(&id) {
                        let _ = steps.try_send(step);
                    }
                }
                Effect::ReportOutcome(id, outcome) => {
                    self.progress_senders.remove(&id);
                    if let Some(reply_tx) = self.outcome_senders.remove(&id) {
                        let _ = reply_tx.send(outcome);
                    }
                }
                Effect::RespondToQuery(id, response) => {
                    if let Some(reply_tx) = self.query_reply_senders.remove(&id) {
                        let _ = reply_tx.send(Ok(response));
                    }
                }
                Effect::AppendHistory(record) => self.append_history(record),
            }
        }
    }

    fn append_history(&self, mut record: FencingRecord) {
        let now = unix_time();
        record.ended_at = now.as_secs();
        log_fencing_outcome(&record);
        let mut history = self.history.lock().unwrap_or_else(PoisonError::into_inner);
        if history.len() == MAX_HISTORY_RECORDS {
            history.pop_front();
        }
        history.push_back(record);
    }
}

pub fn progress_channel() -> (mpsc::Sender<FenceStep>, mpsc::Receiver<FenceStep>) {
    mpsc::channel(PROGRESS_CHANNEL_CAPACITY)
}

fn now() -> std::time::Instant {
    Instant::now().into_std()
}

fn log_fencing_outcome(record: &FencingRecord) {
    let FencingRecord { outcome, reason, .. } = record;
    let (node, duration_ms) = (&outcome.node, outcome.duration_ms);
    match (outcome.action, &outcome.verdict) {
        (Action::Off | Action::Reboot, Verdict::Dead(_)) => {
            tracing::warn!(node, duration_ms, reason, result = %outcome, "node fenced");
        }
        (Action::Off | Action::Reboot, _) => {
            tracing::error!(node, duration_ms, reason, result = %outcome, "fencing failed");
        }
        _ if outcome.attempts.iter().any(|attempt| attempt.result.is_err()) => {
            tracing::warn!(node, duration_ms, reason, result = %outcome, "fence device failed");
        }
        _ => tracing::info!(node, duration_ms, reason, result = %outcome, "fence action completed"),
    }
}
