//! Constraints and tags, and the resources that they apply to.

use crate::ids::IdIndex;
use crate::xml::{Document, Element};

#[derive(Clone, Debug)]
pub struct Constraint<'a> {
    pub element: Element<'a>,
    pub spec: ConstraintSpec<'a>,
}

#[derive(Clone, Debug)]
pub enum ConstraintSpec<'a> {
    Location {
        target: ConstraintTarget<'a>,
        /// `None` if `rules` select the nodes.
        node: Option<&'a str>,
        /// Applies to `node` only. Rules carry their own scores.
        score: Option<&'a str>,
        rules: Vec<Element<'a>>,
    },
    Colocation {
        operands: ConstraintOperands<'a>,
        score: Option<&'a str>,
    },
    Order {
        operands: ConstraintOperands<'a>,
        /// Mandatory, Optional or Serialize.
        kind: Option<&'a str>,
    },
    Ticket {
        target: ConstraintTarget<'a>,
        ticket: &'a str,
        /// `stop`, `demote`, `fence` or `freeze`.
        loss_policy: Option<&'a str>,
    },
}

/// The resources that a location or ticket constraint applies to.
#[derive(Clone, Debug)]
pub enum ConstraintTarget<'a> {
    /// The id may name a resource, a template or a tag.
    Single(ResourceRef<'a>),
    /// A regular expression over resource ids (`rsc-pattern`).
    Pattern(&'a str),
    Sets(Vec<ResourceSet<'a>>),
}

/// The resources that an ordering or colocation relates.
#[derive(Clone, Debug)]
pub enum ConstraintOperands<'a> {
    /// `first` and `then` of an ordering, or `rsc` and `with-rsc` of a colocation.
    Pair(ResourceRef<'a>, ResourceRef<'a>),
    Sets(Vec<ResourceSet<'a>>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResourceRef<'a> {
    pub id: &'a str,
    /// An ordering names an action, such as `promote`. Other constraints name a role, such as
    /// `Promoted`.
    pub role_or_action: Option<&'a str>,
}

/// A `<resource_set>` with its `id-ref` already resolved.
#[derive(Clone, Debug)]
pub struct ResourceSet<'a> {
    pub element: Element<'a>,
    pub member_ids: Vec<&'a str>,
}

/// Returns the constraints in document order, skipping malformed ones.
pub fn parse_constraints<'a>(doc: &'a Document, ids: &IdIndex<'a>) -> Vec<Constraint<'a>> {
    let section = doc.root().child("configuration").and_then(|part| part.child("constraints"));
    let children = section.into_iter().flat_map(Element::children);
    children
        .filter_map(|element| parse_spec(element, ids).map(|spec| Constraint { element, spec }))
        .collect()
}

fn parse_spec<'a>(element: Element<'a>, ids: &IdIndex<'a>) -> Option<ConstraintSpec<'a>> {
    Some(match element.name() {
        "rsc_location" => ConstraintSpec::Location {
            target: parse_target(element, "role", ids)?,
            node: element.attr("node"),
            score: element.attr("score"),
            rules: element.children_named("rule").collect(),
        },
        "rsc_colocation" => ConstraintSpec::Colocation {
            operands: parse_operands(
                element,
                ("rsc", "rsc-role"),
                ("with-rsc", "with-rsc-role"),
                ids,
            )?,
            score: element.attr("score"),
        },
        "rsc_order" => ConstraintSpec::Order {
            operands: parse_operands(
                element,
                ("first", "first-action"),
                ("then", "then-action"),
                ids,
            )?,
            kind: element.attr("kind"),
        },
        "rsc_ticket" => ConstraintSpec::Ticket {
            target: parse_target(element, "rsc-role", ids)?,
            ticket: element.attr("ticket")?,
            loss_policy: element.attr("loss-policy"),
        },
        _ => return None,
    })
}

fn parse_target<'a>(
    element: Element<'a>,
    role_attr: &str,
    ids: &IdIndex<'a>,
) -> Option<ConstraintTarget<'a>> {
    if let Some(id) = element.attr("rsc") {
        return Some(ConstraintTarget::Single(ResourceRef {
            id,
            role_or_action: element.attr(role_attr),
        }));
    }
    if let Some(pattern) = element.attr("rsc-pattern") {
        return Some(ConstraintTarget::Pattern(pattern));
    }
    parse_sets(element, ids).map(ConstraintTarget::Sets)
}

fn parse_operands<'a>(
    element: Element<'a>,
    first: (&str, &str),
    second: (&str, &str),
    ids: &IdIndex<'a>,
) -> Option<ConstraintOperands<'a>> {
    let resource_ref = |(id_attr, role_attr): (&str, &str)| {
        element.attr(id_attr).map(|id| ResourceRef { id, role_or_action: element.attr(role_attr) })
    };
    match (resource_ref(first), resource_ref(second)) {
        (Some(first), Some(second)) => Some(ConstraintOperands::Pair(first, second)),
        _ => parse_sets(element, ids).map(ConstraintOperands::Sets),
    }
}

fn parse_sets<'a>(element: Element<'a>, ids: &IdIndex<'a>) -> Option<Vec<ResourceSet<'a>>> {
    let sets: Vec<ResourceSet<'a>> = element
        .children_named("resource_set")
        .filter_map(|set| ids.resolve_ref(set))
        .map(|element| {
            let members = element.children_named("resource_ref").filter_map(Element::id).collect();
            ResourceSet { element, member_ids: members }
        })
        .collect();
    (!sets.is_empty()).then_some(sets)
}

/// Returns `None` if `tag` is not the id of a tag.
pub fn tag_members<'a>(tag: &str, ids: &IdIndex<'a>) -> Option<Vec<&'a str>> {
    let tag = ids.get_by_element_name_and_id("tag", tag)?;
    Some(tag.children_named("obj_ref").filter_map(Element::id).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_resolves_set_references_and_skips_malformed_constraints() {
        let doc = Document::parse(
            "<cib><configuration><constraints>
<rsc_location id='l' rsc-pattern='a.*' node='n' score='5'/>
<rsc_colocation id='c' rsc='a' with-rsc='b' with-rsc-role='Promoted' score='INFINITY'/>
<rsc_order id='o'><resource_set id='s'><resource_ref id='a'/><resource_ref id='b'/></resource_set>
<resource_set id-ref='s'/></rsc_order>
<rsc_ticket id='t' rsc='a' ticket='T' loss-policy='fence'/>
<rsc_ticket id='u'/></constraints>
<tags><tag id='x'><obj_ref id='a'/></tag></tags></configuration></cib>",
        )
        .unwrap();
        let ids = IdIndex::new(&doc);
        let parsed = parse_constraints(&doc, &ids);
        assert_eq!(parsed.len(), 4);
        let ConstraintSpec::Order { operands: ConstraintOperands::Sets(sets), .. } =
            &parsed[2].spec
        else {
            panic!("{:?}", parsed[2]);
        };
        assert_eq!(sets[1].member_ids, ["a", "b"]);
        let ConstraintSpec::Colocation {
            operands: ConstraintOperands::Pair(dependent, primary),
            ..
        } = &parsed[1].spec
        else {
            panic!("{:?}", parsed[1]);
        };
        assert_eq!(
            (dependent.id, primary.id, primary.role_or_action),
            ("a", "b", Some("Promoted"))
        );
        assert_eq!(tag_members("x", &ids), Some(vec!["a"]));
    }
}
