//! Semantic validation of the configuration.
//!
//! An *error* means that the file is contradictory or unsafe, and prevents the agent from starting.
//! A *warning* names the drawback of a permitted setting. An *info* states an assumption. Each
//! diagnostic has a location and a suggested fix, and all are reported at once.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_guard_client::GuardMode;
use tierce_remedy::Tierce;
use tierce_ticket::configuration::Role;
use tierce_ticket::ids::MemberName;
use tierce_ticket::limits;
use tierce_ticket::timing::{Timing, format_exact_duration};

use crate::derive::DEFAULT_PROFILE;
use crate::types::{ClusterConfig, Config, SiteKind};
use crate::value_syntax::address_syntax_error;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DiagnosticLevel {
    /// The agent refuses to load the file.
    Error,
    /// The setting is permitted, but has a drawback.
    Warning,
    /// States a default or an assumption.
    Info,
}

impl fmt::Display for DiagnosticLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            DiagnosticLevel::Error => "error",
            DiagnosticLevel::Warning => "warning",
            DiagnosticLevel::Info => "info",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnostic {
    pub level: DiagnosticLevel,
    /// The problem and its consequence.
    #[serde(rename = "what")]
    pub message: String,
    /// A key, or a table with its name, such as `[[ticket]] web`.
    #[serde(rename = "where")]
    pub location: String,
    /// The line in the config file, counted from 1. It is known only for mistakes that the parser
    /// found.
    #[serde(skip)]
    pub line: Option<usize>,
    #[serde(rename = "next")]
    pub hint: String,
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.level)?;
        if let Some(line) = self.line {
            write!(f, "line {line}, ")?;
        }
        write!(f, "{}: {}; {}", self.location, self.message, self.hint)
    }
}

/// Returns all diagnostics, sorted by level with errors first.
pub fn check_config(config: &Config) -> Vec<Diagnostic> {
    let mut checker = ConfigChecker {
        diagnostics: Vec::new(),
        timing: config.timing(),
        is_multi_node: config.cluster.is_some(),
    };
    checker.check_tenant_and_site_names(config);
    checker.check_members(config);
    checker.check_member_node_lists(config);
    checker.check_local_node_and_cluster_settings(config);
    checker.check_timing(config);
    checker.check_node_timing(config);
    checker.check_short_lease(config);
    checker.check_socket_addresses(config);
    checker.check_api_address(config);
    checker.check_guard_last_resort(config);
    checker.check_sbd(config);
    checker.check_crash_dump(config);
    checker.check_fence_tables(config);
    checker.check_alerts(config);
    checker.check_tickets(config);
    checker.check_root_ticket(config);
    checker.check_local_keys(config);
    checker.check_accepted_differences(config);
    checker.diagnostics.sort_by_key(|f| f.level);
    checker.diagnostics
}

pub(crate) struct ConfigChecker {
    diagnostics: Vec<Diagnostic>,
    pub(crate) timing: Timing,
    pub(crate) is_multi_node: bool,
}

impl ConfigChecker {
    pub(crate) fn add_diagnostic(
        &mut self,
        level: DiagnosticLevel,
        location: impl Into<String>,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) {
        let (location, message, hint) = (location.into(), message.into(), hint.into());
        self.diagnostics.push(Diagnostic { level, message, location, line: None, hint });
    }

    pub(crate) fn report_error(
        &mut self,
        location: &str,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) {
        self.add_diagnostic(DiagnosticLevel::Error, location, message, hint);
    }

    pub(crate) fn report_warning(
        &mut self,
        location: &str,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) {
        self.add_diagnostic(DiagnosticLevel::Warning, location, message, hint);
    }

    fn check_tenant_and_site_names(&mut self, config: &Config) {
        for (key, value) in [("tenant", &config.tenant), ("site", &config.site)] {
            // The tenant is checked as a `MemberName` too, because both names become DNS labels in
            // certificates.
            if let Err(e) = value.parse::<MemberName>() {
                self.report_error(
                    key,
                    format!("{value:?} is invalid: {}", e.reason),
                    format!("use {}", e.allowed),
                );
            }
        }
    }

    fn check_members(&mut self, config: &Config) {
        let mut names = BTreeSet::new();
        let mut addresses = BTreeSet::new();
        for member in &config.members {
            let location = format!("[[member]] {}", member.name);
            if let Err(e) = member.name.parse::<MemberName>() {
                self.report_error(
                    &location,
                    format!("the name is invalid: {}", e.reason),
                    format!("use {}", e.allowed),
                );
            }
            if !names.insert(&member.name) {
                self.report_error(
                    &location,
                    "the name appears twice",
                    "names are unique in a tenant",
                );
            }
            if member.addresses.len() > limits::MAX_ADDRESSES_PER_MEMBER {
                let max = limits::MAX_ADDRESSES_PER_MEMBER;
                self.report_error(&location, "too many addresses", format!("list at most {max}"));
            }
            if member.addresses.is_empty() && member.name != config.site {
                self.report_warning(
                    &location,
                    "the member has no address, so it can only make outgoing connections",
                    "add its address",
                );
            }
            for address in &member.addresses {
                if let Some(reason) = address_syntax_error(address) {
                    let hint = "write host:port or [IPv6]:port";
                    self.report_error(&location, format!("the address {address:?} {reason}"), hint);
                } else if !addresses.insert(address.clone()) {
                    self.report_error(
                        &location,
                        format!("the address {address} appears twice"),
                        "give each member its own address",
                    );
                }
            }
        }
        match config.members.iter().find(|member| member.name == config.site) {
            None => {
                let hint = format!("add a [[member]] with name = \"{}\"", config.site);
                self.report_error(
                    "site",
                    format!("`{}` is not among the members", config.site),
                    hint,
                );
            }
            Some(member) if member.role == Role::Arbitrator => {
                let hint = "an arbitrator is run by tierce-arbitrator";
                self.report_error(
                    "site",
                    format!("`{}` is an arbitrator, not a site", config.site),
                    hint,
                );
            }
            Some(_) => {}
        }
        self.check_voter_count(config);
    }

    fn check_member_node_lists(&mut self, config: &Config) {
        let mut names: BTreeSet<&str> = config.members.iter().map(|m| m.name.as_str()).collect();
        for member in &config.members {
            let location = format!("[[member]] {}, nodes", member.name);
            if !member.nodes.is_empty() && member.role == Role::Arbitrator {
                self.report_error(&location, "an arbitrator has no nodes", "give it `addresses`");
            }
            let mut ids = BTreeSet::new();
            for node in &member.nodes {
                let name = &node.name;
                if name.is_empty() || !name.chars().all(|ch| ch.is_ascii_graphic()) {
                    self.report_error(
                        &location,
                        format!("the name {name:?} is invalid"),
                        "use a host name",
                    );
                } else if !names.insert(name) {
                    let hint = "give each member and each node a name of its own";
                    self.report_error(&location, format!("the name {name} appears twice"), hint);
                }
                if !ids.insert(node.id) {
                    let message = format!("{name} and another node have the same name or id");
                    self.report_error(&location, message, "give each node of a site its own id");
                }
                if node.addresses.is_empty() {
                    self.report_error(
                        &location,
                        format!("{name} has no address"),
                        "write IP or IP:PORT",
                    );
                }
            }
        }
    }

    /// Validates `node` and the `[cluster]` keys that apply only to a site with `nodes`.
    fn check_local_node_and_cluster_settings(&mut self, config: &Config) {
        let names: Vec<&str> =
            config.local_site_nodes().iter().map(|node| node.name.as_str()).collect();
        let cluster = config.cluster.clone().unwrap_or_default();
        if names.is_empty() {
            let message = format!("the [[member]] {} lists no nodes", config.site);
            let hint = "add `nodes` there, or delete this key";
            let ClusterConfig { manager, is_follower: follows, socket, .. } = cluster.clone();
            if cluster
                != (ClusterConfig {
                    manager,
                    is_follower: follows,
                    socket,
                    ..ClusterConfig::default()
                })
            {
                self.report_error(
                    "[cluster]",
                    format!("it has keys for nodes, but {message}"),
                    hint,
                );
            }
            if config.node.is_some() {
                self.report_error("node", message, hint);
            }
            return;
        }
        if config.node.as_deref().is_none_or(|node| !names.contains(&node)) {
            let hint =
                format!("write node = \"NAME\" at the top, with one of {}", names.join(", "));
            self.report_error("node", "the file does not say which node this machine is", hint);
        }
        if matches!(config.site_kind(), SiteKind::Pacemaker { .. }) {
            let hint = "list the addresses of its machines in `addresses`, and delete `nodes`";
            self.report_error("[cluster] manager", "Pacemaker has its own list of nodes", hint);
        }
        if let Some(name) = &cluster.arbitrator
            && !config
                .members
                .iter()
                .any(|member| member.name == *name && member.role == Role::Arbitrator)
        {
            let hint = "name a [[member]] whose role is arbitrator";
            self.report_error("[cluster] arbitrator", format!("{name} is not an arbitrator"), hint);
        }
        if cluster.arbitrator.is_some() && cluster.two_node == Some(true) {
            let message = "a site with `two-node` asks no arbitrator";
            self.report_error("[cluster] two-node", message, "remove `two-node`");
        }
        if cluster.metrics_address.is_some_and(|address| {
            !address.ip().is_loopback() || Some(address) == config.metrics_address
        }) {
            let hint = "use 127.0.0.1 or [::1], with a port of its own";
            self.report_error(
                "[cluster] metrics",
                "the address is not local, or it is the agent's",
                hint,
            );
        }
        // Key files are validated separately, by `check_referenced_files`.
        let node_settings = config
            .node_settings()
            .filter(|_| self.diagnostics.iter().all(|f| f.level != DiagnosticLevel::Error));
        if let Some(Err(reason)) =
            node_settings.map(|node_settings| node_settings.validate_membership_without_keys())
        {
            let location = format!("[[member]] {}, nodes", config.site);
            self.report_error(&location, reason.to_string(), "correct the nodes or [cluster]");
        }
    }

    fn check_voter_count(&mut self, config: &Config) {
        let (voters, location) = (config.members.len(), "[[member]]");
        let sites = config.members.iter().filter(|member| member.role == Role::Site).count();
        match voters {
            0 => {}
            1 => self.report_warning(
                location,
                "one voter: nothing can take over when this member is lost",
                "add a second site and an arbitrator",
            ),
            2 if config.is_two_sites_without_arbitrator() => self.report_warning(
                location,
                format!(
                    "two voters and no arbitrator: nothing fails over by itself when a site is \
                     lost; a person must run {}",
                    Tierce::TicketsGrantForce(&"TICKET", &"SITE")
                ),
                "read docs/how-to/two-sites.md, or add an arbitrator at a third place",
            ),
            2 => self.report_warning(
                location,
                "two voters: when either is lost or cut off, no ticket can move and, once its \
                 lease ends, none can be held",
                "add an arbitrator at a third place",
            ),
            _ if voters > limits::MAX_VOTERS => {
                let max = limits::MAX_VOTERS;
                self.report_error(
                    location,
                    format!("{voters} voters"),
                    format!("the limit is {max}"),
                );
            }
            _ if voters.is_multiple_of(2) => self.report_warning(
                location,
                format!(
                    "{voters} voters are an even count: they survive the loss of {} members, as {} \
                     would",
                    (voters - 1) / 2,
                    voters - 1
                ),
                "add one voter, or leave one out",
            ),
            _ => {}
        }
        if voters > 1 && sites < 2 {
            self.report_warning(
                location,
                "there is only one site, so tickets cannot fail over",
                "add a second site",
            );
        }
    }

    fn check_timing(&mut self, config: &Config) {
        if config.profile.is_none() {
            let message = format!(
                "not set, so the default {DEFAULT_PROFILE} (T = {}) applies",
                format_exact_duration(self.timing.promise)
            );
            self.add_diagnostic(
                DiagnosticLevel::Info,
                "profile",
                message,
                "choose one of metro-fast, lan, wan, cautious",
            );
        }
        let timing = self.timing;
        let promise_hint = (timing.promise.as_secs() + 1..=600)
            .find(|s| Timing { promise: Duration::from_secs(*s), ..timing }.validate().is_ok())
            .map_or(String::new(), |s| format!("; promise = \"{s}s\" in [timing] is enough"));
        for violation in timing.validate().err().unwrap_or_default() {
            let message = format!(
                "{}: {}: {} = {} is not {} {} = {}",
                violation.rule,
                violation.purpose,
                violation.left_formula,
                violation.left_value,
                violation.relation,
                violation.right_formula,
                violation.right_value
            );
            self.report_error("timing", message, format!("{}{promise_hint}", violation.hint));
        }
        // The nodes of a site get a shorter lease than its agent, to allow for clock drift (rule
        // R16 in docs/explanation/protocol.md). That shorter lease must still cover one missed
        // renewal and a complete stop.
        let stop = timing.watchdog_with_drift() + timing.stop_budget;
        let needed = stop + timing.renew_interval * 2 + timing.rtt_max;
        if config.cluster.is_some()
            && timing.validate().is_ok()
            && timing.shorten_for_drift(timing.usable_lease()) < needed
        {
            let message = "after the allowance for clock drift, the nodes' lease is too short";
            self.report_error("timing", message, "raise promise, or lower rho-ppm");
        }
    }

    fn check_socket_addresses(&mut self, config: &Config) {
        let listen = config.listen_address();
        if let Some(member) = config.find_member_unreachable_from(listen) {
            self.report_warning(
                "listen",
                format!("{member} has no address in the family of {listen}, and cannot be reached"),
                format!("set listen = \"[::]:{}\", which serves both families", listen.port()),
            );
        }
        if listen.port() == 0 {
            self.report_error(
                "listen",
                "port 0 selects a different port at each start",
                "set a fixed port",
            );
        }
        if let Some(address) = config.metrics_address
            && !address.ip().is_loopback()
        {
            self.report_error(
                "metrics",
                format!(
                    "{address} is not a local address: metrics and health have no authentication"
                ),
                "use 127.0.0.1 or [::1] and let a local collector read them",
            );
        }
        let member_addresses = config.members.iter().flat_map(|member| &member.addresses);
        let literals =
            member_addresses.filter_map(|address| Some(("member", address.parse().ok()?)));
        for (key, address) in std::iter::once(("listen", listen)).chain(literals) {
            let mut services = config.tickets.iter().flat_map(|ticket| &ticket.addresses);
            if services.any(|service| service.ip == address.ip()) {
                self.report_error(
                    key,
                    format!("{} is a service address, which moves with its ticket", address.ip()),
                    "use an address that the machine always has",
                );
            }
        }
        if config.metrics_address.is_some_and(|address| address == listen) {
            self.report_error(
                "metrics",
                "`listen` uses the same address",
                "give it a port of its own",
            );
        }
        // `sun_path` holds 108 bytes, including the terminating NUL.
        for (key, path) in
            [("control", config.control_socket()), ("guard.socket", config.guard_socket())]
        {
            if path.as_os_str().len() > 107 {
                let hint = "choose a shorter path, under /run for example";
                self.report_error(key, "the socket path is longer than 107 bytes", hint);
            }
        }
    }

    fn check_guard_last_resort(&mut self, config: &Config) {
        let location = "[guard] last-resort";
        if matches!(config.site_kind(), SiteKind::Pacemaker { .. })
            && config.guard.mode() == GuardMode::KILL
        {
            self.report_warning(
                location,
                "kill does not reach Pacemaker's resources, except for contained units: a stop \
                 that hangs can outlast the lease",
                "use watchdog or sysrq",
            );
        }
        // A site with `nodes` gets no warning: its agent's guard is always off, because the node
        // process runs the guard instead.
        if !config.guard.is_enabled() && !matches!(config.site_kind(), SiteKind::Nodes(_)) {
            self.report_warning(
                location,
                "there is no guard: when the agent is killed or frozen, its services keep running \
                 after the lease expires",
                "use watchdog or sysrq",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::VALID_TOML;
    use crate::tests::{error_message_after_edit, unvalidated_config_with_edit, valid_config};

    fn messages_at_level(config: &Config, level: DiagnosticLevel) -> Vec<String> {
        check_config(config)
            .into_iter()
            .filter(|f| f.level == level)
            .map(|f| f.to_string())
            .collect()
    }

    #[test]
    fn valid_config_has_no_diagnostics() {
        assert_eq!(check_config(&valid_config()), []);
    }

    #[test]
    fn each_invalid_setting_yields_specific_error() {
        let member = "addresses = [\"zurich.example:7801\"]\n";
        for (from, to, expected) in [
            ("tenant = \"shop\"", "tenant = \"a shop\"", "tenant"),
            ("site = \"paris\"", "site = \"lyon\"", "not among the members"),
            ("site = \"paris\"", "site = \"zurich\"", "is an arbitrator"),
            ("name = \"rome\"", "name = \"paris\"", "appears twice"),
            ("role = \"arbitrator\"", "role = \"arbiter\"", "did you mean `arbitrator`"),
            ("paris.example:7800", "paris.example", "has no port"),
            ("[2001:db8::1]:7800", "2001:db8::1:7800", "without brackets"),
            (
                "mode = \"auto\"",
                "mode = \"auto\"\naddress = { ip = '2001:db8::1', interface = 'lo' }",
                "is a service address",
            ),
            ("rome.example:7800", "paris.example:7800", "appears twice"),
            ("profile = \"metro-fast\"", "profile = \"metro\"", "did you mean `metro-fast`"),
            ("profile = \"metro-fast\"", "timing = { promise = \"1s\" }", "I2"),
            ("profile = \"metro-fast\"", "metrics = \"192.0.2.1:9\"", "not a local address"),
            (
                "profile = \"metro-fast\"",
                "guard = { last-resort = \"reboot\" }",
                "not a valid value",
            ),
            ("mode = \"auto\"", "mode = \"automatic\"", "did you mean `auto`"),
            ("mode = \"auto\"", "mode = \"auto\"\nloss-policy = \"freeze\"", "manual"),
            ("mode = \"auto\"", "regrant = \"fence\"", "did you mean `fenced`"),
            ("prefer = [\"paris\", \"rome\"]", "prefer = [\"roma\"]", "did you mean `rome`"),
            ("prefer = [\"paris\", \"rome\"]", "prefer = [\"zurich\"]", "not a site"),
            (
                "profile =",
                "cluster = {}\ntiming = { promise = '63s', stop-budget = '50s', \
                 rho-ppm = 100000 }\nprofile =",
                "clock drift",
            ),
            ("stop-budget = \"300ms\"", "stop-budget = \"2s\"", "B = 350ms"),
            ("stop-budget = \"300ms\"", "require = { \"a b\" = \"1\" }", "is invalid"),
            ("ocf:heartbeat:Dummy", "ocf:Dummy", "wrong number of parts"),
            ("ocf:heartbeat:Dummy", "ocf:..:Dummy", "leave its directory"),
            ("ocf:heartbeat:Dummy", "lsb:../../bin/sh", "leave its directory"),
            ("ocf:heartbeat:Dummy", "upstart:x", "unknown class"),
            ("id = \"dummy\"", "id = \"\"", "is invalid"),
            (member, "addresses = [\"z:0\"]\n", "no port from 1"),
        ] {
            let errors = error_message_after_edit(from, to);
            assert!(errors.contains(expected), "{to}: {errors}");
        }
    }

    #[test]
    fn link_local_service_address_is_error() {
        for (ip, is_refused) in [("fe80::1", true), ("169.254.0.1", true), ("fd00::1", false)] {
            let text = format!("{VALID_TOML}\n[ticket.address]\nip = '{ip}'\ninterface = 'lan0'");
            let config = toml::from_str::<Config>(&text).unwrap();
            let errors = messages_at_level(&config, DiagnosticLevel::Error);
            assert_eq!(errors.iter().any(|e| e.contains("link-local")), is_refused, "{errors:?}");
        }
    }

    #[test]
    fn dns_name_outside_zone_is_error_and_insecure_key_is_warning() {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("site.key");
        std::fs::write(&key, "key site { algorithm hmac-sha256; secret \"\"; };").unwrap();
        std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o644)).unwrap();
        let dns_config = |name: &str, extra_toml: &str| {
            let dns = format!(
                "{VALID_TOML}\n[ticket.dns]\nserver = \"192.0.2.53:53\"\nzone = \"example.net\"\n\
                 name = \"{name}\"\naddresses = [\"192.0.2.10\"]\n{extra_toml}"
            );
            toml::from_str::<Config>(&dns).unwrap()
        };
        let errors = messages_at_level(&dns_config("web.example.org", ""), DiagnosticLevel::Error);
        assert!(errors.iter().any(|e| e.contains("not a name within")), "{errors:?}");
        let file = format!("key-file = {key:?}\n");
        for (extra_toml, expected) in [(file.as_str(), "lets others use it"), ("", "not signed")] {
            let config = dns_config("web.example.net", extra_toml);
            let warnings = messages_at_level(&config, DiagnosticLevel::Warning);
            assert!(warnings.iter().any(|w| w.contains(expected)), "{extra_toml}: {warnings:?}");
            assert_eq!(messages_at_level(&config, DiagnosticLevel::Error), [] as [&str; 0]);
        }
    }

    #[test]
    fn duplicate_tickets_and_resources_are_errors() {
        let duplicated =
            format!("{VALID_TOML}\n{}", &VALID_TOML[VALID_TOML.find("[[ticket]]").unwrap()..]);
        let config: Config = toml::from_str(&duplicated).unwrap();
        let errors = messages_at_level(&config, DiagnosticLevel::Error);
        assert!(errors.iter().any(|e| e.contains("[[ticket]] web: the name appears twice")));
        assert!(errors.iter().any(|e| e.contains("resource dummy: the id appears twice")));
    }

    #[test]
    fn two_resources_for_one_unit_are_an_error() {
        let text =
            format!("{VALID_TOML}\n{}", &VALID_TOML[VALID_TOML.find("[[ticket]]").unwrap()..]);
        let mut config: Config = toml::from_str(&text).unwrap();
        config.tickets[0].resources[0].agent = "systemd:web.service".into();
        for (agent, is_refused) in [("lsb:web", true), ("systemd:web@1", false)] {
            config.tickets[1].resources[0].agent = agent.into();
            let errors = messages_at_level(&config, DiagnosticLevel::Error);
            assert_eq!(errors.iter().any(|e| e.contains("already manages")), is_refused);
        }
    }

    #[test]
    fn risky_settings_yield_warnings_but_no_errors() {
        let zurich = "[[member]]\nname = \"zurich\"\nrole = \"arbitrator\"\n\
            addresses = [\"zurich.example:7801\"]\n";
        let fourth = format!(
            "{zurich}\n[[member]]\nname = \"oslo\"\nrole = \"site\"\naddresses = [\"o:1\"]\n"
        );
        for (from, to, expected) in [
            (zurich, "", "two voters"),
            (zurich, "", "never fails over"),
            (zurich, fourth.as_str(), "even count"),
            ("\"ocf:heartbeat:Dummy\"", "'systemd:web'\nmonitor-interval = '0s'", "has no monitor"),
            ("contained = true", "stop-timeout = \"20s\"", "dummy may take 20s"),
            ("prefer =", "accept-uncontained = ['dumy']\nprefer =", "`dumy` is not a resource"),
            ("mode = \"auto\"", "loss-policy = \"freeze\"", "keep running without a ticket"),
            ("prefer = [\"paris\", \"rome\"]", "prefer = [\"rome\"]", "cannot fail over"),
            (
                "profile = \"metro-fast\"",
                "profile = \"metro-fast\"\nguard = { last-resort = \"off\" }",
                "no guard",
            ),
        ] {
            let config = unvalidated_config_with_edit(from, to);
            let warnings = messages_at_level(&config, DiagnosticLevel::Warning);
            assert!(warnings.iter().any(|e| e.contains(expected)), "{to}: {warnings:?}");
            assert_eq!(messages_at_level(&config, DiagnosticLevel::Error), [] as [&str; 0], "{to}");
        }
    }

    #[test]
    fn short_stop_budget_under_pacemaker_yields_warning() {
        for (profile, expected) in [("lan", true), ("wan", false)] {
            let keys = format!("profile = '{profile}'\ncluster.manager = 'pacemaker'");
            let mut config = unvalidated_config_with_edit("profile = \"metro-fast\"", &keys);
            config.tickets[0].stop_budget = None;
            let warnings = messages_at_level(&config, DiagnosticLevel::Warning);
            assert_eq!(warnings.iter().any(|w| w.contains("reloads systemd")), expected);
        }
    }

    #[test]
    fn default_profile_is_reported_as_info() {
        let config = unvalidated_config_with_edit("profile = \"metro-fast\"\n", "");
        let infos = messages_at_level(&config, DiagnosticLevel::Info);
        assert!(infos.iter().any(|e| e.contains("wan") && e.contains("20 s")), "{infos:?}");
    }
}
