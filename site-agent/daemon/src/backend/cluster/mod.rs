//! A ticket at a site of many nodes. Their cluster runs the dependents, and the runner tells it
//! until when it may.

pub(crate) mod node_process;

use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use serde::Serialize;
use tierce_cluster::commands::clean_up;
use tierce_cluster::control::{
    CALL_TIMEOUT, ControlError, Held, NodeError, call_node, call_node_async,
};
use tierce_cluster::request::{
    DrainTicket, ExtendLeases, GetCib, GetFencings, GetMembership, GetState, GetTicketUse,
    HoldTickets, ObserveTickets, ReleaseTicket, ReopenTicket, TicketUse,
};
use tierce_cluster::view::FencingView;
use tierce_config::Config;
use tierce_ticket::data::Rejoin;
use tierce_trace::Parcel;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::{
    Activity, AgentRole, BackendError, Correction, Drained, ReloadError, ServiceState, SiteBackend,
    SiteObservation, UnusedTicket,
};
use crate::backend::limits::{CLUSTER_ANSWER, CLUSTER_IDLE, CLUSTER_LOOK};
use crate::data::CopyError;
use crate::data::driver::Copies;
use crate::data::primary::request::{RejoinCopy, call_agent};

/// The backend of a site of Tierce's own nodes.
#[derive(Debug)]
pub(super) struct NativeCluster {
    /// The socket of the local node process.
    pub(super) socket: PathBuf,
}

impl NativeCluster {
    async fn hold(&self, leases: Vec<Held>) -> Result<(), BackendError> {
        Ok(call_node_async(&self.socket, HoldTickets(leases), CLUSTER_ANSWER).await?)
    }
}

#[async_trait]
impl SiteBackend for NativeCluster {
    fn manager_name(&self) -> Option<String> {
        Some(self.socket.display().to_string())
    }

    fn is_clustered(&self) -> bool {
        true
    }

    fn agent_role(&self) -> AgentRole<'_> {
        AgentRole::Elected(&self.socket)
    }

    fn enforces_leases(&self) -> bool {
        true
    }

    async fn start(&self, lease: &Held, timeout: Duration) -> Result<(), BackendError> {
        let until = Instant::now() + timeout;
        let now = Duration::from_nanos(crate::clock::now().as_nanos());
        if let Err(refusal) = self.hold(vec![lease.clone()]).await {
            // After a short cut the service was stopped, and the site still has the ticket in the
            // same term.
            let reopen = ReopenTicket { ticket: lease.ticket.clone(), requested_at: now };
            call_node_async(&self.socket, reopen, CLUSTER_ANSWER).await.map_err(|_| refusal)?;
            self.hold(vec![lease.clone()]).await?;
        }
        await_start(&self.socket, &lease.ticket, until).await
    }

    async fn drain(&self, lease: &Held, timeout: Duration) -> Result<Drained, BackendError> {
        let until = Instant::now() + timeout;
        loop {
            let request = DrainTicket { ticket: lease.ticket.clone(), term: lease.term };
            match call_node_async(&self.socket, request, CALL_TIMEOUT).await {
                Ok(()) => return Ok(Drained::Released),
                // The node limits the time of each request, but its release goes on.
                Err(ControlError::Refused(NodeError::TimedOut)) if Instant::now() < until => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn stop(&self, lease: &Held, timeout: Duration) -> Result<(), BackendError> {
        // One that nobody has ordered from this agent may run under any term.
        let term = Some(lease.term).filter(|term| *term > 0);
        let release = ReleaseTicket { ticket: lease.ticket.clone(), term };
        Ok(call_node_async(&self.socket, release, timeout).await?)
    }

    async fn emergency_stop(&self, ticket: &str, timeout: Duration) -> Result<(), BackendError> {
        let release = ReleaseTicket { ticket: ticket.to_owned(), term: None };
        Ok(call_node_async(&self.socket, release, timeout).await?)
    }

    async fn activity(&self, ticket: &str, timeout: Duration) -> Result<Activity, BackendError> {
        let usage = call_node_async(&self.socket, GetTicketUse(ticket.to_owned()), timeout).await?;
        Ok(if usage == TicketUse::Active { Activity::Allowed } else { Activity::Stopped })
    }

    async fn observe(
        &self,
        tickets: &[String],
        previous: SiteObservation,
    ) -> Result<SiteObservation, BackendError> {
        observe(&self.socket, tickets, previous).await
    }

    async fn extend(&self, running: Vec<Held>, draining: Vec<Held>) -> Result<(), BackendError> {
        if !draining.is_empty() {
            call_node_async(&self.socket, ExtendLeases(draining), CLUSTER_ANSWER).await?;
        }
        self.hold(running).await
    }

    /// Nobody can grant or revoke by hand, because the nodes take tickets from this agent alone.
    fn check_running(&self, state: &ServiceState) -> Option<Correction> {
        let stranded = (state.granted && state.stranded).then_some(Correction::GiveUpIfBlocked);
        state.failed.clone().map(Correction::GiveUp).or(stranded)
    }

    fn unused_ticket_policy(&self) -> UnusedTicket {
        UnusedTicket::Report
    }

    async fn reload(
        &self,
        old: &Config,
        new: &Config,
        _active: &[String],
    ) -> Result<(), ReloadError> {
        node_process::reload(&self.socket, old, new).await
    }

    async fn rejoin_copy(
        &self,
        _: Option<&Copies>,
        ticket: &str,
        how: Rejoin,
    ) -> Result<String, CopyError> {
        Ok(call_agent(&self.socket, RejoinCopy { ticket: ticket.to_owned(), how }).await?.0)
    }

    async fn fencings(&self, timeout: Duration) -> Option<Vec<FencingView>> {
        call_node_async(&self.socket, GetFencings, timeout).await.ok()
    }

    fn add_diagnostics(
        &self,
        parcel: &mut Parcel,
        _run: fn(&[&str]) -> Vec<u8>,
    ) -> Option<Vec<u8>> {
        parcel.add("state.json", json_or_error(call_node(&self.socket, GetState)));
        parcel.add("membership.json", json_or_error(call_node(&self.socket, GetMembership)));
        parcel.add("fencings.json", json_or_error(call_node(&self.socket, GetFencings)));
        Some(call_node(&self.socket, GetCib).unwrap_or_else(|e| e.to_string()).into_bytes())
    }

    fn recorder_owner(&self) -> Option<String> {
        Some(self.socket.display().to_string())
    }

    async fn runs_unmanaged(&self, ticket: &str) -> bool {
        let observation = self.observe(&[ticket.to_owned()], SiteObservation::default()).await;
        observation.is_ok_and(|site| site.tickets.values().any(|state| state.unmanaged))
    }
}

fn json_or_error(response: Result<impl Serialize, ControlError>) -> String {
    response.map_or_else(|e| e.to_string(), |view| serde_json::to_string(&view).unwrap_or_default())
}

/// Returns when all that depends on the ticket runs, or cannot.
async fn await_start(socket: &Path, ticket: &str, until: Instant) -> Result<(), BackendError> {
    let tickets = [ticket.to_owned()];
    let (mut last, mut cleanup_attempted, mut idle_since) =
        (SiteObservation::default(), false, None);
    loop {
        let looked = observe(socket, &tickets, last.clone()).await;
        let state = looked.map(|look| {
            last = look;
            last.tickets.get(&tickets[0]).cloned().unwrap_or_default()
        });
        let why = match state {
            // What failed under an earlier term is tried again: somebody may have repaired it.
            Ok(ServiceState { failed: Some(why), failed_resources, .. }) if !cleanup_attempted => {
                cleanup_attempted = true;
                let socket = socket.to_owned();
                // It waits for the site, which the runner's loop must not.
                let forgotten = spawn_blocking(move || {
                    failed_resources
                        .iter()
                        .try_for_each(|rsc| clean_up(&socket, rsc))
                        .map_err(|e| e.to_string())
                });
                BackendError::ServiceDown(forgotten.await?.err().unwrap_or(why))
            }
            Ok(ServiceState { failed: Some(why), .. }) => {
                return Err(BackendError::Unstartable(why));
            }
            Ok(ServiceState { granted: true, in_transition: false, idle: None, .. }) => {
                return Ok(());
            }
            // For a moment nothing may run anywhere: a node was lost, and the others regroup.
            Ok(ServiceState { granted: true, in_transition: false, idle: Some(idle), .. }) => {
                let why = idle.to_string();
                if idle_since.get_or_insert_with(Instant::now).elapsed() >= CLUSTER_IDLE {
                    return Err(BackendError::Unstartable(why));
                }
                BackendError::ServiceDown(why)
            }
            Ok(_) => BackendError::StillStarting("the cluster"),
            Err(why) => why,
        };
        if Instant::now() + CLUSTER_LOOK > until {
            return Err(why);
        }
        sleep(CLUSTER_LOOK).await;
    }
}

/// Reads the state of these tickets in the cluster, if anything has changed.
async fn observe(
    socket: &Path,
    tickets: &[String],
    last: SiteObservation,
) -> Result<SiteObservation, BackendError> {
    let request =
        ObserveTickets { tickets: tickets.to_vec(), unless_version: last.version.clone() };
    // Planning may take long, but a node that hangs must not hold the caller up for that time.
    let changed = tokio::select! {
        biased;
        changed = call_node_async(socket, request, CALL_TIMEOUT) => changed,
        error = await_silence(socket) => Err(error),
    };
    Ok(changed?.unwrap_or(last))
}

/// Returns when the node fails to answer a cheap request in time.
async fn await_silence(socket: &Path) -> ControlError {
    loop {
        sleep(CLUSTER_ANSWER / 4).await;
        if let Err(error) = call_node_async(socket, GetState, CLUSTER_ANSWER).await {
            return error;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_frozen_node_does_not_get_the_time_for_planning() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("site.sock");
        let _frozen = tierce_rpc::Listener::bind(&socket).unwrap();
        let error = observe(&socket, &[], SiteObservation::default()).await.unwrap_err();
        assert_eq!(error.to_string(), ControlError::TimedOut(CLUSTER_ANSWER).to_string());
    }
}
