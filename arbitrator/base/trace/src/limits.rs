//! Every bound of this crate, in one place.

use std::time::Duration;

/// Holds about 30,000 typical events, which is minutes of a busy agent.
pub const DEFAULT_RECORDER_BYTES: usize = 4 << 20;
/// Smallest ring: sixteen of the largest records, so that a single one never evicts everything.
pub const MIN_RECORDER_BYTES: usize = 64 << 10;
/// Largest ring that is written or read: tmpfs is memory, and a reader holds it all at once.
pub const MAX_RECORDER_BYTES: usize = 256 << 20;
/// Includes the header. Longer values are truncated, and the record is flagged.
pub const MAX_RECORD_BYTES: usize = 4096;
pub const MAX_KIND_BYTES: usize = 32;
/// Longest field name, in bytes.
pub const MAX_KEY_BYTES: usize = 64;
/// The limit on a single text or byte value, so that one long value leaves room for the record's
/// other fields.
pub const MAX_VALUE_BYTES: usize = 2048;
pub const MAX_PROCESS_NAME_BYTES: usize = 64;
/// The limit on the encoded fields of one span. Fields beyond it are omitted from the span's
/// events.
pub const MAX_SPAN_BYTES: usize = 1024;
/// The number of dumps that are kept for each process and directory. Writing one more deletes an
/// old one.
pub const MAX_DUMPS: usize = 16;
/// Dumps that may follow one another without pause.
pub const DUMP_BURST: u32 = 4;
/// Time after which one more dump is allowed, once the burst is used up.
pub const DUMP_REFILL_INTERVAL: Duration = Duration::from_secs(10);
/// Limits the unpacked size, because a reader holds the whole archive in memory.
pub const MAX_ARCHIVE_BYTES: usize = 512 << 20;
pub const MAX_ARCHIVE_FILES: usize = 4096;
/// How far a received stamp may be ahead of the local wall clock and still be adopted. Synchronized
/// clocks agree much better, and one wrong stamp must not drag all others with it.
pub const HLC_MAX_LEAD: Duration = Duration::from_mins(1);
/// A received message is noted in the next record. The notes of this many senders can wait for that
/// record. One more sender makes the recorder write an extra record.
pub const MAX_PENDING_RECEIPTS: usize = 16;
/// Records within this time share one reading of the wall clock.
pub const WALL_CLOCK_CACHE_TTL: Duration = Duration::from_micros(500);
/// How often the panic hook tries to get the ring's lock. It must give up at some point, because
/// the panicking thread may hold that lock itself.
pub const URGENT_LOCK_ATTEMPTS: u32 = 10_000;
/// The most bytes that are queued while the log's output is blocked, about 20,000 lines. Further
/// lines are dropped.
pub const LOG_QUEUE_BYTES: usize = 4 << 20;
/// Keeps a blocked log from delaying the end of the process.
pub const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
