//! Finds the units that belong to a resource.
//!
//! The resource names one unit, the *root*. Its group also has the sockets, timers and paths that
//! activate a member, the units that a member activates, the units that are `PartOf=` a member, and
//! the units that only a member target pulls in. It never has system units or another resource's.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use super::cleanup::has_cleanup_unit;
use super::drop_in::RUNTIME_UNIT_DIR;
use super::manager::ManagerProxy;
use super::permit;
use super::unclean_stop::list_unproven_instances;
use super::unit::{Unit, failure_target_name, is_system_unit_name, split_stem_and_type};

/// The reason why a unit is in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberRole {
    Root,
    /// The real service behind an umbrella unit or a socket. Its failure is a failure of the
    /// resource.
    Essential,
    /// An instance for one connection of a socket with `Accept=yes`.
    Connection,
    /// Any other member, such as a timer's job or a sidecar.
    Auxiliary,
}

#[derive(Clone, Debug)]
pub(super) struct UnitGroupMember {
    pub(super) unit: Unit,
    pub(super) role: MemberRole,
}

impl UnitGroupMember {
    /// Names the member's failure target if each monitor must check it, because a socket or path
    /// unit could restart the member before a monitor sees the failure.
    pub(super) fn failure_marker_unit(&self) -> Option<String> {
        let Self { unit, role } = self;
        let is_needed = matches!(role, MemberRole::Root | MemberRole::Essential)
            && unit.is_worker_service()
            && !unit.properties.triggered_by.is_empty();
        is_needed.then(|| failure_target_name(&unit.name))
    }

    fn neighbour_role(&self, neighbour: &Unit) -> MemberRole {
        let is_triggered = self.unit.properties.triggers.contains(&neighbour.name);
        let is_front_end = self.unit.unit_type() == "socket" && is_triggered
            || self.unit.only_groups_other_units()
                && self.unit.dependencies().any(|n| *n == neighbour.name);
        match self.role {
            _ if self.unit.exec.accept && is_triggered => MemberRole::Connection,
            MemberRole::Root | MemberRole::Essential if is_front_end => MemberRole::Essential,
            _ => MemberRole::Auxiliary,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct UnitGroup {
    /// The root comes first.
    pub(super) members: Vec<UnitGroupMember>,
    /// Set if a member that only groups other units, such as a target, pulls in a service outside
    /// the group. That service keeps running after the group stops.
    pub(super) has_shared_service: bool,
}

/// The combined `TimeoutStartSec` and `TimeoutStopSec` of a group's members.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnitTimeouts {
    pub(crate) start: Duration,
    pub(crate) stop: Duration,
}

pub(super) struct GroupDiscovery<'a> {
    pub(super) manager: &'a ManagerProxy,
    /// The root's name in the configuration.
    pub(super) root: &'a str,
    pub(super) units_of_other_resources: BTreeSet<String>,
    /// The units of removed resources may join this group, although they still have their old
    /// drop-ins.
    pub(super) roots_of_removed_resources: BTreeSet<String>,
    /// Extra units to check, because systemd lists no relations to units that it has not loaded.
    pub(super) candidate_units: BTreeSet<String>,
}

impl UnitGroup {
    pub(super) fn from_root(root: Unit) -> Self {
        Self {
            members: vec![UnitGroupMember { unit: root, role: MemberRole::Root }],
            has_shared_service: false,
        }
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

    /// Assumes that systemd starts and stops the root and the essential members sequentially.
    pub(super) fn timeouts(&self) -> UnitTimeouts {
        let (mut start, mut stop) = (Duration::ZERO, Duration::ZERO);
        for UnitGroupMember { unit, role } in
            self.members.iter().filter(|member| member.unit.is_worker_service())
        {
            let (exec, is_awaited) =
                (&unit.exec, matches!(role, MemberRole::Root | MemberRole::Essential));
            // Ignore an infinite timeout, the default of a oneshot, because a hung start must fail
            // so that the ticket can move.
            if is_awaited && exec.timeout_start_usec != u64::MAX {
                start += Duration::from_micros(exec.timeout_start_usec);
            }
            let stop_timeout = Duration::from_micros(exec.timeout_stop_usec);
            stop = if is_awaited { stop + stop_timeout } else { stop.max(stop_timeout) };
        }
        UnitTimeouts { start, stop }
    }

    /// Returns `true` if a target outside the group pulls the unit in, as it would at boot.
    pub(super) fn is_started_at_boot(&self, unit: &Unit) -> bool {
        unit.reverse_dependencies()
            .any(|user| split_stem_and_type(user).1 == "target" && !self.contains(user))
    }

    /// Returns `true` if the unit activates a member, is activated by one, or stops with one
    /// through `PartOf=`.
    fn has_lifecycle_link_to(&self, unit: &Unit) -> bool {
        let (properties, is_member) = (&unit.properties, |name: &String| self.contains(name));
        let is_part = properties.part_of.iter().any(is_member)
            && (properties.part_of.iter().all(is_member)
                || unit.reverse_dependencies().any(is_member));
        is_part
            || properties.triggers.iter().any(is_member)
            || self.units().any(|member| member.properties.triggers.contains(&unit.name))
    }

    /// Adds the `neighbours` whose lifecycle is tied to a member. If `parent` is a target, also
    /// adds those that nothing outside the group uses.
    fn add_neighbours(&mut self, parent: &UnitGroupMember, mut neighbours: Vec<Unit>) {
        loop {
            let is_inside =
                |name: &String| self.contains(name) || neighbours.iter().any(|n| n.name == *name);
            let is_exclusive = |unit: &Unit| {
                parent.unit.unit_type() == "target" && unit.reverse_dependencies().all(is_inside)
            };
            let outsider =
                neighbours.iter().position(|n| !self.has_lifecycle_link_to(n) && !is_exclusive(n));
            let Some(index) = outsider else { break };
            let outsider = neighbours.remove(index);
            self.has_shared_service |=
                parent.unit.only_groups_other_units() && outsider.unit_type() != "mount";
        }
        let members = neighbours
            .into_iter()
            .map(|unit| UnitGroupMember { role: parent.neighbour_role(&unit), unit });
        self.members.extend(members);
    }

    /// The members that need a stop job, in batches. Triggers come first, then the root, and then
    /// the others in the reverse order of their start.
    pub(super) fn stop_batches(&self) -> Vec<Vec<&Unit>> {
        let others = self.units().skip(1).filter(|unit| !unit.is_down() || unit.has_job());
        let (triggers, mut pending): (Vec<_>, Vec<_>) =
            others.partition(|unit| unit.is_activator_type());
        let mut batches = vec![triggers, vec![self.root()]];
        while !pending.is_empty() {
            let is_needed =
                |unit: &&Unit| pending.iter().any(|n| unit.properties.before.contains(&n.name));
            let (mut later, mut batch): (Vec<_>, Vec<_>) =
                pending.iter().copied().partition(is_needed);
            if batch.is_empty() {
                batch.append(&mut later); // systemd breaks the cycle
            }
            batches.push(batch);
            pending = later;
        }
        batches
    }

    /// Describes a failed or stopped essential member. The caller has found the root active.
    pub(super) fn failure_reason(&self) -> Option<String> {
        let essential = self.members.iter().filter(|member| member.role == MemberRole::Essential);
        let essential: Vec<_> = essential.map(|member| &member.unit).collect();
        let is_daemon =
            |unit: &&&Unit| unit.is_worker_service() && unit.exec.service_type != "oneshot";
        let is_idle = self.root().only_groups_other_units()
            && self
                .units()
                .all(|unit| unit.only_groups_other_units() || unit.is_down() && !unit.has_job());
        let failed =
            essential.iter().find(|unit| unit.active_state() == "failed" && !unit.has_job());
        let unit = failed.or_else(|| essential.iter().find(is_daemon).filter(|_| is_idle))?;
        Some(format!("{0} is {1}; see: systemctl status {0}", unit.name, unit.active_state()))
    }
}

impl GroupDiscovery<'_> {
    pub(super) async fn discover(self, root: Unit) -> zbus::Result<UnitGroup> {
        let mut group = UnitGroup::from_root(root);
        if group.root().is_systemd_special() {
            return Ok(group);
        }
        let mut next = 0;
        while let Some(parent) = group.members.get(next).cloned() {
            next += 1;
            let properties = &parent.unit.properties;
            let mut names = BTreeSet::new();
            names.extend(properties.triggers.iter().chain(&properties.triggered_by).cloned());
            names.extend(properties.consists_of.iter().cloned());
            if parent.unit.only_groups_other_units() {
                names.extend(parent.unit.dependencies().cloned());
            }
            let neighbours = self.load_units_eligible_for_group(&group, &names).await?;
            group.add_neighbours(&parent, neighbours);
            if parent.unit.exec.accept {
                let prefix =
                    split_stem_and_type(&parent.unit.name).0.split('@').next().unwrap_or_default();
                // A reload makes the socket forget its instances, and `systemctl reset-failed`
                // makes systemd unload them.
                let pattern = format!("{prefix}@[0-9]*.service");
                let mut names = Box::pin(self.manager.list_unit_names(&pattern)).await?;
                let unproven = list_unproven_instances(Path::new(RUNTIME_UNIT_DIR), prefix);
                names.extend(unproven.map_err(|e| zbus::Error::Failure(e.to_string()))?);
                // A template has no properties, so load a dummy instance that never runs.
                names.insert(format!("{prefix}@tierce.service"));
                for unit in self.load_units_eligible_for_group(&group, &names).await? {
                    group.members.push(UnitGroupMember { unit, role: MemberRole::Connection });
                }
            }
            if next == group.members.len() {
                for unit in
                    self.load_units_eligible_for_group(&group, &self.candidate_units).await?
                {
                    if group.has_lifecycle_link_to(&unit) {
                        group.members.push(UnitGroupMember { unit, role: MemberRole::Auxiliary });
                    }
                }
            }
        }
        Ok(group)
    }

    async fn load_units_eligible_for_group(
        &self,
        group: &UnitGroup,
        names: &BTreeSet<String>,
    ) -> zbus::Result<Vec<Unit>> {
        let mut own_permits = BTreeSet::from([permit::path(self.root)]);
        own_permits.extend(self.roots_of_removed_resources.iter().map(|root| permit::path(root)));
        let mut units = Vec::new();
        for name in names {
            if group.contains(name)
                || self.units_of_other_resources.contains(name)
                || is_system_unit_name(name)
            {
                continue;
            }
            let unit = self.manager.load_unit(name).await?;
            let is_foreign =
                permit::path_required_by(&unit).is_some_and(|path| !own_permits.contains(path));
            let exists = unit.is_loaded() || !unit.is_down() || has_cleanup_unit(name);
            // An early-boot socket normally counts as a system unit. It still joins the group if it
            // activates a member, because its connections need the egress rule too.
            let activates_member = unit.properties.triggers.iter().any(|name| group.contains(name));
            let is_system_unit =
                unit.is_system_unit() && (unit.is_systemd_special() || !activates_member);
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

    fn active_unit(name: &str, users: &[&str]) -> Unit {
        let mut unit = Unit { name: name.to_owned(), ..Unit::default() };
        unit.properties.active_state = "active".to_owned();
        unit.properties.wanted_by = users.iter().map(ToString::to_string).collect();
        unit
    }

    fn target_group(wants: Vec<Unit>) -> UnitGroup {
        let mut root = active_unit("app.target", &[]);
        root.properties.wants = wants.iter().map(|unit| unit.name.clone()).collect();
        let mut group = UnitGroup::from_root(root);
        group.add_neighbours(&group.members[0].clone(), wants);
        group
    }

    #[test]
    fn target_group_excludes_shared_unit_and_its_dependencies() {
        let group = target_group(vec![
            active_unit("keys.service", &["app.target", "ssh.service"]),
            active_unit("ssh.service", &["app.target", "multi-user.target"]),
            active_unit("web.service", &["app.target"]),
        ]);
        assert!(group.units().map(|unit| &unit.name).eq(["app.target", "web.service"]));
        assert!(group.has_shared_service);
    }

    #[test]
    fn members_stop_after_triggers_and_before_dependencies() {
        let mut store = active_unit("store.service", &[]);
        store.properties.before = vec!["web.service".to_owned()];
        let group = target_group(vec![
            store,
            active_unit("web.service", &[]),
            active_unit("web.socket", &[]),
        ]);
        let order: Vec<_> = group.stop_batches().iter().map(|batch| &batch[0].name).collect();
        assert_eq!(order, ["web.socket", "app.target", "web.service", "store.service"]);
    }

    #[test]
    fn target_fails_if_member_fails_or_no_daemon_runs() {
        for (states, has_failed) in [
            (["active", "inactive"], false),
            (["active", "failed"], true),
            (["inactive", "inactive"], true),
        ] {
            let mut group =
                target_group(vec![active_unit("a.service", &[]), active_unit("b.service", &[])]);
            for (member, state) in group.members[1..].iter_mut().zip(states) {
                member.unit.properties.active_state = state.to_owned();
            }
            assert_eq!(group.failure_reason().is_some(), has_failed, "{states:?}");
        }
    }
}
