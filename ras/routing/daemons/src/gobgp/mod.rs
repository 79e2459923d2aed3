//! Announces routes through GoBGP 3, by adding and deleting paths over its gRPC API.
//!
//! If the same source adds a path for the same prefix again, it replaces the old one in place.
//! GoBGP forgets such paths when it restarts, and keeps them when the agent dies.

pub mod api;

use std::error::Error;
use std::net::IpAddr;
use std::path::Path;

use ipnet::IpNet;
use prost::Message;
use tokio::time::{Instant, timeout_at};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::control_socket::map_open_error;
use crate::error::RouterError;
use crate::limits::{MAX_EXAMINED_PEERS, MAX_RESPONSE_BYTES};
use crate::route::{
    ExportReport, PeerExportStatus, PreflightAssessment, PreflightCheck, Route, is_family_declined,
    validate_implicit_next_hop,
};
use crate::settings::GoBgpSettings;

pub(crate) const DAEMON_NAME: &str = "GoBGP";

#[derive(Debug)]
pub(crate) struct GoBgpClient {
    grpc: Grpc<Channel>,
}

pub(crate) fn required_config_lines(prefix: IpNet) -> String {
    let family = if prefix.addr().is_ipv4() { "ipv4-unicast" } else { "ipv6-unicast" };
    format!(
        "# gobgpd --api-hosts=127.0.0.1:50051 (the API has no authentication)\n\
         # For each neighbour, without graceful-restart and without a policy that sets the MED:\n\
         [[neighbors]]\n  [neighbors.config]\n    neighbor-address = \"UPSTREAM\"\n    \
         peer-as = 65000\n  [[neighbors.afi-safis]]\n    [neighbors.afi-safis.config]\n      \
         afi-safi-name = \"{family}\"\n"
    )
}

impl GoBgpClient {
    pub(crate) async fn open(
        settings: &GoBgpSettings,
        deadline: Instant,
    ) -> Result<Self, RouterError> {
        let endpoint = Endpoint::from_shared(settings.api_url.clone()).map_err(|error| {
            let message =
                format!("{:?} is not a valid GoBGP API address ({error})", settings.api_url);
            RouterError::InvalidInput { reason: message }
        })?;
        let connect_error = |error: tonic::transport::Error| {
            let cause = root_cause(&error);
            let fallback = std::io::Error::other(cause.to_string());
            let cause = cause.downcast_ref().unwrap_or(&fallback);
            map_open_error(DAEMON_NAME, Path::new(&settings.api_url), cause)
        };
        let timeout =
            RouterError::ResponseTimeout { daemon: DAEMON_NAME, command: "connect".to_owned() };
        let channel = timeout_at(deadline, endpoint.connect())
            .await
            .or(Err(timeout))?
            .map_err(connect_error)?;
        let grpc = Grpc::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES);
        let mut session = Self { grpc };
        let bgp: api::GetBgpResponse =
            session.call_unary("GetBgp", api::GetBgpRequest {}, deadline).await?;
        if bgp.global.is_none_or(|global| global.asn == 0) {
            let requirement = "a [global.config]".to_owned();
            return Err(RouterError::NotStarted { daemon: DAEMON_NAME, requirement });
        }
        Ok(session)
    }

    /// Collects at most `MAX_EXAMINED_PEERS` responses. This also works for unary methods, because
    /// gRPC encodes their response as a stream of one message.
    async fn call_streaming<Q, A>(
        &mut self,
        method: &'static str,
        request: Q,
        deadline: Instant,
    ) -> Result<Vec<A>, RouterError>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let path = PathAndQuery::try_from(format!("/apipb.GobgpApi/{method}"))
            .map_err(|error| error_from_status(method, &Status::internal(error.to_string())))?;
        let codec = ProstCodec::<Q, A>::default();
        let call = async {
            self.grpc
                .ready()
                .await
                .map_err(|error| Status::unavailable(root_cause(&error).to_string()))?;
            let response = self.grpc.server_streaming(Request::new(request), path, codec).await?;
            let mut stream = response.into_inner();
            let mut responses = Vec::new();
            while let Some(message) = stream.message().await? {
                responses.push(message);
                if responses.len() == MAX_EXAMINED_PEERS {
                    break;
                }
            }
            Ok::<_, Status>(responses)
        };
        match timeout_at(deadline, call).await {
            Ok(result) => result.map_err(|status| error_from_status(method, &status)),
            Err(_) => Err(RouterError::ResponseTimeout {
                daemon: DAEMON_NAME,
                command: method.to_owned(),
            }),
        }
    }

    async fn call_unary<Q, A>(
        &mut self,
        method: &'static str,
        request: Q,
        deadline: Instant,
    ) -> Result<A, RouterError>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let responses = self.call_streaming(method, request, deadline).await?;
        let reason = "empty response stream".to_owned();
        let missing = RouterError::InvalidResponse {
            daemon: DAEMON_NAME,
            command: method.to_owned(),
            reason,
        };
        responses.into_iter().next().ok_or(missing)
    }

    pub(crate) async fn announce(
        &mut self,
        route: &Route,
        deadline: Instant,
    ) -> Result<(), RouterError> {
        if route.next_hop.is_none() && !route.prefix.addr().is_ipv4() {
            let neighbours = self.query_neighbours(route.prefix, deadline).await?;
            let names = neighbours.iter().filter_map(|neighbour| neighbour.state.as_ref());
            validate_implicit_next_hop(
                DAEMON_NAME,
                route.prefix,
                names.map(|state| state.address.as_str()),
            )?;
        }
        let request = api::AddPathRequest {
            table_type: api::TABLE_TYPE_GLOBAL,
            path: Some(api::build_path(route)),
        };
        let _: api::EmptyResponse = self.call_unary("AddPath", request, deadline).await?;
        Ok(())
    }

    pub(crate) async fn withdraw(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<(), RouterError> {
        // GoBGP identifies the path by its prefix, so the metric is a placeholder.
        let path = api::build_path(&Route::new(prefix, 0));
        let family = path.family;
        let request =
            api::DeletePathRequest { table_type: api::TABLE_TYPE_GLOBAL, family, path: Some(path) };
        let _: api::EmptyResponse = self.call_unary("DeletePath", request, deadline).await?;
        Ok(())
    }

    /// Omits neighbours for which the prefix's address family is not configured or negotiated.
    async fn query_neighbours(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<Vec<api::Neighbour>, RouterError> {
        let responses: Vec<api::ListPeerResponse> =
            self.call_streaming("ListPeer", api::ListPeerRequest {}, deadline).await?;
        let family = api::unicast_family(prefix);
        let is_declined = |state: &api::PeerState| {
            let offers = api::decode_remote_families(state);
            let is_ipv4 = prefix.addr().is_ipv4();
            state.session_state == api::SESSION_STATE_ESTABLISHED
                && is_family_declined(is_ipv4, offers.contains(&family), !offers.is_empty())
        };
        let has_family = |peer: &api::Neighbour| {
            let mut afi_safi = peer.families.iter().filter_map(|afi_safi| afi_safi.config.as_ref());
            afi_safi.any(|config| config.family == Some(family))
                && !peer.state.as_ref().is_some_and(is_declined)
        };
        Ok(responses.into_iter().filter_map(|response| response.peer).filter(has_family).collect())
    }

    pub(crate) async fn query_exports(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<ExportReport, RouterError> {
        let mut report = ExportReport::default();
        for neighbour in self.query_neighbours(prefix, deadline).await? {
            let state = neighbour.state.unwrap_or_default();
            let up = state.session_state == api::SESSION_STATE_ESTABLISHED;
            let metric = if up {
                self.query_advertised_metric(&state.address, prefix, deadline).await?
            } else {
                None
            };
            report.peers.push(PeerExportStatus {
                name: state.address,
                is_up: up,
                advertised_metric: metric,
            });
        }
        Ok(report)
    }

    async fn query_advertised_metric(
        &mut self,
        neighbour: &str,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<Option<u32>, RouterError> {
        let paths = self.list_paths(api::TABLE_TYPE_ADJ_OUT, neighbour, prefix, deadline).await?;
        // The neighbour treats a missing MED as 0, the best value.
        Ok(paths.first().map(|path| api::decode_med(path).unwrap_or(0)))
    }

    pub(crate) async fn originates(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<bool, RouterError> {
        let paths = self.list_paths(api::TABLE_TYPE_GLOBAL, "", prefix, deadline).await?;
        let neighbour = |path: &api::Path| path.neighbour_address.parse::<IpAddr>().ok();
        Ok(paths.iter().any(|path| neighbour(path).is_none_or(|ip| ip.is_unspecified())))
    }

    async fn list_paths(
        &mut self,
        table_type: i32,
        neighbour: &str,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<Vec<api::Path>, RouterError> {
        let request = api::ListPathRequest {
            table_type,
            neighbour_address: neighbour.to_owned(),
            family: Some(api::unicast_family(prefix)),
            prefixes: vec![api::TableLookupPrefix { prefix: prefix.to_string() }],
        };
        let response: Vec<api::ListPathResponse> =
            self.call_streaming("ListPath", request, deadline).await?;
        let destinations = response.into_iter().filter_map(|response| response.destination);
        let destinations = destinations.filter(|found| found.prefix == prefix.to_string());
        Ok(destinations.flat_map(|destination| destination.paths).collect())
    }

    pub(crate) async fn preflight(
        &mut self,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<Vec<PreflightAssessment>, RouterError> {
        // GoBGP has no call for its version, but `open` has already used the version 3 API
        // successfully.
        let mut assessments =
            vec![PreflightAssessment::good(PreflightCheck::Version, "GoBGP 3 answers")];
        let report = self.query_exports(prefix, deadline).await?;
        assessments.extend(PreflightAssessment::from_peer_states(&report));
        let neighbours = self.query_neighbours(prefix, deadline).await?;
        assessments.extend(neighbours.iter().map(assess_graceful_restart));
        Ok(assessments)
    }
}

fn assess_graceful_restart(neighbour: &api::Neighbour) -> PreflightAssessment {
    let name = neighbour.state.as_ref().map_or_default(|state| state.address.as_str());
    match &neighbour.graceful_restart {
        Some(restart) if restart.enabled && !restart.helper_only => PreflightAssessment::bad(
            PreflightCheck::GracefulRestart,
            format!("{name} is asked to keep our routes after this router fails"),
            "remove graceful-restart from the neighbour's configuration",
        ),
        _ => {
            let message = format!("graceful restart is not requested from {name}");
            PreflightAssessment::good(PreflightCheck::GracefulRestart, message)
        }
    }
}

fn error_from_status(method: &str, status: &Status) -> RouterError {
    let command = method.to_owned();
    // tonic attaches a source error only to a local transport failure, never to a status that the
    // daemon has sent.
    let is_transport_error = status.source().is_some();
    match status.code() {
        _ if is_transport_error => RouterError::ConnectionClosed { daemon: DAEMON_NAME, command },
        Code::Unavailable => RouterError::ConnectionClosed { daemon: DAEMON_NAME, command },
        Code::Unimplemented => {
            let reason = "the call is not implemented; GoBGP 3 is needed".to_owned();
            RouterError::InvalidResponse { daemon: DAEMON_NAME, command, reason }
        }
        _ => RouterError::Refused {
            daemon: DAEMON_NAME,
            command,
            message: status.message().to_owned(),
        },
    }
}

/// tonic's top-level error says only "transport error".
fn root_cause<'a>(mut error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    while let Some(cause) = error.source() {
        error = cause;
    }
    error
}
