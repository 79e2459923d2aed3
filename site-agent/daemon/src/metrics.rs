//! Serves Prometheus metrics and health checks on a separate local address.
//!
//! Each scrape computes all values from one read of the agent's state, so no counter is kept twice.
//! A scrape never delays the protocol. The member's task copies a bounded number of tickets,
//! another thread builds the text, and a second scrape within a second gets the same text.
//!
//! `/healthz` reports liveness. `/readyz` reports that this member has quorum and could hold
//! tickets, so a deployment can wait for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use tierce_api::control::{CopyState, Health, ResourceState, TicketState, TicketView};
use tierce_metrics::http::{self, HttpResponse, Request};
use tierce_metrics::{CONTENT_TYPE, MetricsPage, agent as agent_metrics};
use tierce_sys::clock::unix_time;
use tierce_ticket::data::{StoreHealth, Unit};
use tierce_ticket::headroom::DelayCause;
use tierce_ticket::member::Member;
use tierce_ticket::registry::{Registry, Ticket};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::Mutex;

use crate::limits::{MAX_REPORTED_FINDINGS, MAX_TICKETS_WITH_OWN_METRICS, SCRAPE_CACHE_TTL};
use crate::shared::AgentContext;
use crate::snapshot::{EligibilityScope, MemberSnapshot, evaluate_eligibility};
use crate::view::AgentSnapshot;
use crate::view::findings::may_have_findings;
use crate::view::status::overall_health;

struct CachedScrape {
    rendered_at: Instant,
    text: String,
}

struct MetricsServer {
    context: Arc<AgentContext>,
    cache: Mutex<Option<CachedScrape>>,
    /// Snapshots are taken there. They lock the agent's state, and the HTTP thread can be preempted
    /// for longer than the main loop may wait.
    main_runtime: Handle,
}

/// Serves `/metrics`, `/healthz` and `/readyz` until the runtime shuts down.
pub(crate) async fn serve(listener: TcpListener, shared: Arc<AgentContext>) {
    let (cache, main_runtime) = (Mutex::new(None), Handle::current());
    let server = Arc::new(MetricsServer { context: shared, cache, main_runtime });
    let handler = move |request: Request| {
        let server = server.clone();
        async move {
            match &*request.path {
                "/metrics" => handle_metrics(&server).await,
                "/healthz" => handle_healthz(&server).await,
                "/readyz" => handle_readyz(&server).await,
                _ => HttpResponse::not_found(),
            }
        }
    };
    if let Err(error) = http::serve(listener, Vec::new(), handler).await {
        tracing::error!(%error, "cannot serve metrics and health checks");
    }
}

/// Serves the endpoints while another node acts for this site. A standby agent is healthy but never
/// ready, and has no ticket metrics.
pub(crate) async fn serve_standby(listener: TcpListener, tenant: String, site: String) {
    let mut page = MetricsPage::with_common_labels(&[&tenant, &site]);
    page.add_sample(&agent_metrics::BUILD_INFO, &[env!("CARGO_PKG_VERSION")], 1.0);
    page.add_bool_sample(&agent_metrics::AGENT_ACTIVE, &[], false);
    let page = page.render();
    let handler = move |request: Request| {
        let response = match &*request.path {
            "/metrics" => HttpResponse::ok(CONTENT_TYPE, &*page),
            "/healthz" => HttpResponse::plain_text(200, "ok\n"),
            "/readyz" => HttpResponse::plain_text(
                503,
                "this agent is on standby: another node acts for its site\n",
            ),
            _ => HttpResponse::not_found(),
        };
        std::future::ready(response)
    };
    if let Err(error) = http::serve(listener, Vec::new(), handler).await {
        tracing::error!(%error, "cannot serve metrics and health checks");
    }
}

async fn handle_healthz(server: &MetricsServer) -> HttpResponse {
    match server.context.member.inspect(|_, _| ()).await {
        Some(()) => HttpResponse::plain_text(200, "ok\n"),
        None => HttpResponse::plain_text(503, "the member task has stopped\n"),
    }
}

async fn handle_readyz(server: &MetricsServer) -> HttpResponse {
    let shared = server.context.clone();
    let capture = async move { AgentSnapshot::capture(&shared, EligibilityScope::None).await };
    let Ok(Some(snapshot)) = server.main_runtime.spawn(capture).await else {
        return HttpResponse::plain_text(503, "the member task has stopped\n");
    };
    if !snapshot.member_state.is_quorate() {
        let reason =
            format!("no majority is reached: {}\n", snapshot.member_state.no_quorum_reason());
        return HttpResponse::plain_text(503, reason);
    }
    if snapshot.member_state.session.is_none() {
        return HttpResponse::plain_text(503, "no session is open\n");
    }
    HttpResponse::plain_text(200, "ready\n")
}

async fn handle_metrics(server: &MetricsServer) -> HttpResponse {
    let mut last = server.cache.lock().await;
    if let Some(CachedScrape { rendered_at, text }) = &*last
        && rendered_at.elapsed() < SCRAPE_CACHE_TTL
    {
        return HttpResponse::ok(CONTENT_TYPE, &**text);
    }
    let shared = server.context.clone();
    let read = shared.member.inspect(|m, now| {
        let eligible = evaluate_eligibility(m, now, &EligibilityScope::All);
        (
            MemberSnapshot {
                eligibility: eligible,
                ..MemberSnapshot::capture_without_tickets(m, now)
            },
            ScrapedTickets::from_member(m),
        )
    });
    let Some((member_state, tickets)) = read.await else {
        return HttpResponse::plain_text(503, "the member task has stopped\n");
    };
    let context = shared.clone();
    let capture =
        async move { AgentSnapshot::capture_with_member_state(&context, member_state).await };
    let Ok(snapshot) = server.main_runtime.spawn(capture).await else {
        return HttpResponse::plain_text(503, "the agent is shutting down\n");
    };
    let rendering = tierce_sys::task::spawn_blocking(move || {
        tierce_sys::priority::prefer_current_thread(); // the counters lock the agent's state too
        let mut page =
            MetricsPage::with_common_labels(&[&snapshot.config.tenant, &snapshot.config.site]);
        add_cluster_metrics(&mut page, &snapshot, &tickets);
        add_member_metrics(&mut page, &snapshot);
        add_counter_metrics(&mut page, &shared);
        page.render()
    });
    let Ok(text) = rendering.await else {
        return HttpResponse::plain_text(500, "cannot render the metrics\n");
    };
    *last = Some(CachedScrape { rendered_at: Instant::now(), text: text.clone() });
    HttpResponse::ok(CONTENT_TYPE, text)
}

/// A bounded copy of the registry's tickets, so that rendering can run outside the member's task.
struct ScrapedTickets {
    /// The first `MAX_TICKETS_WITH_OWN_METRICS` tickets, which each get their own time series.
    with_own_series: Vec<Ticket>,
    /// Further tickets that may have findings. They get no series of their own, but count towards
    /// the overall health metric.
    others_with_findings: Vec<Ticket>,
    total_count: usize,
    unheld_count: usize,
    applied_index: u64,
}

impl ScrapedTickets {
    /// Clones only a bounded number of tickets, because it runs on the member's task, which must
    /// also renew leases.
    fn from_member(member: &Member) -> Self {
        let all = || member.registry().into_iter().flat_map(Registry::tickets);
        let troubled =
            all().skip(MAX_TICKETS_WITH_OWN_METRICS).filter(|ticket| may_have_findings(ticket));
        Self {
            others_with_findings: troubled.take(MAX_TICKETS_WITH_OWN_METRICS).cloned().collect(),
            with_own_series: all().take(MAX_TICKETS_WITH_OWN_METRICS).cloned().collect(),
            total_count: all().count(),
            unheld_count: all().filter(|ticket| ticket.needs_holder()).count(),
            applied_index: member.registry().map_or(0, |d| d.last_applied().0),
        }
    }
}

fn add_cluster_metrics(page: &mut MetricsPage, snapshot: &AgentSnapshot, tickets: &ScrapedTickets) {
    let member_state = &snapshot.member_state;
    page.add_sample(&agent_metrics::BUILD_INFO, &[env!("CARGO_PKG_VERSION")], 1.0);
    page.add_bool_sample(&agent_metrics::AGENT_ACTIVE, &[], true);
    page.add_bool_sample(&agent_metrics::QUORUM, &[], member_state.is_quorate());
    page.add_bool_sample(&agent_metrics::LEADER, &[], member_state.is_leader);
    page.add_sample(
        &agent_metrics::WORST_CASE_RTO,
        &[],
        snapshot.worst_takeover_time().as_secs_f64(),
    );
    let timing = member_state.ledger_timing().unwrap_or_else(|| snapshot.config.timing());
    page.add_sample(&agent_metrics::LEASE_DURATION, &[], timing.usable_lease().as_secs_f64());
    if let Some(remaining) = snapshot.local.certificate_lifetime_left {
        let now = unix_time();
        page.add_sample(&agent_metrics::CERT_EXPIRY, &[], (now + remaining).as_secs() as f64);
    }
    if snapshot.config.guard.is_enabled() {
        page.add_bool_sample(
            &agent_metrics::GUARD_UP,
            &[],
            snapshot.local.runner.guard_error.is_none(),
        );
    }
    for (kind, count) in &snapshot.local.runner.repair_counts {
        page.add_sample(&agent_metrics::REPAIRS, &[kind], *count as f64);
    }
    page.add_sample(&agent_metrics::FENCE_VOTES, &[], member_state.fence_votes_cast as f64);
    page.add_sample(&agent_metrics::APPLIED_INDEX, &[], tickets.applied_index as f64);
    page.add_sample(&agent_metrics::TICKETS, &[], tickets.total_count as f64);
    if member_state.is_quorate() {
        page.add_sample(&agent_metrics::TICKETS_UNHELD, &[], tickets.unheld_count as f64);
    }
    let views: Vec<TicketView> =
        tickets.with_own_series.iter().map(|ticket| snapshot.ticket_view(ticket)).collect();
    let findings = snapshot.findings(
        &tickets.with_own_series.iter().chain(&tickets.others_with_findings).collect::<Vec<_>>(),
    );
    page.add_state_set(
        &agent_metrics::VERDICT,
        &[],
        Health::WORDS,
        overall_health(&findings).word(),
    );
    let mut counts = BTreeMap::new();
    for f in findings.iter().take(MAX_REPORTED_FINDINGS) {
        let labels = [f.severity.word(), f.cause.word(), f.ticket.as_deref().unwrap_or_default()];
        *counts.entry(labels).or_insert(0.0) += 1.0;
    }
    for (labels, count) in counts {
        page.add_sample(&agent_metrics::FINDINGS, &labels, count);
    }
    for (ticket, view) in tickets.with_own_series.iter().zip(&views) {
        add_ticket_metrics(page, snapshot, ticket, view);
    }
}

fn add_ticket_metrics(
    page: &mut MetricsPage,
    snapshot: &AgentSnapshot,
    ticket: &Ticket,
    view: &TicketView,
) {
    let name = view.name.as_str();
    let is_held_here = view.site.as_deref() == Some(snapshot.member_state.local_name.as_str());
    page.add_bool_sample(&agent_metrics::TICKET_HELD, &[name], is_held_here);
    if snapshot.member_state.is_quorate() {
        page.add_bool_sample(&agent_metrics::TICKET_UNHELD, &[name], ticket.needs_holder());
    }
    page.add_sample(&agent_metrics::TICKET_TERM, &[name], view.term.unwrap_or(0) as f64);
    page.add_state_set(
        &agent_metrics::TICKET_STATE,
        &[name],
        TicketState::WORDS,
        view.state.word(),
    );
    if is_held_here {
        let remaining =
            snapshot.member_state.lease_deadline.map(|d| d.since(snapshot.member_state.now.holder));
        page.add_sample(
            &agent_metrics::LEASE_REMAINING,
            &[name],
            remaining.unwrap_or_default().as_secs_f64(),
        );
    }

    page.add_sample(
        &agent_metrics::LAST_DRILL_SUCCESS,
        &[name],
        ticket.last_drill_time().unwrap_or(0) as f64,
    );
    let measured = snapshot.local.start_stop_stats.get(&ticket.id).copied().unwrap_or_default();
    for (phase, duration) in
        [("start", measured.last_start_duration), ("stop", measured.last_stop_duration)]
    {
        if let Some(duration) = duration {
            page.add_sample(&agent_metrics::PHASE_DURATION, &[name, phase], duration.as_secs_f64());
        }
    }
    for copy in &view.copies {
        page.add_state_set(
            &agent_metrics::COPY_STATE,
            &[name, &copy.site],
            CopyState::WORDS,
            copy.state.word(),
        );
        page.add_state_set(
            &agent_metrics::COPY_HEALTH,
            &[name, &copy.site],
            StoreHealth::WORDS,
            copy.health.word(),
        );
        if let Some(loss) = copy.loss {
            let metric = match copy.unit {
                Unit::Bytes => &agent_metrics::COPY_LOSS_BYTES,
                Unit::Transactions => &agent_metrics::COPY_LOSS_TRANSACTIONS,
                Unit::Time => &agent_metrics::COPY_LOSS_SINCE,
            };
            page.add_sample(metric, &[name, &copy.site], loss as f64);
        }
    }
    let Some(status) = snapshot.local.runner.tickets.get(name) else { return };
    if let Some(borrowers) = status.borrowers {
        for (state, count) in [("running", borrowers.running), ("waiting", borrowers.waiting)] {
            page.add_sample(&agent_metrics::BORROWERS, &[name, state], count.into());
        }
    }
    for resource in &status.resources {
        page.add_bool_sample(
            &agent_metrics::RESOURCE_RUNNING,
            &[name, &resource.id],
            resource.state == ResourceState::Running,
        );
    }
    for route in &status.routes {
        for router in &route.peers {
            let is_announced = router.up && router.metric.is_some();
            page.add_bool_sample(
                &agent_metrics::ROUTE_ANNOUNCED,
                &[name, &route.prefix, &router.name],
                is_announced,
            );
        }
    }
    for (server, matches) in &status.dns.in_sync {
        page.add_bool_sample(&agent_metrics::DNS_MATCH, &[name, &server.to_string()], *matches);
    }
}

fn add_member_metrics(page: &mut MetricsPage, snapshot: &AgentSnapshot) {
    if let Some(headroom) = snapshot.headroom_view(&snapshot.member_state.local_name, None) {
        let [least, full] = [headroom.least_ms, headroom.full_ms].map(|ms| ms as f64 / 1_000.0);
        page.add_sample(&agent_metrics::LEASE_HEADROOM, &[headroom.cause.word()], least);
        page.add_sample(&agent_metrics::LEASE_FULL_HEADROOM, &[], full);
        page.add_bool_sample(&agent_metrics::LEASE_TIGHT, &[], headroom.tight);
    }
    for m in snapshot.member_views() {
        let member = m.name.as_str();
        page.add_bool_sample(&agent_metrics::MEMBER_CONNECTED, &[member], m.connected);
        if let Some(ms) = m.rtt_ms {
            page.add_sample(&agent_metrics::LINK_RTT, &[member], ms / 1_000.0);
        }
        let Some(voter) = m.name.parse().ok().and_then(|n| snapshot.member_state.voter_lease(&n))
        else {
            continue;
        };
        let renewals = voter.renewal_counts;
        page.add_sample(&agent_metrics::RENEWALS_SENT, &[member], renewals.sent as f64);
        page.add_sample(&agent_metrics::RENEWALS, &[member, "promised"], renewals.promised as f64);
        page.add_sample(&agent_metrics::RENEWALS, &[member, "refused"], renewals.refused as f64);
        if let Some(duration) = voter.rtt {
            page.add_sample(&agent_metrics::RENEWAL_DURATION, &[member], duration.as_secs_f64());
        }
    }
}

fn add_counter_metrics(page: &mut MetricsPage, shared: &AgentContext) {
    let stats = shared.member.counters();
    page.add_sample(
        &agent_metrics::JOURNAL_WRITE_DURATION,
        &[],
        stats.avg_write_latency_us as f64 / 1e6,
    );
    let state = shared.state();
    for cause in DelayCause::ALL {
        let totals = state.lapse_totals.get(cause).copied().unwrap_or_default();
        page.add_sample(&agent_metrics::LAPSES, &[cause.word()], totals.count as f64);
        page.add_sample(
            &agent_metrics::LAPSE_DURATION,
            &[cause.word()],
            totals.duration.as_secs_f64(),
        );
    }
    for (metric, count) in [
        (&agent_metrics::MESSAGES_IN, stats.messages_in),
        (&agent_metrics::MESSAGES_OUT, stats.messages_out),
        (&agent_metrics::MESSAGES_MALFORMED, stats.malformed_messages),
        (&agent_metrics::RENEWALS_ANSWERED, stats.lease_renewals_received),
        (&agent_metrics::JOURNAL_WRITES, stats.journal_writes),
        (&agent_metrics::STARTS, state.start_count),
        (&agent_metrics::START_FAILURES, state.start_failures),
        (&agent_metrics::STOP_FAILURES, state.stop_failures),
        (&agent_metrics::LEASE_LOSSES, state.lease_losses),
        (&agent_metrics::HISTORY_ROWS_LOST, shared.history.dropped_writes()),
    ] {
        page.add_sample(metric, &[], count as f64);
    }
}
