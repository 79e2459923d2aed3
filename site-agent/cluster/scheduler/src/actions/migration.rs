//! Live migration, which replaces a move's stop and start with `migrate_to` and `migrate_from`.

use crate::action::{Task, flag};
use crate::actions::Transition;
use crate::arena::{ActIx, NodeIx, RscIx};
use crate::model::ResourceKind;

impl Transition<'_> {
    /// Requires a healthy, managed resource with `allow-migrate`, and clean source and target
    /// nodes.
    pub(super) fn is_migration_allowed(&self, rsc: RscIx, current: NodeIx) -> bool {
        let resource = &self.rscs[rsc];
        self.status[rsc].allow_migrate
            && self.status[rsc].managed
            && !self.status[rsc].failed
            && !resource.start_pending
            && !self.status[current].unclean
            && self.placement[rsc].assigned_node.is_some_and(|next| !self.status[next].unclean)
    }

    /// True if migration is allowed and the resource runs only on `current` (plus the target of a
    /// migration in progress), and is to stay active.
    fn is_ready_to_migrate(&self, rsc: RscIx, current: NodeIx) -> bool {
        let resource = &self.rscs[rsc];
        // The source of a dangling migration must be stopped first.
        if !self.is_migration_allowed(rsc, current) || !resource.dangling_migrations.is_empty() {
            return false;
        }
        if !self.placement[rsc].next_role.is_active()
            || !resource.role.is_active()
            || resource.kind != ResourceKind::Primitive
        {
            return false;
        }
        let expected = if self.status[rsc].partial_migration.is_some() { 2 } else { 1 };
        resource.running_on.len() == expected && self.status[current].online
    }

    /// Adds the migration actions if the resource moves and can migrate live. The stop and start
    /// actions are kept, because an ordering may still rule out the migration.
    pub(super) fn plan_migration(&mut self, rsc: RscIx, current: Option<NodeIx>) {
        let Some(source) = current else { return };
        let Some(target) = self.placement[rsc].assigned_node else { return };
        if source == target || !self.is_ready_to_migrate(rsc, source) {
            return;
        }
        // The agent cannot tell anonymous instances apart, so the stop of the one on the target
        // would end the one that has just arrived.
        if self.status[rsc].partial_migration.is_none()
            && self.is_in_anonymous_clone(rsc)
            && self.has_instance_on(rsc, target)
        {
            return;
        }
        let stop = self.find_action(rsc, Task::Stop, Some(source));
        let start = self.find_action(rsc, Task::Start, Some(target));
        let (Some(stop), Some(start)) = (stop, start) else { return };
        if !self.actions[start].runnable
            || !self.actions[stop].runnable && self.status[rsc].partial_migration.is_none()
        {
            return;
        }
        for a in [stop, start] {
            self.actions[a].migratable = true;
            self.actions[a].is_migration_step = true;
        }
        let partial = self.status[rsc].partial_migration;
        let migrate_from = self.ensure_op(rsc, Task::MigrateFrom, 0, Some(target), false);
        self.mark_migration_step(migrate_from, source, target);
        let migrate_to = if partial.is_some() {
            None
        } else {
            let migrate_to = self.ensure_op(rsc, Task::MigrateTo, 0, Some(source), false);
            self.mark_migration_step(migrate_to, source, target);
            Some(migrate_to)
        };
        self.add_migration_orderings(rsc, (stop, start), (migrate_to, migrate_from));
    }

    /// True if any instance of the cloned primitive `rsc` is active on `node`.
    fn has_instance_on(&self, rsc: RscIx, node: NodeIx) -> bool {
        let mut primitives = Vec::new();
        self.collect_primitives(self.top_level_of(rsc), &mut primitives);
        primitives.iter().any(|p| {
            let other = &self.rscs[*p];
            other.base_id == self.rscs[rsc].base_id && other.running_on.contains(&node)
        })
    }

    fn mark_migration_step(&mut self, action: ActIx, source: NodeIx, target: NodeIx) {
        let (source, target) =
            (self.nodes[source].name.to_string(), self.nodes[target].name.to_string());
        let a = &mut self.actions[action];
        a.migratable = true;
        a.is_migration_step = true;
        a.meta.push(("migrate_source".into(), source));
        a.meta.push(("migrate_target".into(), target));
    }

    fn add_migration_orderings(
        &mut self,
        rsc: RscIx,
        (stop, start): (ActIx, ActIx),
        (migrate_to, migrate_from): (Option<ActIx>, ActIx),
    ) {
        // The migration waits for all probes, because the resource might be active on any node that
        // has not been probed yet.
        for probe in self.find_actions(rsc, Task::Monitor, 0) {
            self.add_edge(probe, migrate_to.unwrap_or(migrate_from), flag::ORDERED);
        }
        let blocks = flag::ORDERED | flag::UNMIGRATABLE_THEN_BLOCKS;
        if let Some(migrate_to) = migrate_to {
            self.add_edge(migrate_to, migrate_from, blocks);
        }
        self.add_edge(migrate_from, stop, blocks);
        self.actions[start].pseudo = true;
        self.add_edge(migrate_from, start, blocks | flag::MIGRATION_FALLBACK);
    }
}
