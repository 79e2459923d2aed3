//! Keeps the route of an IPv6 subnet, which the kernel removes with its last permanent address.

use std::net::{IpAddr, Ipv6Addr};

use nix::errno::Errno;
use nix::net::if_::if_indextoname;

use super::{AssignedAddress, Link, VipManager};
use crate::netlink::{NLM_F_ACK, NLM_F_CREATE, NLM_F_REQUEST, parse_attrs};

/// Asks for the table's entry instead of a route to the one destination.
const RTM_F_FIB_MATCH: u32 = 0x2000;

#[derive(Debug, thiserror::Error)]
#[error(
    "cannot restore the subnet's route ({errno}), so this host may not reach its neighbours; run: \
     ip -6 route add {network}/{prefix_len} dev {interface}"
)]
pub struct LostSubnetRoute {
    network: Ipv6Addr,
    prefix_len: u8,
    interface: String,
    errno: Errno,
}

pub(super) struct SubnetRoute {
    network: Ipv6Addr,
    link: Link,
    /// `struct rtmsg`, which ends with four bytes of flags.
    header: [u8; 12],
    attributes: Vec<u8>,
}

impl VipManager {
    /// Returns the route that the kernel has made for a permanent address, except on `lo`. It uses
    /// a lookup, because a dump of a router's tables would delay the takeover.
    pub(super) fn find_subnet_route(
        &mut self,
        link: Link,
        address: AssignedAddress,
    ) -> Option<SubnetRoute> {
        let IpAddr::V6(ip) = address.ip else { return None };
        if !address.is_permanent || link.is_loopback {
            return None;
        }
        let host_mask = u128::MAX.checked_shr(address.prefix_len.into())?;
        let network = Ipv6Addr::from_bits(ip.to_bits() & !host_mask);
        // The address itself would match its local route, and adjacent ones are often local too.
        let neighbour = ip.to_bits() ^ host_mask;
        let mut request = [libc::AF_INET6 as u8, 128, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        request[8..].copy_from_slice(&RTM_F_FIB_MATCH.to_ne_bytes());
        let (seq, mut route) = (self.route_socket.next_seq(), None);
        let out = &mut self.route_socket.request_buffer;
        out.clear();
        out.start_message(libc::RTM_GETROUTE, NLM_F_REQUEST | NLM_F_ACK, seq, &request);
        out.put_attr(libc::RTA_DST, &neighbour.to_be_bytes());
        out.put_attr(libc::RTA_OIF, &link.index.to_ne_bytes());
        let result = self.route_socket.dump(seq, |message| {
            let Some((&header, attributes)) = message.body.split_first_chunk::<12>() else {
                return;
            };
            let [_, prefix_len, _, _, _, protocol, ..] = header;
            if prefix_len == address.prefix_len && protocol == libc::RTPROT_KERNEL {
                route =
                    Some(SubnetRoute { network, link, header, attributes: attributes.to_vec() });
            }
        });
        result.ok().and(route)
    }

    /// Also succeeds if another address has kept the route.
    pub(super) fn restore_subnet_route(
        &mut self,
        route: &SubnetRoute,
    ) -> Result<(), LostSubnetRoute> {
        let mut header = route.header;
        header[8..].fill(0); // Only the kernel may set flags such as `linkdown`.
        let seq = self.route_socket.next_seq();
        let out = &mut self.route_socket.request_buffer;
        out.clear();
        let flags = NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE;
        out.start_message(libc::RTM_NEWROUTE, flags, seq, &header);
        for (kind, payload) in parse_attrs(&route.attributes) {
            if [libc::RTA_DST, libc::RTA_OIF, libc::RTA_PRIORITY, libc::RTA_TABLE].contains(&kind) {
                out.put_attr(kind, payload);
            }
        }
        match self.route_socket.send_and_await_acks(seq.wrapping_sub(1), seq, seq) {
            Ok(()) | Err(Errno::EEXIST) => Ok(()),
            Err(errno) => {
                let [_, prefix_len, ..] = header;
                let interface = if_indextoname(route.link.index).map_or_else(
                    |_| "INTERFACE".into(),
                    |name| name.to_string_lossy().into_owned(),
                );
                Err(LostSubnetRoute { network: route.network, prefix_len, interface, errno })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::vip::test_namespace::{enter_namespace_with, run_ip};

    #[test]
    fn tunnel_keeps_the_route_of_an_adopted_address() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        enter_namespace_with(&[]);
        run_ip("tuntap add t0 mode tun");
        run_ip("link set t0 up");
        run_ip("address add fd09::50/64 dev t0 nodad");
        let (mut vip, lifetime) = (VipManager::open().unwrap(), Duration::from_secs(50));
        let link = vip.find_link("t0").unwrap();
        for (ip, len) in [("fd09::50", 128), ("10.9.0.50", 24)] {
            vip.add_address(link, ip.parse().unwrap(), len, lifetime).unwrap();
        }
        assert_ne!(run_ip("-6 route show fd09::/64"), "");
        assert_ne!(run_ip("route show 10.9.0.0/24"), "");
    }

    #[test]
    fn only_a_lost_route_is_reported_with_its_remedy() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        enter_namespace_with(&["fd09::50/64 nodad"]);
        let mut vip = VipManager::open().unwrap();
        let link = vip.find_link("v0").unwrap();
        let address = vip.find_ipv6_address(link, "fd09::50".parse().unwrap()).unwrap().unwrap();
        let route = vip.find_subnet_route(link, address).unwrap();
        vip.restore_subnet_route(&route).unwrap();
        run_ip("link set v0 down");
        let message = vip.restore_subnet_route(&route).unwrap_err().to_string();
        assert!(message.ends_with("ip -6 route add fd09::/64 dev v0"), "{message}");
    }
}
