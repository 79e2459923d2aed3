//! Drives the repair of routes, and withdraws those that no completed stop has withdrawn: the
//! routes of a ticket whose stop has failed, and those that an earlier agent has left behind.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_ticket::time::HolderTime;

use super::RunPhase;
use super::event_loop::RunnerTask;
use crate::endpoint_report::RemotePrefixes;

const ROUTE_SWEEP_INTERVAL: Duration = Duration::from_millis(500);

impl RunnerTask {
    /// Corrects the standby routes at once, because the sweep waits for the end of the grace.
    pub(super) fn apply_remote_prefixes(
        &mut self,
        by_ticket: Option<BTreeMap<String, RemotePrefixes>>,
    ) {
        let settings = self.tickets.iter().map(|entry| &entry.settings);
        let routes = settings.flat_map(|s| s.routes.iter().map(|route| (s.name.as_str(), route)));
        let routes: Vec<_> = routes.collect();
        let announcers = &mut self.endpoints.route_announcers;
        for (ticket, route) in announcers.set_remote_prefixes(&routes, by_ticket) {
            let Some(&index) = self.index_by_name.get(ticket) else { continue };
            let machine = &self.tickets[index].state_machine;
            // Only the built-in speaker has standby routes, and it inherits no holder's route.
            let is_idle = matches!(machine.phase(), RunPhase::Probing | RunPhase::Stopped);
            if is_idle && !machine.should_run() {
                announcers.ensure_withdrawn(ticket, route);
            }
        }
    }

    pub(super) fn sweep_routes(&mut self, now: HolderTime) {
        if now < self.next_route_sweep_at {
            return;
        }
        self.next_route_sweep_at = now + ROUTE_SWEEP_INTERVAL;
        let settings = self.tickets.iter().map(|entry| &entry.settings);
        let routes = settings.flat_map(|s| s.routes.iter().map(|route| (s.name.as_str(), route)));
        self.endpoints.route_announcers.repair_routes(&routes.collect::<Vec<_>>());
        // Until the end of the grace, a restarted agent may still adopt its tickets (S6).
        if now < self.startup_grace_deadline {
            return;
        }
        let in_use: Vec<_> = self.tickets.iter().flat_map(|entry| &entry.settings.routes).collect();
        self.endpoints.route_announcers.set_routes_in_use(&in_use);
        for index in 0..self.tickets.len() {
            self.apply_endpoints_after_session_loss(now, index);
            let (settings, machine) =
                (&self.tickets[index].settings, &self.tickets[index].state_machine);
            let is_stopping_under_lease = || {
                machine.phase() == RunPhase::Stopping
                    && self.endpoints_shut_at(index).is_some_and(|at| now < at)
            };
            if !machine.should_run() && !is_stopping_under_lease() {
                let announcers = &mut self.endpoints.route_announcers;
                for route in &settings.routes {
                    announcers.ensure_withdrawn(&settings.name, route);
                }
            }
        }
    }
}
