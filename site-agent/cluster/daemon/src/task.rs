//! The node's event loop. It executes the effects of the sans-I/O `Node` and feeds the results
//! back.

mod address_repair;
mod adopt;
mod cib_writer;
mod dump;
mod fencing;
mod health;
mod in_flight;
mod local_agent;
mod members;
mod operations;
mod orphans;
mod outcome;
mod protection;
mod requests;
mod sbd;
mod shutdown;
mod start;
mod strays;
mod tie;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use tierce_cib::time::Moment;
use tierce_coordinator::{ClockReading, Effect, Input, Node};
use tierce_fencing::{BootInfo, Device, Fencer, FencingLevel, NodeRingStates};
use tierce_scheduler::history::StatusChange;
use tierce_store::WriteCompletion;
use tierce_sys::clock::boottime;
use tierce_transport::{Event, EventStream, Membership, Message};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::actions::ActionExecutor;
use crate::agent::NodeToAgent;
use crate::alerts::AlertDispatcher;
use crate::arbitrator::ArbitratorClient;
use crate::error::NodeRuntimeError;
use crate::guard::GuardHandle;
use crate::handle::{AckSender, NodeCommand};
use crate::journal::{JournalStore, WriteAck};
use crate::limits::{AGENT_DEADLINE_UPDATE_INTERVAL, HEALTH_CHECK_INTERVAL, MAX_EVENT_LOOP_SLEEP};
use crate::locks::LockServerHandle;
use crate::settings::NodeSettings;
use crate::view::{FencingCounts, MembershipView};
use adopt::RunningResources;
use cib_writer::CibWriter;
use dump::CrashDumpState;
use health::HealthState;
use in_flight::InFlightOperations;
use outcome::BackgroundTaskOutcome;
use shutdown::ShutdownState;
use strays::StrayResourceSearch;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct RecurringOperationKey {
    rsc: String,
    task: String,
    interval_ms: u64,
}

/// A fencer together with the devices and fencing levels from which it was built. They are kept so
/// that the fencer is rebuilt only when they change.
struct ConfiguredFencer {
    fencer: Fencer,
    devices: Vec<Device>,
    fencing_levels: Vec<FencingLevel>,
}

struct AgentConnection {
    sender: mpsc::Sender<NodeToAgent>,
    /// Distinguishes this connection from those of earlier agent processes.
    id: u64,
}

struct NodeTask {
    node: Node,
    journal_store: JournalStore,
    agent_connection: Option<AgentConnection>,
    guard: Option<GuardHandle>,
    kernel_leases: tierce_guard_client::KernelLeases,
    arbitrator: ArbitratorClient,
    tie: tie::TieState,
    settings: NodeSettings,
    /// The longest time that the local agent may stay active without an extension from this node.
    max_agent_lease: Duration,
    membership: Arc<Membership>,
    lock_server: LockServerHandle,
    cib_writer: CibWriter,
    action_executor: ActionExecutor,
    reconciler: tierce_reconciler::Reconciler,
    /// Set when the CIB has changed, until the reconciler gets the new list of systemd units to
    /// manage.
    reconciler_units_stale: bool,
    fencer: Option<ConfiguredFencer>,
    /// The CIB has changed since the fence devices were last read from it.
    fence_devices_stale: bool,
    /// The fence devices that the cluster has started on this node. Starting a device only makes
    /// this node monitor it; any node may fence with it.
    started_fence_devices: BTreeSet<String>,
    background_tasks: JoinSet<BackgroundTaskOutcome>,
    recurring_operation_tasks: BTreeMap<RecurringOperationKey, AbortHandle>,
    in_flight_operations: InFlightOperations,
    running_resources: RunningResources,
    /// Each recent attempt to restore an address, and until when it counts, on `CLOCK_BOOTTIME`.
    address_repair_attempts: Vec<(std::net::IpAddr, Duration)>,
    resources_under_repair: BTreeSet<String>,
    stray_search: StrayResourceSearch,
    /// Maps the transport's tag of each undelivered message to the tag that `node` assigned.
    message_tags_by_transport_tag: BTreeMap<u64, u64>,
    /// The reply channels of the requests that `node` has not answered yet, by request id.
    reply_senders_by_request_id: BTreeMap<u64, AckSender>,
    last_request_id: u64,
    ring_view: Option<tierce_ring::View>,
    recent_alarms: Vec<String>,
    alerts: AlertDispatcher,
    fencing_counts: FencingCounts,
    cib_write_failed: bool,
    /// The earliest retry of a failed CIB or journal write, on `CLOCK_BOOTTIME`.
    disk_write_retry_at: Duration,
    shutdown: Option<ShutdownState>,
    health: HealthState,
    crash_dumps: CrashDumpState,
    /// Maps the call id of each fencing that this node is executing to its target.
    nodes_being_fenced: BTreeMap<u64, String>,
    /// The boot id, watchdog timeout and crash-kernel key on which other nodes rely to fence this
    /// one.
    local_boot_info: BootInfo,
    /// What the fencer needs to know about each node, such as its boot id and whether it is in the
    /// ring. The fencer holds a handle to the same data, so it sees updates at once.
    fencer_node_states: NodeRingStates,
    sbd_disk_watchers: tierce_fencing::sbd::DiskWatchers,
}

fn read_clock() -> ClockReading {
    // `CLOCK_BOOTTIME` is used because it also advances during a suspend, in which leases keep
    // running out.
    let monotonic = boottime();
    let now = Timestamp::now().as_second();
    let moment = Moment::from_epoch_seconds(now, 0).expect("the system time is a valid date");
    ClockReading { monotonic, wall: moment }
}

impl NodeTask {
    async fn run(
        mut self,
        mut events: EventStream,
        mut requests: mpsc::Receiver<NodeCommand>,
        mut journal_writes: mpsc::Receiver<WriteCompletion>,
    ) {
        let mut agent_timer = interval(AGENT_DEADLINE_UPDATE_INTERVAL);
        agent_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut health_timer = interval(HEALTH_CHECK_INTERVAL);
        health_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut quorum_timer = interval(tierce_sbd::core::timeouts::RECEIVER_POLL_INTERVAL);
        quorum_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.advance_shutdown();
            self.advance_tie().await;
            self.execute_pending_effects().await;
            self.retry_failed_writes();
            let now = read_clock().monotonic;
            let sleep_time = self
                .node
                .poll_deadline()
                .map_or(MAX_EVENT_LOOP_SLEEP, |deadline| deadline.saturating_sub(now))
                .min(MAX_EVENT_LOOP_SLEEP);
            tokio::select! {
                event = events.next() => match event {
                    Some(event) => self.handle_ring_event(event),
                    None => return tracing::error!(
                        "node stopping: the membership service has exited, or its event queue \
                         overflowed"
                    ),
                },
                Some(outcome) = self.background_tasks.join_next() => match outcome {
                    Ok(BackgroundTaskOutcome::AgentExited { connection_id }) => {
                        self.handle_agent_exited(connection_id).await;
                    }
                    Ok(outcome) => self.handle_task_outcome(outcome),
                    Err(_) => {} // the task was aborted
                },
                request = requests.recv() => match request {
                    Some(NodeCommand::GetMembership(reply)) => {
                        // Awaiting here is safe, because the membership thread never blocks.
                        if let Ok(status) = self.membership.status().await {
                            let _ = reply.send(MembershipView::new(
                                &self.settings.node,
                                &self.settings.nodes,
                                &status,
                            ));
                        }
                    }
                    Some(NodeCommand::AgentConnected(sender, id_reply)) => {
                        self.handle_agent_connected(sender, id_reply).await;
                    }
                    Some(NodeCommand::ReloadSettings(settings, reply)) => {
                        drop(reply.send(self.reload_settings(*settings).await));
                    }
                    Some(NodeCommand::ReloadRingKeys(reply)) => {
                        drop(reply.send(self.reload_settings(self.settings.clone()).await));
                    }
                    Some(request) => self.handle_command(request),
                    None => return self.membership.leave().await,
                },
                Some(write) = journal_writes.recv() => self.handle_journal_written(&write),
                Some(result) = self.cib_writer.wait_for_write() => {
                    self.handle_cib_written(result).await;
                }
                repairs = self.reconciler.wait_for_repairs_or_fault_change() => {
                    for repair in repairs {
                        self.add_to_recent_alarms(repair.to_string());
                        self.record_repair(repair);
                    }
                }
                verdict = self.arbitrator.next_verdict() => self.handle_tie_verdict(verdict).await,
                _ = agent_timer.tick(), if self.node.is_local_agent_active() => {
                    self.extend_agent_lease().await;
                }
                _ = quorum_timer.tick(), if self.settings.guard.sbd_disks.is_some() => {
                    self.report_quorum_to_guard().await;
                }
                _ = health_timer.tick() => {
                    self.update_preferred_node();
                    self.publish_reset_requests();
                    self.copy_boot_attributes_to_fencer();
                    self.publish_health_attributes().await;
                    self.start_stray_search_if_due();
                    self.update_reconciler_units();
                }
                () = sleep(sleep_time) => self.node.step(read_clock(), Input::Tick),
            }
            if self.node.has_left() {
                self.execute_pending_effects().await;
                tracing::info!("all resources stopped; this node is leaving the cluster");
                if let Some(guard) = self.guard.take() {
                    guard.shut_down_after_leave().await;
                }
                self.membership.leave().await;
                self.flush_cib().await;
                return self.alerts.hook_dispatcher.flush().await;
            }
        }
    }

    fn handle_ring_event(&mut self, event: Event) {
        let input = match event {
            Event::Delivery(mut delivery) => {
                delivery.local_tag = delivery
                    .local_tag
                    .and_then(|tag| self.message_tags_by_transport_tag.remove(&tag));
                Input::Delivered(delivery)
            }
            Event::View(view) => {
                tracing::debug!(
                    ring = %view.ring,
                    members = view.members.len(),
                    quorate = view.quorum.quorate,
                    why = %view.quorum.reason,
                    "view"
                );
                self.begin_or_end_tie(&view);
                self.copy_ring_membership_to_fencer(&view);
                self.alerts.alert_on_membership_change(
                    view.members.iter().map(|m| m.node.0).collect(),
                    &self.settings.nodes,
                );
                self.ring_view = Some(view.clone());
                self.node.step(read_clock(), Input::ViewChanged(view));
                return self.restore_orphan_histories();
            }
            Event::Refused { tag, reason } => match self.message_tags_by_transport_tag.remove(&tag)
            {
                Some(tag) => Input::SubmitRefused { tag, reason },
                None => return,
            },
            Event::GroupView(_) => return,
        };
        self.node.step(read_clock(), input);
    }

    async fn reload_settings(
        &mut self,
        new_settings: NodeSettings,
    ) -> Result<(), NodeRuntimeError> {
        let ring = self.ring_view.iter().flat_map(|view| &view.members).map(|member| member.node);
        self.settings.require_reloadable(&new_settings, &ring.collect::<Vec<_>>())?;
        let settings = new_settings.membership_settings()?;
        let votes = settings.ring.vote_rules.clone();
        self.membership.reconfigure(settings).await?;
        self.node.step(read_clock(), Input::NodeListChanged(new_settings.node_list(), votes));
        if self.settings.arbitrator != new_settings.arbitrator {
            self.arbitrator = ArbitratorClient::new(new_settings.arbitrator.clone());
        }
        self.settings = new_settings;
        if let Some(view) = self.ring_view.clone() {
            self.begin_or_end_tie(&view);
        }
        self.health.protection_cache = protection::ProtectionCache::default();
        Ok(())
    }

    /// Returns a new id for a request to `self.node`. If `reply` is given, the node's response to
    /// that request is sent to it.
    fn allocate_request_id(&mut self, reply: Option<AckSender>) -> u64 {
        self.last_request_id += 1;
        if let Some(reply) = reply {
            self.reply_senders_by_request_id.insert(self.last_request_id, reply);
        }
        self.last_request_id
    }

    /// Returns an id for work that the coordinator has not ordered. The coordinator's own ids count
    /// upwards from the ring's number.
    fn allocate_local_call_id(&mut self) -> u64 {
        u64::MAX - self.allocate_request_id(None)
    }

    /// Submits the changes without waiting for a response.
    fn submit_status_changes(&mut self, changes: Vec<StatusChange>) {
        let request_id = self.allocate_request_id(None);
        self.node.step(read_clock(), Input::UpdateStatus { request_id, changes });
    }

    async fn execute_pending_effects(&mut self) {
        while let Some(effect) = self.node.poll_effect() {
            if let Some(effect) = self.cib_writer.defer_if_awaiting_write(effect) {
                self.apply_effect(effect).await;
            }
        }
        self.lock_server.publish_time_limits(
            self.node.held_leases(),
            self.settings.ring_timing().token_timeout,
        );
        self.sync_guard_leases_and_resources();
        self.alerts.alert_on_attribute_changes(self.node.cib());
    }

    async fn apply_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Submit { tag, payload, guarantee } => {
                let message = Message { group: None, payload, guarantee };
                if let Ok(id) = self.membership.submit(message).await {
                    self.message_tags_by_transport_tag.insert(id, tag);
                }
            }
            Effect::SetNodeAnnouncement(announcement) => {
                let _ = self
                    .membership
                    .send_ring_input(tierce_ring::Input::SetAppState(announcement))
                    .await;
            }
            Effect::Execute { call, command } => self.execute_coordinator_command(call, command),
            Effect::Fence { call, node, action, reason } => {
                self.start_fencing(call, node, &action, reason);
            }
            Effect::PersistCib => self.persist_and_propagate_cib_change(),
            Effect::Respond { request_id: id, result } => {
                if let Some(reply) = self.reply_senders_by_request_id.remove(&id) {
                    let _ = reply.send(result.map_err(Into::into));
                }
            }
            Effect::ControllerEvent(event) if event.is_failure() => tracing::warn!("{event}"),
            Effect::ControllerEvent(event) => tracing::debug!(told = %event, "controller"),
            Effect::ActivateAgent(journal) => self.activate_agent(journal),
            Effect::StopAgent(reason) => self.stop_agent(&reason),
            Effect::PersistJournal(head, write) => {
                if let Err(reason) = self.journal_store.submit_write(head, write) {
                    self.stop_agent_after_journal_error(&reason);
                }
            }
            Effect::JournalReplicated { write_id: write, last_record: last } => {
                self.journal_store.queue_ack_until_durable(WriteAck {
                    write_id: write,
                    last_record_number: last,
                });
                self.acknowledge_journal_writes();
            }
            Effect::CancelOperations => self.cancel_monitors_and_pending_starts(),
            Effect::ForgetResource(rsc) => self.forget_stopped_orphan(&rsc),
            Effect::RoleChanged(role) => tracing::info!(role = role.as_str(), "node role changed"),
            Effect::Alarm(text) => self.raise_alarm(text),
        }
    }

    fn raise_alarm(&mut self, message: String) {
        tracing::warn!("{message}");
        self.add_to_recent_alarms(message);
    }

    fn add_to_recent_alarms(&mut self, message: String) {
        const MAX_RECENT_ALARMS: usize = 20;
        self.recent_alarms.retain(|existing| *existing != message);
        self.recent_alarms.push(message);
        let excess = self.recent_alarms.len().saturating_sub(MAX_RECENT_ALARMS);
        self.recent_alarms.drain(..excess);
    }

    fn persist_and_propagate_cib_change(&mut self) {
        self.cancel_fencings_of_nodes_confirmed_off();
        self.alerts.reload_agents_and_alert_on_fencings(self.node.cib());
        self.fence_devices_stale = true;
        self.running_resources.ticket_requirements = None;
        self.reconciler_units_stale = true;
        self.stray_search.schedule_now();
        self.restore_orphan_histories();
        self.schedule_cib_write();
    }

    fn cancel_monitors_and_pending_starts(&mut self) {
        self.alerts.forget_known_cib_state();
        for (_, task) in std::mem::take(&mut self.recurring_operation_tasks) {
            task.abort();
        }
        self.in_flight_operations.cancel_unstarted_activations();
    }
}
