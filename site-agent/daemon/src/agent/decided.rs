//! What the ledger's entries mean for this site.

use tierce_ticket::ids::{LogIndex, TicketId};
use tierce_ticket::registry::Event;

use super::Agent;
use crate::history;
use crate::limits::LOGGED_EVENTS;

impl Agent {
    /// One entry was applied. After a restart old entries come again; only new ones are reported.
    pub(super) async fn decided(&mut self, index: LogIndex, wall_ms: u64, events: Vec<Event>) {
        let new = self.shared.history.is_new(index);
        for (n, event) in events.iter().enumerate() {
            self.consequences(event, index, n < LOGGED_EVENTS).await;
        }
        if let Some(more @ 1..) = events.len().checked_sub(LOGGED_EVENTS) {
            tracing::info!(%index, more, "further events of this decision are in the history");
        }
        let shared = self.shared.clone();
        let rows = history::rows(wall_ms, &events, |id| shared.ticket_name(id));
        if new {
            self.shared.history.decided(index, rows);
        }
        if new && index > self.known {
            crate::alerts::decided(&self.shared, index, wall_ms, &events);
        }
        for event in &events {
            match event {
                Event::TicketRemoved { ticket, .. } => self.forget(*ticket),
                Event::MemberRemoved { name } if new => self.revoke_removed(name.clone(), wall_ms),
                _ => {}
            }
        }
    }

    async fn consequences(&mut self, event: &Event, index: LogIndex, logged: bool) {
        let here = self.shared.name.clone();
        let new = self.shared.history.is_new(index);
        // The previous agent has already reported what was decided before this one started.
        let news = new && index > self.known;
        self.follow_failures(event).await;
        match event {
            Event::Granted { ticket, site, term, automatic, .. } => {
                let name = self.name(*ticket).await;
                if logged {
                    tracing::info!(ticket = name, %site, %term, automatic, "granted");
                }
                if *site == here && !automatic && new {
                    self.owed.insert(*ticket, *term);
                    // Orders come before this event, so the service may already run.
                    let told = self.shared.state().told.get(ticket).cloned();
                    if let Some(told) = told.filter(|t| t.term == *term) {
                        self.tell_result(*ticket, &told);
                    }
                }
            }
            Event::SessionExpired { session, site, proof, tickets } => {
                tracing::info!(%session, %site, %proof, tickets, "session expired");
                if *site == here {
                    self.refresh_soon();
                    if news && *tickets > 0 {
                        self.trouble(
                            "session-expired",
                            format!(
                                "this site's session {session} expired: {tickets} tickets are lost"
                            ),
                        );
                    }
                }
            }
            Event::TicketLost { ticket, site, term, .. } => {
                let name = self.name(*ticket).await;
                if *site == here && news {
                    let text =
                        format!("ticket {name} (term {term}) was revoked by force from this site");
                    self.trouble(&format!("taken-back-{name}"), text);
                }
            }
            Event::SessionOpened { site, .. } | Event::SessionClosed { site, .. }
                if *site == here =>
            {
                self.refresh_soon();
            }
            Event::TicketSet { ticket } => {
                self.name(*ticket).await;
                self.refresh_soon();
                self.sync_due = true;
            }
            Event::TicketRemoved { .. } => self.refresh_soon(),
            Event::Released { ticket, .. }
            | Event::HandoverBegun { ticket, .. }
            | Event::HandoverCancelled { ticket, .. }
            | Event::ForcedRevokeBegun { ticket, .. }
            | Event::HoldChanged { ticket }
            | Event::Proposed { ticket, .. } => {
                let name = self.name(*ticket).await;
                tracing::info!(ticket = name, "{event:?}");
                if let Event::Proposed { to, mode, .. } = event
                    && new
                {
                    let text = format!("{name} has no holder; proposed: {to} (mode {mode:?})");
                    self.shared.alarm(text.to_lowercase());
                }
            }
            Event::Skipped { why, .. } => tracing::debug!("an operation did not hold: {why}"),
            _ => {}
        }
    }

    /// What an event means for tickets that do not start here.
    async fn follow_failures(&mut self, event: &Event) {
        let here = &self.shared.name;
        match event {
            Event::HandoverBegun { ticket, from, to: Some(to), .. } if to == here => {
                self.moved_from.insert(*ticket, from.clone());
                if let Some(last) = self.shared.state().handovers.get_mut(ticket) {
                    last.restart_backoff(std::time::Instant::now());
                }
            }
            Event::HandoverCancelled { ticket, .. } => {
                self.moved_from.remove(ticket);
                self.shared.state().handovers.entry(*ticket).and_modify(|last| last.term = None);
            }
            Event::HandoverBegun { ticket, .. } => {
                self.moved_from.remove(ticket);
            }
            // A start that may fail again is better than no service.
            Event::SessionExpired { site, .. } | Event::SessionClosed { site, .. }
                if site != here =>
            {
                self.retry(|_, _| true);
            }
            Event::StartCleared { ticket, site } if site == here => {
                self.retry_if_resumed(*ticket).await;
            }
            _ => {}
        }
    }

    fn forget(&mut self, ticket: TicketId) {
        self.moved_from.remove(&ticket);
        self.owed.remove(&ticket);
        let mut state = self.shared.state();
        state.blocked.remove(&ticket);
        state.handovers.remove(&ticket);
        state.measured.remove(&ticket);
        state.told.remove(&ticket);
    }

    /// A snapshot replaced everything: names, session and history are looked up again.
    pub(super) async fn registry_replaced(&mut self) {
        if let Some(Some(registry)) = self.shared.member.read(|m, _| m.registry().cloned()).await {
            self.shared.history.registry_replaced(&registry);
        }
        self.sync_due = true;
        self.refresh_soon();
        self.shared.tell_changed();
    }
}
