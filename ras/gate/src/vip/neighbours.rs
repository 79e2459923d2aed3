//! Finds the links on which neighbours resolve an address.
//!
//! Linux answers ARP on any interface for all addresses of the host (the weak host model). So an
//! IPv4 address on `lo` works in a LAN, whose neighbours must then hear of a move. An announcement
//! that the kernel would not confirm is harmful: it takes the address from a load balancer.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use nix::net::if_::if_indextoname;

use super::port::IFLA_LINKINFO;
use super::{AssignedAddress, Link, VipError, VipManager};
use crate::netlink::find_attr;

const IFLA_INFO_KIND: u16 = 1;
const IFF_NOARP: u32 = 0x80;
const STRICT_RP_FILTER: u32 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ArpProperties {
    is_loopback_or_dummy: bool,
    is_enabled: bool,
}

impl ArpProperties {
    pub(super) fn parse(flags: u32, link_attrs: &[u8]) -> Self {
        let info = find_attr(link_attrs, IFLA_LINKINFO);
        let kind = info.and_then(|info| find_attr(info, IFLA_INFO_KIND));
        Self {
            is_loopback_or_dummy: flags & super::IFF_LOOPBACK != 0
                || matches!(kind, Some(b"dummy\0")),
            is_enabled: flags & IFF_NOARP == 0,
        }
    }
}

impl Link {
    /// Returns true if only other links can answer ARP for an `address` that is on this one.
    pub fn relies_on_weak_host_arp(&self, address: IpAddr) -> bool {
        address.is_ipv4() && self.arp.is_loopback_or_dummy
    }
}

/// Returns the value in force, which is the greater of the link's own and that of `all`.
fn read_ipv4_setting(link: Link, setting: &str) -> Option<u32> {
    let read = |name: &str| {
        let path = Path::new("/proc/sys/net/ipv4/conf").join(name).join(setting);
        std::fs::read_to_string(path).ok()?.trim().parse::<u32>().ok()
    };
    let name = if_indextoname(link.index).ok()?;
    Some(read("all")?.max(read(name.to_str().ok()?)?))
}

impl VipManager {
    /// Returns the Ethernet interfaces that are up, and that answer for `address` in `assigned`.
    ///
    /// # Errors
    ///
    /// Fails if a netlink request fails.
    pub fn find_ethernet_links(
        &mut self,
        assigned: &[AssignedAddress],
        address: IpAddr,
    ) -> Result<Vec<Link>, VipError> {
        let mut links = Vec::new();
        for copy in assigned.iter().filter(|copy| copy.ip == address && !copy.has_failed_dad) {
            if let Some(owner) = self.query_link(copy.link_index, None)? {
                links.extend(self.find_answering_links(assigned, owner, address)?);
            }
        }
        links.retain(|link| link.is_up && link.mac.is_some());
        Ok(links)
    }

    /// Returns the links on which to announce an `address` that is on `owner`. `assigned` matters
    /// only if [`Link::relies_on_weak_host_arp`] is true.
    ///
    /// # Errors
    ///
    /// Fails if a netlink request fails.
    pub fn find_answering_links(
        &mut self,
        assigned: &[AssignedAddress],
        owner: Link,
        address: IpAddr,
    ) -> Result<Vec<Link>, VipError> {
        if !owner.relies_on_weak_host_arp(address) {
            return Ok(vec![owner]);
        }
        let on_link = assigned.iter().filter(|own| {
            let service = AssignedAddress { ip: address, ..**own };
            own.ip.is_ipv4() && !own.is_on(owner) && own.ipv4_subnet() == service.ipv4_subnet()
        });
        let indexes: BTreeSet<u32> = on_link.map(|own| own.link_index).collect();
        let mut links = Vec::new();
        for index in indexes {
            // A link answers only for the addresses of its own VRF.
            links.extend(self.query_link(index, None)?.filter(|link| {
                link.is_up
                    && link.mac.is_some()
                    && link.arp.is_enabled
                    && link.master == owner.master
            }));
        }
        // With these filters, each client's route determines which of the links answers.
        if links.len() > 1 {
            links.retain(|&link| {
                read_ipv4_setting(link, "arp_filter") == Some(0)
                    && read_ipv4_setting(link, "rp_filter") != Some(STRICT_RP_FILTER)
            });
        }
        links.retain(|&link| match read_ipv4_setting(link, "arp_ignore") {
            Some(0) => true,
            Some(3) => assigned.iter().any(|a| a.ip == address && a.scope < libc::RT_SCOPE_HOST),
            _ => false,
        });
        Ok(links)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vip::test_namespace::{enter_namespace_with, run_ip};

    #[test]
    fn loopback_address_is_announced_only_where_the_kernel_answers() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        enter_namespace_with(&["10.9.0.1/24", "fd09::1/64 nodad"]);
        for address in ["10.9.0.50", "10.9.0.51 scope host", "10.8.0.50", "fd09::50"] {
            run_ip(&format!("address add dev lo {address}"));
        }
        let mut vip = VipManager::open().unwrap();
        tierce_tests::wait::wait_for("a carrier", std::time::Duration::from_secs(5), || {
            run_ip("link show v0").contains("state UP")
        });
        let assigned = vip.list_addresses().unwrap();
        for (ip, all, own, count) in [
            ("10.9.0.50", "0", "0", 1),
            ("10.9.0.50", "1", "0", 0),
            ("10.9.0.50", "0", "2", 0),
            ("10.9.0.50", "1", "3", 1),
            ("10.9.0.51", "0", "3", 0),
            ("10.8.0.50", "0", "0", 0),
            ("fd09::50", "0", "0", 0),
        ] {
            std::fs::write("/proc/sys/net/ipv4/conf/all/arp_ignore", all).unwrap();
            std::fs::write("/proc/sys/net/ipv4/conf/v0/arp_ignore", own).unwrap();
            let links = vip.find_ethernet_links(&assigned, ip.parse().unwrap()).unwrap();
            assert_eq!(links.len(), count, "{ip} with arp_ignore {all} and {own}");
        }
    }
}
