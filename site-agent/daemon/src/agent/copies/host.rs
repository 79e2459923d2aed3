//! Gives a copy task access to the ledger and to the state of the local service, through one
//! interface for single-machine and multi-node sites.

use std::sync::Arc;
use std::time::Duration;

use tierce_api::control::CopyFacts;
use tierce_config::Config;
use tierce_executor::lock_with_timeout;
use tierce_ticket::command::{Command, CommandOutcome};
use tierce_ticket::data::{CopyStep, DataOp, PromotionRank};
use tierce_ticket::ids::TicketName;
use tokio::sync::watch;
use tokio::time::timeout;

use super::node::{NodeCopyHost, query_ring_members};
use crate::copy_facts::read_copy_facts;
use crate::data::CopyError;
use crate::data::driver::DataDriver;
use crate::data::primary::PrimaryStateFiles;
use crate::limits::{COPY_LEDGER_COMMIT_TIMEOUT, DRIVER_ACTION_TIMEOUT};
use crate::runner::RunPhase;
use crate::shared::AgentContext;

/// The environment through which a copy task reaches the ledger.
#[derive(Clone)]
pub(super) enum CopyHost {
    /// A single-machine site, where the member and the runner are in this process.
    Standalone(Arc<AgentContext>),
    /// A node of a multi-node site. The member may run in another node's agent.
    Node(Arc<NodeCopyHost>),
}

pub(super) struct CopySnapshot {
    pub(super) facts: CopyFacts,
    /// Whether this machine currently runs the copy as the primary, or is starting or stopping it.
    pub(super) phase: RunPhase,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NodeStopReason {
    /// The monitor has not found the server down. That includes a stop for a lost lease.
    Planned,
    Failure,
}

impl CopyHost {
    pub(super) fn config(&self) -> Arc<Config> {
        match self {
            Self::Standalone(shared) => shared.config(),
            Self::Node(node) => node.config.get(),
        }
    }

    /// The receiver is notified whenever the result of `read_copy_snapshot` may have changed.
    pub(super) fn subscribe_to_changes(&self) -> watch::Receiver<u64> {
        match self {
            Self::Standalone(shared) => shared.state_change_counter.subscribe(),
            Self::Node(node) => node.facts_changed.subscribe(),
        }
    }

    pub(super) async fn read_copy_snapshot(&self, ticket: &TicketName) -> Option<CopySnapshot> {
        let ticket = ticket.as_str();
        match self {
            Self::Standalone(shared) => {
                let phase = shared.runner.ticket_status(ticket).await?.phase;
                let facts =
                    read_copy_facts(shared, vec![ticket.to_owned()]).await.remove(ticket)?;
                Some(CopySnapshot { facts, phase })
            }
            Self::Node(node) => {
                let files = PrimaryStateFiles::new(&node.node_socket, ticket);
                let phase = if !files.is_promoted() {
                    RunPhase::Stopped
                } else if lock_with_timeout(&files.lock_path, Duration::ZERO).await.is_some() {
                    RunPhase::Running
                } else {
                    RunPhase::Stopping
                };
                Some(CopySnapshot { facts: node.cached_facts(ticket)?, phase })
            }
        }
    }

    pub(super) async fn commit_data_op(
        &self,
        ticket: &TicketName,
        op: DataOp,
    ) -> Result<(), CopyError> {
        let committed = async {
            let (name, op) = (ticket.clone(), Box::new(op));
            match self {
                Self::Node(node) => node.commit_data_op(name.into(), op).await,
                Self::Standalone(shared) => {
                    match shared.member.execute_command(Command::Data { name, op }).await {
                        CommandOutcome::Done { .. } => Ok(()),
                        CommandOutcome::Refused(refusal) => {
                            Err(CopyError::NotCommitted(refusal.reason))
                        }
                        CommandOutcome::Unknown { reason } => Err(CopyError::NotCommitted(reason)),
                    }
                }
            }
        };
        timeout(COPY_LEDGER_COMMIT_TIMEOUT, committed)
            .await
            .unwrap_or(Err(CopyError::LedgerTimeout))
    }

    /// At a multi-node site the alarm is only logged. The other members learn of faults from the
    /// copy's report in the ledger.
    pub(super) fn raise_alarm(&self, text: String) {
        match self {
            Self::Standalone(shared) => shared.raise_alarm(text),
            Self::Node(_) => tracing::warn!("{text}"),
        }
    }

    /// For a start step at a multi-node site, takes the lock that the cluster holds while it
    /// demotes the data store. A server that started during the demotion would make it fail, and
    /// the node would be fenced.
    pub(super) async fn lock_if_start_step(
        &self,
        ticket: &TicketName,
        step: &CopyStep,
    ) -> Option<impl Sized + use<>> {
        let (Self::Node(node), CopyStep::Start) = (self, step) else { return None };
        lock_with_timeout(
            &PrimaryStateFiles::new(&node.node_socket, ticket.as_str()).lock_path,
            DRIVER_ACTION_TIMEOUT,
        )
        .await
    }

    /// Says why the cluster has last stopped the primary on this node. Returns `None` at a
    /// single-machine site.
    pub(super) fn node_stop_reason(&self, ticket: &TicketName) -> Option<NodeStopReason> {
        let Self::Node(node) = self else { return None };
        let has_failed = PrimaryStateFiles::new(&node.node_socket, ticket.as_str()).has_failed();
        Some(if has_failed { NodeStopReason::Failure } else { NodeStopReason::Planned })
    }

    /// Tells a node's monitor of the primary what the last poll has found.
    pub(super) fn stamp_primary(&self, ticket: &TicketName, driver: &DataDriver, is_primary: bool) {
        if let Self::Node(node) = self {
            PrimaryStateFiles::new(&node.node_socket, ticket.as_str()).stamp(driver, is_primary);
        }
    }

    /// Publishes the rank by which the site's cluster chooses the node for the primary. Does
    /// nothing at a single-machine site.
    pub(super) fn set_promotion_rank(&self, ticket: &TicketName, rank: PromotionRank) {
        if let Self::Node(node) = self {
            node.set_promotion_rank(ticket.as_str(), rank);
        }
    }

    /// Returns true if the node is in the ring, or if the ring is unknown. Always false at a
    /// single-machine site.
    pub(super) async fn is_node_up(&self, node_name: &str) -> bool {
        let Self::Node(node) = self else { return false };
        query_ring_members(&node.node_socket)
            .await
            .is_none_or(|ring| ring.iter().any(|member| member == node_name))
    }
}
