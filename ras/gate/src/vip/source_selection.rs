//! Keeps the kernel from choosing a gated address as the source of the host's own connections,
//! which a shut gate would drop.
//!
//! An IPv6 address is deprecated. An address label would not do, because it has no effect on a
//! destination whose label matches no source. Other addresses are only reported: to reorder an
//! IPv4 address, we would have to delete it, which can take the subnet's route away.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use nix::errno::Errno;

use super::{AssignedAddress, RTM_NEWADDR, VipError, errno_mapper, visit_addresses};
use crate::GuardedAddress;
use crate::netlink::{
    NLM_F_ACK, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkFamily, NetlinkSocket, parse_attrs,
};

/// The size of `struct ifaddrmsg`.
const HEADER_LEN: usize = 8;

/// Only a default route leads to these. They are reserved (RFC 1112, RFC 9637).
const DEFAULT_ROUTE_TARGETS: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(240, 0, 0, 1)),
    IpAddr::V6(Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 1)),
];

#[derive(Default)]
struct GatedSources {
    /// The kernel's descriptions of the IPv6 addresses that can be deprecated.
    replaceable: Vec<Vec<u8>>,
    /// The host prefers these to its own addresses, and only the operator can change that.
    preferred: Vec<IpAddr>,
}

fn classify_sources(
    socket: &mut NetlinkSocket,
    gated_ips: &BTreeSet<IpAddr>,
) -> Result<GatedSources, VipError> {
    let (mut ungated, mut gated) = (Vec::new(), Vec::new());
    visit_addresses(socket, |address, body| {
        if address.is_deprecated || address.has_failed_dad {
            return;
        }
        if gated_ips.contains(&address.ip) {
            gated.push((address, body.to_vec()));
        } else {
            ungated.push(address);
        }
    })?;
    let default_sources = DEFAULT_ROUTE_TARGETS.map(find_source);
    let mut sources = GatedSources::default();
    for (address, body) in gated {
        let is_default_source = default_sources.contains(&Some(address.ip));
        let is_preferred_to = |own: &AssignedAddress| {
            let is_global = own.scope == libc::RT_SCOPE_UNIVERSE;
            address.is_permanent && address.is_primary_for(own)
                || is_default_source && is_global && own.ip.is_ipv4() == address.ip.is_ipv4()
        };
        // Whoever renews a lifetime would undo the change. Without a substitute in the subnet, the
        // kernel would take a source from another network.
        if address.is_permanent && ungated.iter().any(|own| shares_ipv6_subnet(&address, own)) {
            sources.replaceable.push(body);
        } else if ungated.iter().any(is_preferred_to) {
            sources.preferred.push(address.ip);
        }
    }
    Ok(sources)
}

pub(super) fn has_ipv4_default_route() -> bool {
    find_source(DEFAULT_ROUTE_TARGETS[0]).is_some()
}

/// Sends no packet.
fn find_source(target: IpAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((target, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns those of `ips` whose shut gates would drop the host's own connections: a subnet's
/// primary IPv4 address, or the default route's source.
///
/// # Errors
///
/// Fails if the addresses cannot be listed.
pub fn find_preferred_sources(ips: &BTreeSet<IpAddr>) -> Result<Vec<IpAddr>, VipError> {
    let mut socket =
        NetlinkSocket::open(NetlinkFamily::Route).map_err(errno_mapper("netlink socket"))?;
    Ok(classify_sources(&mut socket, ips)?.preferred)
}

/// Returns the shut addresses that the host still prefers to its own.
pub(crate) fn avoid_as_sources(guarded: &[GuardedAddress]) -> Result<Vec<IpAddr>, VipError> {
    if guarded.is_empty() {
        return Ok(Vec::new());
    }
    let mut socket =
        NetlinkSocket::open(NetlinkFamily::Route).map_err(errno_mapper("netlink socket"))?;
    let GatedSources { replaceable, mut preferred } =
        classify_sources(&mut socket, &guarded.iter().map(|gate| gate.address).collect())?;
    preferred.retain(|ip| guarded.iter().any(|g| g.address == *ip && g.time_until_shut.is_none()));
    let mut result = Ok(());
    for body in replaceable {
        result = result.and(deprecate_address(&mut socket, &body));
    }
    result.map(|()| preferred).map_err(errno_mapper("deprecate the address"))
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
    fn default_routes_source_is_found_until_the_host_has_a_better_one() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        enter_namespace_with(&["10.9.0.50/24 valid_lft 90 preferred_lft 90", "fd09::50/64 nodad"]);
        run_ip("route add default via 10.9.0.254");
        run_ip("route add default via fd09::254");
        let ips = ["10.9.0.50", "fd09::50"].map(|ip| ip.parse().unwrap());
        let preferred = || find_preferred_sources(&ips.into()).unwrap();
        assert!(preferred().is_empty(), "the host has no other address");
        run_ip("link set lo up");
        run_ip("address add 10.8.0.1/32 dev lo");
        run_ip("address add fd08::1/128 dev lo");
        assert_eq!(preferred(), ips);
        run_ip("route change default via 10.9.0.254 src 10.8.0.1");
        run_ip("address change fd09::50/64 dev v0 preferred_lft 0");
        assert!(preferred().is_empty());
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
