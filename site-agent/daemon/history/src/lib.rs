//! A site's history of decisions, in a sled database. Safety never depends on it.
//!
//! The *mark* is the position in the ledger that the index has reached. The mark and the rows
//! change in one atomic batch, so the caller continues from the mark after a crash.
//!
//! After a power cut or damage, `needs_rebuild` is set and the mark is zero. Readable rows stay,
//! because the journal may not reach back as far. Writing them again is harmless. A damaged
//! database is renamed to `index.damaged-N` for inspection.
//!
//! The directory has `format-N` (an empty marker), `index/` (sled) and `session`.
#![forbid(unsafe_code)]

mod error;
pub mod limits;
mod session;

use std::fs::File;
use std::io::{self, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

pub use crate::error::{Damage, IndexError};
use crate::session::{Session, State};

const SLED: &str = "index";
const DAMAGED: &str = "index.damaged-";
/// The version is in a file's name, because sled writes to a database when it opens it.
const FORMAT_PREFIX: &str = "format-";
/// The version of the keys and of the caller's rows.
const FORMAT_VERSION: &str = "1";
/// The key of the mark. Every database has it from its first opening. It sorts before all rows.
const MARK_KEY: &[u8] = &[0];

/// Place of a row of history: log index, then a number within it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HistoryKey {
    /// Index in the ledger.
    pub log_index: u64,
    /// Which of several rows of that entry.
    pub sub: u32,
}

impl HistoryKey {
    fn bytes(self) -> [u8; 12] {
        let mut key = [0; 12];
        key[..8].copy_from_slice(&self.log_index.to_be_bytes());
        key[8..].copy_from_slice(&self.sub.to_be_bytes());
        key
    }

    fn from_bytes(key: &[u8]) -> Option<HistoryKey> {
        let (log_index, sub) = key.split_first_chunk::<8>()?;
        let sub = sub.try_into().ok().map(u32::from_be_bytes)?;
        Some(HistoryKey { log_index: u64::from_be_bytes(*log_index), sub })
    }
}

/// An opened index and what to do about it.
#[derive(Debug)]
pub struct OpenedIndex {
    /// The index.
    pub index: Index,
    /// The mark is zero, so the caller must add all entries that its journal still has.
    pub needs_rebuild: bool,
    /// Where a damaged one was put.
    pub set_aside: Option<PathBuf>,
}

/// The open index.
#[derive(Debug)]
pub struct Index {
    dir: PathBuf,
    session: Session,
    db: sled::Db,
}

// --- opening ------------------------------------------------------------------------------------

impl Index {
    /// Opens the index in `dir`, sets a damaged one aside, makes a new one where there is none.
    pub fn open(dir: &Path) -> Result<OpenedIndex, IndexError> {
        let io = |doing| move |source| IndexError::Io { doing, dir: dir.to_path_buf(), source };
        std::fs::create_dir_all(dir).map_err(io("creating its directory"))?;
        if let Some(found) = unknown_format(dir).map_err(io("listing its directory"))? {
            return Err(IndexError::UnknownFormat { dir: dir.to_path_buf(), found });
        }
        File::create(dir.join([FORMAT_PREFIX, FORMAT_VERSION].concat()))
            .map_err(io("noting its format"))?;
        let session = Session::open(&dir.join("session")).map_err(io("opening its session"))?;
        let Some(mut session) = session else {
            return Err(IndexError::Locked { dir: dir.to_path_buf() });
        };
        let last = session.last().map_err(io("reading its session"))?;
        let attempts = match last {
            Some((State::Opening(attempts), _)) => attempts,
            _ => 0,
        };
        let existed = dir.join(SLED).exists();
        let doomed = matches!(last, Some((State::Damaged, _))) || attempts >= limits::OPEN_ATTEMPTS;
        let mut set_aside = None;
        if existed && doomed {
            set_aside = Some(put_aside(dir, &Damage::LastSession)?);
        }
        let attempts = if doomed { 1 } else { attempts + 1 };
        session.note(State::Opening(attempts)).map_err(io("noting its session"))?;

        let closed_whole = match last {
            Some((State::Closed(checksum), _)) if existed && set_aside.is_none() => {
                let found = checksum_of(&dir.join(SLED)).map_err(io("reading it"))?;
                if found != checksum {
                    set_aside = Some(put_aside(dir, &Damage::Checksum)?);
                }
                found == checksum
            }
            _ => false,
        };
        let expected = match last {
            _ if !existed || set_aside.is_some() => Expected::Nothing,
            _ if closed_whole => Expected::Whole,
            Some((State::Open, _)) => Expected::Used,
            _ => Expected::Anything,
        };
        // A system error, such as a lock that is still held, does not count as a crash.
        let opened = open_sled(dir, expected)
            .inspect_err(|_| drop(session.note(State::Opening(attempts - 1))));
        let db = match opened? {
            Ok(db) => db,
            Err(what) => {
                set_aside = Some(put_aside(dir, &what)?);
                open_sled(dir, Expected::Nothing)?
                    .map_err(|what| IndexError::Damaged { dir: dir.to_path_buf(), what })?
            }
        };
        let trusted = existed
            && set_aside.is_none()
            && matches!(
                last,
                Some((State::Closed(_), _) | (State::Open | State::Opening(_), true))
            );
        let index = Index { dir: dir.to_path_buf(), session, db };
        if !trusted {
            index.apply(0, &[])?;
            index.sync()?;
        }
        index.session.note(State::Open).map_err(io("noting its session"))?;
        Ok(OpenedIndex { index, needs_rebuild: !trusted, set_aside })
    }

    /// Syncs everything and closes cleanly, so that the next opening can trust it.
    pub fn close(self) -> Result<(), IndexError> {
        self.sync()?;
        let Index { dir, session, db } = self;
        // sled writes its last bytes when the last handle goes.
        drop(db);
        wait_for_sled(&dir);
        let noted = checksum_of(&dir.join(SLED)).and_then(|sum| session.note(State::Closed(sum)));
        noted.map_err(|source| IndexError::Io { doing: "closing it", dir, source })
    }
}

/// Returns the version of the index in `dir` if this release does not know it. It fails if `dir`
/// cannot be listed.
pub fn unknown_format(dir: &Path) -> io::Result<Option<String>> {
    for entry in std::fs::read_dir(dir)? {
        let name = entry?.file_name();
        let version = name.to_str().and_then(|name| name.strip_prefix(FORMAT_PREFIX));
        if let Some(version) = version.filter(|version| *version != FORMAT_VERSION) {
            return Ok(Some(version.to_owned()));
        }
    }
    Ok(None)
}

/// Waits a second at most until sled's threads have let go of its file. Until then they may still
/// write, and the next opening would find it locked.
fn wait_for_sled(dir: &Path) {
    let Ok(file) = File::open(dir.join(SLED).join("db")) else { return };
    for _ in 0..200 {
        if file.try_lock().is_ok() {
            return;
        }
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
}

/// What must be found in the database.
#[derive(Clone, Copy)]
enum Expected {
    /// It is new.
    Nothing,
    /// Opening it was interrupted: it may not even have been begun.
    Anything,
    /// It was in use and not closed.
    Used,
    /// It was closed, and its files are as they were.
    Whole,
}

/// One checksum over all files of the database, including their names. With damaged files, sled
/// either panics or silently loses data. So it never sees files that have changed.
fn checksum_of(dir: &Path) -> io::Result<u32> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            files.push(entry.path());
        }
    }
    files.sort_unstable();
    let mut sum = 0;
    let mut piece = vec![0; 64 * 1024];
    for path in files {
        let name = path.file_name().map(std::ffi::OsStr::as_encoded_bytes).unwrap_or_default();
        sum = crc32c::crc32c_append(sum, name);
        let mut file = File::open(&path)?;
        loop {
            let got = file.read(&mut piece)?;
            if got == 0 {
                break;
            }
            sum = crc32c::crc32c_append(sum, &piece[..got]);
        }
    }
    Ok(sum)
}

/// After an unclean shutdown there is no checksum, and sled finds damage only when it reads that
/// part. So we read everything once here, where a crash is counted.
fn verify(db: &sled::Db, expected: Expected) -> Result<(), Damage> {
    if !db.contains_key(MARK_KEY)? {
        if matches!(expected, Expected::Used | Expected::Whole) {
            return Err(Damage::Emptied);
        }
        db.insert(MARK_KEY, &0_u64.to_be_bytes())?;
    }
    if matches!(expected, Expected::Used | Expected::Anything) {
        db.iter().try_for_each(|row| row.map(drop))?;
    }
    Ok(())
}

/// Opens sled. The outer error is the system's and says nothing about the database; the inner one
/// is damage.
fn open_sled(dir: &Path, expected: Expected) -> Result<Result<sled::Db, Damage>, IndexError> {
    let opened = catch_unwind(AssertUnwindSafe(|| {
        let db = sled::Config::new()
            .path(dir.join(SLED))
            .cache_capacity(limits::CACHE_BYTES)
            .flush_every_ms(None)
            .use_compression(false)
            .open()?;
        verify(&db, expected).map(|()| db)
    }));
    match opened {
        Ok(Err(Damage::Sled(sled::Error::Io(source)))) if is_the_systems(&source) => {
            Err(IndexError::Io { doing: "opening it", dir: dir.to_path_buf(), source })
        }
        Ok(result) => Ok(result),
        Err(_) => Ok(Err(Damage::Panicked)),
    }
}

/// A system error has an error number. The errors that sled creates for bad data do not.
fn is_the_systems(error: &io::Error) -> bool {
    error.raw_os_error().is_some() || error.to_string().contains("acquire lock")
}

/// Renames the database and deletes the oldest renamed ones beyond the bound.
#[expect(clippy::disallowed_methods, reason = "moves a directory that may be lost")]
fn put_aside(dir: &Path, why: &Damage) -> Result<PathBuf, IndexError> {
    let io = |source| IndexError::Io {
        doing: "setting the damaged one aside",
        dir: dir.to_path_buf(),
        source,
    };
    let mut kept: Vec<u64> = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(io)? {
        let name = entry.map_err(io)?.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix(DAMAGED));
        kept.extend(number.and_then(|number| number.parse::<u64>().ok()));
    }
    kept.sort_unstable();
    let to = dir.join(format!("{DAMAGED}{}", kept.last().map_or(1, |last| last + 1)));
    tracing::warn!(to = %to.display(), %why, "the index is damaged; it is set aside and rebuilt");
    std::fs::rename(dir.join(SLED), &to).map_err(io)?;
    let beyond = (kept.len() + 1).saturating_sub(limits::DAMAGED_KEPT);
    for number in &kept[..beyond] {
        std::fs::remove_dir_all(dir.join(format!("{DAMAGED}{number}"))).map_err(io)?;
    }
    Ok(to)
}

// --- use ----------------------------------------------------------------------------------------

impl Index {
    /// Stores the rows of one ledger entry and moves the mark to it, atomically. The change is
    /// durable after [`Index::sync`].
    pub fn apply(&self, log_index: u64, rows: &[Vec<u8>]) -> Result<(), IndexError> {
        let mut batch = sled::Batch::default();
        for (sub, row) in (0..).zip(rows) {
            if row.len() > limits::ROW_MAX_BYTES {
                return Err(IndexError::TooLarge(row.len()));
            }
            batch.insert(&HistoryKey { log_index, sub }.bytes(), row.as_slice());
        }
        batch.insert(MARK_KEY, &log_index.to_be_bytes());
        self.met(self.db.apply_batch(batch))
    }

    /// Adds a row to those of the last applied entry. Only the caller of [`Index::apply`] may.
    pub fn append(&self, row: &[u8]) -> Result<(), IndexError> {
        if row.len() > limits::ROW_MAX_BYTES {
            return Err(IndexError::TooLarge(row.len()));
        }
        let log_index = self.applied_mark()?;
        let last = self.newest(None, 1)?.pop().filter(|(key, _)| key.log_index == log_index);
        let sub = last.map_or(0, |(key, _)| key.sub.saturating_add(1));
        self.met(self.db.insert(HistoryKey { log_index, sub }.bytes(), row)).map(drop)
    }

    /// Rows of history, newest first, older than `before` (or the newest), at most `limit`.
    pub fn newest(
        &self,
        before: Option<HistoryKey>,
        limit: usize,
    ) -> Result<Vec<(HistoryKey, Vec<u8>)>, IndexError> {
        let to = before.map_or([u8::MAX; 12], HistoryKey::bytes);
        let mut rows = Vec::new();
        let range = self.db.range(..to).rev();
        for row in range.take(limit.min(limits::ROWS_MAX)) {
            let (key, value) = self.met(row)?;
            if let Some(key) = HistoryKey::from_bytes(&key) {
                rows.push((key, value.to_vec()));
            }
        }
        Ok(rows)
    }

    /// The last ledger index that was applied, or zero.
    pub fn applied_mark(&self) -> Result<u64, IndexError> {
        let mark = self.met(self.db.get(MARK_KEY))?;
        Ok(mark.and_then(|bytes| bytes.as_ref().try_into().ok()).map_or(0, u64::from_be_bytes))
    }

    /// Makes everything durable. sled's own flush never calls fsync, so we sync its file here. Call
    /// it about once a minute, to limit what a power cut forces us to rebuild.
    pub fn sync(&self) -> Result<(), IndexError> {
        self.met(self.db.flush())?;
        let synced = File::open(self.dir.join(SLED).join("db")).and_then(|file| file.sync_data());
        let dir = self.dir.clone();
        synced.map_err(|source| IndexError::Io { doing: "syncing it", dir, source })?;
        Ok(())
    }

    fn note(&self, state: State) -> Result<(), IndexError> {
        let dir = self.dir.clone();
        let noted = self.session.note(state);
        noted.map_err(|source| IndexError::Io { doing: "noting its session", dir, source })
    }

    /// Converts sled's result. Damage is recorded, so that the next opening sets the index aside.
    fn met<T>(&self, result: sled::Result<T>) -> Result<T, IndexError> {
        let dir = self.dir.clone();
        match result {
            Ok(value) => Ok(value),
            Err(sled::Error::Io(source)) if is_the_systems(&source) => {
                Err(IndexError::Io { doing: "using it", dir, source })
            }
            Err(error) => {
                self.note(State::Damaged)?;
                Err(IndexError::Damaged { dir, what: error.into() })
            }
        }
    }
}
