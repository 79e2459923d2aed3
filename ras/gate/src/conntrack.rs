//! Deletes the connection tracking entries of an address.
//!
//! An entry can outlive the grant under which it was made. Suppose that the ticket comes back and a
//! client reuses its port. The client's packets would be translated to a backend that is gone, or
//! be treated as part of an old connection. So the entries are deleted when the gate shuts. No
//! new ones appear afterwards, because the gate drops packets before they are tracked.
//!
//! Attribute numbers are those of `linux/netfilter/nfnetlink_conntrack.h`.

use crate::gate::GateError;
use crate::limits::MAX_ELEMENTS_PER_MESSAGE;
use crate::netlink::{
    MessageBuilder, NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkFamily, NetlinkSocket, find_attr,
    parse_attrs,
};
use crate::ruleset::IPPROTO_TCP;
use nix::errno::Errno;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

const CTNETLINK_SUBSYSTEM: u16 = 1 << 8;
const IPCTNL_MSG_CT_GET: u16 = 1;
const IPCTNL_MSG_CT_DELETE: u16 = 2;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V6_SRC: u16 = 3;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_ZONE: u16 = 18;
const CTA_FILTER: u16 = 25;
/// This file exists only if connection tracking is available in the network namespace.
const CONNTRACK_COUNT_SYSCTL: &str = "/proc/sys/net/netfilter/nf_conntrack_count";

/// Selects one address of a connection. The kernel numbers the destination's attribute type and
/// filter bit directly after the source's, so the discriminant serves as an offset for both.
#[derive(Clone, Copy)]
enum FlowEnd {
    Source = 0,
    Destination = 1,
}

/// The raw attributes by which the kernel identifies a tracked connection.
struct ConntrackEntry {
    original_tuple: Vec<u8>,
    reply_tuple: Vec<u8>,
    zone: Option<Vec<u8>>,
}

impl ConntrackEntry {
    fn is_tcp(&self) -> bool {
        let protocol = find_attr(&self.original_tuple, CTA_TUPLE_PROTO);
        protocol.and_then(|protocol| find_attr(protocol, CTA_PROTO_NUM)) == Some(&[IPPROTO_TCP])
    }

    fn reply_endpoint(&self, end: FlowEnd) -> Option<SocketAddr> {
        let tuple = &self.reply_tuple;
        let ips = find_attr(tuple, CTA_TUPLE_IP)?;
        let port = find_attr(find_attr(tuple, CTA_TUPLE_PROTO)?, CTA_PROTO_SRC_PORT + end as u16)?;
        let ip = match find_attr(ips, CTA_IP_V4_SRC + end as u16) {
            Some(ip) => IpAddr::from(*ip.first_chunk::<4>()?),
            None => IpAddr::from(*find_attr(ips, CTA_IP_V6_SRC + end as u16)?.first_chunk::<16>()?),
        };
        Some(SocketAddr::new(ip, u16::from_be_bytes(*port.first_chunk::<2>()?)))
    }
}

/// Lists the tracked TCP connections to `address`. Each pair has the server's end and the client's
/// end as the server sees them, that is, after NAT.
///
/// # Errors
///
/// Fails under the same conditions as [`flush_conntrack`].
pub fn list_tracked_connections(
    address: IpAddr,
) -> Result<BTreeSet<(SocketAddr, SocketAddr)>, GateError> {
    if !Path::new(CONNTRACK_COUNT_SYSCTL).exists() {
        return Ok(BTreeSet::new());
    }
    let entries = list_entries(address, FlowEnd::Destination).map_err(error_from_errno)?;
    let connections = entries.iter().filter_map(|entry| {
        let server = entry.reply_endpoint(FlowEnd::Source)?;
        let client = entry.reply_endpoint(FlowEnd::Destination)?;
        entry.is_tcp().then_some((server, client))
    });
    Ok(connections.collect())
}

/// Deletes all tracked connections from and to a service address, and returns their number.
///
/// Uses a separate socket, so that a long dump cannot delay the gate. If a dump exceeds
/// `MAX_RESPONSE_DATAGRAMS`, the remaining entries are left to time out.
///
/// # Errors
///
/// Fails without `CAP_NET_ADMIN`, or if a netlink request fails.
pub fn flush_conntrack(address: IpAddr) -> Result<usize, GateError> {
    flush_conntrack_late(address, || false)
}

/// Like [`flush_conntrack`], for an address that may open again meanwhile. If `has_reopened` says
/// so, the TCP entries stay: a new connection could break without its entry, whereas a stale one
/// ends with a reset. Other flows recover from a deletion, and would keep a stale entry alive.
///
/// # Errors
///
/// Fails under the same conditions as [`flush_conntrack`].
pub fn flush_conntrack_late(
    address: IpAddr,
    has_reopened: impl Fn() -> bool,
) -> Result<usize, GateError> {
    if !Path::new(CONNTRACK_COUNT_SYSCTL).exists() {
        return Ok(0);
    }
    let mut count = 0;
    for end in [FlowEnd::Source, FlowEnd::Destination] {
        let mut entries = list_entries(address, end).map_err(error_from_errno)?;
        if has_reopened() {
            entries.retain(|entry| !entry.is_tcp());
        }
        let mut socket = NetlinkSocket::open(NetlinkFamily::Netfilter).map_err(error_from_errno)?;
        for chunk in entries.chunks(MAX_ELEMENTS_PER_MESSAGE) {
            delete_entries(&mut socket, address, chunk).map_err(error_from_errno)?;
        }
        count += entries.len();
    }
    Ok(count)
}

fn error_from_errno(errno: Errno) -> GateError {
    match errno {
        Errno::EPERM | Errno::EACCES => GateError::NotPermitted,
        errno => GateError::Kernel { operation: "delete conntrack entries", errno },
    }
}

fn netfilter_header(address: IpAddr) -> [u8; 4] {
    [if address.is_ipv4() { 2 } else { 10 }, 0, 0, 0]
}

/// Returns `CTA_IP_V4_SRC`, `CTA_IP_V4_DST`, or the IPv6 equivalent.
fn address_attr_type(address: IpAddr, end: FlowEnd) -> u16 {
    (if address.is_ipv4() { CTA_IP_V4_SRC } else { CTA_IP_V6_SRC }) + end as u16
}

fn list_entries(address: IpAddr, end: FlowEnd) -> Result<Vec<ConntrackEntry>, Errno> {
    let mut socket = NetlinkSocket::open(NetlinkFamily::Netfilter)?;
    let seq = socket.next_seq();
    let out = &mut socket.request_buffer;
    out.clear();
    out.start_message(
        CTNETLINK_SUBSYSTEM | IPCTNL_MSG_CT_GET,
        NLM_F_REQUEST | NLM_F_DUMP,
        seq,
        &netfilter_header(address),
    );
    // Ask the kernel to filter by address, but only for IPv4: for IPv6, it sends the entries that
    // do NOT match (seen on Linux 6.18). Kernels before 5.8 ignore the filter, so each entry is
    // checked again below.
    if let IpAddr::V4(ip) = address {
        out.put_nested(CTA_TUPLE_ORIG, |out| {
            out.put_nested(CTA_TUPLE_IP, |out| {
                out.put_attr(address_attr_type(address, end), &ip.octets());
            });
        });
        out.put_nested(CTA_FILTER, |out| {
            out.put_attr(1, &(1_u32 << (end as u32)).to_ne_bytes());
            out.put_attr(2, &0u32.to_ne_bytes());
        });
    }
    let mut entries = Vec::new();
    let result = socket.dump(seq, |message| {
        entries.extend(
            message.body.get(4..).and_then(|body| parse_matching_entry(body, address, end)),
        );
    });
    match result {
        Err(Errno::EBADMSG) | Ok(()) => Ok(entries),
        Err(errno) => Err(errno),
    }
}

fn parse_matching_entry(body: &[u8], address: IpAddr, end: FlowEnd) -> Option<ConntrackEntry> {
    let tuple = find_attr(body, CTA_TUPLE_ORIG)?;
    let ip = find_attr(find_attr(tuple, CTA_TUPLE_IP)?, address_attr_type(address, end))?;
    let is_match = match address {
        IpAddr::V4(address) => ip == address.octets(),
        IpAddr::V6(address) => ip == address.octets(),
    };
    is_match.then(|| ConntrackEntry {
        original_tuple: tuple.to_vec(),
        reply_tuple: find_attr(body, CTA_TUPLE_REPLY).unwrap_or_default().to_vec(),
        zone: find_attr(body, CTA_ZONE).map(<[u8]>::to_vec),
    })
}

fn delete_entries(
    socket: &mut NetlinkSocket,
    address: IpAddr,
    entries: &[ConntrackEntry],
) -> Result<(), Errno> {
    let envelope_seq = socket.next_seq();
    let mut seq = envelope_seq;
    socket.request_buffer.clear();
    for ConntrackEntry { original_tuple, zone, .. } in entries {
        seq = seq.wrapping_add(1);
        socket.request_buffer.start_message(
            CTNETLINK_SUBSYSTEM | IPCTNL_MSG_CT_DELETE,
            NLM_F_REQUEST | NLM_F_ACK,
            seq,
            &netfilter_header(address),
        );
        socket
            .request_buffer
            .put_nested(CTA_TUPLE_ORIG, |out| put_tuple_attrs(out, original_tuple));
        if let Some(zone) = zone {
            socket.request_buffer.put_attr(CTA_ZONE, zone);
        }
    }
    socket.set_last_seq(seq);
    match socket.send_and_await_acks(envelope_seq, envelope_seq.wrapping_add(1), seq) {
        // An entry has expired since the dump.
        Err(Errno::ENOENT) => Ok(()),
        result => result,
    }
}

/// Re-encodes the tuple, because the kernel requires `NLA_F_NESTED` on its nested attributes.
fn put_tuple_attrs(out: &mut MessageBuilder, tuple: &[u8]) {
    for (kind, parts) in parse_attrs(tuple) {
        out.put_nested(kind, |out| {
            parse_attrs(parts).for_each(|(kind, value)| out.put_attr(kind, value));
        });
    }
}
