//! The control files record the store's owner, its live segment and how often it was opened.
//!
//! Two files hold the same one-sector record. They are overwritten and synced one after the other,
//! in alternating order. So at any moment at least one is intact, and has either the last
//! acknowledged state or the next. Recovery uses the newest intact file. If neither is intact, the
//! store is damaged. Between writes the files are equal, so a sector that goes bad in one of them
//! loses nothing.
//!
//! The checksum, the magic number and the version keep their positions in all future formats. So
//! another version is recognized as such, and not mistaken for damage.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::disk::{
    FieldReader, FieldWriter, damage_error, io_error, read_up_to, sync_and_drop_cache, write_zeros,
};
use crate::error::StoreError;
use crate::ids::{Owner, SegmentNo, Seq, StoreUuid};
use crate::limits::{BLOCK_BYTES, FORMAT_VERSION, OWNER_NAME_MAX_BYTES, SECTOR_BYTES};
use crate::sector::{Sector, SectorCodec};

pub(crate) const FILE_NAMES: [&str; 2] = ["control.0", "control.1"];
const MAGIC: &[u8; 8] = b"TIERCEct";
const CHECKSUM_DOMAIN: [u8; 8] = *b"control\0";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ControlRecord {
    /// Incremented on every write. The file with the higher revision wins.
    pub(crate) revision: u64,
    pub(crate) store_id: StoreUuid,
    pub(crate) owner: Owner,
    /// Counts how often the store has been opened.
    pub(crate) incarnation: u64,
    /// Recovery starts from the checkpoint at the beginning of this segment.
    pub(crate) live_segment: SegmentNo,
    /// All segments from this one to the live one must exist.
    pub(crate) oldest_segment: SegmentNo,
    /// Recovery must reach at least this record, or the store is damaged.
    pub(crate) acked_seq: Seq,
}

enum DecodedControl {
    Valid(ControlRecord),
    OtherVersion(u32),
    Invalid(&'static str),
}

/// Tenant and member names must fit into the single sector of a control file.
pub(crate) fn validate_owner_name(name: &str) -> Result<(), StoreError> {
    if name.is_empty() {
        return Err(StoreError::InvalidName { reason: "it is empty" });
    }
    if name.chars().any(char::is_control) {
        return Err(StoreError::InvalidName { reason: "it contains control characters" });
    }
    if name.len() > OWNER_NAME_MAX_BYTES {
        let (size, limit) = (name.len() as u64, OWNER_NAME_MAX_BYTES as u64);
        return Err(StoreError::TooLarge { subject: "a name", size, limit });
    }
    Ok(())
}

fn encode(control: &ControlRecord) -> [u8; SECTOR_BYTES] {
    let fields = FieldWriter::default()
        .put_bytes(MAGIC)
        .put_u32(FORMAT_VERSION)
        .put_bytes(&control.store_id.0)
        .put_u64(control.revision)
        .put_u64(control.incarnation)
        .put_u64(control.live_segment.0)
        .put_u64(control.oldest_segment.0)
        .put_u64(control.acked_seq.0)
        .put_str(&control.owner.tenant)
        .put_str(&control.owner.member);
    SectorCodec::new(CHECKSUM_DOMAIN, None, 0).encode_sector(0, control.revision, &fields.0)
}

fn decode(sector: &[u8; SECTOR_BYTES]) -> DecodedControl {
    match SectorCodec::new(CHECKSUM_DOMAIN, None, 0).decode(0, sector) {
        Sector::Zero => DecodedControl::Invalid("it is empty"),
        Sector::Corrupt => DecodedControl::Invalid("its checksum is wrong"),
        Sector::Sealed { tag, data } => {
            let mut fields = FieldReader(data);
            if fields.read_bytes(8) != Some(MAGIC) {
                return DecodedControl::Invalid("it is not a control file");
            }
            match fields.read_u32() {
                Some(FORMAT_VERSION) => decode_fields(tag, &mut fields).map_or(
                    DecodedControl::Invalid("its fields are invalid"),
                    DecodedControl::Valid,
                ),
                Some(other) => DecodedControl::OtherVersion(other),
                None => DecodedControl::Invalid("it is truncated"),
            }
        }
    }
}

fn decode_fields(tag: u64, fields: &mut FieldReader<'_>) -> Option<ControlRecord> {
    let store_id = StoreUuid(fields.read_array()?);
    let revision = fields.read_u64()?;
    let incarnation = fields.read_u64()?;
    let live_segment = SegmentNo(fields.read_u64()?);
    let oldest_segment = SegmentNo(fields.read_u64()?);
    let acked_seq = Seq(fields.read_u64()?);
    let owner = Owner { tenant: fields.read_string()?, member: fields.read_string()? };
    let is_consistent = revision == tag
        && oldest_segment.0 >= 1
        && oldest_segment <= live_segment
        && fields.is_rest_zero();
    let control = ControlRecord {
        revision,
        store_id,
        owner,
        incarnation,
        live_segment,
        oldest_segment,
        acked_seq,
    };
    is_consistent.then_some(control)
}

fn read_control_file(dir: &Path, name: &str) -> Result<DecodedControl, StoreError> {
    let path = dir.join(name);
    // `O_NONBLOCK` keeps `open` from hanging if the path is a FIFO.
    let mut options = OpenOptions::new();
    let file = match options.read(true).custom_flags(libc::O_NONBLOCK).open(&path) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            return Ok(DecodedControl::Invalid("it is missing"));
        }
        Err(e) => return Err(io_error("opening", &path, e)),
    };
    if !file.metadata().map_err(|e| io_error("inspecting", &path, e))?.is_file() {
        return Err(damage_error(&path, 0, "not a regular file"));
    }
    sync_and_drop_cache(&file, &path)?;
    let mut sector = [0; SECTOR_BYTES];
    match read_up_to(&file, &mut sector, 0) {
        Ok(SECTOR_BYTES) => Ok(decode(&sector)),
        Ok(_) => Ok(DecodedControl::Invalid("it is truncated")),
        // An unreadable sector loses only one of the two copies.
        Err(e) if e.raw_os_error() == Some(libc::EIO) => {
            Ok(DecodedControl::Invalid("it is unreadable"))
        }
        Err(e) => Err(io_error("reading", &path, e)),
    }
}

/// Refuses a store of another format version before any other file is interpreted or written. It is
/// enough that one of the two control files has another version, because another release may have
/// begun to convert the store.
///
/// # Errors
///
/// Returns `UnknownFormat` for another version. Also fails if a control file cannot be read or is
/// not a regular file.
pub fn check_format_version(dir: &Path) -> Result<(), StoreError> {
    for name in FILE_NAMES.into_iter().filter(|name| dir.join(name).exists()) {
        if let DecodedControl::OtherVersion(found) = read_control_file(dir, name)? {
            return Err(StoreError::UnknownFormat { found });
        }
    }
    Ok(())
}

/// Returns the valid control record with the highest revision. If both control files are invalid,
/// the error lists the defect of each.
pub(crate) fn read_newest(dir: &Path) -> Result<ControlRecord, StoreError> {
    let copies = [read_control_file(dir, FILE_NAMES[0])?, read_control_file(dir, FILE_NAMES[1])?];
    let mut newest: Option<ControlRecord> = None;
    let mut defects = [""; 2];
    for (copy, defects) in copies.into_iter().zip(&mut defects) {
        match copy {
            DecodedControl::Valid(control) => {
                if newest.as_ref().is_none_or(|best| best.revision < control.revision) {
                    newest = Some(control);
                }
            }
            DecodedControl::OtherVersion(found) => return Err(StoreError::UnknownFormat { found }),
            DecodedControl::Invalid(reason) => *defects = reason,
        }
    }
    newest.ok_or_else(|| {
        let reason =
            format!("{}: {}; {}: {}", FILE_NAMES[0], defects[0], FILE_NAMES[1], defects[1]);
        damage_error(&dir.join(FILE_NAMES[0]), 0, reason)
    })
}

/// The files are zero-filled. The caller must sync the directory.
pub(crate) fn create_files(dir: &Path) -> Result<(), StoreError> {
    for name in FILE_NAMES {
        let path = dir.join(name);
        let file = File::create(&path).map_err(|e| io_error("creating", &path, e))?;
        write_zeros(&file, &path, 0, BLOCK_BYTES)?;
        file.sync_all().map_err(|e| io_error("syncing", &path, e))?;
    }
    Ok(())
}

/// Writes and syncs the two files one after the other, so that a crash can tear at most one.
pub(crate) fn write_next_revision(
    dir: &Path,
    control: &mut ControlRecord,
) -> Result<(), StoreError> {
    control.revision += 1;
    let sector = encode(control);
    let first = usize::from(control.revision % 2 == 1);
    for name in [FILE_NAMES[first], FILE_NAMES[1 - first]] {
        let path = dir.join(name);
        write_in_place(&path, &sector)?;
    }
    Ok(())
}

fn write_in_place(path: &PathBuf, sector: &[u8; SECTOR_BYTES]) -> Result<(), StoreError> {
    // `create(true)` restores a control file that has gone missing.
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
        .map_err(|e| io_error("opening", path, e))?;
    file.write_all_at(sector, 0).map_err(|e| io_error("writing", path, e))?;
    file.sync_all().map_err(|e| io_error("syncing", path, e))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::SECTOR_DATA_BYTES;
    use tierce_tests::fuzz;

    fn sample_record(revision: u64) -> ControlRecord {
        ControlRecord {
            revision,
            store_id: StoreUuid([3; 16]),
            owner: Owner {
                tenant: "t".repeat(OWNER_NAME_MAX_BYTES),
                member: "m".repeat(OWNER_NAME_MAX_BYTES),
            },
            incarnation: 4,
            live_segment: SegmentNo(9),
            oldest_segment: SegmentNo(2),
            acked_seq: Seq(77),
        }
    }

    #[test]
    fn max_length_names_round_trip() {
        let DecodedControl::Valid(decoded) = decode(&encode(&sample_record(6))) else {
            panic!("not whole")
        };
        assert_eq!(decoded, sample_record(6));
    }

    #[test]
    fn decode_reports_other_format_version() {
        let mut fields = FieldWriter::default().put_bytes(MAGIC).put_u32(FORMAT_VERSION + 1).0;
        fields.extend_from_slice(b"whatever a later format says");
        let sector = SectorCodec::new(CHECKSUM_DOMAIN, None, 0).encode_sector(0, 5, &fields);
        assert!(
            matches!(decode(&sector), DecodedControl::OtherVersion(v) if v == FORMAT_VERSION + 1)
        );
    }

    #[test]
    fn one_torn_or_missing_copy_loses_no_state() {
        let dir = tempfile::tempdir().unwrap();
        create_files(dir.path()).unwrap();
        let mut control = sample_record(0);
        for round in 0..6 {
            control.incarnation = round;
            write_next_revision(dir.path(), &mut control).unwrap();
            for name in FILE_NAMES {
                let path = dir.path().join(name);
                let intact = std::fs::read(&path).unwrap();
                let mut torn = intact.clone();
                torn[100] ^= 1;
                std::fs::write(&path, &torn).unwrap();
                assert_eq!(read_newest(dir.path()).unwrap(), control);
                std::fs::remove_file(&path).unwrap();
                assert_eq!(read_newest(dir.path()).unwrap(), control);
                std::fs::write(&path, &intact).unwrap();
            }
        }
    }

    /// The fuzzed fields get a valid checksum, so that they reach the field decoder.
    #[test]
    fn fuzzed_fields_round_trip_or_are_rejected() {
        let revision = 7;
        let samples = vec![encode(&sample_record(revision))[..SECTOR_DATA_BYTES].to_vec()];
        let codec = SectorCodec::new(CHECKSUM_DOMAIN, None, 0);
        bolero::check!().for_each(|bytes: &[u8]| {
            for input in fuzz::raw_and_mutated(&samples, bytes) {
                let fields = &input[..input.len().min(SECTOR_DATA_BYTES)];
                let sector = codec.encode_sector(0, revision, fields);
                if let DecodedControl::Valid(control) = decode(&sector) {
                    assert_eq!(encode(&control), sector);
                }
                let mut raw = [0; SECTOR_BYTES];
                raw[..fields.len()].copy_from_slice(fields);
                assert!(
                    !matches!(decode(&raw), DecodedControl::Valid(_)),
                    "accepted without a checksum"
                );
            }
        });
    }

    #[test]
    fn higher_revision_wins() {
        let dir = tempfile::tempdir().unwrap();
        for (index, revision) in [(0, 8), (1, 9)] {
            std::fs::write(dir.path().join(FILE_NAMES[index]), encode(&sample_record(revision)))
                .unwrap();
        }
        assert_eq!(read_newest(dir.path()).unwrap().revision, 9);
    }
}
