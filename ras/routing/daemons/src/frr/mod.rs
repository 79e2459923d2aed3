//! Announces routes through FRR, by configuring bgpd, ospfd or ospf6d over the sockets that
//! `vtysh` uses.
//!
//! The only interface of bgpd is its command line. A `network` line with its own route map carries
//! the term. For a newer term, we change the map and repeat the line. That replaces the route in
//! place, and affects no session and no other route. The commands take well under 1 ms. Then bgpd
//! batches updates for 50 ms before the neighbour gets them.
//!
//! ospfd announces the service address through `redistribute connected`, as long as the address is
//! on an interface. One entry in that line's route map sets the metric of the prefix. If the agent
//! dies, the kernel removes the address when its lifetime ends, and ospfd withdraws the route. So
//! does bgpd, unless `no bgp network import-check` is set. If an LSA changes twice within a second,
//! neighbours drop the second change, which then arrives only 5 s later. ospf6d works in the same
//! way, but applies each change of a route map 5 s late.
//!
//! These commands change only the running configuration. If an operator types `write memory`, the
//! current term is saved too. After the next restart the agent corrects or withdraws that route.
//! The route map's description names the agent, which so finds the prefixes that it has given up.

mod assessments;
pub mod commands;
mod export_filter;
pub mod show_json;
pub mod vty;

use std::time::Duration;

use ipnet::IpNet;
use tokio::time::Instant;

use crate::control_socket::{ControlSocket, Framing};
use crate::error::RouterError;
use crate::limits::{MAX_EXAMINED_PEERS, OSPF_METRIC_RANGE};
use crate::route::{ExportReport, PeerExportStatus, PreflightAssessment, PreflightCheck, Route};
use crate::settings::{FrrSettings, RoutingProtocol};
use assessments::{
    assess_advertisement_intervals, assess_bgp_graceful_restart, assess_competing_stub_link,
    assess_denying_filter, assess_export_policy, assess_only_stub_areas,
    assess_ospf_graceful_restart, assess_redistribution, assess_router_id, assess_summaries,
    assess_version, assess_withholding_map,
};
use commands::{OspfRedistributionConfig, family_name, ospf_instance_line, vrf_argument};
use show_json::Neighbour;
use vty::Response;

pub(crate) const DAEMON_NAME: &str = "FRR";
/// Only the whole running configuration shows the import check, and printing it can be slow.
const IMPORT_CHECK_CACHE_TIME: Duration = Duration::from_secs(30);
/// Short, because changes of routes wait behind this query.
const ZEBRA_REQUEST_TIMEOUT: Duration = Duration::from_millis(250);
/// A zebra that installs many routes is slow too, but answers sooner.
const ZEBRA_HANG_TIMEOUT: Duration = Duration::from_secs(1);
static VTY_FRAMING: Framing = Framing {
    daemon_name: DAEMON_NAME,
    command_terminator: 0,
    is_response_complete: vty::is_response_complete,
};

/// FRR returns this status when a `no ...` command finds nothing to remove.
const STATUS_NO_CHANGE: u8 = 13;

#[derive(Debug)]
pub(crate) struct FrrClient {
    /// Each request first selects the daemon for its prefix, because OSPF has one for each family.
    socket: ControlSocket,
    daemon_name: &'static str,
    /// Whether bgpd's import check is on, and when that answer expires.
    cached_import_check: Option<(bool, Instant)>,
    settings: FrrSettings,
}

pub(crate) fn required_config_lines(settings: &FrrSettings, prefix: IpNet) -> String {
    let (family, map) = (family_name(prefix), &settings.route_map);
    let vrf = settings.vrf.as_deref();
    match settings.protocol {
        RoutingProtocol::Bgp => {
            let (ip, sequence) = if family == "ipv4" { ("ip", 4) } else { ("ipv6", 6) };
            let instance = vrf.map_or_else(String::new, |vrf| format!(" LOCAL-AS vrf {vrf}"));
            format!(
                "! Each neighbour that shall have the route needs a policy that lets it out \
                 without\n\
                 ! setting the metric, and no graceful restart. Prepend in that policy.\n\
                 ! Unless the service address has the prefix length of the route, bgpd also\n\
                 ! needs `no bgp network import-check`.\n\
                 {ip} prefix-list tierce-out permit {prefix}\n\
                 route-map UPSTREAM-OUT permit {sequence}\n \
                 match {ip} address prefix-list tierce-out\nexit\n\
                 router bgp{instance}\n address-family {family} unicast\n  \
                 neighbor UPSTREAM activate\n  \
                 neighbor UPSTREAM route-map UPSTREAM-OUT out\n exit-address-family\nexit\n"
            )
        }
        RoutingProtocol::Ospf => format!(
            "! The address itself must not be in an area (no `network` or `ip ospf area` for it).\n\
             {}\n redistribute connected route-map {map}\nexit\n",
            ospf_instance_line(prefix, vrf)
        ),
    }
}

/// Withdraws the BGP routes of `settings.owner`, in any VRF, for which `is_orphan` is true. A saved
/// configuration brings such routes back. Returns their prefixes.
///
/// # Errors
///
/// Fails if bgpd is unreachable, refuses a command, or misses `deadline`.
pub async fn withdraw_orphans(
    settings: FrrSettings,
    is_orphan: impl Fn(IpNet) -> bool,
    deadline: Instant,
) -> Result<Vec<IpNet>, RouterError> {
    let Some(owner) = settings.owner.clone() else { return Ok(Vec::new()) };
    let mut client = FrrClient::connect(settings, "bgpd", deadline).await?;
    let config = client.run_command("show running-config", deadline).await?;
    let mut withdrawn = Vec::new();
    for (prefix, instance_line) in commands::find_owned_networks(&config, &owner) {
        if is_orphan(prefix) {
            let lines = commands::bgp_withdraw_commands(prefix, instance_line);
            client.apply_config_lines(&lines, deadline).await?;
            withdrawn.push(prefix);
        }
    }
    Ok(withdrawn)
}

impl FrrClient {
    pub(crate) async fn open(
        settings: FrrSettings,
        deadline: Instant,
    ) -> Result<Self, RouterError> {
        match settings.protocol {
            RoutingProtocol::Bgp => {
                let mut client = Self::connect(settings, "bgpd", deadline).await?;
                // The caller must learn before it announces anything that bgpd is still starting.
                client.show_bgp_instance_json("summary", deadline).await?;
                Ok(client)
            }
            // A site may run OSPF for only one address family.
            RoutingProtocol::Ospf => match Self::connect(settings.clone(), "ospfd", deadline).await
            {
                Err(error @ RouterError::Unreachable { .. }) => {
                    Self::connect(settings, "ospf6d", deadline).await.map_err(|_| error)
                }
                result => result,
            },
        }
    }

    async fn connect(
        settings: FrrSettings,
        daemon_name: &'static str,
        deadline: Instant,
    ) -> Result<Self, RouterError> {
        let path = settings.socket_dir.join(format!("{daemon_name}.vty"));
        let socket = ControlSocket::connect(&VTY_FRAMING, &path, deadline).await?;
        let mut session = Self { socket, daemon_name, settings, cached_import_check: None };
        session.run_command("enable", deadline).await?;
        Ok(session)
    }

    async fn select_daemon(&mut self, prefix: IpNet, deadline: Instant) -> Result<(), RouterError> {
        let name = match (self.settings.protocol, prefix) {
            (RoutingProtocol::Bgp, _) => "bgpd",
            (RoutingProtocol::Ospf, IpNet::V4(_)) => "ospfd",
            (RoutingProtocol::Ospf, IpNet::V6(_)) => "ospf6d",
        };
        if name != self.daemon_name {
            *self = Self::connect(self.settings.clone(), name, deadline).await?;
        }
        Ok(())
    }

    /// Runs `show bgp ARGUMENTS json`, or its OSPF counterpart, in the configured VRF.
    async fn show_json(
        &mut self,
        arguments: &str,
        deadline: Instant,
    ) -> Result<String, RouterError> {
        let protocol = match self.daemon_name {
            "ospfd" => "ip ospf",
            "ospf6d" => "ipv6 ospf6",
            _ => "bgp",
        };
        let vrf = vrf_argument(self.settings.vrf.as_deref());
        self.run_command(&format!("show {protocol}{vrf} {arguments} json"), deadline).await
    }

    /// Like `show_json`, for a query that bgpd refuses in JSON only if it lacks the instance.
    async fn show_bgp_instance_json(
        &mut self,
        arguments: &str,
        deadline: Instant,
    ) -> Result<String, RouterError> {
        match self.show_json(arguments, deadline).await {
            Err(RouterError::Refused { message, .. }) if message.starts_with('{') => {
                Err(self.missing_bgp_instance_error())
            }
            result => result,
        }
    }

    fn missing_bgp_instance_error(&self) -> RouterError {
        let vrf = vrf_argument(self.settings.vrf.as_deref());
        let requirement = format!("`router bgp ASN{vrf}`");
        RouterError::NotStarted { daemon: DAEMON_NAME, requirement }
    }

    /// bgpd needs the AS number to select an instance.
    async fn query_bgp_instance_line(&mut self, deadline: Instant) -> Result<String, RouterError> {
        let summary = self.show_bgp_instance_json("summary", deadline).await?;
        if let Some(asn) = show_json::parse_local_as(&summary) {
            return Ok(format!("router bgp {asn}{}", vrf_argument(self.settings.vrf.as_deref())));
        }
        // The summary is faster, but it is empty while the instance has no neighbour.
        let config = self.run_command("show running-config", deadline).await?;
        commands::find_bgp_instance_line(&config, self.settings.vrf.as_deref())
            .map(str::to_owned)
            .ok_or_else(|| self.missing_bgp_instance_error())
    }

    async fn run_command(
        &mut self,
        command: &str,
        deadline: Instant,
    ) -> Result<String, RouterError> {
        let response =
            vty::parse_responses(&self.socket.run_command(command, deadline).await?).pop();
        match response {
            Some(Response { status: 0, text }) => Ok(text),
            response => Err(refusal_error(command, response)),
        }
    }

    /// Adds lines to the running configuration. They are sent in one write, so that the daemon runs
    /// them back to back and never applies a half-written route map.
    async fn apply_config_lines(
        &mut self,
        lines: &[String],
        deadline: Instant,
    ) -> Result<(), RouterError> {
        let mut batch = vec!["configure terminal"];
        batch.extend(lines.iter().map(String::as_str));
        batch.push("end");
        let is_batch_complete = |octets: &[u8]| {
            vty::is_response_complete(octets) && vty::parse_responses(octets).len() >= batch.len()
        };
        let responses = vty::parse_responses(
            &self.socket.run_batch(&batch, is_batch_complete, deadline).await?,
        );
        for (line, response) in batch.iter().zip(responses) {
            let already_removed = line.starts_with("no ") && response.status == STATUS_NO_CHANGE;
            if response.status != 0 && !already_removed {
                // Report only the first refusal. Later ones usually follow from it, because a
                // refused line may have been meant to open their configuration section.
                return Err(refusal_error(line, Some(response)));
            }
        }
        Ok(())
    }

    pub(crate) async fn announce(
        &mut self,
        route: &Route,
        deadline: Instant,
    ) -> Result<(), RouterError> {
        reject_unsupported_route(route, self.settings.protocol)?;
        self.select_daemon(route.prefix, deadline).await?;
        let lines = match self.settings.protocol {
            RoutingProtocol::Bgp => commands::bgp_announce_commands(
                route,
                self.query_bgp_instance_line(deadline).await?,
                self.settings.owner.as_deref(),
            ),
            RoutingProtocol::Ospf => {
                let map = self.settings.route_map.clone();
                let redistribution = self.query_redistribution(route.prefix, deadline).await?;
                let instance = &redistribution.instance_line;
                let message = format!("`redistribute connected route-map {map}` in `{instance}`");
                redistribution.announce_commands(&map, route.prefix, route.metric).ok_or(
                    RouterError::MissingConfig { daemon: DAEMON_NAME, requirement: message },
                )?
            }
        };
        self.apply_config_lines(&lines, deadline).await
    }

    pub(crate) async fn withdraw(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<(), RouterError> {
        self.select_daemon(prefix, deadline).await?;
        let lines = match self.settings.protocol {
            RoutingProtocol::Bgp => Some(commands::bgp_withdraw_commands(
                prefix,
                self.query_bgp_instance_line(deadline).await?,
            )),
            RoutingProtocol::Ospf => {
                let map = self.settings.route_map.clone();
                self.query_redistribution(prefix, deadline).await?.withdraw_commands(&map, prefix)
            }
        };
        match lines {
            Some(lines) => self.apply_config_lines(&lines, deadline).await,
            None => Ok(()),
        }
    }

    async fn query_redistribution(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<OspfRedistributionConfig, RouterError> {
        let config = self.run_command("show running-config", deadline).await?;
        let instance = ospf_instance_line(prefix, self.settings.vrf.as_deref());
        Ok(OspfRedistributionConfig::parse(&config, &self.settings.route_map, &instance))
    }

    async fn query_external_metric(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<Option<u32>, RouterError> {
        let arguments = match prefix {
            IpNet::V4(_) => "database external self-originate",
            IpNet::V6(_) => "database as-external self-originated detail",
        };
        Ok(show_json::parse_external_metric(&self.show_json(arguments, deadline).await?, prefix))
    }

    pub(crate) async fn originates(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<bool, RouterError> {
        self.select_daemon(prefix, deadline).await?;
        if self.settings.protocol == RoutingProtocol::Ospf {
            return Ok(self.query_external_metric(prefix, deadline).await?.is_some());
        }
        let arguments = format!("{} unicast {prefix}", family_name(prefix));
        match self.show_json(&arguments, deadline).await {
            // bgpd gives a warning status if it does not have the prefix.
            Err(RouterError::Refused { .. }) => Ok(false),
            paths => Ok(show_json::has_sourced_path(&paths?)),
        }
    }

    async fn query_bgp_neighbours(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<Vec<Neighbour>, RouterError> {
        let json = self.show_bgp_instance_json("neighbors", deadline).await?;
        let mut neighbours = show_json::parse_bgp_neighbours(&json, family_name(prefix));
        neighbours.retain(|neighbour| neighbour.is_queried_family_active);
        neighbours.truncate(MAX_EXAMINED_PEERS);
        Ok(neighbours)
    }

    pub(crate) async fn query_exports(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<ExportReport, RouterError> {
        self.select_daemon(prefix, deadline).await?;
        let mut report = ExportReport::default();
        match self.settings.protocol {
            RoutingProtocol::Bgp => {
                for Neighbour { name, is_established: up, .. } in
                    self.query_bgp_neighbours(prefix, deadline).await?
                {
                    let metric = if up {
                        let family = family_name(prefix);
                        let arguments =
                            format!("{family} unicast neighbors {name} advertised-routes");
                        show_json::parse_advertised_metric(
                            &self.show_json(&arguments, deadline).await?,
                            prefix,
                        )
                    } else {
                        None
                    };
                    report.peers.push(PeerExportStatus {
                        name,
                        is_up: up,
                        advertised_metric: metric,
                    });
                }
            }
            RoutingProtocol::Ospf => {
                let peers = self.show_json("neighbor", deadline).await?;
                let metric = self.query_external_metric(prefix, deadline).await?;
                report.peers = show_json::parse_ospf_neighbours(&peers);
                report.peers.truncate(MAX_EXAMINED_PEERS);
                for peer in &mut report.peers {
                    peer.advertised_metric = metric.filter(|_| peer.is_up);
                }
            }
        }
        Ok(report)
    }

    async fn has_import_check(&mut self, deadline: Instant) -> Result<bool, RouterError> {
        if let Some((is_on, expires_at)) = self.cached_import_check
            && Instant::now() < expires_at
        {
            return Ok(is_on);
        }
        let config = self.run_command("show running-config", deadline).await?;
        let is_on = commands::has_import_check(&config, self.settings.vrf.as_deref());
        self.cached_import_check = Some((is_on, Instant::now() + IMPORT_CHECK_CACHE_TIME));
        Ok(is_on)
    }

    /// Returns true if FRR sends `prefix` only with a route in zebra, and zebra has none.
    async fn needs_connected_route(
        &mut self,
        prefix: IpNet,
        report: &ExportReport,
        deadline: Instant,
    ) -> Result<bool, RouterError> {
        // Whether a host route follows from any address depends on FRR's version.
        if prefix.prefix_len() == prefix.max_prefix_len() {
            return Ok(false);
        }
        let is_bgp = self.settings.protocol == RoutingProtocol::Bgp;
        let is_exported = report.peers.iter().any(|peer| peer.advertised_metric.is_some());
        if is_exported && self.originates(prefix, deadline).await? {
            return Ok(false);
        }
        // Without neighbours, bgpd may not have loaded its configuration yet.
        if is_bgp && (report.peers.is_empty() || !self.has_import_check(deadline).await?) {
            return Ok(false);
        }
        let vrf = self.settings.vrf.as_deref();
        let deadline = deadline.min(Instant::now() + ZEBRA_REQUEST_TIMEOUT);
        let command = format!(
            "show {} route{} {prefix} json",
            commands::ip_keyword(prefix),
            vrf_argument(vrf)
        );
        let Ok(mut zebra) = Self::connect(self.settings.clone(), "zebra", deadline).await else {
            return Ok(false);
        };
        // A route from BGP may be the holder's, which is gone when this site needs it.
        let is_usable = |source: &str| if is_bgp { source != "bgp" } else { source == "connected" };
        Ok(match zebra.run_command(&command, deadline).await {
            Ok(json) => !show_json::has_route_from(&json, is_usable),
            // zebra gives a warning status if it does not have the prefix.
            Err(error) => matches!(error, RouterError::Refused { .. }),
        })
    }

    /// Reports a zebra that has died or hangs, if a new route would need it. A zebra that has never
    /// run has no socket, and bgpd then works without it.
    async fn assess_zebra(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<Option<PreflightAssessment>, RouterError> {
        let zebra_deadline = deadline.min(Instant::now() + ZEBRA_HANG_TIMEOUT);
        let (check, state) =
            match Self::connect(self.settings.clone(), "zebra", zebra_deadline).await {
                Err(RouterError::Unreachable { .. }) => (PreflightCheck::Version, "is down"),
                Err(RouterError::ResponseTimeout { .. } | RouterError::WriteTimeout { .. }) => {
                    (PreflightCheck::AnnouncementDelay, "does not answer")
                }
                _ => return Ok(None),
            };
        let is_needed = self.settings.socket_dir.join("zebra.vty").exists()
            && self.needs_zebra(deadline).await?;
        let message = format!("zebra {state}, so FRR would not send {prefix}");
        Ok(is_needed.then(|| PreflightAssessment::bad(check, message, "restart FRR")))
    }

    /// `own_lsa` is the answer to the query for this router's router-LSA.
    async fn assess_topology(
        &mut self,
        own_lsa: &str,
        report: &ExportReport,
        deadline: Instant,
    ) -> Result<Option<PreflightAssessment>, RouterError> {
        for peer in report.peers.iter().filter(|peer| peer.is_up) {
            let is_linked = if self.daemon_name == "ospf6d" {
                // ospfd does not show its tree. An ospf6d that does not either passes.
                let tree = self.show_json("spf tree", deadline).await;
                tree.ok().and_then(|tree| show_json::is_in_spf_tree(&tree, &peer.name))
            } else {
                let arguments = format!("database router {}", peer.name);
                show_json::have_common_link(own_lsa, &self.show_json(&arguments, deadline).await?)
            };
            if is_linked != Some(false) {
                return Ok(None);
            }
        }
        Ok((report.count_peers_up() > 0).then(PreflightAssessment::one_way_ospf_links))
    }

    async fn needs_zebra(&mut self, deadline: Instant) -> Result<bool, RouterError> {
        if self.settings.protocol == RoutingProtocol::Ospf {
            return Ok(true);
        }
        let config = self.run_command("show running-config", deadline).await?;
        Ok(commands::has_import_check(&config, self.settings.vrf.as_deref())
            || config.lines().any(|line| line.trim().starts_with("bgp suppress-fib-pending")))
    }

    pub(crate) async fn preflight(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<Vec<PreflightAssessment>, RouterError> {
        self.select_daemon(prefix, deadline).await?;
        let mut assessments =
            vec![assess_version(&self.run_command("show version", deadline).await?)];
        let report = self.query_exports(prefix, deadline).await?;
        assessments.extend(PreflightAssessment::from_peer_states(&report));
        // An announced route outlasts zebra. A standby may export the holder's route, which ends.
        let is_exported = report.peers.iter().any(|peer| peer.advertised_metric.is_some());
        let is_announced = is_exported && self.originates(prefix, deadline).await?;
        if !is_announced {
            assessments.extend(self.assess_zebra(prefix, deadline).await?);
        }
        match self.settings.protocol {
            RoutingProtocol::Bgp => {
                let neighbours = self.query_bgp_neighbours(prefix, deadline).await?;
                assessments.extend(neighbours.iter().map(assess_bgp_graceful_restart));
                if !is_announced
                    && let Some(filter) =
                        self.find_denying_filter(&neighbours, prefix, deadline).await?
                {
                    assessments.push(assess_denying_filter(&filter, prefix));
                } else {
                    assessments.extend(neighbours.iter().map(assess_export_policy));
                }
                assessments.extend(assess_advertisement_intervals(&neighbours));
                if !is_announced {
                    let map = self.find_withholding_map(&neighbours, prefix, deadline).await?;
                    assessments.extend(map.map(|map| assess_withholding_map(map, prefix)));
                }
                let summary = self.show_bgp_instance_json("summary", deadline).await?;
                assessments.extend(show_json::is_update_delay_in_progress(&summary).then(|| {
                    PreflightAssessment::bad(
                        PreflightCheck::UpdateDelay,
                        "FRR sends no route during its update-delay",
                        "wait for its end, or bring its other neighbours up",
                    )
                }));
            }
            RoutingProtocol::Ospf => {
                let redistribution = self.query_redistribution(prefix, deadline).await?;
                assessments.push(assess_redistribution(&redistribution, &self.settings.route_map));
                assessments.push(assess_ospf_graceful_restart(&redistribution));
                assessments.extend(assess_summaries(&redistribution, prefix));
                if let Some(list) = &redistribution.distribute_list
                    && self.access_list_permits(list, prefix, deadline).await? == Some(false)
                {
                    assessments
                        .push(assess_denying_filter(&format!("distribute-list {list}"), prefix));
                }
                if !redistribution.stub_areas.is_empty() {
                    let areas =
                        show_json::parse_attached_areas(&self.show_json("", deadline).await?);
                    if !areas.is_empty()
                        && areas.iter().all(|a| redistribution.stub_areas.contains(a))
                    {
                        assessments.push(assess_only_stub_areas(prefix));
                    }
                }
                let arguments = match prefix {
                    IpNet::V4(_) => "database router self-originate",
                    IpNet::V6(_) => "database intra-prefix self-originated detail",
                };
                let database = self.show_json(arguments, deadline).await?;
                assessments.push(assess_competing_stub_link(&database, prefix));
                assessments.extend(assess_router_id(&database, prefix));
                assessments.extend(self.assess_topology(&database, &report, deadline).await?);
                assessments.extend(prefix.addr().is_ipv6().then(|| {
                    PreflightAssessment::weak(
                        PreflightCheck::Version,
                        "ospf6d applies a change 5 s late, so a switch-over takes that much longer",
                        "use BGP or BIRD if that matters",
                    )
                }));
            }
        }
        if self.needs_connected_route(prefix, &report, deadline).await? {
            let message =
                format!("FRR sends {prefix} only while an address has that prefix length");
            assessments
                .push(PreflightAssessment::good(PreflightCheck::NeedsConnectedRoute, message));
        }
        Ok(assessments)
    }
}

fn refusal_error(command: &str, response: Option<Response>) -> RouterError {
    let message = response.map_or_default(|response| response.text.trim().to_owned());
    RouterError::Refused { daemon: DAEMON_NAME, command: command.to_owned(), message }
}

pub(crate) fn reject_unsupported_route(
    route: &Route,
    protocol: RoutingProtocol,
) -> Result<(), RouterError> {
    let unsupported = |feature: &str, remedy| {
        Err(RouterError::Unsupported { daemon: DAEMON_NAME, feature: feature.to_owned(), remedy })
    };
    let is_ipv6 = !route.prefix.addr().is_ipv4();
    match protocol {
        // An IPv6 next hop is refused, because a later announcement could not clear it: FRR's
        // command to remove it from the route map requires the old value.
        RoutingProtocol::Bgp if is_ipv6 && route.next_hop.is_some() => {
            unsupported("an IPv6 next hop", "set it in the route map of the neighbour")
        }
        RoutingProtocol::Ospf if !route.communities.is_empty() || route.next_hop.is_some() => {
            unsupported("communities or a next hop in OSPF", "leave them out")
        }
        RoutingProtocol::Ospf if !OSPF_METRIC_RANGE.contains(&route.metric) => {
            unsupported("this metric", "OSPF metrics range from 1 to 16777214")
        }
        _ => Ok(()),
    }
}
