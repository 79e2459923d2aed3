//! Deletes the connection tracking entries of an address.
//!
//! An entry can outlive the grant under which it was made. Suppose that the ticket comes back and a
//! client reuses its port. Its packets would be translated to a backend that is gone, or be treated
//! as part of an old connection. So the entries are deleted when the gate closes. No new ones
//! appear while it is closed, because the gate comes before connection tracking.
//!
//! Attribute numbers are those of `linux/netfilter/nfnetlink_conntrack.h`.

use crate::gate::GateError;
use crate::limits::MAX_ELEMENTS;
use crate::nl::{ACK, DUMP, Family, Messages, REQUEST, Socket, attr, attrs};
use nix::errno::Errno;
use std::net::IpAddr;
use std::path::Path;

const SUBSYSTEM: u16 = 1 << 8;
const GET: u16 = 1;
const DELETE: u16 = 2;
const ORIGINAL: u16 = 1;
const ADDRESSES: u16 = 1;
const ZONE: u16 = 18;
const FILTER: u16 = 25;
/// This file shows whether the network namespace tracks connections.
const TRACKED: &str = "/proc/sys/net/netfilter/nf_conntrack_count";

/// Which end of a connection the address is, with its bit in a filter.
const ENDS: [(usize, u32); 2] = [(0, 1), (1, 2)];

/// An entry: the tuple by which the kernel knows it, and its zone.
type Entry = (Vec<u8>, Option<Vec<u8>>);

/// Deletes all tracked connections from and to a service address, and returns their number.
///
/// It uses its own socket, so that a long list cannot delay the gate. If the list is too long, the
/// remaining entries are left to time out.
pub fn forget_flows(address: IpAddr) -> Result<usize, GateError> {
    if !Path::new(TRACKED).exists() {
        return Ok(0);
    }
    let mut count = 0;
    for end in ENDS {
        let found = list(address, end).map_err(at)?;
        let mut socket = Socket::open(Family::Netfilter).map_err(at)?;
        for some in found.chunks(MAX_ELEMENTS) {
            delete(&mut socket, address, some).map_err(at)?;
        }
        count += found.len();
    }
    Ok(count)
}

fn at(errno: Errno) -> GateError {
    match errno {
        Errno::EPERM | Errno::EACCES => GateError::NotPermitted,
        errno => GateError::Kernel { step: "forget connections", errno },
    }
}

fn head(address: IpAddr) -> [u8; 4] {
    [if address.is_ipv4() { 2 } else { 10 }, 0, 0, 0]
}

/// Source and destination in a tuple.
fn kind(address: IpAddr, end: usize) -> u16 {
    (if address.is_ipv4() { 1 } else { 3 }) + end as u16
}

fn list(address: IpAddr, (end, bit): (usize, u32)) -> Result<Vec<Entry>, Errno> {
    let mut socket = Socket::open(Family::Netfilter)?;
    let seq = socket.next_seq();
    let out = &mut socket.out;
    out.clear();
    out.begin(SUBSYSTEM | GET, REQUEST | DUMP, seq, &head(address));
    // Kernels before 5.8 ignore the filter and send everything. For IPv6, newer kernels send the
    // entries that do NOT match (seen on 6.18). So for IPv6 we ask for everything.
    if let IpAddr::V4(ip) = address {
        out.nest(ORIGINAL, |out| {
            out.nest(ADDRESSES, |out| out.attr(kind(address, end), &ip.octets()));
        });
        out.nest(FILTER, |out| {
            out.attr(1, &bit.to_ne_bytes());
            out.attr(2, &0u32.to_ne_bytes());
        });
    }
    let mut found = Vec::new();
    let listed = socket.dump(seq, |message| {
        found.extend(message.body.get(4..).and_then(|body| entry(body, address, end)));
    });
    match listed {
        Err(Errno::EBADMSG) | Ok(()) => Ok(found),
        Err(errno) => Err(errno),
    }
}

/// The entry in an answer, if it belongs to this address.
fn entry(body: &[u8], address: IpAddr, end: usize) -> Option<Entry> {
    let tuple = attr(body, ORIGINAL)?;
    let ip = attr(attr(tuple, ADDRESSES)?, kind(address, end))?;
    let same = match address {
        IpAddr::V4(address) => ip == address.octets(),
        IpAddr::V6(address) => ip == address.octets(),
    };
    same.then(|| (tuple.to_vec(), attr(body, ZONE).map(<[u8]>::to_vec)))
}

fn delete(socket: &mut Socket, address: IpAddr, some: &[Entry]) -> Result<(), Errno> {
    let outer = socket.next_seq();
    let mut seq = outer;
    socket.out.clear();
    for (tuple, zone) in some {
        seq = seq.wrapping_add(1);
        socket.out.begin(SUBSYSTEM | DELETE, REQUEST | ACK, seq, &head(address));
        socket.out.nest(ORIGINAL, |out| copy(out, tuple));
        if let Some(zone) = zone {
            socket.out.attr(ZONE, zone);
        }
    }
    socket.used_up_to(seq);
    match socket.transact(outer, outer.wrapping_add(1), seq) {
        // It ended by itself meanwhile.
        Err(Errno::ENOENT) => Ok(()),
        done => done,
    }
}

/// The attributes of a tuple are nested, and the kernel wants them marked as such.
fn copy(out: &mut Messages, tuple: &[u8]) {
    for (kind, parts) in attrs(tuple) {
        out.nest(kind, |out| attrs(parts).for_each(|(kind, value)| out.attr(kind, value)));
    }
}
