//! The binary of `tierce-guard`; everything is in the library.

#![warn(clippy::disallowed_methods)]

use std::process::ExitCode;

fn main() -> ExitCode {
    // Abort on any panic. This repeats `tierce_trace::abort_on_panic`, because the guard does not
    // depend on that crate.
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        default_hook(info);
        std::process::abort();
    }));
    tierce_guard::main_with_args(std::env::args_os().skip(1))
}
