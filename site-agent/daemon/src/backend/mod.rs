//! What differs between the kinds of site, behind the trait [`SiteBackend`].
//!
//! | backend | who runs the services | who enforces the lease |
//! |---|---|---|
//! | `standalone` | the runner, from the agent's file | the agent's guard |
//! | `cluster` | Tierce's own nodes | each node and its guard |
//! | `pacemaker` | Pacemaker | an agent and its guard on each node |
//!
//! At every site, the runner's state machine orders the resources of the agent's file and the
//! endpoints. A cluster is one more part of each ticket in that machine.

pub(crate) mod cluster;
mod error;
pub(crate) mod limits;
pub(crate) mod pacemaker;
mod standalone;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tierce_cluster::control::Held;
use tierce_cluster::view::FencingView;
use tierce_config::{Config, SiteKind};
use tierce_ticket::data::Rejoin;
use tierce_trace::Parcel;

pub(crate) use error::{BackendError, ReloadError};
use pacemaker::followers::Followers;
pub(crate) use standalone::Standalone;
pub(crate) use tierce_cluster::observation::SiteObservation;
pub(crate) use tierce_cluster::observation::tickets::ServiceState;

use crate::data::CopyError;
use crate::data::driver::{Copies, CopyRequest};

/// Chooses the backend for a file. A reload cannot change the kind of a site.
pub(crate) fn select(config: &Config) -> Arc<dyn SiteBackend> {
    match config.site_kind() {
        SiteKind::Standalone => Arc::new(Standalone),
        SiteKind::Nodes(socket) => Arc::new(cluster::NativeCluster { socket }),
        SiteKind::Pacemaker { follows } => Arc::new(pacemaker::Pacemaker::new(config, follows)),
    }
}

/// Runs and observes the resources that a site manages outside of the agent's file.
///
/// A method with a default is a feature that only some kinds of site have.
#[async_trait]
pub(crate) trait SiteBackend: std::fmt::Debug + Send + Sync {
    /// The name of the site's resource manager in status. `None` for a single machine.
    fn manager_name(&self) -> Option<String>;

    /// Whether the site may have other nodes, and a resource manager that places the services.
    fn is_clustered(&self) -> bool;

    /// How this agent comes to act for the site.
    fn agent_role(&self) -> AgentRole<'_>;

    /// Whether the nodes stop the resources at the end of a lease, with guards of their own.
    /// Otherwise this agent's guard must do it.
    fn enforces_leases(&self) -> bool;

    /// Lets the ticket's resources run, and returns when they do.
    async fn start(&self, lease: &Held, timeout: Duration) -> Result<(), BackendError>;

    /// Puts the ticket on standby and waits for its resources to stop, so that no `loss-policy`
    /// applies. The caller renews the nodes' lease meanwhile, also after an error.
    async fn drain(&self, _lease: &Held, _timeout: Duration) -> Result<Drained, BackendError> {
        Ok(Drained::NeedsStop)
    }

    /// Stops the ticket's resources. `Ok` proves that none runs on a node that this agent answers
    /// for. Term 0 stands for any term.
    async fn stop(&self, lease: &Held, timeout: Duration) -> Result<(), BackendError>;

    /// Stops the ticket's resources for the guard, in a process without the agent's state.
    async fn emergency_stop(&self, ticket: &str, timeout: Duration) -> Result<(), BackendError>;

    /// Whether the ticket's resources may run. An error means that this is unknown.
    async fn activity(&self, ticket: &str, timeout: Duration) -> Result<Activity, BackendError>;

    /// Reads the state of `tickets`. Returns `previous` if nothing has changed since.
    async fn observe(
        &self,
        tickets: &[String],
        previous: SiteObservation,
    ) -> Result<SiteObservation, BackendError>;

    /// Passes renewed leases to a backend that [enforces](Self::enforces_leases) them. A lease in
    /// `draining` never grants its ticket, because it may arrive after the release.
    async fn extend(&self, _running: Vec<Held>, _draining: Vec<Held>) -> Result<(), BackendError> {
        Ok(())
    }

    /// Adds the protections of the backend's resources, unless it has its own reconciler.
    fn add_targets(&self, _reconciler: &mut tierce_reconciler::Reconciler) {}

    /// What the runner must do about a ticket that it has started, and that is now in `state`.
    fn check_running(&self, _state: &ServiceState) -> Option<Correction> {
        None
    }

    /// Whether a ticket that the runner has stopped needs [`Self::revoke_manual_grant`].
    fn has_manual_grant(&self, _state: &ServiceState) -> bool {
        false
    }

    /// Revokes a ticket that somebody has granted although this site does not hold it.
    async fn revoke_manual_grant(&self, _ticket: &str) -> Result<(), BackendError> {
        Ok(())
    }

    /// How the site treats a ticket on which none of the backend's resources depends.
    fn unused_ticket_policy(&self) -> UnusedTicket {
        UnusedTicket::Ignore
    }

    /// Why the site can take no ticket after [`Self::observe`] has failed. `None` if it can.
    fn not_ready_reason(&self, _error: &BackendError) -> Option<String> {
        None
    }

    /// The agents of the other nodes, if they get their leases from this one.
    fn followers(&self) -> Option<&Followers> {
        None
    }

    /// The name under which a follower asks for leases. `None` before the first observation.
    fn follower_name(&self) -> Option<String> {
        None
    }

    /// Applies the backend's part of a reloaded file, or refuses the file. `active` lists the
    /// tickets under which this agent may run something.
    async fn reload(
        &self,
        _old: &Config,
        _new: &Config,
        _active: &[String],
    ) -> Result<(), ReloadError> {
        Ok(())
    }

    /// Rewinds or reseeds this machine's copy of a ticket's data, and returns what was saved.
    /// `copies` are the tasks beside the runner, if this agent has one.
    async fn rejoin_copy(
        &self,
        copies: Option<&Copies>,
        ticket: &str,
        how: Rejoin,
    ) -> Result<String, CopyError> {
        copies.ok_or(CopyError::NoTask)?.ask(ticket, |reply| CopyRequest::Rejoin(how, reply)).await
    }

    /// The fencings of the site's nodes, the newest last. `None` if they are unknown.
    async fn fencings(&self, _timeout: Duration) -> Option<Vec<FencingView>> {
        None
    }

    /// Adds the cluster's state to a report, and returns its CIB, which is not redacted yet. It
    /// blocks. `run` returns the output of a command line.
    fn add_diagnostics(
        &self,
        _parcel: &mut Parcel,
        _run: fn(&[&str]) -> Vec<u8>,
    ) -> Option<Vec<u8>> {
        None
    }

    /// The owner in the flight recordings of the backend's own process, if it has one.
    fn recorder_owner(&self) -> Option<String> {
        None
    }

    /// Whether a resource of `ticket` runs at this moment that the site would not stop for a move.
    /// It is false if the cluster does not answer, so that a ticket can leave a broken site.
    async fn runs_unmanaged(&self, _ticket: &str) -> bool {
        false
    }
}

/// The result of [`SiteBackend::drain`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Drained {
    /// The nodes have given the ticket up, which proves that nothing runs.
    Released,
    /// Only [`SiteBackend::stop`] gives that proof.
    NeedsStop,
}

/// Whether a cluster may run resources under a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Activity {
    /// They are allowed to run.
    Allowed,
    /// This node no longer allows them, but some have not stopped.
    Lingering,
    /// None runs, and none is allowed to.
    Stopped,
}

/// How an agent comes to act for its site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AgentRole<'a> {
    /// It always acts, and keeps the site's journal on its own disk.
    Permanent,
    /// The nodes elect it, and keep the journal. The local node listens on this socket.
    Elected(&'a Path),
    /// It never acts, and asks the acting agent for leases.
    Follower,
}

/// The response to a running ticket whose resources are not as they should be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Correction {
    /// The site gives the ticket up, for this reason.
    GiveUp(String),
    /// The site gives the ticket up if no node can promote its data.
    GiveUpIfBlocked,
    /// The runner probes the ticket and starts it again. The text is a line for the history.
    Reprobe(Option<String>),
}

/// The treatment of a ticket on which no resource of a cluster depends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnusedTicket {
    /// This agent does not judge it.
    Ignore,
    /// The site may hold it, and status says that nothing runs.
    Report,
    /// The site is not ready for it.
    Block,
}
