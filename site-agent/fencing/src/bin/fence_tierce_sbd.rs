//! `fence_tierce_sbd`: a fence agent that sends a poison pill over shared disks, for Tierce and for
//! every other cluster manager that uses the FenceAgentAPI.

use std::process::ExitCode;

fn main() -> ExitCode {
    tierce_fencing::sbd::main()
}
