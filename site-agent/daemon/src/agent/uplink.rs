//! Moves the active role from a node that has no link to the other members to a node that has one.
//!
//! A standby agent that is cut off withdraws as a candidate, and its node reports that in the CIB.
//! The active agent yields only if a candidate remains, so the role does not keep rotating when all
//! nodes are cut off.

use std::future::pending;
use std::path::{Path, PathBuf};

use tierce_cib::xml::Document;
use tierce_cluster::control::{NODE_CALL_TIMEOUT, call_node_async};
use tierce_cluster::request::{GetCib, GetState};
use tierce_cluster::{NodeState, findings, interfaces};
use tierce_link::resolver::Resolver;
use tierce_member::MemberHandle;
use tierce_ticket::entry::LossPolicy;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::limits::{
    HOUSEKEEPING_INTERVAL, MIN_ACTIVE_TIME_BEFORE_YIELDING, UPLINK_FAILED_PROBE_THRESHOLD,
    UPLINK_PROBE_INTERVAL,
};
use crate::shared::SharedConfig;

#[derive(Clone)]
pub(super) struct UplinkMonitor {
    is_cut_off: watch::Receiver<bool>,
    node_socket: PathBuf,
}

impl UplinkMonitor {
    pub(super) fn spawn(active_config: &SharedConfig, socket: &Path) -> std::io::Result<Self> {
        let (cut_off_tx, is_cut_off) = watch::channel(false);
        let (config, active_config) = (active_config.get(), active_config.clone());
        let source = config.listen_address().ip();
        let known_targets = move || -> Option<Vec<_>> {
            let config = active_config.get();
            let others = config.members.iter().filter(|member| member.name != config.site);
            let names = others.flat_map(|member| &member.addresses);
            let targets: Vec<_> =
                names.map(|name| Resolver::global().cached_targets(name)).collect();
            (!targets.iter().any(Vec::is_empty)).then(|| targets.concat())
        };
        // A standby needs the addresses before it becomes active, even if it monitors nothing.
        known_targets();
        let probe = move || {
            let mut failed_probes = 0;
            while !cut_off_tx.is_closed() {
                let targets = known_targets().unwrap_or_default();
                failed_probes = if interfaces::all_targets_lack_route_or_carrier(source, &targets) {
                    UPLINK_FAILED_PROBE_THRESHOLD.min(failed_probes + 1)
                } else {
                    0
                };
                let is_down = failed_probes == UPLINK_FAILED_PROBE_THRESHOLD;
                cut_off_tx.send_if_modified(|is_cut_off| {
                    std::mem::replace(is_cut_off, is_down) != is_down
                });
                std::thread::sleep(UPLINK_PROBE_INTERVAL);
            }
        };
        let thread = std::thread::Builder::new().name("uplink".to_owned());
        // Do not monitor if a ticket has loss policy freeze. Its service keeps running without a
        // link, so changing the active agent gains nothing and could stop the service.
        if config.ticket_policies().iter().all(|(_, policy)| policy.on_loss != LossPolicy::Freeze) {
            thread.spawn(probe)?;
        }
        Ok(Self { is_cut_off, node_socket: socket.to_owned() })
    }

    async fn wait_until_cut_off(&mut self) {
        if self.is_cut_off.wait_for(|is_cut_off| *is_cut_off).await.is_err() {
            pending::<()>().await;
        }
    }

    async fn query_node_state(&self) -> Option<NodeState> {
        call_node_async(&self.node_socket, GetState, NODE_CALL_TIMEOUT).await.ok()
    }

    async fn is_other_agent_active(&self) -> bool {
        let state = self.query_node_state().await;
        state.is_some_and(|s| {
            s.active_agent_node.is_some_and(|node| node != s.node && s.members.contains(&node))
        })
    }

    /// Completes when this node is cut off while another node's agent is active.
    pub(super) async fn wait_until_ineligible(&mut self) {
        loop {
            self.wait_until_cut_off().await;
            if self.is_other_agent_active().await {
                return;
            }
            sleep(HOUSEKEEPING_INTERVAL).await;
        }
    }

    /// Completes when this node is not cut off, or when the site has had no other active agent for
    /// `UPLINK_FAILED_PROBE_THRESHOLD` polls in a row.
    pub(super) async fn wait_until_eligible(&self) {
        let mut vacant_polls = 0;
        while vacant_polls < UPLINK_FAILED_PROBE_THRESHOLD && *self.is_cut_off.borrow() {
            vacant_polls = if self.is_other_agent_active().await { 0 } else { vacant_polls + 1 };
            sleep(UPLINK_PROBE_INTERVAL).await;
        }
    }

    /// Completes when this node is cut off, no ticket has loss policy freeze, and another agent is
    /// ready to take over. Returns the reason for the log.
    pub(super) async fn wait_until_should_yield(mut self, member: &MemberHandle) -> String {
        sleep(MIN_ACTIVE_TIME_BEFORE_YIELDING).await;
        loop {
            self.wait_until_cut_off().await;
            let freezes = member.inspect(|m, _| {
                m.registry().is_some_and(|registry| {
                    registry.tickets().any(|t| t.policy.on_loss == LossPolicy::Freeze)
                })
            });
            if freezes.await == Some(false) && self.can_other_agent_take_over().await == Some(true)
            {
                return CUT_OFF_REASON.to_owned();
            }
            sleep(HOUSEKEEPING_INTERVAL).await;
        }
    }

    async fn can_other_agent_take_over(&self) -> Option<bool> {
        let state = self.query_node_state().await?;
        let doc = Document::parse(
            call_node_async(&self.node_socket, GetCib, NODE_CALL_TIMEOUT).await.ok()?,
        )
        .ok()?;
        let mut others = state.members.iter().filter(|node| **node != state.node);
        Some(state.quorate && others.any(|node| findings::has_running_site_agent(&doc, node)))
    }
}

pub(super) const CUT_OFF_REASON: &str =
    "this node has no link to any other member; check its cables";
