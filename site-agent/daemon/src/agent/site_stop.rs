//! Hands the tickets over before the stop of a node ends the whole site (decision 0059).
//!
//! A node that must stop first announces that in the CIB. If the other nodes could not keep the
//! lease, the active agent then releases the tickets, and each leaving node stays until that is
//! done. The ring orders the announcements, so this also covers nodes that stop at the same time.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tierce_cib::version::Version;
use tierce_cib::xml::Document;
use tierce_cluster::control::call_node_async;
use tierce_cluster::findings::{has_running_site_agent, is_confirmed_down, transient_attributes};
use tierce_cluster::request::{GetChangedCib, GetMembership, ObserveTickets, UpdateStatus};
use tierce_scheduler::history::StatusChange;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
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

pub(super) struct SiteStop {
    is_agent_active: watch::Sender<bool>,
    is_node_leaving: watch::Sender<bool>,
    is_site_stopping: watch::Receiver<bool>,
    /// Gets one message when this node may leave.
    pub(super) leave_permit: mpsc::Receiver<()>,
}

impl SiteStop {
    /// For an agent whose stop ends no node.
    pub(super) fn disabled() -> Self {
        Self {
            is_agent_active: watch::channel(false).0,
            is_node_leaving: watch::channel(false).0,
            is_site_stopping: watch::channel(false).1,
            leave_permit: mpsc::channel(1).1,
        }
    }

    pub(super) fn spawn(config: &SharedConfig, socket: &Path) -> Self {
        let (is_agent_active, active_rx) = watch::channel(false);
        let (is_node_leaving, leaving_rx) = watch::channel(false);
        let (stopping_tx, is_site_stopping) = watch::channel(false);
        let (permit_tx, leave_permit) = mpsc::channel(1);
        let monitor = SiteMonitor {
            config: config.clone(),
            socket: socket.to_owned(),
            is_agent_active: active_rx,
            version_without_announcements: None,
            last_granted_at: None,
        };
        tokio::spawn(monitor.run(leaving_rx, stopping_tx, permit_tx));
        Self { is_agent_active, is_node_leaving, is_site_stopping, leave_permit }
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
        *self.is_site_stopping.borrow()
    }
}

struct SiteMonitor {
    config: SharedConfig,
    socket: PathBuf,
    is_agent_active: watch::Receiver<bool>,
    version_without_announcements: Option<String>,
    /// The last time at which the stopping site had a ticket. `None` unless the site is stopping.
    last_granted_at: Option<Instant>,
}

impl SiteMonitor {
    async fn run(
        mut self,
        mut leaving_rx: watch::Receiver<bool>,
        stopping_tx: watch::Sender<bool>,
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
            if self.check_site_stop(is_leaving).await == Some(false) {
                self.last_granted_at = None;
            }
            stopping_tx.send_replace(self.last_granted_at.is_some());
            // The release follows the stop, and needs this node's vote for the site's journal.
            let is_released =
                self.last_granted_at.is_none_or(|at| at.elapsed() >= SHUTDOWN_RELEASE_GRACE);
            if is_leaving {
                let waited = leaving_since.get_or_insert_with(Instant::now).elapsed();
                if is_released || waited >= MAX_RELEASE_WAIT {
                    let _ = permit_tx.try_send(());
                    return;
                }
            }
        }
    }

    /// Returns whether the site must release its tickets, or `None` if the node does not answer.
    async fn check_site_stop(&mut self, is_leaving: bool) -> Option<bool> {
        let ring = call_node_async(&self.socket, GetMembership, CALL_TIMEOUT).await.ok()?;
        if !ring.quorate {
            return Some(false);
        }
        if is_leaving && self.last_granted_at.is_none() {
            self.version_without_announcements = None;
            self.set_announcement(&ring.node, true).await?;
        }
        let request = GetChangedCib(self.version_without_announcements.clone());
        let Some(xml) = call_node_async(&self.socket, request, CALL_TIMEOUT).await.ok()? else {
            return Some(false);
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
            return Some(false);
        }
        let config = self.config.get();
        // A clean stop decides a tie, unless another node is lost (decision 0086).
        let can_win_tie = config.tie_arbitrator().is_some()
            || ring
                .nodes
                .iter()
                .all(|node| node.absence_reason.is_none() || is_confirmed_down(&cib, &node.name));
        if can_keep_lease(&nodes, can_win_tie) {
            return Some(false);
        }
        let tickets = config.tickets.iter().map(|ticket| ticket.name.clone()).collect();
        let request = ObserveTickets { tickets, unless_version: None };
        let site = call_node_async(&self.socket, request, CALL_TIMEOUT).await.ok()??;
        // A frozen service may outlast the lease on a node that stays.
        let freezing = config.tickets_with_freeze_policy();
        if site.tickets.iter().any(|(name, state)| state.is_granted && freezing.contains(name))
            && nodes.iter().any(|(_, presence)| *presence != Presence::AbsentOrLeaving)
        {
            return Some(false);
        }
        if site.tickets.values().any(|state| state.is_granted) {
            self.last_granted_at = Some(Instant::now());
        }
        // A planned stop would wait in vain for an unmanaged resource.
        Some(!site.tickets.values().any(|state| state.has_unmanaged_resource))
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
    use super::{Document, LEAVING_ATTR, can_keep_lease, member_presence};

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
