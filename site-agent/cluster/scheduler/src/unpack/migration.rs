//! Reconstructs live migrations from the histories of their source and target.
//!
//! A complete migration is a `migrate_to` on the source, a `migrate_from` on the target and a stop
//! on the source. The point of interruption determines where the resource may be active. Later
//! operations on either node take precedence.

use std::cmp::Ordering;

use super::entry::HistoryEntry;
use crate::action::Task;
use crate::arena::{NodeIx, RscIx};
use crate::model::{PartialMigration, Role};
use crate::unpack::UnpackedCluster;

impl<'a> UnpackedCluster<'a> {
    fn history_entries_on(&self, rsc: RscIx, node: NodeIx) -> Vec<HistoryEntry<'a>> {
        let base = self.rscs[rsc].base_id;
        let name = self.nodes[node].name.as_ref();
        let status = self.doc.root().child("status");
        let mut entries: Vec<HistoryEntry<'a>> = status
            .iter()
            .flat_map(|s| s.children_named("node_state"))
            .filter(|s| s.attr("uname") == Some(name))
            .flat_map(|s| s.children_named("lrm"))
            .flat_map(|l| l.children_named("lrm_resources"))
            .flat_map(|l| l.children_named("lrm_resource"))
            .filter(|r| r.id() == Some(base))
            .flat_map(|r| r.children_named("lrm_rsc_op"))
            .filter_map(HistoryEntry::from_xml)
            .collect();
        entries.sort_by(HistoryEntry::cmp_chronological);
        entries
    }

    /// True if `node` has an entry that is newer than `reference` and determines the resource's
    /// state. Set `same_node` if `reference` was recorded on `node`, so that call ids are
    /// comparable.
    fn is_superseded_on(
        &self,
        rsc: RscIx,
        node: NodeIx,
        reference: &HistoryEntry<'a>,
        same_node: bool,
    ) -> bool {
        self.history_entries_on(rsc, node).iter().any(|e| {
            if e.xml == reference.xml {
                return false;
            }
            let newer = if same_node {
                e.cmp_chronological(reference) == Ordering::Greater
            } else {
                e.is_newer_than(reference)
            };
            let determines_state = match e.task {
                Task::Start | Task::Stop | Task::MigrateTo | Task::MigrateFrom => {
                    e.task != reference.task || same_node
                }
                Task::Monitor => !same_node && e.interval_ms == 0,
                _ => false,
            };
            newer && determines_state
        })
    }

    fn migration_source_and_target(
        &self,
        entry: &HistoryEntry<'a>,
    ) -> (Option<NodeIx>, Option<NodeIx>) {
        let find = |name: &str| entry.xml.attr(name).and_then(|n| self.find_node(n));
        (find("migrate_source"), find("migrate_target"))
    }

    pub(super) fn replay_migrate_to_success(
        &mut self,
        rsc: RscIx,
        node: NodeIx,
        entry: &HistoryEntry<'a>,
    ) {
        let (source, target) = self.migration_source_and_target(entry);
        let Some(target) = target else {
            self.rscs[rsc].role = Role::Started;
            return;
        };
        let source = source.unwrap_or(node);
        let migrate_from = self.history_entries_on(rsc, target).into_iter().rfind(|e| {
            e.task == Task::MigrateFrom
                && e.xml.attr("migrate_source").is_none_or(|s| s == self.nodes[source].name)
        });
        let source_newer = self.is_superseded_on(rsc, node, entry, true);
        let target_newer = self.started_stopped_or_probed_since(rsc, target, entry);
        if source_newer && target_newer {
            return;
        }
        let arrived = migrate_from.as_ref().is_some_and(|f| f.op_status == 0 && f.rc == 0);
        if arrived && source_newer {
            // The migration is complete. Later entries on each node determine the state.
            self.rscs[rsc].role = Role::Started;
            return;
        }
        if arrived {
            self.rscs[rsc].role = Role::Stopped;
            if !self.rscs[rsc].dangling_migrations.contains(&node) {
                self.rscs[rsc].dangling_migrations.push(node);
            }
            return;
        }
        self.rscs[rsc].role = Role::Started;
        let on_target = !target_newer && self.status[target].online;
        if migrate_from.as_ref().is_some_and(|f| f.op_status != -1) {
            if on_target {
                self.mark_active_on(rsc, target);
            } else {
                self.status[rsc].failed = true;
                self.status[rsc].allow_migrate = false;
            }
            return;
        }
        if on_target {
            if self.history_entries_on(rsc, target).is_empty() {
                return;
            }
            self.mark_active_on(rsc, target);
            if self.status[source].online {
                self.status[rsc].partial_migration = Some(PartialMigration { source, target });
            }
        } else if !source_newer {
            self.status[rsc].failed = true;
            self.status[rsc].allow_migrate = false;
        }
    }

    /// A start, stop or probe after `entry` establishes the resource's state on `node`, which makes
    /// the migration irrelevant there.
    fn started_stopped_or_probed_since(
        &self,
        rsc: RscIx,
        node: NodeIx,
        entry: &HistoryEntry<'a>,
    ) -> bool {
        self.history_entries_on(rsc, node).iter().any(|e| {
            let determines_state = matches!(e.task, Task::Start | Task::Stop)
                || (e.task == Task::Monitor && e.interval_ms == 0);
            determines_state && e.is_newer_than(entry)
        })
    }

    pub(super) fn replay_pending_migrate_to(
        &mut self,
        rsc: RscIx,
        node: NodeIx,
        entry: &HistoryEntry<'a>,
    ) {
        let (_, target) = self.migration_source_and_target(entry);
        if let Some(target) = target
            && self.status[node].unclean
            && self.status[target].online
            && !self.history_entries_on(rsc, target).is_empty()
            && !self.started_stopped_or_probed_since(rsc, target, entry)
        {
            // The unclean source may already have started the resource on the target.
            self.rscs[rsc].dangling_migrations.push(target);
        }
    }

    pub(super) fn replay_migrate_to_failure(
        &mut self,
        rsc: RscIx,
        node: NodeIx,
        entry: &HistoryEntry<'a>,
    ) {
        self.rscs[rsc].role = Role::Started;
        let (_, target) = self.migration_source_and_target(entry);
        let Some(target) = target else { return };
        let target_newer = self.started_stopped_or_probed_since(rsc, target, entry);
        if !target_newer {
            if self.status[target].online && !self.history_entries_on(rsc, target).is_empty() {
                self.mark_active_on(rsc, target);
            }
        } else if !self.is_superseded_on(rsc, node, entry, true)
            && !self.rscs[rsc].dangling_migrations.contains(&node)
        {
            self.rscs[rsc].dangling_migrations.push(node);
        }
    }

    pub(super) fn replay_migrate_from_failure(
        &mut self,
        rsc: RscIx,
        _node: NodeIx,
        entry: &HistoryEntry<'a>,
    ) {
        self.rscs[rsc].role = Role::Started;
        let (source, _) = self.migration_source_and_target(entry);
        let Some(source) = source else { return };
        if self.status[source].online && !self.started_stopped_or_probed_since(rsc, source, entry) {
            self.mark_active_on(rsc, source);
        }
    }
}
