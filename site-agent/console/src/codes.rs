//! Exit codes, as everywhere in Tierce (they follow Pacemaker's).

use std::process::ExitCode;

/// Something went wrong. From `status --check` and `doctor`: a service is down.
pub const ERROR: u8 = 1;
/// The command line is wrong.
pub const USAGE: u8 = 64;
/// Somebody who is needed does not answer.
pub const UNAVAILABLE: u8 = 69;
/// A file is wrong.
pub const CONFIG: u8 = 78;
/// No daemon at the control socket.
pub const NOT_CONNECTED: u8 = 102;
/// There is no such thing.
pub const NO_SUCH: u8 = 105;
/// There is no majority.
pub const NO_QUORUM: u8 = 106;
/// Refused unless forced.
pub const UNSAFE: u8 = 107;
/// It is too late for it.
pub const EXPIRED: u8 = 110;
/// It may have been done or not. From `status --check` and `doctor`: this site cannot know.
pub const OUTCOME_UNKNOWN: u8 = 112;
/// Refused as things stand.
pub const NOT_NOW: u8 = 113;
/// Not in time.
pub const TIMEOUT: u8 = 124;
/// Ended by a signal: what shells expect (128 + SIGINT).
pub const INTERRUPTED: u8 = 130;
/// It works, but something is missing, such as a second site (`status --check`, `doctor`).
pub const DEGRADED: u8 = 190;

/// How a command ends that needs no error message.
#[derive(Debug)]
pub enum Exit {
    /// Done, or shown.
    Ok,
    /// Shown, and what was shown is not well (`status --check`).
    Unwell(u8),
    /// A daemon's own code.
    Daemon(ExitCode),
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        match exit {
            Exit::Ok => ExitCode::SUCCESS,
            Exit::Unwell(code) => ExitCode::from(never_zero(code)),
            Exit::Daemon(code) => code,
        }
    }
}

/// An error's exit code: whatever a daemon says, an error is no success.
pub fn never_zero(code: u8) -> u8 {
    if code == 0 { ERROR } else { code }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_never_ends_as_success() {
        assert_eq!(never_zero(0), ERROR);
        for code in 1..=u8::MAX {
            assert_eq!(never_zero(code), code);
        }
    }
}
