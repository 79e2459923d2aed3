//! Queries the kernel for the carrier state of the network interfaces. The calls may block briefly.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;

/// Maps each local address that has lost its carrier to the name of its interface. An address is
/// left out if it is also on an interface with a carrier.
pub(crate) fn addresses_without_carrier() -> BTreeMap<IpAddr, String> {
    let ip = |interface: &InterfaceAddress| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|a| IpAddr::V4(a.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|a| IpAddr::V6(a.ip())))
    };
    let interfaces = getifaddrs().into_iter().flatten();
    let (up, down): (Vec<_>, Vec<_>) =
        interfaces.partition(|interface| interface.flags.contains(InterfaceFlags::IFF_RUNNING));
    let down =
        down.into_iter().filter_map(|interface| Some((ip(&interface)?, interface.interface_name)));
    down.filter(|(address, _)| up.iter().all(|interface| ip(interface) != Some(*address))).collect()
}

/// Returns true if every target either has no route from `source`, or is routed over an interface
/// without a carrier. Returns false for an empty list. Sends no packets.
pub fn all_targets_lack_route_or_carrier(source: IpAddr, targets: &[SocketAddr]) -> bool {
    let unplugged = addresses_without_carrier();
    let is_unreachable = |target: &SocketAddr| {
        let source = match target {
            _ if !source.is_unspecified() => source,
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let Ok(socket) = UdpSocket::bind((source, 0)) else { return false };
        match socket.connect(target).and_then(|()| socket.local_addr()) {
            Ok(local) => unplugged.contains_key(&local.ip()),
            Err(e) => e.kind() == ErrorKind::NetworkUnreachable,
        }
    };
    !targets.is_empty() && targets.iter().all(is_unreachable)
}
