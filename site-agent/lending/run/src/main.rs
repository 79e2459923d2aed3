//! The binary of `tierce run`; everything is in the library.

#![warn(clippy::disallowed_methods)]

use std::process::ExitCode;

fn main() -> ExitCode {
    // The end of any of its processes ends the command, so that is the safe state.
    let report_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        report_panic(info);
        std::process::abort()
    }));
    tierce_run::main()
}
