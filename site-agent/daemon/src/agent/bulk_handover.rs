//! Hands over several tickets for a cause that affects the whole site.

use tierce_handover::HandoverCause;
use tierce_handover::limits::HANDOVER_RETRY_INTERVAL;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Agent;
use super::start_failure::try_hand_over;
use crate::limits::MAX_LEDGER_COMMANDS_IN_FLIGHT;

impl Agent {
    /// Selects the tickets by name. Acts at most once per `HANDOVER_RETRY_INTERVAL`.
    pub(super) fn hand_over_held_tickets(
        &mut self,
        cause: HandoverCause,
        reason: String,
        is_selected: impl Fn(&str) -> bool + Send + 'static,
    ) {
        if self.bulk_handovers.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let shared = self.shared.clone();
        self.bulk_handovers = Some(tokio::spawn(async move {
            let held = shared.member.inspect(|member, _| {
                let grants = member.registry()?.tickets().filter_map(|ticket| {
                    let grant = ticket.holder()?;
                    (*grant.site == member.settings().name).then_some((ticket.id, grant.term))
                });
                Some(grants.collect::<Vec<_>>())
            });
            let mut held = held.await.flatten().unwrap_or_default();
            held.retain(|(ticket, _)| is_selected(&shared.ticket_name(*ticket)));
            for batch in held.chunks(MAX_LEDGER_COMMANDS_IN_FLIGHT) {
                let mut handovers = JoinSet::new();
                for &(ticket, term) in batch {
                    handovers.spawn(try_hand_over(
                        shared.clone(),
                        ticket,
                        term,
                        cause,
                        reason.clone(),
                        None,
                    ));
                }
                handovers.join_all().await;
            }
            sleep(HANDOVER_RETRY_INTERVAL).await;
        }));
    }
}
