//! Background processes that an action starts: copies of this program, each in its own session.

use std::process::Stdio;

use nix::unistd::setsid;
use tokio::process::{Child, Command};

use crate::call::{ActionError, AgentCall, Result};

/// Starts another action of this agent as a background process with the same environment. It holds
/// none of the manager's pipes, so nobody waits for it to end.
#[expect(clippy::disallowed_methods, reason = "the process outlives this action")]
pub(crate) fn spawn_background_action(call: &AgentCall, action: &str) -> Result<Child> {
    let failed =
        |error| ActionError::generic(format!("cannot start the background process: {error}"));
    let mut command = Command::new(std::env::current_exe().map_err(failed)?);
    command.args([call.metadata.name, action]).current_dir("/");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    command.spawn().map_err(failed)
}

/// Starts a new session, so that signals to the parent's session do not reach this process.
pub(crate) fn detach_from_parent_session() {
    // Ignore the error: `setsid` fails only for a process group leader, which this process is only
    // if it was started by hand from a shell.
    let _ = setsid();
}

/// Checks the effective set. Assumes that the capability is present if `/proc` cannot be read.
pub(crate) fn has_capability(capability: u32) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let bits = effective.and_then(|bits| u64::from_str_radix(bits.trim(), 16).ok());
    bits.is_none_or(|bits| bits >> capability & 1 == 1)
}

/// Needed for the raw sockets that announce an address to neighbours.
pub(crate) const CAP_NET_RAW: u32 = 13;
