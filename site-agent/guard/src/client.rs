//! Non-blocking client for the guard's socket, usable in any event loop through `AsFd`.
//!
//! The caller is responsible for reconnecting. The guard may have restarted, so after every connect
//! the caller sends `Hello`, a stop command per ticket, and then `Arm`. Services may run only
//! once the guard has acknowledged these requests.
//!
//! A full socket is reported as an error instead of blocking: a guard that does not read may be
//! frozen, and the agent must know that at once.

use crate::core::{Lease, Term, Ticket};
use crate::limits::{MAX_BATCH_ENTRIES, MAX_PACKET_BYTES};
use crate::wire::{ArmEntry, ClientRole, Frame, Reply, SbdRingReport, WireError};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockType, UnixAddr, connect, recv, send, socket,
};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::Duration;
use thiserror::Error;
use tierce_containment::TicketDirectory;

/// The node must be considered unguarded until the error is resolved.
#[derive(Debug, Error)]
pub enum ClientError {
    /// No guard is listening, or this user lacks permission.
    #[error("no guard at the socket ({0}): the node is unguarded; start tierce-guard")]
    Connect(Errno),
    /// The guard has exited, or another agent has taken over.
    #[error("the guard closed the connection: reconnect and register every ticket again")]
    Closed,
    #[error("the guard does not read its socket: it is stopped or starved")]
    SendBufferFull,
    #[error("guard socket: {0}")]
    Socket(Errno),
    #[error(transparent)]
    Wire(#[from] WireError),
}

/// Each request method returns the sequence number that the guard's reply will carry.
#[derive(Debug)]
pub struct GuardClient {
    fd: OwnedFd,
    last_seq: u32,
}

impl AsFd for GuardClient {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl GuardClient {
    /// Connects without sending `Hello`.
    ///
    /// # Errors
    ///
    /// Returns `Connect` if no guard listens at `path` or access is denied.
    pub fn connect(path: &Path) -> Result<Self, ClientError> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let fd = socket(AddressFamily::Unix, SockType::SeqPacket, flags, None)
            .map_err(ClientError::Connect)?;
        let address = UnixAddr::new(path).map_err(ClientError::Connect)?;
        connect(fd.as_raw_fd(), &address).map_err(ClientError::Connect)?;
        Ok(Self { fd, last_seq: 0 })
    }

    /// Must precede every request except the status and ticket list queries. `margin` is how long
    /// before a lease deadline the guard takes its last resort.
    ///
    /// # Errors
    ///
    /// Fails if the socket is closed or its send buffer is full.
    pub fn send_hello(&mut self, role: ClientRole, margin: Duration) -> Result<u32, ClientError> {
        let margin_ms = u32::try_from(margin.as_millis()).unwrap_or(u32::MAX);
        self.send_request(|seq| Ok(Frame::encode_hello(seq, role, margin_ms)))
    }

    /// Registers the command that stops a ticket's services: an absolute path and arguments. The
    /// guard sets `TIERCE_TICKET_ID` and `TIERCE_TERM` in the command's environment. Exit status 0
    /// means that the services have stopped.
    ///
    /// # Errors
    ///
    /// Fails if the command is too long, is not absolute or contains NUL, or if the socket is
    /// closed or full.
    pub fn set_stop_command(&mut self, ticket: Ticket, argv: &[&[u8]]) -> Result<u32, ClientError> {
        self.send_request(|seq| Frame::encode_set_stop_command(seq, ticket, argv))
    }

    /// Registers the process groups of a ticket's services for the last resort `kill`.
    ///
    /// # Errors
    ///
    /// Fails with more than `MAX_PROCESS_GROUPS` groups, or if the socket is closed or full.
    pub fn set_process_groups(
        &mut self,
        ticket: Ticket,
        groups: &[i32],
    ) -> Result<u32, ClientError> {
        self.send_request(|seq| Frame::encode_set_process_groups(seq, ticket, groups))
    }

    /// Registers the directory that lists a ticket's cgroups. The stop command must be registered
    /// first.
    ///
    /// # Errors
    ///
    /// Fails if the socket is closed or its send buffer is full.
    pub fn set_ticket_dir(
        &mut self,
        ticket: Ticket,
        directory: Option<TicketDirectory>,
    ) -> Result<u32, ClientError> {
        self.send_request(|seq| Ok(Frame::encode_set_ticket_dir(seq, ticket, directory)))
    }

    /// Sends one packet per `MAX_BATCH_ENTRIES` tickets, and returns the last sequence number.
    ///
    /// # Errors
    ///
    /// Fails if the socket is closed or full. Earlier batches may have been sent.
    pub fn arm(&mut self, entries: &[ArmEntry]) -> Result<u32, ClientError> {
        for chunk in entries.chunks(MAX_BATCH_ENTRIES) {
            self.send_request(|seq| Frame::encode_arm(seq, chunk))?;
        }
        Ok(self.last_seq)
    }

    /// Extends all armed, unpinned tickets with a single packet.
    ///
    /// # Errors
    ///
    /// Fails if the socket is closed or its send buffer is full.
    pub fn renew_all(&mut self, lease: Lease) -> Result<u32, ClientError> {
        self.send_request(|seq| Ok(Frame::encode_renew_all(seq, lease)))
    }

    /// Excludes a ticket from further renewals, for a forced revoke.
    ///
    /// # Errors
    ///
    /// Fails if the socket is closed or its send buffer is full.
    pub fn pin_lease(&mut self, ticket: Ticket, term: Term) -> Result<u32, ClientError> {
        self.send_request(|seq| Ok(Frame::encode_pin_lease(seq, ticket, term)))
    }

    /// Tells the guard that the services of these tickets have stopped. Sends one packet per
    /// `MAX_BATCH_ENTRIES` tickets, and returns the last sequence number.
    ///
    /// # Errors
    ///
    /// Fails if the socket is closed or full. Earlier batches may have been sent.
    pub fn disarm(&mut self, entries: &[(Ticket, Term)]) -> Result<u32, ClientError> {
        for chunk in entries.chunks(MAX_BATCH_ENTRIES) {
            self.send_request(|seq| Frame::encode_disarm(seq, chunk))?;
        }
        Ok(self.last_seq)
    }

    /// Only a guard that runs SBD accepts this request.
    ///
    /// # Errors
    ///
    /// Fails if the socket is closed or its send buffer is full.
    pub fn report_ring_state(&mut self, ring: SbdRingReport) -> Result<u32, ClientError> {
        self.send_request(|seq| Ok(Frame::encode_ring_report(seq, ring)))
    }

    /// The guard responds with `Reply::Status`.
    ///
    /// # Errors
    ///
    /// Fails if the socket is closed or its send buffer is full.
    pub fn request_status(&mut self) -> Result<u32, ClientError> {
        self.send_request(|seq| Ok(Frame::encode_status_request(seq)))
    }

    /// Requests one page of tickets in ascending order, starting at `from`.
    ///
    /// # Errors
    ///
    /// Fails if the socket is closed or its send buffer is full.
    pub fn request_ticket_list(&mut self, from: Ticket) -> Result<u32, ClientError> {
        self.send_request(|seq| Ok(Frame::encode_list_request(seq, from)))
    }

    fn send_request(
        &mut self,
        build: impl FnOnce(u32) -> Result<Frame, WireError>,
    ) -> Result<u32, ClientError> {
        // Skip 0 when wrapping around, because unsolicited events carry that sequence number.
        let seq = if self.last_seq == u32::MAX { 1 } else { self.last_seq + 1 };
        let frame = build(seq)?;
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        match send(self.fd.as_raw_fd(), frame.as_bytes(), flags) {
            Ok(_) => {
                self.last_seq = seq;
                Ok(seq)
            }
            Err(Errno::EAGAIN | Errno::ENOBUFS) => Err(ClientError::SendBufferFull),
            Err(Errno::EPIPE | Errno::ECONNRESET | Errno::ENOTCONN) => Err(ClientError::Closed),
            Err(other) => Err(ClientError::Socket(other)),
        }
    }

    /// Returns `None` if no reply or event is pending.
    ///
    /// # Errors
    ///
    /// Fails if the connection is closed or the packet is invalid.
    pub fn try_recv(&mut self) -> Result<Option<Reply>, ClientError> {
        let mut buffer = [0u8; MAX_PACKET_BYTES];
        match recv(self.fd.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT) {
            Ok(0) | Err(Errno::ECONNRESET) => Err(ClientError::Closed),
            Ok(len) => Ok(Some(Reply::decode(&buffer[..len])?)),
            Err(Errno::EAGAIN | Errno::EINTR) => Ok(None),
            Err(other) => Err(ClientError::Socket(other)),
        }
    }

    /// Blocks the thread, so this is for start-up code and tools. Returns `None` on timeout.
    ///
    /// # Errors
    ///
    /// Fails if polling fails, the connection is closed, or the packet is invalid.
    pub fn recv_timeout(&mut self, max_wait: Duration) -> Result<Option<Reply>, ClientError> {
        let mut fds = [PollFd::new(self.fd.as_fd(), PollFlags::POLLIN)];
        let timeout = PollTimeout::try_from(max_wait).unwrap_or(PollTimeout::MAX);
        match poll(&mut fds, timeout) {
            Ok(_) | Err(Errno::EINTR) => self.try_recv(),
            Err(other) => Err(ClientError::Socket(other)),
        }
    }
}
