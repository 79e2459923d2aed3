//! After [`Proof::Crashed`], the power devices wait until the dump has ended.
//!
//! The node then gets the fencing that was asked for. A node that has come back by itself gets
//! none. Neither does a node that may have come back while this one had no quorum.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use super::Dispatcher;
use crate::core::job::Job;
use crate::dump::Crash;
use crate::limits::ORDER_TIME;
use crate::members::Member;
use crate::request::{Action, Delay, Request};
use crate::verdict::{Proof, Verdict};

/// A fencing whose "off" waits for a dump.
#[derive(Debug)]
pub(super) struct Held {
    node: Arc<str>,
    action: Action,
    /// [`Member::lost`] at the proof. It changes when the node rejoins, or this one loses quorum.
    lost: Option<Instant>,
}

impl Dispatcher {
    /// What the ring knows of the nodes has changed.
    pub(crate) fn see(&mut self, now: Instant, members: BTreeMap<String, Member>) {
        self.members = members;
        self.tick(now);
    }

    /// Notes what the end of a job means for a dump.
    pub(super) fn hold(&mut self, turn: &Arc<str>, job: &Job) {
        match &job.verdict {
            Some(Verdict::Dead(Proof::Crashed { .. })) => {
                let (node, action, lost) = (Arc::clone(&job.node), job.action, job.member.lost);
                self.held.insert(Arc::clone(turn), Held { node, action, lost });
            }
            // Somebody else has taken its power, and decides when it comes back.
            Some(Verdict::Dead(_)) => drop(self.held.remove(turn)),
            _ => {}
        }
    }

    /// When a held fencing goes on. `None`: never.
    fn due_at(&self, held: &Held) -> Option<Instant> {
        let member = self.members.get(&*held.node).filter(|member| member.lost == held.lost)?;
        member.crash.as_ref().map(Crash::over_at)
    }

    pub(super) fn held_until(&self) -> Option<Instant> {
        self.held.values().filter_map(|held| self.due_at(held)).min()
    }

    /// Starts the fencings whose dump has ended, and forgets those that are no longer wanted.
    pub(super) fn release(&mut self, now: Instant) {
        for (turn, held) in std::mem::take(&mut self.held) {
            match self.due_at(&held) {
                Some(at) if at > now => drop(self.held.insert(turn, held)),
                Some(_) => {
                    let reason = "its crash dump has ended, or makes no progress";
                    let request = Request::new(&held.node, held.action, reason, ORDER_TIME);
                    self.admit(now, Request { delay: Delay::None, ..request }, true);
                }
                None => {}
            }
        }
    }
}
