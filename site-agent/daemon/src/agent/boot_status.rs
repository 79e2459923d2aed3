//! Reports why a booting machine does not have its root ticket yet.

use std::sync::Arc;

use tierce_remedy::Tierce;
use tierce_ticket::entry::{FailoverMode, RegrantCondition};
use tierce_ticket::holder::Holder;
use tierce_ticket::ids::MemberName;
use tierce_ticket::registry::{Ownership, Ticket};
use tokio::time::timeout;

use crate::early;
use crate::limits::HOUSEKEEPING_INTERVAL;
use crate::shared::AgentContext;
use crate::snapshot::MemberSnapshot;

/// Keeps the boot status up to date until the root file system may be mounted. Returns at once if
/// no root ticket is configured.
pub(super) async fn report_boot_status(shared: Arc<AgentContext>) {
    let Some(name) = shared.config().root_ticket().map(|t| t.name.clone()) else { return };
    let mut changed = shared.state_change_counter.subscribe();
    while !early::is_root_mount_allowed() {
        let name = name.clone();
        let read = shared.member.inspect(move |member, now| {
            let facts = MemberSnapshot::capture_without_tickets(member, now);
            if !facts.is_quorate() {
                return facts.no_quorum_reason();
            }
            if member.holder().and_then(Holder::session).is_none() {
                return "opening the session".to_owned();
            }
            match member.registry().and_then(|r| r.ticket_by_name(&name.parse().ok()?)) {
                Some(ticket) => {
                    format!("joined; {}", describe_wait_reason(ticket, &member.settings().name))
                }
                None => "joined; the ledger does not have the ticket yet".to_owned(),
            }
        });
        let Some(status) = read.await else { return };
        early::write_boot_status(&status);
        let _ = timeout(HOUSEKEEPING_INTERVAL, changed.changed()).await;
    }
}

fn describe_wait_reason(ticket: &Ticket, local_site: &MemberName) -> String {
    let (name, policy) = (&ticket.name, &ticket.policy);
    match &ticket.ownership {
        Ownership::Held { site, .. } if site == local_site => {
            "waiting for a lease and the guard".to_owned()
        }
        Ownership::Held { site, .. } => format!("{site} holds it"),
        Ownership::Free { needs_holder: true, .. } if policy.regrant != RegrantCondition::Lapse => {
            format!("nobody holds it; the last holder must be proven off; next: {}", Tierce::Status)
        }
        Ownership::Free { needs_holder: true, .. } if policy.mode == FailoverMode::Auto => {
            format!("nobody holds it; if no takeover follows: {}", Tierce::Status)
        }
        Ownership::Free { .. } => {
            format!("nobody holds it; next: {}", Tierce::TicketsGrant(&name, &local_site))
        }
    }
}
