//! Compares two plans for the same CIB, independently of scheduler internals.
//!
//! Three aspects are compared: the *actions* (resource, fencing and cluster actions with their
//! nodes, ignoring anonymous instance numbers), their *order* (the transitive closure, also through
//! pseudo actions), and the *final status* after all actions have succeeded.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use anyhow::{Context as _, Result};
use tierce_cib::xml::{Document, Element};

use crate::simulator::SimulationOutput;

/// Identifies an action across schedulers, whose numeric action IDs differ.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ActionKey {
    operation_key: String,
    node: String,
    /// Distinguishes actions with the same key and node, such as migrations to different targets.
    qualifier: String,
}

/// "Missing" items occur only in Pacemaker's plan, and "extra" items only in Tierce's.
#[derive(Clone, Debug, Default)]
pub(crate) struct PlanDiff {
    pub(crate) missing_actions: Vec<ActionKey>,
    pub(crate) extra_actions: Vec<ActionKey>,
    /// Each pair is (first, then).
    pub(crate) missing_orderings: Vec<(ActionKey, ActionKey)>,
    pub(crate) extra_orderings: Vec<(ActionKey, ActionKey)>,
    pub(crate) missing_status_lines: Vec<String>,
    pub(crate) extra_status_lines: Vec<String>,
    /// Whether Tierce's plan leaves a clone with several promoted instances, and with more of them
    /// than Pacemaker's plan.
    pub(crate) ends_with_extra_primary: bool,
}

/// Ordered by severity, most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DiffKind {
    Actions,
    Ordering,
    FinalStatus,
}

impl PlanDiff {
    /// Returns `None` if the plans agree.
    pub(crate) fn most_severe_kind(&self) -> Option<DiffKind> {
        if !self.missing_actions.is_empty() || !self.extra_actions.is_empty() {
            Some(DiffKind::Actions)
        } else if !self.missing_orderings.is_empty() || !self.extra_orderings.is_empty() {
            Some(DiffKind::Ordering)
        } else if !self.missing_status_lines.is_empty() || !self.extra_status_lines.is_empty() {
            Some(DiffKind::FinalStatus)
        } else {
            None
        }
    }

    pub(crate) fn has_same_final_status(&self) -> bool {
        self.missing_status_lines.is_empty() && self.extra_status_lines.is_empty()
    }

    /// Returns `true` if exclusivity or data is at risk: Tierce omits a fence, stop or demote, or
    /// an ordering after one, or it adds a start or promote.
    pub(crate) fn is_unsafe(&self) -> bool {
        self.missing_actions.iter().any(is_fence_stop_or_demote)
            || self
                .extra_actions
                .iter()
                .any(|a| matches_operation(a, "_start_0") || matches_operation(a, "_promote_0"))
            || self.missing_orderings.iter().any(|(a, _)| is_fence_stop_or_demote(a))
    }

    /// `key_part` is a substring of the operation key, such as `_stop_0`.
    pub(crate) fn is_action_missing(&self, key_part: &str) -> bool {
        self.missing_actions.iter().any(|a| matches_operation(a, key_part))
    }

    /// Returns `true` if Tierce's plan ends with an extra primary, or could have one briefly
    /// because a promote does not wait for a stop, demote or fence as it does in Pacemaker's plan.
    pub(crate) fn allows_second_primary(&self) -> bool {
        let early = |(a, b): &(ActionKey, ActionKey)| {
            is_fence_stop_or_demote(a) && matches_operation(b, "_promote_0")
        };
        self.ends_with_extra_primary || self.missing_orderings.iter().any(early)
    }

    pub(crate) fn format_lines(&self) -> Vec<String> {
        let mut out = Vec::new();
        let mut add = |mark: &str, lines: Vec<String>| {
            out.extend(lines.into_iter().map(|l| format!("{mark} {l}")));
        };
        add("only the peer:", self.missing_actions.iter().map(format_action).collect());
        add("only ours:", self.extra_actions.iter().map(format_action).collect());
        add(
            "ordered by the peer only:",
            self.missing_orderings.iter().map(format_ordering).collect(),
        );
        add("ordered by ours only:", self.extra_orderings.iter().map(format_ordering).collect());
        add("final, the peer:", self.missing_status_lines.clone());
        add("final, ours:", self.extra_status_lines.clone());
        out
    }
}

/// Returns whether the action's operation key contains `key_part`. Notifications never match,
/// although their keys contain the name of the operation that they announce.
fn matches_operation(action: &ActionKey, key_part: &str) -> bool {
    action.operation_key.contains(key_part) && !action.operation_key.contains("_notify_")
}

fn is_fence_stop_or_demote(action: &ActionKey) -> bool {
    ["stonith", "_stop_0", "_demote_0"].iter().any(|key_part| matches_operation(action, key_part))
}

pub(crate) fn compare_plans(peer: &SimulationOutput, ours: &SimulationOutput) -> Result<PlanDiff> {
    let expected = NormalizedPlan::parse(&peer.graph_xml).context("the peer's graph")?;
    let actual = NormalizedPlan::parse(&ours.graph_xml).context("our graph")?;
    let (missing, extra) = multiset_difference(&expected.action_counts, &actual.action_counts);
    let mut diff =
        PlanDiff { missing_actions: missing, extra_actions: extra, ..PlanDiff::default() };
    // Compare orderings only between actions that both plans contain.
    let in_both_plans = |(a, b): &&(ActionKey, ActionKey)| {
        [a, b].iter().all(|x| {
            expected.action_counts.contains_key(*x) && actual.action_counts.contains_key(*x)
        })
    };
    diff.missing_orderings =
        expected.orderings.difference(&actual.orderings).filter(in_both_plans).cloned().collect();
    diff.extra_orderings =
        actual.orderings.difference(&expected.orderings).filter(in_both_plans).cloned().collect();
    let lines = |a: &SimulationOutput| {
        count_occurrences(section_lines_with_parents(&a.stdout, "Revised Cluster Status:"))
    };
    (diff.missing_status_lines, diff.extra_status_lines) =
        multiset_difference(&lines(peer), &lines(ours));
    let (expected, actual) = (count_promoted(peer), count_promoted(ours));
    diff.ends_with_extra_primary =
        actual.iter().any(|(parent, n)| *n > 1 && n > expected.get(parent).unwrap_or(&0));
    Ok(diff)
}

/// Counts the promoted instances of each clone and bundle in the final status.
fn count_promoted(output: &SimulationOutput) -> BTreeMap<String, usize> {
    let mut out = BTreeMap::new();
    for line in section_lines_with_parents(&output.stdout, "Revised Cluster Status:") {
        let (parent, entry) = line.rsplit_once(" / ").unwrap_or_default();
        let promoted = match entry.strip_prefix("* Promoted: [") {
            Some(nodes) => nodes.trim_end_matches(']').split_whitespace().count(),
            None => usize::from(entry.split(' ').any(|w| w == "Promoted")),
        };
        *out.entry(parent.to_owned()).or_default() += promoted;
    }
    out
}

fn format_action(ActionKey { operation_key, node, qualifier }: &ActionKey) -> String {
    format!("{operation_key} {node} {qualifier}").trim().to_owned()
}

fn format_ordering((first, then): &(ActionKey, ActionKey)) -> String {
    format!("{} before {}", format_action(first), format_action(then))
}

/// Renders actions, orderings and final status in the format of the `.seen` files, in which
/// Pacemaker's plans are recorded.
pub(crate) fn format_plan(output: &SimulationOutput) -> Result<Vec<String>> {
    let plan = NormalizedPlan::parse(&output.graph_xml)?;
    let mut out = Vec::new();
    for (action, times) in &plan.action_counts {
        out.extend(vec![format!("does {}", format_action(action)); *times]);
    }
    out.extend(plan.orderings.iter().map(format_ordering));
    out.extend(
        section_lines_with_parents(&output.stdout, "Revised Cluster Status:")
            .iter()
            .map(|l| format!("then{l}")),
    );
    Ok(out)
}

fn count_occurrences<T: Ord>(items: impl IntoIterator<Item = T>) -> BTreeMap<T, usize> {
    let mut out = BTreeMap::new();
    for item in items {
        *out.entry(item).or_insert(0) += 1;
    }
    out
}

/// Returns `(a - b, b - a)`, with each item repeated according to its surplus.
fn multiset_difference<T: Ord + Clone>(
    a: &BTreeMap<T, usize>,
    b: &BTreeMap<T, usize>,
) -> (Vec<T>, Vec<T>) {
    let surplus = |a: &BTreeMap<T, usize>, b: &BTreeMap<T, usize>| {
        let repeat_surplus = |(item, n): (&T, &usize)| {
            let n = n.saturating_sub(*b.get(item).unwrap_or(&0));
            vec![item.clone(); n]
        };
        a.iter().flat_map(repeat_surplus).collect()
    };
    (surplus(a, b), surplus(b, a))
}

/// Returns the lines after `title` as `parent / line`, so that equal lines under different parents
/// stay distinct.
fn section_lines_with_parents(text: &str, title: &str) -> Vec<String> {
    let mut ancestors: Vec<(usize, String)> = Vec::new();
    let mut out = Vec::new();
    for line in text.lines().skip_while(|l| *l != title).skip(1) {
        if line.trim().is_empty() {
            continue;
        }
        let depth = line.len() - line.trim_start().len();
        let normalized: Vec<&str> = line.split_whitespace().collect();
        let normalized = normalized.join(" ");
        ancestors.retain(|(ancestor_depth, _)| *ancestor_depth < depth);
        let parent = ancestors.last().map_or("", |(_, l)| l.as_str());
        out.push(format!("{parent} / {normalized}"));
        ancestors.push((depth, normalized));
    }
    out
}

struct NormalizedPlan {
    action_counts: BTreeMap<ActionKey, usize>,
    orderings: BTreeSet<(ActionKey, ActionKey)>,
}

impl NormalizedPlan {
    fn parse(text: &str) -> Result<Self> {
        let document = Document::parse(text.to_owned())?;
        let mut nodes: Vec<TransitionGraphStep> = Vec::new();
        let mut index: HashMap<String, usize> = HashMap::new();
        for synapse in document.root().children_named("synapse") {
            let action = synapse.child("action_set").and_then(|s| s.children().next());
            let action = action.context("a synapse without an action")?;
            let id = action.id().context("an action without an id")?;
            index.insert(id.to_owned(), nodes.len());
            let before: Vec<String> = synapse
                .child("inputs")
                .into_iter()
                .flat_map(Element::children)
                .filter_map(|t| t.children().next().and_then(Element::id))
                .map(str::to_owned)
                .collect();
            nodes.push(TransitionGraphStep {
                action: parse_action_key(action),
                is_real_action: is_real_action(action),
                predecessor_ids: before,
            });
        }
        let inputs: Vec<Vec<usize>> = nodes
            .iter()
            .map(|s| s.predecessor_ids.iter().filter_map(|id| index.get(id).copied()).collect())
            .collect();
        let predecessors = transitive_closure(&inputs);
        let mut order = BTreeSet::new();
        for (n, step) in nodes.iter().enumerate().filter(|(_, s)| s.is_real_action) {
            for m in predecessors[n].iter().filter(|m| nodes[**m].is_real_action) {
                order.insert((nodes[*m].action.clone(), step.action.clone()));
            }
        }
        let action_counts =
            count_occurrences(nodes.into_iter().filter(|s| s.is_real_action).map(|s| s.action));
        Ok(Self { action_counts, orderings: order })
    }
}

struct TransitionGraphStep {
    action: ActionKey,
    is_real_action: bool,
    predecessor_ids: Vec<String>,
}

/// Returns all direct and indirect predecessors of each step. The graph may contain cycles.
fn transitive_closure(inputs: &[Vec<usize>]) -> Vec<BTreeSet<usize>> {
    let mut predecessors = vec![BTreeSet::new(); inputs.len()];
    for (n, earlier) in predecessors.iter_mut().enumerate() {
        let mut pending = inputs[n].clone();
        while let Some(m) = pending.pop() {
            if earlier.insert(m) {
                pending.extend(&inputs[m]);
            }
        }
    }
    predecessors
}

/// Returns `false` for pseudo actions, which only structure the graph. A `stonith` pseudo action
/// counts as real, because it stands for the fencing of a node.
fn is_real_action(action: Element<'_>) -> bool {
    action.name() != "pseudo_event" || action.attr("operation") == Some("stonith")
}

fn parse_action_key(action: Element<'_>) -> ActionKey {
    let attributes = action.child("attributes");
    let get = |name: &str| attributes.and_then(|a| a.attr(name)).unwrap_or_default();
    let mut key = action.attr("operation_key").unwrap_or_default().to_owned();
    let anonymous = get("CRM_meta_globally_unique") != "true"
        && attributes.is_some_and(|a| a.attr("CRM_meta_clone").is_some());
    if anonymous {
        key = strip_instance_number(&key);
    }
    let qualifier = match action.attr("operation").unwrap_or_default() {
        "notify" | "notified" => {
            format!("{} {}", get("CRM_meta_notify_type"), get("CRM_meta_notify_operation"))
        }
        "migrate_to" | "migrate_from" => {
            format!("{} -> {}", get("CRM_meta_migrate_source"), get("CRM_meta_migrate_target"))
        }
        "monitor" => format!("expects {}", get("CRM_meta_op_target_rc")),
        "cancel" => get("CRM_meta_interval").to_owned(),
        _ => String::new(),
    };
    let node = action.attr("on_node").unwrap_or_default().to_owned();
    ActionKey { operation_key: key, node, qualifier }
}

/// For example, `rsc:3_start_0` becomes `rsc_start_0`.
fn strip_instance_number(key: &str) -> String {
    let mut out = String::new();
    let mut rest = key;
    while let Some((before, after)) = rest.split_once(':') {
        out.push_str(before);
        let digits = after.len() - after.trim_start_matches(|c: char| c.is_ascii_digit()).len();
        rest = &after[digits..];
        if digits == 0 || !(rest.is_empty() || rest.starts_with('_')) {
            out.push(':');
            rest = after;
        }
    }
    out + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stop_start_plan_with_triggers(triggers: &str) -> SimulationOutput {
        let graph = format!(
            r#"<transition_graph>
<synapse id="0"><action_set><rsc_op id="1" operation="stop" operation_key="a:0_stop_0" on_node="n1">
<attributes CRM_meta_clone="0" CRM_meta_globally_unique="false"/></rsc_op></action_set><inputs/>
</synapse>
<synapse id="1"><action_set><pseudo_event id="2" operation="stopped" operation_key="c_stopped_0"/>
</action_set><inputs><trigger><rsc_op id="1"/></trigger></inputs></synapse>
<synapse id="2"><action_set><rsc_op id="3" operation="start" operation_key="a:1_start_0"
  on_node="n2"><attributes CRM_meta_clone="1"/></rsc_op></action_set><inputs>{triggers}</inputs>
</synapse>
</transition_graph>"#
        );
        let text = "Revised Cluster Status:\n  * Online: [ n1 ]\n".to_owned();
        SimulationOutput { graph_xml: graph, stdout: text, resulting_cib: String::new() }
    }

    #[test]
    fn ordering_through_pseudo_action_equals_direct_ordering() {
        let direct = stop_start_plan_with_triggers(r#"<trigger><rsc_op id="1"/></trigger>"#);
        let through = stop_start_plan_with_triggers(r#"<trigger><pseudo_event id="2"/></trigger>"#);
        let none = stop_start_plan_with_triggers("");
        assert_eq!(compare_plans(&direct, &through).unwrap().most_severe_kind(), None);
        let diff = compare_plans(&direct, &none).unwrap();
        assert_eq!(
            (diff.most_severe_kind(), diff.is_unsafe()),
            (Some(DiffKind::Ordering), true),
            "{:?}",
            diff.format_lines()
        );
        let diff = compare_plans(&none, &direct).unwrap();
        assert_eq!((diff.most_severe_kind(), diff.is_unsafe()), (Some(DiffKind::Ordering), false));
    }

    #[test]
    fn strip_instance_number_removes_only_numeric_suffixes() {
        assert_eq!(strip_instance_number("a:12_start_0"), "a_start_0");
        assert_eq!(strip_instance_number("a:12"), "a");
        assert_eq!(strip_instance_number("a:b_start_0"), "a:b_start_0");
        assert_eq!(strip_instance_number("a_start_0"), "a_start_0");
    }

    #[test]
    fn section_lines_are_prefixed_with_their_parent() {
        let text = "x\nRevised Cluster Status:\n  * Group: g:\n    * a  Started\n  * b\n";
        let lines = section_lines_with_parents(text, "Revised Cluster Status:");
        assert_eq!(lines, [" / * Group: g:", "* Group: g: / * a Started", " / * b"]);
    }
}
