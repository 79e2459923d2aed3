//! Builds configuration commands for bgpd and ospfd, and parses the part of ospfd's running
//! configuration that they depend on.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::IpNet;

use crate::route::{Route, format_communities};

/// The sequence numbers of Tierce's entries in ospfd's route map. The operator can place other
/// entries before and after this range.
const ROUTE_MAP_SEQUENCE_RANGE: std::ops::Range<u32> = 1_000..60_000;

/// Names the policy object that Tierce creates for `prefix`: a route map in bgpd, or a prefix list
/// in ospfd.
pub fn policy_name(prefix: IpNet) -> String {
    format!("tierce-{prefix}")
}

pub fn family_name(prefix: IpNet) -> &'static str {
    if prefix.addr().is_ipv4() { "ipv4" } else { "ipv6" }
}

/// Returns ` vrf NAME`, or nothing for the default VRF.
pub fn vrf_argument(vrf: Option<&str>) -> String {
    vrf.map_or_else(String::new, |vrf| format!(" vrf {vrf}"))
}

/// Returns the line that opens the OSPF instance for the address family of `prefix`.
pub fn ospf_instance_line(prefix: IpNet, vrf: Option<&str>) -> String {
    let protocol = if prefix.addr().is_ipv4() { "ospf" } else { "ospf6" };
    format!("router {protocol}{}", vrf_argument(vrf))
}

/// The word with which prefix lists and `show` commands name the address family.
pub fn ip_keyword(prefix: IpNet) -> &'static str {
    if prefix.addr().is_ipv4() { "ip" } else { "ipv6" }
}

/// Returns the commands that write a route map for the prefix and attach it to a `network` line.
/// Repeating that line makes bgpd apply the map at once; otherwise bgpd would wait 5 s.
/// `instance_line` opens the BGP instance, such as `router bgp 65001 vrf red`.
pub fn bgp_announce_commands(
    route: &Route,
    instance_line: String,
    owner: Option<&str>,
) -> Vec<String> {
    let (map, family) = (policy_name(route.prefix), family_name(route.prefix));
    let mut lines =
        vec![format!("route-map {map} permit 10"), format!("set metric {}", route.metric)];
    lines.push(owner.map_or_else(|| "no description".to_owned(), |o| format!("description {o}")));
    lines.push(match route.communities.as_slice() {
        [] => "no set community".to_owned(),
        _ => format!("set community {}", format_communities(route)),
    });
    match route.next_hop {
        Some(hop) => lines.push(format!("set ip next-hop {hop}")),
        None => lines.push("no set ip next-hop".to_owned()),
    }
    lines.push("exit".to_owned());
    lines.push(instance_line);
    lines.push(format!("address-family {family} unicast"));
    lines.push(format!("network {} route-map {map}", route.prefix));
    lines
}

/// The commands remove both the `network` line and its route map.
pub fn bgp_withdraw_commands(prefix: IpNet, instance_line: String) -> Vec<String> {
    vec![
        instance_line,
        format!("address-family {} unicast", family_name(prefix)),
        format!("no network {prefix}"),
        "exit".to_owned(),
        "exit".to_owned(),
        format!("no route-map {}", policy_name(prefix)),
    ]
}

/// Pairs each indented line of a running configuration with the line that opens its section.
fn lines_with_section(config: &str) -> Vec<(&str, &str)> {
    let (mut section, mut lines) = ("", Vec::new());
    for line in config.lines() {
        if line.starts_with(' ') {
            lines.push((section, line.trim()));
        } else if line != "!" {
            section = line;
        }
    }
    lines
}

/// Returns the prefix and the instance line of each `network` line that `owner` has written.
pub(super) fn find_owned_networks(config: &str, owner: &str) -> Vec<(IpNet, String)> {
    let (lines, description) = (lines_with_section(config), format!("description {owner}"));
    let networks = lines.iter().filter_map(|&(section, line)| {
        let (prefix, map) = line.strip_prefix("network ")?.split_once(" route-map ")?;
        let prefix: IpNet = prefix.parse().ok()?;
        let entry = format!("route-map {map} permit 10");
        let is_owned = map == policy_name(prefix)
            && lines.iter().any(|&(head, text)| head == entry && text == description);
        is_owned.then(|| (prefix, section.to_owned()))
    });
    networks.collect()
}

fn opens_bgp_instance(line: &str, vrf: Option<&str>) -> bool {
    match line.split(' ').collect::<Vec<_>>().as_slice() {
        ["router", "bgp", _, "view", ..] => false,
        ["router", "bgp", _, "vrf", name, ..] => vrf == Some(name),
        ["router", "bgp", ..] => vrf.is_none_or(|name| name == "default"),
        _ => false,
    }
}

/// `config` is the output of `show running-config`.
pub(super) fn find_bgp_instance_line<'a>(config: &'a str, vrf: Option<&str>) -> Option<&'a str> {
    config.lines().find(|line| opens_bgp_instance(line, vrf))
}

pub(super) fn has_import_check(config: &str, vrf: Option<&str>) -> bool {
    !lines_with_section(config).into_iter().any(|(section, line)| {
        line == "no bgp network import-check" && opens_bgp_instance(section, vrf)
    })
}

/// FRR prints an area's id as a number or in dotted form.
pub(super) fn parse_area_id(text: &str) -> Option<Ipv4Addr> {
    text.parse().ok().or_else(|| text.parse().ok().map(Ipv4Addr::from_bits))
}

/// The `redistribute connected` setup in ospfd's running configuration.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OspfRedistributionConfig {
    /// The line that opens the instance, such as `router ospf vrf red`.
    pub instance_line: String,
    pub redistribute_line: Option<String>,
    /// The map's entries by sequence number, with the prefix list that each matches.
    pub route_map_entries: BTreeMap<u32, Option<String>>,
    /// ospfd asks its neighbours to keep its routes after it fails (RFC 3623).
    pub requests_graceful_restart: bool,
    pub stub_areas: Vec<Ipv4Addr>,
    /// The access list that filters the redistribution of connected routes.
    pub distribute_list: Option<String>,
    /// Each `summary-address`, and whether ospfd advertises it in place of the routes inside.
    pub summaries: Vec<(IpNet, bool)>,
}

impl OspfRedistributionConfig {
    /// `config` is the output of `show running-config`.
    pub fn parse(config: &str, map: &str, instance_line: &str) -> Self {
        let mut redistribution =
            Self { instance_line: instance_line.to_owned(), ..Self::default() };
        let (mut entry, mut is_in_instance) = (None, false);
        for line in config.lines() {
            let fields: Vec<&str> = line.split_whitespace().collect();
            match fields.as_slice() {
                ["router", ..] => is_in_instance = line.trim() == instance_line,
                ["redistribute", "connected", options @ ..]
                    if is_in_instance && options.ends_with(&["route-map", map]) =>
                {
                    redistribution.redistribute_line = Some(fields.join(" "));
                }
                ["graceful-restart", rest @ ..]
                    if is_in_instance && rest.first() != Some(&"helper") =>
                {
                    redistribution.requests_graceful_restart = true;
                }
                ["area", id, "stub", ..] if is_in_instance => {
                    redistribution.stub_areas.extend(parse_area_id(id));
                }
                ["distribute-list", list, "out", "connected"] if is_in_instance => {
                    redistribution.distribute_list = Some((*list).to_owned());
                }
                ["summary-address", network, options @ ..] if is_in_instance => {
                    let is_advertised = !options.contains(&"no-advertise");
                    let summary = network.parse().ok().map(|network| (network, is_advertised));
                    redistribution.summaries.extend(summary);
                }
                ["route-map", name, _, sequence] if *name == map => {
                    entry = sequence.parse().ok();
                    redistribution.route_map_entries.extend(entry.map(|sequence| (sequence, None)));
                }
                ["match", "ip" | "ipv6", "address", "prefix-list", list] => {
                    if let Some(entry) =
                        entry.and_then(|entry| redistribution.route_map_entries.get_mut(&entry))
                    {
                        *entry = Some((*list).to_owned());
                    }
                }
                ["exit"] | ["route-map", ..] => entry = None,
                _ => {}
            }
        }
        redistribution
    }

    pub fn sequence_for_prefix(&self, prefix: IpNet) -> Option<u32> {
        let list = policy_name(prefix);
        let matches_list =
            |(_, matched): &(&u32, &Option<String>)| matched.as_deref() == Some(&list);
        self.route_map_entries.iter().find(matches_list).map(|(sequence, _)| *sequence)
    }

    /// The search starts at a hash of the prefix, so that concurrent agents are unlikely to pick
    /// the same number.
    fn find_free_sequence(&self, prefix: IpNet) -> Option<u32> {
        let fnv_step = |hash: u32, octet: u8| (hash ^ u32::from(octet)).wrapping_mul(16_777_619);
        let hash = policy_name(prefix).bytes().fold(2_166_136_261, fnv_step);
        let range_len = ROUTE_MAP_SEQUENCE_RANGE.end - ROUTE_MAP_SEQUENCE_RANGE.start;
        let candidates = (0..range_len)
            .map(|step| ROUTE_MAP_SEQUENCE_RANGE.start + (hash % range_len + step) % range_len);
        candidates.into_iter().find(|sequence| !self.route_map_entries.contains_key(sequence))
    }

    /// Returns the commands that set the prefix's metric in the route map `map`. They repeat the
    /// `redistribute` line, because ospfd would otherwise wait 5 s before it applies the change.
    /// ospf6d waits in any case.
    /// Returns `None` if that line is missing or no sequence number is free.
    pub fn announce_commands(&self, map: &str, prefix: IpNet, metric: u32) -> Option<Vec<String>> {
        let (list, ip) = (policy_name(prefix), ip_keyword(prefix));
        let sequence =
            self.sequence_for_prefix(prefix).or_else(|| self.find_free_sequence(prefix))?;
        Some(vec![
            format!("{ip} prefix-list {list} seq 5 permit {prefix}"),
            format!("route-map {map} permit {sequence}"),
            format!("match {ip} address prefix-list {list}"),
            format!("set metric {metric}"),
            "set metric-type type-2".to_owned(),
            "exit".to_owned(),
            self.instance_line.clone(),
            self.redistribute_line.clone()?,
        ])
    }

    /// Returns `None` if the prefix has no entry, or if the `redistribute` line is missing.
    pub fn withdraw_commands(&self, map: &str, prefix: IpNet) -> Option<Vec<String>> {
        let sequence = self.sequence_for_prefix(prefix)?;
        Some(vec![
            format!("no route-map {map} permit {sequence}"),
            format!("no {} prefix-list {}", ip_keyword(prefix), policy_name(prefix)),
            self.instance_line.clone(),
            self.redistribute_line.clone()?,
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OSPFD_RUNNING_CONFIG: &str = "router ospf\n ospf router-id 10.9.0.1\n redistribute \
         connected metric 20 route-map tierce\nexit\n!\nip prefix-list own seq 5 permit 10.0.0.0/8 \
         le 32\n!\n\
        route-map tierce permit 10\n match ip address prefix-list own\nexit\n!\n\
        route-map tierce permit 1234\n match ip address prefix-list tierce-192.0.2.10/32\n \
        set metric 7\nexit\n!\nroute-map other permit 5\n match ip address prefix-list x\nexit\n";

    #[test]
    fn reads_owner_and_import_check_from_their_own_sections() {
        let config = "router bgp 1 vrf red\n no bgp network import-check\n!\n  \
            network 10.0.0.0/8 route-map tierce-10.0.0.0/8\n  \
            network 11.0.0.0/8 route-map tierce-11.0.0.0/8\nexit\n\
            route-map tierce-10.0.0.0/8 permit 10\n description acme/paris\nexit\n";
        let prefix: IpNet = "10.0.0.0/8".parse().unwrap();
        let expected = [(prefix, "router bgp 1 vrf red".to_owned())];
        assert_eq!(find_owned_networks(config, "acme/paris"), expected);
        assert!(find_owned_networks(config, "other/paris").is_empty());
        assert!(has_import_check(config, None) && !has_import_check(config, Some("red")));
    }

    #[test]
    fn finds_bgp_instance_of_each_vrf() {
        let config = "router bgp 1 view blue\nexit\nrouter bgp 2 vrf red\nexit\n\
            router bgp 0.3 as-notation dot\nexit\n";
        let find = |vrf| find_bgp_instance_line(config, vrf);
        assert_eq!(find(Some("red")), Some("router bgp 2 vrf red"));
        assert_eq!(find(None), Some("router bgp 0.3 as-notation dot"));
        assert_eq!(find(Some("default")), find(None));
        assert_eq!(find(Some("blue")), None);
    }

    #[test]
    fn finds_existing_entry_and_preserves_foreign_entries() {
        let redistribution =
            OspfRedistributionConfig::parse(OSPFD_RUNNING_CONFIG, "tierce", "router ospf");
        let (old, new) = ("192.0.2.10/32".parse().unwrap(), "192.0.2.11/32".parse().unwrap());
        assert_eq!(redistribution.route_map_entries.len(), 2);
        assert_eq!(redistribution.sequence_for_prefix(old), Some(1_234));
        assert_eq!(redistribution.sequence_for_prefix(new), None);
        let lines = redistribution.announce_commands("tierce", new, 5).unwrap();
        assert_eq!(lines.last().unwrap(), "redistribute connected metric 20 route-map tierce");
        assert!(!lines.contains(&"route-map tierce permit 10".to_owned()));
        assert_eq!(redistribution.withdraw_commands("tierce", new), None);
        assert_eq!(
            redistribution.withdraw_commands("tierce", old).unwrap()[0],
            "no route-map tierce permit 1234"
        );
    }

    #[test]
    fn announce_requires_redistribute_line() {
        let in_vrf =
            OspfRedistributionConfig::parse(OSPFD_RUNNING_CONFIG, "tierce", "router ospf vrf red");
        assert_eq!(in_vrf.redistribute_line, None);
        let redistribution =
            OspfRedistributionConfig::parse(OSPFD_RUNNING_CONFIG, "other", "router ospf");
        assert_eq!(redistribution.redistribute_line, None);
        assert_eq!(
            redistribution.announce_commands("other", "192.0.2.11/32".parse().unwrap(), 5),
            None
        );
    }
}
