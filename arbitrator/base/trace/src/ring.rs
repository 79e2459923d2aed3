//! The ring buffer: a mapped file, and the position of the next record.
//!
//! The whole file is allocated before it is mapped, and all its pages are touched. So a full tmpfs
//! causes an error at the start, and not a SIGBUS in the middle of a failover.
//!
//! Invariants:
//! - The next record begins at the start of a slot.
//! - A record never wraps around the end of the ring.
//! - Unused slots at the end hold no record that a reader could mistake for a recent one.

use std::ffi::c_void;
use std::fs::File;
use std::num::NonZeroUsize;
use std::ptr::NonNull;

use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::mman::{MapFlags, ProtFlags, mmap, munmap};

use crate::clock::RecorderClock;
use crate::layout::{
    self, FileHeader, HEADER_COPY_OFFSETS, HEADER_PAGE_BYTES, MessageReceipt, RecordHeader,
    SLOT_BYTES, SenderId,
};
use crate::limits::{MAX_PENDING_RECEIPTS, WALL_CLOCK_CACHE_TTL};
use crate::sync::yield_point;

const WALL_CLOCK_CACHE_TTL_NS: u64 = WALL_CLOCK_CACHE_TTL.as_nanos() as u64;

struct FileMapping {
    start: NonNull<c_void>,
    length: NonZeroUsize,
}

// SAFETY: the mapping is plain memory owned by this value alone; no thread-bound state.
unsafe impl Send for FileMapping {}

impl FileMapping {
    fn new(file: &File, length: NonZeroUsize) -> nix::Result<Self> {
        let start = {
            // SAFETY: a fresh mapping chosen by the kernel, so it aliases no memory of ours. The
            // file was allocated to `length`, so every page of it exists.
            unsafe {
                mmap(
                    None,
                    length,
                    ProtFlags::PROT_READ | ProtFlags::PROT_WRITE,
                    MapFlags::MAP_SHARED | MapFlags::MAP_POPULATE,
                    file,
                    0,
                )?
            }
        };
        Ok(Self { start, length })
    }

    fn as_mut_slice(&mut self) -> &mut [u8] {
        // SAFETY: `start` maps `length` readable and writable bytes for as long as self lives;
        // `&mut self` makes this the only reference in this process. Other processes only read
        // the file: it is created new, with mode 0600, under an exclusive lock.
        unsafe { std::slice::from_raw_parts_mut(self.start.cast().as_ptr(), self.length.get()) }
    }
}

impl Drop for FileMapping {
    fn drop(&mut self) {
        // SAFETY: unmaps exactly what `new` mapped; no reference outlives self.
        let _ = unsafe { munmap(self.start, self.length.get()) };
    }
}

pub(crate) struct RingWriter {
    mapping: FileMapping,
    checksum_seed: u32,
    /// How often the ring has wrapped around.
    lap: u64,
    write_offset: usize,
    next_sequence: u64,
    pending_receipts: PendingReceipts,
    wall_clock_cache: WallClockCache,
}

impl RingWriter {
    /// `file` must be empty. It is allocated in full, so that later writes cannot raise SIGBUS.
    pub(crate) fn create(file: &File, header: &FileHeader) -> std::io::Result<Self> {
        let capacity = header.ring_size_bytes as usize;
        assert!(
            capacity.is_multiple_of(SLOT_BYTES) && capacity > 0,
            "the recorder rounds the size"
        );
        let length = HEADER_PAGE_BYTES + capacity;
        fallocate(file, FallocateFlags::empty(), 0, length.cast_signed() as i64)?;
        let length = NonZeroUsize::new(length).ok_or(std::io::ErrorKind::InvalidInput)?;
        let mut mapping = FileMapping::new(file, length)?;
        let encoded = header.encode();
        for header_offset in HEADER_COPY_OFFSETS {
            mapping.as_mut_slice()[header_offset..header_offset + encoded.len()]
                .copy_from_slice(&encoded);
        }
        Ok(Self {
            mapping,
            checksum_seed: header.checksum_seed(),
            lap: 0,
            write_offset: 0,
            next_sequence: 0,
            pending_receipts: PendingReceipts::default(),
            wall_clock_cache: WallClockCache::default(),
        })
    }

    pub(crate) fn next_sequence(&self) -> u64 {
        self.next_sequence
    }

    /// Queues the timestamp of a received message, so that the next record is ordered after that
    /// message. Returns false if the table is full and a record must be written first.
    pub(crate) fn try_queue_receipt(&mut self, received: MessageReceipt) -> bool {
        self.pending_receipts.try_insert(received)
    }

    /// If true, the caller must write extra records first, because a record can carry only one
    /// receipt.
    pub(crate) fn has_multiple_pending_receipts(&self) -> bool {
        self.pending_receipts.len > 1
    }

    pub(crate) fn wall_ns_at(&mut self, boot_ns: u64, clock: RecorderClock) -> u64 {
        self.wall_clock_cache.wall_ns_at(boot_ns, clock)
    }

    /// Overwrites the oldest records once the ring is full.
    pub(crate) fn append(&mut self, times: RecordTimestamps, payload: RecordPayload<'_>) {
        let size = layout::padded_record_len(payload.bytes.len());
        let ring = &mut self.mapping.as_mut_slice()[HEADER_PAGE_BYTES..];
        if self.write_offset + size > ring.len() {
            for slot in ring[self.write_offset..].chunks_mut(SLOT_BYTES) {
                layout::clear_slot(slot);
                yield_point();
            }
            self.lap += 1;
            self.write_offset = 0;
        }
        let record_header = RecordHeader {
            sequence: self.next_sequence,
            boot_ns: times.boot_ns,
            wall_ns: times.wall_ns,
            hlc: times.hlc,
            receipt: self.pending_receipts.pop(),
            truncated: payload.is_truncated,
        };
        layout::write_record(
            &mut ring[self.write_offset..],
            self.checksum_seed,
            &record_header,
            payload.bytes,
        );
        self.write_offset += size;
        self.next_sequence += 1;
        assert!(self.write_offset.is_multiple_of(SLOT_BYTES) && self.write_offset <= ring.len());
    }

    pub(crate) fn position(&self) -> RingPosition {
        RingPosition { lap: self.lap, offset: self.write_offset }
    }

    /// Brings `copy` up to date. It is the whole file, read at any time after `start`.
    pub(crate) fn copy_changes_since(&mut self, start: RingPosition, copy: &mut Vec<u8>) {
        let file = self.mapping.as_mut_slice();
        let (from, to) = (HEADER_PAGE_BYTES + start.offset, HEADER_PAGE_BYTES + self.write_offset);
        let changed = match self.lap - start.lap {
            0 => [from..to, 0..0],
            1 => [from..file.len(), 0..to],
            _ => [0..file.len(), 0..0],
        };
        copy.resize(file.len(), 0);
        for range in changed {
            copy[range.clone()].copy_from_slice(&file[range]);
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct RingPosition {
    lap: u64,
    offset: usize,
}

#[derive(Clone, Copy)]
pub(crate) struct RecordTimestamps {
    pub(crate) boot_ns: u64,
    pub(crate) wall_ns: u64,
    pub(crate) hlc: u64,
}

/// The last reading of the wall clock. Within a burst of records, it is extrapolated from the time
/// since boot, which saves a quarter of a record's cost. A jump of the wall clock shows after at
/// most `WALL_CLOCK_CACHE_TTL`.
#[derive(Default)]
struct WallClockCache {
    boot_ns: u64,
    wall_ns: u64,
}

impl WallClockCache {
    fn wall_ns_at(&mut self, boot_ns: u64, clock: RecorderClock) -> u64 {
        let elapsed_ns = boot_ns.wrapping_sub(self.boot_ns);
        if elapsed_ns < WALL_CLOCK_CACHE_TTL_NS {
            return self.wall_ns + elapsed_ns;
        }
        *self = Self { boot_ns, wall_ns: clock.wall_ns() };
        self.wall_ns
    }
}

/// Messages received since the last record, the latest of each sender.
struct PendingReceipts {
    entries: [MessageReceipt; MAX_PENDING_RECEIPTS],
    len: usize,
}

impl Default for PendingReceipts {
    fn default() -> Self {
        Self {
            entries: [MessageReceipt { sender: SenderId::UNKNOWN, sent_hlc: 0 };
                MAX_PENDING_RECEIPTS],
            len: 0,
        }
    }
}

impl PendingReceipts {
    fn try_insert(&mut self, received: MessageReceipt) -> bool {
        let existing = self.entries[..self.len].iter_mut().find(|h| h.sender == received.sender);
        if let Some(existing) = existing {
            existing.sent_hlc = existing.sent_hlc.max(received.sent_hlc);
            return true;
        }
        let Some(free) = self.entries.get_mut(self.len) else { return false };
        *free = received;
        self.len += 1;
        true
    }

    fn pop(&mut self) -> Option<MessageReceipt> {
        self.len = self.len.checked_sub(1)?;
        Some(self.entries[self.len])
    }
}

#[derive(Clone, Copy)]
pub(crate) struct RecordPayload<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) is_truncated: bool,
}
