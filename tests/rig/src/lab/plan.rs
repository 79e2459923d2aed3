//! Derives interface addresses, AS numbers and static routes from a validated topology.
//!
//! The lab's own networks use static shortest-path routes. Only the route to the service, which is
//! under test, is learned by BGP or OSPF.

use std::collections::{BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use ipnet::IpNet;

use super::topology::{LabLinkConfig, LabNodeConfig, LabNodeKind, Service, Topology};

/// All routers share this AS number by default. The sites' default AS numbers count up from 65001.
const DEFAULT_ROUTER_ASN: u32 = 65_000;

#[derive(Clone, Debug)]
pub struct LabInterface {
    pub name: String,
    pub address: IpNet,
    pub link_index: usize,
    pub peer_node_index: usize,
    pub peer_ip: IpAddr,
}

#[derive(Clone, Debug)]
pub struct PlannedNode {
    index: usize,
    pub name: String,
    pub config: LabNodeConfig,
    pub asn: Option<u32>,
    /// In the order of the topology's links.
    pub interfaces: Vec<LabInterface>,
}

impl PlannedNode {
    /// The address of the first interface, or loopback if there is none.
    pub fn primary_ip(&self) -> IpAddr {
        self.interfaces.first().map_or(Ipv4Addr::LOCALHOST.into(), |p| p.address.addr())
    }

    /// Unique in the lab.
    pub fn router_id(&self) -> Ipv4Addr {
        match self.primary_ip() {
            IpAddr::V4(ip) => ip,
            IpAddr::V6(_) => Ipv4Addr::from_bits(0x0aff_0001 + self.index as u32),
        }
    }
}

/// A topology with all addresses and AS numbers assigned.
#[derive(Clone, Debug)]
pub struct NetworkPlan {
    pub name: String,
    pub service: Service,
    pub bgp_hold_time: Duration,
    pub compares_all_meds: bool,
    /// Sorted by name.
    pub nodes: Vec<PlannedNode>,
    pub links: Vec<LabLinkConfig>,
}

impl NetworkPlan {
    pub fn from_topology(topology: &Topology) -> Self {
        let mut last_site_asn = DEFAULT_ROUTER_ASN;
        let plan_node =
            |(index, (name, node)): (usize, (&String, &toml::Spanned<LabNodeConfig>))| {
                let node = node.get_ref().clone();
                let default_asn = match node.kind {
                    LabNodeKind::Router if node.bgp => Some(DEFAULT_ROUTER_ASN),
                    LabNodeKind::Site => {
                        last_site_asn += 1;
                        Some(last_site_asn)
                    }
                    _ => None,
                };
                PlannedNode {
                    index,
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
            compares_all_meds: topology.always_compare_med,
            nodes: topology.nodes.iter().enumerate().map(plan_node).collect(),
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
            if self.service.address.is_ipv4() {
                IpNet::new_assert(Ipv4Addr::new(10, 90, network, side + 1).into(), 24)
            } else {
                let (network, host) = (network.into(), u16::from(side) + 1);
                IpNet::new_assert(Ipv6Addr::new(0xfd90, network, 0, 0, 0, 0, 0, host).into(), 64)
            }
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
                peer_ip: addresses[1 - side].addr(),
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
        let networks: Vec<IpNet> =
            (0..self.links.len()).filter_map(|l| Some(first_interface(l)?.address)).collect();
        let overlaps = |a: IpNet, b: IpNet| a.contains(&b) || b.contains(&a);
        let pairs = (0..networks.len()).flat_map(|b| (0..b).map(move |a| (a, b)));
        { pairs }.find(|(a, b)| overlaps(networks[*a], networks[*b]))
    }

    /// Returns destination and next hop for each remote subnet. Nodes other than routers also get a
    /// default route for each uplink, with those that speak BGP first.
    pub fn static_routes(&self, from: usize) -> Vec<(String, IpAddr)> {
        let start = &self.nodes[from];
        let mut known: BTreeSet<IpNet> =
            start.interfaces.iter().map(|p| p.address.trunc()).collect();
        let mut visited = BTreeSet::from([from]);
        let mut queue: VecDeque<(usize, IpAddr)> =
            start.interfaces.iter().map(|p| (p.peer_node_index, p.peer_ip)).collect();
        let mut routes = Vec::new();
        while let Some((node, hop)) = queue.pop_front() {
            if self.nodes[node].config.kind != LabNodeKind::Router || !visited.insert(node) {
                continue;
            }
            for port in &self.nodes[node].interfaces {
                if known.insert(port.address.trunc()) {
                    routes.push((port.address.trunc().to_string(), hop));
                }
                queue.push_back((port.peer_node_index, hop));
            }
        }
        if start.config.kind != LabNodeKind::Router {
            let peer = |port: &LabInterface| &self.nodes[port.peer_node_index];
            let to_router = |port: &&LabInterface| peer(port).config.kind == LabNodeKind::Router;
            let mut uplinks: Vec<_> = start.interfaces.iter().filter(to_router).collect();
            uplinks.sort_by_key(|port| peer(port).asn.is_none());
            for (metric, port) in (1..).zip(uplinks) {
                routes.push((format!("default metric {metric}"), port.peer_ip));
            }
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
        let c = ["10.0.0.0/30 10.90.1.2", "10.90.3.0/24 10.90.1.2", "default metric 1 10.90.1.2"];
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
