//! Tests this site's interfaces, routes and names at the request of a planned move.
//!
//! The faults in the ledger can be seconds old, and a new agent withdraws those of its predecessor.
//! A move that trusted them alone could stop a service in favour of a site that no client reaches.

use std::sync::Arc;

use tierce_api::finding::{Cause, Finding, Severity};
use tierce_gate::vip::VipManager;
use tierce_remedy::remedy;
use tierce_sys::task::run_blocking;
use tierce_ticket::ids::TicketName;
use tokio::time::timeout;

use crate::health::{find_endpoint_obstacle, find_missing_prerequisites};
use crate::limits::MOVE_CHECK_TIMEOUT;
use crate::report::{cached_redactor, redact_fault};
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
    let (reason, remedy) = find_endpoint_obstacle(&status, missing)?;
    let site = &shared.member_name;
    let (text, remedy) =
        (format!("{site} could not run it: {reason}"), remedy!("at {site}: {remedy}"));
    let finding = Finding::new(Severity::Degraded, Cause::StandbyUnfit, text, remedy);
    let mut redactor = cached_redactor(&shared.config());
    Some(finding.redacted_for_ledger(|text| redact_fault(&mut redactor, text)))
}
