//! Puts a ticket's addresses on `lo` while its resources start, so that they can bind to them.
//!
//! Only an address behind a shut gate gets a placeholder, so no client arrives early.

use std::collections::BTreeSet;
use std::time::Duration;

use tierce_config::AddressConfig;

use super::RunPhase;
use super::endpoints::{Endpoints, prefix_length};
use super::event_loop::RunnerTask;

const MAX_PLACEHOLDER_LIFETIME: Duration = Duration::from_mins(10);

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
    pub(super) fn add_placeholders(&mut self, index: usize, start_timeout: Duration) {
        let entry = &mut self.tickets[index];
        let addresses = entry.settings.addresses.iter();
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
        entry.placeholders.clear();
        let lifetime = start_timeout.min(MAX_PLACEHOLDER_LIFETIME);
        for address in addresses.into_iter().filter(|address| !permanent.contains(&address.ip)) {
            let interface = address.interface.as_deref().unwrap_or_default();
            match vip.add_placeholder(interface, address.ip, lifetime) {
                Ok(()) => entry.placeholders.push(address.clone()),
                Err(reason) => {
                    tracing::warn!(ip = %address.ip, %reason, "resources cannot bind to it yet");
                }
            }
        }
    }

    /// Removes the placeholders once the addresses are in place, or the start has ended.
    pub(super) fn remove_unneeded_placeholders(&mut self, index: usize) {
        let entry = &mut self.tickets[index];
        let has_addresses = entry.state_machine.needs_endpoint_renewals();
        let is_starting = entry.state_machine.phase() == RunPhase::Starting && !has_addresses;
        if entry.placeholders.is_empty() || is_starting {
            return;
        }
        let Ok(vip) = self.endpoints.vip_manager() else { return };
        for address in std::mem::take(&mut entry.placeholders) {
            if !(has_addresses && placeholder_becomes_address(&address))
                && let Err(reason) = vip.delete_placeholder(address.ip)
            {
                tracing::warn!(ip = %address.ip, %reason, "its copy on lo stays until it expires");
            }
        }
    }
}
