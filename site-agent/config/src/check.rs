//! Checks a file without running it.
//!
//! An *error* means that the file contradicts itself or is unsafe, and keeps the agent from
//! starting. A *warning* names the cost of a setting that is allowed. An *info* states an
//! assumption. Every finding gives its place in the file and the next step. All findings are
//! reported at once.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_guard_client::GuardMode;
use tierce_remedy::Tierce;
use tierce_ticket::configuration::Role;
use tierce_ticket::ids::MemberName;
use tierce_ticket::limits;
use tierce_ticket::timing::{Timing, show};

use crate::derive::DEFAULT_PROFILE;
use crate::faults::address_fault;
use crate::types::{ClusterConfig, Config, SiteKind};

/// How much a finding matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// The file is refused.
    Error,
    /// Allowed, and it costs something.
    Warning,
    /// Good to know.
    Info,
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Level::Error => "error",
            Level::Warning => "warning",
            Level::Info => "info",
        })
    }
}

/// One finding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnostic {
    /// How much it matters.
    pub level: Level,
    /// What, with its effect.
    pub what: String,
    /// Where in the file: a key, or a table with its name.
    #[serde(rename = "where")]
    pub place: String,
    /// The line, from 1, if the parser found the mistake. Other findings have only a place.
    #[serde(skip)]
    pub line: Option<usize>,
    /// What to do.
    pub next: String,
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.level)?;
        if let Some(line) = self.line {
            write!(f, "line {line}, ")?;
        }
        write!(f, "{}: {}; {}", self.place, self.what, self.next)
    }
}

/// Checks a file; errors first, then in the order of the file.
pub fn check(config: &Config) -> Vec<Diagnostic> {
    let mut c =
        Checker { found: Vec::new(), timing: config.timing(), cluster: config.cluster.is_some() };
    c.names(config);
    c.members(config);
    c.nodes(config);
    c.own_node(config);
    c.times(config);
    c.sockets(config);
    c.guard(config);
    c.sbd(config);
    c.dump(config);
    c.fences(config);
    c.alerts(config);
    c.tickets(config);
    c.root(config);
    c.found.sort_by_key(|f| f.level);
    c.found
}

pub(crate) struct Checker {
    found: Vec<Diagnostic>,
    pub(crate) timing: Timing,
    /// The site has many nodes.
    pub(crate) cluster: bool,
}

impl Checker {
    pub(crate) fn say(
        &mut self,
        level: Level,
        place: impl Into<String>,
        what: impl Into<String>,
        next: impl Into<String>,
    ) {
        let (place, what, next) = (place.into(), what.into(), next.into());
        self.found.push(Diagnostic { level, what, place, line: None, next });
    }

    pub(crate) fn error(&mut self, place: &str, what: impl Into<String>, next: impl Into<String>) {
        self.say(Level::Error, place, what, next);
    }

    pub(crate) fn warn(&mut self, place: &str, what: impl Into<String>, next: impl Into<String>) {
        self.say(Level::Warning, place, what, next);
    }

    // ----- the cluster ---------------------------------------------------------------------

    fn names(&mut self, c: &Config) {
        for (key, value) in [("tenant", &c.tenant), ("site", &c.site)] {
            // Both become DNS labels in certificates, so one rule serves both.
            if let Err(e) = value.parse::<MemberName>() {
                self.error(
                    key,
                    format!("{value:?} is refused: {}", e.why),
                    format!("use {}", e.allowed),
                );
            }
        }
    }

    fn members(&mut self, c: &Config) {
        let mut seen = BTreeSet::new();
        let mut addresses = BTreeSet::new();
        for m in &c.members {
            let place = format!("[[member]] {}", m.name);
            if let Err(e) = m.name.parse::<MemberName>() {
                self.error(
                    &place,
                    format!("the name is refused: {}", e.why),
                    format!("use {}", e.allowed),
                );
            }
            if !seen.insert(&m.name) {
                self.error(&place, "the name appears twice", "names are unique in a tenant");
            }
            if m.addresses.len() > limits::MAX_ADDRESSES {
                let most = limits::MAX_ADDRESSES;
                self.error(&place, "too many addresses", format!("name {most} at the most"));
            }
            if m.addresses.is_empty() && m.name != c.site {
                self.warn(
                    &place,
                    "it has no address: nobody can dial it, it must dial all others",
                    "add its address",
                );
            }
            for a in &m.addresses {
                if let Some(why) = address_fault(a) {
                    let next = "write host:port or [IPv6]:port";
                    self.error(&place, format!("the address {a:?} {why}"), next);
                } else if !addresses.insert(a.clone()) {
                    self.error(
                        &place,
                        format!("the address {a} appears twice"),
                        "each is one member's",
                    );
                }
            }
        }
        match c.members.iter().find(|m| m.name == c.site) {
            None => {
                let next = format!("add a [[member]] with name = \"{}\"", c.site);
                self.error("site", format!("`{}` is not among the members", c.site), next);
            }
            Some(m) if m.role == Role::Arbitrator => {
                let next = "an arbitrator is run by tierce-arbitrator";
                self.error("site", format!("`{}` is an arbitrator, not a site", c.site), next);
            }
            Some(_) => {}
        }
        self.voters(c);
    }

    fn nodes(&mut self, c: &Config) {
        let mut names: BTreeSet<&str> = c.members.iter().map(|m| m.name.as_str()).collect();
        for member in &c.members {
            let place = format!("[[member]] {}, nodes", member.name);
            if !member.nodes.is_empty() && member.role == Role::Arbitrator {
                self.error(&place, "an arbitrator has no nodes", "give it `addresses`");
            }
            let mut ids = BTreeSet::new();
            for node in &member.nodes {
                let name = &node.name;
                if name.is_empty() || !name.chars().all(|c| c.is_ascii_graphic()) {
                    self.error(&place, format!("the name {name:?} is refused"), "use a host name");
                } else if !names.insert(name) {
                    let next = "give each member and each node a name of its own";
                    self.error(&place, format!("the name {name} appears twice"), next);
                }
                if !ids.insert(node.id) {
                    let what = format!("{name} and another node have the same name or id");
                    self.error(&place, what, "give each node of a site its own id");
                }
                if node.addresses.is_empty() {
                    self.error(&place, format!("{name} has no address"), "write IP or IP:PORT");
                }
            }
        }
    }

    /// The keys that only a site with `nodes` has.
    fn own_node(&mut self, c: &Config) {
        let names: Vec<&str> = c.own_nodes().iter().map(|node| node.name.as_str()).collect();
        let cluster = c.cluster.clone().unwrap_or_default();
        if names.is_empty() {
            let what = format!("the [[member]] {} lists no nodes", c.site);
            let next = "add `nodes` there, or delete this key";
            let ClusterConfig { manager, follows, socket, .. } = cluster.clone();
            if cluster != (ClusterConfig { manager, follows, socket, ..ClusterConfig::default() }) {
                self.error("[cluster]", format!("it has keys for nodes, but {what}"), next);
            }
            if c.node.is_some() {
                self.error("node", what, next);
            }
            return;
        }
        if c.node.as_deref().is_none_or(|node| !names.contains(&node)) {
            let next =
                format!("write node = \"NAME\" at the top, with one of {}", names.join(", "));
            self.error("node", "the file does not say which node this machine is", next);
        }
        if matches!(c.site_kind(), SiteKind::Pacemaker { .. }) {
            let next = "list the addresses of its machines in `addresses`, and delete `nodes`";
            self.error("[cluster] manager", "Pacemaker has its own list of nodes", next);
        }
        if let Some(name) = &cluster.arbitrator
            && !c.members.iter().any(|m| m.name == *name && m.role == Role::Arbitrator)
        {
            let next = "name a [[member]] whose role is arbitrator";
            self.error("[cluster] arbitrator", format!("{name} is no arbitrator"), next);
        }
        if cluster.metrics.is_some_and(|at| !at.ip().is_loopback() || Some(at) == c.metrics) {
            let next = "use 127.0.0.1 or [::1], with a port of its own";
            self.error("[cluster] metrics", "the address is not local, or it is the agent's", next);
        }
        // A dead node is known after 1.5 token timeouts. Only then does another agent renew.
        let blip = self.timing.blip_budget(self.timing.stop_budget);
        let unrenewed = cluster.token_ms.map(|ms| std::time::Duration::from_millis(ms) * 3 / 2);
        if let Some(unrenewed) = unrenewed.filter(|unrenewed| *unrenewed > blip) {
            let what = format!(
                "the loss of one node can move the tickets to another site: it is noticed after \
                 {}, and a lease survives only {} without renewal",
                show(unrenewed),
                show(blip)
            );
            self.warn("[cluster] token-ms", what, "lower it, or choose a slower profile");
        }
        // Keys are no part of the file: `check_keys` looks at them.
        let ring = c.node_settings().filter(|_| self.found.iter().all(|f| f.level != Level::Error));
        if let Some(Err(why)) = ring.map(|ring| ring.check_without_keys()) {
            let place = format!("[[member]] {}, nodes", c.site);
            self.error(&place, why.to_string(), "correct the nodes or [cluster]");
        }
    }

    fn voters(&mut self, c: &Config) {
        let (n, place) = (c.members.len(), "[[member]]");
        let sites = c.members.iter().filter(|m| m.role == Role::Site).count();
        match n {
            0 => {}
            1 => self.warn(
                place,
                "one voter: nothing can take over when this member is lost",
                "add a second site and an arbitrator",
            ),
            2 if c.is_pair() => self.warn(
                place,
                format!(
                    "two voters and no arbitrator: nothing fails over by itself when a site is \
                     lost; a person must run {}",
                    Tierce::TicketsGrantForce(&"TICKET", &"SITE")
                ),
                "read docs/two-sites.md, or add an arbitrator at a third place",
            ),
            2 => self.warn(
                place,
                "two voters: when either is lost or cut off, no ticket can move and, once its \
                 lease ends, none can be held",
                "add an arbitrator at a third place",
            ),
            _ if n > limits::MAX_VOTERS => {
                let most = limits::MAX_VOTERS;
                self.error(place, format!("{n} voters"), format!("{most} at the most"));
            }
            _ if n.is_multiple_of(2) => self.warn(
                place,
                format!(
                    "{n} voters are an even count: they survive the loss of {} members, as {} \
                     would",
                    (n - 1) / 2,
                    n - 1
                ),
                "add one voter, or leave one out",
            ),
            _ => {}
        }
        if n > 1 && sites < 2 {
            self.warn(place, "there is one site: tickets have nowhere to go", "add a second site");
        }
    }

    fn times(&mut self, c: &Config) {
        if c.profile.is_none() {
            let what = format!(
                "none is named: {DEFAULT_PROFILE} (T = {}) is taken",
                show(self.timing.promise)
            );
            self.say(Level::Info, "profile", what, "name one: metro-fast, lan, wan, cautious");
        }
        let timing = self.timing;
        let enough = (timing.promise.as_secs() + 1..=600)
            .find(|s| Timing { promise: Duration::from_secs(*s), ..timing }.check().is_ok())
            .map_or(String::new(), |s| format!("; promise = \"{s}s\" in [timing] is enough"));
        for u in timing.check().err().unwrap_or_default() {
            let what = format!(
                "{}: {}: {} = {} is not {} {} = {}",
                u.rule, u.words, u.left, u.left_value, u.relation, u.right, u.right_value
            );
            self.error("timing", what, format!("{}{enough}", u.hint));
        }
        // R16 shortens the lease of a site's other nodes. It must still outlast one late renewal.
        let stop = timing.watchdog_stretched() + timing.stop_budget;
        let needed = stop + timing.renew_every * 2 + timing.rtt_max;
        if c.cluster.is_some()
            && timing.check().is_ok()
            && timing.shrink(timing.holder_time()) < needed
        {
            let what = "after the allowance for clock drift, the nodes' lease is too short";
            self.error("timing", what, "raise promise, or lower rho-ppm");
        }
    }

    fn sockets(&mut self, c: &Config) {
        if c.listen.port() == 0 {
            self.error("listen", "port 0 is another one after each start", "name a port");
        }
        if let Some(m) = c.metrics
            && !m.ip().is_loopback()
        {
            self.error(
                "metrics",
                format!("{m} is not a local address: metrics and health have no authentication"),
                "use 127.0.0.1 or [::1] and let a local collector read them",
            );
        }
        if c.metrics.is_some_and(|m| m == c.listen) {
            self.error("metrics", "it is the address of `listen` too", "give it a port of its own");
        }
        // The kernel's bound for the name of a unix socket.
        for (key, path) in [("control", c.control_path()), ("guard.socket", c.guard_socket())] {
            if path.as_os_str().len() > 107 {
                let next = "choose a shorter path, under /run for example";
                self.error(key, "a socket's path has 107 bytes at the most", next);
            }
        }
    }

    fn guard(&mut self, c: &Config) {
        let place = "[guard] last-resort";
        if matches!(c.site_kind(), SiteKind::Pacemaker { .. }) && c.guard.mode() == GuardMode::KILL
        {
            self.warn(
                place,
                "kill does not reach Pacemaker's resources, except for contained units: a stop \
                 that hangs goes on beyond the lease",
                "use watchdog or sysrq",
            );
        }
        // Tierce's own nodes have theirs.
        if !c.guard.is_on() && !matches!(c.site_kind(), SiteKind::Nodes(_)) {
            self.warn(
                place,
                "there is no guard: when the agent is killed or frozen, what it runs goes on \
                 beyond the lease",
                "use watchdog or sysrq",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::SOUND;
    use crate::tests::{changed, error, sound};

    fn levels(c: &Config, level: Level) -> Vec<String> {
        check(c).into_iter().filter(|f| f.level == level).map(|f| f.to_string()).collect()
    }

    #[test]
    fn the_sound_file_has_no_finding() {
        assert_eq!(check(&sound()), []);
    }

    #[test]
    fn each_fault_is_an_error_that_names_it() {
        let member = "addresses = [\"zurich.example:7801\"]\n";
        for (from, to, word) in [
            ("tenant = \"shop\"", "tenant = \"a shop\"", "tenant"),
            ("site = \"paris\"", "site = \"lyon\"", "not among the members"),
            ("site = \"paris\"", "site = \"zurich\"", "is an arbitrator"),
            ("name = \"rome\"", "name = \"paris\"", "appears twice"),
            ("role = \"arbitrator\"", "role = \"arbiter\"", "did you mean `arbitrator`"),
            ("paris.example:7800", "paris.example", "has no port"),
            ("[2001:db8::1]:7800", "2001:db8::1:7800", "without brackets"),
            ("rome.example:7800", "paris.example:7800", "appears twice"),
            ("profile = \"metro-fast\"", "profile = \"metro\"", "did you mean `metro-fast`"),
            ("profile = \"metro-fast\"", "timing = { promise = \"1s\" }", "I2"),
            ("profile = \"metro-fast\"", "metrics = \"192.0.2.1:9\"", "not a local address"),
            (
                "profile = \"metro-fast\"",
                "guard = { last-resort = \"reboot\" }",
                "none of the words",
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
            ("stop-budget = \"300ms\"", "require = { \"a b\" = \"1\" }", "is refused"),
            ("ocf:heartbeat:Dummy", "ocf:Dummy", "wrong number of parts"),
            ("ocf:heartbeat:Dummy", "ocf:..:Dummy", "leave its directory"),
            ("ocf:heartbeat:Dummy", "lsb:../../bin/sh", "leave its directory"),
            ("ocf:heartbeat:Dummy", "upstart:x", "no known class"),
            ("id = \"dummy\"", "id = \"\"", "is refused"),
            (member, "addresses = [\"z:0\"]\n", "no port from 1"),
        ] {
            let errors = error(from, to);
            assert!(errors.contains(word), "{to}: {errors}");
        }
    }

    #[test]
    fn a_name_outside_its_zone_is_an_error_and_a_key_that_others_may_read_a_warning() {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("site.key");
        std::fs::write(&key, "key site { algorithm hmac-sha256; secret \"\"; };").unwrap();
        std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o644)).unwrap();
        let with = |name: &str, more: &str| {
            let dns = format!(
                "{SOUND}\n[ticket.dns]\nserver = \"192.0.2.53:53\"\nzone = \"example.net\"\n\
                 name = \"{name}\"\naddresses = [\"192.0.2.10\"]\n{more}"
            );
            toml::from_str::<Config>(&dns).unwrap()
        };
        let errors = levels(&with("web.example.org", ""), Level::Error);
        assert!(errors.iter().any(|e| e.contains("not a name within")), "{errors:?}");
        let file = format!("key-file = {key:?}\n");
        for (more, word) in [(file.as_str(), "lets others use it"), ("", "not signed")] {
            let c = with("web.example.net", more);
            let warnings = levels(&c, Level::Warning);
            assert!(warnings.iter().any(|w| w.contains(word)), "{more}: {warnings:?}");
            assert_eq!(levels(&c, Level::Error), [] as [&str; 0]);
        }
    }

    #[test]
    fn doubles_of_tickets_and_resources_are_errors() {
        let two = format!("{SOUND}\n{}", &SOUND[SOUND.find("[[ticket]]").unwrap()..]);
        let c: Config = toml::from_str(&two).unwrap();
        let errors = levels(&c, Level::Error);
        assert!(errors.iter().any(|e| e.contains("[[ticket]] web: the name appears twice")));
        assert!(errors.iter().any(|e| e.contains("resource dummy: the id appears twice")));
    }

    #[test]
    fn what_is_allowed_and_costs_something_is_a_warning_with_its_effect() {
        let zurich = "[[member]]\nname = \"zurich\"\nrole = \"arbitrator\"\n\
            addresses = [\"zurich.example:7801\"]\n";
        let fourth = format!(
            "{zurich}\n[[member]]\nname = \"oslo\"\nrole = \"site\"\naddresses = [\"o:1\"]\n"
        );
        for (from, to, word) in [
            (zurich, "", "two voters"),
            (zurich, "", "never fails over"),
            (zurich, fourth.as_str(), "even count"),
            ("\"ocf:heartbeat:Dummy\"", "'systemd:web'\nmonitor-interval = '0s'", "has no monitor"),
            ("contained = true", "stop-timeout = \"20s\"", "dummy may take 20s"),
            ("prefer =", "accept-uncontained = ['dumy']\nprefer =", "`dumy` is no resource"),
            ("mode = \"auto\"", "loss-policy = \"freeze\"", "go on without a ticket"),
            ("prefer = [\"paris\", \"rome\"]", "prefer = [\"rome\"]", "nowhere to go"),
            (
                "profile = \"metro-fast\"",
                "profile = \"metro-fast\"\nguard = { last-resort = \"off\" }",
                "no guard",
            ),
        ] {
            let c = changed(from, to);
            let warnings = levels(&c, Level::Warning);
            assert!(warnings.iter().any(|e| e.contains(word)), "{to}: {warnings:?}");
            assert_eq!(levels(&c, Level::Error), [] as [&str; 0], "{to}");
        }
    }

    #[test]
    fn a_token_timeout_that_outlasts_the_lease_is_a_warning() {
        for (ms, warns) in [(600, false), (20_000, true)] {
            let text = format!(
                "tenant = 't'\nsite = 's'\nnode = 'n'\nprofile = 'lan'\ncluster.token-ms = {ms}\n\
                 [[member]]\nname = 's'\nrole = 'site'\n\
                 nodes = [{{ name = 'n', id = 1, addresses = ['10.0.0.1'] }}]"
            );
            let mut config: Config = toml::from_str(&text).unwrap();
            config.complete();
            let warnings = levels(&config, Level::Warning);
            assert_eq!(warnings.iter().any(|w| w.contains("loss of one node")), warns, "{ms}");
        }
    }

    #[test]
    fn what_was_taken_for_granted_is_said() {
        let c = changed("profile = \"metro-fast\"\n", "");
        let infos = levels(&c, Level::Info);
        assert!(infos.iter().any(|e| e.contains("wan") && e.contains("20 s")), "{infos:?}");
    }
}
