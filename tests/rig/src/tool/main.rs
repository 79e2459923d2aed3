//! The rig's helper binary. It is a machine's init process (`tierce-rig-tool init`), or an OCF
//! resource agent when it is invoked as `witness`.

use std::process::ExitCode;

fn main() -> ExitCode {
    let args: Vec<_> = std::env::args_os().collect();
    tierce_rig::dispatch_multicall(&args).unwrap_or_else(|| {
        eprintln!("this helper is only meant to be started by the test rig; see tests/rig");
        ExitCode::from(64)
    })
}
