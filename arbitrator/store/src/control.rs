//! The control files: who owns the store, where recovery begins, and how often it was opened.
//!
//! There are two files of one sector each. They are written in place, one after the other, each
//! with its own sync. Which one goes first alternates. So at rest both are equal. At any moment at
//! least one is intact, and has either the last acknowledged state or the next. The newest intact
//! file wins. If neither is intact, the store is damaged. A bad sector in one file later on does no
//! harm, because the other is just as new.
//!
//! The checksum, the magic number and the version keep their positions in all future formats. So
//! another version is recognized as such, and not mistaken for damage.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::disk::{Packer, Unpacker, damaged, failed, read_up_to, settle, write_zeros};
use crate::error::StoreError;
use crate::ids::{Owner, SegmentNo, Seq, StoreUuid};
use crate::limits::{BLOCK_BYTES, FORMAT_VERSION, NAME_MAX_BYTES, SECTOR_BYTES};
use crate::sector::{Seal, Sector};

pub(crate) const NAMES: [&str; 2] = ["control.0", "control.1"];
const MAGIC: &[u8; 8] = b"TIERCEct";
const DOMAIN: [u8; 8] = *b"control\0";

/// What the control files say.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Control {
    /// Grows with every change; the file with the larger one is newer.
    pub(crate) turn: u64,
    pub(crate) store: StoreUuid,
    pub(crate) owner: Owner,
    /// Openings so far.
    pub(crate) incarnation: u64,
    /// The live segment: it begins with the checkpoint from which recovery begins.
    pub(crate) live: SegmentNo,
    /// The oldest segment that must be there.
    pub(crate) oldest: SegmentNo,
    /// Known to be acknowledged: recovery must reach at least this.
    pub(crate) floor: Seq,
}

/// What one control file turned out to be.
enum SectorContent {
    Whole(Control),
    OtherVersion(u32),
    NotWhole(&'static str),
}

/// A name that fits into a control file.
pub(crate) fn check_name(name: &str) -> Result<(), StoreError> {
    if name.is_empty() {
        return Err(StoreError::BadName { what: "it is empty" });
    }
    if name.chars().any(char::is_control) {
        return Err(StoreError::BadName { what: "it holds control characters" });
    }
    if name.len() > NAME_MAX_BYTES {
        let (size, limit) = (name.len() as u64, NAME_MAX_BYTES as u64);
        return Err(StoreError::TooLarge { what: "a name", size, limit });
    }
    Ok(())
}

fn encode(control: &Control) -> [u8; SECTOR_BYTES] {
    let fields = Packer::default()
        .bytes(MAGIC)
        .u32(FORMAT_VERSION)
        .bytes(&control.store.0)
        .u64(control.turn)
        .u64(control.incarnation)
        .u64(control.live.0)
        .u64(control.oldest.0)
        .u64(control.floor.0)
        .text(&control.owner.tenant)
        .text(&control.owner.member);
    Seal::new(DOMAIN, None, 0).single(0, control.turn, &fields.0)
}

fn decode(sector: &[u8; SECTOR_BYTES]) -> SectorContent {
    match Seal::new(DOMAIN, None, 0).read(0, sector) {
        Sector::Zero => SectorContent::NotWhole("it is empty"),
        Sector::Bad => SectorContent::NotWhole("its checksum is wrong"),
        Sector::Sealed { tag, data } => {
            let mut fields = Unpacker(data);
            if fields.bytes(8) != Some(MAGIC) {
                return SectorContent::NotWhole("it is not a control file");
            }
            match fields.u32() {
                Some(FORMAT_VERSION) => decode_fields(tag, &mut fields).map_or(
                    SectorContent::NotWhole("its fields make no sense"),
                    SectorContent::Whole,
                ),
                Some(other) => SectorContent::OtherVersion(other),
                None => SectorContent::NotWhole("it ends early"),
            }
        }
    }
}

fn decode_fields(tag: u64, fields: &mut Unpacker<'_>) -> Option<Control> {
    let store = StoreUuid(fields.array()?);
    let turn = fields.u64()?;
    let incarnation = fields.u64()?;
    let live = SegmentNo(fields.u64()?);
    let oldest = SegmentNo(fields.u64()?);
    let floor = Seq(fields.u64()?);
    let owner = Owner { tenant: fields.text()?, member: fields.text()? };
    let sane = turn == tag && oldest.0 >= 1 && oldest <= live && fields.only_zeros_left();
    let control = Control { turn, store, owner, incarnation, live, oldest, floor };
    sane.then_some(control)
}

fn read_one(dir: &Path, name: &str) -> Result<SectorContent, StoreError> {
    let path = dir.join(name);
    // If somebody has put a pipe here, opening it must not block.
    let mut options = OpenOptions::new();
    let file = match options.read(true).custom_flags(libc::O_NONBLOCK).open(&path) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            return Ok(SectorContent::NotWhole("it is missing"));
        }
        Err(e) => return Err(failed("opening", &path, e)),
    };
    if !file.metadata().map_err(|e| failed("looking at", &path, e))?.is_file() {
        return Err(damaged(&path, 0, "it is no regular file"));
    }
    settle(&file, &path)?;
    let mut sector = [0; SECTOR_BYTES];
    match read_up_to(&file, &mut sector, 0) {
        Ok(SECTOR_BYTES) => Ok(decode(&sector)),
        Ok(_) => Ok(SectorContent::NotWhole("it is cut off")),
        // An unreadable sector loses only one of the two copies.
        Err(e) if e.raw_os_error() == Some(libc::EIO) => {
            Ok(SectorContent::NotWhole("it is unreadable"))
        }
        Err(e) => Err(failed("reading", &path, e)),
    }
}

/// Refuses a store of another format before any other file is interpreted or written. One such
/// control file is enough, because another release may have begun to convert the store.
pub fn check_format(dir: &Path) -> Result<(), StoreError> {
    for name in NAMES.into_iter().filter(|name| dir.join(name).exists()) {
        if let SectorContent::OtherVersion(found) = read_one(dir, name)? {
            return Err(StoreError::UnknownFormat { found });
        }
    }
    Ok(())
}

/// The newest whole control file, or why there is none.
pub(crate) fn read_newest(dir: &Path) -> Result<Control, StoreError> {
    let findings = [read_one(dir, NAMES[0])?, read_one(dir, NAMES[1])?];
    let mut newest: Option<Control> = None;
    let mut broken = [""; 2];
    for (finding, broken) in findings.into_iter().zip(&mut broken) {
        match finding {
            SectorContent::Whole(control) => {
                if newest.as_ref().is_none_or(|best| best.turn < control.turn) {
                    newest = Some(control);
                }
            }
            SectorContent::OtherVersion(found) => return Err(StoreError::UnknownFormat { found }),
            SectorContent::NotWhole(what) => *broken = what,
        }
    }
    newest.ok_or_else(|| {
        let what = format!("{}: {}; {}: {}", NAMES[0], broken[0], NAMES[1], broken[1]);
        damaged(&dir.join(NAMES[0]), 0, what)
    })
}

/// Creates both files, empty; the caller syncs the directory.
pub(crate) fn create_both(dir: &Path) -> Result<(), StoreError> {
    for name in NAMES {
        let path = dir.join(name);
        let file = File::create(&path).map_err(|e| failed("creating", &path, e))?;
        write_zeros(&file, &path, 0, BLOCK_BYTES)?;
        file.sync_all().map_err(|e| failed("syncing", &path, e))?;
    }
    Ok(())
}

/// Takes the next turn and writes it to both files, durably, the older one first.
pub(crate) fn write_both(dir: &Path, control: &mut Control) -> Result<(), StoreError> {
    control.turn += 1;
    let sector = encode(control);
    let first = usize::from(control.turn % 2 == 1);
    for name in [NAMES[first], NAMES[1 - first]] {
        let path = dir.join(name);
        write_in_place(&path, &sector)?;
    }
    Ok(())
}

fn write_in_place(path: &PathBuf, sector: &[u8; SECTOR_BYTES]) -> Result<(), StoreError> {
    // `create`: a lost copy is recreated, while the other one stays intact.
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
        .map_err(|e| failed("opening", path, e))?;
    file.write_all_at(sector, 0).map_err(|e| failed("writing", path, e))?;
    file.sync_all().map_err(|e| failed("syncing", path, e))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::SECTOR_DATA_BYTES;
    use tierce_tests::fuzz;

    fn sample(turn: u64) -> Control {
        Control {
            turn,
            store: StoreUuid([3; 16]),
            owner: Owner { tenant: "t".repeat(NAME_MAX_BYTES), member: "m".repeat(NAME_MAX_BYTES) },
            incarnation: 4,
            live: SegmentNo(9),
            oldest: SegmentNo(2),
            floor: Seq(77),
        }
    }

    #[test]
    fn the_longest_names_fit_and_come_back() {
        let SectorContent::Whole(back) = decode(&encode(&sample(6))) else { panic!("not whole") };
        assert_eq!(back, sample(6));
    }

    #[test]
    fn another_version_is_recognised_as_such() {
        let mut fields = Packer::default().bytes(MAGIC).u32(FORMAT_VERSION + 1).0;
        fields.extend_from_slice(b"whatever a later format says");
        let sector = Seal::new(DOMAIN, None, 0).single(0, 5, &fields);
        assert!(
            matches!(decode(&sector), SectorContent::OtherVersion(v) if v == FORMAT_VERSION + 1)
        );
    }

    #[test]
    fn whichever_copy_is_torn_the_other_one_carries_the_last_acknowledged_state() {
        let dir = tempfile::tempdir().unwrap();
        create_both(dir.path()).unwrap();
        let mut control = sample(0);
        for round in 0..6 {
            control.incarnation = round;
            write_both(dir.path(), &mut control).unwrap();
            for name in NAMES {
                let path = dir.path().join(name);
                let whole = std::fs::read(&path).unwrap();
                let mut torn = whole.clone();
                torn[100] ^= 1;
                std::fs::write(&path, &torn).unwrap();
                assert_eq!(read_newest(dir.path()).unwrap(), control);
                std::fs::remove_file(&path).unwrap();
                assert_eq!(read_newest(dir.path()).unwrap(), control);
                std::fs::write(&path, &whole).unwrap();
            }
        }
    }

    /// A good seal does not make its fields good.
    #[test]
    fn any_fields_under_a_good_seal_are_a_control_file_or_are_refused() {
        let turn = 7;
        let samples = vec![encode(&sample(turn))[..SECTOR_DATA_BYTES].to_vec()];
        let seal = Seal::new(DOMAIN, None, 0);
        bolero::check!().for_each(|bytes: &[u8]| {
            for input in fuzz::inputs(&samples, bytes) {
                let fields = &input[..input.len().min(SECTOR_DATA_BYTES)];
                let sector = seal.single(0, turn, fields);
                if let SectorContent::Whole(control) = decode(&sector) {
                    assert_eq!(encode(&control), sector);
                }
                let mut raw = [0; SECTOR_BYTES];
                raw[..fields.len()].copy_from_slice(fields);
                assert!(!matches!(decode(&raw), SectorContent::Whole(_)), "a seal by accident");
            }
        });
    }

    #[test]
    fn the_newer_of_two_whole_copies_wins() {
        let dir = tempfile::tempdir().unwrap();
        for (at, turn) in [(0, 8), (1, 9)] {
            std::fs::write(dir.path().join(NAMES[at]), encode(&sample(turn))).unwrap();
        }
        assert_eq!(read_newest(dir.path()).unwrap().turn, 9);
    }
}
