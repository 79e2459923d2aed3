//! Decides how one resource's stop escalates to a kill, and what evidence proves a stop (rules C4
//! and C3 in docs/explanation/safety.md).

use crate::mutants::{Bug, is_active};

/// The result of the first stop action of a resource that has a cgroup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopAttemptResult {
    Succeeded,
    /// The stop action succeeded, but an interrupted start was still running, and may have taken
    /// effect afterwards.
    RacedWithStart,
    /// Includes timeouts.
    Failed,
    /// The caller no longer wants the stop.
    Cancelled,
    /// The lease required the cgroup to be killed before the action finished; see
    /// `is_preempted_by_kill`.
    PreemptedByKill,
}

/// The steps that follow the first stop action. All variants except `ReturnResult` include a kill
/// of the cgroup, and the stop fails if a process survives that kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopEscalation {
    ReturnResult,
    /// Sends SIGTERM to leftover processes, and waits until the timeout or the kill time.
    Terminate,
    /// `Terminate`, followed by `KillAndRepeat`.
    TerminateAndRepeat,
    /// Kills the cgroup, and reports the result of a second stop action.
    KillAndRepeat,
    /// Kills the cgroup, which proves the stop. A second stop action only cleans up.
    Kill,
}

impl StopAttemptResult {
    pub fn escalation(self, is_contained: bool) -> StopEscalation {
        match self {
            Self::Succeeded if is_active(Bug::LeftoversIgnored) => StopEscalation::ReturnResult,
            Self::RacedWithStart if !is_contained && !is_active(Bug::UnfinishedStartIgnored) => {
                StopEscalation::TerminateAndRepeat
            }
            Self::Succeeded | Self::RacedWithStart => StopEscalation::Terminate,
            Self::Failed | Self::PreemptedByKill
                if is_contained || is_active(Bug::KillProvesUncontained) =>
            {
                StopEscalation::Kill
            }
            // Killing an uncontained resource would not prove its stop, and the lease still leaves
            // time for another attempt. A cancelled stop needs no further step.
            Self::Failed | Self::Cancelled => StopEscalation::ReturnResult,
            // Once the resource's daemon is killed, a second stop action can finish at once.
            Self::PreemptedByKill => StopEscalation::KillAndRepeat,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CgroupState {
    /// Killing the cgroup ends all effects of the resource (C2).
    pub is_contained: bool,
    /// `None` if the resource has no cgroup, or the cgroup is unreadable.
    pub is_populated: Option<bool>,
}

impl CgroupState {
    /// The empty cgroup of a contained resource proves the stop, whatever its stop action returned.
    pub fn proves_stop(self) -> bool {
        (self.is_contained || is_active(Bug::EmptyProvesUncontained))
            && (self.is_populated == Some(false) || is_active(Bug::PopulatedProvesStop))
    }
}

/// Returns whether a running stop action is abandoned when the lease requires the cgroup kill.
///
/// The action continues for two kinds of uncontained resource: one without processes, such as a
/// mount, and a systemd unit, whose stop commands would die with its cgroup.
pub fn is_preempted_by_kill(cgroup: CgroupState, is_unit: bool) -> bool {
    cgroup.is_contained || (!is_unit && cgroup.is_populated == Some(true))
}

/// A probe's "not running" is not trusted while a stop is pending, which means begun but not yet
/// successful. Pass `None` if it is unknown whether a stop is pending.
pub fn is_probe_trustworthy(has_pending_stop: Option<bool>) -> bool {
    has_pending_stop == Some(false) || is_active(Bug::ProbeProvesStop)
}
