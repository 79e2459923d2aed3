//! The helper programs of a rig machine, selected by `argv[0]`: its init process and the witness.
//!
//! Any binary can provide both by calling `dispatch_multicall` before it parses its command line.
//! The lab does so, and therefore needs no second executable.

mod init;
pub(crate) mod responder;
mod witness;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

pub(crate) const INIT_PROGRAM_NAME: &str = "tierce-rig-tool";
pub(crate) const WITNESS_PROGRAM_NAME: &str = "witness";

/// Runs the helper program that `args[0]` names. Returns `None` if it names no helper, in which
/// case the calling binary continues with its normal work.
pub fn dispatch_multicall(args: &[OsString]) -> Option<ExitCode> {
    let program = Path::new(args.first()?).file_name()?.to_str()?;
    let action = args.get(1).and_then(|a| a.to_str()).unwrap_or_default();
    match program {
        INIT_PROGRAM_NAME if action == "init" => Some(init::run_init_process()),
        WITNESS_PROGRAM_NAME => Some(witness::run_ocf_action(action)),
        _ => None,
    }
}
