//! Times the outage of a service that has started, and decides when its ticket moves (G1).

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_ticket::finding::Cause;
use tierce_ticket::ids::{MemberName, Term};
use tierce_ticket::member::Member;
use tierce_ticket::registry::{Ownership, Registry, Ticket};
use tierce_ticket::report::Fault;
use tierce_ticket::time::{ClockReadings, HolderTime};

use crate::candidates::{HandoverContext, collect_handover_inputs};
use crate::decision::{HandoverCause, HandoverDecision, SiteFitness, decide_handover};
use crate::limits::{HANDOVER_RETRY_INTERVAL, MAX_OBSERVATION_GAP};

/// One site's knowledge of one ticket at one moment.
#[derive(Clone, Debug, Default)]
pub struct OutageObservation {
    /// Why this site cannot serve under this term. At a standby, it is what would keep the site
    /// from serving.
    pub outage: Option<(Term, HandoverCause)>,
    /// How long the outage must last before the ticket moves.
    pub delay: Duration,
    /// How long a new holder must go without a fault before the move counts as having helped. It
    /// must cover the time that the probes need to find a fault.
    pub recovery_time: Duration,
    /// Clients have not been able to reach the service since its start.
    pub is_start_unconfirmed: bool,
    /// The operator has asked for a move if the probes of all other sites fail (G3).
    pub moves_on_remote_probes: bool,
    pub context: HandoverContext,
}

/// The reason for a handover that this site has asked for, as long as it may still apply here.
#[derive(Clone, Copy, Debug)]
struct UnresolvedOutage {
    term: Term,
    cause: HandoverCause,
    has_ticket_left: bool,
    /// Since when the next holder has had no fault.
    recovered_since: Option<HolderTime>,
}

/// Follows one ticket at one site. Step it about once a second, while it is not idle or the site
/// observes an outage.
///
/// The delay counts only while another site is continuously fit. When a shared fault begins or
/// ends, the sites notice that at different times, and such a gap must not move the ticket.
#[derive(Clone, Debug, Default)]
pub struct OutageTracker {
    term: Term,
    observed_at: HolderTime,
    /// Since when each site has had its fitness, within the current outage.
    candidates: BTreeMap<MemberName, (SiteFitness, HolderTime)>,
    decided_at: Option<HolderTime>,
    unresolved: Option<UnresolvedOutage>,
}

impl OutageTracker {
    /// Returns the handover to ask for, which is never `Stay`.
    pub fn step(
        &mut self,
        member: &Member,
        now: ClockReadings,
        ticket: &Ticket,
        observation: &OutageObservation,
    ) -> Option<(HandoverCause, HandoverDecision)> {
        let (registry, local_site) = (member.registry()?, &member.settings().name);
        let term = ticket.last_term;
        let gap = now.holder.since(std::mem::replace(&mut self.observed_at, now.holder));
        let mut candidates = std::mem::take(&mut self.candidates);
        if std::mem::replace(&mut self.term, term) != term || gap > MAX_OBSERVATION_GAP {
            candidates.clear();
        }
        let handover = match &ticket.ownership {
            Ownership::Held { site, handover, .. } if site == local_site => handover,
            _ => {
                self.watch_recovery(registry, now.holder, ticket, observation);
                return None;
            }
        };
        let local_cause = observation.outage.filter(|(t, _)| *t == term).map(|(_, cause)| cause);
        let may_decide = self.decided_at.is_none_or(|t| now.holder >= t + HANDOVER_RETRY_INTERVAL);
        let collect = |cause| {
            collect_handover_inputs(member, now, (ticket, term), cause, &observation.context)
        };
        if handover.is_some() {
            // A lost node never confirms its stop, so the stop's timeout need not run out.
            let cause = local_cause.filter(|c| *c == HandoverCause::FencingFailed && may_decide)?;
            return self.record_decision(
                now,
                cause,
                decide_handover(&collect(HandoverCause::StopFailed)?),
            );
        }
        self.unresolved.take_if(|outage| may_decide || outage.term != term);
        let cause = local_cause.or_else(|| {
            (observation.moves_on_remote_probes && all_standbys_fail(registry, ticket, local_site))
                .then_some(HandoverCause::RemoteProbesFailed)
        })?;
        let mut inputs = collect(cause)?;
        for (site, fitness) in &inputs.candidates {
            let unchanged = candidates.get(site).filter(|(previous, _)| previous == fitness);
            self.candidates.insert(site.clone(), *unchanged.unwrap_or(&(*fitness, now.holder)));
        }
        let is_steady = |site| now.holder >= self.candidates[&site].1 + observation.delay;
        inputs.candidates.retain(|(site, _)| may_decide && is_steady(site.clone()));
        // A move that has broken the service is undone without a backoff. The unresolved outage
        // then keeps the ticket from coming back.
        inputs.is_backing_off &= !observation.is_start_unconfirmed;
        let decision = self.record_decision(now, cause, decide_handover(&inputs))?;
        // A standby checks its own interfaces and routers, so it reports the end of their fault.
        if cause != HandoverCause::Unreachable || observation.is_start_unconfirmed {
            self.unresolved = Some(UnresolvedOutage {
                term,
                cause,
                has_ticket_left: false,
                recovered_since: None,
            });
        }
        Some(decision)
    }

    /// Returns the fault that a standby publishes unless it has another one.
    ///
    /// A site cannot test a service that it does not run. So after it has handed a ticket over, it
    /// counts as having failed until the service has recovered elsewhere. A fault that all sites
    /// share therefore moves the ticket to each site at most once.
    pub fn unresolved_fault(&self) -> Option<Fault> {
        let outage = self.unresolved.filter(|outage| outage.has_ticket_left)?;
        let reason = "it could not serve, and the service has not recovered elsewhere yet";
        Some(Fault::new(outage.term, Cause::Unreachable, reason.to_owned()))
    }

    /// An idle tracker equals a new one, so the caller may drop it.
    pub fn is_idle(&self) -> bool {
        self.candidates.is_empty()
            && self.unresolved.is_none()
            && self.decided_at.is_none_or(|at| self.observed_at >= at + HANDOVER_RETRY_INTERVAL)
    }

    fn record_decision(
        &mut self,
        now: ClockReadings,
        cause: HandoverCause,
        decision: HandoverDecision,
    ) -> Option<(HandoverCause, HandoverDecision)> {
        (decision != HandoverDecision::Stay).then(|| {
            self.decided_at = Some(now.holder);
            (cause, decision)
        })
    }

    fn watch_recovery(
        &mut self,
        registry: &Registry,
        now: HolderTime,
        ticket: &Ticket,
        observation: &OutageObservation,
    ) {
        let Some(outage) = &mut self.unresolved else { return };
        outage.has_ticket_left = true;
        // A failure that would move no ticket must not keep this site out for ever. A failed
        // handler is published like a doubtful probe.
        let is_handler_in_doubt = outage.cause == HandoverCause::HandlerFailed;
        let counts = |failure: &Fault| failure.cuts_off_clients() || is_handler_in_doubt;
        let is_served = ticket.holder().is_some_and(|grant| {
            ticket.reported_fault(grant.site).is_none_or(|fault| fault.cause == Cause::PathLost)
                && !ticket.reported_probe_failure(grant.site).is_some_and(counts)
                && !(observation.moves_on_remote_probes
                    && all_standbys_fail(registry, ticket, grant.site))
        });
        outage.recovered_since = is_served.then(|| outage.recovered_since.unwrap_or(now));
        let has_recovered =
            outage.recovered_since.is_some_and(|at| now >= at + observation.recovery_time);
        // If the fault shows at the standby too, the standby's reports will also show its end.
        let shows_at_standby = observation.outage.is_some()
            && self.decided_at.is_some_and(|at| now >= at + observation.delay);
        if has_recovered || shows_at_standby {
            self.unresolved = None;
        }
    }
}

/// Returns true if each other site with a session reports a failed probe, and there is such a site.
fn all_standbys_fail(registry: &Registry, ticket: &Ticket, holder: &MemberName) -> bool {
    let sites = registry.open_sessions().map(|(_, session)| &session.site);
    let mut standbys = sites.filter(|site| *site != holder).peekable();
    standbys.peek().is_some()
        && standbys
            .all(|site| ticket.reported_probe_failure(site).is_some_and(Fault::cuts_off_clients))
}
