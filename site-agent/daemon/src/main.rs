//! The `tierce-agent` binary. When invoked under the name of the `ocf:tierce:primary` resource
//! agent, it acts as that agent instead.

#![warn(clippy::disallowed_methods)]

use std::path::Path;
use std::process::ExitCode;

use clap::Parser as _;
use mimalloc::sys::{mi_option_arena_max_object_size, mi_option_set};
use tierce_agent::primary;

/// Larger blocks come directly from the kernel.
const MAX_ARENA_OBJECT_KIB: std::ffi::c_long = 1024;

/// glibc's allocator would block all threads during a fork (decision 0092).
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    tierce_trace::abort_on_panic();
    // The history's large tables are nearly empty. Zeroing them in an arena would cost 15 MB.
    // SAFETY: the call takes only numbers, and no other thread exists yet.
    unsafe { mi_option_set(mi_option_arena_max_object_size, MAX_ARENA_OBJECT_KIB) };
    let mut args = std::env::args_os();
    if args.next().is_some_and(|program| Path::new(&program).ends_with(primary::PRIMARY_AGENT_TYPE))
    {
        return primary::run(&args.next().unwrap_or_default().to_string_lossy());
    }
    tierce_agent::run(tierce_agent::Cli::parse().args)
}
