//! Forwards the holder's commands to the runner, and the runner's results to the member.

use std::sync::Arc;
use std::time::Instant;

use tierce_remedy::Tierce;
use tierce_ticket::holder::{Holder, HolderCommand, StopReason};
use tierce_ticket::ids::{Term, TicketId};
use tierce_ticket::member::Input;
use tierce_ticket::report::StartReport;
use tierce_ticket::time::HolderTime;

use super::{Agent, copies, freeze};
use crate::capabilities::{describe_resources_elsewhere, has_only_endpoints};
use crate::limits::TICKET_CHANGE_BATCH_DELAY;
use crate::runner::{LocalTicketStatus, RunnerCommand, RunnerEvent, TakeoverPolicy, now};
use crate::shared::{PendingReachability, TicketFailure, collect_ticket_names};
use tierce_handover::HandoverCause;

impl Agent {
    pub(super) async fn handle_holder_command(&mut self, command: HolderCommand) {
        if let HolderCommand::Run { ticket, .. }
        | HolderCommand::Stop { ticket, .. }
        | HolderCommand::Forget { ticket, .. } = &command
        {
            self.refused_starts.remove(ticket);
        }
        if let HolderCommand::Stop { ticket, .. } | HolderCommand::Forget { ticket, .. } = &command
        {
            self.abandon_claim_attempt(*ticket);
            self.shared_service_waits.remove(ticket);
        }
        let command = match command {
            HolderCommand::Run { ticket, term } => {
                self.clear_stale_failure(ticket, term);
                let name = self.resolve_ticket_name(ticket).await;
                if let Some(reason) = self.find_settings_conflict(&name, term).await {
                    self.refused_starts.insert(ticket, term);
                    return self.handle_start_failure(ticket, term, &reason);
                }
                if !self.check_shared_services_for_start(ticket, &name, term).await
                    || !self.claim_addresses_for_start(ticket, &name, term).await
                {
                    self.refused_starts.insert(ticket, term);
                    return;
                }
                // This log line puts the moment at which the site was allowed to run the ticket
                // into the flight recorder.
                tracing::info!(ticket = name, ticket_id = ticket.0, %term, "starting service");
                RunnerCommand::Run { ticket, name, term }
            }
            HolderCommand::Stop { ticket, term, reason, deadline: stop_deadline } => {
                let name = self.resolve_ticket_name(ticket).await;
                self.record_stop_reason(&name, reason.clone());
                self.exclude_stop_from_lapses(ticket, &reason);
                // With loss policy freeze, the service outlives its lease, so the deadline may be
                // long past. The stop budget then counts from now.
                let stop_deadline = if self.freeze_policy_tickets.contains(&name) {
                    stop_deadline.max(now())
                } else {
                    stop_deadline
                };
                RunnerCommand::Stop { ticket, name, term, reason, deadline: stop_deadline }
            }
            // Ignore the command until this agent has a session, because its log may not show the
            // newest grant yet. If this site has really lost the ticket, the services stop when the
            // previous agent's lease ends.
            HolderCommand::Forget { .. } if !self.has_opened_session => return,
            HolderCommand::Forget { ticket, term } => {
                let name = self.resolve_ticket_name(ticket).await;
                RunnerCommand::Forget { ticket, name, term }
            }
            HolderCommand::Prepare { ticket } => {
                RunnerCommand::Prepare { ticket, name: self.resolve_ticket_name(ticket).await }
            }
            HolderCommand::SetSessionDeadline { deadline } => {
                self.record_renewal(deadline);
                let deadline = self.self_granted_lease_deadline().unwrap_or(deadline);
                self.lease_deadline = deadline;
                if let Some(role) = &mut self.active_role {
                    role.expedite_pending_resignation();
                }
                RunnerCommand::RenewLease { deadline }
            }
            HolderCommand::SetTicketDeadline { ticket, deadline } => {
                let name = self.resolve_ticket_name(ticket).await;
                RunnerCommand::PinTicketDeadline { ticket, name, deadline }
            }
        };
        self.shared.runner.send_command(command);
    }

    /// Returns the reason if the ledger shows that this site's settings must not start the ticket.
    /// A failed start hands the ticket on, and is repeated after a reload.
    async fn find_settings_conflict(&self, name: &str, term: Term) -> Option<String> {
        if self.freeze_policy_tickets.contains(name)
            && let Some(reason) = freeze::loss_policy_conflict(&self.shared, name).await
        {
            return Some(reason);
        }
        // Another site may have gained its resources since this one has started the ticket.
        let is_started = |run: LocalTicketStatus| run.is_active();
        if self.shared.runner.backend().is_clustered()
            || !self.shared.config().ticket(name).is_some_and(has_only_endpoints)
            || self.shared.runner.ticket_status(name).await.is_some_and(is_started)
        {
            return None;
        }
        let (name, is_inherited) = (name.parse().ok()?, term.index() <= self.startup_log_index);
        let read = self.shared.member.inspect(move |member, _| {
            let (registry, site) = (member.registry()?, &member.settings().name);
            let ticket = registry.ticket_by_name(&name)?;
            let has_failed =
                ticket.start_report(site).is_some_and(|r| r.term == term && r.result.is_err());
            if is_inherited && !has_failed {
                return None;
            }
            describe_resources_elsewhere(registry, ticket, site)
        });
        let reason = read.await??;
        Some(format!("{reason}; add them to agent.toml, then: {}", Tierce::ConfigReload))
    }

    /// Returns a lease deadline that does not depend on the voters, at a multi-node site where all
    /// tickets have loss policy freeze. Such services must survive the loss of the majority, but
    /// the nodes run nothing without a lease.
    fn self_granted_lease_deadline(&self) -> Option<HolderTime> {
        let config = self.shared.config();
        let frozen =
            self.shared.runner.backend().is_clustered() && config.all_tickets_have_freeze_policy();
        (frozen && self.has_opened_session).then(|| now() + self.lease_timing.usable_lease())
    }

    /// Passes the ledger's lease timing to the runner and the guard, because the leases follow the
    /// ledger even if agent.toml differs. Also updates `startup_log_index`.
    pub(super) async fn apply_ledger_timing(&mut self) {
        let read = self.shared.member.inspect(|member, _| {
            member
                .ledger()
                .map(|ledger| (ledger.configuration().0.timing, member.last_index_at_start()))
        });
        let Some((timing, known)) = read.await.flatten() else { return };
        if known != self.startup_log_index {
            self.startup_log_index = known;
            self.shared.runner.send_command(RunnerCommand::SetStartupLogIndex(known));
        }
        if timing != self.lease_timing {
            self.lease_timing = timing;
            self.headroom.forget_heartbeat();
            let config = self.shared.config();
            let timing = super::config_sync::runner_timing(timing, &config);
            self.shared.runner.reconfigure(config.tickets.clone(), timing);
        }
    }

    /// Queries the member if the name is not cached. Returns a placeholder for an unknown ticket.
    pub(super) async fn resolve_ticket_name(&self, ticket: TicketId) -> String {
        if let Some(name) = self.shared.state().ticket_names.get(&ticket) {
            return name.clone();
        }
        let read = self.shared.member.inspect(move |member, _| {
            member
                .registry()
                .and_then(|registry| registry.ticket(ticket))
                .map(|t| t.name.to_string())
        });
        match read.await.flatten() {
            Some(name) => {
                self.shared.insert_ticket_name(ticket, name.clone());
                name
            }
            None => format!("number-{ticket}"),
        }
    }

    /// A failure in an earlier term does not block a new grant.
    fn clear_stale_failure(&self, ticket: TicketId, term: Term) {
        let mut state = self.shared.state();
        if state.ticket_failures.get(&ticket).is_some_and(|b| b.term < term) {
            state.ticket_failures.remove(&ticket);
        }
    }

    fn record_stop_reason(&mut self, name: &str, cause: StopReason) {
        let reason = match &cause {
            StopReason::LeaseEnding => "the lease was not renewed in time",
            StopReason::ClockDistrusted => "this node's clock runs too slowly",
            StopReason::OutOfService(fault) => fault.as_str(),
            StopReason::NoLongerHeld => "this site no longer holds the ticket",
            StopReason::Handover => "the ticket is being moved or revoked",
            StopReason::RevokedByForce => "the ticket is being revoked by force",
            StopReason::Leaving => "the agent is shutting down",
        };
        tracing::info!(ticket = name, reason, "stopping service");
        let loss_reason = match cause {
            StopReason::LeaseEnding | StopReason::ClockDistrusted => reason.to_owned(),
            StopReason::OutOfService(cause) => cause,
            StopReason::NoLongerHeld => {
                "the ledger no longer lists this site as the holder".to_owned()
            }
            StopReason::Handover | StopReason::RevokedByForce | StopReason::Leaving => return,
        };
        self.shared.state().lease_losses += 1;
        self.unreported_ticket_losses.add(loss_reason, name);
        self.next_loss_alarm_at
            .get_or_insert_with(|| tokio::time::Instant::now() + TICKET_CHANGE_BATCH_DELAY);
    }

    /// Raises one alarm for all tickets that were lost for the same reason.
    pub(super) fn raise_ticket_loss_alarms(&mut self) {
        self.next_loss_alarm_at = None;
        for (reason, text) in self.unreported_ticket_losses.take_alarms() {
            self.raise_alarm_with_dump(&reason, text);
        }
    }

    pub(super) fn handle_runner_event(&mut self, event: RunnerEvent) {
        match event {
            RunnerEvent::Alive => {
                self.detect_stall();
                // A clone of a site that is the only voter could otherwise give itself a lease.
                if self.shared.host.link().placement() == tierce_link::Placement::AwayFromHome {
                    return;
                }
                // Dropping the signal on a full queue is safe: without it, the member stops
                // renewing the lease (R15).
                let _ = self.shared.member.try_send_core_input(Input::Healthy);
                if let Some(deadline) = self.self_granted_lease_deadline() {
                    self.lease_deadline = deadline;
                    self.shared.runner.send_command(RunnerCommand::RenewLease { deadline });
                }
                return;
            }
            RunnerEvent::Started { ticket, term, elapsed: duration } => {
                self.detect_lapse(ticket, term);
                let mut state = self.shared.state();
                state.start_count += 1;
                let measured = state.start_stop_stats.entry(ticket).or_default();
                (measured.last_start_duration, measured.consecutive_failed_starts) =
                    (Some(duration), 0);
                let (started, from) = (Instant::now(), self.move_source_sites.remove(&ticket));
                let is_inherited = term.index() <= self.startup_log_index;
                state.pending_reachability.insert(
                    ticket,
                    PendingReachability {
                        term,
                        started_at: started,
                        moved_from: from,
                        is_inherited,
                    },
                );
                let unblocked = state.ticket_failures.remove(&ticket).is_some();
                drop(state);
                if unblocked {
                    self.send_readiness_to_member();
                }
                self.publish_start_result(ticket, &StartReport { term, result: Ok(duration) });
            }
            RunnerEvent::StartFailed { ticket, term, reason } => {
                self.handle_start_failure(ticket, term, &reason);
            }
            RunnerEvent::Stopped { ticket, term, elapsed: duration } => {
                let mut state = self.shared.state();
                let stats = state.start_stop_stats.entry(ticket).or_default();
                stats.last_stop_duration = Some(duration);
                stats.last_stopped_at = Some(Instant::now());
                drop(state);
                let name = self.shared.ticket_name(ticket);
                let (shared, config) = (self.shared.clone(), self.shared.config());
                let lease_end = self.previous_lease_end;
                if now() < lease_end || config.ticket(&name).is_some_and(|t| t.data.is_some()) {
                    tokio::spawn(async move {
                        shared.wait_for_inherited_borrowers(ticket, term, lease_end).await;
                        copies::release_after_catch_up(shared, ticket, term).await;
                    });
                } else {
                    self.send_to_member(Input::Stopped { ticket, term });
                }
                self.clear_stop_failure(ticket);
            }
            RunnerEvent::StopRecovered { ticket } => self.clear_stop_failure(ticket),
            RunnerEvent::StopFailed { ticket, term, reason } => {
                self.handle_stop_failure(ticket, term, &reason);
            }
            RunnerEvent::Readiness(mut report) => {
                let mut redactor = self.redactor.clone();
                for reason in
                    report.tickets.iter_mut().filter_map(|(_, t)| t.blocked_reason.as_mut())
                {
                    *reason = Arc::make_mut(&mut redactor).redact_text(reason);
                }
                self.shared.state().runner_readiness = Some(report);
                self.send_readiness_to_member();
            }
            RunnerEvent::GuardLost(reason) => {
                let text = format!("the node guard is lost: {reason}; nothing new is started here");
                self.record_alarm_with_dump("guard-lost", text);
            }
            RunnerEvent::GuardRestored => self.shared.raise_alarm("the node guard is back"),
            RunnerEvent::ReconcilerReported(repairs) => {
                for repair in repairs {
                    self.shared.history.record_repair(repair);
                }
            }
            // The runner has already logged the line, and the event loop handles an overflow.
            RunnerEvent::HistoryLine { .. } | RunnerEvent::CommandsDropped => {}
        }
        self.shared.health_changed.notify_one();
        self.shared.notify_changed();
    }

    /// Sends the member the runner's readiness, merged with the tickets that are blocked here.
    pub(super) fn send_readiness_to_member(&mut self) {
        if let Some(merged) = self.shared.readiness_with_failures() {
            self.send_to_member(Input::Readiness(merged));
        }
    }

    /// Redacts a resource agent's output before other members see it. Error output can contain
    /// passwords, and the arbitrator may be shared with other tenants.
    pub(super) fn redact_for_ledger(&self, reason: &str) -> String {
        let mut redactor = (*self.redactor).clone();
        for name in &self.shared.state().cluster_object_names {
            redactor.allow_name(name);
        }
        crate::report::redact_fault(&mut redactor, reason)
    }

    fn clear_stop_failure(&mut self, ticket: TicketId) {
        let mut state = self.shared.state();
        if state.ticket_failures.get(&ticket).is_some_and(TicketFailure::is_stop_failure) {
            state.ticket_failures.remove(&ticket);
            drop(state);
            self.send_readiness_to_member();
        }
    }

    fn handle_stop_failure(&mut self, ticket: TicketId, term: Term, reason: &str) {
        let (name, redacted) = (self.shared.ticket_name(ticket), self.redact_for_ledger(reason));
        let mut state = self.shared.state();
        state.stop_failures += 1;
        let is_repeat = state
            .ticket_failures
            .get(&ticket)
            .is_some_and(|b| b.is_stop_failure() && b.term == term);
        let (cause, considered_at) = (HandoverCause::StopFailed, Some(Instant::now()));
        state.ticket_failures.insert(
            ticket,
            TicketFailure {
                term,
                cause,
                reason: redacted,
                retry_at: None,
                handover_considered_at: considered_at,
            },
        );
        drop(state);
        if !is_repeat {
            self.send_readiness_to_member();
            let text = format!(
                "resources of {name} did not stop here (term {term}): {reason}; retrying; next: {}",
                Tierce::Status
            );
            self.record_alarm_with_dump(&format!("stop-failed-{name}"), text);
        }
    }

    /// Sends the runner the ledger's policies, and the ticket names and session if they have
    /// changed.
    pub(super) async fn sync_runner_with_ledger(&mut self) {
        self.next_runner_sync_at = None;
        let started_at = Instant::now();
        let local_site = self.shared.member_name.clone();
        let read = self.shared.member.inspect(move |member, _| {
            let tickets = member.registry().map(|registry| {
                let policies = registry.tickets().map(|t| {
                    (
                        t.id,
                        TakeoverPolicy {
                            mode: t.policy.mode,
                            regrant_condition: t.policy.regrant,
                            is_lent: t.policy.is_lent,
                        },
                    )
                });
                let held_elsewhere = (registry.tickets())
                    .filter(|t| t.holder().is_some_and(|grant| *grant.site != local_site))
                    .map(|t| t.id);
                (
                    collect_ticket_names(registry),
                    RunnerCommand::SetPolicies(policies.collect()),
                    RunnerCommand::SetHeldElsewhere(held_elsewhere.collect()),
                )
            });
            (tickets, member.holder().and_then(Holder::session))
        });
        let Some((tickets, session)) = read.await else { return };
        self.shared.publish_ledger_to_lender().await;
        if let Some((names, policies, held_elsewhere)) = tickets {
            self.shared.runner.send_command(policies);
            let known = names.iter().map(|(id, n)| (*id, n.clone())).collect();
            if self.shared.replace_ticket_names(names) {
                self.shared.runner.send_command(RunnerCommand::SetKnownTickets(known));
            }
            // Without a session, this agent's log may lack a later grant to this site.
            if session.is_some() {
                self.shared.runner.send_command(held_elsewhere);
            }
        }
        let mut state = self.shared.state();
        let new_session = session.filter(|s| state.session != Some(*s));
        state.session = session;
        drop(state);
        if let Some(session) = new_session {
            tracing::info!(%session, "lease session opened");
            self.has_opened_session = true;
            self.shared.runner.send_command(RunnerCommand::SetSession(session));
        }
        self.last_runner_sync_duration = started_at.elapsed();
    }
}
