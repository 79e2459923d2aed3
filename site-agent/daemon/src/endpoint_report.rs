//! Builds this site's report of a ticket's addresses, routes and names, and compares it with those
//! of the other sites (decision 0082).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use sha2::{Digest as _, Sha256};
use tierce_api::finding::{Cause, Finding, Severity};
use tierce_config::{BgpConfig, BgpPeerConfig, Config, RouteConfig, TicketConfig};
use tierce_remedy::{Tierce, remedy};
use tierce_routing::IpNet;
use tierce_ticket::command::Command;
use tierce_ticket::endpoints::{BgpPath, Endpoint, EndpointReport};
use tierce_ticket::ids::MemberName;
use tierce_ticket::limits::{MAX_NOTE_BYTES, MAX_REPORTED_NAMES, MAX_SERVICE_ADDRESSES};
use tierce_ticket::registry::{Registry, Ticket};
use tierce_ticket::report::TicketUpdate;

use crate::address_claims::{ClaimOverrides, address_owners};
use crate::limits::MAX_LEDGER_COMMANDS_IN_FLIGHT;

/// Parts of the names of resource agents that set an address, a route or a name.
const ENDPOINT_AGENT_PATTERNS: [&str; 12] = [
    ":tierce:vip",
    ":tierce:bgp",
    ":tierce:ospf",
    ":tierce:dns",
    ":IPaddr",
    ":IPv6addr",
    ":dnsupdate",
    ":aws",
    ":gcp-",
    ":azure-lb",
    "move-ip",
    "floating-ip",
];

/// This site's reports. Tickets without an entry have the default one.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct EndpointReports {
    by_ticket: BTreeMap<String, EndpointReport>,
    default: EndpointReport,
}

impl EndpointReports {
    /// The report of a clustered site is partial, because its CIB may have further endpoints.
    pub(crate) fn new(config: &Config, overrides: &ClaimOverrides, is_clustered: bool) -> Self {
        let default = EndpointReport { endpoints: Vec::new(), is_partial: is_clustered };
        let reports = config.tickets.iter().map(|t| (t, build_report(t, overrides, is_clustered)));
        let reports = reports.filter(|(_, report)| *report != default);
        Self { by_ticket: reports.map(|(t, report)| (t.name.clone(), report)).collect(), default }
    }

    /// Lists the tickets that the site holds first, because their starts wait for the reports.
    pub(crate) fn pending_commands(&self, registry: &Registry, site: &MemberName) -> Vec<Command> {
        let (held, others): (Vec<&Ticket>, Vec<&Ticket>) =
            registry.tickets().partition(|t| t.holder().is_some_and(|grant| grant.site == site));
        let commands = held.into_iter().chain(others).filter_map(|ticket| {
            let update = TicketUpdate::Endpoints(self.pending_update(ticket, site)?);
            Some(Command::from_ticket_update(&ticket.name, site, update))
        });
        commands.take(MAX_LEDGER_COMMANDS_IN_FLIGHT).collect()
    }

    /// Returns the report if the ledger needs it. A ticket without endpoints at any site gets none.
    pub(crate) fn pending_update(
        &self,
        ticket: &Ticket,
        site: &MemberName,
    ) -> Option<EndpointReport> {
        let report = self.by_ticket.get(ticket.name.as_str()).unwrap_or(&self.default);
        let is_needed = !report.endpoints.is_empty()
            || ticket.records.values().any(|record| record.endpoints.is_some());
        (is_needed && ticket.endpoint_report(site) != Some(report)).then(|| report.clone())
    }
}

fn address_endpoints(ticket: &TicketConfig, overrides: &ClaimOverrides) -> Vec<Endpoint> {
    let mut endpoints = Vec::new();
    for address in &ticket.addresses {
        let prefix_len = address.prefix_len.unwrap_or(IpNet::from(address.ip).prefix_len());
        endpoints.push(Endpoint::Address { ip: address.ip, prefix_len });
    }
    let reserved = overrides.reserved.get(&ticket.name).into_iter().flatten().copied();
    let reserved = reserved.filter(|ip| ticket.addresses.iter().all(|address| address.ip != *ip));
    endpoints.extend(reserved.map(Endpoint::ReservedAddress));
    // A reload whose addresses do not fit is refused, because the ledger never records them.
    endpoints.truncate(MAX_SERVICE_ADDRESSES);
    endpoints
}

fn build_report(
    ticket: &TicketConfig,
    overrides: &ClaimOverrides,
    is_clustered: bool,
) -> EndpointReport {
    let is_withdrawn = overrides.is_withdrawn(&ticket.name);
    let mut endpoints =
        if is_withdrawn { Vec::new() } else { address_endpoints(ticket, overrides) };
    let max_len = endpoints.len() + MAX_REPORTED_NAMES;
    let routes_in_force = overrides.routes_in_force.get(&ticket.name).cloned();
    let has_pending_routes = routes_in_force.as_ref().is_some_and(|old| *old != ticket.routes());
    for route in routes_in_force.unwrap_or_else(|| ticket.routes()) {
        let is_announced_on_standby = route.is_announced_on_standby();
        let paths = match &route {
            RouteConfig::Bgp(bgp) => {
                let path = |peer: &BgpPeerConfig| BgpPath {
                    local_as: bgp.local_as,
                    peer_as: peer.remote_as,
                    policy_checksum: policy_checksum(bgp),
                };
                bgp.peers.iter().map(path).map(Some).collect()
            }
            RouteConfig::Ospf(_) | RouteConfig::Router(_) => vec![None],
        };
        let (network, prefix_len) = (route.prefix().addr(), route.prefix().prefix_len());
        for bgp_path in paths {
            let route = Endpoint::Route { network, prefix_len, bgp_path, is_announced_on_standby };
            if !endpoints.contains(&route) {
                endpoints.push(route);
            }
        }
    }
    for dns in &ticket.dns {
        let name = dns.name.trim_end_matches('.').to_ascii_lowercase();
        endpoints.push(Endpoint::Name(name[..name.floor_char_boundary(MAX_NOTE_BYTES)].to_owned()));
        endpoints.extend(dns.addresses.iter().copied().map(Endpoint::NameTarget));
    }
    let manages_endpoint = |agent: &str| ENDPOINT_AGENT_PATTERNS.iter().any(|p| agent.contains(p));
    let is_partial = is_clustered
        || is_withdrawn
        || has_pending_routes
        || endpoints.len() > max_len
        || ticket.resources.iter().any(|resource| manages_endpoint(&resource.agent));
    endpoints.truncate(max_len);
    EndpointReport { endpoints, is_partial }
}

fn policy_checksum(bgp: &BgpConfig) -> u32 {
    let communities: BTreeSet<String> = bgp.communities.iter().copied().map(String::from).collect();
    let text = format!("{} {}", bgp.prepend.unwrap_or(0), Vec::from_iter(communities).join(" "));
    let digest = Sha256::digest(text);
    u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]])
}

#[derive(Default)]
struct EndpointsByKind<'a> {
    /// Each address with the prefix length that it has on its interface.
    addresses: BTreeSet<IpNet>,
    routes: BTreeSet<IpNet>,
    names: BTreeSet<&'a str>,
    name_targets: Vec<IpAddr>,
}

impl<'a> EndpointsByKind<'a> {
    fn new(report: &'a EndpointReport) -> Self {
        let mut all = Self::default();
        for endpoint in &report.endpoints {
            match endpoint {
                Endpoint::Address { ip, prefix_len } => {
                    all.addresses.extend(IpNet::new(*ip, *prefix_len));
                }
                Endpoint::Route { network, prefix_len, .. } => {
                    all.routes.extend(IpNet::new(*network, *prefix_len));
                }
                Endpoint::Name(name) => _ = all.names.insert(name),
                Endpoint::NameTarget(ip) => all.name_targets.push(*ip),
                Endpoint::ReservedAddress(_) => {}
            }
        }
        all
    }

    /// Returns what `other` has and this site needs, and the table that would provide it.
    fn find_gap(&self, other: &Self) -> Option<(String, &'static str)> {
        if let Some(name) = other.names.difference(&self.names).next() {
            return Some((format!("the name {name}"), "[[ticket.dns]]"));
        }
        // Names may lead clients to addresses that belong to this site alone.
        let is_shared = |ip: &IpAddr| {
            other.addresses.iter().any(|address| address.addr() == *ip)
                || other.routes.iter().any(|route| route.contains(ip))
        };
        if !self.name_targets.is_empty() && !self.name_targets.iter().any(is_shared) {
            return None;
        }
        let has_address = |wanted: &IpNet| self.addresses.iter().any(|a| a.addr() == wanted.addr());
        if let Some(address) = find_missing(&self.addresses, &other.addresses, has_address) {
            return Some((format!("the address {}", address.addr()), "[[ticket.address]]"));
        }
        // The site in whose subnet an address lies needs no route for it. A table that is the same
        // at both sites is no sign of that, because it may be a copy.
        let subnets = self.addresses.difference(&other.addresses);
        let subnets = subnets.filter(|address| address.prefix_len() < address.max_prefix_len());
        let has_route =
            |wanted: &IpNet| self.routes.iter().chain(subnets.clone()).any(|r| r.contains(wanted));
        let route = find_missing(&self.routes, &other.routes, has_route)?;
        Some((format!("a route for {route}"), "[ticket.bgp], [ticket.ospf] or [ticket.router]"))
    }
}

/// Sites may use different values. So a value is missing only if this site also has fewer values in
/// that address family.
fn find_missing(
    own: &BTreeSet<IpNet>,
    other: &BTreeSet<IpNet>,
    is_covered: impl Fn(&IpNet) -> bool,
) -> Option<IpNet> {
    other.iter().copied().find(|wanted| {
        let is_same_family = |net: &&IpNet| net.addr().is_ipv4() == wanted.addr().is_ipv4();
        let count = |set: &BTreeSet<IpNet>| set.iter().filter(is_same_family).count();
        !is_covered(wanted) && count(own) < count(other)
    })
}

/// Returns, by ticket name, an endpoint that another site has and `site` lacks.
pub(crate) fn find_missing_endpoints(
    registry: &Registry,
    site: &MemberName,
) -> Vec<(String, Finding)> {
    let sites = registry.voting_site_names();
    let find_gap = |ticket: &Ticket| {
        let own = EndpointsByKind::new(ticket.endpoint_report(site).filter(|r| !r.is_partial)?);
        sites.iter().filter(|other| *other != site).find_map(|other| {
            let (endpoint, table) =
                own.find_gap(&EndpointsByKind::new(ticket.endpoint_report(other)?))?;
            let text = format!("it lacks {endpoint}, which {other} has");
            let remedy = remedy!("add {table} to agent.toml, then: {}", Tierce::ConfigReload);
            Some((ticket.name.to_string(), Finding::site_fault(text, remedy)))
        })
    };
    registry.tickets().filter_map(find_gap).collect()
}

/// Compares the addresses of `config` with those that other sites have reported. Returns a finding
/// for each one that belongs to another ticket there, because one ticket can block the other.
pub(crate) fn find_address_conflicts(registry: &Registry, config: &Config) -> Vec<Finding> {
    let owners = address_owners(&config.tickets);
    if owners.is_empty() {
        return Vec::new();
    }
    let mut findings = Vec::new();
    for site in registry.voting_site_names().iter().filter(|site| site.as_str() != config.site) {
        for ticket in registry.tickets() {
            for endpoint in ticket.endpoint_report(site).into_iter().flat_map(|r| &r.endpoints) {
                if let Endpoint::Address { ip, .. } = endpoint
                    && let Some(owner) = owners.get(ip)
                    && owner.as_str() != ticket.name.as_str()
                {
                    let text = format!(
                        "{ip} belongs to {owner} at {} and to {} at {site}, so one may not start",
                        config.site, ticket.name
                    );
                    let remedy = remedy!(
                        "remove it from its old ticket at all sites first; if {site} is down, \
                         restart this agent with the new file"
                    );
                    findings.push(Finding::new(Severity::Degraded, Cause::Config, text, remedy));
                }
            }
        }
    }
    findings
}

/// The prefixes that the other sites have for one ticket. They come from the ledger, so they stay
/// known while a site is silent.
#[derive(Debug, Default)]
pub struct RemotePrefixes(BTreeMap<MemberName, BTreeSet<IpNet>>);

impl RemotePrefixes {
    fn new(ticket: &Ticket, sites: &[MemberName], site: &MemberName) -> Self {
        let candidates = ticket.ranked_sites(sites);
        let routes = sites.iter().filter(|other| *other != site).filter_map(|other| {
            let routes = EndpointsByKind::new(ticket.endpoint_report(other)?).routes;
            let may_serve =
                candidates.contains(&other) || ticket.holder().is_some_and(|g| g.site == other);
            (may_serve || !routes.is_empty()).then(|| (other.clone(), routes))
        });
        Self(routes.collect())
    }

    pub(crate) fn by_ticket(registry: &Registry, site: &MemberName) -> BTreeMap<String, Self> {
        let sites = registry.voting_site_names();
        let remote = registry.tickets().map(|ticket| (ticket, Self::new(ticket, &sites, site)));
        let remote = remote.filter(|(_, remote)| !remote.0.is_empty());
        remote.map(|(ticket, remote)| (ticket.name.to_string(), remote)).collect()
    }

    /// Returns a site that may lose its clients to `prefix` by longest match, whatever the metrics
    /// are. Each site counts, because it may become the holder before this site hears of that.
    pub(crate) fn find_site_losing_to(&self, prefix: IpNet) -> Option<&MemberName> {
        self.0
            .iter()
            .find(|(_, routes)| loses_by_longest_match(routes, prefix))
            .map(|(site, _)| site)
    }
}

/// A site without any such route may have a wider one in its CIB, or rely on its subnet.
fn loses_by_longest_match(routes: &BTreeSet<IpNet>, prefix: IpNet) -> bool {
    !routes.iter().any(|route| prefix.contains(route))
}

/// Returns false if the ledger shows that the ticket's names get equal addresses at both sites.
pub(crate) fn may_change_names(ticket: &Ticket, sites: [&MemberName; 2]) -> bool {
    let [from, to] = sites.map(|site| {
        ticket.endpoint_report(site).map(|report| EndpointsByKind::new(report).name_targets)
    });
    from.is_none() || from != to
}

/// Returns the tickets whose names get other addresses at another site than at `site`.
pub(crate) fn find_site_specific_names(registry: &Registry, site: &MemberName) -> BTreeSet<String> {
    let sites = registry.voting_site_names();
    let targets = |ticket: &Ticket, site: &MemberName| {
        let targets = EndpointsByKind::new(ticket.endpoint_report(site)?).name_targets;
        (!targets.is_empty()).then(|| BTreeSet::from_iter(targets))
    };
    let differs = |ticket: &&Ticket| {
        targets(ticket, site).is_some_and(|own| {
            sites.iter().filter_map(|other| targets(ticket, other)).any(|other| other != own)
        })
    };
    registry.tickets().filter(differs).map(|ticket| ticket.name.to_string()).collect()
}

/// Returns the routes that `site` is set to announce without the ticket.
fn standby_prefixes(ticket: &Ticket, site: &MemberName) -> impl Iterator<Item = IpNet> {
    let endpoints = ticket.endpoint_report(site).into_iter().flat_map(|report| &report.endpoints);
    endpoints.filter_map(|endpoint| match *endpoint {
        Endpoint::Route { network, prefix_len, is_announced_on_standby: true, .. } => {
            IpNet::new(network, prefix_len).ok()
        }
        _ => None,
    })
}

/// Explains why the holder must not load `new`: a standby route would attract its clients until
/// that standby reads the ledger.
pub(crate) fn find_more_specific_standby(registry: &Registry, new: &Config) -> Option<String> {
    let sites = registry.voting_site_names();
    registry.tickets().find_map(|ticket| {
        let holder = ticket.holder().filter(|grant| grant.site.as_str() == new.site)?.site;
        let before = EndpointsByKind::new(ticket.endpoint_report(holder)?).routes;
        let routes = new.ticket(ticket.name.as_str())?.routes();
        let after: BTreeSet<IpNet> = routes.iter().map(RouteConfig::prefix).collect();
        // A retired prefix has no clients to attract.
        let begins_to_win = |prefix: &IpNet| {
            !loses_by_longest_match(&before, *prefix)
                && loses_by_longest_match(&after, *prefix)
                && after.iter().any(|route| route.contains(prefix))
        };
        sites.iter().filter(|site| *site != holder).find_map(|site| {
            let prefix = standby_prefixes(ticket, site).find(begins_to_win)?;
            Some(format!(
                "the standby route {prefix} at {site} would attract the clients of {}; widen the \
                 prefix there first, or restart this agent if {site} is down",
                ticket.name
            ))
        })
    })
}

pub(crate) fn withheld_standby_route_warning(
    ticket: &Ticket,
    sites: &[MemberName],
) -> Option<Finding> {
    let name = &ticket.name;
    let mut standbys =
        sites.iter().filter(|site| ticket.holder().is_none_or(|grant| grant.site != *site));
    let text = standbys.find_map(|site| {
        let remote = RemotePrefixes::new(ticket, sites, site);
        standby_prefixes(ticket, site).find_map(|prefix| {
            let other = remote.find_site_losing_to(prefix)?;
            Some(format!(
                "{site} withholds the standby route of {name}: {prefix} would attract clients \
                 from {other}, whose file lacks that prefix"
            ))
        })
    })?;
    let remedy = remedy!("give all sites the same prefixes, then: {}", Tierce::ConfigReload);
    let finding = Finding::new(Severity::Degraded, Cause::Config, text, remedy);
    Some(Finding { ticket: Some(name.to_string()), ..finding })
}

/// Reports a standby route that routers may prefer to the holder's. They reach the MED only if all
/// routes of the ticket have the same AS path, policy and neighbouring AS.
pub(crate) fn unsafe_standby_route_finding(
    ticket: &Ticket,
    sites: &[MemberName],
) -> Option<Finding> {
    let reports = sites.iter().filter_map(|site| Some((site, ticket.endpoint_report(site)?)));
    let site = find_unsafe_standby(reports)?;
    let name = &ticket.name;
    let text = format!(
        "the standby route of {name} at {site} can attract clients: routes through different \
         ASes, policies or announcers do not compete by their metric"
    );
    let remedy = remedy!("at {site}: remove standby = true, then: {}", Tierce::ConfigReload);
    let finding = Finding::new(Severity::Degraded, Cause::Config, text, remedy);
    Some(Finding { ticket: Some(name.to_string()), ..finding })
}

fn find_unsafe_standby<'a, S: Copy>(
    reports: impl Iterator<Item = (S, &'a EndpointReport)> + Clone,
) -> Option<S> {
    let routes = reports.flat_map(|(site, report)| {
        report.endpoints.iter().filter_map(move |endpoint| match *endpoint {
            Endpoint::Route { network, bgp_path, is_announced_on_standby, .. } => {
                Some((site, network, bgp_path, is_announced_on_standby))
            }
            _ => None,
        })
    });
    let has_rival = |network, path| routes.clone().any(|(_, n, p, _)| n == network && p != path);
    let mut standby_routes = routes.clone().filter(|(.., is_standby)| *is_standby);
    standby_routes.find(|(_, network, path, _)| has_rival(*network, *path)).map(|(site, ..)| site)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: &str = "[[address]]\nip = '192.0.2.10'\n";
    const ADDRESS_V6: &str = "[[address]]\nip = '2001:db8::10'\n";
    const BIRD: &str = "[[router]]\ndaemon = 'bird'\nprefix = '192.0.2.10/32'\n";
    const BIRD_V6: &str = "[[router]]\ndaemon = 'bird'\nprefix = '2001:db8::10/128'\n";

    fn report(tables: &[&str]) -> EndpointReport {
        let ticket = toml::from_str(&format!("name = 'web'\n{}", tables.concat())).unwrap();
        build_report(&ticket, &ClaimOverrides::default(), false)
    }

    fn name(target: &str) -> String {
        format!("[[dns]]\nzone = 'test'\nname = 'Web.test.'\naddresses = ['{target}']\n")
    }

    fn bgp(keys: &str, peer_as: u32) -> String {
        format!(
            "[bgp]\nlocal-as = 65001\nrouter-id = '10.0.0.1'\nprefix = '192.0.2.10/32'\n\
             next-hop = '10.0.0.1'\n{keys}\n\
             [[bgp.peer]]\naddress = '10.0.0.2:179'\nas = {peer_as}\n"
        )
    }

    fn gap(own: &[&str], other: &[&str]) -> Option<String> {
        let (own, other) = (report(own), report(other));
        EndpointsByKind::new(&own).find_gap(&EndpointsByKind::new(&other)).map(|gap| gap.0)
    }

    #[test]
    fn missing_route_address_family_or_name_is_found() {
        let (shared, dual) = (&name("192.0.2.10"), [ADDRESS, ADDRESS_V6, BIRD, BIRD_V6]);
        let in_subnet = &format!("{ADDRESS}prefix = 24\n");
        let cases: [(&[&str], &[&str], &str); 6] = [
            (&[ADDRESS], &[ADDRESS, BIRD], "a route for 192.0.2.10/32"),
            (&[in_subnet], &[in_subnet, BIRD], "a route for 192.0.2.10/32"),
            (&[ADDRESS, shared], &[ADDRESS, BIRD, shared], "a route for 192.0.2.10/32"),
            (&dual[..3], &dual, "a route for 2001:db8::10/128"),
            (&[ADDRESS], &[ADDRESS, ADDRESS_V6], "the address 2001:db8::10"),
            (&[ADDRESS], &[ADDRESS, shared], "the name web.test"),
        ];
        for (own, other, missing) in cases {
            assert_eq!(gap(own, other).as_deref(), Some(missing));
            assert_eq!(gap(other, own), None);
        }
    }

    #[test]
    fn sites_may_reach_their_clients_in_different_ways() {
        let routed = [ADDRESS, BIRD];
        assert_eq!(gap(&[ADDRESS, &bgp("", 65_000)], &routed), None);
        assert_eq!(gap(&[&format!("{ADDRESS}prefix = 24\n")], &routed), None);
        assert_eq!(gap(&["[[address]]\nip = '198.51.100.1'\n"], &[ADDRESS]), None);
        assert_eq!(gap(&[&name("198.51.100.1")], &[ADDRESS, BIRD, &name("192.0.2.10")]), None);
        assert!(report(&["[[resource]]\nid = 'ip'\nagent = 'ocf:heartbeat:IPaddr2'\n"]).is_partial);
    }

    #[test]
    fn only_a_more_specific_prefix_wins_by_longest_match() {
        let wins = |own: &str, other: &[&str]| {
            let routes = other.iter().map(|prefix| prefix.parse().unwrap()).collect();
            let remote = RemotePrefixes(BTreeMap::from([("paris".parse().unwrap(), routes)]));
            remote.find_site_losing_to(own.parse().unwrap()).is_some()
        };
        let (host, subnet) = ("192.0.2.10/32", "192.0.2.0/24");
        assert!(wins(host, &[subnet]));
        assert!(!wins(subnet, &[host]));
        assert!(!wins(host, &[subnet, host]));
        assert!(wins(host, &["198.51.100.0/24", "::/0"]) && wins(host, &[]));
    }

    #[test]
    fn standby_route_is_safe_only_if_all_routes_have_one_path() {
        let standby = report(&[&bgp("standby = true", 65_000)]);
        let find = |other: &str| {
            find_unsafe_standby([("paris", &report(&[other])), ("rome", &standby)].into_iter())
        };
        assert_eq!(find(&bgp("", 65_000)), None);
        assert_eq!(find(&bgp("", 65_100)), Some("rome"));
        assert_eq!(find(&bgp("prepend = 1", 65_000)), Some("rome"));
        assert_eq!(find(BIRD), Some("rome"));
    }
}
