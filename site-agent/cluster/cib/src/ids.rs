//! Finds the elements of a configuration by id, and resolves `id-ref`.
//!
//! An attribute set, a rule or an `nvpair` can refer to another element of the same kind, anywhere
//! in the configuration. The `status` section is not indexed, because it is large and nothing
//! refers into it.

use crate::xml::{Document, Element};
use std::cell::OnceCell;
use std::collections::BTreeMap;

type ElementsById<'a> = BTreeMap<&'a str, Vec<Element<'a>>>;

/// The elements of a document's configuration, by id. The table is built on first use, because many
/// documents have no references.
#[derive(Clone, Debug)]
pub struct IdIndex<'a> {
    doc: &'a Document,
    by_id: OnceCell<ElementsById<'a>>,
}

/// `resolve_ref` visits at most this many elements along a chain of `id-ref` attributes, and treats
/// a longer chain as a cycle.
const MAX_REFERENCE_HOPS: usize = 16;

impl<'a> IdIndex<'a> {
    pub fn new(doc: &'a Document) -> IdIndex<'a> {
        IdIndex { doc, by_id: OnceCell::new() }
    }

    fn elements_by_id(&self) -> &ElementsById<'a> {
        self.by_id.get_or_init(|| {
            let mut table = ElementsById::new();
            let sections = self.doc.root().children().filter(|section| section.name() != "status");
            for element in
                sections.flat_map(|section| std::iter::once(section).chain(section.descendants()))
            {
                if let Some(id) = element.id() {
                    table.entry(id).or_default().push(element);
                }
            }
            table
        })
    }

    /// If several elements have this id, returns the first in document order.
    pub fn get(&self, id: &str) -> Option<Element<'a>> {
        self.elements_by_id().get(id)?.first().copied()
    }

    pub fn get_by_element_name_and_id(&self, name: &str, id: &str) -> Option<Element<'a>> {
        self.elements_by_id().get(id)?.iter().find(|element| element.name() == name).copied()
    }

    /// Returns every element with this id. There can be several, because of duplicate ids, and
    /// because elements such as `resource_ref` use `id` as a reference.
    pub fn get_all(&self, id: &str) -> &[Element<'a>] {
        self.elements_by_id().get(id).map_or(&[], Vec::as_slice)
    }

    /// All ids with their elements, sorted by id.
    pub fn iter(&self) -> impl Iterator<Item = (&'a str, &[Element<'a>])> + '_ {
        self.elements_by_id().iter().map(|(id, elements)| (*id, elements.as_slice()))
    }

    /// Follows `id-ref`, or returns the element itself if it has none. Returns `None` for a
    /// dangling or circular reference.
    pub fn resolve_ref(&self, element: Element<'a>) -> Option<Element<'a>> {
        let mut current = element;
        for _ in 0..MAX_REFERENCE_HOPS {
            match current.attr("id-ref") {
                None => return Some(current),
                Some(id) => current = self.get_by_element_name_and_id(current.name(), id)?,
            }
        }
        None
    }
}
