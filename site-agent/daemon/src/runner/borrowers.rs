//! Tells the HTTP API what the runner does, and treats a ticket's borrowers as its last resource.

use std::time::Duration;

use tierce_api::control::BorrowersView;
use tierce_api::finding::Finding;
use tierce_enforcement::runner::{Action, Input, ResourceActionResult, ResourceRunState};
use tierce_lender::{BorrowerAction, LendSettings, Occupancy, SeatUsage, TicketRun, Update};
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::ids::TicketId;
use tierce_ticket::time::HolderTime;

use super::RunPhase;
use super::event_loop::{ManagedTicket, RunnerTask, TaskResult};
use super::settings::LeaseLossAction;
use crate::format::format_duration;

/// A program that ends sooner after each start counts as crashing, not as running.
const MAX_TIME_UNTIL_STABLE: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct BorrowerMonitor {
    usage: SeatUsage,
    /// Set while the seats are open and no borrower runs steadily (L6).
    pub(super) start_deadline: Option<HolderTime>,
    has_timed_out: bool,
    published_run: Option<(TicketId, TicketRun)>,
}

impl ManagedTicket {
    fn needs_borrower(&self) -> bool {
        self.settings.lend().is_some_and(|lend| !lend.is_on_demand())
    }

    pub(super) fn borrowers_view(&self) -> Option<BorrowersView> {
        let SeatUsage { running, waiting, .. } = self.borrowers.usage;
        Some(BorrowersView { seats: self.settings.lend()?.seats(), running, waiting })
    }

    fn has_open_seats(&self) -> bool {
        self.state_machine.should_run()
            && self.state_machine.resources().last().is_some_and(|borrowers| {
                borrowers.state == ResourceRunState::Running
                    || borrowers.current_action() == Some(Action::Start)
            })
    }
}

impl RunnerTask {
    /// Returns why a grant to this site would start no borrower (L5, L6).
    pub(super) fn lending_blocker(&self, entry: &ManagedTicket) -> Option<String> {
        if let Some(Finding { text, remedy, .. }) = self.ledger_lacks_lend_finding(entry) {
            return Some(format!("{text}; {remedy}"));
        }
        let SeatUsage { running, waiting, .. } = entry.borrowers.usage;
        (entry.needs_borrower() && running + waiting == 0)
            .then(|| format!("no borrower waits; start one: {}", Tierce::Run(&entry.settings.name)))
    }

    pub(super) fn no_borrower_finding(&self, entry: &ManagedTicket) -> Option<Finding> {
        let is_missing = entry.needs_borrower() && entry.borrowers.usage.running == 0;
        self.ledger_lacks_lend_finding(entry).or_else(|| {
            let run = Tierce::Run(&entry.settings.name);
            let remedy = remedy!("read its log, or start one: {run}");
            is_missing.then(|| Finding::not_running("no borrower runs", remedy))
        })
    }

    fn ledger_lacks_lend_finding(&self, entry: &ManagedTicket) -> Option<Finding> {
        let policy = self.protection_inputs.ledger_policies.get(&entry.id?)?;
        (entry.settings.lend().is_some() && !policy.is_lent).then(|| {
            let remedy = Tierce::TicketsSet(&entry.settings.name);
            Finding::not_running("agent.toml has `lend`, but the ledger does not", remedy)
        })
    }

    /// The API has to learn of a stop or a pinned deadline before it learns of the next renewal.
    pub(super) fn publish_run(&mut self, index: usize) {
        let entry = &mut self.tickets[index];
        let Some(id) = entry.id.filter(|_| self.options.lender.is_started()) else { return };
        let run = TicketRun {
            term: entry.state_machine.term(),
            phase: entry.state_machine.phase(),
            is_renewed: entry.state_machine.needs_lease_renewals(),
            pinned_deadline: entry.pinned_deadline,
            stop_budget: entry.settings.plan.stop_budget,
            ignores_lease: entry.settings.lease_loss_action == LeaseLossAction::Freeze,
        };
        if entry.borrowers.published_run.replace((id, run)) != Some((id, run)) {
            self.options.lender.update(Update::Run(id, run));
        }
    }

    pub(super) fn publish_bare_run(&self, id: TicketId) {
        let bare = self.bare_tickets.get(&id).copied().unwrap_or_default();
        let phase = if bare.is_held { RunPhase::Running } else { RunPhase::Stopped };
        let run = TicketRun { term: bare.term, phase, ..TicketRun::default() };
        self.options.lender.update(Update::Run(id, run));
    }

    pub(super) fn publish_site_lease(&self) {
        if let Some(deadline) = self.lease_deadline {
            self.options.lender.update(Update::SiteLease(deadline, self.timing));
        }
    }

    /// A reload may have started the API.
    pub(super) fn publish_all_runs(&mut self) {
        let bare = self.bare_tickets.keys().filter(|id| !self.index_by_id.contains_key(id));
        bare.for_each(|id| self.publish_bare_run(*id));
        (0..self.tickets.len()).for_each(|index| self.publish_run(index));
        self.publish_site_lease();
    }

    pub(super) fn publish_lend_settings(&self, index: usize) {
        let settings = &self.tickets[index].settings;
        let lend = settings.lend().map(|lend| LendSettings {
            seats: lend.seats(),
            is_on_demand: lend.is_on_demand(),
            stable_after: (lend.start_timeout() / 4).min(MAX_TIME_UNTIL_STABLE),
            stop_timeout: lend.stop_timeout(),
            reports: self.seat_reports.0.clone(),
        });
        self.options.lender.update(Update::Settings(settings.name.clone(), lend));
    }

    /// The action has no timeout here: the API ends a stop, and `monitor_borrowers` a start.
    pub(super) fn spawn_borrower_action(
        &mut self,
        ticket_index: usize,
        resource_index: usize,
        operation_id: u64,
        action: Action,
    ) {
        let request = match action {
            Action::Start => BorrowerAction::Start,
            Action::Stop | Action::Drain => BorrowerAction::Stop,
            Action::Probe | Action::Monitor => BorrowerAction::Probe,
        };
        let entry = &mut self.tickets[ticket_index];
        let occupancy = self.options.lender.perform(&entry.settings.name, request);
        let (cancel, cancelled) = tokio::sync::oneshot::channel::<()>();
        entry.action_cancel_senders[resource_index] = Some(cancel);
        self.tasks.spawn(async move {
            let outcome = tokio::select! {
                biased;
                _ = cancelled => ResourceActionResult::Cancelled,
                occupancy = occupancy => match occupancy {
                    Some(Occupancy::Open) => ResourceActionResult::Ok,
                    Some(Occupancy::Lingering) => ResourceActionResult::PartiallyRunning,
                    Some(Occupancy::Vacant) => ResourceActionResult::NotRunning,
                    None => ResourceActionResult::Failed {
                        reason: "the HTTP API does not run".to_owned(),
                        is_fatal: true,
                    },
                },
            };
            TaskResult::ActionFinished { ticket_index, resource_index, operation_id, outcome }
        });
    }

    pub(super) fn handle_seat_usage(&mut self, ticket: &str, usage: SeatUsage) {
        if let Some(index) = self.index_by_name.get(ticket).copied() {
            self.tickets[index].borrowers.usage = usage;
            let is_lent = self.tickets[index].settings.lend().is_some();
            let input = Input::InheritedBorrowers(is_lent && usage.are_seats_withheld);
            self.step_state_machine(super::now(), index, input);
            self.report_readiness();
        }
    }

    /// Abandons the start of a holder without a borrower, and resumes it if one comes (L6).
    pub(super) fn monitor_borrowers(&mut self, now: HolderTime, index: usize) {
        let entry = &mut self.tickets[index];
        let Some(timeout) = entry.settings.lend().map(tierce_config::LendConfig::start_timeout)
        else {
            return;
        };
        let has_failed = entry.state_machine.phase() == RunPhase::Failed;
        let is_expected = entry.needs_borrower() && entry.has_open_seats() && !has_failed;
        let monitor = &mut entry.borrowers;
        monitor.has_timed_out &= has_failed;
        if !is_expected || monitor.usage.has_stable_borrower || monitor.usage.are_seats_withheld {
            monitor.start_deadline = None;
            if monitor.usage.has_stable_borrower && std::mem::take(&mut monitor.has_timed_out) {
                self.step_state_machine(now, index, Input::Retry);
            }
        } else if now >= *monitor.start_deadline.get_or_insert(now + timeout) {
            (monitor.start_deadline, monitor.has_timed_out) = (None, true);
            let reason = format!("no borrower has kept running for {}", format_duration(timeout));
            self.step_state_machine(now, index, Input::AbandonStart(reason));
        }
    }
}
