//! Keeps glibc's allocator from holding memory that the agent no longer uses.

use crate::limits::{HEAP_TRIM_INTERVAL, MAX_MALLOC_ARENAS, MMAP_THRESHOLD_BYTES};

/// Tunes glibc's allocator for this process. With 1,000 tickets, that saves 7 of 33 MB.
///
/// A fixed mmap threshold makes large blocks always come from the kernel and return to it. By
/// default, glibc raises the threshold when a large block, such as the text of a big configuration,
/// is freed. The history's large but nearly empty tables would then be placed on the heap, where
/// zeroing them makes all their pages resident.
///
/// The number of arenas is limited too, but not so far that the lease's threads share their locks
/// with threads that busy processes can preempt.
#[cfg(target_env = "gnu")]
pub(crate) fn tune_allocator() {
    for (parameter, value) in
        [(libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES), (libc::M_ARENA_MAX, MAX_MALLOC_ARENAS)]
    {
        // SAFETY: mallopt only changes an allocator parameter, and no other thread exists yet.
        let status = unsafe { libc::mallopt(parameter, value) };
        debug_assert_eq!(status, 1, "mallopt rejected a parameter");
    }
}

#[cfg(not(target_env = "gnu"))]
pub(crate) fn tune_allocator() {}

/// Returns free pages to the system, for as long as the agent runs. Reading a large configuration
/// or granting many tickets leaves holes in the heap, and glibc on its own releases only the top of
/// the heap.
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
