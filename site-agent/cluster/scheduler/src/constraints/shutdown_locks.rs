//! Shutdown locks: after a clean shutdown of a node, its resources wait for it to come back.

use crate::arena::RscIx;
use crate::constraints::ConstraintBuilder;
use crate::model::ResourceKind;

impl ConstraintBuilder<'_, '_> {
    /// Bans each locked resource from all other nodes.
    pub(crate) fn apply_shutdown_locks(&mut self) {
        if !self.options.shutdown_lock {
            return;
        }
        for rsc in self.top_level_rscs.clone() {
            self.apply_shutdown_lock(rsc);
        }
    }

    fn apply_shutdown_lock(&mut self, rsc: RscIx) {
        let resource = &self.rscs[rsc];
        match resource.kind {
            ResourceKind::Group => {
                for member in resource.children.clone() {
                    self.apply_shutdown_lock(member);
                }
                return;
            }
            ResourceKind::Primitive
                if !resource.is_fence_device && !resource.is_remote_connection() => {}
            _ => {
                self.constraints[rsc].shutdown_lock = None;
                return;
            }
        }
        if self.constraints[rsc].shutdown_lock.is_some() {
            if !resource.running_on.is_empty() {
                // The resource is active again, so the recorded lock is obsolete.
                self.constraints[rsc].shutdown_lock = None;
            }
        } else if let [node] = resource.running_on.as_slice() {
            let node = *node;
            if self.status[node].shutting_down && !self.status[node].unclean {
                let since = self.node_attribute(node, "shutdown");
                let since =
                    since.and_then(tierce_cib::values::parse_leading_integer).filter(|t| *t > 1);
                self.constraints[rsc].shutdown_lock =
                    Some((node, since.unwrap_or_else(|| self.now.epoch_seconds())));
            }
        }
        let Some((locked_node, since)) = self.constraints[rsc].shutdown_lock else { return };
        if self.options.shutdown_lock_limit_secs > 0 {
            let expires_at = since + self.options.shutdown_lock_limit_secs + 1;
            self.request_recheck(expires_at);
        }
        for node in self.nodes.keys() {
            if node != locked_node {
                self.ban_from_node(rsc, node, "shutdown-lock");
            }
        }
    }
}
