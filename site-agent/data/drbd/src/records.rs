//! The files that the driver shares with the `fence-peer` handler. All calls may block.
//!
//! Only the pending stamp is on a disk. A reboot forgets the rest, so a disk is then neither
//! promoted nor confirmed.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tierce_containment::Registry;
use tierce_drbd_rules::{Authority, PendingStamp, Stamp};
use tierce_driver_api::{Context as _, Result, ensure};
use tierce_sys::clock::boottime;
use tierce_sys::fs::AtomicWrite;
use tierce_ticket::data::Position;

/// Files below `/run`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Record {
    /// A [`Permit`]. It has its own file, so that a demotion removes it without a lock.
    Permit,
    /// The primary's [`StampProgress`].
    Progress,
    Confirmation,
    /// Exists while the ledger may count the peer as synchronous.
    AwaitsPeer,
    FollowsPeer,
    /// An operator creates it to let one seed go ahead without saving the disk.
    Discard,
    ProgressLock,
    StampWriteLock,
}

impl Record {
    fn file_name(self) -> &'static str {
        match self {
            Self::Permit => "permit",
            Self::Progress => "progress",
            Self::Confirmation => "confirmation",
            Self::AwaitsPeer => "awaits-peer",
            Self::FollowsPeer => "follows-peer",
            Self::Discard => "discard",
            Self::ProgressLock => "progress.lock",
            Self::StampWriteLock => "stamp.lock",
        }
    }
}

/// Exists from a promotion until the start of the demotion.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Permit {
    /// With `ticket`, this locates the lease that the agent publishes.
    pub(crate) owner: String,
    pub(crate) ticket: String,
    /// The stamp volume is the last.
    pub(crate) minors: Vec<u32>,
}

impl Permit {
    pub(crate) fn authority(&self) -> Authority {
        match Registry::new(&self.owner).ticket_dir(&self.ticket).read_lease() {
            Some(lease) if boottime() < lease.stop_at => Authority::LeaseHeld,
            _ => Authority::LeaseEnded,
        }
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct StampProgress {
    pub(crate) current: Stamp,
    /// The position of the last stamp whose write has finished.
    pub(crate) written: Position,
}

#[derive(Clone, Debug)]
pub(crate) struct Records {
    runtime_dir: PathBuf,
    pub(crate) durable_dir: PathBuf,
}

impl Records {
    /// Fails unless `resource` is safe as a file name and as an argument.
    pub(crate) fn new(resource: &str) -> Result<Self> {
        ensure!(
            resource.starts_with(|c: char| c.is_ascii_alphanumeric())
                && resource.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
                && resource != "all",
            "params.resource must name one DRBD resource, with letters, digits, _ and -"
        );
        Ok(Self {
            runtime_dir: Path::new("/run/tierce-drbd").join(resource),
            durable_dir: Path::new("/var/lib/tierce-drbd").join(resource),
        })
    }

    pub(crate) fn path(&self, record: Record) -> PathBuf {
        self.runtime_dir.join(record.file_name())
    }

    pub(crate) fn exists(&self, record: Record) -> Result<bool> {
        Ok(self.path(record).try_exists()?)
    }

    pub(crate) fn read<T: DeserializeOwned>(&self, record: Record) -> Result<Option<T>> {
        read_json(&self.path(record))
    }

    pub(crate) fn write(&self, record: Record, value: &impl Serialize) -> Result<()> {
        create_dir(&self.runtime_dir)?;
        Ok(AtomicWrite::volatile().write(&self.path(record), serde_json::to_vec(value)?)?)
    }

    pub(crate) fn set(&self, record: Record, should_exist: bool) -> Result<()> {
        if should_exist { self.write(record, &()) } else { remove_file(&self.path(record)) }
    }

    /// The lock lasts until the file is dropped.
    pub(crate) fn lock(&self, record: Record) -> Result<File> {
        create_dir(&self.runtime_dir)?;
        let file = File::create(self.path(record))?;
        file.lock()?;
        Ok(file)
    }

    pub(crate) fn is_locked(&self, record: Record) -> Result<bool> {
        match File::create(self.path(record))?.try_lock() {
            Err(TryLockError::Error(error)) => Err(error.into()),
            result => Ok(result.is_err()),
        }
    }

    pub(crate) fn read_progress(&self) -> Result<StampProgress> {
        self.read(Record::Progress)?.context("Tierce has not promoted this disk")
    }

    fn pending_path(&self) -> PathBuf {
        self.durable_dir.join("pending-stamp")
    }

    pub(crate) fn read_pending(&self) -> Result<Option<PendingStamp>> {
        read_json(&self.pending_path())
    }

    pub(crate) fn set_pending(&self, pending: Option<PendingStamp>) -> Result<()> {
        let path = self.pending_path();
        let Some(pending) = pending else { return remove_file(&path) };
        self.create_durable_dir()?;
        let written = AtomicWrite::durable().write(&path, serde_json::to_vec(&pending)?);
        written.with_context(|| path.display().to_string())
    }

    pub(crate) fn create_durable_dir(&self) -> Result<()> {
        if !self.durable_dir.exists() {
            create_dir(&self.durable_dir)?;
            self.durable_dir.ancestors().skip(1).take(2).try_for_each(tierce_sys::fs::sync_dir)?;
        }
        Ok(())
    }

    /// Replaces the primary's stamp by `change` of it, and returns the new one. A greater offset is
    /// durable on this machine before anything can observe it (B2).
    pub(crate) fn advance(&self, change: impl FnOnce(Stamp) -> Stamp) -> Result<Stamp> {
        let _lock = self.lock(Record::ProgressLock)?;
        let old = self.read_progress()?;
        let current = change(old.current);
        if current.position != old.current.position {
            self.set_pending(Some(PendingStamp { base: old.written, stamp: current }))?;
        }
        self.write(Record::Progress, &StampProgress { current, ..old })?;
        Ok(current)
    }

    pub(crate) fn confirm_written(&self, written: Position) -> Result<()> {
        let _lock = self.lock(Record::ProgressLock)?;
        let old = self.read_progress()?;
        if old.current.position == written && old.written != written {
            self.set_pending(None)?;
        }
        self.write(Record::Progress, &StampProgress { written, ..old })
    }
}

fn create_dir(path: &Path) -> Result<()> {
    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
    created.with_context(|| path.display().to_string())
}

fn remove_file(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result.with_context(|| path.display().to_string()),
    }
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let context = || path.display().to_string();
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        content => serde_json::from_slice(&content.with_context(context)?).with_context(context),
    }
}
