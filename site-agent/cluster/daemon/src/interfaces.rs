//! Queries the kernel for the carrier and the addresses of interfaces. Calls may block briefly.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::libc::{RTM_DELADDR, RTMGRP_IPV4_IFADDR, RTMGRP_IPV6_IFADDR};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, socket,
};
use tierce_sys::task::spawn_blocking;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

fn ip_address(interface: &InterfaceAddress) -> Option<IpAddr> {
    let address = interface.address?;
    let v4 = address.as_sockaddr_in().map(|a| IpAddr::V4(a.ip()));
    v4.or_else(|| address.as_sockaddr_in6().map(|a| IpAddr::V6(a.ip())))
}

/// Returns when `address` has been on an interface, and is on none any more. Does not block.
pub(crate) async fn wait_for_address_removal(address: IpAddr) -> io::Result<()> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let events = socket(AddressFamily::Netlink, SockType::Raw, flags, SockProtocol::NetlinkRoute)?;
    let groups = (RTMGRP_IPV4_IFADDR | RTMGRP_IPV6_IFADDR) as u32;
    bind(events.as_raw_fd(), &NetlinkAddr::new(0, groups))?;
    // SAFETY: the `AsyncFd` owns the descriptor, which stays open and the same while it lives.
    let events = unsafe { AsyncFd::register_with_interest(events, Interest::READABLE)? };
    let is_assigned =
        move || getifaddrs().map(|mut all| all.any(|a| ip_address(&a) == Some(address)));
    let mut was_assigned = false;
    loop {
        match spawn_blocking(is_assigned).await?? {
            false if was_assigned => return Ok(()),
            state => was_assigned = state,
        }
        // Each notification is one datagram, whose type follows a length of four bytes.
        let mut header = [0; 6];
        loop {
            let result = events
                .async_io(Interest::READABLE, |fd| {
                    Ok(recv(fd.as_raw_fd(), &mut header, MsgFlags::empty())?)
                })
                .await;
            // An error means that the kernel has dropped notifications.
            if result.is_err() || !was_assigned || header[4..] == RTM_DELADDR.to_ne_bytes() {
                break;
            }
        }
    }
}

/// Maps each local address that has lost its carrier to the name of its interface. An address is
/// left out if it is also on an interface with a carrier.
pub(crate) fn addresses_without_carrier() -> BTreeMap<IpAddr, String> {
    let interfaces = getifaddrs().into_iter().flatten();
    let (up, down): (Vec<_>, Vec<_>) =
        interfaces.partition(|interface| interface.flags.contains(InterfaceFlags::IFF_RUNNING));
    let down = down
        .into_iter()
        .filter_map(|interface| Some((ip_address(&interface)?, interface.interface_name)));
    down.filter(|(address, _)| up.iter().all(|interface| ip_address(interface) != Some(*address)))
        .collect()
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
