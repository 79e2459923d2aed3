//! Decodes the guard's replies, for its clients.

use super::{
    Ack, Code, Entries, EventKind, Listed, Reader, Reply, SbdStatus, Status, WireError, head,
};
use crate::core::{Term, Ticket};
use crate::limits::MAX_BATCH;

impl Reply {
    /// A packet of the guard.
    pub fn decode(packet: &[u8]) -> Result<Self, WireError> {
        let (kind, count, seq, mut reader) = head(packet)?;
        if !(128..=131).contains(&kind) {
            return Err(WireError::Kind(kind));
        }
        let reply = Self::body(kind, count, seq, &mut reader).ok_or(WireError::Malformed(kind))?;
        if reader.0.is_empty() { Ok(reply) } else { Err(WireError::Malformed(kind)) }
    }

    fn body(kind: u8, count: u8, seq: u32, reader: &mut Reader<'_>) -> Option<Self> {
        Some(match kind {
            128 => {
                let code = u16::from_le_bytes(reader.take()?);
                Self::Ack(Ack {
                    seq,
                    code: *Code::ALL.get(usize::from(code))?,
                    index: u16::from_le_bytes(reader.take()?),
                    armed: reader.u32()?,
                    stopping: reader.u32()?,
                })
            }
            129 => {
                let mut status = Status { seq, ..Status::default() };
                for field in [
                    &mut status.pid,
                    &mut status.armed,
                    &mut status.stopping,
                    &mut status.reset,
                    &mut status.margin_ms,
                    &mut status.watchdog_ms,
                ] {
                    *field = reader.u32()?;
                }
                let [last_resort, locked, realtime, sbd] = reader.take()?;
                status.sbd =
                    (sbd & 8 != 0).then_some(SbdStatus { disks: sbd & 3, hardware: sbd & 4 != 0 });
                status.last_resort = last_resort;
                status.locked = locked != 0;
                status.realtime = realtime != 0;
                status.soonest = reader.lease()?;
                status.dropped = reader.u64()?;
                Self::Status(status)
            }
            130 => {
                let kind = match reader.u32()? {
                    1 => EventKind::StopBegun,
                    2 => EventKind::Stopped,
                    3 => EventKind::StopFailed,
                    4 => EventKind::Reset,
                    _ => return None,
                };
                Self::Event { kind, ticket: Ticket(reader.u32()?), term: Term(reader.u64()?) }
            }
            _ => {
                let count = (usize::from(count) <= MAX_BATCH).then_some(count)?;
                let entries: Entries<'_, Listed> = reader.entries(count)?;
                Self::List { seq, entries: entries.iter().collect() }
            }
        })
    }
}
