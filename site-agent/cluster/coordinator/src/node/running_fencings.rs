//! Tracks running fencings on every node, because a fencing can outlast its coordinator's role.
//! The next coordinator keeps resources off the target, which may still lose its power.
//!
//! The CIB's fencing history alone cannot tell what runs: it survives a restart of the site, and
//! joining nodes add the entries of their own partition.

use std::time::Duration;

use tierce_ring::{Guarantee, NodeId};
use tierce_scheduler::history::StatusChange;

use super::Node;
use crate::io::{ClockReading, FENCING_PENDING_SUFFIX, INHERITED_FENCING_ATTR};
use crate::limits::{FENCING_HEARTBEAT_INTERVAL, RUNNING_FENCING_TIMEOUT};
use crate::message::Message;
use crate::node_list::cluster_node_states;
use crate::replica::fencing_history;

#[derive(Debug)]
pub(super) struct RunningFencing {
    history_entry: StatusChange,
    expires_at: Duration,
    /// True if an earlier coordinator began it. The controller tracks its own fencings.
    is_inherited: bool,
}

#[derive(Debug)]
pub(super) struct LocalFencing {
    pub(super) history_entry: StatusChange,
    pub(super) heartbeat_at: Duration,
}

fn entry_attribute<'a>(change: &'a StatusChange, name: &str) -> Option<&'a str> {
    let StatusChange::FencingHistoryEntry(attributes) = change else { return None };
    attributes.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
}

fn entry_call_id(change: &StatusChange) -> Option<u64> {
    entry_attribute(change, "call")?.parse().ok()
}

fn is_pending_entry(change: &StatusChange) -> bool {
    entry_attribute(change, "result").is_some_and(|text| text.ends_with(FENCING_PENDING_SUFFIX))
}

impl Node {
    pub(super) fn track_fencings(
        &mut self,
        clock: ClockReading,
        sender: NodeId,
        message: &Message,
    ) {
        let now = clock.monotonic;
        if let Message::CommandResult { call, .. } = message {
            return self.end_fencings(now, |entry| entry_call_id(entry) == Some(*call));
        }
        if let Message::FencingHeartbeat { call, history_entry } = message {
            return self.handle_fencing_heartbeat(clock, *call, history_entry);
        }
        let Message::Status(changes) = message else { return };
        for change in changes {
            if let StatusChange::Fenced { node } = change {
                self.end_fencings(now, |entry| entry_attribute(entry, "by") == Some(node.as_str()));
            } else if self.coordinator_id == Some(sender)
                && is_pending_entry(change)
                && let Some(call) = entry_call_id(change)
            {
                self.running_fencings.entry(call).or_insert_with(|| RunningFencing {
                    history_entry: change.clone(),
                    expires_at: now + RUNNING_FENCING_TIMEOUT,
                    is_inherited: false,
                });
            }
        }
    }

    fn handle_fencing_heartbeat(&mut self, clock: ClockReading, call: u64, entry: &StatusChange) {
        let expires_at = clock.monotonic + RUNNING_FENCING_TIMEOUT;
        if let Some(fencing) = self.running_fencings.get_mut(&call) {
            fencing.expires_at = expires_at;
            return;
        }
        // After a split of two nodes, each may be fencing the other, and avoiding both would stop
        // the service.
        let mut spared = self.member_names();
        for running in self.running_fencings.values().map(|f| &f.history_entry).chain([entry]) {
            spared.retain(|_, name| entry_attribute(running, "node") != Some(name.as_str()));
        }
        if !spared.is_empty() {
            let (history_entry, is_inherited) = (entry.clone(), self.controller.is_some());
            self.running_fencings
                .insert(call, RunningFencing { history_entry, expires_at, is_inherited });
            self.request_replan(clock, "an earlier coordinator is still fencing".to_owned());
        }
    }

    fn end_fencings(&mut self, now: Duration, has_ended: impl Fn(&StatusChange) -> bool) {
        // The ring needs this long to notice that the target has just lost its power.
        let noticed_at = now + self.ring_timing.max_reformation_time();
        for fencing in self.running_fencings.values_mut() {
            if has_ended(&fencing.history_entry) {
                let ends_at = if fencing.is_inherited { noticed_at } else { now };
                fencing.expires_at = fencing.expires_at.min(ends_at);
            }
        }
    }

    pub(super) fn send_fencing_heartbeats(&mut self, now: Duration) {
        let mut heartbeats = Vec::new();
        for (call, fencing) in &mut self.local_fencings {
            if fencing.heartbeat_at <= now {
                fencing.heartbeat_at = now + FENCING_HEARTBEAT_INTERVAL;
                let history_entry = Box::new(fencing.history_entry.clone());
                heartbeats.push(Message::FencingHeartbeat { call: *call, history_entry });
            }
        }
        for heartbeat in heartbeats {
            self.submit_to_ring(&heartbeat, Guarantee::Agreed);
        }
    }

    /// Tells a new ring about the running fencings. The replicas skip the repeated entries.
    pub(super) fn announce_running_fencings(&mut self, now: Duration) {
        if self.controller.is_none() {
            for fencing in self.local_fencings.values_mut() {
                fencing.heartbeat_at = now;
            }
            return;
        }
        if self.joining_node_ids.is_empty() {
            return;
        }
        // A fencing that has ended expires before this time.
        let noticed_at = now + self.ring_timing.max_reformation_time();
        let running = self.running_fencings.values().filter(|f| noticed_at < f.expires_at);
        let entries: Vec<_> = running.map(|fencing| fencing.history_entry.clone()).collect();
        if !entries.is_empty() {
            self.submit_to_ring(&Message::Status(entries), Guarantee::Agreed);
        }
    }

    pub(super) fn inherit_running_fencings(&mut self) {
        // An announcement may have been delivered after the result of its fencing.
        for (_, entry) in fencing_history(self.replica.cib()) {
            if let Some(call) = entry_call_id(&entry).filter(|_| !is_pending_entry(&entry)) {
                self.running_fencings.remove(&call);
            }
        }
        for fencing in self.running_fencings.values_mut() {
            fencing.is_inherited = true;
        }
    }

    fn inherited_fencings(&self) -> impl Iterator<Item = &RunningFencing> {
        self.running_fencings.values().filter(|fencing| fencing.is_inherited)
    }

    /// The ring members that an earlier coordinator may still switch off.
    pub(super) fn inherited_fencing_targets(&self) -> impl Iterator<Item = &str> {
        self.inherited_fencings()
            .filter_map(|fencing| entry_attribute(&fencing.history_entry, "node"))
            .filter(move |target| self.member_names().values().any(|name| name == *target))
    }

    /// Call this for each plan, so that status names the nodes that the plan avoids.
    pub(super) fn publish_inherited_fencing_targets(&mut self) {
        let mut changes = Vec::new();
        for (node, state) in cluster_node_states(self.replica.cib()) {
            let is_target = self.inherited_fencing_targets().any(|target| target == node);
            let is_marked = state.child("transient_attributes").is_some_and(|sets| {
                sets.descendants().any(|pair| pair.attr("name") == Some(INHERITED_FENCING_ATTR))
            });
            if is_target != is_marked {
                changes.push(StatusChange::TransientAttribute {
                    node: node.to_owned(),
                    name: INHERITED_FENCING_ATTR.to_owned(),
                    value: is_target.then(|| "true".to_owned()),
                });
            }
        }
        if !changes.is_empty() {
            let tag = self.submit_to_ring(&Message::Status(changes), Guarantee::Agreed);
            self.message_tags_blocking_plan.insert(tag);
        }
    }

    pub(super) fn next_inherited_fencing_expiry(&self) -> Option<Duration> {
        self.inherited_fencings().map(|fencing| fencing.expires_at).min()
    }

    pub(super) fn expire_running_fencings(&mut self, clock: ClockReading) {
        let target_count = self.inherited_fencing_targets().count();
        self.running_fencings.retain(|_, fencing| clock.monotonic < fencing.expires_at);
        // An absent target changes no plan, so it must not interrupt the recovery.
        if self.inherited_fencing_targets().count() < target_count {
            self.request_replan(clock, "an earlier coordinator's fencing has ended".to_owned());
        }
    }
}
