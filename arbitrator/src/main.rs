//! The binary of `tierce-arbitrator`; everything is in the library.

#![warn(clippy::disallowed_methods)]

use std::process::ExitCode;

use tierce_link::memory::MeteredAllocator;

#[global_allocator]
static ALLOCATOR: MeteredAllocator = MeteredAllocator;

fn main() -> ExitCode {
    tierce_trace::abort_on_panic();
    tierce_arbitrator::run_command_line(std::env::args_os())
}
