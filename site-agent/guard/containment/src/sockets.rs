//! Finds and destroys the TCP connections that a rule has stamped, through `sock_diag(7)`.
//!
//! The stamp also identifies orphans whose cgroup is gone. Only our network namespace is searched.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::time::Duration;

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

use crate::cgroup::poll_until;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const SOCK_DESTROY: u16 = 21;
const NESTED: u16 = 0x8000;
const REQUEST_STORAGES: u16 = NESTED | 2;
const REQUEST_MAP_FD: u16 = 1;
const RESPONSE_STORAGES: u16 = NESTED | 0x14;
const RESPONSE_CGROUP_ID: u16 = 0x15;
/// `FIN_WAIT1`, `LAST_ACK` and `CLOSING`. In these states the queue ends with a FIN.
const CLOSING_STATES: u32 = (1 << 4) | (1 << 9) | (1 << 11);
/// Those, `ESTABLISHED`, `SYN_SENT` and `CLOSE_WAIT`. No other state has data to send.
const SENDING_STATES: u32 = CLOSING_STATES | (1 << 1) | (1 << 2) | (1 << 8);
/// The sizes of `nlmsghdr` and `inet_diag_msg`.
const HEADER_SIZE: usize = 16;
const MESSAGE_SIZE: usize = 72;

struct Connection {
    family: u8,
    /// `inet_diag_sockid`. Its cookie distinguishes a later connection with the same ports.
    id: [u8; 48],
    is_closing: bool,
    has_queued_data: bool,
    is_orphan: bool,
    is_stamped: bool,
    cgroup_id: Option<u64>,
}

/// Waits at most `drain` for the peers' acknowledgements, and resets what has not closed in order.
pub(crate) fn close(stamps: BorrowedFd<'_>, drain: Duration) -> io::Result<()> {
    close_listed(drain, |netlink| netlink.list(stamps))
}

/// The same for the orphans that were made in the cgroups with these ids.
pub(crate) fn close_orphans(cgroup_ids: &[u64], drain: Duration) -> io::Result<()> {
    close_listed(drain, |netlink| {
        netlink.dump(&[], |c| c.is_orphan && c.cgroup_id.is_some_and(|id| cgroup_ids.contains(&id)))
    })
}

fn close_listed(
    drain: Duration,
    list: impl Fn(&mut Netlink) -> io::Result<Vec<Connection>>,
) -> io::Result<()> {
    let (mut netlink, mut connections) = (Netlink::open()?, Vec::new());
    poll_until(drain, || {
        connections = list(&mut netlink)?;
        Ok(connections.iter().all(|connection| !connection.has_queued_data))
    })?;
    // A reset can make the peer discard an answer that it has not read yet.
    connections.retain(|c| drain.is_zero() || c.has_queued_data || !c.is_closing);
    connections.iter().try_for_each(|connection| netlink.destroy(connection))
}

/// Waits at most `timeout` until the connections that no process has open have sent their data.
pub(crate) fn drain_orphans(stamps: BorrowedFd<'_>, timeout: Duration) -> io::Result<bool> {
    let mut netlink = Netlink::open()?;
    poll_until(timeout, || {
        Ok(!netlink.list(stamps)?.iter().any(|c| c.is_orphan && c.has_queued_data))
    })
}

/// Resets the connections that no process has open.
pub(crate) fn destroy_orphans(stamps: BorrowedFd<'_>) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    netlink.list(stamps)?.iter().filter(|c| c.is_orphan).try_for_each(|c| netlink.destroy(c))
}

struct Netlink {
    socket: File,
    buffer: Vec<u8>,
}

impl Netlink {
    fn open() -> io::Result<Self> {
        // The kernel answers within the system call, so nothing needs to wait.
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let protocol = SockProtocol::NetlinkSockDiag;
        let socket = socket(AddressFamily::Netlink, SockType::Raw, flags, protocol)?.into();
        Ok(Self { socket, buffer: vec![0; 32 * 1024] })
    }

    fn list(&mut self, stamps: BorrowedFd<'_>) -> io::Result<Vec<Connection>> {
        let mut storages = [12, REQUEST_STORAGES, 8, REQUEST_MAP_FD].map(u16::to_ne_bytes).concat();
        storages.extend(stamps.as_raw_fd().to_ne_bytes());
        self.dump(&storages, |connection| connection.is_stamped)
    }

    fn dump(
        &mut self,
        attributes: &[u8],
        is_selected: impl Fn(&Connection) -> bool,
    ) -> io::Result<Vec<Connection>> {
        let mut connections = Vec::new();
        for family in [libc::AF_INET, libc::AF_INET6] {
            let mut body = request_body(family as u8, &[0; 48]);
            body.extend(attributes);
            connections.extend(self.request(SOCK_DIAG_BY_FAMILY, libc::NLM_F_DUMP, &body)?);
        }
        connections.retain(is_selected);
        Ok(connections)
    }

    fn destroy(&mut self, connection: &Connection) -> io::Result<()> {
        let body = request_body(connection.family, &connection.id);
        match self.request(SOCK_DESTROY, libc::NLM_F_ACK, &body) {
            Err(e) if matches!(e.raw_os_error(), Some(libc::ENOENT | libc::ESTALE)) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Returns the connections in the response.
    fn request(&mut self, kind: u16, flags: i32, body: &[u8]) -> io::Result<Vec<Connection>> {
        let length = ((HEADER_SIZE + body.len()) as u32).to_ne_bytes();
        let flags = ((libc::NLM_F_REQUEST | flags) as u16).to_ne_bytes();
        self.socket
            .write_all(&[&length[..], &kind.to_ne_bytes(), &flags, &[0; 8], body].concat())?;
        let mut connections = Vec::new();
        loop {
            let size = self.socket.read(&mut self.buffer)?;
            let mut messages = &self.buffer[..size];
            while let Some(length) = field(messages, 0).map(|n| u32::from_ne_bytes(n) as usize) {
                let payload =
                    messages.get(HEADER_SIZE..length).ok_or(io::ErrorKind::InvalidData)?;
                if field(messages, 4) != Some(SOCK_DIAG_BY_FAMILY.to_ne_bytes()) {
                    // `NLMSG_DONE` and `NLMSG_ERROR` both begin with a negative errno or zero.
                    return match field(payload, 0).map_or(0, i32::from_ne_bytes) {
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

/// `inet_diag_req_v2`.
fn request_body(family: u8, id: &[u8; 48]) -> Vec<u8> {
    [&[family, libc::IPPROTO_TCP as u8, 0, 0][..], &SENDING_STATES.to_ne_bytes(), id].concat()
}

/// The payload of an attribute that follows `inet_diag_msg`.
fn attribute(message: &[u8], kind: u16) -> Option<&[u8]> {
    let mut offset = MESSAGE_SIZE;
    loop {
        let length = usize::from(u16::from_ne_bytes(field(message, offset)?));
        if field(message, offset + 2)? == kind.to_ne_bytes() && length > 4 {
            return message.get(offset + 4..offset + length);
        }
        offset += length.max(4).next_multiple_of(4);
    }
}

/// Parses `inet_diag_msg` and its attributes.
fn parse_connection(message: &[u8]) -> Option<Connection> {
    let [family, state] = field(message, 0)?;
    let is_closing = CLOSING_STATES & (1 << state) != 0;
    Some(Connection {
        family,
        id: field(message, 4)?,
        is_closing,
        has_queued_data: u32::from_ne_bytes(field(message, 60)?) > u32::from(is_closing),
        is_orphan: u32::from_ne_bytes(field(message, 68)?) == 0,
        is_stamped: attribute(message, RESPONSE_STORAGES).is_some(),
        cgroup_id: attribute(message, RESPONSE_CGROUP_ID)
            .and_then(|id| field(id, 0))
            .map(u64::from_ne_bytes),
    })
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}
