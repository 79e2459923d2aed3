//! Applies the rule of [`crate::address_claims`] to starts and reloads.
//!
//! Only the health publisher writes the reports, so that they reach the ledger in order.

use std::collections::{BTreeMap, BTreeSet};

use tierce_config::Config;
use tierce_ticket::ids::{Term, TicketId};
use tokio::time::{Instant, sleep};

use super::Agent;
use crate::address_claims::{
    AddressOwners, ClaimError, ClaimSnapshot, address_owners, find_recorded_withdrawals,
};
use crate::backend::ReloadError;
use crate::limits::{RELOAD_CLAIM_TIMEOUT, START_CLAIM_TIMEOUT, TICKET_CHANGE_BATCH_DELAY};
use crate::runner::{LocalTicketStatus, RunPhase};
use crate::shared::AgentContext;

pub(super) fn tickets_with_addresses(config: &Config) -> BTreeSet<String> {
    address_owners(&config.tickets).into_values().collect()
}

async fn read_claims(shared: &AgentContext, owners: AddressOwners) -> Option<ClaimSnapshot> {
    // A withdrawal leaves this set after it has reached the ledger, so the ledger is read last.
    let pending = shared.state().claim_overrides.pending_withdrawals.clone();
    let snapshot = shared.member.inspect(move |member, _| {
        Some(ClaimSnapshot::capture(member.registry()?, &member.settings().name, &owners, &pending))
    });
    snapshot.await.flatten()
}

/// A ledger that cannot be read confirms no claim.
async fn confirm_claims(shared: &AgentContext, owners: AddressOwners) -> Result<(), ClaimError> {
    if owners.is_empty() {
        return Ok(());
    }
    read_claims(shared, owners).await.ok_or(ClaimError::Unrecorded)?.check_all()
}

/// Only the health publisher may call this, between its writes.
pub(super) async fn confirm_withdrawals(shared: &AgentContext) {
    let pending = shared.state().claim_overrides.pending_withdrawals.clone();
    if pending.is_empty() {
        return;
    }
    let recorded = shared.member.inspect(move |member, _| {
        Some(find_recorded_withdrawals(member.registry()?, &member.settings().name, pending))
    });
    let recorded = recorded.await.flatten().unwrap_or_default();
    shared.state().claim_overrides.pending_withdrawals.retain(|name| !recorded.contains(name));
}

impl Agent {
    /// Returns false if the start must be retried later. Never waits for a write to the ledger.
    pub(super) async fn claim_addresses_for_start(
        &mut self,
        ticket: TicketId,
        name: &str,
        term: Term,
    ) -> bool {
        let deadline = self.claim_deadlines.remove(&ticket);
        let result = self.check_claim(ticket, name, term).await;
        if !matches!(result, Err(ClaimError::Contested(_))) {
            self.shared.state().claim_overrides.withdrawn.remove(name);
        }
        let Err(error) = result else { return true };
        if error == ClaimError::Unrecorded && deadline.is_none_or(|at| Instant::now() < at) {
            let deadline = deadline.unwrap_or_else(|| {
                tracing::info!(ticket = name, "waiting for the ledger to record the addresses");
                Instant::now() + START_CLAIM_TIMEOUT
            });
            self.claim_deadlines.insert(ticket, deadline);
            // Each sync ends with a retry.
            self.schedule_runner_sync();
            self.shared.health_changed.notify_one();
            return false;
        }
        let status = self.shared.runner.ticket_status(name).await;
        // A service that this agent has started was first, so the rival gives way.
        if status
            .as_ref()
            .is_some_and(|s| matches!(s.phase, RunPhase::Starting | RunPhase::Running))
        {
            return true;
        }
        let may_be_open = status.as_ref().is_some_and(LocalTicketStatus::is_active);
        if matches!(error, ClaimError::Contested(_)) && !may_be_open {
            self.shared.state().claim_overrides.withdraw(name);
        }
        self.handle_start_failure(ticket, term, &error.to_string());
        self.shared.health_changed.notify_one();
        false
    }

    /// Renewals queue up behind the starts of a takeover, so those share one read of the ledger.
    async fn check_claim(
        &mut self,
        ticket: TicketId,
        name: &str,
        term: Term,
    ) -> Result<(), ClaimError> {
        if !self.tickets_with_addresses.contains(name) {
            return Ok(());
        }
        if !self.claim_snapshot.as_ref().is_some_and(|claims| claims.includes_grant(ticket, term)) {
            let owners = address_owners(&self.shared.config().tickets);
            self.claim_snapshot = read_claims(&self.shared, owners).await;
        }
        self.claim_snapshot.as_ref().ok_or(ClaimError::Unrecorded)?.check_ticket(name)
    }

    pub(super) async fn sync_and_retry_starts(&mut self) {
        self.sync_runner_with_ledger().await;
        let started_at = Instant::now();
        self.retry_refused_starts().await;
        self.last_runner_sync_duration += started_at.elapsed();
        // A sync that is due again at once would starve the tick, which feeds systemd's watchdog.
        if self.next_runner_sync_at.take().is_some() {
            self.schedule_runner_sync();
        }
    }

    pub(super) fn abandon_claim_attempt(&mut self, ticket: TicketId) {
        self.claim_deadlines.remove(&ticket);
        let name = self.shared.ticket_name(ticket);
        self.shared.state().claim_overrides.withdrawn.remove(&name);
    }

    /// Reserves the old and the new addresses of the tickets that may run without another check,
    /// and waits until the ledger has the new ones.
    pub(super) async fn claim_addresses_for_reload(
        &mut self,
        new: &Config,
        runs: &BTreeMap<String, LocalTicketStatus>,
    ) -> Result<(), ReloadError> {
        let before = address_owners(&self.shared.config().tickets);
        let mut added = address_owners(&new.tickets);
        if before == added {
            return Ok(());
        }
        let refused = self.refused_starts.clone();
        let held = self.shared.member.inspect(move |member, _| {
            let held = member.registry()?.tickets().filter(|ticket| {
                ticket.holder().is_some_and(|grant| *grant.site == member.settings().name)
                    && !refused.contains_key(&ticket.id)
            });
            Some(held.map(|ticket| ticket.name.to_string()).collect::<BTreeSet<_>>())
        });
        let held = held.await.ok_or(ReloadError::MemberBusy)?.unwrap_or_default();
        let may_run = |name: &str| {
            held.contains(name) || runs.get(name).is_some_and(LocalTicketStatus::is_active)
        };
        added.retain(|ip, name| may_run(name.as_str()) && before.get(ip) != Some(&*name));
        // A claim that is bound to fail must not reach the ledger, where it could block the rival.
        let mut result = confirm_claims(&self.shared, added.clone()).await;
        if !matches!(result, Err(ClaimError::Contested(_))) {
            for (ip, name) in before.iter().chain(&added).filter(|(_, name)| may_run(name.as_str()))
            {
                let mut state = self.shared.state();
                state.claim_overrides.reserved.entry(name.clone()).or_default().insert(*ip);
            }
        }
        let deadline = Instant::now() + RELOAD_CLAIM_TIMEOUT;
        while result == Err(ClaimError::Unrecorded) && Instant::now() < deadline {
            // Renewals would queue up behind a start that waits for this reload.
            if self.member_events.has_deferred_event() {
                return Err(ReloadError::MemberBusy);
            }
            self.shared.health_changed.notify_one();
            self.feed_systemd_watchdog();
            self.renew_while(sleep(TICKET_CHANGE_BATCH_DELAY)).await;
            result = confirm_claims(&self.shared, added.clone()).await;
        }
        result.map_err(ReloadError::AddressNotClaimed)
    }

    /// Keeps the announced routes in the ledger until a reload has replaced them, because the
    /// standbys compare their own routes with those.
    pub(super) fn reserve_routes_in_force(&self, runs: &BTreeMap<String, LocalTicketStatus>) {
        let active = runs.iter().filter(|(_, run)| run.is_active());
        let routes = active.map(|(name, run)| (name.clone(), run.route_settings.clone()));
        self.shared.state().claim_overrides.routes_in_force.extend(routes);
    }

    /// Ends the reservations of the tickets that no longer run with settings from before a reload.
    pub(super) fn release_closed_endpoints(&self) {
        let pending = &self.tickets_with_old_settings;
        let overrides = &mut self.shared.state().claim_overrides;
        overrides.reserved.retain(|name, _| pending.contains(name));
        overrides.routes_in_force.retain(|name, _| pending.contains(name));
        self.shared.health_changed.notify_one();
    }
}
