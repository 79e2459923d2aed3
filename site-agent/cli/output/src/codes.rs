//! The exit codes of all Tierce commands. The numbers follow Pacemaker's.

use std::process::ExitCode;

/// Something went wrong. From `status --check` and `doctor`: a service is down.
pub const ERROR: u8 = 1;
/// The command line is wrong.
pub const USAGE: u8 = 64;
/// A member or a server that the command needs does not answer.
pub const UNAVAILABLE: u8 = 69;
/// The daemon is busy. Try again.
pub const TRY_AGAIN: u8 = 75;
/// A configuration or input file is invalid.
pub const INVALID_FILE: u8 = 78;
/// No daemon listens on the control socket.
pub const NOT_CONNECTED: u8 = 102;
/// The ticket, site or other object does not exist.
pub const NOT_FOUND: u8 = 105;
/// There is no majority.
pub const NO_QUORUM: u8 = 106;
/// A safety check refused the command. Some commands have an option to override the check.
pub const UNSAFE_WITHOUT_FORCE: u8 = 107;
/// The invitation has expired.
pub const INVITATION_EXPIRED: u8 = 110;
/// The change may or may not have happened. From `status --check` and `doctor`: state unknown.
pub const OUTCOME_UNKNOWN: u8 = 112;
/// The command was refused in the current state.
pub const INVALID_STATE: u8 = 113;
/// The command timed out.
pub const TIMEOUT: u8 = 124;
/// A signal interrupted the command.
pub const INTERRUPTED: u8 = 130;
/// From `status --check` and `doctor`: the services run, but the cluster is degraded.
pub const DEGRADED: u8 = 190;

/// The outcome of a command that exits without an error message.
#[derive(Debug)]
pub enum Exit {
    Ok,
    /// The command worked, but reports a problem through this exit code (`status --check`).
    Unhealthy(u8),
    /// Passes on the exit code of a program that the command has run, as `tierce lab exec` does.
    ChildExitCode(ExitCode),
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        match exit {
            Exit::Ok => ExitCode::SUCCESS,
            Exit::Unhealthy(code) => ExitCode::from(ensure_nonzero(code)),
            Exit::ChildExitCode(code) => code,
        }
    }
}

/// Maps 0 to `ERROR`, so that an error from a daemon can never look like success.
pub fn ensure_nonzero(code: u8) -> u8 {
    if code == 0 { ERROR } else { code }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_code_zero_maps_to_generic_error() {
        assert_eq!(ensure_nonzero(0), ERROR);
        for code in 1..=u8::MAX {
            assert_eq!(ensure_nonzero(code), code);
        }
    }
}
