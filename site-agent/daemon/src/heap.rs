//! Keeps glibc's allocator from holding memory that the agent no longer uses.

use crate::limits::{HEAP_TRIM_INTERVAL, MAX_MALLOC_ARENAS, MMAP_THRESHOLD_BYTES};

const HEAP_GROWTH_PAGES: u64 = 256;
const TRIMS_AFTER_GROWTH: u32 = 3;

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
///
/// A trim waits for the lock of each arena, which a preempted thread may hold. So the agent trims
/// only for a while after its memory has grown.
pub(crate) async fn trim_after_growth() {
    let (mut trimmed_pages, mut remaining_trims) = (0, 0u32);
    loop {
        tokio::time::sleep(HEAP_TRIM_INTERVAL).await;
        if anonymous_pages().is_some_and(|pages| pages > trimmed_pages + HEAP_GROWTH_PAGES) {
            remaining_trims = TRIMS_AFTER_GROWTH;
        }
        if remaining_trims > 0 {
            #[cfg(target_env = "gnu")]
            // SAFETY: malloc_trim touches only free blocks, under the allocator's own locks.
            unsafe {
                libc::malloc_trim(0);
            }
            (trimmed_pages, remaining_trims) =
                (anonymous_pages().unwrap_or(0), remaining_trims - 1);
        }
    }
}

/// The second and third field of `statm` count the resident pages, and those that files back.
fn anonymous_pages() -> Option<u64> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    let mut counts = statm.split(' ').skip(1).map(|count| count.parse::<u64>().ok());
    counts.next()??.checked_sub(counts.next()??)
}
