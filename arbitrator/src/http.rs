//! Serves `/metrics`, `/healthz` and `/readyz` over HTTP on a loopback address.
//!
//! `/healthz` answers 200 while the process works, and 503 when its main loop is stuck. A tenant's
//! failure appears in the body, but does not change the status. `/readyz` answers 200 once the
//! daemon has tried to start every tenant in the data directory, and 503 again when the shutdown
//! begins.

use std::sync::Arc;

use serde_json::json;
use tierce_api::control::API_VERSION;
use tierce_metrics::CONTENT_TYPE;
use tierce_metrics::http::{self, HttpResponse, Request};
use tokio::net::TcpListener;

use crate::metrics::{MetricsSnapshot, render_metrics};
use crate::state::DaemonState;
use crate::stats::Phase;

pub(crate) async fn serve_metrics_and_health(listener: TcpListener, shared: Arc<DaemonState>) {
    let handler = move |request| handle_request(shared.clone(), request);
    if let Err(error) = http::serve(listener, Vec::new(), handler).await {
        tracing::error!(%error, "cannot serve metrics and health checks");
    }
}

async fn handle_request(shared: Arc<DaemonState>, request: Request) -> HttpResponse {
    match &*request.path {
        "/metrics" => handle_metrics(&shared).await,
        "/healthz" => handle_healthz(&shared).await,
        "/readyz" if shared.is_ready() => HttpResponse::plain_text(200, "ready\n"),
        "/readyz" => {
            HttpResponse::plain_text(503, "not ready: tenants are being opened or closed\n")
        }
        _ => HttpResponse::not_found(),
    }
}

async fn handle_metrics(shared: &DaemonState) -> HttpResponse {
    let tenants = shared.snapshot_cache.get_or_refresh(&shared.supervisor).await;
    let text = render_metrics(&MetricsSnapshot {
        tenants: &tenants,
        link_counters: shared.supervisor.host.link().counters(),
        resident_bytes: shared.proc_status.resident_bytes(),
        hardening_steps: &shared.hardening_steps,
    });
    HttpResponse::ok(CONTENT_TYPE, text)
}

async fn handle_healthz(shared: &DaemonState) -> HttpResponse {
    let tenants = shared.snapshot_cache.get_or_refresh(&shared.supervisor).await;
    let is_alive = shared.heartbeat.is_alive();
    let count = |phase| tenants.iter().filter(|t| t.phase == phase).count();
    let body = json!({
        "apiVersion": API_VERSION,
        "status": if is_alive { "ok" } else { "stuck" },
        "ready": shared.is_ready(),
        "tenants": {
            "serving": count(Phase::Serving),
            "waiting": count(Phase::Waiting),
            "stopped": count(Phase::Stopped),
        },
        "hardening": shared.hardening_steps,
    });
    HttpResponse::ok("application/json", format!("{body:#}\n")).with_status(if is_alive {
        200
    } else {
        503
    })
}
