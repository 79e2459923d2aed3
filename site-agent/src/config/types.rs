//! The agent's file as types. Unknown keys are refused where the file is read (`mod.rs`).
//!
//! Durations are written with units ("300ms", "10s", "1h"). What must be equal at all sites
//! (tenant, timing, members, tickets' names and policies) goes into the digest;
//! the rest is each site's own.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tierce_wire::units::Span;

/// UDP port between members, where the file names none.
pub const MEMBER_PORT: u16 = 9930;

/// The whole file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Config {
    /// Name of the tenant (cluster).
    pub tenant: String,
    /// This member's name.
    pub site: String,
    /// This machine's name among the `nodes` of its site. Only a site with `nodes` has this key.
    pub node: Option<String>,
    /// Directory of store, index and locks; default `/var/lib/tierce`.
    #[serde(default)]
    pub data: PathBuf,
    /// Directory of ca.pem, cert.pem, key.pem; default: `data`/pki.
    pub pki: Option<PathBuf>,
    /// Directory of the tenant's CA, on one machine only; default: the one that `tierce init` or
    /// `tierce pki rotate --authority` has made in `data`.
    pub ca: Option<PathBuf>,
    /// Where QUIC listens; default 0.0.0.0:9930.
    #[serde(default = "all_addresses")]
    pub listen: SocketAddr,
    /// Control socket; default `/run/tierce/control.sock`, or `data`/control.sock if `data` is set.
    pub control: Option<PathBuf>,
    /// Where metrics and health listen; local addresses only.
    pub metrics: Option<SocketAddr>,
    /// Named lease times: metro-fast, lan, wan, cautious.
    pub profile: Option<String>,
    /// Lease times that differ from the profile.
    #[serde(default)]
    pub timing: TimingConfig,
    /// All members.
    #[serde(rename = "member")]
    pub members: Vec<MemberConfig>,
    /// Tickets.
    #[serde(default, rename = "ticket")]
    pub tickets: Vec<TicketConfig>,
    /// Fence devices of other sites.
    #[serde(default, rename = "fence")]
    pub fences: Vec<FenceConfig>,
    /// Settings of a site with many nodes. Its resources are in the CIB of those nodes.
    pub cluster: Option<ClusterConfig>,
    /// The node guard.
    #[serde(default)]
    pub guard: GuardConfig,
    /// Where OCF resource agents are; default `/usr/lib/ocf`.
    pub ocf_root: Option<PathBuf>,
    /// Directory of the flight recorder, on tmpfs if it can be; default chosen by the trace crate.
    pub recorder: Option<PathBuf>,
}

fn all_addresses() -> SocketAddr {
    (Ipv4Addr::UNSPECIFIED, MEMBER_PORT).into()
}

/// Lease times; each absent one comes from the profile.
/// `tierce config check` refuses what would not be safe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct TimingConfig {
    /// T: a site that is not heard for so long has lost its tickets.
    pub promise: Option<Span>,
    /// W: what the node guard needs for its last resort.
    pub watchdog: Option<Span>,
    /// B: what runs under a ticket stops within this time.
    pub stop_budget: Option<Span>,
    /// P: how often a site renews.
    pub renew_every: Option<Span>,
    /// ρ: how wrong a clock may run, in parts per million; default 10000.
    pub rho_ppm: Option<u32>,
    /// g: granularity of timers.
    pub slack: Option<Span>,
    /// How long a woken process may take until it runs.
    pub wake_up: Option<Span>,
    /// Longest round trip to a voter that counts as working.
    pub rtt_max: Option<Span>,
    /// k: so many renewals may be lost in a row.
    pub losses: Option<u32>,
    /// How long the ledger may be without a leader before another one stands.
    pub election: Option<Span>,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct MemberConfig {
    /// Name.
    pub name: String,
    /// "site" or "arbitrator".
    pub role: String,
    /// `host:port`, best first; default: the first address of each node, with port 9930.
    #[serde(default)]
    pub addresses: Vec<String>,
    /// The machines of a site that Tierce runs as a cluster.
    #[serde(default)]
    pub nodes: Vec<NodeConfig>,
}

/// One machine of a site with many nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct NodeConfig {
    /// Its name, unique among all members and nodes.
    pub name: String,
    /// Its number, unique at its site. It must never change.
    pub id: u32,
    /// One IP address for each ring network, in the same order for all nodes; default port 5411.
    pub addresses: Vec<String>,
    /// Its votes in the site's quorum; default 1.
    pub votes: Option<u32>,
}

/// How this site has another one's machines switched off.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct FenceConfig {
    /// Which site.
    pub site: String,
    /// "proof" (default): when a ticket with `regrant = "fenced"` waits for it. "early": as soon as
    /// no majority hears the site and it has to stop by itself.
    pub when: Option<String>,
    /// Devices of all its machines: one that is missing here would go on.
    #[serde(default, rename = "device")]
    pub devices: Vec<FenceDeviceConfig>,
}

/// A fence device of one machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct FenceDeviceConfig {
    /// The machine.
    pub machine: String,
    /// `fence_ipmilan`, `fence_tierce_ipmi`, `external/ipmi`, ….
    pub agent: String,
    /// Its plug, where the device has several.
    pub plug: Option<String>,
    /// Devices of one level go off together; the next level is tried when one of them fails.
    /// 1 to 9, default 1.
    pub level: Option<u8>,
    /// The agent's parameters.
    #[serde(default)]
    pub params: BTreeMap<String, String>,
}

/// A ticket with its policy (equal at all sites) and what runs under it here (each site's own).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct TicketConfig {
    /// Name.
    pub name: String,
    /// manual, observe, confirm, auto; default manual.
    pub mode: Option<String>,
    /// lapse, fenced, operator; default lapse.
    pub regrant: Option<String>,
    /// stop, fence, freeze; default stop.
    pub loss_policy: Option<String>,
    /// Sites, most wanted first; default: all.
    #[serde(default)]
    pub prefer: Vec<String>,
    /// For this long after a move by itself it leaves a site only if that cannot serve; default 1h.
    pub one_move_per: Option<Span>,
    /// Attributes that a site must have.
    #[serde(default)]
    pub require: BTreeMap<String, String>,
    /// Greatest replication lag.
    pub max_lag: Option<Span>,
    /// Stop budget; default: B of the timing.
    pub stop_budget: Option<Span>,
    /// What runs, in order of start.
    #[serde(default, rename = "resource")]
    pub resources: Vec<ResourceConfig>,
    /// What is asked before this site may hold.
    #[serde(default, rename = "gate")]
    pub gates: Vec<GateConfig>,
    /// Command that prints the replication lag as a duration.
    pub lag_command: Option<Vec<String>>,
    /// The service address.
    pub address: Option<AddressConfig>,
    /// DNS records that follow the ticket.
    pub dns: Option<Box<DnsConfig>>,
    /// Route that follows the ticket, over BGP.
    pub bgp: Option<Box<BgpConfig>>,
    /// The same over OSPF.
    pub ospf: Option<Box<OspfConfig>>,
    /// The same by a routing daemon.
    pub router: Option<Box<RouterConfig>>,
}

/// A resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct ResourceConfig {
    /// Name, unique at this site.
    pub id: String,
    /// `ocf:heartbeat:Dummy`, `lsb:name`, `systemd:unit`, `service:name`.
    pub agent: String,
    /// Parameters.
    #[serde(default)]
    pub params: BTreeMap<String, String>,
    /// Default 20s.
    pub start_timeout: Option<Span>,
    /// Default: the ticket's stop budget.
    pub stop_timeout: Option<Span>,
    /// Default 20s.
    pub monitor_timeout: Option<Span>,
    /// Default 10s; "0s": none.
    pub monitor_interval: Option<Span>,
    /// Failures that are answered by a restart before the ticket is given up; default 3.
    pub restarts: Option<u32>,
}

/// A handler that must succeed before this site may hold (booth's before-acquire-handler).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct GateConfig {
    /// Program and arguments.
    pub handler: Vec<String>,
    /// Default 5s.
    pub timeout: Option<Span>,
    /// How often it is asked; default 10s.
    pub interval: Option<Span>,
}

/// The service address, guarded by the kernel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct AddressConfig {
    /// The address.
    pub ip: IpAddr,
    /// Prefix length; default 32 or 128.
    pub prefix: Option<u8>,
    /// Interface to add it to; absent: only gated, something else adds it.
    pub interface: Option<String>,
    /// The kernel gate (nftables): "required", "preferred" (default), "off".
    pub gate: Option<String>,
    /// What clients get while the gate is shut: "drop" (default: nothing), "reject" (a TCP reset or
    /// an ICMP error).
    pub when_shut: Option<String>,
}

/// DNS records that follow the ticket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct DnsConfig {
    /// Primary server.
    pub server: SocketAddr,
    /// Zone.
    pub zone: String,
    /// Name.
    pub name: String,
    /// Addresses while this site holds.
    pub addresses: Vec<IpAddr>,
    /// Seconds; default 5.
    pub ttl: Option<u32>,
    /// TSIG key in BIND's format (tsig-keygen); others may not read the file.
    pub key_file: Option<PathBuf>,
    /// Further authorities, which are asked until they serve what was written.
    #[serde(default)]
    pub verify: Vec<SocketAddr>,
}

/// A route that follows the ticket, announced over BGP by the agent itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct BgpConfig {
    /// Own AS.
    pub local_as: u32,
    /// Own router id.
    pub router_id: Ipv4Addr,
    /// Prefix announced, e.g. 192.0.2.10/32.
    pub prefix: String,
    /// Next hop.
    pub next_hop: IpAddr,
    /// Term that maps to the greatest MED; default 0.
    pub base_term: Option<u64>,
    /// Hold time; default 9s.
    pub hold_time: Option<Span>,
    /// Announce it at the worst metric while another site holds: a takeover is then a better
    /// metric and an open gate. Default false.
    pub standby: Option<bool>,
    /// The routers that are told, one to eight.
    #[serde(default, rename = "peer")]
    pub peers: Vec<BgpPeerConfig>,
}

/// A router that takes routes over BGP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct BgpPeerConfig {
    /// Its address and port.
    pub address: SocketAddr,
    /// Its AS.
    #[serde(rename = "as")]
    pub number: u32,
    /// File with the password of TCP MD5; others may not read it.
    pub key_file: Option<PathBuf>,
    /// Take packets from this link alone (GTSM, RFC 5082); the router needs it too. Default false.
    pub ttl_security: Option<bool>,
    /// BFD with it, a packet each such time, dead after three; default none.
    pub bfd: Option<Span>,
    /// BFD over up to so many routers, 1 to 254 (RFC 5883). FRR wants it of a neighbour with TTL
    /// security, also on the same link; default: none, on the same link.
    pub bfd_multihop: Option<u8>,
}

/// A route that follows the ticket, announced over OSPF by the agent itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct OspfConfig {
    /// Interface towards the routers.
    pub interface: String,
    /// Own router id; nobody else in the routing domain has it.
    pub router_id: Ipv4Addr,
    /// Prefix announced, e.g. 192.0.2.10/32.
    pub prefix: String,
    /// Area; default 0.0.0.0.
    pub area: Option<Ipv4Addr>,
    /// "point-to-point" (default) or "broadcast", as the routers have it.
    pub network: Option<String>,
    /// As the routers have it; default 10s.
    pub hello_interval: Option<Span>,
    /// As the routers have it; default 40s.
    pub dead_interval: Option<Span>,
    /// Term that maps to the greatest metric; default 0.
    pub base_term: Option<u64>,
    /// Tag of the route; default 0.
    pub tag: Option<u32>,
    /// File with the link's key for HMAC-SHA-256; others may not read it.
    pub key_file: Option<PathBuf>,
    /// Number of that key; default 1.
    pub key_id: Option<u8>,
}

/// A route that follows the ticket, announced by a routing daemon that runs already.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct RouterConfig {
    /// "bird", "frr", "gobgp" or "exabgp".
    pub daemon: String,
    /// Prefix announced, e.g. 192.0.2.10/32.
    pub prefix: String,
    /// "bgp" (default) or "ospf".
    pub speaks: Option<String>,
    /// Where it is reached: BIRD's control socket, FRR's folder of sockets, `GoBGP`'s API,
    /// `ExaBGP`'s pipes without their endings; default: where the daemon has it by default.
    pub socket: Option<String>,
    /// BIRD: names of the protocols towards the neighbours; default: all of that kind.
    #[serde(default)]
    pub protocols: Vec<String>,
    /// BIRD: kernel table that it learns the route from; default 7411.
    pub kernel_table: Option<u32>,
    /// FRR with OSPF: route map of `redistribute connected`; default "tierce".
    pub route_map: Option<String>,
    /// Next hop; default: the daemon itself.
    pub next_hop: Option<IpAddr>,
    /// Term that maps to the greatest metric; default 0.
    pub base_term: Option<u64>,
}

/// One way in which a ticket's prefix is announced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RouteConfig {
    /// By the agent itself, over BGP.
    Bgp(BgpConfig),
    /// By the agent itself, over OSPF.
    Ospf(OspfConfig),
    /// By a routing daemon.
    Router(RouterConfig),
}

impl TicketConfig {
    /// All ways in which its routes go out.
    pub fn routes(&self) -> Vec<RouteConfig> {
        let bgp = self.bgp.as_deref().into_iter().cloned().map(RouteConfig::Bgp);
        let ospf = self.ospf.as_deref().into_iter().cloned().map(RouteConfig::Ospf);
        let router = self.router.as_deref().into_iter().cloned().map(RouteConfig::Router);
        bgp.chain(ospf).chain(router).collect()
    }
}

/// The cluster of the site's nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct ClusterConfig {
    /// "tierce" (default): each node has an agent with the same file, and they take turns.
    /// "pacemaker": a cluster that is there already; the agent of one node acts for the site, the
    /// others follow it.
    pub manager: Option<String>,
    /// Of "pacemaker": true on every node but the one whose agent acts for the site.
    pub follows: Option<bool>,
    /// The internal socket of the node process; default: site.sock beside `control`.
    pub socket: Option<PathBuf>,
    /// Where the node keeps its CIB; default `data`/site.
    pub folder: Option<PathBuf>,
    /// Files with the keys of the ring, the newest last; default `data`/site.key.
    pub keys: Option<Vec<PathBuf>>,
    /// Where the node's metrics listen; local addresses only.
    pub metrics: Option<SocketAddr>,
    /// Milliseconds without the token after which the ring counts as broken; default 600.
    pub token_ms: Option<u64>,
    /// One of two nodes has quorum after it has fenced the other; default false.
    pub two_node: Option<bool>,
    /// The site has no quorum until all nodes were seen once; default false.
    pub wait_for_all: Option<bool>,
    /// Of two equal halves, the one with the lowest id continues; default false.
    pub tie_breaker: Option<bool>,
    /// The member that decides which of two equal halves continues: an arbitrator.
    pub arbitrator: Option<String>,
    /// Where the `fence_*` agents are; default `/usr/sbin`.
    pub fence_agents: Option<PathBuf>,
    /// The node's guard takes its last resort so many milliseconds before the lease ends;
    /// default 1000.
    pub guard_margin_ms: Option<u64>,
}

/// Who runs what depends on the tickets, at a site of many nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cluster {
    /// Tierce's own nodes; this one is asked at this socket.
    Nodes(PathBuf),
    /// Pacemaker, by its commands.
    Pacemaker {
        /// The agent of another node acts for the site.
        follows: bool,
    },
}

/// The node guard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct GuardConfig {
    /// Its socket; default `data`/guard.sock.
    pub socket: Option<PathBuf>,
    /// What ends this node's services if the agent does not: watchdog, sysrq, kill (default; it
    /// does not reach systemd units, containers and mounts), record:PATH, or off (no guard: said in
    /// every status line).
    pub last_resort: Option<String>,
    /// Start it from the agent (default); else it runs as a service of its own.
    pub spawn: Option<bool>,
    /// Program to start as the guard; default: this program's sibling `tierce-guard`.
    pub program: Option<Vec<String>>,
    /// At a site with `nodes`: the file's last resort. The node has the guard there, not the agent.
    #[serde(skip)]
    pub(super) of_node: Option<String>,
}
