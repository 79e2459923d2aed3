//! Logs the ledger's decisions, such as a change of holder.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use tierce_ticket::entry::Proof;
use tierce_ticket::ids::TicketId;
use tierce_ticket::registry::{Ownership, RegistryEvent};

use super::Agent;
use crate::history;
use crate::limits::MAX_LOGGED_EVENTS_PER_ENTRY;

/// A decision older than this is logged with its original time. A site that was offline learns of
/// decisions late, and they must not read like new failovers.
const MAX_RECENT_DECISION_AGE: SignedDuration = SignedDuration::from_secs(2);

impl Agent {
    /// `wall_ms` is the leader's Unix time of the decision.
    pub(super) async fn log_decision(&self, wall_ms: u64, events: &[RegistryEvent]) {
        let prefix = old_decision_prefix(wall_ms, Timestamp::now());
        let logged = &events[..events.len().min(MAX_LOGGED_EVENTS_PER_ENTRY)];
        let notes = self.read_handover_notes(logged).await;
        for event in logged {
            self.log_event(&prefix, event, &notes);
        }
        if let Some(count @ 1..) = events.len().checked_sub(MAX_LOGGED_EVENTS_PER_ENTRY) {
            tracing::info!(count, "{prefix}more events of this decision are in the history");
        }
    }

    fn log_event(&self, prefix: &str, event: &RegistryEvent, notes: &BTreeMap<TicketId, String>) {
        let name = |ticket: TicketId| self.shared.ticket_name(ticket);
        match event {
            RegistryEvent::Granted { ticket, site, term, proof, automatic, .. } => {
                let (ticket, reason) = (name(*ticket), describe_proof(*proof));
                tracing::info!(ticket, %site, %term, automatic, reason, "{prefix}ticket granted");
            }
            RegistryEvent::Released { ticket, site, term } => {
                tracing::info!(ticket = name(*ticket), %site, %term, "{prefix}ticket released");
            }
            RegistryEvent::HandoverStarted { ticket, from, to, .. } => {
                let reason = notes.get(ticket).map(String::as_str);
                let ticket = name(*ticket);
                if let Some(to) = to {
                    tracing::info!(ticket, %from, %to, reason, "{prefix}moving ticket");
                } else {
                    tracing::info!(ticket, %from, reason, "{prefix}revoking ticket");
                }
            }
            RegistryEvent::TicketLost { ticket, site, term, proof } => {
                let (ticket, reason) = (name(*ticket), describe_proof(*proof));
                tracing::warn!(ticket, %site, %term, reason, "{prefix}ticket lost");
            }
            RegistryEvent::SessionExpired { site, proof, lost_tickets: tickets, .. } => {
                tracing::warn!(%site, tickets_lost = tickets, %proof, "{prefix}site lease expired");
            }
            // These are routine, or are logged as alarms.
            RegistryEvent::SessionOpened { .. }
            | RegistryEvent::KeyAdded { .. }
            | RegistryEvent::KeyListChanged
            | RegistryEvent::KeyReplaced { .. }
            | RegistryEvent::Proposed { .. } => {}
            _ => {
                if let Some((ticket, text)) = history::describe_event(event, name) {
                    tracing::info!(ticket, "{prefix}{text}");
                }
            }
        }
    }

    /// Returns the note of each handover in `events` that is still in progress. The note says who
    /// requested the handover and why.
    ///
    /// The member is queried at most once, because lease updates wait while this call runs.
    async fn read_handover_notes(&self, events: &[RegistryEvent]) -> BTreeMap<TicketId, String> {
        let mut handovers = Vec::new();
        for event in events {
            if let RegistryEvent::HandoverStarted { ticket, term, .. } = event {
                handovers.push((*ticket, *term));
            }
        }
        if handovers.is_empty() {
            return BTreeMap::new();
        }
        let notes = self.shared.member.inspect(move |member, _| {
            let notes = handovers.into_iter().filter_map(|(ticket, old_term)| {
                match &member.registry()?.ticket(ticket)?.ownership {
                    Ownership::Held { term, handover: Some(handover), .. } if *term == old_term => {
                        Some((ticket, handover.note.clone()))
                    }
                    _ => None,
                }
            });
            notes.collect::<BTreeMap<_, _>>()
        });
        notes.await.unwrap_or_default()
    }
}

/// Returns a log prefix with the time of an old decision, or an empty string for a recent one. Old
/// decisions are still logged, because a wrong clock can make new ones look old.
fn old_decision_prefix(wall_ms: u64, now: Timestamp) -> String {
    match Timestamp::from_millisecond(wall_ms.cast_signed()) {
        Ok(time) if now.duration_since(time) > MAX_RECENT_DECISION_AGE => {
            format!("earlier, at {time:.0}: ")
        }
        _ => String::new(),
    }
}

fn describe_proof(proof: Proof) -> &'static str {
    match proof {
        Proof::New => "first grant",
        Proof::Released => "the previous holder released it",
        Proof::Lapsed => "the previous holder's lease expired",
        Proof::Fenced => "the previous holder was fenced",
        Proof::Operator => "an operator confirmed that the previous holder is down",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_old_decision_is_marked_with_its_time() {
        let now = Timestamp::from_second(60).unwrap();
        assert_eq!(old_decision_prefix(59_000, now), "");
        assert_eq!(old_decision_prefix(90_000, now), "");
        assert_eq!(old_decision_prefix(5_000, now), "earlier, at 1970-01-01T00:00:05Z: ");
    }
}
