//! Hands the tickets over before the stop of a node ends the whole site (decision 0059).
//!
//! A node that must stop first announces that in the CIB. If the other nodes could not keep the
//! lease, the active agent then releases the tickets, and each leaving node stays until that is
//! done. The ring orders the announcements, so this also covers nodes that stop at the same time.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tierce_cib::version::Version;
use tierce_cib::xml::Document;
use tierce_cluster::control::call_node_async;
use tierce_cluster::findings::{has_running_site_agent, is_confirmed_down, transient_attributes};
use tierce_cluster::observation::tickets::ServiceState;
use tierce_cluster::request::{GetChangedCib, GetMembership, ObserveTickets, UpdateStatus};
use tierce_scheduler::history::StatusChange;
use tierce_sys::task::spawn_blocking;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

use crate::limits::{HOUSEKEEPING_INTERVAL, SHUTDOWN_RELEASE_GRACE};
use crate::shared::SharedConfig;

const LEAVING_ATTR: &str = "tierce-leaving";
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Ends the wait of a standby whose active agent renews the lease, but releases nothing.
const MAX_RELEASE_WAIT: Duration = Duration::from_mins(10);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Presence {
    AbsentOrLeaving,
    StaysWithoutAgent,
    Stays,
}

/// Ignores the announcement of an agent that has died without stopping its node, which still votes.
fn member_presence(cib: &Document, node: &str) -> Presence {
    let attributes = transient_attributes(cib, node);
    let has_agent = has_running_site_agent(cib, node);
    let is_shutting_down = attributes.get("shutdown").is_some_and(|since| *since != "0");
    if attributes.contains_key(LEAVING_ATTR) && (has_agent || is_shutting_down) {
        Presence::AbsentOrLeaving
    } else if has_agent {
        Presence::Stays
    } else {
        Presence::StaysWithoutAgent
    }
}

/// Takes the votes of each configured node. Half of them suffices if `can_win_tie`.
fn can_keep_lease(nodes: &[(u32, Presence)], can_win_tie: bool) -> bool {
    let total: u32 = nodes.iter().map(|(votes, _)| votes).sum();
    let staying = nodes.iter().filter(|(_, presence)| *presence != Presence::AbsentOrLeaving);
    staying.map(|(votes, _)| votes).sum::<u32>() * 2 + u32::from(can_win_tie) > total
        && nodes.iter().any(|(_, presence)| *presence == Presence::Stays)
}

#[derive(Clone, Debug, PartialEq)]
enum ReleasePlan {
    Keep,
    All,
    /// Moves these tickets, and keeps the session for the others.
    Only(BTreeSet<String>),
}

/// Also returns whether the release is under way, so that the leaving nodes must wait.
fn plan_release(
    tickets: &BTreeMap<String, ServiceState>,
    frozen: &BTreeSet<String>,
    previous: &ReleasePlan,
) -> (ReleasePlan, bool) {
    let (mut movable, mut must_keep_any, mut is_draining) = (BTreeSet::new(), false, false);
    for (name, state) in tickets.iter().filter(|(_, state)| state.is_granted) {
        // A planned stop would wait in vain for an unmanaged resource.
        if state.has_unmanaged_resource || frozen.contains(name) {
            must_keep_any = true;
        } else {
            movable.insert(name.clone());
            is_draining |= state.is_standby && state.in_transition;
        }
    }
    let has_movable = !movable.is_empty();
    if !must_keep_any {
        return (ReleasePlan::All, has_movable);
    }
    // A ticket that no site can take stays granted, so only progress prolongs the wait.
    let plan = ReleasePlan::Only(movable);
    let has_progressed =
        if *previous == ReleasePlan::Keep { has_movable } else { plan != *previous };
    (plan, is_draining || has_progressed)
}

pub(super) struct SiteStop {
    is_agent_active: watch::Sender<bool>,
    is_node_leaving: watch::Sender<bool>,
    plan: watch::Receiver<ReleasePlan>,
    /// Gets one message when this node may leave.
    pub(super) leave_permit: mpsc::Receiver<()>,
}

impl SiteStop {
    /// For an agent whose stop ends no node.
    pub(super) fn disabled() -> Self {
        Self {
            is_agent_active: watch::channel(false).0,
            is_node_leaving: watch::channel(false).0,
            plan: watch::channel(ReleasePlan::Keep).1,
            leave_permit: mpsc::channel(1).1,
        }
    }

    pub(super) fn spawn(config: &SharedConfig, socket: &Path) -> Self {
        let (is_agent_active, active_rx) = watch::channel(false);
        let (is_node_leaving, leaving_rx) = watch::channel(false);
        let (plan_tx, plan) = watch::channel(ReleasePlan::Keep);
        let (permit_tx, leave_permit) = mpsc::channel(1);
        let monitor = SiteMonitor {
            config: config.clone(),
            socket: socket.to_owned(),
            is_agent_active: active_rx,
            version_without_announcements: None,
            plan: ReleasePlan::Keep,
            last_releasing_at: None,
        };
        tokio::spawn(monitor.run(leaving_rx, plan_tx, permit_tx));
        Self { is_agent_active, is_node_leaving, plan, leave_permit }
    }

    pub(super) fn mark_agent_active(&self) {
        self.is_agent_active.send_replace(true);
    }

    /// Returns true if the termination must wait for `leave_permit`. A second one does not wait.
    pub(super) fn announce_leave(&self) -> bool {
        !self.is_node_leaving() && self.is_node_leaving.send(true).is_ok()
    }

    pub(super) fn is_node_leaving(&self) -> bool {
        *self.is_node_leaving.borrow()
    }

    pub(super) fn is_site_stopping(&self) -> bool {
        *self.plan.borrow() == ReleasePlan::All
    }

    /// Returns `None` unless the site stops, but must keep some of its tickets.
    pub(super) fn tickets_to_move(&self) -> Option<BTreeSet<String>> {
        match &*self.plan.borrow() {
            ReleasePlan::Only(tickets) => Some(tickets.clone()),
            ReleasePlan::Keep | ReleasePlan::All => None,
        }
    }
}

struct SiteMonitor {
    config: SharedConfig,
    socket: PathBuf,
    is_agent_active: watch::Receiver<bool>,
    version_without_announcements: Option<String>,
    plan: ReleasePlan,
    /// The last time at which a release was under way. `None` unless the site is stopping.
    last_releasing_at: Option<Instant>,
}

impl SiteMonitor {
    async fn run(
        mut self,
        mut leaving_rx: watch::Receiver<bool>,
        plan_tx: watch::Sender<ReleasePlan>,
        permit_tx: mpsc::Sender<()>,
    ) {
        let mut leaving_since = None;
        while !matches!(timeout(HOUSEKEEPING_INTERVAL, leaving_rx.changed()).await, Ok(Err(_))) {
            let is_leaving = *leaving_rx.borrow_and_update();
            let is_idle_standby = !is_leaving && !*self.is_agent_active.borrow();
            // A large CIB is costly to read, and a standby has only an old announcement to remove.
            if is_idle_standby && self.version_without_announcements.is_some() {
                continue;
            }
            if let Some(plan) = self.check_site_stop(is_leaving).await {
                self.plan = plan;
            }
            if self.plan == ReleasePlan::Keep {
                self.last_releasing_at = None;
            }
            plan_tx.send_replace(self.plan.clone());
            // The release follows the stop, and needs this node's vote for the site's journal.
            let is_released =
                self.last_releasing_at.is_none_or(|at| at.elapsed() >= SHUTDOWN_RELEASE_GRACE);
            if is_leaving {
                let waited = leaving_since.get_or_insert_with(Instant::now).elapsed();
                if is_released || waited >= MAX_RELEASE_WAIT {
                    let _ = permit_tx.try_send(());
                    return;
                }
            }
        }
    }

    /// Returns `None` if the node does not answer.
    async fn check_site_stop(&mut self, is_leaving: bool) -> Option<ReleasePlan> {
        let ring = call_node_async(&self.socket, GetMembership, CALL_TIMEOUT).await.ok()?;
        if !ring.quorate {
            return Some(ReleasePlan::Keep);
        }
        if is_leaving && self.last_releasing_at.is_none() {
            self.version_without_announcements = None;
            self.set_announcement(&ring.node, true).await?;
        }
        let request = GetChangedCib(self.version_without_announcements.clone());
        let Some(xml) = call_node_async(&self.socket, request, CALL_TIMEOUT).await.ok()? else {
            return Some(ReleasePlan::Keep);
        };
        let cib = spawn_blocking(move || Document::parse(xml).ok()).await.ok()??;
        if transient_attributes(&cib, &ring.node).contains_key(LEAVING_ATTR) != is_leaving {
            // This also withdraws the announcement of an agent that was killed during its stop.
            self.set_announcement(&ring.node, is_leaving).await?;
            return None;
        }
        let mut nodes = Vec::new();
        let mut has_leaving_member = false;
        for node in &ring.nodes {
            let presence = node.absence_reason.is_none().then(|| member_presence(&cib, &node.name));
            has_leaving_member |= presence == Some(Presence::AbsentOrLeaving);
            nodes.push((node.votes, presence.unwrap_or(Presence::AbsentOrLeaving)));
        }
        if !has_leaving_member {
            self.version_without_announcements =
                Version::from_element(cib.root()).ok().map(|version| version.to_string());
            return Some(ReleasePlan::Keep);
        }
        let config = self.config.get();
        // A clean stop decides a tie, unless another node is lost (decision 0086).
        let can_win_tie = config.tie_arbitrator().is_some()
            || ring
                .nodes
                .iter()
                .all(|node| node.absence_reason.is_none() || is_confirmed_down(&cib, &node.name));
        if can_keep_lease(&nodes, can_win_tie) {
            return Some(ReleasePlan::Keep);
        }
        let tickets = config.tickets.iter().map(|ticket| ticket.name.clone()).collect();
        let request = ObserveTickets { tickets, unless_version: None };
        let site = call_node_async(&self.socket, request, CALL_TIMEOUT).await.ok()??;
        // A frozen service may outlast the lease on a node that stays.
        let mut frozen = config.tickets_with_freeze_policy();
        if nodes.iter().all(|(_, presence)| *presence == Presence::AbsentOrLeaving) {
            frozen.clear();
        }
        let (plan, is_under_way) = plan_release(&site.tickets, &frozen, &self.plan);
        if is_under_way {
            self.last_releasing_at = Some(Instant::now());
        }
        Some(if self.last_releasing_at.is_some() { plan } else { ReleasePlan::Keep })
    }

    async fn set_announcement(&self, node: &str, is_leaving: bool) -> Option<()> {
        let change = StatusChange::TransientAttribute {
            node: node.to_owned(),
            name: LEAVING_ATTR.to_owned(),
            value: is_leaving.then(|| "true".to_owned()),
        };
        call_node_async(&self.socket, UpdateStatus(vec![change]), CALL_TIMEOUT).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::Presence::{AbsentOrLeaving, Stays, StaysWithoutAgent};
    use super::{
        BTreeMap, BTreeSet, Document, LEAVING_ATTR, ReleasePlan, ServiceState, can_keep_lease,
        member_presence, plan_release,
    };

    #[test]
    fn other_tickets_move_beside_a_frozen_or_unmanaged_one() {
        let granted = ServiceState { is_granted: true, ..ServiceState::default() };
        let frozen = BTreeSet::from(["files".to_owned()]);
        let only_web = ReleasePlan::Only(BTreeSet::from(["web".to_owned()]));
        for (kept, has_unmanaged_resource) in [("files", false), ("mail", true)] {
            let state = ServiceState { has_unmanaged_resource, ..granted.clone() };
            let mut tickets = BTreeMap::from([(kept.to_owned(), state)]);
            assert!(!plan_release(&tickets, &frozen, &ReleasePlan::Keep).1);
            tickets.insert("web".to_owned(), granted.clone());
            assert_eq!(
                plan_release(&tickets, &frozen, &ReleasePlan::Keep),
                (only_web.clone(), true)
            );
            assert!(!plan_release(&tickets, &frozen, &only_web).1, "no move has begun");
            let draining =
                ServiceState { is_standby: true, in_transition: true, ..granted.clone() };
            tickets.insert("web".to_owned(), draining);
            assert!(plan_release(&tickets, &frozen, &only_web).1);
            tickets.remove(kept);
            assert_eq!(plan_release(&tickets, &frozen, &only_web), (ReleasePlan::All, true));
        }
    }

    #[test]
    fn announcement_of_a_dead_agent_counts_only_while_its_node_shuts_down() {
        let agent_missing = "tierce-fault-agent";
        for (names, expected) in [
            (vec![], Stays),
            (vec![LEAVING_ATTR], AbsentOrLeaving),
            (vec![LEAVING_ATTR, agent_missing], StaysWithoutAgent),
            (vec![LEAVING_ATTR, agent_missing, "shutdown"], AbsentOrLeaving),
        ] {
            let pairs: Vec<_> =
                names.iter().map(|name| format!(r#"<nvpair name="{name}" value="1"/>"#)).collect();
            let xml = format!(
                r#"<cib><status><node_state uname="p1" in_ccm="true" crmd="online">
                <transient_attributes>{}</transient_attributes></node_state></status></cib>"#,
                pairs.concat()
            );
            let cib = Document::parse(xml).unwrap();
            assert_eq!(member_presence(&cib, "p1"), expected, "{names:?}");
        }
    }

    #[test]
    fn site_keeps_its_lease_only_with_half_of_the_votes_and_an_agent() {
        let (gone, healthy, voter) = ((1, AbsentOrLeaving), (1, Stays), (1, StaysWithoutAgent));
        assert!(can_keep_lease(&[gone, healthy], true));
        assert!(can_keep_lease(&[gone, healthy, voter], true));
        assert!(can_keep_lease(&[gone, healthy, voter], false));
        assert!(!can_keep_lease(&[gone, gone, healthy, healthy], false));
        assert!(can_keep_lease(&[gone, gone, (3, Stays)], true));
        assert!(!can_keep_lease(&[gone], true));
        assert!(!can_keep_lease(&[gone, gone], true));
        assert!(!can_keep_lease(&[gone, voter], true));
        assert!(!can_keep_lease(&[gone, gone, healthy], true));
        assert!(!can_keep_lease(&[(2, AbsentOrLeaving), healthy], true));
    }
}
