//! The escalation of one resource's stop (C4), and the evidence that proves a stop (C3).

use crate::mutants::{Bug, is_active};

/// The result of the first stop action of a resource that has a cgroup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopAttemptResult {
    Succeeded,
    /// The action succeeded, but an unfinished start may have taken effect after its check.
    RacedWithStart,
    /// Includes timeouts.
    Failed,
    /// The caller no longer wants the stop.
    Cancelled,
    /// The kill time came before the action finished; see `is_preempted_by_kill`.
    PreemptedByKill,
}

/// The remaining steps of a stop. All except `ReturnResult` end with a kill, and fail if a process
/// survives.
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
            // A kill would prove nothing, and the lease leaves time for another attempt.
            Self::Failed | Self::Cancelled => StopEscalation::ReturnResult,
            // With its daemon gone, the action can finish at once.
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
    /// The empty cgroup of a contained resource proves the stop, regardless of action results.
    pub fn proves_stop(self) -> bool {
        (self.is_contained || is_active(Bug::EmptyProvesUncontained))
            && (self.is_populated == Some(false) || is_active(Bug::PopulatedProvesStop))
    }
}

/// Returns whether a stop action is abandoned at the kill time. An uncontained mount has no process
/// to kill, and an uncontained unit's stop commands would die with its cgroup, so both continue.
pub fn is_preempted_by_kill(cgroup: CgroupState, is_unit: bool) -> bool {
    cgroup.is_contained || (!is_unit && cgroup.is_populated == Some(true))
}

/// A probe's "not running" is trusted only if no stop has started without succeeding. `None` means
/// that this is unknown.
pub fn is_probe_trustworthy(has_pending_stop: Option<bool>) -> bool {
    has_pending_stop == Some(false) || is_active(Bug::ProbeProvesStop)
}
