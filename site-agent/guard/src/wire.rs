//! Packets between agent and guard: one `SOCK_SEQPACKET` packet is one message.
//!
//! Numbers are little-endian with fixed widths. Decoding a request never panics or allocates: any
//! bytes give a message or a [`WireError`]. Every packet has a 16-byte header: magic `TGRD`,
//! version u16, kind u8, count u8, sequence u32, reserved u32. A reply carries the sequence number
//! of its request. Events carry sequence 0.

mod reply;

use crate::core::{BootTime, InputOutcome, Lease, Term, Ticket};
use crate::limits::{
    MAX_BATCH_ENTRIES, MAX_PACKET_BYTES, MAX_PROCESS_GROUPS, MAX_STOP_COMMAND_ARGS,
    MAX_STOP_COMMAND_BYTES,
};
use std::marker::PhantomData;
use thiserror::Error;
use tierce_containment::TicketDirectory;

/// Packets of any other version are rejected.
pub const PROTOCOL_VERSION: u16 = 1;
const MAGIC: u32 = 0x4452_4754; // "TGRD" in little-endian
const HEADER_BYTES: usize = 16;

/// The guard counts and drops packets that fail to decode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum WireError {
    /// The header is truncated or has the wrong magic number.
    #[error("not a packet of tierce-guard")]
    InvalidHeader,
    #[error(
        "protocol version {0}, this build speaks {PROTOCOL_VERSION}: agent and guard must be of \
         the same release"
    )]
    UnsupportedVersion(u16),
    /// Also returned for a valid kind that is sent in the wrong direction.
    #[error("unknown message kind {0}")]
    UnknownKind(u8),
    /// The length does not match the entry count, or a field is out of range.
    #[error("malformed message of kind {0}")]
    Malformed(u8),
    #[error("message exceeds the packet size: shorten the command or send fewer entries")]
    TooLong,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientRole {
    /// Only the agent may change state. A newly connected agent replaces the previous one.
    Agent,
    /// May only query the status and the ticket list.
    Observer,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArmEntry {
    pub ticket: Ticket,
    pub term: Term,
    pub lease: Lease,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Request<'a> {
    /// Must precede every request that changes state.
    Hello {
        role: ClientRole,
        /// How long before a lease deadline the guard takes its last resort (W in
        /// docs/explanation/protocol.md).
        watchdog_margin_ms: u32,
    },
    /// Starts guarding the tickets, or extends their leases.
    Arm(PacketEntries<'a, ArmEntry>),
    /// Extends the lease of every guarded ticket, except those excluded by `PinLease`.
    RenewAll(Lease),
    /// The agent has confirmed that the services of these tickets are stopped.
    Disarm(PacketEntries<'a, (Ticket, Term)>),
    SetStopCommand {
        ticket: Ticket,
        /// NUL-terminated arguments, within `MAX_STOP_COMMAND_BYTES` and `MAX_STOP_COMMAND_ARGS`.
        argv: &'a [u8],
    },
    /// Excludes the ticket from further renewals, for a forced revoke.
    PinLease(Ticket, Term),
    /// Process groups of the ticket's services, for the last resort `kill`.
    SetProcessGroups {
        ticket: Ticket,
        /// Replaces all previously registered groups.
        groups: PacketEntries<'a, i32>,
    },
    /// The directory lists the ticket's cgroups, and is `None` for a ticket without any.
    SetTicketDir(Ticket, Option<TicketDirectory>),
    Status,
    /// Requests one page of tickets, starting at the given id.
    ListTickets(Ticket),
    /// Only accepted by a guard that runs SBD.
    ReportRing(SbdRingReport),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SbdRingReport {
    /// At the given time, the node was a member of the only ring with quorum.
    Quorate(BootTime),
    /// The node has stopped its resources and left the ring.
    Left,
    /// The ring asks the node to reset itself.
    ResetRequested,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SbdStatus {
    /// At most three; encoded in two bits.
    pub disk_count: u8,
    /// `false` for a software watchdog, and for any watchdog in a virtual machine.
    pub has_hardware_watchdog: bool,
}

/// Fixed-width entries, borrowed from the packet and decoded lazily to avoid allocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PacketEntries<'a, T> {
    bytes: &'a [u8],
    entry_type: PhantomData<T>,
}

impl<'a, T: PacketEntry> PacketEntries<'a, T> {
    pub fn iter(&self) -> impl Iterator<Item = T> + use<'a, T> {
        // `filter_map` drops nothing, because each chunk has exactly the length that `T::read`
        // needs.
        self.bytes
            .chunks_exact(T::ENCODED_LEN)
            .filter_map(|bytes| T::read(&mut PacketReader(bytes)))
    }
}

/// A fixed-width item that is repeated in a packet.
pub trait PacketEntry: Sized {
    const ENCODED_LEN: usize;
    /// Returns `None` only if the input is truncated.
    fn read(reader: &mut PacketReader<'_>) -> Option<Self>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ack {
    /// Echoes the sequence number of the request.
    pub seq: u32,
    /// For a batch, the code of the first entry that was not accepted.
    pub code: AckCode,
    /// The position in the batch of the first entry that was not accepted. Zero if all were
    /// accepted.
    pub rejected_index: u16,
    pub armed_count: u32,
    /// Counts only stops that the guard itself has started.
    pub stopping_count: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u16)]
pub enum AckCode {
    Accepted = 0,
    /// The guard has already seen a higher term, and has ignored the request.
    StaleTerm = 1,
    /// The guard is stopping this ticket itself. If the ticket is still guarded, its lease was
    /// extended.
    StopInProgress = 2,
    /// A reset is pending, the stop of an older term is unconfirmed, or the SBD state forbids the
    /// request.
    Busy = 3,
    /// The ticket stays unguarded until a stop command is registered.
    NoStopCommand = 4,
    /// The lease is inconsistent or too long, or it has expired and the guard has already stopped
    /// the ticket.
    InvalidLease = 5,
    /// The client has not identified itself as the agent, or has reported a ring to a guard without
    /// SBD.
    NotAllowed = 6,
    TableFull = 7,
    /// The margin in `Hello` is shorter than the watchdog's timeout, so the watchdog could fire
    /// after a lease deadline.
    MarginTooShort = 8,
    /// Only the last resort `kill` uses process groups.
    ProcessGroupsUnsupported = 9,
}

impl AckCode {
    /// Explains the code to an administrator.
    pub fn description(self) -> &'static str {
        match self {
            Self::Accepted => "accepted",
            Self::StaleTerm => "the term is out of date",
            Self::StopInProgress => "the ticket is being stopped",
            Self::Busy => "the ticket is busy",
            Self::NoStopCommand => "no stop command is set",
            Self::InvalidLease => "the deadline or stop budget is invalid",
            Self::NotAllowed => "this client is not authorized",
            Self::TableFull => "the ticket table is full",
            Self::MarginTooShort => "the watchdog timeout exceeds the lease's margin",
            Self::ProcessGroupsUnsupported => "the last resort does not use process groups",
        }
    }
}

impl From<InputOutcome> for AckCode {
    fn from(outcome: InputOutcome) -> Self {
        match outcome {
            InputOutcome::Accepted => Self::Accepted,
            InputOutcome::StaleTerm => Self::StaleTerm,
            InputOutcome::StopInProgress => Self::StopInProgress,
            InputOutcome::Busy => Self::Busy,
            InputOutcome::NoStopCommand => Self::NoStopCommand,
            InputOutcome::InvalidLease => Self::InvalidLease,
        }
    }
}

impl AckCode {
    const ALL: [Self; 10] = [
        Self::Accepted,
        Self::StaleTerm,
        Self::StopInProgress,
        Self::Busy,
        Self::NoStopCommand,
        Self::InvalidLease,
        Self::NotAllowed,
        Self::TableFull,
        Self::MarginTooShort,
        Self::ProcessGroupsUnsupported,
    ];
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Status {
    /// Echoes the sequence number of the request.
    pub seq: u32,
    pub pid: u32,
    pub armed_count: u32,
    /// Counts only stops that the guard itself has started.
    pub stopping_count: u32,
    /// Tickets for which the last resort was taken, but whose services are not confirmed dead.
    pub reset_requested_count: u32,
    /// How long before a lease deadline the guard takes its last resort (W in
    /// docs/explanation/protocol.md).
    pub watchdog_margin_ms: u32,
    /// Zero if there is no watchdog.
    pub watchdog_timeout_ms: u32,
    /// 1 = watchdog, 2 = sysrq, 3 = kill, 4 = record.
    pub last_resort_code: u8,
    pub is_memory_locked: bool,
    pub is_realtime: bool,
    /// `None` if SBD is disabled.
    pub sbd: Option<SbdStatus>,
    /// Lower bounds over all guarded tickets: `stop_at` for the guard's next action, and `deadline`
    /// for the earliest lease deadline.
    pub earliest_due_times: Lease,
    /// Counts malformed packets, unauthorized packets and refused connections since the guard
    /// started.
    pub dropped_packet_count: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TicketListEntry {
    pub ticket: Ticket,
    /// The highest term that the guard has seen.
    pub term: Term,
    pub lease: Lease,
    /// 0 idle, 1 armed, 2 stopping, 3 stop failed, 4 reset.
    pub phase_code: u8,
}

/// Unsolicited notifications from the guard to the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum InterventionKind {
    StopStarted = 1,
    /// The stop command succeeded, or empty cgroups proved the stop.
    Stopped = 2,
    StopFailed = 3,
    /// The last resort was taken.
    Reset = 4,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    Ack(Ack),
    Status(Status),
    TicketList {
        /// Echoes the sequence number of the request.
        seq: u32,
        /// At most `MAX_BATCH_ENTRIES`. For the next page, request from the id after the last
        /// entry.
        entries: Vec<TicketListEntry>,
    },
    /// Sent unsolicited, and only to the agent.
    Event {
        kind: InterventionKind,
        ticket: Ticket,
        term: Term,
    },
}

/// An encoded packet in a fixed buffer, so that encoding never allocates.
pub struct Frame {
    bytes: [u8; MAX_PACKET_BYTES],
    len: usize,
}

impl Frame {
    fn new(kind: u8, count: u8, seq: u32) -> Self {
        let mut frame = Self { bytes: [0; MAX_PACKET_BYTES], len: 0 };
        frame.put_u32(MAGIC);
        frame.put_bytes(&PROTOCOL_VERSION.to_le_bytes());
        frame.put_bytes(&[kind, count]);
        frame.put_u32(seq);
        frame.put_u32(0);
        frame
    }

    fn put_bytes(&mut self, bytes: &[u8]) {
        // Cannot overflow: callers limit their entries, and the buffer holds the longest message.
        self.bytes[self.len..self.len + bytes.len()].copy_from_slice(bytes);
        self.len += bytes.len();
    }

    fn put_u32(&mut self, value: u32) {
        self.put_bytes(&value.to_le_bytes());
    }

    fn put_u64(&mut self, value: u64) {
        self.put_bytes(&value.to_le_bytes());
    }

    fn put_lease(&mut self, lease: Lease) {
        self.put_u64(lease.stop_at.0);
        self.put_u64(lease.deadline.0);
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }

    pub fn encode_hello(seq: u32, role: ClientRole, margin_ms: u32) -> Self {
        let mut frame = Self::new(1, u8::from(role == ClientRole::Observer), seq);
        frame.put_u32(margin_ms);
        frame
    }

    /// # Errors
    ///
    /// Returns `TooLong` for more than `MAX_BATCH_ENTRIES` entries.
    pub fn encode_arm(seq: u32, entries: &[ArmEntry]) -> Result<Self, WireError> {
        let mut frame = Self::new(2, checked_entry_count(entries.len(), MAX_BATCH_ENTRIES)?, seq);
        for entry in entries {
            frame.put_u32(entry.ticket.0);
            frame.put_u64(entry.term.0);
            frame.put_lease(entry.lease);
        }
        Ok(frame)
    }

    pub fn encode_renew_all(seq: u32, lease: Lease) -> Self {
        let mut frame = Self::new(3, 0, seq);
        frame.put_lease(lease);
        frame
    }

    /// # Errors
    ///
    /// Returns `TooLong` for more than `MAX_BATCH_ENTRIES` entries.
    pub fn encode_disarm(seq: u32, entries: &[(Ticket, Term)]) -> Result<Self, WireError> {
        let mut frame = Self::new(4, checked_entry_count(entries.len(), MAX_BATCH_ENTRIES)?, seq);
        for (ticket, term) in entries {
            frame.put_u32(ticket.0);
            frame.put_u64(term.0);
        }
        Ok(frame)
    }

    /// # Errors
    ///
    /// Returns `TooLong` if `argv` exceeds the command limits, and `Malformed` if it does not start
    /// with an absolute path or contains NUL.
    pub fn encode_set_stop_command(
        seq: u32,
        ticket: Ticket,
        argv: &[&[u8]],
    ) -> Result<Self, WireError> {
        let total: usize = argv.iter().map(|arg| arg.len() + 1).sum();
        if total > MAX_STOP_COMMAND_BYTES || argv.len() > MAX_STOP_COMMAND_ARGS {
            return Err(WireError::TooLong);
        }
        let absolute = argv.first().is_some_and(|path| path.first() == Some(&b'/'));
        if !absolute || argv.iter().any(|arg| arg.contains(&0)) {
            return Err(WireError::Malformed(5));
        }
        let mut frame = Self::new(5, 0, seq);
        frame.put_u32(ticket.0);
        for arg in argv {
            frame.put_bytes(arg);
            frame.put_bytes(&[0]);
        }
        Ok(frame)
    }

    pub fn encode_pin_lease(seq: u32, ticket: Ticket, term: Term) -> Self {
        let mut frame = Self::new(6, 0, seq);
        frame.put_u32(ticket.0);
        frame.put_u64(term.0);
        frame
    }

    /// # Errors
    ///
    /// Returns `TooLong` for more than `MAX_PROCESS_GROUPS` groups.
    pub fn encode_set_process_groups(
        seq: u32,
        ticket: Ticket,
        groups: &[i32],
    ) -> Result<Self, WireError> {
        let mut frame = Self::new(7, checked_entry_count(groups.len(), MAX_PROCESS_GROUPS)?, seq);
        frame.put_u32(ticket.0);
        for group in groups {
            frame.put_bytes(&group.to_le_bytes());
        }
        Ok(frame)
    }

    pub fn encode_set_ticket_dir(
        seq: u32,
        ticket: Ticket,
        directory: Option<TicketDirectory>,
    ) -> Self {
        let mut frame = Self::new(11, directory.is_some().into(), seq);
        frame.put_u32(ticket.0);
        if let Some(directory) = directory {
            frame.put_u64(directory.owner_hash);
            frame.put_u64(directory.ticket_hash);
        }
        frame
    }

    pub fn encode_status_request(seq: u32) -> Self {
        Self::new(8, 0, seq)
    }

    pub fn encode_list_request(seq: u32, from: Ticket) -> Self {
        let mut frame = Self::new(9, 0, seq);
        frame.put_u32(from.0);
        frame
    }

    pub fn encode_ring_report(seq: u32, ring: SbdRingReport) -> Self {
        match ring {
            SbdRingReport::Quorate(at) => {
                let mut frame = Self::new(10, 0, seq);
                frame.put_u64(at.0);
                frame
            }
            SbdRingReport::Left => Self::new(10, 1, seq),
            SbdRingReport::ResetRequested => Self::new(10, 2, seq),
        }
    }

    pub fn encode_ack(ack: Ack) -> Self {
        let mut frame = Self::new(128, 0, ack.seq);
        frame.put_bytes(&(ack.code as u16).to_le_bytes());
        frame.put_bytes(&ack.rejected_index.to_le_bytes());
        frame.put_u32(ack.armed_count);
        frame.put_u32(ack.stopping_count);
        frame
    }

    pub fn encode_status_reply(status: &Status) -> Self {
        let mut frame = Self::new(129, 0, status.seq);
        for value in [
            status.pid,
            status.armed_count,
            status.stopping_count,
            status.reset_requested_count,
            status.watchdog_margin_ms,
            status.watchdog_timeout_ms,
        ] {
            frame.put_u32(value);
        }
        let sbd = status
            .sbd
            .map_or(0, |sbd| 8 | u8::from(sbd.has_hardware_watchdog) << 2 | sbd.disk_count);
        frame.put_bytes(&[
            status.last_resort_code,
            u8::from(status.is_memory_locked),
            u8::from(status.is_realtime),
            sbd,
        ]);
        frame.put_lease(status.earliest_due_times);
        frame.put_u64(status.dropped_packet_count);
        frame
    }

    pub fn encode_event(kind: InterventionKind, ticket: Ticket, term: Term) -> Self {
        let mut frame = Self::new(130, 0, 0);
        frame.put_u32(kind as u32);
        frame.put_u32(ticket.0);
        frame.put_u64(term.0);
        frame
    }

    /// Truncates `entries` to `MAX_BATCH_ENTRIES`.
    pub fn encode_list_reply(seq: u32, entries: impl Iterator<Item = TicketListEntry>) -> Self {
        let mut frame = Self::new(131, 0, seq);
        let mut count = 0u8;
        for entry in entries.take(MAX_BATCH_ENTRIES) {
            frame.put_u32(entry.ticket.0);
            frame.put_u32(u32::from(entry.phase_code));
            frame.put_u64(entry.term.0);
            frame.put_lease(entry.lease);
            count += 1;
        }
        frame.bytes[7] = count;
        frame
    }
}

fn checked_entry_count(len: usize, max: usize) -> Result<u8, WireError> {
    if len > max { Err(WireError::TooLong) } else { Ok(len as u8) }
}

/// A cursor over a packet. Each read returns `None` if the packet is truncated.
pub struct PacketReader<'a>(&'a [u8]);

impl<'a> PacketReader<'a> {
    fn read_array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*head)
    }

    fn read_u32(&mut self) -> Option<u32> {
        self.read_array().map(u32::from_le_bytes)
    }

    fn read_u64(&mut self) -> Option<u64> {
        self.read_array().map(u64::from_le_bytes)
    }

    fn read_lease(&mut self) -> Option<Lease> {
        Some(Lease { stop_at: BootTime(self.read_u64()?), deadline: BootTime(self.read_u64()?) })
    }

    fn read_entries<T: PacketEntry>(&mut self, count: u8) -> Option<PacketEntries<'a, T>> {
        let (bytes, rest) = self.0.split_at_checked(usize::from(count) * T::ENCODED_LEN)?;
        self.0 = rest;
        Some(PacketEntries { bytes, entry_type: PhantomData })
    }
}

impl PacketEntry for ArmEntry {
    const ENCODED_LEN: usize = 28;
    fn read(reader: &mut PacketReader<'_>) -> Option<Self> {
        let (ticket, term) = (Ticket(reader.read_u32()?), Term(reader.read_u64()?));
        Some(Self { ticket, term, lease: reader.read_lease()? })
    }
}

impl PacketEntry for (Ticket, Term) {
    const ENCODED_LEN: usize = 12;
    fn read(reader: &mut PacketReader<'_>) -> Option<Self> {
        Some((Ticket(reader.read_u32()?), Term(reader.read_u64()?)))
    }
}

impl PacketEntry for i32 {
    const ENCODED_LEN: usize = 4;
    fn read(reader: &mut PacketReader<'_>) -> Option<Self> {
        reader.read_array().map(i32::from_le_bytes)
    }
}

impl PacketEntry for TicketListEntry {
    const ENCODED_LEN: usize = 32;
    fn read(reader: &mut PacketReader<'_>) -> Option<Self> {
        let (ticket, phase) = (Ticket(reader.read_u32()?), reader.read_u32()? as u8);
        let term = Term(reader.read_u64()?);
        Some(Self { ticket, term, phase_code: phase, lease: reader.read_lease()? })
    }
}

struct PacketHeader {
    kind: u8,
    /// The number of entries, or a subtype for kinds without entries.
    count_or_subtype: u8,
    seq: u32,
}

fn decode_header(packet: &[u8]) -> Result<(PacketHeader, PacketReader<'_>), WireError> {
    let mut reader = PacketReader(packet);
    let mut parse = || {
        let magic = reader.read_u32()?;
        let version = u16::from_le_bytes(reader.read_array()?);
        let [kind, count] = reader.read_array()?;
        let seq = reader.read_u32()?;
        reader.read_u32()?;
        (magic == MAGIC).then_some((version, PacketHeader { kind, count_or_subtype: count, seq }))
    };
    let (version, header) = parse().ok_or(WireError::InvalidHeader)?;
    assert!(packet.len() >= HEADER_BYTES);
    if version != PROTOCOL_VERSION {
        return Err(WireError::UnsupportedVersion(version));
    }
    Ok((header, reader))
}

impl<'a> Request<'a> {
    /// Returns the request with its sequence number.
    ///
    /// # Errors
    ///
    /// Fails on a wrong magic number, version or kind, on a malformed body, and on trailing bytes.
    pub fn decode(packet: &'a [u8]) -> Result<(u32, Self), WireError> {
        let (PacketHeader { kind, count_or_subtype: count, seq }, mut reader) =
            decode_header(packet)?;
        if !(1..=11).contains(&kind) {
            return Err(WireError::UnknownKind(kind));
        }
        let request =
            Self::decode_body(kind, count, &mut reader).ok_or(WireError::Malformed(kind))?;
        if reader.0.is_empty() { Ok((seq, request)) } else { Err(WireError::Malformed(kind)) }
    }

    fn decode_body(kind: u8, count: u8, reader: &mut PacketReader<'a>) -> Option<Self> {
        let within = |max: usize| usize::from(count) <= max;
        Some(match kind {
            1 => {
                let role = match count {
                    0 => ClientRole::Agent,
                    1 => ClientRole::Observer,
                    _ => return None,
                };
                Self::Hello { role, watchdog_margin_ms: reader.read_u32()? }
            }
            2 if within(MAX_BATCH_ENTRIES) => Self::Arm(reader.read_entries(count)?),
            3 => Self::RenewAll(reader.read_lease()?),
            4 if within(MAX_BATCH_ENTRIES) => Self::Disarm(reader.read_entries(count)?),
            5 => {
                let ticket = Ticket(reader.read_u32()?);
                let argv = std::mem::take(&mut reader.0);
                let arg_count = argv.split_inclusive(|byte| *byte == 0).count();
                let fits =
                    argv.len() <= MAX_STOP_COMMAND_BYTES && arg_count <= MAX_STOP_COMMAND_ARGS;
                if !fits || argv.last() != Some(&0) || argv.first() != Some(&b'/') {
                    return None;
                }
                Self::SetStopCommand { ticket, argv }
            }
            6 => Self::PinLease(Ticket(reader.read_u32()?), Term(reader.read_u64()?)),
            7 if within(MAX_PROCESS_GROUPS) => {
                let ticket = Ticket(reader.read_u32()?);
                Self::SetProcessGroups { ticket, groups: reader.read_entries(count)? }
            }
            8 => Self::Status,
            9 => Self::ListTickets(Ticket(reader.read_u32()?)),
            10 if count == 0 => {
                Self::ReportRing(SbdRingReport::Quorate(BootTime(reader.read_u64()?)))
            }
            10 if count == 1 => Self::ReportRing(SbdRingReport::Left),
            10 if count == 2 => Self::ReportRing(SbdRingReport::ResetRequested),
            11 if count == 0 => Self::SetTicketDir(Ticket(reader.read_u32()?), None),
            11 if count == 1 => Self::SetTicketDir(
                Ticket(reader.read_u32()?),
                Some(TicketDirectory {
                    owner_hash: reader.read_u64()?,
                    ticket_hash: reader.read_u64()?,
                }),
            ),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests;
