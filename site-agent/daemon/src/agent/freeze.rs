//! Prevents the configured loss policy from weakening the one in the ledger.

use std::collections::BTreeMap;

use tierce_api::control::ResourceState;
use tierce_config::Config;
use tierce_remedy::Verb;
use tierce_ticket::entry::LossPolicy;
use tierce_ticket::holder::HolderCommand;

use super::Agent;
use crate::backend::ReloadError;
use crate::runner::{LocalTicketStatus, RunPhase};
use crate::shared::AgentContext;

/// For a ticket configured with `freeze`, returns the reason to refuse its start if the ledger has
/// another loss policy.
pub(super) async fn loss_policy_conflict(shared: &AgentContext, ticket: &str) -> Option<String> {
    let (loss, _) = read_ledger_loss_policy(shared, ticket).await?;
    (loss != LossPolicy::Freeze).then(|| {
        format!(
            "loss-policy is freeze in agent.toml, but {loss} in the ledger; correct the file and \
             reload, or use {}",
            Verb::TicketsSet
        )
    })
}

/// The returned flag is true if any site holds the ticket.
async fn read_ledger_loss_policy(
    shared: &AgentContext,
    ticket: &str,
) -> Option<(LossPolicy, bool)> {
    let name = ticket.parse().ok()?;
    let read = shared.member.inspect(move |member, _| {
        let t = member.registry()?.ticket_by_name(&name)?;
        Some((t.policy.on_loss, t.holder().is_some()))
    });
    read.await.flatten()
}

impl Agent {
    /// Refuses a reload that turns `freeze` on or off for a ticket whose resources may be running
    /// here, or that is held under a conflicting loss policy in the ledger.
    pub(super) async fn reject_unsafe_freeze_changes(
        &self,
        new: &Config,
        runs: &BTreeMap<String, LocalTicketStatus>,
    ) -> Result<(), ReloadError> {
        for ticket in new
            .tickets
            .iter()
            .filter(|t| t.has_freeze_policy() != self.freeze_policy_tickets.contains(&t.name))
        {
            let name = &ticket.name;
            let conflicts_with_ledger =
                read_ledger_loss_policy(&self.shared, name).await.is_some_and(|(loss, held)| {
                    held && (loss == LossPolicy::Freeze) != ticket.has_freeze_policy()
                });
            let idle = |run: &LocalTicketStatus| {
                run.resources.iter().all(|r| r.state == ResourceState::Stopped)
            };
            let error = match runs.get(name).map(|run| (run.phase, idle(run))) {
                Some((RunPhase::Probing, false)) => {
                    ReloadError::LossPolicyChangedDuringProbe(name.clone())
                }
                None | Some((RunPhase::Stopped | RunPhase::Probing, _))
                    if !conflicts_with_ledger =>
                {
                    continue;
                }
                _ => ReloadError::LossPolicyChangedInUse(name.clone()),
            };
            return Err(error);
        }
        Ok(())
    }

    /// Retries the starts that were withheld from the runner, once their backoff has elapsed.
    pub(super) async fn retry_refused_starts(&mut self) {
        self.claim_snapshot = None;
        for (ticket, term) in self.refused_starts.clone() {
            let is_blocked = self.shared.state().ticket_failures.contains_key(&ticket);
            if !is_blocked && crate::runner::now() < self.lease_deadline {
                self.handle_holder_command(HolderCommand::Run { ticket, term }).await;
            }
        }
    }
}
