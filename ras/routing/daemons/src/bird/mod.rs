//! Announces routes through BIRD 2. The routes go into a separate kernel table, from which BIRD
//! learns them. Each kernel route carries the metric in its `window` attribute, which BIRD's export
//! filter copies into the BGP MED or the OSPF E2 metric. The control socket is used only to read.
//!
//! BIRD has no command that changes a route. The usual workaround is a generated file and
//! `configure soft`. But that reads the *whole* configuration in the middle of a switch-over.
//! Somebody's unfinished edit would go live, or a typing error would keep the service from moving.
//!
//! With a kernel table, BIRD learns a route at once, replaces it in place, and finds it again
//! after a restart. This has two costs. The route outlives an agent that has died, until the guard
//! removes it. And communities and next hops must be set in the filter.

mod kernel;
pub mod reply;

use ipnet::IpNet;
use tokio::time::{Instant, sleep};

use crate::control_socket::{ControlSocket, Framing};
use crate::error::RouterError;
use crate::limits::{
    BIRD_ROUTE_LEARN_TIMEOUT, DAEMON_POLL_INTERVAL, MAX_EXAMINED_PEERS, OSPF_METRIC_RANGE,
};
use crate::route::{ExportReport, PeerExportStatus, PreflightAssessment, PreflightCheck, Route};
use crate::settings::{BirdSettings, RoutingProtocol};
use reply::{ProtocolStatus, Reply};

pub(crate) const DAEMON_NAME: &str = "BIRD";
static CONTROL_SOCKET_FRAMING: Framing = Framing {
    daemon_name: DAEMON_NAME,
    command_terminator: b'\n',
    is_response_complete: reply::is_reply_complete,
};

/// Higher than BIRD's preference for static routes (200) and interface addresses (240). BIRD
/// exports only its best route for a prefix, and only Tierce's route carries the term.
const ROUTE_PREFERENCE: u16 = 1_000;

#[derive(Debug)]
pub(crate) struct BirdClient {
    socket: ControlSocket,
    settings: BirdSettings,
}

/// Works even while BIRD is down.
pub(crate) fn remove_kernel_route(
    settings: &BirdSettings,
    prefix: IpNet,
) -> Result<(), RouterError> {
    kernel::delete_route(settings.kernel_table, prefix)
        .map_err(|errno| kernel_error(settings, prefix, errno))
}

fn kernel_error(settings: &BirdSettings, prefix: IpNet, errno: nix::errno::Errno) -> RouterError {
    RouterError::Kernel { prefix, table: settings.kernel_table, reason: errno.desc().to_owned() }
}

fn family_name(prefix: IpNet) -> &'static str {
    if prefix.addr().is_ipv4() { "ipv4" } else { "ipv6" }
}

/// Names the BIRD table that holds Tierce's routes of this address family. The kernel and pipe
/// protocols in `required_config_lines` append `_kernel` and `_pipe` to this name.
fn bird_table_name(prefix: IpNet) -> &'static str {
    if prefix.addr().is_ipv4() { "tierce4" } else { "tierce6" }
}

pub(crate) fn required_config_lines(settings: &BirdSettings, prefix: IpNet) -> String {
    let (name, family, kernel_table) =
        (bird_table_name(prefix), family_name(prefix), settings.kernel_table);
    let master = family.replace("ipv", settings.vrf.as_deref().unwrap_or("master"));
    let vrf_note = settings.vrf.as_ref().map_or_else(String::new, |vrf| {
        format!("# {master} stands for the table of the protocols that have `vrf \"{vrf}\"`.\n")
    });
    let (metric, kind) = match settings.protocol {
        RoutingProtocol::Bgp => ("bgp_med", "bgp"),
        RoutingProtocol::Ospf if prefix.addr().is_ipv4() => ("ospf_metric2", "ospf"),
        RoutingProtocol::Ospf => ("ospf_metric2", "ospf v3"),
    };
    format!(
        "{vrf_note}{family} table {name};\n\
         protocol kernel {name}_kernel {{\n  \
           kernel table {kernel_table};\n  learn;\n  scan time 10;\n  \
           {family} {{\n    table {name};\n    \
             import filter {{ preference = {ROUTE_PREFERENCE}; accept; }};\n    export none;\n  \
             }};\n}}\n\
         protocol pipe {name}_pipe {{\n  \
           table {name};\n  peer table {master};\n  import none;\n  export all;\n}}\n\
         # First in the export filter of each protocol {kind} towards a neighbour \
         (set communities\n\
         # and prepending here too, with bgp_community.add and bgp_path.prepend):\n\
         #   if proto = \"{name}_kernel\" then {{ {metric} = krt_window; accept; }}\n\
         # First in the export filter of the other protocols kernel:\n\
         #   if proto = \"{name}_kernel\" then reject;\n"
    )
}

pub(crate) fn reject_unsupported_route(
    route: &Route,
    protocol: RoutingProtocol,
) -> Result<(), RouterError> {
    let unsupported = |feature: String, remedy| {
        Err(RouterError::Unsupported { daemon: DAEMON_NAME, feature, remedy })
    };
    if !route.communities.is_empty() {
        return unsupported(
            "communities".to_owned(),
            "use `bgp_community.add((65000, 1));` in the export filter",
        );
    }
    if route.next_hop.is_some() {
        return unsupported("a next hop".to_owned(), "set `next hop address` on the channel");
    }
    match protocol {
        RoutingProtocol::Ospf if !OSPF_METRIC_RANGE.contains(&route.metric) => {
            unsupported(format!("metric {}", route.metric), "OSPF metrics range from 1 to 16777214")
        }
        // The metric is stored as the kernel route's `window` attribute, where 0 means "unset".
        RoutingProtocol::Bgp if route.metric == 0 => {
            unsupported("metric 0".to_owned(), "configure a higher base of the metric")
        }
        _ => Ok(()),
    }
}

impl BirdClient {
    pub(crate) async fn open(
        settings: BirdSettings,
        deadline: Instant,
    ) -> Result<Self, RouterError> {
        let mut socket =
            ControlSocket::connect(&CONTROL_SOCKET_FRAMING, &settings.socket, deadline).await?;
        socket.read_greeting(deadline).await?;
        let mut session = Self { socket, settings };
        // Restricted mode makes BIRD reject every later command that is not read-only.
        session.query("restrict", deadline).await?;
        Ok(session)
    }

    /// A "not found" reply counts as success. Other error replies become `RouterError::Refused`.
    async fn query(&mut self, command: &str, deadline: Instant) -> Result<Reply, RouterError> {
        let reply = Reply::parse(&self.socket.run_command(command, deadline).await?);
        match reply.error_message() {
            Some(message) if !reply.is_not_found() => {
                let (command, message) = (command.to_owned(), message.to_owned());
                Err(RouterError::Refused { daemon: DAEMON_NAME, command, message })
            }
            _ => Ok(reply),
        }
    }

    pub(crate) async fn announce(
        &mut self,
        route: &Route,
        deadline: Instant,
    ) -> Result<(), RouterError> {
        reject_unsupported_route(route, self.settings.protocol)?;
        let (prefix, kernel_table) = (route.prefix, self.settings.kernel_table);
        kernel::replace_route(kernel_table, prefix, route.metric)
            .map_err(|errno| kernel_error(&self.settings, prefix, errno))?;
        let result = self.wait_until_route_learnt(route, deadline).await;
        if let Err(RouterError::MissingConfig { .. }) = result {
            // BIRD is not configured to learn from the kernel table, so remove the route again
            // instead of leaving it behind.
            remove_kernel_route(&self.settings, prefix)?;
        }
        result
    }

    /// The route must already be in the kernel table. Returns `RouterError::MissingConfig` if BIRD
    /// has not learnt it within `BIRD_ROUTE_LEARN_TIMEOUT`.
    async fn wait_until_route_learnt(
        &mut self,
        route: &Route,
        deadline: Instant,
    ) -> Result<(), RouterError> {
        let table = bird_table_name(route.prefix);
        let missing = |message: String| RouterError::MissingConfig {
            daemon: DAEMON_NAME,
            requirement: message,
        };
        let learn_deadline = deadline.min(Instant::now() + BIRD_ROUTE_LEARN_TIMEOUT);
        let command = format!("show route {} table {table} all", route.prefix);
        loop {
            match self.query(&command, deadline).await {
                Ok(reply) if reply.numeric_attribute("Kernel.window") == Some(route.metric) => {
                    return Ok(());
                }
                Ok(_) if Instant::now() >= learn_deadline => {
                    let kernel_table = self.settings.kernel_table;
                    let message =
                        format!("a protocol that learns kernel table {kernel_table} into {table}");
                    return Err(missing(message));
                }
                Ok(_) => sleep(DAEMON_POLL_INTERVAL).await,
                Err(RouterError::Refused { .. }) => return Err(missing(format!("table {table}"))),
                Err(error) => return Err(error),
            }
        }
    }

    /// Only waits until BIRD has dropped the route. The caller must call `remove_kernel_route`
    /// first.
    pub(crate) async fn withdraw(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<(), RouterError> {
        let command = format!("show route {prefix} table {}", bird_table_name(prefix));
        loop {
            match self.query(&command, deadline).await {
                Ok(reply) if reply.is_not_found() => return Ok(()),
                Ok(_) if Instant::now() >= deadline => {
                    return Err(RouterError::ResponseTimeout { daemon: DAEMON_NAME, command });
                }
                Ok(_) => sleep(DAEMON_POLL_INTERVAL).await,
                // BIRD refuses the query if Tierce's table is not configured. It then has no route
                // to withdraw.
                Err(RouterError::Refused { .. }) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    /// Keeps the protocols of the configured kind and names that have a channel for the prefix's
    /// address family.
    fn select_export_protocols(
        &self,
        mut protocols: Vec<ProtocolStatus>,
        prefix: IpNet,
    ) -> Vec<ProtocolStatus> {
        let kind = match self.settings.protocol {
            RoutingProtocol::Bgp => "BGP",
            RoutingProtocol::Ospf => "OSPF",
        };
        let names = &self.settings.protocol_names;
        protocols.retain(|protocol| {
            let vrf = protocol.detail_value("VRF").filter(|vrf| *vrf != "default");
            let is_selected = if names.is_empty() {
                vrf == self.settings.vrf.as_deref()
            } else {
                names.contains(&protocol.name)
            };
            is_selected
                && protocol.kind == kind
                && protocol.channel_lines(family_name(prefix)).is_some()
        });
        protocols.truncate(MAX_EXAMINED_PEERS);
        protocols
    }

    pub(crate) async fn query_exports(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<ExportReport, RouterError> {
        let protocols = self.query("show protocols all", deadline).await?.protocols();
        let mut report = ExportReport::default();
        for protocol in self.select_export_protocols(protocols, prefix) {
            match self.settings.protocol {
                RoutingProtocol::Bgp => {
                    report.peers.push(self.query_bgp_peer(&protocol, prefix, deadline).await?);
                }
                RoutingProtocol::Ospf => {
                    report.peers.extend(self.query_ospf_peers(&protocol, prefix, deadline).await?);
                }
            }
        }
        Ok(report)
    }

    async fn query_bgp_peer(
        &mut self,
        protocol: &ProtocolStatus,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<PeerExportStatus, RouterError> {
        let name = &protocol.name;
        let mut peer = PeerExportStatus {
            name: name.clone(),
            is_up: protocol.is_established(),
            advertised_metric: None,
        };
        if peer.is_up {
            // Two queries are needed. `show route ... exported` tells whether the route was really
            // sent, and `show route ... export` shows its attributes after the export filter.
            let exported =
                self.query(&format!("show route {prefix} exported {name}"), deadline).await?;
            if exported.has_route() {
                let command = format!("show route {prefix} export {name} all");
                let med = self.query(&command, deadline).await?.numeric_attribute("BGP.med");
                // The neighbour treats a missing MED as 0, the best value.
                peer.advertised_metric = Some(med.unwrap_or(0));
            }
        }
        Ok(peer)
    }

    async fn query_ospf_peers(
        &mut self,
        protocol: &ProtocolStatus,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<Vec<PeerExportStatus>, RouterError> {
        let name = &protocol.name;
        let neighbours = self.query(&format!("show ospf neighbors {name}"), deadline).await?;
        let status = self.query("show status", deadline).await?;
        let id = status.lines.iter().find_map(|line| line.text.strip_prefix("Router ID is "));
        let state = self.query(&format!("show ospf state all {name}"), deadline).await?;
        let metric = state.ospf_external_metric(id.unwrap_or_default().trim(), &prefix.to_string());
        let peer = |(name, up)| PeerExportStatus {
            name,
            is_up: up,
            advertised_metric: metric.filter(|_| up),
        };
        Ok(neighbours.ospf_neighbours().into_iter().take(MAX_EXAMINED_PEERS).map(peer).collect())
    }

    pub(crate) async fn originates(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<bool, RouterError> {
        let is_learnt = "source ~ [RTS_BGP, RTS_OSPF, RTS_OSPF_IA, RTS_OSPF_EXT1, RTS_OSPF_EXT2]";
        let command = format!("show route {prefix} table all where !({is_learnt})");
        Ok(self.query(&command, deadline).await?.has_route())
    }

    pub(crate) async fn preflight(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<Vec<PreflightAssessment>, RouterError> {
        let status = self.query("show status", deadline).await?;
        let protocols = self.query("show protocols all", deadline).await?.protocols();
        let report = self.query_exports(prefix, deadline).await?;
        let command = format!("show route {prefix} table {}", bird_table_name(prefix));
        let is_learnt =
            self.query(&command, deadline).await.is_ok_and(|reply| !reply.is_not_found());
        let mut assessments =
            vec![assess_version(&status), assess_required_protocols(&protocols, prefix)];
        assessments.extend(assess_route_leak_into_kernel(&protocols, prefix));
        assessments.extend(PreflightAssessment::from_peer_states(&report));
        let mut reachable: Vec<_> = report.peers.iter().filter(|peer| peer.is_up).collect();
        for protocol in self.select_export_protocols(protocols, prefix) {
            if protocol.kind == "OSPF" {
                let command = format!("show ospf state all {}", protocol.name);
                let state = self.query(&command, deadline).await?;
                reachable.retain(|peer| !state.is_ospf_router_unreachable(&peer.name));
            }
            // A BGP peer is named after its protocol. OSPF peers are named by router id, and all of
            // them count, because OSPF floods the same LSA to every neighbour.
            let belongs_to_protocol =
                |peer: &&PeerExportStatus| peer.name == protocol.name || protocol.kind == "OSPF";
            let mut peers = report.peers.iter().filter(belongs_to_protocol);
            let is_withheld = is_learnt
                && peers.any(|peer| peer.is_up && peer.advertised_metric.unwrap_or(0) == 0);
            assessments.push(assess_graceful_restart(&protocol));
            assessments.push(assess_export_policy(&protocol, prefix, is_withheld));
        }
        if reachable.is_empty() && report.count_peers_up() > 0 {
            assessments.push(PreflightAssessment::one_way_ospf_links());
        }
        Ok(assessments)
    }
}

fn assess_version(status: &Reply) -> PreflightAssessment {
    let line = status.lines.first().map_or_default(|line| line.text.trim());
    match line.strip_prefix("BIRD ") {
        Some(version) if version.starts_with("2.") => {
            PreflightAssessment::good(PreflightCheck::Version, line)
        }
        _ => PreflightAssessment::weak(
            PreflightCheck::Version,
            format!("{line:?} is not BIRD 2"),
            "try it in a lab first",
        ),
    }
}

fn assess_required_protocols(protocols: &[ProtocolStatus], prefix: IpNet) -> PreflightAssessment {
    let table = bird_table_name(prefix);
    for name in [format!("{table}_kernel"), format!("{table}_pipe")] {
        if !protocols.iter().any(|protocol| protocol.name == name && protocol.is_up) {
            let message = format!("protocol {name} is missing or down");
            return PreflightAssessment::bad(
                PreflightCheck::Configuration,
                message,
                "add the lines that `route setup` prints",
            );
        }
    }
    PreflightAssessment::good(
        PreflightCheck::Configuration,
        format!("routes are learnt into {table}"),
    )
}

/// Warns if another BIRD protocol exports all routes to the kernel. That protocol would write the
/// ticket's blackhole route into the forwarding table, where it could stay after the service has
/// moved.
fn assess_route_leak_into_kernel(
    protocols: &[ProtocolStatus],
    prefix: IpNet,
) -> Option<PreflightAssessment> {
    let tierce_protocol = format!("{}_kernel", bird_table_name(prefix));
    let exports_all = |p: &&ProtocolStatus| p.output_filter(family_name(prefix)) == Some("ACCEPT");
    let leak = protocols
        .iter()
        .filter(|p| p.kind == "Kernel" && p.name != tierce_protocol)
        .find(exports_all)?;
    let message =
        format!("protocol {} writes the ticket's route into the kernel as well", leak.name);
    let remedy =
        format!("start its export filter with: if proto = \"{tierce_protocol}\" then reject;");
    Some(PreflightAssessment::weak(PreflightCheck::Configuration, message, remedy))
}

fn assess_graceful_restart(protocol: &ProtocolStatus) -> PreflightAssessment {
    let name = &protocol.name;
    match protocol.graceful_restart_families() {
        _ if protocol.kind == "OSPF" => PreflightAssessment::weak(
            PreflightCheck::GracefulRestart,
            format!("BIRD does not show whether {name} asks for a graceful restart"),
            "check that its configuration has no `graceful restart on`",
        ),
        None => {
            let message = format!("{name} does not request graceful restart");
            PreflightAssessment::good(PreflightCheck::GracefulRestart, message)
        }
        Some(families) => PreflightAssessment::bad(
            PreflightCheck::GracefulRestart,
            format!("{name} asks its neighbour to keep {families} routes after this router fails"),
            "set `graceful restart off` and `long lived graceful restart off` there",
        ),
    }
}

/// `is_withheld` means that BIRD has the route, but an established neighbour has not been sent its
/// metric.
fn assess_export_policy(
    protocol: &ProtocolStatus,
    prefix: IpNet,
    is_withheld: bool,
) -> PreflightAssessment {
    let name = &protocol.name;
    match protocol.output_filter(family_name(prefix)) {
        _ if is_withheld => PreflightAssessment::bad(
            PreflightCheck::ExportPolicy,
            format!("the filter of {name} rejects the route or strips its metric"),
            "add the required export filter (see docs/how-to/switchover.md)",
        ),
        Some("REJECT") => PreflightAssessment::bad(
            PreflightCheck::ExportPolicy,
            format!("{name} exports no routes"),
            "add the required export filter (see docs/how-to/switchover.md)",
        ),
        Some("ACCEPT") => PreflightAssessment::bad(
            PreflightCheck::Metric,
            format!("{name} exports all routes unchanged, without the term as their metric"),
            "add the required export filter (see docs/how-to/switchover.md)",
        ),
        _ => {
            let message = format!(
                "{name} has a filter; its effect can only be checked once the route is announced"
            );
            PreflightAssessment::good(PreflightCheck::ExportPolicy, message)
        }
    }
}
