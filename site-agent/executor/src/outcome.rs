//! The result of an action.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::limits::MAX_EXIT_REASON_CHARS;

use serde::Serialize;

/// An exit status of the OCF resource agent API 1.1. Results of init scripts and systemd units are
/// mapped to these values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Status {
    /// `OCF_SUCCESS` (0). For a monitor, the resource is running.
    Ok,
    /// `OCF_ERR_GENERIC` (1), and every unknown exit code.
    Error,
    /// `OCF_ERR_ARGS` (2).
    BadArguments,
    /// `OCF_ERR_UNIMPLEMENTED` (3): the agent does not support the action.
    Unimplemented,
    /// `OCF_ERR_PERM` (4).
    InsufficientPermissions,
    /// `OCF_ERR_INSTALLED` (5): the agent or its software is missing on this node. A resource that
    /// has run since boot may still be running, so its probe or stop yields `Error` instead.
    NotInstalled,
    /// `OCF_ERR_CONFIGURED` (6): the configuration is invalid on every node.
    NotConfigured,
    /// `OCF_NOT_RUNNING` (7): the resource is cleanly stopped.
    NotRunning,
    /// `OCF_RUNNING_PROMOTED` (8).
    RunningPromoted,
    /// `OCF_FAILED_PROMOTED` (9).
    FailedPromoted,
    /// `OCF_DEGRADED` (190). The resource still counts as running.
    Degraded,
    /// `OCF_DEGRADED_PROMOTED` (191). The resource still counts as running.
    DegradedPromoted,
}

impl Status {
    pub const fn from_ocf_code(code: i32) -> Self {
        match code {
            0 => Self::Ok,
            2 => Self::BadArguments,
            3 => Self::Unimplemented,
            4 => Self::InsufficientPermissions,
            5 => Self::NotInstalled,
            6 => Self::NotConfigured,
            7 => Self::NotRunning,
            8 => Self::RunningPromoted,
            9 => Self::FailedPromoted,
            190 => Self::Degraded,
            191 => Self::DegradedPromoted,
            _ => Self::Error,
        }
    }

    /// See LSB 3.1, "Init Script Actions". Codes 1 and 2 mean dead with a stale pid or lock file,
    /// which also counts as not running.
    pub const fn from_lsb_status_code(code: i32) -> Self {
        match code {
            0 => Self::Ok,
            1..=3 => Self::NotRunning,
            _ => Self::Error,
        }
    }

    /// For actions other than `status`. LSB and OCF agree on the codes 0 to 7.
    pub const fn from_lsb_action_code(code: i32) -> Self {
        match code {
            0..=7 => Self::from_ocf_code(code),
            _ => Self::Error,
        }
    }

    pub const fn ocf_code(self) -> i32 {
        match self {
            Self::Ok => 0,
            Self::Error => 1,
            Self::BadArguments => 2,
            Self::Unimplemented => 3,
            Self::InsufficientPermissions => 4,
            Self::NotInstalled => 5,
            Self::NotConfigured => 6,
            Self::NotRunning => 7,
            Self::RunningPromoted => 8,
            Self::FailedPromoted => 9,
            Self::Degraded => 190,
            Self::DegradedPromoted => 191,
        }
    }

    /// Only meaningful for the result of a monitor.
    pub const fn is_running(self) -> bool {
        matches!(self, Self::Ok | Self::RunningPromoted | Self::Degraded | Self::DegradedPromoted)
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ok => "ok",
            Self::Error => "error",
            Self::BadArguments => "bad arguments",
            Self::Unimplemented => "unimplemented",
            Self::InsufficientPermissions => "insufficient permissions",
            Self::NotInstalled => "not installed",
            Self::NotConfigured => "not configured",
            Self::NotRunning => "not running",
            Self::RunningPromoted => "running, promoted",
            Self::FailedPromoted => "failed, promoted",
            Self::Degraded => "degraded",
            Self::DegradedPromoted => "degraded, promoted",
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// Always `Error` after a timeout or cancellation, because the resource's state is then
    /// unknown, whatever the agent reported.
    pub status: Status,
    pub timed_out: bool,
    /// The caller has cancelled the action, or a stop has preempted it.
    pub cancelled: bool,
    /// A process outlived SIGKILL by more than `SIGKILL_TIMEOUT`.
    pub unkillable: bool,
    /// The stop action has not succeeded, but the empty cgroup of a contained resource proves the
    /// stop.
    pub stopped_by_kill: bool,
    /// `None` if the agent never ran or was killed by a signal.
    pub exit_code: Option<i32>,
    /// The signal that terminated the agent.
    pub signal: Option<i32>,
    /// Excludes the time spent in the queue.
    pub duration: Duration,
    /// Truncated to the last `MAX_ACTION_OUTPUT_BYTES`. The `meta-data` action has a larger limit.
    pub stdout: String,
    /// Truncated like `stdout`.
    pub stderr: String,
    /// A child of the agent still held the output pipes when the agent exited. Its further output
    /// is discarded.
    pub output_left_open: bool,
    /// Explains a status that the executor has determined. Empty if the status is the agent's own.
    pub reason: String,
}

impl Outcome {
    /// Leaves the exit code, the output and the duration empty.
    pub(crate) fn with_reason(status: Status, reason: impl Into<String>) -> Self {
        Self {
            status,
            timed_out: false,
            cancelled: false,
            unkillable: false,
            stopped_by_kill: false,
            exit_code: None,
            signal: None,
            duration: Duration::ZERO,
            stdout: String::new(),
            stderr: String::new(),
            output_left_open: false,
            reason: reason.into(),
        }
    }

    pub(crate) fn timed_out(timeout: Duration) -> Self {
        Self {
            timed_out: true,
            ..Self::with_reason(Status::Error, format!("not finished after {timeout:?}"))
        }
    }

    pub(crate) fn cancelled() -> Self {
        Self { cancelled: true, ..Self::with_reason(Status::Error, "cancelled") }
    }

    pub fn is_ok(&self) -> bool {
        self.status == Status::Ok
    }
}

impl Outcome {
    fn agent_exit_reason(&self) -> Option<&str> {
        self.stderr.lines().rev().find_map(|line| line.strip_prefix("ocf-exit-reason:"))
    }

    /// Returns the failure text for the CIB, which may be empty. If `reason` is empty, the text is
    /// the agent's exit reason, sanitized and truncated to `MAX_EXIT_REASON_CHARS`.
    pub fn exit_reason(&self) -> String {
        match self.agent_exit_reason().filter(|_| self.reason.is_empty() && !self.is_ok()) {
            Some(message) => {
                message.chars().filter(|c| is_printable(*c)).take(MAX_EXIT_REASON_CHARS).collect()
            }
            None => self.reason.clone(),
        }
    }

    /// Hides passwords that a failing agent has printed, because logs, status and the CIB quote its
    /// output. The output of a successful action stays intact, because callers parse it.
    pub(crate) fn mask_secret_params(&mut self, params: &BTreeMap<String, String>) {
        if self.is_ok() {
            return;
        }
        for text in [&mut self.stdout, &mut self.stderr] {
            let secrets = params.iter().filter(|(name, _)| tierce_trace::is_secret_key(name));
            *text = tierce_trace::mask_secrets(text, secrets.map(|(_, value)| value));
        }
    }

    /// Omits the duration, so that the same fault always yields the same text.
    pub fn summary(&self) -> String {
        let lines = || self.stderr.lines().rev();
        let message = self.agent_exit_reason();
        // Init scripts write their errors to the standard output.
        let last_stdout_line =
            || self.stdout.lines().last().filter(|_| self.status == Status::Error);
        match (self.signal, message.or_else(|| lines().next()).or_else(last_stdout_line)) {
            _ if !self.reason.is_empty() => format!("{}: {}", self.status, self.reason),
            (Some(signal), _) => format!("{}: killed by signal {signal}", self.status),
            (None, Some(message)) => format!("{}: {message}", self.status),
            (None, None) => self.status.to_string(),
        }
    }
}

/// The CIB is XML, which cannot represent most control characters, U+FFFE or U+FFFF.
fn is_printable(c: char) -> bool {
    !c.is_control() && !matches!(c, '\u{fffe}' | '\u{ffff}')
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({:?})", self.summary(), self.duration)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ocf_codes_round_trip_and_unknown_codes_map_to_error() {
        for code in (0..=9).chain([190, 191]) {
            assert_eq!(Status::from_ocf_code(code).ocf_code(), code);
        }
        for code in [10, 127, 189, 192, 255, -1] {
            assert_eq!(Status::from_ocf_code(code), Status::Error);
        }
    }

    #[test]
    fn exit_reason_is_last_reported_one_sanitized_and_truncated() {
        let reason = |status, stderr: &str| {
            Outcome { stderr: stderr.to_owned(), ..Outcome::with_reason(status, "") }.exit_reason()
        };
        let two_reasons = "ocf-exit-reason:first\nocf-exit-reason:no\u{1b} disk\nnoise\n";
        assert_eq!(reason(Status::Error, two_reasons), "no disk");
        assert_eq!(reason(Status::Ok, two_reasons) + &reason(Status::Error, "noise"), "");
        let long = format!("ocf-exit-reason:{}", "x".repeat(5_000));
        assert_eq!(reason(Status::Error, &long).len(), MAX_EXIT_REASON_CHARS);
    }

    #[test]
    fn lsb_dead_status_maps_to_not_running() {
        assert_eq!(Status::from_lsb_status_code(0), Status::Ok);
        for code in 1..=3 {
            assert_eq!(Status::from_lsb_status_code(code), Status::NotRunning);
        }
        assert_eq!(Status::from_lsb_status_code(4), Status::Error);
        assert_eq!(Status::from_lsb_action_code(5), Status::NotInstalled);
        assert_eq!(Status::from_lsb_action_code(190), Status::Error);
    }
}
