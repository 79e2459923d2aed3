//! Reacts to the ledger entries that the member applies.

use tierce_ticket::ids::{LogIndex, TicketId};
use tierce_ticket::registry::RegistryEvent;

use super::Agent;
use crate::history;

impl Agent {
    /// Old entries are replayed after a restart. Only new ones are recorded and reported.
    pub(super) async fn handle_applied_entry(
        &mut self,
        index: LogIndex,
        wall_ms: u64,
        events: Vec<RegistryEvent>,
    ) {
        let is_new = self.shared.history.is_new_entry(index);
        for event in &events {
            self.handle_ledger_event(event, index).await;
        }
        if is_new && index > self.startup_log_index {
            self.log_decision(wall_ms, &events).await;
        }
        let shared = self.shared.clone();
        let rows = history::rows_for_events(wall_ms, &events, |id| shared.ticket_name(id));
        if is_new {
            self.shared.history.record_ledger_entry(index, rows);
        }
        if is_new && index > self.startup_log_index {
            crate::alerts::send_ledger_entry_alerts(&self.shared, index, wall_ms, &events);
        }
        for event in &events {
            match event {
                RegistryEvent::TicketRemoved { ticket, .. } => self.remove_ticket_state(*ticket),
                RegistryEvent::MemberRemoved { name } if is_new => {
                    self.revoke_removed_member(name.clone(), wall_ms);
                }
                _ => {}
            }
        }
    }

    async fn handle_ledger_event(&mut self, event: &RegistryEvent, index: LogIndex) {
        let local_site = self.shared.member_name.clone();
        let is_new = self.shared.history.is_new_entry(index);
        // The previous agent has already reported what was decided before this one started.
        let is_unreported = is_new && index > self.startup_log_index;
        self.update_start_failure_state(event).await;
        self.exclude_move_from_lapses(event);
        match event {
            RegistryEvent::Granted { ticket, site, term, automatic, .. } => {
                self.resolve_ticket_name(*ticket).await;
                if *site == local_site && !automatic && is_new {
                    self.grants_awaiting_start_report.insert(*ticket, *term);
                    // The holder's run command arrives before this event, so the start may already
                    // have finished. In that case, publish its result now.
                    let report = self.shared.state().start_reports.get(ticket).cloned();
                    if let Some(report) = report.filter(|t| t.term == *term) {
                        self.publish_start_result(*ticket, &report);
                    }
                }
            }
            RegistryEvent::SessionExpired { session, site, lost_tickets: tickets, .. }
                if *site == local_site =>
            {
                self.schedule_runner_sync();
                if is_unreported && *tickets > 0 {
                    self.record_alarm_with_dump(
                        "session-expired",
                        format!("this site's session {session} expired; lost tickets: {tickets}"),
                    );
                }
            }
            RegistryEvent::TicketLost { ticket, site, term, .. } => {
                let name = self.resolve_ticket_name(*ticket).await;
                if *site == local_site && is_unreported {
                    let text =
                        format!("ticket {name} (term {term}) was revoked by force from this site");
                    self.record_alarm_with_dump(&format!("taken-back-{name}"), text);
                }
            }
            RegistryEvent::SessionOpened { site, .. }
            | RegistryEvent::SessionClosed { site, .. }
                if *site == local_site =>
            {
                self.schedule_runner_sync();
            }
            RegistryEvent::TicketSet { ticket, .. } => {
                self.resolve_ticket_name(*ticket).await;
                self.schedule_runner_sync();
                self.is_config_sync_due = true;
            }
            RegistryEvent::TicketRemoved { .. } | RegistryEvent::CredentialsChanged { .. } => {
                self.schedule_runner_sync();
            }
            RegistryEvent::Released { ticket, .. }
            | RegistryEvent::HandoverStarted { ticket, .. }
            | RegistryEvent::HandoverCancelled { ticket, .. }
            | RegistryEvent::ForcedRevokeStarted { ticket, .. }
            | RegistryEvent::HoldChanged { ticket, .. }
            | RegistryEvent::Proposed { ticket, .. } => {
                let name = self.resolve_ticket_name(*ticket).await;
                if let RegistryEvent::Proposed { to, mode, .. } = event
                    && is_new
                {
                    let text = format!("{name} has no holder; proposed: {to} (mode {mode})");
                    self.shared.raise_alarm(text.to_lowercase());
                }
            }
            RegistryEvent::Skipped { reason, .. } => {
                tracing::debug!("an operation did not hold: {reason}");
            }
            _ => {}
        }
    }

    /// Updates the state that `start_failure` uses: the site that each ticket was moved from, the
    /// backoff between handovers, and the retries of blocked tickets.
    async fn update_start_failure_state(&mut self, event: &RegistryEvent) {
        let local_site = &self.shared.member_name;
        match event {
            RegistryEvent::HandoverStarted { ticket, from, to: Some(to), .. }
                if to == local_site =>
            {
                self.move_source_sites.insert(*ticket, from.clone());
                if let Some(last) = self.shared.state().last_handovers.get_mut(ticket) {
                    last.restart_backoff(crate::clock::now());
                }
            }
            RegistryEvent::HandoverCancelled { ticket, .. } => {
                self.move_source_sites.remove(ticket);
                self.shared
                    .state()
                    .last_handovers
                    .entry(*ticket)
                    .and_modify(|last| last.ending_term = None);
            }
            RegistryEvent::HandoverStarted { ticket, .. } => {
                self.move_source_sites.remove(ticket);
            }
            // Another site is gone, so retry the failed tickets here at once. A start that may fail
            // again is better than no service.
            RegistryEvent::SessionExpired { site, .. }
            | RegistryEvent::SessionClosed { site, .. }
                if site != local_site =>
            {
                self.retry_blocked_tickets(|_, _| true);
            }
            RegistryEvent::StartCleared { ticket, site } if site == local_site => {
                self.retry_if_resumed(*ticket).await;
            }
            _ => {}
        }
    }

    fn remove_ticket_state(&mut self, ticket: TicketId) {
        self.move_source_sites.remove(&ticket);
        self.grants_awaiting_start_report.remove(&ticket);
        let mut state = self.shared.state();
        state.ticket_failures.remove(&ticket);
        state.last_handovers.remove(&ticket);
        state.start_stop_stats.remove(&ticket);
        state.start_reports.remove(&ticket);
    }

    /// A snapshot has replaced the registry, so ticket names, session and history are reloaded.
    pub(super) async fn handle_registry_replaced(&mut self) {
        if let Some(Some(registry)) = self.shared.member.inspect(|m, _| m.registry().cloned()).await
        {
            self.shared.history.backfill_from_snapshot(&registry);
        }
        self.is_config_sync_due = true;
        self.schedule_runner_sync();
        self.shared.notify_changed();
    }
}
