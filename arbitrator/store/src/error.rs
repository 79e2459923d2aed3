//! Store errors, each with its effect on the voter and the operator's next step.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crate::ids::Owner;
use crate::limits::{FORMAT_VERSION, MIN_FREE_BYTES};

/// The type is `Clone`, because one failed write can fail several batches that were committed
/// together.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StoreError {
    #[error("{dir} holds no store", dir = .dir.display())]
    NotFound { dir: PathBuf },
    #[error("{dir} is not empty, so no store is created in it", dir = .dir.display())]
    DirNotEmpty { dir: PathBuf },
    #[error("the store belongs to {found}, not to {expected}")]
    WrongOwner { expected: Owner, found: Owner },
    #[error("the store has format {found}, and this release reads only format {FORMAT_VERSION}")]
    UnknownFormat { found: u32 },
    /// The store has damage that no crash of a healthy disk can cause.
    #[error("{file} is damaged at byte {offset}: {reason}", file = .file.display())]
    Damaged { file: PathBuf, offset: u64, reason: String },
    #[error(
        "the store is in use{}",
        .pid.map_or(String::new(), |pid| format!(" by process {pid}"))
    )]
    Locked {
        /// The process that holds the lock, as recorded in the store's `pulse` file. `None` if that
        /// file has no valid block.
        pid: Option<u32>,
    },
    /// A write failed with `ENOSPC`, `EDQUOT` or `EFBIG`.
    #[error("no space left while {operation} {file}", file = .file.display())]
    Full { operation: &'static str, file: PathBuf },
    /// `check_free_space` found too little space to open or grow the store.
    #[error("no space left in {dir}: {} KiB are free, and {} KiB are needed",
            .free_bytes >> 10, MIN_FREE_BYTES >> 10, dir = .dir.display())]
    InsufficientSpace { dir: PathBuf, free_bytes: u64 },
    #[error("{operation} {file} failed: {source}", file = .file.display())]
    Io { operation: &'static str, file: PathBuf, source: Arc<io::Error> },
    /// After a failed write or sync the kernel may have dropped data, so nothing is retried.
    #[error("the store stopped after an earlier failure: {cause}")]
    Poisoned { cause: Arc<str> },
    /// Nothing was written, and the store remains usable.
    #[error("{subject} of {size} bytes exceeds the limit of {limit}")]
    TooLarge { subject: &'static str, size: u64, limit: u64 },
    #[error("invalid tenant or member name: {reason}")]
    InvalidName { reason: &'static str },
}

impl StoreError {
    pub fn effect(&self) -> &'static str {
        match self {
            StoreError::NotFound { .. } => "this member cannot vote without a store",
            StoreError::DirNotEmpty { .. } => "nothing was created and nothing was changed",
            StoreError::WrongOwner { .. } => "this voter does not start with another voter's state",
            StoreError::UnknownFormat { .. } => {
                "nothing was changed; this release does not run on it"
            }
            StoreError::Damaged { .. } => {
                "acknowledged decisions may be lost: this store can no longer vote (R5a)"
            }
            StoreError::Locked { .. } => "nothing was changed; the other process keeps the store",
            StoreError::Full { .. } | StoreError::Io { .. } | StoreError::Poisoned { .. } => {
                "unacknowledged writes may be lost; the voter must stop (R6)"
            }
            StoreError::InsufficientSpace { .. } => {
                "nothing was changed; the voter does not start, and acknowledged data is safe"
            }
            StoreError::TooLarge { .. } | StoreError::InvalidName { .. } => {
                "nothing was written; the store remains usable"
            }
        }
    }

    pub fn next_step(&self) -> &'static str {
        match self {
            StoreError::NotFound { .. } => "create the store, or have the member re-admitted",
            StoreError::DirNotEmpty { .. } => {
                "choose another directory, or inspect the contents of this one"
            }
            StoreError::WrongOwner { .. } => "check tenant, member name and data directory",
            StoreError::UnknownFormat { .. } => "run the release that wrote it",
            StoreError::Damaged { .. } => {
                "keep the directory for analysis, check the disk, re-admit the member"
            }
            StoreError::Locked { .. } => "stop the other process, or leave it running",
            StoreError::Full { .. } | StoreError::InsufficientSpace { .. } => {
                "free space: the voter restarts automatically, and acknowledged data is safe"
            }
            StoreError::Io { .. } | StoreError::Poisoned { .. } => {
                "read the kernel log for this disk, then start again"
            }
            StoreError::TooLarge { .. } => "reduce the size, or write a checkpoint first",
            StoreError::InvalidName { .. } => "choose a shorter name without control characters",
        }
    }

    /// Returns `true` if the voter must stop (R6), because it could otherwise answer from state
    /// that is not on disk.
    pub fn is_fatal(&self) -> bool {
        !matches!(self, StoreError::TooLarge { .. } | StoreError::InvalidName { .. })
    }
}
