//! Opens and shuts a ticket's endpoints: kernel gate, service address and routes.
//!
//! The gate and the address are opened and shut first. They are this node's own data plane,
//! and take effect regardless of stale routes and caches (the first rule in switchover.md). Routes
//! and DNS records follow. Both carry the term, so a newer holder automatically overrules an older
//! one (the second rule). A site that releases a ticket leaves the DNS records unchanged.
//!
//! Sockets and BGP sessions are opened when the settings are read, long before a grant. So opening
//! the endpoints takes a few system calls and no fork.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use tierce_api::control::RouteView;
use tierce_config::GateMode;
use tierce_config::{AddressConfig, Config};
use tierce_gate::vip::{
    ANNOUNCE_SCHEDULE, AssignedAddress, Link, RouteStore, VipError, VipManager,
};
use tierce_gate::{Deadline, Gate, GateError, IntentStore, ShutPolicy};
use tierce_reconciler::Reconciler;
use tierce_ticket::ids::Term;
use tierce_ticket::time::HolderTime;

use super::address_refresher::{AddressRefresh, AddressRefresher};
use super::address_repair::{AddressRepairTarget, AddressWriter, INFINITE_ADDRESS_LIFETIME};
use super::connection_cleanup::ConnectionCleanupQueue;
use super::settings::{LeaseLossAction, TicketSettings};
use crate::routes::RouteAnnouncers;

/// The kernel keeps an address for at least one second, so a much shorter lease refreshes it only
/// this often. Each refresh takes the kernel's global routing lock, and wakes all routing daemons.
const SHORT_LEASE_REFRESH_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Debug, thiserror::Error)]
pub(crate) enum EndpointError {
    #[error(transparent)]
    Gate(#[from] GateError),
    #[error(transparent)]
    Address(#[from] VipError),
    #[error(transparent)]
    Route(#[from] crate::routes::RouteUpdateError),
    /// The gate or the sockets for managing addresses could not be opened. The string is the cause.
    #[error("{0}")]
    Unavailable(String),
    #[error("no lease is known yet")]
    NoLease,
    #[error("the kernel gate is missing")]
    NoGate,
    #[error("the address sockets are not open")]
    AddressSocketsNotOpen,
}

enum LazyHandle<T> {
    Unopened,
    Ready(T),
    Unavailable(String),
}

/// Does for a node that stands by what a runner does at its start. A machine that has become a node
/// would otherwise keep dropping the packets of its former addresses, which the CIB now manages.
pub(crate) fn remove_stale_gates(config: &Config) {
    let stale_addresses = config.service_addresses_removed_since_save();
    if stale_addresses.is_empty() {
        return;
    }
    let mut endpoints = Endpoints::new(config);
    for address in stale_addresses {
        endpoints.remove_from_gate(address);
    }
    // The next start must not remove a gate that a resource has installed since.
    if let Err(error) = config.save_as_in_use_config() {
        tracing::warn!(reason = %error, "cannot save the active configuration");
    }
}

/// The kernel handles and router sessions that the endpoints of all tickets share.
pub(crate) struct Endpoints {
    gate: LazyHandle<Gate>,
    gate_intents: IntentStore,
    vip_manager: LazyHandle<VipManager>,
    route_store_path: PathBuf,
    address_refresher: Option<AddressRefresher>,
    pub(super) address_repair: AddressRepairTarget,
    addresses_refreshed_at: HolderTime,
    connection_cleanup: ConnectionCleanupQueue,
    pub(super) route_announcers: RouteAnnouncers,
    /// The error of the last gate renewal. Status shows it for every gated ticket.
    gate_renewal_error: Option<String>,
}

impl Endpoints {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            gate_intents: IntentStore::new(&config.runtime_dir()),
            gate: LazyHandle::Unopened,
            vip_manager: LazyHandle::Unopened,
            route_store_path: config.runtime_dir().join("routes"),
            address_refresher: None,
            address_repair: AddressRepairTarget::default(),
            addresses_refreshed_at: HolderTime::default(),
            connection_cleanup: ConnectionCleanupQueue::default(),
            route_announcers: RouteAnnouncers::new(config),
            gate_renewal_error: None,
        }
    }

    /// Opens the sockets and sessions that a ticket needs. Returns a reason if the ticket must not
    /// start.
    pub(crate) fn prepare_for_ticket(&mut self, settings: &TicketSettings) -> Option<String> {
        let mut start_blocker = None;
        for address in &settings.addresses {
            if is_gated(settings, address) {
                let result = self.add_to_gate(address);
                if let Err(reason) = result
                    && address.gate == GateMode::Required
                {
                    start_blocker =
                        Some(format!("gate = \"required\" for {}: {reason}", address.ip));
                }
            }
            if matches!(self.vip_manager, LazyHandle::Unopened) {
                let opened = self.open_address_sockets();
                self.vip_manager = match opened {
                    Ok(vip) => LazyHandle::Ready(vip),
                    Err(error) => LazyHandle::Unavailable(error.to_string()),
                };
            }
        }
        self.warn_if_standby_would_answer(settings);
        for route in &settings.routes {
            if let Err(reason) = self.route_announcers.start_announcer(&settings.name, route) {
                start_blocker = start_blocker.or(Some(format!("route: {reason}")));
            }
        }
        start_blocker
    }

    fn open_address_sockets(&mut self) -> Result<VipManager, EndpointError> {
        let store = RouteStore::open(self.route_store_path.clone());
        let open = || VipManager::open().map(|vip| vip.with_route_store(store.clone()));
        let writer = AddressWriter::new(open()?, self.address_repair.clone());
        self.address_refresher = Some(spawn_address_refresher(writer)?);
        Ok(open()?)
    }

    pub(super) fn has_working_gate(
        &self,
        settings: &TicketSettings,
        address: &AddressConfig,
    ) -> bool {
        is_gated(settings, address)
            && matches!(&self.gate, LazyHandle::Ready(gate) if gate.is_guarded(address.ip))
    }

    fn add_to_gate(&mut self, address: &AddressConfig) -> Result<(), EndpointError> {
        if matches!(self.gate, LazyHandle::Unopened) {
            self.gate = match Gate::install_with_intents(self.gate_intents.clone()) {
                Ok(gate) => LazyHandle::Ready(gate),
                Err(error) => LazyHandle::Unavailable(error.to_string()),
            };
        }
        match &mut self.gate {
            LazyHandle::Ready(gate) => {
                let guarded = gate.guard_address(address.ip);
                guarded
                    .and_then(|()| gate.set_shut_policy(address.ip, address.when_shut))
                    .inspect_err(|reason| {
                        tracing::warn!(ip = %address.ip, %reason, "cannot configure the gate");
                    })
                    .map_err(EndpointError::from)
            }
            LazyHandle::Unavailable(reason) => Err(EndpointError::Unavailable(reason.clone())),
            LazyHandle::Unopened => Ok(()),
        }
    }

    /// Removes an address from the gate, which would otherwise drop its packets for ever.
    pub(crate) fn remove_from_gate(&mut self, address: IpAddr) {
        self.gate_intents.remove(address);
        if matches!(self.gate, LazyHandle::Unopened)
            && let Ok(Some(_)) = Gate::read_status()
            && let Ok(gate) = Gate::install_with_intents(self.gate_intents.clone())
        {
            self.gate = LazyHandle::Ready(gate);
        }
        if let LazyHandle::Ready(gate) = &mut self.gate
            && let Err(reason) = gate.unguard_address(address)
        {
            tracing::warn!(
                %address,
                reason = %reason,
                "cannot remove the gate; it may still drop packets"
            );
        }
    }

    /// Opens the gate, adds the address and announces the routes. The kernel shuts the gate and
    /// removes the address at `deadline` unless they are renewed.
    ///
    /// An address whose interface is missing or lacks IPv6 is skipped if another one works, and its
    /// error is returned in `Ok`. Renewals retry it, and `health` reports the interface, which
    /// leads to a handover. Other errors stay fatal, because nothing else would move the ticket.
    pub(crate) fn open(
        &mut self,
        settings: &TicketSettings,
        term: Term,
        deadline: Option<HolderTime>,
    ) -> Result<Vec<(AddressConfig, EndpointError)>, EndpointError> {
        let mut skipped = Vec::new();
        for address in &settings.addresses {
            let deadline = if settings.lease_loss_action == LeaseLossAction::Freeze {
                None
            } else {
                Some(deadline.ok_or(EndpointError::NoLease)?)
            };
            self.connection_cleanup.mark_reopened(address.ip);
            self.open_gate(settings, address, deadline)?;
            match self.add_address(address, deadline) {
                Err(EndpointError::Address(
                    error @ (VipError::Ipv6Disabled | VipError::NoInterface(_)),
                )) if skipped.len() + 1 < settings.addresses.len() => {
                    tracing::warn!(ip = %address.ip, reason = %error, "cannot set the address");
                    skipped.push((address.clone(), EndpointError::Address(error)));
                }
                result => result?,
            }
        }
        if settings.addresses.iter().any(|address| address.interface.is_some()) {
            let vip = self.vip_manager()?;
            vip.restore_saved_routes();
            log_route_warnings(vip);
        }
        self.announce_address(settings);
        tracing::debug!(ticket = %settings.name, %term, "address open");
        for route in &settings.routes {
            self.route_announcers.announce(route, term)?;
        }
        tracing::debug!(ticket = %settings.name, %term, "routes announced");
        Ok(skipped)
    }

    fn open_gate(
        &mut self,
        settings: &TicketSettings,
        address: &AddressConfig,
        deadline: Option<HolderTime>,
    ) -> Result<(), EndpointError> {
        let required = address.gate == GateMode::Required;
        let (true, Some(deadline)) = (is_gated(settings, address), deadline) else { return Ok(()) };
        let LazyHandle::Ready(gate) = &mut self.gate else {
            // If the gate is required, `prepare_for_ticket` has already forbidden the start.
            return if required { Err(EndpointError::NoGate) } else { Ok(()) };
        };
        let opened = gate.renew(address.ip, Deadline(deadline.as_nanos()));
        self.gate_renewal_error = None;
        opened.map_err(EndpointError::from)
    }

    fn add_address(
        &mut self,
        address: &AddressConfig,
        deadline: Option<HolderTime>,
    ) -> Result<(), EndpointError> {
        let Some(name) = &address.interface else { return Ok(()) };
        let lifetime = deadline
            .map_or(INFINITE_ADDRESS_LIFETIME, |deadline| deadline.since(super::clock::now()));
        let vip = self.vip_manager()?;
        let link = vip.find_link(name)?;
        if let Some(lost_route) =
            vip.add_address(link, address.ip, prefix_length(address), lifetime)?
        {
            tracing::warn!(ip = %address.ip, "{lost_route}");
        }
        self.address_repair.record_assignment(address.ip, lifetime);
        Ok(())
    }

    pub(super) fn vip_manager(&mut self) -> Result<&mut VipManager, EndpointError> {
        match &mut self.vip_manager {
            LazyHandle::Ready(vip) => Ok(vip),
            LazyHandle::Unavailable(reason) => Err(EndpointError::Unavailable(reason.clone())),
            LazyHandle::Unopened => Err(EndpointError::AddressSocketsNotOpen),
        }
    }

    /// Returns the times at which to repeat the address announcement that `open` sends.
    pub(crate) fn reannounce_times(settings: &TicketSettings, now: HolderTime) -> Vec<HolderTime> {
        if settings.addresses.is_empty() {
            Vec::new()
        } else {
            ANNOUNCE_SCHEDULE.iter().skip(1).map(|d| now + *d).collect()
        }
    }

    /// Announces each address to the neighbours on its links. A failure is only logged, because the
    /// announcement is repeated.
    pub(crate) fn announce_address(&mut self, settings: &TicketSettings) {
        let mut assigned = Vec::new();
        for address in &settings.addresses {
            let ip = address.ip;
            let result = self.find_links(address, &mut assigned).and_then(|links| {
                let vip = self.vip_manager()?;
                let results = links.into_iter().map(|link| vip.announce_to_neighbours(link, ip));
                results.fold(Ok(()), Result::and).map_err(EndpointError::from)
            });
            if let Err(reason) = result {
                tracing::warn!(%ip, %reason, "cannot announce the address to its neighbours");
            }
        }
    }

    /// Returns the links on which neighbours resolve the address.
    /// `assigned` keeps the machine's addresses between calls, and is filled if it is empty.
    fn find_links(
        &mut self,
        address: &AddressConfig,
        assigned: &mut Vec<AssignedAddress>,
    ) -> Result<Vec<Link>, EndpointError> {
        let vip = self.vip_manager()?;
        let owner = address.interface.as_ref().map(|name| vip.find_link(name)).transpose()?;
        if assigned.is_empty() && owner.is_none_or(|link| link.relies_on_weak_host_arp(address.ip))
        {
            *assigned = vip.list_addresses()?;
        }
        Ok(match owner {
            Some(link) => vip.find_answering_links(assigned, link, address.ip)?,
            None => vip.find_ethernet_links(assigned, address.ip)?,
        })
    }

    /// Only warns, because this machine cannot tell whether another site is on the same link.
    fn warn_if_standby_would_answer(&mut self, settings: &TicketSettings) {
        let mut assigned = Vec::new();
        for address in settings.addresses.iter().filter(|a| a.interface.is_none()) {
            let is_silenced = match &self.gate {
                LazyHandle::Ready(gate) if is_gated(settings, address) => {
                    address.ip.is_ipv6() || gate.gates_arp()
                }
                _ => false,
            };
            if !is_silenced
                && self.find_links(address, &mut assigned).is_ok_and(|links| !links.is_empty())
            {
                tracing::warn!(
                    ip = %address.ip,
                    "no gate keeps a standby from answering neighbours for this address; if sites \
                     share the link, remove it from the system's configuration and set `interface`"
                );
            }
        }
    }

    /// Shuts the gates and removes the addresses. Tries all, and returns the first failure.
    pub(crate) fn shut(&mut self, settings: &TicketSettings) -> Result<(), EndpointError> {
        // A removal may read the routing table, which must not delay another address's gate.
        let addresses = settings.addresses.iter();
        let gates: Vec<_> = addresses.map(|a| (a, self.shut_gate(settings, a))).collect();
        let results = gates.into_iter().map(|(address, gate)| self.finish_shut(address, gate));
        results.fold(Ok(()), Result::and)
    }

    pub(super) fn shut_address(
        &mut self,
        settings: &TicketSettings,
        address: &AddressConfig,
    ) -> Result<(), EndpointError> {
        let gate_result = self.shut_gate(settings, address);
        self.finish_shut(address, gate_result)
    }

    /// Returns `None` if the address has no gate.
    fn shut_gate(
        &mut self,
        settings: &TicketSettings,
        address: &AddressConfig,
    ) -> Option<Result<(), GateError>> {
        let result = match &mut self.gate {
            LazyHandle::Ready(gate) if is_gated(settings, address) => Some(gate.shut(address.ip)),
            _ => None,
        };
        tracing::debug!(ticket = %settings.name, "address shut");
        result
    }

    /// Removes the address, and ends its connections.
    fn finish_shut(
        &mut self,
        address: &AddressConfig,
        gate_result: Option<Result<(), GateError>>,
    ) -> Result<(), EndpointError> {
        let delete_result = self.delete_address(address);
        if gate_result.is_some() || address.interface.is_some() {
            self.connection_cleanup.reset_sockets(address.ip);
        }
        // The connections that a standby forwards lead to the holder, and must go on.
        if gate_result.is_some() && address.when_shut != ShutPolicy::Forward {
            self.connection_cleanup.flush_conntrack(address.ip, address.interface.is_some());
        }
        match gate_result {
            None | Some(Ok(()) | Err(GateError::NotGuarded(_))) => delete_result,
            Some(Err(error)) => Err(error.into()),
        }
    }

    /// After this returns, no earlier renewal can add the address or its placeholder again.
    pub(super) fn cancel_refresh(&self, ip: IpAddr) {
        if let Some(refresher) = &self.address_refresher {
            refresher.cancel(ip);
        }
    }

    pub(super) fn delete_address(&mut self, address: &AddressConfig) -> Result<(), EndpointError> {
        self.cancel_refresh(address.ip);
        self.address_repair.record_removal(address.ip);
        let (Some(name), Ok(vip)) = (&address.interface, self.vip_manager()) else { return Ok(()) };
        match vip.find_link_of_address(name, address.ip) {
            Err(VipError::NoInterface(_)) => Ok(()), // the address is gone too
            link => {
                let result = vip.delete_address(link?, address.ip, prefix_length(address));
                log_route_warnings(vip);
                Ok(result?)
            }
        }
    }

    /// Only logs failures: safety does not depend on a withdrawal, because a newer term takes
    /// precedence.
    pub(crate) fn withdraw_routes(&mut self, settings: &TicketSettings) {
        for route in &settings.routes {
            if let Err(reason) = self.route_announcers.withdraw(&settings.name, route) {
                tracing::warn!(ticket = %settings.name, reason = %reason, "cannot withdraw the \
                     route");
            }
        }
    }

    /// Extends gates and address lifetimes. Gates with the same deadline share one transaction.
    pub(super) fn renew_gates_and_addresses(
        &mut self,
        open: &[(&TicketSettings, HolderTime)],
        placeholders: Vec<AddressRefresh>,
    ) {
        let mut by_deadline: BTreeMap<u64, Vec<&AddressConfig>> = BTreeMap::new();
        let mut leased = placeholders;
        for (settings, deadline) in open {
            let outlives_lease = settings.lease_loss_action == LeaseLossAction::Freeze;
            for address in &settings.addresses {
                if is_gated(settings, address) {
                    by_deadline.entry(deadline.as_nanos()).or_default().push(address);
                }
                leased.push(AddressRefresh {
                    ip: address.ip,
                    prefix_len: prefix_length(address),
                    interface: address.interface.clone(),
                    deadline: *deadline,
                    outlives_lease,
                    is_placeholder: false,
                });
            }
        }
        for (deadline, addresses) in by_deadline {
            self.renew_gate(&addresses, Deadline(deadline));
        }
        let now = super::clock::now();
        if now.since(self.addresses_refreshed_at) < SHORT_LEASE_REFRESH_INTERVAL
            && leased
                .iter()
                .all(|refresh| refresh.deadline.since(now) < SHORT_LEASE_REFRESH_INTERVAL)
        {
            return;
        }
        self.addresses_refreshed_at = now;
        let Some(refresher) = &self.address_refresher else { return };
        refresher.submit(leased.into_iter());
    }

    fn renew_gate(&mut self, addresses: &[&AddressConfig], deadline: Deadline) {
        let LazyHandle::Ready(gate) = &mut self.gate else { return };
        let ips: Vec<IpAddr> = addresses.iter().map(|address| address.ip).collect();
        let result = gate.renew_many(&ips, deadline);
        if let Err(reason) = &result {
            tracing::error!(reason = %reason, "cannot renew the gate");
        }
        self.gate_renewal_error = result.err().map(|error| error.to_string());
    }

    /// Describes the protection that the endpoints currently provide, which may differ from the
    /// configuration: the gate and address lifetime (L1), router timeouts (L3), and the precedence
    /// of newer terms (L4).
    pub(crate) fn describe_protections(
        &self,
        settings: &TicketSettings,
        is_open: bool,
    ) -> Vec<String> {
        let mut lines = Vec::new();
        for address in &settings.addresses {
            match (&self.gate, &self.gate_renewal_error) {
                _ if settings.lease_loss_action == LeaseLossAction::Freeze => {}
                _ if !is_gated(settings, address) => {
                    lines.push("no L1 kernel gate: it is off".into());
                }
                (LazyHandle::Ready(_), Some(reason)) | (LazyHandle::Unavailable(reason), _) => {
                    lines.push(format!("no L1 kernel gate: {reason}"));
                }
                (LazyHandle::Ready(_), None) if is_open => lines.push("L1 kernel gate".into()),
                _ => {}
            }
            if address.interface.is_some()
                && settings.lease_loss_action != LeaseLossAction::Freeze
                && is_open
            {
                lines.push("L1 address lifetime".into());
            }
        }
        for route in settings.routes.iter().filter(|_| is_open) {
            lines.extend(self.route_announcers.describe_protections(route));
        }
        if !settings.dns.is_empty() && is_open {
            lines.push("L4 newer term wins (DNS)".into());
        }
        let mut listed = BTreeSet::new();
        lines.retain(|line| listed.insert(line.clone()));
        lines
    }

    /// Tells the reconciler which addresses need a gate, and which of those that Tierce sets would
    /// answer at a standby.
    pub(super) fn publish_gate_coverage<'a>(
        &self,
        reconciler: &Reconciler,
        tickets: impl Iterator<Item = &'a TicketSettings>,
    ) {
        let has_gate = matches!(self.gate, LazyHandle::Ready(_));
        let addresses = tickets.flat_map(|t| t.addresses.iter().map(move |address| (t, address)));
        let addresses: Vec<_> = addresses.collect();
        let gated = addresses.iter().filter(|(t, a)| is_gated(t, a));
        reconciler.set_gated_addresses(gated.map(|(_, address)| address.ip).collect());
        let ungated = addresses
            .into_iter()
            .filter(|(t, a)| a.interface.is_some() && !(has_gate && is_gated(t, a)));
        self.address_repair.set_ungated_addresses(ungated.map(|(_, address)| address.ip).collect());
    }

    pub(crate) fn route_views(&self, settings: &TicketSettings) -> Vec<RouteView> {
        settings
            .routes
            .iter()
            .map(|route| self.route_announcers.route_view(route, &settings.addresses))
            .collect()
    }

    pub(crate) async fn close_router_sessions(&mut self) {
        self.route_announcers.shutdown().await;
    }
}

/// Puts the addresses of all tickets behind the gate, as a starting agent does. An address that an
/// agent holds open stays open.
pub(crate) fn gate_all_addresses(config: &Config) -> Result<Vec<IpAddr>, EndpointError> {
    let (mut endpoints, timing) = (Endpoints::new(config), config.timing());
    let mut addresses = Vec::new();
    for ticket in &config.tickets {
        let settings = TicketSettings::new(ticket, &timing, true, &crate::backend::Standalone);
        for address in settings.addresses.iter().filter(|a| is_gated(&settings, a)) {
            endpoints.add_to_gate(address)?;
            addresses.push(address.ip);
        }
    }
    Ok(addresses)
}

pub(super) fn log_route_warnings(vip: &VipManager) {
    for warning in vip.route_store().take_warnings() {
        tracing::warn!("{warning}");
    }
}

fn spawn_address_refresher(mut writer: AddressWriter) -> Result<AddressRefresher, EndpointError> {
    let apply = move |refresh| writer.apply(&refresh);
    AddressRefresher::spawn(apply)
        .map_err(|error| EndpointError::Unavailable(format!("cannot start a thread: {error}")))
}

pub(super) fn is_gated(settings: &TicketSettings, address: &AddressConfig) -> bool {
    // A gate shuts when the lease expires, but `freeze` must keep serving after that.
    address.gate != GateMode::Off && settings.lease_loss_action != LeaseLossAction::Freeze
}

pub(super) fn prefix_length(address: &AddressConfig) -> u8 {
    address.prefix_len.unwrap_or(if address.ip.is_ipv4() { 32 } else { 128 })
}
