//! Decodes the guard's replies, for its clients.

use super::{
    Ack, AckCode, InterventionKind, PacketEntries, PacketHeader, PacketReader, Reply, SbdStatus,
    Status, TicketListEntry, WireError, decode_header,
};
use crate::core::{Term, Ticket};
use crate::limits::MAX_BATCH_ENTRIES;

impl Reply {
    /// # Errors
    ///
    /// Fails on a wrong magic number, version or kind, on a malformed body, and on trailing bytes.
    pub fn decode(packet: &[u8]) -> Result<Self, WireError> {
        let (PacketHeader { kind, count_or_subtype: count, seq }, mut reader) =
            decode_header(packet)?;
        if !(128..=131).contains(&kind) {
            return Err(WireError::UnknownKind(kind));
        }
        let reply =
            Self::decode_body(kind, count, seq, &mut reader).ok_or(WireError::Malformed(kind))?;
        if reader.0.is_empty() { Ok(reply) } else { Err(WireError::Malformed(kind)) }
    }

    fn decode_body(kind: u8, count: u8, seq: u32, reader: &mut PacketReader<'_>) -> Option<Self> {
        Some(match kind {
            128 => {
                let code = u16::from_le_bytes(reader.read_array()?);
                Self::Ack(Ack {
                    seq,
                    code: *AckCode::ALL.get(usize::from(code))?,
                    rejected_index: u16::from_le_bytes(reader.read_array()?),
                    armed_count: reader.read_u32()?,
                    stopping_count: reader.read_u32()?,
                })
            }
            129 => {
                let mut status = Status { seq, ..Status::default() };
                for field in [
                    &mut status.pid,
                    &mut status.armed_count,
                    &mut status.stopping_count,
                    &mut status.reset_requested_count,
                    &mut status.watchdog_margin_ms,
                    &mut status.watchdog_timeout_ms,
                ] {
                    *field = reader.read_u32()?;
                }
                let [last_resort, locked, realtime, sbd] = reader.read_array()?;
                status.sbd = (sbd & 8 != 0).then_some(SbdStatus {
                    disk_count: sbd & 3,
                    has_hardware_watchdog: sbd & 4 != 0,
                });
                status.last_resort_code = last_resort;
                status.is_memory_locked = locked != 0;
                status.is_realtime = realtime != 0;
                status.earliest_due_times = reader.read_lease()?;
                status.dropped_packet_count = reader.read_u64()?;
                Self::Status(status)
            }
            130 => {
                let kind = match reader.read_u32()? {
                    1 => InterventionKind::StopStarted,
                    2 => InterventionKind::Stopped,
                    3 => InterventionKind::StopFailed,
                    4 => InterventionKind::Reset,
                    _ => return None,
                };
                Self::Event {
                    kind,
                    ticket: Ticket(reader.read_u32()?),
                    term: Term(reader.read_u64()?),
                }
            }
            _ => {
                let count = (usize::from(count) <= MAX_BATCH_ENTRIES).then_some(count)?;
                let entries: PacketEntries<'_, TicketListEntry> = reader.read_entries(count)?;
                Self::TicketList { seq, entries: entries.iter().collect() }
            }
        })
    }
}
