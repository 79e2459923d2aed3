//! The transition summary: one line per fenced node, then one per changed resource.

use std::fmt::{self, Write as _};

use tierce_cib::values;

use crate::action::{NO_NODE_REASON, Task};
use crate::actions::Transition;
use crate::arena::{ActIx, NodeIx, RscIx};
use crate::model::{ResourceKind, Role};
use crate::plan::Plan;

/// The kind of a change. It is displayed as `crm_simulate` prints it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeKind {
    /// Holds the fencing action, such as `reboot` or `off`.
    Fence(String),
    Unfence,
    Start,
    Stop,
    Move,
    Migrate,
    Recover,
    Restart,
    Reload,
    Promote,
    Repromote,
    Demote,
}

impl ChangeKind {
    /// Returns the verb alone: `Fence` where `Display` writes `Fence (reboot)`.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Fence(_) | Self::Unfence => "Fence",
            Self::Start => "Start",
            Self::Stop => "Stop",
            Self::Move => "Move",
            Self::Migrate => "Migrate",
            Self::Recover => "Recover",
            Self::Restart => "Restart",
            Self::Reload => "Reload",
            Self::Promote => "Promote",
            Self::Repromote => "Re-promote",
            Self::Demote => "Demote",
        }
    }
}

impl fmt::Display for ChangeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fence(action) => f.pad(&format!("Fence ({action})")),
            Self::Unfence => f.pad("Fence (on)"),
            other => f.pad(other.as_str()),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedChange {
    pub kind: ChangeKind,
    /// The resource, or the node that is fenced.
    pub resource_or_node: String,
    /// The old role or node, followed by an arrow, such as `n1 -> `. For a fenced guest, names its
    /// container. May be empty.
    pub from_label: String,
    /// The new role and node. For a stop, the current ones.
    pub to_label: String,
    pub current_node: Option<String>,
    /// Empty if no reason was recorded.
    pub reason: String,
}

type SummaryRow = PlannedChange;

fn fencing_changes(plan: &Plan<'_>) -> Vec<PlannedChange> {
    let transition = &plan.transition;
    let mut changes = Vec::new();
    let fences = transition
        .nodes
        .keys()
        .map(|n| transition.fence_actions.get(n.0 as usize).copied().flatten());
    let unfences = transition.nodes.keys().map(|n| transition.unfence_actions.get(&n).copied());
    for ix in fences.chain(unfences).flatten().filter(|ix| transition.is_in_graph(*ix)) {
        let a = &transition.actions[ix];
        let Some(node) = a.node else { continue };
        let op = a.meta.iter().find(|(k, _)| k == "stonith_action").map_or("reboot", |(_, v)| v);
        let container =
            transition.nodes[node].connection.and_then(|x| transition.rscs[x].container);
        changes.push(PlannedChange {
            kind: if op == "on" { ChangeKind::Unfence } else { ChangeKind::Fence(op.to_owned()) },
            current_node: None,
            resource_or_node: transition.nodes[node].name.to_string(),
            from_label: container
                .map_or(String::new(), |x| format!("resource: {}", transition.rscs[x].id)),
            to_label: String::new(),
            reason: a.reason.as_deref().unwrap_or("node is unclean").to_owned(),
        });
    }
    changes
}

/// Selects the reason text for a resource that no node can run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReasonStyle {
    /// "node availability", as in `crm_simulate`.
    Pacemaker,
    /// Names the missing ticket, if that is the cause.
    Tierce,
}

fn resource_changes(plan: &Plan<'_>, reason_style: ReasonStyle) -> Vec<PlannedChange> {
    let mut rows = Vec::new();
    for rsc in &plan.transition.placement.assignment_order {
        collect_rows(&plan.transition, *rsc, reason_style, &mut rows);
    }
    rows
}

/// Fencing comes first, then resources in assignment order.
pub(crate) fn planned_changes(plan: &Plan<'_>) -> Vec<PlannedChange> {
    let mut changes = fencing_changes(plan);
    changes.extend(resource_changes(plan, ReasonStyle::Tierce));
    changes
}

/// Renders the `Transition Summary` section of `crm_simulate`.
pub(crate) fn render_transition_summary(plan: &Plan<'_>) -> String {
    let mut out = String::from("\nTransition Summary:\n");
    for fence in fencing_changes(plan) {
        let _ = write!(out, "  * {} {}", fence.kind, fence.resource_or_node);
        if !fence.from_label.is_empty() {
            let _ = write!(out, " ({})", fence.from_label);
        }
        let _ = writeln!(out, " '{}'", fence.reason);
    }
    let rows = resource_changes(plan, ReasonStyle::Pacemaker);
    let name_width = rows.iter().map(|r| r.resource_or_node.len()).max().unwrap_or(0).max(5);
    let width = rows.iter().map(|r| r.to_label.len() + r.from_label.len()).max().unwrap_or(0);
    for row in rows {
        let location = format!("{}{}", row.from_label, row.to_label);
        let _ = write!(
            out,
            "  * {:<10} {:<name_width$}   ( {location:>width$} )",
            row.kind, row.resource_or_node
        );
        if !row.reason.is_empty() {
            let _ = write!(out, "  {}", row.reason);
        }
        out.push('\n');
    }
    out
}

fn collect_rows(
    transition: &Transition<'_>,
    rsc: RscIx,
    reason_style: ReasonStyle,
    rows: &mut Vec<SummaryRow>,
) {
    let r = &transition.rscs[rsc];
    if r.kind == ResourceKind::Primitive {
        rows.extend(summarize_primitive(transition, rsc, reason_style));
        return;
    }
    for replica in &r.replicas {
        let parts =
            [replica.ip, Some(replica.container), replica.connection, replica.inner_instance];
        for part in parts.into_iter().flatten() {
            collect_rows(transition, part, reason_style, rows);
        }
    }
    if r.kind != ResourceKind::Bundle {
        for child in &r.children {
            collect_rows(transition, *child, reason_style, rows);
        }
    }
}

fn find_required_action(transition: &Transition<'_>, rsc: RscIx, task: Task) -> Option<ActIx> {
    transition.find_actions(rsc, task, 0).into_iter().find(|a| !transition.actions[*a].optional)
}

fn summarize_primitive(
    transition: &Transition<'_>,
    rsc: RscIx,
    reason_style: ReasonStyle,
) -> Option<SummaryRow> {
    let (role, next_role) = (transition.rscs[rsc].role, transition.placement[rsc].next_role);
    if !transition.status[rsc].managed && next_role == role {
        return None;
    }
    let summarizer = ResourceSummarizer {
        transition,
        rsc,
        reason_style,
        current_role: role,
        next_role,
        current_node: transition.placement_view().current_node(rsc),
        next_node: transition.placement[rsc].assigned_node.filter(|_| next_role.is_active()),
    };
    summarizer.summarize()
}

/// Condenses the actions of one primitive into at most one summary row.
struct ResourceSummarizer<'t, 'a> {
    transition: &'t Transition<'a>,
    rsc: RscIx,
    reason_style: ReasonStyle,
    current_role: Role,
    next_role: Role,
    current_node: Option<NodeIx>,
    /// `None` if the resource will not be active.
    next_node: Option<NodeIx>,
}

impl ResourceSummarizer<'_, '_> {
    fn summarize(&self) -> Option<SummaryRow> {
        let stop = self.required_action(Task::Stop);
        if !self.current_role.is_active() && self.next_node.is_some() {
            return self.start_row();
        }
        if self.current_role.is_active() && self.next_node.is_none() {
            let reason = self.format_action_reason(Some(stop?));
            let reason = if reason.is_empty() { self.format_cause(NO_NODE_REASON) } else { reason };
            return Some(self.stop_row(reason));
        }
        if self.current_node.zip(self.next_node).is_some_and(|(from, to)| from != to) {
            return Some(self.move_row());
        }
        if let Some(stop) = stop {
            return Some(self.restart_row(stop));
        }
        if let Some(reload) = self.runnable_action(Task::Reload) {
            let to = self.format_role_and_node(self.current_role, self.next_node);
            let reason = self.format_action_reason(Some(reload));
            return Some(self.build_row(ChangeKind::Reload, String::new(), to, reason));
        }
        self.role_change_row()
    }

    fn start_row(&self) -> Option<SummaryRow> {
        let reason = self.format_action_reason(Some(self.required_action(Task::Start)?));
        let node = self.format_node(self.next_node);
        Some(if self.next_role == Role::Promoted {
            self.build_row(
                ChangeKind::Promote,
                "Stopped -> ".into(),
                format!("Promoted {node}"),
                reason,
            )
        } else {
            self.build_row(ChangeKind::Start, String::new(), node, reason)
        })
    }

    fn stop_row(&self, reason: String) -> SummaryRow {
        let location = self.format_role_and_node(self.current_role, self.current_node);
        self.build_row(ChangeKind::Stop, String::new(), location, reason)
    }

    /// A move whose start is blocked is reported as a stop.
    fn move_row(&self) -> SummaryRow {
        let start = self.required_action(Task::Start);
        if self.is_blocked(start) {
            let reason = self
                .recorded_cause(start)
                .map_or_else(|| "blocked".to_owned(), |cause| self.format_cause(cause));
            return self.stop_row(reason);
        }
        let kind = if self.runnable_action(Task::MigrateFrom).is_some() {
            ChangeKind::Migrate
        } else if self.transition.status[self.rsc].failed {
            ChangeKind::Recover
        } else {
            ChangeKind::Move
        };
        let from =
            format!("{} -> ", self.format_role_and_node(self.current_role, self.current_node));
        let to = if self.current_role == self.next_role {
            self.format_node(self.next_node)
        } else {
            self.format_role_and_node(self.next_role, self.next_node)
        };
        self.build_row(kind, from, to, self.format_action_reason(start))
    }

    /// A restart whose start is missing or blocked is reported as a stop.
    fn restart_row(&self, stop: ActIx) -> SummaryRow {
        let transition = self.transition;
        let start = self.required_action(Task::Start);
        if start.is_none() || self.is_blocked(start) || self.next_node.is_none() {
            let start = start.or_else(|| {
                let starts = transition.find_actions(self.rsc, Task::Start, 0);
                starts.into_iter().find(|ix| self.is_blocked(Some(*ix)))
            });
            let cause = self.recorded_cause(start);
            let mut reason = cause.map_or_else(String::new, |cause| self.format_cause(cause));
            if self.is_blocked(Some(stop)) {
                reason.push_str(" (blocked)");
            }
            return self.stop_row(reason);
        }
        let failed = transition.status[self.rsc].failed;
        let kind = if failed { ChangeKind::Recover } else { ChangeKind::Restart };
        let from = if self.current_role == self.next_role
            || !transition.is_in_promotable_clone(self.rsc)
        {
            String::new()
        } else {
            format!("{}-> ", self.role_prefix(self.current_role))
        };
        let reason = if failed {
            String::new()
        } else if let Some(cause) = transition.restart_or_reload[self.rsc].restart_reason {
            if cause.is_empty() { String::new() } else { self.format_cause(cause) }
        } else {
            self.format_action_reason(start)
        };
        self.build_row(
            kind,
            from,
            self.format_role_and_node(self.next_role, self.next_node),
            reason,
        )
    }

    fn role_change_row(&self) -> Option<SummaryRow> {
        let promote = self.required_action(Task::Promote);
        let demote =
            self.required_action(Task::Demote).filter(|_| self.current_role == Role::Promoted);
        if promote.is_none() && demote.is_none() {
            return None;
        }
        let to = self.format_role_and_node(self.next_role, self.next_node);
        if demote.is_some() && promote.is_some() {
            return Some(self.build_row(ChangeKind::Repromote, String::new(), to, String::new()));
        }
        let from = format!("{}-> ", self.role_prefix(self.current_role));
        if demote.is_some() && self.next_role != Role::Promoted {
            let reason = match (self.recorded_cause(demote), self.is_blocked(demote)) {
                (Some(NO_NODE_REASON), true) => " (blocked)".to_owned(),
                (Some(NO_NODE_REASON), false) => String::new(),
                _ => self.format_action_reason(demote),
            };
            return Some(self.build_row(ChangeKind::Demote, from, to, reason));
        }
        (promote.is_some() && self.next_role == Role::Promoted).then(|| {
            self.build_row(ChangeKind::Promote, from, to, self.format_action_reason(promote))
        })
    }

    fn build_row(&self, kind: ChangeKind, from: String, to: String, reason: String) -> SummaryRow {
        let subject = self.transition.rscs[self.rsc].id.clone();
        let node = self.current_node.map(|node| self.transition.nodes[node].name.to_string());
        SummaryRow {
            kind,
            resource_or_node: subject,
            from_label: from,
            to_label: to,
            current_node: node,
            reason,
        }
    }

    fn required_action(&self, task: Task) -> Option<ActIx> {
        find_required_action(self.transition, self.rsc, task)
    }

    fn runnable_action(&self, task: Task) -> Option<ActIx> {
        self.required_action(task).filter(|ix| self.transition.actions[*ix].runnable)
    }

    fn is_blocked(&self, action: Option<ActIx>) -> bool {
        action.is_some_and(|ix| !self.transition.actions[ix].runnable)
    }

    fn recorded_cause(&self, action: Option<ActIx>) -> Option<&str> {
        self.transition.actions[action?].reason.as_deref()
    }

    fn format_action_reason(&self, action: Option<ActIx>) -> String {
        match (self.recorded_cause(action), self.is_blocked(action)) {
            (Some(cause), true) => format!("{} (blocked)", self.format_cause(cause)),
            (Some(cause), false) => self.format_cause(cause),
            (None, true) => "blocked".to_owned(),
            (None, false) => String::new(),
        }
    }

    fn format_cause(&self, cause: &str) -> String {
        let name_ticket = self.reason_style == ReasonStyle::Tierce && cause == NO_NODE_REASON;
        match name_ticket.then(|| self.transition.find_ticket_ban(self.rsc)).flatten() {
            Some(ticket) => format!("due to {ticket}"),
            None => format!("due to {cause}"),
        }
    }

    fn format_role_and_node(&self, role: Role, node: Option<NodeIx>) -> String {
        format!("{}{}", self.role_prefix(role), self.format_node(node))
    }

    fn format_node(&self, node: Option<NodeIx>) -> String {
        node.map_or(String::new(), |node| self.transition.nodes[node].name.to_string())
    }

    /// Includes a trailing space. Empty unless the resource is promotable.
    fn role_prefix(&self, role: Role) -> String {
        if !self.transition.is_in_promotable_clone(self.rsc) {
            String::new()
        } else if role == Role::Started {
            "Unpromoted ".to_owned()
        } else {
            format!("{} ", role.as_str())
        }
    }
}

impl Transition<'_> {
    /// Uses the format of `crm_simulate --show-scores`.
    pub(crate) fn format_scores(&self) -> String {
        let mut out = String::new();
        for rsc in self.rscs.keys() {
            let r = &self.rscs[rsc];
            if self.status[rsc].removed {
                continue;
            }
            let stage = match r.kind {
                ResourceKind::Primitive => "pcmk__primitive_assign",
                ResourceKind::Group => "pcmk__group_assign",
                _ => "pcmk__clone_assign",
            };
            for node in self.nodes.keys() {
                let entry = self.placement[rsc].scores[node.0 as usize];
                if entry.is_allowed {
                    let score = values::format_score(entry.score);
                    let _ = writeln!(
                        out,
                        "{stage}: {} allocation score on {}: {score}",
                        r.id, self.nodes[node].name
                    );
                }
            }
        }
        for rsc in self.rscs.keys() {
            let r = &self.rscs[rsc];
            if r.kind == ResourceKind::Clone && r.promotable {
                for instance in &r.children {
                    let i = &self.rscs[*instance];
                    let node_name = self.placement[*instance]
                        .assigned_node
                        .map_or("none", |n| self.nodes[n].name.as_ref());
                    let score = values::format_score(self.placement[*instance].promotion_score);
                    let _ = writeln!(out, "{} promotion score on {node_name}: {score}", i.id);
                }
            }
        }
        out
    }
}
