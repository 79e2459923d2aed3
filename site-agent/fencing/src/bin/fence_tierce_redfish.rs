//! `fence_tierce_redfish`: a fence agent for BMCs that speak Redfish, for Tierce and for every
//! other cluster manager that uses the FenceAgentAPI.

use std::process::ExitCode;

fn main() -> ExitCode {
    tierce_fencing::redfish::agent::main()
}
