//! The binary of `tierce`; everything is in the library.

#![warn(clippy::disallowed_methods)]

use std::process::ExitCode;

fn main() -> ExitCode {
    tierce_trace::abort_on_panic();
    tierce::run(std::env::args_os())
}
