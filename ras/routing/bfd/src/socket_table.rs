//! Finds sockets of this thread's network namespace by port, through `sock_diag(7)`.
//!
//! The kernel applies the filter, so a busy service's sockets do not slow the search down.

use std::net::{IpAddr, SocketAddr};

use nix::libc::{AF_INET, AF_INET6, IPPROTO_TCP, IPPROTO_UDP};
use tierce_gate::netlink::{NLM_F_DUMP, NLM_F_REQUEST, NetlinkFamily, NetlinkSocket};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const ESTABLISHED_STATE: u32 = 1 << 1;

/// IPv4-mapped addresses appear as IPv4.
#[derive(Debug)]
pub struct SocketEntry {
    pub local: SocketAddr,
    pub remote: SocketAddr,
    /// Zero unless the socket is bound to an interface, as one with a link-local peer is.
    pub interface_index: u32,
    /// Zero if no process has the socket open.
    pub inode: u32,
}

/// Returns the established TCP connections that have `port` at either end.
pub fn find_tcp_connections(port: u16) -> Vec<SocketEntry> {
    [[port, 0], [0, port]]
        .into_iter()
        .flat_map(|ports| dump_sockets(IPPROTO_TCP, ESTABLISHED_STATE, ports))
        .collect()
}

pub(crate) fn find_udp_sockets(local_port: u16) -> Vec<SocketEntry> {
    dump_sockets(IPPROTO_UDP, u32::MAX, [local_port, 0])
}

/// A port of zero matches all. Skips a family that cannot be listed, such as a disabled IPv6.
fn dump_sockets(
    protocol: i32,
    states: u32,
    [local_port, remote_port]: [u16; 2],
) -> Vec<SocketEntry> {
    let mut entries = Vec::new();
    let Ok(mut socket) = NetlinkSocket::open(NetlinkFamily::SockDiag) else { return entries };
    for family in [AF_INET, AF_INET6] {
        // `struct inet_diag_req_v2`
        let mut request = [0; 56];
        request[..2].copy_from_slice(&[family as u8, protocol as u8]);
        request[4..8].copy_from_slice(&states.to_ne_bytes());
        request[8..10].copy_from_slice(&local_port.to_be_bytes());
        request[10..12].copy_from_slice(&remote_port.to_be_bytes());
        let (seq, flags) = (socket.next_seq(), NLM_F_REQUEST | NLM_F_DUMP);
        socket.request_buffer.clear();
        socket.request_buffer.start_message(SOCK_DIAG_BY_FAMILY, flags, seq, &request);
        let _ = socket.dump(seq, |message| entries.extend(parse_entry(message.body)));
    }
    entries
}

/// Parses a `struct inet_diag_msg`.
fn parse_entry(body: &[u8]) -> Option<SocketEntry> {
    let read_u32 = |offset| Some(u32::from_ne_bytes(*body.get(offset..)?.first_chunk()?));
    let read_address = |ip_offset, port_offset| {
        let octets: &[u8] = body.get(ip_offset..)?;
        let ip = if i32::from(body[0]) == AF_INET {
            IpAddr::from(*octets.first_chunk::<4>()?)
        } else {
            IpAddr::from(*octets.first_chunk::<16>()?)
        };
        let port = u16::from_be_bytes(*body.get(port_offset..)?.first_chunk()?);
        Some(SocketAddr::new(ip.to_canonical(), port))
    };
    Some(SocketEntry {
        local: read_address(8, 4)?,
        remote: read_address(24, 6)?,
        interface_index: read_u32(40)?,
        inode: read_u32(68)?,
    })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream, UdpSocket};

    use tierce_rig::net::Namespace;

    use super::*;

    #[test]
    fn only_sockets_of_the_port_are_found_with_their_interface() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        let namespace = Namespace::new().unwrap();
        namespace.run_ip(&["address", "add", "fe80::1/64", "dev", "lo", "nodad"]).unwrap();
        let search = || {
            let _listener = TcpListener::bind("[::]:179").unwrap();
            let _client = TcpStream::connect("[fe80::1%1]:179").unwrap();
            let _udp = ["0.0.0.0:3784", "0.0.0.0:53"].map(|local| UdpSocket::bind(local).unwrap());
            (find_tcp_connections(179), find_udp_sockets(3784))
        };
        let (tcp, udp) = namespace.run_inside(search).unwrap();
        assert_eq!(tcp.iter().map(|end| end.interface_index).collect::<Vec<_>>(), [1, 1]);
        assert!(tcp[1].remote.to_string() == "[fe80::1]:179" && tcp[1].inode != 0, "{tcp:?}");
        assert_eq!(
            udp.iter().map(|end| end.local.to_string()).collect::<Vec<_>>(),
            ["0.0.0.0:3784"]
        );
    }
}
