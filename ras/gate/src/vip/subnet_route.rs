//! Keeps the route of an IPv6 subnet, which the kernel removes with its last permanent address.

use std::net::IpAddr;

use nix::errno::Errno;

use super::{AssignedAddress, Link, VipManager};
use crate::netlink::{NLM_F_ACK, NLM_F_CREATE, NLM_F_REQUEST, parse_attrs};

/// Asks for the table's entry instead of a route to the one destination.
const RTM_F_FIB_MATCH: u32 = 0x2000;

pub(super) struct SubnetRoute {
    /// `struct rtmsg`, which ends with four bytes of flags.
    header: [u8; 12],
    attributes: Vec<u8>,
}

impl VipManager {
    /// Returns the route that the kernel has made for a permanent address on Ethernet. It uses a
    /// lookup, because a dump of a router's tables would delay the takeover.
    pub(super) fn find_subnet_route(
        &mut self,
        link: Link,
        address: AssignedAddress,
    ) -> Option<SubnetRoute> {
        let IpAddr::V6(ip) = address.ip else { return None };
        if !address.is_permanent || link.mac.is_none() {
            return None;
        }
        // The address itself would match its local route, and adjacent ones are often local too.
        let neighbour = ip.to_bits() ^ u128::MAX.checked_shr(address.prefix_len.into())?;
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
                route = Some(SubnetRoute { header, attributes: attributes.to_vec() });
            }
        });
        result.ok().and(route)
    }

    /// Fails with `EEXIST` if another address has kept the route.
    pub(super) fn restore_subnet_route(&mut self, route: &SubnetRoute) -> Result<(), Errno> {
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
        self.route_socket.send_and_await_acks(seq.wrapping_sub(1), seq, seq)
    }
}
