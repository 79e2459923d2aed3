//! The unpacked CIB, apart from its constraints.
//!
//! `unpack` writes the facts, and `FrozenFacts` makes them read-only for later stages. Nodes and
//! resources refer to each other by index, so no pass searches by name.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell};
use std::collections::{BTreeMap, HashMap};
use std::ops::Deref;

use tierce_cib::ids::IdIndex;
use tierce_cib::rules::RuleContext;
use tierce_cib::time::Moment;
use tierce_cib::views::ticket_deps::{TicketDependencies, TicketLossEffect, ticket_dependencies};
use tierce_cib::xml::{Document, Element};

use crate::action::Task;
use crate::arena::{Arena, NodeIx, RscIx};
use crate::model::{Location, Node, Resource, ResourceKind, Role, TicketState};
use crate::options::ClusterOptions;

/// The configuration and status of one CIB, evaluated at the time `now`.
#[derive(Clone)]
pub(crate) struct Facts<'a> {
    pub doc: &'a Document,
    /// Resolves `id-ref` references.
    pub id_index: IdIndex<'a>,
    /// Supplied by the caller, because the scheduler reads no clock.
    pub now: Moment,
    /// The latest time to plan again, in seconds since 1970. Any stage that evaluates a date rule
    /// or a timeout may bring it forward. It is only an output and affects no decision of this
    /// plan.
    pub recheck_at: Cell<Option<i64>>,
    /// Lazy cache for `needed_tickets`. No scheduling stage reads it.
    pub ticket_dependencies: OnceCell<BTreeMap<&'a str, TicketDependencies<'a>>>,
    pub options: ClusterOptions<'a>,
    pub quorate: bool,
    /// A watchdog counts as a fence device.
    pub has_fence_device: bool,
    /// Sorted by name.
    pub nodes: Arena<NodeIx, Node<'a>>,
    pub node_by_name: HashMap<String, NodeIx>,
    pub node_by_id: HashMap<String, NodeIx>,
    /// Includes groups, clones and bundles as well as their members and instances.
    pub rscs: Arena<RscIx, Resource<'a>>,
    /// Sorted by priority, then in configuration order.
    pub top_level_rscs: Vec<RscIx>,
    pub rsc_by_id: HashMap<String, RscIx>,
    /// Maps the configured id of a cloned resource to its outermost clone.
    pub clone_by_member_id: HashMap<&'a str, RscIx>,
    /// Maps a template's id to the ids of the resources that reference it.
    pub template_users: HashMap<&'a str, Vec<&'a str>>,
    pub tag_members: HashMap<&'a str, Vec<&'a str>>,
    pub tickets: HashMap<Cow<'a, str>, TicketState>,
    pub rsc_defaults: Option<Element<'a>>,
    pub op_defaults: Option<Element<'a>>,
    /// Fencing is enabled and some device provides unfencing.
    pub unfencing_enabled: bool,
    /// Shutdown locks older than `shutdown-lock-limit`.
    pub expired_shutdown_locks: Vec<(RscIx, NodeIx)>,
    /// Recurring operations that are running, according to the history.
    pub active_recurring_ops: Vec<ActiveRecurringOp>,
    /// Each becomes a `clear_failcount` action if its node can run one.
    pub fail_count_resets: Vec<FailCountReset>,
    /// History entries for the list of failed actions in status output.
    pub failed_ops: Vec<(NodeIx, RscIx, Element<'a>)>,
    /// Failures with `on-fail=block`. Each keeps the resource's other failures on that node from
    /// expiring.
    pub blocking_failures: Vec<(RscIx, NodeIx)>,
    /// These monitors are rescheduled because their failures have expired.
    pub expired_monitor_failures: Vec<ExpiredMonitorFailure>,
    /// Scores that follow from the history, such as the ban after a failed stop.
    pub locations_from_history: Vec<(RscIx, Location<'a>)>,
    /// Containers that may have been left behind where their connection failed.
    pub stray_containers: Vec<StrayContainer>,
    pub coordinator: Option<NodeIx>,
}

/// A read-only wrapper that keeps later stages from modifying the facts.
pub(crate) struct FrozenFacts<'a>(Facts<'a>);

impl<'a> Facts<'a> {
    /// Ends the unpack stage. The facts cannot be made mutable again.
    pub(crate) fn freeze(self) -> FrozenFacts<'a> {
        FrozenFacts(self)
    }
}

impl<'a> Deref for FrozenFacts<'a> {
    type Target = Facts<'a>;

    fn deref(&self) -> &Facts<'a> {
        &self.0
    }
}

/// A container that must be stopped on a node although no history shows it running there.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StrayContainer {
    pub container: RscIx,
    /// The node on which its connection failed.
    pub node: NodeIx,
    pub can_stop: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct ActiveRecurringOp {
    pub rsc: RscIx,
    pub node: NodeIx,
    pub task: Task,
    pub interval_ms: u64,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct FailCountReset {
    pub rsc: RscIx,
    pub node: NodeIx,
    pub reason: &'static str,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct ExpiredMonitorFailure {
    pub rsc: RscIx,
    pub node: NodeIx,
    pub interval_ms: u64,
    /// Orders the failure relative to the resource's other history entries.
    pub call_id: i64,
}

impl Facts<'_> {
    /// The outermost group or clone that contains `rsc`, or `rsc` itself. Bundles do not count, so
    /// an instance in a bundle yields the inner clone.
    pub(crate) fn top_level_of(&self, mut rsc: RscIx) -> RscIx {
        while let Some(parent) = self.rscs[rsc].parent {
            if self.rscs[parent].kind == ResourceKind::Bundle {
                break;
            }
            rsc = parent;
        }
        rsc
    }

    /// Also true for the clone itself.
    pub(crate) fn is_in_anonymous_clone(&self, rsc: RscIx) -> bool {
        let mut current = Some(rsc);
        while let Some(ix) = current {
            let resource = &self.rscs[ix];
            if resource.kind == ResourceKind::Clone {
                return !resource.globally_unique;
            }
            current = resource.parent;
        }
        false
    }

    /// Returns `rsc` itself if it is a clone.
    pub(crate) fn enclosing_clone(&self, rsc: RscIx) -> Option<RscIx> {
        let mut current = Some(rsc);
        while let Some(ix) = current {
            if self.rscs[ix].kind == ResourceKind::Clone {
                return Some(ix);
            }
            current = self.rscs[ix].parent;
        }
        None
    }

    /// Also true for the clone itself.
    pub(crate) fn is_in_promotable_clone(&self, rsc: RscIx) -> bool {
        self.enclosing_clone(rsc).is_some_and(|c| self.rscs[c].promotable)
    }

    /// Asks for a new plan no later than `time`, in Unix seconds. The earliest request wins, and
    /// times that are not in the future are ignored.
    pub(crate) fn request_recheck(&self, time: i64) {
        if time > self.now.epoch_seconds() && self.recheck_at.get().is_none_or(|next| time < next) {
            self.recheck_at.set(Some(time));
        }
    }

    pub(crate) fn is_fencing_enabled(&self) -> bool {
        self.options.fencing_enabled
    }

    /// Includes built-in attributes such as `#uname`.
    pub(crate) fn node_attribute(&self, node: NodeIx, name: &str) -> Option<&str> {
        self.nodes[node].attributes.get(name).map(AsRef::as_ref)
    }

    /// Appends the primitives under `rsc`, or `rsc` itself if it is one.
    pub(crate) fn collect_primitives(&self, rsc: RscIx, out: &mut Vec<RscIx>) {
        if self.rscs[rsc].kind == ResourceKind::Primitive {
            out.push(rsc);
        }
        for i in 0..self.rscs[rsc].children.len() {
            self.collect_primitives(self.rscs[rsc].children[i], out);
        }
    }

    /// The tickets whose loss stops or demotes a primitive, directly or through a group, ordering
    /// or colocation. The flag is true if the loss only demotes it.
    pub(crate) fn needed_tickets(&self, rsc: RscIx) -> impl Iterator<Item = (&str, bool)> {
        let dependencies = self.ticket_dependencies.get_or_init(|| ticket_dependencies(self.doc));
        let mut ancestors = std::iter::successors(Some(rsc), |rsc| self.rscs[*rsc].parent);
        let entry = ancestors.find_map(|rsc| dependencies.get(self.rscs[rsc].base_id));
        let effects = entry.into_iter().flat_map(|entry| &entry.loss_effect_by_ticket);
        let effects = effects.filter(|(_, effect)| **effect != TicketLossEffect::Freeze);
        effects.map(|(ticket, effect)| (*ticket, *effect == TicketLossEffect::Demote))
    }

    /// A group, clone or bundle has the highest role of its members.
    pub(crate) fn current_role_of(&self, rsc: RscIx) -> Role {
        let resource = &self.rscs[rsc];
        if resource.kind == ResourceKind::Primitive {
            return resource.role;
        }
        resource.children.iter().map(|c| self.current_role_of(*c)).max().unwrap_or_default()
    }

    /// For a group, clone or bundle, the union of its members' nodes.
    pub(crate) fn running_nodes(&self, rsc: RscIx) -> Vec<NodeIx> {
        let resource = &self.rscs[rsc];
        if resource.kind == ResourceKind::Primitive {
            return resource.running_on.clone();
        }
        let mut nodes = Vec::new();
        for c in &resource.children {
            for n in self.running_nodes(*c) {
                if !nodes.contains(&n) {
                    nodes.push(n);
                }
            }
        }
        nodes
    }

    /// The context for a rule that concerns no node, resource or operation.
    pub(crate) fn rule_context(&self) -> RuleContext<'_> {
        RuleContext {
            now: Some(self.now),
            next_result_change_at: Some(&self.recheck_at),
            ..RuleContext::default()
        }
    }

    /// Falls back to a case-insensitive match.
    pub(crate) fn find_node(&self, name: &str) -> Option<NodeIx> {
        self.node_by_name
            .get(name)
            .copied()
            .or_else(|| self.nodes.keys().find(|n| self.nodes[*n].name.eq_ignore_ascii_case(name)))
    }

    /// Nothing may start while fencing is enabled without a fence device.
    pub(crate) fn are_starts_disabled(&self) -> bool {
        self.is_fencing_enabled() && !self.has_fence_device
    }

    /// The counterpart of `rsc` in each instance of `clone`, including `rsc` itself.
    pub(crate) fn counterparts_in_instances(&self, clone: RscIx, rsc: RscIx) -> Vec<RscIx> {
        let base = self.rscs[rsc].base_id;
        self.rscs[clone]
            .children
            .iter()
            .filter_map(|i| {
                if self.rscs[*i].base_id == base {
                    return Some(*i);
                }
                self.rscs[*i].children.iter().copied().find(|m| self.rscs[*m].base_id == base)
            })
            .collect()
    }

    pub(crate) fn primitives_in(&self, rsc: RscIx) -> Vec<RscIx> {
        let mut found = Vec::new();
        self.collect_primitives(rsc, &mut found);
        found
    }
}
