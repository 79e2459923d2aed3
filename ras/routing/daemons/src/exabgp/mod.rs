//! ExaBGP 4.2: routes announced over its named pipes.
//!
//! Announcing a prefix again replaces it in place. ExaBGP forgets its routes when it restarts,
//! keeps them when the agent dies, and reports the reason for an error only in its log.

mod pipes;
pub mod response;

use ipnet::IpNet;
use tokio::time::Instant;

use crate::error::RouterError;
use crate::limits::MAX_EXAMINED_PEERS;
use crate::route::{
    ExportReport, PreflightAssessment, PreflightCheck, Route, format_communities,
    is_family_declined, validate_implicit_next_hop,
};
use crate::settings::ExaBgpSettings;
use pipes::ControlPipes;
use response::{Neighbour, ResponseTerminator};

pub(crate) const DAEMON_NAME: &str = "ExaBGP";

#[derive(Debug)]
pub(crate) struct ExaBgpClient {
    pipes: ControlPipes,
}

pub(crate) fn required_config_lines(settings: &ExaBgpSettings, prefix: IpNet) -> String {
    let family = if prefix.addr().is_ipv4() { "ipv4" } else { "ipv6" };
    let pipes = settings.pipe_path_prefix.display();
    format!(
        "# Once, as root: mkfifo -m 600 {pipes}.in {pipes}.out && chown exabgp: {pipes}.in \
         {pipes}.out\n\
         # In exabgp.env: [exabgp.api] ack = true, cli = true\n\
         # For each neighbour, without graceful-restart in its capabilities:\n\
         neighbor UPSTREAM {{\n  router-id ROUTER;\n  local-address ADDRESS;\n  local-as 65001;\n  \
         peer-as 65000;\n  hold-time 9;\n  family {{ {family} unicast; }}\n}}\n"
    )
}

fn withdraw_command(prefix: IpNet) -> String {
    format!("withdraw route {prefix} next-hop self")
}

pub(crate) fn send_unconfirmed_withdrawal(
    settings: &ExaBgpSettings,
    prefix: IpNet,
) -> Result<(), RouterError> {
    pipes::send_without_lock(&settings.pipe_path_prefix, &withdraw_command(prefix))
}

impl ExaBgpClient {
    pub(crate) async fn open(
        settings: &ExaBgpSettings,
        deadline: Instant,
    ) -> Result<Self, RouterError> {
        let mut session = Self { pipes: ControlPipes::open(&settings.pipe_path_prefix)? };
        session.run_command("version", deadline).await?;
        Ok(session)
    }

    async fn run_command(
        &mut self,
        command: &str,
        deadline: Instant,
    ) -> Result<String, RouterError> {
        let (terminator, text) = self.pipes.run_command(command, deadline).await?;
        let command = command.to_owned();
        match terminator {
            ResponseTerminator::Done => Ok(text),
            ResponseTerminator::Shutdown => {
                Err(RouterError::ConnectionClosed { daemon: DAEMON_NAME, command })
            }
            ResponseTerminator::Error => {
                let message = "see its log (no neighbour of that family?)".to_owned();
                Err(RouterError::Refused { daemon: DAEMON_NAME, command, message })
            }
        }
    }

    pub(crate) async fn announce(
        &mut self,
        route: &Route,
        deadline: Instant,
    ) -> Result<(), RouterError> {
        let Route { prefix, metric, .. } = route;
        let hop = if let Some(hop) = route.next_hop {
            hop.to_string()
        } else {
            self.validate_next_hop_self(*prefix, deadline).await?;
            "self".to_owned()
        };
        let communities = match route.communities.as_slice() {
            [] => String::new(),
            _ => format!(" community [{}]", format_communities(route)),
        };
        let command = format!("announce route {prefix} next-hop {hop} med {metric}{communities}");
        self.run_command(&command, deadline).await.map(drop)
    }

    /// With `next-hop self`, ExaBGP uses its local address of the BGP session. For an IPv6 prefix
    /// on an IPv4 session, ExaBGP reports success but sends nothing, so this check rejects that
    /// case.
    async fn validate_next_hop_self(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<(), RouterError> {
        if prefix.addr().is_ipv4() {
            return Ok(());
        }
        let neighbours = self.query_neighbours(prefix, deadline).await?;
        validate_implicit_next_hop(
            DAEMON_NAME,
            prefix,
            neighbours.iter().map(|neighbour| neighbour.address.as_str()),
        )
    }

    pub(crate) async fn withdraw(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<(), RouterError> {
        self.run_command(&withdraw_command(prefix), deadline).await.map(drop)
    }

    /// ExaBGP never passes a neighbour's route on, so all that it exports starts here.
    pub(crate) async fn originates(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<bool, RouterError> {
        Ok(self.query_exports(prefix, deadline).await?.has_advertised_route())
    }

    /// Omits neighbours for which the prefix's address family is not enabled or negotiated.
    async fn query_neighbours(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<Vec<Neighbour>, RouterError> {
        let family = if prefix.addr().is_ipv4() { "ipv4" } else { "ipv6" };
        let mut neighbours = response::parse_neighbours(
            &self.run_command("show neighbor extensive", deadline).await?,
        );
        let has_family = |families: &[String]| families.iter().any(|name| name == family);
        neighbours.retain(|neighbour| {
            let offers = &neighbour.remote_families;
            let is_declined =
                is_family_declined(family == "ipv4", has_family(offers), !offers.is_empty());
            has_family(&neighbour.families) && !(neighbour.is_established && is_declined)
        });
        neighbours.truncate(MAX_EXAMINED_PEERS);
        Ok(neighbours)
    }

    pub(crate) async fn query_exports(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<ExportReport, RouterError> {
        let neighbours = self.query_neighbours(prefix, deadline).await?;
        let routes = self.run_command("show adj-rib out extensive", deadline).await?;
        Ok(ExportReport {
            peers: response::peers_with_metrics(&neighbours, &routes, &prefix.to_string()),
        })
    }

    pub(crate) async fn preflight(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<Vec<PreflightAssessment>, RouterError> {
        let mut assessments = vec![assess_version(&self.run_command("version", deadline).await?)];
        let report = self.query_exports(prefix, deadline).await?;
        assessments.extend(PreflightAssessment::from_peer_states(&report));
        assessments.extend(
            self.query_neighbours(prefix, deadline).await?.iter().map(assess_graceful_restart),
        );
        Ok(assessments)
    }
}

fn assess_version(output: &str) -> PreflightAssessment {
    let line = output.lines().next().unwrap_or_default();
    if line.starts_with("exabgp 4.") {
        return PreflightAssessment::good(PreflightCheck::Version, line);
    }
    PreflightAssessment::weak(
        PreflightCheck::Version,
        format!("{line:?} is not ExaBGP 4"),
        "try it in a lab first",
    )
}

fn assess_graceful_restart(neighbour: &Neighbour) -> PreflightAssessment {
    let name = &neighbour.address;
    if neighbour.requests_graceful_restart {
        return PreflightAssessment::bad(
            PreflightCheck::GracefulRestart,
            format!("{name} is asked to keep our routes after this router fails"),
            "remove graceful-restart from the neighbour's capabilities",
        );
    }
    PreflightAssessment::good(
        PreflightCheck::GracefulRestart,
        format!("graceful restart is not requested from {name}"),
    )
}
