//! The actions that `bgp` and `ospf` share.
//!
//! A routing daemon keeps announcing a route after the keeper process that requested it has died.
//! So with a daemon backend, the monitor fails if the keeper is gone but the route is still
//! announced, and the stop action withdraws the route itself.
//!
//! If the daemon has died too, its neighbours drop the route, unless they keep it for a graceful
//! restart. The start action records whether they might. In that case, a stop that cannot reach the
//! daemon fails, and the node has to be fenced.

use tierce_bgp::BgpError;
use tierce_ospf::OspfError;
use tierce_routing::{
    Advertisement, AnnounceError, Announcer, Backend, DiagnosticSubject, IpNet, PreflightGrade,
    preflight,
};
use tierce_routing_daemons::{
    BirdSettings, DaemonSettings, ExaBgpSettings, FrrSettings, GoBgpSettings, PreflightCheck,
    RouterError, RoutingProtocol,
};

use crate::call::{ActionError, AgentCall, Health, OcfCode, Result};
use crate::keeper::{Command, KeeperClient, KeeperSettings, run_keeper};
use crate::limits::DAEMON_REQUEST_TIMEOUT;
use crate::metadata::ParameterSpec;
use crate::{files, lease};

/// The content of the `route` state file while neighbours might keep the route after the daemon
/// dies. `start` clears it once preflight has ruled out graceful restart.
const MAY_OUTLIVE_DAEMON_MARKER: &str = "outlives its daemon";

pub(crate) const SOCKET_PARAMETER: ParameterSpec = ParameterSpec::new(
    "socket",
    "Where the routing daemon listens",
    "Only with a backend other than native, and if it differs from the default: BIRD's control \
     socket (/run/bird/bird.ctl), the directory of FRR's sockets (/run/frr), GoBGP's address \
     (http://127.0.0.1:50051), ExaBGP's pipes without .in and .out (/run/exabgp/exabgp).",
);

pub(crate) const PROTOCOLS_PARAMETER: ParameterSpec = ParameterSpec::new(
    "protocols",
    "Names of BIRD's protocols",
    "Only with backend=bird: the protocols that face the neighbours, separated by spaces. \
     Default: all.",
);

pub(crate) const KERNEL_TABLE_PARAMETER: ParameterSpec = ParameterSpec::new(
    "kernel_table",
    "Kernel table for BIRD",
    "Only with backend=bird: a table that holds nothing else, from which BIRD learns the route.",
)
.with_integer_type()
.with_default("7411");

pub(crate) const VRF_PARAMETER: ParameterSpec = ParameterSpec::new(
    "vrf",
    "VRF of the routing daemon",
    "Only with backend=bird or backend=frr: the VRF in which the daemon announces the route.",
);

/// Returns `None` for `backend=native`.
pub(crate) fn parse_daemon_settings(
    call: &AgentCall,
    protocol: RoutingProtocol,
) -> Result<Option<DaemonSettings>> {
    let name = call.raw_param("backend").unwrap_or_default();
    let socket = call.raw_param("socket");
    let is_ospf = protocol == RoutingProtocol::Ospf;
    let vrf = call.raw_param("vrf").map(str::to_owned);
    Ok(Some(match name {
        "native" | "gobgp" | "exabgp" if vrf.is_some() => {
            let reason = "vrf needs BIRD or FRR; nothing was done; set backend=bird or backend=frr";
            return Err(ActionError::not_configured(reason));
        }
        "native" => return Ok(None),
        "bird" => {
            let defaults = BirdSettings::default();
            let socket = socket.map_or(defaults.socket, Into::into);
            let protocols = call.list_param("protocols", "a name")?;
            let kernel_table = call.required_param("kernel_table", "a number")?;
            DaemonSettings::Bird(BirdSettings {
                socket,
                protocol,
                protocol_names: protocols,
                kernel_table,
                vrf,
            })
        }
        "frr" => {
            let defaults = FrrSettings::default();
            DaemonSettings::Frr(FrrSettings {
                socket_dir: socket.map_or(defaults.socket_dir, Into::into),
                protocol,
                vrf,
                ..FrrSettings::default()
            })
        }
        "gobgp" if !is_ospf => DaemonSettings::GoBgp(GoBgpSettings {
            api_url: socket.map_or(GoBgpSettings::default().api_url, Into::into),
        }),
        "exabgp" if !is_ospf => DaemonSettings::ExaBgp(ExaBgpSettings {
            pipe_path_prefix: socket.map_or(ExaBgpSettings::default().pipe_path_prefix, Into::into),
        }),
        _ => {
            let known =
                if is_ospf { "native, bird or frr" } else { "native, bird, frr, gobgp or exabgp" };
            let reason =
                format!("backend={name:?} is not one of {known}; nothing was done; correct it");
            return Err(ActionError::not_configured(reason));
        }
    }))
}

/// The settings and actions that `BgpAgent` and `OspfAgent` share.
pub(crate) struct RouteResource {
    /// Excludes the authentication keys, because a stop must work without the key file.
    pub(crate) backend: Backend,
    pub(crate) prefixes: Vec<IpNet>,
    pub(crate) keeper_settings: KeeperSettings,
}

impl RouteResource {
    /// Validates the settings. At least `min_peers` routers must have each prefix.
    pub(crate) fn new(
        call: &AgentCall,
        backend: Backend,
        prefixes: Vec<IpNet>,
        min_peers: usize,
    ) -> Result<Self> {
        prefixes.iter().try_for_each(|prefix| backend.validate(*prefix))?;
        let keeper_settings =
            KeeperSettings { min_peers, lease_duration: lease::parse_lease_param(call)? };
        Ok(Self { backend, prefixes, keeper_settings })
    }

    fn uses_routing_daemon(&self) -> bool {
        matches!(self.backend, Backend::Daemon(_))
    }

    /// Starts the keeper, and sends it `command`. With a daemon backend, also records whether
    /// neighbours may keep the route after the daemon dies, which `stop` needs to know.
    pub(crate) async fn start(&self, call: &AgentCall, command: Command) -> Result<()> {
        KeeperClient::for_current_resource(call)
            .start_in_role(command, self.keeper_settings)
            .await?;
        if self.uses_routing_daemon() {
            let status = preflight(&self.backend, self.prefixes[0], call.deadline).await?;
            let restart = DiagnosticSubject::Daemon(PreflightCheck::GracefulRestart);
            if status
                .diagnostics
                .iter()
                .all(|d| d.subject != restart || d.grade == PreflightGrade::Good)
            {
                files::write_state_file(&call.state_file_path("route"), "")?;
            }
        }
        Ok(())
    }

    /// Runs the keeper process. `keyed_backend` is the backend with its authentication keys. If it
    /// is an error, the keeper reports that error to the waiting `start` action, and exits.
    pub(crate) async fn run_keeper(
        &self,
        call: &AgentCall,
        keyed_backend: Result<Backend>,
    ) -> Result<()> {
        let open = async {
            let announcer = Announcer::connect(keyed_backend?, call.deadline).await?;
            if self.uses_routing_daemon() {
                // Assume at first that neighbours keep the route if the daemon dies. `start` clears
                // this marker once preflight has ruled out graceful restart.
                files::write_state_file(&call.state_file_path("route"), MAY_OUTLIVE_DAEMON_MARKER)?;
            }
            Ok(announcer)
        };
        run_keeper(call, &self.backend, &self.prefixes, open).await
    }

    /// Checks that a daemon can announce the routes, and prints what its configuration lacks.
    pub(crate) async fn check_daemon_can_announce(
        &self,
        call: &AgentCall,
        daemon: &DaemonSettings,
    ) -> Result<()> {
        for prefix in &self.prefixes {
            let status = preflight(&self.backend, *prefix, call.deadline).await?;
            if let Some(bad) =
                status.diagnostics.into_iter().find(|d| d.grade == PreflightGrade::Bad)
            {
                if bad.subject == DiagnosticSubject::Daemon(PreflightCheck::Configuration) {
                    println!("{}", daemon.required_config_lines(*prefix));
                }
                return Err(ActionError::generic(bad.text));
            }
        }
        Ok(())
    }

    pub(crate) async fn monitor(&self, call: &AgentCall) -> Result<Health> {
        let keeper = KeeperClient::for_current_resource(call);
        if !self.uses_routing_daemon() || keeper.is_running()? {
            return keeper.monitor(self.keeper_settings).await;
        }
        let deadline = call.capped_deadline(DAEMON_REQUEST_TIMEOUT);
        let mut announcer = match Announcer::connect(self.backend.clone(), deadline).await {
            Ok(announcer) => announcer,
            Err(error) if is_daemon_down(&error) => return Ok(Health::Stopped),
            // No start has announced anything here. The stop after a failure would fail too, and
            // cause fencing.
            Err(_) if matches!(call.state_file_path("route").try_exists(), Ok(false)) => {
                return Ok(Health::Stopped);
            }
            Err(error) => return Err(error.into()),
        };
        for prefix in &self.prefixes {
            let status = announcer.query_route_status(*prefix, deadline).await?;
            if status.peers.iter().any(|peer| peer.advertised_metric.is_some()) {
                return Err(ActionError::generic(format!(
                    "{} still announces {prefix}, but its keeper process is gone; stop this \
                     resource",
                    self.backend.label()
                )));
            }
        }
        Ok(Health::Stopped)
    }

    /// Ends the keeper, and withdraws the routes from a daemon, whoever has announced them.
    pub(crate) async fn stop(&self, call: &AgentCall) -> Result<()> {
        KeeperClient::for_current_resource(call).stop().await?;
        if !self.uses_routing_daemon() {
            return Ok(());
        }
        let state_file = call.state_file_path("route");
        let mut announcer = Announcer::spawn(self.backend.clone())?;
        match announcer
            .advertise_and_wait(&self.prefixes, Advertisement::Withdrawn, call.deadline)
            .await
        {
            Err(error) if is_daemon_down(&error) => {
                let may_outlive = match std::fs::read_to_string(&state_file) {
                    Ok(text) => text == MAY_OUTLIVE_DAEMON_MARKER,
                    Err(error) => error.kind() != std::io::ErrorKind::NotFound,
                };
                if may_outlive {
                    return Err(ActionError::generic(format!(
                        "{} is down, and neighbours may keep its route over a restart; this node \
                         has to be fenced",
                        self.backend.label()
                    )));
                }
            }
            result => result?,
        }
        files::remove_if_exists(&state_file)
    }
}

/// False for a timeout, because a slow daemon goes on announcing its routes.
fn is_daemon_down(error: &AnnounceError) -> bool {
    matches!(
        error,
        AnnounceError::Daemon(RouterError::Unreachable { .. } | RouterError::NotStarted { .. })
    )
}

impl From<AnnounceError> for ActionError {
    fn from(error: AnnounceError) -> Self {
        let code = match &error {
            AnnounceError::Bgp(BgpError::SpeakerStopped | BgpError::CommandQueueFull) => {
                OcfCode::GenericError
            }
            AnnounceError::Bgp(_)
            | AnnounceError::OspfNeedsIpv4(_)
            | AnnounceError::StandbyOrDrainNeedsBgp => OcfCode::NotConfigured,
            AnnounceError::Ospf(error) => match error {
                OspfError::NotPermitted => OcfCode::PermissionDenied,
                OspfError::InvalidConfig { .. } | OspfError::BadPrefix { .. } => {
                    OcfCode::NotConfigured
                }
                _ => OcfCode::GenericError,
            },
            AnnounceError::Daemon(error) => match error {
                RouterError::PermissionDenied { .. } => OcfCode::PermissionDenied,
                RouterError::MissingConfig { .. } | RouterError::Unsupported { .. } => {
                    OcfCode::NotInstalled
                }
                RouterError::InvalidInput { .. } => OcfCode::NotConfigured,
                _ => OcfCode::GenericError,
            },
        };
        Self::new(code, error.to_string())
    }
}
