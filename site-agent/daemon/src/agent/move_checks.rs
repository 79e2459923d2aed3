//! Tests this site's interfaces, routes and names at the request of a planned move, which asks both
//! its target and the holder.
//!
//! The faults in the ledger can be seconds old, and a new agent withdraws those of its predecessor.
//! A move that trusted them alone could stop a service in favour of a site that no client reaches.

use std::sync::Arc;

use tierce_api::control::RouteView;
use tierce_api::finding::{Cause, Finding, Severity};
use tierce_config::TicketConfig;
use tierce_gate::vip::VipManager;
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_routing_daemons::RoutingProtocol;
use tierce_sys::task::run_blocking;
use tierce_ticket::ids::TicketName;
use tokio::time::timeout;

use crate::health::{find_endpoint_obstacle, find_missing_prerequisites};
use crate::limits::MOVE_CHECK_TIMEOUT;
use crate::report::{cached_redactor, redact_fault};
use crate::routes::describe_slow_announcement;
use crate::runner::LocalTicketStatus;
use crate::shared::AgentContext;

/// Runs until the member has ended.
pub(super) async fn serve_move_checks(shared: Arc<AgentContext>) {
    let mut requests = shared.member.listen_for_move_checks().await;
    while let Some(request) = requests.recv().await {
        let shared = shared.clone();
        tokio::spawn(async move {
            let check = timeout(MOVE_CHECK_TIMEOUT, check_ticket(&shared, &request.ticket));
            if let Ok(obstacle) = check.await {
                shared.member.respond_to_move_check(request, obstacle).await;
            }
        });
    }
}

async fn check_ticket(shared: &AgentContext, ticket: &TicketName) -> Option<Finding> {
    let (site, name) = (&shared.member_name, ticket.clone());
    // The ledger decides the role, because a holder that runs nothing must not object as a standby.
    let holder = shared.member.inspect(move |member, _| {
        let ticket = member.registry()?.ticket_by_name(&name)?;
        let holder = ticket.holder()?.site;
        let fault = ticket.reported_fault(holder);
        Some((holder.clone(), fault.is_none_or(|fault| fault.cause == Cause::PathLost)))
    });
    let (holder, is_serving) = holder.await.flatten().unzip();
    // A routing timer is no reason to prolong an outage.
    let is_serving = is_serving == Some(true);
    let (text, remedy) = if holder.as_ref() == Some(site) {
        let status = shared.runner.ticket_status(ticket.as_str()).await.filter(|_| is_serving)?;
        let reason = find_slow_withdrawal(&status)?;
        let text = format!("routers could prefer the route of {site} after its stop: {reason}");
        (text, Tierce::RouteTest.into())
    } else if is_serving && is_ospf_route_throttled(shared, ticket) {
        let text = format!("OSPF lets the route of {site} return only 5 s after its withdrawal");
        (text, remedy!("wait that long"))
    } else {
        let (reason, remedy) = check_standby(shared, ticket).await?;
        (format!("{site} could not run it: {reason}"), remedy)
    };
    let remedy = remedy!("at {site}: {remedy}");
    let finding = Finding::new(Severity::Degraded, Cause::StandbyUnfit, text, remedy);
    let mut redactor = cached_redactor(&shared.config());
    Some(finding.redacted_for_ledger(|text| redact_fault(&mut redactor, text)))
}

/// A timer that delays announcements delays withdrawals too. Between autonomous systems, the newer
/// term does not win meanwhile.
fn find_slow_withdrawal(status: &LocalTicketStatus) -> Option<String> {
    let is_sent = |route: &&RouteView| route.peers.iter().any(|p| p.up && p.metric.is_some());
    status.routes.iter().filter(is_sent).find_map(describe_slow_announcement)
}

/// Returns true if the ticket has just left, and OSPF would hold its route back.
fn is_ospf_route_throttled(shared: &AgentContext, ticket: &TicketName) -> bool {
    let speaks_ospf = |ticket: &TicketConfig| {
        ticket.ospf.is_some() || ticket.routers.iter().any(|r| r.speaks == RoutingProtocol::Ospf)
    };
    if !shared.config().ticket(ticket.as_str()).is_some_and(speaks_ospf) {
        return false;
    }
    let state = shared.state();
    let id = state.ticket_names.iter().find(|(_, name)| name.as_str() == ticket.as_str());
    let stopped_at = id.and_then(|(id, _)| state.start_stop_stats.get(id)?.last_stopped_at);
    stopped_at.is_some_and(|at| at.elapsed() < tierce_ospf::limits::MIN_LS_INTERVAL)
}

async fn check_standby(shared: &AgentContext, ticket: &TicketName) -> Option<(String, Remedy)> {
    shared.runner.check_endpoints(ticket.as_str()).await;
    let (config, name) = (shared.config(), ticket.clone());
    let missing = run_blocking(move || {
        let ticket = config.ticket(name.as_str())?;
        let mut links = if ticket.addresses.is_empty() { None } else { VipManager::open().ok() };
        find_missing_prerequisites(&config, std::slice::from_ref(ticket), links.as_mut())
            .remove(name.as_str())
    });
    let missing = missing.await.unwrap_or_default();
    let status = shared.runner.ticket_status(ticket.as_str()).await?;
    find_endpoint_obstacle(&status, missing)
}
