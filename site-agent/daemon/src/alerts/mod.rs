//! Sends events to the configured alert hooks. docs/how-to/alerts.md lists the events.
//!
//! `ledger` converts decisions to events. `changes` detects the events that have no ledger entry,
//! by comparing successive polls of the cluster. Neither does any I/O.

mod changes;
mod ledger;

use std::sync::Arc;
use std::time::Instant;

use tierce_config::{AlertConfig, AlertKind};
use tierce_hooks::{Event, MAX_QUEUED_EVENTS};
use tierce_remedy::Tierce;
use tierce_ticket::ids::LogIndex;
use tierce_ticket::registry::{Registry, RegistryEvent, Ticket};
use tokio::time::sleep;

use crate::format::format_utc;
use crate::history;
use crate::limits::{
    HOUSEKEEPING_INTERVAL, MAX_ALERT_BACKLOG_AGE, MAX_ALERT_POLL_INTERVAL, MAX_REPORTED_FINDINGS,
};
use crate::report::cached_redactor;
use crate::shared::AgentContext;
use crate::snapshot::EligibilityScope;
use crate::view::AgentSnapshot;
use changes::ChangeDetector;

pub(crate) fn configure_hooks(shared: &AgentContext) {
    shared.alert_hooks.replace_hooks(shared.config().alerts.iter().map(AlertConfig::to_hook));
}

/// Queues the event for each hook that subscribes to its kind. Test events go to all hooks.
fn send_event(shared: &AgentContext, event: Event) {
    let (config, kind) = (shared.config(), event.field("kind").parse().ok());
    let event = event.with_field("cluster", &config.tenant).with_field("from", &config.site);
    let variables = Arc::new(event.to_env_vars());
    for alert in
        config.alerts.iter().filter(|alert| kind.is_none_or(|kind| alert.is_subscribed_to(kind)))
    {
        shared.alert_hooks.enqueue_event(&alert.name, variables.clone());
    }
}

/// Use this for events whose text may contain the output of a resource agent or a fence device.
fn send_redacted(shared: &AgentContext, events: Vec<Event>) {
    if events.is_empty() || shared.config().alerts.is_empty() {
        return;
    }
    let mut redactor = cached_redactor(&shared.config());
    let state = shared.state();
    state
        .cluster_object_names
        .iter()
        .chain(state.ticket_names.values())
        .for_each(|name| redactor.allow_name(name));
    drop(state);
    for event in events {
        let text = redactor.redact_text(event.field("text"));
        send_event(shared, event.with_field("text", text));
    }
}

pub(crate) fn send_test_event(shared: &AgentContext) {
    send_event(shared, Event::new("test", "test", "test alert sent by an operator"));
}

pub(crate) fn send_fencing_failure_alert(shared: &AgentContext, site: &str, reason: &str) {
    let text = format!("{site} may still run: {reason}");
    let event = Event::new(AlertKind::Fencing.word(), "failed", &text).with_field("site", site);
    send_redacted(shared, vec![event]);
}

pub(crate) fn send_ledger_entry_alerts(
    shared: &AgentContext,
    index: LogIndex,
    wall_ms: u64,
    decisions: &[RegistryEvent],
) {
    // An agent that catches up with the ledger must not alert on old entries. The filter applies
    // only shortly after startup, so that a wrong wall clock cannot suppress alerts for ever.
    let is_old =
        shared.active_since.elapsed() < MAX_ALERT_BACKLOG_AGE && wall_ms < backlog_cutoff_ms();
    if is_old || shared.config().alerts.is_empty() {
        return;
    }
    // One entry can move all tickets. Alert on at most half as many decisions as a hook's queue
    // holds, which limits the work in the main loop and leaves room in the queue for other events.
    let (reported, rest) = decisions.split_at(decisions.len().min(MAX_QUEUED_EVENTS / 2));
    for (n, decision) in reported.iter().enumerate() {
        let description = history::describe_event(decision, |id| shared.ticket_name(id));
        if let Some(event) = description
            .and_then(|(ticket, text)| ledger::event_for_decision(decision, ticket, &text))
        {
            send_event(
                shared,
                event
                    .with_field("id", format!("{}.{n}", index.0))
                    .with_field("time", format_utc(wall_ms)),
            );
        }
    }
    if !rest.is_empty() {
        let text = format!("{} further changes have no alert; see {}", rest.len(), Tierce::Tickets);
        send_event(shared, Event::new(AlertKind::Ticket.word(), "more", &text));
    }
}

fn backlog_cutoff_ms() -> u64 {
    tierce_member::now().wall_ms.saturating_sub(MAX_ALERT_BACKLOG_AGE.as_millis() as u64)
}

/// Polls the findings, data copies and node fencings, and sends an alert for each change. Skips the
/// polls while no hooks are configured, and ends when the member has shut down.
pub(crate) async fn poll_and_alert_on_changes(shared: Arc<AgentContext>) {
    let (mut detector, mut interval) = (ChangeDetector::default(), HOUSEKEEPING_INTERVAL);
    loop {
        sleep(interval).await;
        if shared.config().alerts.is_empty() {
            detector = ChangeDetector::default();
            continue;
        }
        let started_at = Instant::now();
        let Some(context) = AgentSnapshot::capture(&shared, EligibilityScope::All).await else {
            return;
        };
        let tickets: Vec<&Ticket> =
            context.member_state.registry.iter().flat_map(Registry::tickets).collect();
        let mut events = detector
            .detect_finding_changes(context.findings(&tickets), context.member_state.is_quorate());
        if events.len() > MAX_REPORTED_FINDINGS {
            let omitted = events.split_off(MAX_REPORTED_FINDINGS).len();
            let text = format!("{omitted} further changes have no alert; see {}", Tierce::Status);
            events.push(Event::new(AlertKind::Status.word(), "more", &text));
        }
        if context.member_state.is_quorate() {
            let copies = tickets.iter().map(|t| (t.name.as_str(), context.copy_views(t)));
            events.extend(detector.detect_copy_state_changes(copies));
        }
        // A poll is expensive with thousands of tickets, so the interval grows with its duration.
        interval =
            (started_at.elapsed() * 20).clamp(HOUSEKEEPING_INTERVAL, MAX_ALERT_POLL_INTERVAL);
        if let Some(fencings) = shared.runner.backend().fencing_history(HOUSEKEEPING_INTERVAL).await
        {
            let new = detector.detect_ended_fencings(fencings, backlog_cutoff_ms() / 1000);
            events.extend(
                new.into_iter().map(|event| event.with_field("site", shared.member_name.as_str())),
            );
        }
        send_redacted(&shared, events);
    }
}
