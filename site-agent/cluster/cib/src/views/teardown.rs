//! The resources that stop when a ticket is lost, and the worst-case time for that.
//!
//! The loss affects the resources that the ticket constrains and all their dependents (see
//! `ticket_dependencies`). Each is demoted, stopped or both, in reverse start order. Unordered
//! resources stop in parallel, so the total time is that of the critical path.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::constraints::{
    ConstraintOperands, ConstraintSpec, ResourceRef, ResourceSet, parse_constraints, tag_members,
};
use super::resources::{Resource, ResourceKind, top_level_resources};
use super::ticket_deps::{TicketLossEffect, ticket_dependencies};
use crate::ids::IdIndex;
use crate::nvset::NvPairs;
use crate::rules::{RuleAgent, RuleContext, RuleOperation};
use crate::values::{parse_bool, parse_duration_ms};
use crate::xml::{Document, Element};

/// Pacemaker uses this when an operation's timeout is unset or 0.
pub const DEFAULT_OPERATION_TIMEOUT: Duration = Duration::from_secs(20);
/// The default start and stop timeout on Tierce nodes for system services and contained resources.
/// Such a resource is killed when the timeout expires. The value exceeds systemd's default of 90 s,
/// so that a service gets at least the time that systemd would give it.
pub const DEFAULT_SERVICE_TIMEOUT: Duration = Duration::from_secs(100);
/// The prefix of the node attributes `tierce-timeout-start-<id>` and `tierce-timeout-stop-<id>`.
/// Their value, in milliseconds, replaces `DEFAULT_SERVICE_TIMEOUT` for a resource whose systemd
/// unit has a longer timeout.
/// A node also publishes the extended limit of a promotion that has timed out.
pub const TIMEOUT_NODE_ATTRIBUTE_PREFIX: &str = "tierce-timeout-";

/// Returns whether a resource's start and stop timeouts default to `DEFAULT_SERVICE_TIMEOUT`.
/// `contained` is the value of the resource's `tierce-contained` meta-attribute.
pub fn defaults_to_service_timeout(class: &str, contained: Option<bool>) -> bool {
    matches!(class, "systemd" | "service" | "lsb") || contained == Some(true)
}

/// The effect of losing one ticket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TicketTeardown<'a> {
    /// Ids of the affected top-level resources, in document order.
    pub top_level_ids: Vec<&'a str>,
    /// The total time of the slowest chain of stops and demotions that must run one after another.
    pub max_duration: Duration,
    /// The orderings form a cycle, so `max_duration` falls back to the sum of all steps.
    pub has_ordering_cycle: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum TeardownAction {
    Demote,
    Stop,
}

/// A resource id and an action on that resource. The graph stores only steps of primitives and
/// bundles; `expand_to_leaf_steps` converts a step of a group, clone, template or tag into those.
type TeardownStep<'a> = (&'a str, TeardownAction);

/// Returns each ticket's teardown, assuming that every operation takes its full timeout.
pub fn ticket_teardowns(doc: &Document) -> BTreeMap<&str, TicketTeardown<'_>> {
    ticket_teardowns_with_step_times(doc, |_, _, timeout| {
        timeout.unwrap_or(DEFAULT_OPERATION_TIMEOUT)
    })
}

/// Like [`ticket_teardowns`], but `step_time` gives the time of each stop or demotion. Its
/// arguments are the ticket, the id of the resource, and the configured timeout.
pub fn ticket_teardowns_with_step_times<'a>(
    doc: &'a Document,
    step_time: impl Fn(&str, &str, Option<Duration>) -> Duration,
) -> BTreeMap<&'a str, TicketTeardown<'a>> {
    let ids = IdIndex::new(doc);
    let top_level = top_level_resources(doc, &ids);
    let mut graph = TeardownGraph::new(doc, &ids, &top_level);
    for constraint in parse_constraints(doc, &ids) {
        if let ConstraintSpec::Order { operands, .. } = &constraint.spec {
            let symmetrical =
                constraint.element.attr("symmetrical").and_then(parse_bool) != Some(false);
            graph.add_ordering(operands, symmetrical);
        }
    }
    let mut steps: BTreeMap<&'a str, (BTreeSet<&'a str>, BTreeSet<TeardownStep<'a>>)> =
        BTreeMap::new();
    for (id, dependencies) in ticket_dependencies(doc) {
        for (ticket, effect) in dependencies.loss_effect_by_ticket {
            let (names, steps) = steps.entry(ticket).or_default();
            names.insert(dependencies.top_level_id);
            // A resource with the loss policy `freeze` counts as a full stop. The cluster leaves it
            // running, but it must still stop before another site may take the ticket.
            let actions = if effect == TicketLossEffect::Demote {
                &[TeardownAction::Demote][..]
            } else {
                &[TeardownAction::Demote, TeardownAction::Stop]
            };
            steps.extend(
                actions
                    .iter()
                    .map(|action| (id, *action))
                    .filter(|s| graph.configured_timeouts.contains_key(s)),
            );
        }
    }
    let teardown =
        |ticket: &str, (names, steps): (BTreeSet<&'a str>, BTreeSet<TeardownStep<'a>>)| {
            let resources =
                top_level.iter().map(Resource::id).filter(|id| names.contains(id)).collect();
            let time = |step: &TeardownStep<'a>| {
                step_time(ticket, step.0, graph.configured_timeouts[step])
            };
            let longest = graph.critical_path_duration(&steps, time);
            let sum = || steps.iter().map(time).sum();
            TicketTeardown {
                top_level_ids: resources,
                max_duration: longest.unwrap_or_else(sum),
                has_ordering_cycle: longest.is_none(),
            }
        };
    steps.into_iter().map(|(ticket, found)| (ticket, teardown(ticket, found))).collect()
}

/// Omits the resources that have no stop timeout in the configuration.
pub(super) fn configured_stop_timeouts(doc: &Document) -> BTreeMap<&str, Duration> {
    let ids = IdIndex::new(doc);
    let graph = TeardownGraph::new(doc, &ids, &top_level_resources(doc, &ids));
    let steps = graph.configured_timeouts.into_iter();
    let stops = steps.filter(|((_, action), _)| *action == TeardownAction::Stop);
    stops.filter_map(|((id, _), timeout)| Some((id, timeout?))).collect()
}

struct TeardownGraph<'i, 'a> {
    doc: &'a Document,
    ids: &'i IdIndex<'a>,
    /// Maps a resource's id to the primitives and bundles in it, and a template's id to the
    /// primitives that use it. A primitive or bundle is in its own list.
    leaf_resources_by_id: BTreeMap<&'a str, Vec<&'a str>>,
    /// Has an entry for every possible step. `None` means that no timeout is configured.
    configured_timeouts: BTreeMap<TeardownStep<'a>, Option<Duration>>,
    successors: BTreeMap<TeardownStep<'a>, BTreeSet<TeardownStep<'a>>>,
}

impl<'i, 'a> TeardownGraph<'i, 'a> {
    fn new(doc: &'a Document, ids: &'i IdIndex<'a>, top_level: &[Resource<'a>]) -> Self {
        let mut graph = Self {
            doc,
            ids,
            leaf_resources_by_id: BTreeMap::new(),
            configured_timeouts: BTreeMap::new(),
            successors: BTreeMap::new(),
        };
        for top in top_level {
            graph.add_resource(*top, false, &mut Vec::new());
        }
        graph
    }

    fn add_resource(
        &mut self,
        resource: Resource<'a>,
        promotable: bool,
        ancestors: &mut Vec<&'a str>,
    ) {
        let id = resource.id();
        ancestors.push(id);
        if matches!(resource.kind, ResourceKind::Primitive | ResourceKind::Bundle) {
            let template = resource.template.and_then(Element::id);
            for owner in ancestors.iter().copied().chain(template) {
                self.leaf_resources_by_id.entry(owner).or_default().push(id);
            }
            self.configured_timeouts
                .insert((id, TeardownAction::Stop), self.configured_timeout(&resource, "stop"));
        }
        if promotable && resource.kind == ResourceKind::Primitive {
            self.configured_timeouts
                .insert((id, TeardownAction::Demote), self.configured_timeout(&resource, "demote"));
        }
        let container = resource.element.children().find(|part| {
            ["promoted-max", "masters"].iter().any(|name| part.attr(name).is_some_and(|n| n != "0"))
        });
        let promotable = promotable
            || resource.kind == ResourceKind::Clone && resource.is_promotable()
            || resource.kind == ResourceKind::Bundle && container.is_some();
        let members = resource.children(self.ids);
        for member in &members {
            self.add_resource(*member, promotable, ancestors);
        }
        match resource.kind {
            ResourceKind::Group => {
                for pair in members.windows(2) {
                    for action in [TeardownAction::Demote, TeardownAction::Stop] {
                        self.add_edges((pair[1].id(), action), (pair[0].id(), action));
                    }
                }
            }
            // All instances are demoted before any of them stops.
            ResourceKind::Clone | ResourceKind::Bundle => {
                self.add_edges((id, TeardownAction::Demote), (id, TeardownAction::Stop));
            }
            ResourceKind::Primitive => {}
        }
        if resource.kind == ResourceKind::Bundle {
            for member in &members {
                self.successors
                    .entry((member.id(), TeardownAction::Stop))
                    .or_default()
                    .insert((id, TeardownAction::Stop));
            }
        }
        ancestors.pop();
    }

    /// Returns the timeout of the operation `name`, from the resource's `<op>`, its template's, or
    /// `op_defaults`. A `timeout` XML attribute overrides the meta-attribute. Returns `None` if the
    /// timeout is unset or 0.
    fn configured_timeout(&self, resource: &Resource<'a>, name: &'static str) -> Option<Duration> {
        let agent = RuleAgent {
            class: resource.attr("class").unwrap_or_default(),
            provider: resource.attr("provider"),
            agent_type: resource.attr("type").unwrap_or_default(),
        };
        let operation = Some(RuleOperation { name, interval_ms: 0 });
        let context = RuleContext { agent: Some(agent), operation, ..RuleContext::default() };
        let timeout_of = |element: Element<'a>| {
            let pairs = NvPairs::from_element(element, "meta_attributes", self.ids, &context);
            element.attr("timeout").or(pairs.get("timeout")).and_then(parse_duration_ms)
        };
        let op = resource.operations().into_iter().find(|op| op.attr("name") == Some(name));
        let defaults =
            || self.doc.root().child("configuration").and_then(|c| c.child("op_defaults"));
        let timeout_ms = op.and_then(timeout_of).or_else(|| defaults().and_then(timeout_of));
        timeout_ms.filter(|ms| *ms > 0).map(Duration::from_millis)
    }

    /// Expands a step on a group, clone, template or tag into the steps on its primitives and
    /// bundles.
    fn expand_to_leaf_steps(&self, (id, action): TeardownStep<'a>) -> Vec<TeardownStep<'a>> {
        let named = tag_members(id, self.ids).unwrap_or_else(|| vec![id]);
        let within = named.into_iter().filter_map(|id| self.leaf_resources_by_id.get(id)).flatten();
        within
            .map(|id| (*id, action))
            .filter(|step| self.configured_timeouts.contains_key(step))
            .collect()
    }

    fn add_edges(&mut self, first: TeardownStep<'a>, then: TeardownStep<'a>) {
        let then = self.expand_to_leaf_steps(then);
        for first in self.expand_to_leaf_steps(first) {
            let others = then.iter().filter(|then| **then != first);
            self.successors.entry(first).or_default().extend(others);
        }
    }

    fn add_ordering(&mut self, operands: &ConstraintOperands<'a>, symmetrical: bool) {
        let members_of = |set: &ResourceSet<'a>| {
            let role = set.element.attr("action");
            set.member_ids
                .iter()
                .map(|id| ResourceRef { id, role_or_action: role })
                .collect::<Vec<_>>()
        };
        match operands {
            ConstraintOperands::Pair(first, then) => {
                let then = ResourceRef {
                    id: then.id,
                    role_or_action: then.role_or_action.or(first.role_or_action),
                };
                self.add_ordered_pair(*first, then, symmetrical);
            }
            ConstraintOperands::Sets(sets) => {
                for sequential in sets
                    .iter()
                    .filter(|s| s.element.attr("sequential").and_then(parse_bool) != Some(false))
                {
                    members_of(sequential)
                        .windows(2)
                        .for_each(|pair| self.add_ordered_pair(pair[0], pair[1], symmetrical));
                }
                for pair in sets.windows(2) {
                    for first in members_of(&pair[0]) {
                        for then in members_of(&pair[1]) {
                            self.add_ordered_pair(first, then, symmetrical);
                        }
                    }
                }
            }
        }
    }

    /// Adds the edges that "`first` before `then`" implies for a teardown. An ordering of stops or
    /// demotions applies as written. An ordering of starts or promotions applies in reverse, if it
    /// is symmetrical.
    fn add_ordered_pair(
        &mut self,
        first: ResourceRef<'a>,
        then: ResourceRef<'a>,
        symmetrical: bool,
    ) {
        let to_step = |role: ResourceRef<'a>, stop_name: &str, demote_name: &str| match role
            .role_or_action
            .unwrap_or("start")
        {
            name if name == stop_name => Some((role.id, TeardownAction::Stop)),
            name if name == demote_name => Some((role.id, TeardownAction::Demote)),
            _ => None,
        };
        let inverse_step = |role| to_step(role, "start", "promote");
        if let (Some(first), Some(then)) = (inverse_step(first), inverse_step(then))
            && symmetrical
        {
            self.add_edges(then, first);
        }
        let direct_step = |role| to_step(role, "stop", "demote");
        if let (Some(first), Some(then)) = (direct_step(first), direct_step(then)) {
            self.add_edges(first, then);
        }
    }

    /// Returns `None` if the steps form a cycle.
    fn critical_path_duration(
        &self,
        steps: &BTreeSet<TeardownStep<'a>>,
        time: impl Fn(&TeardownStep<'a>) -> Duration,
    ) -> Option<Duration> {
        let next = |step: &TeardownStep<'a>| {
            self.successors.get(step).into_iter().flatten().filter(|next| steps.contains(*next))
        };
        let mut in_degree: BTreeMap<TeardownStep<'a>, usize> = BTreeMap::new();
        for successor in steps.iter().flat_map(next) {
            *in_degree.entry(*successor).or_default() += 1;
        }
        let mut ready: Vec<TeardownStep<'a>> =
            steps.iter().filter(|step| !in_degree.contains_key(*step)).copied().collect();
        let mut start_times: BTreeMap<TeardownStep<'a>, Duration> = BTreeMap::new();
        let (mut done, mut longest) = (0, Duration::ZERO);
        while let Some(step) = ready.pop() {
            done += 1;
            let end = start_times.get(&step).copied().unwrap_or_default() + time(&step);
            longest = longest.max(end);
            for successor in next(&step) {
                let start = start_times.entry(*successor).or_default();
                *start = end.max(*start);
                let remaining = in_degree.entry(*successor).or_default();
                *remaining -= 1;
                if *remaining == 0 {
                    ready.push(*successor);
                }
            }
        }
        (done == steps.len()).then_some(longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In the test CIB, `a` to `d` stop in 1, 2, 4 and 8 s. The clone `h` is demoted in 16 s and
    /// stops in 32 s. The members of the group `g` stop in 100 and 200 s.
    fn affected_resources_and_seconds(constraints: &str) -> (String, u64) {
        let primitive = |id: &str, stop: u32, demote: u32| {
            format!(
                "<primitive id='{id}' class='ocf' provider='x' type='y'><operations>
<op id='{id}-s' name='stop' interval='0' timeout='{stop}s'/><op id='{id}-d' name='demote' \
                 interval='0' timeout='{demote}'/>
</operations></primitive>"
            )
        };
        let plain =
            [("a", 1), ("b", 2), ("c", 4), ("d", 8)].map(|(id, stop)| primitive(id, stop, 64));
        let text = format!(
            "<cib><configuration><resources>{}<clone id='h'><meta_attributes id='hm'>
<nvpair id='hp' name='promotable' value='true'/></meta_attributes>{}</clone><group \
             id='g'>{}{}</group></resources>
<constraints>{constraints}</constraints></configuration></cib>",
            plain.concat(),
            primitive("p", 32, 16),
            primitive("e", 100, 0),
            primitive("f", 200, 0)
        );
        let doc = Document::parse(text).unwrap();
        let teardowns = ticket_teardowns(&doc);
        let teardown = &teardowns["T"];
        assert!(!teardown.has_ordering_cycle || constraints.contains("ring"));
        (teardown.top_level_ids.join(" "), teardown.max_duration.as_secs())
    }

    #[test]
    fn teardown_duration_is_critical_path_of_stops_and_demotions() {
        let ticket = |rsc: &str| format!("<rsc_ticket id='1' rsc='{rsc}' ticket='T'/>");
        let set = |members: &[&str], extra_attrs: &str| {
            let refs = members.iter().map(|id| format!("<resource_ref id='{id}'/>"));
            let refs = refs.collect::<Vec<_>>().concat();
            format!("<resource_set id='s{}' {extra_attrs}>{refs}</resource_set>", members.concat())
        };
        let order = |sets: &str, extra_attrs: &str| {
            format!("<rsc_order id='o' {extra_attrs}>{sets}</rsc_order>")
        };
        let pair = |attrs: &str| format!("<rsc_order id='q{}' {attrs}/>", attrs.len());
        let abc = set(&["a", "b", "c"], "");
        let loose = set(&["a", "b", "c"], "sequential='false'");
        let all = format!("<rsc_ticket id='1' ticket='T'>{loose}</rsc_ticket>");
        let promoted = "<rsc_ticket id='1' rsc='h' rsc-role='Promoted' ticket='T'/>".to_owned();
        for (constraints, resources, time) in [
            (ticket("a"), "a", 1),
            (ticket("g"), "g", 300),
            (ticket("h"), "h", 48),
            (promoted.clone(), "h", 16),
            (
                promoted.clone()
                    + &pair("first='h' first-action='promote' then='d' then-action='start'"),
                "d h",
                24,
            ),
            (ticket("a") + &order(&abc, ""), "a b c", 7),
            (all.clone(), "a b c", 4),
            (all.clone() + &order(&loose, ""), "a b c", 4),
            (all.clone() + &order(&abc, "symmetrical='false'"), "a b c", 4),
            (ticket("a") + &order(&(loose.clone() + &set(&["d"], "")), ""), "a d", 9),
            (all.clone() + &pair("first='a' then='b' kind='Optional'"), "a b c", 4),
            (all.clone() + &pair("first='c' then='b' kind='Serialize'"), "a b c", 6),
            (all.clone() + &pair("first='a' first-action='stop' then='c'"), "a b c", 5),
            (
                ticket("a")
                    + &pair("first='a' then='b'")
                    + &pair("first='b' then='a' score='1'")
                    + "<!--ring-->",
                "a b",
                3,
            ),
        ] {
            let found = affected_resources_and_seconds(&constraints);
            assert_eq!((found.0.as_str(), found.1), (resources, time), "{constraints}");
        }
    }

    #[test]
    fn op_default_scoped_to_stop_sets_stop_timeout() {
        let text = "<cib><configuration><resources><primitive id='a' class='ocf' provider='x' \
                    type='y'/></resources>
<constraints><rsc_ticket id='t' rsc='a' ticket='T'/></constraints><op_defaults>
<meta_attributes id='m' score='2'><rule id='r' score='1'><op_expression id='x' \
                    name='stop'/></rule><nvpair id='n' name='timeout' \
                    value='90s'/></meta_attributes>
<meta_attributes id='m2'><nvpair id='n2' name='timeout' \
                    value='5s'/></meta_attributes></op_defaults></configuration></cib>";
        let doc = Document::parse(text).unwrap();
        assert_eq!(ticket_teardowns(&doc)["T"].max_duration, Duration::from_secs(90));
    }

    #[test]
    fn zero_timeout_falls_back_to_default() {
        let text =
            "<cib><configuration><resources><primitive id='a' class='ocf' provider='x' type='y'>
<operations><op id='s' name='stop' interval='0' timeout='0'/></operations></primitive></resources>
<constraints><rsc_ticket id='t' rsc='a' ticket='T'/></constraints></configuration></cib>";
        let doc = Document::parse(text).unwrap();
        assert_eq!(ticket_teardowns(&doc)["T"].max_duration, DEFAULT_OPERATION_TIMEOUT);
    }
}
