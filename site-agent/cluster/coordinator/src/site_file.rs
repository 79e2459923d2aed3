//! The `agent.toml` that the nodes of a site share, and each node's report on it (Y4).
//!
//! The replica holds this state only in memory. The nodes' own files are its durable copies, and
//! the agents restore it from them after a restart of the whole site.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tierce_ticket::trail::Actor;

/// Covers the keys that the nodes share, and neither comments nor layout.
pub type SiteFileDigest = [u8; 16];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteFileVersion {
    /// Grows with each change.
    pub generation: u64,
    pub digest: SiteFileDigest,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteFile {
    pub version: SiteFileVersion,
    /// Who has put this version in force first, for the audit trail.
    pub author: Actor,
    pub note: String,
    /// The whole file of the node that has sent it, with that node's local keys.
    pub text: String,
}

/// Hides the text, which may hold passwords.
impl std::fmt::Debug for SiteFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "generation {} by {}", self.version.generation, self.author)
    }
}

/// Whether a node's agent runs with the site's file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiteFileReport {
    InForce,
    /// The text tells an operator why not.
    Refused(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiteFileChange {
    /// Has no effect unless the site's file still has the version `expected`.
    Replace { expected: Option<SiteFileVersion>, file: SiteFile },
    /// Has no effect unless the site's file still has `version`.
    Report { node: String, version: SiteFileVersion, report: SiteFileReport },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteFileState {
    /// `None` until an agent has sent its file.
    pub file: Option<SiteFile>,
    /// The reports on `file`, by node name.
    pub reports: BTreeMap<String, SiteFileReport>,
}

impl SiteFileState {
    pub fn version(&self) -> Option<SiteFileVersion> {
        self.file.as_ref().map(|file| file.version)
    }

    pub(crate) fn apply(&mut self, change: SiteFileChange) {
        match change {
            SiteFileChange::Replace { expected, file } if expected == self.version() => {
                *self = Self { file: Some(file), reports: BTreeMap::new() };
            }
            SiteFileChange::Report { node, version, report } if Some(version) == self.version() => {
                self.reports.insert(node, report);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_of_two_concurrent_files_wins_and_old_reports_do_not_count() {
        let version = |generation| SiteFileVersion { generation, digest: [0; 16] };
        let replace = |expected, generation| SiteFileChange::Replace {
            expected,
            file: SiteFile {
                version: version(generation),
                author: Actor::default(),
                note: String::new(),
                text: "pw".into(),
            },
        };
        let report = |generation| SiteFileChange::Report {
            node: "n".into(),
            version: version(generation),
            report: SiteFileReport::InForce,
        };
        let (mut state, first) = (SiteFileState::default(), Some(version(1)));
        for change in [replace(None, 1), report(1), replace(first, 2), replace(first, 3), report(1)]
        {
            state.apply(change);
        }
        assert_eq!((state.version(), state.reports.len()), (Some(version(2)), 0));
        assert!(!format!("{state:?}").contains("pw"));
    }
}
