//! What a reload may change and what it may not.
//!
//! Members, lease times and the tenant belong to the whole cluster. Changing them in one file would
//! make this member disagree with the others. So a reload refuses such a change, and names the
//! command that makes it for all members. A member's addresses may change; this member then tries
//! the new ones too. Paths and sockets cannot change, because they are in use.

use std::collections::{BTreeMap, BTreeSet};

use tierce_remedy::Verb;

use crate::types::Config;

impl Config {
    /// The changes in `new` that a running agent cannot apply, each with the way to make it.
    pub fn refused_changes(&self, new: &Config) -> Vec<String> {
        let mut refused = Vec::new();
        let mut must = |same: bool, what: &str, way: &str| {
            if !same {
                refused.push(format!("{what} may not change while the agent runs; {way}"));
            }
        };
        let restart = "restart the agent";
        must(self.tenant == new.tenant, "tenant", "a tenant is a cluster of its own: set up anew");
        must(self.site == new.site, "site", "a member keeps its name: join as a new member");
        must(self.data == new.data, "data", restart);
        must(self.pki_dir() == new.pki_dir(), "pki", restart);
        must(self.ca == new.ca, "ca", restart);
        must(self.listen == new.listen, "listen", restart);
        must(self.control_path() == new.control_path(), "control", restart);
        must(self.metrics == new.metrics, "metrics", restart);
        must(self.recorder == new.recorder, "recorder", restart);
        must(self.ocf_root == new.ocf_root, "ocf-root", restart);
        must(self.guard == new.guard, "guard", restart);
        let root = |c: &Config| c.root_ticket().map(|ticket| ticket.name.clone());
        must(root(self) == root(new), "the root ticket", "reboot the machine");
        // The node process judges changes of its own settings.
        must(self.site_kind() == new.site_kind(), "cluster", restart);
        must(self.node == new.node, "node", restart);
        must(
            self.timing() == new.timing(),
            "the lease times (profile, timing)",
            "change them in the files of all sites, then restart one agent after the other",
        );
        let names = |c: &Config| -> Vec<_> {
            c.plan().members.into_iter().map(|m| (m.name, m.role)).collect()
        };
        must(
            names(self) == names(new),
            "the members",
            &format!(
                "they change one at a time (R11): {} or {}",
                Verb::SitesAdmit,
                Verb::SitesRemove
            ),
        );
        refused
    }

    /// The resources that `new` assigns to another ticket, each with its present ticket.
    pub fn reassigned_resources(&self, new: &Config) -> Vec<(String, String)> {
        let assignments = |config: &Config| -> BTreeMap<_, _> {
            let tickets = config.tickets.iter();
            tickets
                .flat_map(|t| t.resources.iter().map(|r| (r.id.clone(), t.name.clone())))
                .collect()
        };
        let (old, new) = (assignments(self).into_iter(), assignments(new));
        old.filter(|(id, ticket)| new.get(id).is_some_and(|other| other != ticket)).collect()
    }

    /// The tickets with loss policy freeze.
    pub fn freeze_policy_tickets(&self) -> BTreeSet<String> {
        self.tickets.iter().filter(|t| t.freezes()).map(|t| t.name.clone()).collect()
    }

    /// Names of the tickets that differ in any key. This is only for the answer to a reload.
    pub fn changed_tickets(&self, new: &Config) -> Vec<String> {
        let mut names: Vec<String> =
            self.tickets.iter().chain(&new.tickets).map(|t| t.name.clone()).collect();
        names.sort();
        names.dedup();
        names.retain(|n| self.ticket(n) != new.ticket(n));
        names
    }
}

#[cfg(test)]
mod tests {
    use crate::tests::{changed, sound};

    #[test]
    fn what_belongs_to_the_cluster_or_is_in_use_is_refused_with_the_way() {
        let here = changed("tenant", "tenant");
        for (from, to, word) in [
            ("profile = \"metro-fast\"", "profile = \"lan\"", "lease times"),
            ("name = \"rome\"", "name = \"lyon\"", "R11"),
            ("\"0.0.0.0:7800\"", "\"0.0.0.0:7802\"", "listen may not change"),
            ("\"/var/lib/tierce\"", "\"/srv\"", "data may not change"),
            ("profile", "cluster = {}\nprofile", "cluster may not change"),
            ("profile", "ca = \"/etc/tierce/ca\"\nprofile", "ca may not change"),
        ] {
            let refused = here.refused_changes(&changed(from, to));
            assert!(refused.iter().any(|r| r.contains(word)), "{to}: {refused:?}");
        }
    }

    #[test]
    fn a_tickets_resources_and_policy_may_change() {
        let here = sound();
        for (from, to) in [
            ("id = \"dummy\"", "id = \"d2\""),
            ("mode = \"auto\"", "mode = \"manual\""),
            ("zurich.example", "192.0.2.7"),
        ] {
            assert!(here.refused_changes(&changed(from, to)).is_empty(), "{to}");
        }
        let other = changed("id = \"dummy\"", "id = \"d2\"");
        assert_eq!(here.changed_tickets(&other), ["web"]);
        assert_eq!(here.changed_tickets(&changed("300ms", "200ms")), ["web"]);
        assert!(here.changed_tickets(&sound()).is_empty());
    }
}
