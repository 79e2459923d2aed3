//! Makes and applies Pacemaker's patchsets (format 2): the changes that turn one CIB into another.
//!
//! A patch is a `diff` element. It has the versions before and after, the digest of the result, and
//! `change` elements: create, delete, modify and move. A change identifies its element by a path of
//! names with `[@id='…']`. Positions count both elements and comments.
//!
//! Deletions and modifications are applied in the order of the patch. Then all moved elements are
//! taken out. Finally, created and moved elements are inserted in the order of their positions, so
//! that the elements before each one are already in place.
//!
//! A path cannot identify one of several elements without an id. To change such an element, the
//! patch deletes and recreates the nearest ancestor that a path can identify. So
//! `apply(diff(a, b))` gives b, and Pacemaker's `crm_diff` gets the same result from the same
//! patch.

mod apply;
mod diff;

pub use apply::{ApplyError, apply};
pub use diff::{DiffError, diff};

use crate::xml::Element;

/// Identifies an element among its siblings in a patch path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PathStep {
    name: String,
    id: Option<String>,
}

impl PathStep {
    fn from_element(element: Element<'_>) -> PathStep {
        PathStep { name: element.name().to_owned(), id: element.id().map(str::to_owned) }
    }

    fn to_xpath(&self) -> String {
        match &self.id {
            Some(id) => format!("/{}[@id='{id}']", self.name),
            None => format!("/{}", self.name),
        }
    }

    /// A step without an id matches any element of that name.
    fn matches(&self, element: Element<'_>) -> bool {
        element.name() == self.name && self.id.as_deref().is_none_or(|id| element.id() == Some(id))
    }
}

#[cfg(test)]
mod tests;
