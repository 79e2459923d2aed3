//! Drives the repair of routes, and withdraws those that no completed stop has withdrawn: the
//! routes of a ticket whose stop has failed, and those that an earlier agent has left behind.

use std::time::Duration;

use tierce_ticket::time::HolderTime;

use super::RunPhase;
use super::event_loop::RunnerTask;

const ROUTE_SWEEP_INTERVAL: Duration = Duration::from_millis(500);

impl RunnerTask {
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
                settings.routes.iter().for_each(|route| announcers.ensure_withdrawn(route));
            }
        }
    }
}
