//! Keeps glibc's allocator from holding memory that the agent no longer uses.

use crate::limits::{HEAP_TRIM_INTERVAL, MAX_MALLOC_ARENAS, MMAP_THRESHOLD_BYTES};

/// Tunes the allocator for this process. With 1,000 tickets, that saves 7 of 33 MB.
///
/// Large blocks always come from the system and return to it. By default, glibc serves ever larger
/// blocks from its heap once one was freed. The text of a file with a thousand tickets is such a
/// block. The history's nearly empty tables would then reuse that space and be zeroed there. Also,
/// one thread does nearly all the work, so the dozen others do not need a heap each.
#[cfg(target_env = "gnu")]
pub(crate) fn configure() {
    for (parameter, value) in
        [(libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES), (libc::M_ARENA_MAX, MAX_MALLOC_ARENAS)]
    {
        // SAFETY: mallopt only sets a number of the allocator; no thread has been started yet.
        let status = unsafe { libc::mallopt(parameter, value) };
        debug_assert_eq!(status, 1, "mallopt rejected a parameter");
    }
}

#[cfg(not(target_env = "gnu"))]
pub(crate) fn configure() {}

/// Returns free pages to the system, for as long as the agent runs. Reading a large file or
/// granting many tickets leaves holes in the heap, and glibc itself frees only its end.
pub(crate) async fn trim_periodically() {
    loop {
        tokio::time::sleep(HEAP_TRIM_INTERVAL).await;
        #[cfg(target_env = "gnu")]
        // SAFETY: malloc_trim touches only free blocks, under the allocator's own locks.
        unsafe {
            libc::malloc_trim(0);
        }
    }
}
