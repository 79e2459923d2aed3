//! Finds and destroys the TCP connections of a resource or an address through `sock_diag(7)`.
//!
//! The egress rule *stamps* each connection that sends under it with an entry in a BPF map. The
//! stamp also identifies *orphans*, the connections that no process has open, even if their cgroup
//! is gone. Only this process's network namespace is searched for stamps.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::os::unix::fs::MetadataExt as _;
use std::thread;
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

use crate::cgroup::poll_until;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const SOCK_DESTROY: u16 = 21;
const NLA_F_NESTED: u16 = 0x8000;
const INET_DIAG_REQ_SK_BPF_STORAGES: u16 = NLA_F_NESTED | 2;
const SK_DIAG_BPF_STORAGE_REQ_MAP_FD: u16 = 1;
const INET_DIAG_SK_BPF_STORAGES: u16 = NLA_F_NESTED | 0x14;
const INET_DIAG_CGROUP_ID: u16 = 0x15;
/// The bit mask of the TCP states `FIN_WAIT1`, `LAST_ACK` and `CLOSING`, in which the send queue
/// ends with a FIN.
const CLOSING_STATES: u32 = (1 << 4) | (1 << 9) | (1 << 11);
/// The closing states plus `ESTABLISHED`, `SYN_SENT` and `CLOSE_WAIT`. No other state has data to
/// send.
const SENDING_STATES: u32 = CLOSING_STATES | (1 << 1) | (1 << 2) | (1 << 8);
/// The bit of the state in which a socket has sent everything, and waits for its peer's FIN.
const FIN_WAIT2_STATE: u32 = 1 << 5;
const NLMSG_HEADER_SIZE: usize = 16;
const INET_DIAG_MSG_SIZE: usize = 72;

struct TcpConnectionInfo {
    family: u8,
    /// `inet_diag_sockid`. Its cookie distinguishes a later connection with the same ports.
    socket_id: [u8; 48],
    local_address: SocketAddr,
    peer_address: SocketAddr,
    may_send: bool,
    is_closing: bool,
    has_queued_data: bool,
    is_orphan: bool,
    has_sent_under_rule: bool,
    cgroup_id: Option<u64>,
}

/// Closes the connections that have an entry in the BPF map `stamps`. Waits up to `drain_timeout`
/// for the peers to acknowledge queued data, then resets the connections that are not closing
/// cleanly. With a zero timeout, resets all of them.
pub(crate) fn close_connections_in_map(
    stamps: BorrowedFd<'_>,
    drain_timeout: Duration,
) -> io::Result<()> {
    drain_and_reset(drain_timeout, |netlink| netlink.list_connections_in_map(stamps))
}

/// Like `close_connections_in_map`, but for the connections that were created in one of these
/// cgroups and that no process has open.
pub(crate) fn close_orphans_of_cgroups(
    cgroup_ids: &[u64],
    drain_timeout: Duration,
) -> io::Result<()> {
    drain_and_reset(drain_timeout, |netlink| {
        netlink.dump_connections(SENDING_STATES, &[], |c| {
            c.is_orphan && c.cgroup_id.is_some_and(|id| cgroup_ids.contains(&id))
        })
    })
}

fn drain_and_reset(
    drain_timeout: Duration,
    list: impl Fn(&mut SockDiagClient) -> io::Result<Vec<TcpConnectionInfo>>,
) -> io::Result<()> {
    let (mut netlink, mut connections) = (SockDiagClient::open()?, Vec::new());
    poll_until(drain_timeout, || {
        connections = list(&mut netlink)?;
        Ok(connections.iter().all(|connection| !connection.has_queued_data))
    })?;
    // Unless `drain_timeout` is zero, spare connections that have sent everything and are closing,
    // because a reset could make the peer discard a response that it has not read yet.
    connections.retain(|c| drain_timeout.is_zero() || c.has_queued_data || !c.is_closing);
    connections.iter().try_for_each(|connection| netlink.destroy_connection(connection))
}

/// Waits until the connections in `stamps` that no process has open have delivered their queued
/// data. Returns `false` if some data remains after `timeout`.
pub(crate) fn drain_orphans(stamps: BorrowedFd<'_>, timeout: Duration) -> io::Result<bool> {
    let mut netlink = SockDiagClient::open()?;
    poll_until(timeout, || {
        Ok(!netlink
            .list_connections_in_map(stamps)?
            .iter()
            .any(|c| c.is_orphan && c.has_queued_data))
    })
}

/// Resets the connections in the BPF map `stamps` that no process has open.
pub(crate) fn destroy_orphans(stamps: BorrowedFd<'_>) -> io::Result<()> {
    let mut netlink = SockDiagClient::open()?;
    netlink
        .list_connections_in_map(stamps)?
        .iter()
        .filter(|c| c.is_orphan)
        .try_for_each(|c| netlink.destroy_connection(c))
}

/// Resets the TCP connections whose local end is `address`, which no longer passes packets.
///
/// A server that stops gracefully would wait for their clients until its timeout. It can still read
/// what it has received, and its listeners stay. Nothing is reset if `has_reopened` returns `true`
/// after the search, because the connections may then be new ones.
///
/// # Errors
///
/// Fails without `CAP_NET_ADMIN`, or if the kernel lacks `CONFIG_INET_DIAG_DESTROY`.
pub fn reset_connections_of_address(
    address: IpAddr,
    has_reopened: impl FnOnce() -> bool,
) -> io::Result<()> {
    let mut netlink = SockDiagClient::open()?;
    let connections = netlink.dump_connections(SENDING_STATES | FIN_WAIT2_STATE, &[], |c| {
        c.local_address.ip() == address && (c.may_send || !c.is_orphan)
    })?;
    if has_reopened() {
        return Ok(());
    }
    connections.iter().try_for_each(|connection| netlink.destroy_connection(connection))
}

/// Like [`reset_connections_of_address`], for the connections with these pairs of local and remote
/// ends. Searches each network namespace that has a process.
///
/// # Errors
///
/// Also fails without `CAP_SYS_ADMIN`. Tries all namespaces, and returns the first error.
pub fn reset_connections_in_all_namespaces(
    endpoints: &BTreeSet<(SocketAddr, SocketAddr)>,
    has_reopened: impl Fn() -> bool + Sync,
) -> io::Result<()> {
    if endpoints.is_empty() {
        return Ok(());
    }
    let reset_in = |namespace: File| -> io::Result<()> {
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        let mut netlink = SockDiagClient::open()?;
        let connections = netlink.dump_connections(SENDING_STATES | FIN_WAIT2_STATE, &[], |c| {
            endpoints.contains(&(c.local_address, c.peer_address)) && (c.may_send || !c.is_orphan)
        })?;
        if has_reopened() {
            return Ok(());
        }
        connections.iter().try_for_each(|connection| netlink.destroy_connection(connection))
    };
    let reset_all = || -> io::Result<()> {
        let (mut visited, mut result) = (BTreeSet::new(), io::Result::Ok(()));
        for entry in fs::read_dir("/proc")?.flatten() {
            if let Ok(namespace) = File::open(entry.path().join("ns/net"))
                && visited.insert(namespace.metadata()?.ino())
            {
                result = result.and(reset_in(namespace));
            }
        }
        result
    };
    // The caller's thread must keep its namespace.
    thread::scope(|scope| -> io::Result<()> {
        let result = thread::Builder::new().spawn_scoped(scope, reset_all)?.join();
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

struct SockDiagClient {
    socket: File,
    buffer: Vec<u8>,
}

impl SockDiagClient {
    fn open() -> io::Result<Self> {
        // The kernel responds within the system call, so a read never has to block.
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let protocol = SockProtocol::NetlinkSockDiag;
        let socket = socket(AddressFamily::Netlink, SockType::Raw, flags, protocol)?.into();
        Ok(Self { socket, buffer: vec![0; 32 * 1024] })
    }

    fn list_connections_in_map(
        &mut self,
        stamps: BorrowedFd<'_>,
    ) -> io::Result<Vec<TcpConnectionInfo>> {
        let mut storages = [12, INET_DIAG_REQ_SK_BPF_STORAGES, 8, SK_DIAG_BPF_STORAGE_REQ_MAP_FD]
            .map(u16::to_ne_bytes)
            .concat();
        storages.extend(stamps.as_raw_fd().to_ne_bytes());
        self.dump_connections(SENDING_STATES, &storages, |c| c.has_sent_under_rule)
    }

    fn dump_connections(
        &mut self,
        states: u32,
        attributes: &[u8],
        is_selected: impl Fn(&TcpConnectionInfo) -> bool,
    ) -> io::Result<Vec<TcpConnectionInfo>> {
        let mut connections = Vec::new();
        for family in [libc::AF_INET, libc::AF_INET6] {
            let mut body = encode_request(family as u8, states, &[0; 48]);
            body.extend(attributes);
            connections.extend(self.request(SOCK_DIAG_BY_FAMILY, libc::NLM_F_DUMP, &body)?);
        }
        connections.retain(is_selected);
        Ok(connections)
    }

    fn destroy_connection(&mut self, connection: &TcpConnectionInfo) -> io::Result<()> {
        let body = encode_request(connection.family, u32::MAX, &connection.socket_id);
        match self.request(SOCK_DESTROY, libc::NLM_F_ACK, &body) {
            Err(e) if matches!(e.raw_os_error(), Some(libc::ENOENT | libc::ESTALE)) => Ok(()),
            result => result.map(drop),
        }
    }

    fn request(
        &mut self,
        kind: u16,
        flags: i32,
        body: &[u8],
    ) -> io::Result<Vec<TcpConnectionInfo>> {
        let length = ((NLMSG_HEADER_SIZE + body.len()) as u32).to_ne_bytes();
        let flags = ((libc::NLM_F_REQUEST | flags) as u16).to_ne_bytes();
        self.socket
            .write_all(&[&length[..], &kind.to_ne_bytes(), &flags, &[0; 8], body].concat())?;
        let mut connections = Vec::new();
        loop {
            let size = self.socket.read(&mut self.buffer)?;
            let mut messages = &self.buffer[..size];
            while let Some(length) = bytes_at(messages, 0).map(|n| u32::from_ne_bytes(n) as usize) {
                let payload =
                    messages.get(NLMSG_HEADER_SIZE..length).ok_or(io::ErrorKind::InvalidData)?;
                if bytes_at(messages, 4) != Some(SOCK_DIAG_BY_FAMILY.to_ne_bytes()) {
                    // `NLMSG_DONE` and `NLMSG_ERROR` both begin with a negative errno or zero.
                    return match bytes_at(payload, 0).map_or(0, i32::from_ne_bytes) {
                        0 => Ok(connections),
                        error => Err(io::Error::from_raw_os_error(-error)),
                    };
                }
                connections.extend(parse_connection(payload));
                messages = messages.get(length.next_multiple_of(4)..).unwrap_or_default();
            }
        }
    }
}

/// The layout is `struct inet_diag_req_v2`.
fn encode_request(family: u8, states: u32, id: &[u8; 48]) -> Vec<u8> {
    [&[family, libc::IPPROTO_TCP as u8, 0, 0][..], &states.to_ne_bytes(), id].concat()
}

/// The payload of an attribute that follows `inet_diag_msg`.
fn find_attribute(message: &[u8], kind: u16) -> Option<&[u8]> {
    let mut offset = INET_DIAG_MSG_SIZE;
    loop {
        let length = usize::from(u16::from_ne_bytes(bytes_at(message, offset)?));
        if bytes_at(message, offset + 2)? == kind.to_ne_bytes() && length > 4 {
            return message.get(offset + 4..offset + length);
        }
        offset += length.max(4).next_multiple_of(4);
    }
}

/// Parses `inet_diag_msg` and its attributes.
fn parse_connection(message: &[u8]) -> Option<TcpConnectionInfo> {
    let [family, state] = bytes_at(message, 0)?;
    let is_closing = CLOSING_STATES & (1 << state) != 0;
    let address_at = |ip_offset: usize, port_offset: usize| -> Option<SocketAddr> {
        let ip = match i32::from(family) {
            libc::AF_INET => IpAddr::from(bytes_at::<4>(message, ip_offset)?),
            _ => Ipv6Addr::from(bytes_at::<16>(message, ip_offset)?).to_canonical(),
        };
        Some(SocketAddr::new(ip, u16::from_be_bytes(bytes_at(message, port_offset)?)))
    };
    Some(TcpConnectionInfo {
        family,
        socket_id: bytes_at(message, 4)?,
        local_address: address_at(8, 4)?,
        peer_address: address_at(24, 6)?,
        may_send: SENDING_STATES & (1 << state) != 0,
        is_closing,
        has_queued_data: u32::from_ne_bytes(bytes_at(message, 60)?) > u32::from(is_closing),
        is_orphan: u32::from_ne_bytes(bytes_at(message, 68)?) == 0,
        has_sent_under_rule: find_attribute(message, INET_DIAG_SK_BPF_STORAGES).is_some(),
        cgroup_id: find_attribute(message, INET_DIAG_CGROUP_ID)
            .and_then(|id| bytes_at(id, 0))
            .map(u64::from_ne_bytes),
    })
}

fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "only tests")]
mod tests {
    use std::net::{Shutdown, TcpListener, TcpStream};

    use nix::sched::unshare;

    use super::*;

    #[test]
    fn reset_ends_only_the_connections_of_the_address_and_keeps_received_data() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        std::process::Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap();
        for wildcard in ["0.0.0.0:0", "[::]:0"] {
            let listener = TcpListener::bind(wildcard).unwrap();
            let port = listener.local_addr().unwrap().port();
            let mut pairs = ["127.0.0.2", "127.0.0.2", "127.0.0.3"].map(|host| {
                (TcpStream::connect((host, port)).unwrap(), listener.accept().unwrap().0)
            });
            pairs[0].0.write_all(b"x").unwrap();
            pairs[0].1.peek(&mut [0]).unwrap();
            pairs[1].1.shutdown(Shutdown::Write).unwrap();
            // This segment also acknowledges the FIN.
            pairs[1].0.write_all(b"x").unwrap();
            for has_reopened in [true, false] {
                reset_connections_of_address([127, 0, 0, 2].into(), || has_reopened).unwrap();
                let is_connected = pairs.each_ref().map(|(_, server)| server.peer_addr().is_ok());
                assert_eq!(is_connected, [has_reopened, has_reopened, true]);
            }
            assert_eq!(pairs[0].1.read(&mut [0]).unwrap(), 1);
        }
    }
}
