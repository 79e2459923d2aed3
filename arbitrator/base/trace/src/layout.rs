//! The layout of a recording: one header page, then slots of 64 bytes.
//!
//! A record begins at the start of a slot, and never wraps around the end of the ring. So after
//! damage, a reader finds the next record by checking only the starts of slots.
//!
//! Checksums are seeded with a random number that is drawn at each start. So a record of an earlier
//! run is not accepted, and a peer cannot forge a record inside a value that gets logged. The
//! header contains that number. It is stored twice, because nothing can be read without it.

use crc32c::{crc32c, crc32c_append};

use crate::limits::{MAX_PROCESS_NAME_BYTES, MAX_RECORD_BYTES};
use crate::sync::yield_point;

pub(crate) const FILE_FORMAT_VERSION: u16 = 1;
/// The size of the first page of the file, which holds both copies of the header. The ring follows
/// it.
pub(crate) const HEADER_PAGE_BYTES: usize = 4096;
pub(crate) const HEADER_COPY_OFFSETS: [usize; 2] = [0, 2048];
/// A record begins at a multiple of this.
pub(crate) const SLOT_BYTES: usize = 64;
pub(crate) const RECORD_HEADER_BYTES: usize = 64;
pub(crate) const MAX_PAYLOAD_BYTES: usize = MAX_RECORD_BYTES - RECORD_HEADER_BYTES;

const FILE_MAGIC: &[u8; 8] = b"TIERCEFR";
const HEADER_COPY_BYTES: usize = 256;
const RECORD_MAGIC: u32 = 0x7254_4652;
const FLAG_TRUNCATED: u32 = 1;
const FLAG_HAS_RECEIPT: u32 = 2;
const BOOT_ID_BYTES: usize = 36;
const MAX_OWNER_BYTES: usize = HEADER_COPY_BYTES - 153;

/// Identifies the process and run that wrote a recording.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FileHeader {
    pub(crate) ring_size_bytes: u64,
    pub(crate) run_id: u64,
    pub(crate) pid: u32,
    pub(crate) process_name: String,
    pub(crate) boot_id: String,
    pub(crate) started_wall_ns: u64,
    /// The tenant or the node's socket that the process belongs to, as in `RecorderOptions::owner`.
    /// May be empty.
    pub(crate) owner: String,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HeaderError {
    /// The header is too short, or has a wrong magic number or checksum.
    Invalid,
    UnsupportedVersion(u16),
}

impl FileHeader {
    /// The seed of all record checksums of this run.
    pub(crate) fn checksum_seed(&self) -> u32 {
        (self.run_id ^ (self.run_id >> 32)) as u32
    }

    pub(crate) fn encode(&self) -> [u8; HEADER_COPY_BYTES] {
        let mut b = [0; HEADER_COPY_BYTES];
        write_at(&mut b, 4, FILE_MAGIC);
        write_at(&mut b, 12, &FILE_FORMAT_VERSION.to_le_bytes());
        write_at(&mut b, 16, &self.ring_size_bytes.to_le_bytes());
        write_at(&mut b, 24, &self.run_id.to_le_bytes());
        write_at(&mut b, 32, &self.pid.to_le_bytes());
        let process =
            &self.process_name.as_bytes()[..self.process_name.len().min(MAX_PROCESS_NAME_BYTES)];
        b[36] = process.len() as u8;
        write_at(&mut b, 37, process);
        let boot = &self.boot_id.as_bytes()[..self.boot_id.len().min(BOOT_ID_BYTES)];
        write_at(&mut b, 104, boot);
        write_at(&mut b, 144, &self.started_wall_ns.to_le_bytes());
        let owner = truncate_owner(&self.owner).as_bytes();
        b[152] = owner.len() as u8;
        write_at(&mut b, 153, owner);
        let crc = crc32c(&b[4..]);
        write_at(&mut b, 0, &crc.to_le_bytes());
        b
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, HeaderError> {
        let b = bytes.get(..HEADER_COPY_BYTES).ok_or(HeaderError::Invalid)?;
        if &b[4..12] != FILE_MAGIC || u32_at(b, 0) != crc32c(&b[4..]) {
            return Err(HeaderError::Invalid);
        }
        let version = u16::from_le_bytes([b[12], b[13]]);
        if version != FILE_FORMAT_VERSION {
            return Err(HeaderError::UnsupportedVersion(version));
        }
        let process = &b[37..37 + usize::from(b[36]).min(MAX_PROCESS_NAME_BYTES)];
        let boot = &b[104..104 + BOOT_ID_BYTES];
        let owner = &b[153..153 + usize::from(b[152]).min(MAX_OWNER_BYTES)];
        Ok(Self {
            ring_size_bytes: u64_at(b, 16),
            run_id: u64_at(b, 24),
            pid: u32_at(b, 32),
            process_name: String::from_utf8_lossy(process).into_owned(),
            boot_id: String::from_utf8_lossy(boot).trim_end_matches('\0').to_owned(),
            started_wall_ns: u64_at(b, 144),
            owner: String::from_utf8_lossy(owner).into_owned(),
        })
    }
}

pub(crate) fn truncate_owner(owner: &str) -> &str {
    &owner[..owner.floor_char_boundary(MAX_OWNER_BYTES)]
}

/// The fixed part of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    pub(crate) sequence: u64,
    pub(crate) boot_ns: u64,
    pub(crate) wall_ns: u64,
    pub(crate) hlc: u64,
    pub(crate) receipt: Option<MessageReceipt>,
    pub(crate) truncated: bool,
}

/// A message received shortly before a record. The record must not sort before the sending of that
/// message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MessageReceipt {
    pub(crate) sender: SenderId,
    pub(crate) sent_hlc: u64,
}

/// Identifies the sender of a message by a checksum of its process name. That fits into a record's
/// header, and is unique enough among the recordings that are merged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SenderId(pub(crate) u32);

impl SenderId {
    /// Reserved: no process name maps to zero.
    pub(crate) const UNKNOWN: Self = Self(0);

    pub(crate) fn from_process_name(process: &str) -> Self {
        if process.is_empty() { Self::UNKNOWN } else { Self(crc32c(process.as_bytes()).max(1)) }
    }
}

/// The size of a record with its header, in bytes, rounded up to whole slots.
pub(crate) fn padded_record_len(payload_len: usize) -> usize {
    (RECORD_HEADER_BYTES + payload_len).next_multiple_of(SLOT_BYTES)
}

/// `dest` must have room for the record header and the payload.
pub(crate) fn write_record(dest: &mut [u8], seed: u32, header: &RecordHeader, payload: &[u8]) {
    assert!(payload.len() <= MAX_PAYLOAD_BYTES, "the encoder's buffer bounds the payload");
    let mut raw = [0; RECORD_HEADER_BYTES];
    write_at(&mut raw, 4, &RECORD_MAGIC.to_le_bytes());
    write_at(&mut raw, 8, &(payload.len() as u32).to_le_bytes());
    let mut flags = if header.truncated { FLAG_TRUNCATED } else { 0 };
    if let Some(receipt) = header.receipt {
        flags |= FLAG_HAS_RECEIPT;
        write_at(&mut raw, 48, &receipt.sent_hlc.to_le_bytes());
        write_at(&mut raw, 56, &receipt.sender.0.to_le_bytes());
    }
    write_at(&mut raw, 12, &flags.to_le_bytes());
    write_at(&mut raw, 16, &header.sequence.to_le_bytes());
    write_at(&mut raw, 24, &header.boot_ns.to_le_bytes());
    write_at(&mut raw, 32, &header.wall_ns.to_le_bytes());
    write_at(&mut raw, 40, &header.hlc.to_le_bytes());
    let crc = crc32c_append(crc32c_append(seed, &raw[4..]), payload);
    write_at(&mut raw, 0, &crc.to_le_bytes());
    dest[..RECORD_HEADER_BYTES].copy_from_slice(&raw);
    yield_point();
    dest[RECORD_HEADER_BYTES..RECORD_HEADER_BYTES + payload.len()].copy_from_slice(payload);
}

/// Erases the checksum and the magic number, so that a reader no longer finds a record in this
/// slot.
pub(crate) fn clear_slot(slot: &mut [u8]) {
    slot[..8].fill(0);
}

pub(crate) enum SlotContent<'a> {
    Record(RecordHeader, &'a [u8]),
    /// The beginning of a record whose rest is damaged, overwritten or missing.
    Torn,
    /// The slot is unused, or lies in the middle of a record.
    NoRecord,
}

/// Accepts arbitrary bytes without panicking.
pub(crate) fn parse_slot(bytes: &[u8], seed: u32) -> SlotContent<'_> {
    let Some(raw) = bytes.get(..RECORD_HEADER_BYTES) else {
        return SlotContent::NoRecord;
    };
    if u32_at(raw, 4) != RECORD_MAGIC {
        return SlotContent::NoRecord;
    }
    let length = u32_at(raw, 8) as usize;
    let Some(payload) = bytes.get(RECORD_HEADER_BYTES..RECORD_HEADER_BYTES.saturating_add(length))
    else {
        return SlotContent::Torn;
    };
    if length > MAX_PAYLOAD_BYTES
        || u32_at(raw, 0) != crc32c_append(crc32c_append(seed, &raw[4..]), payload)
    {
        return SlotContent::Torn;
    }
    let flags = u32_at(raw, 12);
    let header = RecordHeader {
        sequence: u64_at(raw, 16),
        boot_ns: u64_at(raw, 24),
        wall_ns: u64_at(raw, 32),
        hlc: u64_at(raw, 40),
        receipt: (flags & FLAG_HAS_RECEIPT != 0).then(|| MessageReceipt {
            sender: SenderId(u32_at(raw, 56)),
            sent_hlc: u64_at(raw, 48),
        }),
        truncated: flags & FLAG_TRUNCATED != 0,
    };
    SlotContent::Record(header, payload)
}

fn write_at(dest: &mut [u8], offset: usize, bytes: &[u8]) {
    dest[offset..offset + bytes.len()].copy_from_slice(bytes);
}

fn u32_at(b: &[u8], offset: usize) -> u32 {
    let mut v = [0; 4];
    v.copy_from_slice(&b[offset..offset + 4]);
    u32::from_le_bytes(v)
}

fn u64_at(b: &[u8], offset: usize) -> u64 {
    let mut v = [0; 8];
    v.copy_from_slice(&b[offset..offset + 8]);
    u64::from_le_bytes(v)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_header() -> FileHeader {
        FileHeader {
            ring_size_bytes: 1 << 20,
            run_id: 0xdead_beef_0102_0304,
            pid: 7,
            process_name: "agent@paris".into(),
            boot_id: "0f1e2d3c-0000-1111-2222-333344445555".into(),
            started_wall_ns: 12,
            owner: "shop".into(),
        }
    }

    #[test]
    fn header_round_trips_and_rejects_any_bit_flip() {
        let mut bytes = sample_header().encode();
        assert_eq!(FileHeader::decode(&bytes), Ok(sample_header()));
        for bit in 0..bytes.len() * 8 {
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(FileHeader::decode(&bytes), Err(HeaderError::Invalid), "bit {bit}");
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
    }

    #[test]
    fn record_with_different_seed_is_torn() {
        let mut dest = [0; 256];
        let header = RecordHeader {
            sequence: 1,
            boot_ns: 2,
            wall_ns: 3,
            hlc: 4,
            receipt: None,
            truncated: false,
        };
        write_record(&mut dest, 5, &header, b"\x01kpayload");
        assert!(matches!(parse_slot(&dest, 5), SlotContent::Record(s, p)
            if s == header && p == b"\x01kpayload"));
        assert!(matches!(parse_slot(&dest, 6), SlotContent::Torn));
    }
}
