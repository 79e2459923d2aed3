//! The course of one resource's stop (C4), and the evidence that proves it (C3).

use crate::mutants::{Bug, is_active};

/// How the first stop action of a resource with a cgroup has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// It has reported success.
    Succeeded,
    /// It has reported success, but a start may have taken effect after its check.
    Premature,
    /// It has reported an error, or has timed out.
    Failed,
    /// The caller no longer wants the stop.
    Cancelled,
    /// It has given way to the kill: see [`yields_to_kill`].
    Overtaken,
}

/// The rest of a stop. All but [`Self::Return`] end with a kill, and fail if a process survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowUp {
    /// Report the action's result.
    Return,
    /// Ask the remaining processes to end, and wait until the timeout or the kill time.
    Terminate,
    /// The same, and then [`Self::KillAndRepeat`].
    TerminateAndRepeat,
    /// Kill the cgroup, and report the result of another action.
    KillAndRepeat,
    /// Kill the cgroup, which proves the stop. Another action only cleans up.
    Kill,
}

impl Attempt {
    /// What the executor does next.
    pub fn follow_up(self, is_contained: bool) -> FollowUp {
        match self {
            Self::Succeeded if is_active(Bug::LeftoversIgnored) => FollowUp::Return,
            Self::Premature if !is_contained && !is_active(Bug::UnfinishedStartIgnored) => {
                FollowUp::TerminateAndRepeat
            }
            Self::Succeeded | Self::Premature => FollowUp::Terminate,
            Self::Failed | Self::Overtaken
                if is_contained || is_active(Bug::KillProvesUncontained) =>
            {
                FollowUp::Kill
            }
            // A kill would prove nothing, and the lease leaves time for another attempt.
            Self::Failed | Self::Cancelled => FollowUp::Return,
            // With its daemon gone, the action can finish at once.
            Self::Overtaken => FollowUp::KillAndRepeat,
        }
    }
}

/// What is known of a resource and its cgroup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CgroupState {
    /// The end of the cgroup ends all effects of the resource (C2).
    pub is_contained: bool,
    /// Whether it has a process. `None` if there is no cgroup, or if it is unreadable.
    pub is_populated: Option<bool>,
}

impl CgroupState {
    /// Whether the resource has stopped, whatever its actions say.
    pub fn proves_stop(self) -> bool {
        (self.is_contained || is_active(Bug::EmptyProvesUncontained))
            && (self.is_populated == Some(false) || is_active(Bug::PopulatedProvesStop))
    }
}

/// Whether a stop action ends at the kill time. A mount has no process, so it needs its action. A
/// unit's stop commands run in its cgroup, so they would die too.
pub fn yields_to_kill(cgroup: CgroupState, is_unit: bool) -> bool {
    cgroup.is_contained || (!is_unit && cgroup.is_populated == Some(true))
}

/// Whether a probe's "not running" counts. `has_pending_stop` says that a stop has begun and has
/// not succeeded, and is `None` if that is unknown.
pub fn trusts_probe(has_pending_stop: Option<bool>) -> bool {
    has_pending_stop == Some(false) || is_active(Bug::ProbeProvesStop)
}
