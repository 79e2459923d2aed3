//! `ocf:tierce:ospf`: announces the service's route by OSPF. Routers prefer the newest grant.

use std::net::Ipv4Addr;
use std::path::Path;

use tierce_ospf::{
    AnnounceMethod, AreaKind, AuthAlgorithm, Ipv4Net, NetworkKind, OspfAuthKey, OspfConfig,
    OspfTerm, Speaker,
};
use tierce_routing::{AnnounceError, Backend, DaemonConfig};
use tierce_routing_daemons::{IpNet, RoutingProtocol};

use super::ResourceAgent;
use super::route::{
    self, KERNEL_TABLE_PARAMETER, PROTOCOLS_PARAMETER, RouteResource, SOCKET_PARAMETER,
    VRF_PARAMETER,
};
use crate::call::{Action, ActionError, AgentCall, Health, OcfCode, Result};
use crate::keeper::{Command, KeeperClient};
use crate::metadata::{
    AgentMetadata, LEASE_PARAMETER, ParameterSpec, TERM_PARAMETER, TICKET_PARAMETER, action_spec,
    monitor_spec,
};
use crate::{cluster, files};

pub(crate) const METADATA: AgentMetadata = AgentMetadata {
    name: "ospf",
    short_description: "Announces a service's prefix in an OSPF area, the newest grant first",
    long_description: "\
Joins the OSPF area of an interface as a host that carries no transit traffic, and announces the \
service's IPv4 prefixes there. The metric is derived from the term of the grant, so routers prefer \
the newest grant. The stale route of a site that was cut off is overruled as soon as the new route \
arrives. With the native backend, no routing daemon is needed, and no other OSPF speaker may \
run on the same interface.

Use it as the last member of the group that the ticket governs, with the same method and base_term \
at all sites.

When the node freezes, its routers drop the route after dead_interval. If only the cluster manager \
is frozen or dead, the route is withdrawn when the lease from the last monitor expires.",
    parameters: &[
        ParameterSpec::new(
            "prefix",
            "Prefixes to announce",
            "IPv4 prefixes such as 192.0.2.10/32, separated by spaces.",
        )
        .required(),
        ParameterSpec::new(
            "backend",
            "OSPF implementation",
            "native: this agent, on interface. bird or frr: the daemon that this node runs \
             already; the link parameters are then ignored. validate-all with \
             OCF_CHECK_LEVEL=10 prints the lines that its configuration lacks.",
        )
        .with_default("native"),
        ParameterSpec::new("interface", "Network interface", "The link towards the routers."),
        ParameterSpec::new(
            "router_id",
            "OSPF identifier",
            "An IPv4 address that no other router or host of the whole routing domain uses.",
        ),
        ParameterSpec::new("area", "Area of the link", "In the form 0.0.0.1.")
            .with_default("0.0.0.0"),
        ParameterSpec::new(
            "network",
            "OSPF network type",
            "point-to-point or broadcast; must match the routers.",
        )
        .with_default("point-to-point"),
        ParameterSpec::new("hello_interval", "Hello interval", "Must match the routers.")
            .with_default("10s"),
        ParameterSpec::new(
            "dead_interval",
            "Dead interval",
            "Must match the routers. They drop the route of a silent node after this time.",
        )
        .with_default("40s"),
        ParameterSpec::new(
            "method",
            "How prefixes are announced",
            "external: as external routes of type 2, which every normal area takes. stub: as stub \
             links of this host, for stub areas; only 65 terms fit above base_term.",
        )
        .with_default("external"),
        ParameterSpec::new("tag", "Route tag", "Tag of external routes, for the routers' filters.")
            .with_integer_type()
            .with_default("0"),
        ParameterSpec::new(
            "base_term",
            "Term with the worst metric",
            "The same at all sites, and not above the ticket's present term.",
        )
        .with_integer_type()
        .with_default("0"),
        ParameterSpec::new(
            "keyfile",
            "File with the link's key",
            "One line: key id, md5 or hmac-sha-256, secret. The file must have mode \
             600.",
        ),
        SOCKET_PARAMETER,
        PROTOCOLS_PARAMETER,
        KERNEL_TABLE_PARAMETER,
        VRF_PARAMETER,
        LEASE_PARAMETER,
        TERM_PARAMETER,
        TICKET_PARAMETER,
    ],
    actions: &[
        action_spec("start", 60),
        action_spec("stop", 20),
        monitor_spec(10, 0, None),
        monitor_spec(60, 10, None),
        action_spec("reload-agent", 20),
        action_spec("validate-all", 20),
        action_spec("meta-data", 5),
    ],
};

const NUMBER_FORMAT_HINT: &str = "a whole number";

/// The metric step of one term on a stub link. It must exceed the path cost between two sites.
const STUB_METRIC_STEP: u16 = 1_000;

pub(crate) struct OspfAgent {
    route_resource: RouteResource,
}

impl ResourceAgent for OspfAgent {
    const METADATA: &AgentMetadata = &METADATA;

    fn from_parameters(call: &AgentCall) -> Result<Self> {
        let prefixes: Vec<Ipv4Net> =
            call.list_param("prefix", "an IPv4 prefix such as 192.0.2.10/32")?;
        if prefixes.is_empty() {
            return Err(call.missing_param_error("prefix"));
        }
        let backend = match route::parse_daemon_settings(call, RoutingProtocol::Ospf)? {
            Some(daemon) => Backend::Daemon(DaemonConfig {
                daemon,
                protocol: RoutingProtocol::Ospf,
                base_term: call.required_param("base_term", NUMBER_FORMAT_HINT)?,
                next_hops: Vec::new(),
                bgp_communities: Vec::new(),
            }),
            None => Backend::Ospf(parse_speaker_config(call)?),
        };
        let prefixes = prefixes.into_iter().map(IpNet::V4).collect();
        Ok(Self { route_resource: RouteResource::new(call, backend, prefixes, 1)? })
    }

    async fn start(&self, call: &AgentCall) -> Result<Health> {
        let command = Command::Serve { term: cluster::require_term(call).await?, promoted: false };
        self.route_resource.start(call, command).await?;
        Ok(Health::Running)
    }

    /// After a successful stop, this node announces nothing. No router keeps the route, because
    /// this speaker never asks for a graceful restart (RFC 3623).
    async fn stop(&self, call: &AgentCall) -> Result<()> {
        self.route_resource.stop(call).await
    }

    async fn monitor(&self, call: &AgentCall) -> Result<Health> {
        self.route_resource.monitor(call).await
    }

    async fn check_prerequisites(&self, call: &AgentCall) -> Result<()> {
        if let Backend::Daemon(config) = &self.route_resource.backend {
            return self.route_resource.check_daemon_can_announce(call, &config.daemon).await;
        }
        // Forming an adjacency can take longer than this action's timeout, so only test that a
        // speaker can be started on the interface.
        if !KeeperClient::for_current_resource(call).is_running()?
            && let Backend::Ospf(config) =
                backend_with_auth_key(&self.route_resource.backend, call)?
        {
            Speaker::spawn(config).map_err(AnnounceError::from)?.kill();
        }
        Ok(())
    }

    async fn reload(&self, call: &AgentCall) -> Result<()> {
        KeeperClient::for_current_resource(call)
            .renew_lease(self.route_resource.keeper_settings.lease_duration)
            .await
    }

    async fn run_background_process(&self, call: &AgentCall, _: Action) -> Result<()> {
        self.route_resource
            .run_keeper(call, backend_with_auth_key(&self.route_resource.backend, call))
            .await
    }
}

fn parse_speaker_config(call: &AgentCall) -> Result<OspfConfig> {
    let interface: String = call.required_param("interface", "an interface")?;
    let id: Ipv4Addr = call.required_param("router_id", "an IPv4 address")?;
    let mut config = OspfConfig::new(&interface, id);
    config.area = call.required_param("area", "an area such as 0.0.0.1")?;
    let value_of = |name: &str| call.raw_param(name).unwrap_or_default();
    let unknown = |name: &str, known: &str| {
        ActionError::not_configured(format!(
            "{name}={:?} is neither {known}; nothing was done",
            value_of(name)
        ))
    };
    config.network_kind = match value_of("network") {
        "point-to-point" => NetworkKind::PointToPoint,
        "broadcast" => NetworkKind::Broadcast,
        _ => return Err(unknown("network", "point-to-point nor broadcast")),
    };
    (config.announce_method, config.area_kind) = match value_of("method") {
        "external" => (
            AnnounceMethod::External { tag: call.required_param("tag", NUMBER_FORMAT_HINT)? },
            AreaKind::Normal,
        ),
        "stub" if config.area.is_unspecified() => {
            (AnnounceMethod::StubLink { metric_step: STUB_METRIC_STEP }, AreaKind::Normal)
        }
        "stub" => (AnnounceMethod::StubLink { metric_step: STUB_METRIC_STEP }, AreaKind::Stub),
        _ => return Err(unknown("method", "external nor stub")),
    };
    config.hello_interval = call.duration_param("hello_interval")?.unwrap_or(config.hello_interval);
    config.dead_interval = call.duration_param("dead_interval")?.unwrap_or(config.dead_interval);
    config.base_term = OspfTerm(call.required_param("base_term", NUMBER_FORMAT_HINT)?);
    Ok(config)
}

/// Adds the key from `keyfile` to the built-in speaker. Returns `backend` unchanged if it is a
/// routing daemon, or if that parameter is unset.
fn backend_with_auth_key(backend: &Backend, call: &AgentCall) -> Result<Backend> {
    let (Backend::Ospf(config), Some(file)) = (backend, call.raw_param("keyfile")) else {
        return Ok(backend.clone());
    };
    let text = files::read_key_file(Path::new(file))?;
    let key = parse_auth_key(&text).ok_or_else(|| {
        let reason = "has no line such as \"1 md5 SECRET\"; the secret has at most 16 octets (32 \
             for hmac-sha-256)";
        ActionError::new(
            OcfCode::NotInstalled,
            format!("key file {file} {reason}; nothing was done"),
        )
    })?;
    Ok(Backend::Ospf(OspfConfig { auth_keys: vec![key], ..config.clone() }))
}

fn parse_auth_key(text: &str) -> Option<OspfAuthKey> {
    let mut fields = text.lines().next()?.split_whitespace();
    let id = fields.next()?.parse().ok()?;
    let algorithm = match fields.next()? {
        "md5" => AuthAlgorithm::Md5,
        "hmac-sha-256" => AuthAlgorithm::HmacSha256,
        _ => return None,
    };
    OspfAuthKey::new(id, algorithm, fields.next()?.as_bytes())
}
