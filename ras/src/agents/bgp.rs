//! `ocf:tierce:bgp`: announces the service's route by BGP. Routers prefer the newest grant.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::str::FromStr;

use tierce_bgp::{
    Asn, BfdConfig, BgpTerm, GracefulRestartPolicy, IpNet, MedBase, SpeakerConfig, TcpAuth,
    TcpAuthKey,
};
use tierce_routing::{AnnounceError, Backend, DaemonConfig, Grade, Subject, preflight};
use tierce_routing_daemons::RoutingProtocol;

use super::Agent;
use super::route::{
    self, KERNEL_TABLE_PARAMETER, PROTOCOLS_PARAMETER, RouteResource, SOCKET_PARAMETER,
};
use crate::call::{Action, AgentCall, Failure, Health, OcfCode, Result};
use crate::keeper::{Command, KeeperClient, Role};
use crate::limits::MAX_BGP_PEERS;
use crate::metadata::{
    AgentMetadata, LEASE_PARAMETER, Parameter, TERM_PARAMETER, TICKET_PARAMETER, action_spec,
    monitor_spec,
};
use crate::{cluster, files};

pub(crate) const METADATA: AgentMetadata = AgentMetadata {
    name: "bgp",
    short_description: "Announces a service's prefix to routers, the newest grant first",
    long_description: "\
Keeps BGP sessions with up to eight routers and announces the service's prefixes to them. The \
metric (MED) is derived from the term of the grant, so routers prefer the newest grant. The stale \
route of a site that was cut off is overruled within milliseconds, without being withdrawn. No \
routing daemon is needed; to announce through an existing one, set backend. All sites must use the \
same AS number, unless the routers compare MEDs across ASes (always-compare-med).

Use it as the last member of the group that the ticket governs. As a promotable clone, it \
announces at all sites in advance: unpromoted instances use the worst metric, and promotion \
improves it.

When the node freezes, its routers drop the route after hold_time, or within a second with bfd. If \
only the cluster manager is frozen or dead, the sessions close when the lease from the last \
monitor expires. If the speaker's process dies, the route is withdrawn at once. Graceful restart \
would prevent that, so sessions with routers that offer it are refused.",
    parameters: &[
        Parameter::new(
            "prefix",
            "Prefixes to announce",
            "For example 192.0.2.10/32 2001:db8::10/128, separated by spaces.",
        )
        .required(),
        Parameter::new(
            "backend",
            "BGP implementation",
            "native: this agent, with the routers in peer. bird, frr, gobgp or exabgp: the daemon \
             that this node runs already, with its own sessions; peer, peer_as, local_as, \
             router_id, source, hold_time, prepend, bfd and md5_keyfile are then ignored. \
             validate-all with OCF_CHECK_LEVEL=10 prints the lines that its configuration lacks.",
        )
        .with_default("native"),
        Parameter::new(
            "peer",
            "Routers",
            "Addresses of one to eight routers, with a port if it is not 179.",
        ),
        Parameter::new("peer_as", "AS number of the routers", "The same for all routers.")
            .integer(),
        Parameter::new("local_as", "AS number of this site", "Must match the routers' remote AS.")
            .integer(),
        Parameter::new(
            "next_hop",
            "Where the routers send the traffic",
            "This node's address towards the routers, one for each family that is announced.",
        ),
        Parameter::new(
            "router_id",
            "BGP identifier",
            "An IPv4 address that no other speaker uses. Without it, the IPv4 next_hop.",
        ),
        Parameter::new("source", "Source address", "Needed if a router expects a specific one."),
        Parameter::new(
            "hold_time",
            "Hold time",
            "A router drops the route of a silent node after this time; at least 3s.",
        )
        .with_default("9s"),
        Parameter::new(
            "base_term",
            "Term with the worst metric",
            "The same at all sites, and not above the ticket's present term. Four billion terms \
             fit above it.",
        )
        .integer()
        .with_default("0"),
        Parameter::new(
            "communities",
            "Communities of the route",
            "For example 65001:7 65001:80, separated by spaces.",
        ),
        Parameter::new(
            "prepend",
            "AS path prepending",
            "Additional copies of our AS number in the \
             path.",
        )
        .integer()
        .with_default("0"),
        Parameter::new(
            "bfd",
            "Bidirectional forwarding detection",
            "With yes, the routers notice a silent node within a second (3 packets, 300 ms apart). \
             They must have BFD configured for this neighbour.",
        )
        .boolean()
        .with_default("no"),
        Parameter::new(
            "md5_keyfile",
            "File with the key for TCP MD5",
            "The key is its first line. The file must be the same on all nodes, with mode 600.",
        ),
        Parameter::new(
            "min_peers",
            "Routers that must have the route",
            "With fewer the resource has failed; with fewer than all of them it is degraded.",
        )
        .integer()
        .with_default("1")
        .reloadable(),
        SOCKET_PARAMETER,
        PROTOCOLS_PARAMETER,
        KERNEL_TABLE_PARAMETER,
        LEASE_PARAMETER,
        TERM_PARAMETER,
        TICKET_PARAMETER,
    ],
    actions: &[
        action_spec("start", 30),
        action_spec("stop", 20),
        action_spec("promote", 30),
        action_spec("demote", 20),
        monitor_spec(10, 0, None),
        monitor_spec(11, 0, Some("Promoted")),
        monitor_spec(60, 10, None),
        monitor_spec(61, 10, Some("Promoted")),
        action_spec("reload-agent", 20),
        action_spec("validate-all", 30),
        action_spec("meta-data", 5),
    ],
};

const EXPECTED_ADDRESS: &str = "an address";
const EXPECTED_NUMBER: &str = "a whole number";

pub(crate) struct BgpAgent {
    routes: RouteResource,
}

/// The port defaults to 179.
struct PeerAddress(SocketAddr);

impl FromStr for PeerAddress {
    type Err = std::net::AddrParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().or_else(|_| text.parse().map(|ip: IpAddr| SocketAddr::new(ip, 179))).map(Self)
    }
}

/// Parsed from the usual notation, such as `65001:7`.
struct Community(u32);

impl FromStr for Community {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (high, low) = text.split_once(':').unwrap_or(("", text));
        Ok(Self(u32::from(high.parse::<u16>()?) << 16 | u32::from(low.parse::<u16>()?)))
    }
}

impl Agent for BgpAgent {
    const METADATA: &AgentMetadata = &METADATA;

    fn from_parameters(call: &AgentCall) -> Result<Self> {
        let prefixes: Vec<IpNet> = call.list_param("prefix", "a prefix such as 192.0.2.10/32")?;
        if prefixes.is_empty() {
            return Err(call.missing_param_error("prefix"));
        }
        let backend = match route::parse_daemon_settings(call, RoutingProtocol::Bgp)? {
            Some(daemon) => Backend::Daemon(DaemonConfig {
                daemon,
                protocol: RoutingProtocol::Bgp,
                base_term: call.required_param("base_term", EXPECTED_NUMBER)?,
                next_hops: call.list_param("next_hop", EXPECTED_ADDRESS)?,
                communities: parse_communities(call)?,
            }),
            None => Backend::Bgp(parse_speaker_configs(call)?),
        };
        let min_peers = call.required_param("min_peers", "a number of routers")?;
        Ok(Self { routes: RouteResource::new(call, backend, prefixes, min_peers)? })
    }

    async fn start(&self, call: &AgentCall) -> Result<Health> {
        let keeper = KeeperClient::for_current_resource(call);
        // An unpromoted instance needs no term yet.
        let command = if call.is_promotable {
            Command::StandBy
        } else {
            Command::Serve { term: cluster::require_term(call).await?, promoted: false }
        };
        if call.is_promotable
            && keeper.is_running()?
            && keeper.send(Command::Status).await?.role != Role::Idle
        {
            return Ok(Health::Running); // a repeated start must not demote the instance
        }
        self.routes.start(call, command).await?;
        if call.is_promotable {
            cluster::update_promotion_score(call, true).await;
        }
        Ok(Health::Running)
    }

    /// A successful stop leaves no route behind. The built-in speaker's sessions end with the
    /// keeper process, and it refuses routers that would keep its routes for a graceful restart.
    /// With a routing daemon, the routes are withdrawn explicitly.
    async fn stop(&self, call: &AgentCall) -> Result<()> {
        self.routes.stop(call).await?;
        if call.is_promotable {
            cluster::update_promotion_score(call, false).await;
        }
        Ok(())
    }

    async fn monitor(&self, call: &AgentCall) -> Result<Health> {
        self.routes.monitor(call).await
    }

    async fn check_prerequisites(&self, call: &AgentCall) -> Result<()> {
        if KeeperClient::for_current_resource(call).is_running()? {
            return Ok(()); // a test session would disturb the running one
        }
        if let Backend::Daemon(config) = &self.routes.backend {
            return self.routes.check_daemon(call, &config.daemon).await;
        }
        let backend = backend_with_auth_key(&self.routes.backend, call)?;
        let status = preflight(&backend, self.routes.prefixes[0], call.deadline).await?;
        let Some(problem) = status.diagnostics.into_iter().find(|d| d.grade != Grade::Good) else {
            return Ok(());
        };
        Err(Failure::generic(match problem.subject {
            Subject::Peer(peer) => format!("{peer}: {}", problem.text),
            _ => problem.text,
        }))
    }

    async fn reload(&self, call: &AgentCall) -> Result<()> {
        KeeperClient::for_current_resource(call).renew_lease(self.routes.requirements.lease).await
    }

    async fn promote(&self, call: &AgentCall) -> Result<()> {
        let command = Command::Serve { term: cluster::require_term(call).await?, promoted: true };
        KeeperClient::for_current_resource(call)
            .change_role(command, self.routes.requirements)
            .await
    }

    async fn demote(&self, call: &AgentCall) -> Result<()> {
        let keeper = KeeperClient::for_current_resource(call);
        if !keeper.is_running()? {
            return Err(Failure::new(
                OcfCode::NotRunning,
                "the speaker does not run; no route is left",
            ));
        }
        // Do not wait for the routers to get the standby route: a router whose session is down has
        // already dropped the old route.
        keeper.send(Command::StandBy).await.map(drop)
    }

    async fn run_background(&self, call: &AgentCall, _: Action) -> Result<()> {
        self.routes.run_keeper(call, backend_with_auth_key(&self.routes.backend, call)).await
    }
}

/// Adds the TCP MD5 key from `md5_keyfile` to each built-in speaker. Returns `backend` unchanged if
/// it is a routing daemon, or if that parameter is unset.
fn backend_with_auth_key(backend: &Backend, call: &AgentCall) -> Result<Backend> {
    let (Backend::Bgp(configs), Some(file)) = (backend, call.raw_param("md5_keyfile")) else {
        return Ok(backend.clone());
    };
    let text = files::read_key_file(Path::new(file))?;
    let secret = text.lines().next().unwrap_or_default().trim();
    let key = TcpAuthKey::new(secret).map_err(AnnounceError::from)?;
    let signature = Some(TcpAuth::Md5(key));
    let sign = |c: &SpeakerConfig| SpeakerConfig { tcp_auth: signature.clone(), ..c.clone() };
    Ok(Backend::Bgp(configs.iter().map(sign).collect()))
}

fn parse_speaker_configs(call: &AgentCall) -> Result<Vec<SpeakerConfig>> {
    let peers: Vec<PeerAddress> = call.list_param("peer", "an address such as 198.51.100.254")?;
    let Some(first) = peers.first() else { return Err(call.missing_param_error("peer")) };
    if peers.len() > MAX_BGP_PEERS {
        return Err(Failure::not_configured(format!(
            "more than {MAX_BGP_PEERS} routers; shorten peer"
        )));
    }
    let common = parse_shared_config(call, first.0)?;
    let config_for_peer = |peer: PeerAddress| SpeakerConfig {
        peer: peer.0,
        bfd: common.bfd.as_ref().map(|_| BfdConfig::new(peer.0.ip())),
        ..common.clone()
    };
    Ok(peers.into_iter().map(config_for_peer).collect())
}

fn parse_communities(call: &AgentCall) -> Result<Vec<u32>> {
    let parsed: Vec<Community> = call.list_param("communities", "a community such as 65001:7")?;
    Ok(parsed.into_iter().map(|community| community.0).collect())
}

/// The result serves as the template for all peers.
fn parse_shared_config(call: &AgentCall, peer: SocketAddr) -> Result<SpeakerConfig> {
    const EXPECTED_ASN: &str = "an AS number";
    let hops: Vec<IpAddr> = call.list_param("next_hop", EXPECTED_ADDRESS)?;
    let v4: Option<Ipv4Addr> = hops.iter().find_map(|hop| match hop {
        IpAddr::V4(hop) => Some(*hop),
        IpAddr::V6(_) => None,
    });
    let v6: Option<Ipv6Addr> = hops.iter().find_map(|hop| match hop {
        IpAddr::V6(hop) => Some(*hop),
        IpAddr::V4(_) => None,
    });
    let id = call.optional_param("router_id", "an IPv4 address")?.or(v4);
    let id = id.ok_or_else(|| call.missing_param_error("router_id"))?;
    let (peer_as, local_as) = (
        call.required_param("peer_as", EXPECTED_ASN)?,
        call.required_param("local_as", EXPECTED_ASN)?,
    );
    let mut config = SpeakerConfig::new(peer, Asn(peer_as), Asn(local_as), id);
    (config.next_hop_v4, config.next_hop_v6) = (v4, v6);
    config.local_addr = call.optional_param("source", EXPECTED_ADDRESS)?;
    config.hold_time = call.duration_param("hold_time")?.unwrap_or(config.hold_time);
    config.med_base = MedBase(BgpTerm(call.required_param("base_term", EXPECTED_NUMBER)?));
    config.communities = parse_communities(call)?;
    config.as_prepend_count = call.required_param("prepend", "a small number")?;
    config.bfd = call.bool_param("bfd")?.then(|| BfdConfig::new(peer.ip()));
    config.graceful_restart = GracefulRestartPolicy::Refuse;
    Ok(config)
}
