//! Parses and validates a lab's topology file: its nodes, links and the service under test.
//!
//! Keys follow containerlab where possible (`nodes`, `links`, `endpoints`, `kind`,
//! `startup-config`, `exec`). Unknown keys are rejected with the line number and a suggestion.
//! Validation reports all problems together, before anything is built.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::IpNet;
use serde::de::{Deserializer, Error as _};
use serde::{Deserialize, Serialize};
use tierce_api::units::{Span, parse_percentage};
use toml::Spanned;

use super::plan::NetworkPlan;
use crate::error::{Result, RigError};
use crate::limits::{MAX_EXEC_COMMANDS_PER_NODE, MAX_LAB_LINKS, MAX_LAB_NODES, MAX_TOPOLOGY_BYTES};
use crate::net::LinkRule;

pub const DEFAULT_TOPOLOGY: &str = include_str!("two-sites.toml");

/// The built-in topologies by name, the default first.
const BUILT_IN_TOPOLOGIES: [(&str, &str); 4] = [
    ("two-sites", DEFAULT_TOPOLOGY),
    ("as-per-site", include_str!("as-per-site.toml")),
    ("two-uplinks", include_str!("two-uplinks.toml")),
    ("ipv6-only", include_str!("ipv6-only.toml")),
];

/// Returns the file of a built-in topology. The error lists their names.
pub fn built_in_topology_text(name: &str) -> Result<&'static str> {
    let found = BUILT_IN_TOPOLOGIES.iter().find(|(known, _)| *known == name);
    found.map(|(_, text)| *text).ok_or_else(|| RigError::NotFound {
        name: name.to_owned(),
        available: BUILT_IN_TOPOLOGIES.map(|(name, _)| name).join(", "),
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LabNodeKind {
    /// Probes the service address.
    Client,
    /// Runs no daemons. If it has an AS number (`as`), routers expect a BGP speaker on it.
    Linux,
    /// Forwards packets, and peers by BGP with every neighbour that has an AS number.
    Router,
    /// Authoritative for the lab's zone. The server whose name sorts first is the primary.
    #[serde(rename = "authority")]
    NameServer,
    /// A caching name server.
    Resolver,
    Site,
    Arbitrator,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DaemonKind {
    /// FRRouting's daemons zebra and bgpd, plus ospfd and bfdd if the node needs them.
    Frr,
    Bird,
    Bind,
    Knot,
}

impl LabNodeKind {
    /// The first daemon in the result is the default for this kind of node.
    fn supported_daemons(self) -> &'static [DaemonKind] {
        match self {
            Self::Router => &[DaemonKind::Frr, DaemonKind::Bird],
            Self::NameServer => &[DaemonKind::Bind, DaemonKind::Knot],
            _ => &[],
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Linux => "linux",
            Self::Router => "router",
            Self::NameServer => "authority",
            Self::Resolver => "resolver",
            Self::Site => "site",
            Self::Arbitrator => "arbitrator",
        }
    }
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Topology {
    /// Only one lab with a given name can run on a host.
    pub name: String,
    #[serde(default)]
    pub service: Service,
    /// The BGP hold time that routers propose. A session uses the lower of the two proposals.
    #[serde(default = "default_hold_time", deserialize_with = "deserialize_duration")]
    pub hold_time: Duration,
    /// If false, routers keep their default, and compare MEDs only between routes from one AS.
    #[serde(default = "default_true")]
    pub always_compare_med: bool,
    pub nodes: BTreeMap<String, Spanned<LabNodeConfig>>,
    #[serde(default)]
    pub links: Vec<Spanned<LabLinkConfig>>,
}

/// The service under test. Its address moves between the sites.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct Service {
    /// Its family is that of the whole lab.
    pub address: IpAddr,
    pub port: u16,
    /// The ticket's name, which is also the service's host name in the lab's DNS zone.
    pub ticket: String,
    /// Gives the ticket an HTTP probe of the service address.
    pub probe: bool,
    /// A replicated data store whose primary follows the ticket. Only a drill sets this; the
    /// topology file cannot.
    #[serde(skip)]
    pub store: Option<ServiceStore>,
}

/// The built-in store of `tierce-lab`, with a copy at each site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServiceStore {
    /// `tierce-lab` acts as the data driver when it is invoked under this name.
    pub driver: &'static str,
    /// The store listens on this TCP port on all addresses of a site.
    pub port: u16,
    pub max_loss_bytes: u64,
}

impl Default for Service {
    fn default() -> Self {
        let address = Ipv4Addr::new(192, 0, 2, 10).into();
        Self { address, port: 80, ticket: "web".to_owned(), probe: false, store: None }
    }
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct LabNodeConfig {
    pub kind: LabNodeKind,
    /// Only valid for routers and authoritative name servers.
    pub daemon: Option<DaemonKind>,
    /// Defaults to 65000 for routers, and counts up from 65001 for sites.
    #[serde(rename = "as")]
    pub asn: Option<u32>,
    /// Routers only. Without BGP, a router has just the static routes, as a management network has.
    #[serde(default = "default_true")]
    pub bgp: bool,
    /// Routers only: also runs OSPF on the links (area 0, point-to-point).
    #[serde(default)]
    pub ospf: bool,
    /// The interval between BFD packets, for routers only. Three missed packets take a BGP
    /// neighbour down. Zero disables BFD.
    #[serde(default, deserialize_with = "deserialize_duration")]
    #[serde(rename = "bfd")]
    pub bfd_interval: Duration,
    /// Replaces the generated daemon config. Relative to the topology file.
    pub startup_config: Option<PathBuf>,
    /// Shell commands that run after the addresses are assigned and before the daemons start.
    #[serde(default)]
    pub exec: Vec<String>,
}

impl LabNodeConfig {
    pub fn daemon_or_default(&self) -> Option<DaemonKind> {
        self.daemon.or_else(|| self.kind.supported_daemons().first().copied())
    }
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct LabLinkConfig {
    /// The two ends of the link, each in the form `node:interface`.
    pub endpoints: [String; 2],
    /// One address per endpoint, such as `10.0.0.1/30`. Assigned automatically by default.
    pub addresses: Option<[String; 2]>,
    /// One-way delay, which applies to both directions.
    #[serde(default, deserialize_with = "deserialize_duration")]
    pub delay: Duration,
    /// Upper bound of a random extra delay.
    #[serde(default, deserialize_with = "deserialize_duration")]
    pub jitter: Duration,
    /// Probability of packet loss, from 0 to 1. The topology file gives a percentage, such as `1%`.
    #[serde(default, deserialize_with = "deserialize_percentage")]
    pub loss: f64,
    /// Bandwidth limit in bytes per second. The topology file gives bits per second, such as
    /// `10mbit`.
    #[serde(default, deserialize_with = "deserialize_rate")]
    pub rate: Option<u32>,
    /// Puts a switch between the ends, so that neither sees a loss of carrier, and delay and loss
    /// can be changed at run time. Implied by `delay`, `jitter`, `loss` and `rate`.
    #[serde(default)]
    pub switched: bool,
}

impl LabLinkConfig {
    /// Returns `None` for a plain link, which needs no switch.
    pub fn link_rule_if_switched(&self) -> Option<LinkRule> {
        let rule = LinkRule {
            delay: self.delay,
            jitter: self.jitter,
            loss_probability: self.loss,
            max_bytes_per_sec: self.rate,
            ..LinkRule::default()
        };
        (self.switched || rule != LinkRule::default()).then_some(rule)
    }

    /// Returns node and interface for each end. The interface is empty if the colon is missing.
    pub(super) fn split_endpoints(&self) -> [(&str, &str); 2] {
        [0, 1].map(|n| self.endpoints[n].split_once(':').unwrap_or((&self.endpoints[n], "")))
    }
}

fn default_true() -> bool {
    true
}

fn default_hold_time() -> Duration {
    Duration::from_secs(9)
}

/// Converts a bit rate such as "10mbit" to bytes per second.
fn parse_rate(text: &str) -> std::result::Result<u32, String> {
    let units = [("kbit", 1e3), ("mbit", 1e6), ("gbit", 1e9)];
    let found = units.iter().find_map(|(unit, scale)| {
        let bits = text.strip_suffix(unit)?.parse::<f64>().ok()? * scale;
        (8.0..=8.0 * f64::from(u32::MAX)).contains(&bits).then_some((bits / 8.0) as u32)
    });
    found.ok_or_else(|| format!("`{text}` is not a valid rate; write for example \"10mbit\""))
}

fn deserialize_duration<'de, D: Deserializer<'de>>(
    d: D,
) -> std::result::Result<Duration, D::Error> {
    Span::deserialize(d).map(Duration::from)
}

fn deserialize_percentage<'de, D: Deserializer<'de>>(d: D) -> std::result::Result<f64, D::Error> {
    parse_percentage(&String::deserialize(d)?).map_err(D::Error::custom)
}

fn deserialize_rate<'de, D: Deserializer<'de>>(d: D) -> std::result::Result<Option<u32>, D::Error> {
    parse_rate(&String::deserialize(d)?).map(Some).map_err(D::Error::custom)
}

impl Topology {
    /// Reads and validates a topology file. Paths in the file are relative to its directory.
    pub fn load(path: &Path) -> Result<Self> {
        let map_error = || RigError::io(format!("reading {}", path.display()));
        let size = std::fs::metadata(path).map_err(map_error())?.len();
        if size > MAX_TOPOLOGY_BYTES {
            let finding = format!("the file has {size} bytes; the limit is {MAX_TOPOLOGY_BYTES}");
            return Err(RigError::InvalidTopology {
                file: path.to_owned(),
                problems: vec![finding],
            });
        }
        Self::parse(&std::fs::read_to_string(path).map_err(map_error())?, path)
    }

    /// The built-in lab: a client, two sites with an arbitrator, a router, two name servers.
    pub fn built_in() -> Result<Self> {
        Self::parse(DEFAULT_TOPOLOGY, Path::new("two-sites.toml"))
    }

    /// Fails if no built-in topology has this name.
    pub fn built_in_named(name: &str) -> Result<Self> {
        Self::parse(built_in_topology_text(name)?, Path::new(name))
    }

    /// `path` appears in errors, and `startup-config` paths are resolved against its directory.
    pub fn parse(text: &str, path: &Path) -> Result<Self> {
        let invalid =
            |findings| RigError::InvalidTopology { file: path.to_owned(), problems: findings };
        let mut topology: Self = toml::from_str(text).map_err(|e| {
            let offset = e.span().map_or(text.len(), |s| s.start);
            invalid(vec![format!(
                "line {}: {}",
                line_number_at(text, offset),
                add_spelling_suggestion(e.message())
            )])
        })?;
        let findings = topology.find_problems(text);
        if !findings.is_empty() {
            return Err(invalid(findings));
        }
        let base = path.parent().unwrap_or(Path::new(""));
        for node in topology.nodes.values_mut() {
            let startup_config = &mut node.get_mut().startup_config;
            *startup_config = startup_config.take().map(|file| base.join(file));
        }
        Ok(topology)
    }

    fn find_problems(&self, text: &str) -> Vec<String> {
        let mut findings = Vec::new();
        let mut report = |offset: Option<usize>, message: String| {
            let line = offset
                .map_or(String::new(), |offset| format!("line {}: ", line_number_at(text, offset)));
            findings.push(line + &message);
        };
        for (message, name) in [("lab", &self.name), ("ticket", &self.service.ticket)] {
            if !is_valid_name(name) {
                report(None, format!("`{name}` is not a valid {message} name; {NAME_SYNTAX_HINT}"));
            }
        }
        if !(3..=65_535).contains(&self.hold_time.as_secs()) {
            report(None, "hold-time must be between 3s and 65535s, as BGP requires".to_owned());
        }
        if self.nodes.is_empty()
            || self.nodes.len() > MAX_LAB_NODES
            || self.links.len() > MAX_LAB_LINKS
        {
            report(
                None,
                format!("a lab has 1 to {MAX_LAB_NODES} nodes and up to {MAX_LAB_LINKS} links"),
            );
        }
        for (name, node) in &self.nodes {
            if let Some(message) = self.find_node_problem(name, node.get_ref()) {
                report(Some(node.span().start), message);
            }
        }
        let mut used_endpoints = BTreeSet::new();
        for link in &self.links {
            for message in self.find_link_problems(link.get_ref(), &mut used_endpoints) {
                report(Some(link.span().start), message);
            }
        }
        let count = |kind| self.nodes.values().filter(|n| n.get_ref().kind == kind).count();
        if count(LabNodeKind::Site) > 0
            && (count(LabNodeKind::Site) < 2 || count(LabNodeKind::Arbitrator) != 1)
        {
            report(
                None,
                "a lab with sites needs at least two sites and exactly one arbitrator".to_owned(),
            );
        }
        if findings.is_empty()
            && let Some((a, b)) = NetworkPlan::from_topology(self).find_overlapping_links()
        {
            let [a, b] = [a, b].map(|n| self.links[n].get_ref().endpoints.join(" to "));
            findings
                .push(format!("{a} and {b} share a network; change the `addresses` of one link"));
        }
        findings
    }

    fn find_node_problem(&self, name: &str, node: &LabNodeConfig) -> Option<String> {
        let supported = node.kind.supported_daemons();
        let linked = self
            .links
            .iter()
            .any(|l| l.get_ref().split_endpoints().iter().any(|(n, _)| *n == name));
        if !is_valid_name(name) {
            Some(format!("`{name}` is not a valid node name; {NAME_SYNTAX_HINT}"))
        } else if node.daemon.is_some_and(|d| !supported.contains(&d)) {
            let supported = if supported.is_empty() {
                "remove `daemon`".to_owned()
            } else {
                format_daemon_choices(supported)
            };
            Some(format!("{name}: unsupported daemon for kind {}; {supported}", node.kind.as_str()))
        } else if (node.ospf || !node.bfd_interval.is_zero()) && node.kind != LabNodeKind::Router {
            Some(format!("{name}: only routers have `ospf` and `bfd`; start a speaker by hand"))
        } else if !node.bgp && (node.kind != LabNodeKind::Router || node.ospf || node.asn.is_some())
        {
            Some(format!("{name}: `bgp = false` is for a router without `as` and `ospf`"))
        } else if node.ospf && self.service.address.is_ipv6() {
            Some(format!("{name}: the lab has no OSPFv3; use `startup-config` for it"))
        } else if !node.bfd_interval.is_zero() && !BFD_INTERVAL_RANGE.contains(&node.bfd_interval) {
            Some(format!("{name}: `bfd` must be between 10ms and 1s"))
        } else if node.startup_config.is_some() && node.daemon_or_default().is_none() {
            Some(format!("{name}: `startup-config` is for routers and authorities; use `exec`"))
        } else if node.exec.len() > MAX_EXEC_COMMANDS_PER_NODE {
            Some(format!(
                "{name}: more than {MAX_EXEC_COMMANDS_PER_NODE} commands; put them into a script"
            ))
        } else if !linked {
            Some(format!("{name} has no link; add one, or remove the node"))
        } else {
            None
        }
    }

    fn find_link_problems(
        &self,
        link: &LabLinkConfig,
        used_endpoints: &mut BTreeSet<String>,
    ) -> Vec<String> {
        let mut findings = Vec::new();
        for end in &link.endpoints {
            let Some((node, interface)) = end.split_once(':') else {
                findings.push(format!("`{end}` is not a valid endpoint; write \"node:interface\""));
                continue;
            };
            if !self.nodes.contains_key(node) {
                let names: Vec<&str> = self.nodes.keys().map(String::as_str).collect();
                findings.push(format!(
                    "there is no node `{node}`; {}",
                    suggest_alternative(node, &names)
                ));
            }
            let is_allowed = interface.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
            if !(1..=15).contains(&interface.len()) || !is_allowed || interface == "lo" {
                findings.push(format!(
                    "`{interface}` is not a valid interface name; write for example eth1"
                ));
            }
            if !used_endpoints.insert(end.clone()) {
                findings.push(format!("{end} is already used by a link; choose another interface"));
            }
        }
        if link.split_endpoints()[0].0 == link.split_endpoints()[1].0 {
            findings.push("both ends are on the same node".to_owned());
        }
        if let Some([a, b]) = &link.addresses {
            let parse = |text: &String| {
                let is_usable = |net: &IpNet| {
                    net.addr().is_ipv4() == self.service.address.is_ipv4() && net.prefix_len() > 0
                };
                text.parse().ok().filter(is_usable).ok_or_else(|| {
                    format!(
                        "`{text}` is not an address of the service's family with a prefix length, \
                         such as \"10.0.0.1/30\""
                    )
                })
            };
            match (parse(a), parse(b)) {
                (Ok(a), Ok(b)) if a.trunc() == b.trunc() && a != b => {}
                (Ok(_), Ok(_)) => findings
                    .push(format!("{a} and {b} must be different addresses in the same subnet")),
                (Err(e), _) | (_, Err(e)) => findings.push(e),
            }
        }
        findings
    }
}

const BFD_INTERVAL_RANGE: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(10)..=Duration::from_secs(1);
const NAME_SYNTAX_HINT: &str =
    "use up to 20 lowercase letters, digits and dashes, starting with a letter";

fn is_valid_name(name: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.len() <= 20
        && name.bytes().all(is_allowed)
}

fn format_daemon_choices(daemons: &[DaemonKind]) -> String {
    let daemon_name = |d: &DaemonKind| format!("{d:?}").to_lowercase();
    format!("choose {}", daemons.iter().map(daemon_name).collect::<Vec<_>>().join(" or "))
}

fn line_number_at(text: &str, offset: usize) -> usize {
    text.bytes().take(offset).filter(|b| *b == b'\n').count() + 1
}

/// Rewrites serde's "unknown field" and "unknown variant" messages. Others pass through.
fn add_spelling_suggestion(message: &str) -> String {
    let mut quoted = message.split('`').skip(1).step_by(2);
    let Some(input) = quoted.next().filter(|_| message.starts_with("unknown ")) else {
        return message.to_owned();
    };
    format!("unknown word `{input}`; {}", suggest_alternative(input, &quoted.collect::<Vec<_>>()))
}

fn suggest_alternative(input: &str, allowed: &[&str]) -> String {
    let with_similarity = |word: &&str| (strsim::jaro_winkler(input, word), (*word).to_owned());
    let best = allowed.iter().map(with_similarity).max_by(|a, b| a.0.total_cmp(&b.0));
    match best.filter(|(score, _)| *score >= 0.75) {
        Some((_, word)) => format!("did you mean `{word}`?"),
        None => format!("expected one of: {}", allowed.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINIMAL_TOPOLOGY: &str = r#"name = "small"
[nodes.c]
kind = "client"
[nodes.r]
kind = "router"
[[links]]
endpoints = ["c:eth0", "r:eth1"]
"#;

    fn parse_error_after_replacing(from: &str, to: &str) -> String {
        assert!(MINIMAL_TOPOLOGY.contains(from), "the small lab has no {from:?}");
        let text = MINIMAL_TOPOLOGY.replacen(from, to, 1);
        Topology::parse(&text, Path::new("x.toml"))
            .expect_err("the topology should be invalid")
            .to_string()
    }

    #[test]
    fn built_in_topology_is_valid() {
        let lab = Topology::built_in().unwrap();
        let count = |kind| lab.nodes.values().filter(|n| n.get_ref().kind == kind).count();
        assert_eq!(
            [LabNodeKind::Client, LabNodeKind::Site, LabNodeKind::Arbitrator].map(count),
            [1, 2, 1]
        );
        Topology::parse(MINIMAL_TOPOLOGY, Path::new("x.toml")).unwrap();
        for (name, text) in BUILT_IN_TOPOLOGIES {
            assert_eq!(Topology::parse(text, Path::new(name)).unwrap().name, name);
        }
    }

    #[test]
    fn typo_is_reported_with_line_and_suggestion() {
        let e = parse_error_after_replacing("endpoints", "endpoint");
        assert!(e.contains("line 7: unknown word `endpoint`; did you mean `endpoints`?"), "{e}");
        let e = parse_error_after_replacing("\"router\"", "\"ruoter\"");
        assert!(e.contains("line 5: unknown word `ruoter`; did you mean `router`?"), "{e}");
        let e = parse_error_after_replacing("r:eth1", "rr:eth1");
        assert!(e.contains("line 6: there is no node `rr`; did you mean `r`?"), "{e}");
        assert!(e.contains("r has no link"), "all findings at once: {e}");
        let e = parse_error_after_replacing("\"router\"", "\"router\"\ndaemon = \"bind\"");
        assert!(e.contains("choose frr or bird"), "{e}");
    }

    #[test]
    fn invalid_link_values_are_rejected_with_a_hint() {
        let error_with = |extra_line: &str| {
            parse_error_after_replacing("\"r:eth1\"]", &format!("\"r:eth1\"]\n{extra_line}"))
        };
        assert!(error_with("delay = \"5\"").contains("write a number and a unit: 300ms"));
        assert!(error_with("loss = \"200%\"").contains("\"0%\" to \"100%\""));
        assert!(error_with("rate = \"fast\"").contains("\"10mbit\""));
        let e = error_with("addresses = [\"10.0.0.1/30\", \"10.0.0.9/30\"]");
        assert!(e.contains("different addresses in the same subnet"), "{e}");
    }

    #[test]
    fn only_impaired_or_switched_links_have_a_switch_rule() {
        let rule = |extra_line: &str| {
            let text = format!("{MINIMAL_TOPOLOGY}{extra_line}\n");
            let lab = Topology::parse(&text, Path::new("x.toml")).unwrap();
            lab.links[0].get_ref().link_rule_if_switched()
        };
        assert_eq!(rule(""), None);
        assert_eq!(rule("switched = true"), Some(LinkRule::default()));
        assert_eq!(
            rule("delay = \"1.5ms\""),
            Some(LinkRule::with_delay(Duration::from_micros(1_500)))
        );
        assert_eq!(rule("rate = \"8mbit\"").unwrap().max_bytes_per_sec, Some(1_000_000));
    }

    #[test]
    fn fuzzed_input_parses_or_yields_an_error_message() {
        let files = [DEFAULT_TOPOLOGY.as_bytes().to_vec(), MINIMAL_TOPOLOGY.as_bytes().to_vec()];
        bolero::check!().for_each(|bytes: &[u8]| {
            for text in tierce_tests::fuzz::raw_and_mutated(&files, bytes) {
                let text = String::from_utf8_lossy(&text);
                if let Err(e) = Topology::parse(&text, Path::new("x.toml")) {
                    assert!(e.to_string().len() > "x.toml: ".len());
                }
            }
        });
    }
}
