//! Orders actions on remote and guest nodes after the start of the node's connection and before its
//! stop.
//!
//! If the connection cannot be recovered, only fencing can stop the node's resources.

use crate::action::{OrderEndpoint, Task, flag};
use crate::actions::Transition;
use crate::arena::{ActIx, NodeIx, RscIx};
use crate::model::{NodeKind, Role};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ConnectionState {
    /// The connection is down, but will be attempted.
    Unknown,
    /// The connection is active on a healthy cluster node and is not being shut down.
    Alive,
    /// The connection is migrating, or is being recovered from a lost cluster node.
    Moving,
    /// The connection is stopped or is stopping cleanly.
    Stopped,
    /// The connection is lost and cannot be recovered.
    Failed,
}

impl Transition<'_> {
    /// Also marks a node for fencing if its container has failed or its connection is
    /// unrecoverable.
    pub(crate) fn order_remote_node_actions(&mut self) {
        for ix in self.actions.keys() {
            let a = &self.actions[ix];
            let (Some(rsc), Some(node)) = (a.rsc, a.node) else { continue };
            if a.task == Task::ClearFailcount && self.rscs[rsc].remote_node.is_some() {
                // Clear a connection's failures before retrying it.
                self.add_order(
                    OrderEndpoint::Action(ix),
                    OrderEndpoint::Operation(rsc, Task::Start, 0),
                    flag::ORDERED,
                );
                continue;
            }
            let Some(connection) = self.nodes[node].connection.filter(|c| *c != rsc) else {
                continue;
            };
            if a.pseudo && a.task != Task::Stop && a.task != Task::Start && a.task != Task::Demote {
                continue;
            }
            if a.interval_ms > 0 && (self.status[rsc].removed || self.has_cancel_action(rsc, ix)) {
                // This recurring operation will not be restarted.
                continue;
            }
            if a.task == Task::Start {
                self.delay_stops_until_connected(rsc, node, connection);
            }
            if self.nodes[node].kind == NodeKind::Guest {
                self.order_guest_action(ix, connection);
            } else {
                self.order_remote_action(ix, connection);
            }
        }
    }

    fn has_cancel_action(&self, rsc: RscIx, recurring: ActIx) -> bool {
        let r = &self.actions[recurring];
        self.rsc_actions[rsc.0 as usize].iter().any(|a| {
            let a = &self.actions[*a];
            a.task == Task::Cancel && a.node == r.node && a.key == r.key
        })
    }

    /// Keeps a resource that moves to a remote node running at its source until the target is
    /// connected.
    fn delay_stops_until_connected(&mut self, rsc: RscIx, target: NodeIx, connection: RscIx) {
        for stop in self.find_actions(rsc, Task::Stop, 0) {
            if self.actions[stop].node.is_some_and(|n| n != target) {
                self.add_order(
                    OrderEndpoint::Operation(connection, Task::Start, 0),
                    OrderEndpoint::Action(stop),
                    flag::ORDERED,
                );
            }
        }
    }

    fn order_after_start_of(&mut self, rsc: RscIx, action: ActIx, flags: u32) {
        let flags = flags | flag::KEEP_GUEST_TO_CONTAINER | flag::UNRUNNABLE_FIRST_BLOCKS;
        self.add_order(
            OrderEndpoint::Operation(rsc, Task::Start, 0),
            OrderEndpoint::Action(action),
            flags,
        );
    }

    fn order_before_stop_of(&mut self, action: ActIx, rsc: RscIx, flags: u32) {
        self.add_order(
            OrderEndpoint::Action(action),
            OrderEndpoint::Operation(rsc, Task::Stop, 0),
            flags | flag::KEEP_GUEST_TO_CONTAINER,
        );
    }

    /// The flags for ordering the recurring operation `ix` after its node's connection. Recurring
    /// operations do not survive a reconnect, so the connection's start restarts `ix` if the
    /// resource stays on the node.
    fn flags_for_restart_on_reconnect(&self, ix: ActIx) -> u32 {
        let action = &self.actions[ix];
        let stays = action.rsc.is_some_and(|r| {
            let next = &self.placement[r];
            !self.status[r].managed
                || next.next_role != Role::Stopped && next.assigned_node == action.node
        });
        if stays { flag::FIRST_IMPLIES_THEN } else { 0 }
    }

    fn order_guest_action(&mut self, ix: ActIx, connection: RscIx) {
        let Some(container) = self.rscs[connection].container else { return };
        let failed = self.status[container].failed;
        if failed && let Some(node) = self.actions[ix].node {
            self.mark_for_fencing(node, "container failed");
        }
        let recurring = self.actions[ix].interval_ms > 0;
        match self.actions[ix].task {
            Task::Start | Task::Promote => {
                // Recovering a container restarts the resources in it.
                self.order_after_start_of(container, ix, flag::FIRST_IMPLIES_THEN);
                self.order_after_start_of(connection, ix, 0);
            }
            // Stopping the failed container implies these actions.
            Task::Stop | Task::Demote if failed => {}
            // A cancellation uses the existing connection, so it does not wait for the connection's
            // start.
            Task::Cancel => {}
            Task::Stop | Task::Demote => self.order_before_stop_of(ix, connection, 0),
            _ if recurring => {
                self.order_after_start_of(connection, ix, self.flags_for_restart_on_reconnect(ix));
            }
            _ => self.order_after_start_of(connection, ix, 0),
        }
    }

    fn order_remote_action(&mut self, ix: ActIx, connection: RscIx) {
        let Some(node) = self.actions[ix].node else { return };
        let state = self.connection_state(node, connection);
        let recurring = self.actions[ix].interval_ms > 0;
        match self.actions[ix].task {
            Task::Start | Task::Promote => {
                let implied_flags =
                    if state == ConnectionState::Failed { flag::FIRST_IMPLIES_THEN } else { 0 };
                self.order_after_start_of(connection, ix, implied_flags);
            }
            Task::Stop if state == ConnectionState::Failed => {
                self.mark_for_fencing(node, "resources are active but connection is unrecoverable");
            }
            Task::Stop
                if state == ConnectionState::Alive
                    || self.placement[connection].next_role == Role::Stopped =>
            {
                // The connection's stop forces the resource's stop only if the connection stays
                // down. A mere restart of the connection leaves the node's resources running.
                let stays_stopped = self.placement[connection].next_role == Role::Stopped;
                let flags = if stays_stopped { flag::THEN_IMPLIES_FIRST } else { 0 };
                self.order_before_stop_of(ix, connection, flags);
            }
            // Migrate away before the connection closes.
            Task::MigrateTo if state == ConnectionState::Alive => {
                self.order_before_stop_of(ix, connection, 0);
            }
            // A demotion waits for the connection's start only if the connection is being
            // re-established, which the next arm handles.
            Task::Demote
                if !matches!(state, ConnectionState::Moving | ConnectionState::Unknown) => {}
            Task::Stop | Task::Demote => self.order_after_start_of(connection, ix, 0),
            _ if recurring => {
                self.order_after_start_of(connection, ix, self.flags_for_restart_on_reconnect(ix));
            }
            task => {
                if task == Task::Monitor && state == ConnectionState::Failed {
                    self.mark_for_fencing(
                        node,
                        "resources are in unknown state and connection is unrecoverable",
                    );
                }
                let up = !self.rscs[connection].running_on.is_empty();
                if up && state == ConnectionState::Stopped {
                    // Run the action while the connection is still up.
                    self.order_before_stop_of(ix, connection, flag::UNRUNNABLE_FIRST_BLOCKS);
                } else {
                    self.order_after_start_of(connection, ix, 0);
                }
            }
        }
    }

    /// Returns true if only fencing can recover this remote node.
    pub(crate) fn is_connection_unrecoverable(&self, node: NodeIx) -> bool {
        let n = &self.nodes[node];
        n.kind == NodeKind::Remote
            && n.connection
                .is_some_and(|c| self.connection_state(node, c) == ConnectionState::Failed)
    }

    fn connection_state(&self, node: NodeIx, connection: RscIx) -> ConnectionState {
        let c = &self.rscs[connection];
        let member = c.running_on.first().copied();
        let lost = |n: NodeIx| self.status[n].unclean || !self.status[n].online;
        if self.placement[connection].next_role == Role::Stopped
            || self.placement[connection].assigned_node.is_none()
        {
            if member.is_some_and(|m| self.status[m].unclean) {
                return ConnectionState::Failed;
            }
            if !self.status[connection].failed {
                return ConnectionState::Stopped;
            }
            let reconnects = self.placement[connection].next_role == Role::Stopped
                && self.nodes[node].was_fenced
                && c.has_reconnect_interval;
            return if reconnects { ConnectionState::Unknown } else { ConnectionState::Failed };
        }
        match member {
            None => ConnectionState::Unknown,
            Some(member) if lost(member) => ConnectionState::Moving,
            Some(_)
                if c.running_on.len() > 1
                    && self.status[connection].partial_migration.is_some() =>
            {
                ConnectionState::Moving
            }
            Some(_) => ConnectionState::Alive,
        }
    }
}
