//! What a program is on a machine of the rig: its first process, or the witness.
//!
//! The rig's own tool is both. Another program (the operator's command) can be both as well, so
//! that its lab needs no second file: it asks [`act_as`] before it reads its command line.

pub(crate) mod answer;
mod init;
mod witness;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

/// The name under which a program is the first process of a machine.
pub(crate) const FIRST: &str = "tierce-rig-tool";
/// The name under which it is the witness.
pub(crate) const WITNESS: &str = "witness";

/// Acts as a part of the rig if the program was started under the name of one.
pub fn act_as(args: &[OsString]) -> Option<ExitCode> {
    let program = Path::new(args.first()?).file_name()?.to_str()?;
    let action = args.get(1).and_then(|a| a.to_str()).unwrap_or_default();
    match program {
        FIRST if action == "init" => Some(init::run()),
        WITNESS => Some(witness::run(action)),
        _ => None,
    }
}
