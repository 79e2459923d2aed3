//! Decides in which direction `agent.toml` must travel between this node and its site.

use tierce_cluster::site_file::{SiteFileDigest, SiteFileVersion};

#[derive(Clone, Copy, Debug)]
pub(super) struct FileVersions {
    /// What the ring has.
    pub(super) site: Option<SiteFileVersion>,
    /// The site's version from which this node's file descends.
    pub(super) base: SiteFileVersion,
    /// What this agent has last sent to the ring.
    pub(super) sent: Option<SiteFileVersion>,
    pub(super) in_force: SiteFileDigest,
    /// The last version that this node has refused, and what was in force then.
    pub(super) refused: Option<(SiteFileVersion, SiteFileDigest)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Make this version the base, and leave the file alone.
    AdoptVersion(SiteFileVersion),
    /// Write this version into the file, and make it the base.
    Install(SiteFileVersion),
    /// The file is the site's, but the agent runs with an older one.
    Reload,
    /// The ring lacks the base, as after a restart of all nodes.
    Restore,
    /// An operator has put a changed file in force on this node.
    ShareEdit,
    /// The file has been edited and not reloaded, so this node has nothing to send.
    AwaitOperator,
}

impl FileVersions {
    pub(super) fn is_settled(&self) -> bool {
        self.site == Some(self.base) && self.in_force == self.base.digest
    }

    /// Applies unless `is_settled`. `on_disk` is `None` if the file is not TOML.
    pub(super) fn next_step(&self, on_disk: Option<SiteFileDigest>) -> Step {
        let base = self.base;
        match self.site.filter(|site| *site != base && site.generation >= base.generation) {
            Some(site)
                if self.sent == Some(site)
                    || site.digest == base.digest
                    || Some(site.digest) == on_disk =>
            {
                Step::AdoptVersion(site)
            }
            // Otherwise only the author's node could correct a version, and that may be dead.
            Some(site)
                if self.refused.is_some_and(|(v, then)| v == site && then != self.in_force)
                    && on_disk == Some(self.in_force) =>
            {
                Step::AdoptVersion(site)
            }
            Some(site) => Step::Install(site),
            None if on_disk == Some(base.digest) && self.site == Some(base) => Step::Reload,
            None if on_disk == Some(base.digest) => Step::Restore,
            None if on_disk == Some(self.in_force) => Step::ShareEdit,
            None => Step::AwaitOperator,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version((generation, content): (u64, u8)) -> SiteFileVersion {
        SiteFileVersion { generation, digest: [content; 16] }
    }

    #[test]
    fn newest_version_wins_and_only_an_edit_in_force_is_shared() {
        let (old, base, new) = ((4, b'o'), (5, b'b'), (6, b'n'));
        for (situation, site, in_force, on_disk, expected) in [
            ("a reload here", Some(base), b'e', b'e', Step::ShareEdit),
            ("a reload elsewhere", Some(new), b'b', b'b', Step::Install(version(new))),
            ("an edit of an outdated file", Some(new), b'e', b'e', Step::Install(version(new))),
            ("the same edit everywhere", Some(new), b'b', b'n', Step::AdoptVersion(version(new))),
            ("a refused reload", Some(base), b'o', b'b', Step::Reload),
            ("a cold start", None, b'b', b'b', Step::Restore),
            ("an outdated node has booted first", Some(old), b'b', b'b', Step::Restore),
            ("an edit without a reload", Some(old), b'b', b'e', Step::AwaitOperator),
            ("a tie", Some((5, b'n')), b'b', b'b', Step::Install(version((5, b'n')))),
        ] {
            let (site, base, in_force) = (site.map(version), version(base), [in_force; 16]);
            let versions = FileVersions { site, base, sent: None, in_force, refused: None };
            assert!(!versions.is_settled(), "{situation}");
            assert_eq!(versions.next_step(Some([on_disk; 16])), expected, "{situation}");
        }
    }

    #[test]
    fn only_a_later_edit_overrules_a_refused_version() {
        let (site, base) = (version((6, b'n')), version((5, b'b')));
        let step = |in_force: u8, on_disk: u8| {
            let (in_force, refused) = ([in_force; 16], Some((site, base.digest)));
            let versions = FileVersions { site: Some(site), base, sent: None, in_force, refused };
            versions.next_step(Some([on_disk; 16]))
        };
        assert_eq!([step(b'b', b'b'), step(b'b', b'e')], [Step::Install(site); 2]);
        assert_eq!(step(b'e', b'e'), Step::AdoptVersion(site));
    }

    #[test]
    fn second_edit_is_not_replaced_by_the_first() {
        let (first, base) = (version((6, b'1')), version((5, b'b')));
        let versions = FileVersions {
            site: Some(first),
            base,
            sent: Some(first),
            in_force: [b'2'; 16],
            refused: None,
        };
        assert_eq!(versions.next_step(Some([b'2'; 16])), Step::AdoptVersion(first));
        let rebased = FileVersions { base: first, ..versions };
        assert_eq!(rebased.next_step(Some([b'2'; 16])), Step::ShareEdit);
    }
}
