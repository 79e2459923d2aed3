//! Applies reloaded addresses, routes and names to a running ticket, without a restart.
//!
//! The new endpoints open before the old ones close. If one of them cannot open, the old ones stay
//! in force, so a mistake in the file causes no outage. For the same reason, a change that would
//! end all working sessions of a route waits for the next start.

use tierce_api::finding::Finding;
use tierce_config::AddressConfig;
use tierce_enforcement::runner::Input;
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::time::HolderTime;

use super::RunPhase;
use super::endpoints::{EndpointError, Endpoints, is_gated, prefix_length};
use super::event_loop::{ManagedTicket, RunnerTask};
use super::settings::TicketSettings;
use crate::routes::have_same_routers;

#[derive(Default)]
pub(super) enum EndpointReload {
    #[default]
    Idle,
    /// Waits until the ticket runs.
    Due,
    /// Waits until the routers end the sessions, as they do when they get a key.
    AwaitsSessionLoss,
    /// The next reload or the next stop ends this state.
    Failed(String),
}

impl TicketSettings {
    fn has_same_endpoints(&self, other: &Self) -> bool {
        (&self.addresses, &self.dns, &self.routes) == (&other.addresses, &other.dns, &other.routes)
    }

    fn has_address_on_same_interface(&self, address: &AddressConfig) -> bool {
        self.addresses.iter().any(|own| own.ip == address.ip && own.interface == address.interface)
    }

    fn copy_endpoints_from(&mut self, other: &Self) {
        self.addresses.clone_from(&other.addresses);
        self.dns.clone_from(&other.dns);
        self.routes.clone_from(&other.routes);
    }
}

impl ManagedTicket {
    pub(super) fn endpoint_reload_finding(&self) -> Option<Finding> {
        let EndpointReload::Failed(reason) = &self.endpoint_reload else { return None };
        let name = &self.settings.name;
        Some(Finding::site_fault(
            format!("{name} keeps its old addresses, routes and names: {reason}"),
            remedy!("correct that, then: {}", Tierce::ConfigReload),
        ))
    }
}

impl Endpoints {
    /// Finds the mistakes that `new` adds to `current`, before any address is set.
    fn prepare_reloaded(
        &mut self,
        current: &TicketSettings,
        new: &TicketSettings,
    ) -> Result<(), EndpointError> {
        // Preparing a route would reduce it to a standby's route for a moment.
        let without_routes = TicketSettings { routes: Vec::new(), ..new.clone() };
        if let Some(reason) = self.prepare_for_ticket(&without_routes) {
            return Err(EndpointError::Unavailable(reason));
        }
        let added = new.addresses.iter().filter(|a| !current.has_address_on_same_interface(a));
        for name in added.filter_map(|address| address.interface.as_ref()) {
            self.vip_manager()?.find_link(name)?;
        }
        for route in &new.routes {
            self.route_announcers.get_or_spawn_announcer(route)?;
        }
        Ok(())
    }

    /// Takes down the addresses of `old` that `new` lacks, or has in another place. An address that
    /// cannot be taken down is dropped from `old`, so that it keeps its gate.
    fn remove_replaced_addresses(&mut self, old: &mut TicketSettings, new: &TicketSettings) {
        let place = |address: &AddressConfig| (address.interface.clone(), prefix_length(address));
        for address in old.addresses.clone() {
            let result = match new.addresses.iter().find(|kept| kept.ip == address.ip) {
                Some(kept) if place(kept) == place(&address) => Ok(()),
                Some(_) => self.delete_address(&address),
                None => self.shut_address(old, &address),
            };
            if let Err(reason) = result {
                tracing::error!(ip = %address.ip, %reason, "cannot remove an old service address");
                old.addresses.retain(|other| other.ip != address.ip);
            }
        }
    }
}

impl RunnerTask {
    /// Does nothing if the resources change too, because they may need the old addresses until they
    /// restart.
    pub(super) fn apply_pending_endpoints(&mut self, now: HolderTime, index: usize) {
        let entry = &self.tickets[index];
        let (EndpointReload::Due, Some(pending)) =
            (&entry.endpoint_reload, &entry.pending_settings)
        else {
            return;
        };
        let (machine, current) = (&entry.state_machine, &entry.settings);
        let is_serving = machine.phase() == RunPhase::Running
            && (machine.are_endpoints_open() || !current.plan.has_endpoints);
        let deadline = self.endpoints_shut_at(index).filter(|at| is_serving && now < *at);
        let Some(deadline) = deadline else { return };
        let mut new = current.clone();
        new.copy_endpoints_from(pending);
        let (is_applicable, term) = (
            new.has_same_components_and_endpoints(pending) && !current.has_same_endpoints(pending),
            machine.term(),
        );
        let would_interrupt =
            self.endpoints.route_announcers.would_interrupt(&current.routes, &new.routes);
        let keeps_routers = have_same_routers(&current.routes, &new.routes);
        self.tickets[index].endpoint_reload = EndpointReload::Idle;
        if !is_applicable {
            return;
        }
        if would_interrupt {
            let message = if keeps_routers {
                self.tickets[index].endpoint_reload = EndpointReload::AwaitsSessionLoss;
                "the new routes wait for the next start, or until the routers end their sessions"
            } else {
                "the new routes wait for the next start: they keep no working session"
            };
            return self.log_and_record_warning(index, message);
        }
        let current = &self.tickets[index].settings;
        let prepared = self.endpoints.prepare_reloaded(current, &new);
        let may_have_set_addresses = prepared.is_ok();
        let result = prepared.and_then(|()| self.endpoints.open(&new, term, Some(deadline)));
        // A reload must not replace a working address with one that cannot be set. An address
        // that the ticket has already would be missing under the old settings too.
        let result = result.and_then(|mut skipped| {
            skipped.retain(|(address, _)| !current.has_address_on_same_interface(address));
            skipped.pop().map_or(Ok(()), |(_, error)| Err(error))
        });
        let mut retired = match result {
            Ok(()) => std::mem::replace(&mut self.tickets[index].settings, new),
            Err(_) => new,
        };
        let kept = &self.tickets[index].settings;
        if may_have_set_addresses {
            self.endpoints.remove_replaced_addresses(&mut retired, kept);
        }
        // This undoes a failed attempt. Also, the kernel removes an IPv4 address together with the
        // first one of its subnet.
        let prepared = self.endpoints.prepare_reloaded(kept, kept);
        if let Err(reason) = prepared.and(self.endpoints.open(kept, term, Some(deadline))) {
            tracing::error!(ticket = kept.name, %reason, "cannot reopen the endpoints");
        }
        self.release_unused_endpoints(&retired);
        self.are_reconciler_units_stale = true;
        // Another ticket may have taken over an address that was just removed.
        self.renew_endpoints();
        match result {
            Ok(()) => self.complete_endpoint_reload(now, index),
            Err(error) => {
                let message =
                    format!("the new addresses, routes and names cannot be used: {error}");
                self.log_and_record_warning(index, &message);
                self.tickets[index].endpoint_reload = EndpointReload::Failed(error.to_string());
            }
        }
    }

    /// Applies a change that has waited for working sessions, once they are gone.
    pub(super) fn apply_endpoints_after_session_loss(&mut self, now: HolderTime, index: usize) {
        let entry = &mut self.tickets[index];
        if let (EndpointReload::AwaitsSessionLoss, Some(pending)) =
            (&entry.endpoint_reload, &entry.pending_settings)
            && !self
                .endpoints
                .route_announcers
                .would_interrupt(&entry.settings.routes, &pending.routes)
        {
            entry.endpoint_reload = EndpointReload::Due;
            self.apply_pending_endpoints(now, index);
        }
    }

    fn complete_endpoint_reload(&mut self, now: HolderTime, index: usize) {
        let entry = &mut self.tickets[index];
        let requires_guard = entry.pending_settings.as_ref().is_some_and(|s| s.plan.requires_guard);
        entry.configured_settings.copy_endpoints_from(&entry.settings);
        for plan in [&mut entry.settings.plan, &mut entry.configured_settings.plan] {
            plan.has_endpoints = true;
            plan.requires_guard |= requires_guard;
        }
        entry.state_machine.add_endpoints(requires_guard);
        entry.pending_settings.take_if(|pending| *pending == entry.configured_settings);
        entry.address_reannounce_times = Endpoints::reannounce_times(&entry.settings, now);
        tracing::info!(ticket = entry.settings.name, "new endpoints applied");
        self.queue_history_line(index, None, "new addresses, routes and names are in force");
        self.step_state_machine(now, index, Input::Tick);
    }

    /// Frees the gates and routes of `old` that no ticket uses any more.
    pub(super) fn release_unused_endpoints(&mut self, old: &TicketSettings) {
        let tickets = || self.tickets.iter().map(|entry| &entry.settings);
        let routes: Vec<_> = tickets().flat_map(|settings| &settings.routes).collect();
        self.endpoints.route_announcers.remove_unused(&old.routes, &routes);
        for ip in old.addresses.iter().map(|address| address.ip) {
            if !tickets().any(|t| t.addresses.iter().any(|a| a.ip == ip && is_gated(t, a))) {
                self.endpoints.remove_from_gate(ip);
            }
        }
    }
}
