//! A ticket at a site that runs Pacemaker.
//!
//! Pacemaker has tickets but no leases. A ticket stays granted for ever if its writer stops, and
//! dependents start on nodes where nobody watches a lease. So every node of the cluster runs an
//! agent. One of them acts for the site: it grants and revokes the cluster's tickets. The others
//! follow it, and each asks it for the time that is left. Every agent lets dependents run on its
//! node only while its guard knows their deadline.
//!
//! Reading order: `cib` (what Tierce adds to the CIB; no I/O), `local_node` (this node),
//! `dependents` (its records and units), `followers` (the leases of the other nodes), this file
//! (the cluster).

mod cib;
mod dependents;
pub(crate) mod followers;
mod local_node;

use std::io::ErrorKind;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use tierce_cib::time::Moment;
use tierce_cib::xml::Document;
use tierce_cluster::concerns::{self, Manager};
use tierce_cluster::control::Held;
use tierce_cluster::inventory::inventories;
use tierce_cluster::observation::tickets::online;
use tierce_config::Config;
use tierce_remedy::Verb;
use tierce_scheduler::{End, schedule};
use tierce_sys::process::Runner;
use tierce_trace::Parcel;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout_at};

use local_node::StopDeadlines;

use self::dependents::Dependents;
use self::followers::Followers;
use super::{
    Activity, AgentRole, BackendError, Correction, Drained, ServiceState, SiteBackend,
    SiteObservation, UnusedTicket,
};
use crate::backend::limits::{CLUSTER_ANSWER, CLUSTER_IDLE, CLUSTER_LOOK, NODES_JOIN, UNIT_UNBIND};
use crate::clock;

/// The backend of one node of a Pacemaker cluster.
#[derive(Debug)]
pub(super) struct Pacemaker {
    dependents: Arc<Dependents>,
    /// `None` if this node is a follower itself.
    followers: Option<Followers>,
    /// This node's name in the last observation.
    node_name: Mutex<Option<String>>,
}

#[async_trait]
impl SiteBackend for Pacemaker {
    fn manager_name(&self) -> Option<String> {
        Some("pacemaker".to_owned())
    }

    fn is_clustered(&self) -> bool {
        true
    }

    fn agent_role(&self) -> AgentRole<'_> {
        if self.acts_for_site() { AgentRole::Permanent } else { AgentRole::Follower }
    }

    fn enforces_leases(&self) -> bool {
        false
    }

    async fn start(&self, lease: &Held, timeout: Duration) -> Result<(), BackendError> {
        let until = Instant::now() + timeout;
        match &self.followers {
            Some(followers) => self.grant(lease, followers, until).await,
            None => local_node::allow(&self.dependents, &lease.ticket, until).await,
        }
    }

    async fn drain(&self, lease: &Held, timeout: Duration) -> Result<Drained, BackendError> {
        let until = Instant::now() + timeout;
        // Without Pacemaker, the stop that follows ends the resources directly.
        if self.acts_for_site()
            && let Err(error) = stand_by(lease, until).await
            && local_node::pacemaker_is_running()
        {
            return Err(error);
        }
        Ok(Drained::NeedsStop)
    }

    async fn stop(&self, lease: &Held, timeout: Duration) -> Result<(), BackendError> {
        let until = Instant::now() + timeout;
        match &self.followers {
            Some(followers) => self.release(lease, followers, until).await,
            None => self.end(lease, until).await,
        }
    }

    async fn emergency_stop(&self, name: &str, timeout: Duration) -> Result<(), BackendError> {
        let until = Instant::now() + timeout;
        let revoke_by = Instant::now() + timeout / 4;
        // Other nodes end it sooner when they hear of it. Their own guards do not need that, so
        // the revocation must not use up the time in which this node's guard needs its answer.
        let mut revocation = std::pin::pin!(async {
            if self.acts_for_site() {
                let _ = ticket(name, &REVOKE, until).await;
            }
        });
        let deadlines = StopDeadlines { by: Instant::now(), until };
        let mut local_stop = Box::pin(local_node::end(&self.dependents, name, deadlines));
        tokio::select! {
            () = &mut revocation => local_stop.await,
            result = &mut local_stop => {
                let _ = timeout_at(revoke_by, revocation).await;
                result
            }
        }
    }

    async fn activity(&self, name: &str, timeout: Duration) -> Result<Activity, BackendError> {
        let until = Instant::now() + timeout;
        let activity = if self.acts_for_site() {
            let (name, node) = (name.to_owned(), node(until).await?);
            with_cib(until, move |doc| cib::site_activity(doc, &name, &node, moment()?)).await
        } else if local_node::is_allowed(name, until).await? {
            Ok(Activity::Allowed)
        } else if ends(name, until).await?.iter().any(|end| end.active) {
            Ok(Activity::Lingering)
        } else {
            Ok(Activity::Stopped)
        };
        // Only a start or a stop brings the attribute and the units' permits into line.
        Ok(match (activity?, self.dependents.is_open(name)) {
            (Activity::Allowed, false) | (Activity::Stopped, true) => Activity::Lingering,
            (activity, _) => activity,
        })
    }

    async fn observe(
        &self,
        tickets: &[String],
        previous: SiteObservation,
    ) -> Result<SiteObservation, BackendError> {
        let observation =
            observe(&self.dependents, tickets, self.acts_for_site(), previous).await?;
        self.node_name.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&observation.node);
        Ok(observation)
    }

    fn add_targets(&self, reconciler: &mut tierce_reconciler::Reconciler) {
        self.dependents.add_targets(reconciler);
    }

    fn check_running(&self, state: &ServiceState) -> Option<Correction> {
        if self.acts_for_site() {
            if let Some(reason) = &state.failed {
                return Some(Correction::GiveUp(reason.clone()));
            }
            if !state.granted || state.standby {
                return Some(Correction::Reprobe(Some(format!(
                    "somebody has revoked the ticket in Pacemaker by hand: it is granted again; \
                     `{}` stops the service at this site",
                    Verb::TicketsRevoke
                ))));
            }
        }
        (!state.allowed).then_some(Correction::Reprobe(None))
    }

    fn has_manual_grant(&self, state: &ServiceState) -> bool {
        self.acts_for_site() && state.granted
    }

    async fn revoke_manual_grant(&self, name: &str) -> Result<(), BackendError> {
        ticket(name, &REVOKE, Instant::now() + CLUSTER_ANSWER).await
    }

    fn unused_ticket_policy(&self) -> UnusedTicket {
        if self.acts_for_site() { UnusedTicket::Block } else { UnusedTicket::Ignore }
    }

    fn not_ready_reason(&self, error: &BackendError) -> Option<String> {
        Some(format!("Pacemaker does not answer: {error}"))
    }

    fn add_diagnostics(&self, parcel: &mut Parcel, run: fn(&[&str]) -> Vec<u8>) -> Option<Vec<u8>> {
        parcel.add("cluster.txt", run(&["crm_mon", "-1rnf"]));
        Some(run(&["cibadmin", "--query"]))
    }

    async fn runs_unmanaged(&self, name: &str) -> bool {
        service_state(name, Instant::now() + CLUSTER_ANSWER)
            .await
            .is_ok_and(|state| state.unmanaged)
    }

    fn followers(&self) -> Option<&Followers> {
        self.followers.as_ref()
    }

    fn follower_name(&self) -> Option<String> {
        self.node_name.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Pacemaker {
    pub(super) fn new(config: &Config, follows: bool) -> Self {
        Self {
            dependents: Arc::new(Dependents::new(config)),
            followers: (!follows).then(Followers::default),
            node_name: Mutex::default(),
        }
    }

    fn acts_for_site(&self) -> bool {
        self.followers.is_some()
    }

    /// Ends what runs on this node. When the lease ends, that does not wait for Pacemaker.
    async fn end(&self, held: &Held, until: Instant) -> Result<(), BackendError> {
        let now = Duration::from_nanos(clock::now().as_nanos());
        let deadlines =
            StopDeadlines { by: Instant::now() + held.until.saturating_sub(now), until };
        Box::pin(local_node::end(&self.dependents, &held.ticket, deadlines)).await
    }

    /// Returns when all that depends on the ticket runs, or cannot.
    async fn grant(
        &self,
        held: &Held,
        nodes: &Followers,
        until: Instant,
    ) -> Result<(), BackendError> {
        let name = held.ticket.as_str();
        repair(&[name.to_owned()], false, until).await?;
        local_node::allow(&self.dependents, name, until).await?;
        // Otherwise the service would start here, and move at once to the node that it prefers.
        let joined = Instant::now() + NODES_JOIN;
        while Instant::now() < joined {
            let name = name.to_owned();
            let allow = with_cib(until, move |doc| Ok(cib::allowing(doc, &name))).await?;
            if nodes.guarded(clock::now()).iter().all(|node| allow.contains(node)) {
                break;
            }
            sleep(CLUSTER_LOOK).await;
        }
        let term = held.term.to_string();
        let words =
            ["--grant", "--force", "-S", "term", "-v", &term, "-S", "standby", "-v", "false"];
        ticket(name, &words, until).await?;
        loop {
            match service_state(name, until).await? {
                ServiceState { failed: Some(why), .. } => {
                    return Err(BackendError::ServiceDown(why));
                }
                ServiceState { granted: true, standby: false, in_transition: false, .. } => {
                    return Ok(());
                }
                _ if Instant::now() + CLUSTER_LOOK > until => {
                    return Err(BackendError::StillStarting("Pacemaker"));
                }
                _ => sleep(CLUSTER_LOOK).await,
            }
        }
    }

    /// Returns when nothing runs under the ticket, and no node lets anything run.
    async fn release(
        &self,
        held: &Held,
        nodes: &Followers,
        until: Instant,
    ) -> Result<(), BackendError> {
        let name = held.ticket.as_str();
        let (revoked, ended) = tokio::join!(revoke(held, until), self.end(held, until));
        revoked.and(ended)?;
        loop {
            let allow = nodes.allowing(name, clock::now());
            if allow.is_empty() {
                return Ok(());
            }
            if Instant::now() + CLUSTER_LOOK > until {
                return Err(BackendError::SilentFollowers(allow));
            }
            sleep(CLUSTER_LOOK).await;
        }
    }
}

/// Also clears standby, so that the next grant (by booth, for example) takes effect.
const REVOKE: [&str; 6] = ["--revoke", "--force", "-S", "standby", "-v", "false"];

const STANDBY: [&str; 5] = ["--force", "-S", "standby", "-v", "true"];

/// Only a term that is known to be newer excuses a stop. An unreadable one must not delay it.
async fn is_superseded(held: &Held, until: Instant) -> bool {
    let output = call("crm_ticket", &["--ticket", &held.ticket, "--get-attr", "term"], until).await;
    let granted_term = output.ok().and_then(|term| term.trim().parse::<u64>().ok());
    held.term > 0 && granted_term.is_some_and(|term| term > held.term)
}

/// Puts a granted ticket on standby, and waits until Pacemaker has stopped its resources.
async fn stand_by(held: &Held, until: Instant) -> Result<(), BackendError> {
    let name = held.ticket.as_str();
    if is_superseded(held, until).await {
        return Ok(());
    }
    if let Err(error) = ticket(name, &STANDBY, until).await {
        return if service_state(name, until).await?.granted { Err(error) } else { Ok(()) };
    }
    while let Err(error) = ends_everywhere(name, Instant::now() + CLUSTER_IDLE).await {
        // A failed stop may have blocked a resource, and then waiting does not help.
        if Instant::now() >= until || service_state(name, until).await?.unmanaged {
            return Err(error);
        }
        sleep(CLUSTER_LOOK).await;
    }
    Ok(())
}

/// Tries a clean stop first. What still runs after that ends as its constraint says
/// (`loss-policy`).
async fn revoke(held: &Held, until: Instant) -> Result<(), BackendError> {
    let name = held.ticket.as_str();
    if is_superseded(held, until).await {
        return Ok(());
    }
    let gently = Instant::now() + (until - Instant::now()) / 2;
    // A ticket that was never granted cannot be put on standby.
    let standby = ticket(name, &STANDBY, until).await;
    if standby.is_ok() && ends_everywhere(name, gently).await.is_ok() {
        return ticket(name, &REVOKE, until).await;
    }
    ticket(name, &REVOKE, until).await?;
    ends_everywhere(name, until).await
}

async fn ticket(name: &str, words: &[&str], until: Instant) -> Result<(), BackendError> {
    call("crm_ticket", &[&["--ticket", name], words].concat(), until).await?;
    Ok(())
}

/// Waits until nothing runs under a ticket.
async fn ends_everywhere(name: &str, until: Instant) -> Result<(), BackendError> {
    loop {
        let name = name.to_owned();
        let remains = with_cib(until, move |doc| cib::remains(doc, &name, moment()?)).await?;
        if remains.is_empty() {
            return Ok(());
        }
        if Instant::now() + CLUSTER_LOOK > until {
            return Err(BackendError::StillActive(remains));
        }
        sleep(CLUSTER_LOOK).await;
    }
}

async fn service_state(name: &str, until: Instant) -> Result<ServiceState, BackendError> {
    let (name, node) = (name.to_owned(), node(until).await?);
    let found = with_cib(until, move |doc| cib::look(doc, &[name], &node, moment()?)).await?;
    Ok(found.into_values().next().unwrap_or_default().0)
}

/// How everything under a ticket ends on this node, and whether it is active.
async fn ends(name: &str, until: Instant) -> Result<Vec<End>, BackendError> {
    let (name, node) = (name.to_owned(), node(until).await?);
    with_cib(until, move |doc| {
        Ok(schedule(doc, moment()?).map_err(BackendError::cib)?.ends(&name, &node))
    })
    .await
}

/// Adds the constraints that keep these tickets' dependents on guarded nodes. A start and the
/// periodic check may both find a constraint missing. The slower one fails to create it, checks
/// again and finds it there. Returns whether other constraints of Tierce exist, and deletes them
/// if `prunes`.
async fn repair(tickets: &[String], prunes: bool, until: Instant) -> Result<bool, BackendError> {
    let mut last = Ok(false);
    for _ in 0..3 {
        last = repair_once(tickets, prunes, until).await;
        if last.is_ok() {
            break;
        }
    }
    last
}

async fn repair_once(
    tickets: &[String],
    prunes: bool,
    until: Instant,
) -> Result<bool, BackendError> {
    let tickets = tickets.to_vec();
    let repairs = with_cib(until, move |doc| Ok(cib::repairs(doc, &tickets))).await?;
    for repair in &repairs {
        if prunes || !repair.is_deletion() {
            let words = [repair.option, "--scope", "constraints", "--xml-text", &repair.xml];
            call("cibadmin", &words, until).await?;
        }
    }
    Ok(repairs.iter().any(cib::Repair::is_deletion))
}

/// Looks whether the cluster is as it should be for these tickets, and mends the constraints.
async fn observe(
    dependents: &Arc<Dependents>,
    tickets: &[String],
    acts: bool,
    last: SiteObservation,
) -> Result<SiteObservation, BackendError> {
    let until = Instant::now() + CLUSTER_ANSWER * 5;
    let version = Some(call("cibadmin", &["--query", "--no-children"], until).await?);
    if version == last.version {
        return Ok(last);
    }
    let has_leftovers = acts && repair(tickets, false, until).await?;
    let observation = read_cluster(dependents, tickets.to_vec(), until).await?;
    if has_leftovers {
        // Pacemaker starts the resource at once, and systemd would skip a unit that is still bound.
        sleep(UNIT_UNBIND).await;
        repair(tickets, true, until + UNIT_UNBIND).await?;
    }
    Ok(SiteObservation { version, ..observation })
}

/// Reads the state of all `tickets`, and records their dependents.
async fn read_cluster(
    dependents: &Arc<Dependents>,
    tickets: Vec<String>,
    until: Instant,
) -> Result<SiteObservation, BackendError> {
    let (node, dependents) = (node(until).await?, dependents.clone());
    let requested_at = Instant::now();
    with_cib(until, move |doc| {
        let online = online(doc);
        let concerns = concerns::of(doc, Manager::Pacemaker, &tickets);
        let (states, ends) = cib::look(doc, &tickets, &node, moment()?)?
            .into_iter()
            .map(|(ticket, (state, ends))| ((ticket.clone(), state), (ticket, ends)))
            .unzip();
        dependents.update(doc, &node, &ends, requested_at)?;
        Ok(SiteObservation {
            tickets: states,
            inventories: inventories(doc, Manager::Pacemaker),
            concerns,
            names: concerns::names(doc),
            online,
            node: Some(node),
            ..SiteObservation::default()
        })
    })
    .await
}

/// Reads the CIB, and evaluates it on another thread. Planning must not delay lease renewals.
async fn with_cib<T: Send + 'static>(
    until: Instant,
    evaluate: impl FnOnce(&mut Document) -> Result<T, BackendError> + Send + 'static,
) -> Result<T, BackendError> {
    let text = call("cibadmin", &["--query"], until).await?;
    spawn_blocking(move || {
        let mut doc = Document::parse(text).map_err(BackendError::cib)?;
        cib::await_pending_ends(&mut doc);
        evaluate(&mut doc)
    })
    .await?
}

/// What the cluster calls this node.
async fn node(until: Instant) -> Result<String, BackendError> {
    Ok(call("crm_node", &["--name"], until).await?.trim().to_owned())
}

fn moment() -> Result<Moment, BackendError> {
    let now = Moment::from_epoch(Timestamp::now().as_second(), 0);
    now.ok_or(BackendError::Clock)
}

async fn call(
    program: &'static str,
    words: &[&str],
    until: Instant,
) -> Result<String, BackendError> {
    let timeout = until.saturating_duration_since(Instant::now()).min(CLUSTER_ANSWER * 5);
    let out = Runner::foreground(timeout).output(Command::new(program).args(words)).await;
    let out = out.map_err(|e| match e.kind() {
        ErrorKind::TimedOut => BackendError::CommandTimeout(program),
        _ => BackendError::CommandNotStarted(program, e),
    })?;
    if out.status.success() {
        return Ok(String::from_utf8_lossy(&out.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&out.stderr).trim().to_owned();
    Err(BackendError::CommandFailed { program, code: out.status.code(), stderr })
}
