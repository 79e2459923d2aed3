//! The recorder of a process. It encodes, stamps and stores records, and saves dumps.
//!
//! A record is first encoded into a thread-local buffer. One short critical section follows, with
//! two clock readings, a checksum and a copy. The stamps are taken inside that section, so that
//! sequence numbers, hybrid logical times and positions in the ring buffer all have the same order.
//! Recording allocates nothing and takes no other lock.
//!
//! A start never overwrites the recording of the previous run, which may have crashed. That file is
//! first renamed to `NAME.previous.tfr`.

use std::cell::RefCell;
use std::fs::{self, File, OpenOptions};
use std::io::Read as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{OnceLock, PoisonError, TryLockError};

use nix::fcntl::{Flock, FlockArg, OFlag};

use crate::dump::DumpRateLimiter;
use crate::encode::{Field, PayloadEncoder};
use crate::hlc::{Hlc, HlcClock, ReceivedStampOutcome};
use crate::layout::{FileHeader, MAX_PAYLOAD_BYTES, MessageReceipt, SLOT_BYTES, SenderId};
use crate::limits::{
    DEFAULT_RECORDER_BYTES, MAX_PROCESS_NAME_BYTES, MAX_RECORDER_BYTES, MIN_RECORDER_BYTES,
    URGENT_LOCK_ATTEMPTS,
};
use crate::paths::{ensure_private_dir, sanitize_file_name};
use crate::ring::{RecordPayload, RecordTimestamps, RingWriter};
use crate::sync::{AtomicU64, Mutex, MutexGuard, thread_local, yield_now};
use crate::{Error, RecorderClock, Result};

/// A record that only notes a received message: kind "heard", no fields.
const RECEIPT_ONLY_PAYLOAD: RecordPayload<'_> =
    RecordPayload { bytes: b"\x05heard", is_truncated: false };

thread_local! {
    static BUFFER: RefCell<[u8; MAX_PAYLOAD_BYTES]> =
        const { RefCell::new([0; MAX_PAYLOAD_BYTES]) };
}

static GLOBAL_RECORDER: OnceLock<Recorder> = OnceLock::new();
/// Issues stamps in processes without a recorder.
static FALLBACK_HLC: HlcClock = HlcClock::new();

#[derive(Debug, Clone)]
pub struct RecorderOptions {
    /// The name of the process, such as "agent@paris". It also determines the file name.
    pub process_name: String,
    /// The tenant that the process belongs to, or the socket of its node. `tierce report` uses it
    /// to leave out the recordings of other clusters.
    pub owner: String,
    /// The directory of the ring buffer's file. It should be on tmpfs, and is created if it is
    /// missing.
    pub dir: PathBuf,
    pub ring_bytes: usize,
    /// Where panics leave their dump. The default is `dir/dumps`.
    pub dump_dir: Option<PathBuf>,
    pub clock: RecorderClock,
}

impl RecorderOptions {
    pub fn new(process: impl Into<String>, dir: impl Into<PathBuf>) -> Self {
        Self {
            process_name: process.into(),
            owner: String::new(),
            dir: dir.into(),
            ring_bytes: DEFAULT_RECORDER_BYTES,
            dump_dir: None,
            clock: RecorderClock::system(),
        }
    }
}

/// A flight recorder. Usually there is one per process, made by [`crate::init`].
pub struct Recorder {
    ring: Mutex<RingWriter>,
    hlc: HlcClock,
    clock: RecorderClock,
    process_name: String,
    ring_file_path: PathBuf,
    dump_dir: PathBuf,
    dropped_records: AtomicU64,
    pub(crate) dump_limiter: Mutex<DumpRateLimiter>,
    /// Keeps another process of the same name from replacing the ring.
    _lock: Flock<File>,
}

impl std::fmt::Debug for Recorder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Recorder").field("path", &self.ring_file_path).finish_non_exhaustive()
    }
}

impl Recorder {
    /// Creates the ring, after renaming the previous run's file to `NAME.previous.tfr`.
    ///
    /// # Errors
    ///
    /// Fails if the name or size is invalid, the directory is unusable, a process of the same name
    /// holds the lock, or the file cannot be created and allocated.
    #[expect(clippy::disallowed_methods, reason = "sets the previous ring aside")]
    pub fn create(options: RecorderOptions) -> Result<Self> {
        let RecorderOptions { process_name: process, owner, dir, ring_bytes, dump_dir, clock } =
            options;
        validate_options(&process, ring_bytes)?;
        ensure_private_dir(&dir).map_err(Error::io_error_mapper("using", &dir))?;
        let name = sanitize_file_name(&process, MAX_PROCESS_NAME_BYTES);
        let lock = acquire_lock_file(&dir.join(format!("{name}.lock")))?;
        let path = dir.join(format!("{name}.tfr"));
        if path.exists() {
            let previous = dir.join(format!("{name}.previous.tfr"));
            fs::rename(&path, &previous).map_err(Error::io_error_mapper("setting aside", &path))?;
        }
        let file = open_private_file(&path, OFlag::O_EXCL)
            .map_err(Error::io_error_mapper("creating", &path))?;
        let header = FileHeader {
            ring_size_bytes: ring_bytes.next_multiple_of(SLOT_BYTES) as u64,
            run_id: random_run_id()?,
            pid: std::process::id(),
            process_name: process.clone(),
            boot_id: tierce_sys::boot_id().unwrap_or_default(),
            started_wall_ns: clock.wall_ns(),
            owner,
        };
        let ring = RingWriter::create(&file, &header).map_err(|e| {
            // Do not leave a file behind whose space could not be allocated.
            let _ = fs::remove_file(&path);
            Error::io_error_mapper("allocating", &path)(e)
        })?;
        Ok(Self {
            ring: Mutex::new(ring),
            hlc: HlcClock::new(),
            clock,
            process_name: process,
            dump_dir: dump_dir.unwrap_or_else(|| dir.join("dumps")),
            ring_file_path: path,
            dropped_records: AtomicU64::new(0),
            dump_limiter: Mutex::new(DumpRateLimiter::new()),
            _lock: lock,
        })
    }

    pub fn ring_file_path(&self) -> &Path {
        &self.ring_file_path
    }

    /// The default destination of dumps, including those of panics.
    pub fn dump_dir(&self) -> &Path {
        &self.dump_dir
    }

    pub fn process_name(&self) -> &str {
        &self.process_name
    }

    /// Counts records that were dropped because they were emitted while another was being
    /// formatted.
    pub fn dropped_records(&self) -> u64 {
        self.dropped_records.load(Ordering::Relaxed)
    }

    /// Truncates keys and values that exceed the limits.
    pub fn record(&self, kind: &str, fields: &[(&str, Field<'_>)]) {
        self.record_with_encoder(kind, |encoder| {
            for (key, value) in fields {
                encoder.put_field(key, *value);
            }
        });
    }

    pub(crate) fn record_with_encoder(
        &self,
        kind: &str,
        fill: impl FnOnce(&mut PayloadEncoder<'_>),
    ) {
        BUFFER.with(|buffer| {
            let Ok(mut buffer) = buffer.try_borrow_mut() else {
                self.dropped_records.fetch_add(1, Ordering::Relaxed);
                return;
            };
            let mut encoder = PayloadEncoder::new(&mut buffer[..], kind);
            fill(&mut encoder);
            let (len, truncated) = encoder.finish();
            let ring = self.ring.lock().unwrap_or_else(PoisonError::into_inner);
            self.append_with_receipts(
                ring,
                RecordPayload { bytes: &buffer[..len], is_truncated: truncated },
            );
        });
    }

    /// Like `record`, but bounds the wait for the lock and avoids the thread's buffer, because a
    /// panic may occur while either is in use.
    pub(crate) fn record_urgent(&self, kind: &str, fields: &[(&str, Field<'_>)]) {
        let mut buffer = [0; MAX_PAYLOAD_BYTES];
        let mut encoder = PayloadEncoder::new(&mut buffer, kind);
        for (key, value) in fields {
            encoder.put_field(key, *value);
        }
        let (len, truncated) = encoder.finish();
        if let Some(ring) = self.try_lock_ring() {
            self.append_with_receipts(
                ring,
                RecordPayload { bytes: &buffer[..len], is_truncated: truncated },
            );
        }
    }

    /// Appends a record, and notes all messages received since the last one. A record has room for
    /// one such receipt, so each further receipt first gets a record of its own.
    fn append_with_receipts(
        &self,
        mut ring: MutexGuard<'_, RingWriter>,
        payload: RecordPayload<'_>,
    ) {
        while ring.has_multiple_pending_receipts() {
            self.append(&mut ring, RECEIPT_ONLY_PAYLOAD);
        }
        self.append(&mut ring, payload);
    }

    fn append(&self, ring: &mut RingWriter, payload: RecordPayload<'_>) {
        let boot_ns = RecorderClock::boot_ns();
        let wall_ns = ring.wall_ns_at(boot_ns, self.clock);
        let hlc = self.hlc.issue_stamp(wall_ns / 1_000_000).0;
        ring.append(RecordTimestamps { boot_ns, wall_ns, hlc }, payload);
    }

    fn try_lock_ring(&self) -> Option<MutexGuard<'_, RingWriter>> {
        for _ in 0..URGENT_LOCK_ATTEMPTS {
            match self.ring.try_lock() {
                Ok(ring) => return Some(ring),
                Err(TryLockError::Poisoned(ring)) => return Some(ring.into_inner()),
                Err(TryLockError::WouldBlock) => yield_now(),
            }
        }
        None
    }

    /// Returns the file's contents and the next sequence number.
    ///
    /// The lease's threads need the ring's lock for each message, and copying megabytes into new
    /// pages can outlast a short lease. So only the changes made meanwhile are copied under it.
    pub(crate) fn copy_ring_file(&self, urgent: bool) -> std::io::Result<(Vec<u8>, u64)> {
        let lock_ring = || {
            if urgent {
                self.try_lock_ring()
            } else {
                Some(self.ring.lock().unwrap_or_else(PoisonError::into_inner))
            }
        };
        let start = lock_ring().map(|ring| ring.position());
        let mut bytes = Vec::with_capacity(fs::metadata(&self.ring_file_path)?.len() as usize);
        File::open(&self.ring_file_path)?
            .take(MAX_RECORDER_BYTES as u64 * 2)
            .read_to_end(&mut bytes)?;
        // A panicking thread may hold the lock. The parser detects its half-written record.
        let Some((start, mut ring)) = start.and_then(|start| Some((start, lock_ring()?))) else {
            return Ok((bytes, 0));
        };
        ring.copy_changes_since(start, &mut bytes);
        Ok((bytes, ring.next_sequence()))
    }

    pub(crate) fn clock(&self) -> RecorderClock {
        self.clock
    }

    /// A stamp for an outgoing message.
    pub fn hlc_now(&self) -> Hlc {
        self.hlc.issue_stamp(self.clock.wall_ns() / 1_000_000)
    }

    /// Adopts the stamp of a received message. The next record notes the message, so that `merge`
    /// keeps the order even if the clocks disagree and the stamp is refused. `sender` is the name
    /// of the sending process, or empty if it is unknown.
    pub fn hlc_observe_from(&self, stamp: Hlc, sender: &str) -> ReceivedStampOutcome {
        let receipt =
            MessageReceipt { sender: SenderId::from_process_name(sender), sent_hlc: stamp.0 };
        let mut ring = self.ring.lock().unwrap_or_else(PoisonError::into_inner);
        if !ring.try_queue_receipt(receipt) {
            self.append(&mut ring, RECEIPT_ONLY_PAYLOAD);
            let queued = ring.try_queue_receipt(receipt);
            assert!(queued, "appending a record frees one receipt slot");
        }
        drop(ring);
        self.hlc.observe_received_stamp(stamp, self.clock.wall_ns() / 1_000_000)
    }

    pub(crate) fn install_global(self) -> Result<&'static Self> {
        self.hlc.advance_to(FALLBACK_HLC.last_stamp());
        GLOBAL_RECORDER.set(self).map_err(|_| Error::AlreadyStarted)?;
        global_recorder().ok_or(Error::AlreadyStarted)
    }
}

/// `None` until `init` has installed a recorder.
pub fn global_recorder() -> Option<&'static Recorder> {
    GLOBAL_RECORDER.get()
}

/// Writes to the process's recorder. Does nothing if there is none.
pub fn record(kind: &str, fields: &[(&str, Field<'_>)]) {
    if let Some(recorder) = global_recorder() {
        recorder.record(kind, fields);
    }
}

/// Copies this process's recording to a file in `to_dir` whose name carries `reason`.
///
/// # Errors
///
/// Fails if the process has no recorder, or if `Recorder::dump` fails.
pub fn dump(reason: &str, to_dir: &Path) -> Result<PathBuf> {
    global_recorder().ok_or(Error::NoRecorder)?.dump(reason, to_dir)
}

/// A hybrid logical stamp for an outgoing message.
pub fn hlc_now() -> u64 {
    match global_recorder() {
        Some(recorder) => recorder.hlc_now().0,
        None => FALLBACK_HLC.issue_stamp(RecorderClock::system().wall_ns() / 1_000_000).0,
    }
}

/// Advances the hybrid logical clock past the stamp of a received message, unless the stamp is more
/// than a minute ahead. `sender` is the name of the sending process, such as "agent@paris".
pub fn hlc_observe_from(stamp: u64, sender: &str) -> ReceivedStampOutcome {
    match global_recorder() {
        Some(recorder) => recorder.hlc_observe_from(Hlc(stamp), sender),
        None => FALLBACK_HLC
            .observe_received_stamp(Hlc(stamp), RecorderClock::system().wall_ns() / 1_000_000),
    }
}

fn validate_options(process: &str, ring_bytes: usize) -> Result<()> {
    let has_valid_start = process.starts_with(|c: char| c.is_ascii_alphanumeric());
    if !has_valid_start || process.len() > MAX_PROCESS_NAME_BYTES {
        return Err(Error::InvalidSetting {
            name: "process name",
            value: format!("{process:?}"),
            allowed: format!("1 to {MAX_PROCESS_NAME_BYTES} bytes, a letter or digit first"),
        });
    }
    if !(MIN_RECORDER_BYTES..=MAX_RECORDER_BYTES).contains(&ring_bytes) {
        return Err(Error::InvalidSetting {
            name: "recorder size",
            value: format!("{ring_bytes} bytes"),
            allowed: format!("{MIN_RECORDER_BYTES} to {MAX_RECORDER_BYTES} bytes"),
        });
    }
    Ok(())
}

fn acquire_lock_file(path: &Path) -> Result<Flock<File>> {
    let file =
        open_private_file(path, OFlag::empty()).map_err(Error::io_error_mapper("opening", path))?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| match errno {
        nix::errno::Errno::EAGAIN => Error::AlreadyLocked { path: path.to_owned() },
        other => Error::io_error_mapper("locking", path)(other.into()),
    })
}

/// Opens or creates a file for reading and writing, with mode 0600, without following a symbolic
/// link.
pub(crate) fn open_private_file(path: &Path, extra_flags: OFlag) -> std::io::Result<File> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .custom_flags((OFlag::O_NOFOLLOW | extra_flags).bits())
        .open(path)
}

fn random_run_id() -> Result<u64> {
    let source = Path::new("/dev/urandom");
    let mut run = [0; 8];
    File::open(source)
        .and_then(|mut f| f.read_exact(&mut run))
        .map_err(Error::io_error_mapper("reading", source))?;
    Ok(u64::from_le_bytes(run))
}

#[cfg(test)]
mod interleaving_tests;
