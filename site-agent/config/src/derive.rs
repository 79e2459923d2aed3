//! Values derived from the configuration: timing, founding plan, policies, digest and paths.
//!
//! The *digest* is a hash of the settings that must be equal at all sites: the tenant, the
//! effective lease times, the members, and each ticket's name, policy, `max-loss` and evacuation
//! order. Members compare digests when they connect, so they notice early if only one site's file
//! was edited. Reordering the tables or writing out a default does not change the digest.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sha2::{Digest, Sha256};
use tierce_cluster::control::DEFAULT_CONTROL_SOCKET;
use tierce_ticket::configuration::Role;
use tierce_ticket::entry::{LossPolicy, TicketPolicy};
use tierce_ticket::ids::{AttributeName, MemberName, TicketName};
use tierce_ticket::member::{FoundingPlan, PlannedMember};
use tierce_ticket::timing::{Profile, Timing};

use crate::types::{Config, SiteKind, TicketConfig};
use crate::values::Manager;

/// The wide-area profile is the default, because it tolerates slow links. The price is a slower
/// takeover.
pub(crate) const DEFAULT_PROFILE: Profile = Profile::Wan;
const DEFAULT_MOVE_COOLDOWN: Duration = Duration::from_hours(1);

impl TicketConfig {
    /// Returns true if an address, a route or a DNS name follows the ticket.
    pub fn has_endpoint(&self) -> bool {
        !self.addresses.is_empty() || !self.dns.is_empty() || !self.routes().is_empty()
    }

    /// With this policy, the ticket's services keep running after the lease expires.
    pub fn has_freeze_policy(&self) -> bool {
        self.loss_policy == LossPolicy::Freeze
    }

    pub fn to_ledger_policy(&self, timing: &Timing) -> TicketPolicy {
        let attribute = |(k, v): (&String, &String)| {
            k.parse::<AttributeName>().ok().map(|name| (name, v.clone()))
        };
        TicketPolicy {
            mode: self.mode,
            regrant: self.regrant,
            on_loss: self.loss_policy,
            preferred_sites: self
                .prefer
                .iter()
                .filter_map(|s| s.parse::<MemberName>().ok())
                .collect(),
            min_move_interval: self.move_cooldown.map_or(DEFAULT_MOVE_COOLDOWN, Duration::from),
            required_attributes: self
                .require
                .iter()
                .filter_map(attribute)
                .collect::<BTreeMap<_, _>>(),
            stop_budget: self.stop_budget.map_or(timing.stop_budget, Duration::from),
            is_lent: self.lend.is_some(),
        }
    }
}

impl Config {
    /// Returns true for exactly two sites without an arbitrator.
    pub fn is_two_sites_without_arbitrator(&self) -> bool {
        self.members.len() == 2 && self.members.iter().all(|member| member.role == Role::Site)
    }

    /// Returns false if there are no tickets.
    pub fn all_tickets_have_freeze_policy(&self) -> bool {
        !self.tickets.is_empty() && self.tickets.iter().all(TicketConfig::has_freeze_policy)
    }

    /// Returns the profile's lease times with the `[timing]` overrides applied.
    pub fn timing(&self) -> Timing {
        let base = self.profile.unwrap_or(DEFAULT_PROFILE).timing();
        let overrides = &self.timing;
        let or_default = |s: Option<crate::Span>, d: Duration| s.map_or(d, Duration::from);
        Timing {
            promise: or_default(overrides.promise, base.promise),
            watchdog: or_default(overrides.watchdog, base.watchdog),
            stop_budget: or_default(overrides.stop_budget, base.stop_budget),
            renew_interval: or_default(overrides.renew_interval, base.renew_interval),
            rho_ppm: overrides.rho_ppm.unwrap_or(base.rho_ppm),
            slack: or_default(overrides.slack, base.slack),
            wake_up_latency: or_default(overrides.wake_up_latency, base.wake_up_latency),
            rtt_max: or_default(overrides.rtt_max, base.rtt_max),
            election_timeout: or_default(overrides.election_timeout, base.election_timeout),
        }
    }

    /// Members are sorted by name, so that all sites compute the same plan.
    pub fn founding_plan(&self) -> FoundingPlan {
        let mut members: Vec<PlannedMember> = self
            .members
            .iter()
            .filter_map(|member| {
                let name = member.name.parse().ok()?;
                Some(PlannedMember { name, role: member.role, addresses: member.addresses.clone() })
            })
            .collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        FoundingPlan { members, timing: self.timing() }
    }

    /// All tickets with their policies, in the order of the file.
    pub fn ticket_policies(&self) -> Vec<(TicketName, TicketPolicy)> {
        let timing = self.timing();
        let policy = |t: &TicketConfig| {
            t.name.parse::<TicketName>().ok().map(|n| (n, t.to_ledger_policy(&timing)))
        };
        self.tickets.iter().filter_map(policy).collect()
    }

    pub fn ticket(&self, name: &str) -> Option<&TicketConfig> {
        self.tickets.iter().find(|t| t.name == name)
    }

    /// The first 16 bytes of a SHA-256 over the settings that must be equal at all sites.
    pub fn shared_settings_digest(&self) -> [u8; 16] {
        let mut hasher = CanonicalHasher::default();
        hasher.write_str("tierce/config/1").write_str(&self.tenant);
        let timing = self.timing();
        for duration in [
            timing.promise,
            timing.watchdog,
            timing.stop_budget,
            timing.renew_interval,
            timing.slack,
            timing.wake_up_latency,
            timing.rtt_max,
            timing.election_timeout,
        ] {
            hasher.write_u64(duration.as_nanos() as u64);
        }
        hasher.write_u64(timing.rho_ppm.into());
        let plan = self.founding_plan();
        hasher.write_u64(plan.members.len() as u64);
        for member in &plan.members {
            hasher.write_str(member.name.as_str()).write_str(&member.role.to_string());
            hasher.write_u64(member.addresses.len() as u64);
            for a in &member.addresses {
                hasher.write_str(a);
            }
        }
        let mut policies = self.ticket_policies();
        policies.sort_by(|a, b| a.0.cmp(&b.0));
        hasher.write_u64(policies.len() as u64);
        for (name, policy) in &policies {
            hasher.write_str(name.as_str()).write_policy(policy);
        }
        let data = self.tickets.iter().filter_map(|t| Some((&t.name, t.data.as_ref()?.max_loss())));
        for (name, max_loss) in data.collect::<BTreeMap<_, _>>() {
            hasher.write_str(name).write_str(&format!("{max_loss:?}"));
        }
        for (name, order) in self.evacuation_order() {
            hasher
                .write_str(&name)
                .write_str(&order.group.unwrap_or_default())
                .write_u64(order.after.len() as u64);
            for predecessor in &order.after {
                hasher.write_str(predecessor);
            }
        }
        hasher.finish()
    }
}

/// Prefixes each string with its length, so that the hashed encoding is unambiguous.
#[derive(Default)]
struct CanonicalHasher(Sha256);

impl CanonicalHasher {
    fn write_u64(&mut self, n: u64) -> &mut Self {
        self.0.update(n.to_be_bytes());
        self
    }

    fn write_str(&mut self, text: &str) -> &mut Self {
        self.write_u64(text.len() as u64);
        self.0.update(text.as_bytes());
        self
    }

    fn write_policy(&mut self, policy: &TicketPolicy) {
        self.write_str(&format!("{:?} {:?} {:?}", policy.mode, policy.regrant, policy.on_loss));
        self.write_u64(policy.preferred_sites.len() as u64);
        for site in &policy.preferred_sites {
            self.write_str(site.as_str());
        }
        self.write_u64(policy.min_move_interval.as_nanos() as u64);
        self.write_u64(policy.required_attributes.len() as u64);
        for (name, value) in &policy.required_attributes {
            self.write_str(name.as_str()).write_str(value);
        }
        self.write_u64(policy.stop_budget.as_nanos() as u64).write_u64(policy.is_lent.into());
    }

    fn finish(self) -> [u8; 16] {
        let full = self.0.finalize();
        let mut short = [0; 16];
        short.copy_from_slice(&full[..16]);
        short
    }
}

impl Config {
    /// Resolves relative paths against the config file's directory, because a daemon runs in `/`.
    pub(crate) fn resolve_paths(&mut self, file: &Path) {
        let base = file.parent().unwrap_or(Path::new("")).to_path_buf();
        let resolve = |path: &mut PathBuf| {
            if path.is_relative() {
                *path = base.join(&*path);
            }
        };
        resolve(&mut self.data);
        for path in [
            &mut self.pki,
            &mut self.ca_dir,
            &mut self.control,
            &mut self.recorder_dir,
            &mut self.guard.socket,
        ] {
            path.iter_mut().for_each(resolve);
        }
        if let Some(cluster) = &mut self.cluster {
            let cluster_paths =
                [&mut cluster.socket, &mut cluster.cib_dir, &mut cluster.fence_agent_dir];
            cluster_paths
                .into_iter()
                .flatten()
                .chain(cluster.key_files.iter_mut().flatten())
                .for_each(resolve);
        }
    }

    /// The directory in which `tierce init` creates the certificate authority.
    pub fn initial_ca_dir(&self) -> PathBuf {
        self.data.join("tenant-ca")
    }

    /// Returns the directory that stores the encrypted set-up data for each invitation that this
    /// machine has issued.
    pub fn invitations_dir(&self) -> PathBuf {
        self.data.join("invitations")
    }

    /// The directory in which `tierce pki new-authority` creates the certificate authority.
    pub fn replacement_ca_dir(&self) -> PathBuf {
        self.data.join("authority")
    }

    /// Directory of this member's certificate.
    pub fn pki_dir(&self) -> PathBuf {
        self.pki.clone().unwrap_or_else(|| self.data.join("pki"))
    }

    pub fn site_kind(&self) -> SiteKind {
        let Some(cluster) = &self.cluster else { return SiteKind::Standalone };
        match cluster.manager {
            Manager::Tierce => SiteKind::Nodes(
                cluster.socket.clone().unwrap_or_else(|| DEFAULT_CONTROL_SOCKET.into()),
            ),
            Manager::Pacemaker => {
                SiteKind::Pacemaker { is_follower: cluster.is_follower == Some(true) }
            }
        }
    }

    pub fn control_socket(&self) -> PathBuf {
        self.control.clone().unwrap_or_else(|| self.data.join("control.sock"))
    }

    /// Returns the read-only socket that belongs to a control socket. It needs a directory of its
    /// own, such as `/run/tierce-status`, because only root can enter that of the control socket.
    pub fn status_socket_for(control_socket: &std::path::Path) -> PathBuf {
        let mut dir = control_socket.parent().unwrap_or(control_socket).as_os_str().to_owned();
        dir.push("-status");
        PathBuf::from(dir).join(control_socket.file_name().unwrap_or_default())
    }

    /// Returns the directory for the files that are needed to stop a ticket's services. It is under
    /// `/run`, so that a stop never waits for a disk. An agent that is not root cannot write there,
    /// and uses the data directory instead.
    pub fn runtime_dir(&self) -> PathBuf {
        if nix::unistd::geteuid().is_root() {
            format!("/run/tierce/{}-{}", self.tenant, self.site).into()
        } else {
            self.data.join("resource-agents")
        }
    }

    pub fn guard_socket(&self) -> PathBuf {
        self.guard.socket.clone().unwrap_or_else(|| self.data.join("guard.sock"))
    }
}

#[cfg(test)]
mod tests {
    use tierce_ticket::entry::{FailoverMode, RegrantCondition};

    use super::*;
    use crate::VALID_TOML;
    use crate::tests::{unvalidated_config_with_edit, valid_config};

    #[test]
    fn timing_overrides_replace_only_given_profile_values() {
        let config = unvalidated_config_with_edit(
            "profile = \"metro-fast\"\n",
            "profile = \"lan\"\ntiming = { promise = \"8s\", rho-ppm = 400 }\n",
        );
        let lan = Profile::Lan.timing();
        let expected = Timing { promise: Duration::from_secs(8), rho_ppm: 400, ..lan };
        assert_eq!(config.timing(), expected);
        let none = unvalidated_config_with_edit("profile = \"metro-fast\"\n", "");
        assert_eq!(none.timing(), Profile::Wan.timing());
    }

    #[test]
    fn policies_combine_configured_values_and_defaults() {
        let config = valid_config();
        let (name, policy) = &config.ticket_policies()[0];
        assert_eq!(name.as_str(), "web");
        assert_eq!(
            (policy.mode, policy.regrant, policy.on_loss),
            (FailoverMode::Auto, RegrantCondition::Lapse, LossPolicy::Stop)
        );
        assert_eq!(policy.stop_budget, Duration::from_millis(300));
        assert_eq!(policy.min_move_interval, DEFAULT_MOVE_COOLDOWN);
        assert_eq!(
            policy.preferred_sites.iter().map(MemberName::as_str).collect::<Vec<_>>(),
            ["paris", "rome"]
        );
        let bare = unvalidated_config_with_edit("stop-budget = \"300ms\"\n", "");
        assert_eq!(bare.ticket_policies()[0].1.stop_budget, Duration::from_millis(350));
    }

    #[test]
    fn founding_plan_lists_members_by_name() {
        let names: Vec<_> = valid_config()
            .founding_plan()
            .members
            .iter()
            .map(|member| member.name.to_string())
            .collect();
        assert_eq!(names, ["paris", "rome", "zurich"]);
    }

    #[test]
    fn digest_changes_with_cluster_wide_settings() {
        let baseline = valid_config().shared_settings_digest();
        for (from, to) in [
            ("tenant = \"shop\"", "tenant = \"shoq\""),
            ("profile = \"metro-fast\"", "profile = \"lan\""),
            ("paris.example", "paris2.example"),
            ("role = \"arbitrator\"", "role = \"site\""),
            ("name = \"zurich\"", "name = \"bern\""),
            ("mode = \"auto\"", "mode = \"manual\""),
            ("prefer = [\"paris\", \"rome\"]", "prefer = [\"rome\", \"paris\"]"),
            ("stop-budget = \"300ms\"", "stop-budget = \"301ms\""),
            ("name = \"web\"", "name = \"wob\""),
        ] {
            assert_ne!(
                unvalidated_config_with_edit(from, to).shared_settings_digest(),
                baseline,
                "{to} did not change the digest"
            );
        }
    }

    #[test]
    fn digest_ignores_local_settings_defaults_and_order() {
        let baseline = valid_config().shared_settings_digest();
        for (from, to) in [
            ("site = \"paris\"", "site = \"rome\""),
            ("data = \"/var/lib/tierce\"", "data = \"/srv\""),
            ("listen = \"0.0.0.0:7800\"", "listen = \"0.0.0.0:7801\""),
            ("id = \"dummy\"", "id = \"other\""),
            ("profile = \"metro-fast\"", "profile = \"metro-fast\"\ntiming = { promise = \"1s\" }"),
            ("mode = \"auto\"", "mode = \"auto\"\none-move-per = \"60m\""),
        ] {
            assert_eq!(
                unvalidated_config_with_edit(from, to).shared_settings_digest(),
                baseline,
                "{to} changed the digest"
            );
        }
        let member = "[[member]]\nname = \"rome\"\nrole = \"site\"\naddresses = \
                      [\"rome.example:7800\", \"[2001:db8::1]:7800\"]\n\n";
        assert!(VALID_TOML.contains(member));
        let moved =
            VALID_TOML.replace(member, "").replace("[[ticket]]", &format!("{member}[[ticket]]"));
        let moved = Config::parse(&moved, Path::new("x.toml")).unwrap();
        assert_eq!(
            moved.shared_settings_digest(),
            baseline,
            "the order of members changed the digest"
        );
    }

    #[test]
    fn relative_paths_are_relative_to_the_file() {
        let text = VALID_TOML.replace("\"/var/lib/tierce\"", "\"state\"");
        let config = Config::parse(&text, Path::new("/etc/tierce/a.toml")).unwrap();
        assert_eq!(config.data, Path::new("/etc/tierce/state"));
        assert_eq!(config.control_socket(), Path::new("/etc/tierce/state/control.sock"));
        assert_eq!(config.pki_dir(), Path::new("/etc/tierce/state/pki"));
    }
}
