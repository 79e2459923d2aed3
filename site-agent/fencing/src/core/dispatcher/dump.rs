//! Postpones the power-off after a [`Proof::Crashed`] until the node's crash dump has ended or
//! stalled.
//!
//! The requested off or reboot runs afterwards. It is dropped if the node has rejoined, or may have
//! rejoined while the local node had no quorum.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use super::Dispatcher;
use crate::core::job::FencingJob;
use crate::dump::CrashState;
use crate::limits::DEFAULT_ACTION_TIMEOUT;
use crate::members::NodeRingState;
use crate::request::{Action, FencingDelay, Request};
use crate::verdict::{Proof, Verdict};

/// An off or reboot request that is postponed until the node has written its crash dump.
#[derive(Debug)]
pub(super) struct DeferredFencing {
    node: Arc<str>,
    action: Action,
    /// The node's `lost_since` at the time of the crash proof. If it has another value later, the
    /// node has rejoined or the local node has lost quorum, and this fencing is dropped.
    lost_since: Option<Instant>,
}

impl Dispatcher {
    pub(crate) fn update_ring_members(
        &mut self,
        now: Instant,
        members: BTreeMap<String, NodeRingState>,
    ) {
        self.ring_members = members;
        self.tick(now);
    }

    /// Defers the power-off if the finished job proved a crash.
    pub(super) fn defer_or_cancel_power_off(&mut self, key: &Arc<str>, job: &FencingJob) {
        match &job.verdict {
            Some(Verdict::Dead(Proof::Crashed { .. })) => {
                let (node, action, lost_since) =
                    (Arc::clone(&job.node), job.action, job.victim_ring_state.lost_since);
                self.deferred_fencings
                    .insert(Arc::clone(key), DeferredFencing { node, action, lost_since });
            }
            // This job has fenced the node by other means, so a deferred power-off is no longer
            // needed.
            Some(Verdict::Dead(_)) => drop(self.deferred_fencings.remove(key)),
            _ => {}
        }
    }

    /// Returns `None` if the fencing is obsolete, for example because the node has rejoined.
    fn deferred_fencing_due_at(&self, deferred: &DeferredFencing) -> Option<Instant> {
        let member = self
            .ring_members
            .get(&*deferred.node)
            .filter(|member| member.lost_since == deferred.lost_since)?;
        member.crash.as_ref().map(CrashState::power_off_due_at)
    }

    pub(super) fn next_deferred_fencing_due_at(&self) -> Option<Instant> {
        self.deferred_fencings
            .values()
            .filter_map(|deferred| self.deferred_fencing_due_at(deferred))
            .min()
    }

    /// Starts the fencings whose dump has ended or stalled, and drops obsolete ones.
    pub(super) fn resume_deferred_fencings(&mut self, now: Instant) {
        for (key, deferred) in std::mem::take(&mut self.deferred_fencings) {
            match self.deferred_fencing_due_at(&deferred) {
                Some(resume_at) if resume_at > now => {
                    drop(self.deferred_fencings.insert(key, deferred));
                }
                Some(_) => {
                    let reason = "its crash dump has ended, or makes no progress";
                    let request = Request::new(
                        &deferred.node,
                        deferred.action,
                        reason,
                        DEFAULT_ACTION_TIMEOUT,
                    );
                    self.admit_request(now, Request { delay: FencingDelay::None, ..request }, true);
                }
                None => {}
            }
        }
    }
}
