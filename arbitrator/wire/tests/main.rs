//! The format between members: its golden bytes, and hostile input.

mod common;
mod fuzz;
mod wire;

use tierce_tests::memory::CountingAllocator;

/// Lets the tests measure the decoder's peak memory.
#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;
