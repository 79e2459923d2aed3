//! Compares two configurations to decide which changes a reload may apply.
//!
//! Lease times, the tenant and the members' roles belong to the whole cluster. Changing them in one
//! file would make this member disagree with the others. So a reload refuses such a change, and
//! says how to make it instead. The list of members and their addresses may change, because they
//! only say whom to dial. The agent's directories and sockets cannot, because they are in use.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::{DiagnosticLevel, check_config};
use crate::types::{Config, TicketConfig};

impl Config {
    /// Describes each change in `new` that a running agent cannot apply, and how to make it
    /// instead.
    pub fn non_reloadable_changes(&self, new: &Config) -> Vec<String> {
        let mut refused = Vec::new();
        let mut require_unchanged = |is_unchanged: bool, setting: &str, hint: &str| {
            if !is_unchanged {
                refused.push(format!("{setting} may not change while the agent runs; {hint}"));
            }
        };
        let restart = "restart the agent";
        require_unchanged(self.tenant == new.tenant, "tenant", "set up a new cluster instead");
        require_unchanged(
            self.site == new.site,
            "site",
            "a member keeps its name: join as a new member",
        );
        require_unchanged(self.data == new.data, "data", restart);
        require_unchanged(self.pki_dir() == new.pki_dir(), "pki", restart);
        require_unchanged(self.ca_dir == new.ca_dir, "ca", restart);
        require_unchanged(self.listen == new.listen, "listen", restart);
        let can_reach_all =
            |c: &Config| c.find_member_unreachable_from(self.listen_address()).is_none();
        let keeps_reach = can_reach_all(new) || !can_reach_all(self);
        require_unchanged(keeps_reach, "the address family of a member", restart);
        require_unchanged(self.control_socket() == new.control_socket(), "control", restart);
        require_unchanged(self.status_group == new.status_group, "status-group", restart);
        require_unchanged(self.metrics_address == new.metrics_address, "metrics", restart);
        let keeps_api = self.api_address.is_none() || self.api_address == new.api_address;
        require_unchanged(keeps_api, "api", restart);
        require_unchanged(self.recorder_dir == new.recorder_dir, "recorder", restart);
        require_unchanged(self.ocf_root == new.ocf_root, "ocf-root", restart);
        require_unchanged(self.guard == new.guard, "guard", restart);
        let root = |c: &Config| c.root_ticket().map(|ticket| ticket.name.clone());
        require_unchanged(root(self) == root(new), "the root ticket", "reboot the machine");
        // Other keys of `[cluster]` are not compared here, because the node process decides which
        // of them it can reload.
        require_unchanged(self.site_kind() == new.site_kind(), "cluster", restart);
        require_unchanged(self.node == new.node, "node", restart);
        require_unchanged(
            self.timing() == new.timing(),
            "the lease times (profile, timing)",
            "change them in the files of all sites, then restart one agent after the other",
        );
        let keeps_roles = self
            .members
            .iter()
            .all(|old| new.members.iter().all(|new| new.name != old.name || new.role == old.role));
        require_unchanged(keeps_roles, "the role of a member", "add a member with another name");
        refused
    }

    /// Finds the resources that `new` moves to a different ticket. Maps the id of each to the
    /// ticket that it belongs to in `self`.
    pub fn resources_moved_between_tickets(&self, new: &Config) -> BTreeMap<String, String> {
        let assignments = |config: &Config| -> BTreeMap<_, _> {
            let tickets = config.tickets.iter();
            tickets
                .flat_map(|t| t.resources.iter().map(|r| (r.id.clone(), t.name.clone())))
                .collect()
        };
        let (old, new) = (assignments(self).into_iter(), assignments(new));
        old.filter(|(id, ticket)| new.get(id).is_some_and(|other| other != ticket)).collect()
    }

    /// Returns true if both files have the ticket, and only endpoints, probes or handlers differ.
    pub fn differs_only_in_live_settings(&self, new: &Config, ticket: &str) -> bool {
        let without_live_settings = |ticket: &TicketConfig| TicketConfig {
            addresses: Vec::new(),
            dns: Vec::new(),
            bgp: None,
            ospf: None,
            routers: Vec::new(),
            probes: Vec::new(),
            gates: Vec::new(),
            ..ticket.clone()
        };
        let pair = self.ticket(ticket).zip(new.ticket(ticket));
        pair.is_some_and(|(old, new)| without_live_settings(old) == without_live_settings(new))
    }

    /// Adds the addresses and daemon routes that `tickets` have in `old`. Where both have one, that
    /// of `old` counts. Returns `None` if the result is invalid, because nothing could load it.
    pub(crate) fn with_endpoints_of(&self, old: &Config, tickets: &[String]) -> Option<Config> {
        let mut merged = self.clone();
        for ticket in merged.tickets.iter_mut().filter(|ticket| tickets.contains(&ticket.name)) {
            let Some(old) = old.ticket(&ticket.name) else { continue };
            ticket.addresses.retain(|new| old.addresses.iter().all(|old| old.ip != new.ip));
            ticket.addresses.extend_from_slice(&old.addresses);
            for router in &mut ticket.routers {
                let same_daemon = old.routers.iter().filter(|old| old.daemon == router.daemon);
                let known: Vec<_> = same_daemon.flat_map(|old| &old.prefixes).collect();
                router.prefixes.retain(|prefix| !known.contains(&prefix));
            }
            ticket.routers.retain(|router| !router.prefixes.is_empty());
            ticket.routers.extend_from_slice(&old.routers);
        }
        let is_valid = check_config(&merged).iter().all(|d| d.level != DiagnosticLevel::Error);
        is_valid.then_some(merged)
    }

    /// Gives `tickets` the resources that they have in `old`, unless that result is invalid, as
    /// after a resource has passed to another ticket.
    pub(crate) fn with_resources_of(self, old: &Config, tickets: &[String]) -> Config {
        let mut merged = self.clone();
        for ticket in merged.tickets.iter_mut().filter(|ticket| tickets.contains(&ticket.name)) {
            if let Some(old) = old.ticket(&ticket.name) {
                ticket.resources.clone_from(&old.resources);
            }
        }
        let is_valid = check_config(&merged).iter().all(|d| d.level != DiagnosticLevel::Error);
        if is_valid { merged } else { self }
    }

    pub fn tickets_with_freeze_policy(&self) -> BTreeSet<String> {
        self.tickets.iter().filter(|t| t.has_freeze_policy()).map(|t| t.name.clone()).collect()
    }

    /// Returns the sorted names of the tickets that `new` adds, removes or changes.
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
    use crate::tests::{unvalidated_config_with_edit, valid_config};

    #[test]
    fn emergency_copy_keeps_the_endpoints_that_a_ticket_still_runs_with() {
        let config = |hosts: [u8; 2]| {
            let [a, b] = hosts.map(|host| format!("192.0.2.{host}"));
            let text = format!(
                "{}[[ticket.address]]\nip = '{a}'\n[[ticket.address]]\nip = '{b}'\n\
                 [ticket.router]\ndaemon = 'bird'\nprefix = ['{a}/32', '{b}/32']\n",
                crate::VALID_TOML
            );
            crate::Config::parse(&text, "x.toml".as_ref()).unwrap()
        };
        let (old, new) = (config([10, 11]), config([11, 12]));
        assert_eq!(new.with_endpoints_of(&old, &[]).as_ref(), Some(&new));
        let merged = new.with_endpoints_of(&old, &["web".to_owned()]).unwrap().tickets.remove(0);
        let addresses: Vec<_> = merged.addresses.iter().map(|address| address.ip).collect();
        let routed: Vec<_> = merged.routes().iter().map(|route| route.prefix().addr()).collect();
        assert_eq!(format!("{addresses:?}"), "[192.0.2.12, 192.0.2.10, 192.0.2.11]");
        assert_eq!(routed, addresses);
    }

    #[test]
    fn cluster_wide_and_in_use_settings_are_not_reloadable() {
        let current = unvalidated_config_with_edit("tenant", "tenant");
        for (from, to, expected) in [
            ("profile = \"metro-fast\"", "profile = \"lan\"", "lease times"),
            ("role = \"arbitrator\"", "role = \"site\"", "the role of a member"),
            ("\"0.0.0.0:7800\"", "\"0.0.0.0:7802\"", "listen may not change"),
            ("\"/var/lib/tierce\"", "\"/srv\"", "data may not change"),
            ("profile", "cluster = {}\nprofile", "cluster may not change"),
            ("profile", "ca = \"/etc/tierce/ca\"\nprofile", "ca may not change"),
        ] {
            let refused = current.non_reloadable_changes(&unvalidated_config_with_edit(from, to));
            assert!(refused.iter().any(|r| r.contains(expected)), "{to}: {refused:?}");
        }
    }

    #[test]
    fn resources_policy_and_member_addresses_are_reloadable() {
        let current = valid_config();
        for (from, to) in [
            ("id = \"dummy\"", "id = \"d2\""),
            ("mode = \"auto\"", "mode = \"manual\""),
            ("zurich.example", "192.0.2.7"),
            ("name = \"rome\"", "name = \"lyon\""),
        ] {
            assert!(
                current.non_reloadable_changes(&unvalidated_config_with_edit(from, to)).is_empty(),
                "{to}"
            );
        }
        let other = unvalidated_config_with_edit("id = \"dummy\"", "id = \"d2\"");
        assert_eq!(current.changed_tickets(&other), ["web"]);
        assert_eq!(
            current.changed_tickets(&unvalidated_config_with_edit("300ms", "200ms")),
            ["web"]
        );
        assert!(current.changed_tickets(&valid_config()).is_empty());
    }
}
