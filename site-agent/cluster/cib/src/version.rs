//! The version of a CIB: `admin_epoch.epoch.num_updates`.
//!
//! Versions are compared number by number, from the left. If two nodes have different CIBs, the one
//! with the higher version replaces the other. A change of the configuration raises `epoch` and
//! resets `num_updates` to 0. A change of the status raises `num_updates`. Only an administrator
//! sets `admin_epoch`.

use crate::xml::{Document, Element};
use std::fmt;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// Raised only by an administrator, to make one CIB supersede all others.
    pub admin_epoch: u64,
    /// Raised with each change of the configuration.
    pub epoch: u64,
    /// Raised with each change of the status.
    pub num_updates: u64,
}

/// The attributes of `<cib>` that hold the version, the most significant first.
pub const VERSION_ATTRIBUTES: [&str; 3] = ["admin_epoch", "epoch", "num_updates"];

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the CIB's {0} is missing or not an integer: set admin_epoch, epoch and num_updates")]
pub struct InvalidVersion(pub &'static str);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeScope {
    /// Any change outside the status section.
    Configuration,
    Status,
}

impl Version {
    /// Reads the `admin_epoch`, `epoch` and `num_updates` attributes.
    ///
    /// # Errors
    ///
    /// Names the first attribute that is missing or not an unsigned integer.
    pub fn from_element(element: Element<'_>) -> Result<Version, InvalidVersion> {
        let number = |name| {
            element.attr(name).and_then(|text| text.trim().parse().ok()).ok_or(InvalidVersion(name))
        };
        Ok(Version {
            admin_epoch: number(VERSION_ATTRIBUTES[0])?,
            epoch: number(VERSION_ATTRIBUTES[1])?,
            num_updates: number(VERSION_ATTRIBUTES[2])?,
        })
    }

    #[must_use]
    pub fn bumped(self, change: ChangeScope) -> Version {
        match change {
            ChangeScope::Configuration => {
                Version { epoch: self.epoch.saturating_add(1), num_updates: 0, ..self }
            }
            ChangeScope::Status => {
                Version { num_updates: self.num_updates.saturating_add(1), ..self }
            }
        }
    }

    pub fn to_attributes(self) -> [(&'static str, u64); 3] {
        let [admin, epoch, updates] = VERSION_ATTRIBUTES;
        [(admin, self.admin_epoch), (epoch, self.epoch), (updates, self.num_updates)]
    }

    /// Writes the version into a document's root.
    pub fn write_to(self, doc: &mut Document) {
        let root = doc.root().node_id();
        for (name, number) in self.to_attributes() {
            doc.set_attr(root, name, &number.to_string());
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.admin_epoch, self.epoch, self.num_updates)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_compare_lexicographically_and_bump_by_scope() {
        let version = |admin_epoch, epoch, num_updates| Version { admin_epoch, epoch, num_updates };
        assert!(version(1, 0, 0) > version(0, 9, 9));
        assert!(version(0, 2, 0) > version(0, 1, 9));
        assert_eq!(version(1, 2, 3).bumped(ChangeScope::Configuration), version(1, 3, 0));
        assert_eq!(version(1, 2, 3).bumped(ChangeScope::Status), version(1, 2, 4));
        assert_eq!(version(1, 2, 3).to_string(), "1.2.3");
        let mut doc = Document::parse("<cib epoch='x' admin_epoch='0' num_updates='0'/>").unwrap();
        assert_eq!(Version::from_element(doc.root()), Err(InvalidVersion("epoch")));
        version(4, 5, 6).write_to(&mut doc);
        assert_eq!(Version::from_element(doc.root()), Ok(version(4, 5, 6)));
    }
}
