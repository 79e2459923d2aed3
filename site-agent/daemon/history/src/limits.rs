//! Size and retry limits of the history index.

/// Damaged indexes are kept for inspection. The oldest beyond this number are deleted.
pub const MAX_QUARANTINED_INDEXES: usize = 3;

/// An index is quarantined after this many consecutive crashes while opening it.
pub const MAX_OPEN_ATTEMPTS: u32 = 2;

/// sled's page cache can be small, because only operators query the history.
pub const CACHE_BYTES: u64 = 256 * 1024;

/// sled would store larger values in separate files, which `HistoryIndex::sync` does not sync.
pub const MAX_ROW_BYTES: usize = 64 * 1024;

pub const MAX_ROWS_PER_QUERY: usize = 10_000;

/// The index keeps this many rows, unless they exceed `MAX_TOTAL_ROW_BYTES`.
pub const MAX_ROWS: usize = 100_000;

pub const MAX_TOTAL_ROW_BYTES: usize = 32 * 1024 * 1024;
