//! Prometheus metrics and health, on a local address of their own.
//!
//! Each scrape computes all values from one read of the agent's state, so no counter is kept twice.
//! A scrape never delays the protocol. The member's task copies a bounded number of tickets,
//! another thread builds the text, and a second scrape within a second gets the same text.
//!
//! `/healthz` says that the process works. `/readyz` says that this member reaches a majority and
//! could hold tickets, so a deployment can wait for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use tierce_api::control::{CopyState, Health, ResourceState, TicketState, TicketView};
use tierce_metrics::http::{self, Answer, Request};
use tierce_metrics::{CONTENT_TYPE, Page, agent as list};
use tierce_sys::clock::unix_time;
use tierce_ticket::data::Unit;
use tierce_ticket::member::Member;
use tierce_ticket::registry::{Registry, Ticket};
use tokio::net::TcpListener;
use tokio::sync::Mutex;

use crate::facts::{Eligibility, Facts, eligibility};
use crate::limits::{MAX_FINDINGS, MAX_LABELLED_TICKETS, SCRAPE_LIFE};
use crate::shared::Shared;
use crate::view::Scene;
use crate::view::findings::needs_a_look;
use crate::view::status::verdict;

struct Served {
    shared: Arc<Shared>,
    last: Mutex<Option<(Instant, String)>>,
}

/// Serves until the runtime ends.
pub(crate) async fn serve(listener: TcpListener, shared: Arc<Shared>) {
    let served = Arc::new(Served { shared, last: Mutex::new(None) });
    let answer = move |request: Request| {
        let served = served.clone();
        async move {
            match &*request.path {
                "/metrics" => metrics(&served).await,
                "/healthz" => health(&served).await,
                "/readyz" => ready(&served).await,
                _ => Answer::missing(),
            }
        }
    };
    if let Err(error) = http::serve(listener, Vec::new(), answer).await {
        tracing::error!(%error, "metrics and health checks are not served");
    }
}

/// The same for an agent that stands by: another node of its site has the answers.
pub(crate) async fn stand_by(listener: TcpListener, tenant: String, site: String) {
    let mut page = Page::of(&[&tenant, &site]);
    page.add(&list::BUILD, &[env!("CARGO_PKG_VERSION")], 1.0);
    page.flag(&list::ACTING, &[], false);
    let page = page.text();
    let answer = move |request: Request| {
        let said = match &*request.path {
            "/metrics" => Answer::ok(CONTENT_TYPE, &*page),
            "/healthz" => Answer::plain(200, "ok\n"),
            "/readyz" => {
                Answer::plain(503, "this agent stands by: another node acts for its site\n")
            }
            _ => Answer::missing(),
        };
        std::future::ready(said)
    };
    if let Err(error) = http::serve(listener, Vec::new(), answer).await {
        tracing::error!(%error, "metrics and health checks are not served");
    }
}

async fn health(served: &Served) -> Answer {
    match served.shared.member.read(|_, _| ()).await {
        Some(()) => Answer::plain(200, "ok\n"),
        None => Answer::plain(503, "the member has ended\n"),
    }
}

async fn ready(served: &Served) -> Answer {
    let Some(scene) = Scene::look(&served.shared, Eligibility::None).await else {
        return Answer::plain(503, "the member has ended\n");
    };
    if !scene.facts.quorate() {
        let why = format!("no majority is reached: {}\n", scene.facts.why_not_quorate());
        return Answer::plain(503, why);
    }
    if scene.facts.session.is_none() {
        return Answer::plain(503, "no session is open\n");
    }
    Answer::plain(200, "ready\n")
}

async fn metrics(served: &Served) -> Answer {
    let mut last = served.last.lock().await;
    if let Some((at, text)) = &*last
        && at.elapsed() < SCRAPE_LIFE
    {
        return Answer::ok(CONTENT_TYPE, &**text);
    }
    let shared = served.shared.clone();
    let read = shared.member.read(|m, now| {
        let eligible = eligibility(m, now, &Eligibility::All);
        (Facts { eligible, ..Facts::beside_tickets(m, now) }, Tickets::gather(m))
    });
    let Some((facts, tickets)) = read.await else {
        return Answer::plain(503, "the member has ended\n");
    };
    let scene = Scene::around(&shared, facts).await;
    let made = tokio::task::spawn_blocking(move || {
        let mut page = Page::of(&[&scene.config.tenant, &scene.config.site]);
        cluster(&mut page, &scene, &tickets);
        members(&mut page, &scene);
        counts(&mut page, &shared);
        page.text()
    });
    let Ok(text) = made.await else { return Answer::plain(500, "no text was made\n") };
    *last = Some((Instant::now(), text.clone()));
    Answer::ok(CONTENT_TYPE, text)
}

/// What is told of the registry.
struct Tickets {
    /// Those with series of their own.
    own: Vec<Ticket>,
    /// Those of the rest that may change the verdict.
    troubled: Vec<Ticket>,
    all: usize,
    unheld: usize,
    applied: u64,
}

impl Tickets {
    /// Runs on the member's task.
    fn gather(member: &Member) -> Self {
        let all = || member.registry().into_iter().flat_map(Registry::tickets);
        let troubled = all().skip(MAX_LABELLED_TICKETS).filter(|t| needs_a_look(t));
        Self {
            troubled: troubled.take(MAX_LABELLED_TICKETS).cloned().collect(),
            own: all().take(MAX_LABELLED_TICKETS).cloned().collect(),
            all: all().count(),
            unheld: all().filter(|t| t.wants_holder()).count(),
            applied: member.registry().map_or(0, |d| d.applied().0),
        }
    }
}

/// What the member knows of the cluster and its tickets.
fn cluster(page: &mut Page, scene: &Scene, tickets: &Tickets) {
    let facts = &scene.facts;
    page.add(&list::BUILD, &[env!("CARGO_PKG_VERSION")], 1.0);
    page.flag(&list::ACTING, &[], true);
    page.flag(&list::QUORUM, &[], facts.quorate());
    page.flag(&list::LEADER, &[], facts.leads);
    page.add(&list::WORST_RTO, &[], scene.worst_takeover().as_secs_f64());
    let timing = facts.timing().unwrap_or_else(|| scene.config.timing());
    page.add(&list::LEASE, &[], timing.holder_time().as_secs_f64());
    if let Some(left) = scene.local.certificate_left {
        let now = unix_time();
        page.add(&list::CERTIFICATE, &[], (now + left).as_secs() as f64);
    }
    if scene.config.guard.is_on() {
        page.flag(&list::GUARD, &[], scene.local.runner.no_guard.is_none());
    }
    for (kind, count) in &scene.local.runner.repairs {
        page.add(&list::REPAIRS, &[kind], *count as f64);
    }
    page.add(&list::FENCE_VOTES, &[], facts.fence_votes as f64);
    page.add(&list::APPLIED, &[], tickets.applied as f64);
    page.add(&list::TICKETS, &[], tickets.all as f64);
    if facts.quorate() {
        page.add(&list::TICKETS_UNHELD, &[], tickets.unheld as f64);
    }
    let views: Vec<TicketView> = tickets.own.iter().map(|t| scene.ticket_view(t)).collect();
    let findings = scene.findings(&tickets.own.iter().chain(&tickets.troubled).collect::<Vec<_>>());
    page.one_of(&list::VERDICT, &[], Health::WORDS, verdict(&findings).word());
    let mut counts = BTreeMap::new();
    for f in findings.iter().take(MAX_FINDINGS) {
        let labels = [f.severity.word(), f.cause.word(), f.ticket.as_deref().unwrap_or_default()];
        *counts.entry(labels).or_insert(0.0) += 1.0;
    }
    for (labels, count) in counts {
        page.add(&list::FINDINGS, &labels, count);
    }
    for (t, view) in tickets.own.iter().zip(&views) {
        ticket(page, scene, t, view);
    }
}

fn ticket(page: &mut Page, scene: &Scene, t: &Ticket, view: &TicketView) {
    let name = view.name.as_str();
    let here = view.site.as_deref() == Some(scene.facts.me.as_str());
    page.flag(&list::TICKET_HELD, &[name], here);
    if scene.facts.quorate() {
        page.flag(&list::TICKET_UNHELD, &[name], t.wants_holder());
    }
    page.add(&list::TICKET_TERM, &[name], view.term.unwrap_or(0) as f64);
    page.one_of(&list::TICKET_STATE, &[name], TicketState::WORDS, view.state.word());
    if here {
        let left = scene.facts.deadline.map(|d| d.since(scene.facts.now.holder));
        page.add(&list::TICKET_LEASE, &[name], left.unwrap_or_default().as_secs_f64());
    }

    page.add(&list::TICKET_DRILLED, &[name], t.drilled_at().unwrap_or(0) as f64);
    let measured = scene.local.measured.get(&t.id).copied().unwrap_or_default();
    for (phase, took) in [("start", measured.start), ("stop", measured.stop)] {
        if let Some(took) = took {
            page.add(&list::PHASE, &[name, phase], took.as_secs_f64());
        }
    }
    for copy in &view.copies {
        page.one_of(&list::COPY_STATE, &[name, &copy.site], CopyState::WORDS, copy.state.word());
        if let Some(loss) = copy.loss {
            let metric = match copy.unit {
                Unit::Bytes => &list::COPY_LOSS_BYTES,
                Unit::Transactions => &list::COPY_LOSS_TRANSACTIONS,
            };
            page.add(metric, &[name, &copy.site], loss as f64);
        }
    }
    let Some(run) = scene.local.runner.tickets.get(name) else { return };
    for resource in &run.resources {
        page.flag(&list::RESOURCE, &[name, &resource.id], resource.state == ResourceState::Running);
    }
    for route in &run.routes {
        for router in &route.peers {
            let told = router.up && router.metric.is_some();
            page.flag(&list::ROUTE, &[name, &route.prefix, &router.name], told);
        }
    }
    for (server, matches) in &run.names {
        page.flag(&list::DNS, &[name, &server.to_string()], *matches);
    }
}

fn members(page: &mut Page, scene: &Scene) {
    for m in scene.members() {
        let member = m.name.as_str();
        page.flag(&list::MEMBER, &[member], m.connected);
        if let Some(ms) = m.rtt_ms {
            page.add(&list::LINK_RTT, &[member], ms / 1_000.0);
        }
        let Some(voter) = m.name.parse().ok().and_then(|n| scene.facts.voter(&n)) else { continue };
        let renewals = voter.renewals;
        page.add(&list::RENEWALS_SENT, &[member], renewals.sent as f64);
        page.add(&list::RENEWALS, &[member, "promised"], renewals.promised as f64);
        page.add(&list::RENEWALS, &[member, "refused"], renewals.refused as f64);
        if let Some(took) = voter.rtt {
            page.add(&list::RENEWAL_DURATION, &[member], took.as_secs_f64());
        }
    }
}

fn counts(page: &mut Page, shared: &Shared) {
    let stats = shared.member.stats();
    page.add(&list::JOURNAL_WRITE, &[], stats.persist_us as f64 / 1e6);
    let state = shared.state();
    for (metric, count) in [
        (&list::MESSAGES_IN, stats.messages_in),
        (&list::MESSAGES_OUT, stats.messages_out),
        (&list::MESSAGES_MALFORMED, stats.malformed),
        (&list::RENEWALS_ANSWERED, stats.renewals_answered),
        (&list::JOURNAL_WRITES, stats.persists),
        (&list::STARTS, state.started),
        (&list::START_FAILURES, state.start_failures),
        (&list::STOP_FAILURES, state.stop_failures),
        (&list::LEASE_LOSSES, state.lease_losses),
        (&list::HISTORY_LOST, shared.history.lost()),
    ] {
        page.add(metric, &[], count as f64);
    }
}
