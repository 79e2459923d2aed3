//! The backend for a multi-node site that runs Tierce's own cluster. The cluster runs the resources
//! that depend on tickets, and the runner passes it the lease deadlines.

pub(crate) mod node_process;

use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use serde::Serialize;
use tierce_cluster::commands::{ban_from_last_failed_node, clean_up_resource};
use tierce_cluster::control::{
    ControlError, HeldLease, NODE_CALL_TIMEOUT, NodeError, call_node, call_node_async,
};
use tierce_cluster::request::{
    DrainTicket, ExtendLeases, GetCib, GetFencings, GetMembership, GetState, GetTicketUse,
    HoldTickets, ObserveTickets, ReleaseTicket, ReopenTicket, TicketUse,
};
use tierce_cluster::view::FencingView;
use tierce_config::Config;
use tierce_sys::task::spawn_blocking;
use tierce_ticket::data::RejoinPolicy;
use tierce_trace::ReportArchive;
use tokio::time::{Instant, sleep};

use super::{
    AgentRole, BackendError, CorrectiveAction, DrainOutcome, ReloadError, ResourceActivity,
    ServiceState, SiteBackend, SiteObservation, UnusedTicketPolicy,
};
use crate::backend::limits::{
    CLUSTER_IDLE_TIMEOUT, CLUSTER_POLL_INTERVAL, CLUSTER_REQUEST_TIMEOUT,
};
use crate::data::CopyError;
use crate::data::driver::CopyTasks;
use crate::data::primary::request::{RejoinCopy, call_agent};

#[derive(Debug)]
pub(super) struct NativeCluster {
    /// The socket of the local node process.
    pub(super) node_socket: PathBuf,
    /// A request that passes through the ring can stall for this long when a node is lost.
    pub(super) max_ring_stall: Duration,
}

impl NativeCluster {
    async fn grant_leases_to_nodes(
        &self,
        leases: Vec<HeldLease>,
        timeout: Duration,
    ) -> Result<(), BackendError> {
        Ok(call_node_async(&self.node_socket, HoldTickets(leases), timeout).await?)
    }
}

#[async_trait]
impl SiteBackend for NativeCluster {
    fn resource_manager_name(&self) -> Option<String> {
        Some(self.node_socket.display().to_string())
    }

    fn is_clustered(&self) -> bool {
        true
    }

    fn agent_role(&self) -> AgentRole<'_> {
        AgentRole::Elected(&self.node_socket)
    }

    fn enforces_leases(&self) -> bool {
        true
    }

    async fn start_ticket(&self, lease: &HeldLease, timeout: Duration) -> Result<(), BackendError> {
        let deadline = Instant::now() + timeout;
        let now = Duration::from_nanos(crate::clock::now().as_nanos());
        let ring_timeout = CLUSTER_REQUEST_TIMEOUT + self.max_ring_stall;
        if let Err(refusal) = self.grant_leases_to_nodes(vec![lease.clone()], ring_timeout).await {
            // The nodes refuse a term that they have already released. After a short partition,
            // the site may still hold the ticket in that term, so reopen the ticket and try again.
            let reopen = ReopenTicket { ticket: lease.ticket.clone(), requested_at: now };
            call_node_async(&self.node_socket, reopen, ring_timeout).await.map_err(|_| refusal)?;
            self.grant_leases_to_nodes(vec![lease.clone()], ring_timeout).await?;
        }
        wait_for_start(&self.node_socket, &lease.ticket, deadline).await
    }

    async fn drain_ticket(
        &self,
        lease: &HeldLease,
        timeout: Duration,
    ) -> Result<DrainOutcome, BackendError> {
        let deadline = Instant::now() + timeout;
        loop {
            let request = DrainTicket { ticket: lease.ticket.clone(), term: lease.term };
            match call_node_async(&self.node_socket, request, NODE_CALL_TIMEOUT).await {
                Ok(()) => return Ok(DrainOutcome::Released),
                // A timeout ends only the request. The node continues the release, so ask again.
                Err(ControlError::Refused(NodeError::TimedOut)) if Instant::now() < deadline => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn stop_ticket(&self, lease: &HeldLease, timeout: Duration) -> Result<(), BackendError> {
        // Term 0 means that this agent never started the ticket, so release it whatever its term.
        let term = Some(lease.term).filter(|term| *term > 0);
        let release = ReleaseTicket { ticket: lease.ticket.clone(), term };
        Ok(call_node_async(&self.node_socket, release, timeout).await?)
    }

    async fn emergency_stop(&self, ticket: &str, timeout: Duration) -> Result<(), BackendError> {
        let release = ReleaseTicket { ticket: ticket.to_owned(), term: None };
        Ok(call_node_async(&self.node_socket, release, timeout).await?)
    }

    async fn probe_resource_activity(
        &self,
        ticket: &str,
        timeout: Duration,
    ) -> Result<ResourceActivity, BackendError> {
        let usage =
            call_node_async(&self.node_socket, GetTicketUse(ticket.to_owned()), timeout).await?;
        Ok(if usage == TicketUse::Active {
            ResourceActivity::Allowed
        } else {
            ResourceActivity::Stopped
        })
    }

    async fn observe_site(
        &self,
        tickets: &[String],
        previous: SiteObservation,
    ) -> Result<SiteObservation, BackendError> {
        observe_tickets(&self.node_socket, tickets, previous).await
    }

    async fn extend_leases(
        &self,
        running: Vec<HeldLease>,
        draining: Vec<HeldLease>,
    ) -> Result<(), BackendError> {
        if !draining.is_empty() {
            call_node_async(&self.node_socket, ExtendLeases(draining), CLUSTER_REQUEST_TIMEOUT)
                .await?;
        }
        self.grant_leases_to_nodes(running, CLUSTER_REQUEST_TIMEOUT).await
    }

    /// Any node can release a ticket, for example at an operator's request. Only a new start
    /// reopens the term.
    fn correction_for_running_ticket(&self, state: &ServiceState) -> Option<CorrectiveAction> {
        if state.is_released {
            let note = "a node has released the ticket, but this site holds it: it starts again";
            return Some(CorrectiveAction::Reprobe(Some(note.to_owned())));
        }
        let stranded =
            (state.is_granted && state.is_stuck_down).then_some(CorrectiveAction::GiveUpIfBlocked);
        state.failure_reason.clone().map(CorrectiveAction::GiveUp).or(stranded)
    }

    /// Once no node is left, the next `wait_for_start` lifts the bans.
    fn begin_node_ban(&self, resource: &str) -> bool {
        let (socket, resource) = (self.node_socket.clone(), resource.to_owned());
        spawn_blocking(move || {
            if let Err(error) = ban_from_last_failed_node(&socket, &resource) {
                tracing::warn!(%resource, %error, "cannot ban a crashing resource from its node");
            }
        });
        true
    }

    fn unused_ticket_policy(&self) -> UnusedTicketPolicy {
        UnusedTicketPolicy::Report
    }

    async fn reload_config(
        &self,
        old: &Config,
        new: &Config,
        _active: &[String],
    ) -> Result<(), ReloadError> {
        node_process::reload_node_settings(&self.node_socket, old, new).await
    }

    async fn rejoin_copy(
        &self,
        _: Option<&CopyTasks>,
        ticket: &str,
        method: RejoinPolicy,
    ) -> Result<String, CopyError> {
        Ok(call_agent(&self.node_socket, RejoinCopy { ticket: ticket.to_owned(), method }).await?.0)
    }

    async fn fencing_history(&self, timeout: Duration) -> Option<Vec<FencingView>> {
        call_node_async(&self.node_socket, GetFencings, timeout).await.ok()
    }

    fn add_diagnostics(
        &self,
        archive: &mut ReportArchive,
        _run: fn(&[&str]) -> Vec<u8>,
    ) -> Option<Vec<u8>> {
        archive.add_file("state.json", json_or_error(call_node(&self.node_socket, GetState)));
        archive.add_file(
            "membership.json",
            json_or_error(call_node(&self.node_socket, GetMembership)),
        );
        archive.add_file("fencings.json", json_or_error(call_node(&self.node_socket, GetFencings)));
        Some(call_node(&self.node_socket, GetCib).unwrap_or_else(|e| e.to_string()).into_bytes())
    }

    fn node_flight_recorder_owner(&self) -> Option<String> {
        Some(self.node_socket.display().to_string())
    }

    async fn has_running_unmanaged_resource(&self, ticket: &str) -> bool {
        let observation = self.observe_site(&[ticket.to_owned()], SiteObservation::default()).await;
        observation
            .is_ok_and(|site| site.tickets.values().any(|state| state.has_unmanaged_resource))
    }
}

fn json_or_error(response: Result<impl Serialize, ControlError>) -> String {
    response.map_or_else(|e| e.to_string(), |view| serde_json::to_string(&view).unwrap_or_default())
}

/// Waits until all resources that depend on the ticket run. Fails if they cannot start, or at
/// `deadline`.
async fn wait_for_start(
    socket: &Path,
    ticket: &str,
    deadline: Instant,
) -> Result<(), BackendError> {
    let tickets = [ticket.to_owned()];
    let (mut last, mut cleanup_attempted, mut idle_since) =
        (SiteObservation::default(), false, None);
    loop {
        let observed = observe_tickets(socket, &tickets, last.clone()).await;
        let state = observed.map(|observation| {
            last = observation;
            last.tickets.get(&tickets[0]).cloned().unwrap_or_default()
        });
        let reason = match state {
            // Retry resources that failed in an earlier term, because they may have been repaired.
            Ok(ServiceState { failure_reason: Some(reason), failed_resources, .. })
                if !cleanup_attempted =>
            {
                cleanup_attempted = true;
                let socket = socket.to_owned();
                // The cleanup is a blocking call, so keep it off the runner's event loop.
                let cleanup = spawn_blocking(move || {
                    failed_resources
                        .iter()
                        .try_for_each(|rsc| clean_up_resource(&socket, rsc))
                        .map_err(|e| e.to_string())
                });
                BackendError::ServiceDown(cleanup.await?.err().unwrap_or(reason))
            }
            Ok(ServiceState { failure_reason: Some(reason), .. }) => {
                return Err(BackendError::Unstartable(reason));
            }
            // Only a new start reopens the term.
            Ok(ServiceState { is_released: true, .. }) => {
                return Err(BackendError::ServiceDown("a node has released the ticket".to_owned()));
            }
            Ok(ServiceState {
                is_granted: true, in_transition: false, idle_finding: None, ..
            }) => {
                return Ok(());
            }
            // An idle cluster is not a failure at once. After the loss of a node, nothing may be
            // running while the remaining nodes regroup.
            Ok(ServiceState {
                is_granted: true,
                in_transition: false,
                idle_finding: Some(idle),
                ..
            }) => {
                let reason = idle.to_string();
                if idle_since.get_or_insert_with(Instant::now).elapsed() >= CLUSTER_IDLE_TIMEOUT {
                    return Err(BackendError::Unstartable(reason));
                }
                BackendError::ServiceDown(reason)
            }
            Ok(_) => BackendError::StillStarting("the cluster"),
            Err(reason) => reason,
        };
        if Instant::now() + CLUSTER_POLL_INTERVAL > deadline {
            return Err(reason);
        }
        sleep(CLUSTER_POLL_INTERVAL).await;
    }
}

/// Returns `last` if the CIB version has not changed.
async fn observe_tickets(
    socket: &Path,
    tickets: &[String],
    last: SiteObservation,
) -> Result<SiteObservation, BackendError> {
    let request =
        ObserveTickets { tickets: tickets.to_vec(), unless_version: last.cib_version.clone() };
    // The request has a long timeout, because the node runs the scheduler to answer it. Ping the
    // node meanwhile, so that a hung node is noticed sooner.
    let changed = tokio::select! {
        biased;
        changed = call_node_async(socket, request, NODE_CALL_TIMEOUT) => changed,
        error = wait_until_unresponsive(socket) => Err(error),
    };
    Ok(changed?.unwrap_or(last))
}

/// Returns when the node fails to answer a cheap request in time.
async fn wait_until_unresponsive(socket: &Path) -> ControlError {
    loop {
        sleep(CLUSTER_REQUEST_TIMEOUT / 4).await;
        if let Err(error) = call_node_async(socket, GetState, CLUSTER_REQUEST_TIMEOUT).await {
            return error;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn observe_times_out_early_when_node_is_frozen() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("site.sock");
        let _frozen = tierce_rpc::Listener::bind(&socket).unwrap();
        let error = observe_tickets(&socket, &[], SiteObservation::default()).await.unwrap_err();
        assert_eq!(error.to_string(), ControlError::TimedOut(CLUSTER_REQUEST_TIMEOUT).to_string());
    }
}
