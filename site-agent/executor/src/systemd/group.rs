//! Finds the units that belong to a resource.
//!
//! The resource names one unit, the *root*. Its group also has the sockets, timers and paths that
//! activate a member, the units that a member activates, the units that are `PartOf=` a member, and
//! the units that only a member target pulls in. It never has system units or another resource's.

use std::collections::BTreeSet;
use std::time::Duration;

use super::manager::Manager;
use super::permit;
use super::unit::{Unit, is_system_name, split_name};

/// The reason why a unit is in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Root,
    /// The resource fails with it: an umbrella unit or a socket stands for it.
    Essential,
    /// An instance for one connection of a socket with `Accept=yes`.
    Connection,
    /// Any other member, such as a timer's job or a sidecar.
    Auxiliary,
}

#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) unit: Unit,
    pub(super) role: Role,
}

impl Member {
    /// The target that records a failure which the member's socket or path could hide.
    pub(super) fn failure_marker(&self) -> Option<String> {
        let Self { unit, role } = self;
        let is_needed = matches!(role, Role::Root | Role::Essential)
            && unit.is_worker()
            && !unit.properties.triggered_by.is_empty();
        is_needed.then(|| format!("tierce-failed@{}.target", unit.name))
    }

    fn role_of(&self, neighbour: &Unit) -> Role {
        let is_triggered = self.unit.properties.triggers.contains(&neighbour.name);
        let stands_for_it = self.unit.kind() == "socket" && is_triggered
            || self.unit.is_umbrella() && self.unit.dependencies().any(|n| *n == neighbour.name);
        match self.role {
            _ if self.unit.exec.accept && is_triggered => Role::Connection,
            Role::Root | Role::Essential if stands_for_it => Role::Essential,
            _ => Role::Auxiliary,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Group {
    /// The root comes first.
    pub(super) members: Vec<Member>,
    /// An umbrella unit pulls in a service that is no member, so that no stop ends it.
    pub(super) has_shared_service: bool,
}

/// What a group's `TimeoutStartSec` and `TimeoutStopSec` add up to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnitTimeouts {
    pub(crate) start: Duration,
    pub(crate) stop: Duration,
}

/// The input of a search for a group.
pub(super) struct Discovery<'a> {
    pub(super) manager: &'a Manager,
    /// The root's name in the configuration.
    pub(super) root: &'a str,
    /// The units of other resources.
    pub(super) reserved: BTreeSet<String>,
    /// The roots of removed resources. Their units are free, although they still have drop-ins.
    pub(super) retired: BTreeSet<String>,
    /// Possible members. systemd lists no relation to a unit that it has not loaded.
    pub(super) hints: BTreeSet<String>,
}

impl Group {
    pub(super) fn alone(root: Unit) -> Self {
        Self { members: vec![Member { unit: root, role: Role::Root }], has_shared_service: false }
    }

    pub(super) fn root(&self) -> &Unit {
        &self.members[0].unit
    }

    pub(super) fn units(&self) -> impl Iterator<Item = &Unit> {
        self.members.iter().map(|member| &member.unit)
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.units().any(|unit| unit.name == name)
    }

    /// How long systemd may take to start or stop the members one after the other.
    pub(super) fn timeouts(&self) -> UnitTimeouts {
        let (mut start, mut stop) = (Duration::ZERO, Duration::ZERO);
        for Member { unit, role } in self.members.iter().filter(|member| member.unit.is_worker()) {
            let (exec, is_awaited) = (&unit.exec, matches!(role, Role::Root | Role::Essential));
            // A oneshot has no limit by default, but a start that hangs must move the ticket.
            if is_awaited && exec.timeout_start_usec != u64::MAX {
                start += Duration::from_micros(exec.timeout_start_usec);
            }
            let own = Duration::from_micros(exec.timeout_stop_usec);
            stop = if is_awaited { stop + own } else { stop.max(own) };
        }
        UnitTimeouts { start, stop }
    }

    /// Whether a target outside the group pulls the unit in, as it would at boot.
    pub(super) fn is_enabled(&self, unit: &Unit) -> bool {
        unit.users().any(|user| split_name(user).1 == "target" && !self.contains(user))
    }

    /// Whether a member and the unit activate each other, or a member's stop propagates to it.
    fn is_tied_to(&self, unit: &Unit) -> bool {
        let (properties, is_member) = (&unit.properties, |name: &String| self.contains(name));
        let is_part = properties.part_of.iter().any(is_member)
            && (properties.part_of.iter().all(is_member) || unit.users().any(is_member));
        is_part
            || properties.triggers.iter().any(is_member)
            || self.units().any(|member| member.properties.triggers.contains(&unit.name))
    }

    /// Adds those `neighbours` of `parent` that nothing outside the group uses.
    fn admit(&mut self, parent: &Member, mut neighbours: Vec<Unit>) {
        loop {
            let is_inside =
                |name: &String| self.contains(name) || neighbours.iter().any(|n| n.name == *name);
            let is_exclusive =
                |unit: &Unit| parent.unit.kind() == "target" && unit.users().all(is_inside);
            let outsider = neighbours.iter().position(|n| !self.is_tied_to(n) && !is_exclusive(n));
            let Some(index) = outsider else { break };
            let outsider = neighbours.remove(index);
            self.has_shared_service |= parent.unit.is_umbrella() && outsider.kind() != "mount";
        }
        let members =
            neighbours.into_iter().map(|unit| Member { role: parent.role_of(&unit), unit });
        self.members.extend(members);
    }

    /// The members that need a stop job, in batches. Triggers come first, then the root, and then
    /// the others in the reverse order of their start.
    pub(super) fn stop_order(&self) -> Vec<Vec<&Unit>> {
        let others = self.units().skip(1).filter(|unit| !unit.is_down() || unit.has_job());
        let (triggers, mut pending): (Vec<_>, Vec<_>) = others.partition(|unit| unit.is_trigger());
        let mut batches = vec![triggers, vec![self.root()]];
        while !pending.is_empty() {
            let is_needed =
                |unit: &&Unit| pending.iter().any(|n| unit.properties.before.contains(&n.name));
            let (mut later, mut now): (Vec<_>, Vec<_>) =
                pending.iter().copied().partition(is_needed);
            if now.is_empty() {
                now.append(&mut later); // systemd breaks the cycle
            }
            batches.push(now);
            pending = later;
        }
        batches
    }

    /// Why the resource does not work although its root is active.
    pub(super) fn failure(&self) -> Option<String> {
        let essential = self.members.iter().filter(|member| member.role == Role::Essential);
        let essential: Vec<_> = essential.map(|member| &member.unit).collect();
        let is_daemon = |unit: &&&Unit| unit.is_worker() && unit.exec.service_type != "oneshot";
        let is_idle = self.root().is_umbrella()
            && self.units().all(|unit| unit.is_umbrella() || unit.is_down() && !unit.has_job());
        let failed = essential.iter().find(|unit| unit.state() == "failed" && !unit.has_job());
        let unit = failed.or_else(|| essential.iter().find(is_daemon).filter(|_| is_idle))?;
        Some(format!("{0} is {1}; see: systemctl status {0}", unit.name, unit.state()))
    }
}

impl Discovery<'_> {
    pub(super) async fn run(self, root: Unit) -> zbus::Result<Group> {
        let mut group = Group::alone(root);
        if group.root().is_special() {
            return Ok(group);
        }
        let mut next = 0;
        while let Some(parent) = group.members.get(next).cloned() {
            next += 1;
            let properties = &parent.unit.properties;
            let mut names = BTreeSet::new();
            names.extend(properties.triggers.iter().chain(&properties.triggered_by).cloned());
            names.extend(properties.consists_of.iter().cloned());
            if parent.unit.is_umbrella() {
                names.extend(parent.unit.dependencies().cloned());
            }
            let neighbours = self.load_candidates(&group, &names).await?;
            group.admit(&parent, neighbours);
            if parent.unit.exec.accept {
                // A template has no properties, so an instance that never runs stands for it.
                let prefix = split_name(&parent.unit.name).0.split('@').next().unwrap_or_default();
                let names = [format!("{prefix}@tierce.service")].into();
                for unit in self.load_candidates(&group, &names).await? {
                    group.members.push(Member { unit, role: Role::Connection });
                }
            }
            if next == group.members.len() {
                for unit in self.load_candidates(&group, &self.hints).await? {
                    if group.is_tied_to(&unit) {
                        group.members.push(Member { unit, role: Role::Auxiliary });
                    }
                }
            }
        }
        Ok(group)
    }

    async fn load_candidates(
        &self,
        group: &Group,
        names: &BTreeSet<String>,
    ) -> zbus::Result<Vec<Unit>> {
        let mut own_permits = BTreeSet::from([permit::path(self.root)]);
        own_permits.extend(self.retired.iter().map(|root| permit::path(root)));
        let mut units = Vec::new();
        for name in names {
            if group.contains(name) || self.reserved.contains(name) || is_system_name(name) {
                continue;
            }
            let unit = self.manager.load(name).await?;
            let is_foreign =
                permit::required_by(&unit).is_some_and(|path| !own_permits.contains(path));
            let exists = unit.is_loaded() || !unit.is_down();
            // An early socket passes its connections on like any other, so they need the rule.
            let activates_member = unit.properties.triggers.iter().any(|name| group.contains(name));
            let is_system_unit = unit.is_system_unit() && (unit.is_special() || !activates_member);
            if exists && !is_foreign && !is_system_unit && !group.contains(&unit.name) {
                units.push(unit);
            }
        }
        Ok(units)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit(name: &str, users: &[&str]) -> Unit {
        let mut unit = Unit { name: name.to_owned(), ..Unit::default() };
        unit.properties.active_state = "active".to_owned();
        unit.properties.wanted_by = users.iter().map(ToString::to_string).collect();
        unit
    }

    fn target(wants: Vec<Unit>) -> Group {
        let mut root = unit("app.target", &[]);
        root.properties.wants = wants.iter().map(|unit| unit.name.clone()).collect();
        let mut group = Group::alone(root);
        group.admit(&group.members[0].clone(), wants);
        group
    }

    #[test]
    fn a_target_leaves_out_a_shared_unit_and_all_that_this_unit_needs() {
        let group = target(vec![
            unit("keys.service", &["app.target", "ssh.service"]),
            unit("ssh.service", &["app.target", "multi-user.target"]),
            unit("web.service", &["app.target"]),
        ]);
        assert!(group.units().map(|unit| &unit.name).eq(["app.target", "web.service"]));
        assert!(group.has_shared_service);
    }

    #[test]
    fn members_stop_after_their_triggers_and_before_what_they_need() {
        let mut store = unit("store.service", &[]);
        store.properties.before = vec!["web.service".to_owned()];
        let group = target(vec![store, unit("web.service", &[]), unit("web.socket", &[])]);
        let order: Vec<_> = group.stop_order().iter().map(|batch| &batch[0].name).collect();
        assert_eq!(order, ["web.socket", "app.target", "web.service", "store.service"]);
    }

    #[test]
    fn a_target_fails_with_a_failed_member_or_without_any_daemon() {
        for (states, has_failed) in [
            (["active", "inactive"], false),
            (["active", "failed"], true),
            (["inactive", "inactive"], true),
        ] {
            let mut group = target(vec![unit("a.service", &[]), unit("b.service", &[])]);
            for (member, state) in group.members[1..].iter_mut().zip(states) {
                member.unit.properties.active_state = state.to_owned();
            }
            assert_eq!(group.failure().is_some(), has_failed, "{states:?}");
        }
    }
}
