//! Provides the attribute that describes this node's current boot, and keeps the fencer's view of
//! the other nodes current.

use std::time::Instant;

use tierce_fencing::{BootInfo, Device};
use tierce_ring::View;

use super::NodeTask;
use crate::findings::{BOOT_INFO_ATTR, transient_attributes};

impl NodeTask {
    /// Returns the value of this node's `BOOT_INFO_ATTR`, or `None` if the boot id is unknown or
    /// neither SBD nor crash dumps are in use.
    pub(super) fn boot_info_attribute_value(&self) -> Option<String> {
        let id_only = BootInfo { id: self.local_boot_info.id.clone(), ..BootInfo::default() };
        // If an SBD fence device is configured, the attribute is published even if it holds only
        // the boot id. The missing watchdog timeout then tells the peers that this node does not
        // run SBD.
        let has_sbd_device =
            self.fencer.iter().flat_map(|current| &current.devices).any(Device::is_sbd);
        ((has_sbd_device || self.local_boot_info != id_only) && !id_only.id.is_empty())
            .then(|| self.local_boot_info.to_string())
    }

    pub(super) fn copy_ring_membership_to_fencer(&self, view: &View) {
        for node in &self.settings.nodes {
            let is_present = view.members.iter().any(|member| member.node.0 == node.id);
            let stayed = view.transitional_members.iter().any(|id| id.0 == node.id);
            let new_ring = self.ring_view.as_ref().is_none_or(|before| before.ring != view.ring);
            self.fencer_node_states.update(&node.name, |member| {
                let lost = view.quorum.quorate && !is_present;
                member.is_in_ring = is_present;
                member.lost_since = lost.then(|| member.lost_since.unwrap_or_else(Instant::now));
                if is_present && !stayed && new_ring {
                    (member.join_count, member.boot, member.boot_to_reset) =
                        (member.join_count + 1, None, None);
                }
            });
        }
    }

    /// Copies each node's `BOOT_INFO_ATTR` from the CIB into the state that the fencer reads. The
    /// CIB drops the attribute when the node leaves, rejoins or is fenced, so an outdated boot is
    /// forgotten here too.
    pub(super) fn copy_boot_attributes_to_fencer(&self) {
        for node in &self.settings.nodes {
            let published = transient_attributes(self.node.cib(), &node.name);
            let boot = published.get(BOOT_INFO_ATTR).and_then(|text| text.parse().ok());
            self.fencer_node_states.update(&node.name, |member| member.boot = boot);
        }
    }
}
