//! The tables of `agent.toml` that announce routes. They also generate docs/reference/files.md.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tierce_api::units::Span;
use tierce_bgp::{Community, IpNet, PeerAddress};
use tierce_ospf::NetworkKind;
use tierce_routing_daemons::RoutingProtocol;

use super::TicketConfig;
use crate::one_or_many;
use crate::values::{self, RoutingDaemon};

/// A route that follows the ticket, announced over BGP by the agent itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct BgpConfig {
    /// The AS number of this site.
    pub local_as: u32,
    /// The router id of this site.
    pub router_id: Ipv4Addr,
    /// The prefix to announce, such as 192.0.2.10/32, or a list of prefixes.
    #[serde(rename = "prefix", deserialize_with = "values::deserialize_prefixes")]
    pub prefixes: Vec<IpNet>,
    /// The next hop, or a list with one for each family. Default: the local address of each
    /// session, which then carries only the prefixes of its own family.
    #[serde(default, rename = "next-hop", deserialize_with = "one_or_many::deserialize")]
    pub next_hops: Vec<IpAddr>,
    /// The communities of the route, such as "65000:1". A large one has three numbers.
    #[serde(default)]
    pub communities: Vec<Community>,
    /// How many extra copies of `local-as` the AS path has, up to 16. Routers compare that before
    /// the MED, so use the same number at all sites. Default: 0.
    pub prepend: Option<u8>,
    /// The term that gets the highest MED. Later terms get lower ones, so routers prefer them.
    /// Default: 0.
    pub base_term: Option<u64>,
    /// The hold time of the BGP sessions. Default: 9s.
    pub hold_time: Option<Span>,
    /// Also announce the route while another site holds the ticket, with the worst metric. A
    /// takeover then only improves the metric and opens the gate. Default: false.
    #[serde(rename = "standby")]
    pub announce_on_standby: Option<bool>,
    /// The routers to announce the route to, one to eight.
    #[serde(default, rename = "peer")]
    pub peers: Vec<BgpPeerConfig>,
}

/// A router to announce the route to. List one to eight routers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct BgpPeerConfig {
    /// The address and port of the router. A link-local address names its interface, as in
    /// `[fe80::1%eth0]:179`. The default port is 179.
    pub address: PeerAddress,
    /// The local address of the session. Default: the kernel chooses it.
    pub source: Option<IpAddr>,
    /// The next hop for this router, or a list with one for each family. Default: `next-hop` of
    /// `[ticket.bgp]`.
    #[serde(default, rename = "next-hop", deserialize_with = "one_or_many::deserialize")]
    pub next_hops: Vec<IpAddr>,
    /// The AS number of the router.
    #[serde(rename = "as")]
    pub remote_as: u32,
    /// The file with the TCP MD5 password. Other users must not be able to read it.
    pub key_file: Option<PathBuf>,
    /// Accept packets only from the same link (GTSM, RFC 5082). Turn it on at the router, too.
    /// Default: false.
    pub ttl_security: Option<bool>,
    /// The interval between BFD packets. Three missed packets end the session. Default: no BFD.
    #[serde(rename = "bfd")]
    pub bfd_interval: Option<Span>,
    /// Use multihop BFD (RFC 5883) over at most this many hops, from 1 to 254. With `ttl-security`,
    /// FRR needs it even on the same link. Default: single-hop BFD.
    pub bfd_multihop: Option<u8>,
}

/// A route that follows the ticket, announced over OSPF by the agent itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct OspfConfig {
    /// The interface that leads to the routers.
    pub interface: String,
    /// The router id of this site. It must be unique in the routing domain.
    pub router_id: Ipv4Addr,
    /// The prefix to announce, such as 192.0.2.10/32, or a list of prefixes.
    #[serde(rename = "prefix", deserialize_with = "values::deserialize_prefixes")]
    pub prefixes: Vec<IpNet>,
    /// The OSPF area. Default: 0.0.0.0.
    pub area: Option<Ipv4Addr>,
    /// The network type: "point-to-point" (default) or "broadcast". It must match the routers'.
    #[serde(default = "values::default_network_kind", with = "values::NetworkKindDef")]
    pub network: NetworkKind,
    /// The hello interval. It must match the routers'. Default: 10s.
    pub hello_interval: Option<Span>,
    /// The dead interval. It must match the routers'. Default: 40s.
    pub dead_interval: Option<Span>,
    /// The term that gets the highest metric. Later terms get lower ones, so routers prefer them.
    /// Default: 0.
    pub base_term: Option<u64>,
    /// The tag of the route. Default: 0.
    pub tag: Option<u32>,
    /// The file with the link's HMAC-SHA-256 key. Other users must not be able to read it.
    pub key_file: Option<PathBuf>,
    /// The id of that key. Default: 1.
    pub key_id: Option<u8>,
}

/// A route that follows the ticket, announced by your own routing daemon. A ticket with one such
/// table may write `[ticket.router]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct RouterConfig {
    /// "bird", "frr", "gobgp" or "exabgp".
    pub daemon: RoutingDaemon,
    /// The prefix to announce, such as 192.0.2.10/32, or a list of prefixes.
    #[serde(rename = "prefix", deserialize_with = "values::deserialize_prefixes")]
    pub prefixes: Vec<IpNet>,
    /// The routing protocol: "bgp" (default) or "ospf".
    #[serde(default = "values::default_routing_protocol", with = "values::RoutingProtocolDef")]
    pub speaks: RoutingProtocol,
    /// How to reach the daemon: BIRD's control socket, FRR's socket directory, the address of
    /// `GoBGP`'s API, or the path of `ExaBGP`'s pipes without the suffix. Default: the daemon's own
    /// default.
    pub socket: Option<String>,
    /// For BIRD: the names of the protocols that lead to the neighbours. Default: all protocols of
    /// the kind in `speaks`.
    #[serde(default)]
    pub protocols: Vec<String>,
    /// For BIRD: the kernel table from which it learns the route. Default: 7411.
    pub kernel_table: Option<u32>,
    /// For FRR with OSPF: the route map of `redistribute connected`. Default: "tierce".
    pub route_map: Option<String>,
    /// For BIRD and FRR: the VRF in which the daemon announces the route. Default: none.
    pub vrf: Option<String>,
    /// The communities of the route, such as "65000:1". With BIRD, set them in its export filter.
    #[serde(default)]
    pub communities: Vec<Community>,
    /// Must be 0. Prepending belongs in the daemon's export policy.
    pub prepend: Option<u8>,
    /// The next hop of the route. Default: the daemon itself.
    pub next_hop: Option<IpAddr>,
    /// The term that gets the highest metric. Later terms get lower ones, so routers prefer them.
    /// Default: 0.
    pub base_term: Option<u64>,
}

/// One way in which one prefix is announced. The table inside lists only that prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RouteConfig {
    /// The agent's built-in BGP speaker announces the prefix.
    Bgp(BgpConfig),
    /// The agent's built-in OSPF speaker announces the prefix.
    Ospf(OspfConfig),
    /// An external routing daemon announces the prefix.
    Router(RouterConfig),
}

impl TicketConfig {
    /// Returns one route for each prefix of each table.
    pub fn routes(&self) -> Vec<RouteConfig> {
        let bgp = self.bgp.as_deref().into_iter().cloned().map(RouteConfig::Bgp);
        let ospf = self.ospf.as_deref().into_iter().cloned().map(RouteConfig::Ospf);
        let routers = self.routers.iter().cloned().map(RouteConfig::Router);
        bgp.chain(ospf).chain(routers).flat_map(RouteConfig::split_by_prefix).collect()
    }
}
