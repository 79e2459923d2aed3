//! Reads all retained records, oldest first, including those before the last checkpoint.
//!
//! Opening a store does not read the records of older segments, because recovery begins at the last
//! checkpoint. So only a replay finds damage in those records. It reports the damage and ends.

use std::collections::VecDeque;
use std::path::PathBuf;

use crate::disk::damage_error;
use crate::error::StoreError;
use crate::ids::{SegmentNo, Seq, StoreUuid};
use crate::record::{OwnedRecord, StoredRecord};
use crate::segment::{ScanStep, SegmentReader, segment_path};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetainedRecord {
    pub seq: Seq,
    /// Set for a record that belongs to a checkpoint, and so only restates the result of earlier
    /// records.
    pub is_checkpoint: bool,
    pub record: OwnedRecord,
}

impl From<StoredRecord> for RetainedRecord {
    fn from(stored: StoredRecord) -> RetainedRecord {
        let StoredRecord { seq, is_checkpoint, record } = stored;
        RetainedRecord { seq, is_checkpoint, record }
    }
}

/// Iterator over the retained records; ends at the first error.
pub struct Replay {
    pub(crate) dir: PathBuf,
    pub(crate) store_id: StoreUuid,
    /// In ascending order, ending with the live segment.
    pub(crate) remaining_segments: VecDeque<SegmentNo>,
    /// Exclusive: one past the store's last record when the replay was created.
    pub(crate) end_seq: Seq,
    pub(crate) current_segment: Option<(SegmentNo, SegmentReader)>,
    pub(crate) buffered_records: VecDeque<RetainedRecord>,
    /// The sequence number with which the next segment must begin. `None` until the first segment
    /// has been read to its end.
    pub(crate) expected_first_seq: Option<Seq>,
}

impl Replay {
    fn read_next(&mut self) -> Result<Option<RetainedRecord>, StoreError> {
        loop {
            if let Some(record) = self.buffered_records.pop_front() {
                return Ok(Some(record));
            }
            let Some((number, reader)) = &mut self.current_segment else {
                let Some(number) = self.remaining_segments.pop_front() else { return Ok(None) };
                let (header, reader) = SegmentReader::open(&self.dir, number, &self.store_id)?;
                self.check_continuity(number, header.first_seq)?;
                self.current_segment = Some((number, reader));
                continue;
            };
            match reader.read_batch()? {
                ScanStep::Batch(records) => {
                    self.buffered_records.extend(records.into_iter().map(RetainedRecord::from));
                }
                ScanStep::End(tail) => {
                    let (number, next) = (*number, reader.next_seq());
                    let path = segment_path(&self.dir, number);
                    if tail.torn_bytes > 0 {
                        return Err(damage_error(
                            &path,
                            tail.append_offset,
                            "a batch is incomplete",
                        ));
                    }
                    if self.remaining_segments.is_empty() && next != self.end_seq {
                        let reason =
                            format!("it ends before record {next}, not before {}", self.end_seq);
                        return Err(damage_error(&path, tail.append_offset, reason));
                    }
                    self.expected_first_seq = Some(next);
                    self.current_segment = None;
                }
            }
        }
    }

    fn check_continuity(&self, number: SegmentNo, first_seq: Seq) -> Result<(), StoreError> {
        match self.expected_first_seq {
            Some(expected) if expected != first_seq => {
                let reason = format!("it begins with record {first_seq}, expected {expected}");
                Err(damage_error(&segment_path(&self.dir, number), 0, reason))
            }
            _ => Ok(()),
        }
    }
}

impl Iterator for Replay {
    type Item = Result<RetainedRecord, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.read_next();
        if next.is_err() {
            self.remaining_segments.clear();
            self.current_segment = None;
        }
        next.transpose()
    }
}
