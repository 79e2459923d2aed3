//! Errors of the history index, and the kinds of damage that make it replace its database.

use std::io;
use std::path::PathBuf;

/// A failure of the history index. It never affects the member's journal, which is stored
/// separately.
#[derive(Debug, thiserror::Error)]
pub enum IndexError {
    #[error("the index in {dir} is in use by another process", dir = .dir.display())]
    Locked { dir: PathBuf },
    /// Damage found during use is recorded, and the next open quarantines the database.
    #[error("the index in {dir} is damaged ({damage}); open it again and rebuild it",
            dir = .dir.display())]
    Damaged { dir: PathBuf, damage: DatabaseDamage },
    #[error(
        "the index in {dir} has the unknown format {found}; nothing was changed; run the release \
         that wrote it, or move that directory away",
        dir = .dir.display()
    )]
    UnknownFormat {
        dir: PathBuf,
        /// The version in the name of the marker file.
        found: String,
    },
    #[error("the index in {dir} failed while {operation}: {source}", dir = .dir.display())]
    Io { operation: &'static str, dir: PathBuf, source: io::Error },
    /// The size is checked before the write, so the index is unchanged.
    #[error("a row of {0} bytes exceeds the limit of {max}", max = crate::limits::MAX_ROW_BYTES)]
    RowTooLarge(usize),
}

#[derive(Debug, thiserror::Error)]
pub enum DatabaseDamage {
    #[error("an earlier run found damage or crashed while opening it")]
    PreviousRunFailed,
    #[error("its files have changed since it was closed")]
    ChecksumMismatch,
    #[error("it is empty although it has been used")]
    UnexpectedlyEmpty,
    #[error("sled panicked while opening it")]
    Panicked,
    #[error(transparent)]
    Sled(#[from] sled::Error),
}
