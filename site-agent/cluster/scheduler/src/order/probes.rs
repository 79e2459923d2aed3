//! Orders probes before the actions that their results could invalidate.

use crate::action::{OrderEndpoint, PendingOrder, Task, flag};
use crate::actions::Transition;
use crate::arena::{ActIx, RscIx};
use crate::model::ResourceKind;

impl Transition<'_> {
    /// A probe may find an active resource that must stop, so every action ordered after the stop
    /// is also ordered after the probe.
    pub(super) fn copy_stop_orderings_to_probes(&mut self, orders: &[PendingOrder]) {
        let inherited_flags = flag::ONLY_ON_SAME_NODE | flag::WAIT_FOR_CAPACITY;
        for order in orders {
            let first = match order.first {
                OrderEndpoint::Operation(first, Task::Stop, 0) => first,
                OrderEndpoint::Action(ix) if self.actions[ix].task == Task::Stop => {
                    let Some(first) = self.actions[ix].rsc else { continue };
                    first
                }
                _ => continue,
            };
            if self.rscs[first].kind != ResourceKind::Primitive {
                continue;
            }
            let then_rsc = match order.then {
                OrderEndpoint::Operation(rsc, ..) => Some(rsc),
                OrderEndpoint::Action(ix) => self.actions[ix].rsc,
            };
            let then_stops = matches!(order.then, OrderEndpoint::Operation(_, Task::Stop, _));
            let stops_own_container =
                then_stops && then_rsc.is_some() && then_rsc == self.rscs[first].container;
            let unfences = matches!(
                order.then,
                OrderEndpoint::Action(ix) if self.actions[ix].task == Task::Fence
            );
            if then_rsc == Some(first) || stops_own_container || unfences {
                continue;
            }
            let probes = self.find_actions(first, Task::Monitor, 0);
            if probes.is_empty() {
                continue;
            }
            let thens = match order.then {
                OrderEndpoint::Action(ix) => vec![ix],
                OrderEndpoint::Operation(rsc, task, interval) => {
                    self.find_actions(rsc, task, interval)
                }
            };
            for probe in &probes {
                for then in &thens {
                    self.add_edge(*probe, *then, flag::ORDERED | order.flags & inherited_flags);
                }
            }
        }
    }

    /// Delays the stops that a resource's start would cause until the resource has been probed. The
    /// stops of later members of its group always wait for the probe.
    pub(super) fn order_probes_before_restarts(&mut self) {
        for rsc in self.rscs.keys() {
            if self.rscs[rsc].kind != ResourceKind::Primitive {
                continue;
            }
            let probes: Vec<ActIx> = self.find_actions(rsc, Task::Monitor, 0);
            if probes.is_empty() {
                continue;
            }
            let mut firsts = self.actions[probes[0]].successors.clone();
            firsts.retain(|a| {
                self.actions[*a].rsc.is_some_and(|r| self.is_same_or_descendant(rsc, r))
            });
            firsts.extend(self.find_actions(rsc, Task::Start, 0));
            let mut stops = self.stops_implied_by_starts(rsc, &firsts);
            for later in self.later_group_members(rsc) {
                stops.extend(self.find_actions(later, Task::Stop, 0));
            }
            stops.extend(self.stops_in_other_instances(rsc));
            for stop in stops {
                for probe in &probes {
                    self.add_edge(*probe, stop, flag::ORDERED);
                }
            }
        }
    }

    /// For a member of a cloned, non-interleaved group, returns the required stops in the clone's
    /// other assigned instances. These stops should wait for the member's probe: the clone starts
    /// nothing before that probe, so stopping earlier would only lengthen a restart.
    fn stops_in_other_instances(&self, member: RscIx) -> Vec<ActIx> {
        let group = self.rscs[member].parent.filter(|g| self.rscs[*g].kind == ResourceKind::Group);
        let clone = group.and_then(|g| self.rscs[g].parent);
        let Some(clone) = clone.filter(|c| !self.rscs[*c].interleave) else { return Vec::new() };
        let mut stops = Vec::new();
        for instance in self.rscs[clone].children.iter().filter(|i| Some(**i) != group) {
            let members = &self.rscs[*instance].children;
            if members.iter().any(|m| self.placement[*m].assigned_node.is_some()) {
                stops.extend(members.iter().flat_map(|m| self.find_actions(*m, Task::Stop, 0)));
            }
        }
        stops.retain(|stop| !self.actions[*stop].optional);
        stops
    }

    /// Empty unless `rsc` is in an ordered group that is not cloned.
    fn later_group_members(&self, rsc: RscIx) -> Vec<RscIx> {
        let group = self.rscs[rsc].parent.filter(|g| self.rscs[*g].kind == ResourceKind::Group);
        let group = group.filter(|g| self.rscs[*g].parent.is_none() && self.is_ordered_group(*g));
        let Some(group) = group else { return Vec::new() };
        let members = self.rscs[group].children.iter().copied();
        members.skip_while(|m| *m != rsc).skip(1).collect()
    }

    fn stops_implied_by_starts(&self, probed: RscIx, firsts: &[ActIx]) -> Vec<ActIx> {
        let mut visited: Vec<ActIx> = Vec::new();
        let mut stack: Vec<ActIx> = firsts
            .iter()
            .copied()
            .filter(|a| matches!(self.actions[*a].task, Task::Start | Task::Promote))
            .collect();
        let mut stops = Vec::new();
        while let Some(current) = stack.pop() {
            if visited.contains(&current) {
                continue;
            }
            visited.push(current);
            let a = &self.actions[current];
            let Some(rsc) = a.rsc else { continue };
            let activates = matches!(a.task, Task::Start | Task::Promote);
            if activates && a.optional && !self.is_same_or_descendant(probed, rsc) {
                continue; // an optional start causes no restart
            }
            if activates && self.rscs[rsc].kind != ResourceKind::Primitive {
                stack.extend(self.find_action(rsc, a.task.completion_task(), None));
                if !self.is_same_or_descendant(probed, rsc) {
                    for child in &self.rscs[rsc].children {
                        let begin = self.find_actions(*child, a.task, 0).into_iter();
                        stack.extend(begin.filter(|b| !self.actions[*b].is_blocking_placeholder));
                    }
                }
            }
            let inverse_task = match a.task {
                Task::Start => Some(Task::Stop),
                Task::Promote => Some(Task::Demote),
                _ => None,
            };
            // Skip resources in the same group or clone as `probed`, because
            // `order_probes_before_restarts` collects their stops itself.
            if let Some(inverse_task) =
                inverse_task.filter(|_| self.top_level_of(probed) != self.top_level_of(rsc))
            {
                let stopping = std::iter::once(rsc).chain(self.later_group_members(rsc));
                for stop in stopping.flat_map(|r| self.find_actions(r, inverse_task, 0)) {
                    let a = &self.actions[stop];
                    if !a.optional && !a.pseudo && !stops.contains(&stop) {
                        stops.push(stop);
                    }
                }
            }
            for after in &a.successors {
                let implied = self.actions[*after]
                    .predecessors
                    .iter()
                    .any(|e| e.first == current && e.flags & flag::FIRST_IMPLIES_THEN != 0);
                let target = self.actions[*after].rsc;
                let own_group = target.is_some_and(|r| {
                    let group = &self.rscs[r];
                    group.kind == ResourceKind::Group
                        && group.parent.is_none()
                        && self.is_same_or_descendant(probed, r)
                });
                if implied && !own_group && !self.is_interleaved(current, *after) {
                    stack.push(*after);
                }
            }
        }
        // Of an interleaved clone's stops, only those on the probed resource's assigned node wait
        // for the probe. This applies only if the probed resource is a top-level primitive.
        let assigned_node =
            self.placement[probed].assigned_node.filter(|_| self.rscs[probed].parent.is_none());
        stops.retain(|stop| {
            let stop = &self.actions[*stop];
            let interleaved = stop.rsc.is_some_and(|r| self.rscs[self.top_level_of(r)].interleave);
            !interleaved || assigned_node.is_none() || stop.node == assigned_node
        });
        stops
    }
}
