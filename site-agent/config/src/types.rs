//! The schema of `agent.toml`. The doc comments of the structs generate docs/reference/files.md.
//!
//! Durations are written with units ("300ms", "10s", "1h"). The settings that must be equal at all
//! sites (tenant, timing, members, ticket names and policies) go into the digest; the rest are
//! local.

mod routes;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tierce_api::units::Span;
use tierce_gate::ShutPolicy;
use tierce_guard_client::GuardMode;
use tierce_probe::ProbeUrl;
use tierce_ticket::configuration::Role;
use tierce_ticket::data::{NoStandbyPolicy, RejoinPolicy, Unit};
use tierce_ticket::entry::{FailoverMode, LossPolicy, RegrantCondition};
use tierce_ticket::remote_fencing::PowerOffPolicy;
use tierce_ticket::timing::Profile;

use crate::drivers::DataDriver;
use crate::one_or_many;
use crate::values::{self, AlertKind, GateMode, LossLimit, Manager, ProbingSites};
pub use routes::{BgpConfig, BgpPeerConfig, OspfConfig, RouteConfig, RouterConfig};

/// The default UDP port for traffic between members.
pub const DEFAULT_MEMBER_PORT: u16 = 9930;

/// The contents of `agent.toml`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Config {
    /// The name of the cluster. A shared arbitrator knows the cluster by this name.
    pub tenant: String,
    /// The name of this site. It must be one of the members.
    pub site: String,
    /// This machine's name among the `nodes` of its site. Only a site with `nodes` has this key.
    pub node: Option<String>,
    /// The directory for the store, the index and locks. Default: `/var/lib/tierce`.
    #[serde(default)]
    pub data: PathBuf,
    /// The directory with ca.pem, cert.pem and key.pem. Default: `data`/pki.
    pub pki: Option<PathBuf>,
    /// The directory of the certificate authority. Only one machine may have it. Default: the one
    /// that `tierce init` or `tierce pki new-authority` created in `data`.
    #[serde(rename = "ca")]
    pub ca_dir: Option<PathBuf>,
    /// The UDP address for connections from other members. Default: 0.0.0.0:9930 if all members
    /// have IPv4 addresses or the kernel lacks IPv6, and otherwise `[::]:9930`, which has both.
    pub listen: Option<SocketAddr>,
    /// The control socket. Default: `/run/tierce/control.sock`, or `data`/control.sock if `data` is
    /// set.
    pub control: Option<PathBuf>,
    /// The Unix group whose members may read status and history without root. See
    /// [audit.md](../how-to/audit.md). Default: `tierce-status`, if it exists.
    pub status_group: Option<String>,
    /// The loopback address on which the agent serves metrics and health checks. Default: none.
    #[serde(rename = "metrics")]
    pub metrics_address: Option<SocketAddr>,
    /// The TCP address of the HTTP API for load balancers and borrowers, such as "0.0.0.0:9935".
    /// See [http-api.md](../how-to/http-api.md). Default: none.
    #[serde(rename = "api")]
    pub api_address: Option<SocketAddr>,
    /// The lease times: "dedicated", "metro-fast", "lan", "wan" or "cautious".
    pub profile: Option<Profile>,
    /// How long this site's disk may stall before its automatic tickets move to a fit site.
    /// Default: 30s.
    pub max_disk_stall: Option<Span>,
    /// The keys under a ticket in which this site may differ from the others without a warning,
    /// such as `ticket.web.address`. See [differences.md](../how-to/differences.md).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accept_differences: Vec<String>,
    /// Lease times that differ from the profile.
    #[serde(default)]
    pub timing: TimingConfig,
    #[serde(rename = "member")]
    pub members: Vec<MemberConfig>,
    #[serde(default, rename = "ticket")]
    pub tickets: Vec<TicketConfig>,
    /// Fence devices of other sites.
    #[serde(default, rename = "fence")]
    pub fences: Vec<FenceConfig>,
    /// Programs that are notified of events.
    #[serde(default, rename = "alert", skip_serializing_if = "Vec::is_empty")]
    pub alerts: Vec<AlertConfig>,
    /// Settings of a site with many nodes. Its resources are in the CIB of those nodes.
    pub cluster: Option<ClusterConfig>,
    #[serde(default)]
    pub guard: GuardConfig,
    /// Lets the nodes of this site fence themselves with a watchdog: docs/how-to/sbd.md.
    pub sbd: Option<SbdConfig>,
    /// The directory of the OCF resource agents. Default: `/usr/lib/ocf`.
    pub ocf_root: Option<PathBuf>,
    /// The directory for the flight recorder, preferably on a tmpfs. Default: the first usable of
    /// `/run/tierce`, `$XDG_RUNTIME_DIR/tierce` and `/dev/shm/tierce-UID`.
    #[serde(rename = "recorder")]
    pub recorder_dir: Option<PathBuf>,
}

/// A program that runs when something changes: docs/how-to/alerts.md.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct AlertConfig {
    /// The name under which status and `tierce alerts` show it.
    pub name: String,
    /// The absolute path of the program, and its arguments.
    pub program: Vec<String>,
    /// Where the program sends the alert, such as a mail address or a URL.
    pub recipient: Option<String>,
    /// The kinds of events: "ticket", "site", "data", "fencing", "status". Default: all.
    #[serde(rename = "on")]
    pub event_kinds: Option<Vec<AlertKind>>,
    /// Further environment variables for the program.
    #[serde(default)]
    pub params: BTreeMap<String, String>,
    /// How long one run may take. Default: 30s.
    pub timeout: Option<Span>,
    /// The account under which it runs. Default: that of the agent.
    pub user: Option<String>,
}

/// Lease times that override those of the profile. `tierce config check` refuses unsafe values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct TimingConfig {
    /// How long a voter's promise lasts (T). A site loses its tickets if no majority hears from it
    /// for this long.
    pub promise: Option<Span>,
    /// The time that the guard needs for its last resort (W).
    pub watchdog: Option<Span>,
    /// The time within which the resources of a ticket must stop (B).
    pub stop_budget: Option<Span>,
    /// How often a site renews its lease (P).
    #[serde(rename = "renew-every")]
    pub renew_interval: Option<Span>,
    /// The largest clock drift, in parts per million (ρ). Default: 10000.
    pub rho_ppm: Option<u32>,
    /// The margin for timers that fire late (g).
    pub slack: Option<Span>,
    /// The longest delay before a woken process runs.
    #[serde(rename = "wake-up")]
    pub wake_up_latency: Option<Span>,
    /// The longest round trip to a voter on a healthy link.
    pub rtt_max: Option<Span>,
    /// The longest time from the loss of the ledger's leader to the next election.
    #[serde(rename = "election")]
    pub election_timeout: Option<Span>,
}

/// A site or an arbitrator. List all members, including this site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct MemberConfig {
    /// The name of the member.
    pub name: String,
    /// "site" or "arbitrator".
    pub role: Role,
    /// The member's addresses as `host:port`, in order of preference. Default: the first address of
    /// each node, with port 9930.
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
    /// The name of the node. No other node or member may have it.
    pub name: String,
    /// The number of the node, unique at its site. It must never change.
    pub id: u32,
    /// One IP address for each ring network, in the same order for all nodes. The default port
    /// is 5411.
    #[serde(deserialize_with = "values::deserialize_ring_addresses")]
    pub addresses: Vec<SocketAddr>,
    /// The node's votes in the site's quorum. Default: 1.
    pub votes: Option<u32>,
}

/// How this site switches off the machines of another site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct FenceConfig {
    /// The site to fence.
    pub site: String,
    /// When to fence it. "proof" (default): when a ticket with `regrant = "fenced"` needs the
    /// proof. "early": as soon as no majority hears the site and it must have begun to stop its
    /// services.
    #[serde(default = "values::default_fence_trigger", with = "values::PowerOffPolicyDef")]
    pub when: PowerOffPolicy,
    /// The devices of all its machines. A machine that is missing here keeps running.
    #[serde(default, rename = "device")]
    pub devices: Vec<FenceDeviceConfig>,
}

/// A fence device of one machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct FenceDeviceConfig {
    /// The name of the machine.
    pub machine: String,
    /// The fence agent, such as `fence_ipmilan`, `fence_tierce_ipmi` or `external/ipmi`.
    pub agent: String,
    /// The machine's plug, if the device has several.
    pub plug: Option<String>,
    /// The fencing level, from 1 to 9. All devices of a level must succeed. If one fails, Tierce
    /// tries the next level. Default: 1.
    pub level: Option<u8>,
    /// The parameters of the fence agent.
    #[serde(default)]
    pub params: BTreeMap<String, String>,
}

/// A ticket. Its policy must be the same at all sites. Its resources, gates, addresses, routes and
/// names may differ.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct TicketConfig {
    /// The name of the ticket.
    pub name: String,
    /// Who starts a takeover. "manual" (default): an operator. "observe": an operator, and Tierce
    /// records what it would have done. "confirm": Tierce proposes a site, and an operator grants
    /// the ticket. "auto": Tierce.
    #[serde(default)]
    pub mode: FailoverMode,
    /// What a takeover waits for. "lapse" (default): the end of the old holder's lease. "fenced":
    /// proof from a fence device or an operator that the old holder is off. "operator": proof from
    /// an operator.
    #[serde(default)]
    pub regrant: RegrantCondition,
    /// What the holder does when it loses the lease. "stop" (default): it stops the service.
    /// "fence": the same, but the guard must be on. "freeze": the service keeps running; this needs
    /// `mode = "manual"`. At a site with a `[cluster]`, the `rsc_ticket` constraint chooses between
    /// stop and fence.
    #[serde(default)]
    pub loss_policy: LossPolicy,
    /// The sites that may hold the ticket, in order of preference. Default: all sites.
    #[serde(default)]
    pub prefer: Vec<String>,
    /// For this long after an automatic move, the ticket stays with its new site if that site can
    /// run the service, even if another site is preferred. Default: 1h.
    #[serde(rename = "one-move-per")]
    pub move_cooldown: Option<Span>,
    /// In mode "auto", how long this site may be unable to serve before it hands the ticket to a
    /// fit site. See [probes.md](../how-to/probes.md). Default: 12s.
    pub handover_after: Option<Span>,
    /// Also hand the ticket over if only the probes of all other sites fail. Default: false.
    pub move_on_remote_probes: Option<bool>,
    /// The attributes that a site needs to get the ticket.
    #[serde(default)]
    pub require: BTreeMap<String, String>,
    /// The time within which the ticket's resources must stop. Default and maximum: `stop-budget`
    /// of `[timing]`.
    pub stop_budget: Option<Span>,
    /// The resources that may run at two sites if their stop fails or hangs, or `["*"]` for all.
    /// See [containment.md](../how-to/containment.md).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accept_uncontained: Vec<String>,
    /// The ticket's group. `tierce sites evacuate` moves the tickets of a group to the same site.
    pub group: Option<String>,
    /// The tickets and groups that `tierce sites evacuate` moves before this ticket. Takeovers
    /// ignore this order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<String>,
    /// This machine mounts its root file system only while it holds the ticket. See
    /// [early-start.md](../how-to/early-start.md). Default: false.
    pub root: Option<bool>,
    /// The database that follows the ticket. It is promoted before the resources start.
    pub data: Option<Box<DataConfig>>,
    /// The resources, in the order in which they start.
    #[serde(default, rename = "resource")]
    pub resources: Vec<ResourceConfig>,
    /// Lets programs under `tierce run` borrow the ticket. They start after the resources.
    pub lend: Option<LendConfig>,
    /// The requests with which the sites test the service, as a client would.
    #[serde(default, rename = "probe", skip_serializing_if = "Vec::is_empty")]
    pub probes: Vec<ProbeConfig>,
    /// The checks that must pass before this site gets the ticket.
    #[serde(default, rename = "gate")]
    pub gates: Vec<GateConfig>,
    /// The service addresses.
    #[serde(default, rename = "address", deserialize_with = "one_or_many::deserialize")]
    pub addresses: Vec<AddressConfig>,
    /// The DNS names that follow the ticket.
    #[serde(default, deserialize_with = "one_or_many::deserialize")]
    pub dns: Vec<DnsConfig>,
    /// A route that the agent announces over BGP.
    pub bgp: Option<Box<BgpConfig>>,
    /// A route that the agent announces over OSPF.
    pub ospf: Option<Box<OspfConfig>>,
    /// The routes that routing daemons announce.
    #[serde(default, rename = "router", deserialize_with = "one_or_many::deserialize")]
    pub routers: Vec<RouterConfig>,
}

/// How a ticket is lent to programs that Tierce does not start: [run.md](../how-to/run.md).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct LendConfig {
    /// How many borrowers may run at once at this site. Default: 1.
    pub seats: Option<u32>,
    /// True for cron jobs: the site is ready and healthy without a borrower. Default: false.
    pub on_demand: Option<bool>,
    /// How long the holder may be without a running borrower before its start counts as failed.
    /// Default: 1m.
    pub start_timeout: Option<Span>,
    /// How long a borrower has from SIGTERM to SIGKILL in a planned move. Default: 30s.
    pub stop_timeout: Option<Span>,
}

/// A request that tests the service as a client would: [probes.md](../how-to/probes.md).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct ProbeConfig {
    /// `http://HOST/PATH` or `https://HOST/PATH` expects a status of 2xx or 3xx. `tcp://HOST:PORT`
    /// only connects. `dns://SERVER/NAME?type=A` expects such a record.
    pub url: ProbeUrl,
    /// When this site runs the probe: "all" (default), only as the "holder", or only as one of the
    /// "standbys".
    #[serde(default, skip_serializing_if = "values::is_default")]
    pub from: ProbingSites,
    /// How often to ask. Default: 2s.
    pub interval: Option<Span>,
    /// How long the answer may take, at most the interval. Default: 2s.
    pub timeout: Option<Span>,
    /// The file with the certificate authorities for HTTPS. Default: those of the system.
    pub ca_file: Option<PathBuf>,
}

/// A database that has a copy at each site. Only the holder's copy accepts writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct DataConfig {
    /// "postgresql", "patroni", "mariadb", "valkey", "redis", "drbd", or your own driver's absolute
    /// path.
    pub driver: DataDriver,
    /// What a failover may lose without an operator: an amount in the driver's unit, such as
    /// "about 16MiB" or "about 1000tx", or a time, such as "about 30s". Only a store that enforces
    /// an amount may omit "about". With "0", commits wait for the standbys. It must be
    /// the same at all sites.
    pub max_loss: LossLimit,
    /// What the offsets of your own driver count: "bytes" (default) or "transactions". A store
    /// without a log has "time".
    pub unit: Option<Unit>,
    /// What a primary with `max-loss = "0"` does without a standby. "go-on" (default): it
    /// acknowledges writes alone, and has no automatic failover meanwhile. "wait": commits wait.
    #[serde(default)]
    pub when_alone: NoStandbyPolicy,
    /// What happens to a copy that has diverged. "ask" (default): nothing. "rewind": its own writes
    /// are saved and undone. "reseed": it is saved, and copied from the primary again.
    #[serde(default)]
    pub rejoin: RejoinPolicy,
    /// How long the replay of the log and the promotion may take. Default: 1m.
    pub start_timeout: Option<Span>,
    /// How long a planned demotion may take while the site renews its lease. Default: 20s.
    pub stop_timeout: Option<Span>,
    /// How long a small write to the store's storage may hang, or its server may be silent, before
    /// the ticket moves. Only the shipped drivers take this key. Default: 20s.
    pub stuck_timeout: Option<Span>,
    /// The parameters of the driver. `user` names its Unix user.
    #[serde(default)]
    pub params: BTreeMap<String, String>,
    /// For each other site, how the driver reaches its copy. PostgreSQL takes a connection string.
    /// A site of many nodes has a key `SITE.NODE` for each node with a copy, also in its own files.
    #[serde(default, deserialize_with = "crate::data::deserialize_copies")]
    pub sites: BTreeMap<String, String>,
}

/// A resource that runs while this site holds the ticket. Resources start in the order of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct ResourceConfig {
    /// The name of the resource, unique at this site.
    pub id: String,
    /// The resource agent, such as `ocf:heartbeat:Dummy`, `lsb:name`, `systemd:unit` or
    /// `service:name`.
    pub agent: String,
    /// The parameters of the resource agent.
    #[serde(default)]
    pub params: BTreeMap<String, String>,
    /// How long a start may take. Default: 20s, or 10s more than a unit's `TimeoutStartSec`.
    pub start_timeout: Option<Span>,
    /// How long a stop may take while the site renews its lease. Default: 100s, or more for a unit
    /// with a longer `TimeoutStopSec`.
    pub stop_timeout: Option<Span>,
    /// How long a monitor may take. Default: 20s.
    pub monitor_timeout: Option<Span>,
    /// How often to monitor the resource. "0s" turns monitoring off. Default: 10s.
    pub monitor_interval: Option<Span>,
    /// How many times the site restarts a failed resource before it gives the ticket up.
    /// Default: 3.
    #[serde(rename = "restarts")]
    pub max_restarts: Option<u32>,
    /// Whether the end of its processes ends all its effects. That is false for a mount or an
    /// address. Default: Tierce assumes it of an ordinary service unit.
    pub contained: Option<bool>,
}

/// A check that must pass before this site gets the ticket, like booth's before-acquire-handler.
/// If it keeps failing at the holder, an automatic ticket moves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct GateConfig {
    /// The program and its arguments.
    pub handler: Vec<String>,
    /// How long the program may run. Default: 5s.
    pub timeout: Option<Span>,
    /// How often to run the program. Default: 10s.
    pub interval: Option<Span>,
}

/// A service address. The kernel's gate lets packets reach it only while the lease lasts. A ticket
/// with one address may write `[ticket.address]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct AddressConfig {
    /// The IP address.
    pub ip: IpAddr,
    /// The prefix length. Default: 32 for IPv4, and 128 for IPv6.
    #[serde(rename = "prefix")]
    pub prefix_len: Option<u8>,
    /// The interface to add the address to. Without this key, Tierce only controls the gate, and
    /// something else must add the address.
    pub interface: Option<String>,
    /// Whether to use the kernel's gate (nftables). "required": the service does not start without
    /// it. "preferred" (default): use it if the kernel has it. "off": do not use it. The profile
    /// "dedicated" always requires it.
    #[serde(default)]
    pub gate: GateMode,
    /// What happens to packets while the gate is closed. "drop" (default): they get no answer.
    /// "reject": they get a TCP reset or an ICMP error. "forward": like "drop", but this machine's
    /// containers and guests reach the holder.
    #[serde(default, with = "values::ShutPolicyDef")]
    pub when_shut: ShutPolicy,
}

/// A DNS name that follows the ticket. A ticket with one name may write `[ticket.dns]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct DnsConfig {
    /// The primary name server of the zone, or a list of primaries. Each of them gets every update.
    /// Give either this or `route53`.
    #[serde(default, rename = "server", deserialize_with = "one_or_many::deserialize")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub servers: Vec<SocketAddr>,
    /// The zone is at Amazon Route 53.
    pub route53: Option<Route53Config>,
    /// The zone to update.
    pub zone: String,
    /// The DNS name of the service.
    pub name: String,
    /// The addresses that the name points to while this site holds the ticket.
    pub addresses: Vec<IpAddr>,
    /// The time to live of the records, in seconds. Default: 5.
    pub ttl: Option<u32>,
    /// The file with the TSIG key, in BIND's format (tsig-keygen). For Route 53, it is an AWS
    /// credentials file, and the default is the role of the EC2 instance. Other users must not be
    /// able to read the file.
    pub key_file: Option<PathBuf>,
    /// Other authoritative name servers. Status names one that lacks the current records.
    #[serde(default)]
    pub verify: Vec<SocketAddr>,
}

/// A zone at Amazon Route 53.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Route53Config {
    /// The id of the hosted zone, such as Z0123456789ABC.
    pub hosted_zone: String,
    /// The URL of the API. Default: `https://route53.amazonaws.com`.
    pub endpoint: Option<String>,
    /// The region that this endpoint expects in signatures. It is not the region of the site.
    /// Default: us-east-1.
    pub region: Option<String>,
    /// The file with the certificate authorities to trust. Default: those of the system.
    pub ca_file: Option<PathBuf>,
}

/// The settings of a site with many nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct ClusterConfig {
    /// The cluster manager. "tierce" (default): Tierce runs the nodes, and the agent of any node
    /// can act for the site. "pacemaker": an existing Pacemaker runs them, and the agent of one
    /// fixed node acts for the site.
    #[serde(default, skip_serializing_if = "values::is_default")]
    pub manager: Manager,
    /// With "pacemaker": set it to true on every node except the one whose agent acts for the site.
    #[serde(rename = "follows")]
    pub is_follower: Option<bool>,
    /// The internal socket of the node process. Default: site.sock in the directory of `control`.
    pub socket: Option<PathBuf>,
    /// The directory in which the node keeps its CIB. Default: `data`/site.
    #[serde(rename = "folder")]
    pub cib_dir: Option<PathBuf>,
    /// The files with the keys of the ring, newest last. Default: `data`/site.key.
    #[serde(rename = "keys")]
    pub key_files: Option<Vec<PathBuf>>,
    /// The loopback address on which the node process serves its metrics. Default: none.
    #[serde(rename = "metrics")]
    pub metrics_address: Option<SocketAddr>,
    /// The token timeout in milliseconds. If the token is missing for this long, the nodes form a
    /// new ring. Default: the longest that the lease times allow, which is 1600 with "lan".
    pub token_ms: Option<u64>,
    /// At a site of two nodes, decide a tie by fencing, and ask no arbitrator. Default: true only
    /// if the cluster has no arbitrator.
    pub two_node: Option<bool>,
    /// The arbitrator that decides which of two equal halves continues. Default: the first by name.
    pub arbitrator: Option<String>,
    /// The directory of the `fence_*` agents. Default: `/usr/sbin`.
    #[serde(rename = "fence-agents")]
    pub fence_agent_dir: Option<PathBuf>,
    /// The node's guard applies its last resort this many milliseconds before the lease ends.
    /// Default: `watchdog` of `[timing]`.
    pub guard_margin_ms: Option<u64>,
    /// Further tables that each node keeps for itself, such as `ticket.web.bgp`. See
    /// [differences.md](../how-to/differences.md).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub local_keys: Vec<String>,
    pub dump: Option<DumpConfig>,
    #[serde(skip)]
    pub(crate) source_digest: crate::site_file::SourceDigest,
}

/// With this table, the node announces its own crash, and keeps its power until its dump has ended.
/// See [crash-dumps.md](../how-to/crash-dumps.md).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct DumpConfig {
    /// The command that reloads the crash kernel. Default: `["kdump-config", "reload"]`.
    pub loader: Option<Vec<String>>,
    /// A fencing waits this many milliseconds for the crash kernel's first announcement. Default:
    /// 30000.
    pub grace_ms: Option<u32>,
    /// An announcement is a proof when the crash kernel has run for this many milliseconds.
    /// Default: 5000.
    pub drain_ms: Option<u32>,
    /// The power is cut when the dump has made no progress for this many milliseconds. Default:
    /// 600000.
    pub timeout_ms: Option<u32>,
    /// Crash a silent node with a non-maskable interrupt, so that it leaves a dump. Default: false.
    pub nmi: Option<bool>,
}

/// SBD at a site with `nodes`. The watchdog's timeout is `watchdog` of the lease times. The guard's
/// last resort is "watchdog" then.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct SbdConfig {
    /// Up to three disks that all nodes of the site share. `[]` means diskless.
    pub disks: Vec<PathBuf>,
}

/// The kind of a site, which decides who runs its services.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SiteKind {
    /// A single machine, whose agent runs the services itself.
    Standalone,
    /// Several nodes that Tierce manages itself. The path is the control socket of the local node
    /// process.
    Nodes(PathBuf),
    /// Pacemaker, which the agent drives through its commands.
    Pacemaker {
        /// The agent of another node acts for the site.
        is_follower: bool,
    },
}

/// The guard, a second process that stops the services if the agent does not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct GuardConfig {
    /// The socket of the guard. Default: `data`/guard.sock.
    pub socket: Option<PathBuf>,
    /// What the guard does if a service does not stop in time. "watchdog" and "sysrq" reset the
    /// machine. "kill" (default) kills the service's processes, but does not end systemd units,
    /// containers or mounts. "record:PATH" only writes a line to a file, for tests. "off" runs no
    /// guard, and status warns of that.
    pub last_resort: Option<GuardMode>,
    /// Whether the agent starts the guard. Set it to false if the guard runs as a separate service.
    /// Default: true.
    pub spawn: Option<bool>,
    /// The command that starts the guard. Default: `tierce-guard` in the directory of the agent's
    /// program.
    pub program: Option<Vec<String>>,
    /// The configured last resort at a site with `nodes`. There the node process runs the guard.
    #[serde(skip)]
    pub(crate) node_last_resort: Option<GuardMode>,
}

impl GuardConfig {
    /// The mode of the agent's own guard, with the default filled in.
    pub fn mode(&self) -> GuardMode {
        self.last_resort.clone().unwrap_or(GuardMode::KILL)
    }

    /// Returns whether the agent has a guard of its own. Always false at a site with `nodes`, where
    /// the node process runs the guard.
    pub fn is_enabled(&self) -> bool {
        self.last_resort != Some(GuardMode::Off)
    }
}
