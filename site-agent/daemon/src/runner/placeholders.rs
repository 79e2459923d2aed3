//! Puts a ticket's addresses on `lo` while its resources start, so that they can bind to them.
//!
//! Only an address behind a gate gets a placeholder, so no client arrives early. Like the address,
//! the placeholder expires with the lease.

use std::collections::BTreeSet;
use std::net::IpAddr;

use tierce_config::AddressConfig;
use tierce_gate::vip::{VipError, VipManager};
use tierce_ticket::time::HolderTime;

use super::address_refresher::AddressRefresh;
use super::endpoints::{Endpoints, prefix_length};
use super::event_loop::RunnerTask;
use super::{RunPhase, clock};

/// Adds or renews a placeholder, unless `deadline` has passed.
pub(super) fn set_placeholder(
    vip: &mut VipManager,
    interface: &str,
    ip: IpAddr,
    deadline: HolderTime,
) -> Result<(), VipError> {
    let now = clock::now();
    if now >= deadline {
        return Ok(());
    }
    vip.add_placeholder(interface, ip, deadline.since(now))
}

fn placeholder_becomes_address(address: &AddressConfig) -> bool {
    let host_prefix_len = if address.ip.is_ipv4() { 32 } else { 128 };
    address.interface.as_deref() == Some("lo") && prefix_length(address) == host_prefix_len
}

/// Removes the placeholders of an agent that has failed during a start.
pub(super) fn remove_leftover_placeholders(endpoints: &mut Endpoints, addresses: &[AddressConfig]) {
    let Ok(vip) = endpoints.vip_manager() else { return };
    let (Ok(loopback), Ok(assigned)) = (vip.find_link("lo"), vip.list_addresses()) else { return };
    for copy in assigned.iter().filter(|copy| copy.is_on(loopback) && !copy.is_permanent) {
        if addresses.iter().any(|address| address.ip == copy.ip && address.interface.is_some()) {
            let _ = vip.delete_placeholder(copy.ip); // otherwise it expires
        }
    }
}

impl RunnerTask {
    /// Call it before each start action. A failure is only logged, because most services bind to
    /// all addresses.
    pub(super) fn add_placeholders(&mut self, index: usize) {
        let Some(deadline) = self.endpoints_shut_at(index) else { return };
        let entry = &mut self.tickets[index];
        let addresses = entry.settings.addresses.iter();
        // Lease renewals keep the placeholders of an earlier action.
        let addresses = addresses.filter(|address| !entry.placeholders.contains(address));
        let mut addresses: Vec<_> = addresses.filter(|a| a.interface.is_some()).collect();
        addresses.retain(|address| self.endpoints.has_working_gate(&entry.settings, address));
        if addresses.is_empty()
            || entry.is_adopting
            || entry.state_machine.needs_endpoint_renewals()
        {
            return;
        }
        let Ok(vip) = self.endpoints.vip_manager() else { return };
        let Ok(assigned) = vip.list_addresses() else { return };
        let permanent = assigned.iter().filter(|address| address.is_permanent);
        let permanent: BTreeSet<_> = permanent.map(|address| address.ip).collect();
        for address in addresses.into_iter().filter(|address| !permanent.contains(&address.ip)) {
            let interface = address.interface.as_deref().unwrap_or_default();
            match set_placeholder(vip, interface, address.ip, deadline) {
                Ok(()) => entry.placeholders.push(address.clone()),
                Err(reason) => tracing::warn!(
                    ip = %address.ip,
                    %reason,
                    "cannot put the address on lo for the start; if a service fails to bind to it, \
                     let the service listen on all addresses"
                ),
            }
        }
    }

    pub(super) fn placeholder_refreshes(&self) -> Vec<AddressRefresh> {
        let mut refreshes = Vec::new();
        for (index, entry) in self.tickets.iter().enumerate() {
            refreshes.extend(entry.placeholders.iter().filter_map(|address| {
                Some(AddressRefresh {
                    ip: address.ip,
                    prefix_len: prefix_length(address),
                    interface: address.interface.clone(),
                    deadline: self.endpoints_shut_at(index)?,
                    outlives_lease: false,
                    is_placeholder: true,
                })
            }));
        }
        refreshes
    }

    /// Removes the placeholders once the addresses are in place, or the start has ended.
    pub(super) fn remove_unneeded_placeholders(&mut self, index: usize) {
        let entry = &mut self.tickets[index];
        let has_addresses = entry.state_machine.needs_endpoint_renewals();
        let is_starting = entry.state_machine.phase() == RunPhase::Starting && !has_addresses;
        if entry.placeholders.is_empty() || is_starting {
            return;
        }
        for address in std::mem::take(&mut entry.placeholders) {
            if has_addresses && placeholder_becomes_address(&address) {
                continue;
            }
            self.endpoints.cancel_refresh(address.ip);
            if let Ok(vip) = self.endpoints.vip_manager()
                && let Err(reason) = vip.delete_placeholder(address.ip)
            {
                let ip = address.ip;
                tracing::warn!(%ip, %reason, "cannot remove the copy on lo; it expires by itself");
            }
        }
    }
}
