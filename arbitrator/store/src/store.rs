//! The store: one directory with the durable state of one voter.
//!
//! Each operation changes the disk in an order that makes a crash safe at any step:
//! - *create*: write the marker file `creating`, the pulse file, segment 1 and the control files,
//!   then remove the marker. While the marker exists, the store counts as missing and may be
//!   created again.
//! - *append*: reserve space (durable zeros), write the batch, `fdatasync`, then return.
//! - *checkpoint*: write the whole new segment. Name it in the control files, which commits it.
//!   Then delete the segments beyond the retention limits, oldest first. A segment after the named
//!   one was never acknowledged, and the next opening removes it.
//! - *open*: sync dirty data and read it back from the disk, and zero a torn end. Only then
//!   increment the incarnation, in the control files and in the pulse file.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::control::{self, ControlRecord};
use crate::disk::{check_free_space, damage_error, io_error, sync_dir, write_zeros};
use crate::error::StoreError;
use crate::ids::{Owner, SegmentNo, Seq, StoreUuid};
use crate::limits;
use crate::pulse::{AckWatermark, PulseFile};
use crate::record::{OwnedRecord, RecordRef, checked_batch_size, encode_batch};
use crate::replay::Replay;
use crate::sector::sealed_size;
use crate::segment::{self, NewSegment, OpenSegment, ScanStep, SegmentHeader, SegmentReader};

const CREATION_MARKER_FILE: &str = "creating";

/// Limits the segments kept for audits. The live segment counts towards the limits, but is never
/// deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    pub max_bytes: u64,
    pub max_segments: usize,
}

impl Default for Retention {
    fn default() -> Retention {
        Retention {
            max_bytes: limits::DEFAULT_RETENTION_BYTES,
            max_segments: limits::DEFAULT_RETENTION_SEGMENTS,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredState {
    pub store_id: StoreUuid,
    /// The durable count of opens, including this one. It is sent to the peers, which recognize a
    /// restored copy by a repeated or lower value.
    pub incarnation: u64,
    /// The last checkpoint, followed by all later records.
    pub records: Vec<OwnedRecord>,
    /// The number of leading `records` that form the checkpoint.
    pub checkpoint_record_count: usize,
    /// Zero if the store has no records.
    pub last_seq: Seq,
    /// The size of the partially written, unacknowledged batch that recovery discarded.
    pub torn_tail_bytes: u64,
}

/// An open store. Dropping it closes it; there is nothing left to flush.
#[derive(Debug)]
pub struct Store {
    dir: PathBuf,
    control: ControlRecord,
    pulse_file: PulseFile,
    live_segment: LiveSegment,
    /// Oldest first, ending with the live segment.
    segments: VecDeque<RetainedSegment>,
    next_seq: Seq,
    retention: Retention,
    poison_cause: Option<Arc<str>>,
}

#[derive(Debug)]
struct RetainedSegment {
    number: SegmentNo,
    size: u64,
}

#[derive(Debug)]
struct LiveSegment {
    file: File,
    path: PathBuf,
    append_offset: u64,
    file_size: u64,
}

impl From<NewSegment> for LiveSegment {
    fn from(created: NewSegment) -> LiveSegment {
        LiveSegment {
            file: created.file,
            path: created.path,
            append_offset: created.append_offset,
            file_size: created.file_size,
        }
    }
}

impl Store {
    /// Creates a store with incarnation 1. `dir` must be missing, empty, or left by an interrupted
    /// creation.
    ///
    /// # Errors
    ///
    /// Fails if `dir` has other content or is locked, if a name in `owner` is invalid, or on an I/O
    /// error.
    pub fn create(dir: &Path, owner: &Owner) -> Result<Store, StoreError> {
        Store::create_with_retention(dir, owner, Retention::default())
    }

    /// Like `create`, with the given retention limits. They are not persisted, and apply only until
    /// the store is closed.
    ///
    /// # Errors
    ///
    /// Fails under the same conditions as `create`.
    pub fn create_with_retention(
        dir: &Path,
        owner: &Owner,
        retention: Retention,
    ) -> Result<Store, StoreError> {
        control::validate_owner_name(&owner.tenant)?;
        control::validate_owner_name(&owner.member)?;
        control::check_format_version(dir)?;
        std::fs::create_dir_all(dir).map_err(|e| io_error("creating", dir, e))?;
        if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            sync_dir(parent)?;
        }
        let marker = dir.join(CREATION_MARKER_FILE);
        if is_dir_empty(dir)? {
            File::create_new(&marker).map_err(|e| io_error("creating", &marker, e))?;
            sync_dir(dir)?;
        } else if !marker.exists() {
            return Err(StoreError::DirNotEmpty { dir: dir.to_path_buf() });
        }

        // Take the lock before removing anything that an unfinished attempt has left.
        let mut pulse = PulseFile::create(dir)?;
        for number in segment::list_segment_numbers(dir)? {
            remove_if_exists(&segment::segment_path(dir, number))?;
        }
        let store_id =
            StoreUuid::random().map_err(|e| io_error("generating a store id for", dir, e))?;
        let number = SegmentNo(1);
        let header = SegmentHeader { store_id, number, first_seq: Seq(1) };
        let created = segment::create(dir, &header, &[])?;
        let mut control = ControlRecord {
            revision: 0,
            store_id,
            owner: owner.clone(),
            incarnation: 1,
            live_segment: number,
            oldest_segment: number,
            acked_seq: Seq(0),
        };
        pulse.write_watermark(
            &store_id,
            AckWatermark { incarnation: 1, live_segment: number, acked_seq: Seq(0) },
        )?;
        control::create_files(dir)?;
        control::write_next_revision(dir, &mut control)?;
        sync_dir(dir)?;
        remove_if_exists(&marker)?;
        sync_dir(dir)?;
        let segments = VecDeque::from([RetainedSegment { number, size: created.file_size }]);
        let live = LiveSegment::from(created);
        let dir = dir.to_path_buf();
        Ok(Store {
            dir,
            control,
            pulse_file: pulse,
            live_segment: live,
            segments,
            next_seq: Seq(1),
            retention,
            poison_cause: None,
        })
    }

    /// Recovers the records and durably increments the incarnation.
    ///
    /// # Errors
    ///
    /// Fails if the store is missing, locked or damaged, has another owner or format, or on an I/O
    /// error.
    pub fn open(dir: &Path, owner: &Owner) -> Result<(Store, RecoveredState), StoreError> {
        Store::open_with_retention(dir, owner, Retention::default())
    }

    /// Opens the store in `dir`. Creates it first if `dir` is missing or empty, or if a crash
    /// interrupted its creation.
    ///
    /// # Errors
    ///
    /// Returns the errors of `open` and `create`.
    pub fn open_or_create(
        dir: &Path,
        owner: &Owner,
    ) -> Result<(Store, RecoveredState), StoreError> {
        match Store::open(dir, owner) {
            Err(StoreError::NotFound { .. }) => drop(Store::create(dir, owner)?),
            opened => return opened,
        }
        Store::open(dir, owner)
    }

    /// Like `open`, with the given retention limits. They take effect at the next checkpoint.
    ///
    /// # Errors
    ///
    /// Fails under the same conditions as `open`.
    pub fn open_with_retention(
        dir: &Path,
        owner: &Owner,
        retention: Retention,
    ) -> Result<(Store, RecoveredState), StoreError> {
        control::check_format_version(dir)?;
        if !dir.exists() || is_dir_empty(dir)? || dir.join(CREATION_MARKER_FILE).exists() {
            return Err(StoreError::NotFound { dir: dir.to_path_buf() });
        }
        let mut pulse = PulseFile::open(dir)?;
        let mut control = control::read_newest(dir)?;
        if control.owner != *owner {
            return Err(StoreError::WrongOwner { expected: owner.clone(), found: control.owner });
        }
        let watermark = pulse.read_watermark(&control.store_id)?;
        check_control_not_stale(dir, &control, watermark)?;
        let segments = prune_and_verify_segments(dir, &control)?;
        let recovery =
            recover_live_segment(dir, &control, watermark.acked_seq.max(control.acked_seq))?;
        let next_seq = recovery.next_seq;

        control.incarnation += 1;
        control.acked_seq = Seq(next_seq.0 - 1);
        control::write_next_revision(dir, &mut control)?;
        let watermark = AckWatermark {
            incarnation: control.incarnation,
            live_segment: control.live_segment,
            acked_seq: control.acked_seq,
        };
        pulse.write_watermark(&control.store_id, watermark)?;
        let recovered = RecoveredState {
            store_id: control.store_id,
            incarnation: control.incarnation,
            records: recovery.records,
            checkpoint_record_count: recovery.checkpoint_record_count,
            last_seq: control.acked_seq,
            torn_tail_bytes: recovery.torn_bytes,
        };
        let store = Store {
            dir: dir.to_path_buf(),
            control,
            pulse_file: pulse,
            live_segment: recovery.live_segment,
            segments,
            next_seq,
            retention,
            poison_cause: None,
        };
        Ok((store, recovered))
    }
}

fn is_dir_empty(dir: &Path) -> Result<bool, StoreError> {
    let mut entries = std::fs::read_dir(dir).map_err(|e| io_error("listing", dir, e))?;
    Ok(entries.next().is_none())
}

fn remove_if_exists(path: &Path) -> Result<(), StoreError> {
    match std::fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(io_error("deleting", path, e)),
        _ => Ok(()),
    }
}

/// Fails if the pulse file is newer than the control files. The control files are updated first, so
/// in that case they have lost a write.
fn check_control_not_stale(
    dir: &Path,
    control: &ControlRecord,
    watermark: AckWatermark,
) -> Result<(), StoreError> {
    if watermark.incarnation > control.incarnation || watermark.live_segment > control.live_segment
    {
        let reason = format!(
            "it has incarnation {} and segment {}, but the pulse file has incarnation {} and \
             segment {}",
            control.incarnation,
            control.live_segment,
            watermark.incarnation,
            watermark.live_segment
        );
        return Err(damage_error(&dir.join(control::FILE_NAMES[0]), 0, reason));
    }
    Ok(())
}

/// Deletes the leftovers of interrupted checkpoints, and verifies that every retained segment
/// exists.
fn prune_and_verify_segments(
    dir: &Path,
    control: &ControlRecord,
) -> Result<VecDeque<RetainedSegment>, StoreError> {
    let mut leftovers = false;
    for number in segment::list_segment_numbers(dir)? {
        let path = segment::segment_path(dir, number);
        if number > control.live_segment.successor() {
            let reason =
                format!("unexpected segment: the live segment is {}", control.live_segment);
            return Err(damage_error(&path, 0, reason));
        }
        if number < control.oldest_segment || number > control.live_segment {
            tracing::info!(segment = number.0, "removing what an interrupted checkpoint left");
            remove_if_exists(&path)?;
            leftovers = true;
        }
    }
    if leftovers {
        sync_dir(dir)?;
    }
    let mut segments = VecDeque::new();
    let mut previous = Seq(0);
    for number in (control.oldest_segment.0..=control.live_segment.0).map(SegmentNo) {
        let OpenSegment { header, size, .. } = segment::open(dir, number, &control.store_id)?;
        if header.first_seq < previous {
            let reason =
                format!("it begins with record {}, before its predecessor", header.first_seq);
            return Err(damage_error(&segment::segment_path(dir, number), 0, reason));
        }
        previous = header.first_seq;
        segments.push_back(RetainedSegment { number, size });
    }
    Ok(segments)
}

struct RecoveredSegment {
    live_segment: LiveSegment,
    next_seq: Seq,
    records: Vec<OwnedRecord>,
    checkpoint_record_count: usize,
    torn_bytes: u64,
}

/// Reads the live segment's records, and durably overwrites a partially written last batch with
/// zeros. Fails without changing the segment if it ends before the record `acknowledged`.
fn recover_live_segment(
    dir: &Path,
    control: &ControlRecord,
    acknowledged: Seq,
) -> Result<RecoveredSegment, StoreError> {
    let (_, mut reader) = SegmentReader::open(dir, control.live_segment, &control.store_id)?;
    let mut records = Vec::new();
    let mut checkpoint_record_count = 0;
    let tail = loop {
        match reader.read_batch()? {
            ScanStep::Batch(batch) => {
                checkpoint_record_count +=
                    batch.iter().filter(|stored| stored.is_checkpoint).count();
                records.extend(batch.into_iter().map(|stored| stored.record));
            }
            ScanStep::End(tail) => break tail,
        }
    };
    let OpenSegment { file, size, .. } =
        segment::open(dir, control.live_segment, &control.store_id)?;
    let path = segment::segment_path(dir, control.live_segment);
    // Refuse before repairing: a store that lost acknowledged records stays as it was found.
    let next_seq = reader.next_seq();
    if next_seq <= acknowledged {
        let reason =
            format!("it ends before record {next_seq}, but record {acknowledged} was acknowledged");
        return Err(damage_error(&path, tail.append_offset, reason));
    }
    if tail.torn_bytes > 0 {
        tracing::warn!(
            file = %path.display(),
            bytes = tail.torn_bytes,
            "cutting an unacknowledged batch"
        );
        let to = (tail.append_offset + tail.torn_bytes).next_multiple_of(limits::BLOCK_BYTES);
        write_zeros(&file, &path, tail.append_offset, to)?;
        file.sync_all().map_err(|e| io_error("syncing", &path, e))?;
    }
    Ok(RecoveredSegment {
        live_segment: LiveSegment {
            file,
            path,
            append_offset: tail.append_offset,
            file_size: size,
        },
        next_seq,
        records,
        checkpoint_record_count,
        torn_bytes: tail.torn_bytes,
    })
}

impl Store {
    #[cfg(test)]
    pub(crate) fn store_id(&self) -> StoreUuid {
        self.control.store_id
    }

    /// Returns zero if the store has no records.
    pub fn last_seq(&self) -> Seq {
        Seq(self.next_seq.0 - 1)
    }

    fn retained_bytes(&self) -> u64 {
        self.segments.iter().map(|retained| retained.size).sum()
    }

    /// Appends the records atomically, and returns the last sequence number once they are durable.
    /// An empty batch writes nothing.
    ///
    /// # Errors
    ///
    /// Returns `TooLarge` if a record, the batch or the live segment would exceed its limit. An I/O
    /// error poisons the store, and all later calls return `Poisoned`.
    pub fn append(&mut self, records: &[RecordRef<'_>]) -> Result<Seq, StoreError> {
        self.write_or_poison(|store| store.append_batch(records))
    }

    /// Checks without a write that the disk has room for appending `records`. Space that the live
    /// segment has preallocated counts, even on a full disk.
    pub(crate) fn check_space_for_append(
        &self,
        records: &[RecordRef<'_>],
    ) -> Result<(), StoreError> {
        // The append itself reports an oversized batch.
        let size = sealed_size(checked_batch_size(records).unwrap_or(0)) as u64;
        if self.live_segment.append_offset + size <= self.live_segment.file_size {
            return Ok(());
        }
        self.check_free_space()
    }

    pub(crate) fn check_free_space(&self) -> Result<(), StoreError> {
        check_free_space(&self.dir)
    }

    /// Starts a new segment with `records`, which must contain everything that recovery needs.
    /// Returns the last sequence number once they are durable. Earlier segments are kept for
    /// audits, within the retention limits.
    ///
    /// # Errors
    ///
    /// Returns `TooLarge` if a record or the batch exceeds its limit. An I/O error poisons the
    /// store, and all later calls return `Poisoned`.
    pub fn checkpoint(&mut self, records: &[RecordRef<'_>]) -> Result<Seq, StoreError> {
        self.write_or_poison(|store| store.rotate_segment(records))
    }

    /// Verifies that the disk still accepts durable writes, without using more space.
    ///
    /// # Errors
    ///
    /// Fails if the store is poisoned, or if the write or sync fails, which poisons it.
    pub fn write_pulse(&mut self) -> Result<(), StoreError> {
        self.write_or_poison(Store::write_watermark)
    }

    /// Iterates oldest first, and includes checkpoint records.
    ///
    /// # Errors
    ///
    /// Fails if the store is poisoned. Read errors are reported by the iterator.
    pub fn replay_retained(&self) -> Result<Replay, StoreError> {
        self.check_not_poisoned()?;
        Ok(Replay {
            dir: self.dir.clone(),
            store_id: self.control.store_id,
            remaining_segments: self.segments.iter().map(|retained| retained.number).collect(),
            end_seq: self.next_seq,
            current_segment: None,
            buffered_records: VecDeque::new(),
            expected_first_seq: None,
        })
    }

    fn check_not_poisoned(&self) -> Result<(), StoreError> {
        match &self.poison_cause {
            Some(cause) => Err(StoreError::Poisoned { cause: Arc::clone(cause) }),
            None => Ok(()),
        }
    }

    /// A failure of `change` that may have lost data poisons the store permanently.
    fn write_or_poison<T>(
        &mut self,
        change: impl FnOnce(&mut Store) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.check_not_poisoned()?;
        let result = change(self);
        if let Err(error) = &result
            && error.is_fatal()
        {
            self.poison_cause = Some(Arc::from(error.to_string()));
        }
        result
    }

    fn write_watermark(&mut self) -> Result<(), StoreError> {
        let watermark = AckWatermark {
            incarnation: self.control.incarnation,
            live_segment: self.control.live_segment,
            acked_seq: self.last_seq(),
        };
        self.pulse_file.write_watermark(&self.control.store_id, watermark)
    }

    fn append_batch(&mut self, records: &[RecordRef<'_>]) -> Result<Seq, StoreError> {
        if records.is_empty() {
            return Ok(self.last_seq());
        }
        let bytes = encode_batch(self.next_seq, records, false)?;
        let codec = segment::batch_codec(&self.control.store_id, self.control.live_segment);
        let sealed = segment::encode_batch_sectors(
            codec,
            self.live_segment.append_offset,
            self.next_seq,
            &bytes,
        );
        let end = self.live_segment.append_offset + sealed.len() as u64;
        if end > limits::SEGMENT_MAX_BYTES {
            let (subject, limit) = ("the live segment", limits::SEGMENT_MAX_BYTES);
            return Err(StoreError::TooLarge { subject, size: end, limit });
        }
        self.preallocate(end)?;

        let live = &mut self.live_segment;
        live.file
            .write_all_at(&sealed, live.append_offset)
            .map_err(|e| io_error("appending to", &live.path, e))?;
        live.file.sync_data().map_err(|e| io_error("syncing", &live.path, e))?;
        live.append_offset = end;
        self.next_seq = self.next_seq.saturating_add(records.len() as u64);
        Ok(self.last_seq())
    }

    /// New space is zeroed and synced before use, because recovery recognizes unwritten sectors by
    /// their being all zeros.
    fn preallocate(&mut self, end: u64) -> Result<(), StoreError> {
        let live = &mut self.live_segment;
        if end <= live.file_size {
            return Ok(());
        }
        let step = (live.file_size / 4)
            .clamp(limits::SEGMENT_ALIGN_BYTES, limits::SEGMENT_GROWTH_MAX_BYTES);
        let size = (end + step).next_multiple_of(limits::SEGMENT_ALIGN_BYTES);
        segment::grow(&live.file, &live.path, live.file_size, size)?;
        live.file.sync_all().map_err(|e| io_error("syncing", &live.path, e))?;
        live.file_size = size;
        if let Some(newest) = self.segments.back_mut() {
            newest.size = size;
        }
        Ok(())
    }

    fn rotate_segment(&mut self, records: &[RecordRef<'_>]) -> Result<Seq, StoreError> {
        let bytes = encode_batch(self.next_seq, records, true)?;
        let header = SegmentHeader {
            store_id: self.control.store_id,
            number: self.control.live_segment.successor(),
            first_seq: self.next_seq,
        };
        let created = segment::create(&self.dir, &header, &bytes)?;
        let next = self.next_seq.saturating_add(records.len() as u64);
        self.segments.push_back(RetainedSegment { number: header.number, size: created.file_size });
        let excess = self.excess_segment_count();

        let mut control = self.control.clone();
        control.live_segment = header.number;
        control.acked_seq = Seq(next.0 - 1);
        control.oldest_segment =
            self.segments.get(excess).map_or(header.number, |retained| retained.number);
        control::write_next_revision(&self.dir, &mut control)?;
        self.control = control;
        self.live_segment = LiveSegment::from(created);
        self.next_seq = next;
        // Record the new live segment in the pulse file too, so that recovery detects control files
        // that still name an earlier one.
        self.write_watermark()?;

        for RetainedSegment { number, .. } in self.segments.drain(..excess) {
            remove_if_exists(&segment::segment_path(&self.dir, number))?;
        }
        if excess > 0 {
            sync_dir(&self.dir)?;
        }
        Ok(self.last_seq())
    }

    /// Counts the oldest segments that exceed the retention limits. Never includes the live
    /// segment.
    fn excess_segment_count(&self) -> usize {
        let (mut count, mut bytes) = (self.segments.len(), self.retained_bytes());
        let mut excess = 0;
        for RetainedSegment { size, .. } in &self.segments {
            let fits = count <= self.retention.max_segments && bytes <= self.retention.max_bytes;
            if fits || count == 1 {
                break;
            }
            (count, bytes, excess) = (count - 1, bytes - size, excess + 1);
        }
        excess
    }
}
