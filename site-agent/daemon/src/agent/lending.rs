//! Starts the HTTP API, and tells it what the ledger says (L3, L5 and L8 in docs/protocol.md).

use std::io;
use std::net::TcpListener;

use tierce_config::Config;
use tierce_lender::{ApiIdentity, Ledger, LedgerTicket, LenderOptions, Update};
use tierce_member::MemberHandle;
use tierce_ticket::holder::Holder;
use tierce_ticket::ids::TicketId;
use tierce_ticket::registry::Ticket;
use tierce_ticket::time::HolderTime;
use tierce_ticket::timing::Timing;

use crate::runner::now;
use crate::shared::AgentContext;

pub(crate) fn api_identity(member: &MemberHandle) -> io::Result<ApiIdentity> {
    ApiIdentity::new(|purpose| member.derive_secret(purpose))
}

/// Returns `None` if `config` has no API.
pub(super) fn bind_api(config: &Config) -> io::Result<Option<TcpListener>> {
    let Some(address) = config.api_address else { return Ok(None) };
    let listener = TcpListener::bind(address).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot listen on {address}: {error}"))
    })?;
    // All borrowers reconnect at once after a restart.
    nix::sys::socket::listen(&listener, nix::sys::socket::Backlog::MAXCONN)?;
    Ok(Some(listener))
}

pub(super) fn lender_options(
    config: &Config,
    member: &MemberHandle,
    timing: Timing,
    previous_lease_end: HolderTime,
) -> io::Result<LenderOptions> {
    Ok(LenderOptions {
        site: config.site.clone(),
        identity: api_identity(member)?,
        timing,
        previous_lease_end,
        is_elected: config.node_settings().is_some(),
    })
}

impl AgentContext {
    pub(crate) async fn publish_ledger_to_lender(&self) {
        if !self.runner.lender().is_started() {
            return;
        }
        let (lender, first_session) = (self.runner.lender().clone(), self.first_session.clone());
        // Sent from the member's task, so that an older state cannot overtake a newer one.
        let publish = self.member.inspect(move |member, _| {
            let (Some(registry), site) = (member.registry(), &member.settings().name) else {
                return;
            };
            if let Some(session) = member.holder().and_then(Holder::session) {
                first_session.get_or_init(|| session);
            }
            let first_session = first_session.get();
            let entry = |ticket: &Ticket| LedgerTicket {
                id: ticket.id,
                is_lent: ticket.policy.is_lent,
                is_inherited: ticket.holder().is_some_and(|grant| {
                    grant.site == site && first_session.is_none_or(|s| grant.term.index().0 < s.0)
                }),
                tokens: (ticket.records.get(site).into_iter())
                    .flat_map(|record| record.credentials.values().copied())
                    .collect(),
            };
            let tickets = registry.tickets().map(|t| (t.name.to_string(), entry(t))).collect();
            lender.update(Update::Ledger(Ledger { tickets, is_current: first_session.is_some() }));
        });
        publish.await;
    }

    /// Waits until `previous_lease_end` if the ledger says that the ticket is lent. It covers an
    /// agent that was restarted with a file without `lend`, and so knows no borrowers (L3).
    pub(super) async fn outlast_unknown_borrowers(
        &self,
        ticket: TicketId,
        previous_lease_end: HolderTime,
    ) {
        let is_lent = self.member.inspect(move |member, _| {
            member.registry().and_then(|r| r.ticket(ticket)).is_some_and(|t| t.policy.is_lent)
        });
        if is_lent.await == Some(true) {
            tokio::time::sleep(previous_lease_end.since(now())).await;
        }
    }
}
