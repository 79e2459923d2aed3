//! The backend for a site that runs Pacemaker.
//!
//! Pacemaker has tickets but no leases. A ticket stays granted for ever if the program that granted
//! it dies, and the resources that depend on it (its *dependents*) can start on any node. Every
//! node therefore runs an agent. The active agent grants and revokes the cluster's tickets. The
//! other agents are followers, which poll it for the remaining lease time. Each agent lets
//! dependents run on its node only while its guard knows their deadline.
//!
//! Reading order: `cib` (what Tierce adds to the CIB; no I/O), `local_node` (allows and stops
//! dependents on this node), `dependents` (records them and binds their systemd units), `followers`
//! (the leases of the other nodes), `observation` (the poll), and this file (cluster-wide
//! operations).

mod cib;
mod dependents;
pub(crate) mod followers;
mod local_node;
mod observation;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use tierce_api::finding::Finding;
use tierce_cib::time::Moment;
use tierce_cib::xml::Document;
use tierce_cluster::control::HeldLease;
use tierce_config::Config;
use tierce_remedy::{Verb, remedy};
use tierce_scheduler::{StopOperation, schedule};
use tierce_sys::process::ProgramRunner;
use tierce_sys::task::spawn_blocking;
use tierce_trace::ReportArchive;
use tokio::time::{Instant, sleep, timeout_at};

use local_node::StopDeadlines;

use self::dependents::DependentResourceTracker;
use self::followers::FollowerLeases;
use self::observation::{SavedConfiguration, observe_and_repair_constraints, repair_constraints};
use super::{
    AgentRole, BackendError, CorrectiveAction, DrainOutcome, ResourceActivity, ServiceState,
    SiteBackend, SiteObservation, UnusedTicketPolicy,
};
use crate::backend::limits::{
    CLUSTER_IDLE_TIMEOUT, CLUSTER_POLL_INTERVAL, CLUSTER_REQUEST_TIMEOUT,
    FOLLOWER_ALLOW_TICKET_TIMEOUT,
};
use crate::clock;

/// The backend of one node of a Pacemaker cluster.
#[derive(Debug)]
pub(super) struct PacemakerBackend {
    dependent_tracker: Arc<DependentResourceTracker>,
    /// `None` if this node is a follower itself.
    follower_leases: Option<FollowerLeases>,
    /// This node's name in the last observation.
    node_name: Mutex<Option<String>>,
    /// The other online nodes in the last observation. `None` before the first one.
    other_nodes: Mutex<Option<Vec<String>>>,
    idle_tickets: Mutex<Vec<String>>,
    /// Until then, an unknown node may have a lease from the agent that ran before this one.
    earlier_leases_end_at: Instant,
}

#[async_trait]
impl SiteBackend for PacemakerBackend {
    fn resource_manager_name(&self) -> Option<String> {
        Some("pacemaker".to_owned())
    }

    fn is_clustered(&self) -> bool {
        true
    }

    fn agent_role(&self) -> AgentRole<'_> {
        if self.is_active_agent() { AgentRole::Permanent } else { AgentRole::Follower }
    }

    fn enforces_leases(&self) -> bool {
        false
    }

    async fn start_ticket(&self, lease: &HeldLease, timeout: Duration) -> Result<(), BackendError> {
        let deadline = Instant::now() + timeout;
        match &self.follower_leases {
            Some(followers) => self.grant_and_wait(lease, followers, deadline).await,
            None => {
                local_node::allow_dependents(&self.dependent_tracker, &lease.ticket, deadline).await
            }
        }
    }

    async fn drain_ticket(
        &self,
        lease: &HeldLease,
        timeout: Duration,
    ) -> Result<DrainOutcome, BackendError> {
        let deadline = Instant::now() + timeout;
        // The error is ignored if Pacemaker is down, because the stop that follows then runs the
        // resource agents directly.
        if self.is_active_agent()
            && let Err(error) =
                put_ticket_on_standby(&self.dependent_tracker, lease, deadline).await
            && local_node::is_pacemaker_running()
        {
            return Err(error);
        }
        Ok(DrainOutcome::NeedsStop)
    }

    async fn stop_ticket(&self, lease: &HeldLease, timeout: Duration) -> Result<(), BackendError> {
        let deadline = Instant::now() + timeout;
        match &self.follower_leases {
            Some(followers) => self.release_and_wait(lease, followers, deadline).await,
            None => self.stop_local_dependents(lease, deadline).await,
        }
    }

    async fn emergency_stop(&self, name: &str, timeout: Duration) -> Result<(), BackendError> {
        let deadline = Instant::now() + timeout;
        let revoke_by = Instant::now() + timeout / 4;
        // The revocation only makes the other nodes stop sooner, because their guards act without
        // it. It therefore runs in parallel with the local stop, and may delay the result for this
        // node's guard by at most a quarter of the timeout.
        let mut revocation = std::pin::pin!(async {
            if self.is_active_agent() {
                let _ = run_crm_ticket(name, &CRM_TICKET_REVOKE_ARGS, deadline).await;
            }
        });
        let deadlines = StopDeadlines { lease_stop_at: Instant::now(), give_up_at: deadline };
        let mut local_stop =
            Box::pin(local_node::stop_dependents(&self.dependent_tracker, name, deadlines));
        tokio::select! {
            () = &mut revocation => local_stop.await,
            result = &mut local_stop => {
                let _ = timeout_at(revoke_by, revocation).await;
                result
            }
        }
    }

    async fn probe_resource_activity(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<ResourceActivity, BackendError> {
        let deadline = Instant::now() + timeout;
        let activity = if self.is_active_agent() {
            let (name, node) = (name.to_owned(), local_node_name(deadline).await?);
            with_cib(deadline, move |doc| {
                cib::cluster_resource_activity(doc, &name, &node, current_moment()?)
            })
            .await
        } else if local_node::are_dependents_allowed(name, deadline).await? {
            Ok(ResourceActivity::Allowed)
        } else if local_stop_operations(name, deadline).await?.stops.iter().any(|stop| stop.active)
        {
            Ok(ResourceActivity::Lingering)
        } else {
            Ok(ResourceActivity::Stopped)
        };
        // If Pacemaker's node attribute and the units' start permits disagree, report `Lingering`.
        // The runner then starts or stops the ticket, which makes them agree.
        Ok(match (activity?, self.dependent_tracker.are_starts_permitted(name)) {
            (ResourceActivity::Allowed, false) | (ResourceActivity::Stopped, true) => {
                ResourceActivity::Lingering
            }
            (activity, _) => activity,
        })
    }

    async fn observe_site(
        &self,
        tickets: &[String],
        previous: SiteObservation,
    ) -> Result<SiteObservation, BackendError> {
        let observation = observe_and_repair_constraints(
            &self.dependent_tracker,
            tickets,
            self.is_active_agent(),
            previous,
        )
        .await;
        if observation.is_err() && self.follower_node_name().is_none() {
            Box::pin(self.learn_nodes_without_pacemaker(tickets)).await;
        }
        // Until the node's name is known, the records may be incomplete.
        if self.follower_node_name().is_some() {
            let idle = local_node::find_idle_tickets(
                &self.dependent_tracker,
                tickets,
                observation.as_ref().ok(),
            )
            .await;
            *self.idle_tickets.lock().unwrap_or_else(PoisonError::into_inner) = idle;
        }
        let observation = observation?;
        let mut others = observation.online_nodes.clone();
        others.retain(|node| Some(node) != observation.local_node.as_ref());
        *self.other_nodes.lock().unwrap_or_else(PoisonError::into_inner) = Some(others);
        self.node_name
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone_from(&observation.local_node);
        Ok(observation)
    }

    fn add_reconciler_targets(&self, reconciler: &mut tierce_reconciler::Reconciler) {
        self.dependent_tracker.add_reconciler_targets(reconciler);
    }

    fn correction_for_running_ticket(&self, state: &ServiceState) -> Option<CorrectiveAction> {
        if self.is_active_agent()
            && let Some(reason) = &state.failure_reason
        {
            return Some(CorrectiveAction::GiveUp(reason.clone()));
        }
        // The node loses its attribute when its controller exits, while the CIB still answers. A
        // probe would then fail, and that would stop the service even in maintenance.
        if !state.may_run_locally && !local_node::is_pacemaker_running() {
            return None;
        }
        if self.is_active_agent() {
            // A revocation by hand would have left the node attribute.
            if !state.is_granted && !state.may_run_locally {
                let note = "Pacemaker has lost the ticket, as it does when it restarts on all \
                            nodes: it is granted again";
                return Some(CorrectiveAction::Reprobe(Some(note.to_owned())));
            }
            if !state.is_granted || state.is_standby {
                return Some(CorrectiveAction::Reprobe(Some(format!(
                    "somebody has revoked the ticket in Pacemaker by hand: it is granted again; \
                     `{}` stops the service at this site",
                    Verb::TicketsRevoke
                ))));
            }
        }
        (!state.may_run_locally).then_some(CorrectiveAction::Reprobe(None))
    }

    fn has_manual_grant(&self, state: &ServiceState) -> bool {
        self.is_active_agent() && state.is_granted
    }

    async fn revoke_manual_grant(&self, name: &str) -> Result<(), BackendError> {
        run_crm_ticket(name, &CRM_TICKET_REVOKE_ARGS, Instant::now() + CLUSTER_REQUEST_TIMEOUT)
            .await
    }

    fn unused_ticket_policy(&self) -> UnusedTicketPolicy {
        if self.is_active_agent() { UnusedTicketPolicy::Block } else { UnusedTicketPolicy::Ignore }
    }

    fn not_ready_finding(&self, error: &BackendError) -> Option<Finding> {
        let text = format!("Pacemaker does not answer: {error}");
        Some(Finding::site_fault(text, remedy!("systemctl start pacemaker")))
    }

    fn add_diagnostics(
        &self,
        archive: &mut ReportArchive,
        run: fn(&[&str]) -> Vec<u8>,
    ) -> Option<Vec<u8>> {
        archive.add_file("cluster.txt", run(&["crm_mon", "-1rnf"]));
        Some(run(&["cibadmin", "--query"]))
    }

    async fn has_running_unmanaged_resource(&self, name: &str) -> bool {
        query_service_state(name, Instant::now() + CLUSTER_REQUEST_TIMEOUT)
            .await
            .is_ok_and(|state| state.has_unmanaged_resource)
    }

    fn follower_leases(&self) -> Option<&FollowerLeases> {
        self.follower_leases.as_ref()
    }

    fn locally_idle_tickets(&self) -> Vec<String> {
        self.idle_tickets.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn stopped_cluster_finding(&self, ticket: &str) -> Option<Finding> {
        let is_down = self.dependent_tracker.are_starts_permitted(ticket)
            && self.locally_idle_tickets().iter().any(|idle| idle == ticket)
            && self.are_other_nodes_idle(ticket);
        let text = "Pacemaker is stopped, and no node runs the service";
        is_down.then(|| Finding::not_running(text, remedy!("systemctl start pacemaker")))
    }

    fn follower_node_name(&self) -> Option<String> {
        self.node_name.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl PacemakerBackend {
    pub(super) fn new(config: &Config, is_follower: bool) -> Self {
        Self {
            dependent_tracker: Arc::new(DependentResourceTracker::new(config)),
            follower_leases: (!is_follower).then(FollowerLeases::default),
            node_name: Mutex::default(),
            other_nodes: Mutex::default(),
            idle_tickets: Mutex::default(),
            earlier_leases_end_at: Instant::now() + config.timing().promise,
        }
    }

    /// Stands in for the first observation, so that an agent that has started while Pacemaker is
    /// stopped can confirm a stop. All configured nodes then count as online.
    async fn learn_nodes_without_pacemaker(&self, tickets: &[String]) {
        if Instant::now() < self.earlier_leases_end_at || local_node::is_pacemaker_running() {
            return;
        }
        let saved = SavedConfiguration::read_if_records_suffice(&self.dependent_tracker, tickets);
        let Some(saved) = saved.await else { return };
        *self.other_nodes.lock().unwrap_or_else(PoisonError::into_inner) = Some(saved.other_nodes);
        *self.node_name.lock().unwrap_or_else(PoisonError::into_inner) = Some(saved.local_node);
    }

    fn is_active_agent(&self) -> bool {
        self.follower_leases.is_some()
    }

    /// Returns false at a follower, and if this agent has never seen which nodes there are.
    fn are_other_nodes_idle(&self, ticket: &str) -> bool {
        let nodes = self.other_nodes.lock().unwrap_or_else(PoisonError::into_inner).clone();
        self.follower_leases
            .as_ref()
            .zip(nodes)
            .is_some_and(|(followers, nodes)| followers.are_all_idle(ticket, &nodes, clock::now()))
    }

    /// Lets Pacemaker stop the ticket's resources on this node. If Pacemaker is too slow for the
    /// lease, stops them directly with their resource agents.
    async fn stop_local_dependents(
        &self,
        lease: &HeldLease,
        deadline: Instant,
    ) -> Result<(), BackendError> {
        let now = Duration::from_nanos(clock::now().as_nanos());
        let deadlines = StopDeadlines {
            lease_stop_at: Instant::now() + lease.stop_at.saturating_sub(now),
            give_up_at: deadline,
        };
        Box::pin(local_node::stop_dependents(&self.dependent_tracker, &lease.ticket, deadlines))
            .await
    }

    /// Waits until all dependents of the ticket run. Fails if one has failed, or at `deadline`.
    async fn grant_and_wait(
        &self,
        lease: &HeldLease,
        followers: &FollowerLeases,
        deadline: Instant,
    ) -> Result<(), BackendError> {
        let name = lease.ticket.as_str();
        repair_constraints(&[name.to_owned()], false, deadline).await?;
        local_node::allow_dependents(&self.dependent_tracker, name, deadline).await?;
        // Before the grant, wait briefly until the followers allow the ticket too. Otherwise the
        // service would start here, and then move at once to the node that it prefers.
        let join_deadline = Instant::now() + FOLLOWER_ALLOW_TICKET_TIMEOUT;
        while Instant::now() < join_deadline {
            let name = name.to_owned();
            let allowing_nodes =
                with_cib(deadline, move |doc| Ok(cib::nodes_allowing_ticket(doc, &name))).await?;
            if followers
                .followers_with_guard(clock::now())
                .iter()
                .all(|node| allowing_nodes.contains(node))
            {
                break;
            }
            sleep(CLUSTER_POLL_INTERVAL).await;
        }
        let term = lease.term.to_string();
        let args =
            ["--grant", "--force", "-S", "term", "-v", &term, "-S", "standby", "-v", "false"];
        run_crm_ticket(name, &args, deadline).await?;
        loop {
            match query_service_state(name, deadline).await? {
                ServiceState { failure_reason: Some(reason), .. } => {
                    return Err(BackendError::ServiceDown(reason));
                }
                ServiceState {
                    is_granted: true, is_standby: false, in_transition: false, ..
                } => {
                    return Ok(());
                }
                _ if Instant::now() + CLUSTER_POLL_INTERVAL > deadline => {
                    return Err(BackendError::StillStarting("Pacemaker"));
                }
                _ => sleep(CLUSTER_POLL_INTERVAL).await,
            }
        }
    }

    /// `Ok` means that nothing runs under the ticket, and that no follower still allows it.
    async fn release_and_wait(
        &self,
        lease: &HeldLease,
        followers: &FollowerLeases,
        deadline: Instant,
    ) -> Result<(), BackendError> {
        let name = lease.ticket.as_str();
        let (revoked, stopped) = tokio::join!(
            revoke_ticket(&self.dependent_tracker, lease, deadline),
            self.stop_local_dependents(lease, deadline)
        );
        if let Err(error) = revoked {
            let has_observed = self.follower_node_name().is_some();
            if stopped.is_err() || !has_observed || local_node::is_pacemaker_running() {
                return Err(error);
            }
            // Without Pacemaker, the nodes' own reports prove the stop. A grant that remains in
            // the CIB starts nothing, because no node has the ticket's attribute.
            // A follower that still has a lease could start again if its Pacemaker returns.
            while !followers.nodes_allowing_ticket(name, clock::now()).is_empty()
                || !self.are_other_nodes_idle(name)
            {
                if Instant::now() + CLUSTER_POLL_INTERVAL > deadline {
                    return Err(error);
                }
                sleep(CLUSTER_POLL_INTERVAL).await;
            }
        }
        stopped?;
        loop {
            let allowing_nodes = followers.nodes_allowing_ticket(name, clock::now());
            if allowing_nodes.is_empty() {
                return Ok(());
            }
            if Instant::now() + CLUSTER_POLL_INTERVAL > deadline {
                return Err(BackendError::UnresponsiveFollowers(allowing_nodes));
            }
            sleep(CLUSTER_POLL_INTERVAL).await;
        }
    }
}

/// Also clears standby, so that the next grant (by booth, for example) takes effect.
const CRM_TICKET_REVOKE_ARGS: [&str; 6] = ["--revoke", "--force", "-S", "standby", "-v", "false"];

const CRM_TICKET_STANDBY_ARGS: [&str; 5] = ["--force", "-S", "standby", "-v", "true"];

/// Returns true if Pacemaker has the ticket under a newer term, in which case the caller skips its
/// stop. Returns false if the term cannot be read, because that must not prevent a stop.
async fn has_newer_term_in_cib(lease: &HeldLease, deadline: Instant) -> bool {
    let output = run_pacemaker_command(
        "crm_ticket",
        &["--ticket", &lease.ticket, "--get-attr", "term"],
        deadline,
    )
    .await;
    let granted_term = output.ok().and_then(|term| term.trim().parse::<u64>().ok());
    lease.term > 0 && granted_term.is_some_and(|term| term > lease.term)
}

/// Puts a granted ticket on standby, and waits until Pacemaker has stopped its resources.
async fn put_ticket_on_standby(
    dependents: &DependentResourceTracker,
    lease: &HeldLease,
    deadline: Instant,
) -> Result<(), BackendError> {
    let name = lease.ticket.as_str();
    if has_newer_term_in_cib(lease, deadline).await {
        return Ok(());
    }
    if let Some(tickets) = dependents.known_tickets_including(name) {
        observation::wait_for_constraint_pruning(tickets, deadline).await;
    }
    if let Err(error) = run_crm_ticket(name, &CRM_TICKET_STANDBY_ARGS, deadline).await {
        return if query_service_state(name, deadline).await?.is_granted {
            Err(error)
        } else {
            Ok(())
        };
    }
    while let Err(error) =
        wait_until_stopped_everywhere(dependents, name, Instant::now() + CLUSTER_IDLE_TIMEOUT).await
    {
        // A failed stop may have blocked a resource, and then waiting does not help.
        if Instant::now() >= deadline
            || query_service_state(name, deadline).await?.has_unmanaged_resource
        {
            return Err(error);
        }
        sleep(CLUSTER_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Puts the ticket on standby, so that its resources can stop cleanly in the first half of the
/// remaining time. Then revokes it, which applies the `loss-policy` of each constraint to any
/// resource that still runs.
async fn revoke_ticket(
    dependents: &DependentResourceTracker,
    lease: &HeldLease,
    deadline: Instant,
) -> Result<(), BackendError> {
    let name = lease.ticket.as_str();
    if has_newer_term_in_cib(lease, deadline).await {
        return Ok(());
    }
    let graceful_deadline = Instant::now() + (deadline - Instant::now()) / 2;
    // A failure is tolerated, because a ticket that was never granted cannot be put on standby.
    let standby = run_crm_ticket(name, &CRM_TICKET_STANDBY_ARGS, deadline).await;
    if standby.is_ok()
        && wait_until_stopped_everywhere(dependents, name, graceful_deadline).await.is_ok()
    {
        return run_crm_ticket(name, &CRM_TICKET_REVOKE_ARGS, deadline).await;
    }
    run_crm_ticket(name, &CRM_TICKET_REVOKE_ARGS, deadline).await?;
    wait_until_stopped_everywhere(dependents, name, deadline).await
}

async fn run_crm_ticket(name: &str, args: &[&str], deadline: Instant) -> Result<(), BackendError> {
    run_pacemaker_command("crm_ticket", &[&["--ticket", name], args].concat(), deadline).await?;
    Ok(())
}

async fn wait_until_stopped_everywhere(
    dependents: &DependentResourceTracker,
    name: &str,
    deadline: Instant,
) -> Result<(), BackendError> {
    loop {
        let recorded_ids: BTreeSet<String> =
            dependents.records_for_ticket(name).0.into_iter().map(|record| record.id).collect();
        let name = name.to_owned();
        let remaining = with_cib(deadline, move |doc| {
            cib::describe_unstopped_resources(doc, &name, &recorded_ids, current_moment()?)
        })
        .await?;
        if remaining.is_empty() {
            return Ok(());
        }
        if Instant::now() + CLUSTER_POLL_INTERVAL > deadline {
            return Err(BackendError::StillActive(remaining));
        }
        sleep(CLUSTER_POLL_INTERVAL).await;
    }
}

async fn query_service_state(name: &str, deadline: Instant) -> Result<ServiceState, BackendError> {
    let (name, node) = (name.to_owned(), local_node_name(deadline).await?);
    let found = with_cib(deadline, move |doc| {
        cib::ticket_states_and_stops(doc, &[name], &node, current_moment()?)
    })
    .await?;
    Ok(found.into_values().next().unwrap_or_default().0)
}

/// Lists all dependents of the ticket on this node, including inactive ones.
async fn local_stop_operations(
    name: &str,
    deadline: Instant,
) -> Result<LocalStopListing, BackendError> {
    let (name, node) = (name.to_owned(), local_node_name(deadline).await?);
    with_cib(deadline, move |doc| {
        let cib = doc.clone();
        let plan = schedule(doc, current_moment()?).map_err(BackendError::invalid_cib)?;
        let (stops, orphans) = (plan.stop_operations(&name, &node), plan.active_orphans_on(&node));
        Ok(LocalStopListing { stops, orphans, cib })
    })
    .await
}

struct LocalStopListing {
    stops: Vec<StopOperation>,
    /// The ids of the deleted resources that Pacemaker knows to be active on this node.
    orphans: BTreeSet<String>,
    cib: Document,
}

/// Reads the CIB and evaluates it on another thread, so that a slow scheduler run does not delay
/// lease renewals.
async fn with_cib<T: Send + 'static>(
    deadline: Instant,
    evaluate: impl FnOnce(&mut Document) -> Result<T, BackendError> + Send + 'static,
) -> Result<T, BackendError> {
    let text = run_pacemaker_command("cibadmin", &["--query"], deadline).await?;
    spawn_blocking(move || {
        let mut doc = Document::parse(text).map_err(BackendError::invalid_cib)?;
        cib::treat_pending_stops_as_active(&mut doc);
        evaluate(&mut doc)
    })
    .await?
}

async fn local_node_name(deadline: Instant) -> Result<String, BackendError> {
    Ok(run_pacemaker_command("crm_node", &["--name"], deadline).await?.trim().to_owned())
}

fn current_moment() -> Result<Moment, BackendError> {
    let now = Moment::from_epoch_seconds(Timestamp::now().as_second(), 0);
    now.ok_or(BackendError::ClockOutOfRange)
}

async fn run_pacemaker_command(
    program: &'static str,
    args: &[&str],
    deadline: Instant,
) -> Result<String, BackendError> {
    let timeout =
        deadline.saturating_duration_since(Instant::now()).min(CLUSTER_REQUEST_TIMEOUT * 5);
    let output = ProgramRunner::foreground(timeout).output(Command::new(program).args(args)).await;
    let output = output.map_err(|e| match e.kind() {
        ErrorKind::TimedOut => BackendError::CommandTimeout(program),
        _ => BackendError::CommandNotStarted(program, e),
    })?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(BackendError::CommandFailed { program, code: output.status.code(), stderr })
}
