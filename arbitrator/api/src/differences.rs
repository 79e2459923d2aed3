//! The keys in which the sites' configurations differ from each other or from the ledger (Y4).

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DifferenceKind {
    /// A setting that must be the same at all sites.
    Shared,
    /// A ticket's policy in the ledger, against the file.
    Ledger,
    /// A resource, address, route or name under a ticket.
    Service,
    /// Like `Service`, but one of the sites lists it in `accept-differences`.
    Accepted,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DifferenceView {
    pub kind: DifferenceKind,
    /// Such as `timing.promise`, `ticket.web.mode` or `ticket.web.resource.files.device`.
    pub key: String,
    /// Set unless `kind` is `Shared`.
    pub ticket: Option<String>,
    pub sides: [DifferenceSide; 2],
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DifferenceSide {
    /// `None` stands for the ledger.
    pub site: Option<String>,
    /// `None` if the key is missing. A value that may be a secret reads `(hidden)`.
    pub value: Option<String>,
}

impl DifferenceView {
    pub fn involves(&self, site: &str) -> bool {
        self.sides.iter().any(|side| side.site.as_deref() == Some(site))
    }
}

impl fmt::Display for DifferenceSide {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.value.as_deref().unwrap_or("missing");
        match &self.site {
            Some(site) => write!(f, "{value} at {site}"),
            None => write!(f, "{value} in the ledger"),
        }
    }
}

impl fmt::Display for DifferenceView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [first, second] = &self.sides;
        write!(f, "{} is {first} and {second}", self.key)
    }
}
