//! Integration tests: comparisons with Pacemaker's tools, large documents and fuzzing.

mod fuzz;
mod large;
mod oracle;

use tierce_tests::memory::CountingAllocator;

/// Lets tests measure the parser's peak heap use.
#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;
