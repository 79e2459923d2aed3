//! Reads a recording, whatever state it is in.
//!
//! Its process may have been killed while writing, or may still be writing. The file may be
//! truncated or damaged. So the reader checks the start of every slot. It takes each record with a
//! valid checksum, and skips everything else.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;

use crate::encode::{PayloadEncoder, decode_payload};
use crate::entry::Entry;
use crate::hlc::Hlc;
use crate::layout::{
    FILE_FORMAT_VERSION, RecordHeader, padded_record_len, parse_slot, write_record,
};
use crate::layout::{
    FileHeader, HEADER_COPY_OFFSETS, HEADER_PAGE_BYTES, HeaderError, MAX_PAYLOAD_BYTES, SLOT_BYTES,
    SlotContent,
};
use crate::limits::MAX_RECORDER_BYTES;
use crate::paths::open_regular_file;
use crate::{Error, Result};

/// The recording of one run of one process.
#[derive(Debug, Clone)]
pub struct Recording {
    /// The recording process, such as "agent@paris".
    pub process_name: Arc<str>,
    pub run_id: u64,
    pub pid: u32,
    pub boot_id: String,
    /// Nanoseconds since 1970.
    pub started_wall_ns: u64,
    /// Sorted by sequence number.
    pub entries: Vec<Entry>,
    /// Records that were damaged or half overwritten. Up to two are normal after a kill: the record
    /// being written, and the oldest one, which it was overwriting.
    pub torn_records: u64,
    /// The number of sequence numbers that are absent between the first and the last entry.
    pub missing_records: u64,
}

impl Recording {
    /// Reads a ring or a dump, skipping damaged records.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, is too large, or has no intact header of this version.
    pub fn read(path: &Path) -> Result<Self> {
        let limit = (HEADER_PAGE_BYTES + MAX_RECORDER_BYTES) as u64;
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|f| f.take(limit + 1).read_to_end(&mut bytes))
            .map_err(Error::io_error_mapper("reading", path))?;
        if bytes.len() as u64 > limit {
            let detail = format!("larger than {limit} bytes");
            return Err(Error::NotARecording { path: path.to_owned(), detail });
        }
        Self::from_bytes(path, &bytes)
    }

    /// `path` is used only in the error.
    pub(crate) fn from_bytes(path: &Path, bytes: &[u8]) -> Result<Self> {
        Self::parse(bytes).map_err(|error| {
            let detail = match error {
                HeaderError::Invalid => "has no intact header of a recording".to_owned(),
                HeaderError::UnsupportedVersion(v) => {
                    format!("has version {v}, this program reads {FILE_FORMAT_VERSION}")
                }
            };
            Error::NotARecording { path: path.to_owned(), detail }
        })
    }

    pub(crate) fn parse(bytes: &[u8]) -> std::result::Result<Self, HeaderError> {
        let header = find_header(bytes)?;
        let process: Arc<str> = header.process_name.as_str().into();
        let mut entries = Vec::new();
        let mut torn_records = 0;
        for slot in scan_slots(slice_ring_from_file(bytes, &header), header.checksum_seed()) {
            match slot {
                SlotContent::Record(record_header, payload) => {
                    entries.push(decode_entry(&process, header.run_id, &record_header, payload));
                }
                SlotContent::Torn => torn_records += 1,
                SlotContent::NoRecord => {}
            }
        }
        entries.sort_by_key(|e| e.sequence);
        entries.dedup_by_key(|e| e.sequence);
        let missing_records = match (entries.first(), entries.last()) {
            (Some(first), Some(last)) => {
                (last.sequence - first.sequence).saturating_sub(entries.len() as u64 - 1)
            }
            _ => 0,
        };
        Ok(Self {
            process_name: process,
            run_id: header.run_id,
            pid: header.pid,
            boot_id: header.boot_id,
            started_wall_ns: header.started_wall_ns,
            entries,
            torn_records,
            missing_records,
        })
    }
}

/// Reads only the first page of the file.
pub(crate) fn read_header(path: &Path) -> Option<FileHeader> {
    let mut page = Vec::new();
    open_regular_file(path).ok()?.take(HEADER_PAGE_BYTES as u64).read_to_end(&mut page).ok()?;
    find_header(&page).ok()
}

/// The result is shorter than `ring_size_bytes` in the header if the file was truncated.
fn slice_ring_from_file<'a>(bytes: &'a [u8], header: &FileHeader) -> &'a [u8] {
    let rest = bytes.get(HEADER_PAGE_BYTES..).unwrap_or_default();
    &rest[..rest.len().min(usize::try_from(header.ring_size_bytes).unwrap_or(usize::MAX))]
}

/// Parses the ring from its start. A valid record yields one item, however many slots it occupies.
/// Every other slot yields an item of its own.
fn scan_slots(ring: &[u8], seed: u32) -> impl Iterator<Item = SlotContent<'_>> {
    let mut next = 0;
    std::iter::from_fn(move || {
        let slot = parse_slot(ring.get(next..).filter(|rest| !rest.is_empty())?, seed);
        next += if let SlotContent::Record(_, payload) = slot {
            padded_record_len(payload.len())
        } else {
            SLOT_BYTES
        };
        Some(slot)
    })
}

fn decode_entry(
    process: &Arc<str>,
    run_id: u64,
    record_header: &RecordHeader,
    payload: &[u8],
) -> Entry {
    let (kind, fields) = decode_payload(payload);
    Entry {
        process_name: process.clone(),
        run_id,
        sequence: record_header.sequence,
        kind,
        boot_ns: record_header.boot_ns,
        wall_ns: record_header.wall_ns,
        hlc: Hlc(record_header.hlc),
        truncated: record_header.truncated,
        fields,
        receipt: record_header.receipt,
    }
}

/// A copy of the recording that has only the records that `transform` returns. `None` if no record
/// is left.
pub(crate) fn filter_map_records(
    bytes: &[u8],
    transform: &mut dyn FnMut(Entry) -> Option<Entry>,
) -> Option<Vec<u8>> {
    let mut header = find_header(bytes).ok()?;
    let process: Arc<str> = header.process_name.as_str().into();
    let (mut file, mut buffer) = (vec![0; HEADER_PAGE_BYTES], [0; MAX_PAYLOAD_BYTES]);
    for slot in scan_slots(slice_ring_from_file(bytes, &header), header.checksum_seed()) {
        let SlotContent::Record(mut record_header, payload) = slot else { continue };
        let Some(entry) = transform(decode_entry(&process, header.run_id, &record_header, payload))
        else {
            continue;
        };
        let mut encoder = PayloadEncoder::new(&mut buffer, &entry.kind);
        entry.fields.iter().for_each(|(key, value)| encoder.put_field(key, value.into()));
        let (len, truncated) = encoder.finish();
        record_header.truncated |= truncated;
        let offset = file.len();
        file.resize(offset + padded_record_len(len), 0);
        write_record(&mut file[offset..], header.checksum_seed(), &record_header, &buffer[..len]);
    }
    header.ring_size_bytes = (file.len() - HEADER_PAGE_BYTES) as u64;
    for offset in HEADER_COPY_OFFSETS {
        let copy = header.encode();
        file[offset..offset + copy.len()].copy_from_slice(&copy);
    }
    (header.ring_size_bytes > 0).then_some(file)
}

fn find_header(bytes: &[u8]) -> std::result::Result<FileHeader, HeaderError> {
    let [first, second] = HEADER_COPY_OFFSETS
        .map(|offset| FileHeader::decode(bytes.get(offset..).unwrap_or_default()));
    // A version mismatch is a more useful error than a damaged header.
    match (first, second) {
        (Ok(header), _) | (_, Ok(header)) => Ok(header),
        (Err(HeaderError::UnsupportedVersion(v)), _)
        | (_, Err(HeaderError::UnsupportedVersion(v))) => Err(HeaderError::UnsupportedVersion(v)),
        _ => Err(HeaderError::Invalid),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::SenderId;
    use crate::{Field, format_entries, merge};
    use tierce_tests::fuzz;

    fn sample_header() -> FileHeader {
        FileHeader {
            ring_size_bytes: 2 * padded_record_len(crate::layout::MAX_PAYLOAD_BYTES) as u64,
            run_id: 0xdead_beef,
            pid: 7,
            process_name: "agent@paris".into(),
            boot_id: "0f1e2d3c-0000-1111-2222-333344445555".into(),
            started_wall_ns: 12,
            owner: "shop".into(),
        }
    }

    fn sample_payload() -> Vec<u8> {
        let mut buffer = [0; 512];
        let mut e = PayloadEncoder::new(&mut buffer, "log");
        e.put_field("level", "INFO".into());
        e.put_field("site", "Zürich \u{1b}[2J".into());
        e.put_field("max", u64::MAX.into());
        e.put_field("min", i64::MIN.into());
        e.put_field("raw", Field::Bytes(&[0, 255]));
        let (len, _) = e.finish();
        buffer[..len].to_vec()
    }

    /// Each payload gets a valid checksum.
    fn build_recording(payloads: &[&[u8]]) -> Vec<u8> {
        let mut file = vec![0; HEADER_PAGE_BYTES];
        for offset in HEADER_COPY_OFFSETS {
            let copy = sample_header().encode();
            file[offset..offset + copy.len()].copy_from_slice(&copy);
        }
        for (n, payload) in (0..).zip(payloads) {
            let mut record = vec![0; padded_record_len(payload.len())];
            let receipt = crate::layout::MessageReceipt {
                sender: SenderId::from_process_name("agent@rome"),
                sent_hlc: n * 9,
            };
            let record_header = RecordHeader {
                sequence: n,
                boot_ns: n,
                wall_ns: u64::MAX - n,
                hlc: n * 10,
                receipt: (n % 2 == 1).then_some(receipt),
                truncated: false,
            };
            write_record(&mut record, sample_header().checksum_seed(), &record_header, payload);
            file.extend(record);
        }
        file
    }

    /// Also checks that no control character from a peer reaches the reader's terminal.
    #[test]
    fn fuzzed_recordings_parse_merge_and_render_safely() {
        let payload = sample_payload();
        let files = vec![build_recording(&[&payload, b"", &payload]), build_recording(&[])];
        let payloads = vec![payload];
        bolero::check!().for_each(|bytes: &[u8]| {
            let mut recordings = Vec::new();
            for file in fuzz::raw_and_mutated(&files, bytes) {
                recordings.extend(Recording::parse(&file));
            }
            for payload in fuzz::raw_and_mutated(&payloads, bytes) {
                let payload = &payload[..payload.len().min(crate::layout::MAX_PAYLOAD_BYTES)];
                let good = Recording::parse(&build_recording(&[payload, payload])).unwrap();
                assert_eq!(
                    (good.entries.len(), good.torn_records, good.missing_records),
                    (2, 0, 0)
                );
                assert!(good.entries[0].fields.len() * 2 <= payload.len(), "two bytes a field");
                recordings.push(good);
            }
            let total: usize = recordings.iter().map(|r| r.entries.len()).sum();
            let merged = merge(&recordings);
            assert!(merged.len() <= total);
            let lines = format_entries(&merged);
            assert!(!lines.chars().any(|c| c.is_control() && c != '\n'), "{lines:?}");
            serde_json::to_string(&merged).unwrap();
        });
    }
}
