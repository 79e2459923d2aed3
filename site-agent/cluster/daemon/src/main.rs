//! The binary of `tierce-site-node`. Everything is in the library, which the demo links too.

#![warn(clippy::disallowed_methods)]

use std::process::ExitCode;

/// glibc's allocator would block all threads during a fork (decision 0092).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    tierce_trace::abort_on_panic();
    tierce_cluster::run_command_line(tierce_trace::RecorderLocation::DefaultDir)
}
