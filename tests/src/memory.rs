//! A counting allocator that measures the peak heap usage of a call.
//!
//! Tests use it to check that a few untrusted bytes cannot make a decoder allocate much memory.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    // These have no destructor and no lazy initialisation, because either could allocate, and the
    // allocator itself accesses them.
    static ALLOCATED: Cell<isize> = const { Cell::new(0) };
    static PEAK: Cell<isize> = const { Cell::new(0) };
}

/// Counts allocated bytes per thread. Install it with `#[global_allocator]`.
pub struct CountingAllocator;

fn track_allocation(delta: isize) {
    // The thread-locals may be unavailable while a thread exits, when its peak no longer matters.
    let _ = ALLOCATED.try_with(|allocated| {
        allocated.set(allocated.get() + delta);
        let _ = PEAK.try_with(|peak| peak.set(peak.get().max(allocated.get())));
    });
}

// SAFETY: every call is forwarded unchanged to `System`, and the counters do not allocate.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        track_allocation(layout.size().cast_signed());
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        track_allocation(-layout.size().cast_signed());
        // SAFETY: the caller upholds the contract of `GlobalAlloc::dealloc`.
        unsafe { System.dealloc(ptr, layout) }
    }

    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        track_allocation(size.cast_signed() - layout.size().cast_signed());
        // SAFETY: the caller upholds the contract of `GlobalAlloc::realloc`.
        unsafe { System.realloc(ptr, layout, size) }
    }
}

/// Returns the call's result, and the most heap bytes that this thread held during the call beyond
/// those it held before. That peak is 0 unless `CountingAllocator` is the global allocator.
pub fn measure_peak_heap<T>(call: impl FnOnce() -> T) -> (T, usize) {
    let before = ALLOCATED.get();
    PEAK.set(before);
    let result = call();
    (result, (PEAK.get() - before).max(0).cast_unsigned())
}
