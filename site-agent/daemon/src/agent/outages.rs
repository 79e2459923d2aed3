//! Hands over a ticket whose service has started here but does not serve (G1).
//!
//! This module only collects the observations, and [`OutageTracker`] decides. The service keeps
//! running until the ledger has the handover.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tierce_cluster::observation::tickets::UnrecoverableReason;
use tierce_config::Config;
use tierce_handover::{HandoverCause, HandoverContext, OutageObservation, OutageTracker};
use tierce_ticket::finding::Cause;
use tierce_ticket::ids::{Term, TicketId};
use tierce_ticket::report::Fault;
use tokio::sync::Semaphore;

use super::alarms::record_failed_start;
use super::probes::ProbeTasks;
use super::start_failure::{add_site_reports, request_handover};
use crate::health::route_failure_reason;
use crate::limits::{
    MAX_LEDGER_COMMANDS_IN_FLIGHT, MAX_TICKETS_SHOWING_ELIGIBILITY, ROUTE_REJECTION_WINDOW,
};
use crate::outage_timing::{handler_delay, recovery_time};
use crate::routes::{describe_slow_announcement, has_unexported_route};
use crate::runner::{LocalTicketStatus, RunPhase};
use crate::shared::{AgentContext, PendingReachability};
use crate::view::AgentSnapshot;

/// What this site publishes because of probes and handovers. Both maps are keyed by ticket name.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct OutageReports {
    pub(super) probe_failures: BTreeMap<String, Fault>,
    /// See [`OutageTracker::unresolved_fault`].
    pub(super) unresolved_faults: BTreeMap<String, Fault>,
}

#[derive(Default)]
pub(super) struct OutageMonitor {
    config: Option<Arc<Config>>,
    probe_tasks: ProbeTasks,
    /// Only the trackers that are not idle.
    trackers: BTreeMap<TicketId, OutageTracker>,
}

struct TrackedTicket {
    id: TicketId,
    name: String,
    tracker: OutageTracker,
    observation: OutageObservation,
    reason: Option<String>,
}

impl OutageMonitor {
    /// Call it about once a second, while this site reaches a majority.
    pub(super) async fn poll(
        &mut self,
        shared: &Arc<AgentContext>,
        snapshot: &AgentSnapshot,
        mut redact: impl FnMut(&str) -> String,
    ) -> OutageReports {
        if !self.config.as_ref().is_some_and(|config| Arc::ptr_eq(config, &snapshot.config)) {
            self.probe_tasks.reconfigure(shared, self.config.insert(snapshot.config.clone()));
        }
        let mut reports = OutageReports::default();
        let mut pending = self.observe(shared, snapshot, &mut reports);
        for failure in reports.probe_failures.values_mut() {
            *failure = failure.redacted_for_ledger(&mut redact);
        }
        // Small batches keep the member's task free for renewals.
        while !pending.is_empty() {
            let batch =
                pending.split_off(pending.len().saturating_sub(MAX_TICKETS_SHOWING_ELIGIBILITY));
            let steps = shared.member.inspect(move |member, now| {
                let step = |mut tracked: TrackedTicket| {
                    let registry = member.registry()?;
                    let (ticket, observation) =
                        (registry.ticket(tracked.id)?, &mut tracked.observation);
                    add_site_reports(&mut observation.context, member, ticket);
                    let decision = tracked.tracker.step(member, now, ticket, observation);
                    Some((tracked, ticket.last_term, decision))
                };
                batch.into_iter().filter_map(step).collect::<Vec<_>>()
            });
            for (TrackedTicket { id, name, tracker, observation, reason }, term, decision) in
                steps.await.unwrap_or_default()
            {
                if let Some((cause, decision)) = decision {
                    static PERMITS: Semaphore = Semaphore::const_new(MAX_LEDGER_COMMANDS_IN_FLIGHT);
                    let (shared, reason) = (shared.clone(), reason.as_deref().map(&mut redact));
                    let was_moved_here = observation.context.moved_from.is_some();
                    tokio::spawn(async move {
                        let _permit = PERMITS.acquire().await;
                        let reason = reason.as_deref().unwrap_or("move-on-remote-probes is set");
                        // A standby cannot see this fault, so nothing else would remember it.
                        if cause == HandoverCause::RouteNotExported && was_moved_here {
                            record_failed_start(&shared, (id, term), reason).await;
                        }
                        request_handover(&shared, (id, term), cause, reason, decision).await;
                    });
                }
                reports.unresolved_faults.extend(tracker.unresolved_fault().map(|f| (name, f)));
                if !tracker.is_idle() {
                    self.trackers.insert(id, tracker);
                }
            }
        }
        reports
    }

    /// Returns the tickets whose trackers need a step, and adds the probes' failures to `reports`.
    fn observe(
        &mut self,
        shared: &AgentContext,
        snapshot: &AgentSnapshot,
        reports: &mut OutageReports,
    ) -> Vec<TrackedTicket> {
        let (local, mut trackers) = (&snapshot.local, std::mem::take(&mut self.trackers));
        let state = shared.state();
        let tracked_names: BTreeSet<_> =
            trackers.keys().filter_map(|id| state.ticket_names.get(id)).collect();
        let mut suspects = BTreeMap::new();
        for config in &snapshot.config.tickets {
            let (name, status) = (&config.name, local.runner.tickets.get(&config.name));
            let statuses = (0..config.probes.len())
                .filter_map(|index| state.probe_statuses.get(&(name.clone(), index)));
            let failures = statuses.filter_map(|status| status.failure.clone());
            let probe_failure = failures.min_by_key(|failure| failure.cause);
            let handler_failure = status.filter(|status| status.phase == RunPhase::Running);
            let handler_failure = handler_failure.and_then(|status| {
                Some(Fault::new(status.term, Cause::ProbeFailed, describe_failed_handler(status)?))
            });
            let failure = probe_failure.or(handler_failure);
            if failure.is_some()
                || local.ticket_faults.contains_key(name)
                || tracked_names.contains(name)
                || config.move_on_remote_probes == Some(true)
            {
                suspects.insert(name, (config, status));
            }
            reports.probe_failures.extend(failure.map(|failure| (name.clone(), failure)));
        }
        if suspects.is_empty() {
            return Vec::new();
        }
        let observe_ticket = |(id, name): (&TicketId, &String)| {
            let (config, status) = *suspects.get(name)?;
            let start = state.pending_reachability.get(id);
            let start = start.filter(|start| status.is_some_and(|s| s.term == start.term));
            let faults = (local.ticket_faults.get(name), reports.probe_failures.get(name));
            let is_new_start = start.is_some_and(|start| !start.is_inherited);
            let (outage, reason) = find_outage(status, faults, is_new_start).unzip();
            let (tracker, moves_on_remote_probes) =
                (trackers.remove(id), config.move_on_remote_probes == Some(true));
            let is_holder = status.is_some_and(LocalTicketStatus::is_active);
            if tracker.is_none() && !(is_holder && outage.is_some()) && !moves_on_remote_probes {
                return None;
            }
            let observation = OutageObservation {
                outage,
                delay: match outage {
                    Some((_, HandoverCause::HandlerFailed)) => handler_delay(config),
                    _ if start.zip(status).is_some_and(has_move_broken_route) => Duration::ZERO,
                    _ => config.handover_delay(),
                },
                recovery_time: recovery_time(config),
                is_start_unconfirmed: start.is_some(),
                moves_on_remote_probes,
                context: HandoverContext {
                    moved_from: start.and_then(|start| start.moved_from.clone()),
                    last_handover: state.last_handovers.get(id).copied(),
                    stops_on_lease_expiry: status.is_some_and(|s| s.stops_on_lease_expiry),
                    ..HandoverContext::default()
                },
            };
            let tracker = tracker.unwrap_or_default();
            Some(TrackedTicket { id: *id, name: name.clone(), tracker, observation, reason })
        };
        state.ticket_names.iter().filter_map(observe_ticket).collect()
    }
}

/// Leaves out the handler's output, because each change of the text would cost a ledger entry.
fn describe_failed_handler(status: &LocalTicketStatus) -> Option<String> {
    status.failed_handler.as_ref().map(|name| format!("the gate handler {name} fails"))
}

/// Waiting would not help then, and the previous holder's route was working. A lost session counts
/// only at first, because it may later be a router's restart, whose end the sites see at different
/// times.
fn has_move_broken_route((start, status): (&PendingReachability, &LocalTicketStatus)) -> bool {
    start.moved_from.is_some()
        && has_broken_route(status)
        && (has_unexported_route(&status.routes)
            || start.started_at.elapsed() < 2 * ROUTE_REJECTION_WINDOW)
}

/// Leaves out a route that is known to be slow, because it may still arrive.
pub(super) fn has_broken_route(status: &LocalTicketStatus) -> bool {
    status.routes.iter().any(|route| {
        route_failure_reason(route).is_some() && describe_slow_announcement(route).is_none()
    })
}

/// Returns why this site cannot serve, with the details for the operator.
fn find_outage(
    status: Option<&LocalTicketStatus>,
    (fault, probe_failure): (Option<&Fault>, Option<&Fault>),
    is_new_start: bool,
) -> Option<((Term, HandoverCause), String)> {
    let status = status?;
    let cause = match (status.unrecoverable_reason, fault.map(|fault| fault.cause)) {
        (Some(UnrecoverableReason::NoUsableNode), _) => Some(HandoverCause::NoUsableNode),
        (Some(UnrecoverableReason::FencingFailed), _) => Some(HandoverCause::FencingFailed),
        (_, Some(Cause::Unreachable)) if has_unexported_route(&status.routes) => {
            Some(HandoverCause::RouteNotExported)
        }
        (_, Some(Cause::Unreachable)) => Some(HandoverCause::Unreachable),
        (_, Some(Cause::StandbyUnfit)) if !status.is_active() => Some(HandoverCause::Unreachable),
        // Once the name points here, a move would only need another update.
        (_, Some(Cause::NameNotWritten)) if is_new_start => Some(HandoverCause::Unreachable),
        // A resource is being restarted, or an operator has stopped it.
        (_, Some(Cause::NotRunning | Cause::Starting)) => return None,
        _ => None,
    };
    let reason = |fault: &Fault| fault.reason.clone();
    let probe_failure =
        probe_failure.filter(|f| f.cuts_off_clients() && f.term() == Some(status.term));
    let (cause, reason) = cause
        .map(|cause| (cause, fault.map_or_default(reason)))
        .or_else(|| Some((HandoverCause::HolderProbeFailed, reason(probe_failure?))))
        .or_else(|| Some((HandoverCause::HandlerFailed, describe_failed_handler(status)?)))?;
    Some(((status.term, cause), reason))
}
