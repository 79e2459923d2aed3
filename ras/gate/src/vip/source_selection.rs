//! Keeps the kernel from choosing a gated address as the source of the host's own connections,
//! which a shut gate would drop.
//!
//! An IPv6 address is deprecated. An address label would not do, because it has no effect on a
//! destination whose label matches no source. An IPv4 address is only reported: to reorder it, we
//! would have to delete it, which can take the subnet's route away.

use std::collections::BTreeMap;
use std::net::IpAddr;

use nix::errno::Errno;

use super::{AssignedAddress, RTM_NEWADDR, VipError, errno_mapper, visit_addresses};
use crate::GuardedAddress;
use crate::netlink::{
    NLM_F_ACK, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkFamily, NetlinkSocket, parse_attrs,
};

/// The size of `struct ifaddrmsg`.
const HEADER_LEN: usize = 8;

/// Returns the shut IPv4 addresses that the host prefers to its own.
pub(crate) fn avoid_as_sources(guarded: &[GuardedAddress]) -> Result<Vec<IpAddr>, VipError> {
    if guarded.is_empty() {
        return Ok(Vec::new());
    }
    let is_shut: BTreeMap<IpAddr, bool> =
        guarded.iter().map(|gate| (gate.address, gate.time_until_shut.is_none())).collect();
    let mut socket =
        NetlinkSocket::open(NetlinkFamily::Route).map_err(errno_mapper("netlink socket"))?;
    let (mut ungated, mut gated) = (Vec::new(), Vec::new());
    visit_addresses(&mut socket, |address, body| {
        if address.is_deprecated || address.has_failed_dad {
            return;
        }
        match is_shut.get(&address.ip) {
            None => ungated.push(address),
            Some(&shut) if address.is_permanent => gated.push((address, shut, body.to_vec())),
            // Whoever renews the lifetime would undo the change.
            Some(_) => {}
        }
    })?;
    let (mut shut_sources, mut result) = (Vec::new(), Ok(()));
    for (address, shut, body) in gated {
        // Without such a substitute, the kernel would take a source from another network.
        if ungated.iter().any(|own| shares_ipv6_subnet(&address, own)) {
            result = result.and(deprecate_address(&mut socket, &body));
        } else if shut && ungated.iter().any(|own| address.is_primary_for(own)) {
            shut_sources.push(address.ip);
        }
    }
    result.map(|()| shut_sources).map_err(errno_mapper("deprecate the address"))
}

fn shares_ipv6_subnet(address: &AssignedAddress, other: &AssignedAddress) -> bool {
    let (IpAddr::V6(ip), IpAddr::V6(other_ip)) = (address.ip, other.ip) else { return false };
    let common_bits = (ip.to_bits() ^ other_ip.to_bits()).leading_zeros();
    // Either may be a /128 within the subnet of the other.
    address.link_index == other.link_index
        && common_bits >= u32::from(address.prefix_len.min(other.prefix_len))
}

/// Repeats the kernel's description of the address, which preserves its metric, peer and flags.
fn deprecate_address(socket: &mut NetlinkSocket, body: &[u8]) -> Result<(), Errno> {
    let (header, attributes) = body.split_at(HEADER_LEN);
    let seq = socket.next_seq();
    let out = &mut socket.request_buffer;
    out.clear();
    out.start_message(RTM_NEWADDR, NLM_F_REQUEST | NLM_F_ACK | NLM_F_REPLACE, seq, header);
    for (kind, payload) in parse_attrs(attributes) {
        let mut payload = payload.to_vec();
        if kind == libc::IFA_CACHEINFO
            && let Some(preferred_lifetime) = payload.first_chunk_mut::<4>()
        {
            *preferred_lifetime = [0; 4];
        }
        out.put_attr(kind, &payload);
    }
    socket.send_and_await_acks(seq.wrapping_sub(1), seq, seq)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::vip::VipManager;
    use crate::vip::test_namespace::{enter_namespace_with, run_ip};

    #[test]
    fn host_keeps_its_own_sources_and_routes() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        enter_namespace_with(&[
            "10.9.0.50/24",
            "10.9.0.51/24",
            "10.9.0.1/24 noprefixroute",
            "fd09::1/64 nodad",
            "fd09::51/128 nodad",
            "fd09::50/64 nodad metric 7",
            "2001:db8::50/64 nodad",
        ]);
        let list_routes = || run_ip("route show") + &run_ip("-6 route show root fd00::/8");
        let routes = list_routes().replace(" linkdown", "");
        let guarded = ["10.9.0.50", "10.9.0.51", "fd09::50", "fd09::51", "2001:db8::50"]
            .map(|ip| GuardedAddress { address: ip.parse().unwrap(), time_until_shut: None });
        assert_eq!(avoid_as_sources(&guarded).unwrap(), [guarded[0].address]);
        for (target, source) in [("fd09::53", "fd09::1"), ("2001:db8::3", "2001:db8::50")] {
            let route = run_ip(&format!("route get {target}"));
            assert!(route.contains(&format!("src {source} ")), "{route}");
        }
        assert_eq!(list_routes().replace(" linkdown", ""), routes);
    }

    #[test]
    fn subnet_route_outlasts_the_adoption_of_its_only_address() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        enter_namespace_with(&[
            "fd07::50/64 nodad metric 7",
            "fd08::50/64 nodad",
            "fd09::50/64 nodad noprefixroute",
        ]);
        let list_routes = || run_ip("-6 route show root fd00::/8").replace(" linkdown", "");
        let (routes, mut vip) = (list_routes(), VipManager::open().unwrap());
        let link = vip.find_link("v0").unwrap();
        for (ip, len) in [("fd07::50", 128), ("fd08::50", 64), ("fd09::50", 128)] {
            let ip = ip.parse().unwrap();
            for _ in 0..2 {
                vip.add_address(link, ip, len, Duration::from_secs(50)).unwrap();
                assert_eq!(list_routes(), routes, "with {ip}");
            }
            vip.delete_address(link, ip, len).unwrap();
            assert_eq!(list_routes(), routes, "without {ip}");
        }
    }

    #[test]
    fn adopted_address_takes_nothing_of_the_host_when_it_expires() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        enter_namespace_with(&["fd09::1/64 nodad", "fd09::50/64 nodad", "10.9.0.50/24"]);
        std::fs::write("/proc/sys/net/ipv4/conf/v0/promote_secondaries", "0").unwrap();
        let mut vip = VipManager::open().unwrap();
        let link = vip.find_link("v0").unwrap();
        assert!(!link.promotes_secondaries);
        for (ip, len) in [("fd09::50", 128), ("10.9.0.50", 24)] {
            vip.add_address(link, ip.parse().unwrap(), len, Duration::from_secs(50)).unwrap();
        }
        assert!(run_ip("address show dev v0").contains("fd09::50/128"));
        let route = run_ip("-6 route show fd09::/64");
        assert!(!route.is_empty() && !route.contains("expires"), "{route}");
        assert!(vip.find_link("v0").unwrap().promotes_secondaries);
    }
}
