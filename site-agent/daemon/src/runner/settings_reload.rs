//! Applies the tickets' settings, at the runner's start and after a reload.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use tierce_config::{GateConfig, TicketConfig};
use tierce_enforcement::runner::{Input, TicketStateMachine};
use tierce_ticket::time::HolderTime;

use super::borrowers::BorrowerMonitor;
use super::clock;
use super::dns::DnsUpdateState;
use super::endpoint_reload::EndpointReload;
use super::event_loop::{ManagedTicket, RunnerTask};
use super::promotion_timer::PromotionTimer;
use super::readiness::ReadinessChecks;
use super::settings::TicketSettings;

impl RunnerTask {
    /// New tickets are added and probed at once. Existing tickets get their new settings after
    /// their resources have stopped, unless only their endpoints change. Handlers apply at once.
    /// `adopt_until` applies to the new tickets, as in [`TicketStateMachine::new`].
    pub(super) fn load_ticket_settings(
        &mut self,
        tickets: &[TicketConfig],
        adopt_until: Option<HolderTime>,
    ) {
        // A data driver looks its ticket up, to find the sites with a copy.
        self.options.config.tickets =
            tickets.iter().filter(|t| t.data.is_some()).cloned().collect();
        let now = clock::now();
        let has_guard = self.guard.is_enabled();
        let mut configured_names = BTreeSet::new();
        let is_clustered = self.backend.is_clustered();
        let has_work = |t: &&TicketConfig| is_clustered || TicketSettings::has_anything_to_run(t);
        self.protection_inputs.ticket_configs.clear();
        for ticket in tickets.iter().filter(has_work) {
            self.protection_inputs.ticket_configs.insert(ticket.name.clone(), ticket.clone());
            let settings = TicketSettings::new(ticket, &self.timing, has_guard, &*self.backend);
            configured_names.insert(settings.name.clone());
            match self.index_by_name.get(&settings.name).copied() {
                Some(index) => {
                    self.apply_handlers(now, index, &settings.readiness_handlers);
                    let is_unchanged = settings == self.tickets[index].configured_settings;
                    self.tickets[index].pending_settings = (!is_unchanged).then_some(settings);
                    self.tickets_with_pending_effects.insert(index);
                }
                None => self.add_ticket(now, settings, adopt_until),
            }
        }
        for index in 0..self.tickets.len() {
            if !configured_names.contains(&self.tickets[index].settings.name) {
                self.apply_handlers(now, index, &[]);
                let empty = TicketSettings::empty(&self.tickets[index].settings.name);
                self.tickets[index].pending_settings = Some(empty); // no longer configured
                self.tickets_with_pending_effects.insert(index);
            }
        }
        for index in 0..self.tickets.len() {
            self.tickets[index].endpoint_reload = EndpointReload::Due;
            self.apply_pending_endpoints(now, index);
        }
        // Log only at trace level, because the hash would let a reader test guesses of the
        // passwords in the settings.
        tracing::trace!(
            "the settings have the fingerprint {:016x}",
            self.settings_fingerprint(&configured_names)
        );
    }

    /// An old handler must not judge a running service, because its program may be deleted next.
    fn apply_handlers(&mut self, now: HolderTime, index: usize, handlers: &[GateConfig]) {
        let entry = &mut self.tickets[index];
        let is_active = entry.state_machine.should_run();
        entry.readiness_checks.set_handlers(handlers, now, is_active);
        for settings in [&mut entry.settings, &mut entry.configured_settings] {
            settings.readiness_handlers = handlers.to_vec();
        }
    }

    /// A hash of all settings with which these tickets would start next.
    fn settings_fingerprint(&self, tickets: &BTreeSet<String>) -> u64 {
        let tickets = tickets.iter().map(|name| &self.tickets[self.index_by_name[name]]);
        let settings: Vec<_> = tickets
            .map(|t| t.pending_settings.as_ref().unwrap_or(&t.configured_settings))
            .collect();
        let mut hasher = DefaultHasher::new();
        format!("{:?}", (settings, self.executor.settings(), self.timing)).hash(&mut hasher);
        hasher.finish()
    }

    pub(super) fn add_ticket(
        &mut self,
        now: HolderTime,
        mut settings: TicketSettings,
        adopt_until: Option<HolderTime>,
    ) {
        let configured = settings.clone();
        let start_blocker = self.endpoints.prepare_for_ticket(&settings);
        settings.plan.start_refusal_reason =
            settings.plan.start_refusal_reason.take().or(start_blocker);
        self.are_reconciler_units_stale = true;
        let index = self.tickets.len();
        self.tickets.push(ManagedTicket {
            state_machine: TicketStateMachine::new(settings.plan.clone(), now, adopt_until),
            readiness_checks: ReadinessChecks::new(&settings.readiness_handlers, now),
            action_cancel_senders: settings.components.iter().map(|_| None).collect(),
            pending_settings: None,
            endpoint_reload: EndpointReload::Idle,
            id: None,
            pinned_deadline: None,
            is_adopting: false,
            address_reannounce_times: Vec::new(),
            placeholders: Vec::new(),
            dns_update: DnsUpdateState::default(),
            next_timer_at: None,
            last_action_at: now,
            promotion_timer: PromotionTimer::default(),
            borrowers: BorrowerMonitor::default(),
            settings,
            configured_settings: configured,
        });
        self.index_by_name.insert(self.tickets[index].settings.name.clone(), index);
        self.publish_lend_settings(index);
        self.refresh_containment(index);
        self.tickets_with_pending_effects.insert(index);
    }

    /// Changes only the endpoints while the ticket has running resources or actions.
    pub(super) fn apply_pending_settings(&mut self, now: HolderTime, index: usize) {
        let entry = &mut self.tickets[index];
        if !entry.state_machine.is_stopped_and_idle() {
            return self.apply_pending_endpoints(now, index);
        }
        entry.endpoint_reload = EndpointReload::Idle;
        let Some(mut settings) = entry.pending_settings.take() else {
            return entry.state_machine.resume_after_reconfigure(now);
        };
        entry.configured_settings = settings.clone();
        self.cancel_dns_update(index); // a preconnected client has the old settings
        let start_blocker = self.endpoints.prepare_for_ticket(&settings);
        settings.plan.start_refusal_reason =
            settings.plan.start_refusal_reason.take().or(start_blocker);
        let entry = &mut self.tickets[index];
        entry.state_machine.replace_plan(settings.plan.clone());
        entry.readiness_checks.set_handlers(&settings.readiness_handlers, now, false);
        entry.action_cancel_senders = settings.components.iter().map(|_| None).collect();
        let old = std::mem::replace(&mut entry.settings, settings);
        if old.routes != entry.settings.routes {
            // A session that stays may still carry a standby route of the old settings.
            self.endpoints.withdraw_routes(&entry.settings);
        }
        entry.state_machine.resume_after_reconfigure(now);
        self.release_unused_endpoints(&old);
        self.publish_lend_settings(index);
        if self.tickets[index].settings.lend().is_none() {
            self.step_state_machine(now, index, Input::InheritedBorrowers(false));
        }
        // Probe all resources now, because a newly configured one may be running already. The
        // standby's periodic probes would miss it if it has no monitor.
        self.step_state_machine(now, index, Input::PrepareTakeover);
        self.refresh_containment(index);
        self.are_reconciler_units_stale = true;
        tracing::info!(ticket = self.tickets[index].settings.name, "new settings applied");
        self.queue_history_line(index, None, "new settings are in force");
        self.report_readiness();
    }
}
