//! Minimal netlink: a message builder, an attribute reader and a socket.
//!
//! A message has a 16-byte header in native byte order (length, type, flags, sequence, port), a
//! short protocol header, and attributes. An attribute has a length (u16), a type (u16) and a
//! payload, padded to four bytes. Inside attributes, nf_tables uses network byte order and
//! rtnetlink native order. The reader never panics: it skips what it cannot parse, or stops there.

use crate::limits::{MAX_RESPONSE_DATAGRAMS, NETLINK_TIMEOUT, RECEIVE_BUFFER_BYTES};
use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, sendto,
    setsockopt, socket, sockopt,
};
use nix::sys::time::{TimeVal, TimeValLike};
use std::os::fd::{AsRawFd, OwnedFd};

pub const NLM_F_REQUEST: u16 = 1;
/// Requests an acknowledgement on success, too.
pub const NLM_F_ACK: u16 = 4;
pub const NLM_F_DUMP: u16 = 0x300;
pub const NLM_F_REPLACE: u16 = 0x100;
pub const NLM_F_EXCL: u16 = 0x200;
pub const NLM_F_CREATE: u16 = 0x400;
pub const NLM_F_APPEND: u16 = 0x800;

const HEADER_LEN: usize = 16;
const NLA_F_NESTED: u16 = 0x8000;
const NLA_TYPE_MASK: u16 = 0x3fff;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;

/// Builds consecutive netlink messages in one buffer, to be sent with one system call.
#[derive(Debug, Default)]
pub struct MessageBuilder {
    bytes: Vec<u8>,
    message_start: Option<usize>,
}

impl MessageBuilder {
    /// Keeps the allocation for reuse.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.message_start = None;
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Appends a new message, to which all later attributes belong. `header` is the protocol header
    /// that follows the netlink header.
    pub fn start_message(&mut self, kind: u16, flags: u16, seq: u32, header: &[u8]) {
        self.message_start = Some(self.bytes.len());
        self.bytes.extend_from_slice(&0u32.to_ne_bytes());
        self.bytes.extend_from_slice(&kind.to_ne_bytes());
        self.bytes.extend_from_slice(&flags.to_ne_bytes());
        self.bytes.extend_from_slice(&seq.to_ne_bytes());
        self.bytes.extend_from_slice(&0u32.to_ne_bytes());
        self.bytes.extend_from_slice(header);
        self.pad_and_update_length();
    }

    fn pad_and_update_length(&mut self) {
        self.bytes.resize(self.bytes.len().next_multiple_of(4), 0);
        if let Some(start) = self.message_start {
            let len = (self.bytes.len() - start) as u32;
            self.bytes[start..start + 4].copy_from_slice(&len.to_ne_bytes());
        }
    }

    pub fn put_attr(&mut self, kind: u16, payload: &[u8]) {
        let len = u16::try_from(payload.len() + 4).expect("callers bound their payloads");
        self.bytes.extend_from_slice(&len.to_ne_bytes());
        self.bytes.extend_from_slice(&kind.to_ne_bytes());
        self.bytes.extend_from_slice(payload);
        self.pad_and_update_length();
    }

    /// Appends a NUL-terminated string attribute. Panics if `text` is longer than 31 bytes.
    pub fn put_str(&mut self, kind: u16, text: &str) {
        let mut bytes = [0u8; 32];
        assert!(text.len() < bytes.len(), "a name must be shorter than 32 bytes");
        bytes[..text.len()].copy_from_slice(text.as_bytes());
        self.put_attr(kind, &bytes[..=text.len()]);
    }

    pub fn put_be32(&mut self, kind: u16, value: u32) {
        self.put_attr(kind, &value.to_be_bytes());
    }

    pub fn put_be64(&mut self, kind: u16, value: u64) {
        self.put_attr(kind, &value.to_be_bytes());
    }

    /// Wraps the attributes that `fill` appends in one attribute of type `kind`.
    pub fn put_nested(&mut self, kind: u16, fill: impl FnOnce(&mut Self)) {
        let start = self.bytes.len();
        self.put_attr(kind | NLA_F_NESTED, &[]);
        fill(self);
        let len = u16::try_from(self.bytes.len() - start).expect("callers bound their elements");
        self.bytes[start..start + 2].copy_from_slice(&len.to_ne_bytes());
    }
}

/// Yields the type and payload of each attribute, and stops at the first malformed one.
pub fn parse_attrs(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let [a, b, c, d] = *bytes.first_chunk::<4>()?;
        let len = usize::from(u16::from_ne_bytes([a, b]));
        let payload = bytes.get(4..len)?;
        bytes = bytes.get(len.next_multiple_of(4)..).unwrap_or(&[]);
        Some((u16::from_ne_bytes([c, d]) & NLA_TYPE_MASK, payload))
    })
}

pub fn find_attr(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    parse_attrs(bytes).find(|attribute| attribute.0 == kind).map(|attribute| attribute.1)
}

#[derive(Debug, PartialEq, Eq)]
pub struct ReceivedMessage<'a> {
    pub kind: u16,
    /// The sequence number of the corresponding request.
    pub seq: u32,
    /// The bytes after the netlink header.
    pub body: &'a [u8],
}

pub fn parse_messages(mut bytes: &[u8]) -> impl Iterator<Item = ReceivedMessage<'_>> {
    std::iter::from_fn(move || {
        let header = bytes.first_chunk::<HEADER_LEN>()?;
        let len = u32::from_ne_bytes([header[0], header[1], header[2], header[3]]) as usize;
        let kind = u16::from_ne_bytes([header[4], header[5]]);
        let seq = u32::from_ne_bytes([header[8], header[9], header[10], header[11]]);
        let body = bytes.get(HEADER_LEN..len)?;
        bytes = bytes.get(len.next_multiple_of(4)..).unwrap_or(&[]);
        Some(ReceivedMessage { kind, seq, body })
    })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetlinkFamily {
    /// The protocol for nf_tables and connection tracking (`NETLINK_NETFILTER`).
    Netfilter,
    /// The protocol for links, addresses and routes (`NETLINK_ROUTE`).
    Route,
    /// The protocol that lists sockets (`NETLINK_SOCK_DIAG`).
    SockDiag,
}

/// A netlink socket of the current network namespace, with its buffers.
#[derive(Debug)]
pub struct NetlinkSocket {
    fd: OwnedFd,
    last_seq: u32,
    receive_buffer: Vec<u8>,
    /// The messages that the next `send_and_await_acks` or `dump` sends. The caller must clear the
    /// buffer between requests.
    pub request_buffer: MessageBuilder,
}

impl NetlinkSocket {
    /// Opens a blocking socket with a receive timeout.
    ///
    /// # Errors
    ///
    /// Returns the error of `socket`, `bind` or `setsockopt`.
    pub fn open(family: NetlinkFamily) -> Result<Self, Errno> {
        let protocol = match family {
            NetlinkFamily::Netfilter => SockProtocol::NetlinkNetFilter,
            NetlinkFamily::Route => SockProtocol::NetlinkRoute,
            NetlinkFamily::SockDiag => SockProtocol::NetlinkSockDiag,
        };
        let flags = SockFlag::SOCK_CLOEXEC;
        let fd = socket(AddressFamily::Netlink, SockType::Raw, flags, protocol)?;
        bind(fd.as_raw_fd(), &NetlinkAddr::new(0, 0))?;
        let timeout = TimeVal::milliseconds(NETLINK_TIMEOUT.as_millis().try_into().unwrap_or(1000));
        setsockopt(&fd, sockopt::ReceiveTimeout, &timeout)?;
        Ok(Self {
            fd,
            last_seq: 0,
            receive_buffer: vec![0; RECEIVE_BUFFER_BYTES],
            request_buffer: MessageBuilder::default(),
        })
    }

    pub fn next_seq(&mut self) -> u32 {
        self.last_seq = self.last_seq.wrapping_add(1);
        self.last_seq
    }

    /// Marks the sequence numbers up to `seq` as used. Callers need this after numbering the
    /// messages of a batch themselves.
    pub fn set_last_seq(&mut self, seq: u32) {
        self.last_seq = seq;
    }

    /// Sends the messages in `self.request_buffer`, and waits until the sequence numbers
    /// `first..=last` are acknowledged.
    ///
    /// # Errors
    ///
    /// Returns the first error that the kernel reports for these requests or for the batch's
    /// `envelope_seq`, a socket error, or `EBADMSG` if the response has too many datagrams.
    pub fn send_and_await_acks(
        &mut self,
        envelope_seq: u32,
        first: u32,
        last: u32,
    ) -> Result<(), Errno> {
        self.send()?;
        let mut pending_acks = last.wrapping_sub(first) + 1;
        let mut result = Ok(());
        for _ in 0..MAX_RESPONSE_DATAGRAMS {
            if pending_acks == 0 {
                return result;
            }
            let len = self.receive()?;
            for message in parse_messages(&self.receive_buffer[..len]) {
                let Some(code) = parse_error_code(&message) else { continue };
                if message.seq == envelope_seq && code != Errno::from_raw(0) {
                    return Err(code);
                }
                if message.seq.wrapping_sub(first) <= last.wrapping_sub(first) {
                    pending_acks = pending_acks.saturating_sub(1);
                    if code != Errno::from_raw(0) && result.is_ok() {
                        result = Err(code);
                    }
                }
            }
        }
        Err(Errno::EBADMSG)
    }

    /// Sends the messages in `self.request_buffer`, and calls `on_message` for each response
    /// message that has the sequence number `seq`.
    ///
    /// # Errors
    ///
    /// Returns the error that the kernel reports, a socket error, or `EBADMSG` if the response has
    /// too many datagrams.
    pub fn dump(
        &mut self,
        seq: u32,
        mut on_message: impl FnMut(&ReceivedMessage<'_>),
    ) -> Result<(), Errno> {
        self.send()?;
        for _ in 0..MAX_RESPONSE_DATAGRAMS {
            let len = self.receive()?;
            for message in
                parse_messages(&self.receive_buffer[..len]).filter(|message| message.seq == seq)
            {
                if message.kind == NLMSG_DONE {
                    return Ok(());
                }
                match parse_error_code(&message) {
                    Some(code) if code == Errno::from_raw(0) => return Ok(()),
                    Some(code) => return Err(code),
                    None => on_message(&message),
                }
            }
        }
        Err(Errno::EBADMSG)
    }

    fn send(&mut self) -> Result<(), Errno> {
        let kernel = NetlinkAddr::new(0, 0);
        sendto(self.fd.as_raw_fd(), self.request_buffer.as_bytes(), &kernel, MsgFlags::empty())
            .map(drop)
    }

    fn receive(&mut self) -> Result<usize, Errno> {
        loop {
            match recv(self.fd.as_raw_fd(), &mut self.receive_buffer, MsgFlags::empty()) {
                Err(Errno::EINTR) => {}
                Err(Errno::EAGAIN) => return Err(Errno::ETIMEDOUT),
                other => return other,
            }
        }
    }
}

/// Returns errno 0 for an acknowledgement, and `None` unless the type is `NLMSG_ERROR`.
fn parse_error_code(message: &ReceivedMessage<'_>) -> Option<Errno> {
    if message.kind != NLMSG_ERROR {
        return None;
    }
    let code = message.body.first_chunk::<4>().map_or(-libc::EBADMSG, |c| i32::from_ne_bytes(*c));
    Some(Errno::from_raw(code.saturating_neg()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn built_messages_round_trip() {
        let mut out = MessageBuilder::default();
        out.start_message(7, NLM_F_REQUEST | NLM_F_ACK, 42, &[2, 0, 0, 10]);
        out.put_str(1, "tierce");
        out.put_nested(2, |out| {
            out.put_be32(1, 5);
            out.put_be64(2, 6);
        });
        out.start_message(8, NLM_F_REQUEST, 43, &[]);
        let parsed: Vec<_> = parse_messages(out.as_bytes()).collect();
        assert_eq!((parsed.len(), parsed[0].kind, parsed[0].seq, parsed[1].kind), (2, 7, 42, 8));
        assert_eq!(find_attr(&parsed[0].body[4..], 1), Some(&b"tierce\0"[..]));
        let nested = find_attr(&parsed[0].body[4..], 2).unwrap();
        assert_eq!(find_attr(nested, 1), Some(&5u32.to_be_bytes()[..]));
        assert_eq!(find_attr(nested, 2), Some(&6u64.to_be_bytes()[..]));
        assert_eq!(out.as_bytes().len() % 4, 0);
    }

    proptest! {
        #[test]
        fn parsing_arbitrary_bytes_terminates_without_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..300)
        ) {
            let attr_count: usize =
                parse_messages(&bytes).map(|message| parse_attrs(message.body).count()).sum();
            prop_assert!(attr_count <= bytes.len());
            prop_assert!(parse_attrs(&bytes).count() <= bytes.len() / 4);
        }
    }
}
