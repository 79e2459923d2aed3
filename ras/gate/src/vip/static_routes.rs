//! Restores an interface's static IPv4 routes, which the kernel deletes with its last IPv4 address.
//!
//! A loopback address on the interface would keep them too. But it would become the interface's
//! first address, to which NAT's `REDIRECT` sends its clients.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::time::Duration;

use libc::{RTA_DST, RTA_GATEWAY, RTA_METRICS, RTA_OIF, RTA_PREFSRC, RTA_PRIORITY, RTA_TABLE};
use tierce_sys::clock::monotonic;

use super::{AssignedAddress, Link, VipManager};
use crate::netlink::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_REQUEST, NetlinkFamily, NetlinkSocket, find_attr,
    parse_attrs,
};

const RTA_VIA: u16 = 18;
const RTNH_F_ONLINK: u32 = 4;
const RESTORED_ATTRIBUTES: [u16; 8] =
    [RTA_DST, RTA_OIF, RTA_GATEWAY, RTA_VIA, RTA_PRIORITY, RTA_PREFSRC, RTA_METRICS, RTA_TABLE];
/// One listing thus serves all addresses of a stop.
const MAX_LISTING_AGE: Duration = Duration::from_millis(200);

pub(super) struct StaticRoute {
    /// `struct rtmsg`, which ends with four bytes of flags.
    header: [u8; 12],
    attributes: Vec<u8>,
}

/// The addresses that the last deletions have left.
#[derive(Debug)]
pub(super) struct AddressListing {
    addresses: Vec<AssignedAddress>,
    expires_at: Duration,
}

impl VipManager {
    /// Returns the routes that would go with this IPv4 address. Call it just before the deletion.
    pub(super) fn find_endangered_routes(
        &mut self,
        link: Link,
        address: IpAddr,
        prefix_len: u8,
    ) -> Vec<StaticRoute> {
        let recent = self.address_listing.take().filter(|listing| monotonic() < listing.expires_at);
        let Some(mut listing) = recent.or_else(|| {
            let addresses = self.list_addresses().ok()?;
            Some(AddressListing { addresses, expires_at: monotonic() + MAX_LISTING_AGE })
        }) else {
            return Vec::new();
        };
        let is_target = |a: &mut AssignedAddress| {
            a.is_on(link) && (a.ip, a.prefix_len) == (address, prefix_len)
        };
        let was_present = listing.addresses.extract_if(.., is_target).count() > 0;
        let is_last = !listing.addresses.iter().any(|a| a.is_on(link) && a.ip.is_ipv4());
        self.address_listing = Some(listing);
        if was_present && is_last { list_static_routes(link) } else { Vec::new() }
    }

    /// The kernel refuses a route that needs the deleted address, as its source or for its gateway.
    pub(super) fn restore_static_routes(&mut self, routes: &[StaticRoute]) {
        for StaticRoute { header, attributes } in routes {
            let seq = self.route_socket.next_seq();
            let out = &mut self.route_socket.request_buffer;
            out.clear();
            let flags = NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE;
            out.start_message(libc::RTM_NEWROUTE, flags, seq, header);
            for (kind, payload) in parse_attrs(attributes) {
                if RESTORED_ATTRIBUTES.contains(&kind) {
                    out.put_attr(kind, payload);
                }
            }
            let _ = self.route_socket.send_and_await_acks(seq.wrapping_sub(1), seq, seq);
        }
    }
}

/// Lists the routes to neighbours first, because a gateway may need them. Routing daemons restore
/// their own routes.
fn list_static_routes(link: Link) -> Vec<StaticRoute> {
    let mut routes = Vec::new();
    // The dump of a full Internet table is cut short, which would leave a shared socket busy.
    let Ok(mut socket) = NetlinkSocket::open(NetlinkFamily::Route) else { return routes };
    let (seq, mut request) = (socket.next_seq(), [0; 12]);
    request[0] = libc::AF_INET as u8;
    let flags = NLM_F_REQUEST | NLM_F_DUMP;
    socket.request_buffer.start_message(libc::RTM_GETROUTE, flags, seq, &request);
    let _ = socket.dump(seq, |message| {
        let Some((&header, attributes)) = message.body.split_first_chunk::<12>() else { return };
        let [_, _, _, _, _, protocol, _, _, flags @ ..] = header;
        if [libc::RTPROT_BOOT, libc::RTPROT_STATIC].contains(&protocol)
            && find_attr(attributes, RTA_OIF) == Some(&link.index.to_ne_bytes())
        {
            let mut route = StaticRoute { header, attributes: attributes.to_vec() };
            // Only the kernel may set flags such as `linkdown`.
            let flags = u32::from_ne_bytes(flags) & RTNH_F_ONLINK;
            route.header[8..].copy_from_slice(&flags.to_ne_bytes());
            routes.push(route);
        }
    });
    routes.sort_by_key(|StaticRoute { header: [_, _, _, _, _, _, scope, ..], .. }| Reverse(*scope));
    routes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vip::test_namespace::{enter_namespace_with, run_ip};

    #[test]
    fn routes_outlast_the_only_addresses_of_an_interface() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        enter_namespace_with(&["10.8.0.100/32"]);
        for route in [
            "192.0.2.1 dev v0",
            "172.21.0.0/16 via 192.0.2.1 metric 7 mtu 1400",
            "default via 10.8.0.3 dev v0 onlink table 1000 proto static",
        ] {
            run_ip(&format!("route add {route}"));
        }
        let list_routes =
            || run_ip("-4 route show table all type unicast").replace(" linkdown", "");
        let (routes, mut vip) = (list_routes(), VipManager::open().unwrap());
        let link = vip.find_link("v0").unwrap();
        let services = ["10.8.0.100", "10.8.0.101"].map(|ip| ip.parse().unwrap());
        for _ in 0..2 {
            for ip in services {
                vip.add_address(link, ip, 32, Duration::from_secs(50)).unwrap();
            }
            for ip in services {
                vip.delete_address(link, ip, 32).unwrap();
            }
            assert_eq!(list_routes(), routes);
        }
    }
}
