//! Starts the HTTP API, and tells it what the ledger says (L3, L5 and L8 in
//! docs/explanation/protocol.md).

use std::io;
use std::net::TcpListener;

use sha2::{Digest as _, Sha256};
use tierce_config::Config;
use tierce_lender::{ApiIdentity, LedgerTicket, LedgerView, LenderOptions, Update};
use tierce_member::MemberHandle;
use tierce_ticket::holder::Holder;
use tierce_ticket::ids::{SessionId, Term, TicketId};
use tierce_ticket::registry::Ticket;
use tierce_ticket::time::HolderTime;
use tierce_ticket::timing::Timing;

use crate::runner::now;
use crate::shared::AgentContext;

pub(crate) fn api_identity(member: &MemberHandle) -> io::Result<ApiIdentity> {
    ApiIdentity::new(|purpose| member.derive_secret(purpose))
}

/// Covers the addresses that a new credential would get, in any order.
pub(crate) fn api_addresses_checksum(config: &Config) -> u32 {
    let mut addresses = config.api_client_addresses();
    addresses.sort();
    let digest = Sha256::digest(addresses.join(" "));
    u32::from_le_bytes([digest[0], digest[1], digest[2], digest[3]])
}

/// Returns `None` if `config` has no API.
pub(crate) fn bind_api(config: &Config) -> io::Result<Option<TcpListener>> {
    let Some(address) = config.api_address else { return Ok(None) };
    let listener = TcpListener::bind(address).map_err(|error| {
        io::Error::new(error.kind(), format!("cannot listen on {address}: {error}"))
    })?;
    // All borrowers reconnect at once after a restart.
    nix::sys::socket::listen(&listener, nix::sys::socket::Backlog::MAXCONN)?;
    Ok(Some(listener))
}

pub(crate) fn lender_options(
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
        let (lender, first_session) = (self.runner.lender().clone(), self.first_session.clone());
        // Sent from the member's task, so that an older state cannot overtake a newer one.
        let publish = self.member.inspect(move |member, _| {
            let (Some(registry), site) = (member.registry(), &member.settings().name) else {
                return;
            };
            if let Some(session) = member.holder().and_then(Holder::session) {
                first_session.get_or_init(|| session);
            }
            if !lender.is_started() {
                return;
            }
            let first_session = first_session.get();
            let entry = |ticket: &Ticket| LedgerTicket {
                id: ticket.id,
                is_lent: ticket.policy.is_lent,
                is_inherited: ticket.holder().is_some_and(|grant| {
                    grant.site == site && is_inherited(grant.term, first_session)
                }),
                tokens: (ticket.records.get(site).into_iter())
                    .flat_map(|record| record.credentials.values().map(|c| c.token))
                    .collect(),
            };
            let tickets = registry.tickets().map(|t| (t.name.to_string(), entry(t))).collect();
            lender.update(Update::Ledger(LedgerView {
                tickets,
                is_current: first_session.is_some(),
            }));
        });
        publish.await;
    }

    /// Waits until `previous_lease_end` if an earlier agent may have lent this grant (L3). The
    /// runner has done so already, unless this agent was started with a file without `lend`.
    pub(crate) async fn wait_for_inherited_borrowers(
        &self,
        ticket: TicketId,
        term: Term,
        previous_lease_end: HolderTime,
    ) {
        if now() >= previous_lease_end || !is_inherited(term, self.first_session.get()) {
            return;
        }
        let is_lent = self.member.inspect(move |member, _| {
            member.registry().and_then(|r| r.ticket(ticket)).is_some_and(|t| t.policy.is_lent)
        });
        if is_lent.await == Some(true) {
            tokio::time::sleep(previous_lease_end.since(now())).await;
        }
    }

    /// Returns a held ticket that `new` would begin or cease to lend.
    pub(crate) async fn find_held_ticket_with_changed_lending(
        &self,
        old: &Config,
        new: &Config,
    ) -> Option<String> {
        let is_lent = |config: &Config, name| config.ticket(name).is_some_and(|t| t.lend.is_some());
        let lending = [old, new].map(|config| config.tickets.iter().filter(|t| t.lend.is_some()));
        let changes: Vec<_> = (lending.into_iter().flatten())
            .filter(|ticket| is_lent(old, &ticket.name) != is_lent(new, &ticket.name))
            .map(|ticket| (ticket.name.clone(), is_lent(new, &ticket.name)))
            .collect();
        let find = self.member.inspect(move |member, _| {
            changes.into_iter().find_map(|(name, is_lent)| {
                let ticket = member.registry()?.ticket_by_name(&name.parse().ok()?)?;
                (ticket.holder().is_some() && ticket.policy.is_lent != is_lent).then_some(name)
            })
        });
        find.await.flatten()
    }
}

/// Both numbers are indexes of ledger entries.
fn is_inherited(term: Term, first_session: Option<&SessionId>) -> bool {
    first_session.is_none_or(|session| term.index().0 < session.0)
}
