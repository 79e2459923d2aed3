//! The tickets that a resource needs, by its own constraints or through resources that it needs.
//!
//! A ticket constraint on one resource also affects others: the later members of its group, the
//! resources that must be colocated with it, and those that start after it. A list of the resources
//! that run without a ticket must leave all of these out.

use std::collections::{BTreeMap, BTreeSet};

use super::constraints::{Constraint, Pair, Role, Says, Set, Subject, constraints, tagged};
use super::resources::{Kind, Resource, resources};
use crate::ids::Ids;
use crate::values::{INFINITY, boolean, score};
use crate::xml::{Document, Element};

/// How much of a resource ends with a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hold {
    /// Nothing: what runs goes on as it is.
    Frozen,
    /// What is promoted.
    Promoted,
    /// All.
    Whole,
}

/// A resource that has an agent, or is a bundle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tied<'a> {
    /// The resource that it belongs to, as it stands in the section.
    pub top: &'a str,
    /// The tickets that it needs.
    pub tickets: BTreeMap<&'a str, Hold>,
}

/// One that can not run without the other.
struct Needs<'a> {
    who: &'a str,
    whom: &'a str,
    /// Only the promoted one needs it.
    promoted: bool,
    /// It needs the other one promoted.
    with_promoted: bool,
}

/// All resources but fencing devices, by their ids.
pub fn ties(doc: &Document) -> BTreeMap<&str, Tied<'_>> {
    let ids = Ids::of(doc);
    let mut view = View { ids: &ids, all: BTreeMap::new(), within: BTreeMap::new(), needs: vec![] };
    for top in resources(doc, &ids) {
        view.read(top, top.id(), &mut Vec::new());
    }
    for constraint in constraints(doc, &ids) {
        view.constrain(&constraint);
    }
    view.follow()
}

/// A meta-attribute. With the value `none`, a resource runs without a ticket on purpose.
pub const TICKET: &str = "tierce-ticket";

/// A boolean meta-attribute. It declares that the end of a resource's cgroup ends all its effects.
pub const CONTAINED: &str = "tierce-contained";

/// The resources that have a meta-attribute with such a value, and all that is in them.
pub fn marked<'a>(doc: &'a Document, name: &str, fits: impl Fn(&str) -> bool) -> BTreeSet<&'a str> {
    let section = doc.root().child("configuration").and_then(|c| c.child("resources"));
    let has = |e: &Element<'_>| {
        let mut pairs = e.children_named("meta_attributes").flat_map(Element::children);
        pairs.any(|pair| pair.attr("name") == Some(name) && pair.attr("value").is_some_and(&fits))
    };
    let found = section.into_iter().flat_map(Element::descendants).filter(has);
    found.flat_map(|e| e.descendants().chain([e])).filter_map(Element::id).collect()
}

/// The top-level resources of which a part needs no ticket, unless that is on purpose.
pub fn untied(doc: &Document) -> BTreeSet<&str> {
    let meant = marked(doc, TICKET, |value| value == "none");
    let free = ties(doc).into_iter().filter(|(id, t)| t.tickets.is_empty() && !meant.contains(id));
    free.map(|(_, tied)| tied.top).collect()
}

struct View<'i, 'a> {
    ids: &'i Ids<'a>,
    all: BTreeMap<&'a str, Tied<'a>>,
    /// What has an agent in each resource.
    within: BTreeMap<&'a str, Vec<&'a str>>,
    needs: Vec<Needs<'a>>,
}

fn is_promoted(role: Option<&str>) -> bool {
    role.is_some_and(|role| ["promoted", "master", "promote"].contains(&&*role.to_lowercase()))
}

/// An order or colocation of a stop or a demotion lets the other resource run alone.
fn is_end(role: Option<&str>) -> bool {
    role.is_some_and(|role| ["stop", "stopped", "demote"].contains(&&*role.to_lowercase()))
}

fn is_false(value: Option<&str>) -> bool {
    value.and_then(boolean) == Some(false)
}

/// Whether each member of a group needs the one before it.
fn is_chain(group: Element<'_>) -> bool {
    let is_off = |name| {
        let mut pairs = group.children_named("meta_attributes").flat_map(Element::children);
        pairs.any(|pair| pair.attr("name") == Some(name) && is_false(pair.attr("value")))
    };
    !is_off("ordered") || !is_off("collocated")
}

impl<'a> View<'_, 'a> {
    fn read(&mut self, resource: Resource<'a>, top: &'a str, above: &mut Vec<&'a str>) {
        if resource.attr("class") == Some("stonith") {
            return;
        }
        let id = resource.id();
        above.push(id);
        if matches!(resource.kind, Kind::Primitive | Kind::Bundle) {
            self.all.insert(id, Tied { top, tickets: BTreeMap::new() });
            let template = resource.template.and_then(Element::id);
            for holder in above.iter().copied().chain(template) {
                self.within.entry(holder).or_default().push(id);
            }
        }
        let mut before: Option<&str> = None;
        for member in resource.children(self.ids) {
            self.read(member, top, above);
            if resource.kind == Kind::Group
                && is_chain(resource.element)
                && let Some(before) = before.replace(member.id())
            {
                self.need((member.id(), None), (before, None));
            }
        }
        above.pop();
    }

    /// The resources with an agent inside a resource, inside those that a tag names, or among those
    /// that use a template.
    fn within(&self, id: &'a str) -> Vec<&'a str> {
        let tagged = tagged(id, self.ids).unwrap_or_else(|| vec![id]);
        tagged.into_iter().filter_map(|id| self.within.get(id)).flatten().copied().collect()
    }

    fn need(&mut self, who: (&'a str, Option<&str>), whom: (&'a str, Option<&str>)) {
        if is_end(who.1) || is_end(whom.1) {
            return;
        }
        let (promoted, with_promoted) = (is_promoted(who.1), is_promoted(whom.1));
        for one in self.within(who.0) {
            for other in self.within(whom.0) {
                self.needs.push(Needs { who: one, whom: other, promoted, with_promoted });
            }
        }
    }

    fn constrain(&mut self, constraint: &Constraint<'a>) {
        let attr = |name| constraint.element.attr(name);
        match &constraint.says {
            Says::Ticket { of, ticket, loss_policy } => {
                let named: Vec<Role<'a>> = match of {
                    Subject::One(role) => vec![*role],
                    Subject::Pattern(_) => Vec::new(),
                    Subject::Sets(sets) => sets.iter().flat_map(roles).collect(),
                };
                for role in named {
                    let hold = match () {
                        () if *loss_policy == Some("freeze") => Hold::Frozen,
                        () if is_promoted(role.role) => Hold::Promoted,
                        () => Hold::Whole,
                    };
                    for id in self.within(role.id) {
                        self.tie(id, ticket, hold);
                    }
                }
            }
            _ if constraint.element.child("lifetime").is_some() => {}
            Says::Colocation { of, score: strength }
                if strength.is_none_or(|text| score(text) == Some(INFINITY)) =>
            {
                match of {
                    Pair::Two(who, whom) => self.need((who.id, who.role), (whom.id, whom.role)),
                    // Each set is with the next one, and its members are with those before them.
                    Pair::Sets(sets) => self.chain(sets, false),
                }
            }
            Says::Order { of, kind }
                if kind.is_none_or(|kind| kind == "Mandatory")
                    && attr("score").is_none_or(|text| score(text) != Some(0))
                    && !is_false(attr("symmetrical")) =>
            {
                match of {
                    Pair::Two(first, then) => {
                        self.need((then.id, then.role.or(first.role)), (first.id, first.role));
                    }
                    Pair::Sets(sets) => self.chain(sets, true),
                }
            }
            _ => {}
        }
    }

    /// With `forth`, later sets need earlier ones. Otherwise earlier sets need later ones.
    fn chain(&mut self, sets: &[Set<'a>], forth: bool) {
        let binds = |set: &&Set<'a>| {
            let attr = |name| set.element.attr(name);
            !is_false(attr("sequential"))
                && attr("kind").is_none_or(|kind| kind == "Mandatory")
                && attr("score").is_none_or(|text| score(text) == Some(INFINITY))
        };
        for set in sets.iter().filter(binds) {
            let members: Vec<Role<'a>> = roles(set).collect();
            for pair in members.windows(2) {
                self.need((pair[1].id, pair[1].role), (pair[0].id, pair[0].role));
            }
        }
        for pair in sets.windows(2) {
            let (whom, who) = if forth { (&pair[0], &pair[1]) } else { (&pair[1], &pair[0]) };
            if is_false(whom.element.attr("require-all")) {
                continue;
            }
            for (one, other) in roles(who).flat_map(|a| roles(whom).map(move |b| (a, b))) {
                self.need((one.id, one.role), (other.id, other.role));
            }
        }
    }

    /// Whether that is more than was known.
    fn tie(&mut self, id: &str, ticket: &'a str, hold: Hold) -> bool {
        let Some(tied) = self.all.get_mut(id) else { return false };
        let known = tied.tickets.get(ticket).copied();
        if known >= Some(hold) {
            return false;
        }
        tied.tickets.insert(ticket, hold);
        true
    }

    fn follow(mut self) -> BTreeMap<&'a str, Tied<'a>> {
        let needs = std::mem::take(&mut self.needs);
        let mut more = true;
        while std::mem::take(&mut more) {
            for Needs { who, whom, promoted, with_promoted } in &needs {
                let tickets = self.all.get(whom).map(|tied| tied.tickets.clone());
                for (ticket, hold) in tickets.into_iter().flatten() {
                    let hold = match hold {
                        Hold::Promoted if !with_promoted => continue,
                        Hold::Promoted | Hold::Whole if *promoted => Hold::Promoted,
                        Hold::Promoted => Hold::Whole,
                        hold => hold,
                    };
                    more |= self.tie(who, ticket, hold);
                }
            }
        }
        self.all
    }
}

/// The members of a set, each in the role that the set is about.
fn roles<'a>(set: &Set<'a>) -> impl Iterator<Item = Role<'a>> + use<'a> {
    let role = set.element.attr("role").or_else(|| set.element.attr("action"));
    set.members.clone().into_iter().map(move |id| Role { id, role })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `a` to `d`, the group `g` of `e` and `f`, the promotable clone `h` of `i`, with these
    /// constraints.
    fn tied(constraints: &str) -> String {
        let primitive = |id: &str| format!("<primitive id='{id}' class='lsb' type='x'/>");
        let plain: String = ["a", "b", "c", "d"].map(primitive).concat();
        let text = format!(
            "<cib><configuration><resources>{plain}<group id='g'>{}{}</group>\
             <clone id='h'>{}</clone><primitive id='p' class='stonith' type='x'/></resources>\
             <constraints>{constraints}</constraints>\
             <tags><tag id='t'><obj_ref id='a'/><obj_ref id='b'/></tag></tags>\
             </configuration></cib>",
            primitive("e"),
            primitive("f"),
            primitive("i")
        );
        let doc = Document::parse(text).unwrap();
        let all = ties(&doc);
        assert!(!all.contains_key("p") && all["e"].top == "g");
        let holds = |hold: &Hold| match hold {
            Hold::Whole => "",
            Hold::Promoted => "!",
            Hold::Frozen => "?",
        };
        let of = |(id, tied): (&&str, &Tied<'_>)| {
            tied.tickets
                .values()
                .map(|hold| format!("{id}{}", holds(hold)))
                .collect::<Vec<_>>()
                .concat()
        };
        all.iter().map(of).collect()
    }

    #[test]
    fn a_group_without_order_and_colocation_passes_no_ticket_on() {
        let text = "<cib><configuration><resources><group id='g'><meta_attributes>\
            <nvpair name='ordered' value='false'/><nvpair name='collocated' value='no'/>\
            </meta_attributes><primitive id='a'/><primitive id='b'/></group></resources>\
            <constraints><rsc_ticket id='1' rsc='a' ticket='T'/></constraints>\
            </configuration></cib>";
        assert_eq!(untied(&Document::parse(text).unwrap()), ["g"].into());
        assert!(untied(&Document::parse(text.replace("'no'", "'yes'")).unwrap()).is_empty());
    }

    #[test]
    fn a_ticket_holds_what_it_names_and_all_that_needs_that() {
        let ticket =
            |rsc: &str, more: &str| format!("<rsc_ticket id='1' rsc='{rsc}' ticket='T' {more}/>");
        let whole = |rsc: &str| ticket(rsc, "");
        for (constraints, held) in [
            (String::new(), ""),
            (whole("a"), "a"),
            (whole("t"), "ab"),
            (whole("g"), "ef"),
            (whole("e"), "ef"),
            (whole("f"), "f"),
            (whole("a") + "<rsc_colocation id='2' rsc='b' with-rsc='a' score='INFINITY'/>", "ab"),
            (whole("a") + "<rsc_colocation id='2' rsc='a' with-rsc='b' score='INFINITY'/>", "a"),
            (whole("a") + "<rsc_colocation id='2' rsc='b' with-rsc='a' score='100'/>", "a"),
            (whole("a") + "<rsc_order id='2' first='a' then='g'/>", "aef"),
            (whole("a") + "<rsc_order id='2' first='a' then='g' kind='Optional'/>", "a"),
            (whole("a") + "<rsc_order id='2' first='a' then='b' first-action='stop'/>", "a"),
            (whole("a") + "<rsc_order id='2' first='a' then='b' then-action='stop'/>", "a"),
            (whole("a") + "<rsc_order id='2' first='a' then='b' symmetrical='0'/>", "a"),
            (
                whole("a")
                    + "<rsc_order id='2'><resource_set id='s'><resource_ref id='a'/>\
                       <resource_ref id='b'/></resource_set><resource_set id='u'>\
                       <resource_ref id='c'/></resource_set></rsc_order>",
                "abc",
            ),
            (
                "<rsc_ticket id='1' ticket='T'><resource_set id='s'><resource_ref id='b'/>\
                 <resource_ref id='g'/></resource_set></rsc_ticket>"
                    .to_owned(),
                "bef",
            ),
            (ticket("a", "loss-policy='freeze'"), "a?"),
            (
                ticket("h", "rsc-role='Promoted'")
                    + "<rsc_colocation id='2' rsc='a' with-rsc='h' with-rsc-role='Promoted' \
                        score='INFINITY'/>\
                       <rsc_colocation id='3' rsc='b' with-rsc='h' score='INFINITY'/>",
                "ai!",
            ),
        ] {
            assert_eq!(tied(&constraints), held, "{constraints}");
        }
    }
}
