//! Keeps the loss policy of the file from undercutting that of the ledger.
//!
//! The runner arms no guard for a ticket whose file says `freeze`. If the ledger says otherwise,
//! another site may take the ticket over while it still runs here. So such a ticket does not start,
//! and a reload changes `freeze` only for a ticket that is stopped.

use std::collections::BTreeMap;

use tierce_api::control::ResourceState;
use tierce_config::Config;
use tierce_remedy::Verb;
use tierce_ticket::entry::LossPolicy;
use tierce_ticket::holder::Order;

use super::Agent;
use crate::backend::ReloadError;
use crate::runner::{RunPhase, TicketRun};
use crate::shared::Shared;

/// Why a ticket whose file says `freeze` must not start, if the ledger has another loss policy.
pub(super) async fn conflict(shared: &Shared, ticket: &str) -> Option<String> {
    let (loss, _) = ledger_state(shared, ticket).await?;
    (loss != LossPolicy::Freeze).then(|| {
        format!(
            "loss-policy is freeze in agent.toml, but {loss} in the ledger; correct the file and \
             reload, or use {}",
            Verb::TicketsSet
        )
    })
}

/// A ticket's loss policy in the ledger, and whether a site holds it.
async fn ledger_state(shared: &Shared, ticket: &str) -> Option<(LossPolicy, bool)> {
    let name = ticket.parse().ok()?;
    let read = shared.member.read(move |m, _| {
        let t = m.registry()?.ticket_named(&name)?;
        Some((t.policy.loss, t.holder().is_some()))
    });
    read.await.flatten()
}

impl Agent {
    /// Refuses a file that turns `freeze` on or off where the runner or the ledger cannot follow.
    pub(super) async fn check_freeze_changes(
        &self,
        new: &Config,
        runs: &BTreeMap<String, TicketRun>,
    ) -> Result<(), ReloadError> {
        for ticket in new.tickets.iter().filter(|t| t.freezes() != self.frozen.contains(&t.name)) {
            let name = &ticket.name;
            let conflicts_with_ledger =
                ledger_state(&self.shared, name).await.is_some_and(|(loss, held)| {
                    held && (loss == LossPolicy::Freeze) != ticket.freezes()
                });
            let idle =
                |run: &TicketRun| run.resources.iter().all(|r| r.state == ResourceState::Stopped);
            let why = match runs.get(name).map(|run| (run.phase, idle(run))) {
                Some((RunPhase::Looking, false)) => ReloadError::PolicyDuringProbe(name.clone()),
                None | Some((RunPhase::Stopped | RunPhase::Looking, _))
                    if !conflicts_with_ledger =>
                {
                    continue;
                }
                _ => ReloadError::PolicyInUse(name.clone()),
            };
            return Err(why);
        }
        Ok(())
    }

    /// Repeats the orders that a [`conflict`] has kept from the runner, once their wait is over.
    pub(super) async fn retry_refused_starts(&mut self) {
        for (ticket, term) in self.refused_starts.clone() {
            let is_blocked = self.shared.state().blocked.contains_key(&ticket);
            if !is_blocked && crate::runner::now() < self.deadline {
                self.order(Order::Run { ticket, term }).await;
            }
        }
    }
}
