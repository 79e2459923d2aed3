//! What happens when a ticket is lost, and how long that takes at most.
//!
//! The loss ends the resources that the ticket names, and all that depend on them ([`ties`]). Each
//! is demoted, stopped or both, in the reverse of the start order. Resources without an ordering
//! end in parallel. So the time is that of the longest chain.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::constraints::{Pair, Role, Says, Set, constraints, tagged};
use super::resources::{Kind, Resource, resources};
use super::ties::{Hold, ties};
use crate::ids::Ids;
use crate::nvset::Pairs;
use crate::rules::{Agent, Operation, Situation};
use crate::values::{boolean, duration_ms};
use crate::xml::{Document, Element};

/// Pacemaker's time for an operation that has none, or 0.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);
/// At Tierce's nodes, the default for the start and the stop of a unit or a contained resource. A
/// timeout kills these, so it exceeds systemd's 90 s.
pub const SERVICE_TIMEOUT: Duration = Duration::from_secs(100);
/// Followed by `start-` or `stop-` and a resource's id, it names a node attribute. Its value, in
/// milliseconds, replaces [`SERVICE_TIMEOUT`] for a unit that has a longer timeout of its own.
pub const TIMEOUT_ATTRIBUTE: &str = "tierce-timeout-";

/// Whether [`SERVICE_TIMEOUT`] applies to a resource with this class and this declaration.
pub fn has_service_timeout(class: &str, contained: Option<bool>) -> bool {
    matches!(class, "systemd" | "service" | "lsb") || contained == Some(true)
}

/// What ends with a ticket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ending<'a> {
    /// The outermost resources that end, in the order of the text.
    pub resources: Vec<&'a str>,
    /// How long the longest chain of stops and demotions may take.
    pub time: Duration,
    /// The orderings form a cycle, so the time is the sum of all steps.
    pub in_a_ring: bool,
}

/// One way of ending.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Act {
    Demote,
    Stop,
}

/// One resource with an agent (or a bundle), and what is done with it.
type ResourceAct<'a> = (&'a str, Act);

/// What ends with each ticket.
pub fn endings(doc: &Document) -> BTreeMap<&str, Ending<'_>> {
    weighted_endings(doc, |_, _, timeout| timeout.unwrap_or(DEFAULT_TIMEOUT))
}

/// Like [`endings`], but `weight` gives the time of each stop or demotion. Its arguments are the
/// ticket, the id of the resource, and the configured timeout.
pub fn weighted_endings<'a>(
    doc: &'a Document,
    weight: impl Fn(&str, &str, Option<Duration>) -> Duration,
) -> BTreeMap<&'a str, Ending<'a>> {
    let ids = Ids::of(doc);
    let mut all = All {
        doc,
        ids: &ids,
        within: BTreeMap::new(),
        times: BTreeMap::new(),
        next: BTreeMap::new(),
    };
    let tops = resources(doc, &ids);
    for top in &tops {
        all.read(*top, false, &mut Vec::new());
    }
    for constraint in constraints(doc, &ids) {
        if let Says::Order { of, .. } = &constraint.says {
            let both_ways = constraint.element.attr("symmetrical").and_then(boolean) != Some(false);
            all.order(of, both_ways);
        }
    }
    let mut steps: BTreeMap<&'a str, (BTreeSet<&'a str>, BTreeSet<ResourceAct<'a>>)> =
        BTreeMap::new();
    for (id, tied) in ties(doc) {
        for (ticket, hold) in tied.tickets {
            let (names, steps) = steps.entry(ticket).or_default();
            names.insert(tied.top);
            // The cluster does not stop a frozen resource, but it still has to end with the ticket.
            let acts =
                if hold == Hold::Promoted { &[Act::Demote][..] } else { &[Act::Demote, Act::Stop] };
            steps.extend(acts.iter().map(|act| (id, *act)).filter(|s| all.times.contains_key(s)));
        }
    }
    let ending = |ticket: &str, (names, steps): (BTreeSet<&'a str>, BTreeSet<ResourceAct<'a>>)| {
        let resources = tops.iter().map(Resource::id).filter(|id| names.contains(id)).collect();
        let time = |step: &ResourceAct<'a>| weight(ticket, step.0, all.times[step]);
        let longest = all.longest(&steps, time);
        let sum = || steps.iter().map(time).sum();
        Ending { resources, time: longest.unwrap_or_else(sum), in_a_ring: longest.is_none() }
    };
    steps.into_iter().map(|(ticket, found)| (ticket, ending(ticket, found))).collect()
}

struct All<'i, 'a> {
    doc: &'a Document,
    ids: &'i Ids<'a>,
    /// The resources with an agent inside each resource, and those that use each template.
    within: BTreeMap<&'a str, Vec<&'a str>>,
    /// All that can be done, with its configured timeout.
    times: BTreeMap<ResourceAct<'a>, Option<Duration>>,
    /// What comes after a step.
    next: BTreeMap<ResourceAct<'a>, BTreeSet<ResourceAct<'a>>>,
}

impl<'a> All<'_, 'a> {
    fn read(&mut self, resource: Resource<'a>, promotable: bool, above: &mut Vec<&'a str>) {
        let id = resource.id();
        above.push(id);
        if matches!(resource.kind, Kind::Primitive | Kind::Bundle) {
            let template = resource.template.and_then(Element::id);
            for holder in above.iter().copied().chain(template) {
                self.within.entry(holder).or_default().push(id);
            }
            self.times.insert((id, Act::Stop), self.time(&resource, "stop"));
        }
        if promotable && resource.kind == Kind::Primitive {
            self.times.insert((id, Act::Demote), self.time(&resource, "demote"));
        }
        let container = resource.element.children().find(|part| {
            ["promoted-max", "masters"].iter().any(|name| part.attr(name).is_some_and(|n| n != "0"))
        });
        let promotable = promotable
            || resource.kind == Kind::Clone && resource.is_promotable()
            || resource.kind == Kind::Bundle && container.is_some();
        let members = resource.children(self.ids);
        for member in &members {
            self.read(*member, promotable, above);
        }
        match resource.kind {
            Kind::Group => {
                for pair in members.windows(2) {
                    for act in [Act::Demote, Act::Stop] {
                        self.after((pair[1].id(), act), (pair[0].id(), act));
                    }
                }
            }
            // All copies are demoted before one stops.
            Kind::Clone | Kind::Bundle => self.after((id, Act::Demote), (id, Act::Stop)),
            Kind::Primitive => {}
        }
        if resource.kind == Kind::Bundle {
            for member in &members {
                self.next.entry((member.id(), Act::Stop)).or_default().insert((id, Act::Stop));
            }
        }
        above.pop();
    }

    /// From the resource, its template and the defaults. An attribute wins over a set.
    fn time(&self, resource: &Resource<'a>, name: &'static str) -> Option<Duration> {
        let agent = Agent {
            class: resource.attr("class").unwrap_or_default(),
            provider: resource.attr("provider"),
            kind: resource.attr("type").unwrap_or_default(),
        };
        let operation = Some(Operation { name, interval_ms: 0 });
        let at = Situation { agent: Some(agent), operation, ..Situation::default() };
        let of = |element: Element<'a>| {
            let pairs = Pairs::of(element, "meta_attributes", self.ids, &at);
            element.attr("timeout").or(pairs.get("timeout")).and_then(duration_ms)
        };
        let op = resource.operations().into_iter().find(|op| op.attr("name") == Some(name));
        let defaults =
            || self.doc.root().child("configuration").and_then(|c| c.child("op_defaults"));
        let found = op.and_then(of).or_else(|| defaults().and_then(of));
        found.filter(|ms| *ms > 0).map(Duration::from_millis)
    }

    /// All steps for which a step of a resource, a template or a tag stands.
    fn steps(&self, (id, act): ResourceAct<'a>) -> Vec<ResourceAct<'a>> {
        let named = tagged(id, self.ids).unwrap_or_else(|| vec![id]);
        let within = named.into_iter().filter_map(|id| self.within.get(id)).flatten();
        within.map(|id| (*id, act)).filter(|step| self.times.contains_key(step)).collect()
    }

    fn after(&mut self, first: ResourceAct<'a>, then: ResourceAct<'a>) {
        let then = self.steps(then);
        for first in self.steps(first) {
            let others = then.iter().filter(|then| **then != first);
            self.next.entry(first).or_default().extend(others);
        }
    }

    fn order(&mut self, of: &Pair<'a>, both_ways: bool) {
        let set = |set: &Set<'a>| {
            let role = set.element.attr("action");
            set.members.iter().map(|id| Role { id, role }).collect::<Vec<_>>()
        };
        match of {
            Pair::Two(first, then) => {
                let then = Role { id: then.id, role: then.role.or(first.role) };
                self.pair(*first, then, both_ways);
            }
            Pair::Sets(sets) => {
                for one in sets.iter().filter(|s| s.element.attr("sequential") != Some("false")) {
                    set(one).windows(2).for_each(|two| self.pair(two[0], two[1], both_ways));
                }
                for two in sets.windows(2) {
                    for first in set(&two[0]) {
                        for then in set(&two[1]) {
                            self.pair(first, then, both_ways);
                        }
                    }
                }
            }
        }
    }

    /// Resources stop in the reverse of their start order.
    fn pair(&mut self, first: Role<'a>, then: Role<'a>, both_ways: bool) {
        let act = |role: Role<'a>, up: &str, down: &str| match role.role.unwrap_or("start") {
            word if word == up => Some((role.id, Act::Stop)),
            word if word == down => Some((role.id, Act::Demote)),
            _ => None,
        };
        let undone = |role| act(role, "start", "promote");
        if let (Some(first), Some(then)) = (undone(first), undone(then))
            && both_ways
        {
            self.after(then, first);
        }
        let done = |role| act(role, "stop", "demote");
        if let (Some(first), Some(then)) = (done(first), done(then)) {
            self.after(first, then);
        }
    }

    /// How long the longest chain takes. `None` if there is a cycle.
    fn longest(
        &self,
        steps: &BTreeSet<ResourceAct<'a>>,
        time: impl Fn(&ResourceAct<'a>) -> Duration,
    ) -> Option<Duration> {
        let next = |step: &ResourceAct<'a>| {
            self.next.get(step).into_iter().flatten().filter(|next| steps.contains(*next))
        };
        let mut waits: BTreeMap<ResourceAct<'a>, usize> = BTreeMap::new();
        for after in steps.iter().flat_map(next) {
            *waits.entry(*after).or_default() += 1;
        }
        let mut ready: Vec<ResourceAct<'a>> =
            steps.iter().filter(|step| !waits.contains_key(*step)).copied().collect();
        let mut begins: BTreeMap<ResourceAct<'a>, Duration> = BTreeMap::new();
        let (mut done, mut longest) = (0, Duration::ZERO);
        while let Some(step) = ready.pop() {
            done += 1;
            let end = begins.get(&step).copied().unwrap_or_default() + time(&step);
            longest = longest.max(end);
            for after in next(&step) {
                let begin = begins.entry(*after).or_default();
                *begin = end.max(*begin);
                let left = waits.entry(*after).or_default();
                *left -= 1;
                if *left == 0 {
                    ready.push(*after);
                }
            }
        }
        (done == steps.len()).then_some(longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a` to `d` stop in 1, 2, 4 and 8 s; the promotable `p` is demoted in 16 and stops in 32 s.
    fn ending(constraints: &str) -> (String, u64) {
        let one = |id: &str, stop: u32, demote: u32| {
            format!(
                "<primitive id='{id}' class='ocf' provider='x' type='y'><operations>
<op id='{id}-s' name='stop' interval='0' timeout='{stop}s'/><op id='{id}-d' name='demote' \
                 interval='0' timeout='{demote}'/>
</operations></primitive>"
            )
        };
        let plain = [("a", 1), ("b", 2), ("c", 4), ("d", 8)].map(|(id, stop)| one(id, stop, 64));
        let text = format!(
            "<cib><configuration><resources>{}<clone id='h'><meta_attributes id='hm'>
<nvpair id='hp' name='promotable' value='true'/></meta_attributes>{}</clone><group \
             id='g'>{}{}</group></resources>
<constraints>{constraints}</constraints></configuration></cib>",
            plain.concat(),
            one("p", 32, 16),
            one("e", 100, 0),
            one("f", 200, 0)
        );
        let doc = Document::parse(text).unwrap();
        let all = endings(&doc);
        let ending = &all["T"];
        assert!(!ending.in_a_ring || constraints.contains("ring"));
        (ending.resources.join(" "), ending.time.as_secs())
    }

    #[test]
    fn the_time_is_that_of_the_longest_chain_of_stops_and_demotions() {
        let ticket = |rsc: &str| format!("<rsc_ticket id='1' rsc='{rsc}' ticket='T'/>");
        let set = |members: &[&str], more: &str| {
            let refs = members.iter().map(|id| format!("<resource_ref id='{id}'/>"));
            let refs = refs.collect::<Vec<_>>().concat();
            format!("<resource_set id='s{}' {more}>{refs}</resource_set>", members.concat())
        };
        let order = |sets: &str, more: &str| format!("<rsc_order id='o' {more}>{sets}</rsc_order>");
        let pair = |words: &str| format!("<rsc_order id='q{}' {words}/>", words.len());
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
            let found = ending(&constraints);
            assert_eq!((found.0.as_str(), found.1), (resources, time), "{constraints}");
        }
    }

    #[test]
    fn a_default_for_stops_alone_counts_for_stops() {
        let text = "<cib><configuration><resources><primitive id='a' class='ocf' provider='x' \
                    type='y'/></resources>
<constraints><rsc_ticket id='t' rsc='a' ticket='T'/></constraints><op_defaults>
<meta_attributes id='m' score='2'><rule id='r' score='1'><op_expression id='x' \
                    name='stop'/></rule><nvpair id='n' name='timeout' \
                    value='90s'/></meta_attributes>
<meta_attributes id='m2'><nvpair id='n2' name='timeout' \
                    value='5s'/></meta_attributes></op_defaults></configuration></cib>";
        let doc = Document::parse(text).unwrap();
        assert_eq!(endings(&doc)["T"].time, Duration::from_secs(90));
    }

    #[test]
    fn a_timeout_of_zero_is_the_usual_one_as_pacemaker_reads_it() {
        let text =
            "<cib><configuration><resources><primitive id='a' class='ocf' provider='x' type='y'>
<operations><op id='s' name='stop' interval='0' timeout='0'/></operations></primitive></resources>
<constraints><rsc_ticket id='t' rsc='a' ticket='T'/></constraints></configuration></cib>";
        let doc = Document::parse(text).unwrap();
        assert_eq!(endings(&doc)["T"].time, DEFAULT_TIMEOUT);
    }
}
