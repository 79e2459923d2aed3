//! Reports quorum to the guard, publishes reset requests, and finds the nodes that SBD could not
//! fence.

use tierce_api::finding::Finding;
use tierce_fencing::sbd::{SbdObstacle, has_unverified_disk};
use tierce_guard::{BootTime, SbdRingReport, boottime_now};
use tierce_remedy::{Tierce, remedy};
use tierce_ring::QuorumReason;
use tierce_scheduler::history::StatusChange;

use super::{ConfiguredFencer, NodeTask};
use crate::findings::{SELF_RESET_REQUEST_ATTR, transient_attributes};

impl NodeTask {
    /// Sends this node's quorum state to the guard, several times a second on a node with SBD. The
    /// guard relies on these reports to decide whether to keep feeding the watchdog.
    pub(super) async fn report_quorum_to_guard(&mut self) {
        let queried_at = boottime_now();
        let view = self.membership.status().await.ok().filter(|status| status.quorate);
        // The guard needs to know that no other ring has quorum. With `two-node`, each node is
        // quorate alone, so that is certain only while the other one is in this ring or off.
        let exclusive = |view: &tierce_ring::View| view.quorum.reason != QuorumReason::TwoNode;
        let quorate = view.and_then(|status| status.ring.view).map(|view| exclusive(&view));
        let local_attributes = transient_attributes(self.node.cib(), &self.settings.node);
        let report = match quorate {
            _ if local_attributes.get(SELF_RESET_REQUEST_ATTR)
                == Some(&self.local_boot_info.id.as_str()) =>
            {
                Some(SbdRingReport::ResetRequested)
            }
            Some(true) => Some(SbdRingReport::Quorate(queried_at)),
            // The peer may be quorate too, so the report carries time zero and vouches for nothing.
            // It is still sent, because the guard must not exit while this node runs resources.
            Some(false) => Some(SbdRingReport::Quorate(BootTime(0))),
            None => None,
        };
        if let Some(guard) = &self.guard {
            if let Some(report) = report {
                guard.report_ring_state(report);
            }
            self.local_boot_info.watchdog = guard.sbd_watchdog();
        }
    }

    /// Returns one entry for each fencing level of `node`: an SBD device of that level that could
    /// not prove a fencing, with the reason, or `None` if there is no such device.
    pub(super) fn sbd_obstacle_per_fencing_level(
        &self,
        node: &str,
    ) -> Vec<Option<(&str, SbdObstacle)>> {
        let Some(ConfiguredFencer { fencer, devices, .. }) = &self.fencer else {
            return Vec::new();
        };
        let member = self.fencer_node_states.get(node);
        let level_obstacle = |level: &Vec<(String, String)>| {
            let mut level_devices =
                devices.iter().filter(|d| level.iter().any(|(name, _)| name == d.name()));
            level_devices
                .find_map(|device| Some((device.name(), SbdObstacle::detect(device, &member)?)))
        };
        fencer.fencing_plan_for(node).levels.iter().map(level_obstacle).collect()
    }

    /// Reports the ring members that an SBD device cannot fence, or else those whose writes do not
    /// appear on an SBD disk.
    pub(super) fn most_severe_sbd_fault(&self) -> Option<Finding> {
        let names = self.settings.nodes.iter().map(|node| node.name.as_str());
        let members = names.filter(|node| self.fencer_node_states.get(node).is_in_ring);
        let first_obstacle =
            |node: &str| self.sbd_obstacle_per_fencing_level(node).into_iter().flatten().next();
        if let Some((device, obstacle)) = members.clone().find_map(first_obstacle) {
            let nodes: Vec<_> =
                members.filter(|node| first_obstacle(node) == Some((device, obstacle))).collect();
            let (nodes, remedy) = (nodes.join(", "), obstacle.remedy(device));
            return Some(Finding::site_fault(
                format!("{device} cannot fence {nodes}: {obstacle}"),
                remedy,
            ));
        }
        let devices = &self.fencer.as_ref()?.devices;
        let misses = |node: &&str| {
            devices.iter().any(|d| has_unverified_disk(d, &self.fencer_node_states.get(node)))
        };
        let nodes = members.filter(misses).collect::<Vec<_>>().join(", ");
        (!nodes.is_empty()).then(|| {
            Finding::site_fault(
                format!("an SBD disk shows no writes of {nodes}"),
                remedy!("on each node: {}", Tierce::SbdList),
            )
        })
    }

    /// Sets `SELF_RESET_REQUEST_ATTR` on each fencing target that the fencer wants to reset itself.
    /// Diskless SBD has no disk to carry that request, so a ring member learns of it from this node
    /// attribute.
    pub(super) fn publish_reset_requests(&mut self) {
        let reset_request = |node: &crate::settings::NodeEntry| {
            let boot = self.fencer_node_states.get(&node.name).boot_to_reset?;
            let is_published = transient_attributes(self.node.cib(), &node.name)
                .get(SELF_RESET_REQUEST_ATTR)
                == Some(&boot.as_str());
            let (node, name) = (node.name.clone(), SELF_RESET_REQUEST_ATTR.to_owned());
            let is_fenced = self.nodes_being_fenced.values().any(|fenced| *fenced == node);
            (is_fenced && !is_published).then_some(StatusChange::TransientAttribute {
                node,
                name,
                value: Some(boot),
            })
        };
        let changes: Vec<StatusChange> =
            self.settings.nodes.iter().filter_map(reset_request).collect();
        if !changes.is_empty() {
            self.submit_status_changes(changes);
        }
    }
}
