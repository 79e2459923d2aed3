//! Maps ledger decisions to alert events. Users' scripts rely on the `change` strings.

use tierce_config::AlertKind::{Data, Fencing, Site, Ticket};
use tierce_hooks::Event;
use tierce_ticket::data::DataEvent;
use tierce_ticket::registry::RegistryEvent as Decision;

/// `ticket` and `text` come from the history row. Returns `None` for bookkeeping decisions.
pub(super) fn event_for_decision(
    decision: &Decision,
    ticket: Option<String>,
    text: &str,
) -> Option<Event> {
    let (kind, change, site, term) = match decision {
        Decision::Granted { site, term, .. } => {
            (Ticket, "granted", Some(site.as_str()), Some(term))
        }
        Decision::Released { site, term, .. } => {
            (Ticket, "released", Some(site.as_str()), Some(term))
        }
        Decision::TicketLost { site, term, .. } => {
            (Ticket, "taken-back", Some(site.as_str()), Some(term))
        }
        Decision::HandoverStarted { to: Some(to), .. } => {
            (Ticket, "moving", Some(to.as_str()), None)
        }
        Decision::HandoverStarted { from, .. } => (Ticket, "revoking", Some(from.as_str()), None),
        Decision::ForcedRevokeStarted { term, .. } => (Ticket, "revoking", None, Some(term)),
        Decision::HandoverCancelled { .. } => (Ticket, "cancelled", None, None),
        Decision::Proposed { to, .. } => (Ticket, "proposed", Some(to.as_str()), None),
        Decision::HoldChanged { .. } => (Ticket, "hold", None, None),
        Decision::TicketSet { .. } => (Ticket, "set", None, None),
        Decision::TicketRemoved { .. } => (Ticket, "removed", None, None),
        Decision::SessionOpened { site, .. } => (Site, "up", Some(site.as_str()), None),
        Decision::SessionClosed { site, .. } => (Site, "left", Some(site.as_str()), None),
        Decision::SessionExpired { site, .. } => (Site, "lost", Some(site.as_str()), None),
        Decision::SiteDeclared { site, .. } => (Site, "declared", Some(site.as_str()), None),
        Decision::MemberRemoved { name } => (Site, "removed", Some(name.as_str()), None),
        Decision::ConfigurationChanged { .. } => (Site, "reconfigured", None, None),
        Decision::Forged { .. } => (Site, "forged", None, None),
        Decision::ProofImproved { .. } => (Fencing, "proved", None, None),
        Decision::Data { event: what, .. } => match what {
            DataEvent::Promoted { fork, .. } => (Data, "promoted", Some(fork.copy.site()), None),
            DataEvent::Diverged { copy, .. } => (Data, "diverged", Some(copy.site()), None),
            DataEvent::Rejoined { copy, .. } => (Data, "rejoined", Some(copy.site()), None),
            DataEvent::LossAccepted { site, .. } => {
                (Data, "loss-accepted", Some(site.as_str()), None)
            }
            DataEvent::Configured { .. } => (Data, "set", None, None),
            DataEvent::Reported => return None,
        },
        Decision::KeyAdded { .. }
        | Decision::AttributeSet { .. }
        | Decision::RecordUpdated { .. }
        | Decision::StartCleared { .. }
        | Decision::Skipped { .. } => {
            return None;
        }
    };
    let subject = ticket.as_ref().map(|name| format!("{name}: ")).unwrap_or_default();
    let mut event = Event::new(kind.word(), change, &format!("{subject}{text}"));
    let (site, term) = (site.map(ToString::to_string), term.map(ToString::to_string));
    for (name, value) in [("ticket", ticket), ("site", site), ("term", term)] {
        if let Some(value) = value {
            event = event.with_field(name, value);
        }
    }
    Some(event)
}
