//! The HTTP server. It serves the page, its script and icon, the stream of changes, and the
//! dashboard as JSON.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use data_encoding::BASE64;
use sha2::{Digest as _, Sha256};
use tierce_metrics::http::{self, HttpResponse, Request};
use tierce_output::html::{STYLE_SHEET, render};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep_until, timeout};

use super::page;
use super::view::ViewOptions;
use crate::dashboard::{Dashboard, DashboardPoller, POLL_INTERVAL};

/// Each open page holds one stream. Further requests get status 503.
const MAX_EVENT_STREAMS: usize = 64;
/// A page request falls back to the cached dashboard if the agent does not answer within this time.
const FRESH_DASHBOARD_TIMEOUT: Duration = Duration::from_millis(150);

/// The Content Security Policy. It allows only our own script, no framing, and no requests to other
/// origins. `serve` appends the digest of the inline style sheet to the trailing `style-src`.
const CSP_PREFIX: &str = "default-src 'none'; script-src 'self'; img-src 'self'; connect-src \
     'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'; style-src";

struct ServerState {
    poller: DashboardPoller,
    stream_permits: Arc<Semaphore>,
}

/// Returns on SIGTERM or SIGINT.
pub(super) async fn serve(
    listener: TcpListener,
    poller: DashboardPoller,
    hosts: Vec<String>,
) -> std::io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let style_digest = BASE64.encode(&Sha256::digest(STYLE_SHEET));
    let policy = format!("{CSP_PREFIX} 'sha256-{style_digest}'");
    let state = Arc::new(ServerState {
        poller,
        stream_permits: Arc::new(Semaphore::new(MAX_EVENT_STREAMS)),
    });
    let handler = move |request: Request| {
        let (state, policy) = (state.clone(), policy.clone());
        async move { route_request(state, request).await.with_header(http::CSP_HEADER, policy) }
    };
    tokio::select! {
        result = http::serve(listener, hosts, handler) => result?,
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(())
}

async fn route_request(state: Arc<ServerState>, request: Request) -> HttpResponse {
    match &*request.path {
        "/" => serve_page(&state, &request.query).await,
        "/events" => serve_event_stream(state, &request.query),
        "/api/snapshot" => serve_dashboard_json(&state).await,
        "/page.js" => HttpResponse::ok("text/javascript; charset=utf-8", include_str!("page.js")),
        "/icon.svg" => HttpResponse::ok("image/svg+xml", include_str!("icon.svg")),
        _ => HttpResponse::not_found(),
    }
}

/// Polls the agent, but falls back to the cached dashboard, if there is one, after
/// `FRESH_DASHBOARD_TIMEOUT`. Old data is acceptable, because the page marks it as stale and the
/// event stream updates it.
async fn fresh_or_cached_dashboard(poller: &DashboardPoller) -> Arc<Dashboard> {
    if poller.cached_dashboard().received_ms == 0 {
        return poller.poll().await;
    }
    timeout(FRESH_DASHBOARD_TIMEOUT, poller.poll())
        .await
        .unwrap_or_else(|_| poller.cached_dashboard())
}

async fn serve_page(state: &ServerState, query: &str) -> HttpResponse {
    let dashboard = fresh_or_cached_dashboard(&state.poller).await;
    let html =
        page::render_document(&dashboard, &ViewOptions::from_query(query), SystemTime::now());
    HttpResponse::ok("text/html; charset=utf-8", html)
}

async fn serve_dashboard_json(state: &ServerState) -> HttpResponse {
    match serde_json::to_vec(&*state.poller.poll().await) {
        Ok(json) => HttpResponse::ok("application/json", json),
        Err(e) => HttpResponse::plain_text(500, e.to_string()),
    }
}

/// Sends the changed sections once per second. An event without changes serves as a heartbeat.
fn serve_event_stream(state: Arc<ServerState>, query: &str) -> HttpResponse {
    let Ok(permit) = state.stream_permits.clone().try_acquire_owned() else {
        return HttpResponse::plain_text(
            503,
            format!("too many open pages (limit: {MAX_EVENT_STREAMS})\n"),
        );
    };
    let view = ViewOptions::from_query(query);
    let (sender, events) = mpsc::channel(1);
    tokio::spawn(async move {
        let _permit = permit;
        let mut sent_sections: BTreeMap<&'static str, String> = BTreeMap::new();
        loop {
            let dashboard = state.poller.poll().await;
            let next_poll = Instant::now() + POLL_INTERVAL;
            let sections = page::render_sections(&dashboard, &view, SystemTime::now())
                .map(|(id, markup)| (id, render(&markup)));
            let changed: BTreeMap<&'static str, String> = sections
                .into_iter()
                .filter(|(id, html)| sent_sections.get(id) != Some(html))
                .collect();
            let Ok(text) = serde_json::to_string(&changed) else { return };
            sent_sections.extend(changed);
            // The receiver is dropped when the viewer closes the page.
            if sender.send(format!("data: {text}\n\n")).await.is_err() {
                return;
            }
            sleep_until(next_poll).await;
        }
    });
    HttpResponse::event_stream(events)
}
