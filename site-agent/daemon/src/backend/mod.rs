//! Hides the differences between the kinds of site behind the trait [`SiteBackend`].
//!
//! | backend | who runs the services | who enforces the lease |
//! |---|---|---|
//! | `standalone` | the runner, from agent.toml | the agent's guard |
//! | `cluster` | Tierce's own nodes | each node and its guard |
//! | `pacemaker` | Pacemaker | an agent and its guard on each node |
//!
//! At every kind of site, the runner's state machine starts and stops a ticket's endpoints and its
//! resources from agent.toml, in order. It treats all the ticket's cluster resources as one more
//! step in that order.

pub(crate) mod cluster;
mod error;
pub(crate) mod limits;
pub(crate) mod pacemaker;
mod standalone;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tierce_api::finding::Finding;
use tierce_cluster::control::HeldLease;
use tierce_cluster::view::FencingView;
use tierce_config::{Config, SiteKind};
use tierce_ticket::data::RejoinPolicy;
use tierce_trace::ReportArchive;

pub(crate) use error::{BackendError, ReloadError};
use pacemaker::followers::FollowerLeases;
pub(crate) use standalone::Standalone;
pub(crate) use tierce_cluster::observation::SiteObservation;
pub(crate) use tierce_cluster::observation::tickets::ServiceState;

use crate::data::CopyError;
use crate::data::driver::{CopyRequest, CopyTasks};

/// Creates the backend for the configured kind of site. It stays valid across reloads, because a
/// reload cannot change that kind.
pub(crate) fn select_backend(config: &Config) -> Arc<dyn SiteBackend> {
    match config.site_kind() {
        SiteKind::Standalone => Arc::new(Standalone),
        SiteKind::Nodes(socket) => Arc::new(cluster::NativeCluster {
            node_socket: socket,
            max_ring_stall: config.max_node_failover_time(),
        }),
        SiteKind::Pacemaker { is_follower: follows } => {
            Arc::new(pacemaker::PacemakerBackend::new(config, follows))
        }
    }
}

/// Runs and observes the resources that are defined in a site's cluster rather than in agent.toml.
///
/// Methods with a default implementation matter only for some kinds of site.
#[async_trait]
pub(crate) trait SiteBackend: std::fmt::Debug + Send + Sync {
    /// Identifies the site's resource manager in the status output. `None` for a single machine.
    fn resource_manager_name(&self) -> Option<String>;

    /// Returns true if the site may have other nodes, and a resource manager that places the
    /// services.
    fn is_clustered(&self) -> bool;

    fn agent_role(&self) -> AgentRole<'_>;

    /// Returns true if the nodes stop the resources at the end of a lease, with guards of their
    /// own. Otherwise this agent's guard must do it.
    fn enforces_leases(&self) -> bool;

    /// Allows the ticket's resources to run, and waits until they have started.
    async fn start_ticket(&self, lease: &HeldLease, timeout: Duration) -> Result<(), BackendError>;

    /// Puts the ticket on standby and waits for its resources to stop. Unlike a revocation, standby
    /// does not trigger the constraints' `loss-policy`. The caller keeps renewing the nodes' lease
    /// during the call, and also after an error.
    async fn drain_ticket(
        &self,
        _lease: &HeldLease,
        _timeout: Duration,
    ) -> Result<DrainOutcome, BackendError> {
        Ok(DrainOutcome::NeedsStop)
    }

    /// `Ok` proves that no resource of the ticket runs on a node for which this agent is
    /// responsible. A `lease` with term 0 stops the ticket whatever its term.
    async fn stop_ticket(&self, lease: &HeldLease, timeout: Duration) -> Result<(), BackendError>;

    /// Stops the ticket's resources on behalf of the guard. It runs in a separate process, which
    /// has none of the agent's in-memory state.
    async fn emergency_stop(&self, ticket: &str, timeout: Duration) -> Result<(), BackendError>;

    /// An error means that the activity is unknown, so resources may be running.
    async fn probe_resource_activity(
        &self,
        ticket: &str,
        timeout: Duration,
    ) -> Result<ResourceActivity, BackendError>;

    /// Reads the state of `tickets`. Returns `previous` if nothing has changed since.
    async fn observe_site(
        &self,
        tickets: &[String],
        previous: SiteObservation,
    ) -> Result<SiteObservation, BackendError>;

    /// Passes renewed leases to a backend that [enforces](Self::enforces_leases) them. The leases
    /// in `draining` belong to tickets that are being stopped. They only extend a deadline and
    /// never grant the ticket, because they may arrive after its release.
    async fn extend_leases(
        &self,
        _running: Vec<HeldLease>,
        _draining: Vec<HeldLease>,
    ) -> Result<(), BackendError> {
        Ok(())
    }

    /// Registers the gates, systemd drop-ins and cgroups of the backend's resources for periodic
    /// repair. A backend with its own reconciler registers nothing.
    fn add_reconciler_targets(&self, _reconciler: &mut tierce_reconciler::Reconciler) {}

    /// Returns `None` if `state` needs no action. The runner calls this for each ticket that it has
    /// started.
    fn correction_for_running_ticket(&self, _state: &ServiceState) -> Option<CorrectiveAction> {
        None
    }

    /// Begins to ban a resource from the node of its latest failure. Returns false if this kind of
    /// site cannot do that.
    fn begin_node_ban(&self, _resource: &str) -> bool {
        false
    }

    /// Returns true if a ticket that the runner has stopped needs `revoke_manual_grant`.
    fn has_manual_grant(&self, _state: &ServiceState) -> bool {
        false
    }

    /// Revokes a ticket that somebody has granted although this site does not hold it.
    async fn revoke_manual_grant(&self, _ticket: &str) -> Result<(), BackendError> {
        Ok(())
    }

    fn unused_ticket_policy(&self) -> UnusedTicketPolicy {
        UnusedTicketPolicy::Ignore
    }

    /// Called after `observe_site` has failed. Returns `None` if the site can still take tickets.
    fn not_ready_finding(&self, _error: &BackendError) -> Option<Finding> {
        None
    }

    /// Returns the lease table of the other nodes' agents, if this is the active agent of a
    /// Pacemaker site.
    fn follower_leases(&self) -> Option<&FollowerLeases> {
        None
    }

    /// The name under which a follower asks for leases. `None` before the first observation.
    fn follower_node_name(&self) -> Option<String> {
        None
    }

    /// The tickets under which, at the last poll, nothing ran or could start on this node.
    fn locally_idle_tickets(&self) -> Vec<String> {
        Vec::new()
    }

    /// Called after `observe_site` has failed. Returns a finding if the ticket should run, but each
    /// node confirms that it is idle.
    fn stopped_cluster_finding(&self, _ticket: &str) -> Option<Finding> {
        None
    }

    /// Applies the backend's part of a reloaded configuration, or refuses the reload. `active`
    /// lists the tickets whose resources may be running.
    async fn reload_config(
        &self,
        _old: &Config,
        _new: &Config,
        _active: &[String],
    ) -> Result<(), ReloadError> {
        Ok(())
    }

    /// Rewinds or reseeds this machine's copy of a ticket's data, and returns a summary for the
    /// operator. `copies` holds the runner's copy tasks, and is `None` on a standby agent.
    async fn rejoin_copy(
        &self,
        copies: Option<&CopyTasks>,
        ticket: &str,
        method: RejoinPolicy,
    ) -> Result<String, CopyError> {
        copies
            .ok_or(CopyError::NoTask)?
            .send_request(ticket, |reply| CopyRequest::Rejoin(method, reply))
            .await
    }

    /// The fencings of the site's nodes, the newest last. `None` if they are unknown.
    async fn fencing_history(&self, _timeout: Duration) -> Option<Vec<FencingView>> {
        None
    }

    /// Adds the cluster's state to a diagnostic report, and returns the unredacted CIB. The call
    /// blocks. `run` executes a command line and returns its output.
    fn add_diagnostics(
        &self,
        _archive: &mut ReportArchive,
        _run: fn(&[&str]) -> Vec<u8>,
    ) -> Option<Vec<u8>> {
        None
    }

    /// Returns the owner label that identifies the flight recordings of the backend's node process,
    /// if the backend has such a process.
    fn node_flight_recorder_owner(&self) -> Option<String> {
        None
    }

    /// Returns true if a move would leave a resource of `ticket` running. Returns false if the
    /// cluster does not respond, so that a ticket can leave a broken site.
    async fn has_running_unmanaged_resource(&self, _ticket: &str) -> bool {
        false
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DrainOutcome {
    /// The nodes have given the ticket up, which proves that nothing runs.
    Released,
    /// The caller must still call `stop_ticket` to prove that nothing runs.
    NeedsStop,
}

/// The state of a ticket's resources in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResourceActivity {
    Allowed,
    /// This node no longer allows the resources to run, but some have not stopped.
    Lingering,
    /// No resource runs or is allowed to.
    Stopped,
}

/// Determines when an agent is the active one of its site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AgentRole<'a> {
    /// The agent is always active, and keeps the site's journal on its own disk.
    Permanent,
    /// The nodes elect the active agent, and keep the journal. The local node listens on this
    /// socket.
    Elected(&'a Path),
    /// The agent is never active, and requests leases from the active agent.
    Follower,
}

/// The runner's reaction when the resources of a running ticket deviate from the desired state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CorrectiveAction {
    /// The site gives the ticket up. The string is the reason.
    GiveUp(String),
    /// The site gives the ticket up if no node can promote its data.
    GiveUpIfBlocked,
    /// The runner probes the ticket and starts it again. The text is a line for the history.
    Reprobe(Option<String>),
}

/// The treatment of a ticket on which no resource of a cluster depends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnusedTicketPolicy {
    /// The ticket affects neither readiness nor status.
    Ignore,
    /// The site may hold the ticket, and status reports that nothing runs.
    Report,
    /// The site reports itself as not ready for the ticket.
    Block,
}
