//! Orders of the holder to the runner, and the runner's results back to the member.

use std::sync::Arc;
use std::time::Instant;

use tierce_remedy::Tierce;
use tierce_ticket::holder::{Able, Holder, Order, StopReason};
use tierce_ticket::ids::{Term, TicketId};
use tierce_ticket::member::Input;
use tierce_ticket::report::StartReport;
use tierce_ticket::time::HolderTime;

use super::{Agent, copies, freeze};
use crate::handover::HandoverCause;
use crate::limits::GATHER;
use crate::runner::{RunnerEvent, RunnerOrder, now};
use crate::shared::{Blocked, Unreached, names_of};

impl Agent {
    /// One order. The ticket's name is looked up when this agent has not met it yet.
    pub(super) async fn order(&mut self, order: Order) {
        if let Order::Run { ticket, .. }
        | Order::Stop { ticket, .. }
        | Order::Forget { ticket, .. } = &order
        {
            self.refused_starts.remove(ticket);
        }
        let order = match order {
            Order::Run { ticket, term } => {
                self.forgive(ticket, term);
                let name = self.name(ticket).await;
                if self.frozen.contains(&name)
                    && let Some(why) = freeze::conflict(&self.shared, &name).await
                {
                    self.refused_starts.insert(ticket, term);
                    return self.start_failed(ticket, term, &why);
                }
                // The moment at which this site is told that it may run, for the recorder.
                tracing::debug!(ticket = name, %term, "told to run");
                RunnerOrder::Run { ticket, name, term }
            }
            Order::Stop { ticket, term, why, by } => {
                let name = self.name(ticket).await;
                self.note_stop(&name, why.clone());
                // A frozen ticket's lease may have ended long ago, so its stop budget counts from
                // now.
                let by = if self.frozen.contains(&name) { by.max(now()) } else { by };
                RunnerOrder::Stop { ticket, name, term, why, by }
            }
            // A new agent's log may not show the newest grant yet. If this site has really lost the
            // ticket, its services stop when the previous agent's lease ends.
            Order::Forget { .. } if !self.has_session => return,
            Order::Forget { ticket, term } => {
                let name = self.name(ticket).await;
                RunnerOrder::Forget { ticket, name, term }
            }
            Order::Prepare { ticket } => {
                RunnerOrder::Prepare { ticket, name: self.name(ticket).await }
            }
            Order::Lease { deadline } => {
                let deadline = self.own_lease().unwrap_or(deadline);
                self.deadline = deadline;
                if let Some(turn) = &mut self.turn {
                    turn.renewed();
                }
                RunnerOrder::Lease { deadline }
            }
            Order::TicketLease { ticket, deadline } => {
                let name = self.name(ticket).await;
                RunnerOrder::TicketLease { ticket, name, deadline }
            }
        };
        self.shared.runner.order(order);
    }

    /// The nodes of a cluster run nothing without a lease. If all tickets have loss policy freeze,
    /// this agent gives them a lease as long as it runs, regardless of the voters.
    fn own_lease(&self) -> Option<HolderTime> {
        let config = self.shared.config();
        let frozen = self.shared.runner.backend().is_clustered() && config.all_freeze();
        (frozen && self.has_session).then(|| now() + self.timing.holder_time())
    }

    /// Passes the ledger's lease times to the runner and the node guard. They may differ from the
    /// file's, and they determine the length of the leases.
    pub(super) async fn follow_timing(&mut self) {
        let read = self
            .shared
            .member
            .read(|m, _| m.ledger().map(|ledger| (ledger.configuration().0.timing, m.known())));
        let Some((timing, known)) = read.await.flatten() else { return };
        self.known = known;
        if timing != self.timing {
            self.timing = timing;
            self.shared.runner.reconfigure(self.shared.config().tickets.clone(), timing);
        }
    }

    /// Name of a ticket; the member is asked once for one that was never seen.
    pub(super) async fn name(&self, ticket: TicketId) -> String {
        if let Some(name) = self.shared.state().names.get(&ticket) {
            return name.clone();
        }
        let read = self.shared.member.read(move |m, _| {
            m.registry().and_then(|d| d.ticket(ticket)).map(|t| t.name.to_string())
        });
        match read.await.flatten() {
            Some(name) => {
                self.shared.learn_name(ticket, name.clone());
                name
            }
            None => format!("number-{ticket}"),
        }
    }

    /// A new grant to this site: an older failure counts no more.
    fn forgive(&self, ticket: TicketId, term: Term) {
        let mut state = self.shared.state();
        if state.blocked.get(&ticket).is_some_and(|b| b.term < term) {
            state.blocked.remove(&ticket);
        }
    }

    fn note_stop(&mut self, name: &str, why: StopReason) {
        let lost = match why {
            StopReason::LeaseEnding => "the lease ends and was not renewed".to_owned(),
            StopReason::Clock(why) => why,
            StopReason::NotOurs => "the ledger says that it is not ours any more".to_owned(),
            StopReason::Handover | StopReason::RevokedByForce | StopReason::Leaving => {
                return tracing::info!(ticket = name, ?why, "resources are to stop");
            }
        };
        self.shared.state().lease_losses += 1;
        self.losses.add(lost, name);
        self.losses_at.get_or_insert_with(|| tokio::time::Instant::now() + GATHER);
    }

    /// One alarm for all tickets that were lost for the same reason.
    pub(super) fn tell_losses(&mut self) {
        self.losses_at = None;
        for (reason, text) in self.losses.take() {
            self.trouble(&reason, text);
        }
    }

    // ----- what the runner says ----------------------------------------------------------------

    pub(super) fn runner_event(&mut self, event: RunnerEvent) {
        match event {
            RunnerEvent::Alive => {
                // If a full queue drops this, the runner does not count as alive (R15).
                let _ = self.shared.member.input(Input::Able(Able::Runner));
                if let Some(deadline) = self.own_lease() {
                    self.deadline = deadline;
                    self.shared.runner.order(RunnerOrder::Lease { deadline });
                }
                return;
            }
            RunnerEvent::Started { ticket, term, took } => {
                let mut state = self.shared.state();
                state.started += 1;
                let measured = state.measured.entry(ticket).or_default();
                (measured.start, measured.failed_starts) = (Some(took), 0);
                let (started, from) = (Instant::now(), self.moved_from.remove(&ticket));
                state.unreached.insert(ticket, Unreached { term, started, from });
                let unblocked = state.blocked.remove(&ticket).is_some();
                drop(state);
                if unblocked {
                    self.report_readiness();
                }
                self.tell_result(ticket, &StartReport { term, result: Ok(took) });
            }
            RunnerEvent::StartFailed { ticket, term, why } => self.start_failed(ticket, term, &why),
            RunnerEvent::Stopped { ticket, term, took } => {
                self.shared.state().measured.entry(ticket).or_default().stop = Some(took);
                let name = self.shared.ticket_name(ticket);
                if self.shared.config().ticket(&name).is_some_and(|t| t.data.is_some()) {
                    tokio::spawn(copies::drain(self.shared.clone(), ticket, term));
                } else {
                    self.give(Input::Stopped { ticket, term });
                }
                self.forget_failed_stop(ticket);
            }
            RunnerEvent::StopRecovered { ticket } => self.forget_failed_stop(ticket),
            RunnerEvent::StopFailed { ticket, term, why } => self.stop_failed(ticket, term, &why),
            RunnerEvent::Readiness(mut report) => {
                let mut redactor = self.redactor.clone();
                for why in report.tickets.iter_mut().filter_map(|(_, t)| t.blocked.as_mut()) {
                    *why = Arc::make_mut(&mut redactor).text(why);
                }
                self.shared.state().readiness = Some(report);
                self.report_readiness();
            }
            RunnerEvent::GuardLost(why) => {
                let text = format!("the node guard is lost: {why}; nothing new is started here");
                self.trouble("guard-lost", text);
            }
            RunnerEvent::GuardBack => self.shared.alarm("the node guard is back"),
            RunnerEvent::Reconciled(repairs) => {
                for repair in repairs {
                    self.shared.history.repaired(repair);
                }
            }
            RunnerEvent::Resource { name, resource, what } => {
                tracing::info!(ticket = name, resource, "{what}");
            }
        }
        self.shared.health_changed.notify_one();
        self.shared.tell_changed();
    }

    /// Readiness as the runner saw it, with what failed here.
    pub(super) fn report_readiness(&mut self) {
        if let Some(merged) = self.shared.merged_readiness() {
            self.give(Input::Readiness(merged));
        }
    }

    /// Redacts a resource agent's output for other members. One of them may be a shared arbitrator,
    /// and programs repeat passwords in their errors.
    pub(super) fn for_others(&self, why: &str) -> String {
        let mut redactor = (*self.redactor).clone();
        for name in &self.shared.state().cluster_names {
            redactor.name(name);
        }
        crate::report::redact_fault(&mut redactor, why)
    }

    fn forget_failed_stop(&mut self, ticket: TicketId) {
        let mut state = self.shared.state();
        if state.blocked.get(&ticket).is_some_and(Blocked::stop_failed) {
            state.blocked.remove(&ticket);
            drop(state);
            self.report_readiness();
        }
    }

    fn stop_failed(&mut self, ticket: TicketId, term: Term, why: &str) {
        let (name, told) = (self.shared.ticket_name(ticket), self.for_others(why));
        let mut state = self.shared.state();
        state.stop_failures += 1;
        let again = state.blocked.get(&ticket).is_some_and(|b| b.stop_failed() && b.term == term);
        let (cause, offered) = (HandoverCause::StopFailed, Some(Instant::now()));
        state.blocked.insert(ticket, Blocked { term, cause, why: told, retry_at: None, offered });
        drop(state);
        if !again {
            self.report_readiness();
            let text = format!(
                "resources of {name} did not stop here (term {term}): {why}; it is tried \
                 further; next: {}",
                Tierce::Status
            );
            self.trouble(&format!("stop-failed-{name}"), text);
        }
    }

    // ----- what the runner is told beside orders -----------------------------------------------

    /// Tells the runner the tickets of the ledger and the session, where they have changed.
    pub(super) async fn refresh(&mut self) {
        self.refresh_at = None;
        let begun = Instant::now();
        let read = self.shared.member.read(|m, _| {
            let tickets = m.registry().map(|registry| {
                let policies =
                    registry.tickets().map(|t| (t.id, (t.policy.mode, t.policy.regrant)));
                (names_of(registry), RunnerOrder::Policies(policies.collect()))
            });
            (tickets, m.holder().and_then(Holder::session))
        });
        let Some((tickets, session)) = read.await else { return };
        if let Some((names, policies)) = tickets {
            self.shared.runner.order(policies);
            let known = names.iter().map(|(id, n)| (*id, n.clone())).collect();
            if self.shared.learn_names(names) {
                self.shared.runner.order(RunnerOrder::KnownTickets(known));
            }
        }
        let mut state = self.shared.state();
        let new = session.filter(|s| state.session != Some(*s));
        state.session = session;
        drop(state);
        if let Some(session) = new {
            tracing::info!(%session, "session open");
            self.has_session = true;
            self.shared.runner.order(RunnerOrder::Session(session));
        }
        self.refresh_cost = begun.elapsed();
    }
}
