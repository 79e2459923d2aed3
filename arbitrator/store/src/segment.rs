//! Segments: a header block, then batches, then zeros.
//!
//! The reader distinguishes damage from a torn end. Batches follow each other on block boundaries,
//! and each is tagged with the number of its first record. After the last complete batch, there is
//! one of these:
//! - Only zeros. This is a clean end.
//! - Zeros and intact sectors with the tag of the *next* batch. A power cut has interrupted that
//!   batch. It was never acknowledged, so it is truncated, but only in the live segment.
//! - Anything else is damage, and the whole store is refused. Examples are a bad sector, an
//!   impossible file size, or the tag of a later batch, which proves that the incomplete batch had
//!   been acknowledged.

use std::fs::{File, OpenOptions, Permissions};
use std::io::{BufReader, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use crate::disk::{
    FieldReader, FieldWriter, damage_error, io_error, read_up_to, sync_and_drop_cache, sync_dir,
    write_zeros,
};
use crate::error::StoreError;
use crate::ids::{SegmentNo, Seq, StoreUuid};
use crate::limits::{BLOCK_BYTES, FORMAT_VERSION, SECTOR_BYTES, SEGMENT_ALIGN_BYTES};
use crate::record::{BatchDecoder, StoredRecord};
use crate::sector::{SECTORS_PER_BLOCK, Sector, SectorCodec};

const MAGIC: &[u8; 8] = b"TIERCEsg";
const HEADER_CHECKSUM_DOMAIN: [u8; 8] = *b"segment\0";
const BATCH_CHECKSUM_DOMAIN: [u8; 8] = *b"batch\0\0\0";
const FILE_NAME_PREFIX: &str = "segment-";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) store_id: StoreUuid,
    pub(crate) number: SegmentNo,
    pub(crate) first_seq: Seq,
}

pub(crate) fn segment_path(dir: &Path, number: SegmentNo) -> PathBuf {
    dir.join(format!("{FILE_NAME_PREFIX}{:012}", number.0))
}

/// Numbers of the segments in a directory, ascending.
pub(crate) fn list_segment_numbers(dir: &Path) -> Result<Vec<SegmentNo>, StoreError> {
    let list_error = |e| io_error("listing", dir, e);
    let mut numbers = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(list_error)? {
        let name = entry.map_err(list_error)?.file_name();
        let digits = name.to_str().and_then(|name| name.strip_prefix(FILE_NAME_PREFIX));
        let digits = digits.filter(|d| d.len() >= 12 && d.bytes().all(|b| b.is_ascii_digit()));
        numbers.extend(digits.and_then(|d| d.parse().ok()).map(SegmentNo));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

pub(crate) fn batch_codec(store_id: &StoreUuid, number: SegmentNo) -> SectorCodec {
    SectorCodec::new(BATCH_CHECKSUM_DOMAIN, Some(store_id), number.0)
}

/// Encodes a batch as checksummed sectors. The checksums cover the byte `offset` in the segment, so
/// the result is valid only if it is written there.
pub(crate) fn encode_batch_sectors(
    codec: SectorCodec,
    offset: u64,
    first_seq: Seq,
    bytes: &[u8],
) -> Vec<u8> {
    assert!(offset.is_multiple_of(BLOCK_BYTES) && offset > 0, "a batch starts in its own block");
    codec.encode_blocks(offset / SECTOR_BYTES as u64, first_seq.0, bytes)
}

/// Both the file and its directory entry have been synced.
pub(crate) struct NewSegment {
    pub(crate) file: File,
    pub(crate) path: PathBuf,
    pub(crate) append_offset: u64,
    pub(crate) file_size: u64,
}

/// `checkpoint` is an encoded batch, or empty for a store's first segment.
pub(crate) fn create(
    dir: &Path,
    header: &SegmentHeader,
    checkpoint: &[u8],
) -> Result<NewSegment, StoreError> {
    let path = segment_path(dir, header.number);
    let fields = FieldWriter::default()
        .put_bytes(MAGIC)
        .put_u32(FORMAT_VERSION)
        .put_bytes(&header.store_id.0)
        .put_u64(header.number.0)
        .put_u64(header.first_seq.0);
    let header_sector = SectorCodec::new(HEADER_CHECKSUM_DOMAIN, None, 0).encode_sector(
        0,
        header.number.0,
        &fields.0,
    );
    let codec = batch_codec(&header.store_id, header.number);
    let batch = encode_batch_sectors(codec, BLOCK_BYTES, header.first_seq, checkpoint);
    let end = BLOCK_BYTES + batch.len() as u64;
    // Preallocate, so that the first appends need not grow the file.
    let size = (end + SEGMENT_ALIGN_BYTES / 2).next_multiple_of(SEGMENT_ALIGN_BYTES);

    let mut options = OpenOptions::new();
    let file = options.read(true).write(true).create_new(true).mode(0o600).open(&path);
    let file = file.map_err(|e| io_error("creating", &path, e))?;
    grow(&file, &path, 0, size)?;
    file.write_all_at(&header_sector, 0).map_err(|e| io_error("writing", &path, e))?;
    file.write_all_at(&batch, BLOCK_BYTES).map_err(|e| io_error("writing", &path, e))?;
    file.sync_all().map_err(|e| io_error("syncing", &path, e))?;
    sync_dir(dir)?;
    Ok(NewSegment { file, path, append_offset: end, file_size: size })
}

/// Extends a segment with zeros. The length is set first, in one step. So even after a crash the
/// size is a multiple of the alignment, and any other size means truncation.
pub(crate) fn grow(file: &File, path: &Path, from: u64, to: u64) -> Result<(), StoreError> {
    assert!(to.is_multiple_of(SEGMENT_ALIGN_BYTES) && to >= from);
    file.set_len(to).map_err(|e| io_error("growing", path, e))?;
    write_zeros(file, path, from, to)
}

pub(crate) struct OpenSegment {
    pub(crate) header: SegmentHeader,
    pub(crate) file: File,
    pub(crate) size: u64,
}

/// Validates the header and the file size, but not the batches.
pub(crate) fn open(
    dir: &Path,
    number: SegmentNo,
    store_id: &StoreUuid,
) -> Result<OpenSegment, StoreError> {
    let path = segment_path(dir, number);
    let mut options = OpenOptions::new();
    let file = match options.read(true).write(true).open(&path) {
        Ok(file) => file,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
            return Err(damage_error(&path, 0, "it is missing"));
        }
        Err(e) => return Err(io_error("opening", &path, e)),
    };
    let metadata = file.metadata().map_err(|e| io_error("inspecting", &path, e))?;
    // Records may hold a private key, and a copied or restored file may have lost its mode.
    if metadata.permissions().mode() & 0o077 != 0 {
        let private = file.set_permissions(Permissions::from_mode(0o600));
        private.map_err(|e| io_error("setting mode 0600 on", &path, e))?;
    }
    let size = metadata.len();
    if size == 0 || !size.is_multiple_of(SEGMENT_ALIGN_BYTES) {
        return Err(damage_error(&path, size, "it is truncated: invalid segment size"));
    }
    let mut sector = [0; SECTOR_BYTES];
    match read_up_to(&file, &mut sector, 0) {
        Ok(SECTOR_BYTES) => {}
        Ok(_) => return Err(damage_error(&path, 0, "its header is truncated")),
        Err(e) => return Err(io_error("reading", &path, e)),
    }
    let Sector::Sealed { data, .. } =
        SectorCodec::new(HEADER_CHECKSUM_DOMAIN, None, 0).decode(0, &sector)
    else {
        return Err(damage_error(&path, 0, "its header is corrupt"));
    };
    let Some((version, header)) = decode_header(data) else {
        return Err(damage_error(&path, 0, "it has no segment header"));
    };
    if version != FORMAT_VERSION {
        return Err(damage_error(&path, 0, format!("it has format {version}, unlike the store")));
    }
    if header.store_id != *store_id || header.number != number {
        let reason = format!("it is segment {} of store {}", header.number, header.store_id);
        return Err(damage_error(
            &path,
            0,
            format!("{reason}, expected segment {number} of {store_id}"),
        ));
    }
    Ok(OpenSegment { header, file, size })
}

fn decode_header(data: &[u8]) -> Option<(u32, SegmentHeader)> {
    let mut fields = FieldReader(data);
    if fields.read_bytes(8)? != MAGIC {
        return None;
    }
    let version = fields.read_u32()?;
    let store_id = StoreUuid(fields.read_array()?);
    let number = SegmentNo(fields.read_u64()?);
    let first_seq = Seq(fields.read_u64()?);
    Some((version, SegmentHeader { store_id, number, first_seq }))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentTail {
    pub(crate) append_offset: u64,
    /// The extent of a partially written batch after `append_offset`. Zero for a clean end.
    pub(crate) torn_bytes: u64,
}

#[derive(Debug)]
pub(crate) enum ScanStep {
    Batch(Vec<StoredRecord>),
    End(SegmentTail),
}

pub(crate) struct SegmentReader {
    file: BufReader<File>,
    path: PathBuf,
    codec: SectorCodec,
    next_sector: u64,
    sector_count: u64,
    next_seq: Seq,
    /// The byte offset at which the batch being read starts.
    batch_offset: u64,
}

/// Like `Sector`, but does not borrow the buffer. `Data` carries the sector's tag: the sequence
/// number of the first record in its batch.
enum SectorKind {
    Zero,
    Data(u64),
    Corrupt,
    EndOfFile,
}

impl SegmentReader {
    pub(crate) fn open(
        dir: &Path,
        number: SegmentNo,
        store_id: &StoreUuid,
    ) -> Result<(SegmentHeader, SegmentReader), StoreError> {
        let OpenSegment { header, file, size } = open(dir, number, store_id)?;
        let path = segment_path(dir, number);
        sync_and_drop_cache(&file, &path)?;
        let reader = SegmentReader {
            file: BufReader::with_capacity(SEGMENT_ALIGN_BYTES as usize, file),
            codec: batch_codec(store_id, number),
            next_sector: 0,
            sector_count: size / SECTOR_BYTES as u64,
            next_seq: header.first_seq,
            batch_offset: BLOCK_BYTES,
            path,
        };
        Ok((header, reader.skip_header_block()?))
    }

    /// Skips the header sector; the rest of its block must be zero.
    fn skip_header_block(mut self) -> Result<SegmentReader, StoreError> {
        let mut sector = [0; SECTOR_BYTES];
        self.read_raw_sector(&mut sector)?;
        self.expect_zeros_to_block_end()?;
        Ok(self)
    }

    pub(crate) fn next_seq(&self) -> Seq {
        self.next_seq
    }

    pub(crate) fn read_batch(&mut self) -> Result<ScanStep, StoreError> {
        self.batch_offset = self.next_sector * SECTOR_BYTES as u64;
        let mut decoder = BatchDecoder::new(self.next_seq);
        let mut data = [0; SECTOR_BYTES];
        loop {
            match self.read_sector(&mut data)? {
                SectorKind::Data(tag) if tag == self.next_seq.0 => {}
                SectorKind::Data(tag) => return Err(self.sequence_gap_error(tag)),
                SectorKind::Zero => return self.scan_tail(1).map(ScanStep::End),
                SectorKind::EndOfFile => return self.scan_tail(0).map(ScanStep::End),
                SectorKind::Corrupt => return Err(self.corrupt_sector_error()),
            }
            let sealed = &data[..crate::limits::SECTOR_DATA_BYTES];
            if decoder.push_bytes(sealed).map_err(|reason| self.damage_at_last_sector(reason))? {
                break;
            }
        }
        self.expect_zeros_to_block_end()?;
        let records = decoder.into_records();
        self.next_seq = self.next_seq.saturating_add(records.len() as u64);
        Ok(ScanStep::Batch(records))
    }

    /// Checks that every remaining sector is zero or belongs to the one batch that a crash may have
    /// interrupted. `zero_sectors_read` is the number of zero sectors that the caller has just
    /// read.
    fn scan_tail(&mut self, zero_sectors_read: u64) -> Result<SegmentTail, StoreError> {
        let mut written = self.next_sector - zero_sectors_read;
        let mut data = [0; SECTOR_BYTES];
        let mut has_holes = zero_sectors_read > 0;
        loop {
            match self.read_sector(&mut data)? {
                SectorKind::Zero => has_holes = true,
                SectorKind::Data(tag) if tag == self.next_seq.0 => written = self.next_sector,
                SectorKind::Data(tag) => return Err(self.sequence_gap_error(tag)),
                SectorKind::Corrupt => return Err(self.corrupt_sector_error()),
                SectorKind::EndOfFile => break,
            }
        }
        let torn_bytes = (written * SECTOR_BYTES as u64).saturating_sub(self.batch_offset);
        // An incomplete batch without a zero sector runs past the end of the file. A crash cannot
        // cause that, because space is allocated before a batch is written.
        if torn_bytes > 0 && !has_holes {
            return Err(damage_error(
                &self.path,
                self.batch_offset,
                "a batch is cut off by the end of the file",
            ));
        }
        Ok(SegmentTail { append_offset: self.batch_offset, torn_bytes })
    }

    fn expect_zeros_to_block_end(&mut self) -> Result<(), StoreError> {
        let mut data = [0; SECTOR_BYTES];
        while !self.next_sector.is_multiple_of(SECTORS_PER_BLOCK) {
            match self.read_sector(&mut data)? {
                SectorKind::Zero => {}
                SectorKind::Corrupt => return Err(self.corrupt_sector_error()),
                _ => {
                    return Err(
                        self.damage_at_last_sector("unexpected data in the padding of a block")
                    );
                }
            }
        }
        Ok(())
    }

    fn read_sector(&mut self, data: &mut [u8; SECTOR_BYTES]) -> Result<SectorKind, StoreError> {
        if self.next_sector == self.sector_count {
            return Ok(SectorKind::EndOfFile);
        }
        let position = self.next_sector;
        self.read_raw_sector(data)?;
        Ok(match self.codec.decode(position, data) {
            Sector::Zero => SectorKind::Zero,
            Sector::Sealed { tag, .. } => SectorKind::Data(tag),
            Sector::Corrupt => SectorKind::Corrupt,
        })
    }

    fn read_raw_sector(&mut self, data: &mut [u8; SECTOR_BYTES]) -> Result<(), StoreError> {
        self.file.read_exact(data).map_err(|e| io_error("reading", &self.path, e))?;
        self.next_sector += 1;
        Ok(())
    }

    fn damage_at_last_sector(&self, reason: impl Into<String>) -> StoreError {
        damage_error(&self.path, (self.next_sector - 1) * SECTOR_BYTES as u64, reason)
    }

    fn corrupt_sector_error(&self) -> StoreError {
        self.damage_at_last_sector("sector checksum mismatch")
    }

    fn sequence_gap_error(&self, tag: u64) -> StoreError {
        self.damage_at_last_sector(format!("found record {tag}, expected record {}", self.next_seq))
    }
}
