//! The control socket: one request per connection, from root or the daemon's own user.
//!
//! The format is `tierce_api::control`. A request that only a site's agent can answer is refused
//! with the reason: an arbitrator holds no tickets.

use std::sync::Arc;
use std::time::Instant;

use tierce_api::control::{
    API_VERSION, AlarmView, Ask, Done, ErrorView, Health, Reply, Request, Role, StatusView,
    TenantView,
};
use tierce_api::finding::Finding;
use tierce_api::query::{GetStatus, Handler, ListTenants, dispatch};
use tierce_remedy::{Tierce, remedy};
use tierce_rpc::{Connection, FrameError, Limits, Listener, Server};

use crate::limits::{COMMAND_TIMEOUT, MAX_CONTROL_CLIENTS, MAX_REQUEST_BYTES, REQUEST_TIMEOUT};
use crate::shared::Shared;
use crate::stats::Phase;
use crate::trouble::{Code, Trouble};

/// Puts the daemon's limits on its socket.
pub(crate) fn server(listener: Listener) -> std::io::Result<Server> {
    let limits = Limits {
        connections: MAX_CONTROL_CLIENTS,
        request_bytes: MAX_REQUEST_BYTES as usize,
        request_timeout: REQUEST_TIMEOUT,
        reply_timeout: COMMAND_TIMEOUT,
    };
    let forbidden = refuse(Code::Error, "this socket answers its own user and root only");
    Server::new(listener, limits)?.with_forbidden_reply(&Reply::Error(forbidden))
}

/// Serves until the process ends.
pub(crate) async fn serve(server: Server, shared: Arc<Shared>) {
    server.serve(|connection| client(connection, shared.clone())).await;
}

async fn client(mut connection: Connection, shared: Arc<Shared>) {
    let reply = match connection.receive().await {
        Ok(request) => answer(request, &shared).await,
        Err(FrameError::Closed) => return,
        Err(e) => usage(&format!("the request cannot be read: {e}")),
    };
    if let Err(e) = connection.send(reply).await {
        tracing::debug!("a control client went away: {e}");
    }
}

fn refuse(code: Code, error: &str) -> ErrorView {
    ErrorView {
        code: code as u8,
        error: error.to_owned(),
        effect: "nothing was done".to_owned(),
        inspect: remedy!("tierce-arbitrator --help"),
        safer: remedy!("ask what this daemon answers"),
    }
}

fn usage(error: &str) -> Reply {
    Reply::Error(refuse(Code::Usage, error))
}

async fn answer(request: Request, shared: &Arc<Shared>) -> Reply {
    if request.api_version != API_VERSION {
        return usage(&format!("this daemon speaks {API_VERSION}"));
    }
    dispatch(&Control(shared), request.ask).await.unwrap_or_else(Reply::Error)
}

struct Control<'a>(&'a Arc<Shared>);

impl Handler for Control<'_> {
    type Error = ErrorView;

    fn unsupported() -> ErrorView {
        refuse(Code::Usage, "an arbitrator holds no tickets; ask the agent of a site")
    }

    async fn get_status(&self, _: GetStatus) -> Result<StatusView, ErrorView> {
        Ok(status(self.0).await)
    }

    async fn list_tenants(&self, _: ListTenants) -> Result<Vec<TenantView>, ErrorView> {
        let tenants = self.0.stats.anew(&self.0.tenants).await;
        Ok(tenants.iter().map(crate::stats::Seen::view).collect())
    }

    async fn execute(&self, ask: Ask) -> Result<Done, ErrorView> {
        let (shared, since) = (self.0, Instant::now());
        let tenants = &shared.tenants;
        let text = match ask {
            Ask::TenantAdd { tenant } => {
                tierce_link::Tenant::new(&tenant).map_err(error_view)?;
                tenants.add(&tenant).await.map_err(error_view)?;
                format!("tenant {tenant} is served")
            }
            Ask::TenantRemove { tenant, purge } => {
                tierce_link::Tenant::new(&tenant).map_err(error_view)?;
                tenants.remove(&tenant, purge).await.map_err(error_view)?
            }
            Ask::Reload => {
                shared.reload().await.map_err(error_view)?;
                tenants.summary()
            }
            Ask::Dump { reason } => {
                let dir = tenants.data.dumps();
                let dump = tokio::task::spawn_blocking(move || tierce_trace::dump(&reason, &dir));
                let failed = |e| refuse(Code::Error, &format!("dumping failed: {e}"));
                dump.await.map_err(failed)?.map_err(error_view)?.display().to_string()
            }
            Ask::Stop { .. } => {
                shared.stop.notify_one();
                "the daemon ends; leases run on at the other voters".to_owned()
            }
            _ => return Err(Self::unsupported()),
        };
        let took_ms = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
        Ok(Done { text, term: None, index: None, took_ms })
    }
}

fn error_view(error: impl Into<Trouble>) -> ErrorView {
    error.into().view()
}

async fn status(shared: &Arc<Shared>) -> StatusView {
    let seen = shared.stats.anew(&shared.tenants).await;
    let stopped = seen.iter().filter(|t| t.phase == Phase::Stopped).count();
    let alarms = seen.iter().flat_map(|t| {
        let tenant = t.name.clone();
        t.alarms.iter().map(move |a| AlarmView {
            at: a.at.clone(),
            text: format!("tenant {tenant}: {}", a.text),
        })
    });
    let mut alarms: Vec<AlarmView> = alarms.collect();
    alarms.sort_by(|a, b| b.at.cmp(&a.at));
    let reason =
        format!("{} tenants: {} served, {stopped} stopped", seen.len(), seen.len() - stopped);
    let finding =
        (stopped > 0).then(|| Finding::site(&reason, remedy!("tierce-arbitrator tenant list")));
    let (verdict, next) = match &finding {
        Some(finding) => (finding.severity.into(), finding.next.clone()),
        None => (
            Health::Ok,
            remedy!("an arbitrator does not see the services; ask at a site: {}", Tierce::Status),
        ),
    };
    StatusView {
        api_version: API_VERSION.to_owned(),
        verdict,
        summary: reason.clone(),
        reason,
        next,
        findings: finding.into_iter().collect(),
        role: Role::Arbitrator,
        alarms,
        ..StatusView::default()
    }
}
