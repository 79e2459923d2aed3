//! Derives interface addresses, AS numbers and static routes from a validated topology.
//!
//! The lab's own networks use static shortest-path routes. Only the route to the service, which is
//! under test, is learned by BGP or OSPF.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;
use std::time::Duration;

use super::topology::{LabLinkConfig, LabNodeConfig, LabNodeKind, Service, Topology};

/// All routers share this AS number by default. The sites' default AS numbers count up from 65001.
const DEFAULT_ROUTER_ASN: u32 = 65_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ipv4Cidr {
    pub ip: Ipv4Addr,
    pub prefix_len: u8,
}

impl Ipv4Cidr {
    #[must_use]
    pub fn network(self) -> Self {
        let mask = u32::MAX.checked_shl(32 - u32::from(self.prefix_len)).unwrap_or(0);
        Self { ip: Ipv4Addr::from_bits(self.ip.to_bits() & mask), prefix_len: self.prefix_len }
    }

    pub(super) fn is_in_same_network(self, other: Self) -> bool {
        self.network() == other.network()
    }

    fn overlaps(self, other: Self) -> bool {
        let prefix_len = self.prefix_len.min(other.prefix_len);
        Self { prefix_len, ..self }.network() == Self { prefix_len, ..other }.network()
    }
}

impl fmt::Display for Ipv4Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ip, self.prefix_len)
    }
}

impl FromStr for Ipv4Cidr {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let (ip, prefix_len) = text.split_once('/')?;
            let (ip, prefix_len) = (ip.parse().ok()?, prefix_len.parse().ok()?);
            (1..=31).contains(&prefix_len).then_some(Self { ip, prefix_len })
        };
        parse().ok_or_else(|| {
            format!("`{text}` is not an IPv4 address with a prefix length, such as \"10.0.0.1/30\"")
        })
    }
}

#[derive(Clone, Debug)]
pub struct LabInterface {
    pub name: String,
    pub address: Ipv4Cidr,
    pub link_index: usize,
    pub peer_node_index: usize,
    pub peer_ip: Ipv4Addr,
}

#[derive(Clone, Debug)]
pub struct PlannedNode {
    pub name: String,
    pub config: LabNodeConfig,
    pub asn: Option<u32>,
    /// In the order of the topology's links.
    pub interfaces: Vec<LabInterface>,
}

impl PlannedNode {
    /// The address of the first interface, or loopback if there is none.
    pub fn primary_ip(&self) -> Ipv4Addr {
        self.interfaces.first().map_or(Ipv4Addr::LOCALHOST, |p| p.address.ip)
    }
}

/// A topology with all addresses and AS numbers assigned.
#[derive(Clone, Debug)]
pub struct NetworkPlan {
    pub name: String,
    pub service: Service,
    pub bgp_hold_time: Duration,
    /// Sorted by name.
    pub nodes: Vec<PlannedNode>,
    pub links: Vec<LabLinkConfig>,
}

impl NetworkPlan {
    pub fn from_topology(topology: &Topology) -> Self {
        let mut last_site_asn = DEFAULT_ROUTER_ASN;
        let plan_node = |(name, node): (&String, &toml::Spanned<LabNodeConfig>)| {
            let node = node.get_ref().clone();
            let default_asn = match node.kind {
                LabNodeKind::Router => Some(DEFAULT_ROUTER_ASN),
                LabNodeKind::Site => {
                    last_site_asn += 1;
                    Some(last_site_asn)
                }
                _ => None,
            };
            PlannedNode {
                name: name.clone(),
                asn: node.asn.or(default_asn),
                config: node,
                interfaces: Vec::new(),
            }
        };
        let mut plan = Self {
            name: topology.name.clone(),
            service: topology.service.clone(),
            bgp_hold_time: topology.hold_time,
            nodes: topology.nodes.iter().map(plan_node).collect(),
            links: topology.links.iter().map(|l| l.get_ref().clone()).collect(),
        };
        for index in 0..plan.links.len() {
            plan.add_link_interfaces(index);
        }
        plan
    }

    fn add_link_interfaces(&mut self, link: usize) {
        let config = &self.links[link];
        let default_address = |side: u8| {
            let network = u8::try_from(link + 1).unwrap_or(u8::MAX);
            Ipv4Cidr { ip: Ipv4Addr::new(10, 90, network, side + 1), prefix_len: 24 }
        };
        let configured_address = |side: usize| config.addresses.as_ref()?[side].parse().ok();
        let addresses = [
            configured_address(0).unwrap_or(default_address(0)),
            configured_address(1).unwrap_or(default_address(1)),
        ];
        let ends =
            config.split_endpoints().map(|(node, port)| (self.node_index(node), port.to_owned()));
        let [Some(a), Some(b)] = [ends[0].0, ends[1].0] else { return };
        for (side, (node, peer)) in [(a, b), (b, a)].into_iter().enumerate() {
            self.nodes[node].interfaces.push(LabInterface {
                name: ends[side].1.clone(),
                address: addresses[side],
                link_index: link,
                peer_node_index: peer,
                peer_ip: addresses[1 - side].ip,
            });
        }
    }

    pub fn node_index(&self, name: &str) -> Option<usize> {
        self.nodes.iter().position(|p| p.name == name)
    }

    pub fn nodes_of_kind(&self, kind: LabNodeKind) -> impl Iterator<Item = &PlannedNode> {
        self.nodes.iter().filter(move |p| p.config.kind == kind)
    }

    /// Returns the indices of the first two links whose subnets overlap.
    pub(super) fn find_overlapping_links(&self) -> Option<(usize, usize)> {
        let first_interface =
            |link| self.nodes.iter().flat_map(|p| &p.interfaces).find(|p| p.link_index == link);
        let networks: Vec<Ipv4Cidr> =
            (0..self.links.len()).filter_map(|l| Some(first_interface(l)?.address)).collect();
        let pairs = (0..networks.len()).flat_map(|b| (0..b).map(move |a| (a, b)));
        { pairs }.find(|(a, b)| networks[*a].overlaps(networks[*b]))
    }

    /// Returns destination and next hop for each remote subnet. Nodes other than routers also get a
    /// default route.
    pub fn static_routes(&self, from: usize) -> Vec<(String, Ipv4Addr)> {
        let start = &self.nodes[from];
        let mut known: BTreeSet<Ipv4Cidr> =
            start.interfaces.iter().map(|p| p.address.network()).collect();
        let mut visited = BTreeSet::from([from]);
        let mut queue: VecDeque<(usize, Ipv4Addr)> =
            start.interfaces.iter().map(|p| (p.peer_node_index, p.peer_ip)).collect();
        let mut routes = Vec::new();
        while let Some((node, hop)) = queue.pop_front() {
            if self.nodes[node].config.kind != LabNodeKind::Router || !visited.insert(node) {
                continue;
            }
            for port in &self.nodes[node].interfaces {
                if known.insert(port.address.network()) {
                    routes.push((port.address.network().to_string(), hop));
                }
                queue.push_back((port.peer_node_index, hop));
            }
        }
        let leads_to_router =
            |p: &&LabInterface| self.nodes[p.peer_node_index].config.kind == LabNodeKind::Router;
        if start.config.kind != LabNodeKind::Router
            && let Some(router) = start.interfaces.iter().find(leads_to_router)
        {
            routes.push(("default".to_owned(), router.peer_ip));
        }
        routes
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const TWO_ROUTER_TOPOLOGY: &str = concat!(
        r#"name = "x"
nodes = { c = { kind = "client" }, r1 = { kind = "router" }, r2 = { kind = "router" }, "#,
        r#"s = { kind = "linux", as = 7 } }
[[links]]
endpoints = ["c:eth0", "r1:eth1"]
[[links]]
endpoints = ["r1:eth2", "r2:eth1"]
addresses = ["10.0.0.1/30", "10.0.0.2/30"]
[[links]]
endpoints = ["r2:eth2", "s:eth0"]
"#,
    );

    #[test]
    fn static_routes_reach_every_subnet_through_routers() {
        let plan = NetworkPlan::from_topology(
            &Topology::parse(TWO_ROUTER_TOPOLOGY, Path::new("x")).unwrap(),
        );
        let routes_from = |name: &str| -> Vec<String> {
            let routes = plan.static_routes(plan.node_index(name).unwrap()).into_iter();
            routes.map(|(to, hop)| format!("{to} {hop}")).collect()
        };
        assert_eq!(routes_from("r1"), ["10.90.3.0/24 10.0.0.2"]);
        assert_eq!(routes_from("r2"), ["10.90.1.0/24 10.0.0.1"]);
        let c = ["10.0.0.0/30 10.90.1.2", "10.90.3.0/24 10.90.1.2", "default 10.90.1.2"];
        assert_eq!(routes_from("c"), c);
        let asns: Vec<_> = plan.nodes.iter().map(|p| p.asn).collect();
        assert_eq!(asns, [None, Some(65_000), Some(65_000), Some(7)]);
    }

    #[test]
    fn parse_rejects_links_with_overlapping_subnets() {
        let text = TWO_ROUTER_TOPOLOGY
            .replace("10.0.0.1/30", "10.90.1.9/16")
            .replace("10.0.0.2/30", "10.90.1.8/16");
        let e = Topology::parse(&text, Path::new("x")).unwrap_err().to_string();
        assert!(e.contains("share a network"), "{e}");
    }
}
