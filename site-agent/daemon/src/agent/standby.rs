//! Activation of an agent at a multi-node site. Each node runs an agent, and one of them is active.
//!
//! A standby agent has no session and no member. It listens only to its node and to operators. On
//! activation it starts as after a restart, from the journal that the nodes have kept. On
//! deactivation the process restarts itself, so no state remains.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use tierce_cluster::agent::{
    AgentConnection, AgentReadHalf, AgentToNode, AgentWriteHalf, Journal, JournalWrite,
    NodeToAgent, Record,
};
use tierce_config::Config;
use tierce_lender::{Lender, Update};
use tierce_member::{MemberHandle, SiteJournal, SiteJournalRequest, SiteWriteAck};
use tierce_remedy::Tierce;
use tierce_store::OwnedRecord;
use tierce_ticket::durable::StoreProgress;
use tierce_ticket::member::Input;
use tierce_ticket::time::HolderTime;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::report_listener::{StandbyListener, wait_until_address_is_free};
use super::startup::{StartError, bind_metrics, notify_systemd, notify_systemd_watchdog};
use super::uplink::{CUT_OFF_REASON, UplinkMonitor};
use super::{ExitAction, SignalAction, SignalListener, site_file};
use crate::backend::SiteBackend;
use crate::control::{self, relay};
use crate::limits::{
    INTRA_SITE_RECONNECT_DELAY, MAX_PENDING_JOURNAL_WRITES, RENEWAL_WAIT_BEFORE_RESIGNING,
};
use crate::reload::reload_standby_config;
use crate::shared::SharedConfig;
use crate::{metrics, trail};

/// The site's journal and the node connection, which an agent receives when it becomes active.
pub(super) struct Activation {
    uplink: UplinkMonitor,
    pub(super) journal: SiteJournal,
    pub(super) previous_deadline: Option<HolderTime>,
    node_writer: AgentWriteHalf,
    node_reader: AgentReadHalf,
    journal_writes: mpsc::Receiver<SiteJournalRequest>,
    write_acks: mpsc::Sender<SiteWriteAck>,
}

/// Breaks if a termination signal or a restart comes first.
pub(super) async fn stand_by_until_activated(
    backend: &Arc<dyn SiteBackend>,
    active_config: &SharedConfig,
    path: &Path,
    socket: &Path,
    signals: &mut SignalListener,
) -> Result<ControlFlow<ExitAction, Activation>, StartError> {
    let (config, inspect) = (active_config.get(), Tierce::Nodes.to_string());
    let mut standby =
        StandbyServices::start(backend.clone(), active_config, inspect, path.to_owned()).await?;
    let uplink = UplinkMonitor::spawn(active_config, socket)
        .map_err(StartError::io("cannot start a thread"))?;
    // This future survives a reload, so that an activation in flight is not lost.
    let mut pending_activation = std::pin::pin!(async {
        let activation = wait_for_activation(socket, uplink).await;
        site_file::catch_up(active_config, socket).await;
        activation
    });
    let activation = loop {
        let action = tokio::select! {
            activation = &mut pending_activation => break ControlFlow::Continue(activation),
            action = signals.recv() => action,
        };
        let old = active_config.get();
        let (new, caller, reply) = match action {
            SignalAction::Terminate => {
                break ControlFlow::Break(ExitAction::Exit(ExitCode::SUCCESS));
            }
            SignalAction::Restart(exit_action) => break ControlFlow::Break(exit_action),
            SignalAction::Reload => (Config::load(path), trail::signal_caller(), None),
            SignalAction::ApplySiteFile(request) => {
                let record = trail::reload_record(request.author.clone(), Some(&request.config));
                (Ok(request.config), request.author, Some((request.reply, record)))
            }
        };
        let result = match new {
            Ok(new) => reload_standby_config(&**backend, &old, new, caller).await,
            Err(error) => Err(Box::new(error).into()),
        };
        // The text may differ although the settings do not.
        let result = result.map(|new| active_config.set(new));
        let new = active_config.get();
        if new != old {
            // The control socket stays open, because a client's next request may follow at once.
            drop(standby.report_listener);
            standby.report_listener =
                StandbyListener::spawn(&new).map_err(StartError::io("cannot start a thread"))?;
        }
        if let Some((reply, record)) = reply {
            trail::record_standby_reload(record, old, new);
            let _ = reply.send(result);
        } else if let Err(reason) = result {
            tracing::error!("reload failed: {reason}");
        }
    };
    standby.stop().await;
    if activation.is_continue() {
        wait_until_address_is_free(config.listen_address()).await;
    }
    Ok(activation)
}

/// The service manager kills an agent that misses its watchdog, even on standby.
async fn feed_systemd_watchdog(promise_rx: watch::Receiver<Duration>) {
    let Some(limit) = sd_notify::watchdog_enabled() else { return };
    loop {
        notify_systemd_watchdog(*promise_rx.borrow());
        sleep(limit / 3).await;
    }
}

/// The listeners of an agent on standby. They relay operators' commands to the active agent, and
/// serve metrics and diagnostic reports.
pub(super) struct StandbyServices {
    report_listener: StandbyListener,
    promise_tx: watch::Sender<Duration>,
    tasks: Vec<JoinHandle<()>>,
}

impl StandbyServices {
    /// `inspect_command` shows an operator which node is active.
    pub(super) async fn start(
        backend: Arc<dyn SiteBackend>,
        active_config: &SharedConfig,
        inspect_command: String,
        config_path: PathBuf,
    ) -> Result<Self, StartError> {
        let config = &*active_config.get();
        let path = config.control_socket();
        let bound = control::bind(&path);
        let bound = bound.map_err(StartError::io(format!("binding {}", path.display())))?;
        let status = format!("standing by: another node may act for {}", config.site);
        notify_systemd(&[sd_notify::NotifyState::Ready, sd_notify::NotifyState::Status(&status)]);
        tracing::info!(
            site = config.site,
            "agent is on standby until this node is chosen to represent the site"
        );
        let relay =
            relay::serve(bound, backend, active_config.clone(), inspect_command, config_path);
        let (promise_tx, promise_rx) = watch::channel(config.timing().promise);
        let mut tasks = vec![tokio::spawn(relay), tokio::spawn(feed_systemd_watchdog(promise_rx))];
        let (tenant, site) = (config.tenant.clone(), config.site.clone());
        let metrics_listener = bind_metrics(config).await?;
        tasks.extend(
            metrics_listener
                .map(|listener| tokio::spawn(metrics::serve_standby(listener, tenant, site))),
        );
        let report_listener =
            StandbyListener::spawn(config).map_err(StartError::io("cannot start a thread"))?;
        Ok(Self { report_listener, promise_tx, tasks })
    }

    /// Makes systemd's watchdog follow the lease in force, which may be longer than the file's.
    pub(super) fn set_promise(&self, promise: Duration) {
        self.promise_tx.send_replace(promise);
    }

    pub(super) async fn stop(self) {
        drop(self.report_listener);
        for task in self.tasks {
            task.abort();
            let _ = task.await;
        }
        notify_systemd(&[sd_notify::NotifyState::Status("")]);
    }
}

async fn wait_for_activation(socket: &Path, mut uplink: UplinkMonitor) -> Activation {
    let mut last_reason = String::new();
    loop {
        uplink.wait_until_eligible().await;
        let reason = match AgentConnection::connect(socket).await {
            Err(e) => e.to_string(),
            Ok(connection) => {
                let (node_writer, mut node_reader) = connection.split();
                let message = tokio::select! {
                    message = node_reader.receive() => message,
                    () = uplink.wait_until_ineligible() => {
                        Ok(NodeToAgent::Terminate(CUT_OFF_REASON.to_owned()))
                    }
                };
                match message {
                    Ok(NodeToAgent::Activate { journal, previous_deadline }) => {
                        let deadline = previous_deadline.map(|end| HolderTime::default() + end);
                        return build_activation(
                            *journal,
                            deadline,
                            node_writer,
                            node_reader,
                            uplink,
                        );
                    }
                    Ok(NodeToAgent::Terminate(reason)) => reason,
                    Ok(_) => "the node sent a message meant for the active agent".to_owned(),
                    Err(e) => format!("lost the connection to the node: {e}"),
                }
            }
        };
        if reason != last_reason {
            tracing::warn!("agent cannot become active yet: {reason}");
            last_reason = reason;
        }
        sleep(INTRA_SITE_RECONNECT_DELAY).await;
    }
}

fn build_activation(
    journal: Journal,
    previous_deadline: Option<HolderTime>,
    node_writer: AgentWriteHalf,
    node_reader: AgentReadHalf,
    uplink: UplinkMonitor,
) -> Activation {
    let (request_tx, journal_writes) = mpsc::channel(MAX_PENDING_JOURNAL_WRITES);
    let (write_acks, ack_rx) = mpsc::channel(MAX_PENDING_JOURNAL_WRITES);
    let Journal { head, is_complete, records } = journal;
    let records = records.into_iter().map(|Record { kind, payload }| OwnedRecord { kind, payload });
    let journal = SiteJournal {
        store_id: head.store_id,
        store_counters: StoreProgress {
            open_count: head.open_count,
            record_count: head.records_written,
        },
        is_rollback_ruled_out: is_complete,
        is_cold_start: !is_complete && previous_deadline.is_none(),
        records: records.collect(),
        request_tx,
        write_ack_rx: ack_rx,
    };
    Activation {
        uplink,
        journal,
        previous_deadline,
        node_writer,
        node_reader,
        journal_writes,
        write_acks,
    }
}

impl Activation {
    /// Returns the member's end of the journal, and the bridge that connects it to the node.
    pub(super) fn split(self) -> (SiteJournal, NodeBridge) {
        let Self { uplink, journal, node_writer, node_reader, journal_writes, write_acks, .. } =
            self;
        (journal, NodeBridge { uplink, node_writer, node_reader, journal_writes, write_acks })
    }
}

/// Carries messages between the member and the node.
pub(super) struct NodeBridge {
    uplink: UplinkMonitor,
    node_writer: AgentWriteHalf,
    node_reader: AgentReadHalf,
    journal_writes: mpsc::Receiver<SiteJournalRequest>,
    write_acks: mpsc::Sender<SiteWriteAck>,
}

/// Exists while this agent is the active agent of a multi-node site.
pub(super) struct ActiveRole {
    pub(super) deactivation_reason: oneshot::Receiver<String>,
    /// The time at which the agent gives up the active role. Set after a termination signal.
    pub(super) resign_at: Option<Instant>,
    /// True if the stop of the site, and no operator's request, has started the shutdown.
    pub(super) releases_for_site_stop: bool,
    /// The node keeps this agent active until this task is aborted or the process exits.
    bridge_task: JoinHandle<()>,
}

impl ActiveRole {
    /// Schedules the resignation for the next lease renewal, which leaves the next agent the most
    /// lease time. Waits at most `RENEWAL_WAIT_BEFORE_RESIGNING` for that renewal.
    pub(super) fn resign_after_renewal(&mut self) {
        self.resign_at.get_or_insert(Instant::now() + RENEWAL_WAIT_BEFORE_RESIGNING);
    }

    pub(super) fn expedite_pending_resignation(&mut self) {
        self.resign_at = self.resign_at.map(|_| Instant::now());
    }

    /// Lets another agent become active. The member and the runner must have shut down.
    pub(super) fn resign(self) {
        self.bridge_task.abort();
    }
}

impl NodeBridge {
    /// Spawns a task that forwards messages until this agent is deactivated. The cause then arrives
    /// in `ActiveRole::deactivation_reason`.
    pub(super) fn spawn(self, member: MemberHandle, lender: Lender) -> ActiveRole {
        let Self { uplink, mut node_writer, mut node_reader, mut journal_writes, write_acks } =
            self;
        let (reason_tx, reason_rx) = oneshot::channel();
        let bridge_task = tokio::spawn(async move {
            let send_loop = async {
                while let Some(message) = journal_writes.recv().await {
                    if let Err(e) = node_writer.send(&into_node_message(message)).await {
                        return format!("lost the connection to the node: {e}");
                    }
                }
                std::future::pending().await // the member has stopped; the main loop shuts down
            };
            let receive_loop = async {
                loop {
                    match node_reader.receive().await {
                        Ok(NodeToAgent::ActiveUntil(until)) => {
                            let until = u64::try_from(until.as_nanos()).unwrap_or(u64::MAX);
                            let until = HolderTime::from_nanos(until);
                            lender.update(Update::ActiveUntil(until));
                            // The input is dropped if the member's queue is full. That is harmless,
                            // because the node soon sends a newer deadline.
                            let _ = member.try_send_core_input(Input::ActiveUntil(until));
                        }
                        Ok(NodeToAgent::WriteDurable { write_id: number, last_record: last }) => {
                            let _ = write_acks
                                .send(SiteWriteAck { write_id: number, last_seq: last })
                                .await;
                        }
                        Ok(NodeToAgent::Terminate(reason)) => return reason,
                        Ok(NodeToAgent::Activate { .. }) => {
                            return "the node activated this agent a second time".to_owned();
                        }
                        Err(e) => return format!("lost the connection to the node: {e}"),
                    }
                }
            };
            let reason = tokio::select! {
                reason = send_loop => reason,
                reason = receive_loop => reason,
                reason = uplink.wait_until_should_yield(&member) => reason,
            };
            let _ = reason_tx.send(reason);
            // Keep the connection, and thus the active role, until this agent has stopped all its
            // work.
            let _node_writer = node_writer;
            std::future::pending::<()>().await;
        });
        ActiveRole {
            deactivation_reason: reason_rx,
            resign_at: None,
            releases_for_site_stop: false,
            bridge_task,
        }
    }
}

fn into_node_message(message: SiteJournalRequest) -> AgentToNode {
    match message {
        SiteJournalRequest::MarkNotRolledBack => AgentToNode::JournalConfirmed,
        SiteJournalRequest::Write { write_id: number, is_checkpoint: checkpoint, records } => {
            let records = records.into_iter();
            let records = records.map(|OwnedRecord { kind, payload }| Record { kind, payload });
            AgentToNode::WriteJournal {
                write_id: number,
                write: JournalWrite { is_checkpoint: checkpoint, records: records.collect() },
            }
        }
    }
}
