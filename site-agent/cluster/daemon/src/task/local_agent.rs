//! Activates and stops the site's agent on this node, and persists the agent's journal.

use tierce_coordinator::{Input, Journal};
use tierce_store::WriteCompletion;
use tokio::sync::{mpsc, oneshot};

use super::{AgentConnection, NodeTask, read_clock};
use crate::agent::NodeToAgent;
use crate::journal::JournalStoreError;
use crate::limits::DISK_WRITE_RETRY_DELAY;

impl NodeTask {
    pub(super) fn send_to_agent(&mut self, message: NodeToAgent) {
        // An agent that does not drain its channel is disconnected, which makes it restart.
        if self
            .agent_connection
            .as_ref()
            .is_some_and(|agent| agent.sender.try_send(message).is_err())
        {
            self.agent_connection = None;
        }
    }

    pub(super) fn activate_agent(&mut self, journal: Box<Journal>) {
        tracing::info!(
            journal_opened = journal.head.open_count,
            journal_written = journal.head.records_written,
            "this node's agent is now the active agent of the site"
        );
        let previous_deadline = self.node.last_lease_deadline();
        self.send_to_agent(NodeToAgent::Activate { journal, previous_deadline });
    }

    /// Tells the local agent to exit, and closes its connection. Another node's agent can become
    /// active only after this agent has exited or its permission to act has expired.
    pub(super) fn stop_agent(&mut self, reason: &str) {
        tracing::info!(reason = reason, "deactivating this node's agent");
        self.send_to_agent(NodeToAgent::Terminate(reason.to_owned()));
        self.agent_connection = None;
    }

    /// Sends the agent the time until which it may stay active, which is the end of the ring's
    /// quorum lease. Nothing is sent if that lease belongs to a ring other than the one in
    /// `ring_view`, because a different agent may be active in that ring.
    pub(super) async fn extend_agent_lease(&mut self) {
        self.health.agent_last_active_at = Some(read_clock().monotonic);
        if let Ok(Some((ring, until))) = self.membership.lend_quorum_lease().await
            && self.ring_view.as_ref().is_some_and(|view| view.ring == ring)
        {
            self.send_to_agent(NodeToAgent::ActiveUntil(until));
        }
    }

    /// Registers a newly connected agent. The previous agent must have exited, because an agent
    /// connects only while it holds the node's agent lock.
    pub(super) async fn handle_agent_connected(
        &mut self,
        sender: mpsc::Sender<NodeToAgent>,
        id_reply: oneshot::Sender<u64>,
    ) {
        let connection = self.allocate_request_id(None);
        self.agent_connection = Some(AgentConnection { sender, id: connection });
        let _ = id_reply.send(connection);
        if self.shutdown.is_some() {
            // This node is leaving, so the new agent is turned away. Its connection proves that the
            // previous agent has exited, so another node's agent can take over at once.
            self.stop_agent("this node leaves the site");
            return self.handle_agent_exited(connection).await;
        }
        if self.journal_store.is_closed_after_failure() {
            return self.stop_agent("the journal cannot be written to this node's disk");
        }
        self.lock_server.reclaim_quorum_lease(&self.membership).await;
        match tierce_store::StoreUuid::random() {
            Ok(id) => self.node.step(read_clock(), Input::AgentPresence(Some(id.0))),
            Err(e) => self.stop_agent(&format!("cannot generate a journal id: {e}")),
        }
    }

    pub(super) async fn handle_agent_exited(&mut self, connection_id: u64) {
        if self.agent_connection.is_none() {
            tracing::info!(connection = connection_id, "this node's agent has exited");
            self.lock_server.reclaim_quorum_lease(&self.membership).await;
            self.node.step(read_clock(), Input::AgentPresence(None));
        }
    }

    pub(super) fn handle_journal_written(&mut self, completion: &WriteCompletion) {
        if let Err(error) = self.journal_store.record_write_completion(completion) {
            return self.stop_agent_after_journal_error(&error);
        }
        self.acknowledge_journal_writes();
    }

    pub(super) fn acknowledge_journal_writes(&mut self) {
        while let Some(ack) = self.journal_store.pop_durable_ack() {
            self.send_to_agent(NodeToAgent::WriteDurable {
                write_id: ack.write_id,
                last_record: ack.last_record_number,
            });
        }
    }

    /// Closes the journal store, raises an alarm and stops the local agent. Other nodes still have
    /// the journal, but this agent could no longer know which of its writes are durable (rule R6).
    pub(super) fn stop_agent_after_journal_error(&mut self, error: &JournalStoreError) {
        self.journal_store.close_after_failure();
        self.disk_write_retry_at = read_clock().monotonic + DISK_WRITE_RETRY_DELAY;
        self.raise_alarm(format!(
            "the journal of the site's agent cannot be saved on this node: {error}"
        ));
        self.stop_agent(&error.to_string());
    }

    /// Rewrites the journal and the CIB after a failure, so that the node recovers once a full disk
    /// has free space.
    pub(super) fn retry_failed_writes(&mut self) {
        // No retry happens during a CIB write. Journal writes may be queued behind it, and
        // rewriting the whole journal now would store their records twice.
        if self.cib_writer.is_writing() {
            return;
        }
        match self.journal_store.rewrite_if_reopened(self.node.journal()) {
            Ok(true) => tracing::info!("local copy of the site's journal repaired"),
            Ok(false) => {}
            Err(error) => {
                // The error can name the free space, which differs from one retry to the next.
                let prefix = "this node cannot repair its copy of the site's journal";
                let message = format!("{prefix}: {error}");
                match self.recent_alarms.iter_mut().find(|alarm| alarm.starts_with(prefix)) {
                    Some(alarm) => *alarm = message,
                    None => self.raise_alarm(message),
                }
            }
        }
        if !(self.journal_store.is_closed_after_failure() || self.cib_write_failed)
            || read_clock().monotonic < self.disk_write_retry_at
        {
            return;
        }
        self.disk_write_retry_at = read_clock().monotonic + DISK_WRITE_RETRY_DELAY;
        if self.journal_store.is_closed_after_failure() {
            self.journal_store.start_reopening();
        }
        if self.cib_write_failed {
            self.persist_and_propagate_cib_change();
        }
    }
}
