//! Checks the cluster of the site's nodes twice a second. Services fail there, and people stop
//! them. With Pacemaker, people also grant and revoke tickets by hand, and nodes start without a
//! guard.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tierce_api::finding::Finding;
use tierce_cluster::observation::read_node_log;
use tierce_config::Config;
use tierce_enforcement::runner::Input;
use tierce_executor::inventory::Inventory;
use tierce_remedy::{Remedy, Tierce, Verb, remedy};
use tierce_ticket::time::HolderTime;

use super::RunPhase;
use super::clock;
use super::crash_loop::CrashLoopDetector;
use super::limits::CLUSTER_WATCH;
use super::service::{Done, Service};
use super::settings::Setting;
use crate::backend::{
    AgentRole, BackendError, Correction, ServiceState, SiteBackend, SiteObservation, UnusedTicket,
};

/// What is known of the cluster of the site's nodes.
pub(super) struct SiteMonitor {
    backend: Arc<dyn SiteBackend>,
    site: String,
    look: SiteObservation,
    /// When the question that `look` answers was asked.
    as_of: HolderTime,
    /// When the look under way, or the last one, began.
    begun: HolderTime,
    looking: bool,
    /// By the name of the ticket.
    crash_loops: BTreeMap<String, CrashLoopDetector>,
    trouble: Option<BackendError>,
    /// A node that was not heard for so long does not follow.
    patience: Duration,
}

impl SiteMonitor {
    pub(super) fn new(config: &Config, backend: Arc<dyn SiteBackend>) -> Self {
        let patience = config.timing().promise;
        let trouble = Some(BackendError::NotObserved);
        let (look, begun) = (SiteObservation::default(), HolderTime::default());
        Self {
            backend,
            site: config.site.clone(),
            look,
            as_of: begun,
            begun,
            looking: false,
            crash_loops: BTreeMap::new(),
            trouble,
            patience,
        }
    }

    /// Why nothing can run in this cluster now.
    pub(super) fn trouble(&self) -> Option<String> {
        self.backend.not_ready_reason(self.trouble.as_ref()?)
    }

    /// Why nothing runs under a ticket that this site holds, if its cluster does not intend to
    /// start it. `since` is when this agent last acted on the ticket.
    pub(super) fn idle(&self, setting: &Setting, since: HolderTime) -> Option<Finding> {
        let state = self.look.tickets.get(&setting.name).filter(|_| self.as_of > since)?;
        if let Some(Finding { text, next, .. }) =
            self.no_primary(setting).filter(|_| !state.has_dependents || state.stranded)
        {
            return Some(Finding::not_running(text, next));
        }
        if self.backend.unused_ticket_policy() == UnusedTicket::Report
            && !state.has_dependents
            && !setting.plan.endpoints
        {
            let name = &setting.name;
            let next = Remedy::from(Tierce::ClusterSetTicket(&"RESOURCE", &name));
            return Some(Finding::not_running("no resource depends on it", next));
        }
        let revoked = || {
            (state.has_dependents && !state.granted).then(|| {
                Finding::not_running("the site's nodes do not have the ticket", read_node_log())
            })
        };
        state.idle.clone().or_else(|| state.missing.clone()).or_else(revoked)
    }

    /// Why this cluster cannot promote a copy of a ticket's data, and what helps.
    fn no_primary(&self, Setting { name, copies, .. }: &Setting) -> Option<Finding> {
        let here = copies.iter().filter(|copy| copy.site() == self.site);
        let nodes: Vec<&str> = here.filter_map(|copy| copy.node()).collect();
        let first = nodes.first().filter(|_| self.look.tickets.contains_key(name))?;
        let has_node = self.look.in_service.iter().any(|node| nodes.contains(&node.as_str()));
        match self.look.primaries.get(name) {
            None => Some(Finding::site(
                format!("no resource promotes the data of {name}"),
                Tierce::ClusterAddPrimary(&name),
            )),
            Some(1) if has_node => None,
            Some(1) => Some(Finding::site(
                format!("each node with a copy of {name} is down or on standby"),
                remedy!("start one, or: {}", Tierce::NodesOnline(&first)),
            )),
            Some(count) => Some(Finding::site(
                format!("{count} resources promote the data of {name}, so none may start"),
                remedy!("keep one ocf:tierce:primary: {}", Tierce::CibShowResources),
            )),
        }
    }

    /// What is wrong in the cluster.
    pub(super) fn concerns<'a>(&self, tickets: impl Iterator<Item = &'a Setting>) -> Vec<Finding> {
        let primaries = tickets.filter_map(|setting| self.no_primary(setting));
        let mut all: Vec<_> = primaries.chain(self.look.concerns.clone()).collect();
        if let Some(followers) = self.backend.followers() {
            let heard = followers.heard(self.patience, clock::now());
            let others = self.other_nodes();
            all.extend(others.filter(|node| heard.get(*node) != Some(&None)).map(|node| {
                let next =
                    remedy!("on {node}: {}; systemctl restart tierce-agent", Tierce::ConfigCheck);
                let text =
                    format!("node {node} has no agent with a guard, so no service runs there");
                Finding::site(text, next)
            }));
        }
        all
    }

    /// The resources that the cluster runs under a ticket.
    pub(super) fn inventory(&self, ticket: &str) -> Option<&Inventory> {
        self.look.inventories.get(ticket)
    }

    /// The Samba server of each ticket that has one.
    pub(super) fn samba(&self) -> &BTreeMap<String, crate::samba::Server> {
        &self.look.samba
    }

    /// The names of the cluster's nodes and resources.
    pub(super) fn names(&self) -> &[String] {
        &self.look.names
    }

    /// The tickets that have such a state in the cluster.
    pub(super) fn tickets(&self, fits: impl Fn(&ServiceState) -> bool) -> Vec<String> {
        self.look
            .tickets
            .iter()
            .filter(|(_, state)| fits(state))
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Whether a resource runs under the ticket that the cluster would not stop.
    pub(super) fn is_unmanaged(&self, ticket: &str) -> bool {
        self.look.tickets.get(ticket).is_some_and(|state| state.unmanaged)
    }

    /// Whether the cluster answers, and the end of the lease ends all of a ticket's resources.
    pub(super) fn ends_with_lease(&self, ticket: &str) -> bool {
        self.trouble.is_none()
            && self.look.tickets.get(ticket).is_some_and(|state| state.ends_with_lease)
    }

    /// How long the cluster may take to stop a ticket's resources. Zero without a cluster.
    pub(super) fn stop_timeout(&self, ticket: &str) -> Duration {
        self.look.tickets.get(ticket).map(|state| state.stop_timeout).unwrap_or_default()
    }

    /// Why a ticket is of no use in this cluster.
    pub(super) fn blocked(&self, setting: &Setting) -> Option<String> {
        let ticket = &setting.name;
        // A missing resource does not block: a grant may follow its creation at once.
        let has_resource = self.look.primaries.get(ticket) == Some(&1);
        if let Some(Finding { text, next, .. }) = self.no_primary(setting).filter(|_| has_resource)
        {
            return Some(format!("{text}; {next}"));
        }
        let state = self.look.tickets.get(ticket)?;
        let why = || {
            format!("no resource of this Pacemaker depends on it: add an rsc_ticket for {ticket}")
        };
        (!state.has_dependents && self.backend.unused_ticket_policy() == UnusedTicket::Block)
            .then(why)
    }

    /// Pacemaker's online nodes, without this one.
    fn other_nodes(&self) -> impl Iterator<Item = &String> {
        self.look.online.iter().filter(|node| Some(*node) != self.look.node.as_ref())
    }

    /// Whether another node that is online has no working guard.
    pub(super) fn lacks_guard(&self) -> bool {
        let Some(followers) = self.backend.followers() else { return false };
        let heard = followers.heard(self.patience, clock::now());
        let mut others = self.other_nodes();
        others.any(|node| !matches!(heard.get(node), Some(None)))
    }

    /// Which nodes have guards, and what to do about the others.
    pub(super) fn lines(&self) -> Vec<String> {
        let Some(followers) = self.backend.followers() else { return Vec::new() };
        let heard = followers.heard(self.patience, clock::now());
        let others = self.other_nodes();
        let line = |node: &String| match heard.get(node) {
            Some(None) => format!("L2 guard on {node}"),
            Some(Some(why)) => format!("no L2 guard on {node}: {why}; nothing runs there"),
            None => format!(
                "no L2 guard on {node}, so nothing runs there: start tierce-agent there, with \
                 `follows = true`"
            ),
        };
        others.map(line).collect()
    }
}

impl Service {
    /// Tells the nodes that follow what may run, and looks at the cluster.
    pub(super) fn watch_cluster(&mut self, now: HolderTime) {
        if !self.backend.is_clustered() {
            return;
        }
        if let Some(followers) = self.backend.followers() {
            let up = self.full.iter().filter(|f| f.machine.wanted_up() || f.machine.is_draining());
            let held = up.filter_map(|full| {
                let (name, term) = (full.setting.name.clone(), full.machine.term());
                Some((full.id?, name, term, full.own_deadline))
            });
            let deadline = self.lease.unwrap_or_default();
            followers.show(deadline, self.timing.rho_ppm, held.collect());
        }
        if self.monitor.looking || now.since(self.monitor.begun) < CLUSTER_WATCH {
            return;
        }
        (self.monitor.looking, self.monitor.begun) = (true, now);
        let tickets: Vec<String> = self.names.keys().cloned().collect();
        // A ticket that is new here was never looked at, though nothing has changed in the cluster.
        let known = tickets.iter().all(|name| self.monitor.look.tickets.contains_key(name));
        let last = if known { self.monitor.look.clone() } else { SiteObservation::default() };
        let backend = self.backend.clone();
        self.tasks
            .spawn(async move { Done::Looked(Box::new(backend.observe(&tickets, last).await)) });
    }

    pub(super) fn looked(&mut self, now: HolderTime, found: Result<SiteObservation, BackendError>) {
        self.monitor.looking = false;
        let trouble = match found {
            Ok(look) => {
                let mut repairs = look.repairs.clone();
                repairs.retain(|event| !self.monitor.look.repairs.contains(event));
                if !repairs.is_empty() {
                    self.tell(super::RunnerEvent::Reconciled(repairs));
                }
                (self.monitor.look, self.monitor.as_of) = (look, self.monitor.begun);
                None
            }
            Err(why) => Some(why),
        };
        match (&self.monitor.trouble, &trouble) {
            (None, Some(why)) => tracing::warn!("the site's cluster does not answer: {why}"),
            (Some(_), None) => tracing::info!("the site's cluster answers"),
            _ => {}
        }
        self.monitor.trouble = trouble;
        self.tell_readiness();
        if self.monitor.trouble.is_none() {
            for index in 0..self.full.len() {
                self.compare(now, index);
            }
        }
    }

    /// What the cluster does with a ticket, and what it should do.
    fn compare(&mut self, now: HolderTime, index: usize) {
        let full = &self.full[index];
        let state = self.monitor.look.tickets.get(&full.setting.name).cloned();
        let Some(state) = state.filter(|_| self.monitor.as_of > full.acted_at) else { return };
        let name = &full.setting.name;
        if full.machine.phase() == RunPhase::Running
            && self.backend.agent_role() != AgentRole::Follower
        {
            let detector = self.monitor.crash_loops.entry(name.clone()).or_default();
            if let Some(resource) = detector.observe(now, &state.fail_counts) {
                let why = format!("{resource} fails again after each restart");
                return self.step(now, index, Input::Hopeless(why));
            }
        } else {
            self.monitor.crash_loops.remove(name);
        }
        match full.machine.phase() {
            RunPhase::Running => match self.backend.check_running(&state) {
                Some(Correction::GiveUp(why)) => self.step(now, index, Input::Hopeless(why)),
                Some(Correction::GiveUpIfBlocked) => {
                    if let Some(why) = self.monitor.blocked(&full.setting) {
                        self.step(now, index, Input::Hopeless(why));
                    }
                }
                Some(Correction::Reprobe(note)) => {
                    if let Some(note) = note {
                        self.note(index, None, &note);
                    }
                    self.step(now, index, Input::Disturbed);
                }
                None => {}
            },
            RunPhase::Stopped if self.backend.has_manual_grant(&state) => {
                let (backend, name) = (self.backend.clone(), full.setting.name.clone());
                self.tasks.spawn(async move {
                    let done = backend.revoke_manual_grant(&name).await;
                    Done::TakenBack { ticket: index, done }
                });
            }
            _ => {}
        }
    }

    pub(super) fn taken_back(&mut self, index: usize, done: Result<(), BackendError>) {
        let what = format!(
            "somebody has granted the ticket in Pacemaker by hand: it was taken back, and started \
             nothing; `{}` gives it to this site",
            Verb::TicketsGrant
        );
        match done {
            Ok(()) => self.note(index, None, &what),
            Err(why) => tracing::warn!("a ticket that was granted by hand is still there: {why}"),
        }
    }
}
