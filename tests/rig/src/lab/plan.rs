//! What a checked topology comes to: an address for every interface, a number for every speaker,
//! and the way from every node to every network.
//!
//! The lab's own networks are routed by hand, the shortest way. What is tried here is the route of
//! the service; it comes by BGP or OSPF, and nothing else moves.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;
use std::time::Duration;

use super::topology::{Kind, Link, Node, Service, Topology};

/// First of the numbers of autonomous systems that the lab gives: routers have it, sites the next.
const FIRST_AS: u32 = 65_000;

/// An address with the length of its network's prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// The address.
    pub ip: Ipv4Addr,
    /// Length of the prefix.
    pub len: u8,
}

impl Address {
    /// The network that it is in.
    #[must_use]
    pub fn network(self) -> Self {
        let mask = u32::MAX.checked_shl(32 - u32::from(self.len)).unwrap_or(0);
        Self { ip: Ipv4Addr::from_bits(self.ip.to_bits() & mask), len: self.len }
    }

    pub(super) fn same_network(self, other: Self) -> bool {
        self.network() == other.network()
    }

    fn overlaps(self, other: Self) -> bool {
        let len = self.len.min(other.len);
        Self { len, ..self }.network() == Self { len, ..other }.network()
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ip, self.len)
    }
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let read = || {
            let (ip, len) = text.split_once('/')?;
            let (ip, len) = (ip.parse().ok()?, len.parse().ok()?);
            (1..=31).contains(&len).then_some(Self { ip, len })
        };
        read().ok_or_else(|| format!("`{text}` is no IPv4 address such as \"10.0.0.1/30\""))
    }
}

/// An interface and who is at the other end of its cable.
#[derive(Clone, Debug)]
pub struct Port {
    /// Its name.
    pub name: String,
    /// Its address.
    pub address: Address,
    /// Number of the cable.
    pub link: usize,
    /// Number of the node there.
    pub peer: usize,
    /// That node's address.
    pub peer_ip: Ipv4Addr,
}

/// A node in its place.
#[derive(Clone, Debug)]
pub struct LabPlace {
    /// Its name.
    pub name: String,
    /// What the file says.
    pub node: Node,
    /// Its autonomous system, if it has one.
    pub asn: Option<u32>,
    /// Its interfaces, in the order of the links.
    pub ports: Vec<Port>,
}

impl LabPlace {
    /// The address by which others know it.
    pub fn ip(&self) -> Ipv4Addr {
        self.ports.first().map_or(Ipv4Addr::LOCALHOST, |p| p.address.ip)
    }
}

/// All nodes in their places.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The lab's name.
    pub name: String,
    /// The service.
    pub service: Service,
    /// Hold time of the routers.
    pub hold_time: Duration,
    /// Nodes, by name.
    pub places: Vec<LabPlace>,
    /// Cables.
    pub links: Vec<Link>,
}

impl Plan {
    /// Puts everything in its place.
    pub fn of(topology: &Topology) -> Self {
        let mut sites = FIRST_AS;
        let place = |(name, node): (&String, &toml::Spanned<Node>)| {
            let node = node.get_ref().clone();
            let given = match node.kind {
                Kind::Router => Some(FIRST_AS),
                Kind::Site => {
                    sites += 1;
                    Some(sites)
                }
                _ => None,
            };
            LabPlace { name: name.clone(), asn: node.asn.or(given), node, ports: Vec::new() }
        };
        let mut plan = Self {
            name: topology.name.clone(),
            service: topology.service.clone(),
            hold_time: topology.hold_time,
            places: topology.nodes.iter().map(place).collect(),
            links: topology.links.iter().map(|l| l.get_ref().clone()).collect(),
        };
        for number in 0..plan.links.len() {
            plan.connect(number);
        }
        plan
    }

    fn connect(&mut self, link: usize) {
        let cable = &self.links[link];
        let own = |side: u8| {
            let network = u8::try_from(link + 1).unwrap_or(u8::MAX);
            Address { ip: Ipv4Addr::new(10, 90, network, side + 1), len: 24 }
        };
        let given = |side: usize| cable.addresses.as_ref()?[side].parse().ok();
        let addresses = [given(0).unwrap_or(own(0)), given(1).unwrap_or(own(1))];
        let ends = cable.ends().map(|(node, port)| (self.number(node), port.to_owned()));
        let [Some(a), Some(b)] = [ends[0].0, ends[1].0] else { return };
        for (side, (node, peer)) in [(a, b), (b, a)].into_iter().enumerate() {
            self.places[node].ports.push(Port {
                name: ends[side].1.clone(),
                address: addresses[side],
                link,
                peer,
                peer_ip: addresses[1 - side].ip,
            });
        }
    }

    /// Number of a node.
    pub fn number(&self, name: &str) -> Option<usize> {
        self.places.iter().position(|p| p.name == name)
    }

    /// Nodes of a kind.
    pub fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &LabPlace> {
        self.places.iter().filter(move |p| p.node.kind == kind)
    }

    /// Links whose networks lie within each other, by number.
    pub(super) fn overlaps(&self) -> Option<(usize, usize)> {
        let first = |link| self.places.iter().flat_map(|p| &p.ports).find(|p| p.link == link);
        let networks: Vec<Address> =
            (0..self.links.len()).filter_map(|l| Some(first(l)?.address)).collect();
        let pairs = (0..networks.len()).flat_map(|b| (0..b).map(move |a| (a, b)));
        { pairs }.find(|(a, b)| networks[*a].overlaps(networks[*b]))
    }

    /// The way from a node to each network that it is not on: network and next hop. Those who do
    /// not forward send everything else to their router.
    pub fn routes(&self, from: usize) -> Vec<(String, Ipv4Addr)> {
        let start = &self.places[from];
        let mut known: BTreeSet<Address> =
            start.ports.iter().map(|p| p.address.network()).collect();
        let mut seen = BTreeSet::from([from]);
        let mut next: VecDeque<(usize, Ipv4Addr)> =
            start.ports.iter().map(|p| (p.peer, p.peer_ip)).collect();
        let mut routes = Vec::new();
        while let Some((node, hop)) = next.pop_front() {
            if self.places[node].node.kind != Kind::Router || !seen.insert(node) {
                continue;
            }
            for port in &self.places[node].ports {
                if known.insert(port.address.network()) {
                    routes.push((port.address.network().to_string(), hop));
                }
                next.push_back((port.peer, hop));
            }
        }
        let forwards = |p: &&Port| self.places[p.peer].node.kind == Kind::Router;
        if start.node.kind != Kind::Router
            && let Some(router) = start.ports.iter().find(forwards)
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

    const TWO_ROUTERS: &str = concat!(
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
    fn every_network_is_reached_over_the_routers_between() {
        let plan = Plan::of(&Topology::parse(TWO_ROUTERS, Path::new("x")).unwrap());
        let ways = |name: &str| -> Vec<String> {
            let all = plan.routes(plan.number(name).unwrap()).into_iter();
            all.map(|(to, hop)| format!("{to} {hop}")).collect()
        };
        assert_eq!(ways("r1"), ["10.90.3.0/24 10.0.0.2"]);
        assert_eq!(ways("r2"), ["10.90.1.0/24 10.0.0.1"]);
        let c = ["10.0.0.0/30 10.90.1.2", "10.90.3.0/24 10.90.1.2", "default 10.90.1.2"];
        assert_eq!(ways("c"), c);
        let numbers: Vec<_> = plan.places.iter().map(|p| p.asn).collect();
        assert_eq!(numbers, [None, Some(65_000), Some(65_000), Some(7)]);
    }

    #[test]
    fn two_links_in_one_network_are_refused() {
        let text = TWO_ROUTERS
            .replace("10.0.0.1/30", "10.90.1.9/16")
            .replace("10.0.0.2/30", "10.90.1.8/16");
        let e = Topology::parse(&text, Path::new("x")).unwrap_err().to_string();
        assert!(e.contains("share a network"), "{e}");
    }
}
