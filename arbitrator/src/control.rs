//! The control socket: one request per connection, from root or the daemon's own user.
//!
//! The format is `tierce_api::control`. A request that only a site's agent can answer is refused
//! with the reason: an arbitrator holds no tickets.

use std::sync::Arc;
use std::time::Instant;

use tierce_api::control::{
    API_VERSION, AlarmView, CommandSuccess, ControlOp, ErrorView, Health, Reply, Request,
    RestartMode, Role, StatusView, TenantView,
};
use tierce_api::finding::Finding;
use tierce_api::query::{GetStatus, Handler, ListTenants, dispatch};
use tierce_remedy::{Tierce, remedy};
use tierce_rpc::{Connection, FrameError, Listener, Server, ServerLimits};
use tierce_ticket::member::Member;

use crate::fault_isolation::{ArbitratorError, FailureExitCode};
use crate::limits::{
    CONTROL_REPLY_TIMEOUT, CONTROL_REQUEST_TIMEOUT, MAX_CONTROL_CLIENTS, MAX_REQUEST_BYTES,
};
use crate::state::DaemonState;
use crate::stats::Phase;

pub(crate) fn build_server(listener: Listener) -> std::io::Result<Server> {
    let limits = ServerLimits {
        max_connections: MAX_CONTROL_CLIENTS,
        max_request_bytes: MAX_REQUEST_BYTES as usize,
        request_timeout: CONTROL_REQUEST_TIMEOUT,
        reply_timeout: CONTROL_REPLY_TIMEOUT,
    };
    let forbidden = refusal_error_view(
        FailureExitCode::Error,
        "only root and the daemon's user may use this socket",
    );
    Server::new(listener, limits)?.with_forbidden_reply(&Reply::Error(forbidden))
}

pub(crate) async fn serve(server: Server, shared: Arc<DaemonState>) {
    server.serve(|connection| serve_one_request(connection, shared.clone())).await;
}

async fn serve_one_request(mut connection: Connection, shared: Arc<DaemonState>) {
    let reply = match connection.receive().await {
        Ok(request) => check_version_and_dispatch(request, &shared).await,
        Err(FrameError::Closed) => return,
        Err(e) => usage_error_reply(&format!("the request cannot be read: {e}")),
    };
    if let Err(e) = connection.send(reply).await {
        tracing::debug!("a control client went away: {e}");
    }
}

fn refusal_error_view(code: FailureExitCode, error: &str) -> ErrorView {
    ErrorView {
        exit_code: code as u8,
        error: error.to_owned(),
        effect: "nothing was done".to_owned(),
        inspect: remedy!("tierce-arbitrator --help"),
        safer_alternative: remedy!("use a command that the arbitrator supports"),
    }
}

fn usage_error_reply(error: &str) -> Reply {
    Reply::Error(refusal_error_view(FailureExitCode::Usage, error))
}

async fn check_version_and_dispatch(request: Request, shared: &Arc<DaemonState>) -> Reply {
    if request.api_version != API_VERSION {
        return usage_error_reply(&format!("this daemon speaks {API_VERSION}"));
    }
    dispatch(&ControlHandler(shared), request.operation).await.unwrap_or_else(Reply::Error)
}

struct ControlHandler<'a>(&'a Arc<DaemonState>);

impl Handler for ControlHandler<'_> {
    type Error = ErrorView;

    fn unsupported() -> ErrorView {
        refusal_error_view(
            FailureExitCode::Usage,
            "an arbitrator holds no tickets; ask the agent of a site",
        )
    }

    async fn get_status(&self, _: GetStatus) -> Result<StatusView, ErrorView> {
        Ok(build_status(self.0).await)
    }

    async fn list_tenants(&self, _: ListTenants) -> Result<Vec<TenantView>, ErrorView> {
        let tenants = self.0.snapshot_cache.refresh(&self.0.supervisor).await;
        Ok(tenants.iter().map(crate::stats::TenantSnapshot::to_view).collect())
    }

    async fn execute(&self, request: ControlOp) -> Result<CommandSuccess, ErrorView> {
        let (shared, started_at) = (self.0, Instant::now());
        let tenants = &shared.supervisor;
        let text = match request {
            ControlOp::TenantAdd { tenant } => {
                tierce_link::Tenant::new(&tenant).map_err(to_error_view)?;
                tenants.add_tenant(&tenant).await.map_err(to_error_view)?;
                format!("tenant {tenant} is served")
            }
            ControlOp::TenantRemove { tenant, purge } => {
                tierce_link::Tenant::new(&tenant).map_err(to_error_view)?;
                tenants.remove_tenant(&tenant, purge).await.map_err(to_error_view)?
            }
            ControlOp::Reload => {
                shared.reload_tenants().await.map_err(to_error_view)?;
                tenants.status_line()
            }
            ControlOp::Dump { reason } => {
                let dir = tenants.data_dir.recorder_dumps_dir();
                let dump =
                    tierce_sys::task::spawn_blocking(move || tierce_trace::dump(&reason, &dir));
                let dump_error =
                    |e| refusal_error_view(FailureExitCode::Error, &format!("dumping failed: {e}"));
                dump.await.map_err(dump_error)?.map_err(to_error_view)?.display().to_string()
            }
            ControlOp::Restart { mode: RestartMode::DryRun } => {
                check_restart(shared).await?;
                "each tenant keeps a majority".to_owned()
            }
            ControlOp::Stop { .. } => {
                shared.stop_requested.notify_one();
                "the daemon is shutting down; the other voters keep renewing leases".to_owned()
            }
            _ => return Err(Self::unsupported()),
        };
        let took_ms = u64::try_from(started_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        Ok(CommandSuccess { text, term: None, index: None, took_ms })
    }
}

async fn check_restart(shared: &DaemonState) -> Result<(), ErrorView> {
    let members: Vec<_> = shared
        .supervisor
        .lock_tenant_states()
        .iter()
        .filter_map(|(name, state)| Some((name.clone(), state.member.clone()?)))
        .collect();
    for (tenant, member) in members {
        if let Some(Err(obstacle)) = member.inspect(Member::check_restart).await {
            return Err(ErrorView {
                inspect: remedy!("tierce-arbitrator tenant list"),
                safer_alternative: remedy!(
                    "restart the arbitrator when that tenant's sites are up"
                ),
                ..refusal_error_view(
                    FailureExitCode::TemporaryFailure,
                    &format!("tenant {tenant}: {obstacle}"),
                )
            });
        }
    }
    Ok(())
}

fn to_error_view(error: impl Into<ArbitratorError>) -> ErrorView {
    error.into().to_view()
}

async fn build_status(shared: &Arc<DaemonState>) -> StatusView {
    let snapshots = shared.snapshot_cache.refresh(&shared.supervisor).await;
    let stopped = snapshots.iter().filter(|t| t.phase == Phase::Stopped).count();
    let alarms = snapshots.iter().flat_map(|t| {
        let tenant = t.name.clone();
        t.alarms.iter().map(move |a| AlarmView {
            raised_at: a.raised_at.clone(),
            text: format!("tenant {tenant}: {}", a.text),
        })
    });
    let mut alarms: Vec<AlarmView> = alarms.collect();
    alarms.sort_by(|a, b| b.raised_at.cmp(&a.raised_at));
    let reason = format!(
        "{} tenants: {} served, {stopped} stopped",
        snapshots.len(),
        snapshots.len() - stopped
    );
    let stopped_tenants = (stopped > 0)
        .then(|| Finding::site_fault(&reason, remedy!("tierce-arbitrator tenant list")));
    let outdated_program = tierce_sys::program::is_replaced(std::process::id()).then(|| {
        Finding::site_fault(
            "the arbitrator still runs the program from before an upgrade",
            remedy!("tierce-arbitrator check-restart && systemctl restart tierce-arbitrator"),
        )
    });
    let is_stalled = snapshots.iter().any(|t| t.is_local_disk_stalled);
    let stall = is_stalled.then(|| tierce_api::health::stalled_disk_finding("this arbitrator"));
    let findings: Vec<Finding> =
        [stall, stopped_tenants, outdated_program].into_iter().flatten().collect();
    let reason = findings.first().map_or(reason, |worst| worst.text.clone());
    let (health, next) = match findings.first() {
        Some(finding) => (finding.severity.into(), finding.remedy.clone()),
        None => (
            Health::Ok,
            remedy!("an arbitrator does not see the services; ask at a site: {}", Tierce::Status),
        ),
    };
    StatusView {
        api_version: API_VERSION.to_owned(),
        health,
        summary: reason.clone(),
        reason,
        remedy: next,
        findings,
        role: Role::Arbitrator,
        alarms,
        ..StatusView::default()
    }
}
