//! Adds and deletes routes in the kernel table from which BIRD learns.
//!
//! The BGP or OSPF metric is stored in the route's `window` attribute. That is normally a TCP
//! setting, but has no effect here, because the route carries no traffic. The kernel's own route
//! metric would not work: it is part of the route's key, so a new term would add a second route
//! beside the old one.

use std::net::IpAddr;

use ipnet::IpNet;
use nix::errno::Errno;
use tierce_gate::netlink::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkFamily, NetlinkSocket,
};

const AF_INET: u8 = nix::libc::AF_INET as u8;
const AF_INET6: u8 = nix::libc::AF_INET6 as u8;
const RTM_NEWROUTE: u16 = 24;
const RTM_DELROUTE: u16 = 25;
const RTN_BLACKHOLE: u8 = 6;
/// No routing daemon uses this protocol number, so all of them treat the route as foreign.
const RTPROT_TIERCE: u8 = 133;
const RT_SCOPE_NOWHERE: u8 = 255;

const RTA_DST: u16 = 1;
const RTA_METRICS: u16 = 8;
const RTA_TABLE: u16 = 15;
const RTAX_WINDOW: u16 = 3;

/// Adds the route, or changes its metric atomically.
pub(super) fn replace_route(table: u32, prefix: IpNet, metric: u32) -> Result<(), Errno> {
    send_route_request(RTM_NEWROUTE, NLM_F_CREATE | NLM_F_REPLACE, table, prefix, Some(metric))
}

/// Succeeds if the route does not exist.
pub(super) fn delete_route(table: u32, prefix: IpNet) -> Result<(), Errno> {
    match send_route_request(RTM_DELROUTE, 0, table, prefix, None) {
        // `ESRCH` means that the route is absent. `ENOENT` means that the table is, because the
        // kernel creates a table only with its first route.
        Err(Errno::ESRCH | Errno::ENOENT) => Ok(()),
        result => result,
    }
}

/// Async code may call this function, because the kernel responds during the send call and the
/// receive never has to wait.
fn send_route_request(
    message_type: u16,
    flags: u16,
    table: u32,
    prefix: IpNet,
    metric: Option<u32>,
) -> Result<(), Errno> {
    let mut socket = NetlinkSocket::open(NetlinkFamily::Route)?;
    let seq = socket.next_seq();
    let (family, address) = match prefix.network() {
        IpAddr::V4(address) => (AF_INET, address.octets().to_vec()),
        IpAddr::V6(address) => (AF_INET6, address.octets().to_vec()),
    };
    // A deletion matches any protocol and type, so that it also removes a route added by hand.
    let (protocol, scope, kind) =
        if metric.is_some() { (RTPROT_TIERCE, 0, RTN_BLACKHOLE) } else { (0, RT_SCOPE_NOWHERE, 0) };
    let header = [family, prefix.prefix_len(), 0, 0, 0, protocol, scope, kind, 0, 0, 0, 0];
    let out = &mut socket.request_buffer;
    out.clear();
    out.start_message(message_type, NLM_F_REQUEST | NLM_F_ACK | flags, seq, &header);
    out.put_attr(RTA_DST, &address);
    out.put_attr(RTA_TABLE, &table.to_ne_bytes());
    if let Some(metric) = metric {
        out.put_nested(RTA_METRICS, |out| out.put_attr(RTAX_WINDOW, &metric.to_ne_bytes()));
    }
    socket.send_and_await_acks(seq.wrapping_sub(1), seq, seq)
}
