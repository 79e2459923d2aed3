//! Size limits and constants of the on-disk format.

/// Version of everything on disk, including the callers' records. Any other version is refused.
pub const FORMAT_VERSION: u32 = 3;

/// The smallest sector size in use. Disks are assumed to write this unit atomically.
pub const SECTOR_BYTES: usize = 512;

/// Bytes of a sector that carry data; the rest is its tag (8) and its checksum (4).
pub const SECTOR_DATA_BYTES: usize = SECTOR_BYTES - 12;

/// The kernel's page size and the physical sector size of current disks. Batches never share a
/// block.
pub const BLOCK_BYTES: u64 = 4096;

/// Segments are sized in multiples of this, so that any other size is a truncation.
pub const SEGMENT_ALIGN_BYTES: u64 = 64 * 1024;

/// The most space that a growing segment preallocates beyond the current batch, before alignment.
/// This bounds both the time spent writing zeros and the unused space.
pub const SEGMENT_GROWTH_MAX_BYTES: u64 = 1024 * 1024;

/// The free space needed to open a store: one segment growth step, and as much again for other
/// files. If a checkpoint needs more, its write fails and stops the member, which is safe.
pub const MIN_FREE_BYTES: u64 = 2 * SEGMENT_GROWTH_MAX_BYTES;

/// An append beyond this size is refused until a checkpoint starts a new segment. This keeps
/// recovery, which reads the live segment, to about a second.
pub const SEGMENT_MAX_BYTES: u64 = 256 * 1024 * 1024;

/// About eight times the size of a snapshot of 10,000 tickets (2 MiB).
pub const RECORD_MAX_BYTES: usize = 16 * 1024 * 1024;

/// Includes record headers. Bounds the buffers for writing and recovery.
pub const BATCH_MAX_BYTES: usize = 64 * 1024 * 1024;

/// Default bound on all segments together, the live one included.
pub const DEFAULT_RETENTION_BYTES: u64 = 64 * 1024 * 1024;

/// Default bound on the number of segments, the live one included.
pub const DEFAULT_RETENTION_SEGMENTS: usize = 16;

/// Limits the tenant name and the member name, because both must fit into the one sector of a
/// control file.
pub const OWNER_NAME_MAX_BYTES: usize = 200;

/// The most commands that the writer thread takes from its queue for one group commit.
pub const GROUP_COMMIT_MAX_COMMANDS: usize = 1024;

/// Caps a group commit. Beyond this size, the added latency outweighs the saved syncs.
pub const GROUP_COMMIT_MAX_BYTES: usize = 4 * 1024 * 1024;
