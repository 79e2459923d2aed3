//! Integration tests of the speaker: real routers, missing privileges and hostile neighbours.
#![allow(clippy::unwrap_used)] // all of it is test code

mod hostile;
mod lab;
mod permission;
mod routers;

use tierce_tests::memory::CountingAllocator;

/// Lets tests measure peak heap usage.
#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;
