//! Which resources can affect each other.
//!
//! Groups, clones, orders and colocations join resources into a *family*. The result of an
//! operation matters to its own family only, so the others need not wait for it.

use std::collections::BTreeMap;

use tierce_cib::xml::{Document, Element};

/// The number of a family. `None` stands for a resource that may affect all others.
pub(crate) type Family = Option<usize>;

/// The families of a configuration. In the default, every resource may affect all others.
#[derive(Debug, Clone, Default)]
pub struct Families(BTreeMap<String, usize>);

impl Families {
    /// Reads them from a CIB.
    pub fn of(doc: &Document) -> Self {
        let configuration = doc.root().child("configuration");
        let all = || configuration.into_iter().flat_map(Element::descendants);
        if all().any(joins_all) {
            return Self::default();
        }
        // The top-level resources that each resource, template and tag stands for.
        let mut tops: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        let mut parents = Vec::new();
        let section = configuration.and_then(|c| c.child("resources"));
        for (at, top) in section.into_iter().flat_map(Element::children).enumerate() {
            parents.push(at);
            let inner = top.descendants().filter(|e| matches!(e.name(), "primitive" | "group"));
            for name in inner.chain([top]).flat_map(|e| [e.id(), e.attr("template")]).flatten() {
                tops.entry(name).or_default().push(at);
            }
        }
        for tag in all().filter(|e| e.name() == "tag") {
            let tagged = tag.children().filter_map(|e| tops.get(e.id()?));
            let tagged = tagged.flatten().copied().collect();
            tops.insert(tag.id().unwrap_or_default(), tagged);
        }
        for constraint in all().filter(|e| matches!(e.name(), "rsc_order" | "rsc_colocation")) {
            let named = ["rsc", "with-rsc", "first", "then"].map(|name| constraint.attr(name));
            let named = constraint.descendants().map(Element::id).chain(named).flatten();
            let mut first = None;
            for top in named.filter_map(|name| tops.get(name)).flatten() {
                let own = root(&mut parents, *top);
                parents[own] = *first.get_or_insert(own);
            }
        }
        let family = |(name, tops): (&str, Vec<usize>)| {
            Some((name.to_owned(), root(&mut parents, *tops.first()?)))
        };
        Self(tops.into_iter().filter_map(family).collect())
    }

    /// The family of a resource, or of an instance such as `db:1`.
    pub(crate) fn family(&self, resource: &str) -> Family {
        self.0.get(resource.split(':').next()?).copied()
    }
}

/// Capacity limits and nodes that are resources order operations without a constraint.
fn joins_all(element: Element<'_>) -> bool {
    match (element.name(), element.attr("name")) {
        ("bundle", _) | ("nvpair", Some("remote-node" | "container")) => true,
        ("nvpair", Some("placement-strategy")) => element.attr("value") != Some("default"),
        ("resource_set", _) => element.attr("id-ref").is_some(),
        _ => element.attr("type") == Some("remote"),
    }
}

fn root(parents: &mut [usize], mut at: usize) -> usize {
    while parents[at] != at {
        parents[at] = parents[parents[at]];
        at = parents[at];
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_sets_tags_and_templates_join_resources() {
        let text = "<cib><configuration><resources><template id='t'/>
            <group id='g'><primitive id='a'/><primitive id='b'/></group>
            <clone id='k'><primitive id='c'/></clone><primitive id='d' template='t'/>
            <primitive id='alone'/></resources><tags><tag id='x'><obj_ref id='k'/></tag></tags>
            <constraints><rsc_order first='b' then='x'/><rsc_colocation><resource_set>
            <resource_ref id='t'/><resource_ref id='k'/></resource_set></rsc_colocation>
            </constraints></configuration></cib>";
        let all = Families::of(&Document::parse(text).unwrap());
        assert!(["b", "c:1", "d"].iter().all(|name| all.family(name) == all.family("a")));
        assert_ne!(all.family("alone").unwrap(), all.family("a").unwrap());
        assert_eq!(all.family("removed"), None);
        let bundled = Document::parse(text.replace("<template", "<bundle")).unwrap();
        assert_eq!(Families::of(&bundled).family("alone"), None);
    }
}
