//! Keeps this site's faults in the ledger up to date (see [`crate::health`]).
//!
//! Each iteration compares the local state with the ledger and writes the difference, so a lost
//! write, a restart or a new leader needs no special handling.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use tierce_gate::vip::VipManager;
use tierce_sys::task::spawn_blocking;
use tierce_ticket::command::{Command, CommandOutcome, RefusalCode};
use tierce_ticket::ids::{LogIndex, MemberName, TicketId};
use tierce_ticket::registry::{Registry, Ticket};
use tierce_ticket::report::{
    Fault, SambaReport, SiteReport, SiteUpdate, StartReport, TicketUpdate,
};
use tierce_trace::Redactor;
use tokio::time::{sleep, timeout};

use super::outages::{OutageMonitor, OutageReports, has_broken_route};
use crate::address_claims::{address_owners, find_rival_claims};
use crate::capabilities;
use crate::data::COPY_UNFIT_PREFIX;
use crate::endpoint_report::{EndpointReports, find_missing_endpoints, find_site_specific_names};
use crate::health::{self};
use crate::limits::{
    EXPORT_CONFIRMATION_TIMEOUT, HOUSEKEEPING_INTERVAL, MAX_LEDGER_COMMANDS_IN_FLIGHT,
    MIN_HEALTH_PUBLISH_INTERVAL, ROUTE_REJECTION_WINDOW, UNCONFIRMED_START_DELAYS,
};
use crate::report::{cached_redactor, redact_fault};
use crate::routes::has_pending_export;
use crate::runner::{LocalTicketStatus, RunPhase};
use crate::samba;
use crate::shared::AgentContext;
use crate::snapshot::MemberSnapshot;
use crate::view::AgentSnapshot;

/// The reports that the ledger should have from this site. The maps are keyed by ticket name.
#[derive(Clone, Debug, PartialEq)]
struct HealthReports {
    faults: BTreeMap<String, Fault>,
    probe_failures: BTreeMap<String, Fault>,
    samba: BTreeMap<String, SambaReport>,
    site: SiteReport,
    endpoints: EndpointReports,
}

/// Writes changes of this site's health to the ledger, until the member has ended.
pub(super) async fn publish_health(shared: Arc<AgentContext>) {
    let mut config = shared.config();
    let mut redactor = cached_redactor(&config);
    let mut reader = samba::DigestReader::default();
    let mut outages = OutageMonitor::default();
    let mut comparer = crate::comparison::SiteComparer::default();
    // The log index and the reports at which the ledger was last found up to date. The comparison
    // is skipped until one of them changes.
    let mut last_synced: Option<(LogIndex, HealthReports)> = None;
    loop {
        sleep(MIN_HEALTH_PUBLISH_INTERVAL).await;
        let _ = timeout(HOUSEKEEPING_INTERVAL, shared.health_changed.notified()).await;
        let read = shared.member.inspect(|member, now| {
            (
                MemberSnapshot::capture_without_tickets(member, now),
                member.registry().map(Registry::last_applied),
            )
        });
        let Some((facts, applied)) = read.await else { return };
        let Some(applied) = applied.filter(|_| facts.is_quorate()) else { continue };
        publish_lapses(&shared).await;
        super::addresses::confirm_withdrawals(&shared).await;
        let observed_at = Instant::now();
        let context = AgentSnapshot::capture_with_member_state(&shared, facts).await;
        mark_services_reachable(&shared, &context, observed_at);
        clear_recovered_start_failures(&shared, &context);
        if !Arc::ptr_eq(&config, &context.config) {
            (config, redactor) = (context.config.clone(), cached_redactor(&context.config));
        }
        shared.state().cluster_object_names.clone_from(&context.local.runner.cluster_object_names);
        let samba = reader.poll_reports(&context.local.runner.samba_servers, &config.data).await;
        comparer.poll(&shared, &config, &context.local.runner.cluster_resources).await;
        let mut outage_redactor = None;
        let redact = |text: &str| {
            let redactor =
                outage_redactor.get_or_insert_with(|| redactor_for_site(&redactor, &context));
            redact_fault(redactor, text)
        };
        let outage_reports = outages.poll(&shared, &context, redact).await;
        let now =
            (applied, build_health_reports(&shared, &context, &redactor, samba, outage_reports));
        if last_synced.as_ref() == Some(&now) {
            continue;
        }
        let reports = now.1.clone();
        let (start_reports, are_all_starts_confirmed) = confirmed_start_reports(&shared);
        let read = shared.member.inspect(move |member, _| {
            let start_report = |id| start_reports.get(&id).cloned();
            Some(commands_to_publish_health(
                member.registry()?,
                &member.settings().name,
                &reports,
                start_report,
            ))
        });
        let Some(Some(changes)) = read.await else { continue };
        last_synced = (changes.is_empty() && are_all_starts_confirmed).then_some(now);
        for command in changes {
            let outcome = shared.member.execute_command(command).await;
            if !matches!(outcome, CommandOutcome::Done { .. }) {
                tracing::debug!(?outcome, "the health of this site was not published");
            }
        }
    }
}

/// Keeps a lapse queued until the ledger has it, or no longer has its ticket.
async fn publish_lapses(shared: &AgentContext) {
    let lapses = shared.state().unpublished_lapses.clone();
    for (name, lapse) in lapses {
        let update = TicketUpdate::Lapse(lapse);
        let command = Command::from_ticket_update(&name, &shared.member_name, update);
        match shared.member.execute_command(command).await {
            CommandOutcome::Done { .. } => {}
            CommandOutcome::Refused(refusal) if refusal.code == RefusalCode::NotFound => {}
            _ => return,
        }
        shared.state().unpublished_lapses.pop_front();
    }
}

/// Removes from `pending_reachability` each service that started before `observed_at` and that
/// clients can reach, or whose start is long past.
fn mark_services_reachable(shared: &AgentContext, context: &AgentSnapshot, observed_at: Instant) {
    let state = &mut *shared.state();
    state.pending_reachability.retain(|id, start| {
        let is_unreachable = |name: &String| {
            let is_recent = |ticket: &tierce_config::TicketConfig| {
                start.started_at.elapsed() < ticket.handover_delay() * UNCONFIRMED_START_DELAYS
            };
            let has_unconfirmed_route = |status: &LocalTicketStatus| {
                let age = observed_at.saturating_duration_since(start.started_at);
                age < ROUTE_REJECTION_WINDOW
                    && start.moved_from.is_some()
                    && !status.routes.is_empty()
                    || age < EXPORT_CONFIRMATION_TIMEOUT
                        && (has_pending_export(&status.routes) || has_broken_route(status))
            };
            context.local.ticket_faults.get(name).is_some_and(Fault::cuts_off_clients)
                && context.config.ticket(name).is_some_and(is_recent)
                || context.local.runner.tickets.get(name).is_some_and(has_unconfirmed_route)
        };
        observed_at < start.started_at || state.ticket_names.get(id).is_some_and(is_unreachable)
    });
}

/// A start that has failed only for its route counts as a success if the ticket has stayed, and
/// clients reach the service by now.
fn clear_recovered_start_failures(shared: &AgentContext, context: &AgentSnapshot) {
    let state = &mut *shared.state();
    for (id, report) in state.start_reports.iter_mut().filter(|(_, r)| r.result.is_err()) {
        if let Some(name) = state.ticket_names.get(id)
            && let Some(status) = context.local.runner.tickets.get(name)
            && (status.phase, status.term) == (RunPhase::Running, report.term)
            && !state.ticket_failures.contains_key(id)
            && !context.local.ticket_faults.get(name).is_some_and(Fault::cuts_off_clients)
            && let Some(duration) =
                state.start_stop_stats.get(id).and_then(|s| s.last_start_duration)
        {
            report.result = Ok(duration);
        }
    }
}

/// Returns the reports of the starts that have failed or are known to serve clients, and whether
/// that is all of them.
fn confirmed_start_reports(shared: &AgentContext) -> (BTreeMap<TicketId, StartReport>, bool) {
    let state = shared.state();
    let mut reports = state.start_reports.clone();
    reports.retain(|id, r| r.result.is_err() || !state.pending_reachability.contains_key(id));
    let is_complete = reports.len() == state.start_reports.len();
    (reports, is_complete)
}

fn redactor_for_site(base_redactor: &Redactor, context: &AgentSnapshot) -> Redactor {
    let mut redactor = base_redactor.clone();
    context.local.runner.cluster_object_names.iter().for_each(|name| redactor.allow_name(name));
    redactor
}

fn build_health_reports(
    shared: &AgentContext,
    context: &AgentSnapshot,
    base_redactor: &Redactor,
    samba: BTreeMap<String, SambaReport>,
    OutageReports { probe_failures, unresolved_faults }: OutageReports,
) -> HealthReports {
    // Clone lazily: the redactor is large with many tickets, and a healthy site does not need it.
    let mut redactor = LazyCell::new(|| redactor_for_site(base_redactor, context));
    let mut redact = |text: &str| redact_fault(&mut redactor, text);
    let faults = context.local.ticket_faults.iter();
    let faults = faults.map(|(name, f)| (name.clone(), f.redacted_for_ledger(&mut redact)));
    // The later entry wins, so a current fault replaces an unresolved one.
    let faults = unresolved_faults.into_iter().chain(faults).collect();
    let findings =
        context.local_site_findings().iter().map(|f| f.redacted_for_ledger(&mut redact)).collect();
    let runner = &context.local.runner;
    let is_clustered = shared.runner.backend().is_clustered();
    let site = capabilities::build_site_report(
        &context.config,
        is_clustered,
        &runner.tickets,
        &runner.tickets_without_dependents,
        &runner.tickets_with_unmanaged_resources,
        findings,
    );
    // A reload ends its reservations after it has set the file, so the file must be read last.
    let overrides = shared.state().claim_overrides.clone();
    let endpoints = EndpointReports::new(&shared.config(), &overrides, is_clustered);
    HealthReports { faults, probe_failures, samba, site, endpoints }
}

/// Returns true if the site's last start has failed only for the state of its copy, and that copy
/// could now take over from the primary of a later term.
fn has_copy_recovered(registry: &Registry, ticket: &Ticket, site: &MemberName) -> bool {
    let (Some(StartReport { term, result: Err(failure) }), Some(data)) =
        (ticket.start_report(site), &ticket.data)
    else {
        return false;
    };
    failure.to_string().contains(COPY_UNFIT_PREFIX)
        && ticket.holder().is_some_and(|grant| grant.site != site && grant.term > term)
        && !data.primary_demoted
        && data.copies.get(site.as_str()).is_some_and(|copy| copy.report.streaming)
        && ticket.takeover_loss_at_site(site, &registry.voting_site_names()).is_ok()
}

fn commands_to_publish_health(
    registry: &Registry,
    local_site: &MemberName,
    reports: &HealthReports,
    start_report: impl Fn(TicketId) -> Option<StartReport>,
) -> Vec<Command> {
    // Endpoints and faults have separate quotas, so that neither can starve the other.
    let mut changes = reports.endpoints.pending_commands(registry, local_site);
    let max_changes = changes.len() + MAX_LEDGER_COMMANDS_IN_FLIGHT;
    for ticket in registry.tickets() {
        let mut update =
            |update| changes.push(Command::from_ticket_update(&ticket.name, local_site, update));
        let (record, name) = (ticket.records.get(local_site), ticket.name.as_str());
        let (fault, samba) = (reports.faults.get(name), reports.samba.get(name));
        if record.and_then(|record| record.fault.as_ref()) != fault {
            update(TicketUpdate::Fault(fault.cloned()));
        }
        let probe_failure = reports.probe_failures.get(name);
        if record.and_then(|record| record.probe_failure.as_ref()) != probe_failure {
            update(TicketUpdate::ProbeFailure(probe_failure.cloned()));
        }
        if record.and_then(|record| record.samba.as_ref()) != samba {
            update(TicketUpdate::Samba(samba.cloned()));
        }
        // A successful start replaces the record of a failed one.
        if ticket.start_report(local_site).is_some_and(|start| start.result.is_err())
            && let Some(start) = start_report(ticket.id).filter(|start| start.result.is_ok())
        {
            update(TicketUpdate::Start(Some(start)));
        } else if has_copy_recovered(registry, ticket, local_site) {
            update(TicketUpdate::Start(None));
        }
        if changes.len() >= max_changes {
            break;
        }
    }
    // The site report comes last, because a grant treats a site's first report as proof that all
    // its faults are published. A fault can be published only once its ticket exists in the ledger.
    // The first report therefore waits while a service may be running here whose ticket the ledger
    // does not have yet.
    let awaits_ticket = |(name, fault): (&String, &Fault)| {
        health::may_run_without_ticket(fault)
            && !registry.tickets().any(|ticket| ticket.name.as_str() == name.as_str())
    };
    let is_due = match registry.site_report(local_site) {
        Some(report) => *report != reports.site,
        None => !reports.faults.iter().any(awaits_ticket),
    };
    if is_due {
        let update = Box::new(SiteUpdate::Report(reports.site.clone()));
        changes.push(Command::RecordSite { site: local_site.clone(), update });
    }
    changes
}

/// Checks the free disk space and each ticket's prerequisites once a second.
pub(super) async fn monitor_prerequisites(shared: Arc<AgentContext>) {
    let mut links = None;
    let (mut gaps_read_at, mut gaps) = (None, Vec::new());
    loop {
        let mut conflicts = super::shared_services::find_blocked_tickets(&shared).await;
        for name in shared.config().tickets_with_freeze_policy() {
            conflicts.extend(
                super::freeze::loss_policy_conflict(&shared, &name)
                    .await
                    .map(|reason| (name, reason)),
            );
        }
        let owners = address_owners(&shared.config().tickets);
        if !owners.is_empty() {
            let rivals = shared.member.inspect(move |member, _| {
                Some(find_rival_claims(member.registry()?, &member.settings().name, &owners))
            });
            let rivals = rivals.await.flatten().unwrap_or_default();
            conflicts.extend(rivals.into_iter().map(|(name, rival)| (name, rival.to_string())));
        }
        // This visits each ticket on the lease's thread, so it runs only after a change.
        let search = shared.member.inspect(move |member, _| {
            let registry = member.registry().filter(|r| Some(r.last_applied()) != gaps_read_at)?;
            let gaps = find_missing_endpoints(registry, &member.settings().name);
            let site_specific = find_site_specific_names(registry, &member.settings().name);
            Some((registry.last_applied(), gaps, site_specific))
        });
        if let Some(Some((applied, found_gaps, site_specific))) = search.await {
            (gaps_read_at, gaps) = (Some(applied), found_gaps);
            shared.runner.set_tickets_with_site_specific_names(site_specific);
        }
        let (agent, gaps) = (shared.clone(), gaps.clone());
        let check = spawn_blocking(move || {
            let config = agent.config();
            let has_addresses = config.tickets.iter().any(|ticket| !ticket.addresses.is_empty());
            let mut links = links.or_else(|| has_addresses.then(VipManager::open)?.ok());
            let mut missing =
                health::find_missing_prerequisites(&config, &config.tickets, links.as_mut());
            for (name, reason) in conflicts {
                missing.entry(name).or_default().ledger_conflict = Some(reason);
            }
            for (name, finding) in gaps {
                missing.entry(name).or_default().missing_endpoint = Some(finding);
            }
            let disk_full = tierce_store::check_free_space(&config.data).is_err();
            let mut state = agent.state();
            (state.missing_prerequisites, state.is_disk_full) = (missing, disk_full);
            links
        });
        links = check.await.unwrap_or_default();
        sleep(HOUSEKEEPING_INTERVAL).await;
    }
}
