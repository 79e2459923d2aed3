//! Restores the static IPv4 routes that the kernel deletes with an address: those that have it as
//! their source, and those of an interface whose last IPv4 address it is.
//!
//! A route that can exist without the address returns at once. The others wait in the
//! [`super::RouteStore`], so that a move away and back leaves the host's routing as it was.
//!
//! A loopback address on the interface would keep its routes too. But it would become the
//! interface's first address, to which NAT's `REDIRECT` sends its clients.

use std::cmp::Reverse;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use libc::{
    RTA_DST, RTA_GATEWAY, RTA_METRICS, RTA_MULTIPATH, RTA_OIF, RTA_PREFSRC, RTA_PRIORITY, RTA_TABLE,
};
use nix::errno::Errno;
use tierce_sys::clock::monotonic;

use super::source_selection::has_ipv4_default_route;
use super::{AssignedAddress, Link, RouteStore, RouteWarning, VipManager};
use crate::netlink::{
    NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REQUEST, NetlinkFamily,
    NetlinkSocket, find_attr, parse_attrs,
};

const RTA_VIA: u16 = 18;
const RTNH_F_ONLINK: u8 = 4;
const RTPROT_DHCP: u8 = 16;
const RTA_ENCAP_TYPE: u16 = 21;
const RTA_ENCAP: u16 = 22;
const RESTORED_ATTRIBUTES: [u16; 8] =
    [RTA_DST, RTA_OIF, RTA_GATEWAY, RTA_VIA, RTA_METRICS, RTA_TABLE, RTA_ENCAP_TYPE, RTA_ENCAP];
/// One listing thus serves all addresses of a stop.
const MAX_LISTING_AGE: Duration = Duration::from_millis(200);

/// The gateway's address and the interface's index, each zero if the route has none or several.
pub(super) type NextHop = [[u8; 4]; 2];

/// A route's place among those with the same destination and metric. The kernel uses the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Placement {
    First,
    Last,
    /// The route is a substitute, and is not needed if there is such a route.
    Exclusive,
}

#[derive(Clone, Debug)]
pub(super) struct StaticRoute {
    /// `struct rtmsg`, which ends with four bytes of flags.
    header: [u8; 12],
    attributes: Vec<u8>,
    source: Option<Ipv4Addr>,
    metric: u32,
    placement: Placement,
}

impl StaticRoute {
    /// Leaves out the routes of routing daemons, which restore their own.
    fn parse(body: &[u8]) -> Option<Self> {
        let (&(mut header), attributes) = body.split_first_chunk::<12>()?;
        let [_, _, _, _, _, protocol, _, kind, flags @ ..] = header;
        let is_subnet_route = protocol == libc::RTPROT_KERNEL && kind == libc::RTN_UNICAST;
        let is_static = [libc::RTPROT_BOOT, libc::RTPROT_STATIC, RTPROT_DHCP].contains(&protocol);
        if !is_subnet_route && !is_static {
            return None;
        }
        // Only the kernel may set flags such as `linkdown`.
        header[8..]
            .copy_from_slice(&(u32::from_ne_bytes(flags) & u32::from(RTNH_F_ONLINK)).to_ne_bytes());
        Some(Self {
            header,
            attributes: attributes.to_vec(),
            source: find_word(attributes, RTA_PREFSRC).map(Ipv4Addr::from),
            metric: find_word(attributes, RTA_PRIORITY).map_or(0, u32::from_ne_bytes),
            placement: Placement::First,
        })
    }

    /// The format is the placement, the length of the kernel's message, and that message.
    pub(super) fn encode(&self) -> Vec<u8> {
        let len = (self.header.len() + self.attributes.len()).to_ne_bytes();
        let is_last = u8::from(self.placement == Placement::Last);
        [&[is_last], &len[..], &self.header, &self.attributes].concat()
    }

    /// Takes the first route off `input`.
    pub(super) fn decode(input: &mut &[u8]) -> Option<Self> {
        let is_last = *input.split_off_first()? != 0;
        let len = usize::from_ne_bytes(input.split_off(..size_of::<usize>())?.try_into().ok()?);
        let placement = if is_last { Placement::Last } else { Placement::First };
        Some(Self { placement, ..Self::parse(input.split_off(..len)?)? })
    }

    pub(super) fn is_on(&self, link: Link) -> bool {
        self.link_index() == Some(link.index)
    }

    /// Leaves out the routes of the kernel and of DHCP, which end with their address.
    pub(super) fn is_configured_on(&self, link: Link) -> bool {
        self.is_on(link) && [libc::RTPROT_BOOT, libc::RTPROT_STATIC].contains(&self.protocol())
    }

    fn prefix_len(&self) -> u8 {
        self.header[1]
    }

    fn protocol(&self) -> u8 {
        self.header[5]
    }

    pub(super) fn scope(&self) -> u8 {
        self.header[6]
    }

    pub(super) fn link_index(&self) -> Option<u32> {
        find_word(&self.attributes, RTA_OIF).map(u32::from_ne_bytes)
    }

    fn is_in_main_table(&self) -> bool {
        self.header[4] == libc::RT_TABLE_MAIN
    }

    pub(super) fn has_same_destination(&self, other: &Self) -> bool {
        let key = |route: &Self| [RTA_DST, RTA_TABLE].map(|a| find_word(&route.attributes, a));
        self.prefix_len() == other.prefix_len() && key(self) == key(other)
    }

    pub(super) fn competes_with(&self, other: &Self) -> bool {
        self.metric == other.metric && self.has_same_destination(other)
    }

    pub(super) fn precedes(&self, other: &Self) -> bool {
        self.placement == Placement::First && self.competes_with(other)
    }

    pub(super) fn next_hop(&self) -> NextHop {
        [RTA_GATEWAY, RTA_OIF].map(|kind| find_word(&self.attributes, kind).unwrap_or_default())
    }

    pub(super) fn source(&self) -> Option<Ipv4Addr> {
        self.source
    }

    pub(super) fn is_substitute_for(&self, original: &Self) -> bool {
        self.has_same_destination(original)
            && self.next_hop() == original.next_hop()
            && self.source != original.source
            && matches!(self.metric.checked_sub(original.metric), Some(0 | 1))
    }

    /// Returns the route without its source, or `None` if the host does not need it beside its
    /// remaining `addresses` and `routes`.
    fn into_substitute(mut self, addresses: &[AssignedAddress], routes: &[Self]) -> Option<Self> {
        let network = u32::from_be_bytes(find_word(&self.attributes, RTA_DST).unwrap_or_default());
        let host_bits = 32_u32.checked_sub(self.prefix_len().into())?;
        let subnet = self.link_index().map(|i| (i, host_bits, u64::from(network) >> host_bits));
        let owner = addresses.iter().find(|a| subnet.is_some() && a.ipv4_subnet() == subnet);
        (self.source, self.placement) = (None, Placement::Exclusive);
        match owner.map(|address| address.ip) {
            Some(IpAddr::V4(own)) => self.source = Some(own),
            _ if self.protocol() == libc::RTPROT_KERNEL => return None,
            _ if routes.iter().any(|route| route.has_same_destination(&self)) => return None,
            // A resource may add such a route at each start, which fails if its metric is taken. In
            // other tables, the kernel may keep the original.
            _ if self.prefix_len() > 0 && self.is_in_main_table() => {
                self.metric = self.metric.saturating_add(1);
            }
            _ => {}
        }
        Some(self)
    }
}

impl fmt::Display for StaticRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let network = Ipv4Addr::from(find_word(&self.attributes, RTA_DST).unwrap_or_default());
        write!(f, "{network}/{}", self.prefix_len())?;
        let gateway = find_word(&self.attributes, RTA_GATEWAY).map(Ipv4Addr::from);
        gateway.map_or(Ok(()), |gateway| write!(f, " via {gateway}"))
    }
}

/// Clears the flags of each `struct rtnexthop` that only the kernel may set.
fn clear_next_hop_state(multipath: &[u8]) -> Vec<u8> {
    let (mut next_hops, mut offset) = (multipath.to_vec(), 0);
    while let Some([len_0, len_1, flags, ..]) = next_hops.get_mut(offset..) {
        *flags &= RTNH_F_ONLINK;
        offset += usize::from(u16::from_ne_bytes([*len_0, *len_1])).max(1).next_multiple_of(4);
    }
    next_hops
}

fn find_word(attributes: &[u8], kind: u16) -> Option<[u8; 4]> {
    find_attr(attributes, kind)?.try_into().ok()
}

/// The addresses that the last deletions have left.
#[derive(Debug)]
pub(super) struct AddressListing {
    addresses: Vec<AssignedAddress>,
    /// The sources of the routes, if a deletion has listed them.
    route_sources: Option<Vec<Ipv4Addr>>,
    expires_at: Duration,
}

/// The routing before the deletion of an address.
#[derive(Default)]
pub(super) struct RouteLoss {
    table: Vec<StaticRoute>,
    /// The routes that have the address as their source.
    unusable: Vec<StaticRoute>,
    /// What may work without the address. Routes to neighbours come first, because a gateway may
    /// need them.
    replacements: Vec<StaticRoute>,
}

impl VipManager {
    /// Call it just before the deletion of an IPv4 address. Returns `None` if that is absent.
    pub(super) fn predict_route_loss(
        &mut self,
        link: Link,
        address: IpAddr,
        prefix_len: u8,
    ) -> Option<RouteLoss> {
        let recent = self.address_listing.take().filter(|listing| monotonic() < listing.expires_at);
        let listing = recent.or_else(|| {
            let addresses = self.list_addresses().ok()?;
            let expires_at = monotonic() + MAX_LISTING_AGE;
            Some(AddressListing { addresses, route_sources: None, expires_at })
        })?;
        let listing = self.address_listing.insert(listing);
        listing.remove_address(link, address, prefix_len, &self.route_store)
    }

    /// Call it just after the deletion. Saves the routes that need the address.
    pub(super) fn repair_route_loss(&mut self, link: Link, loss: RouteLoss) {
        let RouteLoss { table, mut unusable, replacements } = loss;
        let mut substitutes = Vec::new();
        for route in replacements {
            let is_substitute = route.placement == Placement::Exclusive;
            // The table omits the default route of a routing daemon.
            let is_default = route.prefix_len() == 0 && route.is_in_main_table();
            if is_substitute && is_default && has_ipv4_default_route() {
                continue;
            }
            match self.add_route(&route) {
                Ok(()) if is_substitute => substitutes.push(route),
                Ok(()) | Err(Errno::EEXIST) => {}
                Err(_) if is_substitute => {} // its original is saved
                Err(Errno::ENETUNREACH | Errno::ENETDOWN) => unusable.push(route),
                Err(errno) => {
                    self.route_store.warn(RouteWarning::NotRestored(route.to_string(), errno));
                }
            }
        }
        self.route_store.save_deleted_routes(link, unusable, &substitutes, &table);
    }

    pub(super) fn add_route(&mut self, route: &StaticRoute) -> Result<(), Errno> {
        let placement = match route.placement {
            Placement::First => 0,
            Placement::Last => NLM_F_APPEND,
            Placement::Exclusive => NLM_F_EXCL,
        };
        self.send_route_request(libc::RTM_NEWROUTE, NLM_F_CREATE | placement, route)
    }

    pub(super) fn delete_route(&mut self, route: &StaticRoute) -> Result<(), Errno> {
        self.send_route_request(libc::RTM_DELROUTE, 0, route)
    }

    fn send_route_request(
        &mut self,
        kind: u16,
        flags: u16,
        route: &StaticRoute,
    ) -> Result<(), Errno> {
        let seq = self.route_socket.next_seq();
        let out = &mut self.route_socket.request_buffer;
        out.clear();
        out.start_message(kind, NLM_F_REQUEST | NLM_F_ACK | flags, seq, &route.header);
        for (kind, payload) in parse_attrs(&route.attributes) {
            if RESTORED_ATTRIBUTES.contains(&kind) {
                out.put_attr(kind, payload);
            } else if kind == RTA_MULTIPATH {
                out.put_attr(kind, &clear_next_hop_state(payload));
            }
        }
        out.put_attr(RTA_PRIORITY, &route.metric.to_ne_bytes());
        if let Some(source) = route.source {
            out.put_attr(RTA_PREFSRC, &source.octets());
        }
        self.route_socket.send_and_await_acks(seq.wrapping_sub(1), seq, seq)
    }
}

impl AddressListing {
    fn remove_address(
        &mut self,
        link: Link,
        address: IpAddr,
        prefix_len: u8,
        store: &RouteStore,
    ) -> Option<RouteLoss> {
        let Self { addresses, route_sources, expires_at } = self;
        let is_target =
            |a: &AssignedAddress| a.is_on(link) && (a.ip, a.prefix_len) == (address, prefix_len);
        addresses.remove(addresses.iter().position(is_target)?);
        let is_source_gone = addresses.iter().all(|a| a.ip != address);
        let is_lost = |source: Ipv4Addr| is_source_gone && source == address;
        let is_last = !addresses.iter().any(|a| a.is_ipv4_on(link));
        if !is_last && route_sources.as_ref().is_some_and(|all| !all.iter().copied().any(is_lost)) {
            return Some(RouteLoss::default());
        }
        let mut table = list_static_routes();
        *expires_at = monotonic() + MAX_LISTING_AGE; // a slow dump must not expire itself
        *route_sources = Some(table.iter().filter_map(|route| route.source).collect());
        for route in table.iter_mut().filter(|route| store.has_predecessor_of(route)) {
            route.placement = Placement::Last;
        }
        let (mut unusable, others): (Vec<_>, Vec<_>) =
            table.iter().cloned().partition(|route| route.source.is_some_and(is_lost));
        let substitute = |route: &StaticRoute| route.clone().into_substitute(addresses, &others);
        let mut replacements: Vec<_> = unusable.iter().filter_map(substitute).collect();
        replacements.extend(others.into_iter().filter(|r| is_last && r.is_configured_on(link)));
        replacements.sort_by_key(|route| Reverse(route.scope()));
        unusable.retain(|route| route.protocol() != libc::RTPROT_KERNEL);
        Some(RouteLoss { table, unusable, replacements })
    }
}

pub(super) fn list_static_routes() -> Vec<StaticRoute> {
    let mut routes = Vec::<StaticRoute>::new();
    // The dump of a full Internet table is cut short, which would leave a shared socket busy.
    let Ok(mut socket) = NetlinkSocket::open(NetlinkFamily::Route) else { return routes };
    let (seq, mut request) = (socket.next_seq(), [0; 12]);
    request[0] = libc::AF_INET as u8;
    let flags = NLM_F_REQUEST | NLM_F_DUMP;
    socket.request_buffer.start_message(libc::RTM_GETROUTE, flags, seq, &request);
    let _ = socket.dump(seq, |message| {
        let Some(mut route) = StaticRoute::parse(message.body) else { return };
        if routes.last().is_some_and(|previous| previous.competes_with(&route)) {
            route.placement = Placement::Last;
        }
        routes.push(route);
    });
    routes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vip::test_namespace::{enter_namespace_with, run_ip};

    #[test]
    fn routes_outlast_their_source_address() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        enter_namespace_with(&["10.9.0.1/24"]);
        let mut vip = VipManager::open().unwrap();
        let link = vip.find_link("v0").unwrap();
        run_ip("route add default via 10.9.0.254 proto dhcp");
        for (ip, prefix_len) in [("10.8.0.100", 32), ("10.8.0.100", 24), ("10.9.0.100", 24)] {
            vip.add_address(link, ip.parse().unwrap(), prefix_len, Duration::from_secs(50))
                .unwrap();
            for route in [
                "change default via 10.9.0.254 proto dhcp",
                "change 10.9.0.0/24 dev v0 proto kernel scope link",
                "add 172.21.0.0/16 via 10.9.0.253",
            ] {
                run_ip(&format!("route {route} src {ip}"));
            }
            vip.delete_address(link, ip.parse().unwrap(), prefix_len).unwrap();
            let routes = run_ip("-4 route show").replace(" linkdown", "");
            let expected = [
                "default via 10.9.0.254 dev v0 proto dhcp",
                "10.9.0.0/24 dev v0 proto kernel scope link src 10.9.0.1",
                "172.21.0.0/16 via 10.9.0.253 dev v0 metric 1",
            ];
            assert_eq!(routes.lines().map(str::trim).collect::<Vec<_>>(), expected, "{ip}");
        }
    }

    #[test]
    fn stop_restores_only_the_routes_that_the_host_lacks() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        enter_namespace_with(&["10.9.0.1/24"]);
        run_ip("link add w0 up type veth peer name w1");
        run_ip("address add 10.7.0.1/24 dev w0");
        let (mut vip, ip) = (VipManager::open().unwrap(), "10.8.0.100".parse().unwrap());
        let link = vip.find_link("v0").unwrap();
        vip.add_address(link, ip, 32, Duration::from_secs(50)).unwrap();
        for route in [
            "default via 10.9.0.254 metric 100",
            "default via 10.9.0.253 metric 10 src 10.8.0.100",
            "172.21.0.0/16 via 10.9.0.253 table 100 src 10.8.0.100",
            "172.22.0.0/16 src 10.8.0.100 nexthop via 10.9.0.253 nexthop via 10.7.0.253",
        ] {
            run_ip(&format!("route add {route}"));
        }
        vip.delete_address(link, ip, 32).unwrap();
        for (selector, lines) in [("default", 1), ("table 100", 1), ("172.22.0.0/16", 3)] {
            let routes = run_ip(&format!("-4 route show {selector}"));
            assert_eq!(routes.lines().count(), lines, "{selector}: {routes}");
        }
    }

    #[test]
    fn stop_and_start_keep_the_order_of_equal_routes() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        enter_namespace_with(&[]);
        for command in ["link add w0 up type veth peer name w1", "link set w1 up"] {
            run_ip(command);
        }
        run_ip("address add 10.7.0.1/24 dev w1");
        let mut vip = VipManager::open().unwrap();
        let mut services = [("v0", "10.9.0.100"), ("w0", "10.8.0.100")]
            .map(|(name, ip)| (vip.find_link(name).unwrap(), ip.parse().unwrap()));
        let start = |vip: &mut VipManager, services: [(Link, IpAddr); 2]| {
            for (link, ip) in services {
                vip.add_address(link, ip, 24, Duration::from_secs(50)).unwrap();
                vip.restore_saved_routes();
            }
        };
        start(&mut vip, services);
        for route in ["10.9.0.254", "10.7.0.254", "10.8.0.254 src 10.8.0.100"] {
            run_ip(&format!("route append default via {route}"));
        }
        run_ip("route add 172.21.0.0/16 via 10.7.0.253 src 10.9.0.100");
        run_ip("route add 172.21.0.0/16 via 10.7.0.254 metric 9");
        let list_routes = || run_ip("-4 route show").replace(" linkdown", "");
        let routes = list_routes();
        for _ in 0..2 {
            for (link, ip) in services {
                vip.delete_address(link, ip, 24).unwrap();
            }
            start(&mut vip, services);
            assert_eq!(list_routes(), routes);
            services.reverse();
        }
    }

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
