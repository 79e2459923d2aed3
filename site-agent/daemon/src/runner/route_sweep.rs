//! Drives the repair of routes, and withdraws those that no completed stop has withdrawn: the
//! routes of a ticket whose stop has failed, and those that an earlier agent has left behind.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_ticket::time::HolderTime;

use super::RunPhase;
use super::event_loop::RunnerTask;
use crate::endpoint_report::RivalRoutes;

const ROUTE_SWEEP_INTERVAL: Duration = Duration::from_millis(500);

impl RunnerTask {
    /// Corrects the standby routes at once, because the sweep waits for the end of the grace.
    pub(super) fn apply_rival_routes(&mut self, mut rivals: BTreeMap<String, RivalRoutes>) {
        let announcers = &mut self.endpoints.route_announcers;
        for entry in self.tickets.iter().filter(|entry| !entry.settings.routes.is_empty()) {
            let (settings, machine) = (&entry.settings, &entry.state_machine);
            let rivals = rivals.remove(&settings.name).unwrap_or_default();
            let changed = announcers.set_rival_routes(&settings.name, &settings.routes, rivals);
            if !machine.should_run() && machine.phase() == RunPhase::Stopped {
                for route in changed {
                    announcers.ensure_withdrawn(&settings.name, route);
                }
            }
        }
        // A reload can give the remaining tickets their first routes.
        for (ticket, rivals) in rivals {
            announcers.set_rival_routes(&ticket, &[], rivals);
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
