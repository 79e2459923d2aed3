//! The limits on the size of recordings, dumps, archives and the log queue, and on waiting for
//! them.

use std::time::Duration;

/// Holds about 30,000 typical events, which is minutes of a busy agent.
pub const DEFAULT_RECORDER_BYTES: usize = 4 << 20;
/// The smallest ring buffer holds sixteen records of the maximum size, so that one record never
/// overwrites all others.
pub const MIN_RECORDER_BYTES: usize = 64 << 10;
/// The size of the ring buffer is limited, because it occupies memory on tmpfs, and a reader loads
/// all of it at once.
pub const MAX_RECORDER_BYTES: usize = 256 << 20;
/// This limit includes the record's header. A record that would exceed it has its fields shortened
/// or dropped, and is marked as truncated.
pub const MAX_RECORD_BYTES: usize = 4096;
pub const MAX_RECORD_KIND_BYTES: usize = 32;
/// A longer key is truncated.
pub const MAX_FIELD_KEY_BYTES: usize = 64;
/// The limit on a single text or byte value, so that one long value leaves room for the record's
/// other fields.
pub const MAX_FIELD_VALUE_BYTES: usize = 2048;
pub const MAX_PROCESS_NAME_BYTES: usize = 64;
/// The limit on the encoded fields of one span. Fields beyond it are omitted from the span's
/// events.
pub const MAX_SPAN_FIELDS_BYTES: usize = 1024;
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
/// clocks differ by far less. The limit keeps one wrong clock from dragging the stamps of all
/// members into the future.
pub const HLC_MAX_LEAD: Duration = Duration::from_mins(1);
/// The recorder notes each received message in the next record that it writes. Until then, it
/// remembers the latest message of at most this many senders. A message from a further sender makes
/// it write an extra record at once.
pub const MAX_PENDING_RECEIPTS: usize = 16;
/// Records within this time share one reading of the wall clock.
pub const WALL_CLOCK_CACHE_TTL: Duration = Duration::from_micros(500);
/// How often the panic hook tries to get the ring's lock. It must give up at some point, because
/// the panicking thread may hold that lock itself.
pub const URGENT_LOCK_ATTEMPTS: u32 = 10_000;
/// The most bytes that are queued while the log's output is blocked, about 20,000 lines. Further
/// lines are dropped.
pub const LOG_QUEUE_BYTES: usize = 4 << 20;
/// The longest wait for queued log lines to be written. Without a limit, a blocked log would keep
/// the process from exiting.
pub const LOG_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
