//! Reads the inputs of a decision from a member's registry.

use tierce_ticket::entry::FailoverMode;
use tierce_ticket::finding::{Cause, Finding};
use tierce_ticket::ids::{MemberName, Term};
use tierce_ticket::member::Member;
use tierce_ticket::registry::{Hold, Ownership, Registry, Ticket};
use tierce_ticket::report::Fault;
use tierce_ticket::time::ClockReadings;

use crate::decision::{HandoverCause, HandoverInputs, LastHandover, SiteFitness};

/// What the holder's agent adds to the registry for a decision.
#[derive(Clone, Debug, Default)]
pub struct HandoverContext {
    /// The site from which the ticket was moved here, until its service is known to work. The
    /// ticket may return there in any mode.
    pub moved_from: Option<MemberName>,
    pub last_handover: Option<LastHandover>,
    /// See [`HandoverInputs::stops_on_lease_expiry`].
    pub stops_on_lease_expiry: bool,
    /// See [`HandoverInputs::in_maintenance`].
    pub in_maintenance: bool,
    /// The sites that lack a part of the service. An empty start would count as a success there,
    /// and then no site would retry the service.
    pub sites_lacking_resources: Vec<MemberName>,
}

pub fn may_move_automatically(ticket: &Ticket) -> bool {
    ticket.policy.mode == FailoverMode::Auto && !matches!(ticket.hold, Some(Hold::Operator(_)))
}

pub fn has_failed_start(ticket: &Ticket, site: &MemberName) -> bool {
    ticket.start_report(site).is_some_and(|report| report.result.is_err())
}

/// Rates a standby by its published reports. A fault with a term stems from a time when the site
/// held the ticket: see [`crate::OutageTracker::unresolved_fault`].
fn site_fitness(registry: &Registry, ticket: &Ticket, site: &MemberName) -> SiteFitness {
    let fault = ticket.reported_fault(site);
    let starts_nothing = |finding: &Finding| {
        finding.cause == Cause::StandbyUnfit
            && finding.ticket.as_deref() == Some(ticket.name.as_str())
    };
    if fault.as_ref().is_some_and(|fault| fault.term().is_none())
        || registry.site_report(site).is_some_and(|r| r.findings.iter().any(starts_nothing))
    {
        SiteFitness::Unfit
    } else if has_failed_start(ticket, site) || fault.as_ref().is_some_and(Fault::cuts_off_clients)
    {
        SiteFitness::FailedBefore
    } else {
        SiteFitness::Fit
    }
}

/// Returns `None` if there is nothing to decide: `term` is over, a forced revoke is under way, or a
/// handover is under way. A failed stop is the exception to the last case: it is evaluated only
/// during a handover to another site.
pub fn collect_handover_inputs(
    member: &Member,
    now: ClockReadings,
    (ticket, term): (&Ticket, Term),
    cause: HandoverCause,
    context: &HandoverContext,
) -> Option<HandoverInputs> {
    let (registry, local_site) = (member.registry()?, &member.settings().name);
    let Ownership::Held { handover, forced_revoke: false, .. } = &ticket.ownership else {
        return None;
    };
    // Without a majority that can write, the move would begin only after the disks recover.
    let is_stall_excused = cause == HandoverCause::DiskStalled
        && (member.disk_stall(now).is_none() || !member.has_writable_majority(now));
    if ticket.last_term != term || is_stall_excused {
        return None;
    }
    let voting_sites = registry.voting_site_names();
    let mut sites: Vec<&MemberName> = Vec::new();
    match (handover, cause == HandoverCause::StopFailed) {
        (None, false) => {
            sites.extend(context.moved_from.iter().filter(|site| !has_failed_start(ticket, site)));
            if may_move_automatically(ticket) {
                sites.extend(ticket.ranked_sites(&voting_sites));
            }
            sites.retain(|site| !context.sites_lacking_resources.contains(site));
        }
        (Some(handover), true) => sites.push(handover.to.as_ref()?),
        _ => return None,
    }
    sites.retain(|s| *s != local_site && member.eligible_session_at(now, ticket.id, s).is_ok());
    // A move waits for a copy that lags, but a stuck or lost primary cannot send it the rest (O2).
    if matches!(cause, HandoverCause::StoreStuck | HandoverCause::FencingFailed)
        && ticket.data.is_some()
    {
        sites.retain(|site| ticket.takeover_loss_at_site(site, &voting_sites).is_ok());
    }
    let last = context.last_handover;
    // Only a forced revoke can end this kind of handover. So it must be recognized even if the
    // agent has restarted, or has missed the outcome of its request.
    let is_for_lost_node = handover.as_ref().is_some_and(|handover| {
        handover.note.starts_with(&HandoverCause::FencingFailed.note_prefix(local_site))
    });
    let rate = |site: &MemberName| (site.clone(), site_fitness(registry, ticket, site));
    Some(HandoverInputs {
        cause,
        candidates: sites.into_iter().map(rate).collect(),
        may_move_automatically: may_move_automatically(ticket),
        in_maintenance: context.in_maintenance,
        is_backing_off: last.is_some_and(|last| !last.remaining_backoff(now.holder).is_zero()),
        is_requested_by_this_site: is_for_lost_node
            || last.is_some_and(|last| last.ending_term == Some(term)),
        regrant_condition: ticket.policy.regrant,
        stops_on_lease_expiry: context.stops_on_lease_expiry,
    })
}
