//! Puts the service address on an interface, and tells the neighbours that it has moved.
//!
//! The address has a lifetime in the kernel, so it disappears if the agent dies. That lifetime is
//! too coarse to enforce a lease: it is rounded up to whole seconds, and the kernel removes an IPv4
//! address up to a third of a second late. Safety therefore relies on the gate, which blocks the
//! traffic of an address that lingers.
//!
//! This module has no timers. After opening the gate, the caller sends the announcements at the
//! times in [`ANNOUNCE_SCHEDULE`]. They go through a packet socket and bypass the gate, so send
//! them only while the gate is open.

#[forbid(unsafe_code)]
mod frames;
#[forbid(unsafe_code)]
mod neighbours;
#[forbid(unsafe_code)]
mod placeholder;
#[forbid(unsafe_code)]
pub mod port;
#[forbid(unsafe_code)]
mod route_store;
#[forbid(unsafe_code)]
pub mod source_selection;
#[forbid(unsafe_code)]
mod static_routes;
#[forbid(unsafe_code)]
mod subnet_route;
#[cfg(test)]
mod test_namespace;

use crate::netlink::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkFamily,
    NetlinkSocket, find_attr,
};
use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;
use thiserror::Error;

use frames::{build_gratuitous_arp, build_neighbour_advertisement};
pub use route_store::{RouteStore, RouteWarning};
pub use subnet_route::LostSubnetRoute;

/// When to announce an address, measured from the opening of the gate. Announcements are repeated,
/// because the first may be lost and switches may be slow.
pub const ANNOUNCE_SCHEDULE: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_millis(100),
    Duration::from_millis(1100),
    Duration::from_millis(2100),
];

const RTM_NEWLINK: u16 = 16;
const RTM_GETLINK: u16 = 18;
const RTM_SETLINK: u16 = 19;
const RTM_NEWADDR: u16 = 20;
const RTM_DELADDR: u16 = 21;
const RTM_GETADDR: u16 = 22;
const IFLA_AF_SPEC: u16 = 26;
const IFLA_INET_CONF: u16 = 1;
const IFLA_INET6_CONF: u16 = 2;
const DEVCONF_FORWARDING: usize = 0;
const DEVCONF_DISABLE_IPV6: usize = 26;
const IPV4_DEVCONF_PROMOTE_SECONDARIES: u16 = 20;
const IFA_FLAGS: u16 = 8;
const IFA_RT_PRIORITY: u16 = 9;
const IFA_F_SECONDARY: u8 = 0x01;
const IFA_F_DADFAILED: u8 = 0x08;
const IFA_F_DEPRECATED: u8 = 0x20;
const IFA_F_PERMANENT: u8 = 0x80;
const RT_SCOPE_LINK: u8 = 253;
const ARPHRD_ETHER: u16 = 1;
const IFF_LOOPBACK: u32 = 0x08;
const IFF_RUNNING: u32 = 0x40;
/// Skips duplicate address detection: the ticket determines the owner, and the address must work
/// immediately.
const IFA_F_NODAD: u32 = 0x02;
/// Keeps the kernel from adding a route for the service address's whole prefix. On `lo`, that
/// route would capture the subnet. FRR 10 does not count an address with this flag as connected.
const IFA_F_NOPREFIXROUTE: u32 = 0x200;

#[derive(Debug, Error)]
pub enum VipError {
    #[error(
        "not permitted to change addresses or send announcements; run with CAP_NET_ADMIN and \
         CAP_NET_RAW"
    )]
    NotPermitted,
    #[error("no interface {0:?}: the service address is not set; check the name with ip link")]
    NoInterface(String),
    // The pattern omits the final digit, with which the word would be redacted as a secret.
    #[error("IPv6 is disabled on the interface; check: sysctl --all --pattern disable_ip")]
    Ipv6Disabled,
    #[error("{operation}: {errno}")]
    Kernel { operation: &'static str, errno: Errno },
}

fn errno_mapper(operation: &'static str) -> impl Fn(Errno) -> VipError {
    move |errno| match errno {
        Errno::EPERM | Errno::EACCES => VipError::NotPermitted,
        errno => VipError::Kernel { operation, errno },
    }
}

/// A network interface, as of the time of the lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Link {
    index: u32,
    mac: Option<[u8; 6]>,
    master: Option<port::MasterId>,
    arp: neighbours::ArpProperties,
    is_up: bool,
    is_loopback: bool,
    has_ipv6: bool,
    forwards_ipv6: bool,
    promotes_secondaries: bool,
}

impl Link {
    /// Returns true if the interface is enabled and has a carrier.
    pub fn is_up(&self) -> bool {
        self.is_up
    }

    /// Returns false for an IPv6 address if IPv6 is disabled on the interface.
    pub fn supports_family_of(&self, address: IpAddr) -> bool {
        address.is_ipv4() || self.has_ipv6
    }
}

/// Reads one `net.ipv6.conf` setting from a link's attributes. `None` if the link has no IPv6.
fn parse_ipv6_flag(link_attrs: &[u8], index: usize) -> Option<bool> {
    let family = find_attr(find_attr(link_attrs, IFLA_AF_SPEC)?, libc::AF_INET6 as u16)?;
    Some(find_attr(family, IFLA_INET6_CONF)?.chunks(4).nth(index)? != [0; 4])
}

/// Reads one `net.ipv4.conf` setting. Their numbers start at 1.
fn parse_ipv4_flag(link_attrs: &[u8], number: u16) -> Option<bool> {
    let family = find_attr(find_attr(link_attrs, IFLA_AF_SPEC)?, libc::AF_INET as u16)?;
    Some(find_attr(family, IFLA_INET_CONF)?.chunks(4).nth(usize::from(number) - 1)? != [0; 4])
}

/// An address that an interface has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AssignedAddress {
    pub ip: IpAddr,
    pub prefix_len: u8,
    /// The address has no lifetime. That is never true of one that `VipManager` has set.
    pub is_permanent: bool,
    /// The time until the address expires. It is 136 years for a permanent one.
    lifetime: Duration,
    /// IPv4 only: an earlier address of the interface is in the same subnet.
    is_secondary: bool,
    /// IPv6 only: the kernel has found a duplicate, and does not use the address.
    pub has_failed_dad: bool,
    is_deprecated: bool,
    scope: u8,
    link_index: u32,
}

impl AssignedAddress {
    pub fn is_on(&self, link: Link) -> bool {
        self.link_index == link.index
    }

    pub fn is_ipv4_on(&self, link: Link) -> bool {
        self.is_on(link) && self.ip.is_ipv4()
    }

    /// Returns true if this is the primary IPv4 address of the subnet in which `other` is a
    /// secondary one. The primary address is the source of the host's connections.
    pub fn is_primary_for(&self, other: &Self) -> bool {
        !self.is_secondary && other.is_secondary && self.ipv4_subnet() == other.ipv4_subnet()
    }

    fn ipv4_subnet(&self) -> Option<(u32, u32, u64)> {
        let IpAddr::V4(ip) = self.ip else { return None };
        let host_bits = 32 - u32::from(self.prefix_len);
        Some((self.link_index, host_bits, u64::from(ip.to_bits()) >> host_bits))
    }

    /// Returns true if `add_address` with `prefix_len` deletes this copy instead of renewing it.
    /// An interface has an IPv6 address only once.
    pub fn blocks_assignment(&self, prefix_len: u8) -> bool {
        self.has_failed_dad || self.ip.is_ipv6() && self.prefix_len != prefix_len
    }
}

/// Sets and removes service addresses in the current network namespace.
#[derive(Debug)]
pub struct VipManager {
    route_socket: NetlinkSocket,
    packet_socket: Option<OwnedFd>,
    address_listing: Option<static_routes::AddressListing>,
    route_store: RouteStore,
}

/// Rounds up, so that an address never expires before its lease. `u32::MAX` would mean for ever.
fn lifetime_in_seconds(lifetime: Duration) -> u32 {
    lifetime.as_millis().div_ceil(1000).clamp(1, u128::from(u32::MAX - 1)) as u32
}

impl VipManager {
    /// Opens the sockets in advance, so that a failover does not have to.
    ///
    /// # Errors
    ///
    /// Fails if the netlink socket cannot be opened. A failure to open the packet socket is only
    /// reported later, by `announce_to_neighbours`.
    pub fn open() -> Result<Self, VipError> {
        let route_socket =
            NetlinkSocket::open(NetlinkFamily::Route).map_err(errno_mapper("netlink socket"))?;
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let packet_socket = socket(AddressFamily::Packet, SockType::Raw, flags, None).ok();
        Ok(Self {
            route_socket,
            packet_socket,
            address_listing: None,
            route_store: RouteStore::default(),
        })
    }

    /// Looks an interface up by name.
    ///
    /// # Errors
    ///
    /// Fails if the interface does not exist or the netlink request fails.
    pub fn find_link(&mut self, name: &str) -> Result<Link, VipError> {
        if name.is_empty() || name.len() > 15 || name.contains('\0') {
            return Err(VipError::NoInterface(name.to_owned()));
        }
        self.query_link(0, Some(name))?.ok_or_else(|| VipError::NoInterface(name.to_owned()))
    }

    /// Like `find_link`, but follows a service address if its interface has been renamed.
    ///
    /// # Errors
    ///
    /// Fails like `find_link`, unless another interface has `address` with a lifetime.
    pub fn find_link_of_address(&mut self, name: &str, address: IpAddr) -> Result<Link, VipError> {
        let result = self.find_link(name);
        if matches!(result, Err(VipError::NoInterface(_)))
            && let Some(copy) =
                self.list_addresses()?.into_iter().find(|a| a.ip == address && !a.is_permanent)
            && let Some(link) = self.query_link(copy.link_index, None)?
        {
            return Ok(link);
        }
        result
    }

    /// The kernel uses `name` only if `index` is 0.
    fn query_link(&mut self, index: u32, name: Option<&str>) -> Result<Option<Link>, VipError> {
        let mut request = [0; 16];
        request[4..8].copy_from_slice(&index.to_ne_bytes());
        let seq = self.route_socket.next_seq();
        self.route_socket.request_buffer.clear();
        self.route_socket.request_buffer.start_message(
            RTM_GETLINK,
            NLM_F_REQUEST | NLM_F_ACK,
            seq,
            &request,
        );
        if let Some(name) = name {
            self.route_socket.request_buffer.put_str(3, name); // IFLA_IFNAME
        }
        let mut link = None;
        let result = self.route_socket.dump(seq, |message| {
            let Some(header) = message.body.first_chunk::<16>() else { return };
            if message.kind != RTM_NEWLINK {
                return;
            }
            let kind = u16::from_ne_bytes([header[2], header[3]]);
            let index = u32::from_ne_bytes([header[4], header[5], header[6], header[7]]);
            let mac = find_attr(&message.body[16..], 1).and_then(|mac| mac.try_into().ok());
            let flags = u32::from_ne_bytes([header[8], header[9], header[10], header[11]]);
            let ipv4_flag = |number| parse_ipv4_flag(&message.body[16..], number);
            let ipv6_flag = |index| parse_ipv6_flag(&message.body[16..], index);
            link = Some(Link {
                index,
                mac: mac.filter(|_| kind == ARPHRD_ETHER),
                master: port::parse_master(&message.body[16..]),
                arp: neighbours::ArpProperties::parse(flags, &message.body[16..]),
                is_up: flags & IFF_RUNNING != 0,
                is_loopback: flags & IFF_LOOPBACK != 0,
                has_ipv6: ipv6_flag(DEVCONF_DISABLE_IPV6) == Some(false),
                forwards_ipv6: ipv6_flag(DEVCONF_FORWARDING) == Some(true),
                promotes_secondaries: ipv4_flag(IPV4_DEVCONF_PROMOTE_SECONDARIES) == Some(true),
            });
        });
        match result {
            Ok(()) => Ok(link),
            Err(Errno::ENODEV) => Ok(None),
            Err(errno) => Err(errno_mapper("look up the interface")(errno)),
        }
    }

    /// Lists the addresses of all interfaces.
    ///
    /// # Errors
    ///
    /// Fails if the netlink request fails.
    pub fn list_addresses(&mut self) -> Result<Vec<AssignedAddress>, VipError> {
        dump_addresses(&mut self.route_socket)
    }

    fn find_ipv6_address(
        &mut self,
        link: Link,
        address: Ipv6Addr,
    ) -> Result<Option<AssignedAddress>, VipError> {
        let (seq, mut found) = (self.route_socket.next_seq(), None);
        let mut header = [libc::AF_INET6 as u8, 0, 0, 0, 0, 0, 0, 0];
        header[4..].copy_from_slice(&link.index.to_ne_bytes());
        let out = &mut self.route_socket.request_buffer;
        out.clear();
        out.start_message(RTM_GETADDR, NLM_F_REQUEST | NLM_F_ACK, seq, &header);
        out.put_attr(libc::IFA_ADDRESS, &address.octets());
        match self.route_socket.dump(seq, |message| found = parse_address(message.body)) {
            Ok(()) | Err(Errno::EADDRNOTAVAIL) => Ok(found),
            Err(errno) => Err(errno_mapper("look up the address")(errno)),
        }
    }

    /// Adds the address or renews its lifetime, which is rounded up to whole seconds. It replaces
    /// an IPv6 copy on `link` that has another prefix length, or that the kernel has disabled.
    /// The caller should log a route that is lost in this way, which must not stop a takeover.
    ///
    /// # Errors
    ///
    /// Fails without `CAP_NET_ADMIN`, or if the kernel rejects the request.
    pub fn add_address(
        &mut self,
        link: Link,
        address: IpAddr,
        prefix_len: u8,
        lifetime: Duration,
    ) -> Result<Option<LostSubnetRoute>, VipError> {
        self.address_listing = None;
        let mut subnet_route = None;
        if let IpAddr::V6(ip) = address
            && link.has_ipv6
            && let Some(copy) = self.find_ipv6_address(link, ip)?
        {
            subnet_route = self.find_subnet_route(link, copy);
            // A renewal would keep the copy's prefix, and give the subnet's route our lifetime.
            if copy.blocks_assignment(prefix_len) {
                self.delete_address(link, address, copy.prefix_len)?;
            }
        }
        // An expiry removes the address without `delete_address`.
        if address.is_ipv4() && prefix_len < 32 && !link.promotes_secondaries {
            self.promote_secondaries(link).map_err(errno_mapper("keep the other addresses"))?;
        }
        let lifetime_secs = lifetime_in_seconds(lifetime);
        self.send_address_request(
            RTM_NEWADDR,
            NLM_F_CREATE | NLM_F_REPLACE,
            link,
            address,
            (prefix_len, libc::RT_SCOPE_UNIVERSE),
            Some(lifetime_secs),
        )
        .map_err(|errno| match errno {
            Errno::EACCES if address.is_ipv6() => VipError::Ipv6Disabled,
            errno => errno_mapper("set the address")(errno),
        })?;
        let lost_route = subnet_route.and_then(|route| self.restore_subnet_route(&route).err());
        if let (IpAddr::V6(address), 128) = (address, prefix_len) {
            // The address works even if this fails, and the next renewal tries again.
            let _ = self.delete_prefix_route(link, address);
        }
        Ok(lost_route)
    }

    /// Older kernels keep this route when an address with a lifetime goes, and on `lo` it never
    /// expires. The host could then not reach the service at another site.
    fn delete_prefix_route(&mut self, link: Link, address: Ipv6Addr) -> Result<(), Errno> {
        let seq = self.route_socket.next_seq();
        // `struct rtmsg`, which begins with `AF_INET6` and the prefix length.
        let header = [10, 128, 0, 0, libc::RT_TABLE_MAIN, libc::RTPROT_KERNEL, 0, 0, 0, 0, 0, 0];
        let out = &mut self.route_socket.request_buffer;
        out.clear();
        out.start_message(libc::RTM_DELROUTE, NLM_F_REQUEST | NLM_F_ACK, seq, &header);
        out.put_attr(libc::RTA_DST, &address.octets());
        out.put_attr(libc::RTA_OIF, &link.index.to_ne_bytes());
        self.route_socket.send_and_await_acks(seq.wrapping_sub(1), seq, seq)
    }

    /// Removes the address, but no other one of its subnet, and no static route that works without
    /// it. The other static routes wait for `restore_saved_routes`. Succeeds if the address is
    /// already absent.
    ///
    /// # Errors
    ///
    /// Fails without `CAP_NET_ADMIN`, or if the kernel rejects the request.
    pub fn delete_address(
        &mut self,
        link: Link,
        address: IpAddr,
        prefix_len: u8,
    ) -> Result<(), VipError> {
        if address.is_ipv4() && prefix_len < 32 {
            self.promote_secondaries(link).map_err(errno_mapper("keep the other addresses"))?;
        }
        let loss = match address {
            IpAddr::V4(_) => self.predict_route_loss(link, address, prefix_len),
            IpAddr::V6(_) => None,
        };
        let result =
            self.send_address_request(RTM_DELADDR, 0, link, address, (prefix_len, 0), None);
        if let Some(loss) = loss {
            self.repair_route_loss(link, loss);
        }
        match result {
            Ok(()) | Err(Errno::EADDRNOTAVAIL) => Ok(()),
            // The link has no IPv6 at all, because of a small MTU or the kernel's `ipv6.disable`.
            Err(Errno::ENXIO | Errno::EOPNOTSUPP) if !link.supports_family_of(address) => Ok(()),
            Err(errno) => Err(errno_mapper("remove the address")(errno)),
        }
    }

    /// Without this setting, the kernel removes a subnet's other addresses with its primary one.
    fn promote_secondaries(&mut self, link: Link) -> Result<(), Errno> {
        let seq = self.route_socket.next_seq();
        let mut header = [0; 16];
        header[4..8].copy_from_slice(&link.index.to_ne_bytes());
        let out = &mut self.route_socket.request_buffer;
        out.clear();
        out.start_message(RTM_SETLINK, NLM_F_REQUEST | NLM_F_ACK, seq, &header);
        out.put_nested(IFLA_AF_SPEC, |out| {
            out.put_nested(libc::AF_INET as u16, |out| {
                out.put_nested(IFLA_INET_CONF, |out| {
                    out.put_attr(IPV4_DEVCONF_PROMOTE_SECONDARIES, &1u32.to_ne_bytes());
                });
            });
        });
        self.route_socket.send_and_await_acks(seq.wrapping_sub(1), seq, seq)
    }

    fn send_address_request(
        &mut self,
        kind: u16,
        flags: u16,
        link: Link,
        address: IpAddr,
        (prefix_len, scope): (u8, u8),
        lifetime_secs: Option<u32>,
    ) -> Result<(), Errno> {
        let v4;
        let v6;
        let (family, bytes): (u8, &[u8]) = match address {
            IpAddr::V4(address) => {
                v4 = address.octets();
                (2, &v4)
            }
            IpAddr::V6(address) => {
                v6 = address.octets();
                (10, &v6)
            }
        };
        let seq = self.route_socket.next_seq();
        let out = &mut self.route_socket.request_buffer;
        let mut header = [family, prefix_len, 0, scope, 0, 0, 0, 0];
        header[4..].copy_from_slice(&link.index.to_ne_bytes());
        out.clear();
        out.start_message(kind, NLM_F_REQUEST | NLM_F_ACK | flags, seq, &header);
        out.put_attr(1, bytes); // IFA_ADDRESS
        out.put_attr(2, bytes); // IFA_LOCAL
        if let Some(lifetime_secs) = lifetime_secs {
            // `struct ifa_cacheinfo`: the preferred lifetime, the valid lifetime, and two
            // timestamps that the kernel fills in.
            let mut cache_info = [0u8; 16];
            // Without a preferred lifetime, an IPv6 address still answers, but is not chosen as the
            // source of the host's own connections (RFC 6724, rule 3). IPv4 has no such rule.
            let preferred_secs = if address.is_ipv6() { 0 } else { lifetime_secs };
            cache_info[..4].copy_from_slice(&preferred_secs.to_ne_bytes());
            cache_info[4..8].copy_from_slice(&lifetime_secs.to_ne_bytes());
            out.put_attr(libc::IFA_CACHEINFO, &cache_info);
            // Only a subnet's primary IPv4 address brings its route. The service address is that
            // one whenever the host's own address comes later, as after a loss of carrier.
            let flags = match address {
                IpAddr::V4(_) if !link.is_loopback || prefix_len == 32 => 0,
                IpAddr::V6(_) if prefix_len == 128 => IFA_F_NODAD,
                _ => IFA_F_NODAD | IFA_F_NOPREFIXROUTE,
            };
            out.put_attr(IFA_FLAGS, &flags.to_ne_bytes());
            // The master's route must win. A renewal can change the metric, but not the flags.
            if address.is_ipv4() && link.is_port() {
                out.put_attr(IFA_RT_PRIORITY, &u32::MAX.to_ne_bytes());
            }
        }
        // rtnetlink has no batch envelope, so pass a sequence number that no pending request uses.
        self.route_socket.send_and_await_acks(seq.wrapping_sub(1), seq, seq)
    }

    /// Tells all neighbours on the link where the address is now. For IPv4 it sends a gratuitous
    /// ARP request and reply, because some hosts accept only one of them. For IPv6 it sends an
    /// unsolicited neighbour advertisement.
    ///
    /// # Errors
    ///
    /// Fails without `CAP_NET_RAW`, or if a frame cannot be sent.
    pub fn announce_to_neighbours(&self, link: Link, address: IpAddr) -> Result<(), VipError> {
        let Some(mac) = link.mac else { return Ok(()) }; // not an Ethernet link
        let Some(fd) = &self.packet_socket else { return Err(VipError::NotPermitted) };
        let send = |frame: &[u8]| send_frame(fd, link, frame).map_err(errno_mapper("announce"));
        match address {
            IpAddr::V4(address) => {
                send(&build_gratuitous_arp(mac, address, 1))?;
                send(&build_gratuitous_arp(mac, address, 2))
            }
            IpAddr::V6(address) => {
                send(&build_neighbour_advertisement(mac, address, link.forwards_ipv6))
            }
        }
    }
}

/// Returns the addresses of this network namespace that never expire, except the link-local ones.
///
/// # Errors
///
/// Fails if the netlink socket cannot be opened or the dump fails.
pub fn permanent_addresses() -> Result<BTreeSet<IpAddr>, VipError> {
    addresses_matching(|address| address.is_permanent && address.scope != RT_SCOPE_LINK)
}

/// Returns the addresses of this network namespace that expire within `limit`.
///
/// # Errors
///
/// Fails if the netlink socket cannot be opened or the dump fails.
pub fn addresses_expiring_within(limit: Duration) -> Result<BTreeSet<IpAddr>, VipError> {
    addresses_matching(|address| address.lifetime <= limit)
}

fn addresses_matching(
    predicate: impl Fn(&AssignedAddress) -> bool,
) -> Result<BTreeSet<IpAddr>, VipError> {
    let mut route =
        NetlinkSocket::open(NetlinkFamily::Route).map_err(errno_mapper("netlink socket"))?;
    Ok(dump_addresses(&mut route)?.into_iter().filter(predicate).map(|a| a.ip).collect())
}

fn parse_lifetime(attributes: &[u8]) -> Duration {
    // The valid lifetime follows the preferred one in `struct ifa_cacheinfo`.
    let cache_info = find_attr(attributes, libc::IFA_CACHEINFO);
    let seconds = cache_info.and_then(|info| info.get(4..8)?.try_into().ok());
    Duration::from_secs(seconds.map_or(u32::MAX, u32::from_ne_bytes).into())
}

fn parse_address(body: &[u8]) -> Option<AssignedAddress> {
    let (&[_, prefix_len, flags, scope, index @ ..], attributes) = body.split_first_chunk::<8>()?;
    // Attribute 2 is `IFA_LOCAL`. If it is absent, use attribute 1, `IFA_ADDRESS`.
    let bytes = find_attr(attributes, 2).or_else(|| find_attr(attributes, 1))?;
    let ipv4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let ip = ipv4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()?;
    Some(AssignedAddress {
        ip,
        prefix_len,
        is_permanent: flags & IFA_F_PERMANENT != 0,
        lifetime: parse_lifetime(attributes),
        is_secondary: ip.is_ipv4() && flags & IFA_F_SECONDARY != 0,
        has_failed_dad: flags & IFA_F_DADFAILED != 0,
        is_deprecated: flags & IFA_F_DEPRECATED != 0,
        scope,
        link_index: u32::from_ne_bytes(index),
    })
}

fn dump_addresses(route: &mut NetlinkSocket) -> Result<Vec<AssignedAddress>, VipError> {
    let mut addresses = Vec::new();
    visit_addresses(route, |address, _| addresses.push(address))?;
    Ok(addresses)
}

/// Calls `visit` with each address and the body of its message, in the kernel's order.
fn visit_addresses(
    route: &mut NetlinkSocket,
    mut visit: impl FnMut(AssignedAddress, &[u8]),
) -> Result<(), VipError> {
    let seq = route.next_seq();
    route.request_buffer.clear();
    route.request_buffer.start_message(RTM_GETADDR, NLM_F_REQUEST | NLM_F_DUMP, seq, &[0; 8]);
    let result = route.dump(seq, |message| {
        if let Some(address) = parse_address(message.body) {
            visit(address, message.body);
        }
    });
    result.map_err(errno_mapper("list the addresses"))
}

fn send_frame(fd: &OwnedFd, link: Link, frame: &[u8]) -> Result<(), Errno> {
    // SAFETY: all zeroes is a valid sockaddr_ll.
    let mut to: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
    to.sll_family = libc::AF_PACKET as u16;
    to.sll_ifindex = link.index.cast_signed();
    to.sll_halen = 6;
    to.sll_addr[..6].copy_from_slice(&frame[..6]);
    to.sll_protocol = u16::from_ne_bytes([frame[12], frame[13]]);
    // SAFETY: the frame is valid for its length and only read; `to` is a complete sockaddr_ll and
    // its size is given.
    let sent = unsafe {
        libc::sendto(
            fd.as_raw_fd(),
            frame.as_ptr().cast(),
            frame.len(),
            libc::MSG_DONTWAIT,
            (&raw const to).cast(),
            size_of::<libc::sockaddr_ll>() as libc::socklen_t,
        )
    };
    Errno::result(sent).map(drop)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::test_namespace::{enter_namespace_with, run_ip};
    use super::*;

    #[test]
    fn link_reports_its_ipv6_settings() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        let (mut vip, address) = (VipManager::open().unwrap(), "2001:db8::7".parse().unwrap());
        let link = vip.find_link("lo").unwrap();
        assert!(link.supports_family_of(address) && !link.forwards_ipv6);
        for setting in ["forwarding", "disable_ipv6"] {
            std::fs::write(format!("/proc/sys/net/ipv6/conf/lo/{setting}"), "1").unwrap();
        }
        let link = vip.find_link("lo").unwrap();
        assert!(!link.supports_family_of(address) && link.forwards_ipv6);
        let result = vip.add_address(link, address, 128, Duration::from_secs(5));
        assert_matches!(result, Err(VipError::Ipv6Disabled));
        run_ip("link add v0 mtu 1200 type veth");
        let link = vip.find_link("v0").unwrap();
        vip.delete_address(link, address, 128).unwrap();
    }

    #[test]
    fn only_subnets_have_noprefixroute_and_no_address_leaves_a_route() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        enter_namespace_with(&[]);
        run_ip("link set lo up");
        let mut vip = VipManager::open().unwrap();
        let link = vip.find_link("lo").unwrap();
        for (address, len) in
            [("10.0.0.1", 32), ("10.1.0.1", 24), ("fd00::1", 128), ("fd01::1", 64)]
        {
            vip.add_address(link, address.parse().unwrap(), len, Duration::from_secs(50)).unwrap();
            let shown = run_ip(&format!("address show to {address}"));
            assert_eq!(shown.contains("noprefixroute"), matches!(len, 24 | 64), "{shown}");
        }
        assert_eq!(run_ip("-6 route show root fd00::/8"), "");
    }
}
